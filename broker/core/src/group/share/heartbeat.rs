//! Validates and handles ShareGroupHeartbeat.
//!
//! As in a consumer group, one assignment serves all members that join within `share.assignment.interval.ms`. Two rules
//! shorten the time until a new member receives its first record. A member that waits for share-partition state or for
//! its first partitions gets a short heartbeat interval. A topic that no member reads yet is assigned at once.

use std::collections::BTreeSet;
use std::sync::Arc;

use odradek_common::config::ShareGroupSettings;
use odradek_common::{ErrorCode, optional_assert};
use odradek_wire::share_group_heartbeat_response::{Assignment, TopicPartitions};
use odradek_wire::{ShareGroupHeartbeatRequest, ShareGroupHeartbeatResponse, Str};

use super::{ASSIGNOR, ShareGroup, assign};
use crate::group::consumer::{ConsumerMember, MemberChange, check_names};
use crate::group::journal::{Cause, CauseKind, TOPICS_CHANGED};
use crate::group::messages::{GroupClient, GroupRefusal};
use crate::group::records::{
    Assigned, ConsumerRecord, GroupEpoch, LEFT_EPOCH, Partitions, ShareRecord, TargetEpoch, assigned_in,
};
use crate::group::topics::GroupTopics;
use crate::group::turn::GroupTurn;

/// The heartbeat interval when a group begins to wait for share-partition state to be initialized.
const WAITING_INTERVAL_MS_MIN: i32 = 10;

/// Validates the fields of a heartbeat that do not depend on the group's state.
pub(in crate::group) fn check_heartbeat(request: &ShareGroupHeartbeatRequest) -> Result<(), GroupRefusal> {
    check_names(Some(&request.member_id), &request.group_id, None, request.rack_id.as_ref())?;
    let problem = match request.member_epoch {
        0 if request.subscribed_topic_names.as_ref().is_none_or(Vec::is_empty) => {
            "SubscribedTopicNames must be set in first request."
        }
        epoch if epoch < LEFT_EPOCH => "MemberEpoch is invalid.",
        _ => return Ok(()),
    };
    Err(GroupRefusal::new(ErrorCode::InvalidRequest, problem))
}

/// The heartbeat of a member that joins or stays.
pub(in crate::group) struct ShareHeartbeat<'a> {
    pub group: &'a ShareGroup,
    pub client: &'a GroupClient,
    pub request: &'a ShareGroupHeartbeatRequest,
    pub settings: &'a ShareGroupSettings,
    pub topics: &'a GroupTopics,
}

/// The result of [`ShareHeartbeat::decide`].
#[derive(Default)]
pub(in crate::group) struct ShareDecision {
    pub records: Vec<ShareRecord>,
    /// Set if the current group epoch must be rewritten with a new metadata hash. Unlike a new epoch in `records`, this
    /// does not count as a rebalance.
    pub rehashed: Option<GroupEpoch>,
    pub causes: Vec<Cause>,
    /// True if some subscribed partitions have no share-partition state yet.
    pub is_waiting: bool,
    /// True if the member has no partitions, and the next target assignment is not due yet.
    awaits_assignment: bool,
    pub response: ShareGroupHeartbeatResponse,
}

impl ShareDecision {
    /// Returns true if the heartbeat found nothing to change or to wait for.
    pub fn is_settled(&self) -> bool {
        self.records.is_empty() && self.rehashed.is_none() && !self.is_waiting
    }

    fn write(&mut self, record: ConsumerRecord) {
        self.records.push(ShareRecord::Members(record));
    }
}

impl ShareHeartbeat<'_> {
    pub fn decide(&self, turn: &mut GroupTurn<'_>) -> Result<ShareDecision, GroupRefusal> {
        let Self { group, request, .. } = *self;
        let id = request.member_id.as_str().into();
        // A share group member owns nothing exclusively, so its previous epoch is always acceptable.
        let known = group.members.find_member(&id, request.member_epoch, None, Some(&Partitions::new()))?;
        let before = &known.member;
        let mut member = before.clone();
        self.client.update(&mut member.info, None, request.rack_id.as_ref(), -1);
        if let Some(names) = &request.subscribed_topic_names {
            member.info.topics = Arc::new(names.iter().map(|name| Arc::from(name.as_str())).collect());
        }

        let mut decision = ShareDecision::default();
        decision.causes.extend(known.arrival(&group.members, &member));
        if member.info != before.info {
            decision.write(ConsumerRecord::Member(id.clone(), Some(member.info.clone())));
        }

        if self.is_up_to_date(before) && member.info.topics == before.info.topics {
            optional_assert!(self.would_stay_unchanged(before), "a checked share group has no work left");
        } else {
            self.advance(before, &mut member, &mut decision, turn);
        }

        let assigned = &member.current.assigned;
        let has_missed_response = request.member_epoch != before.current.epoch;
        let has_changed = member.current != before.current && *assigned != before.current.assigned;
        let has_assignment = has_missed_response || request.subscribed_topic_names.is_some() || has_changed;
        decision.response = ShareGroupHeartbeatResponse {
            member_id: Some(Str::from(&*id)),
            member_epoch: member.current.epoch,
            heartbeat_interval_ms: self.interval_ms(&decision, turn),
            assignment: has_assignment.then(|| wire_assignment(assigned)),
            ..ShareGroupHeartbeatResponse::default()
        };
        Ok(decision)
    }

    /// Returns true if the group's topics have been checked since their last change, and the member has its assignment
    /// for the group epoch. Its heartbeat then need not visit topics or partitions.
    fn is_up_to_date(&self, member: &ConsumerMember) -> bool {
        let members = &self.group.members;
        self.group.checked_version == Some(self.topics.version())
            && members.target_epoch() == members.epoch()
            && member.current.epoch == members.epoch()
    }

    /// Computes in full what [`Self::is_up_to_date`] concludes.
    fn would_stay_unchanged(&self, member: &ConsumerMember) -> bool {
        let names = self.group.members.names_after(MemberChange::default());
        let mut decision = ShareDecision::default();
        self.initialize(&names, &mut decision);
        decision.is_settled()
            && self.group.hash(names, self.topics) == self.group.members.metadata_hash()
            && assigned_in(0, &self.target_of(member)) == member.current.assigned
    }

    /// Brings the group epoch, the target assignment and the member's assignment up to date.
    fn advance(
        &self,
        before: &ConsumerMember,
        member: &mut ConsumerMember,
        decision: &mut ShareDecision,
        turn: &mut GroupTurn<'_>,
    ) {
        let epoch = self.revise_group(member, member.info.topics != before.info.topics, decision, turn);
        let (target_epoch, target) = self.assign(member, epoch, decision, turn);
        let current = Arc::make_mut(&mut member.current);
        current.assigned = assigned_in(0, &target);
        if current.epoch != target_epoch {
            current.enter(target_epoch);
        }
        if *current != *before.current {
            decision.write(ConsumerRecord::Current(member.id.clone(), Some(current.clone())));
        }
    }

    /// Returns the member's target assignment, without topics that are deleted or no longer subscribed to.
    fn target_of(&self, member: &ConsumerMember) -> Partitions {
        let mut own = self.group.members.target_of(member).into_owned();
        own.retain(|id, _| self.topics.topic(*id).is_some_and(|topic| member.info.topics.contains(&topic.name)));
        own
    }

    /// Bumps the group epoch if the subscription or the subscribed topics have changed, unless it is enough to set
    /// `decision.rehashed`. Returns the resulting group epoch.
    fn revise_group(
        &self,
        member: &ConsumerMember,
        has_new_topics: bool,
        decision: &mut ShareDecision,
        turn: &mut GroupTurn<'_>,
    ) -> i32 {
        let members = &self.group.members;
        let names = members.names_after(MemberChange { updated: has_new_topics.then_some(member), gone: &[] });
        self.initialize(&names, decision);
        let metadata_hash = self.group.hash(names, self.topics);
        if !has_new_topics && metadata_hash == members.metadata_hash() {
            return members.epoch();
        }

        // As in Kafka, newly initialized partitions need no further epoch if the current one has not been assigned yet.
        let is_unassigned_epoch = members.epoch() > members.target_epoch();
        if is_unassigned_epoch && !has_new_topics && !decision.is_waiting && self.has_unassigned() {
            decision.rehashed = Some(GroupEpoch { epoch: members.epoch(), metadata_hash });
            return members.epoch();
        }

        let epoch = members.epoch() + 1;
        let why = if members.member(&member.id).is_none() {
            format!("{} joins", member.id)
        } else if has_new_topics {
            decision.causes.push(member.cause(CauseKind::Subscription, ""));
            format!("{} has changed its subscription", member.id)
        } else {
            let detail = if self.has_unassigned() { "partitions are ready to be assigned" } else { TOPICS_CHANGED };
            decision.causes.push(Cause::of_group(CauseKind::Topics, detail));
            detail.to_owned()
        };

        turn.note_of_group(&members.id, format!("epoch {epoch}: {why}"));
        decision.write(ConsumerRecord::Group(Some(GroupEpoch { epoch, metadata_hash })));
        epoch
    }

    fn has_unassigned(&self) -> bool {
        let members = &self.group.members;
        let is_read = |id| self.topics.topic(id).is_some_and(|topic| members.is_subscribed(&topic.name));
        let mut partitions = self.group.topics.initialized_partitions();
        partitions.any(|one| is_read(one.topic_id) && members.owner(one.topic_id, one.partition.0).is_none())
    }

    /// Sets `decision.is_waiting` if partitions of these topics have no share-partition state, and marks them as
    /// initializing unless their previous state is still being deleted.
    fn initialize(&self, names: &BTreeSet<&Arc<str>>, decision: &mut ShareDecision) {
        let known = &self.group.topics;
        let mut next = None;
        for topic in names.iter().filter_map(|name| self.topics.image().topic_by_name(name)) {
            let all = 0..topic.partition_count();
            if known.initialized_count(topic.id) < all.len() {
                let next = next.get_or_insert_with(|| known.clone());
                next.await_topic(topic, self.group.members.is_subscribed(&topic.name));
                next.initialize(topic, all);
            }
        }
        decision.is_waiting = next.is_some();
        if next.as_ref().is_some_and(|next| next != known) {
            decision.records.push(ShareRecord::Topics(next));
        }
    }

    /// Computes a new target assignment if one is needed and due. Returns the target epoch and the member's part of the
    /// assignment.
    fn assign(
        &self,
        member: &ConsumerMember,
        epoch: i32,
        decision: &mut ShareDecision,
        turn: &mut GroupTurn<'_>,
    ) -> (i32, Partitions) {
        let members = &self.group.members;
        let timestamp = turn.wall().0;
        let own = self.target_of(member);

        if epoch <= members.target_epoch() {
            return (members.target_epoch(), own);
        }
        let is_due = members.is_assignment_due(timestamp, self.settings.assignment_interval_ms)
            || own.is_empty() && self.has_unread_topic(member);
        if !is_due {
            decision.awaits_assignment = own.is_empty();
            return (members.target_epoch(), own);
        }

        let change = MemberChange { updated: Some(member), gone: &[] };
        let mut target = members.assign(TargetEpoch { epoch, timestamp }, change, self.topics, |input| {
            assign::assign(input, &self.group.topics.initialized)
        });
        turn.note_of_group(&members.id, format!("epoch {epoch} is assigned by {ASSIGNOR}"));
        let own = target.take(&member.id);
        decision.records.extend(target.records.into_iter().map(ShareRecord::Members));
        (epoch, own)
    }

    /// Returns true if one of the member's topics has share-partition state, and is in no member's target assignment.
    fn has_unread_topic(&self, member: &ConsumerMember) -> bool {
        let members = &self.group.members;
        let topics = member.info.topics.iter().filter_map(|name| self.topics.id(name));
        let mut unread = BTreeSet::from_iter(topics.filter(|id| self.group.topics.initialized_count(*id) > 0));
        let mut targets = members.members().filter_map(|other| members.target(&other.id));
        while !unread.is_empty()
            && let Some(target) = targets.next()
        {
            for id in target.keys() {
                unread.remove(id);
            }
        }
        !unread.is_empty()
    }

    /// Returns the heartbeat interval. While the group waits for share-partition state, it starts short and grows with
    /// the wait, so that unavailable share coordinators do not cause a flood of heartbeats.
    fn interval_ms(&self, decision: &ShareDecision, turn: &GroupTurn<'_>) -> i32 {
        let usual = self.settings.heartbeat_interval_ms;
        if !decision.is_waiting {
            return if decision.awaits_assignment { usual.min(self.settings.assignment_interval_ms) } else { usual };
        }
        let waited = self.group.waiting_since.map(|since| turn.now.instant.saturating_since(since)).unwrap_or_default();
        i32::try_from(waited.as_millis() / 4).unwrap_or(usual).max(WAITING_INTERVAL_MS_MIN).min(usual)
    }
}

fn wire_assignment(assigned: &Assigned) -> Assignment {
    let topics = assigned.iter().map(|(topic_id, partitions)| TopicPartitions {
        topic_id: *topic_id,
        partitions: partitions.keys().copied().collect(),
        ..TopicPartitions::default()
    });
    Assignment { topic_partitions: topics.collect(), ..Assignment::default() }
}
