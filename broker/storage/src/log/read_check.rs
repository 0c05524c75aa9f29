//! Checks batches before a reader gets them, unless this process has just written or checked them
//! ([`CheckedBytes`](crate::checked_bytes::CheckedBytes)). The check runs where the reader waits for the disk, without the
//! partition's lock, and leaves the batches in the page cache for `sendfile`. It marks the damage that it finds at once, so that
//! another replica can take over.

use std::sync::Arc;

use odradek_common::Offset;
use odradek_common::seeded_bugs::{Bug, active};

use crate::checked_bytes::CheckedRun;
use crate::error::{Corruption, LogError};
use crate::log::damage::{bounds_of, seek_before};
use crate::log::{Log, ReadSlice};
use crate::log_file::LogFile;
use crate::marks::DamageMark;
use crate::partition_dir::PartitionDir;
use crate::read_mode::{ColdRange, ReadMode, UncheckedBytes};
use crate::segment::{BatchPosition, Segment};
use crate::walk::{BatchWalk, STEP_BYTES, SegmentBounds, SegmentPiece};

/// A reader waits for this search. The check of the whole segment then finds where longer damage ends.
pub(super) const SEARCH_BYTES_MAX: u64 = 4 * STEP_BYTES;

struct ReadCheck {
    dir: Arc<PartitionDir>,
    segment: Arc<Segment>,
    file: Arc<LogFile>,
    bounds: SegmentBounds,
    truncations: u64,
    /// The position and the offset of the first batch. `None`: a batch before `from`.
    start: Option<(u64, Offset)>,
    from: Offset,
    until: u64,
}

impl Log {
    /// Returns how many of the `len` bytes from `first` on a reader of `from` may get.
    pub(super) fn checked_len(
        &self,
        mode: ReadMode<'_>,
        (index, file): (usize, &Arc<LogFile>),
        from: Offset,
        first: &BatchPosition,
        len: usize,
    ) -> Result<usize, LogError> {
        // A batch that begins after the requested offset follows a gap, or has a damaged offset or neighbour.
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
        // The next lookup finds the result, or fails again.
        Err(mode.wait_for(&self.dir, check.into_range(first.position, len)).into())
    }

    /// The check of the `len` bytes after a slice, for a reader that is about to ask for them. `None` if they need none.
    pub fn check_after(&self, slice: &ReadSlice, len: usize) -> Option<ColdRange> {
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
        // Another check may have run while this one has waited for its thread.
        let verified = self.file.checked.lock().run_from(walk.position, self.file.now());
        if let Some(run) = verified.filter(|run| !run.bytes.is_empty()) {
            walk.seek(run.bytes.end, Offset(run.next_offset));
        }

        let mut run = CheckedRun { bytes: walk.position..walk.position, next_offset: walk.next_offset.0 };
        let mut damage = None;
        'walk: while walk.position < self.until {
            for piece in walk.pieces(self.until - walk.position)? {
                match piece {
                    SegmentPiece::Batch { position, header, .. } => {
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
        if self.dir.truncations() != self.truncations {
            return Ok(());
        }

        let mut checked = self.file.checked.lock();
        match damage {
            // The rest of the file may be as wrong.
            Some((position, ..)) => checked.forget(position..u64::MAX),
            // Bytes after the last batch of a closed segment, which hold no offsets.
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
        self.dir.suspect(damage.offset);
        damage.into()
    }
}
