//! Identifies the role and the cluster of the node at an address, and finds the controllers of a broker's cluster.

use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use odradek_client::admin::Admin;
use odradek_client::error::{ClientError, Denial, ErrorKind};
use odradek_client::kafka::BrokerConnection;
use odradek_client::kafka::relaying::FoundControllers;
use odradek_common::ErrorCode;
use odradek_common::config::HostPort;
use odradek_common::security::NodeKind;
use odradek_node::version::UPGRADE_PATH;
use odradek_node::{World, grpc};
use odradek_proto::admin::QuorumStatusRequest;
use odradek_proto::call::{AdminCall, send};
use odradek_wire::{ApiKey, DescribeClusterRequest, MetadataRequest, own};

use super::BrokerClient;

/// How long to wait for each further node once one has responded.
const GRACE: Duration = Duration::from_millis(200);
/// If a command is still running after this time, [`wrong_port`] checks whether it was given the wrong port.
const SUSPICION_DELAY: Duration = Duration::from_millis(400);
const PROBE_MAX: Duration = Duration::from_secs(5);

#[derive(Clone, Debug)]
pub struct NodeIdentity {
    pub address: HostPort,
    pub cluster_id: String,
}

/// Requests the cluster ID from each address, using the protocol of `role`. Stops waiting after `limit` without any
/// response, or after `GRACE` once a node has reported its ID, and omits the remaining addresses.
pub async fn identify(world: &World, role: NodeKind, addresses: &[HostPort], limit: Duration) -> Vec<NodeIdentity> {
    probe(world, role, addresses, limit).await.0
}

/// Like [`identify`], but also returns the error from a node that rejects the connection or the authentication.
pub async fn probe(
    world: &World,
    role: NodeKind,
    addresses: &[HostPort],
    limit: Duration,
) -> (Vec<NodeIdentity>, Option<ClientError>) {
    let ask = async |address: &HostPort| {
        let cluster_id = match role {
            NodeKind::Broker => cluster_of_broker(world, address, limit).await?,
            NodeKind::Controller => cluster_of_controller(world, address).await?,
        };
        Ok::<_, Option<ClientError>>(NodeIdentity { address: address.clone(), cluster_id })
    };

    let pending: FuturesUnordered<_> = addresses.iter().map(|address| Box::pin(ask(address))).collect();
    let mut answers = pending
        .filter_map(|answer| std::future::ready(answer.map_or_else(|refusal| refusal.map(Err), |node| Some(Ok(node)))));

    let mut found = Vec::new();
    let mut refusal = None;
    while let Ok(Some(answer)) = world.timeout(if found.is_empty() { limit } else { GRACE }, answers.next()).await {
        match answer {
            Ok(node) => found.push(node),
            Err(error) => refusal = Some(error),
        }
    }
    (found, refusal)
}

/// Returns a broker's cluster ID. The error is `Some` only if the node rejects the connection or the authentication.
async fn cluster_of_broker(world: &World, address: &HostPort, limit: Duration) -> Result<String, Option<ClientError>> {
    let request = MetadataRequest { topics: Some(Vec::new()), ..Default::default() };
    let mut connection =
        BrokerConnection::open(world, address).await.map_err(|error| ClientError::of_refused(&error))?;
    connection.call(world, limit, 4, 12, &request).await.map_err(|_| None)?.cluster_id.map(String::from).ok_or(None)
}

async fn cluster_of_controller(world: &World, address: &HostPort) -> Result<String, Option<ClientError>> {
    let channel = grpc::channel(world, &address.host, address.port);
    let status = send(channel, tonic::Request::new(QuorumStatusRequest { local: true })).await;
    Ok(status.map_err(|status| odradek_client::admin::refused_connection(address, &status))?.cluster_id)
}

/// Returns an error if one of these addresses uses a different security protocol than the client, which explains why it
/// closes connections without a response.
pub async fn wrong_protocol(world: &World, addresses: &[HostPort]) -> Option<ClientError> {
    let ask = |address: &HostPort| {
        let address = address.clone();
        Box::pin(async move {
            match world.dialers.brokers.diagnose(world, &address.host, address.port).await {
                Some(refusal) => Some(ClientError::denied(Denial::Connection, format!("{address}: {refusal}"))),
                None => lacks_tls(world, &address).await,
            }
        })
    };
    let mut answers = addresses.iter().map(ask).collect::<FuturesUnordered<_>>().filter_map(std::future::ready);
    world.timeout(PROBE_MAX, answers.next()).await.ok()?
}

/// Returns an error if the client uses TLS but the listener does not. Such a listener silently closes the TLS
/// handshake, so it is probed in plaintext, without credentials.
async fn lacks_tls(world: &World, address: &HostPort) -> Option<ClientError> {
    if !world.dialers.brokers.has_tls() || world.dialers.brokers.dial(world, &address.host, address.port).await.is_ok()
    {
        return None;
    }
    BrokerConnection::open(&world.dialing(Default::default(), Default::default()), address).await.ok()?;
    Some(ClientError::denied(
        Denial::Connection,
        format!("{address} has no TLS: correct the port or security.protocol"),
    ))
}

/// Completes only if no node of `role` responds at the addresses, and one of them belongs to a node of the other role
/// or to a listener with another security protocol. A command races against this future, so that it can fail early
/// instead of waiting for its timeout.
pub async fn wrong_port(world: &World, role: NodeKind, addresses: &[HostPort]) -> ClientError {
    let (other, problem, flag) = match role {
        NodeKind::Broker => (NodeKind::Controller, "a controller's port, not a broker's", "--admin"),
        NodeKind::Controller => (NodeKind::Broker, "a broker's port, not a controller's", "--bootstrap"),
    };
    world.sleep(SUSPICION_DELAY).await;
    if identify(world, role, addresses, PROBE_MAX).await.is_empty() {
        if let Some(NodeIdentity { address, .. }) = identify(world, other, addresses, PROBE_MAX).await.first() {
            return ClientError::unreachable(format!("{address} is {problem}; use `{flag} {address}` instead"));
        }
        if let Some(error) = wrong_protocol(world, addresses).await {
            return error;
        }
    }
    std::future::pending().await
}

/// Fails if the first broker that responds runs a release from 0.3.0 to 0.5.0, or below record level 5. Those ignore
/// some safety checks, and their previews are incomplete. Brokers of older releases are treated as Apache Kafka.
pub(crate) async fn check_release(brokers: &mut BrokerClient) -> Result<(), ClientError> {
    // No tag needs a permission. The command itself reports brokers that it needs and cannot reach.
    let mut ask = async |tags: &[u32]| {
        let unknown_tagged_fields = tags.iter().map(|tag| own::numbers_field(*tag, [])).collect();
        let request = DescribeClusterRequest { unknown_tagged_fields, ..Default::default() };
        let fields = brokers.call_any_once((0, 0), &request).await.ok()?.unknown_tagged_fields;
        Some(Vec::from_iter(fields.iter().map(|field| field.tag)))
    };

    // The second tag is answered since release 0.6.0. That release cannot answer `CONTROLLER_ADDRESSES` with the first.
    let Some(answered) = ask(&[own::OWN_PRINCIPALS, own::VISIBLE_REASSIGNMENTS]).await else { return Ok(()) };
    if !answered.contains(&own::VISIBLE_REASSIGNMENTS) {
        if ask(&[own::CONTROLLER_ADDRESSES]).await.is_some_and(|tags| tags.contains(&own::CONTROLLER_ADDRESSES)) {
            return Err(ClientError::failed(format!(
                "a broker of this cluster runs release 0.5.0 or older; {UPGRADE_PATH}. Until then, use the tools of its \
                 release"
            )));
        }
    } else if !answered.contains(&own::GROUPS_ACTIVE) {
        let message =
            "this cluster's last upgrade was not finalized; run `odradek quorum features upgrade` of release 0.6.0";
        return Err(ClientError::failed(message));
    }
    Ok(())
}

/// Returns the controllers that a broker knows, which it reveals to any user even if the quorum has no majority.
/// Returns `None` for Apache Kafka.
pub async fn configured_controllers(brokers: &mut BrokerClient) -> Result<Option<FoundControllers>, ClientError> {
    if !brokers.serves(ApiKey::DescribeCluster, 0).await? {
        return Ok(None);
    }
    let unknown_tagged_fields = vec![own::numbers_field(own::CONTROLLER_ADDRESSES, [])];
    let response =
        brokers.call((0, 0), &DescribeClusterRequest { unknown_tagged_fields, ..Default::default() }).await?;
    let Some(field) = own::field(&response.unknown_tagged_fields, own::CONTROLLER_ADDRESSES) else {
        return Ok(None);
    };
    let text = String::from_utf8_lossy(field);
    let mut lines = text.split('\n').map(|line| Vec::from_iter(line.split(',').filter_map(|one| one.parse().ok())));
    let addresses = lines.next().unwrap_or_default();
    let registered = lines.next().unwrap_or_default();
    Ok(Some(FoundControllers { addresses, registered, cluster_id: response.cluster_id.into() }))
}

/// Sends a call that also exists in the Kafka protocol to the controllers, if any respond within `limit`.
///
/// Returns `None` if nothing was changed and the caller should use the brokers instead. That includes a permission
/// error, because a controller's listener may map the caller to another principal, and a controller that has no
/// authorizer.
pub(crate) async fn at_controllers<R: AdminCall>(
    brokers: &mut BrokerClient,
    subject: &str,
    request: &R,
    limit: Duration,
) -> Result<Option<R::Response>, ClientError> {
    let Some(mut admin) = reachable_controllers(brokers, limit).await? else { return Ok(None) };
    let result = admin.call(subject, request.clone()).await;
    brokers.known.lacks_active_controller = admin.lacks_active;
    match result {
        Err(error) if !admin.in_doubt && is_for_brokers(&error) => Ok(None),
        result => result.map(Some),
    }
}

/// Returns true if a call that the controllers have refused with `error` may still succeed at the brokers.
pub(crate) fn is_for_brokers(error: &ClientError) -> bool {
    error.lacks_permission() || error.code == Some(ErrorCode::SecurityDisabled)
}

/// Returns a client for the controllers that respond within `limit` and report the broker's cluster ID. The ID is
/// checked because, from this machine, an address such as localhost:9192 may lead to another cluster. The result of the
/// search is cached in `brokers`.
pub async fn reachable_controllers(brokers: &mut BrokerClient, limit: Duration) -> Result<Option<Admin>, ClientError> {
    if brokers.known.controllers.is_none() {
        let mut found = match configured_controllers(brokers).await {
            Err(error) if error.kind == ErrorKind::Unreachable => return Err(error),
            Err(error) if matches!(error.denial(), Some(Denial::Connection | Denial::Login)) => return Err(error),
            found => found.ok().flatten(),
        };

        if let Some(FoundControllers { addresses, registered, cluster_id }) = &mut found {
            let world = brokers.world.clone();
            let responding = async |addresses: &[HostPort]| -> Vec<HostPort> {
                let nodes = identify(&world, NodeKind::Controller, addresses, limit).await.into_iter();
                nodes.filter(|node| node.cluster_id == *cluster_id).map(|node| node.address).collect()
            };

            let configured = std::mem::take(addresses);
            *addresses = responding(&configured).await;
            if addresses.is_empty() {
                let mut members = registered.clone();
                members.retain(|address| !configured.contains(address));
                *addresses = responding(&members).await;
            }
        }
        brokers.known.controllers = Some(found.filter(|found| !found.addresses.is_empty()));
    }

    Ok(brokers.known.controllers.clone().flatten().map(|found| {
        let mut admin = Admin::new(&brokers.world, found.addresses, brokers.timeout);
        admin.cluster_id = Some(found.cluster_id);
        admin
    }))
}
