//! What the logs of a directory have found of lost records, until the broker reports it to the controllers.

use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};

use odradek_common::{Offset, TopicPartition};
use parking_lot::Mutex;

#[derive(Debug, Default)]
pub struct LossFindings {
    has_new_tail: AtomicBool,
    /// Bounded by the number of segments: each is noted once.
    skipped: Mutex<Vec<(TopicPartition, Range<Offset>)>>,
}

impl LossFindings {
    pub(crate) fn note_tail(&self) {
        self.has_new_tail.store(true, Ordering::Relaxed);
    }

    /// Whether a log has kept a tail since the last call.
    pub fn take_new_tail(&self) -> bool {
        self.has_new_tail.swap(false, Ordering::Relaxed)
    }

    pub(crate) fn note_skipped(&self, partition: TopicPartition, offsets: Range<Offset>) {
        self.skipped.lock().push((partition, offsets));
    }

    /// The offsets that readers have skipped since the last call, because they cannot be read.
    pub fn take_skipped(&self) -> Vec<(TopicPartition, Range<Offset>)> {
        std::mem::take(&mut self.skipped.lock())
    }
}
