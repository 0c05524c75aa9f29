//! Resolves each log's configs from the topic's overrides and the broker's dynamic defaults, and logs a warning for
//! each invalid one.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use odradek_broker_core::tiering::TotalRetention;
use odradek_broker_storage::{LogConfig, ProducerStateConfig, Recompression};
use odradek_common::BrokerId;
use odradek_common::config::{
    BrokerConfig, CompressionType, IgnoredConfig, MessageTimestampType, TopicConfig, broker_synonym,
};
use odradek_metadata::replication::{MIN_INSYNC_REPLICAS, MinIsr};
use odradek_metadata::{ConfigResource, Image, Topic};
use odradek_records::{Codec, Compression, TimestampType};
use parking_lot::{Mutex, RwLock};

use super::partition::{PartitionConfig, TieringConfig};
use super::throttle::{ReplicationSide, ThrottledPartitions};

/// With two-phase commit, another producer may take over an open transaction. A verification of the transaction is then
/// valid only for this long, and the other producer gets its response only after this time.
pub const VERIFICATION_VALIDITY: Duration = Duration::from_secs(1);

/// An open transaction counts as hanging once its producer has been idle for the maximum transaction timeout plus this
/// long (KIP-664).
const LATE_TRANSACTION_MS: i64 = 5 * 60 * 1000;

/// The broker's current configs, from which those of each partition are derived.
pub(super) struct ReplicaConfigs {
    local: BrokerId,
    live: RwLock<Arc<BrokerConfig>>,
    /// The config shared by all topics without overrides, of which there may be thousands, and the broker config from
    /// which it was derived.
    default: Mutex<Option<(Arc<BrokerConfig>, Arc<PartitionConfig>)>>,
    ignored_configs: LoggedIgnoredConfigs,
}

impl ReplicaConfigs {
    pub fn new(config: Arc<BrokerConfig>) -> Self {
        Self {
            local: config.node_id,
            live: RwLock::new(config),
            default: Mutex::default(),
            ignored_configs: LoggedIgnoredConfigs::default(),
        }
    }

    /// Returns the broker's configs, including dynamic changes since startup.
    pub fn live(&self) -> Arc<BrokerConfig> {
        self.live.read().clone()
    }

    /// Replaces the broker's configs, and returns the previous ones.
    pub fn set_live(&self, config: Arc<BrokerConfig>) -> Arc<BrokerConfig> {
        std::mem::replace(&mut *self.live.write(), config)
    }

    /// Returns the config of a topic's partitions. An invalid override is logged and ignored, but the valid ones still
    /// apply, because they may be what protects the topic's records from deletion.
    pub fn for_topic(&self, topic: &str, image: &Image) -> Arc<PartitionConfig> {
        let live = self.live();
        let Some(overrides) = image.resource_configs(&ConfigResource::topic(topic)).filter(|set| !set.is_empty())
        else {
            self.ignored_configs.log_new(topic, Vec::new(), image);
            return self.default_of(&live);
        };

        let settled = live.topics.effective_config(overrides.iter().map(|(name, value)| (&**name, &**value)));
        self.ignored_configs.log_new(topic, settled.ignored_configs, image);
        let resolved = settled.config;
        Arc::new(PartitionConfig {
            min_insync_replicas: MinIsr::parse(image.topic_config(topic, MIN_INSYNC_REPLICAS))
                .or(MinIsr::of_defaults(&live.topics)),
            log: Arc::new(log_config(&resolved)),
            leader_throttled: ThrottledPartitions::of(topic, ReplicationSide::Leader, self.local, image),
            follower_throttled: ThrottledPartitions::of(topic, ReplicationSide::Follower, self.local, image),
            tiering: tiering_config(&resolved),
            is_backed_up: is_backed_up(&resolved, &live) && !Topic::is_internal_name(topic),
            local_retention: local_retention(&resolved),
        })
    }

    fn default_of(&self, live: &Arc<BrokerConfig>) -> Arc<PartitionConfig> {
        let mut known = self.default.lock();
        if let Some((of, config)) = &*known
            && Arc::ptr_eq(of, live)
        {
            return config.clone();
        }
        let resolved = live.topics.config();
        let config = Arc::new(PartitionConfig {
            min_insync_replicas: MinIsr::of_defaults(&live.topics),
            log: Arc::new(log_config(resolved)),
            leader_throttled: ThrottledPartitions::None,
            follower_throttled: ThrottledPartitions::None,
            tiering: None,
            is_backed_up: is_backed_up(resolved, live),
            local_retention: local_retention(resolved),
        });
        *known = Some((live.clone(), config.clone()));
        config
    }

    /// Returns the config for logs whose topics are not known yet.
    pub fn default_log(&self) -> Arc<LogConfig> {
        self.default_of(&self.live()).log.clone()
    }

    pub fn producer_state(&self) -> ProducerStateConfig {
        let live = self.live();
        let expiration = live.log.producer_id_expiration.as_millis();
        ProducerStateConfig {
            producer_id_expiration_ms: i64::try_from(expiration).unwrap_or(i64::MAX),
            producer_ids_max: live.log.producer_ids_max,
            verify_transactions: live.transactions.partition_verification_enable,
            verification_validity_ms: (live.transactions.two_phase_commit_enable)
                .then(|| i64::try_from(VERIFICATION_VALIDITY.as_millis()).unwrap_or(i64::MAX)),
        }
    }

    /// Returns how long an open transaction may be idle, in milliseconds, before it counts as hanging.
    pub fn transaction_late_after_ms(&self) -> i64 {
        let longest = self.live().transactions.timeout_max.as_millis();
        i64::try_from(longest).unwrap_or(i64::MAX).saturating_add(LATE_TRANSACTION_MS)
    }
}

fn tiering_config(topic: &TopicConfig) -> Option<TieringConfig> {
    topic.remote_storage_enable.then(|| TieringConfig {
        copies: !topic.remote_log_copy_disable,
        local_retention_ms: topic.effective_local_retention_ms(),
        local_retention_bytes: topic.effective_local_retention_bytes(),
        copy_lag_ms: topic.effective_remote_copy_lag_ms(),
        copy_lag_bytes: topic.effective_remote_copy_lag_bytes(),
    })
}

fn local_retention(topic: &TopicConfig) -> Option<TotalRetention> {
    let local =
        TotalRetention { ms: topic.effective_local_retention_ms(), bytes: topic.effective_local_retention_bytes() };
    (local != TotalRetention { ms: topic.retention_ms, bytes: topic.retention_bytes }).then_some(local)
}

fn is_backed_up(topic: &TopicConfig, broker: &BrokerConfig) -> bool {
    topic.cleanup_policy.compact && !topic.remote_log_copy_disable && broker.remote.backup_interval().is_some()
}

fn log_config(topic: &TopicConfig) -> LogConfig {
    let to = |codec, level| Recompression::To(Compression { codec, level });
    let size = |bytes: i32| u32::try_from(bytes).unwrap_or(0);
    LogConfig {
        segment_bytes: size(topic.segment_bytes()),
        segment_ms: topic.segment_ms,
        segment_jitter_ms: topic.segment_jitter_ms,
        segment_index_bytes: size(topic.segment_index_bytes),
        index_interval_bytes: size(topic.index_interval_bytes),
        max_message_bytes: usize::try_from(topic.max_message_bytes).unwrap_or(0),
        max_decompressed_record_bytes: usize::try_from(topic.max_decompressed_message_bytes).unwrap_or(0),
        timestamp_type: match topic.message_timestamp_type {
            MessageTimestampType::CreateTime => TimestampType::CreateTime,
            MessageTimestampType::LogAppendTime => TimestampType::LogAppendTime,
        },
        timestamp_before_max_ms: topic.message_timestamp_before_max_ms,
        timestamp_after_max_ms: topic.message_timestamp_after_max_ms,
        compression: match topic.compression {
            CompressionType::Producer => Recompression::Producer,
            CompressionType::Uncompressed => to(Codec::None, None),
            CompressionType::Gzip => to(Codec::Gzip, Some(topic.compression_gzip_level)),
            CompressionType::Snappy => to(Codec::Snappy, None),
            CompressionType::Lz4 => to(Codec::Lz4, Some(topic.compression_lz4_level)),
            CompressionType::Zstd => to(Codec::Zstd, Some(topic.compression_zstd_level)),
        },
        flush_messages: topic.flush_messages,
        flush_ms: topic.flush_ms,
        write_caching: topic.write_caching,
        retention_ms: topic.retention_ms,
        retention_bytes: topic.retention_bytes,
        file_delete_delay_ms: topic.file_delete_delay_ms,
        cleanup_delete: topic.cleanup_policy.delete,
        cleanup_compact: topic.cleanup_policy.compact,
        delete_retention_ms: topic.delete_retention_ms,
        min_cleanable_dirty_ratio: topic.min_cleanable_dirty_ratio,
        min_compaction_lag_ms: topic.min_compaction_lag_ms,
        max_compaction_lag_ms: topic.max_compaction_lag_ms,
        preallocate: topic.preallocate,
    }
}

/// The ignored configs that have been logged, by topic, so that each is logged once when it appears or changes.
#[derive(Debug, Default)]
struct LoggedIgnoredConfigs(Mutex<BTreeMap<String, Vec<IgnoredConfig>>>);

impl LoggedIgnoredConfigs {
    /// Logs those of the topic's currently `ignored_configs` that have not been logged yet.
    fn log_new(&self, topic: &str, ignored_configs: Vec<IgnoredConfig>, image: &Image) {
        let mut logged = self.0.lock();
        if logged.get(topic) == Some(&ignored_configs) {
            return;
        }

        let before = logged.remove(topic);
        if !ignored_configs.is_empty() {
            logged.retain(|topic, _| image.topic_by_name(topic).is_some());
            logged.insert(topic.to_owned(), ignored_configs.clone());
        }
        drop(logged);

        let before = before.unwrap_or_default();
        for ignored in ignored_configs.iter().filter(|ignored| !before.contains(ignored)) {
            let name = &ignored.name;
            let remedy = match (image.topic_config(topic, name), broker_synonym(name).next()) {
                (None, Some(of_brokers)) => format!("change {of_brokers} of the brokers, or what contradicts it"),
                _ => format!("`odradek config unset topic/{topic} {name}` removes it"),
            };
            tracing::warn!(event = "config.ignored", topic, "the config {ignored}; {remedy}");
        }
    }
}
