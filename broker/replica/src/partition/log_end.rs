//! Changes of the log's end without the partition's lock: a large batch is written behind it, or a follower cuts it.
//!
//! Reads go on meanwhile. Every other change of the log's end waits in [`Partition::lock_end`]. Threads that serve
//! others wait there for a leader's large batches only, and avoid that too (`large_appends`).

use super::*;

/// The change under way.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) enum LogEnd {
    #[default]
    Free,
    /// A large batch is written behind it.
    Written,
    /// A follower cuts a copy of the log, which then replaces it. The files are those of the copy already, so the end
    /// that the log states is not valid.
    Cut {
        /// Metadata has changed meanwhile, and must be applied after the cut.
        has_new_metadata: bool,
    },
}

impl PartitionState {
    pub(super) fn is_being_cut(&self) -> bool {
        matches!(self.end, LogEnd::Cut { .. })
    }
}

impl Partition {
    /// As [`Partition::lock`], once no other change of the log's end is under way.
    pub(super) fn lock_end(&self) -> StateGuard<'_> {
        self.wait_for_end(self.inner.lock())
    }

    /// As [`Partition::lock_end`], to append as the leader. It does not wait if the append will be refused.
    pub(super) fn lock_end_as_leader(&self) -> StateGuard<'_> {
        self.check_files();
        let inner = self.inner.lock();
        if matches!(inner.role, Role::Leader(_)) && !inner.is_mirrored() { self.wait_for_end(inner) } else { inner }
    }

    fn wait_for_end<'a>(&self, mut inner: StateGuard<'a>) -> StateGuard<'a> {
        inner.wait_while(&self.end_is_free, |inner| inner.end != LogEnd::Free);
        inner
    }

    /// Ends the change, and returns which one it was.
    pub(super) fn free_end(&self, inner: &mut PartitionState) -> LogEnd {
        self.end_is_free.notify_all();
        std::mem::take(&mut inner.end)
    }
}
