//! ConsumerGroupHeartbeat: validates the request, finds the member that sent it, and builds the response.

use std::sync::Arc;

use odradek_common::{ErrorCode, TopicId};
use odradek_wire::consumer_group_heartbeat_request::TopicPartitions;
use odradek_wire::consumer_group_heartbeat_response::{Assignment, TopicPartitions as AssignedPartitions};
use odradek_wire::{ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse, Str};

use super::{ConsumerConfig, ConsumerContext, ConsumerGroup, ConsumerMember, MemberDecision};
use crate::group::journal::{Cause, CauseKind};
use crate::group::messages::{GroupClient, GroupKind, GroupRefusal};
use crate::group::records::{
    AWAY_EPOCH, Assigned, ConsumerRecord, CurrentAssignment, LEFT_EPOCH, MemberInfo, Partitions, partitions_of,
    without_epochs,
};

/// The first ConsumerGroupHeartbeat version in which clients generate their own member IDs (KIP-1082).
const OWN_MEMBER_ID: i16 = 1;

pub(in crate::group) fn heartbeat_refused(refusal: GroupRefusal) -> ConsumerGroupHeartbeatResponse {
    ConsumerGroupHeartbeatResponse {
        error_code: refusal.code.code(),
        error_message: Some(refusal.message.into()),
        ..ConsumerGroupHeartbeatResponse::default()
    }
}

/// Validates the fields of a heartbeat that do not depend on the group's state. Every broker does this, even if it is
/// not the group's coordinator.
pub(in crate::group) fn check_heartbeat(
    client: &GroupClient,
    request: &ConsumerGroupHeartbeatRequest,
    config: &ConsumerConfig,
) -> Result<(), GroupRefusal> {
    let invalid = |what: &str| Err(GroupRefusal::new(ErrorCode::InvalidRequest, what));
    let names_member = client.api_version >= OWN_MEMBER_ID || request.member_epoch > 0;
    let member_id = (names_member || request.member_epoch == LEFT_EPOCH).then_some(&request.member_id);
    check_names(member_id, &request.group_id, request.instance_id.as_ref(), request.rack_id.as_ref())?;

    match request.member_epoch {
        0 if request.rebalance_timeout_ms == -1 => {
            return invalid("RebalanceTimeoutMs must be provided in first request.");
        }
        0 if request.topic_partitions.as_ref().is_none_or(|topics| !topics.is_empty()) => {
            return invalid("TopicPartitions must be empty when (re-)joining.");
        }
        0 if request.subscribed_topic_names.is_none() && request.subscribed_topic_regex.is_none() => {
            return invalid("Either SubscribedTopicNames or SubscribedTopicRegex must be non-null when (re-)joining.");
        }
        AWAY_EPOCH if request.instance_id.is_none() => return invalid("InstanceId can't be null."),
        ..AWAY_EPOCH => return invalid("MemberEpoch is invalid."),
        _ => {}
    }

    let is_supported = |name: &str| config.assignors.iter().any(|assignor| assignor.name() == name);
    if let Some(assignor) = request.server_assignor.as_deref().filter(|name| !is_supported(name)) {
        let supported: Vec<&str> = config.assignors.iter().map(|assignor| assignor.name()).collect();
        let message =
            format!("ServerAssignor {assignor} is not supported. Supported assignors: {}.", supported.join(", "));
        return Err(GroupRefusal::new(ErrorCode::UnsupportedAssignor, message));
    }
    Ok(())
}

/// Returns INVALID_REQUEST if any of the given IDs is present but blank.
pub(in crate::group) fn check_names(
    member: Option<&Str>,
    group: &Str,
    instance: Option<&Str>,
    rack: Option<&Str>,
) -> Result<(), GroupRefusal> {
    let names = [("MemberId", member), ("GroupId", Some(group)), ("InstanceId", instance), ("RackId", rack)];
    match names.into_iter().find(|(_, name)| name.is_some_and(|name| name.trim().is_empty())) {
        Some((field, _)) => Err(GroupRefusal::new(ErrorCode::InvalidRequest, format!("{field} can't be empty."))),
        None => Ok(()),
    }
}

/// Returns the partitions that a member reports as owned in its heartbeat.
pub(in crate::group) fn claimed_partitions(topics: &[TopicPartitions]) -> Partitions {
    partitions_of(topics.iter().map(|topic| (topic.topic_id, &*topic.partitions)))
}

/// Builds the heartbeat response. The assignment is included only if the member is joining, sent a full request, or has
/// a different assignment than `before`.
pub(in crate::group) fn heartbeat_response(
    group: &str,
    request: &ConsumerGroupHeartbeatRequest,
    before: &Arc<CurrentAssignment>,
    decision: &MemberDecision,
    context: &ConsumerContext<'_>,
) -> ConsumerGroupHeartbeatResponse {
    let current = &decision.member.current;
    let is_full = request.rebalance_timeout_ms != -1
        && (request.subscribed_topic_names.is_some() || request.subscribed_topic_regex.is_some())
        && request.topic_partitions.is_some();
    let has_changed = before != current && without_epochs(&before.assigned) != without_epochs(&current.assigned);
    let has_assignment = request.member_epoch == 0 || is_full || has_changed;
    ConsumerGroupHeartbeatResponse {
        member_id: Some(Str::from(&*decision.member.id)),
        member_epoch: current.epoch,
        heartbeat_interval_ms: context.settings(group).heartbeat_interval_ms,
        assignment: has_assignment.then(|| wire_assignment(&current.assigned)),
        ..ConsumerGroupHeartbeatResponse::default()
    }
}

fn wire_assignment(assigned: &Assigned) -> Assignment {
    let topics = assigned.iter().map(|(topic_id, partitions)| AssignedPartitions {
        topic_id: *topic_id,
        partitions: partitions.keys().copied().collect(),
        ..AssignedPartitions::default()
    });
    Assignment { topic_partitions: topics.collect(), ..Assignment::default() }
}

/// Returns the member's metadata as updated by a heartbeat, which omits unchanged fields.
pub(in crate::group) fn updated_info(
    known: &MemberInfo,
    client: &GroupClient,
    request: &ConsumerGroupHeartbeatRequest,
) -> MemberInfo {
    let mut info = known.clone();
    client.update(&mut info, request.instance_id.as_ref(), request.rack_id.as_ref(), request.rebalance_timeout_ms);
    info.assignor = request.server_assignor.as_deref().map(Arc::from).or(info.assignor);
    if let Some(names) = &request.subscribed_topic_names {
        info.topics = Arc::new(names.iter().map(|name| Arc::from(name.as_str())).collect());
    }
    if let Some(regex) = &request.subscribed_topic_regex {
        info.regex = regex.as_str().into();
    }
    info.classic = None;
    info
}

/// The member that sent a request, as the group knew it before the request.
pub(in crate::group) struct KnownMember<K = TopicId> {
    pub member: ConsumerMember<K>,
    /// The previous member ID of a static member that rejoins under a new one.
    pub replaced: Option<Arc<str>>,
    /// The records that move the static member to its new id.
    pub replacement: Vec<ConsumerRecord<K>>,
}

impl<K: Ord + Clone> KnownMember<K> {
    pub fn new(member: ConsumerMember<K>) -> Self {
        Self { member, replaced: None, replacement: Vec::new() }
    }

    /// Returns the cause to record in the rebalance history if the member is new, or is a returning static member.
    /// `member` is its state after the request.
    pub fn arrival(&self, group: &ConsumerGroup<K>, member: &ConsumerMember<K>) -> Option<Cause> {
        if self.replacement.is_empty() {
            return group.member(&member.id).is_none().then(|| member.cause(CauseKind::Joined, ""));
        }
        let detail = self.replaced.as_ref().map(|old| format!("was {old}")).unwrap_or_default();
        Some(member.cause(CauseKind::Replaced, &detail))
    }
}

impl<K: Ord + Clone> ConsumerGroup<K> {
    /// Refuses a new member if the group is full. A returning member keeps its place, even if it is a static member
    /// with a new ID.
    pub(in crate::group) fn check_room(
        &self,
        member_id: &str,
        instance_id: Option<&str>,
        size_max: usize,
    ) -> Result<(), GroupRefusal> {
        let is_in =
            self.members.contains_key(member_id) || instance_id.is_some_and(|id| self.static_members.contains_key(id));
        if is_in || self.members.len() < size_max {
            return Ok(());
        }
        let message = format!("The {} group has reached its maximum capacity of {size_max} members.", self.kind.name());
        Err(GroupRefusal::new(ErrorCode::GroupMaxSizeReached, message))
    }

    /// Finds the member that sent a heartbeat, or creates it if it is joining.
    pub(in crate::group) fn find_member(
        &self,
        id: &Arc<str>,
        epoch: i32,
        instance_id: Option<&str>,
        claimed: Option<&Partitions<K>>,
    ) -> Result<KnownMember<K>, GroupRefusal> {
        let joins = epoch == 0;
        let Some(instance_id) = instance_id else {
            let member = match self.members.get(id) {
                Some(member) => member.clone(),
                None if joins => ConsumerMember::new(id.clone()),
                None => self.expect_member(id)?.clone(),
            };
            member.check_epoch(self.kind, epoch, claimed)?;
            return Ok(KnownMember::new(member));
        };

        if joins && self.members.get(id).is_some_and(|known| known.info.instance_id.as_deref() != Some(instance_id)) {
            let message = format!(
                "Member {id} cannot take the instance id {instance_id}, because it is already in the group without \
                 that id. Join with a new member id."
            );
            return Err(GroupRefusal::new(ErrorCode::InvalidRequest, message));
        }

        match self.static_member(instance_id) {
            None if joins => Ok(KnownMember::new(ConsumerMember::new(id.clone()))),
            Some(existing) if joins && (existing.is_classic() || existing.current.epoch == AWAY_EPOCH) => {
                Ok(self.replace(existing, id.clone()))
            }
            Some(existing) if joins && existing.id != *id => {
                let message = format!(
                    "Static member {id} with instance id {instance_id} cannot join the group because the instance id \
                     is owned by {} member.",
                    existing.id
                );
                Err(GroupRefusal::new(ErrorCode::UnreleasedInstanceId, message))
            }
            // This includes a member that joins again under its own ID, after it was fenced or missed a response.
            _ => {
                let member = self.expect_static(instance_id, id)?;
                member.check_epoch(self.kind, epoch, claimed)?;
                Ok(KnownMember::new(member.clone()))
            }
        }
    }

    /// Moves a returning static member, with its metadata and partitions, to its new id. Its member epoch is reset to
    /// 0.
    pub(in crate::group) fn replace(&self, existing: &ConsumerMember<K>, id: Arc<str>) -> KnownMember<K> {
        let current = CurrentAssignment { epoch: 0, previous_epoch: 0, ..(*existing.current).clone() };
        let member = ConsumerMember { id: id.clone(), info: existing.info.clone(), current: Arc::new(current.clone()) };
        let target = self.target.get(&existing.id).cloned().unwrap_or_default();
        let old = &existing.id;
        let replacement = vec![
            ConsumerRecord::Current(old.clone(), None),
            ConsumerRecord::TargetMember(old.clone(), None),
            ConsumerRecord::Member(old.clone(), None),
            ConsumerRecord::Member(id.clone(), Some(member.info.clone())),
            ConsumerRecord::TargetMember(id.clone(), Some(target)),
            ConsumerRecord::Current(id.clone(), Some(current)),
        ];
        let replaced = (*old != id).then(|| old.clone());
        KnownMember { member, replaced, replacement }
    }
}

impl<K: Ord + Clone> ConsumerMember<K> {
    /// Fences a member whose epoch differs from the known one, so that it drops its partitions and rejoins.
    ///
    /// Epoch 0 is accepted, because a joining member owns nothing. The previous epoch is accepted if the member claims
    /// only partitions that are still assigned to it, since it may just have missed the last response.
    fn check_epoch(&self, kind: GroupKind, epoch: i32, claimed: Option<&Partitions<K>>) -> Result<(), GroupRefusal> {
        let own = self.current.epoch;
        if epoch == own || epoch == 0 {
            return Ok(());
        }

        let is_subset = |claimed: &Partitions<K>| {
            claimed.iter().all(|(topic, partitions)| {
                let assigned = self.current.assigned.get(topic);
                partitions.iter().all(|partition| assigned.is_some_and(|has| has.contains_key(partition)))
            })
        };
        if epoch < own && epoch == self.current.previous_epoch && claimed.is_some_and(is_subset) {
            return Ok(());
        }

        let side = if epoch > own { "greater" } else { "smaller" };
        let previous = if kind == GroupKind::Share && epoch < own {
            format!(", and it does not match the previous member epoch ({})", self.current.previous_epoch)
        } else {
            String::new()
        };
        let message = format!(
            "The {} group member has a {side} member epoch ({epoch}) than the one known by the group coordinator \
             ({own}){previous}. The member must abandon all its partitions and rejoin.",
            kind.name()
        );
        Err(GroupRefusal::new(ErrorCode::FencedMemberEpoch, message))
    }
}
