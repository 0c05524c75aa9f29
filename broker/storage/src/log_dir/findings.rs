//! What the logs of a directory have found, until the broker acts on it: tails for the ledger, failed logs, and places that may be damaged.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};

use odradek_common::{Offset, TopicPartition};
use parking_lot::Mutex;

use crate::names::parse_partition;

/// Further ones are dropped. Whoever has met their faults meets them again.
const SUSPICIONS_MAX: usize = 100_000;

#[derive(Default)]
pub struct LogFindings {
    has_new_tail: AtomicBool,
    has_ended_log: AtomicBool,
    suspicions: Mutex<BTreeSet<(TopicPartition, Offset)>>,
    on_suspicion: OnceLock<Box<dyn Fn() + Send + Sync>>,
}

impl LogFindings {
    pub(crate) fn note_tail(&self) {
        self.has_new_tail.store(true, Ordering::Relaxed);
    }

    /// Whether a log has kept a tail since the last call.
    pub fn take_new_tail(&self) -> bool {
        self.has_new_tail.swap(false, Ordering::Relaxed)
    }

    pub(crate) fn note_ended_log(&self) {
        self.has_ended_log.store(true, Ordering::Release);
    }

    /// Whether a log has ended by itself since the last call.
    pub fn take_ended_log(&self) -> bool {
        self.has_ended_log.swap(false, Ordering::Acquire)
    }

    /// Sets a hook that is called with each suspicion, possibly under a partition's lock. Later hooks are ignored.
    pub fn on_suspicion(&self, hook: impl Fn() + Send + Sync + 'static) {
        let _ = self.on_suspicion.set(Box::new(hook));
    }

    /// Somebody has met a fault at this offset of the log in `dir`.
    pub(crate) fn suspect(&self, dir: &Path, offset: Offset) {
        let Some(partition) = dir.file_name().and_then(|name| parse_partition(name.to_str()?)) else { return };
        let mut suspicions = self.suspicions.lock();
        if suspicions.len() < SUSPICIONS_MAX {
            suspicions.insert((partition, offset));
        }
        drop(suspicions);
        if let Some(hook) = self.on_suspicion.get() {
            hook();
        }
    }

    /// The places that were suspected since the last call.
    pub fn take_suspicions(&self) -> BTreeSet<(TopicPartition, Offset)> {
        std::mem::take(&mut self.suspicions.lock())
    }
}
