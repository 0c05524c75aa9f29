//! Lists the offsets of partitions, and deletes their oldest records.

use std::collections::{BTreeMap, BTreeSet};

use odradek_common::ApiError;
use odradek_common::security::{Operation, Resource};
use odradek_common::{ErrorCode, TopicId, TopicPartition};
use odradek_metadata::Image;
use odradek_proto::admin::{self as proto, OffsetPosition};
use odradek_wire::delete_records_request::{DeleteRecordsPartition, DeleteRecordsTopic};
use odradek_wire::{DeleteRecordsRequest, DeleteRecordsResponse, RawTaggedField, Str, own};

use crate::kafka::image::is_real_topic_id;
pub use crate::kafka::offsets::{OffsetQuery, PartitionOffset};
use crate::relay::client::{ANSWER_MAX, each};
use crate::relay::leaders::{LeaderQuery, selected};
use crate::relay::status::{outcome, settled};
use crate::relay::{Relay, RelayedChange, configs};

pub async fn list_offsets(
    relay: &Relay,
    request: proto::ListOffsetsRequest,
) -> Result<proto::ListOffsetsResponse, ApiError> {
    let query = match request.position() {
        OffsetPosition::Unspecified => {
            return Err(ApiError::new(ErrorCode::InvalidRequest, "the request names no position"));
        }
        OffsetPosition::LogStart => OffsetQuery::EARLIEST,
        OffsetPosition::LogEnd => OffsetQuery::LATEST,
        OffsetPosition::LastStable => OffsetQuery { reads_committed: true, ..OffsetQuery::LATEST },
        OffsetPosition::MaxTimestamp => OffsetQuery::MAX_TIMESTAMP,
        OffsetPosition::AtTime => OffsetQuery::at(request.timestamp_ms()),
    };

    let found = relay.ask_leaders(selected(relay, &request.topics, query)).await;
    let offsets = found.partitions.into_iter().map(|(at, result)| {
        let (error, message) = outcome(&result);
        let offset = result.ok().map(|found| found.offset).filter(|offset| *offset >= 0);
        proto::ListedOffset { topic: at.topic, partition: at.partition.0, offset, error, message }
    });
    Ok(proto::ListOffsetsResponse { offsets: offsets.collect(), ..Default::default() })
}

/// A DeleteRecords query for one partition, which deletes the records before `offset`.
#[derive(Clone, Copy)]
struct DeletionQuery {
    offset: i64,
    /// Keeps a late request from deleting the records of a new topic with the same name. It is `None` for brokers
    /// without topic IDs, which may also lack tagged fields.
    topic_id: Option<TopicId>,
}

impl LeaderQuery for DeletionQuery {
    type Request = DeleteRecordsRequest;
    type Answer = i64;
    const VERSION: i16 = 2;

    fn request(topics: impl Iterator<Item = (Str, Vec<(i32, Self)>)>) -> DeleteRecordsRequest {
        let partition = |(partition_index, Self { offset, topic_id })| {
            let field = topic_id.map(|id| RawTaggedField { tag: own::EXPECTED_TOPIC_ID, data: id.0.to_vec().into() });
            DeleteRecordsPartition { partition_index, offset, unknown_tagged_fields: Vec::from_iter(field) }
        };
        let topics = topics.map(|(name, queries)| DeleteRecordsTopic {
            name,
            partitions: queries.into_iter().map(partition).collect(),
            ..Default::default()
        });
        DeleteRecordsRequest {
            topics: topics.collect(),
            // The leader must report its timeout before it counts as unresponsive.
            timeout_ms: (ANSWER_MAX * 3 / 4).as_millis() as i32,
            ..Default::default()
        }
    }

    fn answers(response: DeleteRecordsResponse, mut report: impl FnMut(&str, i32, i16, i64)) {
        for topic in response.topics {
            for one in topic.partitions {
                report(&topic.name, one.partition_index, one.error_code, one.low_watermark);
            }
        }
    }
}

impl RelayedChange for proto::DeleteRecordsRequest {
    async fn plan(&self, relay: &Relay) -> Result<proto::DeleteRecordsResponse, ApiError> {
        let image = relay.image();
        let wanted: BTreeMap<_, _> = self
            .partitions
            .iter()
            .map(|one| (TopicPartition::new(&one.topic, one.partition()), one.before_offset()))
            .collect();
        let ask = |query| relay.ask_leaders(wanted.keys().map(|at| (at.clone(), query)).collect());
        let (starts, ends) = futures::join!(ask(OffsetQuery::EARLIEST), ask(OffsetQuery::LATEST));

        let topics: BTreeSet<&str> = wanted.keys().map(|at| at.topic.as_str()).collect();
        let checks = each(topics.iter().collect(), |topic| check_deletable(relay, topic)).await;
        let checks: BTreeMap<_, _> = topics.into_iter().zip(checks).collect();

        let partitions = wanted.iter().map(|(at, before)| {
            let check = checks.get(at.topic.as_str()).cloned().transpose();
            if let Some(denial) = check.as_ref().err().filter(|error| error.code == ErrorCode::TopicAuthorizationFailed)
            {
                let (error, message) = outcome(&Err::<(), _>(denial.clone()));
                let topic = at.topic.clone();
                let partition = at.partition.0;
                let topic_id = String::new();
                return proto::DeletedRecords {
                    topic,
                    partition,
                    topic_id,
                    old_log_start: -1,
                    log_start: -1,
                    error,
                    message,
                };
            }

            let planned = starts.of(at).and_then(|start| {
                check?;
                match (*before, ends.of(at)?.offset) {
                    (-1, end) => Ok((start.offset, end)),
                    (before, end) if before <= end => Ok((start.offset, before.max(start.offset))),
                    (_, end) => Err(ApiError::new(ErrorCode::OffsetOutOfRange, format!("{at} ends at offset {end}"))),
                }
            });

            let (error, message) = outcome(&planned);
            let (old_log_start, log_start) = planned.unwrap_or((-1, -1));
            let topic = at.topic.clone();
            let topic_id = topic_id(&image, &at.topic);
            proto::DeletedRecords {
                topic,
                partition: at.partition.0,
                topic_id,
                old_log_start,
                log_start,
                error,
                message,
            }
        });
        Ok(proto::DeleteRecordsResponse { partitions: partitions.collect(), ..Default::default() })
    }

    async fn execute(&self, relay: &Relay, plan: &mut proto::DeleteRecordsResponse) -> Result<(), ApiError> {
        let image = relay.image();
        let mut queries = BTreeMap::new();
        for row in plan.partitions.iter_mut().filter(|row| row.error.is_empty()) {
            if row.topic_id == topic_id(&image, &row.topic) {
                let topic_id = image.topic_id(&row.topic).filter(is_real_topic_id);
                let query = DeletionQuery { offset: row.log_start, topic_id };
                queries.insert(TopicPartition::new(&row.topic, row.partition), query);
            } else {
                row.error = ErrorCode::UnknownTopicId.name().to_owned();
                row.message = format!("topic {} was deleted after this request's first attempt", row.topic);
            }
        }

        let is_pending = |result: &Result<i64, ApiError>| {
            result.as_ref().is_err_and(|error| error.code == ErrorCode::RequestTimedOut)
        };
        let mut deleted = relay.ask_leaders(queries.clone()).await;
        while relay.has_time() && deleted.partitions.values().any(is_pending) {
            relay.pause().await;
            deleted = relay.ask_leaders(queries.clone()).await;
        }

        for row in plan.partitions.iter_mut().filter(|row| row.error.is_empty()) {
            let at = TopicPartition::new(&row.topic, row.partition);
            let result = deleted.of(&at);
            if is_pending(&result) {
                let message = format!(
                    "the deletion in {at} still waits for an active controller or for a replica, which `odradek status` shows"
                );
                return Err(ApiError::new(ErrorCode::RequestTimedOut, message));
            }
            (row.error, row.message) = settled(&result)?;
            row.log_start = result.unwrap_or(row.old_log_start);
        }
        Ok(())
    }

    fn summary(&self) -> String {
        let topics: BTreeSet<&str> = self.partitions.iter().map(|one| one.topic.as_str()).collect();
        format!("delete records in {} partitions of {}", self.partitions.len(), Vec::from_iter(topics).join(", "))
    }
}

fn topic_id(image: &Image, topic: &str) -> String {
    image.topic_id(topic).map(|id| id.to_string()).unwrap_or_default()
}

/// Predicts the broker's own checks on deleting a topic's records, because DeleteRecords has no dry run.
async fn check_deletable(relay: &Relay, topic: &str) -> Result<(), ApiError> {
    relay.authorize(Operation::Delete, Resource::Topic(topic))?;
    let image = relay.image();
    if image.topic_by_name(topic).is_some_and(|topic| topic.is_internal()) {
        return Err(ApiError::new(ErrorCode::InvalidTopicException, format!("{topic} is an internal topic")));
    }

    // If the caller may not read `cleanup.policy`, skip this check. The deletion itself will report the error.
    if relay.permits(&image, Operation::DescribeConfigs, Resource::Topic(topic)).is_err() {
        return Ok(());
    }
    let policy = match configs::topic_value(relay, topic, "cleanup.policy").await {
        Err(error) if error.code == ErrorCode::TopicAuthorizationFailed => None,
        policy => policy?,
    };

    if policy.as_deref() == Some("compact") {
        let message = match topic {
            odradek_metadata::schema_registry::SCHEMAS_TOPIC => {
                format!("topic {topic} holds the schemas of the registry; `odradek schema delete` deletes those")
            }
            _ => format!("topic {topic} is only compacted; add `delete` to its cleanup.policy first"),
        };
        return Err(ApiError::new(ErrorCode::PolicyViolation, message));
    }
    Ok(())
}
