//! Losses that any part of the broker has found, until `ledger` reports them.

use odradek_metadata::losses::{LOSSES_MAX, Loss};
use parking_lot::Mutex;

/// Findings that wait for their report. More than the ledger holds would only be counted there.
#[derive(Debug, Default)]
pub struct PendingLosses(Mutex<Vec<Loss>>);

impl PendingLosses {
    pub fn add(&self, loss: Loss) {
        let mut pending = self.0.lock();
        if pending.len() < LOSSES_MAX && !pending.contains(&loss) {
            pending.push(loss);
        }
    }

    pub fn take(&self) -> Vec<Loss> {
        std::mem::take(&mut *self.0.lock())
    }
}
