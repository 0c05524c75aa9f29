//! Discovers all nodes of a cluster starting from any of them, and sends requests to individual nodes.
//!
//! Each node lists the others from its own memory. All nodes are queried concurrently, so the timeouts of hanging nodes
//! overlap instead of adding up.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use odradek_client::error::ClientError;
use odradek_client::kafka::BrokerConnection;
use odradek_client::kafka::image::WITH_FENCED;
use odradek_client::target::ClusterAddresses;
use odradek_common::ErrorCode;
use odradek_common::config::{HostPort, SecurityProtocol};
use odradek_common::security::NodeKind;
use odradek_common::time::Instant;
use odradek_node::World;
use odradek_node::diagnostics::{NodeIdentity, NodePeer, NodeQuery};
use odradek_node::log::loggers::{DELETE, RESOURCE_TYPE, SET};
use odradek_wire::describe_configs_request::DescribeConfigsResource;
use odradek_wire::incremental_alter_configs_request::{AlterConfigsResource, AlterableConfig};
use odradek_wire::{
    ApiKey, DescribeClusterRequest, DescribeClusterResponse, DescribeConfigsRequest, IncrementalAlterConfigsRequest,
    ListGroupsRequest, MetadataRequest, MetadataResponse, Request, Str, own,
};

use super::brokers::{dialed_protocol, is_dialed};
use super::identity::wrong_protocol;
use crate::Client;

/// The longest time spent diagnosing why no node responds before the error is returned.
const DIAGNOSIS_MAX: Duration = Duration::from_secs(1);

/// An address at which a node is expected.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct NodeAddress {
    pub role: NodeKind,
    pub id: Option<i32>,
    pub address: HostPort,
}

impl NodeAddress {
    /// Returns a name such as `broker-1`, or one built from the address if the ID is unknown. Either is safe as a file
    /// name.
    pub fn name(&self) -> String {
        let address = || self.address.to_string().replace(|c: char| !c.is_ascii_alphanumeric() && c != '.', "_");
        format!("{}-{}", self.role, self.id.map_or_else(|| format!("at-{}", address()), |id| id.to_string()))
    }
}

/// A node with the result of the first request to it.
pub struct FoundNode {
    pub at: NodeAddress,
    /// The node's version, or `Ok(None)` if it responds but returns no diagnostics. An error message is worded to
    /// follow the node's name, as in "does not respond at ...".
    pub version: Result<Option<String>, ClientError>,
}

pub struct FoundCluster {
    pub id: Option<String>,
    /// The nodes, controllers first, and then sorted by ID.
    pub nodes: Vec<FoundNode>,
    /// The error from a node that rejected the connection or the authentication.
    refusal: Option<ClientError>,
}

/// Returns the node addresses configured by flags, the environment or the profile.
pub fn seeds(client: &Client) -> Result<Vec<NodeAddress>, ClientError> {
    let ClusterAddresses { brokers, controllers, .. } = client.target()?.addresses;
    let of = |role, all: Vec<HostPort>| all.into_iter().map(move |address| NodeAddress { role, id: None, address });
    Ok(of(NodeKind::Broker, brokers).chain(of(NodeKind::Controller, controllers)).collect())
}

/// Queries the seed addresses and every node that they list. Each node has `limit`, plus time for the handshake, to
/// respond.
pub async fn discover(world: &World, seeds: Vec<NodeAddress>, limit: Duration) -> FoundCluster {
    let mut expected = BTreeSet::from_iter(seeds);
    let mut asked = BTreeSet::new();
    let mut answers = BTreeMap::new();
    let mut pending = FuturesUnordered::new();
    let mut cluster_id = None;
    let mut refusal = None;

    loop {
        for node in expected.iter().filter(|node| asked.insert((node.role, node.address.clone()))) {
            let node = node.clone();
            let client = NodeClient::new(world, world.with_handshake(limit));
            pending.push(async move { (client.introduce(&node).await, node) });
        }

        let Some((response, node)) = pending.next().await else { break };
        let refused = response.as_ref().err().filter(|error| error.denial().is_some() && !error.lacks_permission());
        refusal = refusal.or(refused.cloned());

        let silence = |cause: &str| format!("does not respond at {}: {cause}", node.address);
        let answer = response.map_err(|error| error.reworded(silence));
        let answer = answer.and_then(|response| {
            if *cluster_id.get_or_insert_with(|| response.cluster_id.to_string()) != *response.cluster_id {
                return Err(ClientError::failed(format!(
                    "is not at {}, which belongs to another cluster",
                    node.address
                )));
            }
            let field = own::field(&response.unknown_tagged_fields, own::DIAGNOSTICS);
            let identity: Option<NodeIdentity> = field.and_then(|field| serde_json::from_slice(field).ok());
            expected.extend(named_nodes(&node, &response, identity.as_ref(), dialed_protocol(world)));
            Ok(identity)
        });
        answers.insert((node.role, node.address), answer);
    }

    FoundCluster { id: cluster_id, nodes: merge(&expected, &answers), refusal }
}

fn named_nodes(
    asked: &NodeAddress,
    response: &DescribeClusterResponse,
    identity: Option<&NodeIdentity>,
    dialed: SecurityProtocol,
) -> Vec<NodeAddress> {
    let same_role = response.brokers.iter().filter_map(|node| {
        let address = HostPort { host: node.host.to_string(), port: node.port.try_into().ok()? };
        Some(NodeAddress { role: asked.role, id: Some(node.broker_id), address })
    });
    let peers = identity.map_or(&[][..], |identity| &identity.peers);
    let mut protocols: BTreeMap<Option<i32>, BTreeSet<&str>> = BTreeMap::new();
    for peer in peers {
        protocols.entry(peer.node_id).or_default().extend(peer.protocol.as_deref());
    }
    let is_chosen =
        |peer: &&NodePeer| is_dialed(dialed, peer.protocol.as_deref(), protocols[&peer.node_id].iter().copied());
    let peers = peers.iter().filter(is_chosen).filter_map(|peer| {
        Some(NodeAddress { role: peer.role, id: peer.node_id, address: peer.address.parse().ok()? })
    });
    let itself = identity.map(|identity| NodeAddress { id: Some(identity.node_id), ..asked.clone() });
    same_role.chain(peers).chain(itself).collect()
}

type IdentityAnswers = BTreeMap<(NodeKind, HostPort), Result<Option<NodeIdentity>, ClientError>>;

/// Returns one entry per node, preferring an address at which the node responded.
fn merge(expected: &BTreeSet<NodeAddress>, answers: &IdentityAnswers) -> Vec<FoundNode> {
    let identified: BTreeSet<_> = expected.iter().filter(|node| node.id.is_some()).map(|node| &node.address).collect();
    let found = expected.iter().filter(|node| node.id.is_some() || !identified.contains(&node.address)).map(|node| {
        let version = answers[&(node.role, node.address.clone())].clone().and_then(|identity| match identity {
            Some(other) if Some(other.node_id) != node.id => {
                Err(ClientError::failed(format!("is not at {}, where node {} responds", node.address, other.node_id)))
            }
            identity => Ok(identity.map(|identity| identity.version)),
        });
        FoundNode { at: node.clone(), version }
    });
    // A broker without diagnostics does not report its ID. Drop that entry, since the broker list has the node under
    // another address.
    let mut nodes: Vec<_> = found.filter(|node| node.at.id.is_some() || node.version.is_err()).collect();
    nodes.sort_by_key(|node| (node.at.role, node.at.id, node.version.is_err()));
    nodes.dedup_by_key(|node| node.at.name());
    nodes
}

/// A client for requests to individual nodes, which all share one deadline. Each request uses its own connection, so a
/// slow response delays no other.
pub struct NodeClient {
    pub world: World,
    deadline: Instant,
}

impl NodeClient {
    pub fn new(world: &World, limit: Duration) -> Self {
        Self { world: world.clone(), deadline: world.instant() + limit }
    }

    pub fn remaining(&self) -> Duration {
        self.deadline.saturating_since(self.world.instant())
    }

    /// Runs `work`, and fails with `TimedOut` if it has not finished by the deadline.
    pub async fn in_time<T>(&self, work: impl Future<Output = io::Result<T>>) -> io::Result<T> {
        let outcome = self.world.timeout(self.remaining(), work).await.map_err(io::Error::from).flatten();
        outcome.map_err(|error| match error.kind() {
            io::ErrorKind::TimedOut => io::Error::new(io::ErrorKind::TimedOut, "no answer in time"),
            _ => error,
        })
    }

    pub(super) async fn call<R: Request>(
        &self,
        address: &HostPort,
        version: i16,
        request: &R,
    ) -> io::Result<R::Response> {
        let mut connection = self.in_time(BrokerConnection::open(&self.world, address)).await?;
        self.in_time(connection.call(&self.world, self.remaining(), version, version, request)).await
    }

    pub async fn query(&self, node: &NodeAddress, query: NodeQuery) -> Result<Bytes, ClientError> {
        let mut connection = self.in_time(BrokerConnection::open(&self.world, &node.address)).await?;
        let response = self.describe_cluster(&mut connection, node, WITH_FENCED, Some(query)).await?;
        let answer = own::field(&response.unknown_tagged_fields, own::DIAGNOSTICS);
        answer.cloned().ok_or_else(|| ClientError::failed("the node has no diagnostics"))
    }

    /// Returns a node's log levels, by logger name.
    pub async fn log_levels(&self, node: &NodeAddress) -> Result<BTreeMap<String, String>, ClientError> {
        let resource = DescribeConfigsResource {
            resource_type: RESOURCE_TYPE,
            resource_name: resource_name(node),
            configuration_keys: None,
            ..Default::default()
        };
        let request = DescribeConfigsRequest { resources: vec![resource], ..Default::default() };
        let results = self.call(&node.address, 4, &request).await?.results;
        results.iter().try_for_each(|result| check(result.error_code, result.error_message.as_deref()))?;
        let configs = results.iter().flat_map(|result| &result.configs);
        Ok(configs.filter_map(|config| Some((config.name.to_string(), config.value.as_deref()?.to_owned()))).collect())
    }

    /// Sets the levels of a node's loggers. A level of `None` resets the logger.
    pub async fn set_log_levels(
        &self,
        node: &NodeAddress,
        levels: BTreeMap<&str, Option<&str>>,
    ) -> Result<(), ClientError> {
        let configs = levels.into_iter().map(|(logger, level)| AlterableConfig {
            name: logger.into(),
            config_operation: if level.is_some() { SET } else { DELETE },
            value: level.map(Str::from),
            ..Default::default()
        });
        let resource_name = resource_name(node);
        let configs = configs.collect();
        let resource =
            AlterConfigsResource { resource_type: RESOURCE_TYPE, resource_name, configs, ..Default::default() };
        let request = IncrementalAlterConfigsRequest { resources: vec![resource], ..Default::default() };
        for response in self.call(&node.address, 1, &request).await?.responses {
            check(response.error_code, response.error_message.as_deref())?;
        }
        Ok(())
    }

    /// Returns the metadata of all topics, as this particular broker has it.
    pub async fn metadata(&self, broker: &HostPort) -> io::Result<MetadataResponse> {
        self.call(broker, 9, &MetadataRequest { topics: None, ..Default::default() }).await
    }

    /// Returns the ID and state of each group that a broker coordinates.
    pub async fn groups(&self, broker: &HostPort) -> Result<Vec<[String; 2]>, ClientError> {
        let response = self.call(broker, 4, &ListGroupsRequest::default()).await?;
        check(response.error_code, None)?;
        Ok(response.groups.into_iter().map(|group| [group.group_id.into(), group.group_state.into()]).collect())
    }

    async fn introduce(&self, node: &NodeAddress) -> Result<DescribeClusterResponse, ClientError> {
        let connection = self.in_time(BrokerConnection::open(&self.world, &node.address)).await;
        let connection =
            &mut connection.map_err(|error| ClientError::of_refused(&error).unwrap_or_else(|| error.into()))?;
        let version = connection.version(ApiKey::DescribeCluster, 0, WITH_FENCED)?;
        match self.describe_cluster(connection, node, version, Some(NodeQuery::Identity)).await {
            Err(error) if error.lacks_permission() => self.describe_cluster(connection, node, version, None).await,
            response => response,
        }
    }

    async fn describe_cluster(
        &self,
        connection: &mut BrokerConnection,
        node: &NodeAddress,
        version: i16,
        query: Option<NodeQuery>,
    ) -> Result<DescribeClusterResponse, ClientError> {
        let request = DescribeClusterRequest {
            endpoint_type: node.role.endpoint_type(),
            include_fenced_brokers: version >= WITH_FENCED && node.role == NodeKind::Broker,
            unknown_tagged_fields: query.into_iter().map(|query| query.field()).collect(),
            ..Default::default()
        };
        let response = self.in_time(connection.call(&self.world, self.remaining(), version, version, &request)).await?;
        check(response.error_code, response.error_message.as_deref())?;
        Ok(response)
    }
}

fn resource_name(node: &NodeAddress) -> Str {
    node.id.unwrap_or(-1).to_string().into()
}

/// Converts a response's error code and message into a `Result`.
pub(super) fn check(error_code: i16, message: Option<&str>) -> Result<(), ClientError> {
    if error_code == 0 {
        return Ok(());
    }
    let code = ErrorCode::from_code(error_code);
    let error = ClientError::refused(code, code.name());
    Err(match message {
        Some(message) if !error.lacks_permission() => error.reworded(|_| message.replace(char::is_control, " ")),
        _ => error,
    })
}

impl FoundCluster {
    /// Returns the error to report when no node of the cluster responds, with the likely cause.
    pub async fn unreachable(&self, world: &World, remedy: &str) -> ClientError {
        if let Some(refusal) = &self.refusal {
            return refusal.clone();
        }
        let addresses: Vec<_> = self.nodes.iter().map(|node| node.at.address.clone()).collect();
        if let Ok(Some(error)) = world.timeout(DIAGNOSIS_MAX, wrong_protocol(world, &addresses)).await {
            return error;
        }
        let problem =
            self.nodes.iter().find_map(|node| Some(format!("a {} {}", node.at.role, node.version.as_ref().err()?)));
        ClientError::unreachable(format!("no node responds ({}); {remedy}", problem.unwrap_or_default()))
    }
}
