//! The partitions whose state share coordinators have to create or delete.
//!
//! ```text
//!   subscribed or altered ──► initializing ──► initialized ──► deleting ──► forgotten
//! ```
//! The work is derived from the group's record each time, so a new coordinator continues it. A deleted topic stays where it is
//! for as long as it can be restored.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use odradek_common::{Offset, PartitionIndex, TopicId, TopicIdPartition};
use odradek_metadata::Topic;

use super::ShareGroup;
use crate::group::messages::ShareStateWork;
use crate::group::records::{ShareTopic, ShareTopics};
use crate::group::topics::GroupTopics;

/// The names of purged topics that a group remembers.
const GONE_NAMES_MAX: usize = 100;

impl ShareGroup {
    /// State can be lost without the group, as by a restore from a bucket. Only members would miss it.
    fn needs_verification(&self) -> bool {
        !self.is_verified && !self.members.is_empty()
    }

    /// Members that joined during a deletion get new state at once. At their next heartbeat, the topic would pass for a new one.
    pub(in crate::group) fn complete(&self, next: &mut ShareTopics, done: &ShareStateWork, topics: &GroupTopics) {
        next.complete(done);
        let deleted = done.delete.iter().filter_map(|(id, _)| topics.topic(*id));
        for topic in deleted.filter(|topic| self.members.is_subscribed(&topic.name)) {
            next.initialize(topic, 0..topic.partition_count());
        }
    }

    pub(in crate::group) fn has_work(&self, topics: &GroupTopics) -> bool {
        self.needs_verification() || self.topics.is_changing(topics)
    }

    pub(in crate::group) fn work(&self, topics: &GroupTopics) -> ShareStateWork {
        let ShareTopics { initializing, initialized, deleting } = &self.topics;
        let verifies = self.needs_verification();
        // All records of an added partition or an awaited topic are newer than the group, whatever `share.auto.offset.reset` says.
        let new = partitions(initializing).map(|one| (one, initialized.get(&one.topic_id).map(|_| Offset::ZERO)));
        let old = partitions(initialized).filter(|_| verifies).map(|one| (one, None));
        let exists = |one: &TopicIdPartition| topics.image().partition(one.topic_id, one.partition).is_some();
        let count = |id| topics.image().existing_or_kept_topic(id).map_or(0, |topic| topic.partition_count());
        ShareStateWork {
            epoch: self.members.epoch(),
            create: new.chain(old).filter(|(one, _)| exists(one)).collect(),
            delete: deleting.keys().map(|id| (*id, count(*id))).collect(),
            verifies,
        }
    }
}

impl ShareTopics {
    pub fn initialized_partitions(&self) -> impl Iterator<Item = TopicIdPartition> {
        partitions(&self.initialized)
    }

    pub(in crate::group) fn ids(&self) -> impl Iterator<Item = TopicId> {
        self.initializing.keys().chain(self.initialized.keys()).chain(self.deleting.keys()).copied()
    }

    /// Whether no partition has state, or is getting some.
    pub(in crate::group) fn is_empty(&self) -> bool {
        self.initializing.is_empty() && self.deleting.is_empty() && self.initialized_partitions().next().is_none()
    }

    pub(super) fn is_changing(&self, topics: &GroupTopics) -> bool {
        !self.deleting.is_empty() || self.initializing.keys().any(|id| topics.topic(*id).is_some())
    }

    pub(super) fn initialized_count(&self, id: TopicId) -> usize {
        self.initialized.get(&id).map_or(0, |topic| topic.partitions.len())
    }

    /// Notes that partitions need state. False while the topic's former state is being deleted.
    pub(in crate::group) fn initialize(&mut self, topic: &Topic, indexes: impl IntoIterator<Item = i32>) -> bool {
        if self.deleting.contains_key(&topic.id) {
            return false;
        }
        let done = self.initialized.get(&topic.id);
        for index in indexes.into_iter().filter(|index| done.is_none_or(|done| !done.partitions.contains(index))) {
            add(&mut self.initializing, topic.id, &topic.name, index);
        }
        true
    }

    /// Notes that a topic without state starts at offset 0, if the group has waited for it: its members subscribed before it existed, or
    /// it replaces a topic of its name. A restored or mirrored topic may bring records that are older than that.
    pub(super) fn await_topic(&mut self, topic: &Topic, was_subscribed: bool) {
        let is_replacement = self.initialized.values().any(|known| known.name == topic.name);
        let is_empty_at_first = topic.restored_epoch.is_none() && topic.mirror.is_none();
        if (was_subscribed || is_replacement) && is_empty_at_first && !self.ids().any(|id| id == topic.id) {
            self.initialized.insert(topic.id, ShareTopic { name: topic.name.clone(), partitions: BTreeSet::new() });
        }
    }

    /// Notes that the state of a topic has to be deleted. False if it has none.
    pub(in crate::group) fn delete(&mut self, id: TopicId) -> bool {
        if let Some(topic) = self.initializing.remove(&id).or(self.initialized.remove(&id)) {
            self.deleting.insert(id, topic.name);
        }
        self.deleting.contains_key(&id)
    }

    /// Forgets the partitions of topics that are gone for good. Share coordinators remove their state on their own. A name stays until
    /// another topic has replaced it.
    pub(in crate::group) fn forget(&mut self, is_gone: impl Fn(TopicId) -> bool) {
        self.initializing.retain(|id, _| !is_gone(*id));
        let mut gone = Vec::from_iter(self.initialized.extract_if(.., |id, _| is_gone(*id)));
        // Those that have just gone come first.
        gone.sort_by_key(|(_, topic)| topic.partitions.is_empty());
        for (id, ShareTopic { name, .. }) in gone.into_iter().take(GONE_NAMES_MAX) {
            if self.initialized.values().all(|known| known.name != name) {
                self.initialized.insert(id, ShareTopic { name, partitions: BTreeSet::new() });
            }
        }
        self.deleting.retain(|id, _| !is_gone(*id));
    }

    /// Needs no metadata: a topic may have been deleted since the work began (KAFKA-19198).
    fn complete(&mut self, done: &ShareStateWork) {
        for (TopicIdPartition { topic_id, partition }, _) in &done.create {
            if let Some(topic) = self.initializing.get_mut(topic_id)
                && topic.partitions.remove(&partition.0)
            {
                add(&mut self.initialized, *topic_id, &topic.name, partition.0);
            }
        }
        self.initializing.retain(|_, topic| !topic.partitions.is_empty());
        for (id, _) in &done.delete {
            self.deleting.remove(id);
        }
    }
}

fn add(topics: &mut BTreeMap<TopicId, ShareTopic>, id: TopicId, name: &Arc<str>, index: i32) {
    let topic = topics.entry(id).or_insert_with(|| ShareTopic { name: name.clone(), partitions: BTreeSet::new() });
    topic.partitions.insert(index);
}

fn partitions(topics: &BTreeMap<TopicId, ShareTopic>) -> impl Iterator<Item = TopicIdPartition> {
    topics.iter().flat_map(|(id, topic)| {
        topic.partitions.iter().map(|index| TopicIdPartition { topic_id: *id, partition: PartitionIndex(*index) })
    })
}
