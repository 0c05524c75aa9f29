//! [`ReplicaManager`], the facade through which the rest of the broker uses partitions. It builds this crate's
//! components, starts and stops their tasks, and forwards requests to them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use odradek_broker_core::PartitionList;
use odradek_broker_core::fetch_session::SessionSlot;
use odradek_broker_core::partition::{EpochEnd, Isolation, Reader};
use odradek_broker_storage::{ActiveProducer, AppendOrigin, LogDirs};
use odradek_common::config::BrokerConfig;
use odradek_common::remote::RemoteStore;
use odradek_common::time::{Instant, Timestamp};
use odradek_common::{BrokerEpoch, ErrorCode, LeaderEpoch, Offset, TopicIdPartition, TopicPartition, Uuid};
use odradek_metadata::losses::Loss;
use odradek_metadata::{Delta, Image};
use odradek_node::World;
use odradek_node::world::Lane;
use odradek_wire::fetch_request::FetchRequest;
use odradek_wire::fetch_response::FetchResponse;
use odradek_wire::own;
use tokio::sync::watch;

use super::assignments::Assignments;
use super::background::BackgroundTasks;
use super::config::ReplicaConfigs;
use super::contacts::PeerContacts;
use super::controller::ControllerChannel;
use super::following::{FetcherContext, Fetchers, LostLeaders};
use super::large_appends::{LargeAppends, RecentAppends};
use super::ledger::{LedgerReporter, first_lost};
use super::logs::{
    DirectoryCheckpoints, FoundLogs, FreedPartitions, LogCloser, LogFlusher, LogRemover, LogStore, ReplicaDirectories,
};
use super::maintenance::Maintenance;
use super::maintenance::cleaner::LogCleaner;
use super::maintenance::disks::DiskWatcher;
use super::maintenance::kept_review::KeptLogReview;
use super::maintenance::moves::LogMoves;
use super::maintenance::retention::Retention;
use super::opening::LogOpener;
use super::opening::file_checks::FileChecks;
use super::opening::losses::LogEndReporter;
use super::partition::{FetchResult, OldestUnread};
use super::partition_map::PartitionMap;
use super::remote::{RemoteContext, RemoteRestarts, RemoteTier};
use super::repair::{CheckedSegment, LastReplicaCheck, MarkedReplica, RepairContext, Repairs, ScrubDescription};
use super::requests::{AppendEntry, AppendResult, FetchEntry, FetchParams, ListedOffset, Outcome, PartitionError};
use super::serving::{
    Appends, FetchSet, IsrSender, LeaderHandovers, LogStartSender, Reads, ReadsByThread, SessionResult,
};
use super::stray_expiry::StrayExpiry;
use super::throttle::Quotas;

/// Manages the partitions that have a replica on this broker. Methods that block must be called on the blocking pool.
pub struct ReplicaManager {
    pub(super) world: World,
    pub(super) dirs: Arc<LogDirs>,
    tasks: Arc<BackgroundTasks>,
    pub(super) partition_map: Arc<PartitionMap>,
    pub(super) configs: Arc<ReplicaConfigs>,
    pub(super) assignments: Assignments,
    appends: Appends,
    pub(super) reads: ReadsByThread,
    pub(super) flusher: Arc<LogFlusher>,
    pub(super) fetchers: Arc<Fetchers>,
    lost_leaders: Arc<LostLeaders>,
    pub contacts: PeerContacts,
    pub handovers: Arc<LeaderHandovers>,
    pub(super) opener: Arc<LogOpener>,
    pub(super) file_checks: Arc<FileChecks>,
    moves: Arc<LogMoves>,
    pub(super) disks: Arc<DiskWatcher>,
    retention: Arc<Retention>,
    pub(super) cleaner: Arc<LogCleaner>,
    maintenance: Arc<Maintenance>,
    repairs: Arc<Repairs>,
    closer: Arc<LogCloser>,
    /// Tiered storage, or `None` unless `remote.log.storage.system.enable` is set.
    pub(super) remote: Option<Arc<RemoteTier>>,
}

impl std::fmt::Debug for ReplicaManager {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "ReplicaManager of broker {}", self.partition_map.local())
    }
}

// ---- startup and shutdown ----

impl ReplicaManager {
    /// Opens the logs in `dirs` and starts all background tasks. Metadata may be published once this has returned.
    pub async fn start(
        world: World,
        config: Arc<BrokerConfig>,
        dirs: Arc<LogDirs>,
        controller: Arc<dyn ControllerChannel>,
        store: Option<Arc<dyn RemoteStore>>,
    ) -> Arc<Self> {
        let (manager, freed) = Self::new(world, &config, dirs, store);
        manager.apply_balance_config(&config);
        let unfinished_moves = manager.opener.store.load(config.recovery_threads(manager.world.cores())).await;
        manager.moves.set_found(unfinished_moves);
        manager.opener.store.found.for_each_open(|log| {
            let id = TopicIdPartition { topic_id: log.topic_id(), partition: log.partition().partition };
            manager.repairs.on_marks(id, log.log_dir().id, &log.marks());
        });

        manager.repairs.start(&manager.tasks, &controller).await;
        manager.spawn_tasks(&config, &controller);
        manager.tasks.spawn("logs whose names are free", manager.opener.clone().open_freed(freed));
        manager.cleaner.adjust_workers();
        Arc::new(manager)
    }

    /// Builds the components in dependency order.
    fn new(
        world: World,
        config: &Arc<BrokerConfig>,
        dirs: Arc<LogDirs>,
        remote_store: Option<Arc<dyn RemoteStore>>,
    ) -> (Self, FreedPartitions) {
        for dir in dirs.dirs() {
            let clock = world.clock.clone();
            dir.set_clock(move || clock.instant());
        }

        // Shared state.
        let tasks = Arc::new(BackgroundTasks::new(world.clone()));
        let partition_map = Arc::new(PartitionMap::new(world.clone(), config));
        let configs = Arc::new(ReplicaConfigs::new(config.clone()));
        let found = Arc::new(FoundLogs::default());
        let checkpoints =
            Arc::new(DirectoryCheckpoints::new(world.clone(), dirs.clone(), partition_map.clone(), found.clone()));
        let directories = Arc::new(ReplicaDirectories::new(world.clone(), partition_map.clone()));
        let flusher = Arc::new(LogFlusher::new(world.clone(), dirs.clone(), partition_map.clone()));

        // Replication.
        let recent_appends = Arc::new(RecentAppends::default());
        let large_appends = Arc::new(LargeAppends::default());
        let quotas = Arc::new(Quotas::default());
        let lost_leaders = Arc::new(LostLeaders::default());
        let contacts = PeerContacts::default();
        let fetchers = Arc::new(Fetchers::new(FetcherContext {
            world: world.clone(),
            config: config.clone(),
            tasks: tasks.clone(),
            partition_map: partition_map.clone(),
            flusher: flusher.clone(),
            checkpoints: checkpoints.clone(),
            directories: directories.clone(),
            quotas: quotas.clone(),
            recent_appends: recent_appends.clone(),
            large_appends: large_appends.clone(),
            lost_leaders: lost_leaders.clone(),
            contacts: contacts.clone(),
        }));

        // Logs on disk, and their maintenance.
        let (deletion, freed) = LogRemover::new(world.clone(), dirs.clone(), partition_map.clone(), found.clone());
        let deletion = Arc::new(deletion);
        let store = Arc::new(LogStore {
            world: world.clone(),
            partition_map: partition_map.clone(),
            configs: configs.clone(),
            dirs: dirs.clone(),
            found: found.clone(),
            checkpoints: checkpoints.clone(),
            kept: deletion.kept.clone(),
            deletion: deletion.clone(),
        });
        let moves = Arc::new(LogMoves::new(
            world.clone(),
            dirs.clone(),
            partition_map.clone(),
            configs.clone(),
            checkpoints.clone(),
            directories.clone(),
            quotas.clone(),
        ));
        let retention =
            Arc::new(Retention::new(world.clone(), partition_map.clone(), flusher.clone(), checkpoints.clone()));
        let cleaner = Arc::new(LogCleaner::new(
            world.clone(),
            partition_map.clone(),
            configs.clone(),
            tasks.clone(),
            flusher.clone(),
            checkpoints.clone(),
            retention.clone(),
        ));
        let maintenance = Arc::new(Maintenance {
            world: world.clone(),
            partition_map: partition_map.clone(),
            configs: configs.clone(),
            flusher: flusher.clone(),
        });

        // Tiered storage.
        let applied = watch::Sender::default();
        let remote_context = RemoteContext {
            world: world.clone(),
            dirs: dirs.clone(),
            partition_map: partition_map.clone(),
            configs: configs.clone(),
            fetchers: fetchers.clone(),
            flusher: flusher.clone(),
            retention: retention.clone(),
            checkpoints: checkpoints.clone(),
            applied: applied.subscribe(),
        };
        let remote = remote_store.map(|store| Arc::new(RemoteTier::new(remote_context.clone(), store)));
        if let Some(remote) = &remote {
            let store = Arc::downgrade(remote);
            deletion.tier.get_or_init(|| store);
        }
        tasks.spawn("remote restarts", RemoteRestarts { context: remote_context, tier: remote.clone() }.run());

        // Repair, opening and serving.
        let repairs = Arc::new(Repairs::new(RepairContext {
            world: world.clone(),
            dirs: dirs.clone(),
            partition_map: partition_map.clone(),
            configs: configs.clone(),
            flusher: flusher.clone(),
            fetchers: fetchers.clone(),
            checkpoints: checkpoints.clone(),
            cleaner: cleaner.clone(),
            remote: remote.clone(),
        }));
        let opener = Arc::new(LogOpener::new(
            world.clone(),
            partition_map.clone(),
            store,
            fetchers.clone(),
            directories.clone(),
            deletion.clone(),
            repairs.clone(),
        ));
        let disks = Arc::new(DiskWatcher::new(
            world.clone(),
            config.clone(),
            dirs.clone(),
            partition_map.clone(),
            checkpoints.clone(),
            moves.clone(),
            opener.clone(),
        ));
        let reads = Reads {
            world: world.clone(),
            partition_map: partition_map.clone(),
            flusher: flusher.clone(),
            quotas: quotas.clone(),
            fetchers: fetchers.clone(),
            open_files: dirs.open_files().cloned(),
            remote: remote.as_ref().map(|remote| remote.reader.clone()),
        };

        let manager = Self {
            appends: Appends::new(world.clone(), partition_map.clone(), flusher.clone(), recent_appends, large_appends),
            reads: ReadsByThread::new(reads),
            handovers: Arc::new(LeaderHandovers::new(world.clone(), partition_map.clone(), applied.subscribe())),
            file_checks: Arc::new(FileChecks::new(opener.clone())),
            closer: Arc::new(LogCloser {
                world: world.clone(),
                dirs: dirs.clone(),
                partition_map: partition_map.clone(),
                found: found.clone(),
                checkpoints,
            }),
            assignments: Assignments {
                world: world.clone(),
                partition_map: partition_map.clone(),
                configs: configs.clone(),
                quotas,
                found,
                directories,
                flusher: flusher.clone(),
                fetchers: fetchers.clone(),
                opener: opener.clone(),
                deletion,
                moves: moves.clone(),
                applied,
            },
            world,
            dirs,
            tasks,
            partition_map,
            configs,
            flusher,
            fetchers,
            lost_leaders,
            contacts,
            opener,
            moves,
            disks,
            retention,
            cleaner,
            maintenance,
            repairs,
            remote,
        };
        (manager, freed)
    }

    fn spawn_tasks(&self, config: &Arc<BrokerConfig>, controller: &Arc<dyn ControllerChannel>) {
        let Self { world, partition_map, flusher, opener, moves, disks, maintenance, retention, tasks, .. } = self;
        let replication = &config.replication;
        let directories = &self.assignments.directories;

        // Reports to the controller.
        let ledger = Arc::new(LedgerReporter {
            world: world.clone(),
            dirs: self.dirs.clone(),
            partition_map: partition_map.clone(),
            controller: controller.clone(),
        });
        tasks.spawn("ledger of losses", ledger.run());
        let isr_changes = IsrSender {
            world: world.clone(),
            partition_map: partition_map.clone(),
            flusher: flusher.clone(),
            controller: controller.clone(),
        };
        tasks.spawn("isr changes", isr_changes.run());
        let log_starts = LogStartSender {
            world: world.clone(),
            partition_map: partition_map.clone(),
            fetchers: self.fetchers.clone(),
            controller: controller.clone(),
        };
        tasks.spawn("log starts", log_starts.run());
        tasks.spawn("directories", directories.clone().run(controller.clone()));
        let losses = LogEndReporter {
            world: world.clone(),
            partition_map: partition_map.clone(),
            opener: opener.clone(),
            controller: controller.clone(),
        };
        tasks.spawn("lost records", losses.run());

        // Maintenance of logs and replicas.
        let kept_logs = KeptLogReview {
            world: world.clone(),
            dirs: self.dirs.clone(),
            partition_map: partition_map.clone(),
            kept: opener.store.kept.clone(),
            deletion: self.assignments.deletion.clone(),
            applied: self.assignments.applied.subscribe(),
            controller: controller.clone(),
        };
        tasks.spawn("logs of deleted topics", kept_logs.run());
        let strays = StrayExpiry {
            world: world.clone(),
            dirs: self.dirs.clone(),
            partition_map: partition_map.clone(),
            configs: self.configs.clone(),
            deletion: self.assignments.deletion.clone(),
            repairs: self.repairs.clone(),
        };
        tasks.spawn("logs of moved replicas", strays.run());
        tasks.spawn("isr lag", maintenance.clone().watch_lag(replication.lag_time_max));
        tasks.spawn("log flush", flusher.clone().run_by_time(config.log.flush_check_interval_ms));
        tasks.spawn("idle files", maintenance.clone().close_idle_files(self.dirs.clone()));
        tasks.spawn("log directory failures", disks.clone().watch_failures());
        tasks.spawn("free descriptors", disks.clone().watch_descriptors());
        tasks.spawn("unfinished log moves", moves.clone().resume_moves());
        tasks.spawn("logs that are not open", opener.clone().reopen());

        if let Some(remote) = &self.remote {
            remote.spawn_tasks(tasks, controller);
        }
        for dir in opener.store.found.unchecked_dirs() {
            tasks.spawn("checks of log files", self.file_checks.clone().task(dir));
        }

        // Each directory has its own tasks, so that a stalled disk does not hold up the others.
        for dir in self.dirs.dirs() {
            let checkpoints = &self.closer.checkpoints;
            let interval = replication.high_watermark_checkpoint_interval;
            let high_watermarks = checkpoints.clone().run_high_watermarks(dir.clone(), interval, directories.clone());
            tasks.spawn("high watermark checkpoint", high_watermarks);
            tasks.spawn("log checkpoint", checkpoints.clone().run_logs(dir.clone(), config.clone()));
            tasks.spawn("log start checkpoint", checkpoints.clone().run_starts(dir.clone()));
            tasks.spawn("log retention", retention.clone().run(dir.id, config.log.retention_check_interval));
            tasks.spawn("log tidying", maintenance.clone().tidy(dir.id));
            let expiry_interval = config.log.producer_id_expiration_check_interval;
            tasks.spawn("producer expiry", maintenance.clone().expire_producers(dir.id, expiry_interval));
            tasks.spawn("log directory room", disks.clone().watch_room(dir.clone()));
            tasks.spawn("log write-back", super::maintenance::write_back::run(world.clone(), dir.clone()));
            tasks.spawn("log moves", moves.clone().run_moves(dir.id));
        }
    }

    /// Returns the first offset that an election has lost. The partition's leader knows it before it is recorded in the
    /// data loss ledger.
    pub fn first_lost(&self, election: &Loss) -> Option<Offset> {
        election.from.or_else(|| first_lost(&self.partition_map, election))
    }

    /// Records an operator's permission to give up damaged offsets that no replica can read.
    ///
    /// # Errors
    ///
    /// Returns INVALID_REQUEST unless the replica is waiting for that decision about exactly these offsets.
    pub fn permit_loss(&self, id: TopicIdPartition, offsets: std::ops::Range<Offset>) -> Result<(), ErrorCode> {
        self.repairs.permit_loss(id, offsets)?;
        // If the damage kept the log from opening, retry now instead of after the backoff.
        self.opener.open_again(Vec::from_iter(self.partition_map.get(id)));
        Ok(())
    }

    /// Queues an entry for the data loss ledger.
    pub fn report_loss(&self, loss: Loss) {
        self.partition_map.losses.add(loss);
    }

    /// Stops replication, flushes and closes every log, and writes the checkpoints. Each directory where that succeeds
    /// gets the clean shutdown marker, which holds `broker_epoch` if there is one (KIP-966).
    pub async fn shut_down(&self, broker_epoch: Option<BrokerEpoch>) {
        self.abandon();
        self.opener.attempts.stop();
        // Wait for running flushes first, because closing a log assumes that the files handed to them have been synced.
        self.flusher.stop().await;
        self.opener.store.kept.synced().await;
        self.closer.clone().close_all(broker_epoch).await;
    }

    /// Stops the fetchers and the background tasks without flushing or closing the logs, as a crash would.
    pub fn abandon(&self) {
        self.fetchers.stop();
        self.tasks.stop();
    }

    pub fn log_dirs(&self) -> &Arc<LogDirs> {
        &self.dirs
    }

    /// Returns the most recently published metadata.
    pub fn image(&self) -> Arc<Image> {
        self.partition_map.image()
    }
}

// ---- metadata and configs ----

impl ReplicaManager {
    /// Applies one metadata change. `image` is the state after `delta`.
    pub fn publish(&self, image: &Arc<Image>, delta: &Delta) {
        self.appends.record_deleted_topics(delta);
        self.assignments.apply(image, delta);
        self.repairs.on_metadata(image, delta);
    }

    /// Sets the broker epoch after this broker has registered. Fetching starts only then.
    pub fn set_broker_epoch(&self, epoch: BrokerEpoch) {
        self.assignments.set_broker_epoch(epoch);
    }

    /// Applies changed broker configs, such as log defaults and the numbers of fetchers and cleaner threads.
    ///
    /// `configured` is the metadata that contains the change, and has not been published here yet. Its topic configs
    /// must take effect together with the new defaults, or retention could delete under a new default what a topic's
    /// new config is meant to keep.
    pub fn set_dynamic_config(&self, config: &Arc<BrokerConfig>, configured: &Image) {
        let before = self.configs.set_live(config.clone());
        self.apply_balance_config(config);

        if before.balance != config.balance {
            self.fetchers.wake_all();
        }
        if before.log != config.log {
            self.repairs.on_configs_changed();
        }
        if before.topics != config.topics {
            self.assignments.apply_topic_defaults(configured);
        }

        let cores = self.world.cores();
        if before.cleaner != config.cleaner || before.cleaner_threads(cores) != config.cleaner_threads(cores) {
            self.cleaner.adjust_workers();
        }
        if self.fetchers.set_count(config.replication.fetchers) {
            self.partition_map.all().iter().for_each(|partition| self.fetchers.update_assignment(partition));
        }
    }

    /// Returns the configs in force, which include the dynamic ones and those that the cluster shares.
    pub fn live_config(&self) -> Arc<BrokerConfig> {
        self.configs.live()
    }

    fn apply_balance_config(&self, config: &BrokerConfig) {
        self.dirs.dirs().for_each(|dir| dir.set_cordoned(config.cordoned_dirs.contains(&dir.path)));
        self.assignments.quotas.set_balancer_rate(config.balance.bytes_per_second, self.world.instant());
    }
}

// ---- records ----

impl ReplicaManager {
    /// Appends each entry as its partition's leader. With `acks=-1` the result is ready when all entries are committed
    /// or `timeout` expires. With `acks=1` it may wait for the flush of a durable topic, or for the commit during a
    /// handover. The results are in the order of the entries.
    pub fn append(&self, entries: Vec<AppendEntry>, acks: i16, timeout: Duration) -> Outcome<Vec<AppendResult>> {
        self.append_as(AppendOrigin::Client, entries, acks, timeout)
    }

    /// Like [`ReplicaManager::append`], but calls `on_refused` with the index of each entry that is rejected at once,
    /// while the results may still wait for other entries. It is not called if `acks` is invalid.
    pub fn append_observed(
        &self,
        entries: PartitionList<AppendEntry>,
        acks: i16,
        timeout: Duration,
        on_refused: impl FnMut(usize, &AppendEntry, ErrorCode),
    ) -> Outcome<PartitionList<AppendResult>> {
        self.appends.append(AppendOrigin::Client, entries, acks, timeout, on_refused)
    }

    /// Like [`ReplicaManager::append`], but with an explicit `origin`, such as one of this broker's coordinators.
    pub fn append_as(
        &self,
        origin: AppendOrigin,
        entries: Vec<AppendEntry>,
        acks: i16,
        timeout: Duration,
    ) -> Outcome<Vec<AppendResult>> {
        self.appends.append(origin, entries.into(), acks, timeout, |_, _, _| ()).map(PartitionList::into_vec)
    }

    /// Returns true if a leader has received an append, or an in-sync follower has fetched records, very recently.
    pub fn has_live_traffic(&self, now: Instant) -> bool {
        self.appends.are_recent(now)
    }

    /// Returns the lane of the blocking pool on which these appends must run, or `None` if they can run inline.
    pub fn append_lane(&self, entries: &[AppendEntry]) -> Option<Lane> {
        self.appends.lane(entries).or_else(|| self.file_checks.append_lane(entries))
    }

    /// Reads all entries, and waits for more records if `params` asks for that. The results are in the order of the
    /// entries.
    pub fn fetch(&self, params: FetchParams, entries: Vec<FetchEntry>) -> Outcome<Vec<FetchResult>> {
        self.reads.fetch(params, entries)
    }

    /// Like [`ReplicaManager::fetch`], for a fetch session. Reads the partitions that the request lists (`changed`) and
    /// those with new data, and returns results only for those.
    pub fn fetch_session(
        &self,
        params: FetchParams,
        set: FetchSet,
        changed: impl IntoIterator<Item = (SessionSlot, FetchEntry)>,
        forgotten: &[SessionSlot],
    ) -> Outcome<PartitionList<SessionResult>> {
        self.reads.fetch_session(params, set, changed, forgotten)
    }
}

// ---- lookups ----

impl ReplicaManager {
    /// Like [`ReplicaManager::look_up_offset`], but blocks on disk I/O, and searches only the local log for a
    /// timestamp.
    pub fn list_offset(
        &self,
        id: TopicIdPartition,
        reader: Reader,
        current_leader_epoch: LeaderEpoch,
        wanted: i64,
    ) -> Result<ListedOffset, PartitionError> {
        let partition = self.partition_map.required(id)?;
        loop {
            if let Some(listed) = partition.list_offset_piece(current_leader_epoch, wanted, reader)? {
                return Ok(listed);
            }
        }
    }

    /// Like [`ReplicaManager::oldest_unread`], but encoded for the tagged field [`own::OLDEST_UNREAD`].
    pub fn encoded_oldest_unread(
        &self,
        id: TopicIdPartition,
        current_leader_epoch: LeaderEpoch,
        offset: i64,
        isolation: Isolation,
    ) -> i64 {
        let found = self.oldest_unread(id, current_leader_epoch, Offset(offset.max(0)), isolation);
        found.map_or(own::NOT_KNOWN, OldestUnread::number)
    }

    /// Returns the lowest recent fetch offset from `from` on that was refused as below the log start, encoded for
    /// [`own::REFUSED_READS`].
    pub fn first_refused_read(&self, id: TopicIdPartition, from: i64) -> i64 {
        let refused = self.partition_map.refused_reads.lock();
        refused.get(&id).and_then(|reads| reads.first_from(from)).unwrap_or(own::ALL_READ)
    }

    /// Returns the deleted offsets that are no loss to consumers, encoded for [`own::HARMLESS_DELETIONS`]. Call it
    /// after reading the log start offset, so that it covers all deletions up to there.
    pub fn harmless_deletions(&self, id: TopicIdPartition) -> [i64; 3] {
        self.partition_map.harmless_deletions.lock().get(&id).copied().unwrap_or_default().numbers()
    }

    /// Returns the largest leader epoch that is not above `epoch`, with its end offset. Both are -1 if `epoch` is -1 or
    /// later than the leader's.
    pub fn epoch_end_offset(
        &self,
        id: TopicIdPartition,
        current_leader_epoch: LeaderEpoch,
        epoch: LeaderEpoch,
    ) -> Result<EpochEnd, PartitionError> {
        self.partition_map.required(id)?.offset_for_leader_epoch(current_leader_epoch, epoch)
    }

    /// Returns the producers in a replica's producer state, whether or not it is the leader.
    pub fn active_producers(&self, id: TopicIdPartition) -> Result<Vec<ActiveProducer>, PartitionError> {
        self.partition_map.required(id)?.active_producers()
    }

    /// Returns the time by which old data expires. It stays behind the wall clock for a while after that has jumped far
    /// ahead.
    pub fn deletion_time(&self) -> Timestamp {
        self.partition_map.deletion_time()
    }

    /// Returns the leaders to which this broker's fetchers have just lost their connections.
    pub fn lost_leaders(&self) -> &LostLeaders {
        &self.lost_leaders
    }

    /// Returns true if any log is still being opened.
    pub fn is_opening(&self) -> bool {
        self.partition_map.all().iter().any(|partition| partition.is_opening())
    }

    /// Returns the number of partitions that this broker leads.
    pub fn leader_count(&self) -> usize {
        self.partition_map.leader_count()
    }
}

// ---- damage ----

impl ReplicaManager {
    /// Reports a read error in the records from `offset` on. This schedules a check of their segment, which marks it if
    /// it is damaged.
    pub fn suspect(&self, id: TopicIdPartition, offset: Offset) {
        if let Some(partition) = self.partition_map.get(id) {
            partition.suspect(offset);
        }
    }

    /// Subscribes to the replicas that are marked as damaged and await repair, including those marked before the last
    /// restart.
    pub fn marked_replicas(&self) -> watch::Receiver<BTreeMap<TopicIdPartition, MarkedReplica>> {
        self.repairs.marked()
    }

    /// Subscribes to the integrity checks of the replicas that a reassignment keeps while it removes others.
    pub fn last_replicas(&self) -> watch::Receiver<BTreeMap<TopicIdPartition, LastReplicaCheck>> {
        self.repairs.last_replicas()
    }

    /// Describes the progress of the background scrub in each online log directory.
    pub fn describe_scrubs(&self) -> Vec<ScrubDescription> {
        self.repairs.describe_scrubs()
    }

    /// Checks the segment that contains `from` now, unthrottled, and marks any damage. If `reads_disk` is true, it
    /// bypasses the page cache.
    pub async fn check_replica(
        &self,
        id: TopicIdPartition,
        from: Offset,
        reads_disk: bool,
    ) -> Result<CheckedSegment, ErrorCode> {
        self.repairs.check_replica(id, from, reads_disk).await
    }

    /// Responds to a Fetch that [`repair_query_sender`](crate::repair_query_sender) has identified as a repair query.
    /// The caller must have authorised it.
    pub fn answer_repair_query(&self, request: FetchRequest) -> impl Future<Output = FetchResponse> + Send + use<> {
        self.repairs.clone().answer(request)
    }
}

// ---- log directories ----

impl ReplicaManager {
    /// Starts moving each partition's log to the given directory. For a partition that this broker does not have yet,
    /// it remembers the directory and returns an error. The results are in the order of the targets. Blocks, so call it
    /// on the blocking pool.
    pub fn alter_log_dirs(
        &self,
        targets: Vec<(TopicPartition, std::path::PathBuf)>,
    ) -> Vec<Result<(), PartitionError>> {
        self.moves.alter_log_dirs(targets)
    }

    /// Subscribes to the number of log directory failures.
    pub fn directory_failures(&self) -> watch::Receiver<u64> {
        self.disks.failures()
    }

    /// Subscribes to the online log directories that reject client writes because they are full.
    pub fn full_directories(&self) -> watch::Receiver<Vec<Uuid>> {
        self.disks.full()
    }

    /// Returns the number of files that the logs would keep open if all partitions were in use.
    pub fn files_wanted(&self) -> usize {
        /// The active segment and its two indexes.
        const FILES_PER_LOG: usize = 3;
        let allowed = self.dirs.open_files().map_or(0, |files| files.count_max());
        allowed.min(FILES_PER_LOG * self.partition_map.all().len())
    }

    /// Waits until no log directory is usable, and returns the failure of the first failed directory in the list.
    pub async fn failed(&self) -> String {
        self.disks.all_failed().await
    }
}
