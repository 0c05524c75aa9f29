//! The Kafka requests that a controller serves: API versions, the list of controllers, diagnostics, log levels, and the
//! quorum.
//!
//! Except for those about the quorum, they concern only this process and need no majority. They require the same
//! permissions as in Kafka's `ControllerApis`.

use std::net::IpAddr;
use std::sync::Arc;

use anyhow::bail;
use bytes::Bytes;
use odradek_client::relay::CallRights;
use odradek_common::ErrorCode;
use odradek_common::config::HostPort;
use odradek_common::security::{Identity, NodeKind, Operation, Resource};
use odradek_controller_core::ApiError;
use odradek_node::diagnostics::{NodePeer, NodeQuery};
use odradek_node::log::loggers::LoggerRefusal;
use odradek_node::log::{audit, loggers};
use odradek_node::{World, diagnostics};
use odradek_wire::describe_cluster_response::DescribeClusterBroker;
use odradek_wire::describe_configs_response::DescribeConfigsResult;
use odradek_wire::frame::{RequestFrame, encode_response, frame_response};
use odradek_wire::incremental_alter_configs_response::AlterConfigsResourceResponse;
use odradek_wire::{
    ApiKey, ApiVersionsResponse, DescribeClusterRequest, DescribeClusterResponse, DescribeConfigsRequest,
    DescribeConfigsResponse, IncrementalAlterConfigsRequest, IncrementalAlterConfigsResponse, MessagePart,
    SaslHandshakeResponse, Str, api_versions_entries, unsupported_api_versions_version,
};

use crate::membership::{QuorumCall, QuorumManager};
use crate::raft::RaftNode;
use crate::raft::types::WatchReceiver;
use crate::security::ControllerSecurity;

const APIS: [(ApiKey, std::ops::RangeInclusive<i16>); 8] = [
    (ApiKey::ApiVersions, 0..=4),
    (ApiKey::DescribeConfigs, 1..=4),
    (ApiKey::IncrementalAlterConfigs, 0..=1),
    (ApiKey::DescribeQuorum, 0..=2),
    (ApiKey::DescribeCluster, 0..=2),
    (ApiKey::AddRaftVoter, 0..=1),
    (ApiKey::RemoveRaftVoter, 0..=0),
    (ApiKey::UnregisterController, 0..=0),
];

/// The APIs that are advertised only if the listener offers SASL, as every TLS listener does. The connection's SASL
/// session handles them.
const SASL_APIS: [(ApiKey, std::ops::RangeInclusive<i16>); 2] =
    [(ApiKey::SaslHandshake, 0..=1), (ApiKey::SaslAuthenticate, 0..=2)];

/// The maximum number of config resources in one request. Only one resource is valid, and the limit keeps repeats of it
/// from occupying Raft's thread.
const RESOURCES_MAX: usize = 16;

type RequestCheck = Result<(), LoggerRefusal>;

pub struct KafkaRequests {
    pub world: World,
    pub node: RaftNode,
    pub node_id: i32,
    pub quorum_manager: Arc<QuorumManager>,
    /// The name of the controllers' listener.
    pub listener: String,
    pub cluster_id: Str,
    pub security: Arc<ControllerSecurity>,
}

impl KafkaRequests {
    /// Handles one request frame, and returns the response. An error closes the connection, as in Kafka.
    pub async fn handle(&self, frame: Bytes, identity: &Identity, address: IpAddr) -> anyhow::Result<Vec<MessagePart>> {
        let mut frame = RequestFrame::parse(frame)?;
        let key = frame.api_key;
        let version = frame.api_version;
        let id = frame.correlation_id;

        let authorize = |operation| {
            let authorizer = self.security.authorizer.clone();
            let rights = CallRights { identity: identity.clone(), address, authorizer, method: key.name() };
            let checked = self.security.check_operators();
            let checked = checked.and_then(|()| rights.authorize(&self.security.image(), operation, Resource::Cluster));
            checked.map_err(|denial| (denial.code, denial.message))
        };
        let audited = is_served(&frame).then(|| audit::kafka_change(&frame, (identity, address))).flatten();

        let response = match (key, is_served(&frame)) {
            (ApiKey::ApiVersions, _) => return self.versions(&frame),
            (ApiKey::DescribeCluster, true) => {
                let allowed = authorize(Operation::Alter);
                encode_response(key, version, id, &self.describe_cluster(frame.decode()?, allowed).await)
            }
            (ApiKey::DescribeConfigs, true) => encode_response(
                key,
                version,
                id,
                &self.describe(frame.decode()?, authorize(Operation::DescribeConfigs)),
            ),
            (ApiKey::IncrementalAlterConfigs, true) => {
                let response = self.alter(frame.decode()?, authorize(Operation::ClusterAction));
                if let Some(audited) = audited {
                    audited
                        .finish_with_codes(response.responses.iter().map(|one| ErrorCode::from_code(one.error_code)));
                }
                encode_response(key, version, id, &response)
            }
            (
                ApiKey::DescribeQuorum | ApiKey::AddRaftVoter | ApiKey::RemoveRaftVoter | ApiKey::UnregisterController,
                true,
            ) => {
                let listener = &*self.listener;
                let cluster_id = &*self.cluster_id;
                let security = &*self.security;
                let call = QuorumCall { api_key: key, version, listener, cluster_id, security, first_sent_after: None };
                let body = match authorize(call.operation()) {
                    Ok(()) => {
                        call.answer(&self.quorum_manager, frame.body.take_rest()).await.unwrap_or_else(|refusal| {
                            let code = match key {
                                ApiKey::UnregisterController => ErrorCode::NotController,
                                _ => ErrorCode::NotLeaderOrFollower,
                            };
                            call.response(Some(ApiError::new(code, refusal.to_string())))
                        })
                    }
                    Err((code, message)) => call.response(Some(ApiError::new(code, message))),
                };

                let body = body?;
                if let Some(audited) = audited {
                    audited.finish_with_codes(call.error_in(body.clone()));
                }
                frame_response(key, version, id, &body)
            }
            // A handshake arrives here only if the listener has no SASL, or the connection has already authenticated.
            (ApiKey::SaslHandshake, _) => {
                let error_code = ErrorCode::IllegalSaslState.code();
                encode_response(key, version, id, &SaslHandshakeResponse { error_code, ..Default::default() })
            }
            _ => bail!("{key} v{version} is not served by controllers"),
        };
        Ok(response?)
    }

    /// Returns the encoded response to an ApiVersions request.
    pub fn versions(&self, frame: &RequestFrame) -> anyhow::Result<Vec<MessagePart>> {
        let of_sasl = SASL_APIS.into_iter().filter(|_| self.security.sasl.is_some());
        let api_keys = api_versions_entries(APIS.into_iter().chain(of_sasl));
        let id = frame.correlation_id;
        let (version, response) = if is_served(frame) {
            (frame.api_version, ApiVersionsResponse { api_keys, ..Default::default() })
        } else {
            (0, unsupported_api_versions_version(api_keys))
        };
        Ok(encode_response(ApiKey::ApiVersions, version, id, &response)?)
    }

    async fn describe_cluster(
        &self,
        request: DescribeClusterRequest,
        allowed: RequestCheck,
    ) -> DescribeClusterResponse {
        let is_for_controller = request.endpoint_type == NodeKind::Controller.endpoint_type();
        if let Some(refusal) =
            allowed.err().or_else(|| (!is_for_controller).then(|| wrong_endpoint(request.endpoint_type)))
        {
            let (error_code, error_message) = error_fields(Some(refusal));
            return DescribeClusterResponse { error_code, error_message, ..Default::default() };
        }

        let controllers = self.node.roster.addresses().into_iter().map(|(id, address)| DescribeClusterBroker {
            broker_id: id.try_into().unwrap_or(-1),
            host: address.host.as_str().into(),
            port: address.port.into(),
            ..Default::default()
        });
        let leader = self.node.raft.server_metrics().borrow_watched().current_leader;
        let response = DescribeClusterResponse {
            endpoint_type: request.endpoint_type,
            cluster_id: self.cluster_id.clone(),
            controller_id: leader.and_then(|id| i32::try_from(id).ok()).unwrap_or(-1),
            brokers: controllers.collect(),
            ..Default::default()
        };

        match NodeQuery::of(&request) {
            Some(query) => {
                let node = (NodeKind::Controller, self.node_id);
                diagnostics::respond(self.world.clone(), node, query, self.brokers(), response).await
            }
            None => response,
        }
    }

    fn brokers(&self) -> Vec<NodePeer> {
        let image = self.node.view.image();
        let endpoints =
            image.brokers().flat_map(|broker| broker.endpoints.iter().map(|endpoint| (broker.id, endpoint)));
        let peers = endpoints.map(|(id, endpoint)| NodePeer {
            role: NodeKind::Broker,
            node_id: Some(id.0),
            address: HostPort { host: endpoint.host.clone(), port: endpoint.port }.to_string(),
            protocol: Some(endpoint.security_protocol.name().to_owned()),
        });
        peers.collect()
    }

    fn describe(&self, request: DescribeConfigsRequest, allowed: RequestCheck) -> DescribeConfigsResponse {
        let results = request.resources.into_iter().enumerate().map(|(index, resource)| {
            let resource_type = resource.resource_type;
            let resource_name = resource.resource_name;
            let keys = resource.configuration_keys.unwrap_or_default();
            let is_selected = |logger: &str| keys.is_empty() || keys.iter().any(|key| key.as_str() == logger);
            let refusal = allowed.clone().and(self.check_resource(index, resource_type, &resource_name)).err();
            let configs = if refusal.is_none() { loggers::describe(is_selected) } else { Vec::new() };
            let (error_code, error_message) = error_fields(refusal);
            DescribeConfigsResult {
                error_code,
                error_message,
                resource_type,
                resource_name,
                configs,
                ..Default::default()
            }
        });
        DescribeConfigsResponse { results: results.collect(), ..Default::default() }
    }

    fn alter(&self, request: IncrementalAlterConfigsRequest, allowed: RequestCheck) -> IncrementalAlterConfigsResponse {
        let responses = request.resources.into_iter().enumerate().map(|(index, resource)| {
            let resource_type = resource.resource_type;
            let resource_name = resource.resource_name;
            let edits = resource.configs.iter().map(|edit| (&*edit.name, edit.config_operation, edit.value.as_deref()));
            let checked = allowed.clone().and(self.check_resource(index, resource_type, &resource_name));
            let altered = checked.and_then(|()| loggers::alter(edits, request.validate_only));
            let (error_code, error_message) = error_fields(altered.err());
            AlterConfigsResourceResponse {
                error_code,
                error_message,
                resource_type,
                resource_name,
                ..Default::default()
            }
        });
        IncrementalAlterConfigsResponse { responses: responses.collect(), ..Default::default() }
    }

    fn check_resource(&self, index: usize, resource_type: i8, name: &str) -> RequestCheck {
        let problem = if resource_type != loggers::RESOURCE_TYPE {
            "Controllers serve only broker-loggers; use --bootstrap-server for other configs".to_owned()
        } else if index >= RESOURCES_MAX {
            format!("A request to a controller may name at most {RESOURCES_MAX} resources")
        } else if name.parse() != Ok(self.node_id) {
            format!("Unexpected node id. Expected {}, but received {name}", self.node_id)
        } else {
            return Ok(());
        };
        Err((ErrorCode::InvalidRequest, problem))
    }
}

fn is_served(frame: &RequestFrame) -> bool {
    APIS.iter().any(|(key, versions)| *key == frame.api_key && versions.contains(&frame.api_version))
}

fn wrong_endpoint(endpoint_type: i8) -> (ErrorCode, String) {
    if endpoint_type != NodeKind::Broker.endpoint_type() {
        return (ErrorCode::UnsupportedEndpointType, format!("Unsupported endpoint type {endpoint_type}"));
    }
    let message = "The request was sent to an endpoint of type CONTROLLER, but we wanted an endpoint of type BROKER";
    (ErrorCode::MismatchedEndpointType, message.to_owned())
}

fn error_fields(refusal: Option<(ErrorCode, String)>) -> (i16, Option<Str>) {
    refusal.map_or((0, None), |(code, message)| (code.code(), Some(message.into())))
}
