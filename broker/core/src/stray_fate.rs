//! Decides when a stray, a log that was set aside, may be deleted because its replica was reassigned to another broker.
//!
//! A broker sets such a log aside if it was down during the reassignment, or could not rule out data loss at the time.
//! The stray expires once the metadata shows that other replicas have all its committed records.

use std::ops::Range;

use odradek_common::{BrokerId, LeaderEpoch, Offset, TopicIdPartition};
use odradek_metadata::losses::{LOSSES_MAX, Loss, LossCause};
use odradek_metadata::{Image, LeaderRecoveryState};

use crate::log_fate::{LogExtent, uploaded_offsets};
use crate::reconcile::PartitionHistory;

/// The offset range to assume for a log that is not open.
pub const EVERY_OFFSET: Range<Offset> = Offset::ZERO..LogExtent::UNKNOWN.end;

/// Returns true if the partition still exists, but no longer has a replica on this broker.
pub fn has_moved_away(id: TopicIdPartition, local: BrokerId, image: &Image) -> bool {
    image.partition(id.topic_id, id.partition).is_some_and(|partition| !partition.replicas.contains(&local))
}

/// Returns true if the logs found at startup were written under the current metadata history. Log directories that held
/// no copy of the metadata may come from an earlier cluster, whose topics were restored without their records.
pub fn continues_history(local: BrokerId, image: &Image) -> bool {
    image.broker(local).is_some_and(|broker| broker.past.stored_offset.is_none_or(|offset| offset > 0))
}

/// A log that was set aside because its replica had been reassigned to another broker.
#[derive(Clone, Copy, Debug)]
pub struct MovedStray {
    pub id: TopicIdPartition,
    pub last_epoch: LeaderEpoch,
    /// True if the partition has had a new log on this broker since the stray was set aside.
    pub is_superseded: bool,
}

/// Returns true if the metadata shows that other replicas have all the stray's committed records, so that it may be
/// deleted. For records in tiered storage, the caller must also verify that the object store has them.
pub fn has_expired(stray: MovedStray, local: BrokerId, image: &Image) -> bool {
    let MovedStray { id, last_epoch, is_superseded } = stray;
    let Some(topic) = image.topic(id.topic_id) else { return false };
    let Some(partition) = topic.partition(id.partition) else { return false };

    let is_whole = partition.has_leader()
        && partition.leader_recovery_state == LeaderRecoveryState::Recovered
        && !partition.is_under_replicated();
    // Removing a replica bumps the leader epoch. A topic that was adopted without this log may lack its records.
    let is_continued = partition.leader_epoch > last_epoch
        && topic.restored_epoch.is_none_or(|restored| restored <= last_epoch)
        && !PartitionHistory::of(id, image).has_recovery_after(last_epoch);
    let may_be_taken_back = partition.replicas.contains(&local) && !is_superseded;

    // Acknowledged entries count too. Acknowledging a loss is not a request to destroy this copy of its records.
    let may_have_lost = |loss: &Loss| match loss.cause {
        LossCause::Unread => false,
        _ if loss.is_caused_by_election() => loss.leader_epoch > last_epoch && !loss.is_resolved(),
        _ => true,
    };
    let ledger = image.losses();
    // A ledger that has ever been full may have evicted acknowledged entries, or dropped new ones.
    let is_complete = usize::try_from(ledger.next_id()).is_ok_and(|id| id < LOSSES_MAX);
    let is_in_doubt = !is_complete || ledger.of_partition(id).chain(ledger.overflow()).any(may_have_lost);

    // Once tiered storage is disabled for the topic, the object store no longer counts as another copy.
    let is_tiered = image
        .topic_config(&topic.name, "remote.storage.enable")
        .is_some_and(|is| is.trim().eq_ignore_ascii_case("true"));
    let lacks_store = !is_tiered && uploaded_offsets(id, EVERY_OFFSET, image).is_some();

    is_whole && is_continued && !may_be_taken_back && !is_in_doubt && !lacks_store
}

#[cfg(test)]
mod tests {
    use odradek_common::{PartitionIndex, Uuid};
    use odradek_metadata::proto::{self, PartitionRecord, Record, record::Kind};

    use super::*;

    const AT: TopicIdPartition = TopicIdPartition { topic_id: Uuid([7; 16]), partition: PartitionIndex(0) };

    /// Broker 1 has a stray of epoch 4. Without `change`, brokers 2 and 3 have the partition in sync.
    fn expires(change: fn(&mut PartitionRecord), loss: Option<Loss>, is_superseded: bool) -> bool {
        let mut partition = PartitionRecord {
            topic_id: vec![7; 16],
            replicas: vec![2, 3],
            isr: vec![2, 3],
            leader: 2,
            leader_epoch: 6,
            ..Default::default()
        };
        change(&mut partition);
        let kinds = [
            Kind::Topic(proto::TopicRecord { name: "t".to_owned(), topic_id: vec![7; 16] }),
            Kind::Partition(partition),
        ];
        let kinds = kinds.into_iter().chain(loss.map(|loss| loss.record()));
        let mut image = Image::new();
        image.apply_records(&Vec::from_iter(kinds.map(|kind| Record { kind: Some(kind) })), 1).expect("they fit");
        has_expired(MovedStray { id: AT, last_epoch: LeaderEpoch(4), is_superseded }, BrokerId(1), &image)
    }

    #[test]
    fn a_stray_expires_only_beside_a_whole_partition_that_continues_it() {
        let returning = |partition: &mut PartitionRecord| {
            partition.replicas.push(1);
            partition.adding_replicas = vec![1];
        };
        assert!(expires(|_| {}, None, false));
        assert!(expires(returning, None, true), "a new copy is being made beside it");
        assert!(!expires(returning, None, false), "it may be taken back");
        assert!(!expires(|partition| partition.isr = vec![2], None, false), "a replica is out of sync");
        assert!(!expires(|partition| partition.leader = -1, None, false), "there is no leader");
        assert!(!expires(|partition| partition.leader_epoch = 4, None, false), "the metadata is older than the log");
        let recovered = |partition: &mut PartitionRecord| partition.leader_epoch = odradek_metadata::RECOVERY_EPOCH_GAP;
        assert!(!expires(recovered, None, false), "the quorum was recovered");
    }

    #[test]
    fn a_stray_stays_while_it_may_have_records_of_the_ledger() {
        let election = |epoch| Loss { leader_epoch: LeaderEpoch(epoch), ..Loss::new(LossCause::UncleanElection, AT) };
        let acknowledged = Loss { is_acknowledged: true, ..election(5) };
        for (loss, expected) in [
            (election(5), false),
            (acknowledged.clone(), false),
            (Loss { from: Some(Offset(9)), to: Some(Offset(9)), ..acknowledged }, true),
            (election(4), true),
            (Loss::new(LossCause::DamagedSegment, AT), false),
            (Loss::new(LossCause::LostObject, AT), false),
            (Loss::new(LossCause::Overflow, Loss::NO_PARTITION), false),
            (Loss::new(LossCause::Unread, AT), true),
            (Loss { id: LOSSES_MAX as i64, ..Loss::new(LossCause::Unread, AT) }, false),
            (Loss { id: 4_095, ..Loss::new(LossCause::Unread, AT) }, false),
        ] {
            assert_eq!(expires(|_| {}, Some(loss.clone()), false), expected, "{loss:?}");
        }
    }
}
