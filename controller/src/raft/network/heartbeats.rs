//! Heartbeats to a peer whose responses take longer than their interval.
//!
//! openraft sends the next heartbeat only when the previous one has ended. Here a heartbeat stays in flight for
//! `controller.quorum.request.timeout.ms`, while the next ones are sent. If its own response is not there in time, openraft receives
//! that of an earlier one. The leader then counts the silence of a far peer from the arrival of its last response, as Kafka's does.
//!
//! A successful heartbeat confirms no entry, and no read relies on the leader's lease. So the substitution is safe.

use std::time::Duration;

use futures::FutureExt as _;
use futures::future::RemoteHandle;
use futures::stream::{FuturesUnordered, StreamExt as _};
use odradek_common::config::HostPort;
use odradek_common::time::Instant;
use odradek_proto::raft as proto;
use openraft::errors::{RPCError, Unreachable};
use openraft::type_config::TypeConfigExt as _;
use tonic::{Response, Status};

use super::{Client, ConnectionPurpose, PeerConnection, append_result, malformed};
use crate::raft::types::{AppendError, AppendResult, TypeConfig};

/// The heartbeats in flight to one peer. They end with the leadership.
#[derive(Default)]
pub(super) struct HeartbeatPipeline {
    in_flight: FuturesUnordered<RemoteHandle<HeartbeatAnswer>>,
    sent: u64,
    /// The last heartbeat that got its own response. Other responses up to this one are no new sign of life.
    answered: u64,
    /// Whether the connection for heartbeats has answered during the last one.
    is_answering: bool,
}

struct HeartbeatAnswer {
    number: u64,
    purpose: ConnectionPurpose,
    address: HostPort,
    previous: Option<proto::LogId>,
    sent_at: Instant,
    result: Result<Response<proto::AppendEntriesResponse>, Status>,
}

type HeartbeatResult = Result<AppendResult, RPCError<TypeConfig>>;

impl PeerConnection {
    /// Sends a heartbeat. Returns its response, or after `wait` that of an earlier one.
    pub(super) async fn heartbeat(
        &mut self,
        client: Client,
        address: HostPort,
        request: proto::AppendEntriesRequest,
        wait: Duration,
    ) -> HeartbeatResult {
        self.heartbeats.sent += 1;
        self.send_heartbeat(client, ConnectionPurpose::Heartbeat, &address, &request);
        // The handshakes of a new connection may take longer than the peer waits for a leader.
        if !std::mem::take(&mut self.heartbeats.is_answering) {
            let spare = self.network.client(self.target, ConnectionPurpose::Replication, &address);
            self.send_heartbeat(spare, ConnectionPurpose::Replication, &address, &request);
        }
        let world = self.network.world.clone();
        let mut deadline = world.clock.sleep_until(world.instant() + wait);
        let mut outcome = Err(unanswered());
        loop {
            let answer = tokio::select! {
                biased;
                answer = self.heartbeats.in_flight.next() => answer,
                () = &mut deadline => None,
            };
            let Some(answer) = answer else { return outcome };
            if answer.number <= self.heartbeats.answered {
                continue;
            }
            let is_own = answer.number == self.heartbeats.sent && answer.purpose == ConnectionPurpose::Heartbeat;
            match self.judge(answer, &request) {
                Ok(Ok(matched)) if !is_own => outcome = Ok(Ok(matched)),
                Ok(response) => {
                    if is_own {
                        self.heartbeats.answered = self.heartbeats.sent;
                    }
                    return Ok(response);
                }
                Err(error) => outcome = outcome.or(Err(error)),
            }
        }
    }

    fn send_heartbeat(
        &mut self,
        mut client: Client,
        purpose: ConnectionPurpose,
        address: &HostPort,
        request: &proto::AppendEntriesRequest,
    ) {
        let world = self.network.world.clone();
        let timeout = self.network.request_timeout;
        let number = self.heartbeats.sent;
        let address = address.clone();
        let request = request.clone();
        let call = async move {
            let previous = request.previous;
            let sent_at = world.instant();
            let result = world.timeout(timeout, client.append_entries(request)).await;
            let result = result.unwrap_or_else(|elapsed| Err(Status::deadline_exceeded(elapsed.to_string())));
            HeartbeatAnswer { number, purpose, address, previous, sent_at, result }
        };
        let (call, answer) = call.remote_handle();
        drop(TypeConfig::spawn(call));
        self.heartbeats.in_flight.push(answer);
    }

    /// What an answer says about the present heartbeat.
    fn judge(&mut self, answer: HeartbeatAnswer, present: &proto::AppendEntriesRequest) -> HeartbeatResult {
        let response = answer.result.map_err(|status| self.failed(&answer.address, &status))?.into_inner();
        self.network.roster.on_answer(self.target, &answer.address);
        self.check_responder(response.responder.as_ref())?;
        self.heartbeats.is_answering |= answer.purpose == ConnectionPurpose::Heartbeat;
        // This process may have been paused since.
        let is_recent = self.network.world.instant().saturating_since(answer.sent_at) <= self.network.request_timeout;
        match append_result(response, answer.previous, answer.previous).map_err(malformed)? {
            // openraft takes the point of a conflict from the present heartbeat.
            Err(AppendError::Conflict { .. }) if answer.previous != present.previous => Err(unanswered()),
            Ok(_) | Err(AppendError::Conflict { .. }) if !is_recent => Err(unanswered()),
            response => Ok(response),
        }
    }
}

fn unanswered() -> RPCError<TypeConfig> {
    RPCError::Unreachable(Unreachable::from_string("no heartbeat was answered in time"))
}
