//! The requests and timers of share groups.

use std::sync::Arc;
use std::time::Duration;

use odradek_common::{ErrorCode, TopicId, TopicIdPartition};
use odradek_wire::{ShareGroupHeartbeatRequest, ShareGroupHeartbeatResponse};

use super::GroupShard;
use crate::coordinator::{CoordinatorEvent, TIMER_RETRY_AFTER};
use crate::group::journal::CauseKind;
use crate::group::messages::{GroupClient, GroupKind, GroupRefusal, GroupResponse, ShareRequest, ShareStateDue};
use crate::group::records::{ConsumerRecord, GroupRecord, LEFT_EPOCH, ShareRecord, ShareTopics};
use crate::group::share::{ShareGroup, ShareHeartbeat};
use crate::group::turn::{GroupTimer, GroupTurn, millis};

impl GroupShard {
    pub(super) fn share_request(
        &mut self,
        id: &Arc<str>,
        request: ShareRequest,
        turn: &mut GroupTurn<'_>,
    ) -> Result<GroupResponse, GroupRefusal> {
        Ok(match request {
            ShareRequest::Heartbeat(_, request) if request.member_epoch == LEFT_EPOCH => {
                let member = self.expect_share_group(id)?.members.expect_member(&request.member_id)?.id.clone();
                self.remove_members(
                    id,
                    &[member],
                    (CauseKind::of_departure(&request.unknown_tagged_fields), "has left"),
                    turn,
                );
                GroupResponse::ShareHeartbeat(ShareGroupHeartbeatResponse {
                    member_id: Some(request.member_id.detached()),
                    member_epoch: LEFT_EPOCH,
                    ..ShareGroupHeartbeatResponse::default()
                })
            }
            ShareRequest::Heartbeat(client, request) => {
                GroupResponse::ShareHeartbeat(self.share_heartbeat(id, &client, &request, turn)?)
            }
            ShareRequest::Describe => GroupResponse::ShareDescribe(self.expect_share_group(id)?.describe(&self.topics)),
            ShareRequest::AlterOffsets(partitions) => self.begin_alter(id, &partitions, turn)?,
            ShareRequest::AlterMirrored(mirror, partitions) => {
                self.check_share_copy(id, mirror, &partitions)?;
                self.begin_alter(id, &partitions, turn)?
            }
            ShareRequest::DeleteOffsets(topics) => {
                let group = expect_empty(self.expect_share_group(id)?)?;
                let had_state = change_topics(group, turn, |own| topics.iter().map(|id| own.delete(*id)).collect());
                GroupResponse::ShareDeleting(had_state)
            }
            ShareRequest::Work => {
                GroupResponse::ShareWork(self.shares.get(id).map(|group| group.work(&self.topics)).unwrap_or_default())
            }
            ShareRequest::Completed(done) => {
                if let Some(group) = self.shares.get_mut(id) {
                    group.is_verified |= done.verifies;
                    change_topics(group, turn, |next| group.complete(next, &done, &self.topics));
                }
                GroupResponse::Done
            }
        })
    }

    fn expect_share_group(&self, id: &str) -> Result<&ShareGroup, GroupRefusal> {
        self.shares.get(id).ok_or_else(|| self.not_found(id, GroupKind::Share))
    }

    fn share_heartbeat(
        &mut self,
        id: &Arc<str>,
        client: &GroupClient,
        request: &ShareGroupHeartbeatRequest,
        turn: &mut GroupTurn<'_>,
    ) -> Result<ShareGroupHeartbeatResponse, GroupRefusal> {
        let group = match self.kind_of(id) {
            Some(_) => self.expect_share_group(id)?,
            None if request.member_epoch == 0 => &ShareGroup::new(id.clone()),
            None => return Err(GroupRefusal::new(ErrorCode::GroupIdNotFound, format!("Share group {id} not found."))),
        };

        group.members.check_room(&request.member_id, None, self.config.share_size_max)?;
        let settings = &self.config.share(id, &self.topics);
        let decision = ShareHeartbeat { group, client, request, settings, topics: &self.topics }.decide(turn)?;

        let session = GroupTimer::Session { group: id.clone(), member: request.member_id.as_str().into() };
        turn.schedule(session, millis(settings.session_timeout_ms));
        if decision.is_waiting || !group.is_verified {
            turn.schedule(GroupTimer::ShareState(id.clone()), Duration::ZERO);
        }
        if let Some(group) = self.shares.get_mut(id) {
            group.waiting_since = decision.is_waiting.then(|| group.waiting_since.unwrap_or(turn.now.instant));
            group.checked_version = decision.is_settled().then(|| self.topics.version());
        }

        decision.causes.into_iter().for_each(|cause| self.journals.because(cause));
        if let Some(epoch) = decision.rehashed {
            turn.record(GroupRecord::Share(id.clone(), ShareRecord::Members(ConsumerRecord::Group(Some(epoch)))));
        }
        write(id, decision.records, turn);
        Ok(decision.response)
    }

    /// Prepares for the caller to overwrite the share-partition state of `partitions`: those without state are marked
    /// as initializing, which creates the group if it does not exist.
    fn begin_alter(
        &self,
        id: &Arc<str>,
        partitions: &[TopicIdPartition],
        turn: &mut GroupTurn<'_>,
    ) -> Result<GroupResponse, GroupRefusal> {
        let group = match self.kind_of(id) {
            Some(_) => expect_empty(self.expect_share_group(id)?)?,
            None => &ShareGroup::new(id.clone()),
        };
        let mut next = group.topics.clone();
        for partition in partitions {
            if let Some(topic) = self.topics.topic(partition.topic_id)
                && !next.initialize(topic, [partition.partition.0])
            {
                let message = format!("The former offsets in {} are still being deleted. Try again.", topic.name);
                return Err(GroupRefusal::new(ErrorCode::CoordinatorNotAvailable, message));
            }
        }
        change_topics(group, turn, |topics| *topics = next);
        Ok(GroupResponse::ShareAltering { epoch: group.members.epoch() })
    }

    /// Prompts the broker to create or delete the group's share-partition state, and reschedules itself until no such
    /// work is left.
    pub(super) fn on_share_state_due(&mut self, id: Arc<str>, turn: &mut GroupTurn<'_>) {
        if self.shares.get(&id).is_some_and(|group| group.has_work(&self.topics)) {
            self.effects.push(ShareStateDue { group: id.clone() });
            turn.schedule(GroupTimer::ShareState(id), TIMER_RETRY_AFTER);
        }
    }

    pub(super) fn forget_share_topics(&self, is_gone: impl Fn(TopicId) -> bool, turn: &mut GroupTurn<'_>) {
        for group in self.shares.values().filter(|group| group.topics.ids().any(&is_gone)) {
            change_topics(group, turn, |topics| topics.forget(&is_gone));
        }
    }

    /// Removes share groups that have no share-partition state and have been empty for the offset retention period, and
    /// returns their number. As in Kafka, a group with state is kept, because it would otherwise lose its backlog.
    ///
    /// All groups also forget permanently deleted topics, and must have their state verified again.
    pub(super) fn expire_share_groups(&mut self, turn: &mut GroupTurn<'_>) -> usize {
        self.shares.values_mut().for_each(|group| group.is_verified = false);
        self.forget_share_topics(|id| self.topics.image().is_removed_topic(id), turn);
        let limit_ms = turn.wall().0.saturating_sub(self.retention_ms);
        let mut count = 0;
        for (id, group) in &self.shares {
            if group.members.is_empty() && group.topics.is_empty() && group.members.raised_ms <= limit_ms {
                self.remove_group(id, turn);
                count += 1;
            }
        }
        count
    }
}

fn expect_empty(group: &ShareGroup) -> Result<&ShareGroup, GroupRefusal> {
    if group.members.is_empty() {
        Ok(group)
    } else {
        Err(GroupRefusal::new(ErrorCode::NonEmptyGroup, "The group is not empty."))
    }
}

/// Applies `change` to a copy of the group's [`ShareTopics`], and writes a record if they differ. It then also
/// schedules a timer, which takes over any work on share-partition state that the caller does not finish.
pub(super) fn change_topics<T>(
    group: &ShareGroup,
    turn: &mut GroupTurn<'_>,
    change: impl FnOnce(&mut ShareTopics) -> T,
) -> T {
    let id = &group.members.id;
    let mut topics = group.topics.clone();
    let result = change(&mut topics);
    if topics != group.topics {
        write(id, [ShareRecord::Topics(Some(topics))], turn);
        turn.schedule(GroupTimer::ShareState(id.clone()), TIMER_RETRY_AFTER);
    }
    result
}

pub(super) fn write(group: &Arc<str>, records: impl IntoIterator<Item = ShareRecord>, turn: &mut GroupTurn<'_>) {
    for record in records {
        if matches!(record, ShareRecord::Members(ConsumerRecord::Group(Some(_)))) {
            turn.count(CoordinatorEvent::ShareRebalance);
        }
        turn.record(GroupRecord::Share(group.clone(), record));
    }
}
