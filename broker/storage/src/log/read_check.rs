//! Checks batches before their first reader gets them, unless this process has just written or checked them
//! ([`CheckedBytes`](crate::checked_bytes::CheckedBytes)). The check runs where the reader waits for the disk, without the
//! partition's lock. It marks the damage that it finds at once, so that another replica can take over.

use std::ops::Range;
use std::sync::Arc;

use odradek_common::Offset;
use odradek_common::seeded_bugs::{Bug, active};

use crate::checked_bytes::CheckedRun;
use crate::error::{Corruption, LogError};
use crate::log::Log;
use crate::log::damage::{bounds_of, seek_before};
use crate::log_file::LogFile;
use crate::marks::{DamageKind, DamageMark};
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
        let written_from = if is_suspect { u64::MAX } else { file.checked.written_from() };
        if first.position >= written_from || len == 0 || active(Bug::UncheckedBytesServed) {
            return Ok(len);
        }
        let until = first.position + len as u64;
        let start = match file.checked.run_at(first.position) {
            Some(run) if run.bytes.end >= until.min(written_from) => return Ok(len),
            Some(run) => Some((run.bytes.end, Offset(run.next_offset))),
            None => (!is_after_gap).then_some((first.position, Offset(first.base_offset))),
        };
        let segment = &self.segments[index];
        let check = ReadCheck {
            dir: self.dir.clone(),
            segment: segment.clone(),
            file: file.clone(),
            bounds: bounds_of(&self.segments, self.epochs.entries(), self.log_end, index),
            truncations: self.dir.truncations(),
            start,
            from,
            until: until.min(written_from),
        };
        if let ReadMode::Blocking = mode {
            return match check.run() {
                Err(LogError::Corrupt(damage)) if damage.position > first.position => {
                    Ok(len.min((damage.position - first.position) as usize))
                }
                result => result.map(|()| len),
            };
        }
        let bytes =
            UncheckedBytes { file: file.clone(), segment_base: Offset(segment.base), position: first.position, len };
        // The next lookup finds the result, or fails again.
        Err(mode.wait_for(&self.dir, ColdRange::of_check(bytes, move || drop(check.run()))).into())
    }
}

impl ReadCheck {
    fn run(&self) -> Result<(), LogError> {
        let mut walk = BatchWalk::new(&self.dir, self.file.clone(), self.bounds.clone());
        walk.search_bytes_max = SEARCH_BYTES_MAX;
        walk.reads_twice = false;
        match self.start {
            Some((position, offset)) => walk.seek(position, offset),
            None => seek_before(&self.dir, &self.segment, &mut walk, self.from)?,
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
                    SegmentPiece::Damage { position, offsets, reason, .. } => {
                        damage = Some((position, offsets, reason));
                        break 'walk;
                    }
                    SegmentPiece::Hole(_) => {}
                }
            }
        }
        if self.dir.truncations() != self.truncations {
            return Ok(());
        }
        if damage.is_none() {
            // Bytes after the last batch of a closed segment, which hold no offsets.
            run.bytes.end = walk.position;
        }
        if !run.bytes.is_empty() {
            self.file.checked.add(run);
        }
        damage.map_or(Ok(()), |(position, offsets, reason)| Err(self.mark(position, offsets, reason)))
    }

    fn mark(&self, position: u64, offsets: Range<Offset>, reason: String) -> LogError {
        let damage = Corruption { file: self.segment.path(&self.dir), position, offset: offsets.start, reason };
        let mark = DamageMark { offsets, kind: DamageKind::Corrupt };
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
