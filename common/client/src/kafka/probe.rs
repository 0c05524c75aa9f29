//! Single reads on one connection, for a caller that examines each step of a client by itself. None of them creates anything.

use std::io;
use std::time::Duration;

use odradek_common::ErrorCode;
use odradek_node::World;
use odradek_proto::admin::ConfigResourceType;
use odradek_wire::describe_configs_request::DescribeConfigsResource;
use odradek_wire::describe_groups_response::DescribedGroup;
use odradek_wire::{ApiKey, ApiVersionsRequest, DescribeConfigsRequest, DescribeGroupsRequest, MetadataResponse, Str};

use super::client::metadata_request;
use super::leaders::LeaderQuery;
use super::offsets::OffsetQuery;
use super::{BrokerClient, BrokerConnection};

impl BrokerConnection {
    /// The brokers, and these topics with the caller's permissions on them.
    pub async fn metadata(&mut self, world: &World, within: Duration, topics: &[&str]) -> io::Result<MetadataResponse> {
        let mut request = metadata_request(Some(topics), false);
        request.include_topic_authorized_operations = self.version(ApiKey::Metadata, 8, 12).is_ok();
        self.call(world, within, 4, 12, &request).await
    }

    /// Whether this is the broker with that id. `None` if it does not tell. Needs ApiVersions 5 (KIP-1242), and no permission.
    pub async fn is_broker(
        &mut self,
        world: &World,
        within: Duration,
        cluster_id: Option<Str>,
        node_id: i32,
    ) -> Option<bool> {
        let request = ApiVersionsRequest { cluster_id, node_id, ..BrokerClient::introduction() };
        match ErrorCode::from_code(self.call(world, within, 5, 5, &request).await.ok()?.error_code) {
            ErrorCode::None => Some(true),
            ErrorCode::RebootstrapRequired => Some(false),
            _ => None,
        }
    }

    /// The id of the broker, and its value of a config. It describes itself and refuses the other ids.
    pub async fn own_config(
        &mut self,
        world: &World,
        within: Duration,
        ids: &[i32],
        name: &str,
    ) -> Option<(i32, Option<Str>)> {
        let resources = ids.iter().map(|id| DescribeConfigsResource {
            resource_type: ConfigResourceType::Broker as i8,
            resource_name: id.to_string().into(),
            configuration_keys: Some(vec![name.into()]),
            ..Default::default()
        });
        let request = DescribeConfigsRequest { resources: resources.collect(), ..Default::default() };
        let results = self.call(world, within, 1, 4, &request).await.ok()?.results;
        let own = results.into_iter().find(|result| result.error_code == 0)?;
        Some((own.resource_name.parse().ok()?, own.configs.into_iter().next().and_then(|config| config.value)))
    }

    /// The error of each partition in a request for its first offset, which a new leader knows at once.
    pub async fn leader_errors(
        &mut self,
        world: &World,
        within: Duration,
        topic: &str,
        partitions: &[i32],
    ) -> Vec<(i32, ErrorCode)> {
        let queries = partitions.iter().map(|index| (*index, OffsetQuery::EARLIEST)).collect();
        let request = OffsetQuery::request([(Str::from(topic), queries)].into_iter());
        let Ok(response) = self.call(world, within, 1, OffsetQuery::VERSION, &request).await else {
            return partitions.iter().map(|index| (*index, ErrorCode::RequestTimedOut)).collect();
        };
        let mut errors = Vec::new();
        OffsetQuery::answers(response, |_, index, code, _| errors.push((index, ErrorCode::from_code(code))));
        errors
    }

    /// A group with the caller's permissions on it. Only its coordinator returns no error.
    pub async fn group(&mut self, world: &World, within: Duration, name: &str) -> Option<DescribedGroup> {
        let request = DescribeGroupsRequest {
            groups: vec![name.into()],
            include_authorized_operations: true,
            ..Default::default()
        };
        // From version 6 on, a group that does not exist yet is an error without permissions.
        self.call(world, within, 3, 5, &request).await.ok()?.groups.into_iter().next()
    }
}
