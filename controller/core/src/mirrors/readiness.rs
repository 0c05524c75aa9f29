//! Decides whether a planned promotion of a mirror can proceed. The caller gathers the facts from both clusters, and
//! formats the verdict.
//!
//! A promotion cannot be undone, so anything unknown counts as an obstacle. Unless the operator accepts differences, a
//! verdict without obstacles means:
//!
//! 1. The source has been idle: its log end offsets and committed offsets have not changed during a *quiet period*.
//! 2. Topics, partitions, configs and ACLs have been replicated.
//! 3. Each log has the source's unexpired offsets, has not diverged from it, and has no open transaction.
//! 4. No group's local offset is behind its offset at the source.
//! 5. The source's log end offsets were still unchanged after all this was read.

mod facts;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use odradek_common::TopicPartition;
use odradek_common::security::{AclPermission, ResourceKind};
use odradek_metadata::mirrors::{Mirror, NamePatterns, is_pattern};
use odradek_metadata::{Image, Topic};

pub use self::facts::{
    CompactingSides, GroupFacts, KeptOffset, LeaderFacts, PartitionFacts, SharedHistory, SourceFacts, TopicFacts,
};
use super::access::{acl_in_words, covers_any};

/// The mirror and topics that an operator wants to promote.
#[derive(Clone, Copy)]
pub struct PromotionScope<'a> {
    pub image: &'a Image,
    pub mirror: &'a Mirror,
    /// The topics to promote. An empty selection means all of them.
    pub selection: &'a NamePatterns,
    /// If true, each [`CopyDifference`] is a warning instead of an obstacle.
    pub accepts_differences: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PromotionVerdict {
    pub obstacles: Vec<PromotionObstacle>,
    pub warnings: Vec<PromotionWarning>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PromotionObstacle {
    Paused,
    Stopped {
        detail: String,
    },
    TopicStopped {
        topic: String,
        detail: String,
    },
    /// The topic is about to be emptied and copied again from the source.
    Emptying {
        topic: String,
    },
    SourceUnread {
        reason: String,
    },
    TopicUnread {
        topic: String,
        reason: String,
    },
    NoTopic,
    /// A topic, config or ACL has not been replicated. `topic` is empty if the problem concerns the whole mirror.
    Unfollowed {
        topic: String,
        problem: String,
    },
    NewPartitions {
        topic: String,
    },
    Partition(TopicPartition, PartitionObstacle),
    /// This producer was among the last to write to source partitions that grew during the quiet period.
    Writer {
        topic: String,
        producer: i64,
        partition_count: usize,
    },
    Commits {
        group: String,
    },
    /// A group's offsets could not be copied. `group` is empty if the problem concerns the list of groups.
    OffsetsUncopied {
        group: String,
        problem: String,
    },
    Difference(CopyDifference),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PartitionObstacle {
    Unread {
        reason: String,
    },
    NoReport,
    /// The source's log end offset at the start of the quiet period is unknown, or has decreased since.
    Unwatched,
    Written {
        records: i64,
    },
    Longer {
        source_end: i64,
    },
    Lag {
        records: i64,
        cause: Option<String>,
    },
    Diverged {
        cause: String,
    },
    OtherHistory {
        from: i64,
    },
    OpenTransaction {
        from: i64,
        producer: Option<i64>,
    },
    MissingMarker {
        from: i64,
    },
}

/// A difference between the two clusters that may not go away by waiting, and that an operator can choose to accept.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CopyDifference {
    /// This cluster has deleted records that the source keeps.
    OnlyAtSource(TopicPartition, Range<i64>),
    /// This cluster compacts the topic or has done so, and the source does not.
    CompactedHere { topic: String },
    /// The group's local offset is behind, missing or unreadable, so it may reprocess records that it has consumed at
    /// the source.
    GroupBehind { group: String, is_share: bool, offset: KeptOffset },
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PromotionWarning {
    Accepted(CopyDifference),
    /// The source deleted these offsets before they were copied.
    Gap(TopicPartition, Range<i64>),
    /// Only the source has these offsets, and its retention is about to delete them.
    Expired(TopicPartition, Range<i64>),
    TopicNotCopied {
        topic: String,
    },
    NoGroups,
    GroupWithoutOffsets {
        group: String,
    },
    /// The group has consumed in this cluster, and is not behind the source in at least one such partition. `furthest`
    /// is the partition in which it is furthest ahead.
    LocalGroup {
        group: String,
        furthest: KeptOffset,
    },
    SourceMembers {
        group: String,
    },
    /// A description of a copied deny ACL, which may have been meant only to lock clients out of the source.
    Denial {
        acl: String,
    },
}

impl PromotionScope<'_> {
    pub fn selects(&self, topic: &str) -> bool {
        self.selection.is_empty() || self.selection.matches(topic)
    }

    /// The selected topics that are not promoted yet.
    pub fn topics(&self) -> Vec<Arc<Topic>> {
        let topics = self.image.topics_of_mirror(self.mirror.id).map(|(topic, _)| topic);
        topics.filter(|topic| topic.mirrored().is_some() && self.selects(&topic.name)).cloned().collect()
    }

    /// Returns the obstacles of a paused or stopped mirror, and of topics that are stopped or about to be copied again.
    /// If there are any, the source need not be read.
    pub fn halts(&self) -> Vec<PromotionObstacle> {
        let mut halts = Vec::from_iter(self.mirror.is_paused.then_some(PromotionObstacle::Paused));
        halts.extend(self.mirror.stop.iter().map(|stop| PromotionObstacle::Stopped { detail: stop.detail.clone() }));
        halts.extend(self.topics().iter().filter_map(|topic| {
            let mirrored = topic.mirrored()?;
            let topic = topic.name.to_string();
            match mirrored.stop() {
                Some(stop) => Some(PromotionObstacle::TopicStopped { topic, detail: stop.detail.clone() }),
                None => mirrored.is_emptying().then_some(PromotionObstacle::Emptying { topic }),
            }
        }));
        halts
    }

    pub fn gaps(&self) -> Vec<PromotionWarning> {
        let mut gaps = Vec::new();
        for topic in self.topics() {
            for (index, partition) in topic.mirrored().iter().flat_map(|mirrored| &mirrored.partitions) {
                let at = || TopicPartition::new(&*topic.name, index.0);
                gaps.extend(partition.gaps.iter().map(|gap| PromotionWarning::Gap(at(), gap.start.0..gap.end.0)));
            }
        }
        gaps
    }

    /// Returns the verdict on the promotion, which may proceed if and only if there is no obstacle. `source` is an
    /// error message if the source could not be read.
    pub fn judge(&self, source: Result<&SourceFacts, &str>) -> PromotionVerdict {
        let mut judge = PromotionJudge { scope: *self, obstacles: self.halts(), warnings: self.gaps() };
        match source {
            _ if !judge.obstacles.is_empty() => {}
            Err(reason) => judge.obstacles.push(PromotionObstacle::SourceUnread { reason: reason.to_owned() }),
            Ok(facts) => {
                let topics = self.topics();
                topics.iter().for_each(|topic| judge.topic(topic, facts.topics.get(&*topic.name)));
                facts.groups.iter().for_each(|(name, group)| judge.group(name, group));
                judge.problems(facts);
                judge.names(facts);
                judge.denials(&topics, facts);
            }
        }
        PromotionVerdict { obstacles: judge.obstacles, warnings: judge.warnings }
    }
}

struct PromotionJudge<'a> {
    scope: PromotionScope<'a>,
    obstacles: Vec<PromotionObstacle>,
    warnings: Vec<PromotionWarning>,
}

impl PromotionJudge<'_> {
    fn topic(&mut self, topic: &Topic, facts: Option<&Result<TopicFacts, String>>) {
        let name = || topic.name.to_string();
        let facts = match facts {
            None => return self.obstacles.push(PromotionObstacle::NewPartitions { topic: name() }),
            Some(Err(reason)) => {
                return self.obstacles.push(PromotionObstacle::TopicUnread { topic: name(), reason: reason.clone() });
            }
            Some(Ok(facts)) => facts,
        };

        if facts.partitions.len() < topic.partition_count().max(facts.source_partition_count) as usize {
            self.obstacles.push(PromotionObstacle::NewPartitions { topic: name() });
        }
        let is_cleaned = facts.partitions.iter().flatten().flat_map(|it| &it.leader).any(|leader| leader.is_cleaned);
        let was_alone = topic.mirrored().is_some_and(|mirrored| mirrored.is_compacted_alone);
        if !facts.compaction.source && (facts.compaction.local || is_cleaned || was_alone) {
            self.difference(CopyDifference::CompactedHere { topic: name() });
        }

        let mut writers = BTreeMap::<i64, usize>::new();
        for (index, partition) in (0..).zip(&facts.partitions) {
            let at = TopicPartition::new(name(), index);
            let found = match partition {
                Ok(facts) => {
                    self.start(&at, facts);
                    if let (Some(leader), Some(1..)) = (&facts.leader, growth(facts)) {
                        leader.writers.iter().for_each(|producer| *writers.entry(*producer).or_default() += 1);
                    }
                    Vec::from_iter([writes(facts), arrears(facts), transaction(facts)].into_iter().flatten())
                }
                Err(reason) => vec![PartitionObstacle::Unread { reason: reason.clone() }],
            };
            self.obstacles.extend(found.into_iter().map(|found| PromotionObstacle::Partition(at.clone(), found)));
        }

        let writer =
            |(producer, partition_count)| PromotionObstacle::Writer { topic: name(), producer, partition_count };
        self.obstacles.extend(writers.into_iter().map(writer));
    }

    fn start(&mut self, at: &TopicPartition, facts: &PartitionFacts) {
        let missing = facts.source_start..facts.local.start;
        if missing.is_empty() {
            return;
        }
        if facts.is_missing_expired {
            self.warnings.push(PromotionWarning::Expired(at.clone(), missing));
        } else {
            self.difference(CopyDifference::OnlyAtSource(at.clone(), missing));
        }
    }

    fn group(&mut self, name: &str, facts: &GroupFacts) {
        let group = || name.to_owned();
        if facts.is_committing {
            self.obstacles.push(PromotionObstacle::Commits { group: group() });
        }

        let (behind, others): (Vec<_>, Vec<_>) = facts.kept.iter().partition(|kept| kept.here < Some(kept.at_source));
        for offset in behind.into_iter().cloned() {
            self.difference(CopyDifference::GroupBehind { group: group(), is_share: facts.is_share, offset });
        }
        if let Some(furthest) = others.into_iter().max_by_key(|kept| kept.here.map(|here| here - kept.at_source)) {
            self.warnings.push(PromotionWarning::LocalGroup { group: group(), furthest: furthest.clone() });
        }

        if facts.has_members {
            self.warnings.push(PromotionWarning::SourceMembers { group: group() });
        }
    }

    fn difference(&mut self, difference: CopyDifference) {
        if self.scope.accepts_differences {
            self.warnings.push(PromotionWarning::Accepted(difference));
        } else {
            self.obstacles.push(PromotionObstacle::Difference(difference));
        }
    }

    fn problems(&mut self, facts: &SourceFacts) {
        let unfollowed = facts.unfollowed.iter().filter(|(topic, _)| topic.is_empty() || self.scope.selects(topic));
        self.obstacles
            .extend(unfollowed.cloned().map(|(topic, problem)| PromotionObstacle::Unfollowed { topic, problem }));
        let uncopied = facts.uncopied_offsets.iter().cloned();
        self.obstacles.extend(uncopied.map(|(group, problem)| PromotionObstacle::OffsetsUncopied { group, problem }));
    }

    /// Reports topics and groups that the mirror is configured for but has not found. The source hides those that the
    /// mirror is not authorized to describe.
    fn names(&mut self, facts: &SourceFacts) {
        let PromotionScope { image, mirror, selection, .. } = self.scope;
        if image.topics_of_mirror(mirror.id).next().is_none() {
            self.obstacles.push(PromotionObstacle::NoTopic);
        }
        let is_named = |text: &&String| selection.is_empty() && !is_pattern(text);
        let topics = mirror.topics.texts().filter(is_named).filter(|name| image.topic_id(name).is_none());
        self.warnings.extend(topics.map(|name| PromotionWarning::TopicNotCopied { topic: name.clone() }));
        if !mirror.groups.is_empty() && !facts.topics.is_empty() && facts.groups.is_empty() {
            return self.warnings.push(PromotionWarning::NoGroups);
        }
        let groups = mirror.groups.texts().filter(is_named).filter(|name| !facts.groups.contains_key(*name));
        self.warnings.extend(groups.map(|name| PromotionWarning::GroupWithoutOffsets { group: name.clone() }));
    }

    fn denials(&mut self, topics: &[Arc<Topic>], facts: &SourceFacts) {
        let topics = BTreeSet::from_iter(topics.iter().map(|topic| &*topic.name));
        let groups = BTreeSet::from_iter(facts.groups.keys().map(String::as_str));
        let copied = self.scope.mirror.entries.acls.iter().filter_map(|id| self.scope.image.acl(*id));
        let denials =
            copied.filter(|acl| acl.permission == AclPermission::Deny).filter(|acl| match acl.resource_kind {
                ResourceKind::Topic => covers_any(acl, &topics),
                ResourceKind::Group => covers_any(acl, &groups),
                _ => true,
            });
        self.warnings.extend(denials.map(|acl| PromotionWarning::Denial { acl: acl_in_words(acl) }));
    }
}

fn growth(facts: &PartitionFacts) -> Option<i64> {
    let first = facts.first_source_end.filter(|first| *first <= facts.source_end)?;
    (facts.source_end <= facts.last_source_end).then_some(facts.last_source_end - first)
}

fn writes(facts: &PartitionFacts) -> Option<PartitionObstacle> {
    match growth(facts) {
        Some(0) => None,
        Some(records) => Some(PartitionObstacle::Written { records }),
        None => Some(PartitionObstacle::Unwatched),
    }
}

fn arrears(facts: &PartitionFacts) -> Option<PartitionObstacle> {
    let Some(leader) = &facts.leader else { return Some(PartitionObstacle::NoReport) };
    if leader.has_diverged {
        return Some(PartitionObstacle::Diverged { cause: leader.trouble.clone().unwrap_or_default() });
    }
    match facts.source_end - facts.local.end {
        records @ 1.. => Some(PartitionObstacle::Lag { records, cause: leader.trouble.clone() }),
        // The local log was read after the source, which has grown in between.
        ..0 if growth(facts) > Some(0) => None,
        ..0 => Some(PartitionObstacle::Longer { source_end: facts.source_end }),
        0 if facts.local.is_empty() => None,
        0 => match &facts.history {
            SharedHistory::Whole => None,
            // Without epochs, rely on the leader's comparison of the last batch.
            SharedHistory::NoEpochs if leader.agrees => None,
            SharedHistory::NoEpochs => Some(PartitionObstacle::NoReport),
            SharedHistory::Until(from) => Some(PartitionObstacle::OtherHistory { from: *from }),
            SharedHistory::Unknown(reason) => Some(PartitionObstacle::Unread { reason: reason.clone() }),
        },
    }
}

fn transaction(facts: &PartitionFacts) -> Option<PartitionObstacle> {
    let open = facts.leader.as_ref()?.oldest_transaction;
    let from = facts.source_stable;
    if from < facts.source_end {
        let producer = open.filter(|(start, _)| *start == from).map(|(_, producer)| producer);
        return Some(PartitionObstacle::OpenTransaction { from, producer });
    }
    let (from, _) = open?;
    (facts.local.end == facts.source_end).then_some(PartitionObstacle::MissingMarker { from })
}
