//! Computes the offsets from which a stream processing job skips no input after a restore from the object store. No
//! I/O.
//!
//! A backup's committed offsets are newer than the records uploaded so far, so the store may lack the output for input
//! that counts as processed. A backup therefore reads all log end offsets after the committed offsets. Once the uploads
//! have reached those end offsets, the committed offsets are *safe*: the store has everything that was written to the
//! uploaded topics before they were committed.

use std::collections::BTreeMap;

use super::contents::{ClusterContents, OffsetEntry, TopicEntry, enables_tiering};

/// A snapshot of the committed offsets, by group and topic ID, and then by partition.
struct OffsetsMark {
    time: String,
    offsets: BTreeMap<(String, String), BTreeMap<i32, OffsetEntry>>,
}

/// A snapshot of committed offsets that becomes safe once the uploads have reached `ends`.
struct PendingMark {
    mark: OffsetsMark,
    /// The log end offsets at the time of the snapshot, by topic ID and partition. `None` if no leader reported one.
    ends: BTreeMap<String, Vec<Option<i64>>>,
}

/// The state that the backup writer keeps from one backup to the next to compute the safe offsets.
#[derive(Default)]
pub struct SafeOffsets {
    safe: Option<OffsetsMark>,
    pending: Option<PendingMark>,
}

impl SafeOffsets {
    /// Restores the state from the `previous` backup, to continue where its writer stopped.
    pub fn after(previous: &ClusterContents) -> Self {
        let safe = previous.header.safe_at.as_ref().map(|time| OffsetsMark::of(previous, time, OffsetEntry::safe));
        Self { safe, pending: Some(PendingMark::of(previous)) }
    }

    /// Adds the safe offsets to a new backup.
    pub fn annotate(&mut self, contents: &mut ClusterContents) {
        let mut current = PendingMark::of(contents);
        if current.is_reached(contents) {
            self.pending = None;
            self.safe = Some(current.mark);
        } else {
            if let Some(reached) = self.pending.take_if(|pending| pending.is_reached(contents)) {
                self.safe = Some(reached.mark);
            }
            self.pending.get_or_insert(current);
        }

        let Some(safe) = &self.safe else { return };
        contents.header.safe_at = Some(safe.time.clone());
        for entry in &mut contents.offsets {
            let then = safe.offsets.get(&(entry.group.clone(), entry.topic_id.clone()));
            for committed in &mut entry.partitions {
                let safe = then.and_then(|then| then.get(&committed.partition)).cloned().unwrap_or_default();
                if committed.is_ahead_of(&safe) {
                    committed.safe_offset = Some(safe.offset.min(committed.offset));
                    committed.safe_finished = safe.finished;
                }
            }
        }
    }
}

impl OffsetsMark {
    fn of(contents: &ClusterContents, time: &str, place_of: fn(&OffsetEntry) -> OffsetEntry) -> Self {
        let offsets = contents.offsets.iter().map(|entry| {
            let offsets = entry.partitions.iter().map(|one| (one.partition, place_of(one)));
            ((entry.group.clone(), entry.topic_id.clone()), offsets.collect())
        });
        Self { time: time.to_owned(), offsets: offsets.collect() }
    }
}

impl PendingMark {
    fn of(contents: &ClusterContents) -> Self {
        let ends = contents
            .topics
            .iter()
            .map(|topic| (topic.id.clone(), topic.logs.iter().map(|log| log.offsets.map(|(_, end)| end)).collect()));
        let mark = OffsetsMark::of(contents, &contents.header.created, OffsetEntry::clone);
        Self { mark, ends: ends.collect() }
    }

    /// Returns true if the object store has all records of the uploaded topics up to `ends`. An unknown end offset is
    /// replaced by the one in `contents`, which is an upper bound for it.
    fn is_reached(&mut self, contents: &ClusterContents) -> bool {
        let mut is_reached = true;
        for topic in contents.topics.iter().filter(|topic| is_uploaded(topic)) {
            for (end, log) in self.ends.get_mut(&topic.id).into_iter().flatten().zip(&topic.logs) {
                *end = end.or(log.offsets.map(|(_, end)| end));
                let saved = log.head.as_ref().map(|head| head.end).max(log.offsets.map(|(start, _)| start));
                is_reached &= end.is_some() && *end <= saved;
            }
        }
        is_reached
    }
}

/// Returns true if a topic is tiered, or if one of its partitions has the head of a backup. Other topics are ignored,
/// because no offset would ever be safe for them. A topic with paused uploads does count, and holds the safe offsets
/// back.
fn is_uploaded(topic: &TopicEntry) -> bool {
    enables_tiering(&topic.configs) || topic.logs.iter().any(|log| log.head.as_ref().is_some_and(|head| head.is_backup))
}

#[cfg(test)]
mod tests {
    use odradek_proto::admin::RemoteRecords;

    use super::super::contents::OffsetsEntry;
    use super::super::logs::LogEntry;
    use super::*;

    /// A job has written one output for each of `done` inputs, and the store has `uploaded` of them.
    fn backup(done: i64, uploaded: i64) -> ClusterContents {
        let head = Some(RemoteRecords { end_offset: uploaded, ..Default::default() }.into());
        let outputs = TopicEntry {
            is_factor_default: false,
            name: "outputs".to_owned(),
            id: "outputs".to_owned(),
            replicas: vec![vec![1]],
            configs: [("remote.storage.enable".to_owned(), "true".to_owned())].into(),
            logs: vec![LogEntry { offsets: Some((0, done)), head, ..Default::default() }],
        };
        let offsets = OffsetsEntry {
            group: "job".to_owned(),
            is_share: false,
            topic: "inputs".to_owned(),
            topic_id: "inputs".to_owned(),
            partitions: vec![OffsetEntry { offset: done, ..Default::default() }],
        };
        ClusterContents { topics: vec![outputs], offsets: vec![offsets], ..Default::default() }
    }

    #[test]
    fn a_safe_offset_is_never_ahead_of_the_uploads_and_outlives_its_writer() {
        let mut writer = SafeOffsets::default();
        let steps = [
            (10, 0, None),
            (20, 5, None),
            (30, 15, Some(10)),
            (40, 25, Some(10)),
            (50, 45, Some(40)),
            (50, 50, Some(50)),
        ];
        for (done, uploaded, expected) in steps {
            let mut contents = backup(done, uploaded);
            writer.annotate(&mut contents);
            let safe = contents.offsets[0].partitions[0].safe_offset.unwrap_or(done);
            assert_eq!(contents.header.safe_at.as_ref().map(|_| safe), expected, "{done} done, {uploaded} uploaded");
            if done == 40 {
                writer = SafeOffsets::after(&contents);
            }
        }
    }

    #[test]
    fn finished_ranges_after_a_pinned_start_offset_are_safe_only_with_their_outputs() {
        let mut writer = SafeOffsets::default();
        let mut annotated = |done, uploaded| {
            let mut contents = backup(done, uploaded);
            contents.offsets[0].partitions[0] = OffsetEntry { finished: vec![(1, done)], ..Default::default() };
            writer.annotate(&mut contents);
            let entry = &contents.offsets[0].partitions[0];
            (entry.safe_offset, entry.safe().finished)
        };
        assert_eq!(annotated(10, 10), (None, vec![(1, 10)]));
        assert_eq!(annotated(20, 15), (Some(0), vec![(1, 10)]));
    }
}
