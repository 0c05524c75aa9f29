//! Calls the other controllers on behalf of the admin API, and records when each last responded.
//!
//! Raft's followers exchange no heartbeats, and a new leader knows nothing of a controller that died before its term.
//! Each controller therefore calls the others at intervals. These calls also show the leader that it can be reached, and
//! reveal wrong addresses in `controller.quorum.voters`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use futures::future::join_all;
use odradek_common::config::HostPort;
use odradek_common::security::{NodeKind, NodeName};
use odradek_common::time::Now;
use odradek_node::grpc::Addressee;
use odradek_node::problems::ProblemKind;
use odradek_node::{World, report_problem};
use odradek_proto::admin::{NodeCondition, QuorumStatusRequest, QuorumStatusResponse};
use odradek_proto::broker::ForwardRequest;
use odradek_proto::broker::broker_service_client::BrokerServiceClient;
use odradek_proto::call;
use odradek_wire::{ApiKey, Encoder, ListPartitionReassignmentsRequest, Message};
use parking_lot::Mutex;
use tonic::transport::Channel;
use tonic::{Request, Status};

use crate::conditions::ReportedClaims;
use crate::decider::NotActive;
use crate::raft::roster::QuorumRoster;
use crate::raft::types::NodeId;
use crate::raft::view::MetadataView;

/// How often the other controllers are polled while all of them respond, and (`RETRY_INTERVAL`) while one does not.
const CONTACT_INTERVAL: Duration = Duration::from_secs(4);
const RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// The timeout of a call to another controller. It allows for one long-distance round trip, as the connections stay
/// open.
const TIMEOUT: Duration = Duration::from_millis(500);
/// A controller that is starting may take this long to answer, and to join its quorum.
const START_GRACE_MS: u64 = 5_000;

#[derive(Clone)]
struct PeerController {
    address: HostPort,
    channel: Channel,
    /// When the controller last responded at this address, in milliseconds since the Unix epoch, or -1 if it has not.
    last_heard_ms: Arc<AtomicI64>,
}

/// Connections to the other controllers, with the time at which each last responded.
pub struct PeerControllers {
    world: World,
    cluster_id: Arc<str>,
    roster: Arc<QuorumRoster>,
    view: Arc<MetadataView>,
    by_id: Mutex<BTreeMap<i32, PeerController>>,
    started: Now,
}

impl PeerControllers {
    pub fn new(world: &World, cluster_id: Arc<str>, roster: Arc<QuorumRoster>, view: Arc<MetadataView>) -> Self {
        Self { world: world.clone(), cluster_id, roster, view, by_id: Mutex::default(), started: world.now() }
    }

    /// Returns the other members of the quorum. Opens a new channel for each that has joined or changed its address.
    fn current(&self) -> BTreeMap<i32, PeerController> {
        let others = self.roster.others().into_iter().filter_map(|(id, address)| Some((id.try_into().ok()?, address)));
        let mut by_id = self.by_id.lock();
        let peers = others.map(|(id, address)| match by_id.get(&id).filter(|peer| peer.address == address) {
            Some(peer) => (id, peer.clone()),
            None => {
                let channel = self.channel(u64::try_from(id).ok(), &address);
                (id, PeerController { address, channel, last_heard_ms: Arc::new(AtomicI64::new(-1)) })
            }
        });
        let peers = BTreeMap::from_iter(peers);
        for id in by_id.keys().filter(|id| !peers.contains_key(id)) {
            self.world.problems.end(ProblemKind::QuorumWrongAddress, id, "the controller has left the quorum");
        }
        *by_id = peers;
        by_id.clone()
    }

    fn channel(&self, controller: Option<NodeId>, address: &HostPort) -> Channel {
        Addressee { cluster_id: &self.cluster_id, controller }.channel(&self.world, &address.host, address.port)
    }

    /// Polls the other controllers at intervals. Never returns.
    pub async fn keep_contact(&self) {
        loop {
            let outsiders = self.roster.outsiders();
            let asking = Vec::from_iter(outsiders.iter().map(|(id, address)| self.ask_outsider(*id, address)));
            let (views, _) = futures::join!(self.views(), join_all(asking));
            let have_answered = views.values().all(Result::is_ok);
            self.world.sleep_aligned(if have_answered { CONTACT_INTERVAL } else { RETRY_INTERVAL }).await;
        }
    }

    /// Passes on the problems of a controller that runs but has not found the quorum, and so has nobody to tell.
    async fn ask_outsider(&self, id: NodeId, address: &HostPort) {
        // Another controller may have taken over the address of a former member, which is no fault.
        if let Ok(view) = self.ask(self.channel(None, address)).await
            && view.controllers.is_empty()
            && let Ok(id) = i32::try_from(id)
        {
            self.note_conditions(id, &view);
        }
    }

    /// Explains why this controller has no quorum yet, or returns `None` if it has one.
    pub fn reason_not_joined(&self) -> Option<String> {
        if self.roster.has_joined() {
            return None;
        }
        let silent = self.current().into_iter().filter(|(_, peer)| peer.last_heard_ms.load(Ordering::Relaxed) < 0);
        let silent = Vec::from_iter(silent.map(|(id, peer)| format!("{id}@{}", peer.address)));
        Some(if silent.is_empty() {
            "this controller has not joined a quorum yet; its log tells what it waits for".to_owned()
        } else {
            let silent = silent.join(",");
            format!(
                "this controller has not joined a quorum yet, and has no answer from {silent} in its controller.quorum.voters"
            )
        })
    }

    pub fn not_joined_condition(&self, own_id: NodeId) -> Option<NodeCondition> {
        if self.world.instant() < self.started.instant + Duration::from_millis(START_GRACE_MS) {
            return None;
        }
        Some(NodeCondition {
            message: self.reason_not_joined()?,
            node: NodeName { kind: NodeKind::Controller, id: own_id.try_into().ok()? }.to_string(),
            event: ProblemKind::QuorumNotJoined.event().to_owned(),
            subject: String::new(),
            remedy: "correct the other controllers' addresses in its file and restart it, or start them".to_owned(),
            since_ms: self.started.wall.0,
        })
    }

    pub fn last_heard_ms(&self, id: i32) -> i64 {
        self.current().get(&id).map_or(-1, |peer| peer.last_heard_ms.load(Ordering::Relaxed))
    }

    /// Returns the quorum status as each other controller sees it, or the call's error. That is DEADLINE_EXCEEDED for
    /// one that does not respond in time.
    pub async fn views(&self) -> BTreeMap<i32, Result<QuorumStatusResponse, Status>> {
        let peers = self.current();
        let asking: Vec<_> = peers.iter().map(|(id, peer)| self.view_of(*id, peer)).collect();
        let views = join_all(asking).await;
        peers.keys().copied().zip(views).collect()
    }

    async fn view_of(&self, id: i32, peer: &PeerController) -> Result<QuorumStatusResponse, Status> {
        let view = match self.ask(peer.channel.clone()).await {
            Ok(view) => {
                if peer.last_heard_ms.swap(self.world.timestamp().0, Ordering::Relaxed) < 0 {
                    self.roster.set_misaddressed(id.unsigned_abs().into(), false);
                    self.world.problems.end(ProblemKind::QuorumWrongAddress, id, "the controller answers there");
                }
                view
            }
            Err(failure) => self.ask_at_registered_address(id, peer).await.ok_or(failure)?,
        };

        self.note_conditions(id, &view);
        let node = NodeName { kind: NodeKind::Controller, id };
        let claims = &self.view.activity().groups_claims;
        claims.report(node, view.groups_claims.clone(), self.world.instant(), self.world.timestamp());
        Ok(view)
    }

    /// Asks a controller that has never answered at the address in this one's file. An answer at its registered address
    /// proves that the file is wrong.
    async fn ask_at_registered_address(&self, id: i32, peer: &PeerController) -> Option<QuorumStatusResponse> {
        if peer.last_heard_ms.load(Ordering::Relaxed) >= 0 {
            return None;
        }
        let member = NodeId::try_from(id).ok()?;
        let registered = self.roster.overridden_address(member)?;
        let view = self.ask(self.channel(Some(member), &registered)).await.ok()?;

        self.roster.set_misaddressed(member, true);
        report_problem!(
            self.world,
            WARN,
            ProblemKind::QuorumWrongAddress,
            ongoing = id,
            grace_ms = START_GRACE_MS,
            remedy = "correct that address in its file, and restart it",
            "its controller.quorum.voters has {id}@{}, but controller {id} answers only at {registered}",
            peer.address
        );
        Some(view)
    }

    async fn ask(&self, channel: Channel) -> Result<QuorumStatusResponse, Status> {
        let asked = call::send(channel, Request::new(QuorumStatusRequest { local: true }));
        self.world.timeout(TIMEOUT, asked).await.map_err(|elapsed| Status::deadline_exceeded(elapsed.to_string()))?
    }

    fn note_conditions(&self, id: i32, view: &QuorumStatusResponse) {
        let node = NodeName { kind: NodeKind::Controller, id };
        let own = view.node_conditions.iter().filter(|condition| condition.node == node.to_string());
        let own = own.filter(|condition| !ReportedClaims::is_source_of(condition));
        self.view.activity().node_conditions.report(node, own.cloned(), self.world.instant());
    }

    /// Returns the metadata offset of the leader that `refusal` names, or `None` if it is unreachable or not active.
    /// The response to a forwarded request carries the offset, so the cheapest such request is sent.
    pub async fn offset_of_leader(&self, refusal: &NotActive) -> Option<i64> {
        let leader = self.current().remove(&i32::try_from(refusal.leader.as_ref()?.0).ok()?)?;
        let mut body = Encoder::new();
        ListPartitionReassignmentsRequest { topics: Some(Vec::new()), ..Default::default() }
            .encode(&mut body, 0)
            .ok()?;
        let api_key = ApiKey::ListPartitionReassignments.code().into();
        let request = ForwardRequest { api_key, body: body.into_bytes()?, ..Default::default() };
        let response = BrokerServiceClient::new(leader.channel.clone()).forward(request).await;
        Some(response.ok()?.into_inner().metadata_offset)
    }
}
