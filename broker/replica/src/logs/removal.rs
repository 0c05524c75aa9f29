//! Takes the logs of partitions that are gone out of their places. The core's `log_fate` decides for each, at the moment of its
//! rename: the log is erased, handed to `kept_logs`, or set aside. No caller can ask for an erasure.
//!
//! A partition's directory has its topic's name, and a new topic may have the same one. A name is taken until the last log
//! that had it is out of its place. The partition that wants the name next waits here for as long as that takes, and is then
//! handed to the opener.

use std::collections::{BTreeMap, HashMap};
use std::ops::Range;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use futures::StreamExt;
use odradek_broker_core::log_fate::{self, LogFate, LogReach};
use odradek_broker_core::stray_fate;
use odradek_broker_storage::{DeferredDelete, LoadRequest, Log, LogDirs};
use odradek_common::time::Instant;
use odradek_common::{Offset, TopicId, TopicIdPartition, TopicPartition, Uuid};
use odradek_metadata::Image;
use odradek_node::world::{BoxFuture, DiskWork, Lane};
use odradek_node::{Backoff, World};
use parking_lot::Mutex;
use tokio::sync::mpsc;

use super::found_logs::FoundLogs;
use super::kept_logs::KeptLogs;
use crate::partition::{Partition, log_reach};
use crate::registry::PartitionRegistry;

/// The object store, as far as the removal of a log needs it.
pub trait UploadedRecords: Send + Sync {
    /// Whether the store has just shown all uploaded records among these offsets.
    fn has_uploaded(self: Arc<Self>, id: TopicIdPartition, offsets: Range<Offset>) -> BoxFuture<bool>;
}

/// Moved logs whose objects are read at the same time.
const STORE_CHECKS_AT_ONCE: usize = 32;
/// A check fails for a moment if the claim is not confirmed yet, or if the leader replaces the manifest.
const STORE_CHECK_TIMEOUT: Duration = Duration::from_secs(10);

/// Partitions whose names have become free.
pub type FreedPartitions = mpsc::UnboundedReceiver<Vec<Arc<Partition>>>;

pub struct LogDeletion {
    world: World,
    dirs: Arc<LogDirs>,
    registry: Arc<PartitionRegistry>,
    found: Arc<FoundLogs>,
    pub kept: Arc<KeptLogs>,
    /// Unset on a broker without a store.
    pub tier: OnceLock<Weak<dyn UploadedRecords>>,
    /// Names of partitions whose logs are on their way out. Bounded by the number of replicas.
    taken_names: Mutex<HashMap<LogName, TakenName>>,
    freed: mpsc::UnboundedSender<Vec<Arc<Partition>>>,
}

/// A departing log holds both of its names. A topic that is restored under another name has only the id in common with it.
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
struct TakenName {
    /// Logs that are still in their place, or are just being made there. Below zero for a moment: a partition that has waited
    /// here may find out that it is gone before its removal is counted.
    logs: i64,
    /// The partition that has the name now.
    next: Option<Arc<Partition>>,
}

/// The log of a partition that is gone.
pub struct DepartedLog {
    id: TopicIdPartition,
    name: TopicPartition,
    /// `None`: it could not be opened.
    log: Option<Box<Log>>,
    delete_delay_ms: i64,
    /// This broker has replayed the record that moved the replica away, and the new replicas have its committed records.
    has_seen_move: bool,
}

impl DepartedLog {
    fn offsets(&self) -> Range<Offset> {
        self.log.as_ref().map_or(Offset::ZERO..LogReach::UNKNOWN.end, |log| log.log_start()..log.log_end())
    }

    /// Where it is renamed. A log that was not opened is looked for in all directories.
    fn lane(&self) -> Lane {
        Lane { work: DiskWork::Open, disk: self.log.as_ref().map(|log| log.log_dir().id) }
    }
}

impl LogDeletion {
    /// The receiver is for the opener.
    pub fn new(
        world: World,
        dirs: Arc<LogDirs>,
        registry: Arc<PartitionRegistry>,
        found: Arc<FoundLogs>,
    ) -> (Self, FreedPartitions) {
        let (freed, receiver) = mpsc::unbounded_channel();
        let kept = Arc::new(KeptLogs::new(world.clone(), dirs.clone(), registry.local()));
        (
            Self { world, dirs, registry, found, kept, tier: OnceLock::new(), taken_names: Mutex::default(), freed },
            receiver,
        )
    }

    // ---- names ----

    /// Whether a log of this partition is on its way out.
    pub fn is_departing(&self, id: TopicIdPartition) -> bool {
        self.taken_names.lock().contains_key(&LogName::Id(id))
    }

    /// Whether any log is on its way out.
    pub fn has_departures(&self) -> bool {
        !self.taken_names.lock().is_empty()
    }

    /// Whether the partition's name is taken: then it waits here, unless it is gone itself.
    pub fn hold_back(&self, partition: &Arc<Partition>) -> bool {
        let mut names = self.taken_names.lock();
        let taken = LogName::both(&partition.name, partition.id).into_iter().find(|name| names.contains_key(name));
        match taken.and_then(|name| names.get_mut(&name)) {
            Some(name) if !partition.is_gone() => {
                name.next = Some(partition.clone());
                true
            }
            _ => false,
        }
    }

    /// A partition is gone, and its name taken until its log is out of its place. A partition that waits here has no log.
    pub fn take_name(&self, partition: &Partition) {
        let mut names = self.taken_names.lock();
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

    /// Runs `work`, which may take a log of this partition away. If the partition returns meanwhile, it waits for the result.
    pub fn while_departing<T>(&self, id: TopicIdPartition, work: impl FnOnce() -> T) -> T {
        self.count_logs([LogName::Id(id)], 1);
        let result = work();
        self.free_names([LogName::Id(id)]);
        result
    }

    /// Logs are out of their places.
    fn free_names(&self, gone: impl IntoIterator<Item = LogName>) {
        self.count_logs(gone, -1);
    }

    /// Partitions that have waited for the last log of a name are handed to the opener.
    fn count_logs(&self, of: impl IntoIterator<Item = LogName>, change: i64) {
        let mut names = self.taken_names.lock();
        let mut count = |of: LogName| {
            let name = names.entry(of.clone()).or_default();
            name.logs += change;
            if name.logs == 0 { names.remove(&of)?.next } else { None }
        };
        let freed: Vec<_> = of.into_iter().filter_map(&mut count).collect();
        if !freed.is_empty() {
            // An error: the broker stops, and opens nothing.
            let _ = self.freed.send(freed);
        }
    }

    /// The log of a partition that is gone. `log`: `None` if it is not open. There may be something in its place all the same.
    pub fn depart(&self, partition: &Partition, log: Option<Box<Log>>) -> DepartedLog {
        let id = partition.id;
        let delete_delay_ms = partition.log_config().file_delete_delay_ms;
        let reach = log.as_deref().map_or(LogReach::UNKNOWN, log_reach);
        let image = self.registry.image();
        let has_seen_move = partition.has_seen_move() && !log_fate::may_have_lost_records(id, reach, &image);
        let mut departed = DepartedLog { id, name: partition.name.clone(), log, delete_delay_ms, has_seen_move };
        // A store that the topic has given up is no other copy.
        departed.has_seen_move &= partition.is_tiered() || log_fate::uploaded(id, departed.offsets(), &image).is_none();
        if self.fate(&departed, &image) != LogFate::Erase {
            departed.log.iter().for_each(|log| self.found.add_departing(log));
        }
        departed
    }

    /// Takes the names of a log that the start has found, and whose topic was deleted while this broker was down.
    pub fn depart_found(&self, name: TopicPartition, topic_id: TopicId) -> DepartedLog {
        let id = TopicIdPartition { topic_id, partition: name.partition };
        self.count_logs(LogName::both(&name, id), 1);
        let log = self.found.take_open(&name, topic_id).map(Box::new);
        log.iter().for_each(|log| self.found.add_departing(log));
        DepartedLog { id, name, log, delete_delay_ms: 0, has_seen_move: false }
    }

    fn fate(&self, departed: &DepartedLog, image: &Image) -> LogFate {
        let has_seen_removal = departed.has_seen_move || self.kept.has_seen_removal(departed.id.topic_id, image);
        log_fate::decide(departed.id, self.registry.local(), image, has_seen_removal)
    }

    // ---- strays ----

    /// Keeps logs that no topic of this broker claims under other names. A partition that has one of theirs waits for that.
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

    /// Returns whether another attempt may succeed.
    pub fn set_aside(&self, stray: &LoadRequest) -> bool {
        self.set_aside_from(stray, stray_fate::continues_history(self.registry.local(), &self.registry.image()))
    }

    /// `is_of_this_history`: the log was written under the present metadata.
    fn set_aside_from(&self, stray: &LoadRequest, is_of_this_history: bool) -> bool {
        let image = self.registry.image();
        let name = &stray.location.partition;
        // A log under another name than its topic's is somebody's copy.
        let topic_id = stray.topic_id.filter(|id| is_of_this_history && image.topic_id(&name.topic) == Some(*id));
        let id = topic_id.map(|topic_id| TopicIdPartition { topic_id, partition: name.partition });
        let has_moved = id.is_some_and(|id| stray_fate::has_moved_away(id, self.registry.local(), &image));
        let Err(error) = self.dirs.set_aside_closed(stray, has_moved) else { return false };
        tracing::error!(
            event = "log.stray", partition = %stray.location.partition, %error,
            "a stray log cannot be set aside: move it out of its log directory"
        );
        stray.location.log_dir.failure().is_none() && stray.location.fs.exists(&stray.location.dir()).unwrap_or(true)
    }

    /// Returns the log if it is still in its place.
    fn set_departed_aside(&self, departed: DepartedLog) -> Result<Vec<DeferredDelete>, DepartedLog> {
        let mut left = self.found.closed_of(&departed.name, departed.id.topic_id);
        if left.is_empty() {
            // It was to be erased, by metadata that has been replaced since.
            left.extend(departed.log.iter().map(|log| log.request()));
        }
        left.retain(|request| self.set_aside_from(request, true));
        self.found.forget_closed(&departed.name, departed.id.topic_id);
        if left.is_empty() {
            return Ok(Vec::new());
        }
        left.into_iter().for_each(|request| self.found.add_closed(request));
        Err(departed)
    }

    // ---- deleted logs ----

    /// Moves deleted logs out of sight at once and removes them after `file.delete.delay.ms`. A log that cannot be moved (a full
    /// disk, a directory that people have locked) keeps its name, and is tried again.
    pub fn delete(self: &Arc<Self>, departed: Vec<DepartedLog>) {
        let image = self.registry.image();
        let (tiered, others): (Vec<_>, Vec<_>) = departed
            .into_iter()
            .partition(|log| log.has_seen_move && log_fate::uploaded(log.id, log.offsets(), &image).is_some());
        self.delete_now(others);
        if !tiered.is_empty() {
            self.delete_after_store_check(tiered);
        }
    }

    /// A moved log is set aside if the store lacks one of its uploaded records, or does not answer.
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
                // A broker that has ended leaves the rest to its next start.
                let Some(deletion) = deletion.upgrade() else { return };
                let named: Vec<_> = departed.into_iter().map(|log| (log, world.random_uuid())).collect();
                let (deferred, left_over) = world.on_lane(lane, move || deletion.rename(named)).await;
                world.spawn("log removal", remove_later(world.clone(), deferred));
                departed = left_over;
                if !departed.is_empty() {
                    world.back_off(&mut backoff).await;
                }
            }
        });
    }

    /// Returns the files that are to be removed later, and the logs that are still in their places.
    fn rename(&self, departed: Vec<(DepartedLog, Uuid)>) -> (Vec<DeferredDelete>, Vec<DepartedLog>) {
        let mut deferred = Vec::new();
        let mut left_over = Vec::new();
        let mut gone = Vec::new();
        let mut dirs = BTreeMap::new();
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
            // A failure takes the directory offline, and is logged there.
            let _ = self.dirs.sync_names(dir);
        }
        // All at once: logs that are opened next may need checkpoints written anew, one time for all of them.
        self.free_names(gone);
        self.kept.notify();
        (deferred, left_over)
    }

    /// Keeps the logs of topics that can be restored, or are restored by now. Returns the others, and those that cannot be kept,
    /// as on a full disk.
    fn keep_restorable(
        &self,
        departed: Vec<(DepartedLog, Uuid)>,
        gone: &mut Vec<LogName>,
        left_over: &mut Vec<DepartedLog>,
    ) -> Vec<(DepartedLog, Uuid)> {
        let image = self.registry.image();
        let mut others = Vec::new();
        let mut by_dir: BTreeMap<Uuid, Vec<(DepartedLog, Uuid, LoadRequest)>> = BTreeMap::new();
        for (log, unique) in departed {
            log.log.iter().for_each(|open| open.end_cleaning());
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
                    // The next start finds the log.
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
                self.found.forget_closed(&log.name, log.id.topic_id);
                gone.extend(LogName::both(&log.name, log.id));
            }
            // A failure takes the directory offline, and is logged there.
            let _ = self.dirs.sync_names(&dir);
            self.kept.add(kept.clone());
            self.kept.sync_later(dir, kept);
        }
        others
    }

    /// The closed log that is to be kept: of several, the one in the directory that the metadata names.
    fn request_to_keep(&self, departed: &DepartedLog, image: &Image) -> Option<LoadRequest> {
        let partition = image.existing_or_kept_topic(departed.id.topic_id)?.partition(departed.id.partition);
        let home = partition.and_then(|partition| partition.directory(self.registry.local()));
        let closed = self.found.closed_of(&departed.name, departed.id.topic_id);
        closed.into_iter().min_by_key(|request| Some(request.location.log_dir.id) != home)
    }

    /// Erases a log that is not kept, if this broker has seen its deletion or its move. Sets any other aside.
    fn rename_one(&self, departed: DepartedLog, unique: Uuid) -> Result<Vec<DeferredDelete>, DepartedLog> {
        if matches!(self.fate(&departed, &self.registry.image()), LogFate::Return | LogFate::SetAside) {
            return self.set_departed_aside(departed);
        }
        let DepartedLog { id, name, log, delete_delay_ms, has_seen_move } = departed;
        self.found.forget_closed(&name, id.topic_id);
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

/// Removes files that are out of sight after their delay. Meanwhile it does not hold the log directories.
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
        world.on_lane(DiskWork::Removal.on(dir), move || {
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
