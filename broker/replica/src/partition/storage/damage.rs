//! A partition's support for finding and repairing corrupt records. Files are read and written outside the partition's
//! lock.

use std::sync::Arc;

use odradek_broker_core::reconcile::StartEvidence;
use odradek_broker_storage::{CleanError, DamageMark, DeferredDelete, Log, LogDir, LogView, RepairedSegment};
use odradek_common::remote::RemoteHead;
use odradek_common::{LeaderEpoch, Offset};
use odradek_metadata::PartitionRegistration;
use odradek_metadata::replication::MinIsr;

use super::truncation::move_start;
use crate::partition::Partition;
use crate::requests::PartitionError;

/// A snapshot of an online replica's state, for checks and repairs.
#[derive(Clone, Debug)]
pub(crate) struct ReplicaView {
    pub log: LogView,
    pub dir: Arc<LogDir>,
    pub marks: Vec<DamageMark>,
    pub registration: Arc<PartitionRegistration>,
    pub leader_epoch: LeaderEpoch,
    pub min_insync_replicas: MinIsr,
    /// The offsets of the local log.
    pub offsets: std::ops::Range<Offset>,
    pub high_watermark: Offset,
    pub was_compacted: bool,
    pub may_be_compacted: bool,
    pub head: Option<RemoteHead>,
}

impl Partition {
    /// Takes a snapshot of the replica. Fails if it is not online, or if `epoch` is neither its leader epoch nor
    /// `NONE`.
    pub fn replica_view(&self, epoch: LeaderEpoch) -> Result<ReplicaView, PartitionError> {
        let inner = self.inner.lock();
        let (leader_epoch, log) = inner.replica(epoch)?;
        Ok(ReplicaView {
            log: log.view(),
            dir: log.log_dir().clone(),
            marks: log.marks(),
            registration: inner.registration.clone(),
            leader_epoch,
            min_insync_replicas: inner.config.min_insync_replicas,
            offsets: log.log_start()..log.log_end(),
            high_watermark: log.high_watermark(),
            was_compacted: log.was_compacted(),
            may_be_compacted: log.may_be_compacted(),
            head: inner.head().copied(),
        })
    }

    /// Returns the ID of the log directory and the log's damage marks, or `None` if the log is not open.
    pub fn marks(&self) -> Option<(odradek_common::Uuid, Vec<DamageMark>)> {
        self.inner.lock().log.as_ref().map(|log| (log.log_dir().id, log.marks()))
    }

    /// Schedules a corruption check of the segment that contains `offset`.
    pub fn suspect(&self, offset: Offset) {
        if let Some(log) = &self.inner.lock().log {
            log.request_check(offset);
        }
    }

    pub fn is_marked(&self) -> bool {
        self.inner.lock().log.as_ref().is_some_and(Log::has_damage_marks)
    }

    /// Returns true if the log still has the segments and the start offset that it had in `view`.
    pub fn is_unchanged_since(&self, view: &LogView) -> bool {
        let inner = self.inner.lock();
        !inner.is_truncating() && inner.log.as_ref().is_some_and(|log| log.is_view_error_real(view))
    }

    /// Advances the log start offset as far as `evidence` allows, unless the segments have changed since `view` was
    /// taken. Returns the new start if it moved.
    pub fn move_start_of(&self, view: &LogView, evidence: StartEvidence) -> Option<Offset> {
        self.with_log(|log| Ok((log.is_view_current(view) && move_start(log, evidence)?).then(|| log.log_start())))
            .flatten()
    }

    /// Swaps a repaired segment into the log. Call it on the blocking pool.
    pub fn put_repaired(&self, repaired: RepairedSegment) -> Result<DeferredDelete, CleanError> {
        let swap = self.with_log(|log| Ok(log.begin_repair(repaired))).ok_or(CleanError::Superseded)??;
        Ok(swap.run()?)
    }
}
