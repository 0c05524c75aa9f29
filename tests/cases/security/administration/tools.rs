//! `kafka-acls`, `kafka-configs` and `kafka-delegation-tokens` against a cluster of ours, and `odradek storage format` with users.

use std::os::unix::fs::PermissionsExt;

use anyhow::{Context, ensure};
use odradek_tests::cli::odradek;
use odradek_tests::kafka::KafkaTools;
use odradek_tests::process::{run, run_ok};
use odradek_tests::secure::{Login, Security};
use odradek_tests::tool_shell::ToolShell;
use odradek_tests::{Cluster, Spec, ensure_eq};

use super::session::Session;
use super::{LIMIT, acls, scram};

const ACLS: &str = "org.apache.kafka.tools.AclCommand";
const CONFIGS: &str = "org.apache.kafka.tools.ConfigCommand";
const TOKENS: &str = "org.apache.kafka.tools.DelegationTokenCommand";

#[test]
fn kafkas_tools_manage_acls_users_quotas_and_tokens() {
    let Some(tools) = KafkaTools::new() else { return };
    Spec::new(1, 1).secured(Security::beside_plaintext()).run(|cluster| {
        let shell = ToolShell::start(&tools)?;
        let secured = cluster.secured();
        let admin = Login::plain("admin");
        let bootstrap = secured.bootstrap(admin.protocol);
        let file = secured.client_properties(&admin)?;
        let common = ["--bootstrap-server", &bootstrap, "--command-config", file.to_str().context("a path of UTF-8")?];
        let says = |class: &str, line: &str, words: &str| {
            let said = shell.ok(class, &Vec::from_iter(common.into_iter().chain(line.split(' '))))?;
            ensure!(said.contains(words), "{line}: `{words}` is missing:\n{said}");
            Ok(said)
        };
        says(
            ACLS,
            "--add --allow-principal User:carol --producer --topic ord --resource-pattern-type prefixed",
            "Adding ACLs",
        )?;
        let matching = "--list --topic orders --resource-pattern-type match";
        says(ACLS, matching, "principal=User:carol, host=*, operation=WRITE, permissionType=ALLOW")?;
        says(ACLS, "--remove --force --topic ord --resource-pattern-type prefixed", "")?;
        ensure!(!says(ACLS, "--list", "")?.contains("carol"), "the ACLs are left");

        let carol = "--entity-type users --entity-name carol";
        says(
            CONFIGS,
            &format!("--alter {carol} --add-config SCRAM-SHA-512=[iterations=4097,password=carol-secret]"),
            "Completed",
        )?;
        says(CONFIGS, &format!("--alter {carol} --add-config producer_byte_rate=1024"), "Completed")?;
        let said = says(CONFIGS, &format!("--describe {carol}"), "SCRAM-SHA-512=iterations=4097")?;
        ensure!(said.contains("producer_byte_rate=1024"), "{said}");
        Session::new(secured)?.with(Login::scram("carol"), |session| scram::describe(session, None))?;
        says(CONFIGS, &format!("--alter {carol} --delete-config SCRAM-SHA-512"), "Completed")?;
        ensure!(
            !says(CONFIGS, "--describe --entity-type users", "'alice'")?.contains("4097"),
            "the credential is left"
        );
        says(
            CONFIGS,
            "--alter --entity-type ips --entity-name 10.0.0.1 --add-config connection_creation_rate=9",
            "Completed",
        )?;
        says(CONFIGS, "--describe --entity-type ips", "connection_creation_rate=9")?;

        let said = says(TOKENS, "--create --max-life-time-period -1 --renewer-principal User:bob", "User:admin")?;
        let hmac =
            said.split_whitespace().find(|word| word.len() == 88).with_context(|| format!("no HMAC:\n{said}"))?;
        says(TOKENS, "--describe --owner-principal User:bob", hmac)?;
        says(TOKENS, &format!("--renew --renew-time-period -1 --hmac {hmac}"), "New expiry date")?;
        says(TOKENS, &format!("--expire --expiry-time-period -1 --hmac {hmac}"), "New expiry date")?;
        says(TOKENS, "--describe", "Total number of tokens : 0").map(drop)
    });
}

#[test]
fn first_users_come_from_a_file_and_acls_need_an_authorizer() {
    let format = |cluster: &Cluster| {
        let file = cluster.scratch("users")?.join("users.txt");
        let command = |more: &[&str]| {
            let mut command = odradek("storage format --cluster-id");
            command.args([&cluster.cluster_id, "--add-scram-file"]).arg(&file);
            command.args(["--set", "odradek.controller.plaintext.enable=true"]);
            command.args(cluster.nodes().iter().flat_map(|node| ["--config".into(), node.config()])).args(more);
            command
        };
        std::fs::write(&file, "SCRAM-SHA-512=[name=carol,password=a,secret]\n")?;
        let said = run(command(&[]), LIMIT)?;
        ensure!(said.status.code() == Some(2) && said.output.contains("line 1: item 3"), "{}", said.output);
        ensure!(cluster.nodes().iter().all(|node| !node.data().exists()), "a refused command has written");
        std::fs::write(&file, "\u{feff}# first\r\n\r\nSCRAM-SHA-512=[name=carol,password=\"a,secret\"]\r\n")?;
        run_ok(command(&["--add-scram", "SCRAM-SHA-256=[name=dave,password=other,iterations=5000]"]), LIMIT)?;
        let written = cluster.node("controller-1").data().join("bootstrap.metadata");
        ensure_eq!(written.metadata()?.permissions().mode() & 0o777, 0o600, "others may read the credentials");
        ensure!(!cluster.broker(1).data().join("bootstrap.metadata").exists(), "a broker has the credentials");
        let said = run_ok(command(&["--ignore-formatted"]), LIMIT)?;
        ensure!(said.contains("no user is added"), "{said}");
        Ok(())
    };
    Spec::new(1, 1).secured(Security::beside_plaintext().without_authorizer()).run_prepared(format, |cluster| {
        let session = &mut Session::new(cluster.secured())?;
        session.login = Login::scram("carol").with_password("a,secret");
        let users = scram::describe(session, None)?;
        ensure!(users.ends_with(r#"[carol NONE Some("") [2 4096], dave NONE Some("") [1 5000]]"#), "{users}");
        let line = "allow User:carol read topic orders * literal";
        for refusal in
            [acls::create(session, &[line])?, acls::delete(session, &[line])?, acls::describe(session, line)?]
        {
            ensure!(refusal.starts_with("SECURITY_DISABLED Some(\"No Authorizer is configured"), "{refusal}");
        }
        Ok(())
    });
}
