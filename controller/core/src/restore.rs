//! Restores the parts of a backup that Kafka's protocol cannot carry: topics with their original IDs, and SCRAM
//! credentials from their stored keys.
//!
//! Each decision writes all its records or none. Existing topics and partitions are skipped, and a credential is
//! written only if it differs. An interrupted restore can therefore be repeated from the start.
//!
//! A topic whose logs brokers have set aside as strays is *adopted*. Its partitions have no leader until all replicas
//! have taken their logs back and reported them ([`crate::unclean_recovery`]), so that an empty log cannot be elected.
//!
//! A topic from a backup in an object store gets the remote segments that it had there, and its leaders continue after
//! those records.

use std::collections::BTreeMap;

use odradek_common::api_error::ApiError;
use odradek_common::remote::{RemoteHead, RemoteHeadKind};
use odradek_common::security::{Operation, Resource, ScramCredential, ScramMechanism};
use odradek_common::{BrokerId, ErrorCode, LeaderEpoch, Offset, PartitionIndex, TopicId, TopicIdPartition, Uuid};
use odradek_metadata::features::{METADATA_VERSION, SCRAM_LEVEL};
use odradek_metadata::losses::{Loss, LossCause};
use odradek_metadata::proto::{KeepTopicRecord, ProducerIdsRecord, RestoreTopicRecord, TopicRecord, record::Kind};
use odradek_metadata::remote::{claim_record, head_record};
use odradek_metadata::{ConfigResource, Image, PartitionRegistration, partition_record, scram_record};
use odradek_sasl::scram::{ITERATIONS_MAX, ITERATIONS_MIN};

use crate::configs::config_record;
use crate::decider::{Context, Decider, Decision, Draft};
use crate::mirrors::check_not_mirrored;
use crate::topic_name;
use crate::topics::{check_assignment, first_epoch, manual_partition, place, too_large};

/// The limit of a user's name and of a salt, as in AlterUserScramCredentials.
const TEXT_BYTES_MAX: usize = 2_048;

/// How far a restored topic's leader epoch is raised above the last one seen in its stray logs or backup. After a power
/// failure, stray logs may have later epochs than their epoch checkpoints, and clients remember elections that came
/// after the backup.
const EPOCH_GAP: i32 = 1_000;
/// A restore of records advances the next producer ID to the Unix time in milliseconds times this factor, which is far
/// beyond what a cluster reaches by allocating blocks.
const PRODUCER_IDS_PER_MS: i64 = 1_000;

/// A topic to restore from a backup.
#[derive(Clone, Debug, Default)]
pub struct RestoredTopic {
    pub name: String,
    pub id: TopicId,
    /// The total number of partitions that the topic should have.
    pub partitions: usize,
    /// Used only if `assignments` is empty.
    pub replication_factor: i16,
    /// True if nobody chose the replication factor, so that the partitions gain replicas as brokers join.
    pub is_factor_default: bool,
    /// The replicas of the new partitions. If empty, the controller places them, unless the topic has stray logs.
    pub assignments: BTreeMap<PartitionIndex, Vec<BrokerId>>,
    pub configs: Vec<(String, Option<String>)>,
    /// The highest leader epoch in the topic's stray logs, or `None` if no broker has any.
    pub stray_epoch: Option<LeaderEpoch>,
    /// The topic's remote data, if the backup comes from an object store.
    pub stored: Option<StoredTopic>,
}

/// What a backup in an object store records about a topic's logs.
#[derive(Clone, Debug)]
pub struct StoredTopic {
    /// The ID with which the backed-up cluster claimed the object store.
    pub incarnation: Uuid,
    /// The highest leader epoch of its partitions.
    pub last_epoch: LeaderEpoch,
    pub heads: BTreeMap<PartitionIndex, RemoteHead>,
    /// For each partition, the backed-up offsets whose objects are missing from the store.
    pub lost: BTreeMap<PartitionIndex, std::ops::Range<Offset>>,
}

/// A credential of a backup.
#[derive(Clone, Debug)]
pub struct RestoredCredential {
    pub user: String,
    pub mechanism: ScramMechanism,
    pub credential: ScramCredential,
}

impl Decider {
    /// Creates the backup's topics and partitions that do not exist yet.
    ///
    /// # Errors
    /// CLUSTER_AUTHORIZATION_FAILED. Otherwise fails as [`Decider::create_topics`] does, naming the first topic that
    /// failed. TOPIC_ALREADY_EXISTS if an existing topic has the same name but another ID, or the reverse, or if the ID
    /// is that of a deleted topic that is still kept or whose remote objects are still being purged.
    pub fn restore_topics(
        &mut self,
        context: &mut Context<'_>,
        topics: &[RestoredTopic],
    ) -> Decision<Result<(), ApiError>> {
        let mut draft = self.draft(context);
        let restored = context.access.authorize(&self.overlay, Operation::Create, Resource::Cluster).and_then(|()| {
            let mut partitions = 0;
            for topic in topics {
                let named =
                    |error: ApiError| ApiError::new(error.code, format!("topic {}: {}", topic.name, error.message));
                partitions += self.push_missing_records(&mut draft, context, topic).map_err(named)?;
            }

            if partitions > 0 && topics.iter().any(|topic| topic.stray_epoch.is_some() || topic.stored.is_some()) {
                skip_producer_ids(&mut draft, context);
            }
            if partitions > 0 && topics.iter().all(|topic| topic.stored.is_none()) {
                draft.guard_schema_ids_on_restore(&self.overlay);
            }
            self.mutations.charge(&self.overlay, context, partitions)
        });

        self.balancer.unsettle(context.now.instant);
        if restored.is_ok() { self.decide(draft, restored) } else { self.answer(restored) }
    }

    /// Adds the records for whatever is missing of one topic. Returns the number of new partitions.
    fn push_missing_records(
        &self,
        draft: &mut Draft,
        context: &mut Context<'_>,
        topic: &RestoredTopic,
    ) -> Result<usize, ApiError> {
        check_identity(&draft.image, topic)?;
        if let Some(stored) = &topic.stored {
            context.access.authorize(&self.overlay, Operation::Alter, Resource::Cluster)?;
            self.check_may_tier(&draft.image, &topic.name)?;
            check_stored(topic, stored)?;
            if draft.image.remote_ancestor().is_none() {
                draft.push(claim_record(stored.incarnation, true));
            }
        }

        let existing = draft.image.topic(topic.id).map(|existing| existing.partitions().count());
        let configs = match existing {
            Some(_) => BTreeMap::new(),
            None => self.check_topic_configs(&draft.image, &topic.name, &topic.configs)?,
        };
        let first = existing.unwrap_or(0);
        let count = topic.partitions.saturating_sub(existing.unwrap_or(0));
        let heads = topic.stored.iter().flat_map(|stored| &stored.heads);
        let heads = Vec::from_iter(heads.filter(|(index, _)| (first..topic.partitions).contains(&(index.0 as usize))));
        if !draft.has_room_for(1 + configs.len() + count + heads.len()) {
            return Err(too_large());
        }

        let grown = draft.image.topic(topic.id).filter(|_| count > 0);
        grown.map_or(Ok(()), |grown| check_not_mirrored(&draft.image, grown))?;
        let epoch_min = grown.map(|grown| first_epoch(grown));
        let mut partitions = new_partitions(draft, context, topic, first)?;
        let last_epoch = topic.stray_epoch.max(topic.stored.as_ref().map(|stored| stored.last_epoch));
        let adopted_epoch = last_epoch.map(|last| LeaderEpoch(last.0.saturating_add(EPOCH_GAP)));
        for partition in &mut partitions {
            partition.is_factor_default = topic.is_factor_default.then_some(true);
            partition.leader_epoch = adopted_epoch.max(epoch_min).unwrap_or(partition.leader_epoch);
            if topic.stray_epoch.is_some() {
                partition.log_start = None;
                partition.leader = BrokerId::NONE;
                partition.isr.clear();
            }
        }

        if existing.is_none() {
            push_topic(draft, topic, adopted_epoch);
        }
        for (name, value) in &configs {
            draft.push(config_record(&ConfigResource::topic(&*topic.name), name, Some(value)));
        }
        for (index, partition) in (first as i32..).zip(&partitions) {
            draft.push(Kind::Partition(partition_record(topic.id, PartitionIndex(index), partition)));
        }
        for (index, head) in heads {
            draft.push(head_record(topic.id, *index, head));
        }

        if let (Some(stored), None) = (&topic.stored, topic.stray_epoch) {
            // The possible loss after each partition's end is recorded as acknowledged, because the restore's preview
            // has shown it.
            for partition in (first..topic.partitions).map(|index| PartitionIndex(index as i32)) {
                let at = TopicIdPartition { topic_id: topic.id, partition };
                let from = Some(stored.heads.get(&partition).map_or(Offset::ZERO, |head| head.end));
                draft.record_loss(Loss { from, is_acknowledged: true, ..Loss::new(LossCause::Restore, at) });
                // Missing objects get an entry of their own, so that they are not merged into one from an earlier
                // restore.
                if let Some(lost) = stored.lost.get(&partition).filter(|lost| !lost.is_empty()) {
                    let loss = Loss::of_range(LossCause::LostObject, at, lost.clone());
                    draft.add_loss(Loss { topic: topic.name.clone(), ..loss });
                }
            }
        }
        Ok(count)
    }

    /// Restores SCRAM credentials from their stored keys.
    ///
    /// # Errors
    /// CLUSTER_AUTHORIZATION_FAILED, UNACCEPTABLE_CREDENTIAL, or UNSUPPORTED_VERSION if the cluster's feature levels
    /// are too low for credentials.
    pub fn restore_credentials(
        &mut self,
        context: &mut Context<'_>,
        credentials: &[RestoredCredential],
    ) -> Decision<Result<(), ApiError>> {
        let checked = context.access.authorize(&self.overlay, Operation::Alter, Resource::Cluster).and_then(|()| {
            if self.overlay.feature_level(METADATA_VERSION) < SCRAM_LEVEL {
                let message = "The current metadata.version does not support SCRAM";
                return Err(ApiError::new(ErrorCode::UnsupportedVersion, message));
            }
            credentials.iter().try_for_each(check_credential)
        });
        if checked.is_err() {
            return self.answer(checked);
        }

        let mut draft = self.draft(context);
        for RestoredCredential { user, mechanism, credential } in credentials {
            if draft.image.scram_credential(user, *mechanism).is_none_or(|present| **present != *credential) {
                draft.push(scram_record(user, *mechanism, credential));
            }
        }
        self.decide(draft, Ok(()))
    }
}

/// Adds the record that creates a topic. A topic with existing records is also marked as
/// undeleted, so that its leaders abort the transactions that were open in its logs.
fn push_topic(draft: &mut Draft, topic: &RestoredTopic, adopted_epoch: Option<LeaderEpoch>) {
    let topic_id = topic.id.0.to_vec();
    draft.push(Kind::Topic(TopicRecord { name: topic.name.clone(), topic_id: topic_id.clone() }));
    if let Some(epoch) = adopted_epoch {
        draft.push(Kind::KeepTopic(KeepTopicRecord { topic_id: topic_id.clone(), ..Default::default() }));
        draft.push(Kind::RestoreTopic(RestoreTopicRecord {
            topic_id,
            name: topic.name.clone(),
            leader_epoch: epoch.0,
        }));
    }
}

fn check_stored(topic: &RestoredTopic, stored: &StoredTopic) -> Result<(), ApiError> {
    let problem = if stored.heads.values().any(|head| head.last_epoch > stored.last_epoch) {
        "Its remote records have a later leader epoch than the topic."
    } else if topic.stray_epoch.is_some() && stored.heads.values().any(|head| head.kind != RemoteHeadKind::Tier) {
        "It cannot have both stray logs and a backup of its records."
    } else {
        return Ok(());
    };
    Err(ApiError::new(ErrorCode::InvalidRequest, problem))
}

/// Advances the next producer ID far ahead. Restored logs contain producer IDs that this cluster has not allocated, and
/// a new producer must not get one of them.
fn skip_producer_ids(draft: &mut Draft, context: &Context<'_>) {
    let next_producer_id = context.now.wall.0.saturating_mul(PRODUCER_IDS_PER_MS);
    if next_producer_id > draft.image.next_producer_id() {
        draft.push(Kind::ProducerIds(ProducerIdsRecord { broker_id: -1, broker_epoch: -1, next_producer_id }));
    }
}

/// Checks that the topic's name and ID are valid and conflict with no other topic. Names that collide in metrics are
/// allowed, because the backed-up cluster accepted them.
fn check_identity(image: &Image, topic: &RestoredTopic) -> Result<(), ApiError> {
    topic_name::check(&topic.name)?;
    if topic.name == topic_name::CLUSTER_METADATA || [Uuid::ZERO, Uuid::ONE].contains(&topic.id) {
        return Err(ApiError::new(ErrorCode::InvalidRequest, "The name or the id is reserved."));
    }
    if topic.partitions == 0 {
        return Err(ApiError::new(ErrorCode::InvalidPartitions, "A topic needs a partition."));
    }

    let conflict = match (image.topic_id(&topic.name), image.topic(topic.id)) {
        (Some(id), _) if id != topic.id => format!("The name belongs to a topic with the id {id}."),
        (None, Some(other)) => format!("The id {} belongs to topic {}.", topic.id, other.name),
        (None, None) if image.existing_or_kept_topic(topic.id).is_some() => {
            "The cluster keeps this topic as a deleted one. `odradek topic undelete` restores it with its records."
                .to_owned()
        }
        // The pending purge would delete the restored topic's objects too.
        (None, None) if image.has_remote_purge(topic.id) && image.brokers().any(|broker| broker.has_remote_storage) => {
            "The brokers still delete the objects that this topic had in remote storage. Try again later.".to_owned()
        }
        _ => return Ok(()),
    };
    Err(ApiError::new(ErrorCode::TopicAlreadyExists, conflict))
}

/// Returns the topic's partitions from index `first` on. Their replication factors may differ, as they can after
/// reassignments.
fn new_partitions(
    draft: &Draft,
    context: &mut Context<'_>,
    topic: &RestoredTopic,
    first: usize,
) -> Result<Vec<PartitionRegistration>, ApiError> {
    if topic.assignments.is_empty() && topic.stray_epoch.is_none() && first < topic.partitions {
        return place(draft, (topic.partitions - first) as i32, topic.replication_factor, context);
    }
    let image = &draft.image;
    let assigned = (first..topic.partitions).map(|index| {
        let index = PartitionIndex(index as i32);
        let missing =
            || ApiError::new(ErrorCode::InvalidReplicaAssignment, format!("Partition {index} has no brokers."));
        let brokers = topic.assignments.get(&index).ok_or_else(missing)?;
        check_assignment(image, brokers, None)?;
        manual_partition(image, index, brokers)
    });
    assigned.collect()
}

fn check_credential(RestoredCredential { user, mechanism, credential }: &RestoredCredential) -> Result<(), ApiError> {
    let key_bytes = match mechanism {
        ScramMechanism::Sha256 => 32,
        ScramMechanism::Sha512 => 64,
    };
    let problem = if user.is_empty() || user.len().max(credential.salt.len()) > TEXT_BYTES_MAX {
        format!("needs a name, and a name and a salt of at most {TEXT_BYTES_MAX} bytes")
    } else if !(ITERATIONS_MIN..=ITERATIONS_MAX).contains(&credential.iterations) {
        format!("needs {ITERATIONS_MIN} to {ITERATIONS_MAX} iterations")
    } else if credential.stored_key.len() != key_bytes || credential.server_key.len() != key_bytes {
        format!("needs keys of {key_bytes} bytes")
    } else {
        return Ok(());
    };
    Err(ApiError::new(ErrorCode::UnacceptableCredential, format!("The credential of user {user:.100} {problem}.")))
}
