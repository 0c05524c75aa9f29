//! Logs the events of one decision of the active controller. A broker failure changes thousands of partitions, so
//! partitions with the same outcome share a line.

use std::collections::BTreeMap;

use odradek_common::BrokerId;
use odradek_controller_core::{Event, FenceReason};
use odradek_node::problems::ProblemKind;
use odradek_node::{World, report_problem};

use super::partition_list::PartitionList;

/// What happened to a partition, as the key by which partitions are grouped into log lines.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum PartitionOutcome {
    RecordsLost(BrokerId),
    NoLeader,
    LastKnownLeader(BrokerId),
    UncleanLeader(BrokerId),
    Loss,
}

/// Logs the events of one decision.
pub fn log_decision(world: &World, events: &[Event]) {
    let mut lists: BTreeMap<PartitionOutcome, PartitionList<'_>> = BTreeMap::new();
    for event in events {
        let mut add = |outcome, topic, partition| lists.entry(outcome).or_default().insert(topic, partition);
        match event {
            Event::RecordsLost { topic, partition, broker } => {
                add(PartitionOutcome::RecordsLost(*broker), topic, *partition)
            }
            Event::PartitionOffline { topic, partition } => add(PartitionOutcome::NoLeader, topic, *partition),
            Event::LastKnownLeaderElected { topic, partition, leader } => {
                add(PartitionOutcome::LastKnownLeader(*leader), topic, *partition)
            }
            Event::UncleanElection { topic, partition, leader } => {
                add(PartitionOutcome::UncleanLeader(*leader), topic, *partition)
            }
            Event::LossRecorded { topic, partition } => add(PartitionOutcome::Loss, topic, *partition),
            Event::TwinRefused { broker, .. } => report_problem!(
                world,
                ERROR,
                ProblemKind::BrokerTwin,
                recurring = broker,
                remedy = "stop the process on the copy, and give it new log directories and another node.id; keep the old ones while `odradek loss list` shows data loss",
                "{event}"
            ),
            Event::NewerDirectoriesRefused { broker, .. } => report_problem!(
                world,
                ERROR,
                ProblemKind::BrokerTwin,
                recurring = broker,
                remedy = "keep the log directories of both; if the refused process is the original, stop the registered one, run `odradek broker unregister`, and start the original",
                "{event}"
            ),
            Event::BrokerRegistered { .. } => tracing::info!(event = "broker.registered", "{event}"),
            Event::BrokerUnfenced { .. } | Event::FencingLifted { .. } => {
                tracing::info!(event = "broker.unfenced", "{event}")
            }
            Event::BrokerFenced {
                reason: FenceReason::Asked | FenceReason::Operator | FenceReason::ShutDown, ..
            } => tracing::info!(event = "broker.fenced", "{event}"),
            Event::BrokerFenced { .. } => tracing::warn!(event = "broker.fenced", "{event}"),
            Event::ControlledShutdown { .. } => tracing::info!(event = "broker.stopping", "{event}"),
            Event::BrokerDecommissioned { .. } => tracing::info!(event = "broker.decommissioned", "{event}"),
            Event::MovesBegun { goal, partitions } => {
                tracing::info!(event = "balance.moves_begun", goal = goal.name(), partitions, "{event}")
            }
            Event::MovesWithdrawn { partitions } => {
                tracing::info!(event = "balance.moves_withdrawn", partitions, "{event}")
            }
            Event::LastLeaderAwaited { partitions, .. } => tracing::warn!(
                event = "election.last_leader_awaited",
                partitions,
                remedy = "start that broker, or give up those records with `odradek elect unclean`",
                "{event}"
            ),
            Event::LeadersLeaveFullDirectories { partitions } => {
                tracing::warn!(event = "election.full_disk", partitions, "{event}")
            }
            Event::BrokerLeavesIsrs { partitions, .. } => tracing::warn!(
                event = "isr.left_unreachable",
                partitions,
                remedy = "check that broker's firewall",
                "{event}"
            ),
            Event::LeadersLeaveCorruptReplicas { partitions } => {
                tracing::warn!(event = "election.corrupt_replica", partitions, "{event}")
            }
            Event::ControllerStalled { .. } => tracing::warn!(event = "controller.paused", "{event}"),
        }
    }

    lists.iter().for_each(|(outcome, list)| log_partitions(outcome, list));
}

fn log_partitions(outcome: &PartitionOutcome, list: &PartitionList<'_>) {
    let partitions = list.partitions();
    let topics = list.topics();
    match outcome {
        // Only informational, as it occurs in every clean shutdown of a cluster. `partitions.offline` is logged if it
        // lasts.
        PartitionOutcome::NoLeader => tracing::info!(
            event = "election.no_leader",
            partitions,
            topics,
            "no in-sync replica is left to lead {list}"
        ),
        PartitionOutcome::LastKnownLeader(leader) => tracing::info!(
            event = "election.last_known_leader",
            partitions,
            topics,
            "the last known leader {leader} leads again: {list}"
        ),
        PartitionOutcome::UncleanLeader(leader) => tracing::error!(
            event = "election.unclean",
            partitions,
            topics,
            remedy = "a former leader keeps a copy of the records that it truncates; `odradek loss list` shows them",
            "unclean election: broker {leader} leads though it was not in sync; acknowledged records may be lost in \
             {list}"
        ),
        PartitionOutcome::Loss => tracing::error!(
            event = "loss.recorded",
            partitions,
            topics,
            remedy = "`odradek loss list` shows the offsets, and where the records may still be",
            "records are lost, or may be, in {list}"
        ),
        PartitionOutcome::RecordsLost(broker) => tracing::error!(
            event = "replica.records_lost",
            partitions,
            topics,
            remedy = "check its disk; it copies the records again, and leads only if no replica has more",
            "broker {broker} has lost records of {list}"
        ),
    }
}
