//! Compaction, the log's side: finds the part to clean, and replaces segments by cleaned ones.

use std::collections::BTreeMap;
use std::sync::Arc;

use odradek_common::{Offset, time::Timestamp};

use crate::cleaner::{
    CleanError, Cleanable, CleanerConfig, Cleaning, CleaningInput, LastBatch, Replacement, SourceSegment,
};
use crate::error::{LogError, StorageError};
use crate::log::swap::PendingSwap;
use crate::log::{DeferredDelete, Log, LogView, moving};
use crate::log_file::LazyFile;
use crate::names::CLEANED_SUFFIX;
use crate::partition_dir::{PartitionDir, SegmentSwap};
use crate::{offset_index, time_index};

/// The last batch of each producer, which a cleaning keeps.
#[derive(Clone, Debug)]
pub struct LastBatches(BTreeMap<i64, LastBatch>);

impl Log {
    /// End of the last cleaning. `None`: there was none.
    pub fn cleaned_to(&self) -> Option<Offset> {
        self.cleaned_to
    }

    /// Resets a cleaned offset outside of the log to the log's start, as Kafka does. Retention, DeleteRecords or damage may
    /// have left it there. Returns the old value.
    pub fn reset_cleaned_to(&mut self) -> Option<Offset> {
        let invalid = self.cleaned_to.filter(|offset| !(self.log_start..=self.log_end).contains(offset))?;
        self.cleaned_to = Some(self.log_start);
        Some(invalid)
    }

    /// Sets the cleaned offset after a cleaning. The caller writes the checkpoint.
    pub fn complete_cleaning(&mut self, cleaning: &Cleaning, cleaned_to: Offset) -> Result<(), CleanError> {
        if !cleaning.is_of(&self.dir) {
            return Err(CleanError::Superseded);
        }
        self.cleaned_to = Some(cleaned_to);
        Ok(())
    }

    pub fn last_batches(&self) -> LastBatches {
        let last = |entry: &crate::producer_entry::ProducerEntry| LastBatch {
            last_offset: entry.batches.back().map(|batch| batch.last_offset),
            epoch: entry.epoch,
        };
        LastBatches(self.producers.producers.iter().map(|(id, entry)| (*id, last(entry))).collect())
    }

    /// As [`LogView::cleanable`], for a log without concurrent users.
    pub fn cleanable(&self, cleaned_to: Option<Offset>, now: Timestamp) -> Result<Option<Cleanable>, LogError> {
        self.view().cleanable(cleaned_to, now)
    }

    /// As [`LogView::begin_cleaning`], for a log without concurrent users.
    pub fn begin_cleaning(
        &self,
        cleanable: &Cleanable,
        config: CleanerConfig,
        now: Timestamp,
    ) -> Result<Cleaning, LogError> {
        self.view().begin_cleaning(cleanable, self.last_batches(), config, now)
    }

    /// As [`LogView::remove_leftovers`].
    pub fn remove_leftovers(&self) -> Result<(), StorageError> {
        remove_leftovers(&self.dir)
    }

    /// As [`Log::begin_replacement`], including the renames, for a log without concurrent users.
    pub fn replace_segments(&mut self, replacement: Replacement) -> Result<DeferredDelete, CleanError> {
        Ok(self.begin_replacement(replacement)?.run()?)
    }

    /// Replaces the sources of a cleaned segment in memory, without disk access. Readers with open sources continue to use
    /// them. The returned job renames the files, without the partition's lock. A crash before that undoes the replacement.
    pub fn begin_replacement(&mut self, replacement: Replacement) -> Result<PendingSwap, CleanError> {
        self.check_online()?;
        let dir = self.dir.clone();
        let Replacement { segment, sources, .. } = &replacement;
        let base = segment.base;
        let count = sources.len();
        let first = self.segments.partition_point(|segment| segment.base < base);
        let current = self.segments.iter().skip(first).take(count).map(|segment| (segment.base, segment.size));
        let is_current = Arc::ptr_eq(&replacement.dir, &dir)
            && replacement.truncations == dir.truncations()
            && first + count < self.segments.len()
            && current.eq(sources.iter().copied())
            && !self.is_leaving(base);
        if !is_current {
            return Err(CleanError::Superseded);
        }
        let mut step = dir.hold_cleaning();
        if let Some(before) = &mut *step {
            before.complete(&dir)?;
        }
        let sources = sources.iter().map(|(base, _)| *base).collect();
        *step = Some(Box::new(SegmentSwap { base, sources, kept_as: None, deleted: None }));
        dir.set_swapping(Some(base));
        drop(step);
        self.cleaned_to.get_or_insert(self.log_start);
        self.segments.splice(first..first + count, [Arc::new(replacement.segment)]).for_each(|source| source.retire());
        assert!(self.segments.is_sorted_by(|one, next| one.base < next.base), "segments ascend");
        self.changes += 1;
        Ok(PendingSwap { dir, delay_ms: self.config.file_delete_delay_ms })
    }
}

/// Removes the files of an abandoned cleaning, which recovery after a crash would take for a running one. A segment that has
/// replaced others in memory is kept, and its swap is completed.
fn remove_leftovers(dir: &PartitionDir) -> Result<(), StorageError> {
    let mut step = dir.hold_cleaning();
    // The directory may belong to another topic by now.
    if dir.is_gone() {
        return Ok(());
    }
    if let Some(swap) = &mut *step {
        swap.complete(dir)?;
        swap.deleted.take().unwrap_or_default().iter().try_for_each(|file| dir.remove(file))?;
    }
    *step = None;
    for entry in dir.guard("listing", || dir.path.clone(), dir.fs.read_dir(&dir.path))? {
        if entry.name.ends_with(CLEANED_SUFFIX) {
            dir.remove(&dir.path.join(&entry.name))?;
        }
    }
    Ok(())
}

impl LogView {
    pub fn remove_leftovers(&self) -> Result<(), StorageError> {
        remove_leftovers(&self.dir)
    }

    /// Finds the part to clean after `cleaned_to`, the end of the last cleaning. `None`: there is none. Only durable records
    /// are cleaned, so flush the log first.
    pub fn cleanable(&self, cleaned_to: Option<Offset>, now: Timestamp) -> Result<Option<Cleanable>, LogError> {
        self.dir.check()?;
        let is_known = |offset: &Offset| (self.log_start..=self.log_end).contains(offset);
        let first_dirty = cleaned_to.filter(is_known).unwrap_or(self.log_start);
        let first = self.segment_index(first_dirty);
        // What replaces a record must be on disk before the record goes.
        let mut end = self.segment_index(self.settled).min(self.segments.len() - 1);
        let lag = self.config.min_compaction_lag_ms;
        if lag > 0 {
            for (index, segment) in self.segments.iter().enumerate().take(end).skip(first) {
                if segment.max_timestamp(&self.dir)?.0 > now.0.saturating_sub(lag) {
                    end = index;
                    break;
                }
            }
        }
        let Some(uncleanable) = self.segments.get(end).filter(|next| next.base > first_dirty.0) else {
            return Ok(None);
        };
        let bytes = |from: usize, to: usize| self.segments.iter().take(to).skip(from).map(|segment| segment.size).sum();
        let mut is_overdue = false;
        let lag_max = self.config.max_compaction_lag_ms;
        if lag_max < i64::MAX {
            for segment in self.segments.iter().take(end).skip(first) {
                let time = segment.first_batch_time(&self.dir)?;
                is_overdue |= time.is_some_and(|time| now.0.saturating_sub(time) > lag_max);
            }
        }
        let clean_bytes = bytes(0, first);
        let dirty_bytes = bytes(first, end);
        Ok(Some(Cleanable { first_dirty, end: Offset(uncleanable.base), clean_bytes, dirty_bytes, is_overdue }))
    }

    /// The number of bytes behind the end of the last cleaning that can be cleaned now or later. Reads no file.
    pub fn dirty_bytes(&self, cleaned_to: Option<Offset>) -> u64 {
        let from = self.segment_index(cleaned_to.unwrap_or(self.log_start).max(self.log_start));
        let to = self.segment_index(self.settled);
        self.segments.iter().take(to).skip(from).map(|segment| segment.size).sum()
    }

    /// Starts a cleaning. Only one per log may run at a time.
    pub fn begin_cleaning(
        &self,
        cleanable: &Cleanable,
        LastBatches(producers): LastBatches,
        config: CleanerConfig,
        now: Timestamp,
    ) -> Result<Cleaning, LogError> {
        let dir = &self.dir;
        dir.check()?;
        moving::disown_copy(dir)?;
        self.remove_leftovers()?;
        let mut sources = Vec::new();
        let mut aborted = Vec::new();
        for (index, segment) in self.segments.iter().enumerate() {
            aborted.extend(self.aborted_ending_in(index)?);
            let Some(next) = self.segments.get(index + 1) else { break };
            if segment.base >= cleanable.end.0 {
                continue;
            }
            sources.push(SourceSegment {
                base: segment.base,
                next_base: next.base,
                size: segment.size,
                index_bytes: (segment.offset_index.file.count() * offset_index::ENTRY_BYTES) as u64,
                time_index_bytes: (segment.time_index.file.count() * time_index::ENTRY_BYTES) as u64,
                created: segment.created,
                file: LazyFile::default(),
            });
        }
        let material = CleaningInput {
            dir: dir.clone(),
            log_config: self.config.clone(),
            first_dirty: cleanable.first_dirty.0,
            sources,
            segments: self.segments.clone(),
            aborted,
            producers,
            truncations: self.truncations,
        };
        Ok(Cleaning::new(material, config, now))
    }

    pub(super) fn segment_index(&self, offset: Offset) -> usize {
        self.segments.partition_point(|segment| segment.base <= offset.0).saturating_sub(1)
    }
}
