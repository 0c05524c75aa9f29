//! A broker's `log.dirs`: identity, locks, checkpoints, and the choice of a directory for a new partition.
//!
//! A directory with I/O errors affects only its own partitions, as long as another directory is usable. An
//! [`IdentityError`], such as a directory of another cluster or node, prevents the broker from starting. This
//! corresponds to Kafka's `LogManager`.

mod checkpointing;
mod found;
mod identity;
mod kept;
mod salvage;
mod strays;
mod summaries;

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use odradek_common::fs::{DiskSpace, Fs, is_unreadable, write_file_atomically};
use odradek_common::meta_properties::{FILE_NAME as META_PROPERTIES, MetaProperties, MetaPropertiesError, format_all};
use odradek_common::rng::Rng;
use odradek_common::{BrokerId, TopicId, TopicIdPartition, TopicPartition, Uuid, time::Timestamp};
use parking_lot::Mutex;

use crate::checkpoints;
use crate::config::{LogConfig, ProducerStateConfig};
use crate::descriptors::DescriptorRetryFs;
use crate::error::{LogError, SYNCING, StorageError};
use crate::log::{DeferredDelete, Log, LogLocation, departure};
use crate::log_dir::LogDir;
use crate::log_dir::journal::{self, Journal};
use crate::names::parse_partition;
use crate::open_files::OpenFiles;
use crate::partition_dir::PartitionDir;
use crate::recovery::Recovery;

pub use found::{FutureLog, LoadReport, PartitionListing};
pub use kept::KeptLog;
pub(crate) use kept::parse_kept;
pub use strays::StrayLog;

/// The lock file that keeps a second process from using a log directory. Kafka uses the same name.
pub const LOCK: &str = ".lock";

/// The reason why the broker must not start with these log directories.
#[derive(Debug, thiserror::Error)]
pub enum IdentityError {
    /// The directory belongs to another cluster or node, or its `meta.properties` has a newer version, is corrupt or is
    /// missing.
    #[error(transparent)]
    MetaProperties(#[from] MetaPropertiesError),
    #[error("{}: there are logs but no {META_PROPERTIES}: restore the file, or move the logs away and format the directory", dir.display())]
    Unidentified { dir: PathBuf },
    #[error("{}: another process holds the lock {LOCK} of this directory", dir.display())]
    InUse { dir: PathBuf },
    #[error("log.dirs names {} twice", dir.display())]
    Twice { dir: PathBuf },
    #[error(
        "{} and {} have the same directory.id: one is a copy of the other; take the copy out of log.dirs, or remove its \
         {META_PROPERTIES} when its logs are not wanted", first.display(), second.display()
    )]
    Copied { first: PathBuf, second: PathBuf },
    #[error("no log directory can be used; the first failure: {0}")]
    NoneUsable(DirFailure),
}

/// A log directory that could not be opened at startup.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("log directory {}: {message}", dir.display())]
pub struct DirFailure {
    pub dir: PathBuf,
    pub message: String,
}

impl DirFailure {
    fn logged(dir: PathBuf, error: &std::io::Error) -> Self {
        let failure = Self { dir, message: error.to_string() };
        tracing::error!(
            event = "disk.offline", ongoing = %failure.dir.display(),
            remedy = "mount, repair or replace the disk, then restart this broker",
            "{failure}"
        );
        failure
    }
}

/// Formats a directory for this node, as `odradek storage format` does. Fails if it is already formatted.
pub fn format_directory(
    fs: &dyn Fs,
    dir: &Path,
    cluster_id: &str,
    node_id: BrokerId,
    rng: &mut dyn Rng,
) -> Result<(), MetaPropertiesError> {
    format_all(fs, &[dir.to_owned()], cluster_id, node_id.0, false, rng).map(drop)
}

/// Configuration of a broker's log directories.
#[derive(Clone, Debug)]
pub struct LogDirsConfig {
    /// `log.dirs`
    pub dirs: Vec<PathBuf>,
    pub node_id: BrokerId,
    /// The expected cluster ID, or `None` to accept the one in the directories.
    pub cluster_id: Option<String>,
    /// Number of files that all logs together keep open. Files that readers are using may exceed it.
    pub open_files_max: usize,
}

/// A log directory that was opened and locked at startup.
struct OpenedDir {
    dir: Arc<LogDir>,
    /// The number of logs in this directory, by which new logs are placed.
    logs: AtomicUsize,
    clean: bool,
    /// True if this start has formatted the directory, because it is new or its disk was replaced.
    is_new: bool,
    /// The broker epoch from the clean shutdown marker (KIP-966).
    previous_broker_epoch: Option<i64>,
    /// The log summaries written at the last clean shutdown. They are held until the partitions are listed.
    summaries: Mutex<summaries::LogSummaries>,
    /// Locks the directory while it is open.
    _lock: Box<dyn Send + Sync>,
}

/// A broker's log directories, after their identity was checked and their locks were taken.
pub struct LogDirs {
    fs: Arc<dyn Fs>,
    opened: Vec<OpenedDir>,
    cluster_id: String,
    failures: Vec<DirFailure>,
    /// Held while a directory is chosen for a new log and its log count is incremented.
    placing: Mutex<()>,
    /// True if a log has lost records since the last shutdown, or may have because it could not be opened.
    has_lost: AtomicBool,
    strays: Mutex<strays::StrayMap>,
}

impl fmt::Debug for LogDirs {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LogDirs").field("dirs", &self.dirs().collect::<Vec<_>>()).finish_non_exhaustive()
    }
}

impl LogDirs {
    /// Checks the identity of the directories and locks them. Formats empty directories if others are formatted,
    /// whereas Kafka in KRaft mode refuses to start.
    pub fn open(fs: Arc<dyn Fs>, config: &LogDirsConfig, rng: &mut dyn Rng) -> Result<Self, IdentityError> {
        let mut metas = Vec::new();
        let mut failures = Vec::new();
        for (index, dir) in config.dirs.iter().enumerate() {
            let real = |dir: &PathBuf| fs.real_path(dir).unwrap_or_else(|_| dir.clone());
            if config.dirs[..index].iter().any(|other| real(other) == real(dir)) {
                return Err(IdentityError::Twice { dir: dir.clone() });
            }
            match MetaProperties::read(&*fs, dir) {
                Ok(meta) => metas.push((dir.clone(), meta)),
                Err(MetaPropertiesError::Io { source, .. }) if is_unreadable(&source) => {
                    let message = format!(
                        "{} cannot be read ({source}): restore it from a backup, or move the directory's content away and format \
                         the directory; its replicas are then copied from the other brokers",
                        dir.join(META_PROPERTIES).display()
                    );
                    failures.push(DirFailure::logged(dir.clone(), &std::io::Error::other(message)));
                }
                Err(MetaPropertiesError::Io { source, .. }) => {
                    failures.push(DirFailure::logged(dir.clone(), &source));
                }
                Err(error) => return Err(error.into()),
            }
        }

        let known = metas.iter().find_map(|(_, meta)| meta.as_ref()).cloned();
        let Some(known) = known else {
            return Err(match (metas.into_iter().next(), failures.into_iter().next()) {
                (Some((dir, _)), _) => MetaPropertiesError::NotFormatted { dir }.into(),
                (None, Some(failure)) => IdentityError::NoneUsable(failure),
                (None, None) => MetaPropertiesError::NotFormatted { dir: PathBuf::new() }.into(),
            });
        };

        refuse_copies(&metas)?;
        let cluster_id = config.cluster_id.clone().unwrap_or(known.cluster_id);
        for (dir, meta) in metas.iter().filter_map(|(dir, meta)| Some((dir, meta.as_ref()?))) {
            meta.check(dir, config.node_id.0, Some(&cluster_id))?;
        }

        let mut opened = Vec::new();
        let files = OpenFiles::new(config.open_files_max);
        let fs: Arc<dyn Fs> = Arc::new(DescriptorRetryFs::new(fs, files.clone()));
        for (dir, meta) in metas {
            let meta = meta.unwrap_or(MetaProperties {
                cluster_id: cluster_id.clone(),
                node_id: config.node_id.0,
                directory_id: None,
            });
            match open_dir(&fs, &dir, meta, &files, rng) {
                Ok(entry) => opened.push(entry),
                Err(OpenDirError::Fatal(error)) => return Err(error),
                Err(OpenDirError::Io(error)) => failures.push(DirFailure::logged(dir, &error)),
            }
        }

        match (opened.is_empty(), failures.first()) {
            (true, Some(first)) => Err(IdentityError::NoneUsable(first.clone())),
            _ => Ok(Self {
                fs,
                opened,
                cluster_id,
                failures,
                placing: Mutex::default(),
                has_lost: AtomicBool::new(false),
                strays: Mutex::default(),
            }),
        }
    }

    /// Returns the number of bytes that log recovery has scanned in all directories.
    pub fn scanned_bytes(&self) -> u64 {
        self.dirs().map(|dir| dir.scanned_bytes()).sum()
    }

    /// Returns the cache of open files, which all directories share.
    pub fn open_files(&self) -> Option<&Arc<OpenFiles>> {
        self.dirs().next().map(|dir| dir.open_files())
    }

    pub fn cluster_id(&self) -> &str {
        &self.cluster_id
    }

    pub fn fs(&self) -> &Arc<dyn Fs> {
        &self.fs
    }

    /// Returns all directories that were opened at startup, including those that have gone offline since.
    pub fn dirs(&self) -> impl Iterator<Item = &Arc<LogDir>> {
        self.opened.iter().map(|entry| &entry.dir)
    }

    /// Returns the directories that are online.
    pub fn online(&self) -> impl Iterator<Item = &Arc<LogDir>> {
        self.dirs().filter(|dir| dir.failure().is_none())
    }

    /// Returns the directories that could not be opened at startup.
    pub fn failures(&self) -> &[DirFailure] {
        &self.failures
    }

    /// Returns true if a directory is offline or could not be opened, so that some logs may be inaccessible.
    pub fn has_failed(&self) -> bool {
        !self.failures.is_empty() || self.dirs().any(|dir| dir.failure().is_some())
    }

    /// Returns the directory with this ID, if it is online.
    pub fn online_dir(&self, id: Uuid) -> Option<&Arc<LogDir>> {
        self.online().find(|dir| dir.id == id)
    }

    /// Takes the directory offline if its `meta.properties` is gone, as after an unmount, or if a requested probe of
    /// its disk fails. Without this check, the loss of an idle directory would go unnoticed.
    pub fn check_presence(&self, dir: &LogDir) -> Result<(), StorageError> {
        dir.check()?;
        let path = || dir.path.join(META_PROPERTIES);
        if dir.guard("looking at", path, self.fs.exists(&path()))? {
            return dir.probe(&*self.fs);
        }
        let gone =
            std::io::Error::new(std::io::ErrorKind::NotFound, "the directory was removed, replaced or unmounted");
        Err(dir.fail("looking at", path(), &gone))
    }

    pub fn log_count(&self, dir: &LogDir) -> usize {
        self.opened.iter().find(|entry| entry.dir.id == dir.id).map_or(0, |entry| entry.logs.load(Ordering::Relaxed))
    }

    /// Returns the total and free space of the directory's file system.
    pub fn space(&self, dir: &LogDir) -> Result<DiskSpace, StorageError> {
        dir.check()?;
        dir.guard("looking at", || dir.path.clone(), self.fs.space(&dir.path))
    }

    /// Records that a log has lost records. The last shutdown is then reported as unclean, whatever the markers say,
    /// because the controller would otherwise treat this broker's replicas as complete.
    pub fn record_loss(&self) {
        self.has_lost.store(true, Ordering::Release);
    }

    pub fn has_lost(&self) -> bool {
        self.has_lost.load(Ordering::Acquire)
    }

    /// Returns the broker epoch of the last run (KIP-966), if all opened directories that are not new were shut down
    /// cleanly in that epoch and no log has lost records. Call it after the logs are open.
    pub fn previous_broker_epoch(&self) -> Option<i64> {
        self.epoch_of_last_stop().filter(|_| !self.has_lost())
    }

    /// Like [`LogDirs::previous_broker_epoch`], but even if logs have lost records. Newly formatted directories are
    /// ignored. If one has replaced an old directory, the logs of the old one are reported as missing instead.
    pub fn epoch_of_last_stop(&self) -> Option<i64> {
        let mut epochs = self
            .opened
            .iter()
            .filter(|entry| !entry.is_new)
            .map(|entry| entry.previous_broker_epoch.filter(|_| entry.clean));
        let first = epochs.next()??;
        epochs.all(|epoch| epoch == Some(first)).then_some(first)
    }

    /// Returns true if all directories that could be opened were shut down cleanly.
    pub fn was_clean(&self) -> bool {
        self.opened.iter().all(|entry| entry.clean)
    }

    /// Returns true if this start has formatted a directory.
    pub fn has_new(&self) -> bool {
        self.opened.iter().any(|entry| entry.is_new)
    }

    /// Chooses the directory for a new log: the one with ID `wanted` if it is online, or else the one with the fewest
    /// logs. Cordoned, hung, full and nearly full directories come last. Returns `None` if no directory is online. The
    /// log counts towards the directory from now until [`LogDirs::on_deleted`].
    pub fn place(&self, wanted: Option<Uuid>) -> Option<Arc<LogDir>> {
        let _one_at_a_time = self.placing.lock();
        let usable = || self.opened.iter().filter(|entry| entry.dir.failure().is_none());
        let named = wanted.and_then(|id| usable().find(|entry| entry.dir.id == id));
        let order = |OpenedDir { dir, logs, .. }: &&OpenedDir| {
            (dir.is_cordoned(), dir.is_hung(), dir.room(), dir.is_filling(), logs.load(Ordering::Relaxed))
        };
        let entry = named.or_else(|| usable().min_by_key(order))?;
        entry.logs.fetch_add(1, Ordering::Relaxed);
        Some(entry.dir.clone())
    }

    /// Creates a partition's log in the directory that [`LogDirs::place`] chooses.
    pub fn create(
        &self,
        partition: TopicPartition,
        topic_id: TopicId,
        dir: Option<Uuid>,
        config: Arc<LogConfig>,
        producers: ProducerStateConfig,
        now: Timestamp,
    ) -> Option<Result<Log, LogError>> {
        let log_dir = self.place(dir)?;
        Some(self.create_in(log_dir, partition, topic_id, config, producers, now))
    }

    /// Creates a partition's log in a directory that [`LogDirs::place`] has chosen.
    pub fn create_in(
        &self,
        log_dir: Arc<LogDir>,
        partition: TopicPartition,
        topic_id: TopicId,
        config: Arc<LogConfig>,
        producers: ProducerStateConfig,
        now: Timestamp,
    ) -> Result<Log, LogError> {
        self.supersede_strays(TopicIdPartition { topic_id, partition: partition.partition });
        let location = LogLocation { fs: self.fs.clone(), log_dir: log_dir.clone(), partition };
        let log = self.clear_predecessor(&location, topic_id).and_then(|exists| {
            let recovery = Recovery { clean: !exists, ..Recovery::NEW };
            Log::open(location, topic_id, config, producers, recovery, now)
        });
        if log.is_err() {
            self.count(&log_dir, -1);
        }
        log
    }

    /// Removes what an older log of the same name has left: its checkpoint lines, and its directory, which is set aside
    /// if it has another topic ID. Returns true if a directory for the new log already exists, although `partitions`
    /// did not find it at startup.
    fn clear_predecessor(&self, location: &LogLocation, topic_id: TopicId) -> Result<bool, LogError> {
        let dir = &*location.log_dir;
        let path = location.dir();
        let mut exists = dir.guard("looking at", || path.clone(), self.fs.exists(&path))?;
        if exists {
            match dir.guard("reading", || path.clone(), checkpoints::read_topic_id(&*self.fs, &path))? {
                // The directory is this very log, so its checkpoint lines stay.
                Some(found) if found == topic_id => return Ok(true),
                Some(found) => {
                    self.set_aside(dir, &location.partition, found)?;
                    exists = false;
                }
                None => {}
            }
        }
        self.remove_stale_lines(dir, &location.partition)?;
        Ok(exists)
    }

    /// Renames the log of a deleted topic, which was never opened, to `-delete` in all online directories. Call
    /// [`LogDirs::sync_names`] afterwards. Failures are only logged.
    pub fn delete_unopened(
        &self,
        partition: &TopicPartition,
        topic_id: TopicId,
        unique: Uuid,
        delay_ms: i64,
    ) -> Vec<DeferredDelete> {
        let mut deleted = Vec::new();
        for dir in self.online() {
            let partition_dir = PartitionDir::new(self.fs.clone(), dir.path.join(partition.to_string()), dir.clone());
            match departure::delete_unopened(partition_dir, partition, topic_id, unique, delay_ms) {
                Ok(found) => deleted.extend(found),
                Err(error) => {
                    tracing::error!(
                        event = "log.not_deleted", %partition, %error,
                        "a log that was never opened cannot be deleted"
                    )
                }
            }
        }
        deleted
    }

    /// Syncs a log directory itself, which makes the renames of deleted logs durable.
    pub fn sync_names(&self, dir: &LogDir) -> Result<(), StorageError> {
        dir.guard(SYNCING, || dir.path.clone(), self.fs.sync_dir(&dir.path))
    }

    /// Creates or opens a future replica, the copy of a log that is moving to this directory. It counts towards the
    /// directory until [`LogDirs::on_deleted`].
    pub fn open_future(
        &self,
        location: LogLocation,
        path: PathBuf,
        topic_id: TopicId,
        config: Arc<LogConfig>,
        producers: ProducerStateConfig,
        now: Timestamp,
    ) -> Result<Log, LogError> {
        let log_dir = location.log_dir.clone();
        let exists = log_dir.guard("opening", || path.clone(), self.fs.exists(&path))?;
        // An existing future replica is recovered as after a crash, because it is unknown which of its records were
        // synced.
        let recovery = Recovery { clean: !exists, ..Recovery::NEW };
        let mut log = Log::open_in(path, location, topic_id, None, config, producers, recovery, now)?;
        log.settle_start(None);
        self.count(&log_dir, 1);
        Ok(log)
    }

    /// Returns a job that deletes a future replica that is no longer needed.
    pub fn delete_future(&self, found: FutureLog) -> DeferredDelete {
        tracing::info!(event = "log.leftover_removed", "removing {}, which is not needed", found.path.display());
        DeferredDelete::of_dir(self.fs.clone(), found.dir, found.path)
    }

    /// Decrements the directory's log count. Call it after one of its logs was deleted.
    pub fn on_deleted(&self, dir: &LogDir) {
        self.count(dir, -1);
    }

    fn count(&self, dir: &LogDir, change: isize) {
        if let Some(entry) = self.opened.iter().find(|entry| entry.dir.id == dir.id) {
            entry.logs.fetch_add(change as usize, Ordering::Relaxed);
        }
    }
}

/// Fails if two directories have the same `directory.id`, because the metadata could not distinguish them.
fn refuse_copies(metas: &[(PathBuf, Option<MetaProperties>)]) -> Result<(), IdentityError> {
    let ids = metas.iter().filter_map(|(dir, meta)| Some((meta.as_ref()?.directory_id?, dir)));
    let mut seen = std::collections::BTreeMap::new();
    for (id, dir) in ids {
        if let Some(first) = seen.insert(id, dir) {
            return Err(IdentityError::Copied { first: first.clone(), second: dir.clone() });
        }
    }
    Ok(())
}

enum OpenDirError {
    Io(std::io::Error),
    Fatal(IdentityError),
}

impl From<std::io::Error> for OpenDirError {
    fn from(error: std::io::Error) -> Self {
        Self::Io(error)
    }
}

fn open_dir(
    shared_fs: &Arc<dyn Fs>,
    dir: &Path,
    mut meta: MetaProperties,
    files: &Arc<OpenFiles>,
    rng: &mut dyn Rng,
) -> Result<OpenedDir, OpenDirError> {
    let fs = &**shared_fs;
    fs.create_dir_all(dir)?;
    let lock = match fs.lock(&dir.join(LOCK)) {
        Err(error) if error.kind() == std::io::ErrorKind::WouldBlock => {
            return Err(OpenDirError::Fatal(IdentityError::InUse { dir: dir.to_owned() }));
        }
        result => result?,
    };

    let has_file = fs.exists(&dir.join(META_PROPERTIES))?;
    if !has_file && fs.read_dir(dir)?.iter().any(|entry| entry.is_dir && parse_partition(&entry.name).is_some()) {
        return Err(OpenDirError::Fatal(IdentityError::Unidentified { dir: dir.to_owned() }));
    }
    if !has_file {
        tracing::warn!(
            event = "disk.formatted",
            remedy = "if its disk is not mounted, stop this broker, empty the directory and mount the disk",
            "the log directory {} has no meta.properties, and is formatted as a new one",
            dir.display()
        );
    }

    let id = match meta.directory_id {
        Some(id) if has_file => id,
        // The directory is new, or comes from Kafka before 3.7, which did not assign directory IDs.
        _ => {
            // `from_random` avoids the ids that Kafka reserves (KIP-858).
            let id = Uuid::from_random(rng.bytes16());
            meta.directory_id = Some(id);
            let bytes = meta.format();
            write_file_atomically(fs, &dir.join(META_PROPERTIES), bytes.as_bytes())?;
            id
        }
    };

    // The handle is opened before any log is written, so that its `syncfs` reports every failed write.
    let whole = match fs.whole(dir) {
        Err(error) if error.kind() == std::io::ErrorKind::Unsupported => None,
        result => Some(result?),
    };

    if checkpoints::is_marker_outdated(fs, dir)? {
        tracing::warn!(
            event = "disk.checkpoint_damaged",
            "the high watermarks in {} have changed since the clean shutdown; recovering as after a crash",
            dir.display()
        );
        fs.remove_file(&dir.join(checkpoints::CLEAN_SHUTDOWN))?;
        fs.sync_dir(dir)?;
    }

    let marker = checkpoints::read_clean_shutdown(fs, dir)?;
    let journal = Journal::new(shared_fs.clone(), rng.next_u64(), fs.journal_bytes_max(dir)?);
    let log_dir = LogDir::with_shared_files(dir, id, files.clone(), whole, journal);
    journal::replay(fs, &log_dir, marker.is_some()).map_err(|error| std::io::Error::new(error.kind, error))?;

    let summaries = Mutex::new(summaries::take(fs, dir)?);
    if marker.is_some() {
        // The marker is removed before any log changes, so that a crash from now on is not taken for a clean shutdown.
        fs.remove_file(&dir.join(checkpoints::CLEAN_SHUTDOWN))?;
        fs.sync_dir(dir)?;
    }

    Ok(OpenedDir {
        dir: log_dir,
        logs: AtomicUsize::new(0),
        clean: marker.is_some(),
        is_new: !has_file,
        previous_broker_epoch: marker.flatten(),
        summaries,
        _lock: lock,
    })
}
