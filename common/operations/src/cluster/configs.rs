//! Config operations over the Kafka protocol. Requests for one broker's configs must go to that broker ([`owner_of`]),
//! because only it can read and validate them.

pub mod changes;
pub mod effect;
pub mod inherited;
pub mod loss;
pub mod risks;

use std::collections::BTreeMap;

use futures::future::join_all;
use odradek_client::admin::PAGE;
use odradek_client::error::{ClientError, ErrorKind};
use odradek_client::kafka::relaying::{check, check_outcome, only, outcome};
use odradek_client::relay::Relay;
use odradek_client::relay::configs::describe_configs;
use odradek_common::ErrorCode;
use odradek_common::config::HostPort;
use odradek_proto::admin::{self as proto, ConfigResourceType, ConfigSource};
use odradek_wire::describe_configs_request::DescribeConfigsResource;
use odradek_wire::describe_configs_response::DescribeConfigsResult;
use odradek_wire::incremental_alter_configs_request::{AlterConfigsResource, AlterableConfig};
use odradek_wire::{
    ApiKey, DescribeConfigsRequest, IncrementalAlterConfigsRequest, ListConfigResourcesRequest, RawTaggedField, Str,
    own,
};
use prost::Message;

use super::identity::at_controllers;
use super::{BrokerClient, ClusterAdmin, ClusterCall, DETOUR_MAX};

#[derive(Clone, Copy, PartialEq, Eq, Debug, clap::ValueEnum)]
pub enum ConfigOwnerKind {
    Topic,
    Broker,
    Group,
    ClientMetrics,
}

impl ConfigOwnerKind {
    /// Returns the resource type code used in the Kafka protocol and in `admin.proto`.
    pub fn code(self) -> i8 {
        match self {
            Self::Topic => 2,
            Self::Broker => 4,
            Self::ClientMetrics => 16,
            Self::Group => 32,
        }
    }
}

/// The number of resources per DescribeConfigs request. The response takes about 2 KiB per topic.
const RESOURCES_AT_ONCE: usize = 500;
const ALTER_VERSIONS: (i16, i16) = (0, 1);

type ResourceName = (ConfigResourceType, String);

/// Returns a client for the broker that a broker or broker logger resource names. Returns `None` for other resources,
/// which any broker can serve.
pub async fn owner_of(
    brokers: &mut BrokerClient,
    (kind, name): &ResourceName,
) -> Result<Option<BrokerClient>, ClientError> {
    let (ConfigResourceType::Broker | ConfigResourceType::BrokerLogger, Ok(id)) = (kind, name.parse::<i32>()) else {
        return Ok(None);
    };
    let broker = brokers.metadata(Some(&[])).await?.brokers.into_iter().find(|broker| broker.node_id == id);
    let absent = || {
        ClientError::new(ErrorKind::NotFound, format!("broker {id} is not serving; `odradek broker list` shows all"))
    };
    let address =
        broker.map(|broker| HostPort { host: broker.host.into(), port: broker.port as u16 }).ok_or_else(absent)?;
    Ok(Some(BrokerClient::new(&brokers.world, vec![address], brokers.timeout)))
}

/// Describes the configs `names` of each resource, or all its configs if `names` is empty.
pub async fn describe(
    brokers: &mut BrokerClient,
    resources: &[ResourceName],
    names: &[&str],
) -> Result<Vec<DescribeConfigsResult>, ClientError> {
    let mut results = Vec::new();
    for chunk in resources.chunks(RESOURCES_AT_ONCE) {
        results.extend(brokers.call((1, 4), &describe_request(chunk, names)).await?.results);
    }
    Ok(results)
}

fn describe_request(resources: &[ResourceName], names: &[&str]) -> DescribeConfigsRequest {
    let resources = resources.iter().map(|(kind, name)| DescribeConfigsResource {
        resource_type: *kind as i8,
        resource_name: name.into(),
        configuration_keys: (!names.is_empty()).then(|| names.iter().copied().map(Str::from).collect()),
        ..Default::default()
    });
    DescribeConfigsRequest { resources: resources.collect(), ..Default::default() }
}

/// Returns the effective config values, by resource name and then config name. A resource with an error has no values.
pub async fn effective(
    brokers: &mut BrokerClient,
    resources: Vec<ResourceName>,
    names: &[&str],
) -> Result<BTreeMap<String, BTreeMap<String, String>>, ClientError> {
    let values = describe(brokers, &resources, names).await?.into_iter().map(|result| {
        let values = result.configs.into_iter().filter_map(|config| Some((config.name.into(), config.value?.into())));
        (result.resource_name.into(), values.collect())
    });
    Ok(values.collect())
}

/// Returns all configs of a resource, each with the synonyms that the broker reports for it.
pub async fn with_sources(
    brokers: &mut BrokerClient,
    resource: ResourceName,
) -> Result<Vec<proto::EffectiveConfig>, ClientError> {
    brokers.relayed(async |relay| read_sources(relay, resource).await).await?
}

async fn read_sources(relay: &Relay, (kind, name): ResourceName) -> Result<Vec<proto::EffectiveConfig>, ClientError> {
    let resources = vec![proto::ConfigResource { r#type: kind.into(), name: Some(name) }];
    let described = describe_configs(relay, resources, &Default::default()).await;
    let proto::DescribedConfigs { configs, error, message, .. } = only(described)?;
    match error.as_str() {
        "" => Ok(configs),
        "BROKER_NOT_AVAILABLE" => Err(ClientError::unreachable(message)),
        error => Err(ClientError::named(error, format!("{message} ({error})"))),
    }
}

/// Returns the dynamic configs that were set directly on the resources. Resources without any are omitted.
pub async fn own(
    brokers: &mut BrokerClient,
    resources: Vec<ResourceName>,
) -> Result<Vec<proto::ConfiguredResource>, ClientError> {
    let mut found = Vec::new();
    for result in describe(brokers, &resources, &[]).await? {
        found.push(own_in(result)?);
    }
    found.retain(|resource| !resource.configs.is_empty());
    Ok(found)
}

/// Returns the configs of a described resource that are set on the resource itself.
pub(super) fn own_in(result: DescribeConfigsResult) -> Result<proto::ConfiguredResource, ClientError> {
    // A topic may have been deleted since it was listed.
    if ErrorCode::from_code(result.error_code) != ErrorCode::UnknownTopicOrPartition {
        check(&result.resource_name, result.error_code, result.error_message)?;
    }

    let resource =
        proto::ConfigResource { r#type: result.resource_type.into(), name: Some(result.resource_name.into()) };
    let source = match (resource.r#type(), resource.name()) {
        (ConfigResourceType::Broker, "") => ConfigSource::DynamicDefaultBrokerConfig,
        (ConfigResourceType::Broker, _) => ConfigSource::DynamicBrokerConfig,
        (ConfigResourceType::Group, _) => ConfigSource::DynamicGroupConfig,
        (ConfigResourceType::ClientMetrics, _) => ConfigSource::DynamicClientMetricsConfig,
        _ => ConfigSource::DynamicTopicConfig,
    };

    let configs = result.configs.into_iter().filter(|config| config.config_source == source as i8);
    let configs =
        configs.map(|config| (config.name.into(), config.value.map_or_else(|| "[hidden]".into(), String::from)));
    Ok(proto::ConfiguredResource { resource: Some(resource), configs: configs.collect() })
}

/// Lists the dynamic configs of all resources of a type, or of all types if `kind` is `Unspecified`. Also returns an
/// error for each broker whose configs are missing, which can happen only if no controller serves the call.
pub async fn list(
    admin: &mut ClusterAdmin,
    kind: ConfigResourceType,
) -> Result<(Vec<proto::ConfiguredResource>, Vec<ClientError>), ClientError> {
    let mut found = Vec::<proto::ConfiguredResource>::new();
    loop {
        let after = found.last().and_then(|last| last.resource.clone());
        let request =
            proto::ListConfigsRequest { r#type: kind.into(), limit: PAGE as i32, after, ..Default::default() };
        let page = if let ClusterAdmin::Brokers(brokers) = admin {
            match at_controllers(brokers, "configs", &request, DETOUR_MAX).await? {
                Some(page) => page,
                None => return list_at_brokers(brokers, kind).await,
            }
        } else {
            admin.call("configs", request).await?
        };

        found.extend(page.resources);
        if !page.more {
            return Ok((found, Vec::new()));
        }
    }
}

async fn list_at_brokers(
    brokers: &mut BrokerClient,
    wanted: ConfigResourceType,
) -> Result<(Vec<proto::ConfiguredResource>, Vec<ClientError>), ClientError> {
    use ConfigResourceType::{Broker, ClientMetrics, Group, Topic, Unspecified};
    let is_wanted = |kind| [Unspecified, kind].contains(&wanted);

    let metadata = brokers.metadata(None).await?;
    let mut names = vec![(Broker, String::new())];
    names.extend(metadata.topics.into_iter().filter_map(|topic| Some((Topic, topic.name?.into()))));
    if brokers.serves(ApiKey::ListConfigResources, 1).await? {
        for kind in [ClientMetrics, Group] {
            let listed = brokers
                .call((1, 1), &ListConfigResourcesRequest { resource_types: vec![kind as i8], ..Default::default() })
                .await?;
            check("configs", listed.error_code, None)?;
            names.extend(listed.config_resources.into_iter().map(|one| (kind, one.resource_name.into())));
        }
    }
    names.retain(|(kind, _)| is_wanted(*kind));

    let mut resources = own(brokers, names).await?;
    let mut gaps = Vec::new();
    if is_wanted(Broker) {
        // Ask all brokers at once, so that several dead ones take only one timeout.
        let mut reads = Vec::new();
        for broker in metadata.brokers {
            let address = HostPort { host: broker.host.into(), port: broker.port as u16 };
            let client = BrokerClient::new(&brokers.world, vec![address.clone()], brokers.timeout);
            reads.push(own_of_broker(client, broker.node_id, address));
        }
        for read in join_all(reads).await {
            match read {
                Ok(found) => resources.extend(found),
                Err(gap) if gap.kind == ErrorKind::Unreachable => gaps.push(gap),
                Err(error) => return Err(error),
            }
        }
    }

    resources.sort_by_cached_key(|one| one.resource.clone().map(|resource| (resource.r#type, resource.name)));
    Ok((resources, gaps))
}

async fn own_of_broker(
    mut client: BrokerClient,
    id: i32,
    address: HostPort,
) -> Result<Vec<proto::ConfiguredResource>, ClientError> {
    match own(&mut client, vec![(ConfigResourceType::Broker, id.to_string())]).await {
        Err(error) if error.kind == ErrorKind::Unreachable => Err(ClientError::unreachable(format!(
            "broker {id} at {address} does not answer, so its configs are missing"
        ))),
        result => result,
    }
}

impl ClusterCall for proto::ListConfigsRequest {
    const PREFERS_CONTROLLERS: bool = true;

    async fn through_brokers(self, brokers: &mut BrokerClient) -> Result<Self::Response, ClientError> {
        let (resources, mut gaps) = list_at_brokers(brokers, self.r#type()).await?;
        gaps.pop().map_or(Ok(proto::ListConfigsResponse { resources, ..Default::default() }), Err)
    }
}

impl ClusterCall for proto::AlterConfigsRequest {
    async fn through_brokers(self, brokers: &mut BrokerClient) -> Result<Self::Response, ClientError> {
        let resource = self.resource.clone().unwrap_or_default();
        let validate_only = self.validate_only;
        let mut owner = owner_of(brokers, &(resource.r#type(), resource.name().to_owned())).await?;
        let request = alter_request(vec![self], validate_only);
        let result = only(owner.as_mut().unwrap_or(brokers).call(ALTER_VERSIONS, &request).await?.responses)?;
        check_outcome(&request, resource.name(), result.error_code, result.error_message).map(|()| Default::default())
    }
}

impl ClusterCall for proto::BatchAlterConfigsRequest {
    async fn through_brokers(self, brokers: &mut BrokerClient) -> Result<Self::Response, ClientError> {
        let request = alter_request(self.resources, self.validate_only);
        let resources = brokers.call(ALTER_VERSIONS, &request).await?.responses.into_iter().map(|one| {
            let resource =
                proto::ConfigResource { r#type: one.resource_type.into(), name: Some(one.resource_name.into()) };
            let (error, message) = outcome(one.error_code, one.error_message);
            proto::ResourceOutcome { resource: Some(resource), error, message }
        });
        Ok(proto::BatchAlterConfigsResponse { resources: resources.collect(), ..Default::default() })
    }
}

/// Combines the requests into one IncrementalAlterConfigs request. The casts are valid because the admin API uses Kafka's
/// codes for resource types and operations.
fn alter_request(requests: Vec<proto::AlterConfigsRequest>, validate_only: bool) -> IncrementalAlterConfigsRequest {
    let resources = requests.into_iter().map(|request| {
        let configs = request.changes.into_iter().map(|change| AlterableConfig {
            config_operation: change.operation() as i8,
            name: change.name.into(),
            value: change.value.map(Str::from),
            ..Default::default()
        });
        let resource = request.resource.unwrap_or_default();
        let expected = request.expected.map(|expected| expected.encode_to_vec().into());
        AlterConfigsResource {
            resource_type: resource.r#type() as i8,
            resource_name: resource.name().into(),
            configs: configs.collect(),
            unknown_tagged_fields: Vec::from_iter(
                expected.map(|data| RawTaggedField { tag: own::EXPECTED_CONFIGS, data }),
            ),
        }
    });
    IncrementalAlterConfigsRequest { resources: resources.collect(), validate_only, ..Default::default() }
}
