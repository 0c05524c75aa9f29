//! The handlers of Kafka protocol requests, mostly one file per API.
//!
//! `dispatch` finds a request's handler in `table`, so a new API needs a row there. A handler runs on the connection's
//! task. It does everything that needs no waiting at once (Produce appends, for example), and returns the rest as a
//! future. It authorizes the request as its row says, reads metadata from the cache, and accesses partitions through
//! `replica`.

mod acls;
mod add_offsets_to_txn;
mod add_partitions_to_txn;
mod alter_configs;
mod alter_replica_log_dirs;
mod api_versions;
mod authorizer;
mod client;
mod client_quotas;
mod config_resource;
mod consumer_group_describe;
mod consumer_group_heartbeat;
pub mod counters;
mod delete_groups;
mod delete_records;
mod describe_cluster;
mod describe_configs;
mod describe_groups;
mod describe_log_dirs;
mod describe_producers;
mod describe_topic_partitions;
mod describe_traffic;
mod describe_transactions;
mod destruction;
mod dispatch;
mod end_txn;
mod enlist;
mod fetch;
mod find_coordinator;
mod forward;
mod heartbeat;
mod init_producer_id;
mod join_group;
mod late_requests;
mod leaders;
mod leave_group;
mod list_config_resources;
mod list_groups;
mod list_offsets;
mod list_transactions;
mod metadata;
mod offset_commit;
mod offset_delete;
mod offset_fetch;
mod offset_for_leader_epoch;
mod order;
mod outcome;
mod produce;
mod quotas;
mod repeats;
mod response;
mod sasl;
mod scram;
mod share_acknowledge;
mod share_fetch;
mod share_group_describe;
mod share_group_heartbeat;
mod share_group_offsets;
mod share_group_state;
mod shared_responses;
mod streams_group_describe;
mod streams_group_heartbeat;
mod streams_group_topology_description_update;
mod sync_group;
mod table;
mod telemetry;
mod tokens;
mod traffic;
mod txn_offset_commit;
mod write_txn_markers;

use std::sync::Arc;

use odradek_common::BrokerId;
use odradek_common::config::BrokerConfig;
use odradek_common::quota::QuotaWindows;
use odradek_node::World;
use odradek_wire::Str;

pub use self::authorizer::{Authorizer, Operation, Resource};
pub use self::client::{Client, RequestContext};
pub use self::outcome::HandlerOutcome;
pub use self::quotas::BusyTime;
use self::quotas::ClientQuotas;
pub use self::response::{FilePart, Part, RequestOutcome, Response, ResponseParts};
use self::shared_responses::SharedResponses;
use self::telemetry::ClientTelemetry;
use odradek_broker_replica::{FetchSessions, ReplicaManager};
use odradek_broker_services::coordinators::{
    GroupCoordinators, MarkerWriter, Peers, ProducerIds, ShareStates, TransactionCoordinators,
};
use odradek_broker_services::metadata::{ControllerClient, LiveConfig, MetadataCache, TopicCreator};
use odradek_broker_services::schema_registry::SchemaRegistry;
use odradek_broker_services::share::ShareManager;

/// The broker components that request handlers use, and the handlers' own state.
pub struct Api {
    pub world: World,
    /// The static configs from the config file. `live` has the current values of dynamic configs.
    pub config: Arc<BrokerConfig>,
    pub live: LiveConfig,
    pub broker_id: BrokerId,
    pub cluster_id: Str,
    pub cache: MetadataCache,
    pub controller: ControllerClient,
    pub replicas: Arc<ReplicaManager>,
    pub groups: Arc<GroupCoordinators>,
    pub transactions: Arc<TransactionCoordinators>,
    pub shares: Arc<ShareManager>,
    pub share_states: Arc<ShareStates>,
    pub schema_registry: Arc<SchemaRegistry>,
    /// The TCP port that the schema registry's listener is bound to, if it has one.
    schema_registry_port: Option<u16>,
    markers: Arc<MarkerWriter>,
    peers: Arc<Peers>,
    pub authorizer: Arc<Authorizer>,
    pub telemetry: Arc<ClientTelemetry>,
    fetch_sessions: FetchSessions,
    producer_ids: Arc<ProducerIds>,
    pub topic_creator: Arc<TopicCreator>,
    shared_responses: SharedResponses,
    quotas: ClientQuotas,
    traffic: traffic::TrafficCounters,
    pub counters: counters::ApiCounters,
}

/// Arguments of `Api::new`.
pub struct ApiParts {
    pub world: World,
    pub config: Arc<BrokerConfig>,
    pub live: LiveConfig,
    pub cluster_id: String,
    pub cache: MetadataCache,
    pub controller: ControllerClient,
    pub replicas: Arc<ReplicaManager>,
    pub groups: Arc<GroupCoordinators>,
    pub transactions: Arc<TransactionCoordinators>,
    pub shares: Arc<ShareManager>,
    pub share_states: Arc<ShareStates>,
    pub schema_registry: Arc<SchemaRegistry>,
    pub registry_port: Option<u16>,
    pub markers: Arc<MarkerWriter>,
    pub peers: Arc<Peers>,
    pub producer_ids: Arc<ProducerIds>,
    pub topic_creator: Arc<TopicCreator>,
}

impl Api {
    pub fn new(parts: ApiParts) -> Arc<Self> {
        Arc::new(Self {
            broker_id: parts.config.node_id,
            fetch_sessions: FetchSessions::new(
                parts.config.network.fetch_session_slots,
                parts.config.network.request_memory(),
            ),
            telemetry: Arc::new(ClientTelemetry::new(&parts.config)),
            topic_creator: parts.topic_creator,
            shared_responses: SharedResponses::default(),
            quotas: ClientQuotas::new(quota_windows(&parts.config)),
            traffic: traffic::TrafficCounters::new(parts.world.now()),
            counters: counters::ApiCounters::new(&parts.config),
            authorizer: Arc::new(Authorizer::new(&parts.config, parts.cache.clone())),
            cluster_id: parts.cluster_id.into(),
            world: parts.world,
            config: parts.config,
            live: parts.live,
            cache: parts.cache,
            controller: parts.controller,
            replicas: parts.replicas,
            groups: parts.groups,
            transactions: parts.transactions,
            shares: parts.shares,
            share_states: parts.share_states,
            schema_registry: parts.schema_registry,
            schema_registry_port: parts.registry_port,
            markers: parts.markers,
            peers: parts.peers,
            producer_ids: parts.producer_ids,
        })
    }

    /// Releases the state of a closed connection.
    pub fn on_disconnect(&self, client: &Client) {
        self.fetch_sessions.cache().on_disconnect(client.context.connection);
        self.shares.on_disconnect(client.context.connection);
        self.telemetry.on_disconnect(client.context.connection, &self.world);
    }

    fn allows(&self, context: &RequestContext, operation: Operation, resource: Resource<'_>) -> bool {
        self.authorizer.allows(context, operation, resource)
    }
}

/// Returns the sample windows over which this broker measures usage for client and IP address quotas.
pub fn quota_windows(config: &BrokerConfig) -> QuotaWindows {
    QuotaWindows { count: config.quotas.windows, length: config.quotas.window }
}
