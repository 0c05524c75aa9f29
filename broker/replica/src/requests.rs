//! Requests to the replicas of this broker, and their results. These are plain values, and know nothing of partitions.

mod append;
mod fetch;
mod offsets;
mod outcome;
mod refusal;

pub use append::{AppendEntry, AppendResult};
pub(crate) use fetch::{AnswerRoom, RemoteRead};
pub use fetch::{ClientRack, FetchEntry, FetchParams, FileRange};
pub use offsets::{DeletedRecords, ListedOffset, timestamp};
pub use outcome::Outcome;
pub use refusal::{CurrentLeader, PartitionError};
