//! The leader's work on one tiered partition: it uploads segments, expires old ones, and deletes the objects that it has replaced.
//!
//! Each change writes its objects first and then commits the next head. The controller accepts that only from the current leader, and
//! only as the successor of the current head, so a replaced leader changes nothing.

use std::sync::Arc;

use odradek_broker_core::tiering;
use odradek_broker_storage::{LogError, LogView, SegmentExport};
use odradek_common::remote::{RemoteHead, RemoteObjectId};
use odradek_common::seeded_bugs::{Bug, active};
use odradek_common::time::{Instant, Timestamp};
use odradek_common::{LeaderEpoch, Uuid};
use odradek_node::world::{Backoff, DiskWork};
use odradek_remote::{Manifest, ObjectKey, ObjectKind, SegmentEntry};

use super::bucket::DeletionLag;
use super::{RemoteError, RemoteTier};
use crate::replica::partition::{LedTiers, Partition, TieringConfig};

/// Segments that expire in one commit.
const EXPIRED_AT_ONCE: usize = 1_000;

/// What a leader remembers of one partition. Its successor finds the same by a sweep.
#[derive(Debug)]
pub(super) struct LeaderMemory {
    pub epoch: LeaderEpoch,
    /// Replaced objects, and when they may be deleted. Ascending by that.
    pub garbage: Vec<(Instant, ObjectKey)>,
    /// The expired segments among them, in the same order.
    pub expired: Vec<(Instant, DeletionLag)>,
    pub sweep_at: Instant,
    /// Writes that were given up, also by a former leader, may land until then. An earlier sweep is repeated.
    pub landed_at: Instant,
    /// The size of the oldest remote segment, for `retention.bytes`; 0: unknown.
    pub oldest_bytes: u64,
    pub backoff: Backoff,
}

impl LeaderMemory {
    /// Whether a turn would do anything now.
    pub fn has_work(&self, tiers: &LedTiers, now: Instant, wall: Timestamp) -> bool {
        let Some(head) = &tiers.head else { return true };
        let is_switched_off = tiers.config.is_none() && !head.is_empty();
        is_switched_off || tiers.has_pending_upload() || self.may_expire(tiers, head, wall) || self.due_at() <= now
    }

    /// When the next deletion is due.
    pub fn due_at(&self) -> Instant {
        self.garbage.first().map_or(self.sweep_at, |(at, _)| self.sweep_at.min(*at))
    }

    fn may_expire(&self, tiers: &LedTiers, head: &RemoteHead, now: Timestamp) -> bool {
        !head.is_empty()
            && tiers.retention.has_expired(head.oldest_timestamp, self.oldest_bytes, tiers.total_bytes(), now)
    }
}

/// One turn of a partition.
pub(super) struct LeaderTurn<'a> {
    pub tier: &'a RemoteTier,
    pub partition: &'a Arc<Partition>,
    pub memory: &'a mut LeaderMemory,
    pub incarnation: Uuid,
}

impl LeaderTurn<'_> {
    /// Uploads one segment at most, so that partitions take turns. Returns whether there may be more to do at once.
    pub async fn run(&mut self) -> Result<bool, RemoteError> {
        let tiers = self.tiers()?;
        let Some(head) = tiers.head else {
            // Before any object: only a topic with a head is purged from the store.
            return self.commit(RemoteHead::empty(1, tiers.local_start)).await.map(|()| true);
        };
        let is_inherited = head.manifest.is_some_and(|id| id.leader_epoch < tiers.epoch);
        if active(Bug::RemoteStartReset) && is_inherited && head.start < tiers.local_start {
            return self.commit(tiering::with_start(&head, tiers.local_start)).await.map(|()| true);
        }
        if tiers.config.is_none() && !head.is_empty() {
            self.commit(RemoteHead::empty(head.generation + 1, head.start.max(tiers.local_start))).await?;
            self.memory.sweep_at = self.after_delay();
        }
        // A store that refuses deletions, or has lost an old object, must not stop the uploads, nor the other way round.
        let uploaded = self.upload_next().await.inspect_err(|_| self.expect_orphans());
        let tidied = self.tidy().await.inspect_err(|_| self.expect_orphans());
        if uploaded? { Ok(true) } else { tidied }
    }

    /// An attempt has failed. It may have left objects, and some may land later.
    fn expect_orphans(&mut self) {
        self.memory.landed_at = self.tier.context.world.instant() + self.tier.bucket.landing_time();
        self.memory.sweep_at = self.memory.sweep_at.min(self.memory.landed_at);
    }

    async fn tidy(&mut self) -> Result<bool, RemoteError> {
        let now = self.tier.context.world.instant();
        let is_sweep_due = self.memory.sweep_at <= now;
        let (tiers, head) = self.head()?;
        let may_expire = self.memory.may_expire(&tiers, &head, self.tier.context.registry.deletion_time());
        let has_expired = (is_sweep_due || may_expire) && self.expire().await?;
        let count = self.memory.garbage.partition_point(|(at, _)| *at <= now);
        let due: Vec<_> = self.memory.garbage.iter().take(count).map(|(_, key)| *key).collect();
        self.tier.bucket.delete(&due).await?;
        self.memory.garbage.drain(..count);
        self.memory.garbage.shrink_to_fit();
        self.memory.expired.retain(|(at, _)| *at > now);
        if is_sweep_due && !has_expired {
            self.sweep().await?;
        }
        Ok(has_expired)
    }

    // ---- uploads ----

    /// Returns whether a segment was uploaded.
    async fn upload_next(&mut self) -> Result<bool, RemoteError> {
        let (tiers, view) = self.partition.led_tiers_with_view().ok_or(RemoteError::Superseded)?;
        let (Some(head), Some(config), true) = (tiers.head, tiers.config, tiers.has_pending_upload()) else {
            return Ok(false);
        };
        // Without the manifest the upload could not be committed.
        self.tier.reader.manifest(self.partition.id, &head).await?;
        let start = tiers.upload_start();
        let lane = self.partition.lane(DiskWork::Upkeep);
        let now = self.tier.context.world.timestamp();
        let export = self.tier.context.world.on_lane(lane, move || export_if_due(&view, &tiers, config, now)).await;
        let Some(export) = export.map_err(RemoteError::local)? else { return Ok(false) };
        let last_epoch = self.partition.epoch_at(export.end.plus(-1)).unwrap_or(LeaderEpoch::NONE);
        let key = ObjectKind::Segment.key(self.partition.id, self.new_id(&head));
        let is_wanted = || self.tiers().is_ok_and(|tiers| tiers.copies());
        let result = match self.tier.upload(key, start, export, lane, is_wanted).await {
            Ok(segment) => self.add(segment, last_epoch).await,
            Err(error) => Err(error),
        };
        self.tier.bucket.counters.copies.count(&result);
        result.map(|()| true)
    }

    /// Commits an uploaded segment. DeleteRecords may have replaced the head meanwhile, and that must not waste the upload.
    async fn add(&mut self, segment: SegmentEntry, last_epoch: LeaderEpoch) -> Result<(), RemoteError> {
        let id = self.partition.id;
        loop {
            let (tiers, head) = self.head()?;
            if head.end >= segment.end || !tiers.copies() {
                return Err(RemoteError::Superseded);
            }
            if !head.is_empty() && head.end < segment.start {
                tracing::error!(
                    event = "remote.gap", partition = %self.partition.name, from = %head.end, to = %segment.start,
                    "records were lost on this broker before their upload: readers skip them"
                );
            }
            let mut manifest = Manifest::clone(&*self.tier.reader.manifest(id, &head).await?);
            let page_id = self.new_id(&head);
            if let Some(page) = manifest.push(segment, page_id) {
                self.tier.bucket.put(&ObjectKind::Page.key(id, page_id).to_string(), page.encode()).await?;
            }
            let bytes = head.bytes + segment.record_bytes;
            let mut next = RemoteHead { end: segment.end, last_epoch, bytes, segments: head.segments + 1, ..head };
            if head.is_empty() {
                next.start = head.start.max(segment.start);
                next.oldest_timestamp = segment.retention_timestamp;
                self.memory.oldest_bytes = segment.record_bytes;
            }
            match self.replace(&head, next, manifest).await {
                Err(RemoteError::Superseded) if self.head()?.1.generation > head.generation => self.expect_orphans(),
                result => return result,
            }
        }
    }

    // ---- retention ----

    /// Removes the segments that have expired or lie below the start. Returns whether there were any.
    async fn expire(&mut self) -> Result<bool, RemoteError> {
        let id = self.partition.id;
        let (tiers, head) = self.head()?;
        let now = self.tier.context.registry.deletion_time();
        let mut manifest = Manifest::clone(&*self.tier.reader.manifest(id, &head).await?);
        let mut next = head;
        let mut passed = manifest.start;
        let mut total_bytes = tiers.total_bytes();
        let mut expired = Vec::new();
        while let Some(oldest) = self.tier.reader.segments_from(id, &head, passed).await?.first() {
            next.oldest_timestamp = oldest.retention_timestamp;
            self.memory.oldest_bytes = oldest.record_bytes;
            let is_old = tiers.retention.has_expired(oldest.retention_timestamp, oldest.record_bytes, total_bytes, now);
            if expired.len() == EXPIRED_AT_ONCE || !(is_old || oldest.end <= head.start) {
                break;
            }
            passed = oldest.end;
            total_bytes = total_bytes.saturating_sub(oldest.record_bytes);
            next.bytes = next.bytes.saturating_sub(oldest.record_bytes);
            next.segments = next.segments.saturating_sub(1);
            expired.push(ObjectKind::Segment.key(id, oldest.id));
        }
        if expired.is_empty() {
            return Ok(false);
        }
        let lag = DeletionLag { segments: expired.len() as u64, bytes: head.bytes - next.bytes };
        expired.extend(manifest.expire(passed).iter().map(|page| ObjectKind::Page.key(id, page.id)));
        next.start = head.start.max(passed);
        if manifest.segments.is_empty() {
            self.commit(tiering::with_start(&head, passed)).await?;
            self.discard(head.manifest.map(|manifest| ObjectKind::Manifest.key(id, manifest)));
        } else {
            self.replace(&head, next, manifest).await?;
        }
        let at = self.after_delay();
        self.memory.garbage.extend(expired.into_iter().map(|key| (at, key)));
        self.memory.expired.push((at, lag));
        Ok(true)
    }

    // ---- heads ----

    /// Stores `manifest`, and commits `next` with it as the successor of `head`.
    async fn replace(&mut self, head: &RemoteHead, next: RemoteHead, manifest: Manifest) -> Result<(), RemoteError> {
        let key = ObjectKind::Manifest.key(self.partition.id, self.new_id(head));
        self.tier.bucket.put(&key.to_string(), manifest.encode()).await?;
        self.tier.reader.remember(key.partition, key.id, manifest);
        self.commit(RemoteHead { generation: key.id.generation, manifest: Some(key.id), ..next }).await?;
        self.discard(head.manifest.map(|id| ObjectKey { id, ..key }));
        Ok(())
    }

    pub async fn commit(&self, head: RemoteHead) -> Result<(), RemoteError> {
        self.tier.commit(self.partition, self.memory.epoch, head).await
    }

    /// Deletes objects later: a reader, or a follower with older metadata, may still be at them.
    pub fn discard(&mut self, keys: impl IntoIterator<Item = ObjectKey>) {
        let at = self.after_delay();
        self.memory.garbage.extend(keys.into_iter().map(|key| (at, key)));
    }

    fn after_delay(&self) -> Instant {
        self.tier.context.world.instant() + self.tier.bucket.config().remote.delete_delay
    }

    /// The id of an object for the successor of `head`.
    fn new_id(&self, head: &RemoteHead) -> RemoteObjectId {
        RemoteObjectId {
            incarnation: self.incarnation,
            generation: head.generation + 1,
            leader_epoch: self.memory.epoch,
            random: self.tier.context.world.entropy.next_u64(),
        }
    }

    fn tiers(&self) -> Result<LedTiers, RemoteError> {
        self.partition.led_tiers().filter(|tiers| tiers.epoch == self.memory.epoch).ok_or(RemoteError::Superseded)
    }

    pub fn head(&self) -> Result<(LedTiers, RemoteHead), RemoteError> {
        let tiers = self.tiers()?;
        let head = tiers.head.ok_or(RemoteError::Superseded)?;
        Ok((tiers, head))
    }
}

/// Starts the export of the next segment, unless `remote.copy.lag.*` lets it wait. Reads from the disk.
fn export_if_due(
    view: &LogView,
    tiers: &LedTiers,
    config: TieringConfig,
    now: Timestamp,
) -> Result<Option<SegmentExport>, LogError> {
    let start = tiers.upload_start();
    let (Some(since), Some((_, bytes))) = (view.closed_since(start, now)?, tiers.pending.first) else {
        return Ok(None);
    };
    let newer_bytes = tiers.pending.bytes - bytes + tiers.pending.active_bytes;
    let is_old = config.copy_lag_ms >= 0 && now.0.saturating_sub(since.0) >= config.copy_lag_ms;
    let is_behind = u64::try_from(config.copy_lag_bytes).is_ok_and(|lag| newer_bytes >= lag);
    let is_at_once = config.copy_lag_ms == 0 || (config.copy_lag_ms < 0 && config.copy_lag_bytes < 0);
    if is_at_once || is_old || is_behind { view.export(start) } else { Ok(None) }
}
