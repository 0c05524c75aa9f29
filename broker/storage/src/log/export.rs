//! Reads a closed segment for its upload to tiered storage, without the partition's lock.
//!
//! An export starts at any offset of a segment, because another leader's segments may have ended there. It ends with the segment,
//! where the log has a producer snapshot, unless it replaces a lost object. Every batch passes its CRC check before its bytes are returned: the replicas delete their
//! copies after the upload, so damage must not become the only copy.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use odradek_common::bulk::STEP_BYTES;
use odradek_common::fs::File;
use odradek_common::seeded_bugs::{Bug, active};
use odradek_common::{Offset, time::Timestamp};
use odradek_records::BatchHeader;

use crate::chunk::{CHUNK_BYTES, ChunkEntry};
use crate::error::LogError;
use crate::log::damage::{bounds_of, first_marked, marked_error};
use crate::log::retention::snapshot_offsets;
use crate::log::{Log, LogView};
use crate::partition_dir::PartitionDir;
use crate::read_mode::ReadMode;
use crate::segment::Segment;
use crate::txn_index::AbortedTxn;
use crate::walk::{BatchWalk, SegmentPiece};
use crate::{producer_snapshot, recovery};

/// The closed segments from some offset on.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ClosedSegments {
    pub count: usize,
    pub bytes: u64,
    /// The end and the size of the first one.
    pub first: Option<(Offset, u64)>,
    /// The size of the active segment, which follows them.
    pub active_bytes: u64,
    /// The size of the segment, closed or active, that begins before the offset and contains it.
    pub straddling_bytes: u64,
}

impl Log {
    /// The closed segments that end behind `offset`.
    pub fn closed_from(&self, offset: Offset) -> ClosedSegments {
        let segments = self.segments.get(self.segment_index(offset)..).unwrap_or_default();
        let closed = segments.split_last().map_or(segments, |(_, closed)| closed);
        ClosedSegments {
            count: closed.len(),
            bytes: closed.iter().map(|segment| segment.size).sum(),
            first: closed.first().zip(segments.get(1)).map(|(first, next)| (Offset(next.base), first.size)),
            active_bytes: self.active().size,
            straddling_bytes: segments.first().filter(|first| first.base < offset.0).map_or(0, |first| first.size),
        }
    }
}

/// The records of one closed segment from an offset on, and what their readers and successors need.
#[derive(Debug)]
pub struct SegmentExport {
    /// The offset behind the records.
    pub end: Offset,
    /// The time from which retention counts: the largest timestamp, or without any the time of the file.
    pub retention_timestamp: Timestamp,
    /// The aborted transactions with records here, wherever their markers are.
    pub aborted: Vec<AbortedTxn>,
    /// The producer state at `end`, in the format of a snapshot file.
    pub producer_snapshot: Bytes,
    /// Complete when all records were read.
    pub chunks: Vec<ChunkEntry>,
    dir: Arc<PartitionDir>,
    segment: Arc<Segment>,
    file: Arc<dyn File>,
    /// Positions in the file: of the first batch, behind the last one, and behind the bytes that were returned.
    first: u64,
    last: u64,
    read: u64,
    /// It is behind the checked batches.
    walk: BatchWalk,
}

impl LogView {
    /// The number of the closed segment that contains `offset`.
    fn closed_at(&self, offset: Offset) -> Option<(usize, &Arc<Segment>, Offset)> {
        let index = self.segments.partition_point(|segment| segment.base <= offset.0).saturating_sub(1);
        Some((index, self.segments.get(index)?, Offset(self.segments.get(index + 1)?.base)))
    }

    /// The time since which the closed segment with `offset` has not changed. `None`: that segment is active.
    pub fn closed_since(&self, offset: Offset, now: Timestamp) -> Result<Option<Timestamp>, LogError> {
        self.dir.check()?;
        self.closed_at(offset).map(|(_, segment, _)| self.local_timestamp(segment, now)).transpose()
    }

    /// Starts the export of the segment with `from`. `None`: that segment is active. The caller ensures that it ends at or below
    /// the last stable offset, because only then are all its aborted transactions known.
    pub fn export(&self, from: Offset) -> Result<Option<SegmentExport>, LogError> {
        self.export_part(from..Offset(i64::MAX))
    }

    /// As [`LogView::export`], and no further than to the end of `offsets`.
    pub fn export_part(&self, offsets: Range<Offset>) -> Result<Option<SegmentExport>, LogError> {
        self.dir.check()?;
        let from = offsets.start;
        let Some((index, segment, next_base)) = self.closed_at(from) else { return Ok(None) };
        let end = next_base.min(offsets.end);
        if let Some(marked) = first_marked(&self.dir, from..end) {
            return Err(marked_error(&self.dir, marked));
        }
        self.dir.check_hole(from..Offset(segment.base).min(end))?;
        self.dir.check_hole(Offset(segment.end_offset(&self.dir, ReadMode::Blocking)?).max(from)..end)?;
        let located = segment.locate(&self.dir, ReadMode::Blocking, from.0)?;
        let first = located.map_or(segment.size, |batch| batch.position);
        let file = segment.file(&self.dir)?;
        let mut walk =
            BatchWalk::new(&self.dir, file.clone(), bounds_of(&self.segments, &self.epochs, self.log_end, index));
        walk.seek(first, located.map_or(from, |batch| from.min(Offset(batch.base_offset))));
        let last = if end < next_base { self.position_in(segment, end)? } else { segment.size };
        let mut aborted = self.aborted_between(index, from..end)?;
        if active(Bug::RemoteAbortMissing) {
            aborted.retain(|txn| txn.last_offset < end);
        }
        // Remote retention goes by this time.
        segment.confirm_max_timestamp(&self.dir)?;
        Ok(Some(SegmentExport {
            end,
            retention_timestamp: self.retention_timestamp(segment)?,
            aborted,
            producer_snapshot: self.snapshot_behind(index, end)?.into(),
            chunks: Vec::new(),
            dir: self.dir.clone(),
            segment: segment.clone(),
            file,
            first,
            last,
            read: first,
            walk,
        }))
    }

    fn position_in(&self, segment: &Segment, offset: Offset) -> Result<u64, LogError> {
        Ok(segment.locate(&self.dir, ReadMode::Blocking, offset.0)?.map_or(segment.size, |batch| batch.position))
    }

    /// The producer state at `start`, the start of the log, in the format of a snapshot file. Empty if no snapshot has it.
    pub fn producers_at_start(&self, start: Offset) -> Result<Vec<u8>, LogError> {
        let path = || self.dir.file(start.0, producer_snapshot::SUFFIX);
        let producers = self.dir.guard("reading", path, producer_snapshot::read(&self.dir, start.0))?;
        Ok(producers.map(|producers| producer_snapshot::encode(&producers)).unwrap_or_default())
    }

    /// The producer state at `end` in segment number `index`. Snapshots are not synced, so it may come from the batches.
    fn snapshot_behind(&self, index: usize, end: Offset) -> Result<Vec<u8>, LogError> {
        let offsets = snapshot_offsets(&self.dir)?;
        if offsets.contains(&end.0) {
            let path = || self.dir.file(end.0, producer_snapshot::SUFFIX);
            if let Some(producers) = self.dir.guard("reading", path, producer_snapshot::read(&self.dir, end.0))? {
                return Ok(producer_snapshot::encode(&producers));
            }
        }
        let (state, _) =
            recovery::replay_through(&self.dir, &self.segments, (index, end.0), &offsets.into_iter().collect())?;
        Ok(producer_snapshot::encode(&state.producers))
    }
}

impl SegmentExport {
    /// The size of all records.
    pub fn bytes(&self) -> u64 {
        self.last - self.first
    }

    pub fn is_read(&self) -> bool {
        self.read == self.last
    }

    /// Returns the next bytes of the records, `bytes_max` unless they end before.
    pub fn read(&mut self, bytes_max: usize) -> Result<Vec<u8>, LogError> {
        let to = self.last.min(self.read + bytes_max as u64);
        let mut bytes = Vec::with_capacity((to - self.read) as usize);
        while self.read < to {
            let start = bytes.len();
            bytes.resize(start + STEP_BYTES.min((to - self.read) as usize), 0);
            self.read_step(&mut bytes[start..])?;
        }
        Ok(bytes)
    }

    /// A step is small, so the bytes that the check has read are still in the processor's cache.
    fn read_step(&mut self, bytes: &mut [u8]) -> Result<(), LogError> {
        let to = self.read + bytes.len() as u64;
        self.check_up_to(to)?;
        let read = self.file.read_exact_at(bytes, self.read);
        self.dir.guard("reading", || self.segment.path(&self.dir), read)?;
        let start = self.read - self.first;
        let end = to - self.first;
        let overlaps = |chunk: &&mut ChunkEntry| chunk.position + u64::from(chunk.bytes) > start;
        for chunk in self.chunks.iter_mut().rev().take_while(overlaps) {
            let from = chunk.position.max(start) - start;
            let to = (chunk.position + u64::from(chunk.bytes)).min(end) - start;
            chunk.crc = crc32c::crc32c_append(chunk.crc, &bytes[from as usize..to as usize]);
        }
        self.read = to;
        Ok(())
    }

    /// Checks the batches that start before position `to`, and adds them to the chunks.
    fn check_up_to(&mut self, to: u64) -> Result<(), LogError> {
        while self.walk.position < to {
            for piece in self.walk.pieces(to - self.walk.position)? {
                match piece {
                    SegmentPiece::Batch { position, header, .. } if header.next_offset() <= self.end => {
                        self.add(position, &header)
                    }
                    SegmentPiece::Batch { position, header, .. } => {
                        let reason = format!("the batch ends at offset {}", header.last_offset());
                        return Err(self.segment.corruption(&self.dir, position, header.base_offset.0, reason));
                    }
                    SegmentPiece::Damage { position, offsets, reason, .. } => {
                        return Err(self.segment.corruption(&self.dir, position, offsets.start.0, reason));
                    }
                    SegmentPiece::Hole(_) => {}
                }
            }
        }
        Ok(())
    }

    fn add(&mut self, position: u64, header: &BatchHeader) {
        match self.chunks.last_mut().filter(|chunk| u64::from(chunk.bytes) < CHUNK_BYTES) {
            Some(chunk) => {
                chunk.bytes += header.size as u32;
                chunk.end = header.next_offset();
                chunk.max_timestamp = chunk.max_timestamp.max(header.max_timestamp);
            }
            None => self.chunks.push(ChunkEntry {
                position: position - self.first,
                bytes: header.size as u32,
                crc: 0,
                start: header.base_offset,
                end: header.next_offset(),
                first_timestamp: header.max_timestamp,
                max_timestamp: header.max_timestamp,
            }),
        }
    }
}
