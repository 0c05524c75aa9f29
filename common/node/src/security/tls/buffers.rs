//! The large buffers in which records are received and sealed.
//!
//! A connection borrows one from its thread for a call, and keeps it only while much data waits in it. An idle connection so
//! holds none, and a busy thread reuses memory that is in the processor's cache.

use std::cell::RefCell;
use std::ops::Range;

use odradek_tls::{BATCH_BYTES, BATCH_OVERHEAD_BYTES};

const LARGE_BYTES: usize = BATCH_BYTES + BATCH_OVERHEAD_BYTES;

/// Up to this many waiting bytes move to memory of their own size. An incomplete record is always smaller.
const SMALL_BYTES_MAX: usize = 20 * 1024;

/// The large buffers that a thread keeps.
const SPARES_MAX: usize = 4;

thread_local! {
    static SPARES: RefCell<Vec<Vec<u8>>> = const { RefCell::new(Vec::new()) };
}

/// Bytes that wait, in a large buffer or in one of their own size. Bytes outside `waiting` may stem from another connection.
#[derive(Default)]
pub(super) struct RecordBuffer {
    bytes: Vec<u8>,
    /// Invariant: a range of `bytes`.
    waiting: Range<usize>,
}

impl RecordBuffer {
    pub fn of(bytes: Vec<u8>) -> Self {
        Self { waiting: 0..bytes.len(), bytes }
    }

    pub fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    pub fn waiting(&mut self) -> &mut [u8] {
        &mut self.bytes[self.waiting.clone()]
    }

    pub fn consume(&mut self, len: usize) {
        self.waiting.start = self.waiting.end.min(self.waiting.start + len);
    }

    /// Moves the waiting bytes, which are less than a record, to the start of a large buffer. Returns the room behind them.
    pub fn room(&mut self) -> &mut [u8] {
        let len = self.waiting.len();
        if self.bytes.len() == LARGE_BYTES {
            self.bytes.copy_within(self.waiting.clone(), 0);
        } else {
            let mut large = SPARES.with_borrow_mut(Vec::pop).unwrap_or_else(|| vec![0; LARGE_BYTES]);
            large[..len].copy_from_slice(self.waiting());
            self.bytes = large;
        }
        self.waiting = 0..len;
        &mut self.bytes[len..]
    }

    /// Adds the first `len` bytes of the room to the waiting ones.
    pub fn extend(&mut self, len: usize) {
        self.waiting.end = self.bytes.len().min(self.waiting.end + len);
    }

    /// Frees the memory that the waiting bytes do not justify.
    pub fn shrink(&mut self) {
        let is_large = self.bytes.len() == LARGE_BYTES;
        if !self.is_empty() && (!is_large || self.waiting.len() > SMALL_BYTES_MAX) {
            return;
        }
        let small = Self::of(self.waiting().to_vec());
        let freed = std::mem::replace(self, small).bytes;
        if is_large {
            SPARES.with_borrow_mut(|spares| spares.extend((spares.len() < SPARES_MAX).then_some(freed)));
        }
    }
}
