//! The guards of the schema registry's topic, and of the configs that validate records.
//!
//! Records of all topics name schemas by their ids, so nothing may remove records of `_schemas` while a broker serves the registry.

use std::collections::BTreeMap;

use odradek_common::api_error::ApiError;
use odradek_common::time::{Instant, Timestamp};
use odradek_common::{ErrorCode, PartitionIndex, TopicIdPartition};
use odradek_metadata::proto::record::Kind;
use odradek_metadata::registry::{REGISTRY_GENERATION, REGISTRY_LOG_FEATURE, SCHEMAS_TOPIC, parse_generation};
use odradek_metadata::{BrokerRegistration, ConfigResource, Image, Topic};

use crate::configs::config_record;
use crate::decider::Draft;
use crate::liveness::Liveness;

pub(crate) const CLEANUP_POLICY: &str = "cleanup.policy";
const GENERATION_MAX: i64 = 1 << 62;

/// # Errors
/// TOPIC_DELETION_DISABLED for the topic of a registry that is on, unless it is only a mirror's copy.
pub(crate) fn check_deletion(image: &Image, topic: &Topic) -> Result<(), ApiError> {
    if !image.is_registry_topic(&topic.name) || topic.mirrored().is_some() {
        return Ok(());
    }
    let message = format!(
        "{SCHEMAS_TOPIC} holds the schemas of the registry, and records that name them could no longer be read. To \
         delete it anyway, first restart all brokers without odradek.registry.listener."
    );
    Err(ApiError::new(ErrorCode::TopicDeletionDisabled, message))
}

/// Checks the `cleanup.policy` that a topic is to have.
///
/// # Errors
/// INVALID_CONFIG if the topic of a registry that is on would not be compacted alone.
pub(crate) fn check_cleanup_policy(image: &Image, topic: &str, policy: Option<&str>) -> Result<(), ApiError> {
    if !image.is_registry_topic(topic) || policy.is_some_and(|policy| policy.trim() == "compact") {
        return Ok(());
    }
    let message = format!("{SCHEMAS_TOPIC} holds the schemas of the registry, and needs {CLEANUP_POLICY}=compact.");
    Err(ApiError::new(ErrorCode::InvalidConfig, message))
}

/// # Errors
/// INVALID_CONFIG for a config of validation, while a registered broker would ignore it.
pub(crate) fn check_validators(image: &Image, name: &str) -> Result<(), ApiError> {
    if name.starts_with("confluent.")
        && let Some(broker) = image.broker_before_registry()
    {
        let message = format!("Broker {broker} is too old for {name}. Upgrade it, or unregister it if it is gone.");
        return Err(ApiError::new(ErrorCode::InvalidConfig, message));
    }
    Ok(())
}

/// # Errors
/// INVALID_CONFIG for the removal of the generation, for a lower one, for one that leaves no room to raise it, and for that of a
/// single broker.
pub(crate) fn check_generation_kept(
    image: &Image,
    resource: &ConfigResource,
    wanted: &BTreeMap<String, Option<String>>,
) -> Result<(), ApiError> {
    let Some(value) = wanted.get(REGISTRY_GENERATION) else { return Ok(()) };
    let current = generation(image);
    let message = match (current, value.as_deref().map(parse_generation)) {
        (_, None) if !resource.name.is_empty() => return Ok(()),
        _ if !resource.name.is_empty() => "has no effect on a single broker: set it for all brokers".to_owned(),
        (Some(_), None) => "cannot be removed: the schema registry would hand out former ids again".to_owned(),
        (Some(current), Some(Some(number))) if number < current => {
            format!("is {current}, and cannot be lowered: the schema registry would hand out former ids again")
        }
        (_, Some(Some(number))) if number > GENERATION_MAX && Some(number) != current => {
            format!("can be set to {GENERATION_MAX} at most, because the controllers must be able to raise it")
        }
        _ => return Ok(()),
    };
    Err(ApiError::new(ErrorCode::InvalidConfig, format!("{REGISTRY_GENERATION} {message}.")))
}

fn generation(image: &Image) -> Option<i64> {
    parse_generation(image.config(&ConfigResource::cluster(), REGISTRY_GENERATION)?)
}

/// The generation may have gone back with the metadata, so counting on could repeat the one that the log has noted. `step` is a
/// large number that the lost metadata has not used.
fn generation_leap(image: &Image, step: i64) -> Kind {
    let next = generation(image).unwrap_or(0).saturating_add(step.max(1));
    config_record(&ConfigResource::cluster(), REGISTRY_GENERATION, Some(&next.to_string()))
}

/// The logs that a recovery of the quorum continues may lack ids. Its leader epochs are above all that these logs have.
pub(crate) fn generation_after_recovery(recovered: &Image) -> Option<Kind> {
    let partition = recovered.topic_by_name(SCHEMAS_TOPIC)?.partition(PartitionIndex(0))?;
    Some(generation_leap(recovered, partition.leader_epoch.0.into()))
}

impl Draft {
    /// A broker that knows the topic and has no copy of the metadata may come from another history, which has handed out further ids.
    /// The ledger learns of that only after the broker has cut its log.
    pub(crate) fn note_start_for_registry(&mut self, broker: &BrokerRegistration, stored_offset: i64, now: Timestamp) {
        if stored_offset == 0 && broker.has_feature(REGISTRY_LOG_FEATURE) && self.image.has_registry() {
            self.push(generation_leap(&self.image, now.0));
        }
    }

    /// A later topic of this name must not hand out the ids of the deleted one.
    pub(crate) fn note_deletion_for_registry(&mut self, topic: &Topic) {
        if *topic.name == *SCHEMAS_TOPIC {
            self.raise_registry_generation();
        }
    }

    /// Metadata that was put back or lost does not know the former topic of this name. The brokers' disks still do. The registration
    /// of a broker that is not connected may be as old as the metadata, so it proves nothing.
    pub(crate) fn note_creation_for_registry(&mut self, name: &str, liveness: &Liveness, now: Instant) {
        let may_know = |broker: &BrokerRegistration| {
            broker.has_feature(REGISTRY_LOG_FEATURE) || !liveness.is_connected(broker.id, now)
        };
        if name == SCHEMAS_TOPIC && self.image.brokers().any(|broker| may_know(broker)) {
            self.raise_registry_generation();
        }
    }

    /// The partition goes on with a log that may lack committed records. The ledger has no entry for a process that has died and kept
    /// its files, and older clusters have no ledger. No leader decides without this record, as it precedes or accompanies its election.
    pub(crate) fn note_doubt_for_registry(&mut self, at: TopicIdPartition) {
        // A mirror's copy skips at its promotion.
        let is_own = |topic: &Topic| *topic.name == *SCHEMAS_TOPIC && topic.mirrored().is_none();
        if at.partition == PartitionIndex(0) && self.image.topic(at.topic_id).is_some_and(|topic| is_own(topic)) {
            self.raise_registry_generation();
        }
    }

    /// A backup in a file has no records, and clients still know the ids of its cluster.
    pub(crate) fn note_restore_for_registry(&mut self, before: &Image) {
        let is_emptied = match self.image.topic_by_name(SCHEMAS_TOPIC) {
            Some(topic) => topic.restored_epoch.is_none(),
            None => self.image.has_registry(),
        };
        let is_noted = self.image.config(&ConfigResource::cluster(), REGISTRY_GENERATION).is_some();
        if is_emptied && !is_noted && before.topic_id(SCHEMAS_TOPIC).is_none() {
            self.raise_registry_generation();
        }
    }

    fn raise_registry_generation(&mut self) {
        let cluster = ConfigResource::cluster();
        let next = generation(&self.image).unwrap_or(0).saturating_add(1);
        self.push(config_record(&cluster, REGISTRY_GENERATION, Some(&next.to_string())));
    }
}
