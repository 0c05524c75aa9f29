//! Builds a metadata image from a broker's responses, so that the controllers' relay and reassignment planner can run
//! in a client.
//!
//! The image has brokers, topics and partitions, but no configs, ELRs or broker epochs.

use std::collections::BTreeMap;

use odradek_common::TopicId;
use odradek_metadata::Image;
use odradek_metadata::proto::record::Kind;
use odradek_metadata::proto::{Endpoint, PartitionRecord, Record, RegisterBrokerRecord, TopicRecord};
use odradek_proto::admin::OngoingReassignment;
use odradek_wire::metadata_response::MetadataResponseTopic;
use odradek_wire::{ApiKey, DescribeClusterRequest, MetadataResponse, Str, own};

use super::BrokerClient;
use crate::error::ClientError;

/// The first version of DescribeCluster with fenced brokers (KIP-1073).
pub const WITH_FENCED: i16 = 2;

pub async fn read(brokers: &mut BrokerClient, moving: &[OngoingReassignment]) -> Result<Image, ClientError> {
    let metadata = brokers.metadata_with_factors(None).await?;
    let mut records = Vec::new();
    if brokers.serves(ApiKey::DescribeCluster, WITH_FENCED).await? {
        // These override the brokers from Metadata, which still lists a broker that has just died, and lists all
        // brokers while none is unfenced.
        let request = DescribeClusterRequest { include_fenced_brokers: true, ..Default::default() };
        let all = brokers.call((WITH_FENCED, WITH_FENCED), &request).await?.brokers;
        records.extend(all.into_iter().map(|one| broker(one.broker_id, (one.host, one.port), one.rack, one.is_fenced)));
    }
    build(metadata, records, moving)
}

/// Builds an image from the brokers and topics in one Metadata response.
pub fn of_metadata(metadata: MetadataResponse) -> Result<Image, ClientError> {
    build(metadata, Vec::new(), &[])
}

/// Returns true if nobody chose the replication factor of a topic that [`BrokerClient::metadata_with_factors`] returned.
pub fn has_default_factor(topic: &MetadataResponseTopic) -> bool {
    own::field(&topic.unknown_tagged_fields, own::DEFAULT_FACTOR).is_some()
}

/// Returns false for an ID that [`build`] has made up. A real one is a random UUID, whose first half is never zero.
pub(crate) fn is_real_topic_id(id: &TopicId) -> bool {
    !id.0.starts_with(&[0; 8])
}

fn build(metadata: MetadataResponse, brokers: Vec<Kind>, moving: &[OngoingReassignment]) -> Result<Image, ClientError> {
    let listed = metadata.brokers.into_iter().map(|one| broker(one.node_id, (one.host, one.port), one.rack, false));
    let mut records: Vec<Kind> = listed.chain(brokers).collect();

    let moving: BTreeMap<_, _> = moving.iter().map(|one| ((one.topic.as_str(), one.partition), one)).collect();
    for (number, mut topic) in (1_u128..).zip(metadata.topics) {
        // Brokers before Kafka 2.8 report no topic IDs, so make up distinct ones, which an image needs.
        let topic_id = if topic.topic_id.is_zero() { number.to_be_bytes().to_vec() } else { topic.topic_id.0.to_vec() };
        let is_factor_default = Some(has_default_factor(&topic));
        let name = topic.name.unwrap_or_default();
        records.push(Kind::Topic(TopicRecord { name: name.to_string(), topic_id: topic_id.clone() }));
        topic.partitions.sort_by_key(|partition| partition.partition_index);
        records.extend(topic.partitions.into_iter().map(|partition| {
            let reassignment = moving.get(&(name.as_str(), partition.partition_index));
            Kind::Partition(PartitionRecord {
                topic_id: topic_id.clone(),
                partition: partition.partition_index,
                replicas: partition.replica_nodes,
                isr: partition.isr_nodes,
                leader: partition.leader_id,
                leader_epoch: partition.leader_epoch,
                is_factor_default,
                adding_replicas: reassignment.map(|one| one.adding.clone()).unwrap_or_default(),
                removing_replicas: reassignment.map(|one| one.removing.clone()).unwrap_or_default(),
                ..Default::default()
            })
        }));
    }

    let records: Vec<Record> = records.into_iter().map(|kind| Record { kind: Some(kind) }).collect();
    let mut image = Image::new();
    image
        .apply_records(&records, 0)
        .map_err(|error| ClientError::failed(format!("the broker's metadata is inconsistent: {error}")))?;
    Ok(image)
}

fn broker(broker_id: i32, (host, port): (Str, i32), rack: Option<Str>, fenced: bool) -> Kind {
    let plain = || "PLAINTEXT".to_owned();
    Kind::RegisterBroker(RegisterBrokerRecord {
        broker_id,
        incarnation_id: vec![0; 16],
        endpoints: vec![Endpoint {
            listener: plain(),
            host: host.into(),
            port: port.unsigned_abs(),
            security_protocol: plain(),
        }],
        rack: rack.map(String::from),
        fenced,
        ..Default::default()
    })
}
