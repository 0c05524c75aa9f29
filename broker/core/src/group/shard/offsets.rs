//! Commit, fetch, delete and expire offsets (KIP-211, 447, 496).

use std::collections::BTreeSet;
use std::sync::Arc;

use odradek_common::{ErrorCode, TopicId};
use odradek_metadata::Image;
use odradek_metadata::mirrors::MirrorId;
use odradek_wire::offset_commit_request::OffsetCommitRequestPartition;
use odradek_wire::offset_commit_response::{OffsetCommitResponsePartition, OffsetCommitResponseTopic};
use odradek_wire::offset_delete_response::{OffsetDeleteResponsePartition, OffsetDeleteResponseTopic};
use odradek_wire::offset_fetch_request::OffsetFetchRequestGroup;
use odradek_wire::offset_fetch_response::OffsetFetchResponseGroup;
use odradek_wire::{OffsetCommitRequest, OffsetCommitResponse, OffsetDeleteRequest, OffsetDeleteResponse};

use super::GroupShard;
use crate::coordinator::{CoordinatorEvent, InTransaction, Ticket};
use crate::group::classic::{ClassicGroup, ClassicState};
use crate::group::commit_api::CommitApi;
use crate::group::consumer::ConsumerGroup;
use crate::group::messages::{GroupClient, GroupResponse};
use crate::group::offsets::{OffsetView, ParkedOffset};
use crate::group::records::{CommittedOffset, FirstDue, GroupRecord, OffsetKey};
use crate::group::turn::GroupTurn;

/// The topics that have committed offsets although a metadata image recorded them as deleted.
#[derive(Clone, Debug)]
pub(super) struct RemovedTopics {
    /// The metadata offset of the image in which the deletions were seen.
    pub version: i64,
    pub ids: BTreeSet<TopicId>,
}

impl GroupShard {
    // ---- commit ----

    pub(super) fn check_commit(&self, request: &OffsetCommitRequest, api: CommitApi) -> Result<(), ErrorCode> {
        let id = request.group_id.as_str();
        let partitions = request.topics.iter().flat_map(|topic| {
            let kept = topic.partitions.iter().filter(|partition| !self.check_metadata(partition).is_error());
            kept.map(move |partition| (topic, partition.partition_index))
        });

        if let Some(group) = self.consumers.get(id) {
            return group.check_commit(request, partitions.map(|(topic, index)| (Some(topic.topic_id), index)), api);
        }
        if let Some(group) = self.streams.get(id) {
            let tasks = partitions.map(|(topic, index)| (group.tasks_reading(&topic.name), index));
            return group.members.check_commit(request, tasks, api);
        }

        let generation = request.generation_id_or_member_epoch;
        match self.groups.get(id) {
            Some(group) => {
                let instance_id = request.group_instance_id.as_deref();
                group.check_commit(&request.member_id, instance_id, generation, api.is_transactional())
            }
            None if self.shares.contains_key(id) => Err(ErrorCode::GroupIdNotFound),
            // A client without a generation assigns its partitions manually, and uses the group only to store offsets.
            None if generation < 0 => Ok(()),
            None => Err(api.group_not_found()),
        }
    }

    pub(super) fn commit(
        &mut self,
        ticket: Ticket,
        client: &GroupClient,
        request: &OffsetCommitRequest,
        turn: &mut GroupTurn<'_>,
    ) {
        if let Err(error) = self.check_commit(request, CommitApi::OffsetCommit { version: client.api_version }) {
            return turn.refuse(ticket, error);
        }
        self.now_ms = turn.wall().0;
        if let Some((group, _)) = self.open(&request.group_id)
            && matches!(group.state(), ClassicState::Stable | ClassicState::PreparingRebalance)
        {
            group.start_session(&request.member_id, turn);
        }
        let response = self.record_offsets(request, None, turn);
        turn.reply(ticket, GroupResponse::Commit(response));
    }

    /// Handles TxnOffsetCommit. The offsets take effect when their transaction commits (KIP-98, KIP-447).
    pub(super) fn commit_in_transaction(
        &mut self,
        ticket: Ticket,
        transaction: InTransaction,
        request: &OffsetCommitRequest,
        api_version: i16,
        turn: &mut GroupTurn<'_>,
    ) {
        if let Err(error) = self.check_commit(request, CommitApi::TxnOffsetCommit { version: api_version }) {
            return turn.refuse(ticket, error);
        }
        self.now_ms = turn.wall().0;
        let response = self.record_offsets(request, None, turn);
        turn.transactional(transaction);
        turn.reply(ticket, GroupResponse::Commit(response));
    }

    /// Writes the offsets of a commit request and builds its response. Offsets with too much metadata are rejected. If
    /// `mirror` is set, offsets that it may not overwrite are rejected, and unchanged ones are skipped until they are
    /// due for renewal.
    pub(super) fn record_offsets(
        &self,
        request: &OffsetCommitRequest,
        mirror: Option<MirrorId>,
        turn: &mut GroupTurn<'_>,
    ) -> OffsetCommitResponse {
        let group: Arc<str> = request.group_id.as_str().into();
        let expire_timestamp = match request.retention_time_ms {
            -1 => -1,
            retention => self.now_ms.saturating_add(retention),
        };

        let mut topics = Vec::with_capacity(request.topics.len());
        let mut offsets = Vec::new();
        for topic in &request.topics {
            let name: Arc<str> = topic.name.as_str().into();
            let mut partitions = Vec::with_capacity(topic.partitions.len());
            for partition in &topic.partitions {
                let key = OffsetKey { group: group.clone(), topic: name.clone(), partition: partition.partition_index };
                let metadata = partition.committed_metadata.as_deref().filter(|metadata| !metadata.is_empty());
                let offset = CommittedOffset {
                    offset: partition.committed_offset,
                    leader_epoch: partition.committed_leader_epoch,
                    metadata: metadata.map(Arc::from).unwrap_or_default(),
                    commit_timestamp: self.now_ms,
                    expire_timestamp,
                    topic_id: topic.topic_id,
                    copied_from: None,
                    is_mirrored: mirror.is_some(),
                    first_due: None,
                };

                let needs_record = match self.check_metadata(partition) {
                    ErrorCode::None => mirror.map_or(Ok(true), |mirror| self.check_copy(mirror, &key, &offset)),
                    error => Err(error),
                };
                partitions.push(OffsetCommitResponsePartition {
                    partition_index: partition.partition_index,
                    error_code: needs_record.err().unwrap_or(ErrorCode::None).code(),
                    ..OffsetCommitResponsePartition::default()
                });
                if needs_record == Ok(true) {
                    offsets.push((key, offset));
                }
            }
            topics.push(OffsetCommitResponseTopic {
                name: topic.name.clone(),
                topic_id: topic.topic_id,
                partitions,
                ..OffsetCommitResponseTopic::default()
            });
        }

        self.park_offsets(offsets.iter().map(|(key, offset)| (key, offset.topic_id)), turn);
        for (key, offset) in offsets {
            turn.record(GroupRecord::Offset(key, Some(offset)));
            turn.count(CoordinatorEvent::OffsetCommitted);
        }
        OffsetCommitResponse { topics, ..OffsetCommitResponse::default() }
    }

    /// Rewrites a committed offset with its `first_due`, the first offset that may hold a record for the consumer.
    /// Nothing is written if an open transaction or another key has a competing offset, because the rewritten record
    /// would override it.
    pub(super) fn note_first_due(&self, ticket: Ticket, due: FirstDue, turn: &mut GroupTurn<'_>) {
        if let Some(stored) = self.offsets.uncontested(&due.of, due.topic_id)
            && stored.offset == due.committed
            && stored.first_due < Some(due.first_due)
            // The record version that has an expiry time has no tagged fields.
            && stored.expire_timestamp < 0
        {
            let offset = CommittedOffset { first_due: Some(due.first_due), ..stored };
            turn.record(GroupRecord::Offset(due.of, Some(offset)));
        }
        turn.reply(ticket, GroupResponse::Done);
    }

    /// Preserves the offsets that other topics of the same name have under `keys`, by copying them to keys derived from
    /// their topic IDs. Call this before adding any other record to the turn.
    fn park_offsets<'a>(&self, keys: impl Iterator<Item = (&'a OffsetKey, TopicId)>, turn: &mut GroupTurn<'_>) {
        Self::write_parked(keys.flat_map(|(key, id)| self.offsets.to_park(key, Some(id))).collect(), turn);
    }

    fn write_parked(mut parked: Vec<ParkedOffset>, turn: &mut GroupTurn<'_>) {
        // For each key, a later commit must be written as a later record.
        parked.sort_by_key(|parked| (parked.transaction.is_some(), parked.offset.copied_from));
        for section in parked.chunk_by(|one, next| one.transaction == next.transaction) {
            for ParkedOffset { key, offset, transaction } in section {
                turn.record(GroupRecord::Offset(key.clone(), Some(offset.clone())));
                if let Some(transaction) = transaction {
                    turn.transactional(*transaction);
                }
            }
            turn.divisible();
            turn.seal();
        }
    }

    fn check_metadata(&self, partition: &OffsetCommitRequestPartition) -> ErrorCode {
        let metadata = partition.committed_metadata.as_deref().unwrap_or_default();
        let max = self.config.metadata_max;
        if metadata.len() > max && metadata.encode_utf16().count() > max {
            ErrorCode::OffsetMetadataTooLarge
        } else {
            ErrorCode::None
        }
    }

    // ---- fetch ----

    pub(super) fn fetch_offsets(
        &self,
        request: &OffsetFetchRequestGroup,
        view: OffsetView,
    ) -> OffsetFetchResponseGroup {
        let id = request.group_id.as_str();
        let member = request.member_id.as_deref();
        let checked = (self.consumers.get(id).map(|group| group.check_fetch(member, request.member_epoch)))
            .or_else(|| Some(self.streams.get(id)?.members.check_fetch(member, request.member_epoch)));
        if let Some(Err(error)) = checked {
            let group_id = request.group_id.clone();
            return OffsetFetchResponseGroup { group_id, error_code: error.code(), ..Default::default() };
        }
        self.offsets.fetch(self.kind_of(id).is_some(), request, view)
    }

    // ---- delete ----

    fn check_delete(&self, group: &str) -> Result<(), ErrorCode> {
        if self.consumers.contains_key(group) || self.streams.contains_key(group) {
            return Ok(());
        }
        let group = self.groups.get(group).ok_or(ErrorCode::GroupIdNotFound)?;
        match group.state() {
            ClassicState::Dead => Err(ErrorCode::GroupIdNotFound),
            ClassicState::Empty => Ok(()),
            _ if group.is_consumer_group() => Ok(()),
            // The subscribed topics are only known for groups of consumers.
            _ => Err(ErrorCode::NonEmptyGroup),
        }
    }

    pub(super) fn delete_offsets(
        &mut self,
        ticket: Ticket,
        image: &Image,
        request: &OffsetDeleteRequest,
        turn: &mut GroupTurn<'_>,
    ) {
        if let Err(error) = self.check_delete(&request.group_id) {
            return turn.refuse(ticket, error);
        }

        let group: Arc<str> = request.group_id.as_str().into();
        let mut topics = Vec::with_capacity(request.topics.len());
        let mut deleted = Vec::new();
        for topic in &request.topics {
            let name: Arc<str> = topic.name.as_str().into();
            let topic_id = image.topic_id(&name).unwrap_or_default();
            let error =
                if self.is_subscribed(&group, &name) { ErrorCode::GroupSubscribedToTopic } else { ErrorCode::None };
            let mut partitions = Vec::with_capacity(topic.partitions.len());
            for partition in &topic.partitions {
                partitions.push(OffsetDeleteResponsePartition {
                    partition_index: partition.partition_index,
                    error_code: error.code(),
                });
                let key = OffsetKey { group: group.clone(), topic: name.clone(), partition: partition.partition_index };
                if !error.is_error() {
                    deleted.extend(self.offsets.keys_in(&key, topic_id).into_iter().map(|key| (key, topic_id)));
                }
            }
            topics.push(OffsetDeleteResponseTopic { name: topic.name.clone(), partitions });
        }

        self.park_offsets(deleted.iter().map(|(key, topic_id)| (key, *topic_id)), turn);
        deleted.into_iter().for_each(|(key, _)| delete_offset(key, turn));
        let response = OffsetDeleteResponse { topics, ..OffsetDeleteResponse::default() };
        turn.reply(ticket, GroupResponse::DeleteOffsets(response));
    }

    pub(super) fn is_subscribed(&self, group: &Arc<str>, topic: &str) -> bool {
        self.groups.get(group).is_some_and(|group| group.is_subscribed(topic))
            || self.consumers.get(group).is_some_and(|group| group.is_subscribed(topic))
            || self.streams.get(group).is_some_and(|group| group.is_subscribed(topic))
    }

    /// Writes tombstones for all offsets of a group, those in open transactions included.
    pub(super) fn remove_offsets(&self, group: &Arc<str>, turn: &mut GroupTurn<'_>) {
        for key in self.offsets.keys_of_group(group) {
            delete_offset(key, turn);
        }
    }

    /// Writes tombstones for the offsets of deleted topics. As in Kafka 4.4 and later, offsets are matched by topic ID.
    /// Those stored without a topic ID are matched by name.
    pub(super) fn topics_deleted(&mut self, ticket: Ticket, topics: &[(TopicId, Arc<str>)], turn: &mut GroupTurn<'_>) {
        self.park_offsets_without_id(topics, turn);
        turn.divisible();
        let ids: BTreeSet<TopicId> = topics.iter().map(|(id, _)| *id).collect();
        let names: BTreeSet<&str> = topics.iter().map(|(_, name)| &**name).collect();
        let is_gone = |key: &OffsetKey, offset: &CommittedOffset| {
            if offset.topic_id.is_zero() { names.contains(&*key.topic) } else { ids.contains(&offset.topic_id) }
        };
        if topics.iter().any(|(id, name)| self.offsets.may_have_topic(*id, name)) {
            self.offsets.all_gone(is_gone).into_iter().for_each(|key| delete_offset(key, turn));
        }
        self.forget_share_topics(|id| ids.contains(&id), turn);
        turn.reply(ticket, GroupResponse::Done);
    }

    /// Preserves offsets that were stored without a topic ID if their deleted topic can be restored, by copying them to
    /// keys derived from its ID.
    fn park_offsets_without_id(&self, topics: &[(TopicId, Arc<str>)], turn: &mut GroupTurn<'_>) {
        let image = self.topics.image();
        let without_id = topics.iter().filter(|(id, name)| id.is_zero() && self.offsets.may_have_topic(*id, name));
        let names = BTreeSet::from_iter(without_id.map(|(_, name)| name));
        if names.is_empty() {
            return;
        }
        let mut kept = Vec::from_iter(image.kept_topics().filter(|kept| names.contains(&kept.topic.name)));
        kept.sort_by_key(|kept| kept.deleted_offset);
        let latest = kept.iter().map(|kept| (&*kept.topic.name, kept.topic.id)).collect();
        Self::write_parked(self.offsets.to_park_by_name(&latest), turn);
    }

    /// Moves the offsets of deleted but restorable topics to keys derived from their topic IDs, and writes tombstones
    /// for the original keys. Otherwise, monitoring tools that read the log would attribute them to the next topic of
    /// that name. Returns true if any were moved.
    pub(super) fn hide_offsets_of_kept_topics(&mut self, turn: &mut GroupTurn<'_>) -> bool {
        let image = self.topics.image();
        let has_offsets = image.kept_topics().any(|kept| self.offsets.may_have_topic(kept.topic.id, &kept.topic.name));
        if !has_offsets {
            return false;
        }
        let keys = self.offsets.all_gone(|key, offset| !key.is_parked() && image.kept_topic(offset.topic_id).is_some());
        Self::write_parked(keys.iter().flat_map(|key| self.offsets.to_park(key, None)).collect(), turn);
        turn.divisible();
        keys.iter().for_each(|key| delete_offset(key.clone(), turn));
        !keys.is_empty()
    }

    /// Writes tombstones for offsets that were missed when their topic was deleted, because no coordinator was loaded
    /// or a transaction was open. The deletion must be seen in two different metadata images, because a topic may come
    /// back with the same ID, and a commit may be newer than this shard's image.
    ///
    /// Offsets of a topic that is merely absent from the metadata stay until they expire. So do offsets without a topic
    /// ID, and those whose topic's deletion the metadata no longer records.
    fn remove_offsets_of_removed_topics(&mut self, turn: &mut GroupTurn<'_>) {
        let version = self.topics.version();
        if version <= self.removed_topics.version {
            return;
        }
        let is_removed = |id: &TopicId| self.topics.image().is_removed_topic(*id);
        let is_gone = |_: &OffsetKey, offset: &CommittedOffset| {
            self.removed_topics.ids.contains(&offset.topic_id) && is_removed(&offset.topic_id)
        };
        if !self.removed_topics.ids.is_empty() {
            self.offsets.all_gone(is_gone).into_iter().for_each(|key| delete_offset(key, turn));
        }
        self.removed_topics = RemovedTopics { version, ids: self.offsets.topic_ids().filter(is_removed).collect() };
    }

    // ---- expiry ----

    /// Returns a predicate for the offsets of a group that have outlived their retention.
    fn retention_rule(&self, id: &str, now_ms: i64) -> impl Fn(&CommittedOffset) -> bool {
        let retention_ms = self.retention_ms;
        let classic = self.groups.get(id);
        let consumer = self.consumers.get(id);
        let streams = self.streams.get(id);
        move |offset| match classic {
            Some(group) => is_expired_in_classic(group, offset, now_ms, retention_ms),
            None => {
                let since = (consumer.map(|group| group.unread_since(offset.commit_timestamp)))
                    .or_else(|| Some(streams?.members.unread_since(offset.commit_timestamp)));
                offset.is_expired(since.unwrap_or(offset.commit_timestamp), now_ms, retention_ms)
            }
        }
    }

    /// Returns true if the group subscribes to the topic of an offset, under the topic's current name.
    fn is_read(&self, key: &OffsetKey, offset: &CommittedOffset) -> bool {
        let topic = self.topics.image().existing_or_kept_topic(offset.topic_id);
        self.is_subscribed(&key.group, topic.map_or(&key.topic, |topic| &topic.name))
    }

    /// Writes tombstones for expired offsets, and for groups that are left without members and offsets. Share groups
    /// follow the rule of [`Self::expire_share_groups`].
    pub(super) fn expire(&mut self, turn: &mut GroupTurn<'_>) {
        // If offsets were just moved, stop here. Their copies have not been replayed yet, so their groups could appear
        // to have none.
        if self.hide_offsets_of_kept_topics(turn) {
            return;
        }

        turn.divisible();
        self.remove_offsets_of_removed_topics(turn);
        self.offsets.forget_unused_names();

        let now_ms = turn.wall().0;
        let mut expired = 0;
        let mut groups = self.expire_share_groups(turn);
        for id in self.groups.keys().chain(self.consumers.keys()).chain(self.streams.keys()) {
            let mut is_all = true;
            let has_outlived_retention = self.retention_rule(id, now_ms);
            for (key, offset) in self.offsets.of_group(id) {
                let is_expired = has_outlived_retention(&offset) && !self.is_read(&key, &offset);
                if !(is_expired || self.offsets.is_outdated(&key, &offset)) || self.offsets.is_pending(&key) {
                    is_all = false;
                    continue;
                }
                if is_expired {
                    expired += 1;
                    turn.count(CoordinatorEvent::OffsetExpired);
                }
                turn.record(GroupRecord::Offset(key, None));
            }

            let is_unused = self.groups.get(id).is_some_and(ClassicGroup::is_unused)
                || self.consumers.get(id).is_some_and(ConsumerGroup::is_empty)
                || self.streams.get(id).is_some_and(|group| group.members.is_empty());
            if is_all && is_unused && !self.offsets.has_pending(id) {
                groups += 1;
                self.remove_group(id, turn);
            }
        }

        if expired + groups > 0 {
            turn.note(format!("{expired} offsets and {groups} groups have outlived their retention"));
        }
    }
}

fn delete_offset(key: OffsetKey, turn: &mut GroupTurn<'_>) {
    turn.record(GroupRecord::Offset(key, None));
    turn.count(CoordinatorEvent::OffsetDeleted);
}

/// Returns true if a classic group's offset has outlived its retention (KIP-211). Retention counts from when the group
/// became empty, or from the commit in a group that only stores offsets and in a stable group of consumers. The caller
/// must keep the offsets of subscribed topics.
fn is_expired_in_classic(group: &ClassicGroup, offset: &CommittedOffset, now_ms: i64, retention_ms: i64) -> bool {
    let since = match (&group.protocol_type, group.state()) {
        (None, _) => offset.commit_timestamp,
        (Some(_), ClassicState::Empty) if group.state_timestamp >= 0 => group.state_timestamp,
        (Some(_), ClassicState::Empty) => offset.commit_timestamp,
        (Some(_), ClassicState::Stable) if group.is_consumer_group() && group.subscribed.is_some() => {
            offset.commit_timestamp
        }
        _ => return false,
    };
    offset.is_expired(since, now_ms, retention_ms)
}
