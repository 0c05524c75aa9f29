//! Takes the kept logs of restored topics back, so that they are opened like logs that the start has found.
//!
//! The checkpoint files get a log's offsets before the log gets its name. A start after a crash then finds both, or a kept log.

use std::sync::Arc;

use odradek_broker_storage::{KeptLog, LoadRequest, LogDir, LogDirs, StorageError};
use odradek_common::Uuid;

use super::log_store::LogStore;
use super::partition::Partition;

impl LogStore {
    /// The directory with the kept log that the partition is to get.
    pub fn kept_in(&self, partition: &Partition) -> Option<Uuid> {
        let image = self.registry.image();
        let registration = image.partition(partition.id.topic_id, partition.id.partition);
        let home = registration.and_then(|found| found.directory(self.registry.local()));
        self.kept.dir_of(partition.id, home).filter(|_| !self.found.has(partition))
    }

    /// Takes back the logs of these partitions that are kept in one directory. A log that fails stays kept, and is tried again.
    pub fn restore_all<'a>(&self, dir: Uuid, partitions: impl Iterator<Item = &'a Arc<Partition>>) {
        let mut taken = Vec::new();
        for partition in partitions.filter(|partition| !partition.is_gone() && self.kept_in(partition) == Some(dir)) {
            let Some(log) = self.kept.take(partition.id, dir) else { continue };
            match self.dirs.request_of_kept(&log, partition.name.clone()) {
                Ok(request) => {
                    self.found.add_closed(request.clone());
                    taken.push((log, request));
                }
                Err(error) => self.put_back(log, &error),
            }
        }
        if let Some(dir) = taken.first().map(|(log, _)| log.dir.clone()) {
            self.rename_all(&dir, taken);
        }
    }

    fn rename_all(&self, dir: &LogDir, taken: Vec<(KeptLog, LoadRequest)>) {
        let written = self.checkpoints.write(dir, LogDirs::write_all_checkpoints);
        let mut restored = Vec::new();
        for (log, request) in taken {
            match written.clone().and_then(|()| self.dirs.restore_kept(&log, &request)) {
                Ok(()) => restored.push(request),
                Err(error) => {
                    self.found.forget_closed(&request.location.partition, log.id.topic_id);
                    self.put_back(log, &error);
                }
            }
        }
        // A failure takes the directory offline, and is logged there.
        if !restored.is_empty() && self.dirs.sync_names(dir).is_ok() {
            restored.iter().for_each(|request| self.dirs.forget_kept_offsets(request));
            tracing::info!(
                event = "log.restored",
                logs = restored.len(),
                "the logs of a restored topic are back in place"
            );
        }
    }

    fn put_back(&self, log: KeptLog, error: &StorageError) {
        tracing::error!(
            event = "log.not_opened", recurring = "kept", %error,
            "the log of a restored topic cannot be put back in place"
        );
        self.kept.add([log]);
    }
}
