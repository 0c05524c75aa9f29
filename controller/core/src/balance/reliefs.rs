//! Ends the moves that follow a disk or sizes that swing, as retention and other programs' files make them.
//!
//! A plan sees one sample. It would relieve a broker at each peak, and fill it again in each trough. So a broker that has been too full
//! gets no replicas for evenness for a long time. The wait is a hold in the metadata, and so outlasts the active controller.
//!
//! - A wait begins when the broker's roomiest disk is above the limit, or when a partition has to leave the broker a second time.
//! - It is renewed while that disk comes near the limit, so a broker is judged by its peaks.
//! - Each further wait is twice as long, and also stops the moves for racks and room.

use std::collections::BTreeSet;
use std::time::Duration;

use odradek_common::config::BalanceMode;
use odradek_common::time::Timestamp;
use odradek_common::{BrokerId, TopicIdPartition};
use odradek_metadata::balance::{HoldSubject, Relief};

use super::holds::after;
use super::{BalanceState, Standing, Survey};
use crate::decider::Draft;

const DAY: Duration = Duration::from_secs(86_400);
const DOUBLINGS_MAX: u32 = 5;
/// A wait that has ended makes the next one longer for this time.
pub(super) const RELIEF_MEMORY: Duration = DAY.saturating_mul(90);
/// More departures are forgotten.
const DEPARTURES_MAX: usize = 100_000;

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

impl BalanceState {
    /// Begins the waits of `peaks`, and of the brokers that a partition leaves a second time.
    pub(super) fn note_reliefs(
        &mut self,
        draft: &mut Draft,
        peaks: &[(BrokerId, u32)],
        departures: &[(BrokerId, TopicIdPartition)],
    ) {
        let repeated = departures.iter().filter(|departure| self.departures.contains(*departure));
        let repeated = BTreeSet::from_iter(repeated.map(|(id, _)| *id));
        let mut waits = Vec::from_iter(peaks.iter().copied().filter(|(id, _)| !repeated.contains(id)));
        waits.extend(repeated.into_iter().map(|id| (id, next_number(draft.image.relief(id), draft.time))));
        for (id, times) in waits {
            let last = draft.image.relief(id).map(|last| last.times);
            if last != Some(times) {
                last.into_iter()
                    .for_each(|last| draft.push(HoldSubject::Relieved(id, last).record(HoldSubject::ENDED)));
                // The departures so far are explained. They must count neither against its partners, nor as its next peak.
                self.departures.clear();
            }
            draft.hold(HoldSubject::Relieved(id, times), after(draft.time, 2 * half_wait(times)));
        }
        if self.departures.len() > DEPARTURES_MAX {
            self.departures.clear();
        }
        self.departures.extend(departures.iter().copied());
    }
}
