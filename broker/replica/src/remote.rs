//! Tiered storage on a broker (KIP-405). `docs/decisions/0033-tiered-storage.md` has the design.
//!
//! - `bucket` is the store with timeouts, counters and alarms, and `claim` ties it to this cluster. `proposals` deletes the claims that lost.
//! - `cache` shares downloads and keeps their results; `reader` finds records and timestamps through it.
//! - `commits` sends heads to the controller.
//! - `leader` expires the segments of one partition and has `upload` write new ones; `compacted` keeps the backup of a compacted one.
//! - `garbage` has the objects that a leader has replaced, and `sweep` finds others that no head reaches.
//! - `repair` replaces the objects that a sweep misses, and `eviction` deletes local segments whose objects it has just read.
//! - `schedule` gives that work to the partitions, and `waits` notices work that does not end.
//! - `restarts` starts replicas behind the records that only the store has.
//! - `backups` writes the heads and all other metadata to the store.
//!
//! **Invariant:** only the readers of remote records wait for the store, and a new leader whose log does not continue the head.
//! Producers, followers and DeleteRecords do not.

mod backups;
mod bucket;
mod cache;
mod claim;
mod commits;
mod compacted;
mod eviction;
mod garbage;
mod leader;
mod proposals;
mod reader;
mod repair;
mod restarts;
mod schedule;
mod sweep;
mod upload;
mod waits;

use std::sync::Arc;

use odradek_broker_storage::LogDirs;
use odradek_common::Offset;
use odradek_common::remote::RemoteStore;
use odradek_metadata::Image;
use odradek_node::World;
use tokio::sync::watch;

use self::bucket::Bucket;
pub(super) use self::bucket::{RemoteCounters, RemoteError};
use self::commits::HeadCommits;
pub(super) use self::reader::{RemotePlace, RemoteReader};
pub(super) use self::restarts::RemoteRestarts;
use self::schedule::TierSchedule;
use self::sweep::TopicPurges;
use self::upload::Uploads;
use super::background::BackgroundTasks;
use super::config::ReplicaConfigs;
use super::controller::ControllerChannel;
use super::following::Fetchers;
use super::logs::{DirectoryCheckpoints, LogFlusher};
use super::partition::Partition;
use super::registry::PartitionRegistry;
use super::upkeep::retention::Retention;

/// What tiered storage uses of the broker's other parts.
#[derive(Clone)]
pub(super) struct RemoteContext {
    pub world: World,
    pub dirs: Arc<LogDirs>,
    pub registry: Arc<PartitionRegistry>,
    pub configs: Arc<ReplicaConfigs>,
    pub fetchers: Arc<Fetchers>,
    pub flusher: Arc<LogFlusher>,
    pub retention: Arc<Retention>,
    pub checkpoints: Arc<DirectoryCheckpoints>,
    /// The last metadata that the partitions have received.
    pub applied: watch::Receiver<Option<Arc<Image>>>,
}

/// The owners of tiered storage. A broker without a store has none.
pub(super) struct RemoteTier {
    context: RemoteContext,
    bucket: Arc<Bucket>,
    pub reader: Arc<RemoteReader>,
    commits: HeadCommits,
    uploads: Uploads,
    schedule: Arc<TierSchedule>,
}

impl RemoteTier {
    pub fn new(context: RemoteContext, store: Arc<dyn RemoteStore>) -> Self {
        let RemoteContext { world, dirs, configs, .. } = &context;
        let bucket = Arc::new(Bucket::new(world.clone(), store, configs.clone()));
        let schedule = Arc::<TierSchedule>::default();
        let losses = context.registry.losses.clone();
        Self {
            reader: Arc::new(RemoteReader::new(bucket.clone(), dirs.clone(), schedule.clone(), losses)),
            commits: HeadCommits::default(),
            uploads: Uploads::new(&configs.live()),
            schedule,
            bucket,
            context,
        }
    }

    pub fn spawn_tasks(self: &Arc<Self>, tasks: &BackgroundTasks, controller: &Arc<dyn ControllerChannel>) {
        tasks.spawn("remote downloads", self.reader.clone().run());
        tasks.spawn("remote heads", self.clone().send_commits(controller.clone()));
        tasks.spawn("remote uploads", self.clone().run_schedule());
        tasks.spawn("remote evictions", self.clone().run_evictions());
        tasks.spawn("remote purges", TopicPurges(self.clone()).run(controller.clone()));
        tasks.spawn("remote backups", self.clone().write_backups(controller.clone()));
        tasks.spawn("remote claim", self.clone().keep_claim(controller.clone()));
    }

    pub fn counters(&self) -> &RemoteCounters {
        &self.bucket.counters
    }

    /// Whether this broker does the work of the whole cluster. The active one with the lowest id does.
    fn is_steward(&self, image: &Image) -> bool {
        let first = image.brokers().find(|broker| broker.is_active() && broker.has_remote_storage);
        first.is_some_and(|broker| broker.id == self.context.registry.local())
    }

    /// No backup names the objects that were given up at this metadata offset or before.
    fn released_offset(&self) -> i64 {
        let has_backups = self.bucket.config().remote.backup_interval().is_some();
        if has_backups { self.context.registry.image().oldest_backup_offset() } else { i64::MAX }
    }

    /// Commits a later start for a partition that this broker leads.
    pub fn delete_records(&self, partition: Arc<Partition>, start: Offset) {
        self.schedule.delete_records(partition, start);
    }
}
