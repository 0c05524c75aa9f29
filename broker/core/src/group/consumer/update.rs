//! Decides how a consumer group reacts to a member's heartbeat. The group does not change here: the decision is a
//! list of records.
//!
//! 1. [`MemberUpdate::revise_group`] updates the member's record, and bumps the group epoch if a subscription, the
//!    selected assignor or the metadata of the subscribed topics has changed.
//! 2. [`MemberUpdate::assign`] computes the target assignment for the group epoch, once it is due under
//!    `consumer.assignment.interval.ms`.
//! 3. [`MemberUpdate::reconcile`] moves the member one step towards its target.

use std::borrow::Cow;
use std::sync::Arc;

use super::reconcile::{MemberStep, reconcile};
use super::{ConsumerContext, ConsumerGroup, ConsumerMember, KnownMember, MemberChange};
use crate::group::journal::{Cause, CauseKind, TOPICS_CHANGED};
use crate::group::messages::GroupRefusal;
use crate::group::migration::UNKNOWN_METADATA_HASH;
use crate::group::records::{
    ConsumerRecord, CurrentAssignment, GroupEpoch, MemberInfo, MemberState, Partitions, TargetEpoch,
};
use crate::group::turn::{GroupTimer, GroupTurn, millis};

const OTHER_ASSIGNOR: &str = "asks for another assignor";

/// The input for handling one member's request: the member as the group knows it, and its updated metadata.
pub(in crate::group) struct MemberUpdate<'a> {
    pub group: &'a ConsumerGroup,
    pub known: KnownMember,
    pub info: MemberInfo,
    /// The partitions that the member reports as owned, or `None` if the request omits them.
    pub claimed: Option<Partitions>,
    pub joins: bool,
    /// Whether this update may compute a new target assignment.
    pub may_assign: bool,
    /// Whether the member may move towards its target. False for heartbeats of classic members, which do so only by
    /// rejoining.
    pub may_reconcile: bool,
}

/// The result of [`MemberUpdate::decide`].
pub(in crate::group) struct MemberDecision {
    /// The member after the decision.
    pub member: ConsumerMember,
    pub records: Vec<ConsumerRecord>,
    /// The rebalance causes to add to the group's history, if the records can be written.
    pub causes: Vec<Cause>,
    /// The previous member ID, if a static member has rejoined under a new one.
    pub replaced: Option<Arc<str>>,
    /// The group epoch after the decision, if the metadata hash of the subscribed topics was checked.
    pub checked_epoch: Option<i32>,
    /// The group's regular expressions have to be resolved.
    pub has_regexes_to_resolve: bool,
}

/// The result of [`MemberUpdate::revise_group`].
struct Revision {
    /// The group epoch, which may have been bumped.
    epoch: i32,
    has_new_subscription: bool,
    has_regexes_to_resolve: bool,
}

impl MemberUpdate<'_> {
    pub fn decide(
        &self,
        context: &ConsumerContext<'_>,
        turn: &mut GroupTurn<'_>,
    ) -> Result<MemberDecision, GroupRefusal> {
        let mut decision = MemberDecision {
            member: ConsumerMember { info: self.info.clone(), ..self.known.member.clone() },
            records: self.known.replacement.clone(),
            causes: Vec::new(),
            replaced: self.known.replaced.clone(),
            checked_epoch: None,
            has_regexes_to_resolve: false,
        };
        let revision = self.revise_group(&mut decision, context, turn)?;
        let (target_epoch, target) = self.assign(&mut decision, revision.epoch, context, turn);
        self.reconcile(&mut decision, target_epoch, &target, revision.has_new_subscription, context, turn)?;
        decision.has_regexes_to_resolve = revision.has_regexes_to_resolve;
        Ok(decision)
    }

    /// Returns this update as a change of the group's members.
    fn change<'a>(&'a self, member: &'a ConsumerMember) -> MemberChange<'a> {
        MemberChange { updated: Some(member), gone: self.known.replaced.as_slice() }
    }

    /// Adds the member's record if its metadata has changed, and bumps the group epoch if its subscription, the
    /// selected assignor or the metadata of the subscribed topics has changed. A new regex counts only once resolved.
    fn revise_group(
        &self,
        decision: &mut MemberDecision,
        context: &ConsumerContext<'_>,
        turn: &mut GroupTurn<'_>,
    ) -> Result<Revision, GroupRefusal> {
        let Self { group, known, .. } = self;
        let MemberDecision { member, records, causes, checked_epoch, .. } = decision;
        let change = self.change(member);

        let has_new_names = member.info.topics != known.member.info.topics;
        if member.info != known.member.info {
            records.push(ConsumerRecord::Member(member.id.clone(), Some(member.info.clone())));
        }
        let regex = group.revise_regexes(&known.member, member, change, context, turn.wall().0, records)?;
        let is_new = known.replacement.is_empty() && group.member(&member.id).is_none();
        causes.extend(known.arrival(group, member));

        let has_new_topics = has_new_names || (regex.is_changed && regex.is_resolved);
        // A member's new assignor only matters if it changes the one that the group selects.
        let has_new_assignor = member.info.assignor != known.member.info.assignor
            && group.assignor_after(change, context.config)
                != group.assignor_after(MemberChange::default(), context.config);
        let must_rise = has_new_topics || has_new_assignor;

        let mut epoch = group.epoch();
        if must_rise || group.needs_topic_check() {
            let metadata_hash = group.hash_after(change, context.topics);
            if must_rise || metadata_hash != group.epoch.metadata_hash {
                epoch += 1;
                let why = match () {
                    () if self.joins => format!("{} joins", member.id),
                    () if has_new_topics => format!("{} has changed its subscription", member.id),
                    () if has_new_assignor => format!("{} {OTHER_ASSIGNOR}", member.id),
                    () => "topics have changed".to_owned(),
                };
                turn.note_of_group(&group.id, format!("epoch {epoch}: {why}"));
                if !must_rise && group.epoch.metadata_hash != UNKNOWN_METADATA_HASH {
                    causes.push(Cause::of_group(CauseKind::Topics, TOPICS_CHANGED));
                } else if must_rise && !is_new {
                    let detail = if has_new_topics { "" } else { OTHER_ASSIGNOR };
                    causes.push(member.cause(CauseKind::Subscription, detail));
                }
                records.push(ConsumerRecord::Group(Some(GroupEpoch { epoch, metadata_hash })));
            }

            if group.has_partition_metadata {
                records.push(ConsumerRecord::PartitionMetadata { is_gone: true });
            }
            *checked_epoch = Some(epoch);
        }

        Ok(Revision {
            epoch,
            has_new_subscription: has_new_names || regex.is_changed,
            has_regexes_to_resolve: regex.is_due,
        })
    }

    /// Computes a new target assignment if one is needed and due. Returns the target epoch and the member's part of the
    /// assignment.
    fn assign(
        &self,
        decision: &mut MemberDecision,
        epoch: i32,
        context: &ConsumerContext<'_>,
        turn: &mut GroupTurn<'_>,
    ) -> (i32, Cow<'_, Partitions>) {
        let Self { group, .. } = self;
        let now_ms = turn.wall().0;
        let is_due =
            self.may_assign && group.is_assignment_due(now_ms, context.settings(&group.id).assignment_interval_ms);
        if !is_due || epoch <= group.target_epoch() {
            return (group.target_epoch(), group.target_of(&decision.member));
        }

        let target_epoch = TargetEpoch { epoch, timestamp: now_ms };
        let change = self.change(&decision.member);
        let assignor = group.assignor_after(change, context.config);
        let mut target = group.assign(target_epoch, change, context.topics, |input| assignor.assign(input));
        turn.note_of_group(&group.id, format!("epoch {epoch} is assigned by {assignor}"));

        let own = target.take(&decision.member.id);
        decision.records.extend(target.records);
        (epoch, Cow::Owned(own))
    }

    /// Moves the member one step towards its target assignment, and adds the record of that step.
    fn reconcile(
        &self,
        decision: &mut MemberDecision,
        target_epoch: i32,
        target: &Partitions,
        has_new_subscription: bool,
        context: &ConsumerContext<'_>,
        turn: &mut GroupTurn<'_>,
    ) -> Result<(), GroupRefusal> {
        let Self { group, known, .. } = self;
        let member = &mut decision.member;
        let before = &known.member.current;
        if self.may_reconcile && (has_new_subscription || !before.is_reconciled_to(target_epoch)) {
            let subscribed = group.subscribed(&member.info, context.topics);
            let step = MemberStep {
                epoch: target_epoch,
                target,
                subscribed: &subscribed,
                has_new_subscription,
                claimed: self.claimed.as_ref(),
            };
            let is_own = |owner: &Arc<str>| *owner == member.id || known.replaced.as_ref() == Some(owner);
            let is_free = |topic, partition| group.owner(topic, partition).is_none_or(is_own);
            member.current = Arc::new(reconcile(before, &step, is_free)?);
        }

        decision.records.extend(group.record_step(before, member, turn));
        Ok(())
    }
}

impl<K: Ord + Clone> ConsumerGroup<K> {
    /// Returns the record of a member's new assignment, or `None` if it equals `before`. Also starts or cancels the
    /// member's revocation timer.
    pub(in crate::group) fn record_step(
        &self,
        before: &Arc<CurrentAssignment<K>>,
        member: &ConsumerMember<K>,
        turn: &mut GroupTurn<'_>,
    ) -> Option<ConsumerRecord<K>> {
        if member.current == *before {
            return None;
        }
        // Classic members have JoinGroup and SyncGroup timers instead.
        if !member.is_classic() {
            let timer = GroupTimer::Revocation { group: self.id.clone(), member: member.id.clone() };
            match member.current.state {
                MemberState::Unrevoked => turn.schedule(timer, millis(member.info.rebalance_timeout_ms)),
                _ => turn.cancel(timer),
            }
        }
        Some(ConsumerRecord::Current(member.id.clone(), Some((*member.current).clone())))
    }
}
