//! Brokers as witnesses of each other's silence.
//!
//! A late heartbeat alone proves little: the link to this controller may be at fault, or this controller itself. An overdue fetch
//! alone proves little, too: a disk may be slow on either side. A broker that misses both is frozen or cut off, and is fenced
//! without the long wait that silence alone needs.
//!
//! Each heartbeat states when the next one follows, and names the peers whose replication is overdue. A report counts only if
//! the witness repeats it without a break, and the repetition arrives after the peer's limit. This controller has then read
//! heartbeats up to that limit, and the witness has run long enough to read what had arrived. After a pause of either, the
//! reports start over.

use std::collections::BTreeMap;
use std::time::Duration;

use odradek_common::time::Instant;
use odradek_common::{BrokerEpoch, BrokerId};

/// A witness repeats its report every 100 ms. A longer break than this is a pause of the witness or of this controller.
const BREAK_MAX: Duration = Duration::from_millis(250);
/// Heartbeats that arrive closer together than this may have been queued, with the peer's own behind them.
const REPETITION_MIN: Duration = Duration::from_millis(50);
/// For this long, a late heartbeat raises its broker's limit.
const DELAY_REMEMBERED: Duration = Duration::from_secs(30);

/// The peers that one broker reports as silent.
#[derive(Clone, Debug, Default)]
pub(crate) struct WitnessReports {
    /// The start of each unbroken series of reports.
    since: BTreeMap<(BrokerId, BrokerEpoch), Instant>,
    latest: Instant,
}

impl WitnessReports {
    /// Notes a heartbeat's peers. Returns those that it repeats, each with the duration of its series.
    pub(crate) fn note(
        &mut self,
        peers: impl Iterator<Item = (BrokerId, BrokerEpoch)>,
        now: Instant,
    ) -> Vec<(BrokerId, Duration)> {
        if now.saturating_since(self.latest) > BREAK_MAX {
            self.since.clear();
        }
        self.latest = now;
        self.since = peers.map(|peer| (peer, self.since.get(&peer).copied().unwrap_or(now))).collect();
        let series = self.since.iter().map(|((id, _), since)| (*id, now.saturating_since(*since)));
        series.filter(|(_, duration)| *duration >= REPETITION_MIN).collect()
    }
}

/// How well a broker keeps the times that it states for its heartbeats.
#[derive(Clone, Debug, Default)]
pub(crate) struct HeartbeatPunctuality {
    /// The longest pause after the last heartbeat. Brokers of released versions state none.
    pause: Option<Duration>,
    /// The longest recent delay, and its time.
    delay: (Duration, Instant),
}

impl HeartbeatPunctuality {
    /// Notes a heartbeat that has ended a silence, and the pause that it states.
    pub(crate) fn note(&mut self, silence: Duration, pause: Option<Duration>, delay_min: Duration, now: Instant) {
        let delay = self.pause.map_or(Duration::ZERO, |stated| silence.saturating_sub(stated));
        // A delay beyond the limit was an outage, which says nothing about the usual load.
        if delay > self.recent_delay(now) && self.silence_max(delay_min, now).is_some_and(|limit| silence < limit) {
            self.delay = (delay, now);
        }
        self.pause = pause;
    }

    /// The silence after which a witness suffices. A broker on a loaded machine gets twice its longest recent delay.
    pub(crate) fn silence_max(&self, delay_min: Duration, now: Instant) -> Option<Duration> {
        Some(self.pause?.saturating_add(delay_min.max(self.recent_delay(now).saturating_mul(2))))
    }

    fn recent_delay(&self, now: Instant) -> Duration {
        let (delay, at) = self.delay;
        if now.saturating_since(at) < DELAY_REMEMBERED { delay } else { Duration::ZERO }
    }
}
