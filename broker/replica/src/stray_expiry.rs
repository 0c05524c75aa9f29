//! Erases the logs of moved replicas that were set aside, once the core's `stray_fate` finds their partitions whole elsewhere.
//!
//! The verdict must hold for `file.delete.delay.ms`, as long as the files of any other moved replica stay. A restart begins that time anew.
//! The metadata does not show corrupt replicas, so they are asked at the end: a stray may be the last intact copy.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Arc, Weak};
use std::time::Duration;

use odradek_broker_core::log_fate;
use odradek_broker_core::stray_fate::{self, EVERY_OFFSET, MovedStray};
use odradek_broker_storage::{LogDirs, StrayLog};
use odradek_common::time::Instant;
use odradek_node::World;
use odradek_node::world::DiskWork;

use crate::config::ReplicaConfigs;
use crate::logs::LogDeletion;
use crate::registry::PartitionRegistry;
use crate::repair::Repairs;

const INTERVAL: Duration = Duration::from_secs(2);
/// The pause after a replica was marked, or has not answered.
const ASK_INTERVAL: Duration = Duration::from_secs(10);
/// The pause after the store has not shown a stray's records, or the stray could not be removed.
const RETRY_INTERVAL: Duration = Duration::from_secs(600);

#[derive(Clone)]
pub(crate) struct StrayExpiry {
    pub world: World,
    pub dirs: Arc<LogDirs>,
    pub registry: Arc<PartitionRegistry>,
    pub configs: Arc<ReplicaConfigs>,
    pub deletion: Arc<LogDeletion>,
    pub repairs: Arc<Repairs>,
}

impl StrayExpiry {
    /// Runs for as long as the broker.
    pub async fn run(self) {
        let mut due = BTreeMap::<PathBuf, Instant>::new();
        loop {
            self.world.sleep_aligned(INTERVAL).await;
            let before = std::mem::take(&mut due);
            let mut expired = self.dirs.strays();
            expired.retain(|stray| self.has_expired(stray));
            for stray in expired {
                let path = stray.place.path.clone();
                let time = before.get(&path).copied().unwrap_or_else(|| self.world.instant() + self.delay_of(&stray));
                if self.world.instant() < time {
                    due.insert(path, time);
                } else if !self.repairs.is_unmarked_elsewhere(stray.place.id).await {
                    due.insert(path, self.world.instant() + ASK_INTERVAL);
                } else if !(self.is_in_store(&stray).await && self.remove(stray).await) {
                    due.insert(path, self.world.instant() + RETRY_INTERVAL);
                }
            }
        }
    }

    fn has_expired(&self, stray: &StrayLog) -> bool {
        let moved = MovedStray { id: stray.place.id, last_epoch: stray.last_epoch, is_superseded: stray.is_superseded };
        stray.has_moved && stray_fate::has_expired(moved, self.registry.local(), &self.registry.image())
    }

    fn delay_of(&self, stray: &StrayLog) -> Duration {
        let image = self.registry.image();
        let name = image.topic(stray.place.id.topic_id).map_or(&*stray.topic, |topic| &*topic.name);
        let delay_ms = self.configs.of_topic(name, &image).log.file_delete_delay_ms;
        Duration::from_millis(u64::from(u32::try_from(delay_ms).unwrap_or(u32::MAX)))
    }

    /// Whether the store has all records that the partition has uploaded. The new replicas may lack those.
    async fn is_in_store(&self, stray: &StrayLog) -> bool {
        let id = stray.place.id;
        if log_fate::uploaded(id, EVERY_OFFSET, &self.registry.image()).is_none() {
            return true;
        }
        let Some(tier) = self.deletion.tier.get().and_then(Weak::upgrade) else { return false };
        tier.has_uploaded(id, EVERY_OFFSET).await
    }

    /// Judges the stray once more at the moment of its removal. Returns whether it is gone.
    async fn remove(&self, stray: StrayLog) -> bool {
        let own = self.clone();
        let lane = DiskWork::Removal.on(stray.place.dir.id);
        let remove = move || {
            if !own.dirs.claim_stray(&stray) {
                return false;
            }
            // A failure takes the directory offline, and is logged there.
            let is_removed = own.has_expired(&stray) && own.dirs.remove_stray(&stray.place).is_ok();
            own.dirs.release_stray(&stray.place);
            if is_removed {
                tracing::info!(
                    event = "log.deleted", path = %stray.place.path.display(), bytes = stray.bytes,
                    "the stray log of a moved replica is removed, because its partition is in sync elsewhere"
                );
            }
            is_removed
        };
        self.world.on_lane(lane, remove).await
    }
}
