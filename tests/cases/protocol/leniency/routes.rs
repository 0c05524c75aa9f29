//! Requests that Kafka forgives, on their routes through a cluster: a broker, the forwarding, and a controller's port.

use std::time::Duration;

use anyhow::{Context, ensure};
use bytes::Bytes;
use odradek_common::ErrorCode;
use odradek_tests::client::{Connection, NewTopic};
use odradek_tests::cluster::Node;
use odradek_tests::commits;
use odradek_tests::wire::Writer;
use odradek_tests::{Cluster, Spec, ensure_eq, wait_for};
use odradek_wire::create_topics_request::{CreatableTopic, CreatableTopicConfig};
use odradek_wire::frame::ResponseFrame;
use odradek_wire::join_group_request::JoinGroupRequestProtocol;
use odradek_wire::{
    ApiKey, ConsumerGroupHeartbeatRequest, CreateTopicsRequest, DescribeGroupsRequest, Encoder, FindCoordinatorRequest,
    JoinGroupRequest, ListTransactionsRequest, OffsetFetchRequest, Request, Str,
};

use super::requests::samples;

const LIMIT: Duration = Duration::from_secs(30);
const TOPIC: &str = "tenant.123e4567-e89b-12d3-a456-426614174000.events";
/// Stands for the byte 0xe9 in a request's texts. No length or number of these requests contains it.
const LATIN: &str = "~";
const REPLACED: &str = "\u{fffd}";

fn single_broker() -> Spec {
    let spec = Spec::new(1, 1).set("offsets.topic.replication.factor", 1).set("offsets.topic.num.partitions", 1);
    spec.set("group.initial.rebalance.delay.ms", 0).set("group.consumer.assignment.interval.ms", 0)
}

/// Sends a body with any bytes as the client id, and returns the response's frame.
fn exchange(node: &Node, key: ApiKey, version: i16, client_id: &[u8], body: &[u8]) -> anyhow::Result<Bytes> {
    let mut request = Writer(vec![0; 4]);
    request.i16(key.code()).i16(version).i32(0).i16(client_id.len().try_into()?).raw(client_id);
    request.raw(if key.is_flexible(version) { &[0] } else { &[] }).raw(body);
    let mut connection = Connection::open(&node.address)?;
    connection.send(request)?;
    let (_, response) = connection.receive().with_context(|| format!("{key} v{version} at {}", node.name))?;
    Ok([&[0; 4], response.as_slice()].concat().into())
}

fn call_as<R: Request>(node: &Node, client_id: &[u8], version: i16, request: &R) -> anyhow::Result<R::Response> {
    let mut out = Encoder::new();
    request.encode(&mut out, version)?;
    let body = out.into_bytes().context("a request has no gaps")?;
    let body: Vec<u8> = body.iter().map(|byte| if LATIN.as_bytes() == [*byte] { 0xe9 } else { *byte }).collect();
    let frame = exchange(node, R::API_KEY, version, client_id, &body)?;
    Ok(ResponseFrame::parse(frame, R::API_KEY, version)?.decode(version)?)
}

fn call<R: Request>(node: &Node, version: i16, request: &R) -> anyhow::Result<R::Response> {
    call_as(node, b"app", version, request)
}

pub fn wait_for_coordinator(broker: &Node) -> anyhow::Result<()> {
    wait_for("the coordinator", LIMIT, || {
        call(broker, 1, &FindCoordinatorRequest { key: "g".into(), ..Default::default() })?;
        let fetch = OffsetFetchRequest { group_id: "g".into(), topics: None, ..Default::default() };
        Ok((call(broker, 2, &fetch)?.error_code == 0).then_some(()))
    })
}

#[test]
fn every_api_ignores_bytes_after_its_request() {
    single_broker().run(|cluster| {
        let samples = samples()?;
        wait_for_coordinator(cluster.broker(1))?;
        for node in cluster.nodes() {
            for (code, _, version) in Connection::open(&node.address)?.api_versions()? {
                let is_wanted = |key: ApiKey, of: i16| key.code() == code && of == version;
                let sample = samples.iter().find(|sample| sample.is_default && is_wanted(sample.key, sample.version));
                let sample = sample.with_context(|| format!("no sample of API {code} v{version}"))?;
                let mut body = sample.body.clone();
                if sample.key == ApiKey::Produce {
                    // The default is acks=0, which has no response.
                    body[2] = 1;
                }
                let plain = exchange(node, sample.key, version, b"app", &body)?;
                body.extend([0, 0xff, 1]);
                let padded = exchange(node, sample.key, version, b"app", &body)?;
                // Times and ids differ between two responses. A refusal has another length.
                ensure!(padded.len() == plain.len(), "{} at {}: {padded:?}, not {plain:?}", sample.key, node.name);
            }
            let log = node.log_text();
            ensure!(!log.contains("request.not_forwarded") && !log.contains("request.invalid"), "{log}");
        }
        Ok(())
    });
}

#[test]
fn bytes_that_are_not_utf8_are_replaced_in_responses_and_records() {
    single_broker().run(|cluster| {
        let broker = cluster.broker(1);
        for node in cluster.nodes() {
            exchange(node, ApiKey::ApiVersions, 0, b"caf\xe9", &[])?;
        }
        create_topics(cluster)?;
        wait_for_coordinator(broker)?;
        // The longest strings of the protocol triple in size. The limit of metadata counts characters, as in Kafka.
        let longest = LATIN.repeat(Str::BYTES_MAX);
        for (group, length, expected) in [
            ("g", 4096, ErrorCode::None),
            ("g", Str::BYTES_MAX, ErrorCode::OffsetMetadataTooLarge),
            (&longest, 1, ErrorCode::None),
        ] {
            let found = commit(broker, group, &LATIN.repeat(length))?;
            ensure!(found == expected, "{length} bytes of metadata: {found}");
        }
        join(broker)?;
        broker.stop()?;
        broker.start()?;
        wait_for_coordinator(broker)?;
        for (group, length) in [("g", 4096), (&longest, 1)] {
            let fetched =
                call(broker, 2, &OffsetFetchRequest { group_id: group.into(), topics: None, ..Default::default() })?;
            let metadata = fetched.topics.first().and_then(|topic| topic.partitions[0].metadata.as_deref());
            ensure_eq!(metadata, Some(REPLACED.repeat(length).as_str()), "{fetched:?}");
        }
        Ok(())
    });
}

/// The controller decodes this request, and quotes the invalid name.
fn create_topics(cluster: &Cluster) -> anyhow::Result<()> {
    let throttled = CreatableTopicConfig {
        name: "leader.replication.throttled.replicas".into(),
        value: Some(",0:1".into()),
        ..Default::default()
    };
    let topics = [TOPIC, "caf~"].map(|name| CreatableTopic {
        name: name.into(),
        num_partitions: 1,
        replication_factor: 1,
        configs: vec![throttled.clone()],
        ..Default::default()
    });
    let created = call(cluster.broker(1), 7, &CreateTopicsRequest { topics: topics.into(), ..Default::default() })?;
    let mut found: Vec<_> = created.topics.iter().map(|topic| (topic.name.as_str(), topic.error_code)).collect();
    found.sort_unstable();
    ensure_eq!(found, [("caf\u{fffd}", ErrorCode::InvalidTopicException.code()), (TOPIC, 0)], "{created:?}");
    Ok(())
}

fn commit(broker: &Node, group: &str, metadata: &str) -> anyhow::Result<ErrorCode> {
    let mut request = commits::commit(group, TOPIC, [0], 0);
    request.topics[0].partitions[0].committed_metadata = Some(metadata.into());
    Ok(ErrorCode::from_code(call(broker, 7, &request)?.topics[0].partitions[0].error_code))
}

/// A member's id begins with its client id.
fn join(broker: &Node) -> anyhow::Result<()> {
    let request = JoinGroupRequest {
        group_id: "joined".into(),
        session_timeout_ms: 30_000,
        rebalance_timeout_ms: 30_000,
        protocol_type: "own".into(),
        protocols: vec![JoinGroupRequestProtocol { name: "p".into(), ..Default::default() }],
        ..Default::default()
    };
    let joined = call_as(broker, b"caf\xe9", 3, &request)?;
    ensure!(joined.error_code == 0 && joined.member_id.starts_with("caf\u{fffd}-"), "{joined:?}");
    // As in Kafka, a new group is described only once its first record is committed.
    let describe = DescribeGroupsRequest { groups: vec!["joined".into()], ..Default::default() };
    let member = wait_for("the group", LIMIT, || Ok(call(broker, 4, &describe)?.groups.remove(0).members.pop()))?;
    ensure!(member.client_id == "caf\u{fffd}", "{member:?}");
    // The longest client id leaves no room for the rest of a member's id. The request still gets a response.
    call_as(broker, &[0xe9; Str::BYTES_MAX], 3, &JoinGroupRequest { group_id: "long".into(), ..request }).map(drop)
}

#[test]
fn patterns_of_clients_are_served_and_their_refusals_are_logged() {
    single_broker().run(|cluster| {
        let broker = cluster.broker(1);
        cluster.client().create_topic(&NewTopic::new(TOPIC, 1, 1))?;
        wait_for_coordinator(broker)?;
        let joining = |group: &str, pattern: &str| ConsumerGroupHeartbeatRequest {
            group_id: group.into(),
            member_id: "member".into(),
            rebalance_timeout_ms: 30_000,
            subscribed_topic_regex: Some(pattern.into()),
            topic_partitions: Some(Vec::new()),
            ..Default::default()
        };
        for (group, pattern) in [("long", r"^tenant\.[\w-]{36}\.events"), ("dash", r"[\w-.]+\.events")] {
            let mut request = joining(group, pattern);
            let topics = wait_for(pattern, LIMIT, || {
                let response = call(broker, 1, &request)?;
                ensure!(response.error_code == 0, "{response:?}");
                request.member_epoch = response.member_epoch;
                Ok(response.assignment.map(|assignment| assignment.topic_partitions).filter(|all| !all.is_empty()))
            })?;
            ensure!(topics.len() == 1 && topics[0].partitions == [0], "{pattern}: {topics:?}");
        }
        let invalid = ErrorCode::InvalidRegularExpression.code();
        let refused = call(broker, 1, &joining("glob", "*.events"))?;
        ensure!(refused.error_code == invalid, "{refused:?}");
        for (pattern, expected) in [(r"[\w-.]{1,255}", 0), ("a)|(b", invalid)] {
            let request =
                ListTransactionsRequest { transactional_id_pattern: Some(pattern.into()), ..Default::default() };
            let listed = call(broker, 2, &request)?;
            ensure!(listed.error_code == expected, "{pattern}: {listed:?}");
        }
        for (event, cause) in
            [("group.pattern_refused", "nothing to repeat"), ("transaction.pattern_refused", "has no `(`")]
        {
            let is_logged = || broker.log_text().lines().any(|line| line.contains(event) && line.contains(cause));
            wait_for(event, LIMIT, || Ok(is_logged().then_some(())))?;
        }
        Ok(())
    });
}
