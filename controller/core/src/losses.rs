//! Replicas whose logs have lost records, and partitions without a replica that is known to be complete.
//!
//! A broker reports a missing or shortened log before it opens or replaces that log. The replica leaves ISR and ELR, and another one
//! leads. If neither ISR, ELR nor a last known leader remains, each replica reports the end of its log. Once all have reported, the
//! replica with the longest log leads (the balanced unclean recovery of KIP-966). Until then an administrator can elect a replica
//! uncleanly, which is the one with the longest log among those that have reported.
//!
//! A tiered partition needs no other rule. Every leader knows the heads before its election, so a log that continues the head has a
//! greater end than any that does not. Among the others the choice is free: such a leader restarts at the head's end by itself.
//!
//! Reports are soft state: brokers repeat them while the partition has no leader.

use std::collections::BTreeMap;

use odradek_common::api_error::ApiError;
use odradek_common::{BrokerEpoch, BrokerId, ErrorCode, LeaderEpoch, Offset, PartitionEpoch, TopicIdPartition};
use odradek_metadata::{Image, PartitionRegistration};

use crate::decider::{Context, Decider, Decision, Draft, Event};
use crate::effective::TopicSettings;
use crate::settings::Settings;

/// A report on a broker's logs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReportLogs {
    pub broker_id: BrokerId,
    pub broker_epoch: BrokerEpoch,
    pub logs: Vec<LogReport>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogReport {
    pub partition: TopicIdPartition,
    /// The log has lost records.
    pub has_lost: bool,
    pub end: LogEnd,
}

/// The end of a log. The greater one has more records, because the leader of a later epoch had all records of the earlier ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct LogEnd {
    /// The leader epoch of the last record; [`LeaderEpoch::NONE`] in an empty log.
    pub last_epoch: LeaderEpoch,
    /// [`Offset::NONE`] when the log cannot be opened.
    pub log_end: Offset,
}

/// The reported log ends of partitions without a replica that is known to be complete. Bounded by the number of replicas.
#[derive(Clone, Debug, Default)]
pub(crate) struct LogEnds(BTreeMap<TopicIdPartition, BTreeMap<BrokerId, (BrokerEpoch, LogEnd)>>);

impl LogEnds {
    /// The replica with the longest log, the first of several. `None` until every replica has reported since its last start.
    fn furthest(&self, at: TopicIdPartition, partition: &PartitionRegistration, image: &Image) -> Option<BrokerId> {
        let reports = self.0.get(&at)?;
        let mut best: Option<(LogEnd, BrokerId)> = None;
        for id in &partition.replicas {
            let (epoch, end) = reports.get(id)?;
            if image.broker(*id).is_none_or(|broker| broker.epoch != *epoch) {
                return None;
            }
            if best.is_none_or(|(furthest, _)| *end > furthest) {
                best = Some((*end, *id));
            }
        }
        best.map(|(_, id)| id)
    }

    /// The same among the serving replicas that have reported, for an administrator who cannot wait for the others.
    pub(crate) fn furthest_serving(&self, at: TopicIdPartition, image: &Image) -> Option<BrokerId> {
        let partition = image.partition(at.topic_id, at.partition).filter(|partition| is_orphaned(partition))?;
        let reports = self.0.get(&at)?;
        let ends = partition.replicas.iter().rev().filter_map(|id| {
            let (epoch, end) = reports.get(id)?;
            image.broker(*id).is_some_and(|broker| broker.epoch == *epoch && broker.is_active()).then_some((*end, *id))
        });
        ends.max_by_key(|(end, _)| *end).map(|(_, id)| id)
    }
}

impl Decider {
    /// Takes in a report on a broker's logs. The response has each partition's epoch after it. A broker that has applied the metadata
    /// up to that epoch knows the effect of its report. A loss in a deleted topic is noted for its restoration, and answered with
    /// UNKNOWN_TOPIC_ID.
    ///
    /// # Errors
    /// STALE_BROKER_EPOCH for the whole request. By log, in the order of the request: UNKNOWN_TOPIC_ID,
    /// UNKNOWN_TOPIC_OR_PARTITION, NOT_LEADER_OR_FOLLOWER for a partition that the broker does not have.
    pub fn report_logs(
        &mut self,
        context: &mut Context<'_>,
        request: &ReportLogs,
    ) -> Decision<Result<Vec<Result<PartitionEpoch, ErrorCode>>, ApiError>> {
        if let Err(error) = self.check_broker_epoch(request.broker_id, request.broker_epoch) {
            return self.answer(Err(error));
        }
        let mut draft = self.draft(context);
        let lost = request.logs.iter().filter(|report| report.has_lost).map(|report| report.partition);
        draft.note_lost_kept_replicas(request.broker_id, lost);
        let apply = |report: &LogReport| apply_report(&mut draft, &mut self.log_ends, request, report, &self.settings);
        let results = request.logs.iter().map(apply).collect();
        self.decide(draft, Ok(results))
    }
}

fn apply_report(
    draft: &mut Draft,
    ends: &mut LogEnds,
    request: &ReportLogs,
    report: &LogReport,
    settings: &Settings,
) -> Result<PartitionEpoch, ErrorCode> {
    let at = report.partition;
    let broker = request.broker_id;
    let topic = draft.image.topic(at.topic_id).ok_or(ErrorCode::UnknownTopicId)?.clone();
    let partition = topic.partition(at.partition).ok_or(ErrorCode::UnknownTopicOrPartition)?;
    if !partition.replicas.contains(&broker) {
        return Err(ErrorCode::NotLeaderOrFollower);
    }
    let topic_settings = TopicSettings::of(&topic, &draft.image, settings);
    if report.has_lost {
        draft.event(Event::RecordsLost { topic: topic.name.to_string(), partition: at.partition, broker });
        draft.change_partition(at, topic_settings, |change| change.election(topic_settings.election()).lost(broker));
    }
    if is_orphaned(registration(draft, at)?) {
        if report.end.log_end != Offset::NONE {
            ends.0.entry(at).or_default().insert(broker, (request.broker_epoch, report.end));
        }
        if let Some(furthest) = ends.furthest(at, registration(draft, at)?, &draft.image) {
            draft.change_partition(at, topic_settings, |change| change.nominate(furthest));
        }
    }
    let partition = registration(draft, at)?;
    if !is_orphaned(partition) {
        ends.0.remove(&at);
    }
    Ok(partition.partition_epoch)
}

fn registration(draft: &Draft, at: TopicIdPartition) -> Result<&PartitionRegistration, ErrorCode> {
    let found = draft.image.partition(at.topic_id, at.partition);
    found.map(AsRef::as_ref).ok_or(ErrorCode::UnknownTopicOrPartition)
}

/// Whether the partition has neither a leader nor a replica that is known to be complete.
fn is_orphaned(partition: &PartitionRegistration) -> bool {
    !partition.has_leader()
        && partition.isr.is_empty()
        && partition.elr.is_empty()
        && partition.last_known_elr.is_empty()
}
