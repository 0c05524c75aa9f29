//! The story of a cluster that loses all its disks under load, twice, and comes back from its store.

use std::collections::BTreeMap;
use std::time::Duration;

use odradek_common::rng::Rng;
use odradek_remote::RestoreSurvey;
use odradek_test_disks::Crash;

use super::plain::{create_assigned, insist, repeat};
use super::{LONG, Script, ask, broker};
use crate::client::{BatchOptions, Client, FetchedRecord, RecordToSend, Transactional};
use crate::cluster::Cluster;
use crate::oracle::restore::{check_offsets, lose_and_restore, read, take_over};
use crate::oracle::store::until_tidy;
use crate::store::{LOSS_MAX, SETTINGS};

pub(super) const SCRIPTS: &[Script] = &[Script {
    name: "bucket-restore",
    about: "all disks are lost during transactions over a tiered and a compacted topic, and the store has the rest",
    controllers: 1,
    brokers: 3,
    settings: SETTINGS,
    play: restored_twice,
}];

const TIERED: &str = "events";
const COMPACTED: &str = "states";
const TIERED_CONFIGS: &[(&str, &str)] =
    &[("remote.storage.enable", "true"), ("local.retention.ms", "500"), ("internal.segment.bytes", "2000")];
const COMPACTED_CONFIGS: &[(&str, &str)] = &[
    ("cleanup.policy", "compact"),
    ("internal.segment.bytes", "1500"),
    ("min.cleanable.dirty.ratio", "0.1"),
    ("delete.retention.ms", "2000"),
];
const GROUP: &str = "readers";
const KEYS: u64 = 12;

/// A committed record.
struct WrittenRecord {
    topic: &'static str,
    offset: i64,
    /// Of its transaction, which has this number.
    writer: String,
    transaction: u64,
    committed_at: Duration,
    record: RecordToSend,
}

fn restored_twice(cluster: &mut Cluster<'_>) {
    create_assigned(cluster, TIERED, &[1, 2, 3], TIERED_CONFIGS);
    create_assigned(cluster, COMPACTED, &[2, 3, 1], COMPACTED_CONFIGS);
    let mut written = Vec::new();
    for round in 0..2 {
        write(cluster, &format!("early-{round}"), &mut written);
        let victim = broker(1 + cluster.rng.below(3) as i32);
        cluster.kill(&victim, Crash::Process);
        cluster.restart(&victim);
        cluster.await_full_isr(LONG);
        cluster.run_for(LOSS_MAX);
        write(cluster, &format!("late-{round}"), &mut written);
        let lost_at = cluster.elapsed();
        let preview = lose_and_restore(cluster);
        written = compare(cluster, &preview, written, lost_at);
        // The second restore reads objects of both former clusters.
        take_over(cluster);
    }
    write(cluster, "last", &mut written);
    cluster.run_for(LOSS_MAX);
    until_tidy(cluster);
    for topic in [TIERED, COMPACTED] {
        check_records(cluster, topic, &written);
    }
}

/// Writes transactions with records in both topics, and commits the end of the tiered one after each.
fn write(cluster: &mut Cluster<'_>, writer: &str, written: &mut Vec<WrittenRecord>) {
    let hosts = cluster.bootstrap();
    let id = writer.to_owned();
    let began = cluster.elapsed();
    written.extend(ask(cluster, "transactions are written", move |world| async move {
        let start = world.instant();
        let below = |limit: u64| world.entropy.next_u64() % limit;
        let mut client = Client::new(world.clone(), hosts);
        let producer = repeat(&world, &mut client, TIERED, async |client| client.init_transactional(&id).await).await;
        let who = Transactional { id: id.clone(), producer, is_second_version: false };
        let mut sequence = 0;
        let mut written = Vec::new();
        for _ in 0..20 + below(20) {
            let transaction = world.entropy.next_u64();
            let commits = below(5) > 0;
            let count = 1 + below(3) as i32;
            let mut records = Vec::new();
            for topic in [TIERED, COMPACTED] {
                repeat(&world, &mut client, topic, async |client| client.add_partitions(&who, topic, &[0]).await).await;
                for sequence in sequence..sequence + count {
                    let is_tombstone = topic == COMPACTED && below(4) == 0;
                    let value = (!is_tombstone).then(|| format!("{transaction:>150}").into_bytes());
                    let record = RecordToSend { key: Some(below(KEYS).to_string().into_bytes()), value };
                    let batch = BatchOptions {
                        acks: -1,
                        producer: Some((producer, sequence)),
                        transactional_id: Some(id.clone()),
                        records: vec![record.clone()],
                        ..Default::default()
                    };
                    let offset =
                        repeat(&world, &mut client, topic, async |client| client.send(topic, 0, &batch).await).await;
                    records.push((topic, offset, record));
                }
            }
            sequence += count;
            repeat(&world, &mut client, TIERED, async |client| client.end_transaction(&who, commits).await).await;
            let end = records[count as usize - 1].1 + 1;
            repeat(&world, &mut client, TIERED, async |client| client.commit_to(GROUP, client.topic_id, 0, end).await)
                .await;
            let committed_at = began + world.instant().saturating_since(start);
            let record = |(topic, offset, record)| WrittenRecord {
                topic,
                offset,
                writer: id.clone(),
                transaction,
                committed_at,
                record,
            };
            written.extend(records.into_iter().filter(|_| commits).map(record));
            world.sleep(Duration::from_millis(below(400))).await;
        }
        written
    }));
}

/// Checks the restored cluster by the preview. Returns the records that have come back.
fn compare(
    cluster: &mut Cluster<'_>,
    preview: &RestoreSurvey,
    written: Vec<WrittenRecord>,
    lost_at: Duration,
) -> Vec<WrittenRecord> {
    let ends = BTreeMap::from_iter(preview.partitions.iter().map(|loss| (loss.topic.as_str(), loss.end_offset)));
    for loss in &preview.partitions {
        check_offsets(cluster, loss, i64::from(loss.topic == TIERED));
    }
    // The compacted partition ends with a marker, which may take the offset of a lost record.
    let is_kept = |one: &WrittenRecord| one.offset + i64::from(one.topic == COMPACTED) < ends[one.topic];
    let (kept, lost): (Vec<_>, Vec<_>) = written.into_iter().partition(is_kept);
    for one in &lost {
        let age = lost_at - one.committed_at;
        assert!(age <= LOSS_MAX, "restore: {} has lost offset {}, which was {age:?} old", one.topic, one.offset);
        let is_named = preview.producers.iter().any(|named| named.transactional_id.as_ref() == Some(&one.writer));
        let is_split = kept.iter().any(|other| other.transaction == one.transaction);
        assert!(is_named || !is_split, "restore: a transaction of {} comes back in part, and is not named", one.writer);
    }
    let is_early = |id: &String| id.starts_with("early");
    assert!(
        !preview.producers.iter().any(|one| one.transactional_id.as_ref().is_some_and(is_early)),
        "{:?}",
        preview.producers
    );
    for topic in [TIERED, COMPACTED] {
        check_records(cluster, topic, &kept);
    }
    let committed =
        insist(cluster, "an offset is read", TIERED, async |client| client.committed(GROUP, TIERED, &[0], true).await);
    let expected = preview.contents.offsets[0].partitions[0].offset;
    assert!(
        committed[&0].offset == expected && (1..=ends[TIERED]).contains(&expected),
        "restore: the offset {expected}"
    );
    kept
}

/// The tiered topic has exactly the committed records. The compacted one has some of them, with the last value of each key.
fn check_records(cluster: &mut Cluster<'_>, topic: &'static str, written: &[WrittenRecord]) {
    let pair = |FetchedRecord { offset, key, value, .. }| (offset, (key.map(Vec::from), value.map(Vec::from)));
    let found = BTreeMap::from_iter(read(cluster, topic, 0, true).into_iter().map(pair));
    let expected = written.iter().filter(|one| one.topic == topic);
    let expected =
        BTreeMap::from_iter(expected.map(|one| (one.offset, (one.record.key.clone(), one.record.value.clone()))));
    cluster.history.count_checked(found.len() as u64);
    let state = |log: &BTreeMap<i64, (_, Option<_>)>| {
        let mut state = BTreeMap::from_iter(log.values().cloned());
        state.retain(|_, value| value.is_some());
        state
    };
    let is_part = found.iter().all(|(offset, record)| expected.get(offset) == Some(record));
    let is_right = if topic == TIERED { found == expected } else { is_part && state(&found) == state(&expected) };
    assert!(is_right, "restore: {topic} has the offsets {:?}, and {:?} were committed", found.keys(), expected.keys());
}
