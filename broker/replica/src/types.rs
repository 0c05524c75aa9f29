//! Requests to the replicas of this broker, and their results.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use odradek_broker_core::fetch_session::{HIGH_WATERMARK_UNWANTED, PartitionFacts, RequestedPartition};
use odradek_broker_core::partition::{EpochEnd, Reader};
use odradek_broker_storage::{AbortedTxn, AppendInfo, ColdRange};
use odradek_common::fs::File;
use odradek_common::remote::RemoteHead;
use odradek_common::time::Timestamp;
use odradek_common::{BrokerEpoch, BrokerId, ErrorCode, LeaderEpoch, Offset, TopicIdPartition, VerificationGuard};
use odradek_metadata::Image;
use odradek_node::world::BoxFuture;

use super::cold_readers::ColdStream;
use super::partition::Partition;
use super::traffic::Recipient;

/// A result that is ready or still to come. Either way the request has been carried out when this is returned (its
/// records are appended, its partitions read), so the connection's next request may start.
pub enum Outcome<T> {
    Done(T),
    Waiting(BoxFuture<T>),
}

impl<T> Outcome<T> {
    /// Waits for the result.
    pub async fn wait(self) -> T {
        match self {
            Self::Done(value) => value,
            Self::Waiting(future) => future.await,
        }
    }

    pub fn is_done(&self) -> bool {
        matches!(self, Self::Done(_))
    }
}

impl<T: Send + 'static> Outcome<T> {
    pub fn map<U: Send + 'static>(self, change: impl FnOnce(T) -> U + Send + 'static) -> Outcome<U> {
        match self {
            Self::Done(value) => Outcome::Done(change(value)),
            Self::Waiting(future) => Outcome::Waiting(Box::pin(async move { change(future.await) })),
        }
    }
}

/// The leader that this broker knows, for a client that sent its request to another broker (KIP-951).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct CurrentLeader {
    pub leader: BrokerId,
    pub epoch: LeaderEpoch,
}

/// One partition of a produce request: one batch.
#[derive(Clone, Debug)]
pub struct AppendEntry {
    pub partition: TopicIdPartition,
    pub records: Bytes,
    /// The guard under which the transaction that begins with this batch was verified.
    pub guard: Option<VerificationGuard>,
    /// An earlier batch of the same producer was refused and has not come again.
    pub follows_refusal: bool,
    /// The client has named the topic without its id, and so cannot tell it from a deleted one of that name.
    pub is_by_name: bool,
}

impl AppendEntry {
    pub fn new(partition: TopicIdPartition, records: Bytes) -> Self {
        Self { partition, records, guard: None, follows_refusal: false, is_by_name: false }
    }
}

/// The result of an [`AppendEntry`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct AppendResult {
    pub error: ErrorCode,
    pub message: Option<String>,
    /// Of the first record; for a duplicate that of its first copy. -1 when nothing was appended. An error may follow
    /// an append.
    pub base_offset: Offset,
    /// The offset behind the last record, which the high watermark must reach for acks=all. -1 when nothing was
    /// appended.
    pub next_offset: Offset,
    /// The leader's time if the topic has log append time, else -1.
    pub log_append_time: Timestamp,
    pub log_start: Offset,
    /// The index of each rejected record in the batch, and what is wrong with it (KIP-467).
    pub record_errors: Vec<(i32, String)>,
    /// With NOT_LEADER_OR_FOLLOWER.
    pub current_leader: Option<CurrentLeader>,
}

impl AppendResult {
    pub(super) fn appended(info: &AppendInfo) -> Self {
        Self {
            error: ErrorCode::None,
            message: None,
            base_offset: info.first_offset,
            next_offset: info.last_offset.plus(1),
            log_append_time: info.log_append_time,
            log_start: info.log_start,
            record_errors: Vec::new(),
            current_leader: None,
        }
    }

    pub fn failed(error: ErrorCode) -> Self {
        Self {
            error,
            message: None,
            base_offset: Offset::NONE,
            next_offset: Offset::NONE,
            log_append_time: Timestamp::NONE,
            log_start: Offset::NONE,
            record_errors: Vec::new(),
            current_leader: None,
        }
    }
}

impl From<PartitionError> for AppendResult {
    fn from(PartitionError { code, message, current_leader }: PartitionError) -> Self {
        Self { message: Some(message), current_leader, ..Self::failed(code) }
    }
}

impl From<ErrorCode> for AppendResult {
    fn from(error: ErrorCode) -> Self {
        Self::failed(error)
    }
}

/// The result of a deletion of records in one partition.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct DeletedRecords {
    pub error: ErrorCode,
    /// The least log start of the living replicas; -1 when unknown.
    pub low_watermark: Offset,
}

impl DeletedRecords {
    pub fn failed(error: ErrorCode) -> Self {
        Self { error, low_watermark: Offset::NONE }
    }
}

/// The part of a fetch that applies to all of its partitions.
#[derive(Clone, Debug)]
pub struct FetchParams {
    /// The follower that fetches, with its broker epoch; `None`: a client.
    pub replica: Option<(BrokerId, BrokerEpoch)>,
    /// The kind of reader, which decides how far the fetch may read.
    pub reader: Reader,
    /// Whether a follower may answer (KIP-392). The followers' own fetches are for leaders only.
    pub any_replica: bool,
    /// The client's location, if a leader may send it to a nearer replica.
    pub client_rack: Option<Arc<ClientRack>>,
    pub wait_max: Duration,
    pub bytes_min: u64,
    pub bytes_max: usize,
    /// Versions up to 2 hold `bytes_max` even if the first batch is larger.
    pub is_bytes_max_hard: bool,
    /// The far end of the connection, by which a reader is recognised; `None`: the broker itself.
    pub peer: Option<SocketAddr>,
    /// Whether look-ups may wait for the disk with the partition locked. Allowed only on a thread of the disk pool, and
    /// only if loaded pages are evicted again before each look-up.
    pub waits_for_disk: bool,
}

impl FetchParams {
    /// A read by this broker itself, as the leader. It does not wait for records.
    pub fn local(reader: Reader, bytes_max: usize) -> Self {
        Self {
            replica: None,
            reader,
            any_replica: false,
            client_rack: None,
            wait_max: Duration::ZERO,
            bytes_min: 0,
            bytes_max,
            is_bytes_max_hard: false,
            peer: None,
            waits_for_disk: false,
        }
    }
}

/// A client's rack, and the listener by which it reaches brokers.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ClientRack {
    pub rack: String,
    pub listener: Arc<str>,
}

impl ClientRack {
    pub(super) fn has(&self, broker: BrokerId, image: &Image) -> bool {
        let rack = image.broker(broker).and_then(|broker| broker.rack.as_deref());
        rack == Some(&self.rack) && image.endpoint(broker, &self.listener).is_some()
    }
}

/// The space left in a response.
#[derive(Clone, Copy, Debug)]
pub(super) struct AnswerRoom {
    pub bytes: usize,
    /// The first batch of the response is returned however large it is.
    pub min_one: bool,
}

impl AnswerRoom {
    pub fn new(params: &FetchParams, taken: usize) -> Self {
        Self { bytes: params.bytes_max.saturating_sub(taken), min_one: !params.is_bytes_max_hard && taken == 0 }
    }

    pub fn take(&mut self, bytes: usize) {
        self.bytes = self.bytes.saturating_sub(bytes);
        self.min_one &= bytes == 0;
    }
}

/// One partition of a fetch.
#[derive(Clone, Debug)]
pub struct FetchEntry {
    pub partition: TopicIdPartition,
    pub fetch_offset: Offset,
    /// A follower's log start; -1 from a client.
    pub log_start: Offset,
    /// -1: not checked.
    pub current_leader_epoch: LeaderEpoch,
    /// The epoch of the last record that the reader has; -1: unknown, or none.
    pub last_fetched_epoch: LeaderEpoch,
    /// A follower gets its response as soon as the high watermark is above this (KIP-1166).
    pub known_high_watermark: Offset,
    pub bytes_max: usize,
}

impl FetchEntry {
    /// The entry of a read by this broker itself.
    pub fn local(partition: TopicIdPartition, epoch: LeaderEpoch, fetch_offset: Offset, bytes_max: usize) -> Self {
        Self {
            partition,
            fetch_offset,
            log_start: Offset::NONE,
            current_leader_epoch: epoch,
            last_fetched_epoch: LeaderEpoch::NONE,
            known_high_watermark: HIGH_WATERMARK_UNWANTED,
            bytes_max,
        }
    }

    /// The entry of a partition that a request or its session names.
    pub fn of(partition: TopicIdPartition, requested: &RequestedPartition) -> Self {
        Self {
            partition,
            fetch_offset: requested.fetch_offset,
            log_start: requested.log_start,
            current_leader_epoch: requested.current_leader_epoch,
            last_fetched_epoch: requested.last_fetched_epoch,
            known_high_watermark: requested.known_high_watermark,
            bytes_max: usize::try_from(requested.bytes_max).unwrap_or(0),
        }
    }
}

/// Records in a log's file.
#[derive(Clone, Debug)]
pub struct FileRange {
    pub file: Arc<dyn File>,
    pub position: u64,
    pub len: usize,
    /// The stream of a reader far behind the log's end.
    pub stream: Option<Arc<ColdStream>>,
}

/// A read of records that only tiered storage has.
#[derive(Clone, Debug)]
pub(super) struct RemoteRead {
    pub head: RemoteHead,
    pub entry: FetchEntry,
}

/// The result of a fetch in one partition.
#[derive(Clone, Debug)]
pub struct FetchResult {
    pub error: ErrorCode,
    /// -1 with an error.
    pub high_watermark: Offset,
    pub last_stable_offset: Offset,
    pub log_start: Offset,
    /// Where the reader's history diverges from the leader's (KIP-595).
    pub diverging_epoch: Option<EpochEnd>,
    /// With NOT_LEADER_OR_FOLLOWER and FENCED_LEADER_EPOCH (KIP-951).
    pub current_leader: Option<CurrentLeader>,
    /// For a read-committed reader: the aborted transactions within the records.
    pub aborted: Option<Vec<AbortedTxn>>,
    pub records: Option<FileRange>,
    /// The replica that the client should read from instead; then nothing was read here.
    pub preferred_replica: Option<BrokerId>,
    /// Pages that the look-up needs and did not find in memory. The rest of the result is unknown until they are
    /// loaded.
    pub(super) cold: Option<ColdRange>,
    /// The records are in the store, and are not read yet.
    pub(super) remote: Option<Box<RemoteRead>>,
    /// The offset before which this reader may read now.
    pub(super) bound: Offset,
    /// The partition's count of appended bytes at the end of the records.
    pub(super) read_to: u64,
    /// Readable bytes that were left out because the first batch does not fit into the response. They count towards the fetch's
    /// minimum, as in Kafka: waiting would not make the batch fit.
    pub(super) left_out_bytes: usize,
    /// Later segments have more to read. A read never spans segments, so waiting would not help.
    pub(super) continues: bool,
    /// The follower has asked for a higher high watermark than it knows, and this is one.
    pub(super) has_wanted_high_watermark: bool,
    /// There is no more for this reader now; its fetch set will be notified of the partition's next event.
    pub(super) is_idle: bool,
    /// Present with records. A fetch that waits reads them again, so they count only when they are sent.
    pub(super) counted_in: Option<(Arc<Partition>, Recipient)>,
}

impl FetchResult {
    /// Counts the records for metrics, as they go into a response.
    pub fn count_as_sent(&self) {
        if let Some((partition, recipient)) = &self.counted_in {
            partition.traffic.count_sent(*recipient, self.len() as u64);
        }
    }

    /// The facts by which a fetch session decides whether its response includes the partition.
    pub fn facts(&self) -> PartitionFacts {
        PartitionFacts {
            error: self.error,
            has_records: !self.is_empty(),
            high_watermark: self.high_watermark,
            log_start: self.log_start,
            has_diverging_epoch: self.diverging_epoch.is_some(),
            has_preferred_replica: self.preferred_replica.is_some(),
        }
    }

    pub fn failed(error: ErrorCode) -> Self {
        Self {
            error,
            high_watermark: Offset::NONE,
            last_stable_offset: Offset::NONE,
            log_start: Offset::NONE,
            diverging_epoch: None,
            current_leader: None,
            aborted: None,
            records: None,
            preferred_replica: None,
            cold: None,
            remote: None,
            bound: Offset::NONE,
            read_to: 0,
            left_out_bytes: 0,
            continues: false,
            has_wanted_high_watermark: false,
            is_idle: false,
            counted_in: None,
        }
    }

    /// Bytes of records.
    pub fn len(&self) -> usize {
        self.records.as_ref().map_or(0, |range| range.len)
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Whether the response is sent at once, however few bytes it has.
    pub(super) fn is_urgent(&self) -> bool {
        self.error.is_error()
            || self.diverging_epoch.is_some()
            || self.preferred_replica.is_some()
            || self.continues
            || self.has_wanted_high_watermark
    }
}

/// ListOffsets' special timestamps.
pub mod timestamp {
    pub const LATEST: i64 = -1;
    pub const EARLIEST: i64 = -2;
    pub const MAX: i64 = -3;
    pub const EARLIEST_LOCAL: i64 = -4;
    pub const LATEST_TIERED: i64 = -5;
    pub const EARLIEST_PENDING_UPLOAD: i64 = -6;
}

/// A looked-up offset; all -1 when there is none.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ListedOffset {
    pub timestamp: Timestamp,
    pub offset: Offset,
    pub leader_epoch: LeaderEpoch,
}

impl ListedOffset {
    pub const NONE: Self = Self { timestamp: Timestamp::NONE, offset: Offset::NONE, leader_epoch: LeaderEpoch::NONE };
}

/// A request about one partition failed.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{message}")]
pub struct PartitionError {
    pub code: ErrorCode,
    pub message: String,
    pub current_leader: Option<CurrentLeader>,
}

impl PartitionError {
    pub fn new(code: ErrorCode, message: impl Into<String>) -> Self {
        Self { code, message: message.into(), current_leader: None }
    }
}

impl From<ErrorCode> for PartitionError {
    fn from(code: ErrorCode) -> Self {
        Self::new(code, code.name())
    }
}

/// The present state of this broker's replica of a partition.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ReplicaDescription {
    pub partition: TopicIdPartition,
    pub topic: String,
    pub index: i32,
    pub is_leader: bool,
    pub leader_epoch: LeaderEpoch,
    pub log_start: Offset,
    pub log_end: Offset,
    pub high_watermark: Offset,
    pub last_stable_offset: Offset,
    pub size_bytes: u64,
    /// Its entry of `log.dirs`.
    pub log_dir: std::path::PathBuf,
    /// The committed ISR as the leader has it; empty on a follower.
    pub isr: Vec<BrokerId>,
}

/// A problem of one replica.
pub(super) enum ReplicaProblem<'a> {
    Offline { cause: &'a str },
    LaggingFollower { follower: BrokerId, is_in_isr: bool },
}
