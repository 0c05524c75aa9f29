//! Delayed requests: those that wait for a partition to reach an offset, and those that wait for several partitions.
//!
//! Unlike in Kafka's purgatory, a waiter is stored with the partition that it waits for. [`OffsetWaiters`] holds
//! requests that need an offset, such as the high watermark, to reach some value. A request that spans many partitions
//! has one [`RequestParts`], which completes exactly once, however its events, timeouts and disconnects race.
//!
//! To miss no wake-up, the caller must register a waiter under the same lock under which it found that the offset was
//! not reached. The number of waiters is bounded, and a request beyond the limit does not wait.

use std::collections::BTreeMap;

use odradek_common::Offset;
use smallvec::SmallVec;

/// Identifies a waiter, so that it can be removed when it times out or its connection closes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct WaiterId {
    required: Offset,
    sequence: u64,
}

/// The partition already has the maximum number of waiters.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{0} requests wait on this partition already")]
pub struct Full(pub usize);

/// Up to `COUNT_MAX` waiters, each waiting for a monotonically increasing offset to reach some value. They are ordered
/// by that value.
#[derive(Debug)]
pub struct OffsetWaiters<W, const COUNT_MAX: usize> {
    /// Allocated for the first waiter, because each partition has three of these queues and most are never used.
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

    /// Registers a waiter, which [`OffsetWaiters::reached`] returns once it is called with an offset of at least
    /// `required`.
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

    /// Removes and returns the waiters that require at most `offset`, ordered by their offset and then by registration.
    pub fn reached(&mut self, offset: Offset) -> SmallVec<W, 4> {
        let mut done = SmallVec::new();
        while let Some(entry) = self.queue.as_mut().and_then(|queue| queue.waiters.first_entry()) {
            if entry.key().required > offset {
                break;
            }
            done.push(entry.remove());
        }
        done
    }

    /// Removes and returns a waiter, or returns `None` if it was already removed.
    pub fn remove(&mut self, id: WaiterId) -> Option<W> {
        self.queue.as_mut()?.waiters.remove(&id)
    }

    /// Removes and returns all waiters, for example when the leadership ends.
    pub fn drain(&mut self) -> Vec<W> {
        let Some(queue) = &mut self.queue else { return Vec::new() };
        std::mem::take(&mut queue.waiters).into_values().collect()
    }
}

/// The per-partition results of one request. Each part is completed once, and completing the last one returns all
/// results, exactly once.
#[derive(Debug)]
pub struct RequestParts<T> {
    parts: Vec<T>,
    settled: SmallVec<bool, 16>,
    open: usize,
    is_handed_out: bool,
}

impl<T> RequestParts<T> {
    /// Creates the request with an initial value for each part, which is updated when that part completes.
    pub fn new(parts: Vec<T>) -> Self {
        Self { settled: smallvec::from_elem(false, parts.len()), open: parts.len(), parts, is_handed_out: false }
    }

    /// Replaces a part's value without completing it. Does nothing if the part is already complete.
    pub fn preset(&mut self, part: usize, value: T) {
        if let (Some(false), Some(slot)) = (self.settled.get(part), self.parts.get_mut(part)) {
            *slot = value;
        }
    }

    /// Completes a part by applying `change` to it, and returns all parts if it was the last one. A second call for the
    /// same part is ignored.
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

    /// Completes all remaining parts with `change`, for example after a timeout. Returns all parts, or `None` if they
    /// were already returned.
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
