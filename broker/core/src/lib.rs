//! Every decision of a broker, without any I/O.
//!
//! - [`partition`]: what a leader and a follower of a partition do (ISR, high watermark, truncation).
//! - [`purgatory`]: who waits for what, and is completed once.
//! - [`cleaning`]: which compacted log is cleaned next.
//! - [`deletion_clock`]: the time by which old data is deleted, which ignores a jump of the wall clock.
//! - [`log_source`]: where a partition's log comes from when it is opened.
//! - [`log_fate`]: whether a log without a partition is erased, kept or set aside, and whether a stray is taken back.
//! - [`reconcile`]: which records a replica truncates, erases or sets aside in order to agree with its leader.
//! - [`repair`]: what a replica does about its damaged offsets.
//! - [`cold_reader`]: what a reader far behind a log's end does to the page cache.
//! - [`replication_quota`]: how fast replicas that are moved may be fetched.
//! - [`fetch_session`]: incremental fetch sessions (KIP-227), both the server's cache and the follower's end.
//! - [`peer_silence`]: which leaders and followers are overdue, as this broker reports to the controller.
//! - [`fetcher_load`]: when a follower's fetcher hands partitions to another one.
//! - [`mirror_source`]: whether a mirror's source continues a copy, which of its batches are stored, and the lag.
//! - [`coordinator`]: what every coordinator is: a state machine over a replicated log.
//! - [`group`]: the group coordinator: the members of all kinds of groups, and committed offsets.
//! - [`share`]: which records of a partition the members of a share group hold, and their sessions.
//! - [`share_state`]: the share coordinator, which stores what became of those records.
//! - [`transaction`]: the transaction coordinator.
//!
//! **Invariant:** nothing here reads a clock, opens a file or socket, awaits, locks, or draws its own random numbers.
//! Time comes in as [`odradek_common::time::Instant`], randomness as [`odradek_common::rng::Rng`], the state of the
//! cluster as [`Brokers`]; what is to be done goes out as values that the shell carries out.

mod brokers;
pub mod cleaning;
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

/// One entry for each partition of a request. Most requests of a lightly loaded client have one, which needs no allocation.
pub type PartitionList<T> = smallvec::SmallVec<[T; 1]>;
