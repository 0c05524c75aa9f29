//! The order in which a session's partitions are read, so that none starves when responses are full.
//!
//! A partition is in the queue while it may have something new. Each request takes the whole queue, and puts back the
//! partitions with more to read: first those that got no records into this response, in their old order, and then those
//! that did. A partition that fills every response therefore cannot starve the others. Kafka likewise moves partitions
//! with records to the end of the session.

use std::collections::{BTreeSet, VecDeque};

use smallvec::SmallVec;

/// Identifies a partition within its session. Without a session, it is the partition's index in the request.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct SessionSlot(pub u64);

/// A list of a session's partitions. Up to four fit without an allocation.
pub type SlotList = SmallVec<SessionSlot, 4>;

/// The partitions of a fetch session that may have something new, in the order in which to read them. Each is queued at
/// most once.
#[derive(Clone, Debug, Default)]
pub struct ReadQueue {
    order: VecDeque<SessionSlot>,
    members: BTreeSet<SessionSlot>,
}

impl ReadQueue {
    /// Appends a partition to the queue. If it is already queued, it keeps its position.
    pub fn add(&mut self, slot: SessionSlot) {
        if self.members.insert(slot) {
            self.order.push_back(slot);
        }
    }

    /// Removes and returns all partitions.
    pub fn take(&mut self) -> SlotList {
        assert_eq!(self.order.len(), self.members.len(), "a partition is queued once");
        // `clear` would free the set's memory, which the next request needs again.
        self.order.iter().for_each(|slot| _ = self.members.remove(slot));
        self.order.drain(..).collect()
    }

    /// Requeues partitions that have more to read. Those that got records into the last response go last, so that the
    /// others do not starve.
    pub fn put_back(&mut self, without_records: &[SessionSlot], with_records: &[SessionSlot]) {
        for slot in without_records.iter().chain(with_records) {
            self.add(*slot);
        }
    }

    /// Moves `slots` to the end of the queue. This is for partitions that got records into a response only after they
    /// had been requeued.
    pub fn move_back(&mut self, slots: BTreeSet<SessionSlot>) {
        self.order.make_contiguous().sort_by_key(|slot| slots.contains(slot));
    }

    pub fn is_empty(&self) -> bool {
        self.order.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_partition_with_records_is_read_last_the_next_time() {
        let mut queue = ReadQueue::default();
        for slot in [0, 1, 2, 1] {
            queue.add(SessionSlot(slot));
        }
        assert_eq!(queue.take()[..], [SessionSlot(0), SessionSlot(1), SessionSlot(2)]);
        assert!(queue.is_empty());
        queue.put_back(&[SessionSlot(1), SessionSlot(2)], &[SessionSlot(0)]);
        // Named again, it keeps its place; a newcomer goes last.
        queue.add(SessionSlot(2));
        queue.add(SessionSlot(3));
        assert_eq!(queue.take()[..], [SessionSlot(1), SessionSlot(2), SessionSlot(0), SessionSlot(3)]);
        queue.put_back(&[SessionSlot(1), SessionSlot(2), SessionSlot(0)], &[]);
        queue.move_back([SessionSlot(1)].into());
        assert_eq!(queue.take()[..], [SessionSlot(2), SessionSlot(0), SessionSlot(1)]);
    }
}
