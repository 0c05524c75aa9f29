//! DescribeCluster (KIP-700, KIP-919, KIP-1073). Odradek-specific tagged fields add diagnostics, traffic statistics,
//! mirror status, reassignments, the controllers' addresses, the schema registry's URL and calls, and the client's
//! principals.

use std::sync::Arc;
use std::time::Duration;

use odradek_common::ErrorCode;
use odradek_common::config::{HostPort, Listener};
use odradek_common::rng::Rng;
use odradek_common::security::NodeKind;
use odradek_metadata::{Image, Replicas, broker_copy};
use odradek_node::diagnostics::{self, NodePeer, NodeQuery};
use odradek_proto::admin::{ListReassignmentsResponse, OngoingReassignment};
use odradek_proto::broker::RequestContext as ForwardedContext;
use odradek_wire::describe_cluster_request::DescribeClusterRequest;
use odradek_wire::describe_cluster_response::{DescribeClusterBroker, DescribeClusterResponse};
use odradek_wire::{ApiKey, DescribeQuorumRequest, RawTaggedField, own};
use prost::Message;

use super::dispatch::ClientRequest;
use super::response::encode_body;
use super::{Api, HandlerOutcome, Operation, RequestContext, Resource};

/// The values of `endpoint_type`.
const BROKERS: i8 = NodeKind::Broker.endpoint_type();
const CONTROLLERS: i8 = NodeKind::Controller.endpoint_type();

/// The timeout of the DescribeQuorum request that checks whether there is an active controller.
const QUORUM_TIMEOUT: Duration = Duration::from_millis(500);

impl Api {
    pub(super) fn describe_cluster(
        self: &Arc<Self>,
        client_request: ClientRequest<DescribeClusterRequest>,
    ) -> HandlerOutcome<DescribeClusterResponse> {
        let ClientRequest { context, body: request, .. } = client_request;
        let error = |error: ErrorCode, message: String| DescribeClusterResponse {
            error_code: error.code(),
            error_message: Some(message.into()),
            endpoint_type: BROKERS,
            ..DescribeClusterResponse::default()
        };

        if let Some(call) = own::field(&request.unknown_tagged_fields, own::REGISTRY_CALL).cloned() {
            if !self.authorize(&context, ApiKey::DescribeCluster, Operation::ClusterAction, Resource::Cluster) {
                let message = "the registries of brokers need the permission ClusterAction on the cluster".to_owned();
                return HandlerOutcome::Done(error(ErrorCode::ClusterAuthorizationFailed, message));
            }
            let registry = self.schema_registry.clone();
            return HandlerOutcome::waiting(async move {
                let reply = RawTaggedField { tag: own::REGISTRY_CALL, data: registry.serve_peer(call).await };
                DescribeClusterResponse { unknown_tagged_fields: vec![reply], ..DescribeClusterResponse::default() }
            });
        }

        let response = match request.endpoint_type {
            // No authorization is needed, because Metadata also lists the brokers.
            BROKERS => self.cluster(&context, &request),
            CONTROLLERS => error(
                ErrorCode::MismatchedEndpointType,
                "The request was sent to an endpoint of type BROKER, but we wanted an endpoint of type CONTROLLER"
                    .to_owned(),
            ),
            other => error(ErrorCode::UnsupportedEndpointType, format!("Unsupported endpoint type {other}")),
        };

        match NodeQuery::of(&request).filter(|_| response.error_code == 0) {
            None => HandlerOutcome::Done(response),
            Some(Ok(NodeQuery::Metadata)) => {
                // In a cluster without node certificates, ClusterAction also lets a node fetch the metadata from the
                // controllers.
                if self.authorize(&context, ApiKey::DescribeCluster, Operation::ClusterAction, Resource::Cluster) {
                    self.send_metadata(self.forwarded_context(&context), response)
                } else {
                    HandlerOutcome::Done(error(
                        ErrorCode::ClusterAuthorizationFailed,
                        "the metadata needs the permission ClusterAction on the cluster".to_owned(),
                    ))
                }
            }
            // Logs name the topics, groups and clients of all users, so only the cluster's administrators may read
            // them.
            Some(query) if self.authorize(&context, ApiKey::DescribeCluster, Operation::Alter, Resource::Cluster) => {
                self.diagnose(query, response)
            }
            Some(_) => HandlerOutcome::Done(error(
                ErrorCode::ClusterAuthorizationFailed,
                "diagnostics need the permission Alter on the cluster".to_owned(),
            )),
        }
    }

    fn diagnose(
        &self,
        query: std::io::Result<NodeQuery>,
        response: DescribeClusterResponse,
    ) -> HandlerOutcome<DescribeClusterResponse> {
        let is_long = matches!(query, Ok(NodeQuery::Stacks { .. }));
        let node = (NodeKind::Broker, self.broker_id.0);
        let answered = diagnostics::respond(self.world.clone(), node, query, self.controllers(), response);
        if is_long {
            // Stack sampling takes long, and must be cancelled if the client disconnects. See the `order` module.
            return HandlerOutcome::waiting(answered);
        }
        HandlerOutcome::Ordered(Box::pin(async move { HandlerOutcome::Done(answered.await) }))
    }

    /// Responds with a copy of this broker's metadata, for the disaster recovery of the controller quorum. The copy
    /// contains credentials and secret configs, so the request is rejected while an active controller is reachable.
    fn send_metadata(
        self: &Arc<Self>,
        sender: ForwardedContext,
        response: DescribeClusterResponse,
    ) -> HandlerOutcome<DescribeClusterResponse> {
        let api = self.clone();
        HandlerOutcome::Ordered(Box::pin(async move {
            let user = sender.principal.clone();
            let address = sender.client_address.clone();
            let question = encode_body(&DescribeQuorumRequest::default(), 0).unwrap_or_default();
            if api.ask_controller_as(sender, ApiKey::DescribeQuorum, 0, question, QUORUM_TIMEOUT).await.is_ok() {
                let refusal = std::io::Error::other("the broker reaches an active controller, so the quorum works");
                return HandlerOutcome::Done(diagnostics::with_answer(response, Err(refusal)));
            }

            tracing::info!(
                event = "admin.secrets_exported", %user, %address,
                "a caller reads the metadata with its credentials, to recover the quorum"
            );
            let copy = api.controller.history.published();
            let timestamp_ms = api.world.timestamp().0;
            let encoding = api.world.spawn_blocking(move || {
                let mut bytes = Vec::new();
                broker_copy::write(&copy, timestamp_ms, &mut bytes).map(|()| bytes)
            });
            HandlerOutcome::Done(diagnostics::with_answer(response, encoding.await))
        }))
    }

    /// Returns the registered controllers, or the configured ones if none is registered.
    fn controllers(&self) -> Vec<NodePeer> {
        let peer = |node_id, address: &HostPort| NodePeer {
            role: NodeKind::Controller,
            node_id,
            address: address.to_string(),
            protocol: None,
        };
        let image = self.cache.image();
        if image.controllers().next().is_none() {
            let id = |address| self.config.voters.iter().find(|voter| voter.address == address).map(|voter| voter.id);
            return self.config.controllers.iter().map(|address| peer(id(address.clone()), address)).collect();
        }
        image.controllers().map(|one| peer(Some(one.id.0), &self.controller.active().address_of(one))).collect()
    }

    fn cluster(&self, context: &RequestContext, request: &DescribeClusterRequest) -> DescribeClusterResponse {
        let image = self.cache.image();
        let brokers = image.brokers().filter(|broker| request.include_fenced_brokers || !broker.fenced);
        let brokers = brokers.filter_map(|broker| {
            let endpoint = broker.endpoint(&context.listener)?;
            Some(DescribeClusterBroker {
                broker_id: broker.id.0,
                host: endpoint.host.as_str().into(),
                port: endpoint.port.into(),
                rack: broker.rack.as_deref().map(Into::into),
                is_fenced: broker.fenced,
                ..DescribeClusterBroker::default()
            })
        });

        let mut response = DescribeClusterResponse {
            endpoint_type: BROKERS,
            cluster_id: self.cluster_id.clone(),
            controller_id: self.some_alive_broker(&image),
            brokers: brokers.collect(),
            ..DescribeClusterResponse::default()
        };
        if request.include_cluster_authorized_operations {
            response.cluster_authorized_operations = self.cluster_operations(context);
        }

        if own::field(&request.unknown_tagged_fields, own::TRAFFIC).is_some()
            && self.authorize(context, ApiKey::DescribeCluster, Operation::Describe, Resource::Cluster)
        {
            let data = self.describe_traffic(context);
            response.unknown_tagged_fields.push(RawTaggedField { tag: own::TRAFFIC, data });
        }

        if let Some(mirror) = own::field(&request.unknown_tagged_fields, own::MIRROR_REPORTS)
            && self.authorize(context, ApiKey::DescribeCluster, Operation::Describe, Resource::Cluster)
        {
            let is_node = self.allows(context, Operation::ClusterAction, Resource::Cluster);
            let is_visible = |topic: &str| is_node || self.allows(context, Operation::Describe, Resource::Topic(topic));
            let reports = self.replicas.mirror_reports(|id| mirror.is_empty() || **mirror == id.0, is_visible);
            let data = reports.encode_to_vec().into();
            response.unknown_tagged_fields.push(RawTaggedField { tag: own::MIRROR_REPORTS, data });
        }

        // The controllers' addresses need no authorization, because some admin API calls need no cluster permission
        // either.
        if own::field(&request.unknown_tagged_fields, own::CONTROLLER_ADDRESSES).is_some() {
            let configured = Vec::from_iter(self.config.controllers.iter().map(HostPort::to_string));
            let registered = Vec::from_iter(self.controllers().into_iter().map(|peer| peer.address));
            let data = format!("{}\n{}", configured.join(","), registered.join(",")).into();
            response.unknown_tagged_fields.push(RawTaggedField { tag: own::CONTROLLER_ADDRESSES, data });
        }

        if own::field(&request.unknown_tagged_fields, own::OWN_PRINCIPALS).is_some() {
            let names = [&*context.identity.principal].into_iter().chain(context.identity.groups.names());
            response.unknown_tagged_fields.push(own::texts_field(own::OWN_PRINCIPALS, names));
            response.unknown_tagged_fields.push(own::numbers_field(own::GROUPS_ACTIVE, []));
        }

        if own::field(&request.unknown_tagged_fields, own::VISIBLE_REASSIGNMENTS).is_some() {
            let data = self.visible_reassignments(context, &image).encode_to_vec().into();
            response.unknown_tagged_fields.push(RawTaggedField { tag: own::VISIBLE_REASSIGNMENTS, data });
        }

        if own::field(&request.unknown_tagged_fields, own::REGISTRY_URL).is_some()
            && let Some(url) = self.schema_registry_url(&context.listener)
        {
            response.unknown_tagged_fields.push(RawTaggedField { tag: own::REGISTRY_URL, data: url.into() });
        }

        response.unknown_tagged_fields.sort_by_key(|field| field.tag);
        response
    }

    /// Lists the running reassignments of the topics that the client may describe, without their leaders and ISRs.
    /// Metadata already shows their old and new replicas, but not which are which.
    fn visible_reassignments(&self, context: &RequestContext, image: &Image) -> ListReassignmentsResponse {
        let numbers = |ids: &Replicas| ids.iter().map(|id| id.0).collect();
        let visible = image.partitions().filter(|(topic, _, partition)| {
            partition.is_reassigning() && self.allows(context, Operation::Describe, Resource::Topic(&topic.name))
        });
        let reassignments = visible.map(|(topic, index, partition)| OngoingReassignment {
            topic: topic.name.to_string(),
            partition: index.0,
            replicas: numbers(&partition.replicas),
            adding: numbers(&partition.adding),
            removing: numbers(&partition.removing),
            isr: Vec::new(),
            leader: -1,
        });
        ListReassignmentsResponse { reassignments: reassignments.collect(), ..Default::default() }
    }

    /// Returns the URL of this broker's schema registry for the clients of `listener`, or `None` if it has none. The
    /// URL uses the listener's advertised host, if there is one and the schema registry is bound to all addresses or
    /// to the listener's.
    pub fn schema_registry_url(&self, listener: &str) -> Option<String> {
        let registry = self.config.schema_registry.as_ref()?;
        let own = &registry.address;
        let is_beside = |other: &Listener| other.name == listener && other.address.host == own.host;
        let is_shared = own.host.is_empty() || own.is_unspecified() || self.config.listeners.iter().any(is_beside);
        let image = self.cache.image();
        let advertised = image.broker(self.broker_id).and_then(|broker| broker.endpoint(listener));
        let host = match advertised {
            Some(endpoint) if is_shared => &endpoint.host,
            _ => &own.host,
        };
        Some(registry.url(host, self.schema_registry_port?))
    }

    /// Returns a random live broker, or this broker if there is none, to report as the controller. Kafka does the same
    /// in KRaft mode, because every broker forwards requests to the controller.
    pub(super) fn some_alive_broker(&self, image: &Image) -> i32 {
        let alive: Vec<i32> = image.alive_brokers().map(|broker| broker.id.0).collect();
        if alive.is_empty() {
            return self.broker_id.0;
        }
        let at = self.world.rng().below(alive.len() as u64);
        usize::try_from(at).ok().and_then(|at| alive.get(at).copied()).unwrap_or(-1)
    }
}
