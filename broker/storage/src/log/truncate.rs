//! Log truncation, by which a follower removes the records that diverge from its leader's (KIP-101, KIP-279).

use std::sync::Arc;

use odradek_common::seeded_bugs::{Bug, active};
use odradek_common::{LeaderEpoch, Offset, time::Timestamp};

use crate::descriptors::waiting_for_descriptors;
use crate::error::{LogError, StorageError};
use crate::gaps::LogGaps;
use crate::log::retention::{remove_snapshots, snapshot_offsets};
use crate::log::{Log, moving};
use crate::partition_dir::SegmentSwap;
use crate::producer_snapshot;
use crate::read_mode::ReadMode;
use crate::recovery::{remove_segment, replay_batch};
use crate::segment::Segment;
use crate::tail::{KeptTail, ReplacedLogInfo, TailInfo};

impl Log {
    /// Removes the records from `offset` on, including the whole batch that contains `offset`. Returns true if records
    /// were removed.
    ///
    /// If this lowers the recovery point or `cleaned_to`, write their checkpoints before the next append. Otherwise
    /// crash recovery would take new records at those offsets for durable or compacted.
    pub fn truncate_to(&mut self, offset: Offset, now: Timestamp) -> Result<bool, LogError> {
        self.check_online()?;
        self.finish_or_fail(|log| log.truncate(offset, None, now))
    }

    /// Like [`Log::truncate_to`], but saves the removed records beside the log (`crate::tail`). That requires copying
    /// part of one segment. If the disk has no room for it, the call fails and removes nothing.
    pub fn truncate_keeping_tail(&mut self, offset: Offset, now: Timestamp) -> Result<bool, LogError> {
        self.check_online()?;
        let from = offset.max(self.log_start);
        if from >= self.log_end {
            return self.truncate_to(offset, now);
        }
        let Some(tail) = self.begin_tail(from)? else { return Ok(false) };
        self.finish_or_fail(|log| log.truncate(offset, Some(&tail), now))
    }

    /// Starts saving the records that a truncation will remove, by copying the segment that contains `from` from that
    /// offset on. Returns `None` if the log was deleted meanwhile.
    fn begin_tail(&mut self, from: Offset) -> Result<Option<KeptTail>, LogError> {
        let dir = self.dir.clone();
        let mut no_cleaning = dir.begin_truncation();
        if dir.is_closed() {
            return Ok(None);
        }
        self.stop_background_work(&mut no_cleaning)?;

        let epoch_at = |offset| self.epoch_at(offset).unwrap_or(LeaderEpoch::NONE);
        let last_epoch = epoch_at(self.log_end.plus(-1));
        let facts = TailInfo { topic_id: self.topic_id, offsets: from..self.log_end, last_epoch, is_damaged: false };
        let tail = KeptTail::begin(&dir, &self.partition, &facts, epoch_at(from))?;
        if let Some(segment) = self.segments.get(self.segment_index(from)) {
            // If `from` cannot be located, for example because of corruption, the whole segment is copied.
            let (position, first) = match segment.locate(&dir, ReadMode::Blocking, from.0) {
                Ok(Some(batch)) => (batch.position, batch.base_offset),
                Ok(None) => return Ok(Some(tail)),
                Err(_) => (0, segment.base),
            };
            tail.copy(&dir, segment.base, position..segment.size, Offset(first))?;
        }
        Ok(Some(tail))
    }

    /// Runs a truncation, which waits for file descriptors. If an I/O error interrupts it, the log goes offline, because
    /// its files may no longer match its state in memory. That includes a full disk, which other operations just retry.
    fn finish_or_fail<T>(&mut self, truncate: impl FnOnce(&mut Self) -> Result<T, LogError>) -> Result<T, LogError> {
        let result = waiting_for_descriptors(|| truncate(self));
        if let Err(LogError::Storage(failure)) = &result
            && self.failure().is_none()
        {
            self.dir.take_offline(failure);
        }
        result
    }

    fn truncate(&mut self, offset: Offset, tail: Option<&KeptTail>, now: Timestamp) -> Result<bool, LogError> {
        let offset = offset.max(Offset::ZERO);
        if offset >= self.log_end {
            return Ok(false);
        }

        // Segments below the log start offset count as deleted, although their files may still exist.
        let first_kept = self.segments.get(self.segment_index(self.log_start));
        if first_kept.is_none_or(|first| first.base > offset.0) {
            // A truncation into missing first segments must not raise the log start offset.
            self.truncate_fully(offset.min(self.log_start), tail, now)?;
            return Ok(true);
        }

        let dir = self.dir.clone();
        let mut no_cleaning = dir.begin_truncation();
        if dir.is_closed() {
            return Ok(false);
        }
        self.stop_background_work(&mut no_cleaning)?;
        self.recent.clear();
        let index = self.segment_index(offset);

        // The last segment is deleted first, so that a crash leaves no gap. The deletions are synced before the
        // remaining file is truncated. Otherwise a crash could bring segments back after the truncation point but below
        // the recovery point, where recovery does not scan them.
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
        self.lower_durable_offsets(end);
        self.cleaned_to = self.cleaned_to.map(|cleaned_to| cleaned_to.min(end));
        self.high_watermark = self.high_watermark.clamp(self.log_start, end);
        self.assert_offset_order();

        self.epochs.truncate_end(end);
        self.epochs.save_unless_disk_full(&dir)?;
        self.reload_producers(now)?;
        self.names_unsynced = true;
        Ok(true)
    }

    fn lower_durable_offsets(&mut self, end: Offset) {
        for offset in [&mut self.recovery_point, &mut self.durable_end, &mut self.opened_end] {
            *offset = end.min(*offset);
        }
    }

    /// Invalidates views and journal entries, ends a segment removal and completes a pending swap, so that none of them
    /// interferes with a truncation. See `PartitionDir::begin_truncation`.
    fn stop_background_work(&mut self, step: &mut Option<Box<SegmentSwap>>) -> Result<(), StorageError> {
        self.changes += 1;
        self.journaled = None;
        if !active(Bug::EntriesOutliveTruncation) {
            self.dir.leave_journal()?;
        }
        self.end_removal();
        step.as_mut().map_or(Ok(()), |swap| swap.complete(&self.dir))
    }

    /// Removes all records and restarts the log at `offset`, for example on a follower whose leader no longer has any
    /// of its records.
    pub fn truncate_fully_and_start_at(&mut self, offset: Offset, now: Timestamp) -> Result<(), LogError> {
        self.check_online()?;
        self.finish_or_fail(|log| log.truncate_fully(offset, None, now))
    }

    /// Like [`Log::truncate_fully_and_start_at`], but saves the old segments beside the log (`crate::tail`). They are
    /// renamed rather than copied, so this needs no disk space for records.
    pub fn restart_keeping_records(&mut self, offset: Offset, now: Timestamp) -> Result<(), LogError> {
        self.check_online()?;
        if self.size_bytes() == 0 || self.dir.is_closed() {
            return self.truncate_fully_and_start_at(offset, now);
        }
        let facts = ReplacedLogInfo {
            topic_id: self.topic_id,
            high_watermark: self.high_watermark,
            end: self.log_end,
            last_epoch: self.epoch_at(self.log_end.plus(-1)).unwrap_or(LeaderEpoch::NONE),
        };
        let kept = KeptTail::begin_replaced(&self.dir, &self.partition, &facts)?;
        self.finish_or_fail(|log| log.truncate_fully(offset, Some(&kept), now))
    }

    /// Like [`Log::truncate_fully_and_start_at`], for a replica whose earlier records are in tiered storage.
    /// `producer_snapshot` is the producer state at `offset`. If it is invalid, the log starts without producer state.
    pub fn restart_with_producers(
        &mut self,
        offset: Offset,
        producer_snapshot: &[u8],
        now: Timestamp,
    ) -> Result<(), LogError> {
        self.truncate_fully_and_start_at(offset, now)?;
        let Some(producers) = producer_snapshot::decode(producer_snapshot).filter(|_| !self.dir.is_closed()) else {
            return Ok(());
        };
        // This snapshot is synced at once, because the local log has no batches from which it could be rebuilt.
        let written = waiting_for_descriptors(|| producer_snapshot::write(&self.dir, offset.0, &producers));
        let written = written.and_then(|file| file.sync_data());
        self.producers.load(producers, offset.0, now);
        self.dir.guard("writing", || self.dir.file(offset.0, producer_snapshot::SUFFIX), written)?;
        Ok(self.dir.sync_dir()?)
    }

    fn truncate_fully(&mut self, offset: Offset, tail: Option<&KeptTail>, now: Timestamp) -> Result<(), LogError> {
        let dir = self.dir.clone();
        let mut no_cleaning = dir.begin_truncation();
        // The log was deleted meanwhile, and another topic may use the directory's name.
        if dir.is_closed() {
            return Ok(());
        }
        self.stop_background_work(&mut no_cleaning)?;
        // A partial copy in another log directory must not be resumed, because this log may now get different records
        // at its offsets.
        moving::invalidate_partial_copy(&dir)?;

        self.recent.clear();
        for index in (0..self.segments.len()).rev() {
            let segment = &self.segments[index];
            // A saved tail that begins inside the log has already copied its records from the first segment.
            if let Some(tail) = tail
                && (tail.is_whole || segment.base > self.log_start.0)
            {
                tail.take(&dir, segment.base)?;
            }
            remove_segment(&dir, segment.base)?;
            // A log always has a segment, even if one of the following steps fails and takes it offline.
            self.segments.truncate(index.max(1));
        }
        dir.guard("syncing", || dir.path.clone(), dir.fs.sync_dir(&dir.path))?;

        self.segments = vec![Arc::new(Segment::create(&dir, offset.0, self.config.preallocated_bytes(), now)?)];
        self.log_start = offset;
        self.log_end = offset;
        dir.unmark_from(Offset::ZERO);
        self.high_watermark = offset;
        self.lower_durable_offsets(offset);
        self.cleaned_to = self.cleaned_to.map(|cleaned_to| cleaned_to.min(offset));
        self.assert_offset_order();

        self.epochs.clear();
        self.epochs.save_unless_disk_full(&dir)?;
        self.producers.clear(offset.0);
        remove_snapshots(&self.dir, |_| true)?;
        self.names_unsynced = true;
        Ok(self.reset_gaps()?)
    }

    /// Resets the compaction horizon and the inherited gaps. Call it once the deletion of all segments is durable. On a
    /// full disk the old values stay, which at worst causes an unnecessary resynchronisation.
    fn reset_gaps(&self) -> Result<(), StorageError> {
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
                self.drop_copied_producers(Offset(offset));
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

        producers.set_replayed_unchecked(from..end);
        producers.end = end;
        // Drops the completed transactions whose markers are below the high watermark.
        producers.on_high_watermark(self.high_watermark.0);
        Ok(())
    }
}
