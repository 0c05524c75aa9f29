//! The per-partition log state in a backup in the object store, and how a broker reads such a backup from its cluster.
//!
//! **Invariant:** coordinators and leaders are queried after the metadata has been read. A transaction always ends
//! before a segment with its records is uploaded. So if a partition's remote records (its head) include part of a
//! transaction, the producers and offsets in this backup reflect all its other parts, except in partitions whose
//! leaders did not respond.

use std::collections::BTreeMap;

use odradek_common::remote::RemoteHead;
use odradek_common::remote::keys::hex;
use odradek_common::{ApiError, ErrorCode, Offset, PartitionIndex, TopicId, TopicIdPartition};
use odradek_metadata::{Image, Topic};
use odradek_proto::admin::{self as proto, OffsetPosition, TopicPartitions};
use serde::{Deserialize, Serialize};

use super::BackupPart;
use super::contents::{BackupHeader, ClusterContents};
use super::export;
use crate::admin::PAGE;
use crate::relay::Relay;
use crate::relay::groups::backup::{all_groups, read_offsets};
use crate::relay::records::list_offsets;
use crate::relay::transactions::{describe_producers, list_transactions};

#[derive(Serialize, Deserialize, Default, Clone)]
pub struct LogEntry {
    pub leader_epoch: i32,
    /// The log start offset and the high watermark, or `None` if no leader reported them.
    pub offsets: Option<(i64, i64)>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub head: Option<HeadEntry>,
    /// The producers that the leader knows to have written transactionally to this partition. Empty if it did not
    /// respond.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub producers: Vec<ProducerEntry>,
}

/// The metadata of a partition's records in the object store. The fields correspond to those of
/// [`proto::RemoteRecords`].
#[derive(Serialize, Deserialize, Clone)]
pub struct HeadEntry {
    pub generation: i64,
    pub start: i64,
    pub end: i64,
    pub last_epoch: i32,
    pub bytes: i64,
    pub segments: i64,
    pub oldest_timestamp: i64,
    pub manifest: String,
    pub is_backup: bool,
    /// The offsets from the first to the last missing object before `end`. Set when a restore checks the object store.
    #[serde(skip)]
    pub lost: Option<(i64, i64)>,
}

#[derive(Serialize, Deserialize, Clone)]
pub struct ProducerEntry {
    pub id: i64,
    pub epoch: i32,
    pub last_sequence: i32,
    /// The producer's transactional ID, or `None` if no coordinator reported one.
    pub transactional_id: Option<String>,
}

impl HeadEntry {
    /// Returns a head without records, for a log that starts where this head ends.
    pub fn emptied(&self) -> Self {
        let at = TopicIdPartition { topic_id: TopicId::default(), partition: PartitionIndex(0) };
        Self {
            generation: self.generation,
            ..export::remote_records(at, &RemoteHead::empty(0, Offset(self.end))).into()
        }
    }
}

impl From<proto::RemoteRecords> for HeadEntry {
    fn from(records: proto::RemoteRecords) -> Self {
        Self {
            generation: records.generation,
            start: records.start_offset,
            end: records.end_offset,
            last_epoch: records.last_leader_epoch,
            bytes: records.bytes,
            segments: records.segments,
            oldest_timestamp: records.oldest_timestamp_ms,
            manifest: records.manifest_key,
            is_backup: records.is_backup,
            lost: records.lost_from_offset.zip(records.lost_to_offset),
        }
    }
}

impl From<HeadEntry> for proto::RemoteRecords {
    fn from(head: HeadEntry) -> Self {
        Self {
            generation: head.generation,
            start_offset: head.start,
            end_offset: head.end,
            last_leader_epoch: head.last_epoch,
            bytes: head.bytes,
            segments: head.segments,
            oldest_timestamp_ms: head.oldest_timestamp,
            manifest_key: head.manifest,
            is_backup: head.is_backup,
            lost_from_offset: head.lost.map(|(from, _)| from),
            lost_to_offset: head.lost.map(|(_, to)| to),
        }
    }
}

impl ClusterContents {
    /// Takes a backup, including log state, through the relay of one of the cluster's brokers. It has no secrets,
    /// because nobody chose to entrust those to the object store.
    ///
    /// # Errors
    ///
    /// Fails if a group coordinator does not respond, or the broker lacks a permission. A partition without a leader is
    /// not an error.
    pub async fn read_with_logs(relay: &Relay) -> Result<Self, ApiError> {
        let created = crate::text::time::format(relay.now_ms());
        // Listing the groups connects to each broker, and this relay makes a broker catch up with the controller's
        // metadata on each new connection.
        all_groups(relay).await?;
        let image = relay.image();
        let offsets = read_offsets(relay).await?;
        // Check the metadata again, to exclude topics that were deleted in the meantime and have lost their offsets.
        let later = relay.image();

        let header = BackupHeader {
            created,
            without: vec![BackupPart::Secrets],
            ancestor: image.remote_ancestor().map(hex),
            mirrors: image.mirrors().map(|mirror| mirror.name.to_string()).collect(),
            delegation_tokens: image.delegation_token_count(),
            ..Default::default()
        };
        let mut contents = Self { header, ..Default::default() };

        let topics = Vec::from_iter(
            image.topics_by_name().filter(|topic| !topic.is_internal() && later.topic(topic.id).is_some()),
        );
        let whole = proto::ExportMetadataResponse {
            cluster_id: image.cluster_id().to_owned(),
            topics: topics.iter().map(|topic| export::topic(&image, topic)).collect(),
            configs: export::configs(&image, false),
            credentials: export::credentials(&image, false),
            acls: export::acls(&image),
            quotas: export::quotas(&image),
            origin: String::new(),
            metadata_offset: image.offset(),
        };
        contents.add(whole).map_err(|error| ApiError::new(ErrorCode::UnknownServerError, error.to_string()))?;
        contents.add_offsets(offsets);

        for (entry, topic) in contents.topics.iter_mut().zip(topics) {
            entry.logs = logs_of(topic);
        }
        contents.add_leaders(relay, &image).await?;
        Ok(contents)
    }

    async fn add_leaders(&mut self, relay: &Relay, image: &Image) -> Result<(), ApiError> {
        let listed = list_transactions(relay, proto::ListTransactionsRequest::default()).await?.transactions;
        let names: BTreeMap<_, _> = listed.into_iter().map(|one| (one.producer_id, one.transactional_id)).collect();
        let all = self.topics.iter().enumerate();
        let all =
            Vec::from_iter(all.flat_map(|(number, topic)| (0..topic.logs.len()).map(move |index| (number, index))));

        for page in all.chunks(PAGE) {
            let topics = page.chunk_by(|a, b| a.0 == b.0).map(|of_topic| TopicPartitions {
                topic: self.topics[of_topic[0].0].name.clone(),
                partitions: of_topic.iter().map(|(_, index)| *index as i32).collect(),
            });
            let topics = Vec::from_iter(topics);
            let starts = offsets_at(relay, &topics, OffsetPosition::LogStart).await?;
            let ends = offsets_at(relay, &topics, OffsetPosition::LogEnd).await?;

            let request = proto::DescribeProducersRequest { topics, ..Default::default() };
            for found in describe_producers(relay, request).await?.partitions {
                check_permitted(&found.error, &found.message)?;
                // Skip a topic that has been recreated under the same name since `image` was read.
                let is_known =
                    found.error.is_empty() && relay.image().topic_id(&found.topic) == image.topic_id(&found.topic);
                let number =
                    self.topics.binary_search_by(|topic| topic.name.cmp(&found.topic)).ok().filter(|_| is_known);
                let log = number.and_then(|number| self.topics[number].logs.get_mut(found.partition as usize));
                let Some(log) = log else { continue };

                let at = (found.topic, found.partition);
                log.offsets = starts.get(&at).copied().zip(ends.get(&at).copied());
                let producers = found.producers.into_iter();
                let producers =
                    producers.filter(|one| one.coordinator_epoch >= 0 || one.transaction_start_offset.is_some());
                log.producers.extend(producers.map(|one| ProducerEntry {
                    id: one.producer_id,
                    epoch: one.producer_epoch,
                    last_sequence: one.last_sequence,
                    transactional_id: names.get(&one.producer_id).cloned(),
                }));
            }
        }
        Ok(())
    }
}

fn logs_of(topic: &Topic) -> Vec<LogEntry> {
    let logs = topic.partitions().map(|(index, partition)| {
        let at = TopicIdPartition { topic_id: topic.id, partition: index };
        let head = partition.remote.as_ref().map(|head| export::remote_records(at, head).into());
        LogEntry { leader_epoch: partition.leader_epoch.0, head, ..Default::default() }
    });
    logs.collect()
}

/// Returns the offsets at `position`, by topic and partition, omitting partitions whose leaders do not respond.
async fn offsets_at(
    relay: &Relay,
    topics: &[TopicPartitions],
    position: OffsetPosition,
) -> Result<BTreeMap<(String, i32), i64>, ApiError> {
    let request =
        proto::ListOffsetsRequest { topics: topics.to_vec(), position: position.into(), ..Default::default() };
    let mut offsets = BTreeMap::new();
    for listed in list_offsets(relay, request).await?.offsets {
        check_permitted(&listed.error, &listed.message)?;
        offsets.extend(listed.offset.map(|offset| ((listed.topic, listed.partition), offset)));
    }
    Ok(offsets)
}

/// Fails on a topic authorization error. Coordinators silently omit the offsets of a topic that the broker may not
/// describe, so the backup would be incomplete.
fn check_permitted(error: &str, message: &str) -> Result<(), ApiError> {
    let denied = ErrorCode::TopicAuthorizationFailed;
    if error == denied.name() { Err(ApiError::new(denied, message)) } else { Ok(()) }
}
