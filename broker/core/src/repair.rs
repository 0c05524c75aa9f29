//! Decides what a replica does about damaged offsets, from what the other replicas have just said about them
//! (`docs/decisions/0042-replica-repair.md`).
//!
//! **Invariant:** no step removes or overwrites an intact record that nobody has deleted, except a new copy of a compacted log, which
//! keeps the old one. Offsets are given up only if every replica has answered that it lacks them. If a disk merely
//! cannot read them, that takes an operator's permission as well.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::ops::Range;

use odradek_common::seeded_bugs::{Bug, active};
use odradek_common::time::Timestamp;
use odradek_common::{BrokerId, LeaderEpoch, Offset, TopicIdPartition};
use odradek_metadata::losses::LossCause;
use odradek_metadata::{Image, PartitionRegistration};
use odradek_records::{BatchHeader, slices};

/// The period of `odradek.repair.partitions.per.day`.
pub const DAY_MS: i64 = 24 * 60 * 60 * 1000;

/// What a marked replica is doing, or waiting for.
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
                "start or upgrade the brokers of the other replicas, and check the object store; unregister a broker that \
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

/// What a replica knows about its whole log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogCheck {
    Marked,
    Unchecked,
    /// It has just checked all of it, on request.
    Whole,
}

/// Another replica's answer about the damaged offsets, in the present leader epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PeerAnswer {
    /// By its own metadata.
    pub is_in_sync: bool,
    pub was_compacted: bool,
    pub check: LogCheck,
    pub log_start: Offset,
    pub high_watermark: Offset,
    /// It has no intact record from the first requested offset up to this one.
    pub lacks_to: Offset,
    /// Some of those offsets are damaged there, and not just absent.
    pub is_damaged: bool,
    /// Its disk cannot read some of them at present.
    pub is_unreadable: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PeerReply {
    Answer(PeerAnswer),
    /// Its release does not know the question.
    Outdated,
    /// Its batches do not fit this log.
    Disagrees,
    Silent,
}

/// What is known about the damaged offsets themselves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DamageCause {
    Corrupt,
    /// Their file cannot be opened or read, and may be intact.
    Inaccessible,
}

#[derive(Clone, Debug)]
pub struct DamageFacts<'a> {
    pub local: BrokerId,
    pub partition: &'a PartitionRegistration,
    pub min_insync_replicas: usize,
    /// Not empty, and not below the local log's start.
    pub offsets: Range<Offset>,
    pub cause: DamageCause,
    /// The gaps among these offsets that the log had when Kafka last used it, ascending.
    pub inherited_gaps: &'a [Range<Offset>],
    /// An operator has permitted to give up the offsets that cannot be read.
    pub is_loss_permitted: bool,
    pub was_compacted: bool,
    pub high_watermark: Offset,
    /// The end of the records in the object store, for a tiered partition.
    pub uploaded_end: Option<Offset>,
    /// One for each of [`peers`].
    pub replies: &'a [(BrokerId, PeerReply)],
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RepairStep {
    /// Fetch the first offsets from this replica, and check them with [`fits`].
    Fetch(BrokerId),
    /// An in-sync replica has deleted the offsets before this one, on request. Do the same.
    StartAt(Offset),
    /// Give up the local records through the damaged segment, if the object store shows them.
    Evict,
    /// Leave the ISR, and copy the log from the leader.
    CopyAnew,
    /// The first offsets, up to this one, are a gap that the log had before the damage. Nothing is lost there.
    SkipGap(Offset),
    /// No replica has the first offsets, up to this one. Give them up once [`is_in_ledger`].
    GiveUp(Offset),
    Wait(RepairState),
}

/// The replicas that have to be asked. Only an operator excuses one, by unregistering its broker.
pub fn peers(image: &Image, partition: &PartitionRegistration, local: BrokerId) -> Vec<BrokerId> {
    partition.replicas.iter().copied().filter(|id| *id != local && image.broker(*id).is_some()).collect()
}

/// Whether a reassignment keeps this replica and removes others, and either makes no new copy or leaves only one replica. It could erase
/// the last whole copy, so the controller waits until the remaining replicas have checked their logs. They begin when all are in sync, as
/// the reassignment cannot end before.
pub fn is_last_replica(partition: &PartitionRegistration, local: BrokerId) -> bool {
    let mut remaining = partition.replicas.iter().filter(|id| !partition.removing.contains(id));
    let is_alone = remaining.clone().count() == 1;
    !partition.removing.is_empty()
        && remaining.clone().any(|id| *id == local)
        && remaining.all(|id| partition.isr.contains(id) && (is_alone || !partition.adding.contains(id)))
}

pub fn decide(facts: &DamageFacts<'_>) -> RepairStep {
    assert!(!facts.offsets.is_empty(), "damage has offsets");
    let from = facts.offsets.start;
    // The local starts of a tiered partition differ without a deletion, and its head moves the real one.
    let deleted_to = facts.in_sync().map(|(_, answer)| answer.log_start).max().filter(|_| facts.uploaded_end.is_none());
    let start = deleted_to.map_or(from, |start| start.min(facts.offsets.end).min(facts.high_watermark));
    if start > from && !active(Bug::RepairUndoesDeletion) {
        return RepairStep::StartAt(start);
    }
    let was_compacted = facts.was_compacted || facts.in_sync().any(|(_, answer)| answer.was_compacted);
    let step =
        if was_compacted && !active(Bug::CompactedLogSpliced) { facts.about_compacted() } else { facts.about_plain() };

    // A gap that the log had before the damage is no data loss.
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

    fn in_sync(&self) -> impl Iterator<Item = (BrokerId, &PeerAnswer)> {
        self.answers().filter(|(id, answer)| answer.is_in_sync && self.partition.isr.contains(id))
    }

    fn lacks_to(&self, answer: &PeerAnswer) -> Offset {
        if answer.check == LogCheck::Marked && active(Bug::MarkedPeerDenies) {
            self.offsets.end
        } else {
            answer.lacks_to
        }
    }

    /// Whether the records may still exist on a disk that cannot read them now, and no operator has given them up.
    fn awaits_operator(&self) -> bool {
        let is_unreadable =
            self.cause == DamageCause::Inaccessible || self.answers().any(|(_, answer)| answer.is_unreadable);
        is_unreadable && !self.is_loss_permitted
    }

    /// Whether an in-sync replica shows that the offsets up to `end` are a gap: its log spans them, and is intact there. A mirror's
    /// source or a former compaction may have left such a gap.
    fn is_gap_to(&self, end: Offset) -> bool {
        self.in_sync().any(|(_, answer)| {
            !answer.is_damaged && answer.log_start <= self.offsets.start && end <= answer.high_watermark
        })
    }

    fn about_plain(&self) -> RepairStep {
        let from = self.offsets.start;
        let has_records = |answer: &PeerAnswer| self.lacks_to(answer) <= from;
        let is_committed = |answer: &PeerAnswer| from < answer.high_watermark.min(self.high_watermark);
        let source = if active(Bug::StaleReplicaRepairs) {
            self.answers().filter(|(_, answer)| has_records(answer)).min_by_key(|(_, answer)| answer.is_in_sync)
        } else {
            self.in_sync().find(|(_, answer)| has_records(answer) && is_committed(answer))
        };
        match source {
            Some((source, _)) => RepairStep::Fetch(source),
            None if self.uploaded_end.is_some_and(|end| from < end) => RepairStep::Evict,
            None => match self.without_source(RepairState::AwaitsPeer) {
                RepairStep::GiveUp(end) if self.is_gap_to(end) => RepairStep::SkipGap(end),
                step => step,
            },
        }
    }

    /// Batches of two compacted logs do not mix: one side may have dropped the tombstone of a value that the other still has.
    fn about_compacted(&self) -> RepairStep {
        let PartitionRegistration { leader, isr, adding, removing, balance_goal, .. } = self.partition;
        // A new replica cannot catch up while all of its sources are corrupt.
        let has_marked_peer = self.answers().any(|(_, answer)| answer.check == LogCheck::Marked);
        let is_no_source = |(id, answer): &(BrokerId, &PeerAnswer)| {
            answer.check == LogCheck::Marked || (has_marked_peer && adding.contains(id) && !isr.contains(id))
        };
        // An operator keeps this replica alone. It need not lead, because leadership moves only to a whole replica.
        let is_chosen = balance_goal.is_none()
            && (*leader == self.local || isr.contains(&self.local))
            && !removing.contains(&self.local)
            && self.replies.iter().all(|(id, reply)| removing.contains(id) && matches!(reply, PeerReply::Answer(_)))
            && self.answers().all(|answer| is_no_source(&answer));
        if is_chosen && (self.cause == DamageCause::Corrupt || self.is_loss_permitted) {
            return RepairStep::GiveUp(self.offsets.end);
        }
        if self.partition.has_leader() && self.answers().filter(is_no_source).count() == self.replies.len() {
            let is_inaccessible = self.cause == DamageCause::Inaccessible;
            let state = if is_inaccessible { RepairState::AwaitsOperator } else { RepairState::AllCorrupt };
            return match self.without_source(state) {
                // Another replica has the records after a gap, so nothing is lost yet.
                RepairStep::GiveUp(end) if end < self.offsets.end && self.is_gap_to(end) => RepairStep::Wait(state),
                // The leader gives the offsets up, and the others then copy its log.
                RepairStep::GiveUp(_) if *leader != self.local => RepairStep::Wait(RepairState::AwaitsLedger),
                step => step,
            };
        }
        if *leader != self.local {
            let is_whole = |answer: &PeerAnswer| {
                answer.check == LogCheck::Whole
                    || (answer.check == LogCheck::Unchecked && active(Bug::CopyFromUncheckedLeader))
            };
            let has_source = self.in_sync().any(|(id, answer)| id == *leader && is_whole(answer));
            let may_leave = !isr.contains(&self.local) || isr.len() > self.min_insync_replicas;
            // The controller checks that too, but the replica does not fetch while it asks.
            let may_leave = may_leave || active(Bug::RepairLeavesSmallIsr);
            let is_checking = self.in_sync().any(|(id, answer)| id == *leader && answer.check == LogCheck::Unchecked);
            return if has_source && may_leave {
                RepairStep::CopyAnew
            } else if is_checking && may_leave {
                RepairStep::Wait(RepairState::Repairing)
            } else {
                RepairStep::Wait(RepairState::AwaitsLeader)
            };
        }
        if self.in_sync().any(|(_, answer)| answer.check != LogCheck::Marked && !answer.is_damaged) {
            return RepairStep::Wait(RepairState::AwaitsLeader);
        }
        self.without_source(RepairState::AwaitsPeer)
    }

    /// `otherwise` is the state if some replica may have the records.
    fn without_source(&self, otherwise: RepairState) -> RepairStep {
        let from = self.offsets.start;
        let lacks_to = self.replies.iter().map(|(_, reply)| match reply {
            PeerReply::Answer(answer) => self.lacks_to(answer),
            PeerReply::Silent if active(Bug::SilenceIsDenial) => self.offsets.end,
            PeerReply::Outdated | PeerReply::Disagrees | PeerReply::Silent => from,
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

/// The place in the local log that fetched batches are for.
#[derive(Clone, Debug)]
pub struct SpliceSite {
    pub offsets: Range<Offset>,
    /// The first batch may begin here already, because a log's start may be inside a batch.
    pub earliest: Offset,
    /// The intact local batches just before and after the offsets.
    pub neighbours: Vec<BatchHeader>,
    /// What the first damaged batch says about itself.
    pub damaged: Option<BatchHeader>,
}

/// Whether `batches` are intact and belong to the local log's history. `neighbours` are those of their source, and `epoch_at` has the
/// local leader epochs. Valid copies that disagree are left as they are, because no vote could tell which is right.
pub fn fits(
    site: &SpliceSite,
    epoch_at: impl Fn(Offset) -> Option<LeaderEpoch>,
    batches: &[u8],
    neighbours: &[BatchHeader],
) -> bool {
    let checks_history = !active(Bug::StaleReplicaRepairs);
    let is_before = |header: &BatchHeader| header.base_offset < site.offsets.start;
    // An empty batch stands for lost records.
    let mut own = site.neighbours.iter().filter(|own| own.record_count > 0);
    let differs = |own: &BatchHeader| {
        neighbours.iter().any(|other| is_before(other) == is_before(own) && other.record_count > 0 && other != own)
    };
    if checks_history && own.any(differs) {
        return false;
    }
    let mut bases = site.earliest..=site.offsets.start;
    for batch in slices(batches) {
        let Ok(batch) = batch else { return false };
        let header = batch.header;
        let is_intact = header.check_crc(batch.bytes).is_ok() || active(Bug::DamagedSourceCopied);
        let is_next = bases.contains(&header.base_offset) && header.next_offset() > *bases.end();
        // If both replicas have the same header, it is the local file of epochs that is damaged.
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

/// Whether readers may skip these offsets: the ledger has them, has no room for them, or does not exist yet.
pub fn is_in_ledger(image: &Image, id: TopicIdPartition, offsets: &Range<Offset>) -> bool {
    let ledger = image.losses();
    let known = ledger.of_partition(id).filter(|loss| loss.cause == LossCause::DamagedSegment);
    let mut known = Vec::from_iter(known.filter_map(|loss| Some(loss.from?..loss.to?)));
    known.sort_by_key(|range| range.start);
    crate::tiering::evidence::missing(offsets.clone(), known).is_empty()
        || ledger.overflow().is_some()
        || !image.records_losses()
        || active(Bug::SkippedBeforeLedger)
}

/// When the partitions of one log directory were last repaired. Faulty memory or a bug could condemn every segment, and then repairs
/// would be the danger, so their number is limited.
#[derive(Clone, Copy, Debug)]
pub struct RecentRepairs<'a> {
    pub repaired: &'a BTreeMap<TopicIdPartition, Timestamp>,
    pub now: Timestamp,
}

impl RecentRepairs<'_> {
    fn is_recent(&self, at: Timestamp) -> bool {
        self.now.0.saturating_sub(at.0) < DAY_MS
    }

    pub fn count(&self) -> usize {
        self.repaired.values().filter(|at| self.is_recent(**at)).count()
    }

    /// A partition counts once, however often it is repaired.
    pub fn allows(&self, id: TopicIdPartition, partitions_max: usize) -> bool {
        let is_counted = partitions_max > 0 && self.repaired.get(&id).is_some_and(|at| self.is_recent(*at));
        is_counted || self.count() < partitions_max || active(Bug::RepairsUnlimited)
    }
}
