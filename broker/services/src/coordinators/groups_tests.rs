//! Tests of a group coordinator on a real log, through changes of its partition's leader epoch.

use std::io::ErrorKind;
use std::sync::atomic::{AtomicUsize, Ordering};

use odradek_broker_core::group::GroupClient;
use odradek_common::TopicIdPartition;
use odradek_test_disks::MemFs;
use odradek_wire::OffsetCommitRequest;
use odradek_wire::offset_commit_request::{OffsetCommitRequestPartition, OffsetCommitRequestTopic};
use odradek_wire::offset_fetch_request::OffsetFetchRequestGroup;

use super::*;
use crate::coordinators::counters::CoordinatorPhase;
use crate::coordinators::driver::Driver;
use crate::replica_tests::cluster::{Cluster, WRITE_CACHING, tp};

struct GroupBench {
    cluster: Cluster,
    groups: GroupCoordinators,
    partition: TopicIdPartition,
    seen: Image,
    /// The number of loads that have started.
    loads: Arc<AtomicUsize>,
}

impl GroupBench {
    async fn start() -> Self {
        let mut cluster = Cluster::start(1, "").await;
        let partition = tp(cluster.create_topic(OFFSETS_TOPIC, &[&[1]], &[]), 0);
        let mut bench = Self::over(cluster, partition);
        bench.publish();
        bench.until_loaded().await;
        bench
    }

    /// Starts new coordinators, without any partition.
    fn over(cluster: Cluster, partition: TopicIdPartition) -> Self {
        let text = "node.id=1\nlog.dirs=d\nlisteners=PLAINTEXT://127.0.0.1:0\n\
                    controller.quorum.bootstrap.servers=127.0.0.1:1\n";
        let (config, _) = BrokerConfig::load(text, "test", &[]).expect("a valid config");
        let states = ShareStates::for_test(cluster.world.clone(), &config, Default::default(), cluster.manager(1));
        let mut groups = GroupCoordinators::new(cluster.world.clone(), &config, cluster.manager(1), states);
        let loads = Arc::<AtomicUsize>::default();
        let begun = loads.clone();
        let make = groups.make.clone();
        groups.make = Arc::new(move || {
            begun.fetch_add(1, Ordering::SeqCst);
            make()
        });
        Self { cluster, groups, partition, seen: Image::new(), loads }
    }

    /// Publishes the current image to the coordinators.
    fn publish(&mut self) {
        let image = self.cluster.controller.image();
        self.groups.publish(&Delta::between(&self.seen, &image));
        self.seen = image;
    }

    async fn until_loaded(&self) {
        self.cluster.until("the coordinator is loaded", || self.driver().is_active()).await;
    }

    fn driver(&self) -> Arc<Driver<GroupShard>> {
        self.groups.led.driver("g").expect("it is here")
    }

    fn raise_epoch(&self) {
        self.cluster.elect(self.partition, 1, &[1]);
    }

    async fn commit(&self, offset: i64) -> Result<(), ErrorCode> {
        let partition = OffsetCommitRequestPartition { committed_offset: offset, ..Default::default() };
        let topic = OffsetCommitRequestTopic { name: "t".into(), partitions: vec![partition], ..Default::default() };
        let request = OffsetCommitRequest {
            group_id: "g".into(),
            generation_id_or_member_epoch: -1,
            topics: vec![topic],
            ..Default::default()
        };
        let client = GroupClient { api_version: 9, ..GroupClient::default() };
        self.groups.request("g", GroupRequest::Commit(client, request)).wait().await.map(drop)
    }

    fn committed(&self) -> Vec<i64> {
        let query =
            GroupQuery::Fetch(OffsetFetchRequestGroup { group_id: "g".into(), topics: None, ..Default::default() });
        let Ok(GroupResponse::Fetch(response)) = self.groups.query("g", query) else { return Vec::new() };
        response.topics.iter().flat_map(|topic| &topic.partitions).map(|one| one.committed_offset).collect()
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_coordinator_continues_in_the_next_epoch_and_reloads_if_another_broker_may_have_led() {
    let mut bench = GroupBench::start().await;
    bench.commit(5).await.expect("committed");
    let before = bench.driver();
    bench.raise_epoch();
    bench.publish();
    assert!(Arc::ptr_eq(&before, &bench.driver()), "no other broker can have led");
    bench.commit(6).await.expect("committed in the next epoch");

    bench.raise_epoch();
    bench.raise_epoch();
    bench.publish();
    assert!(!Arc::ptr_eq(&before, &bench.driver()), "two changes of epoch arrive as one");
    assert!(before.has_ended());
    bench.until_loaded().await;
    assert_eq!(bench.committed(), [6]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_coordinator_reloads_after_an_append_in_an_outdated_epoch() {
    let mut bench = GroupBench::start().await;
    bench.commit(5).await.expect("committed");
    let before = bench.driver();
    bench.raise_epoch();
    assert_eq!(bench.commit(6).await, Err(ErrorCode::NotCoordinator), "the log is already in the next epoch");
    bench.publish();
    assert!(!Arc::ptr_eq(&before, &bench.driver()));
    bench.until_loaded().await;
    assert_eq!(bench.committed(), [5]);
    bench.commit(6).await.expect("committed");
}

/// The coordinator cannot write while it loads. The deletion is retried after the load.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn topics_deleted_during_a_load_are_handled_after_it() {
    let mut bench = GroupBench::start().await;
    let topic = bench.cluster.create_topic("t", &[&[1]], &[]);
    bench.publish();
    bench.commit(5).await.expect("committed");
    bench.raise_epoch();
    bench.raise_epoch();
    bench.cluster.delete_topic(topic);
    bench.publish();
    bench.until_loaded().await;
    bench.cluster.until("the offset went with its topic", || bench.committed().is_empty()).await;
}

/// While the disk is full, neither a new log nor an existing one can be opened.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_coordinator_is_loaded_once_its_disk_has_room() {
    for is_new in [true, false] {
        let fs = MemFs::new();
        let mut cluster = Cluster::start_in_memory(&fs, 1, WRITE_CACHING).await;
        let fill = || {
            // Every file except the one that identifies the log's topic.
            fs.set_fault(Some(Box::new(|_, path| {
                let is_log = path.to_string_lossy().contains(OFFSETS_TOPIC) && !path.ends_with("partition.metadata");
                is_log.then(|| ErrorKind::StorageFull.into())
            })));
        };
        if is_new {
            fill();
        }
        let partition = tp(cluster.create_topic(OFFSETS_TOPIC, &[&[1]], &[]), 0);
        let mut bench = GroupBench::over(cluster, partition);
        bench.publish();
        if !is_new {
            bench.until_loaded().await;
            bench.commit(5).await.expect("committed");
            let GroupBench { mut cluster, groups, .. } = bench;
            groups.stop();
            drop(groups);
            cluster.stop_broker(1, false).await;
            fill();
            cluster.start_broker(1).await;
            bench = GroupBench::over(cluster, partition);
            bench.publish();
        }
        bench.cluster.until("a load has failed", || bench.loads.load(Ordering::SeqCst) > 1).await;
        assert_eq!(bench.commit(6).await, Err(ErrorCode::CoordinatorLoadInProgress));
        fs.set_fault(None);
        bench.until_loaded().await;
        assert_eq!(bench.committed(), if is_new { vec![] } else { vec![5] });
        bench.commit(6).await.expect("committed");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_a_recorded_deletion_removes_offsets() {
    let mut bench = GroupBench::start().await;
    let without_topic = bench.seen.clone();
    let topic_id = bench.cluster.create_topic("t", &[&[1]], &[]);
    bench.publish();
    bench.commit(5).await.expect("committed");
    bench.groups.publish(&Delta::between(&bench.seen, &without_topic));
    let stored = |bench: &GroupBench| {
        let mut count = 0;
        bench.driver().inspect(|shard| count = shard.offset_count());
        count
    };
    assert_eq!(stored(&bench), 1, "the metadata merely lacks the topic");
    bench.cluster.delete_topic(topic_id);
    bench.publish();
    assert_eq!(stored(&bench), 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_load_that_a_later_epoch_fences_is_no_failure() {
    let mut bench = GroupBench::start().await;
    bench.raise_epoch();
    bench.raise_epoch();
    let outdated = bench.cluster.controller.image();
    bench.raise_epoch();
    let before = bench.loads.load(Ordering::SeqCst);
    bench.groups.publish(&Delta::between(&bench.seen, &outdated));
    bench.seen = outdated;
    bench.cluster.until("the load is repeated", || bench.loads.load(Ordering::SeqCst) >= before + 2).await;
    assert_eq!(bench.driver().inspect(|_| ()), Some(CoordinatorPhase::Loading));
    bench.publish();
    bench.until_loaded().await;
}
