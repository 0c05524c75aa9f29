//! The obstacles and warnings of a promotion, found without I/O in observations of both sides.
//!
//! A partition that either side has not answered for is an obstacle too.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use odradek_client::text::counted;
use odradek_common::{ApiError, ErrorCode, TopicPartition};
use odradek_metadata::Topic;
use odradek_metadata::mirrors::Mirror;
use odradek_proto::admin::PromotionFinding;
use odradek_proto::broker::{MirrorPartitionReport, MirrorTroubleKind};

use super::{LogEnds, SourceObservation};
use crate::mirrors::reports::PartitionReports;
use crate::mirrors::sides::{at_source, partitions_of};

const FINDINGS_PER_KIND_MAX: usize = 20;
/// A producer counts as a writer if its last batch is at most this much older than the partition's last one.
const WRITER_AGE_MS_MAX: i64 = 5_000;

#[derive(Default)]
pub struct PromotionFindings(Vec<PromotionFinding>);

impl PromotionFindings {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn add(&mut self, kind: &str, message: String) -> &mut PromotionFinding {
        self.0.push_mut(PromotionFinding { kind: kind.to_owned(), message, ..Default::default() })
    }

    pub(super) fn add_at(&mut self, kind: &str, at: &TopicPartition, message: String) -> &mut PromotionFinding {
        let finding = self.add(kind, message);
        finding.topic = at.topic.clone();
        finding.partition = Some(at.partition.0);
        finding
    }

    /// The findings by kind. One finding sums up the rest of a long list.
    pub fn into_list(mut self) -> Vec<PromotionFinding> {
        let mut list = Vec::new();
        while let Some(kind) = self.0.first().map(|first| first.kind.clone()) {
            let mut of_kind = self.0.extract_if(.., |finding| finding.kind == kind);
            list.extend(of_kind.by_ref().take(FINDINGS_PER_KIND_MAX));
            let rest = Vec::from_iter(of_kind);
            if !rest.is_empty() {
                let records = rest.iter().filter_map(|finding| finding.records).reduce(i64::saturating_add);
                let sum = records.map(|count| format!(", with {}", self::records(count))).unwrap_or_default();
                let message = format!("and {} more of this kind{sum}", rest.len());
                list.push(PromotionFinding { kind, records, message, ..Default::default() });
            }
        }
        list
    }

    /// The states that only an operator ends.
    pub(super) fn add_halts(&mut self, mirror: &Mirror, topics: &[Arc<Topic>]) {
        let name = &mirror.name;
        if mirror.is_paused {
            self.add("paused", format!("the mirror is paused; run `odradek mirror resume {name}`"));
        }
        if let Some(stop) = &mirror.stop {
            self.add("stopped", format!("the mirror is stopped: {}", stop.detail));
        }
        for (topic, stop) in topics.iter().filter_map(|topic| Some((&topic.name, topic.mirrored()?.stop()?))) {
            let message = format!("topic {topic} is stopped: {}; resume it, delete it, or fail it over", stop.detail);
            self.add("stopped", message).topic = topic.to_string();
        }
    }

    pub(super) fn add_gaps(&mut self, topics: &[Arc<Topic>]) {
        for (topic, mirrored) in topics.iter().filter_map(|topic| Some((&topic.name, topic.mirrored()?))) {
            for (index, gap) in
                mirrored.partitions.iter().flat_map(|(index, it)| it.gaps.iter().map(move |gap| (index, gap)))
            {
                let at = TopicPartition::new(&**topic, index.0);
                let message = format!(
                    "{at}: the source deleted the offsets {} to {} before they were copied",
                    gap.start,
                    gap.end.plus(-1)
                );
                self.add_at("missing", &at, message).records = Some(gap.end.0 - gap.start.0);
            }
        }
    }

    pub(super) fn add_changes(&mut self, first: &SourceObservation, last: &SourceObservation) {
        self.add_writes(&first.source_ends, &last.source_ends);
        for (name, group) in &last.groups.groups {
            // The metadata of an offset may change without a consumer's progress, and the last one is copied in any case.
            let former = |at| Some(first.groups.groups.get(name)?.positions.get(at)?.offset);
            if group.positions.iter().any(|(at, position)| former(at) != Some(position.offset)) {
                self.add("commits", format!("group {name} still commits offsets at the source")).group = name.clone();
            }
        }
    }

    pub(super) fn add_writes(&mut self, before: &LogEnds, after: &LogEnds) {
        for (at, _) in after.partitions.iter().filter(|(_, end)| end.is_ok()) {
            match growth(before, after, at) {
                Some(0) => {}
                Some(count @ 1..) => {
                    self.add_at("writes", at, format!("{at} has received {} at the source", records(count))).records =
                        Some(count);
                }
                _ => _ = self.add_at("unknown", at, format!("{at} has not been watched for the whole quiet time")),
            }
        }
    }

    /// Names the producers of the last copied batches in partitions that have grown. Only idempotent producers have ids.
    pub(super) fn add_writers(
        &mut self,
        first: &SourceObservation,
        last: &SourceObservation,
        reports: &PartitionReports,
    ) {
        for topic in &last.topics {
            let mut writers = BTreeMap::<i64, BTreeSet<i32>>::new();
            let grown = partitions_of(topic).filter(|at| growth(&first.source_ends, &last.source_ends, at) > Some(0));
            for report in grown.filter_map(|at| reports.of(topic, at.partition)) {
                let latest_ms = report.recent_producers.first().map_or(0, |latest| latest.last_timestamp_ms);
                for producer in report
                    .recent_producers
                    .iter()
                    .filter(|it| latest_ms.saturating_sub(it.last_timestamp_ms) <= WRITER_AGE_MS_MAX)
                {
                    writers.entry(producer.producer_id).or_default().insert(report.partition);
                }
            }
            for (producer, partitions) in writers {
                let message = format!(
                    "producer {producer} is among the last writers of {} at the source, in {}",
                    topic.name,
                    counted(partitions.len(), "partition")
                );
                self.add("producer", message).topic = topic.name.to_string();
            }
        }
    }

    /// The lag and the open transactions of one partition.
    pub(super) fn add_arrears(
        &mut self,
        at: &TopicPartition,
        last: &SourceObservation,
        stable: &LogEnds,
        report: Option<&MirrorPartitionReport>,
    ) -> Result<(), ApiError> {
        let end = last.source_ends.of(at).map_err(at_source)?.offset;
        let stable = stable.of(at).map_err(at_source)?.offset;
        let lag = end - last.local_ends.of(at)?.offset;
        let report = report.ok_or_else(|| {
            ApiError::new(ErrorCode::LeaderNotAvailable, format!("the leader of {at} has not reported"))
        })?;
        if let Some(trouble) = report.trouble.as_ref().filter(|it| it.kind() == MirrorTroubleKind::Diverged) {
            self.add_at("stopped", at, format!("{at}: {}", trouble.message));
        } else if lag > 0 {
            let cause = report.trouble.as_ref().map(|trouble| format!(": {}", trouble.message)).unwrap_or_default();
            self.add_at("lag", at, format!("{at} lags by {}{cause}", records(lag))).records = Some(lag);
        } else if lag < 0 && self.0.first().is_none_or(|first| first.kind != "writes") {
            self.add_at("writes", at, format!("{at} has records beyond offset {end}, where the source has just ended"));
        }
        let open = report.open_transactions.iter().min_by_key(|producer| producer.transaction_start);
        if stable < end {
            let owner = open
                .filter(|it| it.transaction_start == stable)
                .map(|it| format!(" of producer {}", it.producer_id))
                .unwrap_or_default();
            self.add_at("transaction", at, format!("{at} has an open transaction{owner} from offset {stable}"));
        } else if let Some(open) = open.filter(|_| lag == 0) {
            let message =
                format!("{at} has not received the end of the transaction from offset {}", open.transaction_start);
            self.add_at("transaction", at, message);
        }
        Ok(())
    }
}

pub(super) fn records(count: i64) -> String {
    counted(count as usize, "record")
}

fn growth(before: &LogEnds, after: &LogEnds, at: &TopicPartition) -> Option<i64> {
    Some(after.of(at).ok()?.offset - before.of(at).ok()?.offset)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_list_keeps_every_kind_and_the_sum_of_its_records() {
        let mut findings = PromotionFindings::default();
        for partition in 0..1_000 {
            findings.add_at("lag", &TopicPartition::new("t", partition), String::new()).records = Some(2);
        }
        findings.add("paused", String::new());
        let list = findings.into_list();
        assert_eq!(list.iter().filter_map(|finding| finding.records).sum::<i64>(), 2_000);
        assert_eq!(list[20].message, "and 980 more of this kind, with 1,960 records");
        assert_eq!((list.len(), list[21].kind.as_str()), (22, "paused"));
    }
}
