//! Raft's messages from the other controllers.
//!
//! A message from another cluster or quorum is rejected, so that a wrong `controller.quorum.voters` is visible on both
//! sides and harms neither. [`QuorumIdentity`] rejects a message that is meant for another controller, and
//! [`StaleCopyDetector`] one from or for a stale copy of a data directory.

#![deny(clippy::unwrap_used, clippy::indexing_slicing)]

use std::path::PathBuf;
use std::sync::Arc;

use odradek_controller_core::campaign::CampaignTimer;
use odradek_node::{Shutdown, World};
use odradek_proto::raft as proto;
use odradek_proto::raft::raft_service_server::{RaftService, RaftServiceServer};
use parking_lot::Mutex;
use tonic::{Request, Response, Status, Streaming};

use crate::raft::convert::{self, Malformed};
use crate::raft::formation::Formation;
use crate::raft::identity::QuorumIdentity;
use crate::raft::network::{MESSAGE_BYTES_MAX, SNAPSHOT_CHUNK_BYTES};
use crate::raft::receipt::SnapshotReceipt;
use crate::raft::snapshot::{self, SnapshotFile};
use crate::raft::stale_copy::StaleCopyDetector;
use crate::raft::state_machine::Snapshot;
use crate::raft::tick_control::LeaderContact;
use crate::raft::types::{
    AppendEntriesRequest, AppendError, AppendResult, NodeId, TransferLeaderRequest, TypeConfig, Vote, VoteRequest,
    VoteResponse, WatchReceiver,
};
use crate::raft::{Raft, RaftNode};

/// The size limit of a received snapshot. A larger one indicates a faulty sender.
const SNAPSHOT_BYTES_MAX: u64 = 16 * 1024 * 1024 * 1024;

/// The gRPC service that passes Raft messages from the other controllers to the local Raft node.
pub struct RaftApi {
    world: World,
    raft: Raft,
    leader_contact: Arc<LeaderContact>,
    campaigns: Arc<Mutex<CampaignTimer>>,
    formation: Arc<Formation>,
    cluster_id: Arc<str>,
    identity: Arc<QuorumIdentity>,
    stale_copy_detector: Arc<StaleCopyDetector>,
    receipt: SnapshotReceipt,
    stopping: Shutdown,
}

impl RaftApi {
    pub fn new(world: World, node: &RaftNode, cluster_id: Arc<str>, snapshots: PathBuf) -> RaftServiceServer<Self> {
        let service = Self {
            receipt: SnapshotReceipt::new(world.clone(), snapshots),
            world,
            raft: node.raft.clone(),
            leader_contact: node.leader_contact.clone(),
            campaigns: node.campaigns.clone(),
            formation: node.formation.clone(),
            cluster_id,
            identity: node.identity.clone(),
            stale_copy_detector: node.stale_copy_detector.clone(),
            stopping: node.stopping.clone(),
        };
        RaftServiceServer::new(service)
            .max_decoding_message_size(MESSAGE_BYTES_MAX)
            .max_encoding_message_size(MESSAGE_BYTES_MAX)
    }

    /// Checks the cluster, the receiver and the sender of a message, and returns the sender's vote.
    ///
    /// A message that names this directory as its receiver comes from this controller's quorum, even if its sender
    /// joined after the end of the local log. A message without a receiver must come from a voter, if any are known:
    /// controllers with the same cluster ID may have formed a separate quorum, whose log would replace this one.
    async fn admit(
        &self,
        cluster_id: &str,
        receiver: Option<&proto::Receiver>,
        vote: Option<&proto::Vote>,
    ) -> Result<Vote, Status> {
        check_cluster(&self.cluster_id, cluster_id)?;
        let vote = convert::vote_from_proto(vote).map_err(invalid)?;

        self.stale_copy_detector.greeted().await;
        let voters: Vec<NodeId> = self.raft.voter_ids().collect();
        self.identity.admit(receiver, !voters.is_empty()).await?;
        self.stale_copy_detector.admit(receiver)?;

        let sender = vote.leader_id.voted_for;
        if receiver.is_some() || voters.is_empty() || voters.contains(&sender) {
            return Ok(vote);
        }
        Err(Status::failed_precondition(format!(
            "controller {sender} is not a member of the quorum of controllers {voters:?}, and has to be stopped: \
             `controller.quorum.voters` adds none to a quorum"
        )))
    }

    /// Awaits a call into Raft. Returns UNAVAILABLE if the call fails or this controller is stopping.
    async fn in_raft<T>(&self, call: impl Future<Output = Result<T, impl std::fmt::Display>>) -> Result<T, Status> {
        tokio::select! {
            biased;
            () = self.stopping.cancelled() => Err(Status::unavailable("this controller is stopping")),
            result = call => result.map_err(|error| Status::unavailable(format!("this controller is stopping: {error}"))),
        }
    }

    async fn vote_request(&self, request: &proto::VoteRequest) -> Result<VoteRequest<TypeConfig>, Status> {
        let vote = self.admit(&request.cluster_id, request.receiver.as_ref(), request.vote.as_ref()).await?;
        let last_log_id = request.last_log_id.as_ref().map(convert::log_id_from_proto);
        let mut rpc = VoteRequest::new(vote, last_log_id);

        // The request does not name the leader that transfers leadership. A term has only one leader, and its successor
        // campaigns in the next term, so it must be the leader of the local vote.
        let own = self.raft.server_metrics().borrow_watched().vote;
        if request.leadership_transfer && vote.leader_id.term.checked_sub(1) == Some(own.leader_id.term) {
            rpc.leadership_transfer_from = Some(own);
        }
        Ok(rpc)
    }

    fn vote_response(&self, response: &VoteResponse<TypeConfig>) -> Response<proto::VoteResponse> {
        Response::new(proto::VoteResponse {
            vote: Some(convert::vote_to_proto(&response.vote)),
            granted: response.vote_granted,
            last_log_id: response.last_log_id.as_ref().map(convert::log_id_to_proto),
            responder: Some(self.stale_copy_detector.describe()),
        })
    }

    /// Stores the chunks of a stream, and returns the complete file.
    async fn receive(
        &self,
        start: &proto::SnapshotStart,
        stream: &mut Streaming<proto::InstallSnapshotRequest>,
    ) -> Result<SnapshotFile, Status> {
        let mut transfer = self.receipt.open(start).await.map_err(disk)?;
        while let Some(message) = stream.message().await? {
            let Some(proto::install_snapshot_request::Part::Chunk(chunk)) = message.part else {
                return Err(Status::invalid_argument("a snapshot goes on with chunks"));
            };
            if chunk.len() > SNAPSHOT_CHUNK_BYTES * 2 || transfer.file.length + chunk.len() as u64 > start.bytes {
                return Err(Status::invalid_argument("the snapshot is longer than was announced"));
            }
            self.receipt.append(&mut transfer, chunk).await.inspect_err(|_| self.receipt.close()).map_err(disk)?;
        }

        if transfer.file.length != start.bytes {
            let message = format!("the snapshot ended after {} of {} bytes", transfer.file.length, start.bytes);
            return Err(Status::aborted(message));
        }
        Ok(transfer.file)
    }
}

/// Refuses a message from a controller of another cluster.
pub(super) fn check_cluster(ours: &str, theirs: &str) -> Result<(), Status> {
    if ours == theirs {
        return Ok(());
    }
    tracing::error!(
        event = "quorum.refused",
        recurring = "",
        theirs,
        ours,
        "a controller of another cluster sent a Raft message; its or our `controller.quorum.voters` is wrong"
    );
    Err(Status::failed_precondition(format!(
        "this controller belongs to cluster {ours}, the message comes from cluster {theirs}: check \
         `controller.quorum.voters` on both sides"
    )))
}

pub(super) fn invalid(error: Malformed) -> Status {
    Status::invalid_argument(error.to_string())
}

fn disk(error: std::io::Error) -> Status {
    Status::internal(format!("the snapshot cannot be stored: {error}"))
}

fn outcome(result: &AppendResult) -> proto::append_entries_response::Outcome {
    use proto::append_entries_response::Outcome;
    match result {
        // openraft accepts all entries of a request, or none.
        Ok(_) => Outcome::Success(proto::Success {}),
        Err(AppendError::Conflict { .. }) => Outcome::Conflict(proto::Conflict {}),
        Err(AppendError::HigherVote(vote)) => Outcome::HigherVote(convert::vote_to_proto(vote)),
    }
}

#[tonic::async_trait]
impl RaftService for RaftApi {
    async fn append_entries(
        &self,
        request: Request<proto::AppendEntriesRequest>,
    ) -> Result<Response<proto::AppendEntriesResponse>, Status> {
        let request = request.into_inner();
        if request.cluster_id == *self.cluster_id
            && let Some(receiver) = &request.receiver
        {
            self.stale_copy_detector.on_leader_message(receiver);
        }
        let vote = self.admit(&request.cluster_id, request.receiver.as_ref(), request.vote.as_ref()).await?;
        self.receipt.close_if_idle();

        let entries = request.entries.into_iter().map(convert::entry_from_proto).collect::<Result<Vec<_>, _>>();
        let entries = entries.map_err(invalid)?;
        let previous = request.previous.as_ref().map(convert::log_id_from_proto);
        check_consecutive(previous.map_or(0, |id| id.index.saturating_add(1)), &entries)?;
        let rpc = AppendEntriesRequest {
            vote,
            prev_log_id: previous,
            entries,
            leader_commit: request.committed.as_ref().map(convert::log_id_from_proto),
        };

        let received_at = self.world.instant();
        let result = self.in_raft(self.raft.append_entries(rpc)).await?;
        if !matches!(result, Err(AppendError::HigherVote(_))) {
            self.leader_contact.heard(received_at);
        }
        let responder = Some(self.stale_copy_detector.describe());
        Ok(Response::new(proto::AppendEntriesResponse { outcome: Some(outcome(&result)), responder }))
    }

    async fn vote(&self, request: Request<proto::VoteRequest>) -> Result<Response<proto::VoteResponse>, Status> {
        let rpc = self.vote_request(&request.into_inner()).await?;
        Ok(self.vote_response(&self.in_raft(self.raft.vote(rpc)).await?))
    }

    async fn pre_vote(&self, request: Request<proto::VoteRequest>) -> Result<Response<proto::VoteResponse>, Status> {
        let rpc = self.vote_request(&request.into_inner()).await?;
        let has_lower_id = rpc.vote.leader_id.voted_for < self.identity.id;
        let response = self.in_raft(self.raft.pre_vote(rpc)).await?;
        if response.vote_granted {
            self.campaigns.lock().on_rival(has_lower_id, self.world.instant());
        }
        Ok(self.vote_response(&response))
    }

    async fn install_snapshot(
        &self,
        request: Request<Streaming<proto::InstallSnapshotRequest>>,
    ) -> Result<Response<proto::InstallSnapshotResponse>, Status> {
        let mut stream = request.into_inner();
        let first = stream.message().await?.and_then(|message| message.part);
        let Some(proto::install_snapshot_request::Part::Start(start)) = first else {
            return Err(Status::invalid_argument("a snapshot begins with its start"));
        };

        let vote = self.admit(&start.cluster_id, start.receiver.as_ref(), start.vote.as_ref()).await?;
        let meta = start.meta.as_ref().ok_or_else(|| invalid(Malformed::Missing("meta")))?;
        let meta = convert::meta_from_proto(meta).map_err(invalid)?;
        if start.bytes > SNAPSHOT_BYTES_MAX {
            return Err(invalid(Malformed::Invalid("bytes")));
        }

        let file = self.receive(&start, &mut stream).await?;
        // Validate the file here, because openraft stops the node if the state machine rejects a snapshot.
        let announced = meta.last_log_id;
        let checked = file.clone();
        let found = self.world.spawn_blocking(move || snapshot::read(&checked).map(|(meta, _)| meta)).await;
        self.receipt.close();
        let found = found.map_err(|error| Status::invalid_argument(error.to_string()))?;
        if found.last_log_id != announced {
            return Err(invalid(Malformed::Invalid("meta.last_log_id")));
        }

        let snapshot = Snapshot { meta, snapshot: file };
        let response = self.in_raft(self.raft.install_full_snapshot(vote, snapshot)).await?;
        Ok(Response::new(proto::InstallSnapshotResponse { vote: Some(convert::vote_to_proto(&response.vote)) }))
    }

    async fn resume_snapshot(
        &self,
        request: Request<proto::SnapshotStart>,
    ) -> Result<Response<proto::ResumeSnapshotResponse>, Status> {
        let start = request.into_inner();
        self.admit(&start.cluster_id, start.receiver.as_ref(), start.vote.as_ref()).await?;
        Ok(Response::new(proto::ResumeSnapshotResponse { position: self.receipt.position(&start) }))
    }

    async fn transfer_leader(
        &self,
        request: Request<proto::TransferLeaderRequest>,
    ) -> Result<Response<proto::TransferLeaderResponse>, Status> {
        let request = request.into_inner();
        let from = self.admit(&request.cluster_id, request.receiver.as_ref(), request.from.as_ref()).await?;
        // The message is sent to all voters. Those other than the successor must drop the old leader's lease, or they
        // would refuse to vote.
        let last = request.last_log_id.as_ref().map(convert::log_id_from_proto);
        let rpc = TransferLeaderRequest::new(from, request.to, last);
        match self.in_raft(self.raft.handle_transfer_leader(rpc)).await? {
            Ok(()) => Ok(Response::new(proto::TransferLeaderResponse {})),
            Err(rejected) => Err(Status::aborted(rejected.to_string())),
        }
    }

    async fn greet(&self, request: Request<proto::GreetRequest>) -> Result<Response<proto::GreetResponse>, Status> {
        let request = request.into_inner();
        check_cluster(&self.cluster_id, &request.cluster_id)?;
        let receiver = request.receiver.as_ref().ok_or_else(|| invalid(Malformed::Missing("receiver")))?;
        self.identity.admit(Some(receiver), self.raft.voter_ids().next().is_some()).await?;
        self.stale_copy_detector.admit(Some(receiver))?;
        Ok(Response::new(proto::GreetResponse { responder: Some(self.stale_copy_detector.describe()) }))
    }

    async fn describe_formation(
        &self,
        request: Request<proto::DescribeFormationRequest>,
    ) -> Result<Response<proto::DescribeFormationResponse>, Status> {
        let request = request.into_inner();
        check_cluster(&self.cluster_id, &request.cluster_id)?;
        self.in_raft(self.formation.describe(&self.raft, request.node_id)).await.map(Response::new)
    }

    async fn describe_record_level(
        &self,
        request: Request<proto::DescribeRecordLevelRequest>,
    ) -> Result<Response<proto::DescribeRecordLevelResponse>, Status> {
        check_cluster(&self.cluster_id, &request.into_inner().cluster_id)?;
        let node_id = self.raft.server_metrics().borrow_watched().id;
        let record_level = odradek_metadata::features::RECORD_LEVEL.unsigned_abs().into();
        Ok(Response::new(proto::DescribeRecordLevelResponse { node_id, record_level }))
    }
}

/// Checks that the indexes of `entries` count up from `next`, which openraft assumes without checking.
fn check_consecutive(mut next: u64, entries: &[crate::raft::types::Entry]) -> Result<(), Status> {
    for entry in entries {
        if entry.log_id.index != next {
            return Err(Status::invalid_argument(format!("entry {} where {next} was due", entry.log_id.index)));
        }
        next = next.saturating_add(1);
    }
    Ok(())
}
