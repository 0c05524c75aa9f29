//! Appends by a leader, which assigns the offsets, and by a follower, which keeps the leader's offsets.
//!
//! Unless the batch must be rebuilt, as for recompression, a leader's append does not copy it: it changes the header
//! (61 bytes) on the stack and writes `[header, rest]` with one vectored write.

use std::io::IoSlice;

use bytes::Bytes;
use odradek_common::rng::{Rng, SplitMix64};
use odradek_common::seeded_bugs::{Bug, active};
use odradek_common::{LeaderEpoch, Offset, optional_assert, time::Timestamp};
use odradek_records::{Batch, BatchHeader, EndTxnMarker};

use crate::descriptors::waiting_for_descriptors;
use crate::error::{AppendError, LogError, ProducerError, StorageError};
use crate::log::batches::{AppendInfo, CheckedBatch, PlacedBatch, Placement, ReplicatedBatches};
use crate::log::large_appends::WrittenAhead;
use crate::log::{Log, RECENT_BATCHES, active_segment_mut};
use crate::origin::AppendOrigin;
use crate::producer_entry::BatchMetadata;
use crate::segment::BatchPosition;
use crate::validate::StampedBatch;

impl Log {
    /// Appends one batch, assigning its offsets and the leader epoch. Writes nothing unless all checks pass. On return,
    /// the bytes are in the page cache but not necessarily on disk.
    pub fn append_as_leader(
        &mut self,
        records: &[u8],
        leader_epoch: LeaderEpoch,
        origin: AppendOrigin,
        now: Timestamp,
    ) -> Result<AppendInfo, AppendError> {
        self.check_leader(leader_epoch, origin)?;
        let batch = CheckedBatch::parse(records, origin, &self.config)?;
        let placed = match self.place_batch(&batch, leader_epoch, origin, now)? {
            Placement::Duplicate(info) => return Ok(info),
            Placement::New(placed) => placed,
        };
        let written = self.active().write(&self.dir, &placed.buffers(&batch));
        self.finish_append(placed, written, now)
    }

    pub(super) fn check_leader(&self, leader_epoch: LeaderEpoch, origin: AppendOrigin) -> Result<(), AppendError> {
        self.check_online()?;
        self.check_epoch(leader_epoch, self.log_end)?;
        match origin.decision().map(|decision| decision.leader_epoch) {
            Some(addressee) if addressee != leader_epoch => {
                Err(AppendError::MarkerForAnotherLeader { addressee, leader_epoch })
            }
            _ => Ok(()),
        }
    }

    /// Validates the batch against the log, detects duplicates, and assigns its offsets. It rolls the segment if
    /// necessary, but does not write the batch.
    pub(super) fn place_batch(
        &mut self,
        batch: &CheckedBatch<'_>,
        leader_epoch: LeaderEpoch,
        origin: AppendOrigin,
        now: Timestamp,
    ) -> Result<Placement, AppendError> {
        let CheckedBatch { header, records, .. } = batch;
        if let Some(info) = self.find_duplicate(batch, origin) {
            return Ok(Placement::Duplicate(info));
        }

        let stamped = batch.stamped(&self.config, self.log_end, leader_epoch, now)?;
        if stamped.header.size > self.config.segment_bytes as usize {
            let max = self.config.segment_bytes as usize;
            return Err(AppendError::RecordListTooLarge { size: stamped.header.size, max });
        }
        // The producer state is checked after the records, as in Kafka, so that record errors take precedence.
        let checked = self.check_producer(header, records, origin);
        if matches!(checked, Err(AppendError::Producer(ProducerError::OutOfOrderSequence { .. })))
            && let Some(original) = self.producers.find_before_leader_change(header)
            && original.crc == Some(stamped.crc_at(records, Timestamp(original.timestamp)))
        {
            return Ok(Placement::Duplicate(self.duplicate_of(header, original)));
        }
        let marker = checked?;

        // A transaction marker that the coordinator retries is not appended twice.
        let decided = origin.decision().zip(marker.map(|(marker, _)| marker));
        if let Some((decision, marker)) = decided
            && let Some(at) = self.producers.find_duplicate_marker(header.producer_id, marker, decision)
        {
            return Ok(Placement::Duplicate(self.duplicate_append_info(header, (at, at), Timestamp::NONE)));
        }

        let rolled = self.maybe_roll(&stamped.header, now)?;
        self.save_epoch(leader_epoch, stamped.header.base_offset)?;
        Ok(Placement::New(PlacedBatch { stamped, marker, decided, rolled }))
    }

    /// Completes a leader's append: updates the log's offsets, indexes and producer state after the write, or rolls the
    /// write back if the disk was full.
    pub(super) fn finish_append(
        &mut self,
        placed: PlacedBatch,
        written: Result<(), StorageError>,
        now: Timestamp,
    ) -> Result<AppendInfo, AppendError> {
        let PlacedBatch { stamped: StampedBatch { header, .. }, marker, decided, rolled } = placed;
        assert_eq!(header.base_offset, self.log_end, "a leader's batch continues the log");
        self.record_write(written, &[header])?;
        self.apply(&header, marker).or_else(|error| self.roll_back_append(header.base_offset, error, now))?;
        if let Some((decision, marker)) = decided {
            self.producers.remember_marker(header.producer_id, marker, decision, header.base_offset);
        }
        optional_assert!(self.producers.end == self.log_end.0, "the producers' state has every batch");
        self.assert_offset_order();

        let has_log_append_time = header.attributes.is_log_append_time();
        Ok(AppendInfo {
            first_offset: header.base_offset,
            last_offset: header.last_offset(),
            log_append_time: if has_log_append_time { header.max_timestamp } else { Timestamp::NONE },
            max_timestamp: header.max_timestamp,
            log_start: self.log_start,
            log_end: self.log_end,
            bytes: header.size,
            record_count: header.record_count,
            duplicate: false,
            is_unconfirmed: false,
            rolled,
            flush_due: self.is_flush_due(now),
        })
    }

    /// Appends batches fetched from the leader, keeping their offsets and leader epochs. Ignores an incomplete batch at
    /// the end, because a fetch response may end inside one. Returns `None` if there is no complete batch.
    ///
    /// `following` is the leader epoch of the fetch request, and records of a later epoch are rejected. A leader reads
    /// the bytes of a response while it sends them. If it was deposed and truncated meanwhile, they may be its
    /// successor's records, and appending them would hide an earlier divergence (KAFKA-18723).
    pub fn append_as_follower(
        &mut self,
        records: &[u8],
        following: LeaderEpoch,
        now: Timestamp,
    ) -> Result<Option<AppendInfo>, AppendError> {
        self.dir.check_failure().map_err(LogError::from)?;
        self.append_replicated(&ReplicatedBatches::check(records)?, None, following, now)
    }

    /// Like [`Log::append_as_follower`], for batches that have already been validated. If `written` says that their
    /// bytes are already at the end of the segment file, they are not written again.
    pub fn append_replicated(
        &mut self,
        batches: &ReplicatedBatches<'_>,
        written: Option<WrittenAhead>,
        following: LeaderEpoch,
        now: Timestamp,
    ) -> Result<Option<AppendInfo>, AppendError> {
        let ReplicatedBatches { headers, records, upstream } = batches;
        let checked = if headers.is_empty() { self.dir.check_failure() } else { self.dir.check() };
        checked.map_err(LogError::from)?;
        // Leader epochs ascend, so it is enough to check the last batch.
        if let Some(last) = headers.last()
            && last.leader_epoch > following
            && !active(Bug::AppendWithoutEpochCheck)
        {
            return Err(AppendError::FutureLeaderEpoch { epoch: last.leader_epoch, following });
        }
        let (Some(first), Some(last)) = (headers.first().copied(), headers.last().copied()) else {
            return Ok(None);
        };
        self.check_epoch(first.leader_epoch, first.base_offset)?;

        let mut log_start = None;
        if first.base_offset < self.log_end {
            // The leader's log start offset may lie inside a batch. An empty log that starts there is restarted at that
            // batch's base offset.
            if self.log_start == self.log_end && last.last_offset() >= self.log_end {
                log_start = Some(self.log_start);
                self.truncate_fully_and_start_at(first.base_offset, now)?;
            } else {
                let first = first.base_offset;
                let last = last.last_offset();
                let log_start = self.log_start;
                let log_end = self.log_end;
                return Err(AppendError::UnexpectedOffset { first, last, log_start, log_end });
            }
        }

        self.update_horizon_for_fetched(headers, *upstream).map_err(LogError::from)?;
        let mut rolled = false;
        let mut pending = headers.as_slice();
        let mut rest = *records;
        while let Some(next) = pending.first() {
            rolled |= self.maybe_roll(next, now)?;
            // Group as many batches into one write as fit into the active segment.
            let mut count = 0;
            let mut bytes = 0u64;
            for header in pending {
                let fits = self.active().size + bytes + header.size as u64 <= u64::from(self.config.segment_bytes)
                    && self.active().offset_index.can_hold(header.last_offset().0);
                if count > 0 && !fits {
                    break;
                }
                count += 1;
                bytes += header.size as u64;
            }

            let (group, later) = pending.split_at(count);
            let (group_bytes, rest_later) = rest.split_at(bytes as usize);
            for header in group {
                self.epochs.assign(header.leader_epoch, header.base_offset);
            }
            self.epochs.mark_last_epoch_used();
            self.epochs.save(&self.dir)?;

            let result = match &written {
                Some(ahead) if ahead.is_at_end(self.active(), group_bytes) => Ok(()),
                _ => self.active().write(&self.dir, &[IoSlice::new(group_bytes)]),
            };
            self.record_write(result, group)?;

            let mut batches = group_bytes;
            for header in group {
                let (batch, following) = batches.split_at(header.size);
                batches = following;
                let marker = if header.attributes.is_control() { read_marker(header, batch)? } else { None };
                self.apply(header, marker).or_else(|error| self.roll_back_append(header.base_offset, error, now))?;
            }
            (pending, rest) = (later, rest_later);
        }

        if let Some(log_start) = log_start {
            self.log_start = log_start;
            self.high_watermark = self.high_watermark.max(log_start);
        }
        assert!(rest.is_empty(), "the headers cover all records");
        self.assert_offset_order();

        Ok(Some(AppendInfo {
            first_offset: first.base_offset,
            last_offset: last.last_offset(),
            log_append_time: Timestamp::NONE,
            max_timestamp: headers.iter().map(|header| header.max_timestamp).max().unwrap_or(Timestamp::NONE),
            log_start: self.log_start,
            log_end: self.log_end,
            bytes: records.len(),
            record_count: headers.iter().fold(0, |sum: i32, header| sum.saturating_add(header.record_count)),
            duplicate: false,
            is_unconfirmed: false,
            rolled,
            flush_due: self.is_flush_due(now),
        }))
    }

    /// Writes a new leader epoch to the checkpoint file, which must happen before the epoch's first record is written.
    fn save_epoch(&mut self, epoch: LeaderEpoch, start: Offset) -> Result<(), StorageError> {
        self.epochs.assign(epoch, start);
        self.epochs.mark_last_epoch_used();
        self.epochs.save(&self.dir)
    }

    /// Rejects a batch whose leader epoch is lower than that of the preceding record, unless it is -1. Crash recovery
    /// would truncate the log at such a batch.
    fn check_epoch(&self, epoch: LeaderEpoch, base: Offset) -> Result<(), AppendError> {
        match self.epochs.epoch_at(Offset(base.0 - 1)) {
            Some(last) if epoch < last && epoch != LeaderEpoch::NONE => {
                Err(AppendError::StaleLeaderEpoch { epoch, last })
            }
            _ => Ok(()),
        }
    }

    /// Returns the result of the original append if a client's batch repeats the sequence numbers of one of its
    /// producer's recent batches. The records of such a retry are not validated.
    fn find_duplicate(&self, batch: &CheckedBatch<'_>, origin: AppendOrigin) -> Option<AppendInfo> {
        let header = &batch.header;
        if !header.has_producer() || !origin.is_client() {
            return None;
        }
        let original = self.producers.find_duplicate(header)?;
        Some(AppendInfo {
            is_unconfirmed: !self.has_checksum_of(batch, original),
            ..self.duplicate_of(header, original)
        })
    }

    fn duplicate_of(&self, header: &BatchHeader, original: BatchMetadata) -> AppendInfo {
        let offsets = (Offset(original.first_offset()), Offset(original.last_offset));
        self.duplicate_append_info(header, offsets, Timestamp(original.timestamp))
    }

    fn duplicate_append_info(
        &self,
        header: &BatchHeader,
        (first, last): (Offset, Offset),
        timestamp: Timestamp,
    ) -> AppendInfo {
        AppendInfo {
            first_offset: first,
            last_offset: last,
            // Kafka returns the original batch's timestamp for a duplicate, whatever the topic's timestamp type.
            log_append_time: timestamp,
            max_timestamp: timestamp,
            log_start: self.log_start,
            log_end: self.log_end,
            bytes: 0,
            record_count: header.record_count,
            duplicate: true,
            is_unconfirmed: false,
            rolled: false,
            flush_due: false,
        }
    }

    /// Validates the batch against its producer's epoch, sequence and transaction state. Returns the transaction marker
    /// if it is a control batch.
    fn check_producer(
        &self,
        header: &BatchHeader,
        records: &[u8],
        origin: AppendOrigin,
    ) -> Result<Option<(EndTxnMarker, Timestamp)>, AppendError> {
        if !header.has_producer() {
            return Ok(None);
        }
        let marker = if header.attributes.is_control() { read_marker(header, records)? } else { None };
        self.producers.check(header, marker.as_ref().map(|(marker, _)| marker), origin)?;
        Ok(marker)
    }

    /// Rolls the active segment if this batch must go into a new one. Returns true if it did.
    pub(super) fn maybe_roll(&mut self, header: &BatchHeader, now: Timestamp) -> Result<bool, StorageError> {
        let jitter_ms = self.segment_jitter_ms();
        let Self { dir, config, segments, .. } = self;
        let active = active_segment_mut(segments);
        let full = active.size > 0 && active.size + header.size as u64 > u64::from(config.segment_bytes);
        let overflows = !active.offset_index.can_hold(header.last_offset().0);
        let roll = full
            || overflows
            || active.is_index_full(config.segment_index_bytes)
            || (active.size > 0
                && active.age_ms(dir, now, header.max_timestamp)? > config.segment_ms_max() - jitter_ms);

        if roll {
            // The new segment starts at the log end offset, because recovery would take a gap between segments for lost
            // records. A follower of a compacted log skips offsets, but needs a higher base offset only if they exceed
            // a segment's 32-bit range.
            let near = header.last_offset().0 - self.log_end.0 <= i64::from(i32::MAX);
            if !near {
                // Recovery accepts a gap this large, and so would not notice if records before it were lost. They are
                // synced here, because a running flush may not have reached them yet.
                self.active_mut().mark_unsynced();
                self.sync_active_segment()?;
                self.dir.sync_dir()?;
            }
            self.roll(if near { None } else { Some(header.base_offset) }, now)?;
        }
        Ok(roll)
    }

    /// Returns how much earlier than `segment.ms` the active segment rolls: a random part of `segment.jitter.ms`, so
    /// that logs created together do not all roll together. The value is derived from the topic ID, the log directory's
    /// ID, the partition and the base offset, so it survives a restart and differs between replicas.
    fn segment_jitter_ms(&self) -> i64 {
        let most = self.config.segment_jitter_ms.min(self.config.segment_ms_max());
        let Some(bound) = u64::try_from(most).ok().filter(|bound| *bound > 0) else { return 0 };
        let [topic, dir] = [self.topic_id, self.dir.log_dir.id].map(|id| u128::from_be_bytes(id.0));
        let of_segment = [self.partition.partition.0.into(), self.active().base];
        let parts = [topic as u64, (topic >> 64) as u64, dir as u64, (dir >> 64) as u64];
        let parts = parts.into_iter().chain(of_segment.map(|part: i64| part as u64));
        let seed = parts.fold(0, |seed, part| SplitMix64::new(seed ^ part).next_u64());
        SplitMix64::new(seed).below(bound) as i64
    }

    /// Returns `error`, after truncating the log to `base` if a full disk has left the append incomplete.
    fn roll_back_append(&mut self, base: Offset, error: StorageError, now: Timestamp) -> Result<(), StorageError> {
        if error.is_full() {
            if let Err(failed) = self.truncate_to(base, now) {
                return Err(self.fail_after_torn_write(&failed.to_string()));
            }
            self.sync_active_segment()?;
        }
        Err(error)
    }

    /// Syncs the active segment's file. After a truncation, this keeps a power failure from bringing the removed
    /// records back in place of later ones with the same offsets and leader epoch.
    fn sync_active_segment(&mut self) -> Result<(), StorageError> {
        let dir = self.dir.clone();
        let mut files = Vec::new();
        self.active_mut().take_unsynced_log(&dir, &mut files);
        files.iter().try_for_each(|file| file.sync(&dir))
    }

    /// Takes the log directory offline after a partial write could not be truncated, which leaves the end of the log
    /// unknown.
    fn fail_after_torn_write(&self, reason: &str) -> StorageError {
        let path = self.active().path(&self.dir);
        self.dir.log_dir.fail(
            "truncating the torn write at the end of",
            path,
            &std::io::Error::other(reason.to_owned()),
        )
    }

    /// Advances the log end offset past the written batches, and indexes them. If the disk was full, truncates the
    /// partial write instead.
    fn record_write(&mut self, written: Result<(), StorageError>, headers: &[BatchHeader]) -> Result<(), StorageError> {
        // If the segment could not be opened, nothing was written.
        if written.as_ref().is_err_and(|error| error.lacks_descriptor) {
            return written;
        }

        let dir = &self.dir;
        let interval = self.config.index_interval_bytes;
        let end = self.log_end.0;
        let active = active_segment_mut(&mut self.segments);
        let mut position = active.size;
        let recorded = active.record_write(dir, written, headers, interval);
        if let Err(error) = recorded.and_then(|()| active.begin_index_files(dir)) {
            if error.is_full() {
                if let Err(failed) = waiting_for_descriptors(|| active.truncate(dir, end, position)) {
                    return Err(self.fail_after_torn_write(&failed.to_string()));
                }
                self.sync_active_segment()?;
            }
            return Err(error);
        }

        dir.log_dir.count_written(headers.iter().map(|header| header.size).sum());
        for header in headers {
            if self.recent.len() == RECENT_BATCHES {
                self.recent.pop_front();
            }
            self.recent.push_back(BatchPosition::new(position, header));
            position += header.size as u64;
            self.log_end = header.next_offset();
        }
        Ok(())
    }

    /// Updates the producer state with an appended batch, and the transaction index if it ends an aborted transaction.
    pub(crate) fn apply(
        &mut self,
        header: &BatchHeader,
        marker: Option<(EndTxnMarker, Timestamp)>,
    ) -> Result<(), StorageError> {
        if let Some(completed) = self.producers.apply(header, marker)
            && let Some(aborted) = self.producers.complete(completed)
        {
            let dir = self.dir.clone();
            self.active_mut().append_aborted(&dir, &aborted)?;
        }
        Ok(())
    }
}

pub(super) fn read_marker(
    header: &BatchHeader,
    batch: &[u8],
) -> Result<Option<(EndTxnMarker, Timestamp)>, AppendError> {
    let batch = Batch { header: *header, bytes: Bytes::copy_from_slice(batch) };
    EndTxnMarker::of_batch(&batch).map_err(|error| AppendError::InvalidRecord(error.to_string()))
}
