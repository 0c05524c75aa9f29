//! Retention of a partition's log, beside its readers and its writer: files are looked at and renamed without the partition's
//! lock, on the disk pool.

use std::ops::Range;

use odradek_broker_storage::{DeferredDelete, LogView};
use odradek_common::remote::RemoteHead;

use super::*;

/// Segments that are taken away in one piece of work. Other work on the log waits for it.
const SEGMENTS_AT_ONCE: usize = 32;

impl Partition {
    /// Makes damaged indexes anew, then moves the log's start past some of the segments that retention no longer keeps, and returns it.
    /// `None`: there are none. The local retention of a tiered partition stops at `stored_end`. Before they go,
    /// `note_empty` gets their last offsets without records.
    pub fn expire(&self, now: Timestamp, stored_end: Offset, note_empty: impl FnOnce(Range<Offset>)) -> Option<Offset> {
        self.rebuild_damaged_indexes()?;

        let (view, limits) = {
            let inner = self.inner.lock();
            (inner.log.as_ref()?.view(), inner.retention_limits(stored_end))
        };
        let count = self.settle(&view, view.count_old(limits, now, SEGMENTS_AT_ONCE))?;
        if count == 0 {
            return None;
        }
        // A segment that cannot be read must not hold retention up. All its offsets then count as records.
        if let Ok(offsets) = view.trailing_without_records(count)
            && !offsets.is_empty()
        {
            note_empty(offsets);
        }
        // Tiering may have been switched on or off meanwhile, and then other segments are the only copies.
        let expire = |log: &mut Log, current| {
            Ok((current == limits && log.expire(&view, count, now)? > 0).then(|| log.log_start()))
        };
        self.with_log_and(|inner| inner.retention_limits(stored_end), expire).flatten()
    }

    /// Drops some of the segments before `start`, which is stored. `None`: there are none.
    pub fn remove_expired(&self, start: Offset, now: Timestamp) -> Option<DeferredDelete> {
        let view = self.view()?;
        let count = view.count_before(start).min(SEGMENTS_AT_ONCE);
        let mut removal = self.with_log(|log| log.begin_removal(&view, count, now)).flatten()?;
        let result = removal.run();
        self.with_log(|log| {
            let deferred = log.complete_removal(removal);
            Ok(result.map(|()| deferred)?)
        })
    }

    pub fn is_tiered(&self) -> bool {
        self.inner.lock().config.tiering.is_some()
    }

    /// The next records that local retention would drop if the store has what the head says.
    pub fn evictable(&self, now: Timestamp) -> Option<(RemoteHead, Range<Offset>)> {
        let (view, limits, head) = {
            let inner = self.inner.lock();
            let head = *inner.head()?;
            if head.is_empty() || !inner.config.tiering?.copies {
                return None;
            }
            (inner.log.as_ref()?.view(), inner.retention_limits(head.end), head)
        };
        let offsets = view.offsets_of_first(view.count_old(limits, now, SEGMENTS_AT_ONCE).ok()?);
        let offsets = offsets.start.max(head.start)..offsets.end;
        (!offsets.is_empty()).then_some((head, offsets))
    }

    /// `None`: the log is not open, or has failed.
    pub fn rebuild_damaged_indexes(&self) -> Option<()> {
        if self.is_reindexing.swap(true, Ordering::Acquire) {
            return Some(());
        }
        let rebuilt = self.reindex();
        self.is_reindexing.store(false, Ordering::Release);
        rebuilt
    }

    fn reindex(&self) -> Option<()> {
        let view = self.view()?;
        for number in view.damaged_indexes() {
            if let Some(reindexed) = self.settle(&view, view.reindex(number))? {
                self.with_log(|log| log.adopt_indexes(&view, reindexed))?;
            }
        }
        Some(())
    }

    pub fn view(&self) -> Option<LogView> {
        self.inner.lock().log.as_ref().map(Log::view)
    }

    /// Passes on a result from a view of the log. An error counts only if the log is still as it was viewed.
    fn settle<T>(&self, view: &LogView, found: Result<T, LogError>) -> Option<T> {
        match found {
            Ok(found) => Some(found),
            Err(error) => self.with_log(|log| if log.explains(view) { Err(error) } else { Ok(None) }).flatten(),
        }
    }
}
