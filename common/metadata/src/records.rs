//! An image as the records that rebuild it from an empty one.

use odradek_common::{PartitionIndex, TopicId};
use odradek_proto::metadata::{self as proto, Record, record::Kind};

use crate::balance::Goal;
use crate::deleted::restoration_records;
use crate::losses::Loss;
use crate::remote::head_record;
use crate::types::{BrokerRegistration, DirectoryId, PartitionRegistration, Replicas, directory};
use crate::{ConfigResource, Configs, Image, Topic};

impl crate::ControllerRegistration {
    /// The record that registers this controller.
    pub fn record(&self) -> Kind {
        Kind::RegisterController(proto::RegisterControllerRecord {
            controller_id: self.id.0,
            host: self.host.clone(),
            port: u32::from(self.port),
            has_moved: self.has_moved,
        })
    }
}

impl Image {
    /// Returns the records that rebuild this image when replayed into [`Image::new`] at [`Image::offset`]. No record
    /// needs a later one. The iterator is lazy, so the records of a large cluster need not all be in memory at once.
    pub fn to_records(&self) -> impl Iterator<Item = Record> + Send {
        let cluster = (!self.cluster_id.is_empty())
            .then(|| Kind::Cluster(proto::ClusterRecord { cluster_id: self.cluster_id.to_string() }));
        let features = self.features.iter().map(|(name, level)| {
            Kind::FeatureLevel(proto::FeatureLevelRecord { name: name.clone(), level: i32::from(*level) })
        });
        let controllers = self.controllers.values().map(crate::ControllerRegistration::record);
        let brokers = self.brokers.values().map(|broker| Kind::RegisterBroker(register_broker_record(broker)));
        let topics = self.topics.values().flat_map(|topic| topic_records(topic));
        let configs = self.configs.iter().flat_map(|(resource, configs)| config_records(resource.clone(), configs));
        let producer_ids = (self.next_producer_id != 0).then_some(Kind::ProducerIds(proto::ProducerIdsRecord {
            broker_id: -1,
            broker_epoch: -1,
            next_producer_id: self.next_producer_id,
        }));

        cluster
            .into_iter()
            .chain(features)
            .chain(controllers)
            .chain(brokers)
            .chain(self.removed_topics.to_records())
            .chain(self.remote.to_records())
            .chain(self.mirror_records())
            .chain(self.kept_topic_records())
            .chain(topics)
            .chain(configs)
            .chain(producer_ids)
            .chain(self.security.to_records())
            .chain(self.losses.all().map(Loss::record))
            .chain(self.balance_holds().map(|(subject, until)| subject.record(until)))
            .map(|kind| Record { kind: Some(kind) })
    }
}

pub(crate) fn topic_records(topic: &Topic) -> impl Iterator<Item = Kind> + Send {
    let head = Kind::Topic(proto::TopicRecord { name: topic.name.to_string(), topic_id: topic.id.0.to_vec() });
    let partitions =
        topic.partitions().map(|(index, partition)| Kind::Partition(partition_record(topic.id, index, partition)));
    let remote_heads = topic
        .partitions()
        .filter_map(|(index, partition)| Some(head_record(topic.id, index, partition.remote.as_ref()?)));
    let mirror = topic.mirror.as_ref().map(|mirrored| mirrored.record(topic.id, None));
    std::iter::once(head).chain(partitions).chain(remote_heads).chain(mirror).chain(restoration_records(topic))
}

pub(crate) fn config_records(resource: ConfigResource, configs: &Configs) -> impl Iterator<Item = Kind> + Send {
    configs.iter().map(move |(name, value)| {
        Kind::Config(proto::ConfigRecord {
            resource_type: i32::from(resource.kind.code()),
            resource_name: resource.name.to_string(),
            name: name.to_string(),
            value: Some(value.to_string()),
        })
    })
}

/// Returns the record with a partition's complete state, except for its tiered storage head.
pub fn partition_record(
    topic_id: TopicId,
    partition: PartitionIndex,
    registration: &PartitionRegistration,
) -> proto::PartitionRecord {
    let unassigned = registration.directories.iter().all(|id| *id == directory::UNASSIGNED);
    proto::PartitionRecord {
        topic_id: topic_id.0.to_vec(),
        partition: partition.0,
        replicas: ids(&registration.replicas),
        // Omitted if all are unassigned, because 16 zero bytes per replica would make up most of a large topic's batch.
        directories: if unassigned { Vec::new() } else { directory_bytes(&registration.directories) },
        isr: ids(&registration.isr),
        removing_replicas: ids(&registration.removing),
        adding_replicas: ids(&registration.adding),
        former_replicas: registration.former_replicas.as_ref().map(|former| ids(former)).unwrap_or_default(),
        leader: registration.leader.0,
        leader_recovery_state: proto::LeaderRecoveryState::from(registration.leader_recovery_state).into(),
        leader_epoch: registration.leader_epoch.0,
        partition_epoch: registration.partition_epoch.0,
        elr: ids(&registration.elr),
        last_known_elr: ids(&registration.last_known_elr),
        balance_goal: Goal::number(registration.balance_goal),
        is_factor_default: registration.is_factor_default,
        log_start: registration.log_start.map(Into::into),
    }
}

/// The record with the whole registration of a broker.
pub fn register_broker_record(broker: &BrokerRegistration) -> proto::RegisterBrokerRecord {
    proto::RegisterBrokerRecord {
        broker_id: broker.id.0,
        incarnation_id: broker.incarnation.0.to_vec(),
        broker_epoch: broker.epoch.0,
        endpoints: broker
            .endpoints
            .iter()
            .map(|endpoint| proto::Endpoint {
                listener: endpoint.listener.clone(),
                host: endpoint.host.clone(),
                port: u32::from(endpoint.port),
                security_protocol: endpoint.security_protocol.name().to_owned(),
            })
            .collect(),
        features: broker
            .features
            .iter()
            .map(|range| proto::FeatureRange {
                name: range.name.clone(),
                min_level: i32::from(range.min_level),
                max_level: i32::from(range.max_level),
            })
            .collect(),
        rack: broker.rack.clone(),
        fenced: broker.fenced,
        in_controlled_shutdown: broker.in_controlled_shutdown,
        decommissioning: broker.decommissioning,
        fenced_by_operator: broker.fenced_by_operator,
        log_dirs: directory_bytes(&broker.log_dirs),
        has_remote_storage: broker.has_remote_storage,
        files_id: broker.past.files_id,
        twins: broker.past.twins.clone(),
        stored_offset: broker.past.stored_offset,
        fenced_offset: broker.past.fenced_offset,
        flush_changed_offset: broker.past.flush_changed_offset,
        flush_changes: Vec::from_iter(broker.past.flush_changes.iter().map(|(topic_id, change)| proto::FlushChange {
            topic_id: topic_id.0.to_vec(),
            changed_offset: change.changed_offset,
            uncached_offset: change.uncached_offset,
        })),
    }
}

fn ids(replicas: &Replicas) -> Vec<i32> {
    replicas.iter().map(|id| id.0).collect()
}

fn directory_bytes(ids: &[DirectoryId]) -> Vec<Vec<u8>> {
    ids.iter().map(|id| id.0.to_vec()).collect()
}
