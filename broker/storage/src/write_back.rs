//! Steady write-back: each piece of a log's file goes to the disk soon after it is full.
//!
//! The kernel would collect gigabytes and write them in a burst. Every sync on that disk waits for such a burst, also that of a
//! controller which elects a leader. Here one piece is under way at a time, and the disk's own cache is flushed after it. Without
//! that flush the burst would only move into the disk's cache, and the next sync would have to empty it.
//!
//! This makes no record durable and moves no recovery point: sizes and extents of files are left to the next sync.

use std::collections::VecDeque;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock, Weak};

use odradek_common::fs::{File, WRITE_BACK_BYTES};
use parking_lot::Mutex;

/// Further pieces are left to the kernel. Its limit of dirty pages is usually reached first.
const PIECES_MAX: usize = 16 * 1024;

type DueHook = Box<dyn Fn() + Send + Sync>;

/// The full pieces of one log directory, oldest first.
#[derive(Default)]
pub struct WriteBackQueue {
    pieces: Mutex<VecDeque<FullPiece>>,
    on_due: OnceLock<DueHook>,
}

pub(crate) struct FullPiece {
    /// Weak, so that a deleted file is neither kept nor written.
    pub file: Weak<dyn File>,
    pub path: PathBuf,
    pub offset: u64,
}

impl WriteBackQueue {
    /// Starts to collect pieces. The hook is called when a piece enters the empty queue, on the writer's thread and possibly
    /// under a partition's lock. Later hooks are ignored.
    pub fn on_due(&self, hook: impl Fn() + Send + Sync + 'static) {
        let _ = self.on_due.set(Box::new(hook));
    }

    /// Queues a piece when the first byte of the next one is written, because its own last bytes may be padding. Other writes touch
    /// no shared state.
    pub(crate) fn note(&self, file: &Arc<dyn File>, path: &Path, written: Range<u64>) {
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
