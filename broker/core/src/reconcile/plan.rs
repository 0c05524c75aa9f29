//! The result of [`reconcile`](super::reconcile): how a log changes, and what becomes of the records that it loses.

use std::ops::Range;

use odradek_common::seeded_bugs::{Bug, active};
use odradek_common::{LeaderEpoch, Offset, TopicIdPartition};
use odradek_metadata::losses::{Loss, LossCause};

use super::LocalLog;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LogChange {
    /// The records from this offset on leave the log.
    Truncate(Offset),
    /// All records leave the log, and it continues at this offset.
    Restart(Offset),
    /// The records before this offset are deleted.
    MoveStart(Offset),
}

/// Why the removed records that are not set aside may be erased.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum ErasureGrounds {
    Uncommitted,
    /// Retention, DeleteRecords or the operator of a mirror has given them up.
    Requested,
    /// The object store has just shown them.
    Stored,
    /// The log is a copy, and its original decides what is kept.
    Duplicate,
}

/// The permission to remove records from one log, in the state that it had when the plan was made.
#[derive(Clone, PartialEq, Eq, Debug)]
#[must_use]
pub struct TruncationPlan {
    id: TopicIdPartition,
    offsets: Range<Offset>,
    last_epoch: LeaderEpoch,
    change: LogChange,
    grounds: ErasureGrounds,
    tail: Option<Range<Offset>>,
    keeps_replaced: bool,
}

impl TruncationPlan {
    pub(super) fn new(local: &LocalLog<'_>, change: LogChange, grounds: ErasureGrounds) -> Self {
        Self {
            id: local.id,
            offsets: local.start..local.end,
            last_epoch: local.last_epoch(),
            change,
            grounds,
            tail: None,
            keeps_replaced: false,
        }
    }

    pub(super) fn with_tail(self, tail: Option<Range<Offset>>) -> Self {
        Self { tail, ..self }
    }

    pub(super) fn keeping_replaced(self) -> Self {
        assert!(matches!(self.change, LogChange::Restart(_)), "only a whole log is replaced");
        Self { keeps_replaced: true, ..self }
    }

    /// Whether the removed records before the tail stay on the disk until `log_fate::erases_replaced` releases them.
    pub fn keeps_replaced(&self) -> bool {
        self.keeps_replaced
    }

    /// The offsets of the log that the plan was made for.
    pub fn offsets(&self) -> Range<Offset> {
        self.offsets.clone()
    }

    pub fn change(&self) -> LogChange {
        self.change
    }

    /// The offsets that leave the log.
    pub fn removed(&self) -> Range<Offset> {
        let Range { start, end } = self.offsets;
        match self.change {
            LogChange::Truncate(to) => to.max(start)..end,
            LogChange::Restart(_) => start..end,
            LogChange::MoveStart(to) => start..to,
        }
    }

    /// The removed offsets that may be committed and exist nowhere else. They are kept beside the log until an operator removes them.
    pub fn tail(&self) -> Option<Range<Offset>> {
        self.tail.clone()
    }

    /// The ledger's entry for the tail. The broker reports it from the tail's own file, so that a crash cannot lose it.
    pub fn loss(&self) -> Option<Loss> {
        let tail = self.tail()?;
        Some(loss_of_tail(self.id, tail.start.max(self.offsets.start)..tail.end, self.last_epoch))
    }

    /// Whether the plan may remove a committed record at this offset.
    pub fn accounts_for(&self, offset: Offset) -> bool {
        self.grounds != ErasureGrounds::Uncommitted
            || self.keeps_replaced
            || self.tail.as_ref().is_some_and(|tail| tail.contains(&offset))
            || active(Bug::NameProvesLog)
    }

    pub(super) fn check(&self, local: &LocalLog<'_>) {
        let removed = self.removed();
        let is_committed = !removed.is_empty() && removed.start < local.high_watermark;
        assert!(!is_committed || self.accounts_for(removed.start), "a plan accounts for committed records: {self:?}");
        assert!(self.tail.as_ref().is_none_or(|tail| tail.end <= local.end), "a tail is part of its log: {self:?}");
    }
}

/// The entry for a tail whose last record has this epoch.
pub fn loss_of_tail(id: TopicIdPartition, offsets: Range<Offset>, last_epoch: LeaderEpoch) -> Loss {
    Loss { leader_epoch: LeaderEpoch(last_epoch.0.saturating_add(1)), ..Loss::of_range(LossCause::Cut, id, offsets) }
}
