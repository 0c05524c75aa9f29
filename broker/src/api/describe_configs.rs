//! DescribeConfigs (KIP-133, KIP-226, KIP-569): returns the configs of a topic, this broker, its loggers, a group or a
//! client metrics subscription, each with its source.
//!
//! Values are looked up in Kafka's order of precedence: the resource's own config, then the equivalent broker config
//! (per broker, cluster-wide, in the config file), then the default. Synonyms are listed in this order. For a topic or
//! this broker, a value that is ignored as invalid is skipped, so that the response shows the effective value.

mod encoding;

use std::collections::BTreeSet;
use std::sync::Arc;

use odradek_common::ErrorCode;
use odradek_common::config::{
    ConfigDefinition, ConfigOwner, ConfigType, IgnoredConfig, UpdateMode, VALUE_BYTES_MAX, broker_definition,
    broker_definitions, broker_synonym, client_metrics_definitions, documentation, dynamic_definition,
    group_definitions, group_synonym, is_secret_value, topic_definitions, unit_synonyms, update_mode,
};
use odradek_common::topic_name;
use odradek_metadata::replication::{MIN_INSYNC_REPLICAS, MinIsr};
use odradek_metadata::{ConfigResource, Image, ResourceType};
use odradek_node::log::loggers;
use odradek_wire::describe_configs_request::{DescribeConfigsRequest, DescribeConfigsResource};
use odradek_wire::describe_configs_response::{
    DescribeConfigsResourceResult, DescribeConfigsResponse, DescribeConfigsResult, DescribeConfigsSynonym,
};
use odradek_wire::{ApiKey, Str};

use self::encoding::encode_within;
use super::config_resource::{BROKER, BROKER_LOGGER, CLIENT_METRICS, ConfigRefusal, GROUP, TOPIC};
use super::dispatch::ClientRequest;
use super::response::{Envelope, encode};
use super::{Api, Client, HandlerOutcome, Operation, RequestContext, RequestOutcome, Resource};

/// A response for more resources is built on the blocking pool, and within the memory budget for responses.
const RESOURCES_AT_ONCE_MAX: usize = 10;

/// Kafka's `ConfigSource`.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ConfigSource {
    Topic = 1,
    DynamicBroker = 2,
    DynamicDefaultBroker = 3,
    StaticBroker = 4,
    Default = 5,
    ClientMetrics = 7,
    Group = 8,
}

/// One value of a config, with its source.
struct Synonym {
    name: String,
    value: String,
    source: ConfigSource,
}

/// One config with its value and synonyms.
struct ConfigEntry<'a> {
    name: &'a str,
    /// The config's type, or `None` for an unknown config, which may belong to a plugin.
    kind: Option<ConfigType>,
    value: Option<String>,
    /// The values to list as synonyms, highest precedence first.
    synonyms: Vec<Synonym>,
    read_only: bool,
    /// The owner and the name under which the config is documented.
    documentation: Option<(ConfigOwner, &'static str)>,
}

/// Which configs and details a DescribeConfigs request wants for one resource.
struct ConfigSelection<'a> {
    keys: Option<&'a [Str]>,
    synonyms: bool,
    documentation: bool,
}

impl ConfigSelection<'_> {
    fn includes(&self, config: &str) -> bool {
        match self.keys {
            None | Some([]) => true,
            Some(keys) => keys.iter().any(|key| *key == *config),
        }
    }

    fn result(&self, entry: ConfigEntry<'_>) -> DescribeConfigsResourceResult {
        // An unknown config may hold a plugin's secret, and a URL may have credentials in its query string.
        let has_credentials =
            |synonym: &Synonym| entry.name.ends_with(".url") && is_secret_value(entry.name, &synonym.value);
        let is_sensitive =
            matches!(entry.kind, None | Some(ConfigType::Password)) || entry.synonyms.iter().any(has_credentials);
        // The config file, or metadata written by an older version, may hold a value that is too long for a response.
        let is_shown = |value: &str| !is_sensitive && value.len() <= VALUE_BYTES_MAX;
        let shown = |value: &str| is_shown(value).then(|| Str::from(value));

        let source = entry.synonyms.first().map_or(ConfigSource::Default, |synonym| synonym.source);
        let synonyms = entry.synonyms.iter().filter(|_| self.synonyms).map(|synonym| DescribeConfigsSynonym {
            name: synonym.name.as_str().into(),
            value: shown(&synonym.value),
            source: synonym.source as i8,
            ..DescribeConfigsSynonym::default()
        });
        let documented = if self.documentation { entry.documentation } else { None };
        DescribeConfigsResourceResult {
            name: entry.name.into(),
            value: entry.value.as_deref().and_then(shown),
            read_only: entry.read_only,
            config_source: source as i8,
            is_sensitive,
            synonyms: synonyms.collect(),
            config_type: entry.kind.map_or(0, config_type),
            documentation: documented.map(|(owner, name)| documentation(owner, name).into()),
            ..DescribeConfigsResourceResult::default()
        }
    }
}

impl Api {
    pub(super) fn describe_configs(
        self: &Arc<Self>,
        _: &mut Client,
        client_request: ClientRequest<DescribeConfigsRequest>,
        envelope: Envelope,
    ) -> HandlerOutcome<RequestOutcome> {
        let image = self.cache.image();
        if client_request.body.resources.len() <= RESOURCES_AT_ONCE_MAX {
            let results = self.config_results(&client_request, &image).collect();
            let response = DescribeConfigsResponse { results, ..DescribeConfigsResponse::default() };
            return HandlerOutcome::Done(encode(envelope, &response.into()));
        }

        // The request keeps its memory permit meanwhile, which limits how many such responses are built at a time.
        let api = self.clone();
        let world = self.world.clone();
        let budget_bytes = usize::try_from(self.config.network.request_memory()).unwrap_or(usize::MAX);
        let build = move || encode_within(budget_bytes, envelope, api.config_results(&client_request, &image));
        HandlerOutcome::waiting(async move { world.spawn_blocking(build).await.unwrap_or(RequestOutcome::Close) })
    }

    /// Describes each resource of the request when the iterator reaches it.
    fn config_results(
        &self,
        ClientRequest { context, body: request, .. }: &ClientRequest<DescribeConfigsRequest>,
        image: &Image,
    ) -> impl ExactSizeIterator<Item = DescribeConfigsResult> {
        request.resources.iter().map(move |resource| {
            let selection = ConfigSelection {
                keys: resource.configuration_keys.as_deref(),
                synonyms: request.include_synonyms,
                documentation: request.include_documentation,
            };
            let (error, message, configs) = match self.describe(context, image, resource, &selection) {
                // Kafka sends an empty message with success.
                Ok(configs) => (ErrorCode::None, String::new(), configs),
                Err((error, message)) => (error, message, Vec::new()),
            };
            DescribeConfigsResult {
                error_code: error.code(),
                error_message: Some(message.into()),
                resource_type: resource.resource_type,
                resource_name: resource.resource_name.clone(),
                configs,
                ..DescribeConfigsResult::default()
            }
        })
    }

    fn describe(
        &self,
        context: &RequestContext,
        image: &Image,
        resource: &DescribeConfigsResource,
        selection: &ConfigSelection<'_>,
    ) -> Result<Vec<DescribeConfigsResourceResult>, ConfigRefusal> {
        let name = resource.resource_name.as_str();
        let refuse = |message: &str| Err((ErrorCode::InvalidRequest, message.to_owned()));
        self.authorize_configs(
            context,
            ApiKey::DescribeConfigs,
            Operation::DescribeConfigs,
            (resource.resource_type, name),
        )?;
        match resource.resource_type {
            TOPIC => {
                if let Some(problem) = topic_name::problem(name) {
                    return Err((ErrorCode::InvalidTopicException, problem));
                }
                if image.topic_by_name(name).is_none() {
                    return Err((ErrorCode::UnknownTopicOrPartition, format!("The topic '{name}' does not exist.")));
                }
                let definitions = topic_definitions().iter().filter(|definition| selection.includes(definition.name));
                // A config without a default is meant for tests, and is hidden unless it is set.
                let definitions = definitions.filter(|definition| {
                    definition.default.is_some() || image.topic_config(name, definition.name).is_some()
                });
                let set = image.resource_configs(&ConfigResource::topic(name)).into_iter().flat_map(|set| set.iter());
                let settled = self.live.current().topics.effective_config(set.map(|(name, value)| (&**name, &**value)));
                let entries =
                    definitions.map(|definition| self.topic_config(image, name, definition, &settled.ignored_configs));
                Ok(entries.map(|entry| selection.result(entry)).collect())
            }
            BROKER if name.is_empty() => {
                let set = image.resource_configs(&ConfigResource::cluster());
                let names =
                    set.into_iter().flat_map(|configs| configs.keys()).filter(|config| selection.includes(config));
                Ok(names.map(|config| selection.result(self.cluster_config(image, config))).collect())
            }
            BROKER => {
                self.check_broker_id(name, " or empty string")?;
                let own = image.resource_configs(&ConfigResource::broker(self.broker_id));
                let cluster = image.resource_configs(&ConfigResource::cluster());
                let dynamic = own.into_iter().chain(cluster).flat_map(|configs| configs.keys()).map(|name| &**name);
                let written = self.config.written.keys().map(String::as_str);
                let known = broker_definitions().iter().map(|definition| definition.name);
                let names: BTreeSet<&str> = known.chain(written).chain(dynamic).collect();
                let names = names.into_iter().filter(|config| selection.includes(config));
                Ok(names.map(|config| selection.result(self.broker_config(config))).collect())
            }
            BROKER_LOGGER if name.is_empty() => refuse("Broker id must not be empty"),
            BROKER_LOGGER => {
                self.check_broker_id(name, "")?;
                Ok(loggers::describe(|logger| selection.includes(logger)))
            }
            CLIENT_METRICS if name.is_empty() => refuse("Client metrics subscription name must not be empty"),
            CLIENT_METRICS => {
                let definitions =
                    client_metrics_definitions().iter().filter(|definition| selection.includes(definition.name));
                Ok(definitions
                    .map(|definition| selection.result(client_metrics_config(image, name, definition)))
                    .collect())
            }
            GROUP if name.is_empty() => refuse("Group name must not be empty"),
            GROUP => {
                let definitions = group_definitions().iter().filter(|definition| selection.includes(definition.name));
                Ok(definitions.map(|definition| selection.result(self.group_config(image, name, definition))).collect())
            }
            other => Err((ErrorCode::InvalidRequest, format!("Unsupported resource type: {other}"))),
        }
    }

    /// Authorizes describing or altering the configs of the resource with this type and name.
    pub(super) fn authorize_configs(
        &self,
        context: &RequestContext,
        api: ApiKey,
        operation: Operation,
        (kind, name): (i8, &str),
    ) -> Result<(), ConfigRefusal> {
        let (resource, refusal, message) = match kind {
            TOPIC => (Resource::Topic(name), ErrorCode::TopicAuthorizationFailed, "Topic authorization failed."),
            GROUP => (Resource::Group(name), ErrorCode::GroupAuthorizationFailed, "Group authorization failed."),
            _ => (Resource::Cluster, ErrorCode::ClusterAuthorizationFailed, "Cluster authorization failed."),
        };
        if self.authorize(context, api, operation, resource) { Ok(()) } else { Err((refusal, message.to_owned())) }
    }

    /// Fails unless `name` is this broker's ID, because it does not know the configs of other brokers. `or` is inserted
    /// into the error message.
    fn check_broker_id(&self, name: &str, or: &str) -> Result<(), ConfigRefusal> {
        let problem = match name.parse::<i32>() {
            Ok(id) if id == self.broker_id.0 => return Ok(()),
            Ok(_) => format!("Unexpected broker id, expected {}{or}, but received {name}", self.broker_id),
            Err(_) => format!("Broker id must be an integer, but it is: {name}"),
        };
        Err((ErrorCode::InvalidRequest, problem))
    }

    /// Returns the values of a broker config, highest precedence first. The list starts at the first value of `name`
    /// itself, because other names may have a different unit. It is empty if `name` is not set and has no default.
    fn broker_synonyms(&self, name: &str) -> Vec<Synonym> {
        let mut names = unit_synonyms(name);
        // A listener's config overrides the one without its prefix.
        names.extend(dynamic_definition(name).map(|definition| definition.name).filter(|base| *base != name));
        let live = self.live.current();
        let values = |source: ConfigSource, value: &dyn Fn(&str) -> Option<String>| -> Vec<Synonym> {
            let synonyms =
                names.iter().filter_map(|name| Some(Synonym { name: (*name).to_owned(), value: value(name)?, source }));
            synonyms.collect()
        };

        let mut synonyms = values(ConfigSource::DynamicBroker, &|name| live.dynamic.own.get(name).cloned());
        synonyms.extend(values(ConfigSource::DynamicDefaultBroker, &|name| live.dynamic.cluster.get(name).cloned()));
        synonyms.extend(values(ConfigSource::StaticBroker, &|name| match name {
            // The older name of node.id.
            "broker.id" => Some(self.broker_id.to_string()),
            name => self.config.written.get(name).cloned(),
        }));
        synonyms.extend(values(ConfigSource::Default, &|name| match name {
            // The minimum of a new topic that gets the default replication factor.
            MIN_INSYNC_REPLICAS => Some(MinIsr::Unset.of(self.cache.image().brokers().count()).to_string()),
            name => broker_definition(name).and_then(|definition| definition.default).map(str::to_owned),
        }));
        synonyms.into_iter().skip_while(|synonym| synonym.name != name).collect()
    }

    fn topic_config<'a>(
        &self,
        image: &Image,
        topic: &str,
        definition: &'a ConfigDefinition,
        ignored_configs: &[IgnoredConfig],
    ) -> ConfigEntry<'a> {
        let own = image.topic_config(topic, definition.name).map(|value| definition.printed(value));
        let beneath = broker_synonym(definition.name).next().map(|name| self.broker_synonyms(name)).unwrap_or_default();
        let live = self.live.current();
        let value = own.clone().or_else(|| live.topics.get(definition.name).map(|(value, _)| value.to_owned()));
        let of_topic = |value| Synonym { name: definition.name.to_owned(), value, source: ConfigSource::Topic };
        let mut entry = ConfigEntry {
            name: definition.name,
            kind: Some(definition.kind),
            value,
            synonyms: own.map(of_topic).into_iter().chain(beneath).collect(),
            read_only: false,
            documentation: Some((ConfigOwner::Topic, definition.name)),
        };

        if let Some(ignored) = ignored_configs.iter().find(|ignored| ignored.name == definition.name) {
            entry.value = ignored.in_force.clone();
            let counts = entry.synonyms.iter().position(|synonym| Some(&synonym.value) == entry.value.as_ref());
            entry.synonyms.drain(..counts.unwrap_or(entry.synonyms.len()));
            if counts.is_none() {
                entry.synonyms.extend(entry.value.clone().map(of_topic));
            }
        }

        // This default depends on the replication factor. The highest minimum of the topic's partitions is shown.
        if definition.name == MIN_INSYNC_REPLICAS
            && entry.synonyms.iter().all(|one| one.source == ConfigSource::Default)
        {
            let partitions = image.topic_by_name(topic).into_iter().flat_map(|topic| topic.partitions());
            let factor = partitions.map(|(_, partition)| partition.replication_factor()).max().unwrap_or(1);
            let minimum = MinIsr::Unset.of(factor).to_string();
            entry.synonyms.iter_mut().for_each(|synonym| synonym.value.clone_from(&minimum));
            entry.value = Some(minimum);
        }
        entry
    }

    fn broker_config<'a>(&self, name: &'a str) -> ConfigEntry<'a> {
        // Kafka's broker does not know the configs of its authorizer, so it hides their values.
        let definition =
            dynamic_definition(name).filter(|_| !matches!(name, "super.users" | "allow.everyone.if.no.acl.found"));
        let synonyms = self.broker_synonyms(name);
        // A value set under a lower-precedence name with another unit, such as `log.retention.hours`, has its own
        // entry.
        let printed = |value: &str| definition.map_or_else(|| value.to_owned(), |definition| definition.printed(value));
        let value = synonyms.first().map(|synonym| printed(&synonym.value));
        ConfigEntry {
            name,
            kind: definition.map(|definition| definition.kind),
            value,
            synonyms,
            read_only: is_read_only(name),
            documentation: definition.map(|definition| (ConfigOwner::Broker, definition.name)),
        }
    }

    /// Returns the cluster-wide dynamic value of a broker config, even if this broker ignores it as invalid.
    fn cluster_config<'a>(&self, image: &Image, name: &'a str) -> ConfigEntry<'a> {
        let value = image.config(&ConfigResource::cluster(), name).map(str::to_owned);
        let synonym = |value| Synonym { name: name.to_owned(), value, source: ConfigSource::DynamicDefaultBroker };
        ConfigEntry { synonyms: value.clone().map(synonym).into_iter().collect(), value, ..self.broker_config(name) }
    }

    fn group_config<'a>(&self, image: &Image, group: &str, definition: &'a ConfigDefinition) -> ConfigEntry<'a> {
        let resource = ConfigResource { kind: ResourceType::Group, name: group.into() };
        let own = image.config(&resource, definition.name).map(|value| Synonym {
            name: definition.name.to_owned(),
            value: value.to_owned(),
            source: ConfigSource::Group,
        });
        let mut beneath = group_synonym(definition.name).map(|name| self.broker_synonyms(name)).unwrap_or_default();
        if beneath.is_empty()
            && let Some(default) = definition.default
        {
            let name = definition.name.to_owned();
            beneath.push(Synonym { name, value: default.to_owned(), source: ConfigSource::Default });
        }

        let inherited = beneath.first().map(|synonym| match definition.kind {
            ConfigType::List => synonym.value.as_str(),
            // The broker config is a list of assignors, of which a group uses the first.
            _ => synonym.value.split(',').next().unwrap_or_default().trim(),
        });
        ConfigEntry {
            name: definition.name,
            kind: Some(definition.kind),
            value: own.as_ref().map(|synonym| synonym.value.as_str()).or(inherited).map(str::to_owned),
            synonyms: own.into_iter().chain(beneath).collect(),
            read_only: false,
            documentation: Some((ConfigOwner::Group, definition.name)),
        }
    }
}

fn client_metrics_config<'a>(image: &Image, subscription: &str, definition: &'a ConfigDefinition) -> ConfigEntry<'a> {
    let resource = ConfigResource { kind: ResourceType::ClientMetrics, name: subscription.into() };
    let own = image.config(&resource, definition.name).map(str::to_owned);
    let synonyms = own.iter().map(|value| Synonym {
        name: definition.name.to_owned(),
        value: value.clone(),
        source: ConfigSource::ClientMetrics,
    });
    ConfigEntry {
        name: definition.name,
        kind: Some(definition.kind),
        synonyms: synonyms.collect(),
        value: own.or_else(|| definition.default.map(str::to_owned)),
        read_only: false,
        documentation: Some((ConfigOwner::ClientMetrics, definition.name)),
    }
}

fn is_read_only(name: &str) -> bool {
    !matches!(update_mode(name), Some(UpdateMode::PerBroker | UpdateMode::ClusterWide))
}

/// Kafka's `ConfigType`.
fn config_type(kind: ConfigType) -> i8 {
    match kind {
        ConfigType::Boolean => 1,
        ConfigType::String => 2,
        ConfigType::Int => 3,
        ConfigType::Short => 4,
        ConfigType::Long => 5,
        ConfigType::Double => 6,
        ConfigType::List => 7,
        ConfigType::Class => 8,
        ConfigType::Password => 9,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_that_no_response_has_room_for_is_left_out() {
        let described = |value: &str| {
            let synonym = Synonym { name: "a".to_owned(), value: value.to_owned(), source: ConfigSource::Topic };
            let entry = ConfigEntry {
                name: "a",
                kind: Some(ConfigType::List),
                value: Some(value.to_owned()),
                synonyms: vec![synonym],
                read_only: false,
                documentation: None,
            };
            let result = ConfigSelection { keys: None, synonyms: true, documentation: false }.result(entry);
            assert_eq!(result.config_source, ConfigSource::Topic as i8);
            (result.value.map(|value| value.len()), result.synonyms[0].value.as_ref().map(|value| value.len()))
        };
        assert_eq!(described(&"x".repeat(32_767)), (Some(32_767), Some(32_767)));
        assert_eq!(described(&"x".repeat(32_768)), (None, None));
    }
}
