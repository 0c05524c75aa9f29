//! Skips records that cannot be read: a segment whose file is missing, inaccessible or cut short, and pages that the disk cannot
//! read. Readers continue behind them, as Kafka's do behind a missing segment, and the skipped offsets are reported once.
//!
//! Nothing is skipped before a probe has shown that the log directory works
//! ([`FileFailures`](crate::file_failures::FileFailures)): on a failed disk all records seem to be missing, and other replicas
//! have them. Batches with damaged bytes are never skipped.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use odradek_common::{Offset, TopicPartition};

use crate::error::{KNOWN_FAILURE, LogError, READING};
use crate::log::{Log, LogView};
use crate::partition_dir::PartitionDir;
use crate::read_mode::ReadMode;
use crate::segment::{BatchPosition, Segment};

impl Log {
    /// Finds where a reader of `from` continues after `error` in segment number `index`. `None`: in the next segment. Returns
    /// the error if the reader has to wait for a probe or if there are no further records.
    pub(super) fn behind_gap(
        &self,
        mode: ReadMode<'_>,
        index: usize,
        from: Offset,
        error: LogError,
    ) -> Result<Option<BatchPosition>, LogError> {
        let Some(segment) = self.segments.get(index) else { return Err(error) };
        if self.is_given_up(index, &error)? {
            return Ok(None);
        }
        if !matches!(&error, LogError::Storage(failure) if failure.is_of_partition()) {
            return Err(error);
        }
        let mut behind = segment.index_position(&self.dir, mode, from.0)?;
        while let Some(end) = segment.end_of_gap(behind) {
            let Some(next) = segment.locate_behind(&self.dir, mode, end)? else {
                return if index + 1 < self.segments.len() { Ok(None) } else { Err(error) };
            };
            if self.check_readable(index, &next).is_ok() {
                report_gap(&self.dir, &self.partition, segment, from, Offset(next.base_offset));
                return Ok(Some(next));
            }
            behind = end;
        }
        Err(error)
    }

    /// Segment number `index` and the later ones have none of these offsets. Only compaction leaves such a hole, here or at a mirror's
    /// source. Otherwise somebody has removed a segment with all its files.
    pub(super) fn note_hole(&self, index: usize, offsets: Range<Offset>) {
        if let Some(segment) = self.segments.get(index)
            && !self.may_be_compacted()
        {
            report_gap(&self.dir, &self.partition, segment, offsets.start, offsets.end);
        }
    }

    pub fn may_be_compacted(&self) -> bool {
        self.config.cleanup_compact || self.cleaned_to.is_some() || self.first_own_epoch().is_some()
    }

    /// Reports the result of [`LogView::find_holes`]. Returns whether it still applies.
    pub fn note_holes(&self, view: &LogView, holes: Vec<(usize, Range<Offset>)>) -> bool {
        let applies = self.explains(view);
        if applies {
            holes.into_iter().for_each(|(index, offsets)| self.note_hole(index, offsets));
        }
        applies
    }

    pub(super) fn is_given_up(&self, index: usize, error: &LogError) -> Result<bool, LogError> {
        is_given_up(&self.dir, &self.partition, &self.segments, index, error)
    }

    /// The number of bytes from `position` on that exist and can be read now. Somebody may have cut the file of a closed
    /// segment.
    pub(super) fn readable(&self, index: usize, position: u64, len: usize) -> Result<usize, LogError> {
        let Some(segment) = self.segments.get(index) else { return Ok(len) };
        let is_closed = index + 1 < self.segments.len();
        let stored = if is_closed { segment.stored_bytes(&self.dir)?.saturating_sub(position) } else { u64::MAX };
        let len = usize::try_from(stored).map_or(len, |stored| len.min(stored));
        Ok(segment.readable(&self.dir, position, len))
    }

    /// Fails if the batch cannot be read completely now.
    pub(super) fn check_readable(&self, index: usize, batch: &BatchPosition) -> Result<(), LogError> {
        let Some(segment) = self.segments.get(index) else { return Ok(()) };
        if self.readable(index, batch.position, batch.size)? == batch.size {
            return Ok(());
        }
        let refused = std::io::Error::new(KNOWN_FAILURE, "the disk could not read these bytes before");
        Err(self.dir.log_dir.fail(READING, segment.path(&self.dir), &refused).into())
    }
}

impl LogView {
    /// The offsets between the end of a segment and the next one, each with the number of that segment. Reads the last index entry
    /// and the last headers of each closed segment. A segment that cannot be read is left to its readers.
    pub fn find_holes(&self) -> Result<Vec<(usize, Range<Offset>)>, LogError> {
        self.dir.check()?;
        let pairs = self.segments.iter().zip(self.segments.iter().skip(1)).enumerate();
        let holes = pairs.filter_map(|(index, (segment, next))| {
            let offsets = Offset(segment.next_offset(&self.dir).ok()?).max(self.log_start)..Offset(next.base);
            (!offsets.is_empty()).then_some((index, offsets))
        });
        Ok(holes.collect())
    }
}

/// Whether a closed segment has no further readable records: its file cannot be opened, or ends inside the batch that has
/// failed.
pub(super) fn is_given_up(
    dir: &PartitionDir,
    partition: &TopicPartition,
    segments: &[Arc<Segment>],
    index: usize,
    error: &LogError,
) -> Result<bool, LogError> {
    let (Some(segment), Some(next)) = (segments.get(index), segments.get(index + 1)) else { return Ok(false) };
    let (is_given_up, from) = match error {
        LogError::Storage(failure) if failure.is_of_partition() => {
            let is_cut = || segment.stored_bytes(dir).is_ok_and(|bytes| bytes < segment.size);
            (segment.is_given_up() || is_cut(), segment.base)
        }
        LogError::Corrupt(damage) => (segment.is_cut_at(dir, damage.position)?, damage.offset.0),
        _ => (false, segment.base),
    };
    if is_given_up {
        report_gap(dir, partition, segment, Offset(from), Offset(next.base));
    }
    Ok(is_given_up)
}

/// Logs once per segment that readers skip records.
fn report_gap(dir: &PartitionDir, partition: &TopicPartition, segment: &Segment, from: Offset, to: Offset) {
    if !segment.is_gap_reported.swap(true, Ordering::Relaxed) {
        dir.log_dir.findings.note_skipped(partition.clone(), from..to);
        tracing::error!(
            event = "log.records_skipped", %partition, %from, %to, file = %segment.path(dir).display(),
            "records cannot be read, and consumers skip them: move leadership to a replica that has them, then delete \
             this replica so that it is copied again"
        );
    }
}
