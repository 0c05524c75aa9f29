//! Holds, with which operators restrict the balancer: a pause, a broker's maintenance, a cancelled move, a manual
//! reassignment, or an emptied broker.

use std::collections::BTreeMap;
use std::time::Duration;

use odradek_common::api_error::ApiError;
use odradek_common::time::{Instant, Timestamp};
use odradek_common::{BrokerId, TopicIdPartition};
use odradek_metadata::Image;
use odradek_metadata::balance::HoldSubject;

use super::BalanceState;
use super::reliefs::RELIEF_MEMORY;
use crate::brokers::registered;
use crate::decider::{Context, Decider, Decision, Draft};

/// The balancer leaves a partition alone for this time after an operator has cancelled its move, or has reassigned it.
/// In the latter case, it still replaces lost replicas.
pub const HOLD_AFTER_OPERATOR: Duration = Duration::from_secs(3_600);
/// Expired manual reassignments are removed from memory in batches, at the latest by the first survey this long after
/// they expire.
const FORGETTING_INTERVAL: Duration = Duration::from_secs(60);

pub(super) fn in_force(image: &Image, now: Timestamp) -> BTreeMap<HoldSubject, Timestamp> {
    image.balance_holds().filter(|(_, until)| *until > now).collect()
}

pub(super) fn after(time: Timestamp, duration: Duration) -> Timestamp {
    Timestamp(time.0.saturating_add(i64::try_from(duration.as_millis()).unwrap_or(i64::MAX)))
}

impl Decider {
    /// Starts, changes or ends a pause of the balancer or a broker's maintenance. A `duration` of `None` means
    /// indefinitely, and zero ends the hold. Returns the end time, if there is one. Ending a pause also releases the
    /// partitions that are held after a cancellation or manual reassignment, and ends the cooldowns of brokers that
    /// have been too full.
    ///
    /// # Errors
    /// BROKER_ID_NOT_REGISTERED.
    pub fn hold_balancer(
        &mut self,
        context: &mut Context<'_>,
        subject: HoldSubject,
        duration: Option<Duration>,
    ) -> Decision<Result<Option<Timestamp>, ApiError>> {
        if let HoldSubject::Broker(id) = subject
            && let Err(error) = registered(&self.overlay, id)
        {
            return self.answer(Err(error));
        }

        let until = match duration {
            None => HoldSubject::FOR_EVER,
            Some(Duration::ZERO) => HoldSubject::ENDED,
            Some(duration) => after(context.now.wall, duration),
        };
        let mut draft = self.draft(context);
        draft.hold(subject, until);

        if (subject, until) == (HoldSubject::Cluster, HoldSubject::ENDED) {
            let released = draft
                .image
                .balance_holds()
                .filter(|(held, _)| !matches!(held, HoldSubject::Broker(_) | HoldSubject::Emptied(_)));
            for (held, _) in Vec::from_iter(released) {
                draft.push(held.record(HoldSubject::ENDED));
            }
            self.balancer.placed_by_hand.clear();
            self.balancer.departures.clear();
        }
        self.decide(draft, Ok(duration.is_some_and(|duration| !duration.is_zero()).then_some(until)))
    }
}

impl Draft {
    pub(crate) fn hold_cancelled(&mut self, at: TopicIdPartition) {
        self.hold(HoldSubject::Partition(at), after(self.time, HOLD_AFTER_OPERATOR));
    }

    /// Marks a broker as emptied until it is released. The balancer then moves no replicas to it, and new partitions
    /// are placed on it only if there are too few other brokers.
    pub(crate) fn hold_emptied(&mut self, id: BrokerId) {
        if self.image.broker(id).is_some() {
            self.hold(HoldSubject::Emptied(id), HoldSubject::FOR_EVER);
        }
    }

    /// Lets an emptied broker receive replicas again. Returns true if it was marked as emptied.
    pub(crate) fn release_emptied(&mut self, id: BrokerId) -> bool {
        let was_emptied = self.image.is_emptied(id);
        if was_emptied {
            self.push(HoldSubject::Emptied(id).record(HoldSubject::ENDED));
        }
        was_emptied
    }

    /// Sets the end time of a hold, and removes other holds that have expired. An expired cooldown is kept for
    /// `RELIEF_MEMORY`.
    pub(super) fn hold(&mut self, subject: HoldSubject, until: Timestamp) {
        let holds: BTreeMap<HoldSubject, Timestamp> = self.image.balance_holds().collect();
        for (other, end) in &holds {
            let kept = if matches!(other, HoldSubject::Relieved(..)) { RELIEF_MEMORY } else { Duration::ZERO };
            if after(*end, kept) <= self.time && *other != subject {
                self.push(other.record(HoldSubject::ENDED));
            }
        }
        if holds.get(&subject).copied().unwrap_or(HoldSubject::ENDED) != until {
            self.push(subject.record(until));
        }
    }
}

impl BalanceState {
    pub fn note_placed_by_hand(&mut self, at: TopicIdPartition, now: Instant) {
        self.placed_by_hand.insert(at, now);
        self.first_placed.get_or_insert(now);
    }

    pub(super) fn forget_old_placements(&mut self, now: Instant) {
        let age = |time: Instant| now.saturating_since(time);
        if self.first_placed.is_some_and(|first| age(first) >= HOLD_AFTER_OPERATOR + FORGETTING_INTERVAL) {
            let recent = self.placed_by_hand.iter().filter(|(_, time)| age(**time) < HOLD_AFTER_OPERATOR);
            self.placed_by_hand = recent.map(|(at, time)| (*at, *time)).collect();
            self.first_placed = self.placed_by_hand.values().min().copied();
        }
    }
}
