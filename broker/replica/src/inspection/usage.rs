//! Samples of the logs' sizes and the directories' space, from which the reports to the active controller are made.

use std::time::Duration;

use odradek_broker_core::usage::{DirectorySample, LogSample, UsageTracker};
use odradek_common::fs::DiskSpace;
use odradek_node::world::DiskWork;

use crate::ReplicaManager;

/// A disk that takes longer counts with its last known space.
const LOOK_TIMEOUT: Duration = Duration::from_secs(1);

impl ReplicaManager {
    pub fn sample_logs(&self) -> Vec<LogSample> {
        let local = self.registry.local();
        self.registry.all().iter().filter_map(|partition| partition.sample_log(local)).collect()
    }

    /// Marks the directories that get new logs last.
    pub fn note_filling(&self, tracker: &UsageTracker, samples: &[DirectorySample]) {
        let filling = tracker.filling(samples, self.configs.live().balance.disk_percent);
        self.dirs.online().for_each(|dir| dir.set_filling(filling.contains(&dir.id)));
    }

    /// The online directories. With `looks` it asks their disks, so that the free space includes the logs as they were sampled.
    pub async fn sample_directories(&self, looks: bool) -> Vec<DirectorySample> {
        let mut samples = Vec::new();
        for dir in Vec::from_iter(self.dirs.online().cloned()) {
            if looks && !dir.is_still() {
                let fs = self.world.fs.clone();
                let path = dir.path.clone();
                let look = self.world.on_lane(DiskWork::Upkeep.on(dir.id), move || fs.space(&path));
                if let Ok(Ok(space)) = self.world.timeout(LOOK_TIMEOUT, look).await {
                    dir.set_last_space(space);
                }
            }
            let sample = |space: DiskSpace| DirectorySample {
                id: dir.id,
                space,
                free_bytes_min: self.configs.live().log.soft_mark(space.total),
                kept_bytes: self.opener.store.kept.bytes_in(dir.id),
                is_cordoned: dir.is_cordoned(),
            };
            samples.extend(dir.last_space().map(sample));
        }
        samples
    }
}
