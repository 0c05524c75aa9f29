//! Logs the conditions of partitions that are offline, under `min.insync.replicas`, or under-replicated.

use std::collections::{BTreeMap, BTreeSet};

use odradek_common::BrokerId;
use odradek_controller_core::Settings;
use odradek_controller_core::effective::TopicSettings;
use odradek_metadata::{Image, PartitionRegistration, Topic};
use odradek_node::log;

use super::partition_list::PartitionList;
use super::{grace_ms, joined};

/// The partitions of one image that have a problem.
#[derive(Default)]
pub(super) struct PartitionHealth<'a> {
    offline: AffectedPartitions<'a>,
    under_min_isr: AffectedPartitions<'a>,
    under_replicated: AffectedPartitions<'a>,
    /// Partitions of internal topics that are offline or under `min.insync.replicas`, so that their coordinators cannot
    /// write.
    coordinators: AffectedPartitions<'a>,
    /// The number of each broker's replicas that are not in sync.
    pub missing_replicas: BTreeMap<BrokerId, usize>,
}

#[derive(Default)]
struct AffectedPartitions<'a> {
    list: PartitionList<'a>,
    /// The brokers whose replicas of these partitions are not in sync.
    brokers: BTreeSet<BrokerId>,
}

/// Logs an ongoing condition if any partition is affected, and otherwise ends it. This is a macro because `tracing`
/// needs a constant level.
macro_rules! condition {
    ($level:ident, event = $event:literal, $affected:expr, $planned:expr, $message:literal, $remedy:literal, $end:literal) => {
        let AffectedPartitions { list, brokers } = &$affected;
        if list.topics() == 0 {
            log::ended($event, "", $end);
        } else {
            tracing::$level!(
                event = $event, ongoing = "", grace_ms = grace_ms(brokers.is_subset($planned)),
                partitions = list.partitions(), topics = list.topics(), missing_brokers = joined(brokers), %list,
                remedy = $remedy, $message
            );
        }
    };
}

impl<'a> PartitionHealth<'a> {
    pub fn of(image: &'a Image, settings: &Settings) -> Self {
        let mut health = Self::default();
        for topic in image.topics() {
            if topic.partitions().any(|(_, partition)| is_troubled(partition)) {
                health.add(topic, TopicSettings::of(topic, image, settings), image);
            }
        }
        health
    }

    fn add(&mut self, topic: &'a Topic, settings: TopicSettings, image: &Image) {
        for (index, partition) in topic.partitions().filter(|(_, partition)| is_troubled(partition)) {
            let is_led = partition.has_leader();
            let is_short = partition.isr.len() < settings.min_in_sync_of(partition, image);
            let problems = [
                (&mut self.offline, !is_led),
                (&mut self.under_min_isr, is_short || !is_led),
                (&mut self.under_replicated, true),
                (&mut self.coordinators, topic.is_internal() && (is_short || !is_led)),
            ];
            for (affected, _) in problems.into_iter().filter(|(_, applies)| *applies) {
                affected.list.insert(&topic.name, index);
                affected.brokers.extend(missing(partition));
            }
            missing(partition).for_each(|broker| *self.missing_replicas.entry(broker).or_default() += 1);
        }
    }

    /// Logs or ends each condition. A longer grace period applies if all missing brokers are in `planned`, that is,
    /// down on purpose.
    pub fn log(&self, planned: &BTreeSet<BrokerId>) {
        condition! {
            error, event = "partitions.offline", self.offline, planned,
            "partitions are offline: they have no leader, and cannot be read or written",
            "bring the missing brokers back; `odradek elect unclean` loses records and is the last resort",
            "every partition has a leader again"
        }
        condition! {
            error, event = "partitions.under_min_isr", self.under_min_isr, planned,
            "partitions have fewer in-sync replicas than min.insync.replicas: writes with acks=all are refused",
            "bring the missing brokers back",
            "every partition has min.insync.replicas in sync again"
        }
        condition! {
            warn, event = "partitions.under_replicated", self.under_replicated, planned,
            "partitions are under-replicated",
            "read the logs of the missing brokers, and stop no other broker until the replicas have caught up",
            "all replicas are in sync again"
        }
        condition! {
            error, event = "coordinator.unavailable", self.coordinators, planned,
            "coordinators cannot write: their groups and transactions cannot commit",
            "bring the missing brokers back",
            "all coordinators can write again"
        }
    }
}

fn is_troubled(partition: &PartitionRegistration) -> bool {
    !partition.has_leader() || partition.is_under_replicated()
}

/// Returns the replicas that should be in sync but are not, which is all of them if there is no leader. Replicas that a
/// reassignment is adding do not count otherwise.
fn missing(partition: &PartitionRegistration) -> impl Iterator<Item = BrokerId> {
    let is_missing =
        |id: &BrokerId| !partition.has_leader() || !(partition.isr.contains(id) || partition.adding.contains(id));
    partition.replicas.iter().copied().filter(is_missing)
}
