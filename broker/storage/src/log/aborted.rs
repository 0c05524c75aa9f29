//! The aborted transactions of a log, for readers, uploads, retention and the cleaner.
//!
//! A transaction index is used only if it has its expected checksum. Any other is first compared with the batches of its segment,
//! without the partition's lock. The file `txnindex-checksums` saves that work after a restart:
//!
//! ```text
//! for each segment: base offset i64 | bytes of the segment u64 | CRC-32C of its transaction index u32
//! ```
//!
//! The file is written when a segment or the log is closed, and never synced. An entry that is missing, outdated or damaged only
//! causes a comparison.

use std::io::{self, ErrorKind};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::BufMut;
use odradek_common::Offset;
use odradek_common::fs::{OpenMode, is_full, read_file};

use crate::checkpoints::overwrite;
use crate::error::{LogError, READING, StorageError};
use crate::log::{Log, LogView, retention};
use crate::partition_dir::PartitionDir;
use crate::read_mode::{ColdRange, ReadMode};
use crate::segment::Segment;
use crate::txn_index::{self, AbortedTxn, CHECKSUMS_FILE, CHECKSUMS_FILE_BYTES_MAX, Comparison};
use crate::walk::{STEP_BYTES, SegmentPiece};
use crate::{producer_snapshot, recovery};

/// A smaller log without aborted transactions is compared at once, and gets no file.
const CHECKSUMS_FROM_LOG_BYTES: u64 = 1 << 20;

/// The aborted transactions with records among `offsets`, which lie in segment number `first`. `None`: an index has to be compared,
/// which takes a `view`.
fn between(
    dir: &PartitionDir,
    segments: &[Arc<Segment>],
    mode: ReadMode<'_>,
    view: Option<&LogView>,
    first: usize,
    offsets: &Range<Offset>,
) -> Result<Option<Vec<AbortedTxn>>, LogError> {
    let mut aborted = Vec::new();
    for (index, segment) in segments.iter().enumerate().skip(first) {
        let ending_here =
            match segment.guard_txn_index(dir, segment.txn_index.entries(dir, mode, || segment.is_retired()))? {
                Ok(entries) => entries,
                Err(comparison) => {
                    // The producer snapshot spares a reader the comparison of all later segments.
                    if index > first && view.is_some() {
                        comparison.first_open.get_or_init(|| first_open_at(dir, segment.base));
                    }
                    if index > first && comparison.first_open.get().is_some_and(|open| *open >= offsets.end) {
                        break;
                    }
                    match view {
                        Some(view) => view
                            .compare(index, &comparison)
                            .inspect_err(|_| comparison.has_failed.store(true, Ordering::Relaxed))?,
                        None if comparison.has_failed.swap(false, Ordering::Relaxed) => {
                            let unknown = io::Error::other("the index cannot be compared with the batches");
                            let path = dir.file(segment.base, txn_index::SUFFIX);
                            return Err(dir.log_dir.error(READING, path, &unknown).into());
                        }
                        None => return Ok(None),
                    }
                }
            };
        for txn in ending_here {
            if txn.last_offset >= offsets.start && txn.first_offset < offsets.end {
                aborted.push(txn);
            }
            // Transactions that end after this marker have started after the range.
            if txn.last_stable_offset >= offsets.end {
                return Ok(Some(aborted));
            }
        }
        if let Some(next) = segments.get(index + 1).filter(|_| segment.txn_index.lacks_successor) {
            dir.check_hole(Offset(segment.end_offset(dir, mode)?)..Offset(next.base))?;
        }
    }
    Ok(Some(aborted))
}

/// No transaction that ends from `base` on has begun before the result.
fn first_open_at(dir: &PartitionDir, base: i64) -> Offset {
    let Ok(Some(producers)) = producer_snapshot::read(dir, base) else { return Offset::NONE };
    Offset(producers.values().filter_map(|entry| entry.txn_first_offset).fold(base, i64::min))
}

impl Log {
    /// The aborted transactions with records among `offsets`, which lie in segment number `first`.
    pub(super) fn aborted_between(
        &self,
        mode: ReadMode<'_>,
        first: usize,
        offsets: Range<Offset>,
    ) -> Result<Vec<AbortedTxn>, LogError> {
        if let Some(aborted) = between(&self.dir, &self.segments, mode, None, first, &offsets)? {
            return Ok(aborted);
        }
        let view = self.view();
        if let ReadMode::Blocking = mode {
            return view.aborted_between(first, offsets);
        }
        // The next lookup finds the result.
        let compare = move || drop(view.aborted_between(first, offsets.clone()));
        Err(mode.wait_for(&self.dir, ColdRange::of_transactions(self.dir.log_dir.id, compare)).into())
    }

    /// The content of the file with the checksums, if the log needs one.
    fn txn_checksums(&self) -> Option<Vec<u8>> {
        let has_entries = self.segments.iter().any(|segment| segment.txn_index.has_entries());
        if !has_entries && self.size_bytes() < CHECKSUMS_FROM_LOG_BYTES {
            return None;
        }
        let mut bytes = Vec::new();
        for segment in self.segments.iter().filter(|segment| segment.size > 0) {
            if let Some(checksum) = segment.txn_index.checksum() {
                bytes.put_i64(segment.base);
                bytes.put_u64(segment.size);
                bytes.put_u32(checksum);
            }
        }
        Some(bytes)
    }

    /// Writes the checksums of the transaction indexes. It reads nothing, because a segment rolls on a thread that serves requests.
    /// It overwrites the file in place, because ext4 writes a file to the disk within the call that renames it over another.
    pub(super) fn store_txn_checksums(&self) -> Result<(), StorageError> {
        let Some(bytes) = self.txn_checksums() else { return Ok(()) };
        let path = self.dir.path.join(CHECKSUMS_FILE);
        let written = self.dir.fs.open(&path, OpenMode::Create).and_then(|file| overwrite(&*file, &bytes));
        match written {
            Err(error) if is_full(&error) => Ok(()),
            result => self.dir.guard("writing", || path, result),
        }
    }

    /// Whether the file lacks the current checksums. A log that has not changed is closed without a write.
    pub(super) fn has_unstored_txn_checksums(&self) -> bool {
        self.txn_checksums().is_some_and(|bytes| {
            let path = self.dir.path.join(CHECKSUMS_FILE);
            read_file(&*self.dir.fs, &path, CHECKSUMS_FILE_BYTES_MAX).unwrap_or_default() != bytes
        })
    }
}

impl LogView {
    /// The aborted transactions with records among `offsets`, which lie in segment number `first`.
    pub(super) fn aborted_between(&self, first: usize, offsets: Range<Offset>) -> Result<Vec<AbortedTxn>, LogError> {
        let found = between(&self.dir, &self.segments, ReadMode::Blocking, Some(self), first, &offsets)?;
        Ok(found.expect("a view compares every index"))
    }

    /// The aborted transactions that end in segment number `index`.
    pub(super) fn aborted_ending_in(&self, index: usize) -> Result<Vec<AbortedTxn>, LogError> {
        let segment = &self.segments[index];
        let entries = segment.txn_index.entries(&self.dir, ReadMode::Blocking, || segment.is_retired());
        let entries = segment.guard_txn_index(&self.dir, entries)?;
        entries.or_else(|comparison| self.compare(index, &comparison))
    }

    /// Compares the index of segment number `index` with its batches, and returns the right entries.
    fn compare(&self, index: usize, comparison: &Comparison) -> Result<Vec<AbortedTxn>, LogError> {
        let _alone = comparison.running.lock();
        if let Some(entries) = comparison.entries() {
            return Ok(entries);
        }
        let dir = &self.dir;
        let segment = &self.segments[index];
        let stored = match segment.txn_index.stored(dir, ReadMode::Blocking) {
            Err(error) if is_full(&error) => return segment.guard_txn_index(dir, Err(error)),
            result => result.ok(),
        };
        let snapshots = retention::snapshot_offsets(dir)?.into_iter().collect();
        let found = recovery::aborted_in(dir, &self.segments, index, &snapshots);
        let is_intact = match (&stored, &found) {
            (None, _) => false,
            (Some(stored), Ok(found)) if stored == found => true,
            (_, Err(error)) if error.is_full() => false,
            (Some(_), _) => !comparison.is_suspect && self.may_lack_markers(index)?,
        };
        let entries = match (stored, found) {
            (Some(stored), _) if is_intact => stored,
            (_, Ok(found)) => found,
            (_, Err(error)) if error.is_full() => return Err(error),
            (_, Err(error)) => {
                // The repair of the segment writes the index too.
                dir.suspect(Offset(segment.base));
                return Err(error);
            }
        };
        if dir.truncations() != self.truncations {
            let truncated = io::Error::new(ErrorKind::WouldBlock, "the log was truncated meanwhile");
            return Err(dir.log_dir.error(READING, dir.path.clone(), &truncated).into());
        }
        comparison.complete(entries.clone(), is_intact);
        if !is_intact {
            // Compaction leaves other entries than the batches give, so only the segment's check calls this damage.
            let path = dir.file(segment.base, txn_index::SUFFIX);
            tracing::info!(event = "index.rebuilding", "{} differs from the batches: rebuilding it", path.display());
            dir.suspect(Offset(segment.base));
        }
        Ok(entries)
    }

    /// Whether the index may know more than the batches, because some are damaged or missing.
    fn may_lack_markers(&self, index: usize) -> Result<bool, LogError> {
        let Ok(mut walk) = self.walk(index)? else { return Ok(true) };
        while !walk.is_done() {
            for piece in walk.pieces(STEP_BYTES)? {
                let may_lack = match piece {
                    SegmentPiece::Batch { .. } => false,
                    SegmentPiece::Damage { .. } => true,
                    SegmentPiece::Hole(offsets) => self.dir.is_unexplained(&offsets),
                };
                if may_lack {
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }
}
