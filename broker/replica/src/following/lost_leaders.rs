//! Leaders whose connection to this broker's fetchers broke a moment ago.
//!
//! When a leader's process dies, its clients lose their connections in the same moment as its followers, and ask another
//! broker at once who leads now. The controller needs some milliseconds to decide that; an answer before its decision is
//! here would name the dead leader again, and most clients look a second time only after a pause of up to a second. So
//! that answer waits for the decision, for a bounded moment.
//!
//! For some seconds the answer also lists the dead broker still. librdkafka drops its state of a broker that is not listed
//! any more. If the same answer moves a partition away from that broker, the two changes cross, and the partition's records
//! wait a second longer (until the next round of its timer). To other clients a dead broker in the list costs a refused
//! connection at most; in Kafka it stays listed for the whole session timeout.

use std::collections::BTreeMap;
use std::time::Duration;

use odradek_common::BrokerId;
use odradek_common::time::Instant;
use odradek_metadata::{BrokerRegistration, Image};
use parking_lot::Mutex;

/// How long after the loss an answer may wait. A controller that saw the process die has decided well before; one that
/// gives the broker time to come back takes longer than a client should be kept waiting.
const TIMEOUT: Duration = Duration::from_millis(200);

/// How long clients are told of a fenced broker: three rounds of librdkafka's timer. Partitions that it has not moved by then
/// have no leader.
const LISTED: Duration = Duration::from_secs(3);

/// Small: a cluster loses few leaders within [`LISTED`].
#[derive(Debug, Default)]
pub struct LostLeaders {
    lost: Mutex<BTreeMap<BrokerId, Instant>>,
}

impl LostLeaders {
    /// An established connection to this leader has ended.
    pub fn note(&self, leader: BrokerId, now: Instant) {
        self.lost.lock().insert(leader, now);
    }

    /// The time until which an answer from `image` should wait. `None`: it knows of every loss, or has waited enough.
    pub fn awaited(&self, image: &Image, now: Instant) -> Option<Instant> {
        let mut lost = self.lost.lock();
        lost.retain(|_, at| now.saturating_since(*at) < LISTED);
        let undecided = lost.iter().filter(|(leader, at)| {
            now.saturating_since(**at) < TIMEOUT && image.broker(**leader).is_some_and(|broker| !broker.fenced)
        });
        undecided.map(|(_, at)| *at + TIMEOUT).max()
    }

    /// The fenced brokers that clients are still told of, as they have died lately.
    pub fn listed<'a>(&self, image: &'a Image, now: Instant) -> Vec<&'a BrokerRegistration> {
        let lost = self.lost.lock();
        let lately = lost.iter().filter(|(_, at)| now.saturating_since(**at) < LISTED);
        lately
            .filter_map(|(leader, _)| image.broker(*leader))
            .filter(|broker| broker.fenced)
            .map(AsRef::as_ref)
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use odradek_proto::metadata::record::Kind;
    use odradek_proto::metadata::{Record, RegisterBrokerRecord};

    use super::*;

    fn image(fenced: bool) -> Image {
        let mut image = Image::new();
        let broker = RegisterBrokerRecord {
            broker_id: 1,
            incarnation_id: vec![7; 16],
            fenced,
            ..RegisterBrokerRecord::default()
        };
        image.replay(&Record { kind: Some(Kind::RegisterBroker(broker)) }, 0).expect("it fits");
        image
    }

    #[test]
    fn an_answer_waits_for_the_decision_and_for_no_longer_than_that() {
        let lost = LostLeaders::default();
        let now = Instant::default();
        assert_eq!(lost.awaited(&image(false), now), None);
        lost.note(BrokerId(1), now);
        lost.note(BrokerId(2), now);
        assert_eq!(
            lost.awaited(&image(false), now),
            Some(now + TIMEOUT),
            "a broker that nobody knows is not waited for"
        );
        assert_eq!(lost.awaited(&image(true), now), None, "decided");
        lost.note(BrokerId(1), now);
        assert_eq!(lost.awaited(&image(false), now + TIMEOUT), None, "too late");
    }

    #[test]
    fn a_dead_leader_is_listed_for_a_while() {
        let lost = LostLeaders::default();
        let now = Instant::default();
        lost.note(BrokerId(1), now);
        let listed = |fenced, now| lost.listed(&image(fenced), now).len();
        assert_eq!(listed(true, now + TIMEOUT), 1);
        assert_eq!(listed(false, now + TIMEOUT), 0, "it is alive, and so among the others");
        assert_eq!(listed(true, now + LISTED), 0);
    }
}
