//! The output of `kafka-broker-api-versions`, `kafka-cluster cluster-id` and `kafka-metadata-quorum describe`.

use std::time::Duration;

use odradek_client::ClusterOptions;
use odradek_client::error::ClientError;
use odradek_client::kafka::BrokerClient;
use odradek_common::config::HostPort;
use odradek_operations::cluster::kafka_tools;
use odradek_wire::describe_quorum_response::{Node, PartitionData, ReplicaState};
use odradek_wire::{ApiKey, ApiVersionsResponse};

use super::{join, table};

#[derive(clap::Args)]
pub struct ClusterArgs {
    #[arg(value_parser = ["cluster-id"])]
    _command: String,
}

#[derive(clap::Args)]
pub struct QuorumArgs {
    #[arg(value_parser = ["describe"])]
    _command: String,
    #[arg(long)]
    status: bool,
    #[arg(long, required_unless_present = "status", conflicts_with = "status")]
    replication: bool,
}

impl QuorumArgs {
    pub async fn run(&self, brokers: &mut BrokerClient) -> Result<String, ClientError> {
        if self.replication { quorum_replication(brokers).await } else { quorum_status(brokers).await }
    }
}

// Confluent's `cub kafka-ready`.
#[derive(clap::Args)]
pub struct ReadyArgs {
    #[arg(value_parser = ["kafka-ready"])]
    _command: String,
    brokers: u32,
    seconds: u64,
}

impl ReadyArgs {
    pub fn command(&self, options: ClusterOptions) -> Vec<String> {
        let options = ClusterOptions { timeout: Duration::from_secs(self.seconds), ..options };
        super::command(&options, ["broker".into(), "wait".into(), format!("--count={}", self.brokers)])
    }
}

pub async fn id(brokers: &mut BrokerClient) -> Result<String, ClientError> {
    let id = brokers.metadata(Some(&[])).await?.cluster_id;
    id.map(String::from).ok_or_else(|| ClientError::failed("the broker does not know its cluster's ID"))
}

/// Lists the API versions of each broker. As in Kafka, a broker that does not respond is listed with an error, and is
/// no failure.
pub async fn api_versions(brokers: &mut BrokerClient) -> Result<String, ClientError> {
    let listed = kafka_tools::api_versions(brokers).await?;
    let paragraphs = listed.iter().map(|(broker, response)| {
        let rack = broker.rack.as_deref().unwrap_or("null");
        let versions = response.as_ref().map_or("ERROR: no response".to_owned(), |response| {
            let keys = ApiKey::ALL.iter().filter(|key| key.is_broker_api() && !key.versions().is_empty());
            format!("(\n{}\n)", join(keys.map(|key| version_line(*key, response)), ",\n"))
        });
        format!("{}:{} (id: {} rack: {rack} isFenced: false) -> {versions}\n", broker.host, broker.port, broker.node_id)
    });
    Ok(paragraphs.collect())
}

fn version_line(key: ApiKey, response: &ApiVersionsResponse) -> String {
    let versions = match response.api_keys.iter().find(|api| api.api_key == key.code()) {
        None => "UNSUPPORTED".to_owned(),
        Some(api) => {
            let (min, max) = (api.min_version, api.max_version);
            let range = if min == max { min.to_string() } else { format!("{min} to {max}") };
            format!("{range} [usable: {}]", max.min(*key.versions().end()))
        }
    };
    format!("\t{key}({}): {versions}", key.code())
}

struct Quorum {
    state: PartitionData,
    leader: ReplicaState,
    nodes: Vec<Node>,
}

async fn read_quorum(brokers: &mut BrokerClient) -> Result<Quorum, ClientError> {
    let (state, nodes) = kafka_tools::quorum(brokers).await?;
    let leader = state.current_voters.iter().find(|voter| voter.replica_id == state.leader_id).cloned();
    let leader = leader.ok_or_else(|| ClientError::failed("the quorum has no leader"))?;
    Ok(Quorum { state, leader, nodes })
}

async fn quorum_status(brokers: &mut BrokerClient) -> Result<String, ClientError> {
    let Quorum { state, leader, nodes } = read_quorum(brokers).await?;
    let slowest = state.current_voters.iter().min_by_key(|voter| voter.log_end_offset).unwrap_or(&leader);
    let lag_ms = match (leader.last_caught_up_timestamp, slowest.last_caught_up_timestamp) {
        _ if slowest.replica_id == leader.replica_id => 0,
        (-1, _) | (_, -1) => -1,
        (of_leader, of_slowest) => of_leader - of_slowest,
    };
    let list = |replicas: &[ReplicaState]| {
        format!("[{}]", join(replicas.iter().map(|replica| replica_json(replica, &nodes)), ", "))
    };

    let lines = [
        ("ClusterId:", id(brokers).await?),
        ("LeaderId:", state.leader_id.to_string()),
        ("LeaderEpoch:", state.leader_epoch.to_string()),
        ("HighWatermark:", state.high_watermark.to_string()),
        ("MaxFollowerLag:", (leader.log_end_offset - slowest.log_end_offset).to_string()),
        ("MaxFollowerLagTimeMs:", lag_ms.to_string()),
        ("CurrentVoters:", list(&state.current_voters)),
        ("CurrentObservers:", list(&state.observers)),
    ];
    Ok(lines.map(|(label, value)| format!("{label:<24}{value}\n")).concat())
}

fn replica_json(replica: &ReplicaState, nodes: &[Node]) -> String {
    let mut fields = vec![format!(r#""id": {}"#, replica.replica_id)];
    if !replica.replica_directory_id.is_zero() {
        fields.push(format!(r#""directoryId": "{}""#, replica.replica_directory_id));
    }
    if let Some(node) = nodes.iter().find(|node| node.node_id == replica.replica_id && !node.listeners.is_empty()) {
        let endpoints = node.listeners.iter().map(|listener| {
            let address = HostPort::text(&listener.host, listener.port);
            format!(r#""{}://{address}""#, listener.name)
        });
        fields.push(format!(r#""endpoints": [{}]"#, join(endpoints, ", ")));
    }
    format!("{{{}}}", fields.join(", "))
}

async fn quorum_replication(brokers: &mut BrokerClient) -> Result<String, ClientError> {
    let Quorum { state, leader, .. } = read_quorum(brokers).await?;
    let followers = state.current_voters.iter().filter(|voter| voter.replica_id != leader.replica_id);
    let replicas = [(&leader, "Leader")]
        .into_iter()
        .chain(followers.map(|follower| (follower, "Follower")))
        .chain(state.observers.iter().map(|observer| (observer, "Observer")));
    let rows = replicas.map(|(replica, status)| {
        vec![
            replica.replica_id.to_string(),
            replica.replica_directory_id.to_string(),
            replica.log_end_offset.to_string(),
            (leader.log_end_offset - replica.log_end_offset).to_string(),
            replica.last_fetch_timestamp.to_string(),
            replica.last_caught_up_timestamp.to_string(),
            status.to_owned(),
        ]
    });
    let headings =
        ["NodeId", "DirectoryId", "LogEndOffset", "Lag", "LastFetchTimestamp", "LastCaughtUpTimestamp", "Status"];
    Ok(table(&headings.map(|heading| (heading, 1)), rows.collect(), '\t'))
}
