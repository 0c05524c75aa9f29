//! Opens the files of a log, and restores a valid log after a crash.
//!
//! 1. The remains of interrupted deletions and cleanings are removed or completed ([`leftovers`]).
//! 2. After a crash, all batches from the segment of the recovery point on are read and their CRCs checked ([`scanning`]). At the
//!    first damaged one the log is cut, and later segments are removed, as in Kafka. The report has the position.
//!    Batches that the disk cannot read are marked and passed over. If they are the last ones, the log's end is unknown, and it fails.
//! 3. Missing, empty and incomplete indexes ([`indexes`]), the leader epochs and the producer state are rebuilt from the batches.
//!
//! After a clean shutdown the files are trusted, and only missing parts are rebuilt. Kafka's `LogLoader` and
//! `LogSegment.recover`.

#![deny(clippy::unwrap_used, clippy::indexing_slicing)]

use std::collections::BTreeSet;
use std::io;

use std::path::PathBuf;
use std::sync::Arc;

use bytes::{Buf, Bytes};
use odradek_common::fs::read_file;
use odradek_common::{Offset, time::Timestamp};
use odradek_records::{Batch, BatchHeader, EndTxnMarker};

use crate::config::{LogConfig, ProducerStateConfig};
use crate::error::{LogError, StorageError};
use crate::gaps::{self, LogGaps};
use crate::leader_epochs::LeaderEpochs;
use crate::marks::{self, DamageMarks};
use crate::names::{CLEANED_SUFFIX, SWAP_SUFFIX};
use crate::partition_dir::PartitionDir;
use crate::producer_snapshot;
use crate::producer_state::ProducerStates;
use crate::segment::{LOG_SUFFIX, Segment};
use crate::{leader_epochs, offset_index, time_index, txn_index};

mod indexes;
mod leftovers;
mod scanning;

pub(crate) use indexes::{aborted_in, replay_through};
use scanning::assign_epoch;

pub(crate) const DELETED_SUFFIX: &str = ".deleted";
pub(crate) const TEMPORARY_SUFFIX: &str = ".tmp";
/// Maximum length of a control batch that is read. A transaction marker has 78 bytes.
pub(crate) const CONTROL_BATCH_BYTES_MAX: usize = 64 * 1024;

/// The state of a log according to the checkpoints of its directory.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Recovery {
    /// All records below are durable.
    pub recovery_point: Offset,
    /// The log start after DeleteRecords or retention.
    pub log_start: Offset,
    /// `false`: the checkpoint has no start for this log, and the first segment's base offset counts if it is higher.
    pub is_start_stored: bool,
    /// The last process has marked its shutdown as clean.
    pub clean: bool,
    /// End of the last compaction, if there was one.
    pub cleaned_to: Option<Offset>,
    /// The high watermark. What a cut below it removes is kept as a tail.
    pub committed: Offset,
}

impl Recovery {
    /// For a new log.
    pub const NEW: Self = Self {
        recovery_point: Offset::ZERO,
        log_start: Offset::ZERO,
        is_start_stored: false,
        clean: true,
        cleaned_to: None,
        committed: Offset::ZERO,
    };
}

/// A damaged batch that recovery has found, and the data that was lost.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Damage {
    pub file: PathBuf,
    /// Position of the damaged batch, in bytes.
    pub position: u64,
    /// The offset that the log was cut to.
    pub offset: Offset,
    pub reason: String,
    /// Number of bytes cut from this file.
    pub bytes_cut: u64,
    /// Number of later segments that were removed. If it is not 0, or if the position was synced before, the disk is failing:
    /// a crash damages only the end of a log.
    pub segments_dropped: usize,
}

/// Result of opening a log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RecoveryReport {
    /// Number of segments that were read completely.
    pub segments_scanned: usize,
    /// Number of bytes read for that.
    pub bytes_scanned: u64,
    pub indexes_rebuilt: usize,
    pub damage: Option<Damage>,
    /// The end of the valid batches that were cut with a damaged one. A killed process leaves none.
    pub valid_end: Option<Offset>,
}

impl RecoveryReport {
    /// The report of a log that needed no recovery, as nearly all.
    pub const NOTHING: Self =
        Self { segments_scanned: 0, bytes_scanned: 0, indexes_rebuilt: 0, damage: None, valid_end: None };
}

/// A log that is being opened.
pub(crate) struct Loader {
    pub dir: Arc<PartitionDir>,
    pub config: Arc<LogConfig>,
    pub now: Timestamp,
    pub segments: Vec<Segment>,
    pub epochs: LeaderEpochs,
    pub producers: ProducerStates,
    pub report: RecoveryReport,
    /// Files were created, renamed or removed.
    pub has_changed: bool,
    /// The offsets of the producer snapshots on disk.
    snapshots: BTreeSet<i64>,
    cleaned_to: i64,
    committed: Offset,
    /// Segments with `.deleted` files: a cleaning has replaced them shortly before the crash, possibly before it wrote its
    /// checkpoint.
    replaced: BTreeSet<i64>,
}

/// Parses the base offset in a file name with this suffix.
pub(crate) fn base_of(name: &str, suffix: &str) -> Option<i64> {
    let digits = name.strip_suffix(suffix)?;
    (digits.len() == 20).then(|| digits.parse().ok()).flatten()
}

/// The suffix by which a file is a leftover of an interrupted deletion, compaction or write, if it is one.
pub(crate) fn leftover_suffix(name: &str) -> Option<&'static str> {
    let suffixes = [DELETED_SUFFIX, CLEANED_SUFFIX, SWAP_SUFFIX, TEMPORARY_SUFFIX];
    suffixes.into_iter().find(|suffix| name.ends_with(suffix) && name != gaps::FILE)
}

/// Parses the base offset in a file name with any suffix.
fn base_of_any(name: &str) -> Option<i64> {
    name.get(..20)?.parse().ok()
}

impl Loader {
    pub fn load(
        dir: Arc<PartitionDir>,
        config: Arc<LogConfig>,
        producers: ProducerStateConfig,
        recovery: Recovery,
        is_new: bool,
        now: Timestamp,
    ) -> Result<(Self, Offset), LogError> {
        let producers = ProducerStates::new(producers, recovery.log_start.0);
        let mut loader = Self {
            has_changed: is_new,
            cleaned_to: recovery.cleaned_to.unwrap_or(Offset::ZERO).0,
            committed: recovery.committed,
            ..Self::of_parts(dir, config, Vec::new(), LeaderEpochs::default(), producers, now)
        };
        let names = if is_new { Vec::new() } else { loader.names()? };
        let names = loader.finish_interrupted_cleaning(names)?;
        loader.open_segments(&names)?;
        if names.iter().any(|name| name == marks::FILE) {
            loader.load_marks();
        }
        if names.iter().any(|name| name == gaps::FILE) {
            loader.load_gaps();
        }
        if names.iter().any(|name| name == txn_index::CHECKSUMS_FILE) {
            loader.load_txn_checksums();
        }
        let has_epochs_file = names.iter().any(|name| name == leader_epochs::FILE);
        let stored_epochs = if has_epochs_file { LeaderEpochs::load(&loader.dir)? } else { None };
        let has_epochs = stored_epochs.is_some();
        loader.epochs = stored_epochs.unwrap_or_default();

        let stored = has_epochs.then(|| loader.epochs.entries().to_vec());
        let mut scan_from = None;
        if !recovery.clean && !loader.segments.is_empty() {
            scan_from = Some(loader.segment_index(recovery.recovery_point.0));
        }
        // After a crash, the last segment may end with zeros or a torn batch. The scan finds its end.
        let clean_end = if scan_from.is_none() { loader.clean_end() } else { Ok(recovery.log_start.0) };
        let mut log_end = match clean_end {
            Ok(end) => end,
            Err(LogError::Corrupt(damage)) => {
                // The last segment is damaged in spite of a clean shutdown, so it is read completely.
                tracing::error!(event = "log.damaged", "{damage}; reading the whole segment");
                scan_from = Some(loader.segments.len().saturating_sub(1));
                recovery.log_start.0
            }
            // The block may only share a folio with the last batches.
            Err(LogError::Storage(error)) if error.unreadable_segment().is_some() => {
                scan_from = Some(loader.segments.len().saturating_sub(1));
                recovery.log_start.0
            }
            Err(error) => return Err(error),
        };
        loader.rebuild_missing_indexes(scan_from)?;
        let scan_base = scan_from.and_then(|index| loader.segments.get(index)).map(|segment| segment.base);
        let replay_to = scan_base.unwrap_or(log_end);
        let from = loader.load_snapshot(replay_to, recovery.log_start.0)?;
        loader.replay(from, replay_to, !has_epochs)?;
        if let Some(first) = scan_from {
            loader.epochs.truncate_end(Offset(replay_to));
            log_end = loader.scan_segments(first, stored.as_deref().unwrap_or_default())?;
        }
        let log_end = loader.ensure_segment(log_end, recovery.log_start.0, is_new)?;
        loader.remove_stray_snapshots(log_end)?;
        loader.epochs.truncate_end(Offset(log_end));
        if stored.as_deref() == Some(loader.epochs.entries()) {
            // The scan has restored the same entries. Rewriting thousands of unchanged files would take longer than the
            // scans.
            loader.epochs.is_as_stored();
        }
        loader.epochs.save_or_put_off(&loader.dir)?;
        Ok((loader, Offset(log_end)))
    }

    /// A log with this state, whose files need no change.
    pub fn of_parts(
        dir: Arc<PartitionDir>,
        config: Arc<LogConfig>,
        segments: Vec<Segment>,
        epochs: LeaderEpochs,
        producers: ProducerStates,
        now: Timestamp,
    ) -> Self {
        Self {
            dir,
            config,
            now,
            segments,
            epochs,
            producers,
            report: RecoveryReport::NOTHING,
            has_changed: false,
            snapshots: BTreeSet::new(),
            cleaned_to: 0,
            committed: Offset::ZERO,
            replaced: BTreeSet::new(),
        }
    }

    fn names(&self) -> Result<Vec<String>, StorageError> {
        let entries = self.dir.guard("listing", || self.dir.path.clone(), self.dir.fs.read_dir(&self.dir.path))?;
        Ok(entries.into_iter().filter(|entry| !entry.is_dir).map(|entry| entry.name).collect())
    }

    fn sync_dir(&self) -> Result<(), StorageError> {
        self.dir.guard("syncing", || self.dir.path.clone(), self.dir.fs.sync_dir(&self.dir.path))
    }

    fn remove(&mut self, name: &str) -> Result<(), StorageError> {
        self.has_changed = true;
        self.dir.remove(&self.dir.path.join(name))
    }

    /// Opens the segments in order and collects the producer snapshots. Removes indexes without a log file, except those in a hole:
    /// they show that the hole is not one of Kafka's.
    fn open_segments(&mut self, names: &[String]) -> Result<(), LogError> {
        let present: BTreeSet<&str> = names.iter().map(String::as_str).collect();
        let mut without_log = Vec::new();
        for name in names {
            if let Some(base) = base_of(name, LOG_SUFFIX) {
                let has = |suffix: &str| present.contains(format!("{base:020}{suffix}").as_str());
                self.segments.push(Segment::existing(&self.dir, base, has, self.now)?);
            } else if let Some(offset) = base_of(name, producer_snapshot::SUFFIX) {
                self.snapshots.insert(offset);
            } else {
                let suffixes = [offset_index::SUFFIX, time_index::SUFFIX, txn_index::SUFFIX];
                let base = suffixes.iter().find_map(|suffix| base_of(name, suffix));
                let has_log = |base: &i64| present.contains(format!("{base:020}{LOG_SUFFIX}").as_str());
                without_log.extend(base.filter(|base| !has_log(base)).map(|base| (base, name)));
            }
        }
        self.segments.sort_by_key(|segment| segment.base);
        for (base, name) in without_log {
            let index = self.segment_index(base);
            let before =
                self.segments.get(index).filter(|before| before.base < base && index + 1 < self.segments.len());
            if before.is_some_and(|before| before.next_offset(&self.dir).is_ok_and(|end| end <= base)) {
                self.dir.suspect(Offset(base));
                continue;
            }
            tracing::warn!(
                event = "log.leftover_removed",
                "removing the index {name} in {}, which has no log",
                self.dir.path.display()
            );
            self.remove(name)?;
        }
        Ok(())
    }

    /// Without a readable file, the damage is found again by its next reader or by the scrub.
    fn load_marks(&self) {
        let bytes = read_file(&*self.dir.fs, &self.dir.path.join(marks::FILE), marks::FILE_BYTES_MAX);
        let stored = bytes.ok().and_then(|bytes| DamageMarks::decode(&bytes));
        self.dir.change_marks(|marks| *marks = stored.clone().unwrap_or_default());
        self.dir.set_stored_marks(stored);
    }

    /// A file that is corrupt or unreadable counts as missing.
    fn load_gaps(&self) {
        let bytes = read_file(&*self.dir.fs, &self.dir.path.join(gaps::FILE), gaps::FILE_BYTES_MAX);
        if let Some(gaps) = bytes.ok().and_then(|bytes| LogGaps::decode(&bytes)) {
            self.dir.set_gaps(gaps);
        }
    }

    /// An index without a checksum is compared with the batches before its first use.
    fn load_txn_checksums(&mut self) {
        let path = self.dir.path.join(txn_index::CHECKSUMS_FILE);
        let bytes = read_file(&*self.dir.fs, &path, txn_index::CHECKSUMS_FILE_BYTES_MAX).unwrap_or_default();
        let mut rest = bytes.as_slice();
        while let (Ok(base), Ok(size), Ok(checksum)) = (rest.try_get_i64(), rest.try_get_u64(), rest.try_get_u32()) {
            let index = self.segment_index(base);
            let Some(segment) = self.segments.get_mut(index) else { return };
            if (segment.base, segment.size) == (base, size) {
                segment.txn_index.set_checksum(checksum);
            }
            segment.txn_index.was_longer |= segment.base == base && segment.size < size;
            segment.txn_index.lacks_successor |= segment.base < base && checksum != 0;
        }
    }

    fn segment_index(&self, offset: i64) -> usize {
        self.segments.partition_point(|segment| segment.base <= offset).saturating_sub(1)
    }

    /// The end of the last segment, according to its index and batch headers.
    fn clean_end(&self) -> Result<i64, LogError> {
        self.segments.last().map_or(Ok(0), |segment| segment.next_offset(&self.dir))
    }

    /// Loads the newest valid producer snapshot up to `end`. Returns its offset. Snapshots below the log's start are not
    /// used, because the batches in between may be deleted.
    fn load_snapshot(&mut self, end: i64, log_start: i64) -> Result<i64, LogError> {
        let start = self.segments.first().map_or(log_start, |segment| segment.base.max(log_start));
        let newest = |snapshots: &BTreeSet<i64>| snapshots.range(..=end).next_back().copied();
        while let Some(offset) = newest(&self.snapshots).filter(|offset| *offset >= start) {
            let path = self.dir.file(offset, producer_snapshot::SUFFIX);
            match self.dir.guard("reading", || path.clone(), producer_snapshot::read(&self.dir, offset))? {
                Some(producers) => {
                    self.producers.load(producers, offset, self.now);
                    return Ok(offset);
                }
                None => {
                    tracing::warn!(
                        event = "index.damaged",
                        "the producer snapshot {} is corrupt: removing it",
                        path.display()
                    );
                    self.remove_snapshot(offset)?;
                }
            }
        }
        self.producers.clear(start);
        Ok(start)
    }

    fn remove_snapshot(&mut self, offset: i64) -> Result<(), StorageError> {
        self.has_changed = true;
        self.snapshots.remove(&offset);
        self.dir.remove(&self.dir.file(offset, producer_snapshot::SUFFIX))
    }

    /// Applies the batches of `from..to` to the producer state and, with `epochs`, all batches below `to` to the leader
    /// epochs. Reads only headers and control batches.
    fn replay(&mut self, from: i64, to: i64, epochs: bool) -> Result<(), LogError> {
        let Self { dir, segments, producers, epochs: leader_epochs, .. } = self;
        for (index, segment) in segments.iter().enumerate() {
            let next = segments.get(index + 1).map_or(i64::MAX, |next| next.base);
            if segment.base >= to || (next <= from && !epochs) {
                continue;
            }
            let start = if epochs { segment.base } else { from.max(segment.base) };
            let visited = segment.visit_from(dir, start, |position, header| {
                if header.base_offset.0 >= to {
                    return Ok(Some(()));
                }
                if epochs {
                    assign_epoch(leader_epochs, header);
                }
                replay_batch(producers, from, dir, segment, position, header)?;
                Ok(None)
            });
            match visited {
                // Unreadable batches are skipped. Their readers detect the damage.
                Err(LogError::Corrupt(damage)) => tracing::error!(event = "log.damaged", "{damage}"),
                result => drop(result?),
            }
        }
        producers.note_replayed_unchecked(from..to);
        producers.end = producers.end.max(to);
        Ok(())
    }

    /// Ensures that the log has a segment and does not end before `log_start`. Removes segments that are completely below it.
    fn ensure_segment(&mut self, log_end: i64, log_start: i64, is_new: bool) -> Result<i64, LogError> {
        if self.segments.last().is_some_and(|_| log_end >= log_start) {
            return Ok(log_end);
        }
        if !self.segments.is_empty() {
            let dir = self.dir.path.display();
            tracing::warn!(
                event = "log.truncated",
                "{dir}: the log ends at {log_end}, before its start {log_start}: dropping its segments"
            );
            let size = self.segments.iter().map(|segment| segment.size).sum();
            self.report.damage.get_or_insert_with(|| Damage {
                file: self.dir.path.clone(),
                position: 0,
                offset: Offset(log_start),
                reason: format!("the log ends at offset {log_end}, before its start {log_start}"),
                bytes_cut: size,
                segments_dropped: self.segments.len(),
            });
            for segment in std::mem::take(&mut self.segments) {
                remove_segment(&self.dir, segment.base)?;
            }
            self.has_changed = true;
        }
        self.epochs.clear();
        self.producers.clear(log_start);
        while let Some(offset) = self.snapshots.first().copied() {
            self.remove_snapshot(offset)?;
        }
        // Removed files must not reappear beside the new segment. New logs have removed nothing and need no sync.
        if std::mem::replace(&mut self.has_changed, true) && !is_new {
            self.sync_dir()?;
        }
        let preallocated = self.config.preallocated_bytes();
        self.segments.reserve_exact(1);
        self.segments.push(if is_new {
            Segment::create_first(&self.dir, log_start, preallocated, self.now)?
        } else {
            Segment::create(&self.dir, log_start, preallocated, self.now)?
        });
        Ok(log_start)
    }

    /// Removes producer snapshots, except the newest one and those at the start of segments.
    fn remove_stray_snapshots(&mut self, log_end: i64) -> Result<(), StorageError> {
        let within = self.segments.first().map_or(log_end, |segment| segment.base)..=log_end;
        let newest = self.snapshots.range(..=log_end).next_back().copied();
        for offset in self.snapshots.clone() {
            let at_segment = self.segments.binary_search_by_key(&offset, |segment| segment.base).is_ok();
            if !within.contains(&offset) || (!at_segment && Some(offset) != newest) {
                self.remove_snapshot(offset)?;
            }
        }
        Ok(())
    }
}

fn read_failed(dir: &PartitionDir, segment: &Segment, error: &io::Error) -> LogError {
    dir.log_dir.fail("reading", segment.path(dir), error).into()
}

/// Reads the marker in a control batch.
pub(crate) fn marker_at(
    dir: &PartitionDir,
    segment: &Segment,
    position: u64,
    header: &BatchHeader,
) -> Result<Option<(EndTxnMarker, Timestamp)>, LogError> {
    marker_read_by(dir, segment, position, header, || segment.read_batch(dir, position, header))
}

fn marker_read_by(
    dir: &PartitionDir,
    segment: &Segment,
    position: u64,
    header: &BatchHeader,
    read: impl FnOnce() -> Result<Bytes, StorageError>,
) -> Result<Option<(EndTxnMarker, Timestamp)>, LogError> {
    if !header.attributes.is_control() || !header.has_producer() || header.size > CONTROL_BATCH_BYTES_MAX {
        return Ok(None);
    }
    let batch = Batch { header: *header, bytes: read()? };
    EndTxnMarker::of_batch(&batch)
        .map_err(|error| segment.corruption(dir, position, header.base_offset.0, error.to_string()))
}

/// Applies a stored batch to the producer state, unless all of it is below `from`. The log start may be inside a batch, whose
/// other records remain readable.
pub(crate) fn replay_batch(
    producers: &mut ProducerStates,
    from: i64,
    dir: &PartitionDir,
    segment: &Segment,
    position: u64,
    header: &BatchHeader,
) -> Result<(), LogError> {
    if header.next_offset().0 > from {
        let marker = marker_at(dir, segment, position, header)?;
        // The transaction index has the aborted transactions already.
        if let Some(completed) = producers.apply(header, marker) {
            producers.complete(completed);
        }
    }
    Ok(())
}

/// Removes a segment's files, the log first. The next start removes remaining indexes.
pub(crate) fn remove_segment(dir: &PartitionDir, base: i64) -> Result<(), StorageError> {
    let suffixes = [LOG_SUFFIX, offset_index::SUFFIX, time_index::SUFFIX, txn_index::SUFFIX, producer_snapshot::SUFFIX];
    suffixes.iter().try_for_each(|suffix| dir.remove(&dir.file(base, suffix)))
}
