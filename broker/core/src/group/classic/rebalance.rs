//! The steps that take a classic group from one generation to the next, and its members' session timers.
//!
//! 1. [`ClassicGroup::prepare_rebalance`]: the members have to rejoin.
//! 2. [`ClassicGroup::complete_join`]: all have rejoined, or the timeout has expired. If any has rejoined, the group
//!    gets a new generation and a leader.
//! 3. The leader sends the assignment (see `session`), which is written to the log.
//! 4. [`ClassicGroup::on_assignment_stored`]: every member receives its part.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use odradek_common::ErrorCode;
use odradek_wire::{JoinGroupResponse, Str, SyncGroupResponse};

use super::{ClassicGroup, ClassicState, JoinTimer};
use crate::coordinator::{CoordinatorEvent, Ticket};
use crate::group::config::GroupConfig;
use crate::group::journal::{Cause, CauseKind};
use crate::group::messages::{GroupResponse, join_refused, sync_refused};
use crate::group::records::GroupRecord;
use crate::group::turn::{GroupTimer, GroupTurn, millis};

impl ClassicGroup {
    /// Builds the JoinGroup response for a member of the current generation.
    pub(crate) fn joined(&self, member_id: &str, with_members: bool) -> JoinGroupResponse {
        JoinGroupResponse {
            generation_id: self.generation,
            protocol_type: self.protocol_type.as_deref().map(Str::from),
            protocol_name: self.protocol_name.as_deref().map(Str::from),
            leader: self.leader.as_deref().map(Str::from).unwrap_or_default(),
            member_id: Str::from(member_id),
            members: if with_members { self.joined_members() } else { Vec::new() },
            ..JoinGroupResponse::default()
        }
    }

    pub(crate) fn synced(&self, assignment: Bytes) -> GroupResponse {
        GroupResponse::Sync(SyncGroupResponse {
            protocol_type: self.protocol_type.as_deref().map(Str::from),
            protocol_name: self.protocol_name.as_deref().map(Str::from),
            assignment,
            ..SyncGroupResponse::default()
        })
    }

    // ---- sessions ----

    pub(crate) fn start_session(&self, member_id: &str, turn: &mut GroupTurn<'_>) {
        if let Some(member) = self.member(member_id) {
            self.schedule_session(&member.id, millis(member.session_timeout_ms), turn);
        }
    }

    pub(crate) fn schedule_session(&self, member: &Arc<str>, after: Duration, turn: &mut GroupTurn<'_>) {
        turn.schedule(GroupTimer::Session { group: self.id.clone(), member: member.clone() }, after);
    }

    pub(crate) fn end_session(&self, member: &Arc<str>, turn: &mut GroupTurn<'_>) {
        turn.cancel(GroupTimer::Session { group: self.id.clone(), member: member.clone() });
    }

    /// Starts every member's session timer after the coordinator has loaded, so that each gets a full timeout.
    pub(crate) fn start_sessions(&self, turn: &mut GroupTurn<'_>) {
        for member in self.members() {
            self.schedule_session(&member.id, millis(member.session_timeout_ms), turn);
        }
    }

    pub(crate) fn on_session_timeout(&mut self, member_id: &str, turn: &mut GroupTurn<'_>, config: &GroupConfig) {
        if self.is_pending(member_id) {
            turn.note_of_group(&self.id, format!("{member_id} did not join within its session timeout"));
            self.remove(member_id);
            if self.is(ClassicState::PreparingRebalance) && self.have_all_joined() {
                self.complete_join(turn);
            }
            return;
        }

        let Some(member) = self.member(member_id) else { return };
        if member.is_excused() {
            return;
        }

        let reason = format!("the session of {member_id} has ended");
        self.trace_member(CauseKind::SessionTimeout, member_id, "");
        // A new member may still be waiting for its JoinGroup response. The error makes it rejoin if it is alive.
        if let Some(ticket) = self.take_join(member_id) {
            turn.reply_now(ticket, join_refused("", ErrorCode::UnknownMemberId));
        }
        if let Some(ticket) = self.take_sync(member_id) {
            turn.reply_now(ticket, sync_refused(ErrorCode::UnknownMemberId));
        }

        self.remove(member_id);
        match self.state() {
            ClassicState::Stable | ClassicState::CompletingRebalance => {
                self.rebalance_or_complete(&reason, turn, config)
            }
            ClassicState::PreparingRebalance if self.have_all_joined() => self.complete_join(turn),
            _ => {}
        }
    }

    // ---- joining ----

    pub(crate) fn rebalance_or_complete(&mut self, reason: &str, turn: &mut GroupTurn<'_>, config: &GroupConfig) {
        if self.can_rebalance() {
            self.prepare_rebalance(reason, turn, config);
        } else {
            self.complete_join_if_due(turn);
        }
    }

    pub(crate) fn prepare_rebalance(&mut self, reason: &str, turn: &mut GroupTurn<'_>, config: &GroupConfig) {
        // Members that wait for the assignment of this generation have to join the next one. Their last assignments
        // stay, because an upgrade must know what cooperative members still consume (KAFKA-21645).
        if self.is(ClassicState::CompletingRebalance) {
            self.answer_syncs(ErrorCode::RebalanceInProgress, turn);
        }
        self.pending_sync.clear();
        turn.cancel(GroupTimer::Sync(self.id.clone()));

        let is_initial = self.is(ClassicState::Empty);
        turn.note_of_group(
            &self.id,
            format!("rebalancing from {} in generation {}: {reason}", self.state(), self.generation),
        );
        self.transition(ClassicState::PreparingRebalance, turn.wall().0);

        if is_initial {
            // More members are probably starting, so delay the first rebalance.
            let delay_ms = config.initial_rebalance_delay_ms;
            let remaining_ms = self.rebalance_timeout_ms().saturating_sub(delay_ms).max(0);
            self.join_timer = JoinTimer::Initial { delay_ms, remaining_ms };
            turn.schedule(GroupTimer::Join(self.id.clone()), millis(delay_ms));
        } else if self.have_all_joined() {
            self.complete_join(turn);
        } else {
            self.schedule_join(turn);
        }
    }

    fn schedule_join(&mut self, turn: &mut GroupTurn<'_>) {
        self.join_timer = JoinTimer::Rebalance;
        turn.schedule(GroupTimer::Join(self.id.clone()), millis(self.rebalance_timeout_ms()));
    }

    /// Resumes a rebalance after a failed conversion to the consumer protocol, for which the waiting members were
    /// instructed to rejoin.
    pub(crate) fn resume_rebalance(&mut self, turn: &mut GroupTurn<'_>, config: &GroupConfig) {
        match self.state() {
            ClassicState::PreparingRebalance => self.schedule_join(turn),
            ClassicState::CompletingRebalance => {
                self.trace(Cause::of_group(CauseKind::NotStored, "it could not change its protocol"));
                self.prepare_rebalance("it could not change its protocol", turn, config);
            }
            ClassicState::Empty | ClassicState::Stable | ClassicState::Dead => {}
        }
    }

    /// Completes the join phase early if all members have rejoined. Does nothing during the initial delay.
    pub(crate) fn complete_join_if_due(&mut self, turn: &mut GroupTurn<'_>) {
        let is_initial = matches!(self.join_timer, JoinTimer::Initial { .. });
        if self.is(ClassicState::PreparingRebalance) && !is_initial && self.have_all_joined() {
            self.complete_join(turn);
        }
    }

    pub(crate) fn on_join_timeout(&mut self, turn: &mut GroupTurn<'_>, config: &GroupConfig) {
        if !self.is(ClassicState::PreparingRebalance) {
            return;
        }
        match self.join_timer {
            JoinTimer::Initial { delay_ms, remaining_ms } if self.has_new_member && remaining_ms > 0 => {
                self.has_new_member = false;
                let next_ms = config.initial_rebalance_delay_ms.min(remaining_ms);
                let remaining_ms = remaining_ms.saturating_sub(delay_ms).max(0);
                self.join_timer = JoinTimer::Initial { delay_ms: next_ms, remaining_ms };
                turn.schedule(GroupTimer::Join(self.id.clone()), millis(next_ms));
            }
            _ => self.complete_join(turn),
        }
    }

    /// Removes the dynamic members that have not rejoined, and starts the next generation, unless only static members
    /// that have not rejoined are left.
    pub(crate) fn complete_join(&mut self, turn: &mut GroupTurn<'_>) {
        turn.cancel(GroupTimer::Join(self.id.clone()));

        let late = self.members().filter(|member| member.awaiting_join.is_none() && member.instance_id.is_none());
        let late: Vec<_> = late.map(|member| member.id.clone()).collect();
        for member in &late {
            self.trace_member(CauseKind::RebalanceTimeout, member, "did not join again in time");
            self.remove(member);
            self.end_session(member, turn);
        }
        if !late.is_empty() {
            turn.note_of_group(&self.id, format!("{} members did not join again: {}", late.len(), late.join(", ")));
        }

        if self.member_count() > 0 && !self.elect_joined_leader() {
            // Only static members are left and none has rejoined. Wait until one does, or until their sessions expire.
            self.schedule_join(turn);
            return;
        }

        self.generation = self.generation.wrapping_add(1);
        turn.count(CoordinatorEvent::ClassicRebalance);
        self.pending_sync.clear();
        if self.member_count() == 0 {
            self.protocol_name = None;
            self.compute_subscribed();
            self.transition(ClassicState::Empty, turn.wall().0);
            turn.note_of_group(&self.id, format!("empty in generation {}", self.generation));
            self.trace_end();
            turn.record(GroupRecord::Group(self.id.clone(), Some(self.to_record(&BTreeMap::new()))));
            return;
        }

        self.protocol_name = self.select_protocol();
        self.compute_subscribed();
        self.transition(ClassicState::CompletingRebalance, turn.wall().0);
        turn.note_of_group(&self.id, format!("generation {} has {} members", self.generation, self.member_count()));

        let members: Vec<_> = self.members().map(|member| member.id.clone()).collect();
        for id in members {
            if let Some(ticket) = self.take_join(&id) {
                turn.reply_now(ticket, GroupResponse::Join(self.joined(&id, self.is_leader(&id))));
            }
            self.start_session(&id, turn);
            if let Some(member) = self.member_mut(&id) {
                member.is_new = false;
            }
            self.pending_sync.insert(id);
        }
        turn.schedule(GroupTimer::Sync(self.id.clone()), millis(self.rebalance_timeout_ms()));
    }

    // ---- assignment ----

    /// Removes the members that have not sent a SyncGroup in time, and starts another rebalance.
    pub(crate) fn on_sync_timeout(&mut self, turn: &mut GroupTurn<'_>, config: &GroupConfig) {
        if !matches!(self.state(), ClassicState::CompletingRebalance | ClassicState::Stable)
            || self.pending_sync.is_empty()
        {
            return;
        }
        let late = std::mem::take(&mut self.pending_sync);
        for member in &late {
            self.trace_member(CauseKind::RebalanceTimeout, member, "did not ask for its assignment in time");
            self.remove(member);
            self.end_session(member, turn);
        }
        let reason = format!("{} members did not ask for their assignment", late.len());
        self.prepare_rebalance(&reason, turn, config);
    }

    pub(crate) fn on_synced(&mut self, member_id: &str, turn: &mut GroupTurn<'_>) {
        self.pending_sync.remove(member_id);
        if self.pending_sync.is_empty() {
            turn.cancel(GroupTimer::Sync(self.id.clone()));
        }
    }

    pub(crate) fn on_assignment_stored(
        &mut self,
        generation: i32,
        mut assignment: BTreeMap<Arc<str>, Bytes>,
        result: Result<(), ErrorCode>,
        turn: &mut GroupTurn<'_>,
        config: &GroupConfig,
    ) {
        // Another rebalance may have begun while the assignment was being committed.
        if !self.is(ClassicState::CompletingRebalance) || self.generation != generation {
            return;
        }

        match result {
            Ok(()) => {
                for member in self.members_mut() {
                    member.assignment = assignment.remove(&member.id).unwrap_or_default();
                }
                self.transition(ClassicState::Stable, turn.wall().0);
                self.trace_end();
                self.answer_syncs(ErrorCode::None, turn);
            }
            Err(error) => {
                self.trace(Cause::of_group(CauseKind::NotStored, &error.to_string()));
                self.answer_syncs(error, turn);
                self.rebalance_or_complete(&format!("the assignment could not be stored: {error}"), turn, config);
            }
        }
    }

    fn answer_syncs(&mut self, error: ErrorCode, turn: &mut GroupTurn<'_>) {
        let waiting = self.members_mut().filter_map(|member| {
            let ticket = member.awaiting_sync.take()?;
            Some((ticket, member.id.clone(), member.assignment.clone()))
        });
        let waiting: Vec<(Ticket, Arc<str>, Bytes)> = waiting.collect();
        for (ticket, id, assignment) in waiting {
            let response = if error.is_error() { sync_refused(error) } else { self.synced(assignment) };
            turn.reply_now(ticket, response);
            // Restart the session, whose timer may have fired without effect while the member waited.
            self.start_session(&id, turn);
        }
    }
}
