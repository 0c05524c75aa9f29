//! The content of log directories at the start: partitions, unfinished copies, deleted logs and other names.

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
                tracing::error!(event = "disk.checkpoint_damaged", "{error}; continuing without it");
                Ok(BTreeMap::new())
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

    /// Every log has a high watermark.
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

/// The partitions' directories, before their topic ids are read.
#[derive(Debug, Default)]
pub struct PartitionListing {
    /// Those of one log directory are adjacent. Keep their order.
    pub requests: Vec<LoadRequest>,
    checkpoints: BTreeMap<Uuid, DirCheckpoints>,
}

impl LoadRequest {
    /// Reads the topic id of a listed partition, unless its summary has it. An error of the disk takes the log directory offline.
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

/// The directory of an unfinished copy of a log.
#[derive(Clone, Debug)]
pub struct FutureLog {
    pub dir: Arc<LogDir>,
    pub path: PathBuf,
    /// The partition according to the name, in which a very long topic is shortened.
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
    /// Lists the partitions in the directories. One that exists in several directories occurs several times. A damaged
    /// checkpoint file causes a scan of all records, but no loss.
    pub fn partitions(&self) -> Vec<LoadRequest> {
        let mut listing = self.list_partitions();
        listing.requests.iter_mut().for_each(LoadRequest::read_topic_id);
        self.resolve_partitions(listing)
    }

    /// The first step of [`LogDirs::partitions`]. The second one, [`LoadRequest::read_topic_id`], may run on several threads.
    pub fn list_partitions(&self) -> PartitionListing {
        let mut listing = PartitionListing::default();
        for entry in &self.opened {
            match self.partitions_of(entry) {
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

    /// The last step of [`LogDirs::partitions`].
    pub fn resolve_partitions(&self, listing: PartitionListing) -> Vec<LoadRequest> {
        let PartitionListing { mut requests, mut checkpoints } = listing;
        requests.retain(|request| request.location.log_dir.failure().is_none());
        let online = self.opened.iter().filter(|entry| entry.dir.failure().is_none());
        let checkpoints = Vec::from_iter(online.filter_map(|entry| Some((entry, checkpoints.remove(&entry.dir.id)?))));
        let mut requests = self.finish_moves(requests);
        requests.iter_mut().for_each(|request| follow_by_hand(request, &checkpoints));
        requests
    }

    /// Completes moves that a crash has interrupted between their two renames, so that the partition exists in two
    /// directories. The new one has a marker file, and the old log is removed. Without a marker both stay, and the metadata
    /// decides.
    fn finish_moves(&self, requests: Vec<LoadRequest>) -> Vec<LoadRequest> {
        let mut kept: Vec<LoadRequest> = Vec::with_capacity(requests.len());
        let mut places: BTreeMap<TopicPartition, usize> = BTreeMap::new();
        let moved_from = |request: &LoadRequest| moving::read_mark(&*self.fs, &request.location.dir());
        for request in requests {
            let Some(other) = places.get(&request.location.partition).and_then(|index| kept.get_mut(*index)) else {
                places.insert(request.location.partition.clone(), kept.len());
                kept.push(request);
                continue;
            };
            if self.is_same(other, &request) {
                // One directory is a link to the other.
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
            tracing::info!(
                event = "log.leftover_removed",
                "{} was moved to another log directory, and is removed",
                path.display()
            );
            // A failure takes the directory offline, or the next start tries again.
            let _ = departure::retire(&*self.fs, dir, &old.location.partition);
            self.count(dir, -1);
        }
        // The others lose their marks when their files are checked.
        for request in kept.iter().filter(|request| request.summary.is_none()) {
            moving::remove_mark(&*self.fs, &request.location);
        }
        kept
    }

    fn is_same(&self, one: &LoadRequest, other: &LoadRequest) -> bool {
        let real = |request: &LoadRequest| self.fs.real_path(&request.location.dir()).ok();
        real(one).is_some_and(|path| Some(path) == real(other))
    }

    /// Whether the partition's directory is not a link.
    fn is_real(&self, request: &LoadRequest) -> bool {
        let dir = request.location.dir();
        let LogLocation { log_dir, partition, .. } = &request.location;
        let parent = self.fs.real_path(&log_dir.path);
        parent.is_ok_and(|parent| self.fs.real_path(&dir).is_ok_and(|path| path == parent.join(partition.to_string())))
    }

    /// Lists the unfinished copies of the last process.
    pub fn future_logs(&self) -> Vec<FutureLog> {
        let found = self.other_dirs(parse_future);
        found.map(|(dir, path, partition)| FutureLog { dir, path, partition }).collect()
    }

    /// Lists deleted logs whose files still exist. Deleting them may take minutes, so it runs in the background.
    pub fn deleted_logs(&self) -> Vec<DeferredDelete> {
        let found = self.other_dirs(|name| is_deleted(name).then_some(()));
        found.map(|(dir, path, ())| DeferredDelete::of_dir(self.fs.clone(), dir, path)).collect()
    }

    /// Lists the subdirectories of all log directories whose names `parsed` accepts.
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
                requests.extend(self.no_directory(opened, &entry.name)?);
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

    /// Handles an entry with a partition's name that is not a directory. A dangling link may point to a disk that is not
    /// mounted, so the log exists but is not accessible. A file is renamed.
    fn no_directory(&self, opened: &OpenedDir, name: &str) -> io::Result<Option<LoadRequest>> {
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

    /// Opens a partition's log with its topic id.
    ///
    /// When all are open, write the recovery points before the first append. A log may have been cut below its recovery point
    /// on disk, and recovery after a later crash would take newer records for durable.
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

    /// Opens all partitions one by one. A shell with a disk pool calls [`LogDirs::load`] for each of [`LogDirs::partitions`]
    /// instead. Directories without topic id are skipped with a warning.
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
            // A failure takes the directory offline, and appends return the error.
            let _ = self.write_recovered(dir, &of_dir.map(Log::checkpoint).collect::<Vec<_>>());
        }
        report
    }
}

/// Handles a log that an operator has moved to another log directory after a clean shutdown. Its offsets are in the
/// checkpoint files of the old directory; without them deleted records would reappear. The copy may be incomplete, so all
/// records are checked.
fn follow_by_hand(request: &mut LoadRequest, checkpoints: &[(&OpenedDir, DirCheckpoints)]) {
    let LogLocation { log_dir, partition, .. } = &request.location;
    let own = checkpoints.iter().find(|(entry, _)| entry.dir.id == log_dir.id);
    if own.is_none_or(|(entry, own)| !entry.clean || own.has(partition)) {
        return;
    }
    // After a crash, a line may belong to a deleted topic with the same name.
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

fn is_deleted(name: &str) -> bool {
    name.ends_with(DELETE_SUFFIX) && name.contains('.')
}

/// Whether an error concerns one partition's directory and not the disk.
fn is_of_one_partition(error: &io::Error) -> bool {
    use io::ErrorKind::{DirectoryNotEmpty, IsADirectory, NotADirectory, NotFound, PermissionDenied, ResourceBusy};
    matches!(
        error.kind(),
        DirectoryNotEmpty | IsADirectory | NotADirectory | NotFound | PermissionDenied | ResourceBusy
    )
}
