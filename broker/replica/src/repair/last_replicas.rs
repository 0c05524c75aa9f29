//! Checks the log of a replica that remains when a reassignment only removes replicas or leaves only one, while the others can
//! still repair it.
//!
//! Nobody reads a follower's files between two rounds of the scrub, so it may have damage that it does not know of. The controller
//! completes such a reassignment only when heartbeats name all these last replicas as whole.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use odradek_broker_core::repair::is_last_replica;
use odradek_common::{LeaderEpoch, TopicIdPartition};
use odradek_metadata::{Delta, Image};
use tokio::sync::watch;

use super::Repairs;

/// For a log that is being opened or repaired.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// How far the check of a last replica is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LastReplicaCheck {
    Due,
    /// All segments were read, and their damage awaits its repair.
    Marked,
    Whole,
}

impl Repairs {
    pub fn last_replicas(&self) -> watch::Receiver<BTreeMap<TopicIdPartition, LastReplicaCheck>> {
        self.last_replicas.subscribe()
    }

    /// `image` is the state after `delta`.
    pub fn on_metadata(&self, image: &Image, delta: &Delta) {
        let local = self.context.registry.local();
        let is_last = |id: &TopicIdPartition| {
            image.partition(id.topic_id, id.partition).is_some_and(|it| is_last_replica(it, local))
        };
        self.last_replicas.send_if_modified(|replicas| {
            let before = replicas.len();
            replicas.retain(|id, _| is_last(id));
            let kept = replicas.len();
            for (topic_id, changed) in &delta.topics {
                for index in &changed.partitions {
                    let id = TopicIdPartition { topic_id: *topic_id, partition: *index };
                    if is_last(&id) {
                        replicas.entry(id).or_insert(LastReplicaCheck::Due);
                    }
                }
            }
            kept < before || kept < replicas.len()
        });
    }

    /// Runs for as long as the broker.
    pub(super) async fn check_last_replicas(self: Arc<Self>) {
        let mut replicas = self.last_replicas();
        loop {
            let mut open = replicas.borrow_and_update().clone();
            open.retain(|_, check| *check != LastReplicaCheck::Whole);
            if open.is_empty() {
                // The sender is a field of `self`.
                let _ = replicas.changed().await;
                continue;
            }
            for (id, before) in open {
                if let Some(after) = self.check_last_replica(id, before).await.filter(|after| *after != before) {
                    // The reassignment may have been cancelled meanwhile.
                    self.last_replicas.send_if_modified(|all| all.get_mut(&id).map(|check| *check = after).is_some());
                }
            }
            self.context.world.sleep(RETRY_INTERVAL).await;
        }
    }

    /// `None`: the log cannot be read now.
    async fn check_last_replica(
        self: &Arc<Self>,
        id: TopicIdPartition,
        before: LastReplicaCheck,
    ) -> Option<LastReplicaCheck> {
        let partition = self.context.registry.get(id)?;
        if before == LastReplicaCheck::Due {
            let replica = partition.replica_view(LeaderEpoch::NONE).ok()?;
            let is_complete = self.check_whole(&partition, &replica).await;
            self.note_marks_of(&partition);
            if !is_complete {
                return None;
            }
        }
        let (_, marks) = partition.marks()?;
        Some(if marks.is_empty() { LastReplicaCheck::Whole } else { LastReplicaCheck::Marked })
    }
}
