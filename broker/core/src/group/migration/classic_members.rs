//! Members that use the classic protocol within a consumer group. JoinGroup moves such a member one step towards its
//! target, as a heartbeat does for other members. SyncGroup returns its assignment, and Heartbeat signals when it must
//! rejoin.

use std::sync::Arc;

use bytes::Bytes;
use odradek_common::{ErrorCode, Uuid};
use odradek_wire::{
    ConsumerProtocolSubscription, HeartbeatRequest, JoinGroupRequest, JoinGroupResponse, Str, SyncGroupRequest,
};

use super::{classic_assignment, may_downgrade, owned_partitions, subscribed_by_name, subscription};
use crate::group::classic::{CONSUMER, KNOWN_MEMBER_ID, protocols};
use crate::group::config::GroupConfig;
use crate::group::consumer::{
    ConsumerContext, ConsumerGroup, ConsumerMember, KnownMember, MemberChange, MemberDecision, MemberUpdate,
    MigrationPolicy,
};
use crate::group::messages::GroupClient;
use crate::group::records::{ClassicInfo, MemberInfo, MemberState};
use crate::group::topics::GroupTopics;
use crate::group::turn::{GroupTimer, GroupTurn, millis};

/// The result of a classic JoinGroup to a consumer group.
pub(in crate::group) struct ClassicJoin {
    pub decision: MemberDecision,
    pub response: JoinGroupResponse,
    /// True if this static member replaces an earlier one and [`may_downgrade`] holds afterwards. The group is then
    /// converted to a classic group, and the records in `decision` are not written.
    pub is_downgrade: bool,
}

/// Handles a classic JoinGroup to a consumer group. An error includes the member ID for the response, which is empty
/// except for MEMBER_ID_REQUIRED, as in Kafka.
pub(in crate::group) fn join(
    group: &ConsumerGroup,
    context: &ConsumerContext<'_>,
    config: &GroupConfig,
    client: &GroupClient,
    request: &JoinGroupRequest,
    turn: &mut GroupTurn<'_>,
) -> Result<ClassicJoin, (ErrorCode, Arc<str>)> {
    let is_unknown = request.member_id.is_empty();
    let member_id: Arc<str> = if is_unknown {
        Uuid::from_random(turn.rng.bytes16()).to_string().into()
    } else {
        request.member_id.as_str().into()
    };
    let refused = |error: ErrorCode| (error, Arc::from(""));

    if context.config.migration == MigrationPolicy::Disabled {
        return Err(refused(ErrorCode::InconsistentGroupProtocol));
    }
    let instance_id = request.group_instance_id.as_deref();
    group.check_room(&member_id, instance_id, context.config.size_max).map_err(|refusal| refused(refusal.code))?;
    let offered = request.protocols.iter().map(|offer| offer.name.as_str());
    if request.protocol_type != CONSUMER || !group.supports_any(offered) {
        return Err(refused(ErrorCode::InconsistentGroupProtocol));
    }
    if is_unknown && instance_id.is_none() && client.api_version >= KNOWN_MEMBER_ID {
        return Err((ErrorCode::MemberIdRequired, member_id));
    }

    let known = find_member(group, &member_id, request).map_err(refused)?;
    // As in Kafka, a request that only obtains the member id needs no valid subscription.
    let subscription = read_subscription(request).ok_or_else(|| refused(ErrorCode::InconsistentGroupProtocol))?;
    let info = updated_info(&known.member.info, client, request, &subscription);
    let is_downgrade = known.replaced.as_ref().is_some_and(|gone| {
        let member = ConsumerMember { info: info.clone(), ..known.member.clone() };
        let change = MemberChange { updated: Some(&member), gone: std::slice::from_ref(gone) };
        may_downgrade(group, change, config)
    });

    let update = MemberUpdate {
        group,
        known,
        info,
        claimed: Some(owned_partitions(&subscription, context.topics)),
        joins: true,
        may_assign: !is_downgrade,
        may_reconcile: true,
    };
    let decision = update.decide(context, turn).map_err(|refusal| refused(refusal.code))?;

    let member = &decision.member;
    let response = JoinGroupResponse {
        member_id: Str::from(&*member.id),
        generation_id: member.current.epoch,
        protocol_type: Some(Str::from_static(CONSUMER)),
        protocol_name: first_protocol(member).map(|(name, _)| Str::from(&**name)),
        ..JoinGroupResponse::default()
    };

    if !is_downgrade {
        let timer = |kind: fn(Arc<str>, Arc<str>) -> GroupTimer| kind(group.id.clone(), member.id.clone());
        turn.cancel(timer(|group, member| GroupTimer::MemberJoin { group, member }));
        let session = timer(|group, member| GroupTimer::Session { group, member });
        turn.schedule(session, millis(request.session_timeout_ms));
        let sync = timer(|group, member| GroupTimer::MemberSync { group, member });
        turn.schedule(sync, millis(request.rebalance_timeout_ms));
    }
    Ok(ClassicJoin { decision, response, is_downgrade })
}

/// Handles a classic member's SyncGroup, and returns its encoded assignment.
pub(in crate::group) fn sync(
    group: &mut ConsumerGroup,
    request: &SyncGroupRequest,
    topics: &GroupTopics,
    turn: &mut GroupTurn<'_>,
) -> Result<Bytes, ErrorCode> {
    let (member, classic) = classic_member(group, &request.member_id, request.group_instance_id.as_deref())?;
    if member.current.epoch != request.generation_id {
        return Err(ErrorCode::IllegalGeneration);
    }
    if request.protocol_type.as_deref().is_some_and(|named| named != CONSUMER) {
        return Err(ErrorCode::InconsistentGroupProtocol);
    }

    if group.target_epoch() > member.current.epoch && member.current.state != MemberState::Unrevoked {
        let member = member.id.clone();
        await_join(group, &member, turn);
        return Err(ErrorCode::RebalanceInProgress);
    }

    // The JoinGroup response may have come from the classic group, which named the protocol that it had selected
    // instead of the member's first (KAFKA-21719).
    let is_offered = |named: &str| classic.protocols.iter().any(|(name, _)| **name == *named);
    if !request.protocol_name.as_deref().is_none_or(is_offered) {
        return Err(ErrorCode::InconsistentGroupProtocol);
    }

    let of = || (group.id.clone(), member.id.clone());
    let (sync, synced) = of();
    let (session, whose) = of();
    turn.cancel(GroupTimer::MemberSync { group: sync, member: synced });
    turn.schedule(GroupTimer::Session { group: session, member: whose }, millis(classic.session_timeout_ms));

    let version = first_protocol(member).and_then(|(_, metadata)| Some(subscription(metadata).ok()?.0));
    let assigned = member.current.assigned.iter();
    let assigned = assigned.map(|(topic, partitions)| (*topic, partitions.keys().copied().collect()));
    Ok(classic_assignment(assigned, version.unwrap_or(0), topics))
}

/// The result of a classic member's Heartbeat in a consumer group.
pub(in crate::group) enum ClassicHeartbeat {
    Answer(ErrorCode),
    /// The group is converted to a classic group, and its members have to rejoin.
    Downgrade,
    /// The group epoch or the target assignment may change. The member learns of that in its next heartbeat.
    Update(Box<MemberDecision>),
}

pub(in crate::group) fn heartbeat(
    group: &mut ConsumerGroup,
    context: &ConsumerContext<'_>,
    config: &GroupConfig,
    request: &HeartbeatRequest,
    turn: &mut GroupTurn<'_>,
) -> ClassicHeartbeat {
    let found = classic_member(group, &request.member_id, request.group_instance_id.as_deref());
    let (member, classic) = match found {
        Ok(found) => found,
        Err(error) => return ClassicHeartbeat::Answer(error),
    };
    if member.current.epoch != request.generation_id {
        return ClassicHeartbeat::Answer(ErrorCode::IllegalGeneration);
    }

    let session = GroupTimer::Session { group: group.id.clone(), member: member.id.clone() };
    turn.schedule(session, millis(classic.session_timeout_ms));
    if may_downgrade(group, MemberChange::default(), config) {
        return ClassicHeartbeat::Downgrade;
    }

    let must_rejoin = member.current.epoch < group.target_epoch()
        || match member.current.state {
            MemberState::Unrevoked => true,
            MemberState::Unreleased => !group.awaits_others(member),
            MemberState::Stable | MemberState::Unknown => false,
        };
    let is_behind = group.needs_topic_check() || group.epoch() > group.target_epoch();
    let member = member.clone();

    if must_rejoin {
        await_join(group, &member.id, turn);
        ClassicHeartbeat::Answer(ErrorCode::RebalanceInProgress)
    } else if is_behind {
        // The group may have only classic members, whose heartbeats carry no changes. The target assignment must still
        // follow changes of topics and members.
        let update = MemberUpdate {
            group,
            info: member.info.clone(),
            known: KnownMember::new(member),
            claimed: None,
            joins: false,
            may_assign: true,
            may_reconcile: false,
        };
        match update.decide(context, turn) {
            Ok(decision) => ClassicHeartbeat::Update(Box::new(decision)),
            Err(refusal) => ClassicHeartbeat::Answer(refusal.code),
        }
    } else {
        ClassicHeartbeat::Answer(ErrorCode::None)
    }
}

/// Starts the timer within which a classic member must rejoin, unless it is already running.
fn await_join(group: &mut ConsumerGroup, member: &Arc<str>, turn: &mut GroupTurn<'_>) {
    if group.await_join(member) {
        let timeout_ms = group.member(member).map_or(0, |member| member.info.rebalance_timeout_ms);
        let timer = GroupTimer::MemberJoin { group: group.id.clone(), member: member.clone() };
        turn.schedule(timer, millis(timeout_ms));
    }
}

/// Decodes the subscription from the member's first protocol. Returns `None` if there is none, or it is not a consumer
/// subscription.
fn read_subscription(request: &JoinGroupRequest) -> Option<ConsumerProtocolSubscription> {
    Some(subscription(&request.protocols.first()?.metadata).ok()?.1)
}

/// Returns the member's metadata as updated by a JoinGroup. The assignor is kept, and so is the rack if the
/// subscription has none.
fn updated_info(
    known: &MemberInfo,
    client: &GroupClient,
    request: &JoinGroupRequest,
    subscription: &ConsumerProtocolSubscription,
) -> MemberInfo {
    let subscribed = subscribed_by_name(subscription);
    MemberInfo {
        instance_id: request.group_instance_id.as_deref().map(Arc::from).or_else(|| known.instance_id.clone()),
        rack_id: subscribed.rack_id.clone().or_else(|| known.rack_id.clone()),
        assignor: known.assignor.clone(),
        client_id: client.client_id.clone(),
        client_host: client.host.clone(),
        rebalance_timeout_ms: request.rebalance_timeout_ms,
        classic: Some(ClassicInfo {
            session_timeout_ms: request.session_timeout_ms,
            protocols: protocols(&request.protocols),
        }),
        ..subscribed
    }
}

/// Returns a classic member's preferred protocol, which is the one that its JoinGroup response names.
fn first_protocol(member: &ConsumerMember) -> Option<&(Arc<str>, Bytes)> {
    member.info.classic.as_ref()?.protocols.first()
}

fn find_member(group: &ConsumerGroup, id: &Arc<str>, request: &JoinGroupRequest) -> Result<KnownMember, ErrorCode> {
    let known = || group.member(id).cloned().unwrap_or_else(|| ConsumerMember::new(id.clone()));
    let Some(instance_id) = request.group_instance_id.as_deref() else { return Ok(KnownMember::new(known())) };
    match group.static_member(instance_id) {
        None if request.member_id.is_empty() => Ok(KnownMember::new(known())),
        // The static member rejoins without a member ID, and may have used the consumer protocol before.
        Some(existing) if request.member_id.is_empty() => Ok(group.replace(existing, id.clone())),
        _ => {
            let member = group.expect_static(instance_id, id).map_err(|refusal| refusal.code)?;
            Ok(KnownMember::new(member.clone()))
        }
    }
}

/// Returns the member with this ID. If `instance_id` is given, it must belong to the same member.
pub(in crate::group) fn named_member<'a>(
    group: &'a ConsumerGroup,
    id: &str,
    instance_id: Option<&str>,
) -> Result<&'a ConsumerMember, ErrorCode> {
    match instance_id {
        Some(instance_id) => group.expect_static(instance_id, id).map_err(|refusal| refusal.code),
        None => group.member(id).ok_or(ErrorCode::UnknownMemberId),
    }
}

/// Looks up a member like [`named_member`], but returns UNKNOWN_MEMBER_ID unless it uses the classic protocol.
fn classic_member<'a>(
    group: &'a ConsumerGroup,
    id: &str,
    instance_id: Option<&str>,
) -> Result<(&'a ConsumerMember, &'a ClassicInfo), ErrorCode> {
    let member = named_member(group, id, instance_id)?;
    Ok((member, member.info.classic.as_ref().ok_or(ErrorCode::UnknownMemberId)?))
}
