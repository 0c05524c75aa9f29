//! Plans the truncations that local logs need in order to follow a source: for a reversal, or after the source was
//! truncated or compacted.
//!
//! Nothing is truncated here. The operator's call records a permission in the metadata, and each leader then compares
//! its log with the source's again.

use std::collections::BTreeMap;
use std::sync::Arc;

use odradek_client::relay::each;
use odradek_client::relay::records::OffsetQuery;
use odradek_common::{ApiError, ErrorCode, LeaderEpoch, Offset, PartitionIndex, TopicPartition};
use odradek_controller_core::mirrors::{PROMOTION_EPOCH_GAP, SourceAccess, TopicTakeOver, check_truncation};
use odradek_metadata::Topic;
use odradek_metadata::mirrors::{Mirror, MirrorStopKind, PermittedTruncation};
use odradek_proto::admin::{MirrorCut, MirrorCuts};
use odradek_records::slices;

use super::queries::{BatchesQuery, CommonPrefix, common_prefixes, unknown_history};
use super::remarks::{on_topic, remark};
use super::sides::{MirrorSides, at_source, list_offsets, partitions_of};
use super::source::{SourceReader, SourceState};
use super::{MirrorManager, uncommitted};

const LOST_IN_EPOCH: &str =
    "the source has lost records without a new leader epoch; delete the topic here, and mirror it again";
const COPY_ANEW: &str = "save what only this cluster has, and delete the topic here; then mirror it again";
const COMPACTION_HIDES: &str =
    "in a compacted topic, the source's cleaner may hide further records that only this cluster has";
/// The maximum number of attempts to inspect a partition's records. After a leader change it is inspected again, with
/// refreshed source metadata.
const SEARCH_ROUNDS_MAX: usize = 5;

#[derive(Default)]
pub struct PlannedTruncations {
    pub topics: Vec<TopicTakeOver>,
    pub preview: MirrorCuts,
}

/// A partition, the truncation to permit for it, and the discarded offsets as shown to the operator.
type PlannedTruncation = (PartitionIndex, PermittedTruncation, MirrorCut);

/// Plans how a reversed mirror takes over the selected local topics that exist at the source with the same topic IDs.
/// Also returns the source's ACLs and quotas.
pub async fn plan_reversal(
    manager: &MirrorManager,
    mirror: &Mirror,
) -> Result<(PlannedTruncations, SourceAccess), ApiError> {
    let mut sides = manager.sides(mirror).await?;
    let image = sides.local.image();
    let mut topics = Vec::from_iter(image.topics_by_name().filter(|topic| mirror.selects_topic(&topic.name)).cloned());
    sides.refresh(mirror, &topics).await?;

    let mut planned = PlannedTruncations::default();
    for (topic, error) in &sides.unknown_topics {
        match error.code {
            ErrorCode::UnknownTopicOrPartition => {
                planned.leave_out(topic, &error.message, "delete it here if it was deleted there");
            }
            ErrorCode::InconsistentTopicId => planned.leave_out(topic, &error.message, COPY_ANEW),
            ErrorCode::LeaderNotAvailable => return Err(error.clone()),
            _ => return Err(refusal(format!("{}; leave it out with --exclude-topics", error.message))),
        }
    }

    topics.retain(|topic| !sides.unknown_topics.contains_key(&topic.name));
    if topics.is_empty() {
        return Err(refusal(
            "the two clusters share none of these topics; `odradek mirror create` copies them again".to_owned(),
        ));
    }

    let source = sides.source.image();
    for (topic, there) in topics.iter().filter_map(|topic| Some((topic, source.topic_by_name(&topic.name)?))) {
        check_promoted(topic, there)?;
    }

    let prefixes = common_prefixes(&sides, topics.iter().flat_map(partitions_of).collect()).await;
    for topic in &topics {
        planned.add(&sides, topic, diverged_tails(&sides, topic, &prefixes)?);
    }
    planned.complete(&mut sides, mirror, &topics).await?;

    let mut state = SourceState::default();
    SourceReader { client: &mut manager.source(mirror).await?, mirror }.read_access(&mut state).await?;
    planned.preview.notes.extend(state.remarks.problems);
    Ok((planned, state.access))
}

/// Checks that the source's topic (`there`) has all local partitions, and leader epochs so far above the local ones that
/// it must have been promoted. Closer epochs may have been assigned by both clusters, to different records.
fn check_promoted(here: &Topic, there: &Topic) -> Result<(), ApiError> {
    let name = &here.name;
    if there.partition_count() < here.partition_count() {
        return Err(refusal(format!("topic {name} has fewer partitions at the source than here; add them there")));
    }
    let lowest = epochs(there).min().unwrap_or(LeaderEpoch::NONE);
    if epochs(here).any(|epoch| lowest.0.saturating_sub(epoch.0) < PROMOTION_EPOCH_GAP / 2) {
        return Err(refusal(format!(
            "topic {name} is not promoted at the source, or its leader epochs cannot tell the two histories apart; promote it there, \
             and run this command against the former source"
        )));
    }
    Ok(())
}

/// Plans the truncation of those `topics` whose mirroring has stopped. Fails if there are none, or if the source has
/// deleted or recreated one of them.
pub async fn plan_truncation(
    mut sides: MirrorSides,
    mirror: &Mirror,
    mut topics: Vec<Arc<Topic>>,
) -> Result<PlannedTruncations, ApiError> {
    topics.retain(|topic| topic.mirrored().is_some_and(|mirrored| mirrored.stop().is_some()));
    if topics.is_empty() {
        return Err(refusal("none of these topics is stopped, so there is nothing to truncate".to_owned()));
    }

    sides.refresh(mirror, &topics).await?;
    let lost = topics.iter().find_map(|topic| {
        let stop = topic.mirrored()?.stop()?;
        let is_gone = matches!(stop.kind(), MirrorStopKind::TopicDeleted | MirrorStopKind::TopicRecreated);
        let unknown = sides.unknown_topics.get(&topic.name).map(|error| error.message.clone());
        unknown.or_else(|| is_gone.then(|| format!("topic {}: {}", topic.name, stop.detail)))
    });
    if let Some(reason) = lost {
        return Err(refusal(format!(
            "{reason}; delete the topic here, fail it over, or select the others with --topics"
        )));
    }

    let (compacted, diverged): (Vec<_>, Vec<_>) = topics.iter().cloned().partition(|topic| {
        topic.mirrored().and_then(|it| it.stop()).is_some_and(|stop| stop.kind() == MirrorStopKind::Compacted)
    });
    let mut planned = PlannedTruncations::default();
    let starts = list_offsets(&sides.local, &compacted, OffsetQuery::EARLIEST).await;
    let ends = list_offsets(&sides.local, &compacted, OffsetQuery::LATEST).await;
    for topic in &compacted {
        let whole = partitions_of(topic).map(|at| {
            Ok((at.partition, PermittedTruncation::WHOLE, listed(&at, starts.of(&at)?.offset, ends.of(&at)?.offset)))
        });
        planned.add(&sides, topic, whole.collect::<Result<_, ApiError>>()?);
    }

    let prefixes = common_prefixes(&sides, diverged.iter().flat_map(partitions_of).collect()).await;
    for topic in &diverged {
        let truncations = diverged_tails(&sides, topic, &prefixes)?;
        // The epochs may show no divergence: a leader also compares the last batch, and so stops when a source rewrites
        // its log within one epoch.
        if truncations.is_empty() {
            return Err(refusal(format!(
                "the leader epochs of topic {} show nothing to discard; resume without --truncate. If it stops again, {LOST_IN_EPOCH}",
                topic.name
            )));
        }
        planned.add(&sides, topic, truncations);
    }

    planned.complete(&mut sides, mirror, &diverged).await?;
    Ok(planned)
}

fn diverged_tails(
    sides: &MirrorSides,
    topic: &Arc<Topic>,
    prefixes: &BTreeMap<TopicPartition, Result<Option<CommonPrefix>, ApiError>>,
) -> Result<Vec<PlannedTruncation>, ApiError> {
    let source = sides.source.image();
    let mut truncations = Vec::new();
    for at in partitions_of(topic) {
        let prefix = prefixes.get(&at).cloned().transpose()?.flatten().ok_or_else(|| unknown_history(&at))?;
        if prefix.end_offset >= prefix.local.end_offset {
            continue;
        }

        // Without a newer leader epoch at the source, a follower that misses the truncation could not tell the new
        // records from the discarded ones.
        if source.partition_by_name(&at.topic, at.partition).is_none_or(|it| it.leader_epoch.0 <= prefix.local.epoch) {
            return Err(refusal(format!("{at}: {LOST_IN_EPOCH}")));
        }
        let truncation =
            PermittedTruncation { from: Offset(prefix.end_offset), epoch_max: LeaderEpoch(prefix.local.epoch) };
        truncations.push((at.partition, truncation, listed(&at, prefix.end_offset, prefix.local.end_offset)));
    }
    Ok(truncations)
}

impl PlannedTruncations {
    /// Adds a topic's truncations to the plan. A topic that cannot be truncated is left out with a note, so that it
    /// does not block the others.
    fn add(&mut self, sides: &MirrorSides, topic: &Topic, truncations: Vec<PlannedTruncation>) {
        if let Err(error) =
            truncations.iter().try_for_each(|(index, truncation, _)| check_truncation(topic, *index, *truncation))
        {
            return self.leave_out(&topic.name, &error.message, COPY_ANEW);
        }

        let source = sides.source.image();
        self.topics.push(TopicTakeOver {
            topic_id: topic.id,
            source_epoch: source
                .topic_by_name(&topic.name)
                .and_then(|it| epochs(it).max())
                .unwrap_or(LeaderEpoch::NONE),
            truncations: truncations.iter().map(|(index, truncation, _)| (*index, *truncation)).collect(),
        });
        self.preview.topics.push(topic.name.to_string());
        let discarded = truncations.into_iter().map(|(.., listed)| listed);
        self.preview.cuts.extend(discarded.filter(|listed| listed.from_offset < listed.end_offset));
    }

    fn leave_out(&mut self, topic: &str, reason: &str, remedy: &str) {
        let message = format!("topic {topic} is left as it is: {reason}");
        self.preview.notes.push(on_topic(topic, remark("topic", message, remedy)));
        self.preview.skipped_topics.push(topic.to_owned());
    }

    /// Completes the preview with what else these topics lose: records that the source has already deleted, and
    /// transactions whose commit marker is truncated. Refuses the plan if every topic was left out, or if a compacted
    /// partition fails [`check_absent_replicas`].
    async fn complete(
        &mut self,
        sides: &mut MirrorSides,
        mirror: &Mirror,
        topics: &[Arc<Topic>],
    ) -> Result<(), ApiError> {
        if let (true, Some(note)) = (self.topics.is_empty(), self.preview.notes.last()) {
            return Err(refusal(format!("{}; {}", note.message, note.remedy)));
        }

        self.preview.topics.sort();
        let is_planned =
            |topic: &&Arc<Topic>| self.preview.topics.binary_search_by(|name| (**name).cmp(&*topic.name)).is_ok();
        let topics = Vec::from_iter(topics.iter().filter(is_planned).cloned());
        let starts = list_offsets(&sides.local, &topics, OffsetQuery::EARLIEST).await;
        let ends = list_offsets(&sides.local, &topics, OffsetQuery::LATEST).await;
        // Refresh the metadata, because the source's leaders may have changed during slow requests to a remote source.
        if !topics.is_empty() {
            sides.refresh(mirror, &topics).await?;
        }
        let source_starts = list_offsets(&sides.source, &topics, OffsetQuery::EARLIEST).await;

        let truncations = self
            .preview
            .cuts
            .iter()
            .map(|truncation| (TopicPartition::new(&*truncation.topic, truncation.partition), truncation.clone()));
        let mut truncations = BTreeMap::from_iter(truncations);
        let mut searched = Vec::new();
        let mut continued = Vec::new();
        for at in topics.iter().flat_map(partitions_of) {
            let truncation = truncations.remove(&at);
            let start = starts.of(&at)?.offset;
            let end = truncation.as_ref().map_or(ends.of(&at)?.offset, |truncation| truncation.from_offset);
            let source_start = source_starts.of(&at).map_err(at_source)?.offset;
            if start < source_start.min(end) {
                self.preview.starts.push(listed(&at, start, source_start.min(end)));
            }
            let start = start.max(source_start);
            searched.extend(
                truncation.filter(|truncation| start < truncation.from_offset).map(|truncation| (truncation, start)),
            );
            continued.push((at, end.max(source_start)));
        }

        let compaction = &sides.compaction(&topics).await?;
        let is_compacted = |topic: &str| compaction.get(topic).is_some_and(|it| it.source || it.local);
        continued.retain(|(at, _)| is_compacted(&at.topic));
        if !continued.is_empty() {
            let remedy =
                format!("run `odradek mirror verify` when the copy has caught up. If a topic differs, {COPY_ANEW}");
            self.preview.notes.push(remark("topic", COMPACTION_HIDES, remedy));
        }

        for round in 1..=SEARCH_ROUNDS_MAX {
            let known = &*sides;
            let is_retried =
                |error: &ApiError| error.code == ErrorCode::NotLeaderOrFollower && round < SEARCH_ROUNDS_MAX;
            let checks = each(std::mem::take(&mut continued), |(at, from)| async move {
                let checked = check_absent_replicas(known, &at, from).await;
                (at, from, checked)
            });
            for (at, from, checked) in checks.await {
                match checked {
                    Err(error) if is_retried(&error) => continued.push((at, from)),
                    checked => checked?,
                }
            }

            let results = each(std::mem::take(&mut searched), |(truncation, start)| async move {
                let found = uncommitted::find(known, &truncation, start, is_compacted(&truncation.topic)).await;
                (truncation, start, found)
            });
            for (truncation, start, found) in results.await {
                match found {
                    Err(error) if is_retried(&error) => searched.push((truncation, start)),
                    found => self.preview.uncommitted.extend(found?),
                }
            }

            if continued.is_empty() && searched.is_empty() {
                break;
            }
            sides.refresh(mirror, &topics).await?;
        }

        self.preview.uncommitted.sort_by(|a, b| (&a.topic, a.partition).cmp(&(&b.topic, b.partition)));
        Ok(())
    }
}

/// Fails if a local replica is out of sync and the source's log has a compaction gap at `from`.
///
/// The gap would hide from that replica that its records differ. After a truncation the leader would wait for it with
/// an emptied log, and a failover would make that loss permanent.
async fn check_absent_replicas(sides: &MirrorSides, at: &TopicPartition, from: i64) -> Result<(), ApiError> {
    let image = sides.local.image();
    let partition = image.partition_by_name(&at.topic, at.partition);
    let Some(absent) = partition.and_then(|it| it.replicas.iter().find(|id| !it.isr.contains(id))) else {
        return Ok(());
    };
    let query = BatchesQuery { bytes_max: 1, ..BatchesQuery::at(from) };
    let fetched = uncommitted::fetch(&sides.source, at, query).await.map_err(at_source)?;
    if slices(&fetched.bytes).next().and_then(Result::ok).is_some_and(|first| first.header.base_offset.0 > from) {
        return Err(refusal(format!(
            "{at} is compacted, and its replica on broker {absent} is out of sync, so it could keep records that the source lacks; \
             start that broker and let it catch up, move the replica with `odradek reassign`, or leave the topic out"
        )));
    }
    Ok(())
}

fn listed(at: &TopicPartition, from_offset: i64, end_offset: i64) -> MirrorCut {
    MirrorCut { topic: at.topic.clone(), partition: at.partition.0, from_offset, end_offset }
}

fn epochs(topic: &Topic) -> impl Iterator<Item = LeaderEpoch> {
    topic.partitions().map(|(_, partition)| partition.leader_epoch)
}

fn refusal(message: String) -> ApiError {
    ApiError::new(ErrorCode::PolicyViolation, message)
}
