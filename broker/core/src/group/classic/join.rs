//! JoinGroup: new members, members that join again, and static members that come back under a new id.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use odradek_common::ErrorCode;
use odradek_wire::{
    ConsumerProtocolAssignment, ConsumerProtocolSubscription, JoinGroupRequest, decode_versioned_up_to,
};

use super::{CONSUMER, ClassicGroup, ClassicMember, ClassicState, new_member_id, protocols};
use crate::coordinator::{AppendOutcome, Ticket};
use crate::group::config::GroupConfig;
use crate::group::journal::CauseKind;
use crate::group::messages::{GroupClient, GroupResponse, join_refused, sync_refused};
use crate::group::records::{GroupMetadata, GroupRecord};
use crate::group::turn::{GroupPending, GroupTimer, GroupTurn, StaticReplacement, millis};

/// The first JoinGroup version in which a new member must obtain its member ID before it can join (KIP-394).
pub(in crate::group) const KNOWN_MEMBER_ID: i16 = 4;

/// The first JoinGroup version whose response can instruct the leader to skip the assignment (KIP-814).
const SKIP_ASSIGNMENT: i16 = 9;

/// How long a new member may wait for its first JoinGroup response, during which it cannot send heartbeats. It is then
/// removed, and rejoins if it is still alive (Kafka's `NewMemberJoinTimeoutMs`).
const NEW_MEMBER_TIMEOUT_MS: i32 = 300_000;

/// Returns the client's reason for joining, for the log.
fn reason(request: &JoinGroupRequest) -> &str {
    request.reason.as_deref().filter(|reason| !reason.is_empty()).unwrap_or("not provided")
}

/// A JoinGroup request with the context that is needed to handle it.
#[derive(Clone, Copy)]
pub(crate) struct JoinAttempt<'a> {
    pub ticket: Ticket,
    pub client: &'a GroupClient,
    pub request: &'a JoinGroupRequest,
    pub config: &'a GroupConfig,
}

impl ClassicGroup {
    /// Creates a classic group to replace an empty consumer or streams group. It gets the `consumer` protocol type, so
    /// that its offsets are retained like those of any group that once had consumers.
    pub(crate) fn after_consumers(id: Arc<str>, now_ms: i64) -> Self {
        let mut group = Self::new(id, now_ms);
        group.protocol_type = Some(CONSUMER.into());
        group.compute_subscribed();
        group
    }

    /// Returns a group metadata record without members, for a group that has not completed a rebalance yet.
    pub(crate) fn to_empty_record(&self) -> GroupMetadata {
        GroupMetadata {
            protocol_type: self.protocol_type.as_deref().unwrap_or_default().to_owned(),
            generation: self.generation,
            state_timestamp: self.state_timestamp,
            ..GroupMetadata::default()
        }
    }

    /// Handles a JoinGroup. Unless the request fails earlier, the response is sent now, when the join phase of the
    /// rebalance completes, or when a static member's new ID has been stored.
    pub(crate) fn join(&mut self, join: JoinAttempt<'_>, turn: &mut GroupTurn<'_>) {
        let JoinAttempt { ticket, request, config, .. } = join;
        let member_id = request.member_id.as_str();
        // A static member that returns without its member ID counts as the member that it replaces.
        let known_id = match request.group_instance_id.as_deref().and_then(|id| self.static_member(id)) {
            Some(replaced) if member_id.is_empty() => replaced.clone(),
            _ => member_id.into(),
        };

        if !self.accepts(&known_id, config) {
            self.trace_member(CauseKind::TooLarge, &known_id, "did not find room when it joined again");
            self.remove(&known_id);
            self.end_session(&known_id, turn);
            turn.reply_now(ticket, join_refused("", ErrorCode::GroupMaxSizeReached));
            // The other members may have been waiting only for this one (KAFKA-21362).
            self.complete_join_if_due(turn);
        } else if member_id.is_empty() {
            self.join_new(join, turn);
        } else {
            self.join_again(join, turn);
        }
    }

    /// Returns true if the group has room for the member. In the join phase only members that have rejoined count, so
    /// if the group has become too large, the last to rejoin are refused.
    fn accepts(&self, member_id: &str, config: &GroupConfig) -> bool {
        match self.state() {
            ClassicState::Empty | ClassicState::Dead => true,
            ClassicState::PreparingRebalance => {
                self.member(member_id).is_some_and(|member| member.awaiting_join.is_some())
                    || self.awaiting_joins() < config.size_max
            }
            ClassicState::CompletingRebalance | ClassicState::Stable => {
                self.member(member_id).is_some() || self.member_count() < config.size_max
            }
        }
    }

    fn join_new(&mut self, join: JoinAttempt<'_>, turn: &mut GroupTurn<'_>) {
        let JoinAttempt { ticket, client, request, .. } = join;
        if !self.supports(&request.protocol_type, &request.protocols) {
            return turn.reply_now(ticket, join_refused("", ErrorCode::InconsistentGroupProtocol));
        }
        let instance_id = request.group_instance_id.as_deref();
        let new_id = new_member_id(instance_id.unwrap_or(&client.client_id), turn.rng);
        let known = instance_id.and_then(|instance_id| self.static_member(instance_id).cloned());
        match (instance_id, known) {
            (Some(_), Some(old_id)) => self.join_replacing(join, old_id, new_id, turn),
            (None, _) if client.api_version >= KNOWN_MEMBER_ID => {
                self.add_pending(new_id.clone());
                self.schedule_session(&new_id, millis(request.session_timeout_ms), turn);
                turn.reply_now(ticket, join_refused(&new_id, ErrorCode::MemberIdRequired));
            }
            _ => self.add_member(join, new_id, turn),
        }
    }

    fn add_member(&mut self, join: JoinAttempt<'_>, id: Arc<str>, turn: &mut GroupTurn<'_>) {
        let JoinAttempt { ticket, client, request, config } = join;
        if self.is(ClassicState::PreparingRebalance) && self.previous_state() == ClassicState::Empty {
            self.has_new_member = true;
        }
        if self.member_count() == 0 {
            self.protocol_type = Some(request.protocol_type.as_str().into());
        }

        self.add(ClassicMember {
            id: id.clone(),
            instance_id: request.group_instance_id.as_deref().map(Arc::from),
            client_id: client.client_id.clone(),
            client_host: client.host.clone(),
            rebalance_timeout_ms: request.rebalance_timeout_ms,
            session_timeout_ms: request.session_timeout_ms,
            protocols: protocols(&request.protocols),
            assignment: Bytes::new(),
            awaiting_join: Some(ticket),
            awaiting_sync: None,
            is_new: true,
        });

        self.trace_member(CauseKind::Joined, &id, request.reason.as_deref().unwrap_or_default());
        self.schedule_session(&id, millis(NEW_MEMBER_TIMEOUT_MS), turn);
        let reason = format!("{id} joins; client reason: {}", reason(request));
        self.rebalance_or_complete(&reason, turn, config);
    }

    fn join_again(&mut self, join: JoinAttempt<'_>, turn: &mut GroupTurn<'_>) {
        let JoinAttempt { ticket, request, config, .. } = join;
        let id = request.member_id.as_str();
        let instance_id = request.group_instance_id.as_deref();
        if !self.supports(&request.protocol_type, &request.protocols) {
            return turn.reply_now(ticket, join_refused(id, ErrorCode::InconsistentGroupProtocol));
        }

        if self.is_pending(id) {
            return match instance_id {
                // Pending member IDs are only issued to dynamic members.
                Some(_) => turn.reply_now(ticket, join_refused(id, ErrorCode::UnknownMemberId)),
                None => self.add_member(join, id.into(), turn),
            };
        }

        if let Err(error) = self.check_member(id, instance_id) {
            return turn.reply_now(ticket, join_refused(id, error));
        }

        let is_same = self.member(id).is_some_and(|member| member.matches(&request.protocols));
        let (kind, what) = match self.state() {
            ClassicState::PreparingRebalance => (None, "joins again"),
            // The member may have missed the response to its last JoinGroup, and gets it again.
            ClassicState::CompletingRebalance if is_same => {
                return turn.reply_now(ticket, GroupResponse::Join(self.joined(id, self.is_leader(id))));
            }
            // The leader rejoins when other inputs of the assignment have changed, such as a topic's partition count.
            ClassicState::Stable if self.is_leader(id) => {
                let kind = if is_same { CauseKind::LeaderRejoined } else { CauseKind::Subscription };
                (Some(kind), "leads the group and joins again")
            }
            ClassicState::Stable if is_same => {
                return turn.reply_now(ticket, GroupResponse::Join(self.joined(id, false)));
            }
            ClassicState::CompletingRebalance | ClassicState::Stable => {
                (Some(CauseKind::Subscription), "has changed its metadata")
            }
            ClassicState::Empty | ClassicState::Dead => {
                return turn.reply_now(ticket, join_refused(id, ErrorCode::UnknownMemberId));
            }
        };

        let reason = format!("{id} {what}; client reason: {}", reason(request));
        if let Some(kind) = kind {
            self.trace_member(kind, id, request.reason.as_deref().unwrap_or_default());
        }

        // A retried JoinGroup replaces the one that is still waiting.
        if let Some(before) = self.take_join(id) {
            turn.reply_now(before, join_refused(id, ErrorCode::RebalanceInProgress));
        }
        let timeouts = (request.rebalance_timeout_ms, request.session_timeout_ms);
        self.update(id, protocols(&request.protocols), timeouts.0, timeouts.1, Some(ticket));
        self.rebalance_or_complete(&reason, turn, config);
    }

    /// Assigns a new member ID to a static member that has returned without one. A stable group rebalances only if the
    /// selected protocol or the member's subscription changes, or the member was handing partitions over.
    fn join_replacing(&mut self, join: JoinAttempt<'_>, old_id: Arc<str>, new_id: Arc<str>, turn: &mut GroupTurn<'_>) {
        let JoinAttempt { ticket, client, request, config } = join;
        let Some(old) = self.member(&old_id) else { return };
        let was_handing_over = self.is(ClassicState::Stable) && self.is_handing_over(old);
        let replacement = StaticReplacement {
            group: self.id.clone(),
            join: ticket,
            old_id: old_id.clone(),
            new_id: new_id.clone(),
            old_leader: self.leader.clone(),
            old_protocols: old.protocols.clone(),
            old_rebalance_timeout_ms: old.rebalance_timeout_ms,
            old_session_timeout_ms: old.session_timeout_ms,
            skips_assignment: client.api_version >= SKIP_ASSIGNMENT,
        };

        self.trace_member(CauseKind::Replaced, &old_id, &format!("is now {new_id}"));
        self.fence(&old_id, turn);
        self.replace_static(&old_id, new_id.clone());
        self.start_session(&new_id, turn);

        let timeouts = (request.rebalance_timeout_ms, request.session_timeout_ms);
        let read_before = self.topics_of(&new_id);
        self.update(&new_id, protocols(&request.protocols), timeouts.0, timeouts.1, Some(ticket));
        let reads_the_same = self.topics_of(&new_id) == read_before;

        match self.state() {
            ClassicState::Stable if was_handing_over => {
                let reason =
                    format!("static member {new_id} has released partitions; client reason: {}", reason(request));
                self.rebalance_or_complete(&reason, turn, config);
            }
            ClassicState::Stable if self.select_protocol() == self.protocol_name && reads_the_same => {
                turn.note_of_group(&self.id, format!("static member {old_id} is now {new_id}"));
                turn.record(GroupRecord::Group(self.id.clone(), Some(self.to_record(&BTreeMap::new()))));
                turn.then(GroupPending::Replaced(Box::new(replacement)));
            }
            ClassicState::Stable => {
                let what = if reads_the_same { "changes the protocol" } else { "reads other topics" };
                let reason = format!("static member {new_id} {what}; client reason: {}", reason(request));
                self.rebalance_or_complete(&reason, turn, config);
            }
            // The leader may already have received the old member ID, and would assign partitions to it.
            ClassicState::CompletingRebalance => {
                let reason = format!("static member {new_id} has come back; client reason: {}", reason(request));
                self.prepare_rebalance(&reason, turn, config);
            }
            _ => self.complete_join_if_due(turn),
        }
    }

    /// Returns true if the member's last JoinGroup reported a partition that the leader then assigned to nobody. A
    /// cooperative member revokes such a partition and rejoins, and only that rebalance gives it a new owner (KIP-429).
    fn is_handing_over(&self, member: &ClassicMember) -> bool {
        let metadata = member.metadata(self.protocol_name.as_deref().unwrap_or_default());
        let Ok((_, subscription)) = decode_versioned_up_to::<ConsumerProtocolSubscription>(metadata) else {
            return false;
        };
        let mut unassigned = BTreeSet::new();
        for topic in subscription.owned_partitions {
            unassigned.extend(topic.partitions.iter().map(|partition| (topic.topic.clone(), *partition)));
        }

        // The member's own assignment usually has them all.
        let assignments = std::iter::once(member).chain(self.members()).map(|member| member.assignment.clone());
        for (_, assignment) in assignments.flat_map(decode_versioned_up_to::<ConsumerProtocolAssignment>) {
            for topic in assignment.assigned_partitions {
                for partition in topic.partitions {
                    unassigned.remove(&(topic.topic.clone(), partition));
                }
            }
            if unassigned.is_empty() {
                break;
            }
        }
        self.is_consumer_group() && !unassigned.is_empty()
    }

    /// Fails the waiting JoinGroup and SyncGroup of a static member's old member ID, and cancels its session timer.
    fn fence(&mut self, old_id: &Arc<str>, turn: &mut GroupTurn<'_>) {
        if let Some(join) = self.take_join(old_id) {
            turn.reply_now(join, join_refused(old_id, ErrorCode::FencedInstanceId));
        }
        if let Some(sync) = self.take_sync(old_id) {
            turn.reply_now(sync, sync_refused(ErrorCode::FencedInstanceId));
        }
        turn.cancel(GroupTimer::Session { group: self.id.clone(), member: old_id.clone() });
    }

    pub(crate) fn on_replacement_stored(
        &mut self,
        replacement: StaticReplacement,
        outcome: AppendOutcome,
        turn: &mut GroupTurn<'_>,
    ) {
        let old_id = &replacement.old_id;
        let new_id = &replacement.new_id;
        if let Err(error) = outcome.result() {
            // Since then the member may have left, joined again, or been replaced again.
            let is_current = self.member(new_id).is_some_and(|member| member.awaiting_join == Some(replacement.join));
            if is_current {
                self.take_join(new_id);
                // Restart the session, whose timer may have fired without effect while the member waited.
                self.start_session(new_id, turn);
            }

            // Roll back only if the record was not appended. If it is in the log, the member keeps its new ID until it
            // retries the JoinGroup.
            if is_current && matches!(outcome, AppendOutcome::Refused(_)) {
                let timeouts = (replacement.old_rebalance_timeout_ms, replacement.old_session_timeout_ms);
                self.update(new_id, replacement.old_protocols, timeouts.0, timeouts.1, None);
                self.replace_static(new_id, old_id.clone());
                turn.cancel(GroupTimer::Session { group: self.id.clone(), member: new_id.clone() });
                self.start_session(old_id, turn);
            }

            if is_current {
                self.trace_end_if_stable();
            }
            return turn.reply_now(replacement.join, join_refused("", error));
        }

        self.trace_end_if_stable();
        let Some(ticket) = self.take_join(new_id) else { return };
        self.start_session(new_id, turn);

        let is_leader = self.is_leader(new_id);
        let mut response = self.joined(new_id, is_leader && replacement.skips_assignment);
        if replacement.skips_assignment {
            response.skip_assignment = is_leader;
        } else {
            // An old client that saw its own ID as the leader would compute a new assignment, which no other member
            // would receive.
            response.leader = replacement.old_leader.as_deref().map(Into::into).unwrap_or_default();
        }
        turn.reply_now(ticket, GroupResponse::Join(response));
    }
}
