//! `odradek doctor client` against real brokers whose listeners, logins and permissions are wrong in known ways.

use std::fs::OpenOptions;
use std::io::Write;

use anyhow::ensure;
use odradek_common::config::SecurityProtocol;
use odradek_tests::Cli;
use odradek_tests::client::NewTopic;
use odradek_tests::cluster::{Node, free_port};
use odradek_tests::kafka::{KafkaNode, KafkaTools};
use odradek_tests::secure::{Login, Secured, Security};
use odradek_tests::{Client, Cluster, Spec, wait_for};

use super::{LIMIT, Verdict};

fn client(bootstrap: &str, arguments: &[&str]) -> anyhow::Result<Verdict> {
    Verdict::of(&[&["client", "--bootstrap", bootstrap], arguments].concat())
}

/// Repeats a check until it has no error, because leaders, coordinators and ACLs take a moment to reach all brokers.
fn until_healthy(bootstrap: &str, arguments: &[&str]) -> anyhow::Result<Verdict> {
    wait_for("a check without an error", LIMIT, || {
        let verdict = client(bootstrap, arguments)?;
        ensure!(verdict.code == 0, "{:#}", verdict.json);
        Ok(Some(verdict))
    })
}

/// Restarts a broker with another advertised address, and waits until broker 1 lists that.
fn advertise(cluster: &Cluster, broker: &Node, address: &str) -> anyhow::Result<()> {
    broker.kill()?;
    writeln!(OpenOptions::new().append(true).open(broker.config())?, "advertised.listeners=PLAINTEXT://{address}")?;
    broker.start()?;
    wait_for("the new address", LIMIT, || {
        let listed = Client::new(&cluster.broker(1).address).metadata(Some(&[]))?.brokers;
        Ok((listed.get(&broker.id).map(String::as_str) == Some(address)).then_some(()))
    })
}

#[test]
fn wrong_advertised_listeners_and_wrong_ports_are_named() {
    let metrics = format!("127.0.0.1:{}", free_port());
    let spec = Spec::new(1, 2).set("offsets.topic.replication.factor", 3);
    spec.set_broker(1, "odradek.metrics.listener", &metrics).run(|cluster| {
        let first = &cluster.broker(1).address;
        let second = cluster.broker(2);
        cluster.client().create_topic(&NewTopic::assigned("orders", &[&[1], &[2]]))?;
        until_healthy(first, &["--topic", "orders"])?.passes("the right broker").passes("the leaders of 2 partition");

        let missing = client(first, &["--topic", "ordres", "--group", "billing"])?;
        missing
            .errors(&["client.topic", "client.coordinator"])
            .finds("client.coordinator", "factor is 3, and 2 broker");
        let topics = cluster.client().metadata(None)?.topics;
        ensure!(topics.keys().eq(["orders"]), "the check has created a topic: {:?}", topics.keys());

        let closed = format!("127.0.0.1:{}", free_port());
        ensure!(client(&closed, &[])?.errors(&["client.connect"]).code == 3, "no address responds");
        client(&format!("{closed},{first}"), &[])?.errors(&[]).finds("client.connect", "refuses");
        client(&cluster.node("controller-1").address, &[])?.errors(&["client.port"]).finds("client.port", "controller");
        client(&metrics, &[])?.errors(&["client.port"]).finds("client.port", "HTTP");

        advertise(cluster, second, &closed)?;
        let unmapped = client(first, &["--topic", "orders"])?;
        unmapped
            .errors(&["client.connect", "client.leader"])
            .finds("client.connect", "advertised.listeners of broker 2");

        // Another name, as with a load balancer in front of broker 1.
        advertise(cluster, second, &first.replace("127.0.0.1", "localhost"))?;
        client(first, &[])?.errors(&["client.wrong_broker"]).finds("client.wrong_broker", "broker 1 responds there");
        Ok(())
    });
}

/// The failures of TLS, logins and permissions, which are the same with Apache Kafka.
fn check_security(secured: &Secured, open: &str) -> anyhow::Result<()> {
    let [tls, sasl, both] = [SecurityProtocol::Ssl, SecurityProtocol::SaslPlaintext, SecurityProtocol::SaslSsl];
    let [tls, sasl, both] = [tls, sasl, both].map(|protocol| secured.bootstrap(protocol));
    let file = |login: Login| secured.client_properties(&login).map(|path| path.display().to_string());
    let (alice, certificate) = (file(Login::scram("alice"))?, file(Login::certificate("alice"))?);
    until_healthy(&both, &["--command-config", &alice])?.passes("SASL_SSL").passes("the right broker");

    client(&tls, &[])?.errors(&["client.protocol"]).finds("client.protocol", "requires TLS");
    client(&sasl, &[])?.errors(&["client.protocol"]).finds("client.protocol", "requires authentication");
    client(open, &["--command-config", &certificate])?.errors(&["client.protocol"]);
    let wrong = client(&both, &["--command-config", &file(Login::scram("alice").with_password("hunter2"))?])?;
    ensure!(!wrong.errors(&["client.login"]).json.to_string().contains("hunter2"), "{:#}", wrong.json);
    let mut untrusting = tempfile::NamedTempFile::new()?;
    let stranger = secured.issue("stranger", &odradek_tls::Holder::user("stranger"))?;
    writeln!(
        untrusting,
        "security.protocol=SSL\nssl.truststore.type=PEM\nssl.truststore.location={}",
        stranger.display()
    )?;
    client(&tls, &["--command-config", &untrusting.path().display().to_string()])?.errors(&["client.certificate"]);

    let cli = Cli::bootstrap(open).flag("--timeout", "60");
    cli.ok("topic create orders")?;
    let consumer = ["--command-config", &alice, "--topic", "orders", "--group", "billing"];
    let grant = "acl grant alice --consumer --topic orders --group billing";
    client(&both, &consumer)?.errors(&["client.permission", "client.permission"]).finds("client.permission", grant);
    cli.ok(grant)?;
    until_healthy(&both, &consumer)?.passes("may read, and not write");
    client(open, &["--group", "billing"])?.errors(&[]).finds("client.coordinator", "does not exist");
    cli.ok("consume orders --group billing --exit-at-end")?;
    client(&both, &consumer)?.errors(&[]).passes("broker 1 coordinates it").lacks("client.coordinator");
    Ok(())
}

#[test]
fn protocols_certificates_logins_and_permissions_are_named() {
    let spec = Spec::new(1, 1).secured(Security::beside_plaintext()).set("group.initial.rebalance.delay.ms", 0);
    let spec = spec.set("offsets.topic.replication.factor", 1).set("offsets.topic.num.partitions", 1);
    spec.run(|cluster| check_security(cluster.secured(), cluster.bootstrap()));
}

#[test]
#[ignore = "long: Apache Kafka"]
fn apache_kafka_gets_the_same_findings() -> anyhow::Result<()> {
    let Some(tools) = KafkaTools::new() else { return Ok(()) };
    let kafka = KafkaNode::start_secured(&tools, Security::beside_plaintext(), &[])?;
    check_security(kafka.secured(), &kafka.bootstrap)
}
