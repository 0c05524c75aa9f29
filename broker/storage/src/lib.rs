//! Partition logs on disk, in Kafka's layout and file formats: Kafka's `DumpLogSegments` can read them, and a data
//! directory of Kafka can be adopted.
//!
//! - [`Log`] is one partition: append, read, look up, truncate, flush, retention, recovery. It has one writer at a time
//!   (`&mut`) and any number of readers (`&`).
//! - [`Cleaning`] compacts a log in steps, while it is read and written.
//! - [`SegmentCheck`] finds the damage of a segment and marks it, and [`SegmentRewrite`] repairs it with batches of
//!   another replica.
//! - [`SegmentExport`] reads a closed segment for tiered storage, and [`ChunkFile`] a downloaded piece of one.
//! - [`LogDirs`] are a broker's `log.dirs`: identity, locks, checkpoints, loading and placement.
//! - [`JournalRound`] makes the appends to many logs of a directory durable with one write.
//! - [`files`] reads single files of a log, and [`verify`] checks directories that no broker uses. Both are mainly for
//!   operators' tools and never write.
//!
//! All calls are synchronous and go through [`odradek_common::fs::Fs`]: this crate uses no async runtime, no `std::fs`
//! and no clock, and starts no threads. A failed write or sync takes its log directory offline ([`LogDir`]), or only
//! its log ([`StorageError::affects_only_partition`]), and is never retried. The exception is a lack of disk space for
//! a write, or of file descriptors ([`StorageError::is_full`]): the write is undone, and the log stays usable. Damaged
//! data causes an error that names file, position and offset.
//!
//! From the bottom up, the main layers are `error` and `names`, the directories and files, `segment`, `recovery`, `log`
//! and `log_dirs`.
//!
//! **Invariant:** no index is mapped into memory. A segment that is synced and not read takes a few hundred bytes and
//! no descriptor, an idle log less than 2 KiB.

mod checked_bytes;
pub mod checkpoints;
mod chunk;
mod cleaner;
mod config;
mod descriptors;
mod disk_calls;
mod empty_batches;
mod error;

pub mod files;
mod gaps;
mod index_file;
mod leader_epochs;
mod log;
mod log_dir;
mod log_dirs;
mod log_file;
mod marks;
mod names;
mod offset_index;
mod open_files;
mod origin;
mod partition_dir;
mod producer_entry;
mod producer_snapshot;
mod producer_state;
mod read_mode;
mod recovery;
mod scan;
mod scrub_checkpoint;
mod segment;
mod tail;
mod time_index;
mod timestamp_lookup;
mod txn_index;
mod validate;
pub mod verify;
mod walk;
mod write_back;

pub use checkpoints::{CheckpointOffsets, PartitionCheckpoint};
pub use chunk::{CHUNK_BYTES, ChunkEntry, ChunkError, ChunkFile};
pub use cleaner::{CleanError, CleanProgress, CleanStats, Cleanable, CleanerConfig, Cleaning, Replacement};
pub use config::{LogConfig, ProducerStateConfig, Recompression};
pub use disk_calls::DiskProgress;
pub use error::{AppendError, Corruption, LogError, ProducerError, RecordFault, StorageError};
pub use leader_epochs::{EpochEndOffset, EpochEntry};
pub use log::{
    AppendInfo, AppendStart, CheckScope, CheckedBatch, ClosedSegments, CompletedFlush, CopyCheck, CopyMark,
    DeferredDelete, DeleteFailure, FlushJob, FlushMethod, IntactBatches, LastBatches, LoadRequest, Log, LogLocation,
    LogSummary, LogView, MissingBatches, PendingAppend, PendingSwap, ReadOutcome, ReadSlice, RebuiltIndexes,
    RepairedSegment, ReplicatedBatches, RetentionLimits, RewriteProgress, SegmentCheck, SegmentExport, SegmentRemoval,
    SegmentRewrite, UpstreamLog, WrittenAhead,
};
pub use log_dir::journal::{JournalEntry, JournalRound, check_journal};
pub use log_dir::{LogDir, LogFindings, NoRoomForCopy, Room};
pub use log_dirs::{
    DirFailure, FutureLog, IdentityError, KeptLog, LOCK, LoadReport, LogDirs, LogDirsConfig, PartitionListing,
    StrayLog, format_directory,
};
pub use marks::{DamageKind, DamageMark};
pub use names::{FUTURE_SUFFIX, KAFKAS_METADATA_DIR, future_dir_name, parse_partition};
pub use offset_index::OffsetPosition;
pub use open_files::OpenFiles;
pub use origin::{AppendOrigin, FirstSequence};
pub use producer_entry::{ActiveProducer, BatchMetadata};
pub use producer_snapshot::{is_producer_snapshot, snapshot_producers};
pub use producer_state::{CompletedTxn, ProducerStates, UnverifiedBatch};
pub use read_mode::ColdRange;
pub use recovery::{Damage, Recovery, RecoveryReport};
pub use scrub_checkpoint::{ScrubCheckpoint, ScrubPosition};
pub use tail::{ReplacedLogInfo, TailInfo};
pub use timestamp_lookup::{TimestampLookup, TimestampOffset};
pub use txn_index::AbortedTxn;
pub use walk::check_batches;
pub use write_back::WriteBackQueue;
