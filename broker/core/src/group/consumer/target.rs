//! Computes a group's target assignment and its inputs, taking pending membership changes into account.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use odradek_common::TopicId;

use super::assign::{Assignor, AssignorInput, AssignorMember};
use super::{ConsumerConfig, ConsumerGroup, ConsumerMember, MemberChange, count};
use crate::group::records::{ConsumerRecord, MemberInfo, Partitions, TargetEpoch};
use crate::group::topics::GroupTopics;

/// A new target assignment.
pub(in crate::group) struct TargetAssignment<K = TopicId> {
    /// A record for each member whose target changes, followed by the record of the target epoch.
    pub records: Vec<ConsumerRecord<K>>,
    by_member: BTreeMap<Arc<str>, Partitions<K>>,
}

impl<K: Ord + Clone> TargetAssignment<K> {
    /// Removes and returns one member's part of the assignment.
    pub fn take(&mut self, member: &str) -> Partitions<K> {
        self.by_member.remove(member).unwrap_or_default()
    }
}

impl<K: Ord + Clone> ConsumerGroup<K> {
    /// Returns true if `interval_ms` has passed since the last target assignment, that assignment has no timestamp, or
    /// the clock has been set back to before it.
    pub(in crate::group) fn is_assignment_due(&self, now_ms: i64, interval_ms: i32) -> bool {
        let since = self.target_epoch.timestamp;
        since == 0 || interval_ms == 0 || !(since..since + i64::from(interval_ms)).contains(&now_ms)
    }

    /// Computes the target assignment for `epoch`. `assignor` receives the members as of `change`, ordered by ID, and
    /// returns each one's partitions in the same order.
    pub(in crate::group) fn retarget(
        &self,
        epoch: TargetEpoch,
        change: MemberChange<'_, K>,
        assignor: impl FnOnce(&[&ConsumerMember<K>]) -> Vec<Partitions<K>>,
    ) -> TargetAssignment<K> {
        let mut members: Vec<_> = self.members_after(change).collect();
        members.sort_by(|one, other| one.id.cmp(&other.id));
        let assigned = assignor(&members);
        assert_eq!(assigned.len(), members.len(), "an assignor gives each member its part");
        let by_member: BTreeMap<Arc<str>, Partitions<K>> =
            members.iter().map(|member| member.id.clone()).zip(assigned).collect();
        let changed = by_member.iter().filter(|(id, partitions)| self.target.get(*id) != Some(partitions));
        let mut records: Vec<_> = changed
            .map(|(id, partitions)| ConsumerRecord::TargetMember(id.clone(), Some(partitions.clone())))
            .collect();
        records.push(ConsumerRecord::Target(Some(epoch)));
        TargetAssignment { records, by_member }
    }
}

impl ConsumerGroup {
    /// Returns the metadata hash of all topics to which members will subscribe once `change` is applied.
    pub(in crate::group) fn hash_after(&self, change: MemberChange<'_>, topics: &GroupTopics) -> i64 {
        let mut names = self.names_after(change);
        let resolved = self.regexes_after(change).into_iter().filter_map(|regex| self.resolved.get(regex));
        names.extend(resolved.flat_map(|regex| &regex.topics));
        topics.hash(names)
    }

    /// Returns the existing topics to which a member subscribes, by name or by regex.
    pub(super) fn subscribed(&self, info: &MemberInfo, topics: &GroupTopics) -> BTreeSet<TopicId> {
        let resolved = self.resolved.get(&info.regex).filter(|_| !info.regex.is_empty());
        let names = info.topics.iter().chain(resolved.into_iter().flat_map(|resolved| &resolved.topics));
        names.filter_map(|name| topics.id(name)).collect()
    }

    /// Returns the enabled assignor that most members request once `change` is applied. A tie goes to the one that
    /// comes first in `group.consumer.assignors` (KAFKA-21566).
    pub(super) fn assignor_after(&self, change: MemberChange<'_>, config: &ConsumerConfig) -> Assignor {
        let mut votes = self.assignors.clone();
        for assignor in self.replaced_by(change).into_iter().filter_map(|member| member.info.assignor.as_ref()) {
            count(&mut votes, assignor, false);
        }
        if let Some(assignor) = change.updated.and_then(|updated| updated.info.assignor.as_ref()) {
            count(&mut votes, assignor, true);
        }
        let preferred = config.assignors.iter().min_by_key(|assignor| Reverse(votes.get(assignor.name())));
        preferred.copied().unwrap_or_default()
    }

    /// Runs `assignor` to compute the target assignment for `epoch`.
    pub(in crate::group) fn assign(
        &self,
        epoch: TargetEpoch,
        change: MemberChange<'_>,
        topics: &GroupTopics,
        assignor: impl FnOnce(&AssignorInput<'_>) -> Vec<Partitions>,
    ) -> TargetAssignment {
        self.retarget(epoch, change, |members| assignor(&self.assignor_input(members, topics)))
    }

    fn assignor_input<'a>(&'a self, members: &[&'a ConsumerMember], topics: &GroupTopics) -> AssignorInput<'a> {
        // Most members have the same subscription, so the previous member's topics can usually be reused.
        let mut last: Option<(&MemberInfo, Arc<BTreeSet<TopicId>>)> = None;
        let mut input = AssignorInput::default();
        static NOTHING: Partitions = Partitions::new();

        for member in members {
            let info = &member.info;
            let known = last.as_ref().filter(|(before, _)| before.topics == info.topics && before.regex == info.regex);
            let subscribed = match known {
                Some((_, subscribed)) => subscribed.clone(),
                None => {
                    let subscribed = self.subscribed(info, topics);
                    for topic in &subscribed {
                        input.partitions.entry(*topic).or_insert_with(|| topics.partition_count(*topic));
                    }
                    Arc::new(subscribed)
                }
            };

            let before = || self.target.get(self.static_members.get(info.instance_id.as_ref()?)?);
            input.members.push(AssignorMember {
                id: &member.id,
                instance_id: info.instance_id.as_deref(),
                topics: subscribed.clone(),
                target: self.target.get(&member.id).or_else(before).unwrap_or(&NOTHING),
            });
            last = Some((info, subscribed));
        }
        input
    }
}
