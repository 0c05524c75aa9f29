//! The handle through which the rest of the controller submits requests to the decider task.

use std::any::Any;
use std::fmt;
use std::time::Duration;

use odradek_common::BrokerId;
use odradek_common::config::HostPort;
use odradek_common::time::Instant;
use odradek_controller_core::{Context, Decider, Decision, Event, StreamId};
use odradek_metadata::proto::{Author, CallOutcome, ForwardedOutcome, Record};
use odradek_node::World;
use odradek_proto::call::{LEADER_MOVED_TRAILER, LEADER_TRAILER};
use openraft::async_runtime::WatchReceiver;
use tokio::sync::{mpsc, oneshot};
use tonic::Status;
use tonic::metadata::MetadataValue;

use super::HandoverRoutes;
use super::membership::MembershipRequest;
use crate::raft::RaftNode;
use crate::raft::types::NodeId;

/// A heartbeat that waits longer than this is counted as late. A broker switches to another controller after 3 s
/// without any response.
const HEARTBEAT_WAIT_MAX: Duration = Duration::from_secs(2);
const REPORTS_INTERVAL: Duration = Duration::from_millis(50);

/// This controller is not the active one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NotActive {
    /// The active controller, if it is known here.
    pub leader: Option<(NodeId, HostPort)>,
    /// True if the controller in `leader` has changed its address.
    pub has_moved: bool,
    /// True if the change may still take effect, for example because leadership was lost after it had been decided.
    pub in_doubt: bool,
}

impl NotActive {
    pub fn of(node: &RaftNode) -> Self {
        let leader =
            node.raft.server_metrics().borrow_watched().current_leader.filter(|leader| *leader != node.identity.id);
        let has_moved = leader.and_then(|id| node.roster.member(id)).is_some_and(|member| member.has_moved);
        Self {
            leader: leader.and_then(|id| Some((id, node.roster.published_address(id)?))),
            has_moved,
            in_doubt: false,
        }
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

/// A callback that sends a decision's response to its caller. It receives the applied metadata offset, or
/// [`NotActive`].
pub(super) type Responder = Box<dyn FnOnce(Result<i64, NotActive>) + Send>;

/// Information about a request that is stored in its metadata batch alongside the records.
#[derive(Default)]
pub struct BatchNotes {
    pub author: Option<Author>,
    pub call: Option<CallOutcome>,
    /// See `Batch::reset`.
    pub reset: Option<Vec<u8>>,
}

impl BatchNotes {
    /// Returns true if a batch must be proposed even if the decision has no records.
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
    /// Splits a decision that the controller took on its own into a `PendingDecision` with a no-op responder, and its
    /// response.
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
    /// Receives the error if this controller is not the active one.
    pub refuse: oneshot::Sender<NotActive>,
    pub queued_at: Instant,
}

/// A sign that a broker's process may have ended.
pub(super) enum BrokerSignal {
    /// Its liveness stream has ended.
    StreamClosed(BrokerId, StreamId),
    /// The broker's port refused a connection after its liveness stream had ended.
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
    pub handovers: HandoverRoutes,
}

impl DeciderHandle {
    pub(super) fn new(
        world: World,
        requests: mpsc::Sender<DecisionRequest>,
        signals: mpsc::UnboundedSender<BrokerSignal>,
        changes: mpsc::Sender<MembershipRequest>,
        node: RaftNode,
    ) -> Self {
        let handovers = HandoverRoutes::new(world.clone());
        Self { world, requests, signals, changes, node, handovers }
    }

    /// Runs `decide` on the decider task, waits until its records are applied locally, and returns its response.
    ///
    /// # Errors
    /// [`NotActive`]. If leadership was lost in the meantime, the decision may still take effect.
    pub async fn decide<R: Send + 'static>(
        &self,
        decide: impl FnOnce(&mut Decider, &mut Context<'_>) -> Decision<R> + Send + 'static,
    ) -> Result<R, NotActive> {
        self.decide_at(decide).await.map(|(response, _)| response)
    }

    /// Waits for the brokers' disk usage reports, against which reassignments are checked. They arrive shortly after
    /// this controller becomes active.
    pub async fn await_reports(&self) {
        while self.is_leader()
            && self.decide(|decider, context| decider.answer(decider.awaits_reports(context.now.instant))).await
                == Ok(true)
        {
            self.world.sleep(REPORTS_INTERVAL).await;
        }
    }

    /// Like [`DeciderHandle::decide`], but also returns the metadata offset that the response reflects.
    ///
    /// # Errors
    /// As [`DeciderHandle::decide`].
    pub async fn decide_at<R: Send + 'static>(
        &self,
        decide: impl FnOnce(&mut Decider, &mut Context<'_>) -> Decision<R> + Send + 'static,
    ) -> Result<(R, i64), NotActive> {
        self.decide_noted(|decider, context| (decide(decider, context), BatchNotes::default())).await
    }

    /// Like [`DeciderHandle::decide_at`], but `decide` also returns notes to store in the decision's batch.
    ///
    /// # Errors
    /// As [`DeciderHandle::decide`].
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

    /// Queues a decision and waits for its response. The response is type-erased, so that this code is compiled only
    /// once.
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
        // A decided request receives a response. A refused request drops `sender`, and its error arrives on `refusal`.
        match response.await {
            Ok(response) => response,
            Err(_) => Err(refusal.await.unwrap_or_else(|_| NotActive { in_doubt: true, ..NotActive::of(&self.node) })),
        }
    }

    /// Like [`DeciderHandle::decide_at`], but also updates the heartbeat metrics for `broker`.
    ///
    /// # Errors
    /// As [`DeciderHandle::decide`].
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

    /// Reports that a broker's liveness stream has ended. Never waits, so that a stream can call it while it is
    /// dropped. The queue is bounded by the number of streams.
    pub fn stream_closed(&self, broker: BrokerId, stream: StreamId) {
        let _ = self.signals.send(BrokerSignal::StreamClosed(broker, stream));
    }

    /// Reports that the broker's port refused a connection after its liveness stream `stream` had ended.
    pub fn process_gone(&self, broker: BrokerId, stream: StreamId) {
        let _ = self.signals.send(BrokerSignal::ProcessGone(broker, stream));
    }
}

/// A guard that counts a heartbeat as late if it waited too long. It does so on drop, because the broker may cancel the
/// call.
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
