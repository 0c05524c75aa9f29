//! Converts the metadata that belongs in a backup into admin API messages. A controller streams them to
//! `odradek cluster backup`, and a broker writes them to the object store.

use std::collections::BTreeMap;

use odradek_common::config::is_secret_value;
use odradek_common::remote::keys::{ObjectKey, ObjectKind};
use odradek_common::remote::{RemoteHead, RemoteHeadKind};
use odradek_common::security::ScramMechanism;
use odradek_common::time::Timestamp;
use odradek_common::{LeaderEpoch, Offset, PartitionIndex, TopicIdPartition};
use odradek_metadata::remote::{head_from_proto, head_to_proto};
use odradek_metadata::{ConfigResource, Image, ResourceType, Topic};
use odradek_proto::admin as proto;

use crate::access::messages;

/// Returns true if a config's value must be treated as secret. Only broker configs have secrets.
pub fn is_secret(kind: ResourceType, name: &str, value: &str) -> bool {
    kind == ResourceType::Broker && is_secret_value(name, value)
}

pub fn topic(image: &Image, topic: &Topic) -> proto::ExportedTopic {
    let assignments = topic.partitions().map(|(index, partition)| {
        let staying = partition.replicas.iter().filter(|id| !partition.removing.contains(id));
        proto::ReplicaAssignment { partition: Some(index.0), brokers: staying.map(|id| id.0).collect() }
    });
    let assignments: Vec<_> = assignments.collect();
    let configs = image.resource_configs(&ConfigResource::topic(topic.name.clone()));
    let configs = configs.into_iter().flat_map(|configs| configs.iter());
    proto::ExportedTopic {
        name: topic.name.to_string(),
        topic_id: topic.id.to_string(),
        partitions: assignments.len() as i32,
        replication_factor: assignments.first().map_or(0, |first| first.brokers.len() as i32),
        is_factor_default: image.has_default_factor(topic),
        assignments,
        configs: configs.map(|(name, value)| (name.to_string(), value.to_string())).collect(),
        ..Default::default()
    }
}

pub fn configs(image: &Image, has_secrets: bool) -> Vec<proto::ExportedConfig> {
    let owners = image.configs().filter(|(owner, _)| owner.kind != ResourceType::Topic);
    let configs = owners.flat_map(|(owner, configs)| {
        configs.iter().map(move |(name, value)| {
            let sensitive = is_secret(owner.kind, name, value);
            let resource =
                proto::ConfigResource { r#type: owner.kind.code().into(), name: Some(owner.name.to_string()) };
            let value = (has_secrets || !sensitive).then(|| value.to_string());
            proto::ExportedConfig { resource: Some(resource), name: name.to_string(), value, sensitive }
        })
    });
    configs.collect()
}

pub fn credentials(image: &Image, has_secrets: bool) -> Vec<proto::ExportedCredential> {
    let all = image.scram_users().flat_map(|user| ScramMechanism::ALL.map(|mechanism| (user, mechanism)));
    let credentials = all.filter_map(|(user, mechanism)| {
        let credential = image.scram_credential(user, mechanism)?;
        let secret = |bytes: &Vec<u8>| if has_secrets { bytes.clone() } else { Vec::new() };
        Some(proto::ExportedCredential {
            user: user.to_string(),
            mechanism: mechanism.name().to_owned(),
            iterations: credential.iterations,
            salt: secret(&credential.salt),
            stored_key: secret(&credential.stored_key),
            server_key: secret(&credential.server_key),
        })
    });
    credentials.collect()
}

pub fn acls(image: &Image) -> Vec<proto::ExportedAcl> {
    image.acls().map(|(_, acl)| messages::of_acl(acl)).collect()
}

pub fn quotas(image: &Image) -> Vec<proto::ExportedQuota> {
    let quotas = image
        .all_quotas()
        .flat_map(|(entity, values)| values.iter().map(move |(key, value)| messages::of_quota(entity, key, value)));
    quotas.collect()
}

pub fn remote_records(at: TopicIdPartition, head: &RemoteHead) -> proto::RemoteRecords {
    proto::RemoteRecords {
        start_offset: head.start.0,
        end_offset: head.end.0,
        bytes: i64::try_from(head.bytes).unwrap_or(i64::MAX),
        segments: head.segments.into(),
        manifest_key: head.manifest.map(|id| ObjectKind::Manifest.key(at, id).to_string()).unwrap_or_default(),
        generation: head.generation.into(),
        last_leader_epoch: head.last_epoch.0,
        oldest_timestamp_ms: head.oldest_timestamp.0,
        is_backup: head.kind != RemoteHeadKind::Tier,
        lost_from_offset: None,
        lost_to_offset: None,
    }
}

/// Returns the remote metadata (heads) with which a topic's partitions are restored, or `None` if any of it is invalid
/// for its partition.
pub fn heads_of(topic: &proto::ExportedTopic) -> Option<BTreeMap<PartitionIndex, RemoteHead>> {
    let heads = topic.remote.iter().map(|(index, records)| {
        let at = TopicIdPartition { topic_id: topic.topic_id.parse().ok()?, partition: PartitionIndex(*index) };
        (0..topic.partitions).contains(index).then_some((at.partition, restored_head(at, records)?))
    });
    heads.collect()
}

fn restored_head(at: TopicIdPartition, records: &proto::RemoteRecords) -> Option<RemoteHead> {
    let manifest = match records.manifest_key.as_str() {
        "" => None,
        key => Some(ObjectKey::parse(key).filter(|key| key.partition == at && key.kind == ObjectKind::Manifest)?.id),
    };
    let head = RemoteHead {
        // A head without a manifest has no records, and only says where the log starts.
        kind: if records.is_backup && manifest.is_some() { RemoteHeadKind::Refill } else { RemoteHeadKind::Tier },
        generation: records.generation.try_into().ok()?,
        start: Offset(records.start_offset),
        end: Offset(records.end_offset),
        last_epoch: LeaderEpoch(records.last_leader_epoch),
        bytes: records.bytes.try_into().ok()?,
        segments: records.segments.try_into().ok()?,
        oldest_timestamp: Timestamp(records.oldest_timestamp_ms),
        manifest,
    };
    head_from_proto(&head_to_proto(&head)).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_listener_prefix_does_not_make_a_config_secret() {
        for (name, value, expected) in [
            ("listener.name.a.max.connections", "500", false),
            ("listener.name.a.ssl.keystore.location", "/keys/a.p12", false),
            ("listener.name.a.ssl.keystore.password", "x", true),
            ("listener.name.a.plain.sasl.jaas.config", "x", true),
            ("listener.name.a.sasl.oauthbearer.jwks.endpoint.url", "https://user:x@host/keys", true),
            ("listener.name.a.some.plugin", "x", true),
        ] {
            assert_eq!(is_secret(ResourceType::Broker, name, value), expected, "{name}");
        }
    }
}
