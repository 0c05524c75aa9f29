//! StreamsGroupDescribe, and the storage of the topology descriptions that members send for it.

use std::sync::Arc;

use bytes::Bytes;
use odradek_common::ErrorCode;
use odradek_wire::streams_group_describe_response::{
    Assignment, DescribedGroup, Endpoint, KeyValue, Member, Subtopology, TaskIds, TaskOffset, TopicInfo, Topology,
    TopologyDescription, TopologyDescriptionGlobalStore, TopologyDescriptionNode, TopologyDescriptionSubtopology,
};
use odradek_wire::{
    Str, StreamsGroupTopologyDescriptionUpdateRequest as DescriptionUpdate, decode_versioned, encode_versioned,
    streams_group_topology_description_update_request as sent, streams_group_topology_value as stored,
};

use super::request::TaskOffsets;
use super::{ASSIGNOR, StreamsGroup, StreamsMember};
use crate::group::messages::GroupRefusal;
use crate::group::records::{Partitions, StreamsRecord, StreamsTopology, TaskSet, tasks_by_role, without_epochs};
use crate::group::topics::GroupTopics;

/// The size limit of an encoded topology description. It leaves half of a default-sized batch for the topology, which
/// is in the same record.
const DESCRIPTION_BYTES_MAX: usize = 512 * 1024;

/// The values of `TopologyDescriptionStatus`.
const NOT_REQUESTED: i8 = 0;
const NOT_STORED: i8 = 1;
const AVAILABLE: i8 = 3;

/// The node types in a topology description.
const SOURCE: i8 = 1;
const PROCESSOR: i8 = 2;
const SINK: i8 = 3;

impl StreamsGroup {
    pub(in crate::group) fn describe(&self, with_description: bool, topics: &GroupTopics) -> DescribedGroup {
        let topology = self.topology.as_deref();
        let description = topology.filter(|_| with_description).and_then(description);
        DescribedGroup {
            group_id: Str::from(&*self.members.id),
            group_state: Str::from_static(self.state().name()),
            group_epoch: self.members.epoch(),
            assignment_epoch: self.members.target_epoch(),
            assignor_name: Some(Str::from_static(ASSIGNOR)),
            topology: topology.map(|topology| self.describe_topology(topology, topics)),
            members: self.members.members().map(|member| self.describe_member(member)).collect(),
            topology_description_status: match description {
                Some(_) => AVAILABLE,
                None if with_description => NOT_STORED,
                None => NOT_REQUESTED,
            },
            topology_description: description,
            ..DescribedGroup::default()
        }
    }

    /// Describes the topology. Once the group is ready, internal topics show their actual partition counts.
    fn describe_topology(&self, topology: &StreamsTopology, topics: &GroupTopics) -> Topology {
        let topic = |topic: &stored::TopicInfo| {
            let real = self.basis.ready_topology.and_then(|_| topics.image().topic_by_name(&topic.name));
            TopicInfo {
                name: topic.name.clone(),
                partitions: real.map_or(topic.partitions, |real| real.partition_count()),
                replication_factor: topic.replication_factor,
                topic_configs: topic.topic_configs.iter().map(|config| pair(&config.key, &config.value)).collect(),
                ..TopicInfo::default()
            }
        };
        let subtopologies = topology.subtopologies.values().map(|one| Subtopology {
            subtopology_id: one.subtopology_id.clone(),
            source_topics: sorted(one.source_topics.iter().cloned(), |name| name),
            repartition_sink_topics: sorted(one.repartition_sink_topics.iter().cloned(), |name| name),
            state_changelog_topics: sorted(one.state_changelog_topics.iter().map(topic), |topic| &topic.name),
            repartition_source_topics: sorted(one.repartition_source_topics.iter().map(topic), |topic| &topic.name),
            ..Subtopology::default()
        });
        Topology { epoch: topology.epoch, subtopologies: Some(subtopologies.collect()), ..Topology::default() }
    }

    fn describe_member(&self, member: &StreamsMember) -> Member {
        let info = &member.info;
        let progress = self.progress.get(&member.id);
        // A member runs a task until it has confirmed the revocation.
        let mut held = without_epochs(&member.current.assigned);
        for (set, tasks) in without_epochs(&member.current.revoking) {
            held.entry(set).or_default().extend(tasks);
        }

        Member {
            member_id: Str::from(&*member.id),
            member_epoch: member.current.epoch,
            instance_id: info.instance_id.as_deref().map(Str::from),
            rack_id: info.rack_id.as_deref().map(Str::from),
            client_id: Str::from(&info.client_id),
            client_host: Str::from(&info.client_host),
            topology_epoch: info.streams.topology_epoch,
            process_id: Str::from(&info.streams.process_id),
            user_endpoint: (info.streams.endpoint.as_ref()).map(|(host, port)| Endpoint {
                host: host.into(),
                port: *port,
                ..Endpoint::default()
            }),
            client_tags: info.streams.tags.iter().map(|(key, value)| pair(key, value)).collect(),
            task_offsets: progress.map(|progress| offsets(&progress.offsets)).unwrap_or_default(),
            task_end_offsets: progress.map(|progress| offsets(&progress.end_offsets)).unwrap_or_default(),
            assignment: assignment(&held),
            target_assignment: self.members.target(&member.id).map(assignment).unwrap_or_default(),
            ..Member::default()
        }
    }

    /// Validates a new topology description, and adds its record to `records`. An oversized description is refused but
    /// stored as empty, so that members stop sending it.
    pub(in crate::group) fn update_description(
        &self,
        request: DescriptionUpdate,
        records: &mut Vec<StreamsRecord>,
    ) -> Result<(), GroupRefusal> {
        let DescriptionUpdate { member_id, topology_epoch, topology_description, .. } = request;
        self.members.expect_member(&member_id)?;
        let Some(topology) = self.topology.as_deref().filter(|topology| topology.epoch == topology_epoch) else {
            let own = self.topology.as_ref().map_or(-1, |topology| topology.epoch);
            let message =
                format!("Topology epoch {topology_epoch} does not match the group's current topology epoch {own}.");
            return Err(GroupRefusal::new(ErrorCode::StreamsInvalidTopologyEpoch, message));
        };

        check_description(&topology_description)?;
        let encoded = encode_versioned(&DescriptionUpdate { topology_description, ..DescriptionUpdate::default() }, 0);
        let encoded: Option<Bytes> = encoded.ok().filter(|encoded| encoded.len() <= DESCRIPTION_BYTES_MAX);
        let description = Some(encoded.clone().unwrap_or_default());
        if description != topology.description {
            records.push(StreamsRecord::Topology(Some(Arc::new(StreamsTopology { description, ..topology.clone() }))));
        }

        if encoded.is_none() {
            let message = format!("The description exceeds {DESCRIPTION_BYTES_MAX} bytes. The group works without it.");
            return Err(GroupRefusal::new(ErrorCode::StreamsTopologyDescriptionUpdateFailed, message));
        }
        Ok(())
    }
}

fn check_description(description: &sent::TopologyDescription) -> Result<(), GroupRefusal> {
    let stores = &description.global_stores;
    let nodes = description.subtopologies.iter().flat_map(|one| &one.nodes);
    let mut nodes = nodes.chain(stores.iter().flat_map(|store| [&store.source, &store.processor]));
    let problem = if let Some(node) = nodes.find(|node| !matches!(node.node_type, SOURCE | PROCESSOR | SINK)) {
        format!("Unknown topology node type: {}", node.node_type)
    } else if stores.iter().any(|store| store.source.node_type != SOURCE || store.processor.node_type != PROCESSOR) {
        "Global store must be composed of a source and a processor node.".to_owned()
    } else {
        return Ok(());
    };
    Err(GroupRefusal::new(ErrorCode::InvalidRequest, problem))
}

fn description(topology: &StreamsTopology) -> Option<TopologyDescription> {
    let sent = decode_versioned::<DescriptionUpdate>(topology.description.clone()?).ok()?.1.topology_description;
    let node = |node: sent::TopologyDescriptionNode| TopologyDescriptionNode {
        name: node.name,
        node_type: node.node_type,
        source_topics: node.source_topics,
        sink_topic: node.sink_topic,
        stores: node.stores,
        successors: node.successors,
        ..Default::default()
    };

    let subtopologies = sent.subtopologies.into_iter().map(|one| TopologyDescriptionSubtopology {
        subtopology_id: one.subtopology_id,
        nodes: one.nodes.into_iter().map(node).collect(),
        ..Default::default()
    });
    let stores = sent.global_stores.into_iter().map(|store| TopologyDescriptionGlobalStore {
        source: node(store.source),
        processor: node(store.processor),
        ..Default::default()
    });

    Some(TopologyDescription {
        subtopologies: subtopologies.collect(),
        global_stores: stores.collect(),
        ..Default::default()
    })
}

fn sorted<T>(items: impl Iterator<Item = T>, name: impl Fn(&T) -> &Str) -> Vec<T> {
    let mut items: Vec<T> = items.collect();
    items.sort_by(|one, other| name(one).cmp(name(other)));
    items
}

fn pair(key: &str, value: &str) -> KeyValue {
    KeyValue { key: key.into(), value: value.into(), ..KeyValue::default() }
}

fn offsets(offsets: &TaskOffsets) -> Vec<TaskOffset> {
    let offsets = offsets.iter().map(|((id, partition), offset)| TaskOffset {
        subtopology_id: Str::from(&**id),
        partition: *partition,
        offset: *offset,
        ..TaskOffset::default()
    });
    offsets.collect()
}

fn assignment(tasks: &Partitions<TaskSet>) -> Assignment {
    let [active_tasks, standby_tasks, warmup_tasks] = tasks_by_role(tasks, |subtopology_id, numbers| TaskIds {
        subtopology_id,
        partitions: numbers.iter().copied().collect(),
        ..TaskIds::default()
    });
    Assignment { active_tasks, standby_tasks, warmup_tasks, ..Assignment::default() }
}
