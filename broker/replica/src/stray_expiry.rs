//! Deletes the strays that reassigned replicas have left, once the core's `stray_fate` finds their partitions fully
//! replicated elsewhere.
//!
//! That verdict must hold for `file.delete.delay.ms`, the same time for which the files of any other reassigned replica
//! are kept. A restart resets the time. The metadata does not show corrupt replicas, so the replicas are queried at the
//! end, because a stray may be the last intact copy.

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
use crate::logs::LogRemover;
use crate::partition_map::PartitionMap;
use crate::repair::Repairs;

const INTERVAL: Duration = Duration::from_secs(2);
/// The pause before querying the replicas again, after one was damaged or did not respond.
const QUERY_INTERVAL: Duration = Duration::from_secs(10);
/// The pause before a retry, after the object store could not confirm a stray's records or the deletion failed.
const RETRY_INTERVAL: Duration = Duration::from_secs(600);

#[derive(Clone)]
pub(crate) struct StrayExpiry {
    pub world: World,
    pub dirs: Arc<LogDirs>,
    pub partition_map: Arc<PartitionMap>,
    pub configs: Arc<ReplicaConfigs>,
    pub deletion: Arc<LogRemover>,
    pub repairs: Arc<Repairs>,
}

impl StrayExpiry {
    /// Deletes expired strays until the broker shuts down.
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
                    due.insert(path, self.world.instant() + QUERY_INTERVAL);
                } else if !(self.is_in_store(&stray).await && self.remove(stray).await) {
                    due.insert(path, self.world.instant() + RETRY_INTERVAL);
                }
            }
        }
    }

    fn has_expired(&self, stray: &StrayLog) -> bool {
        let moved = MovedStray { id: stray.place.id, last_epoch: stray.last_epoch, is_superseded: stray.is_superseded };
        stray.has_moved
            && !stray.may_have_lost_files
            && stray_fate::has_expired(moved, self.partition_map.local(), &self.partition_map.image())
    }

    fn delay_of(&self, stray: &StrayLog) -> Duration {
        let image = self.partition_map.image();
        let name = image.topic(stray.place.id.topic_id).map_or(&*stray.topic, |topic| &*topic.name);
        let delay_ms = self.configs.for_topic(name, &image).log.file_delete_delay_ms;
        Duration::from_millis(u64::from(u32::try_from(delay_ms).unwrap_or(u32::MAX)))
    }

    /// Returns true if the object store is verified to have all of the partition's uploaded records, which the new
    /// replicas may lack.
    async fn is_in_store(&self, stray: &StrayLog) -> bool {
        let id = stray.place.id;
        if log_fate::uploaded_offsets(id, EVERY_OFFSET, &self.partition_map.image()).is_none() {
            return true;
        }
        let Some(tier) = self.deletion.tier.get().and_then(Weak::upgrade) else { return false };
        tier.has_uploaded(id, EVERY_OFFSET).await
    }

    /// Deletes a stray, after checking once more that it has expired. Returns true if it was deleted.
    async fn remove(&self, stray: StrayLog) -> bool {
        let own = self.clone();
        let lane = DiskWork::Removal.on(stray.place.dir.id);
        let remove = move || {
            if !own.dirs.claim_stray(&stray) {
                return false;
            }
            // A failure may take the log directory offline, which is logged there.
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
        self.world.spawn_blocking_on(lane, remove).await
    }
}
