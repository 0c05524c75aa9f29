//! Collects one round's positions of all groups: their commits, their assigned partitions and their share start
//! offsets, with the bounds of the logs. Committed offsets go into the round's totals page by page, and are not kept.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use odradek_broker_core::group::{FirstDue, OffsetKey, PartitionCommit, TopicCommits};
use odradek_broker_core::lag::{LagTally, records_behind};
use odradek_broker_core::missed_records::{AdvancedDue, GroupSample, MissedRound};
use odradek_broker_core::share_state::{ShareKey, ShareStateSummary};
use odradek_common::unread::{ABANDONED_MS, HarmlessDeletions, ReadPosition};
use odradek_common::{Offset, TopicId, TopicIdPartition};
use odradek_metadata::Image;

use super::leaders::{EARLIEST, LATEST, LagQuery, LagReply, LaggingPartition};
use super::{GroupPosition, GroupPositions, LagWatch, TIMEOUT, locate};

/// The result of [`LagWatch::survey`].
pub(super) struct LagSurvey {
    pub assigned: GroupAssignments,
    pub bounds: TopicBounds,
    pub tally: LagTally,
    /// The positions of share groups, and those in assigned partitions without a committed offset.
    pub without_commit: GroupPositions,
    /// By group and topic, the number of partitions whose leader or share coordinator could not be queried.
    pub unknown: BTreeMap<(Arc<str>, Arc<str>), usize>,
    /// The `first_due` offsets that have to be stored.
    pub advanced: Vec<FirstDue>,
}

/// The partitions that members hold, by group and topic.
#[derive(Default)]
pub(super) struct GroupAssignments(BTreeMap<Arc<str>, BTreeMap<Arc<str>, AssignedPartitions>>);

/// Maps a partition to true once its commit has been seen.
type AssignedPartitions = BTreeMap<i32, bool>;

impl GroupAssignments {
    fn of(keys: Vec<OffsetKey>) -> Self {
        let mut all = Self::default();
        for keys in keys.chunk_by(|one, next| one.group == next.group && one.topic == next.topic) {
            let of_topic = all.0.entry(keys[0].group.clone()).or_default().entry(keys[0].topic.clone()).or_default();
            of_topic.extend(keys.iter().map(|key| (key.partition, false)));
        }
        all
    }

    /// Returns true if the group's members hold some partitions, but none of this topic.
    pub fn has_left(&self, group: &str, topic: &str) -> bool {
        self.0.get(group).is_some_and(|topics| !topics.contains_key(topic))
    }

    fn uncommitted(&self) -> Vec<OffsetKey> {
        let mut keys = Vec::new();
        for (group, topics) in &self.0 {
            for (topic, partitions) in topics {
                let partitions = partitions.iter().filter(|(_, has_commit)| !**has_commit).map(|(index, _)| *index);
                keys.extend(partitions.map(|partition| OffsetKey {
                    group: group.clone(),
                    topic: topic.clone(),
                    partition,
                }));
            }
        }
        keys
    }
}

/// The bounds of each topic's logs, indexed by partition. `None` stands for a failed query.
pub(super) struct TopicBounds(BTreeMap<TopicId, Vec<Option<LogBounds>>>);

#[derive(Clone, Copy)]
pub(super) struct LogBounds {
    log_start: i64,
    log_end: i64,
    harmless: HarmlessDeletions,
}

impl TopicBounds {
    /// Joins the replies to two queries for all partitions of the same topics.
    fn of_replies(starts: LagReply, ends: LagReply) -> Self {
        let mut topics = BTreeMap::<_, Vec<_>>::new();
        for (at, start) in starts {
            let bounds = start.zip(ends.get(&at).and_then(Option::as_ref)).map(|(start, end)| LogBounds {
                log_start: start.0,
                log_end: end.0,
                harmless: HarmlessDeletions::of_numbers(&start.1).unwrap_or_default(),
            });
            let of_topic = topics.entry(at.id.topic_id).or_default();
            assert_eq!(of_topic.len(), at.index as usize, "every queried partition has a reply");
            of_topic.push(bounds);
        }
        Self(topics)
    }

    pub fn of(&self, at: TopicIdPartition) -> Option<LogBounds> {
        *self.0.get(&at.topic_id)?.get(at.partition.0 as usize)?
    }
}

impl LogBounds {
    pub fn position(self, committed: Option<i64>) -> ReadPosition {
        ReadPosition { committed, log_start: self.log_start, log_end: self.log_end }
    }
}

impl LagWatch {
    /// Finds the position of every group in every partition in which it has a commit, a share start offset or an
    /// assigned member. The commits are also passed to `round`.
    pub(super) async fn survey(&self, image: &Arc<Image>, round: &mut MissedRound<Arc<str>>) -> LagSurvey {
        let assigned = GroupAssignments::of(self.groups.assigned());
        // Share state of deleted topics does not count as lag.
        let mut shared = BTreeSet::from_iter(self.groups.all_share_partitions());
        shared.retain(|key| image.topic(key.partition.topic_id).is_some());

        let mut topics = self.groups.committed_topics(image);
        topics.extend(assigned.0.values().flat_map(BTreeMap::keys).filter_map(|name| image.topic_id(name)));
        topics.extend(shared.iter().map(|key| key.partition.topic_id));
        let mut query = LagQuery::new();
        for topic in topics.into_iter().filter_map(|id| image.topic(id)) {
            query.extend(topic.partitions().map(|(partition, _)| {
                let id = TopicIdPartition { topic_id: topic.id, partition };
                (LaggingPartition { topic: topic.name.clone(), index: partition.0, id }, Vec::new())
            }));
        }

        // Read the positions after the log start offsets. Kafka Streams deletes records right after committing them, so
        // an older commit would look like data loss.
        let leaders = self.leaders(image);
        let starts = leaders.ask(EARLIEST, query.clone()).await;
        let summaries = self.share_states.summaries(shared, TIMEOUT).await;
        let ends = leaders.ask(LATEST, query).await;

        let mut survey = LagSurvey {
            assigned,
            bounds: TopicBounds::of_replies(starts, ends),
            tally: LagTally::new(self.series_max),
            without_commit: GroupPositions::new(),
            unknown: BTreeMap::new(),
            advanced: Vec::new(),
        };
        let recent_from_ms = self.world.timestamp().0.saturating_sub(ABANDONED_MS);
        for page in self.groups.committed(image) {
            for commits in &page {
                survey.add_commits(image, commits, recent_from_ms, round);
            }
            // Let the thread serve requests.
            if !page.is_empty() {
                tokio::task::yield_now().await;
            }
        }

        survey.add_uncommitted(image);
        summaries.into_iter().for_each(|(key, summary)| survey.add_share(image, key, summary.ok()));
        survey
    }
}

impl LagSurvey {
    /// Adds a group's commits in one topic. Those from `recent_from_ms` on are presumed to be of a running consumer.
    fn add_commits(
        &mut self,
        image: &Image,
        commits: &TopicCommits,
        recent_from_ms: i64,
        round: &mut MissedRound<Arc<str>>,
    ) {
        let TopicCommits { group, topic_id, is_standalone, partitions } = commits;
        // A topic whose first commit arrived during this round may have no bounds yet.
        let Some((topic, bounds)) = image.topic(*topic_id).zip(self.bounds.0.get(topic_id)) else { return };
        let bounds_of = |commit: &PartitionCommit| bounds[commit.partition.0 as usize].as_ref();

        let of_group = self.assigned.0.get_mut(group);
        let has_members = of_group.is_some();
        let mut assigned = of_group.and_then(|topics| topics.get_mut(&topic.name));
        let mut unknown = 0;
        let samples = partitions.iter().map(|commit| {
            let has_commit = assigned.as_mut().and_then(|assigned| assigned.get_mut(&commit.partition.0));
            let is_assigned = has_commit.map(|has_commit| *has_commit = true).is_some();
            let sample = bounds_of(commit).map(|bounds| GroupSample {
                committed: commit.offset,
                first_due: commit.first_due.unwrap_or(commit.offset),
                log_start: bounds.log_start,
                harmless: bounds.harmless,
                is_assigned,
                has_members,
                is_mirrored: commit.is_mirrored,
                is_standalone: *is_standalone,
                position_max: (commit.commit_timestamp >= recent_from_ms).then_some(bounds.log_end),
            });
            unknown += usize::from(sample.is_none());
            (commit.partition, sample)
        });
        for AdvancedDue { partition, committed, first_due } in round.sample(group, *topic_id, samples) {
            let of = OffsetKey { group: group.clone(), topic: topic.name.clone(), partition: partition.0 };
            self.advanced.push(FirstDue { of, topic_id: *topic_id, committed, first_due });
        }

        let lags = partitions.iter().filter_map(|commit| {
            Some((commit.partition.0, commit.offset, records_behind(commit.offset, bounds_of(commit)?.log_end)))
        });
        self.tally.add(group, &topic.name, lags);
        if unknown > 0 {
            self.unknown.insert((group.clone(), topic.name.clone()), unknown);
        }
    }

    /// Adds the assigned partitions without a commit. Their whole logs count as lag, but only if the group has some
    /// commit, because it may otherwise store its offsets elsewhere.
    fn add_uncommitted(&mut self, image: &Image) {
        for of in self.assigned.uncommitted() {
            let Some(at) = locate(image, &of) else { continue };
            let position = self.bounds.of(at.id).map(|bounds| bounds.position(None));
            if let Some(read) = position.filter(|_| self.tally.has_group(&of.group)) {
                let records = records_behind(read.log_start, read.log_end);
                self.tally.add(&of.group, &of.topic, [(of.partition, read.log_start, records)]);
            }
            self.add_position(of, position, None);
        }
    }

    /// Adds a share partition, whose `summary` is `None` if it could not be read.
    fn add_share(&mut self, image: &Image, key: ShareKey, summary: Option<ShareStateSummary>) {
        let TopicIdPartition { topic_id, partition } = key.partition;
        let Some(topic) = image.topic(topic_id).filter(|topic| topic.partition(partition).is_some()) else { return };
        let of = OffsetKey { group: key.group, topic: topic.name.clone(), partition: partition.0 };
        let Some((summary, bounds)) = summary.zip(self.bounds.of(key.partition)) else {
            return self.add_position(of, None, None);
        };

        let start = Some(summary.start_offset.0).filter(|start| *start >= 0);
        let lag = start.map(|start| (of.partition, start, summary.lag(Offset(bounds.log_end))));
        self.tally.add(&of.group, &of.topic, lag);
        self.add_position(of, Some(bounds.position(start)), Some(summary));
    }

    fn add_position(&mut self, of: OffsetKey, read: Option<ReadPosition>, share: Option<ShareStateSummary>) {
        match read {
            Some(read) => _ = self.without_commit.insert(of, GroupPosition { read, share, first_due: None }),
            None => *self.unknown.entry((of.group, of.topic)).or_default() += 1,
        }
    }
}
