//! gRPC over the sockets of the `World`: client channels that authenticate to controllers, and the stream of accepted
//! connections that a tonic server reads.

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures::FutureExt as _;
use hyper_util::rt::TokioIo;
use odradek_wire::ApiVersionsRequest;
use odradek_wire::frame::encode_request;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tonic::Code;
use tonic::codegen::http::HeaderMap;
use tonic::codegen::http::header::USER_AGENT;
use tonic::transport::server::Connected;
use tonic::transport::{Channel, Endpoint, Uri};

use crate::connection::{receive_frame, send_parts};
use crate::security::sasl::DialRefusal;
use crate::security::sasl::ROUND_TRIP_MAX;
use crate::world::{Listener, Socket, World};

/// The timeout of the TCP connect. The TLS handshake and SASL authentication have their own timeouts.
pub const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// The size limit of a controller's ApiVersions response, which lists only a few APIs.
const VERSIONS_BYTES_MAX: usize = 4 * 1024;

/// The interval of HTTP/2 keep-alive pings. A frozen peer, or a network path that drops packets, is detected after this
/// interval plus `KEEP_ALIVE_TIMEOUT`. The connection is then closed, so that a receive-only stream ends instead of
/// waiting for ever. Connections without an active call are not pinged.
pub const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(2);
pub const KEEP_ALIVE_TIMEOUT: Duration = Duration::from_secs(4);

const ADDRESSEE_PREFIX: &str = "odradek-to/";

/// The controller that a node wants to reach. Any other controller refuses the call and closes the connection, so that
/// the channel resolves its host name again.
///
/// It travels as `odradek-to/ID/CLUSTER` in `user-agent`, the only header that a channel adds to each of its calls.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Addressee<'a> {
    pub cluster_id: &'a str,
    /// `None` if any controller of the cluster will do.
    pub controller: Option<u64>,
}

impl<'a> Addressee<'a> {
    /// Returns the addressee that a call names, if any.
    pub fn of(headers: &'a HeaderMap) -> Option<Self> {
        let agent = std::str::from_utf8(headers.get(USER_AGENT)?.as_bytes()).ok()?;
        let (named, _tonic) = agent.strip_prefix(ADDRESSEE_PREFIX)?.rsplit_once(' ')?;
        let (controller, cluster_id) = named.split_once('/')?;
        Some(Self { cluster_id, controller: controller.parse().ok() })
    }

    /// Like [`channel`], for the links between nodes that stay open.
    pub fn channel(self, world: &World, host: &str, port: u16) -> Channel {
        let controller = self.controller.map_or_else(|| "any".to_owned(), |id| id.to_string());
        let agent = format!("{ADDRESSEE_PREFIX}{controller}/{}", self.cluster_id);
        // A cluster ID with control characters cannot be named in a header.
        let named = endpoint(host, port).user_agent(agent).unwrap_or_else(|_| endpoint(host, port));
        lazy_channel(world, named, host, port)
    }
}

/// Returns a channel to whoever listens at `host:port`. It connects on first use and reconnects after each failure.
pub fn channel(world: &World, host: &str, port: u16) -> Channel {
    lazy_channel(world, endpoint(host, port), host, port)
}

fn endpoint(host: &str, port: u16) -> Endpoint {
    let authority = format!("http://{}:{port}", bracketed(host));
    Endpoint::from_shared(authority).unwrap_or_else(|_| Endpoint::from_static("http://invalid"))
}

fn lazy_channel(world: &World, endpoint: Endpoint, host: &str, port: u16) -> Channel {
    let world = world.clone();
    let host = host.to_owned();
    let endpoint = endpoint.http2_keep_alive_interval(KEEP_ALIVE_INTERVAL).keep_alive_timeout(KEEP_ALIVE_TIMEOUT);
    endpoint.connect_with_connector_lazy(tower::service_fn(move |_: Uri| {
        let world = world.clone();
        let host = host.clone();
        in_background(async move { connect(&world, &host, port).await.map(TokioIo::new) })
    }))
}

/// Runs `connecting` in its own task, which is cancelled when the channel drops the returned future.
///
/// A channel polls its connector only while a call is waiting. The handshakes with a distant peer may outlast a call's
/// timeout, and must continue for the next call to succeed.
fn in_background<T: Send + 'static>(
    connecting: impl Future<Output = io::Result<T>> + Send + 'static,
) -> impl Future<Output = io::Result<T>> {
    let (work, outcome) = connecting.remote_handle();
    // Spawned directly on the channel's tokio runtime, like hyper's own tasks.
    tokio::spawn(work);
    outcome
}

async fn connect(world: &World, host: &str, port: u16) -> io::Result<Socket> {
    let dialer = &world.dialers.controllers;
    let mut socket = dialer.dial_within(world, host, port, CONNECT_TIMEOUT).await?.socket;
    if dialer.has_tls() && !dialer.has_login() {
        // In TLS 1.3, a client learns that its certificate was rejected only on its first read. HTTP/2 would hide the
        // reason, so an ApiVersions request is exchanged first.
        let request = encode_request(0, 0, None, &ApiVersionsRequest::default()).map_err(io::Error::other)?;
        let exchange = async {
            let sent = send_parts(&mut *socket.writer, &request).await;
            receive_frame(&mut *socket.reader, VERSIONS_BYTES_MAX).await.and(sent)
        };
        world.timeout(dialer.extra_time(), exchange).await??;
    }
    Ok(socket)
}

/// Returns the time to allow for the handshakes of a new channel to a distant controller. A caller that opens a channel
/// for a single call adds this to the call's timeout.
pub fn opening_time(world: &World) -> Duration {
    ROUND_TRIP_MAX + world.dialers.controllers.handshake_time()
}

/// Returns the error message if a call failed on a certificate, authentication, authorization or mismatched security
/// protocols, or because the credentials could not be obtained. Returns `None` for other failures.
pub fn refusal(status: &tonic::Status) -> Option<String> {
    match status.code() {
        Code::Unauthenticated | Code::PermissionDenied => Some(status.message().to_owned()),
        _ => DialRefusal::of(status).map(ToString::to_string),
    }
}

/// Returns the innermost cause of a failed call, such as `Connection refused`, or else the server's message.
pub fn cause(status: &tonic::Status) -> String {
    let sources = std::iter::successors(std::error::Error::source(status), |error| error.source());
    sources.last().map_or_else(|| status.message().to_owned(), ToString::to_string)
}

fn bracketed(host: &str) -> String {
    if host.contains(':') && !host.starts_with('[') { format!("[{host}]") } else { host.to_owned() }
}

/// Returns the connections that `listener` accepts, without TLS or authentication, for `serve_with_incoming_shutdown`.
pub fn incoming(world: World, listener: Arc<dyn Listener>) -> impl futures::Stream<Item = io::Result<ServerSocket>> {
    futures::stream::unfold((world, listener), |(world, listener)| async move {
        let socket = world.accept(&*listener, "gRPC").await;
        let peer = socket.peer;
        Some((Ok(ServerSocket::new(socket, peer)), (world, listener)))
    })
}

/// An accepted gRPC connection. tonic attaches a clone of `caller` to each of its requests as an extension.
pub struct ServerSocket<C = SocketAddr> {
    socket: Socket,
    caller: C,
}

impl<C> ServerSocket<C> {
    pub fn new(socket: Socket, caller: C) -> Self {
        Self { socket, caller }
    }
}

impl<C: Clone + Send + Sync + 'static> Connected for ServerSocket<C> {
    type ConnectInfo = C;

    fn connect_info(&self) -> C {
        self.caller.clone()
    }
}

impl<C: Unpin> AsyncRead for ServerSocket<C> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_read(cx, buffer)
    }
}

impl<C: Unpin> AsyncWrite for ServerSocket<C> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.socket).poll_write(cx, buffer)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffers: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.socket).poll_write_vectored(cx, buffers)
    }

    fn is_write_vectored(&self) -> bool {
        self.socket.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_shutdown(cx)
    }
}
