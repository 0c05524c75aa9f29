//! Requests that only this test needs: offsets of groups, partitions of topics, configs.

use std::collections::BTreeMap;

use anyhow::{Context, bail};
use bytes::Bytes;
use odradek_node::connection::decode_response;
use odradek_tests::client::Connection;
use odradek_tests::ensure_eq;
use odradek_tests::wire::Reader;
use odradek_tests::wire::resource::{BROKER, TOPIC};
use odradek_wire::alter_replica_log_dirs_request::{AlterReplicaLogDir, AlterReplicaLogDirTopic};
use odradek_wire::delete_records_request::{DeleteRecordsPartition, DeleteRecordsTopic};
use odradek_wire::delete_topics_request::DeleteTopicState;
use odradek_wire::elect_leaders_request::TopicPartitions;
use odradek_wire::frame::encode_request;
use odradek_wire::incremental_alter_configs_request::{AlterConfigsResource, AlterableConfig};
use odradek_wire::metadata_request::MetadataRequestTopic;
use odradek_wire::produce_request::{PartitionProduceData, TopicProduceData};
use odradek_wire::{
    AlterReplicaLogDirsRequest, DeleteRecordsRequest, DeleteTopicsRequest, ElectLeadersRequest,
    IncrementalAlterConfigsRequest, MessagePart, MetadataRequest, ProduceRequest, Records, Request, Uuid,
};

/// FindCoordinator v0. Returns the error code, and the address of a group's coordinator.
pub fn coordinator(connection: &mut Connection, group: &str) -> anyhow::Result<(i16, String)> {
    let mut request = connection.request(10, 0);
    request.string(group);
    let body = connection.call(request)?;
    let mut answer = Reader(&body);
    let code = answer.i16()?;
    let _id = answer.i32()?;
    let host = answer.string()?;
    let port = answer.i32()?;
    Ok((code, format!("{host}:{port}")))
}

/// OffsetCommit v2 of one partition without a member id. Returns the error code.
pub fn commit(
    connection: &mut Connection,
    group: &str,
    topic: &str,
    partition: i32,
    offset: i64,
) -> anyhow::Result<i16> {
    let mut request = connection.request(8, 2);
    request.string(group).i32(-1).string("").i64(-1).i32(1).string(topic).i32(1).i32(partition).i64(offset).string("");
    let body = connection.call(request)?;
    let mut answer = Reader(&body);
    let mut codes = answer.list(|topic| {
        topic.string()?;
        topic.list(|one| {
            one.i32()?;
            one.i16()
        })
    })?;
    codes.pop().and_then(|mut codes| codes.pop()).context("the partition is answered")
}

/// OffsetFetch v1 of one partition. Returns the error code and the offset, -1 if none is committed.
pub fn committed(connection: &mut Connection, group: &str, topic: &str, partition: i32) -> anyhow::Result<(i16, i64)> {
    let mut request = connection.request(9, 1);
    request.string(group).i32(1).string(topic).i32(1).i32(partition);
    let body = connection.call(request)?;
    let mut answer = Reader(&body);
    let mut found = answer.list(|topic| {
        topic.string()?;
        topic.list(|one| {
            one.i32()?;
            let offset = one.i64()?;
            let _metadata = one.string()?;
            let code = one.i16()?;
            Ok((code, offset))
        })
    })?;
    found.pop().and_then(|mut found| found.pop()).context("the partition is answered")
}

/// CreatePartitions v0: the error code.
pub fn grow(connection: &mut Connection, topic: &str, count: i32) -> anyhow::Result<i16> {
    let mut request = connection.request(37, 0);
    request.i32(1).string(topic).i32(count).i32(-1).i32(10_000).i8(0);
    let body = connection.call(request)?;
    let mut answer = Reader(&body);
    answer.i32()?;
    ensure_eq!(answer.i32()?, 1, "one topic");
    answer.string()?;
    answer.i16()
}

const SET: i8 = 0;

/// IncrementalAlterConfigs v0 of one config of a topic: the error code.
pub fn set_config(connection: &mut Connection, topic: &str, name: &str, value: i64) -> anyhow::Result<i16> {
    Ok(connection.alter_config((TOPIC, topic), (name, &value.to_string()), false)?.0)
}

/// DescribeConfigs v1 of one config of a topic: the error code and the value.
pub fn config(connection: &mut Connection, topic: &str, name: &str) -> anyhow::Result<(i16, String)> {
    let mut request = connection.request(32, 1);
    request.i32(1).i8(TOPIC).string(topic).i32(1).string(name).i8(0);
    let body = connection.call(request)?;
    let mut answer = Reader(&body);
    answer.i32()?;
    ensure_eq!(answer.i32()?, 1, "one resource");
    let code = answer.i16()?;
    answer.string()?;
    answer.i8()?;
    answer.string()?;
    let mut values = answer.list(|one| {
        let _name = one.string()?;
        let value = one.string()?;
        one.take(3)?;
        one.list(|synonym| {
            synonym.string()?;
            synonym.string()?;
            synonym.i8()
        })?;
        Ok(value)
    })?;
    Ok((code, values.pop().unwrap_or_default()))
}

/// ListOffsets, read_committed: the error code, and the last stable offset.
pub fn stable_end(connection: &mut Connection, topic: &str, partition: i32) -> anyhow::Result<(i16, i64)> {
    let (code, _timestamp, offset, _epoch) = connection.list_offset_for(1, topic, partition, -1)?;
    Ok((code, offset))
}

/// Sends any request, encoded by the generated codec.
pub fn call<R: Request>(connection: &mut Connection, version: i16, request: &R) -> anyhow::Result<R::Response> {
    const CORRELATION: i32 = 1 << 20;
    let mut bytes = Vec::new();
    for part in encode_request(version, CORRELATION, Some("chaos".into()), request)? {
        match part {
            MessagePart::Bytes(part) => bytes.extend_from_slice(&part),
            MessagePart::Outside(_) => bail!("records without bytes"),
        }
    }
    connection.send_raw(&bytes)?;
    let (correlation, body) = connection.receive()?;
    let frame = [&correlation.to_be_bytes()[..], &body].concat();
    Ok(decode_response::<R>(frame.into(), version, CORRELATION)?)
}

/// The current id of a topic on this broker, and its leaders by partition. `None`: the broker knows no such topic.
pub fn topic(connection: &mut Connection, name: &str) -> anyhow::Result<Option<(Uuid, BTreeMap<i32, i32>)>> {
    let topic = MetadataRequestTopic { name: Some(name.into()), ..MetadataRequestTopic::default() };
    // A broker that lags would create the topic, maybe only after its next deletion.
    let request =
        MetadataRequest { topics: Some(vec![topic]), allow_auto_topic_creation: false, ..MetadataRequest::default() };
    let answer = call(connection, 12, &request)?;
    let found = answer.topics.into_iter().find(|topic| topic.error_code == 0);
    Ok(found.map(|topic| {
        let leaders = topic.partitions.iter().map(|partition| (partition.partition_index, partition.leader_id));
        (topic.topic_id, leaders.collect())
    }))
}

/// DeleteTopics by id, so that a delayed request cannot delete a later topic with the same name.
pub fn delete_topic(connection: &mut Connection, id: Uuid) -> anyhow::Result<i16> {
    let topics = vec![DeleteTopicState { topic_id: id, ..DeleteTopicState::default() }];
    let answer = call(connection, 6, &DeleteTopicsRequest { topics, timeout_ms: 10_000, ..Default::default() })?;
    Ok(answer.responses.first().context("the topic is answered")?.error_code)
}

/// Produce, acks=all, by the topic's id: the error code and the base offset.
pub fn produce(connection: &mut Connection, id: Uuid, partition: i32, batch: Vec<u8>) -> anyhow::Result<(i16, i64)> {
    let data = PartitionProduceData {
        index: partition,
        records: Some(Records::from(Bytes::from(batch))),
        ..PartitionProduceData::default()
    };
    let topic = TopicProduceData { topic_id: id, partition_data: vec![data], ..TopicProduceData::default() };
    let request = ProduceRequest { acks: -1, timeout_ms: 10_000, topic_data: vec![topic], ..ProduceRequest::default() };
    let answer = call(connection, 13, &request)?;
    let found = answer.responses.first().and_then(|topic| topic.partition_responses.first());
    let found = found.context("the partition is answered")?;
    Ok((found.error_code, found.base_offset))
}

/// DeleteRecords: the error code and the first offset that is left.
pub fn delete_records(
    connection: &mut Connection,
    topic: &str,
    partition: i32,
    offset: i64,
) -> anyhow::Result<(i16, i64)> {
    let partitions = vec![DeleteRecordsPartition { partition_index: partition, offset, ..Default::default() }];
    let topics = vec![DeleteRecordsTopic { name: topic.into(), partitions, ..Default::default() }];
    let answer = call(connection, 2, &DeleteRecordsRequest { topics, timeout_ms: 10_000, ..Default::default() })?;
    let found =
        answer.topics.first().and_then(|topic| topic.partitions.first()).context("the partition is answered")?;
    Ok((found.error_code, found.low_watermark))
}

/// AlterReplicaLogDirs of one partition at the broker that has the replica: the error code.
pub fn move_replica(connection: &mut Connection, topic: &str, partition: i32, dir: &str) -> anyhow::Result<i16> {
    let topics = vec![AlterReplicaLogDirTopic {
        name: topic.into(),
        partitions: vec![partition],
        ..AlterReplicaLogDirTopic::default()
    }];
    let dirs = vec![AlterReplicaLogDir { path: dir.into(), topics, ..AlterReplicaLogDir::default() }];
    let answer = call(connection, 2, &AlterReplicaLogDirsRequest { dirs, ..Default::default() })?;
    let found =
        answer.results.first().and_then(|topic| topic.partitions.first()).context("the partition is answered")?;
    Ok(found.error_code)
}

/// ElectLeaders for the preferred replicas of a topic's partitions. Returns the error code of the whole request.
pub fn elect(connection: &mut Connection, topic: &str, partitions: Vec<i32>) -> anyhow::Result<i16> {
    let topic_partitions = Some(vec![TopicPartitions { topic: topic.into(), partitions, ..Default::default() }]);
    let request = ElectLeadersRequest { topic_partitions, timeout_ms: 5_000, ..ElectLeadersRequest::default() };
    Ok(call(connection, 2, &request)?.error_code)
}

/// The target of a config.
#[derive(Clone, Debug)]
pub enum ConfigTarget {
    AllBrokers,
    Broker(i32),
    Topic(&'static str),
}

/// IncrementalAlterConfigs of one config; `None` removes it. Returns the error code and its message.
pub fn alter_config(
    connection: &mut Connection,
    level: &ConfigTarget,
    name: &str,
    value: Option<&str>,
) -> anyhow::Result<(i16, String)> {
    const REMOVE: i8 = 1;
    let (resource_type, resource_name) = match level {
        ConfigTarget::AllBrokers => (BROKER, String::new()),
        ConfigTarget::Broker(id) => (BROKER, id.to_string()),
        ConfigTarget::Topic(name) => (TOPIC, (*name).to_owned()),
    };
    let config = AlterableConfig {
        name: name.into(),
        config_operation: if value.is_some() { SET } else { REMOVE },
        value: value.map(Into::into),
        ..AlterableConfig::default()
    };
    let resource = AlterConfigsResource {
        resource_type,
        resource_name: resource_name.as_str().into(),
        configs: vec![config],
        ..AlterConfigsResource::default()
    };
    let answer =
        call(connection, 1, &IncrementalAlterConfigsRequest { resources: vec![resource], ..Default::default() })?;
    let found = answer.responses.into_iter().next().context("the resource is answered")?;
    Ok((found.error_code, found.error_message.map(|text| text.to_string()).unwrap_or_default()))
}
