//! Clients that read from followers (KIP-392).

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use odradek_broker_core::fetch_session::SessionSlot;
use odradek_common::time::Timestamp;
use odradek_common::{
    BrokerEpoch, BrokerId, ErrorCode, LeaderEpoch, Offset, ProducerEpoch, ProducerId, TopicIdPartition,
};
use odradek_records::{EndTxnMarker, RecordBatchBuilder};

use super::super::{
    AppendEntry, AppendOrigin, ClientRack, FetchEntry, FetchParams, FetchResult, FetchSet, Isolation, Outcome, Reader,
    timestamp,
};
use super::cluster::{Cluster, LIMIT, batch, entry, params, read, tp};

const LONG_MS: u64 = 600_000;

async fn two() -> (Cluster, TopicIdPartition) {
    let mut cluster = Cluster::start(2, "").await;
    let topic = cluster.create_topic("t", &[&[1, 2]], &[]);
    let at = tp(topic, 0);
    cluster.until_leads(1, at).await;
    (cluster, at)
}

/// A client that takes any replica.
fn any(wait_ms: u64) -> FetchParams {
    FetchParams { any_replica: true, ..params(wait_ms, 1) }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_answers_up_to_its_high_watermark() {
    let (cluster, at) = two().await;
    let records = batch(&["a", "b"]);
    cluster.produced(1, at, records.clone(), -1).await;
    cluster.until_equal(&[1, 2], at, 2).await;
    let follower = cluster.manager(2);
    let fetch = |offset, params| follower.fetch(params, vec![entry(at, offset)]);
    let answer = fetch(0, any(0)).wait().await.remove(0);
    assert_eq!(
        (answer.error, answer.high_watermark, answer.last_stable_offset),
        (ErrorCode::None, Offset(2), Offset(2))
    );
    assert_eq!(read(&answer).len(), records.len());
    assert_eq!(fetch(3, any(0)).wait().await[0].error, ErrorCode::OffsetOutOfRange);
    // Clients that do not know of this are sent to the leader, as are fenced ones to their metadata.
    assert_eq!(fetch(0, params(0, 1)).wait().await[0].error, ErrorCode::NotLeaderOrFollower);
    let ahead = FetchEntry { current_leader_epoch: LeaderEpoch(9), ..entry(at, 0) };
    assert_eq!(follower.fetch(any(0), vec![ahead]).wait().await[0].error, ErrorCode::UnknownLeaderEpoch);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_poll_at_a_follower_ends_with_what_is_committed_and_with_the_leader() {
    let (cluster, at) = two().await;
    cluster.produced(1, at, batch(&["a"]), -1).await;
    cluster.until_equal(&[1, 2], at, 1).await;
    let poll = |entry| cluster.manager(2).fetch(any(LONG_MS), vec![entry]);
    let waiting = poll(entry(at, 1));
    assert!(!waiting.is_done());
    cluster.produced(1, at, batch(&["b"]), -1).await;
    let answer = cluster.world.timeout(LIMIT, waiting.wait()).await.expect("woken").remove(0);
    assert_eq!((answer.error, answer.is_empty()), (ErrorCode::None, false));

    let waiting = poll(FetchEntry { current_leader_epoch: LeaderEpoch(0), ..entry(at, 2) });
    assert!(!waiting.is_done());
    cluster.elect(at, 2, &[1, 2]);
    let answer = cluster.world.timeout(LIMIT, waiting.wait()).await.expect("woken").remove(0);
    assert_eq!(answer.error, ErrorCode::FencedLeaderEpoch);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_sends_a_client_to_the_replica_in_its_rack() {
    let (mut cluster, at) = two().await;
    cluster.produced(1, at, batch(&["a"]), -1).await;
    cluster.until_equal(&[1, 2], at, 1).await;
    let fetch = |cluster: &Cluster, rack: &str, offset| {
        let rack = ClientRack { rack: rack.to_owned(), listener: "PLAINTEXT".into() };
        let params = FetchParams { client_rack: Some(Arc::new(rack)), ..any(LONG_MS) };
        cluster.manager(1).fetch(params, vec![entry(at, offset)])
    };
    // At once, though there is nothing to read.
    let answer = fetch(&cluster, "rack-2", 1).wait().await.remove(0);
    assert_eq!((answer.preferred_replica.map(|id| id.0), answer.is_empty()), (Some(2), true));
    assert_eq!((answer.error, answer.high_watermark), (ErrorCode::None, Offset(1)));
    for rack in ["rack-1", "rack-3"] {
        let answer = fetch(&cluster, rack, 0).wait().await.remove(0);
        assert_eq!((answer.preferred_replica, answer.is_empty()), (None, false), "{rack}");
    }
    cluster.stop_broker(2, true).await;
    let answer = fetch(&cluster, "rack-2", 0).wait().await.remove(0);
    assert_eq!((answer.preferred_replica, answer.is_empty()), (None, false), "nobody is there any more");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_debugger_looks_up_the_offsets_of_a_follower() {
    let (cluster, at) = two().await;
    cluster.produced(1, at, batch(&["a", "b"]), -1).await;
    cluster.until_equal(&[1, 2], at, 2).await;
    let look_up = |reader, time| {
        let found = cluster.manager(2).list_offset(at, reader, LeaderEpoch::NONE, time);
        found.map(|found| found.offset.0).map_err(|error| error.code)
    };
    for (time, offset) in [(timestamp::LATEST, 2), (timestamp::EARLIEST, 0), (0, 0)] {
        assert_eq!(look_up(Reader::Debugger, time), Ok(offset), "{time}");
        assert_eq!(look_up(Reader::Follower, time), Err(ErrorCode::NotLeaderOrFollower), "{time}");
    }
}

/// Three replicas whose polls outlast the test: a high watermark arrives only with records, or because it is asked for.
async fn three_with_endless_polls() -> (Cluster, TopicIdPartition) {
    let times = ["replica.fetch.wait.max.ms", "replica.lag.time.max.ms", "replica.socket.timeout.ms"];
    let times = times.map(|name| format!("{name}={LONG_MS}\n")).concat();
    let mut cluster = Cluster::start(3, &format!("{times}transaction.partition.verification.enable=false")).await;
    let at = tp(cluster.create_topic("t", &[&[1, 2, 3]], &[]), 0);
    cluster.until_leads(1, at).await;
    cluster.until_equal(&[1, 2, 3], at, 0).await;
    (cluster, at)
}

/// The high watermark of a response, which must have records.
async fn received(cluster: &Cluster, poll: Outcome<Vec<FetchResult>>) -> i64 {
    let result = cluster.world.timeout(LIMIT, poll.wait()).await.expect("woken").remove(0);
    assert_eq!((result.error, result.is_empty()), (ErrorCode::None, false));
    result.high_watermark.0
}

fn high_watermark(cluster: &Cluster, broker: i32, at: TopicIdPartition) -> i64 {
    cluster.manager(broker).describe_partition(at).expect("open").high_watermark.0
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_a_follower_with_a_consumer_learns_the_high_watermark_at_once() {
    let (cluster, at) = three_with_endless_polls().await;
    let poll = |offset| cluster.manager(2).fetch(any(LONG_MS), vec![entry(at, offset)]);
    // The consumer arrives while the follower's fetch is parked.
    cluster.produced(1, at, batch(&["a"]), -1).await;
    assert_eq!(high_watermark(&cluster, 2, at), 0);
    assert_eq!(received(&cluster, poll(0)).await, 1);
    // It is between two fetches.
    cluster.produced(1, at, batch(&["b"]), -1).await;
    cluster.until("broker 2 has the high watermark", || high_watermark(&cluster, 2, at) == 2).await;
    // It waits.
    for offset in 2..20 {
        let waiting = poll(offset);
        cluster.produced(1, at, batch(&["c"]), -1).await;
        assert_eq!(received(&cluster, waiting).await, offset + 1);
    }
    assert_eq!(high_watermark(&cluster, 3, at), 19, "broker 3 got one response for each record");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_session_at_a_follower_gets_records_at_once_also_from_the_next_leader() {
    let (cluster, at) = three_with_endless_polls().await;
    let set = FetchSet::default();
    for (offset, leader) in [(0, 1), (1, 1), (2, 3), (3, 3)] {
        let named = vec![(SessionSlot(0), entry(at, offset))];
        let waiting = cluster.manager(2).fetch_session(any(LONG_MS), set.clone(), named, &[]);
        if offset == 2 {
            cluster.elect(at, leader, &[1, 2, 3]);
            cluster.until_leads(leader, at).await;
        }
        cluster.produced(leader, at, batch(&["a"]), -1).await;
        let waiting = waiting.map(|results| results.into_iter().map(|(_, _, result)| result).collect());
        assert_eq!(received(&cluster, waiting).await, offset + 1);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_transaction_is_read_at_a_follower_as_soon_as_it_is_committed() {
    let (cluster, at) = three_with_endless_polls().await;
    let append = |origin, records| cluster.manager(1).append_as(origin, vec![AppendEntry::new(at, records)], -1, LIMIT);
    let committed = FetchParams { reader: Reader::Client(Isolation::ReadCommitted), ..any(LONG_MS) };
    let waiting = cluster.manager(2).fetch(committed, vec![entry(at, 0)]);
    let mut records = RecordBatchBuilder::new().producer(ProducerId(7), ProducerEpoch(0), -1).transactional(true);
    records.append(Timestamp(1), None, Some(b"a"));
    append(AppendOrigin::Coordinator, records.build().expect("a batch")).wait().await;
    let marker = EndTxnMarker { is_commit: true, coordinator_epoch: 0 };
    let marker = marker.batch(ProducerId(7), ProducerEpoch(0), Timestamp(2));
    append(AppendOrigin::Marker { bumped: false, decision: None }, marker).wait().await;
    assert_eq!(received(&cluster, waiting).await, 2);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_holds_a_fetch_until_it_has_a_higher_high_watermark_than_that_names() {
    let mut cluster = Cluster::start(1, "").await;
    // Brokers 2 and 3 do not run: this test speaks for them.
    let at = tp(cluster.create_topic("t", &[&[1, 2, 3]], &[]), 0);
    cluster.until_leads(1, at).await;
    cluster.produced(1, at, batch(&["a"]), 1).await;
    let fetch = |broker, known_high_watermark| {
        let replica = Some((BrokerId(broker), BrokerEpoch::NONE));
        let params = FetchParams { replica, reader: Reader::Follower, ..params(LONG_MS, 1) };
        let entry = FetchEntry { log_start: Offset(0), known_high_watermark, ..entry(at, 1) };
        cluster.manager(1).fetch(params, vec![entry]).map(|results| results[0].high_watermark.0).wait().boxed()
    };
    assert_eq!(fetch(2, Offset::NONE).now_or_never(), Some(0));
    let mut asking = fetch(2, Offset(0));
    assert_eq!((&mut asking).now_or_never(), None);
    // As a follower without consumers, or one of 0.2.0.
    let silent = fetch(3, entry(at, 1).known_high_watermark);
    assert_eq!(cluster.world.timeout(LIMIT, asking).await, Ok(1));
    assert_eq!(cluster.world.timeout(Duration::from_millis(20), silent).await.ok(), None);
    assert_eq!(fetch(2, Offset(1)).now_or_never(), None);
}
