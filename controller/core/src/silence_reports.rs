//! Fast failure detection from brokers' reports of unresponsive peers.
//!
//! A late heartbeat alone proves little, because this controller or its network link may be at fault. An overdue fetch
//! alone proves little either, because a disk may be slow on either side. A broker that shows both signs is frozen or
//! partitioned, and is fenced without waiting for the full heartbeat timeout, unless it is the last member of an ISR.
//!
//! Each heartbeat announces when the next one is due, and lists the peers whose replication is overdue. The danger is
//! to fence a healthy broker because this controller or the reporting broker was itself paused. A report therefore
//! counts only if it is repeated without a break, and a repetition arrives after the peer's deadline. This controller
//! has then read all heartbeats up to that deadline, and the reporting broker has run long enough to read what it had
//! received. After a pause of either, the series of reports starts over.

use std::collections::BTreeMap;
use std::time::Duration;

use odradek_common::time::Instant;
use odradek_common::{BrokerEpoch, BrokerId};

/// The longest allowed gap in a series of reports, which brokers repeat every 100 ms. A longer gap means that the
/// reporting broker or this controller was paused.
pub(crate) const REPORT_GAP_MAX: Duration = Duration::from_millis(250);
/// The minimum duration of a series of reports. Heartbeats that arrive closer together may have been queued, with the
/// accused peer's own heartbeat still waiting after them.
const SERIES_DURATION_MIN: Duration = Duration::from_millis(50);
/// How long a late heartbeat keeps extending its broker's deadline.
const DELAY_MEMORY: Duration = Duration::from_secs(30);

/// The peers that one broker reports as silent.
#[derive(Clone, Debug, Default)]
pub(crate) struct SilenceReports {
    /// For each reported peer, when the current unbroken series of reports began.
    since: BTreeMap<(BrokerId, BrokerEpoch), Instant>,
    latest: Instant,
}

impl SilenceReports {
    /// Records the unresponsive peers listed in a heartbeat. Returns those that have been reported without a break for
    /// at least `SERIES_DURATION_MIN`, each with the duration of its series of reports.
    pub(crate) fn record(
        &mut self,
        peers: impl Iterator<Item = (BrokerId, BrokerEpoch)>,
        now: Instant,
    ) -> Vec<(BrokerId, Duration)> {
        if now.saturating_since(self.latest) > REPORT_GAP_MAX {
            self.since.clear();
        }
        self.latest = now;
        self.since = peers.map(|peer| (peer, self.since.get(&peer).copied().unwrap_or(now))).collect();
        let series = self.since.iter().map(|((id, _), since)| (*id, now.saturating_since(*since)));
        series.filter(|(_, duration)| *duration >= SERIES_DURATION_MIN).collect()
    }

    /// Ends the series of reports about `peer`.
    pub(crate) fn forget(&mut self, peer: BrokerId) {
        self.since.retain(|(id, _), _| *id != peer);
    }

    /// Returns the peers that are still being reported, each with the duration of its series of reports.
    pub(crate) fn current(&self, now: Instant) -> impl Iterator<Item = (BrokerId, Duration)> {
        let series = (now.saturating_since(self.latest) <= REPORT_GAP_MAX).then_some(&self.since);
        series.into_iter().flatten().map(move |((id, _), since)| (*id, now.saturating_since(*since)))
    }
}

/// Tracks how late a broker's heartbeats arrive compared with the intervals that it announces.
#[derive(Clone, Debug, Default)]
pub(crate) struct HeartbeatPunctuality {
    /// The maximum interval that the last heartbeat announced. Brokers of older releases announce none.
    announced_interval: Option<Duration>,
    /// The longest recent delay of a heartbeat, and when it occurred.
    delay: (Duration, Instant),
}

impl HeartbeatPunctuality {
    /// Records a heartbeat that arrived `silence` after the previous one, and that announces the next within `pause`.
    pub(crate) fn record(&mut self, silence: Duration, pause: Option<Duration>, delay_min: Duration, now: Instant) {
        let delay = self.announced_interval.map_or(Duration::ZERO, |stated| silence.saturating_sub(stated));
        // A delay beyond the deadline was an outage, and says nothing about the broker's usual load.
        if delay > self.recent_delay(now) && self.silence_max(delay_min, now).is_some_and(|limit| silence < limit) {
            self.delay = (delay, now);
        }
        self.announced_interval = pause;
    }

    /// Returns how long the broker must have been silent before another broker's report suffices to fence it: the
    /// announced interval plus `delay_min`, or plus twice its longest recent delay if that is more. Returns `None` if
    /// it announces no interval.
    pub(crate) fn silence_max(&self, delay_min: Duration, now: Instant) -> Option<Duration> {
        Some(self.announced_interval?.saturating_add(delay_min.max(self.recent_delay(now).saturating_mul(2))))
    }

    fn recent_delay(&self, now: Instant) -> Duration {
        let (delay, at) = self.delay;
        if now.saturating_since(at) < DELAY_MEMORY { delay } else { Duration::ZERO }
    }
}
