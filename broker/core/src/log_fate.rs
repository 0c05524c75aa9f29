//! Decides what becomes of a log that no partition of this broker uses, and whether a partition takes back one that was set aside.
//!
//! A log is erased only for a decision that this broker has seen: the deletion of its topic id, or the record that has moved its
//! replica away. The absence of a topic or of a replica is no decision, because the metadata may be older than the log.
//!
//! A move destroys records only if the leader's log has them, or if they were never committed. The ledger of losses says where that
//! is in doubt. `reconcile` decides about the records of a log that stays in use.

use std::ops::Range;

use odradek_common::remote::{RemoteHead, RemoteHeadKind};
use odradek_common::seeded_bugs::{Bug, active};
use odradek_common::{BrokerId, LeaderEpoch, Offset, TopicIdPartition};
use odradek_metadata::losses::{Loss, LossCause, LossLedger};
use odradek_metadata::{Image, PartitionRegistration};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogFate {
    Erase,
    /// Its topic was deleted and can be restored. The log may be erased if its disk needs the space.
    Keep,
    /// The partition is this broker's again, maybe under another name. The log is kept until the partition takes it.
    Return,
    SetAside,
}

/// `has_seen_removal`: this broker has replayed the record that took the replica from it, or that deleted its topic for good.
pub fn decide(id: TopicIdPartition, local: BrokerId, image: &Image, has_seen_removal: bool) -> LogFate {
    if has_seen_removal || image.is_removed_topic(id.topic_id) {
        LogFate::Erase
    } else if image.kept_topic(id.topic_id).is_some() {
        LogFate::Keep
    } else if image.partition(id.topic_id, id.partition).is_some_and(|found| found.replicas.contains(&local)) {
        LogFate::Return
    } else if active(Bug::AbsenceIsDeletion) {
        LogFate::Erase
    } else {
        LogFate::SetAside
    }
}

/// How far a log reaches.
#[derive(Clone, Copy, Debug)]
pub struct LogReach {
    /// Of the last record.
    pub last_epoch: LeaderEpoch,
    pub high_watermark: Offset,
    pub end: Offset,
}

impl LogReach {
    /// Of a log that is not open.
    pub const UNKNOWN: Self =
        Self { last_epoch: LeaderEpoch::NONE, high_watermark: Offset::ZERO, end: Offset(i64::MAX) };
}

/// The elections after a record of this epoch that may have lost committed records.
pub(crate) fn later_elections(
    id: TopicIdPartition,
    last_epoch: LeaderEpoch,
    ledger: &LossLedger,
) -> impl Iterator<Item = &Loss> {
    let known = ledger.of_partition(id);
    known.filter(move |loss| loss.is_of_election() && loss.leader_epoch > last_epoch).chain(ledger.overflow())
}

/// The damage that readers skip, and that no operator has acknowledged.
pub(crate) fn open_damage(id: TopicIdPartition, ledger: &LossLedger) -> impl Iterator<Item = &Loss> {
    ledger.of_partition(id).filter(|loss| loss.cause == LossCause::DamagedSegment && !loss.is_acknowledged)
}

/// Whether a log may have records that the ledger counts as lost. A move sets such a log aside.
pub fn may_have_lost_records(id: TopicIdPartition, log: LogReach, image: &Image) -> bool {
    let mut losses = later_elections(id, log.last_epoch, image.losses()).chain(open_damage(id, image.losses()));
    losses.any(|loss| loss.from.unwrap_or(Offset::ZERO) < log.end)
}

/// Whether a log that a replica has replaced by a new copy is erased. `in_sync_to` is the high watermark of that copy, once it is in
/// the ISR.
pub fn erases_replaced(id: TopicIdPartition, replaced: LogReach, in_sync_to: Option<Offset>, image: &Image) -> bool {
    let has_open_election = later_elections(id, replaced.last_epoch, image.losses()).any(|loss| !loss.is_acknowledged);
    let is_in_doubt = has_open_election || may_have_lost_records(id, replaced, image);
    let is_copied = in_sync_to >= Some(replaced.high_watermark) && !is_in_doubt;
    is_copied || image.is_removed_topic(id.topic_id)
}

/// Whether the records that crash recovery has truncated at a corrupt batch, up to `end`, are erased. `in_sync_to` is the high
/// watermark of their replica once it is in the ISR again. It has then fetched them from a complete replica, because the ledger would
/// have an entry if there had been none.
pub fn erases_recovery_tail(id: TopicIdPartition, end: Offset, in_sync_to: Option<Offset>, image: &Image) -> bool {
    let ledger = image.losses();
    let may_be_lost =
        |loss: &Loss| loss.cause != LossCause::Unread && !loss.is_resolved() && loss.from.is_none_or(|from| from < end);
    let is_in_doubt =
        !image.records_losses() || ledger.overflow().is_some() || ledger.of_partition(id).any(may_be_lost);
    let has_peer = image.partition(id.topic_id, id.partition).is_some_and(|partition| partition.isr.len() > 1);
    in_sync_to >= Some(end) && has_peer && !is_in_doubt
}

/// Those of a log's offsets that the partition's head has, with that head. The new replicas of a move may lack these records, so the
/// move erases the log only after the store has shown them.
pub fn uploaded(id: TopicIdPartition, log: Range<Offset>, image: &Image) -> Option<(RemoteHead, Range<Offset>)> {
    let head = image.existing_or_kept_topic(id.topic_id)?.partition(id.partition)?.remote.as_deref()?;
    let offsets = log.start.max(head.start)..log.end.min(head.end);
    (head.kind == RemoteHeadKind::Tier && !offsets.is_empty()).then_some((*head, offsets))
}

/// A stray with the id of a partition that has no other log on this broker.
#[derive(Clone, Copy, Debug)]
pub struct StrayFacts {
    pub last_epoch: LeaderEpoch,
    /// The partition has had a new log on this broker since.
    pub is_superseded: bool,
    /// The metadata counts on records that this broker should have, and its log is missing.
    pub is_missed: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StrayReturn {
    /// No replica is known to be complete. The log reports its end, and the longest one leads.
    Competes,
    /// The log may be stale. Its replica leaves ISR and ELR before it is opened.
    AsShort,
}

/// `None`: the stray stays. Beside a leader it would gain nothing, and could be truncated to that leader's log.
pub fn take_back(stray: StrayFacts, partition: &PartitionRegistration) -> Option<StrayReturn> {
    let PartitionRegistration { isr, elr, last_known_elr, .. } = partition;
    if stray.last_epoch > partition.leader_epoch {
        // The partition has begun anew, and will repeat the log's epochs.
        None
    } else if !partition.has_leader() && [isr, elr, last_known_elr].iter().all(|ids| ids.is_empty()) {
        Some(StrayReturn::Competes)
    } else {
        (stray.is_missed && !stray.is_superseded).then_some(StrayReturn::AsShort)
    }
}

#[cfg(test)]
mod tests {
    use odradek_common::{PartitionIndex, Uuid};
    use odradek_metadata::proto::{self, Record, record::Kind};

    use super::*;

    #[test]
    fn only_a_seen_decision_erases() {
        let id = || vec![7; 16];
        let created = [
            Kind::Topic(proto::TopicRecord { name: "t".to_owned(), topic_id: id() }),
            Kind::Partition(proto::PartitionRecord { topic_id: id(), replicas: vec![1], ..Default::default() }),
        ];
        let removed = Kind::RemoveTopic(proto::RemoveTopicRecord { topic_id: id() });
        let kept = Kind::KeepTopic(proto::KeepTopicRecord { topic_id: id(), ..Default::default() });
        let purged = Kind::PurgeTopic(proto::PurgeTopicRecord { topic_id: id() });
        for (what, later, broker, partition, has_seen_move, expected) in [
            ("removed", vec![removed], 1, 0, false, LogFate::Erase),
            ("kept", vec![kept.clone()], 1, 0, false, LogFate::Keep),
            ("purged", vec![kept, purged], 1, 0, false, LogFate::Erase),
            ("still this broker's", vec![], 1, 0, false, LogFate::Return),
            ("moved by a record", vec![], 2, 0, true, LogFate::Erase),
            ("another broker's in a snapshot", vec![], 2, 0, false, LogFate::SetAside),
            ("an unknown partition", vec![], 1, 1, false, LogFate::SetAside),
        ] {
            let records = created.iter().cloned().chain(later).map(|kind| Record { kind: Some(kind) });
            let mut image = Image::new();
            image.apply_records(&Vec::from_iter(records), 1).expect("they fit");
            let at = TopicIdPartition { topic_id: Uuid([7; 16]), partition: PartitionIndex(partition) };
            assert_eq!(decide(at, BrokerId(broker), &image, has_seen_move), expected, "{what}");
            assert_eq!(decide(at, BrokerId(broker), &Image::new(), false), LogFate::SetAside);
        }
    }

    #[test]
    fn records_that_may_be_committed_survive_a_move() {
        let at = TopicIdPartition { topic_id: Uuid([7; 16]), partition: PartitionIndex(0) };
        let log = LogReach { last_epoch: LeaderEpoch(4), high_watermark: Offset(100), end: Offset(120) };
        let election = |epoch, from: Option<i64>| Loss {
            leader_epoch: LeaderEpoch(epoch),
            from: from.map(Offset),
            ..Loss::new(LossCause::UncleanElection, at)
        };
        for (what, loss, expected) in [
            ("an ordinary failover", None, false),
            ("after an unclean election", Some(election(5, Some(110))), true),
            ("whose leader has not reported", Some(election(5, None)), true),
            ("whose leader had all", Some(election(5, Some(120))), false),
            ("long after one", Some(election(4, Some(10))), false),
            ("beside a damaged replica", Some(Loss::new(LossCause::DamagedSegment, at)), true),
            ("beside a full ledger", Some(Loss::new(LossCause::Overflow, Loss::NO_PARTITION)), true),
        ] {
            let mut image = Image::new();
            let records = Vec::from_iter(loss.map(|loss| Record { kind: Some(loss.record()) }));
            image.apply_records(&records, 1).expect("they fit");
            assert_eq!(may_have_lost_records(at, log, &image), expected, "{what}");
        }
    }

    #[test]
    fn a_stray_returns_only_where_it_vouches_for_nothing() {
        let orphan =
            PartitionRegistration { leader: BrokerId::NONE, leader_epoch: LeaderEpoch(5), ..Default::default() };
        let led = PartitionRegistration { leader: BrokerId(2), isr: [BrokerId(2)][..].into(), ..orphan.clone() };
        let stray = StrayFacts { last_epoch: LeaderEpoch(5), is_superseded: false, is_missed: false };
        let missed = StrayFacts { is_missed: true, ..stray };
        for (what, stray, partition, expected) in [
            ("adopted", stray, &orphan, Some(StrayReturn::Competes)),
            ("moved away and back", stray, &led, None),
            ("missed", missed, &led, Some(StrayReturn::AsShort)),
            ("missed, after a newer log", StrayFacts { is_superseded: true, ..missed }, &led, None),
            ("of later epochs", StrayFacts { last_epoch: LeaderEpoch(6), ..missed }, &orphan, None),
        ] {
            assert_eq!(take_back(stray, partition), expected, "{what}");
        }
    }
}
