//! Lists a shard's committed offsets in pages, for the periodic measurement of consumer lag. The coordinator is locked
//! only while one page is copied, and the reader holds one page at a time.

use std::collections::BTreeMap;
use std::sync::Arc;

use odradek_common::{PartitionIndex, TopicId};
use odradek_metadata::{Image, Topic};

use super::table::PackedOffset;
use super::{OffsetView, Offsets};
use crate::group::records::OffsetKey;

/// A page ends with the group that brings it to this number of stored offsets.
const PAGE_OFFSETS: usize = 2_048;

/// The offsets of some groups, from the records that were loaded from the log or are below the high watermark.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct OffsetsPage {
    pub topics: Vec<TopicCommits>,
    /// The group after which the next page begins, or `None` if this is the last page.
    pub continues_after: Option<Arc<str>>,
}

/// One group's offsets in the existing partitions of one topic.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TopicCommits {
    pub group: Arc<str>,
    pub topic_id: TopicId,
    /// True for an empty classic group without a generation or a protocol type, which only stores offsets.
    pub is_standalone: bool,
    /// Ordered by partition.
    pub partitions: Vec<PartitionCommit>,
}

/// The parts of a committed offset that the lag needs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PartitionCommit {
    pub partition: PartitionIndex,
    pub offset: i64,
    pub commit_timestamp: i64,
    pub is_mirrored: bool,
    pub first_due: Option<i64>,
}

impl Offsets {
    /// Returns the page that begins after the group `after`, or the first page.
    pub fn page(&self, image: &Image, after: Option<&Arc<str>>, is_standalone: impl Fn(&str) -> bool) -> OffsetsPage {
        let mut page = OffsetsPage::default();
        let mut visited = 0;
        let mut next = self.committed.group_after(after);
        while let Some(group) = next {
            let mut topics = BTreeMap::new();
            self.committed.visit_runs(group, OffsetView::Committed, |key, run| {
                visited += run.len();
                for offsets in run.chunk_by(|one, next| one.topic_id == next.topic_id) {
                    self.add_commits(image, key, offsets, &mut topics);
                }
            });

            let is_standalone = is_standalone(group);
            for (topic_id, mut partitions) in topics {
                // A topic's offsets may be stored under several names.
                partitions.sort_by_key(|commit| commit.partition);
                partitions.dedup_by_key(|commit| commit.partition);
                page.topics.push(TopicCommits { group: group.clone(), topic_id, is_standalone, partitions });
            }

            if visited >= PAGE_OFFSETS {
                page.continues_after = Some(group.clone());
                break;
            }
            next = self.committed.group_after(Some(group));
        }
        page
    }

    /// Adds `offsets`, which have the same topic ID and belong to the run with this `key`, to their topic's commits.
    fn add_commits(
        &self,
        image: &Image,
        key: &OffsetKey,
        offsets: &[PackedOffset],
        topics: &mut BTreeMap<TopicId, Vec<PartitionCommit>>,
    ) {
        let stored_id = offsets[0].topic_id;
        let topic = if stored_id.is_zero() { image.topic_by_name(&key.topic) } else { image.topic(stored_id) };
        let Some(topic) = topic else { return };
        let existing = 0..topic.partition_count();
        let has_copies = self.has_several_names(stored_id);

        let commits = topics.entry(topic.id).or_default();
        commits.reserve(offsets.len());
        for packed in offsets {
            // Some clients commit -1 for a partition in which they have no position.
            if packed.offset < 0 || !existing.contains(&packed.partition) {
                continue;
            }
            if has_copies && !self.is_valid_copy(&packed.key(key), &packed.unpack(), OffsetView::Committed) {
                continue;
            }
            commits.push(PartitionCommit {
                partition: PartitionIndex(packed.partition),
                offset: packed.offset,
                commit_timestamp: packed.commit_timestamp,
                is_mirrored: packed.is_mirrored(),
                first_due: packed.first_due(),
            });
        }
    }

    /// Returns the topics that pages may list. It includes those whose last offset was deleted since the last expiry.
    pub fn committed_topics<'a>(&'a self, image: &'a Image) -> impl Iterator<Item = &'a Arc<Topic>> {
        let by_id = self.names.ids().filter_map(|id| image.topic(id));
        by_id.chain(self.names.without_id().filter_map(|name| image.topic_by_name(name)))
    }
}
