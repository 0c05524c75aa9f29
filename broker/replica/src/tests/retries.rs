//! Batches with the sequences of a stored one that is not in the page cache.

use std::sync::Arc;

use bytes::Bytes;
use odradek_common::time::Timestamp;
use odradek_common::{ErrorCode, ProducerEpoch, ProducerId};
use odradek_records::RecordBatchBuilder;
use odradek_test_disks::MemFs;

use super::cluster::{Cluster, tp};
use super::gate::GateFs;

fn first_batch(value: &str, millis: i64) -> Bytes {
    let mut builder = RecordBatchBuilder::new().producer(ProducerId(7), ProducerEpoch(0), 0);
    builder.append(Timestamp(1_700_000_000_000 + millis), None, Some(value.as_bytes()));
    builder.build().expect("a small batch")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_retry_is_compared_with_a_cold_batch_on_the_disk_pool() {
    let disk = GateFs::new(&MemFs::new());
    let mut cluster = Cluster::start_on(Arc::new(disk.clone()), 1, "").await;
    let at = tp(cluster.create_topic("t", &[&[1]], &[]), 0);
    cluster.until_leads(1, at).await;
    assert_eq!(cluster.produced(1, at, first_batch("stored", 0), -1).await.error, ErrorCode::None);
    disk.set_uncached(true);
    for (value, millis, is_immediate, expected) in [
        ("stored", 0, true, (ErrorCode::None, 0)),
        ("stored", 300, false, (ErrorCode::None, 0)),
        ("new", 0, false, (ErrorCode::OutOfOrderSequenceNumber, -1)),
        ("new", 300, false, (ErrorCode::OutOfOrderSequenceNumber, -1)),
    ] {
        let outcome = cluster.produce(1, at, first_batch(value, millis), -1);
        assert_eq!(outcome.is_done(), is_immediate, "{value} after {millis} ms");
        let result = outcome.wait().await.remove(0);
        assert_eq!((result.error, result.base_offset.0), expected, "{value} after {millis} ms");
    }
    assert_eq!(cluster.manager(1).describe_partition(at).expect("open").log_end.0, 1);
}
