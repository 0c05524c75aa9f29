//! The gRPC service for operators and tools. The table at the end maps each call to its handler.
//!
//! - `routing`: dispatches a gRPC request to its row of the table
//! - `call`: what all calls share: deadline, cluster ID, and the wait for a metadata offset
//! - `once`: dry runs, and deduplication of changes by request ID
//! - `lists`: pagination and streams
//! - `visibility`: filters the history of changes by the caller's permissions
//! - `v1`: the one call that controllers of release 0.6.0 make under an older name

#![deny(clippy::unwrap_used, clippy::indexing_slicing)]

mod acls;
mod backups;
mod balance;
mod brokers;
mod call;
mod changes;
mod configs;
mod cutover;
mod deleted_topics;
mod features;
mod fields;
mod group_polls;
pub(super) mod lists;
mod losses;
mod mirrors;
mod once;
mod partitions;
mod peers;
mod quorum_changes;
mod quorum_status;
mod quotas;
mod relayed;
mod routing;
mod serving;
mod topics;
mod users;
pub(super) mod v1;
mod visibility;

use std::sync::Arc;
use std::time::Duration;

use odradek_node::World;
use odradek_proto::admin as proto;
use odradek_proto::call::{ADMIN_SERVICE, AdminCall};
use tonic::codec::CompressionEncoding::Gzip;
use tonic::service::Routes;
use tonic_health::ServingStatus;
use tonic_health::pb::health_server::HealthServer;
use tonic_health::server::{HealthReporter, HealthService};

use self::call::Call;
use self::group_polls::GroupPolls;
use self::once::RunningRequests;
use self::peers::PeerControllers;
use self::routing::{AdminRouter, MethodHandler};
use crate::decider::DeciderHandle;
use crate::membership::QuorumManager;
use crate::mirrors::MirrorManager;
use crate::raft::{RaftNode, RaftOptions};

/// The size limit of a health check request. It is unauthenticated, so it must not make Raft's thread decompress much
/// data.
const HEALTH_BYTES_MAX: usize = 1024;
/// The service name that gRPC health checks report as serving only on the active controller.
const ACTIVE_CONTROLLER: &str = "odradek.active";
/// How often the health status is refreshed while this controller reaches its quorum, and (`UNHEALTHY_INTERVAL`) while
/// it does not. A leader change refreshes it immediately.
const HEALTHY_INTERVAL: Duration = Duration::from_secs(1);
const UNHEALTHY_INTERVAL: Duration = Duration::from_millis(200);

/// Serves operators on one controller. Cheap to clone.
#[derive(Clone)]
pub struct AdminApi {
    world: World,
    node: RaftNode,
    decider: DeciderHandle,
    quorum_manager: Arc<QuorumManager>,
    mirrors: MirrorManager,
    cluster_id: Arc<str>,
    peers: Arc<PeerControllers>,
    running: RunningRequests,
    group_polls: GroupPolls,
    health: HealthReporter,
}

impl AdminApi {
    pub fn new(
        world: World,
        node: RaftNode,
        decider: DeciderHandle,
        manager: Arc<QuorumManager>,
        mirrors: MirrorManager,
        options: &RaftOptions,
    ) -> Self {
        let cluster_id = options.cluster_id.clone();
        let peers = Arc::new(PeerControllers::new(&world, cluster_id.clone(), node.roster.clone(), node.view.clone()));
        Self {
            world,
            node,
            decider,
            quorum_manager: manager,
            mirrors,
            cluster_id,
            peers,
            running: RunningRequests::default(),
            group_polls: GroupPolls::default(),
            health: HealthReporter::new(),
        }
    }

    /// Returns the routes for the admin API, gRPC health checks, and both versions of server reflection.
    pub fn routes(&self) -> anyhow::Result<Routes> {
        let reflection = || {
            tonic_reflection::server::Builder::configure()
                .register_encoded_file_descriptor_set(odradek_proto::DESCRIPTORS)
                .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
                .register_encoded_file_descriptor_set(tonic_types::pb::FILE_DESCRIPTOR_SET)
        };

        let admin = AdminRouter { api: self.clone() };
        // The health checks of gRPC's C core (Python, C++) offer gzip, and cannot read a compressed response.
        let health = HealthServer::new(HealthService::from_health_reporter(self.health.clone()));
        Ok(Routes::new(admin.clone())
            .add_service(v1::QuorumStatusV1(admin))
            .add_service(health.accept_compressed(Gzip).max_decoding_message_size(HEALTH_BYTES_MAX))
            .add_service(reflection().build_v1()?.accept_compressed(Gzip))
            .add_service(reflection().build_v1alpha()?.accept_compressed(Gzip)))
    }

    /// Runs the background work: health status, polling the other controllers, and logging requested changes. Never
    /// returns.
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
                for (name, serves) in [(ADMIN_SERVICE, has_quorum), (ACTIVE_CONTROLLER, is_active)] {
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

macro_rules! methods {
    (
        single { $($request:ident => $handler:path;)* }
        streams { $($stream_request:ident => $stream_handler:path;)* }
    ) => {
        &[
            $((proto::$request::METHOD, |api, request| api.serve::<proto::$request, _>(request, $handler)),)*
            $((proto::$stream_request::METHOD, |api, request| {
                api.serve_stream::<proto::$stream_request, _>(request, $stream_handler)
            }),)*
        ]
    };
}

const METHODS: &[(&str, MethodHandler)] = methods! {
    single {
        CreateTopicRequest => topics::create;
        BatchCreateTopicsRequest => topics::create_all;
        ListTopicsRequest => topics::list;
        DescribeTopicRequest => topics::describe;
        DeleteTopicRequest => topics::delete;
        BatchDeleteTopicsRequest => topics::delete_all;
        ListDeletedTopicsRequest => deleted_topics::list;
        UndeleteTopicRequest => deleted_topics::undelete;
        CreatePartitionsRequest => topics::create_partitions;
        BatchCreatePartitionsRequest => topics::create_partitions_of_all;
        ListOffsetsRequest => relayed::list_offsets;
        DeleteRecordsRequest => Call::relay_change;
        ListBrokersRequest => brokers::list;
        FenceBrokerRequest => brokers::fence;
        UnfenceBrokerRequest => brokers::unfence;
        UnregisterBrokerRequest => brokers::unregister;
        DecommissionBrokerRequest => brokers::decommission;
        RecommissionBrokerRequest => brokers::recommission;
        DescribeDecommissionRequest => brokers::describe_decommission;
        AlterReplicaLogDirsRequest => Call::relay_change;
        ElectLeadersRequest => partitions::elect_leaders;
        PlanReassignmentRequest => partitions::plan_reassignment;
        AlterReassignmentsRequest => partitions::alter_reassignments;
        ListReassignmentsRequest => partitions::list_reassignments;
        DescribeBalanceRequest => balance::describe;
        PauseBalanceRequest => balance::pause;
        SetMaintenanceRequest => balance::set_maintenance;
        ListLossesRequest => losses::list;
        AcknowledgeLossesRequest => losses::acknowledge;
        ListConfigsRequest => configs::list;
        AlterConfigsRequest => configs::alter;
        BatchAlterConfigsRequest => configs::alter_all;
        SetLogLevelsRequest => Call::relay_change;
        QuorumStatusRequest => quorum_status::describe;
        AddControllerRequest => quorum_changes::add;
        RemoveControllerRequest => quorum_changes::remove;
        MoveControllerRequest => quorum_changes::relocate;
        DescribeFeaturesRequest => features::describe;
        UpdateFeatureRequest => features::update;
        ListGroupsRequest => relayed::list_groups;
        DescribeGroupRequest => relayed::describe_group;
        DeleteGroupsRequest => Call::relay_change;
        RemoveGroupMembersRequest => Call::relay_change;
        ResetOffsetsRequest => changes::reset_offsets;
        DeleteOffsetsRequest => Call::relay_change;
        DescribeProducersRequest => relayed::describe_producers;
        DescribeTransactionsRequest => relayed::describe_transactions;
        FenceProducersRequest => Call::relay_change;
        AbortTransactionRequest => Call::relay_change;
        ListUsersRequest => users::list;
        SetUserPasswordRequest => users::set_password;
        DeleteUserRequest => users::delete;
        ListAclsRequest => acls::list;
        AlterAclsRequest => acls::alter;
        DescribeAccessRequest => acls::describe_access;
        ListQuotasRequest => quotas::list;
        AlterQuotasRequest => quotas::alter;
        ListChangesRequest => changes::list;
        ListReversibleChangesRequest => changes::list_reversible;
        RestoreTopicsRequest => backups::restore_topics;
        RestoreCredentialsRequest => backups::restore_credentials;
        CreateMirrorRequest => mirrors::create;
        ListMirrorsRequest => mirrors::list;
        DescribeMirrorRequest => mirrors::describe;
        AlterMirrorRequest => mirrors::alter;
        DeleteMirrorRequest => mirrors::delete;
        PromoteMirrorRequest => cutover::promote;
        ReverseMirrorRequest => cutover::reverse;
        TruncateMirrorRequest => cutover::truncate;
    }
    streams {
        DescribeTopicsRequest => topics::describe_all;
        WatchDecommissionRequest => brokers::watch_decommission;
        DescribeLogDirsRequest => relayed::describe_log_dirs;
        WatchReassignmentsRequest => partitions::watch_reassignments;
        DescribeConfigsRequest => relayed::describe_configs;
        DescribeGroupsRequest => relayed::describe_groups;
        ListTransactionsRequest => relayed::list_transactions;
        WatchRequest => changes::watch;
        ExportMetadataRequest => backups::export;
        VerifyMirrorRequest => cutover::verify;
    }
};
