//! Keeps a restore from committing an offset beyond the end of its log. A group with such an offset would skip the new
//! records below it, as soon as the log has grown past it. In a log that may have been refilled, no record
//! counts as read.
//!
//! The offset is lowered instead of left out, because a group without one starts at the latest record by default.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use odradek_client::admin::{Admin, PAGE};
use odradek_client::backup::contents::{ClusterContents, OffsetsEntry};
use odradek_client::error::ClientError;
use odradek_client::text::{counted, some_of};
use odradek_proto::admin::OffsetPosition;

use super::RestoreOptions;
use super::plan::offsets_by_partition;
use super::refills::RefilledLogs;
use crate::cluster::BrokerClient;
use crate::cluster::topics::logs;
use crate::cluster::unserved::StrayHolders;

/// The start and the end of each log, by topic and partition.
type LogRanges = BTreeMap<(String, i32), Range<i64>>;

/// The groups that have an offset beyond the end of a log, each with that log's topic.
pub type GroupsBeyond = BTreeSet<(String, String)>;

/// Finds the saved offsets beyond the logs that the cluster has or the restore creates empty, and lowers them unless
/// `options` keeps them. Logs from the object store were checked by its survey, and [`fit_adopted`] checks stray logs.
pub async fn fit(
    admin: &mut Admin,
    brokers: &mut BrokerClient,
    options: &RestoreOptions,
    saved: &mut ClusterContents,
    present: &ClusterContents,
    strays: &BTreeMap<String, StrayHolders>,
) -> Result<GroupsBeyond, ClientError> {
    let counts = BTreeMap::from_iter(present.topics.iter().map(|topic| (&topic.id, topic.replicas.len())));
    let committed = offsets_by_partition(present);
    let mut existing = BTreeMap::new();
    let mut ranges = LogRanges::new();
    for entry in &saved.offsets {
        for one in entry.partitions.iter().filter(|one| one.offset > 0) {
            let found = committed.get(&(entry.group.as_str(), entry.topic_id.as_str(), one.partition));
            if found.is_some_and(|found| options.merge || found.offset == one.offset) {
                continue;
            }
            let at = (entry.topic.clone(), one.partition);
            if counts.get(&entry.topic_id).is_some_and(|count| (one.partition as usize) < *count) {
                existing.insert(at, entry.topic_id.clone());
            } else if options.source.is_none() && !strays.contains_key(&entry.topic_id) {
                ranges.insert(at, 0..0);
            }
        }
    }
    ranges.extend(read_ranges(brokers, existing.keys().cloned().collect()).await?);
    if options.source.is_none() && !existing.is_empty() {
        let refilled = RefilledLogs::read(admin, &saved.header, &present.header).await?;
        for (at, log) in &mut ranges {
            if existing.get(at).is_some_and(|topic_id| refilled.contains(topic_id, at.1)) {
                log.end = log.start;
            }
        }
    }

    // A file does not tell whether an existing log has the old records or new ones, so the group reads all of them.
    let lowered = |log: &Range<i64>| if options.source.is_none() { log.start } else { log.end };
    let beyond = find_beyond(&saved.offsets, &ranges);
    if !options.keep_offsets {
        lower(&mut saved.offsets, &ranges, lowered);
    }
    Ok(beyond)
}

/// Lowers the offsets in the topics that have adopted stray logs, whose ends are unknown until they have leaders.
pub async fn fit_adopted(
    brokers: &mut BrokerClient,
    offsets: &mut [OffsetsEntry],
    adopted: &BTreeMap<String, i32>,
) -> Result<GroupsBeyond, ClientError> {
    let mut partitions = BTreeSet::new();
    for entry in offsets.iter().filter(|entry| adopted.contains_key(&entry.topic_id)) {
        partitions.extend(entry.partitions.iter().map(|one| (entry.topic.clone(), one.partition)));
    }
    let ranges = read_ranges(brokers, partitions).await?;
    let beyond = find_beyond(offsets, &ranges);
    lower(offsets, &ranges, |log| log.end);
    Ok(beyond)
}

/// Describes what happens to the offsets `beyond`, as far as they are among those that the restore writes.
pub fn note(beyond: &GroupsBeyond, written: &[OffsetsEntry], are_kept: bool) -> Option<String> {
    let affected = written.iter().filter(|entry| beyond.contains(&(entry.group.clone(), entry.topic.clone())));
    let groups = BTreeSet::from_iter(affected.map(|entry| &entry.group));
    if groups.is_empty() {
        return None;
    }

    let count = counted(groups.len(), "group");
    let names = some_of(groups);
    Some(if are_kept {
        format!(
            "Offsets of {count} lie beyond the old records in their logs, and are kept: {names}. These groups skip all records \
             that are written below those offsets."
        )
    } else {
        format!(
            "Offsets of {count} lie beyond the old records in their logs, and are lowered, so that no new record is skipped: \
             {names}. Use --keep-offsets if the old records are at their offsets, or if you will copy them there."
        )
    })
}

fn find_beyond(offsets: &[OffsetsEntry], ranges: &LogRanges) -> GroupsBeyond {
    let is_beyond = |entry: &&OffsetsEntry| {
        let end = |partition| ranges.get(&(entry.topic.clone(), partition)).map(|log| log.end);
        entry.partitions.iter().any(|one| end(one.partition).is_some_and(|end| one.offset > end))
    };
    offsets.iter().filter(is_beyond).map(|entry| (entry.group.clone(), entry.topic.clone())).collect()
}

/// Replaces each offset beyond its log with the one that `lowered` chooses in that log.
fn lower(offsets: &mut [OffsetsEntry], ranges: &LogRanges, lowered: impl Fn(&Range<i64>) -> i64) {
    for entry in offsets {
        for one in &mut entry.partitions {
            if let Some(log) = ranges.get(&(entry.topic.clone(), one.partition)).filter(|log| one.offset > log.end) {
                one.offset = lowered(log);
                one.safe_offset = one.safe_offset.filter(|safe| *safe < one.offset);
                one.finished.clear();
                one.safe_finished.clear();
            }
        }
    }
}

/// Asks the leaders of all these partitions, and waits for those that have none yet.
async fn read_ranges(brokers: &mut BrokerClient, mut left: BTreeSet<(String, i32)>) -> Result<LogRanges, ClientError> {
    let retries = brokers.retries();
    let mut ranges = LogRanges::new();
    loop {
        let mut topics = Vec::from_iter(left.iter().map(|(topic, _)| topic.clone()));
        topics.dedup();
        for some in topics.chunks(PAGE) {
            // A broker may not know a new topic yet, so an error counts as no answer.
            let starts = logs::offsets(brokers, some, OffsetPosition::LogStart, None).await.unwrap_or_default();
            for (at, end) in logs::offsets(brokers, some, OffsetPosition::LogEnd, None).await.unwrap_or_default() {
                if let (Some(Some(start)), Some(end)) = (starts.get(&at), end)
                    && left.remove(&at)
                {
                    ranges.insert(at, *start..end);
                }
            }
        }

        if left.is_empty() {
            return Ok(ranges);
        }
        if retries.is_over() {
            let names = some_of(left.iter().map(|(topic, partition)| format!("{topic}-{partition}")));
            return Err(ClientError::failed(format!(
                "the offsets cannot be checked, because no leader reports the end of {names}; see `odradek status`, or \
                 add `--without offsets`"
            )));
        }
        retries.pause().await;
    }
}

#[cfg(test)]
mod tests {
    use odradek_client::backup::contents::OffsetEntry;

    use super::*;

    #[test]
    fn only_an_offset_beyond_a_known_end_is_lowered() {
        let ranges = LogRanges::from([(("t".to_owned(), 0), 10..100)]);
        for (partition, saved, expected) in [(0, 5, 5), (0, 100, 100), (0, 101, 10), (1, 500, 500)] {
            let finished = vec![(saved + 1, saved + 2)];
            let mut offsets = [OffsetsEntry {
                group: "g".to_owned(),
                is_share: true,
                topic: "t".to_owned(),
                topic_id: "id".to_owned(),
                partitions: vec![OffsetEntry { partition, offset: saved, finished, ..Default::default() }],
            }];
            let beyond = find_beyond(&offsets, &ranges);
            lower(&mut offsets, &ranges, |log| log.start);

            let is_lowered = expected != saved;
            let restored = &offsets[0].partitions[0];
            assert_eq!((restored.offset, restored.finished.is_empty()), (expected, is_lowered), "{saved}");
            assert_eq!(note(&beyond, &offsets, false).is_some(), is_lowered, "{saved}");
        }
    }
}
