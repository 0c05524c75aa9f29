//! Topics that are deleted and made again under the same name, at once or while the broker is down.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use odradek_common::{ErrorCode, Offset, TopicIdPartition};
use odradek_test_disks::{MemFs, Operation};

use super::cluster::{Cluster, batch, tp};

async fn fill(cluster: &Cluster, partition: TopicIdPartition, count: usize) {
    for _ in 0..count {
        assert_eq!(cluster.produced(1, partition, batch(&["some value"]), -1).await.error, ErrorCode::None);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_topic_made_again_keeps_all_its_records_when_its_brokers_are_killed() {
    let fs = MemFs::new();
    let mut cluster = Cluster::start_in_memory(&fs, 2, "").await;
    let old = cluster.create_topic("orders", &[&[1, 2]], &[]);
    cluster.until_leads(1, tp(old, 0)).await;
    fill(&cluster, tp(old, 0), 20).await;
    cluster.until_equal(&[1, 2], tp(old, 0), 20).await;
    let deleted = cluster.manager(1).delete_records(vec![(tp(old, 0), Offset(10))], super::cluster::LIMIT).wait().await;
    assert_eq!(deleted[0].low_watermark, Offset(10));
    // The checkpoints have the old topic's offsets, and are not written again before the end.
    for broker in [1, 2] {
        cluster.stop_broker(broker, true).await;
        cluster.start_broker(broker).await;
    }
    cluster.until_leads(1, tp(old, 0)).await;
    assert!(fs.files().iter().any(|file| {
        file.ends_with("log-start-offset-checkpoint")
            && fs.content(file).is_ok_and(|text| String::from_utf8_lossy(&text).contains("orders 0 10"))
    }));

    cluster.delete_topic(old);
    let new = cluster.create_topic("orders", &[&[1, 2]], &[]);
    cluster.until_leads(1, tp(new, 0)).await;
    fill(&cluster, tp(new, 0), 30).await;
    cluster.until_equal(&[1, 2], tp(new, 0), 30).await;
    for broker in [1, 2] {
        cluster.stop_broker(broker, false).await;
    }
    for broker in [1, 2] {
        cluster.start_broker(broker).await;
    }
    cluster.until_leads(1, tp(new, 0)).await;
    cluster.until_equal(&[1, 2], tp(new, 0), 30).await;
    let found = cluster.manager(1).describe_partition(tp(new, 0)).expect("open");
    assert_eq!(found.log_start, Offset(0), "the log begins where the old topic's did");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn topics_deleted_and_made_again_at_once_are_all_served() {
    const PARTITIONS: usize = 60;
    let mut cluster = Cluster::start(1, "").await;
    let replicas: Vec<&[i32]> = vec![&[1]; PARTITIONS];
    let mut topic = cluster.create_topic("t", &replicas, &[]);
    for _ in 0..10 {
        cluster.delete_topic(topic);
        topic = cluster.create_topic("t", &replicas, &[]);
    }
    for partition in 0..PARTITIONS as i32 {
        cluster.until_leads(1, tp(topic, partition)).await;
    }
    fill(&cluster, tp(topic, 0), 1).await;
    assert!(!cluster.manager(1).dirs.has_failed(), "the log directory serves on");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_topic_waits_until_the_log_of_its_former_namesake_is_gone() {
    let fs = MemFs::new();
    let mut cluster = Cluster::start_in_memory(&fs, 1, "").await;
    let old = cluster.create_topic("t", &[&[1]], &[]);
    cluster.until_leads(1, tp(old, 0)).await;
    fill(&cluster, tp(old, 0), 3).await;
    let failures = Arc::new(AtomicUsize::new(0));
    let seen = failures.clone();
    fs.set_fault(Some(Box::new(move |operation, path| {
        let is_log = operation == Operation::Rename && path.ends_with("t-0");
        is_log.then(|| {
            seen.fetch_add(1, Ordering::Relaxed);
            std::io::ErrorKind::PermissionDenied.into()
        })
    })));
    cluster.delete_topic(old);
    let new = cluster.create_topic("t", &[&[1]], &[]);
    cluster.until("the deletion is tried again", || failures.load(Ordering::Relaxed) > 2).await;
    assert!(cluster.manager(1).describe_partition(tp(new, 0)).is_none());
    fs.set_fault(None);
    cluster.until_leads(1, tp(new, 0)).await;
    fill(&cluster, tp(new, 0), 1).await;
    assert_eq!(cluster.manager(1).describe_partition(tp(new, 0)).expect("open").log_end, Offset(1));
}

/// On real files, as names have a limit there.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_topic_with_the_longest_name_is_made_again_after_its_deletion_was_missed() {
    let name = "x".repeat(249);
    let mut cluster = Cluster::start(1, "log.segment.delete.delay.ms=0").await;
    let old = cluster.create_topic(&name, &[&[1]], &[]);
    cluster.until_leads(1, tp(old, 0)).await;
    fill(&cluster, tp(old, 0), 3).await;
    cluster.stop_broker(1, true).await;
    cluster.delete_topic(old);
    let new = cluster.create_topic(&name, &[&[1]], &[]);
    cluster.start_broker(1).await;
    cluster.until_leads(1, tp(new, 0)).await;
    fill(&cluster, tp(new, 0), 1).await;
    assert_eq!(cluster.manager(1).describe_partition(tp(new, 0)).expect("open").log_end, Offset(1));
    let dir = cluster.manager(1).dirs.online().next().expect("a directory").path.clone();
    let logs = || cluster.world.fs.read_dir(&dir).expect("readable").iter().filter(|entry| entry.is_dir).count();
    cluster.until("the old log is erased", || logs() == 1).await;
}
