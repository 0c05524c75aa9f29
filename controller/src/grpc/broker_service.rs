//! The gRPC service for brokers: registration, liveness, metadata, ISR changes, commits to tiered storage, producer
//! IDs, and forwarded client requests. It translates messages, and leaves the decisions to the decider, or to the
//! quorum manager for requests about the quorum.
//!
//! A broker whose metadata has diverged from this controller's log is rejected (`history_guard`), except that it may
//! forward DescribeQuorum. With `odradek.node.certificates`, a broker may act only under the ID in its certificate. As
//! in Kafka, a broker is trusted to identify the clients of forwarded requests.

#![deny(clippy::unwrap_used, clippy::indexing_slicing)]

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use odradek_common::security::Resource;
use odradek_common::{BrokerEpoch, BrokerId, ErrorCode, LeaderEpoch, PartitionEpoch, PartitionIndex, TopicIdPartition};
use odradek_controller_core::access::Access;
use odradek_controller_core::alter_partition::AlterPartition;
use odradek_controller_core::directories::AssignDirectories;
use odradek_controller_core::unclean_recovery::ReportLogs;
use odradek_controller_core::{
    ApiError, Context, Decider, ForwardError, ForwardedApi, ForwardedRequest, forwarded_api,
};
use odradek_metadata::losses::Loss;
use odradek_metadata::shared_configs::admission_of;
use odradek_node::World;
use odradek_proto::broker as proto;
use odradek_proto::broker::broker_service_server::{BrokerService, BrokerServiceServer};
use odradek_wire::ApiKey;
use tonic::codegen::BoxStream;
use tonic::{Request, Response, Status, Streaming};

use super::access_control::CallGrant;
use super::admin::lists::until;
use super::broker_messages::{
    attempt, isr_change, isr_result, log_report, registration, remote_commit, usage_report, uuid,
};
use super::history_guard::{HistoryGuard, named_position};
use super::liveness_stream::LivenessStream;
use super::metadata_frames::{EncodedMessages, WithEncodedMessages};
use super::metadata_stream::MetadataStreams;
use super::port_probe::{PortProbe, is_served};
use crate::decider::{BatchNotes, DeciderHandle};
use crate::history;
use crate::membership::{QuorumCall, QuorumManager};
use crate::raft::RaftNode;

/// A broker that leads very many partitions reports all of their ISRs in one message.
const MESSAGE_BYTES_MAX: usize = 16 * 1024 * 1024;

/// Serves brokers on one controller.
pub struct BrokerApi {
    world: World,
    node: RaftNode,
    decider: DeciderHandle,
    quorum_manager: Arc<QuorumManager>,
    cluster_id: Arc<str>,
    /// The name of the controllers' listener.
    listener: Arc<str>,
    /// The ID of the next liveness stream. IDs increase, so a broker's newest stream has the highest.
    next_stream_id: AtomicU64,
    metadata_streams: Arc<MetadataStreams>,
    history: HistoryGuard,
}

impl BrokerApi {
    pub fn new(
        world: World,
        node: RaftNode,
        decider: DeciderHandle,
        manager: Arc<QuorumManager>,
        cluster_id: Arc<str>,
        listener: &str,
    ) -> WithEncodedMessages<BrokerServiceServer<Self>> {
        let listener = listener.into();
        let next_stream_id = AtomicU64::new(1);
        let metadata_streams = Arc::new(MetadataStreams::new(world.clone(), node.clone()));
        let history = HistoryGuard::new(world.clone(), node.view.clone(), decider.clone());
        let service = Self {
            history,
            node,
            decider,
            quorum_manager: manager,
            cluster_id,
            world,
            listener,
            next_stream_id,
            metadata_streams,
        };
        WithEncodedMessages(BrokerServiceServer::new(service).max_decoding_message_size(MESSAGE_BYTES_MAX))
    }

    /// Like [`from_broker`], but also rejects a broker whose metadata has diverged from this controller's log.
    async fn of_follower<T>(&self, request: Request<T>, broker_id: fn(&T) -> i32) -> Result<T, Status> {
        let position = named_position(request.metadata())?;
        let (request, _) = from_broker(request, broker_id)?;
        self.history.check_follower(BrokerId(broker_id(&request)), position).await?;
        Ok(request)
    }
}

/// Unwraps a request, after checking that the caller is not identified by its node certificate as another broker than
/// the one named.
fn from_broker<T>(request: Request<T>, broker_id: impl FnOnce(&T) -> i32) -> Result<(T, CallGrant), Status> {
    let grant = CallGrant::of(request.extensions())?;
    grant.check_broker(broker_id(request.get_ref()))?;
    Ok((request.into_inner(), grant))
}

#[tonic::async_trait]
impl BrokerService for BrokerApi {
    async fn register_broker(
        &self,
        request: Request<proto::RegisterBrokerRequest>,
    ) -> Result<Response<proto::RegisterBrokerResponse>, Status> {
        let position = named_position(request.metadata())?;
        let (request, grant) = from_broker(request, |request| request.broker_id)?;
        let mut request = registration(request)?;
        self.history.check_candidate(request.broker_id, position).await?;
        if let Some(existing) = self.node.view.image().broker(request.broker_id).cloned()
            && request.may_be_copy_of(&existing)
            && request.is_elsewhere_than(&existing)
        {
            request.is_old_address_served = is_served(&self.world, &self.node.view.image(), &existing).await;
        }

        let admission = admission_of(&request.features, &request.endpoints);
        let epoch = match grant.security.check_broker(request.broker_id.0, &admission) {
            Ok(()) => self.decider.decide(move |decider, context| decider.register_broker(context, &request)).await?,
            Err(refusal) => Err(ApiError::new(ErrorCode::InvalidConfig, refusal.to_string())),
        };
        Ok(Response::new(match epoch {
            Ok(epoch) => proto::RegisterBrokerResponse {
                broker_epoch: epoch.0,
                position: Some(self.node.view.copy().lineage.position().into()),
                ..Default::default()
            },
            Err(error) => proto::RegisterBrokerResponse {
                error_code: i32::from(error.code.code()),
                error_message: error.message,
                broker_epoch: -1,
                position: None,
            },
        }))
    }

    async fn liveness(
        &self,
        request: Request<Streaming<proto::LivenessRequest>>,
    ) -> Result<Response<BoxStream<proto::LivenessResponse>>, Status> {
        let id = self.next_stream_id.fetch_add(1, Ordering::Relaxed);
        let probe = PortProbe::new(self.world.clone(), self.node.view.clone());
        let grant = CallGrant::of(request.extensions())?;
        let stream = LivenessStream::new(
            self.decider.clone(),
            self.history.clone(),
            request.into_inner(),
            id,
            probe,
            grant.clone(),
        );
        Ok(Response::new(until(Box::pin(stream.responses()), grant.revoked())))
    }

    async fn metadata(
        &self,
        request: Request<proto::MetadataRequest>,
    ) -> Result<Response<BoxStream<proto::MetadataUpdate>>, Status> {
        let position = named_position(request.metadata())?;
        let (request, grant) = from_broker(request, |request| request.broker_id)?;
        if *request.cluster_id != *self.cluster_id {
            let message = format!(
                "this controller belongs to cluster {}, broker {} to cluster {}: check `controller.quorum.voters` and \
                 `log.dirs` there",
                self.cluster_id, request.broker_id, request.cluster_id
            );
            return Err(Status::invalid_argument(message));
        }

        let streams = self.metadata_streams.clone();
        let next_offset = request.next_offset;
        let open = move || until(streams.clone().follow(next_offset, position), grant.clone().revoked());
        // This empty stream is a placeholder, which `WithEncodedMessages` replaces with the pre-encoded messages.
        let mut response = Response::new(Box::pin(futures::stream::empty()) as BoxStream<_>);
        response.extensions_mut().insert(EncodedMessages(Arc::new(open)));
        Ok(response)
    }

    async fn alter_partition(
        &self,
        request: Request<proto::AlterPartitionRequest>,
    ) -> Result<Response<proto::AlterPartitionResponse>, Status> {
        let request = self.of_follower(request, |request| request.broker_id).await?;
        let changes = request.partitions.into_iter().map(isr_change).collect::<Result<_, _>>()?;
        let wanted = AlterPartition {
            broker_id: BrokerId(request.broker_id),
            broker_epoch: BrokerEpoch(request.broker_epoch),
            partitions: changes,
        };
        let results = self.decider.decide(move |decider, context| decider.alter_partition(context, &wanted)).await?;
        Ok(Response::new(match results {
            Ok(results) => proto::AlterPartitionResponse {
                error_code: 0,
                partitions: results.into_iter().map(isr_result).collect(),
            },
            Err(error) => {
                proto::AlterPartitionResponse { error_code: i32::from(error.code.code()), partitions: Vec::new() }
            }
        }))
    }

    async fn assign_directories(
        &self,
        request: Request<proto::AssignDirectoriesRequest>,
    ) -> Result<Response<proto::AssignDirectoriesResponse>, Status> {
        let request = self.of_follower(request, |request| request.broker_id).await?;
        let replica = |replica: &proto::ReplicaDirectory| {
            let topic_id = uuid(&replica.topic_id, "topic_id")?;
            let partition = PartitionIndex(replica.partition);
            Ok((TopicIdPartition { topic_id, partition }, uuid(&replica.directory_id, "directory_id")?))
        };
        let wanted = AssignDirectories {
            broker_id: BrokerId(request.broker_id),
            broker_epoch: BrokerEpoch(request.broker_epoch),
            replicas: request.replicas.iter().map(replica).collect::<Result<_, Status>>()?,
        };

        let decided = self.decider.decide(move |decider, context| decider.assign_directories(context, &wanted)).await?;
        Ok(Response::new(match decided {
            Ok(codes) => proto::AssignDirectoriesResponse {
                error_code: 0,
                error_codes: codes.iter().map(|code| i32::from(code.code())).collect(),
            },
            Err(error) => {
                proto::AssignDirectoriesResponse { error_code: i32::from(error.code.code()), error_codes: Vec::new() }
            }
        }))
    }

    async fn report_logs(
        &self,
        request: Request<proto::ReportLogsRequest>,
    ) -> Result<Response<proto::ReportLogsResponse>, Status> {
        let request = self.of_follower(request, |request| request.broker_id).await?;
        let wanted = ReportLogs {
            broker_id: BrokerId(request.broker_id),
            broker_epoch: BrokerEpoch(request.broker_epoch),
            logs: request.logs.iter().map(log_report).collect::<Result<_, Status>>()?,
        };

        let departures = wanted.logs.iter().zip(&request.logs);
        let departures =
            departures.filter_map(|(log, sent)| Some((log.partition, LeaderEpoch(sent.leaves_for_repair_at?))));
        let departures = Vec::from_iter(departures);
        let has_left = !departures.is_empty();
        if has_left && departures.len() < wanted.logs.len() {
            return Err(Status::invalid_argument("all logs of a request have leaves_for_repair_at, or none has"));
        }

        let decide = move |decider: &mut Decider, context: &mut Context<'_>| {
            if has_left {
                decider.leave_for_repair(context, wanted.broker_id, wanted.broker_epoch, &departures)
            } else {
                decider.report_logs(context, &wanted)
            }
        };
        let decided = self.decider.decide(decide).await?;

        let result = |result: Result<PartitionEpoch, ErrorCode>| match result {
            Ok(epoch) => proto::LogReportResult { error_code: 0, partition_epoch: epoch.0, has_left },
            Err(code) => {
                proto::LogReportResult { error_code: i32::from(code.code()), partition_epoch: -1, has_left: false }
            }
        };
        Ok(Response::new(match decided {
            Ok(results) => {
                proto::ReportLogsResponse { error_code: 0, results: results.into_iter().map(result).collect() }
            }
            Err(error) => proto::ReportLogsResponse { error_code: i32::from(error.code.code()), results: Vec::new() },
        }))
    }

    async fn report_losses(
        &self,
        request: Request<proto::ReportLossesRequest>,
    ) -> Result<Response<proto::ReportLossesResponse>, Status> {
        let request = self.of_follower(request, |request| request.broker_id).await?;
        let broker = BrokerId(request.broker_id);
        let epoch = BrokerEpoch(request.broker_epoch);
        let losses = request.losses.iter().map(Loss::try_from).collect::<Result<Vec<_>, _>>();
        let losses = losses.map_err(|error| Status::invalid_argument(error.to_string()))?;
        let decided =
            self.decider.decide(move |decider, context| decider.report_losses(context, broker, epoch, losses)).await?;
        let error_code = decided.err().map_or(0, |error| i32::from(error.code.code()));
        Ok(Response::new(proto::ReportLossesResponse { error_code }))
    }

    async fn report_usage(
        &self,
        request: Request<proto::ReportUsageRequest>,
    ) -> Result<Response<proto::ReportUsageResponse>, Status> {
        let report = usage_report(self.of_follower(request, |request| request.broker_id).await?)?;
        Ok(Response::new(match self.decider.decide(move |decider, _| decider.report_usage(report)).await? {
            Ok(wants_all) => proto::ReportUsageResponse { error_code: 0, wants_all },
            Err(error) => proto::ReportUsageResponse { error_code: i32::from(error.code.code()), wants_all: false },
        }))
    }

    async fn commit_remote(
        &self,
        request: Request<proto::CommitRemoteRequest>,
    ) -> Result<Response<proto::CommitRemoteResponse>, Status> {
        let wanted = remote_commit(self.of_follower(request, |request| request.broker_id).await?)?;
        let decided = self.decider.decide(move |decider, context| decider.commit_remote(context, &wanted)).await?;
        let code = |result: Result<(), ErrorCode>| result.err().map_or(0, |code| i32::from(code.code()));
        Ok(Response::new(match decided {
            Ok(results) => {
                proto::CommitRemoteResponse { error_code: 0, head_errors: results.into_iter().map(code).collect() }
            }
            Err(error) => {
                proto::CommitRemoteResponse { error_code: i32::from(error.code.code()), head_errors: Vec::new() }
            }
        }))
    }

    async fn allocate_producer_ids(
        &self,
        request: Request<proto::AllocateProducerIdsRequest>,
    ) -> Result<Response<proto::AllocateProducerIdsResponse>, Status> {
        let request = self.of_follower(request, |request| request.broker_id).await?;
        let broker = BrokerId(request.broker_id);
        let epoch = BrokerEpoch(request.broker_epoch);
        let block =
            self.decider.decide(move |decider, context| decider.allocate_producer_ids(context, broker, epoch)).await?;
        Ok(Response::new(match block {
            Ok(block) => proto::AllocateProducerIdsResponse {
                error_code: 0,
                first_producer_id: block.first.0,
                count: block.count,
            },
            Err(error) => proto::AllocateProducerIdsResponse {
                error_code: i32::from(error.code.code()),
                first_producer_id: -1,
                count: 0,
            },
        }))
    }

    async fn forward(
        &self,
        request: Request<proto::ForwardRequest>,
    ) -> Result<Response<proto::ForwardResponse>, Status> {
        let position = named_position(request.metadata())?;
        let (request, grant) = from_broker(request, |request| request.broker_id)?;
        let is_diverged = match self.history.check_follower(BrokerId(request.broker_id), position).await {
            Ok(()) => false,
            // Let DescribeQuorum through, because `odradek status` learns about the divergence from it.
            Err(_) if request.api_key == i32::from(ApiKey::DescribeQuorum.code()) => true,
            Err(refusal) => return Err(refusal),
        };

        let authorizer = &grant.rights.authorizer;
        // A request without a client comes from a standby controller that queries the metadata offset.
        let has_client = request.context.is_some();
        let access = if has_client {
            Access::forwarded(authorizer.policy().cloned(), request.context.as_ref())
        } else {
            grant.access()
        };

        let unsupported =
            || Status::invalid_argument(format!("no API {} version {}", request.api_key, request.api_version));
        let api_key = i16::try_from(request.api_key).map_err(|_| unsupported())?;
        let version = i16::try_from(request.api_version).map_err(|_| unsupported())?;
        let attempt = attempt(&request)?;
        let body = request.body;
        let audit = |access: &Access| {
            if let Some((caller, api)) = access.caller().filter(|_| has_client).zip(ApiKey::from_code(api_key)) {
                authorizer.audit(caller, api.name(), access.denials());
            }
        };

        let of_quorum =
            ApiKey::from_code(api_key).filter(|_| matches!(forwarded_api(api_key), Some(ForwardedApi::QuorumState)));
        let (body, metadata_offset) = if let Some(api_key) = of_quorum {
            let listener = &*self.listener;
            let cluster_id = &*self.cluster_id;
            let first_sent_after = request.first_sent_after;
            let call =
                QuorumCall { api_key, version, listener, cluster_id, security: &grant.security, first_sent_after };

            // Fail unless this controller is active, because only then is it sure to have the newest ACLs.
            self.decider.decide(|decider, _| decider.answer(())).await?;
            let mut access = access;
            let allowed = access.authorize(&self.node.view.image(), call.operation(), Resource::Cluster);
            audit(&access);
            let body = match allowed {
                Ok(()) => call.answer(&self.quorum_manager, body).await?,
                Err(denial) => call.response(Some(denial)),
            };
            // The broker waits for this metadata offset before it responds. A diverged broker must not wait.
            (body, if is_diverged { -1 } else { self.node.view.progress().offset })
        } else {
            let author = request.context.map(|sender| {
                history::author(&sender.principal, &sender.client_id, &sender.client_address, &sender.software)
            });
            let notes = BatchNotes { author, ..BatchNotes::default() };

            if api_key == ApiKey::AlterPartitionReassignments.code() {
                self.decider.await_reports().await;
            }
            let request = ForwardedRequest { api_key, version, body, attempt };
            let ((body, access), offset) = self.decider.forward(request, access, notes).await?;
            audit(&access);
            (body, offset)
        };

        if let Err(ForwardError::OutcomeUnknown) = body {
            let response = proto::ForwardResponse { outcome_unknown: true, metadata_offset, ..Default::default() };
            return Ok(Response::new(response));
        }
        let body = body.map_err(|error| match error {
            ForwardError::UnknownApi(_) | ForwardError::Decode(_) => Status::invalid_argument(error.to_string()),
            ForwardError::Encode(_) | ForwardError::OutcomeUnknown => Status::internal(error.to_string()),
        })?;
        Ok(Response::new(proto::ForwardResponse { body, metadata_offset, outcome_unknown: false }))
    }
}
