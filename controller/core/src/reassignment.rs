//! Partition reassignment (KIP-455, KIP-860; Kafka's `alterPartitionReassignments`, `PartitionReassignmentReplicas` and
//! `PartitionReassignmentRevert`).
//!
//! 1. A reassignment immediately adds the new replicas to the partition. The replicas to remove stay for now, at the
//!    end of the list.
//! 2. The new replicas copy the log, catch up and join the ISR.
//! 3. The ISR change that adds the last new replica completes the reassignment in the same record, unless that must
//!    wait for a repair or for the other remaining replicas. Completion removes the old replicas, and elects another
//!    leader if the leader is one of them ([`crate::partition_change`], step 1).
//!
//! A reassignment without new replicas, which only reorders or removes some, has nothing to copy. A new reassignment
//! replaces a running one.
//!
//! An operator's reassignment that changes the number of replicas is a choice of the replication factor, which ends the
//! partition's automatic growth (`growth`). One that only moves replicas is not.
//!
//! Unlike Kafka, the controller rejects a reassignment that would fill a disk to the point of rejecting writes, and
//! avoids a broker that an operator has emptied when it places replicas itself.

use std::collections::BTreeSet;

use odradek_common::api_error::ApiError;
use odradek_common::config::BalanceMode;
use odradek_common::{BrokerId, ErrorCode, PartitionIndex, TopicIdPartition, TopicPartition};
use odradek_metadata::balance::Goal;
use odradek_metadata::plan::{DiskOutlook, Layout, preview_moves};
use odradek_metadata::{Image, PartitionRegistration, Replicas, Topic};

use crate::balance::balance_config;
use crate::decider::{Context, Decider, Decision, Draft};
use crate::effective::TopicSettings;
use crate::elections::can_lead;
use crate::growth::is_growing;
use crate::partition_change::PartitionChange;
use crate::settings::Settings;
use crate::topics::{check_assignment, too_large};

/// The wanted replicas of one partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reassignment {
    pub partition: TopicPartition,
    /// The target replicas, with the preferred leader first. `None` cancels the running reassignment.
    pub replicas: Option<Vec<BrokerId>>,
}

/// One partition's outcome.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReassignmentOutcome {
    pub partition: TopicPartition,
    pub result: Result<(), ApiError>,
}

/// The replica lists of a partition during a reassignment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReassignmentReplicas {
    /// The target replicas, then the ones to remove.
    pub replicas: Replicas,
    pub removing: Replicas,
    pub adding: Replicas,
}

impl ReassignmentReplicas {
    /// Computes the replica lists for a reassignment to `target`.
    ///
    /// Replicas that a running reassignment is adding still count as added, so a cancellation restores the replicas
    /// from before the first reassignment. In Kafka, only those of the last reassignment count, and a cancellation
    /// keeps the others.
    pub fn new(partition: &PartitionRegistration, target: &[BrokerId]) -> Self {
        let leaving: BTreeSet<BrokerId> =
            partition.replicas.iter().copied().filter(|id| !target.contains(id)).collect();
        let mut replicas = Replicas::from(target);
        replicas.extend(leaving.iter().copied());
        let original = original_replicas(partition);
        let added: BTreeSet<BrokerId> = replicas.iter().copied().filter(|id| !original.contains(id)).collect();
        Self { replicas, removing: leaving.into_iter().collect(), adding: added.into_iter().collect() }
    }
}

/// Returns the replicas that the partition would have if its reassignment were cancelled. They have their former order,
/// whereas Kafka keeps that of the reassignment, and so changes the preferred leader.
pub fn original_replicas(partition: &PartitionRegistration) -> Replicas {
    let mut replicas: Replicas =
        partition.replicas.iter().copied().filter(|id| !partition.adding.contains(id)).collect();
    if let Some(former) = &partition.former_replicas {
        replicas.sort_by_key(|id| former.iter().position(|other| other == id).unwrap_or(usize::MAX));
    }
    replicas
}

/// Returns the partitions among `wanted` that are being reassigned, or all such partitions if `wanted` is `None`.
/// Unknown partitions are left out.
pub fn ongoing<'a>(
    image: &'a Image,
    wanted: Option<&[(String, Vec<PartitionIndex>)]>,
) -> Vec<(&'a Topic, Vec<(PartitionIndex, &'a PartitionRegistration)>)> {
    let mut topics = Vec::new();
    let mut add = |topic: &'a Topic, indexes: &mut dyn Iterator<Item = PartitionIndex>| {
        let partitions: Vec<_> = indexes
            .filter_map(|index| Some((index, &**topic.partition(index)?)))
            .filter(|(_, partition)| partition.is_reassigning())
            .collect();
        if !partitions.is_empty() {
            topics.push((topic, partitions));
        }
    };

    match wanted {
        None => {
            for topic in image.topics_by_name() {
                add(topic, &mut topic.partitions().map(|(index, _)| index));
            }
        }
        Some(wanted) => {
            for (name, indexes) in wanted {
                if let Some(topic) = image.topic_by_name(name) {
                    add(topic, &mut indexes.iter().copied());
                }
            }
        }
    }
    topics
}

impl Decider {
    /// Starts, replaces or cancels reassignments. `allow_replication_factor_change` is the client's flag from KIP-860.
    ///
    /// # Errors
    /// Each partition can fail with UNKNOWN_TOPIC_OR_PARTITION, INVALID_REPLICA_ASSIGNMENT,
    /// NO_REASSIGNMENT_IN_PROGRESS, INVALID_REPLICATION_FACTOR, or POLICY_VIOLATION if the request does not fit into
    /// one Raft entry.
    pub fn alter_partition_reassignments(
        &mut self,
        context: &mut Context<'_>,
        wanted: &[Reassignment],
        allow_replication_factor_change: bool,
    ) -> Decision<Vec<ReassignmentOutcome>> {
        self.reassign_and_empty(context, wanted, allow_replication_factor_change, &[])
    }

    /// Returns the projected usage of the disks that these reassignments affect, assuming that none is rejected.
    /// Cancellations are ignored.
    pub fn preview_reassignments(&self, context: &Context<'_>, wanted: &[Reassignment]) -> Vec<DiskOutlook> {
        let moves =
            wanted.iter().filter_map(|one| Some((id_of(&self.overlay, &one.partition)?, one.replicas.as_deref()?)));
        preview_moves(&self.overlay, &self.draft(context).plan_facts(), moves).0
    }

    /// As [`Decider::alter_partition_reassignments`], for moves that are meant to leave the `emptied` brokers without
    /// replicas.
    pub fn reassign_and_empty(
        &mut self,
        context: &mut Context<'_>,
        wanted: &[Reassignment],
        allow_replication_factor_change: bool,
        emptied: &[BrokerId],
    ) -> Decision<Vec<ReassignmentOutcome>> {
        let mut draft = self.draft(context);
        let image = self.overlay.clone();
        let facts = draft.plan_facts();
        let copies = |one: &Reassignment| {
            let found = one.replicas.as_ref().zip(find(&image, &one.partition).ok());
            found.is_some_and(|(target, (_, partition))| target.iter().any(|id| !partition.replicas.contains(id)))
        };
        let mut disks = (!facts.usage.is_empty() && wanted.iter().any(copies)).then(|| Layout::of(&image, &facts));

        let mut outcomes = Vec::with_capacity(wanted.len());
        for Reassignment { partition, replicas } in wanted {
            let before = find(&draft.image, partition).ok().map(|(topic, found)| {
                let is_automatic = found.balance_goal.is_some() || is_growing(&draft.image, topic, found);
                (TopicIdPartition { topic_id: topic.id, partition: partition.partition }, is_automatic)
            });
            let result = match replicas {
                _ if !draft.has_room_for(1) => Err(too_large()),
                None => draft.cancel_reassignment(partition, &self.settings),
                Some(target) => {
                    let checked = check_reassignment(&draft, partition, target, allow_replication_factor_change);
                    let checked =
                        checked.and_then(|at| disks.as_mut().map_or(Ok(()), |disks| take_space(disks, at, target)));
                    checked.map(|()| draft.reassign_by_hand(partition, target, &self.settings))
                }
            };

            // Keep the balancer and automatic growth from undoing what the operator has just done.
            match (before, replicas) {
                _ if result.is_err() => {}
                (Some((at, true)), None) => draft.hold_cancelled(at),
                (Some((at, _)), Some(_)) => self.balancer.note_placed_by_hand(at, context.now.instant),
                _ => {}
            }
            outcomes.push(ReassignmentOutcome { partition: partition.clone(), result });
        }

        let accepted = outcomes.iter().filter(|one| one.result.is_ok()).map(|one| &one.partition);
        draft.review_emptied(&image, accepted, emptied);
        self.decide(draft, outcomes)
    }
}

fn id_of(image: &Image, partition: &TopicPartition) -> Option<TopicIdPartition> {
    Some(TopicIdPartition { topic_id: image.topic_id(&partition.topic)?, partition: partition.partition })
}

/// Adds a move to the projected disk usage, or fails if it would fill a disk to the point of rejecting writes.
fn take_space(disks: &mut Layout<'_>, at: TopicIdPartition, target: &[BrokerId]) -> Result<(), ApiError> {
    if let Some(disk) = disks.shortage(at, target) {
        let message = format!(
            "With the other moves, this one would fill a disk of broker {} to {}%, so that it would soon refuse records. \
             Choose another broker, free disk space, or try again when the replicas that leave that broker are gone.",
            disk.broker,
            disk.percent(disk.resulting_bytes)
        );
        return Err(ApiError::new(ErrorCode::InvalidReplicaAssignment, message));
    }
    disks.reassign(at, target);
    Ok(())
}

fn find<'a>(image: &'a Image, partition: &TopicPartition) -> Result<(&'a Topic, &'a PartitionRegistration), ApiError> {
    let unknown = |message| ApiError::new(ErrorCode::UnknownTopicOrPartition, message);
    let topic = image
        .topic_by_name(&partition.topic)
        .ok_or_else(|| unknown(format!("Unable to find a topic named {}.", partition.topic)))?;
    let registration = topic
        .partition(partition.partition)
        .ok_or_else(|| unknown(format!("Unable to find partition {}:{}.", partition.topic, partition.partition)))?;
    Ok((topic, registration))
}

fn check_reassignment(
    draft: &Draft,
    partition: &TopicPartition,
    target: &[BrokerId],
    allow_replication_factor_change: bool,
) -> Result<TopicIdPartition, ApiError> {
    let (topic, registration) = find(&draft.image, partition)?;
    check_assignment(&draft.image, target, None)?;
    let replication_factor = registration.target_replicas().len();
    if !allow_replication_factor_change && replication_factor != target.len() {
        let message = format!("The replication factor is changed from {replication_factor} to {}", target.len());
        return Err(ApiError::new(ErrorCode::InvalidReplicationFactor, message));
    }
    draft.check_cordons(target.iter().filter(|id| !registration.replicas.contains(id)))?;
    Ok(TopicIdPartition { topic_id: topic.id, partition: partition.partition })
}

impl Draft {
    /// Updates which brokers are marked as emptied, after an operator has reassigned the `changed` partitions. `before`
    /// is the metadata before that, and `named` lists the brokers that the request asks to empty.
    ///
    /// Kafka's tools cannot name such brokers. If the balancer is in a mode that would refill them, a broker that loses
    /// its last replica is therefore marked too. The mark is removed when the broker is given a new replica, or when
    /// the last move off it is cancelled.
    fn review_emptied<'a>(
        &mut self,
        before: &Image,
        changed: impl Iterator<Item = &'a TopicPartition>,
        named: &[BrokerId],
    ) {
        let mut relieved = BTreeSet::new();
        let mut given = BTreeSet::new();
        let mut kept = BTreeSet::new();
        let mut has_changed = false;
        for partition in changed {
            let (Ok((_, old)), Ok((_, new))) = (find(before, partition), find(&self.image, partition)) else {
                continue;
            };
            let old_target = old.target_replicas();
            let new_target = new.target_replicas();
            // Removing a replica that was still being added does not show that the operator wants to empty its broker.
            relieved
                .extend(old_target.iter().copied().filter(|id| !new_target.contains(id) && !old.adding.contains(id)));
            given.extend(new_target.iter().copied().filter(|id| !old.replicas.contains(id)));
            kept.extend(new_target.iter().copied().filter(|id| old.removing.contains(id)));
            has_changed = true;
        }

        kept.retain(|id| self.image.is_emptied(*id) && self.held(*id).all(|(.., one)| !one.removing.contains(id)));
        for id in given.union(&kept) {
            self.release_emptied(*id);
        }

        let acts = balance_config(&self.balance, &self.image).mode >= BalanceMode::Repair;
        let leaves = |id: BrokerId, one: &PartitionRegistration| {
            one.removing.contains(&id) || one.balance_goal.is_some() && one.adding.contains(&id)
        };
        relieved.retain(|id| acts && self.held(*id).all(|(.., partition)| leaves(*id, partition)));
        if has_changed {
            relieved.extend(named.iter().copied());
        }
        for id in relieved.difference(&given) {
            self.hold_emptied(*id);
        }
    }

    /// Starts a reassignment. The caller must have checked that the partition exists, and that `target` lists distinct,
    /// registered brokers. `goal` is set only by the balancer.
    pub(crate) fn reassign(
        &mut self,
        partition: &TopicPartition,
        target: &[BrokerId],
        goal: Option<Goal>,
        settings: &Settings,
    ) {
        self.reassign_with(partition, target, settings, |change| change.balance_goal(goal));
    }

    /// Starts an operator's reassignment, under the same conditions as [`Draft::reassign`].
    fn reassign_by_hand(&mut self, partition: &TopicPartition, target: &[BrokerId], settings: &Settings) {
        let Ok((topic, current)) = find(&self.image, partition) else { return };
        let may_grow = current.is_factor_default.unwrap_or_else(|| self.image.is_system_topic(&topic.name));
        // The operator may have planned a mere move just before the partition began to grow.
        let keeps_factor = [current.replication_factor(), current.target_replicas().len()].contains(&target.len());
        self.reassign_with(partition, target, settings, |change| {
            let change = change.balance_goal(None);
            if may_grow && !keeps_factor { change.choose_factor() } else { change }
        });
    }

    fn reassign_with(
        &mut self,
        partition: &TopicPartition,
        target: &[BrokerId],
        settings: &Settings,
        describe: impl FnOnce(PartitionChange<'_>) -> PartitionChange<'_>,
    ) {
        assert!(!target.is_empty(), "a reassignment leaves a replica");
        let Ok((topic, registration)) = find(&self.image, partition) else { return };
        let at = TopicIdPartition { topic_id: topic.id, partition: partition.partition };
        let topic_settings = TopicSettings::of(topic, &self.image, settings);
        let ReassignmentReplicas { replicas, removing, adding } = ReassignmentReplicas::new(registration, target);
        self.change_partition(at, topic_settings, |change| describe(change.reassign(replicas, removing, adding)));
    }

    /// Cancels the running reassignment.
    pub(crate) fn cancel_reassignment(
        &mut self,
        partition: &TopicPartition,
        settings: &Settings,
    ) -> Result<(), ApiError> {
        let (topic, registration) = find(&self.image, partition)?;
        if !registration.is_reassigning() {
            return Err(ApiError::new(
                ErrorCode::NoReassignmentInProgress,
                "No partition reassignment is in progress.",
            ));
        }

        let topic_settings = TopicSettings::of(topic, &self.image, settings);
        let replicas = original_replicas(registration);
        let isr: Replicas = registration.isr.iter().copied().filter(|id| replicas.contains(id)).collect();

        // The replicas being added may by now be the only ones with all committed records, and removing them would lose
        // data.
        let holders = [&registration.isr, &registration.elr, &registration.last_known_elr];
        let holders = holders.into_iter().find(|holders| !holders.is_empty());
        if holders.is_some_and(|holders| !holders.iter().any(|id| replicas.contains(id))) {
            let refused = |why: &str| {
                let TopicPartition { topic, partition } = partition;
                let message = format!("Unable to revert partition assignment for {topic}:{partition} because {why}");
                Err(ApiError::new(ErrorCode::InvalidReplicaAssignment, message))
            };
            if !topic_settings.unclean_leader_election {
                return refused("it would require an unclean leader election.");
            }
            if !replicas.iter().any(|id| can_lead(&self.image, registration, *id)) {
                return refused("none of the replicas that it had before is available.");
            }
        }

        // Likewise, do not remove the only in-sync replicas without corruption.
        let at = TopicIdPartition { topic_id: topic.id, partition: partition.partition };
        let is_marked = |id: &BrokerId| self.marks.is_damaged(at, registration, *id);
        if isr.iter().any(is_marked) && isr.iter().all(is_marked) && !registration.isr.iter().all(is_marked) {
            let message = format!(
                "Unable to revert partition assignment for {}:{} because only its new replicas are intact; try again when \
                 `odradek status` shows no corrupt replica.",
                partition.topic, partition.partition
            );
            return Err(ApiError::new(ErrorCode::InvalidReplicaAssignment, message));
        }

        self.change_partition(at, topic_settings, |change| {
            change.election(topic_settings.election()).isr(isr).reassign(replicas, Replicas::new(), Replicas::new())
        });
        Ok(())
    }
}
