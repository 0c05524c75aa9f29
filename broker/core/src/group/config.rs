//! The broker's configs of groups.

use std::time::Duration;

use odradek_common::BrokerId;
use odradek_common::config::{GroupLimits, ShareGroupSettings, StreamsGroupSettings};

use super::consumer::ConsumerConfig;
use super::topics::GroupTopics;

/// Settings of all groups that a broker coordinates.
#[derive(Clone, Debug)]
pub struct GroupConfig {
    /// The broker whose dynamic configs apply.
    pub broker_id: BrokerId,
    /// `group.initial.rebalance.delay.ms`.
    pub initial_rebalance_delay_ms: i32,
    /// `group.min.session.timeout.ms`.
    pub session_timeout_min_ms: i32,
    /// `group.max.session.timeout.ms`.
    pub session_timeout_max_ms: i32,
    /// `group.max.size`.
    pub size_max: usize,
    /// `offset.metadata.max.bytes`; counts characters, as Kafka does.
    pub metadata_max: usize,
    /// `offsets.retention.minutes`.
    pub retention_ms: i64,
    /// `offsets.retention.check.interval.ms`.
    pub retention_check_interval: Duration,
    pub consumer: ConsumerConfig,
    /// `group.share.max.size`.
    pub share_size_max: usize,
    /// `group.streams.max.size`.
    pub streams_size_max: usize,
    /// The defaults and bounds of the configs that a group may override.
    pub limits: GroupLimits,
    /// `odradek.group.journal.entries.max`: rebalances kept of each group; 0: none.
    pub journal_entries_max: usize,
    /// `odradek.group.journal.bytes.max`: the memory that the journal of a group may take.
    pub journal_bytes_max: usize,
    /// The memory of all journals of a partition of `__consumer_offsets`. Beyond it, those without new entries for longest go.
    pub journal_shard_bytes_max: usize,
}

impl GroupConfig {
    pub(super) fn share(&self, id: &str, topics: &GroupTopics) -> ShareGroupSettings {
        self.limits.share(topics.image().group_configs(self.broker_id, id))
    }

    pub(super) fn streams(&self, id: &str, topics: &GroupTopics) -> StreamsGroupSettings {
        self.limits.streams(topics.image().group_configs(self.broker_id, id))
    }
}
