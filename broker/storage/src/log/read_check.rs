//! Verifies batches before they are sent to a reader, unless this process has just written or verified them
//! ([`CheckedBytes`](crate::checked_bytes::CheckedBytes)).
//!
//! For a non-blocking read, the check runs where a cold read would load its data, without the partition lock. The check
//! leaves the batches in the page cache for `sendfile`, and marks any corruption at once, so that another replica can
//! take over.

use std::sync::Arc;

use odradek_common::Offset;
use odradek_common::seeded_bugs::{Bug, active};

use crate::checked_bytes::CheckedRun;
use crate::empty_batches::HiddenBatches;
use crate::error::{Corruption, LogError};
use crate::log::damage::{bounds_of, seek_before};
use crate::log::{Log, ReadSlice};
use crate::log_file::LogFile;
use crate::marks::DamageMark;
use crate::partition_dir::PartitionDir;
use crate::read_mode::{ColdRange, ReadMode, UncheckedBytes};
use crate::segment::{BatchPosition, Segment};
use crate::walk::{BatchWalk, STEP_BYTES, SegmentBounds, SegmentPiece};

/// How far a read searches for the next intact batch after a corrupt one. It is limited because the reader is waiting.
/// The later check of the whole segment finds where longer corruption ends.
pub(super) const SEARCH_BYTES_MAX: u64 = 4 * STEP_BYTES;

struct ReadCheck {
    dir: Arc<PartitionDir>,
    segment: Arc<Segment>,
    file: Arc<LogFile>,
    bounds: SegmentBounds,
    truncations: u64,
    /// The byte position and offset at which the check starts. If `None`, it starts at an indexed batch before `from`.
    start: Option<(u64, Offset)>,
    from: Offset,
    until: u64,
}

impl Log {
    /// Verifies the `len` bytes that start with batch `first`, for a reader of offset `from`, and returns how many of
    /// them may be sent. In non-blocking mode, it fails with the check to run if any bytes are unverified.
    pub(super) fn checked_len(
        &self,
        mode: ReadMode<'_>,
        (index, file): (usize, &Arc<LogFile>),
        from: Offset,
        first: &BatchPosition,
        len: usize,
    ) -> Result<usize, LogError> {
        // If the batch begins after the requested offset, either compaction left a gap, or this batch's offset or the
        // preceding batch is corrupt.
        let is_after_gap = first.base_offset > from.0;
        let is_suspect = is_after_gap && !self.may_be_compacted();
        let now = file.now();
        let written_from = if is_suspect { u64::MAX } else { file.checked.lock().written_from(now) };
        if first.position >= written_from || len == 0 || active(Bug::UncheckedBytesServed) {
            return Ok(len);
        }

        let until = first.position + len as u64;
        let verified = file.checked.lock().run_from(first.position, now);
        let start = match verified {
            Some(run) if run.bytes.end >= until.min(written_from) => return Ok(len),
            Some(run) => Some((run.bytes.end, Offset(run.next_offset))),
            None => (!is_after_gap).then_some((first.position, Offset(first.base_offset))),
        };

        let check = self.read_check((index, file), start, from, until.min(written_from));
        if let ReadMode::Blocking = mode {
            return match check.run() {
                Err(LogError::Corrupt(damage)) if damage.position > first.position => {
                    Ok(len.min((damage.position - first.position) as usize))
                }
                result => result.map(|()| len),
            };
        }
        // The check runs in the background. The retried read then finds the bytes verified, or marked as corrupt.
        Err(mode.would_block(&self.dir, check.into_range(first.position, len)).into())
    }

    /// Returns a job that verifies the `len` bytes after `slice` ahead of a sequential reader, or `None` if there is
    /// nothing to verify, if the slice's start was not recently verified, or if the log has damage marks.
    pub fn verify_ahead(&self, slice: &ReadSlice, len: usize) -> Option<ColdRange> {
        let index = self.segment_index(slice.segment_base);
        let segment = self.segments.get(index).filter(|_| !self.dir.has_marks())?;
        let file = segment.log_file(&self.dir).ok()?;
        let now = file.now();
        let checked = file.checked.lock();
        let until = (slice.position + (slice.len + len) as u64).min(segment.size).min(checked.written_from(now));
        let run = checked.run_from(slice.position, now).filter(|run| run.bytes.end < until)?;
        drop(checked);

        let (position, offset) = (run.bytes.end, Offset(run.next_offset));
        let check = self.read_check((index, &file), Some((position, offset)), offset, until);
        Some(check.into_range(position, (until - position) as usize))
    }

    fn read_check(
        &self,
        (index, file): (usize, &Arc<LogFile>),
        start: Option<(u64, Offset)>,
        from: Offset,
        until: u64,
    ) -> ReadCheck {
        ReadCheck {
            dir: self.dir.clone(),
            segment: self.segments[index].clone(),
            file: file.clone(),
            bounds: bounds_of(&self.segments, self.epochs.entries(), self.log_end, index),
            truncations: self.dir.truncations(),
            start,
            from,
            until,
        }
    }
}

impl ReadCheck {
    fn into_range(self, position: u64, len: usize) -> ColdRange {
        let bytes = UncheckedBytes { file: self.file.clone(), segment_base: Offset(self.segment.base), position, len };
        ColdRange::of_check(bytes, move || drop(self.run()))
    }

    fn run(&self) -> Result<(), LogError> {
        let mut walk = BatchWalk::new(&self.dir, self.file.clone(), self.bounds.clone());
        walk.search_bytes_max = SEARCH_BYTES_MAX;
        match self.start {
            Some((position, offset)) => walk.seek(position, offset),
            None => seek_before(&self.dir, &self.segment, &mut walk, self.from)?,
        }
        // Skip what another check has verified while this one was queued.
        let verified = self.file.checked.lock().run_from(walk.position, self.file.now());
        if let Some(run) = verified.filter(|run| !run.bytes.is_empty()) {
            walk.seek(run.bytes.end, Offset(run.next_offset));
        }

        let mut run = CheckedRun { bytes: walk.position..walk.position, next_offset: walk.next_offset.0 };
        let mut damage = None;
        let mut hidden = HiddenBatches::default();
        'walk: while walk.position < self.until {
            for piece in walk.pieces(self.until - walk.position)? {
                match piece {
                    SegmentPiece::Batch { position, header, .. } => {
                        hidden.visit(position, &header);
                        run.bytes.end = position + header.size as u64;
                        run.next_offset = header.next_offset().0;
                    }
                    SegmentPiece::Damage { position, offsets, kind, reason, .. } => {
                        damage = Some((position, DamageMark { offsets, kind }, reason));
                        break 'walk;
                    }
                    SegmentPiece::Hole(_) => {}
                }
            }
        }

        // A truncation may have replaced the bytes during the check, which makes the result meaningless.
        if self.dir.truncations() != self.truncations {
            return Ok(());
        }

        let mut checked = self.file.checked.lock();
        checked.hidden.extend(hidden);
        match damage {
            // Nothing after the corruption stays trusted, because the rest of the file may be affected too.
            Some((position, ..)) => checked.invalidate(position..u64::MAX),
            // Include any bytes after a closed segment's last batch, which hold no offsets.
            None => run.bytes.end = walk.position,
        }
        if !run.bytes.is_empty() {
            checked.add(run, self.file.now());
        }
        drop(checked);
        damage.map_or(Ok(()), |(position, mark, reason)| Err(self.mark(position, mark, reason)))
    }

    fn mark(&self, position: u64, mark: DamageMark, reason: String) -> LogError {
        let damage = Corruption { file: self.segment.path(&self.dir), position, offset: mark.offsets.start, reason };
        self.dir.change_marks(|marks| {
            if !marks.damaged().any(|known| known.overlaps(&mark.offsets)) {
                tracing::error!(event = "log.damaged", "{damage}");
                marks.set(mark);
            }
        });
        self.dir.request_check(damage.offset);
        damage.into()
    }
}
