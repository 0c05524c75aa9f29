//! The gRPC service for operators and tools. The table at the end maps each call to a function of the module for its subject.
//!
//! - `call`: the steps that all calls share: deadline, cluster id, the checks in `fields`, and the wait for a metadata offset
//! - `once`: dry runs and request ids of changes
//! - `lists`: pages and streams
//! - `visibility`: the changes that a caller may see
//! - `v1`: the first version of the API, served by the same functions

#![deny(clippy::unwrap_used, clippy::indexing_slicing)]

mod acls;
mod backups;
mod brokers;
mod call;
mod changes;
mod configs;
mod cutover;
mod deleted_topics;
mod features;
mod fields;
pub(super) mod lists;
mod mirrors;
mod once;
mod partitions;
mod peers;
mod quorum_changes;
mod quorum_status;
mod quotas;
mod relayed;
mod topics;
mod users;
mod v1;
mod visibility;

use std::sync::Arc;
use std::time::Duration;

use odradek_node::World;
use odradek_proto::admin as proto;
use odradek_proto::admin::admin_service_server::{AdminService, AdminServiceServer};
use odradek_proto::call::{AdminCall, AdminVersion};
use tonic::codec::CompressionEncoding::Gzip;
use tonic::codegen::BoxStream;
use tonic::service::Routes;
use tonic::{Request, Response, Status};
use tonic_health::ServingStatus;
use tonic_health::pb::health_server::HealthServer;
use tonic_health::server::{HealthReporter, HealthService};

use self::call::Call;
use self::once::RunningRequests;
use self::peers::PeerControllers;
use crate::decider::DeciderHandle;
use crate::membership::QuorumSteward;
use crate::mirrors::MirrorSteward;
use crate::raft::{RaftNode, RaftOptions};

/// A request may name very many partitions. The limit holds after decompression, too.
const MESSAGE_BYTES_MAX: usize = 16 * 1024 * 1024;
/// A health check needs no identity, so it must not make Raft's thread decompress much.
const HEALTH_BYTES_MAX: usize = 1024;
/// A name for health checks that only the active controller serves.
const ACTIVE_CONTROLLER: &str = "odradek.active";
/// A change of the leader is an event. The contact with the quorum is checked: rarely while it exists, and often while it does not.
const HEALTHY_INTERVAL: Duration = Duration::from_secs(1);
const UNHEALTHY_INTERVAL: Duration = Duration::from_millis(200);

/// Serves operators on one controller. Cheap to clone.
#[derive(Clone)]
pub struct AdminApi {
    world: World,
    node: RaftNode,
    decider: DeciderHandle,
    steward: Arc<QuorumSteward>,
    mirrors: MirrorSteward,
    cluster_id: Arc<str>,
    peers: Arc<PeerControllers>,
    running: RunningRequests,
    health: HealthReporter,
}

impl AdminApi {
    pub fn new(
        world: World,
        node: RaftNode,
        decider: DeciderHandle,
        steward: Arc<QuorumSteward>,
        mirrors: MirrorSteward,
        options: &RaftOptions,
    ) -> Self {
        let cluster_id = options.cluster_id.clone();
        let peers = Arc::new(PeerControllers::new(&world, node.roster.clone(), node.view.clone()));
        Self {
            world,
            node,
            decider,
            steward,
            mirrors,
            cluster_id,
            peers,
            running: RunningRequests::default(),
            health: HealthReporter::new(),
        }
    }

    /// Both versions of the API, health checks, and both versions of reflection.
    pub fn routes(&self) -> anyhow::Result<Routes> {
        let reflection = || {
            tonic_reflection::server::Builder::configure()
                .register_encoded_file_descriptor_set(odradek_proto::DESCRIPTORS)
                .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
                .register_encoded_file_descriptor_set(tonic_types::pb::FILE_DESCRIPTOR_SET)
        };
        let admin =
            AdminServiceServer::new(self.clone()).accept_compressed(Gzip).max_decoding_message_size(MESSAGE_BYTES_MAX);
        // The health checks of gRPC's C core (Python, C++) offer gzip, and cannot read a compressed response.
        let health = HealthServer::new(HealthService::from_health_reporter(self.health.clone()));
        Ok(Routes::new(admin.clone().send_compressed(Gzip))
            .add_service(v1::FirstVersion(admin))
            .add_service(health.accept_compressed(Gzip).max_decoding_message_size(HEALTH_BYTES_MAX))
            .add_service(reflection().build_v1()?.accept_compressed(Gzip))
            .add_service(reflection().build_v1alpha()?.accept_compressed(Gzip)))
    }

    /// The work beside the calls. Never ends.
    pub async fn run(&self) {
        futures::join!(self.report_health(), self.peers.keep_contact(), changes::log_requested(self));
    }

    async fn report_health(&self) {
        let mut reported = None;
        loop {
            let has_quorum =
                self.node.hears_majority(self.world.instant()) && !self.node.view.image().cluster_id().is_empty();
            let is_active = has_quorum && self.node.raft.is_leader();
            if reported.replace((has_quorum, is_active)) != Some((has_quorum, is_active)) {
                for (name, serves) in [
                    (AdminVersion::V1.service(), has_quorum),
                    (AdminVersion::V2.service(), has_quorum),
                    (ACTIVE_CONTROLLER, is_active),
                ] {
                    let status = if serves { ServingStatus::Serving } else { ServingStatus::NotServing };
                    self.health.set_service_status(name, status).await;
                }
            }
            tokio::select! {
                biased;
                () = self.node.leader_changed() => {}
                () = self.world.sleep_aligned(if has_quorum { HEALTHY_INTERVAL } else { UNHEALTHY_INTERVAL }) => {}
            }
        }
    }
}

macro_rules! calls {
    (
        single { $($method:ident($request:ident) => $handler:path;)* }
        streams { $($streaming:ident($stream_request:ident) => $stream_handler:path;)* }
    ) => {
        #[tonic::async_trait]
        impl AdminService for AdminApi {
            $(async fn $method(
                &self,
                request: Request<proto::$request>,
            ) -> Result<Response<<proto::$request as AdminCall>::Response>, Status> {
                self.serve(request, $handler).await
            })*

            $(async fn $streaming(
                &self,
                request: Request<proto::$stream_request>,
            ) -> Result<Response<BoxStream<<proto::$stream_request as AdminCall>::Response>>, Status> {
                self.serve_stream(request, $stream_handler).await
            })*
        }
    };
}

calls! {
    single {
        create_topic(CreateTopicRequest) => topics::create;
        batch_create_topics(BatchCreateTopicsRequest) => topics::create_all;
        list_topics(ListTopicsRequest) => topics::list;
        describe_topic(DescribeTopicRequest) => topics::describe;
        delete_topic(DeleteTopicRequest) => topics::delete;
        batch_delete_topics(BatchDeleteTopicsRequest) => topics::delete_all;
        list_deleted_topics(ListDeletedTopicsRequest) => deleted_topics::list;
        undelete_topic(UndeleteTopicRequest) => deleted_topics::undelete;
        create_partitions(CreatePartitionsRequest) => topics::create_partitions;
        batch_create_partitions(BatchCreatePartitionsRequest) => topics::create_partitions_of_all;
        list_offsets(ListOffsetsRequest) => relayed::list_offsets;
        delete_records(DeleteRecordsRequest) => Call::relay_change;
        list_brokers(ListBrokersRequest) => brokers::list;
        fence_broker(FenceBrokerRequest) => brokers::fence;
        unfence_broker(UnfenceBrokerRequest) => brokers::unfence;
        unregister_broker(UnregisterBrokerRequest) => brokers::unregister;
        decommission_broker(DecommissionBrokerRequest) => brokers::decommission;
        recommission_broker(RecommissionBrokerRequest) => brokers::recommission;
        describe_decommission(DescribeDecommissionRequest) => brokers::describe_decommission;
        alter_replica_log_dirs(AlterReplicaLogDirsRequest) => Call::relay_change;
        elect_leaders(ElectLeadersRequest) => partitions::elect_leaders;
        plan_reassignment(PlanReassignmentRequest) => partitions::plan_reassignment;
        alter_reassignments(AlterReassignmentsRequest) => partitions::alter_reassignments;
        list_reassignments(ListReassignmentsRequest) => partitions::list_reassignments;
        list_configs(ListConfigsRequest) => configs::list;
        alter_configs(AlterConfigsRequest) => configs::alter;
        batch_alter_configs(BatchAlterConfigsRequest) => configs::alter_all;
        set_log_levels(SetLogLevelsRequest) => Call::relay_change;
        quorum_status(QuorumStatusRequest) => quorum_status::describe;
        add_controller(AddControllerRequest) => quorum_changes::add;
        remove_controller(RemoveControllerRequest) => quorum_changes::remove;
        move_controller(MoveControllerRequest) => quorum_changes::relocate;
        describe_features(DescribeFeaturesRequest) => features::describe;
        update_feature(UpdateFeatureRequest) => features::update;
        list_groups(ListGroupsRequest) => relayed::list_groups;
        describe_group(DescribeGroupRequest) => relayed::describe_group;
        delete_groups(DeleteGroupsRequest) => Call::relay_change;
        remove_group_members(RemoveGroupMembersRequest) => Call::relay_change;
        reset_offsets(ResetOffsetsRequest) => changes::reset_offsets;
        delete_offsets(DeleteOffsetsRequest) => Call::relay_change;
        describe_producers(DescribeProducersRequest) => relayed::describe_producers;
        describe_transactions(DescribeTransactionsRequest) => relayed::describe_transactions;
        fence_producers(FenceProducersRequest) => Call::relay_change;
        abort_transaction(AbortTransactionRequest) => Call::relay_change;
        list_users(ListUsersRequest) => users::list;
        set_user_password(SetUserPasswordRequest) => users::set_password;
        delete_user(DeleteUserRequest) => users::delete;
        list_acls(ListAclsRequest) => acls::list;
        alter_acls(AlterAclsRequest) => acls::alter;
        describe_access(DescribeAccessRequest) => acls::describe_access;
        list_quotas(ListQuotasRequest) => quotas::list;
        alter_quotas(AlterQuotasRequest) => quotas::alter;
        list_changes(ListChangesRequest) => changes::list;
        list_reversible_changes(ListReversibleChangesRequest) => changes::list_reversible;
        restore_topics(RestoreTopicsRequest) => backups::restore_topics;
        restore_credentials(RestoreCredentialsRequest) => backups::restore_credentials;
        create_mirror(CreateMirrorRequest) => mirrors::create;
        list_mirrors(ListMirrorsRequest) => mirrors::list;
        describe_mirror(DescribeMirrorRequest) => mirrors::describe;
        alter_mirror(AlterMirrorRequest) => mirrors::alter;
        delete_mirror(DeleteMirrorRequest) => mirrors::delete;
        promote_mirror(PromoteMirrorRequest) => cutover::promote;
        reverse_mirror(ReverseMirrorRequest) => cutover::reverse;
        truncate_mirror(TruncateMirrorRequest) => cutover::truncate;
    }
    streams {
        describe_topics(DescribeTopicsRequest) => topics::describe_all;
        watch_decommission(WatchDecommissionRequest) => brokers::watch_decommission;
        describe_log_dirs(DescribeLogDirsRequest) => relayed::describe_log_dirs;
        watch_reassignments(WatchReassignmentsRequest) => partitions::watch_reassignments;
        describe_configs(DescribeConfigsRequest) => relayed::describe_configs;
        describe_groups(DescribeGroupsRequest) => relayed::describe_groups;
        list_transactions(ListTransactionsRequest) => relayed::list_transactions;
        watch(WatchRequest) => changes::watch;
        export_metadata(ExportMetadataRequest) => backups::export;
        verify_mirror(VerifyMirrorRequest) => cutover::verify;
    }
}
