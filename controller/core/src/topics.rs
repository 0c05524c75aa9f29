//! Topic creation and deletion (Kafka's `ReplicationControlManager.createTopics` and `deleteTopics`).
//!
//! A request may name many topics. Each has its own outcome, and the records of all successful ones form one Raft
//! entry.
//!
//! A deleted topic normally stays restorable for a while: `restoration` undeletes it, `kept_replicas` tracks which
//! replicas still have its records, and `expiry` finally purges it.

mod deletion;
mod expiry;
mod kept_replicas;
mod name_claims;
mod restoration;

use std::collections::BTreeSet;

use odradek_common::api_error::ApiError;
use odradek_common::security::{Operation, Resource};
use odradek_common::{
    BrokerId, ErrorCode, LeaderEpoch, PartitionEpoch, PartitionIndex, TopicId, Uuid, optional_assert,
};
use odradek_metadata::proto::{self, record::Kind};
use odradek_metadata::{
    CommittedStart, DirectoryId, Image, LeaderRecoveryState, PartitionRegistration, Replicas, Topic, directory,
    partition_record,
};

pub use self::deletion::{DeletedTopic, TopicRef};
pub(crate) use self::expiry::KeptTopicExpiry;
pub use self::expiry::undelete_period;
pub use self::kept_replicas::lost_partitions;
pub use self::name_claims::ClaimedNames;
pub use self::restoration::TopicRestoration;
use crate::access::Access;
use crate::configs::config_record;
use crate::decider::{Context, Decider, Decision, Draft, RECORDS_PER_REQUEST_MAX};
use crate::placement::{self, Candidate};
use crate::schema_registry::{self, CLEANUP_POLICY};
use crate::topic_name;

/// Kafka's `MAX_PARTITIONS_PER_BATCH`.
const PARTITIONS_PER_REQUEST_MAX: i64 = 10_000;

/// A topic to create.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NewTopic {
    pub name: String,
    /// The number of partitions. -1 takes it from `assignments`, or else from `num.partitions`.
    pub partitions: i32,
    /// The replication factor. -1 takes it from `assignments` or `default.replication.factor`, and otherwise lets it
    /// follow the number of brokers.
    pub replication_factor: i16,
    /// The replicas of each partition, with the preferred leader first. If empty, the controller places them.
    pub assignments: Vec<(PartitionIndex, Vec<BrokerId>)>,
    pub configs: Vec<(String, Option<String>)>,
}

/// A topic that was created, or only validated.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CreatedTopic {
    pub id: TopicId,
    pub partitions: i32,
    pub replication_factor: i16,
}

/// One topic's outcome.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TopicOutcome<T> {
    pub name: String,
    pub result: Result<T, ApiError>,
}

impl Decider {
    /// Creates topics, or only validates the request.
    ///
    /// # Errors
    /// Each topic has its own result:
    /// - INVALID_TOPIC_EXCEPTION, TOPIC_ALREADY_EXISTS, INVALID_PARTITIONS, INVALID_REPLICATION_FACTOR,
    ///   INVALID_REPLICA_ASSIGNMENT, INVALID_CONFIG, INVALID_REQUEST or THROTTLING_QUOTA_EXCEEDED.
    /// - INVALID_REQUEST (once for a topic that is named twice) and TOPIC_AUTHORIZATION_FAILED, which come last in the
    ///   response.
    /// - POLICY_VIOLATION for a topic that no longer fits into the Raft entry, and for every topic if the request as a
    ///   whole has too many partitions.
    pub fn create_topics(
        &mut self,
        context: &mut Context<'_>,
        topics: &[NewTopic],
        validate_only: bool,
    ) -> Decision<Vec<TopicOutcome<CreatedTopic>>> {
        let mut draft = self.draft(context);
        let named_twice = named_twice(topics.iter().map(|topic| topic.name.as_str()));
        let distinct = topics.iter().filter(|topic| !named_twice.contains(topic.name.as_str()));
        let (allowed, denied): (Vec<_>, Vec<_>) =
            distinct.partition(|topic| may_create(&self.overlay, &mut context.access, &topic.name));

        let partitions = allowed.iter().map(|topic| match (topic.assignments.len(), topic.partitions) {
            (0, -1) => i64::from(self.settings.num_partitions),
            (0, wanted) => i64::from(wanted),
            (assigned, _) => assigned as i64,
        });
        if let Err(error) = check_partitions_in_total(partitions, "partitions") {
            return self.answer(all_refused(topics.iter().map(|topic| topic.name.as_str()), &error));
        }

        let mut outcomes: Vec<_> = (allowed.into_iter())
            .map(|topic| TopicOutcome {
                name: topic.name.clone(),
                result: self.create_topic(&mut draft, context, topic, validate_only),
            })
            .collect();
        outcomes.extend(duplicates(&named_twice));
        let error = ApiError::new(ErrorCode::TopicAuthorizationFailed, "Authorization failed.");
        outcomes.extend(all_refused(denied.iter().map(|topic| topic.name.as_str()), &error));
        if validate_only { self.answer(outcomes) } else { self.decide(draft, outcomes) }
    }

    /// Validates one topic and adds its records to the draft. Adds nothing if it fails.
    fn create_topic(
        &mut self,
        draft: &mut Draft,
        context: &mut Context<'_>,
        topic: &NewTopic,
        validate_only: bool,
    ) -> Result<CreatedTopic, ApiError> {
        topic_name::check(&topic.name)?;
        if topic.name == topic_name::CLUSTER_METADATA {
            let message = format!("Creation of internal topic {} is prohibited.", topic_name::CLUSTER_METADATA);
            return Err(ApiError::new(ErrorCode::InvalidRequest, message));
        }
        if draft.image.topic_id(&topic.name).is_some() {
            let message = format!("Topic '{}' already exists.", topic.name);
            return Err(ApiError::new(ErrorCode::TopicAlreadyExists, message));
        }
        // Only existing topics are checked, so two new topics in one request may collide with each other, as in Kafka.
        topic_name::check_collision(&self.overlay, &topic.name)?;
        let configs = self.check_topic_configs(&draft.image, &topic.name, &topic.configs)?;
        schema_registry::check_cleanup_policy(
            &draft.image,
            &topic.name,
            configs.get(CLEANUP_POLICY).map(String::as_str),
        )?;

        // `default.replication.factor` does not apply to internal topics. Those that a broker creates keep following
        // the brokers' configs, whichever value they start with.
        let is_system = draft.image.is_system_topic(&topic.name);
        // A broker always names a number, because 0.6.0 reads -1 otherwise. It is a choice only if some file has it.
        let is_suggestion = is_system
            && context.access.is_broker()
            && draft.image.configured_factor(&topic.name, None).is_none()
            && draft.image.brokers_with_unknown_configs().next().is_none();
        let chosen_factor = match topic.replication_factor {
            _ if is_suggestion => None,
            -1 if is_system => None,
            -1 => self.settings.default_replication_factor,
            chosen => Some(chosen),
        };
        let is_chosen = chosen_factor.is_some() || !topic.assignments.is_empty();
        let is_factor_default = if is_system {
            (is_chosen && !context.access.is_broker()).then_some(false)
        } else {
            (!is_chosen).then_some(true)
        };

        let assignments = if topic.assignments.is_empty() {
            self.place_topic(draft, context, topic, chosen_factor)?
        } else {
            draft.check_cordons(topic.assignments.iter().flat_map(|(_, brokers)| brokers))?;
            manual_assignments(&draft.image, topic)?
        };

        if !draft.has_room_for(1 + configs.len() + assignments.len()) {
            return Err(too_large());
        }
        if !validate_only {
            self.mutations.charge(&self.overlay, context, assignments.len())?;
        }

        let id = self.new_topic_id(context);
        draft.guard_schema_ids_on_creation(&topic.name, &self.liveness, context.now.instant);
        draft.push(Kind::Topic(proto::TopicRecord { name: topic.name.clone(), topic_id: id.0.to_vec() }));
        for (name, value) in &configs {
            draft.push(config_record(&odradek_metadata::ConfigResource::topic(&*topic.name), name, Some(value)));
        }
        let created = CreatedTopic {
            id,
            partitions: assignments.len() as i32,
            replication_factor: assignments.first().map_or(0, |assignment| assignment.replicas.len() as i16),
        };
        for (index, partition) in assignments.into_iter().enumerate() {
            let partition = PartitionRegistration { is_factor_default, ..partition };
            draft.push(Kind::Partition(partition_record(id, PartitionIndex(index as i32), &partition)));
        }
        Ok(created)
    }

    fn place_topic(
        &self,
        draft: &Draft,
        context: &mut Context<'_>,
        topic: &NewTopic,
        chosen_factor: Option<i16>,
    ) -> Result<Vec<PartitionRegistration>, ApiError> {
        if topic.replication_factor < -1 || topic.replication_factor == 0 {
            return Err(ApiError::new(
                ErrorCode::InvalidReplicationFactor,
                "Replication factor must be larger than 0, or -1 to use the default value.",
            ));
        }
        if topic.partitions < -1 || topic.partitions == 0 {
            return Err(ApiError::new(
                ErrorCode::InvalidPartitions,
                "Number of partitions was set to an invalid non-positive value.",
            ));
        }

        let partitions = if topic.partitions == -1 { self.settings.num_partitions } else { topic.partitions };
        let replication_factor = chosen_factor.unwrap_or_else(|| draft.takers().default_factor());
        place(draft, partitions, replication_factor, context)
    }

    pub(crate) fn new_topic_id(&self, context: &mut Context<'_>) -> TopicId {
        loop {
            let id = Uuid::from_random(context.rng.bytes16());
            if self.overlay.existing_or_kept_topic(id).is_none() {
                return id;
            }
        }
    }
}

/// Returns true if the caller may create the topic. The metadata log's name passes here, so that every caller gets the
/// same error for it later.
fn may_create(image: &Image, access: &mut Access, name: &str) -> bool {
    name == topic_name::CLUSTER_METADATA
        || access.allows(image, Operation::Create, Resource::Cluster)
        || access.authorize(image, Operation::Create, Resource::Topic(name)).is_ok()
}

fn manual_assignments(image: &Image, topic: &NewTopic) -> Result<Vec<PartitionRegistration>, ApiError> {
    for (given, what) in
        [(i32::from(topic.replication_factor), "replication factor"), (topic.partitions, "numPartitions")]
    {
        if given != -1 {
            let message = format!("A manual partition assignment was specified, but {what} was not set to -1.");
            return Err(ApiError::new(ErrorCode::InvalidRequest, message));
        }
    }

    let mut partitions: Vec<Option<PartitionRegistration>> = vec![None; topic.assignments.len()];
    let mut replication_factor = None;
    for (index, brokers) in &topic.assignments {
        let slot = usize::try_from(index.0).ok().and_then(|index| partitions.get_mut(index)).ok_or_else(|| {
            let message = "partitions should be a consecutive 0-based integer sequence";
            ApiError::new(ErrorCode::InvalidReplicaAssignment, message)
        })?;
        if slot.is_some() {
            let message = format!("Found multiple manual partition assignments for partition {index}");
            return Err(ApiError::new(ErrorCode::InvalidReplicaAssignment, message));
        }
        check_assignment(image, brokers, replication_factor)?;
        replication_factor = Some(brokers.len());
        *slot = Some(manual_partition(image, *index, brokers)?);
    }
    optional_assert!(partitions.iter().all(Option::is_some), "as many assignments as slots fill every slot");
    Ok(partitions.into_iter().flatten().collect())
}

/// Creates a partition from a manual assignment that has already been validated.
pub(crate) fn manual_partition(
    image: &Image,
    index: PartitionIndex,
    brokers: &[BrokerId],
) -> Result<PartitionRegistration, ApiError> {
    new_partition(image, Replicas::from(brokers)).ok_or_else(|| {
        let message = format!(
            "All brokers specified in the manual partition assignment for partition {index} are fenced or in controlled \
             shutdown."
        );
        ApiError::new(ErrorCode::InvalidReplicaAssignment, message)
    })
}

/// Checks the manual assignment of one partition.
pub(crate) fn check_assignment(
    image: &Image,
    brokers: &[BrokerId],
    replication_factor: Option<usize>,
) -> Result<(), ApiError> {
    let refused = |message: String| Err(ApiError::new(ErrorCode::InvalidReplicaAssignment, message));
    if brokers.is_empty() {
        return refused("The manual partition assignment includes an empty replica list.".to_owned());
    }

    let mut seen = BTreeSet::new();
    for id in brokers {
        if image.broker(*id).is_none() {
            return refused(format!(
                "The manual partition assignment includes broker {id}, but no such broker is registered."
            ));
        }
        if !seen.insert(*id) {
            return refused(format!("The manual partition assignment includes the broker {id} more than once."));
        }
    }

    match replication_factor {
        Some(expected) if expected != brokers.len() => refused(format!(
            "The manual partition assignment includes a partition with {} replica(s), but this is not consistent with \
             previous partitions, which have {expected} replica(s).",
            brokers.len()
        )),
        _ => Ok(()),
    }
}

/// Chooses the brokers of `count` new partitions.
pub(crate) fn place(
    draft: &Draft,
    count: i32,
    replication_factor: i16,
    context: &mut Context<'_>,
) -> Result<Vec<PartitionRegistration>, ApiError> {
    let count = usize::try_from(count).unwrap_or(0);
    if count > RECORDS_PER_REQUEST_MAX {
        return Err(too_large());
    }

    let image = &draft.image;
    let takers = draft.takers().for_replicas(usize::try_from(replication_factor).unwrap_or(0));
    let candidates =
        takers.iter().map(|broker| Candidate { id: broker.id, rack: broker.rack.as_deref(), fenced: broker.fenced });
    let placed = placement::place(candidates, count, replication_factor, context.rng).map_err(|error| {
        if draft.takers().cordoned.is_empty() {
            return error;
        }
        let refusal = error.message.trim_end_matches('.');
        ApiError::new(error.code, format!("{refusal} or some brokers have all their log directories cordoned."))
    })?;

    let partitions = placed.into_iter().map(|replicas| new_partition(image, replicas)).collect::<Option<Vec<_>>>();
    partitions.ok_or_else(|| {
        let message = format!(
            "Unable to replicate the partition {replication_factor} time(s): All brokers are currently fenced or in \
             controlled shutdown."
        );
        ApiError::new(ErrorCode::InvalidReplicationFactor, message)
    })
}

/// Creates a partition whose ISR consists of its active replicas. Returns `None` if no replica is active.
fn new_partition(image: &Image, replicas: Replicas) -> Option<PartitionRegistration> {
    let isr: Replicas = replicas.iter().copied().filter(|id| image.is_active(*id)).collect();
    Some(PartitionRegistration {
        leader: *isr.first()?,
        directories: replicas.iter().map(|id| default_directory(image, *id)).collect(),
        isr,
        replicas,
        leader_recovery_state: LeaderRecoveryState::Recovered,
        leader_epoch: LeaderEpoch(0),
        partition_epoch: PartitionEpoch(0),
        log_start: Some(CommittedStart::FIRST),
        ..PartitionRegistration::default()
    })
}

/// Returns the initial leader epoch of a partition that is added to a topic. It must not be below the epoch of the
/// topic's last undelete or promotion, because leaders abort open transactions from lower epochs.
pub(crate) fn first_epoch(topic: &Topic) -> LeaderEpoch {
    let promoted = topic.promotion().map(|promotion| promotion.leader_epoch);
    promoted.max(topic.restored_epoch).unwrap_or(LeaderEpoch(0))
}

/// Returns the log directory of a new replica, which is known only if the broker has just one (KIP-858).
pub(crate) fn default_directory(image: &Image, id: BrokerId) -> DirectoryId {
    match image.broker(id).map(|broker| broker.log_dirs.as_slice()) {
        Some([only]) => *only,
        _ => directory::UNASSIGNED,
    }
}

pub(crate) fn too_large() -> ApiError {
    let message = "Unable to perform excessively large batch operation.";
    ApiError::new(ErrorCode::PolicyViolation, message)
}

/// Checks the total number of new partitions in a request, like Kafka's `validateTotalNumberOfPartitions`.
///
/// # Errors
/// POLICY_VIOLATION.
pub(crate) fn check_partitions_in_total(partitions: impl Iterator<Item = i64>, what: &str) -> Result<(), ApiError> {
    if partitions.map(|count| count.max(0)).sum::<i64>() > PARTITIONS_PER_REQUEST_MAX {
        let message = format!("Excessively large number of {what} per request.");
        return Err(ApiError::new(ErrorCode::PolicyViolation, message));
    }
    Ok(())
}

pub(crate) fn named_twice<'a>(names: impl Iterator<Item = &'a str>) -> BTreeSet<&'a str> {
    let mut seen = BTreeSet::new();
    names.filter(|name| !seen.insert(*name)).collect()
}

/// The outcomes of topics that a request names more than once.
pub(crate) fn duplicates<T>(names: &BTreeSet<&str>) -> impl Iterator<Item = TopicOutcome<T>> {
    names.iter().map(|name| TopicOutcome {
        name: (*name).to_owned(),
        result: Err(ApiError::new(ErrorCode::InvalidRequest, "Duplicate topic name.")),
    })
}

/// One outcome for each entry of a request that is refused as a whole.
pub(crate) fn all_refused<'a, T>(names: impl Iterator<Item = &'a str>, error: &ApiError) -> Vec<TopicOutcome<T>> {
    names.map(|name| TopicOutcome { name: name.to_owned(), result: Err(error.clone()) }).collect()
}
