//! Validates the parts of a StreamsGroupHeartbeat that do not depend on the group, and converts its fields to the
//! group's types.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use odradek_common::ErrorCode;
use odradek_wire::streams_group_heartbeat_request::{Subtopology, TaskOffset, TopicInfo, Topology};
use odradek_wire::{Str, StreamsGroupHeartbeatRequest, streams_group_topology_value as stored};

use super::layout::{TASKS_MAX, TaskLayout};
use crate::group::consumer::check_names;
use crate::group::messages::{GroupClient, GroupRefusal};
use crate::group::records::{
    AWAY_EPOCH, MemberInfo, Partitions, StreamsTopology, TaskSet, partitions_of, tasks_with_roles,
};

/// The maximum number of task offsets kept per member while the topology is not ready, and they cannot be checked
/// against its tasks.
const UNCHECKED_OFFSETS_MAX: usize = 1_000;

pub(in crate::group) fn check_heartbeat(request: &StreamsGroupHeartbeatRequest) -> Result<(), GroupRefusal> {
    let invalid = |what: &str| Err(GroupRefusal::new(ErrorCode::InvalidRequest, what));
    if request.topology.iter().flat_map(|all| &all.subtopologies).any(|one| !one.source_topic_regex.is_empty()) {
        return invalid("Regular expressions for source topics are not supported yet.");
    }
    check_names(Some(&request.member_id), &request.group_id, request.instance_id.as_ref(), request.rack_id.as_ref())?;
    if [&request.task_offsets, &request.task_end_offsets].into_iter().flatten().any(|all| all.len() as i64 > TASKS_MAX)
    {
        return invalid(&format!("A heartbeat has the offsets of at most {TASKS_MAX} tasks."));
    }

    let lists =
        [("Active", &request.active_tasks), ("Standby", &request.standby_tasks), ("Warmup", &request.warmup_tasks)];
    match request.member_epoch {
        0 if request.rebalance_timeout_ms == -1 => invalid("RebalanceTimeoutMs must be provided in first request."),
        0 => {
            if let Some((role, _)) = lists.iter().find(|(_, list)| !list.as_ref().is_some_and(Vec::is_empty)) {
                return invalid(&format!("{role}Tasks must be empty when (re-)joining."));
            }
            let Some(topology) = &request.topology else {
                return invalid("Topology must be non-null when (re-)joining.");
            };
            check_topology(topology)
        }
        AWAY_EPOCH if request.instance_id.is_none() => invalid("InstanceId can't be null."),
        epoch @ ..AWAY_EPOCH => invalid(&format!("MemberEpoch is {epoch}, but must be greater than or equal to -2.")),
        _ if lists.iter().any(|(_, list)| list.is_some() != request.active_tasks.is_some()) => {
            invalid("If one task-type is non-null, all must be non-null.")
        }
        _ if request.topology.is_some() => invalid("Topology can only be provided when (re-)joining."),
        _ => Ok(()),
    }
}

fn check_topology(topology: &Topology) -> Result<(), GroupRefusal> {
    let invalid = |what: String| Err(GroupRefusal::new(ErrorCode::StreamsInvalidTopology, what));
    let is_below = |indexes: &[i16], end| indexes.iter().all(|index| usize::try_from(*index).is_ok_and(|n| n < end));

    if topology.epoch < 0 {
        return invalid(format!("The topology epoch is {}, but must not be negative.", topology.epoch));
    }

    let mut ids = BTreeSet::new();
    for one in &topology.subtopologies {
        let id = &one.subtopology_id;
        if let Some(topic) = one.state_changelog_topics.iter().find(|topic| topic.partitions != 0) {
            return invalid(format!(
                "Changelog topic {} must have an undefined partition count, but it is set to {}.",
                topic.name, topic.partitions
            ));
        }
        if let Some(topic) = one.repartition_source_topics.iter().find(|topic| topic.partitions < 0) {
            return invalid(format!("Repartition topic {} must not have a negative partition count.", topic.name));
        }

        if !ids.insert(id) {
            return invalid(format!("Two subtopologies have the id {id}."));
        }

        let is_valid = one.copartition_groups.iter().all(|group| {
            is_below(&group.source_topics, one.source_topics.len())
                && is_below(&group.repartition_source_topics, one.repartition_source_topics.len())
        });
        if !is_valid {
            return invalid(format!("A copartition group of subtopology {id} has an index that names no topic."));
        }
    }
    Ok(())
}

/// Copies a topology out of a request, so that it does not keep the request's buffer alive.
pub(super) fn stored_topology(topology: &Topology) -> StreamsTopology {
    let all = topology.subtopologies.iter().map(|one| (one.subtopology_id.as_str().into(), stored_subtopology(one)));
    StreamsTopology { epoch: topology.epoch, subtopologies: all.collect(), description: None }
}

fn stored_subtopology(one: &Subtopology) -> stored::Subtopology {
    let groups = one.copartition_groups.iter().map(|group| stored::CopartitionGroup {
        source_topics: group.source_topics.clone(),
        repartition_source_topics: group.repartition_source_topics.clone(),
        ..Default::default()
    });
    stored::Subtopology {
        subtopology_id: one.subtopology_id.detached(),
        source_topics: one.source_topics.iter().map(Str::detached).collect(),
        state_changelog_topics: one.state_changelog_topics.iter().map(stored_topic).collect(),
        repartition_sink_topics: one.repartition_sink_topics.iter().map(Str::detached).collect(),
        repartition_source_topics: one.repartition_source_topics.iter().map(stored_topic).collect(),
        copartition_groups: groups.collect(),
        ..Default::default()
    }
}

fn stored_topic(topic: &TopicInfo) -> stored::TopicInfo {
    let configs = topic.topic_configs.iter().map(|config| stored::TopicConfig {
        key: config.key.detached(),
        value: config.value.detached(),
        ..Default::default()
    });
    stored::TopicInfo {
        name: topic.name.detached(),
        partitions: topic.partitions,
        replication_factor: topic.replication_factor,
        topic_configs: configs.collect(),
        ..Default::default()
    }
}

/// Returns true if two topologies have the same subtopologies. Copartition groups are compared as sets, because their
/// order depends on the order in which an application lists its topics (KAFKA-21302).
pub(super) fn is_same_topology(one: &StreamsTopology, other: &StreamsTopology) -> bool {
    one.subtopologies.values().map(with_sorted_groups).eq(other.subtopologies.values().map(with_sorted_groups))
}

fn with_sorted_groups(subtopology: &stored::Subtopology) -> stored::Subtopology {
    let mut sorted = subtopology.clone();
    for group in &mut sorted.copartition_groups {
        group.source_topics.sort_unstable();
        group.repartition_source_topics.sort_unstable();
    }
    sorted
        .copartition_groups
        .sort_by_key(|group| (group.source_topics.clone(), group.repartition_source_topics.clone()));
    sorted
}

/// Returns the tasks that a member reports as owned, or `None` if the heartbeat omits them.
pub(super) fn claimed_tasks(request: &StreamsGroupHeartbeatRequest) -> Option<Partitions<TaskSet>> {
    let lists = [request.active_tasks.as_ref()?, request.standby_tasks.as_ref()?, request.warmup_tasks.as_ref()?];
    Some(partitions_of(tasks_with_roles(lists).map(|(role, one)| (role.of(&*one.subtopology_id), &*one.partitions))))
}

/// Updates a member's metadata from a heartbeat, which omits unchanged fields. A join omits the rack and the endpoint
/// only if the member has none, so a static member that returns does not inherit them.
pub(super) fn update_info(info: &mut MemberInfo, client: &GroupClient, request: &StreamsGroupHeartbeatRequest) {
    if request.member_epoch == 0 {
        info.rack_id = None;
    }
    client.update(info, request.instance_id.as_ref(), request.rack_id.as_ref(), request.rebalance_timeout_ms);
    let streams = &mut info.streams;
    if let Some(topology) = &request.topology {
        streams.topology_epoch = topology.epoch;
    }
    if let Some(process_id) = &request.process_id {
        streams.process_id = process_id.into();
    }
    if request.member_epoch == 0 || request.user_endpoint.is_some() {
        streams.endpoint = request.user_endpoint.as_ref().map(|endpoint| (String::from(&endpoint.host), endpoint.port));
    }
    if let Some(tags) = &request.client_tags {
        streams.tags = tags.iter().map(|tag| (String::from(&tag.key), String::from(&tag.value))).collect();
    }
}

/// The sum of each task's changelog offsets, by subtopology ID and task number.
pub(super) type TaskOffsets = BTreeMap<(Arc<str>, i32), i64>;

/// Converts reported task offsets, omitting tasks that do not exist, so that their number is bounded by the topology.
/// While the topology is not ready, `layout` is empty and a fixed limit applies.
pub(super) fn task_offsets(offsets: &[TaskOffset], topology: &StreamsTopology, layout: &TaskLayout) -> TaskOffsets {
    let existing = offsets.iter().filter_map(|one| {
        let (id, _) = topology.subtopologies.get_key_value(one.subtopology_id.as_str())?;
        let count = layout.get(id).map_or(i32::MAX, |tasks| tasks.count);
        (0..count).contains(&one.partition).then(|| ((id.clone(), one.partition), one.offset))
    });
    existing.take(if layout.is_empty() { UNCHECKED_OFFSETS_MAX } else { usize::MAX }).collect()
}

/// The changelog offsets and end offsets that a member has reported for its local task state.
#[derive(Clone, Debug, Default)]
pub(super) struct TaskProgress {
    pub offsets: TaskOffsets,
    pub end_offsets: TaskOffsets,
}

impl TaskProgress {
    pub fn update(&mut self, request: &StreamsGroupHeartbeatRequest, topology: &StreamsTopology, layout: &TaskLayout) {
        if let Some(offsets) = &request.task_offsets {
            self.offsets = task_offsets(offsets, topology, layout);
        }
        if let Some(offsets) = &request.task_end_offsets {
            self.end_offsets = task_offsets(offsets, topology, layout);
        }
    }
}
