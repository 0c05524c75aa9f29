//! The logs on disk, from their loading to their removal. Roles and leaders are not decided here.
//!
//! - `found_logs` belong to no partition yet. `directories` reports to the controller which replica is in which log directory,
//!   and `checkpoints` writes the checkpoint files of those.
//! - `flushes` syncs logs, in rounds over all that wait in a log directory.
//! - `removal` deletes or keeps the logs of partitions that are gone, and sets strays aside. `kept_logs` are those of deleted
//!   topics that can be restored.
//! - `log_store` makes and opens logs: all of them at the start (`loading`), each where the core's `log_source` decides, and
//!   those that were kept or set aside (`restoring`). `closing` is the clean end.

mod checkpoints;
mod closing;
mod directories;
mod flushes;
mod found_logs;
mod kept_logs;
mod loading;
mod log_store;
mod removal;
mod restoring;

pub use checkpoints::{DirectoryCheckpoints, FIRST_ROUND_AFTER};
pub use closing::LogCloser;
pub use directories::ReplicaDirectories;
pub use flushes::LogFlusher;
pub use found_logs::FoundLogs;
pub use kept_logs::KeptLogs;
pub use log_store::{LogStore, OpenError};
pub use removal::{DepartedLog, FreedPartitions, LogDeletion, UploadedRecords, remove_later};

#[cfg(test)]
pub use closing::SUMMARIZED_LOGS_MIN;
