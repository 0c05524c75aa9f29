//! Looks at the log of a mirrored partition's leader, for its report to the controller and for comparisons with the source.
//!
//! Offsets and transactions are read under one lock: a promotion concludes from them that no transaction is open at the log's end.

use odradek_records::{BatchHeader, HEADER_BYTES};

use super::*;

/// A report names at most this many open transactions.
const TRANSACTIONS_MAX: usize = 16;

pub(crate) struct MirrorSample {
    pub leader_epoch: LeaderEpoch,
    pub log_start: Offset,
    pub high_watermark: Offset,
    pub log_end: Offset,
    /// Of the last record below the high watermark.
    pub last_epoch: LeaderEpoch,
    pub is_empty_everywhere: bool,
    pub is_cleaned: bool,
    /// The oldest first.
    pub open_transactions: Vec<ActiveProducer>,
    /// The latest first.
    pub recent_producers: Vec<ActiveProducer>,
}

impl Partition {
    /// `None` unless this replica leads for a mirror.
    pub fn mirror_sample(&self) -> Option<MirrorSample> {
        let inner = self.inner.lock();
        let (leader, log) = inner.leader(LeaderEpoch::NONE).ok().filter(|_| inner.is_mirrored())?;
        let high_watermark = leader.high_watermark();
        let tiered_epoch = (high_watermark == log.log_end()).then(|| inner.source_position(log).last_epoch);
        let mut open_transactions = Vec::from_iter(log.active_producers().filter(|it| it.txn_start_offset.is_some()));
        open_transactions.sort_by_key(|producer| producer.txn_start_offset);
        open_transactions.truncate(TRANSACTIONS_MAX);
        Some(MirrorSample {
            leader_epoch: leader.leader_epoch(),
            log_start: inner.log_start(log),
            high_watermark,
            log_end: log.log_end(),
            last_epoch: log.epoch_at(high_watermark.plus(-1)).or(tiered_epoch).unwrap_or(LeaderEpoch::NONE),
            is_empty_everywhere: log.log_end() == Offset::ZERO && leader.is_empty_everywhere(),
            is_cleaned: log.cleaned_to() > Some(log.log_start()),
            open_transactions,
            recent_producers: log.copied_producers().to_vec(),
        })
    }

    /// The header of this replica's batch at `offset`, or of the next one. `None` if it has none that can be read. Call it on the
    /// disk pool.
    pub fn header_at(&self, offset: Offset) -> Option<BatchHeader> {
        let slice = self.first_batch(LeaderEpoch::NONE, offset, Reader::Debugger).ok()??;
        let mut bytes = [0; HEADER_BYTES];
        slice.file?.read_exact_at(&mut bytes, slice.position).ok()?;
        BatchHeader::parse(&bytes).ok()
    }

    /// The time of the leader's batch at `offset`. A producer's clock may be ahead, so it is at most that of the file's last write.
    /// Call it on the disk pool.
    pub fn time_at(&self, offset: Offset) -> Option<Timestamp> {
        let stamped = self.header_at(offset)?.max_timestamp;
        let slice = self.first_batch(LeaderEpoch::NONE, offset, Reader::Debugger).ok()??;
        Some(slice.file?.modified().map_or(stamped, |written| written.min(stamped)))
    }
}
