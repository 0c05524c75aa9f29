//! Decides how a replica repairs damaged offsets of its log (`docs/decisions/0042-replica-repair.md`).
//!
//! A replica that finds corrupt or unreadable batches *marks* their offsets, and refuses to serve them. The broker then
//! queries every other replica about those offsets, passes the replies to [`decide`], carries out the [`RepairStep`],
//! and repeats. The first rule that applies decides:
//!
//! 1. An in-sync replica's log starts after the first damaged offset, which is below the local high watermark, and the
//!    partition is not tiered. The records were deleted, so this replica advances its log start offset too. Fetching
//!    them would undo the deletion.
//! 2. This log or an in-sync replica's may have been compacted. Batches of two compacted logs must not be mixed, so
//!    rules 3 and 4 do not apply. A follower leaves the ISR and copies the whole log from a leader that has verified
//!    its own. A damaged leader waits until it is a follower.
//! 3. An in-sync replica has the first damaged offset, below both high watermarks. The batches are fetched from it,
//!    validated by [`can_splice`], and spliced into the segment.
//! 4. The object store covers the first damaged offset. The local log is evicted up to the end of the damaged segment.
//! 5. Every other replica has answered that it lacks the offsets. They are given up once [`is_in_ledger`] is true,
//!    unless they are a gap that predates the damage. If all replicas of a compacted log are damaged, only the leader,
//!    or the one replica that an operator reassigns the partition to, gives offsets up.
//! 6. Otherwise the replica waits, and the [`RepairState`] says for what.
//!
//! **Invariant:** no step removes or overwrites an intact record that has been neither deleted nor uploaded. A new copy
//! of a compacted log replaces the old log, which stays on disk until the replica is in sync again, unless it was
//! itself an unfinished copy. Offsets are given up only if every replica has answered that it lacks them, or if an
//! operator has reassigned a compacted partition to one damaged replica. A replica that does not respond may still have
//! the records. If a disk merely cannot read the offsets, giving them up also needs an operator's decision.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::ops::Range;

use odradek_common::seeded_bugs::{Bug, active};
use odradek_common::time::Timestamp;
use odradek_common::{BrokerId, LeaderEpoch, Offset, TopicIdPartition};
use odradek_metadata::losses::LossCause;
use odradek_metadata::replication::MinIsr;
use odradek_metadata::{Image, PartitionRegistration};
use odradek_records::{BatchHeader, slices};

/// The period of `odradek.repair.partitions.per.day`.
pub const DAY_MS: i64 = 24 * 60 * 60 * 1000;

/// What a replica with damaged offsets is doing about them, or waiting for. [`Self::remedy`] explains each state to
/// operators.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RepairState {
    Repairing,
    CopyingAnew,
    AwaitsLeader,
    AwaitsPeer,
    AwaitsLedger,
    AwaitsRoom,
    DailyLimit,
    PeersDisagree,
    AwaitsOperator,
    AllCorrupt,
}

impl RepairState {
    pub fn name(self) -> &'static str {
        match self {
            Self::Repairing => "repairing",
            Self::CopyingAnew => "copying_anew",
            Self::AwaitsLeader => "awaits_leader",
            Self::AwaitsPeer => "awaits_peer",
            Self::AwaitsLedger => "awaits_ledger",
            Self::AwaitsRoom => "awaits_room",
            Self::DailyLimit => "daily_limit",
            Self::PeersDisagree => "peers_disagree",
            Self::AwaitsOperator => "awaits_operator",
            Self::AllCorrupt => "all_corrupt",
        }
    }

    pub fn remedy(self) -> &'static str {
        match self {
            Self::Repairing => "none is needed: the broker is repairing the log from another replica",
            Self::CopyingAnew => "none is needed: the broker is copying the compacted log again from its leader",
            Self::AwaitsLeader => {
                "a compacted log is copied again once an intact replica leads and the ISR is larger than \
                 min.insync.replicas: start stopped brokers, complete a rolling upgrade, or add a replica"
            }
            Self::AwaitsPeer => {
                "start the brokers of the other replicas, and check the object store; unregister a broker that \
                 will not return"
            }
            Self::AwaitsLedger => {
                "no replica has these records: restore the segment's file now, or they enter the data loss ledger"
            }
            Self::AwaitsRoom => "free disk space for one segment in the log directory",
            Self::DailyLimit => {
                "reassign the partition to another broker and replace the disk, or raise odradek.repair.partitions.per.day"
            }
            Self::PeersDisagree => {
                "compare the replicas with `odradek topic verify`, and reassign the partition away from the wrong one"
            }
            Self::AwaitsOperator => {
                "no replica can read these records, and the broker keeps trying: repair the disk or make the segment's file \
                 accessible, or give the records up with `odradek loss give-up TOPIC:PARTITION`"
            }
            Self::AllCorrupt => {
                "all replicas of this compacted partition are corrupt: reassign it to the least damaged one alone, which \
                 loses that replica's damaged offsets even if another replica has them intact"
            }
        }
    }
}

/// What a replica knows about the integrity of its entire log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogCheck {
    /// The log has offsets that are marked as damaged.
    Damaged,
    /// No offsets are marked as damaged, but the log has not just been verified.
    Unchecked,
    /// The replica has just verified its entire log on request, and found no damage.
    Verified,
}

/// Another replica's response to a query about the damaged offsets, in the current leader epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PeerAnswer {
    /// True if the responding replica is in the ISR according to its own metadata.
    pub is_in_sync: bool,
    pub was_compacted: bool,
    pub check: LogCheck,
    pub log_start: Offset,
    pub high_watermark: Offset,
    /// The responding replica has no intact record from the first requested offset up to this one, exclusive.
    pub missing_to: Offset,
    /// True if some of the offsets that the responding replica lacks are damaged in its log, and not merely absent.
    pub is_damaged: bool,
    /// True if the responding replica's disk currently cannot read some of the offsets that it lacks.
    pub is_unreadable: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PeerReply {
    Answer(PeerAnswer),
    /// The peer returned batches that do not match the local log. See [`can_splice`].
    Disagrees,
    NoResponse,
}

/// Why the damaged offsets cannot be served.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DamageCause {
    Corrupt,
    /// The segment file exists, but cannot be opened or read. Its records may still be intact.
    Inaccessible,
}

/// The input of [`decide`]: one range of damaged offsets, the local replica's state, and the other replicas' replies.
#[derive(Clone, Debug)]
pub struct DamageFacts<'a> {
    pub local: BrokerId,
    pub partition: &'a PartitionRegistration,
    pub min_insync_replicas: MinIsr,
    /// The damaged offsets. The range is not empty, and does not begin below the local log start offset.
    pub offsets: Range<Offset>,
    pub cause: DamageCause,
    /// The gaps among the damaged offsets that the log already had when it was taken over from Kafka, in ascending
    /// order.
    pub inherited_gaps: &'a [Range<Offset>],
    /// True if an operator has allowed unreadable offsets to be given up, with `odradek loss give-up`.
    pub is_loss_permitted: bool,
    pub was_compacted: bool,
    pub high_watermark: Offset,
    /// For a tiered partition, the offset after the last record in the object store.
    pub uploaded_end: Option<Offset>,
    /// One reply for each replica that [`peers`] returns.
    pub replies: &'a [(BrokerId, PeerReply)],
}

/// The next action of a repair. It may cover only the start of the damaged range.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RepairStep {
    /// Fetch the start of the damaged range from this replica, and validate the batches with [`can_splice`].
    Fetch(BrokerId),
    /// Advance the log start offset to this offset, because an in-sync replica has already deleted the records before
    /// it.
    AdvanceLogStart(Offset),
    /// Delete the local records up to the end of the damaged segment, as far as the object store is verified to have
    /// them.
    Evict,
    /// Leave the ISR, and copy the whole log from the leader.
    FullResync,
    /// The start of the damaged range, up to this offset, is a gap that predates the damage. Skipping it loses no
    /// records.
    SkipGap(Offset),
    /// No replica has the start of the damaged range, up to this offset, or an operator is reassigning a compacted
    /// partition to this replica alone. Accept the data loss once [`is_in_ledger`] is true.
    GiveUp(Offset),
    Wait(RepairState),
}

/// Returns the other replicas, all of which a repair must query. One that is down may have the only intact copy, so it
/// is left out only after an operator has unregistered its broker.
pub fn peers(image: &Image, partition: &PartitionRegistration, local: BrokerId) -> Vec<BrokerId> {
    partition.replicas.iter().copied().filter(|id| *id != local && image.broker(*id).is_some()).collect()
}

/// Returns true if no other replica can be presumed to have the committed records of this one, so that only an operator
/// may give up the unreadable end of its log.
///
/// With an empty ISR and ELR, that holds only for a partition's single replica. Replicas that a reassignment is adding
/// do not count, because their copies may be incomplete. One of them is still elected if its log is the longest.
pub fn is_last_complete_replica(partition: &PartitionRegistration, local: BrokerId) -> bool {
    let PartitionRegistration { replicas, adding, isr, elr, .. } = partition;
    match Vec::from_iter(isr.iter().chain(elr).copied()).as_slice() {
        [] => replicas.iter().copied().filter(|id| !adding.contains(id)).eq([local]),
        complete => complete == [local],
    }
}

/// Returns true if a reassignment relies on this replica's existing log: it keeps this replica, removes others, and
/// either adds no replica or leaves only one.
///
/// Such a reassignment could delete the last intact copy, so the controller waits until the remaining replicas have
/// verified their logs. The result is false until all of them are in sync, because the reassignment cannot complete
/// earlier.
pub fn must_verify_for_reassignment(partition: &PartitionRegistration, local: BrokerId) -> bool {
    let mut remaining = partition.replicas.iter().filter(|id| !partition.removing.contains(id));
    let is_alone = remaining.clone().count() == 1;
    !partition.removing.is_empty()
        && remaining.clone().any(|id| *id == local)
        && remaining.all(|id| partition.isr.contains(id) && (is_alone || !partition.adding.contains(id)))
}

/// Returns the next step of a repair, by the rules in the module's overview.
pub fn decide(facts: &DamageFacts<'_>) -> RepairStep {
    assert!(!facts.offsets.is_empty(), "damage has offsets");
    let from = facts.offsets.start;

    // Fetching offsets that an in-sync replica has deleted would undo the deletion. This does not apply to a tiered
    // partition: its local log start offsets differ without any deletion, and the remote head holds the real one.
    let deleted_to =
        facts.in_sync_answers().map(|(_, answer)| answer.log_start).max().filter(|_| facts.uploaded_end.is_none());
    let start = deleted_to.map_or(from, |start| start.min(facts.offsets.end).min(facts.high_watermark));
    if start > from && !active(Bug::RepairUndoesDeletion) {
        return RepairStep::AdvanceLogStart(start);
    }

    let was_compacted = facts.was_compacted || facts.in_sync_answers().any(|(_, answer)| answer.was_compacted);
    let step = if was_compacted && !active(Bug::CompactedLogSpliced) {
        facts.decide_for_compacted()
    } else {
        facts.decide_for_uncompacted()
    };

    // A gap that the log had before the damage is not data loss, so it must stay out of the ledger.
    match (step, facts.inherited_gaps.iter().find(|gap| gap.end > from)) {
        (RepairStep::GiveUp(end), Some(gap)) if gap.start <= from => RepairStep::SkipGap(end.min(gap.end)),
        (RepairStep::GiveUp(end), Some(gap)) => RepairStep::GiveUp(end.min(gap.start)),
        (step, _) => step,
    }
}

impl DamageFacts<'_> {
    fn answers(&self) -> impl Iterator<Item = (BrokerId, &PeerAnswer)> {
        self.replies.iter().filter_map(|(id, reply)| match reply {
            PeerReply::Answer(answer) => Some((*id, answer)),
            _ => None,
        })
    }

    /// Returns the answers of the replicas that are in the ISR according to both their own metadata and this broker's.
    fn in_sync_answers(&self) -> impl Iterator<Item = (BrokerId, &PeerAnswer)> {
        self.answers().filter(|(id, answer)| answer.is_in_sync && self.partition.isr.contains(id))
    }

    fn missing_to(&self, answer: &PeerAnswer) -> Offset {
        if answer.check == LogCheck::Damaged && active(Bug::MarkedPeerDenies) {
            self.offsets.end
        } else {
            answer.missing_to
        }
    }

    /// Returns true if the records may still exist on a disk that is unreadable for now, and no operator has given them
    /// up.
    fn awaits_operator(&self) -> bool {
        let is_unreadable =
            self.cause == DamageCause::Inaccessible || self.answers().any(|(_, answer)| answer.is_unreadable);
        is_unreadable && !self.is_loss_permitted
    }

    /// Returns true if an in-sync replica proves that the damaged offsets up to `end`, which it lacks too, are a gap:
    /// its log spans them, and is intact there. A mirror's source or an earlier compaction may have left such a gap.
    fn is_gap_to(&self, end: Offset) -> bool {
        self.in_sync_answers().any(|(_, answer)| {
            !answer.is_damaged && answer.log_start <= self.offsets.start && end <= answer.high_watermark
        })
    }

    /// Decides for a log that was never compacted, into which another replica's batches can be spliced.
    fn decide_for_uncompacted(&self) -> RepairStep {
        let from = self.offsets.start;
        let has_records = |answer: &PeerAnswer| self.missing_to(answer) <= from;
        let is_committed = |answer: &PeerAnswer| from < answer.high_watermark.min(self.high_watermark);

        // A replica outside the ISR may have diverged, and uncommitted batches may differ, so neither can serve as the
        // source.
        let source = if active(Bug::StaleReplicaRepairs) {
            self.answers().filter(|(_, answer)| has_records(answer)).min_by_key(|(_, answer)| answer.is_in_sync)
        } else {
            self.in_sync_answers().find(|(_, answer)| has_records(answer) && is_committed(answer))
        };

        match source {
            Some((source, _)) => RepairStep::Fetch(source),
            None if self.uploaded_end.is_some_and(|end| from < end) => RepairStep::Evict,
            None => match self.decide_without_source(RepairState::AwaitsPeer) {
                RepairStep::GiveUp(end) if self.is_gap_to(end) => RepairStep::SkipGap(end),
                step => step,
            },
        }
    }

    /// Decides for a compacted log. It never takes single batches from a peer, which could resurrect deleted keys.
    ///
    /// ```text
    /// offset   3        8
    /// local    k=v      (damaged)   offset 8 was the tombstone of k
    /// peer     --       --          the cleaner has removed the value, and later the tombstone
    /// ```
    ///
    /// Taking only offset 8 from the peer would leave `k=v` without its tombstone. So the whole log is copied from the
    /// leader.
    fn decide_for_compacted(&self) -> RepairStep {
        let PartitionRegistration { leader, isr, adding, removing, balance_goal, .. } = self.partition;

        // A replica that is being added cannot catch up while its sources are damaged, so it is no source either.
        let has_marked_peer = self.answers().any(|(_, answer)| answer.check == LogCheck::Damaged);
        let is_no_source = |(id, answer): &(BrokerId, &PeerAnswer)| {
            answer.check == LogCheck::Damaged || (has_marked_peer && adding.contains(id) && !isr.contains(id))
        };

        // This is the only replica, or an operator (not the balancer) is reassigning the partition to it alone, and so
        // accepts the loss of its damaged offsets. It need not be the leader, because leadership moves only to an
        // intact replica.
        let is_chosen = balance_goal.is_none()
            && (*leader == self.local || isr.contains(&self.local))
            && !removing.contains(&self.local)
            && self.replies.iter().all(|(id, reply)| removing.contains(id) && matches!(reply, PeerReply::Answer(_)))
            && self.answers().all(|answer| is_no_source(&answer));
        if is_chosen && (self.cause == DamageCause::Corrupt || self.is_loss_permitted) {
            return RepairStep::GiveUp(self.offsets.end);
        }

        // No replica is intact, so there is no log to copy.
        if self.partition.has_leader() && self.answers().filter(is_no_source).count() == self.replies.len() {
            let is_inaccessible = self.cause == DamageCause::Inaccessible;
            let state = if is_inaccessible { RepairState::AwaitsOperator } else { RepairState::AllCorrupt };
            return match self.decide_without_source(state) {
                // Another replica has the records after a gap, so nothing is lost yet.
                RepairStep::GiveUp(end) if end < self.offsets.end && self.is_gap_to(end) => RepairStep::Wait(state),
                // The leader gives the offsets up, and the others then copy its log.
                RepairStep::GiveUp(_) if *leader != self.local => RepairStep::Wait(RepairState::AwaitsLedger),
                step => step,
            };
        }

        // A follower copies the leader's log. The leader must have verified that log first, or the copy could replace
        // intact records with damage. Leaving the ISR must not stop producers by shrinking it below
        // `min.insync.replicas`.
        if *leader != self.local {
            let is_whole = |answer: &PeerAnswer| {
                answer.check == LogCheck::Verified
                    || (answer.check == LogCheck::Unchecked && active(Bug::CopyFromUncheckedLeader))
            };
            let has_source = self.in_sync_answers().any(|(id, answer)| id == *leader && is_whole(answer));
            let min_isr = self.min_insync_replicas.of(self.partition.replication_factor());
            let may_leave = !isr.contains(&self.local) || isr.len() > min_isr;
            // The controller enforces the minimum ISR size too, but the replica stops fetching while it waits for the
            // response.
            let may_leave = may_leave || active(Bug::RepairLeavesSmallIsr);
            let is_checking =
                self.in_sync_answers().any(|(id, answer)| id == *leader && answer.check == LogCheck::Unchecked);

            return if has_source && may_leave {
                RepairStep::FullResync
            } else if is_checking && may_leave {
                RepairStep::Wait(RepairState::Repairing)
            } else {
                RepairStep::Wait(RepairState::AwaitsLeader)
            };
        }

        // A damaged leader waits for an intact in-sync replica to take over, and then copies from it.
        if self.in_sync_answers().any(|(_, answer)| answer.check != LogCheck::Damaged && !answer.is_damaged) {
            return RepairStep::Wait(RepairState::AwaitsLeader);
        }
        self.decide_without_source(RepairState::AwaitsPeer)
    }

    /// Decides for offsets that cannot be fetched. They are given up only as far as every other replica has answered
    /// that it lacks them. If some replica may still have the first offset, the repair waits in the state `otherwise`,
    /// or in `PeersDisagree`.
    ///
    /// ```text
    /// offset      10   11   12   13
    /// local       xx   xx   xx   xx     xx: damaged
    /// replica 2   xx   xx   ok   ok     lacks offsets up to 12
    /// replica 3   xx   xx   xx   ok     lacks offsets up to 13
    /// ```
    ///
    /// Here 10 and 11 are given up. If replica 3 had not responded, nothing would be, because it might have them.
    fn decide_without_source(&self, otherwise: RepairState) -> RepairStep {
        let from = self.offsets.start;
        let lacks_to = self.replies.iter().map(|(_, reply)| match reply {
            PeerReply::Answer(answer) => self.missing_to(answer),
            PeerReply::NoResponse if active(Bug::SilenceIsDenial) => self.offsets.end,
            PeerReply::Disagrees | PeerReply::NoResponse => from,
        });
        match lacks_to.fold(self.offsets.end, Offset::min) {
            end if end > from && self.awaits_operator() => RepairStep::Wait(RepairState::AwaitsOperator),
            end if end > from => RepairStep::GiveUp(end),
            _ if self.replies.iter().any(|(_, reply)| *reply == PeerReply::Disagrees) => {
                RepairStep::Wait(RepairState::PeersDisagree)
            }
            _ => RepairStep::Wait(otherwise),
        }
    }
}

/// The damaged range of the local log that fetched batches are to replace, with the evidence to validate them against.
#[derive(Clone, Debug)]
pub struct SpliceSite {
    pub offsets: Range<Offset>,
    /// The lowest base offset that the first batch may have. It can precede `offsets`, because a log may start inside a
    /// batch.
    pub earliest: Offset,
    /// The headers of the intact local batches just before and after the damaged offsets.
    pub neighbours: Vec<BatchHeader>,
    /// The header of the first damaged batch, if it can still be parsed.
    pub damaged: Option<BatchHeader>,
}

/// Returns true if the fetched `batches` are intact, consecutive, and from the same history as the local log.
///
/// `neighbours` are the source's batches just before and after the damaged range, and `epoch_at` looks up the local
/// leader epochs. If two valid copies disagree, neither is changed, because a majority may have copied the wrong one.
pub fn can_splice(
    site: &SpliceSite,
    epoch_at: impl Fn(Offset) -> Option<LeaderEpoch>,
    batches: &[u8],
    neighbours: &[BatchHeader],
) -> bool {
    let checks_history = !active(Bug::StaleReplicaRepairs);
    let is_before = |header: &BatchHeader| header.base_offset < site.offsets.start;

    // The batches around the damage must be equal on both replicas. Empty ones are ignored, as they stand in for lost
    // records.
    let mut own = site.neighbours.iter().filter(|own| own.record_count > 0);
    let differs = |own: &BatchHeader| {
        neighbours.iter().any(|other| is_before(other) == is_before(own) && other.record_count > 0 && other != own)
    };
    if checks_history && own.any(differs) {
        return false;
    }

    // The CRC covers neither a batch's offset nor its leader epoch, so both are checked separately.
    let mut bases = site.earliest..=site.offsets.start;
    for batch in slices(batches) {
        let Ok(batch) = batch else { return false };
        let header = batch.header;
        let is_intact = header.check_crc(batch.bytes).is_ok() || active(Bug::DamagedSourceCopied);
        let is_next = bases.contains(&header.base_offset) && header.next_offset() > *bases.end();
        // If the damaged local batch has the same header, a mismatch means that the local leader epoch file is damaged.
        let has_epoch = header.leader_epoch == LeaderEpoch::NONE
            || site.damaged == Some(header)
            || epoch_at(header.last_offset()).is_none_or(|epoch| epoch == header.leader_epoch);
        if !is_intact || !is_next || header.next_offset() > site.offsets.end || (checks_history && !has_epoch) {
            return false;
        }
        bases = header.next_offset()..=header.next_offset();
    }
    !batches.is_empty()
}

/// Returns true if readers may skip the lost `offsets`: the data loss ledger covers them, or is full.
/// Waiting for the ledger entry ensures that a crash cannot leave a loss unreported.
pub fn is_in_ledger(image: &Image, id: TopicIdPartition, offsets: &Range<Offset>) -> bool {
    let ledger = image.losses();
    let known = ledger.of_partition(id).filter(|loss| loss.cause == LossCause::DamagedSegment);
    let mut known = Vec::from_iter(known.filter_map(|loss| Some(loss.from?..loss.to?)));
    known.sort_by_key(|range| range.start);
    crate::tiering::evidence::missing_ranges(offsets.clone(), known).is_empty()
        || ledger.overflow().is_some()
        || active(Bug::SkippedBeforeLedger)
}

/// The time of each partition's last repair in one log directory. Repairs per day are limited, because faulty memory or
/// a bug could mark every segment as damaged, and the repairs themselves would then endanger the data.
#[derive(Clone, Copy, Debug)]
pub struct RecentRepairs<'a> {
    pub repaired: &'a BTreeMap<TopicIdPartition, Timestamp>,
    pub now: Timestamp,
}

/// Returns true if the stored time `at` is recent. A time far in the future stems from a wrong clock, and is not.
pub fn is_within_a_day(at: Timestamp, now: Timestamp) -> bool {
    now.0.abs_diff(at.0) < DAY_MS.unsigned_abs()
}

impl RecentRepairs<'_> {
    fn is_recent(&self, at: Timestamp) -> bool {
        is_within_a_day(at, self.now)
    }

    pub fn count(&self) -> usize {
        self.repaired.values().filter(|at| self.is_recent(**at)).count()
    }

    /// Returns true if repairing `id` stays within `partitions_max` partitions per day. A partition counts once,
    /// however often it is repaired.
    pub fn allows(&self, id: TopicIdPartition, partitions_max: usize) -> bool {
        let is_counted = partitions_max > 0 && self.repaired.get(&id).is_some_and(|at| self.is_recent(*at));
        is_counted || self.count() < partitions_max || active(Bug::RepairsUnlimited)
    }
}
