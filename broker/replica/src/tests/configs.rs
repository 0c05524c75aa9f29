//! Configs that cannot be followed: each is left out alone, and retention deletes nothing that another one keeps.
//! Also the configs for the expiry of producers.

use std::sync::Arc;

use odradek_common::config::Overrides;
use odradek_common::time::Timestamp;
use odradek_common::{Offset, ProducerEpoch, ProducerId, TopicIdPartition};
use odradek_records::RecordBatchBuilder;

use super::cluster::{Cluster, idempotent_batch, tp};

/// Older than any default retention, each batch in a segment of its own.
async fn write_old(cluster: &Cluster, partition: TopicIdPartition) {
    for step in 0..4 {
        let mut builder = RecordBatchBuilder::new();
        builder.append(Timestamp(1_600_000_000_000 + step * 1000), None, Some(b"old"));
        let result = cluster.produced(1, partition, builder.build().expect("a small batch"), -1).await;
        assert!(!result.error.is_error(), "{result:?}");
    }
}

/// The log's start, after retention.
fn retained(cluster: &Cluster, partition: TopicIdPartition) -> Offset {
    let now = cluster.world.timestamp();
    let replica = cluster.manager(1).partition_map.get(partition).expect("there");
    replica.with_log(|log| log.delete_old_segments(now));
    replica.describe().expect("open").log_start
}

fn overrides(pairs: &[(&str, &str)]) -> Overrides {
    pairs.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn retention_does_not_act_on_a_default_for_a_config_beside_it() {
    let mut cluster = Cluster::start(1, "").await;
    let old = ("segment.ms", "500");
    let control = cluster.create_topic("control", &[&[1]], &[old]);
    let kept = ("retention.ms", "-1");
    let mut topics = Vec::new();
    for (name, ignored) in [
        // Of Kafka 3.9 and 4.4, and smaller than 4.x allows.
        ("a", ("message.downconversion.enable", "false")),
        ("b", ("max.decompressed.message.bytes", "1000")),
        ("c", ("segment.bytes", "500000")),
        // It fits, until the brokers' default changes.
        ("d", ("min.compaction.lag.ms", "200")),
    ] {
        topics.push(cluster.create_topic(name, &[&[1]], &[old, kept, ignored, ("min.insync.replicas", "2")]));
    }
    // The config for how long records are kept cannot be read.
    topics.push(cluster.create_topic("e", &[&[1]], &[old, ("retention.ms", "soon")]));
    for topic in topics.iter().chain([&control]) {
        cluster.until_leads(1, tp(*topic, 0)).await;
        write_old(&cluster, tp(*topic, 0)).await;
    }
    assert!(retained(&cluster, tp(control, 0)) > Offset(0), "retention works");
    let manager = cluster.manager(1);
    let check = || {
        for topic in &topics {
            assert_eq!(retained(&cluster, tp(*topic, 0)), Offset(0));
        }
        for topic in &topics[..4] {
            let replica = manager.partition_map.get(tp(*topic, 0)).expect("there");
            assert_eq!(replica.min_insync_replicas().of(3), 2);
        }
    };
    check();
    let defaults = overrides(&[("log.cleaner.max.compaction.lag.ms", "100"), ("log.retention.ms", "1")]);
    let (config, ignored_configs) = manager.configs.live().with_dynamic(&defaults, &Overrides::new());
    assert_eq!(ignored_configs, []);
    manager.set_dynamic_config(&Arc::new(config), &manager.partition_map.image());
    check();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn producers_expire_at_the_configured_interval_and_by_the_current_config() {
    let config = "producer.id.expiration.check.interval.ms=20";
    let mut cluster = Cluster::start(1, config).await;
    let partition = tp(cluster.create_topic("t", &[&[1]], &[]), 0);
    cluster.until_leads(1, partition).await;
    let mut recent = RecordBatchBuilder::new().producer(ProducerId(8), ProducerEpoch(0), 0);
    recent.append(cluster.world.timestamp(), None, Some(b"recent"));
    for batch in [recent.build().expect("a small batch"), idempotent_batch("years old", 7, 0)] {
        assert!(!cluster.produced(1, partition, batch, -1).await.error.is_error());
    }
    let manager = cluster.manager(1);
    let producers =
        || Vec::from_iter(manager.active_producers(partition).expect("open").iter().map(|it| it.producer_id.0));
    cluster.until("the idle producer expires", || producers() == [8]).await;
    let shorter = overrides(&[("producer.id.expiration.ms", "1")]);
    let (config, _) = manager.configs.live().with_dynamic(&shorter, &Overrides::new());
    manager.set_dynamic_config(&Arc::new(config), &manager.partition_map.image());
    cluster.until("the other producer expires", || producers().is_empty()).await;
}
