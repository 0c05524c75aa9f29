//! Derives a mirror's status, for operators and the log, from the metadata, the leaders' reports and the last read of
//! the source.
//!
//! An unknown lag is reported as absent, never as zero.

use std::collections::BTreeMap;
use std::time::Duration;

use odradek_client::text::{counted, some_of, units};
use odradek_common::{PartitionIndex, TopicIdPartition};
use odradek_metadata::mirrors::{Mirror, MirrorId, MirrorStop, MirrorStopKind, MirroredState, MirroredTopic};
use odradek_metadata::{Image, Topic};
use odradek_proto::admin::{MirrorListing, MirrorRemark, MirrorState, MirroredPartitionStatus, MirroredTopicStatus};
use odradek_proto::broker::{MirrorTrouble, MirrorTroubleKind};

use super::MirrorManager;
use super::offsets::OffsetsReport;
use super::remarks::{MirrorRemarks, on_group, on_topic, remark};
use super::reports::PartitionReports;

/// How long a status waits for a round of the mirror's task that it cannot do without.
const ROUND_TIMEOUT: Duration = Duration::from_secs(2);
/// A mirror whose lag reaches this is reported as having a problem.
const LAG_MS_MAX: i64 = 60_000;
/// A transient partition error is reported only after this long, which is more than a leader election at the source or
/// a controller decision usually takes.
const TROUBLE_GRACE_MS: i64 = 5_000;
/// The kinds of problems, most severe first.
const GRAVITY: [&str; 8] = ["stopped", "source_writes", "source", "partition", "topic", "unknown", "offsets", "lag"];

/// The results of the last rounds of a mirror's task.
#[derive(Clone, Default)]
pub(super) struct MirrorKnowledge {
    /// The problems and notes from the last attempt to read the source. It is `None` before the first attempt, and is
    /// reset when the mirror is paused, stopped or promoted.
    pub source: Option<MirrorRemarks>,
    /// The problems and notes from the last time that the source was both read and followed successfully.
    pub last_reading: Option<MirrorRemarks>,
    /// It is `None` until offsets have been copied once, or an attempt has failed.
    pub offsets: Option<OffsetsReport>,
    pub source_writes: Vec<MirrorRemark>,
}

impl MirrorKnowledge {
    fn is_pending(&self, image: &Image, mirror: &Mirror) -> bool {
        self.source.is_none() || self.lacks_offsets(image, mirror)
    }

    fn lacks_offsets(&self, image: &Image, mirror: &Mirror) -> bool {
        let report = self.offsets.as_ref().filter(|report| report.patterns == mirror.groups);
        let mut copied =
            image.topics_of_mirror(mirror.id).filter(|(topic, _)| image.running_mirror_of(topic).is_some());
        !mirror.groups.is_empty() && copied.any(|(topic, _)| report.is_none_or(|it| !it.topics.contains(&topic.id)))
    }

    /// Returns the groups whose offsets were clamped in a partition that has caught up since. No lag shows that they
    /// are behind.
    fn overtaken_groups(&self, image: &Image, reports: &PartitionReports) -> Vec<String> {
        let is_overtaken = |(at, offset): (&TopicIdPartition, &i64)| {
            let topic = image.topic(at.topic_id).filter(|topic| image.running_mirror_of(topic).is_some());
            let report = topic.and_then(|topic| reports.of(topic, at.partition));
            report.is_some_and(|report| report.lag_records == Some(0) && report.high_watermark > *offset)
        };
        let clamped = self.offsets.iter().flat_map(|offsets| &offsets.clamped);
        clamped.filter(|(_, ends)| ends.iter().any(is_overtaken)).map(|(group, _)| group.clone()).collect()
    }
}

/// Returns true if the mirror is running, and has a topic that is neither stopped nor promoted.
pub(super) fn is_copying(image: &Image, id: MirrorId) -> bool {
    image.topics_of_mirror(id).any(|(topic, _)| image.running_mirror_of(topic).is_some())
}

/// A mirror's complete status, not yet filtered by the caller's permissions.
pub struct MirrorStatus {
    pub listing: MirrorListing,
    pub topics: Vec<MirroredTopicStatus>,
    pub notes: Vec<MirrorRemark>,
    pub group_count: i32,
}

impl MirrorManager {
    /// Returns a mirror's status, with fresh reports from this cluster's brokers. If the mirror has just started or
    /// caught up, first waits briefly for it to read its source and the offsets there.
    pub async fn status(&self, mirror: &Mirror) -> MirrorStatus {
        let memory = self.memory(mirror.id);
        let mut local = self.local();
        local.renew(ROUND_TIMEOUT);
        while mirror.is_running() && memory.knowledge.lock().is_pending(&self.image(), mirror) && local.has_time() {
            local.pause().await;
        }
        let reports = PartitionReports::read(&local, mirror.id).await;
        while !memory.knowledge.lock().overtaken_groups(&self.image(), &reports).is_empty() && local.has_time() {
            local.pause().await;
        }
        self.judge(mirror, &reports)
    }

    pub(super) fn judge(&self, mirror: &Mirror, reports: &PartitionReports) -> MirrorStatus {
        let image = self.image();
        let mirror = image.mirror(mirror.id).map_or(mirror, |current| &**current);
        let knowledge = self.memory(mirror.id).knowledge.lock().clone();
        MirrorJudge { mirror, reports, remarks: MirrorRemarks::default() }.judge(&image, knowledge)
    }
}

pub fn state_of_topic(mirror: &Mirror, topic: &MirroredTopic) -> MirrorState {
    match topic.state {
        MirroredState::Mirroring => state_of(mirror),
        MirroredState::Stopped(_) => MirrorState::Stopped,
        MirroredState::Promoted(_) => MirrorState::Promoted,
    }
}

fn state_of(mirror: &Mirror) -> MirrorState {
    match mirror {
        Mirror { is_promoted: true, .. } => MirrorState::Promoted,
        Mirror { stop: Some(_), .. } => MirrorState::Stopped,
        Mirror { is_paused: true, .. } => MirrorState::Paused,
        _ => MirrorState::Mirroring,
    }
}

struct MirrorJudge<'a> {
    mirror: &'a Mirror,
    reports: &'a PartitionReports,
    remarks: MirrorRemarks,
}

impl MirrorJudge<'_> {
    fn judge(mut self, image: &Image, knowledge: MirrorKnowledge) -> MirrorStatus {
        let mirror = self.mirror;
        if let Some(stop) = mirror.stop.as_ref().filter(|_| !mirror.is_promoted) {
            self.remarks.problems.push(self.stopped("the mirror", stop));
        }

        let topics = Vec::from_iter(image.topics_of_mirror(mirror.id).map(|(topic, it)| self.topic(topic, it)));
        let copied = Vec::from_iter(topics.iter().filter(|topic| topic.state() != MirrorState::Promoted));
        let (lag_records, lag_ms) = total_lag(copied.iter().map(|topic| (topic.lag_records, topic.lag_ms)));
        self.judge_lag(&topics);
        let group_count = count(knowledge.offsets.as_ref().map_or(0, |offsets| offsets.group_count));
        if knowledge.source.is_some() && knowledge.lacks_offsets(image, mirror) {
            self.remarks.problems.push(remark("unknown", "the offsets of groups have not been copied yet", ""));
        }
        self.remarks.problems.extend(knowledge.overtaken_groups(image, self.reports).iter().map(|group| {
            let message = format!("the offsets of group {group} have not caught up with the records yet");
            on_group(group, remark("offsets", message, ""))
        }));
        self.add_knowledge(knowledge);

        let MirrorRemarks { mut problems, notes } = self.remarks;
        problems.sort_by_key(|problem| GRAVITY.iter().position(|kind| *kind == problem.kind));
        let listing = MirrorListing {
            name: mirror.name.to_string(),
            mirror_id: mirror.id.to_string(),
            state: state_of(mirror).into(),
            source_addresses: mirror.source_addresses.iter().map(ToString::to_string).collect(),
            source_cluster_id: mirror.source_cluster_id.to_string(),
            topic_count: count(topics.len()),
            partition_count: topics.iter().map(|topic| topic.partition_count).sum(),
            promoted_topic_count: count(topics.len() - copied.len()),
            lag_records,
            lag_ms,
            problems,
        };
        MirrorStatus { listing, topics, notes, group_count }
    }

    fn add_knowledge(&mut self, MirrorKnowledge { source, offsets, source_writes, .. }: MirrorKnowledge) {
        let MirrorRemarks { problems, notes } = &mut self.remarks;
        problems.extend(source_writes);
        if !self.mirror.is_running() {
            return;
        }

        let unread = || MirrorRemarks::of_problem(remark("unknown", "the source has not been read yet", ""));
        let source = source.unwrap_or_else(unread);
        let offsets = offsets.unwrap_or_default();
        // If there is a problem of kind `source`, omit the offset problems that name no group, which usually repeat it.
        let is_named = source.problems.iter().any(|problem| problem.kind == "source");
        let of_offsets = offsets.problems.iter().filter(|(group, _)| !is_named || !group.is_empty());
        problems.extend(source.problems);
        problems.extend(of_offsets.map(|(group, text)| on_group(group, remark("offsets", text, ""))));

        notes.extend(offsets.kept.iter().map(|(group, kept)| {
            let partitions = counted(kept.len(), "partition");
            let message = format!("group {group} is active here, so it keeps its own offsets in {partitions}");
            on_group(group, remark("local_group", message, ""))
        }));
        notes.extend(source.notes);
    }

    fn topic(&mut self, topic: &Topic, mirrored: &MirroredTopic) -> MirroredTopicStatus {
        let name = &*topic.name;
        let state = state_of_topic(self.mirror, mirrored);
        if let Some(stop) = mirrored.stop() {
            self.remarks.problems.push(on_topic(name, self.stopped(&format!("topic {name}"), stop)));
        }
        for (index, partition) in &mirrored.partitions {
            self.remarks.notes.extend(partition.gaps.iter().map(|gap| {
                let offsets = format!("offsets {} to {}", gap.start, gap.end.0 - 1);
                let message = format!("{name}-{index}: the source deleted {offsets} before they were copied");
                on_topic(name, remark("gap", message, "raise the source's retention, or the mirror's throttle"))
            }));
        }

        let indexes = topic.partitions().filter(|_| state != MirrorState::Promoted);
        let partitions = Vec::from_iter(indexes.map(|(index, _)| self.partition(topic, index, state)));
        self.judge_partitions(topic, &partitions);
        let (lag_records, lag_ms) = total_lag(partitions.iter().map(|it| (it.lag_records, it.lag_ms)));
        MirroredTopicStatus {
            name: name.to_owned(),
            topic_id: topic.id.to_string(),
            state: state.into(),
            partition_count: topic.partition_count(),
            lag_records,
            lag_ms,
            partitions,
        }
    }

    fn partition(&self, topic: &Topic, index: PartitionIndex, state: MirrorState) -> MirroredPartitionStatus {
        let leader = topic.partition(index).map(|partition| partition.leader).filter(|leader| leader.0 >= 0);
        let report = self.reports.of(topic, index);
        let is_fetched = state == MirrorState::Mirroring;
        let message = match (report, leader) {
            _ if !is_fetched => None,
            (Some(report), _) => report.trouble.as_ref().filter(|it| is_lasting(it)).map(|it| it.message.clone()),
            (None, Some(leader)) => self
                .reports
                .failures
                .get(&leader)
                .cloned()
                .or_else(|| Some(format!("broker {leader} does not lead yet"))),
            (None, None) => Some("no broker of this cluster leads".to_owned()),
        };

        MirroredPartitionStatus {
            partition: index.0,
            leader: leader.map_or(-1, |leader| leader.0),
            high_watermark: report.map(|report| report.high_watermark),
            source_high_watermark: report.and_then(|report| Some(report.source.as_ref()?.high_watermark)),
            // The lag in records is known only while the leader is fetching from the source.
            lag_records: report.and_then(|report| report.lag_records).filter(|_| is_fetched && message.is_none()),
            lag_ms: report.map(|report| report.lag_ms),
            message: message.unwrap_or_default(),
        }
    }

    /// Adds one problem for each set of a topic's partitions that have the same message.
    fn judge_partitions(&mut self, topic: &Topic, partitions: &[MirroredPartitionStatus]) {
        let mut by_cause = BTreeMap::<_, Vec<String>>::new();
        for status in partitions.iter().filter(|status| !status.message.is_empty()) {
            let report = self.reports.of(topic, PartitionIndex(status.partition));
            let trouble = report.and_then(|report| report.trouble.as_ref()).map(MirrorTrouble::kind);
            by_cause
                .entry((trouble, &status.message))
                .or_default()
                .push(format!("{}-{}", topic.name, status.partition));
        }
        self.remarks.problems.extend(by_cause.into_iter().map(|((trouble, cause), names)| {
            let kind = if trouble.is_some() { "partition" } else { "unknown" };
            on_topic(&topic.name, remark(kind, format!("{}: {cause}", some_of(names)), remedy_of(trouble)))
        }));
    }

    /// Adds a problem if the lag reaches `LAG_MS_MAX`. Partitions with another problem have no known lag, and are not
    /// counted again.
    fn judge_lag(&mut self, topics: &[MirroredTopicStatus]) {
        let known = topics.iter().flat_map(|topic| &topic.partitions).filter(|it| it.lag_records.is_some());
        if let (Some(records), Some(lag_ms @ LAG_MS_MAX..)) = total_lag(known.map(|it| (it.lag_records, it.lag_ms))) {
            let records = counted(usize::try_from(records).unwrap_or(0), "record");
            let time = units::span(Duration::from_secs(lag_ms.unsigned_abs() / 1_000));
            let remedy = "if the lag does not shrink, check the mirror's throttle, the source's quotas and the network";
            self.remarks.problems.push(remark(
                "lag",
                format!("the copy is {records} and {time} behind the source"),
                remedy,
            ));
        }
    }

    fn stopped(&self, subject: &str, stop: &MirrorStop) -> MirrorRemark {
        let name = &self.mirror.name;
        let remedy = match stop.kind() {
            _ if stop.is_unprotected => format!(
                "give this cluster's nodes authorizer.class.name without allow.everyone.if.no.acl.found=true, or run `odradek \
                 mirror alter {name} --allow-unprotected`; then resume the mirror"
            ),
            MirrorStopKind::OtherCluster => {
                format!("correct the addresses with `odradek mirror alter {name} --source ...`, and resume the mirror")
            }
            MirrorStopKind::TopicDeleted => format!(
                "run `odradek mirror resume {name}` if the source has undeleted it; or delete it, and the mirror copies the source's \
                 new topic of this name"
            ),
            MirrorStopKind::TopicRecreated => {
                "delete it, and the mirror copies the source's new topic of this name".to_owned()
            }
            MirrorStopKind::Diverged => {
                format!("discard what the source has lost with `odradek mirror resume {name} --truncate`")
            }
            MirrorStopKind::Compacted => format!(
                "copy it again with `odradek mirror resume {name} --truncate`, after raising delete.retention.ms at the source \
                 if a copy takes longer than that"
            ),
            MirrorStopKind::Restored | MirrorStopKind::Unspecified => {
                format!("run `odradek mirror resume {name}` if the source still has the original")
            }
        };
        let selection = subject.strip_prefix("topic ").map(|topic| format!(" --topics {topic}")).unwrap_or_default();
        remark(
            "stopped",
            format!("{subject} has stopped, and keeps its records: {}", stop.detail),
            format!("make the copy writable with `odradek mirror failover {name}{selection}`; or {remedy}"),
        )
    }
}

fn is_lasting(trouble: &MirrorTrouble) -> bool {
    use MirrorTroubleKind::{EpochAhead, Overtaken, TopicMissing, Unavailable};
    trouble.age_ms >= TROUBLE_GRACE_MS || !matches!(trouble.kind(), Unavailable | TopicMissing | Overtaken | EpochAhead)
}

fn remedy_of(trouble: Option<MirrorTroubleKind>) -> &'static str {
    use MirrorTroubleKind::{Damaged, OldFormat, OtherCluster, Refused, Storage, Unavailable};
    match trouble {
        None | Some(Storage) => "`odradek status` shows the brokers and their disks",
        Some(Unavailable | OtherCluster) => {
            "check that the source runs, and that brokers reach its advertised addresses"
        }
        Some(Refused) => "check the mirror's settings, and that the source grants READ on the topic",
        Some(OldFormat) => "upgrade this cluster's brokers, which then convert these messages",
        Some(Damaged) => "make another replica the leader at the source, or delete these offsets there",
        Some(_) => "",
    }
}

/// Combines `(records, milliseconds)` lags into the sum of the records and the maximum time. Each is `None` if any part
/// of it is unknown, or if there are no parts.
fn total_lag(parts: impl Iterator<Item = (Option<i64>, Option<i64>)>) -> (Option<i64>, Option<i64>) {
    let total = parts.reduce(|total, part| {
        let records = total.0.zip(part.0).map(|(sum, records)| sum.saturating_add(records));
        (records, total.1.zip(part.1).map(|(longest, time)| longest.max(time)))
    });
    total.unwrap_or_default()
}

pub(super) fn count(items: usize) -> i32 {
    i32::try_from(items).unwrap_or(i32::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lag_is_known_only_if_all_of_its_parts_are() {
        let parts = [(Some(2), Some(30)), (Some(5), Some(10)), (None, Some(40)), (Some(0), None)];
        let totals = [0, 2, 3, 4].map(|count| total_lag(parts.into_iter().take(count)));
        assert_eq!(totals, [(None, None), (Some(7), Some(30)), (None, Some(40)), (None, None)]);
    }
}
