//! `odradek user`, `acl`, `quota` and `token`, as the user admin. These stories also run on Apache Kafka.

use anyhow::{Context, ensure};
use odradek_tests::wait_for;

use super::types;
use crate::commands::records::operator::{LIMIT, Operator};

/// Apache Kafka's brokers apply a change some time after its response.
fn sees(operator: &Operator, line: &str, exit: i32, words: &str) -> anyhow::Result<()> {
    wait_for(line, LIMIT, || types(operator, &[(line, exit, words)]).map(Some))
}

pub fn all(operator: &Operator) -> anyhow::Result<()> {
    users(operator).context("users")?;
    acls(operator).context("ACLs")?;
    quotas(operator).context("quotas")?;
    tokens(operator).context("tokens")?;
    types(operator, &[("user delete carol", 0, "user carol is deleted; it leaves 1 ACL")])?;
    sees(operator, "topic list --command-config carol.properties", 1, "carol.properties")?;
    types(
        operator,
        &[("user delete carol", 4, "there is no user carol"), ("user delete carol --if-exists", 0, "no user")],
    )
}

fn users(operator: &Operator) -> anyhow::Result<()> {
    operator.ok(r#"printf '\xef\xbb\xbfp"a\\ß w;\r\n' >carol.secret; echo precious >other.properties"#)?;
    types(
        operator,
        &[
            ("user create carol </dev/null", 2, "--password-file or --generate"),
            ("user create carol --write-config other.properties", 5, "is not this user's"),
            ("user create carol --write-config nowhere/carol.properties", 1, "cannot be written"),
            ("user create carol --password-file carol.secret --write-config carol.properties", 0, "is created"),
        ],
    )?;
    sees(operator, "user describe carol", 0, "SCRAM-SHA-256,SCRAM-SHA-512")?;
    operator.prints("stat -c %a carol.properties; cp carol.properties old.properties", "600")?;
    types(
        operator,
        &[
            ("topic list --command-config carol.properties", 0, ""),
            ("user create carol --generate", 5, "exists already"),
            ("user password carl --generate", 4, "did you mean carol?"),
            ("user delete admin", 1, "--force"),
            ("__complete fish -- odradek user describe c", 0, "carol"),
            (
                "user password carol --iterations 4097 --write-config carol.properties --config-format librdkafka",
                0,
                "changed",
            ),
        ],
    )?;
    sees(operator, "user list -o tsv", 0, "carol\tSCRAM-SHA-256,SCRAM-SHA-512\t4097\n")?;
    types(
        operator,
        &[
            ("topic list --command-config old.properties", 1, "old.properties"),
            ("topic list --command-config carol.properties", 0, ""),
        ],
    )
}

fn acls(operator: &Operator) -> anyhow::Result<()> {
    types(
        operator,
        &[
            ("topic create shop.orders", 0, "is created"),
            ("acl grant carl --producer --topic 'shop.*' --dry-run", 0, "did you mean carol?"),
            ("acl list carl", 0, "no ACL"),
            ("acl deny Role:contractors --producer --topic shop.orders --dry-run", 0, "applies to nobody"),
            ("acl grant carol --producer --topic 'shop.*' --topic shop.orders", 0, "topic shop.*"),
            ("acl deny carol --producer --topic shop.orders --host 127.0.0.1", 0, "DENY"),
        ],
    )?;
    sees(
        operator,
        "acl list --topic shop.orders -o tsv",
        0,
        "User:carol\tDENY\tWRITE\ttopic shop.orders\t127.0.0.1\n",
    )?;
    let produce = "produce shop.orders --command-config carol.properties <<<paid";
    types(
        operator,
        &[
            (produce, 1, "TOPIC_AUTHORIZATION_FAILED"),
            ("acl check carol --producer --topic shop.orders", 0, "--host ADDRESS includes them"),
            ("acl check carol --producer --topic shop.orders --host 127.0.0.1", 1, "DENY WRITE on topic shop.orders"),
            ("acl check carol --operation read --group g", 1, "`odradek acl grant carol --operation read --group g`"),
            ("acl revoke carol --denied", 0, "Nothing is deleted yet"),
            ("acl revoke carol --consumer --execute", 4, "has no such grant"),
            ("acl revoke carol --topic shop.orders --execute", 0, "These stay"),
            ("acl revoke carol --denied --execute", 0, "Deleted 1 ACL"),
        ],
    )?;
    sees(operator, produce, 0, "1 record")
}

fn quotas(operator: &Operator) -> anyhow::Result<()> {
    types(
        operator,
        &[
            ("quota set --user carol producer_byte_rate=1MiB/s --dry-run", 0, "could be set"),
            ("quota list", 0, "there are no quotas"),
            ("quota set --user carol connection_creation_rate=1", 1, "INVALID_REQUEST"),
            ("quota set --user carol producer_byte_rate=1MiB/s request_percentage=150", 0, "2 quotas set"),
            ("quota set --user carol --default-client-id producer_byte_rate=2MiB/s", 0, "1 quota set"),
            ("quota set --ip 192.0.2.1 connection_creation_rate=5", 0, "5/s"),
        ],
    )?;
    sees(operator, "quota list", 0, "192.0.2.1")?;
    operator.prints(
        "odradek quota check --user carol --client-id app -o tsv | tr '\\t' ,",
        "carol,-,-,request_percentage,150 carol,<default>,-,producer_byte_rate,2097152",
    )?;
    types(
        operator,
        &[
            ("quota remove --user carol consumer_byte_rate", 4, "no such quota"),
            ("quota remove --user carol", 0, "2 quotas removed"),
            ("quota remove --user carol --default-client-id producer_byte_rate", 0, "1 quota removed"),
            ("quota remove --ip 192.0.2.1", 0, "1 quota removed"),
        ],
    )?;
    sees(operator, "quota list", 0, "there are no quotas")
}

fn tokens(operator: &Operator) -> anyhow::Result<()> {
    let created =
        operator.ok("odradek token create --owner carol --lifetime 2h --write-config job.properties -o json")?;
    let token: serde_json::Value = serde_json::from_str(&created)?;
    let id = token["token_id"].as_str().context("an id")?;
    let time = |name: &str| token[name].as_i64().unwrap_or_default();
    ensure!(token["password"].is_null() && time("renewable_until_ms") - time("issued_at_ms") == 7_200_000, "{created}");
    sees(operator, "produce shop.orders --command-config job.properties <<<paid", 0, "1 record")?;
    types(
        operator,
        &[
            ("token create --command-config job.properties", 1, "not a delegation token or an anonymous connection"),
            ("token list --command-config carol.properties", 0, id),
            (&format!("token renew {id} --for 1h --command-config carol.properties"), 0, "expires at"),
            ("token expire unknown", 4, "no token"),
            (&format!("token expire {id}"), 1, "only its owner and its renewers"),
            (&format!("token expire {id} --command-config carol.properties"), 0, "has expired"),
        ],
    )?;
    sees(operator, "topic list --command-config job.properties", 1, "job.properties")
}

pub fn prompt(operator: &Operator) -> anyhow::Result<()> {
    if !operator.has("script") {
        return Ok(());
    }
    let mut command = operator.start_at_terminal(100, r#"sh -c "tty >terminal; exec odradek user create dave""#)?;
    for prompt in ["New password: ", "Repeat it: "] {
        command.shows(prompt)?;
        // The prompt appears just before echo is turned off.
        operator.ok(r#"until stty -F "$(cat terminal)" -a | grep -w -e -echo; do sleep 0.01; done"#)?;
        command.type_in("unseen\n")?;
    }
    let screen = command.ends_with(0)?;
    ensure!(screen.contains("user dave is created") && !screen.contains("unseen"), "{screen}");
    let login = "sed 's/username=admin/username=dave/; s/password=.*/password=unseen/' .odradek/librdkafka.properties";
    operator.ok(&format!("odradek topic list --command-config <({login})")).map(drop)
}

/// No command takes ALTER on the cluster from its own user without `--force`, although there is no terminal.
pub fn lockout(operator: &Operator) -> anyhow::Result<()> {
    operator.ok("odradek user create keeper --write-config keeper.properties
         odradek acl grant keeper --operation all --cluster --topic '*' --group '*'
         odradek acl deny keeper --operation alter --cluster
         odradek cluster backup locked.backup
         odradek acl revoke keeper --denied --execute
         ln -s \"$(command -v odradek)\" kafka-acls")?;
    let kafka_acls = "./kafka-acls --bootstrap-server \"$(sed -n s/^BOOTSTRAP=//p .odradek/env)\"";
    for line in [
        "odradek acl revoke keeper --execute",
        "odradek acl deny keeper --operation alter --cluster",
        "odradek cluster restore locked.backup --merge",
        &format!("{kafka_acls} --add --deny-principal User:keeper --operation Alter --cluster"),
    ] {
        operator.mentions(
            &format!("{line} --command-config keeper.properties"),
            1,
            "would lose ALTER on the cluster",
        )?;
    }
    types(
        operator,
        &[
            ("acl check keeper --operation alter --cluster", 0, ""),
            ("cluster restore locked.backup --merge --force --command-config keeper.properties", 0, "1 ACL"),
        ],
    )?;
    sees(operator, "acl check keeper --operation alter --cluster", 1, "DENY")
}

/// Another user's files choose neither the cluster nor the credentials.
pub fn foreign_files(operator: &Operator) -> anyhow::Result<()> {
    if !rustix::process::geteuid().is_root() {
        odradek_tests::skip("only root can create a file of another user");
        return Ok(());
    }
    operator.ok("mkdir -p shared/.odradek shared/work; echo BOOTSTRAP=127.0.0.1:1 >shared/.odradek/env")?;
    let current = "cd shared/work; odradek profile current";
    operator.mentions(current, 0, "127.0.0.1:1")?;
    for foreign in ["shared/.odradek/env", "shared/.odradek"] {
        let said = operator.ok(&format!("chown -R 0 shared; chown 65534 {foreign}; {current}; odradek whoami"))?;
        ensure!(said.contains("shared/.odradek/env\" is ignored") && said.contains("admin"), "{foreign}: {said}");
    }
    operator.mentions(&format!("export SUDO_UID=65534; {current}"), 0, "127.0.0.1:1")?;

    let elsewhere = "export XDG_CONFIG_HOME=$PWD/shared; odradek";
    operator.ok(&format!("{elsewhere} profile set theirs -b 127.0.0.1:1; odradek profile use theirs"))?;
    operator.ok("chown -R 65534 shared/odradek")?;
    for line in ["whoami", "whoami --profile theirs"] {
        operator.mentions(&format!("{elsewhere} {line}"), 1, "belongs to another user")?;
    }
    Ok(())
}
