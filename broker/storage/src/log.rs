//! A partition's log: its segments, leader epochs and producer state.
//!
//! ```text
//! log_start <= last stable offset <= high_watermark <= log_end      recovery_point <= durable_end <= log_end
//! ```
//!
//! The owner of a `Log` serialises its writers (`&mut self`). Readers (`&self`) get file ranges without copying. Long
//! operations run without the log, on a [`LogView`] or as a job that the log creates, and the log applies their result
//! afterwards. Decisions about the cluster (leadership, commits, truncation points) are made elsewhere and passed in as
//! arguments. This corresponds to Kafka's `UnifiedLog` and `LocalLog`.

mod aborted;
mod acknowledged;
mod append;
mod audit;
mod batches;
mod check;
mod cleaning;
mod compaction_horizon;
mod damage;
pub(crate) mod departure;
mod export;
mod flush;
mod read_check;
mod rewrite;
mod small_files;

mod indexes;
mod inherited_gaps;
mod journaling;
mod large_appends;
mod last_record;
mod lookup;
mod lost_markers;
mod mirrored;
pub(crate) mod moving;
mod open;
mod retention;
mod retries;
mod summary;
mod swap;
mod truncate;
mod view;

use std::collections::VecDeque;
use std::path::Path;
use std::sync::Arc;

use odradek_common::seeded_bugs::{Bug, active};
use odradek_common::{
    LeaderEpoch, Offset, TopicId, TopicPartition, VerificationGuard, optional_assert, time::Timestamp,
};

use crate::checkpoints::{CheckpointOffsets, PartitionCheckpoint};
use crate::config::LogConfig;
use crate::error::{LogError, ProducerError, SYNCING, StorageError};
use crate::leader_epochs::{EpochEndOffset, EpochEntry, LeaderEpochs};
use crate::log_dir::LogDir;
use crate::partition_dir::PartitionDir;
use crate::producer_entry::ActiveProducer;
use crate::producer_snapshot;
use crate::producer_state::{ProducerStates, UnverifiedBatch};
use crate::recovery::RecoveryReport;
use crate::segment::{BatchPosition, Segment};
use journaling::JournaledEnd;
use retention::LeavingSegments;

pub use batches::{AppendInfo, CheckedBatch, ReplicatedBatches};
pub use check::{CheckScope, SegmentCheck};
pub use cleaning::LastBatches;
pub use compaction_horizon::UpstreamLog;
pub use damage::IntactBatches;
pub use departure::DeleteFailure;
pub use export::{ClosedSegments, SegmentExport};
pub use flush::{CompletedFlush, FlushJob};
pub use indexes::RebuiltIndexes;
pub use journaling::FlushMethod;
pub use large_appends::{AppendStart, PendingAppend, WrittenAhead};
pub use lookup::{ReadOutcome, ReadSlice};
pub use moving::{CopyCheck, CopyMark};
pub use open::{LoadRequest, LogLocation};
pub use retention::{DeferredDelete, RetentionLimits, SegmentRemoval};
pub use rewrite::{MissingBatches, RepairedSegment, RewriteProgress, SegmentRewrite};
pub use summary::LogSummary;
pub use swap::PendingSwap;
pub use view::LogView;

/// The number of recent batches whose positions in the active segment are cached, so that readers at the log end need
/// no index lookup. Each takes 40 bytes.
const RECENT_BATCHES: usize = 32;

/// The log of one partition on disk. A clone shares its files and segments, so only one of the two may be used
/// afterwards.
#[derive(Clone, Debug)]
pub struct Log {
    dir: Arc<PartitionDir>,
    partition: TopicPartition,
    topic_id: TopicId,
    config: Arc<LogConfig>,
    /// The segments in order of base offset. There is at least one, and the last is the active segment. They are shared
    /// with [`LogView`]s.
    segments: Vec<Arc<Segment>>,
    /// The oldest segments, while their files are being renamed for deletion.
    leaving: Option<Box<LeavingSegments>>,
    /// Incremented when segments are truncated or replaced, which outdates earlier [`LogView`]s.
    changes: u64,
    recent: VecDeque<BatchPosition>,
    epochs: LeaderEpochs,
    producers: ProducerStates,
    log_start: Offset,
    /// True while `log_start` is merely where the files begin. It is not checkpointed before [`Log::settle_start`].
    is_start_guessed: bool,
    log_end: Offset,
    high_watermark: Offset,
    /// All records below this offset have been synced in their segments.
    recovery_point: Offset,
    /// All records below this offset are synced in their segments, or are in the journal.
    durable_end: Offset,
    /// The log end offset when the log was opened, or after a truncation below that.
    opened_end: Offset,
    journaled: Option<JournaledEnd>,
    last_flush: Timestamp,
    /// The log end offset at the last call of [`Log::release_idle_memory`], or -1 before the first call.
    idle_end: Offset,
    /// True if the next flush must sync the partition's directory, for example because a segment was created in it.
    /// `dir_unsynced` is true if the creation of that directory itself may not be durable yet.
    names_unsynced: bool,
    dir_unsynced: bool,
    /// The offset up to which the log has been compacted, as in `cleaner-offset-checkpoint`, or `None` if no compaction
    /// is recorded.
    cleaned_to: Option<Offset>,
    /// What recovery did when the log was opened. `None` if it had nothing to do, or if the report has been dropped.
    recovery: Option<Box<RecoveryReport>>,
}

/// Returns the active segment. It takes only the segment list, so that the caller can borrow other fields of the log as
/// well.
fn active_segment_mut(segments: &mut [Arc<Segment>]) -> &mut Segment {
    Arc::make_mut(segments.last_mut().expect("a log has at least one segment"))
}

impl Log {
    pub fn partition(&self) -> &TopicPartition {
        &self.partition
    }

    pub fn topic_id(&self) -> TopicId {
        self.topic_id
    }

    /// Returns the path of the partition's directory.
    pub fn dir(&self) -> &Path {
        &self.dir.path
    }

    /// Returns the log directory (an entry of `log.dirs`) that holds this log.
    pub fn log_dir(&self) -> &Arc<LogDir> {
        &self.dir.log_dir
    }

    pub fn config(&self) -> &Arc<LogConfig> {
        &self.config
    }

    /// Replaces the topic config. It takes effect with the next operation.
    pub fn set_config(&mut self, config: Arc<LogConfig>) {
        self.config = config;
    }

    /// Returns what recovery did when the log was opened.
    pub fn recovery(&self) -> &RecoveryReport {
        const NOTHING: &RecoveryReport = &RecoveryReport::NOTHING;
        self.recovery.as_deref().unwrap_or(NOTHING)
    }

    /// Drops the recovery report to save memory, because after a crash every log has one.
    pub fn drop_recovery_report(&mut self) {
        self.recovery = None;
    }

    /// Returns the first offset that can be read from the local log. A tiered partition may have earlier offsets in
    /// remote storage.
    pub fn log_start(&self) -> Offset {
        self.log_start
    }

    /// Returns the offsets between the log start offset and the first segment, if the segment files that held them are
    /// missing.
    pub fn missing_start(&self) -> Option<std::ops::Range<Offset>> {
        let first = Offset(self.segments.first()?.base);
        (first > self.log_start).then_some(self.log_start..first)
    }

    /// Returns the log end offset, which the next appended record gets.
    pub fn log_end(&self) -> Offset {
        self.log_end
    }

    pub fn high_watermark(&self) -> Offset {
        self.high_watermark
    }

    /// Returns the offset below which the segments are synced. Crash recovery scans from the segment that contains it.
    pub fn recovery_point(&self) -> Offset {
        self.recovery_point
    }

    /// Returns the offset below which all records survive a power failure.
    pub fn durable_end(&self) -> Offset {
        self.durable_end
    }

    /// Sets the high watermark, clamped to the log. Retention, the last stable offset and DeleteRecords depend on it.
    pub fn set_high_watermark(&mut self, offset: Offset) {
        self.high_watermark = offset.clamp(self.log_start, self.log_end);
        self.producers.on_high_watermark(self.high_watermark.0);
    }

    /// Returns the high watermark, or the first offset of the oldest open transaction if that is lower (KIP-98). An
    /// aborted or committed transaction counts as open until its marker is below the high watermark.
    pub fn last_stable_offset(&self) -> Offset {
        let unstable = self.producers.first_unstable_offset();
        let unstable = if active(Bug::LastStableOffsetTooHigh) { unstable.map(|first| first + 1) } else { unstable };
        unstable.map_or(self.high_watermark, |first| Offset(first).clamp(self.log_start, self.high_watermark))
    }

    /// Returns the total size of the segments, without their indexes.
    pub fn size_bytes(&self) -> u64 {
        self.segments.iter().map(|segment| segment.size).sum()
    }

    pub fn segment_count(&self) -> usize {
        self.segments.len()
    }

    pub fn active_segment_base(&self) -> Offset {
        self.segments.last().map_or(self.log_end, |segment| Offset(segment.base))
    }

    pub fn latest_epoch(&self) -> Option<LeaderEpoch> {
        self.epochs.latest().map(|entry| entry.epoch)
    }

    pub fn epoch_entries(&self) -> &[EpochEntry] {
        self.epochs.entries()
    }

    /// Returns the offset at which a leader epoch ends, for OffsetForLeaderEpoch (KIP-279).
    pub fn leader_epoch_end_offset(&self, epoch: LeaderEpoch) -> EpochEndOffset {
        self.epochs.end_offset(epoch, self.log_end)
    }

    /// Returns the leader epoch of the record at `offset`. An offset at or after the log end gets the latest epoch.
    pub fn epoch_at(&self, offset: Offset) -> Option<LeaderEpoch> {
        self.epochs.epoch_at(offset)
    }

    /// Records that a new leader's epoch starts at `start`, the log end offset. The entry is written to disk before the
    /// next append.
    pub fn assign_epoch_start(&mut self, epoch: LeaderEpoch, start: Offset) {
        self.epochs.assign_without_records(epoch, start);
    }

    /// Returns the producers for which the log keeps state, ordered by producer ID.
    pub fn active_producers(&self) -> impl Iterator<Item = ActiveProducer> + '_ {
        self.producers.active()
    }

    /// Returns the number of producers for which the log keeps state.
    pub fn producer_count(&self) -> usize {
        self.producers.producers.len()
    }

    /// Returns the producers that have an open transaction and whose last batch's timestamp is more than `limit_ms`
    /// old, oldest transaction first (KIP-664).
    pub fn late_transactions(&self, now: Timestamp, limit_ms: i64) -> impl Iterator<Item = ActiveProducer> + '_ {
        self.producers.late_transactions(now, limit_ms)
    }

    /// Returns true if the producer has an open transaction in this partition.
    pub fn has_ongoing_transaction(&self, producer: odradek_common::ProducerId) -> bool {
        self.producers.producers.get(&producer.0).is_some_and(|entry| entry.txn_first_offset.is_some())
    }

    /// Starts or continues verifying with the coordinator that this partition belongs to the batch's transaction
    /// (KIP-890). The batch must then be appended with the returned guard. Returns `None` if the batch needs no
    /// verification, for example because its transaction is open and verified here, or verification is disabled.
    pub fn begin_verification(
        &mut self,
        batch: UnverifiedBatch,
        now: Timestamp,
    ) -> Result<Option<VerificationGuard>, ProducerError> {
        self.producers.begin_verification(batch, now)
    }

    /// Changes `producer.id.expiration.ms`.
    pub fn set_producer_expiration(&mut self, expiration_ms: i64) {
        self.producers.set_expiration(expiration_ms);
    }

    /// Removes the state of producers that have no open transaction and whose last batch's timestamp is at least
    /// `producer.id.expiration.ms` old, and returns how many there were.
    pub fn expire_producers(&mut self, now: Timestamp) -> usize {
        self.producers.expire(now)
    }

    /// Returns true if the log needs periodic maintenance even without further appends, because it has memory for
    /// [`Log::release_idle_memory`] to free, or an open transaction that [`Log::late_transactions`] may report.
    pub fn is_in_use(&self) -> bool {
        !self.recent.is_empty() || self.late_transactions(Timestamp(0), i64::MIN).next().is_some()
    }

    /// Frees the caches and buffers of the active segment if nothing was appended since the last call. Call it
    /// periodically. Idle files are closed separately, by [`OpenFiles::close_idle`](crate::OpenFiles::close_idle).
    pub fn release_idle_memory(&mut self) -> Result<(), LogError> {
        self.dir.check_failure()?;
        if std::mem::replace(&mut self.idle_end, self.log_end) != self.log_end || self.recent.is_empty() {
            return Ok(());
        }
        self.recent = VecDeque::new();
        let dir = self.dir.clone();
        Ok(self.active_mut().release_idle_memory(&dir)?)
    }

    /// Returns this log's entry for the offset checkpoint files.
    pub fn checkpoint(&self) -> PartitionCheckpoint {
        PartitionCheckpoint::of(self.partition.clone(), self.checkpoint_offsets())
    }

    pub fn checkpoint_offsets(&self) -> CheckpointOffsets {
        // A follower that is catching up has committed records that are not on its disk yet. After a power failure, a
        // stored high watermark beyond them would look like a loss.
        let surviving_end = self.durable_end.max(self.opened_end).max(self.log_start);
        CheckpointOffsets {
            recovery_point: self.recovery_point,
            high_watermark: if self.config.write_caching {
                self.high_watermark
            } else {
                self.high_watermark.min(surviving_end)
            },
            log_start: (!self.is_start_guessed).then_some(self.log_start),
            cleaned_to: self.cleaned_to,
        }
    }

    /// Asserts the order of the log's offsets. Call it after each change to them. The assertions are optional ones,
    /// because a corrupt checkpoint file could violate them.
    fn assert_offset_order(&self) {
        optional_assert!(self.log_start <= self.high_watermark, "the high watermark is not below the log's start");
        optional_assert!(self.high_watermark <= self.log_end, "the high watermark is not above the log's end");
        optional_assert!(self.recovery_point <= self.durable_end, "synced records are durable");
        optional_assert!(self.durable_end <= self.log_end, "only records of the log are durable");
    }

    fn active(&self) -> &Segment {
        self.segments.last().expect("a log has at least one segment")
    }

    fn active_mut(&mut self) -> &mut Segment {
        active_segment_mut(&mut self.segments)
    }

    /// Returns the index of the last segment whose base offset is at most `offset`, or 0 if there is none.
    fn segment_index(&self, offset: Offset) -> usize {
        self.segments.partition_point(|segment| segment.base <= offset.0).saturating_sub(1)
    }

    /// Closes the active segment and starts a new one at the log end offset, or at `base` if that is higher. Does
    /// nothing if the active segment already starts there.
    pub fn roll(&mut self, base: Option<Offset>, now: Timestamp) -> Result<(), StorageError> {
        self.dir.check()?;
        let base = base.unwrap_or(self.log_end).max(self.log_end);
        let dir = self.dir.clone();
        if self.active().base == base.0 {
            return Ok(());
        }
        optional_assert!(self.active().base < base.0, "segments ascend");

        let preallocated = self.config.preallocated_bytes();
        let active = self.active_mut();
        active.close_indexes(&dir)?;
        active.trim(&dir)?;
        if self.recovery_point >= base {
            self.sync_indexes_of_active()?;
        }
        self.take_snapshot()?;
        self.store_txn_checksums()?;

        self.segments.push(Arc::new(Segment::create(&dir, base.0, preallocated, now)?));
        self.recent.clear();
        self.names_unsynced = true;
        Ok(())
    }

    /// Syncs the indexes of an active segment whose records are all durable already. Once the segment is closed, crash
    /// recovery starts after it, and would not rebuild its incomplete indexes.
    fn sync_indexes_of_active(&mut self) -> Result<(), StorageError> {
        let dir = self.dir.clone();
        let mut files = Vec::new();
        self.active_mut().take_unsynced(&dir, false, &mut files)?;
        for file in files {
            file.sync(&dir)?;
        }
        dir.guard(SYNCING, || dir.path.clone(), dir.fs.sync_dir(&dir.path))
    }

    /// Writes a snapshot of the producer state if the log has grown since the last one. The file is not synced here: a
    /// torn snapshot fails its CRC check, and recovery then replays the batches from an older one.
    fn take_snapshot(&mut self) -> Result<(), StorageError> {
        let offset = self.producers.end;
        if offset > self.producers.snapshot {
            let result = producer_snapshot::write(&self.dir, offset, &self.producers.producers);
            self.dir.guard("writing", || self.dir.file(offset, producer_snapshot::SUFFIX), result)?;
            self.producers.snapshot = offset;
            self.names_unsynced = true;
        }
        Ok(())
    }

    /// Returns the error that took this log offline, whether it hit the whole log directory or only this log's files.
    pub fn failure(&self) -> Option<&StorageError> {
        self.dir.failure()
    }

    /// Fails if the log or its log directory is offline. Call it before any operation on the files.
    fn check_online(&self) -> Result<(), LogError> {
        Ok(self.dir.check()?)
    }
}
