//! Mechanisms of SASL, their failures and re-authentication.

mod dialogues;
mod oauth;
pub mod provider;
mod tokens;

use std::time::Duration;

use anyhow::{Context, ensure};
use odradek_common::config::{SaslMechanism, SecurityProtocol};
use odradek_node::security::sasl::{DialRefusal, RefusalKind};
use odradek_node::{Connection, World};
use odradek_tests::client::NewTopic;
use odradek_tests::cluster::Node;
use odradek_tests::real::block_on;
use odradek_tests::secure::{Login, Security, password};
use odradek_tests::{Spec, ensure_eq, wait_for};
use odradek_wire::MetadataRequest;

use crate::monitoring::metrics::scraped;

const LIMIT: Duration = Duration::from_secs(30);

/// Connects with the world's credentials, and sends one request.
async fn is_served(world: &World, address: &str) -> anyhow::Result<()> {
    let (host, port) = address.rsplit_once(':').context("HOST:PORT")?;
    let mut connection = Connection::open(world, host, port.parse()?, "sasl", LIMIT).await?;
    world.timeout(LIMIT, connection.call(12, &MetadataRequest::default())).await??;
    Ok(())
}

fn ensure_refused(outcome: anyhow::Result<()>, kind: RefusalKind, part: &str) -> anyhow::Result<()> {
    let error = outcome.err().with_context(|| format!("served, where `{part}` was due"))?;
    let is_expected = |refusal: &DialRefusal| refusal.kind == kind && refusal.message.contains(part);
    ensure!(DialRefusal::of(&*error).is_some_and(is_expected), "not `{part}`: {error:#}");
    Ok(())
}

/// Waits for a line of the log that contains all `parts`.
fn wait_logged(node: &Node, parts: &[&str]) -> anyhow::Result<()> {
    wait_for(&format!("{parts:?} in the log of {}", node.name), LIMIT, || {
        Ok(node.log_text().lines().any(|line| parts.iter().all(|part| line.contains(part))).then_some(()))
    })
}

/// One of Kafka's counters of authentication, summed over the listeners.
fn count(node: &Node, name: &str) -> anyhow::Result<f64> {
    let text = scraped(node)?;
    let name = format!("kafka_server_socket_server_metrics_{name}_total{{");
    let values = text.lines().filter(|line| line.starts_with(&name)).filter_map(|line| line.rsplit(' ').next());
    values.filter_map(|value| value.parse().ok()).reduce(|sum: f64, value| sum + value).context(name)
}

#[test]
fn nodes_log_in_to_each_other_and_renew_their_sessions() {
    let entry = format!(
        "org.apache.kafka.common.security.scram.ScramLoginModule required username=\"admin\" password=\"{}\";",
        password("admin")
    );
    let spec = Spec::new(1, 2)
        .secured(Security::beside_plaintext().controllers_on(SecurityProtocol::SaslSsl))
        .set("odradek.metrics.listener", "127.0.0.1:0")
        .set("inter.broker.listener.name", "SASL_SSL")
        .set("sasl.mechanism.inter.broker.protocol", "SCRAM-SHA-512")
        .set("listener.name.sasl_ssl.scram-sha-512.sasl.jaas.config", entry)
        .set("listener.name.sasl_ssl.scram-sha-512.connections.max.reauth.ms", 3_000)
        .set("listener.name.controller.plain.connections.max.reauth.ms", 2_000);
    spec.run(|cluster| {
        let mut client = cluster.client();
        let leader = cluster.broker(1);
        client.create_topic(&NewTopic::assigned("orders", &[&[1, 2]]).config("min.insync.replicas", 2))?;
        let mut written = 0;
        wait_for("three renewals of the follower's session", LIMIT, || {
            client.produce("orders", 0, &[b"order".to_vec()])?;
            written += 1;
            Ok((count(leader, "successful_reauthentication")? >= 3.0).then_some(()))
        })?;
        client.wait_isr("orders", 0, &[1, 2])?;
        ensure!(client.read_all("orders", 0, 0)?.len() >= written, "records are missing");
        ensure_eq!(count(leader, "failed_reauthentication")?, 0.0, "a renewal failed");
        // The sessions at the controller have ended meanwhile.
        client.create_topic(&NewTopic::new("later", 1, 2))
    });
}

#[test]
fn a_client_with_wrong_settings_learns_the_remedy() {
    use SecurityProtocol::{Plaintext, SaslPlaintext, SaslSsl, Ssl};
    let spec = Spec::new(1, 1).secured(Security::beside_plaintext());
    spec.set("listener.name.sasl_plaintext.sasl.enabled.mechanisms", "SCRAM-SHA-256").run(|cluster| {
        let secured = cluster.secured();
        let attempt = |login: &Login, listener| {
            block_on(async { is_served(&secured.world(login).await?, &secured.address(1, listener)).await })
        };
        for mechanism in SaslMechanism::BUILT_IN {
            let login = Login::sasl_ssl(mechanism, "alice");
            attempt(&login, SaslSsl).context(mechanism.name())?;
            ensure_refused(
                attempt(&login.with_password("wrong"), SaslSsl),
                RefusalKind::Login,
                "check the credentials",
            )?;
        }
        let plain = Login::plain("alice");
        for (login, listener, kind, part) in [
            (&plain, SaslPlaintext, RefusalKind::Login, "set sasl.mechanism to SCRAM-SHA-256"),
            (&plain, Plaintext, RefusalKind::Protocol, "does not use SASL"),
            (&plain, SaslSsl, RefusalKind::Protocol, "requires TLS"),
            (&plain.clone().on(Plaintext), Ssl, RefusalKind::Protocol, "requires TLS"),
            (&Login::scram("alice"), Ssl, RefusalKind::Certificate, "certificate"),
        ] {
            ensure_refused(attempt(login, listener), kind, part)?;
        }
        let diagnosis = block_on(async {
            let world = secured.world(&Login::certificate("alice")).await?;
            let address = secured.address(1, SaslSsl);
            let (host, port) = address.rsplit_once(':').context("HOST:PORT")?;
            world.dialers.brokers.diagnose(&world, host, port.parse()?).await.context("a diagnosis")
        })?;
        ensure!(diagnosis.message.contains("set security.protocol to SASL_SSL"), "{diagnosis}");
        Ok(())
    });
}
