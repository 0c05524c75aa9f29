//! How the rest of the controller reaches the decider.

use std::any::Any;
use std::fmt;
use std::time::Duration;

use odradek_common::config::HostPort;
use odradek_common::time::Instant;
use odradek_common::{BrokerId, ControllerId};
use odradek_controller_core::{Context, Decider, Decision, Event, StreamId};
use odradek_metadata::proto::{Author, CallOutcome, ForwardedOutcome, Record};
use odradek_node::World;
use odradek_proto::call::{LEADER_MOVED_TRAILER, LEADER_TRAILER};
use openraft::async_runtime::WatchReceiver;
use tokio::sync::{mpsc, oneshot};
use tonic::Status;
use tonic::metadata::MetadataValue;

use super::membership::MembershipRequest;
use super::{DeciderOptions, HandoverRoutes};
use crate::raft::RaftNode;
use crate::raft::types::NodeId;

/// A heartbeat that waits longer counts as timed out. Its broker leaves a controller after 3 s without any response.
const HEARTBEAT_WAIT_MAX: Duration = Duration::from_secs(2);
const REPORTS_INTERVAL: Duration = Duration::from_millis(50);

/// This controller is not the active one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NotActive {
    /// The active controller, if it is known here.
    pub leader: Option<(NodeId, HostPort)>,
    /// That controller has left an earlier address.
    pub has_moved: bool,
    /// The leadership ended after the request was proposed, so the request may take effect.
    pub in_doubt: bool,
}

impl NotActive {
    pub fn of(node: &RaftNode) -> Self {
        let leader =
            node.raft.server_metrics().borrow_watched().current_leader.filter(|leader| *leader != node.seat.id);
        let has_moved = leader.and_then(|id| node.roster.member(id)).is_some_and(|member| member.has_moved);
        Self { leader: leader.and_then(|id| Some((id, node.roster.address_of(id)?))), has_moved, in_doubt: false }
    }
}

impl fmt::Display for NotActive {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.leader {
            Some((id, peer)) => write!(f, "this is not the active controller; that is {id}@{peer}"),
            None => write!(f, "this is not the active controller, and none is known here at the moment"),
        }
    }
}

impl std::error::Error for NotActive {}

impl From<NotActive> for Status {
    fn from(error: NotActive) -> Self {
        let mut status = Status::failed_precondition(error.to_string());
        if let Some((id, peer)) = error.leader
            && let Ok(leader) = MetadataValue::try_from(format!("{id}@{peer}"))
        {
            status.metadata_mut().insert(LEADER_TRAILER, leader);
            if error.has_moved {
                status.metadata_mut().insert(LEADER_MOVED_TRAILER, MetadataValue::from_static("true"));
            }
        }
        status
    }
}

/// Sends the response, with the offset at which it holds, or the reason why there is none.
pub(super) type Responder = Box<dyn FnOnce(Result<i64, NotActive>) + Send>;

/// The facts of a request that its batch carries beside the records.
#[derive(Default)]
pub struct BatchNotes {
    pub author: Option<Author>,
    pub call: Option<CallOutcome>,
    /// See `Batch::reset`.
    pub reset: Option<Vec<u8>>,
}

impl BatchNotes {
    /// Whether the batch is proposed even without records.
    pub(super) fn need_batch(&self) -> bool {
        self.call.is_some() || self.reset.is_some()
    }
}

/// A decision whose response is inside its responder, so that decisions of all types share a queue.
pub(super) struct PendingDecision {
    pub records: Vec<Record>,
    pub offset: i64,
    pub events: Vec<Event>,
    pub forwarded: Option<ForwardedOutcome>,
    pub notes: BatchNotes,
    pub respond: Responder,
}

impl PendingDecision {
    /// A decision of the controller itself, which has no caller.
    pub fn without_caller<R>(decision: Decision<R>) -> (Self, R) {
        let Decision { records, response, offset, events, forwarded } = decision;
        (Self { records, offset, events, forwarded, notes: BatchNotes::default(), respond: Box::new(|_| ()) }, response)
    }
}

pub(super) type DecideFn = Box<dyn FnOnce(&mut Decider, &mut Context<'_>) -> PendingDecision + Send>;

type AnyResponse = Box<dyn Any + Send>;
type AnyDecideFn = Box<dyn FnOnce(&mut Decider, &mut Context<'_>) -> (Decision<AnyResponse>, BatchNotes) + Send>;

pub(super) struct DecisionRequest {
    pub decide: DecideFn,
    /// Used when this controller does not lead.
    pub refuse: oneshot::Sender<NotActive>,
    pub queued_at: Instant,
}

/// A sign that a broker's process may have ended.
pub(super) enum BrokerSignal {
    /// Its liveness stream has ended.
    StreamClosed(BrokerId, StreamId),
    /// After that, its port refused a connection.
    ProcessGone(BrokerId, StreamId),
}

/// Sends requests to the decider of this node. Cheap to clone.
#[derive(Clone)]
pub struct DeciderHandle {
    pub(super) world: World,
    requests: mpsc::Sender<DecisionRequest>,
    signals: mpsc::UnboundedSender<BrokerSignal>,
    pub(super) changes: mpsc::Sender<MembershipRequest>,
    pub(super) node: RaftNode,
    pub(super) controller_id: ControllerId,
    pub handovers: HandoverRoutes,
}

impl DeciderHandle {
    pub(super) fn new(
        world: World,
        requests: mpsc::Sender<DecisionRequest>,
        signals: mpsc::UnboundedSender<BrokerSignal>,
        changes: mpsc::Sender<MembershipRequest>,
        node: RaftNode,
        options: &DeciderOptions,
    ) -> Self {
        let handovers = HandoverRoutes::new(world.clone());
        Self { world, requests, signals, changes, node, controller_id: options.settings.controller_id, handovers }
    }

    /// Takes a decision, waits until it is applied here, and returns its response.
    ///
    /// # Errors
    /// [`NotActive`]. If the leadership ended meanwhile, the decision may have been taken all the same.
    pub async fn decide<R: Send + 'static>(
        &self,
        decide: impl FnOnce(&mut Decider, &mut Context<'_>) -> Decision<R> + Send + 'static,
    ) -> Result<R, NotActive> {
        self.decide_at(decide).await.map(|(response, _)| response)
    }

    /// Waits until moves can be checked against the brokers' disks. That takes a moment after this controller has become active.
    pub async fn await_reports(&self) {
        while self.is_leader()
            && self.decide(|decider, context| decider.answer(decider.awaits_reports(context.now.instant))).await
                == Ok(true)
        {
            self.world.sleep(REPORTS_INTERVAL).await;
        }
    }

    /// As [`DeciderHandle::decide`], with the metadata offset at which the response holds.
    ///
    /// # Errors
    /// As there.
    pub async fn decide_at<R: Send + 'static>(
        &self,
        decide: impl FnOnce(&mut Decider, &mut Context<'_>) -> Decision<R> + Send + 'static,
    ) -> Result<(R, i64), NotActive> {
        self.decide_noted(|decider, context| (decide(decider, context), BatchNotes::default())).await
    }

    /// As [`DeciderHandle::decide_at`], for a decision with notes for its batch.
    ///
    /// # Errors
    /// As there.
    pub async fn decide_noted<R: Send + 'static>(
        &self,
        decide: impl FnOnce(&mut Decider, &mut Context<'_>) -> (Decision<R>, BatchNotes) + Send + 'static,
    ) -> Result<(R, i64), NotActive> {
        let deciding = self.decide_any(Box::new(|decider, context| {
            let (decision, notes) = decide(decider, context);
            (decision.map(|response| Box::new(response) as AnyResponse), notes)
        }));
        let (response, offset) = deciding.await?;
        Ok((*response.downcast().expect("the response is that of this decision"), offset))
    }

    /// Knows no type of a response, so that it is compiled once for all decisions.
    async fn decide_any(&self, decide: AnyDecideFn) -> Result<(AnyResponse, i64), NotActive> {
        let (sender, response) = oneshot::channel();
        let (refuse, refusal) = oneshot::channel();
        let decide: DecideFn = Box::new(move |decider, context| {
            let (Decision { records, response, mut offset, events, forwarded }, notes) = decide(decider, context);
            if notes.need_batch() {
                offset = context.next_offset;
                decider.skip(offset);
            }
            let in_doubt = !records.is_empty();
            let respond: Responder = Box::new(move |applied| {
                let applied = applied.map_err(|refusal| NotActive { in_doubt, ..refusal });
                drop(sender.send(applied.map(|offset| (response, offset))));
            });
            PendingDecision { records, offset, events, forwarded, notes, respond }
        });
        if self.requests.send(DecisionRequest { decide, refuse, queued_at: self.world.instant() }).await.is_err() {
            return Err(NotActive::of(&self.node));
        }
        // A request that was decided gets its response; one that was refused drops the sender unused.
        match response.await {
            Ok(response) => response,
            Err(_) => Err(refusal.await.unwrap_or_else(|_| NotActive { in_doubt: true, ..NotActive::of(&self.node) })),
        }
    }

    /// As [`DeciderHandle::decide_at`], for a broker's heartbeat. The metrics count it.
    ///
    /// # Errors
    /// As there.
    pub async fn decide_heartbeat<R: Send + 'static, E: Send + 'static>(
        &self,
        broker: BrokerId,
        decide: impl FnOnce(&mut Decider, &mut Context<'_>) -> Decision<Result<R, E>> + Send + 'static,
    ) -> Result<(Result<R, E>, i64), NotActive> {
        let wait = HeartbeatWait { handle: self, since: self.world.instant() };
        let (reply, applied) = self.decide_at(decide).await?;
        if reply.is_ok() {
            self.node.view.activity().heartbeats().insert(broker, wait.since);
        }
        Ok((reply, applied))
    }

    /// Whether this controller leads the quorum, as far as it knows.
    pub fn is_leader(&self) -> bool {
        self.node.raft.is_leader()
    }

    /// Reports that a broker's liveness stream has ended. Never waits, so that a stream can call it while it is dropped. The
    /// queue is bounded by the number of streams.
    pub fn stream_closed(&self, broker: BrokerId, stream: StreamId) {
        let _ = self.signals.send(BrokerSignal::StreamClosed(broker, stream));
    }

    /// Reports that the broker's port refused a connection after the end of that stream.
    pub fn process_gone(&self, broker: BrokerId, stream: StreamId) {
        let _ = self.signals.send(BrokerSignal::ProcessGone(broker, stream));
    }
}

/// Counts a late heartbeat when it is dropped, because the wait also ends when the broker gives up.
struct HeartbeatWait<'a> {
    handle: &'a DeciderHandle,
    since: Instant,
}

impl Drop for HeartbeatWait<'_> {
    fn drop(&mut self) {
        if self.handle.world.instant().saturating_since(self.since) > HEARTBEAT_WAIT_MAX {
            self.handle.node.view.activity().late_heartbeats.increment();
        }
    }
}
