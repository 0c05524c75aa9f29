//! Requests that wait for an offset of a partition, and the join of a request that waits for several partitions.
//!
//! Kafka's purgatory, turned inside out: a waiter is kept with the partition that it waits for. [`OffsetWaiters`] are
//! produces that need the high watermark to reach an offset. A request over many partitions holds one [`RequestParts`],
//! which completes once however many events, timeouts and disconnects race.
//!
//! To lose no event, the shell registers a waiter under the lock under which it found the offset not reached. The
//! number of waiters is bounded; a request beyond it does not wait.

use std::collections::BTreeMap;

use odradek_common::Offset;
use smallvec::SmallVec;

/// Names a waiter, to remove it when it has timed out or its connection is closed.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct WaiterId {
    required: Offset,
    sequence: u64,
}

/// The limit of waiters is reached.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{0} requests wait on this partition already")]
pub struct Full(pub usize);

/// At most `COUNT_MAX` waiters for an offset that only grows, least first.
#[derive(Debug)]
pub struct OffsetWaiters<W, const COUNT_MAX: usize> {
    /// Created with the first waiter: a partition has three of these, and most are never used.
    queue: Option<Box<WaiterQueue<W>>>,
}

#[derive(Debug)]
struct WaiterQueue<W> {
    waiters: BTreeMap<WaiterId, W>,
    sequence: u64,
}

impl<W, const COUNT_MAX: usize> Default for OffsetWaiters<W, COUNT_MAX> {
    fn default() -> Self {
        Self { queue: None }
    }
}

impl<W, const COUNT_MAX: usize> OffsetWaiters<W, COUNT_MAX> {
    pub fn len(&self) -> usize {
        self.queue.as_ref().map_or(0, |queue| queue.waiters.len())
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Waits until [`OffsetWaiters::reached`] is called with `required` or more.
    pub fn register(&mut self, required: Offset, waiter: W) -> Result<WaiterId, Full> {
        if self.len() >= COUNT_MAX {
            return Err(Full(COUNT_MAX));
        }
        let queue = self.queue.get_or_insert_with(|| Box::new(WaiterQueue { waiters: BTreeMap::new(), sequence: 0 }));
        queue.sequence += 1;
        let id = WaiterId { required, sequence: queue.sequence };
        let former = queue.waiters.insert(id, waiter);
        assert!(former.is_none(), "no two waiters have the same id");
        Ok(id)
    }

    /// Removes the waiters whose offset is reached, in the order of their offsets, then of their registration.
    pub fn reached(&mut self, offset: Offset) -> SmallVec<[W; 4]> {
        let mut done = SmallVec::new();
        while let Some(entry) = self.queue.as_mut().and_then(|queue| queue.waiters.first_entry()) {
            if entry.key().required > offset {
                break;
            }
            done.push(entry.remove());
        }
        done
    }

    /// Removes a waiter. `None` if it was removed before.
    pub fn remove(&mut self, id: WaiterId) -> Option<W> {
        self.queue.as_mut()?.waiters.remove(&id)
    }

    /// Removes all waiters, as after the end of a leadership.
    pub fn drain(&mut self) -> Vec<W> {
        let Some(queue) = &mut self.queue else { return Vec::new() };
        std::mem::take(&mut queue.waiters).into_values().collect()
    }
}

/// The parts of one request. Each part is settled once; the last one returns all parts, once.
#[derive(Debug)]
pub struct RequestParts<T> {
    parts: Vec<T>,
    settled: SmallVec<[bool; 16]>,
    open: usize,
    is_handed_out: bool,
}

impl<T> RequestParts<T> {
    /// `parts` are preset, and changed when they are settled.
    pub fn new(parts: Vec<T>) -> Self {
        Self { settled: SmallVec::from_elem(false, parts.len()), open: parts.len(), parts, is_handed_out: false }
    }

    /// Presets a part that is open still.
    pub fn preset(&mut self, part: usize, value: T) {
        if let (Some(false), Some(slot)) = (self.settled.get(part), self.parts.get_mut(part)) {
            *slot = value;
        }
    }

    /// Settles a part; a second call for the same part is ignored. Returns all parts when this was the last one.
    pub fn settle(&mut self, part: usize, change: impl FnOnce(&mut T)) -> Option<Vec<T>> {
        let (Some(settled), Some(value)) = (self.settled.get_mut(part), self.parts.get_mut(part)) else { return None };
        if self.is_handed_out || std::mem::replace(settled, true) {
            return None;
        }
        change(value);
        assert!(self.open > 0, "a part that was not settled counts as open");
        self.open -= 1;
        self.take_if_complete()
    }

    /// Settles all open parts, as after a timeout. `None` when all parts were returned before.
    pub fn settle_rest(&mut self, mut change: impl FnMut(&mut T)) -> Option<Vec<T>> {
        if self.is_handed_out {
            return None;
        }
        for (part, settled) in self.parts.iter_mut().zip(&mut self.settled) {
            if !std::mem::replace(settled, true) {
                change(part);
            }
        }
        self.open = 0;
        self.take_if_complete()
    }

    pub fn is_open(&self) -> bool {
        self.open > 0 && !self.is_handed_out
    }

    fn take_if_complete(&mut self) -> Option<Vec<T>> {
        if self.open > 0 || self.is_handed_out {
            return None;
        }
        assert!(self.settled.iter().all(|settled| *settled), "parts are handed out when all are settled");
        self.is_handed_out = true;
        Some(std::mem::take(&mut self.parts))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn offsets_complete_in_order_and_once() {
        let mut waiters = OffsetWaiters::<_, 4>::default();
        let a = waiters.register(Offset(10), "a").expect("fits");
        waiters.register(Offset(5), "b").expect("fits");
        waiters.register(Offset(10), "c").expect("fits");
        waiters.register(Offset(11), "d").expect("fits");
        assert_eq!(waiters.register(Offset(1), "e"), Err(Full(4)));
        assert!(waiters.reached(Offset(4)).is_empty());
        assert_eq!(waiters.reached(Offset(10))[..], ["b", "a", "c"]);
        assert_eq!(waiters.remove(a), None);
        assert_eq!(waiters.drain(), ["d"]);
        assert!(waiters.is_empty());
    }

    #[test]
    fn a_removed_waiter_is_not_completed() {
        let mut waiters = OffsetWaiters::<_, 4>::default();
        let a = waiters.register(Offset(1), "a").expect("fits");
        assert_eq!(waiters.remove(a), Some("a"));
        assert!(waiters.reached(Offset(1)).is_empty());
    }

    #[test]
    fn a_gather_is_handed_out_once() {
        let mut request = RequestParts::new(vec![0, 0]);
        assert_eq!(request.settle(0, |part| *part = 1), None);
        assert_eq!(request.settle(0, |part| *part = 9), None, "the first to settle decides");
        assert!(request.is_open());
        assert_eq!(request.settle(1, |part| *part = 2), Some(vec![1, 2]));
        assert_eq!(request.settle_rest(|part| *part = 7), None);
        assert!(!request.is_open());

        let mut request = RequestParts::new(vec![0, 0]);
        assert_eq!(request.settle(1, |part| *part = 2), None);
        assert_eq!(request.settle_rest(|part| *part = 7), Some(vec![7, 2]));
        assert_eq!(request.settle(0, |part| *part = 1), None);
        assert_eq!(request.settle(5, |part| *part = 1), None);
    }
}
