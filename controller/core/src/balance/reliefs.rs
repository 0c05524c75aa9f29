//! Cooldowns that stop the balancer from oscillating when disk usage fluctuates, for example because of retention or
//! other programs' files.
//!
//! A plan sees only one sample, so it would drain a broker at each peak and refill it in each trough. A broker that has
//! been too full therefore gets a long cooldown (a `Relief`), during which it receives no replicas for evenness. The
//! cooldown is a hold in the metadata, so it survives a controller failover.
//!
//! - A cooldown begins when the broker's roomiest disk is above the limit, or when a partition that the balancer moved
//!   off the broker and back must leave again. If the cluster's data has shrunk since the partition returned, the
//!   fluctuation is probably on another broker, which the next peak will reveal.
//! - It is renewed while that disk comes near the limit, so a broker is judged by its peaks.
//! - Each further cooldown is twice as long, up to 64 days, and also blocks moves to the broker for rack spread and
//!   disk space.
//! - It ends early when the limit is raised, the broker registers with a new directory, or an operator resumes the
//!   balancer.

use std::collections::BTreeSet;
use std::time::Duration;

use odradek_common::config::BalanceMode;
use odradek_common::time::Timestamp;
use odradek_common::{BrokerId, TopicIdPartition};
use odradek_metadata::Image;
use odradek_metadata::balance::{HoldSubject, Relief};
use odradek_metadata::proto::record::Kind;

use super::holds::after;
use super::{BalanceOrders, BalanceState, Standing, Survey, balance_config};
use crate::decider::Draft;

const DISK_PERCENT: &str = "odradek.balance.disk.percent";
const DAY: Duration = Duration::from_secs(86_400);
const DOUBLINGS_MAX: u32 = 5;
/// How long after its end a broker's cooldown still makes the next cooldown longer.
pub(super) const RELIEF_MEMORY: Duration = DAY.saturating_mul(90);
/// A partition that leaves the same broker again after more than this time does not count as oscillation.
const SWING_PERIOD_MAX: Duration = DAY.saturating_mul(30);
/// The table of departures is cleared when it exceeds this size.
const DEPARTURES_MAX: usize = 100_000;

/// A past move of a replica off a broker, made to free disk space or to even out the cluster.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Departure {
    time: Timestamp,
    /// The total size of all partitions when the balancer moved the replica back, also for disk space or evenness. A
    /// return through a repair, a cancellation or a manual move is not oscillation, and leaves this `None`.
    bytes_at_return: Option<u64>,
    /// True if the replica had already left this broker once before. It then counts as oscillating even if the cluster
    /// keeps shrinking.
    is_repeated: bool,
}

/// Returns half the length of a broker's `times`-th cooldown. A cooldown is renewed only in its second half, which is
/// at least a day long and so always contains a daily peak.
fn half_wait(times: u32) -> Duration {
    DAY * (1 << times.saturating_sub(1).min(DOUBLINGS_MAX))
}

impl Survey {
    /// Returns the brokers whose full-disk cooldown begins or is renewed, each with its count of cooldowns including
    /// this one.
    pub(super) fn peaks(&self) -> Vec<(BrokerId, u32)> {
        if self.situation.config.mode < BalanceMode::Repair {
            return Vec::new();
        }
        self.situation.brokers_in(Standing::Serving).filter_map(|id| Some((id, self.peak(id)?))).collect()
    }

    /// The size of all partitions, each counted once.
    pub(super) fn stored_bytes(&self) -> u64 {
        let sizes = self.image.partitions().filter_map(|(topic, partition, registration)| {
            self.facts.size(TopicIdPartition { topic_id: topic.id, partition }, registration)
        });
        sizes.fold(0, u64::saturating_add)
    }

    fn peak(&self, id: BrokerId) -> Option<u32> {
        let disk = self.facts.roomiest(id)?;
        let percent = self.facts.config.disk_percent;
        match self.facts.relieved.get(&id) {
            Some(Relief { times, until }) => {
                (disk.is_near(percent) && *until <= after(self.now.wall, half_wait(*times))).then_some(*times)
            }
            None => disk.is_above(percent).then(|| next_number(self.image.relief(id), self.now.wall)),
        }
    }
}

fn next_number(last: Option<Relief>, now: Timestamp) -> u32 {
    last.filter(|last| after(last.until, RELIEF_MEMORY) > now).map_or(1, |last| last.times.saturating_add(1))
}

impl Draft {
    /// Ends the full-disk cooldowns that this draft makes obsolete by raising the disk limit or registering a new log
    /// directory. Returns true if it ended any.
    pub(crate) fn end_outdated_reliefs(&mut self, before: &Image) -> bool {
        let percent = |image| balance_config(&self.balance, image).disk_percent;
        let has_new_directory = |id: &BrokerId| {
            let had = before.broker(*id).map_or(&[][..], |broker| &broker.log_dirs);
            self.image.broker(*id).is_some_and(|broker| broker.log_dirs.iter().any(|one| !had.contains(one)))
        };

        let mut outdated = BTreeSet::new();
        for record in &self.records {
            match &record.kind {
                Some(Kind::Config(config)) if config.name == DISK_PERCENT && percent(&self.image) > percent(before) => {
                    outdated.extend(self.image.brokers().map(|broker| broker.id));
                }
                Some(Kind::RegisterBroker(new)) => {
                    outdated.extend(Some(BrokerId(new.broker_id)).filter(has_new_directory))
                }
                _ => {}
            }
        }

        let records = self.records.len();
        outdated.into_iter().for_each(|id| self.end_relief(id));
        self.records.len() > records
    }

    fn end_relief(&mut self, id: BrokerId) {
        if let Some(last) = self.image.relief(id) {
            self.push(HoldSubject::Relieved(id, last.times).record(HoldSubject::ENDED));
        }
    }
}

impl BalanceState {
    pub(super) fn note_arrival(&mut self, id: BrokerId, at: TopicIdPartition, stored_bytes: u64) {
        if let Some(departure) = self.departures.get_mut(&(id, at)) {
            departure.bytes_at_return = Some(stored_bytes);
        }
    }

    /// Starts or renews the cooldowns of the brokers in `orders.peaks`, and of brokers that a partition leaves again
    /// after having returned. Then records the new `departures`.
    pub(super) fn note_reliefs(
        &mut self,
        draft: &mut Draft,
        orders: &BalanceOrders,
        departures: &[(BrokerId, TopicIdPartition)],
    ) {
        let time = draft.time;
        let is_swing = |last: &Departure| {
            last.bytes_at_return.is_some_and(|bytes| last.is_repeated || orders.stored_bytes >= bytes)
                && after(last.time, SWING_PERIOD_MAX) > time
        };
        let repeated = departures.iter().filter(|replica| self.departures.get(*replica).is_some_and(is_swing));
        let repeated = BTreeSet::from_iter(repeated.map(|(id, _)| *id));
        let mut waits = Vec::from_iter(orders.peaks.iter().copied().filter(|(id, _)| !repeated.contains(id)));
        waits.extend(repeated.into_iter().map(|id| (id, next_number(draft.image.relief(id), draft.time))));

        for (id, times) in waits {
            if draft.image.relief(id).is_none_or(|last| last.times != times) {
                draft.end_relief(id);
                // This cooldown explains the departures so far. They must not also trigger a cooldown for the other
                // brokers involved, or a further one for this broker.
                self.departures.clear();
            }
            draft.hold(HoldSubject::Relieved(id, times), after(draft.time, 2 * half_wait(times)));
        }

        if self.departures.len() > DEPARTURES_MAX {
            self.departures.clear();
        }
        for replica in departures {
            let is_repeated = self.departures.contains_key(replica);
            self.departures.insert(*replica, Departure { time, bytes_at_return: None, is_repeated });
        }
    }
}
