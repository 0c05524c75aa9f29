//! The leader's work on one tiered partition: it uploads segments, expires old ones, and deletes the objects that it
//! has replaced.
//!
//! Each change first writes its objects, and then commits the next *head*, the metadata entry that refers to them. The
//! controller accepts a head only from the current leader, and only as the successor of the current head, so a deposed
//! leader changes nothing.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use odradek_broker_core::tiering;
use odradek_broker_core::tiering::evidence::{self, DisablementFacts, DisablementStep};
use odradek_broker_storage::{LogError, LogView, SegmentExport};
use odradek_common::remote::{RemoteHead, RemoteHeadKind, RemoteObjectId};
use odradek_common::seeded_bugs::{Bug, active};
use odradek_common::time::{Instant, Timestamp};
use odradek_common::{LeaderEpoch, Offset, Uuid};
use odradek_metadata::schema_registry::SCHEMAS_TOPIC;
use odradek_node::world::{Backoff, DiskWork};
use odradek_remote::{Manifest, ObjectKey, ObjectKind, SegmentEntry};

use super::bucket::DeletionLag;
use super::garbage::{GarbageBatch, PartitionGarbage};
use super::{RemoteError, RemoteTier};
use crate::partition::{LedTiers, Partition};

/// The most segments that one commit expires.
const EXPIRED_AT_ONCE: usize = 1_000;

/// A leader's in-memory tiered storage state for one partition. A new leader rebuilds it by listing the partition's
/// objects (a *sweep*).
#[derive(Debug)]
pub(super) struct LeaderTierState {
    pub epoch: LeaderEpoch,
    pub garbage: PartitionGarbage,
    pub sweep_at: Instant,
    /// Abandoned writes, including a former leader's, may still reach the store until this time. A sweep that runs
    /// earlier is repeated.
    pub landed_at: Instant,
    /// The size of the oldest remote segment, for `retention.bytes`, or 0 if it is unknown.
    pub oldest_bytes: u64,
    /// The base offset of the active segment, and when to roll it so that it is uploaded within
    /// `odradek.remote.max.loss.ms`.
    pub scheduled_roll: Option<(Offset, Instant)>,
    /// The number of clusters that this one had taken over at the last scan. A change brings the sweep forward.
    pub inherited: usize,
    /// Segments whose footers this broker could not read. The next sweep treats them as missing.
    pub damaged: BTreeSet<RemoteObjectId>,
    /// True if a sweep has found an object of a compacted log's backup missing.
    pub is_backup_broken: bool,
    /// The error of the last upload attempt, if it failed. Superseded attempts do not count.
    pub upload_failure: Option<String>,
    /// True if tiered storage has been disabled for the topic, but the remote records must stay because a replica may
    /// lack them.
    pub awaits_replicas: bool,
    pub backoff: Backoff,
}

/// The inputs that all partitions share in one scan for tiered storage work.
pub(super) struct ScanFacts {
    pub now: Instant,
    /// The wall clock time by which retention expires segments.
    pub wall: Timestamp,
    pub incarnation: Option<Uuid>,
    pub released_offset: i64,
    pub backup_interval: Option<Duration>,
}

impl LeaderTierState {
    /// Schedules a roll of the active segment if cluster backups are enabled, and the segment has committed records
    /// that a roll would get uploaded at once.
    pub fn watch_active_segment(&mut self, topic: &str, tiers: &LedTiers, scan: &ScanFacts) {
        let known = self.scheduled_roll.filter(|(base, _)| *base == tiers.active_base);
        let interval = scan.backup_interval.filter(|_| tiers.has_unsaved_records());
        // Schemas are uploaded without delay, because any scan may upload records of a busy topic that refer to the
        // newest schema.
        let interval = interval.map(|usual| if topic == SCHEMAS_TOPIC { Duration::ZERO } else { usual });
        self.scheduled_roll = interval.map(|interval| known.unwrap_or((tiers.active_base, scan.now + interval)));
    }

    /// Returns true if a [`LeaderTurn`] may have something to do now.
    pub fn has_work(&self, tiers: &LedTiers, scan: &ScanFacts) -> bool {
        let Some(head) = &tiers.head else { return true };
        let is_inherited = head.manifest.is_some_and(|id| Some(id.incarnation) != scan.incarnation);
        let is_outdated = head.kind == RemoteHeadKind::Backup
            && !head.is_empty()
            && (head.start < tiers.local_start || !tiers.continues_head || self.is_backup_broken);
        mismatches_config(tiers, head)
            || is_inherited
            || is_outdated
            || tiers.has_pending_upload()
            || self.may_expire(tiers, head, scan.wall)
            || self.due_at(scan.released_offset) <= scan.now
    }

    /// Returns when the next sweep, deletion of objects or roll of the active segment is due.
    pub fn due_at(&self, released_offset: i64) -> Instant {
        let others = [self.garbage.due_at(released_offset), self.scheduled_roll.map(|(_, at)| at)];
        others.into_iter().flatten().fold(self.sweep_at, Instant::min)
    }

    fn may_expire(&self, tiers: &LedTiers, head: &RemoteHead, now: Timestamp) -> bool {
        !head.is_empty()
            && tiers.retention.has_expired(head.oldest_timestamp, self.oldest_bytes, tiers.total_bytes(), now)
    }
}

/// Returns true if the topic's configs call for a different kind of head, or for no records in the object store.
fn mismatches_config(tiers: &LedTiers, head: &RemoteHead) -> bool {
    head.kind != tiers.wanted_kind()
        || (head.kind == RemoteHeadKind::Tier && tiers.config.is_none() && !head.is_empty())
}

/// One bounded round of a leader's tiered storage work on one partition.
pub(super) struct LeaderTurn<'a> {
    pub tier: &'a RemoteTier,
    pub partition: &'a Arc<Partition>,
    pub memory: &'a mut LeaderTierState,
    pub incarnation: Uuid,
}

impl LeaderTurn<'_> {
    /// Runs one round. Apart from repairs, it adds at most one segment to a tier, so that partitions share the
    /// uploaders fairly. Returns true if more work may be ready at once.
    pub async fn run(&mut self) -> Result<bool, RemoteError> {
        let tiers = self.tiers()?;
        let Some(head) = tiers.head else {
            // Commit an empty head before writing any object, because a deleted topic is purged from the store only if
            // it has a head.
            let first = RemoteHead { kind: tiers.wanted_kind(), ..RemoteHead::empty(1, tiers.local_start) };
            return self.commit(first).await.map(|()| true);
        };
        let is_of_former_leader = head.manifest.is_some_and(|id| id.leader_epoch < tiers.epoch);
        if active(Bug::RemoteStartReset) && is_of_former_leader && head.start < tiers.local_start {
            return self.commit(tiering::with_start(&head, tiers.local_start)).await.map(|()| true);
        }

        // Follow a change of the topic's configs.
        self.memory.awaits_replicas = false;
        if mismatches_config(&tiers, &head) {
            self.change_kind(&tiers, head).await?;
            if !self.memory.awaits_replicas {
                return Ok(true);
            }
        }

        let now = self.tier.context.world.instant();
        if self.memory.scheduled_roll.take_if(|(_, at)| *at <= now).is_some_and(|(base, _)| base == tiers.active_base) {
            self.roll_segment().await?;
        }

        let uploaded = match head.kind {
            RemoteHeadKind::Tier if self.is_inherited(&head) => self.adopt(&head).await.map(|()| true),
            RemoteHeadKind::Tier => self.upload_next().await,
            RemoteHeadKind::Backup | RemoteHeadKind::Refill => self.back_up().await,
        };
        match &uploaded {
            Ok(_) => self.memory.upload_failure = None,
            Err(RemoteError::Superseded) => {}
            Err(error) => self.memory.upload_failure = Some(error.to_string()),
        }
        if let Err(RemoteError::Object { .. }) = uploaded {
            self.sweep_soon();
        }

        // Uploads and cleanup fail independently. A store that refuses deletions, or has lost an old object, must not
        // stop the uploads, and vice versa.
        let uploaded = uploaded.inspect_err(|_| self.expect_orphans());
        let tidied = self.clean_up().await.inspect_err(|_| self.expect_orphans());
        if uploaded? { Ok(true) } else { tidied }
    }

    async fn change_kind(&mut self, tiers: &LedTiers, head: RemoteHead) -> Result<(), RemoteError> {
        let generation = head.generation + 1;
        let start = match head.kind {
            // A restored log must be fully replicated first, or a follower that lacks its records could become the
            // leader.
            RemoteHeadKind::Refill if tiers.high_watermark < head.end => return Err(RemoteError::Superseded),
            RemoteHeadKind::Refill => {
                return self.commit(RemoteHead { kind: RemoteHeadKind::Backup, generation, ..head }).await;
            }
            RemoteHeadKind::Tier => match self.decide_disablement(tiers, &head) {
                DisablementStep::Complete(start) => start,
                DisablementStep::Wait(start) if start > head.start => {
                    self.sweep_soon();
                    return self.commit(tiering::with_start(&head, start)).await;
                }
                DisablementStep::Wait(_) => {
                    self.memory.awaits_replicas = true;
                    return Ok(());
                }
            },
            RemoteHeadKind::Backup => tiers.local_start,
        };

        self.commit(RemoteHead { kind: tiers.wanted_kind(), ..RemoteHead::empty(generation, start) }).await?;
        self.sweep_soon();
        Ok(())
    }

    fn decide_disablement(&self, tiers: &LedTiers, head: &RemoteHead) -> DisablementStep {
        let facts = DisablementFacts {
            leader_start: tiers.local_start,
            follower_starts: &Vec::from_iter(self.partition.follower_starts().into_iter().map(|(_, start)| start)),
            has_local_retention: tiers.has_local_retention,
            skips_uploaded: self.tier.bucket.config().remote.follower_last_tiered_offset_enable,
        };
        evidence::decide_disablement(head, facts)
    }

    /// Returns true if the head's manifest was written by the cluster from which this one was restored.
    pub fn is_inherited(&self, head: &RemoteHead) -> bool {
        head.manifest.is_some_and(|id| id.incarnation != self.incarnation)
    }

    /// Copies an inherited manifest and its pages to this cluster's own keys. The original cluster may still be
    /// running, and would delete them after its next uploads.
    async fn adopt(&mut self, head: &RemoteHead) -> Result<(), RemoteError> {
        let id = self.partition.id;
        let mut manifest = Manifest::clone(&*self.tier.reader.manifest(id, head).await?);
        let mut replaced = Vec::new();
        for entry in &mut manifest.pages {
            let page = self.tier.reader.page(id, entry).await?;
            replaced.push(ObjectKind::Page.key(id, entry.id));
            entry.id = self.new_id(head);
            self.tier.bucket.put(&ObjectKind::Page.key(id, entry.id).to_string(), page.encode()).await?;
        }

        self.replace(head, *head, manifest).await?;
        self.discard(replaced);
        // The sweep records which segments are inherited.
        self.sweep_soon();
        Ok(())
    }

    pub async fn roll_segment(&self) -> Result<(), RemoteError> {
        let context = &self.tier.context;
        let partition = self.partition.clone();
        let now = context.world.timestamp();
        let closing = context
            .world
            .spawn_blocking_on(partition.lane(DiskWork::Maintenance), move || partition.close_segment(now));
        if !closing.await {
            return Err(RemoteError::local("the active segment cannot be closed"));
        }
        context.flusher.flush_later(self.partition);
        Ok(())
    }

    /// Schedules an immediate sweep, a listing of the partition's objects, to find unreferenced or missing ones.
    pub fn sweep_soon(&mut self) {
        self.memory.sweep_at = self.tier.context.world.instant();
    }

    /// Schedules a sweep after a failed attempt, which may have left unreferenced objects, some of them still in
    /// flight.
    fn expect_orphans(&mut self) {
        self.memory.landed_at = self.tier.context.world.instant() + self.tier.bucket.landing_time();
        self.memory.sweep_at = self.memory.sweep_at.min(self.memory.landed_at);
    }

    /// Expires segments, deletes unreferenced objects, and sweeps if that is due. Returns true if more work may be
    /// ready at once.
    async fn clean_up(&mut self) -> Result<bool, RemoteError> {
        let now = self.tier.context.world.instant();
        let (tiers, head) = self.head()?;
        let may_expire = self.memory.may_expire(&tiers, &head, self.tier.context.partition_map.deletion_time());
        let mut has_expired = false;
        if may_expire || self.memory.sweep_at <= now {
            match self.expire().await {
                Err(RemoteError::Object { .. }) => self.memory.sweep_at = now,
                expired => has_expired = expired?,
            }
        }

        // A failed deletion must not prevent the sweep, which may have to repair missing objects.
        let deleted = self.delete_garbage(now).await;
        let has_more = has_expired || (self.memory.sweep_at <= now && self.sweep().await?);
        deleted.map(|()| has_more)
    }

    async fn delete_garbage(&mut self, now: Instant) -> Result<(), RemoteError> {
        let (lots, mut due) = self.memory.garbage.due(now, self.tier.released_offset());
        if due.iter().any(|key| key.id.incarnation != self.incarnation) {
            // Another cluster's objects are skipped. A sweep finds them once this cluster has taken that one over.
            let owned = self.tier.owned_incarnations().await?;
            due.retain(|key| owned.contains(&key.id.incarnation));
        }
        self.tier.bucket.delete(&due).await?;
        self.memory.garbage.remove_oldest(lots);
        Ok(())
    }

    // ---- uploads ----

    /// Uploads and commits the next segment. Returns false if none is due.
    pub async fn upload_next(&mut self) -> Result<bool, RemoteError> {
        let (tiers, head) = self.head()?;
        if !tiers.has_pending_upload() {
            return Ok(false);
        }
        // Load the manifest first, because an upload could not be committed without it.
        self.tier.reader.manifest(self.partition.id, &head).await?;
        let Some((segment, last_epoch)) = self.upload_from(&head, tiers.upload_start()).await? else {
            return Ok(false);
        };
        self.commit_segment(segment, last_epoch).await.map(|()| true)
    }

    /// Uploads the segment that contains `start`, from that offset on, for the successor of `head`. Returns its entry
    /// and the leader epoch of its last offset, or `None` if that segment is not due yet.
    pub async fn upload_from(
        &self,
        head: &RemoteHead,
        start: Offset,
    ) -> Result<Option<(SegmentEntry, LeaderEpoch)>, RemoteError> {
        let now = self.tier.context.world.timestamp();
        let Some(export) = self.export(start, move |view, tiers| export_if_due(view, tiers, start, now)).await? else {
            return Ok(None);
        };
        let last_epoch = self.partition.epoch_at(export.end.plus(-1)).unwrap_or(LeaderEpoch::NONE);
        Ok(Some((self.upload(head, start, export).await?, last_epoch)))
    }

    /// Uploads again the start of `offsets`, which lie below the head's end, as far as one closed segment covers them.
    pub async fn upload_again(&self, head: &RemoteHead, offsets: Range<Offset>) -> Result<SegmentEntry, RemoteError> {
        let start = offsets.start;
        let export = self.export(start, move |view, _| view.export_part(offsets)).await?;
        self.upload(head, start, export.ok_or(RemoteError::Superseded)?).await
    }

    /// Runs `begin` on the blocking pool to open a segment for upload. Fails with `Superseded` if the log has changed
    /// in the meantime.
    async fn export(
        &self,
        start: Offset,
        begin: impl FnOnce(&LogView, &LedTiers) -> Result<Option<SegmentExport>, LogError> + Send + 'static,
    ) -> Result<Option<SegmentExport>, RemoteError> {
        let (tiers, view) = self.partition.led_tiers_with_view().ok_or(RemoteError::Superseded)?;
        let partition = self.partition.clone();
        let export = self.tier.context.world.spawn_blocking_on(partition.lane(DiskWork::Maintenance), move || {
            let export = begin(&view, &tiers).map_err(RemoteError::local);
            // The cleaner may have replaced the files before they were opened.
            if partition.is_as_viewed(&view) && start >= tiers.local_start {
                export
            } else {
                Err(RemoteError::Superseded)
            }
        });
        export.await
    }

    async fn upload(
        &self,
        head: &RemoteHead,
        start: Offset,
        export: SegmentExport,
    ) -> Result<SegmentEntry, RemoteError> {
        let lane = self.partition.lane(DiskWork::Scan);
        let key = ObjectKind::Segment.key(self.partition.id, self.new_id(head));
        let is_wanted = || self.tiers().is_ok_and(|tiers| tiers.copies());
        let result = self.tier.upload(key, start, export, lane, is_wanted).await;
        self.tier.bucket.counters.copies.count(&result);
        result
    }

    /// Adds a segment to the manifest for the successor of `head`. If the manifest was full, its segments are first
    /// moved to a page, which is written to the store.
    pub async fn push(
        &self,
        manifest: &mut Manifest,
        head: &RemoteHead,
        segment: SegmentEntry,
    ) -> Result<(), RemoteError> {
        let page_id = self.new_id(head);
        let Some(page) = manifest.push(segment, page_id) else { return Ok(()) };
        Ok(self.tier.bucket.put(&ObjectKind::Page.key(self.partition.id, page_id).to_string(), page.encode()).await?)
    }

    /// Commits an uploaded segment. If DeleteRecords has replaced the head in the meantime, it retries on the new head,
    /// so that the upload is not wasted.
    async fn commit_segment(&mut self, segment: SegmentEntry, last_epoch: LeaderEpoch) -> Result<(), RemoteError> {
        let id = self.partition.id;
        loop {
            let (tiers, head) = self.head()?;
            if head.end >= segment.end || !tiers.copies() {
                return Err(RemoteError::Superseded);
            }
            if !head.is_empty() && head.end < segment.start && head.kind == RemoteHeadKind::Tier {
                tracing::error!(
                    event = "remote.gap", partition = %self.partition.name, from = %head.end, to = %segment.start,
                    "records were lost on this broker before their upload: readers skip them"
                );
            }

            let mut manifest = Manifest::clone(&*self.tier.reader.manifest(id, &head).await?);
            self.push(&mut manifest, &head, segment).await?;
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

    /// Commits a head without the segments that have expired or lie below the log start offset. Returns true if there
    /// were any.
    async fn expire(&mut self) -> Result<bool, RemoteError> {
        let id = self.partition.id;
        let (tiers, head) = self.head()?;
        let now = self.tier.context.partition_map.deletion_time();
        let mut manifest = Manifest::clone(&*self.tier.reader.manifest(id, &head).await?);

        let mut next = head;
        let mut passed = manifest.start;
        let mut total_bytes = tiers.total_bytes();
        let mut expired = Vec::new();
        while let Some(oldest) = self.tier.reader.segments_from(id, &head, passed).await?.first() {
            if head.kind == RemoteHeadKind::Tier {
                next.oldest_timestamp = oldest.retention_timestamp;
            }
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
        self.memory.garbage.push(GarbageBatch { expired: lag, ..self.garbage_batch(expired) });
        Ok(true)
    }

    // ---- heads ----

    /// Writes `manifest` to the store, and commits `next` with it as the successor of `head`.
    pub async fn replace(
        &mut self,
        head: &RemoteHead,
        next: RemoteHead,
        manifest: Manifest,
    ) -> Result<(), RemoteError> {
        let key = ObjectKind::Manifest.key(self.partition.id, self.new_id(head));
        self.tier.bucket.put(&key.to_string(), manifest.encode()).await?;
        // Verify the claim before the commit, because the objects may have been written into an empty mount point.
        self.tier.bucket.renew_claim().await?;
        self.tier.reader.cache_manifest(key.partition, key.id, manifest);
        self.commit(RemoteHead { generation: key.id.generation, manifest: Some(key.id), ..next }).await?;
        self.discard(head.manifest.map(|id| ObjectKey { id, ..key }));
        Ok(())
    }

    pub async fn commit(&self, head: RemoteHead) -> Result<(), RemoteError> {
        self.tier.commit(self.partition, self.memory.epoch, head).await
    }

    /// Queues objects for deletion after `odradek.remote.delete.delay.ms`, once no cluster backup can refer to them.
    pub fn discard(&mut self, keys: impl IntoIterator<Item = ObjectKey>) {
        self.memory.garbage.push(self.garbage_batch(keys));
    }

    fn garbage_batch(&self, keys: impl IntoIterator<Item = ObjectKey>) -> GarbageBatch {
        GarbageBatch {
            keys: keys.into_iter().collect(),
            expired: DeletionLag::default(),
            due_at: self.tier.context.world.instant() + self.tier.bucket.config().remote.delete_delay,
            // The partition map receives new metadata before the partitions do, so this offset includes the commit.
            offset: self.tier.context.partition_map.image().offset(),
        }
    }

    /// Returns a new, unique object ID for the successor of `head`.
    pub fn new_id(&self, head: &RemoteHead) -> RemoteObjectId {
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

/// Opens the segment that contains `start` for upload, unless it ends after [`LedTiers::last_stable_offset`] or
/// `remote.copy.lag.*` lets it wait. Blocks on disk I/O.
fn export_if_due(
    view: &LogView,
    tiers: &LedTiers,
    start: Offset,
    now: Timestamp,
) -> Result<Option<SegmentExport>, LogError> {
    if let Some(config) = tiers.config.filter(|config| !config.copies_at_once()) {
        let (Some(since), Some((_, bytes))) = (view.closed_since(start, now)?, tiers.pending.first) else {
            return Ok(None);
        };
        let newer_bytes = tiers.pending.bytes - bytes + tiers.pending.active_bytes;
        let is_old = u64::try_from(config.copy_lag_ms).is_ok_and(|lag| now.0.abs_diff(since.0) >= lag);
        let is_behind = u64::try_from(config.copy_lag_bytes).is_ok_and(|lag| newer_bytes >= lag);
        if !is_old && !is_behind {
            return Ok(None);
        }
    }
    Ok(view.export(start)?.filter(|export| export.end <= tiers.last_stable_offset))
}
