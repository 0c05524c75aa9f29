//! The partition of a mirrored topic. Its leader follows the source, with the operations of a follower, and refuses every other write.
//!
//! The log has the source's leader epochs and none of its own until the promotion. The high watermark moves by the ISR of this
//! cluster. [`MirroredLog`] decides which records may be discarded or skipped.

use odradek_broker_core::partition::mirrored::{self, MirroredLog};
use odradek_broker_storage::{ReplicatedBatches, WrittenAhead};
use odradek_common::TopicId;
use odradek_metadata::mirrors::{MirroredState, MirroredTopic};

use super::*;

/// The state of a partition whose topic is mirrored, or has been.
pub(super) struct PartitionMirror {
    topic: Arc<MirroredTopic>,
    /// The offset of the metadata that `topic` is from.
    metadata_offset: i64,
    /// As the leader: the start of the source's log, which this log follows.
    source_start: Offset,
}

impl PartitionMirror {
    pub fn of(topic_id: TopicId, image: &Image) -> Option<Box<Self>> {
        let topic = image.topic(topic_id)?.mirror.clone()?;
        Some(Box::new(Self { topic, metadata_offset: image.offset(), source_start: Offset::ZERO }))
    }

    pub fn first_own_epoch(&self) -> LeaderEpoch {
        match &self.topic.state {
            MirroredState::Promoted(promotion) => promotion.leader_epoch,
            MirroredState::Mirroring | MirroredState::Stopped(_) => Log::NO_OWN_EPOCH,
        }
    }
}

impl Partition {
    /// As [`Partition::following`], for the leader of a mirrored partition. Its mirror may be paused or stopped.
    pub fn mirroring(&self) -> Option<(Following, FetchPosition)> {
        let inner = self.inner.lock();
        let (Role::Leader(leader), Some(log)) = (&inner.role, &inner.log) else { return None };
        let is_ready = inner.is_mirrored() && !inner.is_being_cut();
        let following = Following { upstream: Upstream::Source, epoch: leader.leader_epoch() };
        is_ready.then(|| (following, inner.source_position(log)))
    }

    /// Whether the log is to be copied again, and waits for all replicas to discard it.
    pub fn is_emptying(&self) -> bool {
        self.inner.lock().is_emptying()
    }

    /// `delete.retention.ms`, if the log is compacted.
    pub fn delete_retention_ms(&self) -> Option<i64> {
        let inner = self.inner.lock();
        inner.config.log.cleanup_compact.then_some(inner.config.log.delete_retention_ms)
    }

    /// Corrects the producer state of a log that was opened without metadata. Call it on the disk pool.
    pub(super) fn recover_mirrored(&self, log: &mut Log, now: Timestamp) {
        let Some(epoch) = self.inner.lock().mirror.as_ref().map(|mirror| mirror.first_own_epoch()) else { return };
        if let Err(error) = log.recover_first_own_epoch(epoch, now) {
            tracing::error!(event = "log.upkeep_failed", partition = %self.name, %error, "log maintenance failed");
        }
    }

    /// Appends the source's records. The caller has checked that the log still ends where they were fetched.
    pub(super) fn follow_source(
        &self,
        inner: &mut PartitionState,
        following: Following,
        batches: &ReplicatedBatches<'_>,
        written: Option<WrittenAhead>,
        source: LeaderBounds,
        context: PartitionContext<'_>,
    ) -> Result<(FetchPosition, PartitionEffects), FollowError> {
        if inner.is_emptying() {
            return Err(MirrorHold::Emptying.into());
        }
        let is_owed = inner.checkpoint_owed;
        let (log, epoch) = inner.follower_log(following)?;
        let mut effects = PartitionEffects::default();
        if batches.is_empty() {
            // A log that has started anew may have no follower to move its high watermark.
            effects = inner.lead(|leader| leader.start(context.image, context.now.instant));
        } else {
            // A mirror leaves the last room to replication, as a producer does.
            check_room(log, is_owed, Room::Little)?;
            if !log.config().cleanup_compact
                && let Some(gap) = batches.first_gap(log.log_end())
            {
                tracing::warn!(
                    event = "replica.offsets_skipped", recurring = "", partition = %self.name, from = %gap.start,
                    to = %gap.end, remedy = "unless the topic was compacted once, check the source's disks",
                    "the source skips offsets of a topic that is not compacted"
                );
            }
            let appended = log.append_replicated(batches, written, epoch, context.now.wall);
            if let Some(info) = appended.map_err(|error| inner.on_follow_error(error.into()))? {
                self.traffic.add(TopicCount::BytesIn, info.bytes as u64);
                self.traffic.add(TopicCount::MessagesIn, u64::try_from(info.record_count).unwrap_or(0));
                effects = inner.on_appended(&info, context);
            }
        }
        let position = inner.source_position(inner.leader(epoch).map_err(|_| FollowError::Superseded)?.1);
        if let Some(mirror) = &mut inner.mirror
            && (mirror.source_start..=position.log_end).contains(&source.log_start)
        {
            mirror.source_start = source.log_start;
            inner.follow_source_start();
        }
        Ok((position, effects))
    }

    /// Checks a source's records before any of them is written.
    pub(super) fn check_copied<'a>(
        &self,
        records: &'a [u8],
        following: Following,
    ) -> Result<ReplicatedBatches<'a>, FollowError> {
        let batches = ReplicatedBatches::check(records)?.check_copied()?;
        match batches.last_epoch() {
            Some(source_epoch) if source_epoch >= following.epoch => Err(MirrorHold::Epoch { source_epoch }.into()),
            _ if self.inner.lock().would_hide_cut(&batches) => Err(MirrorHold::Emptying.into()),
            _ => Ok(batches),
        }
    }
}

impl PartitionState {
    /// Whether only a mirror may write the log. This changes together with the role's epoch.
    pub(super) fn is_mirrored(&self) -> bool {
        self.mirror.is_some() && self.log.as_ref().is_some_and(|log| log.first_own_epoch() == Some(Log::NO_OWN_EPOCH))
    }

    fn is_emptying(&self) -> bool {
        self.log.as_ref().and_then(|log| self.mirrored_log(log)).is_some_and(|log| log.is_emptying())
    }

    /// Whether these records must wait for a follower that may still have discarded ones.
    fn would_hide_cut(&self, batches: &ReplicatedBatches<'_>) -> bool {
        let (Role::Leader(leader), Some(log)) = (&self.role, &self.log) else { return false };
        !leader.knows_all_followers() && self.mirrored_log(log).is_some_and(|log| log.is_cut_hidden_by(batches.spans()))
    }

    /// Refuses a write to a mirrored topic, with an error that clients do not retry.
    pub(super) fn check_writable(&self) -> Result<(), PartitionError> {
        if self.is_mirrored() {
            let message = "the topic is a read-only mirror of another cluster: write there, or make it writable with \
                           `odradek mirror promote`";
            return Err(PartitionError::new(ErrorCode::PolicyViolation, message));
        }
        Ok(())
    }

    /// Adopts the mirrored state that comes with `registration`. Fetchers apply metadata too, and theirs may be older.
    pub(super) fn note_mirror(&mut self, topic_id: TopicId, registration: &PartitionRegistration, image: &Image) {
        let Some(mut next) = PartitionMirror::of(topic_id, image) else { return };
        if let Some(known) = &self.mirror
            && registration.leader_epoch == self.registration.leader_epoch
        {
            if next.metadata_offset < known.metadata_offset {
                return;
            }
            next.source_start = known.source_start;
        }
        self.mirror = Some(next);
    }

    /// The largest epoch not above `requested`, and its end. `None`: the log does not reach that epoch.
    pub(super) fn epoch_end(&self, log: &Log, requested: LeaderEpoch) -> Option<EpochEnd> {
        let found = log.leader_epoch_end_offset(requested);
        if found != EpochEndOffset::UNKNOWN {
            return Some(EpochEnd { epoch: found.epoch, end: found.end });
        }
        let Role::Leader(leader) = &self.role else { return None };
        // A log that has moved to another directory lacks its leader's epoch, too, until the next append.
        (0..=leader.leader_epoch().0)
            .contains(&requested.0)
            .then(|| mirrored::end_of_later_epoch(requested, log.latest_epoch(), log.log_end()))
    }

    /// The position by which the source's history is compared. The last record may be in tiered storage alone.
    pub(super) fn source_position(&self, log: &Log) -> FetchPosition {
        let local = position(log, false);
        let head = self.head().filter(|head| head.end == local.log_end && local.last_epoch == LeaderEpoch::NONE);
        FetchPosition { last_epoch: head.map_or(local.last_epoch, |head| head.last_epoch), ..local }
    }

    /// The start of the source's log, as far as the records before it are committed here.
    pub(super) fn source_start(&self) -> Option<Offset> {
        Some(self.mirror.as_ref()?.source_start.min(self.log.as_ref()?.high_watermark()))
    }

    /// Deletes the records that the source has deleted. The start of a tiered partition moves by its head instead.
    pub(super) fn follow_source_start(&mut self) {
        let Some(start) = self.source_start().filter(|_| !self.starts_by_head()) else { return };
        // Its only error is that of a log that has ended, which other operations report.
        if let Some(log) = self.log.as_mut().filter(|log| log.log_start() < start)
            && move_start(log, StartEvidence::Deleted(start)).unwrap_or(false)
        {
            self.notify_quietly();
        }
    }

    pub(super) fn mirrored_log(&self, log: &Log) -> Option<MirroredLog<'_>> {
        let decided = self.mirror.as_ref()?.topic.partitions.get(&log.partition().partition);
        let FetchPosition { log_end, last_epoch, .. } = position(log, false);
        let uploaded_end = self.binding_head().map_or(Offset::ZERO, |head| head.end);
        Some(MirroredLog { end: log_end, last_epoch, uploaded_end, decided })
    }

    /// The leader's own log was cut, or starts anew.
    pub(super) fn on_leader_cut(&mut self) {
        let (Role::Leader(leader), Some(log), Some(mirror)) = (&mut self.role, &self.log, &mut self.mirror) else {
            return;
        };
        leader.on_cut(self.config.acknowledged_end(log).max(log.log_start()));
        mirror.source_start = Offset::ZERO;
    }
}
