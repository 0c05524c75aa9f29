//! Chunks: sequences of whole batches, the unit in which a remote segment is indexed, downloaded and verified.
//!
//! The [`ChunkEntry`]s are the only offset and time index that a remote segment has. A [`ChunkFile`] is a downloaded
//! chunk. It is verified against its entry before anything is read from it, and finds its batches through an in-memory
//! index. The local disk may damage it later, so each read verifies the blocks that it has used, including the headers
//! that it has skipped. A batch's own checksum would not cover its base offset and leader epoch.

#![deny(clippy::unwrap_used, clippy::indexing_slicing)]

use std::io;
use std::ops::Range;
use std::sync::Arc;

use odradek_common::crc32c;
use odradek_common::fs::File;
use odradek_common::{Offset, time::Timestamp};
use odradek_records::{Batch, BatchHeader, HEADER_BYTES};

use crate::empty_batches::HiddenBatches;
use crate::scan::{LOOKUP_BUFFER_BYTES, Scan, ScanError};
use crate::timestamp_lookup::{TimestampLookup, first_record};

/// A chunk ends with the batch that reaches this size, or with the remote segment.
pub const CHUNK_BYTES: u64 = 5 << 20;

/// The minimum distance between the entries of a chunk's index in memory.
const INDEX_INTERVAL_BYTES: u64 = 32 << 10;
/// The unit in which a downloaded chunk is verified.
const BLOCK_BYTES: usize = 64 << 10;

/// One chunk of a tiered segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ChunkEntry {
    /// The byte position of the chunk in the remote segment's object.
    pub position: u64,
    pub bytes: u32,
    /// The CRC-32C of the whole chunk. It is needed because a batch's own CRC does not cover its base offset and leader
    /// epoch.
    pub crc: u32,
    /// The base offset of the chunk's first batch. `end` is the offset after its last batch.
    pub start: Offset,
    pub end: Offset,
    /// The largest timestamp in the chunk's first batch. `max_timestamp` is the largest in all its batches.
    pub first_timestamp: Timestamp,
    pub max_timestamp: Timestamp,
}

/// A chunk's file cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum ChunkError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("{0}")]
    Damaged(String),
}

impl From<ScanError> for ChunkError {
    fn from(error: ScanError) -> Self {
        match error {
            ScanError::Io(error) => Self::Io(error),
            ScanError::Batch(position, error) => Self::Damaged(format!("at byte {position} of the chunk: {error}")),
        }
    }
}

/// A local file that holds exactly one downloaded chunk. All its methods may block on the disk.
#[derive(Debug)]
pub struct ChunkFile {
    pub file: Arc<dyn File>,
    bytes: u64,
    /// A sparse index of the batches' base offsets and file positions, in ascending order.
    index: Vec<(Offset, u64)>,
    /// The CRC-32C of the file up to the start of each block, and lastly of the whole file.
    running_crcs: Vec<u32>,
    hidden: HiddenBatches,
}

impl ChunkFile {
    /// Verifies the whole file against the checksum in `entry`, and builds the in-memory index.
    pub fn check(file: Arc<dyn File>, entry: &ChunkEntry) -> Result<Self, ChunkError> {
        let bytes = u64::from(entry.bytes);
        let mut buffer = vec![0; BLOCK_BYTES];
        let mut crc = 0;
        let mut running_crcs = vec![crc];
        for position in (0..bytes).step_by(BLOCK_BYTES) {
            buffer.truncate((bytes - position) as usize);
            file.read_exact_at(&mut buffer, position)?;
            crc = crc32c::crc32c_append(crc, &buffer);
            running_crcs.push(crc);
        }
        if crc != entry.crc {
            let Range { start, end } = entry.start..entry.end;
            return Err(ChunkError::Damaged(format!("the offsets from {start} up to {end} fail their checksum")));
        }

        let mut index: Vec<(Offset, u64)> = Vec::new();
        let mut scan = Scan::new(&*file, 0, bytes, LOOKUP_BUFFER_BYTES);
        let mut hidden = HiddenBatches::default();
        while let Some((position, header)) = scan.next()? {
            hidden.visit(position, &header);
            if index.last().is_none_or(|(_, last)| position >= last + INDEX_INTERVAL_BYTES) {
                index.push((header.base_offset, position));
            }
        }
        Ok(Self { file, bytes, index, running_crcs, hidden })
    }

    /// Verifies the blocks that overlap `range`. A mismatch is an I/O error, because the download was intact.
    fn verify(&self, range: Range<u64>) -> io::Result<()> {
        let mut buffer = vec![0; BLOCK_BYTES];
        let blocks = (0..range.end).step_by(BLOCK_BYTES).zip(self.running_crcs.array_windows());
        for (position, [before, after]) in blocks.skip(range.start as usize / BLOCK_BYTES) {
            buffer.truncate((self.bytes - position) as usize);
            self.file.read_exact_at(&mut buffer, position)?;
            if crc32c::crc32c_append(*before, &buffer) != *after {
                return Err(io::Error::other(format!("the cached chunk is corrupt in the block at byte {position}")));
            }
        }
        Ok(())
    }

    /// Returns the byte range to fetch, starting at the first non-empty batch that reaches offset `from`, or `None` if
    /// the chunk has no such batch. The range has at most `bytes_max` bytes, except that `min_one` includes a larger
    /// first batch. It ends before a batch that consumers do not receive (`empty_batches`). `with_empty` treats empty
    /// batches like any other.
    pub fn locate(
        &self,
        from: Offset,
        bytes_max: usize,
        min_one: bool,
        with_empty: bool,
    ) -> Result<Option<Range<u64>>, ChunkError> {
        let found = self.visit_from(from, |position, header| {
            let bytes = if header.size <= bytes_max {
                bytes_max as u64
            } else if min_one {
                header.size as u64
            } else {
                0
            };
            let range = position..self.bytes.min(position.saturating_add(bytes));
            if with_empty {
                return Ok(Some(range));
            }
            Ok((header.record_count > 0).then(|| position..self.hidden.visible_end(range)))
        })?;
        if let Some(range) = &found {
            self.verify(range.clone())?;
        }
        Ok(found)
    }

    /// Reads all batches that reach offset `from` or later, including those that compaction has emptied.
    pub fn batches_from(&self, from: Offset) -> Result<Vec<u8>, ChunkError> {
        let position = self.visit_from(from, |position, _| Ok(Some(position)))?.unwrap_or(self.bytes);
        let mut batches = vec![0; (self.bytes - position) as usize];
        self.file.read_exact_at(&mut batches, position)?;
        self.verify(position..self.bytes)?;
        Ok(batches)
    }

    /// Finds the first record at or after offset `from` whose timestamp is at least `timestamp`.
    pub fn first_since(&self, from: Offset, timestamp: Timestamp) -> Result<TimestampLookup, ChunkError> {
        self.visit_from(from, |position, header| {
            if header.max_timestamp < timestamp {
                return Ok(None);
            }
            self.first_record(position, header, |time, offset| time >= timestamp && offset >= from)
        })
    }

    /// Returns the largest timestamp of the records at or after offset `from`.
    pub fn max_timestamp(&self, from: Offset) -> Result<Timestamp, ChunkError> {
        let mut max = Timestamp::NONE;
        self.visit_from(from, |position, header| {
            if header.base_offset >= from {
                max = max.max(header.max_timestamp);
                return Ok(None);
            }
            self.first_record(position, header, |time, offset| {
                if offset >= from {
                    max = max.max(time);
                }
                false
            })
        })?;
        Ok(max)
    }

    /// Visits the batches from the one that contains `from` on, until `visit` returns a value.
    fn visit_from<T>(
        &self,
        from: Offset,
        mut visit: impl FnMut(u64, &BatchHeader) -> Result<Option<T>, ChunkError>,
    ) -> Result<Option<T>, ChunkError> {
        let before = self.index.partition_point(|(base, _)| *base <= from).saturating_sub(1);
        let start = self.index.get(before).map_or(0, |(_, position)| *position);
        let mut scan = Scan::new(&*self.file, start, self.bytes, LOOKUP_BUFFER_BYTES);
        // All headers could be read after the download, so any failure here is one of the local disk.
        while let Some((position, header)) = scan.next().map_err(|error| io::Error::other(ChunkError::from(error)))? {
            if header.last_offset() >= from
                && let Some(found) = visit(position, &header)?
            {
                self.verify(start..self.bytes.min(position + HEADER_BYTES as u64))?;
                return Ok(Some(found));
            }
        }
        self.verify(start..self.bytes)?;
        Ok(None)
    }

    fn first_record(
        &self,
        position: u64,
        header: &BatchHeader,
        wanted: impl FnMut(Timestamp, Offset) -> bool,
    ) -> Result<TimestampLookup, ChunkError> {
        let mut bytes = vec![0; header.size];
        self.file.read_exact_at(&mut bytes, position)?;
        self.verify(position..position + header.size as u64)?;
        first_record(&Batch { header: *header, bytes: bytes.into() }, wanted)
            .map_err(|error| ChunkError::Damaged(format!("the batch at offset {}: {error}", header.base_offset)))
    }
}
