//! Raft's messages to the other controllers, over gRPC.
//!
//! Every message names its cluster, and its receiver if that one's directory ID is known, so that a message to a wrong
//! address does no harm. Heartbeats and snapshots have their own connections, and are not blocked by a large append.
//! Retries and their backoff are left to openraft.

mod heartbeats;

use std::collections::HashMap;
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use odradek_common::config::HostPort;
use odradek_controller_core::campaign::{CampaignTimer, leader_lease};
use odradek_controller_core::membership::QuorumMember;
use odradek_node::World;
use odradek_node::grpc::Addressee;
use odradek_proto::raft as proto;
use odradek_proto::raft::raft_service_client::RaftServiceClient;
use openraft::RaftNetworkFactory;
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{Backoff, RPCOption, RaftNetworkV2};
use openraft::raft::{
    AppendEntriesRequest, AppendError, SnapshotResponse, TransferLeaderError, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};
use parking_lot::Mutex;
use prost::Message as _;
use tokio::sync::mpsc;
use tonic::transport::Channel;
use tonic::{Code, Status};

use self::heartbeats::HeartbeatPipeline;
use super::RaftOptions;
use super::convert::{self, Malformed};
use super::identity::QuorumIdentity;
use super::roster::QuorumRoster;
use super::snapshot::{self, SnapshotFile};
use super::stale_copy::StaleCopyDetector;
use super::state_machine::Snapshot;
use super::types::{AppendResult, NodeId, TypeConfig, Vote};

/// The minimum timeout of an append, which may wait for the follower's disk. A large append gets another second for
/// each `APPEND_BYTES_PER_SECOND`.
const APPEND_TIMEOUT: Duration = Duration::from_secs(5);
const APPEND_BYTES_PER_SECOND: usize = 256 * 1024;
/// The timeout of one attempt to send a snapshot, including its installation by the follower. A longer transfer resumes
/// in the next attempt.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(60);
/// The interval between attempts to reach a peer. It does not grow, because a voter that returns must hear from the
/// leader before it starts an election.
const RECONNECT_INTERVAL: Duration = Duration::from_millis(100);
pub const SNAPSHOT_CHUNK_BYTES: usize = 512 * 1024;
/// The number of snapshot chunks that are buffered in memory on their way to the socket.
const SNAPSHOT_CHUNKS_QUEUED: usize = 2;
/// The size limit of a Raft message. One entry can exceed gRPC's default of 4 MiB, such as the creation of a topic with
/// very many partitions.
pub const MESSAGE_BYTES_MAX: usize = 64 * 1024 * 1024;

type Client = RaftServiceClient<Channel>;

/// The kinds of Raft traffic, each of which has its own connection to a peer.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
enum ConnectionPurpose {
    Replication,
    Heartbeat,
    Snapshot,
}

/// Connections by peer and purpose. They connect on first use, and again after a failure. Cheap to clone.
#[derive(Clone)]
pub struct Network {
    world: World,
    cluster_id: Arc<str>,
    identity: Arc<QuorumIdentity>,
    roster: Arc<QuorumRoster>,
    stale_copy_detector: Arc<StaleCopyDetector>,
    campaigns: Arc<Mutex<CampaignTimer>>,
    /// The timeout of a heartbeat, and the minimum timeout of an append.
    request_timeout: Duration,
    clients: Arc<Mutex<ClientTable>>,
    snapshot_requests: mpsc::Sender<()>,
}

type ClientTable = HashMap<(NodeId, ConnectionPurpose), (HostPort, Client)>;

impl Network {
    /// Creates the network, and a channel that receives a request for a new snapshot whenever the current one turns out
    /// to be corrupt.
    pub fn new(
        world: &World,
        options: &RaftOptions,
        identity: Arc<QuorumIdentity>,
        roster: Arc<QuorumRoster>,
        stale_copy_detector: Arc<StaleCopyDetector>,
        campaigns: Arc<Mutex<CampaignTimer>>,
    ) -> (Self, mpsc::Receiver<()>) {
        let lease = leader_lease(Duration::from_millis(options.leader_timeout_ms));
        let (snapshot_requests, requested) = mpsc::channel(1);
        let network = Self {
            world: world.clone(),
            cluster_id: options.cluster_id.clone(),
            identity,
            roster,
            stale_copy_detector,
            campaigns,
            request_timeout: Duration::from_millis(options.request_timeout_ms).max(lease),
            clients: Arc::default(),
            snapshot_requests,
        };
        (network, requested)
    }

    /// Requests a new snapshot if this one is corrupt or unreadable, because no follower could catch up from it.
    async fn replace_if_corrupt(&self, file: SnapshotFile) {
        let Err(error) = self.world.spawn_blocking(move || snapshot::read(&file).map(drop)).await else { return };
        tracing::warn!(
            event = "raft.snapshot_corrupt",
            recurring = "",
            remedy = "check the disk of this controller",
            "{error}; the controller writes a new one"
        );
        let _ = self.snapshot_requests.try_send(());
    }

    fn connection(&self, target: NodeId, member: &QuorumMember, purpose: ConnectionPurpose) -> PeerConnection {
        let heartbeats = HeartbeatPipeline::default();
        PeerConnection { network: self.clone(), target, member: member.clone(), purpose, heartbeats }
    }

    fn client(&self, target: NodeId, purpose: ConnectionPurpose, address: &HostPort) -> Client {
        let mut clients = self.clients.lock();
        if let Some((_, client)) = clients.get(&(target, purpose)).filter(|(known, _)| known == address) {
            return client.clone();
        }
        clients.retain(|(id, _), _| self.roster.member(*id).is_some());
        let client = lasting_client(&self.world, &self.cluster_id, Some(target), address)
            .max_decoding_message_size(MESSAGE_BYTES_MAX)
            .max_encoding_message_size(MESSAGE_BYTES_MAX);
        clients.insert((target, purpose), (address.clone(), client.clone()));
        client
    }
}

impl RaftNetworkFactory<TypeConfig> for Network {
    type Network = PeerConnection;

    async fn new_client(&mut self, target: NodeId, node: &QuorumMember) -> PeerConnection {
        self.connection(target, node, ConnectionPurpose::Replication)
    }

    async fn new_heartbeat_client(&mut self, target: NodeId, node: &QuorumMember) -> PeerConnection {
        self.connection(target, node, ConnectionPurpose::Heartbeat)
    }

    async fn new_snapshot_client(&mut self, target: NodeId, node: &QuorumMember) -> PeerConnection {
        self.connection(target, node, ConnectionPurpose::Snapshot)
    }
}

/// openraft's connection to one peer for one kind of traffic. openraft replaces it when the peer's address or directory
/// changes in the membership.
pub struct PeerConnection {
    network: Network,
    target: NodeId,
    member: QuorumMember,
    purpose: ConnectionPurpose,
    heartbeats: HeartbeatPipeline,
}

/// The destination of one call.
struct CallTarget {
    address: HostPort,
    client: Client,
    receiver: Option<proto::Receiver>,
}

impl PeerConnection {
    async fn next_target(&self) -> Result<CallTarget, Unreachable<TypeConfig>> {
        let Network { world, roster, stale_copy_detector, .. } = &self.network;
        stale_copy_detector.greeted().await;
        let address = roster.next_address(self.target, &self.member, world.instant());
        let client = self.network.client(self.target, self.purpose, &address);
        let receiver =
            stale_copy_detector.receiver(self.target, self.member.directory).map_err(Unreachable::from_string)?;
        Ok(CallTarget { address, client, receiver })
    }

    /// Rejects a response if this controller or the responder has meanwhile turned out to run on a stale copy of its
    /// directory.
    fn check_responder(&self, responder: Option<&proto::Process>) -> Result<(), Unreachable<TypeConfig>> {
        if self.network.stale_copy_detector.is_copy() {
            return Err(Unreachable::from_string("this controller runs on a copy of its directory"));
        }
        self.network.stale_copy_detector.meet(responder).map_err(Unreachable::from_string)
    }

    async fn call<T>(
        &self,
        address: &HostPort,
        limit: Duration,
        call: impl Future<Output = Result<tonic::Response<T>, Status>>,
    ) -> Result<T, RPCError<TypeConfig>> {
        match self.network.world.timeout(limit, call).await {
            Ok(Ok(response)) => {
                self.network.roster.on_answer(self.target, address);
                Ok(response.into_inner())
            }
            Ok(Err(status)) => Err(self.failed(address, &status)),
            Err(elapsed) => Err(RPCError::Unreachable(Unreachable::from_string(elapsed))),
        }
    }

    fn failed(&self, address: &HostPort, status: &Status) -> RPCError<TypeConfig> {
        self.network.stale_copy_detector.on_refusal(status);
        log_failure(&self.network.identity, address, status);
        RPCError::Unreachable(Unreachable::from_string(status.message()))
    }

    fn vote_request(&self, rpc: &VoteRequest<TypeConfig>, receiver: Option<proto::Receiver>) -> proto::VoteRequest {
        proto::VoteRequest {
            cluster_id: self.network.cluster_id.to_string(),
            vote: Some(convert::vote_to_proto(&rpc.vote)),
            last_log_id: rpc.last_log_id.as_ref().map(convert::log_id_to_proto),
            leadership_transfer: rpc.leadership_transfer_from.is_some(),
            receiver,
        }
    }
}

/// Logs a failed call to another controller, and passes the status to [`QuorumIdentity::on_refusal`].
pub fn log_failure(identity: &QuorumIdentity, peer: &HostPort, status: &Status) {
    identity.on_refusal(status);
    if let Some(reason) = odradek_node::grpc::refusal(status) {
        log_refusal(peer, &reason);
    } else if status.code() == Code::FailedPrecondition {
        // One of the two configurations is wrong, so both controllers log the refusal.
        tracing::error!(
            event = "quorum.refused", recurring = %peer, %peer,
            "another controller refuses this one: {}", status.message()
        );
    } else {
        tracing::debug!(%peer, %status, "no answer from a controller");
    }
}

/// Returns a client whose connection is kept only if it leads to this cluster, and to `controller` if that is given.
pub(super) fn lasting_client(
    world: &World,
    cluster_id: &str,
    controller: Option<NodeId>,
    address: &HostPort,
) -> Client {
    Client::new(Addressee { cluster_id, controller }.channel(world, &address.host, address.port))
}

/// Returns a client for a single call to whichever controller listens at `address`.
pub(super) fn client(world: &World, address: &HostPort) -> RaftServiceClient<Channel> {
    RaftServiceClient::new(odradek_node::grpc::channel(world, &address.host, address.port))
}

/// Logs that this controller and another one do not accept each other's credentials.
pub(super) fn log_refusal(peer: &HostPort, reason: &str) {
    tracing::error!(
        event = "quorum.not_trusted", recurring = %peer, %peer, reason,
        remedy = "compare the certificates, the credentials and super.users of both controllers",
        "the authentication or authorisation between two controllers failed"
    );
}

fn malformed(error: Malformed) -> RPCError<TypeConfig> {
    RPCError::Network(NetworkError::from_string(error))
}

fn vote_response(response: &proto::VoteResponse) -> Result<VoteResponse<TypeConfig>, Malformed> {
    let vote = convert::vote_from_proto(response.vote.as_ref())?;
    let last = response.last_log_id.as_ref().map(convert::log_id_from_proto);
    Ok(VoteResponse::new(vote, last, response.granted))
}

/// Converts the response to a request whose entries follow `previous` and end with `last`. Without entries, the two are
/// equal.
fn append_result(
    response: proto::AppendEntriesResponse,
    previous: Option<proto::LogId>,
    last: Option<proto::LogId>,
) -> Result<AppendResult, Malformed> {
    use proto::append_entries_response::Outcome;
    Ok(match response.outcome.ok_or(Malformed::Missing("outcome"))? {
        Outcome::Success(_) => Ok(last.as_ref().map(convert::log_id_from_proto)),
        Outcome::PartialSuccess(accepted) => Ok(Some(convert::log_id_from_proto(&accepted))),
        Outcome::Conflict(_) => {
            // A conflict is invalid without `previous`, because the start of the log cannot conflict.
            let previous = previous.ok_or(Malformed::Invalid("outcome.conflict"))?;
            Err(AppendError::Conflict { log_id: convert::log_id_from_proto(&previous), hint: None })
        }
        Outcome::HigherVote(vote) => Err(AppendError::HigherVote(convert::vote_from_proto(Some(&vote))?)),
    })
}

impl RaftNetworkV2<TypeConfig> for PeerConnection {
    type SnapshotData = SnapshotFile;

    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<AppendResult, RPCError<TypeConfig>> {
        let CallTarget { address, mut client, receiver } = self.next_target().await?;
        let request = proto::AppendEntriesRequest {
            cluster_id: self.network.cluster_id.to_string(),
            receiver,
            vote: Some(convert::vote_to_proto(&rpc.vote)),
            previous: rpc.prev_log_id.as_ref().map(convert::log_id_to_proto),
            entries: rpc.entries.iter().map(convert::entry_to_proto).collect(),
            committed: rpc.leader_commit.as_ref().map(convert::log_id_to_proto),
        };

        if self.purpose == ConnectionPurpose::Heartbeat {
            return self.heartbeat(client, address, request, option.soft_ttl()).await;
        }

        let previous = request.previous;
        let last = request.entries.last().map_or(previous, |entry| entry.log_id);
        let transfer = Duration::from_secs((request.encoded_len() / APPEND_BYTES_PER_SECOND) as u64);
        let limit = APPEND_TIMEOUT.max(self.network.request_timeout) + transfer;
        let response = self.call(&address, limit, client.append_entries(request)).await?;
        self.check_responder(response.responder.as_ref())?;
        append_result(response, previous, last).map_err(malformed)
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        let CallTarget { address, mut client, receiver } = self.next_target().await?;
        let response = self.call(&address, option.hard_ttl(), client.vote(self.vote_request(&rpc, receiver))).await?;
        self.check_responder(response.responder.as_ref())?;
        vote_response(&response).map_err(malformed)
    }

    async fn pre_vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        let CallTarget { address, mut client, receiver } = self.next_target().await?;
        let asked_at = self.network.world.instant();
        let response =
            self.call(&address, option.hard_ttl(), client.pre_vote(self.vote_request(&rpc, receiver))).await?;
        self.check_responder(response.responder.as_ref())?;
        if response.granted && self.network.campaigns.lock().has_yielded_since(asked_at) {
            return Err(RPCError::Unreachable(Unreachable::from_string(
                "this controller has yielded to another candidate",
            )));
        }
        vote_response(&response).map_err(malformed)
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + Send + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        let (chunks, queue) = mpsc::channel(SNAPSHOT_CHUNKS_QUEUED);
        let CallTarget { address, mut client, receiver } = self.next_target().await?;
        let mut start = proto::SnapshotStart {
            position: 0,
            cluster_id: self.network.cluster_id.to_string(),
            receiver,
            vote: Some(convert::vote_to_proto(&vote)),
            meta: Some(convert::meta_to_proto(&snapshot.meta)),
            bytes: snapshot.snapshot.length,
        };

        let call = async {
            start.position = client.resume_snapshot(start.clone()).await?.into_inner().position;

            let send = send_chunks(self.network.world.clone(), start, snapshot.snapshot.clone(), chunks);
            let receive = client.install_snapshot(tokio_stream::wrappers::ReceiverStream::new(queue));
            // A read error closes the stream early, so the receiver rejects the snapshot.
            let (response, sent) = futures::future::join(receive, send).await;
            if sent.is_err() || response.as_ref().is_err_and(|status| status.code() == Code::InvalidArgument) {
                self.network.replace_if_corrupt(snapshot.snapshot).await;
            }
            if let Err(error) = sent {
                return Err(Status::aborted(format!("the snapshot could not be read: {error}")));
            }
            response
        };

        tokio::select! {
            biased;
            closed = cancel => Err(StreamingError::Closed(closed)),
            response = self.call(&address, SNAPSHOT_TIMEOUT, call) => {
                let response = response.map_err(Unreachable::from_string)?;
                let vote = convert::vote_from_proto(response.vote.as_ref())
                    .map_err(NetworkError::from_string)?;
                Ok(SnapshotResponse::new(vote))
            }
        }
    }

    async fn transfer_leader(
        &mut self,
        rpc: TransferLeaderRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<TypeConfig>, RPCError<TypeConfig>> {
        let CallTarget { address, mut client, receiver } = self.next_target().await?;
        let request = proto::TransferLeaderRequest {
            cluster_id: self.network.cluster_id.to_string(),
            receiver,
            from: Some(convert::vote_to_proto(rpc.from_leader())),
            to: *rpc.to_node_id(),
            last_log_id: rpc.last_log_id().map(convert::log_id_to_proto),
        };
        let response = self.network.world.timeout(option.hard_ttl(), client.transfer_leader(request)).await;
        match response {
            Ok(Ok(_)) => Ok(Ok(())),
            Ok(Err(status)) if status.code() == Code::Aborted => {
                Ok(Err(TransferLeaderError::LogNotFlushed { expected: rpc.last_log_id().copied(), actual: None }))
            }
            Ok(Err(status)) => Err(self.failed(&address, &status)),
            Err(elapsed) => Err(RPCError::Unreachable(Unreachable::from_string(elapsed))),
        }
    }

    fn backoff(&self) -> Option<Backoff> {
        Some(Backoff::new(std::iter::repeat(RECONNECT_INTERVAL)))
    }
}

async fn send_chunks(
    world: World,
    start: proto::SnapshotStart,
    snapshot: SnapshotFile,
    chunks: mpsc::Sender<proto::InstallSnapshotRequest>,
) -> std::io::Result<()> {
    use proto::install_snapshot_request::Part;
    let length = start.bytes;
    let mut position = start.position;
    if chunks.send(proto::InstallSnapshotRequest { part: Some(Part::Start(start)) }).await.is_err() {
        return Ok(());
    }

    while position < length {
        let file = snapshot.file.clone();
        let bytes = (length - position).min(SNAPSHOT_CHUNK_BYTES as u64);
        let read = world.spawn_blocking(move || {
            let mut chunk = vec![0; bytes as usize];
            file.read_exact_at(&mut chunk, position).map(|()| chunk)
        });
        let chunk = Bytes::from(read.await?);
        position += chunk.len() as u64;
        // A send error means that the receiver has ended the stream. Its response has the reason.
        if chunks.send(proto::InstallSnapshotRequest { part: Some(Part::Chunk(chunk)) }).await.is_err() {
            break;
        }
    }
    Ok(())
}
