//! ConsumerGroupHeartbeat, and the timers of consumer groups. Members of share groups and streams groups leave in the
//! same way.

use std::sync::Arc;
use std::time::Duration;

use odradek_common::seeded_bugs::{Bug, active};
use odradek_common::{ErrorCode, Uuid};
use odradek_wire::{ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse, Str};

use super::{GroupShard, context, share, streams};
use crate::coordinator::{CoordinatorEvent, TIMER_RETRY_AFTER, Ticket};
use crate::group::classic::ClassicState;
use crate::group::consumer::{
    ConsumerGroup, ConsumerMember, MemberChange, MemberDecision, MemberUpdate, claimed_partitions, heartbeat_refused,
    heartbeat_response, member_timers, updated_info,
};
use crate::group::journal::{Cause, CauseKind, Journals};
use crate::group::messages::{GroupClient, GroupKind, GroupRefusal, GroupResponse};
use crate::group::migration;
use crate::group::records::{AWAY_EPOCH, ConsumerRecord, GroupRecord, LEFT_EPOCH};
use crate::group::turn::{GroupTimer, GroupTurn, millis};

impl GroupShard {
    pub(super) fn expect_consumer_group(&self, id: &str) -> Result<&ConsumerGroup, GroupRefusal> {
        self.consumers.get(id).ok_or_else(|| self.not_found(id, GroupKind::Consumer))
    }

    // ---- heartbeats ----

    pub(super) fn consumer_heartbeat(
        &mut self,
        ticket: Ticket,
        client: &GroupClient,
        request: &ConsumerGroupHeartbeatRequest,
        turn: &mut GroupTurn<'_>,
    ) {
        let response = match request.member_epoch {
            LEFT_EPOCH | AWAY_EPOCH => self.leave_by_heartbeat(request, turn),
            _ => self.heartbeat_of_member(client, request, turn),
        };
        turn.reply(ticket, GroupResponse::ConsumerHeartbeat(response.unwrap_or_else(heartbeat_refused)));
    }

    /// Creates the consumer group for a joining member. An empty classic group with the same ID is replaced, and one
    /// with members is upgraded if that is allowed.
    fn create_consumer_group(&self, id: &str, records: &mut Vec<GroupRecord>) -> Result<ConsumerGroup, GroupRefusal> {
        let id: Arc<str> = id.into();
        match self.groups.get(&id) {
            None if self.kind_of(&id).is_some() => Err(GroupKind::Consumer.mismatch(&id)),
            None => Ok(ConsumerGroup::new(id)),
            Some(classic) if classic.is(ClassicState::Empty) => {
                if !classic.is_simple() {
                    records.push(GroupRecord::Group(id.clone(), None));
                }
                Ok(ConsumerGroup::new(id))
            }
            Some(classic) => migration::upgrade(classic, &self.config.consumer, &self.topics, records),
        }
    }

    fn heartbeat_of_member(
        &mut self,
        client: &GroupClient,
        request: &ConsumerGroupHeartbeatRequest,
        turn: &mut GroupTurn<'_>,
    ) -> Result<ConsumerGroupHeartbeatResponse, GroupRefusal> {
        let id = request.group_id.as_str();
        let joins = request.member_epoch == 0;
        let context = context(&self.config, &self.topics);

        let mut records: Vec<GroupRecord> = Vec::new();
        let created;
        let group = match self.consumers.get(id) {
            Some(group) => group,
            None if joins => {
                created = self.create_consumer_group(id, &mut records)?;
                &created
            }
            // The group was downgraded when this member was removed. GROUP_ID_NOT_FOUND would be fatal for the client.
            None if let Some(classic) = self.groups.get(id) => {
                let found = classic.check_member(&request.member_id, request.instance_id.as_deref());
                let message = format!("Member {} is not a member of group {id}.", request.member_id);
                return Err(GroupRefusal::new(found.err().unwrap_or(ErrorCode::UnknownMemberId), message));
            }
            None if self.kind_of(id).is_some() => return Err(GroupKind::Consumer.mismatch(id)),
            None => {
                let message = format!("Consumer group {id} not found.");
                return Err(GroupRefusal::new(ErrorCode::GroupIdNotFound, message));
            }
        };

        group.check_room(&request.member_id, request.instance_id.as_deref(), context.config.size_max)?;
        let member_id: Arc<str> = match request.member_id.as_str() {
            "" => Uuid::from_random(turn.rng.bytes16()).to_string().into(),
            id => id.into(),
        };
        let claimed = request.topic_partitions.as_deref().map(claimed_partitions);
        let known =
            group.find_member(&member_id, request.member_epoch, request.instance_id.as_deref(), claimed.as_ref())?;

        let info = updated_info(&known.member.info, client, request);
        let update = MemberUpdate { group, known, info, claimed, joins, may_assign: true, may_reconcile: true };
        let decision = update.decide(&context, turn)?;
        let response = heartbeat_response(id, request, &update.known.member.current, &decision, &context);

        let session = GroupTimer::Session { group: group.id.clone(), member: decision.member.id.clone() };
        turn.schedule(session, millis(context.settings(id).session_timeout_ms));
        // Only these heartbeats trigger regex resolution, because it needs a client's permissions. Every member with a
        // regex sends them.
        if decision.has_regexes_to_resolve {
            turn.schedule(GroupTimer::Regexes(group.id.clone()), Duration::ZERO);
            self.regex_filters.insert(group.id.clone(), client.topics.clone());
        }

        if let Some(classic) = self.groups.get_mut(id) {
            if classic.member_count() > 0 {
                self.journals.because(Cause::of_group(CauseKind::ToConsumer, ""));
            }
            migration::dismiss_members(classic, turn);
        }

        self.apply(id, records, decision, turn);
        Ok(response)
    }

    /// Writes the records in `before` and then those of the decision, and notes its causes in the rebalance history.
    pub(super) fn apply(
        &mut self,
        id: &str,
        before: Vec<GroupRecord>,
        decision: MemberDecision,
        turn: &mut GroupTurn<'_>,
    ) {
        if let Some(epoch) = decision.checked_epoch
            && let Some(group) = self.consumers.get_mut(id)
        {
            group.on_topics_checked(epoch);
        }
        self.journal_decision(&decision);
        before.into_iter().for_each(|record| turn.record(record));
        let id: Arc<str> = id.into();
        for record in decision.records {
            write(&id, record, turn);
        }
    }

    pub(super) fn journal_decision(&mut self, decision: &MemberDecision) {
        for cause in &decision.causes {
            self.journals.because(cause.clone());
        }
        if let Some(old) = &decision.replaced {
            self.journals.rename(old, &decision.member.id);
        }
    }

    // ---- members leave ----

    fn leave_by_heartbeat(
        &mut self,
        request: &ConsumerGroupHeartbeatRequest,
        turn: &mut GroupTurn<'_>,
    ) -> Result<ConsumerGroupHeartbeatResponse, GroupRefusal> {
        let id = request.group_id.as_str();
        let group = self.consumers.get(id).ok_or_else(|| self.not_found(id, GroupKind::Consumer))?;
        let member = group.find_leaving(&request.member_id, request.instance_id.as_deref())?;
        let leaving = member.id.clone();
        if request.member_epoch == AWAY_EPOCH {
            write(&group.id, leave_for_a_while(&group.id, member, &mut self.journals, turn), turn);
        } else {
            self.remove_members(id, &[leaving], (CauseKind::Left, "has left"), turn);
        }
        Ok(ConsumerGroupHeartbeatResponse {
            member_id: Some(Str::from(request.member_id.as_str())),
            member_epoch: request.member_epoch,
            ..ConsumerGroupHeartbeatResponse::default()
        })
    }

    /// Removes members from a group and bumps its epoch. A consumer group that has only classic members left is
    /// downgraded instead, if that is allowed.
    pub(super) fn remove_members(
        &mut self,
        id: &str,
        members: &[Arc<str>],
        cause: (CauseKind, &str),
        turn: &mut GroupTurn<'_>,
    ) {
        if let Some(group) = self.shares.get(id) {
            dismiss(&group.members, members, cause, &mut self.journals, turn);
            return share::write(&group.members.id, group.remove(members, &self.topics), turn);
        }
        if let Some(group) = self.streams.get(id) {
            dismiss(&group.members, members, cause, &mut self.journals, turn);
            return streams::write(&group.members.id, group.remove(members), turn);
        }

        let Some(group) = self.consumers.get(id) else { return };
        dismiss(group, members, cause, &mut self.journals, turn);
        let change = MemberChange { updated: None, gone: members };
        if migration::may_downgrade(group, change, &self.config) {
            return self.downgrade(id, change, turn);
        }

        let epoch = group.epoch() + 1;
        for record in group.remove(members, group.hash_after(change, &self.topics)) {
            write(&group.id, record, turn);
        }
        turn.note_of_group(id, format!("epoch {epoch}: members have left"));
    }

    /// Converts a consumer group, as of `change`, into a classic group.
    pub(super) fn downgrade(&mut self, id: &str, change: MemberChange<'_>, turn: &mut GroupTurn<'_>) {
        let Some(group) = self.consumers.get(id) else { return };
        self.journals.because(Cause::of_group(CauseKind::ToClassic, ""));
        self.downgraded = Some(migration::downgrade(group, change, &self.topics, turn));
    }

    // ---- timers ----

    /// Returns whether a member must revoke partitions or tasks, or `None` if the member does not exist or is in a
    /// classic group.
    fn has_to_revoke(&self, id: &str, member: &str) -> Option<bool> {
        if let Some(group) = self.streams.get(id) {
            return Some(group.members.member(member)?.current.has_to_revoke());
        }
        let group = self.consumers.get(id).or_else(|| Some(&self.shares.get(id)?.members))?;
        Some(group.member(member)?.current.has_to_revoke())
    }

    pub(super) fn on_consumer_session_timeout(&mut self, group: &str, member: &Arc<str>, turn: &mut GroupTurn<'_>) {
        if self.has_to_revoke(group, member).is_some() {
            let cause = (CauseKind::SessionTimeout, "was not heard of within the session timeout");
            self.remove_members(group, std::slice::from_ref(member), cause, turn);
        }
    }

    pub(super) fn on_revocation_timeout(&mut self, group: &str, member: &Arc<str>, turn: &mut GroupTurn<'_>) {
        if self.has_to_revoke(group, member) == Some(true) {
            let cause = (CauseKind::RebalanceTimeout, "did not give its partitions up in time");
            self.remove_members(group, std::slice::from_ref(member), cause, turn);
        }
    }

    /// Removes a classic member of a consumer group that has not sent its JoinGroup or SyncGroup in time.
    pub(super) fn on_classic_member_timeout(
        &mut self,
        group: &str,
        member: &Arc<str>,
        what: &str,
        turn: &mut GroupTurn<'_>,
    ) {
        let found = self.consumers.get(group).and_then(|group| group.member(member));
        if found.is_some_and(ConsumerMember::is_classic) {
            self.remove_members(group, std::slice::from_ref(member), (CauseKind::RebalanceTimeout, what), turn);
        }
    }

    pub(super) fn resolve_regexes(&mut self, id: &str, turn: &mut GroupTurn<'_>) {
        let (Some(visible), Some(group)) = (self.regex_filters.remove(id), self.consumers.get_mut(id)) else { return };
        let resolution = group.resolve_regexes(&context(&self.config, &self.topics), &visible, turn.wall().0);
        for record in resolution.records {
            write(&group.id, record, turn);
        }
        if let Some(epoch) = resolution.raised {
            turn.note_of_group(id, format!("epoch {epoch}: regular expressions were resolved"));
            self.journals.because(Cause::of_group(CauseKind::Topics, "regular expressions were resolved"));
            group.on_topics_checked(epoch);
        }
    }
}

/// Logs that members are leaving, notes it in the rebalance history, and cancels their rebalance timers.
fn dismiss<K: Ord + Clone>(
    group: &ConsumerGroup<K>,
    members: &[Arc<str>],
    (kind, what): (CauseKind, &str),
    journals: &mut Journals,
    turn: &mut GroupTurn<'_>,
) {
    for member in members.iter().filter_map(|member| group.member(member)) {
        let detail = if kind == CauseKind::RebalanceTimeout { what } else { "" };
        journals.because(member.cause(kind, detail));
    }
    for member in members {
        member_timers(&group.id, member).into_iter().for_each(|timer| turn.cancel(timer));
        // The member will not retry. If the records cannot be appended, this short session timer retries the removal.
        if !active(Bug::RefusedTimerIsSpent) {
            let session = GroupTimer::Session { group: group.id.clone(), member: member.clone() };
            turn.schedule(session, TIMER_RETRY_AFTER);
        }
    }
    turn.note_of_group(&group.id, format!("{} {what}", members.join(", ")));
}

/// Notes that a static member has left temporarily, and returns the record of its new state.
pub(super) fn leave_for_a_while<K: Ord + Clone>(
    group: &Arc<str>,
    member: &ConsumerMember<K>,
    journals: &mut Journals,
    turn: &mut GroupTurn<'_>,
) -> ConsumerRecord<K> {
    turn.note_of_group(group, format!("{} has left for a while", member.id));
    // The member has nothing to revoke while it is away.
    turn.cancel(GroupTimer::Revocation { group: group.clone(), member: member.id.clone() });
    journals.because(member.cause(CauseKind::Away, ""));
    ConsumerRecord::Current(member.id.clone(), Some(member.away()))
}

/// Adds a consumer group record to the turn. Callers pass a group epoch record only for a new epoch, so it counts as a
/// rebalance.
fn write(group: &Arc<str>, record: ConsumerRecord, turn: &mut GroupTurn<'_>) {
    if matches!(record, ConsumerRecord::Group(Some(_))) {
        turn.count(CoordinatorEvent::ConsumerRebalance);
    }
    turn.record(GroupRecord::Consumer(group.clone(), record));
}
