//! Checks the files of logs that the start has opened from their summaries.
//!
//! Each such log is checked at the first use of its files. This task checks the others, so that an idle replica that has lost
//! records does not stay in its ISR. A log that fails is taken offline; `reopening` opens it, and `losses` reports what it lacks.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use odradek_common::Uuid;
use odradek_node::World;
use odradek_node::world::{DiskWork, Lane};

use super::LogOpener;
use crate::partition::Partition;
use crate::requests::AppendEntry;

/// Before each pass. The first leaves the disk to replicas that catch up.
const PASS_INTERVAL: Duration = Duration::from_secs(10);
/// Logs that are checked in one go on the disk pool.
const CHECKED_AT_ONCE: usize = 32;

pub struct FileChecks {
    world: World,
    opener: Arc<LogOpener>,
    /// Log directories that may have unchecked logs. While there are none, appends need not look at their partitions.
    unchecked_dirs: AtomicUsize,
}

impl FileChecks {
    pub fn new(opener: Arc<LogOpener>) -> Self {
        Self { world: opener.world.clone(), opener, unchecked_dirs: AtomicUsize::new(0) }
    }

    /// Returns the task of a directory that has unchecked logs. It ends when all are checked.
    pub fn task(self: Arc<Self>, dir: Uuid) -> impl Future<Output = ()> {
        self.unchecked_dirs.fetch_add(1, Ordering::Relaxed);
        async move {
            loop {
                self.world.sleep(PASS_INTERVAL).await;
                if self.check_all(dir).await {
                    break;
                }
            }
            self.unchecked_dirs.fetch_sub(1, Ordering::Relaxed);
            tracing::info!(event = "log.checked", directory = %dir, "the files of all logs in a directory are checked");
        }
    }

    /// Where on the disk pool these appends are to be made, as one of them has to wait for a check.
    pub fn append_lane(&self, entries: &[AppendEntry]) -> Option<Lane> {
        if self.unchecked_dirs.load(Ordering::Relaxed) == 0 {
            return None;
        }
        let mut partitions = entries.iter().filter_map(|entry| self.opener.registry.get(entry.partition));
        Some(partitions.find(|partition| partition.is_unchecked())?.lane(DiskWork::Request))
    }

    /// Whether no unchecked log is left. One stays if its check lacks space or descriptors, or if it has no partition yet.
    pub async fn check_all(&self, dir: Uuid) -> bool {
        let registry = &self.opener.registry;
        let mut is_done = !self.opener.store.found.unchecked_dirs().contains(&dir);
        // A log that is being handed to its partition is in neither place.
        registry.visit_all(|partition| is_done &= !partition.is_opening()).await;
        for batch in registry.in_dir(dir).chunks(CHECKED_AT_ONCE) {
            let opener = self.opener.clone();
            let batch = batch.to_vec();
            let work = move || batch.iter().filter(|partition| !opener.check_files(partition)).count();
            is_done &= self.world.on_lane(DiskWork::Upkeep.on(dir), work).await == 0;
        }
        is_done
    }
}

impl LogOpener {
    /// Whether the partition has no unchecked log afterwards.
    fn check_files(&self, partition: &Arc<Partition>) -> bool {
        partition.check_files();
        if let Some(effects) = partition.failed_if_ended() {
            self.fetchers.on_role_changed(partition, effects);
        }
        !partition.is_unchecked()
    }
}
