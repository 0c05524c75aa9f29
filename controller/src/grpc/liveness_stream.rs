//! One broker's liveness stream, by which the active controller knows that the broker is alive.
//!
//! The end of a stream, for whatever reason, is the fastest sign of a broker's death. It is reported to the decider when the
//! stream is dropped. A [`PortProbe`] then finds out whether the process is gone or only the connection.

#![deny(clippy::unwrap_used, clippy::indexing_slicing)]

use futures::Stream;
use odradek_common::BrokerId;
use odradek_common::security::{NodeKind, NodeName};
use odradek_controller_core::{Context, Decider, StreamId};
use odradek_proto::broker as proto;
use tonic::{Status, Streaming};

use super::broker_messages::{heartbeat, liveness_response};
use super::gate::CallGrant;
use super::history_guard::HistoryGuard;
use super::port_probe::PortProbe;
use crate::decider::DeciderHandle;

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
        Self { decider, history, requests, id, broker: None, probe, grant }
    }

    /// A response to each message, until one is refused or the broker ends the stream.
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

    /// The response to the next message, and whether the stream continues. `None` at its end.
    async fn next(&mut self) -> Result<Option<(proto::LivenessResponse, bool)>, Status> {
        let Some(request) = self.requests.message().await? else { return Ok(None) };
        self.grant.check_broker(request.broker_id)?;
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
        let decide = move |decider: &mut Decider, context: &mut Context<'_>| decider.heartbeat(context, id, &message);
        let (reply, applied) = self.decider.decide_heartbeat(broker, decide).await?;
        let continues = reply.is_ok();
        if continues {
            let node = NodeName { kind: NodeKind::Broker, id: broker.0 };
            self.grant.security.report_conditions(node, request.node_conditions);
        }
        Ok(Some((liveness_response(reply, applied), continues)))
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
