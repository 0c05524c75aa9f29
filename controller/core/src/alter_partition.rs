//! ISR changes by a partition's leader: a compare-and-set on the partition epoch (KIP-497, KIP-841, KIP-903;
//! Kafka's `ReplicationControlManager.alterPartition`).

use odradek_common::api_error::ApiError;
use odradek_common::{
    BrokerEpoch, BrokerId, ErrorCode, LeaderEpoch, PartitionEpoch, PartitionIndex, TopicId, TopicIdPartition,
    optional_assert,
};
use odradek_metadata::{Image, LeaderRecoveryState, PartitionRegistration, Replicas};

use crate::decider::{Context, Decider, Decision, Draft};
use crate::effective::TopicSettingsCache;
use crate::growth::is_growing;
use crate::settings::Settings;

/// ISR changes of partitions that a broker leads.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AlterPartition {
    pub broker_id: BrokerId,
    pub broker_epoch: BrokerEpoch,
    pub partitions: Vec<IsrChange>,
}

/// The new ISR of one partition.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct IsrChange {
    pub topic_id: TopicId,
    pub partition: PartitionIndex,
    pub leader_epoch: LeaderEpoch,
    /// The proposed ISR members, each with the broker epoch that the leader knows. An epoch of [`BrokerEpoch::NONE`] is
    /// not checked.
    pub new_isr: Vec<(BrokerId, BrokerEpoch)>,
    pub leader_recovery_state: LeaderRecoveryState,
    pub partition_epoch: PartitionEpoch,
}

/// One partition's outcome.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IsrResult {
    pub topic_id: TopicId,
    pub partition: PartitionIndex,
    /// The state after the change.
    pub result: Result<IsrState, ErrorCode>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IsrState {
    pub leader: BrokerId,
    pub leader_epoch: LeaderEpoch,
    pub isr: Replicas,
    pub leader_recovery_state: LeaderRecoveryState,
    pub partition_epoch: PartitionEpoch,
}

impl Decider {
    /// Applies a leader's ISR changes. Each partition succeeds or fails independently.
    ///
    /// # Errors
    /// STALE_BROKER_EPOCH fails the whole request. The errors of a single partition are:
    /// - UNKNOWN_TOPIC_ID, UNKNOWN_TOPIC_OR_PARTITION or INVALID_REQUEST.
    /// - FENCED_LEADER_EPOCH or INVALID_UPDATE_VERSION if the leader's metadata is stale.
    /// - NOT_CONTROLLER if the leader has newer metadata than this controller.
    /// - INELIGIBLE_REPLICA if a member is not registered with the given epoch, is fenced or is shutting down, or if
    ///   a new member is in an offline log directory.
    /// - NEW_LEADER_ELECTED if the change was applied and has moved the leadership to another replica.
    pub fn alter_partition(
        &mut self,
        context: &mut Context<'_>,
        request: &AlterPartition,
    ) -> Decision<Result<Vec<IsrResult>, ApiError>> {
        if let Err(error) = self.check_broker_epoch(request.broker_id, request.broker_epoch) {
            return self.answer(Err(error));
        }

        let mut draft = self.draft(context);
        let mut cache = TopicSettingsCache::default();
        let results = request
            .partitions
            .iter()
            .map(|change| IsrResult {
                topic_id: change.topic_id,
                partition: change.partition,
                result: change_isr(&mut draft, request.broker_id, change, &mut cache, &self.settings),
            })
            .collect();

        request.partitions.iter().for_each(|change| self.note_joins(&draft.image, change));
        // The next moves of a decommission must count the replicas that have just caught up at their full size.
        draft.usage = self.balancer.reports.usage.clone();
        self.continue_decommissions(&mut draft, context.now);
        if request.partitions.iter().any(|change| self.was_growing(change)) {
            self.grow_partitions(&mut draft, context.now);
        }
        self.decide(draft, Ok(results))
    }

    fn was_growing(&self, change: &IsrChange) -> bool {
        let Some(topic) = self.overlay.topic(change.topic_id) else { return false };
        topic.partition(change.partition).is_some_and(|partition| is_growing(&self.overlay, topic, partition))
    }

    /// Notes each replica that has joined the ISR in the image `after`. Its link to the leader works, although its last
    /// heartbeat may still report a cut. The balancer learns of those that a reassignment is adding.
    fn note_joins(&mut self, after: &Image, change: &IsrChange) {
        let at = TopicIdPartition { topic_id: change.topic_id, partition: change.partition };
        let Some(before) = self.overlay.partition(at.topic_id, at.partition) else { return };
        let is_in_sync = |id| after.partition(at.topic_id, at.partition).is_some_and(|now| now.isr.contains(id));
        for id in before.replicas.iter().filter(|id| !before.isr.contains(id) && is_in_sync(*id)) {
            self.liveness.fetched(*id, before.leader);
            if before.adding.contains(id) {
                self.balancer.reports.note_copy(*id, at, before);
            }
        }
    }
}

fn change_isr(
    draft: &mut Draft,
    broker: BrokerId,
    change: &IsrChange,
    cache: &mut TopicSettingsCache,
    settings: &Settings,
) -> Result<IsrState, ErrorCode> {
    let at = TopicIdPartition { topic_id: change.topic_id, partition: change.partition };
    let topic = draft.image.topic(at.topic_id).ok_or(ErrorCode::UnknownTopicId)?;
    let partition = topic.partition(at.partition).ok_or(ErrorCode::UnknownTopicOrPartition)?;
    check(&draft.image, broker, partition, change)?;
    let topic_settings = cache.get(at, &draft.image, settings).ok_or(ErrorCode::UnknownTopicId)?;

    let isr: Replicas = change.new_isr.iter().map(|(id, _)| *id).collect();
    draft.change_partition(at, topic_settings, |builder| {
        builder.election(topic_settings.election()).isr(isr).leader_recovery_state(change.leader_recovery_state)
    });

    let partition = draft.image.partition(at.topic_id, at.partition).ok_or(ErrorCode::UnknownTopicOrPartition)?;
    if partition.leader != broker {
        // The change was made and has moved the leadership, for example by completing a reassignment.
        return Err(ErrorCode::NewLeaderElected);
    }
    optional_assert!(partition.isr.contains(&broker), "a leader stays in its ISR");
    Ok(IsrState {
        leader: partition.leader,
        leader_epoch: partition.leader_epoch,
        isr: partition.isr.clone(),
        leader_recovery_state: partition.leader_recovery_state,
        partition_epoch: partition.partition_epoch,
    })
}

fn check(
    image: &Image,
    broker: BrokerId,
    partition: &PartitionRegistration,
    change: &IsrChange,
) -> Result<(), ErrorCode> {
    // A leader with newer metadata must have received it from a newer active controller.
    if change.leader_epoch > partition.leader_epoch || change.partition_epoch > partition.partition_epoch {
        return Err(ErrorCode::NotController);
    }
    if change.leader_epoch < partition.leader_epoch {
        return Err(ErrorCode::FencedLeaderEpoch);
    }
    if broker != partition.leader {
        return Err(ErrorCode::InvalidRequest);
    }
    if change.partition_epoch < partition.partition_epoch {
        return Err(ErrorCode::InvalidUpdateVersion);
    }

    let members: std::collections::BTreeSet<BrokerId> = change.new_isr.iter().map(|(id, _)| *id).collect();
    let are_replicas = members.iter().all(|id| partition.replicas.contains(id));
    if members.len() != change.new_isr.len() || !are_replicas || !members.contains(&broker) {
        return Err(ErrorCode::InvalidRequest);
    }
    if change.leader_recovery_state == LeaderRecoveryState::Recovering
        && (members.len() > 1 || partition.leader_recovery_state == LeaderRecoveryState::Recovered)
    {
        return Err(ErrorCode::InvalidRequest);
    }

    let eligible = |(id, epoch): &(BrokerId, BrokerEpoch)| {
        image.broker(*id).is_some_and(|member| {
            let is_online = partition.directory(*id).is_none_or(|directory| member.has_online_directory(directory));
            member.is_active()
                && (*epoch == BrokerEpoch::NONE || *epoch == member.epoch)
                && (is_online || partition.isr.contains(id))
        })
    };
    if change.new_isr.iter().all(eligible) { Ok(()) } else { Err(ErrorCode::IneligibleReplica) }
}
