//! Protects the schema registry's topic, and checks the configs for schema validation.
//!
//! Records in all topics refer to schemas by ID, so `_schemas` must keep its records while a broker serves the schema
//! registry, unless the topic is being mirrored. No ID may be assigned twice. When an election, a recovery, a
//! restore or a deletion may have cost `_schemas` records, the controller raises the *generation*, a cluster config
//! whose change makes the schema registry skip ahead in its IDs. The functions below name the exceptions.

use std::collections::BTreeMap;

use odradek_common::api_error::ApiError;
use odradek_common::time::{Instant, Timestamp};
use odradek_common::{ErrorCode, PartitionIndex, TopicIdPartition};
use odradek_metadata::proto::record::Kind;
use odradek_metadata::schema_registry::{
    SCHEMA_REGISTRY_GENERATION, SCHEMA_REGISTRY_LOG_FEATURE, SCHEMAS_TOPIC, parse_generation,
};
use odradek_metadata::{BrokerRegistration, ConfigResource, Image, Topic};

use crate::configs::config_record;
use crate::decider::Draft;
use crate::liveness::Liveness;

pub(crate) const CLEANUP_POLICY: &str = "cleanup.policy";
const GENERATION_MAX: i64 = 1 << 62;

/// Checks that deleting the topic would not destroy the schemas of an enabled schema registry.
///
/// # Errors
/// TOPIC_DELETION_DISABLED for `_schemas` while the schema registry is enabled, unless the topic is being mirrored.
pub(crate) fn check_deletion(image: &Image, topic: &Topic) -> Result<(), ApiError> {
    if !image.is_schema_registry_topic(&topic.name) || topic.mirrored().is_some() {
        return Ok(());
    }
    let message = format!(
        "{SCHEMAS_TOPIC} holds the schemas of the registry, and records that name them could no longer be read. To \
         delete it anyway, first restart all brokers without odradek.registry.listener."
    );
    Err(ApiError::new(ErrorCode::TopicDeletionDisabled, message))
}

/// Checks a topic's new `cleanup.policy`.
///
/// # Errors
/// INVALID_CONFIG if the topic holds the schemas of an enabled schema registry, and the policy is not exactly
/// `compact`.
pub(crate) fn check_cleanup_policy(image: &Image, topic: &str, policy: Option<&str>) -> Result<(), ApiError> {
    if !image.is_schema_registry_topic(topic) || policy.is_some_and(|policy| policy.trim() == "compact") {
        return Ok(());
    }
    let message = format!("{SCHEMAS_TOPIC} holds the schemas of the registry, and needs {CLEANUP_POLICY}=compact.");
    Err(ApiError::new(ErrorCode::InvalidConfig, message))
}

/// Validates a change to the schema registry's generation config, which keeps schema IDs from being reused.
///
/// # Errors
/// INVALID_CONFIG if the generation is removed, lowered, set so high that it cannot be raised, or set for a single
/// broker.
pub(crate) fn check_generation_kept(
    image: &Image,
    resource: &ConfigResource,
    wanted: &BTreeMap<String, Option<String>>,
) -> Result<(), ApiError> {
    let Some(value) = wanted.get(SCHEMA_REGISTRY_GENERATION) else { return Ok(()) };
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
    Err(ApiError::new(ErrorCode::InvalidConfig, format!("{SCHEMA_REGISTRY_GENERATION} {message}.")))
}

fn generation(image: &Image) -> Option<i64> {
    parse_generation(image.config(&ConfigResource::cluster(), SCHEMA_REGISTRY_GENERATION)?)
}

/// Returns a record that raises the generation by `step`, a large number. Adding 1 is not enough if the metadata was
/// rolled back, because that could repeat a generation that `_schemas` has already recorded.
fn generation_leap(image: &Image, step: i64) -> Kind {
    let next = generation(image).unwrap_or(0).saturating_add(step.max(1));
    config_record(&ConfigResource::cluster(), SCHEMA_REGISTRY_GENERATION, Some(&next.to_string()))
}

/// Returns a record that raises the generation after a quorum recovery, because the surviving `_schemas` log may lack
/// schema IDs that were in use. The step is the recovered leader epoch, which is higher than any in that log.
pub(crate) fn generation_after_recovery(recovered: &Image) -> Option<Kind> {
    let partition = recovered.topic_by_name(SCHEMAS_TOPIC)?.partition(PartitionIndex(0))?;
    Some(generation_leap(recovered, partition.leader_epoch.0.into()))
}

impl Draft {
    /// Raises an enabled schema registry's generation if a registering broker has had a `_schemas` log but has no
    /// stored metadata. It may come from another metadata history that assigned more schema IDs, and the ledger would
    /// learn of that only after the broker has truncated its log.
    pub(crate) fn guard_schema_ids_on_registration(
        &mut self,
        broker: &BrokerRegistration,
        stored_offset: i64,
        now: Timestamp,
    ) {
        if stored_offset == 0 && broker.has_feature(SCHEMA_REGISTRY_LOG_FEATURE) && self.image.has_schema_registry() {
            self.push(generation_leap(&self.image, now.0));
        }
    }

    /// Raises the schema registry's generation when `_schemas` is deleted, so that a new topic of that name does not
    /// reuse its schema IDs.
    pub(crate) fn guard_schema_ids_on_deletion(&mut self, topic: &Topic) {
        if *topic.name == *SCHEMAS_TOPIC {
            self.raise_schema_registry_generation();
        }
    }

    /// Raises the schema registry's generation when `_schemas` is created, if it may have existed before. Restored or
    /// lost metadata does not know of the earlier topic, but the brokers' disks do. A disconnected broker counts as
    /// possibly knowing it, because its registration may be as old as the metadata.
    pub(crate) fn guard_schema_ids_on_creation(&mut self, name: &str, liveness: &Liveness, now: Instant) {
        let may_know = |broker: &BrokerRegistration| {
            broker.has_feature(SCHEMA_REGISTRY_LOG_FEATURE) || !liveness.is_connected(broker.id, now)
        };
        if name == SCHEMAS_TOPIC && self.image.brokers().any(|broker| may_know(broker)) {
            self.raise_schema_registry_generation();
        }
    }

    /// Raises the schema registry's generation if `_schemas` continues with a log that may lack committed records.
    ///
    /// The ledger is not enough, because it has no entry for a process that crashed but kept its files. The record
    /// precedes or accompanies the election, so the new leader sees it before assigning any ID.
    pub(crate) fn guard_schema_ids_on_possible_loss(&mut self, at: TopicIdPartition) {
        // A mirrored `_schemas` skips IDs when it is promoted instead.
        let is_own = |topic: &Topic| *topic.name == *SCHEMAS_TOPIC && topic.mirrored().is_none();
        if at.partition == PartitionIndex(0) && self.image.topic(at.topic_id).is_some_and(|topic| is_own(topic)) {
            self.raise_schema_registry_generation();
        }
    }

    /// Raises the schema registry's generation after a restore that leaves `_schemas` without records, as one from a
    /// backup file does. Clients still know the schema IDs of the original cluster. Does nothing if a generation is
    /// already set, or if `_schemas` existed `before`.
    pub(crate) fn guard_schema_ids_on_restore(&mut self, before: &Image) {
        let is_emptied = match self.image.topic_by_name(SCHEMAS_TOPIC) {
            Some(topic) => topic.restored_epoch.is_none(),
            None => self.image.has_schema_registry(),
        };
        let is_noted = self.image.config(&ConfigResource::cluster(), SCHEMA_REGISTRY_GENERATION).is_some();
        if is_emptied && !is_noted && before.topic_id(SCHEMAS_TOPIC).is_none() {
            self.raise_schema_registry_generation();
        }
    }

    fn raise_schema_registry_generation(&mut self) {
        let cluster = ConfigResource::cluster();
        let next = generation(&self.image).unwrap_or(0).saturating_add(1);
        self.push(config_record(&cluster, SCHEMA_REGISTRY_GENERATION, Some(&next.to_string())));
    }
}
