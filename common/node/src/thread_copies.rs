//! A value that requests read and that seldom changes, with a copy for each thread that reads it.
//!
//! A read lock and the count of an `Arc` are both written by their readers, so that a cache line travels between all cores. Here a
//! reader writes only to its own thread's copy. A change takes the copies away at once: an idle thread keeps no old value alive.
//!
//! The value must be cheap to clone, as a persistent map is. Otherwise memory would grow by its size times the threads.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use crossbeam_utils::CachePadded;
use parking_lot::Mutex;
use thread_local::ThreadLocal;

pub struct ThreadCopies<T: Send + Sync> {
    /// Locked after a slot, and never before one.
    original: CachePadded<Mutex<Original<T>>>,
    /// Rises under the lock of `original`. Once a thread has seen a change, no other thread reads a copy from before it.
    version: AtomicU64,
    slots: ThreadLocal<Arc<CopySlot<T>>>,
}

struct Original<T> {
    value: T,
    /// The slots that have taken a copy since the last change.
    holders: Vec<Arc<CopySlot<T>>>,
}

/// A copy with its version.
type CopySlot<T> = CachePadded<Mutex<Option<(u64, Arc<T>)>>>;

impl<T: Clone + Send + Sync> ThreadCopies<T> {
    pub fn new(value: T) -> Self {
        let original = Mutex::new(Original { value, holders: Vec::new() }).into();
        Self { original, version: AtomicU64::new(0), slots: ThreadLocal::new() }
    }

    /// The current value. It may be kept for any time.
    pub fn get(&self) -> Arc<T> {
        self.read(Arc::clone)
    }

    /// Looks at the current value. `look` must be brief, and must not use this value's other methods.
    pub fn read<R>(&self, look: impl FnOnce(&Arc<T>) -> R) -> R {
        let slot = self.slots.get_or_default();
        let mut copy = slot.lock();
        if let Some((version, value)) = &*copy
            && *version == self.version.load(Ordering::Acquire)
        {
            return look(value);
        }
        let mut original = self.original.lock();
        original.holders.push(slot.clone());
        let new = (self.version.load(Ordering::Acquire), Arc::new(original.value.clone()));
        drop(original);
        look(&copy.insert(new).1)
    }

    /// Every read that begins after this returns sees the change.
    pub fn change<R>(&self, change: impl FnOnce(&mut T) -> R) -> R {
        let mut original = self.original.lock();
        let result = change(&mut original.value);
        self.version.fetch_add(1, Ordering::Release);
        let holders = std::mem::take(&mut original.holders);
        drop(original);
        for slot in holders {
            // It may be the last owner of much memory, which is freed without the lock.
            let copy = slot.lock().take();
            drop(copy);
        }
        result
    }

    /// Returns the former value.
    pub fn replace(&self, value: T) -> T {
        self.change(|current| std::mem::replace(current, value))
    }
}

impl<T: Clone + Default + Send + Sync> Default for ThreadCopies<T> {
    fn default() -> Self {
        Self::new(T::default())
    }
}

impl<T: Send + Sync> fmt::Debug for ThreadCopies<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ThreadCopies in version {}", self.version.load(Ordering::Relaxed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_thread_has_a_copy_and_none_outlives_a_change() {
        let first = Arc::new(1);
        let copies = ThreadCopies::new(first.clone());
        let own = copies.get();
        let other = std::thread::scope(|scope| scope.spawn(|| copies.get()).join().expect("it ends"));
        assert!(Arc::ptr_eq(&own, &copies.get()) && !Arc::ptr_eq(&own, &other));
        drop((own, other));
        copies.replace(Arc::new(2));
        assert_eq!((Arc::strong_count(&first), **copies.get()), (1, 2));
    }

    #[test]
    fn no_thread_reads_an_older_value_than_another_has_seen() {
        const LAST: u64 = 2_000;
        let copies = ThreadCopies::new(0);
        let seen = AtomicU64::new(0);
        std::thread::scope(|scope| {
            for _ in 0..3 {
                scope.spawn(|| {
                    while let before @ ..LAST = seen.load(Ordering::Acquire) {
                        let value = *copies.get();
                        assert!(value >= before, "{value} after {before}");
                        seen.fetch_max(value, Ordering::AcqRel);
                    }
                });
            }
            (1..=LAST).for_each(|value| assert_eq!(copies.replace(value), value - 1));
        });
    }
}
