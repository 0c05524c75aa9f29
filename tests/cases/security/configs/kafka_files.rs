//! Nodes start from the files of a secured Apache Kafka: stores of `keytool`, a JAAS login file, and passwords from a provider.
//! A long run starts Apache Kafka from the same files.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, ensure};
use odradek_common::config::SecurityProtocol;
use odradek_tests::cluster::Role;
use odradek_tests::install::has;
use odradek_tests::kafka::KafkaTools;
use odradek_tests::process::{Process, run_ok};
use odradek_tests::secure::{Login, Security, password};
use odradek_tests::{Cluster, Spec, ensure_eq, wait_for};
use odradek_wire::create_topics_request::{CreatableTopic, CreateTopicsRequest};

use super::{LIMIT, MARK};

/// Each `@NAME@` stands for an address or a directory of the test.
const BROKER: &str = include_str!("kafka/broker.properties");
const CONTROLLER: &str = include_str!("kafka/controller.properties");
const LOGIN_FILE: &str = include_str!("kafka/jaas.conf");

/// Writes the files of all nodes. Returns the value of `KAFKA_OPTS`.
fn write_files(cluster: &Cluster) -> anyhow::Result<String> {
    let secured = cluster.secured();
    let dir = cluster.scratch("kafka")?;
    let tool = |line: String| {
        let mut words = line.split(' ');
        let mut command = Command::new(words.next().context("a program")?);
        command.args(words).current_dir(&dir);
        run_ok(command, LIMIT)
    };
    let pem = secured.key_store("broker-1");
    let authority = secured.authority_file();
    tool(format!("openssl pkcs12 -export -name node -in {} -out node.p12 -passout pass:{MARK}-store", pem.display()))?;
    tool(format!(
        "keytool -importkeystore -srckeystore node.p12 -srcstorepass {MARK}-store -srcalias node -destkeystore node.jks \
         -deststoretype JKS -deststorepass {MARK}-store -destkeypass {MARK}-key"
    ))?;
    let trusted = authority.display();
    tool(format!("keytool -importcert -noprompt -file {trusted} -keystore trust.jks -storepass {MARK}-trust"))?;
    fs::write(dir.join("secrets.properties"), format!("store={MARK}-store\nkey={MARK}-key\ntrust={MARK}-trust\n"))?;
    fs::write(dir.join("jaas.conf"), LOGIN_FILE)?;
    let text = |path: &Path| path.display().to_string();
    for node in cluster.nodes() {
        let mut file = if node.role == Role::Broker { BROKER } else { CONTROLLER }.replace("@DIR@", &text(&dir));
        file = file
            .replace("@DATA@", &text(&node.data()))
            .replace("@VOTERS@", &cluster.voters())
            .replace("@OWN@", &node.address);
        fs::write(node.config(), file.replace("@INTERNAL@", &secured.address(1, SecurityProtocol::Ssl)))?;
    }
    Ok(format!("-Djava.security.auth.login.config={}", dir.join("jaas.conf").display()))
}

/// Creates a topic, which passes the broker's listener, the controller's login and the authorizers of both.
fn serves(cluster: &Cluster) -> anyhow::Result<()> {
    let create = |login: Login, name: &str| {
        let topic =
            CreatableTopic { name: name.into(), num_partitions: 1, replication_factor: 1, ..CreatableTopic::default() };
        let request = CreateTopicsRequest { topics: vec![topic], timeout_ms: 20_000, ..CreateTopicsRequest::default() };
        anyhow::Ok(cluster.secured().call(1, &login, 7, &request)?.topics[0].error_code)
    };
    let by_plain = Login::plain("alice").on(SecurityProtocol::SaslSsl);
    let denied = wait_for("a login", LIMIT, || create(by_plain.clone(), "denied").map(Some))?;
    ensure!(denied == odradek_common::ErrorCode::TopicAuthorizationFailed.code(), "{denied}");
    for (login, topic) in [(Login::scram("admin"), "by-scram"), (Login::certificate("admin"), "by-certificate")] {
        ensure_eq!(create(login, topic)?, 0, "{topic}");
    }
    ensure!(create(by_plain.with_password("wrong"), "refused").is_err());
    Ok(())
}

#[test]
fn nodes_start_from_the_files_of_a_secured_kafka() {
    start_from_files(|_, _| Ok(()));
}

/// `then` gets Kafka's tools with the `KAFKA_OPTS` of the files.
fn start_from_files(then: impl FnOnce(&Cluster, KafkaTools) -> anyhow::Result<()>) {
    // `keytool` comes with the Java of these tools.
    let Some(tools) = KafkaTools::new().filter(|_| has("openssl")) else { return };
    let options = std::cell::OnceCell::new();
    let prepare = |cluster: &Cluster| {
        let written = write_files(cluster)?;
        cluster.nodes().iter().for_each(|node| node.set_environment(vec![("KAFKA_OPTS", (&written).into())]));
        options.get_or_init(|| written);
        // Without KAFKA_OPTS, which Kafka's tool does not need either.
        cluster.format()
    };
    Spec::new(1, 1).secured(Security::closed()).run_prepared(prepare, |cluster| {
        serves(cluster)?;
        let listed = cluster.secured().cli(&Login::scram("admin"))?.run("topic list")?.text();
        ensure!(listed.contains("by-scram") && listed.contains("by-certificate"), "{listed}");
        ensure!(cluster.nodes().iter().all(|node| !node.log_text().contains(MARK)), "a log has a password");
        then(cluster, tools.with_option(options.get().context("the files")?))
    });
}

#[test]
#[ignore = "long: Apache Kafka"]
fn apache_kafka_starts_from_the_same_files() {
    start_from_files(|cluster, tools| {
        cluster.kill_all()?;
        let user = format!("SCRAM-SHA-512=[name=admin,password={}]", password("admin"));
        let mut processes = Vec::new();
        for node in cluster.nodes() {
            fs::remove_dir_all(node.data())?;
            let config = node.config().display().to_string();
            tools.ok("kafka.tools.StorageTool", &["format", "-t", &cluster.cluster_id, "-c", &config, "-S", &user])?;
            processes.push(Process::start(tools.command("kafka.Kafka", &[&config]), &node.dir.join("log"))?);
        }
        serves(cluster)
    });
}
