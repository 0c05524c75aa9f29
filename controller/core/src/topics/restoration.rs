//! Restoring a deleted topic.
//!
//! The topic returns with its original ID and configs. Each partition gets a leader epoch above any that the topic has
//! had, and an ISR drawn from the replicas that still have its records, if there are any (see `kept_replicas`).
//! Replicas on unregistered brokers are replaced or dropped.

use std::sync::Arc;

use odradek_common::api_error::ApiError;
use odradek_common::security::{Operation, Resource};
use odradek_common::{BrokerId, ErrorCode, LeaderEpoch, PartitionEpoch, PartitionIndex, TopicId, TopicIdPartition};
use odradek_metadata::losses::{Loss, LossCause};
use odradek_metadata::proto::{RestoreTopicRecord, record::Kind};
use odradek_metadata::{BrokerRegistration, Image, KeptTopic, PartitionRegistration, Replicas, partition_record};

use super::deletion::authorize_deletion;
use super::kept_replicas::{complete_replicas, has_log, lost_partitions};
use super::{default_directory, may_create};
use crate::access::{Access, authorization_error};
use crate::decider::{Context, Decider, Decision, Draft};
use crate::effective::TopicSettings;
use crate::elections::{IsrDeparture, can_lead};
use crate::topic_name;

/// A request to restore a deleted topic.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TopicRestoration {
    /// The name that the topic had.
    pub name: String,
    /// The ID of the topic to restore, or `None` for the most recently deleted topic with that name.
    pub id: Option<TopicId>,
    /// The name to restore the topic under, or `None` to keep its old name.
    pub new_name: Option<String>,
    /// Restores the topic even if partitions have lost their records.
    pub force: bool,
}

impl Decider {
    /// Restores a deleted topic, and returns its state from before the restoration.
    ///
    /// # Errors
    /// TOPIC_AUTHORIZATION_FAILED, UNKNOWN_TOPIC_OR_PARTITION, INVALID_TOPIC_EXCEPTION, TOPIC_ALREADY_EXISTS,
    /// THROTTLING_QUOTA_EXCEEDED; INVALID_REQUEST for lost partitions without `force`; INVALID_REPLICA_ASSIGNMENT if no
    /// broker can take a partition; UNSUPPORTED_VERSION or INVALID_CONFIG in a cluster that keeps no deleted topics.
    pub fn restore_topic(
        &mut self,
        context: &mut Context<'_>,
        request: &TopicRestoration,
    ) -> Decision<Result<Arc<KeptTopic>, ApiError>> {
        let mut draft = self.draft(context);
        match self.restore(&mut draft, context, request) {
            Ok(kept) => self.decide(draft, Ok(kept)),
            Err(error) => self.answer(Err(error)),
        }
    }

    fn restore(
        &mut self,
        draft: &mut Draft,
        context: &mut Context<'_>,
        request: &TopicRestoration,
    ) -> Result<Arc<KeptTopic>, ApiError> {
        let name = request.new_name.as_deref().unwrap_or(&request.name);
        authorize(&self.overlay, &mut context.access, &request.name, name)?;
        let kept = self.find_kept(request)?;
        check_name(&self.overlay, name)?;
        topic_name::check_directories(name, kept.topic.partition_count())?;
        if !request.force {
            check_complete(&kept, &self.overlay)?;
        }

        let topic_id = kept.topic.id;
        let last_epoch = kept.topic.partitions().map(|(_, partition)| partition.leader_epoch.0).max();
        let epoch = LeaderEpoch(last_epoch.unwrap_or(0).saturating_add(1));
        let record = RestoreTopicRecord { topic_id: topic_id.0.to_vec(), name: name.to_owned(), leader_epoch: epoch.0 };
        draft.push(Kind::RestoreTopic(record));
        let topic = draft.image.topic(topic_id).unwrap_or(&kept.topic);
        let settings = TopicSettings::of(topic, &draft.image, &self.settings);

        let mut leaderless = Vec::new();
        for (index, former) in kept.topic.partitions() {
            let mut partition = PartitionRegistration {
                leader_epoch: epoch,
                partition_epoch: PartitionEpoch(former.partition_epoch.0.saturating_add(1)),
                ..PartitionRegistration::clone(former)
            };
            replace_unregistered(&mut partition, index, &self.overlay)?;
            forget_replaced_directories(&mut partition, &self.overlay);
            assign_roles(&mut partition, &kept, index, &self.overlay, settings);
            leaderless.extend((!partition.has_leader()).then_some(TopicIdPartition { topic_id, partition: index }));
            draft.push(Kind::Partition(partition_record(topic_id, index, &partition)));
        }

        // Record a possible loss for each partition of which no complete replica is known to have kept its files.
        for (index, _) in kept.topic.partitions() {
            let complete = complete_replicas(&kept, index, &self.overlay);
            if complete.iter().all(|id| kept.is_doubtful(*id)) {
                let loss = Loss::new(LossCause::LostReplicas, TopicIdPartition { topic_id, partition: index });
                // A partition without any complete replica gets here only with `force`, which counts as the operator's
                // acknowledgement.
                draft.record_loss(Loss { leader_epoch: epoch, is_acknowledged: complete.is_empty(), ..loss });
            }
        }

        draft.note_restoration_for_mirror(&kept.topic, context.now.wall);
        draft.apply_departure_to_all(leaderless, IsrDeparture::None, &self.settings);
        self.mutations.charge(&self.overlay, context, kept.topic.partitions().len())?;
        Ok(kept)
    }

    fn find_kept(&self, request: &TopicRestoration) -> Result<Arc<KeptTopic>, ApiError> {
        let named = self.overlay.kept_topics().filter(|kept| *kept.topic.name == request.name);
        let found =
            named.filter(|kept| request.id.is_none_or(|id| id == kept.topic.id)).max_by_key(|kept| kept.order());
        if let Some(kept) = found {
            return Ok(kept.clone());
        }
        self.check_keeps_topics()?;
        let with_id = request.id.map(|id| format!(" with the id {id}")).unwrap_or_default();
        let message = format!(
            "No deleted topic `{}`{with_id} is kept; `odradek topic list --deleted` names those that are.",
            request.name
        );
        Err(ApiError::new(ErrorCode::UnknownTopicOrPartition, message))
    }
}

/// Reassigns each replica whose log directory is no longer online to its broker's default directory. Such a replica
/// does not count as complete, and must not keep waiting for the missing disk.
fn forget_replaced_directories(partition: &mut PartitionRegistration, image: &Image) {
    for (id, dir) in partition.replicas.iter().zip(&mut partition.directories) {
        if image.broker(*id).is_some_and(|broker| !broker.has_online_directory(*dir)) {
            *dir = default_directory(image, *id);
        }
    }
}

/// Authorizes an undelete. Restoring under a new name also requires READ on the old one, because the new name's ACLs
/// will then govern access to the records.
fn authorize(image: &Image, access: &mut Access, old_name: &str, new_name: &str) -> Result<(), ApiError> {
    authorize_deletion(image, access, old_name)?;
    if old_name != new_name {
        access.authorize(image, Operation::Read, Resource::Topic(old_name))?;
    }
    if may_create(image, access, new_name) {
        Ok(())
    } else {
        Err(authorization_error(Resource::Topic(new_name).kind()))
    }
}

fn check_name(image: &Image, name: &str) -> Result<(), ApiError> {
    topic_name::check(name)?;
    if name == topic_name::CLUSTER_METADATA || odradek_metadata::Topic::is_internal_name(name) {
        let message = format!("{name} is the name of an internal topic; choose another one.");
        return Err(ApiError::new(ErrorCode::InvalidTopicException, message));
    }
    if image.topic_id(name).is_some() {
        let message = format!(
            "Another topic has the name `{name}` now. Delete it first, or choose another name with --as (`new_name` in the API)."
        );
        return Err(ApiError::new(ErrorCode::TopicAlreadyExists, message));
    }
    topic_name::check_collision(image, name)
}

fn check_complete(kept: &KeptTopic, image: &Image) -> Result<(), ApiError> {
    let lost = lost_partitions(kept, image).len();
    let all = kept.topic.partition_count();
    if lost == 0 {
        return Ok(());
    }
    let message = format!(
        "No broker has all records of {lost} of the {all} partitions of `{}`: a disk needed the space or is offline, or a broker \
         was unregistered. --force (`force` in the API) restores the topic without them.",
        kept.topic.name
    );
    Err(ApiError::new(ErrorCode::InvalidRequest, message))
}

/// Replaces each replica on an unregistered broker with an active broker that is not being decommissioned, in another
/// rack if possible. The replica is dropped if there is none.
fn replace_unregistered(
    partition: &mut PartitionRegistration,
    index: PartitionIndex,
    image: &Image,
) -> Result<(), ApiError> {
    while let Some(position) = partition.replicas.iter().position(|id| image.broker(*id).is_none()) {
        let gone = partition.replicas.remove(position);
        partition.directories.remove(position);
        let substitute = substitute(&partition.replicas, index, image);
        if let Some(id) = substitute {
            partition.replicas.insert(position, id);
            partition.directories.insert(position, default_directory(image, id));
        }
        for moving in [&mut partition.adding, &mut partition.removing] {
            *moving = moving.iter().filter_map(|id| if *id == gone { substitute } else { Some(*id) }).collect();
        }
    }

    if partition.replicas.iter().all(|id| partition.removing.contains(id)) {
        // The reassignment has no target replica left, so cancel it.
        partition.adding.clear();
        partition.removing.clear();
    }
    if partition.replicas.is_empty() {
        let message =
            format!("The brokers of partition {index} are unregistered, and no other is active. Start a broker.");
        return Err(ApiError::new(ErrorCode::InvalidReplicaAssignment, message));
    }
    Ok(())
}

fn substitute(replicas: &Replicas, index: PartitionIndex, image: &Image) -> Option<BrokerId> {
    let is_free = |broker: &&Arc<BrokerRegistration>| {
        broker.is_active() && !broker.decommissioning && !replicas.contains(&broker.id)
    };
    let mut free: Vec<_> = image.brokers().filter(is_free).collect();
    let start = usize::try_from(index.0).ok()?.checked_rem(free.len())?;
    free.rotate_left(start);
    let harm = |broker: &&Arc<BrokerRegistration>| {
        let rack_mates = replicas.iter().filter_map(|id| image.broker(*id)).filter(|other| other.rack == broker.rack);
        (image.is_emptied(broker.id), rack_mates.count())
    };
    free.into_iter().min_by_key(harm).map(|broker| broker.id)
}

/// Sets the ISR, ELR and leader of a restored partition. If no in-sync replica can lead now, the partition is left
/// without a leader for the usual election.
fn assign_roles(
    partition: &mut PartitionRegistration,
    kept: &KeptTopic,
    index: PartitionIndex,
    image: &Image,
    settings: TopicSettings,
) {
    let complete = complete_replicas(kept, index, image);
    // Being the last known leader is not enough, because that broker may have shut down uncleanly.
    let is_certain =
        |id: &BrokerId| (partition.isr.contains(id) || partition.elr.contains(id)) && !kept.is_unclean(*id);
    let certain: Replicas = complete.iter().copied().filter(is_certain).collect();
    let stays = |id: &BrokerId| certain.contains(id) && can_lead(image, partition, *id);
    let isr: Replicas = partition.isr.iter().copied().filter(stays).collect();

    let needs_elr = settings.elr_enabled && isr.len() < settings.min_in_sync_of(partition, image);
    partition.elr = certain.iter().copied().filter(|id| needs_elr && !isr.contains(id)).collect();
    partition.leader = partition.replicas.iter().copied().find(|id| isr.contains(id)).unwrap_or(BrokerId::NONE);
    partition.last_known_elr.clear();
    partition.isr = isr;
    if partition.has_leader() {
        return;
    }

    let successor = match certain.first().or(complete.first()) {
        Some(id) => *id,
        None => choose_incomplete(partition, kept, index, image),
    };
    // Without ELR the last member of the ISR stays in it, and becomes the next leader.
    if settings.elr_enabled { partition.last_known_elr.push(successor) } else { partition.isr.push(successor) }
}

/// Chooses the leader of a partition without a complete replica, preferring an active broker, and then one that still
/// has a log.
fn choose_incomplete(
    partition: &PartitionRegistration,
    kept: &KeptTopic,
    index: PartitionIndex,
    image: &Image,
) -> BrokerId {
    let rank = |id: &BrokerId| (!image.is_active(*id), !has_log(kept, index, *id, image));
    partition.replicas.iter().copied().min_by_key(rank).unwrap_or(BrokerId::NONE)
}
