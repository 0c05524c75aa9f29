//! The requests of one connection take effect in their order, also if their client does not wait or has left.

mod pairs;

use std::io::{Read, Write};
use std::net::{Shutdown, TcpStream};
use std::time::Duration;

use anyhow::{Context, ensure};
use bytes::Bytes;
use odradek_node::connection::decode_response;
use odradek_tests::client::NewTopic;
use odradek_tests::{Spec, ensure_eq, real, wait_for};
use odradek_wire::create_topics_request::{CreatableTopic, CreatableTopicConfig};
use odradek_wire::fetch_request::{FetchPartition, FetchTopic};
use odradek_wire::frame::encode_request;
use odradek_wire::{CreateTopicsRequest, DescribeClusterRequest, FetchRequest, MessagePart, Request};
use rdkafka::admin::{AdminClient, AdminOptions, AlterConfig, ResourceSpecifier};
use rdkafka::client::DefaultClientContext;

const LIMIT: Duration = Duration::from_secs(60);

/// A request, and the words that stand for its response.
struct OrderedStep {
    frame: Vec<u8>,
    digest: Box<dyn Fn(Bytes) -> anyhow::Result<String>>,
}

fn step<R: Request + 'static>(version: i16, request: R, digest: fn(R::Response) -> String) -> OrderedStep {
    let mut frame = Vec::new();
    for part in encode_request(version, 1, Some("order".into()), &request).expect("a valid request") {
        let MessagePart::Bytes(bytes) = part else { panic!("a request has its records in memory") };
        frame.extend_from_slice(&bytes);
    }
    OrderedStep { frame, digest: Box::new(move |frame| Ok(digest(decode_response::<R>(frame, version, 1)?))) }
}

fn connect(address: &str) -> anyhow::Result<TcpStream> {
    let stream = TcpStream::connect(address)?;
    stream.set_nodelay(true)?;
    stream.set_read_timeout(Some(LIMIT))?;
    Ok(stream)
}

fn send(stream: &mut TcpStream, steps: &[OrderedStep]) -> anyhow::Result<()> {
    Ok(stream.write_all(&Vec::from_iter(steps.iter().flat_map(|step| step.frame.iter().copied())))?)
}

fn receive(stream: &mut TcpStream, steps: &[OrderedStep]) -> anyhow::Result<Vec<String>> {
    let mut digests = Vec::new();
    for step in steps {
        let mut length = [0; 4];
        stream.read_exact(&mut length).with_context(|| format!("the response after {digests:?}"))?;
        let mut frame = vec![0; u32::from_be_bytes(length) as usize];
        stream.read_exact(&mut frame)?;
        digests.push((step.digest)(frame.into())?);
    }
    Ok(digests)
}

/// Sends all steps in one write.
fn exchange(stream: &mut TcpStream, steps: &[OrderedStep]) -> anyhow::Result<Vec<String>> {
    send(stream, steps)?;
    receive(stream, steps)
}

fn creation(topics: Vec<CreatableTopic>) -> CreateTopicsRequest {
    CreateTopicsRequest { topics, timeout_ms: 30_000, ..Default::default() }
}

fn single(name: &str) -> CreatableTopic {
    CreatableTopic { name: name.into(), num_partitions: 1, replication_factor: 1, ..Default::default() }
}

fn create(topic: CreatableTopic) -> OrderedStep {
    step(5, creation(vec![topic]), |response| response.topics[0].error_code.to_string())
}

#[test]
fn requests_take_effect_after_their_client_has_closed() {
    Spec::new(1, 1).run(|cluster| {
        let address = &cluster.broker(1).address;
        let creations =
            |prefix: &str| Vec::from_iter((0..20).map(|number| create(single(&format!("{prefix}-{number}")))));
        send(&mut connect(address)?, &creations("left"))?;

        cluster.client().create_topic(&NewTopic::new("empty", 1, 1))?;
        let mut steps = creations("half");
        steps.insert(3, pairs::fetch("empty"));
        let mut half_closed = connect(address)?;
        send(&mut half_closed, &steps)?;
        half_closed.shutdown(Shutdown::Write)?;
        let mut expected = vec!["0"; 20];
        expected.insert(3, "0, end 0, 0 bytes");
        ensure_eq!(receive(&mut half_closed, &steps)?, expected);
        ensure_eq!(half_closed.read(&mut [0])?, 0, "the broker closes after the last response");
        wait_for("all topics exist", LIMIT, || {
            ensure_eq!(cluster.client().metadata(None)?.topics.len(), 41);
            Ok(Some(()))
        })?;

        let describe = DescribeClusterRequest { endpoint_type: 2, ..Default::default() };
        let steps = [step(1, describe, |response| response.error_code.to_string())];
        let mut half_closed = connect(&cluster.node("controller-1").address)?;
        send(&mut half_closed, &steps)?;
        half_closed.shutdown(Shutdown::Write)?;
        ensure_eq!(receive(&mut half_closed, &steps)?, ["0"]);
        Ok(())
    });
}

#[test]
fn a_poll_ends_with_its_client_although_a_request_waits_behind_it() {
    Spec::new(1, 1).run(|cluster| {
        cluster.client().create_topic(&NewTopic::new("empty", 1, 1))?;
        let partitions = vec![FetchPartition { partition_max_bytes: 1 << 20, ..Default::default() }];
        let topics = vec![FetchTopic { topic: "empty".into(), partitions, ..Default::default() }];
        let poll = FetchRequest { max_wait_ms: 600_000, min_bytes: 1, topics, ..Default::default() };
        send(
            &mut connect(&cluster.broker(1).address)?,
            &[step(11, poll, |_| String::new()), create(single("behind"))],
        )?;
        wait_for("the topic exists", LIMIT, || Ok((cluster.client().metadata(None)?.topics.len() == 2).then_some(())))
    });
}

#[test]
fn the_later_of_two_changes_wins_while_the_controllers_change() {
    Spec::new(3, 1).run(|cluster| {
        let topics = Vec::from_iter((0..24).map(|number| format!("topic-{number}")));
        let creations = Vec::from_iter(topics.iter().map(|name| create(single(name))));
        exchange(&mut connect(&cluster.broker(1).address)?, &creations)?;
        let admin: AdminClient<DefaultClientContext> = real::config(cluster.bootstrap()).create()?;
        let options = AdminOptions::new().request_timeout(Some(LIMIT));
        let resources = Vec::from_iter(topics.iter().map(|name| ResourceSpecifier::Topic(name)));
        real::block_on(admin.describe_configs(&resources, &options))?;

        cluster.active_controller()?.kill()?;
        let change = |name, retention| AlterConfig::new(ResourceSpecifier::Topic(name)).set("retention.ms", retention);
        let changes = Vec::from_iter(topics.iter().flat_map(|name| [change(name, "1000"), change(name, "604800001")]));
        // Each call sends its request at once.
        let results = Vec::from_iter(changes.iter().map(|change| admin.alter_configs([change], &options)));
        for result in results {
            let outcomes = real::block_on(result)?;
            ensure!(outcomes.iter().all(Result::is_ok), "{outcomes:?}");
        }
        for described in real::block_on(admin.describe_configs(&resources, &options))? {
            let described = described?;
            let retention = described.get("retention.ms").and_then(|entry| entry.value.as_deref());
            ensure_eq!(retention, Some("604800001"), "{:?}", described.specifier);
        }
        Ok(())
    });
}

#[test]
fn a_config_that_a_creation_names_twice_has_its_last_value() {
    Spec::new(1, 1).run(|cluster| {
        let config = |value: &str| CreatableTopicConfig {
            name: "retention.ms".into(),
            value: Some(value.into()),
            ..Default::default()
        };
        let request =
            creation(vec![CreatableTopic { configs: vec![config("1000"), config("2000")], ..single("twice") }]);
        let created = step(5, request, |response| {
            let mut configs = response.topics[0].configs.iter().flatten();
            format!("0, {:?}", configs.find(|config| config.name == *"retention.ms").and_then(|it| it.value.as_deref()))
        });
        let digests = exchange(&mut connect(&cluster.broker(1).address)?, &[created, pairs::retention("twice")])?;
        ensure_eq!(digests, [r#"0, Some("2000")"#; 2]);
        Ok(())
    });
}
