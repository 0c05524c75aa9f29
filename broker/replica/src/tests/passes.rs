//! Periodic work beside idle partitions: which partitions it looks at, and that it still misses no change.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use odradek_broker_core::fetch_session::SessionSlot;
use odradek_broker_storage::Log;
use odradek_broker_storage::checkpoints::{HIGH_WATERMARKS, LOG_STARTS, RECOVERY_POINTS, read_offsets};
use odradek_common::{BrokerEpoch, BrokerId, Offset, TopicIdPartition};

use super::cluster::{Cluster, LIMIT, batch, entry, params, tp};
use crate::partition::{Partition, PartitionPass};
use crate::{FetchParams, FetchSet, Reader};

const PARTITIONS: usize = 20;
const QUICK_CHECKPOINTS: &str = "replica.high.watermark.checkpoint.interval.ms=5\n\
    log.flush.offset.checkpoint.interval.ms=5\nlog.flush.start.offset.checkpoint.interval.ms=5\n";

/// The offsets of topic `t` in a checkpoint file, by partition.
fn stored(cluster: &Cluster, dir: &Path, file: &str) -> Vec<i64> {
    let offsets = read_offsets(&*cluster.world.fs, &dir.join(file)).expect("readable");
    offsets.into_iter().filter(|(name, _)| name.topic == "t").map(|(_, offset)| offset.0).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn passes_look_only_at_the_partition_that_has_changed() {
    let mut cluster = Cluster::start(1, QUICK_CHECKPOINTS).await;
    let topic = cluster.create_topic("t", &[&[1][..]; PARTITIONS], &[("cleanup.policy", "delete")]);
    let compacted = tp(cluster.create_topic("c", &[&[1]], &[("cleanup.policy", "compact")]), 0);
    let manager = cluster.manager(1);
    let partition_map = &manager.partition_map;
    cluster.until("all are open", || !manager.is_opening()).await;
    assert_eq!(manager.sample_changed_logs().await.0.len(), PARTITIONS + 1);

    let ids = |partitions: Vec<Arc<Partition>>| Vec::from_iter(partitions.iter().map(|one| one.id));
    assert_eq!(ids(partition_map.compacted()), [compacted]);
    assert_eq!(ids(partition_map.needing(PartitionPass::Lag, Partition::needs_ticks)), []);
    assert_eq!(ids(partition_map.needing(PartitionPass::Tidying, Partition::needs_tidying)), []);
    assert_eq!(
        ids(partition_map.needing(PartitionPass::Health, |one| one.may_have_problems(&partition_map.image()))).len(),
        0
    );
    let by_clock =
        [PartitionPass::HighWatermarks, PartitionPass::LogOffsets, PartitionPass::EndedLogs, PartitionPass::Reopening];
    cluster.until("no pass has work", || by_clock.iter().all(|pass| partition_map.listed(*pass).is_empty())).await;

    // Neither a description, nor tidying, nor the cleaner's look is a change.
    partition_map.all().iter().for_each(|partition| partition.tidy_log(Log::release_idle_memory));
    assert_eq!(manager.describe().len(), PARTITIONS + 1);
    partition_map.get(compacted).expect("a replica").dirtiness(cluster.world.timestamp()).expect("sound");
    assert_eq!(manager.sample_changed_logs().await.0.len(), 0);

    let busy = tp(topic, 7);
    cluster.produced(1, busy, batch(&["a"]), -1).await;
    let (sampled, is_opening) = manager.sample_changed_logs().await;
    assert_eq!((Vec::from_iter(sampled.iter().map(|(id, _)| *id)), is_opening), (vec![busy], false));
    assert_eq!(partition_map.listed(PartitionPass::Lag), [busy]);
    assert_eq!(ids(partition_map.needing(PartitionPass::Tidying, Partition::needs_tidying)), [busy]);
    assert_eq!(partition_map.listed(PartitionPass::Tidying), [busy], "it stays until its memory is given back");

    cluster.delete_topic(compacted.topic_id);
    let (sampled, _) = manager.sample_changed_logs().await;
    let gone: Vec<TopicIdPartition> = sampled.iter().filter(|(_, log)| log.is_none()).map(|(id, _)| *id).collect();
    assert_eq!(gone, [compacted]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn checkpoints_keep_a_line_for_each_idle_log_and_follow_every_change() {
    let mut cluster = Cluster::start(1, QUICK_CHECKPOINTS).await;
    // A flush through the journal would not move the recovery point.
    let configs = [("flush.messages", "1"), ("odradek.write.caching", "true")];
    let topic = cluster.create_topic("t", &[&[1][..]; PARTITIONS], &configs);
    let manager = cluster.manager(1);
    cluster.until("all are open", || !manager.is_opening()).await;
    let dir = manager.describe_partition(tp(topic, 0)).expect("open").log_dir;
    let mut ends = [0; PARTITIONS];
    for index in [7, 19, 0, 7] {
        cluster.produced(1, tp(topic, index), batch(&["a"; 6]), -1).await;
        ends[index as usize] += 6;
        for file in [HIGH_WATERMARKS, RECOVERY_POINTS] {
            cluster.until(file, || stored(&cluster, &dir, file) == ends).await;
        }
    }

    manager.delete_records(vec![(tp(topic, 7), Offset(10))], LIMIT).wait().await;
    let mut starts = [0; PARTITIONS];
    starts[7] = 10;
    cluster.until(LOG_STARTS, || stored(&cluster, &dir, LOG_STARTS) == starts).await;

    cluster.delete_topic(topic);
    for file in [HIGH_WATERMARKS, RECOVERY_POINTS, LOG_STARTS] {
        cluster.until(file, || stored(&cluster, &dir, file).is_empty()).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_whose_admission_is_proposed_is_not_read_again_and_again() {
    let mut cluster = Cluster::start(2, "").await;
    cluster.controller.deafen(2);
    cluster.controller.is_reachable.store(false, Ordering::Release);
    let partition = tp(cluster.create_topic("t", &[&[1, 2]], &[]), 0);
    cluster.elect(partition, 1, &[1]);
    cluster.until_leads(1, partition).await;
    let follower =
        FetchParams { replica: Some((BrokerId(2), BrokerEpoch::NONE)), reader: Reader::Follower, ..params(0, 1) };
    let set = FetchSet::default();
    let mut are_idle = Vec::new();
    for _ in 0..2 {
        let named = vec![(SessionSlot(0), entry(partition, 0))];
        let read = cluster.manager(1).fetch_session(follower.clone(), set.clone(), named, &[]).wait().await;
        are_idle.push(read[0].2.is_idle);
    }
    assert_eq!(are_idle, [false, true]);
}
