//! The usage that a connection has not yet recorded in its bucket, which many connections may share.
//!
//! Each time a connection records its usage, it receives an allowance: its share of half of what the bucket has left, and of at most
//! [`ALLOWANCE_LASTS`] of the quota. Usage within the allowance goes on the connection's *tab*, without the bucket's lock.
//! A bucket at its limit grants nothing, so the pauses of a throttled client are Kafka's.

use std::sync::Arc;
use std::time::Duration;

use odradek_common::quota::{QuotaWindows, SampledRate};
use odradek_common::time::Instant;
use parking_lot::Mutex;

const ALLOWANCE_LASTS: Duration = Duration::from_millis(100);

/// The tab of one connection. Locked after its bucket.
#[derive(Default)]
pub(super) struct UsageTab(Mutex<TabState>);

#[derive(Default)]
struct TabState {
    unrecorded: f64,
    /// Invariant: at least `unrecorded`, or 0.
    allowance: f64,
    until: Instant,
}

impl UsageTab {
    /// Returns `false`, and adds nothing, if the amount exceeds the allowance.
    pub fn try_add(&self, amount: f64, now: Instant) -> bool {
        let mut tab = self.0.lock();
        let is_allowed = now < tab.until && tab.unrecorded + amount < tab.allowance;
        if is_allowed {
            tab.unrecorded += amount;
        }
        is_allowed
    }

    /// Records the usage, and ends the allowance. Usage from before all windows is forgotten, as the bucket would have forgotten it.
    fn settle(&self, rate: &mut SampledRate, windows: QuotaWindows, now: Instant) {
        let tab = std::mem::take(&mut *self.0.lock());
        if tab.unrecorded > 0.0 && now.saturating_since(tab.until) < windows.span() {
            rate.record(tab.unrecorded, now);
        }
    }
}

/// The tabs of one bucket.
pub(super) struct BucketTabs {
    windows: QuotaWindows,
    open: Vec<Arc<UsageTab>>,
    /// The sum of the tabs that were closed since the last settlement.
    closed: UsageTab,
}

impl BucketTabs {
    pub fn new(windows: QuotaWindows) -> Self {
        Self { windows, open: Vec::new(), closed: UsageTab::default() }
    }

    pub fn open(&mut self) -> Arc<UsageTab> {
        let tab = Arc::<UsageTab>::default();
        self.open.push(tab.clone());
        tab
    }

    pub fn close(&mut self, tab: &Arc<UsageTab>) {
        if let Some(place) = self.open.iter().position(|open| Arc::ptr_eq(open, tab)) {
            self.open.swap_remove(place);
        }
        let tab = tab.0.lock();
        let closed = self.closed.0.get_mut();
        closed.unrecorded += tab.unrecorded;
        closed.until = closed.until.max(tab.until);
    }

    /// Records one tab, and those that are closed.
    pub fn settle(&self, tab: &UsageTab, rate: &mut SampledRate, now: Instant) {
        self.closed.settle(rate, self.windows, now);
        tab.settle(rate, self.windows, now);
    }

    pub fn settle_all(&self, rate: &mut SampledRate, now: Instant) {
        self.closed.settle(rate, self.windows, now);
        self.open.iter().for_each(|tab| tab.settle(rate, self.windows, now));
    }

    /// Gives a settled tab its next allowance.
    pub fn grant(&self, tab: &UsageTab, rate: &mut SampledRate, per_second: f64, now: Instant) {
        let left = (per_second - rate.rate(now)) * self.windows.span_min().as_secs_f64();
        let of_all = (left / 2.0).min(per_second * ALLOWANCE_LASTS.as_secs_f64());
        let mut tab = tab.0.lock();
        tab.allowance = of_all.max(0.0) / self.open.len() as f64;
        tab.until = now + ALLOWANCE_LASTS;
    }
}
