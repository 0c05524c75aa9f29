//! Removes the logs of partitions that this broker no longer has. For each log, the core's `log_fate` decides at the
//! moment of the rename whether it is deleted, handed to `kept_logs`, or set aside as a stray. No caller can force a
//! deletion, but the log of a deleted topic that cannot be kept, as on a full disk, is deleted.
//!
//! A log is *departing* from the moment its partition leaves service until its directory has been renamed. A new topic
//! may need the same directory name, so the name stays reserved until then. A partition that needs a reserved name
//! waits here, and is then handed to the opener.

use std::collections::{BTreeMap, HashMap};
use std::ops::Range;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use futures::StreamExt;
use odradek_broker_core::log_fate::{self, LogExtent, LogFate};
use odradek_broker_core::reconcile::loss_of_tail;
use odradek_broker_core::stray_fate;
use odradek_broker_storage::{DeferredDelete, LoadRequest, Log, LogDirs};
use odradek_common::time::Instant;
use odradek_common::{Offset, TopicId, TopicIdPartition, TopicPartition, Uuid};
use odradek_metadata::Image;
use odradek_metadata::losses::{Loss, LossCopy};
use odradek_node::world::{BoxFuture, DiskWork, Lane};
use odradek_node::{Backoff, World};
use parking_lot::Mutex;
use tokio::sync::mpsc;

use super::found_logs::FoundLogs;
use super::kept_logs::KeptLogs;
use crate::partition::{Partition, log_reach};
use crate::partition_map::PartitionMap;

/// The view of the object store that log removal needs, to verify that another copy exists before it deletes a log.
pub trait UploadedRecords: Send + Sync {
    /// Returns true if the object store has just been verified to hold all uploaded records among these offsets.
    fn has_uploaded(self: Arc<Self>, id: TopicIdPartition, offsets: Range<Offset>) -> BoxFuture<bool>;
}

/// The number of reassigned logs that are verified against the object store concurrently.
const STORE_CHECKS_AT_ONCE: usize = 32;
/// How long a verification against the object store is retried. It can fail briefly while the store's claim is
/// unconfirmed, or while the leader replaces the manifest.
const STORE_CHECK_TIMEOUT: Duration = Duration::from_secs(10);

/// Receives the partitions that may now open their logs, because their directory names have become free.
pub type FreedPartitions = mpsc::UnboundedReceiver<Vec<Arc<Partition>>>;

/// Deletes, keeps or sets aside the logs of removed partitions, and reserves their names in the meantime.
pub struct LogRemover {
    world: World,
    dirs: Arc<LogDirs>,
    partition_map: Arc<PartitionMap>,
    found: Arc<FoundLogs>,
    pub kept: Arc<KeptLogs>,
    /// The object store, unset if the broker has none.
    pub tier: OnceLock<Weak<dyn UploadedRecords>>,
    /// The names that departing logs still occupy. The map is bounded by the number of replicas.
    reserved_names: Mutex<HashMap<LogName, NameReservation>>,
    freed: mpsc::UnboundedSender<Vec<Arc<Partition>>>,
}

/// A name that a departing log reserves. It reserves both kinds, because a topic that is restored under another name
/// shares only its ID with the old log.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum LogName {
    Directory(TopicPartition),
    Id(TopicIdPartition),
}

impl LogName {
    fn both(name: &TopicPartition, id: TopicIdPartition) -> [Self; 2] {
        [Self::Directory(name.clone()), Self::Id(id)]
    }

    fn of_stray(stray: &LoadRequest) -> [Self; 2] {
        let name = &stray.location.partition;
        Self::both(name, TopicIdPartition { topic_id: stray.topic_id.unwrap_or_default(), partition: name.partition })
    }
}

#[derive(Debug, Default)]
struct NameReservation {
    /// The number of logs that still occupy this name, or are just being created under it. It can briefly be negative,
    /// because a partition that has waited here may notice its removal before that is counted.
    logs: i64,
    /// The partition that is waiting to use the name.
    next: Option<Arc<Partition>>,
}

/// The log of a partition that has left service, before it is deleted, kept or set aside.
pub struct DepartedLog {
    id: TopicIdPartition,
    name: TopicPartition,
    /// The log, or `None` if it was not open.
    log: Option<Box<Log>>,
    delete_delay_ms: i64,
    /// True if a reassignment permits deleting the log: this broker has replayed the record that moved the replica
    /// away, and the new replicas have its committed records.
    has_seen_move: bool,
}

impl DepartedLog {
    fn offsets(&self) -> Range<Offset> {
        self.log.as_ref().map_or(Offset::ZERO..LogExtent::UNKNOWN.end, |log| log.log_start()..log.log_end())
    }

    /// Returns the lane of the blocking pool on which to rename the log. A log that is not open has no known disk, and
    /// is searched for in all directories.
    fn lane(&self) -> Lane {
        Lane { work: DiskWork::Open, disk: self.log.as_ref().map(|log| log.log_dir().id) }
    }
}

impl LogRemover {
    /// Also returns the channel on which the opener receives the partitions whose names have become free.
    pub fn new(
        world: World,
        dirs: Arc<LogDirs>,
        partition_map: Arc<PartitionMap>,
        found: Arc<FoundLogs>,
    ) -> (Self, FreedPartitions) {
        let (freed, receiver) = mpsc::unbounded_channel();
        let kept = Arc::new(KeptLogs::new(world.clone(), dirs.clone(), partition_map.local()));
        (
            Self {
                world,
                dirs,
                partition_map,
                found,
                kept,
                tier: OnceLock::new(),
                reserved_names: Mutex::default(),
                freed,
            },
            receiver,
        )
    }

    // ---- names ----

    /// Returns true if a log of this partition has left service, but has not been renamed yet.
    pub fn is_departing(&self, id: TopicIdPartition) -> bool {
        self.reserved_names.lock().contains_key(&LogName::Id(id))
    }

    /// Returns true if any log has left service, but has not been renamed yet.
    pub fn has_departures(&self) -> bool {
        !self.reserved_names.lock().is_empty()
    }

    /// Queues the partition if an old log still occupies its name, and returns true in that case. A partition that has
    /// itself been removed is never queued.
    pub fn wait_if_name_reserved(&self, partition: &Arc<Partition>) -> bool {
        let mut names = self.reserved_names.lock();
        let taken = LogName::both(&partition.name, partition.id).into_iter().find(|name| names.contains_key(name));
        match taken.and_then(|name| names.get_mut(&name)) {
            Some(name) if !partition.is_gone() => {
                name.next = Some(partition.clone());
                true
            }
            _ => false,
        }
    }

    /// Reserves a removed partition's name until its log has been renamed. A partition that was still waiting for the
    /// name has no log, and is only dequeued.
    pub fn reserve_name(&self, partition: &Partition) {
        let mut names = self.reserved_names.lock();
        let both = LogName::both(&partition.name, partition.id);
        let is_waiting = both.iter().any(|name| {
            let next = names.get_mut(name).map(|taken| &mut taken.next);
            next.is_some_and(|next| next.take_if(|next| std::ptr::eq(&**next, partition)).is_some())
        });
        drop(names);
        if !is_waiting {
            self.count_logs(both, 1);
        }
    }

    /// Runs `work`, which may remove a log of this partition. If the partition is assigned to this broker again in the
    /// meantime, it waits for `work` to finish.
    pub fn while_departing<T>(&self, id: TopicIdPartition, work: impl FnOnce() -> T) -> T {
        self.count_logs([LogName::Id(id)], 1);
        let result = work();
        self.free_names([LogName::Id(id)]);
        result
    }

    /// Releases the names of logs that have been renamed.
    fn free_names(&self, gone: impl IntoIterator<Item = LogName>) {
        self.count_logs(gone, -1);
    }

    /// Adds `change` to each name's count of logs. When a count reaches zero, the partition that waits for that name is
    /// handed to the opener.
    fn count_logs(&self, of: impl IntoIterator<Item = LogName>, change: i64) {
        let mut names = self.reserved_names.lock();
        let mut count = |of: LogName| {
            let name = names.entry(of.clone()).or_default();
            name.logs += change;
            if name.logs == 0 { names.remove(&of)?.next } else { None }
        };
        let freed: Vec<_> = of.into_iter().filter_map(&mut count).collect();
        if !freed.is_empty() {
            // The send fails only during shutdown, when nothing needs to be opened.
            let _ = self.freed.send(freed);
        }
    }

    /// Prepares the removal of a partition's log, and determines whether a reassignment permits deleting it. `log` is
    /// `None` if it is not open, though its directory may still exist.
    pub fn depart(&self, partition: &Partition, log: Option<Box<Log>>) -> DepartedLog {
        let id = partition.id;
        let delete_delay_ms = partition.log_config().file_delete_delay_ms;
        let reach = log.as_deref().map_or(LogExtent::UNKNOWN, log_reach);

        let image = self.partition_map.image();
        let has_seen_move = partition.has_seen_move() && !log_fate::may_hold_lost_records(id, reach, &image);
        let mut departed = DepartedLog { id, name: partition.name.clone(), log, delete_delay_ms, has_seen_move };
        // Once tiered storage is disabled for the topic, the object store no longer counts as another copy.
        departed.has_seen_move &=
            partition.is_tiered() || log_fate::uploaded_offsets(id, departed.offsets(), &image).is_none();
        if self.fate(&departed, &image) != LogFate::Delete {
            departed.log.iter().for_each(|log| self.found.add_departing(log));
        }
        departed
    }

    /// Prepares the removal of a log that was found at startup, and whose topic was deleted, or restored under another
    /// name, while this broker was down. Reserves its names.
    pub fn depart_found(&self, name: TopicPartition, topic_id: TopicId) -> DepartedLog {
        let id = TopicIdPartition { topic_id, partition: name.partition };
        self.count_logs(LogName::both(&name, id), 1);
        let log = self.found.take_open(&name, topic_id).map(Box::new);
        log.iter().for_each(|log| self.found.add_departing(log));
        DepartedLog { id, name, log, delete_delay_ms: 0, has_seen_move: false }
    }

    fn fate(&self, departed: &DepartedLog, image: &Image) -> LogFate {
        let has_seen_removal = departed.has_seen_move || self.kept.has_seen_removal(departed.id.topic_id, image);
        log_fate::decide(departed.id, self.partition_map.local(), image, has_seen_removal)
    }

    // ---- strays ----

    /// Renames logs that belong to none of this broker's partitions, and keeps them as strays. A partition that needs
    /// one of their names waits for the rename.
    pub fn set_aside_all(self: &Arc<Self>, strays: Vec<LoadRequest>) {
        let mut by_dir: BTreeMap<Uuid, Vec<LoadRequest>> = BTreeMap::new();
        for stray in strays {
            self.count_logs(LogName::of_stray(&stray), 1);
            by_dir.entry(stray.location.log_dir.id).or_default().push(stray);
        }
        for (dir, strays) in by_dir {
            let own = self.clone();
            let set_aside = move || {
                for stray in &strays {
                    own.set_aside(stray);
                }
                own.free_names(strays.iter().flat_map(LogName::of_stray));
            };
            self.world.disk.execute(DiskWork::Open.on(dir), Box::new(set_aside));
        }
    }

    /// Sets a log aside as a stray. Returns true if that has failed and a retry may succeed.
    pub fn set_aside(&self, stray: &LoadRequest) -> bool {
        self.set_aside_from(
            stray,
            stray_fate::continues_history(self.partition_map.local(), &self.partition_map.image()),
        )
    }

    /// Like [`Self::set_aside`]. `is_of_this_history` is true if the log was written under the current metadata
    /// history. Only such a stray can expire later.
    fn set_aside_from(&self, stray: &LoadRequest, is_of_this_history: bool) -> bool {
        let image = self.partition_map.image();
        let name = &stray.location.partition;
        // A log whose directory name does not match its topic is a manual copy, and does not count as reassigned.
        let topic_id = stray.topic_id.filter(|id| is_of_this_history && image.topic_id(&name.topic) == Some(*id));
        let id = topic_id.map(|topic_id| TopicIdPartition { topic_id, partition: name.partition });
        let has_moved = id.is_some_and(|id| stray_fate::has_moved_away(id, self.partition_map.local(), &image));

        // A replica that was reassigned while its broker was stopped never compares its log with the new leader's.
        // The loss has no end offset, which marks it as possible: a follower may have had the records.
        let possible_loss = id.filter(|_| has_moved).and_then(|id| {
            let (offsets, epoch) = stray.uncommitted_acknowledged()?;
            Some(Loss { to: None, ..loss_of_tail(id, offsets, epoch) })
        });

        let error = match self.dirs.set_aside_closed(stray, has_moved) {
            Ok(path) => {
                if let Some((mut loss, path)) = possible_loss.zip(path) {
                    let broker_id = self.partition_map.local().0;
                    loss.copies.push(LossCopy { broker_id, path: path.display().to_string() });
                    self.partition_map.losses.add(loss);
                }
                return false;
            }
            Err(error) => error,
        };
        tracing::error!(
            event = "log.stray", partition = %stray.location.partition, %error,
            "a stray log cannot be set aside: move it out of its log directory"
        );
        stray.location.log_dir.failure().is_none() && stray.location.fs.exists(&stray.location.dir()).unwrap_or(true)
    }

    /// Sets a departed log aside. Returns it as the error if it could not be renamed, so that it is retried.
    fn set_departed_aside(&self, departed: DepartedLog) -> Result<Vec<DeferredDelete>, DepartedLog> {
        let mut left = self.found.closed_of(&departed.name, departed.id.topic_id);
        if left.is_empty() {
            // The log is not listed, because the metadata at the time of its departure called for deleting it.
            left.extend(departed.log.iter().map(|log| log.reopen_request()));
        }
        left.retain(|request| self.set_aside_from(request, true));
        self.found.remove_closed_of(&departed.name, departed.id.topic_id);
        if left.is_empty() {
            return Ok(Vec::new());
        }
        left.into_iter().for_each(|request| self.found.add_closed(request));
        Err(departed)
    }

    // ---- deletion ----

    /// Deletes, keeps or sets aside each log, as its fate requires. A deleted log is renamed in the background, and its
    /// files are removed by [`remove_later`]. If the rename of an open log fails while its directory stays online, as
    /// on a full disk, the log keeps its name and is retried.
    pub fn delete(self: &Arc<Self>, departed: Vec<DepartedLog>) {
        let image = self.partition_map.image();
        let (tiered, others): (Vec<_>, Vec<_>) = departed
            .into_iter()
            .partition(|log| log.has_seen_move && log_fate::uploaded_offsets(log.id, log.offsets(), &image).is_some());
        self.delete_now(others);
        if !tiered.is_empty() {
            self.delete_after_store_check(tiered);
        }
    }

    /// Deletes reassigned logs after verifying that the object store has their uploaded records. If it lacks any or
    /// does not respond, the log is set aside instead, because it may be their last copy.
    fn delete_after_store_check(self: &Arc<Self>, moved: Vec<DepartedLog>) {
        let deletion = Arc::downgrade(self);
        let tier = self.tier.get().cloned();
        let world = self.world.clone();
        self.world.spawn("store checks of moved logs", async move {
            let deadline = world.instant() + STORE_CHECK_TIMEOUT;
            let checks = futures::stream::iter(moved).map(|log| check_store(&world, &tier, log, deadline));
            let mut checked = checks.buffer_unordered(STORE_CHECKS_AT_ONCE).ready_chunks(STORE_CHECKS_AT_ONCE);
            while let Some(logs) = checked.next().await
                && let Some(deletion) = deletion.upgrade()
            {
                for kept in logs.iter().filter(|log| !log.has_seen_move) {
                    kept.log.iter().for_each(|log| deletion.found.add_departing(log));
                }
                deletion.delete_now(logs);
            }
        });
    }

    fn delete_now(self: &Arc<Self>, departed: Vec<DepartedLog>) {
        let mut by_lane: BTreeMap<_, Vec<DepartedLog>> = BTreeMap::new();
        for log in departed {
            by_lane.entry(log.lane()).or_default().push(log);
        }
        for (lane, departed) in by_lane {
            self.delete_in(lane, departed);
        }
    }

    fn delete_in(self: &Arc<Self>, lane: Lane, mut departed: Vec<DepartedLog>) {
        let world = self.world.clone();
        let deletion = Arc::downgrade(self);
        self.world.spawn("log deletion", async move {
            let mut backoff = Backoff::RESOURCE;
            while !departed.is_empty() {
                // If the broker has shut down, its next startup handles the remaining logs.
                let Some(deletion) = deletion.upgrade() else { return };
                let named: Vec<_> = departed.into_iter().map(|log| (log, world.random_uuid())).collect();
                let (deferred, left_over) = world.spawn_blocking_on(lane, move || deletion.rename(named)).await;
                world.spawn("log removal", remove_later(world.clone(), deferred));
                departed = left_over;
                if !departed.is_empty() {
                    world.back_off(&mut backoff).await;
                }
            }
        });
    }

    /// Renames the logs. Returns the directories to delete later, and the logs that could not be renamed.
    fn rename(&self, departed: Vec<(DepartedLog, Uuid)>) -> (Vec<DeferredDelete>, Vec<DepartedLog>) {
        let mut deferred = Vec::new();
        let mut left_over = Vec::new();
        let mut gone = Vec::new();
        let mut dirs = BTreeMap::new();

        let open = || departed.iter().filter_map(|(log, _)| log.log.as_deref());
        open().for_each(Log::end_cleaning);
        for dir in self.dirs.online() {
            // This is faster than one log at a time. After a failure, each rename tries again and reports it.
            let _ = dir.leave_journal(open().map(Log::dir));
        }

        let departed = self.keep_restorable(departed, &mut gone, &mut left_over);
        for (log, unique) in departed {
            let names = LogName::both(&log.name, log.id);
            match self.rename_one(log, unique) {
                Ok(renamed) => {
                    for deletion in renamed {
                        dirs.insert(deletion.log_dir().id, deletion.log_dir().clone());
                        self.dirs.on_deleted(deletion.log_dir());
                        deferred.push(deletion);
                    }
                    gone.extend(names);
                }
                Err(log) => left_over.push(log),
            }
        }

        for dir in dirs.values() {
            // A failure takes the log directory offline, and is logged there.
            let _ = self.dirs.sync_names(dir);
        }

        // Release the names together, so that the logs that are opened next can share one rewrite of the checkpoints.
        self.free_names(gone);
        self.kept.notify();
        (deferred, left_over)
    }

    /// Keeps the logs of topics that can still be restored, or already have been. Returns the other logs, including
    /// those that cannot be kept, as on a full disk. Freed names are added to `gone`, and logs to retry to `left_over`.
    fn keep_restorable(
        &self,
        departed: Vec<(DepartedLog, Uuid)>,
        gone: &mut Vec<LogName>,
        left_over: &mut Vec<DepartedLog>,
    ) -> Vec<(DepartedLog, Uuid)> {
        let image = self.partition_map.image();
        let mut others = Vec::new();
        let mut by_dir: BTreeMap<Uuid, Vec<(DepartedLog, Uuid, LoadRequest)>> = BTreeMap::new();
        for (log, unique) in departed {
            let is_kept = matches!(self.fate(&log, &image), LogFate::Keep | LogFate::Return);
            match is_kept.then(|| self.request_to_keep(&log, &image)).flatten() {
                Some(request) => by_dir.entry(request.location.log_dir.id).or_default().push((log, unique, request)),
                None => others.push((log, unique)),
            }
        }

        for logs in by_dir.into_values() {
            let Some(dir) = logs.first().map(|(.., request)| request.location.log_dir.clone()) else { continue };
            let requests: Vec<_> = logs.iter().map(|(log, _, request)| (log.id.topic_id, request)).collect();
            let results = self.dirs.keep(&dir, &requests);

            let mut kept = Vec::new();
            for ((log, unique, _), result) in logs.into_iter().zip(results) {
                match result {
                    Ok(one) => kept.push(one),
                    // The log directory is offline. The next startup will find the log.
                    Err(_) if dir.failure().is_some() => {}
                    Err(error) if error.lacks_descriptor => {
                        left_over.push(log);
                        continue;
                    }
                    Err(error) => {
                        tracing::warn!(
                            event = "topic.records_removed", partition = %log.name, %error,
                            "the log of a deleted topic cannot be kept"
                        );
                        others.push((log, unique));
                        continue;
                    }
                }
                self.found.remove_closed_of(&log.name, log.id.topic_id);
                gone.extend(LogName::both(&log.name, log.id));
            }

            // A failure takes the log directory offline, and is logged there.
            let _ = self.dirs.sync_names(&dir);
            self.kept.add(kept.clone());
            self.kept.sync_later(dir, kept);
        }
        others
    }

    /// Returns the closed log to keep. If several directories have one, the directory in the metadata is preferred.
    fn request_to_keep(&self, departed: &DepartedLog, image: &Image) -> Option<LoadRequest> {
        let partition = image.existing_or_kept_topic(departed.id.topic_id)?.partition(departed.id.partition);
        let home = partition.and_then(|partition| partition.directory(self.partition_map.local()));
        let closed = self.found.closed_of(&departed.name, departed.id.topic_id);
        closed.into_iter().min_by_key(|request| Some(request.location.log_dir.id) != home)
    }

    /// Renames a log for deletion if this broker has seen its topic's deletion or its reassignment, and otherwise sets
    /// it aside. Returns it as the error if it must be retried.
    fn rename_one(&self, mut departed: DepartedLog, unique: Uuid) -> Result<Vec<DeferredDelete>, DepartedLog> {
        // The new replicas have not copied the files with records that were given up.
        departed.has_seen_move = departed.has_seen_move && !self.dirs.may_have_lost_files(&departed.name);
        if matches!(self.fate(&departed, &self.partition_map.image()), LogFate::Return | LogFate::SetAside) {
            return self.set_departed_aside(departed);
        }

        let DepartedLog { id, name, log, delete_delay_ms, has_seen_move } = departed;
        self.found.remove_closed_of(&name, id.topic_id);
        let Some(log) = log else {
            return Ok(self.dirs.delete_unopened(&name, id.topic_id, unique, delete_delay_ms));
        };

        match log.delete_unsynced(unique) {
            Ok(deletion) => {
                tracing::info!(event = "log.deleted", partition = %name, "a replica's log is deleted");
                Ok(vec![deletion])
            }
            Err((log, error)) if log.log_dir().failure().is_some() => {
                tracing::error!(
                    event = "log.not_deleted", partition = %name, %error,
                    "a log cannot be deleted: it is handled at the next start"
                );
                Ok(Vec::new())
            }
            Err((log, error)) => {
                tracing::error!(
                    event = "log.not_deleted", partition = %name, %error,
                    "a log cannot be deleted now: it is tried again"
                );
                Err(DepartedLog { id, name, log: Some(log), delete_delay_ms, has_seen_move })
            }
        }
    }
}

/// Verifies that the object store has a reassigned log's uploaded records, retrying until `deadline`. If not, clears
/// `has_seen_move`, so that the log is set aside instead of deleted.
async fn check_store(
    world: &World,
    tier: &Option<Weak<dyn UploadedRecords>>,
    mut moved: DepartedLog,
    deadline: Instant,
) -> DepartedLog {
    let mut backoff = Backoff::PEER;
    loop {
        moved.has_seen_move = match tier.as_ref().and_then(Weak::upgrade) {
            Some(tier) => tier.has_uploaded(moved.id, moved.offsets()).await,
            None => false,
        };
        if moved.has_seen_move || world.instant() >= deadline {
            break;
        }
        world.back_off(&mut backoff).await;
    }

    if !moved.has_seen_move {
        tracing::warn!(
            event = "log.stray", partition = %moved.name,
            "the log of a moved replica is set aside, because the store has not shown all its uploaded records"
        );
    }
    moved
}

/// Deletes renamed files after the longest of their delays, which is usually `file.delete.delay.ms`. It does not keep
/// the log directories locked while it waits.
pub async fn remove_later(world: World, deferred: Vec<DeferredDelete>) {
    if deferred.is_empty() {
        return;
    }
    let delay = deferred.iter().map(|deferred| deferred.delay_ms).max().unwrap_or(0);
    world.sleep(Duration::from_millis(u64::try_from(delay).unwrap_or(0))).await;

    let mut by_dir: BTreeMap<Uuid, Vec<DeferredDelete>> = BTreeMap::new();
    for deferred in deferred {
        by_dir.entry(deferred.log_dir().id).or_default().push(deferred);
    }
    let removals = by_dir.into_iter().map(|(dir, deferred)| {
        world.spawn_blocking_on(DiskWork::Removal.on(dir), move || {
            for deferred in deferred {
                if let Err(error) = deferred.run() {
                    tracing::error!(
                        event = "log.not_deleted", %error,
                        "the files of a deleted log or segment stay behind"
                    );
                }
            }
        })
    });
    futures::future::join_all(removals).await;
}
