//! The admin API's topic calls. Changes use the same decisions as the Kafka protocol, and reads use the applied
//! metadata.

use std::collections::{BTreeMap, BTreeSet};
use std::mem::take;
use std::sync::Arc;

use odradek_client::backup::export::remote_records;
use odradek_client::relay::status::{outcome, status, status_at, status_of_state};
use odradek_common::security::{Operation, Resource};
use odradek_common::{BrokerId, ErrorCode, PartitionIndex, TopicIdPartition};
use odradek_controller_core::access::Access;
use odradek_controller_core::create_partitions::NewPartitions;
use odradek_controller_core::topics::{ClaimedNames, NewTopic, TopicRef};
use odradek_controller_core::{ApiError, Context, Decider, Decision, guards, queries};
use odradek_metadata::{ConfigResource, Image, PartitionRegistration, Topic};
use odradek_operations::cluster::record_loss::{KeptRecords, RecordLoss};
use odradek_proto::admin as proto;
use tonic::Status;
use tonic::codegen::BoxStream;

use super::Call;
use super::lists::{chunks, ids, only, page, pieces, streamed};
use crate::mirrors::status::state_of_topic;

const PARTITIONS_PER_ENTRY: usize = 10_000;

/// The ID or the error of each topic, by its name. The ID is empty if only partitions were created.
type TopicResults = BTreeMap<String, Result<String, ApiError>>;

pub async fn create(call: Call, request: proto::CreateTopicRequest) -> Result<proto::CreateTopicResponse, Status> {
    let topic = new_topic(&request)?;
    call.await_broker().await;
    let decided = call.decide(request, move |decider, context, _| {
        let claims = ClaimedNames::new(decider.image()).claims(&topic.name);
        decider.create_topics(context, &[topic], false).map(|outcomes| {
            let created = only(outcomes)?.result.map_err(|error| refusal(&error))?;
            Ok(proto::CreateTopicResponse {
                topic_id: created.id.to_string(),
                partitions: created.partitions,
                replication_factor: i32::from(created.replication_factor),
                claims,
                ..Default::default()
            })
        })
    });
    decided.await
}

pub async fn create_all(call: Call, request: proto::BatchCreateTopicsRequest) -> Result<proto::TopicOutcomes, Status> {
    let topics = request.topics.iter().map(new_topic).collect::<Result<Vec<_>, _>>()?;
    call.await_broker().await;
    let decided = call.decide(request, move |decider, context, request| {
        decider.create_topics(context, &topics, false).map(|outcomes| {
            let results = outcomes.into_iter().map(|one| (one.name, one.result.map(|created| created.id.to_string())));
            Ok(in_order(request.topics.into_iter().map(|topic| topic.name), results.collect()))
        })
    });
    decided.await
}

pub async fn list(call: Call, request: proto::ListTopicsRequest) -> Result<proto::ListTopicsResponse, Status> {
    let topics = queries::topics(&call.image, request.include_internal, &request.after);
    let topics = topics.filter(|summary| call.allows(Operation::Describe, Resource::Topic(&summary.topic.name)));
    let topics = topics.map(|summary| proto::TopicListing {
        name: summary.topic.name.to_string(),
        topic_id: summary.topic.id.to_string(),
        partitions: summary.partitions,
        replication_factor: summary.replication_factor,
        internal: summary.topic.is_internal(),
        under_replicated: summary.under_replicated,
        offline: summary.offline,
    });
    let (topics, more) = page(topics, request.limit);
    Ok(proto::ListTopicsResponse { topics, more, ..Default::default() })
}

pub async fn describe(
    call: Call,
    request: proto::DescribeTopicRequest,
) -> Result<proto::DescribeTopicResponse, Status> {
    call.authorize(Operation::Describe, Resource::Topic(&request.name))?;
    let topic = call.image.topic_by_name(&request.name).ok_or_else(|| unknown_topic(&request.name))?;
    Ok(description(&call, topic))
}

pub async fn describe_all(
    call: Call,
    request: proto::DescribeTopicsRequest,
) -> Result<BoxStream<proto::DescribeTopicsResponse>, Status> {
    let mut unknown = BTreeSet::from_iter(request.names);
    let of_all = unknown.is_empty();
    let is_wanted = |topic: &&Arc<Topic>| {
        let resource = Resource::Topic(&topic.name);
        if of_all {
            (request.include_internal || !topic.is_internal()) && call.allows(Operation::Describe, resource)
        } else {
            unknown.contains(&*topic.name)
                && call.authorize(Operation::Describe, resource).is_ok()
                && unknown.remove(&*topic.name)
        }
    };
    let topics: Vec<_> = call.image.topics_by_name().filter(is_wanted).cloned().collect();

    let entries = topics.into_iter().flat_map(move |topic| {
        let mut whole = description(&call, &topic);
        pieces(take(&mut whole.partitions), PARTITIONS_PER_ENTRY)
            .map(move |partitions| proto::DescribeTopicResponse { partitions, ..whole.clone() })
    });
    let mut unknown = Vec::from_iter(unknown);
    Ok(streamed(chunks(entries).map(move |topics| proto::DescribeTopicsResponse {
        topics,
        unknown: take(&mut unknown),
        ..Default::default()
    })))
}

fn description(call: &Call, topic: &Topic) -> proto::DescribeTopicResponse {
    let configs_hidden = !call.allows(Operation::DescribeConfigs, Resource::Topic(&topic.name));
    let configs = call.image.resource_configs(&ConfigResource::topic(topic.name.clone())).filter(|_| !configs_hidden);
    let mirror = topic.mirrored().and_then(|mirrored| Some((call.image.mirror(mirrored.mirror_id)?, mirrored)));
    proto::DescribeTopicResponse {
        name: topic.name.to_string(),
        topic_id: topic.id.to_string(),
        internal: topic.is_internal(),
        partitions: topic.partitions().map(|(index, registration)| partition(topic, index, registration)).collect(),
        configs: configs
            .into_iter()
            .flat_map(|configs| configs.iter())
            .map(|(name, value)| (name.to_string(), value.to_string()))
            .collect(),
        configs_hidden,
        mirror: mirror.map(|(mirror, _)| mirror.name.to_string()).unwrap_or_default(),
        mirror_state: mirror.map(|(mirror, mirrored)| state_of_topic(mirror, mirrored)).unwrap_or_default().into(),
        metadata_offset: call.image.offset(),
    }
}

pub async fn delete(call: Call, request: proto::DeleteTopicRequest) -> Result<proto::DeleteTopicResponse, Status> {
    let previewed = request.with_loss.then(|| request.name.clone());
    let decided = call.decide(request, move |decider, context, request| {
        delete_guarded(decider, context, &[request]).map(|results| {
            let topic_id = only(results)?.map_err(|error| status_of_state(&error))?;
            Ok(proto::DeleteTopicResponse { topic_id, ..Default::default() })
        })
    });
    let mut response = decided.await?;
    if let Some(name) = previewed
        && call.api.node.view.image().topic_id(&name).is_some_and(|id| id.to_string() == response.topic_id)
    {
        response.loss = Some(RecordLoss::read(&call.relay(), &[(name, KeptRecords::NOTHING)].into()).await.into());
    }
    Ok(response)
}

pub async fn delete_all(call: Call, request: proto::BatchDeleteTopicsRequest) -> Result<proto::TopicOutcomes, Status> {
    let decided = call.decide(request, move |decider, context, request| {
        delete_guarded(decider, context, &request.topics).map(|results| {
            let topics = request.topics.into_iter().zip(&results).map(|(topic, result)| outcome_of(topic.name, result));
            Ok(proto::TopicOutcomes { topics: topics.collect(), ..Default::default() })
        })
    });
    decided.await
}

/// Deletes the topics that pass their safety checks. Returns the topic ID or the error for each request.
fn delete_guarded(
    decider: &mut Decider,
    context: &mut Context<'_>,
    requests: &[proto::DeleteTopicRequest],
) -> Decision<Vec<Result<String, ApiError>>> {
    let targets: Vec<_> = requests.iter().map(|request| target(request, decider.image(), &context.access)).collect();
    let allowed: Vec<TopicRef> = targets.iter().flatten().cloned().collect();
    let purged = targets.iter().zip(requests).filter(|(_, request)| request.purge);
    let purged = purged.filter_map(|(target, _)| target.clone().ok()).collect();
    decider.delete_or_purge_topics(context, &allowed, &purged).map(|outcomes| {
        // The outcomes are in the order of the distinct topics.
        let outcomes: BTreeMap<_, _> = BTreeSet::from_iter(allowed).into_iter().zip(outcomes).collect();
        let result = |target: Result<TopicRef, ApiError>| match outcomes.get(&target?) {
            Some(outcome) => outcome.result.clone().map(|()| outcome.id.to_string()),
            None => Err(ApiError::new(ErrorCode::UnknownServerError, "the decision omits this topic")),
        };
        targets.into_iter().map(result).collect()
    })
}

/// Resolves the topic that `request` deletes, and runs the safety checks. An already deleted topic that is to be purged
/// is identified by ID, any other by name.
fn target(request: &proto::DeleteTopicRequest, image: &Image, access: &Access) -> Result<TopicRef, ApiError> {
    let kept = request.topic_id.parse().ok().and_then(|id| image.kept_topic(id));
    if let Some(kept) = kept.filter(|kept| request.purge && *kept.topic.name == request.name) {
        return Ok(TopicRef::Id(kept.topic.id));
    }
    // Skip the safety checks for an unauthorized caller, as their errors would reveal the topic. The decision rejects
    // that caller.
    let may_delete = access.allows(image, Operation::Delete, Resource::Topic(&request.name))
        || access.allows(image, Operation::Delete, Resource::Cluster);

    if let Some(topic) = image.topic_by_name(&request.name).filter(|_| may_delete) {
        if !request.topic_id.is_empty() && request.topic_id != topic.id.to_string() {
            let message =
                format!("topic {} has the id {}, not {}: it was created again", topic.name, topic.id, request.topic_id);
            return Err(ApiError::new(ErrorCode::UnknownTopicId, message));
        }
        if !request.force {
            guards::check_deletion(topic)?;
        }
    }
    Ok(TopicRef::Name(request.name.clone()))
}

pub async fn create_partitions(
    call: Call,
    request: proto::CreatePartitionsRequest,
) -> Result<proto::CreatePartitionsResponse, Status> {
    let wanted = new_partitions(request.clone())?;
    call.await_broker().await;
    let decided = call.decide(request, move |decider, context, request| {
        decider.create_partitions(context, &[wanted], false).map(|outcomes| match only(outcomes)?.result {
            Ok(()) => Ok(Default::default()),
            Err(error) if error.code == ErrorCode::UnknownTopicOrPartition => Err(unknown_topic(&request.name)),
            Err(error) => Err(refusal(&error)),
        })
    });
    decided.await
}

pub async fn create_partitions_of_all(
    call: Call,
    request: proto::BatchCreatePartitionsRequest,
) -> Result<proto::TopicOutcomes, Status> {
    let wanted = request.topics.iter().cloned().map(new_partitions).collect::<Result<Vec<_>, _>>()?;
    call.await_broker().await;
    let decided = call.decide(request, move |decider, context, request| {
        decider.create_partitions(context, &wanted, false).map(|outcomes| {
            let results = outcomes.into_iter().map(|one| (one.name, one.result.map(|()| String::new())));
            Ok(in_order(request.topics.into_iter().map(|topic| topic.name), results.collect()))
        })
    });
    decided.await
}

fn in_order(names: impl Iterator<Item = String>, results: TopicResults) -> proto::TopicOutcomes {
    let topics = names.filter_map(|name| results.get(&name).map(|result| outcome_of(name, result)));
    proto::TopicOutcomes { topics: topics.collect(), ..Default::default() }
}

fn outcome_of(name: String, result: &Result<String, ApiError>) -> proto::TopicOutcome {
    let (error, message) = outcome(result);
    proto::TopicOutcome { name, topic_id: result.clone().unwrap_or_default(), error, message }
}

/// Converts an error from creating a topic or partitions into a status. INVALID_ARGUMENT also names the field at fault.
fn refusal(error: &ApiError) -> Status {
    let field = match error.code {
        ErrorCode::InvalidReplicaAssignment => "assignments",
        ErrorCode::InvalidConfig => "configs",
        ErrorCode::PolicyViolation => "partitions",
        _ => "name",
    };
    status_at(field, error)
}

fn unknown_topic(name: &str) -> Status {
    status(&ApiError::new(
        ErrorCode::UnknownTopicOrPartition,
        format!("There is no topic `{name}`; `odradek topic list` names those that are."),
    ))
}

fn new_topic(request: &proto::CreateTopicRequest) -> Result<NewTopic, Status> {
    let replicas = request.replication_factor.unwrap_or(-1);
    let replication_factor = i16::try_from(replicas).map_err(|_| {
        status(&ApiError::new(
            ErrorCode::InvalidReplicationFactor,
            format!("The replication factor {replicas} is out of range."),
        ))
    })?;
    let assignments = request
        .assignments
        .iter()
        .map(|one| (PartitionIndex(one.partition()), one.brokers.iter().copied().map(BrokerId).collect()));
    Ok(NewTopic {
        name: request.name.clone(),
        partitions: request.partitions.unwrap_or(-1),
        replication_factor,
        assignments: assignments.collect(),
        configs: request.configs.iter().map(|(name, value)| (name.clone(), Some(value.clone()))).collect(),
    })
}

/// Converts a CreatePartitions request, whose assignments must name exactly the new partitions, in order. They are
/// checked backwards from the last one, because only the decision knows how many partitions exist: the local image may
/// be stale.
fn new_partitions(request: proto::CreatePartitionsRequest) -> Result<NewPartitions, Status> {
    let named = request.assignments.iter().rev().map(|assignment| i64::from(assignment.partition()));
    let last = i64::from(request.partitions) - 1;
    if !named.eq((0..).map(|back| last - back).take(request.assignments.len())) {
        let message =
            format!("The assignments must be those of the new partitions, in their order, up to that of {last}.");
        return Err(refusal(&ApiError::new(ErrorCode::InvalidReplicaAssignment, message)));
    }
    let brokers = |assignment: proto::ReplicaAssignment| assignment.brokers.into_iter().map(BrokerId).collect();
    let assignments: Vec<Vec<BrokerId>> = request.assignments.into_iter().map(brokers).collect();
    let assignments = (!assignments.is_empty()).then_some(assignments);
    Ok(NewPartitions { topic: request.name, count: request.partitions, assignments })
}

fn partition(topic: &Topic, index: PartitionIndex, partition: &PartitionRegistration) -> proto::PartitionDescription {
    let at = TopicIdPartition { topic_id: topic.id, partition: index };
    proto::PartitionDescription {
        partition: index.0,
        leader: partition.leader.0,
        leader_epoch: partition.leader_epoch.0,
        partition_epoch: partition.partition_epoch.0,
        replicas: ids(&partition.replicas),
        isr: ids(&partition.isr),
        elr: ids(&partition.elr),
        last_known_elr: ids(&partition.last_known_elr),
        adding_replicas: ids(&partition.adding),
        removing_replicas: ids(&partition.removing),
        remote: partition.remote.as_ref().map(|head| remote_records(at, head)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn assignments_name_the_new_partitions_up_to_the_last() {
        let of = |partitions: i32, named: &[i32]| {
            let assigned = |partition: &i32| proto::ReplicaAssignment { partition: Some(*partition), brokers: vec![1] };
            let assignments = named.iter().map(assigned).collect();
            new_partitions(proto::CreatePartitionsRequest {
                name: "t".to_owned(),
                partitions,
                assignments,
                ..Default::default()
            })
        };
        for (partitions, named, count) in [(5, &[3, 4][..], Some(2)), (1, &[0], Some(1)), (5, &[], None)] {
            let wanted = of(partitions, named).expect("in order");
            assert_eq!((wanted.count, wanted.assignments.map(|all| all.len())), (partitions, count), "{named:?}");
        }
        for (partitions, named) in [(5, &[4, 3][..]), (5, &[2, 3]), (5, &[4, 4]), (5, &[4, 5]), (i32::MIN, &[0])] {
            assert!(of(partitions, named).is_err(), "{partitions}: {named:?}");
        }
    }
}
