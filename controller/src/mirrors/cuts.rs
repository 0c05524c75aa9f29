//! Finds the records that local logs must discard to follow a source: for a reversal, and for a source that was truncated.
//!
//! Nothing is discarded here. The operator's call records a permission, and each leader compares its log with the source's again.

use std::sync::Arc;

use odradek_common::{ApiError, ErrorCode, LeaderEpoch, Offset, PartitionIndex};
use odradek_controller_core::mirrors::{PROMOTION_EPOCH_GAP, TopicTakeOver};
use odradek_metadata::Topic;
use odradek_metadata::mirrors::{Mirror, MirrorStopKind, PermittedCut};
use odradek_proto::admin::{MirrorCut, MirrorCuts};

use super::queries::common_prefixes;
use super::sides::{MirrorSides, partitions_of};

const LOST_IN_EPOCH: &str =
    "the source has lost records without a new leader epoch; delete the topic here, and mirror it anew";

#[derive(Default)]
pub struct PlannedCuts {
    pub topics: Vec<TopicTakeOver>,
    pub preview: MirrorCuts,
}

/// Plans the take-over of the selected local topics that the source has with the same ids.
pub async fn plan_reversal(mut sides: MirrorSides, mirror: &Mirror) -> Result<PlannedCuts, ApiError> {
    let image = sides.local.image();
    let mut topics = Vec::from_iter(image.topics_by_name().filter(|topic| mirror.selects_topic(&topic.name)).cloned());
    sides.refresh(mirror, &topics).await?;
    match sides.unknown_topics.values().find(|error| error.code != ErrorCode::UnknownTopicOrPartition) {
        Some(error) if error.code == ErrorCode::LeaderNotAvailable => return Err(error.clone()),
        Some(error) => return Err(refusal(format!("{}; leave it out with --exclude-topics", error.message))),
        None => topics.retain(|topic| !sides.unknown_topics.contains_key(&topic.name)),
    }
    if topics.is_empty() {
        return Err(refusal(
            "the two clusters share none of these topics; `odradek mirror create` copies them anew".to_owned(),
        ));
    }
    let source = sides.source.image();
    for (topic, there) in topics.iter().filter_map(|topic| Some((topic, source.topic_by_name(&topic.name)?))) {
        check_promoted(topic, there)?;
    }
    plan(&sides, &topics).await
}

/// Only a promotion lifts the epochs this far. Closer ones may have been assigned by both clusters, to different records.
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

/// Plans the cuts of the stopped topics among these. A topic that the source has deleted or made again is never cut.
pub async fn plan_truncation(
    mut sides: MirrorSides,
    mirror: &Mirror,
    mut topics: Vec<Arc<Topic>>,
) -> Result<PlannedCuts, ApiError> {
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
    let planned = plan(&sides, &topics).await?;
    // A leader also compares the last batch, so it notices a source that has rewritten its log within one epoch.
    match topics.iter().zip(&planned.topics).find(|(_, planned)| planned.cuts.is_empty()) {
        Some((topic, _)) => Err(refusal(format!(
            "the leader epochs of topic {} show nothing to discard; resume without --truncate. If it stops again, {LOST_IN_EPOCH}",
            topic.name
        ))),
        None => Ok(planned),
    }
}

async fn plan(sides: &MirrorSides, topics: &[Arc<Topic>]) -> Result<PlannedCuts, ApiError> {
    let partitions = Vec::from_iter(topics.iter().flat_map(partitions_of));
    let prefixes = common_prefixes(sides, partitions).await?;
    let source = sides.source.image();
    let mut planned = PlannedCuts::default();
    for topic in topics {
        let mut cuts = Vec::<(PartitionIndex, _)>::new();
        for at in partitions_of(topic) {
            let Some(prefix) = prefixes.get(&at).filter(|it| it.end_offset < it.local.end_offset) else { continue };
            // A follower that misses the cut could not tell the new records from the discarded ones.
            if source
                .partition_by_name(&at.topic, at.partition)
                .is_none_or(|it| it.leader_epoch.0 <= prefix.local.epoch)
            {
                return Err(refusal(format!("{at}: {LOST_IN_EPOCH}")));
            }
            cuts.push((
                at.partition,
                PermittedCut { from: Offset(prefix.end_offset), epoch_max: LeaderEpoch(prefix.local.epoch) },
            ));
            planned.preview.cuts.push(MirrorCut {
                topic: at.topic,
                partition: at.partition.0,
                from_offset: prefix.end_offset,
                end_offset: prefix.local.end_offset,
            });
        }
        let source_epoch =
            source.topic_by_name(&topic.name).and_then(|it| epochs(it).max()).unwrap_or(LeaderEpoch::NONE);
        planned.topics.push(TopicTakeOver { topic_id: topic.id, source_epoch, cuts });
        planned.preview.topics.push(topic.name.to_string());
    }
    Ok(planned)
}

fn epochs(topic: &Topic) -> impl Iterator<Item = LeaderEpoch> {
    topic.partitions().map(|(_, partition)| partition.leader_epoch)
}

fn refusal(message: String) -> ApiError {
    ApiError::new(ErrorCode::PolicyViolation, message)
}
