//! Fetches that wait for `fetch.min.bytes`: what counts is how much lies between their offset and what they may read,
//! not what was appended since.

use std::sync::Arc;

use odradek_broker_core::PartitionList;
use odradek_broker_core::fetch_session::SessionSlot;
use odradek_common::time::Timestamp;
use odradek_common::{BrokerEpoch, BrokerId, ErrorCode, Offset, ProducerEpoch, ProducerId, TopicIdPartition};
use odradek_records::{EndTxnMarker, RecordBatchBuilder};
use odradek_test_disks::MemFs;

use super::super::{
    AppendEntry, AppendOrigin, FetchEntry, FetchParams, FetchSet, Isolation, Outcome, Reader, SessionResult,
};
use super::cluster::{Cluster, LIMIT, batch, entry, params, tp};
use super::gate::GateFs;

const PRODUCER: ProducerId = ProducerId(7);
/// Longer than a test may wait.
const LONG_MS: u64 = 600_000;

/// How a client fetches.
#[derive(Clone, Copy, Debug)]
enum By {
    Itself,
    Session,
}

/// A fetch from `offset` on that waits for `bytes_min`.
fn begin(cluster: &Cluster, by: By, at: TopicIdPartition, offset: i64, params: FetchParams) -> Outcome<usize> {
    let manager = cluster.manager(1);
    match by {
        By::Itself => manager.fetch(params, vec![entry(at, offset)]).map(|results| results[0].len()),
        By::Session => {
            // A session's first incremental request reads all of it; what counts is one that finds nothing new.
            let set = FetchSet::default();
            let named = vec![(SessionSlot(0), entry(at, offset))];
            let first = manager.fetch_session(
                FetchParams { wait_max: Default::default(), ..params.clone() },
                set.clone(),
                named,
                &[],
            );
            assert!(first.is_done());
            let bytes = |results: PartitionList<SessionResult>| results.iter().map(|(_, _, result)| result.len()).sum();
            manager.fetch_session(params, set, vec![], &[]).map(bytes)
        }
    }
}

async fn answered(cluster: &Cluster, fetch: Outcome<usize>) -> usize {
    cluster.world.timeout(LIMIT, fetch.wait()).await.expect("enough is readable long before its time is up")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_end_of_a_segment_holds_no_fetch_up() {
    let mut cluster = Cluster::start(1, "").await;
    let topic = cluster.create_topic("t", &[&[1]], &[("internal.segment.bytes", "600")]);
    let at = tp(topic, 0);
    cluster.until_leads(1, at).await;
    let large = "x".repeat(400);
    for _ in 0..3 {
        cluster.produced(1, at, batch(&[&large]), 1).await;
    }
    for by in [By::Itself, By::Session] {
        // One batch a segment: no read returns two.
        let fetch = begin(&cluster, by, at, 0, params(LONG_MS, 900));
        assert!((400..600).contains(&answered(&cluster, fetch).await), "{by:?}");
        let fetch = begin(&cluster, by, at, 2, params(LONG_MS, 900));
        assert!(!fetch.is_done(), "the last segment has too little");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_batch_that_does_not_fit_counts_towards_the_minimum() {
    let mut cluster = Cluster::start(1, "").await;
    let topic = cluster.create_topic("t", &[&[1], &[1]], &[]);
    let records = batch(&[&"x".repeat(500)]);
    for partition in [0, 1] {
        cluster.until_leads(1, tp(topic, partition)).await;
    }
    // The response has room for one batch, and the minimum is more than that.
    let bytes_max = records.len() + 100;
    let fetch = |partition_bytes_max| {
        let entries = [0, 1].map(|index| FetchEntry { bytes_max: partition_bytes_max, ..entry(tp(topic, index), 0) });
        let params = FetchParams { bytes_max, ..params(LONG_MS, bytes_max as u64) };
        let fetch = cluster.manager(1).fetch(params, entries.to_vec());
        fetch.map(|results| results.iter().map(|result| result.len()).sum::<usize>())
    };
    cluster.produced(1, tp(topic, 0), records.clone(), 1).await;
    let waiting = fetch(1 << 20);
    assert!(!waiting.is_done(), "one batch is too little");
    cluster.produced(1, tp(topic, 1), records.clone(), 1).await;
    assert_eq!(answered(&cluster, waiting).await, records.len(), "the second batch ends the wait");
    assert_eq!(answered(&cluster, fetch(1 << 20)).await, records.len(), "both batches are there already");
    assert_eq!(answered(&cluster, fetch(100)).await, records.len(), "the second batch exceeds its partition's limit");
    assert!(!fetch(99).is_done(), "a partition counts only up to its limit");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn records_that_do_not_stay_in_the_page_cache_cause_an_error_instead_of_an_empty_response() {
    let disk = GateFs::new(&MemFs::new());
    let mut cluster = Cluster::start_on(Arc::new(disk.clone()), 1, "").await;
    let at = tp(cluster.create_topic("t", &[&[1]], &[("internal.segment.bytes", "600")]), 0);
    cluster.until_leads(1, at).await;
    let records = batch(&[&"x".repeat(400)]);
    for _ in 0..3 {
        cluster.produced(1, at, records.clone(), -1).await;
    }
    for (is_uncached, expected) in
        [(true, (ErrorCode::KafkaStorageError, 0)), (false, (ErrorCode::None, records.len()))]
    {
        disk.set_uncached(is_uncached);
        for wait_ms in [0, 10] {
            let result = cluster.fetch(1, vec![entry(at, 0)], wait_ms, 1).wait().await.remove(0);
            assert_eq!((result.error, result.len()), expected, "waiting {wait_ms} ms");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn records_that_are_committed_later_count() {
    let mut cluster = Cluster::start(1, "").await;
    // Broker 2 does not run: this test speaks for it.
    let topic = cluster.create_topic("t", &[&[1, 2]], &[]);
    let at = tp(topic, 0);
    cluster.until_leads(1, at).await;
    let follower =
        FetchParams { replica: Some((BrokerId(2), BrokerEpoch::NONE)), reader: Reader::Follower, ..params(0, 1) };
    let records = batch(&["0123456789"]);
    let bytes = records.len() * 2;
    for (by, end) in [(By::Itself, 2), (By::Session, 4)] {
        for _ in 0..2 {
            cluster.produced(1, at, records.clone(), 1).await;
        }
        let fetch = begin(&cluster, by, at, end - 2, params(LONG_MS, bytes as u64));
        assert!(!fetch.is_done(), "nothing is committed yet");
        let fetched = FetchEntry { log_start: Offset(0), ..entry(at, end) };
        cluster.manager(1).fetch(follower.clone(), vec![fetched]).wait().await;
        assert_eq!(answered(&cluster, fetch).await, bytes, "{by:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_transaction_counts_when_it_is_committed() {
    let mut cluster = Cluster::start(1, "transaction.partition.verification.enable=false").await;
    let topic = cluster.create_topic("t", &[&[1]], &[]);
    let at = tp(topic, 0);
    cluster.until_leads(1, at).await;
    let mut offset = 0;
    for by in [By::Itself, By::Session] {
        let mut records = RecordBatchBuilder::new().producer(PRODUCER, ProducerEpoch(0), -1).transactional(true);
        records.append(Timestamp(1), None, Some("x".repeat(500).as_bytes()));
        let append =
            |origin, records| cluster.manager(1).append_as(origin, vec![AppendEntry::new(at, records)], 1, LIMIT);
        append(AppendOrigin::Coordinator, records.build().expect("a batch")).wait().await;
        let committed = FetchParams { reader: Reader::Client(Isolation::ReadCommitted), ..params(LONG_MS, 500) };
        let fetch = begin(&cluster, by, at, offset, committed);
        assert!(!fetch.is_done(), "the transaction is open");
        let marker = EndTxnMarker { is_commit: true, coordinator_epoch: 0 };
        let marker = marker.batch(PRODUCER, ProducerEpoch(0), Timestamp(2));
        append(AppendOrigin::Marker { bumped: false, decision: None }, marker).wait().await;
        assert!(answered(&cluster, fetch).await > 500, "{by:?}");
        offset += 2;
    }
}
