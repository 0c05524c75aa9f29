//! One broker's liveness stream, by which the active controller knows that the broker is alive.
//!
//! The end of a stream, for whatever reason, is the fastest sign of a broker's death. It is reported to the decider
//! when the stream is dropped. A [`PortProbe`] then finds out whether the process is gone or only the connection.
//!
//! Heartbeats are decided one at a time. Between their responses, the stream sends the broker requests to hand over
//! partition leadership.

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

use super::access_control::CallGrant;
use super::broker_messages::{handover_request, heartbeat, liveness_response};
use super::history_guard::HistoryGuard;
use super::port_probe::PortProbe;
use crate::decider::{DeciderHandle, HandoverCall, HandoverRoute};

/// The maximum number of heartbeats that are read ahead while waiting for a handover's confirmation. A broker sends at
/// most 20 during a handover.
const HEARTBEATS_QUEUED_MAX: usize = 64;

/// The response to a heartbeat, and whether the stream continues.
type PendingResponse = BoxFuture<'static, Result<(proto::LivenessResponse, bool), Status>>;

/// The controller's end of one broker's heartbeat stream. Dropping it tells the decider that the stream has closed.
pub(super) struct LivenessStream {
    decider: DeciderHandle,
    history: HistoryGuard,
    requests: Streaming<proto::LivenessRequest>,
    id: StreamId,
    /// The broker at the other end, or `None` until its first heartbeat.
    broker: Option<BrokerId>,
    probe: PortProbe,
    grant: CallGrant,
    deciding: Option<PendingResponse>,
    /// Heartbeats that have been read from the stream, but not yet passed to the decider.
    heartbeats: VecDeque<proto::LivenessRequest>,
    /// True once the broker has closed its side of the stream.
    has_ended: bool,
    /// Delivers the decider's handover requests for this broker. `None` until the first heartbeat.
    route: Option<HandoverRoute>,
    /// The handover requests that the broker has not yet confirmed, by handover ID.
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

    /// Returns the stream of heartbeat responses and handover requests. It ends when a heartbeat is rejected or the
    /// broker closes its side.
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

    /// Returns the next message for the broker and whether the stream continues after it, or `None` once the broker has
    /// closed the stream.
    async fn next(&mut self) -> Result<Option<(proto::LivenessResponse, bool)>, Status> {
        loop {
            if self.deciding.is_none() {
                match self.heartbeats.pop_front() {
                    Some(request) => self.deciding = Some(self.decide(request).await?),
                    None if self.has_ended => return Ok(None),
                    None => {}
                }
            }

            // Keep reading during a handover: a heartbeat that requests a shutdown gets its response only after the
            // handover's confirmation, which arrives later on this stream.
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

    /// Validates a heartbeat, and returns a future that submits it to the decider and yields the response.
    async fn decide(&mut self, request: proto::LivenessRequest) -> Result<PendingResponse, Status> {
        let message = heartbeat(&request)?;
        if self.broker.is_some_and(|broker| broker != message.broker_id) {
            return Err(Status::invalid_argument("a liveness stream belongs to one broker"));
        }
        self.history.check_candidate(message.broker_id, request.position.map(Into::into)).await?;

        // Only the active controller probes. During an election, every broker opens streams that are rejected
        // immediately.
        if self.decider.is_leader() {
            self.probe.check_reachable(message.broker_id);
        }

        self.broker = Some(message.broker_id);
        let id = self.id;
        let broker = message.broker_id;
        let route = self.route.get_or_insert_with(|| self.decider.handovers.open(broker, message.broker_epoch, id));
        if !request.can_hand_over {
            // Close the channel, so that each handover request for this broker fails immediately.
            route.calls.close();
            while route.calls.try_recv().is_ok() {}
        }

        let decider = self.decider.clone();
        let security = self.grant.security.clone();
        let probe = self.probe.clone();
        let epoch = message.broker_epoch;
        let decide = move |decider: &mut Decider, context: &mut Context<'_>| decider.heartbeat(context, id, &message);
        Ok(Box::pin(async move {
            let (reply, applied) = decider.decide_heartbeat(broker, decide).await?;
            if reply.as_ref().is_ok_and(|reply| reply.is_reported) {
                probe.check_silence(decider, broker, epoch);
            }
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
