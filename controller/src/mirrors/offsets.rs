//! Copies the offsets of a source's groups to the coordinators of this cluster.
//!
//! An offset is clamped to the local high watermark, so that no consumer starts beyond the end of the log. The
//! coordinators reject copies for partitions that a group already consumes here. Nothing is ever deleted: an offset
//! that the source no longer has expires here on its own.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use odradek_client::relay::records::{OffsetQuery, PartitionOffset};
use odradek_client::relay::{CoordinatorKey, LeaderAnswers, Relay, each, first_code};
use odradek_client::text::counted;
use odradek_common::time::Instant;
use odradek_common::{ApiError, ErrorCode, PartitionIndex, TopicId, TopicIdPartition};
use odradek_metadata::mirrors::{Mirror, MirrorId, MirroredState, NamePatterns};
use odradek_metadata::{Image, Topic};
use odradek_wire::alter_share_group_offsets_request::{
    AlterShareGroupOffsetsRequestPartition, AlterShareGroupOffsetsRequestTopic,
};
use odradek_wire::offset_commit_request::{OffsetCommitRequestPartition, OffsetCommitRequestTopic};
use odradek_wire::{
    AlterShareGroupOffsetsRequest, AlterShareGroupOffsetsResponse, OffsetCommitRequest, OffsetCommitResponse,
    RawTaggedField, own,
};

use super::sides::{MirrorSides, list_offsets};
use super::source_groups::{GroupPosition, GroupPositions, SourceGroupReader, SourceGroups};

/// How often unchanged offsets are committed again, because an operator may have deleted them in this cluster.
const RESEND_INTERVAL: Duration = Duration::from_secs(30);
/// How long a round waits for records that a group has already consumed at the source. A mirror that keeps up needs less.
const RECORDS_WAIT: Duration = Duration::from_millis(250);
/// The first OffsetCommit version with topic IDs.
const OFFSET_COMMIT: i16 = 10;
const ALTER_SHARE_OFFSETS: i16 = 0;
/// The size limit of one commit, whose records must fit into one batch of the coordinator's log.
const COMMIT_BYTES_MAX: usize = 512 << 10;
/// The size of one offset's record with the longest possible topic name, excluding its group ID and metadata.
const OFFSET_BYTES: usize = 330;

/// The outcome of one round of copying group offsets from the source.
#[derive(Clone, Default, Debug)]
pub struct OffsetsReport {
    /// The topics and the groups that the round was about. It says nothing about others.
    pub topics: BTreeSet<TopicId>,
    pub patterns: NamePatterns,
    /// The number of groups whose offsets follow the source's in at least one partition, and are clamped in none.
    pub group_count: usize,
    /// For each group that was ahead of the copied records, the high watermarks to which its offsets were clamped.
    pub clamped: BTreeMap<String, BTreeMap<TopicIdPartition, i64>>,
    /// The source's offsets that were not copied because the group consumes those partitions in this cluster, by group.
    pub kept: BTreeMap<String, GroupPositions>,
    /// Each problem's group, which is empty if it affects all groups, and its message.
    pub problems: Vec<(String, String)>,
}

/// Copies group offsets from a mirror's source, and remembers which ones the coordinators have accepted. A round reads
/// and commits under one lock, so that an older offset never overwrites a newer one.
#[derive(Default)]
pub struct OffsetCopier {
    groups: BTreeMap<String, CopiedGroup>,
    resend_at: Instant,
}

#[derive(Default)]
struct CopiedGroup {
    is_share: bool,
    accepted: GroupPositions,
}

/// The high watermark and leader epoch of a local mirrored partition, to which copied offsets are clamped.
#[derive(Clone, Copy)]
struct ArrivedLog {
    high_watermark: i64,
    leader_epoch: i32,
}

/// The offsets of one group that are sent to its coordinator in one request.
struct GroupCopy {
    mirror: MirrorId,
    group: String,
    is_share: bool,
    /// The offsets to commit, sorted by partition.
    positions: Vec<(TopicIdPartition, GroupPosition)>,
}

impl OffsetCopier {
    /// Copies the groups' offsets for all topics that are currently being mirrored.
    pub async fn sync(&mut self, sides: &mut MirrorSides, mirror: &Mirror) -> OffsetsReport {
        let image = sides.local.image();
        let topics = Vec::from_iter(
            image
                .topics_of_mirror(mirror.id)
                .filter(|(_, it)| it.state == MirroredState::Mirroring)
                .map(|(topic, _)| topic.clone()),
        );
        if topics.is_empty() {
            return OffsetsReport::default();
        }
        let report = self.sync_topics(sides, mirror, &topics).await;
        let report = report.unwrap_or_else(|error| OffsetsReport {
            problems: vec![(String::new(), error.message)],
            ..Default::default()
        });
        OffsetsReport {
            topics: topics.iter().map(|topic| topic.id).collect(),
            patterns: mirror.groups.clone(),
            ..report
        }
    }

    async fn sync_topics(
        &mut self,
        sides: &mut MirrorSides,
        mirror: &Mirror,
        topics: &[Arc<Topic>],
    ) -> Result<OffsetsReport, ApiError> {
        let now = sides.world.instant();
        if now >= self.resend_at {
            self.resend(now);
        }

        sides.refresh(mirror, topics).await?;
        let read = SourceGroupReader::new(sides, &sides.source, topics, false)
            .read(&mirror.groups, self.known_groups())
            .await?;
        let unread = BTreeSet::from_iter(read.problems.iter().map(|(group, _)| group));
        self.groups.retain(|group, _| read.groups.contains_key(group) || unread.contains(group));

        sides.renew();
        let mut ends =
            list_offsets(&sides.local, if read.groups.is_empty() { &[] } else { topics }, OffsetQuery::LATEST).await;
        if !clamped_groups(&read, &arrived_logs(&sides.local.image(), &ends), &BTreeMap::new()).is_empty() {
            sides.world.sleep(RECORDS_WAIT).await;
            sides.renew();
            ends = list_offsets(&sides.local, topics, OffsetQuery::LATEST).await;
        }
        Ok(self.copy(&sides.local, mirror.id, &read, &ends).await)
    }

    /// Returns the groups for which offsets have been seen, and whether each is a share group.
    pub fn known_groups(&self) -> BTreeMap<String, bool> {
        self.groups.iter().map(|(name, group)| (name.clone(), group.is_share)).collect()
    }

    /// Makes the next round send all offsets, not only the changed ones. Coordinators write only those that differ.
    pub fn resend(&mut self, now: Instant) {
        self.groups.values_mut().for_each(|group| group.accepted.clear());
        self.resend_at = now + RESEND_INTERVAL;
    }

    /// Commits the offsets that have changed. `ends` are the local high watermarks. A partition without one is skipped,
    /// and is a problem of each group that has an offset in it.
    pub async fn copy(
        &mut self,
        local: &Relay,
        mirror: MirrorId,
        read: &SourceGroups,
        ends: &LeaderAnswers<PartitionOffset>,
    ) -> OffsetsReport {
        let logs = arrived_logs(&local.image(), ends);
        let copies = self.plan(mirror, read, &logs);
        let mut kept = BTreeMap::<String, GroupPositions>::new();
        let mut failures = skipped_groups(read, &logs);
        for (outcome, copy) in each(copies, |copy| async move { (copy.send(local).await, copy) }).await {
            match outcome {
                Ok(refused) => {
                    let (refused, accepted): (Vec<_>, Vec<_>) =
                        copy.positions.into_iter().partition(|(at, _)| refused.contains(at));
                    if !refused.is_empty() {
                        kept.entry(copy.group.clone()).or_default().extend(refused);
                    }
                    self.groups.entry(copy.group).or_default().accepted.extend(accepted);
                }
                Err(error) => _ = failures.insert(copy.group, error.message),
            }
        }

        let clamped = clamped_groups(read, &logs, &kept);
        let followed = read.groups.iter().filter(|(name, group)| {
            let is_copied = !failures.contains_key(*name) && !clamped.contains_key(*name);
            is_copied && kept.get(*name).is_none_or(|kept| kept.len() < group.positions.len())
        });
        let group_count = followed.count();
        let failures = failures.iter().map(|(group, reason)| {
            (group.clone(), format!("the offsets of group {group} cannot be committed here: {reason}"))
        });
        let problems = read.problems.iter().cloned().chain(failures).collect();
        OffsetsReport { group_count, clamped, kept, problems, ..Default::default() }
    }

    fn plan(
        &mut self,
        mirror: MirrorId,
        read: &SourceGroups,
        logs: &BTreeMap<TopicIdPartition, ArrivedLog>,
    ) -> Vec<GroupCopy> {
        let mut copies = Vec::new();
        for (name, group) in &read.groups {
            let copied = self.groups.entry(name.clone()).or_default();
            copied.is_share = group.is_share;
            let wanted = group.positions.iter().filter_map(|(at, position)| Some((*at, logs.get(at)?.fit(position))));
            let changed = Vec::from_iter(wanted.filter(|(at, position)| copied.accepted.get(at) != Some(position)));
            // Drop the accepted offsets before sending, because a commit that gets no response may still take effect.
            changed.iter().for_each(|(at, _)| drop(copied.accepted.remove(at)));

            let size = |position: &GroupPosition| position.metadata.len() + size_of_val(&*position.finished);
            let metadata_bytes = changed.iter().map(|(_, position)| size(position)).max().unwrap_or(0);
            let chunks = changed.chunks(COMMIT_BYTES_MAX.div_ceil(OFFSET_BYTES + name.len() + metadata_bytes));
            copies.extend(chunks.map(|chunk| GroupCopy {
                mirror,
                group: name.clone(),
                is_share: group.is_share,
                positions: chunk.to_vec(),
            }));
        }
        copies
    }
}

/// Returns the groups that have an offset in a partition which `logs` lacks, each with the reason.
fn skipped_groups(read: &SourceGroups, logs: &BTreeMap<TopicIdPartition, ArrivedLog>) -> BTreeMap<String, String> {
    let skipped = read.groups.iter().filter_map(|(name, group)| {
        let count = group.positions.keys().filter(|at| !logs.contains_key(at)).count();
        (count > 0)
            .then(|| (name.clone(), format!("no leader has reported the end of {}", counted(count, "partition"))))
    });
    skipped.collect()
}

/// Returns [`OffsetsReport::clamped`]. Partitions in which a group has `kept` its own offsets do not count.
fn clamped_groups(
    read: &SourceGroups,
    logs: &BTreeMap<TopicIdPartition, ArrivedLog>,
    kept: &BTreeMap<String, GroupPositions>,
) -> BTreeMap<String, BTreeMap<TopicIdPartition, i64>> {
    let clamped = read.groups.iter().filter_map(|(name, group)| {
        let copied = group.positions.iter().filter(|(at, _)| kept.get(name).is_none_or(|kept| !kept.contains_key(at)));
        let ends = BTreeMap::from_iter(copied.filter_map(|(at, position)| {
            let end = logs.get(at)?.high_watermark;
            let furthest = position.finished.iter().map(|range| range.end).fold(position.offset, i64::max);
            (furthest > end).then_some((*at, end))
        }));
        (!ends.is_empty()).then(|| (name.clone(), ends))
    });
    clamped.collect()
}

fn arrived_logs(image: &Image, ends: &LeaderAnswers<PartitionOffset>) -> BTreeMap<TopicIdPartition, ArrivedLog> {
    let logs = ends.partitions.iter().filter_map(|(at, end)| {
        let topic = image.topic_by_name(&at.topic).filter(|topic| topic.mirrored().is_some())?;
        let log = ArrivedLog {
            high_watermark: end.as_ref().ok()?.offset,
            leader_epoch: topic.partition(at.partition)?.leader_epoch.0,
        };
        Some((TopicIdPartition { topic_id: topic.id, partition: at.partition }, log))
    });
    logs.collect()
}

impl ArrivedLog {
    /// Clamps a source position to the local high watermark.
    ///
    /// The leader epoch is dropped if the offset was clamped, as it belongs to another record. It is also dropped
    /// unless it is below the partition's epoch: with a higher one, the Java consumer would treat all metadata of this
    /// cluster as stale.
    fn fit(self, position: &GroupPosition) -> GroupPosition {
        let is_fitting = position.offset <= self.high_watermark && position.leader_epoch < self.leader_epoch;
        GroupPosition {
            offset: position.offset.min(self.high_watermark),
            leader_epoch: if is_fitting { position.leader_epoch } else { -1 },
            metadata: position.metadata.clone(),
            finished: (position.finished.iter())
                .map(|range| range.start..range.end.min(self.high_watermark))
                .filter(|range| !range.is_empty())
                .collect(),
        }
    }
}

impl GroupCopy {
    /// Sends the offsets to the group's coordinator. Returns the partitions that it rejected because the group is in
    /// use locally.
    async fn send(&self, local: &Relay) -> Result<BTreeSet<TopicIdPartition>, ApiError> {
        let mut kept = BTreeSet::from_iter(self.positions.iter().map(|(at, _)| *at));
        let key = CoordinatorKey::Group(&self.group);
        let code = if self.is_share {
            let request = self.alter_request(&local.image());
            alter_code(&local.ask_coordinator(key, ALTER_SHARE_OFFSETS, &request, alter_code).await?.response)
        } else {
            let response =
                local.ask_coordinator(key, OFFSET_COMMIT, &self.commit_request(), commit_code).await?.response;
            for topic in &response.topics {
                for accepted in topic.partitions.iter().filter(|partition| partition.error_code == 0) {
                    let partition = PartitionIndex(accepted.partition_index);
                    kept.remove(&TopicIdPartition { topic_id: topic.topic_id, partition });
                }
            }
            commit_code(&response)
        };

        match code {
            ErrorCode::None => Ok(BTreeSet::new()),
            code if is_in_use(code) => Ok(kept),
            ErrorCode::OffsetMetadataTooLarge => {
                Err(ApiError::new(code, "raise offset.metadata.max.bytes to the source's value"))
            }
            ErrorCode::UnsupportedVersion => Err(ApiError::new(code, "run `odradek quorum features upgrade`")),
            _ => Err(ApiError::new(code, code.to_string())),
        }
    }

    fn topics(&self) -> impl Iterator<Item = (TopicId, &[(TopicIdPartition, GroupPosition)])> {
        self.positions.chunk_by(|one, next| one.0.topic_id == next.0.topic_id).map(|rows| (rows[0].0.topic_id, rows))
    }

    fn tags(&self) -> Vec<RawTaggedField> {
        vec![RawTaggedField { tag: own::MIRROR_COMMIT, data: self.mirror.0.to_vec().into() }]
    }

    fn commit_request(&self) -> OffsetCommitRequest {
        let topics = self.topics().map(|(topic_id, rows)| {
            let partitions = rows.iter().map(|(at, position)| OffsetCommitRequestPartition {
                partition_index: at.partition.0,
                committed_offset: position.offset,
                committed_leader_epoch: position.leader_epoch,
                committed_metadata: Some((&*position.metadata).into()),
                ..Default::default()
            });
            OffsetCommitRequestTopic { topic_id, partitions: partitions.collect(), ..Default::default() }
        });
        OffsetCommitRequest {
            group_id: self.group.as_str().into(),
            topics: topics.collect(),
            unknown_tagged_fields: self.tags(),
            ..Default::default()
        }
    }

    fn alter_request(&self, image: &Image) -> AlterShareGroupOffsetsRequest {
        let topics = self.topics().filter_map(|(topic_id, rows)| {
            let partitions = rows.iter().map(|(at, position)| AlterShareGroupOffsetsRequestPartition {
                partition_index: at.partition.0,
                start_offset: position.offset,
                unknown_tagged_fields: Vec::from_iter(own::ranges_field(
                    own::SHARE_FINISHED,
                    position.finished.clone(),
                )),
            });
            let topic_name = (&*image.topic(topic_id)?.name).into();
            Some(AlterShareGroupOffsetsRequestTopic {
                topic_name,
                partitions: partitions.collect(),
                ..Default::default()
            })
        });
        AlterShareGroupOffsetsRequest {
            group_id: self.group.as_str().into(),
            topics: topics.collect(),
            unknown_tagged_fields: self.tags(),
        }
    }
}

/// Returns the response's most significant error. A real failure takes precedence over a refusal to overwrite a local
/// offset.
fn commit_code(response: &OffsetCommitResponse) -> ErrorCode {
    let codes =
        response.topics.iter().flat_map(|topic| &topic.partitions).map(|it| ErrorCode::from_code(it.error_code));
    codes.filter(|code| code.is_error()).min_by_key(|code| is_in_use(*code)).unwrap_or(ErrorCode::None)
}

fn alter_code(response: &AlterShareGroupOffsetsResponse) -> ErrorCode {
    let of_partitions = response.responses.iter().flat_map(|topic| &topic.partitions).map(|it| it.error_code);
    first_code([response.error_code].into_iter().chain(of_partitions))
}

/// Returns true if `code` means that the group has members or its own offsets in this cluster, or is of another type.
fn is_in_use(code: ErrorCode) -> bool {
    use ErrorCode::{GroupIdNotFound, GroupSubscribedToTopic, NonEmptyGroup, UnknownMemberId};
    matches!(code, UnknownMemberId | NonEmptyGroup | GroupSubscribedToTopic | GroupIdNotFound)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_offset_keeps_its_epoch_only_if_both_fit_the_local_log() {
        let log = ArrivedLog { high_watermark: 10, leader_epoch: 50 };
        for ((offset, leader_epoch), expected) in [((10, 3), (10, 3)), ((11, 3), (10, -1)), ((4, 50), (4, -1))] {
            let fitted =
                log.fit(&GroupPosition { offset, leader_epoch, metadata: "note".into(), finished: Vec::new() });
            assert_eq!(((fitted.offset, fitted.leader_epoch), &*fitted.metadata), (expected, "note"));
        }
    }

    #[test]
    fn a_group_is_clamped_if_it_has_consumed_records_that_have_not_arrived() {
        let at = TopicIdPartition { topic_id: odradek_common::Uuid([1; 16]), partition: PartitionIndex(0) };
        let mut read = SourceGroups::default();
        for (name, offset, finished) in
            [("ahead", 11, None), ("at the end", 10, None), ("local", 11, None), ("queue", 2, Some(8..11))]
        {
            let finished = Vec::from_iter(finished);
            let position = GroupPosition { offset, leader_epoch: -1, metadata: "".into(), finished };
            read.groups.entry(name.to_owned()).or_default().positions.insert(at, position);
        }

        let logs = BTreeMap::from([(at, ArrivedLog { high_watermark: 10, leader_epoch: 0 })]);
        let kept = BTreeMap::from([("local".to_owned(), read.groups["local"].positions.clone())]);
        let expected = ["ahead", "queue"].map(|name| (name.to_owned(), BTreeMap::from([(at, 10)])));
        assert_eq!(clamped_groups(&read, &logs, &kept), expected.into());
    }

    #[test]
    fn a_group_with_an_offset_in_a_partition_of_unknown_length_is_not_followed() {
        let at = |index| TopicIdPartition { topic_id: odradek_common::Uuid([1; 16]), partition: PartitionIndex(index) };
        let position = GroupPosition { offset: 1, leader_epoch: -1, metadata: "".into(), finished: Vec::new() };
        let mut read = SourceGroups::default();
        for (name, index) in [("copied", 0), ("skipped", 1)] {
            read.groups.entry(name.to_owned()).or_default().positions.insert(at(index), position.clone());
        }

        let logs = BTreeMap::from([(at(0), ArrivedLog { high_watermark: 10, leader_epoch: 0 })]);
        let reason = "no leader has reported the end of 1 partition";
        assert_eq!(skipped_groups(&read, &logs), [("skipped".to_owned(), reason.to_owned())].into());
    }
}
