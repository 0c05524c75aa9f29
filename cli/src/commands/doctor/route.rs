//! Connects to one address in separate steps, so that a failure can be attributed to one of them: the DNS lookup, a TCP
//! connection to each resolved IP address, and a Kafka session.

use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use odradek_client::kafka::BrokerConnection;
use odradek_common::config::HostPort;
use odradek_common::time::Instant;
use odradek_doctor::client::{ConnectOutcome, Responder, Route, SessionFailure};
use odradek_doctor::{Lookup, LookupFailure};
use odradek_node::World;
use odradek_node::diagnostics::process::on_own_thread;
use odradek_node::security::sasl::{DialRefusal, RefusalKind};
use odradek_node::world::{BoxFuture, Listener, Net, Socket};
use odradek_operations::cluster::identity::wrong_protocol;
use odradek_wire::{ApiKey, MetadataResponse};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

/// The TCP connect timeout. It is long enough for the kernel to retransmit a lost SYN once.
const CONNECT_MAX: Duration = Duration::from_secs(3);
/// The maximum number of IP addresses that are tried for one host name.
const ADDRESSES_MAX: usize = 16;

/// The deadline for a sequence of diagnostic steps.
#[derive(Clone, Copy)]
pub struct StepDeadline(pub Instant);

impl StepDeadline {
    /// Returns `percent` of the remaining time as a timeout, so that a step that hangs leaves time for the following
    /// ones.
    pub fn share(self, world: &World, percent: u32) -> Duration {
        self.0.saturating_since(world.instant()) / 100 * percent
    }

    pub fn part(self, world: &World, percent: u32) -> Self {
        Self(world.instant() + self.share(world, percent))
    }
}

/// A connection to a broker, with the first Metadata response that was received on it.
pub struct BrokerSession {
    pub connection: BrokerConnection,
    pub metadata: MetadataResponse,
}

pub async fn follow(world: &World, address: HostPort, deadline: StepDeadline) -> (Route, Option<BrokerSession>) {
    let host = address.host.clone();
    let limit = deadline.share(world, 85);
    let lookup = world.timeout(limit, on_own_thread(move |_| Ok(odradek_doctor::look_up(&host)))).await;
    let lookup = match lookup {
        Ok(Ok(lookup)) => lookup,
        Ok(Err(error)) => Lookup {
            outcome: Some(Err(LookupFailure { reason: error.to_string(), is_temporary: false })),
            time: Duration::ZERO,
        },
        Err(_) => Lookup { outcome: None, time: limit },
    };

    let limit = deadline.share(world, 50).min(CONNECT_MAX);
    let attempts = lookup.addresses().iter().take(ADDRESSES_MAX).map(|ip| connect(world, *ip, address.port, limit));
    let connections = join_all(attempts).await;
    let mut route = Route { address, lookup, connections, session: None };
    let Some(ip) = route.connected() else { return (route, None) };

    let net =
        Arc::new(PinnedNet { inner: world.net.clone(), host: route.address.host.clone(), address: ip.to_string() });
    let world = World { net, ..world.clone() };
    match open(&world, &route.address, deadline).await {
        Ok(session) => {
            let cluster_id = session.metadata.cluster_id.as_ref().map(ToString::to_string);
            (Route { session: Some(Ok(Responder { cluster_id, node_id: None })), ..route }, Some(session))
        }
        Err(failure) => {
            route.session = Some(Err(explain(&world, &route.address, failure, deadline).await));
            (route, None)
        }
    }
}

async fn connect(world: &World, ip: IpAddr, port: u16, limit: Duration) -> (IpAddr, ConnectOutcome) {
    let outcome = match world.timeout(limit, world.net.connect(&ip.to_string(), port)).await {
        Ok(Ok(_)) => ConnectOutcome::Connected,
        Ok(Err(error)) if error.kind() == io::ErrorKind::ConnectionRefused => ConnectOutcome::Refused,
        Ok(Err(error)) => ConnectOutcome::Failed(error.to_string()),
        Err(_) => ConnectOutcome::Silent(limit),
    };
    (ip, outcome)
}

async fn open(world: &World, address: &HostPort, deadline: StepDeadline) -> Result<BrokerSession, SessionFailure> {
    let opened = world.timeout(deadline.share(world, 60), BrokerConnection::open(world, address)).await;
    let opened = opened.unwrap_or_else(|elapsed| Err(elapsed.into()));
    let mut connection = opened.map_err(|error| failure(&error, SessionFailure::ApiVersions))?;
    if !connection.serves(ApiKey::Metadata) {
        return Err(SessionFailure::Controller);
    }
    let metadata = connection.metadata(world, deadline.share(world, 60), &[]).await;
    Ok(BrokerSession { metadata: metadata.map_err(|error| failure(&error, SessionFailure::Metadata))?, connection })
}

fn failure(error: &io::Error, of_step: fn(String) -> SessionFailure) -> SessionFailure {
    match DialRefusal::of(error).cloned() {
        Some(DialRefusal { kind: RefusalKind::Protocol, message }) => SessionFailure::Protocol(message),
        Some(DialRefusal { kind: RefusalKind::Certificate, message }) => SessionFailure::Certificate(message),
        Some(DialRefusal { kind: RefusalKind::Login, message }) => SessionFailure::Login(message),
        None => of_step(match error.kind() {
            io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset => "the connection is closed".to_owned(),
            io::ErrorKind::TimedOut => "timed out".to_owned(),
            _ => error.to_string(),
        }),
    }
}

/// Probes for the cause of a session failure that gives no reason itself: the port may belong to another service or to
/// a controller, or may expect another security protocol.
async fn explain(world: &World, address: &HostPort, failure: SessionFailure, deadline: StepDeadline) -> SessionFailure {
    let limit = deadline.share(world, 100);
    let addresses = std::slice::from_ref(address);
    let service =
        async { world.timeout(limit, other_service(world, address)).await.ok()?.map(SessionFailure::OtherService) };
    let protocol = async {
        let refusal = world.timeout(limit, Box::pin(wrong_protocol(world, addresses))).await.ok()??;
        let message = refusal.message.strip_prefix(&format!("{address}: ")).unwrap_or(&refusal.message);
        Some(SessionFailure::Protocol(message.to_owned()))
    };

    let cause = match failure {
        SessionFailure::Protocol(_) => service.await,
        SessionFailure::Metadata(_) => protocol.await,
        SessionFailure::ApiVersions(_) => {
            let (service, protocol) = tokio::join!(service, protocol);
            service.or(protocol)
        }
        _ => None,
    };
    cause.unwrap_or(failure)
}

/// Detects an HTTP or SSH server at `address`, by sending an HTTP request without credentials and checking the first
/// bytes of the response.
async fn other_service(world: &World, address: &HostPort) -> Option<&'static str> {
    let mut socket = world.net.connect(&address.host, address.port).await.ok()?;
    socket.write_all(b"HEAD / HTTP/1.0\r\n\r\n").await.ok()?;
    let mut start = [0; 4];
    socket.read_exact(&mut start).await.ok()?;
    match &start {
        b"HTTP" => Some("an HTTP server, such as a metrics listener or a console,"),
        b"SSH-" => Some("an SSH server"),
        _ => None,
    }
}

/// A `Net` that connects to an already resolved IP address in place of `host`. TLS still verifies the host name, and
/// later steps do not wait for DNS again.
struct PinnedNet {
    inner: Arc<dyn Net>,
    host: String,
    address: String,
}

impl Net for PinnedNet {
    fn bind(&self, host: &str, port: u16) -> BoxFuture<io::Result<Box<dyn Listener>>> {
        self.inner.bind(host, port)
    }

    fn connect(&self, host: &str, port: u16) -> BoxFuture<io::Result<Socket>> {
        self.inner.connect(if host == self.host { &self.address } else { host }, port)
    }
}
