//! Ends the moves that follow a disk or sizes that swing, as retention and other programs' files make them.
//!
//! A plan sees one sample. It would relieve a broker at each peak, and fill it again in each trough. So a broker that has been too full
//! gets no replicas for evenness for a long time. The wait is a hold in the metadata, and so outlasts the active controller.
//!
//! - A wait begins when the broker's roomiest disk is above the limit, or when a partition that the balancer has taken from the broker and
//!   brought back must leave it again. If the cluster has shrunk since that return, the broker is only the partner of one that swings, which
//!   the next peak shows.
//! - It is renewed while that disk comes near the limit, so a broker is judged by its peaks.
//! - Each further wait is twice as long, and also stops the moves for racks and room.
//! - It ends early when the limit is raised, or the broker registers with a new directory.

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
/// A wait that has ended makes the next one longer for this time.
pub(super) const RELIEF_MEMORY: Duration = DAY.saturating_mul(90);
/// A partition that leaves a broker again after this time is no sign of a swing.
const SWING_PERIOD_MAX: Duration = DAY.saturating_mul(30);
/// More departures are forgotten.
const DEPARTURES_MAX: usize = 100_000;

/// A replica that has left its broker for room or evenness.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Departure {
    time: Timestamp,
    /// The size of all partitions when it returned, for room or evenness too. A repair, a cancellation and an operator's move are no swing.
    bytes_at_return: Option<u64>,
    /// It has left this broker before. A cluster that keeps shrinking must not excuse it for ever.
    is_repeated: bool,
}

/// A wait is renewed in its second half, which a daily peak never misses.
fn half_wait(times: u32) -> Duration {
    DAY * (1 << times.saturating_sub(1).min(DOUBLINGS_MAX))
}

impl Survey {
    /// The brokers whose waits begin or are renewed, each with the number of its wait.
    pub(super) fn peaks(&self) -> Vec<(BrokerId, u32)> {
        if self.situation.config.mode < BalanceMode::Repair || !self.situation.has_level {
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
    /// Ends the waits that were judged by a limit or by disks which this draft has changed. Returns whether it has ended any.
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

    /// Begins the waits of the orders' peaks, and of the brokers that a partition leaves after its return.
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
                // The departures so far are explained. They must count neither against its partners, nor as its next peak.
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
