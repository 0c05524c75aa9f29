//! Replicas that catch up: which threads append their records, and when a throttle lets the next ones pass.

use std::io::{self, IoSlice};
use std::path::Path;
use std::sync::Arc;

use odradek_common::fs::{self, File, Fs, OpenMode};
use odradek_common::{ErrorCode, bulk};
use odradek_test_disks::MemFs;
use parking_lot::Mutex;

use super::cluster::{Cluster, batch, tp};

const BATCH_BYTES: usize = 700_000;

/// For each write of a batch by broker 2, whether its thread could give way.
type BatchWrites = Arc<Mutex<Vec<bool>>>;

#[derive(Debug)]
struct WatchedFs(MemFs, BatchWrites);

#[derive(Debug)]
struct WatchedFile(Arc<dyn File>, BatchWrites);

impl fs::FsLayer for WatchedFs {
    fn beneath(&self) -> &dyn Fs {
        &self.0
    }

    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn File>> {
        let file = Fs::open(&self.0, path, mode)?;
        if path.starts_with("/2") { Ok(Arc::new(WatchedFile(file, self.1.clone()))) } else { Ok(file) }
    }
}

impl fs::FileLayer for WatchedFile {
    fn beneath(&self) -> &dyn File {
        &*self.0
    }

    fn write_all_at(&self, buffers: &[IoSlice<'_>], offset: u64) -> io::Result<()> {
        if buffers.iter().any(|buffer| buffer.len() >= BATCH_BYTES) {
            self.1.lock().push(bulk::may_give_way());
        }
        File::write_all_at(&*self.0, buffers, offset)
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_a_replica_that_catches_up_writes_on_a_bulk_thread_and_without_its_lock() {
    let writes = BatchWrites::default();
    let mut cluster = Cluster::start_on(Arc::new(WatchedFs(MemFs::new(), writes.clone())), 2, "").await;
    let value = "x".repeat(BATCH_BYTES);
    for (name, replicas, is_bulk) in [("in-sync", &[1, 2][..], false), ("behind", &[1][..], true)] {
        let at = tp(cluster.create_topic(name, &[replicas], &[("min.insync.replicas", "1")]), 0);
        cluster.until_leads(1, at).await;
        for _ in 0..3 {
            assert_eq!(cluster.produced(1, at, batch(&[&value]), -1).await.error, ErrorCode::None);
        }
        if is_bulk {
            cluster.assign(at, &[1, 2], &[1]);
        }
        cluster.until_log_ends(2, at, 3).await;
        let written = std::mem::take(&mut *writes.lock());
        assert!(!written.is_empty() && written.iter().all(|could| *could == is_bulk), "{name}: {written:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_fetch_that_the_leader_has_throttled_continues_when_the_quota_allows_it() {
    // The records need four seconds' worth of the quota. Three polls that run their full time would exceed the test's limit.
    let mut cluster = Cluster::start(2, "replica.fetch.max.bytes=1024\nreplica.fetch.wait.max.ms=20000").await;
    let configs = [("leader.replication.throttled.replicas", "*"), ("min.insync.replicas", "1")];
    let at = tp(cluster.create_topic("t", &[&[1]], &configs), 0);
    cluster.until_leads(1, at).await;
    let value = "x".repeat(1_000);
    for _ in 0..40 {
        assert_eq!(cluster.produced(1, at, batch(&[&value]), -1).await.error, ErrorCode::None);
    }
    cluster.set_broker_config(1, "leader.replication.throttled.rate", "10000");
    cluster.assign(at, &[1, 2], &[1]);
    cluster.until_log_ends(2, at, 40).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_throttled_fetch_that_waits_for_its_minimum_keeps_the_records_that_it_has_paid_for() {
    let mut cluster = Cluster::start(2, "replica.fetch.min.bytes=1000000").await;
    let configs = [("leader.replication.throttled.replicas", "*"), ("min.insync.replicas", "1")];
    let topic = cluster.create_topic("t", &[&[1][..]; 60], &configs);
    let partitions = Vec::from_iter((0..60).map(|index| tp(topic, index)));
    let value = "x".repeat(1_000);
    for &at in &partitions {
        cluster.until_leads(1, at).await;
        assert_eq!(cluster.produced(1, at, batch(&[&value]), -1).await.error, ErrorCode::None);
    }
    cluster.set_broker_config(1, "leader.replication.throttled.rate", "15000");
    for &at in &partitions {
        cluster.assign(at, &[1, 2], &[1]);
    }
    for &at in &partitions {
        cluster.until_log_ends(2, at, 1).await;
    }
}
