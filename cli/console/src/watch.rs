//! Reads the cluster as an ordinary client, and publishes immutable snapshots for pages, alarms and the history.
//!
//! `schedule` runs one loop for each part of the cluster, so that a silent broker delays only the parts that need it. `metadata`,
//! `nodes`, `traffic`, `logs`, `configs` and `coordinators` read those parts, and `assemble` combines the latest readings into a
//! snapshot. A part that cannot be read, or whose reading has expired, keeps its last values and has a gap.

mod assemble;
mod configs;
mod coordinators;
mod group_turns;
mod logs;
mod metadata;
mod nodes;
mod schedule;
mod snapshot;
mod traffic;

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use odradek_client::text::units;
use odradek_common::time::Instant;
use odradek_operations::Client;
use odradek_operations::insight::evidence::ReadingTime;
use parking_lot::Mutex;
use tokio::sync::watch;

pub use self::snapshot::*;

/// The longest wait of a page for a reading. A silent broker delays a reading by 2 s.
const WAIT_MAX: Duration = Duration::from_secs(5);
/// The number of the refresh that the start requests.
const FIRST_REFRESH: u64 = 1;

#[derive(Clone, Debug, clap::Args)]
#[command(next_help_heading = "Reading the cluster")]
pub struct WatchArgs {
    /// The time between two readings of brokers and traffic. Other facts, and large clusters, are read at multiples of it.
    #[arg(long, value_name = "DURATION", default_value = "5s", value_parser = interval)]
    pub interval: Duration,
    /// The consumer lag from which a group counts as lagging.
    #[arg(long, value_name = "DURATION", default_value = "5m", value_parser = units::duration)]
    pub late: Duration,
}

fn interval(text: &str) -> Result<Duration, &'static str> {
    let allowed = Duration::from_millis(50)..=Duration::from_secs(30);
    let found = units::seconds(text).ok().filter(|found| allowed.contains(found));
    found.ok_or("it takes a duration from 50ms to 30s")
}

/// The state that the handles share with the watcher's thread.
struct WatchChannels {
    client: Client,
    args: WatchArgs,
    /// Without this permission, the parts that need it are not read, and are no gaps.
    may_describe_cluster: bool,
    started: Instant,
    snapshots: watch::Sender<Arc<ClusterSnapshot>>,
    /// The number of the latest refresh that was requested, and of the latest that a snapshot includes.
    requested: watch::Sender<u64>,
    served: watch::Sender<u64>,
    /// The topics whose configs the next reading includes.
    changed_topics: Mutex<BTreeSet<String>>,
}

/// A handle of the watcher, whose thread ends with the last handle and subscription.
#[derive(Clone)]
pub struct ClusterWatcher {
    channels: Arc<WatchChannels>,
    snapshots: watch::Receiver<Arc<ClusterSnapshot>>,
}

impl ClusterWatcher {
    /// Returns before the first reading.
    pub fn start(client: &Client, args: &WatchArgs) -> io::Result<Self> {
        Self::start_with(client, args, true)
    }

    /// A watcher with the same settings and another user's credentials.
    pub fn start_another(&self, client: &Client, may_describe_cluster: bool) -> io::Result<Self> {
        Self::start_with(client, &self.channels.args, may_describe_cluster)
    }

    fn start_with(client: &Client, args: &WatchArgs, may_describe_cluster: bool) -> io::Result<Self> {
        let (sender, snapshots) = watch::channel(Arc::default());
        let channels = Arc::new(WatchChannels {
            client: client.clone(),
            args: args.clone(),
            may_describe_cluster,
            started: client.world.instant(),
            snapshots: sender,
            requested: watch::Sender::new(FIRST_REFRESH),
            served: watch::Sender::new(0),
            changed_topics: Mutex::default(),
        });
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let shared = channels.clone();
        std::thread::Builder::new().name("watch".to_owned()).spawn(move || runtime.block_on(schedule::run(&shared)))?;
        Ok(Self { channels, snapshots })
    }

    pub fn snapshot(&self) -> Arc<ClusterSnapshot> {
        let snapshot = self.snapshots.borrow().clone();
        // The watcher's thread may hang, or the whole process may have been suspended.
        let time = ReadingTime::new(snapshot.taken_ms, self.interval());
        let is_expired = snapshot.taken_ms > 0 && time.is_expired(self.channels.client.world.timestamp().0);
        if is_expired { Arc::new(snapshot.expired()) } else { snapshot }
    }

    /// The latest snapshot. During the first seconds of the process, waits for the first reading.
    pub async fn ready(&self) -> Arc<ClusterSnapshot> {
        self.served(FIRST_REFRESH, self.channels.started + WAIT_MAX).await
    }

    /// Reads the cluster again, so that lists show the result of an action. Returns an older snapshot after 5 s.
    pub async fn refresh(&self) -> Arc<ClusterSnapshot> {
        let mut number = 0;
        self.channels.requested.send_modify(|requested| {
            *requested += 1;
            number = *requested;
        });
        self.served(number, self.channels.client.world.instant() + WAIT_MAX).await
    }

    /// Adds the configs of these topics to the next reading. A refresh alone reads those of at most 500 topics.
    pub fn note_changed_configs(&self, topics: impl IntoIterator<Item = String>) {
        self.channels.changed_topics.lock().extend(topics);
    }

    /// A new snapshot arrives at least once in each interval, also during an outage.
    pub fn subscribe(&self) -> watch::Receiver<Arc<ClusterSnapshot>> {
        self.snapshots.clone()
    }

    pub fn interval(&self) -> Duration {
        self.channels.args.interval
    }

    async fn served(&self, refresh: u64, deadline: Instant) -> Arc<ClusterSnapshot> {
        let world = &self.channels.client.world;
        let mut served = self.channels.served.subscribe();
        let arrival = async move { served.wait_for(|served| *served >= refresh).await.is_ok() };
        let _ = world.timeout(deadline.saturating_since(world.instant()), arrival).await;
        self.snapshot()
    }
}
