//! The broker's decision logic, without any I/O.
//!
//! - [`partition`]: what a partition's leader and followers do (ISR, high watermark, truncation).
//! - [`purgatory`]: delayed requests, each of which is completed exactly once.
//! - [`cleaning`]: which compacted log is cleaned next.
//! - [`clock_check`]: when the cluster's time replaces a wrong system clock.
//! - [`deletion_clock`]: the clock for retention, which distrusts forward jumps of the wall clock.
//! - [`log_source`]: where a partition's log comes from when it is opened.
//! - [`log_start`]: how a leader applies and commits the log start offset in the metadata.
//! - [`log_fate`]: whether a log without a partition is deleted, kept or set aside, and whether a stray log is adopted
//!   again.
//! - [`stray_fate`]: when the stray log of a reassigned replica may be deleted.
//! - [`tiering`]: how a replica's local log relates to the partition's records in the object store.
//! - [`reconcile`]: which records a replica truncates, deletes or sets aside in order to agree with its leader.
//! - [`repair`]: how a replica handles corrupt ranges of its log.
//! - [`cold_reader`]: how reads by a consumer that lags far behind use the page cache.
//! - [`replication_quota`]: the throttle for replicas that are being reassigned.
//! - [`fetch_session`]: incremental fetch sessions (KIP-227), both the broker's cache and the follower's side.
//! - [`peer_silence`]: which leaders and followers are unresponsive, for this broker's reports to the controller.
//! - [`fetcher_load`]: when a replica fetcher hands partitions over to another one.
//! - [`fetch_window`]: how much a replica fetcher requests at a time.
//! - [`usage`]: the reports of disk usage and replica sizes for the controller.
//! - [`mirror_source`]: whether a mirror's source log still matches the copy, which of its batches are stored, and the
//!   lag.
//! - [`coordinator`]: the framework that all coordinators share, a state machine over a replicated log.
//! - [`group`]: the group coordinator, with the members of all group types and the committed offsets.
//! - [`lag`]: which groups and partitions get their own lag metrics.
//! - [`missed_records`]: which records were deleted before a group read them.
//! - [`share`]: which records of a partition the members of a share group have acquired, and their share sessions.
//! - [`share_state`]: the share coordinator, which stores the delivery state of those records.
//! - [`transaction`]: the transaction coordinator.
//!
//! **Invariant:** nothing here reads a clock, opens a file or socket, awaits, takes a lock, or generates its own random
//! numbers. Time is passed in as [`odradek_common::time::Instant`], randomness as [`odradek_common::rng::Rng`], and the
//! cluster's state as a metadata image or as [`Brokers`]. Actions are returned as values for the I/O layer to carry
//! out, except that a coordinator appends its records through the trait `CoordinatorLog`.

mod brokers;
pub mod cleaning;
pub mod clock_check;
pub mod cold_reader;
pub mod coordinator;
pub mod deletion_clock;
pub mod fetch_session;
pub mod fetch_window;
pub mod fetcher_load;
pub mod group;
pub mod lag;
pub mod log_fate;
pub mod log_source;
pub mod log_start;
pub mod mirror_source;
pub mod missed_records;
pub mod partition;
pub mod peer_silence;
pub mod purgatory;
pub mod reconcile;
pub mod repair;
mod repeats;
pub mod replication_quota;
pub mod share;
pub mod share_state;
pub mod stray_fate;
pub mod tiering;
pub mod transaction;
pub mod usage;

pub use brokers::Brokers;
pub use repeats::has_repeats;

/// A list with one entry per partition of a request. Most requests from a lightly loaded client have a single
/// partition, which needs no allocation.
pub type PartitionList<T> = smallvec::SmallVec<T, 1>;
