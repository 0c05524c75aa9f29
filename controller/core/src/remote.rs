//! Commits for tiered storage (KIP-405): the cluster's claim on the object store, each partition's *head* (its range of
//! remote offsets and its manifest), and the purging of removed topics.
//!
//! A leader uploads its segments, then a manifest, and then swaps the head. The swap is a compare-and-set on the head's
//! generation, fenced by the broker epoch and the leader epoch. Replicas delete local segments only below a committed
//! head, so the checks here keep a faulty broker from dropping records that exist nowhere else.
//!
//! The same request commits the log starts of other partitions, with the same fencing. Heads and starts change
//! constantly in a large cluster, so committing one scans no topics or partitions, and logs no event.

use odradek_common::api_error::ApiError;
use odradek_common::remote::{RemoteHead, RemoteHeadKind};
use odradek_common::seeded_bugs::{Bug, active};
use odradek_common::{BrokerEpoch, BrokerId, ErrorCode, LeaderEpoch, TopicId, TopicIdPartition, Uuid};
use odradek_metadata::proto::{self, record::Kind};
use odradek_metadata::remote::{claim_record, head_from_proto, head_record};
use odradek_metadata::{CommittedStart, ConfigResource, Configs, Image, PartitionRegistration};

use crate::decider::{Context, Decider, Decision, Draft};
use crate::tiering::{REMOTE_LOG_COPY_DISABLE, REMOTE_STORAGE_ENABLE, is_on};

/// A broker's request to commit log starts, and the changes that it has made in the object store.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct CommitRemote {
    pub broker_id: BrokerId,
    pub broker_epoch: BrokerEpoch,
    /// The random ID with which the broker has claimed the object store for this cluster. Ignored if the cluster
    /// already has one.
    pub claimed_incarnation: Option<Uuid>,
    pub heads: Vec<RemoteHeadChange>,
    pub log_starts: Vec<(TopicIdPartition, CommittedStart)>,
    /// Removed topics whose objects the broker has deleted. Topics with no pending purge are ignored.
    pub purged_topics: Vec<TopicId>,
    /// The metadata offset of the oldest backup in the store. Ignored unless it is higher than the recorded one.
    pub oldest_backup_offset: i64,
    /// The sequence number of a backup that is about to be written. `backup_timestamp_ms` is the time of a completed
    /// one. For both, 0 means no change.
    pub backup_sequence: u32,
    pub backup_timestamp_ms: i64,
}

/// The new remote head (offset range and manifest) of one partition.
#[derive(Clone, Debug, PartialEq)]
pub struct RemoteHeadChange {
    pub partition: TopicIdPartition,
    pub leader_epoch: LeaderEpoch,
    /// The head as the broker sent it, not yet validated.
    pub head: proto::RemoteHead,
}

impl Decider {
    /// Commits a broker's tiered storage changes in one Raft entry, starting with the claim. Each head succeeds or
    /// fails independently. A retry of the current head succeeds even if the leader has changed, because that head is
    /// already committed.
    ///
    /// # Errors
    /// The whole request fails with STALE_BROKER_EPOCH, or
    /// INVALID_REQUEST for a zero claim. Each head, and then each log start, in request order, can fail with:
    /// - UNKNOWN_TOPIC_ID, UNKNOWN_TOPIC_OR_PARTITION or INVALID_REQUEST.
    /// - FENCED_LEADER_EPOCH or INVALID_UPDATE_VERSION if the leader's metadata is stale.
    /// - NOT_CONTROLLER if the leader has newer metadata than this controller.
    pub fn commit_remote(
        &mut self,
        context: &mut Context<'_>,
        request: &CommitRemote,
    ) -> Decision<Result<Vec<Result<(), ErrorCode>>, ApiError>> {
        if let Err(error) = self.check_commit(request) {
            return self.answer(Err(error));
        }

        let mut draft = self.draft(context);
        if let Some(incarnation) = request.claimed_incarnation.filter(|_| draft.image.remote_incarnation().is_none()) {
            draft.push(claim_record(incarnation, false));
        }
        if let Some(news) = backup_news(&self.overlay, request) {
            draft.push(Kind::RemoteBackups(news));
        }

        let broker = request.broker_id;
        let mut results = Vec::from_iter(request.heads.iter().map(|change| swap_head(&mut draft, broker, change)));
        results.extend(request.log_starts.iter().map(|(at, start)| move_start(&mut draft, broker, *at, *start)));
        for id in &request.purged_topics {
            if draft.image.has_remote_purge(*id) {
                draft.push(Kind::RemotePurge(proto::RemotePurgeRecord { topic_id: id.0.to_vec(), is_pending: false }));
            }
        }

        // These records change no leader, so the next tick need not check the leaders on full disks again.
        let is_room_checked = self.room_checked_at == Some(self.overlay.offset());
        let decision = self.decide(draft, Ok(results));
        if is_room_checked {
            self.room_checked_at = Some(decision.offset);
        }
        decision
    }

    fn check_commit(&self, request: &CommitRemote) -> Result<(), ApiError> {
        self.check_broker_epoch(request.broker_id, request.broker_epoch)?;
        if request.claimed_incarnation == Some(Uuid::ZERO) {
            return Err(ApiError::new(ErrorCode::InvalidRequest, "The claimed incarnation must not be zero."));
        }
        Ok(())
    }
}

fn backup_news(image: &Image, request: &CommitRemote) -> Option<proto::RemoteBackupsRecord> {
    let mut news =
        proto::RemoteBackupsRecord { timestamp_ms: request.backup_timestamp_ms.max(0), ..Default::default() };
    if (image.oldest_backup_offset() + 1..=image.offset()).contains(&request.oldest_backup_offset) {
        news.oldest_offset = request.oldest_backup_offset;
    }
    if request.backup_sequence > image.backup_horizon().sequence {
        news.sequence = request.backup_sequence;
    }
    (news != proto::RemoteBackupsRecord::default()).then_some(news)
}

fn swap_head(draft: &mut Draft, broker: BrokerId, change: &RemoteHeadChange) -> Result<(), ErrorCode> {
    let at = change.partition;
    let image = &draft.image;
    let topic = image.topic(at.topic_id).ok_or(ErrorCode::UnknownTopicId)?;
    let partition = topic.partition(at.partition).ok_or(ErrorCode::UnknownTopicOrPartition)?;
    let mut head = head_from_proto(&change.head).map_err(|_| ErrorCode::InvalidRequest)?;
    let current = partition.remote.as_deref();
    if current == Some(&head) {
        return Ok(());
    }

    let generation = current.map_or(0, |current| current.generation).checked_add(1);
    let generation = generation.ok_or(ErrorCode::InvalidUpdateVersion)?;
    if !active(Bug::UnfencedRemoteCommit) {
        check_leader(partition, broker, change.leader_epoch)?;
        if head.generation != generation {
            return Err(ErrorCode::InvalidUpdateVersion);
        }
    }

    let configs = image.resource_configs(&ConfigResource::topic(topic.name.clone())).map(|configs| &**configs);
    if !has_own_manifest(image, current, &head, change.leader_epoch) || !is_allowed_range(configs, current, &head) {
        return Err(ErrorCode::InvalidRequest);
    }
    head.generation = generation;
    draft.push(head_record(at.topic_id, at.partition, &head));
    Ok(())
}

/// Commits a leader's log start. A repeated or late request succeeds, and changes nothing.
fn move_start(
    draft: &mut Draft,
    broker: BrokerId,
    at: TopicIdPartition,
    start: CommittedStart,
) -> Result<(), ErrorCode> {
    let topic = draft.image.topic(at.topic_id).ok_or(ErrorCode::UnknownTopicId)?;
    let partition = topic.partition(at.partition).ok_or(ErrorCode::UnknownTopicOrPartition)?;
    check_leader(partition, broker, start.leader_epoch)?;
    if start.offset.0 < 0 {
        return Err(ErrorCode::InvalidRequest);
    }

    if partition.log_start < Some(start) {
        draft.push(Kind::PartitionChange(proto::PartitionChangeRecord {
            topic_id: at.topic_id.0.to_vec(),
            partition: at.partition.0,
            log_start: Some(start.into()),
            ..Default::default()
        }));
    }
    Ok(())
}

fn check_leader(partition: &PartitionRegistration, broker: BrokerId, epoch: LeaderEpoch) -> Result<(), ErrorCode> {
    if epoch > partition.leader_epoch {
        return Err(ErrorCode::NotController);
    }
    if epoch < partition.leader_epoch {
        return Err(ErrorCode::FencedLeaderEpoch);
    }
    if broker == partition.leader { Ok(()) } else { Err(ErrorCode::InvalidRequest) }
}

/// Returns true if the cluster has claimed the object store, and any new manifest in `head` was written for this
/// generation and leader epoch. Garbage collection may delete the objects of earlier attempts.
fn has_own_manifest(image: &Image, current: Option<&RemoteHead>, head: &RemoteHead, epoch: LeaderEpoch) -> bool {
    let Some(incarnation) = image.remote_incarnation() else { return false };
    let new = head.manifest.filter(|id| current.and_then(|current| current.manifest) != Some(*id));
    new.is_none_or(|id| id.incarnation == incarnation && id.generation == head.generation && id.leader_epoch == epoch)
}

/// Returns true if the topic's configs allow its remote offset range to change from `current` to `head`.
fn is_allowed_range(configs: Option<&Configs>, current: Option<&RemoteHead>, head: &RemoteHead) -> bool {
    let is_enabled = is_on(configs, REMOTE_STORAGE_ENABLE);
    let may_upload = is_enabled && !is_on(configs, REMOTE_LOG_COPY_DISABLE);
    match (current.map(|current| current.kind), head.kind) {
        (_, RemoteHeadKind::Refill) => return false,
        // The replicas have finished downloading a restored backup.
        (Some(RemoteHeadKind::Refill), _) => {
            let copied = |current: &RemoteHead| (current.start, current.end, current.manifest);
            return head.kind == RemoteHeadKind::Backup && current.map(copied) == Some(copied(head));
        }
        // A backup's range may change freely, because no replica deletes local data on the strength of it.
        (Some(RemoteHeadKind::Backup), RemoteHeadKind::Backup) => return true,
        (Some(RemoteHeadKind::Backup), RemoteHeadKind::Tier) => return head.is_empty(),
        (_, RemoteHeadKind::Backup) => {
            return !is_enabled && head.is_empty() && current.is_none_or(RemoteHead::is_empty);
        }
        (_, RemoteHeadKind::Tier) => {}
    }

    match current {
        None if head.is_empty() => is_enabled,
        None => may_upload,
        Some(current) if head.start < current.start => false,
        // Local disks may have only the records from the current end on, so the end may go back only when tiering is
        // turned off.
        Some(current) if head.end < current.end => head.is_empty() && !is_enabled,
        Some(current) if head.end > current.end => head.is_empty() || may_upload,
        Some(_) => true,
    }
}
