//! The lifecycle of logs on disk, from loading to removal. Roles and leaders are not decided here.
//!
//! - `found_logs` holds the logs that no partition has claimed yet.
//! - `directories` reports each replica's log directory to the controller, and `checkpoints` writes the directories'
//!   checkpoint files.
//! - `flushes` makes logs durable, in rounds of each log directory's journal.
//! - `removal` deletes or keeps the logs of removed partitions, and sets strays aside. `kept_logs` holds the logs of
//!   deleted topics that can still be restored.
//! - `log_store` creates and opens logs as the core's `log_source` decides. `loading` opens all logs at startup,
//!   `restoring` brings back those that were kept or set aside, and `closing` closes them at a clean shutdown.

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
pub use removal::{DepartedLog, FreedPartitions, LogRemover, UploadedRecords, remove_later};

#[cfg(test)]
pub use closing::SUMMARIZED_LOGS_MIN;
