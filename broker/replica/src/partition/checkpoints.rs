//! The lines of a partition in the checkpoint files of its log directory.

use odradek_common::Uuid;
use odradek_node::world::{DiskWork, Lane};

use super::*;

impl Partition {
    pub(super) fn save(&self, log: &Log) {
        let mut saved = self.saved.lock();
        let offsets = log.checkpoint_offsets();
        let is_same_start = match &mut *saved {
            Some((dir, saved)) if Arc::ptr_eq(dir, log.log_dir()) => {
                std::mem::replace(saved, offsets).log_start == offsets.log_start
            }
            saved => {
                self.note_departure(saved.replace((log.log_dir().clone(), offsets)));
                false
            }
        };
        if !is_same_start {
            self.list_for(PartitionPass::LogStarts);
        }
    }

    /// The log that was here has no line in the checkpoints any more.
    pub fn forget_checkpoint(&self) {
        self.note_departure(self.saved.lock().take());
    }

    fn note_departure(&self, former: Option<SavedOffsets>) {
        if former.is_some() {
            self.inner.lists.departures.fetch_add(1, Ordering::Release);
        }
    }

    fn saved(&self) -> Option<SavedOffsets> {
        self.saved.lock().clone()
    }

    /// The log directory of its log, open or offline.
    pub fn saved_dir(&self) -> Option<Arc<LogDir>> {
        self.saved().map(|(dir, _)| dir)
    }

    pub fn is_saved_in(&self, dir: Uuid) -> bool {
        self.saved.lock().as_ref().is_some_and(|(of, _)| of.id == dir)
    }

    /// The lane of the disk pool for this kind of work on its log.
    pub fn lane(&self, work: DiskWork) -> Lane {
        Lane { work, disk: self.saved_dir().map(|dir| dir.id) }
    }

    /// The directory in which a copy is about to take the log's place, and its line in the checkpoints there.
    pub(super) fn set_arriving(&self, arriving: Option<SavedOffsets>) {
        *self.arriving.lock() = arriving.map(Box::new);
    }

    fn arriving(&self) -> Option<SavedOffsets> {
        self.arriving.lock().as_deref().cloned()
    }

    /// The line in the checkpoints of this directory, as of the last [`Partition::refresh_checkpoint`] or change. `None`: the log
    /// is not in there, nor about to be.
    pub fn saved_checkpoint(&self, dir: &LogDir) -> Option<PartitionCheckpoint> {
        let is_there = |(of, _): &SavedOffsets| of.id == dir.id;
        let (_, offsets) = self.saved().filter(is_there).or_else(|| self.arriving().filter(is_there))?;
        Some(PartitionCheckpoint::of(self.name.clone(), offsets))
    }

    /// Brings the line up to date with the log.
    pub fn refresh_checkpoint(&self) {
        let inner = self.inner.lock();
        if let Some(log) = inner.log.as_ref().filter(|_| !inner.is_being_cut()) {
            self.save(log);
        }
    }

    /// Whether the checkpoints of this directory have to be written before anything is appended here.
    pub fn owes_checkpoint(&self, dir: &LogDir) -> bool {
        let inner = self.inner.lock();
        inner.checkpoint_owed && inner.log.as_ref().is_some_and(|log| log.log_dir().id == dir.id)
    }

    pub fn checkpoint_is_paid(&self) {
        self.inner.lock().checkpoint_owed = false;
    }
}
