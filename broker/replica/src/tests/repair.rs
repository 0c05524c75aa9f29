//! Replicas find their damage, and repair it from each other.

use std::path::PathBuf;
use std::time::Duration;

use odradek_common::fs::Fs;
use odradek_common::time::Timestamp;
use odradek_common::{ErrorCode, Offset, TopicIdPartition};
use odradek_records::{RecordBatchBuilder, slices};
use odradek_test_disks::MemFs;

use super::cluster::{Cluster, entry, read, tp};
use crate::RepairState;

const BATCHES: i64 = 12;
const SCRUB: &str = "odradek.scrub.interval.ms=100\nodradek.scrub.bytes.per.second=1073741824\n";

/// Three replicas, with three batches in each segment.
async fn filled(fs: &MemFs, config: &str, policy: &str) -> (Cluster, TopicIdPartition) {
    let mut cluster = Cluster::start_in_memory(fs, 3, config).await;
    let configs =
        [("segment.ms", "2500"), ("retention.ms", "-1"), ("cleanup.policy", policy), ("min.insync.replicas", "2")];
    let partition = tp(cluster.create_topic("t", &[&[1, 2, 3]], &configs), 0);
    cluster.until_leads(1, partition).await;
    for n in 0..BATCHES {
        let mut builder = RecordBatchBuilder::new();
        builder.append(
            Timestamp(1_700_000_000_000 + n * 1000),
            Some(format!("k{n:02}").as_bytes()),
            Some(b"amount=1000"),
        );
        let result = cluster.produced(1, partition, builder.build().expect("a small batch"), -1).await;
        assert_eq!(result.error, ErrorCode::None);
    }
    cluster.until_equal(&[1, 2, 3], partition, BATCHES).await;
    (cluster, partition)
}

/// The segment of a broker that has this offset.
fn segment(fs: &MemFs, broker: i32, offset: i64) -> PathBuf {
    let name = format!("t-0/{:020}.log", offset - offset % 3);
    fs.files()
        .into_iter()
        .find(|path| path.starts_with(format!("/{broker}")) && path.ends_with(&name))
        .expect("a segment")
}

fn flip(fs: &MemFs, broker: i32, offset: i64) {
    let flip = |bytes: &mut Vec<u8>| {
        let position = (offset as usize % 3 + 1) * bytes.len() / 3 - 5;
        bytes[position] ^= 8;
    };
    fs.corrupt(&segment(fs, broker, offset), flip).expect("it exists");
}

fn state(cluster: &Cluster, broker: i32, partition: TopicIdPartition) -> Option<RepairState> {
    cluster.manager(broker).marked_replicas().borrow().get(&partition).map(|marked| marked.state)
}

async fn until_whole(cluster: &Cluster, partition: TopicIdPartition, whole: &[u8]) {
    for broker in 1..=3 {
        let is_whole = || state(cluster, broker, partition).is_none() && cluster.log_bytes(broker, partition) == whole;
        cluster.until(&format!("broker {broker} is whole"), is_whole).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_scrub_makes_replicas_whole_that_are_each_damaged_elsewhere() {
    let fs = MemFs::new();
    let (cluster, partition) = filled(&fs, SCRUB, "delete").await;
    let whole = cluster.log_bytes(1, partition);
    for (broker, offset) in [(1, 3), (2, 4), (3, 5), (1, 5), (2, 10)] {
        flip(&fs, broker, offset);
    }
    fs.remove_file(&segment(&fs, 3, 6)).expect("removed");
    until_whole(&cluster, partition, &whole).await;
    assert_eq!(cluster.isr(partition), [1, 2, 3]);
    // Broker 1 may fetch a batch twice: a rewrite starts again if it meets damage that is not marked yet.
    let scrubs = cluster.manager(2).describe_scrubs();
    assert_eq!(
        scrubs.iter().map(|scrub| scrub.fetched_bytes_total).sum::<u64>(),
        2 * whole.len() as u64 / BATCHES as u64
    );
    cluster
        .until("a round ends", || cluster.manager(1).describe_scrubs().iter().all(|it| it.last_completed.is_some()))
        .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_reader_gets_no_damage_from_the_disk_and_only_an_answer_of_each_replica_gives_records_up() {
    let fs = MemFs::new();
    let (mut cluster, partition) = filled(&fs, "", "delete").await;
    let whole = cluster.log_bytes(1, partition);
    cluster.elect(partition, 1, &[1, 2]);
    for broker in [3, 2, 1] {
        cluster.stop_broker(broker, true).await;
    }
    flip(&fs, 1, 4);
    flip(&fs, 2, 4);
    cluster.start_broker(1).await;
    cluster.start_broker(2).await;
    let is_committed = || {
        cluster
            .manager(1)
            .describe_partition(partition)
            .is_some_and(|it| it.is_leader && it.high_watermark.0 == BATCHES)
    };
    cluster.until("broker 1 leads", is_committed).await;
    let first = cluster.fetch(1, vec![entry(partition, 3)], 0, 1).wait().await.remove(0);
    assert_eq!(Vec::from_iter(slices(&read(&first)).map(|batch| batch.expect("whole").header.base_offset.0)), [3]);
    let refused = cluster.fetch(1, vec![entry(partition, 4)], 0, 1).wait().await.remove(0);
    assert_eq!(refused.error, ErrorCode::KafkaStorageError);
    for broker in [1, 2] {
        cluster.until("it waits", || state(&cluster, broker, partition) == Some(RepairState::AwaitsPeer)).await;
    }

    cluster.stop_broker(2, true).await;
    cluster.start_broker(2).await;
    assert!(state(&cluster, 2, partition).is_some(), "the mark is stored");
    cluster.start_broker(3).await;
    until_whole(&cluster, partition, &whole).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn records_that_no_replica_has_become_the_same_empty_batch_on_all() {
    let fs = MemFs::new();
    let (cluster, partition) = filled(&fs, "", "delete").await;
    (1..=3).for_each(|broker| flip(&fs, broker, 4));
    let checked = cluster.manager(1).check_replica(partition, Offset(3), true).await.expect("checked");
    assert_eq!((checked.damage, checked.next), (vec![Offset(4)..Offset(5)], Some(Offset(6))));
    let counts = |broker| {
        Vec::from_iter(slices(&cluster.log_bytes(broker, partition)).map(|it| it.expect("whole").header.record_count))
    };
    for broker in 1..=3 {
        cluster.until("it is given up", || counts(broker) == [1, 1, 1, 1, 0, 1, 1, 1, 1, 1, 1, 1]).await;
    }
    until_whole(&cluster, partition, &cluster.log_bytes(1, partition)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_that_refuses_batches_has_its_leader_repaired() {
    let fs = MemFs::new();
    let (mut cluster, _) = filled(&fs, "", "delete").await;
    let partition = tp(cluster.create_topic("u", &[&[1, 2]], &[]), 0);
    cluster.until_leads(1, partition).await;
    for value in ["one", "two"] {
        assert_eq!(cluster.produced(1, partition, super::cluster::batch(&[value]), -1).await.error, ErrorCode::None);
    }
    cluster.until_equal(&[1, 2], partition, 2).await;
    let path =
        fs.files().into_iter().find(|path| path.starts_with("/1") && path.ends_with("u-0/00000000000000000000.log"));
    fs.corrupt(&path.expect("a segment"), |bytes| bytes[67] ^= 1).expect("it exists");
    cluster.assign(partition, &[1, 2, 3], &[1, 2]);
    cluster.until("the new replica is in sync", || cluster.isr(partition) == [1, 2, 3]).await;
    until_whole(&cluster, partition, &cluster.log_bytes(2, partition)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_compacted_replica_is_copied_again_once_its_leader_has_checked_its_log() {
    let fs = MemFs::new();
    let (cluster, partition) = filled(&fs, "log.cleaner.backoff.ms=3600000\n", "compact").await;
    let whole = cluster.log_bytes(1, partition);
    flip(&fs, 1, 7);
    flip(&fs, 2, 4);
    cluster.manager(2).suspect(partition, Offset(4));
    cluster
        .until("the leader finds its own damage", || state(&cluster, 1, partition) == Some(RepairState::AwaitsLeader))
        .await;
    assert_eq!(cluster.isr(partition), [1, 2, 3]);
    cluster.elect(partition, 3, &[1, 2, 3]);
    until_whole(&cluster, partition, &whole).await;
    assert_eq!(cluster.isr(partition), [1, 2, 3]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn beyond_the_daily_limit_a_replica_is_only_marked() {
    let fs = MemFs::new();
    let (cluster, partition) = filled(&fs, &format!("{SCRUB}odradek.repair.partitions.per.day=0\n"), "delete").await;
    flip(&fs, 2, 4);
    let damaged = cluster.log_bytes(2, partition);
    cluster.until("it waits", || state(&cluster, 2, partition) == Some(RepairState::DailyLimit)).await;
    assert!(cluster.log_bytes(2, partition) == damaged);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_hole_in_a_compacted_log_is_repaired_when_a_check_finds_it_before_any_reader() {
    let fs = MemFs::new();
    let (mut cluster, partition) = filled(&fs, "log.cleaner.backoff.ms=3600000\n", "compact").await;
    let whole = cluster.log_bytes(1, partition);
    cluster.stop_broker(2, true).await;
    let lost = segment(&fs, 2, 3);
    for suffix in ["log", "index", "timeindex"] {
        fs.remove_file(&lost.with_extension(suffix)).expect("removed");
    }
    cluster.start_broker(2).await;
    // The log is opened again once its files are compared with its summary.
    let checked = async {
        while cluster.manager(2).check_replica(partition, Offset(0), true).await.is_err() {
            cluster.world.sleep(Duration::from_millis(20)).await;
        }
    };
    cluster.world.timeout(Duration::from_secs(30), checked).await.expect("the log is opened");
    until_whole(&cluster, partition, &whole).await;
}
