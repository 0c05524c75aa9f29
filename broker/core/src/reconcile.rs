//! Decides which records a replica removes from its log in order to agree with its upstream.
//!
//! The upstream is usually the partition's leader (see [`Upstream`]). When a fetcher learns something that may require
//! a change to the local log, it passes that to [`reconcile`] as a [`TruncationCause`]. The result is a
//! [`TruncationPlan`], which no other code can construct, and without which a fetcher removes no records. This module
//! does no I/O.
//!
//! **Invariant:** every record below the local high watermark that a plan removes was deleted by retention or on
//! request, exists elsewhere, or is set aside on disk. Each plan is checked for this before it is returned
//! ([`TruncationPlan::unaccounted`]).
//!
//! # Outcomes
//!
//! - The log stays as it is.
//! - Its start advances, because the upstream has deleted those records.
//! - It is *truncated* to an offset, as in KIP-101.
//! - It is *restarted*: emptied, and continued at the offset where the upstream's records begin.
//! - It gets a *full resync*: it is restarted at offset 0, and fetched from the leader again.
//! - A compacted mirror is emptied and copied from its source again, on all replicas (`plan_mirror_resync`).
//! - The change is refused until the metadata changes ([`TruncationRefusal`]).
//!
//! Removed records can be set aside in two ways. A *tail* is a range that may have been committed and may exist nowhere
//! else. It is reported in the data loss ledger, which is the metadata's list of possibly lost records, and stays until
//! an operator removes it. A *replaced log* is the whole old log. It is deleted automatically once the replica is in
//! sync again, unless the ledger suggests that the leader lacks some of its records.
//!
//! # Dangers
//!
//! Comparing leader epochs is enough only for logs that keep all their records. The other rules guard against these
//! cases:
//!
//! 1. **Missed tombstone.** The leader has compacted away a tombstone or marker that the follower never fetched. The
//!    follower gets a full resync ([`TruncationCause::CompactionGap`]).
//! 2. **Hidden divergence.** The leader has compacted away the start of an epoch, so its log seems to include the
//!    follower's uncommitted records. The follower gets a full resync (`compaction_may_hide_divergence`).
//! 3. **Truncating a compacted log.** The follower's cleaner may have dropped older values in favour of the records
//!    that are now truncated. The follower gets a full resync (`plan_truncation`).
//! 4. **Reused epoch.** After a recovery of the controller quorum, equal epochs do not prove equal records. The
//!    follower compares its last batch, and truncates the whole epoch if that differs ([`TruncationCause::LastBatch`]).
//! 5. **Deleting the last copy.** After an unclean election, a quorum recovery or corruption on the leader, this
//!    replica may hold the only copy of committed records. They are set aside (`may_be_committed`,
//!    `plan_restart_keeping_lost`, `offsets_not_in_store`).
//! 6. **Electing an emptied replica.** A full resync is refused while the replica is in the ISR or the ELR.
//! 7. **A source that loses data.** A mirror's leader discards or skips records only if the metadata permits it.
//!
//! Retention and compaction follow a config, and need no plan. `log_fate` decides about whole logs that no partition
//! uses.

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
use crate::log_fate::{later_elections, unacknowledged_damage};
use crate::partition::mirrored::MirrorHold;
use crate::partition::{EpochEnd, follower};

/// Where a replica's records come from.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Upstream {
    Leader(BrokerId),
    /// The source cluster, for the leader of a mirrored partition.
    Source,
    /// The object store, for a new leader whose log does not continue the uploaded records, or that must first read
    /// transaction outcomes from there.
    Store,
    /// The current log, for its future log in another log directory (KIP-113).
    Original,
    /// The partition has no leader.
    Nobody,
}

/// What a replica has learnt about its upstream that may require a change to its log.
#[derive(Clone, Copy, Debug)]
pub enum TruncationCause {
    /// The upstream reported a diverging epoch (KIP-595): the logs diverge at the end of this epoch, or earlier.
    Diverges(EpochEnd),
    /// The follower has fetched the leader's counterpart of its own last batch, to detect a divergence that epochs do
    /// not show. `of_leader` is the leader's batch at the same offset, or its next one. Both have passed their
    /// checksums.
    LastBatch {
        own: BatchHeader,
        of_leader: BatchHeader,
        /// The leader's current epoch.
        leader_epoch: LeaderEpoch,
        /// True if the leader has warned that the local log ends before the leader's compaction horizon.
        is_below_compaction_horizon: bool,
    },
    /// The fetched records have a gap at `skipped`. If that is before the leader's compaction horizon, the gap may have
    /// held a tombstone or marker, and continuing would keep a deleted key forever:
    ///
    /// ```text
    /// offset     5      6     7    8
    /// follower   k=v1   a=1
    /// leader     --     a=1   --   b=2    compaction removed k=v1, and later its tombstone at 7
    /// ```
    CompactionGap { skipped: Offset, compaction_horizon: Offset },
    /// The local log has lost its first segments, and this is the offset of the leader's first batch at or after the
    /// local log start.
    FirstBatch(Offset),
    /// The local log is corrupt, and only a full resync can repair it.
    Damaged,
    /// The leader's log starts at this offset, after the local log start. Local records before it cannot be compared
    /// with the leader's.
    Incomparable(Offset),
    /// The upstream has none of the local records from this offset on, usually because its log ends there.
    EndsAt(Offset),
    /// The log must be emptied and continue at this offset, because the upstream has none of the local records, or
    /// because a mirror or future log starts over.
    StartsAt(Offset),
    /// The leader has deleted the records before this offset, all of which are committed in the local log.
    DeletedBefore(Offset),
    /// The replica is to restart after records that are in the object store, instead of fetching them.
    InObjectStore(StoreEvidence),
}

/// What is known about the object store when a replica is to restart its log after the uploaded records.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct StoreEvidence {
    /// The metadata of the partition's records in the object store.
    pub head: RemoteHead,
    /// The offset at which the log restarts: the end of the uploaded records, or the start of the leader's local log.
    pub restart: Offset,
    /// The first offset of the local log whose record the object store may lack, if any.
    pub unstored: Option<Offset>,
    /// True if the leader has refused a fetch from the current log end with OFFSET_MOVED_TO_TIERED_STORAGE.
    pub is_refused: bool,
}

/// Why a log cannot be reconciled until the metadata changes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum TruncationRefusal {
    /// The leader of a mirrored partition may discard or skip records only if the metadata permits it.
    #[error(transparent)]
    Mirror(#[from] MirrorHold),
    /// The replica needs a full resync but is in the ISR or the ELR, so it could be elected with an incomplete log.
    #[error("the replica has to leave the ISR before it copies the log again")]
    Electable,
}

/// Decides how the `local` log must change, given what the replica has learnt about its `upstream`. Returns `None` if
/// the log stays as it is.
///
/// # Errors
///
/// Refuses a full resync of an electable replica, and a mirror's truncation or gap that the metadata does not permit.
///
/// # Panics
///
/// Panics if the plan would delete committed records without a reason, which would be a bug in this module.
pub fn reconcile(
    local: &LocalLog<'_>,
    upstream: Upstream,
    cause: TruncationCause,
    history: PartitionHistory,
    ledger: &LossLedger,
) -> Result<Option<TruncationPlan>, TruncationRefusal> {
    let facts = ReplicaFacts { local, upstream, history, ledger };
    let plan = match cause {
        TruncationCause::Diverges(diverging) => facts.plan_divergence(local.common_end(diverging))?,
        TruncationCause::LastBatch { own, of_leader, leader_epoch, is_below_compaction_horizon } => {
            match local.last_epoch_start() {
                // The logs have different records under the same epoch, so no record of that epoch can be trusted.
                Some(start)
                    if has_epoch_gap(local.last_epoch(), leader_epoch) && follower::is_forked(&own, &of_leader) =>
                {
                    facts.plan_divergence(start)?
                }
                _ if is_below_compaction_horizon && facts.compaction_may_hide_divergence(&own, &of_leader) => {
                    // The leader may lack records that this replica has acknowledged with `acks=1`.
                    let has_promised = local.high_watermark < local.acknowledged_end;
                    Some(facts.plan_full_resync()?.with_tail(has_promised.then_some(local.high_watermark..local.end)))
                }
                _ => None,
            }
        }
        TruncationCause::CompactionGap { skipped, compaction_horizon } if skipped < compaction_horizon => {
            Some(facts.plan_full_resync()?)
        }
        TruncationCause::CompactionGap { .. } => None,
        TruncationCause::FirstBatch(leader_first) => facts.plan_missing_start(leader_first)?,
        TruncationCause::Damaged => Some(facts.plan_full_resync()?),
        TruncationCause::Incomparable(start) => facts.plan_set_aside(start),
        TruncationCause::EndsAt(end) => facts.plan_truncation(end, end)?,
        TruncationCause::StartsAt(start) => facts.plan_restart(start)?,
        TruncationCause::DeletedBefore(start) => facts.plan_following_leader_start(start),
        TruncationCause::InObjectStore(store) => facts.plan_restart_after_store(store),
    };

    if let Some(plan) = &plan {
        plan.check(local);
    }
    Ok(plan)
}

/// Plans to advance the log start offset as far as `evidence` allows, but not past the high watermark. Returns `None`
/// if the log already starts there or later.
pub fn plan_start(local: &LocalLog<'_>, evidence: StartEvidence) -> Option<TruncationPlan> {
    let start = evidence.start().min(local.high_watermark);
    if start <= local.start {
        return None;
    }
    let plan = TruncationPlan::new(local, LogChange::MoveStart(start), DeletionReason::Start(evidence));
    plan.check(local);
    Some(plan)
}

/// The inputs of one decision, shared by all its rules.
struct ReplicaFacts<'a> {
    local: &'a LocalLog<'a>,
    upstream: Upstream,
    history: PartitionHistory,
    ledger: &'a LossLedger,
}

impl ReplicaFacts<'_> {
    /// Plans the truncation of a log that agrees with its upstream only before `to`.
    fn plan_divergence(&self, to: Offset) -> Result<Option<TruncationPlan>, TruncationRefusal> {
        // A reported divergence means that at least the last record differs, even if this log no longer has its epoch.
        self.plan_truncation(to, to.min(self.local.end.plus(-1)))
    }

    /// Plans to remove the records from `to` on. `differs_from` matters only to mirrors. It is the first offset
    /// whose record the upstream lacks or has replaced.
    ///
    /// A compacted log cannot simply be truncated into its committed records, because the cleaner may have relied on
    /// them:
    ///
    /// ```text
    /// offset     5      6     7
    /// follower   --     a=1   k=v2    the cleaner removed k=v1 in favour of k=v2
    /// leader     k=v1   a=1           elected uncleanly, without offset 7
    /// ```
    ///
    /// Truncating to 7 would leave the follower with no value for `k`, so it gets a full resync instead.
    fn plan_truncation(&self, to: Offset, differs_from: Offset) -> Result<Option<TruncationPlan>, TruncationRefusal> {
        let local = self.local;
        self.check_mirror_permits(differs_from)?;
        if let Some(plan) = self.plan_mirror_resync(differs_from) {
            return Ok(Some(plan));
        }
        if to >= local.end {
            return Ok(None);
        }

        // A future log simply follows the current log, which has made its own decision.
        let change = LogChange::Truncate(to);
        if self.upstream == Upstream::Original {
            return Ok(Some(TruncationPlan::new(local, change, DeletionReason::Duplicate(self.upstream))));
        }

        let plan = if to > local.start && local.may_have_cleaned_from(to) && !active(Bug::CompactedLogCutInPlace) {
            // The leader lacks committed records, so the old log is kept even if it is an unfinished resync.
            self.plan_emptying()?.keeping_replaced()
        } else {
            TruncationPlan::new(local, change, DeletionReason::Uncommitted)
        };
        Ok(Some(plan.with_tail(self.may_be_committed(to).then_some(to..local.end))))
    }

    /// Plans a full resync, and decides whether to keep the old log until the new one is in sync.
    ///
    /// The old log is kept unless it is itself an unfinished copy that cannot hold lost records. Keeping those too
    /// would use more disk space each time a copy starts over.
    fn plan_full_resync(&self) -> Result<TruncationPlan, TruncationRefusal> {
        let plan = self.plan_emptying()?;
        let is_dispensable = self.local.unreached_copy_end.is_some() && !self.may_hold_lost_records();
        Ok(if is_dispensable { plan } else { plan.keeping_replaced() })
    }

    /// Plans to empty the log, and leaves it to the caller whether the old one is kept. Refuses while the replica is
    /// electable, because it could then become the leader with an incomplete log.
    fn plan_emptying(&self) -> Result<TruncationPlan, TruncationRefusal> {
        if self.local.is_electable {
            return Err(TruncationRefusal::Electable);
        }
        let reason = DeletionReason::FullResync { copy_end: self.local.unreached_copy_end };
        Ok(TruncationPlan::new(self.local, LogChange::Restart(Offset::ZERO), reason))
    }

    /// Returns true if this log may hold records that the leader has lost, through an unclean election, corruption or a
    /// quorum recovery.
    fn may_hold_lost_records(&self) -> bool {
        self.later_elections().next().is_some()
            || unacknowledged_damage(self.local.id, self.ledger).next().is_some()
            || self.history.has_recovery_after(self.local.last_epoch())
    }

    /// Plans to discard a compacted mirror's log and copy it from the source again, if committed records from `from` on
    /// must go. As for any compacted log, a truncation could lose keys. Unlike a full resync, this happens on all
    /// replicas, in sync or not. Returns `None` if the rule does not apply.
    fn plan_mirror_resync(&self, from: Offset) -> Option<TruncationPlan> {
        let local = self.local;
        let mirrored = local.mirror?;
        if self.history != PartitionHistory::Foreign && self.upstream != Upstream::Source {
            return None;
        }

        let is_permitted = mirrored.discardable_from().is_some_and(|first| from <= first);
        let is_committed = self.upstream == Upstream::Source || is_permitted || local.may_have_cleaned_from(from);
        let needs_resync = local.is_compacted && from < local.end && is_committed;

        let change = LogChange::Restart(mirrored.uploaded_end);
        let reason = DeletionReason::MirrorTruncation { upstream: self.upstream, from };
        needs_resync.then(|| TruncationPlan::new(local, change, reason))
    }

    /// Checks that a mirror's leader has an operator's permission to discard the records from `from` on, which its
    /// source has lost. Always succeeds for other upstreams.
    fn check_mirror_permits(&self, from: Offset) -> Result<(), MirrorHold> {
        match (self.upstream, self.local.mirror) {
            (Upstream::Source, Some(mirrored)) => mirrored.check_truncation(from.max(Offset::ZERO)),
            _ => Ok(()),
        }
    }

    /// Returns true if compaction on the leader may hide a divergence.
    ///
    /// ```text
    /// offset     9    10   11   12
    /// follower   e1   e1              offset 10 was never committed
    /// leader     e1   --   --   e2    epoch 2 began at 10, and compaction removed 10 and 11
    /// ```
    ///
    /// Epoch 1 now seems to end at 12, so the check of KIP-101 would keep offset 10. A follower whose records are all
    /// committed is safe, unless it is a mirror or an unclean election has lost some of them.
    fn compaction_may_hide_divergence(&self, follower_last: &BatchHeader, leader_next: &BatchHeader) -> bool {
        let local = self.local;
        let may_differ = local.high_watermark < local.end || local.mirror.is_some() || self.lost_tail().is_some();
        may_differ
            && leader_next.base_offset > follower_last.last_offset()
            && leader_next.leader_epoch > follower_last.leader_epoch
    }

    /// Plans a full resync of a log whose first segments are missing, if the leader has records in that range. An
    /// electable replica keeps its gap, because it may be the only one with the later records.
    fn plan_missing_start(&self, leader_first: Offset) -> Result<Option<TruncationPlan>, TruncationRefusal> {
        let leader_has_missing = self.local.missing_to.is_some_and(|end| leader_first < end);
        if leader_has_missing && !self.local.is_electable { self.plan_full_resync().map(Some) } else { Ok(None) }
    }

    /// Plans to set possibly lost records aside before following the leader's log start would delete them. Returns
    /// `None` if there are none.
    ///
    /// This concerns only a log that ends at or before `leader_start`, which loses all its records anyway, in sync or
    /// not. A longer log can be compared with the leader's, and is truncated first if it diverges.
    fn plan_set_aside(&self, leader_start: Offset) -> Option<TruncationPlan> {
        if self.local.end > leader_start {
            return None;
        }
        let plan = self.plan_restart_keeping_lost(leader_start);
        (plan.tail().is_some() || plan.keeps_replaced()).then_some(plan)
    }

    /// Plans to restart the log at the leader's log start, keeping the records that the leader may have lost rather
    /// than deleted.
    ///
    /// ```text
    /// offset     10   11   12   ..   20
    /// follower   e1   e1   e1              committed, and then offline
    /// leader     --   --   --   --   e2    elected uncleanly at 11; retention has since deleted up to 20
    /// ```
    ///
    /// The logs no longer overlap, so only the data loss ledger shows that 11 and 12 were lost. They become a tail. The
    /// rest of the log is kept too while the ledger has an unacknowledged election, or unacknowledged corruption within
    /// this log's offsets.
    fn plan_restart_keeping_lost(&self, start: Offset) -> TruncationPlan {
        let local = self.local;
        let reason = DeletionReason::Start(StartEvidence::Deleted(start));
        let plan = TruncationPlan::new(local, LogChange::Restart(start), reason);
        if !self.may_be_last_copy() {
            return plan;
        }

        let overlaps_log = |loss: &Loss| loss.from.is_none_or(|from| from < local.end) && loss.to > Some(local.start);
        let covers_corruption = unacknowledged_damage(local.id, self.ledger).any(overlaps_log);
        let plan = plan.with_tail(self.lost_tail());
        if covers_corruption || self.has_unacknowledged_election() { plan.keeping_replaced() } else { plan }
    }

    /// Returns true if the ledger has an unacknowledged unclean election after this log's last record, and this log may
    /// be the last copy. The entry's range may then be too small:
    ///
    /// ```text
    /// offset     8    9    10
    /// this log   e2   e2   e2    committed
    /// elected    e1   e1         never committed; the ledger's entry starts at its end, 10
    /// ```
    ///
    /// Offsets 8 and 9 are lost too. So a log that cannot be compared is kept whole until an operator acknowledges the
    /// entry.
    fn has_unacknowledged_election(&self) -> bool {
        self.may_be_last_copy() && self.later_elections().any(|loss| !loss.is_acknowledged)
    }

    /// Returns the offsets of this log that, according to the ledger, a later unclean election has lost.
    fn lost_tail(&self) -> Option<Range<Offset>> {
        let from = self.later_elections().filter_map(|loss| loss.from).min()?.max(self.local.start);
        (from < self.local.end && self.may_be_last_copy()).then_some(from..self.local.end)
    }

    /// Returns true if this log could be the last copy of any record. An empty log cannot. Neither can a mirror: its
    /// records come from its source, and its epochs cannot be compared with those in the ledger. Also returns false if
    /// the metadata lacks the partition.
    fn may_be_last_copy(&self) -> bool {
        self.local.start < self.local.end
            && self.history != PartitionHistory::Foreign
            && !active(Bug::LostRecordsErased)
    }

    /// Plans to empty the log and continue at `start`.
    fn plan_restart(&self, start: Offset) -> Result<Option<TruncationPlan>, TruncationRefusal> {
        let local = self.local;
        let reason = match (self.upstream, local.mirror) {
            (Upstream::Original, _) => DeletionReason::Duplicate(self.upstream),
            // The source has deleted records before the mirror copied them, which leaves a gap.
            (Upstream::Source, Some(mirrored)) if start > local.end => {
                mirrored.check_start(start)?;
                DeletionReason::Start(StartEvidence::Deleted(start))
            }
            // The source has lost or replaced the records that the mirror has.
            (Upstream::Source, Some(_)) => {
                let from = local.start.min(start);
                self.check_mirror_permits(from)?;
                if let Some(plan) = self.plan_mirror_resync(from) {
                    return Ok(Some(plan));
                }
                DeletionReason::MirrorTruncation { upstream: self.upstream, from }
            }
            // The log has grown past the leader's start since that offset was queried.
            _ if start < local.end => return Ok(None),
            _ => return Ok(Some(self.plan_restart_keeping_lost(start))),
        };
        Ok(Some(TruncationPlan::new(local, LogChange::Restart(start), reason)))
    }

    /// Plans to follow the leader's log start offset, but not across unacknowledged corruption that, according to the
    /// ledger, ends at that offset. A leader of release 0.4.0 or earlier that has lost its first segments reports a
    /// later start, although no deletion was requested.
    fn plan_following_leader_start(&self, leader_start: Offset) -> Option<TruncationPlan> {
        let corruption_at_start =
            unacknowledged_damage(self.local.id, self.ledger).filter(|loss| loss.to == Some(leader_start));
        let start = corruption_at_start.filter_map(|loss| loss.from).fold(leader_start, Offset::min);
        plan_start(self.local, StartEvidence::Deleted(start))
    }

    /// Plans to empty the log and continue after the records in the object store. Local records that the store may lack
    /// become a tail.
    fn plan_restart_after_store(&self, store: StoreEvidence) -> Option<TruncationPlan> {
        // A log that has caught up in the meantime may hold acknowledged records that the store lacks.
        if self.local.continues(&store.head) && !store.is_refused {
            return None;
        }

        let elected_end = self.later_elections().filter_map(|loss| loss.from).min();
        let reason = DeletionReason::Uploaded { store, elected_end };
        let plan = TruncationPlan::new(self.local, LogChange::Restart(store.restart), reason);
        let plan = plan.with_tail(self.offsets_not_in_store(store));
        Some(if self.has_unacknowledged_election() { plan.keeping_replaced() } else { plan })
    }

    /// Returns the local offsets that must be kept as a tail, because the object store lacks them, or may hold
    /// different records there after an unclean election or a quorum recovery.
    fn offsets_not_in_store(&self, store: StoreEvidence) -> Option<Range<Offset>> {
        let local = self.local;
        let head = store.head;
        let contradicts_head = local.end >= head.end && !local.continues(&head);

        // Find the first offset at which the store may have different records than this log.
        let lost_offsets = self.later_elections().map(|loss| {
            // An election cannot lose records that were uploaded before it.
            let unprotected_from = if head.last_epoch < loss.leader_epoch { head.end } else { head.start };
            loss.from.map_or(unprotected_from, |from| from.max(unprotected_from))
        });
        let has_lost_committed = contradicts_head && local.high_watermark >= head.end;
        let differs_from = if self.history.has_recovery_after(local.last_epoch()) {
            Some(head.start)
        } else {
            lost_offsets.min().filter(|from| *from < local.end).or(has_lost_committed.then_some(head.start))
        };

        // If the logs differ without any sign of data loss, the records after the head were never committed. Keeping
        // them would make the ledger report a loss.
        let end = if contradicts_head && differs_from.is_none() { head.end } else { local.end };
        let start = differs_from.into_iter().chain(store.unstored).min()?;
        (start < end).then_some(start..end)
    }

    /// Returns true if the records from `from` on may be committed, or were otherwise promised to a producer, so that a
    /// truncation must keep them as a tail.
    ///
    /// A follower's high watermark lags. After a clean election that does not matter, because the new leader has every
    /// committed record. After an unclean election or a quorum recovery, records above it may be committed too.
    fn may_be_committed(&self, from: Offset) -> bool {
        let may_be_committed = Some(from) < self.local.cleaned_to.max(Some(self.local.high_watermark))
            || self.history.has_recovery_after(self.local.last_epoch())
            || self.later_elections().next().is_some()
            || from < self.local.acknowledged_end;
        may_be_committed && !active(Bug::NameProvesLog)
    }

    /// Returns the ledger's entries for elections that may have lost committed records, and that happened after this
    /// log's last record was written. The overflow entry of a full ledger counts as one of them.
    fn later_elections(&self) -> impl Iterator<Item = &Loss> {
        later_elections(self.local.id, self.local.last_epoch(), self.ledger)
    }
}
