//! Selects the brokers on which new partitions may be placed.
//!
//! Brokers are classified once for all topics of a request. A cordoned broker gets no new partitions. One that is
//! emptied, in maintenance or out of disk space is avoided, with the exceptions in `Readiness`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use odradek_common::BrokerId;

use super::PlanFacts;
use crate::replication::DEFAULT_FACTOR_MAX;
use crate::{BrokerRegistration, Image};

/// How suitable a broker is for new partitions, from least to most.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Readiness {
    /// Emptied brokers, and `Resting` ones in maintenance, are used only if there are too few others.
    Emptied,
    Resting,
    /// A broker with a full disk is also used if the others cannot spread the replicas as evenly over the racks.
    Full,
    Ready,
}

/// The brokers that may receive replicas of new partitions, with their suitability.
#[derive(Debug)]
pub struct Takers {
    pub cordoned: BTreeSet<BrokerId>,
    /// Ordered by readiness.
    usable: Vec<(Readiness, Arc<BrokerRegistration>)>,
}

impl Takers {
    pub fn of(image: &Image, facts: &PlanFacts) -> Self {
        let cordoned =
            BTreeSet::from_iter(image.brokers().map(|one| one.id).filter(|id| facts.is_cordoned(image, *id)));
        // A broker in controlled shutdown gets no replicas. A stopped one does, as any fenced broker, because it is
        // expected back.
        let is_leaving = |one: &BrokerRegistration| one.decommissioning || one.in_controlled_shutdown && !one.fenced;
        let usable = || image.brokers().filter(|broker| !is_leaving(broker) && !cordoned.contains(&broker.id));

        let filling = facts.filling();
        let has_room = |id| Some(!facts.roomiest(id)?.is_above(facts.config.disk_percent) && !filling.contains(&id));
        let has_any_room = usable().any(|broker| broker.is_active() && has_room(broker.id) == Some(true));
        let readiness = |id| match has_room(id) {
            _ if image.is_emptied(id) => Readiness::Emptied,
            _ if facts.resting.contains(&id) => Readiness::Resting,
            Some(false) if has_any_room => Readiness::Full,
            _ => Readiness::Ready,
        };

        let mut usable = Vec::from_iter(usable().map(|broker| (readiness(broker.id), broker.clone())));
        usable.sort_by_key(|(readiness, _)| *readiness);
        Self { cordoned, usable }
    }

    /// Returns the replication factor of a new topic for which nobody has chosen one. A broker that is down counts, so
    /// that a failure does not lower the topic's minimum ISR size.
    pub fn default_factor(&self) -> i16 {
        let brokers = self.usable.iter().filter(|(readiness, _)| *readiness != Readiness::Emptied).count();
        brokers.clamp(1, DEFAULT_FACTOR_MAX) as i16
    }

    /// Returns the brokers on which to place partitions with this replication factor, ordered by ID.
    pub fn for_replicas(&self, replicas: usize) -> Vec<&BrokerRegistration> {
        let mut racks = BTreeMap::<Option<&str>, usize>::new();
        for (_, broker) in self.usable.iter().filter(|(_, broker)| broker.is_active()) {
            *racks.entry(broker.rack.as_deref()).or_default() += 1;
        }
        let mut active: usize = racks.values().sum();
        let mut all = self.usable.len();

        let mut takers = Vec::new();
        for (readiness, broker) in &self.usable {
            let rack = broker.rack.as_deref();
            // An even spread takes one broker from each rack per turn. This rack's last broker is needed unless the
            // turns up to it offer more brokers than there are replicas.
            let turns = racks.get(&rack).copied().unwrap_or(0);
            let within_turns: usize = racks.values().map(|brokers| turns.min(*brokers)).sum();
            let evens_racks = *readiness == Readiness::Full && within_turns <= replicas;
            if *readiness == Readiness::Ready
                || all <= replicas
                || broker.is_active() && (active <= replicas || evens_racks)
            {
                takers.push(&**broker);
                continue;
            }

            all -= 1;
            if broker.is_active() {
                active -= 1;
                racks.entry(rack).and_modify(|count| *count -= 1);
                racks.retain(|_, count| *count > 0);
            }
        }
        takers.sort_by_key(|broker| broker.id);
        takers
    }
}
