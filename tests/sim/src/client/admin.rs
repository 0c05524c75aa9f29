//! Requests of administrators, each sent once to any broker or to the active controller, and the whole metadata of one
//! broker.

use std::io;

use odradek_common::{ErrorCode, Uuid};
use odradek_node::{Connection, grpc};
use odradek_proto::admin::admin_service_client::AdminServiceClient;
use odradek_proto::admin::{
    DecommissionBrokerRequest, DescribeDecommissionRequest, FenceBrokerRequest, RecommissionBrokerRequest,
    UnfenceBrokerRequest,
};
use odradek_wire::alter_partition_reassignments_request::{ReassignablePartition, ReassignableTopic};
use odradek_wire::create_partitions_request::CreatePartitionsTopic;
use odradek_wire::create_topics_request::{CreatableReplicaAssignment, CreatableTopic, CreatableTopicConfig};
use odradek_wire::delete_topics_request::DeleteTopicState;
use odradek_wire::describe_configs_request::DescribeConfigsResource;
use odradek_wire::elect_leaders_request::TopicPartitions;
use odradek_wire::incremental_alter_configs_request::{AlterConfigsResource, AlterableConfig};
use odradek_wire::{
    AlterPartitionReassignmentsRequest, CreatePartitionsRequest, CreateTopicsRequest, DeleteTopicsRequest,
    DescribeConfigsRequest, ElectLeadersRequest, IncrementalAlterConfigsRequest, MetadataRequest, MetadataResponse,
    Str,
};

use super::{Client, RequestFailure, TIMEOUT};
use crate::cluster::Site;
use crate::oracle::erasures;

/// Kafka's codes for config resources.
const TOPIC: i8 = 2;
const GROUP: i8 = 32;
const TIMEOUT_MS: i32 = 4_000;

/// A connection to one controller.
pub(crate) type Admin = AdminServiceClient<tonic::transport::Channel>;

/// Whether the request has to go to another controller.
fn is_elsewhere(status: &tonic::Status) -> bool {
    status.code() == tonic::Code::Unavailable || status.metadata().contains_key("odradek-leader")
}

fn missing() -> RequestFailure {
    RequestFailure::Io(io::Error::from(io::ErrorKind::InvalidData))
}

/// A topic without partitions and replicas, which the caller adds.
fn creatable(name: &str, configs: &[(&str, &str)]) -> CreatableTopic {
    let configs = configs.iter().map(|(name, value)| CreatableTopicConfig {
        name: Str::from(*name),
        value: Some(Str::from(*value)),
        ..Default::default()
    });
    CreatableTopic {
        name: Str::from(name),
        num_partitions: -1,
        replication_factor: -1,
        configs: configs.collect(),
        ..Default::default()
    }
}

impl Client {
    /// Creates a topic and returns its id.
    pub async fn create(
        &mut self,
        name: &str,
        partitions: i32,
        replication_factor: i16,
        configs: &[(&str, &str)],
    ) -> Result<Uuid, RequestFailure> {
        let topic = CreatableTopic { num_partitions: partitions, replication_factor, ..creatable(name, configs) };
        self.create_as(topic).await
    }

    /// Like `create`, with one partition on these replicas. The first replica is the preferred one.
    pub async fn create_assigned(
        &mut self,
        name: &str,
        replicas: &[i32],
        configs: &[(&str, &str)],
    ) -> Result<Uuid, RequestFailure> {
        let assignment =
            CreatableReplicaAssignment { partition_index: 0, broker_ids: replicas.to_vec(), ..Default::default() };
        self.create_as(CreatableTopic { assignments: vec![assignment], ..creatable(name, configs) }).await
    }

    async fn create_as(&mut self, topic: CreatableTopic) -> Result<Uuid, RequestFailure> {
        let request = CreateTopicsRequest { topics: vec![topic], timeout_ms: TIMEOUT_MS, ..Default::default() };
        let response = self.ask_any(7, &request).await?;
        let topic = response.topics.first().ok_or_else(missing)?;
        RequestFailure::check(topic.error_code)?;
        Ok(topic.topic_id)
    }

    pub async fn delete(&mut self, name: &str) -> Result<(), RequestFailure> {
        erasures::allow_deletion(name);
        let topic = DeleteTopicState { name: Some(Str::from(name)), ..Default::default() };
        let request = DeleteTopicsRequest { topics: vec![topic], timeout_ms: TIMEOUT_MS, ..Default::default() };
        let response = self.ask_any(6, &request).await?;
        RequestFailure::check(response.responses.first().ok_or_else(missing)?.error_code)
    }

    /// Raises a topic's number of partitions to `count`.
    pub async fn grow(&mut self, name: &str, count: i32) -> Result<(), RequestFailure> {
        let topic = CreatePartitionsTopic { name: Str::from(name), count, assignments: None, ..Default::default() };
        let request = CreatePartitionsRequest { topics: vec![topic], timeout_ms: TIMEOUT_MS, ..Default::default() };
        let response = self.ask_any(3, &request).await?;
        RequestFailure::check(response.results.first().ok_or_else(missing)?.error_code)
    }

    pub async fn set_config(&mut self, topic: &str, name: &str, value: &str) -> Result<(), RequestFailure> {
        self.set_configs(TOPIC, topic, &[(name, value)]).await
    }

    pub async fn set_group_configs(&mut self, group: &str, configs: &[(&str, &str)]) -> Result<(), RequestFailure> {
        self.set_configs(GROUP, group, configs).await
    }

    async fn set_configs(
        &mut self,
        resource_type: i8,
        name: &str,
        configs: &[(&str, &str)],
    ) -> Result<(), RequestFailure> {
        let configs = configs.iter().map(|(name, value)| AlterableConfig {
            name: Str::from(*name),
            value: Some(Str::from(*value)),
            ..Default::default()
        });
        let resource = AlterConfigsResource {
            resource_type,
            resource_name: Str::from(name),
            configs: configs.collect(),
            ..Default::default()
        };
        let request = IncrementalAlterConfigsRequest { resources: vec![resource], ..Default::default() };
        let response = self.ask_any(1, &request).await?;
        RequestFailure::check(response.responses.first().ok_or_else(missing)?.error_code)
    }

    /// A topic's config according to the next bootstrap broker.
    pub async fn config(&mut self, topic: &str, name: &str) -> Result<Option<String>, RequestFailure> {
        let resource = DescribeConfigsResource {
            resource_type: TOPIC,
            resource_name: Str::from(topic),
            configuration_keys: Some(vec![Str::from(name)]),
            ..Default::default()
        };
        let request = DescribeConfigsRequest { resources: vec![resource], ..Default::default() };
        let response = self.ask_any(4, &request).await?;
        let result = response.results.first().ok_or_else(missing)?;
        RequestFailure::check(result.error_code)?;
        Ok(result.configs.first().and_then(|config| config.value.as_ref()).map(ToString::to_string))
    }

    /// Reassigns a partition to these brokers. `None` cancels the running reassignment.
    pub async fn reassign(
        &mut self,
        topic: &str,
        partition: i32,
        replicas: Option<Vec<i32>>,
    ) -> Result<(), RequestFailure> {
        erasures::allow_reassignment(topic, partition);
        let partition = ReassignablePartition { partition_index: partition, replicas, ..Default::default() };
        let topic = ReassignableTopic { name: Str::from(topic), partitions: vec![partition], ..Default::default() };
        let request =
            AlterPartitionReassignmentsRequest { timeout_ms: TIMEOUT_MS, topics: vec![topic], ..Default::default() };
        let response = self.ask_any(0, &request).await?;
        RequestFailure::check(response.error_code)?;
        let result = response.responses.first().and_then(|topic| topic.partitions.first());
        RequestFailure::check(result.ok_or_else(missing)?.error_code)
    }

    /// Requests a preferred election or an unclean one.
    pub async fn elect(&mut self, topic: &str, partition: i32, is_unclean: bool) -> Result<(), RequestFailure> {
        let partitions = TopicPartitions { topic: Str::from(topic), partitions: vec![partition], ..Default::default() };
        let request = ElectLeadersRequest {
            election_type: i8::from(is_unclean),
            topic_partitions: Some(vec![partitions]),
            timeout_ms: TIMEOUT_MS,
            ..Default::default()
        };
        let response = self.ask_any(2, &request).await?;
        RequestFailure::check(response.error_code)?;
        let result = response.replica_election_results.first().and_then(|topic| topic.partition_result.first());
        match result.map_or(Ok(()), |result| RequestFailure::check(result.error_code)) {
            Err(RequestFailure::Kafka(ErrorCode::ElectionNotNeeded)) => Ok(()),
            other => other,
        }
    }

    /// Sends a request to the active controller: asks up to `controllers` in turn, until one does not point to another.
    pub(crate) async fn ask_controller<T, F: Future<Output = Result<T, tonic::Status>>>(
        &mut self,
        controllers: usize,
        request: impl Fn(Admin) -> F,
    ) -> Result<T, tonic::Status> {
        let mut last = tonic::Status::unavailable("there are no controllers");
        for (host, port) in
            crate::addresses::controllers(Site::of_brokers(&self.bootstrap)).into_iter().take(controllers)
        {
            let channel = grpc::channel(&self.world, &host, port);
            match self.world.timeout(TIMEOUT, request(AdminServiceClient::new(channel))).await {
                Ok(Err(status)) if is_elsewhere(&status) => last = status,
                Ok(response) => return response,
                Err(_) => last = tonic::Status::deadline_exceeded("no answer"),
            }
        }
        Err(last)
    }

    /// Fences a broker as an operator does, or ends that fencing.
    pub async fn set_fenced(
        &mut self,
        controllers: usize,
        broker_id: i32,
        is_fenced: bool,
    ) -> Result<(), tonic::Status> {
        let broker_id = Some(broker_id);
        let ask = |mut client: Admin| async move {
            if is_fenced {
                client.fence_broker(FenceBrokerRequest { broker_id, ..Default::default() }).await.map(drop)
            } else {
                client.unfence_broker(UnfenceBrokerRequest { broker_id, ..Default::default() }).await.map(drop)
            }
        };
        self.ask_controller(controllers, ask).await
    }

    /// Decommissions a broker: the cluster moves its replicas away and then unregisters it.
    pub async fn decommission(&mut self, controllers: usize, broker_id: i32) -> Result<(), tonic::Status> {
        erasures::allow_all_moves();
        let request = || DecommissionBrokerRequest { broker_id: Some(broker_id), ..Default::default() };
        let ask = |mut client: AdminServiceClient<_>| async move { client.decommission_broker(request()).await };
        self.ask_controller(controllers, ask).await.map(drop)
    }

    /// Cancels the decommission of a broker.
    pub async fn recommission(&mut self, controllers: usize, broker_id: i32) -> Result<(), tonic::Status> {
        let request = || RecommissionBrokerRequest { broker_id: Some(broker_id), ..Default::default() };
        let ask = |mut client: AdminServiceClient<_>| async move { client.recommission_broker(request()).await };
        self.ask_controller(controllers, ask).await.map(drop)
    }

    /// Whether the broker is no longer registered.
    pub async fn is_decommissioned(&mut self, controllers: usize, broker_id: i32) -> Result<bool, tonic::Status> {
        let request = || DescribeDecommissionRequest { broker_id: Some(broker_id), ..Default::default() };
        let ask = |mut client: AdminServiceClient<_>| async move { client.describe_decommission(request()).await };
        match self.ask_controller(controllers, ask).await {
            Ok(_) => Ok(false),
            Err(status) if status.code() == tonic::Code::NotFound => Ok(true),
            Err(status) => Err(status),
        }
    }

    /// The metadata of all topics according to one broker.
    pub async fn metadata_of(&mut self, host: &str, port: u16) -> Result<MetadataResponse, RequestFailure> {
        let mut connection = Connection::open(&self.world, host, port, "sim", TIMEOUT).await?;
        let request = MetadataRequest { topics: None, allow_auto_topic_creation: false, ..Default::default() };
        Ok(self.world.timeout(TIMEOUT, connection.call(12, &request)).await.map_err(io::Error::from)??)
    }
}
