//! What the shell has read at both clusters for a promotion. Each `Err` has the reason why something is unknown.

use std::collections::BTreeMap;
use std::ops::Range;

use odradek_common::TopicPartition;

#[derive(Clone, Debug, Default)]
pub struct SourceFacts {
    /// The selected topics, as they were when the reading began.
    pub topics: BTreeMap<String, Result<TopicFacts, String>>,
    /// The groups with offsets in these topics.
    pub groups: BTreeMap<String, GroupFacts>,
    /// What has not followed the source: a topic, or an empty name, with a sentence.
    pub unfollowed: Vec<(String, String)>,
    /// A group, or an empty name, with a sentence.
    pub uncopied_offsets: Vec<(String, String)>,
}

#[derive(Clone, Debug, Default)]
pub struct TopicFacts {
    pub source_partition_count: i32,
    pub compaction: CompactingSides,
    /// By index.
    pub partitions: Vec<Result<PartitionFacts, String>>,
}

/// Where the `cleanup.policy` of a topic has `compact` now.
#[derive(Clone, Copy, Debug, Default)]
pub struct CompactingSides {
    pub source: bool,
    pub local: bool,
}

#[derive(Clone, Debug)]
pub struct PartitionFacts {
    /// At the beginning of the quiet time.
    pub first_source_end: Option<i64>,
    /// At its end, before the offsets were copied.
    pub source_end: i64,
    /// After all else was read.
    pub last_source_end: i64,
    pub source_start: i64,
    /// The source's last stable offset.
    pub source_stable: i64,
    /// From the start to the high watermark.
    pub local: Range<i64>,
    /// The source's own retention has given up all records before the local start.
    pub is_missing_expired: bool,
    pub history: SharedHistory,
    pub leader: Option<LeaderFacts>,
}

/// How far the leader epochs of both logs agree.
#[derive(Clone, Debug)]
pub enum SharedHistory {
    Whole,
    Until(i64),
    /// The source knows none, as for messages from before Kafka 0.11.
    NoEpochs,
    Unknown(String),
}

/// The report of the partition's leader in this cluster.
#[derive(Clone, Debug, Default)]
pub struct LeaderFacts {
    /// It has compared its log with the source's in its present epoch.
    pub agrees: bool,
    pub has_diverged: bool,
    /// The cleaner has compacted a part of its log, under whatever config.
    pub is_cleaned: bool,
    pub trouble: Option<String>,
    /// The first offset and the producer.
    pub oldest_transaction: Option<(i64, i64)>,
    /// The producers of the last copied batches. Only idempotent ones have ids.
    pub writers: Vec<i64>,
}

#[derive(Clone, Debug, Default)]
pub struct GroupFacts {
    pub is_share: bool,
    /// At the source.
    pub has_members: bool,
    /// An offset has changed at the source within the quiet time.
    pub is_committing: bool,
    pub kept: Vec<KeptOffset>,
}

/// A partition in which the coordinator here has refused the source's offset, because the group consumes it here.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeptOffset {
    pub at: TopicPartition,
    /// `None`: the group has none, or it could not be read.
    pub here: Option<i64>,
    /// At most the end of the copy.
    pub at_source: i64,
}
