//! The listeners between brokers: a change of their protocol, refused followers, and the rights of fetches that wait.

use std::io::Write;
use std::time::Duration;

use anyhow::{Context, ensure};
use odradek_common::ErrorCode;
use odradek_common::config::SecurityProtocol;
use odradek_common::security::{AclPermission, Operation, PatternKind, ResourceKind};
use odradek_node::{Connection, World};
use odradek_tests::client::NewTopic;
use odradek_tests::cluster::Node;
use odradek_tests::real::block_on;
use odradek_tests::secure::{Login, Security};
use odradek_tests::{Cluster, Spec, ensure_eq, wait_for};
use odradek_wire::create_acls_request::AclCreation;
use odradek_wire::fetch_request::{FetchPartition, FetchTopic};
use odradek_wire::{ApiVersionsRequest, CreateAclsRequest, FetchRequest, FetchResponse, SaslHandshakeRequest, own};

use crate::monitoring::metrics::wait_value;

const LIMIT: Duration = Duration::from_secs(60);
const TOPIC: &str = "replicated";

fn restart_with(node: &Node, lines: &str) -> anyhow::Result<()> {
    node.stop()?;
    writeln!(std::fs::OpenOptions::new().append(true).open(node.config())?, "{lines}")?;
    node.start()
}

fn wait_logged(node: &Node, words: &[&str]) -> anyhow::Result<()> {
    let is_logged = || node.log_text().lines().any(|line| words.iter().all(|word| line.contains(word)));
    wait_for(&format!("{} logs {words:?}", node.name), LIMIT, || Ok(is_logged().then_some(())))
}

fn fetch(replica_id: i32, fetch_offset: i64, max_wait_ms: i32) -> FetchRequest {
    let partitions = vec![FetchPartition { fetch_offset, partition_max_bytes: 1 << 20, ..Default::default() }];
    let topics = vec![FetchTopic { topic: TOPIC.into(), partitions, ..Default::default() }];
    FetchRequest { replica_id, max_wait_ms, min_bytes: 1, topics, ..Default::default() }
}

fn error_of(response: &FetchResponse) -> ErrorCode {
    ErrorCode::from_code(response.responses[0].partitions[0].error_code)
}

#[test]
fn brokers_move_to_a_secured_listener_one_by_one_and_log_a_refused_login() {
    let spec = Spec::new(1, 2).secured(Security::beside_plaintext()).set("odradek.metrics.listener", "127.0.0.1:0");
    spec.run(|cluster| {
        let mut client = cluster.client();
        client.create_topic(&NewTopic::assigned(TOPIC, &[&[1, 2], &[2, 1]]))?;
        a_waiting_fetch_loses_its_permission(cluster)?;
        block_on(nothing_is_granted_before_a_login(cluster))?;

        for broker in cluster.brokers() {
            restart_with(broker, "inter.broker.listener.name=SASL_SSL\nsasl.mechanism.inter.broker.protocol=PLAIN")?;
            // The restarted broker has left the ISR, and can return only by fetching.
            for partition in 0..2 {
                client.produce(TOPIC, partition, &[b"during the change".to_vec()])?;
                client.wait_isr(TOPIC, partition, &[1, 2])?;
            }
        }

        let follower = cluster.broker(2);
        let entry =
            "org.apache.kafka.common.security.plain.PlainLoginModule required username=admin password=mistyped;";
        restart_with(follower, &format!("listener.name.sasl_ssl.plain.sasl.jaas.config={entry}"))?;
        wait_logged(follower, &["leader.refused", "Invalid username or password"])?;
        ensure!(!follower.log_text().contains("mistyped"));

        let missing = cluster.scratch("stores")?.join("missing.pem");
        restart_with(follower, &format!("listener.name.ssl.ssl.keystore.location={}", missing.display()))?;
        ensure!(!follower.wait_exit(LIMIT)?.success());
        wait_logged(follower, &["the listener SSL cannot start", "missing.pem"])
    });
}

fn a_waiting_fetch_loses_its_permission(cluster: &Cluster) -> anyhow::Result<()> {
    let add = |permission: AclPermission| {
        let acl = AclCreation {
            resource_type: ResourceKind::Topic.code(),
            resource_name: TOPIC.into(),
            resource_pattern_type: PatternKind::Literal.code(),
            principal: "User:alice".into(),
            host: "*".into(),
            operation: Operation::Read.code(),
            permission_type: permission.code(),
            ..Default::default()
        };
        let request = CreateAclsRequest { creations: vec![acl], ..Default::default() };
        let response = cluster.secured().call(1, &Login::plain("admin"), 3, &request)?;
        ensure!(response.results[0].error_code == 0, "{response:?}");
        Ok(())
    };
    add(AclPermission::Allow)?;
    let waiting = r#"kafka_server_delayedoperationpurgatory_purgatorysize{delayedOperation="Fetch"}"#;
    std::thread::scope(|scope| {
        let alice = scope.spawn(|| cluster.secured().call(1, &Login::plain("alice"), 12, &fetch(-1, 0, 60_000)));
        // The follower's fetch waits, too.
        wait_value(cluster.broker(1), waiting, 2.0)?;
        add(AclPermission::Deny)?;
        cluster.client().produce(TOPIC, 0, &[b"not for alice".to_vec()])?;
        let response = alice.join().ok().context("the fetch ends")??;
        ensure_eq!(error_of(&response), ErrorCode::TopicAuthorizationFailed, "{response:?}");
        ensure!(response.responses[0].partitions[0].records.as_ref().is_none_or(|records| records.is_empty()));
        Ok(())
    })
}

/// A client is ANONYMOUS until its login, and that is a super user here.
async fn nothing_is_granted_before_a_login(cluster: &Cluster) -> anyhow::Result<()> {
    let open = async |protocol| {
        let address = cluster.secured().address(1, protocol);
        let (host, port) = address.split_once(':').context("HOST:PORT")?;
        anyhow::Ok(Connection::open(&World::real(), host, port.parse()?, "test", LIMIT).await?)
    };
    let request = ApiVersionsRequest {
        client_software_name: "test".into(),
        client_software_version: "1".into(),
        unknown_tagged_fields: vec![own::on_behalf_field([10, 0, 0, 7].into(), "User:bob")],
        ..Default::default()
    };
    let mut stranger = open(SecurityProtocol::SaslPlaintext).await?;
    ensure!(stranger.call(3, &request).await?.unknown_tagged_fields.is_empty());
    ensure!(stranger.call(12, &fetch(-1, 0, 0)).await.is_err(), "the connection is closed");

    let mut alice = cluster.secured().connect(1, &Login::plain("alice")).await?;
    ensure_eq!(alice.call(3, &request).await?.error_code, ErrorCode::ClusterAuthorizationFailed.code());

    let mut super_user = open(SecurityProtocol::Plaintext).await?;
    let handshake = super_user.call(1, &SaslHandshakeRequest { mechanism: "PLAIN".into() }).await?;
    ensure_eq!(handshake.error_code, ErrorCode::IllegalSaslState.code());
    ensure_eq!(error_of(&super_user.call(12, &fetch(-1, 0, 0)).await?), ErrorCode::None);
    ensure_eq!(super_user.call(3, &request).await?.unknown_tagged_fields, request.unknown_tagged_fields);
    ensure_eq!(error_of(&super_user.call(12, &fetch(-1, 0, 0)).await?), ErrorCode::TopicAuthorizationFailed);
    Ok(())
}

#[test]
fn a_follower_fetches_only_as_the_broker_of_its_certificate() {
    Spec::new(1, 1).secured(Security::closed()).run(|cluster| {
        let error = |login, replica_id| {
            anyhow::Ok(error_of(&cluster.secured().call(1, &login, 12, &fetch(replica_id, 0, 0))?))
        };
        ensure_eq!(error(Login::certificate("broker-1"), 1)?, ErrorCode::UnknownTopicOrPartition, "it is let in");
        ensure_eq!(error(Login::certificate("broker-1"), 2)?, ErrorCode::TopicAuthorizationFailed);
        ensure_eq!(error(Login::scram("admin"), 1)?, ErrorCode::TopicAuthorizationFailed, "not even a super user");
        wait_logged(cluster.broker(1), &["fetch.impersonated", "broker:2"])
    });
}
