//! ListGroups, DescribeGroups, ConsumerGroupDescribe and DeleteGroups.

use std::sync::Arc;

use odradek_common::ErrorCode;
use odradek_wire::consumer_group_describe_response as consumer_response;
use odradek_wire::delete_groups_response::DeletableGroupResult;
use odradek_wire::describe_groups_response::{DescribedGroup, DescribedGroupMember};
use odradek_wire::list_groups_response::ListedGroup;
use odradek_wire::{ConsumerProtocolAssignment, Str, decode_versioned_up_to};

use super::{GroupShard, share, streams};
use crate::coordinator::Ticket;
use crate::group::classic::ClassicState;
use crate::group::messages::{GroupKind, GroupResponse};
use crate::group::records::{GroupRecord, OffsetKey};
use crate::group::turn::GroupTurn;

/// The first DescribeGroups version that returns an error for a missing group (KIP-1043).
const GROUP_ID_NOT_FOUND: i16 = 6;

impl GroupShard {
    pub(super) fn list(&self, states: &[Str], types: &[Str]) -> Vec<ListedGroup> {
        let is_any = |wanted: &[Str], name: &str| {
            wanted.is_empty() || wanted.iter().any(|wanted| wanted.trim().eq_ignore_ascii_case(name))
        };
        let of_type = |kind: GroupKind| is_any(types, kind.name());
        let groups =
            self.groups.values().filter(|group| of_type(GroupKind::Classic) && !self.uncommitted.contains(&group.id));
        let consumers = self.consumers.values().filter(|_| of_type(GroupKind::Consumer));
        let shares = self.shares.values().filter(|_| of_type(GroupKind::Share));
        let streams = self.streams.values().filter(|_| of_type(GroupKind::Streams));

        let listed = groups.map(|group| ListedGroup {
            group_id: Str::from(&*group.id),
            protocol_type: group.protocol_type.as_deref().map(Str::from).unwrap_or_default(),
            group_state: Str::from_static(group.state().name()),
            group_type: Str::from_static(GroupKind::Classic.name()),
            ..ListedGroup::default()
        });
        listed
            .chain(consumers.map(|group| group.listed(group.state())))
            .chain(shares.map(|group| group.members.listed(group.state())))
            .chain(streams.map(|group| group.members.listed(group.state())))
            .filter(|group| is_any(states, &group.group_state))
            .collect()
    }

    pub(super) fn describe(&self, id: &Str, api_version: i16) -> DescribedGroup {
        let group = self.groups.get(id.as_str()).filter(|group| !self.uncommitted.contains(&group.id));
        let Some(group) = group else {
            let has_error = api_version >= GROUP_ID_NOT_FOUND;
            return DescribedGroup {
                group_id: id.clone(),
                group_state: Str::from_static(ClassicState::Dead.name()),
                error_code: if has_error { ErrorCode::GroupIdNotFound.code() } else { 0 },
                error_message: has_error.then(|| self.not_found(id, GroupKind::Classic).message.into()),
                ..DescribedGroup::default()
            };
        };

        // Report the protocol, member metadata and assignments only for a stable group. They can change until the next
        // assignment is stored, and eager members have already given up the last one (KAFKA-21648).
        let protocol = group.protocol_name.as_deref().filter(|_| group.is(ClassicState::Stable));
        let members = group.members().map(|member| DescribedGroupMember {
            member_id: Str::from(&*member.id),
            group_instance_id: member.instance_id.as_deref().map(Str::from),
            client_id: Str::from(&member.client_id),
            client_host: Str::from(&member.client_host),
            member_metadata: protocol.map(|protocol| member.metadata(protocol)).unwrap_or_default(),
            member_assignment: protocol.map(|_| member.assignment.clone()).unwrap_or_default(),
            ..DescribedGroupMember::default()
        });

        DescribedGroup {
            error_message: None,
            group_id: id.clone(),
            group_state: Str::from_static(group.state().name()),
            protocol_type: group.protocol_type.as_deref().map(Str::from).unwrap_or_default(),
            protocol_data: protocol.map(Str::from).unwrap_or_default(),
            members: members.collect(),
            ..DescribedGroup::default()
        }
    }

    pub(super) fn describe_consumer_group(&self, id: &Str) -> consumer_response::DescribedGroup {
        match self.expect_consumer_group(id) {
            Ok(group) => group.describe(&self.topics, &self.config.consumer),
            Err(refusal) => consumer_response::DescribedGroup {
                group_id: id.clone(),
                error_code: refusal.code.code(),
                error_message: Some(refusal.message.into()),
                ..consumer_response::DescribedGroup::default()
            },
        }
    }

    /// Returns the offset keys of all partitions that are currently assigned to members of classic, consumer and
    /// streams groups.
    pub(super) fn assigned(&self) -> Vec<OffsetKey> {
        let mut keys = Vec::new();
        let mut add = |group: &Arc<str>, topic: &str, partitions: &[i32]| {
            let topic: Arc<str> = topic.into();
            let key = |partition: &i32| OffsetKey { group: group.clone(), topic: topic.clone(), partition: *partition };
            keys.extend(partitions.iter().map(key));
        };

        for group in self.groups.values().filter(|group| group.is_consumer_group()) {
            let assignments = group.members().map(|member| member.assignment.clone());
            for (_, assignment) in assignments.flat_map(decode_versioned_up_to::<ConsumerProtocolAssignment>) {
                assignment.assigned_partitions.iter().for_each(|one| add(&group.id, &one.topic, &one.partitions));
            }
        }

        for group in self.consumers.values() {
            let held =
                group.members().flat_map(|member| member.current.assigned.iter().chain(&member.current.revoking));
            for (topic, partitions) in held.filter_map(|(id, partitions)| Some((self.topics.topic(*id)?, partitions))) {
                add(&group.id, &topic.name, &Vec::from_iter(partitions.keys().copied()));
            }
        }

        for (id, group) in &self.streams {
            let Some(topology) = &group.topology else { continue };
            let held = group.members.members().flat_map(|member| topology.partitions_of(member, true, &self.topics));
            held.for_each(|(topic, partitions)| add(id, topic, &partitions));
        }
        keys
    }

    pub(super) fn delete_groups(&mut self, ticket: Ticket, ids: Vec<Str>, turn: &mut GroupTurn<'_>) {
        let mut results = Vec::with_capacity(ids.len());
        for id in ids {
            let error = self.prepare_deletion(&id, turn);
            if !error.is_error() {
                let group: Arc<str> = id.as_str().into();
                self.remove_offsets(&group, turn);
                turn.note_of_group(&group, "deleted on request".to_owned());
                self.remove_group(&group, turn);
            }
            results.push(DeletableGroupResult {
                group_id: id,
                error_code: error.code(),
                ..DeletableGroupResult::default()
            });
        }
        turn.reply(ticket, GroupResponse::Delete(results));
    }

    /// Checks that a group can be deleted now. For an empty share group that still has share-partition state, this
    /// starts deleting that state and returns COORDINATOR_LOAD_IN_PROGRESS.
    fn prepare_deletion(&self, id: &str, turn: &mut GroupTurn<'_>) -> ErrorCode {
        let classic = self.groups.get(id).filter(|group| !group.is(ClassicState::Dead));
        let is_empty = (classic.map(|group| group.is(ClassicState::Empty)))
            .or_else(|| Some(self.consumers.get(id)?.is_empty()))
            .or_else(|| Some(self.shares.get(id)?.members.is_empty()))
            .or_else(|| Some(self.streams.get(id)?.members.is_empty()));
        match (is_empty, self.shares.get(id).filter(|group| !group.topics.is_empty())) {
            (None, _) => ErrorCode::GroupIdNotFound,
            (Some(false), _) => ErrorCode::NonEmptyGroup,
            (Some(true), None) => ErrorCode::None,
            (Some(true), Some(group)) => {
                share::change_topics(group, turn, |topics| group.topics.ids().for_each(|id| _ = topics.delete(id)));
                ErrorCode::CoordinatorLoadInProgress
            }
        }
    }

    /// Writes tombstones for all records of a group except its offsets.
    pub(super) fn remove_group(&self, id: &Arc<str>, turn: &mut GroupTurn<'_>) {
        if let Some(group) = self.consumers.get(id) {
            group.tombstones().into_iter().for_each(|record| turn.record(GroupRecord::Consumer(id.clone(), record)));
        } else if let Some(group) = self.shares.get(id) {
            share::write(id, group.tombstones(), turn);
        } else if let Some(group) = self.streams.get(id) {
            streams::write(id, group.tombstones(), turn);
        } else {
            turn.record(GroupRecord::Group(id.clone(), None));
        }
    }
}
