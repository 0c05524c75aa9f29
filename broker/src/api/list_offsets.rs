//! ListOffsets: looks up the offset for a timestamp, or a special offset such as the earliest, the latest or that of
//! the largest timestamp.

#![deny(clippy::unwrap_used, clippy::indexing_slicing)]

mod delays;

use std::collections::{BTreeSet, HashSet};
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use odradek_broker_core::partition::{Isolation, Reader};
use odradek_common::{ErrorCode, LeaderEpoch, Offset, PartitionIndex, TopicIdPartition};
use odradek_metadata::Topic;
use odradek_proto::broker::LogReport;
use odradek_wire::list_offsets_request::{ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic};
use odradek_wire::list_offsets_response::{
    ListOffsetsPartitionResponse, ListOffsetsResponse, ListOffsetsTopicResponse,
};
use odradek_wire::{ApiKey, RawTaggedField, own};
use prost::Message;

use super::dispatch::ClientRequest;
use super::{Api, HandlerOutcome, Operation, RequestContext, Resource};
use odradek_broker_replica::{ListedOffset, timestamp};

/// The special timestamps that need a minimum ListOffsets version, as (timestamp, version).
const NEWER_TIMESTAMPS: &[(i64, i16)] = &[(-3, 7), (-4, 8), (-5, 9), (-6, 11)];

/// The `replica_id` values of requests that do not come from a follower.
const CONSUMER: i32 = -1;
const DEBUGGER: i32 = -2;

/// The first version whose response carries a leader epoch, and the first whose clients understand
/// OFFSET_NOT_AVAILABLE.
const LEADER_EPOCH: i16 = 4;
const OFFSET_NOT_AVAILABLE: i16 = 5;

/// The number of partitions that are looked up concurrently, because a lookup in tiered storage takes several round
/// trips.
const LOOKUPS_AT_ONCE: usize = 16;

impl Api {
    pub(super) fn list_offsets(
        self: &Arc<Self>,
        client_request: ClientRequest<ListOffsetsRequest>,
    ) -> HandlerOutcome<ListOffsetsResponse> {
        let ClientRequest { context, version, body: request, .. } = client_request;
        let mut answer = Box::pin(self.clone().listed(context, version, request));
        // Poll once, because most lookups need not wait.
        match (&mut answer).now_or_never() {
            Some(answer) => HandlerOutcome::Done(answer),
            None => HandlerOutcome::Waiting(answer),
        }
    }

    async fn listed(
        self: Arc<Self>,
        context: Arc<RequestContext>,
        version: i16,
        request: ListOffsetsRequest,
    ) -> ListOffsetsResponse {
        let image = self.cache.image();
        let reader = match (request.replica_id, request.isolation_level) {
            (CONSUMER, 0) => Reader::Client(Isolation::ReadUncommitted),
            (CONSUMER, _) => Reader::Client(Isolation::ReadCommitted),
            (DEBUGGER, _) => Reader::Debugger,
            _ => Reader::Follower,
        };

        let mut seen = HashSet::with_capacity(request.topics.len());
        let mut twice = BTreeSet::new();
        for topic in &request.topics {
            for partition in &topic.partitions {
                let key = (topic.name.as_str(), partition.partition_index);
                if !seen.insert(key) {
                    twice.insert(key);
                }
            }
        }

        let timeout = u64::try_from(request.timeout_ms).ok().filter(|ms| *ms > 0).map(Duration::from_millis);
        let mut unread_left = own::OLDEST_UNREAD_OFFSETS_MAX;
        let mut topics = Vec::with_capacity(request.topics.len());
        for asked in &request.topics {
            let topic = self
                .authorize_listing(&context, reader, asked)
                .and_then(|()| image.topic_by_name(&asked.name).ok_or(ErrorCode::UnknownTopicOrPartition));

            let mut partitions = Vec::with_capacity(asked.partitions.len());
            // A partition that is listed twice gets a single response entry, with an error.
            let key = |partition: &ListOffsetsPartition| (asked.name.as_str(), partition.partition_index);
            let wanted: Vec<_> = asked.partitions.iter().filter(|partition| seen.remove(&key(partition))).collect();

            for some in wanted.chunks(LOOKUPS_AT_ONCE) {
                let mut lookups = Vec::with_capacity(some.len());
                for partition in some {
                    let is_twice = topic.is_ok() && twice.contains(&key(partition));
                    let topic = if is_twice { Err(ErrorCode::InvalidRequest) } else { topic.map(|topic| &**topic) };
                    lookups.push(self.list_offset(version, reader, topic, partition, timeout));
                }
                let results = futures::future::join_all(lookups).await;

                for (partition, listed) in some.iter().zip(results) {
                    let mut answer = response(version, partition.partition_index, listed);
                    if let (Ok(topic), Ok(listed)) = (topic, listed) {
                        let producers = self.start_producers(&context, topic, partition, listed).await;
                        answer.unknown_tagged_fields.extend(producers);
                        let header = self.batch_header(topic, partition).await;
                        answer.unknown_tagged_fields.extend(header);
                        let oldest = self.oldest_unread(reader, topic, partition, &mut unread_left).await;
                        answer.unknown_tagged_fields.extend(oldest);
                        answer.unknown_tagged_fields.extend(self.refused_reads(topic, partition));
                        answer.unknown_tagged_fields.extend(self.harmless_deletions(topic, partition));
                        answer.unknown_tagged_fields.extend(self.log_end(topic, partition));
                        let delays = self.share_delays(&context, topic, partition, &mut unread_left).await;
                        answer.unknown_tagged_fields.extend(delays);
                        let standing = self.share_standing(&context, topic, partition, &mut unread_left);
                        answer.unknown_tagged_fields.extend(standing);
                    }
                    partitions.push(answer);
                }
            }

            topics.push(ListOffsetsTopicResponse {
                name: asked.name.clone(),
                partitions,
                ..ListOffsetsTopicResponse::default()
            });
        }
        ListOffsetsResponse { topics, ..ListOffsetsResponse::default() }
    }

    /// Authorizes a topic of the request. Any replica ID but a consumer's reveals offsets beyond the high watermark, and
    /// needs CLUSTER_ACTION instead of DESCRIBE. The debugging ID, with which `odradek` verifies replicas and previews
    /// elections, is also open to those who may read the topic or describe the cluster.
    ///
    /// A denied request for a batch header fails with CLUSTER_AUTHORIZATION_FAILED, because the follower would take
    /// TOPIC_AUTHORIZATION_FAILED, like a missing header, to mean that there is nothing to compare.
    fn authorize_listing(
        &self,
        context: &RequestContext,
        reader: Reader,
        asked: &ListOffsetsTopic,
    ) -> Result<(), ErrorCode> {
        let topic = Resource::Topic(&asked.name);
        let is_client = match reader {
            Reader::Client(_) => true,
            _ if self.allows(context, Operation::ClusterAction, Resource::Cluster) => return Ok(()),
            Reader::Debugger => {
                self.allows(context, Operation::Read, topic)
                    || self.allows(context, Operation::Describe, Resource::Cluster)
            }
            Reader::Follower => false,
        };
        let compares = |partition: &ListOffsetsPartition| {
            own::field(&partition.unknown_tagged_fields, own::BATCH_HEADER).is_some()
        };
        let (operation, resource, refusal) = if asked.partitions.iter().any(compares) {
            (Operation::ClusterAction, Resource::Cluster, ErrorCode::ClusterAuthorizationFailed)
        } else if is_client {
            (Operation::Describe, topic, ErrorCode::TopicAuthorizationFailed)
        } else {
            (Operation::ClusterAction, Resource::Cluster, ErrorCode::TopicAuthorizationFailed)
        };
        if self.authorize(context, ApiKey::ListOffsets, operation, resource) { Ok(()) } else { Err(refusal) }
    }

    /// Returns the producer state snapshot at the local log start offset as a tagged field, if a follower that starts
    /// its log there has requested it.
    async fn start_producers(
        &self,
        context: &RequestContext,
        topic: &Topic,
        asked: &ListOffsetsPartition,
        start: ListedOffset,
    ) -> Option<RawTaggedField> {
        own::field(&asked.unknown_tagged_fields, own::START_PRODUCERS)?;
        if asked.timestamp != timestamp::EARLIEST_LOCAL
            || !self.allows(context, Operation::ClusterAction, Resource::Cluster)
        {
            return None;
        }
        let id = TopicIdPartition { topic_id: topic.id, partition: PartitionIndex(asked.partition_index) };
        Some(RawTaggedField { tag: own::START_PRODUCERS, data: self.replicas.start_producers(id, start.offset).await? })
    }

    /// Returns the header of the batch at the requested offset as a tagged field, so that a follower can compare it
    /// with its own last batch.
    async fn batch_header(&self, topic: &Topic, asked: &ListOffsetsPartition) -> Option<RawTaggedField> {
        let offset = own::numbers(own::field(&asked.unknown_tagged_fields, own::BATCH_HEADER)?).next()?;
        let id = TopicIdPartition { topic_id: topic.id, partition: PartitionIndex(asked.partition_index) };
        Some(RawTaggedField { tag: own::BATCH_HEADER, data: self.replicas.batch_header(id, Offset(offset)).await? })
    }

    /// Returns a tagged field with the timestamp of the first readable record at or after each requested offset, from
    /// which consumer lag in seconds is computed. `left` is the request's remaining budget of lookups.
    async fn oldest_unread(
        &self,
        reader: Reader,
        topic: &Topic,
        asked: &ListOffsetsPartition,
        left: &mut usize,
    ) -> Option<RawTaggedField> {
        let offsets: Vec<i64> = own::numbers(own::field(&asked.unknown_tagged_fields, own::OLDEST_UNREAD)?).collect();
        let looked_up = offsets.len().min(*left);
        *left -= looked_up;
        let id = TopicIdPartition { topic_id: topic.id, partition: PartitionIndex(asked.partition_index) };
        let epoch = LeaderEpoch(asked.current_leader_epoch);
        let isolation = if let Reader::Client(isolation) = reader { isolation } else { Isolation::ReadUncommitted };
        let replicas = self.replicas.clone();
        let look_up = move || {
            let timestamp = |(at, offset): (usize, i64)| {
                if at < looked_up {
                    replicas.encoded_oldest_unread(id, epoch, offset, isolation)
                } else {
                    own::NOT_KNOWN
                }
            };
            offsets.into_iter().enumerate().map(timestamp).collect::<Vec<_>>()
        };
        Some(own::numbers_field(own::OLDEST_UNREAD, self.world.spawn_blocking(look_up).await))
    }

    /// Returns a tagged field with, for each requested offset, the first offset from there on that a client recently
    /// tried to fetch after its deletion. Group coordinators use it to detect skipped records.
    fn refused_reads(&self, topic: &Topic, asked: &ListOffsetsPartition) -> Option<RawTaggedField> {
        let offsets = own::numbers(own::field(&asked.unknown_tagged_fields, own::REFUSED_READS)?);
        let id = TopicIdPartition { topic_id: topic.id, partition: PartitionIndex(asked.partition_index) };
        let refused =
            offsets.take(own::OLDEST_UNREAD_OFFSETS_MAX).map(|from| self.replicas.first_refused_read(id, from));
        Some(own::numbers_field(own::REFUSED_READS, refused))
    }

    /// Returns a tagged field that describes which deletions from the log were harmless. It is used to decide whether a
    /// committed offset below the log start offset means that a group has missed records.
    fn harmless_deletions(&self, topic: &Topic, asked: &ListOffsetsPartition) -> Option<RawTaggedField> {
        own::field(&asked.unknown_tagged_fields, own::HARMLESS_DELETIONS)?;
        let id = TopicIdPartition { topic_id: topic.id, partition: PartitionIndex(asked.partition_index) };
        Some(own::numbers_field(own::HARMLESS_DELETIONS, self.replicas.harmless_deletions(id)))
    }

    /// Returns a tagged field with the values by which the controller compares logs in an unclean election.
    fn log_end(&self, topic: &Topic, asked: &ListOffsetsPartition) -> Option<RawTaggedField> {
        own::field(&asked.unknown_tagged_fields, own::LOG_END)?;
        let id = TopicIdPartition { topic_id: topic.id, partition: PartitionIndex(asked.partition_index) };
        let (last_epoch, log_end) = self.replicas.log_end(id)?;
        let report = LogReport { last_epoch: last_epoch.0, log_end: log_end.0, ..Default::default() };
        Some(RawTaggedField { tag: own::LOG_END, data: report.encode_to_vec().into() })
    }

    async fn list_offset(
        &self,
        version: i16,
        reader: Reader,
        topic: Result<&Topic, ErrorCode>,
        asked: &ListOffsetsPartition,
        timeout: Option<Duration>,
    ) -> Result<ListedOffset, ErrorCode> {
        let topic = topic?;
        let too_new = |(timestamp, since): &(i64, i16)| *timestamp == asked.timestamp && version < *since;
        if NEWER_TIMESTAMPS.iter().any(too_new) || asked.timestamp < timestamp::EARLIEST_PENDING_UPLOAD {
            return Err(ErrorCode::UnsupportedVersion);
        }
        let partition = PartitionIndex(asked.partition_index);
        if topic.partition(partition).is_none() {
            return Err(ErrorCode::UnknownTopicOrPartition);
        }
        let partition = TopicIdPartition { topic_id: topic.id, partition };
        let epoch = LeaderEpoch(asked.current_leader_epoch);
        self.replicas
            .look_up_offset(partition, reader, epoch, asked.timestamp, timeout)
            .await
            .map_err(|error| error.code)
    }
}

fn response(
    version: i16,
    partition_index: i32,
    listed: Result<ListedOffset, ErrorCode>,
) -> ListOffsetsPartitionResponse {
    let (error, listed) = match listed {
        Ok(listed) => (ErrorCode::None, listed),
        Err(ErrorCode::OffsetNotAvailable) if version < OFFSET_NOT_AVAILABLE => {
            (ErrorCode::LeaderNotAvailable, ListedOffset::NONE)
        }
        Err(error) => (error, ListedOffset::NONE),
    };
    ListOffsetsPartitionResponse {
        partition_index,
        error_code: error.code(),
        timestamp: listed.timestamp.0,
        offset: listed.offset.0,
        leader_epoch: if version >= LEADER_EPOCH { listed.leader_epoch.0 } else { -1 },
        ..ListOffsetsPartitionResponse::default()
    }
}
