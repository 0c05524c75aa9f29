//! Rule 16 of `docs/RELIABILITY.md`, from what the members of one share group see.
//!
//! - No record is lost: in the end a member has accepted it, or it has a dead letter.
//! - None returns after its acceptance or rejection was answered, except from a leader that was replaced before.
//! - Within one leadership none is held by two members.
//! - None is delivered before it is due, and none of an aborted transaction.
//!
//! That none stays locked for ever is checked by the workload, which waits for a lag of 0.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use odradek_common::ErrorCode;
use odradek_common::config::DELIVER_AFTER_HEADER;
use odradek_common::time::Instant;
use odradek_records::RecordHeader;
use parking_lot::Mutex;

use crate::client::{AcknowledgeType, Acknowledgements, AcquiredOffset, FetchedRecord, PROBE};
use crate::workload::{JobContext, Topic};

/// `group.share.record.lock.duration.ms` of the simulation.
pub const LOCK_DURATION: Duration = Duration::from_secs(2);
/// The part of it that also a broker with a fast clock keeps.
const LOCK_DURATION_MIN: Duration = Duration::from_millis(1_800);
/// The hosts of a simulation take their steps one after the other.
const CLOCK_STEP_MS: i64 = 2;

/// A member that reads one partition during one leadership.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Recipient {
    pub member: String,
    pub partition: i32,
    pub leader_epoch: i32,
}

#[derive(Default, Debug)]
struct RecordFate {
    /// Acceptances that were sent, and not refused for certain.
    acceptances: u32,
    /// The answered acceptance or rejection, with the time of its answer and its leader epoch.
    settled: Option<(AcknowledgeType, Instant, i32)>,
}

pub struct Deliveries {
    topic: Topic,
    /// The delivered records, by partition and offset.
    fates: Mutex<BTreeMap<(i32, i64), RecordFate>>,
    /// The last recipient of an offset, and the time until which its lock certainly lasts.
    locks: Mutex<BTreeMap<(i32, i64), (Recipient, Instant)>>,
}

impl Deliveries {
    pub fn new(topic: Topic) -> Self {
        Self { topic, fates: Mutex::default(), locks: Mutex::default() }
    }

    /// `asked` is the time at which the fetch was sent.
    pub fn on_delivered(&self, context: &JobContext, to: &Recipient, asked: Instant, acquired: &AcquiredOffset) {
        let Some(record) = acquired.record.as_ref().filter(|record| record.key.as_deref() != Some(PROBE)) else {
            return;
        };
        let at = (to.partition, acquired.offset);
        let now = context.world.now();
        context.history.count_work(if acquired.delivery_count > 1 {
            "record delivered again"
        } else {
            "record delivered"
        });
        if let Some((kind, answered, epoch)) = self.fates.lock().entry(at).or_default().settled
            && answered < asked
            && epoch <= to.leader_epoch
        {
            self.broken(context, at, format!("returns to {to:?} after its {kind:?} was answered in epoch {epoch}"));
        }
        let until = asked + LOCK_DURATION_MIN;
        if let Some((holder, held_until)) = self.locks.lock().insert(at, (to.clone(), until))
            && holder.leader_epoch == to.leader_epoch
            && now.instant < held_until.min(until)
        {
            self.broken(context, at, format!("is held by {} and by {to:?}", holder.member));
        }
        if let Some(delay_ms) = header::<i64>(&record.headers, DELIVER_AFTER_HEADER) {
            context.history.count_work("delayed record delivered");
            let early_ms = record.timestamp.0 + delay_ms - now.wall.0;
            if early_ms > CLOCK_STEP_MS {
                self.broken(context, at, format!("is delivered {early_ms} ms early"));
            }
        }
    }

    /// Must be called before the acknowledgements are sent.
    pub fn on_acknowledging(&self, by: &Recipient, acknowledgements: &Acknowledgements) {
        self.locks.lock().retain(|(_, offset), (holder, _)| holder != by || !acknowledgements.contains_key(offset));
        self.change(by, acknowledgements, |fate, kind| fate.acceptances += u32::from(kind == AcknowledgeType::Accept));
    }

    pub fn on_answered(
        &self,
        context: &JobContext,
        by: &Recipient,
        acknowledgements: &Acknowledgements,
        error: ErrorCode,
    ) {
        self.change(by, acknowledgements, |fate, kind| {
            context.history.count_work(&format!("{kind:?} of a record: {error}"));
            match (kind, error) {
                (AcknowledgeType::Accept | AcknowledgeType::Reject, ErrorCode::None) => {
                    fate.settled.get_or_insert((kind, context.world.instant(), by.leader_epoch));
                }
                (AcknowledgeType::Accept, ErrorCode::InvalidRecordState) => fate.acceptances -= 1,
                _ => {}
            }
        });
    }

    /// Must be called before the member's session or connection is closed, which releases its records.
    pub fn on_closing(&self, member: &str) {
        self.locks.lock().retain(|_, (holder, _)| holder.member != member);
    }

    pub fn is_accepted(&self, partition: i32, offset: i64) -> bool {
        self.fates.lock().get(&(partition, offset)).is_some_and(|fate| fate.acceptances > 0)
    }

    /// Compares the fates with the final committed records of a partition from `log_start` on, and the offsets that have dead letters.
    pub fn check(
        &self,
        context: &JobContext,
        (partition, log_start): (i32, i64),
        records: &[FetchedRecord],
        dead: &BTreeSet<i64>,
    ) {
        let fates = self.fates.lock();
        let offsets = BTreeSet::from_iter(records.iter().map(|record| record.offset));
        context.history.count_checked(offsets.len() as u64);
        context.history.count_work_by("record with a dead letter", dead.len() as u64);
        for offset in offsets.difference(dead) {
            let fate = fates.get(&(partition, *offset));
            if fate.is_none_or(|fate| fate.acceptances == 0) {
                self.broken(
                    context,
                    (partition, *offset),
                    format!("is lost: not accepted, and no dead letter ({fate:?})"),
                );
            }
        }
        let is_compacted = self.topic.configs.contains(&("cleanup.policy", "compact"));
        for (at @ (_, offset), _) in fates.range((partition, log_start)..(partition + 1, 0)) {
            if !is_compacted && !offsets.contains(offset) {
                self.broken(context, *at, "was delivered, and is no committed record".to_owned());
            }
        }
    }

    fn change(
        &self,
        by: &Recipient,
        acknowledgements: &Acknowledgements,
        change: impl Fn(&mut RecordFate, AcknowledgeType),
    ) {
        let mut fates = self.fates.lock();
        for (offset, kind) in acknowledgements {
            if let Some(fate) = fates.get_mut(&(by.partition, *offset)) {
                change(fate, *kind);
            }
        }
    }

    fn broken(&self, context: &JobContext, (partition, offset): (i32, i64), what: String) {
        context.history.broken(format!("rule 16: {}-{partition}/{offset} {what}", self.topic.name));
    }
}

pub fn header<T: std::str::FromStr>(headers: &[RecordHeader], name: &str) -> Option<T> {
    let header = headers.iter().find(|header| header.key == name)?;
    std::str::from_utf8(header.value.as_deref()?).ok()?.parse().ok()
}
