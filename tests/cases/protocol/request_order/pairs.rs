//! Every pair of a set of requests, sent without waiting. Each pair has a topic and a group of its own.
//!
//! The responses and the effects are compared with those of the same requests sent one after the other, and with Apache Kafka's.

use std::net::TcpStream;

use anyhow::Context;
use odradek_tests::commits;
use odradek_tests::kafka::{KafkaNode, KafkaTools};
use odradek_tests::wire::Batch;
use odradek_tests::{Cluster, Spec, ensure_eq, wait_for};
use odradek_wire::create_partitions_request::CreatePartitionsTopic;
use odradek_wire::create_topics_request::{CreatableReplicaAssignment, CreatableTopic};
use odradek_wire::delete_records_request::{DeleteRecordsPartition, DeleteRecordsTopic};
use odradek_wire::describe_configs_request::DescribeConfigsResource;
use odradek_wire::fetch_request::{FetchPartition, FetchTopic};
use odradek_wire::incremental_alter_configs_request::{AlterConfigsResource, AlterableConfig};
use odradek_wire::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use odradek_wire::metadata_request::MetadataRequestTopic;
use odradek_wire::offset_fetch_request::OffsetFetchRequestTopic;
use odradek_wire::produce_request::{PartitionProduceData, TopicProduceData};
use odradek_wire::{
    CreatePartitionsRequest, DeleteGroupsRequest, DeleteRecordsRequest, DeleteTopicsRequest, DescribeConfigsRequest,
    FetchRequest, FindCoordinatorRequest, IncrementalAlterConfigsRequest, ListOffsetsRequest, MetadataRequest,
    OffsetFetchRequest, ProduceRequest, Records,
};

use super::{LIMIT, OrderedStep, connect, create, creation, exchange, step};

/// Kafka's `ConfigResource.Type`.
const TOPIC: i8 = 2;

/// Makes a request from the name of the topic and the group, and the topic's replicas.
type StepMaker = fn(&str, &[i32]) -> OrderedStep;

/// With the name of each.
const FORWARDED: &[(&str, StepMaker)] = &[
    ("create", |name, replicas| create(assigned(name, replicas))),
    ("delete", |name, _| delete(name)),
    ("grow", |name, _| grow(name)),
    ("retain-a-day", |name, _| set_retention(name, "86400000")),
    ("retain-a-year", |name, _| set_retention(name, "31536000000")),
];
const LOCAL: &[(&str, StepMaker)] = &[
    ("produce-all", |name, _| produce(name, -1)),
    ("produce-one", |name, _| produce(name, 1)),
    ("fetch", |name, _| fetch(name)),
    ("end", |name, _| list_offset(name, -1)),
    ("delete-records", |name, _| delete_records(name)),
    ("commit-1", |name, _| commit(name, 1)),
    ("commit-2", |name, _| commit(name, 2)),
    ("committed", |name, _| committed(name)),
    ("delete-group", |name, _| delete_group(name)),
    ("metadata", |name, _| metadata(name)),
    ("retention", |name, _| retention(name)),
];

fn assigned(name: &str, replicas: &[i32]) -> CreatableTopic {
    let assignments = vec![CreatableReplicaAssignment { broker_ids: replicas.to_vec(), ..Default::default() }];
    CreatableTopic { name: name.into(), num_partitions: -1, replication_factor: -1, assignments, ..Default::default() }
}

fn delete(name: &str) -> OrderedStep {
    let request = DeleteTopicsRequest { topic_names: vec![name.into()], timeout_ms: 30_000, ..Default::default() };
    step(4, request, |response| response.responses[0].error_code.to_string())
}

fn grow(name: &str) -> OrderedStep {
    let topics = vec![CreatePartitionsTopic { name: name.into(), count: 2, assignments: None, ..Default::default() }];
    let request = CreatePartitionsRequest { topics, timeout_ms: 30_000, ..Default::default() };
    step(2, request, |response| response.results[0].error_code.to_string())
}

fn set_retention(name: &str, value: &str) -> OrderedStep {
    let configs =
        vec![AlterableConfig { name: "retention.ms".into(), value: Some(value.into()), ..Default::default() }];
    let resources =
        vec![AlterConfigsResource { resource_type: TOPIC, resource_name: name.into(), configs, ..Default::default() }];
    let request = IncrementalAlterConfigsRequest { resources, ..Default::default() };
    step(1, request, |response| response.responses[0].error_code.to_string())
}

pub(super) fn retention(name: &str) -> OrderedStep {
    let resource = DescribeConfigsResource {
        resource_type: TOPIC,
        resource_name: name.into(),
        configuration_keys: Some(vec!["retention.ms".into()]),
        ..Default::default()
    };
    step(4, DescribeConfigsRequest { resources: vec![resource], ..Default::default() }, |response| {
        let result = &response.results[0];
        format!("{}, {:?}", result.error_code, result.configs.first().and_then(|config| config.value.as_deref()))
    })
}

fn produce(name: &str, acks: i16) -> OrderedStep {
    let records = Some(Records::from(bytes::Bytes::from(Batch::of(&[b"value".to_vec()]).encode())));
    let partition_data = vec![PartitionProduceData { records, ..Default::default() }];
    let topic_data = vec![TopicProduceData { name: name.into(), partition_data, ..Default::default() }];
    step(9, ProduceRequest { acks, timeout_ms: 30_000, topic_data, ..Default::default() }, |response| {
        let partition = &response.responses[0].partition_responses[0];
        format!("{}, at {}", partition.error_code, partition.base_offset)
    })
}

/// Waits a moment at the end of the log.
pub(super) fn fetch(name: &str) -> OrderedStep {
    let partitions = vec![FetchPartition { partition_max_bytes: 1 << 20, ..Default::default() }];
    let topics = vec![FetchTopic { topic: name.into(), partitions, ..Default::default() }];
    step(12, FetchRequest { max_wait_ms: 50, min_bytes: 1, topics, ..Default::default() }, |response| {
        let partition = &response.responses[0].partitions[0];
        let bytes = partition.records.as_ref().and_then(Records::as_bytes).map_or(0, |records| records.len());
        format!("{}, end {}, {bytes} bytes", partition.error_code, partition.high_watermark)
    })
}

fn list_offset(name: &str, timestamp: i64) -> OrderedStep {
    let partitions = vec![ListOffsetsPartition { timestamp, ..Default::default() }];
    let topics = vec![ListOffsetsTopic { name: name.into(), partitions, ..Default::default() }];
    step(6, ListOffsetsRequest { replica_id: -1, topics, ..Default::default() }, |response| {
        let partition = &response.topics[0].partitions[0];
        format!("{}, at {}", partition.error_code, partition.offset)
    })
}

/// Up to the high watermark.
fn delete_records(name: &str) -> OrderedStep {
    let partitions = vec![DeleteRecordsPartition { offset: -1, ..Default::default() }];
    let topics = vec![DeleteRecordsTopic { name: name.into(), partitions, ..Default::default() }];
    step(2, DeleteRecordsRequest { topics, timeout_ms: 30_000, ..Default::default() }, |response| {
        let partition = response.topics.iter().flat_map(|topic| &topic.partitions).next().expect("a partition");
        format!("{}, start {}", partition.error_code, partition.low_watermark)
    })
}

fn commit(name: &str, committed_offset: i64) -> OrderedStep {
    let request = commits::commit(name, name, [0], committed_offset);
    step(8, request, |response| response.topics[0].partitions[0].error_code.to_string())
}

fn committed(name: &str) -> OrderedStep {
    let topics = vec![OffsetFetchRequestTopic { name: name.into(), partition_indexes: vec![0], ..Default::default() }];
    step(6, OffsetFetchRequest { group_id: name.into(), topics: Some(topics), ..Default::default() }, |response| {
        let partition = response.topics.iter().flat_map(|topic| &topic.partitions).next();
        format!("{}, {:?}", response.error_code, partition.map(|partition| partition.committed_offset))
    })
}

fn delete_group(name: &str) -> OrderedStep {
    let request = DeleteGroupsRequest { groups_names: vec![name.into()], ..Default::default() };
    step(2, request, |response| response.results[0].error_code.to_string())
}

fn metadata(name: &str) -> OrderedStep {
    let topics = Some(vec![MetadataRequestTopic { name: Some(name.into()), ..Default::default() }]);
    step(9, MetadataRequest { topics, allow_auto_topic_creation: false, ..Default::default() }, |response| {
        format!("{}, {} partitions", response.topics[0].error_code, response.topics[0].partitions.len())
    })
}

/// A connection to the broker that coordinates all groups, and is to lead all topics.
struct OrderedSide {
    stream: TcpStream,
    replicas: Vec<i32>,
    /// The first word of its topics and groups.
    prefix: &'static str,
}

/// A pair's name, and its requests.
type StepPair = (String, [StepMaker; 2]);

fn pairs(first: &[(&str, StepMaker)], second: &[(&str, StepMaker)]) -> Vec<StepPair> {
    first.iter().flat_map(|a| second.iter().map(|b| (format!("{}.{}", a.0, b.0), [a.1, b.1]))).collect()
}

impl OrderedSide {
    fn prepare(address: &str, replicas: Vec<i32>, prefix: &'static str, pairs: &[StepPair]) -> anyhow::Result<Self> {
        let mut stream = connect(address)?;
        let names = Vec::from_iter(pairs.iter().map(|(name, _)| format!("{prefix}.{name}")));
        let request = creation(names.iter().map(|name| assigned(name, &replicas)).collect());
        let failures =
            step(5, request, |response| response.topics.iter().filter(|it| it.error_code != 0).count().to_string());
        ensure_eq!(exchange(&mut stream, &[failures])?, ["0"]);
        for name in &names {
            wait_for("the topic is led, and its group has a coordinator", LIMIT, || {
                ensure_eq!(
                    exchange(&mut stream, &[list_offset(name, -1), committed(name)])?,
                    ["0, at 0", "0, Some(-1)"]
                );
                Ok(Some(()))
            })?;
        }
        Ok(Self { stream, replicas, prefix })
    }

    fn of_cluster(cluster: &Cluster, prefix: &'static str, pairs: &[StepPair]) -> anyhow::Result<Self> {
        let leader = coordinator(&cluster.broker(1).address)?;
        let followers = cluster.brokers().map(|broker| broker.id).filter(|id| *id != leader);
        Self::prepare(&cluster.broker(leader).address, [leader].into_iter().chain(followers).collect(), prefix, pairs)
    }

    fn steps(&self, (name, makers): &StepPair) -> [OrderedStep; 2] {
        makers.map(|make| make(&format!("{}.{name}", self.prefix), &self.replicas))
    }

    fn together(&mut self, pair: &StepPair) -> anyhow::Result<Vec<String>> {
        let steps = self.steps(pair);
        exchange(&mut self.stream, &steps)
    }

    fn apart(&mut self, pair: &StepPair) -> anyhow::Result<Vec<String>> {
        let [first, second] = self.steps(pair);
        Ok([exchange(&mut self.stream, &[first])?, exchange(&mut self.stream, &[second])?].concat())
    }

    fn effects(&mut self, (name, _): &StepPair) -> anyhow::Result<Vec<String>> {
        let name = &format!("{}.{name}", self.prefix);
        let reads = [metadata(name), retention(name), list_offset(name, -2), list_offset(name, -1), committed(name)];
        exchange(&mut self.stream, &reads)
    }
}

fn coordinator(address: &str) -> anyhow::Result<i32> {
    let mut stream = connect(address)?;
    wait_for("a coordinator", LIMIT, || {
        let request = FindCoordinatorRequest { key: "any".into(), ..Default::default() };
        let found = exchange(&mut stream, &[step(3, request, |response| response.node_id.to_string())])?;
        Ok(Some(found.first().context("a response")?.parse()?).filter(|id| *id >= 0))
    })
}

/// Followers and Kafka's metadata take a moment.
fn await_same_effects(one: &mut OrderedSide, other: &mut OrderedSide, pair: &StepPair) -> anyhow::Result<()> {
    wait_for(&format!("the same effects of {}", pair.0), LIMIT, || {
        ensure_eq!(one.effects(pair)?, other.effects(pair)?);
        Ok(Some(()))
    })
}

fn spec() -> Spec {
    Spec::new(1, 2).set("offsets.topic.num.partitions", 1).set("offsets.topic.replication.factor", 2)
}

/// When the followers get a record with `acks=1` is not defined, so nothing may depend on it.
fn firsts() -> Vec<(&'static str, StepMaker)> {
    LOCAL.iter().copied().filter(|(name, _)| *name != "produce-one").collect()
}

#[test]
fn a_pair_of_requests_has_the_outcome_of_one_after_the_other() {
    let pairs = pairs(&[FORWARDED, &firsts()].concat(), &[FORWARDED, LOCAL].concat());
    spec().run(|cluster| {
        let mut hasty = OrderedSide::of_cluster(cluster, "hasty", &pairs)?;
        let mut waiting = OrderedSide::of_cluster(cluster, "waiting", &pairs)?;
        for pair in &pairs {
            ensure_eq!(hasty.together(pair)?, waiting.apart(pair)?, "{}", pair.0);
        }
        pairs.iter().try_for_each(|pair| await_same_effects(&mut hasty, &mut waiting, pair))
    });
}

#[test]
#[ignore = "long: Apache Kafka"]
fn a_pair_of_requests_has_the_outcome_that_it_has_in_kafka() {
    let Some(tools) = KafkaTools::new() else { return };
    // Kafka's broker answers a forwarded request before it knows the change itself, so what it does next is not defined.
    let pairs = [pairs(FORWARDED, FORWARDED), pairs(&firsts(), &[FORWARDED, LOCAL].concat())].concat();
    spec().run(|cluster| {
        let node = KafkaNode::start(&tools, &[])?;
        let replicas = vec![coordinator(&node.bootstrap)?];
        let mut kafka = OrderedSide::prepare(&node.bootstrap, replicas, "pair", &pairs)?;
        let mut ours = OrderedSide::of_cluster(cluster, "pair", &pairs)?;
        for pair in &pairs {
            ensure_eq!(ours.together(pair)?, kafka.together(pair)?, "{}", pair.0);
        }
        pairs.iter().try_for_each(|pair| await_same_effects(&mut ours, &mut kafka, pair))
    });
}
