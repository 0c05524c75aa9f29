//! Truncations, by which a follower agrees with its leader (KIP-101, KIP-279).

use std::sync::Arc;

use odradek_common::{LeaderEpoch, Offset, time::Timestamp};

use crate::error::{LogError, StorageError};
use crate::gaps::LogGaps;
use crate::log::retention::{remove_snapshots, snapshot_offsets};
use crate::log::{Log, moving};
use crate::partition_dir::SegmentSwap;
use crate::producer_snapshot;
use crate::read_mode::ReadMode;
use crate::recovery::{remove_segment, replay_batch};
use crate::segment::Segment;
use crate::tail::{KeptTail, ReplacedFacts, TailFacts};

impl Log {
    /// Removes the records from `offset` on, including the whole batch that contains `offset`. Returns whether records were
    /// removed.
    ///
    /// If this has lowered the recovery point or `cleaned_to`, write its checkpoint before the next append. Otherwise
    /// recovery after a crash would take later records for durable or cleaned.
    pub fn truncate_to(&mut self, offset: Offset, now: Timestamp) -> Result<bool, LogError> {
        self.check_online()?;
        self.cut(offset, None, now).inspect_err(|error| self.end_after(error))
    }

    /// As [`Log::truncate_to`], and keeps the removed records beside the log (`crate::tail`). Without room for the part of one
    /// segment it fails, and removes nothing.
    pub fn truncate_keeping_tail(&mut self, offset: Offset, now: Timestamp) -> Result<bool, LogError> {
        self.check_online()?;
        let from = offset.max(self.log_start);
        if from >= self.log_end {
            return self.truncate_to(offset, now);
        }
        let Some(tail) = self.begin_tail(from)? else { return Ok(false) };
        self.cut(offset, Some(&tail), now).inspect_err(|error| self.end_after(error))
    }

    /// Starts the tail with the rest of the segment that has `from`. `None`: the log was deleted meanwhile.
    fn begin_tail(&mut self, from: Offset) -> Result<Option<KeptTail>, LogError> {
        let dir = self.dir.clone();
        let mut no_cleaning = dir.begin_truncation();
        if dir.is_gone() {
            return Ok(None);
        }
        self.end_work(&mut no_cleaning)?;
        let epoch_at = |offset| self.epoch_at(offset).unwrap_or(LeaderEpoch::NONE);
        let last_epoch = epoch_at(self.log_end.plus(-1));
        let facts = TailFacts { topic_id: self.topic_id, offsets: from..self.log_end, last_epoch, is_damaged: false };
        let tail = KeptTail::begin(&dir, &self.partition, &facts, epoch_at(from))?;
        if let Some(segment) = self.segments.get(self.segment_index(from)) {
            // A segment that cannot be searched is kept whole.
            let (position, first) = match segment.locate(&dir, ReadMode::Blocking, from.0) {
                Ok(Some(batch)) => (batch.position, batch.base_offset),
                Ok(None) => return Ok(Some(tail)),
                Err(_) => (0, segment.base),
            };
            tail.copy(&dir, segment.base, position..segment.size, Offset(first))?;
        }
        Ok(Some(tail))
    }

    /// Ends the log after an incomplete truncation.
    fn end_after(&self, error: &LogError) {
        if let LogError::Storage(failure) = error {
            self.dir.end(failure);
        }
    }

    fn cut(&mut self, offset: Offset, tail: Option<&KeptTail>, now: Timestamp) -> Result<bool, LogError> {
        let offset = offset.max(Offset::ZERO);
        if offset >= self.log_end {
            return Ok(false);
        }
        // Segments below the log's start are deleted, although their files may still exist.
        let first_kept = self.segments.get(self.segment_index(self.log_start));
        if first_kept.is_none_or(|first| first.base > offset.0) {
            // A cut into missing offsets must not raise the start.
            self.begin_anew(offset.min(self.log_start), tail, now)?;
            return Ok(true);
        }
        let dir = self.dir.clone();
        let mut no_cleaning = dir.begin_truncation();
        if dir.is_gone() {
            return Ok(false);
        }
        self.end_work(&mut no_cleaning)?;
        self.recent.clear();
        let index = self.segment_index(offset);
        // Removes the last segment first, so that a crash does not leave a gap. The removals are synced before the previous
        // file is cut: otherwise segments might reappear behind the cut, below the recovery point, where no scan checks them.
        if self.segments.len() > index + 1 {
            for segment in self.segments.split_off(index + 1).iter().rev() {
                tail.map_or(Ok(()), |tail| tail.take(&dir, segment.base))?;
                remove_segment(&dir, segment.base)?;
            }
            dir.guard("syncing", || dir.path.clone(), dir.fs.sync_dir(&dir.path))?;
        }
        let active = self.active_mut();
        let mut end = offset;
        if let Some(located) = active.locate(&dir, ReadMode::Blocking, offset.0)? {
            end = end.min(Offset(located.base_offset));
            active.truncate(&dir, end.0, located.position)?;
        }
        assert!(end < self.log_end, "a truncation shortens the log");
        self.log_end = end;
        dir.unmark_from(end);
        self.log_start = self.log_start.min(end);
        self.recovery_point = self.recovery_point.min(end);
        self.cleaned_to = self.cleaned_to.map(|cleaned_to| cleaned_to.min(end));
        self.high_watermark = self.high_watermark.clamp(self.log_start, end);
        self.check_offsets();
        self.epochs.truncate_end(end);
        self.epochs.save_or_put_off(&dir)?;
        self.reload_producers(now)?;
        self.names_unsynced = true;
        Ok(true)
    }

    /// Ends concurrent work on the log's files; see `PartitionDir::begin_truncation`.
    fn end_work(&mut self, step: &mut Option<Box<SegmentSwap>>) -> Result<(), StorageError> {
        self.changes += 1;
        self.keep_leaving();
        step.as_mut().map_or(Ok(()), |swap| swap.complete(&self.dir))
    }

    /// Removes all records and restarts at `offset`, for a follower whose leader has none of its records any more.
    pub fn truncate_fully_and_start_at(&mut self, offset: Offset, now: Timestamp) -> Result<(), LogError> {
        self.check_online()?;
        self.begin_anew(offset, None, now).inspect_err(|error| self.end_after(error))
    }

    /// As [`Log::truncate_fully_and_start_at`], and keeps the segments beside the log as a replaced log (`crate::tail`). Renames them,
    /// and so needs no room for records.
    pub fn restart_keeping_records(&mut self, offset: Offset, now: Timestamp) -> Result<(), LogError> {
        self.check_online()?;
        if self.size_bytes() == 0 || self.dir.is_gone() {
            return self.truncate_fully_and_start_at(offset, now);
        }
        let facts = ReplacedFacts {
            topic_id: self.topic_id,
            high_watermark: self.high_watermark,
            end: self.log_end,
            last_epoch: self.epoch_at(self.log_end.plus(-1)).unwrap_or(LeaderEpoch::NONE),
        };
        let kept = KeptTail::begin_replaced(&self.dir, &self.partition, &facts)?;
        self.begin_anew(offset, Some(&kept), now).inspect_err(|error| self.end_after(error))
    }

    /// As [`Log::truncate_fully_and_start_at`], for a replica whose earlier records are in tiered storage. `producer_snapshot` is
    /// the producer state at `offset`. Without a valid one the log knows no producers.
    pub fn restart_with_producers(
        &mut self,
        offset: Offset,
        producer_snapshot: &[u8],
        now: Timestamp,
    ) -> Result<(), LogError> {
        self.truncate_fully_and_start_at(offset, now)?;
        let Some(producers) = producer_snapshot::decode(producer_snapshot).filter(|_| !self.dir.is_gone()) else {
            return Ok(());
        };
        // No batch of this log could restore the state, so this snapshot is synced.
        let written = producer_snapshot::write(&self.dir, offset.0, &producers).and_then(|file| file.sync_data());
        self.producers.load(producers, offset.0, now);
        self.dir.guard("writing", || self.dir.file(offset.0, producer_snapshot::SUFFIX), written)?;
        Ok(self.dir.sync_dir()?)
    }

    fn begin_anew(&mut self, offset: Offset, tail: Option<&KeptTail>, now: Timestamp) -> Result<(), LogError> {
        let dir = self.dir.clone();
        let mut no_cleaning = dir.begin_truncation();
        // The log was deleted meanwhile, and another topic may use the directory's name.
        if dir.is_gone() {
            return Ok(());
        }
        self.end_work(&mut no_cleaning)?;
        // The log may get other records at the offsets that its copy in another directory has.
        moving::disown_copy(&dir)?;
        self.recent.clear();
        while let Some(segment) = self.segments.last() {
            // A tail that begins inside the log has the records of its first segment already.
            if let Some(tail) = tail
                && (tail.is_whole || segment.base > self.log_start.0)
            {
                tail.take(&dir, segment.base)?;
            }
            remove_segment(&dir, segment.base)?;
            self.segments.pop();
        }
        dir.guard("syncing", || dir.path.clone(), dir.fs.sync_dir(&dir.path))?;
        self.segments.push(Arc::new(Segment::create(&dir, offset.0, self.config.preallocated_bytes(), now)?));
        self.log_start = offset;
        self.log_end = offset;
        dir.unmark_from(Offset::ZERO);
        self.high_watermark = offset;
        self.recovery_point = self.recovery_point.min(offset);
        self.cleaned_to = self.cleaned_to.map(|cleaned_to| cleaned_to.min(offset));
        self.check_offsets();
        self.epochs.clear();
        self.epochs.save_or_put_off(&dir)?;
        self.producers.clear(offset.0);
        remove_snapshots(&self.dir, |_| true)?;
        self.names_unsynced = true;
        Ok(self.forget_gaps()?)
    }

    /// Call once the removal of all segments is durable. On a full disk the old gaps stay, which can only cause a needless copy.
    fn forget_gaps(&self) -> Result<(), StorageError> {
        if !self.dir.has_stored_gaps() && !self.config.cleanup_compact {
            self.dir.assume_horizon(Offset::ZERO);
            return Ok(());
        }
        self.dir.store_gaps(LogGaps::default()).or_else(|error| if error.is_full() { Ok(()) } else { Err(error) })
    }

    /// Restores the producer state at the log's end from the newest snapshot and the batches after it.
    pub(super) fn reload_producers(&mut self, now: Timestamp) -> Result<(), LogError> {
        let dir = self.dir.clone();
        let start = self.log_start.0;
        let end = self.log_end.0;
        remove_snapshots(&dir, |offset| offset > end)?;
        let mut from = self.segments.first().map_or(start, |segment| segment.base.max(start));
        self.producers.clear(from);
        for offset in snapshot_offsets(&dir)?.into_iter().rev().filter(|offset| *offset >= start) {
            let path = || dir.file(offset, producer_snapshot::SUFFIX);
            if let Some(producers) = dir.guard("reading", path, producer_snapshot::read(&dir, offset))? {
                self.producers.load(producers, offset, now);
                self.forget_copied_producers(Offset(offset));
                from = offset;
                break;
            }
            dir.remove(&path())?;
        }
        let Self { segments, producers, .. } = self;
        for (index, segment) in segments.iter().enumerate() {
            if segments.get(index + 1).is_some_and(|next| next.base <= from) {
                continue;
            }
            segment.visit_from(&dir, from.max(segment.base), |position, header| {
                replay_batch(producers, from, &dir, segment, position, header)?;
                Ok(None::<()>)
            })?;
        }
        producers.note_replayed_unchecked(from..end);
        producers.end = end;
        // Removes transactions that the high watermark has passed.
        producers.on_high_watermark(self.high_watermark.0);
        Ok(())
    }
}
