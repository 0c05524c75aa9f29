//! A partition with a remote head: where it starts, what local retention may remove, and the facts for its uploads.
//!
//! The head is part of the registration, so it changes under the partition's lock, in the order of the metadata.

use bytes::Bytes;
use odradek_broker_core::tiering::{self, TotalRetention};
use odradek_broker_storage::{ClosedSegments, LogView, RetentionLimits};
use odradek_common::remote::{RemoteHead, RemoteHeadKind};

use super::*;
use crate::requests::RemoteRead;

/// The configs of a topic with `remote.storage.enable`. `-1`: no limit.
#[derive(Clone, Copy, Debug)]
pub(crate) struct TieringConfig {
    /// `remote.log.copy.disable` is not set.
    pub copies: bool,
    pub local_retention_ms: i64,
    pub local_retention_bytes: i64,
    pub copy_lag_ms: i64,
    pub copy_lag_bytes: i64,
}

impl TieringConfig {
    pub fn copies_at_once(self) -> bool {
        self.copy_lag_ms == 0 || (self.copy_lag_ms < 0 && self.copy_lag_bytes < 0)
    }
}

/// The state of a partition that this broker leads, and that is tiered or backed up, or has been.
#[derive(Clone, Debug)]
pub(crate) struct LedTiers {
    pub epoch: LeaderEpoch,
    pub replica_count: usize,
    pub head: Option<RemoteHead>,
    pub config: Option<TieringConfig>,
    /// `delete.retention.ms`, if the store gets backups of the log.
    pub backup_tombstone_ms: Option<i64>,
    pub retention: TotalRetention,
    pub has_local_retention: bool,
    /// `false`: the head is a backup with records that the log has lost.
    pub continues_head: bool,
    pub local_start: Offset,
    pub active_base: Offset,
    pub high_watermark: Offset,
    /// Uploads end here. It is lower while a mirror may discard records.
    pub last_stable_offset: Offset,
    /// The start that a mirror's source asks of the head.
    pub source_start: Option<Offset>,
    /// The local segments that the store lacks.
    pub pending: ClosedSegments,
}

impl LedTiers {
    /// The first offset that the next upload contains.
    pub fn upload_start(&self) -> Offset {
        self.head.map_or(self.local_start, |head| head.end.max(self.local_start))
    }

    /// The size of the partition. A local segment that the store has in part is left out, so that nothing expires early.
    pub fn total_bytes(&self) -> u64 {
        self.head.map_or(0, |head| head.bytes) + self.pending.bytes + self.pending.active_bytes
            - self.pending.straddling_bytes
    }

    pub fn copies(&self) -> bool {
        self.config.is_some_and(|config| config.copies) || self.backup_tombstone_ms.is_some()
    }

    /// The kind of head that the topic's configs ask for.
    pub fn wanted_kind(&self) -> RemoteHeadKind {
        if self.backup_tombstone_ms.is_some() { RemoteHeadKind::Backup } else { RemoteHeadKind::Tier }
    }

    /// Whether no `remote.copy.lag.*` lets a closed segment wait.
    pub fn copies_at_once(&self) -> bool {
        self.copies() && self.config.is_none_or(TieringConfig::copies_at_once)
    }

    /// Whether the active segment has committed records that would be uploaded if it were closed.
    pub fn has_unsaved_records(&self) -> bool {
        self.copies_at_once() && self.high_watermark > self.active_base.max(self.upload_start())
    }

    /// Whether a closed segment without open transactions waits for its upload.
    pub fn has_pending_upload(&self) -> bool {
        self.copies() && self.pending.first.is_some_and(|(end, _)| end <= self.last_stable_offset)
    }
}

/// A replica that has to give up its log and start at the end of the head, or to copy a restored backup.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RemoteRestart {
    pub following: Following,
    pub head: RemoteHead,
}

/// An offset at which a log can start, with the producer snapshot of that offset.
#[derive(Clone, Debug)]
pub(crate) struct RestartPoint {
    pub offset: Offset,
    pub producers: Bytes,
}

/// A fetch that got OFFSET_MOVED_TO_TIERED_STORAGE.
#[derive(Clone, Debug)]
pub(crate) struct RefusedFetch {
    pub from: FetchedFrom,
    /// The start of the leader's local log. `None`: the leader is of an earlier release, or lacks the producer state there.
    pub leader_start: Option<RestartPoint>,
}

fn continues(head: &RemoteHead, log: &Log) -> bool {
    tiering::continues(head, log.log_start()..log.log_end(), |offset| log.epoch_at(offset))
}

impl Partition {
    /// The head, if it has records.
    pub fn remote_records(&self) -> Option<RemoteHead> {
        self.inner.lock().head().copied().filter(|head| !head.is_empty())
    }

    /// `None`: this replica does not lead, or the partition has never been tiered.
    pub fn led_tiers(&self) -> Option<LedTiers> {
        self.inner.lock().led_tiers()
    }

    /// As [`Partition::led_tiers`], with a view of the log at the same moment.
    pub fn led_tiers_with_view(&self) -> Option<(LedTiers, LogView)> {
        let inner = self.inner.lock();
        Some((inner.led_tiers()?, inner.log.as_ref()?.view()))
    }

    /// Whether the log still has the segments of this view.
    pub fn is_as_viewed(&self, view: &LogView) -> bool {
        self.inner.lock().log.as_ref().is_some_and(|log| log.is_as_viewed(view))
    }

    /// The size of the local log. It takes a step for each segment.
    pub fn local_bytes(&self) -> u64 {
        self.inner.lock().log.as_ref().map_or(0, Log::size_bytes)
    }

    /// The end of the log, for the next append as a follower.
    pub fn fetched_from(&self) -> Option<FetchedFrom> {
        let position = following::position(self.inner.lock().log.as_ref()?, false);
        Some(FetchedFrom { fetch_offset: position.log_end, last_epoch: position.last_epoch })
    }

    /// The offsets of the local log.
    pub fn local_offsets(&self) -> Option<std::ops::Range<Offset>> {
        self.inner.lock().log.as_ref().map(|log| log.log_start()..log.log_end())
    }

    /// The first local offset of each follower, as far as this leader knows it.
    pub fn follower_starts(&self) -> Vec<(BrokerId, Option<Offset>)> {
        match &self.inner.lock().role {
            Role::Leader(leader) => leader.follower_starts().collect(),
            _ => Vec::new(),
        }
    }

    /// The producer state at `start`, the first local offset. `None`: it is unknown. Call it on the disk pool.
    pub fn start_producers(&self, start: Offset) -> Option<Bytes> {
        let (view, first) = {
            let inner = self.inner.lock();
            let log = inner.log.as_ref()?;
            (log.view(), inner.log_start(log))
        };
        // Producers that have written only before the partition's start are forgotten without tiering too.
        view.producers_at_start(start).ok().filter(|snapshot| !snapshot.is_empty() || start == first).map(Bytes::from)
    }

    /// The leader epoch of a local record.
    pub fn epoch_at(&self, offset: Offset) -> Option<LeaderEpoch> {
        self.inner.lock().log.as_ref()?.epoch_at(offset)
    }

    /// Whether this replica has to start at the head. `refused` is a fetch that got OFFSET_MOVED_TO_TIERED_STORAGE. Without
    /// one a follower can also copy all from its leader, and does so unless it `skips_uploaded`.
    pub fn remote_restart(&self, refused: Option<FetchedFrom>, skips_uploaded: bool) -> Option<RemoteRestart> {
        let inner = self.inner.lock();
        let following = inner.following()?;
        let head = *inner.binding_head()?;
        let log = inner.log.as_ref()?;
        let is_there = log.log_start() == head.end && log.log_end() == head.end;
        let is_refused = refused.is_some_and(|fetched_from| fetched_from.is_current(log));
        let may_skip =
            skips_uploaded && inner.config.tiering.is_some() && !head.is_empty() && head.kind == RemoteHeadKind::Tier;
        let is_wanted = !inner.continues_head() && (following.upstream == Upstream::Store || may_skip);
        (is_wanted || (is_refused && !is_there)).then_some(RemoteRestart { following, head })
    }

    /// Closes the active segment if local retention would remove it, so that it is uploaded. Returns whether it did. Call it on the
    /// disk pool.
    pub fn close_old_segment(&self, now: Timestamp) -> bool {
        let (view, limits) = {
            let inner = self.inner.lock();
            let copies = inner.config.tiering.is_some_and(|config| config.copies);
            let Some(log) = inner.log.as_ref().filter(|_| copies) else { return false };
            (log.view(), inner.retention_limits(Offset::ZERO))
        };
        view.is_active_segment_old(limits, now).unwrap_or(false) && self.close_segment(now)
    }

    /// Returns whether it has succeeded. Call it on the disk pool.
    pub fn close_segment(&self, now: Timestamp) -> bool {
        self.with_log(|log| Ok(log.roll(None, now)?)).is_some()
    }
}

impl PartitionState {
    /// The head of the remote tier.
    pub(super) fn head(&self) -> Option<&RemoteHead> {
        self.registration.remote.as_deref().filter(|head| head.kind == RemoteHeadKind::Tier)
    }

    /// The head that the log of a leader must continue.
    pub(super) fn binding_head(&self) -> Option<&RemoteHead> {
        self.registration.remote.as_deref().filter(|head| head.kind != RemoteHeadKind::Backup)
    }

    /// Whether a new start of the partition has to be committed in its head.
    pub(super) fn starts_by_head(&self) -> bool {
        self.head().is_some_and(|head| !head.is_empty() || self.config.tiering.is_some())
    }

    /// The first offset of the partition, in either tier.
    pub(super) fn log_start(&self, log: &Log) -> Offset {
        tiering::log_start(self.head(), log.log_start())
    }

    /// Whether the log continues the records in the store. If not, this replica serves nobody.
    pub(super) fn continues_head(&self) -> bool {
        self.binding_head().zip(self.log.as_ref()).is_none_or(|(head, log)| continues(head, log))
    }

    /// Moves the local start up to that of the head, which DeleteRecords and retention of both tiers raise.
    pub(super) fn follow_head_start(&mut self) {
        let (Some(start), Some(log)) = (self.binding_head().map(|head| head.start), &mut self.log) else {
            return;
        };
        // Its only error is that of a log that has ended, which other operations report.
        if log.log_start() < start {
            let _ = move_start(log, StartEvidence::Deleted(start));
        }
    }

    /// Missing first segments are no damage if the object store has their records. On a full disk, and in earlier releases, local
    /// retention removes them without storing the start first.
    pub(super) fn skip_evicted_segments(&mut self) {
        if let (Some(uploaded_end), Some(log)) = (self.head().map(|head| head.end), &mut self.log) {
            log.skip_missing_before(uploaded_end);
        }
    }

    /// Decides about a read of a partition with a head. `Some`: its records are in the store alone.
    pub(super) fn remote_read(
        &self,
        log: &Log,
        entry: &FetchEntry,
        params: &FetchParams,
    ) -> Result<Option<RemoteRead>, PartitionError> {
        let Some(head) = self.head() else { return Ok(None) };
        if !self.continues_head() && matches!(self.role, Role::Follower(_)) {
            return Err(self.refusal());
        }
        if entry.fetch_offset < self.log_start(log) {
            return Err(PartitionError::new(ErrorCode::OffsetOutOfRange, "the offset is before the partition's start"));
        }
        if head.is_empty() {
            return Ok(None);
        }
        let is_local = entry.fetch_offset >= log.log_start();
        if params.replica.is_some() {
            let first_epoch = log.epoch_entries().first().map(|first| first.epoch);
            if is_local && tiering::can_compare(head, entry.fetch_offset, entry.last_fetched_epoch, first_epoch) {
                return Ok(None);
            }
            return Err(ErrorCode::OffsetMovedToTieredStorage.into());
        }
        Ok((!is_local).then(|| RemoteRead { head: *head, entry: entry.clone() }))
    }

    /// What retention keeps on this broker's disk. The store was seen to have the records up to `stored_end`.
    pub(super) fn retention_limits(&self, stored_end: Offset) -> RetentionLimits {
        let total = RetentionLimits::of(&self.config.log);
        let uploaded_end = self.head().filter(|head| !head.is_empty()).map(|head| head.end);
        match self.config.tiering.filter(|config| config.copies) {
            Some(config) => RetentionLimits {
                ms: config.local_retention_ms,
                bytes: config.local_retention_bytes,
                uploaded_end: Some(uploaded_end.map_or(Offset::ZERO, |end| end.min(stored_end))),
            },
            // Without uploads, local records expire once the older ones in the store have.
            None => RetentionLimits { uploaded_end, ..total },
        }
    }

    pub(super) fn led_tiers(&self) -> Option<LedTiers> {
        let (Role::Leader(leader), Some(log)) = (&self.role, &self.log) else { return None };
        let head = self.registration.remote.as_deref().copied();
        let is_backed_up = self.config.is_backed_up;
        if head.is_none() && self.config.tiering.is_none() && !is_backed_up {
            return None;
        }
        let RetentionLimits { ms, bytes, .. } = RetentionLimits::of(&self.config.log);
        let stable = log.last_stable_offset();
        let discardable = self.mirrored_log(log).filter(|_| self.is_mirrored()).and_then(|log| log.discardable_from());
        let is_ahead = |start: &Offset| self.starts_by_head() && head.is_some_and(|head| head.start < *start);
        Some(LedTiers {
            epoch: leader.leader_epoch(),
            replica_count: self.registration.replicas.len(),
            head,
            config: self.config.tiering,
            backup_tombstone_ms: is_backed_up.then_some(self.config.log.delete_retention_ms),
            retention: match (self.head(), self.config.tiering, self.config.local_retention) {
                // A backup follows the start of its log.
                (None, ..) => TotalRetention { ms: -1, bytes: -1 },
                // After a switch-off the store stands in for the disks.
                (Some(_), None, Some(local)) => local,
                _ => TotalRetention { ms, bytes },
            },
            has_local_retention: self.config.local_retention.is_some(),
            continues_head: head.is_none_or(|head| continues(&head, log)),
            local_start: log.log_start(),
            active_base: log.active_segment_base(),
            high_watermark: log.high_watermark(),
            last_stable_offset: discardable.map_or(stable, |first| first.min(stable)),
            source_start: self.source_start().filter(is_ahead),
            pending: log.closed_from(head.map_or(Offset::ZERO, |head| head.end).max(log.log_start())),
        })
    }
}
