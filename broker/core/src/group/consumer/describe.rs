//! ConsumerGroupDescribe, and consumer groups in ListGroups.

use std::collections::BTreeMap;
use std::sync::Arc;

use odradek_common::TopicId;
use odradek_wire::Str;
use odradek_wire::consumer_group_describe_response::{Assignment, DescribedGroup, Member, TopicPartitions};
use odradek_wire::list_groups_response::ListedGroup;

use super::{ConsumerConfig, ConsumerGroup, ConsumerMember, ConsumerState, MemberChange};
use crate::group::topics::GroupTopics;

/// The values of `MemberType` in ConsumerGroupDescribe (KIP-1099).
const CLASSIC_MEMBER: i8 = 0;
const CONSUMER_MEMBER: i8 = 1;

impl<K> ConsumerGroup<K> {
    pub(in crate::group) fn listed(&self, state: ConsumerState) -> ListedGroup {
        ListedGroup {
            group_id: Str::from(&*self.id),
            protocol_type: Str::from_static(self.kind.name()),
            group_state: Str::from_static(state.name()),
            group_type: Str::from_static(self.kind.name()),
            ..ListedGroup::default()
        }
    }
}

impl ConsumerGroup {
    pub(in crate::group) fn describe(&self, topics: &GroupTopics, config: &ConsumerConfig) -> DescribedGroup {
        DescribedGroup {
            group_id: Str::from(&*self.id),
            group_state: Str::from_static(self.state().name()),
            group_epoch: self.epoch(),
            assignment_epoch: self.target_epoch(),
            assignor_name: Str::from_static(self.assignor_after(MemberChange::default(), config).name()),
            members: self.members.values().map(|member| self.describe_member(member, topics)).collect(),
            error_message: None,
            ..DescribedGroup::default()
        }
    }

    fn describe_member(&self, member: &ConsumerMember, topics: &GroupTopics) -> Member {
        let info = &member.info;
        let current = &member.current;
        let optional = |text: &Option<Arc<str>>| text.as_deref().map(Str::from);

        let mut held: BTreeMap<TopicId, Vec<i32>> = BTreeMap::new();
        for (topic, partition) in current.held() {
            held.entry(topic).or_default().push(partition);
        }
        let target = self.target.get(&member.id).into_iter().flatten();
        let target = target.map(|(topic, partitions)| (*topic, partitions.iter().copied().collect()));

        Member {
            member_id: Str::from(&*member.id),
            instance_id: optional(&info.instance_id),
            rack_id: optional(&info.rack_id),
            member_epoch: current.epoch,
            client_id: Str::from(&info.client_id),
            client_host: Str::from(&info.client_host),
            subscribed_topic_names: info.topics.iter().map(|topic| Str::from(&**topic)).collect(),
            subscribed_topic_regex: Some(Str::from(&*info.regex)),
            assignment: named(held, topics),
            target_assignment: named(target, topics),
            member_type: if member.is_classic() { CLASSIC_MEMBER } else { CONSUMER_MEMBER },
            ..Member::default()
        }
    }
}

/// Converts partitions to their wire format with topic names, omitting deleted topics.
fn named(partitions: impl IntoIterator<Item = (TopicId, Vec<i32>)>, topics: &GroupTopics) -> Assignment {
    let topic_partitions = partitions.into_iter().filter_map(|(topic_id, partitions)| {
        let topic_name = Str::from(&*topics.topic(topic_id)?.name);
        Some(TopicPartitions { topic_id, topic_name, partitions, ..TopicPartitions::default() })
    });
    Assignment { topic_partitions: topic_partitions.collect(), ..Assignment::default() }
}
