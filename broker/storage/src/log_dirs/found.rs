//! Lists what the log directories contain at startup: partitions, future replicas, deleted logs and unknown entries.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use odradek_common::fs::Fs;
use odradek_common::meta_properties::CONTROLLER_SUBDIR;
use odradek_common::{Offset, TopicId, TopicPartition, Uuid, time::Timestamp};

use super::{LogDirs, OpenedDir, parse_kept};
use crate::checkpoints::{self, CLEANED_TO, HIGH_WATERMARKS, LOG_STARTS, RECOVERY_POINTS};
use crate::config::{LogConfig, ProducerStateConfig};
use crate::descriptors::waiting_for_descriptors;
use crate::error::LogError;
use crate::log::{DeferredDelete, LoadRequest, Log, LogLocation, departure, moving};
use crate::log_dir::LogDir;
use crate::names::{DELETE_SUFFIX, KAFKAS_METADATA_DIR, STRAY_SUFFIX, parse_future, parse_partition};
use crate::recovery::Recovery;

/// Content of a directory's checkpoint files.
#[derive(Debug, Default)]
struct DirCheckpoints {
    recovery_points: BTreeMap<TopicPartition, Offset>,
    high_watermarks: BTreeMap<TopicPartition, Offset>,
    log_starts: BTreeMap<TopicPartition, Offset>,
    cleaned_to: BTreeMap<TopicPartition, Offset>,
}

impl DirCheckpoints {
    fn read(fs: &dyn Fs, dir: &Path) -> io::Result<Self> {
        let read = |name: &str| match checkpoints::read_offsets(fs, &dir.join(name)) {
            Err(error) if error.kind() == io::ErrorKind::InvalidData => {
                let copy = checkpoints::read_copy(fs, &dir.join(name))?;
                let outcome = if copy.is_empty() { "continuing without it" } else { "using its copy" };
                tracing::error!(event = "disk.checkpoint_damaged", "{error}; {outcome}");
                Ok(copy)
            }
            result => result,
        };
        Ok(Self {
            recovery_points: read(RECOVERY_POINTS)?,
            high_watermarks: read(HIGH_WATERMARKS)?,
            log_starts: read(LOG_STARTS)?,
            cleaned_to: read(CLEANED_TO)?,
        })
    }

    /// Returns true if the checkpoints know the partition. Checking the high watermarks is enough, because every log
    /// has one.
    fn has(&self, partition: &TopicPartition) -> bool {
        self.high_watermarks.contains_key(partition)
    }

    fn apply(&self, request: &mut LoadRequest) {
        let partition = &request.location.partition;
        let offset = |map: &BTreeMap<TopicPartition, Offset>| map.get(partition).copied().unwrap_or_default();
        request.recovery.recovery_point = offset(&self.recovery_points);
        request.recovery.log_start = offset(&self.log_starts);
        request.recovery.is_start_stored = self.log_starts.contains_key(partition);
        request.recovery.cleaned_to = self.cleaned_to.get(partition).copied();
        request.high_watermark = offset(&self.high_watermarks);
    }
}

/// The partition directories found at startup, before their topic IDs are read.
#[derive(Debug, Default)]
pub struct PartitionListing {
    /// One request per partition directory. Those of one log directory are adjacent, and callers must keep the order.
    pub requests: Vec<LoadRequest>,
    checkpoints: BTreeMap<Uuid, DirCheckpoints>,
}

impl LoadRequest {
    /// Reads the topic ID of a listed partition, unless its summary provides it. An error sets `fault`, and may take
    /// the log directory offline if it is not limited to this partition.
    pub fn read_topic_id(&mut self) {
        let LogLocation { fs, log_dir, .. } = &self.location;
        if self.summary.is_some() || self.fault.is_some() || log_dir.failure().is_some() {
            return;
        }
        let path = self.location.dir();
        match checkpoints::read_topic_id(&**fs, &path) {
            Ok(topic_id) => self.topic_id = topic_id,
            Err(error) => {
                if !is_of_one_partition(&error) {
                    log_dir.fail("listing", log_dir.path.clone(), &error);
                }
                self.fault =
                    Some(format!("{} cannot be read ({error}): repair it, and it will be opened", path.display()));
            }
        }
    }
}

/// The directory of a future replica: the unfinished copy of a log that is moving between log directories.
#[derive(Clone, Debug)]
pub struct FutureLog {
    pub dir: Arc<LogDir>,
    pub path: PathBuf,
    /// The partition according to the directory's name, in which Kafka may have shortened a very long topic name.
    pub partition: TopicPartition,
}

/// Result of opening all partitions.
#[derive(Debug, Default)]
pub struct LoadReport {
    pub logs: Vec<Log>,
    /// Partitions that could not be opened.
    pub failed: Vec<(TopicPartition, LogError)>,
}

impl LogDirs {
    /// Lists the partitions in all online directories. A partition that exists in several is listed once for each,
    /// except for symbolic links to the same log and the old copy of an interrupted move. A corrupt checkpoint file is
    /// ignored, which can cause a scan of all records but loses none.
    pub fn partitions(&self) -> Vec<LoadRequest> {
        let mut listing = self.list_partitions();
        listing.requests.iter_mut().for_each(LoadRequest::read_topic_id);
        self.resolve_partitions(listing)
    }

    /// Lists the partition directories, as the first step of [`LogDirs::partitions`]. The second step,
    /// [`LoadRequest::read_topic_id`], may run on several threads.
    pub fn list_partitions(&self) -> PartitionListing {
        let mut listing = PartitionListing::default();
        for entry in &self.opened {
            // A listing that failed without taking the directory offline would pass for an empty one.
            match waiting_for_descriptors(|| self.partitions_of(entry)) {
                Ok((found, of_dir)) => {
                    entry.logs.store(found.len(), Ordering::Relaxed);
                    listing.requests.extend(found);
                    listing.checkpoints.insert(entry.dir.id, of_dir);
                }
                Err(error) => drop(entry.dir.fail("listing", entry.dir.path.clone(), &error)),
            }
        }
        listing
    }

    /// Resolves interrupted and manual moves between directories, as the last step of [`LogDirs::partitions`].
    pub fn resolve_partitions(&self, listing: PartitionListing) -> Vec<LoadRequest> {
        let PartitionListing { mut requests, mut checkpoints } = listing;
        requests.retain(|request| request.location.log_dir.failure().is_none());
        let online = self.opened.iter().filter(|entry| entry.dir.failure().is_none());
        let checkpoints = Vec::from_iter(online.filter_map(|entry| Some((entry, checkpoints.remove(&entry.dir.id)?))));
        let mut requests = self.finish_moves(requests);
        requests.iter_mut().for_each(|request| handle_manual_move(request, &checkpoints));
        requests
    }

    /// Completes moves between log directories that a crash has interrupted, leaving the partition in both. The new log
    /// has a `moved-from` file, and the old one is deleted or set aside. Without that file both are kept, and the
    /// cluster metadata decides.
    fn finish_moves(&self, requests: Vec<LoadRequest>) -> Vec<LoadRequest> {
        let mut kept: Vec<LoadRequest> = Vec::with_capacity(requests.len());
        let mut places: BTreeMap<TopicPartition, usize> = BTreeMap::new();
        let moved_from = |request: &LoadRequest| moving::read_moved_from(&*self.fs, &request.location.dir());

        for request in requests {
            let Some(other) = places.get(&request.location.partition).and_then(|index| kept.get_mut(*index)) else {
                places.insert(request.location.partition.clone(), kept.len());
                kept.push(request);
                continue;
            };

            if self.is_same(other, &request) {
                // One path is a symbolic link to the other, so there is only one log. Its real path is preferred.
                if self.is_real(&request) {
                    *other = request;
                }
                continue;
            }

            let is_newer = moved_from(&request) == Some(other.location.log_dir.id);
            if !is_newer && moved_from(&*other) != Some(request.location.log_dir.id) {
                kept.push(request);
                continue;
            }

            let old = if is_newer { std::mem::replace(other, request) } else { request };
            let path = old.location.dir();
            let dir = &old.location.log_dir;
            // If this fails, the old copy stays. Once `moved-from` is removed, the next start keeps both copies, and
            // the cluster metadata decides.
            if departure::may_have_lost_files(&*self.fs, &path) {
                let _ = self.set_aside(dir, &old.location.partition, old.topic_id.unwrap_or_default());
            } else {
                tracing::info!(
                    event = "log.leftover_removed",
                    "{} was moved to another log directory, and is removed",
                    path.display()
                );
                let _ = departure::retire(&*self.fs, dir, &old.location.partition);
            }
            self.count(dir, -1);
        }

        // A log that is opened from its summary removes its `moved-from` file later, when its files are checked.
        for request in kept.iter().filter(|request| request.summary.is_none()) {
            moving::remove_moved_from(&*self.fs, &request.location);
        }
        kept
    }

    fn is_same(&self, one: &LoadRequest, other: &LoadRequest) -> bool {
        let real = |request: &LoadRequest| self.fs.real_path(&request.location.dir()).ok();
        real(one).is_some_and(|path| Some(path) == real(other))
    }

    /// Returns true if the partition's directory is not a symbolic link.
    fn is_real(&self, request: &LoadRequest) -> bool {
        let dir = request.location.dir();
        let LogLocation { log_dir, partition, .. } = &request.location;
        let parent = self.fs.real_path(&log_dir.path);
        parent.is_ok_and(|parent| self.fs.real_path(&dir).is_ok_and(|path| path == parent.join(partition.to_string())))
    }

    /// Lists the future replicas that the previous process left unfinished.
    pub fn future_logs(&self) -> Vec<FutureLog> {
        let found = self.other_dirs(parse_future);
        found.map(|(dir, path, partition)| FutureLog { dir, path, partition }).collect()
    }

    /// Returns jobs that remove the deleted logs whose files still exist. They may take minutes, so run them in the
    /// background.
    pub fn deleted_logs(&self) -> Vec<DeferredDelete> {
        let found = self.other_dirs(|name| is_deleted(name).then_some(()));
        found.map(|(dir, path, ())| DeferredDelete::of_dir(self.fs.clone(), dir, path)).collect()
    }

    /// Lists the subdirectories of all online log directories whose names `parsed` accepts.
    pub(super) fn other_dirs<T>(
        &self,
        parsed: impl Fn(&str) -> Option<T>,
    ) -> impl Iterator<Item = (Arc<LogDir>, PathBuf, T)> {
        let entries = self.online().flat_map(|dir| {
            let listed = dir.guard("listing", || dir.path.clone(), self.fs.read_dir(&dir.path));
            listed.unwrap_or_default().into_iter().map(move |entry| (dir, entry))
        });
        entries
            .filter(|(_, entry)| entry.is_dir)
            .filter_map(move |(dir, entry)| Some((dir.clone(), dir.path.join(&entry.name), parsed(&entry.name)?)))
    }

    fn partitions_of(&self, opened: &OpenedDir) -> io::Result<(Vec<LoadRequest>, DirCheckpoints)> {
        let dir = &opened.dir.path;
        let checkpoints = DirCheckpoints::read(&*self.fs, dir)?;
        let mut summaries = std::mem::take(&mut *opened.summaries.lock());

        let mut requests = Vec::new();
        for entry in self.fs.read_dir(dir)? {
            let path = dir.join(&entry.name);
            if !entry.is_dir {
                requests.extend(self.handle_non_directory(opened, &entry.name)?);
                continue;
            }

            let is_of_deleted = is_deleted(&entry.name) || parse_kept(&entry.name).is_some();
            if is_of_deleted || parse_future(&entry.name).is_some() || entry.name == KAFKAS_METADATA_DIR {
                continue;
            }
            if entry.name.ends_with(STRAY_SUFFIX) {
                tracing::warn!(event = "log.stray", "leaving {} alone", path.display());
                continue;
            }

            let Some(partition) = parse_partition(&entry.name) else {
                if !entry.name.starts_with('.') && !matches!(entry.name.as_str(), "lost+found" | CONTROLLER_SUBDIR) {
                    tracing::warn!(
                        event = "log.stray",
                        "{} is not a partition's directory: leaving it alone",
                        path.display()
                    );
                }
                continue;
            };

            if let Some(summary) = summaries.remove(entry.name.as_bytes()) {
                let request = self.request(opened, partition, summary.topic_id(), None);
                requests.push(LoadRequest { summary: Some(summary), ..request });
                continue;
            }
            requests.push(self.request(opened, partition, None, None));
        }

        requests.iter_mut().for_each(|request| checkpoints.apply(request));
        Ok((requests, checkpoints))
    }

    fn request(
        &self,
        opened: &OpenedDir,
        partition: TopicPartition,
        topic_id: Option<TopicId>,
        fault: Option<String>,
    ) -> LoadRequest {
        let recovery = Recovery { clean: opened.clean, ..Recovery::NEW };
        let location = LogLocation { fs: self.fs.clone(), log_dir: opened.dir.clone(), partition };
        let high_watermark = Offset::ZERO;
        let log_end = Offset::ZERO;
        LoadRequest { topic_id, recovery, high_watermark, log_end, location, fault, summary: None }
    }

    /// Handles an entry that has a partition's name but is not a directory. A dangling link may point to an unmounted
    /// disk, so it counts as an inaccessible log. A regular file is renamed to `-stray`.
    fn handle_non_directory(&self, opened: &OpenedDir, name: &str) -> io::Result<Option<LoadRequest>> {
        let Some(partition) = parse_partition(name) else { return Ok(None) };
        let path = opened.dir.path.join(name);
        if !self.fs.exists(&path)? {
            let fault =
                format!("{} is a link to a directory that is missing: mount it, and it will be opened", path.display());
            return Ok(Some(self.request(opened, partition, None, Some(fault))));
        }
        let aside = opened.dir.path.join(format!("{name}.file{STRAY_SUFFIX}"));
        self.fs.rename(&path, &aside)?;
        tracing::error!(
            event = "log.stray",
            "{} is a file and not a partition directory: it is kept as {}",
            path.display(),
            aside.display()
        );
        Ok(None)
    }

    /// Opens and recovers a partition's log.
    ///
    /// Once all logs are open, write the recovery points before the first append. Recovery may have truncated a log
    /// below its checkpointed recovery point, and recovery after a later crash would take the new records there for
    /// durable.
    pub fn load(
        request: LoadRequest,
        topic_id: TopicId,
        config: Arc<LogConfig>,
        producers: ProducerStateConfig,
        now: Timestamp,
    ) -> Result<Log, LogError> {
        let LoadRequest { location, recovery, .. } = request;
        let recovery = Recovery { committed: request.high_watermark, ..recovery };
        let found = request.topic_id.filter(|_| request.summary.is_none());
        let mut log = Log::open_in(location.dir(), location, topic_id, found, config, producers, recovery, now)?;
        log.set_high_watermark(request.high_watermark);
        Ok(log)
    }

    /// Opens all partitions sequentially, whereas the broker opens them in parallel. Directories without a topic ID and
    /// further logs of the same partition are skipped with a warning. Deleted logs are removed.
    pub fn load_all(
        &self,
        config: impl Fn(&TopicPartition, TopicId) -> Arc<LogConfig>,
        producers: ProducerStateConfig,
        now: Timestamp,
    ) -> LoadReport {
        let mut report = LoadReport::default();
        let mut seen = std::collections::BTreeSet::new();
        for request in self.partitions() {
            let partition = request.location.partition.clone();
            if !seen.insert(partition.clone()) {
                tracing::warn!(
                    event = "log.stray",
                    "{} is a second log of its partition: leaving it alone",
                    request.location.dir().display()
                );
                continue;
            }
            let Some(topic_id) = request.topic_id else {
                tracing::warn!(
                    event = "log.stray",
                    "{} has no topic id: leaving it alone",
                    request.location.dir().display()
                );
                continue;
            };
            match Self::load(request, topic_id, config(&partition, topic_id), producers, now) {
                Ok(log) => report.logs.push(log),
                Err(error) => report.failed.push((partition, error)),
            }
        }

        for deleted in self.deleted_logs() {
            if let Err(error) = deleted.run() {
                tracing::error!(event = "log.not_deleted", %error, "the files of a deleted log could not be removed");
            }
        }

        for dir in self.online() {
            let of_dir = report.logs.iter().filter(|log| log.log_dir().id == dir.id);
            // An error is ignored. Unless it is a lack of space or file descriptors, it takes the directory offline,
            // and appends then return it.
            let _ = self.write_recovered(dir, &of_dir.map(Log::checkpoint).collect::<Vec<_>>());
        }
        report
    }
}

/// Handles a log that an operator has moved to another log directory after a clean shutdown. Its offsets are taken from
/// the old directory's checkpoints, because deleted records would reappear without its log start offset. The copy may
/// be incomplete, so all its records are scanned.
fn handle_manual_move(request: &mut LoadRequest, checkpoints: &[(&OpenedDir, DirCheckpoints)]) {
    let LogLocation { log_dir, partition, .. } = &request.location;
    let own = checkpoints.iter().find(|(entry, _)| entry.dir.id == log_dir.id);
    if own.is_none_or(|(entry, own)| !entry.clean || own.has(partition)) {
        return;
    }
    // Only a cleanly shut down directory is trusted. After a crash, its line may belong to a deleted topic of the same
    // name.
    let Some((from, other)) = checkpoints.iter().find(|(entry, other)| entry.clean && other.has(partition)) else {
        return;
    };

    tracing::warn!(
        event = "log.moved_by_hand",
        "{} was in {} before: all of it is checked",
        request.location.dir().display(),
        from.dir.path.display()
    );
    other.apply(request);
    request.recovery = Recovery { clean: false, recovery_point: Offset::default(), ..request.recovery };
}

pub(super) fn is_deleted(name: &str) -> bool {
    name.ends_with(DELETE_SUFFIX) && name.contains('.')
}

/// Returns true if an error affects only one partition's directory, and does not indicate a failed disk.
fn is_of_one_partition(error: &io::Error) -> bool {
    use io::ErrorKind::{DirectoryNotEmpty, IsADirectory, NotADirectory, NotFound, PermissionDenied, ResourceBusy};
    matches!(
        error.kind(),
        DirectoryNotEmpty | IsADirectory | NotADirectory | NotFound | PermissionDenied | ResourceBusy
    )
}
