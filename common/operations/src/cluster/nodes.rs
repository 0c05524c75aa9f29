//! Implements the admin calls on brokers, the controller quorum and features over the Kafka protocol.

use std::collections::BTreeMap;

use odradek_client::error::{ClientError, ErrorKind};
use odradek_client::kafka::relaying::{check, check_outcome, only};
use odradek_proto::admin as proto;
use odradek_wire::describe_quorum_request::{PartitionData, TopicData};
use odradek_wire::describe_quorum_response::{self, Node, ReplicaState};
use odradek_wire::update_features_request::FeatureUpdateKey;
use odradek_wire::{ApiKey, DescribeQuorumRequest, UnregisterBrokerRequest, UpdateFeaturesRequest, own};
use prost::Message as _;

use super::{BrokerClient, ClusterCall};

impl ClusterCall for proto::ListBrokersRequest {
    const PREFERS_CONTROLLERS: bool = true;

    async fn through_brokers(self, brokers: &mut BrokerClient) -> Result<Self::Response, ClientError> {
        let image = odradek_client::kafka::image::read(brokers, &[]).await?;
        let lists_fenced = brokers.serves(ApiKey::DescribeCluster, odradek_client::kafka::image::WITH_FENCED).await?;

        // Metadata reports only the listener of this connection, without its name, so label it with the security
        // protocol.
        let protocol = super::brokers::dialed_protocol(&brokers.world).name();
        let described = image.brokers().map(|broker| proto::BrokerDescription {
            broker_id: broker.id.0,
            broker_epoch: -1,
            endpoints: broker.endpoints.iter().map(|one| one.to_string().replacen("PLAINTEXT", protocol, 1)).collect(),
            rack: broker.rack.clone(),
            fenced: broker.fenced,
            ..Default::default()
        });
        let mut described: BTreeMap<i32, _> = described.map(|broker| (broker.broker_id, broker)).collect();

        for (_, _, partition) in image.partitions() {
            for id in &partition.replicas {
                // Brokers before Kafka 4.0 do not list fenced brokers, so infer those from the replica assignments.
                let unlisted = || proto::BrokerDescription {
                    broker_id: id.0,
                    broker_epoch: -1,
                    fenced: true,
                    ..Default::default()
                };
                if described.contains_key(&id.0) || !lists_fenced {
                    let broker = described.entry(id.0).or_insert_with(unlisted);
                    broker.replicas += 1;
                    broker.leaders += i32::from(partition.leader == *id);
                }
            }
        }

        Ok(proto::ListBrokersResponse { brokers: described.into_values().collect(), ..Default::default() })
    }
}

/// Kafka's UnregisterBroker can neither be forced nor be validated.
impl ClusterCall for proto::UnregisterBrokerRequest {
    const PREFERS_CONTROLLERS: bool = true;

    async fn through_brokers(self, brokers: &mut BrokerClient) -> Result<Self::Response, ClientError> {
        if self.validate_only {
            return Ok(Default::default());
        }
        let broker_id = self.broker_id();
        let request = UnregisterBrokerRequest { broker_id, ..Default::default() };
        let response = brokers.call((0, 0), &request).await?;
        check_outcome(&request, &format!("broker {broker_id}"), response.error_code, response.error_message)
            .map(|()| Default::default())
    }
}

/// If the broker cannot reach an active controller, the returned status lists no controllers.
impl ClusterCall for proto::QuorumStatusRequest {
    const PREFERS_CONTROLLERS: bool = true;

    async fn through_brokers(self, brokers: &mut BrokerClient) -> Result<Self::Response, ClientError> {
        let cluster_id = brokers.metadata(Some(&[])).await?.cluster_id.map(String::from).unwrap_or_default();
        let status = match describe_quorum(brokers).await {
            Err(error) if error.kind == ErrorKind::Unreachable => proto::QuorumStatusResponse {
                leader_id: -1,
                leader_epoch: -1,
                high_watermark: -1,
                ..Default::default()
            },
            status => status?,
        };
        Ok(proto::QuorumStatusResponse { cluster_id, ..status })
    }
}

pub(super) async fn describe_quorum(brokers: &mut BrokerClient) -> Result<proto::QuorumStatusResponse, ClientError> {
    let log = TopicData {
        topic_name: "__cluster_metadata".into(),
        partitions: vec![PartitionData::default()],
        ..Default::default()
    };
    let unknown_tagged_fields =
        [own::DIVERGED_BROKERS, own::NODE_CONDITIONS].map(|tag| own::numbers_field(tag, [])).into();
    let response = brokers.call((0, 2), &DescribeQuorumRequest { topics: vec![log], unknown_tagged_fields }).await?;
    check("quorum", response.error_code, response.error_message)?;
    let log = only(only(response.topics)?.partitions)?;
    check("quorum", log.error_code, log.error_message.clone())?;

    let diverged =
        own::field(&response.unknown_tagged_fields, own::DIVERGED_BROKERS).into_iter().flat_map(own::numbers);
    let diverged_brokers = diverged.filter_map(|id| id.try_into().ok()).collect();
    let conditions = own::field(&response.unknown_tagged_fields, own::NODE_CONDITIONS);
    let conditions = conditions.and_then(|field| proto::QuorumStatusResponse::decode(field.clone()).ok());
    let proto::QuorumStatusResponse {
        node_conditions,
        open_losses,
        balance,
        remote_backup_timestamp_ms,
        controllers,
        ..
    } = conditions.unwrap_or_default();

    // Kafka's response lists the controllers that do not vote together with the brokers, and before them.
    let mut status = quorum_status(&log, &response.nodes);
    status.observers.drain(..controllers.len().min(status.observers.len()));
    status.controllers.extend(controllers);
    status.controllers.sort_by_key(|controller| controller.controller_id);

    Ok(proto::QuorumStatusResponse {
        diverged_brokers,
        node_conditions,
        open_losses,
        balance,
        remote_backup_timestamp_ms,
        ..status
    })
}

/// Converts a DescribeQuorum response to the admin API's status. Kafka reports end offsets, whereas the admin API
/// reports the last offset, which is one lower.
fn quorum_status(log: &describe_quorum_response::PartitionData, nodes: &[Node]) -> proto::QuorumStatusResponse {
    let last = |end: i64| end.max(0) - 1;
    let lag = |node: &ReplicaState| {
        if node.log_end_offset < 0 { -1 } else { (log.high_watermark - node.log_end_offset).max(0) }
    };

    let controllers = log.current_voters.iter().map(|voter| {
        let listener =
            nodes.iter().find(|node| node.node_id == voter.replica_id).and_then(|node| node.listeners.first());
        proto::ControllerStatus {
            controller_id: voter.replica_id,
            host: listener.map(|listener| listener.host.to_string()).unwrap_or_default(),
            port: listener.map_or(0, |listener| listener.port.into()),
            voter: true,
            log_end_offset: last(voter.log_end_offset),
            lag: lag(voter),
            last_fetch_timestamp_ms: voter.last_fetch_timestamp,
            last_caught_up_timestamp_ms: voter.last_caught_up_timestamp,
            reachable: None,
            directory_id: Some(voter.replica_directory_id)
                .filter(|id| !id.is_zero())
                .map(|id| id.to_string())
                .unwrap_or_default(),
        }
    });

    let observers = log.observers.iter().map(|broker| proto::ObserverStatus {
        broker_id: broker.replica_id,
        metadata_offset: last(broker.log_end_offset),
        lag: lag(broker),
        last_fetch_timestamp_ms: broker.last_fetch_timestamp,
        last_caught_up_timestamp_ms: broker.last_caught_up_timestamp,
    });

    proto::QuorumStatusResponse {
        leader_id: log.leader_id,
        leader_epoch: log.leader_epoch.into(),
        high_watermark: last(log.high_watermark),
        controllers: controllers.collect(),
        observers: observers.collect(),
        ..Default::default()
    }
}

impl ClusterCall for proto::DescribeFeaturesRequest {
    async fn through_brokers(self, brokers: &mut BrokerClient) -> Result<Self::Response, ClientError> {
        let response = brokers.call((3, 4), &BrokerClient::introduction()).await?;
        check("features", response.error_code, None)?;
        let features = response.supported_features.iter().map(|feature| {
            let finalized = response.finalized_features.iter().find(|finalized| finalized.name == feature.name);
            proto::FeatureDescription {
                name: feature.name.to_string(),
                finalized_level: finalized.map_or(0, |finalized| finalized.max_version_level.into()),
                min_level: feature.min_version.into(),
                max_level: feature.max_version.into(),
            }
        });
        Ok(proto::DescribeFeaturesResponse { features: features.collect(), ..Default::default() })
    }
}

impl ClusterCall for proto::UpdateFeatureRequest {
    async fn through_brokers(self, brokers: &mut BrokerClient) -> Result<Self::Response, ClientError> {
        let too_high = |_| ClientError::failed(format!("{}: a level is at most {}", self.name, i16::MAX));
        let update = FeatureUpdateKey {
            feature: self.name.as_str().into(),
            max_version_level: self.level().try_into().map_err(too_high)?,
            upgrade_type: self.upgrade_type() as i8,
            ..Default::default()
        };
        let request = UpdateFeaturesRequest {
            timeout_ms: brokers.timeout_ms(),
            feature_updates: vec![update],
            validate_only: self.validate_only,
            ..Default::default()
        };
        let response = brokers.call((1, 2), &request).await?;
        check_outcome(&request, &self.name, response.error_code, response.error_message)?;
        response
            .results
            .into_iter()
            .try_for_each(|one| check_outcome(&request, &self.name, one.error_code, one.error_message))?;
        Ok(Default::default())
    }
}
