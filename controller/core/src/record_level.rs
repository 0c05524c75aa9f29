//! The guards of a cluster with nodes of several versions.
//!
//! A node stops at a record that it does not know. New kinds of records are therefore written only from a finalized level on, and
//! that level is raised only if every registered broker and every controller supports it. From then on no older broker may
//! register. Brokers state their levels when they register. The shell asks the other controllers before each attempt, and passes
//! their answers to [`Decider::set_voter_levels`].

use std::collections::BTreeMap;

use odradek_common::api_error::ApiError;
use odradek_common::{BrokerId, ControllerId, ErrorCode};
use odradek_metadata::FeatureRange;
use odradek_metadata::features::{
    MIRROR_RECORD_LEVEL, RECORD_LEVEL, RECORDS, REMOTE_RECORD_LEVEL, SECURITY_RECORD_LEVEL, SupportedFeature,
    max_level_of_controller, record_level,
};

use crate::decider::Decider;
use crate::registry;

/// The configs of topics that release 0.1.0 does not know. A broker of that release ignores all configs of a topic that has one of
/// them, `retention.ms` and `cleanup.policy` included, and would delete its records.
pub const NEW_TOPIC_CONFIGS: [&str; 9] = [
    "confluent.key.schema.validation",
    "confluent.key.subject.name.strategy",
    "confluent.value.schema.validation",
    "confluent.value.subject.name.strategy",
    "errors.deadletterqueue.group.enable",
    "max.decompressed.message.bytes",
    "odradek.balance.enable",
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
    /// Replaces the record levels of the other controllers. One that is missing did not answer.
    pub fn set_voter_levels(&mut self, levels: BTreeMap<ControllerId, i16>) {
        self.voter_levels = levels;
    }

    /// The highest level of a feature that all controllers support, as far as they have answered.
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

    /// # Errors
    /// `code` below the record level of tiered storage.
    pub(crate) fn check_remote_readers(&self, code: ErrorCode) -> Result<(), ApiError> {
        if self.overlay.record_level() >= REMOTE_RECORD_LEVEL {
            return Ok(());
        }
        Err(ApiError::new(code, format!("Tiered storage needs level {REMOTE_RECORD_LEVEL} of {RECORDS}. {REMEDY}")))
    }

    /// # Errors
    /// UNSUPPORTED_VERSION below the record level of mirrors.
    pub(crate) fn check_mirror_readers(&self) -> Result<(), ApiError> {
        if self.overlay.record_level() >= MIRROR_RECORD_LEVEL {
            return Ok(());
        }
        let message = format!("Mirrors need level {MIRROR_RECORD_LEVEL} of {RECORDS}. {REMEDY}");
        Err(ApiError::new(ErrorCode::UnsupportedVersion, message))
    }

    /// # Errors
    /// INVALID_CONFIG for a config of a topic that release 0.1.0 does not know, while a broker of that release may still register.
    /// The same for one that a registered broker would ignore.
    pub(crate) fn check_config_readers<'a>(&self, names: impl Iterator<Item = &'a str>) -> Result<(), ApiError> {
        for name in names {
            if self.overlay.record_level() == 0 && NEW_TOPIC_CONFIGS.contains(&name) {
                let message = format!("Brokers of release 0.1.0 do not know the config {name}. {REMEDY}");
                return Err(ApiError::new(ErrorCode::InvalidConfig, message));
            }
            registry::check_validators(&self.overlay, name)?;
        }
        Ok(())
    }

    /// # Errors
    /// UNSUPPORTED_VERSION if a broker with these ranges cannot read the metadata log.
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
