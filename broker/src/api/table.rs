//! The table of the Kafka APIs that this broker serves. Request dispatch, the ApiVersions response and the table in
//! `docs/COMPATIBILITY.md` are all derived from it.

use std::ops::RangeInclusive;

use odradek_wire::{
    AddRaftVoterRequest, AlterClientQuotasRequest, AlterPartitionReassignmentsRequest,
    AlterUserScramCredentialsRequest, ApiKey, CreateAclsRequest, CreateDelegationTokenRequest, CreatePartitionsRequest,
    CreateTopicsRequest, DeleteAclsRequest, DeleteShareGroupStateRequest, DeleteTopicsRequest, DescribeQuorumRequest,
    ElectLeadersRequest, ExpireDelegationTokenRequest, InitializeShareGroupStateRequest,
    ListPartitionReassignmentsRequest, ReadShareGroupStateRequest, ReadShareGroupStateSummaryRequest,
    RemoveRaftVoterRequest, RenewDelegationTokenRequest, UnregisterBrokerRequest, UnregisterControllerRequest,
    UpdateFeaturesRequest, WriteShareGroupStateRequest,
};

use super::dispatch::Call;
use super::order::{BEHIND_COMMITS, BEHIND_PRODUCES, BEHIND_SHARE_POLL, FOLLOWER_ENDS_POLL, FOR_MANY_CLIENTS, Overlap};
use super::{Api, Client, HandlerOutcome, Operation, RequestOutcome, offset_commit, share_acknowledge, share_fetch};

/// An API that this broker serves: one row of [`APIS`].
pub struct ServedApi {
    pub key: ApiKey,
    pub versions: RangeInclusive<i16>,
    pub permission: Permission,
    pub handler: fn(Call<'_>, &mut Client) -> HandlerOutcome<RequestOutcome>,
    pub overlap: Overlap,
}

/// Where the requests of an API are authorized.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Permission {
    /// No authorization: every client may send the request.
    Anyone,
    /// By the handler, which authorizes each resource or builds its own error response.
    InHandler,
    /// By this broker before it forwards the request: the client needs this operation on the cluster.
    OnCluster(Operation),
    /// By the controller, which receives the principal with the forwarded request. While no ACL exists, this broker
    /// also checks requests that change topics.
    AtController,
}

macro_rules! apis {
    (@overlap) => { Overlap::Never };
    (@overlap $overlap:expr) => { $overlap };
    ($($key:ident $versions:expr, $permission:expr, $run:ident($($argument:expr),*) $(, $overlap:expr)?;)*) => {
        &[$(ServedApi {
            key: ApiKey::$key,
            versions: $versions,
            permission: $permission,
            handler: |call, client| call.$run(client, $($argument),*),
            overlap: apis!(@overlap $($overlap)?),
        }),*]
    };
}

use Permission::{Anyone, AtController, InHandler, OnCluster};

/// The served APIs, ordered by key. Each row has the versions, the permission, the [`Call`] method that runs the
/// handler, and optionally an `Overlap` that relaxes request ordering.
pub const APIS: &[ServedApi] = apis! {
    Produce 3..=13, InHandler, run_to_frame(Api::produce), BEHIND_PRODUCES;
    Fetch 4..=18, InHandler, run_to_frame(Api::fetch), FOLLOWER_ENDS_POLL;
    ListOffsets 1..=11, InHandler, run(Api::list_offsets), FOR_MANY_CLIENTS;
    Metadata 0..=13, InHandler, run_with_body(Api::metadata);
    OffsetCommit 2..=10, InHandler, run_with(Api::offset_commit, offset_commit::encode), BEHIND_COMMITS;
    OffsetFetch 1..=10, InHandler, run(Api::offset_fetch);
    FindCoordinator 0..=6, InHandler, run(Api::find_coordinator);
    JoinGroup 0..=9, InHandler, run(Api::join_group);
    Heartbeat 0..=4, InHandler, run(Api::heartbeat);
    LeaveGroup 0..=5, InHandler, run(Api::leave_group);
    SyncGroup 0..=5, InHandler, run(Api::sync_group);
    DescribeGroups 0..=6, InHandler, run(Api::describe_groups);
    ListGroups 0..=5, InHandler, run(Api::list_groups);
    SaslHandshake 0..=1, Anyone, run(Api::sasl_handshake);
    ApiVersions 0..=5, Anyone, run_for_client(Api::api_versions);
    CreateTopics 2..=7, AtController, run_with_body(Api::forward::<CreateTopicsRequest>);
    DeleteTopics 1..=6, AtController, run_with_body(Api::forward::<DeleteTopicsRequest>);
    DeleteRecords 0..=2, InHandler, run(Api::delete_records);
    InitProducerId 0..=5, InHandler, run_guarded(Api::init_producer_id);
    OffsetForLeaderEpoch 2..=4, InHandler, run(Api::offset_for_leader_epoch);
    AddPartitionsToTxn 0..=5, InHandler, run_guarded(Api::add_partitions_to_txn), FOR_MANY_CLIENTS;
    AddOffsetsToTxn 0..=4, InHandler, run_guarded(Api::add_offsets_to_txn);
    EndTxn 0..=5, InHandler, run_guarded(Api::end_txn);
    WriteTxnMarkers 1..=2, InHandler, run(Api::write_txn_markers), FOR_MANY_CLIENTS;
    TxnOffsetCommit 0..=6, InHandler, run_guarded(Api::txn_offset_commit);
    DescribeAcls 1..=3, InHandler, run(Api::describe_acls);
    CreateAcls 1..=3, OnCluster(Operation::Alter), run_with_body(Api::forward::<CreateAclsRequest>);
    DeleteAcls 1..=3, OnCluster(Operation::Alter), run_with_body(Api::forward::<DeleteAclsRequest>);
    DescribeConfigs 1..=4, InHandler, run_to_frame(Api::describe_configs);
    AlterConfigs 0..=2, InHandler, run(Api::alter_configs);
    AlterReplicaLogDirs 1..=2, InHandler, run(Api::alter_replica_log_dirs);
    DescribeLogDirs 1..=5, InHandler, run(Api::describe_log_dirs);
    SaslAuthenticate 0..=2, Anyone, run(Api::sasl_authenticate);
    CreatePartitions 0..=3, AtController, run_with_body(Api::forward::<CreatePartitionsRequest>);
    CreateDelegationToken 1..=3, AtController, run_with_body(Api::forward::<CreateDelegationTokenRequest>);
    RenewDelegationToken 1..=2, AtController, run_with_body(Api::forward::<RenewDelegationTokenRequest>);
    ExpireDelegationToken 1..=2, AtController, run_with_body(Api::forward::<ExpireDelegationTokenRequest>);
    DescribeDelegationToken 1..=3, InHandler, run(Api::describe_delegation_token);
    DeleteGroups 0..=3, InHandler, run(Api::delete_groups);
    ElectLeaders 0..=2, OnCluster(Operation::Alter), run_with_body(Api::forward::<ElectLeadersRequest>);
    IncrementalAlterConfigs 0..=1, InHandler, run(Api::incremental_alter_configs);
    AlterPartitionReassignments 0..=1, OnCluster(Operation::Alter),
        run_with_body(Api::forward::<AlterPartitionReassignmentsRequest>);
    ListPartitionReassignments 0..=0, OnCluster(Operation::Describe),
        run_with_body(Api::forward::<ListPartitionReassignmentsRequest>);
    OffsetDelete 0..=0, InHandler, run(Api::offset_delete);
    DescribeClientQuotas 0..=1, InHandler, run(Api::describe_client_quotas);
    AlterClientQuotas 0..=1, OnCluster(Operation::AlterConfigs),
        run_with_body(Api::forward::<AlterClientQuotasRequest>);
    DescribeUserScramCredentials 0..=0, InHandler, run(Api::describe_user_scram_credentials);
    AlterUserScramCredentials 0..=0, OnCluster(Operation::Alter),
        run_with_body(Api::forward::<AlterUserScramCredentialsRequest>);
    DescribeQuorum 0..=2, OnCluster(Operation::Describe), run_with_body(Api::forward::<DescribeQuorumRequest>);
    UpdateFeatures 0..=2, OnCluster(Operation::Alter), run_with_body(Api::forward::<UpdateFeaturesRequest>);
    DescribeCluster 0..=2, InHandler, run(Api::describe_cluster);
    DescribeProducers 0..=0, InHandler, run(Api::describe_producers);
    UnregisterBroker 0..=0, OnCluster(Operation::Alter), run_with_body(Api::forward::<UnregisterBrokerRequest>);
    DescribeTransactions 0..=0, InHandler, run(Api::describe_transactions);
    ListTransactions 0..=2, InHandler, run(Api::list_transactions);
    ConsumerGroupHeartbeat 0..=1, InHandler, run(Api::consumer_group_heartbeat);
    ConsumerGroupDescribe 0..=1, InHandler, run(Api::consumer_group_describe);
    GetTelemetrySubscriptions 0..=0, Anyone, run(Api::get_telemetry_subscriptions);
    PushTelemetry 0..=0, Anyone, run(Api::push_telemetry);
    ListConfigResources 0..=1, InHandler, run(Api::list_config_resources);
    DescribeTopicPartitions 0..=0, InHandler, run_with_body(Api::describe_topic_partitions);
    ShareGroupHeartbeat 1..=1, InHandler, run(Api::share_group_heartbeat);
    ShareGroupDescribe 1..=1, InHandler, run(Api::share_group_describe);
    ShareFetch 1..=2, InHandler, run_with(Api::share_fetch, share_fetch::encode);
    ShareAcknowledge 1..=2, InHandler, run_with(Api::share_acknowledge, share_acknowledge::encode), BEHIND_SHARE_POLL;
    AddRaftVoter 0..=1, OnCluster(Operation::Alter), run_with_body(Api::forward::<AddRaftVoterRequest>);
    RemoveRaftVoter 0..=0, OnCluster(Operation::Alter), run_with_body(Api::forward::<RemoveRaftVoterRequest>);
    InitializeShareGroupState 0..=0, InHandler,
        run(Api::share_group_state::<InitializeShareGroupStateRequest>), FOR_MANY_CLIENTS;
    ReadShareGroupState 0..=0, InHandler,
        run(Api::share_group_state::<ReadShareGroupStateRequest>), FOR_MANY_CLIENTS;
    WriteShareGroupState 0..=1, InHandler,
        run(Api::share_group_state::<WriteShareGroupStateRequest>), FOR_MANY_CLIENTS;
    DeleteShareGroupState 0..=0, InHandler,
        run(Api::share_group_state::<DeleteShareGroupStateRequest>), FOR_MANY_CLIENTS;
    ReadShareGroupStateSummary 0..=1, InHandler,
        run(Api::share_group_state::<ReadShareGroupStateSummaryRequest>), FOR_MANY_CLIENTS;
    StreamsGroupHeartbeat 0..=1, InHandler, run(Api::streams_group_heartbeat);
    StreamsGroupDescribe 0..=1, InHandler, run(Api::streams_group_describe);
    DescribeShareGroupOffsets 0..=1, InHandler, run(Api::describe_share_group_offsets);
    AlterShareGroupOffsets 0..=0, InHandler, run(Api::alter_share_group_offsets);
    DeleteShareGroupOffsets 0..=0, InHandler, run(Api::delete_share_group_offsets);
    StreamsGroupTopologyDescriptionUpdate 0..=0, InHandler, run(Api::streams_group_topology_description_update);
    UnregisterController 0..=0, OnCluster(Operation::Alter),
        run_with_body(Api::forward::<UnregisterControllerRequest>);
};

/// The InitProducerId version that supports two-phase commit (KIP-939). Kafka 4.4 marks it as unstable.
const TWO_PHASE_COMMIT: i16 = 6;

impl Api {
    /// Returns the versions of `api` that this broker's config enables. If the range is empty, the API is neither
    /// advertised nor served.
    pub(super) fn versions(&self, api: &ServedApi) -> RangeInclusive<i16> {
        match api.key {
            ApiKey::InitProducerId if self.config.transactions.two_phase_commit_enable => {
                *api.versions.start()..=TWO_PHASE_COMMIT
            }
            ApiKey::GetTelemetrySubscriptions | ApiKey::PushTelemetry if !self.config.has_client_telemetry() => {
                RangeInclusive::new(0, -1)
            }
            _ => api.versions.clone(),
        }
    }
}

/// Returns the API's row in [`APIS`], or `None` if it has none.
pub fn served_api(key: ApiKey) -> Option<&'static ServedApi> {
    APIS.iter().find(|api| api.key == key)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_stable_versions_are_served() {
        for ServedApi { key, versions, .. } in APIS {
            let stable = key.stable_versions();
            assert!(stable.contains(versions.start()) && stable.contains(versions.end()), "{key} {versions:?}");
            assert!(key.is_broker_api(), "{key}");
        }
    }

    /// The APIs' part of the page, as the table has it: every API that Kafka's brokers serve, with our versions.
    fn page() -> String {
        let of = |versions: &RangeInclusive<i16>| {
            if versions.start() == versions.end() {
                versions.start().to_string()
            } else {
                format!("{} - {}", versions.start(), versions.end())
            }
        };
        let mut page = String::from("\n| API | key | Kafka 4.4 | here |\n| --- | --- | --- | --- |\n");
        for key in ApiKey::ALL.iter().filter(|key| key.is_broker_api() && !key.stable_versions().is_empty()) {
            let here = of(&served_api(*key).unwrap_or_else(|| panic!("{key} is not served")).versions);
            page.push_str(&format!("| {key} | {} | {} | {here} |\n", key.code(), of(&key.stable_versions())));
        }
        page + "\nProduce is advertised from version 0, as Kafka does for the sake of old clients (KAFKA-18659).\n\n"
    }

    #[test]
    fn the_page_says_what_the_table_says() {
        const BEGIN: &str = "<!-- apis:begin -->\n";
        const END: &str = "<!-- apis:end -->";
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/COMPATIBILITY.md");
        let text = std::fs::read_to_string(path).expect("docs/COMPATIBILITY.md");
        let (head, rest) = text.split_once(BEGIN).expect("the mark where APIs begin");
        let (found, tail) = rest.split_once(END).expect("the mark where APIs end");
        if found == page() {
            return;
        }
        if std::env::var_os("UPDATE_EXPECT").is_some() {
            std::fs::write(path, format!("{head}{BEGIN}{}{END}{tail}", page())).expect("written");
            return;
        }
        panic!("docs/COMPATIBILITY.md is not what is served; UPDATE_EXPECT=1 cargo test -p odradek-broker rewrites it");
    }
}
