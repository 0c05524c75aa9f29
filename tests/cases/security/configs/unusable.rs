//! Dynamic security configs whose secret or store is missing.

use odradek_tests::console::Console;
use odradek_tests::{Cli, ensure_eq};

use super::*;

const TRUST: &str = "listener.name.ssl.ssl.truststore.location";

fn is_served(cluster: &Cluster, login: &Login) -> anyhow::Result<()> {
    cluster.secured().call(1, login, 0, &DescribeClusterRequest::default()).map(drop)
}

/// Waits until `status` has one finding of security with these words, and returns its remedy.
fn wait_finding(cli: &Cli, words: &[&str]) -> anyhow::Result<String> {
    wait_for(&format!("a finding with {words:?}"), LIMIT, || {
        let output = cli.run("status --output json")?;
        let report: serde_json::Value = serde_json::from_str(&output.out)?;
        let mut findings = report["findings"].as_array().into_iter().flatten().filter(|one| one["kind"] == "security");
        let found = findings.find(|one| words.iter().all(|word| one["problem"].to_string().contains(word)));
        ensure!(output.code == Some(1) && found.is_some(), "{output}");
        Ok(found.and_then(|one| one["remedy"].as_str()).map(str::to_owned))
    })
}

#[test]
fn a_late_secret_refuses_logins_and_never_revives_the_value_of_the_file() {
    let spec = Spec::new(1, 1).secured(Security::closed()).set("config.providers", "dir");
    let spec = spec.set("config.providers.dir.class", format!("{PROVIDERS}.DirectoryConfigProvider"));
    spec.set("listener.name.controller.ssl.client.auth", "requested").run(|cluster| {
        late_password(cluster)?;
        late_trust_store(cluster)
    });
}

fn restart(cluster: &Cluster) -> anyhow::Result<()> {
    cluster.broker(1).stop()?;
    cluster.broker(1).start()?;
    wait_for("a login that does not depend on the config", LIMIT, || {
        is_served(cluster, &Login::scram("alice")).map(Some)
    })
}

fn late_password(cluster: &Cluster) -> anyhow::Result<()> {
    let secrets = cluster.scratch("secrets")?;
    let admin = cluster.secured().cli(&Login::scram("admin"))?;
    fs::write(secrets.join("alice"), MARK)?;
    ensure_eq!(set(cluster, JAAS, &users(&format!("user_alice=\"${{dir:{}:alice}}\"", secrets.display())))?, None);
    wait_for("the new password", LIMIT, || logs_in(cluster, "alice", MARK).map(Some))?;

    // The file exists, and has no content yet.
    fs::write(secrets.join("alice"), "")?;
    restart(cluster)?;
    ensure!(logs_in(cluster, "alice", &password("alice")).is_err(), "the replaced password logs in");
    fs::remove_file(secrets.join("alice"))?;
    restart(cluster)?;
    ensure!(logs_in(cluster, "alice", &password("alice")).is_err(), "the replaced password logs in");
    let remedy = wait_finding(&admin, &["broker 1", JAAS, "the listener SASL_SSL refuses PLAIN"])?;
    ensure!(remedy.contains("provide the secret"), "{remedy}");
    ensure!(!cluster.broker(1).log_text().contains("config unset"));

    let settings = cluster.secured().client_properties(&Login::scram("admin"))?.display().to_string();
    let console =
        Console::start_at(cluster.bootstrap(), &["--command-config", &settings, "--no-login", "--interval", "200ms"])?;
    console.wait_for("/", "Broker 1 has a security problem")?.expect("refuses PLAIN")?.expect("provide the secret")?;
    console.run(&format!(
        "odradek console alarm add security --kind security --for 0s --dir '{}'",
        console.dir().display()
    ))?;
    console.wait_for("/alarms", "broker:1")?;
    odradek_tests::verdicts::photograph(&console, "security", &["/", "/alarms"])?;

    fs::write(secrets.join("alice"), MARK)?;
    wait_for("the late password", LIMIT, || logs_in(cluster, "alice", MARK).map(Some))?;
    ensure!(logs_in(cluster, "alice", &password("alice")).is_err());
    wait_for("the end of the finding", LIMIT, || admin.ok("status").map(Some)).map(drop)
}

/// The listener is that of the brokers. The file's trust store would admit every user's certificate too.
fn late_trust_store(cluster: &Cluster) -> anyhow::Result<()> {
    let admin = cluster.secured().cli(&Login::scram("admin"))?.flag("--admin", cluster.admin());
    let trust = cluster.scratch("secrets")?.join("trust.pem");
    let alice = Login::certificate("alice");
    fs::copy(cluster.secured().authority_file(), &trust)?;
    ensure_eq!(set(cluster, TRUST, &trust.to_string_lossy())?, None);
    fs::remove_file(&trust)?;
    restart(cluster)?;
    ensure!(is_served(cluster, &alice).is_err(), "the file's trust store is in use");
    wait_finding(&admin, &["broker 1", "the listener SSL rejects all authentication", "trust.pem"])?;
    fs::copy(cluster.secured().authority_file(), &trust)?;
    wait_for("the late store", LIMIT, || is_served(cluster, &alice).map(Some))?;
    wait_for("the end of the findings", LIMIT, || admin.ok("status").map(Some))?;
    // The commands have no certificate, and learn the broker's listeners from the controller.
    admin.ok(&format!("report {} --stack-seconds 0 --collect-seconds 20", cluster.scratch("report")?.display()))?;
    ensure!(!cluster.broker(1).log_text().contains("tls.handshake_failed"), "a command has dialed the listener SSL");

    // The operator can also take the config back while the listener is closed.
    fs::remove_file(&trust)?;
    restart(cluster)?;
    admin.ok(&format!("config unset broker/1 {TRUST}"))?;
    wait_for("the file's store", LIMIT, || is_served(cluster, &alice).map(Some))
}
