//! Keeps from consumers the batches without records that Kafka's logs would not have.
//!
//! The cleaner keeps the first batch of each leader epoch, and lost records are replaced by empty batches. Clients do
//! not expect either: aiokafka and kafka-python stop at an empty control batch, and kafka-go cannot parse two empty
//! batches in a row. A consumer's read therefore starts at a batch with records, and ends before the next such batch.
//!
//! A producer's emptied last batch is sent like any other, as in Kafka. A log can have thousands, and ending a read at
//! each would cost as many round trips.

#![deny(clippy::unwrap_used, clippy::indexing_slicing)]

use std::collections::BTreeSet;
use std::io::{self, IoSlice, Read};
use std::ops::Range;

use bytes::Bytes;
use odradek_common::fs::File;
use odradek_common::{LeaderEpoch, ProducerEpoch, ProducerId};
use odradek_records::{BatchAttributes, BatchHeader, rewrite};

/// The positions in a file of the batches that consumers do not receive.
#[derive(Debug, Default)]
pub(crate) struct HiddenBatches {
    positions: BTreeSet<u64>,
    /// The epoch of the last visited batch.
    last_epoch: Option<LeaderEpoch>,
}

impl HiddenBatches {
    /// Takes consecutive batches. The first counts as the beginning of an epoch.
    pub fn visit(&mut self, position: u64, header: &BatchHeader) {
        let begins_epoch = self.last_epoch.replace(header.leader_epoch) != Some(header.leader_epoch);
        if header.record_count == 0 && (begins_epoch || header.attributes.is_control() || !header.has_producer()) {
            self.positions.insert(position);
        }
    }

    pub fn is_empty(&self) -> bool {
        self.positions.is_empty()
    }

    pub fn extend(&mut self, other: Self) {
        self.positions.extend(other.positions);
    }

    pub fn truncate(&mut self, len: u64) {
        self.positions.retain(|position| *position < len);
    }

    /// Returns the position of the first hidden batch after the start of `bytes`, or else the end of `bytes`.
    pub fn visible_end(&self, bytes: Range<u64>) -> u64 {
        self.positions.range(bytes.start + 1..).next().map_or(bytes.end, |position| bytes.end.min(*position))
    }
}

/// One empty batch in memory. A consumer receives it if no records follow its position, so that the position still
/// reaches the end of the log.
#[derive(Debug)]
pub(crate) struct ClosingBatch(Bytes);

impl ClosingBatch {
    /// Copies the empty batch of `header`. A marker becomes a batch of no producer.
    pub fn new(mut header: BatchHeader) -> Self {
        if header.attributes.is_control() {
            header.attributes = BatchAttributes::default();
            header.producer_id = ProducerId(-1);
            header.producer_epoch = ProducerEpoch(-1);
        }
        Self(rewrite::without_records(&header))
    }
}

impl File for ClosingBatch {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        self.0.get(offset as usize..).unwrap_or_default().read(buffer)
    }

    fn len(&self) -> io::Result<u64> {
        Ok(self.0.len() as u64)
    }

    fn write_all_at(&self, _: &[IoSlice<'_>], _: u64) -> io::Result<()> {
        Err(io::ErrorKind::ReadOnlyFilesystem.into())
    }

    fn set_len(&self, _: u64) -> io::Result<()> {
        Err(io::ErrorKind::ReadOnlyFilesystem.into())
    }

    fn sync_data(&self) -> io::Result<()> {
        Ok(())
    }
}
