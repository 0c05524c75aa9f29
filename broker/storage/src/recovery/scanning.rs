//! The scan of crash recovery, which verifies all batches from the recovery point's segment on, and truncates the log
//! at the first corrupt one.

#![deny(clippy::unwrap_used, clippy::indexing_slicing)]

use std::ops::Range;
use std::sync::Arc;

use odradek_common::fs::{Advice, OpenMode, SECTOR_BYTES, is_unreadable};
use odradek_common::{LeaderEpoch, Offset};
use odradek_records::BatchHeader;

use super::{Damage, LogLoader, marker_read_by, read_failed, remove_segment};
use crate::checkpoints::read_topic_id;
use crate::error::{LogError, OPENING};
use crate::leader_epochs::{EpochEntry, LeaderEpochs};
use crate::marks::{DamageKind, DamageMark};
use crate::names::parse_partition;
use crate::partition_dir::PartitionDir;
use crate::producer_snapshot;
use crate::scan::{RECOVERY_BUFFER_BYTES, Scan, ScanError, is_unwritten};
use crate::segment::{LOG_SUFFIX, Segment};
use crate::tail::{KeptTail, TailInfo};
use crate::walk::{BatchWalk, SegmentBounds, SegmentPiece};

/// The number of scanned bytes after which the recovery progress counter is updated.
const PROGRESS_BYTES: u64 = 8 << 20;

impl LogLoader {
    /// Verifies all batches from the segment at index `first` on, and truncates the log at the first corrupt one.
    /// Returns the log end offset.
    pub(super) fn scan_segments(
        &mut self,
        first: usize,
        recovery_point: Offset,
        stored_epochs: &[EpochEntry],
    ) -> Result<i64, LogError> {
        let mut expected = self.segments.get(first).map_or(0, |segment| segment.base);
        let mut index = first;
        while index < self.segments.len() {
            let is_last = index + 1 == self.segments.len();
            let damage = self
                .scan_segment(index, &mut expected, stored_epochs)?
                .or_else(|| self.find_hole_after(index, expected));
            self.report.segments_scanned += 1;

            if let Some(mut damage) = damage {
                damage.segments_dropped = self.segments.len() - index - 1;
                if is_last {
                    tracing::warn!(
                        event = "log.truncated",
                        "truncated {} bytes from {} at byte {} (offset {}): {}",
                        damage.bytes_truncated,
                        damage.file.display(),
                        damage.position,
                        damage.offset,
                        damage.reason
                    );
                } else if damage.offset >= recovery_point {
                    // Segments that were not synced yet reach the disk in any order.
                    tracing::warn!(
                        event = "log.truncated",
                        "truncated {} at byte {} (offset {}), and dropped {} later segments: {}",
                        damage.file.display(),
                        damage.position,
                        damage.offset,
                        damage.segments_dropped,
                        damage.reason
                    );
                } else {
                    tracing::error!(
                        event = "log.damaged",
                        "{} is corrupt at byte {} (offset {}): {}; truncated the log there and dropped {} later segments",
                        damage.file.display(),
                        damage.position,
                        damage.offset,
                        damage.reason,
                        damage.segments_dropped
                    );
                }

                // Later segments are dropped too. If they may hold committed records, they are saved as a tail.
                let tail = if damage.segments_dropped > 0 {
                    begin_tail(&self.dir, &self.epochs, damage.offset..self.committed)?
                } else {
                    None
                };
                let dropped = self.segments.split_off(index + 1);
                for segment in &dropped {
                    self.snapshots.remove(&segment.base);
                    tail.as_ref().map_or(Ok(()), |tail| tail.take(&self.dir, segment.base))?;
                    remove_segment(&self.dir, segment.base)?;
                }
                self.sync_dir()?;
                self.report.damage = Some(damage);
            }

            // A producer snapshot is written at each segment boundary, so that the next start need not replay this
            // segment.
            if let Some(next) = self.segments.get(index + 1).map(|segment| segment.base) {
                let result = producer_snapshot::write(&self.dir, next, &self.producers.producers);
                self.dir.guard("writing", || self.dir.file(next, producer_snapshot::SUFFIX), result)?;
                self.snapshots.insert(next);
                self.producers.snapshot = next;
                self.producers.end = self.producers.end.max(next);
            }
            index += 1;
        }
        Ok(expected)
    }

    /// Returns the damage if records are missing between a segment, which ends at offset `end`, and the next one. That
    /// happens if the power fails after the later file has reached the disk, but before the end of the earlier one has.
    ///
    /// Kafka's compaction also leaves gaps, but only after cleaned segments, which are synced. `cleanup.policy` cannot
    /// decide, because the uncleaned part of a compacted log can be lost as well.
    fn find_hole_after(&self, index: usize, end: i64) -> Option<Damage> {
        let segment = self.segments.get(index)?;
        let next = self.segments.get(index + 1)?;
        let is_clean = next.base <= self.cleaned_to || self.replaced.contains(&segment.base);
        // No segment can span a gap this large. A follower of a compacted log has skipped these offsets, after syncing
        // the earlier segment.
        let is_skipped = next.base - end > 1 << 31;
        let is_inherited =
            self.dir.read_gaps(|gaps| gaps.is_inherited(&(Offset(end)..Offset(next.base)))) == Some(true);
        let is_hole = next.base > end && !is_clean && !is_skipped && !is_inherited;
        is_hole.then(|| Damage {
            file: segment.path(&self.dir),
            position: segment.size,
            offset: Offset(end),
            reason: format!("the records from offset {end} to {} are missing", next.base),
            bytes_truncated: 0,
            segments_dropped: 0,
        })
    }

    /// Verifies one segment's batches and rebuilds its indexes, advancing `expected` past each valid batch. At the
    /// first invalid one, truncates the file, and returns the damage unless only zeros were cut.
    fn scan_segment(
        &mut self,
        index: usize,
        expected: &mut i64,
        stored_epochs: &[EpochEntry],
    ) -> Result<Option<Damage>, LogError> {
        let Self { dir, config, segments, producers, epochs, report, committed, .. } = self;
        let next_base = segments.get(index + 1).map(|next| Offset(next.base));
        let is_last = next_base.is_none();
        let Some(segment) = segments.get_mut(index) else {
            return Ok(None);
        };

        *expected = (*expected).max(segment.base);
        let size = segment.size;
        if size == 0 {
            segment.begin_rebuild(dir)?;
            let result = segment.txn_index.reset(dir);
            return segment.guard_txn_index(dir, result).map(|()| None);
        }

        let file = segment.file(dir)?;
        let mut walk = walk_of(dir, segment, next_base)?;
        let mut counted = 0;
        segment.begin_rebuild(dir)?;
        let result = segment.txn_index.reset(dir);
        segment.guard_txn_index(dir, result)?;
        let tolerant = walk.file();
        let mut scan = Scan::new(&*tolerant, 0, size, RECOVERY_BUFFER_BYTES);

        let failure = loop {
            let found = scan.next().map(|next| next.map(|(at, header)| (at, header, scan.check_crc(at, &header))));
            if !matches!(found, Ok(None | Some((_, _, Ok(())))))
                && let Some(offsets) = skip_unreadable(dir, segment, &mut walk, Offset(*expected))?
            {
                // The skipped batches cannot be replayed. Their leader epochs are taken from the checkpoint file, and
                // the producer state is corrected after their repair.
                for entry in stored_epochs.iter().filter(|entry| offsets.contains(&entry.start)) {
                    epochs.assign(entry.epoch, entry.start);
                }
                let replayed = producers.replayed_unchecked();
                let from = if replayed.is_empty() { segment.base } else { replayed.start };
                producers.set_replayed_unchecked(from..offsets.end.0);
                segment.txn_index.distrust();
                *expected = offsets.end.0;
                scan.seek(segment.size);
                continue;
            }

            let (position, header, crc) = match found {
                Ok(None) => break None,
                Ok(Some(next)) => next,
                Err(ScanError::Batch(position, error)) => break Some((position, error.to_string())),
                Err(ScanError::Io(error)) => return Err(read_failed(dir, segment, &error)),
            };
            match crc {
                Ok(()) => {}
                Err(ScanError::Batch(position, error)) => {
                    // Intact batches after the corrupt one may be committed even above the stored high watermark, which
                    // lags. They count as committed, so that they are saved as a tail. After a torn write, they were
                    // not durable either.
                    let bytes = walk.read(position..position + header.size as u64);
                    let is_torn = bytes.is_ok_and(|bytes| has_unwritten_sector(&bytes, position));
                    while !is_torn
                        && let Ok(Some((at, behind))) = scan.next()
                        && scan.check_crc(at, &behind).is_ok()
                        && behind.base_offset.0 > *expected
                    {
                        report.valid_end = Some(behind.next_offset());
                        *committed = behind.next_offset().max(*committed);
                    }
                    break Some((position, error.to_string()));
                }
                Err(ScanError::Io(error)) => return Err(read_failed(dir, segment, &error)),
            }

            if header.base_offset.0 < *expected || !segment.offset_index.can_hold(header.last_offset().0) {
                break Some((position, format!("the batch begins at offset {}", header.base_offset)));
            }

            // After an unsynced truncation, a crash can bring removed batches back after those of a later leader epoch.
            if let Some(last) =
                epochs.latest().filter(|last| header.leader_epoch.0 >= 0 && header.leader_epoch < last.epoch)
            {
                let epoch = header.leader_epoch;
                let last = last.epoch;
                break Some((position, format!("the batch of leader epoch {epoch} follows one of epoch {last}")));
            }

            // The CRC covers neither the base offset nor the leader epoch. If one of them jumps, the next batch shows
            // whether the jump is real or corruption.
            let before = epochs.latest().map_or(LeaderEpoch::NONE, |last| last.epoch);
            if header.base_offset.0 > *expected || header.leader_epoch > before {
                let next = scan.peek().map_err(|error| read_failed(dir, segment, &error))?;
                if let Some(reason) = next.and_then(|next| detect_corrupt_jump(&header, &next, *expected, before)) {
                    break Some((position, reason));
                }
            }

            let read = || walk.read(position..position + header.size as u64).map(Into::into);
            let marker = match marker_read_by(dir, segment, position, &header, read) {
                Err(LogError::Corrupt(damage)) => break Some((position, damage.reason)),
                result => result?,
            };
            let result = segment.index_batch(dir, &header, config.index_interval_bytes);
            dir.guard("writing", || segment.offset_index.file.path(dir), result)?;
            assign_epoch(epochs, &header);
            if let Some(completed) = producers.apply(&header, marker)
                && let Some(aborted) = producers.complete(completed)
            {
                segment.append_aborted(dir, &aborted)?;
            }

            *expected = header.next_offset().0;
            if segment.size - counted >= PROGRESS_BYTES {
                dir.log_dir.count_scanned(segment.size - counted);
                counted = segment.size;
            }
        };

        dir.log_dir.count_scanned(segment.size - counted);
        report.bytes_scanned += segment.size;
        let is_unwritten = match &failure {
            Some((position, _)) => match is_unwritten(&*file, *position, size) {
                Ok(is_unwritten) => is_unwritten,
                Err(error) => return Err(read_failed(dir, segment, &error)),
            },
            None => false,
        };
        if is_unwritten {
            // Only zeros follow. They are taken for preallocated space, padding, or a write that never reached the
            // disk, and not for damage.
            let path = segment.path(dir);
            let cut = size - segment.size;
            tracing::debug!("truncating {cut} bytes of zeros from the end of {}", path.display());
            dir.guard("truncating", || path, file.set_len(segment.size))?;
            if !is_last {
                segment.close_indexes(dir)?;
            }
            return Ok(None);
        }

        let damage = failure.map(|(position, reason)| Damage {
            file: segment.path(dir),
            position,
            offset: Offset(*expected),
            reason,
            bytes_truncated: size - position,
            segments_dropped: 0,
        });

        if let Some(damage) = &damage {
            if let Some(tail) = begin_tail(dir, epochs, damage.offset..*committed)? {
                tail.copy(dir, segment.base, damage.position..size, damage.offset)?;
            }
            // The truncation is synced at once, so that a crash cannot bring the removed batches back after later
            // appends.
            let result = file.set_len(damage.position).and_then(|()| file.sync_data());
            dir.guard("truncating", || damage.file.clone(), result)?;
        }

        // The last segment becomes the active one, so its indexes stay open.
        if !is_last {
            segment.close_indexes(dir)?;
        }
        Ok(damage)
    }
}

/// Returns true if a batch's part of some sector is all zeros, as a power failure leaves a sector that was not written.
fn has_unwritten_sector(batch: &[u8], position: u64) -> bool {
    let to_boundary = position.next_multiple_of(SECTOR_BYTES as u64) - position;
    // The first part is left out, because a base offset begins with zeros, and the header after them was valid.
    let rest = batch.get(to_boundary as usize..).unwrap_or_default();
    rest.chunks(SECTOR_BYTES).any(|part| part.iter().all(|byte| *byte == 0))
}

/// Starts a walk over the segment with its own file handle, so that it can bypass the page cache at an unreadable
/// block.
fn walk_of(dir: &Arc<PartitionDir>, segment: &Segment, next_base: Option<Offset>) -> Result<BatchWalk, LogError> {
    let (file, _) = dir.guard(OPENING, || segment.path(dir), dir.open(segment.base, LOG_SUFFIX, OpenMode::Read))?;
    if segment.size > RECOVERY_BUFFER_BYTES as u64 {
        // The read-ahead hint only affects speed, so a failure is ignored.
        let _ = file.advise(0, segment.size, Advice::Sequential);
    }
    let end = next_base.unwrap_or(Offset(i64::MAX));
    let bounds = SegmentBounds {
        base: segment.base,
        size: segment.size,
        end,
        is_closed: next_base.is_some(),
        epochs: Vec::new(),
    };
    Ok(BatchWalk::new(dir, file, bounds))
}

/// If the disk cannot read the segment's next batches, marks them as inaccessible, extends the segment past them, and
/// returns their offsets. Returns `None` if the failure is ordinary corruption.
///
/// # Errors
///
/// Fails if the unreadable batches reach the end of the last segment, so that the log end is unknown, or if the read
/// failed for a reason other than an unreadable block.
fn skip_unreadable(
    dir: &PartitionDir,
    segment: &mut Segment,
    walk: &mut BatchWalk,
    expected: Offset,
) -> Result<Option<Range<Offset>>, LogError> {
    let Some(error) = walk.failure_in(segment.size..walk.bounds.size) else { return Ok(None) };
    walk.seek(segment.size, expected);
    match walk.pieces(1)?.into_iter().next() {
        Some(SegmentPiece::Damage { kind: DamageKind::Corrupt, .. }) => Ok(None),
        Some(SegmentPiece::Damage { offsets, kind, .. }) if is_unreadable(&error) && offsets.end.0 < i64::MAX => {
            tracing::error!(
                event = "log.damaged",
                "the disk cannot read {} at byte {} (offset {expected}): {error}",
                segment.path(dir).display(),
                segment.size
            );
            segment.size = walk.position;
            dir.change_marks(|marks| marks.set(DamageMark { offsets: offsets.clone(), kind }));
            Ok(Some(offsets))
        }
        _ => Err(read_failed(dir, segment, &error)),
    }
}

/// Creates the directory that saves the records which a truncation at corruption removes. Returns `None` if
/// `committed`, the committed offsets after the corruption, is empty, as after an ordinary crash, or if the log is a
/// future replica.
fn begin_tail(
    dir: &PartitionDir,
    epochs: &LeaderEpochs,
    committed: Range<Offset>,
) -> Result<Option<KeptTail>, LogError> {
    let partition = dir.path.file_name().and_then(|name| parse_partition(name.to_str()?));
    let (Some(partition), false) = (partition, committed.is_empty()) else { return Ok(None) };
    let topic_id = read_topic_id(&*dir.fs, &dir.path).ok().flatten().unwrap_or_default();
    let last_epoch = epochs.latest().map_or(LeaderEpoch::NONE, |last| last.epoch);
    let facts = TailInfo { topic_id, offsets: committed, last_epoch, is_damaged: true };
    Ok(Some(KeptTail::begin(dir, &partition, &facts, last_epoch)?))
}

/// Detects a corrupt base offset or leader epoch in `header`: a jump that the `next` batch does not continue.
/// `expected` and `epoch` are the offset and the leader epoch before the jump. Returns a description of the corruption,
/// if any.
fn detect_corrupt_jump(header: &BatchHeader, next: &BatchHeader, expected: i64, epoch: LeaderEpoch) -> Option<String> {
    let base = header.base_offset;
    let behind = next.base_offset;
    if base.0 > expected && (expected..header.next_offset().0).contains(&behind.0) {
        return Some(format!("the batch begins at offset {base}, the one after it at {behind}"));
    }
    let own = header.leader_epoch;
    let later = next.leader_epoch;
    (own > epoch && (epoch..own).contains(&later))
        .then(|| format!("the batch has leader epoch {own}, the one after it {later}"))
}

pub(super) fn assign_epoch(epochs: &mut LeaderEpochs, header: &BatchHeader) {
    if header.leader_epoch.0 >= 0 && epochs.latest().is_none_or(|last| header.leader_epoch > last.epoch) {
        epochs.assign(header.leader_epoch, header.base_offset);
    }
}
