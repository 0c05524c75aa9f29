//! Describes the log directories of brokers, and moves replicas between them (KIP-113).

use std::collections::{BTreeMap, BTreeSet};

use odradek_common::ApiError;
use odradek_common::security::{Operation, Resource};
use odradek_common::{BrokerId, ErrorCode, TopicPartition};
use odradek_proto::admin as proto;
use odradek_wire::alter_replica_log_dirs_request::{AlterReplicaLogDir, AlterReplicaLogDirTopic};
use odradek_wire::describe_log_dirs_response::DescribeLogDirsResult;
use odradek_wire::{AlterReplicaLogDirsRequest, DescribeLogDirsRequest, own};
use prost::Message as _;

use crate::relay::client::no_broker;
use crate::relay::leaders::{by_topic, check_exists};
use crate::relay::status::{checked, omitted, outcome, settled};
use crate::relay::{Relay, RelayedChange};

const DESCRIBE_LOG_DIRS: i16 = 4;
const ALTER_REPLICA_LOG_DIRS: i16 = 2;

pub async fn describe_log_dirs(
    relay: &Relay,
    request: proto::DescribeLogDirsRequest,
) -> Result<proto::DescribeLogDirsResponse, ApiError> {
    let (dirs, failures) = read(relay, request).await?;
    let failures =
        failures.into_iter().map(|(broker_id, error)| proto::BrokerFailure { broker_id, message: error.message });
    Ok(proto::DescribeLogDirsResponse { dirs, failures: failures.collect(), ..Default::default() })
}

/// Returns the log directories, and the error of each broker whose directories could not be read.
pub async fn read(
    relay: &Relay,
    request: proto::DescribeLogDirsRequest,
) -> Result<(Vec<proto::LogDir>, Vec<(i32, ApiError)>), ApiError> {
    let peers = match BTreeSet::from_iter(request.brokers) {
        named if named.is_empty() => Some(relay.brokers()).filter(|all| !all.is_empty()).ok_or_else(no_broker)?,
        named => named.into_iter().map(|id| relay.broker(id)).collect::<Result<_, _>>()?,
    };

    let unknown_tagged_fields =
        [own::UNSERVED_BYTES, own::LOG_DIR_INTEGRITY].map(|tag| own::numbers_field(tag, [])).into();
    let everything = DescribeLogDirsRequest { topics: None, unknown_tagged_fields };
    let (responses, silent) = relay.ask_all(&peers, DESCRIBE_LOG_DIRS, &everything).await;
    let silent =
        silent.into_iter().map(|one| (one.broker_id, ApiError::new(ErrorCode::BrokerNotAvailable, one.message)));
    let mut failures: Vec<_> = silent.collect();

    let topics = BTreeSet::from_iter(request.topics);
    let mut dirs = Vec::new();
    for (broker, response) in responses {
        match checked(response.error_code, "log directories") {
            Ok(()) => dirs.extend(response.results.iter().map(|dir| log_dir(broker, dir, &topics))),
            Err(error) => failures.push((broker.0, error)),
        }
    }
    Ok((dirs, failures))
}

fn log_dir(broker: BrokerId, dir: &DescribeLogDirsResult, topics: &BTreeSet<String>) -> proto::LogDir {
    let wanted = dir.topics.iter().filter(|topic| topics.is_empty() || topics.contains(topic.name.as_str()));
    let replicas = wanted.flat_map(|topic| {
        topic.partitions.iter().map(|one| proto::StoredReplica {
            topic: topic.name.to_string(),
            partition: one.partition_index,
            size_bytes: one.partition_size,
            offset_lag: one.offset_lag,
            future: one.is_future_key,
        })
    });

    let known = |bytes: i64| (bytes >= 0).then_some(bytes);
    let mut unserved = own::field(&dir.unknown_tagged_fields, own::UNSERVED_BYTES).into_iter().flat_map(own::numbers);
    let [kept_bytes, stray_bytes, reserved_bytes] = std::array::from_fn(|_| unserved.next());
    proto::LogDir {
        kept_bytes,
        stray_bytes,
        integrity: own::field(&dir.unknown_tagged_fields, own::LOG_DIR_INTEGRITY)
            .and_then(|field| proto::LogDirIntegrity::decode(field.clone()).ok()),
        broker_id: broker.0,
        path: dir.log_dir.to_string(),
        error: outcome(&checked(dir.error_code, &dir.log_dir)).0,
        total_bytes: known(dir.total_bytes.saturating_sub(reserved_bytes.unwrap_or(0))),
        usable_bytes: known(dir.usable_bytes),
        replicas: replicas.collect(),
    }
}

impl RelayedChange for proto::AlterReplicaLogDirsRequest {
    async fn plan(&self, relay: &Relay) -> Result<proto::AlterReplicaLogDirsResponse, ApiError> {
        relay.authorize(Operation::Alter, Resource::Cluster)?;
        let broker = relay.broker(self.broker_id())?;
        let only_dirs = DescribeLogDirsRequest { topics: Some(Vec::new()), ..Default::default() };
        let dirs = relay.ask(&broker, DESCRIBE_LOG_DIRS, &only_dirs).await?.results;
        let target = dirs.iter().find(|dir| dir.log_dir == *self.path).ok_or_else(|| {
            let paths: Vec<&str> = dirs.iter().map(|dir| dir.log_dir.as_str()).collect();
            let message = format!(
                "{} is not a log directory of broker {}; choose one of {}",
                self.path,
                broker.id,
                paths.join(", ")
            );
            ApiError::new(ErrorCode::LogDirNotFound, message)
        })?;
        checked(target.error_code, &self.path)?;

        let image = relay.image();
        let named: BTreeSet<_> =
            self.partitions.iter().map(|one| TopicPartition::new(&one.topic, one.partition())).collect();
        let partitions = named.into_iter().map(|at| {
            let (error, message) = outcome(&match image.partition_by_name(&at.topic, at.partition) {
                Some(partition) if !partition.replicas.contains(&broker.id) => Err(ApiError::new(
                    ErrorCode::ReplicaNotAvailable,
                    format!("broker {} holds no replica of {at}", broker.id),
                )),
                _ => check_exists(&image, &at),
            });
            proto::PartitionOutcome { topic: at.topic, partition: at.partition.0, error, message }
        });
        Ok(proto::AlterReplicaLogDirsResponse { partitions: partitions.collect(), ..Default::default() })
    }

    async fn execute(&self, relay: &Relay, plan: &mut proto::AlterReplicaLogDirsResponse) -> Result<(), ApiError> {
        let rows: Vec<_> = plan.partitions.iter_mut().filter(|row| row.error.is_empty()).collect();
        let topics = by_topic(rows.iter().map(|row| (row.topic.as_str(), row.partition)))
            .map(|(name, partitions)| AlterReplicaLogDirTopic { name, partitions, ..Default::default() })
            .collect();
        let dirs = vec![AlterReplicaLogDir { path: self.path.as_str().into(), topics, ..Default::default() }];
        let request = AlterReplicaLogDirsRequest { dirs, ..Default::default() };
        let response = relay.ask(&relay.broker(self.broker_id())?, ALTER_REPLICA_LOG_DIRS, &request).await?;

        let codes = response.results.iter().flat_map(|topic| {
            topic
                .partitions
                .iter()
                .map(|one| (TopicPartition::new(&*topic.topic_name, one.partition_index), one.error_code))
        });
        let codes: BTreeMap<_, _> = codes.collect();
        for row in rows {
            let at = TopicPartition::new(&row.topic, row.partition);
            (row.error, row.message) = settled(&checked(*codes.get(&at).ok_or_else(|| omitted(&at))?, &at))?;
        }
        Ok(())
    }

    fn summary(&self) -> String {
        format!("move {} replicas of broker {} to {}", self.partitions.len(), self.broker_id(), self.path)
    }
}
