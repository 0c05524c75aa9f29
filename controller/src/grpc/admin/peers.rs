//! Calls the other controllers on behalf of the admin API, and records when each last responded.
//!
//! Raft's followers exchange no heartbeats, and a new leader knows nothing of a controller that died before its term.
//! Each controller therefore calls the others at intervals. These calls also show the leader that it can be reached.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use futures::future::join_all;
use odradek_common::config::HostPort;
use odradek_common::security::{NodeKind, NodeName};
use odradek_node::World;
use odradek_node::grpc::Addressee;
use odradek_proto::admin::{QuorumStatusRequest, QuorumStatusResponse};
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
use crate::raft::view::MetadataView;

/// How often the other controllers are polled while all of them respond, and (`RETRY_INTERVAL`) while one does not.
const CONTACT_INTERVAL: Duration = Duration::from_secs(4);
const RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// The timeout of a call to another controller. It allows for one long-distance round trip, as the connections stay
/// open.
const TIMEOUT: Duration = Duration::from_millis(500);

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
}

impl PeerControllers {
    pub fn new(world: &World, cluster_id: Arc<str>, roster: Arc<QuorumRoster>, view: Arc<MetadataView>) -> Self {
        Self { world: world.clone(), cluster_id, roster, view, by_id: Mutex::default() }
    }

    /// Returns the other members of the quorum. Opens a new channel for each that has joined or changed its address.
    fn current(&self) -> BTreeMap<i32, PeerController> {
        let others = self.roster.others().into_iter().filter_map(|(id, address)| Some((id.try_into().ok()?, address)));
        let mut by_id = self.by_id.lock();
        let peers = others.map(|(id, address)| match by_id.get(&id).filter(|peer| peer.address == address) {
            Some(peer) => (id, peer.clone()),
            None => {
                let addressee = Addressee { cluster_id: &self.cluster_id, controller: u64::try_from(id).ok() };
                let channel = addressee.channel(&self.world, &address.host, address.port);
                (id, PeerController { address, channel, last_heard_ms: Arc::new(AtomicI64::new(-1)) })
            }
        });
        *by_id = peers.collect();
        by_id.clone()
    }

    /// Polls the other controllers at intervals. Never returns.
    pub async fn keep_contact(&self) {
        loop {
            let have_answered = self.views().await.values().all(Result::is_ok);
            self.world.sleep_aligned(if have_answered { CONTACT_INTERVAL } else { RETRY_INTERVAL }).await;
        }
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
        let asked = call::send(peer.channel.clone(), Request::new(QuorumStatusRequest { local: true }));
        let view = self
            .world
            .timeout(TIMEOUT, asked)
            .await
            .map_err(|elapsed| Status::deadline_exceeded(elapsed.to_string()))??;

        peer.last_heard_ms.store(self.world.timestamp().0, Ordering::Relaxed);
        let node = NodeName { kind: NodeKind::Controller, id };
        let own = view.node_conditions.iter().filter(|condition| condition.node == node.to_string());
        let own = own.filter(|condition| !ReportedClaims::is_source_of(condition));
        let activity = self.view.activity();
        activity.node_conditions.report(node, own.cloned(), self.world.instant());
        activity.groups_claims.report(node, view.groups_claims.clone(), self.world.instant(), self.world.timestamp());
        Ok(view)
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
