//! The heads of tiered partitions, the claim on the store, and the purges of removed topics.

use odradek_common::remote::RemoteHead;
use odradek_common::time::Timestamp;
use odradek_common::{PartitionIndex, TopicIdPartition, Uuid};
use odradek_metadata::proto::{self, Record, record::Kind};
use odradek_metadata::remote::{RemoteHeadError, head_from_proto, head_to_proto};
use odradek_metadata::{Delta, DeltaTracker, Image, MetadataCopy, ReplayError, batch, broker_copy, snapshot};
use odradek_proto::broker::{MetadataUpdate, metadata_update};

use crate::generator::{broker, id, partition, record, topic};
use crate::snapshots::check_golden;

fn uuid(number: u32) -> Uuid {
    Uuid(id(number).try_into().expect("16 bytes"))
}

fn head(generation: u32, start: i64, end: i64) -> proto::RemoteHead {
    let empty = proto::RemoteHead { generation, start, end, last_epoch: -1, ..Default::default() };
    if start == end {
        return empty;
    }
    let manifest = proto::RemoteObjectId { incarnation: id(99), generation, leader_epoch: 4, random: u64::MAX - 7 };
    let oldest_timestamp_ms = 1_700_000_000_000;
    proto::RemoteHead {
        last_epoch: 3,
        bytes: 1 << 40,
        segments: 9,
        oldest_timestamp_ms,
        manifest: Some(manifest),
        ..empty
    }
}

fn set_head(topic: u32, partition: i32, head: proto::RemoteHead) -> Record {
    record(Kind::RemoteHead(proto::RemoteHeadRecord { topic_id: id(topic), partition, head: Some(head) }))
}

fn claim(number: u32) -> Record {
    record(Kind::RemoteClaim(proto::RemoteClaimRecord { incarnation: id(number), is_ancestor: false }))
}

fn remove(number: u32) -> Record {
    record(Kind::RemoveTopic(proto::RemoveTopicRecord { topic_id: id(number) }))
}

fn keep(number: u32) -> Record {
    record(Kind::KeepTopic(proto::KeepTopicRecord { topic_id: id(number), ..Default::default() }))
}

fn purge(number: u32) -> Record {
    record(Kind::PurgeTopic(proto::PurgeTopicRecord { topic_id: id(number) }))
}

fn remote_purge(number: u32, is_pending: bool) -> Record {
    record(Kind::RemotePurge(proto::RemotePurgeRecord { topic_id: id(number), is_pending }))
}

/// One valid record of tiered storage for `image`, chosen by `number`.
pub fn next(image: &Image, number: u32) -> Record {
    let number = number >> 8;
    let chosen = image.partitions().nth((number >> 8) as usize % image.partition_count().max(1));
    match (number % 8, chosen, image.remote_purges().next()) {
        (0, _, Some(id)) => {
            record(Kind::RemotePurge(proto::RemotePurgeRecord { topic_id: id.0.to_vec(), is_pending: false }))
        }
        (1, _, _) | (_, None, _) => claim(number),
        (_, Some((topic, index, partition)), _) => {
            let (generation, start) = partition.remote.as_ref().map_or((0, 0), |head| (head.generation, head.end.0));
            let head = Some(head(generation + 1, start, start + i64::from(number % 3)));
            record(Kind::RemoteHead(proto::RemoteHeadRecord {
                topic_id: topic.id.0.to_vec(),
                partition: index.0,
                head,
            }))
        }
    }
}

fn after(image: &Image, records: &[Record]) -> Image {
    let mut image = image.clone();
    image.apply_records(records, image.offset() + 1).expect("valid");
    image
}

/// Topic 1 has records in the store in its second partition. Topic 2 has an empty head, and topic 3 none.
fn image() -> Image {
    let topics = (1..=3).flat_map(|number| [topic(number), partition(number, 0, &[1]), partition(number, 1, &[1])]);
    let remote = [claim(99), set_head(1, 1, head(1, 5, 80)), set_head(2, 0, head(1, 7, 7))];
    after(&Image::new(), &Vec::from_iter(topics.chain(remote)))
}

fn head_of(image: &Image, topic: u32, partition: i32) -> Option<proto::RemoteHead> {
    let partition = image.existing_or_kept_topic(uuid(topic))?.partition(PartitionIndex(partition))?;
    partition.remote.as_deref().map(head_to_proto)
}

fn purges(image: &Image) -> Vec<Uuid> {
    image.remote_purges().collect()
}

fn through_snapshot(image: &Image) -> (Vec<u8>, Image) {
    let position = snapshot::Position { last_offset: image.offset(), last_term: 3, timestamp_ms: 1_700_000_000_000 };
    let mut bytes = Vec::new();
    snapshot::write(image, position, &mut bytes).expect("memory");
    let (_, read) = snapshot::read(&mut bytes.as_slice()).expect("whole");
    (bytes, read)
}

#[test]
fn a_head_raises_no_epoch_and_is_a_change_of_its_partition() {
    let before = image();
    let mut tracker = DeltaTracker::new(before.clone());
    tracker.apply_records(&[set_head(1, 1, head(2, 5, 90))], 1).expect("valid");
    let delta = tracker.publish();
    assert_eq!(head_of(&delta.after, 1, 1), Some(head(2, 5, 90)));
    assert_eq!(head_of(&before, 1, 1), Some(head(1, 5, 80)), "a reader keeps its image");
    let [old, new] = [&before, &delta.after].map(|image| image.partition(uuid(1), PartitionIndex(1)).expect("there"));
    assert_eq!((old.leader_epoch, old.partition_epoch), (new.leader_epoch, new.partition_epoch));
    for delta in [&delta, &Delta::between(&before, &delta.after)] {
        let changed =
            delta.topics.iter().map(|(id, topic)| (*id, topic.created, Vec::from_iter(topic.partitions.clone())));
        assert_eq!(Vec::from_iter(changed), [(uuid(1), false, vec![PartitionIndex(1)])]);
        assert!(!delta.remote);
    }
}

#[test]
fn a_head_survives_every_other_record_of_its_topic_and_a_snapshot_after_each() {
    let change = proto::PartitionChangeRecord {
        topic_id: id(1),
        partition: 1,
        leader: Some(2),
        replicas: Some(proto::Ids { ids: vec![2] }),
        ..Default::default()
    };
    let restore = proto::RestoreTopicRecord { topic_id: id(1), name: "again".to_owned(), leader_epoch: 9 };
    let mut image = image();
    for step in
        [record(Kind::PartitionChange(change)), keep(1), record(Kind::RestoreTopic(restore)), partition(1, 1, &[3])]
    {
        image = after(&image, std::slice::from_ref(&step));
        assert_eq!([head_of(&image, 1, 0), head_of(&image, 1, 1)], [None, Some(head(1, 5, 80))], "{step:?}");
        assert_eq!((through_snapshot(&image).1, purges(&image)), (image.clone(), vec![]), "{step:?}");
    }
}

#[test]
fn a_brokers_copy_has_the_heads_of_its_snapshot_and_of_its_entries() {
    let mut file = Vec::new();
    broker_copy::write(&MetadataCopy { image: image(), ..Default::default() }, 0, &mut file).expect("memory");
    let records = vec![set_head(3, 0, head(1, 0, 4)), remove(2)];
    let expected = after(&image(), &records);
    let kind = Some(metadata_update::Kind::Delta(odradek_proto::broker::Delta { offset: 1, records }));
    broker_copy::append(&MetadataUpdate { kind, ..Default::default() }, &mut file).expect("memory");
    assert_eq!(broker_copy::read(&mut file.as_slice()).expect("whole").image, expected);
}

#[test]
fn the_first_claim_stays() {
    let mut tracker = DeltaTracker::default();
    assert_eq!(tracker.image().remote_incarnation(), None);
    for (number, is_change) in [(5, true), (6, false)] {
        tracker.apply_records(&[claim(number)], number.into()).expect("valid");
        let delta = tracker.publish();
        assert_eq!(
            (delta.after.remote_incarnation(), delta.remote, delta.is_empty()),
            (Some(uuid(5)), is_change, !is_change)
        );
    }
}

#[test]
fn only_the_final_removal_of_a_topic_with_a_head_asks_for_a_purge() {
    for (records, expected) in [
        (vec![remove(1), remove(2), remove(3)], vec![1, 2]),
        (vec![keep(1), keep(2), keep(3)], vec![]),
        (vec![keep(1), keep(2), keep(3), purge(1), purge(2), purge(3)], vec![1, 2]),
        (vec![remove(1), remove(2), remote_purge(1, false), remote_purge(1, false)], vec![2]),
        // The objects under that id belong to a topic again.
        (vec![remove(1), topic(1)], vec![]),
    ] {
        let image = after(&image(), &records);
        assert_eq!(purges(&image), Vec::from_iter(expected.into_iter().map(uuid)), "{records:?}");
        assert_eq!(through_snapshot(&image).1, image, "{records:?}");
    }
    let mut recovered = image();
    recovered.leave_out(uuid(1)).expect("there");
    assert_eq!(purges(&recovered), []);
}

#[test]
fn records_that_do_not_fit_leave_the_image_unchanged() {
    let unknown = |topic, partition| {
        ReplayError::UnknownPartition(TopicIdPartition { topic_id: uuid(topic), partition: PartitionIndex(partition) })
    };
    let missing = proto::RemoteHeadRecord { topic_id: id(1), partition: 0, head: None };
    let short = proto::RemoteClaimRecord { incarnation: vec![1], is_ancestor: false };
    for (wrong, expected) in [
        (set_head(4, 0, head(1, 0, 0)), unknown(4, 0)),
        (set_head(1, 2, head(1, 0, 0)), unknown(1, 2)),
        (set_head(1, -1, head(1, 0, 0)), unknown(1, -1)),
        (set_head(1, 0, head(1, 2, 1)), RemoteHeadError::Range { start: 2, end: 1 }.into()),
        (record(Kind::RemoteHead(missing)), RemoteHeadError::NoGeneration.into()),
        (record(Kind::RemoteClaim(short)), ReplayError::IdLength { field: "incarnation", length: 1 }),
        (remote_purge(1, true), ReplayError::TopicExists { name: "topic-1".to_owned(), id: uuid(1) }),
    ] {
        let mut replayed = image();
        assert_eq!(replayed.replay(&wrong, 1), Err(expected));
        assert_eq!(replayed, image());
    }
}

#[test]
fn a_head_is_converted_only_with_its_invariants() {
    for valid in [head(1, 0, 0), head(u32::MAX, 3, i64::MAX)] {
        assert_eq!(head_from_proto(&valid).map(|head| head_to_proto(&head)), Ok(valid));
    }
    let empty = RemoteHead::empty(2, odradek_common::Offset(7));
    assert_eq!(head_from_proto(&head_to_proto(&empty)), Ok(empty));
    let short = proto::RemoteObjectId { incarnation: vec![1; 15], ..Default::default() };
    for (wrong, expected) in [
        (head(0, 0, 5), RemoteHeadError::NoGeneration),
        (head(1, -1, 5), RemoteHeadError::Range { start: -1, end: 5 }),
        (head(1, 6, 5), RemoteHeadError::Range { start: 6, end: 5 }),
        (proto::RemoteHead { manifest: None, ..head(1, 0, 5) }, RemoteHeadError::NoManifest),
        (proto::RemoteHead { manifest: head(1, 0, 5).manifest, ..head(1, 5, 5) }, RemoteHeadError::NotEmpty),
        (proto::RemoteHead { bytes: 1, ..head(1, 5, 5) }, RemoteHeadError::NotEmpty),
        (proto::RemoteHead { segments: 1, ..head(1, 5, 5) }, RemoteHeadError::NotEmpty),
        (proto::RemoteHead { last_epoch: 0, ..head(1, 5, 5) }, RemoteHeadError::NotEmpty),
        (proto::RemoteHead { manifest: Some(short), ..head(1, 0, 5) }, RemoteHeadError::IncarnationLength(15)),
    ] {
        assert_eq!(head_from_proto(&wrong), Err(expected));
    }
}

#[test]
fn a_tiered_partition_takes_at_most_100_bytes_more() {
    let image = image();
    let remote = &image.partition(uuid(1), PartitionIndex(1)).expect("there").remote;
    // A head is `Copy`, so it owns no further memory.
    let head: RemoteHead = **remote.as_ref().expect("a head");
    let bytes = size_of_val(remote) + size_of_val(&head);
    assert!(bytes <= 100, "{bytes}");
}

#[test]
fn records_of_level_3_stay_readable_in_a_batch_and_in_a_snapshot() {
    let Some(Kind::RegisterBroker(registration)) = broker(1, 10).kind else { panic!("a registration") };
    let registration = proto::RegisterBrokerRecord { has_remote_storage: true, ..registration };
    let records = [
        record(Kind::RegisterBroker(registration)),
        claim(99),
        set_head(3, 1, head(1, 0, 4)),
        keep(3),
        remove(2),
        remote_purge(8, false),
    ];
    let encoded = batch::encode(&batch::new(records.into(), Timestamp(1_700_000_000_000)));
    check_golden("batch-v1-level-3.bin", &encoded);
    let image = after(&image(), &batch::decode(&encoded).expect("readable").records);
    let (bytes, read) = through_snapshot(&image);
    check_golden("snapshot-v1-level-3.bin", &bytes);
    assert!(read.brokers().all(|broker| broker.has_remote_storage));
    assert_eq!((read.remote_incarnation(), purges(&read)), (Some(uuid(99)), vec![uuid(2)]));
    assert_eq!(read, image);
}
