//! Reads the state of all nodes and partitions (a "survey") for a rolling restart.
//!
//! A node that has just started may serve stale metadata. Broker registrations therefore come from the active
//! controller, and partition states from a broker are only accepted if they agree with that controller's counts for
//! each topic.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::future::join_all;
use odradek_client::admin::{self, Admin};
use odradek_client::error::ClientError;
use odradek_common::ErrorCode;
use odradek_common::config::HostPort;
use odradek_metadata::is_under_replicated;
use odradek_node::{World, grpc};
use odradek_operations::cluster::facts::{MIN_ISR, MinIsr, min_isr_of};
use odradek_operations::cluster::{BrokerClient, brokers, configs};
use odradek_proto::admin::{
    BrokerDescription, ConfigResourceType, ListBrokersRequest, ListReassignmentsRequest, ListTopicsRequest,
    QuorumStatusRequest, QuorumStatusResponse, TopicListing,
};
use odradek_proto::call::AdminCall;
use tonic::transport::Channel;

use crate::args::cluster::RollRole;
use crate::commands::Context;

/// The timeout for one controller's quorum status.
const STATUS_MAX: Duration = Duration::from_secs(3);

/// A snapshot of the state of the cluster's controllers, brokers and partitions.
#[derive(Default)]
pub struct ClusterSurvey {
    /// The ID of the active controller. If it is `None`, only the field `controllers` is filled in.
    pub active: Option<i32>,
    pub controllers: BTreeMap<i32, SurveyedController>,
    pub brokers: BTreeMap<i32, BrokerDescription>,
    /// The brokers that have contacted the current active controller.
    pub heard: BTreeSet<i32>,
    /// Empty if the survey was limited to `SurveyDepth::Nodes`, or if no broker is serving.
    pub partitions: Vec<SurveyedPartition>,
}

pub struct SurveyedController {
    pub address: HostPort,
    pub is_voter: bool,
    pub responds: bool,
    /// True if this controller is, or follows, the active controller and has all committed metadata.
    pub is_current: bool,
}

#[derive(Clone, Default)]
pub struct SurveyedPartition {
    pub topic: String,
    pub index: i32,
    /// The leader's broker ID, or -1 if there is no leader.
    pub leader: i32,
    pub replicas: Vec<i32>,
    pub isr: Vec<i32>,
    pub adding: Vec<i32>,
    pub removing: Vec<i32>,
    /// The topic's `min.insync.replicas`. It is only read for `SurveyDepth::MinimumIsrs`, and is 0 otherwise.
    pub min_isr: usize,
}

impl SurveyedPartition {
    pub fn name(&self) -> String {
        format!("{}-{}", self.topic, self.index)
    }
}

/// A broker, controller or combined node that a rolling restart can restart.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RollNode {
    pub id: i32,
    pub role: RollRole,
}

impl std::fmt::Display for RollNode {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} {}", if self.role == RollRole::Combined { "node" } else { self.role.name() }, self.id)
    }
}

impl ClusterSurvey {
    pub fn nodes(&self) -> Vec<RollNode> {
        let ids: BTreeSet<i32> = self.controllers.keys().chain(self.brokers.keys()).copied().collect();
        let role = |id| match (self.controllers.contains_key(&id), self.brokers.contains_key(&id)) {
            (true, true) => RollRole::Combined,
            (true, false) => RollRole::Controller,
            (false, _) => RollRole::Broker,
        };
        ids.into_iter().map(|id| RollNode { id, role: role(id) }).collect()
    }

    pub fn is_serving(&self, broker: i32) -> bool {
        self.brokers.get(&broker).is_some_and(|broker| !broker.fenced && !broker.in_controlled_shutdown)
    }

    pub fn is_up(&self, node: RollNode) -> bool {
        self.controllers.get(&node.id).is_some_and(|controller| controller.responds) || self.is_serving(node.id)
    }

    /// Returns a broker's incarnation ID, which changes with every restart. Returns `None` for a controller, which has
    /// no such ID.
    pub fn incarnation(&self, id: i32) -> Option<String> {
        self.brokers.get(&id).map(|broker| broker.incarnation_id.clone())
    }

    /// Returns the address of a broker's first listener, or else the address of the controller with this ID.
    pub fn address(&self, id: i32) -> Option<HostPort> {
        let of_broker = || brokers::addresses(self.brokers.get(&id)?).into_iter().next();
        of_broker().or_else(|| Some(self.controllers.get(&id)?.address.clone()))
    }
}

/// How much of the cluster's state a survey reads. Each level includes the previous ones.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum SurveyDepth {
    Nodes,
    Partitions,
    MinimumIsrs,
}

pub struct ClusterSurveyor {
    world: World,
    timeout: Duration,
    pub admin: Admin,
    pub cluster_id: String,
    /// The members of the controller quorum by node ID, each with its address and whether it is a voter.
    members: BTreeMap<i32, (HostPort, bool)>,
    channels: BTreeMap<HostPort, Channel>,
    /// The bootstrap addresses and those of all brokers discovered since, so that some broker is reachable during any
    /// restart.
    broker_addresses: Vec<HostPort>,
    brokers: Option<BrokerClient>,
}

impl ClusterSurveyor {
    pub async fn new(context: &Context) -> Result<Self, ClientError> {
        let mut admin = context.controllers("cluster roll").await?;
        let status = admin.call("quorum", QuorumStatusRequest { local: false }).await?;
        let members = members(&status);
        // Connect to all controllers, because the user may have named only the one that is about to be restarted.
        let addresses = members.values().map(|(address, _)| address.clone()).collect();
        let mut admin = Admin::new(&context.world, addresses, context.options.timeout);
        admin.cluster_id = Some(status.cluster_id.clone());
        Ok(Self {
            world: context.world.clone(),
            timeout: context.options.timeout,
            admin,
            cluster_id: status.cluster_id,
            members,
            channels: BTreeMap::new(),
            broker_addresses: context.bootstrap().unwrap_or_default(),
            brokers: None,
        })
    }

    /// Reads the current state of the cluster. Errors other than authentication and authorization failures may be
    /// transient, so the caller should retry.
    pub async fn survey(&mut self, depth: SurveyDepth) -> Result<ClusterSurvey, ClientError> {
        let mut survey = self.quorum().await?;
        let Some(active) = survey.active.and_then(|id| self.members.get(&id)).map(|member| member.0.clone()) else {
            return Ok(survey);
        };
        let brokers = self.ask(&active, ListBrokersRequest::default(), self.timeout).await?.brokers;
        survey.brokers = brokers.into_iter().map(|broker| (broker.broker_id, broker)).collect();
        if depth >= SurveyDepth::Partitions && survey.brokers.keys().any(|id| survey.is_serving(*id)) {
            let mut brokers = self.brokers.take().unwrap_or_else(|| self.broker_client(&survey));
            survey.partitions = self.partitions(&active, &mut brokers).await?;
            if depth >= SurveyDepth::MinimumIsrs {
                add_minimum_isrs(&mut brokers, &mut survey.partitions).await?;
            }
            self.brokers = Some(brokers);
        }
        Ok(survey)
    }

    /// Reads the state of the quorum by querying every controller directly. The active controller's view is not enough,
    /// because it keeps showing a stopped follower's last known position.
    async fn quorum(&mut self) -> Result<ClusterSurvey, ClientError> {
        let mut statuses = self.statuses().await?;
        let leaders = statuses.iter().filter(|(id, status)| status.leader_id == **id);
        let newest = statuses.values().map(|status| status.leader_epoch).max();
        let leader = leaders.map(|(_, status)| status.clone()).find(|status| Some(status.leader_epoch) == newest);

        let is_current = |id: i32, own: &QuorumStatusResponse| {
            let end = own.controllers.iter().find(|one| one.controller_id == id).map_or(-1, |one| one.log_end_offset);
            leader.as_ref().is_some_and(|leader| {
                (own.leader_id, own.leader_epoch) == (leader.leader_id, leader.leader_epoch)
                    && end >= leader.high_watermark
            })
        };

        if let Some(leader) = &leader {
            self.members = members(leader);
            // A follower may have responded just before receiving an entry that the leader already counted as
            // committed, so query all once more.
            if statuses.iter().any(|(id, status)| !is_current(*id, status)) {
                statuses = self.statuses().await?;
            }
        }

        let controllers = self.members.iter().map(|(id, (address, is_voter))| {
            let status = statuses.get(id);
            let is_current = status.is_some_and(|status| is_current(*id, status));
            (
                *id,
                SurveyedController {
                    address: address.clone(),
                    is_voter: *is_voter,
                    responds: status.is_some(),
                    is_current,
                },
            )
        });
        let observers = leader.iter().flat_map(|leader| &leader.observers);
        Ok(ClusterSurvey {
            active: leader.as_ref().map(|leader| leader.leader_id),
            controllers: controllers.collect(),
            heard: observers.filter(|one| one.metadata_offset >= 0).map(|one| one.broker_id).collect(),
            ..Default::default()
        })
    }

    async fn statuses(&mut self) -> Result<BTreeMap<i32, QuorumStatusResponse>, ClientError> {
        for (address, _) in self.members.values() {
            let connect = || grpc::channel(&self.world, &address.host, address.port);
            self.channels.entry(address.clone()).or_insert_with(connect);
        }

        let this = &*self;
        let asked = this.members.iter().map(|(id, (address, _))| async move {
            (*id, this.ask(address, QuorumStatusRequest { local: true }, this.world.with_handshake(STATUS_MAX)).await)
        });
        let mut statuses = BTreeMap::new();
        let mut refusal = None;
        for (id, answer) in join_all(asked).await {
            match answer {
                Ok(status) if status.cluster_id == self.cluster_id => drop(statuses.insert(id, status)),
                Err(error) if error.denial().is_some() => refusal = Some(error),
                _ => {}
            }
        }

        // An authentication or authorization error only counts if no controller has responded, because one that has
        // just started may not know the user yet.
        match refusal {
            Some(refusal) if statuses.is_empty() => Err(refusal),
            _ => Ok(statuses),
        }
    }

    /// Sends a request to the controller at `at`, without retries.
    async fn ask<R: AdminCall>(&self, at: &HostPort, request: R, limit: Duration) -> Result<R::Response, ClientError> {
        let channel = self.channels.get(at).cloned().unwrap_or_else(|| grpc::channel(&self.world, &at.host, at.port));
        let answer = self.world.timeout(limit, self.admin.attempt(channel, &request, limit)).await;
        let answer = answer.map_err(|elapsed| ClientError::unreachable(format!("{at}: {elapsed}")))?;
        answer.map_err(|status| {
            admin::refused_connection(at, &status).unwrap_or_else(|| admin::error_of("cluster", &status))
        })
    }

    /// Creates a broker client. The addresses are rotated each time, in case the previous client's broker had stale
    /// metadata.
    fn broker_client(&mut self, survey: &ClusterSurvey) -> BrokerClient {
        if self.broker_addresses.is_empty() {
            let protocol = brokers::dialed_protocol(&self.world);
            let addresses = survey.brokers.values().flat_map(|broker| brokers::addresses_for(broker, protocol));
            self.broker_addresses = addresses.collect();
        }
        let count = self.broker_addresses.len();
        self.broker_addresses.rotate_left(count.min(1));
        BrokerClient::new(&self.world, self.broker_addresses.clone(), self.timeout)
    }

    async fn partitions(
        &mut self,
        active: &HostPort,
        brokers: &mut BrokerClient,
    ) -> Result<Vec<SurveyedPartition>, ClientError> {
        let metadata = brokers.metadata(None).await?;
        if metadata.cluster_id.as_deref() != Some(&self.cluster_id) {
            return Err(ClientError::failed("a broker's address leads to another cluster"));
        }

        for broker in &metadata.brokers {
            let address = HostPort { host: broker.host.to_string(), port: broker.port as u16 };
            if !self.broker_addresses.contains(&address) {
                self.broker_addresses.push(address);
            }
        }

        let request = ListTopicsRequest { include_internal: true, ..Default::default() };
        let listed = self.ask(active, request, self.timeout).await?.topics;
        let moves = self.ask(active, ListReassignmentsRequest::default(), self.timeout).await?.reassignments;
        let mut moves: BTreeMap<_, _> =
            moves.into_iter().map(|one| ((one.topic, one.partition), (one.adding, one.removing))).collect();

        let mut partitions = Vec::new();
        for topic in metadata.topics {
            let name = topic.name.map(String::from).unwrap_or_default();
            partitions.extend(topic.partitions.into_iter().map(|one| {
                let (adding, removing) = moves.remove(&(name.clone(), one.partition_index)).unwrap_or_default();
                SurveyedPartition {
                    topic: name.clone(),
                    index: one.partition_index,
                    leader: one.leader_id,
                    replicas: one.replica_nodes,
                    isr: one.isr_nodes,
                    adding,
                    removing,
                    min_isr: 0,
                }
            }));
        }

        partitions.sort_by(|a, b| (&a.topic, a.index).cmp(&(&b.topic, b.index)));
        if let Some(topic) = disputed_topic(&partitions, &listed) {
            return Err(ClientError::failed(format!("a broker and the active controller disagree on topic {topic}")));
        }
        Ok(partitions)
    }
}

fn members(status: &QuorumStatusResponse) -> BTreeMap<i32, (HostPort, bool)> {
    let members = status.controllers.iter();
    members
        .map(|one| (one.controller_id, (HostPort { host: one.host.clone(), port: one.port as u16 }, one.voter)))
        .collect()
}

/// Returns a topic on whose number of partitions or of under-replicated partitions a broker's metadata and the active
/// controller disagree, if any.
fn disputed_topic<'a>(partitions: &[SurveyedPartition], listed: &'a [TopicListing]) -> Option<&'a str> {
    let by_topic = partitions.chunk_by(|a, b| a.topic == b.topic).map(|all| (all[0].topic.as_str(), all));
    let by_topic: BTreeMap<_, _> = by_topic.collect();
    let differs = |topic: &&TopicListing| {
        let all = by_topic.get(&*topic.name).copied().unwrap_or_default();
        let short = all.iter().filter(|one| is_under_replicated(one.isr.len(), &one.replicas, &one.adding)).count();
        all.len() as i32 != topic.partitions || short as i32 != topic.under_replicated
    };
    listed.iter().find(differs).map(|topic| topic.name.as_str())
}

async fn add_minimum_isrs(brokers: &mut BrokerClient, partitions: &mut [SurveyedPartition]) -> Result<(), ClientError> {
    // Topic listings silently omit the topics that the caller may not describe. Describing a random name tests for the
    // permission on all topics.
    let unknown = brokers.world.random_uuid().to_string();
    let hidden = ErrorCode::TopicAuthorizationFailed;
    if brokers.metadata(Some(&[&unknown])).await?.topics.iter().any(|topic| topic.error_code == hidden.code()) {
        return Err(ClientError::refused(hidden, format!("the preflight must see all topics ({})", hidden.name())));
    }

    let mut topics: Vec<_> = partitions.iter().map(|one| (ConfigResourceType::Topic, one.topic.clone())).collect();
    topics.dedup();
    let mut minimums = BTreeMap::new();
    for result in configs::describe(brokers, &topics, &[MIN_ISR]).await? {
        let Some(minimum) = min_isr_of(&result) else {
            let code = ErrorCode::from_code(result.error_code);
            let message = format!("{MIN_ISR} of {} is unknown ({})", result.resource_name, code.name());
            let error = ClientError::refused(code, message);
            // The topic may just have been deleted. The error is then retriable, and the next survey no longer includes
            // the topic.
            return Err(if error.lacks_permission() { error } else { ClientError::failed(error.message) });
        };
        minimums.insert(String::from(result.resource_name), minimum);
    }

    for partition in partitions {
        partition.min_isr = match minimums.get(&partition.topic) {
            Some(MinIsr::Set(minimum)) => usize::from(*minimum),
            Some(MinIsr::Unset) => MinIsr::Unset.of(partition.replicas.len().saturating_sub(partition.removing.len())),
            None => usize::MAX,
        };
    }
    Ok(())
}
