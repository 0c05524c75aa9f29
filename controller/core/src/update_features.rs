//! Changes to finalized feature levels (KIP-584, KIP-778, KIP-1022; Kafka's `FeatureControlManager`).
//!
//! The updates of a request are applied atomically. This controller and every registered broker must support a new
//! level, and a lower level must be requested as a downgrade. A feature that changes the format of the metadata log
//! can never be lowered.

use odradek_common::api_error::ApiError;
use odradek_common::{ControllerId, ErrorCode};
use odradek_metadata::features::{
    self, ELIGIBLE_LEADER_REPLICAS, METADATA_VERSION, metadata_changed_between, required_metadata_version,
};
use odradek_metadata::proto::{self, record::Kind};
use odradek_metadata::{ConfigResource, Image, ResourceType};

use crate::configs::config_record;
use crate::decider::{Context, Decider, Decision, Draft};
use crate::effective::MIN_INSYNC_REPLICAS;
use crate::settings::Settings;

/// The requested direction of an update.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum UpgradeType {
    Upgrade,
    /// A downgrade, if it loses no metadata.
    SafeDowngrade,
    UnsafeDowngrade,
    /// A number that Kafka does not define.
    Unknown,
}

impl UpgradeType {
    pub fn from_code(code: i8) -> Self {
        match code {
            1 => Self::Upgrade,
            2 => Self::SafeDowngrade,
            3 => Self::UnsafeDowngrade,
            _ => Self::Unknown,
        }
    }
}

/// The wanted level of one feature.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FeatureUpdate {
    pub name: String,
    /// 0 disables the feature.
    pub level: i16,
    pub upgrade_type: UpgradeType,
}

impl FeatureUpdate {
    fn refusal(&self, problem: impl std::fmt::Display) -> ApiError {
        refusal(format!("Invalid update version {} for feature {}. {problem}", self.level, self.name))
    }
}

fn refusal(problem: String) -> ApiError {
    let message = format!("The update failed for all features since the following feature had an error: {problem}");
    ApiError::new(ErrorCode::InvalidUpdateVersion, message)
}

impl Decider {
    /// Sets finalized levels; all or none.
    ///
    /// # Errors
    /// INVALID_UPDATE_VERSION, with the first feature that cannot be changed so.
    pub fn update_features(
        &mut self,
        context: &mut Context<'_>,
        updates: &[FeatureUpdate],
        validate_only: bool,
    ) -> Decision<Result<(), ApiError>> {
        let mut draft = self.draft(context);
        let wanted = updates.iter().rev().find(|update| update.name == METADATA_VERSION).map(|update| update.level);
        let metadata_version = wanted.unwrap_or_else(|| draft.image.feature_level(METADATA_VERSION));

        for (at, update) in updates.iter().enumerate() {
            // If a feature is named twice, the last update wins.
            if updates.iter().skip(at + 1).any(|later| later.name == update.name) {
                continue;
            }

            let checked = check(&draft.image, self.settings.controller_id, metadata_version, update);
            if checked.is_err() {
                return self.answer(checked);
            }

            if draft.image.feature_level(&update.name) == update.level {
                continue;
            }
            draft.push(Kind::FeatureLevel(proto::FeatureLevelRecord {
                name: update.name.clone(),
                level: i32::from(update.level),
            }));
            if update.name == ELIGIBLE_LEADER_REPLICAS {
                draft.agree_on_min_insync(&self.settings);
                draft.review_elr(&self.settings);
            }
        }

        if validate_only {
            return self.answer(Ok(()));
        }
        self.decide(draft, Ok(()))
    }
}

impl Draft {
    /// Makes a configured `min.insync.replicas` the same on every node, as ELR requires (KIP-966). Sets a missing
    /// cluster-wide config from this controller's file, and removes per-broker values. Does nothing while ELR is
    /// disabled.
    pub(crate) fn agree_on_min_insync(&mut self, settings: &Settings) {
        if self.image.feature_level(ELIGIBLE_LEADER_REPLICAS) < 1 {
            return;
        }
        let cluster = ConfigResource::cluster();
        if self.image.config(&cluster, MIN_INSYNC_REPLICAS).is_none()
            && let Some((value, Some(_))) = settings.topics.get(MIN_INSYNC_REPLICAS)
        {
            self.push(config_record(&cluster, MIN_INSYNC_REPLICAS, Some(value)));
            self.review_elr(settings);
        }
        let is_own = |resource: &&ConfigResource| resource.kind == ResourceType::Broker && **resource != cluster;
        let resources = self.image.configs().filter(|(_, configs)| configs.contains_key(MIN_INSYNC_REPLICAS));
        let brokers: Vec<ConfigResource> = resources.map(|(resource, _)| resource).filter(is_own).cloned().collect();
        for broker in brokers {
            self.push(config_record(&broker, MIN_INSYNC_REPLICAS, None));
        }
    }
}

/// Validates one feature update. `metadata_version` is the level that the cluster will have after the request.
fn check(
    image: &Image,
    controller: ControllerId,
    metadata_version: i16,
    update: &FeatureUpdate,
) -> Result<(), ApiError> {
    let FeatureUpdate { name, level, upgrade_type } = update;
    let current = image.feature_level(name);
    let invalid = |problem: &str| Err(update.refusal(problem));
    if *upgrade_type == UpgradeType::Unknown {
        return invalid("The controller does not support the given upgrade type.");
    }
    if *level < 0 {
        return invalid("A feature version cannot be less than 0.");
    }

    let supported = features::supported(name).map(|feature| (feature.min_level, feature.max_level));
    if let Some(problem) = unsupported(*level, &format!("Local controller {controller}"), supported) {
        return invalid(&problem);
    }
    for broker in image.brokers() {
        let range = broker.features.iter().find(|range| range.name == *name);
        let range = range.map(|range| (range.min_level, range.max_level));
        if let Some(problem) = unsupported(*level, &format!("Broker {}", broker.id), range) {
            return invalid(&problem);
        }
    }

    match upgrade_type {
        UpgradeType::Upgrade if *level < current => {
            return invalid(
                "Can't downgrade the version of this feature without setting the upgrade type to either safe or unsafe \
                 downgrade.",
            );
        }
        UpgradeType::SafeDowngrade | UpgradeType::UnsafeDowngrade if *level > current => {
            return invalid("Can't downgrade to a newer version.");
        }
        _ if *level < current && features::changes_log(name) => {
            return invalid("Can't downgrade the version of this feature.");
        }
        _ => {}
    }

    if name == METADATA_VERSION && metadata_changed_between(*level, current) {
        let reason = match upgrade_type {
            UpgradeType::UnsafeDowngrade => "Unsafe metadata downgrade is not supported in this version.",
            _ => "Refusing to perform the requested downgrade because it might delete metadata information.",
        };
        return Err(refusal(format!("Unsupported metadata.version downgrade from {current} to {level}. {reason}")));
    }
    if supported.is_none() {
        return invalid(&format!("Feature {name} not found."));
    }

    match required_metadata_version(name, *level) {
        Some(required) if metadata_version < required => invalid(&format!(
            "{name} could not be set to {level} because it depends on metadata.version level {required}"
        )),
        _ => Ok(()),
    }
}

/// Returns the reason why a node that supports `range` cannot work at `level`, or `None` if it can. Without a range, it
/// supports only level 0.
fn unsupported(level: i16, node: &str, range: Option<(i16, i16)>) -> Option<String> {
    match range.unwrap_or((0, 0)) {
        (min, max) if (min..=max).contains(&level) => None,
        (_, 0) => Some(format!("{node} does not support this feature.")),
        (min, max) if min == max => Some(format!("{node} only supports versions {min}")),
        (min, max) => Some(format!("{node} only supports versions {min}-{max}")),
    }
}
