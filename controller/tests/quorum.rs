//! Quorums on loopback sockets and real files.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::future::select;
use odradek_common::config::HostPort;
use odradek_common::meta_properties::format_all;
use odradek_common::time::Timestamp;
use odradek_controller::grpc::raft_service::RaftApi;
use odradek_controller::raft::types::{AppendEntriesRequest, EncodedBatch};
use odradek_controller::raft::{LogStoreKind, RaftNode, RaftOptions, start};
use odradek_metadata::{Image, batch};
use odradek_node::world::{DiskJob, DiskPool, Lane};
use odradek_node::{Shutdown, World};
use odradek_proto::metadata::{FeatureLevelRecord, Record, record::Kind};
use openraft::async_runtime::WatchReceiver;
use parking_lot::{Condvar, Mutex};
use tokio::sync::oneshot;

use crate::storage::STORES;

const TIMEOUT: Duration = Duration::from_secs(20);

/// One controller's Raft and its port, on a thread of its own as in production.
struct Node {
    node: RaftNode,
    stop: Shutdown,
    stopped: oneshot::Receiver<()>,
}

struct Quorum {
    world: World,
    dir: tempfile::TempDir,
    voters: BTreeMap<u64, HostPort>,
    nodes: BTreeMap<u64, Node>,
    snapshot_interval: u64,
    store: LogStoreKind,
    hangs: BTreeMap<u64, Arc<(Mutex<bool>, Condvar)>>,
}

/// A node's disk, which can be made to answer nothing for a while.
struct Disk {
    pool: Arc<dyn DiskPool>,
    hangs: Arc<(Mutex<bool>, Condvar)>,
}

impl DiskPool for Disk {
    fn execute(&self, lane: Lane, work: DiskJob) {
        let hangs = self.hangs.clone();
        let waits = Box::new(move || {
            hangs.1.wait_while(&mut hangs.0.lock(), |hangs| *hangs);
            work();
        });
        self.pool.execute(lane, waits);
    }
}

/// Below the range from which the kernel takes ports for outgoing connections, so that a restarted node gets its own back.
fn free_port() -> u16 {
    static NEXT: std::sync::OnceLock<std::sync::atomic::AtomicU32> = std::sync::OnceLock::new();
    let next = NEXT.get_or_init(|| (std::process::id() * 64).into());
    loop {
        let port = 10_000 + (next.fetch_add(1, std::sync::atomic::Ordering::Relaxed) % 20_000) as u16;
        if std::net::TcpListener::bind(("127.0.0.1", port)).is_ok() {
            return port;
        }
    }
}

impl Quorum {
    async fn new(count: u64, store: LogStoreKind, snapshot_interval: u64) -> Self {
        let mut quorum = Self::of_stopped(count, store, snapshot_interval);
        for id in 1..=count {
            quorum.start(id).await;
        }
        quorum
    }

    fn of_stopped(count: u64, store: LogStoreKind, snapshot_interval: u64) -> Self {
        let voters = (1..=count).map(|id| (id, HostPort { host: "127.0.0.1".to_owned(), port: free_port() })).collect();
        let dir = tempfile::tempdir().expect("a directory");
        let nodes = BTreeMap::new();
        let hangs = BTreeMap::new();
        Self { world: World::real(), dir, voters, nodes, snapshot_interval, store, hangs }
    }

    fn path(&self, id: u64) -> PathBuf {
        self.dir.path().join(id.to_string())
    }

    async fn start(&mut self, id: u64) {
        self.try_start(id).await.expect("started");
    }

    async fn try_start(&mut self, id: u64) -> Result<(), String> {
        format_all(&*self.world.fs, &[self.path(id)], "test-cluster", id as i32, true, &mut self.world.rng())
            .expect("formatted");
        let options = RaftOptions {
            address: self.voters[&id].clone(),
            listener: self.voters[&id].clone(),
            stated_address: None,
            bootstrap_servers: Vec::new(),
            node_id: id,
            cluster_id: "test-cluster".into(),
            voters: self.voters.clone(),
            has_bootstrap: false,
            has_first_users: false,
            dir: self.path(id),
            store: self.store,
            cache_bytes: 1 << 20,
            heartbeat_interval_ms: 100,
            election_timeout_ms: 1000,
            leader_timeout_ms: 1000,
            request_timeout_ms: 2000,
            snapshot_interval_entries: self.snapshot_interval,
        };
        let hangs = self.hangs.entry(id).or_default().clone();
        let disk = Arc::new(Disk { pool: self.world.disk.clone(), hangs });
        let world = World { disk, ..self.world.clone() };
        let node = serve(&world, options, self.voters[&id].port).await?;
        self.nodes.insert(id, node);
        Ok(())
    }

    fn last_log_index(&self, id: u64) -> Option<u64> {
        self.nodes[&id].node.raft.metrics().borrow_watched().last_log_index
    }

    async fn stop(&mut self, id: u64) {
        let node = self.nodes.remove(&id).expect("running");
        node.stop.cancel();
        let _ = node.stopped.await;
    }

    fn set_hangs(&self, id: u64, hangs: bool) {
        *self.hangs[&id].0.lock() = hangs;
        self.hangs[&id].1.notify_all();
    }

    /// Who leads, once one of the running nodes does.
    async fn leader(&self) -> u64 {
        let found = self.world.timeout(TIMEOUT, async {
            loop {
                if let Some((id, _)) = self.nodes.iter().find(|(_, node)| node.node.raft.is_leader()) {
                    return *id;
                }
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        });
        found.await.expect("a leader in time")
    }

    /// Writes through whoever leads until it is acknowledged; answers its offset.
    async fn write(&self, level: i32) -> i64 {
        self.write_for(level, 0).await
    }

    /// As `write`, an entry that was decided for this offset; 0: for any.
    async fn write_for(&self, level: i32, offset: i64) -> i64 {
        let record = FeatureLevelRecord { name: format!("test.{level}"), level };
        let record = Record { kind: Some(Kind::FeatureLevel(record)) };
        let mut batch = batch::new(vec![record], Timestamp(1));
        batch.offset = offset;
        let bytes = batch::encode(&batch);
        let written = self.world.timeout(TIMEOUT, async {
            loop {
                let leader = self.leader().await;
                let written = self.nodes[&leader].node.raft.client_write(EncodedBatch(bytes.clone().into())).await;
                if let Ok(written) = written {
                    return written.data.offset;
                }
            }
        });
        written.await.expect("acknowledged in time")
    }

    fn snapshot_files(&self, id: u64) -> Vec<String> {
        let entries = std::fs::read_dir(self.path(id).join("snapshots")).expect("listed");
        entries.map(|entry| entry.expect("listed").file_name().to_string_lossy().into_owned()).collect()
    }

    /// Waits until a snapshot of at least `index` is the only file. Neither a write nor a stop waits for a snapshot.
    async fn wait_only_snapshot(&self, id: u64, index: u64) {
        let oldest_name = format!("{index:020}");
        let is_wanted = |name: &String| name.ends_with(".snapshot") && *name > oldest_name;
        let settled = self.world.timeout(TIMEOUT, async {
            while !matches!(&self.snapshot_files(id)[..], [name] if is_wanted(name)) {
                self.world.sleep(Duration::from_millis(5)).await;
            }
        });
        assert!(settled.await.is_ok(), "expected one snapshot from {index} on: {:?}", self.snapshot_files(id));
    }

    async fn image_at(&self, id: u64, offset: i64) -> Image {
        let view = self.nodes[&id].node.view.clone();
        let mut progress = view.subscribe();
        let reached = self.world.timeout(TIMEOUT, progress.wait_for(|progress| progress.offset >= offset)).await;
        reached
            .unwrap_or_else(|_| panic!("node {id} does not reach {offset}, is at {:?}", view.progress()))
            .expect("open");
        view.image()
    }
}

async fn serve(world: &World, options: RaftOptions, port: u16) -> Result<Node, String> {
    let (started, running) = oneshot::channel();
    let (ended, stopped) = oneshot::channel();
    let stop = Shutdown::new();
    let inner = world.clone();
    let signal = stop.clone();
    world.spawn_isolated("raft", async move {
        let node = match start(inner.clone(), options.clone()).await {
            Ok(node) => node,
            Err(error) => return drop(started.send(Err(format!("{error:#}")))),
        };
        let listener = inner.net.bind("127.0.0.1", port).await.expect("bound");
        let service = RaftApi::new(inner.clone(), &node, options.cluster_id.clone(), options.dir.join("snapshots"));
        let incoming = odradek_node::grpc::incoming(inner, Arc::from(listener));
        let _ = started.send(Ok(node.clone()));
        let serving = tonic::transport::Server::builder().add_service(service).serve_with_incoming(incoming);
        tokio::select! {
            served = serving => served.expect("served"),
            // The end of a test removes the directories of running nodes.
            failure = node.stale_copy_detector.run() => eprintln!("{failure:#}"),
            () = signal.cancelled() => {}
        }
        node.raft.shutdown().await.expect("stopped");
        drop(node);
        let _ = ended.send(());
    });
    Ok(Node { node: running.await.expect("an answer")?, stop, stopped })
}

fn level(image: &Image, level: i32) -> i16 {
    image.feature_level(&format!("test.{level}"))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_single_controller_restarts_from_snapshot_and_log() {
    for store in STORES {
        let mut quorum = Quorum::new(1, store, 20).await;
        for (levels, index) in [(1..=25, 19), (26..=50, 39)] {
            for n in levels {
                quorum.write(n).await;
            }
            quorum.wait_only_snapshot(1, index).await;
        }
        quorum.stop(1).await;
        quorum.start(1).await;
        let last = quorum.write(51).await;
        let image = quorum.image_at(1, last).await;
        assert!((1..=51).all(|n| level(&image, n) == n as i16));
        quorum.stop(1).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_entry_that_got_another_offset_than_it_was_decided_for_is_void() {
    let mut quorum = Quorum::new(1, LogStoreKind::Segments, 1000).await;
    let first = quorum.write(1).await;
    assert_eq!(quorum.write_for(2, first + 1).await, first + 1);
    // The one for `first + 2` was refused, and this one was decided after it.
    assert_eq!(quorum.write_for(3, first + 3).await, first + 2);
    quorum.stop(1).await;
    quorum.start(1).await;
    let last = quorum.write(4).await;
    let image = quorum.image_at(1, last).await;
    assert_eq!([1, 2, 3, 4].map(|n| level(&image, n)), [1, 2, 0, 4]);
    quorum.stop(1).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_change_loses_nothing_acknowledged() {
    let mut quorum = Quorum::new(3, LogStoreKind::Sled, 1000).await;
    for round in 0..3 {
        let mut last = 0;
        for n in 1..=10 {
            last = quorum.write(round * 10 + n).await;
        }
        let leader = quorum.leader().await;
        quorum.stop(leader).await;
        let after = quorum.write(1000 + round).await;
        assert!(after > last);
        quorum.start(leader).await;
        for id in 1..=3 {
            let image = quorum.image_at(id, after).await;
            assert!((1..=round * 10 + 10).all(|n| level(&image, n) == n as i16), "node {id} after round {round}");
        }
    }
}

/// Stops a follower, and writes until only a snapshot can bring it up to date. Returns its ID and the last offset.
async fn leave_follower_behind(quorum: &mut Quorum) -> (u64, i64) {
    quorum.write(1).await;
    let leader = quorum.leader().await;
    let slow = if leader == 1 { 2 } else { 1 };
    quorum.stop(slow).await;
    let mut last = 0;
    for n in 2..=100 {
        last = quorum.write(n).await;
    }
    let leader = quorum.leader().await;
    // Snapshots are taken, and the log behind them dropped, beside the writes.
    let metrics = quorum.nodes[&leader].node.raft.metrics();
    let too_little = quorum.world.timeout(TIMEOUT, async {
        while metrics.borrow_watched().purged.is_none_or(|purged| purged.index <= 20) {
            quorum.world.sleep(Duration::from_millis(5)).await;
        }
    });
    assert!(too_little.await.is_ok(), "the log alone would do: {:?}", metrics.borrow_watched().purged);
    (slow, last)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_slow_follower_catches_up_by_snapshot() {
    for store in STORES {
        let mut quorum = Quorum::new(3, store, 20).await;
        let (slow, last) = leave_follower_behind(&mut quorum).await;
        quorum.start(slow).await;
        let image = quorum.image_at(slow, last).await;
        assert!((1..=100).all(|n| level(&image, n) == n as i16));
        quorum.wait_only_snapshot(slow, 20).await;
    }
}

/// The follower notices a flipped bit, and the leader a file that it cannot read to its end.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_replaces_its_corrupt_snapshot() {
    let faults: [fn(&mut Vec<u8>); 2] = [|bytes| bytes[200] ^= 1, |bytes| bytes.truncate(200)];
    for fault in faults {
        let mut quorum = Quorum::new(3, LogStoreKind::Segments, 20).await;
        let (slow, last) = leave_follower_behind(&mut quorum).await;
        let leader = quorum.leader().await;
        quorum.wait_only_snapshot(leader, last as u64 - 19).await;
        let path = quorum.path(leader).join("snapshots").join(&quorum.snapshot_files(leader)[0]);
        let mut bytes = std::fs::read(&path).expect("read");
        fault(&mut bytes);
        std::fs::write(&path, bytes).expect("written");

        quorum.start(slow).await;
        assert_eq!(level(&quorum.image_at(slow, last).await, 100), 100);
    }
}

/// The leader counts an acknowledged snapshot as stored.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_repeated_snapshot_is_acknowledged_only_when_the_first_is_installed() {
    let source = Quorum::new(1, LogStoreKind::Segments, 20).await;
    for n in 1..=25 {
        source.write(n).await;
    }
    let sender = &source.nodes[&1].node.raft;
    sender.wait(Some(TIMEOUT)).metrics(|metrics| metrics.snapshot.is_some(), "a snapshot").await.expect("taken");
    let snapshot = sender.get_snapshot().await.expect("running").expect("a snapshot");
    let vote = sender.metrics().borrow_watched().vote;

    // The vote is stored first, so that only the snapshot waits for the disk.
    let mut quorum = Quorum::of_stopped(2, LogStoreKind::Segments, 20);
    quorum.start(2).await;
    let receiver = &quorum.nodes[&2].node.raft;
    let heartbeat = AppendEntriesRequest { vote, prev_log_id: None, entries: Vec::new(), leader_commit: None };
    receiver.append_entries(heartbeat).await.expect("running").expect("accepted");
    quorum.set_hangs(2, true);
    let mut first = pin!(receiver.install_full_snapshot(vote, snapshot.clone()));
    let mut second = pin!(receiver.install_full_snapshot(vote, snapshot));
    let early = quorum.world.timeout(Duration::from_millis(300), select(&mut first, &mut second)).await.is_ok();
    quorum.set_hangs(2, false);
    assert!(!early, "a snapshot was acknowledged before it was stored");
    first.await.expect("installed");
    second.await.expect("installed");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_controller_without_the_snapshot_of_its_purged_entries_is_refused() {
    for store in STORES {
        let mut quorum = Quorum::new(1, store, 20).await;
        for n in 1..=50 {
            quorum.write(n).await;
        }
        quorum.wait_only_snapshot(1, 39).await;
        quorum.stop(1).await;
        std::fs::remove_dir_all(quorum.path(1).join("snapshots")).expect("removed");
        let refusal = quorum.try_start(1).await.expect_err("refused");
        assert!(refusal.contains("snapshots lacks the snapshot") && refusal.contains("quorum recover"), "{refusal}");
    }
}

/// Its heartbeats go on, as they need no disk.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_whose_disk_hangs_is_replaced() {
    let quorum = Quorum::new(3, LogStoreKind::Segments, 1000).await;
    quorum.write(1).await;
    let old = quorum.leader().await;
    quorum.set_hangs(old, true);
    let record = FeatureLevelRecord { name: "test.2".to_owned(), level: 2 };
    let bytes = batch::encode(&batch::new(vec![Record { kind: Some(Kind::FeatureLevel(record)) }], Timestamp(1)));
    let raft = quorum.nodes[&old].node.raft.clone();
    let entry = EncodedBatch(bytes.into());
    let waits = tokio::spawn(async move { raft.client_write(entry).await.is_ok() });
    let others = || quorum.nodes.iter().filter(|(id, _)| **id != old);
    let replaced = quorum.world.timeout(TIMEOUT, async {
        while !others().any(|(_, node)| node.node.raft.is_leader()) {
            quorum.world.sleep(Duration::from_millis(10)).await;
        }
    });
    let is_replaced = replaced.await.is_ok();
    quorum.set_hangs(old, false);
    assert!(is_replaced, "the others follow a leader that writes nothing");
    let _ = waits.await;
    let written = quorum.write(3).await;
    assert_eq!(level(&quorum.image_at(old, written).await, 3), 3);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_message_of_another_cluster_is_refused() {
    let quorum = Quorum::new(1, LogStoreKind::Segments, 100).await;
    quorum.write(1).await;
    let channel = odradek_node::grpc::channel(&quorum.world, "127.0.0.1", quorum.voters[&1].port);
    let mut client = odradek_proto::raft::raft_service_client::RaftServiceClient::new(channel);
    let vote = odradek_proto::raft::Vote { term: 99, node_id: Some(2), committed: false };
    let request = odradek_proto::raft::VoteRequest {
        cluster_id: "another".to_owned(),
        vote: Some(vote),
        last_log_id: None,
        leadership_transfer: false,
        receiver: None,
    };
    let refused = client.vote(request.clone()).await.expect_err("refused");
    assert_eq!(refused.code(), tonic::Code::FailedPrecondition);
    assert!(refused.message().contains("another"), "{}", refused.message());
    // Of the same cluster, from a quorum that never should have been.
    let request = odradek_proto::raft::VoteRequest { cluster_id: "test-cluster".to_owned(), ..request };
    let refused = client.vote(request).await.expect_err("refused");
    assert_eq!(refused.code(), tonic::Code::FailedPrecondition);
    assert!(refused.message().contains("controller 2 is not a member"), "{}", refused.message());
    assert!(quorum.nodes[&1].node.raft.is_leader());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_controller_lets_another_take_over() {
    let quorum = Quorum::new(3, LogStoreKind::Segments, 100).await;
    quorum.write(1).await;
    let old = quorum.leader().await;
    let followers: Vec<u64> = (1..=3).filter(|id| *id != old).collect();
    let term = quorum.nodes[&old].node.raft.metrics().borrow_watched().current_term;
    let channel = odradek_node::grpc::channel(&quorum.world, "127.0.0.1", quorum.voters[&followers[0]].port);
    let mut client = odradek_proto::raft::raft_service_client::RaftServiceClient::new(channel);
    let request = odradek_proto::raft::TransferLeaderRequest {
        cluster_id: "test-cluster".to_owned(),
        from: Some(odradek_proto::raft::Vote { term, node_id: Some(old), committed: true }),
        to: followers[1],
        receiver: None,
        last_log_id: None,
    };
    client.transfer_leader(request).await.expect("the old leader's lease is given up");
}

/// As people grow a quorum: two new controllers, and a longer list in all files.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_controllers_do_not_outvote_the_one_with_data() {
    let mut quorum = Quorum::of_stopped(3, LogStoreKind::Segments, 1000);
    let all = quorum.voters.clone();
    quorum.voters.retain(|id, _| *id == 1);
    quorum.start(1).await;
    let written = quorum.write(1).await;
    quorum.stop(1).await;

    // The list is longer, and the controller with data is away.
    quorum.voters = all.clone();
    quorum.start(2).await;
    quorum.start(3).await;

    quorum.start(1).await;
    assert!(quorum.write(2).await > written);
    for id in [2, 3] {
        let node = quorum.nodes[&id].node.clone();
        quorum.world.timeout(TIMEOUT, node.formation.ended()).await.expect("it finds the quorum");
        assert_eq!(quorum.last_log_index(id), None);
        assert_eq!(node.raft.metrics().borrow_watched().current_term, 0, "no vote was ever asked for");
    }
    assert_eq!(quorum.nodes[&1].node.roster.membership().voters, [1].into());
    let image = quorum.nodes[&1].node.view.image();
    assert_eq!([1, 2].map(|n| level(&image, n)), [1, 2]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_quorum_forms_when_its_last_controller_is_there() {
    for order in [&[1, 2, 3][..], &[3, 1, 2], &[5, 2, 4, 1, 3]] {
        let mut quorum = Quorum::of_stopped(order.len() as u64, LogStoreKind::Segments, 1000);
        let (last, first) = order.split_last().expect("some");
        for id in first {
            quorum.start(*id).await;
        }
        assert!(first.iter().all(|id| quorum.last_log_index(*id).is_none()), "{order:?}");
        quorum.start(*last).await;
        let written = quorum.write(1).await;
        for id in order {
            assert_eq!(level(&quorum.image_at(*id, written).await, 1), 1, "{order:?}");
        }
    }
}

/// Rule 11. The cases with real processes show how such a controller returns.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_empty_disk_neither_votes_nor_acknowledges_for_the_lost_one() {
    // A new disk, and a directory from which only the log was removed.
    let removals =
        [(LogStoreKind::Segments, ""), (LogStoreKind::Segments, "raft-segments"), (LogStoreKind::Sled, "raft-log")];
    for (store, removed) in removals {
        let mut quorum = Quorum::new(3, store, 1000).await;
        let written = quorum.write(1).await;
        let leader = quorum.leader().await;
        let id = leader % 3 + 1;
        quorum.image_at(id, written).await;
        let seat = quorum.nodes[&id].node.identity.clone();
        seat.confirm().await.expect("stored");
        quorum.stop(id).await;
        std::fs::remove_dir_all(quorum.path(id).join(removed)).expect("removed");
        quorum.start(id).await;
        assert_ne!(quorum.nodes[&id].node.identity.directory(), seat.directory());

        let channel = odradek_node::grpc::channel(&quorum.world, "127.0.0.1", quorum.voters[&id].port);
        let request = odradek_proto::raft::VoteRequest {
            cluster_id: "test-cluster".to_owned(),
            vote: Some(odradek_proto::raft::Vote { term: 99, node_id: Some(leader), committed: false }),
            receiver: seat.receiver(id, Some(seat.directory())),
            ..Default::default()
        };
        let refused = odradek_proto::raft::raft_service_client::RaftServiceClient::new(channel).vote(request).await;
        assert_eq!(refused.expect_err("refused").code(), tonic::Code::NotFound);
        quorum.write(2).await;
        let (survey, _) = quorum.nodes[&leader].node.survey(&quorum.world).await.expect("it leads");
        assert!(!survey.alive.contains(&id), "{survey:?}");
        assert_eq!(quorum.last_log_index(id), None);
    }
}
