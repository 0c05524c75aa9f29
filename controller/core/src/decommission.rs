//! Broker decommissioning, which moves a broker's replicas to other brokers a few at a time, and then unregisters it.
//!
//! A flag in the broker's registration marks the decommission, so it survives broker restarts and controller failovers.
//! Each move is an ordinary reassignment: it is visible, throttled, and cancelled by a recommission. The decision that
//! completes one move starts the next. A move whose target broker is gone, in maintenance or emptied is planned again.
//! No move is started that would fill its target's disk to the point of rejecting writes.
//!
//! A partition whose replication factor nobody chose gives up the replica if every remaining broker has one already.

use std::collections::BTreeSet;

use odradek_common::api_error::ApiError;
use odradek_common::time::Now;
use odradek_common::{BrokerId, ErrorCode, TopicIdPartition, TopicPartition};
use odradek_metadata::plan::{DiskOutlook, Layout};
use odradek_metadata::proto::{self, record::Kind};
use odradek_metadata::replication::WantedFactor;
use odradek_metadata::{BrokerRegistration, Image, PartitionRegistration, Topic};

use crate::balance::closed_brokers;
use crate::brokers::registered;
use crate::decider::{Context, Decider, Decision, Draft, Event, RECORDS_PER_REQUEST_MAX};
use crate::heartbeat::change_of;
use crate::replica_index::ImagePartition;
use crate::settings::Settings;

/// The number of partitions that move off a broker concurrently: enough to keep disks and network busy, and few enough
/// to leave capacity for clients.
pub const MOVES_AT_ONCE: usize = 20;

/// The maximum number of disks that an error message lists.
const DISKS_NAMED_MAX: usize = 5;

/// The state of a decommission.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DecommissionProgress {
    pub is_decommissioning: bool,
    pub left: Vec<RemainingPartition>,
    /// The projected usage of the disks that the moves affect. Filled only in a preview.
    pub disks: Vec<DiskOutlook>,
}

/// The result of recommissioning a broker.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RecommissionOutcome {
    /// The number of decommission moves that were cancelled.
    pub undone: usize,
    pub was_emptied: bool,
}

/// A partition that the broker still holds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RemainingPartition {
    pub partition: TopicPartition,
    pub is_moving: bool,
    /// The replicas that must catch up first: the new ones, or all that stay if the partition loses a replica.
    pub waits_for: Vec<BrokerId>,
    /// True if the partition has no leader to copy from. It stays on the broker until it has one.
    pub is_offline: bool,
    /// True if the partition gives up the replica, and no other broker receives one.
    pub shrinks: bool,
}

/// Returns the progress of a broker's decommission.
///
/// # Errors
/// BROKER_ID_NOT_REGISTERED, which is also the result once the decommission is complete.
pub fn progress(image: &Image, id: BrokerId) -> Result<DecommissionProgress, ApiError> {
    let broker = registered(image, id)?;
    let held = image.partitions().filter(|(_, _, partition)| partition.replicas.contains(&id));
    let left = held.map(|(topic, index, partition)| RemainingPartition {
        partition: TopicPartition::new(&*topic.name, index.0),
        is_moving: partition.removing.contains(&id),
        waits_for: lagging_replicas(partition),
        is_offline: !partition.has_leader(),
        shrinks: if partition.removing.contains(&id) {
            partition.adding.is_empty()
        } else {
            shrunk_target(image, topic, partition, id).is_some()
        },
    });
    Ok(DecommissionProgress { is_decommissioning: broker.decommissioning, left: left.collect(), disks: Vec::new() })
}

fn lagging_replicas(partition: &PartitionRegistration) -> Vec<BrokerId> {
    let is_shrinking = partition.adding.len() < partition.removing.len();
    let needed = if is_shrinking { partition.target_replicas().to_vec() } else { partition.adding.to_vec() };
    needed.into_iter().filter(|id| !partition.isr.contains(id)).collect()
}

impl Decider {
    /// Starts to move all replicas away from a broker. A repeated request has no further effect.
    ///
    /// # Errors
    /// BROKER_ID_NOT_REGISTERED; INVALID_REPLICATION_FACTOR when some partition could not keep its chosen replication
    /// factor without this broker; INVALID_REQUEST when no other broker serves, the others lack the disk space, or they
    /// would delete more without it.
    pub fn decommission_broker(
        &mut self,
        context: &mut Context<'_>,
        id: BrokerId,
        validate_only: bool,
    ) -> Decision<Result<DecommissionProgress, ApiError>> {
        let broker = match registered(&self.overlay, id) {
            Ok(broker) => broker.clone(),
            Err(error) => return self.answer(Err(error)),
        };

        let mut draft = self.draft(context);
        if !broker.decommissioning {
            draft.set_decommissioning(&broker, true);
        }
        let disks = match self.check_removal(context, id).and_then(|()| forecast(&draft, id)) {
            Ok(disks) => disks,
            Err(error) => return self.answer(Err(error)),
        };

        if validate_only {
            // A replica that was only being added by an unfinished reassignment is dropped immediately, so the preview
            // leaves it out. One that shrinks its partition may go at once too, and is what the operator must see.
            draft.move_away(id, &self.settings);
            let held = draft.held(id).map(|(topic, index, _)| TopicPartition::new(&*topic.name, index.0));
            let held = BTreeSet::from_iter(held);
            let mut preview = progress(&self.overlay, id);
            preview
                .iter_mut()
                .for_each(|preview| preview.left.retain(|one| one.shrinks || held.contains(&one.partition)));
            return self.answer(preview.map(|preview| DecommissionProgress { disks, ..preview }));
        }

        self.continue_decommissions(&mut draft, context.now);
        // A broker without replicas is already unregistered.
        let progress = progress(&draft.image, id)
            .unwrap_or(DecommissionProgress { is_decommissioning: true, ..Default::default() });
        self.decide(draft, Ok(progress))
    }

    /// Cancels a decommission. Unfinished moves are undone, except those that `cancel_reassignment` refuses to cancel.
    /// Replicas that have moved do not return. A broker that an operator has emptied gets replicas again.
    ///
    /// # Errors
    /// BROKER_ID_NOT_REGISTERED, for example once the decommission is complete. The broker then registers again when it
    /// is started.
    pub fn recommission_broker(
        &mut self,
        context: &mut Context<'_>,
        id: BrokerId,
    ) -> Decision<Result<RecommissionOutcome, ApiError>> {
        let broker = match registered(&self.overlay, id) {
            Ok(broker) => broker.clone(),
            Err(error) => return self.answer(Err(error)),
        };

        let mut draft = self.draft(context);
        let was_emptied = draft.release_emptied(id);
        if !broker.decommissioning {
            return self.decide(draft, Ok(RecommissionOutcome { undone: 0, was_emptied }));
        }

        draft.set_decommissioning(&broker, false);
        let moving: Vec<TopicPartition> = (draft.held(id))
            .filter(|(_, _, partition)| partition.removing.contains(&id))
            .map(|(topic, index, _)| TopicPartition::new(&*topic.name, index.0))
            .collect();
        let undone =
            moving.iter().filter(|partition| draft.cancel_reassignment(partition, &self.settings).is_ok()).count();
        self.decide(draft, Ok(RecommissionOutcome { undone, was_emptied }))
    }

    /// Starts the next moves, and unregisters brokers without replicas.
    pub(crate) fn continue_decommissions(&mut self, draft: &mut Draft, now: Now) {
        let leaving = draft.image.brokers().filter(|broker| broker.decommissioning).cloned();
        let leaving: Vec<_> = leaving.collect();
        for broker in leaving {
            if !self.awaits_reports(now.instant) {
                let awaited = awaited_targets(draft, broker.id).into_iter();
                let gone = Vec::from_iter(awaited.filter(|id| self.is_gone(&draft.image, *id, now)));
                draft.replace_targets(broker.id, &gone, &self.settings);
                draft.move_away(broker.id, &self.settings);
            }

            if draft.held(broker.id).next().is_some() {
                continue;
            }
            draft.unregister(&broker, &self.settings);
            draft.event(Event::BrokerDecommissioned { broker: broker.id });
            self.liveness.remove(broker.id);
        }
    }
}

/// The target brokers of moves away from `leaving` that have not caught up yet.
fn awaited_targets(draft: &Draft, leaving: BrokerId) -> BTreeSet<BrokerId> {
    draft.held(leaving).filter(|(_, _, partition)| partition.removing.contains(&leaving)).flat_map(awaited).collect()
}

fn awaited((_, _, partition): ImagePartition<'_>) -> Vec<BrokerId> {
    let adding = partition.target_replicas().into_iter().filter(|id| partition.adding.contains(id));
    adding.filter(|id| !partition.isr.contains(id)).collect()
}

/// Returns the replicas that remain if the partition simply gives up the one on `leaving`. Returns `None` if its
/// replication factor was chosen, or if a broker that stays has no replica yet, even one that cannot take it now.
fn shrunk_target(
    image: &Image,
    topic: &Topic,
    partition: &PartitionRegistration,
    leaving: BrokerId,
) -> Option<Vec<BrokerId>> {
    let target = Vec::from_iter(partition.target_replicas().into_iter().filter(|id| *id != leaving));
    let may_shrink = image.wanted_factor(topic, partition) == Some(WantedFactor::Default)
        && image.brokers().all(|broker| broker.id == leaving || broker.decommissioning || target.contains(&broker.id));
    (may_shrink && !target.is_empty()).then_some(target)
}

/// Checks that other brokers can take all replicas of broker `id`, and returns the projected usage of the affected
/// disks.
fn forecast(draft: &Draft, id: BrokerId) -> Result<Vec<DiskOutlook>, ApiError> {
    let image = &draft.image;
    if !image.brokers().any(|other| other.id != id && other.is_active() && !other.decommissioning) {
        let message = format!("Broker {id} cannot be decommissioned: no other broker serves.");
        return Err(ApiError::new(ErrorCode::InvalidRequest, message));
    }

    let facts = draft.plan_facts();
    let mut layout = Layout::for_decommission(image, &facts);
    for (topic, index, partition) in draft.held(id) {
        let target = partition.target_replicas();
        let at = TopicIdPartition { topic_id: topic.id, partition: index };
        if target.contains(&id)
            && shrunk_target(image, topic, partition, id).is_none()
            && layout.replace(at, id).is_none()
        {
            let remedy = match closed_brokers(image, &facts).into_iter().find(|other| !target.contains(other)) {
                Some(other) if facts.resting.contains(&other) => format!("End the maintenance of broker {other}, add"),
                Some(other) if image.is_emptied(other) => format!("Recommission the emptied broker {other}, add"),
                Some(other) => format!("End the cordon of broker {other}, add"),
                None => "Add".to_owned(),
            };
            let message = format!(
                "Broker {id} cannot be decommissioned: {}-{index} has {} replicas, and no further broker could take one. \
                 {remedy} a broker, or lower the replication factor.",
                topic.name,
                target.len()
            );
            return Err(ApiError::new(ErrorCode::InvalidReplicationFactor, message));
        }
    }

    let overfilled = layout.overfilled_disks();
    if overfilled.is_empty() {
        return Ok(layout.changed_disks());
    }

    let usage = |disk: &DiskOutlook| {
        let [now, afterwards] = [disk.used_bytes, disk.resulting_bytes].map(|bytes| disk.percent(bytes));
        format!("broker {} from {now}% to {afterwards}%", disk.broker)
    };
    let message = format!(
        "Broker {id} cannot be decommissioned: its replicas would fill the disks of other brokers until these refuse \
         records ({}). Add a broker, enlarge the disks, or shorten retention.",
        Vec::from_iter(overfilled.iter().take(DISKS_NAMED_MAX).map(usage)).join(", ")
    );
    Err(ApiError::new(ErrorCode::InvalidRequest, message))
}

impl Draft {
    fn set_decommissioning(&mut self, broker: &BrokerRegistration, decommissioning: bool) {
        self.push(Kind::BrokerRegistrationChange(proto::BrokerRegistrationChangeRecord {
            decommissioning: Some(decommissioning),
            ..change_of(broker)
        }));
    }

    /// Chooses new targets for the moves off `leaving` that are waiting for a broker in `gone`. A move keeps waiting if
    /// there is no other target.
    fn replace_targets(&mut self, leaving: BrokerId, gone: &[BrokerId], settings: &Settings) {
        if gone.is_empty() {
            return;
        }
        let image = self.image.clone();
        let facts = self.plan_facts();
        let mut layout = Layout::for_decommission(&image, &facts);

        for moving in
            self.replicas.held(&image, leaving).filter(|(_, _, partition)| partition.removing.contains(&leaving))
        {
            let (topic, index, partition) = moving;
            let before = partition.target_replicas();
            let awaited = awaited(moving);
            let at = TopicIdPartition { topic_id: topic.id, partition: index };
            let target = gone
                .iter()
                .filter(|id| awaited.contains(id))
                .fold(before.to_vec(), |target, id| layout.begin_replacement(at, *id).unwrap_or(target));
            if target != before.as_slice() {
                self.reassign(&TopicPartition::new(&*topic.name, index.0), &target, None, settings);
            }
        }
    }

    /// Starts moves off the broker until [`MOVES_AT_ONCE`] are copying. A running reassignment that would keep a
    /// replica on the broker is replaced. A partition whose best target lacks the space is retried later.
    fn move_away(&mut self, id: BrokerId, settings: &Settings) {
        let image = self.image.clone();
        // Only moves that are copying data count towards the limit, so not those with an offline target or without a
        // leader. A leaderless partition gets its new replica immediately, because an unclean election needs it.
        let is_copying = |partition: &PartitionRegistration| {
            let has_targets =
                partition.target_replicas().iter().all(|to| !partition.adding.contains(to) || image.is_active(*to));
            partition.has_leader() && partition.removing.contains(&id) && has_targets
        };
        let copying = self.held(id).filter(|(_, _, partition)| is_copying(partition)).count();
        let mut room = MOVES_AT_ONCE.saturating_sub(copying);
        let facts = self.plan_facts();
        let mut layout = None;

        let staying = self.replicas.held(&image, id).filter(|(_, _, partition)| !partition.removing.contains(&id));
        for (topic, index, partition) in staying {
            if room == 0 && partition.has_leader() || self.records.len() >= RECORDS_PER_REQUEST_MAX {
                continue;
            }
            let layout = layout.get_or_insert_with(|| Layout::for_decommission(&image, &facts));
            let at = TopicIdPartition { topic_id: topic.id, partition: index };
            if let Some(target) =
                shrunk_target(&image, topic, partition, id).or_else(|| layout.begin_replacement(at, id))
            {
                self.reassign(&TopicPartition::new(&*topic.name, index.0), &target, None, settings);
                room -= usize::from(partition.has_leader());
            }
        }
    }
}
