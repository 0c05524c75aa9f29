//! Tracks one group across surveys: how long its unread records have been waiting, and whether it commits offsets
//! without having members.
//!
//! A single description of a group reveals neither. `cluster::lag` passes the [`GroupWatch`] from each survey to the
//! next, and `lag` uses it to explain the lag.

use std::collections::BTreeMap;

use odradek_client::relay::groups::SHARE;
use odradek_common::TopicId;
use odradek_common::unread::{HarmlessDeletions, ReadPosition, UnreadAge, UnreadWatch};
use odradek_proto::admin::{DescribeGroupResponse, GroupOffset};
use odradek_wire::own;

use super::lag::NORMAL_MS;

/// What a partition's leader reports about the log that a group reads.
pub struct LogFacts {
    pub topic_id: TopicId,
    pub log_start: i64,
    /// The deleted offsets that do not count as data loss, because a client requested their deletion or they held only
    /// markers and aborted records. `None` if the leader does not track them.
    pub harmless: Option<HarmlessDeletions>,
    /// The timestamp of the first unread record that is still in the log, encoded as in [`own::OLDEST_UNREAD`].
    pub timestamp: i64,
}

/// A group's lag and data loss in one partition.
#[derive(Clone, Copy, Debug, Default)]
pub struct PartitionStanding {
    /// The number of unread records that are still in the log. It is 0 if only transaction markers are left.
    pub waiting: i64,
    /// The number of records deleted before the group read them, or `None` if unknown.
    pub lost: Option<i64>,
    /// The number of records deleted on request before the group read them, which is no data loss.
    pub skipped: i64,
    pub age: UnreadAge,
    /// How far in the future the oldest unread record's timestamp is, if it is in the future.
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
    /// The result of the last survey, or `None` if that survey could not read the partition's log.
    standing: Option<PartitionStanding>,
}

#[derive(Clone, Debug, Default)]
pub struct GroupWatch {
    partitions: BTreeMap<(String, i32), PartitionWatch>,
    /// The time of the survey since which the group has had no members, or `None` if it has members.
    pub(super) empty_since_ms: Option<i64>,
    /// The time of the last survey in which a committed offset had advanced although the group had no members.
    pub(super) committed_at_ms: Option<i64>,
}

impl GroupWatch {
    /// Updates the state of each partition from a new description of the group, and sets its `lag_ms`. If only a lower
    /// bound for the age is known, that is used once it exceeds the normal commit interval.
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

        for offset in &mut group.offsets {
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

            let mut skipped = 0;
            let mut missed = None;
            if !is_share && let Some(committed) = committed {
                let harmless = log.harmless.unwrap_or_default();
                let from = stored.get(&(&*offset.topic, offset.partition, committed)).copied().unwrap_or(committed);
                missed = Some(harmless.missed(from, log.log_start));
                skipped = deleted_on_request(harmless, committed, log.log_start);
            }
            let first_due = missed.as_ref().map(|missed| missed.start).or(committed);
            let position = ReadPosition { committed: first_due, log_start: log.log_start, log_end };
            offset.uncommitted = (committed.is_none() && !is_share).then(|| position.retained());
            if !commits {
                continue;
            }

            let standing = if offset.delayed.is_some() {
                // Only the leader knows when a delayed record became due, so use its figures.
                PartitionStanding::described(offset)
            } else {
                let stamped_ms = own::age_ms(log.timestamp, now_ms);
                let age = unread.observe(position, stamped_ms, now_ms);
                offset.lag_ms = (age.is_exact() || age.min_ms >= NORMAL_MS).then_some(age.min_ms);
                PartitionStanding {
                    waiting: if stamped_ms == Some(0) { 0 } else { position.retained() },
                    lost: None,
                    skipped: 0,
                    age,
                    ahead_ms: (stamped_ms.is_none() && log.timestamp > now_ms).then(|| log.timestamp - now_ms),
                }
            };

            let lost = match missed {
                // The loss is unknown without the coordinator's history, which may show that these offsets held nothing
                // for the group.
                Some(missed) if !missed.is_empty() && log.harmless.is_some() && group.history.is_none() => None,
                Some(missed) => Some(missed.end - missed.start),
                // A share group may have finished some of the records after its start offset, so its loss is capped by
                // its lag.
                None => Some(position.lost().min(offset.lag.map_or(i64::MAX, |lag| lag.max(0) + offset.delayed()))),
            };
            let standing = Some(PartitionStanding { lost, skipped, ..standing });
            let watch =
                PartitionWatch { topic_id: log.topic_id, committed, log_start: log.log_start, unread, standing };
            self.partitions.insert(key, watch);
        }

        if !group.members.is_empty() {
            self.empty_since_ms = None;
            self.committed_at_ms = None;
        } else if self.empty_since_ms.is_none() {
            // Ignore commits in this first survey without members, because a member commits once more when it leaves.
            self.empty_since_ms = Some(now_ms);
        } else if has_advanced {
            self.committed_at_ms = Some(now_ms);
        }
    }

    /// Returns true if the last survey already saw this same committed offset below the log start offset.
    pub fn was_passed(&self, offset: &GroupOffset) -> bool {
        let observed = self.partitions.get(&(offset.topic.clone(), offset.partition));
        observed.is_some_and(|known| known.committed == offset.committed && known.committed < Some(known.log_start))
    }

    /// Returns a partition's state from the last survey, or derives it from `offset` alone if the partition was not
    /// observed.
    pub fn standing(&self, offset: &GroupOffset) -> PartitionStanding {
        let observed = self.partitions.get(&(offset.topic.clone(), offset.partition));
        observed.and_then(|observed| observed.standing).unwrap_or_else(|| PartitionStanding::described(offset))
    }
}

/// Returns the number of offsets from `committed` on that a DeleteRecords request has removed, as far as the present
/// leader knows. The coordinator's `first_due` cannot replace that, because it also covers aborted records.
fn deleted_on_request(harmless: HarmlessDeletions, committed: i64, log_start: i64) -> i64 {
    let [requested_end, ..] = harmless.numbers();
    let end = log_start.min(requested_end);
    ReadPosition { committed: Some(committed), log_start: end, log_end: end }.lost()
}

/// Returns true if the group has any committed offset. A group without one may store its offsets elsewhere, so its lag
/// is not assessed.
pub fn has_commits(group: &DescribeGroupResponse) -> bool {
    group.offsets.iter().any(|offset| offset.committed.is_some())
}
