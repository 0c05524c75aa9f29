//! Opens a client's connections to individual brokers, with the credentials for the right listener and, optionally, on
//! behalf of an operator.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures::channel::oneshot;
use odradek_common::ErrorCode;
use odradek_common::config::HostPort;
use odradek_common::security::NodeKind;
use odradek_metadata::Image;
use odradek_node::security::sasl::Dialer;
use odradek_node::{Connection, World};
use odradek_wire::{ApiVersionsRequest, ListPartitionReassignmentsRequest, own};

use super::{AttemptFailure, BrokerConnection, BrokerRoute, CallRights, Peer};
use crate::error::{ClientError, Denial};

const SERVER_CLIENT_ID: &str = "odradek-admin";
/// The first version of ApiVersions with tagged fields.
const TAGGED_API_VERSIONS: i16 = 3;

/// A function that returns the current metadata image.
pub(crate) type ImageSource = Arc<dyn Fn() -> Image + Send + Sync>;

/// The settings for opening broker connections. The default connects like any other client, with the process's own
/// credentials.
#[derive(Clone, Default)]
pub(crate) struct BrokerOpener {
    /// The connect timeout of a relay's client. If it is set, TLS and SASL handshakes run in a separate task.
    pub server_timeout: Option<Duration>,
    /// If set, the credentials are chosen by the listener that the metadata lists at the broker's address.
    pub route: Option<(Arc<BrokerRoute>, ImageSource)>,
    /// If true, each new connection first waits for its broker to catch up with the active controller.
    pub awaits_metadata: bool,
    /// If set, brokers authorize all requests as this operator, unless [`must_name`] finds that unnecessary.
    pub operator: Option<CallRights>,
}

impl BrokerOpener {
    pub(super) async fn open(&self, world: &World, peer: &Peer) -> Result<BrokerConnection, AttemptFailure> {
        let mut link = match self.server_timeout {
            Some(timeout) => self.negotiate(self.connect(world, peer, timeout).await?, peer).await?,
            None => BrokerConnection::open(world, &HostPort { host: peer.host.clone(), port: peer.port }).await?,
        };
        if self.awaits_metadata {
            await_metadata(&mut link.connection).await?;
        }
        if let Some(operator) = self.named_operator(world) {
            name_operator(&mut link.connection, operator).await?;
        }
        Ok(link)
    }

    pub(crate) fn named_operator(&self, world: &World) -> Option<&CallRights> {
        self.operator.as_ref().filter(|operator| must_name(world, operator))
    }

    /// Fetches the broker's API versions. A node, which has a route, also checks that it has reached the right broker.
    async fn negotiate(&self, mut connection: Connection, peer: &Peer) -> io::Result<BrokerConnection> {
        let Some((_, image)) = &self.route else { return BrokerConnection::negotiate(connection).await };
        let cluster_id = image().cluster_id().to_owned();
        let versions = connection.check_broker(&cluster_id, peer.id).await?;
        Ok(BrokerConnection::with_versions(connection, &versions))
    }

    async fn connect(&self, world: &World, peer: &Peer, timeout: Duration) -> Result<Connection, AttemptFailure> {
        let dialer = self.dialer(world, peer)?;
        let is_plaintext = dialer.is_plaintext();
        let Peer { host, port, .. } = peer.clone();
        let own = world.clone();
        let opening = async move { Connection::open_with(&own, &dialer, &host, port, SERVER_CLIENT_ID, timeout).await };
        if is_plaintext {
            return Ok(opening.await?);
        }
        // Run the handshake in its own task, because a controller's calls share their thread with Raft, which must not
        // be delayed.
        let (opened, connection) = oneshot::channel();
        world.spawn("relay handshake", async move { drop(opened.send(opening.await)) });
        Ok(connection.await.map_err(io::Error::other)??)
    }

    /// Returns the credentials for the listener at the broker's address.
    fn dialer(&self, world: &World, peer: &Peer) -> Result<Dialer, AttemptFailure> {
        let Some((route, image)) = &self.route else { return Ok(world.dialers.brokers.clone()) };
        let image = image();
        let mut endpoints = image.broker(peer.id).into_iter().flat_map(|broker| &broker.endpoints);
        match endpoints.find(|endpoint| endpoint.host == peer.host && endpoint.port == peer.port) {
            Some(endpoint) if !route.reaches(endpoint) => Err(refusal(format!(
                "its listener {} uses {}, and this controller has credentials only for {}; set inter.broker.listener.name, \
                 listener.security.protocol.map and that listener's credentials in the controller's file",
                endpoint.listener,
                endpoint.security_protocol.name(),
                route.protocol.name()
            ))),
            Some(endpoint) if endpoint.security_protocol != route.protocol => Ok(Dialer::default()),
            _ => Ok(world.dialers.brokers.clone()),
        }
    }
}

/// Lets the broker catch up with the controller's metadata: it waits for that, for a limited time, before it returns
/// the controller's response to a forwarded request. An empty ListPartitionReassignments is the cheapest one.
async fn await_metadata(connection: &mut Connection) -> Result<(), AttemptFailure> {
    let nothing = ListPartitionReassignmentsRequest { topics: Some(Vec::new()), ..Default::default() };
    match ErrorCode::from_code(connection.call(0, &nothing).await?.error_code) {
        ErrorCode::None => Ok(()),
        ErrorCode::ClusterAuthorizationFailed => Err(no_super_user()),
        _ => Err(AttemptFailure::NoResponse("the broker reaches no active controller".to_owned())),
    }
}

/// Returns true if the connection must act on behalf of the operator. That is unnecessary if the operator has the same
/// rights as this controller: if it is anonymous in an unsecured cluster, or is another controller.
fn must_name(world: &World, operator: &CallRights) -> bool {
    let is_open = !operator.authorizer.is_enabled() && world.dialers.brokers.is_plaintext();
    let is_controller = operator.identity.node.is_some_and(|node| node.kind == NodeKind::Controller);
    !(is_controller || is_open && operator.identity.is_anonymous())
}

/// Makes the broker authorize all later requests on this connection as the operator.
async fn name_operator(connection: &mut Connection, operator: &CallRights) -> Result<(), AttemptFailure> {
    let groups = &operator.identity.groups;
    let mut fields = vec![own::on_behalf_field(operator.address, &operator.identity.principal)];
    fields.extend((!groups.is_empty()).then(|| own::texts_field(own::ON_BEHALF_OF_GROUPS, groups.names())));
    let request = ApiVersionsRequest {
        client_software_name: SERVER_CLIENT_ID.into(),
        client_software_version: env!("CARGO_PKG_VERSION").into(),
        unknown_tagged_fields: fields.clone(),
        ..Default::default()
    };

    let response = connection.call(TAGGED_API_VERSIONS, &request).await?;
    let is_confirmed =
        fields.iter().all(|field| own::field(&response.unknown_tagged_fields, field.tag) == Some(&field.data));
    match ErrorCode::from_code(response.error_code) {
        ErrorCode::None if is_confirmed => Ok(()),
        ErrorCode::None => Err(refusal("it does not confirm that it checks the operator's rights".to_owned())),
        ErrorCode::ClusterAuthorizationFailed => Err(no_super_user()),
        code => Err(refusal(format!("it refuses to act for {} with {code}", operator.identity.principal))),
    }
}

fn no_super_user() -> AttemptFailure {
    refusal("this node is not a super user there; add its principal to the broker's super.users".to_owned())
}

fn refusal(reason: String) -> AttemptFailure {
    AttemptFailure::Final(ClientError::denied(Denial::Connection, reason))
}
