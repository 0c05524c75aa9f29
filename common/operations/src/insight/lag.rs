//! Assesses a group: its lag with the evidence that explains it, the records that it has lost, and what is unknown.
//!
//! `status`, `group why`, and the console's pages, charts and alarms all get this from [`GroupFacts::explain_at`].
//!
//! The reason describes the partition that lags most. It states what was observed, and names a cause only if that is
//! proven. Obstacles outside the consumers are checked before the consumers' speed.

use std::collections::{BTreeMap, BTreeSet};

use odradek_client::relay::groups::SHARE;
use odradek_client::text::units::count;
use odradek_client::text::{counted, quote};
use odradek_common::ErrorCode;
use odradek_common::unread::UnreadAge;
use odradek_proto::admin::{DescribeGroupResponse, GroupOffset};
use serde::Serialize;

use super::evidence::HealthVerdict;
use super::group_watch::{GroupWatch, PartitionStanding, has_commits};
use super::queue::QueueTotals;
use super::{ReaderClock, span};

/// A time lag below this is normal. Consumers commit every 5 s by default, so even a healthy member appears to lag by
/// several seconds.
pub(super) const NORMAL_MS: i64 = 10_000;
/// A single member is named only if it lags at least this many times more than every other member.
const OUTLIER_FACTOR: i64 = 5;
/// A late group's rebalances within this time are mentioned, if there are at least `REBALANCES_MIN`. It exceeds three
/// times the default `max.poll.interval.ms`, after which a stuck member leaves.
pub const RECENT_MS: i64 = 1_200_000;
const REBALANCES_MIN: usize = 3;
/// A group that existed for less than this is treated as a throwaway, such as a console consumer's.
const THROW_AWAY_MS: i64 = 300_000;

/// The oldest open transaction of a partition. `read_committed` consumers stop at its first offset.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct OpenTransaction {
    /// `None` if no coordinator reports the transaction.
    pub transactional_id: Option<String>,
    pub producer_id: i64,
    pub first_offset: i64,
    pub started_ms: Option<i64>,
    /// The lowest committed offset from which only markers and aborted records are known to precede the transaction.
    #[serde(skip)]
    pub reached_from: i64,
}

/// The oldest open transaction of each partition, by topic and partition index.
pub type OpenTransactions = BTreeMap<(String, i32), OpenTransaction>;

pub struct GroupFacts<'a> {
    /// The group's description, including its rebalance history if the coordinator keeps one.
    pub group: &'a DescribeGroupResponse,
    /// An earlier description of the group and its age in milliseconds, from which rates are computed.
    pub earlier: Option<(&'a DescribeGroupResponse, i64)>,
    pub transactions: &'a OpenTransactions,
    /// The group's tracker, which must already have observed `group`.
    pub watch: &'a GroupWatch,
}

/// What explains a group's lag. All rates are in records per second.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
#[serde(tag = "kind", rename_all = "snake_case")]
pub enum LagReason {
    CaughtUp,
    #[default]
    NoCommits,
    /// Nothing is left to read, because the unread records were deleted.
    Lost,
    /// Nothing is left to read, because a committed offset lies beyond the log end offset.
    BeyondEnd,
    /// A member is assigned a partition that has records, but has never committed an offset for it.
    Uncommitted,
    Unavailable {
        partition: i32,
        error: String,
    },
    NoMembers {
        since_ms: Option<i64>,
    },
    /// The group has no members, but offsets are committed for it, as by consumers that use `assign()`.
    Standalone {
        /// The time of the last survey in which a committed offset had advanced.
        committed_at_ms: Option<i64>,
        observed_ms: i64,
    },
    Rebalancing {
        since_ms: Option<i64>,
    },
    /// A streams group assigns no tasks, because a topic of its topology is missing or has the wrong partition count.
    NotReady,
    Unassigned,
    /// The group has read everything before an open transaction.
    OpenTransaction(OpenTransaction),
    /// Records of a share group are held back because their dead letters cannot be written.
    Held {
        records: i64,
    },
    /// The members of a share group do not acknowledge records before their acquisition locks expire.
    LocksExpire {
        locks: i64,
    },
    /// The members of a share group release records, or lose their connections.
    Redelivered {
        records: i64,
    },
    /// The lag is no more than the normal interval between commits explains.
    Reading,
    /// One member lags much more than the others. Whether it is slow or has more to read is not known.
    #[serde(rename = "slow_member")]
    OneMember {
        member: String,
        partitions: usize,
        rate: Option<u64>,
        others_rate: Option<u64>,
    },
    /// The partition that lags most has not advanced, whatever the others do.
    Stalled {
        partition: i32,
        observed_ms: i64,
    },
    TooSlow {
        read_rate: u64,
        write_rate: u64,
    },
    CatchingUp {
        remaining_ms: i64,
    },
    /// The group lags, but no single member stands out, and its rates are unknown.
    Behind {
        partitions: usize,
        of: usize,
    },
}

/// Records that were deleted before the group committed them.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct RecordLoss {
    /// The total over the topics that the group reads. It is an upper bound, because it includes transaction markers
    /// and offsets removed by compaction.
    pub records: i64,
    /// The affected topic, if exactly one topic lost records.
    pub topic: Option<String>,
}

impl RecordLoss {
    fn text(&self, fate: &str) -> String {
        let of = self.topic.as_ref().map(|topic| format!(" of {topic}")).unwrap_or_default();
        let (bound, verb) = if self.records == 1 { ("", "was") } else { ("up to ", "were") };
        format!("{bound}{}{of} {verb} {fate}", counted(self.records as usize, "record"))
    }
}

/// A partition in which the age of the oldest unread record is not known exactly.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct LagDoubt {
    pub topic: String,
    pub partition: i32,
    #[serde(flatten)]
    pub cause: DoubtCause,
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
#[serde(tag = "kind", rename_all = "snake_case")]
pub enum DoubtCause {
    Uncommitted {
        records: i64,
    },
    ClockAhead {
        ahead_ms: i64,
    },
    /// The record has no timestamp, or the leader has not reported it.
    Undated,
    /// The committed offset is beyond the log end, because the log has lost records or the offset belongs to another
    /// log. The group may skip the next records.
    BeyondEnd {
        committed: i64,
        log_end: i64,
    },
}

#[derive(Clone, Debug, Default, Serialize)]
pub struct GroupLag {
    pub group: String,
    #[serde(skip)]
    pub is_share: bool,
    pub members: usize,
    /// The number of a share group's records that are not yet due. They are not included in `lag`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub delayed: Option<i64>,
    /// The delivery counters of a share group. `None` for other group types, or if no leader reports them.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub queue: Option<QueueTotals>,
    /// The number of unread records, or `None` if unknown.
    pub lag: Option<i64>,
    /// The age of the oldest unread record of the partition that `reason` explains. `None` if unknown.
    pub lag_ms: Option<i64>,
    /// The topic of the partition that `reason` explains.
    pub topic: Option<String>,
    pub reason: LagReason,
    pub loss: Option<RecordLoss>,
    /// The unread records that were deleted on request. They are no data loss, and do not affect the verdict.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub deleted_on_request: Option<RecordLoss>,
    pub doubt: Option<LagDoubt>,
    /// The number of rebalances within [`RECENT_MS`], if the group is late and there were several.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub recent_rebalances: Option<usize>,
    /// The producer IDs of the open transactions that the group has reached, in any partition.
    #[serde(skip)]
    pub reached_producers: Vec<i64>,
    /// The time since which the group is known to have had neither members nor commits.
    #[serde(skip)]
    pub idle_since_ms: Option<i64>,
    /// True if the data loss ledger has an unacknowledged loss for this group. If the coordinator does not report that,
    /// as without a ledger or after it has overflowed, true if a member is assigned a partition with `loss`.
    #[serde(skip)]
    pub is_loss_open: bool,
    /// True if the group had members only briefly, and is now empty.
    #[serde(skip)]
    pub is_throw_away: bool,
    /// The age of the oldest unread record across all topics that the group reads.
    #[serde(skip)]
    pub age: UnreadAge,
    /// True if the committed offset could be compared with the log start offset in every partition, so that `loss` is
    /// reliable.
    #[serde(skip)]
    pub is_loss_known: bool,
}

/// Returns the total of unread records. A partition without a committed offset counts with its whole log, if that is
/// known. Returns `None` if there is no committed offset at all, or the lag of a committed offset is unknown.
pub fn total_records(offsets: &[GroupOffset]) -> Option<i64> {
    let lags = committed(offsets).map(unread_records);
    let of_commits = lags.reduce(|sum, lag| Some(sum?.saturating_add(lag?)))??;
    Some(offsets.iter().filter_map(|offset| offset.uncommitted).fold(of_commits, i64::saturating_add))
}

/// Returns the unread records of one partition. Without a committed offset, this is an upper bound.
pub fn unread_records(offset: &GroupOffset) -> Option<i64> {
    offset.lag.or(offset.uncommitted).map(|records| records.max(0))
}

/// Returns the number of delayed records that are not yet due, or `None` if there are none.
pub fn total_delayed(offsets: &[GroupOffset]) -> Option<i64> {
    offsets.iter().filter_map(|offset| offset.delayed).reduce(i64::saturating_add).filter(|sum| *sum > 0)
}

/// Returns the age of the oldest unread record in the partitions with a committed offset. Returns `None` if there are
/// none, if the age is unknown in one of them, or if it is 0 but doubtful.
pub fn longest_ms(offsets: &[GroupOffset]) -> Option<i64> {
    let longest = committed(offsets).map(|offset| offset.lag_ms).reduce(|longest, age| Some(longest?.max(age?)))?;
    // An age of 0 is not trustworthy if another partition has no committed offset, or the unread records were deleted.
    let is_doubtful = |one: &GroupOffset| one.lag.map_or(one.log_end > Some(0), |lag| lag > 1);
    longest.filter(|age| *age > 0 || !offsets.iter().any(is_doubtful))
}

/// Returns the offset from which the group reads at the earliest: the committed one, or else the log start offset.
pub(crate) fn earliest_position(offset: &GroupOffset) -> Option<i64> {
    offset.committed.or_else(|| Some(offset.log_end? - offset.uncommitted?))
}

fn committed(offsets: &[GroupOffset]) -> impl Iterator<Item = &GroupOffset> {
    offsets.iter().filter(|offset| offset.committed.is_some())
}

/// Returns a group's position for computing rates: the committed offset, plus, in a share group, the number of finished
/// records after the start offset.
fn progress(offset: &GroupOffset) -> Option<i64> {
    let finished = offset.log_end.zip(offset.lag).map(|(end, lag)| end - lag - offset.delayed());
    finished.or(offset.committed)
}

/// Returns true if a partition may lag by more than the normal commit interval explains.
fn is_late(standing: PartitionStanding) -> bool {
    standing.waiting > 0 && standing.age.max_ms.is_none_or(|age| age >= NORMAL_MS)
}

type JudgedPartition<'a> = (&'a GroupOffset, PartitionStanding);

/// Sums the deleted records that `count` returns for each partition. Returns `None` if there are none.
fn deleted(partitions: &[JudgedPartition<'_>], count: fn(&PartitionStanding) -> i64) -> Option<RecordLoss> {
    let losses = partitions.iter().filter(|(_, standing)| count(standing) > 0);
    let records = losses.clone().map(|(_, standing)| count(standing)).reduce(i64::saturating_add)?;
    let topics: BTreeSet<&String> = losses.map(|(offset, _)| &offset.topic).collect();
    let topic = if topics.len() == 1 { topics.into_iter().next().cloned() } else { None };
    Some(RecordLoss { records, topic })
}

/// Returns the most serious uncertainty about the time lag: a committed offset beyond the log end, or else the
/// partition whose oldest unread record may be oldest.
fn doubt(partitions: &[JudgedPartition<'_>]) -> Option<LagDoubt> {
    for (offset, _) in partitions {
        if let Some((committed, log_end)) = offset.committed.zip(offset.log_end).filter(|(at, end)| at > end) {
            let cause = DoubtCause::BeyondEnd { committed, log_end };
            return Some(LagDoubt { topic: offset.topic.clone(), partition: offset.partition, cause });
        }
    }
    let doubtful = partitions.iter().filter(|(_, it)| it.waiting > 0 && !it.age.is_exact() && it.lost <= Some(0));
    let (offset, standing) = doubtful.max_by_key(|(_, it)| (it.age.max_ms.unwrap_or(i64::MAX), it.waiting))?;
    let cause = match (offset.committed, standing.ahead_ms) {
        (None, _) => DoubtCause::Uncommitted { records: standing.waiting },
        (_, Some(ahead_ms)) => DoubtCause::ClockAhead { ahead_ms },
        _ => DoubtCause::Undated,
    };
    Some(LagDoubt { topic: offset.topic.clone(), partition: offset.partition, cause })
}

impl GroupFacts<'_> {
    pub fn explain_at(&self, now_ms: i64) -> GroupLag {
        let group = self.group;
        let mut lag = GroupLag {
            group: group.group.clone(),
            is_share: group.r#type == SHARE,
            members: group.members.len(),
            delayed: total_delayed(&group.offsets),
            queue: QueueTotals::of(&group.offsets),
            reason: if self.is_not_ready() { LagReason::NotReady } else { LagReason::NoCommits },
            ..Default::default()
        };

        let mut partitions: Vec<_> = group.offsets.iter().map(|one| (one, self.watch.standing(one))).collect();
        // Find the partition that lags most. One whose log end is unknown ranks first. Late partitions that are
        // assigned rank next, so that old offsets of a topic that the group no longer reads do not hide one that it
        // does read.
        let worst = partitions.iter().copied().max_by_key(|&(one, it)| {
            let is_held = !one.member_id.is_empty();
            (one.log_end.is_none(), is_late(it) && is_held, is_late(it), it.waiting > 0, one.lag_ms, one.lag)
        });
        lag.reached_producers = group.offsets.iter().filter_map(|one| Some(self.reached(one)?.producer_id)).collect();
        let Some((worst, standing)) = has_commits(group).then_some(worst).flatten() else {
            if let Some((one, open)) = group.offsets.iter().find_map(|one| Some((one, self.reached(one)?))) {
                lag.topic = Some(one.topic.clone());
                lag.reason = LagReason::OpenTransaction(open.clone());
            }
            return GroupLag { is_loss_known: true, ..lag };
        };

        let read = BTreeSet::from_iter(self.assigned().map(|one| &one.topic));
        partitions.retain(|(one, _)| read.is_empty() || read.contains(&one.topic));
        lag.loss = deleted(&partitions, |standing| standing.lost.unwrap_or(0));
        lag.deleted_on_request = deleted(&partitions, |standing| standing.skipped);
        lag.doubt = doubt(&partitions);
        lag.is_loss_known = partitions.iter().all(|(_, standing)| standing.lost.is_some());
        lag.age = partitions.iter().fold(UnreadAge::exactly(0), |age, (_, standing)| age.older(standing.age));
        lag.lag = total_records(&group.offsets).filter(|records| *records > 0 || lag.doubt.is_none());
        lag.lag_ms = worst.lag_ms.filter(|age| *age > 0 || lag.loss.is_none());
        lag.topic = Some(worst.topic.clone());

        let is_beyond = matches!(lag.doubt, Some(LagDoubt { cause: DoubtCause::BeyondEnd { .. }, .. }));
        lag.reason = match self.reason(worst, standing, now_ms) {
            LagReason::CaughtUp if lag.loss.is_some() => LagReason::Lost,
            LagReason::CaughtUp if is_beyond => LagReason::BeyondEnd,
            reason => reason,
        };
        if is_beyond {
            lag.age.max_ms = None;
            lag.lag_ms = lag.lag_ms.filter(|age| *age > 0);
        }

        let is_held = partitions.iter().any(|(one, standing)| standing.lost > Some(0) && !one.member_id.is_empty());
        lag.is_loss_open =
            group.history.as_ref().and_then(|history| history.open_losses).map_or(is_held, |open| open > 0);
        lag.recent_rebalances = if is_late(standing) { self.recent_rebalances(now_ms) } else { None };
        lag.idle_since_ms = self.idle_since_ms();
        lag.is_throw_away = self.lifetime_ms().is_some_and(|lifetime_ms| lifetime_ms < THROW_AWAY_MS);
        lag
    }

    /// Returns the time from the first member joining to the last one leaving, or `None` unless the history includes
    /// both.
    fn lifetime_ms(&self) -> Option<i64> {
        let all = &self.group.history.as_ref()?.rebalances;
        let first = all.first().filter(|first| first.from_epoch <= 1 && first.outcome != "loaded")?;
        let last = all.last().filter(|last| last.outcome == "empty")?;
        Some(last.at_ms.saturating_sub(first.at_ms))
    }

    fn reason(&self, worst: &GroupOffset, standing: PartitionStanding, now_ms: i64) -> LagReason {
        let history = self.group.history.as_ref();
        let queue = QueueTotals::of(&self.group.offsets).unwrap_or_default();

        if worst.log_end.is_none() {
            LagReason::Unavailable { partition: worst.partition, error: worst.error.clone() }
        } else if self.is_not_ready() {
            LagReason::NotReady
        } else if standing.waiting == 0 {
            LagReason::CaughtUp
        } else if queue.held > 0 && (queue.letters == 0 || is_late(standing)) {
            LagReason::Held { records: queue.held }
        } else if let Some(open) = self.reached(worst) {
            LagReason::OpenTransaction(open.clone())
        } else if self.group.members.is_empty() {
            self.standalone(now_ms).unwrap_or(LagReason::NoMembers { since_ms: history.and_then(|it| it.emptied_ms) })
        } else if self.group.state != "Stable" {
            let running = history.and_then(|it| it.rebalances.last()).filter(|last| last.outcome == "open");
            LagReason::Rebalancing { since_ms: running.map(|running| running.at_ms) }
        } else if worst.member_id.is_empty() {
            LagReason::Unassigned
        } else if let Some(failing) = queue.failing(worst, is_late(standing)) {
            failing
        } else if !is_late(standing) {
            LagReason::Reading
        } else if worst.committed.is_none() {
            LagReason::Uncommitted
        } else if self.group.r#type == SHARE {
            // Members of a share group share their partitions, so no single one can stand out.
            self.all_members(worst)
        } else {
            self.one_member(worst).unwrap_or_else(|| self.all_members(worst))
        }
    }

    fn is_not_ready(&self) -> bool {
        self.group.state == "NotReady"
    }

    /// Returns true if a group without members may be used with `assign()`: either no member has ever joined, so it has
    /// no protocol type, or it was seen committing.
    fn may_be_standalone(&self) -> bool {
        self.group.protocol_type.is_empty() || self.watch.committed_at_ms.is_some() && self.group.r#type != SHARE
    }

    fn standalone(&self, now_ms: i64) -> Option<LagReason> {
        let committed_at_ms = self.watch.committed_at_ms;
        let observed_ms = self.watch.empty_since_ms.map_or(0, |since| now_ms.saturating_sub(since).max(0));
        self.may_be_standalone().then_some(LagReason::Standalone { committed_at_ms, observed_ms })
    }

    /// Returns the open transaction before which the group has read everything in this partition. A later commit shows
    /// that the group reads uncommitted records, and a group whose members have gone waits for nothing.
    fn reached(&self, offset: &GroupOffset) -> Option<&OpenTransaction> {
        let open = self.transactions.get(&(offset.topic.clone(), offset.partition))?;
        let has_reader = !self.group.members.is_empty() || self.may_be_standalone();
        (has_reader && (open.reached_from..=open.first_offset).contains(&earliest_position(offset)?)).then_some(open)
    }

    /// Takes the time from the coordinator, which stores it. Without that, only the surveys' own observation counts.
    fn idle_since_ms(&self) -> Option<i64> {
        let stored = self.group.history.as_ref().and_then(|history| history.emptied_ms.max(history.committed_ms));
        let since_ms = stored.or(self.watch.empty_since_ms.max(self.watch.committed_at_ms));
        if self.group.members.is_empty() { since_ms } else { None }
    }

    fn recent_rebalances(&self, now_ms: i64) -> Option<usize> {
        let all = self.group.history.as_ref()?.rebalances.iter();
        let count = all.filter(|one| one.outcome != "loaded" && now_ms.saturating_sub(one.at_ms) < RECENT_MS).count();
        (count >= REBALANCES_MIN).then_some(count)
    }

    fn assigned(&self) -> impl Iterator<Item = &GroupOffset> {
        self.group.offsets.iter().filter(|offset| !offset.member_id.is_empty())
    }

    fn one_member(&self, worst: &GroupOffset) -> Option<LagReason> {
        let is_own = |offset: &GroupOffset| offset.member_id == worst.member_id;
        let distance = |offset: &GroupOffset| if worst.lag_ms.is_some() { offset.lag_ms } else { offset.lag };
        let others = || self.assigned().filter(|offset| !is_own(offset) && offset.committed.is_some());
        if others().filter_map(distance).max()?.saturating_mul(OUTLIER_FACTOR) > distance(worst)? {
            return None;
        }
        let peers = others().map(|offset| &offset.member_id).collect::<BTreeSet<_>>().len();
        let others_rate = self.rate(|offset| !is_own(offset), |offset| offset.committed);
        Some(LagReason::OneMember {
            member: self.name_of(&worst.member_id),
            partitions: self.assigned().filter(|offset| is_own(offset)).count(),
            rate: self.rate(is_own, |offset| offset.committed).map(|rate| rate.round() as u64),
            others_rate: others_rate.map(|sum| (sum / peers as f64).round() as u64),
        })
    }

    fn all_members(&self, worst: &GroupOffset) -> LagReason {
        let rates = self.rate(|_| true, progress).zip(self.rate(|_| true, |offset| offset.log_end));
        match rates.zip(self.rate(|offset| offset == worst, progress).zip(self.earlier)) {
            None => LagReason::Behind {
                partitions: self.assigned().filter(|offset| is_late(self.watch.standing(offset))).count(),
                of: self.assigned().count(),
            },
            Some((_, (0.0, (_, observed_ms)))) => LagReason::Stalled { partition: worst.partition, observed_ms },
            Some(((read, written), _)) if read > written => {
                let records: f64 = self.assigned().filter_map(unread_records).map(|records| records as f64).sum();
                LagReason::CatchingUp { remaining_ms: (records / (read - written) * 1_000.0) as i64 }
            }
            Some(((read, written), _)) => {
                LagReason::TooSlow { read_rate: read.round() as u64, write_rate: written.round() as u64 }
            }
        }
    }

    /// Returns how fast `offset` advances, in records per second, summed over the assigned partitions that `is_chosen`
    /// selects.
    fn rate(&self, is_chosen: impl Fn(&GroupOffset) -> bool, offset: fn(&GroupOffset) -> Option<i64>) -> Option<f64> {
        let (earlier, elapsed_ms) = self.earlier.filter(|(_, elapsed_ms)| *elapsed_ms > 0)?;
        let before: BTreeMap<_, _> = earlier.offsets.iter().map(|one| ((&one.topic, one.partition), one)).collect();
        let advances = self.assigned().filter(|one| is_chosen(one)).filter_map(|one| {
            Some(offset(one)?.saturating_sub(offset(before.get(&(&one.topic, one.partition))?)?).max(0) as f64)
        });
        advances.reduce(|sum, advance| sum + advance).map(|records| records * 1_000.0 / elapsed_ms as f64)
    }

    /// Returns a display name for a member: its instance ID, or else its client ID if that is unique, or else its
    /// member ID.
    fn name_of(&self, member_id: &str) -> String {
        let members = &self.group.members;
        let is_unique =
            |id: &&str| !id.is_empty() && members.iter().filter(|other| other.client_id == *id).count() == 1;
        let member = members.iter().find(|member| member.member_id == member_id);
        let name = member.and_then(|one| one.instance_id.as_deref().or(Some(one.client_id.as_str()).filter(is_unique)));
        name.unwrap_or(member_id).to_owned()
    }
}

impl GroupLag {
    /// Returns `Bad` if the group has lost records, and otherwise the verdict on its lag.
    pub fn verdict(&self, late_ms: i64) -> HealthVerdict {
        if self.loss.is_some() { HealthVerdict::Bad } else { self.lateness(late_ms) }
    }

    /// Returns `Bad` if the oldest unread record is at least `late_ms` old, `Good` if it is certainly younger, and
    /// otherwise `Unknown`.
    pub fn lateness(&self, late_ms: i64) -> HealthVerdict {
        let late_ms = late_ms.max(1);
        if self.age.min_ms >= late_ms {
            HealthVerdict::Bad
        } else if self.age.max_ms.is_some_and(|age| age < late_ms) {
            HealthVerdict::Good
        } else {
            HealthVerdict::Unknown
        }
    }

    /// Sorts groups worst first. A lag of unknown age ranks just after data loss, because it may be the worst.
    pub fn sort(groups: &mut [Self]) {
        let rank = |one: &Self| match one.reason {
            _ if one.loss.is_some() => (i64::MAX, one.lag),
            LagReason::CaughtUp => (0, None),
            LagReason::NoCommits => (1, None),
            _ => (one.lag_ms.unwrap_or(i64::MAX - 1), one.lag),
        };
        groups.sort_by(|a, b| rank(b).cmp(&rank(a)).then_with(|| a.group.cmp(&b.group)));
    }

    /// Whether the group is known to be less than a second behind, and has neither missed nor given up any records.
    pub fn is_current(&self) -> bool {
        self.reason != LagReason::NotReady
            && self.deleted_on_request.is_none()
            && self.queue.is_none_or(|queue| !queue.has_given_up())
            && self.verdict(1_000) == HealthVerdict::Good
            && self.lag_ms.is_some_and(|age| age < 1_000)
    }

    /// Returns true if read and write rates would make the cause of the lag more precise.
    pub fn needs_rates(&self) -> bool {
        matches!(self.reason, LagReason::Behind { .. } | LagReason::OneMember { rate: None, .. })
    }

    /// Returns true if a second survey would explain the lag better.
    pub fn needs_sample(&self) -> bool {
        self.needs_rates() || matches!(self.reason, LagReason::Standalone { committed_at_ms: None, .. })
    }

    /// Describes the group's data loss, any uncertainty, and the cause of its lag, as one line of text.
    pub fn why(&self, clock: ReaderClock) -> String {
        let loss = self.loss.as_ref().map(|loss| loss.text("deleted unread"));
        let requested = self.deleted_on_request.as_ref().map(|deleted| deleted.text("deleted unread, on request"));

        let doubt = self.doubt.as_ref().map(|LagDoubt { topic, partition, cause }| match *cause {
            DoubtCause::Uncommitted { records } => {
                format!("{topic}:{partition} has {} and no commit", counted(records as usize, "record"))
            }
            DoubtCause::ClockAhead { ahead_ms } => {
                format!("the timestamps of {topic}:{partition} are {} ahead", span(ahead_ms))
            }
            DoubtCause::Undated => format!("the next record of {topic}:{partition} has no known time"),
            DoubtCause::BeyondEnd { committed, log_end } => {
                format!("its offset {committed} lies beyond the end of {topic}:{partition}, which is {log_end}")
            }
        });

        let is_told = matches!(self.reason, LagReason::Lost | LagReason::BeyondEnd)
            || self.reason == LagReason::Uncommitted && doubt.is_some();
        let reason = (!is_told).then(|| self.reason_text(clock));
        let delayed = self.delayed.map(|records| format!("{} not due yet", counted(records as usize, "record")));
        let events = self.queue.iter().flat_map(|queue| queue.events(&self.reason)).map(|event| event.text());
        let rebalances = self.recent_rebalances.map(|count| format!("{count} rebalances within {}", span(RECENT_MS)));
        let parts = [loss, requested, doubt, reason, rebalances, delayed];
        parts.into_iter().flatten().chain(events).collect::<Vec<_>>().join("; ")
    }

    fn reason_text(&self, clock: ReaderClock) -> String {
        let topic = self.topic.as_deref().unwrap_or_default();
        match &self.reason {
            LagReason::NoCommits if self.is_share => "no start offsets".to_owned(),
            LagReason::Reading if self.is_share => "normal between delivery and acknowledgement".to_owned(),
            LagReason::Stalled { partition, observed_ms } if self.is_share => {
                format!("no record of {topic}:{partition} was finished within {}", span(*observed_ms))
            }
            LagReason::NotReady => {
                "not ready: a topic of its topology is missing, or has the wrong partition count".to_owned()
            }
            LagReason::CaughtUp if self.deleted_on_request.is_some() => "nothing is left to read".to_owned(),
            LagReason::CaughtUp => "caught up".to_owned(),
            LagReason::NoCommits => "no committed offsets".to_owned(),
            LagReason::Unavailable { partition, error } if error == ErrorCode::OffsetNotAvailable.name() => {
                format!("the end of {topic}:{partition} is unknown until enough replicas are in sync")
            }
            LagReason::Unavailable { partition, error } => format!("{topic}:{partition} cannot be read ({error})"),
            LagReason::NoMembers { since_ms } => format!("no members{}", clock.since(*since_ms)),
            LagReason::Lost => "the unread records were deleted".to_owned(),
            LagReason::BeyondEnd => "an offset lies beyond its log's end".to_owned(),
            LagReason::Uncommitted => format!("a partition of {topic} has no commit"),
            LagReason::Standalone { committed_at_ms: Some(at_ms), .. } => {
                format!("commits without members, as with assign(); the last at {}", clock.at(*at_ms))
            }
            LagReason::Standalone { observed_ms: ..NORMAL_MS, .. } => {
                "no members; consumers that use assign() may run".to_owned()
            }
            LagReason::Standalone { observed_ms, .. } => {
                format!("no members, and no commit within {}", span(*observed_ms))
            }
            LagReason::Rebalancing { since_ms } => format!("rebalancing{}", clock.since(*since_ms)),
            LagReason::Unassigned => format!("no member reads {topic}"),
            LagReason::OpenTransaction(open) => {
                let owner = open.transactional_id.clone().unwrap_or_else(|| format!("producer {}", open.producer_id));
                let age = open.started_ms.map(|started| format!(" for {}", span(clock.now_ms - started)));
                let doubt = if self.lag.is_none() { ", if the group uses read_committed" } else { "" };
                format!("open transaction of {owner}{}{doubt}", age.unwrap_or_default())
            }
            LagReason::Held { records } => {
                format!("{} held until dead letters can be written", counted(*records as usize, "record"))
            }
            LagReason::LocksExpire { locks } => {
                format!(
                    "members do not acknowledge in time: {} expired within 10 min",
                    counted(*locks as usize, "lock")
                )
            }
            LagReason::Redelivered { records } => {
                format!(
                    "members have failed at {}, which the group delivers again",
                    counted(*records as usize, "record")
                )
            }
            LagReason::Reading => "normal between two commits".to_owned(),
            LagReason::OneMember { member, partitions, rate, others_rate } => {
                let rates = rate.zip(*others_rate);
                let rates = rates.map(|(own, others)| format!(", {} records/s, others {}", count(own), count(others)));
                format!(
                    "one member lags: {member} ({}{})",
                    counted(*partitions, "partition"),
                    rates.unwrap_or_default()
                )
            }
            LagReason::Stalled { partition, observed_ms } => {
                format!("no commit of {topic}:{partition} advanced within {}", span(*observed_ms))
            }
            LagReason::TooSlow { read_rate, write_rate } => {
                format!("members read {} records/s, producers write {}", count(*read_rate), count(*write_rate))
            }
            LagReason::CatchingUp { remaining_ms } => format!("catching up, about {} to go", span(*remaining_ms)),
            LagReason::Behind { partitions, of } => format!("members are behind on {partitions} of {of} partitions"),
        }
    }

    /// Returns the command that shows more about the cause of the lag.
    pub fn next_command(&self) -> String {
        let topic = self.topic.as_deref().unwrap_or_default();
        match &self.reason {
            _ if self.loss.is_some() => command("group describe", &self.group),
            LagReason::NotReady => command("group describe --topology", &self.group),
            LagReason::Held { .. } => "odradek status".to_owned(),
            LagReason::LocksExpire { .. } => {
                format!("odradek config get {} --all", quote(&format!("group/{}", self.group)))
            }
            LagReason::CaughtUp | LagReason::Reading | LagReason::Redelivered { .. } if self.is_share => {
                self.next_for_queue()
            }
            LagReason::Unavailable { .. } => command("topic describe", topic),
            LagReason::OpenTransaction(OpenTransaction { transactional_id: Some(id), .. }) => {
                command("txn describe", id)
            }
            LagReason::OpenTransaction(_) => format!("odradek txn find-hanging --topic={}", quote(topic)),
            LagReason::NoMembers { since_ms: Some(_) } | LagReason::Rebalancing { since_ms: Some(_) } => {
                command("group describe --history", &self.group)
            }
            _ if self.recent_rebalances.is_some() => command("group describe --history", &self.group),
            _ => command("group describe", &self.group),
        }
    }

    fn next_for_queue(&self) -> String {
        match self.queue.unwrap_or_default() {
            QueueTotals { lost: 1.., .. } => "odradek loss list".to_owned(),
            QueueTotals { letters: 1.., .. } => command("dlq list", &self.group),
            _ if self.delayed.is_some() => command("group delayed", &self.group),
            _ => command("group describe", &self.group),
        }
    }
}

/// Formats an `odradek` command with `name`, quoted if necessary, as its last argument.
pub fn command(words: &str, name: &str) -> String {
    format!("odradek {words} {}{}", if name.starts_with('-') { "-- " } else { "" }, quote(name))
}

#[cfg(test)]
mod tests {
    use odradek_proto::admin::{GroupHistory, GroupMember, Rebalance};

    use super::*;
    use crate::insight::CLOCK;

    /// Each partition has its member, committed offset, log end and age in seconds.
    fn group(partitions: &[(&str, i64, i64, i64)]) -> DescribeGroupResponse {
        let mut group = DescribeGroupResponse {
            state: "Stable".to_owned(),
            protocol_type: "consumer".to_owned(),
            ..Default::default()
        };
        for (partition, &(member, committed, end, age)) in (0..).zip(partitions) {
            group
                .members
                .extend((!member.is_empty()).then(|| GroupMember { member_id: member.into(), ..Default::default() }));
            group.offsets.push(GroupOffset {
                topic: "orders".to_owned(),
                partition,
                member_id: member.to_owned(),
                committed: Some(committed),
                log_end: Some(end),
                lag: Some(end - committed),
                lag_ms: Some(age * 1_000),
                ..Default::default()
            });
        }
        group
    }

    #[test]
    fn a_queue_has_causes_of_its_own_and_tells_what_it_has_given_up() {
        use odradek_proto::admin::QueueStanding as Standing;
        let quiet = Standing::default();
        for (start, age, queue, expected) in [
            (10, 0, quiet, "caught up"),
            (5, 1, Standing { held: 2, ..quiet }, "2 records held until dead letters can be written"),
            (
                5,
                60,
                Standing { retrying: 1, expired: 3, retried: 3, ..quiet },
                "members do not acknowledge in time: 3 locks expired within 10 min",
            ),
            (
                5,
                1,
                Standing { retrying: 5, retried: 9, ..quiet },
                "members have failed at 5 records, which the group delivers again",
            ),
            (
                5,
                1,
                Standing { retrying: 1, retried: 1, ..quiet },
                "normal between delivery and acknowledgement; 1 record retried within 10 min",
            ),
            (10, 0, Standing { dropped: 7, ..quiet }, "caught up; 7 records dropped without a dead letter within 1 h"),
            (
                10,
                0,
                Standing { lost: 4, letters: 1, ..quiet },
                "caught up; 4 unfinished records deleted within 1 h; 1 dead letter within 10 min",
            ),
        ] {
            let mut jobs = DescribeGroupResponse { r#type: SHARE.to_owned(), ..group(&[("a", start, 10, age)]) };
            jobs.offsets[0].queue = Some(queue);
            assert_eq!(why(&jobs, None), expected);
        }
    }

    /// A transaction is open at offset 700 of partition 0, after five markers and aborted records.
    fn why(group: &DescribeGroupResponse, earlier: Option<&DescribeGroupResponse>) -> String {
        let transactional_id = Some("pay-3".to_owned());
        let started_ms = Some(CLOCK.now_ms - 3_000);
        let open =
            OpenTransaction { transactional_id, producer_id: 1, first_offset: 700, started_ms, reached_from: 695 };
        let transactions = &[(("orders".to_owned(), 0), open)].into();
        let earlier = earlier.map(|earlier| (earlier, 10_000));
        GroupFacts { group, earlier, transactions, watch: &GroupWatch::default() }.explain_at(CLOCK.now_ms).why(CLOCK)
    }

    #[test]
    fn one_description_gives_a_reason() {
        for (partitions, expected) in [
            (&[][..], "no committed offsets"),
            (&[("", 5, 5, 0)], "caught up"),
            (&[("", 0, 5, 60)], "no members"),
            (&[("a", 0, 5, 4), ("b", 5, 5, 0)], "normal between two commits"),
            (&[("a", 0, 5, 60), ("b", 4, 5, 2), ("", 0, 5, 9_000)], "one member lags: a (1 partition)"),
            (&[("a", 0, 5, 60), ("b", 0, 5, 50)], "members are behind on 2 of 2 partitions"),
            (&[("a", 5, 5, 0), ("", 0, 5, 50)], "no member reads orders"),
            (&[("a", 700, 800, 3)], "open transaction of pay-3 for 3 s"),
            (&[("a", 695, 800, 60)], "open transaction of pay-3 for 3 s"),
            (&[("", 700, 800, 60)], "no members"),
            (&[("a", 701, 800, 3)], "normal between two commits"),
            (&[("a", 694, 800, 60)], "members are behind on 1 of 1 partitions"),
        ] {
            assert_eq!(why(&group(partitions), None), expected, "{partitions:?}");
        }

        let mut fresh = group(&[("a", 0, 800, 60), ("a", 5, 5, 0)]);
        let first = &mut fresh.offsets[0];
        (first.committed, first.lag, first.uncommitted) = (None, None, Some(100));
        assert_eq!(why(&fresh, None), "open transaction of pay-3 for 3 s", "its log starts at the transaction");
        fresh.offsets.truncate(1);
        assert_eq!(why(&fresh, None), "open transaction of pay-3 for 3 s, if the group uses read_committed");
    }

    #[test]
    fn two_descriptions_give_rates() {
        let earlier = group(&[("a", 0, 1_000, 60), ("b", 0, 1_000, 60)]);
        for (partitions, expected) in [
            (
                [("a", 100, 1_000, 60), ("b", 1_000, 1_000, 0)],
                "one member lags: a (1 partition, 10 records/s, others 100)",
            ),
            ([("a", 0, 1_000, 70), ("b", 0, 1_000, 60)], "no commit of orders:0 advanced within 10 s"),
            ([("a", 0, 1_000, 70), ("a", 900, 1_000, 20)], "no commit of orders:0 advanced within 10 s"),
            ([("a", 50, 1_100, 60), ("b", 50, 1_100, 60)], "members read 10 records/s, producers write 20"),
            ([("a", 200, 1_000, 60), ("b", 200, 1_000, 60)], "catching up, about 40 s to go"),
        ] {
            assert_eq!(why(&group(&partitions), Some(&earlier)), expected);
        }
    }

    #[test]
    fn partitions_without_a_commit_count_in_the_lag_and_in_the_arrivals() {
        // One member works through the first of four partitions, and each receives two records a second.
        let at = |committed, end| {
            let mut group = group(&[("a", committed, end, 60); 4]);
            for one in &mut group.offsets[1..] {
                (one.committed, one.lag, one.lag_ms, one.uncommitted) = (None, None, None, Some(end));
            }
            group
        };
        assert_eq!(total_records(&at(30, 2_270).offsets), Some(9_050));
        for (committed, expected) in [
            (30, "members read 3 records/s, producers write 8"),
            (980, &*format!("catching up, about {} to go", span(90_000))),
        ] {
            let said = why(&at(committed, 2_270), Some(&at(0, 2_250)));
            assert!(said.ends_with(expected), "{said}");
        }
    }

    #[test]
    fn a_share_group_advances_behind_its_start_offset_and_blames_no_member() {
        let share = |lag, delayed, age| {
            let mut group = group(&[("a", 0, 1_000, age), ("b", 1_000, 1_000, 0)]);
            group.offsets[0].lag = Some(lag);
            group.offsets[0].delayed = delayed;
            DescribeGroupResponse { r#type: SHARE.to_owned(), ..group }
        };
        for (later, expected) in [
            (share(1_000, None, 70), "no record of orders:0 was finished within 10 s"),
            (share(500, None, 70), "catching up, about 10 s to go"),
            (share(400, Some(600), 70), "no record of orders:0 was finished within 10 s; 600 records not due yet"),
            (share(0, Some(1), 0), "caught up; 1 record not due yet"),
        ] {
            assert_eq!(why(&later, Some(&share(1_000, None, 60))), expected);
        }
    }

    #[test]
    fn a_streams_group_that_is_not_ready_says_so_with_and_without_commits() {
        for partitions in [&[][..], &[("a", 5, 5, 0)], &[("a", 0, 5, 60)]] {
            let group = DescribeGroupResponse { state: "NotReady".to_owned(), ..group(partitions) };
            assert!(why(&group, None).starts_with("not ready"), "{partitions:?}");
        }
    }

    #[test]
    fn a_member_with_two_of_three_even_partitions_shows_its_share() {
        let earlier = group(&[("a", 0, 1_000, 60), ("a", 0, 1_000, 60), ("b", 1_000, 1_000, 0)]);
        let later = group(&[("a", 750, 2_000, 60), ("a", 750, 2_000, 60), ("b", 2_000, 2_000, 0)]);
        assert_eq!(why(&later, Some(&earlier)), "one member lags: a (2 partitions, 150 records/s, others 100)");
    }

    #[test]
    fn the_history_dates_a_reason_and_counts_recent_rebalances() {
        let behind = "members are behind on 1 of 1 partitions";
        for (member, state, outcome, ages_s, expected) in [
            ("", "Empty", "loaded", &[10][..], "no members since -90s"),
            ("a", "Reconciling", "open", &[90], "rebalancing since -90s"),
            ("a", "Stable", "stable", &[30, 20, 10], &format!("{behind}; 3 rebalances within 20 min")),
            ("a", "Stable", "stable", &[3_000, 20, 10], behind),
        ] {
            let at = |age_s: &i64| CLOCK.now_ms - age_s * 1_000;
            let rebalance = |age_s| Rebalance { at_ms: at(age_s), outcome: outcome.to_owned(), ..Default::default() };
            let rebalances = ages_s.iter().map(rebalance).collect();
            let history = Some(GroupHistory { rebalances, emptied_ms: Some(at(&90)), ..Default::default() });
            let group = DescribeGroupResponse { state: state.to_owned(), history, ..group(&[(member, 0, 5, 60)]) };
            assert_eq!(why(&group, None), expected);
        }
    }

    #[test]
    fn missing_numbers_are_unknown_and_not_zero() {
        assert_eq!((total_records(&[GroupOffset::default()]), longest_ms(&[])), (None, None));
        assert_eq!(longest_ms(&group(&[("a", 100, 10_000, 0)]).offsets), None, "the records are deleted");
        let mut group = group(&[("a", 0, 5, 60), ("b", 90, 5, 0)]);
        assert_eq!(total_records(&group.offsets), Some(5), "a commit beyond the end hides no lag");
        (group.offsets[1].log_end, group.offsets[1].lag, group.offsets[1].lag_ms) = (None, None, None);
        assert_eq!(total_records(&group.offsets), None);
        assert!(why(&group, None).starts_with("orders:1 cannot be read"));
    }
}
