//! The memory of an observer of one group: how long its unread records have waited, and whether it commits without members.
//!
//! One description of a group cannot tell either. `cluster::lag` passes the watch from each survey to the next, and `lag` judges by it.

use std::collections::BTreeMap;

use odradek_client::relay::groups::SHARE;
use odradek_common::TopicId;
use odradek_common::unread::{HarmlessDeletions, ReadPosition, UnreadAge, UnreadWatch};
use odradek_proto::admin::{DescribeGroupResponse, GroupOffset};
use odradek_wire::own;

use super::lag::NORMAL_MS;

/// A leader's facts about the log in which a group reads.
pub struct LogFacts {
    pub topic_id: TopicId,
    pub log_start: i64,
    /// `None` if the leader keeps no such facts.
    pub harmless: Option<HarmlessDeletions>,
    /// Of the first retained unread record, in the form of [`own::OLDEST_UNREAD`].
    pub timestamp: i64,
}

/// The judgement of one partition.
#[derive(Clone, Copy, Debug, Default)]
pub struct PartitionStanding {
    /// The unread records that the log still has. Markers alone count as 0.
    pub waiting: i64,
    /// `None` if unknown.
    pub lost: Option<i64>,
    pub age: UnreadAge,
    /// The distance of a timestamp in the future.
    pub ahead_ms: Option<i64>,
}

impl PartitionStanding {
    fn described(offset: &GroupOffset) -> Self {
        Self {
            waiting: offset.lag.or(offset.log_end).filter(|_| offset.lag_ms != Some(0)).unwrap_or(0).max(0),
            age: offset.lag_ms.map(UnreadAge::exactly).unwrap_or_default(),
            ..Default::default()
        }
    }
}

#[derive(Clone, Debug)]
struct PartitionWatch {
    topic_id: TopicId,
    committed: Option<i64>,
    log_start: i64,
    unread: UnreadWatch,
    /// `None` if the last survey lacked a fact.
    standing: Option<PartitionStanding>,
}

#[derive(Clone, Debug, Default)]
pub struct GroupWatch {
    partitions: BTreeMap<(String, i32), PartitionWatch>,
    /// The first of the latest surveys without members.
    pub(super) empty_since_ms: Option<i64>,
    /// The last of these surveys in which a commit had advanced.
    pub(super) committed_at_ms: Option<i64>,
}

impl GroupWatch {
    /// Judges each partition, and sets its `lag_ms`. A lower bound stands there once it exceeds the interval of commits.
    pub fn observe(
        &mut self,
        group: &mut DescribeGroupResponse,
        facts: impl Fn(&GroupOffset) -> Option<LogFacts>,
        now_ms: i64,
    ) {
        let mut earlier = std::mem::take(&mut self.partitions);
        let mut has_advanced = false;
        let commits = has_commits(group);
        let is_share = group.r#type == SHARE;
        let stored = group.history.iter().flat_map(|history| &history.first_due);
        let stored =
            BTreeMap::from_iter(stored.map(|due| ((&*due.topic, due.partition, due.committed), due.first_due)));
        for offset in group.offsets.iter_mut().filter(|_| commits) {
            let key = (offset.topic.clone(), offset.partition);
            let known = earlier.remove(&key);
            let (Some(log), Some(log_end)) = (facts(offset), offset.log_end) else {
                self.partitions.extend(known.map(|known| (key, PartitionWatch { standing: None, ..known })));
                continue;
            };
            let known = known.filter(|known| known.topic_id == log.topic_id);
            let committed = offset.committed;
            has_advanced |= known.as_ref().is_some_and(|known| known.committed < committed);
            let mut unread = known.map(|known| known.unread).unwrap_or_default();
            let missed = committed.filter(|_| !is_share).map(|committed| {
                let from = stored.get(&(&*offset.topic, offset.partition, committed)).copied();
                log.harmless.unwrap_or_default().missed(from.unwrap_or(committed), log.log_start)
            });
            let first_due = missed.as_ref().map(|missed| missed.start).or(committed);
            let position = ReadPosition { committed: first_due, log_start: log.log_start, log_end };
            offset.uncommitted = (committed.is_none() && !is_share).then(|| position.retained());
            let standing = if offset.delayed.is_some() {
                // Only the leader knows since when a delayed record is due.
                PartitionStanding::described(offset)
            } else {
                let stamped_ms = own::age_ms(log.timestamp, now_ms);
                let age = unread.observe(position, stamped_ms, now_ms);
                offset.lag_ms = (age.is_exact() || age.min_ms >= NORMAL_MS).then_some(age.min_ms);
                PartitionStanding {
                    waiting: if stamped_ms == Some(0) { 0 } else { position.retained() },
                    lost: None,
                    age,
                    ahead_ms: (stamped_ms.is_none() && log.timestamp > now_ms).then(|| log.timestamp - now_ms),
                }
            };
            let lost = match missed {
                // The coordinator, which has not responded, may know that these offsets had nothing for the group.
                Some(missed) if !missed.is_empty() && log.harmless.is_some() && group.history.is_none() => None,
                Some(missed) => Some(missed.end - missed.start),
                // A share group has finished some of the records after its start offset.
                None => Some(position.lost().min(offset.lag.map_or(i64::MAX, |lag| lag.max(0) + offset.delayed()))),
            };
            let standing = Some(PartitionStanding { lost, ..standing });
            let watch =
                PartitionWatch { topic_id: log.topic_id, committed, log_start: log.log_start, unread, standing };
            self.partitions.insert(key, watch);
        }
        if !group.members.is_empty() {
            self.empty_since_ms = None;
            self.committed_at_ms = None;
        } else if self.empty_since_ms.is_none() {
            // A member commits once more when it leaves.
            self.empty_since_ms = Some(now_ms);
        } else if has_advanced {
            self.committed_at_ms = Some(now_ms);
        }
    }

    /// Whether the last survey has seen the same commit before its log's start.
    pub fn was_passed(&self, offset: &GroupOffset) -> bool {
        let observed = self.partitions.get(&(offset.topic.clone(), offset.partition));
        observed.is_some_and(|known| known.committed == offset.committed && known.committed < Some(known.log_start))
    }

    /// For a partition that was not observed, only the description counts.
    pub fn standing(&self, offset: &GroupOffset) -> PartitionStanding {
        let observed = self.partitions.get(&(offset.topic.clone(), offset.partition));
        observed.and_then(|observed| observed.standing).unwrap_or_else(|| PartitionStanding::described(offset))
    }
}

/// A group without any commit may keep its offsets elsewhere, so its partitions are not judged.
pub fn has_commits(group: &DescribeGroupResponse) -> bool {
    group.offsets.iter().any(|offset| offset.committed.is_some())
}
