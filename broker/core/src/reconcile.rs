//! Decides which records a replica removes from its log in order to agree with its upstream.
//!
//! [`reconcile`] takes the facts about the local log, what the upstream has shown, the partition's history and the ledger of losses.
//! It returns a [`TruncationPlan`], which no other code can construct, and the shell truncates or restarts a log only with one.
//!
//! **Invariant:** each committed record that a plan removes was deleted on request, exists elsewhere, or is set aside.
//!
//! Compaction can make a follower's records wrong although their epochs agree with the leader's. Such a log is copied again:
//!
//! - The leader has dropped a tombstone or a marker that the follower never received ([`CutReason::Skips`]).
//! - The leader's log lacks the start of an epoch, and so seems to include the follower's uncommitted records ([`CutReason::LastBatch`]).
//! - The follower loses committed records, for which its cleaner may have dropped earlier values.
//!
//! Retention, compaction and a leader's DeleteRecords follow a config or a request, and need no plan. `log_fate` decides about whole
//! logs that no partition uses.

mod history;
mod local_log;
mod plan;
mod reason;
#[cfg(test)]
mod tests;

use std::ops::Range;

use odradek_common::remote::RemoteHead;
use odradek_common::seeded_bugs::{Bug, active};
use odradek_common::{BrokerId, LeaderEpoch, Offset};
use odradek_metadata::losses::{Loss, LossLedger};
use odradek_records::BatchHeader;

pub use self::history::{PartitionHistory, has_epoch_gap};
pub use self::local_log::{EpochStart, LocalLog};
pub use self::plan::{LogChange, TruncationPlan, loss_of_tail};
use self::reason::DeletionReason;
pub use self::reason::StartEvidence;
use crate::log_fate::{later_elections, open_damage};
use crate::partition::mirrored::MirrorHold;
use crate::partition::{EpochEnd, follower};

/// Where a replica's records come from.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Upstream {
    Leader(BrokerId),
    /// The other cluster, for the leader of a mirrored partition.
    Source,
    /// The object store, for a new leader whose log does not continue the uploaded records.
    Store,
    /// The log that is being copied to another directory, for its copy.
    Original,
    /// The partition has no leader.
    Nobody,
}

/// What a replica has learnt about its upstream.
#[derive(Clone, Copy, Debug)]
pub enum CutReason {
    /// The histories part at the end of this epoch, or earlier.
    Diverges(EpochEnd),
    /// The local log's last batch, and the leader's batch in its place or the next one. Both have passed their checksums.
    LastBatch {
        own: BatchHeader,
        of_leader: BatchHeader,
        /// The leader's present epoch.
        leader_epoch: LeaderEpoch,
        /// The leader has named a `forgotten_to` after the log's end.
        is_forgetful: bool,
    },
    /// The leader's records after the log's end lack the offset `skipped`, and it may have forgotten deletions before `forgotten_to`.
    Skips { skipped: Offset, forgotten_to: Offset },
    /// The offset of the leader's first batch from the local log's start on.
    FirstBatch(Offset),
    /// The local log has damage that only a new copy can repair.
    Damaged,
    /// The leader's log starts here, so it cannot show whether earlier records belong to its history.
    Incomparable(Offset),
    /// The upstream has no records from this offset on.
    EndsAt(Offset),
    /// The upstream has none of the local records, and continues at this offset.
    StartsAt(Offset),
    /// The leader's log start, which is within the committed records of the local log.
    DeletedBefore(Offset),
    /// The records before `restart` are in the object store.
    Stored(StoreEvidence),
}

/// What the store has shown to a replica that is to start after uploaded records.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct StoreEvidence {
    pub head: RemoteHead,
    /// The head's end, or the start of the leader's local log.
    pub restart: Offset,
    /// The store may lack the log's record at this offset.
    pub unstored: Option<Offset>,
    /// The leader has refused a fetch from the log's present end.
    pub is_refused: bool,
}

/// Why a log cannot be reconciled before the metadata changes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum CutRefusal {
    /// The leader of a mirrored partition discards or skips records only if the metadata names them.
    #[error(transparent)]
    Mirror(#[from] MirrorHold),
    /// The replica could be elected with a part of its log.
    #[error("the replica has to leave the ISR before it copies the log again")]
    InSync,
}

/// Returns `None` if the log stays as it is.
pub fn reconcile(
    local: &LocalLog<'_>,
    upstream: Upstream,
    reason: CutReason,
    history: PartitionHistory,
    ledger: &LossLedger,
) -> Result<Option<TruncationPlan>, CutRefusal> {
    let facts = ReplicaFacts { local, upstream, history, ledger };
    let plan = match reason {
        CutReason::Diverges(other) => facts.diverged_at(local.common_end(other))?,
        CutReason::LastBatch { own, of_leader, leader_epoch, is_forgetful } => match local.last_epoch_start() {
            Some(start) if has_epoch_gap(local.last_epoch(), leader_epoch) && follower::is_forked(&own, &of_leader) => {
                facts.diverged_at(start)?
            }
            _ if is_forgetful && facts.may_hide_divergence(&own, &of_leader) => Some(facts.copied_again()?),
            _ => None,
        },
        CutReason::Skips { skipped, forgotten_to } if skipped < forgotten_to => Some(facts.copied_again()?),
        CutReason::Skips { .. } => None,
        CutReason::FirstBatch(first) => facts.with_missing_start(first)?,
        CutReason::Damaged => Some(facts.copied_again()?),
        CutReason::Incomparable(start) => facts.without_lost(start),
        CutReason::EndsAt(end) => facts.truncated(end, end)?,
        CutReason::StartsAt(start) => facts.restarted(start)?,
        CutReason::DeletedBefore(start) => facts.without_deleted(start),
        CutReason::Stored(store) => facts.restarted_after_store(store),
    };
    if let Some(plan) = &plan {
        plan.check(local);
    }
    Ok(plan)
}

/// Plans the deletion of a log's first records. Returns `None` if the log starts there already.
pub fn plan_start(local: &LocalLog<'_>, evidence: StartEvidence) -> Option<TruncationPlan> {
    let start = evidence.start().min(local.high_watermark);
    let plan = (start > local.start)
        .then(|| TruncationPlan::new(local, LogChange::MoveStart(start), DeletionReason::Start(evidence)))?;
    plan.check(local);
    Some(plan)
}

struct ReplicaFacts<'a> {
    local: &'a LocalLog<'a>,
    upstream: Upstream,
    history: PartitionHistory,
    ledger: &'a LossLedger,
}

impl ReplicaFacts<'_> {
    fn diverged_at(&self, to: Offset) -> Result<Option<TruncationPlan>, CutRefusal> {
        // The last record differs, also if this log no longer has its epoch.
        self.truncated(to, to.min(self.local.end.plus(-1)))
    }

    /// Removes the records from `to` on. `differs_from` is the first offset at which the upstream has another record, or none.
    fn truncated(&self, to: Offset, differs_from: Offset) -> Result<Option<TruncationPlan>, CutRefusal> {
        let local = self.local;
        self.check_source_cut(differs_from)?;
        if let Some(plan) = self.mirror_copied_again(differs_from) {
            return Ok(Some(plan));
        }
        if to >= local.end {
            return Ok(None);
        }
        let change = LogChange::Truncate(to);
        if self.upstream == Upstream::Original {
            return Ok(Some(TruncationPlan::new(local, change, DeletionReason::Duplicate(self.upstream))));
        }
        let plan = if to > local.start && local.may_have_cleaned_from(to) && !active(Bug::CompactedLogCutInPlace) {
            // The leader lacks committed records, so even a partial copy is kept.
            self.full_resync()?.keeping_replaced()
        } else {
            TruncationPlan::new(local, change, DeletionReason::Uncommitted)
        };
        Ok(Some(plan.with_tail(self.may_be_committed(to).then_some(to..local.end))))
    }

    /// The log starts again without records. The old one stays on the disk until the new one is in sync, unless it is itself only
    /// a partial copy. Otherwise each restart of a copy would use up more of the disk.
    fn copied_again(&self) -> Result<TruncationPlan, CutRefusal> {
        let plan = self.full_resync()?;
        let is_dispensable = self.local.unreached_copy_end.is_some() && !self.may_have_lost_records();
        Ok(if is_dispensable { plan } else { plan.keeping_replaced() })
    }

    fn full_resync(&self) -> Result<TruncationPlan, CutRefusal> {
        if self.local.is_electable {
            return Err(CutRefusal::InSync);
        }
        let reason = DeletionReason::FullResync { copy_end: self.local.unreached_copy_end };
        Ok(TruncationPlan::new(self.local, LogChange::Restart(Offset::ZERO), reason))
    }

    /// Whether the log may have records that the leader has lost.
    fn may_have_lost_records(&self) -> bool {
        self.later_elections().next().is_some()
            || open_damage(self.local.id, self.ledger).next().is_some()
            || self.history.has_recovery_after(self.local.last_epoch())
    }

    /// A compacted mirror is emptied on all replicas at once, in sync or not, and copied from its source again.
    fn mirror_copied_again(&self, from: Offset) -> Option<TruncationPlan> {
        let local = self.local;
        let mirrored = local.mirror?;
        if self.history != PartitionHistory::Foreign && self.upstream != Upstream::Source {
            return None;
        }
        let is_permitted = mirrored.discardable_from().is_some_and(|first| from <= first);
        let is_committed = self.upstream == Upstream::Source || is_permitted || local.may_have_cleaned_from(from);
        let is_copied_again = local.is_compacted && from < local.end && is_committed;
        let change = LogChange::Restart(mirrored.uploaded_end);
        let reason = DeletionReason::MirrorCut { upstream: self.upstream, from };
        is_copied_again.then(|| TruncationPlan::new(local, change, reason))
    }

    /// Checks that an operator has given up the records that a source has lost.
    fn check_source_cut(&self, from: Offset) -> Result<(), MirrorHold> {
        match (self.upstream, self.local.mirror) {
            (Upstream::Source, Some(mirrored)) => mirrored.check_cut(from.max(Offset::ZERO)),
            _ => Ok(()),
        }
    }

    /// Whether the `last` batch may be of another history, and lies before the leader's first known batch of a later epoch. That epoch
    /// may have begun earlier.
    fn may_hide_divergence(&self, last: &BatchHeader, of_leader: &BatchHeader) -> bool {
        let local = self.local;
        let may_differ = local.high_watermark < local.end || local.mirror.is_some() || self.lost_tail().is_some();
        may_differ && of_leader.base_offset > last.last_offset() && of_leader.leader_epoch > last.leader_epoch
    }

    /// An electable replica keeps its hole: it may be the only one with the later records.
    fn with_missing_start(&self, leader_first: Offset) -> Result<Option<TruncationPlan>, CutRefusal> {
        let has_more = self.local.missing_to.is_some_and(|end| leader_first < end);
        if has_more && !self.local.is_electable { self.copied_again().map(Some) } else { Ok(None) }
    }

    /// Sets the records that may be lost aside before the leader's start deletes them. A log that reaches beyond that start can be
    /// compared, and is truncated first if it differs. Any other loses all its records anyway, in sync or not.
    fn without_lost(&self, leader_start: Offset) -> Option<TruncationPlan> {
        if self.local.end > leader_start {
            return None;
        }
        Some(self.restarted_keeping_lost(leader_start)).filter(|plan| plan.tail().is_some() || plan.keeps_replaced())
    }

    fn restarted_keeping_lost(&self, start: Offset) -> TruncationPlan {
        let local = self.local;
        let reason = DeletionReason::Start(StartEvidence::Deleted(start));
        let plan = TruncationPlan::new(local, LogChange::Restart(start), reason);
        if !self.may_be_last_copy() {
            return plan;
        }
        let is_here = |loss: &Loss| loss.from.is_none_or(|from| from < local.end) && loss.to > Some(local.start);
        let has_damaged = open_damage(local.id, self.ledger).any(is_here);
        let plan = plan.with_tail(self.lost_tail());
        if has_damaged || self.has_open_election() { plan.keeping_replaced() } else { plan }
    }

    /// An entry begins at the end of the elected log. If that log ended with uncommitted records, earlier offsets are lost too, so
    /// a log that cannot be compared stays whole until an operator has acknowledged the entry.
    fn has_open_election(&self) -> bool {
        self.may_be_last_copy() && self.later_elections().any(|loss| !loss.is_acknowledged)
    }

    /// The records that a later election is known to have lost.
    fn lost_tail(&self) -> Option<Range<Offset>> {
        let from = self.later_elections().filter_map(|loss| loss.from).min()?.max(self.local.start);
        (from < self.local.end && self.may_be_last_copy()).then_some(from..self.local.end)
    }

    /// A mirror's records are also at its source, and its epochs cannot be compared with those of the ledger.
    fn may_be_last_copy(&self) -> bool {
        self.local.start < self.local.end
            && self.history != PartitionHistory::Foreign
            && !active(Bug::LostRecordsErased)
    }

    fn restarted(&self, start: Offset) -> Result<Option<TruncationPlan>, CutRefusal> {
        let local = self.local;
        let reason = match (self.upstream, local.mirror) {
            (Upstream::Original, _) => DeletionReason::Duplicate(self.upstream),
            (Upstream::Source, Some(mirrored)) if start > local.end => {
                mirrored.check_start(start)?;
                DeletionReason::Start(StartEvidence::Deleted(start))
            }
            (Upstream::Source, Some(_)) => {
                let from = local.start.min(start);
                self.check_source_cut(from)?;
                if let Some(plan) = self.mirror_copied_again(from) {
                    return Ok(Some(plan));
                }
                DeletionReason::MirrorCut { upstream: self.upstream, from }
            }
            // The log has grown past the leader's start since the look-up.
            _ if start < local.end => return Ok(None),
            _ => return Ok(Some(self.restarted_keeping_lost(start))),
        };
        Ok(Some(TruncationPlan::new(local, LogChange::Restart(start), reason)))
    }

    /// A leader of release 0.4.0 or earlier that has lost its first segments starts later without a request.
    fn without_deleted(&self, leader_start: Offset) -> Option<TruncationPlan> {
        let damaged = open_damage(self.local.id, self.ledger).filter(|loss| loss.to == Some(leader_start));
        let start = damaged.filter_map(|loss| loss.from).fold(leader_start, Offset::min);
        plan_start(self.local, StartEvidence::Deleted(start))
    }

    fn restarted_after_store(&self, store: StoreEvidence) -> Option<TruncationPlan> {
        // A log that has caught up meanwhile may hold acknowledged records that the store lacks.
        if self.local.continues(&store.head) && !store.is_refused {
            return None;
        }
        let elected_end = self.later_elections().filter_map(|loss| loss.from).min();
        let reason = DeletionReason::Uploaded { store, elected_end };
        let plan = TruncationPlan::new(self.local, LogChange::Restart(store.restart), reason);
        let plan = plan.with_tail(self.not_in_store(store));
        Some(if self.has_open_election() { plan.keeping_replaced() } else { plan })
    }

    /// The offsets that the store lacks, or where it may have other records after an unclean election or a recovery.
    fn not_in_store(&self, store: StoreEvidence) -> Option<Range<Offset>> {
        let local = self.local;
        let head = store.head;
        let contradicts_head = local.end >= head.end && !local.continues(&head);
        let elections = self.later_elections().map(|loss| {
            // An election loses nothing that was uploaded before it.
            let first = if head.last_epoch < loss.leader_epoch { head.end } else { head.start };
            loss.from.map_or(first, |from| from.max(first))
        });
        let has_lost_committed = contradicts_head && local.high_watermark >= head.end;
        let replaced = if self.history.has_recovery_after(local.last_epoch()) {
            Some(head.start)
        } else {
            elections.min().filter(|from| *from < local.end).or(has_lost_committed.then_some(head.start))
        };
        // The rest was never committed, and the ledger would take a tail that ends after the head for a loss.
        let end = if contradicts_head && replaced.is_none() { head.end } else { local.end };
        let start = replaced.into_iter().chain(store.unstored).min()?;
        (start < end).then_some(start..end)
    }

    /// A follower's high watermark lags, so after an unclean election or a recovery of the quorum the records above it may be
    /// committed too.
    fn may_be_committed(&self, from: Offset) -> bool {
        let may_be_committed = Some(from) < self.local.cleaned_to.max(Some(self.local.high_watermark))
            || self.history.has_recovery_after(self.local.last_epoch())
            || self.later_elections().next().is_some()
            || from < self.local.acknowledged_end;
        may_be_committed && !active(Bug::NameProvesLog)
    }

    fn later_elections(&self) -> impl Iterator<Item = &Loss> {
        later_elections(self.local.id, self.local.last_epoch(), self.ledger)
    }
}
