//! The stages of a batch on its way into a log: first validated, then assigned offsets at the log end.

use std::io::IoSlice;
use std::sync::Arc;

use odradek_common::{LeaderEpoch, Offset, TransactionDecision, time::Timestamp};
use odradek_records::{BatchError, BatchHeader, EndTxnMarker, HEADER_BYTES, slices};
use smallvec::SmallVec;

use crate::config::LogConfig;
use crate::error::AppendError;
use crate::log::UpstreamLog;
use crate::origin::AppendOrigin;
use crate::validate::{self, StampedBatch};

/// The result of a successful append.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AppendInfo {
    /// The offset of the first record. For a duplicate, it is the offset from the original append.
    pub first_offset: Offset,
    /// Offset of the last record.
    pub last_offset: Offset,
    /// The leader's timestamp if the topic uses `LogAppendTime`, or else `NONE`, as for every follower's append. For a
    /// duplicate, it is the original batch's timestamp, or `NONE` for a transaction marker.
    pub log_append_time: Timestamp,
    pub max_timestamp: Timestamp,
    pub log_start: Offset,
    /// The log end after the append.
    pub log_end: Offset,
    /// Number of bytes written; 0 for a duplicate.
    pub bytes: usize,
    pub record_count: i32,
    /// The batch is a duplicate and was not appended again.
    pub duplicate: bool,
    /// True if the batch looks like a duplicate by its sequence numbers, but its content has not been compared. It must
    /// not be acknowledged before [`LogView::confirm_retry`](crate::LogView::confirm_retry) has succeeded.
    pub is_unconfirmed: bool,
    /// True if the append rolled the active segment. Flush the closed segment soon, but not while the request waits
    /// (`Log::flush_job`).
    pub rolled: bool,
    /// `flush.messages` or `flush.ms` requires a flush now.
    pub flush_due: bool,
}

/// A batch of a client or coordinator whose framing, size, CRC and header have been checked. Errors in its records are
/// reported when it is appended.
#[derive(Debug)]
pub struct CheckedBatch<'a> {
    pub(super) header: BatchHeader,
    pub(super) records: &'a [u8],
    /// The result of validating the records ahead of time at base offset 0, with the config that was used. It is reused
    /// if the config has not changed.
    stamped: Option<(Arc<LogConfig>, Result<StampedBatch, AppendError>)>,
}

impl<'a> CheckedBatch<'a> {
    pub(super) fn parse(records: &'a [u8], origin: AppendOrigin, config: &LogConfig) -> Result<Self, AppendError> {
        let header = validate::parse(records)?;
        let records = only_batch(&header, records)?;
        validate::check_size(&header, origin, config)?;
        header.check_crc(records)?;
        validate::check_header(&header, origin)?;
        Ok(Self { header, records, stamped: None })
    }

    /// Validates the batch including its individual records, whose errors the append reports. That is slow for a large
    /// batch, so call this before locking the log.
    pub fn with_records(
        records: &'a [u8],
        origin: AppendOrigin,
        config: &Arc<LogConfig>,
        now: Timestamp,
    ) -> Result<Self, AppendError> {
        let batch = Self::parse(records, origin, config)?;
        let stamped = validate::stamp(&batch.header, batch.records, config, Offset::ZERO, LeaderEpoch::NONE, now);
        Ok(Self { stamped: Some((config.clone(), stamped)), ..batch })
    }

    pub(super) fn stamped(
        &self,
        config: &Arc<LogConfig>,
        base_offset: Offset,
        leader_epoch: LeaderEpoch,
        now: Timestamp,
    ) -> Result<StampedBatch, AppendError> {
        match &self.stamped {
            Some((by, stamped)) if Arc::ptr_eq(by, config) || by == config => {
                // The CRC covers neither the base offset nor the leader epoch, so they can be set without recomputing
                // it.
                let mut stamped = stamped.clone()?;
                (stamped.header.base_offset, stamped.header.leader_epoch) = (base_offset, leader_epoch);
                stamped.header_bytes = stamped.header.encode();
                Ok(stamped)
            }
            _ => validate::stamp(&self.header, self.records, config, base_offset, leader_epoch, now),
        }
    }
}

/// Batches fetched from the leader that have passed all checks that do not need the log.
#[derive(Debug)]
pub struct ReplicatedBatches<'a> {
    pub(super) headers: SmallVec<BatchHeader, 1>,
    pub(super) records: &'a [u8],
    pub(super) upstream: UpstreamLog,
}

impl<'a> ReplicatedBatches<'a> {
    /// Returns true if there is no complete batch.
    pub fn is_empty(&self) -> bool {
        self.headers.is_empty()
    }

    /// Parses the complete batches at the start of `records`. Checks CRCs and the order of offsets and epochs.
    pub fn check(records: &'a [u8]) -> Result<Self, AppendError> {
        let mut headers = SmallVec::<BatchHeader, 1>::new();
        let mut valid = 0;
        for batch in slices(records) {
            let batch = match batch {
                Err(BatchError::Incomplete { .. }) => break,
                // The leader once accepted the batch, so it was damaged in transit or on the leader's disk.
                Err(error) => return Err(AppendError::Corrupt(error)),
                Ok(batch) => batch,
            };
            batch.header.check_crc(batch.bytes)?;

            if let Some(last) = headers.last() {
                if batch.header.base_offset <= last.last_offset() {
                    let message = format!("offset {} follows offset {}", batch.header.base_offset, last.last_offset());
                    return Err(AppendError::InvalidRecord(message));
                }
                if batch.header.leader_epoch < last.leader_epoch {
                    let epoch = batch.header.leader_epoch;
                    let last = last.leader_epoch;
                    return Err(AppendError::StaleLeaderEpoch { epoch, last });
                }
            }

            valid += batch.header.size;
            headers.push(batch.header);
        }
        Ok(Self { headers, records: records.get(..valid).unwrap_or_default(), upstream: UpstreamLog::default() })
    }

    /// Attaches what is known about the leader's log, which explains offset gaps between the batches.
    pub fn with_upstream(self, upstream: UpstreamLog) -> Self {
        Self { upstream, ..self }
    }
}

/// Result of assigning offsets to a batch.
pub(super) enum Placement {
    /// The batch was appended before.
    Duplicate(AppendInfo),
    New(PlacedBatch),
}

/// A batch with its offsets, ready to be written at the log's end.
#[derive(Debug)]
pub(super) struct PlacedBatch {
    pub stamped: StampedBatch,
    pub marker: Option<(EndTxnMarker, Timestamp)>,
    pub decided: Option<(TransactionDecision, EndTxnMarker)>,
    pub rolled: bool,
}

impl PlacedBatch {
    pub fn buffers<'a>(&'a self, batch: &CheckedBatch<'a>) -> [IoSlice<'a>; 2] {
        let bytes = self.stamped.rebuilt.as_deref().unwrap_or(batch.records);
        [IoSlice::new(&self.stamped.header_bytes), IoSlice::new(bytes.get(HEADER_BYTES..).unwrap_or_default())]
    }
}

/// Returns the bytes of the first batch. Fails if a second complete one follows; ignores an incomplete one.
fn only_batch<'a>(header: &BatchHeader, records: &'a [u8]) -> Result<&'a [u8], AppendError> {
    let Some((batch, rest)) = records.split_at_checked(header.size) else {
        return Err(AppendError::NotOneBatch("the records are less than one batch".to_owned()));
    };
    match BatchHeader::parse(rest) {
        Err(BatchError::Incomplete { .. }) => Ok(batch),
        Err(error) => Err(error.into()),
        Ok(next) if next.size > rest.len() => Ok(batch),
        Ok(_) => Err(AppendError::NotOneBatch("the records are more than one batch".to_owned())),
    }
}
