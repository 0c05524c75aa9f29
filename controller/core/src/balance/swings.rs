//! Ends the moves that follow sizes which swing, as retention makes them.
//!
//! A plan sees one sample of each size. If a partition returns twice to brokers that it has left, the swing exceeds the tolerance
//! between brokers. The tolerance is then doubled, until the brokers or the configured floor change.

use std::collections::BTreeSet;

use odradek_common::{BrokerId, TopicIdPartition};
use odradek_metadata::balance::Goal;
use odradek_metadata::plan::{PlanFacts, PlannedMove};

/// More departures are forgotten.
const DEPARTURES_MAX: usize = 100_000;

#[derive(Debug, Default)]
pub(super) struct Swings {
    /// The configured floor, and the brokers.
    basis: (u64, Vec<BrokerId>),
    departures: BTreeSet<(TopicIdPartition, BrokerId)>,
    returned: BTreeSet<TopicIdPartition>,
    floor_bytes: u64,
}

impl Swings {
    /// The facts with the floor in force.
    pub fn damped(&mut self, facts: &PlanFacts, brokers: Vec<BrokerId>) -> PlanFacts {
        let basis = (facts.config.floor_bytes, brokers);
        if basis != self.basis {
            *self = Self { floor_bytes: basis.0, basis, ..Self::default() };
        }
        let mut facts = facts.clone();
        facts.config.floor_bytes = self.floor_bytes;
        facts
    }

    /// Notes the moves that a round begins. A repetition of the same move counts once.
    pub fn note(&mut self, begun: &[PlannedMove], facts: &PlanFacts) {
        if self.departures.len() > DEPARTURES_MAX {
            self.departures.clear();
            self.returned.clear();
        }
        let mut swings = false;
        for planned in begun.iter().filter(|planned| planned.goal > Goal::Racks) {
            let returns = planned.adding().any(|id| self.departures.remove(&(planned.at, id)));
            swings |= returns && !self.returned.insert(planned.at);
            let leaving = planned.current.iter().filter(|id| !planned.target.contains(id));
            self.departures.extend(leaving.map(|id| (planned.at, *id)));
        }
        if swings {
            let sizes = facts.usage.values().flat_map(|usage| usage.replicas.values()).map(|replica| replica.bytes);
            let mean = sizes.fold(0, u64::saturating_add) / facts.usage.len().max(1) as u64;
            self.floor_bytes = self.floor_bytes.max(mean / 10).saturating_mul(2);
        }
    }
}
