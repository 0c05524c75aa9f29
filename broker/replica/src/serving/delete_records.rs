//! DeleteRecords for many partitions.
//!
//! A leader first commits the new log start offset to the metadata, and deletes nothing before that, so a leader change
//! cannot split the deletion. The request then waits in its partition for the low watermark, the lowest log start
//! offset of the leader and all live followers. That advances as the followers' fetches report their log start offsets,
//! and when brokers go down.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use odradek_broker_core::purgatory::WaiterId;
use odradek_common::{ErrorCode, Offset, TopicIdPartition};

use crate::ReplicaManager;
use crate::partition::{DeleteWaiter, Join, Partition, RequestedStart};
use crate::requests::{DeletedRecords, Outcome};

/// The minimum time allowed for the commit. Kafka completes a request with a zero timeout if it need not wait for a
/// follower, so the commit must not fail it.
const COMMIT_TIMEOUT_MIN: Duration = Duration::from_secs(1);

/// Cancels a DeleteRecords request's waiters in its partitions when it is dropped.
#[derive(Debug, Default)]
struct DeleteGuard {
    waiters: Vec<(Arc<Partition>, WaiterId)>,
}

impl Drop for DeleteGuard {
    fn drop(&mut self) {
        for (partition, id) in &self.waiters {
            partition.cancel_delete_waiter(*id);
        }
    }
}

impl ReplicaManager {
    /// Records a DeleteRecords, so that it is not reported as data loss for consumers. Only the `offsets` that it
    /// deletes are excused, because retention may have deleted unread records before them.
    fn record_requested_deletion(&self, id: TopicIdPartition, offsets: &Range<Offset>) {
        let (start, end) = (offsets.start.0, offsets.end.0);
        let mut known = self.partition_map.harmless_deletions.lock();
        let known = known.entry(id).or_default();
        if known.first_due(0, start) >= start {
            known.note_request(end);
        } else {
            known.note_empty(start..end);
        }
    }

    fn commit_start(&self, partition: &Arc<Partition>, requested: &RequestedStart) {
        self.record_requested_deletion(partition.id, &requested.offsets);
        if !requested.is_tiered {
            self.partition_map.start_commits.push(partition.id);
        } else if let Some(remote) = &self.remote {
            remote.delete_records(partition.clone(), requested.offsets.end);
        }
    }

    /// Advances each partition's log start offset to the given one, where -1 means the high watermark. The result is
    /// ready when all live replicas have followed, or after `timeout`, which does not stop the deletion. The results
    /// are in the order of the entries.
    pub fn delete_records(
        &self,
        entries: Vec<(TopicIdPartition, Offset)>,
        mut timeout: Duration,
    ) -> Outcome<Vec<DeletedRecords>> {
        if entries.is_empty() {
            return Outcome::Done(Vec::new());
        }

        let image = self.partition_map.image();
        let (join, receiver) = Join::new(entries.len(), DeletedRecords::failed(ErrorCode::RequestTimedOut));
        let mut guard = DeleteGuard::default();

        for (part, (id, offset)) in entries.into_iter().enumerate() {
            let waiter = DeleteWaiter { join: join.clone(), part };
            let has_schemas = image.topic(id.topic_id).is_some_and(|topic| image.is_schema_registry_topic(&topic.name));
            let deleted = match self.partition_map.required(id) {
                Ok(_) if has_schemas => Err(ErrorCode::PolicyViolation.into()),
                Ok(partition) => {
                    let commit = |requested| self.commit_start(&partition, &requested);
                    let deleted = partition.delete_records(offset, waiter, commit, self.partition_map.context(&image));
                    if let Ok(Some(waiter_id)) = deleted {
                        if image.partition(id.topic_id, id.partition).is_some_and(|found| found.isr.len() == 1) {
                            timeout = timeout.max(COMMIT_TIMEOUT_MIN);
                        }
                        guard.waiters.push((partition, waiter_id));
                    }
                    deleted
                }
                Err(error) => Err(error),
            };

            if let Err(error) = deleted {
                tracing::debug!(partition = %id, %error, "records are not deleted");
                join.settle(part, DeletedRecords::failed(error.code));
            }
        }

        join.outcome(receiver, guard, &self.world, timeout)
    }
}
