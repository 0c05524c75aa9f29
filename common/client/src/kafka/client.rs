//! [`BrokerClient`], the client for a cluster's brokers, and its retry policy.
//!
//! This file has the requests that any broker can serve, and `calls` has those for specific brokers. The first
//! bootstrap address is preferred: an Odradek broker waits for a bounded time to apply a change before it responds, so
//! that the next command sees that change if it reaches the same broker.

use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use odradek_common::BrokerId;
use odradek_common::config::HostPort;
use odradek_common::time::Instant;
use odradek_node::World;
use odradek_wire::metadata_request::MetadataRequestTopic;
use odradek_wire::metadata_response::MetadataResponseBroker;
use odradek_wire::{
    ApiKey, ApiVersionsRequest, CreateTopicsRequest, DescribeClusterRequest, MetadataRequest, MetadataResponse,
    Request, Str, own,
};
use parking_lot::Mutex;

use super::calls::PeerState;
use super::late_copies::LateCopies;
use super::opener::BrokerOpener;
use super::relaying::KnownCluster;
use super::{AttemptFailure, BrokerConnection};
use crate::error::{ClientError, Denial};
use crate::retries::Retries;
use crate::target::joined;

/// The delay between connection attempts to successive addresses, which gives earlier addresses a head start.
const HEAD_START: Duration = Duration::from_millis(150);
/// The longest time for which [`BrokerClient::call_any_once`] waits for a response, not counting the time to connect.
const ATTEMPT_MAX: Duration = Duration::from_secs(5);
/// The timeout of [`BrokerClient::await_metadata`]. It is short because the change has already been made, so an
/// unresponsive broker only delays the command.
const PROPAGATION_MAX: Duration = Duration::from_secs(3);
const METADATA: (i16, i16) = (4, 12);
const METADATA_WITH_TAGS: (i16, i16) = (9, METADATA.1);

/// The APIs with which this client changes the cluster, and which a broker forwards to the active controller.
pub(super) const CHANGES: [ApiKey; 15] = [
    ApiKey::CreateTopics,
    ApiKey::DeleteTopics,
    ApiKey::CreatePartitions,
    ApiKey::IncrementalAlterConfigs,
    ApiKey::ElectLeaders,
    ApiKey::AlterPartitionReassignments,
    ApiKey::UpdateFeatures,
    ApiKey::UnregisterBroker,
    ApiKey::CreateAcls,
    ApiKey::DeleteAcls,
    ApiKey::AlterUserScramCredentials,
    ApiKey::AlterClientQuotas,
    ApiKey::CreateDelegationToken,
    ApiKey::RenewDelegationToken,
    ApiKey::ExpireDelegationToken,
];

pub struct BrokerClient {
    pub world: World,
    pub timeout: Duration,
    bootstrap: Vec<HostPort>,
    /// The addresses of the live brokers by ID, from the last [`Self::refresh`] unless the caller has set them. While
    /// it is empty, only the bootstrap addresses are used.
    pub addresses: HashMap<i32, HostPort>,
    pub cluster_id: Option<String>,
    /// The connection for requests that any broker can serve. The ID of its broker is unknown.
    any: Option<(HostPort, BrokerConnection)>,
    pub(super) peers: Mutex<BTreeMap<BrokerId, PeerState>>,
    pub(super) late_copies: LateCopies,
    pub(crate) opener: BrokerOpener,
    /// The deadline after which [`Self::call_peer`] no longer waits for a broker that has already failed.
    pub(crate) retry_deadline: Option<Instant>,
    /// True if an attempt of the last [`Self::call`] may have taken effect although its response was lost.
    pub in_doubt: bool,
    pub known: KnownCluster,
}

impl BrokerClient {
    /// Creates a client, which does not connect until its first call.
    pub fn new(world: &World, bootstrap: Vec<HostPort>, timeout: Duration) -> Self {
        Self {
            world: world.clone(),
            timeout,
            bootstrap,
            addresses: HashMap::new(),
            cluster_id: None,
            any: None,
            peers: Mutex::default(),
            late_copies: LateCopies::default(),
            opener: BrokerOpener::default(),
            retry_deadline: None,
            in_doubt: false,
            known: KnownCluster::default(),
        }
    }

    /// Returns another client for the same cluster, with its own connections.
    pub fn sibling(&self) -> Self {
        Self {
            addresses: self.addresses.clone(),
            opener: self.opener.clone(),
            ..Self::new(&self.world, self.bootstrap.clone(), self.timeout)
        }
    }

    /// Returns the retry budget for an operation that starts now.
    pub fn retries(&self) -> Retries {
        Retries::new(&self.world, self.timeout)
    }

    /// Backs off before the next attempt, or returns the operation's error if the failure is final or the time is up.
    /// `subject` names the topic or group in that error.
    pub async fn pause_or_fail(
        &self,
        retries: &Retries,
        subject: &str,
        failure: AttemptFailure,
    ) -> Result<(), ClientError> {
        if failure.is_final() || retries.is_over() {
            return Err(self.error_for(subject, failure));
        }
        retries.pause().await;
        Ok(())
    }

    /// Converts the failure of an operation's last attempt into the operation's error.
    pub fn error_for(&self, subject: &str, failure: AttemptFailure) -> ClientError {
        match failure {
            AttemptFailure::Refused(code) => ClientError::kafka(code, subject, None),
            AttemptFailure::Final(error) => error,
            AttemptFailure::NoResponse(reason) => ClientError::unreachable(format!(
                "no broker at {} could answer within {} s ({reason}); is the cluster up (`deploy/cluster status`), and are these \
                 its brokers (--bootstrap)?",
                joined(&self.bootstrap),
                self.timeout.as_secs_f64()
            )),
        }
    }

    /// Returns the timeout to put in a request. It is shorter than the client's own, so that the broker's error arrives
    /// before the client gives up.
    pub fn timeout_ms(&self) -> i32 {
        (self.timeout.as_millis() * 9 / 10).max(1) as i32
    }

    /// Sends a request to any broker, retrying until one responds, a failure is final or the timeout expires.
    pub async fn call<R: Request>(&mut self, versions: (i16, i16), request: &R) -> Result<R::Response, ClientError> {
        self.in_doubt = false;
        let world = self.world.clone();
        let retries = self.retries();
        let mut failure = AttemptFailure::NoResponse("no response".to_owned());
        while !failure.is_final() && !retries.is_over() {
            match world.timeout(retries.left(), self.attempt(self.timeout, versions, request)).await {
                Ok(Ok(response)) => return Ok(response),
                Ok(Err(last)) => failure = last,
                // Keep the previous failure, which is more informative than this timeout.
                Err(_) => break,
            }
            if !failure.is_final() {
                retries.pause().await;
            }
        }

        let is_forwarded = CHANGES.contains(&R::API_KEY) || R::API_KEY == ApiKey::ListPartitionReassignments;
        if !failure.is_final() && self.in_doubt && is_forwarded {
            return Err(no_decision(&joined(&self.bootstrap), is_change(request)));
        }
        Err(self.error_for("cluster", failure))
    }

    /// Sends a request that is safe to repeat to any broker, for a caller with its own retry loop. It retries only
    /// once, and only if an existing connection has failed.
    pub async fn call_any_once<R: Request>(
        &mut self,
        versions: (i16, i16),
        request: &R,
    ) -> Result<R::Response, AttemptFailure> {
        let within = self.timeout.min(ATTEMPT_MAX);
        if self.any.is_some()
            && let Ok(response) = self.attempt(within, versions, request).await
        {
            return Ok(response);
        }
        self.attempt(within, versions, request).await
    }

    async fn attempt<R: Request>(
        &mut self,
        within: Duration,
        (min, max): (i16, i16),
        request: &R,
    ) -> Result<R::Response, AttemptFailure> {
        self.late_copies.await_expiry(&self.world, R::API_KEY).await;
        let (address, mut connection) = match self.any.take() {
            Some(open) => open,
            None => self.connect_any().await?,
        };
        let failed = |error| AttemptFailure::at(&address, error);

        let announcing = self.late_copies.announce(&self.world, &mut connection, R::API_KEY);
        let announced = self.world.timeout(within, announcing).await.map_err(std::io::Error::from);
        let pending = announced.flatten().map_err(failed)?;

        // Set `in_doubt` before sending, because a timeout may cancel this future.
        let was_in_doubt = std::mem::replace(&mut self.in_doubt, true);
        let response = connection.call(&self.world, within, min, max, request).await.map_err(failed)?;
        pending.on_response();
        self.in_doubt = was_in_doubt;
        self.any = Some((address, connection));
        Ok(response)
    }

    async fn connect_any(&self) -> Result<(HostPort, BrokerConnection), AttemptFailure> {
        let others = self.addresses.values().filter(|address| !self.bootstrap.contains(address));
        let candidates: Vec<HostPort> = self.bootstrap.iter().chain(others).cloned().collect();
        let attempts = (0..).zip(candidates).map(|(position, address)| {
            Box::pin(async move {
                if position > 0 {
                    self.world.sleep(HEAD_START * position).await;
                }
                match BrokerConnection::open(&self.world, &address).await {
                    Ok(connection) if connection.serves(ApiKey::Metadata) => Ok((address, connection)),
                    Ok(_) => Err(AttemptFailure::NoResponse(format!("{address} is a controller's port"))),
                    Err(error) => Err(AttemptFailure::at(&address, error)),
                }
            })
        });

        let mut attempts: FuturesUnordered<_> = attempts.collect();
        let mut failure = AttemptFailure::NoResponse("no address".to_owned());
        while let Some(attempt) = attempts.next().await {
            let Err(last) = attempt else { return attempt };
            // Stop at a failed authentication, because all brokers have the same users. Continue after a TLS failure,
            // because each has its own certificate.
            if matches!(&last, AttemptFailure::Final(error) if error.denial() == Some(Denial::Login)) {
                return Err(last);
            }
            if !failure.is_final() {
                failure = last;
            }
        }
        Err(failure)
    }

    pub async fn serves(&mut self, key: ApiKey, version: i16) -> Result<bool, ClientError> {
        if self.any.is_none() {
            self.call((0, 0), &ApiVersionsRequest::default()).await?;
        }
        Ok(self.any.as_ref().is_some_and(|(_, connection)| connection.version(key, version, version).is_ok()))
    }

    /// Returns an ApiVersions request with this program's name and version.
    pub fn introduction() -> ApiVersionsRequest {
        ApiVersionsRequest {
            client_software_name: crate::admin::tool().into(),
            client_software_version: env!("CARGO_PKG_VERSION").into(),
            ..Default::default()
        }
    }

    /// Fetches the metadata of the brokers and of `topics`, or of all topics if it is `None`. Never auto-creates a
    /// topic.
    pub async fn metadata(&mut self, topics: Option<&[&str]>) -> Result<MetadataResponse, ClientError> {
        self.call(METADATA, &metadata_request(topics, false)).await
    }

    /// Like [`Self::metadata`], but [`super::image::has_default_factor`] can be used on the topics of the response.
    pub async fn metadata_with_factors(&mut self, topics: Option<&[&str]>) -> Result<MetadataResponse, ClientError> {
        if !self.serves(ApiKey::Metadata, METADATA_WITH_TAGS.0).await? {
            return self.metadata(topics).await;
        }
        let mut request = metadata_request(topics, false);
        request.unknown_tagged_fields.push(own::numbers_field(own::DEFAULT_FACTOR, []));
        self.call(METADATA_WITH_TAGS, &request).await
    }

    /// Returns the caller's authorized operations on the cluster, as a bit set indexed by operation code.
    pub async fn cluster_operations(&mut self) -> Result<i32, ClientError> {
        let request = DescribeClusterRequest { include_cluster_authorized_operations: true, ..Default::default() };
        Ok(self.call((0, 0), &request).await?.cluster_authorized_operations)
    }

    /// Updates the brokers' addresses and the cluster ID. It retries only as [`Self::call_any_once`] does.
    pub async fn refresh(&mut self) -> Result<(), AttemptFailure> {
        self.refresh_with(Some(&[]), false).await.map(drop)
    }

    /// Like [`Self::refresh`], but also returns the metadata of `topics`, or of all topics if it is `None`. `create`
    /// lets the cluster auto-create them.
    pub async fn refresh_with(
        &mut self,
        topics: Option<&[&str]>,
        create: bool,
    ) -> Result<MetadataResponse, AttemptFailure> {
        let response = self.call_any_once(METADATA, &metadata_request(topics, create)).await?;
        self.addresses = response.brokers.iter().filter_map(address_of).collect();
        self.cluster_id = response.cluster_id.as_ref().map(Str::to_string);
        Ok(response)
    }

    /// Returns the IDs of the live brokers, in ascending order.
    pub fn broker_ids(&self) -> Vec<i32> {
        let mut ids: Vec<i32> = self.addresses.keys().copied().collect();
        ids.sort_unstable();
        ids
    }

    /// Opens a connection to each broker that responds.
    pub async fn connect_all(&mut self) {
        if self.refresh().await.is_ok() {
            self.call_all(PROPAGATION_MAX, (0, 0), &ApiVersionsRequest::default()).await;
        }
    }

    /// Waits up to `PROPAGATION_MAX` for each connected broker to apply the latest metadata changes, such as to users,
    /// ACLs or tokens, so that the next client in a script sees them.
    pub async fn await_metadata(&mut self) {
        // Odradek's brokers wait to catch up with the controller's metadata before they respond to a forwarded request.
        // This request changes nothing. It needs no permission, except that a broker without any ACLs rejects it at
        // once if the caller may not create topics.
        let timeout_ms = PROPAGATION_MAX.as_millis() as i32;
        let nothing = CreateTopicsRequest { timeout_ms, validate_only: true, ..Default::default() };
        let connected = self.broker_ids().into_iter().filter(|id| self.is_connected(*id));
        let requests: Vec<_> = connected.map(|id| (id, nothing.clone())).collect();
        self.call_each(PROPAGATION_MAX, (2, 7), requests).await;
    }
}

pub fn address_of(broker: &MetadataResponseBroker) -> Option<(i32, HostPort)> {
    Some((broker.node_id, HostPort { host: broker.host.to_string(), port: u16::try_from(broker.port).ok()? }))
}

pub(super) fn metadata_request(topics: Option<&[&str]>, allow_auto_topic_creation: bool) -> MetadataRequest {
    let named = |name: &&str| MetadataRequestTopic { name: Some(Str::from(*name)), ..Default::default() };
    let topics = topics.map(|topics| topics.iter().map(named).collect());
    MetadataRequest { topics, allow_auto_topic_creation, ..Default::default() }
}

/// Returns true if the request changes the cluster, which a dry run does not.
pub(super) fn is_change<R: Request>(request: &R) -> bool {
    CHANGES.contains(&R::API_KEY) && !request.is_dry_run()
}

pub(crate) fn no_decision(subject: &str, is_change: bool) -> ClientError {
    let doubt = if is_change { ", and a change may still take effect" } else { "" };
    ClientError::unreachable(format!(
        "{subject}: the broker got no response from a controller in time{doubt}; `odradek quorum status` shows the \
         controllers"
    ))
}
