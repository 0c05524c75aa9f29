//! DeleteRecords over many partitions.
//!
//! A deletion waits, in its partition, for the least log start of the leader and of every living follower (the low
//! watermark). It moves with the followers' fetches, which say where their logs begin, and with brokers that go.

use std::sync::Arc;
use std::time::Duration;

use odradek_broker_core::purgatory::WaiterId;
use odradek_common::{ErrorCode, Offset, TopicIdPartition};

use crate::ReplicaManager;
use crate::partition::Partition;
use crate::partition::waiting::{DeleteWaiter, Join};
use crate::requests::{DeletedRecords, Outcome};

/// Takes the waiters of a deletion back when it is dropped.
#[derive(Debug, Default)]
struct DeleteGuard {
    waiters: Vec<(Arc<Partition>, WaiterId)>,
}

impl Drop for DeleteGuard {
    fn drop(&mut self) {
        for (partition, id) in &self.waiters {
            partition.forget_deletion(*id);
        }
    }
}

impl ReplicaManager {
    /// Moves the log start of each partition to its offset (-1: the high watermark). Answers when all living replicas
    /// have followed, or after `timeout`. Results are in the order of the entries.
    pub fn delete_records(
        &self,
        entries: Vec<(TopicIdPartition, Offset)>,
        timeout: Duration,
    ) -> Outcome<Vec<DeletedRecords>> {
        if entries.is_empty() {
            return Outcome::Done(Vec::new());
        }
        let image = self.registry.image();
        let (join, receiver) = Join::new(entries.len(), DeletedRecords::failed(ErrorCode::RequestTimedOut));
        let mut guard = DeleteGuard::default();
        for (part, (id, offset)) in entries.into_iter().enumerate() {
            let waiter = DeleteWaiter { join: join.clone(), part };
            let has_schemas = image.topic(id.topic_id).is_some_and(|topic| image.is_registry_topic(&topic.name));
            let deleted = match self.registry.required(id) {
                Ok(_) if has_schemas => Err(ErrorCode::PolicyViolation.into()),
                Ok(partition) => {
                    let commit_start =
                        |start| self.remote.iter().for_each(|remote| remote.delete_records(partition.clone(), start));
                    let note_request = |end: Offset| {
                        self.registry.harmless_deletions.lock().entry(id).or_default().note_request(end.0)
                    };
                    let context = self.registry.context(&image);
                    let deleted = partition.delete_records(offset, waiter, commit_start, note_request, context);
                    if let Ok(Some(id)) = deleted {
                        guard.waiters.push((partition, id));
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
