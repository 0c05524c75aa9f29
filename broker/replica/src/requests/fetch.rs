//! The parameters of a fetch, and the locations from which its records are read.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use odradek_broker_core::fetch_session::{HIGH_WATERMARK_UNWANTED, RequestedPartition};
use odradek_broker_core::partition::Reader;
use odradek_common::fs::File;
use odradek_common::remote::RemoteHead;
use odradek_common::{BrokerEpoch, BrokerId, LeaderEpoch, Offset, TopicIdPartition};
use odradek_metadata::Image;

use crate::cold_readers::ColdStream;

/// The part of a fetch that applies to all of its partitions.
#[derive(Clone, Debug)]
pub struct FetchParams {
    /// The fetching follower and its broker epoch, or `None` for a client.
    pub replica: Option<(BrokerId, BrokerEpoch)>,
    /// The kind of reader, which decides how far the fetch may read.
    pub reader: Reader,
    /// Whether a follower may serve this fetch (KIP-392). Fetches by followers are served only by leaders.
    pub any_replica: bool,
    /// True for a consumer that receives the empty batches too, as followers do.
    pub wants_empty_batches: bool,
    /// The client's rack, if the leader may redirect it to a nearer replica.
    pub client_rack: Option<Arc<ClientRack>>,
    pub wait_max: Duration,
    pub bytes_min: u64,
    pub bytes_max: usize,
    /// True if `bytes_max` applies even to the first batch. Only tests set it.
    pub is_bytes_max_hard: bool,
    /// The remote address of the connection, which identifies the reader, or `None` for a read by the broker itself.
    pub peer: Option<SocketAddr>,
    /// Whether offset lookups may block on the disk while the partition is locked. This is allowed only on the blocking
    /// pool, as a last resort if preloaded pages keep being evicted before the lookup.
    pub waits_for_disk: bool,
}

impl FetchParams {
    /// Creates the parameters for a read by this broker itself, as the leader. It does not wait for new records.
    pub fn local(reader: Reader, bytes_max: usize) -> Self {
        Self {
            replica: None,
            reader,
            any_replica: false,
            wants_empty_batches: false,
            client_rack: None,
            wait_max: Duration::ZERO,
            bytes_min: 0,
            bytes_max,
            is_bytes_max_hard: false,
            peer: None,
            waits_for_disk: false,
        }
    }

    /// Returns true if a consumer's fetch has Fetch version 10 or older.
    pub(crate) fn is_before_version_11(&self) -> bool {
        self.peer.is_some() && !self.any_replica
    }
}

/// A client's rack, and the listener through which it reaches the brokers.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ClientRack {
    pub rack: String,
    pub listener: Arc<str>,
}

impl ClientRack {
    pub(crate) fn has(&self, broker: BrokerId, image: &Image) -> bool {
        let rack = image.broker(broker).and_then(|broker| broker.rack.as_deref());
        rack == Some(&self.rack) && image.endpoint(broker, &self.listener).is_some()
    }
}

/// The space that is left in a fetch response.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ResponseBudget {
    pub bytes: usize,
    /// True if the next batch must be returned whatever its size, because it is the first in the response.
    pub min_one: bool,
    /// How many more partitions may hold an open file until the response is sent.
    pub files: usize,
}

impl ResponseBudget {
    /// Returns what is left of a response that may hold `files`, after results of these lengths.
    pub fn new(params: &FetchParams, files: usize, taken: impl IntoIterator<Item = usize>) -> Self {
        let mut room = Self { bytes: params.bytes_max, min_one: !params.is_bytes_max_hard, files };
        taken.into_iter().for_each(|bytes| room.take(bytes, bytes > 0));
        room
    }

    pub fn take(&mut self, bytes: usize, holds_file: bool) {
        self.bytes = self.bytes.saturating_sub(bytes);
        self.min_one &= bytes == 0;
        self.files = self.files.saturating_sub(usize::from(holds_file));
    }
}

/// One partition of a fetch.
#[derive(Clone, Debug)]
pub struct FetchEntry {
    pub partition: TopicIdPartition,
    pub fetch_offset: Offset,
    /// The follower's log start offset, or -1 from a client.
    pub log_start: Offset,
    /// The leader epoch that the reader expects, or -1 to skip that check.
    pub current_leader_epoch: LeaderEpoch,
    /// The leader epoch of the reader's last record, or -1 if that is unknown or there is none.
    pub last_fetched_epoch: LeaderEpoch,
    /// The high watermark that a follower already knows. It gets its response as soon as the leader's is higher
    /// (KIP-1166).
    pub known_high_watermark: Offset,
    pub bytes_max: usize,
}

impl FetchEntry {
    /// Creates the entry for a read by this broker itself.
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

    /// Creates the entry for a partition in a Fetch request or its session.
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

/// A byte range of records in a file, to be sent in a fetch response.
#[derive(Clone, Debug)]
pub struct FileRange {
    pub file: Arc<dyn File>,
    pub position: u64,
    pub len: usize,
    /// The state of the reader, if it is far behind the log end.
    pub stream: Option<Arc<ColdStream>>,
}

/// A read of records that only tiered storage has.
#[derive(Clone, Debug)]
pub(crate) struct RemoteRead {
    pub head: RemoteHead,
    pub entry: FetchEntry,
}
