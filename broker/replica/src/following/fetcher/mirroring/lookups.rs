//! Queries a leader in a mirror's source cluster for the offsets, leader epochs and compaction configs of its logs.
//! This takes five requests for any number of partitions.
//!
//! These requests identify topics by name. So the last one is Metadata, which proves that the responses came from the
//! right cluster, and from topics that have not been recreated.
//!
//! Epochs and offsets may agree although the records differ: a topic without an ID may have been recreated, and a
//! ZooKeeper-based broker may keep its epoch after a crash in which it lost records. So the last copied batch is
//! fetched and compared too.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::sync::Arc;

use odradek_broker_core::mirror_source::{SourceLog, SourceVerdict, compare, is_same_conversion, is_same_original};
use odradek_broker_core::partition::EpochEnd;
use odradek_common::{ErrorCode, LeaderEpoch, Offset, TopicPartition};
use odradek_metadata::Image;
use odradek_metadata::mirrors::Mirror;
use odradek_node::Connection;
use odradek_node::world::DiskWork;
use odradek_proto::admin::ConfigResourceType;
use odradek_records::old_formats::{self, OldMessageError};
use odradek_records::{BatchError, BatchHeader, slices};
use odradek_wire::describe_configs_request::{DescribeConfigsRequest, DescribeConfigsResource};
use odradek_wire::fetch_request::{FetchPartition, FetchRequest, FetchTopic};
use odradek_wire::list_offsets_request::{ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic};
use odradek_wire::metadata_request::MetadataRequestTopic;
use odradek_wire::offset_for_leader_epoch_request::{
    OffsetForLeaderEpochRequest, OffsetForLeaderPartition, OffsetForLeaderTopic,
};
use odradek_wire::{MetadataRequest, Request, Str};

use super::link::{FETCH_WITH_IDS, SourceLink};
use crate::following::fetcher::requests::PollError;
use crate::following::followed::FetchTarget;
use crate::following::source::SOURCE_TIMEOUT;
use crate::following::source::routing::SourceMetadata;
use crate::following::source::trouble::SourceTrouble;
use crate::partition::Partition;
use crate::requests::timestamp;

const CONSUMER_REPLICA_ID: i32 = -1;
/// The limits of one fetch of batches for comparison.
const COMPARED_BYTES_MAX: i32 = 256 << 10;
const COMPARED_PARTITIONS_MAX: usize = 64;
/// How long the source may take to return a batch for comparison, which may be in its tiered storage.
const COMPARED_WAIT_MS: i32 = 200;

const CLEANUP_POLICY: &str = "cleanup.policy";
const DELETE_RETENTION: &str = "delete.retention.ms";

/// The partitions to look up, sorted by ID.
type LookupTargets = [(Arc<Partition>, FetchTarget)];
/// The error code and the result for each partition.
type LookupResults<T> = BTreeMap<TopicPartition, (i16, T)>;

impl SourceLink {
    /// Returns what the source reports about each partition's log, in the order of `asked`.
    pub(super) async fn look_up(
        &mut self,
        connection: &mut Connection,
        mirror: &Mirror,
        image: &Image,
        asked: &LookupTargets,
    ) -> Result<Vec<Result<SourceLog, SourceTrouble>>, PollError> {
        self.load_compaction_configs(connection, asked).await?;
        let starts = self.list_offsets(connection, asked, timestamp::EARLIEST).await?;
        let ends = self.list_offsets(connection, asked, timestamp::LATEST).await?;
        let epoch_ends = self.epoch_ends(connection, asked).await?;
        let topics = by_topic(asked).map(|(name, _)| MetadataRequestTopic { name: Some(name), ..Default::default() });
        let request =
            MetadataRequest { topics: Some(topics.collect()), allow_auto_topic_creation: false, ..Default::default() };
        let metadata = SourceMetadata::of(self.call(connection, self.metadata_version, &request).await?, mirror)?;

        let log_of = |partition: &Partition, target: &FetchTarget| {
            let topic = image.topic(partition.id.topic_id).ok_or(ErrorCode::UnknownTopicId)?;
            metadata.original(topic)?;
            let epoch_end = answer(&epoch_ends, partition)?;
            Ok(SourceLog {
                leader_epoch: target.leader_epoch(),
                start: answer(&starts, partition)?,
                high_watermark: answer(&ends, partition).ok().filter(|end| *end >= Offset::ZERO),
                epoch_end: Some(epoch_end).filter(|end| end.epoch > LeaderEpoch::NONE && end.end >= Offset::ZERO),
                is_identified: topic.mirror.as_ref().is_some_and(|mirrored| mirrored.source_topic_id.is_some()),
            })
        };
        let mut logs: Vec<_> = asked.iter().map(|(partition, target)| log_of(partition, target)).collect();

        for ((partition, target), log) in asked.iter().zip(&logs) {
            if target.position.last_epoch != LeaderEpoch::NONE && log.as_ref().is_ok_and(|log| log.epoch_end.is_none())
            {
                self.without_epochs.insert(partition.id);
            } else {
                self.without_epochs.remove(&partition.id);
            }
        }

        self.compare_last_batches(connection, asked, &mut logs).await?;
        Ok(logs)
    }

    /// Reads the topics' compaction configs from the source. The local configs may be stale: after an interruption,
    /// records can arrive before the controller has copied the configs that changed in the meantime.
    async fn load_compaction_configs(&mut self, connection: &mut Connection, asked: &LookupTargets) -> io::Result<()> {
        let resources = by_topic(asked).map(|(resource_name, _)| DescribeConfigsResource {
            resource_type: ConfigResourceType::Topic as i8,
            resource_name,
            configuration_keys: Some(vec![CLEANUP_POLICY.into(), DELETE_RETENTION.into()]),
            ..Default::default()
        });
        let request = DescribeConfigsRequest { resources: resources.collect(), ..Default::default() };
        for result in self.call(connection, self.configs_version, &request).await?.results {
            let value = |name: &str| result.configs.iter().find(|it| it.name.as_str() == name)?.value.as_deref();
            let is_compacted = value(CLEANUP_POLICY).is_some_and(|policy| policy.contains("compact"));
            let name = result.resource_name.to_string();
            match value(DELETE_RETENTION).and_then(|text| text.parse().ok()) {
                Some(retention_ms) if is_compacted => self.delete_retentions_ms.insert(name, retention_ms),
                _ => self.delete_retentions_ms.remove(&name),
            };
        }
        Ok(())
    }

    /// Compares the last local batch with the source's for each log whose epochs and offsets agree, unless it lies
    /// below the source's log start offset. A mismatch turns that entry of `logs` into an error.
    async fn compare_last_batches(
        &self,
        connection: &mut Connection,
        asked: &LookupTargets,
        logs: &mut [Result<SourceLog, SourceTrouble>],
    ) -> io::Result<()> {
        let mut pending = VecDeque::new();
        for (at, (partition, target)) in asked.iter().enumerate() {
            let last = target.position.log_end.plus(-1);
            let is_open =
                |log: &SourceLog| compare(target.end(), *log) == SourceVerdict::Continues && log.start <= last;
            let Some(log) = logs[at].as_ref().ok().copied().filter(is_open) else { continue };
            if log.high_watermark <= Some(last) {
                // A newly elected leader serves neither this batch nor a later one until its high watermark has caught
                // up.
                logs[at] = Err(ErrorCode::OffsetNotAvailable.into());
            } else {
                let read = partition.clone();
                let copied =
                    self.world.spawn_blocking_on(partition.lane(DiskWork::Request), move || read.header_at(last)).await;
                pending.extend(copied.map(|copied| (at, copied)));
            }
        }

        for (at, copied, found) in self.find_batches(connection, asked, pending).await? {
            match found {
                Ok(found) if !found.continues(&copied) => logs[at] = Err(SourceTrouble::replaced(&copied)),
                // Damage at the source to a batch that is already copied neither proves a divergence nor prevents
                // further copying.
                Ok(_) | Err(ErrorCode::CorruptMessage) => {}
                Err(code) => logs[at] = Err(code.into()),
            }
        }
        Ok(())
    }

    /// Returns for each partition whether the source still has the first batch of every transaction that is open in the
    /// local log.
    pub(super) async fn find_transactions(
        &self,
        connection: &mut Connection,
        asked: &LookupTargets,
    ) -> io::Result<Vec<bool>> {
        let open = |partition: &Partition| partition.mirror_sample().map(|sample| sample.open_transactions);
        let mut open = Vec::from_iter(asked.iter().map(|(partition, _)| open(partition)));
        // A request can list each partition only once, so each round checks one transaction per partition.
        while open.iter().flatten().any(|transactions| !transactions.is_empty()) {
            let mut pending = VecDeque::new();
            for (at, (partition, _)) in asked.iter().enumerate() {
                let Some(start) = open[at].as_mut().and_then(|left| left.pop()?.txn_start_offset) else { continue };
                let read = partition.clone();
                match self
                    .world
                    .spawn_blocking_on(partition.lane(DiskWork::Request), move || read.header_at(start))
                    .await
                {
                    Some(copied) => pending.push_back((at, copied)),
                    None => open[at] = None,
                }
            }
            for (at, copied, found) in self.find_batches(connection, asked, pending).await? {
                if !found.is_ok_and(|found| found.header.base_offset == copied.base_offset) {
                    open[at] = None;
                }
            }
        }
        Ok(open.iter().map(Option::is_some).collect())
    }

    /// Returns, for each `pending` local batch, the source's batch at its last offset, or the next one if it has none
    /// there.
    async fn find_batches(
        &self,
        connection: &mut Connection,
        asked: &LookupTargets,
        mut pending: VecDeque<(usize, BatchHeader)>,
    ) -> io::Result<Vec<(usize, BatchHeader, Result<FoundBatch, ErrorCode>)>> {
        let mut results = Vec::new();
        // A source returns the first partition's batch whatever its size, and the others only if they are no larger
        // than their local copies.
        while !pending.is_empty() {
            let mut room = COMPARED_BYTES_MAX as usize;
            let fitting = pending.iter().map_while(|(_, copied)| room.checked_sub(copied.size).map(|left| room = left));
            let count = fitting.count().clamp(1, COMPARED_PARTITIONS_MAX);
            let some: Vec<_> = pending.drain(..count).collect();
            let found = self.first_headers(connection, asked, &some).await?;
            for (position, (at, copied)) in some.into_iter().enumerate() {
                match answer(&found, &asked[at].0).transpose() {
                    None if position > 0 => pending.push_back((at, copied)),
                    found => results.push((at, copied, found.unwrap_or(Err(ErrorCode::OffsetNotAvailable)))),
                }
            }
        }
        Ok(results)
    }

    /// Fetches the source's first batch at the last offset of each `copied` batch, without a fetch session. The `usize`
    /// is the partition's index in `asked`.
    async fn first_headers(
        &self,
        connection: &mut Connection,
        asked: &LookupTargets,
        copied: &[(usize, BatchHeader)],
    ) -> io::Result<LookupResults<Option<FoundBatch>>> {
        let mut request = FetchRequest {
            max_wait_ms: COMPARED_WAIT_MS,
            min_bytes: 1,
            max_bytes: COMPARED_BYTES_MAX,
            ..Default::default()
        };
        for (at, header) in copied {
            let (partition, target) = &asked[*at];
            let wanted = FetchPartition {
                partition: partition.id.partition.0,
                current_leader_epoch: target.leader_epoch().0,
                fetch_offset: header.last_offset().0,
                partition_max_bytes: i32::try_from(header.size).unwrap_or(i32::MAX),
                ..Default::default()
            };
            let topic = Str::from(partition.name.topic.as_str());
            request.topics.push(FetchTopic { topic, partitions: vec![wanted], ..Default::default() });
        }

        let mut answers = LookupResults::new();
        for topic in self.call(connection, self.fetch_version.min(FETCH_WITH_IDS - 1), &request).await?.responses {
            for found in topic.partitions {
                let records = found.records.as_ref().and_then(|it| it.as_bytes()).cloned().unwrap_or_default();
                let first = if old_formats::is_old(&records) {
                    self.world.spawn_blocking(move || FoundBatch::first_converted(&records)).await
                } else {
                    FoundBatch::first_of(&records)
                };
                let answer = first.map_or_else(|code| (code.code(), None), |first| (found.error_code, first));
                answers.insert(TopicPartition::new(&*topic.topic, found.partition_index), answer);
            }
        }
        Ok(answers)
    }

    async fn list_offsets(
        &self,
        connection: &mut Connection,
        asked: &LookupTargets,
        wanted: i64,
    ) -> io::Result<LookupResults<Offset>> {
        let topics = by_topic(asked).map(|(name, asked)| {
            let partitions = asked.iter().map(|(partition, target)| ListOffsetsPartition {
                partition_index: partition.id.partition.0,
                current_leader_epoch: target.leader_epoch().0,
                timestamp: wanted,
                ..Default::default()
            });
            ListOffsetsTopic { name, partitions: partitions.collect(), ..Default::default() }
        });
        let request =
            ListOffsetsRequest { replica_id: CONSUMER_REPLICA_ID, topics: topics.collect(), ..Default::default() };

        let mut answers = LookupResults::new();
        for topic in self.call(connection, self.offsets_version, &request).await?.topics {
            for found in topic.partitions {
                let name = TopicPartition::new(&*topic.name, found.partition_index);
                answers.insert(name, (found.error_code, Offset(found.offset)));
            }
        }
        Ok(answers)
    }

    async fn epoch_ends(
        &self,
        connection: &mut Connection,
        asked: &LookupTargets,
    ) -> io::Result<LookupResults<EpochEnd>> {
        let topics = by_topic(asked).map(|(topic, asked)| {
            let partitions = asked.iter().map(|(partition, target)| OffsetForLeaderPartition {
                partition: partition.id.partition.0,
                current_leader_epoch: target.leader_epoch().0,
                leader_epoch: target.position.last_epoch.0,
                ..Default::default()
            });
            OffsetForLeaderTopic { topic, partitions: partitions.collect(), ..Default::default() }
        });
        let topics = topics.collect();
        let request = OffsetForLeaderEpochRequest { replica_id: CONSUMER_REPLICA_ID, topics, ..Default::default() };

        let mut answers = LookupResults::new();
        for topic in self.call(connection, self.epochs_version, &request).await?.topics {
            for found in topic.partitions {
                let end = EpochEnd { epoch: LeaderEpoch(found.leader_epoch), end: Offset(found.end_offset) };
                answers.insert(TopicPartition::new(&*topic.topic, found.partition), (found.error_code, end));
            }
        }
        Ok(answers)
    }

    async fn call<R: Request>(
        &self,
        connection: &mut Connection,
        version: i16,
        request: &R,
    ) -> io::Result<R::Response> {
        self.world.timeout(SOURCE_TIMEOUT, connection.call(version, request)).await?
    }
}

/// The batch that a mirror's source has at the offset of a locally copied one.
#[derive(Clone, Copy)]
struct FoundBatch {
    header: BatchHeader,
    is_converted: bool,
}

impl FoundBatch {
    /// Returns the first batch of `records`, or `None` if there is no complete one. Fails if it is corrupt.
    fn first_of(records: &[u8]) -> Result<Option<Self>, ErrorCode> {
        match slices(records).next() {
            None | Some(Err(BatchError::Incomplete { .. })) => Ok(None),
            Some(Ok(batch)) if batch.header.check_crc(batch.bytes).is_ok() => {
                Ok(Some(Self { header: batch.header, is_converted: false }))
            }
            Some(_) => Err(ErrorCode::CorruptMessage),
        }
    }

    fn first_converted(records: &[u8]) -> Result<Option<Self>, ErrorCode> {
        match old_formats::convert(records, LeaderEpoch(0)) {
            Ok(batches) => Ok(Self::first_of(&batches)?.map(|first| Self { is_converted: true, ..first })),
            Err(OldMessageError::Incomplete) => Ok(None),
            Err(_) => Err(ErrorCode::CorruptMessage),
        }
    }

    fn continues(&self, copied: &BatchHeader) -> bool {
        if self.is_converted {
            is_same_conversion(copied, &self.header)
        } else {
            is_same_original(copied, &self.header)
        }
    }
}

fn by_topic(asked: &LookupTargets) -> std::vec::IntoIter<(Str, &LookupTargets)> {
    let topics = asked.chunk_by(|(one, _), (other, _)| one.id.topic_id == other.id.topic_id);
    Vec::from_iter(topics.map(|asked| (Str::from(asked[0].0.name.topic.as_str()), asked))).into_iter()
}

fn answer<T: Copy>(answers: &LookupResults<T>, partition: &Partition) -> Result<T, ErrorCode> {
    match answers.get(&partition.name) {
        Some((0, found)) => Ok(*found),
        Some((code, _)) => Err(ErrorCode::from_code(*code)),
        None => Err(ErrorCode::UnknownServerError),
    }
}
