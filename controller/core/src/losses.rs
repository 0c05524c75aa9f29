//! Replicas whose logs have lost records, and partitions without a replica that is known to be complete.
//!
//! A broker reports a missing or shortened log before it opens or replaces that log. The replica leaves ISR and ELR, and another one
//! leads. If neither ISR nor ELR remains, each replica reports the end of its log, and the one with the longest log leads (the
//! balanced unclean recovery of KIP-966). Until all have reported, an administrator can elect a replica uncleanly, which is the one
//! with the longest log among those that have.
//!
//! The name of the last known leader proves nothing after an unclean stop, because its directories may be a copy. It only spares the
//! wait for a broker that has been down since before the time that those directories show.
//!
//! The longest log may still lack committed records. It has them if any replica was complete and has kept its files and its page
//! cache: such a replica is *intact*. When the last complete replica turns out not to be, the ledger gets an entry.
//!
//! A reboot costs a topic with `flush.messages=1` nothing, but the volume may have been rolled back while the machine was down. Such a
//! replica is therefore not intact. If its directories show no sign of that, it is a witness of the entry (see `ledger`). The entry
//! starts with the last reported high watermark as its end, and cannot be resolved if the new leader's log ends before that.
//!
//! A partition with an intact replica need not wait for a broker that stays away: the longest of the reported logs is complete, and leads.
//! Two logs must have been reported, so that one volume that was rolled back in place does not decide alone. The others get a few seconds,
//! because they may have more records with `acks=1`.
//!
//! A tiered partition needs no other rule. Every leader knows the heads before its election, so a log that continues the head has a
//! greater end than any that does not. Among the others the choice is free: such a leader restarts at the head's end by itself.
//!
//! Reports are soft state: brokers repeat them while the partition has no leader. So are the intact replicas. A new active controller
//! knows none, and may enter a loss that is none.

use std::collections::BTreeMap;
use std::time::Duration;

use odradek_common::api_error::ApiError;
use odradek_common::seeded_bugs::{Bug, active};
use odradek_common::time::Instant;
use odradek_common::{BrokerEpoch, BrokerId, ErrorCode, LeaderEpoch, Offset, PartitionEpoch, TopicIdPartition};
use odradek_metadata::losses::{Loss, LossCause};
use odradek_metadata::{Image, PartitionRegistration};

use crate::decider::{Context, Decider, Decision, Draft, Event};
use crate::effective::TopicSettings;
use crate::elections::can_lead;
use crate::ledger;
use crate::settings::Settings;

/// The time for which an intact replica waits for the reports of replicas that may have further records with `acks=1`.
const LAST_LEADER_TIMEOUT: Duration = Duration::from_secs(5);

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

/// Replicas outside ISR and ELR that have every committed record. See the module.
pub(crate) type IntactReplicas = imbl::OrdSet<(TopicIdPartition, BrokerId)>;

/// The last reported high watermarks of the partitions with `flush.messages=1`.
pub(crate) type HighWatermarks = imbl::OrdMap<TopicIdPartition, Offset>;

/// The reported log ends of partitions without a leader. Bounded by the number of replicas.
#[derive(Clone, Debug, Default)]
pub(crate) struct LogEnds(BTreeMap<TopicIdPartition, BTreeMap<BrokerId, ReportedEnd>>);

/// It counts until the broker registers again, or the partition has had a leader.
#[derive(Clone, Copy, Debug)]
struct ReportedEnd {
    broker_epoch: BrokerEpoch,
    leader_epoch: LeaderEpoch,
    end: LogEnd,
    /// The first of its repetitions.
    since: Instant,
}

impl LogEnds {
    fn of(&self, at: TopicIdPartition, id: BrokerId, image: &Image) -> Option<LogEnd> {
        self.report(at, id, image).map(|report| report.end)
    }

    fn report(&self, at: TopicIdPartition, id: BrokerId, image: &Image) -> Option<&ReportedEnd> {
        let report = self.0.get(&at)?.get(&id)?;
        let is_current = image.broker(id)?.epoch == report.broker_epoch
            && image.partition(at.topic_id, at.partition)?.leader_epoch == report.leader_epoch;
        is_current.then_some(report)
    }

    /// The replica with the longest log among those that have reported. Of several, the first one that can lead.
    fn longest(
        &self,
        at: TopicIdPartition,
        image: &Image,
        counts: impl Fn(BrokerId) -> bool,
    ) -> Option<(BrokerId, LogEnd)> {
        let partition = image.partition(at.topic_id, at.partition)?;
        let replicas = partition.replicas.iter().rev().copied().filter(|id| counts(*id));
        let ends = replicas.filter_map(|id| Some((id, self.of(at, id, image)?)));
        ends.max_by_key(|(id, end)| (*end, can_lead(image, partition, *id)))
    }

    /// The replica of a contested partition that no other one can exceed. `None` while a report is missing.
    fn furthest(&self, at: TopicIdPartition, image: &Image) -> Option<(BrokerId, LogEnd)> {
        let partition = image.partition(at.topic_id, at.partition).filter(|partition| partition.is_contested())?;
        let is_awaited = |id: &BrokerId| match partition.last_known_elr.as_slice() {
            [last] => id == last || !is_older(image, *id, *last),
            _ => true,
        };
        let has_all = partition.replicas.iter().filter(|id| is_awaited(id)).all(|id| self.of(at, *id, image).is_some());
        // Below the level of the ledger, the last known leader leads by its name.
        let is_open = image.records_losses() || partition.last_known_elr.is_empty();
        if has_all && is_open { self.longest(at, image, |_| true) } else { None }
    }

    /// The same among the replicas that can lead, for an administrator who cannot wait for the others.
    pub(crate) fn furthest_serving(&self, at: TopicIdPartition, image: &Image) -> Option<(BrokerId, LogEnd)> {
        let partition = image.partition(at.topic_id, at.partition)?;
        self.longest(at, image, |id| can_lead(image, partition, id))
    }

    /// The replica that leads because an intact one vouches for its log. See the module.
    fn vouched_for(&self, at: TopicIdPartition, draft: &Draft, now: Instant) -> Option<BrokerId> {
        let image = &draft.image;
        let partition = image.partition(at.topic_id, at.partition).filter(|partition| !partition.has_leader())?;
        let serving = partition.replicas.iter().copied().filter(|id| can_lead(image, partition, *id));
        let has_waited = |report: &ReportedEnd| now.saturating_since(report.since) >= LAST_LEADER_TIMEOUT;
        let witnesses = Vec::from_iter(serving.filter(|id| self.report(at, *id, image).is_some_and(has_waited)));
        let is_proven = witnesses.len() > 1 && witnesses.iter().any(|id| draft.intact.contains(&(at, *id)));
        if is_proven && partition.isr.is_empty() { self.furthest_serving(at, image).map(|(id, _)| id) } else { None }
    }

    pub(crate) fn forget_outdated(&mut self, image: &Image) {
        self.0.retain(|at, _| image.partition(at.topic_id, at.partition).is_some_and(|found| !found.has_leader()));
    }
}

/// Whether a partition's last known leader may lead before the other replicas have reported their logs.
pub(crate) fn may_lead_unasked(image: &Image, partition: &PartitionRegistration, last: BrokerId) -> bool {
    let is_exceeded = |id: &BrokerId| *id != last && !is_older(image, *id, last);
    !image.records_losses() || !partition.replicas.iter().any(is_exceeded) || active(Bug::NameProvesLog)
}

/// Whether a broker is gone for good, or has been down since before the time that the directories of `last` show.
fn is_older(image: &Image, id: BrokerId, last: BrokerId) -> bool {
    let Some(broker) = image.broker(id) else { return true };
    let stored_offset = image.broker(last).and_then(|last| last.past.stored_offset).unwrap_or(i64::MAX);
    // A broker that an operator has fenced goes on copying.
    broker.fenced && !broker.fenced_by_operator && broker.epoch.0.max(broker.past.fenced_offset) <= stored_offset
}

impl Draft {
    /// A complete replica leaves ISR and ELR with all its records. It has every committed one while the ISR is too small.
    pub(crate) fn note_intact(
        &mut self,
        at: TopicIdPartition,
        before: &PartitionRegistration,
        broker: BrokerId,
        settings: TopicSettings,
    ) {
        let others = before.isr.iter().filter(|id| **id != broker).count();
        if (before.isr.contains(&broker) || before.elr.contains(&broker)) && others < settings.min_in_sync_of(before) {
            self.intact.insert((at, broker));
        }
    }

    pub(crate) fn forget_intact(&mut self, at: TopicIdPartition) {
        while let Some(replica) = self.first_intact(at) {
            self.intact.remove(&(at, replica));
        }
    }

    fn first_intact(&self, at: TopicIdPartition) -> Option<BrokerId> {
        self.intact.get_next(&(at, BrokerId(i32::MIN))).filter(|(of, _)| *of == at).map(|(_, id)| *id)
    }

    /// A replica may lack records that it had. Enters a loss if no other replica must have them.
    pub(crate) fn note_doubtful(&mut self, at: TopicIdPartition, before: &PartitionRegistration, broker: BrokerId) {
        self.intact.remove(&(at, broker));
        let has_complete = before.isr.iter().chain(&before.elr).any(|id| *id != broker);
        if has_complete || self.first_intact(at).is_some() {
            return;
        }
        let mut loss = ledger::of_election(LossCause::LostReplicas, at, before);
        if self.has_synced_log(at, broker) {
            if before.isr.contains(&broker) || before.elr.contains(&broker) {
                loss.witnesses.push(broker);
                loss.to = self.high_watermarks.get(&at).copied();
            } else if self.unlocated_loss(at).is_some() {
                // The doubt is about another replica, and this one adds nothing to it.
                return;
            }
        }
        self.note_loss(loss);
    }

    pub(crate) fn note_unclean_election(
        &mut self,
        at: TopicIdPartition,
        before: &PartitionRegistration,
        leader: BrokerId,
    ) {
        if self.intact.contains(&(at, leader)) {
            return;
        }
        let holders = before.replicas.iter().copied().filter(|id| {
            let is_named = [&before.isr, &before.elr, &before.last_known_elr].iter().any(|ids| ids.contains(id));
            *id != leader && (is_named || self.intact.contains(&(at, *id)))
        });
        let is_complete =
            |id: &BrokerId| before.isr.contains(id) || before.elr.contains(id) || self.intact.contains(&(at, *id));
        let loss = Loss {
            witnesses: holders.clone().filter(is_complete).collect(),
            copies: ledger::logs_of(holders),
            is_acknowledged: self.confirms_loss,
            ..ledger::of_election(LossCause::UncleanElection, at, before)
        };
        self.forget_intact(at);
        self.note_loss(loss);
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
        let now = context.now.instant;
        let apply =
            |report: &LogReport| apply_report(&mut draft, &mut self.log_ends, request, report, now, &self.settings);
        let results = request.logs.iter().map(apply).collect();
        self.decide(draft, Ok(results))
    }
}

fn apply_report(
    draft: &mut Draft,
    ends: &mut LogEnds,
    request: &ReportLogs,
    report: &LogReport,
    now: Instant,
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
        if report.end.log_end == Offset::NONE {
            // The files may be whole. The broker reports the log again if they are not.
            draft.note_intact(at, partition, broker, topic_settings);
        } else {
            draft.note_doubtful(at, partition, broker);
        }
        draft.change_partition(at, topic_settings, |change| change.election(topic_settings.election()).lost(broker));
        draft.dismiss_witness(broker, Some(at));
    }
    let partition = registration(draft, at)?;
    if !partition.has_leader() && report.end.log_end != Offset::NONE {
        let since = ends.report(at, broker, &draft.image).map_or(now, |known| known.since);
        let leader_epoch = partition.leader_epoch;
        let end = ReportedEnd { broker_epoch: request.broker_epoch, leader_epoch, end: report.end, since };
        ends.0.entry(at).or_default().insert(broker, end);
    }
    // A broker that cannot lead yet reports again when it can.
    if let Some((furthest, end)) = ends.furthest(at, &draft.image)
        && (can_lead(&draft.image, partition, furthest) || !draft.image.records_losses())
    {
        draft.change_partition(at, topic_settings, |change| change.nominate(furthest));
        draft.locate_loss(at, end);
    } else if topic_settings.elr_enabled
        && let Some(complete) = ends.vouched_for(at, draft, now)
    {
        draft.change_partition(at, topic_settings, |change| change.eligible(complete));
    }
    Ok(registration(draft, at)?.partition_epoch)
}

fn registration(draft: &Draft, at: TopicIdPartition) -> Result<&PartitionRegistration, ErrorCode> {
    let found = draft.image.partition(at.topic_id, at.partition);
    found.map(AsRef::as_ref).ok_or(ErrorCode::UnknownTopicOrPartition)
}
