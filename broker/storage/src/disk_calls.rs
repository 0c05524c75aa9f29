//! Counts the calls to the disk of a log directory, so that another thread can see that they hang.
//!
//! Each kind has its own counter: on a frozen file system reads still return, and on a dead device writes to the page cache do.

use std::sync::atomic::{AtomicU64, Ordering};

/// The calls for one log directory.
#[derive(Debug, Default)]
pub(crate) struct DiskCalls {
    pub reads: CallCounter,
    pub writes: CallCounter,
    pub syncs: CallCounter,
}

impl DiskCalls {
    pub fn progress(&self) -> DiskProgress {
        DiskProgress([&self.reads, &self.writes, &self.syncs].map(CallCounter::returned_if_busy))
    }
}

#[derive(Debug, Default)]
pub(crate) struct CallCounter {
    begun: AtomicU64,
    returned: AtomicU64,
}

impl CallCounter {
    pub fn count<T>(&self, call: impl FnOnce() -> T) -> T {
        self.begun.fetch_add(1, Ordering::Relaxed);
        let result = call();
        self.returned.fetch_add(1, Ordering::Relaxed);
        result
    }

    fn returned_if_busy(&self) -> Option<u64> {
        let returned = self.returned.load(Ordering::Relaxed);
        (self.begun.load(Ordering::Relaxed) > returned).then_some(returned)
    }
}

/// The state of a directory's calls at one moment.
#[derive(Clone, Copy, Debug, Default)]
pub struct DiskProgress([Option<u64>; 3]);

impl DiskProgress {
    /// Whether a call was under way at `earlier`, and no call of its kind has returned since.
    pub fn hangs_since(self, earlier: Self) -> bool {
        self.0.into_iter().zip(earlier.0).any(|(now, earlier)| now.is_some() && now == earlier)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_call_hangs_while_calls_of_other_kinds_return() {
        let calls = DiskCalls::default();
        assert!(!calls.progress().hangs_since(calls.progress()), "idle");
        let earlier = calls.syncs.count(|| {
            let earlier = calls.progress();
            calls.writes.count(|| ());
            assert!(calls.progress().hangs_since(earlier));
            earlier
        });
        calls.syncs.count(|| assert!(!calls.progress().hangs_since(earlier), "busy"));
    }
}
