//! The Odradek-specific DescribeLogDirs fields about corruption: the known corruption in a log directory, and the
//! on-demand check of segments.

use std::sync::Arc;

use odradek_broker_replica::{LogDirDescription, RepairState};
use odradek_client::kafka::replica_check::{CHECKS_MAX, SegmentCheck};
use odradek_common::{ErrorCode, Offset, PartitionIndex, TopicIdPartition};
use odradek_proto::admin::{CorruptReplica, LogDirIntegrity};
use odradek_wire::describe_log_dirs_response::DescribeLogDirsResult;
use odradek_wire::{ApiKey, DescribeLogDirsRequest, DescribeLogDirsResponse, RawTaggedField, own};
use prost::Message as _;

use super::number;
use crate::api::{Api, HandlerOutcome, Operation, RequestContext, Resource};

/// The maximum number of corrupt replicas that a response lists per log directory.
const NAMED_MAX: usize = 100;

impl Api {
    /// Returns the tagged field with the directory's scrub status and corrupt replicas, or `None` if the directory is
    /// offline.
    pub(super) fn integrity_field(&self, directory: &LogDirDescription) -> Option<RawTaggedField> {
        let scrub = self.replicas.describe_scrubs().into_iter().find(|scrub| scrub.path == directory.path)?;
        let image = self.cache.image();

        let mut marked = Vec::new();
        let replicas = self.replicas.marked_replicas().borrow().clone();
        for (id, replica) in replicas {
            let Some(topic) = image.topic(id.topic_id).filter(|_| replica.directory == scrub.directory) else {
                continue;
            };
            marked.push(CorruptReplica {
                topic: topic.name.to_string(),
                partition: id.partition.0,
                from_offset: replica.offsets.iter().map(|range| range.start.0).min().unwrap_or_default(),
                to_offset: replica.offsets.iter().map(|range| range.end.0).max().unwrap_or_default(),
                since_timestamp_ms: replica.since.0,
                state: replica.state.name().to_owned(),
                obstacle: match replica.state {
                    RepairState::Repairing | RepairState::CopyingAnew => String::new(),
                    state => state.remedy().to_owned(),
                },
                is_log_closed: self.replicas.describe_partition(id).is_none(),
            });
        }

        let marked_count = i32::try_from(marked.len()).unwrap_or(i32::MAX);
        marked.sort_by_key(|replica| replica.obstacle.is_empty());
        marked.truncate(NAMED_MAX);

        let config = self.live.current();
        // The scrubber's own total is only updated when a round begins, so the current size is computed here.
        let total_bytes = directory.replicas.iter().map(|replica| replica.size_bytes).sum::<u64>();
        let integrity = LogDirIntegrity {
            scrub_interval_ms: i64::try_from(config.log.scrub_interval.as_millis()).unwrap_or(i64::MAX),
            last_scrub_timestamp_ms: scrub.last_completed.map(|time| time.0),
            scrubbed_bytes: scrub.round_started.filter(|_| scrub.is_enabled).map(|_| number(scrub.checked_bytes)),
            scrub_total_bytes: number(total_bytes),
            scrub_duration_ms: number(
                total_bytes.div_ceil(config.log.scrub_bytes_per_second.max(1)).saturating_mul(1000),
            ),
            repaired_last_day: i32::try_from(scrub.repaired_in_last_day).unwrap_or(i32::MAX),
            is_failing: scrub.is_failing,
            marked_count,
            marked,
        };
        Some(RawTaggedField { tag: own::LOG_DIR_INTEGRITY, data: integrity.encode_to_vec().into() })
    }

    /// Checks one segment of each named replica for corruption, starting at its entry in `offsets`.
    pub(super) fn check_replicas(
        self: &Arc<Self>,
        context: &RequestContext,
        request: &DescribeLogDirsRequest,
        offsets: Vec<i64>,
    ) -> HandlerOutcome<DescribeLogDirsResponse> {
        let topics = request.topics.iter().flatten();
        let named =
            Vec::from_iter(topics.flat_map(|topic| topic.partitions.iter().map(move |index| (&topic.topic, *index))));
        let mut wanted = Vec::new();
        if (1..=CHECKS_MAX).contains(&named.len()) && named.len() == offsets.len() {
            for ((topic, index), from) in named.into_iter().zip(offsets) {
                wanted.push((self.checked_partition(context, topic, index), from));
            }
        } else {
            wanted.push((Err(ErrorCode::InvalidRequest), 0));
        }

        let api = self.clone();
        HandlerOutcome::waiting(async move {
            let mut fields = Vec::new();
            for (id, from) in wanted {
                fields.push(SegmentCheck::field(async { api.check_segment(id?, from).await }.await));
            }
            if fields.len() == 1 {
                return DescribeLogDirsResponse { unknown_tagged_fields: fields, ..DescribeLogDirsResponse::default() };
            }
            let result = |field| DescribeLogDirsResult { unknown_tagged_fields: vec![field], ..Default::default() };
            DescribeLogDirsResponse { results: fields.into_iter().map(result).collect(), ..Default::default() }
        })
    }

    async fn check_segment(&self, id: TopicIdPartition, from: i64) -> Result<SegmentCheck, ErrorCode> {
        let checked = self.replicas.check_replica(id, Offset(from.max(0)), true).await?;
        let known = self.replicas.marked_replicas().borrow().get(&id).map(|replica| replica.offsets.clone());
        let corrupt = checked.damage.into_iter().chain(known.into_iter().flatten());
        Ok(SegmentCheck {
            next: checked.next.map(|offset| offset.0),
            read_bytes: checked.bytes,
            may_be_compacted: checked.may_be_compacted,
            corrupt: corrupt.map(|range| range.start.0..range.end.0).collect(),
        })
    }

    /// READ on the topic suffices for a check, because a consumer can make the broker read the same bytes.
    fn checked_partition(
        &self,
        context: &RequestContext,
        topic: &str,
        partition: i32,
    ) -> Result<TopicIdPartition, ErrorCode> {
        if !self.authorize(context, ApiKey::DescribeLogDirs, Operation::Read, Resource::Topic(topic)) {
            return Err(ErrorCode::TopicAuthorizationFailed);
        }
        let topic_id = self.cache.image().topic_id(topic).ok_or(ErrorCode::UnknownTopicOrPartition)?;
        Ok(TopicIdPartition { topic_id, partition: PartitionIndex(partition) })
    }
}
