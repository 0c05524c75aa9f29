//! Keeps a copy of the metadata in each log directory (`odradek_metadata::broker_copy`). It is used to detect diverged
//! controllers at the next start, to find controllers that the config lacks, and by `odradek quorum recover`. The broker
//! never serves from these files.
//!
//! Each directory has its own writer task, which only a start and a shutdown wait for. New log entries are appended at once and
//! synced a little later. The whole image is rewritten after a start, a snapshot, a failure or a long backlog, and when
//! the appended entries have grown larger than it.

use std::io;
use std::io::{BufWriter, Write};
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use odradek_broker_storage::{LogDir, LogDirs};
use odradek_common::TopicPartition;
use odradek_common::fs::{FileCursor, replace_private_file};
use odradek_metadata::broker_copy::FILE_NAME;
use odradek_metadata::schema_registry::SCHEMAS_TOPIC;
use odradek_metadata::{ControllerRegistration, LogPosition, MetadataCopy, broker_copy};
use odradek_node::world::{DiskWork, TaskHandle};
use odradek_node::{Backoff, Shutdown, World, log};
use odradek_proto::broker::MetadataUpdate;
use odradek_proto::broker::metadata_update::Kind;
use parking_lot::Mutex;
use tokio::sync::{Notify, mpsc, watch};

/// The delay before appended entries are synced, so that a burst shares one fsync and that comes after the controllers'
/// own.
const SYNC_DELAY: Duration = Duration::from_secs(1);
/// The longest wait of a starting broker for the first write.
const START_TIMEOUT: Duration = Duration::from_secs(2);
/// The longest wait of a stopping broker for the last write.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);
/// The maximum number of records queued for one directory. Beyond it, they are dropped and the whole image is rewritten
/// instead.
const BACKLOG_RECORDS_MAX: usize = 20_000;
/// The file is rewritten once its appended entries exceed both this size and the size of the image.
const ENTRY_BYTES_MIN: u64 = 256 * 1024;
/// An empty marker file that records that the metadata has contained `_schemas`. It survives when the metadata copy is
/// discarded or the topic's logs are deleted.
const SCHEMAS_SEEN_FILE: &str = "schemas-seen";

/// Returns true if the log directories suggest that schema IDs may have been assigned. An unreadable directory counts
/// as true.
pub fn may_have_seen_schemas(dirs: &LogDirs) -> bool {
    dirs.online().any(|dir| dirs.fs().exists(&dir.path.join(SCHEMAS_SEEN_FILE)).unwrap_or(true))
        || dirs.has_failed()
        || dirs.has_log_or_stray(&TopicPartition::new(SCHEMAS_TOPIC, 0))
}

/// Returns the latest metadata log position stored in any log directory. An unreadable file is skipped, and replaced
/// after the registration.
///
/// Each file is read in full, because its entries follow a snapshot of unknown length. Run this concurrently with
/// loading the logs.
pub async fn stored_position(world: &World, dirs: &Arc<LogDirs>) -> Option<LogPosition> {
    let reads = dirs.online().map(|dir| {
        let dirs = dirs.clone();
        let path = dir.path.join(FILE_NAME);
        world.spawn_blocking_on(DiskWork::Request.on(dir.id), move || {
            let read = || match broker_copy::open(&**dirs.fs(), &path)? {
                Some(mut file) => broker_copy::read_position(&mut file, dirs.cluster_id()),
                None => Ok(None),
            };
            read().unwrap_or_else(|error| {
                tracing::warn!(
                    event = "metadata.image_unreadable", path = %path.display(), %error,
                    "this copy of the metadata cannot be read, and will be replaced"
                );
                None
            })
        })
    });
    join_all(reads).await.into_iter().flatten().max_by_key(|position| position.offset)
}

/// Returns the controllers in the newest readable copy of the metadata. This builds each copy's image, so it takes much
/// longer than [`stored_position`].
pub async fn stored_controllers(world: &World, dirs: &Arc<LogDirs>) -> Vec<ControllerRegistration> {
    let reads = dirs.online().map(|dir| {
        let dirs = dirs.clone();
        let path = dir.path.join(FILE_NAME);
        world.spawn_blocking_on(DiskWork::Request.on(dir.id), move || {
            let mut file = broker_copy::open(&**dirs.fs(), &path).ok()??;
            let image = broker_copy::read(&mut file).ok()?.image;
            let controllers: Vec<ControllerRegistration> = image.controllers().cloned().collect();
            (image.cluster_id() == dirs.cluster_id()).then(|| (image.offset(), controllers))
        })
    });
    let newest = join_all(reads).await.into_iter().flatten().max_by_key(|(offset, _)| *offset);
    newest.map(|(_, controllers)| controllers).unwrap_or_default()
}

/// Queues metadata changes for the copies in all log directories. Cheap to clone.
#[derive(Clone)]
pub struct ImageFiles(Arc<[Arc<ImageBacklog>]>);

/// The tasks that write the metadata copies, one per log directory.
pub struct ImageWriters {
    world: World,
    tasks: Vec<TaskHandle>,
    stop: Shutdown,
    /// Closed when all tasks have ended.
    running: mpsc::Receiver<()>,
}

/// The metadata changes that have not yet been written to one log directory.
#[derive(Default)]
struct ImageBacklog {
    change: Mutex<Option<ImageChange>>,
    arrived: Notify,
    /// Set once the first write has ended, even if it has failed.
    has_written: watch::Sender<bool>,
}

struct ImageChange {
    copy: MetadataCopy,
    /// The log entries between the last written state and `copy`, or `None` if the whole image must be written.
    entries: Option<Vec<Arc<MetadataUpdate>>>,
    records: usize,
}

/// An open metadata copy that is up to date with the last written change, and can be appended to.
struct ImageFile {
    cursor: FileCursor,
    image_bytes: u64,
}

impl ImageFiles {
    pub fn start(world: &World, dirs: &Arc<LogDirs>) -> (Self, ImageWriters) {
        let stop = Shutdown::new();
        let (alive, running) = mpsc::channel(1);
        let mut backlogs = Vec::new();
        let mut tasks = Vec::new();
        for dir in dirs.online() {
            let backlog = Arc::<ImageBacklog>::default();
            backlogs.push(backlog.clone());
            let writer = ImageWriter { world: world.clone(), dirs: dirs.clone(), dir: dir.clone(), backlog };
            tasks.push(world.spawn("metadata image", writer.run(stop.clone(), alive.clone())));
        }
        (Self(backlogs.into()), ImageWriters { world: world.clone(), tasks, stop, running })
    }

    /// Queues `copy` for writing to every directory. `entries` are the log entries since the previous call, or `None`
    /// if the whole image must be written, as after a snapshot.
    pub fn store(&self, copy: &MetadataCopy, entries: Option<&[Arc<MetadataUpdate>]>) {
        let records_of = |entry: &Arc<MetadataUpdate>| match &entry.kind {
            Some(Kind::Delta(delta)) => delta.records.len().max(1),
            _ => 1,
        };
        let added: usize = entries.into_iter().flatten().map(records_of).sum();
        for backlog in self.0.iter() {
            let mut change = backlog.change.lock();
            let (earlier, records) = change.take().map_or((Some(Vec::new()), 0), |it| (it.entries, it.records));
            let records = records + added;
            let entries = earlier.zip(entries).filter(|_| records <= BACKLOG_RECORDS_MAX).map(|(mut all, later)| {
                all.extend_from_slice(later);
                all
            });
            *change = Some(ImageChange { copy: copy.clone(), entries, records });
            backlog.arrived.notify_one();
        }
    }

    /// Waits, for at most `START_TIMEOUT`, until the first metadata that was queued is durable in every directory.
    pub async fn await_first_write(&self, world: &World) {
        let writes = self.0.iter().map(|backlog| async {
            let _ = backlog.has_written.subscribe().wait_for(|has_written| *has_written).await;
        });
        let _ = world.timeout(START_TIMEOUT, join_all(writes)).await;
    }
}

impl ImageWriters {
    /// Writes and syncs the remaining changes, waiting at most `CLOSE_TIMEOUT`, and stops the tasks.
    pub async fn close(mut self) {
        self.stop.cancel();
        let _ = self.world.timeout(CLOSE_TIMEOUT, self.running.recv()).await;
        self.tasks.iter().for_each(TaskHandle::abort);
    }
}

struct ImageWriter {
    world: World,
    /// Keeps the directory locked.
    dirs: Arc<LogDirs>,
    dir: Arc<LogDir>,
    backlog: Arc<ImageBacklog>,
}

impl ImageWriter {
    async fn run(self, stop: Shutdown, _alive: mpsc::Sender<()>) {
        let mut file = None;
        let mut newest = None;
        // The time of the next sync, or of the next attempt after a failure.
        let mut due = None;
        let mut backoff = Backoff::RESOURCE;
        let mut is_last = false;

        while !is_last {
            tokio::select! {
                biased;
                () = stop.cancelled() => {}
                () = self.world.clock.sleep_until(due.unwrap_or_default()), if due.is_some() => {}
                () = self.backlog.arrived.notified(), if file.is_some() || due.is_none() => {}
            }

            let now = self.world.instant();
            is_last = stop.is_cancelled();
            let is_due = is_last || due.is_some_and(|due| due <= now);
            let entries = match self.backlog.change.lock().take() {
                Some(change) => {
                    newest = Some(change.copy);
                    change.entries
                }
                None if due.is_some() => Some(Vec::new()),
                None => continue,
            };

            let Some(copy) = newest.clone().filter(|_| self.dir.failure().is_none()) else { return };
            file = self.write(file.take(), copy, entries, is_due).await;
            self.backlog.has_written.send_replace(true);

            due = match (&file, is_due) {
                (None, _) => Some(now + backoff.next_pause()),
                (Some(_), true) => None,
                (Some(_), false) => due.or(Some(now + SYNC_DELAY)),
            };
            if due.is_none() {
                newest = None;
                backoff.reset();
            }
        }
    }

    /// Appends `entries` to `file`, or rewrites the whole image if that is not possible. Returns the open file, or
    /// `None` if the write failed.
    async fn write(
        &self,
        file: Option<ImageFile>,
        copy: MetadataCopy,
        entries: Option<Vec<Arc<MetadataUpdate>>>,
        sync: bool,
    ) -> Option<ImageFile> {
        let dirs = self.dirs.clone();
        let path = self.dir.path.join(FILE_NAME);
        let schemas_seen = self.dir.path.join(SCHEMAS_SEEN_FILE);
        let timestamp_ms = self.world.timestamp().0;

        let write = move || {
            if copy.image.topic_id(SCHEMAS_TOPIC).is_some() && !dirs.fs().exists(&schemas_seen)? {
                replace_private_file(&**dirs.fs(), &schemas_seen, |_| Ok(()))?;
            }
            let appended = file.zip(entries).and_then(|(file, entries)| file.append(&entries, sync).ok());
            if let Some(file) = appended.filter(|file| !file.is_outgrown()) {
                return Ok(file);
            }

            let cursor = replace_private_file(&**dirs.fs(), &path, |out| {
                let mut out = BufWriter::new(out);
                broker_copy::write(&copy, timestamp_ms, &mut out).and_then(|()| out.flush())
            });
            cursor.map(|cursor| ImageFile { image_bytes: cursor.position(), cursor })
        };
        let written = self.world.spawn_blocking_on(DiskWork::Maintenance.on(self.dir.id), write).await;

        let dir = self.dir.path.display();
        match &written {
            Ok(_) => log::ended("metadata.image_unwritten", dir, "the copy of the metadata is written again"),
            Err(error) => tracing::warn!(
                event = "metadata.image_unwritten", ongoing = %dir, grace_ms = 10_000, %error,
                remedy = "free space in this log directory, or repair it",
                "the copy of the metadata in {dir} is out of date: a recovery from this disk would lack the last changes"
            ),
        }
        written.ok()
    }
}

impl ImageFile {
    fn append(mut self, entries: &[Arc<MetadataUpdate>], sync: bool) -> io::Result<Self> {
        // Each directory encodes the entries itself, because encoding them once at publication would delay failovers.
        let mut bytes = Vec::new();
        entries.iter().try_for_each(|entry| broker_copy::append(entry, &mut bytes))?;
        self.cursor.write_all(&bytes)?;
        if sync {
            self.cursor.file().sync_data()?;
        }
        Ok(self)
    }

    fn is_outgrown(&self) -> bool {
        self.cursor.position() - self.image_bytes > self.image_bytes.max(ENTRY_BYTES_MIN)
    }
}
