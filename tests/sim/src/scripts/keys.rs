//! Steps of the scripts that look at single records of the topic [`TOPIC`]: on each disk, and through each broker as the leader.

use std::collections::BTreeMap;
use std::time::Duration;

use super::plain::{create_assigned, elect, insist, send_each};
use super::{LONG, PartitionWatcher, broker};
use crate::client::{BatchOptions, FetchPosition, RecordToSend};
use crate::cluster::Cluster;

pub(super) const TOPIC: &str = "story";

/// A tombstone is gone after two cleanings.
pub(super) const COMPACTED: &[(&str, &str)] = &[
    ("cleanup.policy", "compact"),
    ("internal.segment.bytes", "2000"),
    ("min.cleanable.dirty.ratio", "0.01"),
    ("delete.retention.ms", "500"),
];
pub(super) const SMALL_SEGMENTS: &[(&str, &str)] =
    &[("internal.segment.bytes", "1000"), ("index.interval.bytes", "200")];

/// Creates the topic, and waits until the first replica leads and all are in sync.
pub(super) fn begin(
    cluster: &mut Cluster<'_>,
    replicas: &'static [i32],
    configs: &'static [(&'static str, &'static str)],
) -> PartitionWatcher {
    create_assigned(cluster, TOPIC, replicas, configs);
    let watcher = PartitionWatcher::start(cluster, TOPIC);
    watcher.until_in_sync(cluster, replicas.len());
    lead(cluster, &watcher, replicas);
    watcher
}

/// A batch of one record. `None` is a tombstone.
pub(super) fn keyed(key: &str, value: Option<&str>) -> BatchOptions {
    let record = RecordToSend { key: Some(key.into()), value: value.map(Into::into) };
    BatchOptions { acks: -1, records: vec![record], ..Default::default() }
}

pub(super) fn put(cluster: &mut Cluster<'_>, key: &str, value: Option<&str>) {
    send_each(cluster, TOPIC, vec![keyed(key, value)]);
}

/// Writes this number of keys that no compaction removes, with 500 bytes each.
pub(super) fn put_lasting(cluster: &mut Cluster<'_>, count: usize) {
    let value = "x".repeat(500);
    send_each(cluster, TOPIC, Vec::from_iter((0..count).map(|n| keyed(&format!("lasting-{n:03}"), Some(&value)))));
}

/// Closes a segment with the key `filler`, and gives the cleaners time for it.
pub(super) fn fill(cluster: &mut Cluster<'_>) {
    send_each(cluster, TOPIC, vec![keyed("filler", Some(&"x".repeat(700))); 3]);
    cluster.run_for(Duration::from_millis(600));
}

pub(super) fn fill_until(cluster: &mut Cluster<'_>, what: &str, is_so: impl Fn(&Cluster<'_>) -> bool) {
    let limit = cluster.elapsed() + LONG / 4;
    while !is_so(cluster) {
        assert!(cluster.elapsed() < limit, "liveness: compaction does not bring about that {what}");
        fill(cluster);
    }
}

/// Whether a condition on the disks comes true within `limit`. Such a look costs too much for every step of the simulation.
pub(super) fn happens(cluster: &mut Cluster<'_>, limit: Duration, is_so: impl Fn(&Cluster<'_>) -> bool) -> bool {
    let end = cluster.elapsed() + limit;
    while !is_so(cluster) && cluster.elapsed() < end {
        cluster.run_for(Duration::from_millis(50));
    }
    is_so(cluster)
}

pub(super) fn until(cluster: &mut Cluster<'_>, what: &str, is_so: impl Fn(&Cluster<'_>) -> bool) {
    assert!(happens(cluster, LONG / 2, is_so), "liveness: not within a minute: {what}");
}

pub(super) fn contains(bytes: &[u8], text: &str) -> bool {
    bytes.windows(text.len()).any(|window| window == text.as_bytes())
}

/// Whether a broker's log has this text.
pub(super) fn has(cluster: &Cluster<'_>, id: i32, text: &str) -> bool {
    contains(&cluster.log_bytes(&broker(id), TOPIC, 0), text)
}

/// Whether any file of a broker has this text, a stray log included.
pub(super) fn has_anywhere(cluster: &Cluster<'_>, id: i32, text: &str) -> bool {
    let disk = cluster.disk(&broker(id));
    disk.files().iter().any(|path| disk.content(path).is_ok_and(|bytes| contains(&bytes, text)))
}

pub(super) fn reassign(cluster: &mut Cluster<'_>, replicas: &[i32]) {
    let replicas = replicas.to_vec();
    insist(cluster, "replicas are assigned", TOPIC, async move |client| {
        client.reassign(TOPIC, 0, Some(replicas.clone())).await
    });
}

/// Assigns these replicas, and makes the first one the leader.
pub(super) fn lead(cluster: &mut Cluster<'_>, watcher: &PartitionWatcher, replicas: &[i32]) {
    reassign(cluster, replicas);
    let limit = cluster.elapsed() + LONG;
    while watcher.view().is_none_or(|view| view.leader != replicas[0]) {
        assert!(cluster.elapsed() < limit, "liveness: broker {} does not become the leader", replicas[0]);
        elect(cluster, TOPIC, false);
        cluster.run_for(Duration::from_millis(300));
    }
}

/// Limits the replication of the topic to replicas outside the ISR.
pub(super) fn throttle(cluster: &mut Cluster<'_>, bytes_per_second: &'static str) {
    insist(cluster, "replicas are throttled", TOPIC, async move |client| {
        for side in ["leader", "follower"] {
            client.set_config(TOPIC, &format!("{side}.replication.throttled.replicas"), "*").await?;
            client.set_broker_config("", &format!("{side}.replication.throttled.rate"), bytes_per_second).await?;
        }
        Ok(())
    });
}

/// Checks rule 10 with the last committed value of these keys at the leader.
pub(super) fn check_values(cluster: &mut Cluster<'_>, expected: &[(&str, Option<&str>)]) {
    let records = insist(cluster, "the partition is read to its end", TOPIC, async |client| {
        let records = client.read_to_end(TOPIC, 0, FetchPosition::committed(0), LONG / 4).await;
        Ok(records.ok_or(std::io::Error::from(std::io::ErrorKind::TimedOut))?)
    });
    let last = BTreeMap::from_iter(records.into_iter().map(|record| (record.key.unwrap_or_default(), record.value)));
    for (key, value) in expected {
        let found = last.get(key.as_bytes()).and_then(Option::as_deref).map(String::from_utf8_lossy);
        assert_eq!(found.as_deref(), *value, "rule 10: the value of the key `{key}`");
    }
    cluster.history.count_checked(expected.len() as u64);
}
