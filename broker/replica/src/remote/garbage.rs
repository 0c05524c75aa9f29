//! The objects that a leader has replaced, until it may delete them. A reader or a follower with older metadata may still be at them,
//! and a backup of the cluster may name them.

use odradek_common::time::Instant;
use odradek_remote::ObjectKey;

use super::bucket::DeletionLag;

/// The objects that were given up at one moment.
#[derive(Debug)]
pub(super) struct GarbageLot {
    pub keys: Vec<ObjectKey>,
    /// The expired segments among them.
    pub expired: DeletionLag,
    /// The end of `odradek.remote.delete.delay.ms`.
    pub due_at: Instant,
    /// No head reaches them from this metadata offset on.
    pub offset: i64,
}

/// The oldest lot first. `released` is the metadata offset of the oldest backup.
#[derive(Debug, Default)]
pub(super) struct PartitionGarbage(Vec<GarbageLot>);

impl PartitionGarbage {
    pub fn push(&mut self, lot: GarbageLot) {
        if !lot.keys.is_empty() {
            self.0.push(lot);
        }
    }

    /// `None`: nothing is to be deleted before a later backup.
    pub fn due_at(&self, released: i64) -> Option<Instant> {
        self.0.first().filter(|lot| lot.offset <= released).map(|lot| lot.due_at)
    }

    /// The number of lots that may be deleted, and their objects.
    pub fn due(&self, now: Instant, released: i64) -> (usize, Vec<ObjectKey>) {
        let due = || self.0.iter().take_while(|lot| lot.due_at <= now && lot.offset <= released);
        (due().count(), due().flat_map(|lot| &lot.keys).copied().collect())
    }

    pub fn forget(&mut self, lots: usize) {
        self.0.drain(..lots);
        self.0.shrink_to_fit();
    }

    pub fn keys(&self) -> impl Iterator<Item = &ObjectKey> {
        self.0.iter().flat_map(|lot| &lot.keys)
    }

    pub fn deletion_lag(&self) -> DeletionLag {
        self.0.iter().map(|lot| lot.expired).sum()
    }
}
