//! Adding partitions to topics (Kafka's `ReplicationControlManager.createPartitions`, KIP-195).

use odradek_common::api_error::ApiError;
use odradek_common::security::{Operation, Resource};
use odradek_common::seeded_bugs::{Bug, active};
use odradek_common::{BrokerId, ErrorCode, PartitionIndex};
use odradek_metadata::proto::record::Kind;
use odradek_metadata::{PartitionRegistration, partition_record};

use crate::decider::{Context, Decider, Decision, Draft};
use crate::mirrors::check_not_mirrored;
use crate::topics::{
    TopicOutcome, all_refused, check_assignment, check_partitions_in_total, duplicates, first_epoch, manual_partition,
    named_twice, place, too_large,
};

/// The wanted number of partitions of a topic.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NewPartitions {
    pub topic: String,
    /// The new total number of partitions, including the existing ones.
    pub count: i32,
    /// The replicas of each new partition, or `None` to let the controller place them.
    pub assignments: Option<Vec<Vec<BrokerId>>>,
}

impl Decider {
    /// Adds partitions, or only validates the request.
    ///
    /// # Errors
    /// Each topic has its own result:
    /// - INVALID_REQUEST (once for a topic that is named twice) and TOPIC_AUTHORIZATION_FAILED, which come first in the
    ///   response.
    /// - UNKNOWN_TOPIC_OR_PARTITION, INVALID_REPLICA_ASSIGNMENT, INVALID_REPLICATION_FACTOR or
    ///   THROTTLING_QUOTA_EXCEEDED.
    /// - INVALID_PARTITIONS if the count does not grow, or the topic belongs to a coordinator or the schema registry.
    /// - POLICY_VIOLATION for a mirrored topic, or if the request adds too many partitions.
    pub fn create_partitions(
        &mut self,
        context: &mut Context<'_>,
        topics: &[NewPartitions],
        validate_only: bool,
    ) -> Decision<Vec<TopicOutcome<()>>> {
        let mut draft = self.draft(context);
        let named_twice = named_twice(topics.iter().map(|topic| topic.topic.as_str()));
        let mut outcomes: Vec<_> = duplicates(&named_twice).collect();
        let mut allowed = Vec::with_capacity(topics.len());
        for topic in topics.iter().filter(|topic| !named_twice.contains(topic.topic.as_str())) {
            match context.access.authorize(&self.overlay, Operation::Alter, Resource::Topic(&topic.topic)) {
                Ok(()) => allowed.push(topic),
                result => outcomes.push(TopicOutcome { name: topic.topic.clone(), result }),
            }
        }

        let additional = allowed.iter().filter_map(|topic| {
            let existing = self.overlay.topic_by_name(&topic.topic)?.partition_count();
            Some(i64::from(topic.count) - i64::from(existing))
        });
        if let Err(error) = check_partitions_in_total(additional, "additional partitions") {
            return self.answer(all_refused(topics.iter().map(|topic| topic.topic.as_str()), &error));
        }

        for topic in allowed {
            let result = new_partitions(&draft, context, topic).and_then(|records| {
                if !validate_only {
                    self.mutations.charge(&self.overlay, context, records.len())?;
                }
                records.into_iter().for_each(|record| draft.push(record));
                Ok(())
            });
            outcomes.push(TopicOutcome { name: topic.topic.clone(), result });
        }
        if validate_only { self.answer(outcomes) } else { self.decide(draft, outcomes) }
    }
}

/// Returns the reason why the partition count of a coordinator's topic must not change, or `None` for other topics.
/// Kafka allows the change, and its coordinators then lose their state.
fn fixed_count(topic: &str) -> Option<&'static str> {
    match topic {
        "__consumer_offsets" => Some(
            "a group's coordinator and committed offsets are in partition hash(group) modulo this number, and another \
             number would separate all groups from their offsets",
        ),
        "__transaction_state" => Some(
            "a transaction's coordinator and state are in partition hash(transactional id) modulo this number, and \
             another number would separate open transactions from their state",
        ),
        "__share_group_state" => Some(
            "a share group's state is in partition hash(group, topic, partition) modulo this number, and another number \
             would separate all share groups from their state",
        ),
        _ => None,
    }
}

/// Validates the request for one topic, and returns the metadata records of its new partitions.
fn new_partitions(draft: &Draft, context: &mut Context<'_>, wanted: &NewPartitions) -> Result<Vec<Kind>, ApiError> {
    let Some(topic) = draft.image.topic_by_name(&wanted.topic) else {
        let message = "This server does not host this topic-partition.";
        return Err(ApiError::new(ErrorCode::UnknownTopicOrPartition, message));
    };

    let existing = topic.partition_count();
    let refused = |message: String| Err(ApiError::new(ErrorCode::InvalidPartitions, message));
    if let Some(reason) = fixed_count(&wanted.topic).filter(|_| !active(Bug::OffsetsTopicGrows)) {
        return refused(format!("The number of partitions of {} stays {existing}: {reason}.", wanted.topic));
    }
    if draft.image.is_schema_registry_topic(&wanted.topic) {
        let reason = "the schema registry keeps all records in one order";
        return refused(format!("The number of partitions of {} stays {existing}: {reason}.", wanted.topic));
    }
    if wanted.count == existing {
        return refused(format!("Topic already has {existing} partition(s)."));
    }
    if wanted.count < existing {
        return refused(format!(
            "The topic {} currently has {existing} partition(s); {} would not be an increase.",
            wanted.topic, wanted.count
        ));
    }
    check_not_mirrored(&draft.image, topic)?;
    crate::topic_name::check_directories(&wanted.topic, wanted.count)?;

    let additional = wanted.count - existing;
    if !draft.has_room_for(additional as usize) {
        return Err(too_large());
    }

    let replication_factor = topic.partition(PartitionIndex(0)).map_or(1, |first| first.target_replicas().len());
    let is_factor_default = draft.image.has_default_factor(topic).then_some(true);
    let partitions = match &wanted.assignments {
        None if is_factor_default.is_some() => place(draft, additional, draft.takers().default_factor(), context)?,
        None => place(draft, additional, replication_factor as i16, context)?,
        Some(assignments) if assignments.len() != additional as usize => {
            let message = format!(
                "Attempted to add {additional} additional partition(s), but only {} assignment(s) were specified.",
                assignments.len()
            );
            return Err(ApiError::new(ErrorCode::InvalidReplicaAssignment, message));
        }
        Some(assignments) => {
            let numbered = assignments.iter().enumerate();
            let partitions = numbered.map(|(position, brokers)| {
                check_assignment(&draft.image, brokers, Some(replication_factor))?;
                draft.check_cordons(brokers.iter())?;
                manual_partition(&draft.image, PartitionIndex(existing + position as i32), brokers)
            });
            partitions.collect::<Result<Vec<_>, ApiError>>()?
        }
    };

    let record = |(index, partition): (i32, PartitionRegistration)| {
        let partition = PartitionRegistration { leader_epoch: first_epoch(topic), is_factor_default, ..partition };
        Kind::Partition(partition_record(topic.id, PartitionIndex(index), &partition))
    };
    Ok((existing..).zip(partitions).map(record).collect())
}
