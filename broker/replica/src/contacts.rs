//! Tracks replication connections as evidence that the brokers at their other ends are alive.
//!
//! Each fetcher and each follower's connection records its fetches in its own cell, so that requests share no lock. The
//! liveness stream to the controller reads all cells before each heartbeat.
//!
//! A follower's silence is still tracked after its connection has closed. No other broker would notice the death of one
//! that leads no partitions, and a new active controller needs that report, because it has not seen the dead broker's
//! liveness stream close.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use odradek_broker_core::peer_silence::{FetchRhythm, PeerId, PeerSilence};
use odradek_common::time::Instant;
use parking_lot::Mutex;

/// Tracks fetch activity on all of a broker's replication connections. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct PeerContacts(Arc<Mutex<ContactTable>>);

#[derive(Debug, Default)]
struct ContactTable {
    open: Vec<(PeerId, Weak<Mutex<FetchRhythm>>)>,
    /// The fetch timing of each follower's last closed connection, kept until the follower reconnects, is no longer
    /// awaited, or has been silent too long to report.
    disconnected: BTreeMap<PeerId, FetchRhythm>,
}

/// The handle through which one replication connection records its fetches. Dropping it marks the connection as closed.
#[derive(Debug)]
pub struct PeerContact {
    peer: PeerId,
    rhythm: Arc<Mutex<FetchRhythm>>,
    /// If the peer is a follower, the table that keeps tracking its silence after the connection closes.
    awaited_in: Option<PeerContacts>,
}

impl PeerContacts {
    /// Registers a connection on which this broker fetches from `peer`.
    pub fn open(&self, peer: PeerId) -> PeerContact {
        self.register(peer, FetchRhythm::of_leader(), None)
    }

    fn register(&self, peer: PeerId, rhythm: FetchRhythm, awaited_in: Option<Self>) -> PeerContact {
        let contact = PeerContact { peer, rhythm: Arc::new(Mutex::new(rhythm)), awaited_in };
        let mut table = self.0.lock();
        table.open.retain(|(_, rhythm)| rhythm.strong_count() > 0);
        table.open.push((peer, Arc::downgrade(&contact.rhythm)));
        contact
    }

    /// Registers a connection on which `follower` fetches from this broker.
    pub fn open_for_follower(&self, follower: PeerId) -> PeerContact {
        self.forget_disconnected(follower);
        self.register(follower, FetchRhythm::default(), Some(self.clone()))
    }

    pub fn silence(&self, now: Instant) -> PeerSilence {
        let mut table = self.0.lock();
        table.disconnected.retain(|_, rhythm| !rhythm.is_expired(now));
        let open = table.open.iter().filter_map(|(peer, rhythm)| Some((*peer, *rhythm.upgrade()?.lock())));
        PeerSilence::of(open.chain(table.disconnected.iter().map(|(peer, rhythm)| (*peer, *rhythm))), now)
    }

    pub fn is_disconnected(&self, follower: PeerId) -> bool {
        self.0.lock().disconnected.contains_key(&follower)
    }

    /// Stops waiting for a follower that has closed its connection.
    pub fn forget_disconnected(&self, follower: PeerId) {
        self.0.lock().disconnected.remove(&follower);
    }
}

impl Drop for PeerContact {
    fn drop(&mut self) {
        if let Some(contacts) = &self.awaited_in {
            let rhythm = *self.rhythm.lock();
            contacts.0.lock().disconnected.insert(self.peer, rhythm);
        }
    }
}

impl PeerContact {
    pub fn is_with(&self, peer: PeerId) -> bool {
        self.peer == peer
    }

    /// See [`FetchRhythm::is_expired`].
    pub fn is_expired(&self, now: Instant) -> bool {
        self.rhythm.lock().is_expired(now)
    }

    /// See [`FetchRhythm::on_fetch`].
    pub fn on_fetch(&self, wait_max: Duration, now: Instant) {
        self.rhythm.lock().on_fetch(wait_max, now);
    }

    /// See [`FetchRhythm::on_response`].
    pub fn on_response(&self) {
        self.rhythm.lock().on_response();
    }
}

#[cfg(test)]
mod tests {
    use odradek_common::{BrokerEpoch, BrokerId};

    use super::*;

    #[test]
    fn only_a_follower_is_awaited_after_its_connection_has_ended() {
        let at = |seconds| Instant(0) + Duration::from_secs(seconds);
        let leader = (BrokerId(1), BrokerEpoch(1));
        let follower = (BrokerId(2), BrokerEpoch(2));
        let contacts = PeerContacts::default();
        contacts.open(leader).on_fetch(Duration::from_millis(500), at(1));
        contacts.open_for_follower(follower).on_fetch(Duration::from_millis(500), at(1));
        assert_eq!(contacts.silence(at(1)).silent, []);
        assert_eq!(contacts.silence(at(2)).silent, [follower]);

        let reconnected = contacts.open_for_follower(follower);
        reconnected.on_fetch(Duration::from_millis(500), at(2));
        assert_eq!(contacts.silence(at(2)).silent, []);
        drop(reconnected);
        assert_eq!(contacts.silence(at(3)).silent, [follower]);
        assert_eq!(contacts.silence(at(23)).silent, []);
        assert!(!contacts.is_disconnected(follower));
    }
}
