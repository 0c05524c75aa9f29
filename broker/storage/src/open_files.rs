//! Limits the number of file descriptors that all logs use, by keeping recently used files open and closing others.
//!
//! The clock algorithm selects the file to close. A file that was used since the last round, or is unsynced, is closed
//! only if no other is found. Unsynced files should stay open, because the kernel reports a failed write-back to a
//! later descriptor only as long as it keeps the inode in memory.

#![deny(clippy::unwrap_used, clippy::indexing_slicing)]

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use parking_lot::Mutex;

/// The maximum number of files that are examined to find one to close.
const LOOKS_MAX: usize = 64;

/// Number of files to close if the process has no descriptor left.
const CLOSED_AT_ONCE: usize = 16;

/// One reader may hold the limit of open files divided by this.
const READER_SHARE: usize = 4;

/// A file that [`OpenFiles`] keeps open.
pub(crate) trait OpenFile: std::fmt::Debug + Send + Sync {
    fn usage(&self) -> &FileUsage;

    /// Returns true if closing the file should be avoided, because it has unsynced writes whose failure could then go
    /// unnoticed.
    fn must_stay_open(&self) -> bool;
}

/// The part of a file's state by which [`OpenFiles`] finds and selects it.
#[derive(Debug)]
pub(crate) struct FileUsage {
    /// The file's index in the ring of open files.
    number: AtomicUsize,
    pub is_used: AtomicBool,
}

impl Default for FileUsage {
    fn default() -> Self {
        Self { number: AtomicUsize::new(usize::MAX), is_used: AtomicBool::new(true) }
    }
}

/// A bounded cache of open files, shared by the logs of a broker.
#[derive(Debug)]
pub struct OpenFiles {
    count_max: usize,
    ring: Mutex<Ring>,
    /// True if readers hold so many files that more than `count_max` are open.
    is_overdrawn: AtomicBool,
}

#[derive(Debug, Default)]
struct Ring {
    files: Vec<Option<Arc<dyn OpenFile>>>,
    /// Free indexes in `files`.
    free: Vec<usize>,
    hand: usize,
}

impl OpenFiles {
    /// The limit on open files if none is configured or derived from the process's limit, as in tools and tests.
    pub const COUNT_DEFAULT: usize = 512;

    pub fn new(count_max: usize) -> Arc<Self> {
        Arc::new(Self { count_max: count_max.max(1), ring: Mutex::default(), is_overdrawn: AtomicBool::new(false) })
    }

    /// Returns the number of cached open files. Evicted files that readers still use are not counted.
    pub fn count(&self) -> usize {
        self.ring.lock().count()
    }

    pub fn count_max(&self) -> usize {
        self.count_max
    }

    /// Returns how many files one response may hold until it is sent. That is a single one while readers hold all files,
    /// so that slow clients together cannot use up the descriptors either.
    pub fn count_per_reader(&self) -> usize {
        if self.is_overdrawn.load(Ordering::Relaxed) {
            self.make_room_for(None);
        }
        if self.is_overdrawn.load(Ordering::Relaxed) { 1 } else { self.count_max.div_ceil(READER_SHARE) }
    }

    /// Closes files that need no sync and were not used since this function or an eviction last examined them.
    pub fn close_idle(&self) {
        let mut ring = self.ring.lock();
        let mut closed = Vec::new();
        for number in 0..ring.files.len() {
            let is_idle = ring
                .files
                .get(number)
                .and_then(Option::as_ref)
                .is_some_and(|file| !file.usage().is_used.swap(false, Ordering::Relaxed) && !file.must_stay_open());
            if is_idle {
                closed.extend(ring.take(number));
            }
        }
        // Closing a file may wait for the disk, so the lock is released first.
        drop(ring);
        drop(closed);
    }

    /// Closes up to `CLOSED_AT_ONCE` files that no reader is using. Returns true if it closed any.
    pub(crate) fn close_some(&self) -> bool {
        let mut ring = self.ring.lock();
        let mut closed = Vec::new();
        for _ in 0..CLOSED_AT_ONCE {
            closed.extend(ring.choose().and_then(|number| ring.take(number)));
        }
        drop(ring);
        !closed.is_empty()
    }

    pub(crate) fn insert(&self, file: Arc<dyn OpenFile>) {
        self.make_room_for(Some(file));
    }

    /// Closes files until the limit is kept with the `new` one, as far as readers do not hold them, and adds it.
    fn make_room_for(&self, new: Option<Arc<dyn OpenFile>>) {
        let mut ring = self.ring.lock();
        let mut closed = Vec::new();
        while ring.count() + usize::from(new.is_some()) > self.count_max
            && let Some(number) = ring.choose()
        {
            closed.extend(ring.take(number));
        }
        if let Some(file) = new {
            ring.put(file);
        }
        self.is_overdrawn.store(ring.count() > self.count_max, Ordering::Relaxed);
        drop(ring);
        drop(closed);
    }

    pub(crate) fn remove(&self, file: &dyn OpenFile) {
        let mut ring = self.ring.lock();
        let number = file.usage().number.load(Ordering::Relaxed);
        let is_there = ring
            .files
            .get(number)
            .and_then(Option::as_ref)
            .is_some_and(|there| std::ptr::eq(there.usage(), file.usage()));
        let closed = if is_there { ring.take(number) } else { None };
        drop(ring);
        drop(closed);
    }
}

impl Ring {
    fn count(&self) -> usize {
        self.files.len() - self.free.len()
    }

    fn put(&mut self, file: Arc<dyn OpenFile>) {
        let number = self.free.pop().unwrap_or_else(|| {
            self.files.push(None);
            self.files.len() - 1
        });
        file.usage().number.store(number, Ordering::Relaxed);
        if let Some(place) = self.files.get_mut(number) {
            assert!(place.replace(file).is_none(), "a free place holds no file");
        }
    }

    fn take(&mut self, number: usize) -> Option<Arc<dyn OpenFile>> {
        let file = self.files.get_mut(number)?.take()?;
        self.free.push(number);
        assert!(self.free.len() <= self.files.len(), "a place is freed once");
        Some(file)
    }

    /// Selects a file to close, preferring one that is idle and synced. Returns `None` if readers hold all examined
    /// files, so that evicting them would free no descriptor.
    fn choose(&mut self) -> Option<usize> {
        let mut second_best = None;
        for _ in 0..LOOKS_MAX.min(2 * self.files.len()) {
            let number = self.hand;
            self.hand = (self.hand + 1) % self.files.len().max(1);
            let Some(file) = self.files.get(number).and_then(Option::as_ref) else { continue };
            if Arc::strong_count(file) > 1 {
                continue;
            }
            if file.usage().is_used.swap(false, Ordering::Relaxed) || file.must_stay_open() {
                second_best = second_best.or(Some(number));
                continue;
            }
            return Some(number);
        }
        second_best
    }
}
