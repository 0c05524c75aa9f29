//! Replays group records, which also creates and removes the groups.
//!
//! A group ID may pass from one group type to another. Compaction may then leave offsets that precede their group's
//! records, or drop the former group's tombstones while the log is being loaded (KAFKA-20254). A record with a value
//! therefore replaces any group of another type with the same ID, and a tombstone affects only a group of its own type.
//! The offsets are kept in both cases.

use std::sync::Arc;

use super::GroupShard;
use crate::coordinator::Origin;
use crate::group::classic::ClassicGroup;
use crate::group::consumer::ConsumerGroup;
use crate::group::messages::GroupKind;
use crate::group::records::{CommittedOffset, ConsumerRecord, GroupMetadata, OffsetKey, ShareRecord, StreamsRecord};
use crate::group::share::ShareGroup;
use crate::group::streams::StreamsGroup;

impl GroupShard {
    fn vacate(&mut self, id: &str) {
        self.groups.remove(id);
        self.consumers.remove(id);
        self.shares.remove(id);
        self.streams.remove(id);
    }

    pub(super) fn replay_offset(&mut self, origin: Origin, key: OffsetKey, value: Option<CommittedOffset>) {
        // Share groups have no offsets. An older release that skipped share group records may have reused the ID for a
        // group that does.
        if value.is_some() && matches!(self.kind_of(&key.group), None | Some(GroupKind::Share)) {
            self.vacate(&key.group);
            self.groups.insert(key.group.clone(), ClassicGroup::new(key.group.clone(), self.now_ms));
        }
        self.offsets.replay(origin, key, value);
    }

    pub(super) fn replay_classic(&mut self, id: Arc<str>, metadata: Option<GroupMetadata>) {
        let Some(metadata) = metadata else {
            if let Some(group) = self.groups.remove(&id) {
                self.journals.carry(group.generation, group.members().map(|member| &member.id));
                self.journals.on_gone(&id);
            }
            return;
        };
        let downgraded = self.downgraded.take().filter(|group| group.id == id);
        if !self.is_loaded || !self.groups.contains_key(&id) {
            let group = downgraded.unwrap_or_else(|| ClassicGroup::from_record(id.clone(), metadata));
            self.vacate(&id);
            self.groups.insert(id, group);
        }
    }

    pub(super) fn replay_consumer(&mut self, origin: Origin, id: Arc<str>, record: ConsumerRecord) {
        if record == ConsumerRecord::Group(None) {
            self.consumers.remove(&id);
            return self.journals.on_gone(&id);
        }
        let is_new = !record.is_tombstone() && !self.consumers.contains_key(&id);
        if is_new {
            self.vacate(&id);
            self.consumers.insert(id.clone(), ConsumerGroup::new(id.clone()));
        }
        if let Some(group) = self.consumers.get_mut(&id) {
            group.replay_journaled(record, origin.written.0, is_new, &mut self.journals, |topic| Some(*topic));
        }
    }

    pub(super) fn replay_share(&mut self, origin: Origin, id: Arc<str>, record: ShareRecord) {
        if record == ShareRecord::Members(ConsumerRecord::Group(None)) {
            self.shares.remove(&id);
            return self.journals.on_gone(&id);
        }
        let is_new = !record.is_tombstone() && !self.shares.contains_key(&id);
        if is_new {
            self.vacate(&id);
            self.shares.insert(id.clone(), ShareGroup::new(id.clone()));
            self.journals.on_created(&id);
        }
        if let Some(group) = self.shares.get_mut(&id) {
            group.replay(record, origin.written.0, is_new, &mut self.journals);
        }
    }

    pub(super) fn replay_streams(&mut self, origin: Origin, id: Arc<str>, record: StreamsRecord) {
        if record == StreamsRecord::Members(ConsumerRecord::Group(None)) {
            self.streams.remove(&id);
            self.gathering.remove(&id);
            return self.journals.on_gone(&id);
        }
        let is_new = !record.is_tombstone() && !self.streams.contains_key(&id);
        if is_new {
            self.vacate(&id);
            self.streams.insert(id.clone(), StreamsGroup::new(id.clone()));
        }
        if let Some(group) = self.streams.get_mut(&id) {
            group.replay(record, origin.written.0, is_new, &mut self.journals, &self.topics);
        }
    }
}
