//! The pauses between heartbeats.
//!
//! The controller notices a frozen broker only when a heartbeat is late, so short pauses make a failover short. They are worth their
//! cost only while records are replicated: an idle broker keeps nobody waiting, and one without replicas has no successor.

use std::time::Duration;

use odradek_broker_core::peer_silence::PeerSilence;

/// The pauses of an idle broker, of a busy one, and of one that reports a silent peer. `broker.heartbeat.interval.ms` may shorten
/// them. The controller counts a report only if it is repeated within 250 ms.
const IDLE_INTERVAL: Duration = Duration::from_millis(500);
const BUSY_INTERVAL: Duration = Duration::from_millis(200);
const WITNESS_INTERVAL: Duration = Duration::from_millis(100);

/// The least pause before a heartbeat that reports a change: a new metadata offset, a shutdown, a log directory.
pub(super) const INTERVAL_MIN: Duration = Duration::from_millis(50);

/// See the module.
#[derive(Clone, Copy, Debug)]
pub struct HeartbeatPace {
    configured: Duration,
    /// The least pause before a heartbeat that reports a change.
    pub(super) after_change: Duration,
}

impl HeartbeatPace {
    /// `is_prompt`: changes are reported at once, because the controller serves only the few brokers of this process.
    pub fn new(configured: Duration, is_prompt: bool) -> Self {
        Self { configured, after_change: if is_prompt { Duration::ZERO } else { INTERVAL_MIN } }
    }

    /// A broker that stops learns only by a heartbeat that it may.
    pub(super) fn interval(&self, peers: &PeerSilence, is_stopping: bool) -> Duration {
        let interval = if !peers.silent.is_empty() {
            WITNESS_INTERVAL
        } else if peers.is_busy || is_stopping {
            BUSY_INTERVAL
        } else {
            IDLE_INTERVAL
        };
        interval.min(self.configured)
    }
}

#[cfg(test)]
mod tests {
    use odradek_common::{BrokerEpoch, BrokerId};

    use super::*;

    #[test]
    fn heartbeats_are_frequent_only_while_someone_would_wait() {
        let millis = |configured, peers: &PeerSilence| {
            HeartbeatPace::new(Duration::from_millis(configured), false).interval(peers, false).as_millis()
        };
        let idle = PeerSilence::default();
        let busy = PeerSilence { is_busy: true, ..idle.clone() };
        let witness = PeerSilence { silent: vec![(BrokerId(1), BrokerEpoch(1))], ..idle.clone() };
        assert_eq!([&idle, &busy, &witness].map(|peers| millis(2_000, peers)), [500, 200, 100]);
        assert_eq!([&idle, &busy, &witness].map(|peers| millis(150, peers)), [150, 150, 100]);
    }
}
