//! The Odradek-specific DescribeLogDirs fields about corruption: the known corruption in a log directory, and the
//! on-demand check of one segment.

use std::sync::Arc;

use odradek_broker_replica::{LogDirDescription, RepairState};
use odradek_client::kafka::replica_check::SegmentCheck;
use odradek_common::{ErrorCode, Offset, PartitionIndex, TopicIdPartition};
use odradek_proto::admin::{CorruptReplica, LogDirIntegrity};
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

    /// Checks one segment of a replica for corruption, starting at offset `from`. READ on the topic suffices, because a
    /// consumer can make the broker read the same bytes.
    pub(super) fn check_replica(
        self: &Arc<Self>,
        context: &RequestContext,
        request: DescribeLogDirsRequest,
        from: Option<i64>,
    ) -> HandlerOutcome<DescribeLogDirsResponse> {
        let wanted =
            self.checked_partition(context, &request).and_then(|id| Ok((id, from.ok_or(ErrorCode::InvalidRequest)?)));
        let replicas = self.replicas.clone();
        let check = async move {
            let (id, from) = wanted?;
            let checked = replicas.check_replica(id, Offset(from.max(0)), true).await?;
            let known = replicas.marked_replicas().borrow().get(&id).map(|replica| replica.offsets.clone());
            let corrupt = checked.damage.into_iter().chain(known.into_iter().flatten());
            Ok::<_, ErrorCode>(SegmentCheck {
                next: checked.next.map(|offset| offset.0),
                read_bytes: checked.bytes,
                may_be_compacted: checked.may_be_compacted,
                corrupt: corrupt.map(|range| range.start.0..range.end.0).collect(),
            })
        };

        HandlerOutcome::waiting(async move {
            let unknown_tagged_fields = vec![SegmentCheck::field(check.await)];
            DescribeLogDirsResponse { unknown_tagged_fields, ..DescribeLogDirsResponse::default() }
        })
    }

    fn checked_partition(
        &self,
        context: &RequestContext,
        request: &DescribeLogDirsRequest,
    ) -> Result<TopicIdPartition, ErrorCode> {
        let Some([topic]) = request.topics.as_deref() else { return Err(ErrorCode::InvalidRequest) };
        let [partition] = *topic.partitions.as_slice() else { return Err(ErrorCode::InvalidRequest) };
        if !self.authorize(context, ApiKey::DescribeLogDirs, Operation::Read, Resource::Topic(&topic.topic)) {
            return Err(ErrorCode::TopicAuthorizationFailed);
        }
        let topic_id = self.cache.image().topic_id(&topic.topic).ok_or(ErrorCode::UnknownTopicOrPartition)?;
        Ok(TopicIdPartition { topic_id, partition: PartitionIndex(partition) })
    }
}
