//! The parameters of a fetch, and the places from which its records are read.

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
    pub(crate) fn has(&self, broker: BrokerId, image: &Image) -> bool {
        let rack = image.broker(broker).and_then(|broker| broker.rack.as_deref());
        rack == Some(&self.rack) && image.endpoint(broker, &self.listener).is_some()
    }
}

/// The space left in a response.
#[derive(Clone, Copy, Debug)]
pub(crate) struct AnswerRoom {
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
pub(crate) struct RemoteRead {
    pub head: RemoteHead,
    pub entry: FetchEntry,
}
