//! The connections of the replication, as signs of life of the brokers at their other ends.
//!
//! Fetchers and the connections of followers each note their fetches in a cell of their own, so that requests share no lock. The
//! liveness stream reads all cells a few times a second.

use std::sync::{Arc, Weak};
use std::time::Duration;

use odradek_broker_core::peer_silence::{FetchRhythm, PeerId, PeerSilence};
use odradek_common::time::Instant;
use parking_lot::Mutex;

/// All open contacts of a broker. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct PeerContacts(Arc<Mutex<Vec<ContactEntry>>>);

type ContactEntry = (PeerId, Weak<Mutex<FetchRhythm>>);

/// One connection's contact with its peer, which ends when this is dropped.
#[derive(Debug)]
pub struct PeerContact {
    peer: PeerId,
    rhythm: Arc<Mutex<FetchRhythm>>,
}

impl PeerContacts {
    pub fn open(&self, peer: PeerId) -> PeerContact {
        let contact = PeerContact { peer, rhythm: Arc::default() };
        let mut all = self.0.lock();
        all.retain(|(_, rhythm)| rhythm.strong_count() > 0);
        all.push((peer, Arc::downgrade(&contact.rhythm)));
        contact
    }

    pub fn silence(&self, now: Instant) -> PeerSilence {
        let all = self.0.lock();
        PeerSilence::of(all.iter().filter_map(|(peer, rhythm)| Some((*peer, *rhythm.upgrade()?.lock()))), now)
    }
}

impl PeerContact {
    pub fn is_with(&self, peer: PeerId) -> bool {
        self.peer == peer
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
