//! The records that an action deletes, and the groups that have not read them.
//!
//! A deletion, an emptying and a shorter retention all cut the start off partitions. [`RecordLoss::of`] judges such cuts without I/O.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use odradek_client::backlog::{Backlog, UnfinishedCounts};
use odradek_client::cluster::lag::LagSurvey;
use odradek_client::cluster::topics::logs::{self, TopicOffsets};
use odradek_client::relay::groups::SHARE;
use odradek_common::TopicPartition;
use odradek_proto::admin::{DescribeGroupResponse, GroupOffset, OffsetPosition};

use super::selection::TopicSelection;
use crate::pages::groups::queue::discarded;
use crate::prelude::*;
use crate::watch::{ClusterPart, TopicSummary};

/// The groups that get a sentence of their own.
const GROUPS_SHOWN_MAX: usize = 5;
/// A producer that was silent for this long is not mentioned.
const PRODUCER_IDLE_MS_MAX: u64 = 600_000;

/// The part of each partition that stays. `None` is no limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct KeptRecords {
    pub ms: Option<u64>,
    pub bytes: Option<u64>,
}

impl KeptRecords {
    pub const NOTHING: Self = Self { ms: Some(0), bytes: Some(0) };
}

/// Invariant: `start <= first_kept <= end`.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct PartitionCut {
    start: i64,
    first_kept: i64,
    end: i64,
    /// The age of the cut, if a time decides it.
    age_ms: Option<u64>,
    /// The size of all replicas.
    bytes: Option<u64>,
}

impl PartitionCut {
    /// `at_time` is the first offset within the kept time. A limit of bytes assumes records of equal size.
    fn new((start, end): (i64, i64), at_time: i64, size: Option<u64>, replicas: usize, kept: KeptRecords) -> Self {
        let end = end.max(start);
        let by_size = match (kept.bytes, size) {
            (Some(0), _) => end,
            (Some(limit), Some(size)) if limit < size => end - share((end - start) as u64, limit, size) as i64,
            _ => start,
        };
        Self {
            start,
            first_kept: at_time.max(by_size).clamp(start, end),
            end,
            age_ms: kept.ms.filter(|_| at_time >= by_size),
            bytes: size.map(|size| size * replicas as u64),
        }
    }

    /// The number of unread records that a group loses, and the time in which they were written.
    fn unread(&self, offset: &GroupOffset) -> Option<(u64, Option<u64>)> {
        let next = offset.committed?.max(self.start);
        let lost = u64::try_from(self.first_kept - next).ok().filter(|lost| *lost > 0)?;
        let span = offset.lag_ms.map(|lag_ms| match self.age_ms {
            Some(age_ms) => (lag_ms.max(0) as u64).saturating_sub(age_ms),
            None => share(lag_ms.max(0) as u64, lost, (self.end - next) as u64),
        });
        Some((lost, span))
    }
}

fn share(amount: u64, part: u64, whole: u64) -> u64 {
    (u128::from(amount) * u128::from(part) / u128::from(whole.max(1))) as u64
}

#[derive(Debug, Default, PartialEq)]
pub struct RecordLoss {
    pub records: u64,
    /// The size of all replicas. `None` if a size is unknown.
    bytes: Option<u64>,
    /// The longest time first.
    unread: Vec<UnreadRecords>,
    /// Those of share groups, which are not in `unread`.
    unfinished: Vec<(String, UnfinishedCounts)>,
    /// The partitions whose leaders did not respond.
    pub unknown_partitions: usize,
    has_unknown_groups: bool,
}

#[derive(Debug, PartialEq)]
struct UnreadRecords {
    group: String,
    records: u64,
    span_ms: Option<u64>,
}

impl RecordLoss {
    /// Reads the offsets of these topics and of their groups.
    pub async fn read(v: &Visit, from: &mut TopicSelection, kept: &[(String, KeptRecords)]) -> PageResult<Self> {
        let names: Vec<String> = kept.iter().map(|(name, _)| name.clone()).collect();
        let starts = logs::offsets(&mut from.brokers, &names, OffsetPosition::LogStart, None).await?;
        let ends = logs::offsets(&mut from.brokers, &names, OffsetPosition::LogEnd, None).await?;
        let at_times = offsets_at_times(v, from, kept).await?;
        let mut cuts = BTreeMap::new();
        let mut unknown_partitions = 0;
        let mut groups = BTreeSet::new();
        for (topic, kept) in kept.iter().filter_map(|(name, kept)| Some((from.topic(name)?, *kept))) {
            groups.extend(topic.groups.iter().cloned());
            for (index, partition) in (0..).zip(&topic.partitions) {
                let at = (topic.name.clone(), index);
                let cut = || {
                    let start = (*starts.get(&at)?)?;
                    let end = (*ends.get(&at)?)?;
                    let at_time = match kept.ms {
                        None => start,
                        Some(0) => end,
                        Some(_) => at_times.get(&at)?.unwrap_or(end),
                    };
                    Some(PartitionCut::new((start, end), at_time, partition.bytes, partition.replicas.len(), kept))
                };
                match cut() {
                    Some(cut) => drop(cuts.insert(at, cut)),
                    None => unknown_partitions += 1,
                }
            }
        }
        let groups = Vec::from_iter(groups);
        let survey =
            if groups.is_empty() { None } else { LagSurvey::read(&mut from.brokers, &groups, None).await.ok() };
        let described: Vec<_> = groups.iter().filter_map(|group| survey.as_ref()?.description(group)).collect();
        let has_unknown_groups = described.len() < groups.len() || !from.snapshot.is_fresh(ClusterPart::Groups);
        let (queues, others): (Vec<_>, Vec<_>) = described.into_iter().partition(|group| group.r#type == SHARE);
        let first_kept = |at: &TopicPartition| Some(cuts.get(&(at.topic.clone(), at.partition.0))?.first_kept);
        let mut unfinished = Vec::new();
        for queue in queues {
            unfinished.push((queue.group.clone(), Backlog::count(&v.cluster().await?, &queue.group, first_kept).await));
        }
        Ok(Self { unknown_partitions, has_unknown_groups, unfinished, ..Self::of(&cuts, &others) })
    }

    fn of(cuts: &BTreeMap<(String, i32), PartitionCut>, groups: &[&DescribeGroupResponse]) -> Self {
        let lost = |cut: &PartitionCut| (cut.first_kept - cut.start) as u64;
        let bytes = cuts.values().map(|cut| match lost(cut) {
            0 => Some(0),
            lost => Some(share(cut.bytes?, lost, (cut.end - cut.start) as u64)),
        });
        let unread = groups.iter().map(|group| {
            let losses = group.offsets.iter().filter_map(|at| cuts.get(&(at.topic.clone(), at.partition))?.unread(at));
            let (records, span_ms) = losses.fold((0, None), |sum, one| (sum.0 + one.0, one.1.max(sum.1)));
            UnreadRecords { group: group.group.clone(), records, span_ms }
        });
        let mut unread: Vec<_> = unread.filter(|unread| unread.records > 0).collect();
        unread.sort_by_key(|unread| Reverse((unread.span_ms, unread.records)));
        Self { records: cuts.values().map(lost).sum(), bytes: bytes.sum(), unread, ..Self::default() }
    }

    /// Retention deletes whole segments, so its loss `is_upper_limit`.
    pub fn effects(&self, v: &Reader, is_upper_limit: bool) -> Vec<ActionEffect> {
        let mut effects: Vec<_> = self.unread.iter().take(GROUPS_SHOWN_MAX).map(|unread| unread.effect(v)).collect();
        if let Some(others) = self.unread.get(GROUPS_SHOWN_MAX..).filter(|others| !others.is_empty()) {
            let groups = ui::some_of(v, others.iter().map(|unread| ui::group(&unread.group)));
            let text = say!(v, { "Further groups lose unread records: "(groups) }, {
                "其他丢失未读记录的消费组："(groups)
            });
            effects.push(ActionEffect::bad(v.t("unread", "未读"), text));
        }
        effects.extend(self.unfinished.iter().filter_map(|(group, counts)| discarded(v, group, *counts)));
        effects.extend(self.amount(v, is_upper_limit));
        if self.unknown_partitions > 0 {
            let count = v.counted(self.unknown_partitions, "partition", "个分区");
            let text = tr!(
                v,
                "The loss of {count} is unknown, because no leader responds.",
                "{count}没有响应的 Leader，损失未知。"
            );
            effects.push(ActionEffect::warn(v.t("unknown", "未知"), text));
        }
        if self.has_unknown_groups {
            let text = v.t(
                "Some groups cannot be read now. They may have unread records.",
                "部分消费组暂时无法读取，可能还有未读记录。",
            );
            effects.push(ActionEffect::warn(v.t("unknown", "未知"), text));
        }
        effects
    }

    fn amount(&self, v: &Reader, is_upper_limit: bool) -> Option<ActionEffect> {
        let tag = v.t("records", "记录");
        if self.records == 0 {
            let text = v.t("No present record is deleted.", "现有记录不会被删除。");
            return (self.unknown_partitions == 0).then(|| ActionEffect::plain(tag, text));
        }
        let count = v.counted(self.records, "record is|records are", "条记录");
        let up_to = if is_upper_limit { v.t("Up to ", "最多 ") } else { "" };
        let text = match self.bytes.map(|bytes| v.bytes(bytes)) {
            Some(size) => tr!(v, "{up_to}{count} deleted, which frees {size}", "{up_to}{count}将被删除，释放 {size}"),
            None => tr!(v, "{up_to}{count} deleted", "{up_to}{count}将被删除"),
        };
        let effect = ActionEffect::bad(tag, html! { b { (text) } });
        Some(if is_upper_limit {
            effect.note(v.t("Brokers delete whole segments, within minutes.", "Broker 会在几分钟内按整段删除。"))
        } else {
            effect
        })
    }
}

impl UnreadRecords {
    fn effect(&self, v: &Reader) -> ActionEffect {
        let group = ui::group(&self.group);
        let records = v.counted(self.records, "record", "条记录");
        let span = self.span_ms.filter(|ms| *ms >= 2000).map(|ms| v.span_words(ms as i64));
        let amount = span.as_ref().unwrap_or(&records);
        let verb = if amount.starts_with("1 ") { " is deleted" } else { " are deleted" };
        let text = say!(v,
            { b { (amount) " that " (group) " has not read" (verb) } },
            { b { (group) " 尚未读取的 " (amount) @if span.is_some() { "的记录" } "将被删除" } });
        let effect = ActionEffect::bad(v.t("unread", "未读"), text);
        if span.is_some() { effect.note(records) } else { effect }
    }
}

/// The first offset within the kept time of each partition. Topics with the same time share a request.
async fn offsets_at_times(
    v: &Visit,
    from: &mut TopicSelection,
    kept: &[(String, KeptRecords)],
) -> PageResult<TopicOffsets> {
    let mut by_time = BTreeMap::<u64, Vec<String>>::new();
    for (name, ms) in kept.iter().filter_map(|(name, kept)| Some((name, kept.ms.filter(|ms| *ms > 0)?))) {
        by_time.entry(ms).or_default().push(name.clone());
    }
    let mut offsets = TopicOffsets::new();
    for (ms, names) in by_time {
        // Negative times stand for positions in Kafka's protocol.
        let time = v.now_ms.saturating_sub_unsigned(ms).max(0);
        offsets.extend(logs::offsets(&mut from.brokers, &names, OffsetPosition::AtTime, Some(time)).await?);
    }
    Ok(offsets)
}

/// The clients that write to these topics, with the `consequence` for them. Apache Kafka names no clients, so only a rate is known.
pub fn writers(v: &Reader, topics: &[TopicSummary], consequence: &str) -> Option<ActionEffect> {
    let active = topics.iter().flat_map(|topic| &topic.producers).filter(|one| one.idle_ms < PRODUCER_IDLE_MS_MAX);
    let clients: BTreeSet<&str> = active.map(|one| one.client_id.as_deref().unwrap_or("…")).collect();
    let rate: f64 = topics.iter().filter_map(|topic| topic.rates.records_in).sum();
    let names = ui::some_of(v, clients.iter().map(ui::name));
    let records = v.rate(rate);
    let text = match (clients.is_empty(), rate > 0.0) {
        (true, false) => return None,
        (true, true) => say!(v, { "Records arrive at " (records) "." }, { "记录正以 " (records) " 的速率写入。" }),
        (false, true) => {
            say!(v, { "Records arrive at " (records) " from " (names) "." }, { (names) " 正以 " (records) " 写入。" })
        }
        (false, false) => {
            say!(v, { "Written in the last 10 minutes by " (names) "." }, { (names) " 在最近 10 分钟内写入过。" })
        }
    };
    Some(ActionEffect::warn(v.t("producers", "生产者"), text).note(consequence))
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR_MS: u64 = 3_600_000;

    /// The loss of a partition with the offsets 100 to 1,100 in 2 replicas of 10,000 bytes.
    fn loss(kept: KeptRecords, at_time: i64, committed: Option<i64>) -> RecordLoss {
        let cut = PartitionCut::new((100, 1100), at_time, Some(10_000), 2, kept);
        let lag_ms = Some(3 * HOUR_MS as i64);
        let offsets = vec![GroupOffset { topic: "orders".to_owned(), committed, lag_ms, ..Default::default() }];
        let group = DescribeGroupResponse { group: "billing".to_owned(), offsets, ..Default::default() };
        RecordLoss::of(&BTreeMap::from([(("orders".to_owned(), 0), cut)]), &[&group])
    }

    #[test]
    fn a_group_loses_the_records_between_its_offset_and_the_cut() {
        let one_hour = KeptRecords { ms: Some(HOUR_MS), bytes: None };
        let size = |bytes| KeptRecords { bytes: Some(bytes), ..one_hour };
        for (kept, at_time, committed, records, bytes, unread) in [
            (KeptRecords::NOTHING, 1100, Some(500), 1000, 20_000, Some((600, 3 * HOUR_MS))),
            (KeptRecords::NOTHING, 1100, Some(0), 1000, 20_000, Some((1000, 3 * HOUR_MS))),
            (KeptRecords::NOTHING, 1100, Some(1100), 1000, 20_000, None),
            (KeptRecords::NOTHING, 1100, None, 1000, 20_000, None),
            (one_hour, 900, Some(500), 800, 16_000, Some((400, 2 * HOUR_MS))),
            (one_hour, 900, Some(950), 800, 16_000, None),
            (one_hour, 100, Some(0), 0, 0, None),
            (size(3000), 200, Some(500), 700, 14_000, Some((300, 3 * HOUR_MS / 2))),
            (size(20_000), 200, Some(500), 100, 2000, None),
        ] {
            let loss = loss(kept, at_time, committed);
            let found = loss.unread.first().map(|one| (one.records, one.span_ms.expect("a span")));
            assert_eq!((loss.records, loss.bytes, found), (records, Some(bytes), unread), "{kept:?} {committed:?}");
        }
    }

    #[test]
    fn the_first_effect_names_the_time_and_the_group() {
        let loss = loss(KeptRecords { ms: Some(HOUR_MS), bytes: None }, 900, Some(500));
        let text = loss.effects(&Reader::fixed(Language::English, 0), true).remove(0).text.into_string();
        assert!(text.starts_with("<b>2 hours that ") && text.contains("billing"), "{text}");
        assert!(text.contains("has not read are deleted") && text.contains("400 records"), "{text}");
    }
}
