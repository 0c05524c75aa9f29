//! Routes JoinGroup, SyncGroup, Heartbeat and LeaveGroup to classic groups, or to consumer groups that have classic
//! members.

use std::sync::Arc;

use odradek_common::ErrorCode;
use odradek_common::seeded_bugs::{Bug, active};
use odradek_wire::leave_group_response::MemberResponse;
use odradek_wire::{
    HeartbeatRequest, JoinGroupRequest, LeaveGroupRequest, LeaveGroupResponse, SyncGroupRequest, SyncGroupResponse,
};

use super::{GroupShard, context};
use crate::coordinator::{AppendOutcome, Ticket};
use crate::group::classic::{ClassicGroup, JoinAttempt, left};
use crate::group::config::GroupConfig;
use crate::group::consumer::{ConsumerGroup, MemberChange};
use crate::group::journal::CauseKind;
use crate::group::messages::{GroupClient, GroupResponse, heartbeat_response, join_refused, sync_refused};
use crate::group::migration::{self, ClassicHeartbeat, ClassicJoin};
use crate::group::records::GroupRecord;
use crate::group::turn::{GroupPending, GroupTimer, GroupTurn};

impl GroupShard {
    /// Runs `step` on a classic group if it exists, and then adds the group's events to its rebalance history.
    pub(super) fn in_classic(&mut self, id: &str, step: impl FnOnce(&mut ClassicGroup, &GroupConfig)) {
        if let Some((group, config)) = self.open(id) {
            step(group, config);
        }
        self.journal_events(id, false);
    }

    // ---- JoinGroup ----

    pub(super) fn join(
        &mut self,
        ticket: Ticket,
        client: &GroupClient,
        request: &JoinGroupRequest,
        turn: &mut GroupTurn<'_>,
    ) {
        let id = request.group_id.as_str();
        // An empty consumer group or streams group may become a classic one.
        if self.shares.contains_key(id) || self.streams.get(id).is_some_and(|group| !group.members.is_empty()) {
            turn.reply(ticket, join_refused("", ErrorCode::InconsistentGroupProtocol))
        } else if self.consumers.get(id).is_some_and(|group| !group.is_empty()) {
            self.join_consumer_group(ticket, client, request, turn)
        } else {
            self.join_classic_group(ticket, client, request, turn)
        }
    }

    fn join_classic_group(
        &mut self,
        ticket: Ticket,
        client: &GroupClient,
        request: &JoinGroupRequest,
        turn: &mut GroupTurn<'_>,
    ) {
        let id = request.group_id.as_str();
        let member_id = request.member_id.as_str();
        let is_new = !self.groups.contains_key(id);
        if is_new {
            if !member_id.is_empty() {
                return turn.reply_now(ticket, join_refused(member_id, ErrorCode::UnknownMemberId));
            }
            let id: Arc<str> = id.into();
            let now_ms = turn.wall().0;
            let group = if self.kind_of(&id).is_some() {
                self.remove_group(&id, turn);
                ClassicGroup::after_consumers(id.clone(), now_ms)
            } else {
                ClassicGroup::new(id.clone(), now_ms)
            };
            self.groups.insert(id, group);
        }

        let Some((group, config)) = self.open(id) else { return };
        // Build a new group's record before the join. The first member sets a protocol type, which must not be stored
        // before the first generation.
        let record = is_new.then(|| group.to_empty_record());
        group.join(JoinAttempt { ticket, client, request, config }, turn);
        if let Some(record) = record {
            // Persist the group even though it has no generation yet.
            let id = group.id.clone();
            turn.record(GroupRecord::Group(id.clone(), Some(record)));
            turn.then(GroupPending::Created { group: id.clone(), join: ticket });
            self.uncommitted.insert(id);
        }
        self.journal_events(id, is_new);
    }

    /// Handles the outcome of writing the record of a group that a JoinGroup created.
    ///
    /// On an error, the joining member is removed. If the record did reach the log, the group and its offsets stay,
    /// because the same batch has deleted any consumer group that previously had this ID.
    pub(super) fn on_created(&mut self, id: &Arc<str>, join: Ticket, outcome: AppendOutcome, turn: &mut GroupTurn<'_>) {
        self.uncommitted.remove(id);
        let Err(error) = outcome.result() else { return };
        if let Some(group) = self.groups.get_mut(id) {
            let refused = group.members().find(|member| member.awaiting_join == Some(join));
            if let Some(member) = refused.map(|member| member.id.clone()) {
                group.end_session(&member, turn);
                group.remove(&member);
            }
        }
        if matches!(outcome, AppendOutcome::Refused(_)) || active(Bug::LateJoinTakesGroup) {
            self.groups.remove(id);
            turn.cancel(GroupTimer::Join(id.clone()));
        }
        turn.refuse(join, error);
    }

    fn join_consumer_group(
        &mut self,
        ticket: Ticket,
        client: &GroupClient,
        request: &JoinGroupRequest,
        turn: &mut GroupTurn<'_>,
    ) {
        let id = request.group_id.as_str();
        let Some(group) = self.consumers.get_mut(id) else { return };
        let context = context(&self.config, &self.topics);
        let joined = migration::join(group, &context, &self.config, client, request, turn);
        let ClassicJoin { decision, response, is_downgrade } = match joined {
            Ok(joined) => joined,
            Err((error, member)) => return turn.reply(ticket, join_refused(&member, error)),
        };

        if is_downgrade {
            self.journal_decision(&decision);
            let change = MemberChange { updated: Some(&decision.member), gone: decision.replaced.as_slice() };
            self.downgrade(id, change, turn);
        } else {
            group.on_joined_again(&decision.member.id);
            self.apply(id, Vec::new(), decision, turn);
        }
        turn.reply(ticket, GroupResponse::Join(response));
    }

    // ---- SyncGroup, Heartbeat ----

    pub(super) fn sync(&mut self, ticket: Ticket, request: &SyncGroupRequest, turn: &mut GroupTurn<'_>) {
        let id = request.group_id.as_str();
        if let Some(group) = self.consumers.get_mut(id) {
            let response = match migration::sync(group, request, &self.topics, turn) {
                Ok(assignment) => GroupResponse::Sync(SyncGroupResponse {
                    protocol_type: request.protocol_type.clone(),
                    protocol_name: request.protocol_name.clone(),
                    assignment,
                    ..SyncGroupResponse::default()
                }),
                Err(error) => sync_refused(error),
            };
            return turn.reply(ticket, response);
        }
        if self.groups.contains_key(id) {
            self.in_classic(id, |group, _| group.sync(ticket, request, turn))
        } else {
            turn.reply_now(ticket, sync_refused(ErrorCode::UnknownMemberId))
        }
    }

    pub(super) fn heartbeat(&mut self, ticket: Ticket, request: &HeartbeatRequest, turn: &mut GroupTurn<'_>) {
        let id = request.group_id.as_str();
        let Some(group) = self.consumers.get_mut(id) else {
            let error = match self.groups.get_mut(id) {
                Some(group) => group.heartbeat(request, turn),
                None => ErrorCode::UnknownMemberId,
            };
            return turn.reply_now(ticket, heartbeat_response(error));
        };
        let context = context(&self.config, &self.topics);
        let error = match migration::heartbeat(group, &context, &self.config, request, turn) {
            ClassicHeartbeat::Answer(error) => error,
            ClassicHeartbeat::Downgrade => {
                self.downgrade(id, MemberChange::default(), turn);
                ErrorCode::RebalanceInProgress
            }
            ClassicHeartbeat::Update(decision) => {
                self.apply(id, Vec::new(), *decision, turn);
                ErrorCode::None
            }
        };
        turn.reply(ticket, heartbeat_response(error));
    }

    // ---- LeaveGroup ----

    pub(super) fn leave(&mut self, ticket: Ticket, request: &LeaveGroupRequest, turn: &mut GroupTurn<'_>) {
        let id = request.group_id.as_str();
        let members = if self.consumers.contains_key(id) {
            self.leave_consumer_group(request, turn)
        } else if let Some((group, config)) = self.open(id) {
            let members = group.leave_all(request, turn, config);
            self.journal_events(id, false);
            members
        } else {
            request.members.iter().map(|member| left(member, Err(ErrorCode::UnknownMemberId))).collect()
        };
        turn.reply(ticket, GroupResponse::Leave(LeaveGroupResponse { members, ..LeaveGroupResponse::default() }));
    }

    /// Handles a LeaveGroup for a consumer group. It removes members of either protocol, because an admin client may
    /// name any member (`removeMembersFromConsumerGroup`).
    fn leave_consumer_group(&mut self, request: &LeaveGroupRequest, turn: &mut GroupTurn<'_>) -> Vec<MemberResponse> {
        let id = request.group_id.as_str();
        let mut leaving: Vec<Arc<str>> = Vec::new();
        let mut members = Vec::with_capacity(request.members.len());
        let Some(group) = self.consumers.get(id) else { return members };

        for member in &request.members {
            let found = find_leaving(group, &member.member_id, member.group_instance_id.as_deref());
            members.push(left(member, found.as_ref().map(|_| ()).map_err(|error| *error)));
            if let Ok(found) = found
                && !leaving.contains(&found)
            {
                leaving.push(found);
            }
        }

        if !leaving.is_empty() {
            let is_removal = request.members.iter().all(|member| CauseKind::of_leave(member) == CauseKind::Removed);
            let kind = if is_removal { CauseKind::Removed } else { CauseKind::Left };
            self.remove_members(id, &leaving, (kind, "have left"), turn);
        }
        members
    }
}

/// Returns the ID of a leaving member. An admin client may identify a static member by its instance ID alone (KIP-345).
fn find_leaving(group: &ConsumerGroup, member_id: &str, instance_id: Option<&str>) -> Result<Arc<str>, ErrorCode> {
    let found = match instance_id {
        Some(instance_id) if member_id.is_empty() => group.static_member(instance_id).ok_or(ErrorCode::UnknownMemberId),
        _ => migration::named_member(group, member_id, instance_id),
    };
    found.map(|member| member.id.clone())
}
