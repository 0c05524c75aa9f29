//! A broker with 256 MiB answers, or clearly refuses, the requests that list things.

mod owners;

use std::fs;
use std::time::Duration;

use anyhow::{Context, ensure};
use odradek_common::ErrorCode;
use odradek_common::config::STANDARD_AUTHORIZER;
use odradek_tests::client::Connection;
use odradek_tests::process::Process;
use odradek_tests::share::call;
use odradek_tests::{Spec, ensure_eq, skip, wait_for};
use odradek_wire::create_topics_request::{CreatableTopic, CreatableTopicConfig};
use odradek_wire::describe_configs_request::DescribeConfigsResource;
use odradek_wire::describe_producers_request::TopicRequest;
use odradek_wire::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use odradek_wire::metadata_request::MetadataRequestTopic;
use odradek_wire::offset_commit_request::{OffsetCommitRequestPartition, OffsetCommitRequestTopic};
use odradek_wire::offset_fetch_request::OffsetFetchRequestGroup;
use odradek_wire::{
    CreateTopicsRequest, DescribeConfigsRequest, DescribeLogDirsRequest, DescribeProducersRequest,
    DescribeTopicPartitionsRequest, FindCoordinatorRequest, ListConfigResourcesRequest, ListOffsetsRequest,
    MetadataRequest, OffsetCommitRequest, OffsetFetchRequest, Str,
};

use super::{LIMIT, MemoryGroup, NO_GROUP};

const BROKER_BYTES: u64 = 256 << 20;
const TOPIC_RESOURCE: i8 = 2;
/// So many clients ask at the same time.
const CLIENTS: usize = 3;

#[test]
fn a_broker_with_256_mib_lists_300_topics() {
    list_all(300);
}

#[test]
#[ignore = "long: takes minutes"]
fn a_broker_with_256_mib_lists_20_000_topics() {
    list_all(20_000);
}

fn list_all(count: usize) {
    let Some(group) = MemoryGroup::with_limit(&format!("topics-{count}"), BROKER_BYTES) else {
        skip(NO_GROUP);
        return;
    };
    let spec = Spec::new(1, 1).set("authorizer.class.name", STANDARD_AUTHORIZER).set("super.users", "User:ANONYMOUS");
    spec.small_internal_topics().run(|cluster| {
        let node = cluster.broker(1);
        node.stop()?;
        let program = node.command();
        let mut shell = group.shell();
        shell.arg(program.get_program()).args(program.get_args());
        let mut broker = Process::start(shell, &node.dir.join("limited.log"))?;
        wait_for("the broker serves", LIMIT / 4, || cluster.broker_cli().ok("--timeout 5 wait").map(Some))?;

        let names = Vec::from_iter((0..count).map(|number| Str::from(format!("topic-{number}"))));
        let connection = &mut connect(&node.address)?;
        let listed = fill(connection, &names)
            .and_then(|()| owners::fill_rights(connection, &names))
            .and_then(|()| fill_owners(&node.address, &names))
            .and_then(|()| list_at_once(&node.address, &names));
        let log = fs::read_to_string(broker.log())?;
        ensure!(broker.exited().is_none(), "the broker has ended: {listed:?}\n{log}");
        listed
    });
}

fn connect(address: &str) -> anyhow::Result<Connection> {
    let mut connection = Connection::open(address)?;
    connection.set_answer_timeout(LIMIT)?;
    Ok(connection)
}

/// Creates the topics, and commits an offset for each. Every other topic has a config that no other one has.
fn fill(connection: &mut Connection, names: &[Str]) -> anyhow::Result<()> {
    let topic = |(number, name): (usize, &Str)| {
        let value = Some((1_000_000_000 + number).to_string().into());
        let config = CreatableTopicConfig { name: "retention.ms".into(), value, ..Default::default() };
        let configs = if number % 2 == 1 { vec![config] } else { Vec::new() };
        CreatableTopic { name: name.clone(), num_partitions: 1, replication_factor: 1, configs, ..Default::default() }
    };
    for topics in Vec::from_iter(names.iter().enumerate().map(topic)).chunks(500) {
        let request = CreateTopicsRequest { topics: topics.to_vec(), timeout_ms: 120_000, ..Default::default() };
        let created = call(connection, 4, &request)?.topics;
        ensure!(created.iter().all(|one| one.error_code == 0), "{created:?}");
    }

    for names in names.chunks(500) {
        let topics = names.iter().map(|name| OffsetCommitRequestTopic {
            name: name.clone(),
            partitions: vec![OffsetCommitRequestPartition::default()],
            ..Default::default()
        });
        let request = OffsetCommitRequest { group_id: "all".into(), topics: topics.collect(), ..Default::default() };
        wait_for("the offsets are committed", Duration::from_secs(60), || {
            let find = FindCoordinatorRequest { key: "all".into(), ..Default::default() };
            call(connection, 3, &find)?;
            let committed = call(connection, 8, &request)?.topics;
            Ok(committed.iter().flat_map(|topic| &topic.partitions).all(|one| one.error_code == 0).then_some(()))
        })?;
    }
    Ok(())
}

/// Each commit waits for the disk, so many connections share the work.
fn fill_owners(address: &str, names: &[Str]) -> anyhow::Result<()> {
    std::thread::scope(|scope| {
        let parts = names.chunks(names.len().div_ceil(16));
        let clients = Vec::from_iter(parts.map(|part| scope.spawn(move || owners::fill(&mut connect(address)?, part))));
        clients.into_iter().try_for_each(|client| client.join().expect("no panic"))
    })
}

fn list_at_once(address: &str, names: &[Str]) -> anyhow::Result<()> {
    let client = || -> anyhow::Result<()> {
        let connection = &mut connect(address)?;
        describe_configs(connection, names).context("configs")?;
        list_topics(connection, names).context("topics")?;
        list_partitions(connection, names).context("partitions")?;
        owners::list(connection, names).context("groups, transactions, ACLs and quotas")
    };
    std::thread::scope(|scope| {
        let clients = Vec::from_iter((0..CLIENTS).map(|_| scope.spawn(client)));
        clients.into_iter().try_for_each(|client| client.join().expect("no panic"))
    })
}

fn describe_configs(connection: &mut Connection, names: &[Str]) -> anyhow::Result<()> {
    let resources = Vec::from_iter(names.iter().map(|name| DescribeConfigsResource {
        resource_type: TOPIC_RESOURCE,
        resource_name: name.clone(),
        configuration_keys: None,
        ..Default::default()
    }));
    for is_detailed in [false, true] {
        let request = DescribeConfigsRequest {
            resources: resources.clone(),
            include_synonyms: is_detailed,
            include_documentation: is_detailed,
            ..Default::default()
        };
        let results = call(connection, 4, &request)?.results;
        ensure_eq!(results.len(), names.len());
        for (number, result) in results.iter().enumerate() {
            let retention = result.configs.iter().find(|config| config.name == "retention.ms");
            let expected = if number % 2 == 1 { 1_000_000_000 + number } else { 604_800_000 }.to_string();
            let is_answered = retention.and_then(|config| config.value.as_deref()) == Some(expected.as_str());
            // Only a topic with configs of its own takes memory, and the budget has room for hundreds of those.
            let is_refused = result.error_code == ErrorCode::InvalidRequest.code()
                && result.error_message.as_deref().is_some_and(|message| message.contains("Describe fewer"));
            let may_be_refused = number % 2 == 1 && number > 500;
            ensure!(
                result.resource_name == names[number] && (is_answered || is_refused && may_be_refused),
                "{result:?}"
            );
        }
    }
    Ok(())
}

fn list_topics(connection: &mut Connection, names: &[Str]) -> anyhow::Result<()> {
    let count = names.len();
    let named = names.iter().map(|name| MetadataRequestTopic { name: Some(name.clone()), ..Default::default() });
    let request = MetadataRequest { topics: Some(named.collect()), ..Default::default() };
    ensure_eq!(call(connection, 12, &request)?.topics.len(), count);

    // These include `__consumer_offsets` and `__transaction_state`.
    let request = MetadataRequest { topics: None, ..Default::default() };
    ensure_eq!(call(connection, 12, &request)?.topics.len(), count + 2);
    let request = ListConfigResourcesRequest { resource_types: vec![TOPIC_RESOURCE], ..Default::default() };
    ensure_eq!(call(connection, 1, &request)?.config_resources.len(), count + 2);
    let request = DescribeLogDirsRequest { topics: None, ..Default::default() };
    ensure!(call(connection, 4, &request)?.results.iter().any(|dir| dir.topics.len() > count / 2));

    let request = DescribeTopicPartitionsRequest { response_partition_limit: i32::MAX, ..Default::default() };
    let page = call(connection, 0, &request)?;
    ensure!(page.topics.len() > count || page.next_cursor.is_some(), "{} topics", page.topics.len());
    Ok(())
}

fn list_partitions(connection: &mut Connection, names: &[Str]) -> anyhow::Result<()> {
    let count = names.len();
    let topics = names.iter().map(|name| ListOffsetsTopic {
        name: name.clone(),
        partitions: vec![ListOffsetsPartition { timestamp: -1, ..Default::default() }],
        ..Default::default()
    });
    let request = ListOffsetsRequest { replica_id: -1, topics: topics.collect(), ..Default::default() };
    ensure_eq!(call(connection, 7, &request)?.topics.len(), count);

    let topics =
        names.iter().map(|name| TopicRequest { name: name.clone(), partition_indexes: vec![0], ..Default::default() });
    let request = DescribeProducersRequest { topics: topics.collect(), ..Default::default() };
    ensure_eq!(call(connection, 0, &request)?.topics.len(), count);

    // A request of a few kilobytes asks for all offsets a thousand times.
    let group = OffsetFetchRequestGroup { group_id: "all".into(), topics: None, ..Default::default() };
    let request = OffsetFetchRequest { groups: vec![group; 1_000], ..Default::default() };
    let fetched = Vec::from_iter(call(connection, 8, &request)?.groups.iter().map(|group| group.topics.len()));
    ensure_eq!(fetched, [count; 4]);
    Ok(())
}
