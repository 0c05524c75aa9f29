//! The decisions of a partition's leader for share groups (KIP-932): which member holds which records, and which are finished.
//!
//! - `partition` is one group's view of one partition. `acquire` locks its records, and `acknowledge` ends their deliveries.
//! - `delays` reads due times from records, and `waiting` holds the records that are not due.
//! - `outage` sets records aside that the object store does not return. `tally` counts what became of records lately.
//! - `sessions` has the partitions that each member fetches, and the epochs of its requests.
//!
//! The shell reads the log, stores the changes at the share coordinator, and writes dead letters.

mod acknowledge;
mod acquire;
mod delays;
mod outage;
mod partition;
mod range_map;
mod sessions;
mod tally;
#[cfg(test)]
mod tests;
mod waiting;

pub use acknowledge::{AcknowledgeError, AcknowledgeType, Acknowledgement, read_acknowledgements};
pub use acquire::{AcquireLimits, AcquiredRange, LogBatch};
pub use delays::{DelayScan, due_time};
pub use partition::{ArchivingRange, DelayStanding, ShareCounts, SharePartition, SharePolicy, StateRevision};
pub use sessions::{SHARE_EPOCH_CLOSE, SHARE_EPOCH_OPEN, ShareMemberKey, ShareSession, ShareSessions};
pub use tally::{RecentEvents, ShareEvents};
