//! Steady write-back, which writes each fixed-size piece of a log's file to the disk soon after it is full.
//!
//! Otherwise the kernel would collect gigabytes of dirty pages and write them in a burst. Every fsync on that disk
//! waits for such a burst, including that of a controller during a leader election. Here, one piece is written at a
//! time, and the disk's write cache is flushed after it. Without that flush, the burst would only move into the disk's
//! cache, and the next fsync would have to drain it.
//!
//! This makes no record durable and moves no recovery point, because file sizes and extents are left to the next fsync.

use std::collections::VecDeque;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock, Weak};

use odradek_common::fs::{File, WRITE_BACK_BYTES};
use parking_lot::Mutex;

/// The most pieces that wait for write-back. Further ones are left to the kernel, whose limit on dirty pages is usually
/// reached first.
const PIECES_MAX: usize = 16 * 1024;

type DueHook = Box<dyn Fn() + Send + Sync>;

/// The completely written pieces of a log directory's files that await write-back, oldest first.
#[derive(Default)]
pub struct WriteBackQueue {
    pieces: Mutex<VecDeque<FullPiece>>,
    on_due: OnceLock<DueHook>,
}

pub(crate) struct FullPiece {
    /// The file. The reference is weak, so that the queue keeps no deleted file open. A closed file is skipped.
    pub file: Weak<dyn File>,
    pub path: PathBuf,
    pub offset: u64,
}

impl WriteBackQueue {
    /// Enables the queue, and sets the callback that runs when it becomes non-empty. The callback runs on the writer's
    /// thread, possibly under a partition lock. Only the first callback that is set is used.
    pub fn on_due(&self, hook: impl Fn() + Send + Sync + 'static) {
        let _ = self.on_due.set(Box::new(hook));
    }

    /// Queues the pieces that a write has completed. A piece is queued once the first byte of the next one is written.
    /// All other writes touch no shared state.
    pub(crate) fn queue_completed_pieces(&self, file: &Arc<dyn File>, path: &Path, written: Range<u64>) {
        let piece_before = |position: u64| position.saturating_sub(1) / WRITE_BACK_BYTES;
        for number in piece_before(written.start)..piece_before(written.end) {
            let Some(on_due) = self.on_due.get() else { return };
            let piece =
                FullPiece { file: Arc::downgrade(file), path: path.to_owned(), offset: number * WRITE_BACK_BYTES };
            let mut pieces = self.pieces.lock();
            let was_empty = pieces.is_empty();
            if pieces.len() < PIECES_MAX {
                pieces.push_back(piece);
            }
            drop(pieces);
            if was_empty {
                on_due();
            }
        }
    }

    pub(crate) fn pop(&self) -> Option<FullPiece> {
        self.pieces.lock().pop_front()
    }
}
