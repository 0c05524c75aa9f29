//! The brokers' values of the configs that belong to the whole cluster ([`SHARED_CONFIGS`]).
//!
//! A broker registers each value from its file as a feature range named `odradek.shared:NAME=VALUE`, because
//! controllers of all releases store those, also in their snapshots. The features are never finalized. A registration
//! outlasts its process, so a broker's values count until it registers again or is unregistered. The values of a
//! broker of release 0.6.0 are unknown, and so are those of a registration adopted from Kafka.
//!
//! For the configs that delete data, `odradek.chosen:NAME` says that the file has the line. Where it is missing, the
//! controller may add `odradek.kept:NAME=VALUE`, an earlier choice that counts instead of the built-in default.
//! `odradek.chosen:NAME=VALUE` lists the file's retention lines, because one of them may hide another.
//!
//! A broker also registers each of its super users, for the nodes that [lack an authorizer](Image::enforced_policy).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use odradek_common::BrokerId;
use odradek_common::config::{
    Admission, Authorization, BrokerConfig, Overrides, SHARED_CONFIGS, SharedConfig, UpdateMode, update_mode,
};
use odradek_common::security::{NodeKind, NodeName};

use crate::acls::AclPolicy;
use crate::{BrokerRegistration, ConfigResource, Delta, Endpoint, FeatureRange, Image, ResourceType};

const FEATURE_PREFIX: &str = "odradek.shared:";
const CHOSEN_PREFIX: &str = "odradek.chosen:";
const KEPT_PREFIX: &str = "odradek.kept:";
/// The configs that give the retention, in order of precedence.
const RETENTION_LINES: [&str; 3] = ["log.retention.ms", "log.retention.minutes", "log.retention.hours"];
/// The names under which the fields of an [`Admission`] are registered. The values of the last two are listener names.
const CLOSED: &str = "admission.closed";
const MUTUAL: &str = "admission.mutual";
const UNGUARDED: &str = "admission.unguarded";
const SUPER_USER: &str = "super.user";

/// Returns the names of the features with which a broker registers the values in its `file`.
pub fn shared_features(file: &BrokerConfig) -> impl Iterator<Item = String> {
    let feature =
        |config: &SharedConfig| Some(format!("{FEATURE_PREFIX}{}={}", config.name, file.shared_value(*config)?));
    let chosen = SHARED_CONFIGS.iter().filter(move |config| config.deletes() && has_line(file, config.name));
    let chosen = chosen.map(|config| format!("{CHOSEN_PREFIX}{}", config.name));
    let line = |name: &&str| Some(format!("{CHOSEN_PREFIX}{name}={}", file.effective.get(*name)?.trim()));
    let chosen = chosen.chain(RETENTION_LINES.iter().filter_map(line));
    let super_users = BTreeSet::from_iter(file.security.authorizer.iter().flat_map(|settings| &settings.super_users));
    let super_users = super_users.into_iter().map(|user| format!("{FEATURE_PREFIX}{SUPER_USER}={user}"));
    let security = admission_features(Admission::of_file(file)).chain(super_users);
    SHARED_CONFIGS.iter().filter_map(feature).chain(chosen).chain(security)
}

fn admission_features(Admission { is_closed, mutual, unguarded }: Admission) -> impl Iterator<Item = String> {
    let closed = is_closed.then(|| (CLOSED, "true".to_owned()));
    let mutual = mutual.into_iter().map(|listener| (MUTUAL, listener));
    let unguarded = unguarded.into_iter().map(|listener| (UNGUARDED, listener));
    closed.into_iter().chain(mutual).chain(unguarded).map(|(name, value)| format!("{FEATURE_PREFIX}{name}={value}"))
}

/// Returns the admission of a broker that registers these features and endpoints. Of a broker of release 0.6.0, only
/// the endpoints are known.
pub fn admission_of(features: &[FeatureRange], endpoints: &[Endpoint]) -> Admission {
    let mut admission = Admission::of_protocols(endpoints.iter().map(|endpoint| endpoint.security_protocol));
    for (name, value) in shared_values(features) {
        match name {
            CLOSED => admission.is_closed = true,
            MUTUAL => admission.mutual.extend([value.to_owned()]),
            UNGUARDED => admission.unguarded.extend([value.to_owned()]),
            _ => {}
        }
    }
    admission
}

fn has_line(file: &BrokerConfig, name: &str) -> bool {
    match name {
        // The file may give the retention in hours or minutes.
        "log.retention.ms" => file.topics.get("retention.ms").is_some_and(|(_, synonym)| synonym.is_some()),
        _ => file.effective.contains_key(name),
    }
}

/// Returns the value of a config that deletes data, if the broker's file has its line.
pub fn chosen_value(features: &[FeatureRange], config: SharedConfig) -> Option<&str> {
    if is_chosen(features, config) { shared_value(features, config) } else { None }
}

/// Returns the built-in default of a config that deletes data, if the broker's file is known to lack its line.
pub fn default_value(features: &[FeatureRange], config: SharedConfig) -> Option<&str> {
    if is_chosen(features, config) { None } else { shared_value(features, config) }
}

fn is_chosen(features: &[FeatureRange], config: SharedConfig) -> bool {
    features.iter().any(|range| range.name.strip_prefix(CHOSEN_PREFIX) == Some(config.name))
}

/// Returns the earlier choice that the controller keeps for a broker whose file lacks the line.
pub fn kept_value(features: &[FeatureRange], config: SharedConfig) -> Option<&str> {
    features.iter().find_map(|range| value_in(range, KEPT_PREFIX, config))
}

/// Returns the retention that a broker had `before`, if its file now has a shorter one, but only by a line that it had
/// already. A lost `log.retention.ms` uncovers such a line: the `log.retention.hours=168` of Kafka's sample file.
pub fn uncovered_retention<'a>(before: &'a [FeatureRange], after: &[FeatureRange]) -> Option<(SharedConfig, &'a str)> {
    let config = *SHARED_CONFIGS.iter().find(|config| RETENTION_LINES.contains(&config.name))?;
    let line_of = |name: &&str| {
        let prefix = format!("{CHOSEN_PREFIX}{name}=");
        after.iter().find(|range| range.name.starts_with(&prefix))
    };
    let line = RETENTION_LINES.iter().find_map(line_of)?;
    let former = kept_value(before, config).or(chosen_value(before, config))?;
    let own = chosen_value(after, config)?;
    let is_shorter = config.safest([Some(own), Some(former)]).as_deref() != Some(own);
    (is_shorter && before.iter().any(|range| range.name == line.name)).then_some((config, former))
}

pub fn set_kept_value(features: &mut Vec<FeatureRange>, config: SharedConfig, value: &str) {
    let name = format!("{KEPT_PREFIX}{}={value}", config.name);
    match features.iter_mut().find(|range| value_in(range, KEPT_PREFIX, config).is_some()) {
        Some(range) => range.name = name,
        None => features.push(FeatureRange { name, min_level: 0, max_level: 1 }),
    }
}

/// Returns the authorization of a broker that registers these features, or `None` if it is unknown.
pub fn authorization_of(features: &[FeatureRange]) -> Option<Authorization> {
    shared_values(features).next()?;
    Some(match shared_value(features, SharedConfig::AUTHORIZER) {
        None => Authorization::Waived,
        Some("") => Authorization::Missing,
        Some(_) if shared_value(features, SharedConfig::ALLOW_EVERYONE) == Some("true") => {
            Authorization::AllowByDefault
        }
        Some(_) => Authorization::DenyByDefault,
    })
}

fn shared_values(features: &[FeatureRange]) -> impl Iterator<Item = (&str, &str)> {
    features.iter().filter_map(|range| range.name.strip_prefix(FEATURE_PREFIX)?.split_once('='))
}

pub(crate) fn shared_value(features: &[FeatureRange], config: SharedConfig) -> Option<&str> {
    features.iter().find_map(|range| value_in(range, FEATURE_PREFIX, config))
}

fn value_in<'a>(range: &'a FeatureRange, prefix: &str, config: SharedConfig) -> Option<&'a str> {
    range.name.strip_prefix(prefix)?.strip_prefix(config.name)?.strip_prefix('=')
}

/// A shared config whose known values differ between brokers.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ConfigDisagreement {
    pub config: SharedConfig,
    /// The brokers by their values. Invariant: there are at least two values.
    pub brokers: BTreeMap<String, Vec<BrokerId>>,
}

impl Image {
    /// Returns the safest value among all registered brokers of each shared config that has one.
    pub fn safest_configs(&self) -> Overrides {
        let safest = SHARED_CONFIGS.iter().filter_map(|config| {
            let values = self.brokers().map(|broker| self.wanted_value(broker, *config));
            Some((config.name.to_owned(), config.safest(values)?))
        });
        safest.collect()
    }

    pub fn config_disagreements(&self) -> Vec<ConfigDisagreement> {
        let mut disagreements = Vec::new();
        for config in SHARED_CONFIGS.iter().copied() {
            let mut brokers = BTreeMap::<_, Vec<_>>::new();
            for broker in self.brokers() {
                if let Some(value) = self.wanted_value(broker, config) {
                    brokers.entry(config.normalized(value)).or_default().push(broker.id);
                }
            }
            if brokers.len() > 1 {
                disagreements.push(ConfigDisagreement { config, brokers });
            }
        }
        disagreements
    }

    /// Returns the brokers that have registered without the values in their files.
    pub fn brokers_with_unknown_configs(&self) -> impl Iterator<Item = BrokerId> {
        self.brokers().filter(|broker| shared_values(&broker.features).next().is_none()).map(|broker| broker.id)
    }

    /// Returns the ID and the admission of each registered broker.
    pub fn broker_admissions(&self) -> impl Iterator<Item = (i32, Admission)> {
        self.brokers().map(|broker| (broker.id.0, admission_of(&broker.features, &broker.endpoints)))
    }

    /// Returns the authorization of each registered broker, for [`Authorization::check`].
    pub fn broker_authorizations(&self) -> impl Iterator<Item = (NodeName, Option<Authorization>)> {
        self.brokers()
            .map(|broker| (NodeName { kind: NodeKind::Broker, id: broker.id.0 }, authorization_of(&broker.features)))
    }

    /// Returns true if there is no ACL, a broker without an authorizer is registered, and all brokers that deny by
    /// default are down. Their authorizers then protect nothing, so they are no reason to refuse a node or an operator.
    pub fn admits_missing_authorizers(&self) -> bool {
        let all = || self.brokers().map(|broker| (authorization_of(&broker.features), broker.fenced));
        self.acl_count() == 0
            && all().any(|(one, _)| one == Some(Authorization::Missing))
            && all().all(|(one, is_down)| is_down || one != Some(Authorization::DenyByDefault))
    }

    /// Returns the policy of the brokers that enforce ACLs, or `None` if no broker is known to. A node that is already
    /// running without an authorizer adopts it, because stopping such nodes would end the roll that adds the authorizer.
    pub fn enforced_policy(&self) -> Option<AclPolicy> {
        if self.admits_missing_authorizers() {
            return None;
        }
        let enforcers = Vec::from_iter(self.enforcers());
        let values = enforcers.iter().flat_map(|broker| shared_values(&broker.features));
        let super_users = values.filter(|(name, _)| *name == SUPER_USER).map(|(_, user)| user.to_owned()).collect();
        let is_open_without_acls =
            enforcers.iter().all(|broker| authorization_of(&broker.features) == Some(Authorization::AllowByDefault));
        (!enforcers.is_empty()).then_some(AclPolicy { super_users, is_open_without_acls })
    }

    /// Like [`Self::enforced_policy`], for a broker. While there is no ACL, the policy admits only super users, so it
    /// applies once half of the brokers have it. Otherwise, one broker's file could lock all clients out.
    pub fn enforced_policy_for_brokers(&self) -> Option<AclPolicy> {
        let is_meant = self.acl_count() > 0 || self.enforcers().count() * 2 >= self.brokers().count();
        if is_meant { self.enforced_policy() } else { None }
    }

    /// Returns true if brokers are registered, and each has reported that its authorizer is missing.
    pub fn lacks_all_authorizers(&self) -> bool {
        self.brokers().next().is_some()
            && self.broker_authorizations().all(|(_, broker)| broker == Some(Authorization::Missing))
    }

    /// Returns false if a controller with the authorization `own`, or a broker, lets everybody read a topic that has
    /// no ACL.
    pub fn denies_by_default(&self, own: Authorization) -> bool {
        let brokers = self.broker_authorizations().filter_map(|(_, broker)| broker);
        brokers.chain([own]).all(|one| one == Authorization::DenyByDefault)
    }

    /// Returns the brokers that have reported an authorizer which denies some request.
    fn enforcers(&self) -> impl Iterator<Item = &Arc<BrokerRegistration>> {
        let has_acls = self.acl_count() > 0;
        self.brokers()
            .filter(move |broker| authorization_of(&broker.features).is_some_and(|own| own.enforces(has_acls)))
    }

    /// Returns the value that a broker would use if it were alone: a dynamic one, a kept one, or else that of its file.
    fn wanted_value<'a>(&'a self, broker: &'a BrokerRegistration, config: SharedConfig) -> Option<&'a str> {
        let dynamic = match update_mode(config.name) {
            Some(UpdateMode::ClusterWide) if config.deletes() => self.broker_config(broker.id, config.name),
            Some(UpdateMode::ClusterWide) => self.config(&ConfigResource::cluster(), config.name),
            _ => None,
        };
        dynamic.or_else(|| kept_value(&broker.features, config)).or_else(|| shared_value(&broker.features, config))
    }
}

impl Delta {
    /// Returns true if [`Image::safest_configs`] may have changed.
    pub fn touches_shared_configs(&self) -> bool {
        let has_other_values = |id: &BrokerId| {
            self.before.broker(*id).map(|broker| &broker.features)
                != self.after.broker(*id).map(|broker| &broker.features)
        };
        let is_of_brokers = |resource: &ConfigResource| resource.kind == ResourceType::Broker;
        self.configs.iter().any(is_of_brokers) || self.brokers.iter().any(has_other_values)
    }
}
