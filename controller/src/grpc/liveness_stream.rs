//! One broker's liveness stream, by which the active controller knows that the broker is alive.
//!
//! The end of a stream, for whatever reason, is the fastest sign of a broker's death. It is reported to the decider when the
//! stream is dropped. A [`PortProbe`] then finds out whether the process is gone or only the connection.
//!
//! Heartbeats are decided one after another. Between their responses, the stream asks the broker to hand over partitions.

#![deny(clippy::unwrap_used, clippy::indexing_slicing)]

use std::collections::{BTreeMap, VecDeque};

use futures::Stream;
use futures::future::{BoxFuture, OptionFuture};
use odradek_common::BrokerId;
use odradek_common::security::{NodeKind, NodeName};
use odradek_controller_core::{Context, Decider, StreamId};
use odradek_proto::broker as proto;
use tokio::sync::oneshot;
use tonic::{Status, Streaming};

use super::broker_messages::{handover_request, heartbeat, liveness_response};
use super::gate::CallGrant;
use super::history_guard::HistoryGuard;
use super::port_probe::PortProbe;
use crate::decider::{DeciderHandle, HandoverCall, HandoverRoute};

/// Heartbeats that are read ahead in search of a confirmation. A broker sends at most 20 during a handover.
const HEARTBEATS_QUEUED_MAX: usize = 64;

/// The response to a heartbeat, and whether the stream continues.
type PendingResponse = BoxFuture<'static, Result<(proto::LivenessResponse, bool), Status>>;

/// See the module.
pub(super) struct LivenessStream {
    decider: DeciderHandle,
    history: HistoryGuard,
    requests: Streaming<proto::LivenessRequest>,
    id: StreamId,
    /// Known from the first message on.
    broker: Option<BrokerId>,
    probe: PortProbe,
    grant: CallGrant,
    deciding: Option<PendingResponse>,
    /// Those that were read and wait for their turn.
    heartbeats: VecDeque<proto::LivenessRequest>,
    /// The broker has sent its last message.
    has_ended: bool,
    /// Present from the first message on.
    route: Option<HandoverRoute>,
    /// The handovers that the broker was asked for, by id.
    unconfirmed: BTreeMap<u64, oneshot::Sender<()>>,
    last_handover_id: u64,
}

impl LivenessStream {
    pub fn new(
        decider: DeciderHandle,
        history: HistoryGuard,
        requests: Streaming<proto::LivenessRequest>,
        id: StreamId,
        probe: PortProbe,
        grant: CallGrant,
    ) -> Self {
        Self {
            decider,
            history,
            requests,
            id,
            broker: None,
            probe,
            grant,
            deciding: None,
            heartbeats: VecDeque::new(),
            has_ended: false,
            route: None,
            unconfirmed: BTreeMap::new(),
            last_handover_id: 0,
        }
    }

    /// A response to each heartbeat, until one is refused or the broker ends the stream.
    pub fn responses(self) -> impl Stream<Item = Result<proto::LivenessResponse, Status>> + Send {
        futures::stream::unfold(Some(self), |stream| async move {
            let mut stream = stream?;
            match stream.next().await {
                Ok(None) => None,
                Ok(Some((response, true))) => Some((Ok(response), Some(stream))),
                Ok(Some((response, false))) => Some((Ok(response), None)),
                Err(status) => Some((Err(status), None)),
            }
        })
    }

    /// The next message for the broker, and whether the stream continues. `None` at its end.
    async fn next(&mut self) -> Result<Option<(proto::LivenessResponse, bool)>, Status> {
        loop {
            if self.deciding.is_none() {
                match self.heartbeats.pop_front() {
                    Some(request) => self.deciding = Some(self.decide(request).await?),
                    None if self.has_ended => return Ok(None),
                    None => {}
                }
            }
            // The heartbeat that asks for a shutdown is answered only after the confirmation that follows it.
            let reads_ahead = !self.unconfirmed.is_empty() && self.heartbeats.len() < HEARTBEATS_QUEUED_MAX;
            let reads = !self.has_ended && (self.deciding.is_none() || reads_ahead);
            tokio::select! {
                biased;
                Some(Some(call)) = OptionFuture::from(self.route.as_mut().map(|route| route.calls.recv())) => {
                    return Ok(Some((self.ask_for_handover(call), true)));
                }
                Some(decided) = OptionFuture::from(self.deciding.as_mut()) => {
                    self.deciding = None;
                    return decided.map(Some);
                }
                request = self.requests.message(), if reads => self.on_message(request?)?,
            }
        }
    }

    fn on_message(&mut self, request: Option<proto::LivenessRequest>) -> Result<(), Status> {
        let Some(request) = request else {
            self.has_ended = true;
            return Ok(());
        };
        self.grant.check_broker(request.broker_id)?;
        if request.handed_over == 0 {
            self.heartbeats.push_back(request);
        } else if let Some(confirmation) = self.unconfirmed.remove(&request.handed_over) {
            let _ = confirmation.send(());
        }
        Ok(())
    }

    fn ask_for_handover(&mut self, call: HandoverCall) -> proto::LivenessResponse {
        self.unconfirmed.retain(|_, confirmation| !confirmation.is_closed());
        self.last_handover_id += 1;
        self.unconfirmed.insert(self.last_handover_id, call.confirmation);
        handover_request(self.last_handover_id, &call.handover)
    }

    /// Checks a heartbeat, and returns the wait for its response.
    async fn decide(&mut self, request: proto::LivenessRequest) -> Result<PendingResponse, Status> {
        let message = heartbeat(&request)?;
        if self.broker.is_some_and(|broker| broker != message.broker_id) {
            return Err(Status::invalid_argument("a liveness stream belongs to one broker"));
        }
        self.history.check_candidate(message.broker_id, request.position.map(Into::into)).await?;
        // During an election every broker opens streams that are refused at once.
        if self.decider.is_leader() {
            self.probe.check_reachable(message.broker_id);
        }
        self.broker = Some(message.broker_id);
        let id = self.id;
        let broker = message.broker_id;
        let route = self.route.get_or_insert_with(|| self.decider.handovers.open(broker, message.broker_epoch, id));
        if !request.can_hand_over {
            // Each call then fails at once.
            route.calls.close();
            while route.calls.try_recv().is_ok() {}
        }
        let decider = self.decider.clone();
        let security = self.grant.security.clone();
        let decide = move |decider: &mut Decider, context: &mut Context<'_>| decider.heartbeat(context, id, &message);
        Ok(Box::pin(async move {
            let (reply, applied) = decider.decide_heartbeat(broker, decide).await?;
            let continues = reply.is_ok();
            if continues {
                let node = NodeName { kind: NodeKind::Broker, id: broker.0 };
                security.report_conditions(node, request.node_conditions, request.groups_claims);
            }
            Ok((liveness_response(reply, applied), continues))
        }))
    }
}

impl Drop for LivenessStream {
    fn drop(&mut self) {
        if let Some(broker) = self.broker {
            self.decider.stream_closed(broker, self.id);
            self.probe.watch(self.decider.clone(), broker, self.id);
        }
    }
}
