//! Appends of large batches, whose bytes are written without the partition's lock: for a hundred megabytes that takes a tenth of
//! a second.
//!
//! 1. [`CheckedBatch::with_records`] checks the batch, without the lock.
//! 2. [`Log::begin_append`] assigns its offsets, with the lock.
//! 3. [`PendingAppend::write`] writes it behind the log's end, where nobody reads, without the lock.
//! 4. [`Log::complete_append`] moves the log's end behind the batch, with the lock. Or [`Log::abandon_append`] cuts it off.
//!
//! A follower does the same with the batches of its leader: [`Log::reserve`], [`WrittenAhead::write`],
//! [`Log::append_replicated`].
//!
//! Between steps 2 and 4, the owner of the log must prevent other appends, truncations, rolls, and closing.

use std::io::IoSlice;
use std::sync::Arc;

use odradek_common::fs::File;
use odradek_common::{LeaderEpoch, time::Timestamp};

use crate::error::{AppendError, LogError, StorageError};
use crate::log::batches::{CheckedBatch, PlacedBatch, Placement, ReplicatedBatches};
use crate::log::{AppendInfo, Log};
use crate::origin::AppendOrigin;
use crate::partition_dir::PartitionDir;
use crate::segment::{LOG_SUFFIX, Segment};

/// Result of starting an append.
#[derive(Debug)]
pub enum AppendStart {
    /// The batch was appended before.
    Duplicate(AppendInfo),
    Pending(PendingAppend),
}

/// A batch with assigned offsets that is not written yet.
#[must_use = "hand it back to the log"]
#[derive(Debug)]
pub struct PendingAppend {
    placed: PlacedBatch,
    dir: Arc<PartitionDir>,
    file: Arc<dyn File>,
    /// Base offset of the segment.
    base: i64,
    position: u64,
}

impl PendingAppend {
    pub fn write(&self, batch: &CheckedBatch<'_>) -> Result<(), StorageError> {
        let written = self.file.write_all_at(&self.placed.buffers(batch), self.position);
        self.dir.guard("writing", || self.dir.file(self.base, LOG_SUFFIX), written)
    }
}

/// Batches of a leader, written behind the log's end before they are appended.
#[derive(Debug)]
pub struct WrittenAhead {
    dir: Arc<PartitionDir>,
    file: Arc<dyn File>,
    /// Base offset of the segment.
    base: i64,
    position: u64,
    len: usize,
}

impl WrittenAhead {
    pub fn write(&self, batches: &ReplicatedBatches<'_>) -> Result<(), StorageError> {
        let written = self.file.write_all_at(&[IoSlice::new(batches.records)], self.position);
        self.dir.guard("writing", || self.dir.file(self.base, LOG_SUFFIX), written)
    }

    /// Whether the written bytes start at the segment's end and include `bytes`.
    pub(super) fn is_at_end(&self, active: &Segment, bytes: &[u8]) -> bool {
        (self.base, self.position) == (active.base, active.size) && bytes.len() <= self.len
    }
}

impl Log {
    /// Reserves the position for batches of a leader. Returns `None` if they do not continue the log or do not fit into one
    /// segment.
    pub fn reserve(
        &mut self,
        batches: &ReplicatedBatches<'_>,
        now: Timestamp,
    ) -> Result<Option<WrittenAhead>, LogError> {
        let Some(first) = batches.headers.first().filter(|first| first.base_offset >= self.log_end) else {
            return Ok(None);
        };
        self.check_online()?;
        self.maybe_roll(first, now)?;
        let dir = self.dir.clone();
        let active = self.active();
        let len = batches.records.len();
        let fits = active.size + len as u64 <= u64::from(self.config.segment_bytes);
        let file = active.file(&dir)?;
        let base = active.base;
        let position = active.size;
        Ok(fits.then_some(WrittenAhead { dir, file, base, position, len }))
    }

    pub fn begin_append(
        &mut self,
        batch: &CheckedBatch<'_>,
        leader_epoch: LeaderEpoch,
        origin: AppendOrigin,
        now: Timestamp,
    ) -> Result<AppendStart, AppendError> {
        self.check_leader(leader_epoch, origin)?;
        match self.place_batch(batch, leader_epoch, origin, now)? {
            Placement::Duplicate(info) => Ok(AppendStart::Duplicate(info)),
            Placement::New(placed) => {
                let dir = self.dir.clone();
                let active = self.active();
                let file = active.file(&dir)?;
                let base = active.base;
                let position = active.size;
                Ok(AppendStart::Pending(PendingAppend { placed, dir, file, base, position }))
            }
        }
    }

    /// Completes an append. `written` is the result of [`PendingAppend::write`].
    pub fn complete_append(
        &mut self,
        pending: PendingAppend,
        written: Result<(), StorageError>,
        now: Timestamp,
    ) -> Result<AppendInfo, AppendError> {
        assert_eq!(pending.position, self.active().size, "nothing is appended beside a pending batch");
        self.complete(pending.placed, written, now)
    }

    /// Cuts off bytes behind the log's end that will not be appended, because recovery would find them.
    pub fn abandon_append(&mut self) -> Result<(), LogError> {
        let dir = self.dir.clone();
        let end = self.log_end.0;
        let active = self.active_mut();
        active.truncate(&dir, end, active.size)
    }
}
