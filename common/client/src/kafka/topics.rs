//! [`TopicClient`], a client for one topic that tracks its partition leaders and reads its configs.

use std::collections::BTreeMap;
use std::time::Duration;

use odradek_common::ErrorCode;
use odradek_common::security::{Operation, Resource};
use odradek_wire::Str;
use odradek_wire::Uuid;
use odradek_wire::create_topics_request::{CreatableTopic, CreatableTopicConfig, CreateTopicsRequest};
use odradek_wire::describe_configs_request::{DescribeConfigsRequest, DescribeConfigsResource};
use odradek_wire::describe_configs_response::DescribeConfigsResourceResult;

use super::image::has_default_factor;
use super::{AttemptFailure, BrokerClient};
use crate::access::rights::ResourcePattern;
use crate::error::{ClientError, ErrorKind};
use crate::relay::status::with_remedy;

const TOPIC_RESOURCE: i8 = 2;
/// Kafka's config source code for a config that is set on the topic itself (`DYNAMIC_TOPIC_CONFIG`).
const SET_ON_TOPIC: i8 = 1;
/// The configs that decide which records a topic accepts, and how long it keeps them.
const KEEPING_CONFIGS: [&str; 7] = [
    "cleanup.policy",
    "retention.ms",
    "retention.bytes",
    "delete.retention.ms",
    "min.compaction.lag.ms",
    "max.compaction.lag.ms",
    "max.message.bytes",
];
/// The configs with which a topic keeps the timestamps of old records.
const TIMESTAMP_CONFIGS: [(&str, &str); 2] =
    [("message.timestamp.type", "CreateTime"), ("message.timestamp.before.max.ms", "9223372036854775807")];

#[derive(Clone, Copy, PartialEq, Eq)]
enum TopicPresence {
    Exists,
    MayBeCreated,
    /// The topic has just been created, so the broker may not know it yet.
    JustCreated,
}

#[derive(Clone, Debug, Default)]
pub struct PartitionMetadata {
    /// The leader's broker ID, or -1 if there is no leader.
    pub leader: i32,
    pub replica_count: usize,
}

pub struct TopicClient {
    pub brokers: BrokerClient,
    pub topic: String,
    /// The topic's ID. It is zero before the first refresh, and if the brokers are too old to have topic IDs.
    pub topic_id: Uuid,
    pub partitions: BTreeMap<i32, PartitionMetadata>,
}

impl TopicClient {
    fn new(brokers: BrokerClient, topic: &str) -> Self {
        Self { brokers, topic: topic.to_owned(), topic_id: Uuid::ZERO, partitions: BTreeMap::new() }
    }

    /// Creates a client for an existing topic, and reads its partitions.
    pub async fn open(brokers: BrokerClient, topic: &str) -> Result<Self, ClientError> {
        Self::new(brokers, topic).await_leaders(TopicPresence::Exists).await
    }

    /// Like [`Self::open`], but lets the cluster auto-create the topic.
    pub async fn open_or_create(brokers: BrokerClient, topic: &str) -> Result<Self, ClientError> {
        Self::new(brokers, topic).await_leaders(TopicPresence::MayBeCreated).await
    }

    async fn await_leaders(mut self, presence: TopicPresence) -> Result<Self, ClientError> {
        let retries = self.brokers.retries();
        while let Err(failure) = self.refresh(presence == TopicPresence::MayBeCreated).await {
            if presence == TopicPresence::Exists
                && matches!(failure, AttemptFailure::Refused(ErrorCode::UnknownTopicOrPartition))
            {
                return Err(ClientError::no_topic(&self.topic));
            }
            self.brokers.pause_or_fail(&retries, &self.topic, failure).await?;
        }
        Ok(self)
    }

    /// Returns another client for the same topic, with its own connections. It knows no partitions until it is
    /// refreshed.
    pub fn sibling(&self) -> Self {
        Self::new(self.brokers.sibling(), &self.topic)
    }

    /// Refreshes the topic's partition leaders, without retrying. `create` lets the cluster auto-create the topic.
    pub async fn refresh(&mut self, create: bool) -> Result<(), AttemptFailure> {
        let topic = self.brokers.refresh_with(Some(&[&self.topic]), create).await?.topics.pop();
        let topic = topic.ok_or(AttemptFailure::Refused(ErrorCode::UnknownTopicOrPartition))?;
        if topic.error_code != 0 {
            return Err(AttemptFailure::Refused(ErrorCode::from_code(topic.error_code)));
        }
        self.topic_id = topic.topic_id;
        let partitions = topic.partitions.iter().map(|one| {
            (one.partition_index, PartitionMetadata { leader: one.leader_id, replica_count: one.replica_nodes.len() })
        });
        self.partitions = partitions.collect();
        if self.partitions.is_empty() {
            return Err(AttemptFailure::Refused(ErrorCode::LeaderNotAvailable));
        }
        Ok(())
    }

    /// Returns the broker ID of a partition's leader, or -1 if the partition has none or is unknown.
    pub fn leader(&self, partition: i32) -> i32 {
        self.partitions.get(&partition).map_or(-1, |known| known.leader)
    }

    /// Returns the partitions that have a leader.
    pub(super) fn led_partitions(&self) -> Vec<i32> {
        self.partitions.iter().filter(|(_, known)| known.leader >= 0).map(|(index, _)| *index).collect()
    }

    /// Converts the failure of an operation's last attempt into an error about this topic.
    pub fn error_for(&self, failure: AttemptFailure) -> ClientError {
        self.brokers.error_for(&self.topic, failure)
    }

    /// Returns the effective value of a topic config, or `None` if it cannot be read, for example for lack of
    /// permission.
    pub async fn topic_config(&mut self, name: &str) -> Option<String> {
        let configs = self.topic_configs().await.ok()?;
        Some(configs.into_iter().find(|config| config.name.as_str() == name)?.value?.to_string())
    }

    /// Returns the age, by producer timestamp, at which retention deletes a record. Returns `None` if retention does
    /// not depend on that timestamp, is unlimited, or is unknown.
    pub async fn retention(&mut self) -> Option<Duration> {
        let configs = self.topic_configs().await.ok()?;
        let value = |name: &str| configs.iter().find(|config| config.name.as_str() == name)?.value.as_deref();
        let applies = value("cleanup.policy")?.contains("delete") && value("message.timestamp.type")? == "CreateTime";
        if applies { value("retention.ms")?.parse().ok().map(Duration::from_millis) } else { None }
    }

    async fn topic_configs(&mut self) -> Result<Vec<DescribeConfigsResourceResult>, AttemptFailure> {
        let resource = DescribeConfigsResource {
            resource_type: TOPIC_RESOURCE,
            resource_name: Str::from(self.topic.as_str()),
            configuration_keys: None,
            ..Default::default()
        };
        let request = DescribeConfigsRequest { resources: vec![resource], ..Default::default() };
        let result = self.brokers.call_any_once((1, 4), &request).await?.results.pop().unwrap_or_default();
        match ErrorCode::from_code(result.error_code) {
            ErrorCode::None => Ok(result.configs),
            code => Err(AttemptFailure::Refused(code)),
        }
    }

    /// Creates a topic for the records of `source`, with the same partition count and, as far as possible, its
    /// replication factor and configs. If nobody chose that factor, the new topic gets the default too. No
    /// default of the target cluster makes it keep less than the source does.
    pub async fn create_like(mut brokers: BrokerClient, name: &str, source: &mut Self) -> Result<Self, ClientError> {
        // Use the minimum, because a partition has additional replicas during a reassignment.
        let wanted_replicas = source.partitions.values().map(|partition| partition.replica_count).min().unwrap_or(1);
        let replicas = if brokers.cluster_id == source.brokers.cluster_id {
            wanted_replicas
        } else {
            wanted_replicas.min(brokers.addresses.len())
        };

        let described = source.brokers.metadata_with_factors(Some(&[source.topic.as_str()])).await?;
        let is_factor_default = described.topics.iter().any(has_default_factor);

        let is_portable = |name: &str| {
            let needs_replicas = name == "min.insync.replicas" && replicas < wanted_replicas;
            // Timestamp rules would overwrite or reject the timestamps of old records. Schema validation could reject
            // the records, since the new topic's subjects have no schemas.
            let refuses = name.starts_with("message.timestamp.") || name.ends_with(".schema.validation");
            !(needs_replicas || refuses || name.ends_with(".throttled.replicas"))
        };
        let needed = [(ResourcePattern::single(Resource::Topic(&source.topic)), Operation::DescribeConfigs)];
        let of_source =
            source.topic_configs().await.map_err(|failure| source.error_for(failure).for_lack_of(needed))?;
        let config = |name: &str, value: Option<&str>| CreatableTopicConfig {
            name: Str::from(name),
            value: value.map(Str::from),
            ..Default::default()
        };
        let own = of_source.iter().filter(|one| one.config_source == SET_ON_TOPIC && is_portable(&one.name));
        let configs = own.map(|one| config(&one.name, one.value.as_deref()));

        let topic = CreatableTopic {
            name: Str::from(name),
            num_partitions: source.partitions.len() as i32,
            replication_factor: if is_factor_default { -1 } else { replicas as i16 },
            configs: configs.collect(),
            ..Default::default()
        };
        let timeout_ms = brokers.timeout_ms();
        let versions = (if is_factor_default { 4 } else { 2 }, 7);
        let mut request =
            CreateTopicsRequest { topics: vec![topic], timeout_ms, validate_only: true, ..Default::default() };

        // Learn the target's defaults from a dry run, and override those that differ. If the response has none, for
        // lack of permission or from an old broker, set each value that the source has.
        let planned =
            brokers.call(versions, &request).await?.topics.pop().and_then(|it| it.configs).unwrap_or_default();
        let is_default = |name: &str, value: &str| {
            planned.iter().any(|one| one.name.as_str() == name && one.value.as_deref() == Some(value))
        };
        for one in &of_source {
            let name = one.name.as_str();
            let is_inherited = one.config_source != SET_ON_TOPIC && KEEPING_CONFIGS.contains(&name);
            let fixed = TIMESTAMP_CONFIGS.iter().find(|(known, _)| *known == name).map(|(_, value)| *value);
            let wanted = if is_inherited { one.value.as_deref() } else { fixed };
            // An older broker rejects a config that it does not know.
            let is_known = planned.is_empty() || planned.iter().any(|one| one.name.as_str() == name);
            if is_known && wanted.is_some_and(|value| !is_default(name, value)) {
                request.topics[0].configs.push(config(name, wanted));
            }
        }

        request.validate_only = false;
        let result = brokers.call(versions, &request).await?.topics.pop().unwrap_or_default();

        match ErrorCode::from_code(result.error_code) {
            // The topic may already exist because the request was retried after a lost response.
            ErrorCode::None | ErrorCode::TopicAlreadyExists => {
                Self::new(brokers, name).await_leaders(TopicPresence::JustCreated).await
            }
            code => Err(ClientError::kafka(
                code,
                name,
                result.error_message.map(|said| with_remedy(code, &said)).as_deref(),
            )),
        }
    }
}

/// Returns the error for a partition that does not exist in an existing topic.
pub fn no_partition(topic: &str, count: usize, partition: i32) -> ClientError {
    let message = format!(
        "{topic} has {}, and no {partition}; `odradek topic describe {topic}` shows them",
        crate::text::counted(count, "partition")
    );
    ClientError::new(ErrorKind::NotFound, message)
}
