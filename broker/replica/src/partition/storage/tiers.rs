//! A partition's support for tiered storage: where the partition starts, what local retention may delete, and what to
//! upload.
//!
//! The *head* is the metadata entry that describes the partition's records in the object store. It is part of the
//! registration, so it changes under the partition's lock, in the order of the metadata log.

use bytes::Bytes;
use odradek_broker_core::reconcile::{StartEvidence, Upstream};
use odradek_broker_core::tiering::{self, TotalRetention};
use odradek_broker_storage::{ClosedSegments, Log, LogView, RetentionLimits};
use odradek_common::remote::{RemoteHead, RemoteHeadKind};
use odradek_common::time::Timestamp;
use odradek_common::{BrokerId, ErrorCode, LeaderEpoch, Offset};

use super::truncation::move_start;
use crate::partition::state::config::TieringConfig;
use crate::partition::state::role::Role;
use crate::partition::state::upstream::{FetchedFrom, Following, fetch_position};
use crate::partition::{Partition, PartitionState};
use crate::requests::{FetchEntry, FetchParams, PartitionError, RemoteRead};

/// A snapshot of a partition that this broker leads, and that is or was tiered or backed up to the object store.
#[derive(Clone, Debug)]
pub(crate) struct LedTiers {
    pub epoch: LeaderEpoch,
    pub replica_count: usize,
    pub head: Option<RemoteHead>,
    pub config: Option<TieringConfig>,
    /// `delete.retention.ms`, if the log is backed up to the object store.
    pub backup_tombstone_ms: Option<i64>,
    pub retention: TotalRetention,
    pub has_local_retention: bool,
    /// True if the local log continues the records in the object store. False means that the store has a backup with
    /// records that the log has lost.
    pub continues_head: bool,
    pub local_start: Offset,
    pub active_base: Offset,
    pub high_watermark: Offset,
    /// The limit for uploads: the last stable offset, or a lower offset while a mirror may still discard records.
    pub last_stable_offset: Offset,
    /// The log start offset of a mirror's source, if the remote head has yet to advance to it.
    pub source_start: Option<Offset>,
    /// The local segments that have not been uploaded.
    pub pending: ClosedSegments,
}

impl LedTiers {
    /// Returns the first offset of the next upload.
    pub fn upload_start(&self) -> Offset {
        self.head.map_or(self.local_start, |head| head.end.max(self.local_start))
    }

    /// Returns the size of the partition in both tiers. A local segment that is partly uploaded is left out, so that
    /// size-based retention never deletes too early.
    pub fn total_bytes(&self) -> u64 {
        self.head.map_or(0, |head| head.bytes) + self.pending.bytes + self.pending.active_bytes
            - self.pending.straddling_bytes
    }

    pub fn copies(&self) -> bool {
        self.config.is_some_and(|config| config.copies) || self.backup_tombstone_ms.is_some()
    }

    /// Returns the kind of remote head that the topic's configs call for.
    pub fn wanted_kind(&self) -> RemoteHeadKind {
        if self.backup_tombstone_ms.is_some() { RemoteHeadKind::Backup } else { RemoteHeadKind::Tier }
    }

    /// Returns true if closed segments are uploaded at once, without a delay from `remote.copy.lag.*`.
    pub fn copies_at_once(&self) -> bool {
        self.copies() && self.config.is_none_or(TieringConfig::copies_at_once)
    }

    /// Returns true if the active segment has committed records that would be uploaded if it were rolled.
    pub fn has_unsaved_records(&self) -> bool {
        self.copies_at_once() && self.high_watermark > self.active_base.max(self.upload_start())
    }

    /// Returns true if a closed segment without open transactions is waiting to be uploaded.
    pub fn has_pending_upload(&self) -> bool {
        self.copies() && self.pending.first.is_some_and(|(end, _)| end <= self.last_stable_offset)
    }
}

/// Describes a replica that must discard its log and restart after the records in the object store, or download a
/// backup that is being restored.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RemoteRestart {
    pub following: Following,
    pub head: RemoteHead,
}

/// An offset at which a log can restart, with the producer snapshot for that offset.
#[derive(Clone, Debug)]
pub(crate) struct RestartPoint {
    pub offset: Offset,
    pub producers: Bytes,
}

/// A replica fetch that failed with OFFSET_MOVED_TO_TIERED_STORAGE.
#[derive(Clone, Debug)]
pub(crate) struct RefusedFetch {
    pub from: FetchedFrom,
    /// The start of the leader's local log. `None` if the leader lacks the producer state at that offset.
    pub leader_start: Option<RestartPoint>,
}

fn continues(head: &RemoteHead, log: &Log) -> bool {
    tiering::continues(head, log.log_start()..log.log_end(), |offset| log.epoch_at(offset))
}

impl Partition {
    /// Returns the remote head if the partition has records in tiered storage.
    pub fn remote_records(&self) -> Option<RemoteHead> {
        self.inner.lock().head().copied().filter(|head| !head.is_empty())
    }

    /// Returns the leader's tiering state, or `None` if this replica does not lead or the partition does not use the
    /// object store.
    pub fn led_tiers(&self) -> Option<LedTiers> {
        self.inner.lock().led_tiers()
    }

    /// Like [`Partition::led_tiers`], but also returns a view of the log, taken under the same lock.
    pub fn led_tiers_with_view(&self) -> Option<(LedTiers, LogView)> {
        let inner = self.inner.lock();
        Some((inner.led_tiers()?, inner.log.as_ref()?.view()))
    }

    /// Returns true if no segment was truncated or replaced since `view` was taken.
    pub fn is_as_viewed(&self, view: &LogView) -> bool {
        self.inner.lock().log.as_ref().is_some_and(|log| log.is_view_current(view))
    }

    /// Returns the size of the local log. The cost is linear in the number of segments.
    pub fn local_bytes(&self) -> u64 {
        self.inner.lock().log.as_ref().map_or(0, Log::size_bytes)
    }

    /// Returns the current end of the log, to pass to the next `append_as_follower`.
    pub fn fetched_from(&self) -> Option<FetchedFrom> {
        let position = fetch_position(self.inner.lock().log.as_ref()?, false);
        Some(FetchedFrom { fetch_offset: position.log_end, last_epoch: position.last_epoch })
    }

    pub fn local_offsets(&self) -> Option<std::ops::Range<Offset>> {
        self.inner.lock().log.as_ref().map(|log| log.log_start()..log.log_end())
    }

    /// Returns each follower's local log start offset, as far as this leader knows it. Empty unless this replica leads.
    pub fn follower_starts(&self) -> Vec<(BrokerId, Option<Offset>)> {
        match &self.inner.lock().role {
            Role::Leader(leader) => leader.state.follower_starts().collect(),
            _ => Vec::new(),
        }
    }

    /// Returns the producer snapshot at `start`, the first local offset, or `None` if it is unknown. Call it on the
    /// blocking pool.
    pub fn start_producers(&self, start: Offset) -> Option<Bytes> {
        let (view, first) = {
            let inner = self.inner.lock();
            let log = inner.log.as_ref()?;
            (log.view(), inner.log_start(log))
        };
        // An empty snapshot is valid at the partition's start: producers that wrote only before it are dropped without
        // tiering too.
        view.producers_at_start(start).ok().filter(|snapshot| !snapshot.is_empty() || start == first).map(Bytes::from)
    }

    /// Returns the leader epoch of the local record at `offset`.
    pub fn epoch_at(&self, offset: Offset) -> Option<LeaderEpoch> {
        self.inner.lock().log.as_ref()?.epoch_at(offset)
    }

    /// Decides whether this replica must restart its log after the records in the object store.
    ///
    /// `refused` is a fetch that failed with OFFSET_MOVED_TO_TIERED_STORAGE, which forces the restart unless the log
    /// has changed since, or is empty at the head's end. Otherwise a follower can copy everything from its leader, and
    /// does so unless `skips_uploaded` is set. An elected replica restarts if its log does not continue the head.
    pub fn remote_restart(&self, refused: Option<FetchedFrom>, skips_uploaded: bool) -> Option<RemoteRestart> {
        let inner = self.inner.lock();
        let following = inner.following()?;
        let head = *inner.binding_head()?;
        let log = inner.log.as_ref()?;

        let is_at_head_end = log.log_start() == head.end && log.log_end() == head.end;
        let is_refused = refused.is_some_and(|fetched_from| fetched_from.is_current(log));
        let may_skip =
            skips_uploaded && inner.config.tiering.is_some() && !head.is_empty() && head.kind == RemoteHeadKind::Tier;
        let is_wanted = !inner.continues_head() && (following.upstream == Upstream::Store || may_skip);
        (is_wanted || (is_refused && !is_at_head_end)).then_some(RemoteRestart { following, head })
    }

    /// In a tiered topic with uploads enabled, rolls a non-empty active segment that is older than local retention
    /// allows, or whose local size limit is 0, so that it can be uploaded. Returns true if it did. Call it on the
    /// blocking pool.
    pub fn close_old_segment(&self, now: Timestamp) -> bool {
        let (view, limits) = {
            let inner = self.inner.lock();
            let copies = inner.config.tiering.is_some_and(|config| config.copies);
            let Some(log) = inner.log.as_ref().filter(|_| copies) else { return false };
            (log.view(), inner.retention_limits(Offset::ZERO))
        };
        view.is_active_segment_old(limits, now).unwrap_or(false) && self.close_segment(now)
    }

    /// Rolls the active segment, and returns true on success. Call it on the blocking pool.
    pub fn close_segment(&self, now: Timestamp) -> bool {
        self.with_log(|log| Ok(log.roll(None, now)?)).is_some()
    }
}

impl PartitionState {
    /// Returns the metadata of the partition's records in tiered storage. The head of a backup does not count.
    pub fn head(&self) -> Option<&RemoteHead> {
        self.registration.remote.as_deref().filter(|head| head.kind == RemoteHeadKind::Tier)
    }

    /// Returns the remote head that a leader's log must continue: that of tiered records, or of a backup that is being
    /// restored.
    pub fn binding_head(&self) -> Option<&RemoteHead> {
        self.registration.remote.as_deref().filter(|head| head.kind != RemoteHeadKind::Backup)
    }

    /// Returns true if the log start offset is kept in the remote head, and so must be changed through the controller.
    pub fn starts_by_head(&self) -> bool {
        self.head().is_some_and(|head| !head.is_empty() || self.config.tiering.is_some())
    }

    /// Returns the partition's log start offset, including records in tiered storage.
    pub fn log_start(&self, log: &Log) -> Offset {
        tiering::log_start(self.head(), log.log_start())
    }

    /// Returns true if the local log continues the records in the object store, or need not. A replica whose log does
    /// not must not lead.
    pub fn continues_head(&self) -> bool {
        self.binding_head().zip(self.log.as_ref()).is_none_or(|(head, log)| continues(head, log))
    }

    /// Advances the local log start offset to that of the remote head, which DeleteRecords and total retention raise,
    /// but not past the high watermark.
    pub fn follow_head_start(&mut self) {
        let (Some(start), Some(log)) = (self.binding_head().map(|head| head.start), &mut self.log) else {
            return;
        };
        // This fails only if the log has already failed, which other operations report.
        if log.log_start() < start {
            let _ = move_start(log, StartEvidence::Deleted(start));
        }
    }

    /// Accepts the loss of the first local segments if the object store has their records. On a full disk, and in
    /// earlier releases, local retention deletes segments without checkpointing the log start first.
    pub fn skip_evicted_segments(&mut self) {
        if let (Some(uploaded_end), Some(log)) = (self.head().map(|head| head.end), &mut self.log) {
            log.skip_missing_before(uploaded_end);
        }
    }

    /// Decides which tier serves a fetch. Returns `Some` if a consumer's records are only in the object store, and
    /// `None` if the read is local. A follower gets OFFSET_MOVED_TO_TIERED_STORAGE instead of remote records.
    pub fn remote_read(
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

    /// Returns the retention limits for the local log. `stored_end` is the offset up to which the object store was
    /// verified to have the records.
    pub fn retention_limits(&self, stored_end: Offset) -> RetentionLimits {
        let total = RetentionLimits::of(&self.config.log);
        let uploaded_end = self.head().filter(|head| !head.is_empty()).map(|head| head.end);
        match self.config.tiering.filter(|config| config.copies) {
            Some(config) => RetentionLimits {
                ms: config.local_retention_ms,
                bytes: config.local_retention_bytes,
                uploaded_end: Some(uploaded_end.map_or(Offset::ZERO, |end| end.min(stored_end))),
            },
            // Without uploads, records that are only local expire only after the older ones in the object store have.
            None => RetentionLimits { uploaded_end, ..total },
        }
    }

    pub fn led_tiers(&self) -> Option<LedTiers> {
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
            epoch: leader.state.leader_epoch(),
            replica_count: self.registration.replicas.len(),
            head,
            config: self.config.tiering,
            backup_tombstone_ms: is_backed_up.then_some(self.config.log.delete_retention_ms),
            retention: match (self.head(), self.config.tiering, self.config.local_retention) {
                // A backup has no retention of its own. It follows the start of its log.
                (None, ..) => TotalRetention { ms: -1, bytes: -1 },
                // After tiering is switched off, the local retention applies to the records that remain in the store.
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
