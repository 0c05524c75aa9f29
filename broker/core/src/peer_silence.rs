//! Which other brokers are overdue in their replication with this one.
//!
//! A leader answers a fetch within the wait that the fetch names, even without records, and its follower then sends the next one.
//! Each connection of the replication therefore has a time by which its peer must be heard again, without any message for that
//! purpose. A peer is silent if it is overdue on all its connections. The heartbeats report it, and the controller decides.

use std::collections::BTreeMap;
use std::time::Duration;

use odradek_common::time::Instant;
use odradek_common::{BrokerEpoch, BrokerId};

/// The time for the network and for the peer's work, beyond the wait of a fetch.
const MARGIN: Duration = Duration::from_millis(100);
/// A far peer is late for every fetch that waits in full. The margin grows by that delay, up to this time.
const USUAL_DELAY_MAX: Duration = Duration::from_secs(1);
/// A peer is reported for at most this long. The controller's own limits have passed by then, or it hears the peer.
const REPORTED_MAX: Duration = Duration::from_secs(5);
/// A fetch that ends earlier than its wait by this much was ended by records, not by an inexact timer.
const EARLY_MIN: Duration = Duration::from_millis(50);
/// The replication counts as busy for this long after such a fetch.
const BUSY_FOR: Duration = Duration::from_secs(5);

/// One life of another broker.
pub type PeerId = (BrokerId, BrokerEpoch);

/// The state of one connection on which this broker fetches, or is fetched from.
#[derive(Clone, Copy, Debug, Default)]
pub struct FetchRhythm {
    /// The end of the latest fetch's wait.
    due: Instant,
    /// False while the next step is this broker's own.
    is_awaited: bool,
    busy_until: Instant,
    /// By how much the last two fetches that came after `due` were late. One alone may have been a pause.
    delays: [Duration; 2],
}

impl FetchRhythm {
    /// A fetch with this longest wait was sent or received.
    pub fn on_fetch(&mut self, wait_max: Duration, now: Instant) {
        if now + EARLY_MIN < self.due {
            self.busy_until = now + BUSY_FOR;
        }
        if now > self.due && self.due != Instant::default() {
            self.delays = [self.delays[1], now.saturating_since(self.due).min(USUAL_DELAY_MAX)];
        }
        self.due = now + wait_max;
        self.is_awaited = true;
    }

    /// This broker's fetch has ended. The time in which it applies the response is no silence of the leader.
    pub fn on_response(&mut self) {
        self.is_awaited = false;
    }

    /// Whether the peer is overdue for so long that it is no longer reported.
    pub fn is_expired(&self, now: Instant) -> bool {
        now >= self.overdue_at() + REPORTED_MAX
    }

    fn overdue_at(&self) -> Instant {
        self.due + self.delays[0].min(self.delays[1]) + MARGIN
    }
}

/// The result of a look at all connections.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PeerSilence {
    pub silent: Vec<PeerId>,
    /// Records were replicated lately, so producers would wait for this broker.
    pub is_busy: bool,
    /// The earliest time at which another peer can become silent.
    pub next_overdue: Option<Instant>,
}

impl PeerSilence {
    pub fn of(connections: impl Iterator<Item = (PeerId, FetchRhythm)>, now: Instant) -> Self {
        let mut found = Self::default();
        let mut overdue_at = BTreeMap::new();
        for (peer, rhythm) in connections {
            found.is_busy |= now < rhythm.busy_until;
            if rhythm.is_awaited {
                let latest: &mut Instant = overdue_at.entry(peer).or_default();
                *latest = rhythm.overdue_at().max(*latest);
            }
        }
        found.next_overdue = overdue_at.values().copied().filter(|at| now < *at).min();
        overdue_at.retain(|_, at| (*at..*at + REPORTED_MAX).contains(&now));
        found.silent = overdue_at.into_keys().collect();
        found
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PEER: PeerId = (BrokerId(1), BrokerEpoch(7));

    fn at(millis: u64) -> Instant {
        Instant(0) + Duration::from_millis(millis)
    }

    fn fetched(times: &[u64]) -> FetchRhythm {
        let mut rhythm = FetchRhythm::default();
        times.iter().for_each(|time| rhythm.on_fetch(Duration::from_millis(500), at(*time)));
        rhythm
    }

    fn look(rhythms: &[FetchRhythm], millis: u64) -> PeerSilence {
        PeerSilence::of(rhythms.iter().map(|rhythm| (PEER, *rhythm)), at(millis))
    }

    #[test]
    fn a_long_poll_is_no_silence_until_its_wait_is_over() {
        let quiet = [fetched(&[0, 501])];
        assert_eq!(look(&quiet, 1_100), PeerSilence { next_overdue: Some(at(1_101)), ..PeerSilence::default() });
        assert_eq!(look(&quiet, 1_101), PeerSilence { silent: vec![PEER], ..PeerSilence::default() });
        assert_eq!(look(&quiet, 6_101), PeerSilence::default());
    }

    #[test]
    fn a_far_peer_is_silent_only_beyond_its_usual_delay() {
        let far = [fetched(&[0, 800, 1_600, 1_900])];
        assert_eq!(look(&far, 2_700).next_overdue, Some(at(2_800)));
        let paused_once = [fetched(&[0, 500, 3_000])];
        assert_eq!(look(&paused_once, 3_600).silent, [PEER]);
    }

    #[test]
    fn a_peer_is_silent_only_on_all_its_connections() {
        let both = [fetched(&[0]), fetched(&[900])];
        assert_eq!(look(&both, 1_000).silent, []);
        assert_eq!(look(&both, 1_500).silent, [PEER]);
        let restarted = [(PEER, both[0]), ((PEER.0, BrokerEpoch(9)), both[1])];
        assert_eq!(PeerSilence::of(restarted.into_iter(), at(1_000)).silent, [PEER]);
    }

    #[test]
    fn a_follower_does_not_blame_the_leader_for_its_own_disk() {
        let mut applying = fetched(&[0]);
        applying.on_response();
        assert_eq!(look(&[applying], 2_000).silent, []);
    }

    #[test]
    fn fetches_that_end_early_make_the_broker_busy_for_a_while() {
        let flowing = [fetched(&[0, 10])];
        assert!(look(&flowing, 5_009).is_busy);
        assert!(!look(&flowing, 5_010).is_busy);
    }
}
