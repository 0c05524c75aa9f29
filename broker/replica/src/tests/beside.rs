//! Work on a partition's files that takes long, held up at the disk: the partition is appended to and read meanwhile, as no
//! thread holds its lock.

use std::sync::Arc;

use bytes::Bytes;
use odradek_broker_core::partition::{Isolation, Reader};
use odradek_common::fs::OpenMode;
use odradek_common::time::Timestamp;
use odradek_common::{ErrorCode, LeaderEpoch, Offset, TopicIdPartition};
use odradek_records::{Batches, RecordBatchBuilder};
use odradek_test_disks::MemFs;

use super::super::{AppendEntry, FetchResult};
use super::cluster::{Cluster, LIMIT, batch, entry, params, read, tp};
use super::gate::{DiskCall, GateFs};

/// Every batch has a segment of its own, being so much later than the one before.
const STEP_MS: i64 = 1000;
const BEGIN_MS: i64 = 1_700_000_000_000;
const SEGMENTS: (&str, &str) = ("segment.ms", "500");
const FIRST_LOG: &str = "00000000000000000000.log";

fn keyed(step: i64, value: &str) -> Bytes {
    let mut builder = RecordBatchBuilder::new();
    builder.append(Timestamp(BEGIN_MS + step * STEP_MS), Some(b"k"), Some(value.as_bytes()));
    builder.build().expect("a small batch")
}

/// A broker with a partition of so many segments.
async fn one(config: &str, configs: &[(&str, &str)], segments: i64) -> (Cluster, GateFs, TopicIdPartition) {
    let gate = GateFs::new(&MemFs::new());
    let mut cluster = Cluster::start_on(Arc::new(gate.clone()), 1, config).await;
    let topic = cluster.create_topic("t", &[&[1]], configs);
    let partition = tp(topic, 0);
    cluster.until_leads(1, partition).await;
    for step in 0..segments {
        let result = cluster.produced(1, partition, keyed(step, "value"), -1).await;
        assert_eq!(result.error, ErrorCode::None, "{:?}", result.message);
    }
    (cluster, gate, partition)
}

/// Appends a record and fetches it, while something waits at the gate. With the partition locked neither would come back.
async fn serves_on(cluster: &Cluster, gate: &GateFs, partition: TopicIdPartition) {
    cluster.until("the work waits", || gate.waiting() == 1).await;
    let manager = cluster.manager(1);
    let user = tokio::task::spawn_blocking(move || {
        let next = manager.describe_partition(partition).expect("open").log_end.0;
        let appended = manager.append(vec![AppendEntry::new(partition, keyed(next, "meanwhile"))], 1, LIMIT);
        let fetched = manager.fetch(params(0, 1), vec![entry(partition, next)]);
        (next, appended.is_done(), fetched.is_done())
    });
    let done = cluster.world.timeout(LIMIT, user).await;
    let is_waiting = gate.waiting() == 1;
    if done.is_err() {
        // Or the process would never end.
        gate.open_gate();
    }
    let (next, is_appended, is_fetched) = done.expect("the partition serves").expect("no panic");
    assert!(is_appended && is_fetched && is_waiting);
    assert_eq!(cluster.manager(1).describe_partition(partition).expect("open").log_end, Offset(next + 1));
}

fn delete_old_segments(
    partition: &crate::partition::Partition,
    now: Timestamp,
) -> Option<odradek_broker_storage::DeferredDelete> {
    partition.remove_expired(partition.expire(now, odradek_common::Offset::ZERO, drop)?, now)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn retention_takes_segments_away_while_the_partition_serves() {
    let (cluster, gate, partition) = one("", &[SEGMENTS, ("retention.ms", "3600000")], 6).await;
    gate.close_to(DiskCall::Rename, ".log.deleted");
    let manager = cluster.manager(1);
    let now = cluster.world.timestamp();
    let replica = manager.partition_map.get(partition).expect("there");
    let retaining = replica.clone();
    let retention = tokio::task::spawn_blocking(move || delete_old_segments(&retaining, now));
    serves_on(&cluster, &gate, partition).await;
    // Segments on their way out are not read any more, and a flush leaves them alone.
    let gone = cluster.fetch(1, vec![entry(partition, 0)], 0, 1).wait().await.remove(0);
    assert_eq!(gone.error, ErrorCode::OffsetOutOfRange);
    cluster.world.timeout(LIMIT, manager.flusher.flush(&replica)).await.expect("in time").expect("flushed");
    gate.open_gate();
    let deferred = retention.await.expect("no panic").expect("something is deleted");
    deferred.run().expect("removed");
    let found = manager.describe_partition(partition).expect("open");
    let dir = found.log_dir.join("t-0");
    let names = cluster.world.fs.read_dir(&dir).expect("readable");
    let logs: Vec<_> = names.iter().filter(|entry| entry.name.contains(".log")).map(|entry| &entry.name).collect();
    assert_eq!(logs.len(), 1 + usize::from(found.log_start < Offset(6)), "{logs:?}");
    let first = logs[0].strip_suffix(".log").and_then(|base| base.parse().ok());
    assert_eq!(first.map(Offset), Some(found.log_start));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn compaction_replaces_segments_while_the_partition_serves() {
    for call in [DiskCall::Rename, DiskCall::Sync] {
        let configs = [SEGMENTS, ("cleanup.policy", "compact"), ("min.cleanable.dirty.ratio", "0")];
        let (mut cluster, gate, partition) = one("log.cleaner.enable=false", &configs, 6).await;
        let dir = cluster.manager(1).describe_partition(partition).expect("open").log_dir.join("t-0");
        // The gate closes before the cleaner begins: at the first rename, or as the new segment is synced.
        gate.close_to(call, if call == DiskCall::Rename { ".log.swap" } else { ".cleaned" });
        cluster.stop_broker(1, true).await;
        cluster.set_config("log.cleaner.backoff.ms=10");
        cluster.start_broker(1).await;
        cluster.until_leads(1, partition).await;
        serves_on(&cluster, &gate, partition).await;
        // The new segment is read under the name that its file has now.
        let results = cluster.fetch(1, vec![entry(partition, 0)], 0, 1).wait().await;
        assert_eq!(results[0].error, ErrorCode::None);
        assert!(!read(&results[0]).is_empty());
        gate.open_gate();
        let is_clean = || {
            let names = cluster.world.fs.read_dir(&dir).expect("readable");
            let left = names.iter().any(|entry| entry.name.ends_with(".swap") || entry.name.ends_with(".cleaned"));
            !left && offsets(&cluster, partition).len() == 2
        };
        cluster.until("the latest value and the active segment's stay", is_clean).await;
        cluster.stop_broker(1, true).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn offsets_are_looked_up_by_time_while_the_partition_serves() {
    let (cluster, gate, partition) = one("", &[SEGMENTS, ("retention.ms", "-1")], 6).await;
    gate.close_to(DiskCall::Read, FIRST_LOG);
    let manager = cluster.manager(1);
    let look_up = move |time: i64| {
        let manager = manager.clone();
        tokio::spawn(async move {
            let reader = Reader::Client(Isolation::ReadUncommitted);
            manager.look_up_offset(partition, reader, LeaderEpoch::NONE, time, None).await.expect("told").offset
        })
    };
    let found = look_up(BEGIN_MS);
    serves_on(&cluster, &gate, partition).await;
    // The record that it is about to find is deleted meanwhile: it looks again.
    let deletion = cluster.manager(1).delete_records(vec![(partition, Offset(2))], LIMIT).wait().await;
    assert_eq!(deletion[0].error, ErrorCode::None);
    gate.open_gate();
    assert_eq!(found.await.expect("no panic"), Offset(2));
    assert_eq!(look_up(BEGIN_MS + 4 * STEP_MS).await.expect("no panic"), Offset(4));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_damaged_index_is_made_anew_while_the_partition_serves() {
    let (cluster, gate, partition) = one("", &[("segment.ms", "500000"), ("index.interval.bytes", "0")], 6).await;
    // The segment is closed by a batch that is much later.
    assert_eq!(cluster.produced(1, partition, keyed(1000, "late"), -1).await.error, ErrorCode::None);
    let manager = cluster.manager(1);
    let replica = manager.partition_map.get(partition).expect("there");
    manager.flusher.flush(&replica).await.expect("flushed");
    let dir = manager.describe_partition(partition).expect("open").log_dir.join("t-0");
    let path = dir.join("00000000000000000000.index");
    let index = cluster.world.fs.open(&path, OpenMode::ReadWrite).expect("there");
    let sound = odradek_common::fs::read_file(&*cluster.world.fs, &path, 1 << 20).expect("readable");
    // Each entry says that the segment's first record is at byte 7.
    let damaged = [0, 0, 0, 0, 0, 0, 0, 7].repeat(sound.len() / 8);
    index.write_all_at(&[std::io::IoSlice::new(&damaged)], 0).expect("written");
    let from = |offset| cluster.fetch(1, vec![entry(partition, offset)], 0, 1);
    assert!(!read(&from(3).wait().await[0]).is_empty(), "the batches say where they are");
    gate.close_to(DiskCall::Sync, ".index.tmp");
    let now = cluster.world.timestamp();
    let retaining = replica.clone();
    let retention =
        tokio::task::spawn_blocking(move || delete_old_segments(&retaining, Timestamp(now.0.min(BEGIN_MS))));
    serves_on(&cluster, &gate, partition).await;
    gate.open_gate();
    assert!(retention.await.expect("no panic").is_none(), "nothing is old");
    let rebuilt = odradek_common::fs::read_file(&*cluster.world.fs, &path, 1 << 20).expect("readable");
    assert_eq!(rebuilt, sound);
    assert!(!read(&from(3).wait().await[0]).is_empty());
}

fn large(value: u8) -> Bytes {
    let mut builder = RecordBatchBuilder::new();
    builder.append(Timestamp(BEGIN_MS), None, Some(&vec![value; 2 << 20]));
    builder.build().expect("a batch")
}

const LARGE: &[(&str, &str)] = &[("max.message.bytes", "10000000")];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_large_batch_is_written_while_others_read_and_the_next_one_follows_it() {
    let (mut cluster, gate, partition) = one("", LARGE, 2).await;
    let other = cluster.create_topic("other", &[&[1]], &[]);
    cluster.until_leads(1, tp(other, 0)).await;
    let manager = cluster.manager(1);
    let small = |at| vec![AppendEntry::new(at, batch(&["small"]))];
    let waits = |entries: Vec<AppendEntry>| manager.append_lane(&entries).is_some();
    assert!(!waits(small(partition)) && waits(vec![AppendEntry::new(partition, large(1))]));
    gate.close_to(DiskCall::Write, "/t-0/");
    let append = |records: Bytes| {
        let manager = manager.clone();
        tokio::task::spawn_blocking(move || manager.append(vec![AppendEntry::new(partition, records)], 1, LIMIT))
    };
    let first = append(large(1));
    cluster.until("the write waits", || gate.waiting() == 1).await;
    // Appends to the same partition wait on the disk pool; all others go on.
    assert!(waits(small(partition)) && !waits(small(tp(other, 0))));
    let second = append(batch(&["small"]));
    let reading = manager.clone();
    let fetched = tokio::task::spawn_blocking(move || reading.fetch(params(0, 1), vec![entry(partition, 0)]).is_done());
    assert!(cluster.world.timeout(LIMIT, fetched).await.expect("the partition is read").expect("no panic"));
    assert_eq!(manager.describe_partition(partition).expect("open").log_end, Offset(2));
    assert_eq!(cluster.produced(1, tp(other, 0), batch(&["small"]), -1).await.error, ErrorCode::None);
    gate.open_gate();
    let mut ends = Vec::new();
    for appended in [first, second] {
        let result = appended.await.expect("no panic").wait().await.remove(0);
        ends.push((result.error, result.base_offset));
    }
    assert_eq!(ends, [(ErrorCode::None, Offset(2)), (ErrorCode::None, Offset(3))]);
    cluster.until("both are committed", || offsets(&cluster, partition) == [0, 1, 2, 3]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_large_batch_of_a_deposed_leader_is_cut_off_again() {
    let (cluster, gate, partition) = one("", LARGE, 2).await;
    let manager = cluster.manager(1);
    let before = cluster.log_bytes(1, partition);
    gate.close_to(DiskCall::Write, "/t-0/");
    let appending = manager.clone();
    let entries = vec![AppendEntry::new(partition, large(1))];
    let append = tokio::task::spawn_blocking(move || appending.append(entries, 1, LIMIT));
    cluster.until("the write waits", || gate.waiting() == 1).await;
    // It leads on, in a new epoch.
    cluster.elect(partition, 1, &[1]);
    gate.open_gate();
    let result = append.await.expect("no panic").wait().await.remove(0);
    assert_eq!(result.error, ErrorCode::NotLeaderOrFollower);
    assert_eq!(cluster.log_bytes(1, partition), before);
    let result = cluster.produced(1, partition, batch(&["next"]), 1).await;
    assert_eq!((result.error, result.base_offset), (ErrorCode::None, Offset(2)));
}

/// The offsets that a consumer finds which goes on from the last record of each answer, as some clients do.
fn offsets(cluster: &Cluster, partition: TopicIdPartition) -> Vec<i64> {
    let mut found = Vec::new();
    let mut next = 0;
    loop {
        let mut results = cluster.fetch_checked(1, vec![entry(partition, next)]);
        let before = next;
        next = records(&results.remove(0), &mut found).unwrap_or(next);
        if next == before {
            return found;
        }
    }
}

/// The offset behind the last record.
fn records(result: &FetchResult, found: &mut Vec<i64>) -> Option<i64> {
    let mut next = None;
    for batch in Batches::new(read(result).into()).map_while(Result::ok) {
        for record in batch.records(10 << 20).expect("readable") {
            let offset = record.expect("readable").offset.0;
            found.push(offset);
            next = Some(offset + 1);
        }
    }
    next
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_that_is_elected_while_it_cuts_its_log_leads_when_the_log_is_whole() {
    let gate = GateFs::new(&MemFs::new());
    let mut cluster = Cluster::start_on(Arc::new(gate.clone()), 2, "").await;
    let topic = cluster.create_topic("t", &[&[1, 2]], &[]);
    let partition = tp(topic, 0);
    cluster.until_leads(1, partition).await;
    assert_eq!(cluster.produced(1, partition, batch(&["0", "1"]), -1).await.error, ErrorCode::None);
    cluster.until_equal(&[1, 2], partition, 2).await;
    // Broker 1 has three records more, on disk, when an unclean election makes broker 2 the leader.
    cluster.stop_broker(2, true).await;
    cluster.elect(partition, 1, &[1]);
    cluster.until_leads(1, partition).await;
    assert_eq!(cluster.produced(1, partition, batch(&["2", "3", "4"]), -1).await.error, ErrorCode::None);
    cluster.stop_broker(1, true).await;
    cluster.start_broker(2).await;
    cluster.elect(partition, 2, &[2]);
    cluster.until_leads(2, partition).await;
    assert_eq!(cluster.produced(2, partition, batch(&["other"]), -1).await.error, ErrorCode::None);
    gate.close_to(DiskCall::Rename, "recovery-point-offset-checkpoint");
    cluster.start_broker(1).await;
    cluster.until("the cut log's recovery point is written", || gate.waiting() == 1).await;
    cluster.elect(partition, 1, &[1, 2]);
    assert!(!cluster.manager(1).describe_partition(partition).expect("open").is_leader);
    gate.open_gate();
    cluster.until_leads(1, partition).await;
    assert_eq!(cluster.produced(1, partition, batch(&["next"]), -1).await.error, ErrorCode::None);
    cluster.until_equal(&[1, 2], partition, 3).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn followers_take_large_batches() {
    let mut cluster = Cluster::start(2, "").await;
    let topic = cluster.create_topic("t", &[&[1, 2]], LARGE);
    let partition = tp(topic, 0);
    cluster.until_leads(1, partition).await;
    for value in 0..3 {
        assert_eq!(cluster.produced(1, partition, large(value), -1).await.error, ErrorCode::None);
        assert_eq!(cluster.produced(1, partition, batch(&["small"]), -1).await.error, ErrorCode::None);
    }
    cluster.until_equal(&[1, 2], partition, 6).await;
}
