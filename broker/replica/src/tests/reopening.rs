//! Partitions that are not open heal by themselves once the cause is gone, and a disk that stands still delays its own alone.

use std::io::ErrorKind;
use std::path::PathBuf;
use std::sync::Arc;

use odradek_common::fs::Fs;
use odradek_common::{ErrorCode, TopicId, TopicIdPartition};
use odradek_test_disks::{MemFs, Operation};

use super::cluster::{Cluster, batch, tp};
use super::gate::GateFs;

async fn produce(cluster: &Cluster, broker: i32, partition: TopicIdPartition, count: usize) {
    for _ in 0..count {
        assert_eq!(cluster.produced(broker, partition, batch(&["some value"]), -1).await.error, ErrorCode::None);
    }
}

/// The partition's directory.
fn place(cluster: &Cluster, broker: i32, partition: TopicIdPartition) -> PathBuf {
    let found = cluster.manager(broker).describe_partition(partition).expect("open");
    found.log_dir.join(format!("{}-{}", found.topic, found.index))
}

fn log_end(cluster: &Cluster, broker: i32, partition: TopicIdPartition) -> i64 {
    cluster.manager(broker).describe_partition(partition).expect("open").log_end.0
}

/// Small segments, so that the next one is soon to be made.
const SEGMENTS: &[(&str, &str)] = &[("internal.segment.bytes", "600")];

async fn topic(fs: &MemFs, brokers: &[i32]) -> (Cluster, TopicId) {
    let config = "replica.high.watermark.checkpoint.interval.ms=20\n";
    let mut cluster = Cluster::start_in_memory(fs, brokers.len() as i32, config).await;
    let topic = cluster.create_topic("t", &[brokers], SEGMENTS);
    cluster.until_leads(1, tp(topic, 0)).await;
    produce(&cluster, 1, tp(topic, 0), 20).await;
    (cluster, topic)
}

/// Produces until the log has ended by itself.
async fn break_log(cluster: &Cluster, partition: TopicIdPartition) -> usize {
    for count in 0..1000 {
        if cluster.produced(1, partition, batch(&["some value"]), 1).await.error.is_error() {
            return count;
        }
    }
    panic!("the log serves on");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_log_that_people_have_locked_is_open_again_when_they_unlock_it() {
    let fs = MemFs::new();
    let (mut cluster, topic) = topic(&fs, &[1]).await;
    let partition = tp(topic, 0);
    let lock = || {
        fs.set_fault(Some(Box::new(|operation, path| {
            let is_own = path.parent().is_some_and(|dir| dir.ends_with("t-0"));
            let is_locked = matches!(operation, Operation::Open | Operation::Create | Operation::Write { .. });
            (is_own && is_locked).then(|| ErrorKind::PermissionDenied.into())
        })));
    };
    lock();
    let produced = break_log(&cluster, partition).await as i64;
    fs.set_fault(None);
    cluster.until_leads(1, partition).await;
    assert_eq!(log_end(&cluster, 1, partition), 20 + produced, "nothing is lost");
    produce(&cluster, 1, partition, 20).await;

    // The same at a start.
    cluster.stop_broker(1, true).await;
    lock();
    cluster.start_broker(1).await;
    cluster.until("its log was tried", || !cluster.manager(1).is_opening()).await;
    assert!(cluster.manager(1).describe_partition(partition).is_none());
    fs.set_fault(None);
    cluster.until_leads(1, partition).await;
    assert_eq!(log_end(&cluster, 1, partition), 40 + produced);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_only_replica_waits_for_a_log_that_people_have_moved_away() {
    let fs = MemFs::new();
    let (cluster, topic) = topic(&fs, &[1]).await;
    let partition = tp(topic, 0);
    let dir = place(&cluster, 1, partition);
    fs.rename(&dir, "/elsewhere".as_ref()).expect("moved away");
    break_log(&cluster, partition).await;
    let is_tried =
        || cluster.manager(1).opener.attempts.cause(partition).is_some_and(|cause| cause.contains("was removed"));
    cluster.until("the cause is named", is_tried).await;
    assert!(!fs.exists(&dir).expect("looked at"), "no empty log takes its place");
    fs.rename("/elsewhere".as_ref(), &dir).expect("moved back");
    cluster.until_leads(1, partition).await;
    assert!(log_end(&cluster, 1, partition) >= 20);
    produce(&cluster, 1, partition, 5).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_removed_log_is_copied_again_from_the_next_leader() {
    let fs = MemFs::new();
    let (cluster, topic) = topic(&fs, &[1, 2]).await;
    let partition = tp(topic, 0);
    cluster.until_equal(&[1, 2], partition, 20).await;
    let dir = place(&cluster, 1, partition);
    fs.remove_dir_all(&dir).expect("removed");
    break_log(&cluster, partition).await;
    // As the controller does when it hears of the loss.
    let told = || cluster.controller.reported_directories.lock().clone();
    cluster.until("the loss is told", || told().contains(&(partition, odradek_metadata::directory::LOST))).await;
    cluster.elect(partition, 2, &[2]);
    cluster.until_leads(2, partition).await;
    produce(&cluster, 2, partition, 5).await;
    let end = log_end(&cluster, 2, partition);
    cluster.until_equal(&[1, 2], partition, end).await;
    cluster.until("it is in sync again", || cluster.isr(partition) == [1, 2]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_disk_that_stands_still_delays_only_its_own_partitions() {
    const PARTITIONS: usize = 20;
    let gate = GateFs::new(&MemFs::new());
    let mut cluster = Cluster::start_on(Arc::new(gate.clone()), 1, "").await;
    let replicas: Vec<&[i32]> = vec![&[1]; PARTITIONS];
    let old = cluster.create_topic("t", &replicas, &[("file.delete.delay.ms", "0")]);
    for index in 0..PARTITIONS as i32 {
        cluster.until_leads(1, tp(old, index)).await;
    }
    gate.hold("/1/a/");
    cluster.delete_topic(old);
    let again = cluster.create_topic("t", &replicas, &[]);
    let other = cluster.create_topic("u", &replicas, &[]);
    let all = || [again, other].into_iter().flat_map(|topic| (0..PARTITIONS as i32).map(move |at| tp(topic, at)));
    let served = || all().filter(|id| cluster.manager(1).describe_partition(*id).is_some()).collect::<Vec<_>>();
    // Of the topic that is new half are there, and of the one that was made again those whose old logs were there.
    cluster.until("what is on the other disk serves", || served().len() >= PARTITIONS / 2 + PARTITIONS / 4).await;
    for partition in served() {
        assert!(place(&cluster, 1, partition).starts_with("/1/b"));
        produce(&cluster, 1, partition, 1).await;
    }
    assert!(gate.holding() > 0);
    gate.go_on();
    for partition in all() {
        cluster.until_leads(1, partition).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn files_that_the_last_process_has_not_removed_do_not_delay_a_start() {
    let gate = GateFs::new(&MemFs::new());
    let mut cluster = Cluster::start_on(Arc::new(gate.clone()), 1, "").await;
    let gone = cluster.create_topic("gone", &[&[1]], &[]);
    let kept = cluster.create_topic("kept", &[&[1]], &[]);
    for topic in [gone, kept] {
        cluster.until_leads(1, tp(topic, 0)).await;
    }
    let log_dir = place(&cluster, 1, tp(gone, 0)).parent().expect("a log directory").to_owned();
    let fs = gate.clone();
    cluster.delete_topic(gone);
    let deleted = || fs.read_dir(&log_dir).expect("listed").iter().any(|entry| entry.name.ends_with("-delete"));
    cluster.until("it is out of sight", deleted).await;
    cluster.stop_broker(1, true).await;
    gate.hold("-delete");
    cluster.start_broker(1).await;
    cluster.until_leads(1, tp(kept, 0)).await;
    cluster.until("the removal has begun", || gate.holding() > 0).await;
    gate.go_on();
    cluster.until("it is removed", || !deleted()).await;
}
