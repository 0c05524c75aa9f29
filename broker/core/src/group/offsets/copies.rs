//! Offsets whose key has another name than their topic: it was deleted and its name is in use again, or it was restored under a
//! new name (`docs/decisions/0026`).
//!
//! Compaction keeps one record for each key. Before a tombstone or a record of another topic takes a key, the offset there is
//! *parked*: copied to a key that stands for its topic's id. An offset of an open transaction is copied within that transaction.
//! Nothing is moved back.
//! Readers look under every name that the id has had, and the latest commit counts. The expiry removes older copies.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use odradek_common::{Offset, TopicId};

use super::{OffsetView, Offsets, StoredOffset};
use crate::coordinator::InTransaction;
use crate::group::records::{CommittedOffset, OffsetKey};

/// The pairs of topic id and key's name that records have had. Nearly every id has one name, and every name one id.
#[derive(Clone, Debug, Default)]
pub(super) struct StoredNames {
    by_id: BTreeMap<TopicId, BTreeSet<Arc<str>>>,
    by_name: BTreeMap<Arc<str>, BTreeSet<TopicId>>,
}

impl StoredNames {
    pub fn insert(&mut self, id: TopicId, name: &Arc<str>) {
        if !id.is_zero() && !self.by_id.get(&id).is_some_and(|names| names.contains(name)) {
            self.by_id.entry(id).or_default().insert(name.clone());
            self.by_name.entry(name.clone()).or_default().insert(id);
        }
    }

    fn retain(&mut self, ids: &BTreeSet<TopicId>) {
        self.by_id.retain(|id, _| ids.contains(id));
        self.by_name.retain(|_, of_name| {
            of_name.retain(|id| ids.contains(id));
            !of_name.is_empty()
        });
    }
}

/// A record that parks an offset.
#[derive(Clone, Debug)]
pub(in crate::group) struct ParkedOffset {
    pub key: OffsetKey,
    pub offset: CommittedOffset,
    /// The open transaction that the offset belongs to.
    pub transaction: Option<InTransaction>,
}

/// The position in the log at which a client committed the offset.
fn committed_at((position, offset): &StoredOffset) -> Offset {
    offset.copied_from.unwrap_or(*position)
}

impl Offsets {
    /// The keys beside `key` that may have an offset of the same group and partition in this topic.
    fn other_keys(&self, key: &OffsetKey, topic_id: TopicId) -> impl Iterator<Item = OffsetKey> {
        let names = self.names.by_id.get(&topic_id).into_iter().flatten();
        names.filter(|name| **name != key.topic).map(|name| key.under(name.clone()))
    }

    /// The latest of the offsets that `read` finds in this topic, under any key.
    fn latest<'a>(
        &self,
        key: &OffsetKey,
        topic_id: TopicId,
        read: impl Fn(&OffsetKey) -> Option<&'a StoredOffset>,
    ) -> Option<&'a StoredOffset> {
        // An offset in a deleted topic says nothing about the topic that has its name now.
        let own = read(key).filter(|(_, offset)| offset.is_in(topic_id));
        let others = self.other_keys(key, topic_id).filter_map(|key| read(&key));
        let others = others.filter(|(_, offset)| offset.topic_id == topic_id);
        own.into_iter().chain(others).max_by_key(|stored| (committed_at(stored), stored.0))
    }

    /// The offset in this topic. `key` has the name by which offsets without a topic id are found.
    pub fn find(&self, key: &OffsetKey, topic_id: TopicId, view: OffsetView) -> Option<&StoredOffset> {
        self.latest(key, topic_id, |key| self.view(key, view))
    }

    /// Whether an open transaction has an offset of this partition in this topic.
    pub(super) fn is_pending_in(&self, key: &OffsetKey, topic_id: TopicId) -> bool {
        self.pending_at(key).any(|offset| offset.is_in(topic_id))
            || self.other_keys(key, topic_id).any(|key| self.pending_at(&key).any(|offset| offset.topic_id == topic_id))
    }

    /// The offset under this key, if it is the one in force in this topic, and no open transaction may replace it.
    pub fn uncontested(&self, key: &OffsetKey, topic_id: TopicId) -> Option<&CommittedOffset> {
        let is_contested = self.is_pending(key) || self.is_pending_in(key, topic_id) || self.is_outdated(key);
        self.get(key).filter(|offset| offset.is_in(topic_id) && !is_contested)
    }

    /// Whether this is the one record of its topic and partition that readers receive.
    pub(super) fn is_valid_copy(&self, key: &OffsetKey, stored: &StoredOffset, view: OffsetView) -> bool {
        let topic_id = stored.1.topic_id;
        self.other_keys(key, topic_id).next().is_none()
            || self.find(key, topic_id, view).is_some_and(|(position, _)| *position == stored.0)
    }

    /// Whether another key has a later commit in the same topic and partition.
    pub fn is_outdated(&self, key: &OffsetKey) -> bool {
        let Some(stored) = self.committed.get(key) else { return false };
        let latest = self.find(key, stored.1.topic_id, OffsetView::Latest);
        latest.is_some_and(|latest| committed_at(latest) > committed_at(stored))
    }

    /// Whether this key has an offset, committed or in an open transaction, that satisfies `is_wanted`.
    fn holds(&self, key: &OffsetKey, is_wanted: impl Fn(&CommittedOffset) -> bool) -> bool {
        self.get(key).into_iter().chain(self.pending_at(key)).any(is_wanted)
    }

    /// All keys with an offset of this partition in this topic.
    pub fn keys_in(&self, key: &OffsetKey, topic_id: TopicId) -> Vec<OffsetKey> {
        let own = self.holds(key, |offset| offset.is_in(topic_id)).then(|| key.clone());
        let others = self.other_keys(key, topic_id).filter(|key| self.holds(key, |offset| offset.topic_id == topic_id));
        own.into_iter().chain(others).collect()
    }

    /// The records that must precede a record of `topic_id` under this key, so that the offsets of other topics stay.
    /// `None` stands for a tombstone that is to remove no topic's offsets.
    pub fn to_park(&self, key: &OffsetKey, topic_id: Option<TopicId>) -> Vec<ParkedOffset> {
        let ids = self.names.by_name.get(&key.topic).into_iter().flatten().copied();
        let others = ids.filter(|id| topic_id.is_none_or(|own| *id != own && !own.is_zero()));
        let displaced = others.filter(|id| self.holds(key, |offset| offset.topic_id == *id));
        displaced.flat_map(|id| self.missing_copies(&key.parked(id), id)).collect()
    }

    /// The records that keep the committed offsets without a topic id, under the ids that these names have had.
    pub fn to_park_by_name(&self, ids: &BTreeMap<&str, TopicId>) -> Vec<ParkedOffset> {
        let without_id = self.committed.iter().filter(|(_, (_, offset))| offset.topic_id.is_zero());
        let parked = without_id.filter_map(|(key, stored)| {
            let topic_id = *ids.get(&*key.topic)?;
            let copied_from = Some(committed_at(stored));
            let offset = CommittedOffset { topic_id, copied_from, expire_timestamp: -1, ..stored.1.clone() };
            Some(ParkedOffset { key: key.parked(topic_id), offset, transaction: None })
        });
        parked.collect()
    }

    /// The offsets of one topic and partition that its parked key lacks.
    fn missing_copies(&self, parked: &OffsetKey, topic_id: TopicId) -> Vec<ParkedOffset> {
        let copy = |stored: &StoredOffset, transaction| ParkedOffset {
            key: parked.clone(),
            // The format with a client's own retention has no field for the topic's id.
            offset: CommittedOffset {
                copied_from: Some(committed_at(stored)),
                expire_timestamp: -1,
                ..stored.1.clone()
            },
            transaction,
        };
        let is_after =
            |stored: &StoredOffset, other: Option<&StoredOffset>| Some(committed_at(stored)) > other.map(committed_at);
        let committed = self.find(parked, topic_id, OffsetView::Latest);
        let missing = committed.filter(|stored| is_after(stored, self.committed.get(parked)));
        let mut copies = Vec::from_iter(missing.map(|stored| copy(stored, None)));
        for ((producer, offsets), epoch) in self.pending.iter().zip(self.epochs.values()) {
            if let Some(stored) = self.latest(parked, topic_id, |key| offsets.get(key))
                && is_after(stored, committed)
                && is_after(stored, offsets.get(parked))
            {
                copies.push(copy(stored, Some(InTransaction { producer: *producer, epoch: *epoch, guard: None })));
            }
        }
        copies
    }

    /// Forgets the names of topics that have no offsets any more.
    pub fn forget_unused_names(&mut self) {
        let pending = self.pending.values().flat_map(BTreeMap::values).map(|(_, offset)| offset.topic_id);
        let ids = self.topic_ids().chain(pending).collect();
        self.names.retain(&ids);
    }
}
