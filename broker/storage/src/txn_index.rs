//! The transaction index (`.txnindex`), which lists the aborted transactions that end in a segment, for
//! `read_committed` consumers. An entry has `version: i16, producer id: i64, first offset: i64, last offset: i64, last
//! stable offset: i64`. The file is created with its first entry.
//!
//! The format has no checksum, so one is kept in memory, and what a lookup reads is verified against it. If there is
//! none or it does not match, a reader gets a [`TxnIndexVerification`] to run instead of the entries.
//!
//! The first fetch reads the whole file. Later ones read only the blocks that concern their offsets (`blocks`).

#![deny(clippy::unwrap_used, clippy::indexing_slicing)]

mod blocks;

use std::io::{self, IoSlice};
use std::ops::Range;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};

use odradek_common::crc32c;
use odradek_common::fs::{File, OpenMode, is_full};
use odradek_common::{Offset, ProducerId};
use parking_lot::Mutex;

use self::blocks::IndexBlocks;
pub(crate) use self::blocks::Overlap;
use crate::partition_dir::{PartitionDir, UnsyncedFile};
use crate::read_mode::{ColdRange, FileRole, ReadMode};

pub(crate) const SUFFIX: &str = ".txnindex";
/// The file with the checksums of all transaction indexes of a log. See `log::aborted`.
pub(crate) const CHECKSUMS_FILE: &str = "txnindex-checksums";
/// The size limit of `txnindex-checksums`, enough for three million segments.
pub(crate) const CHECKSUMS_FILE_BYTES_MAX: u64 = 64 << 20;
pub(crate) const ENTRY_BYTES: usize = 34;
const VERSION: i16 = 0;
/// The size limit of a transaction index. A valid file never reaches it, because each 34-byte entry requires a 78-byte
/// marker in the segment.
pub(crate) const FILE_BYTES_MAX: u64 = 1 << 31;

/// An aborted transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AbortedTxn {
    pub producer_id: ProducerId,
    /// The offset of the transaction's first record in this partition.
    pub first_offset: Offset,
    /// The offset of the transaction's abort marker.
    pub last_offset: Offset,
    /// The first offset of the oldest transaction that was still open after the marker, or the offset after the marker
    /// if there was none.
    pub last_stable_offset: Offset,
}

impl AbortedTxn {
    fn encode(&self) -> [u8; ENTRY_BYTES] {
        let mut entry = [0; ENTRY_BYTES];
        let (version, numbers) = entry.split_at_mut(2);
        version.copy_from_slice(&VERSION.to_be_bytes());
        let values = [self.producer_id.0, self.first_offset.0, self.last_offset.0, self.last_stable_offset.0];
        for (target, value) in numbers.as_chunks_mut().0.iter_mut().zip(values) {
            *target = value.to_be_bytes();
        }
        entry
    }

    pub(crate) fn decode(entry: &[u8]) -> Option<Self> {
        let (version, numbers) = entry.split_first_chunk()?;
        if i16::from_be_bytes(*version) != VERSION {
            return None;
        }
        let mut values = numbers.as_chunks().0.iter().copied().map(i64::from_be_bytes);
        Some(Self {
            producer_id: ProducerId(values.next()?),
            first_offset: Offset(values.next()?),
            last_offset: Offset(values.next()?),
            last_stable_offset: Offset(values.next()?),
        })
    }
}

fn invalid() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, "the transaction index is corrupt")
}

fn checksum_of(entries: &[AbortedTxn]) -> u32 {
    entries.iter().fold(0, |checksum, txn| crc32c::crc32c_append(checksum, &txn.encode()))
}

fn decode_all(bytes: &[u8]) -> io::Result<Vec<AbortedTxn>> {
    bytes.chunks(ENTRY_BYTES).map(|entry| AbortedTxn::decode(entry).ok_or_else(invalid)).collect()
}

/// The verification of a transaction index against its segment's batches. All copies of the segment share it, so that
/// appends can continue while it runs.
#[derive(Debug, Default)]
pub(crate) struct TxnIndexVerification {
    /// True if there is a reason to doubt the index file, such as a wrong checksum, so it is not merely unverified.
    pub is_suspect: bool,
    /// Held by the thread that runs the comparison, so that it runs only once at a time.
    pub running: Mutex<()>,
    /// A lower bound for the first offset of every transaction that ends in this segment or later.
    pub first_open: OnceLock<Offset>,
    /// True if the last attempt could not read the batches, and that error has not been returned to a reader yet.
    pub has_failed: AtomicBool,
    state: Mutex<ComparisonState>,
}

#[derive(Debug, Default)]
struct ComparisonState {
    /// While the comparison runs, the entries appended since it was requested. Once it is complete, all correct
    /// entries.
    entries: Vec<AbortedTxn>,
    /// Whether the index file turned out to be correct, or `None` until the comparison is complete.
    is_intact: Option<bool>,
}

impl TxnIndexVerification {
    /// Completes the comparison with the correct `entries` of the compared snapshot. Entries that were appended
    /// meanwhile are added.
    pub fn complete(&self, mut entries: Vec<AbortedTxn>, is_intact: bool) {
        let mut state = self.state.lock();
        let last = entries.last().map(|txn| txn.last_offset);
        entries.extend(state.entries.iter().filter(|txn| Some(txn.last_offset) > last));
        *state = ComparisonState { entries, is_intact: Some(is_intact) };
    }

    /// Returns the correct entries, or `None` if the comparison is not complete.
    pub fn entries(&self) -> Option<Vec<AbortedTxn>> {
        let state = self.state.lock();
        state.is_intact.map(|_| state.entries.clone())
    }
}

/// The evidence that a transaction index file is correct: none, a known checksum, or a comparison with the batches.
#[derive(Clone, Debug)]
enum Proof {
    None,
    Checksum(u32),
    Comparison(Arc<TxnIndexVerification>),
}

#[derive(Debug)]
pub(crate) struct TxnIndex {
    base: i64,
    /// The length of the file.
    bytes: u64,
    dirty: bool,
    /// True if the file exists.
    exists: bool,
    proof: Mutex<Proof>,
    /// The summary of the file, from the first lookup that verified it. It is used only while its checksum is the
    /// index's.
    blocks: Mutex<Option<Arc<IndexBlocks>>>,
}

impl Clone for TxnIndex {
    fn clone(&self) -> Self {
        let proof = Mutex::new(self.proof.lock().clone());
        let blocks = Mutex::new(self.blocks.lock().clone());
        Self { proof, blocks, ..*self }
    }
}

impl TxnIndex {
    /// Creates the index of a new segment. Its file is created with the first entry.
    pub fn new(base: i64) -> Self {
        let proof = Mutex::new(Proof::Checksum(0));
        Self { base, bytes: 0, dirty: false, exists: false, proof, blocks: Mutex::default() }
    }

    /// Creates the index of an existing segment, whose file has `bytes` bytes or is missing. It starts out unverified.
    pub fn existing(base: i64, bytes: Option<u64>) -> Self {
        Self { bytes: bytes.unwrap_or(0), exists: bytes.is_some(), proof: Mutex::new(Proof::None), ..Self::new(base) }
    }

    /// Sets the checksum that an earlier process has stored.
    pub fn set_checksum(&mut self, checksum: u32) {
        *self.proof.get_mut() = Proof::Checksum(checksum);
    }

    /// Returns the checksum that the file should have, if it is known.
    pub fn checksum(&self) -> Option<u32> {
        match self.proof() {
            Proof::None => None,
            Proof::Checksum(checksum) => Some(checksum),
            Proof::Comparison(comparison) => comparison.entries().map(|entries| checksum_of(&entries)),
        }
    }

    /// Returns the current evidence. A comparison that has found the file correct is first replaced by a checksum.
    fn proof(&self) -> Proof {
        let mut proof = self.proof.lock();
        let mut checksum = None;
        if let Proof::Comparison(comparison) = &*proof {
            let state = comparison.state.lock();
            if state.is_intact == Some(true) {
                checksum = Some(checksum_of(state.entries.get(..self.count()).unwrap_or(&state.entries)));
            }
        }
        if let Some(checksum) = checksum {
            *proof = Proof::Checksum(checksum);
        }
        proof.clone()
    }

    /// Returns the comparison with the batches that must run before the index is used. An existing one is reused,
    /// unless the index has become suspect since it began.
    fn request_verification(&self, is_suspect: bool) -> Arc<TxnIndexVerification> {
        let mut proof = self.proof.lock();
        if let Proof::Comparison(comparison) = &*proof {
            let is_intact = comparison.state.lock().is_intact;
            if !is_suspect || is_intact.map_or(comparison.is_suspect, |is_intact| !is_intact) {
                return comparison.clone();
            }
        }
        let comparison = Arc::new(TxnIndexVerification { is_suspect, ..TxnIndexVerification::default() });
        *proof = Proof::Comparison(comparison.clone());
        comparison
    }

    /// Returns the length of the file, or `None` if it does not exist.
    pub fn stored_bytes(&self) -> Option<u64> {
        self.exists.then_some(self.bytes)
    }

    /// Returns true if the file has entries, and no partial one at its end.
    pub fn has_entries(&self) -> bool {
        self.bytes > 0 && self.bytes.is_multiple_of(ENTRY_BYTES as u64)
    }

    pub fn count(&self) -> usize {
        self.bytes as usize / ENTRY_BYTES
    }

    /// Marks the index as suspect, so that it is compared with the batches before its next use.
    pub fn distrust(&self) {
        self.request_verification(true);
    }

    /// Returns true if the file is known or suspected to be wrong.
    pub fn is_distrusted(&self) -> bool {
        let Proof::Comparison(comparison) = self.proof() else { return false };
        let is_intact = comparison.state.lock().is_intact;
        is_intact.map_or(comparison.is_suspect, |is_intact| !is_intact)
    }

    /// Returns the correct entries, if a comparison with the batches has found the file wrong.
    pub fn corrected(&self) -> Option<Vec<AbortedTxn>> {
        let Proof::Comparison(comparison) = self.proof() else { return None };
        comparison.entries()
    }

    fn open(&self, dir: &PartitionDir) -> io::Result<Arc<dyn File>> {
        Ok(dir.open(self.base, SUFFIX, OpenMode::Create)?.0)
    }

    pub fn append(&mut self, dir: &PartitionDir, txn: &AbortedTxn) -> io::Result<()> {
        let file = self.open(dir)?;
        // The file needs an fsync even if the write fails on a full disk, or the truncated partial write could reappear
        // after a crash.
        (self.dirty, self.exists) = (true, true);
        if let Err(error) = file.write_all_at(&[IoSlice::new(&txn.encode())], self.bytes) {
            if is_full(&error) {
                file.set_len(self.bytes)?;
            }
            return Err(error);
        }
        self.bytes += ENTRY_BYTES as u64;
        if let Some(blocks) = self.blocks.get_mut() {
            Arc::make_mut(blocks).push(txn);
        }
        match self.proof.get_mut() {
            Proof::None => {}
            Proof::Checksum(checksum) => *checksum = crc32c::crc32c_append(*checksum, &txn.encode()),
            Proof::Comparison(comparison) => comparison.state.lock().entries.push(*txn),
        }
        Ok(())
    }

    /// Returns all entries in the order of their markers, or as the inner error the comparison that must run first.
    /// Fails only if no file descriptor is free, if the read would block in non-blocking mode, or if the segment was
    /// removed from the log meanwhile.
    pub fn entries(
        &self,
        dir: &PartitionDir,
        mode: ReadMode<'_>,
        is_retired: impl FnOnce() -> bool,
    ) -> io::Result<Result<Vec<AbortedTxn>, Arc<TxnIndexVerification>>> {
        self.look_up(dir, is_retired, |entries| entries, |_| self.stored(dir, mode))
    }

    /// Like [`TxnIndex::entries`], for the transactions that overlap `offsets`.
    pub fn overlap(
        &self,
        dir: &PartitionDir,
        mode: ReadMode<'_>,
        offsets: &Range<Offset>,
        is_retired: impl FnOnce() -> bool,
    ) -> io::Result<Result<Overlap, Arc<TxnIndexVerification>>> {
        let of_entries = |entries: Vec<AbortedTxn>| Overlap::of(&entries, offsets);
        self.look_up(dir, is_retired, of_entries, |checksum| self.stored_overlap(dir, mode, offsets, checksum))
    }

    /// Answers a lookup with `of_file` if the file's checksum is known, and otherwise with `of_entries` from a
    /// completed comparison.
    fn look_up<T>(
        &self,
        dir: &PartitionDir,
        is_retired: impl FnOnce() -> bool,
        of_entries: impl FnOnce(Vec<AbortedTxn>) -> T,
        of_file: impl FnOnce(u32) -> io::Result<T>,
    ) -> io::Result<Result<T, Arc<TxnIndexVerification>>> {
        match self.proof() {
            Proof::None => Ok(Err(self.request_verification(false))),
            Proof::Comparison(comparison) => Ok(comparison.entries().map(of_entries).ok_or(comparison)),
            Proof::Checksum(checksum) => match of_file(checksum) {
                Err(error) if is_full(&error) || error.kind() == io::ErrorKind::WouldBlock => Err(error),
                Err(_) if is_retired() => {
                    Err(io::Error::new(io::ErrorKind::WouldBlock, "the segment has left the log"))
                }
                Err(error) => {
                    let path = dir.file(self.base, SUFFIX);
                    tracing::warn!(event = "index.damaged", "{}: {error}; reading the batches", path.display());
                    Ok(Err(self.request_verification(true)))
                }
                Ok(found) => Ok(Ok(found)),
            },
        }
    }

    /// Finds the transactions that overlap `offsets` in a file that must have this `checksum`. It reads the whole file
    /// only if `blocks` is missing or outdated.
    fn stored_overlap(
        &self,
        dir: &PartitionDir,
        mode: ReadMode<'_>,
        offsets: &Range<Offset>,
        checksum: u32,
    ) -> io::Result<Overlap> {
        let blocks = self.blocks.lock().clone();
        if let Some(blocks) = blocks.filter(|blocks| blocks.checksum() == checksum) {
            return blocks.overlap(offsets, |bytes| self.read_bytes(dir, mode, bytes));
        }

        let entries = self.read(dir, mode)?;
        let blocks = IndexBlocks::of(&entries);
        if blocks.checksum() != checksum {
            return Err(invalid());
        }
        if !entries.is_empty() {
            *self.blocks.lock() = Some(Arc::new(blocks));
        }
        Ok(Overlap::of(&entries, offsets))
    }

    /// Like [`TxnIndex::read`], but also fails if the file does not match its known checksum.
    pub fn stored(&self, dir: &PartitionDir, mode: ReadMode<'_>) -> io::Result<Vec<AbortedTxn>> {
        let entries = self.read(dir, mode)?;
        match self.proof() {
            Proof::Checksum(checksum) if checksum != checksum_of(&entries) => Err(invalid()),
            _ => Ok(entries),
        }
    }

    /// Reads the entries in the file, without verifying them. Fails with `InvalidData` if the file is malformed.
    pub fn read(&self, dir: &PartitionDir, mode: ReadMode<'_>) -> io::Result<Vec<AbortedTxn>> {
        if self.bytes > FILE_BYTES_MAX {
            return Err(invalid());
        }
        decode_all(&self.read_bytes(dir, mode, 0..self.bytes)?)
    }

    fn read_bytes(&self, dir: &PartitionDir, mode: ReadMode<'_>, range: Range<u64>) -> io::Result<Vec<u8>> {
        let Range { start, end } = range;
        let mut bytes = vec![0; (end - start) as usize];
        if !bytes.is_empty() {
            let (file, path) = dir.open(self.base, SUFFIX, OpenMode::Read)?;
            let read = mode.reader(&file, FileRole::Index).read_exact_at(&mut bytes, start);
            if read.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock) {
                // The background load requests a check if it fails. Otherwise an unreadable file would look like a
                // cache miss to every retry.
                let (log_dir, len) = (dir.log_dir.clone(), bytes.len());
                let load = move || {
                    file.read_exact_at(&mut vec![0; len], start)
                        .unwrap_or_else(|_| log_dir.request_check_of_file(&path))
                };
                mode.would_block(dir, ColdRange::of_transactions(dir.log_dir.id, load));
            }
            read?;
        }
        Ok(bytes)
    }

    /// Removes the entries whose marker is at or after `offset`. A corrupt file is left unchanged, and flagged for a
    /// rebuild.
    pub fn truncate_to(&mut self, dir: &PartitionDir, offset: i64) -> io::Result<()> {
        let is_proven = matches!(self.proof(), Proof::Checksum(_));
        let mut entries = match self.stored(dir, ReadMode::Blocking) {
            Err(error) if is_full(&error) => return Err(error),
            Err(_) => {
                *self.proof.get_mut() = Proof::None;
                self.distrust();
                return Ok(());
            }
            Ok(entries) => entries,
        };
        entries.truncate(entries.iter().take_while(|txn| txn.last_offset.0 < offset).count());
        self.set_bytes(dir, (entries.len() * ENTRY_BYTES) as u64)?;
        *self.proof.get_mut() = if is_proven { Proof::Checksum(checksum_of(&entries)) } else { Proof::None };
        Ok(())
    }

    /// Removes all entries. Even a file that is already empty is marked for an fsync: a killed process may have emptied
    /// it without one, and the old content would reappear after a power failure.
    pub fn reset(&mut self, dir: &PartitionDir) -> io::Result<()> {
        self.mark_unsynced();
        self.set_bytes(dir, 0)?;
        self.set_checksum(0);
        Ok(())
    }

    fn set_bytes(&mut self, dir: &PartitionDir, bytes: u64) -> io::Result<()> {
        assert!(bytes.is_multiple_of(ENTRY_BYTES as u64), "an index is cut between two entries");
        if bytes != self.bytes {
            self.open(dir)?.set_len(bytes)?;
            self.bytes = bytes;
            *self.blocks.get_mut() = None;
            self.dirty = true;
        }
        Ok(())
    }

    pub fn mark_unsynced(&mut self) {
        self.dirty |= self.exists;
    }

    /// Cancels the pending fsync. Call it before the file is deleted.
    pub fn discard_unsynced(&mut self) {
        self.dirty = false;
    }

    /// Returns true if the file needs an fsync.
    pub fn is_unsynced(&self) -> bool {
        self.dirty
    }

    pub fn take_unsynced(&mut self, dir: &PartitionDir) -> Option<UnsyncedFile> {
        std::mem::take(&mut self.dirty).then(|| UnsyncedFile::new(dir.file(self.base, SUFFIX)))
    }
}
