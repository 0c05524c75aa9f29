//! How a partition takes part in rounds of flushes: in one at most, as two syncs of a log at a time could not tell which records
//! are on disk, nor which of them has seen a failure.

use parking_lot::Mutex;
use tokio::sync::oneshot;

/// Ends the wait for a flush. Dropped without a word when the broker stops or the log is gone.
pub type FlushWaiter = oneshot::Sender<()>;

#[derive(Debug, Default)]
pub struct FlushState(Mutex<Flushing>);

#[derive(Debug, Default)]
struct Flushing {
    phase: FlushPhase,
    /// They wait for a round that begins after they asked.
    waiting: Vec<FlushWaiter>,
    has_timer: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
enum FlushPhase {
    #[default]
    Idle,
    /// In the next round.
    Queued,
    /// In the round that runs.
    Syncing,
    /// In the round that runs, and wanted in the next one.
    SyncingAndQueued,
}

impl FlushState {
    /// Asks for a flush. Whether the caller is to put the partition into a round.
    pub fn request(&self, waiter: Option<FlushWaiter>) -> bool {
        let mut flushing = self.0.lock();
        flushing.waiting.extend(waiter);
        let before = flushing.phase;
        flushing.phase = match before {
            FlushPhase::Idle | FlushPhase::Queued => FlushPhase::Queued,
            FlushPhase::Syncing | FlushPhase::SyncingAndQueued => FlushPhase::SyncingAndQueued,
        };
        before == FlushPhase::Idle
    }

    /// The round has begun. Returns its waiters: later ones wait for the next round.
    pub fn begin(&self) -> Vec<FlushWaiter> {
        let mut flushing = self.0.lock();
        flushing.phase = FlushPhase::Syncing;
        std::mem::take(&mut flushing.waiting)
    }

    /// The round is over. Whether the caller is to put the partition into the next one.
    pub fn end(&self) -> bool {
        let mut flushing = self.0.lock();
        let again = flushing.phase == FlushPhase::SyncingAndQueued;
        flushing.phase = if again { FlushPhase::Queued } else { FlushPhase::Idle };
        again
    }

    /// There are no rounds any more.
    pub fn give_up(&self) {
        *self.0.lock() = Flushing::default();
    }

    /// Whether the caller is to set the timer.
    pub fn arm(&self) -> bool {
        !std::mem::replace(&mut self.0.lock().has_timer, true)
    }

    pub fn disarm(&self) {
        self.0.lock().has_timer = false;
    }
}
