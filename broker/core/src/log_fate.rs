//! Decides whether a log that none of this broker's partitions uses is deleted, kept or set aside as a *stray*, and
//! whether a partition takes a stray back.
//!
//! An unused log is deleted only for a decision that this broker has seen: the deletion of its topic ID, or the
//! metadata record that reassigned its replica. The mere absence of a topic or replica is not enough, because the
//! metadata may be older than the log. A stray may also be deleted by an operator, or once its committed records are
//! known to be in another log.
//!
//! A reassignment destroys records only if the leader's log has them, or if they were never committed. The data loss
//! ledger says where that is in doubt. Records of a log that stays in use are the concern of `reconcile`.

use std::ops::Range;

use odradek_common::remote::{RemoteHead, RemoteHeadKind};
use odradek_common::seeded_bugs::{Bug, active};
use odradek_common::{BrokerId, LeaderEpoch, Offset, TopicIdPartition};
use odradek_metadata::losses::{Loss, LossCause, LossLedger};
use odradek_metadata::{Image, PartitionRegistration};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogFate {
    Delete,
    /// The log's topic was deleted, but can still be restored. The log may be deleted if its disk needs the space.
    Keep,
    /// The partition is assigned to this broker again, possibly under another topic name. The log is kept until the
    /// partition opens it.
    Return,
    /// Nothing shows that the log may be deleted, so it is renamed and kept as a stray.
    SetAside,
}

/// Decides what to do with an unused log. `has_seen_removal` is true if this broker has replayed the metadata record
/// that reassigned the replica, or that deleted its topic permanently.
pub fn decide(id: TopicIdPartition, local: BrokerId, image: &Image, has_seen_removal: bool) -> LogFate {
    if has_seen_removal || image.is_removed_topic(id.topic_id) {
        LogFate::Delete
    } else if image.kept_topic(id.topic_id).is_some() {
        LogFate::Keep
    } else if image.partition(id.topic_id, id.partition).is_some_and(|found| found.replicas.contains(&local)) {
        LogFate::Return
    } else if active(Bug::AbsenceIsDeletion) {
        LogFate::Delete
    } else {
        LogFate::SetAside
    }
}

/// The last leader epoch, high watermark and end offset of a log.
#[derive(Clone, Copy, Debug)]
pub struct LogExtent {
    /// The leader epoch of the last record.
    pub last_epoch: LeaderEpoch,
    pub high_watermark: Offset,
    pub end: Offset,
}

impl LogExtent {
    /// The extent to assume for a log that is not open: it may contain any offset.
    pub const UNKNOWN: Self =
        Self { last_epoch: LeaderEpoch::NONE, high_watermark: Offset::ZERO, end: Offset(i64::MAX) };
}

/// Returns the ledger's entries for elections after `last_epoch` that may have lost committed records. The overflow
/// entry of a full ledger is included, because it may stand for such an election.
pub(crate) fn later_elections(
    id: TopicIdPartition,
    last_epoch: LeaderEpoch,
    ledger: &LossLedger,
) -> impl Iterator<Item = &Loss> {
    let known = ledger.of_partition(id);
    known.filter(move |loss| loss.is_caused_by_election() && loss.leader_epoch > last_epoch).chain(ledger.overflow())
}

/// Returns the ledger's entries for damaged segments of the partition that no operator has acknowledged.
pub(crate) fn unacknowledged_damage(id: TopicIdPartition, ledger: &LossLedger) -> impl Iterator<Item = &Loss> {
    ledger.of_partition(id).filter(|loss| loss.cause == LossCause::DamagedSegment && !loss.is_acknowledged)
}

/// Returns true if the log may contain records that the data loss ledger lists as lost in a later election or to
/// unacknowledged damage. It may be their last copy, so a reassignment sets it aside instead of deleting it.
pub fn may_hold_lost_records(id: TopicIdPartition, log: LogExtent, image: &Image) -> bool {
    let mut losses =
        later_elections(id, log.last_epoch, image.losses()).chain(unacknowledged_damage(id, image.losses()));
    losses.any(|loss| loss.from.unwrap_or(Offset::ZERO) < log.end)
}

/// Returns true if the old log of a replica that has copied its log again may be deleted: the new copy has all its
/// committed records and the data loss ledger raises no doubt, or the topic is permanently deleted.
///
/// `in_sync_to` is the high watermark of the new copy, or `None` unless that copy is in the ISR and not marked as
/// damaged.
pub fn may_delete_replaced_log(
    id: TopicIdPartition,
    replaced: LogExtent,
    in_sync_to: Option<Offset>,
    image: &Image,
) -> bool {
    let has_open_election = later_elections(id, replaced.last_epoch, image.losses()).any(|loss| !loss.is_acknowledged);
    let is_in_doubt = has_open_election || may_hold_lost_records(id, replaced, image);
    let is_copied = in_sync_to >= Some(replaced.high_watermark) && !is_in_doubt;
    is_copied || image.is_removed_topic(id.topic_id)
}

/// Returns true if the saved records that crash recovery truncated at a corrupt batch, up to `end`, may be deleted.
///
/// `in_sync_to` is the replica's high watermark once it is back in the ISR. It has then fetched the records from a
/// complete replica, because the data loss ledger would have an entry if there had been none.
pub fn may_delete_recovery_tail(id: TopicIdPartition, end: Offset, in_sync_to: Option<Offset>, image: &Image) -> bool {
    let ledger = image.losses();
    let may_be_lost =
        |loss: &Loss| loss.cause != LossCause::Unread && !loss.is_resolved() && loss.from.is_none_or(|from| from < end);
    let is_in_doubt = ledger.overflow().is_some() || ledger.of_partition(id).any(may_be_lost);
    let has_peer = image.partition(id.topic_id, id.partition).is_some_and(|partition| partition.isr.len() > 1);
    in_sync_to >= Some(end) && has_peer && !is_in_doubt
}

/// Returns the partition's remote head and the offsets of `log` that it covers, or `None` if none of them is in tiered
/// storage.
///
/// The new replicas of a reassignment may lack these records, so the log is deleted only after verifying that the
/// object store has them.
pub fn uploaded_offsets(
    id: TopicIdPartition,
    log: Range<Offset>,
    image: &Image,
) -> Option<(RemoteHead, Range<Offset>)> {
    let head = image.existing_or_kept_topic(id.topic_id)?.partition(id.partition)?.remote.as_deref()?;
    let offsets = log.start.max(head.start)..log.end.min(head.end);
    (head.kind == RemoteHeadKind::Tier && !offsets.is_empty()).then_some((*head, offsets))
}

/// Facts about a stray (a log that was set aside) whose partition has no other log on this broker.
#[derive(Clone, Copy, Debug)]
pub struct StrayFacts {
    pub last_epoch: LeaderEpoch,
    /// True if the partition has had a new log on this broker since the stray was set aside.
    pub is_superseded: bool,
    /// True if the partition's log is missing although the metadata relies on this broker to have its records.
    pub is_needed: bool,
}

/// How a stray becomes a partition's log again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StrayReturn {
    /// No replica is known to be complete. This one reports its log end offset, and the replica with the longest log is
    /// elected.
    Competes,
    /// The log may be stale, so its replica leaves the ISR and the ELR before the log is opened.
    AsShort,
}

/// Decides whether a stray becomes the partition's log again. Unless its last leader epoch is above the partition's, it
/// does if no replica is known to be complete, or if the metadata relies on this replica and it has had no newer log.
/// Otherwise it stays set aside (`None`), because it could be truncated to match a leader's log.
pub fn decide_take_back(stray: StrayFacts, partition: &PartitionRegistration) -> Option<StrayReturn> {
    let PartitionRegistration { isr, elr, last_known_elr, .. } = partition;
    if stray.last_epoch > partition.leader_epoch {
        // The partition's leader epochs have restarted, and will repeat those in the stray with different records.
        None
    } else if !partition.has_leader() && [isr, elr, last_known_elr].iter().all(|ids| ids.is_empty()) {
        Some(StrayReturn::Competes)
    } else {
        (stray.is_needed && !stray.is_superseded).then_some(StrayReturn::AsShort)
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
            ("removed", vec![removed], 1, 0, false, LogFate::Delete),
            ("kept", vec![kept.clone()], 1, 0, false, LogFate::Keep),
            ("purged", vec![kept, purged], 1, 0, false, LogFate::Delete),
            ("still this broker's", vec![], 1, 0, false, LogFate::Return),
            ("moved by a record", vec![], 2, 0, true, LogFate::Delete),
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
        let log = LogExtent { last_epoch: LeaderEpoch(4), high_watermark: Offset(100), end: Offset(120) };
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
            assert_eq!(may_hold_lost_records(at, log, &image), expected, "{what}");
        }
    }

    #[test]
    fn a_stray_returns_only_where_it_vouches_for_nothing() {
        let orphan =
            PartitionRegistration { leader: BrokerId::NONE, leader_epoch: LeaderEpoch(5), ..Default::default() };
        let led = PartitionRegistration { leader: BrokerId(2), isr: [BrokerId(2)][..].into(), ..orphan.clone() };
        let stray = StrayFacts { last_epoch: LeaderEpoch(5), is_superseded: false, is_needed: false };
        let missed = StrayFacts { is_needed: true, ..stray };
        for (what, stray, partition, expected) in [
            ("adopted", stray, &orphan, Some(StrayReturn::Competes)),
            ("moved away and back", stray, &led, None),
            ("missed", missed, &led, Some(StrayReturn::AsShort)),
            ("missed, after a newer log", StrayFacts { is_superseded: true, ..missed }, &led, None),
            ("of later epochs", StrayFacts { last_epoch: LeaderEpoch(6), ..missed }, &orphan, None),
        ] {
            assert_eq!(decide_take_back(stray, partition), expected, "{what}");
        }
    }
}
