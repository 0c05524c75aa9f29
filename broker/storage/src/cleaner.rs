//! Compaction (`cleanup.policy=compact`): of each key only the latest value stays.
//!
//! 1. [`crate::Log::cleanable`] finds the part to clean: from the end of the last cleaning up to the active segment, the last
//!    stable offset, or the records that `min.compaction.lag.ms` protects. [`crate::Log::begin_cleaning`] starts a cleaning.
//! 2. [`Cleaning::step`] reads the dirty part into a map from keys to their latest offset ([`mapping`]) until the map is full.
//!    Then it writes the segments again as `.cleaned` files, small ones merged into one ([`writing`]). Each step reads one buffer
//!    and needs no lock of the partition, so that the caller can throttle it.
//! 3. [`crate::Log::replace_segments`] replaces the sources by the new segment, with renames that a crash at any point leaves
//!    completed or undone.
//!
//! Besides the latest values, these stay:
//! - Tombstones and transaction markers until their delete horizon, which is written into their batch when a cleaning first finds
//!   them (KIP-534).
//! - The last batch of each active producer, without records, because it has the producer's sequence.
//! - The first batch of each leader epoch, without records, so that a copy of the log knows where the epoch begins.
//! - The last batch of each segment, without records, so that there is no gap between segments.
//!
//! Offsets never change. Kafka's `Cleaner` and `LogCleaner`.

#![deny(clippy::unwrap_used, clippy::indexing_slicing)]

mod mapping;
mod offset_map;
mod transactions;
mod writing;

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use odradek_common::fs::{File, OpenMode};
use odradek_common::{LeaderEpoch, Offset, time::Timestamp};
use odradek_records::{BatchError, BatchHeader, BatchSlice, BuildError, HEADER_BYTES, slices};

use crate::config::LogConfig;
use crate::error::{LogError, OPENING, StorageError};
use crate::log_file::LazyFile;
use crate::names::CLEANED_SUFFIX;
use crate::partition_dir::PartitionDir;
use crate::segment::{LOG_SUFFIX, Segment};
use crate::txn_index::AbortedTxn;
use offset_map::{KeyHash, OffsetMap};
use transactions::{TransactionFault, TransactionTracker};

/// Limits of one cleaning.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct CleanerConfig {
    /// Memory for the map of keys: a thread's share of `log.cleaner.dedupe.buffer.size`.
    pub map_bytes_max: usize,
    /// `log.cleaner.io.buffer.load.factor`
    pub load_factor: f64,
    /// Size of one read: a thread's share of `log.cleaner.io.buffer.size`. A larger batch is read completely.
    pub io_bytes: usize,
    /// Random keys for the hashes of the map.
    pub hash_keys: (u64, u64),
}

/// The part of a log that can be cleaned.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Cleanable {
    /// End of the last cleaning, or the log's start.
    pub first_dirty: Offset,
    /// Base offset of the first segment that is not cleaned.
    pub end: Offset,
    /// Bytes of the segments below `first_dirty`.
    pub clean_bytes: u64,
    pub dirty_bytes: u64,
    /// Records are older than `max.compaction.lag.ms`.
    pub is_overdue: bool,
}

impl Cleanable {
    /// The dirty fraction of the bytes, from 0 to 1.
    pub fn dirty_ratio(&self) -> f64 {
        let total = self.clean_bytes + self.dirty_bytes;
        if total == 0 { 0.0 } else { self.dirty_bytes as f64 / total as f64 }
    }
}

/// A cleaning ended early. The log is valid, and unchanged or partly cleaned.
#[derive(Clone, Debug, thiserror::Error)]
pub enum CleanError {
    #[error(transparent)]
    Log(#[from] LogError),
    /// The log was closed, deleted or truncated meanwhile, or retention has removed segments.
    #[error("the log has changed meanwhile")]
    Superseded,
    #[error(
        "the keys of one batch at offset {0} do not fit the memory of the cleaner: raise log.cleaner.dedupe.buffer.size"
    )]
    MapTooSmall(Offset),
    #[error("a batch at offset {0} cannot be rewritten: {1}")]
    Rewrite(Offset, BuildError),
}

impl From<StorageError> for CleanError {
    fn from(error: StorageError) -> Self {
        Self::Log(error.into())
    }
}

/// Statistics of a cleaning.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CleanStats {
    pub keys: usize,
    pub bytes_read: u64,
    pub bytes_written: u64,
    pub records_read: u64,
    pub records_kept: u64,
    /// Dropped records without a key.
    pub records_invalid: u64,
}

/// Result of a step.
#[derive(Debug)]
pub enum CleanProgress {
    /// This many bytes were read and written.
    Bytes(u64),
    /// A segment is ready for [`crate::Log::replace_segments`].
    Segment(Box<Replacement>),
    /// The log is clean below this offset, which is lower than planned if the map was too small for all keys.
    Done(Offset),
}

/// A segment at the start of the cleaning.
#[derive(Debug)]
pub(crate) struct SourceSegment {
    pub base: i64,
    /// Base offset of the next segment.
    pub next_base: i64,
    pub size: u64,
    pub index_bytes: u64,
    pub time_index_bytes: u64,
    pub created: Timestamp,
    /// Opened when it is read, because a log may have more segments than the process may have open files.
    pub file: LazyFile,
}

impl SourceSegment {
    fn open(&self, dir: &PartitionDir) -> Result<Arc<dyn File>, StorageError> {
        let path = || dir.file(self.base, LOG_SUFFIX);
        let file = self.file.get(&dir.log_dir, || Ok((dir.fs.open(&path(), OpenMode::Read)?, path())));
        dir.guard(OPENING, path, file)
    }
}

/// A producer's last batch, which must not be removed.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LastBatch {
    /// `None`: the producer has written only markers.
    pub last_offset: Option<i64>,
    pub epoch: i16,
}

/// A cleaned segment and the segments that it replaces.
#[must_use = "hand it to `Log::replace_segments`"]
#[derive(Debug)]
pub struct Replacement {
    pub(crate) dir: Arc<PartitionDir>,
    pub(crate) segment: Segment,
    /// Base and size of each source.
    pub(crate) sources: Vec<(i64, u64)>,
    pub(crate) truncations: u64,
    pub(crate) forgotten_to: Offset,
}

impl Replacement {
    /// The end of the last batch that has lost a tombstone or a marker; 0 if none has.
    pub fn forgotten_to(&self) -> Offset {
        self.forgotten_to
    }
}

#[derive(Debug)]
enum CleaningPhase {
    /// Reads keys, at this position of this source.
    Map { source: usize, position: u64, transactions: TransactionTracker },
    /// Writes each group of sources as one segment.
    Write {
        groups: Vec<Range<usize>>,
        group: usize,
        output: Option<Box<CleanedSegment>>,
        transactions: TransactionTracker,
    },
}

/// The segment that is written.
#[derive(Debug)]
struct CleanedSegment {
    segment: Segment,
    source: usize,
    position: u64,
    /// The source with the group's last batch.
    last_source: usize,
}

/// A cleaning in progress. If it is dropped before its end, the next cleaning or start removes its `.cleaned` files.
#[derive(Debug)]
pub struct Cleaning {
    dir: Arc<PartitionDir>,
    /// The partition's directory, for `.cleaned` files.
    cleaned_dir: PartitionDir,
    log_config: Arc<LogConfig>,
    config: CleanerConfig,
    now: Timestamp,
    first_dirty: i64,
    sources: Vec<SourceSegment>,
    /// All segments of the log, during the first phase.
    segments: Vec<Arc<Segment>>,
    aborted: Vec<AbortedTxn>,
    producers: BTreeMap<i64, LastBatch>,
    truncations: u64,
    map: OffsetMap,
    /// The map has all keys up to this offset.
    latest: i64,
    /// Buffers for the bytes read and for the hashes of a batch's keys, reused by each step.
    buffer: Vec<u8>,
    hashes: Vec<(KeyHash, i64)>,
    /// Tombstones and markers from this offset on stay, whatever their age.
    forgettable_to: Offset,
    /// The end of the last batch of the present segment that has lost one.
    forgotten_to: Offset,
    /// Of the last batch that the second phase has read.
    last_epoch: LeaderEpoch,
    /// The offset after the last batch that was read.
    next_offset: Offset,
    phase: CleaningPhase,
    stats: CleanStats,
}

/// The properties of a log that its cleaning needs.
pub(crate) struct CleaningInput {
    pub dir: Arc<PartitionDir>,
    pub log_config: Arc<LogConfig>,
    pub first_dirty: i64,
    pub sources: Vec<SourceSegment>,
    pub segments: Vec<Arc<Segment>>,
    pub aborted: Vec<AbortedTxn>,
    pub producers: BTreeMap<i64, LastBatch>,
    pub truncations: u64,
}

impl Cleaning {
    pub(crate) fn new(material: CleaningInput, config: CleanerConfig, now: Timestamp) -> Self {
        let CleaningInput { dir, log_config, first_dirty, sources, segments, aborted, producers, truncations } =
            material;
        let end = sources.last().map_or(first_dirty, |source| source.next_base);
        let keys_max = u64::try_from(end - first_dirty).unwrap_or(0);
        let map = OffsetMap::new(config.map_bytes_max, config.load_factor, keys_max, config.hash_keys);
        let source = sources.partition_point(|source| source.next_base <= first_dirty);
        let start = sources.get(source).map_or(first_dirty, |source| source.base);
        let transactions = TransactionTracker::new(&aborted, start);
        Self {
            cleaned_dir: dir.with_tail(CLEANED_SUFFIX),
            dir,
            log_config,
            config,
            now,
            first_dirty,
            sources,
            segments,
            aborted,
            producers,
            truncations,
            map,
            latest: first_dirty - 1,
            buffer: Vec::new(),
            hashes: Vec::new(),
            forgettable_to: Offset(i64::MAX),
            forgotten_to: Offset::ZERO,
            last_epoch: LeaderEpoch::NONE,
            next_offset: Offset::ZERO,
            phase: CleaningPhase::Map { source, position: 0, transactions },
            stats: CleanStats::default(),
        }
    }

    /// Keeps the tombstones and markers from `offset` on, which a follower has yet to copy.
    pub fn forget_only_before(&mut self, offset: Offset) {
        self.forgettable_to = offset;
    }

    pub fn stats(&self) -> CleanStats {
        CleanStats { keys: self.map.len(), ..self.stats }
    }

    /// Whether this is a cleaning of the log in this directory, which was not truncated since.
    pub(crate) fn is_of(&self, dir: &Arc<PartitionDir>) -> bool {
        Arc::ptr_eq(&self.dir, dir) && self.truncations == dir.truncations()
    }

    /// Start of the part that is read for keys.
    pub fn first_dirty(&self) -> Offset {
        Offset(self.first_dirty)
    }

    /// Continues with one read. Do not call it again after an error or `Done`.
    pub fn step(&mut self) -> Result<CleanProgress, CleanError> {
        let dir = self.dir.clone();
        let _step = dir.hold_cleaning();
        if dir.is_gone() || dir.truncations() != self.truncations {
            return Err(CleanError::Superseded);
        }
        dir.check()?;
        let before = self.stats.bytes_read + self.stats.bytes_written;
        let done = match &self.phase {
            CleaningPhase::Map { .. } => self.map_step()?,
            CleaningPhase::Write { .. } => self.write_step()?,
        };
        Ok(done.unwrap_or(CleanProgress::Bytes(self.stats.bytes_read + self.stats.bytes_written - before)))
    }

    /// Reads complete batches of a source from `position` on. Returns none at its end. Checks every CRC, because a rewritten
    /// batch gets a new checksum that would hide damage.
    fn read<'a>(
        &mut self,
        buffer: &'a mut Vec<u8>,
        source: usize,
        position: u64,
    ) -> Result<Vec<BatchSlice<'a>>, CleanError> {
        let Some(from) = self.sources.get(source) else { return Ok(Vec::new()) };
        let SourceSegment { base, next_base, size, .. } = from;
        let mut next_offset = if position == 0 { Offset(*base) } else { self.next_offset };
        let left = size.saturating_sub(position);
        if left == 0 {
            // Merged into one segment, a hole would look like the cleaner's own work.
            self.dir.check_hole(next_offset..Offset(*next_base))?;
            return Ok(Vec::new());
        }
        let file = from.open(&self.dir)?;
        let first_offset = next_offset.0;
        let damaged =
            |at: u64, error: &dyn std::fmt::Display| self.dir.corruption(*base, at, first_offset, error.to_string());
        let load = |buffer: &mut Vec<u8>, len: u64| {
            buffer.resize(len as usize, 0);
            let result = file.read_exact_at(buffer, position);
            self.dir.guard("reading", || self.dir.file(*base, LOG_SUFFIX), result)
        };
        load(buffer, left.min(self.config.io_bytes.max(HEADER_BYTES) as u64))?;
        let first = BatchHeader::parse(buffer).map_err(|error| damaged(position, &error))?;
        if first.size > buffer.len() {
            if first.size as u64 > left {
                let error = BatchError::Incomplete { have: left as usize, need: first.size };
                return Err(damaged(position, &error).into());
            }
            load(buffer, first.size as u64)?;
        }
        let mut batches = Vec::new();
        let mut at = position;
        for batch in slices(buffer) {
            match batch.and_then(|batch| batch.header.check_crc(batch.bytes).map(|()| batch)) {
                Ok(BatchSlice { header, .. })
                    if header.base_offset < next_offset || header.last_offset().0 >= *next_base =>
                {
                    return Err(damaged(at, &format_args!("the batch begins at offset {}", header.base_offset)).into());
                }
                Ok(batch) => {
                    next_offset = batch.header.next_offset();
                    at += batch.header.size as u64;
                    batches.push(batch);
                }
                Err(BatchError::Incomplete { .. }) if at > position => break,
                Err(error) => return Err(damaged(at, &error).into()),
            }
        }
        self.next_offset = next_offset;
        self.stats.bytes_read += at - position;
        Ok(batches)
    }

    fn transaction_fault(&self, header: &BatchHeader, fault: &TransactionFault) -> CleanError {
        let segment = self.segments.iter().rfind(|segment| segment.base <= header.base_offset.0);
        if let (Some(segment), TransactionFault::NotIndexed) = (segment, fault) {
            segment.txn_index.distrust();
        }
        self.unreadable(header, fault)
    }

    fn unreadable(&self, header: &BatchHeader, error: &dyn std::fmt::Display) -> CleanError {
        let source = self.sources.iter().rfind(|source| source.base <= header.base_offset.0);
        let base = source.map_or(0, |source| source.base);
        self.dir.corruption(base, 0, header.base_offset.0, error.to_string()).into()
    }
}
