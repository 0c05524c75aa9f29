//! SyncGroup, Heartbeat and LeaveGroup for classic groups, and the validation of a member that commits offsets.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use odradek_common::ErrorCode;
use odradek_wire::leave_group_request::MemberIdentity;
use odradek_wire::leave_group_response::MemberResponse;
use odradek_wire::{HeartbeatRequest, LeaveGroupRequest, Str, SyncGroupRequest};

use super::{ClassicGroup, ClassicState};
use crate::coordinator::Ticket;
use crate::group::config::GroupConfig;
use crate::group::journal::CauseKind;
use crate::group::messages::{join_refused, sync_refused};
use crate::group::records::GroupRecord;
use crate::group::turn::{GroupPending, GroupTurn};

/// Builds the LeaveGroup result for one member. It echoes the IDs exactly as requested, because clients match results
/// by them.
pub(crate) fn left(member: &MemberIdentity, result: Result<(), ErrorCode>) -> MemberResponse {
    MemberResponse {
        member_id: member.member_id.clone(),
        group_instance_id: member.group_instance_id.clone(),
        error_code: result.err().map_or(0, ErrorCode::code),
        ..MemberResponse::default()
    }
}

impl ClassicGroup {
    fn check_sync(&self, request: &SyncGroupRequest) -> Result<(), ErrorCode> {
        if self.is(ClassicState::Empty) {
            return Err(ErrorCode::UnknownMemberId);
        }
        self.check_member(&request.member_id, request.group_instance_id.as_deref())?;
        if request.generation_id != self.generation {
            return Err(ErrorCode::IllegalGeneration);
        }
        // After a downgrade, the member's stored assignment may contain partitions that it has to revoke. It may also
        // name its first protocol instead of the selected one, as the consumer group's JoinGroup response did.
        if self.is(ClassicState::PreparingRebalance) || self.owes_rebalance() {
            return Err(ErrorCode::RebalanceInProgress);
        }
        let differs = |named: &Option<Str>, own: &Option<Arc<str>>| match (named, own) {
            (Some(named), Some(own)) => *named != **own,
            _ => false,
        };
        if differs(&request.protocol_type, &self.protocol_type) || differs(&request.protocol_name, &self.protocol_name)
        {
            return Err(ErrorCode::InconsistentGroupProtocol);
        }
        Ok(())
    }

    /// Handles a SyncGroup. Unless the request fails, the response is sent once the leader's assignment is committed.
    pub(crate) fn sync(&mut self, ticket: Ticket, request: &SyncGroupRequest, turn: &mut GroupTurn<'_>) {
        if let Err(error) = self.check_sync(request) {
            return turn.reply_now(ticket, sync_refused(error));
        }

        let id = request.member_id.as_str();
        match self.state() {
            ClassicState::CompletingRebalance => {
                if let Some(before) = self.take_sync(id) {
                    turn.reply_now(before, sync_refused(ErrorCode::RebalanceInProgress));
                }
                if let Some(member) = self.member_mut(id) {
                    member.awaiting_sync = Some(ticket);
                }
                self.on_synced(id, turn);
                if self.is_leader(id) {
                    self.store_assignment(request, turn);
                }
            }
            ClassicState::Stable => {
                self.on_synced(id, turn);
                let assignment = self.member(id).map(|member| member.assignment.clone()).unwrap_or_default();
                turn.reply_now(ticket, self.synced(assignment));
            }
            ClassicState::PreparingRebalance | ClassicState::Empty | ClassicState::Dead => {
                turn.reply_now(ticket, sync_refused(ErrorCode::RebalanceInProgress));
            }
        }
    }

    /// Writes the leader's assignment. Members receive their part once it is committed.
    fn store_assignment(&mut self, request: &SyncGroupRequest, turn: &mut GroupTurn<'_>) {
        let mut assignment: BTreeMap<Arc<str>, Bytes> = BTreeMap::new();
        for assigned in &request.assignments {
            assignment.insert(assigned.member_id.as_str().into(), Bytes::copy_from_slice(&assigned.assignment));
        }
        assignment.retain(|id, _| self.member(id).is_some());
        for member in self.members() {
            assignment.entry(member.id.clone()).or_default();
        }

        turn.note_of_group(
            &self.id,
            format!(
                "the leader has assigned generation {} of {} members, {} of them static",
                self.generation,
                self.member_count(),
                self.static_count()
            ),
        );
        turn.record(GroupRecord::Group(self.id.clone(), Some(self.to_record(&assignment))));
        turn.then(GroupPending::Assigned { group: self.id.clone(), generation: self.generation, assignment });
    }

    pub(crate) fn heartbeat(&mut self, request: &HeartbeatRequest, turn: &mut GroupTurn<'_>) -> ErrorCode {
        if let Err(error) = self.check_member(&request.member_id, request.group_instance_id.as_deref()) {
            return error;
        }
        if request.generation_id != self.generation {
            return ErrorCode::IllegalGeneration;
        }
        match self.state() {
            ClassicState::Empty | ClassicState::Dead => ErrorCode::UnknownMemberId,
            ClassicState::PreparingRebalance => {
                self.start_session(&request.member_id, turn);
                ErrorCode::RebalanceInProgress
            }
            ClassicState::CompletingRebalance | ClassicState::Stable => {
                self.start_session(&request.member_id, turn);
                ErrorCode::None
            }
        }
    }

    /// Removes the members of a LeaveGroup, and rebalances if any were in the group.
    pub(crate) fn leave_all(
        &mut self,
        request: &LeaveGroupRequest,
        turn: &mut GroupTurn<'_>,
        config: &GroupConfig,
    ) -> Vec<MemberResponse> {
        let members: Vec<_> = request.members.iter().map(|member| left(member, self.leave(member, turn))).collect();
        let gone = members.iter().filter(|member| member.error_code == 0).count();
        if gone > 0 {
            match self.state() {
                ClassicState::Stable | ClassicState::CompletingRebalance => {
                    self.rebalance_or_complete(&format!("{gone} members have left"), turn, config);
                }
                ClassicState::PreparingRebalance => self.complete_join_if_due(turn),
                ClassicState::Empty | ClassicState::Dead => {}
            }
        }
        members
    }

    /// Removes a member. An admin client may identify a static member by its instance ID alone (KIP-345).
    fn leave(&mut self, member: &MemberIdentity, turn: &mut GroupTurn<'_>) -> Result<(), ErrorCode> {
        let instance_id = member.group_instance_id.as_deref();
        let id: Arc<str> = if member.member_id.is_empty() {
            let known = instance_id.and_then(|instance_id| self.static_member(instance_id));
            known.cloned().ok_or(ErrorCode::UnknownMemberId)?
        } else {
            member.member_id.as_str().into()
        };
        if !self.is_pending(&id) {
            self.check_member(&id, instance_id)?;
        }

        let why = CauseKind::of_leave(member);
        self.trace_member(why, &id, member.reason.as_deref().unwrap_or_default());
        let reason = member.reason.as_deref().unwrap_or("not provided");
        turn.note_of_group(&self.id, format!("{id} leaves; client reason: {reason}"));

        self.end_session(&id, turn);
        if let Some(join) = self.take_join(&id) {
            turn.reply_now(join, join_refused("", ErrorCode::UnknownMemberId));
        }
        if let Some(sync) = self.take_sync(&id) {
            turn.reply_now(sync, sync_refused(ErrorCode::UnknownMemberId));
        }
        self.remove(&id);
        Ok(())
    }

    /// Checks that a client may commit offsets to the group.
    pub(crate) fn check_commit(
        &self,
        member_id: &str,
        instance_id: Option<&str>,
        generation: i32,
        is_transactional: bool,
    ) -> Result<(), ErrorCode> {
        // Admin tools and standalone consumers send no generation. They may commit while the group is empty.
        if generation < 0 && self.is(ClassicState::Empty) {
            return Ok(());
        }

        if generation >= 0 || !member_id.is_empty() || instance_id.is_some() {
            self.check_member(member_id, instance_id)?;
            if generation != self.generation {
                return Err(ErrorCode::IllegalGeneration);
            }
        } else if !is_transactional {
            return Err(ErrorCode::UnknownMemberId);
        }

        if !is_transactional && self.is(ClassicState::CompletingRebalance) {
            return Err(ErrorCode::RebalanceInProgress);
        }
        Ok(())
    }
}
