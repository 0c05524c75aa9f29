//! Decides which records a replica removes from its log in order to agree with its upstream.
//!
//! [`reconcile`] takes the facts about the local log, what the upstream has shown, the partition's history and the ledger of losses.
//! It returns a [`TruncationPlan`], which no other code can construct, and the shell truncates or restarts a log only with one.
//!
//! **Invariant:** each committed record that a plan removes was deleted on request, exists elsewhere, or is set aside.
//!
//! Retention, compaction and DeleteRecords follow a config or a request, and need no plan. `log_fate` decides about whole logs that
//! no partition uses.

mod history;
mod local_log;
mod plan;
#[cfg(test)]
mod tests;

use std::ops::Range;

use odradek_common::remote::RemoteHead;
use odradek_common::seeded_bugs::{Bug, active};
use odradek_common::{BrokerId, Offset};
use odradek_metadata::losses::{Loss, LossCause, LossLedger};
use odradek_records::BatchHeader;

pub use self::history::{PartitionHistory, has_epoch_gap};
pub use self::local_log::{EpochStart, LocalLog};
use self::plan::ErasureGrounds;
pub use self::plan::{LogChange, TruncationPlan, loss_of_tail};
use crate::log_fate::later_elections;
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
    LastBatch { own: BatchHeader, of_leader: BatchHeader },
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
#[derive(Clone, Copy, Debug)]
pub struct StoreEvidence {
    pub head: RemoteHead,
    /// The head's end, or the start of the leader's local log.
    pub restart: Offset,
    /// The store may lack the log's record at this offset.
    pub unstored: Option<Offset>,
    /// The leader has refused a fetch from the log's present end.
    pub is_refused: bool,
}

/// Returns `None` if the log stays as it is.
///
/// # Errors
/// The leader of a mirrored partition discards or skips records only if the metadata names them.
pub fn reconcile(
    local: &LocalLog<'_>,
    upstream: Upstream,
    reason: CutReason,
    history: PartitionHistory,
    ledger: &LossLedger,
) -> Result<Option<TruncationPlan>, MirrorHold> {
    let facts = ReplicaFacts { local, upstream, history, ledger };
    let plan = match reason {
        CutReason::Diverges(other) => facts.diverged_at(local.common_end(other))?,
        CutReason::LastBatch { own, of_leader } => match local.last_epoch_start() {
            Some(start) if follower::is_forked(&own, &of_leader) => facts.diverged_at(start)?,
            _ => None,
        },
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

struct ReplicaFacts<'a> {
    local: &'a LocalLog<'a>,
    upstream: Upstream,
    history: PartitionHistory,
    ledger: &'a LossLedger,
}

impl ReplicaFacts<'_> {
    fn diverged_at(&self, to: Offset) -> Result<Option<TruncationPlan>, MirrorHold> {
        // The last record differs, also if this log no longer has its epoch.
        self.truncated(to, to.min(self.local.end.plus(-1)))
    }

    /// Removes the records from `to` on. `differs_from` is the first offset at which the upstream has another record, or none.
    fn truncated(&self, to: Offset, differs_from: Offset) -> Result<Option<TruncationPlan>, MirrorHold> {
        let local = self.local;
        if let Some(plan) = self.mirror_copied_again(differs_from)? {
            return Ok(Some(plan));
        }
        if to >= local.end {
            return Ok(None);
        }
        let change = LogChange::Truncate(to);
        Ok(Some(if self.upstream == Upstream::Original {
            TruncationPlan::new(local, change, ErasureGrounds::Duplicate)
        } else if self.may_be_committed(to) {
            TruncationPlan::new(local, change, ErasureGrounds::Uncommitted).with_tail(Some(to..local.end))
        } else {
            TruncationPlan::new(local, change, ErasureGrounds::Uncommitted)
        }))
    }

    /// A compacted mirror that loses committed records is copied again from its start. The cleaner may have removed earlier values of
    /// their keys, which the source still has.
    fn mirror_copied_again(&self, from: Offset) -> Result<Option<TruncationPlan>, MirrorHold> {
        let local = self.local;
        let Some(mirrored) = local.mirror else { return Ok(None) };
        if self.upstream == Upstream::Source {
            mirrored.check_cut(from.max(Offset::ZERO))?;
        }
        let is_committed = self.upstream == Upstream::Source
            || mirrored.discardable_from().is_some_and(|first| from <= first)
            || Some(from) < local.cleaned_to.max(Some(local.high_watermark));
        let is_copied_again = local.is_compacted && from < local.end && is_committed;
        let change = LogChange::Restart(mirrored.uploaded_end);
        Ok(is_copied_again.then(|| TruncationPlan::new(local, change, ErasureGrounds::Requested)))
    }

    fn restarted(&self, start: Offset) -> Result<Option<TruncationPlan>, MirrorHold> {
        let local = self.local;
        if let (Upstream::Source, Some(mirrored)) = (self.upstream, local.mirror) {
            if start > local.end {
                mirrored.check_start(start)?;
            } else if let Some(plan) = self.mirror_copied_again(local.start.min(start))? {
                return Ok(Some(plan));
            }
        }
        let grounds =
            if self.upstream == Upstream::Original { ErasureGrounds::Duplicate } else { ErasureGrounds::Requested };
        Ok(Some(TruncationPlan::new(local, LogChange::Restart(start), grounds)))
    }

    /// A leader of release 0.4.0 or earlier that has lost its first segments starts later without a request.
    fn without_deleted(&self, leader_start: Offset) -> Option<TruncationPlan> {
        let is_its_damage = |loss: &&Loss| {
            loss.cause == LossCause::DamagedSegment && !loss.is_acknowledged && loss.to == Some(leader_start)
        };
        let damaged = self.ledger.of_partition(self.local.id).filter(is_its_damage);
        let start = damaged.filter_map(|loss| loss.from).fold(leader_start, Offset::min);
        (start > self.local.start)
            .then(|| TruncationPlan::new(self.local, LogChange::MoveStart(start), ErasureGrounds::Requested))
    }

    fn restarted_after_store(&self, store: StoreEvidence) -> Option<TruncationPlan> {
        // A log that has caught up meanwhile may hold acknowledged records that the store lacks.
        if self.local.continues(&store.head) && !store.is_refused {
            return None;
        }
        let plan = TruncationPlan::new(self.local, LogChange::Restart(store.restart), ErasureGrounds::Stored);
        Some(plan.with_tail(self.not_in_store(store)))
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
        let may_be_committed = from < self.local.high_watermark
            || self.history.has_recovery_after(self.local.last_epoch())
            || self.later_elections().next().is_some();
        may_be_committed && !active(Bug::NameProvesLog)
    }

    fn later_elections(&self) -> impl Iterator<Item = &Loss> {
        later_elections(self.local.id, self.local.last_epoch(), self.ledger)
    }
}
