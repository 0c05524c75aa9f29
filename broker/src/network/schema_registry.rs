//! The HTTP server of the schema registry. It uses the TLS and SASL settings of one of the broker's listeners.
//!
//! A request body may arrive arbitrarily slowly as long as it makes progress. Connections and the memory of large
//! bodies are bounded: at the limit, a new connection evicts the least recently used one, and a body that finds no
//! memory gets a retriable error. Large bodies share the memory budget of slow Kafka requests.

mod origins;

use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::body::{Body, Incoming};
use hyper::header::{
    AUTHORIZATION, CONTENT_TYPE, EXPECT, HeaderValue, RETRY_AFTER, USER_AGENT, WWW_AUTHENTICATE, X_CONTENT_TYPE_OPTIONS,
};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{HeaderMap, Method, Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use odradek_broker_services::schema_registry::{SchemaRegistryCall, SchemaRegistryCaller};
use odradek_common::security::Identity;
use odradek_common::time::Instant;
use odradek_node::http::accept::{self, LastActivity};
use odradek_node::http::hosts::{FOREIGN_HOST, KnownHosts};
use odradek_node::log::audit::AuditedLogin;
use odradek_node::security::sasl::HttpLogins;
use odradek_node::world::Socket;
use odradek_registry::{BODY_BYTES_MAX, BODY_MEMORY_FACTOR, Problem, RegistryError, RequestSetting};
use parking_lot::Mutex;

use super::{BoundListener, ListenerAuthenticator};
use crate::api::Api;
use crate::memory::{MemoryClass, MemoryPermit, RequestMemory};

const CONNECTIONS_MAX: usize = 4_096;
/// The maximum size of the request line and headers, which leaves room for a large bearer token.
const HEAD_BYTES_MAX: usize = 64 << 10;
/// A connection is closed if no request and no part of a body arrives for this long. The time is the default of
/// `connections.max.idle.ms`.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(600);
/// The longest pause allowed while a request body is received, because the body holds memory meanwhile.
const BODY_PAUSE_TIMEOUT: Duration = Duration::from_secs(60);
/// One body is charged at most the broker's request memory divided by this, so that it fits even into a small budget.
const BUDGET_FRACTION: u64 = 4;
/// A body up to this size is not charged to the memory budget, so that large bodies cannot starve lookups.
const SMALL_BODY_BYTES_MAX: usize = 32 << 10;
/// The maximum number of bytes that are read and discarded from a rejected request's body. Many clients only read the
/// response once they have sent the whole body.
const DISCARDED_BYTES_MAX: usize = 64 << 20;
/// How long a connection's verified credentials are cached before they are checked again.
const LOGIN_LASTS: Duration = Duration::from_secs(1);

const MEDIA_TYPE: &str = "application/vnd.schemaregistry.v1+json";
/// The health check of load balancers, which needs no credentials.
const READY_PATH: &str = "/ready";
/// A request header by which Confluent's newer clients signal that they tolerate unknown fields.
const ACCEPTS_UNKNOWN_FIELDS: &str = "confluent-accept-unknown-properties";

struct SchemaRegistryServer {
    api: Arc<Api>,
    authenticator: Option<Arc<ListenerAuthenticator>>,
    logins: Option<HttpLogins>,
    /// The names that browsers may use. `None` if TLS or a login already stops DNS rebinding.
    hosts: Option<KnownHosts>,
    memory: RequestMemory,
    /// The maximum number of bytes that one body is charged to `memory`.
    share_bytes: usize,
}

struct SchemaRegistryConnection {
    peer: SocketAddr,
    /// The identity from the client's TLS certificate, or anonymous.
    certified: Identity,
    activity: LastActivity,
    login: Mutex<Option<CheckedLogin>>,
}

struct CheckedLogin {
    header: HeaderValue,
    identity: Identity,
    at: Instant,
}

/// A request or response body. The memory that `count_in` charges for it is released when it is dropped.
#[derive(Default)]
struct CountedBody {
    bytes: Vec<u8>,
    permits: Vec<MemoryPermit>,
    counted_bytes: usize,
}

/// Accepts and serves HTTP connections until the task is aborted.
pub(super) async fn serve(api: Arc<Api>, bound: BoundListener) {
    let world = api.world.clone();
    let logins = bound.authenticator.as_ref().and_then(|authenticator| authenticator.sasl.clone()).map(HttpLogins::new);
    let has_tls = bound.authenticator.as_ref().is_some_and(|authenticator| authenticator.tls.is_some());
    let advertised = api.config.advertised_listeners.iter().map(|listener| listener.address.host.clone());
    let hosts = (!has_tls && logins.is_none()).then(|| KnownHosts::new(advertised.chain([world.host_name()])));
    let memory = api.counters.memory.get().expect("the other listeners are served first").clone();
    let config = &api.config.network;
    let budget = config.queued_request_bytes_max.unwrap_or(config.request_memory());
    let share_bytes = usize::try_from(budget / BUDGET_FRACTION).unwrap_or(usize::MAX);
    let server =
        Arc::new(SchemaRegistryServer { api, authenticator: bound.authenticator, logins, hosts, memory, share_bytes });

    let converse = move |socket, activity| server.clone().converse(socket, activity);
    accept::serve(world, bound.listener, "schema registry", CONNECTIONS_MAX, converse).await;
}

impl AsRef<[u8]> for CountedBody {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl CountedBody {
    /// Charges `copies` times the body's current size, at most `share_bytes`, to the memory budget, unless the body is
    /// small. Fails if the budget is exhausted.
    fn count_in(&mut self, server: &SchemaRegistryServer, copies: usize) -> Result<(), RegistryError> {
        let needed = (copies * self.bytes.len()).next_multiple_of(SMALL_BODY_BYTES_MAX).min(server.share_bytes);
        if self.bytes.len() <= SMALL_BODY_BYTES_MAX || needed <= self.counted_bytes {
            return Ok(());
        }
        let busy = || Problem::Unavailable.because("The broker has too many large requests; try again.");
        self.permits.push(server.memory.try_take(MemoryClass::Growing, needed - self.counted_bytes).ok_or_else(busy)?);
        self.counted_bytes = needed;
        Ok(())
    }

    fn into_bytes(self) -> Bytes {
        if self.permits.is_empty() { self.bytes.into() } else { Bytes::from_owner(self) }
    }
}

impl SchemaRegistryServer {
    async fn converse(self: Arc<Self>, socket: Socket, activity: LastActivity) {
        let world = &self.api.world;
        let Some((socket, certified)) = Box::pin(self.greet(socket)).await else { return };
        let connection = SchemaRegistryConnection { peer: socket.peer, certified, activity, login: Mutex::default() };
        let service = service_fn(|request| self.respond(&connection, request));
        let mut builder = http1::Builder::new();
        // hyper would take the `Date` header from the system clock instead of the `World`'s clock.
        builder.max_buf_size(HEAD_BYTES_MAX).half_close(true).auto_date_header(false);

        let silence = async {
            while let end = connection.activity.get() + SILENCE_TIMEOUT
                && end > world.instant()
            {
                world.clock.sleep_until(end).await;
            }
        };
        tokio::select! {
            biased;
            ended = builder.serve_connection(TokioIo::new(socket), service) => {
                ended.unwrap_or_else(|error| tracing::debug!(%error, "a connection to the schema registry ended"));
            }
            () = silence => {}
        }
    }

    /// Runs the TLS handshake, if the listener has TLS. Returns `None` if the client is rejected or disconnects.
    async fn greet(&self, socket: Socket) -> Option<(Socket, Identity)> {
        let Some(authenticator) = &self.authenticator else { return Some((socket, Identity::anonymous())) };
        if authenticator.is_closed() {
            return None;
        }
        let Some(tls) = &authenticator.tls else { return Some((socket, Identity::anonymous())) };
        let (socket, certified) = authenticator.shake_hands(&self.api.world, tls, socket).await?;
        if self.logins.is_none() && !certified.is_anonymous() {
            let mechanism = AuditedLogin::CERTIFICATE;
            AuditedLogin { listener: &authenticator.name, peer: socket.peer, mechanism }.accepted(&certified);
        }
        Some((socket, certified))
    }

    async fn respond(
        &self,
        connection: &SchemaRegistryConnection,
        request: Request<Incoming>,
    ) -> Result<Response<Full<Bytes>>, Infallible> {
        connection.activity.note(self.api.world.instant());
        let (status, body) = match self.answer(connection, request).await {
            Ok(body) => (StatusCode::OK, body),
            Err(error) => (StatusCode::from_u16(error.problem.status()).unwrap_or_default(), error.to_json().into()),
        };
        self.api.schema_registry.count_response(status.as_u16());

        let mut response = Response::new(Full::new(body));
        *response.status_mut() = status;
        let headers = response.headers_mut();
        headers.insert(CONTENT_TYPE, HeaderValue::from_static(MEDIA_TYPE));
        headers.insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
        if status == StatusCode::UNAUTHORIZED {
            headers.insert(WWW_AUTHENTICATE, HeaderValue::from_static("Basic realm=\"schema registry\""));
        } else if status == StatusCode::SERVICE_UNAVAILABLE {
            headers.insert(RETRY_AFTER, HeaderValue::from_static("1"));
        }
        Ok(response)
    }

    async fn answer(
        &self,
        connection: &SchemaRegistryConnection,
        request: Request<Incoming>,
    ) -> Result<Bytes, RegistryError> {
        let (head, mut body) = request.into_parts();
        let is_read = [Method::GET, Method::HEAD].contains(&head.method);
        if is_read && head.uri.path() == READY_PATH {
            return self.api.schema_registry.check_ready().await.map(|()| Bytes::from_static(b"{}"));
        }

        let identified = match origins::check(&head.headers) {
            _ if self.hosts.as_ref().is_some_and(|hosts| hosts.refuses_browser(&head.headers)) => {
                Err(Problem::Denied.because(FOREIGN_HOST))
            }
            Err(error) if !is_read => Err(error),
            _ => self.identify(connection, &head.headers).await,
        };
        let admitted = match identified {
            Ok(identity) => self.receive(connection, &mut body).await.map(|received| (identity, received)),
            Err(error) => Err(error),
        };
        let (identity, body) = match admitted {
            Ok(admitted) => admitted,
            // With `Expect: 100-continue`, the client normally has not sent its body yet, so nothing is discarded.
            Err(error) if head.headers.contains_key(EXPECT) => return Err(error),
            Err(error) => {
                self.discard(connection, &mut body).await;
                return Err(error);
            }
        };

        let user_agent = head.headers.get(USER_AGENT).and_then(|agent| agent.to_str().ok()).unwrap_or_default();
        let setting = RequestSetting {
            cluster_id: self.api.cluster_id.to_string(),
            // Confluent's client sends Java's default User-Agent, which does not reveal the client's version.
            may_be_old_client: user_agent.split(' ').any(|product| product.starts_with("Java/"))
                && !head.headers.contains_key(ACCEPTS_UNKNOWN_FIELDS),
            list_bytes_max: Some(self.share_bytes.max(BODY_BYTES_MAX)),
        };
        let call = SchemaRegistryCall {
            method: head.method.as_str(),
            target: head.uri.path_and_query().map_or("/", |target| target.as_str()),
            user_agent,
            body,
            setting,
        };

        let authorizer = self.api.authorizer.of_node().into_owned();
        let caller = SchemaRegistryCaller { identity, address: connection.peer.ip(), authorizer };
        let response = self.api.schema_registry.serve(call, &caller).await?;
        let mut response = CountedBody { bytes: response.into_bytes(), ..CountedBody::default() };
        // Only GET responses may fail for lack of memory, because other methods may already have made a change.
        if head.method == Method::GET {
            response.count_in(self, 1)?;
        }
        Ok(response.into_bytes())
    }

    async fn identify(
        &self,
        connection: &SchemaRegistryConnection,
        headers: &HeaderMap,
    ) -> Result<Identity, RegistryError> {
        let (Some(logins), Some(authenticator)) = (&self.logins, &self.authenticator) else {
            return Ok(connection.certified.clone());
        };
        let missing = "This registry requires authentication: send a user and a password (Basic), or a token (Bearer).";
        let header = headers.get(AUTHORIZATION).ok_or_else(|| Problem::NotLoggedIn.because(missing))?;

        let now = self.api.world.instant();
        let former =
            connection.login.lock().as_ref().filter(|it| it.header == *header).map(|it| (it.identity.clone(), it.at));
        if let Some((identity, at)) = &former
            && now.saturating_since(*at) < LOGIN_LASTS
        {
            return Ok(identity.clone());
        }

        let peer = connection.peer;
        let (identity, mechanism) = Box::pin(logins.check(header.as_bytes(), peer)).await.map_err(|refusal| {
            let problem = if refusal.is_transient() { Problem::Unavailable } else { Problem::NotLoggedIn };
            problem.because(format!("Authentication failed: {refusal}."))
        })?;
        if former.is_none() {
            AuditedLogin { listener: &authenticator.name, peer, mechanism }.accepted(&identity);
        }
        *connection.login.lock() = Some(CheckedLogin { header: header.clone(), identity: identity.clone(), at: now });
        Ok(identity)
    }

    async fn receive(
        &self,
        connection: &SchemaRegistryConnection,
        body: &mut Incoming,
    ) -> Result<Bytes, RegistryError> {
        let mut received = CountedBody::default();
        loop {
            if body.size_hint().lower().saturating_add(received.bytes.len() as u64) > BODY_BYTES_MAX as u64 {
                let message = format!("Invalid schema: the request is larger than {BODY_BYTES_MAX} bytes");
                return Err(Problem::TooLarge.because(message));
            }
            let Some(data) = self.next_data(connection, body).await? else { return Ok(received.into_bytes()) };
            // The allocator retains outgrown buffers, so grow in a few large steps, and never beyond the announced
            // length.
            let needed = received.bytes.len() + data.len();
            if needed > received.bytes.capacity() {
                let rest = body.size_hint().upper().unwrap_or(u64::MAX).min(BODY_BYTES_MAX as u64) as usize;
                received.bytes.reserve_exact(data.len() + rest.min((BODY_MEMORY_FACTOR - 1) * needed));
            }
            received.bytes.extend_from_slice(&data);
            received.count_in(self, BODY_MEMORY_FACTOR)?;
        }
    }

    async fn discard(&self, connection: &SchemaRegistryConnection, body: &mut Incoming) {
        let mut left = DISCARDED_BYTES_MAX as u64;
        while body.size_hint().lower() < left
            && let Ok(Some(data)) = self.next_data(connection, body).await
        {
            left = left.saturating_sub(data.len().max(1) as u64);
        }
    }

    /// Returns the next chunk of the request body, or `None` at its end.
    async fn next_data(
        &self,
        connection: &SchemaRegistryConnection,
        body: &mut Incoming,
    ) -> Result<Option<Bytes>, RegistryError> {
        if body.is_end_stream() {
            return Ok(None);
        }
        let world = &self.api.world;
        let incomplete =
            |cause: &dyn std::fmt::Display| Problem::BadRequest.because(format!("The body is incomplete: {cause}"));
        let frame = world.timeout(BODY_PAUSE_TIMEOUT, body.frame()).await.map_err(|elapsed| incomplete(&elapsed))?;
        connection.activity.note(world.instant());
        let frame = frame.transpose().map_err(|error| incomplete(&error))?;
        Ok(frame.map(|frame| frame.into_data().unwrap_or_default()))
    }
}
