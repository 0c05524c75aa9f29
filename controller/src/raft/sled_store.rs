//! The Raft log on sled.
//!
//! ```text
//! key                                  value
//! 'e' index u64 BE  chunk u16 BE       a piece of the encoded entry, at most 4 KiB; chunk 0 opens with the number of
//!                                      chunks (u16 BE) and the CRC-32C of the whole entry (u32 BE)
//! 's' "format"                         the version of this layout, u32 BE
//! 's' "vote" | "purged" | "committed"  an encoded `raft.v1.Vote` or `raft.v1.LogId`
//! ```
//!
//! All keys are in one tree, so that a group is one atomic batch, unless a truncation or a purge splits it. Each group
//! is flushed by sled, which [`sled_sync`] makes durable. sled writes leaves of up to some twenty values as one
//! message, and moves a message of more than 128 KiB to `blobs/`, which it never syncs. The pieces are small for that
//! reason, and `blobs/` is checked to be empty.
//!
//! The sync of a file that has grown waits for a commit of the file system's journal, which all writers of that disk
//! share. The file therefore ends with an unused segment of written zeros ([`Database::write_spare_segment`]), and sled
//! overwrites blocks that exist. To sled such a segment is a free one, so the format is unchanged.
//!
//! sled reuses the space of purged entries but rarely returns it to the file system. A file with little in it is
//! therefore rewritten ([`SledStore::shrink`]).
//!
//! Opening a corrupt database erases part of it, so [`SledStore::inspect`] first reads a copy.

#![deny(clippy::unwrap_used, clippy::indexing_slicing)]

use std::io::{self, IoSlice};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use odradek_common::crc32c;
use odradek_common::fs::{File, Fs, OpenMode, is_full};
use odradek_proto::raft as proto;
use parking_lot::RwLock;
use prost::Message;

use super::log_store::{LogChange, LogStore, Recovered, damaged};
use super::sled_sync::{self, SEGMENT_BYTES};
use super::sled_watcher::SledWatcher;
use super::types::{Entry, LogId};
use super::{convert, sled_copy, sled_panics, with_path};

/// The only layout version so far. A database with any other is rejected.
const FORMAT_VERSION: u32 = 1;
const CHUNK_BYTES_MAX: usize = 4 * 1024;
/// The name of an empty marker file, which is created once all of sled's initial files are durable.
pub(super) const COMPLETE: &str = "complete";
const HEAD_BYTES: usize = 6;
/// A file up to this size is never rewritten to shrink it, because the log would soon grow to this size again.
const SHRINK_ABOVE_BYTES: u64 = 32 * 1024 * 1024;
/// The file is rewritten when it is this many times larger than its contents.
const SHRINK_FACTOR: u64 = 4;
/// The size of a sled segment's header. It has a checksum, so it is never all zeros once sled has used the segment.
const SEGMENT_HEAD_BYTES: usize = 20;
/// The number of values per batch when the database is copied.
const COPIED_AT_ONCE: usize = 256;
/// A purge removes about this many values per batch. sled frees the pages that a batch has replaced only when the batch
/// ends, which for a whole purge took 60 MiB.
const PURGED_AT_ONCE: usize = 256;
/// The suffix of the directory in which a rewrite creates the new database, next to the old one.
const NEW_SUFFIX: &str = ".new";
/// The suffix of the copy that [`SledStore::inspect`] reads.
const CHECK_SUFFIX: &str = ".check";
/// The suffix of a snapshot that sled is still writing.
const UNFINISHED_SUFFIX: &str = ".generating";
/// The name that the new database's file gets once it is complete. It stays in the new database's directory, which
/// older releases remove at startup.
const REWRITTEN: &str = "db.rewritten";

/// A Raft log store on a sled database.
pub struct SledStore {
    /// The open database, or `None` if it could not be reopened after a rewrite, in which case every call fails.
    database: RwLock<Option<Database>>,
    fs: Arc<dyn Fs>,
    dir: PathBuf,
    cache_bytes: u64,
    shrink_above: u64,
}

/// An open database.
struct Database {
    db: sled::Db,
    /// Declared after `db` so that it is dropped later, because dropping `db` flushes, which may need the watcher.
    _watcher: SledWatcher,
    /// Our own descriptor for sled's only data file.
    file: Arc<dyn File>,
    fs: Arc<dyn Fs>,
    blobs: PathBuf,
}

fn entry_key(index: u64, chunk: u16) -> [u8; 11] {
    let mut key = [b'e'; 11];
    let (head, tail) = key.split_at_mut(9);
    head.iter_mut().skip(1).zip(index.to_be_bytes()).for_each(|(to, from)| *to = from);
    tail.iter_mut().zip(chunk.to_be_bytes()).for_each(|(to, from)| *to = from);
    key
}

fn index_of(key: &[u8]) -> io::Result<u64> {
    let bytes = key.get(1..9).and_then(|bytes| <[u8; 8]>::try_from(bytes).ok());
    bytes.map(u64::from_be_bytes).ok_or_else(|| damaged("a key of an entry is too short"))
}

impl SledStore {
    /// Passes each entry to `visit`, and returns what [`SledStore::open`] would find, without modifying `dir`.
    ///
    /// # Errors
    /// Fails if a file is corrupt, unreadable or of another format. A log that has lost its tail is not detected here.
    pub fn inspect(
        fs: &Arc<dyn Fs>,
        dir: &Path,
        cache_bytes: u64,
        visit: &mut dyn FnMut(Entry),
    ) -> io::Result<Recovered> {
        let located = |error| with_path(dir, &error);
        if !fs.exists(&dir.join(COMPLETE)).map_err(located)? {
            return Ok(Recovered::default());
        }

        let files = files_to_open(&**fs, dir).map_err(located)?;
        let copy = with_suffix(dir, CHECK_SUFFIX);
        sled_copy::with_copy(&**fs, &files, &copy, || {
            let read = sled_panics::catch(|| Database::start(fs, &copy, cache_bytes).map_err(not_recovered)).and_then(
                |database| {
                    // The database is dropped separately, because a second panic while unwinding would abort the
                    // process.
                    let read = sled_panics::catch(|| database.read_all(visit));
                    let closed = sled_panics::catch(|| database.close(&copy));
                    read.and_then(|recovered| closed.map(|()| recovered))
                },
            );
            read.map_err(located)
        })
    }

    /// Opens the database in `dir`, or creates an empty one. `cache_bytes` is the size of sled's page cache.
    ///
    /// # Errors
    /// `InvalidData` if the database is of another format. sled may erase corrupt data without an error, so call
    /// [`SledStore::inspect`] first.
    pub fn open(fs: Arc<dyn Fs>, dir: &Path, cache_bytes: u64) -> io::Result<(Self, Recovered)> {
        Self::open_to_shrink(fs, dir, cache_bytes, SHRINK_ABOVE_BYTES)
    }

    /// Like [`SledStore::open`], but `shrink_above` sets the file size in bytes above which a mostly empty file is
    /// rewritten.
    ///
    /// # Errors
    /// As [`SledStore::open`].
    pub fn open_to_shrink(
        fs: Arc<dyn Fs>,
        dir: &Path,
        cache_bytes: u64,
        shrink_above: u64,
    ) -> io::Result<(Self, Recovered)> {
        let complete = dir.join(COMPLETE);
        if !fs.exists(&complete)? && fs.exists(dir)? {
            // The power failed while sled created its files. sled may be unable to open them, and they contain nothing.
            fs.remove_dir_all(dir)?;
        }
        if fs.exists(&complete)? && fs.exists(&beside(dir).join(REWRITTEN))? {
            tracing::info!(event = "raft.compacted", "completing an interrupted rewrite of the Raft log's file");
            install_rewritten(&*fs, dir)?;
        }
        remove_if_there(&*fs, &beside(dir))?;

        let opened = Database::open(&fs, dir, cache_bytes)?;
        // sled syncs neither its `conf` nor its directory.
        fs.open(&dir.join("conf"), OpenMode::ReadWrite)?.sync_data()?;
        fs.sync_dir(dir)?;
        if let Some(parent) = dir.parent() {
            fs.sync_dir(parent)?;
        }
        if !fs.exists(&complete)? {
            fs.open(&complete, OpenMode::Create)?.sync_data()?;
            fs.sync_dir(dir)?;
        }

        let recovered = opened.recover()?;
        let store = Self { database: RwLock::new(Some(opened)), fs, dir: dir.to_owned(), cache_bytes, shrink_above };
        store.shrink()?;
        Ok((store, recovered))
    }

    /// Rewrites the database when its file is large and holds little.
    ///
    /// 1. The contents are copied into a new database beside the old one, which is made durable and closed. A failure
    ///    up to here has no effect; the next purge tries again.
    /// 2. The old database is closed, and the new file is renamed to [`REWRITTEN`]. From here on a start completes the
    ///    rewrite.
    /// 3. The new file replaces the old one ([`install_rewritten`]).
    fn shrink(&self) -> io::Result<()> {
        {
            let opened = self.database.read();
            let opened = opened.as_ref().ok_or_else(closed)?;
            let length = opened.file.len()?;
            let used = length.saturating_sub(SEGMENT_BYTES);
            if length <= self.shrink_above || !opened.holds_at_most(used / SHRINK_FACTOR)? {
                return Ok(());
            }

            let written = opened.copy_to(&beside(&self.dir), self.cache_bytes);
            if let Err(error) = written {
                tracing::warn!(
                    event = "raft.not_compacted", %error,
                    "the file of the Raft log could not be rewritten, and keeps its {length} bytes"
                );
                return remove_if_there(&*self.fs, &beside(&self.dir));
            }
            tracing::info!(
                event = "raft.compacted",
                "the file of the Raft log uses little of its {length} bytes, and is being rewritten"
            );
        }

        let mut opened = self.database.write();
        drop(opened.take());
        // sled's threads keep the file open for a moment after the last handle is dropped, and may write until then.
        let lock = self.fs.lock_when_free(&self.dir.join("db"))?;
        self.fs.rename(&beside(&self.dir).join("db"), &beside(&self.dir).join(REWRITTEN))?;
        install_rewritten(&*self.fs, &self.dir)?;
        drop(lock);
        *opened = Some(Database::open(&self.fs, &self.dir, self.cache_bytes)?);
        remove_if_there(&*self.fs, &beside(&self.dir))
    }
}

/// Replaces the data file of a closed database with the rewritten one. sled's snapshots are removed, because they would
/// not match the new file. Without them the old file may open as empty, so the new file's name is made durable first.
fn install_rewritten(fs: &dyn Fs, dir: &Path) -> io::Result<()> {
    let new = beside(dir);
    fs.sync_dir(&new)?;
    if let Some(parent) = dir.parent() {
        fs.sync_dir(parent)?;
    }
    for entry in fs.read_dir(dir)? {
        if entry.name.starts_with("snap.") {
            fs.remove_file(&dir.join(&entry.name))?;
        }
    }
    fs.sync_dir(dir)?;
    fs.rename(&new.join(REWRITTEN), &dir.join("db"))?;
    fs.sync_dir(dir)?;
    fs.sync_dir(&new)
}

/// Runs sled's startup only as far as writing its new snapshot, and makes that snapshot's directory entry durable.
///
/// A full startup goes on to wipe the segments that the snapshot does not need, without syncing the directory. If the
/// snapshot were then lost, recovery would take a wiped segment for the end of the log. sled has no API for the first
/// step alone. But between the two steps it removes the blobs beyond the log's end, and fails if one of them is a
/// directory, so such a directory is planted.
fn write_durable_snapshot(fs: &dyn Fs, dir: &Path, config: &sled::Config) -> io::Result<()> {
    let blobs = dir.join("blobs");
    let obstacle = blobs.join(i64::MAX.to_string());
    fs.create_dir_all(&obstacle)?;
    let started = config.open().map(drop).map_err(io::Error::from);
    fs.remove_dir_all(&obstacle)?;
    fs.sync_dir(&blobs)?;
    if let Err(error) = started
        && error.kind() != io::ErrorKind::IsADirectory
    {
        return Err(error);
    }
    drop(fs.lock_when_free(&dir.join("db"))?);
    fs.sync_dir(dir)
}

/// Returns the files that sled would read once [`SledStore::open`] has completed any interrupted rewrite, each with the
/// name that it would then have.
fn files_to_open(fs: &dyn Fs, dir: &Path) -> io::Result<Vec<(PathBuf, String)>> {
    let rewritten = beside(dir).join(REWRITTEN);
    let is_rewritten = fs.exists(&rewritten)?;
    let mut files = Vec::new();
    for entry in fs.read_dir(dir)? {
        let path = dir.join(&entry.name);
        if entry.name == "db" {
            // A database that this process has just dropped may still be writing.
            drop(fs.lock_when_free(&path)?);
        }
        let is_snapshot = entry.name.starts_with("snap.") && !entry.name.ends_with(UNFINISHED_SUFFIX);
        if entry.name == "conf" || !is_rewritten && (entry.name == "db" || is_snapshot) {
            files.push((path, entry.name));
        }
    }
    files.extend(is_rewritten.then(|| (rewritten, "db".to_owned())));
    Ok(files)
}

/// Reports an error from opening sled as corruption, unless it comes from the operating system. sled uses several kinds
/// of errors for corruption, and none names a file.
fn not_recovered(error: io::Error) -> io::Error {
    match error.raw_os_error() {
        Some(_) => error,
        None => damaged(format!("sled cannot open its files db, conf and snap.* ({error})")),
    }
}

fn config(dir: &Path, cache_bytes: u64) -> sled::Config {
    sled::Config::new().path(dir).mode(sled::Mode::LowSpace).cache_capacity(cache_bytes).flush_every_ms(None)
}

fn beside(dir: &Path) -> PathBuf {
    with_suffix(dir, NEW_SUFFIX)
}

fn with_suffix(dir: &Path, suffix: &str) -> PathBuf {
    let mut name = dir.as_os_str().to_owned();
    name.push(suffix);
    name.into()
}

fn remove_if_there(fs: &dyn Fs, dir: &Path) -> io::Result<()> {
    if fs.exists(dir)? { fs.remove_dir_all(dir) } else { Ok(()) }
}

fn closed() -> io::Error {
    io::Error::other("the Raft log could not be opened after its file was rewritten")
}

impl Database {
    /// Opens a database, or creates an empty one. A power failure while opening loses no data.
    fn open(fs: &Arc<dyn Fs>, dir: &Path, cache_bytes: u64) -> io::Result<Self> {
        fs.create_dir_all(dir)?;
        // Remove unfinished snapshots, which a power failure leaves behind: sled would mistake one for the newest
        // snapshot and refuse to open. Their contents are also in sled's log.
        for entry in fs.read_dir(dir)? {
            if entry.name.starts_with("snap.") && entry.name.ends_with(UNFINISHED_SUFFIX) {
                fs.remove_file(&dir.join(&entry.name))?;
            }
        }
        if fs.exists(&dir.join("db"))? {
            // A killed process may have left its last write in the page cache.
            fs.open(&dir.join("db"), OpenMode::ReadWrite)?.sync_data()?;
            write_durable_snapshot(&**fs, dir, &config(dir, cache_bytes))?;
        }

        let opened = Self::start(fs, dir, cache_bytes)?;
        if !opened.has_format()? {
            opened.db.insert(b"sformat", &FORMAT_VERSION.to_be_bytes())?;
            opened.make_durable()?;
        }
        Ok(opened)
    }

    /// Runs sled's own recovery, without the precautions of [`Database::open`].
    fn start(fs: &Arc<dyn Fs>, dir: &Path, cache_bytes: u64) -> io::Result<Self> {
        let db = config(dir, cache_bytes).open()?;
        let file = fs.open(&dir.join("db"), OpenMode::ReadWrite)?;
        Ok(Self { _watcher: SledWatcher::start(&db)?, db, file, fs: fs.clone(), blobs: dir.join("blobs") })
    }

    /// Returns false for a database without the format key, and fails for one of another format.
    fn has_format(&self) -> io::Result<bool> {
        match self.db.get(b"sformat")? {
            Some(found) if *found != FORMAT_VERSION.to_be_bytes() => {
                let message = format!("the Raft log has format {found:?}, this version reads {FORMAT_VERSION}");
                Err(io::Error::new(io::ErrorKind::InvalidData, message))
            }
            found => Ok(found.is_some()),
        }
    }

    /// Waits until sled's threads have written everything to `dir`, and have released their lock.
    fn close(self, dir: &Path) -> io::Result<()> {
        let fs = self.fs.clone();
        drop(self);
        fs.lock_when_free(&dir.join("db")).map(drop)
    }

    /// Reads every page and every entry of a database whose creation had finished.
    fn read_all(&self, visit: &mut dyn FnMut(Entry)) -> io::Result<Recovered> {
        if !self.has_format()? {
            return Err(damaged("even its first key is missing"));
        }
        self.db.iter().try_for_each(|pair| pair.map(drop))?;
        let recovered = self.recover()?;
        for index in recovered.indexes() {
            visit(self.read_one(index)?);
        }
        Ok(recovered)
    }

    /// Whether all keys and values together have at most `bytes` bytes.
    fn holds_at_most(&self, bytes: u64) -> io::Result<bool> {
        let mut held = 0;
        for pair in self.db.iter() {
            let (key, value) = pair?;
            held += (key.len() + value.len()) as u64;
            if held > bytes {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Writes a durable copy into a new directory, and closes it.
    fn copy_to(&self, dir: &Path, cache_bytes: u64) -> io::Result<()> {
        remove_if_there(&*self.fs, dir)?;
        let copy = Self::open(&self.fs, dir, cache_bytes)?;
        let mut batch = (sled::Batch::default(), 0);
        for pair in self.db.iter() {
            let (key, value) = pair?;
            batch.0.insert(key, value);
            batch.1 += 1;
            if batch.1 == COPIED_AT_ONCE {
                copy.db.apply_batch(std::mem::take(&mut batch).0)?;
            }
        }
        copy.db.apply_batch(batch.0)?;
        copy.make_durable()?;
        copy.close(dir)?;
        self.fs.open(&dir.join("db"), OpenMode::ReadWrite)?.sync_data()
    }

    fn recover(&self) -> io::Result<Recovered> {
        let vote = match self.db.get(b"svote")? {
            Some(bytes) => {
                let vote = proto::Vote::decode(&*bytes).map_err(damaged)?;
                Some(convert::vote_from_proto(Some(&vote)).map_err(damaged)?)
            }
            None => None,
        };
        let purged = self.log_id(b"spurged")?;
        let committed = self.log_id(b"scommitted")?;
        let first = match self.db.scan_prefix(b"e").next() {
            Some(first) => Some(index_of(&first?.0)?),
            None => None,
        };
        let last = match self.db.scan_prefix(b"e").next_back() {
            Some(last) => {
                let index = index_of(&last?.0)?;
                self.read(index..index + 1)?.pop().map(|entry| entry.log_id)
            }
            None => purged,
        };
        Ok(Recovered { vote, committed, purged, first, last })
    }

    fn log_id(&self, key: &[u8]) -> io::Result<Option<LogId>> {
        let Some(bytes) = self.db.get(key)? else { return Ok(None) };
        let id = proto::LogId::decode(&*bytes).map_err(damaged)?;
        Ok(Some(convert::log_id_from_proto(&id)))
    }

    fn make_durable(&self) -> io::Result<()> {
        self.db.flush()?;
        // Check for write errors on our own descriptor. The kernel reports a failed write once per descriptor, and
        // sled's own report may have been consumed by a truncation. A write-back of any range collects ours without
        // another flush of the disk's cache.
        if !sled_sync::is_in_use() || !self.file.write_back(0)? {
            self.file.sync_data()?;
        }
        if self.fs.exists(&self.blobs)? && !self.fs.read_dir(&self.blobs)?.is_empty() {
            return Err(io::Error::other("sled moved a value of the Raft log to `blobs/`, which it does not sync"));
        }
        Ok(())
    }

    /// Returns the byte range that must be filled with zeros for the file to end with one whole unused segment. It is
    /// empty if the file already does.
    fn missing_spare(&self) -> io::Result<Range<u64>> {
        let length = self.file.len()?;
        let end = length.next_multiple_of(SEGMENT_BYTES);
        let mut head = [0; SEGMENT_HEAD_BYTES];
        // sled may truncate free segments concurrently. A short read then leaves zeros, and the next write checks
        // again.
        self.file.read_at(&mut head, end.saturating_sub(SEGMENT_BYTES))?;
        Ok(length..if head == [0; SEGMENT_HEAD_BYTES] { end } else { end + SEGMENT_BYTES })
    }

    /// Appends zeros so that the file ends with an unused segment. `fallocate` would not do, because the first write to
    /// each of its blocks also changes the file system's journal.
    ///
    /// sled must not write meanwhile, or the zeros could replace its bytes. Even a read can make it write, hence
    /// `&mut self`.
    fn write_spare_segment(&mut self) -> io::Result<()> {
        self.db.flush()?;
        let missing = self.missing_spare()?;
        let zeros = vec![0; (missing.end - missing.start) as usize];
        match self.file.write_all_at(&[IoSlice::new(&zeros)], missing.start) {
            // Ignore a full disk: the spare segment is optional, and the log itself may still fit.
            Err(error) if is_full(&error) => Ok(()),
            result => result,
        }
    }

    fn remove(&self, batch: &mut sled::Batch, from: u64, to: Option<u64>) -> io::Result<()> {
        let start = entry_key(from, 0);
        let keys = match to {
            Some(to) => self.db.range(start..entry_key(to, 0)),
            None => self.db.range(start..[b'f'; 11]),
        };
        for key in keys.keys() {
            batch.remove(key?);
        }
        Ok(())
    }

    /// Removes the entries up to and including `upto`. Each batch is a complete purge of a shorter prefix, so a crash in
    /// between leaves a consistent log.
    fn purge(&self, upto: &LogId) -> io::Result<()> {
        let mut from = 0;
        loop {
            let key = self.db.range(entry_key(from, 0)..entry_key(upto.index, 0)).keys().nth(PURGED_AT_ONCE);
            let last = match key {
                Some(key) => self.read_one(index_of(&key?)?)?.log_id,
                None => *upto,
            };

            let next = last.index.saturating_add(1);
            let mut batch = sled::Batch::default();
            self.remove(&mut batch, from, Some(next))?;
            batch.insert(b"spurged", convert::log_id_to_proto(&last).encode_to_vec());
            self.db.apply_batch(batch)?;
            if last.index == upto.index {
                return Ok(());
            }
            from = next;
        }
    }

    fn append(batch: &mut sled::Batch, entry: &Entry) -> io::Result<()> {
        let bytes = convert::entry_to_proto(entry).encode_to_vec();
        let chunks = bytes.len().div_ceil(CHUNK_BYTES_MAX).max(1);
        let count = u16::try_from(chunks).map_err(|_| io::Error::other("an entry is too large for the Raft log"))?;
        let mut head = Vec::with_capacity(HEAD_BYTES + bytes.len().min(CHUNK_BYTES_MAX));
        head.extend_from_slice(&count.to_be_bytes());
        head.extend_from_slice(&crc32c::crc32c(&bytes).to_be_bytes());
        let mut pieces = bytes.chunks(CHUNK_BYTES_MAX);
        head.extend_from_slice(pieces.next().unwrap_or_default());
        batch.insert(&entry_key(entry.log_id.index, 0), head);
        for (number, piece) in (1..count).zip(pieces) {
            batch.insert(&entry_key(entry.log_id.index, number), piece);
        }
        Ok(())
    }

    fn read_one(&self, index: u64) -> io::Result<Entry> {
        let missing = || damaged(format!("entry {index} is missing"));
        let first = self.db.get(entry_key(index, 0))?.ok_or_else(missing)?;
        let (head, body) = first.split_at_checked(HEAD_BYTES).ok_or_else(missing)?;
        let (count, crc) = head.split_at_checked(2).ok_or_else(missing)?;
        let count = <[u8; 2]>::try_from(count).map(u16::from_be_bytes).map_err(damaged)?;
        let crc = <[u8; 4]>::try_from(crc).map(u32::from_be_bytes).map_err(damaged)?;

        let mut bytes = body.to_vec();
        for chunk in 1..count {
            bytes.extend_from_slice(&self.db.get(entry_key(index, chunk))?.ok_or_else(missing)?);
        }
        if crc32c::crc32c(&bytes) != crc {
            return Err(damaged(format!("entry {index} has a wrong checksum")));
        }

        let entry = proto::Entry::decode(bytes::Bytes::from(bytes)).map_err(damaged)?;
        let entry = convert::entry_from_proto(entry).map_err(damaged)?;
        if entry.log_id.index != index {
            return Err(damaged(format!("entry {index} says that it is {}", entry.log_id.index)));
        }
        Ok(entry)
    }
}

impl Database {
    /// Applies the changes and flushes sled. They count as durable only after [`Database::make_durable`].
    fn write(&self, changes: &[LogChange]) -> io::Result<()> {
        let mut batch = sled::Batch::default();
        for change in changes {
            match change {
                LogChange::Vote(vote) => batch.insert(b"svote", convert::vote_to_proto(vote).encode_to_vec()),
                LogChange::Append(entries) => {
                    for entry in entries {
                        Self::append(&mut batch, entry)?;
                    }
                }
                LogChange::Committed(id) => batch.insert(b"scommitted", convert::log_id_to_proto(id).encode_to_vec()),
                // Truncate and Purge read the stored keys, so the earlier changes of the group are applied first.
                LogChange::Truncate { from } => {
                    self.db.apply_batch(std::mem::take(&mut batch))?;
                    self.remove(&mut batch, *from, None)?;
                    self.db.apply_batch(std::mem::take(&mut batch))?;
                }
                LogChange::Purge { upto } => {
                    self.db.apply_batch(std::mem::take(&mut batch))?;
                    self.purge(upto)?;
                }
            }
        }
        self.db.apply_batch(batch)?;
        self.db.flush()?;
        Ok(())
    }

    fn read(&self, range: Range<u64>) -> io::Result<Vec<Entry>> {
        range.map(|index| self.read_one(index)).collect()
    }
}

impl LogStore for SledStore {
    fn write(&self, changes: &[LogChange]) -> io::Result<()> {
        sled_panics::catch(|| {
            self.database.read().as_ref().ok_or_else(closed)?.write(changes)?;
            if !self.database.read().as_ref().ok_or_else(closed)?.missing_spare()?.is_empty() {
                self.database.write().as_mut().ok_or_else(closed)?.write_spare_segment()?;
            }
            self.database.read().as_ref().ok_or_else(closed)?.make_durable()?;
            if changes.iter().any(|change| matches!(change, LogChange::Purge { .. })) {
                self.shrink()?;
            }
            Ok(())
        })
    }

    fn read(&self, range: Range<u64>) -> io::Result<Vec<Entry>> {
        sled_panics::catch(|| self.database.read().as_ref().ok_or_else(closed)?.read(range))
    }
}
