//! Keeps leadership and reassignments from relying on replicas with corrupt data.
//!
//! A broker marks a replica as damaged when it finds corruption, and repairs it from the other replicas. The replica
//! stays in the ISR, because it has the newest records, but it rejects reads of the damaged offsets. This module guards
//! against three dangers:
//!
//! - **Consumers are stuck on a damaged leader.** Leadership moves to an undamaged ISR member, if there is one. Free
//!   disk space takes precedence.
//! - **A reassignment deletes the last good copy.** It keeps its old replicas while a remaining one is damaged. Damage
//!   may also be undetected, so a reassignment that only removes replicas, or leaves just one, waits until the
//!   remaining replicas have verified their logs.
//! - **A repair blocks producers or discards needed data.** A replica may leave the ISR for a full resync only if the
//!   partition can spare it.
//!
//! Brokers report their damage marks in their heartbeats, and the active controller keeps the reports only in memory.

use std::collections::BTreeSet;
use std::sync::Arc;

use odradek_common::api_error::ApiError;
use odradek_common::seeded_bugs::{Bug, active};
use odradek_common::{BrokerEpoch, BrokerId, ErrorCode, LeaderEpoch, PartitionEpoch, TopicIdPartition};
use odradek_metadata::{DirectoryId, Image, PartitionRegistration};

use crate::decider::{Context, Decider, Decision, Draft, Event};
use crate::effective::{TopicSettings, TopicSettingsCache};
use crate::elections::{ELECTIONS_PER_BALANCE_MAX, IsrDeparture, can_lead};
use crate::settings::Settings;

/// One broker's report of its damaged replicas, sent with its heartbeats.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DamageReport {
    pub replicas: BTreeSet<TopicIdPartition>,
    /// Log directories with too many damaged replicas to list in a heartbeat. All their replicas count as damaged.
    pub directories: BTreeSet<DirectoryId>,
    /// True if the broker's release verifies its replicas before a reassignment leaves them as the only copies.
    /// Reassignments do not wait for older brokers, which never do so.
    pub checks_last_replicas: bool,
    /// The replicas that the broker has verified for such a reassignment, and found undamaged.
    pub whole_last_replicas: BTreeSet<TopicIdPartition>,
}

impl DamageReport {
    fn is_empty(&self) -> bool {
        self.replicas.is_empty() && self.directories.is_empty() && self.whole_last_replicas.is_empty()
    }
}

/// The latest damage report of each broker that has sent this controller a heartbeat. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub(crate) struct DamageReports {
    brokers: imbl::OrdMap<BrokerId, Arc<DamageReport>>,
    /// The brokers whose partitions have not been reviewed since their marks changed.
    changed: imbl::OrdSet<BrokerId>,
    /// The metadata offset of the last complete review.
    reviewed_at: Option<i64>,
}

impl DamageReports {
    /// Stores the damage report from a broker's heartbeat. Returns true if it has changed.
    pub fn update(&mut self, id: BrokerId, marks: &DamageReport) -> bool {
        let known = self.brokers.get(&id);
        let has_changed = known.map_or(!marks.is_empty(), |known| **known != *marks);
        if has_changed || known.is_none() {
            self.brokers.insert(id, Arc::new(marks.clone()));
            self.changed.insert(id);
        }
        has_changed
    }

    pub fn is_damaged(&self, at: TopicIdPartition, partition: &PartitionRegistration, id: BrokerId) -> bool {
        self.brokers.get(&id).is_some_and(|marks| {
            marks.replicas.contains(&at)
                || partition.directory(id).is_some_and(|directory| marks.directories.contains(&directory))
        })
    }

    /// Returns true if the replica is damaged, or if its broker has not yet reported to this controller.
    ///
    /// Returns false for a fenced or unregistered broker. Otherwise a reassignment could not replace one of two dead
    /// brokers, and it completes only when a remaining replica is in sync anyway.
    pub fn may_be_damaged(
        &self,
        image: &Image,
        at: TopicIdPartition,
        partition: &PartitionRegistration,
        id: BrokerId,
    ) -> bool {
        image.is_alive(id) && (!self.brokers.contains_key(&id) || self.is_damaged(at, partition, id))
    }

    /// Returns true if a reassignment must keep the replicas that it is `removing`, because they may hold the last good
    /// copy of records that are corrupt on the `remaining` ones. Replicas on unregistered brokers are never kept,
    /// because they cannot serve a repair.
    pub fn must_keep_old_replicas(
        &self,
        image: &Image,
        at: TopicIdPartition,
        partition: &PartitionRegistration,
        remaining: &[BrokerId],
        removing: &[BrokerId],
    ) -> bool {
        let mut sources = removing.iter().filter(|id| image.broker(**id).is_some()).peekable();
        if sources.peek().is_none() || active(Bug::MoveEndsDespiteDamage) {
            return false;
        }

        // Verification is needed only if an original replica is removed, and what remains is either a single replica or
        // only original ones. A new replica has verified every batch while copying it, which suffices if a second
        // replica remains to repair it. Cancelling an addition removes no copy that the partition had before.
        let is_old = |id: &BrokerId| !partition.adding.contains(id);
        remaining.iter().any(|id| self.may_be_damaged(image, at, partition, *id))
            || (sources.any(is_old)
                && (remaining.len() == 1 || remaining.iter().all(is_old))
                && remaining.iter().any(|id| self.is_verification_pending(at, *id)))
    }

    fn is_verification_pending(&self, at: TopicIdPartition, id: BrokerId) -> bool {
        self.brokers
            .get(&id)
            .is_some_and(|marks| marks.checks_last_replicas && !marks.whole_last_replicas.contains(&at))
    }
}

impl Decider {
    /// Moves leadership away from damaged replicas, and completes reassignments that were waiting for a repair or for a
    /// broker's first heartbeat.
    pub(crate) fn review_damage(&mut self, draft: &mut Draft) {
        let mut brokers = BTreeSet::from_iter(self.marks.changed.iter().copied());
        if self.marks.reviewed_at != Some(self.overlay.offset()) {
            brokers.extend(self.marks.brokers.iter().filter(|(_, marks)| !marks.is_empty()).map(|(id, _)| *id));
        }

        let mut affected = BTreeSet::new();
        for broker in brokers {
            for (topic, index, partition) in draft.held(broker) {
                let at = TopicIdPartition { topic_id: topic.id, partition: index };
                if !partition.removing.is_empty() || draft.should_replace_damaged_leader(at, partition) {
                    affected.insert(at);
                }
            }
        }

        let records_max = draft.records.len() + ELECTIONS_PER_BALANCE_MAX;
        let mut cache = TopicSettingsCache::default();
        let mut replaced = 0;
        while draft.records.len() < records_max
            && let Some(at) = affected.pop_first()
        {
            let Some(settings) = cache.get(at, &draft.image, &self.settings) else { continue };
            let Some(before) = draft.image.partition(at.topic_id, at.partition).cloned() else { continue };
            draft.apply_departure(at, settings, IsrDeparture::None);
            let is_replaced =
                draft.image.partition(at.topic_id, at.partition).is_some_and(|now| now.leader != before.leader);
            replaced += usize::from(is_replaced && draft.marks.is_damaged(at, &before, before.leader));
        }

        if replaced > 0 {
            draft.event(Event::LeadersLeaveCorruptReplicas { partitions: replaced });
        }
        // If the record limit was reached, the next tick reviews the remaining partitions.
        if affected.is_empty() {
            self.marks.changed.clear();
            self.marks.reviewed_at = Some(self.overlay.offset());
        }
    }

    /// Removes a broker's damaged replicas from the ISR and ELR, so that they can fetch their whole logs again. Each
    /// replica comes with the epoch of the leader that has verified its own log as the source. Returns each partition's
    /// resulting partition epoch.
    ///
    /// # Errors
    /// STALE_BROKER_EPOCH fails the whole request. A partition can fail with UNKNOWN_TOPIC_ID,
    /// UNKNOWN_TOPIC_OR_PARTITION, NOT_LEADER_OR_FOLLOWER if the broker is not a follower, FENCED_LEADER_EPOCH, or
    /// NOT_ENOUGH_REPLICAS if it cannot spare the replica now.
    pub fn leave_for_repair(
        &mut self,
        context: &mut Context<'_>,
        broker: BrokerId,
        epoch: BrokerEpoch,
        replicas: &[(TopicIdPartition, LeaderEpoch)],
    ) -> Decision<Result<Vec<Result<PartitionEpoch, ErrorCode>>, ApiError>> {
        if let Err(error) = self.check_broker_epoch(broker, epoch) {
            return self.answer(Err(error));
        }
        let mut draft = self.draft(context);
        let results = replicas.iter().map(|(at, epoch)| draft.leave_for_repair(*at, broker, *epoch, &self.settings));
        let results = results.collect();
        self.decide(draft, Ok(results))
    }
}

impl Draft {
    fn should_replace_damaged_leader(&self, at: TopicIdPartition, partition: &PartitionRegistration) -> bool {
        let is_marked = |id| self.marks.is_damaged(at, partition, id);
        is_marked(partition.leader)
            && partition.isr.iter().any(|id| !is_marked(*id) && can_lead(&self.image, partition, *id))
    }

    fn leave_for_repair(
        &mut self,
        at: TopicIdPartition,
        broker: BrokerId,
        leader_epoch: LeaderEpoch,
        settings: &Settings,
    ) -> Result<PartitionEpoch, ErrorCode> {
        let topic = self.image.topic(at.topic_id).ok_or(ErrorCode::UnknownTopicId)?;
        let partition = topic.partition(at.partition).ok_or(ErrorCode::UnknownTopicOrPartition)?;
        if !partition.replicas.contains(&broker) || partition.leader == broker {
            return Err(ErrorCode::NotLeaderOrFollower);
        }

        // A new leader has not verified its log, so it is not known to be a good source.
        if partition.leader_epoch != leader_epoch || !partition.has_leader() {
            return Err(ErrorCode::FencedLeaderEpoch);
        }

        // The follower is about to give up its log. Refuse if the leader may be damaged too. Also refuse an ISR member
        // if the ISR would fall below `min.insync.replicas`, or if another replica may already be out of the ISR for a
        // repair.
        let settings = TopicSettings::of(topic, &self.image, settings);
        let is_in_doubt = |id: &BrokerId| self.marks.may_be_damaged(&self.image, at, partition, *id);
        let others = || partition.replicas.iter().filter(|id| **id != broker);
        let stops_producers =
            others().filter(|id| partition.isr.contains(id)).count() < settings.min_in_sync_of(partition, &self.image);
        let has_other_left = others().any(|id| !partition.isr.contains(id) && is_in_doubt(id));
        let is_needed = partition.isr.contains(&broker) && (stops_producers || has_other_left);
        if is_in_doubt(&partition.leader) || is_needed && !active(Bug::RepairLeavesSmallIsr) {
            return Err(ErrorCode::NotEnoughReplicas);
        }

        self.intact.remove(&(at, broker));
        self.change_partition(at, settings, |change| change.lost_records(broker));
        let after = self.image.partition(at.topic_id, at.partition);
        after.map(|partition| partition.partition_epoch).ok_or(ErrorCode::UnknownTopicOrPartition)
    }
}
