//! The commands for users, ACLs, quotas, tokens and certificates, and `deploy/cluster up --secure`.

mod administration;
mod certificates;
mod everyday;

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::time::Duration;

use anyhow::{Context, ensure};
use odradek_common::config::SecurityProtocol;
use odradek_tests::cluster::{Permit, bin_dir, free_port_range, repository};
use odradek_tests::install::has;
use odradek_tests::kafka::{KafkaNode, KafkaTools};
use odradek_tests::secure::{Login, Security};
use odradek_tests::wait_for;

use crate::commands::records::operator::Operator;

/// Runs `odradek` once with each line, and checks the exit code and some words of the output.
fn types(operator: &Operator, lines: &[(&str, i32, &str)]) -> anyhow::Result<()> {
    lines.iter().try_for_each(|(line, exit, words)| operator.mentions(&format!("odradek {line}"), *exit, words))
}

/// A cluster of `deploy/cluster` in the operator's `.odradek`.
struct DeployedCluster {
    operator: Operator,
    port: u16,
}

impl DeployedCluster {
    fn new() -> anyhow::Result<Self> {
        Ok(Self { operator: Operator::new("")?, port: free_port_range(2) })
    }

    /// The shell's line for a command of the script.
    fn script(&self, words: &str) -> anyhow::Result<String> {
        let bin = fs::canonicalize(bin_dir())?;
        let script = repository().join("deploy/cluster");
        Ok(format!("ODRADEK_BIN_DIR='{}' '{}' {words} --dir .odradek", bin.display(), script.display()))
    }

    fn run(&self, words: &str) -> anyhow::Result<String> {
        self.operator.ok(&self.script(words)?)
    }

    fn read(&self, file: &str) -> anyhow::Result<String> {
        fs::read_to_string(self.operator.home().join(".odradek").join(file)).with_context(|| file.to_owned())
    }

    /// The value of a line in one of the cluster's files.
    fn value(&self, file: &str, name: &str) -> anyhow::Result<String> {
        let text = self.read(file)?;
        Ok(text
            .lines()
            .find_map(|line| line.strip_prefix(name)?.strip_prefix('='))
            .context(name.to_owned())?
            .to_owned())
    }
}

impl Drop for DeployedCluster {
    fn drop(&mut self) {
        let _ = self.run("down --wipe");
    }
}

#[test]
fn one_command_starts_a_secure_cluster_for_all_commands() -> anyhow::Result<()> {
    let _permit = Permit::take();
    let cluster = DeployedCluster::new()?;
    let operator = &cluster.operator;
    let port = cluster.port;
    let quick = "--set offsets.topic.num.partitions=1 --set group.initial.rebalance.delay.ms=0";
    let printed = cluster.run(&format!("up --secure --controllers 1 --brokers 1 --port {port} {quick}"))?;
    secrets_stay_private(&cluster, &printed).context("secrets")?;
    // The cluster remembers that it is secure, and a later broker gets a certificate.
    cluster.run(&format!("up --brokers 2 {quick}"))?;
    types(
        operator,
        &[
            ("status", 0, "all data is safe; 2 brokers, 1 controller"),
            ("acl check admin --operation all --cluster", 0, "in super.users"),
        ],
    )?;
    everyday::refusals(&cluster).context("refusals")?;
    everyday::few_rights(operator).context("few rights")?;
    everyday::report(&cluster).context("report")?;
    administration::all(operator).context("administration")?;
    administration::prompt(operator).context("prompt")?;
    administration::lockout(operator).context("lockout")?;
    administration::foreign_files(operator).context("foreign files")?;
    certificates::renewal(&cluster).context("renewal")?;
    certificates::rotation_with_copied_files(&cluster).context("rotation")?;
    cluster.run("down --wipe")?;
    ensure!(!operator.home().join(".odradek").exists(), "keys or passwords outlive the cluster");
    Ok(())
}

fn secrets_of(cluster: &DeployedCluster) -> anyhow::Result<Vec<String>> {
    let key = cluster.read("certs/broker-1.pem")?.lines().nth(2).context("a key")?.to_owned();
    Ok(vec![
        cluster.value("librdkafka.properties", "sasl.password")?,
        cluster.value("broker-1/server.properties", "delegation.token.secret.key")?,
        cluster.value("broker-1/server.properties", "odradek.metrics.password")?,
        key,
    ])
}

fn secrets_stay_private(cluster: &DeployedCluster, printed: &str) -> anyhow::Result<()> {
    let mut public = printed.to_owned() + &cluster.read("env")?;
    for node in ["broker-1", "controller-1", "console"] {
        public += &cluster.read(&format!("{node}/log"))?;
        for file in ["cmdline", "environ"] {
            let pid = cluster.read(&format!("{node}/pid"))?;
            public += &String::from_utf8_lossy(&fs::read(format!("/proc/{}/{file}", pid.trim()))?);
        }
    }
    ensure!(public.contains("--command-config"), "the console lacks admin's settings");
    ensure!(secrets_of(cluster)?.iter().all(|secret| !public.contains(secret)), "a secret is in {public}");
    for file in [
        "client.properties",
        "librdkafka.properties",
        "metrics.curlrc",
        "certs/ca.key",
        "certs/broker-1.pem",
        "broker-1/server.properties",
        "controller-1/server.properties",
    ] {
        let mode = fs::metadata(cluster.operator.home().join(".odradek").join(file))?.permissions().mode();
        ensure!(mode & 0o777 == 0o600, "{file} has the mode {mode:o}");
    }
    Ok(())
}

#[test]
fn kafkas_tools_and_curl_use_the_files_of_a_secure_cluster() -> anyhow::Result<()> {
    let Some(tools) = KafkaTools::new().filter(|_| has("curl")) else { return Ok(()) };
    let _permit = Permit::take();
    let cluster = DeployedCluster::new()?;
    let operator = &cluster.operator;
    let up = format!("up --secure --registry --controllers 1 --brokers 1 --no-console --port {}", cluster.port);
    cluster.run(&up)?;
    let config = format!("{}/config", cluster.value("env", "SCHEMA_REGISTRY")?);
    operator.mentions(&format!("curl -fsS -K .odradek/registry.curlrc {config}"), 0, "BACKWARD")?;
    operator.mentions(&format!("curl -fsS --cacert .odradek/certs/ca.pem {config}"), 22, "401")?;
    let url = format!("https://127.0.0.1:{}/metrics", cluster.port + 200);
    operator.mentions(&format!("curl -fsS -K .odradek/metrics.curlrc {url}"), 0, "odradek_tls_certificate")?;
    operator.mentions(&format!("curl -fsS --cacert .odradek/certs/ca.pem {url}"), 22, "401")?;

    operator.ok("odradek topic create orders")?;
    let broker = format!("127.0.0.1:{}", cluster.port);
    let file = operator.home().join(".odradek/client.properties");
    let flags = ["--bootstrap-server", &broker, "--command-config", &file.to_string_lossy(), "--list"];
    let lists = || Ok(tools.ok("org.apache.kafka.tools.TopicCommand", &flags)?.contains("orders").then_some(()));
    wait_for("kafka-topics lists the topic", Duration::from_secs(60), lists)
}

#[test]
fn an_open_cluster_stays_open() -> anyhow::Result<()> {
    let _permit = Permit::take();
    let cluster = DeployedCluster::new()?;
    cluster.run(&format!("up --controllers 1 --brokers 1 --no-console --port {}", cluster.port))?;
    cluster.operator.mentions(&cluster.script("up --secure")?, 1, "docs/guide/securing.md")?;
    cluster.operator.ok("printf 'security.protocol=SSL\\n' >tls.properties")?;
    types(
        &cluster.operator,
        &[
            ("acl list", 1, "has no authorizer"),
            ("user create alice --write-config alice.properties", 2, "--command-config"),
            ("user list", 0, "there are no users"),
            ("topic list --command-config tls.properties --timeout 600", 1, "tls.properties"),
        ],
    )
}

#[test]
#[ignore = "long: Apache Kafka"]
fn users_acls_quotas_and_tokens_are_managed_on_apache_kafka() -> anyhow::Result<()> {
    let Some(tools) = KafkaTools::new() else {
        return Ok(());
    };
    let _permit = Permit::take();
    let kafka = KafkaNode::start_secured(&tools, Security::beside_plaintext(), &[])?;
    let secured = kafka.secured();
    let operator = Operator::new("")?;
    let broker = secured.bootstrap(SecurityProtocol::SaslSsl);
    let file = secured.client_properties(&Login::scram("admin"))?;
    operator.ok(&format!("odradek profile set kafka -b {broker} --command-config '{}'", file.display()))?;
    operator.ok("odradek profile use kafka")?;
    administration::all(&operator)
}
