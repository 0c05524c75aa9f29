//! Accepts connections and reads requests, enforcing limits on their number, size and duration. Nothing here blocks:
//! `respond` runs the handlers on other threads.

use std::convert::Infallible;
use std::net::IpAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode, header};
use http_body_util::BodyExt;
use hyper::body::{Body as _, Incoming};
use hyper_util::rt::{TokioIo, TokioTimer};
use odradek_node::security::tls::{HANDSHAKE_TIMEOUT, HandshakeFailure, TlsAcceptor};
use odradek_node::world::{Listener, Socket};
use tokio::sync::{Semaphore, oneshot};
use tokio::time::timeout;

use super::access::AccessPolicy;
use super::cookies::{self, Cookie};
use super::respond::{self, Body, BodyFailure, PageRequest};
use super::routes::{AssetRoute, Routes};
use crate::links;
use crate::login::Logins;
use crate::state::Console;

/// The maximum number of open connections. Further ones wait in the listen backlog.
const CONNECTIONS_MAX: u32 = 512;
/// The maximum number of concurrent requests, and so of their threads.
const REQUESTS_MAX: u32 = 128;
/// The size of all bodies that are handled at a time, in units of [`BODY_UNIT_BYTES`]. Handling takes several times a
/// body's size. A body below one unit never waits for this budget, and one that exceeds it is handled alone.
const BODY_UNITS: usize = 256;
const BODY_UNIT_BYTES: usize = 64 << 10;
const TURN_WAIT_MAX: Duration = Duration::from_secs(10);
/// The timeout for receiving a request's headers, which also closes idle connections.
const HEAD_TIME_MAX: Duration = Duration::from_secs(30);
const HEAD_BYTES_MAX: usize = 128 << 10;
const BODY_TIME_MAX: Duration = Duration::from_secs(60);
/// How long the body of an oversized request is drained, because a browser shows the response only after it has sent
/// the whole body.
const SKIP_TIME_MAX: Duration = Duration::from_secs(2);
/// How long shutdown waits for running requests. It then waits `FLUSH_TIME_MAX` for their responses to be sent.
const STOP_TIME_MAX: Duration = Duration::from_secs(30);
const FLUSH_TIME_MAX: Duration = Duration::from_millis(500);

const CONTENT_POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; \
                              connect-src 'self'; form-action 'self'; base-uri 'none'; frame-ancestors 'none'";
const COMMON_HEADERS: [(&str, &str); 6] = [
    ("content-security-policy", CONTENT_POLICY),
    ("x-content-type-options", "nosniff"),
    ("x-frame-options", "DENY"),
    ("referrer-policy", "same-origin"),
    ("cross-origin-resource-policy", "same-origin"),
    ("cache-control", "private, no-cache"),
];

pub struct WebServer {
    pub(super) console: Arc<Console>,
    pub(super) policy: AccessPolicy,
    /// The login sessions, or `None` if users do not need to log in.
    pub(super) logins: Option<Arc<Logins>>,
    pub(super) routes: Routes,
    requests: Arc<Semaphore>,
    body_units: Arc<Semaphore>,
}

impl WebServer {
    pub fn new(console: Arc<Console>, policy: AccessPolicy, logins: Option<Arc<Logins>>, routes: Routes) -> Arc<Self> {
        let [requests, body_units] = [REQUESTS_MAX as usize, BODY_UNITS].map(|count| Arc::new(Semaphore::new(count)));
        Arc::new(Self { console, policy, logins, routes, requests, body_units })
    }

    /// Serves requests until shutdown, and then gives running changes up to `STOP_TIME_MAX` to finish.
    pub async fn serve(self: Arc<Self>, listener: Box<dyn Listener>, tls: Option<TlsAcceptor>) {
        cookies::set_port(listener.local_addr().map_or(0, |address| address.port()));
        let world = &self.console.world;
        let connections = Arc::new(Semaphore::new(CONNECTIONS_MAX as usize));
        loop {
            let next = async { (connections.clone().acquire_owned().await, world.accept(&*listener, "console").await) };
            let (permit, socket) = tokio::select! {
                biased;
                () = self.console.shutdown.cancelled() => break,
                next = next => next,
            };
            let connection = self.clone().connection(socket, tls.clone());
            tokio::spawn(async move {
                connection.await;
                drop(permit);
            });
        }

        drop(listener);
        let _ = timeout(STOP_TIME_MAX, self.requests.acquire_many(REQUESTS_MAX)).await;
        let _ = timeout(FLUSH_TIME_MAX, connections.acquire_many(CONNECTIONS_MAX)).await;
    }

    async fn connection(self: Arc<Self>, mut socket: Socket, tls: Option<TlsAcceptor>) {
        let peer = socket.peer.ip().to_canonical();
        if let Some(tls) = tls {
            socket = match tls.accept(&self.console.world, socket, HANDSHAKE_TIMEOUT).await {
                Ok((socket, _)) => socket,
                Err(error) if error.kind == HandshakeFailure::Closed => return,
                Err(error) => {
                    let kind = error.kind.name();
                    tracing::warn!(event = "console.handshake_failed", recurring = kind, %peer, %error, "a TLS handshake failed");
                    return;
                }
            };
        }

        let service = hyper::service::service_fn(|request| {
            let server = self.clone();
            async move {
                let mut response = server.answer(request, peer).await;
                for (name, value) in COMMON_HEADERS {
                    response.headers_mut().entry(name).or_insert(HeaderValue::from_static(value));
                }
                Ok::<_, Infallible>(response)
            }
        });

        let mut builder = hyper::server::conn::http1::Builder::new();
        builder.timer(TokioTimer::new()).header_read_timeout(HEAD_TIME_MAX).max_header_size(HEAD_BYTES_MAX);
        let mut connection = pin!(builder.serve_connection(TokioIo::new(socket), service));
        let result = tokio::select! {
            biased;
            result = connection.as_mut() => result,
            () = self.console.shutdown.cancelled() => {
                connection.as_mut().graceful_shutdown();
                connection.await
            }
        };
        if let Err(error) = result {
            tracing::debug!(%peer, %error, "a connection ended");
        }
    }

    async fn answer(self: Arc<Self>, request: Request<Incoming>, peer: IpAddr) -> Response<Body> {
        let (head, body) = request.into_parts();
        let path = self.routes.resolve(links::base_path(), head.uri.path()).to_owned();
        // Health probes skip the host check, because they may use any host name. The console is ready even if its
        // cluster is down, because users need it most then.
        if path == "/live" || path == "/ready" {
            return plain(StatusCode::OK, "ok");
        }
        if !self.policy.allows_host(&head.headers) {
            let text = "The console does not serve this host name. Start it with --allow-host NAME, or with --url.";
            return plain(StatusCode::MISDIRECTED_REQUEST, text);
        }
        if let Some(asset) = self.routes.assets.get(path.as_str()).filter(|_| head.method != Method::POST) {
            return asset_response(asset, &head.headers);
        }

        // Accept a body only for a same-origin POST to a route that takes one, and without a session only for the
        // login.
        let route = self.routes.pages.get(path.as_str()).filter(|_| head.method == Method::POST);
        let limit = route.and_then(|route| route.body_bytes_max).filter(|_| !self.policy.is_foreign(&head.headers));
        let session = self.logins.as_ref().zip(Cookie::Login.read(&head.headers));
        let session = session.and_then(|(logins, cookie)| logins.session(cookie));
        let is_guest = self.logins.is_some() && session.is_none();
        let limit = limit.filter(|_| !is_guest || path == super::login::PATH).unwrap_or(0);
        let expected = body.size_hint().upper().map_or(limit, |bytes| bytes.min(limit as u64) as usize);
        let units = (expected / BODY_UNIT_BYTES).min(BODY_UNITS) as u32;
        let turn = async {
            let body = self.body_units.clone().acquire_many_owned(units).await.ok()?;
            Some((body, self.requests.clone().acquire_owned().await.ok()?))
        };
        let Ok(Some(permits)) = timeout(TURN_WAIT_MAX, turn).await else {
            return plain(StatusCode::SERVICE_UNAVAILABLE, "The console is busy with other requests. Try again.");
        };

        let request = PageRequest { body: read_body(body, limit).await, head, path, peer, session };
        let (sender, response) = oneshot::channel();
        let runtime = tokio::runtime::Handle::current();
        tokio::task::spawn_blocking(move || {
            runtime.block_on(respond::run(&self, request, sender));
            drop(permits);
        });
        let unanswered = || plain(StatusCode::SERVICE_UNAVAILABLE, "The console has stopped this request. Try again.");
        response.await.unwrap_or_else(|_| unanswered())
    }
}

async fn read_body(body: Incoming, limit: usize) -> Result<Vec<u8>, BodyFailure> {
    let is_too_large = body.size_hint().lower() > limit as u64;
    let mut pieces = body.into_data_stream();
    let read = async {
        let mut bytes = Vec::new();
        while !is_too_large && bytes.len() <= limit {
            match pieces.next().await {
                Some(piece) => bytes.extend_from_slice(&piece.map_err(|_| BodyFailure::Incomplete)?),
                None => return Ok(bytes),
            }
        }
        Err(BodyFailure::TooLarge)
    };
    let result = timeout(BODY_TIME_MAX, read).await.unwrap_or(Err(BodyFailure::Incomplete));
    if matches!(result, Err(BodyFailure::TooLarge)) {
        let _ = timeout(SKIP_TIME_MAX, async { while let Some(Ok(_)) = pieces.next().await {} }).await;
    }
    result
}

fn asset_response(asset: &AssetRoute, headers: &HeaderMap) -> Response<Body> {
    let mut response = if headers.get(header::IF_NONE_MATCH).is_some_and(|etag| *etag == *asset.etag) {
        respond::response(StatusCode::NOT_MODIFIED, asset.content_type, "")
    } else {
        respond::response(StatusCode::OK, asset.content_type, asset.text)
    };
    response.headers_mut().extend(asset.etag.parse::<HeaderValue>().map(|etag| (header::ETAG, etag)));
    response
}

/// Builds a plain-text response. It omits the page layout, which would reveal the cluster's name.
fn plain(status: StatusCode, text: &str) -> Response<Body> {
    respond::response(status, "text/plain; charset=utf-8", format!("{text}\n"))
}
