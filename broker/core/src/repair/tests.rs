//! One table for each kind of log. Broker 1 has lost the offsets 10 to 19.

use bytes::Bytes;
use odradek_common::{PartitionIndex, Uuid};
use odradek_metadata::proto::{PartitionRecord, Record, TopicRecord, record::Kind};
use odradek_records::RecordBatchBuilder;

use super::RepairState::*;
use super::RepairStep::*;
use super::*;

const AT: TopicIdPartition = TopicIdPartition { topic_id: Uuid([7; 16]), partition: PartitionIndex(0) };

const HAS: PeerAnswer = PeerAnswer {
    is_in_sync: true,
    was_compacted: false,
    check: LogCheck::Unchecked,
    log_start: Offset(0),
    high_watermark: Offset(100),
    missing_to: Offset(10),
    is_damaged: false,
    is_unreadable: false,
};
const ABSENT: PeerAnswer = PeerAnswer { missing_to: Offset(20), ..HAS };
const LACKS: PeerAnswer = PeerAnswer { check: LogCheck::Damaged, is_damaged: true, ..ABSENT };
const MARKED_ELSEWHERE: PeerAnswer = PeerAnswer { check: LogCheck::Damaged, ..HAS };
const WHOLE: PeerAnswer = PeerAnswer { check: LogCheck::Verified, ..HAS };

fn partition(leader: i32, isr: &[i32], removing: &[i32]) -> PartitionRegistration {
    let topic_id = AT.topic_id.0.to_vec();
    let topic = TopicRecord { name: "t".to_owned(), topic_id: topic_id.clone() };
    let directories = vec![vec![0; 16]; 3];
    let record = PartitionRecord {
        topic_id,
        replicas: vec![1, 2, 3],
        directories,
        isr: isr.to_vec(),
        leader,
        ..PartitionRecord::default()
    };
    let mut image = Image::new();
    image
        .apply_records(&[Kind::Topic(topic), Kind::Partition(record)].map(|kind| Record { kind: Some(kind) }), 1)
        .expect("it fits");
    let mut partition = PartitionRegistration::clone(image.partition(AT.topic_id, AT.partition).expect("it exists"));
    partition.removing = removing.iter().copied().map(BrokerId).collect();
    partition
}

fn step(partition: &PartitionRegistration, replies: &[PeerReply], change: fn(&mut DamageFacts<'_>)) -> RepairStep {
    let replies = Vec::from_iter((2..).map(BrokerId).zip(replies.iter().copied()));
    let mut facts = DamageFacts {
        local: BrokerId(1),
        partition,
        min_insync_replicas: MinIsr::Set(2),
        offsets: Offset(10)..Offset(20),
        cause: DamageCause::Corrupt,
        inherited_gaps: &[],
        is_loss_permitted: false,
        was_compacted: false,
        high_watermark: Offset(100),
        uploaded_end: None,
        replies: &replies,
    };
    change(&mut facts);
    decide(&facts)
}

#[test]
fn a_plain_log_fetches_from_the_isr_and_gives_up_only_what_all_deny() {
    use PeerReply::*;
    let all = partition(2, &[1, 2, 3], &[]);
    let two = partition(2, &[1, 2], &[]);
    for (what, partition, replies, expected) in [
        ("intact peers", &all, [Answer(HAS), Answer(HAS)], Fetch(BrokerId(2))),
        ("a peer with other damage", &all, [Answer(LACKS), Answer(MARKED_ELSEWHERE)], Fetch(BrokerId(3))),
        ("a silent peer beside an intact one", &all, [NoResponse, Answer(HAS)], Fetch(BrokerId(3))),
        ("only outside the ISR", &two, [Answer(LACKS), Answer(HAS)], Wait(AwaitsPeer)),
        (
            "only where it knows better",
            &all,
            [Answer(LACKS), Answer(PeerAnswer { is_in_sync: false, ..HAS })],
            Wait(AwaitsPeer),
        ),
        (
            "uncommitted",
            &all,
            [Answer(LACKS), Answer(PeerAnswer { high_watermark: Offset(10), ..HAS })],
            Wait(AwaitsPeer),
        ),
        ("silence", &two, [Answer(LACKS), NoResponse], Wait(AwaitsPeer)),
        ("another history", &all, [Answer(LACKS), Disagrees], Wait(PeersDisagree)),
        (
            "all lack a part",
            &two,
            [Answer(LACKS), Answer(PeerAnswer { missing_to: Offset(14), ..LACKS })],
            GiveUp(Offset(14)),
        ),
        (
            "a deletion",
            &all,
            [Answer(HAS), Answer(PeerAnswer { log_start: Offset(50), ..ABSENT })],
            AdvanceLogStart(Offset(20)),
        ),
        (
            "a stale start",
            &two,
            [Answer(HAS), Answer(PeerAnswer { log_start: Offset(50), ..ABSENT })],
            Fetch(BrokerId(2)),
        ),
        (
            "a compacted peer, while the leader checks its log",
            &all,
            [Answer(HAS), Answer(PeerAnswer { was_compacted: true, ..HAS })],
            Wait(Repairing),
        ),
    ] {
        assert_eq!(step(partition, &replies, |_| ()), expected, "{what}");
    }
    assert_eq!(step(&all, &[], |_| ()), GiveUp(Offset(20)), "the only replica");
    assert_eq!(step(&all, &[], |facts| facts.cause = DamageCause::Inaccessible), Wait(AwaitsOperator));
    let unreadable = [Answer(LACKS), Answer(PeerAnswer { is_unreadable: true, ..LACKS })];
    assert_eq!(step(&all, &unreadable, |_| ()), Wait(AwaitsOperator), "another disk may work again");
    assert_eq!(step(&all, &unreadable, |facts| facts.is_loss_permitted = true), GiveUp(Offset(20)));
    assert_eq!(step(&all, &[Answer(LACKS), NoResponse], |facts| facts.is_loss_permitted = true), Wait(AwaitsPeer));
    let evicted = Answer(PeerAnswer { log_start: Offset(50), ..ABSENT });
    assert_eq!(step(&all, &[evicted, NoResponse], |facts| facts.uploaded_end = Some(Offset(50))), Evict);
    assert_eq!(step(&all, &[evicted, Answer(HAS)], |facts| facts.uploaded_end = Some(Offset(50))), Fetch(BrokerId(3)));
}

#[test]
fn a_compacted_log_is_copied_from_a_whole_leader_and_never_spliced() {
    use PeerReply::*;
    let follows = partition(2, &[1, 2, 3], &[]);
    let leads = partition(1, &[1, 2, 3], &[]);
    let small_isr = partition(2, &[1, 2], &[]);
    let outside = partition(2, &[2], &[]);
    let chosen = partition(1, &[1, 2, 3], &[2, 3]);
    let chosen_follower = partition(2, &[1, 2, 3], &[2, 3]);
    let marked = Answer(MARKED_ELSEWHERE);
    let [moves, chosen_in_move] = [&[][..], &[2, 3]].map(|removing| {
        let mut partition = partition(1, &[1, 2], removing);
        partition.adding = [BrokerId(3)].into_iter().collect();
        partition
    });
    let mut copies_single = partition(2, &[1, 2], &[2]);
    copies_single.adding = [1, 3].map(BrokerId).into_iter().collect();
    let new = Answer(PeerAnswer { is_in_sync: false, ..ABSENT });
    for (what, partition, replies, expected) in [
        ("a whole leader", &follows, [Answer(WHOLE), NoResponse], FullResync),
        ("an unchecked leader", &follows, [Answer(HAS), Answer(WHOLE)], Wait(Repairing)),
        ("a marked leader", &follows, [marked, Answer(HAS)], Wait(AwaitsLeader)),
        ("at min.insync.replicas", &small_isr, [Answer(WHOLE), NoResponse], Wait(AwaitsLeader)),
        ("a new copy of a single replica", &copies_single, [Answer(WHOLE), new], FullResync),
        ("outside the ISR", &outside, [Answer(WHOLE), NoResponse], FullResync),
        ("as the leader", &leads, [marked, Answer(HAS)], Wait(AwaitsLeader)),
        ("all in different places", &leads, [marked, marked], Wait(AllCorrupt)),
        ("all in different places, as a follower", &follows, [marked, marked], Wait(AllCorrupt)),
        ("all in one place, as a follower", &follows, [Answer(LACKS), Answer(LACKS)], Wait(AwaitsLedger)),
        ("a marked leader and a stopped broker", &follows, [marked, NoResponse], Wait(AwaitsLeader)),
        ("all in one place", &leads, [Answer(LACKS), Answer(LACKS)], GiveUp(Offset(20))),
        ("a silent peer", &leads, [Answer(LACKS), NoResponse], Wait(AwaitsPeer)),
        ("chosen by an operator", &chosen, [marked, marked], GiveUp(Offset(20))),
        ("all but a new replica", &moves, [marked, new], Wait(AllCorrupt)),
        ("chosen beside a new replica", &chosen_in_move, [marked, new], GiveUp(Offset(20))),
        ("chosen as a follower", &chosen_follower, [marked, marked], GiveUp(Offset(20))),
        ("chosen beside an intact one", &chosen, [marked, Answer(HAS)], Wait(AwaitsLeader)),
    ] {
        assert_eq!(step(partition, &replies, |facts| facts.was_compacted = true), expected, "{what}");
    }
}

#[test]
fn a_new_replica_counts_as_a_copy_only_in_the_isr_or_elr() {
    let check = |adding: &[i32], isr: &[i32], elr: &[i32]| {
        let mut partition = partition(-1, isr, &[]);
        partition.adding = adding.iter().copied().map(BrokerId).collect();
        partition.elr = elr.iter().copied().map(BrokerId).collect();
        is_last_complete_replica(&partition, BrokerId(1))
    };
    assert!(check(&[], &[1], &[]));
    assert!(check(&[], &[], &[1]));
    assert!(!check(&[], &[1], &[2]));
    assert!(!check(&[], &[], &[]));

    assert!(check(&[2, 3], &[], &[]));
    assert!(!check(&[2, 3], &[2], &[]));
    assert!(!check(&[2, 3], &[], &[2]));
    assert!(!check(&[3], &[], &[]));
    assert!(!check(&[1, 3], &[], &[]));
}

#[test]
fn a_gap_within_damaged_offsets_is_no_data_loss() {
    use PeerReply::*;
    let all = partition(1, &[1, 2, 3], &[]);
    let two = partition(1, &[1, 2], &[]);
    let gap = PeerAnswer { missing_to: Offset(15), ..HAS };
    let lags = PeerAnswer { high_watermark: Offset(10), ..ABSENT };
    for (what, partition, replies, expected) in [
        ("a gap of a mirror's source", &all, [Answer(gap), Answer(gap)], SkipGap(Offset(15))),
        ("one replica is damaged there", &all, [Answer(LACKS), Answer(gap)], SkipGap(Offset(15))),
        ("one replica is silent", &all, [Answer(gap), NoResponse], Wait(AwaitsPeer)),
        ("the intact replica lags", &all, [Answer(LACKS), Answer(lags)], GiveUp(Offset(20))),
        ("the intact replica is out of sync", &two, [Answer(LACKS), Answer(gap)], GiveUp(Offset(15))),
    ] {
        assert_eq!(step(partition, &replies, |_| ()), expected, "{what}");
    }

    let marked = Answer(PeerAnswer { check: LogCheck::Damaged, ..gap });
    assert_eq!(step(&all, &[marked, marked], |facts| facts.was_compacted = true), Wait(AllCorrupt));
    assert_eq!(step(&all, &[], |facts| facts.inherited_gaps = &[Offset(5)..Offset(12)]), SkipGap(Offset(12)));
    assert_eq!(step(&all, &[], |facts| facts.inherited_gaps = &[Offset(16)..Offset(30)]), GiveUp(Offset(16)));
}

#[test]
fn the_remaining_replicas_check_their_logs_if_a_move_only_removes_others() {
    let mut replaces = partition(1, &[1, 2, 3], &[3]);
    replaces.adding = [BrokerId(2)].into_iter().collect();
    let mut to_new = partition(1, &[1, 2, 3], &[1, 3]);
    to_new.adding = replaces.adding.clone();
    for (what, partition, expected) in [
        ("no move", partition(1, &[1, 2, 3], &[]), &[][..]),
        ("to one", partition(1, &[1, 2, 3], &[1, 3]), &[2]),
        ("to two", partition(1, &[1, 2], &[3]), &[1, 2]),
        ("one is out of sync", partition(1, &[1, 3], &[3]), &[]),
        ("one is a new copy", replaces, &[]),
        ("only a new copy remains", to_new, &[2]),
    ] {
        assert_eq!(
            Vec::from_iter((1..=4).filter(|id| must_verify_for_reassignment(&partition, BrokerId(*id)))),
            expected,
            "{what}"
        );
    }
}

/// Five records.
fn batch(base: i64, epoch: i32, value: &str) -> Bytes {
    let mut builder = RecordBatchBuilder::new();
    for _ in 0..5 {
        builder.append(Timestamp(1), None, Some(value.as_bytes()));
    }
    let mut bytes = builder.build().expect("a batch").to_vec();
    let header = BatchHeader { base_offset: Offset(base), leader_epoch: LeaderEpoch(epoch), ..header(&bytes) };
    bytes[..61].copy_from_slice(&header.encode());
    bytes.into()
}

fn header(batch: &[u8]) -> BatchHeader {
    BatchHeader::parse(batch).expect("a header")
}

#[test]
fn fetched_batches_must_be_intact_consecutive_and_of_the_same_history() {
    let own = [header(&batch(5, 3, "before")), header(&batch(20, 3, "after"))];
    let site =
        SpliceSite { offsets: Offset(10)..Offset(20), earliest: Offset(10), neighbours: own.to_vec(), damaged: None };
    let mut flipped = batch(10, 3, "a").to_vec();
    flipped[70] ^= 1;
    for (what, batches, neighbours, expected) in [
        ("all", [batch(10, 3, "a"), batch(15, 3, "b")].concat(), own.to_vec(), true),
        ("a part, from a source without neighbours", batch(10, 3, "a").to_vec(), Vec::new(), true),
        ("nothing", Vec::new(), own.to_vec(), false),
        ("damaged", flipped, own.to_vec(), false),
        ("cut", batch(10, 3, "a")[..70].to_vec(), own.to_vec(), false),
        ("late", batch(11, 3, "a").to_vec(), own.to_vec(), false),
        ("early", batch(9, 3, "a").to_vec(), own.to_vec(), false),
        ("too many", [batch(10, 3, "a"), batch(15, 3, "b"), batch(20, 3, "c")].concat(), own.to_vec(), false),
        ("another epoch", batch(10, 2, "a").to_vec(), own.to_vec(), false),
        ("another batch before", batch(10, 3, "a").to_vec(), vec![header(&batch(5, 3, "other"))], false),
        ("another batch after", batch(10, 3, "a").to_vec(), vec![own[0], header(&batch(20, 3, "other"))], false),
    ] {
        assert_eq!(can_splice(&site, |_| Some(LeaderEpoch(3)), &batches, &neighbours), expected, "{what}");
    }
    let at_start = SpliceSite { earliest: Offset(0), neighbours: Vec::new(), ..site };
    assert!(can_splice(&at_start, |_| None, &batch(8, 3, "a"), &[]), "the log starts inside a batch");
}

#[test]
fn a_directory_repairs_a_limited_number_of_partitions_in_a_day() {
    let id = |index| TopicIdPartition { partition: PartitionIndex(index), ..AT };
    let repaired = BTreeMap::from([(id(0), Timestamp(0)), (id(1), Timestamp(1_000))]);
    let allows = |now, index, max| RecentRepairs { repaired: &repaired, now: Timestamp(now) }.allows(id(index), max);
    assert_eq!([allows(2_000, 2, 3), allows(2_000, 2, 2), allows(2_000, 1, 2)], [true, false, true]);
    assert_eq!([allows(DAY_MS, 2, 2), allows(2_000, 1, 0)], [true, false]);
    assert!(allows(-DAY_MS, 2, 2), "the times were stored by a clock that was ahead");
}
