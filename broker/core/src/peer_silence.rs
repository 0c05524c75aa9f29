//! Detects brokers that have become unresponsive, from the timing of replication fetches.
//!
//! A leader responds to a fetch within its maximum wait time, even without records, and the follower then sends the
//! next one. Each replication connection therefore has a deadline for hearing from the peer, without needing extra
//! messages. A peer is silent if it is overdue on all connections on which this broker waits for it, or on all those on
//! which it leads: a broker whose port drops all packets still fetches over its own connections. The broker reports
//! silent peers in its heartbeats, and the controller decides what to do.

use std::collections::BTreeMap;
use std::time::Duration;

use odradek_common::time::Instant;
use odradek_common::{BrokerEpoch, BrokerId};

/// The allowance for network latency and the peer's processing, on top of a fetch's maximum wait.
const MARGIN: Duration = Duration::from_millis(100);
/// The most by which the margin grows for a distant peer, which is consistently late whenever a fetch waits for its
/// full time.
const USUAL_DELAY_MAX: Duration = Duration::from_secs(1);
/// How long an overdue peer is reported. It leaves time for a controller failover, and for the new controller's probe of
/// the peer's port.
const REPORTED_MAX: Duration = Duration::from_secs(20);
/// A fetch that completes at least this long before its maximum wait was ended by new records, not by timer inaccuracy.
const EARLY_MIN: Duration = Duration::from_millis(50);
/// How long replication counts as busy after a fetch was ended early by new records.
const BUSY_FOR: Duration = Duration::from_secs(5);

/// Identifies one incarnation of another broker.
pub type PeerId = (BrokerId, BrokerEpoch);

/// The timing of fetches on one replication connection, on which this broker is either the follower or the leader.
#[derive(Clone, Copy, Debug, Default)]
pub struct FetchRhythm {
    /// When the latest fetch's maximum wait ends.
    due: Instant,
    /// True while this broker is waiting for the peer, and false while it processes a response.
    is_awaited: bool,
    /// True if the peer is the leader on this connection.
    is_of_leader: bool,
    busy_until: Instant,
    /// The delays of the last two fetches that arrived after `due`. Two are kept because a single delay may have been a
    /// one-off pause.
    delays: [Duration; 2],
}

impl FetchRhythm {
    /// Starts the timing of a connection on which this broker fetches from the peer.
    pub fn of_leader() -> Self {
        Self { is_of_leader: true, ..Self::default() }
    }

    /// Notes that a fetch with the maximum wait `wait_max` was sent or received.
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

    /// Notes that this broker's fetch has completed. The time that it spends applying the response does not count
    /// against the leader.
    pub fn on_response(&mut self) {
        self.is_awaited = false;
    }

    /// Returns true if the peer has been overdue for so long that it is no longer reported.
    pub fn is_expired(&self, now: Instant) -> bool {
        now >= self.overdue_at() + REPORTED_MAX
    }

    fn overdue_at(&self) -> Instant {
        self.due + self.delays[0].min(self.delays[1]) + MARGIN
    }
}

/// The unresponsive peers, as determined from all replication connections.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PeerSilence {
    pub silent: Vec<PeerId>,
    /// True if records were replicated recently, which means that producers would be stalled if this broker failed.
    pub is_busy: bool,
    /// The next time at which a peer that this broker is waiting for becomes overdue.
    pub next_overdue: Option<Instant>,
}

impl PeerSilence {
    pub fn of(connections: impl Iterator<Item = (PeerId, FetchRhythm)>, now: Instant) -> Self {
        let mut found = Self::default();
        let mut overdue_at = BTreeMap::new();
        for (peer, rhythm) in connections {
            found.is_busy |= now < rhythm.busy_until;
            if !rhythm.is_awaited {
                continue;
            }
            for counts_only_leader in [false, rhythm.is_of_leader] {
                let latest: &mut Instant = overdue_at.entry((peer, counts_only_leader)).or_default();
                *latest = rhythm.overdue_at().max(*latest);
            }
        }
        found.next_overdue = overdue_at.values().copied().filter(|at| now < *at).min();
        overdue_at.retain(|_, at| (*at..*at + REPORTED_MAX).contains(&now));
        found.silent = overdue_at.into_keys().map(|(peer, _)| peer).collect();
        found.silent.dedup();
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
        assert_eq!(look(&quiet, 21_101), PeerSilence::default());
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
    fn a_leader_that_answers_no_fetch_is_silent_although_it_still_follows() {
        let unanswered = FetchRhythm { is_of_leader: true, ..fetched(&[0]) };
        assert_eq!(look(&[unanswered, fetched(&[900])], 1_000).silent, [PEER]);
        assert_eq!(look(&[unanswered, fetched(&[900])], 1_500).silent, [PEER]);
        assert_eq!(look(&[unanswered, FetchRhythm { is_of_leader: true, ..fetched(&[900]) }], 1_000).silent, []);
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
