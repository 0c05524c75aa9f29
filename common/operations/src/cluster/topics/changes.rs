//! Topic changes that need more than a single call: safety checks, batching, and recovery after a lost response.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use odradek_client::error::{ClientError, ErrorKind};
use odradek_common::ErrorCode;
use odradek_proto::admin::{
    BatchCreatePartitionsRequest, BatchDeleteTopicsRequest, CreatePartitionsRequest, CreateTopicRequest,
    CreateTopicResponse, DeleteTopicRequest, DescribeTopicRequest, TopicNameClaims,
};

use super::{await_partitions, create_batch, unanswered};
use crate::cluster::configs::ConfigOwnerKind;
use crate::cluster::configs::changes::with_near_config;
use crate::cluster::{BrokerClient, ClusterAdmin};

const TOPICS_AT_ONCE: usize = 500;
/// The most metadata records per CreateTopics request, counting one for each topic, partition and config. A controller
/// rejects a change with more than 10,240.
const RECORDS_AT_ONCE: usize = 2_000;
/// The most partitions that one CreatePartitions request may add, as in Kafka.
const PARTITIONS_AT_ONCE: usize = 10_000;
/// The minimum backoff after being throttled, because a response may round a short throttle time down to 0.
const THROTTLE_TIME_MIN: Duration = Duration::from_millis(50);

/// Describes the cluster state that an internal topic holds. Returns `None` for any other topic.
pub fn internal_contents(topic: &str) -> Option<&'static str> {
    match topic {
        "__consumer_offsets" => Some("all groups with their offsets"),
        "__transaction_state" => Some("the state of all transactions"),
        "__share_group_state" => Some("the state of all share groups"),
        _ => None,
    }
}

/// Fails if `topic` is an internal topic that holds cluster state. The Kafka protocol has no such safeguard.
pub(crate) fn check_not_internal(topic: &str, action: &str) -> Result<(), ClientError> {
    let Some(contents) = internal_contents(topic) else { return Ok(()) };
    Err(ClientError::failed(format!(
        "{topic} is an internal topic, and {action} can lose {contents}; add --force if you mean that"
    )))
}

/// Creates a topic. Returns `None` if it already exists after an earlier attempt whose response was lost, which
/// presumably created it.
pub async fn create(
    admin: &mut ClusterAdmin,
    request: CreateTopicRequest,
) -> Result<Option<CreateTopicResponse>, ClientError> {
    match admin.call(&request.name, request.clone()).await {
        Ok(created) => Ok(Some(created)),
        Err(error) if error.kind == ErrorKind::Exists && admin.in_doubt() && !request.validate_only => Ok(None),
        Err(error) => {
            Err(with_near_config(error, ConfigOwnerKind::Topic, &Vec::from_iter(request.configs.into_keys())))
        }
    }
}

/// Creates topics in batches, and waits while the caller is throttled. Returns the outcome of each by name, which is
/// `None` in the same case as for [`create`].
pub(crate) async fn create_each<'a>(
    brokers: &mut BrokerClient,
    topics: &'a [CreateTopicRequest],
    validate_only: bool,
) -> Result<Vec<(&'a str, Result<Option<CreateTopicResponse>, ClientError>)>, ClientError> {
    let mut outcomes = Vec::new();
    let mut left = Vec::from_iter(topics);
    while !left.is_empty() {
        let batch = Vec::from_iter(left.drain(..batch_length(&left)));
        let results = create_batch(brokers, &batch, validate_only).await?;
        let is_repeated = brokers.in_doubt && !validate_only;
        let mut throttled = Vec::new();
        let mut pause = None;
        let mut last_created = None;
        for (topic, result) in batch.into_iter().zip(results) {
            match result {
                Err(error) if throttle_time(&error).is_some() => {
                    pause = throttle_time(&error);
                    throttled.push(topic);
                }
                Err(error) if error.kind == ErrorKind::Exists && is_repeated => outcomes.push((&*topic.name, Ok(None))),
                Err(error) => outcomes.push((&*topic.name, Err(error))),
                Ok(created) => {
                    last_created = Some(topic);
                    outcomes.push((&*topic.name, Ok(Some(created))));
                }
            }
        }
        left.splice(..0, throttled);

        if !validate_only && let Some(last) = last_created {
            await_partitions(brokers, &last.name, last.partitions.unwrap_or(1)).await;
        }
        if let Some(pause) = pause {
            brokers.world.sleep(pause).await;
        }
    }
    Ok(outcomes)
}

/// Returns how many of `topics` fit into the next CreateTopics request, and at least one.
fn batch_length(topics: &[&CreateTopicRequest]) -> usize {
    let mut records = 0;
    let fitting = topics.iter().take_while(|topic| {
        // Assume 50 partitions for a topic that uses the cluster's default, which is rarely larger.
        records += 1 + topic.partitions.unwrap_or(50) as usize + topic.configs.len();
        records <= RECORDS_AT_ONCE
    });
    fitting.count().max(1)
}

/// Returns what else has a claim to a new topic's name, if anything has.
pub fn name_claims(created: &CreateTopicResponse) -> Option<&TopicNameClaims> {
    created.claims.as_ref().filter(|claims| claims.has_deleted_topic || !claims.mirror.is_empty())
}

/// Describes what a new topic prevents by taking its name, as a phrase such as "keeps mirror m from creating and
/// copying the topic". Returns `None` if nothing else has a claim to the name.
pub fn creation_risk(name: &str, created: &CreateTopicResponse) -> Option<String> {
    let claims = name_claims(created)?;
    Some(if claims.mirror.is_empty() {
        format!("takes the name of a deleted topic that can still be restored (`odradek topic undelete {name}`)")
    } else {
        format!("keeps mirror {} from creating and copying the topic", claims.mirror)
    })
}

/// Refuses the deletion of an internal topic, unless it is forced.
pub fn check_deletable(topic: &str, force: bool) -> Result<(), ClientError> {
    if force { Ok(()) } else { check_not_internal(topic, "its deletion") }
}

/// Deletes a topic by its name.
pub async fn delete(admin: &mut ClusterAdmin, request: DeleteTopicRequest) -> Result<(), ClientError> {
    check_deletable(&request.name, request.force)?;
    match admin.call(&request.name, request.clone()).await {
        // An earlier attempt, whose response was lost, may have deleted the topic.
        Err(error) if error.kind == ErrorKind::NotFound && admin.in_doubt() => Ok(()),
        outcome => outcome.map(drop),
    }
}

/// Deletes topics by ID, so that a topic that was recreated under the same name is not affected.
///
/// Returns the names of the topics that no longer exist, even after a failure.
pub async fn delete_each(
    admin: &mut ClusterAdmin,
    requests: Vec<DeleteTopicRequest>,
) -> (BTreeSet<String>, Result<(), ClientError>) {
    let mut gone = BTreeSet::new();
    let mut outcome = requests.iter().try_for_each(|request| check_deletable(&request.name, request.force));
    if outcome.is_err() {
        return (gone, outcome);
    }

    for chunk in requests.chunks(TOPICS_AT_ONCE) {
        let request = BatchDeleteTopicsRequest { topics: chunk.to_vec(), ..Default::default() };
        let response = match admin.call("topics", request).await {
            Ok(response) => response,
            Err(error) => return (gone, Err(error)),
        };
        for one in response.topics {
            if one.error.is_empty() || ErrorKind::of_name(&one.error) == ErrorKind::NotFound {
                gone.insert(one.name);
            } else if outcome.is_ok() {
                outcome = Err(ClientError::named(&one.error, format!("{}: {} ({})", one.name, one.message, one.error)));
            }
        }
    }
    (gone, outcome)
}

/// Returns how long to wait before a retry, if the caller has exceeded its `controller_mutation_rate` (KIP-599).
fn throttle_time(error: &ClientError) -> Option<Duration> {
    let time = Duration::from_millis(error.throttle_time_ms.into()).max(THROTTLE_TIME_MIN);
    (error.code == Some(ErrorCode::ThrottlingQuotaExceeded)).then_some(time)
}

/// Adds partitions to a topic, and waits while the caller is throttled. It refuses an internal topic, although Apache
/// Kafka would allow it.
pub async fn add_partitions(admin: &mut ClusterAdmin, request: CreatePartitionsRequest) -> Result<(), ClientError> {
    let topic = &request.name;
    let contents = internal_contents(topic);
    // Still send a dry run for an internal topic, because Odradek's own error message explains more.
    let validate_only = request.validate_only || contents.is_some();
    let added = loop {
        let added = admin.call(topic, CreatePartitionsRequest { validate_only, ..request.clone() }).await;
        match added.as_ref().err().and_then(throttle_time) {
            Some(time) => admin.world().sleep(time).await,
            None => break added,
        }
    };

    match added {
        Ok(_) => {}
        // An earlier attempt, whose response was lost, may have succeeded.
        Err(_) if admin.in_doubt() && !validate_only && count_partitions(admin, topic).await? == request.partitions => {
        }
        Err(error) => return Err(error),
    }
    let Some(contents) = contents else { return Ok(()) };
    Err(ClientError::failed(format!(
        "{topic} is an internal topic, and another number of partitions loses {contents}; leave it as it is"
    )))
}

/// Like [`add_partitions`], in batches. Returns the errors by topic name.
///
/// # Errors
///
/// Fails as a whole if the cluster cannot be reached.
pub async fn add_partitions_to_each(
    admin: &mut ClusterAdmin,
    requests: Vec<CreatePartitionsRequest>,
    validate_only: bool,
) -> Result<BTreeMap<String, ClientError>, ClientError> {
    let mut errors = BTreeMap::new();
    let (mut alone, others): (Vec<_>, Vec<_>) =
        requests.into_iter().partition(|request| internal_contents(&request.name).is_some());
    let largest = others.iter().map(|request| request.partitions).max().unwrap_or(0).max(1) as usize;
    for batch in others.chunks((PARTITIONS_AT_ONCE / largest).clamp(1, TOPICS_AT_ONCE)) {
        if batch.len() == 1 {
            alone.extend_from_slice(batch);
            continue;
        }

        let request = BatchCreatePartitionsRequest { topics: batch.to_vec(), validate_only, ..Default::default() };
        let outcomes = admin.call("topics", request).await?.topics;
        let is_repeated = admin.in_doubt() && !validate_only;
        for request in batch {
            let name = &request.name;
            let one = outcomes.iter().find(|one| one.name == *name).ok_or_else(|| unanswered(name))?;
            if one.error == ErrorCode::ThrottlingQuotaExceeded.name() {
                alone.push(request.clone());
                continue;
            }
            // An earlier attempt, whose response was lost, may have succeeded.
            if one.error.is_empty() || is_repeated && count_partitions(admin, name).await? == request.partitions {
                continue;
            }
            errors.insert(name.clone(), ClientError::named(&one.error, format!("{} ({})", one.message, one.error)));
        }
    }

    for request in alone {
        let name = request.name.clone();
        match add_partitions(admin, CreatePartitionsRequest { validate_only, ..request }).await {
            Ok(()) => {}
            Err(error) if error.kind == ErrorKind::Unreachable => return Err(error),
            Err(error) => drop(errors.insert(name, error)),
        }
    }
    Ok(errors)
}

async fn count_partitions(admin: &mut ClusterAdmin, topic: &str) -> Result<i32, ClientError> {
    let request = DescribeTopicRequest { name: topic.to_owned(), ..Default::default() };
    Ok(admin.call(topic, request).await?.partitions.len() as i32)
}
