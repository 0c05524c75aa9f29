//! Compatibility checks for clusters whose nodes run different versions.
//!
//! A node stops when it reads a metadata record that it does not know. New record types are therefore written only once
//! the corresponding *record level* is finalized, and that level is raised only if every registered broker and every
//! controller supports it. From then on, older brokers cannot register. Brokers report their levels when they register.
//! The other controllers are queried before each attempt, and their levels are passed to [`Decider::set_voter_levels`].

use std::collections::BTreeMap;

use odradek_common::api_error::ApiError;
use odradek_common::{BrokerId, ControllerId, ErrorCode};
use odradek_metadata::FeatureRange;
use odradek_metadata::features::{
    MIRROR_RECORD_LEVEL, RECORD_LEVEL, RECORDS, REMOTE_RECORD_LEVEL, SECURITY_RECORD_LEVEL, SupportedFeature,
    max_level_of_controller, record_level,
};

use crate::decider::Decider;
use crate::schema_registry;

/// The topic configs that release 0.1.0 does not know. If a topic has one of them, a broker of that release ignores all
/// its configs, including `retention.ms` and `cleanup.policy`, and could delete its records.
pub const NEW_TOPIC_CONFIGS: [&str; 10] = [
    "confluent.key.schema.validation",
    "confluent.key.subject.name.strategy",
    "confluent.value.schema.validation",
    "confluent.value.subject.name.strategy",
    "errors.deadletterqueue.group.enable",
    "max.decompressed.message.bytes",
    "odradek.balance.enable",
    "odradek.write.caching",
    "remote.copy.lag.bytes",
    "remote.copy.lag.ms",
];
const REMEDY: &str = "Upgrade all nodes, and then run `odradek quorum features upgrade`.";

/// A node that may not support a feature's level.
#[derive(Debug, thiserror::Error)]
pub(crate) enum OldReader {
    #[error("Broker {0} is too old. Upgrade it, or unregister it if it is gone.")]
    Broker(BrokerId),
    #[error("Controller {0} is too old. Upgrade it.")]
    Controller(ControllerId),
    #[error("Controller {0} does not answer, and may be too old. Start it, and try again.")]
    SilentController(ControllerId),
}

impl Decider {
    /// Sets the record levels that the other controllers support. A controller that is missing from `levels` did not
    /// respond, or was not asked.
    pub fn set_voter_levels(&mut self, levels: BTreeMap<ControllerId, i16>) {
        self.voter_levels = levels;
    }

    /// Returns the highest level of a feature that this controller and all others that have responded support.
    pub(crate) fn max_level_of_voters(&self, feature: &SupportedFeature) -> i16 {
        max_level_of_controller(feature, self.voter_levels.values().copied().min().unwrap_or(RECORD_LEVEL))
    }

    /// Fails with the first node that may not support this level.
    pub(crate) fn check_readers(&self, feature: &SupportedFeature, level: i16) -> Result<(), OldReader> {
        let is_enough = |range: &FeatureRange| range.name == feature.name && range.max_level >= level;
        if let Some(broker) = self.overlay.brokers().find(|broker| !broker.features.iter().any(is_enough)) {
            return Err(OldReader::Broker(broker.id));
        }
        let voters = self.overlay.controllers().map(|voter| voter.id);
        voters.filter(|id| *id != self.settings.controller_id).try_for_each(|id| match self.voter_levels.get(&id) {
            Some(records) if max_level_of_controller(feature, *records) >= level => Ok(()),
            Some(_) => Err(OldReader::Controller(id)),
            None => Err(OldReader::SilentController(id)),
        })
    }

    /// Checks that all nodes can read the records of ACLs, credentials, tokens and quotas.
    ///
    /// # Errors
    /// UNSUPPORTED_VERSION below record level 1.
    pub(crate) fn check_security_readers(&self) -> Result<(), ApiError> {
        if self.overlay.record_level() >= SECURITY_RECORD_LEVEL {
            return Ok(());
        }
        let message = format!(
            "ACLs, SCRAM credentials, delegation tokens and quotas need level {SECURITY_RECORD_LEVEL} of {RECORDS}. {REMEDY}"
        );
        Err(ApiError::new(ErrorCode::UnsupportedVersion, message))
    }

    /// Checks that all nodes can read the records of tiered storage.
    ///
    /// # Errors
    /// Fails with `code` if the cluster's record level is too low.
    pub(crate) fn check_remote_readers(&self, code: ErrorCode) -> Result<(), ApiError> {
        if self.overlay.record_level() >= REMOTE_RECORD_LEVEL {
            return Ok(());
        }
        Err(ApiError::new(code, format!("Tiered storage needs level {REMOTE_RECORD_LEVEL} of {RECORDS}. {REMEDY}")))
    }

    /// Checks that all nodes can read the records of mirrors.
    ///
    /// # Errors
    /// UNSUPPORTED_VERSION if the cluster's record level is too low.
    pub(crate) fn check_mirror_readers(&self) -> Result<(), ApiError> {
        if self.overlay.record_level() >= MIRROR_RECORD_LEVEL {
            return Ok(());
        }
        let message = format!("Mirrors need level {MIRROR_RECORD_LEVEL} of {RECORDS}. {REMEDY}");
        Err(ApiError::new(ErrorCode::UnsupportedVersion, message))
    }

    /// Checks that all brokers understand the topic configs with these names.
    ///
    /// # Errors
    /// INVALID_CONFIG for a config that release 0.1.0 does not know while a broker of that release may still register,
    /// or for a config that a registered broker would ignore.
    pub(crate) fn check_config_readers<'a>(&self, names: impl Iterator<Item = &'a str>) -> Result<(), ApiError> {
        for name in names {
            if self.overlay.record_level() == 0 && NEW_TOPIC_CONFIGS.contains(&name) {
                let message = format!("Brokers of release 0.1.0 do not know the config {name}. {REMEDY}");
                return Err(ApiError::new(ErrorCode::InvalidConfig, message));
            }
            schema_registry::check_validators(&self.overlay, name)?;
        }
        Ok(())
    }

    /// Checks that a registering broker that supports `ranges` can read the metadata log.
    ///
    /// # Errors
    /// UNSUPPORTED_VERSION if the broker is too old.
    pub(crate) fn check_record_level(&self, id: BrokerId, ranges: &[FeatureRange]) -> Result<(), ApiError> {
        let reads = record_level(ranges);
        let written = self.overlay.record_level();
        if reads >= written {
            return Ok(());
        }
        let message = format!(
            "Unable to register because broker {id} is too old: it supports {RECORDS} up to level {reads}, and this \
             cluster is at level {written}. Upgrade it."
        );
        Err(ApiError::new(ErrorCode::UnsupportedVersion, message))
    }
}
