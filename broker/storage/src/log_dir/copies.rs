//! Reserves disk space for logs that their replicas copy again.
//!
//! The old log stays on the disk until its new copy is in sync. If all logs of a broker began their copies at once, the disk could
//! fill before any of them is complete, and none would free its old log. So a copy begins only if it fits beside those in progress.
//! The estimate is the size of the leader's log, or that of the old log if the leader has not sent its own.

use odradek_common::TopicIdPartition;

use super::LogDir;

/// The estimate may be too low, and logs grow meanwhile. Several copies therefore run at once only if they
/// fit this many times.
const CONCURRENT_COPIES_MARGIN: u64 = 2;

/// A new copy of a log does not fit on its disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the disk has no room for another {bytes} bytes beside the old log")]
pub struct NoRoomForCopy {
    pub bytes: u64,
    /// Other copies are in progress, and each frees its old log when it is complete.
    pub awaits_others: bool,
}

/// The space for one copy in progress.
#[derive(Clone, Copy, Debug)]
pub(super) struct CopyReservation {
    bytes: u64,
    copied_bytes: u64,
}

impl CopyReservation {
    fn new(bytes: u64) -> Self {
        Self { bytes, copied_bytes: 0 }
    }

    fn remaining_bytes(&self) -> u64 {
        self.bytes.saturating_sub(self.copied_bytes)
    }
}

impl LogDir {
    /// Reserves space for a new copy of a log with this size, until [`LogDir::update_copies`] frees it.
    pub fn reserve_copy(&self, id: TopicIdPartition, bytes: u64) -> Result<(), NoRoomForCopy> {
        let mut copies = self.copies.lock();
        let others =
            Vec::from_iter(copies.iter().filter(|(other, _)| **other != id).map(|(_, copy)| copy.remaining_bytes()));
        let total = others.iter().sum::<u64>() + bytes;
        let needed = if others.is_empty() { total } else { total * CONCURRENT_COPIES_MARGIN };
        // The free space is unknown until the first check of the disk.
        if self.last_space().is_none() || !self.has_room_for(needed) {
            return Err(NoRoomForCopy { bytes, awaits_others: !others.is_empty() });
        }
        copies.insert(id, CopyReservation::new(bytes));
        Ok(())
    }

    /// Counts a copy that an earlier process has begun.
    pub(crate) fn resume_copy(&self, id: TopicIdPartition, bytes: u64) {
        self.copies.lock().entry(id).or_insert(CopyReservation::new(bytes));
    }

    /// The bytes that the copies in progress have yet to write. `None`: there are no such copies.
    pub fn reserved_bytes(&self) -> Option<u64> {
        self.copies.lock().values().map(CopyReservation::remaining_bytes).reduce(u64::saturating_add)
    }

    /// `copied_bytes` returns the size that a copy has reached, or `None` if it has ended.
    pub fn update_copies(&self, copied_bytes: impl Fn(TopicIdPartition) -> Option<u64>) {
        // The caller locks partitions, and a partition reserves space under its own lock.
        let ids = Vec::from_iter(self.copies.lock().keys().copied());
        for id in ids {
            match copied_bytes(id) {
                Some(bytes) => _ = self.copies.lock().entry(id).and_modify(|copy| copy.copied_bytes = bytes),
                None => _ = self.copies.lock().remove(&id),
            }
        }
    }
}
