//! The everyday commands on a secure cluster: their settings, their refusals, and a user with few rights.
//!
//! A line with `--timeout 600` outlasts the test's limit unless it fails at once.

use anyhow::ensure;

use super::{DeployedCluster, secrets_of, types};
use crate::commands::records::operator::Operator;

pub fn refusals(cluster: &DeployedCluster) -> anyhow::Result<()> {
    let operator = &cluster.operator;
    let port = cluster.port;
    operator.ok("sed 's/^sasl.password=.*/sasl.password=wrong/' .odradek/librdkafka.properties >wrong.properties
         odradek cert init --dir other
         sed 's|^ssl.ca.location=.*|ssl.ca.location=other/ca.pem|' .odradek/librdkafka.properties >distrust.properties
         grep -v '^sasl' .odradek/librdkafka.properties | sed s/SASL_SSL/SSL/ >nologin.properties")?;
    let controller = format!("--admin 127.0.0.1:{}", port + 100);
    // The address of another cluster, as far as the command line knows: it must not receive admin's password.
    let elsewhere = format!("-b localhost:{port}");
    for (line, words) in [
        ("topic list --command-config wrong.properties", "wrong.properties"),
        ("consume orders --command-config wrong.properties", "wrong.properties"),
        (&format!("quorum status {controller} --command-config wrong.properties"), "wrong.properties"),
        ("wait --command-config wrong.properties", "wrong.properties"),
        ("log-level --command-config wrong.properties", "wrong.properties"),
        ("status --command-config distrust.properties", "certificate"),
        (&format!("topic list {controller} --command-config distrust.properties"), "certificate"),
        ("topic list --command-config nologin.properties", "SASL"),
        (&format!("topic list {elsewhere}"), "--command-config"),
        (&format!("wait {elsewhere}"), "requires TLS"),
        (&format!("topic list --admin localhost:{}", port + 100), "--command-config"),
    ] {
        operator.mentions(&format!("odradek {line} --timeout 600"), 1, words)?;
    }
    types(
        operator,
        &[
            ("topic list --command-config missing.properties", 2, "missing.properties"),
            ("topic create orders --command-config .odradek/librdkafka.properties", 0, "is created"),
            (&format!("topic list -b 127.0.0.1:{port}"), 0, "orders"),
            (&format!("topic list {elsewhere} --command-config <(cat .odradek/client.properties)"), 0, "orders"),
            ("produce orders <<<paid", 0, "1 record"),
            (
                &format!("topic copy orders copied --to-bootstrap localhost:{port} --timeout 600"),
                1,
                "--to-command-config",
            ),
            ("topic copy orders copied --to-command-config .odradek/librdkafka.properties", 0, "copied 1 record"),
            ("__complete fish -- odradek consume ''", 0, "orders"),
            ("changes", 0, "admin"),
            ("profile set secure --command-config .odradek/client.properties", 0, "is saved"),
        ],
    )?;
    operator.mentions("cd /; odradek --profile secure topic list", 0, "orders")?;
    operator.mentions("cd /; ODRADEK_COMMAND_CONFIG=~/.odradek/client.properties odradek topic list", 0, "orders")
}

/// Each suggested grant must make its command succeed.
pub fn few_rights(operator: &Operator) -> anyhow::Result<()> {
    operator.ok("odradek user create few --write-config few.properties")?;
    let few = "--command-config few.properties --timeout 600";
    types(
        operator,
        &[
            (&format!("status {few}"), 0, "Only the topics, groups and checks that this user is authorized for"),
            (&format!("group lag {few}"), 0, "no "),
            (&format!("top --once --interval 100ms {few}"), 0, "only permitted topics"),
            (&format!("wait {few}"), 0, ""),
            (&format!("changes {few}"), 0, "broker 1"),
            (&format!("broker list {few}"), 0, "CLIENTS://127.0.0.1:"),
        ],
    )?;
    operator.prints("odradek __complete fish -- odradek --command-config few.properties consume ord", "")?;
    for line in [
        "topic offsets orders",
        "produce orders <<<more",
        "consume orders --group few --exit-at-end",
        "topic create fewer",
        "config set topic/fewer retention.ms=1d",
        "group reset-offsets other --topic orders --to-earliest --execute",
        "group delete other",
        "topic alter fewer --partitions 7",
        "topic delete fewer",
        "quota set --user nobody request_percentage=50",
    ] {
        let refusal = operator.ok(&format!("! odradek {line} {few}"))?;
        let grant = refusal.split('`').find(|part| part.starts_with("odradek acl grant few "));
        operator.ok(grant.ok_or_else(|| anyhow::anyhow!("{line} suggests no grant: {refusal}"))?)?;
        operator.ok(&format!("odradek {line} {few}"))?;
    }
    operator.ok("odradek acl revoke few --execute; odradek quota remove --user nobody").map(drop)
}

pub fn report(cluster: &DeployedCluster) -> anyhow::Result<()> {
    let operator = &cluster.operator;
    types(
        operator,
        &[
            ("report all.tar.gz --stack-seconds 0 --collect-seconds 40", 0, "nothing is missing"),
            ("report few.tar.gz --stack-seconds 0 --command-config few.properties", 0, "odradek acl grant few"),
        ],
    )?;
    let content = operator.ok("tar -xOzf all.tar.gz; tar -xOzf few.tar.gz")?;
    ensure!(content.contains("ssl.keystore.location") && content.contains("orders"), "the report is empty");
    ensure!(secrets_of(cluster)?.iter().all(|secret| !content.contains(secret)), "the report has a secret");
    Ok(())
}
