//! Single requests of the Kafka protocol. Unlike a client library, they leave members in their groups and transactions open.

use std::time::Duration;

use anyhow::{Context, bail};
use odradek_common::time::Timestamp;
use odradek_common::{ProducerEpoch, ProducerId};
use odradek_node::{Connection, World};
use odradek_records::{Codec, RecordBatchBuilder};
use odradek_tests::cluster::Node;
use odradek_tests::{Cluster, real, wait_for};
use odradek_wire::incremental_alter_configs_request::{AlterConfigsResource, AlterableConfig};
use odradek_wire::produce_request::{PartitionProduceData, TopicProduceData};
use odradek_wire::{
    EndTxnRequest, FindCoordinatorRequest, IncrementalAlterConfigsRequest, InitProducerIdRequest, ProduceRequest,
    Records, Request,
};

use super::RECORDED_AT_MS;

pub const LIMIT: Duration = Duration::from_secs(60);
const TRANSACTION_TIMEOUT_MS: i32 = 900_000;

/// The types of resources with configs.
pub const TOPIC: i8 = 2;
pub const BROKER: i8 = 4;
pub const CLIENT_METRICS: i8 = 16;
pub const GROUP: i8 = 32;

pub fn ask_broker<R: Request>(broker: &Node, version: i16, request: &R) -> anyhow::Result<R::Response> {
    let (host, port) = broker.address.split_once(':').context("HOST:PORT")?;
    real::block_on(async {
        let mut connection = Connection::open(&World::real(), host, port.parse()?, "compat", LIMIT).await?;
        Ok(connection.call(version, request).await?)
    })
}

/// Asks the brokers in turn until one responds without an error: the leader, or the coordinator.
pub fn ask<R: Request>(
    cluster: &Cluster,
    version: i16,
    request: &R,
    error: impl Fn(&R::Response) -> i16,
) -> anyhow::Result<R::Response> {
    wait_for(&format!("{:?}", R::API_KEY), LIMIT, || {
        let mut errors = Vec::new();
        for broker in cluster.brokers() {
            let response = ask_broker(broker, version, request)?;
            match error(&response) {
                0 => return Ok(Some(response)),
                code => errors.push(code),
            }
        }
        bail!("the brokers return the errors {errors:?}")
    })
}

/// Creates the internal topics.
pub fn find_coordinators(cluster: &Cluster) -> anyhow::Result<()> {
    for key_type in [0, 1] {
        let request = FindCoordinatorRequest { key: "any".into(), key_type, ..Default::default() };
        ask(cluster, 3, &request, |response| response.error_code)?;
    }
    Ok(())
}

pub fn set_config(cluster: &Cluster, (kind, resource): (i8, &str), name: &str, value: &str) -> anyhow::Result<()> {
    let configs = vec![AlterableConfig { name: name.into(), value: Some(value.into()), ..Default::default() }];
    let resource =
        AlterConfigsResource { resource_type: kind, resource_name: resource.into(), configs, ..Default::default() };
    let request = IncrementalAlterConfigsRequest { resources: vec![resource], ..Default::default() };
    ask(cluster, 1, &request, |response| response.responses[0].error_code).map(drop).context(name.to_owned())
}

/// A batch of `count` records. Record `n` has the key `n % 7`, and the time of the recording plus `n` milliseconds.
pub fn batch(first: i32, count: i32, codec: Codec) -> RecordBatchBuilder {
    filled(RecordBatchBuilder::new().compression(codec), first, count)
}

fn filled(mut builder: RecordBatchBuilder, first: i32, count: i32) -> RecordBatchBuilder {
    for number in first..first + count {
        let key = format!("key-{}", number % 7);
        let value = format!("{number:.<60}");
        builder.append(Timestamp(RECORDED_AT_MS + i64::from(number)), Some(key.as_bytes()), Some(value.as_bytes()));
    }
    builder
}

/// Returns the batch's offset.
pub fn produce(
    cluster: &Cluster,
    (topic, index): (&str, i32),
    transactional_id: Option<&str>,
    batch: RecordBatchBuilder,
) -> anyhow::Result<i64> {
    let data = PartitionProduceData { index, records: Some(Records::Bytes(batch.build()?)), ..Default::default() };
    let request = ProduceRequest {
        transactional_id: transactional_id.map(Into::into),
        acks: -1,
        timeout_ms: 30_000,
        topic_data: vec![TopicProduceData { name: topic.into(), partition_data: vec![data], ..Default::default() }],
        ..Default::default()
    };
    let response = ask(cluster, 12, &request, |response| response.responses[0].partition_responses[0].error_code)?;
    Ok(response.responses[0].partition_responses[0].base_offset)
}

/// An idempotent producer, or with a name a transactional one.
pub struct RawProducer {
    pub transactional_id: Option<&'static str>,
    pub id: i64,
    pub epoch: i16,
}

impl RawProducer {
    pub fn init(cluster: &Cluster, transactional_id: Option<&'static str>) -> anyhow::Result<Self> {
        let request = InitProducerIdRequest {
            transactional_id: transactional_id.map(Into::into),
            transaction_timeout_ms: TRANSACTION_TIMEOUT_MS,
            ..Default::default()
        };
        let response = ask(cluster, 5, &request, |response| response.error_code)?;
        Ok(Self { transactional_id, id: response.producer_id, epoch: response.producer_epoch })
    }

    /// Sends three records, and returns their offset.
    pub fn send(&self, cluster: &Cluster, partition: (&str, i32), sequence: i32) -> anyhow::Result<i64> {
        let builder = RecordBatchBuilder::new().producer(ProducerId(self.id), ProducerEpoch(self.epoch), sequence);
        let batch = filled(builder.transactional(self.transactional_id.is_some()), sequence, 3);
        produce(cluster, partition, self.transactional_id, batch)
    }

    pub fn end(&mut self, cluster: &Cluster, committed: bool) -> anyhow::Result<()> {
        let request = EndTxnRequest {
            transactional_id: self.transactional_id.context("a transactional producer")?.into(),
            producer_id: self.id,
            producer_epoch: self.epoch,
            committed,
            ..Default::default()
        };
        self.epoch = ask(cluster, 5, &request, |response| response.error_code)?.producer_epoch;
        Ok(())
    }
}
