//! When a decision may be proposed: a planned change of leaders waits until the former leaders have handed over.
//!
//! A leader acknowledges a produce with `acks=1` before its followers have the records, so a successor may lack them. The shell
//! therefore asks [`proposal_timing`] about every entry. It looks only at what the entry changes, so no operation can forget the
//! handover. Entries are proposed in the order of their decisions, and a failover ends all waits before it.

use std::collections::BTreeMap;
use std::time::Duration;

use odradek_common::seeded_bugs::{Bug, active};
use odradek_common::{BrokerEpoch, BrokerId, LeaderEpoch, PartitionIndex, TopicIdPartition, Uuid};
use odradek_metadata::Image;
use odradek_metadata::proto::{Record, record::Kind};

use crate::decider::Event;
use crate::liveness::FenceReason;

/// The longest wait of an entry for its former leaders. It suffices for round trips between continents.
pub const HANDOVER_TIMEOUT: Duration = Duration::from_secs(1);

/// The time after which a leader appends again if no change has arrived. It covers the wait for other leaders and the commit.
pub const HANDOVER_PAUSE_MAX: Duration = Duration::from_secs(2);

/// When an entry is proposed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ProposalTiming {
    /// After the entries before it.
    InTurn,
    /// After the entries before it, and when these leaders have handed over or [`HANDOVER_TIMEOUT`] has passed.
    AfterHandovers(Vec<Handover>),
    /// Now, together with all entries before it, because clients wait for a broker or a log that has failed.
    AtOnce,
}

/// The partitions that one running broker gives up.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Handover {
    pub broker: BrokerId,
    pub broker_epoch: BrokerEpoch,
    pub partitions: BTreeMap<TopicIdPartition, Succession>,
}

/// The change of one partition's leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Succession {
    /// The last epoch of the former leader.
    pub leader_epoch: LeaderEpoch,
    pub successor: BrokerId,
}

/// Decides on the entry with these records and events, which changes the metadata from `before` to `after`.
pub fn proposal_timing(before: &Image, after: &Image, records: &[Record], events: &[Event]) -> ProposalTiming {
    if events.iter().any(|event| is_failure(event, before)) {
        return ProposalTiming::AtOnce;
    }
    let mut handovers = BTreeMap::new();
    for id in records.iter().filter_map(elected_partition) {
        let Some(old) = before.partition(id.topic_id, id.partition) else { continue };
        let Some(new) = after.partition(id.topic_id, id.partition) else { continue };
        let Some(leader) = before.broker(old.leader).filter(|leader| leader.id != new.leader) else { continue };
        let directory = new.directory(leader.id).zip(after.broker(leader.id));
        if directory.is_some_and(|(directory, broker)| !broker.has_online_directory(directory)) {
            return ProposalTiming::AtOnce;
        }
        // Without a successor, no replica could take the records.
        if !new.has_leader() {
            continue;
        }
        let empty = || Handover { broker: leader.id, broker_epoch: leader.epoch, partitions: BTreeMap::new() };
        let succession = Succession { leader_epoch: old.leader_epoch, successor: new.leader };
        handovers.entry(leader.id).or_insert_with(empty).partitions.insert(id, succession);
    }
    if handovers.is_empty() || active(Bug::HandoverSkipped) {
        return ProposalTiming::InTurn;
    }
    ProposalTiming::AfterHandovers(handovers.into_values().collect())
}

fn is_failure(event: &Event, before: &Image) -> bool {
    match event {
        Event::BrokerFenced { reason, .. } => {
            !matches!(reason, FenceReason::Asked | FenceReason::Operator | FenceReason::ShutDown)
        }
        // Its process was restarted before the controller noticed the crash.
        Event::BrokerRegistered { broker, .. } => before.broker(*broker).is_some_and(|former| !former.fenced),
        Event::RecordsLost { .. } => true,
        _ => false,
    }
}

/// The partition for which a record names a leader.
fn elected_partition(record: &Record) -> Option<TopicIdPartition> {
    match &record.kind {
        Some(Kind::PartitionChange(change)) if change.leader.is_some() => {
            let topic_id = Uuid(change.topic_id.as_slice().try_into().ok()?);
            Some(TopicIdPartition { topic_id, partition: PartitionIndex(change.partition) })
        }
        _ => None,
    }
}
