//! Dynamic configs of topics, brokers, groups and client metrics (Kafka's `ConfigurationControlManager`, KIP-339).

use std::collections::{BTreeMap, BTreeSet};

use odradek_common::api_error::ApiError;
use odradek_common::config::{
    BalanceConfig, ClientMatch, ConfigType, check_dynamic, check_value_size, client_matches,
    client_metrics_definitions, dynamic_definition, edit_list, topic_definition,
};
use odradek_common::pattern::{JavaPattern, PatternError};
use odradek_common::{BrokerId, ControllerId, ErrorCode};
use odradek_metadata::features::ELIGIBLE_LEADER_REPLICAS;
use odradek_metadata::proto::{self, record::Kind};
use odradek_metadata::schema_registry::SCHEMA_REGISTRY_GENERATION;
use odradek_metadata::{ConfigResource, Image, ResourceType};
use odradek_proto::admin::ExpectedConfigs;

use crate::decider::{Context, Decider, Decision, Draft};
use crate::effective::{MIN_INSYNC_REPLICAS, UNCLEAN_LEADER_ELECTION_ENABLE};
use crate::schema_registry::{self, CLEANUP_POLICY};
use crate::settings::Settings;
use crate::tiering::LOG_CLEANUP_POLICY;
use crate::topic_name;
use crate::topics::too_large;

/// The valid intervals between two pushes of a client's metrics, in milliseconds.
const PUSH_INTERVALS_MS: std::ops::RangeInclusive<i64> = 100..=3_600_000;

/// The size of the values that one request may edit and validate, whether or not it changes them. The controller decides
/// nothing else meanwhile, and one that takes too long is replaced by another, which would get the same request.
const READ_BYTES_MAX: usize = 4 << 20;

/// The change of one config.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ConfigOperation {
    Set(String),
    /// Resets the config to its default.
    Delete,
    /// Adds the items that are not in the list yet.
    Append(String),
    /// Removes items from a list.
    Subtract(String),
}

/// The config changes of one resource.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConfigChange {
    pub resource: ConfigResource,
    pub operations: Vec<(String, ConfigOperation)>,
}

/// A complete new set of configs for a resource.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConfigReplacement {
    pub resource: ConfigResource,
    pub configs: Vec<(String, Option<String>)>,
}

/// One resource's outcome.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConfigOutcome {
    pub resource: ConfigResource,
    pub result: Result<(), ApiError>,
}

impl Decider {
    /// Changes some configs of each resource and leaves the others (IncrementalAlterConfigs).
    ///
    /// # Errors
    /// By resource: INVALID_CONFIG, INVALID_REQUEST, INVALID_TOPIC_EXCEPTION, UNKNOWN_TOPIC_OR_PARTITION or
    /// BROKER_ID_NOT_REGISTERED, and POLICY_VIOLATION if the request is too large.
    pub fn incremental_alter_configs(
        &mut self,
        context: &mut Context<'_>,
        changes: &[ConfigChange],
        validate_only: bool,
    ) -> Decision<Vec<ConfigOutcome>> {
        let mut draft = self.draft(context);
        let mut read = 0;
        let outcomes = changes.iter().map(|change| {
            let result = self.alter_incrementally(&mut draft, change, &mut read);
            ConfigOutcome { resource: change.resource.clone(), result }
        });
        let outcomes = outcomes.collect();
        self.decide_configs(draft, outcomes, validate_only)
    }

    /// Checks that a topic's configs are still those on which the caller has based `change`. A config that `change`
    /// sets or deletes also passes if it already has its new value, so that a request can be repeated after a lost
    /// response.
    ///
    /// # Errors
    /// INVALID_UPDATE_VERSION. INVALID_REQUEST for a resource other than a topic, whose secrets must not be guessed.
    pub fn check_expected_configs(&self, change: &ConfigChange, expected: &ExpectedConfigs) -> Result<(), ApiError> {
        if change.resource.kind != ResourceType::Topic {
            return Err(ApiError::new(
                ErrorCode::InvalidRequest,
                "Only a topic's configs can be changed conditionally.",
            ));
        }

        let operations =
            BTreeMap::from_iter(change.operations.iter().map(|(name, operation)| (name.as_str(), operation)));
        let values = expected.values.iter().map(|(name, value)| (name, Some(value.as_str())));
        for (name, seen) in values.chain(expected.unset.iter().map(|name| (name, None))) {
            // DescribeConfigs reports a value in its printed form, such as `1.0` for `1`.
            let printed = |value: &str| topic_definition(name).map_or(value.to_owned(), |known| known.printed(value));
            let present = self.overlay.config(&change.resource, name).map(printed);
            let is_done = match operations.get(&name[..]) {
                Some(ConfigOperation::Set(value)) => present == Some(printed(value)),
                Some(ConfigOperation::Delete) => present.is_none(),
                _ => false,
            };
            if !is_done && present != seen.map(printed) {
                let message = format!("{name} was changed by someone else in the meantime");
                return Err(ApiError::new(ErrorCode::InvalidUpdateVersion, message));
            }
        }
        Ok(())
    }

    /// Replaces all configs of each resource (AlterConfigs). The schema registry's generation is kept if it is omitted.
    /// A null value is rejected, as in Kafka.
    ///
    /// # Errors
    /// As [`Decider::incremental_alter_configs`].
    pub fn replace_configs(
        &mut self,
        context: &mut Context<'_>,
        resources: &[ConfigReplacement],
        validate_only: bool,
    ) -> Decision<Vec<ConfigOutcome>> {
        let mut draft = self.draft(context);
        let mut read = 0;
        let outcomes = resources.iter().map(|replacement| {
            let values = replacement.configs.iter().filter_map(|(_, value)| value.as_deref());
            let result = count_values(&mut read, values)
                .and_then(|()| self.replace(&mut draft, &replacement.resource, &replacement.configs));
            ConfigOutcome { resource: replacement.resource.clone(), result }
        });
        let outcomes = outcomes.collect();
        self.decide_configs(draft, outcomes, validate_only)
    }

    fn decide_configs(
        &mut self,
        mut draft: Draft,
        outcomes: Vec<ConfigOutcome>,
        validate_only: bool,
    ) -> Decision<Vec<ConfigOutcome>> {
        if validate_only {
            return self.answer(outcomes);
        }
        for changed in outcomes.iter().filter(|one| one.result.is_ok()) {
            draft.note_own_compaction(&changed.resource);
        }
        draft.elect_by_changed_configs(&self.settings);
        self.decide(draft, outcomes)
    }

    fn alter_incrementally(&self, draft: &mut Draft, change: &ConfigChange, read: &mut usize) -> Result<(), ApiError> {
        let resource = &change.resource;
        let mut names = BTreeSet::new();
        if let Some((twice, _)) = change.operations.iter().find(|(name, _)| !names.insert(name.as_str())) {
            let message = format!("Error due to duplicate config keys: {twice}");
            return Err(ApiError::new(ErrorCode::InvalidRequest, message));
        }
        let current = draft.image.resource_configs(resource).cloned().unwrap_or_default();
        let mut kept = BTreeMap::from_iter(current.iter().map(|(name, value)| (&**name, &**value)));
        let mut given = Vec::new();
        for (name, operation) in &change.operations {
            if matches!(operation, ConfigOperation::Set(_) | ConfigOperation::Delete) {
                kept.remove(name.as_str());
            }
            if let ConfigOperation::Set(value) | ConfigOperation::Append(value) | ConfigOperation::Subtract(value) =
                operation
            {
                given.push(value.as_str());
            }
        }
        count_values(read, kept.into_values().chain(given))?;

        let mut wanted = BTreeMap::new();
        for (name, operation) in &change.operations {
            let current = current.get(name.as_str()).map(|value| &**value);
            let value = match operation {
                ConfigOperation::Set(value) => Some(value.clone()),
                ConfigOperation::Delete => None,
                ConfigOperation::Append(items) => Some(edited(resource.kind, name, current, true, items)?),
                ConfigOperation::Subtract(items) => Some(edited(resource.kind, name, current, false, items)?),
            };
            wanted.insert(name.clone(), value);
        }
        self.write_configs(draft, resource, wanted)
    }

    fn replace(
        &self,
        draft: &mut Draft,
        resource: &ConfigResource,
        configs: &[(String, Option<String>)],
    ) -> Result<(), ApiError> {
        let mut wanted = BTreeMap::new();
        for (name, value) in configs {
            let value = value.clone().ok_or_else(|| {
                let message = format!("Null value not supported for : {name}");
                ApiError::new(ErrorCode::InvalidRequest, message)
            })?;
            if wanted.insert(name.clone(), Some(value)).is_some() {
                let message = format!("Error due to duplicate config keys: {name}");
                return Err(ApiError::new(ErrorCode::InvalidRequest, message));
            }
        }

        if let Some(current) = draft.image.resource_configs(resource) {
            // The schema registry's generation is kept, because a tool that replaces all configs does not know about
            // it.
            for name in current.keys().filter(|name| ***name != *SCHEMA_REGISTRY_GENERATION) {
                wanted.entry(name.to_string()).or_insert(None);
            }
        }
        self.write_configs(draft, resource, wanted)
    }

    /// Validates a resource's changed configs and writes them atomically. Configs that are not in `wanted` are checked
    /// only for conflicts, so an invalid value left by another version does not block other changes.
    pub(crate) fn write_configs(
        &self,
        draft: &mut Draft,
        resource: &ConfigResource,
        wanted: BTreeMap<String, Option<String>>,
    ) -> Result<(), ApiError> {
        let current = draft.image.resource_configs(resource).cloned().unwrap_or_default();
        let mut after: BTreeMap<&str, &str> = current.iter().map(|(name, value)| (&**name, &**value)).collect();
        for (name, value) in &wanted {
            match value {
                Some(value) => after.insert(name, value),
                None => after.remove(name.as_str()),
            };
        }
        let set = wanted.iter().filter_map(|(name, value)| Some((name.as_str(), value.as_deref()?)));
        set.clone().try_for_each(|(_, value)| check_value_size(value)).map_err(invalid_config)?;

        match resource.kind {
            ResourceType::Topic => {
                check_topic_resource(&resource.name)?;
                if let Some(policy) = wanted.get(CLEANUP_POLICY) {
                    schema_registry::check_cleanup_policy(&draft.image, &resource.name, policy.as_deref())?;
                }
                let after = after.iter().map(|(name, value)| (*name, *value));
                let is_changed = |name: &str| wanted.contains_key(name);
                self.settings.topics.check_change(after.clone(), is_changed).map_err(invalid_config)?;
                self.check_tiering(&draft.image, &resource.name, after)?;
            }
            ResourceType::Broker => {
                check_broker_resource(&resource.name)?;
                schema_registry::check_generation_kept(&draft.image, resource, &wanted)?;
                check_balance_of_broker(resource, set.clone().map(|(name, _)| name))?;
                check_dynamic(set, resource.name.is_empty())
                    .map_err(|problem| ApiError::new(ErrorCode::InvalidRequest, problem.to_string()))?;
                check_min_insync_of_brokers(&draft.image, resource, &wanted)?;
                if let Some(policy) = wanted.get(LOG_CLEANUP_POLICY) {
                    self.check_default_policy(&draft.image, resource, policy.as_deref())?;
                }
            }
            ResourceType::Group if resource.name.is_empty() => {
                return Err(ApiError::new(ErrorCode::InvalidRequest, "Default group resources are not allowed."));
            }
            ResourceType::Group => {
                let fits = |name: &str, value: &str| self.settings.groups.check([(name, value)]).is_ok();
                after.retain(|name, value| wanted.contains_key(*name) || fits(name, value));
                self.settings.groups.check(after).map_err(invalid_config)?;
            }
            ResourceType::ClientMetrics => {
                after.retain(|name, _| wanted.contains_key(*name));
                check_client_metrics(&resource.name, &after)?;
            }
        }

        check_exists(&draft.image, resource)?;
        if !draft.has_room_for(wanted.len()) {
            return Err(too_large());
        }

        for (name, value) in wanted {
            // Broker configs are written even if unchanged, because that makes the broker reload them (a keystore file,
            // for example).
            if resource.kind == ResourceType::Broker || current.get(name.as_str()).map(|v| &**v) != value.as_deref() {
                draft.push(config_record(resource, &name, value.as_deref()));
            }
        }
        Ok(())
    }
}

impl Draft {
    /// Updates ELRs and runs elections if this draft changes `min.insync.replicas` or `unclean.leader.election.enable`.
    pub(crate) fn elect_by_changed_configs(&mut self, settings: &Settings) {
        let changes = |name: &str| {
            self.records.iter().any(|record| matches!(&record.kind, Some(Kind::Config(config)) if config.name == name))
        };
        let min_insync = changes(MIN_INSYNC_REPLICAS);
        let unclean = changes(UNCLEAN_LEADER_ELECTION_ENABLE);
        if min_insync {
            self.review_elr(settings);
        }
        if unclean {
            self.elect_for_leaderless(settings);
        }
    }
}

/// The record that sets one config, or resets it to its default.
pub(crate) fn config_record(resource: &ConfigResource, name: &str, value: Option<&str>) -> Kind {
    Kind::Config(proto::ConfigRecord {
        resource_type: i32::from(resource.kind.code()),
        resource_name: resource.name.to_string(),
        name: name.to_owned(),
        value: value.map(str::to_owned),
    })
}

impl Decider {
    /// Checks the configs of a new topic, and returns those to write.
    pub(crate) fn check_topic_configs(
        &self,
        image: &Image,
        name: &str,
        configs: &[(String, Option<String>)],
    ) -> Result<BTreeMap<String, String>, ApiError> {
        let nulls: Vec<&str> =
            configs.iter().filter(|(_, value)| value.is_none()).map(|(name, _)| name.as_str()).collect();
        if !nulls.is_empty() {
            return Err(invalid_config(format!("Null value not supported for topic configs: {}", nulls.join(","))));
        }
        let configs: BTreeMap<String, String> =
            configs.iter().filter_map(|(name, value)| Some((name.clone(), value.clone()?))).collect();
        configs.values().try_for_each(|value| check_value_size(value)).map_err(invalid_config)?;
        let pairs = configs.iter().map(|(name, value)| (name.as_str(), value.as_str()));
        self.settings.topics.resolve(pairs.clone()).map_err(invalid_config)?;
        if !configs.is_empty() {
            self.check_tiering(image, name, pairs)?;
        }
        Ok(configs)
    }
}

fn check_topic_resource(name: &str) -> Result<(), ApiError> {
    if name.is_empty() {
        return Err(ApiError::new(ErrorCode::InvalidRequest, "Default topic resources are not allowed."));
    }
    topic_name::check(name)
}

fn check_broker_resource(name: &str) -> Result<(), ApiError> {
    let problem = match name.parse::<i32>() {
        _ if name.is_empty() => return Ok(()),
        Ok(0..) => return Ok(()),
        Ok(_) => "Invalid negative broker ID.",
        Err(_) => "Unable to parse broker name as a base 10 number.",
    };
    Err(ApiError::new(ErrorCode::InvalidRequest, problem))
}

fn check_balance_of_broker<'a>(
    resource: &ConfigResource,
    mut names: impl Iterator<Item = &'a str>,
) -> Result<(), ApiError> {
    match names.find(|name| !resource.name.is_empty() && BalanceConfig::is_of_controllers(name)) {
        Some(name) => Err(invalid_config(format!("{name} holds for the whole cluster. Set it for all brokers."))),
        None => Ok(()),
    }
}

/// Rejects per-broker changes of `min.insync.replicas` while ELR is enabled (KIP-966). Unlike Kafka, this allows the
/// removal of the cluster-wide value, because the controller knows what each broker then enforces.
fn check_min_insync_of_brokers(
    image: &Image,
    resource: &ConfigResource,
    wanted: &BTreeMap<String, Option<String>>,
) -> Result<(), ApiError> {
    let has_elr = image.feature_level(ELIGIBLE_LEADER_REPLICAS) >= 1;
    if has_elr && !resource.name.is_empty() && wanted.contains_key(MIN_INSYNC_REPLICAS) {
        return Err(invalid_config("Broker-level min.insync.replicas cannot be altered while ELR is enabled."));
    }
    Ok(())
}

/// Adds a resource's values to the bytes that its request has `read`, unless those have reached the limit.
fn count_values<'a>(read: &mut usize, values: impl Iterator<Item = &'a str>) -> Result<(), ApiError> {
    if *read >= READ_BYTES_MAX {
        return Err(too_large());
    }
    *read += values.map(str::len).sum::<usize>();
    Ok(())
}

fn check_client_metrics(subscription: &str, configs: &BTreeMap<&str, &str>) -> Result<(), ApiError> {
    let refuse = |message: String| Err(ApiError::new(ErrorCode::InvalidRequest, message));
    if subscription.is_empty() {
        return refuse("Subscription name can't be empty".to_owned());
    }
    for (name, value) in configs {
        let definition = client_metrics_definitions().iter().find(|definition| definition.name == *name);
        let Some(definition) = definition else {
            return refuse(format!("Unknown client metrics configuration: {name}"));
        };
        definition.validate(value).map_err(invalid_config)?;
        match *name {
            "interval.ms" if value.trim().parse().is_ok_and(|ms: i64| !PUSH_INTERVALS_MS.contains(&ms)) => {
                return refuse(format!(
                    "Invalid value {value} for interval.ms, interval must be between 100 and 3600000 (1 hour)"
                ));
            }
            "match" => client_matches(value).try_for_each(check_client_match)?,
            _ => {}
        }
    }
    Ok(())
}

fn check_client_match(ClientMatch { item, condition }: ClientMatch<'_>) -> Result<(), ApiError> {
    let illegal = format!("Illegal client matching pattern: {item}");
    match condition.map(|(_, pattern)| JavaPattern::new(pattern)) {
        Some(Ok(_)) => Ok(()),
        // Kafka accepts these patterns, so the error has to explain why they are rejected here.
        Some(Err(error @ (PatternError::Unsupported(_) | PatternError::TooLarge))) => {
            Err(invalid_config(format!("{illegal}: {error}")))
        }
        _ => Err(invalid_config(illegal)),
    }
}

fn check_exists(image: &Image, resource: &ConfigResource) -> Result<(), ApiError> {
    match resource.kind {
        ResourceType::Topic if image.topic_id(&resource.name).is_none() => Err(ApiError::new(
            ErrorCode::UnknownTopicOrPartition,
            format!("The topic '{}' does not exist.", resource.name),
        )),
        ResourceType::Broker if !resource.name.is_empty() => {
            let is_node = |id| image.broker(BrokerId(id)).is_some() || image.controller(ControllerId(id)).is_some();
            if resource.name.parse().is_ok_and(is_node) {
                return Ok(());
            }
            Err(ApiError::new(ErrorCode::BrokerIdNotRegistered, format!("No node with id {} found.", resource.name)))
        }
        _ => Ok(()),
    }
}

/// Returns a list config's value with `items` appended (`adds`) or subtracted. An unset list starts from its default.
fn edited(kind: ResourceType, name: &str, current: Option<&str>, adds: bool, items: &str) -> Result<String, ApiError> {
    let definition = match kind {
        ResourceType::Topic => topic_definition(name),
        ResourceType::Broker => dynamic_definition(name),
        ResourceType::Group | ResourceType::ClientMetrics => None,
    };
    match definition {
        Some(definition) if definition.kind == ConfigType::List => {
            Ok(edit_list(current.or(definition.default).unwrap_or_default(), items, adds))
        }
        _ if kind == ResourceType::Broker => {
            let operation = if adds { "append" } else { "subtract" };
            Err(invalid_config(format!("Config value {operation} is not allowed for config key: {name}")))
        }
        _ => {
            let operation = if adds { "APPEND" } else { "SUBTRACT" };
            Err(invalid_config(format!("Can't {operation} to key {name} because its type is not LIST.")))
        }
    }
}

pub(crate) fn invalid_config(problem: impl ToString) -> ApiError {
    ApiError::new(ErrorCode::InvalidConfig, problem.to_string())
}
