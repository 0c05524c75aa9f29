//! The sections of a broker's configuration: a struct for each module that reads configs.

use std::time::Duration;

use super::definition::{ConfigDefinition, items};
use super::invalid::ValueProblem;
use super::memory::REQUEST_BYTES_MIN;
use super::reader::{ConfigValue, settings};

settings! {
    /// Sockets and the memory that requests may take.
    pub struct NetworkConfig {
        /// A longer frame closes its connection.
        request_bytes_max: usize = "socket.request.max.bytes",
        /// Absent: `request_memory_bytes` alone bounds them.
        queued_request_bytes_max: Option<u64> = "queued.max.request.bytes",
        /// Absent: idle connections stay.
        connection_idle_max: Option<Duration> = "connections.max.idle.ms",
        connections_max: usize = "max.connections",
        connections_per_ip_max: usize = "max.connections.per.ip",
        /// Addresses or host names with a limit of their own.
        connections_per_ip_overrides: Vec<IpOverride> = "max.connections.per.ip.overrides",
        /// New connections accepted per second; others wait.
        connections_per_second_max: u32 = "max.connection.creation.rate",
        /// Connections that wait in the kernel to be accepted.
        listen_backlog: u32 = "socket.listen.backlog.size",
        /// Memory for the bodies of all requests in progress. 0: it follows the machine. See `request_memory`.
        request_memory_bytes: u64 = "odradek.memory.request.bytes",
        /// Threads that serve sockets, and handle requests where they read them. 0: they follow the cores.
        threads: usize = "odradek.network.threads",
        /// The fewest of them while they follow the cores.
        threads_min: usize = "num.network.threads",
        /// Upper bound of a Fetch response, whatever the client asks for.
        fetch_bytes_max: u32 = "fetch.max.bytes",
        /// KIP-227.
        fetch_session_slots: usize = "max.incremental.fetch.session.cache.slots",
        /// Default timeout of requests to other nodes.
        request_timeout: Duration = "request.timeout.ms",
    }
}

impl NetworkConfig {
    /// The budget for requests. Before `BrokerConfig::follow_memory`, one that is not configured has its least default.
    pub fn request_memory(&self) -> u64 {
        if self.request_memory_bytes == 0 { REQUEST_BYTES_MIN } else { self.request_memory_bytes }
    }
}

/// Limits of one listener, in addition to those of the broker.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub struct ListenerLimits {
    /// `listener.name.<name>.max.connections`.
    pub connections_max: Option<usize>,
    /// `listener.name.<name>.max.connection.creation.rate`.
    pub connections_per_second_max: Option<u32>,
}

/// A limit of `max.connections.per.ip.overrides`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct IpOverride {
    /// An address, or a host name that resolves to some.
    pub host: String,
    pub connections_max: usize,
}

impl ConfigValue for Vec<IpOverride> {
    fn read(_: &ConfigDefinition, text: Option<&str>) -> Result<Self, ValueProblem> {
        let each = items(text.unwrap_or_default()).map(|entry| {
            let parsed =
                entry.rsplit_once(':').and_then(|(host, count)| Some((host.trim(), count.trim().parse().ok()?)));
            match parsed {
                // IPv6 addresses may be in brackets.
                Some((host, connections_max)) if !host.is_empty() => {
                    let host = host.trim_start_matches('[').trim_end_matches(']').to_owned();
                    Ok(IpOverride { host, connections_max })
                }
                _ => Err(ValueProblem::NotIpOverride(entry.to_owned())),
            }
        });
        each.collect()
    }
}

settings! {
    /// Recovery, intervals and limits of all logs together. `TopicConfig` has the configs of a single log.
    pub struct LogManagerConfig {
        recovery_threads_per_dir: usize = "num.recovery.threads.per.data.dir",
        retention_check_interval: Duration = "log.retention.check.interval.ms",
        /// How long deletions ignore a large jump of the wall clock.
        clock_doubt: Duration = "odradek.clock.doubt.ms",
        /// Zero: there is no scrub.
        scrub_interval: Duration = "odradek.scrub.interval.ms",
        scrub_bytes_per_second: u64 = "odradek.scrub.bytes.per.second",
        repaired_partitions_per_day: usize = "odradek.repair.partitions.per.day",
        recovery_point_checkpoint_interval: Duration = "log.flush.offset.checkpoint.interval.ms",
        start_offset_checkpoint_interval: Duration = "log.flush.start.offset.checkpoint.interval.ms",
        /// Interval between checks of `flush.ms`.
        flush_check_interval_ms: i64 = "log.flush.scheduler.interval.ms",
        producer_id_expiration: Duration = "producer.id.expiration.ms",
        producer_id_expiration_check_interval: Duration = "producer.id.expiration.check.interval.ms",
        /// Producers whose state one log keeps.
        producer_ids_max: usize = "odradek.log.producer.ids.max",
        /// Files that logs may keep open; 0: half of the process's limit.
        open_files_max: usize = "odradek.log.open.files.max",
        /// Clients' records are refused while less than this and less than the percentage is free.
        free_soft_bytes: u64 = "odradek.disk.free.soft.bytes",
        free_soft_percent: u32 = "odradek.disk.free.soft.percent",
        /// No records are written while less than this and less than the percentage is free.
        free_hard_bytes: u64 = "odradek.disk.free.hard.bytes",
        free_hard_percent: u32 = "odradek.disk.free.hard.percent",
        /// The logs of deleted topics give way while less than this is free.
        free_kept_percent: u32 = "odradek.disk.free.kept.percent",
    }
}

impl LogManagerConfig {
    /// The free bytes below which a disk of this size takes no records of clients. The percentage keeps the mark in proportion on a
    /// small disk, and the bytes do on a large one.
    pub fn soft_mark(&self, total_bytes: u64) -> u64 {
        self.free_soft_bytes.min(percent_of(total_bytes, self.free_soft_percent))
    }

    /// The free bytes below which it takes no records at all.
    pub fn hard_mark(&self, total_bytes: u64) -> u64 {
        self.free_hard_bytes.min(percent_of(total_bytes, self.free_hard_percent))
    }
}

fn percent_of(bytes: u64, percent: u32) -> u64 {
    u64::try_from(u128::from(bytes) * u128::from(percent) / 100).unwrap_or(u64::MAX)
}

settings! {
    /// Resources for compaction. `TopicConfig` has the configs of a single log.
    pub struct CleanerConfig {
        /// If false, compacted logs are neither compacted nor subject to retention, as in Kafka.
        enable: bool = "log.cleaner.enable",
        /// Logs compacted at the same time.
        threads: usize = "log.cleaner.threads",
        /// Memory for the key maps of all threads.
        dedupe_buffer_bytes: u64 = "log.cleaner.dedupe.buffer.size",
        /// The fraction of a key map that may be filled.
        load_factor: f64 = "log.cleaner.io.buffer.load.factor",
        /// Memory for the read and write buffers of all threads.
        io_buffer_bytes: usize = "log.cleaner.io.buffer.size",
        /// Bytes read and written per second by all threads.
        bytes_per_second_max: f64 = "log.cleaner.io.max.bytes.per.second",
        /// Pause when no log needs compaction.
        backoff: Duration = "log.cleaner.backoff.ms",
    }
}

settings! {
    /// Followers and the ISR.
    pub struct ReplicationConfig {
        /// Fetchers per leader broker.
        fetchers: usize = "num.replica.fetchers",
        /// A follower that has not caught up for this long leaves the ISR.
        lag_time_max: Duration = "replica.lag.time.max.ms",
        fetch_bytes_min: u32 = "replica.fetch.min.bytes",
        fetch_wait_max: Duration = "replica.fetch.wait.max.ms",
        /// Per partition. A larger first batch is returned nevertheless.
        fetch_partition_bytes_max: u32 = "replica.fetch.max.bytes",
        fetch_response_bytes_max: u32 = "replica.fetch.response.max.bytes",
        fetch_backoff: Duration = "replica.fetch.backoff.ms",
        socket_timeout: Duration = "replica.socket.timeout.ms",
        high_watermark_checkpoint_interval: Duration = "replica.high.watermark.checkpoint.interval.ms",
        selector: ReplicaSelector = "replica.selector.class",
    }
}

/// Which replica a consumer reads from (KIP-392).
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum ReplicaSelector {
    /// The leader.
    #[default]
    Leader,
    /// An in-sync replica in the consumer's rack, or else the leader.
    RackAware,
}

/// Kafka's class behind [`ReplicaSelector::RackAware`], the only one that it has.
const RACK_AWARE_SELECTOR: &str = "org.apache.kafka.common.replica.RackAwareReplicaSelector";

impl ConfigValue for ReplicaSelector {
    fn read(_: &ConfigDefinition, text: Option<&str>) -> Result<Self, ValueProblem> {
        match text.map(str::trim).unwrap_or_default() {
            "" => Ok(Self::Leader),
            RACK_AWARE_SELECTOR => Ok(Self::RackAware),
            other => Err(ValueProblem::UnknownClass { class: other.to_owned(), known: RACK_AWARE_SELECTOR }),
        }
    }
}

settings! {
    /// Creation and deletion of topics.
    pub struct TopicCreationConfig {
        auto_create_enable: bool = "auto.create.topics.enable",
        partitions_default: i32 = "num.partitions",
        replication_factor_default: i16 = "default.replication.factor",
        delete_enable: bool = "delete.topic.enable",
        /// How long a deleted topic can be restored.
        undelete_period: Duration = "odradek.topic.undelete.ms",
        /// Partitions in one DescribeTopicPartitions response.
        describe_partitions_max: i32 = "max.request.partition.size.limit",
    }
}

settings! {
    /// Consumer groups of both protocols.
    pub struct GroupConfig {
        initial_rebalance_delay: Duration = "group.initial.rebalance.delay.ms",
        session_timeout_min: Duration = "group.min.session.timeout.ms",
        session_timeout_max: Duration = "group.max.session.timeout.ms",
        size_max: usize = "group.max.size",
        protocols: Vec<String> = "group.coordinator.rebalance.protocols",
        consumer_assignors: Vec<String> = "group.consumer.assignors",
        consumer_heartbeat_interval: Duration = "group.consumer.heartbeat.interval.ms",
        consumer_heartbeat_interval_min: Duration = "group.consumer.min.heartbeat.interval.ms",
        consumer_heartbeat_interval_max: Duration = "group.consumer.max.heartbeat.interval.ms",
        consumer_session_timeout: Duration = "group.consumer.session.timeout.ms",
        consumer_session_timeout_min: Duration = "group.consumer.min.session.timeout.ms",
        consumer_session_timeout_max: Duration = "group.consumer.max.session.timeout.ms",
        consumer_assignment_interval: Duration = "group.consumer.assignment.interval.ms",
        consumer_assignment_interval_min: Duration = "group.consumer.min.assignment.interval.ms",
        consumer_assignment_interval_max: Duration = "group.consumer.max.assignment.interval.ms",
        consumer_size_max: usize = "group.consumer.max.size",
        consumer_migration_policy: String = "group.consumer.migration.policy",
        journal_entries_max: usize = "odradek.group.journal.entries.max",
        journal_bytes_max: usize = "odradek.group.journal.bytes.max",
        /// Interval between measurements of all groups' lag; 0: never.
        lag_interval: Duration = "odradek.group.lag.interval.ms",
        /// Partitions of groups that get metrics of their own.
        lag_metrics_max: usize = "odradek.group.lag.metrics.max",
    }
}

impl GroupConfig {
    /// The items of `group.consumer.assignors`, with Kafka's own classes replaced by their short names.
    pub fn assignor_names(&self) -> impl Iterator<Item = &str> {
        self.consumer_assignors.iter().map(|name| match name.as_str() {
            "org.apache.kafka.coordinator.group.assignor.UniformAssignor" => "uniform",
            "org.apache.kafka.coordinator.group.assignor.RangeAssignor" => "range",
            name => name,
        })
    }
}

settings! {
    /// Committed offsets and their topic.
    pub struct OffsetsConfig {
        metadata_bytes_max: usize = "offset.metadata.max.bytes",
        commit_timeout: Duration = "offsets.commit.timeout.ms",
        load_buffer_bytes: usize = "offsets.load.buffer.size",
        retention: Duration = "offsets.retention.minutes",
        retention_check_interval: Duration = "offsets.retention.check.interval.ms",
        topic_partitions: i32 = "offsets.topic.num.partitions",
        topic_replication_factor: i16 = "offsets.topic.replication.factor",
        topic_segment_bytes: i32 = "offsets.topic.segment.bytes",
        topic_compression_codec: i32 = "offsets.topic.compression.codec",
    }
}

settings! {
    /// Transactions and their topic.
    pub struct TransactionConfig {
        timeout_max: Duration = "transaction.max.timeout.ms",
        partition_verification_enable: bool = "transaction.partition.verification.enable",
        /// How long a transaction's first batch waits for the end of the previous transaction.
        add_partitions_timeout: Duration = "add.partitions.to.txn.retry.backoff.max.ms",
        abort_timed_out_interval: Duration = "transaction.abort.timed.out.transaction.cleanup.interval.ms",
        remove_expired_interval: Duration = "transaction.remove.expired.transaction.cleanup.interval.ms",
        /// KIP-939.
        two_phase_commit_enable: bool = "transaction.two.phase.commit.enable",
        id_expiration: Duration = "transactional.id.expiration.ms",
        topic_partitions: i32 = "transaction.state.log.num.partitions",
        topic_replication_factor: i16 = "transaction.state.log.replication.factor",
        topic_insync_replicas_min: i32 = "transaction.state.log.min.isr",
        topic_segment_bytes: i32 = "transaction.state.log.segment.bytes",
        load_buffer_bytes: usize = "transaction.state.log.load.buffer.size",
    }
}

settings! {
    /// Registration, heartbeats and shutdown.
    pub struct LifeConfig {
        heartbeat_interval: Duration = "broker.heartbeat.interval.ms",
        session_timeout: Duration = "broker.session.timeout.ms",
        /// The process exits if it is not registered by then.
        registration_timeout: Duration = "initial.broker.registration.timeout.ms",
        controlled_shutdown_enable: bool = "controlled.shutdown.enable",
        /// The broker stops after this time even if it still leads partitions.
        controlled_shutdown_timeout: Duration = "odradek.controlled.shutdown.timeout.ms",
        /// The time for which it redirects its clients afterwards, within that timeout.
        controlled_shutdown_linger: Duration = "odradek.controlled.shutdown.linger.ms",
    }
}
