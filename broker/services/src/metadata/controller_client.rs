//! The client for calls to the active controller. A call finds that controller, follows leader changes, and retries
//! transient failures until its deadline.
//!
//! The client tries each known controller in turn. A controller that is not active names the active one in the gRPC
//! trailer `odradek-leader: ID@HOST:PORT`, and an unreachable one is skipped. A short backoff with jitter lets brokers
//! notice the end of an election quickly without flooding the controllers.

use std::collections::{BTreeMap, VecDeque};
use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use odradek_common::ErrorCode;
use odradek_common::config::{HostPort, Voter};
use odradek_common::rng::Rng;
use odradek_metadata::ControllerRegistration;
use odradek_node::metrics::Counter;
use odradek_node::{Backoff, World, grpc, log};
use odradek_proto::broker as proto;
use odradek_proto::broker::broker_service_client::BrokerServiceClient;
use odradek_proto::call::{LEADER_MOVED_TRAILER, LEADER_TRAILER};
use parking_lot::Mutex;
use tonic::transport::Channel;
use tonic::{Code, Request, Response, Status};

use super::{BrokerHistory, MetadataCache, log_if_other_history};

/// The timeouts of single attempts, which let a call move on from a hung controller. The timeout doubles each time it
/// expires, because all controllers may be far away.
const ATTEMPT_TIMEOUTS: Backoff = Backoff::new(Duration::from_secs(2), Duration::from_secs(8));

/// The backoff between attempts while no active controller is known. It is short because startups and failovers wait
/// for the election.
pub const ELECTION_BACKOFF: Backoff = Backoff::new(Duration::from_millis(10), Duration::from_millis(100));

/// A call fails once controllers have rejected this broker's metadata history as diverged for this long. A deposed
/// leader may do so briefly.
const OTHER_HISTORY_TIMEOUT: Duration = Duration::from_secs(1);

/// The minimum time that a forwarded request waits for this broker's metadata to include its change.
const PUBLISH_TIMEOUT_MIN: Duration = Duration::from_millis(500);

/// The message size limit. It equals the default of `socket.request.max.bytes`, because a forwarded message holds a
/// client's whole request or response.
const MESSAGE_BYTES_MAX: usize = 100 * 1024 * 1024;

/// The maximum number of former controller addresses that are kept, in case a controller returns to one of them.
const FORMER_ADDRESSES_MAX: usize = 16;

/// Why a call to the active controller failed.
#[derive(Debug, thiserror::Error)]
pub enum ControllerError {
    #[error("no active controller answered within {within:?}; the last attempt: {last}")]
    TimedOut { within: Duration, last: String },
    #[error("the controller refused the call: {0}")]
    Refused(Status),
    #[error("{}", .0.message())]
    OtherHistory(Status),
    #[error(
        "the controllers changed leaders while they had the request, and its outcome is not known: check whether it took \
         effect before you repeat it"
    )]
    OutcomeUnknown,
    #[error("the request is too large for the controller: split it into smaller ones")]
    TooLarge,
}

impl ControllerError {
    /// The error code for a client whose request could not be forwarded.
    pub fn code(&self) -> ErrorCode {
        match self {
            Self::TimedOut { .. } | Self::OtherHistory(_) | Self::OutcomeUnknown => ErrorCode::RequestTimedOut,
            Self::TooLarge => ErrorCode::PolicyViolation,
            Self::Refused(_) => ErrorCode::UnknownServerError,
        }
    }
}

/// The address of the active controller, as far as it is known; shared by all callers.
#[derive(Clone, Debug)]
pub struct ActiveController {
    inner: Arc<Mutex<KnownControllers>>,
    /// The configured voters. Their addresses take precedence over those that the controllers register, unless a
    /// controller has moved.
    voters: Arc<[Voter]>,
}

#[derive(Debug)]
struct KnownControllers {
    /// The addresses of the quorum's members, initially the configured ones. Redirects to the active controller add to
    /// them.
    known: Vec<HostPort>,
    /// Addresses that are no longer in `known`, including configured ones. One of them is tried after each pass through
    /// `known`.
    former: VecDeque<HostPort>,
    active: Option<HostPort>,
    /// The index in `known` of the next controller to try. `known.len()` selects an address from `former`.
    next: usize,
}

impl KnownControllers {
    fn add(&mut self, controller: &HostPort) {
        if !self.known.contains(controller) {
            self.former.retain(|former| former != controller);
            self.known.push(controller.clone());
        }
    }
}

impl ActiveController {
    /// Starts with `controllers` as the known addresses. `start` selects the first one to try, which spreads the
    /// brokers across them.
    pub fn new(controllers: Vec<HostPort>, voters: &[Voter], start: usize) -> Self {
        let inner = KnownControllers { known: controllers, former: VecDeque::new(), active: None, next: start };
        Self { inner: Arc::new(Mutex::new(inner)), voters: voters.into() }
    }

    /// The active controller, or the next one to try.
    pub fn candidate(&self) -> HostPort {
        let mut inner = self.inner.lock();
        if let Some(active) = &inner.active {
            return active.clone();
        }
        let at = inner.next % (inner.known.len() + usize::from(!inner.former.is_empty())).max(1);
        inner.next = at + 1;
        let candidate = inner.known.get(at).cloned().or_else(|| {
            let former = inner.former.pop_back()?;
            inner.former.push_front(former.clone());
            Some(former)
        });
        candidate.unwrap_or_else(|| HostPort { host: "localhost".to_owned(), port: 0 })
    }

    /// The known controllers except this one.
    pub fn others(&self, controller: &HostPort) -> Vec<HostPort> {
        self.inner.lock().known.iter().filter(|known| *known != controller).cloned().collect()
    }

    pub fn set(&self, controller: HostPort) {
        let mut inner = self.inner.lock();
        inner.add(&controller);
        inner.active = Some(controller);
    }

    /// Adds addresses at which a controller may run. They are tried in turn with the known ones.
    pub fn add(&self, controllers: impl IntoIterator<Item = HostPort>) {
        let mut inner = self.inner.lock();
        for controller in controllers {
            inner.add(&controller);
        }
    }

    /// The address at which this broker calls a registered controller.
    pub fn address_of(&self, controller: &ControllerRegistration) -> HostPort {
        let registered = HostPort { host: controller.host.clone(), port: controller.port };
        self.preferred(Voter { id: controller.id.0, address: registered }, controller.has_moved)
    }

    fn preferred(&self, named: Voter, has_moved: bool) -> HostPort {
        named.reached_at(has_moved, &self.voters).address
    }

    /// Replaces the known controllers with the quorum's members from the metadata.
    pub fn set_members<'a>(&self, controllers: impl Iterator<Item = &'a ControllerRegistration>) {
        let members: Vec<HostPort> = controllers.map(|controller| self.address_of(controller)).collect();
        let inner = &mut *self.inner.lock();
        inner.former.extend(std::mem::replace(&mut inner.known, members));
        inner.former.retain(|former| !inner.known.contains(former));
        inner.former.drain(..inner.former.len().saturating_sub(FORMER_ADDRESSES_MAX));
    }

    /// Stops treating `controller` as the active one, so that the next attempt tries another.
    pub fn clear(&self, controller: &HostPort) {
        let mut inner = self.inner.lock();
        if inner.active.as_ref() == Some(controller) {
            inner.active = None;
            inner.next = inner.known.iter().position(|known| known == controller).map_or(0, |at| at + 1);
        }
    }

    /// Follows the redirect in a non-active controller's error. Returns true if it names a controller other than
    /// `called`, so that the next attempt needs no backoff.
    pub fn follow(&self, called: &HostPort, status: &Status) -> bool {
        match self.redirect(status) {
            Some(address) if address != *called => {
                self.set(address);
                true
            }
            _ => {
                self.clear(called);
                false
            }
        }
    }

    /// Returns true if the refusal redirects to the address that was `called`. A controller never names itself, so the
    /// connection leads to another controller than the host name does now, and must be dropped.
    pub fn is_misdirected(&self, called: &HostPort, status: &Status) -> bool {
        self.redirect(status).as_ref() == Some(called)
    }

    fn redirect(&self, status: &Status) -> Option<HostPort> {
        let named = status.metadata().get(LEADER_TRAILER)?.to_str().ok()?.parse().ok()?;
        Some(self.preferred(named, status.metadata().contains_key(LEADER_MOVED_TRAILER)))
    }
}

/// The client for calls to the active controller. Cheap to clone.
#[derive(Clone)]
pub struct ControllerClient {
    world: World,
    active: ActiveController,
    channels: Arc<Mutex<BTreeMap<HostPort, Channel>>>,
    pub stream_counters: Arc<StreamCounters>,
    pub history: BrokerHistory,
}

/// Events of the metadata streams, for metrics.
#[derive(Debug, Default)]
pub struct StreamCounters {
    pub snapshots: Counter,
    pub replay_errors: Counter,
}

impl ControllerClient {
    pub fn new(world: World, active: ActiveController) -> Self {
        Self {
            world,
            active,
            channels: Arc::default(),
            stream_counters: Arc::default(),
            history: BrokerHistory::default(),
        }
    }

    pub async fn register(
        &self,
        request: proto::RegisterBrokerRequest,
        limit: Duration,
    ) -> Result<proto::RegisterBrokerResponse, ControllerError> {
        self.call(limit, || request.clone(), |mut client, request| async move { client.register_broker(request).await })
            .await
    }

    pub async fn alter_partition(
        &self,
        request: proto::AlterPartitionRequest,
        limit: Duration,
    ) -> Result<proto::AlterPartitionResponse, ControllerError> {
        self.call(limit, || request.clone(), |mut client, request| async move { client.alter_partition(request).await })
            .await
    }

    pub async fn assign_directories(
        &self,
        request: proto::AssignDirectoriesRequest,
        limit: Duration,
    ) -> Result<proto::AssignDirectoriesResponse, ControllerError> {
        self.call(
            limit,
            || request.clone(),
            |mut client, request| async move { client.assign_directories(request).await },
        )
        .await
    }

    pub async fn report_logs(
        &self,
        request: proto::ReportLogsRequest,
        limit: Duration,
    ) -> Result<proto::ReportLogsResponse, ControllerError> {
        self.call(limit, || request.clone(), |mut client, request| async move { client.report_logs(request).await })
            .await
    }

    pub async fn report_usage(
        &self,
        request: proto::ReportUsageRequest,
        limit: Duration,
    ) -> Result<proto::ReportUsageResponse, ControllerError> {
        self.call(limit, || request.clone(), |mut client, request| async move { client.report_usage(request).await })
            .await
    }

    pub async fn report_losses(
        &self,
        request: proto::ReportLossesRequest,
        limit: Duration,
    ) -> Result<proto::ReportLossesResponse, ControllerError> {
        self.call(limit, || request.clone(), |mut client, request| async move { client.report_losses(request).await })
            .await
    }

    pub async fn commit_remote(
        &self,
        request: proto::CommitRemoteRequest,
        limit: Duration,
    ) -> Result<proto::CommitRemoteResponse, ControllerError> {
        self.call(limit, || request.clone(), |mut client, request| async move { client.commit_remote(request).await })
            .await
    }

    pub async fn allocate_producer_ids(
        &self,
        request: proto::AllocateProducerIdsRequest,
        limit: Duration,
    ) -> Result<proto::AllocateProducerIdsResponse, ControllerError> {
        self.call(limit, || request, |mut client, request| async move { client.allocate_producer_ids(request).await })
            .await
    }

    /// Forwards a client's request. All attempts carry the same request ID, so that its change is made at most once.
    /// Returns when `cache` contains the change, or after a bounded wait for it.
    pub async fn forward(
        &self,
        request: proto::ForwardRequest,
        cache: &MetadataCache,
        limit: Duration,
    ) -> Result<proto::ForwardResponse, ControllerError> {
        let applied = cache.image().offset();
        let deadline = self.world.instant() + limit;
        let request_id = bytes::Bytes::copy_from_slice(&self.world.rng().bytes16());
        let was_sent = AtomicBool::new(false);
        let attempt = || {
            let first_sent_after = was_sent.swap(true, Ordering::Relaxed).then_some(applied);
            proto::ForwardRequest { request_id: request_id.clone(), first_sent_after, ..request.clone() }
        };

        let response =
            self.call(limit, attempt, |mut client, request| async move { client.forward(request).await }).await?;
        if response.outcome_unknown {
            return Err(ControllerError::OutcomeUnknown);
        }

        let left = deadline.saturating_since(self.world.instant()).max(PUBLISH_TIMEOUT_MIN);
        if !cache.wait_for_offset(&self.world, response.metadata_offset, left).await {
            tracing::warn!(
                event = "metadata.delayed",
                offset = response.metadata_offset,
                "a change did not reach this broker in time"
            );
        }
        Ok(response)
    }

    /// A client for one controller, over a connection that stays open.
    pub fn client(&self, controller: &HostPort) -> BrokerServiceClient<Channel> {
        let mut channels = self.channels.lock();
        let channel =
            channels.entry(controller.clone()).or_insert_with(|| self.history.channel(&self.world, controller));
        BrokerServiceClient::new(channel.clone())
            .max_decoding_message_size(MESSAGE_BYTES_MAX)
            .max_encoding_message_size(MESSAGE_BYTES_MAX)
    }

    pub fn active(&self) -> &ActiveController {
        &self.active
    }

    /// Calls the active controller, retrying and following redirects for at most `limit`. `message` builds the request
    /// for each attempt.
    async fn call<M, T, F>(
        &self,
        limit: Duration,
        message: impl Fn() -> M,
        call: impl Fn(BrokerServiceClient<Channel>, Request<M>) -> F,
    ) -> Result<T, ControllerError>
    where
        F: Future<Output = Result<Response<T>, Status>>,
    {
        let deadline = self.world.instant() + limit;
        let mut backoff = ELECTION_BACKOFF;
        let mut timeouts = ATTEMPT_TIMEOUTS;
        let mut attempt_timeout = timeouts.next_pause();
        let mut previous = None;
        let mut refused_since = None;

        loop {
            let left = deadline.saturating_since(self.world.instant());
            let controller = self.active.candidate();
            let attempt = call(self.client(&controller), self.history.request(message()));
            let attempt = self.world.timeout(left.min(attempt_timeout), attempt);
            let (last, at_once) = match attempt.await {
                Ok(Ok(response)) => {
                    log_reached(&controller);
                    self.active.set(controller);
                    return Ok(response.into_inner());
                }
                Ok(Err(status)) if log_if_other_history(&controller, &status) => {
                    self.active.clear(&controller);
                    let now = self.world.instant();
                    if now.saturating_since(*refused_since.get_or_insert(now)) >= OTHER_HISTORY_TIMEOUT {
                        return Err(ControllerError::OtherHistory(status));
                    }
                    (format!("{controller}: {}", status.message()), false)
                }
                // Another controller may accept this broker's credentials, for example during a rolling change.
                Ok(Err(status)) if log_if_refused(&controller, &status) => {
                    self.active.clear(&controller);
                    (format!("{controller}: {}", grpc::cause(&status)), false)
                }
                Ok(Err(status)) => match status.code() {
                    Code::FailedPrecondition => {
                        if self.active.is_misdirected(&controller, &status) {
                            self.channels.lock().remove(&controller);
                        }
                        (format!("{controller}: {}", status.message()), self.active.follow(&controller, &status))
                    }
                    Code::Unavailable | Code::DeadlineExceeded | Code::Cancelled | Code::Unknown | Code::Aborted => {
                        self.active.clear(&controller);
                        (format!("{controller}: {}", grpc::cause(&status)), false)
                    }
                    // tonic gives this code to a message that exceeds the receiver's size limit.
                    Code::OutOfRange => return Err(ControllerError::TooLarge),
                    _ => return Err(ControllerError::Refused(status)),
                },
                Err(_) => {
                    self.active.clear(&controller);
                    // If the overall deadline shortened this attempt, its timeout says nothing about the controller, so
                    // keep the previous error.
                    let previous = previous.filter(|_| left < attempt_timeout);
                    attempt_timeout = timeouts.next_pause();
                    (previous.unwrap_or_else(|| format!("{controller}: no answer")), false)
                }
            };

            let now = self.world.instant();
            if now >= deadline {
                return Err(ControllerError::TimedOut { within: limit, last });
            }
            log_unreachable(&last);
            previous = Some(last);
            if !at_once {
                let pause = jittered(&self.world, &mut backoff);
                self.world.sleep(pause.min(deadline.saturating_since(now))).await;
            }
        }
    }
}

/// Returns the next backoff, randomly up to 50% shorter or longer, so that brokers do not retry in lockstep.
pub fn jittered(world: &World, backoff: &mut Backoff) -> Duration {
    let pause = backoff.next_pause();
    pause / 2 + Duration::from_nanos(world.rng().below(pause.as_nanos() as u64))
}

/// Reports a failed attempt to reach the active controller. The log shows it if no attempt succeeds for some seconds.
pub fn log_unreachable(last_attempt: impl std::fmt::Display) {
    tracing::error!(
        event = "quorum.unreachable", ongoing = "", grace_ms = 4_000, %last_attempt,
        remedy = "start a majority of the controllers; check controller.quorum.voters and the network",
        "this broker cannot reach an active controller: its leaders, ISRs and topics cannot change"
    );
}

/// Logs a call that failed TLS, authentication or authorization. Returns true if `status` is such a failure.
pub fn log_if_refused(controller: &HostPort, status: &Status) -> bool {
    let Some(cause) = grpc::refusal(status) else { return false };
    tracing::error!(
        event = "controller.refused", recurring = %controller, cause,
        remedy = "check this broker's certificate, credentials and CLUSTER_ACTION for controller.listener.names",
        "this broker and the controller {controller} fail to authenticate or authorize each other"
    );
    true
}

/// Logs that the active controller is reachable again, if [`log_unreachable`] has reported otherwise.
pub fn log_reached(controller: &HostPort) {
    log::ended("quorum.unreachable", "", format_args!("this broker reaches the active controller {controller}"));
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refusal(named: &str) -> Status {
        let mut status = Status::failed_precondition("not active");
        status.metadata_mut().insert(LEADER_TRAILER, named.parse().expect("ASCII"));
        status
    }

    #[test]
    fn a_named_controller_is_called_at_its_configured_address() {
        let voters: Vec<Voter> = ["1@near:1", "2@near:2"].iter().map(|text| text.parse().expect("a voter")).collect();
        let addresses: Vec<HostPort> = voters.iter().map(|voter| voter.address.clone()).collect();
        let active = ActiveController::new(addresses.clone(), &voters, 0);
        let asked = active.candidate();
        assert_eq!(asked, addresses[0]);
        assert!(active.follow(&asked, &refusal("2@far:9")));
        assert_eq!(active.candidate(), addresses[1], "not the address in the trailer");
        assert!(active.follow(&addresses[1], &refusal("3@far:3")));
        assert_eq!(active.candidate().to_string(), "far:3", "one that the config does not name");
        assert!(!active.follow(&active.candidate(), &refusal("3@far:3")), "it names itself: wait");
        assert!(active.is_misdirected(&addresses[1], &refusal("2@far:9")));
        assert!(!active.is_misdirected(&addresses[0], &refusal("2@far:9")));
        let mut moved = refusal("2@far:9");
        moved.metadata_mut().insert(LEADER_MOVED_TRAILER, "true".parse().expect("ASCII"));
        assert!(active.follow(&addresses[0], &moved));
        assert_eq!(active.candidate().to_string(), "far:9", "the configured address is out of date");
    }

    #[test]
    fn added_addresses_are_tried_after_a_configured_one_has_failed() {
        let [lost, own, other] = ["lost:1", "own:2", "other:3"].map(|text| text.parse::<HostPort>().expect("valid"));
        let active = ActiveController::new(vec![lost.clone()], &[], 0);
        assert_eq!([active.candidate(), active.candidate()], [lost.clone(), lost.clone()]);
        active.add([own.clone(), lost.clone(), other.clone()]);
        assert_eq!([active.candidate(), active.candidate(), active.candidate()], [own, other, lost]);
    }

    #[test]
    fn former_addresses_are_tried_one_in_each_round() {
        let voters: Vec<Voter> = ["1@old:1", "2@old:2"].iter().map(|text| text.parse().expect("a voter")).collect();
        let active = ActiveController::new(voters.iter().map(|voter| voter.address.clone()).collect(), &voters, 0);
        let member = |id: i32, has_moved| ControllerRegistration {
            id: id.into(),
            host: "new".to_owned(),
            port: id as u16,
            has_moved,
        };
        active.set_members([member(2, true), member(3, false)].iter());
        let tried: Vec<String> = (0..6).map(|_| active.candidate().to_string()).collect();
        assert_eq!(tried, ["new:2", "new:3", "old:2", "new:2", "new:3", "old:1"]);
    }
}
