//! The configuration of one log. The fields correspond to Kafka's topic configs.

use odradek_records::{Compression, TimestampType};

/// Effect of `compression.type` on appended batches.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Recompression {
    /// `producer`: batches keep their codec.
    #[default]
    Producer,
    /// Batches with another codec are recompressed with this one, except uncompressed control batches.
    To(Compression),
}

/// The topic's configs that concern the log. Times are in milliseconds, sizes in bytes. A retention of `-1` means no
/// limit.
#[derive(Clone, Debug, PartialEq)]
pub struct LogConfig {
    /// `segment.bytes`
    pub segment_bytes: u32,
    /// `segment.ms`
    pub segment_ms: i64,
    /// `segment.jitter.ms`
    pub segment_jitter_ms: i64,
    /// `segment.index.bytes`
    pub segment_index_bytes: u32,
    /// `index.interval.bytes`
    pub index_interval_bytes: u32,
    /// `max.message.bytes`
    pub max_message_bytes: usize,
    /// `max.decompressed.message.bytes`: the size limit of one record in a compressed batch, after decompression. It
    /// applies only to new records, so that those already in the log remain readable.
    pub max_decompressed_record_bytes: usize,
    /// `message.timestamp.type`
    pub timestamp_type: TimestampType,
    /// `message.timestamp.before.max.ms`
    pub timestamp_before_max_ms: i64,
    /// `message.timestamp.after.max.ms`
    pub timestamp_after_max_ms: i64,
    /// `compression.type`, with `compression.<codec>.level`
    pub compression: Recompression,
    /// `flush.messages`
    pub flush_messages: i64,
    /// `flush.ms`
    pub flush_ms: i64,
    /// `odradek.write.caching`: the log does not use the journal.
    pub write_caching: bool,
    /// `retention.ms`
    pub retention_ms: i64,
    /// `retention.bytes`
    pub retention_bytes: i64,
    /// `file.delete.delay.ms`
    pub file_delete_delay_ms: i64,
    /// `cleanup.policy` contains `delete`
    pub cleanup_delete: bool,
    /// `cleanup.policy` contains `compact`, which requires a key in every record.
    pub cleanup_compact: bool,
    /// `delete.retention.ms`
    pub delete_retention_ms: i64,
    /// `min.cleanable.dirty.ratio`
    pub min_cleanable_dirty_ratio: f64,
    /// `min.compaction.lag.ms`
    pub min_compaction_lag_ms: i64,
    /// `max.compaction.lag.ms`
    pub max_compaction_lag_ms: i64,
    /// `preallocate`: an active segment's file is created with its maximum length.
    pub preallocate: bool,
}

impl LogConfig {
    /// Returns the length with which an active segment's file is created.
    pub(crate) fn preallocated_bytes(&self) -> u64 {
        if self.preallocate { u64::from(self.segment_bytes) } else { 0 }
    }

    /// Returns the maximum time before a segment is rolled: `segment.ms`, or for a compacted topic
    /// `max.compaction.lag.ms` if that is shorter, because the active segment is never compacted.
    pub fn segment_ms_max(&self) -> i64 {
        let lag = self.max_compaction_lag_ms;
        if self.cleanup_compact && lag > 0 { self.segment_ms.min(lag) } else { self.segment_ms }
    }
}

impl Default for LogConfig {
    /// Kafka's defaults.
    fn default() -> Self {
        const WEEK_MS: i64 = 7 * 24 * 60 * 60 * 1000;
        Self {
            segment_bytes: 1 << 30,
            segment_ms: WEEK_MS,
            segment_jitter_ms: 0,
            segment_index_bytes: 10 << 20,
            index_interval_bytes: 4096,
            max_message_bytes: 1_048_588,
            max_decompressed_record_bytes: i32::MAX as usize - 8,
            timestamp_type: TimestampType::CreateTime,
            timestamp_before_max_ms: i64::MAX,
            timestamp_after_max_ms: 60 * 60 * 1000,
            compression: Recompression::Producer,
            flush_messages: i64::MAX,
            flush_ms: i64::MAX,
            write_caching: true,
            retention_ms: WEEK_MS,
            retention_bytes: -1,
            file_delete_delay_ms: 60_000,
            cleanup_delete: true,
            cleanup_compact: false,
            delete_retention_ms: 24 * 60 * 60 * 1000,
            min_cleanable_dirty_ratio: 0.5,
            min_compaction_lag_ms: 0,
            max_compaction_lag_ms: i64::MAX,
            preallocate: false,
        }
    }
}

/// The broker's configs for producer state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProducerStateConfig {
    /// `producer.id.expiration.ms`: the state of a producer without an open transaction expires once its last batch's
    /// timestamp is this old.
    pub producer_id_expiration_ms: i64,
    /// `odradek.log.producer.ids.max`: the number of producers beyond which those without an open transaction are
    /// evicted.
    pub producer_ids_max: usize,
    /// `transaction.partition.verification.enable`: a transaction's first batch is accepted only after the coordinator
    /// has confirmed that this partition is part of the transaction (KIP-890). Transaction protocol V2 always requires
    /// that confirmation.
    pub verify_transactions: bool,
    /// How long the coordinator's verification of a transaction stays valid, or `None` for the whole transaction. With
    /// two-phase commit (KIP-939), another producer may take over an open transaction, and the previous producer must
    /// not continue it. The verification is therefore repeated after this time.
    pub verification_validity_ms: Option<i64>,
}

impl Default for ProducerStateConfig {
    fn default() -> Self {
        Self {
            producer_id_expiration_ms: 24 * 60 * 60 * 1000,
            producer_ids_max: 100_000,
            verify_transactions: false,
            verification_validity_ms: None,
        }
    }
}
