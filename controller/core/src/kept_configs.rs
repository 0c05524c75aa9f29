//! Keeps a chosen retention in force when its line disappears.
//!
//! The longest retention among the registered brokers applies. If its broker registers without the line, or is
//! unregistered, the built-in default of the brokers that lack the line would delete what the user chose to keep. The
//! controller therefore copies the value into the registrations of those brokers. Each of them keeps it until it
//! registers a value of its own, so a retention becomes shorter only by values that somebody has written. Removing a
//! broker is refused if even those would delete more.

use odradek_common::config::{SHARED_CONFIGS, SharedConfig};
use odradek_common::{ApiError, BrokerId, ErrorCode};
use odradek_metadata::proto::record::Kind;
use odradek_metadata::shared_configs::{chosen_value, default_value, kept_value, set_kept_value, uncovered_retention};
use odradek_metadata::{BrokerRegistration, ConfigResource, FeatureRange, Image, register_broker_record};

use crate::decider::Draft;

impl Draft {
    /// Passes on the values of broker `id`. Call it before the broker's registration is replaced by one with the
    /// features in `successor`, or is removed.
    pub(crate) fn keep_chosen_configs(&mut self, id: BrokerId, mut successor: Option<&mut Vec<FeatureRange>>) {
        if let (Some(former), Some(features)) = (self.image.broker(id), successor.as_deref_mut())
            && let Some((config, value)) = uncovered_retention(&former.features, features)
        {
            set_kept_value(features, config, value);
        }

        let values = values_to_keep(&self.image, id, successor.as_deref().map(Vec::as_slice));
        if values.is_empty() {
            return;
        }
        if let Some(features) = successor {
            keep(features, &values);
        }

        let others = Vec::from_iter(self.image.brokers().filter(|broker| broker.id != id).cloned());
        for other in others {
            let mut changed = BrokerRegistration::clone(&other);
            keep(&mut changed.features, &values);
            if changed.features != other.features {
                self.push(Kind::RegisterBroker(register_broker_record(&changed)));
            }
        }
    }
}

/// Checks that the brokers delete no more by their defaults `after` broker `id` was removed than `before`.
///
/// # Errors
/// INVALID_REQUEST, which names the first such config.
pub(crate) fn check_retention_without(id: BrokerId, before: &Image, after: &Image) -> Result<(), ApiError> {
    // An unknown value counts as unlimited, but nobody has chosen that.
    if before.brokers_with_unknown_configs().any(|unknown| unknown == id) || after.brokers().next().is_none() {
        return Ok(());
    }
    let in_force = before.safest_configs();
    let remaining = after.safest_configs();
    for SharedConfig { name, .. } in SHARED_CONFIGS.iter().filter(|config| config.deletes()) {
        if let Some(value) = in_force.get(*name)
            && let Some(other) = remaining.get(*name)
            && value != other
        {
            let message = format!(
                "without broker {id}, {name} would change from \"{value}\" to \"{other}\", which deletes more. To keep \
                 the data, first write {name}={value} into the files of the other brokers, and restart them. To \
                 delete it, restart broker {id} with {name}={other}; if it is gone, run `odradek broker unregister \
                 {id} --force` where it can reach the controllers (`force` in the API)"
            );
            return Err(ApiError::new(ErrorCode::InvalidRequest, message));
        }
    }
    Ok(())
}

/// Returns the safest of the values that are kept already, and of those that broker `id` takes out of the cluster.
fn values_to_keep(image: &Image, id: BrokerId, successor: Option<&[FeatureRange]>) -> Vec<(SharedConfig, String)> {
    let mut values = Vec::new();
    for config in SHARED_CONFIGS.iter().copied().filter(|config| config.deletes()) {
        let chosen = image.broker(id).and_then(|broker| chosen_value(&broker.features, config));
        let lost = match successor {
            Some(features) if chosen_value(features, config).is_some() => None,
            Some(_) => chosen,
            None => image.config(&ConfigResource::broker(id), config.name).or(chosen),
        };
        let kept = image.brokers().filter_map(|broker| kept_value(&broker.features, config));
        values.extend(config.safest(kept.chain(lost).map(Some)).map(|value| (config, value)));
    }
    values
}

/// Stores each value whose line the broker lacks, unless the default deletes no more than that value does.
fn keep(features: &mut Vec<FeatureRange>, values: &[(SharedConfig, String)]) {
    for (config, value) in values {
        let is_needed = default_value(features, *config)
            .is_some_and(|default| config.safest([Some(default), Some(value.as_str())]).as_deref() != Some(default));
        if is_needed {
            set_kept_value(features, *config, value);
        }
    }
}
