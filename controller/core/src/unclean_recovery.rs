//! Unclean recovery: handles replicas that have lost records, and elects a leader when no replica is known to be
//! complete.
//!
//! A broker reports a missing or shortened log before it opens or replaces that log. The replica then leaves the ISR
//! and ELR, and another one leads. If both are empty, each replica reports its log end, and the longest log is elected
//! (the balanced unclean recovery of KIP-966). Until all have reported, an administrator can force an unclean election,
//! which picks the longest log reported so far.
//!
//! # Why the last known leader is not trusted
//!
//! After an unclean shutdown, its directories may have been restored from a snapshot. Electing it would make the other
//! replicas truncate committed records:
//!
//! ```text
//! offset     7    8    9    10
//! broker 1   e1   e1              last known leader, restored from a snapshot
//! broker 2   e1   e1   e1   e1    also restarted uncleanly, but has lost nothing
//! ```
//!
//! Knowing the last leader only saves waiting for brokers that were already down at the metadata offset stored in its
//! directories, because those cannot have more records.
//!
//! # When a loss is recorded
//!
//! Even the longest log may lack committed records. It is known to have them all if some replica is *intact*: it had
//! every committed record when it left the ISR or ELR, and has kept them, as after a process crash, or after a
//! [power failure](crate::power_failure) if the topic is durable. When the last complete replica turns out not to be
//! intact, a possible loss is recorded in the [ledger](crate::ledger).
//!
//! A volume that was rolled back can pass for intact. The active controller therefore remembers the high watermarks
//! that the leaders of durable topics report, and records a loss if the elected log ends before the last one.
//!
//! # Intact replicas in the ELR
//!
//! A power failure can recur during the recovery, and takes the controllers' memory with it. A replica that has
//! survived one therefore stays in the ELR, which stores that it is complete. Unlike other members, it is not elected
//! until the logs have been compared, because its volume may have been rolled back.
//!
//! # When a partition stops waiting
//!
//! If ELR is enabled, a partition whose intact replica has reported need not wait for a broker that stays down, because
//! the longest reported log is then complete. At least two logs must have been reported, so that a single volume that
//! was rolled back while mounted cannot decide alone. The missing replicas get a few seconds to report, because they
//! may have additional `acks=1` records.
//!
//! Tiered partitions need no special rule. Every leader knows where the remote log ends before its election, so a local
//! log that continues the remote one has a greater end than any that does not. Among those that do not, the choice does
//! not matter, because such a leader restarts its log at the remote end.
//!
//! Log ends, high watermarks and the intact replicas outside the ELR are kept only in memory. Brokers repeat their
//! reports while the partition has no leader. After process crashes, a newly active controller may therefore record a
//! loss that did not happen.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use odradek_common::api_error::ApiError;
use odradek_common::remote::RemoteHeadKind;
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

/// How long a partition with an intact replica waits for the reports of other replicas, which may have additional
/// `acks=1` records.
const MISSING_REPORTS_TIMEOUT: Duration = Duration::from_secs(5);

/// A broker's report of where some of its logs end, and whether they have lost records.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReportLogs {
    pub broker_id: BrokerId,
    pub broker_epoch: BrokerEpoch,
    pub logs: Vec<LogReport>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogReport {
    pub partition: TopicIdPartition,
    /// True if the log is missing, is shorter than it was, or cannot be opened.
    pub has_lost_records: bool,
    pub end: LogEnd,
}

/// The end of a log, ordered by last leader epoch and then by offset. The greater log is the more complete one, because
/// the leader of a later epoch had all committed records of the earlier ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct LogEnd {
    /// The leader epoch of the last record; [`LeaderEpoch::NONE`] in an empty log.
    pub last_epoch: LeaderEpoch,
    /// [`Offset::NONE`] when the log cannot be opened.
    pub log_end: Offset,
}

/// The *intact* replicas: those that have restarted after a crash and are known to still have every committed record,
/// but must not lead before the logs have been compared.
pub(crate) type IntactReplicas = imbl::OrdSet<(TopicIdPartition, BrokerId)>;

/// The last reported high watermarks of the partitions of durable topics, unless they are 0.
pub(crate) type HighWatermarks = imbl::OrdMap<TopicIdPartition, Offset>;

/// The reported log ends of partitions without a leader. Bounded by the number of replicas.
#[derive(Clone, Debug, Default)]
pub(crate) struct LogEnds(BTreeMap<TopicIdPartition, BTreeMap<BrokerId, ReportedEnd>>);

/// One replica's reported log end. It is valid until the broker registers again or the partition's leader epoch
/// changes.
#[derive(Clone, Copy, Debug)]
struct ReportedEnd {
    broker_epoch: BrokerEpoch,
    leader_epoch: LeaderEpoch,
    end: LogEnd,
    /// When the broker first sent this report, which it repeats periodically.
    since: Instant,
}

impl LogEnds {
    fn end_of(&self, at: TopicIdPartition, id: BrokerId, image: &Image) -> Option<LogEnd> {
        self.current_report(at, id, image).map(|report| report.end)
    }

    fn current_report(&self, at: TopicIdPartition, id: BrokerId, image: &Image) -> Option<&ReportedEnd> {
        let report = self.0.get(&at)?.get(&id)?;
        let is_current = image.broker(id)?.epoch == report.broker_epoch
            && image.partition(at.topic_id, at.partition)?.leader_epoch == report.leader_epoch;
        is_current.then_some(report)
    }

    /// Returns the replica with the longest log among those that have reported and satisfy `counts`. Ties go to the
    /// first replica that can lead.
    fn longest(
        &self,
        at: TopicIdPartition,
        image: &Image,
        counts: impl Fn(BrokerId) -> bool,
    ) -> Option<(BrokerId, LogEnd)> {
        let partition = image.partition(at.topic_id, at.partition)?;
        let replicas = partition.replicas.iter().rev().copied().filter(|id| counts(*id));
        let ends = replicas.filter_map(|id| Some((id, self.end_of(at, id, image)?)));
        ends.max_by_key(|(id, end)| (*end, can_lead(image, partition, *id)))
    }

    /// Returns the replica with the longest log of a partition that waits for the log ends. Returns `None` until every
    /// replica that could have more records has reported.
    fn longest_if_all_reported(&self, at: TopicIdPartition, draft: &Draft) -> Option<(BrokerId, LogEnd)> {
        let image = &draft.image;
        let partition = image.partition(at.topic_id, at.partition).filter(|found| draft.awaits_log_ends(at, found))?;
        let is_awaited = |id: &BrokerId| match partition.last_known_elr.as_slice() {
            [last] => id == last || !cannot_be_ahead_of(image, *id, *last),
            _ => true,
        };
        let has_all =
            partition.replicas.iter().filter(|id| is_awaited(id)).all(|id| self.end_of(at, *id, image).is_some());

        if has_all { self.longest(at, image, |_| true) } else { None }
    }

    /// Returns the replica with the longest reported log among those that can lead now.
    pub(crate) fn longest_electable(&self, at: TopicIdPartition, image: &Image) -> Option<(BrokerId, LogEnd)> {
        let partition = image.partition(at.topic_id, at.partition)?;
        self.longest(at, image, |id| can_lead(image, partition, id))
    }

    /// Returns a replica that can be elected cleanly without waiting for all reports, because its log is at least as
    /// long as that of an intact replica.
    ///
    /// At least two replicas must have reported, so that a single rolled-back volume cannot decide alone. Their reports
    /// must be a few seconds old, to give replicas with more `acks=1` records time to return.
    fn find_provably_complete(&self, at: TopicIdPartition, draft: &Draft, now: Instant) -> Option<(BrokerId, LogEnd)> {
        let image = &draft.image;
        let partition = image.partition(at.topic_id, at.partition).filter(|partition| !partition.has_leader())?;
        let serving = partition.replicas.iter().copied().filter(|id| can_lead(image, partition, *id));
        let has_waited = |report: &ReportedEnd| now.saturating_since(report.since) >= MISSING_REPORTS_TIMEOUT;
        let witnesses =
            Vec::from_iter(serving.filter(|id| self.current_report(at, *id, image).is_some_and(has_waited)));
        let is_proven = witnesses.len() > 1 && witnesses.iter().any(|id| draft.intact.contains(&(at, *id)));
        if is_proven && partition.isr.is_empty() { self.longest_electable(at, image) } else { None }
    }

    pub(crate) fn retain_leaderless(&mut self, image: &Image) {
        self.0.retain(|at, _| image.partition(at.topic_id, at.partition).is_some_and(|found| !found.has_leader()));
    }
}

/// Returns true if a replica that has survived a power failure stays in the ELR, or joins it.
///
/// With a `min.insync.replicas` of 1, the only ELR member would be the last leader, which is remembered anyway.
pub(crate) fn can_stay_in_elr(partition: &PartitionRegistration, settings: TopicSettings, image: &Image) -> bool {
    settings.elr_enabled && settings.min_in_sync_of(partition, image) > 1
}

/// Returns the intact replicas for a newly active controller: the ELR members whose brokers have started after a crash.
///
/// Some of them may have been in sync since that start. The metadata does not tell, so their logs are compared too.
pub(crate) fn restarted_elr_members(image: &Image, settings: &Settings) -> IntactReplicas {
    let has_crashed = |id: &&BrokerId| image.broker(**id).is_some_and(|broker| broker.past.stored_offset > Some(0));
    let mut intact = IntactReplicas::new();
    for (topic, index, partition) in image.partitions() {
        for id in partition.elr.iter().filter(has_crashed) {
            if can_stay_in_elr(partition, TopicSettings::of(topic, image, settings), image) {
                intact.insert((TopicIdPartition { topic_id: topic.id, partition: index }, *id));
            }
        }
    }
    intact
}

/// Returns true if broker `id` cannot have records that `last` lacks: it is unregistered, or was already down at the
/// metadata offset stored in the directories of `last`.
fn cannot_be_ahead_of(image: &Image, id: BrokerId, last: BrokerId) -> bool {
    let Some(broker) = image.broker(id) else { return true };
    let stored_offset = image.broker(last).and_then(|last| last.past.stored_offset).unwrap_or(i64::MAX);
    // A broker that an operator has fenced keeps replicating, so it may be ahead.
    broker.fenced && !broker.fenced_by_operator && broker.epoch.0.max(broker.past.fenced_offset) <= stored_offset
}

impl Draft {
    /// Returns true if the partition has no leader, and no replica may be elected before the logs have been compared.
    pub(crate) fn awaits_log_ends(&self, at: TopicIdPartition, partition: &PartitionRegistration) -> bool {
        !partition.has_leader()
            && partition.isr.is_empty()
            && partition.elr.iter().all(|id| self.intact.contains(&(at, *id)))
    }

    /// Returns true if the partition's last known leader, `last`, may be elected before any log end is reported.
    ///
    /// Its directories may have been restored from a snapshot. That is harmful if another replica can have more
    /// records, and would go unnoticed if a known high watermark were not checked.
    pub(crate) fn can_elect_without_log_reports(
        &self,
        at: TopicIdPartition,
        partition: &PartitionRegistration,
        last: BrokerId,
    ) -> bool {
        let may_be_ahead = |id: &BrokerId| *id != last && !cannot_be_ahead_of(&self.image, *id, last);
        let needs_reports = self.high_watermarks.contains_key(&at) || partition.replicas.iter().any(may_be_ahead);
        !needs_reports || active(Bug::NameProvesLog)
    }

    /// Returns the partition's last reported high watermark if a log that ends at `end` falls short of it.
    fn missed_high_watermark(&self, at: TopicIdPartition, end: LogEnd) -> Option<Offset> {
        // The leader of a tiered partition continues at the end of the remote log, if its own log is shorter.
        let remote = self.image.partition(at.topic_id, at.partition)?.remote.as_ref();
        let tiered = remote.filter(|head| head.kind == RemoteHeadKind::Tier).map_or(Offset(0), |head| head.end);
        self.high_watermarks.get(&at).copied().filter(|offset| *offset > end.log_end.max(tiered))
    }

    /// Updates the ledger after the election of the longest log, which ends at `end`.
    fn check_elected_log(&mut self, at: TopicIdPartition, before: &PartitionRegistration, end: LogEnd) {
        let to = self.missed_high_watermark(at, end);
        if to.is_some() && self.election_loss_without_offset(at).is_none() {
            self.record_loss(Loss { to, ..ledger::election_loss(LossCause::LostReplicas, at, before) });
        }
        self.high_watermarks.remove(&at);
        self.set_first_lost_offset(at, end);
    }

    /// Elects a replica through the ELR, whose other members stay in it. Its log must be at least as long as that of an
    /// intact replica.
    fn elect_complete(&mut self, at: TopicIdPartition, complete: BrokerId, settings: TopicSettings) {
        self.intact.remove(&(at, complete));
        self.change_partition(at, settings, |change| change.add_to_elr(complete));
    }

    /// Marks a replica as intact when it leaves the ISR or ELR without having lost records. This applies only if the
    /// remaining ISR is below `min.insync.replicas`, because otherwise the high watermark advances without the replica.
    pub(crate) fn mark_intact(
        &mut self,
        at: TopicIdPartition,
        before: &PartitionRegistration,
        broker: BrokerId,
        settings: TopicSettings,
    ) {
        let others = before.isr.iter().filter(|id| **id != broker).count();
        if (before.isr.contains(&broker) || before.elr.contains(&broker))
            && others < settings.min_in_sync_of(before, &self.image)
        {
            self.intact.insert((at, broker));
        }
    }

    pub(crate) fn clear_intact(&mut self, at: TopicIdPartition) {
        while let Some(replica) = self.first_intact(at) {
            self.intact.remove(&(at, replica));
        }
    }

    fn first_intact(&self, at: TopicIdPartition) -> Option<BrokerId> {
        self.intact.get_next(&(at, BrokerId(i32::MIN))).filter(|(of, _)| *of == at).map(|(_, id)| *id)
    }

    /// Handles a replica that may have lost records. Records a possible data loss, unless another replica is known to
    /// be complete.
    pub(crate) fn record_possible_loss(
        &mut self,
        at: TopicIdPartition,
        before: &PartitionRegistration,
        broker: BrokerId,
    ) {
        self.intact.remove(&(at, broker));
        let has_complete = before.isr.iter().chain(&before.elr).any(|id| *id != broker);
        if !has_complete && self.first_intact(at).is_none() {
            self.record_loss(ledger::election_loss(LossCause::LostReplicas, at, before));
        }
    }

    /// Records the possible data loss of an unclean election, unless the new leader is intact. The entry lists the
    /// replicas that may still hold the records, and those known to be complete.
    pub(crate) fn record_unclean_election(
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
            complete_replicas: holders.clone().filter(is_complete).collect(),
            copies: ledger::copies_in_logs_of(holders),
            is_acknowledged: self.confirms_loss,
            ..ledger::election_loss(LossCause::UncleanElection, at, before)
        };

        self.clear_intact(at);
        self.record_loss(loss);
    }
}

impl Decider {
    /// Handles a broker's report of its log ends and of logs that have lost records. Returns each partition's resulting
    /// partition epoch, so that the broker can tell when its metadata reflects the report. Lost records of a deleted
    /// topic are remembered in case it is restored, and get UNKNOWN_TOPIC_ID.
    ///
    /// # Errors
    /// STALE_BROKER_EPOCH fails the whole request. Each log, in request order, can fail with UNKNOWN_TOPIC_ID,
    /// UNKNOWN_TOPIC_OR_PARTITION, or NOT_LEADER_OR_FOLLOWER if the broker is not a replica.
    pub fn report_logs(
        &mut self,
        context: &mut Context<'_>,
        request: &ReportLogs,
    ) -> Decision<Result<Vec<Result<PartitionEpoch, ErrorCode>>, ApiError>> {
        if let Err(error) = self.check_broker_epoch(request.broker_id, request.broker_epoch) {
            return self.answer(Err(error));
        }
        let mut draft = self.draft(context);
        let lost = request.logs.iter().filter(|report| report.has_lost_records).map(|report| report.partition);
        draft.note_lost_kept_replicas(request.broker_id, lost);
        let now = context.now.instant;
        let apply =
            |report: &LogReport| apply_log_report(&mut draft, &mut self.log_ends, request, report, now, &self.settings);
        let results = request.logs.iter().map(apply).collect();
        self.decide(draft, Ok(results))
    }
}

/// Applies the report on one log, elects a leader if that has become possible, and returns the resulting partition
/// epoch.
fn apply_log_report(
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

    // A replica that has lost records must leave the ISR and ELR, or it could be elected and make the others truncate.
    if report.has_lost_records {
        draft.event(Event::RecordsLost { topic: topic.name.to_string(), partition: at.partition, broker });
        if report.end.log_end == Offset::NONE {
            // The log could not be opened, but its files may be complete. The broker reports it again if they are not.
            draft.mark_intact(at, partition, broker, topic_settings);
        } else {
            draft.record_possible_loss(at, partition, broker);
        }
        draft.change_partition(at, topic_settings, |change| {
            change.election(topic_settings.election()).lost_records(broker)
        });
        draft.revoke_complete_replica(broker, Some(at));
    }

    let partition = registration(draft, at)?;
    if !partition.has_leader() && report.end.log_end != Offset::NONE {
        let since = ends.current_report(at, broker, &draft.image).map_or(now, |known| known.since);
        let leader_epoch = partition.leader_epoch;
        let end = ReportedEnd { broker_epoch: request.broker_epoch, leader_epoch, end: report.end, since };
        ends.0.entry(at).or_default().insert(broker, end);
    }

    // Elect the longest log. If its broker cannot lead yet, it will report again when it can.
    if let Some((furthest, end)) = ends.longest_if_all_reported(at, draft)
        && can_lead(&draft.image, &partition, furthest)
    {
        if partition.elr.is_empty() || !topic_settings.elr_enabled {
            draft.change_partition(at, topic_settings, |change| change.nominate(furthest));
        } else {
            draft.elect_complete(at, furthest, topic_settings);
            // The election counts as clean, although all volumes may have been rolled back.
            draft.guard_schema_ids_on_possible_loss(at);
        }
        draft.check_elected_log(at, &partition, end);
    } else if topic_settings.elr_enabled
        && let Some((complete, end)) = ends.find_provably_complete(at, draft, now)
        && draft.missed_high_watermark(at, end).is_none()
    {
        draft.elect_complete(at, complete, topic_settings);
    }
    Ok(registration(draft, at)?.partition_epoch)
}

fn registration(draft: &Draft, at: TopicIdPartition) -> Result<Arc<PartitionRegistration>, ErrorCode> {
    draft.image.partition(at.topic_id, at.partition).cloned().ok_or(ErrorCode::UnknownTopicOrPartition)
}
