//! Opens the files of a log, and restores a valid log after a crash. This corresponds to Kafka's `LogLoader` and
//! `LogSegment.recover`.
//!
//! A power failure may lose any unsynced page, so intact batches can follow a torn one. Keeping them would leave a hole
//! in the log:
//!
//! ```text
//!                      recovery point
//!                            v
//! segment    | 0      | 100                        | 200    |
//! on disk    | intact | intact  intact  torn  ...  | intact |
//! recovered  | intact | intact  intact |
//!             trusted   scanned         truncated, and segment 200 is dropped
//! ```
//!
//! 1. Interrupted deletions and compactions are completed or undone ([`leftovers`]).
//! 2. After a crash, all batches from the segment that contains the recovery point on are read and their CRCs checked
//!    ([`scanning`]). At the first corrupt batch the log is truncated and later segments are dropped, as in Kafka.
//!    Batches that the disk cannot read are marked and skipped. If they are the last ones, the log end is unknown, and
//!    the log fails to open.
//! 3. Missing, empty and incomplete indexes ([`indexes`]), the leader epochs and the producer state are rebuilt from
//!    the batches.
//!
//! After a clean shutdown the files are trusted. Missing and implausible parts are rebuilt, and the last segment is
//! scanned only if its end is corrupt or unreadable.

#![deny(clippy::unwrap_used, clippy::indexing_slicing)]

use std::collections::BTreeSet;
use std::io;

use std::path::PathBuf;
use std::sync::Arc;

use bytes::{Buf, Bytes};
use odradek_common::fs::read_file;
use odradek_common::seeded_bugs::{Bug, active};
use odradek_common::{Offset, time::Timestamp};
use odradek_records::{Batch, BatchHeader, EndTxnMarker};

use crate::config::{LogConfig, ProducerStateConfig};
use crate::error::{LogError, StorageError};
use crate::gaps::{self, LogGaps};
use crate::leader_epochs::LeaderEpochs;
use crate::log_dir::journal::link;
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
/// The size limit of a control batch that is parsed for a transaction marker. A real marker has 78 bytes.
pub(crate) const CONTROL_BATCH_BYTES_MAX: usize = 64 * 1024;

/// The input to a log's recovery: its state according to the checkpoint files of its log directory.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Recovery {
    /// All records below this offset are durable, so the segments before the one that contains it need no scan.
    pub recovery_point: Offset,
    /// The checkpointed log start offset, as set by DeleteRecords or retention.
    pub log_start: Offset,
    /// False if the checkpoint has no start offset for this log, in which case it is derived from the log's files.
    pub is_start_stored: bool,
    /// True if the files can be trusted without a scan, as after a clean shutdown.
    pub clean: bool,
    /// The offset up to which the log has been compacted, if it ever was.
    pub cleaned_to: Option<Offset>,
    /// The checkpointed high watermark. If recovery truncates below it, the removed records may be committed, and are
    /// saved as a tail unless the log is a future replica.
    pub committed: Offset,
}

impl Recovery {
    /// The recovery input of a newly created log.
    pub const NEW: Self = Self {
        recovery_point: Offset::ZERO,
        log_start: Offset::ZERO,
        is_start_stored: false,
        clean: true,
        cleaned_to: None,
        committed: Offset::ZERO,
    };
}

/// The corrupt or missing records at which recovery has truncated a log. `file` is the log's directory if the only
/// fault is that the log ended before its start offset.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Damage {
    pub file: PathBuf,
    /// The byte position in `file` at which the valid batches end.
    pub position: u64,
    /// The offset to which the log was truncated.
    pub offset: Offset,
    pub reason: String,
    /// The number of bytes truncated from `file`.
    pub bytes_truncated: u64,
    /// The number of later segments that were dropped.
    pub segments_dropped: usize,
}

/// Result of opening a log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RecoveryReport {
    /// The number of segments whose batches were read and verified, including one that was truncated at corruption.
    pub segments_scanned: usize,
    /// The number of bytes in the scanned segments, without those that were truncated.
    pub bytes_scanned: u64,
    pub indexes_rebuilt: usize,
    pub damage: Option<Damage>,
    /// The end offset of the intact batches that followed a batch with a wrong CRC in its segment, and were truncated
    /// with it. It is not set after a torn write, which a power failure explains.
    pub valid_end: Option<Offset>,
    /// True if the log has a journal link that the replay could not complete, so that it may lack acknowledged records.
    /// The link stays until [`Log::forget_missing_journal`](crate::Log::forget_missing_journal).
    pub lacks_journal: bool,
}

impl RecoveryReport {
    /// The report for a log that needed no recovery, which is the usual case.
    pub const NOTHING: Self = Self {
        segments_scanned: 0,
        bytes_scanned: 0,
        indexes_rebuilt: 0,
        damage: None,
        valid_end: None,
        lacks_journal: false,
    };
}

/// The state of a log while it is being opened and recovered.
pub(crate) struct LogLoader {
    pub dir: Arc<PartitionDir>,
    pub config: Arc<LogConfig>,
    pub now: Timestamp,
    pub segments: Vec<Segment>,
    pub epochs: LeaderEpochs,
    pub producers: ProducerStates,
    pub report: RecoveryReport,
    /// True if files were created, renamed or removed, so that the directory needs an fsync.
    pub has_changed: bool,
    /// The offsets of the producer snapshots on disk.
    snapshots: BTreeSet<i64>,
    cleaned_to: i64,
    committed: Offset,
    /// The base offsets of the `.log.deleted` files. A segment at such an offset is taken for the result of a
    /// compaction shortly before the crash, which may not have written the cleaner checkpoint.
    replaced: BTreeSet<i64>,
}

/// Parses the base offset in a file name with this suffix.
pub(crate) fn base_of(name: &str, suffix: &str) -> Option<i64> {
    let digits = name.strip_suffix(suffix)?;
    (digits.len() == 20).then(|| digits.parse().ok()).flatten()
}

/// Returns the suffix that marks a file as left over from an interrupted deletion, compaction or write, if it has one.
pub(crate) fn leftover_suffix(name: &str) -> Option<&'static str> {
    let suffixes = [DELETED_SUFFIX, CLEANED_SUFFIX, SWAP_SUFFIX, TEMPORARY_SUFFIX];
    suffixes.into_iter().find(|suffix| name.ends_with(suffix) && name != gaps::FILE)
}

/// Parses the base offset in a file name with any suffix.
fn base_of_any(name: &str) -> Option<i64> {
    name.get(..20)?.parse().ok()
}

impl LogLoader {
    /// Opens and recovers the log in `dir`. Returns its state and its log end offset.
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

        let mut names = if is_new { Vec::new() } else { loader.names()? };
        // After a clean shutdown, a link is a leftover, as in a copy that was begun while the broker was running.
        if !recovery.clean && !active(Bug::MissingJournalIgnored) {
            loader.report.lacks_journal = names.extract_if(.., |name| link::parse(name).is_some()).count() > 0;
        }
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
        // After a crash, the last segment may end with zeros or a torn batch, so only the scan can find the log end.
        let clean_end = if scan_from.is_none() { loader.clean_end() } else { Ok(recovery.log_start.0) };
        let mut log_end = match clean_end {
            Ok(end) => end,
            Err(LogError::Corrupt(damage)) => {
                // The last segment is corrupt despite a clean shutdown, so it is scanned as after a crash.
                tracing::error!(event = "log.damaged", "{damage}; reading the whole segment");
                scan_from = Some(loader.segments.len().saturating_sub(1));
                recovery.log_start.0
            }
            // The unreadable block may merely share a page cache folio with the last batches. The scan can bypass the
            // cache and read them.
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
            log_end = loader.scan_segments(first, recovery.recovery_point, stored.as_deref().unwrap_or_default())?;
        }

        let log_end = loader.ensure_segment(log_end, recovery.log_start.0, is_new)?;
        loader.remove_stray_snapshots(log_end)?;
        loader.epochs.truncate_end(Offset(log_end));

        if stored.as_deref() == Some(loader.epochs.entries()) {
            // The scan has rebuilt the same entries, so the file is not rewritten. For thousands of logs, that would
            // take longer than the scans.
            loader.epochs.mark_saved();
        }
        loader.epochs.save_unless_disk_full(&loader.dir)?;
        Ok((loader, Offset(log_end)))
    }

    /// Creates a loader from state that is already known, without touching any file.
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

    /// Opens the segments in order, and lists the producer snapshots. Deletes index files that have no `.log` file,
    /// unless they lie in a hole between segments. There they prove that a segment was lost, and that the hole is not
    /// from Kafka's compaction.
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
                self.dir.request_check(Offset(base));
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

    /// Loads the damage marks. An unreadable file is ignored, because the next read or the background scrub finds the
    /// corruption again.
    fn load_marks(&self) {
        let bytes = read_file(&*self.dir.fs, &self.dir.path.join(marks::FILE), marks::FILE_BYTES_MAX);
        let stored = bytes.ok().and_then(|bytes| DamageMarks::decode(&bytes));
        self.dir.change_marks(|marks| *marks = stored.clone().unwrap_or_default());
        self.dir.set_stored_marks(stored);
    }

    /// Loads the compaction horizon and the inherited gaps. A corrupt or unreadable file counts as missing.
    fn load_gaps(&self) {
        let bytes = read_file(&*self.dir.fs, &self.dir.path.join(gaps::FILE), gaps::FILE_BYTES_MAX);
        if let Some(gaps) = bytes.ok().and_then(|bytes| LogGaps::decode(&bytes)) {
            self.dir.set_gaps(gaps);
        }
    }

    /// Loads the stored checksums of the transaction indexes. An index that gets none is compared with its batches
    /// before its first use.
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
            segment.was_longer |= segment.base == base && segment.size < size;
            segment.lacks_successor |= segment.base < base && checksum != 0;
        }
    }

    fn segment_index(&self, offset: i64) -> usize {
        self.segments.partition_point(|segment| segment.base <= offset).saturating_sub(1)
    }

    /// Returns the log end offset according to the last segment's index and batch headers, without checking CRCs.
    fn clean_end(&self) -> Result<i64, LogError> {
        self.segments.last().map_or(Ok(0), |segment| segment.next_offset(&self.dir))
    }

    /// Loads the newest valid producer snapshot at or before `end`, and returns the offset from which batches must be
    /// replayed. Snapshots below the log start offset are not used, because the batches after them may have been
    /// deleted.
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

    /// Replays the batches in `from..to` into the producer state. If `epochs` is true, it also rebuilds the leader
    /// epochs from all batches below `to`. Only batch headers and control batches are read.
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
                // The rest of a corrupt segment is skipped. Reads of those offsets will detect the corruption.
                Err(LogError::Corrupt(damage)) => tracing::error!(event = "log.damaged", "{damage}"),
                result => drop(result?),
            }
        }

        producers.set_replayed_unchecked(from..to);
        producers.end = producers.end.max(to);
        Ok(())
    }

    /// Ensures that the log has a segment and does not end before `log_start`. If it does end earlier, all segments are
    /// replaced by an empty one at `log_start`. Returns the log end offset.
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
                bytes_truncated: size,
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

        // The deletions are synced first, so that a crash cannot bring old files back beside the new segment. A new log
        // has deleted nothing.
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

    /// Deletes the producer snapshots outside the log, and all others except the newest one and those at a segment's
    /// base offset.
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

/// Reads the transaction marker of the batch at `position`. Returns `None` if the batch is not a marker.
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

/// Applies a stored batch to the producer state, unless it lies entirely below `from`. A batch that straddles `from` is
/// applied, because the log start offset may lie inside a batch whose later records remain readable.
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
        // The resulting abort entry is discarded, because the transaction index already has it.
        if let Some(completed) = producers.apply(header, marker) {
            producers.complete(completed);
        }
    }
    Ok(())
}

/// Deletes a segment's files. The `.log` file goes first, so that a crash leaves only derived files.
pub(crate) fn remove_segment(dir: &PartitionDir, base: i64) -> Result<(), StorageError> {
    let suffixes = [LOG_SUFFIX, offset_index::SUFFIX, time_index::SUFFIX, txn_index::SUFFIX, producer_snapshot::SUFFIX];
    suffixes.iter().try_for_each(|suffix| dir.remove(&dir.file(base, suffix)))
}
