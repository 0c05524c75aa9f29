//! Fetchers that split under load.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use odradek_common::{ErrorCode, TopicIdPartition};
use odradek_node::World;
use odradek_node::world::{BoxFuture, Spawn, TaskHandle};
use odradek_test_disks::MemFs;

use super::cluster::{Cluster, LIMIT, batch, tp};
use super::gate::GateFs;

const CORES: usize = 3;

/// A machine with a given number of cores, which counts the tasks that serve.
pub struct Machine {
    real: Arc<dyn Spawn>,
    cores: usize,
    serving: AtomicUsize,
}

impl Machine {
    pub fn new(cores: usize) -> Arc<Self> {
        Arc::new(Self { real: World::real().tasks, cores, serving: AtomicUsize::new(0) })
    }
}

impl Spawn for Machine {
    fn spawn(&self, name: &'static str, task: BoxFuture<()>) -> TaskHandle {
        self.real.spawn(name, task)
    }

    fn spawn_isolated(&self, name: &'static str, task: BoxFuture<()>) -> TaskHandle {
        self.real.spawn_isolated(name, task)
    }

    fn spawn_serving(&self, name: &'static str, task: BoxFuture<()>) -> TaskHandle {
        self.serving.fetch_add(1, Ordering::Relaxed);
        self.real.spawn(name, task)
    }

    fn cores(&self) -> usize {
        self.cores
    }
}

/// Broker 2 follows eight partitions of broker 1, and each of its writes takes a while.
async fn slow_follower(config: &str) -> (Cluster, Vec<TopicIdPartition>, Arc<Machine>) {
    let fs = GateFs::new(&MemFs::new());
    let machine = Machine::new(CORES);
    let world = World { fs: Arc::new(fs.clone()), tasks: machine.clone(), ..World::real() };
    let mut cluster = Cluster::start_in(world, true, 2, config).await;
    let topic = cluster.create_topic("t", &[&[1, 2][..]; 8], &[]);
    let partitions: Vec<_> = (0..8).map(|partition| tp(topic, partition)).collect();
    for at in &partitions {
        cluster.until_leads(1, *at).await;
    }
    cluster.until("broker 2 follows all", || cluster.manager(2).fetchers.followed_count() == 8).await;
    fs.slow_down_writes("/2/", Duration::from_millis(5));
    (cluster, partitions, machine)
}

/// Writes to all partitions in rounds, until `is_done` and for two windows of the load more. Returns the number of rounds.
async fn load(cluster: &Cluster, partitions: &[TopicIdPartition], is_done: impl Fn() -> bool) -> i64 {
    let began = cluster.world.instant();
    let mut end = None;
    let mut rounds = 0;
    while end.is_none_or(|end| cluster.world.instant() < end) {
        let produces: Vec<_> = partitions.iter().map(|at| cluster.produce(1, *at, batch(&["a"]), -1)).collect();
        for produce in produces {
            assert_eq!(produce.wait().await[0].error, ErrorCode::None);
        }
        rounds += 1;
        let now = cluster.world.instant();
        assert!(now < began + LIMIT, "the load has no effect");
        end = end.or_else(|| is_done().then(|| now + Duration::from_secs(1)));
    }
    rounds
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_busy_fetcher_splits_up_to_the_cores_and_failed_ones_return_their_partitions() {
    let (mut cluster, partitions, machine) = slow_follower("").await;
    let fetchers = cluster.manager(2).fetchers.clone();
    assert_eq!(fetchers.active_count(), 1, "a quiet follower has one connection");
    let rounds = load(&cluster, &partitions, || fetchers.active_count() >= CORES).await;
    assert_eq!((fetchers.active_count(), machine.serving.load(Ordering::Relaxed)), (CORES, CORES));
    for at in &partitions {
        cluster.until_equal(&[1, 2], *at, rounds).await;
    }
    cluster.stop_broker(1, true).await;
    cluster.until("the extra fetchers have ended", || fetchers.active_count() == 1).await;
    assert_eq!(fetchers.followed_count(), partitions.len());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn the_configured_number_of_fetchers_holds_beyond_the_cores() {
    let (cluster, partitions, _) = slow_follower("num.replica.fetchers=4").await;
    let fetchers = cluster.manager(2).fetchers.clone();
    assert_eq!(fetchers.active_count(), 4);
    load(&cluster, &partitions, || true).await;
    assert_eq!(fetchers.active_count(), 4);
}
