//! Produces batches of every kind of producer, reads them at either isolation level, by topic name or topic id, and looks
//! up the first and last offsets of a partition.

use std::io;

use bytes::Bytes;
use odradek_common::time::Timestamp;
use odradek_common::{ErrorCode, Uuid};
use odradek_records::{Batches, RecordBatchBuilder, RecordHeader};
use odradek_wire::fetch_request::{FetchPartition, FetchTopic};
use odradek_wire::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use odradek_wire::offset_for_leader_epoch_request::{OffsetForLeaderPartition, OffsetForLeaderTopic};
use odradek_wire::produce_request::{PartitionProduceData, TopicProduceData};
use odradek_wire::{
    FetchRequest, ListOffsetsRequest, OffsetForLeaderEpochRequest, ProduceRequest, ProduceResponse, Records, Str,
};

use super::{Client, Producer, RequestFailure, TIMEOUT};

/// The timestamp for which ListOffsets returns the first offset.
pub const EARLIEST: i64 = -2;
/// The timestamp for which ListOffsets returns the offset after the last record.
pub const LATEST: i64 = -1;
/// The timestamp for which ListOffsets returns the record with the highest timestamp.
pub const MAX_TIMESTAMP: i64 = -3;
/// The timestamp for which ListOffsets returns the first offset on the leader's disk.
pub const EARLIEST_LOCAL: i64 = -4;
/// The timestamp for which ListOffsets returns the last offset in the store.
pub const LATEST_TIERED: i64 = -5;
/// The timestamp for which ListOffsets returns the offset after the last one in the store.
pub const EARLIEST_PENDING_UPLOAD: i64 = -6;

/// Key and value of a record that only tests a partition. [`Client::read`] leaves it out.
pub const PROBE: &[u8] = b"probe";

/// A record to send.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct RecordToSend {
    pub key: Option<Vec<u8>>,
    pub value: Option<Vec<u8>>,
}

impl RecordToSend {
    pub fn of_value(value: impl Into<Vec<u8>>) -> Self {
        Self { key: None, value: Some(value.into()) }
    }
}

/// A batch, and how to send it.
#[derive(Clone, Debug, Default)]
pub struct BatchOptions {
    pub acks: i16,
    /// Identity and first sequence number of an idempotent producer.
    pub producer: Option<(Producer, i32)>,
    pub transactional_id: Option<String>,
    /// Whether the partition joins the transaction by this batch (transaction.version 2).
    pub joins: bool,
    /// Sends to the topic of this id, whichever topic has the name now.
    pub topic_id: Option<Uuid>,
    /// Timestamp of the records; the current time if absent.
    pub timestamp: Option<Timestamp>,
    pub records: Vec<RecordToSend>,
    /// A header of the first record.
    pub first_header: Option<(&'static str, String)>,
}

/// A record that was read.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct FetchedRecord {
    pub offset: i64,
    pub timestamp_ms: i64,
    pub key: Option<Bytes>,
    pub value: Option<Bytes>,
    pub headers: Vec<RecordHeader>,
}

/// The result of one read. A read of committed records leaves out those of aborted transactions.
#[derive(Clone, Debug, Default)]
pub struct FetchResult {
    pub records: Vec<FetchedRecord>,
    pub high_watermark: i64,
    pub last_stable: i64,
    pub log_start: i64,
    pub next_offset: i64,
}

/// The first offset of a read, and its isolation level.
#[derive(Clone, Copy, Debug)]
pub struct FetchPosition {
    pub offset: i64,
    pub committed_only: bool,
    /// Reads the topic of this id, whichever topic has the name now.
    pub topic_id: Option<Uuid>,
}

impl FetchPosition {
    pub fn offset(offset: i64) -> Self {
        Self { offset, committed_only: false, topic_id: None }
    }

    pub fn committed(offset: i64) -> Self {
        Self { committed_only: true, ..Self::offset(offset) }
    }
}

/// The result of a request with one batch.
fn first_offset(response: &ProduceResponse) -> Result<i64, RequestFailure> {
    let result = response.responses.first().and_then(|topic| topic.partition_responses.first());
    let result = result.ok_or(io::Error::from(io::ErrorKind::InvalidData))?;
    RequestFailure::check(result.error_code)?;
    Ok(result.base_offset)
}

impl Client {
    /// Sends one batch to the partition's leader and returns its first offset. With acks=0, returns -1 as soon as the
    /// batch is sent.
    pub async fn send(&mut self, topic: &str, partition: i32, sending: &BatchOptions) -> Result<i64, RequestFailure> {
        let leader = *self.leaders.get(&partition).ok_or(RequestFailure::Kafka(ErrorCode::LeaderNotAvailable))?;
        let (version, request) = self.produce_request(topic, partition, sending)?;
        if sending.acks == 0 {
            let mut connection = self.connection(leader.broker).await?;
            self.world.timeout(TIMEOUT, connection.send(version, &request)).await.map_err(io::Error::from)??;
            self.connections.insert(leader.broker, connection);
            return Ok(-1);
        }
        first_offset(&self.ask(leader.broker, version, &request).await?)
    }

    /// Sends batches to a broker with a pause after each, without waiting for responses. Then returns the result of each.
    pub async fn pipeline(
        &mut self,
        broker: i32,
        (topic, partition): (&str, i32),
        batches: &[BatchOptions],
        pause: std::time::Duration,
    ) -> Result<Vec<Result<i64, RequestFailure>>, RequestFailure> {
        let mut connection = self.connection(broker).await?;
        let (requests, responses) = connection.halves();
        let all = async {
            let mut sent = Vec::new();
            for batch in batches {
                let (version, request) = self.produce_request(topic, partition, batch)?;
                sent.push((version, requests.send(version, &request).await?));
                self.world.sleep(pause).await;
            }
            let mut results = Vec::new();
            for (version, id) in sent {
                results.push(first_offset(&responses.receive::<ProduceRequest>(version, id).await?));
            }
            Ok::<_, io::Error>(results)
        };
        let results = self.world.timeout(TIMEOUT, all).await.map_err(io::Error::from)??;
        self.connections.insert(broker, connection);
        Ok(results)
    }

    /// The request for one batch, with its version.
    fn produce_request(
        &self,
        topic: &str,
        partition: i32,
        sending: &BatchOptions,
    ) -> io::Result<(i16, ProduceRequest)> {
        let mut batch = RecordBatchBuilder::new().transactional(sending.transactional_id.is_some());
        if let Some((producer, sequence)) = sending.producer {
            batch = batch.producer(producer.id.into(), producer.epoch.into(), sequence);
        }
        for record in &sending.records {
            let header = sending.first_header.as_ref().filter(|_| batch.is_empty());
            batch.append_with_headers(
                sending.timestamp.unwrap_or_else(|| self.world.timestamp()),
                record.key.as_deref(),
                record.value.as_deref(),
                header.map(|(name, value)| (name.as_bytes(), Some(value.as_bytes()))).as_slice(),
            );
        }
        let records = batch.build().map_err(|error| io::Error::other(error.to_string()))?;
        let data =
            PartitionProduceData { index: partition, records: Some(Records::Bytes(records)), ..Default::default() };
        let mut to = TopicProduceData { partition_data: vec![data], ..Default::default() };
        let version = match sending.topic_id {
            Some(id) => {
                to.topic_id = id;
                13
            }
            None => {
                to.name = Str::from(topic);
                if sending.joins { 12 } else { 9 }
            }
        };
        let request = ProduceRequest {
            transactional_id: sending.transactional_id.as_deref().map(Str::from),
            acks: sending.acks,
            timeout_ms: 3_000,
            topic_data: vec![to],
            ..Default::default()
        };
        Ok((version, request))
    }

    /// Sends `times` fetches of a whole partition at once, and reads the answers after a pause.
    pub async fn flood(
        &mut self,
        topic: &str,
        partition: i32,
        times: usize,
        pause: std::time::Duration,
    ) -> Result<(), RequestFailure> {
        let leader = *self.leaders.get(&partition).ok_or(RequestFailure::Kafka(ErrorCode::LeaderNotAvailable))?;
        let requested = FetchPartition { partition, partition_max_bytes: 8 << 20, ..Default::default() };
        let topics = vec![FetchTopic { topic: Str::from(topic), partitions: vec![requested], ..Default::default() }];
        let request =
            FetchRequest { max_bytes: 8 << 20, topics, session_id: 0, session_epoch: -1, ..Default::default() };
        let (mut requests, mut responses) = self.connection(leader.broker).await?.split();
        let world = self.world.clone();
        let timeout = TIMEOUT + pause;
        let all = async {
            for _ in 0..times {
                requests.send(12, &request).await?;
            }
            world.sleep(pause).await;
            for _ in 0..times {
                responses.receive_frame().await?;
            }
            Ok::<(), io::Error>(())
        };
        Ok(self.world.timeout(timeout, all).await.map_err(io::Error::from)??)
    }

    /// Reads once, and waits up to half a second for new records.
    pub async fn read(
        &mut self,
        topic: &str,
        partition: i32,
        from: FetchPosition,
    ) -> Result<FetchResult, RequestFailure> {
        let leader = *self.leaders.get(&partition).ok_or(RequestFailure::Kafka(ErrorCode::LeaderNotAvailable))?;
        let requested = FetchPartition {
            partition,
            current_leader_epoch: leader.epoch,
            fetch_offset: from.offset,
            partition_max_bytes: 1 << 20,
            ..Default::default()
        };
        let mut requested = FetchTopic { partitions: vec![requested], ..Default::default() };
        let version = match from.topic_id {
            Some(id) => {
                requested.topic_id = id;
                13
            }
            None => {
                requested.topic = Str::from(topic);
                12
            }
        };
        let request = FetchRequest {
            max_wait_ms: 500,
            min_bytes: 1,
            max_bytes: 8 << 20,
            isolation_level: i8::from(from.committed_only),
            topics: vec![requested],
            session_id: 0,
            session_epoch: -1,
            ..Default::default()
        };
        let response = self.ask(leader.broker, version, &request).await?;
        RequestFailure::check(response.error_code)?;
        let result = response.responses.into_iter().next().and_then(|topic| topic.partitions.into_iter().next());
        let result = result.ok_or(io::Error::from(io::ErrorKind::InvalidData))?;
        RequestFailure::check(result.error_code)?;
        let mut reading = FetchResult {
            high_watermark: result.high_watermark,
            last_stable: result.last_stable_offset,
            log_start: result.log_start_offset,
            next_offset: from.offset,
            ..Default::default()
        };
        // Like the Java client, skips a producer's records from the start of its aborted transaction up to the marker.
        let mut aborted: Vec<(i64, i64)> = (result.aborted_transactions.unwrap_or_default().iter())
            .map(|transaction| (transaction.first_offset, transaction.producer_id))
            .collect();
        aborted.sort_unstable();
        let mut skipped = std::collections::BTreeSet::new();
        for batch in Batches::new(result.records.and_then(Records::into_bytes).unwrap_or_default()) {
            // The last batch may be cut by the size limit.
            let Ok(batch) = batch else { break };
            batch.check_crc().map_err(|error| io::Error::other(error.to_string()))?;
            let header = &batch.header;
            // The checksum does not cover the leader epoch. A damaged one must not exceed the leader's.
            self.know_read_epoch(partition, header.leader_epoch.0.min(leader.epoch));
            reading.next_offset = reading.next_offset.max(header.next_offset().0);
            let until = header.next_offset().0;
            while let Some((_, producer)) = aborted.first().filter(|(first, _)| from.committed_only && *first < until) {
                skipped.insert(*producer);
                aborted.remove(0);
            }
            if header.attributes.is_control() {
                skipped.remove(&header.producer_id.0);
                continue;
            }
            if header.attributes.is_transactional() && skipped.contains(&header.producer_id.0) {
                continue;
            }
            for record in batch.records(1 << 20).map_err(|error| io::Error::other(error.to_string()))? {
                let record = record.map_err(|error| io::Error::other(error.to_string()))?;
                if record.offset.0 >= from.offset && record.key.as_deref() != Some(PROBE) {
                    reading.records.push(FetchedRecord {
                        offset: record.offset.0,
                        timestamp_ms: record.timestamp.0,
                        key: record.key,
                        value: record.value,
                        headers: record.headers,
                    });
                }
            }
        }
        Ok(reading)
    }

    /// The offset for a time, or for a constant such as `EARLIEST`, according to the leader.
    pub async fn offset_of(&mut self, topic: &str, partition: i32, which: i64) -> Result<i64, RequestFailure> {
        self.list_offset(-1, topic, partition, which).await
    }

    pub(super) async fn list_offset(
        &mut self,
        replica_id: i32,
        topic: &str,
        partition: i32,
        which: i64,
    ) -> Result<i64, RequestFailure> {
        let leader = *self.leaders.get(&partition).ok_or(RequestFailure::Kafka(ErrorCode::LeaderNotAvailable))?;
        let requested = ListOffsetsPartition {
            partition_index: partition,
            current_leader_epoch: leader.epoch,
            timestamp: which,
            ..Default::default()
        };
        let requested = ListOffsetsTopic { name: Str::from(topic), partitions: vec![requested], ..Default::default() };
        let request = ListOffsetsRequest { replica_id, topics: vec![requested], ..Default::default() };
        let version = if which < MAX_TIMESTAMP { 11 } else { 7 };
        let response = self.ask(leader.broker, version, &request).await?;
        let result = response.topics.first().and_then(|topic| topic.partitions.first());
        let result = result.ok_or(io::Error::from(io::ErrorKind::InvalidData))?;
        RequestFailure::check(result.error_code)?;
        Ok(result.offset)
    }

    /// The offset at which a leader epoch ends, according to the leader.
    pub async fn end_of_epoch(
        &mut self,
        topic: &str,
        partition: i32,
        leader_epoch: i32,
    ) -> Result<i64, RequestFailure> {
        let leader = *self.leaders.get(&partition).ok_or(RequestFailure::Kafka(ErrorCode::LeaderNotAvailable))?;
        let requested = OffsetForLeaderPartition {
            partition,
            current_leader_epoch: leader.epoch,
            leader_epoch,
            ..Default::default()
        };
        let requested =
            OffsetForLeaderTopic { topic: Str::from(topic), partitions: vec![requested], ..Default::default() };
        let request = OffsetForLeaderEpochRequest { replica_id: -1, topics: vec![requested], ..Default::default() };
        let response = self.ask(leader.broker, 4, &request).await?;
        let result = response.topics.first().and_then(|topic| topic.partitions.first());
        let result = result.ok_or(io::Error::from(io::ErrorKind::InvalidData))?;
        RequestFailure::check(result.error_code)?;
        Ok(result.end_offset)
    }

    /// Reads all records up to the end for this isolation level. Returns `None` if that takes longer than `timeout`.
    pub async fn read_to_end(
        &mut self,
        topic: &str,
        partition: i32,
        mut from: FetchPosition,
        timeout: std::time::Duration,
    ) -> Option<Vec<FetchedRecord>> {
        let mut records = Vec::new();
        let limit = self.world.instant() + timeout;
        while self.world.instant() < limit {
            match self.read(topic, partition, from).await {
                Ok(reading) => {
                    records.extend(reading.records);
                    from.offset = reading.next_offset;
                    let end = if from.committed_only { reading.last_stable } else { reading.high_watermark };
                    if from.offset >= end {
                        return Some(records);
                    }
                }
                Err(RequestFailure::Kafka(ErrorCode::OffsetOutOfRange)) if records.is_empty() => {
                    if let Ok(start) = self.offset_of(topic, partition, EARLIEST).await {
                        from.offset = start;
                    }
                }
                Err(_) => {
                    self.world.sleep(crate::workload::RETRY_PAUSE).await;
                    let _ = self.refresh(topic).await;
                }
            }
        }
        None
    }
}
