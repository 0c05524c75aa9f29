//! Checks one segment for corruption: its batches (`crate::walk`), that it ends where the next segment begins, its
//! three indexes (`audit`), the producer snapshot at its start, and the log's leader epochs. The background scrub,
//! checks requested by an operator, and checks after a suspicious read all use this code.
//!
//! The check runs in steps on a [`LogView`], without the partition lock. [`Log::apply_check`] then marks the corrupt
//! offsets. The other files need no other replica: indexes and leader epochs are rebuilt from the batches, and a
//! corrupt snapshot is removed.

use std::io::ErrorKind;
use std::ops::Range;
use std::sync::atomic::Ordering;

use odradek_common::Offset;
use odradek_common::fs::is_full;

use crate::error::{Corruption, LogError};
use crate::leader_epochs::EpochEntry;
use crate::log::audit::{IndexAudit, TransactionAudit};
use crate::log::damage::seek_before;
use crate::log::read_check::SEARCH_BYTES_MAX;
use crate::log::{Log, LogView};
use crate::marks::{DamageKind, DamageMark};
use crate::producer_snapshot;
use crate::segment::LOG_SUFFIX;
use crate::walk::{BatchWalk, STEP_BYTES, SegmentPiece};

/// The number of bytes that a [`CheckScope::Near`] check reads: enough for a follower's fetch and the batch before it.
const NEAR_BYTES: u64 = 4 * STEP_BYTES;

/// How much of a segment a check reads, and whether it may use the page cache.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CheckScope {
    /// Reads the whole segment from the device, bypassing the page cache. Use it for every check that can lead to a
    /// deletion.
    Disk,
    /// Reads the whole segment through the page cache, as a fetch would.
    Cache,
    /// Reads only the batches near the given offset. Such a check can add damage marks, but never removes any.
    Near,
}

/// A check in progress.
pub struct SegmentCheck {
    pub(super) view: LogView,
    index: usize,
    scope: CheckScope,
    /// The scan of the segment's batches. `None` once the check has ended, or if the file cannot be opened.
    walk: Option<BatchWalk>,
    until: u64,
    indexes: Option<IndexAudit>,
    transactions: TransactionAudit,
    /// The leader epochs found in the batches. `contradicts_epochs` is true if they differ from the log's leader epoch
    /// cache.
    epochs: Vec<EpochEntry>,
    contradicts_epochs: bool,
    marks: Vec<(DamageMark, Corruption)>,

    has_damaged_indexes: bool,
    has_damaged_txn_index: bool,
    has_damaged_snapshot: bool,
}

impl std::fmt::Debug for SegmentCheck {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let files = [
            (self.has_damaged_indexes, "indexes"),
            (self.has_damaged_txn_index, "transaction index"),
            (self.has_damaged_snapshot, "producer snapshot"),
            (self.contradicts_epochs, "leader epochs"),
        ];
        let files = files.into_iter().filter(|(is_damaged, _)| *is_damaged).map(|(_, name)| name);
        f.debug_list().entries(&self.marks).entries(files).finish()
    }
}

impl LogView {
    /// Starts checking the segment that contains `offset`.
    pub fn begin_check(&self, offset: Offset, scope: CheckScope) -> Result<SegmentCheck, LogError> {
        let dir = &self.dir;
        let index = self.segment_index(offset.max(self.log_start));
        let segment = &self.segments[index];
        let mut check = SegmentCheck {
            view: self.clone(),
            index,
            scope,
            walk: None,
            until: segment.size,
            indexes: None,
            transactions: TransactionAudit::default(),
            epochs: Vec::new(),
            contradicts_epochs: false,
            marks: Vec::new(),
            has_damaged_indexes: false,
            has_damaged_txn_index: false,
            has_damaged_snapshot: false,
        };

        if index == 0 && self.log_start.0 < segment.base {
            check.mark_hole(self.log_start..Offset(segment.base), 0);
        }

        let mut walk = match self.walk(index)? {
            Ok(walk) => walk,
            Err(error) => {
                let kind =
                    if error.kind() == ErrorKind::NotFound { DamageKind::Corrupt } else { DamageKind::Inaccessible };
                let offsets = Offset(segment.base)..check.offsets().end;
                check.add_mark(DamageMark { offsets, kind }, 0, format!("the file cannot be opened: {error}"));
                return Ok(check);
            }
        };

        if scope == CheckScope::Disk {
            walk.bypass_cache();
        }
        if scope == CheckScope::Near {
            seek_before(dir, segment, &mut walk, offset)?;
            walk.search_bytes_max = SEARCH_BYTES_MAX;
            check.until = segment.size.min(walk.position + NEAR_BYTES);
        } else {
            check.indexes = Some(IndexAudit::new(dir, segment)?);
            check.read_snapshot(segment.base);
        }
        check.walk = Some(walk);
        Ok(check)
    }
}

impl SegmentCheck {
    /// Returns the offset range that the checked segment should hold.
    pub fn offsets(&self) -> Range<Offset> {
        self.view.segment_offsets(Offset(self.view.segments[self.index].base))
    }

    /// Returns the base offset of the segment after the checked one.
    pub fn next_segment(&self) -> Option<Offset> {
        self.view.segments.get(self.index + 1).map(|next| Offset(next.base))
    }

    /// Returns the first corruption that the check found.
    pub fn first_damage(&self) -> Option<&Corruption> {
        self.marks.first().map(|(_, damage)| damage)
    }

    /// Returns true if the batches, indexes and leader epochs are intact. A corrupt producer snapshot does not count:
    /// only the latest snapshot is synced, so a power failure may tear the others.
    pub fn is_sound(&self) -> bool {
        self.marks.is_empty() && !(self.has_damaged_indexes || self.has_damaged_txn_index) && !self.contradicts_epochs
    }

    /// Returns the offset ranges that were found corrupt or missing.
    pub fn damage(&self) -> Vec<Range<Offset>> {
        self.marks.iter().map(|(mark, _)| mark.offsets.clone()).collect()
    }

    pub fn is_complete(&self) -> bool {
        self.walk.is_none()
    }

    /// Checks the next part of the segment, and returns the number of bytes covered. After an error, the check must not
    /// be passed to [`Log::apply_check`].
    pub fn step(&mut self) -> Result<u64, LogError> {
        let Some(mut walk) = self.walk.take() else { return Ok(0) };
        let start = walk.position;
        for piece in walk.pieces(STEP_BYTES)? {
            self.on_piece(&walk, piece)?;
        }
        let bytes = walk.position - start;
        if walk.position < self.until {
            self.walk = Some(walk);
        } else {
            self.finish(&walk);
        }
        Ok(bytes)
    }

    fn on_piece(&mut self, walk: &BatchWalk, piece: SegmentPiece) -> Result<(), LogError> {
        match piece {
            SegmentPiece::Batch { position, header, contradicts_epochs } => {
                if let Some(indexes) = &mut self.indexes {
                    indexes.on_batch(position, &header);
                    if header.next_offset() > self.view.log_start {
                        self.transactions.on_batch(walk, position, &header)?;
                    }
                    self.contradicts_epochs |= contradicts_epochs;
                    EpochEntry::push_if_new(&mut self.epochs, &header);
                }
            }
            SegmentPiece::Damage { position, offsets, kind, reason, .. } => {
                self.add_mark(DamageMark { offsets, kind }, position, reason);
            }
            SegmentPiece::Hole(offsets) => self.mark_hole(offsets, walk.position),
        }
        Ok(())
    }

    fn add_mark(&mut self, mark: DamageMark, position: u64, reason: String) {
        let file = self.view.dir.file(self.view.segments[self.index].base, LOG_SUFFIX);
        if !mark.offsets.is_empty() {
            let offset = mark.offsets.start;
            self.marks.push((mark, Corruption { file, position, offset, reason }));
        }
    }

    fn mark_hole(&mut self, offsets: Range<Offset>, position: u64) {
        if !self.view.dir.is_unexplained(&offsets) {
            return;
        }
        let reason = format!("the records from offset {} to {} are missing", offsets.start, offsets.end);
        self.add_mark(DamageMark { offsets, kind: DamageKind::Corrupt }, position, reason);
    }

    fn read_snapshot(&mut self, base: i64) {
        let dir = &self.view.dir;
        match producer_snapshot::read(dir, base) {
            // The snapshot helps only in the uncompacted part of the log, because the cleaner drops the index entries
            // of transactions that have no records left.
            Ok(Some(producers)) if base >= self.view.log_start.max(self.view.cleaned_to.unwrap_or(Offset::ZERO)).0 => {
                self.transactions = TransactionAudit::from_snapshot(
                    &producers,
                    Offset(base),
                    self.view.log_start,
                    !self.view.may_be_compacted,
                )
            }
            Ok(Some(_)) => {}
            Err(error) if is_full(&error) => {}
            // A missing snapshot is harmless. Only one that exists and cannot be read counts as corrupt.
            Ok(None) | Err(_) => {
                self.has_damaged_snapshot = dir.fs.exists(&dir.file(base, producer_snapshot::SUFFIX)).unwrap_or(false);
            }
        }
    }

    /// Judges the indexes and leader epochs after the last batch, but only if all batches were intact. Otherwise the
    /// segment's repair rewrites them anyway.
    fn finish(&mut self, walk: &BatchWalk) {
        let indexes = self.indexes.take();
        let is_whole = self.marks.iter().all(|(mark, _)| mark.offsets.end.0 <= walk.bounds.base);
        self.contradicts_epochs &= is_whole;
        let Some(mut indexes) = indexes.filter(|_| is_whole) else { return };
        let segment = &self.view.segments[self.index];
        self.has_damaged_indexes = !indexes.is_sound(walk.bounds.end, walk.bounds.is_closed);
        self.has_damaged_txn_index = !self.transactions.is_sound(&self.view.dir, segment, walk.bounds.end);
    }
}

impl Log {
    /// Applies the result of a finished check. Returns `false` and changes nothing if segments were truncated or
    /// replaced meanwhile, or the checked one was removed, which may have caused false findings.
    ///
    /// Afterwards, store the damage marks ([`LogView::store_marks`]) and rebuild the corrupt indexes.
    pub fn apply_check(&mut self, check: &SegmentCheck) -> Result<bool, LogError> {
        assert!(check.walk.is_none(), "a check is adopted after its last step");
        let base = check.view.segments[check.index].base;
        let offsets = check.offsets();
        let is_removed = self.is_being_removed(base) || self.segments.first().is_some_and(|first| first.base > base);
        if !self.is_view_current(&check.view) || is_removed {
            return Ok(false);
        }

        let before = self.marks();
        for (mark, damage) in &check.marks {
            if before.iter().any(|known| known.overlaps(&mark.offsets)) {
                continue;
            }
            tracing::error!(event = "log.damaged", "{damage}");
        }

        self.apply_marks(check, &before);
        let was_unreadable = before.iter().any(|mark| mark.kind == DamageKind::Inaccessible && mark.overlaps(&offsets));
        if was_unreadable && !self.has_damage_marks() {
            // The segment is readable again. Recovery may have skipped its batches, so the state derived from them is
            // updated now.
            self.refresh_derived_state(offsets.clone(), &[], self.last_flush)?;
        }

        let segment = &self.segments[self.segment_index(Offset(base))];
        if check.has_damaged_indexes || check.has_damaged_txn_index {
            segment.index_is_damaged.store(true, Ordering::Relaxed);
            let path = segment.path(&self.dir);
            tracing::warn!(event = "index.damaged", "an index of {} is corrupt: rebuilding it", path.display());
        }
        if check.has_damaged_txn_index {
            segment.txn_index.distrust();
        }

        if check.has_damaged_snapshot {
            let path = self.dir.file(base, producer_snapshot::SUFFIX);
            tracing::info!(
                event = "index.damaged",
                "the producer snapshot {} is incomplete or corrupt: removing it",
                path.display()
            );
            self.dir.remove(&path)?;
            if self.producers.snapshot == base {
                self.producers.snapshot = -1;
            }
        }

        if check.contradicts_epochs {
            let path = self.dir.path.display();
            tracing::warn!(
                event = "index.damaged",
                "the leader epochs of {path} contradict its batches: correcting them"
            );
            self.correct_epochs(offsets, &check.epochs)?;
        }
        Ok(true)
    }

    fn apply_marks(&self, check: &SegmentCheck, before: &[DamageMark]) {
        let found = check.marks.iter().map(|(mark, _)| mark.clone());
        if check.scope == CheckScope::Near {
            for mark in found.filter(|mark| !before.iter().any(|known| known.overlaps(&mark.offsets))) {
                self.dir.change_marks(|marks| marks.set(mark));
            }
        } else if !check.marks.is_empty() || self.dir.has_marks() {
            // At either end of the log, also clear the marks that retention or a truncation has left outside it.
            let Range { start, end } = check.offsets();
            let start = if start <= check.view.log_start { Offset::ZERO } else { start };
            let end = if check.next_segment().is_none() { Offset(i64::MAX) } else { end };
            self.dir.change_marks(|marks| marks.replace(start..end, found.collect()));
        }
    }

    /// Replaces the leader epoch cache's entries within `offsets` by those `found` in the batches.
    pub(super) fn correct_epochs(&mut self, offsets: Range<Offset>, found: &[EpochEntry]) -> Result<(), LogError> {
        let goes_on = offsets.end < self.log_end;
        self.epochs.correct(offsets, found, goes_on);
        self.epochs.truncate_start(self.log_start);
        Ok(self.epochs.save_unless_disk_full(&self.dir)?)
    }
}
