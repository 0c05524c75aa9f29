//! Individual read-only requests on one connection, for diagnostics that check each step of a client separately. None
//! of them creates anything.

use std::io;
use std::time::Duration;

use odradek_common::ErrorCode;
use odradek_node::World;
use odradek_proto::admin::ConfigResourceType;
use odradek_proto::admin::ConfigSource;
use odradek_wire::describe_configs_request::DescribeConfigsResource;
use odradek_wire::describe_groups_response::DescribedGroup;
use odradek_wire::{ApiKey, ApiVersionsRequest, DescribeConfigsRequest, DescribeGroupsRequest, MetadataResponse, Str};

use super::client::metadata_request;
use super::leaders::LeaderQuery;
use super::offsets::OffsetQuery;
use super::{BrokerClient, BrokerConnection};

impl BrokerConnection {
    /// Fetches the metadata of the brokers and of `topics`, including the caller's authorized operations on those
    /// topics.
    pub async fn metadata(&mut self, world: &World, within: Duration, topics: &[&str]) -> io::Result<MetadataResponse> {
        let mut request = metadata_request(Some(topics), false);
        request.include_topic_authorized_operations = self.version(ApiKey::Metadata, 8, 12).is_ok();
        self.call(world, within, 4, 12, &request).await
    }

    /// Returns whether this connection leads to the broker `node_id` of this cluster, or `None` if the broker cannot
    /// say. Needs ApiVersions 5 (KIP-1242), but no permission.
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

    /// Returns the connected broker's ID and its value for the config `name`, unless that is the default. All `ids` are
    /// requested, since a broker describes only itself and rejects the others.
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
        Some((
            own.resource_name.parse().ok()?,
            own.configs
                .into_iter()
                .find(|config| config.config_source != ConfigSource::DefaultConfig as i8)
                .and_then(|config| config.value),
        ))
    }

    /// Returns each partition's error code for a request for its log start offset, which even a new leader can serve at
    /// once. If the request itself fails, each gets REQUEST_TIMED_OUT.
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

    /// Describes a group, including the caller's authorized operations on it. Any broker but its coordinator returns an
    /// error.
    pub async fn group(&mut self, world: &World, within: Duration, name: &str) -> Option<DescribedGroup> {
        let request = DescribeGroupsRequest {
            groups: vec![name.into()],
            include_authorized_operations: true,
            ..Default::default()
        };
        // Use at most version 5. From version 6 on, a group that does not exist yet yields an error and no authorized
        // operations.
        self.call(world, within, 3, 5, &request).await.ok()?.groups.into_iter().next()
    }
}
