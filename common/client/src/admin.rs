//! A client for the controllers' admin service that finds the active controller.
//!
//! A call may start at any controller. An inactive controller names the active one in the trailer
//! `odradek-leader: ID@HOST:PORT`, and the call is redirected there. An unresponsive controller is skipped. While there
//! is no active controller, the call is retried until `--timeout` expires. The attempts of a change carry the same
//! request ID, unless the call stops waiting for an active controller (see [`ELECTION_TIMEOUT`]).

use std::collections::HashMap;
use std::marker::PhantomData;
use std::sync::OnceLock;
use std::time::Duration;

use bytes::Bytes;
use futures::TryStreamExt;
use futures::future::BoxFuture;
use odradek_common::ErrorCode;
use odradek_common::config::{HostPort, Voter};
use odradek_node::{World, grpc};
use odradek_proto::admin::{ExportMetadataRequest, ExportMetadataResponse, QuorumStatusRequest, ResetOffsetsRequest};
use odradek_proto::call::{
    AdminCall, AdminMessage, AdminRequest, CLIENT_ID_HEADER, CLUSTER_ID_HEADER, ERROR_TRAILER, LEADER_TRAILER,
};
use odradek_proto::encoded;
use tonic::transport::Channel;
use tonic::{Code, Request, Status};
use tonic_types::StatusExt;

use crate::error::{ClientError, Denial, ErrorKind};
use crate::retries::Retries;

/// The timeout for one attempt of a unary call, so that a hanging controller does not use up the whole `--timeout`.
const ATTEMPT_MAX: Duration = Duration::from_secs(5);
/// The page size for lists, and the batch size for changes that are split into several requests. A larger number would
/// delay the controller's other work.
pub const PAGE: usize = 2_000;
/// After this time without an active controller, or half of `--timeout` if that is shorter, a call that does not need
/// one accepts any controller's possibly stale metadata.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(1);
/// Replaces [`ELECTION_TIMEOUT`] for an offset reset. It is longer because a reset can be undone only if the active
/// controller has recorded it.
const RESET_TIMEOUT: Duration = Duration::from_secs(4);

static TOOL: OnceLock<&str> = OnceLock::new();

/// Sets this program's name in the history of metadata changes, instead of `odradek`. Only the first call has an
/// effect.
pub fn name_tool(name: &'static str) {
    TOOL.get_or_init(|| name);
}

/// Returns this program's name in the history of metadata changes.
pub fn tool() -> &'static str {
    TOOL.get().copied().unwrap_or("odradek")
}

pub struct Admin {
    pub world: World,
    controllers: Vec<HostPort>,
    retries: Retries,
    timeout: Duration,
    channels: HashMap<HostPort, Channel>,
    /// If set, controllers of any other cluster reject the calls.
    pub cluster_id: Option<String>,
    /// The controller to try first: the one at which the last call succeeded, or that another one named as active.
    active: Option<HostPort>,
    /// True if an attempt of the current call may have taken effect although its response was lost.
    pub in_doubt: bool,
    /// True if the last call reached an inactive controller, and did not succeed at the active one in time. Its
    /// response may then be out of date.
    pub lacks_active: bool,
}

/// The ways in which one attempt of a call can fail.
enum CallFailure {
    /// The controller named this address as the active controller.
    Elsewhere(HostPort),
    /// The controller is unavailable, so try another one, or the same one later.
    Later { reason: String, in_doubt: bool },
    /// A transient error. The call is retried, and the error is reported only if the timeout expires.
    Passing(ClientError),
    /// A certificate was rejected, or the TLS or SASL settings do not match. The error is reported once this has
    /// happened as many times as there are controllers.
    Refused(ClientError),
    /// An error that is reported at once, without a retry.
    Final(ClientError),
}

/// Makes one attempt of a call. It is a trait because a closure would keep the console's futures from being `Send`.
trait CallExchange {
    type Output;
    /// True if any controller's metadata is acceptable while there is no active controller.
    const ACCEPTS_STALE: bool;
    /// True if an attempt may exceed its time limit as long as responses keep arriving. It must then apply a timeout to
    /// each wait itself.
    const IS_STREAM: bool = false;

    async fn attempt(
        &self,
        admin: &Admin,
        channel: Channel,
        request: &dyn AdminRequest,
        limit: Duration,
    ) -> Result<Self::Output, Status>;
}

struct SingleResponse;

impl CallExchange for SingleResponse {
    type Output = Bytes;
    const ACCEPTS_STALE: bool = true;

    async fn attempt(
        &self,
        admin: &Admin,
        channel: Channel,
        request: &dyn AdminRequest,
        limit: Duration,
    ) -> Result<Bytes, Status> {
        admin.attempt_encoded(channel, request, limit).await
    }
}

/// Reads a stream of `M` to its end.
struct WholeStream<M, P, const ACCEPTS_STALE: bool> {
    part_timeout: Duration,
    progress: P,
    part: PhantomData<M>,
}

impl<M: AdminMessage, P: Fn(&[M]), const STALE: bool> CallExchange for WholeStream<M, P, STALE> {
    type Output = Vec<M>;
    const ACCEPTS_STALE: bool = STALE;
    const IS_STREAM: bool = true;

    async fn attempt(
        &self,
        admin: &Admin,
        channel: Channel,
        request: &dyn AdminRequest,
        limit: Duration,
    ) -> Result<Self::Output, Status> {
        let silent = |_| Status::deadline_exceeded("the controller sends nothing");
        // The request carries no gRPC deadline, because the controller would end the stream when it expires.
        let opening = encoded::open(channel, request.method(), admin.request(request));
        let mut stream = admin.world.timeout(limit, opening).await.map_err(silent)??;
        let mut parts = Vec::new();
        while let Some(part) = admin.world.timeout(self.part_timeout, stream.try_next()).await.map_err(silent)?? {
            parts.push(M::decoded(&part)?);
            (self.progress)(&parts);
        }
        Ok(parts)
    }
}

impl Admin {
    pub fn new(world: &World, controllers: Vec<HostPort>, timeout: Duration) -> Self {
        Self {
            world: world.clone(),
            controllers,
            retries: Retries::new(world, timeout),
            timeout,
            channels: HashMap::new(),
            cluster_id: None,
            active: None,
            in_doubt: false,
            lacks_active: false,
        }
    }

    /// Makes a call, retrying until a controller responds or the timeout expires. The timeout does not restart with
    /// each call; see [`Self::renew`].
    pub async fn call<R: AdminCall>(&mut self, subject: &str, mut request: R) -> Result<R::Response, ClientError> {
        decode(subject, &self.call_encoded(subject, &mut request, Duration::ZERO).await?)
    }

    /// Like [`Self::call`], but restarts the timeout, and gives the active controller the additional time `work` to
    /// process the request.
    pub async fn call_slow<R: AdminCall>(
        &mut self,
        subject: &str,
        mut request: R,
        work: Duration,
    ) -> Result<R::Response, ClientError> {
        self.prepare(work).await?;
        decode(subject, &self.call_encoded(subject, &mut request, work).await?)
    }

    /// Makes a call and returns the encoded response. The future is boxed, so that its code and state are not
    /// duplicated in every caller.
    fn call_encoded<'a>(
        &'a mut self,
        subject: &'a str,
        request: &'a mut dyn AdminRequest,
        work: Duration,
    ) -> BoxFuture<'a, Result<Bytes, ClientError>> {
        Box::pin(self.repeat(subject, request, ATTEMPT_MAX, work, &SingleResponse))
    }

    /// Reads the whole stream of a metadata export, however long it takes. The timeout applies to the wait for each
    /// part.
    ///
    /// A stream that breaks before the timeout has expired is read again from the start.
    pub async fn export(&mut self, request: ExportMetadataRequest) -> Result<Vec<ExportMetadataResponse>, ClientError> {
        self.read_stream("cluster", request, Duration::ZERO, |_| {}).await
    }

    /// Like [`Self::export`], for any stream whose parts may each take the additional time `work`. `progress` is called
    /// with the parts received so far.
    pub async fn read_stream<R: AdminCall>(
        &mut self,
        subject: &str,
        mut request: R,
        work: Duration,
        progress: impl Fn(&[R::Response]),
    ) -> Result<Vec<R::Response>, ClientError> {
        self.prepare(work).await?;
        let stream = WholeStream::<_, _, false> { part_timeout: self.timeout + work, progress, part: PhantomData };
        self.repeat(subject, &mut request, self.timeout, work, &stream).await
    }

    /// Like [`Self::call`] with a restarted timeout, for a read whose response is a stream of parts.
    pub async fn call_stream<R: AdminCall>(
        &mut self,
        subject: &str,
        mut request: R,
    ) -> Result<Vec<R::Response>, ClientError> {
        self.renew();
        // A stream has no deadline, so the controller may spend its usual time on a broker that does not respond.
        let part_timeout = self.timeout + ATTEMPT_MAX;
        let stream = WholeStream::<_, _, true> { part_timeout, progress: |_: &[R::Response]| {}, part: PhantomData };
        self.repeat(subject, &mut request, ATTEMPT_MAX, Duration::ZERO, &stream).await
    }

    /// Restarts the timeout. Before a call with long `work`, it also finds a responsive controller, since a hanging one
    /// would use up all that time.
    async fn prepare(&mut self, work: Duration) -> Result<(), ClientError> {
        self.renew();
        if !work.is_zero() && self.active.is_none() {
            self.call("quorum", QuorumStatusRequest { local: true }).await?;
        }
        Ok(())
    }

    async fn repeat<E: CallExchange>(
        &mut self,
        subject: &str,
        request: &mut dyn AdminRequest,
        attempt_max: Duration,
        work: Duration,
        exchange: &E,
    ) -> Result<E::Output, ClientError> {
        if let Some(id) = request.request_id_mut() {
            *id = self.world.random_uuid().to_string();
        }
        let is_reset = request.method() == ResetOffsetsRequest::METHOD && !request.is_dry_run();
        let wait = if is_reset { RESET_TIMEOUT } else { ELECTION_TIMEOUT };
        let stale_from = self.world.instant() + wait.min(self.timeout / 2);

        self.in_doubt = false;
        self.lacks_active = false;
        let mut accepts_stale = false;
        let mut lacks_id = false;
        let mut next = 0;
        let mut refusals = 0;
        let mut is_first = true;
        let mut reason = String::from("no controller was asked");
        let mut passing = None;
        loop {
            let left = self.retries.left();
            if left.is_zero() {
                return Err(passing.unwrap_or_else(|| self.unreachable(&reason)));
            }

            let hinted = self.active.take();
            let target = match &hinted {
                Some(address) => address.clone(),
                None => match self.controllers.get(next % self.controllers.len()) {
                    Some(address) => address.clone(),
                    None => return Err(self.unreachable(&reason)),
                },
            };

            if E::ACCEPTS_STALE
                && self.world.instant() >= stale_from
                && let Some(min_offset) = request.min_offset_mut()
            {
                min_offset.get_or_insert(0);
                accepts_stale = true;
                // Only the active controller can record a request ID, so drop it, unless an earlier attempt may have
                // taken effect. A reset also keeps it while following a hint, or after a transient error.
                if !self.in_doubt && !(is_reset && (hinted.is_some() || passing.is_some())) {
                    lacks_id = request.request_id_mut().map(std::mem::take).is_some() && !request.is_dry_run();
                }
            }

            let channel = self.channel(&target);
            let limit = left.min(attempt_max) + work;
            let attempt = exchange.attempt(self, channel, request, limit);
            let attempted = if E::IS_STREAM { Ok(attempt.await) } else { self.world.timeout(limit, attempt).await };
            self.lacks_active |= matches!(&attempted, Ok(Err(status)) if is_not_active(status));
            let outcome = match attempted {
                Ok(Ok(response)) => {
                    self.lacks_active &= accepts_stale;
                    self.active = Some(target);
                    return Ok(response);
                }
                // A TLS alert surfaces as a malformed HTTP/2 frame, so check for a TLS problem.
                Ok(Err(status)) if status.code() == Code::Internal && trailer(&status, ERROR_TRAILER).is_none() => {
                    match self.world.dialers.controllers.diagnose(&self.world, &target.host, target.port).await {
                        Some(refusal) => CallFailure::Refused((&refusal).into()),
                        None => failure(&target, subject, &status),
                    }
                }
                Ok(Err(status)) => failure(&target, subject, &status),
                Err(elapsed) => CallFailure::Later { reason: format!("{target}: {elapsed}"), in_doubt: true },
            };

            match outcome {
                CallFailure::Final(error) => return Err(error),
                CallFailure::Refused(error) if refusals + 1 >= self.controllers.len() => return Err(error),
                CallFailure::Refused(_) => {
                    refusals += 1;
                    next += 1;
                }
                CallFailure::Passing(error) => {
                    passing = Some(error);
                    self.retries.pause().await;
                }
                CallFailure::Elsewhere(address) if address != target => self.active = Some(address),
                // The redirect names the address that was called, so the connection may lead to another controller.
                CallFailure::Elsewhere(_) => {
                    self.channels.remove(&target);
                    self.retries.pause().await;
                }
                // Without the ID, nothing would keep this attempt from taking effect after the next one.
                CallFailure::Later { reason, in_doubt: true } if lacks_id => {
                    self.in_doubt = true;
                    let message =
                        format!("{subject}: the change may still take effect ({reason}); check before you repeat it");
                    return Err(ClientError::unreachable(message));
                }
                CallFailure::Later { reason: new, in_doubt } => {
                    // Keep the previous reason if this attempt was only interrupted by the overall timeout, which is
                    // less informative.
                    if is_first || !in_doubt || left >= attempt_max {
                        reason = new;
                    }
                    is_first = false;
                    self.in_doubt |= in_doubt;
                    // A controller that names an unknown address where nobody listens would do so again.
                    if hinted.is_none() || !in_doubt && !self.controllers.contains(&target) {
                        next += 1;
                    }
                    if next % self.controllers.len() == 0 {
                        self.retries.pause().await;
                    }
                }
            }
        }
    }

    /// Restarts the timeout, for commands that make many calls.
    pub fn renew(&mut self) {
        self.retries = Retries::new(&self.world, self.timeout);
    }

    fn channel(&mut self, address: &HostPort) -> Channel {
        self.channels
            .entry(address.clone())
            .or_insert_with(|| grpc::channel(&self.world, &address.host, address.port))
            .clone()
    }

    /// Makes one attempt of a call.
    pub async fn attempt<R: AdminCall>(
        &self,
        channel: Channel,
        message: &R,
        limit: Duration,
    ) -> Result<R::Response, Status> {
        R::Response::decoded(&self.attempt_encoded(channel, message, limit).await?)
    }

    async fn attempt_encoded(
        &self,
        channel: Channel,
        message: &dyn AdminRequest,
        limit: Duration,
    ) -> Result<Bytes, Status> {
        let mut request = self.request(message);
        request.set_timeout(limit);
        encoded::call(channel, message.method(), request).await
    }

    fn request(&self, message: &dyn AdminRequest) -> Request<Vec<u8>> {
        let mut request = Request::new(message.encoded());
        let client_id = std::env::var("USER").map_or(tool().to_owned(), |user| format!("{}-{user}", tool()));
        let agent = format!("{}/{}", tool(), env!("CARGO_PKG_VERSION"));
        for (name, value) in [
            ("user-agent", Some(agent.as_str())),
            (CLIENT_ID_HEADER, Some(&client_id)),
            (CLUSTER_ID_HEADER, self.cluster_id.as_deref()),
        ] {
            if let Some(value) = value.and_then(|value| value.parse().ok()) {
                request.metadata_mut().insert(name, value);
            }
        }
        request
    }

    fn unreachable(&self, reason: &str) -> ClientError {
        let asked: Vec<String> = self.controllers.iter().map(HostPort::to_string).collect();
        let remedy = if self.lacks_active {
            "this needs an active controller, and none was found; `odradek quorum status` shows the quorum"
        } else {
            "is the cluster up (`deploy/cluster status`), and are these its controllers (--admin)? With -b alone, commands \
             go through a broker"
        };
        ClientError::unreachable(format!(
            "no controller at {} could answer within {} s ({reason}); {remedy}",
            asked.join(","),
            self.timeout.as_secs_f64()
        ))
    }
}

fn decode<M: AdminMessage>(subject: &str, response: &[u8]) -> Result<M, ClientError> {
    M::decoded(response)
        .map_err(|status| ClientError::failed(format!("{subject}: the response is corrupt: {}", status.message())))
}

/// Converts a gRPC error status from a controller into a `ClientError`.
pub fn error_of(subject: &str, status: &Status) -> ClientError {
    let Some(name) = trailer(status, ERROR_TRAILER) else { return ClientError::unreachable(status.message()) };
    let code = ErrorCode::from_name(name);
    let message = match (status.message(), code) {
        (_, Some(ErrorCode::UnknownTopicOrPartition | ErrorCode::UnknownTopicId)) => {
            return ClientError::no_topic(subject);
        }
        ("", _) => format!("{subject}: {name}"),
        // Add a remedy, which Kafka's message lacks.
        (message, Some(ErrorCode::PolicyViolation)) => {
            format!("{} ({name}); request fewer at a time", message.trim_end_matches('.'))
        }
        (message, _) => format!("{message} ({name})"),
    };
    let violation = status.get_details_bad_request().and_then(|details| details.field_violations.into_iter().next());
    let delay = status.get_details_retry_info().and_then(|info| info.retry_delay).unwrap_or_default();
    ClientError {
        wrong_field: violation.map(|violation| violation.field),
        throttle_time_ms: delay.as_millis().try_into().unwrap_or(u32::MAX),
        ..ClientError::named(name, message)
    }
}

fn is_not_active(status: &Status) -> bool {
    status.get_details_error_info().is_some_and(|info| info.reason == crate::relay::status::NOT_ACTIVE)
}

fn trailer<'a>(status: &'a Status, name: &str) -> Option<&'a str> {
    status.metadata().get(name)?.to_str().ok()
}

/// Returns an error if `status` shows that a controller rejected the connection or the authentication.
pub fn refused_connection(target: &HostPort, status: &Status) -> Option<ClientError> {
    match status.code() {
        Code::Unauthenticated => Some(ClientError::denied(Denial::Login, format!("{target}: {}", status.message()))),
        _ => ClientError::of_refused(status),
    }
}

fn failure(target: &HostPort, subject: &str, status: &Status) -> CallFailure {
    match refused_connection(target, status) {
        // A TLS failure is not final, because one controller may have a bad certificate while the others work.
        Some(error) if error.denial() == Some(Denial::Connection) => return CallFailure::Refused(error),
        Some(error) => return CallFailure::Final(error),
        None => {}
    }

    if let Some(leader) = trailer(status, LEADER_TRAILER).and_then(|text| text.parse::<Voter>().ok()) {
        return CallFailure::Elsewhere(leader.address);
    }
    if trailer(status, ERROR_TRAILER).is_some() {
        let error = error_of(subject, status);
        return if error.kind == ErrorKind::Unreachable {
            CallFailure::Passing(error)
        } else {
            CallFailure::Final(error)
        };
    }

    let reason = match status.message() {
        "" => format!("{target}: {}", status.code()),
        _ => format!("{target}: {}", grpc::cause(status)),
    };
    match status.code() {
        Code::Unavailable | Code::FailedPrecondition => CallFailure::Later { reason, in_doubt: false },
        // The transport failed, possibly after the controller had received the request.
        Code::Unknown | Code::Cancelled | Code::DeadlineExceeded | Code::Aborted => {
            CallFailure::Later { reason, in_doubt: true }
        }
        code => CallFailure::Final(ClientError::failed(format!("{reason} ({code:?})"))),
    }
}

#[cfg(test)]
mod tests {
    use odradek_proto::admin::admin_service_server::{AdminService, AdminServiceServer};
    use odradek_proto::admin::*;
    use tokio_stream::wrappers::TcpListenerStream;
    use tonic::Response;

    use super::*;

    /// A controller that responds to ListTopics with this function, and exports slowly.
    struct Controller(Box<dyn Fn(ListTopicsRequest) -> Result<ListTopicsResponse, Status> + Send + Sync>);

    #[tonic::async_trait]
    impl AdminService for Controller {
        async fn list_topics(
            &self,
            request: Request<ListTopicsRequest>,
        ) -> Result<Response<ListTopicsResponse>, Status> {
            (self.0)(request.into_inner()).map(Response::new)
        }

        /// Ten parts in two seconds. With secrets, it then falls silent.
        async fn export_metadata(
            &self,
            request: Request<ExportMetadataRequest>,
        ) -> Result<Response<tonic::codegen::BoxStream<ExportMetadataResponse>>, Status> {
            use futures::{StreamExt, stream};
            assert_eq!(request.metadata().get("grpc-timeout"), None, "a controller ends a stream at its deadline");
            let parts = stream::iter(0..10).then(|_| async {
                tokio::time::sleep(Duration::from_millis(200)).await;
                Ok(ExportMetadataResponse::default())
            });
            let silence = stream::pending().take(request.get_ref().include_secrets.into());
            Ok(Response::new(Box::pin(parts.chain(silence))))
        }
    }

    async fn serve(answer: impl Fn() -> Result<(), Status> + Send + Sync + 'static) -> HostPort {
        serve_topics(move |_| answer().map(|()| ListTopicsResponse::default())).await
    }

    async fn serve_topics(
        answer: impl Fn(ListTopicsRequest) -> Result<ListTopicsResponse, Status> + Send + Sync + 'static,
    ) -> HostPort {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let port = listener.local_addr().expect("bound").port();
        let service = AdminServiceServer::new(Controller(Box::new(answer)));
        let server = tonic::transport::Server::builder().add_service(service);
        tokio::spawn(server.serve_with_incoming(TcpListenerStream::new(listener)));
        HostPort { host: "127.0.0.1".to_owned(), port }
    }

    fn status(code: Code, message: &str, trailer: (&'static str, &str)) -> Status {
        let mut status = Status::new(code, message);
        status.metadata_mut().insert(trailer.0, trailer.1.parse().expect("ASCII"));
        status
    }

    async fn list(controllers: Vec<HostPort>, timeout_ms: u64) -> Result<(), ClientError> {
        let mut admin = Admin::new(&World::real(), controllers, Duration::from_millis(timeout_ms));
        admin.call("topics", ListTopicsRequest::default()).await.map(|_| ())
    }

    /// A port that no program of a user can listen on.
    const NOWHERE: HostPort = HostPort { host: String::new(), port: 1 };

    #[tokio::test]
    async fn the_active_controller_is_found_past_dead_and_passive_ones() {
        let active = serve(|| Ok(())).await;
        let leader = format!("102@{active}");
        let passive =
            serve(move || Err(status(Code::FailedPrecondition, "not active", ("odradek-leader", &leader)))).await;
        let dead = HostPort { host: "127.0.0.1".to_owned(), ..NOWHERE };
        list(vec![dead.clone(), passive], 10_000).await.expect("answered");
        let error = list(vec![dead], 100).await.expect_err("nobody");
        assert_eq!(error.kind, ErrorKind::Unreachable);
        assert!(error.message.contains("127.0.0.1:1") && error.message.contains("--admin"), "{error}");
    }

    #[tokio::test]
    async fn a_controller_that_names_a_wrong_address_is_passed_over() {
        let hint = || Err(status(Code::FailedPrecondition, "not active", ("odradek-leader", "102@127.0.0.1:1")));
        list(vec![serve(hint).await, serve(|| Ok(())).await], 10_000).await.expect("answered");
    }

    #[tokio::test]
    async fn the_timeout_ends_a_silent_export_and_not_one_that_flows() {
        let controller = serve(|| Ok(())).await;
        let export = async |include_secrets| {
            let mut admin = Admin::new(&World::real(), vec![controller.clone()], Duration::from_millis(1500));
            let parts = admin.export(ExportMetadataRequest { include_secrets, ..Default::default() }).await;
            parts.map(|parts| parts.len()).map_err(|error| error.kind)
        };
        assert_eq!(tokio::join!(export(false), export(true)), (Ok(10), Err(ErrorKind::Unreachable)));
    }

    #[tokio::test]
    async fn a_quorum_without_leader_is_asked_until_it_has_one() {
        let asked = std::sync::atomic::AtomicU32::new(0);
        let electing = serve(move || match asked.fetch_add(1, std::sync::atomic::Ordering::Relaxed) {
            0..3 => Err(Status::failed_precondition("nobody leads")),
            _ => Ok(()),
        })
        .await;
        list(vec![electing], 10_000).await.expect("answered in the end");
    }

    #[tokio::test]
    async fn a_coordinator_that_is_not_ready_is_waited_for() {
        let asked = std::sync::atomic::AtomicU32::new(0);
        let not_ready = || status(Code::Unavailable, "broker 2 does not answer", ("kafka-error", "NOT_COORDINATOR"));
        let moving = serve(move || match asked.fetch_add(1, std::sync::atomic::Ordering::Relaxed) {
            0..3 => Err(not_ready()),
            _ => Ok(()),
        })
        .await;
        list(vec![moving], 10_000).await.expect("answered in the end");
        let gone = serve(move || Err(not_ready())).await;
        let error = list(vec![gone], 200).await.expect_err("nobody");
        assert_eq!(error.kind, ErrorKind::Unreachable);
        assert!(error.message.contains("broker 2 does not answer"), "the broker is named: {error}");
    }

    #[tokio::test]
    async fn refusals_are_final_and_keep_kafkas_name() {
        for (name, exit) in [
            ("TOPIC_ALREADY_EXISTS", ErrorKind::Exists),
            ("UNKNOWN_TOPIC_OR_PARTITION", ErrorKind::NotFound),
            ("INVALID_CONFIG", ErrorKind::Failed),
        ] {
            let address =
                serve(move || Err(status(Code::InvalidArgument, "it will not do", ("kafka-error", name)))).await;
            assert_eq!(list(vec![address], 10_000).await.expect_err(name).kind, exit, "{name}");
        }
    }
}
