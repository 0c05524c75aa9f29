//! Persists what partition leaders and the mirror's task have discovered at the source: reasons to stop, offset gaps
//! and leader epochs.
//!
//! Findings are reported repeatedly until the metadata reflects them. A finding is ignored if it is already known, is
//! stale, or concerns a topic that is stopped or no longer being mirrored.

use std::collections::BTreeMap;
use std::ops::Range;

use odradek_common::api_error::ApiError;
use odradek_common::time::Timestamp;
use odradek_common::{LeaderEpoch, Offset, PartitionIndex, TopicId, TopicIdPartition};
use odradek_metadata::Topic;
use odradek_metadata::losses::{Loss, LossCause};
use odradek_metadata::mirrors::{Mirror, MirrorId, MirrorStop, MirrorStopKind, MirroredState, MirroredTopic};

use super::topics::epoch_above;
use super::written_by;
use crate::decider::{Context, Decider, Decision};

/// The number of gaps remembered per partition. A limit is needed because a mirror that is slower than the source's
/// retention keeps producing new gaps.
const GAPS_PER_PARTITION_MAX: usize = 4;
const DETAIL_CHARACTERS_MAX: usize = 500;
/// Why a mirror is refused or stopped if it would lay a protected source open.
pub const UNPROTECTED: &str =
    "the source has an authorizer and this cluster does not deny access by default, so everybody could read the copy";

#[derive(Clone, Debug)]
pub struct MirrorFinding {
    pub topic_id: TopicId,
    /// The partition whose leader reports this, with its leader epoch in this cluster.
    pub reporter: Option<(PartitionIndex, LeaderEpoch)>,
    pub kind: MirrorFindingKind,
}

#[derive(Clone, Debug)]
pub enum MirrorFindingKind {
    /// The topic must stop mirroring. The string is a human-readable explanation.
    Stop(MirrorStopKind, String),
    /// The source has deleted these offsets before they were copied.
    Gap(PartitionIndex, Range<Offset>),
    /// The log now agrees with the source, so the permission to truncate it is withdrawn.
    TruncationDone(PartitionIndex),
    SourceEpoch(LeaderEpoch),
}

impl Decider {
    /// Stops all topics of a mirror until an operator resumes it. If it is already stopped, the original reason is
    /// kept. A promoted mirror is left as it is.
    ///
    /// # Errors
    /// RESOURCE_NOT_FOUND.
    pub fn stop_mirror(
        &mut self,
        context: &mut Context<'_>,
        id: MirrorId,
        kind: MirrorStopKind,
        detail: &str,
    ) -> Decision<Result<(), ApiError>> {
        self.decide_on_mirror(context, id, |_, draft, context, mirror| {
            if mirror.stop.is_none() && !mirror.is_promoted {
                draft.push(Mirror { stop: Some(stop(kind, detail, context.now.wall)), ..mirror.clone() }.record());
            }
            Ok(())
        })
    }

    /// Stops a mirror whose source has an authorizer while this cluster is open, unless an operator has allowed that.
    ///
    /// # Errors
    /// RESOURCE_NOT_FOUND.
    pub fn stop_unprotected_mirror(
        &mut self,
        context: &mut Context<'_>,
        id: MirrorId,
    ) -> Decision<Result<(), ApiError>> {
        self.decide_on_mirror(context, id, |_, draft, context, mirror| {
            if mirror.is_running() && !mirror.allows_unprotected {
                let stop = stop(MirrorStopKind::Unspecified, UNPROTECTED, context.now.wall);
                draft.push(
                    Mirror { stop: Some(MirrorStop { is_unprotected: true, ..stop }), ..mirror.clone() }.record(),
                );
            }
            Ok(())
        })
    }

    /// Applies findings to the state of their mirrored topics, with at most one update for each topic.
    ///
    /// # Errors
    /// RESOURCE_NOT_FOUND.
    pub fn note_mirror_findings(
        &mut self,
        context: &mut Context<'_>,
        id: MirrorId,
        findings: &[MirrorFinding],
    ) -> Decision<Result<(), ApiError>> {
        let mut by_topic = BTreeMap::<TopicId, Vec<&MirrorFinding>>::new();
        for finding in findings {
            by_topic.entry(finding.topic_id).or_default().push(finding);
        }

        self.decide_on_mirror(context, id, |decider, draft, context, mirror| {
            for (topic_id, findings) in by_topic {
                let Some(topic) = decider.overlay.topic(topic_id) else { continue };
                let Some(mut mirrored) = written_by(topic, id).filter(|it| it.stop().is_none()) else { continue };

                let mut epoch = None;
                for finding in findings.into_iter().filter(|finding| finding.is_current(topic)) {
                    match &finding.kind {
                        MirrorFindingKind::Stop(kind, detail) if mirrored.stop().is_none() => {
                            mirrored.state = MirroredState::Stopped(stop(*kind, detail, context.now.wall));
                        }
                        MirrorFindingKind::Gap(index, gap) if topic.partition(*index).is_some() && !gap.is_empty() => {
                            add_gap(&mut mirrored.partitions.entry(*index).or_default().gaps, gap.clone());
                            let at = TopicIdPartition { topic_id, partition: *index };
                            let loss = Loss::of_range(LossCause::Uncopied, at, gap.clone());
                            draft.record_loss(Loss { reader: mirror.name.to_string(), ..loss });
                        }
                        MirrorFindingKind::TruncationDone(index) => withdraw_truncation(&mut mirrored, *index),
                        MirrorFindingKind::SourceEpoch(source) => epoch = epoch.max(epoch_above(*source).ok()),
                        MirrorFindingKind::Stop(..) | MirrorFindingKind::Gap(..) => {}
                    }
                }

                draft.update_mirrored(topic, &mirrored, epoch);
            }
            Ok(())
        })
    }
}

impl MirrorFinding {
    fn is_current(&self, topic: &Topic) -> bool {
        self.reporter.is_none_or(|(index, epoch)| topic.partition(index).is_some_and(|it| it.leader_epoch == epoch))
    }
}

pub(super) fn stop(kind: MirrorStopKind, detail: &str, at: Timestamp) -> MirrorStop {
    MirrorStop {
        kind: kind.into(),
        detail: detail.chars().take(DETAIL_CHARACTERS_MAX).collect(),
        timestamp_ms: at.0,
        is_unprotected: false,
    }
}

/// Appends `gap` to `gaps` unless one of them contains it, merging it with those that it touches. Gaps at higher
/// offsets are dropped, because they predate a truncation.
fn add_gap(gaps: &mut Vec<Range<Offset>>, mut gap: Range<Offset>) {
    if gaps.iter().any(|known| known.start <= gap.start && gap.end <= known.end) {
        return;
    }
    while let Some(touched) = gaps.pop_if(|last| last.end >= gap.start) {
        gap.start = gap.start.min(touched.start);
    }
    gaps.push(gap);
    gaps.drain(..gaps.len().saturating_sub(GAPS_PER_PARTITION_MAX));
}

fn withdraw_truncation(mirrored: &mut MirroredTopic, index: PartitionIndex) {
    match mirrored.partitions.get_mut(&index) {
        Some(partition) if !partition.gaps.is_empty() => partition.permitted_truncation = None,
        _ => drop(mirrored.partitions.remove(&index)),
    }
}
