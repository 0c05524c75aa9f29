//! The partitions of this broker: appends, reads, replication, and the requests that wait for them.
//!
//! The rest of the broker calls [`ReplicaManager`]. It holds the `registry` of partitions and the owners beside it. Each
//! owner has its own state, gets what it needs in its constructor, and does not see the manager. Modules further down use those
//! above them, and never the other way:
//!
//! - `partition` is one log with its role behind one lock; `waiting` has the requests that wait on it, and `subscribers`
//!   the fetches that read it. `traffic` counts its bytes for metrics.
//! - `registry` has all partitions, the published metadata and this broker's epoch; `config` the configs of their logs;
//!   `background` the tasks that run as long as the broker.
//! - `found_logs` are the logs on disk that belong to no partition yet. `checkpoints` writes the checkpoint files of log
//!   directories; `directories` reports to the controller which replica is in which.
//! - `flushes` syncs logs, in rounds over all that wait in a log directory.
//! - `appends` and `reads` serve producers, consumers and followers; `fetch_set` has the partitions of a fetch; `cold_readers`
//!   looks after readers that are far behind a log's end; `large_appends` keeps appends that take long off the threads that serve.
//! - `fetcher` follows leaders over the Kafka protocol; `truncation` cuts logs where their history parts from the leader's;
//!   `isr` sends ISR changes to the controller; `throttle` bounds how fast replicas that are moved are fetched.
//! - `kept_logs` are the logs of deleted topics that can be restored.
//! - `removal` deletes or keeps the logs of partitions that are gone, and sets strays aside; `kept_review` compares the kept ones
//!   with the metadata.
//! - `log_store` makes and opens logs on disk: all of them at the start (`loading`), each where the core's `log_source` decides,
//!   and those that were kept or set aside (`restoring`).
//! - `opening` brings partitions into service; `reopening` those whose logs are not open and should be; `losses` those whose logs
//!   lack records, when the controller knows.
//! - `moves` moves logs from one directory to another; `disks` copes with directories that fail or fill up.
//! - `retention`, `cleaner` (compaction) and `upkeep` happen by the clock; `closing` is the clean end.
//! - `health` logs lasting problems.
//! - `assignments` brings all of that in line with new metadata.
//! - `delete_records`, `describing`, `unserved`, `coordinated` and `metrics` are further requests to the manager.
//!
//! Every decision is made in `odradek-broker-core`; here are the locks, tasks, sockets and files around it.
//!
//! **Invariant:** no lock is held across an await. Locks are taken in this order, and those of one line never together:
//! 1. one request or look at a time: a fetch set's table, [`LogDir::order_checkpoints`], the cleaner's `choosing`, the moves'
//!    `altering`;
//! 2. the fetchers' map; the deletion's taken names;
//! 3. one partition (none of another is taken under it);
//! 4. parts of a partition: its `future`, then `saved` and `arriving`; a fetch set's notifications; a fetcher's followed partitions;
//! 5. everything else: maps, queues, quotas and schedules, which are locked for a few instructions.
//!
//! [`LogDir::order_checkpoints`]: odradek_broker_storage::LogDir::order_checkpoints

mod appends;
mod assignments;
mod background;
mod catch_up;
mod checkpoints;
mod cleaner;
mod closing;
mod cold_readers;
mod config;
mod controller;
mod coordinated;
mod delete_records;
mod deleted_names;
mod describing;
mod directories;
mod disks;
mod fetch_set;
mod fetcher;
mod flush_state;
mod flushes;
mod followed;
mod found_logs;
mod health;
mod held_logs;
mod isr;
mod kept_logs;
mod kept_review;
mod large_appends;
mod last_moment;
mod loading;
mod log_store;
mod losses;
mod lost_leaders;
mod manager;
mod metrics;
mod moves;
mod opening;
mod opening_attempts;
mod partition;
mod reads;
mod registry;
mod removal;
mod reopening;
mod restoring;
mod retention;
mod subscribers;
mod throttle;
mod traffic;
mod truncation;
mod types;
mod unserved;
mod upkeep;
mod waiting;

pub use cold_readers::ColdStream;
pub use config::VERIFICATION_LASTS;
pub use controller::{ControllerChannel, IsrChange, IsrChangeResult, LogReport};
pub use describing::{FutureDescription, LogDirDescription};
pub use fetch_set::FetchSet;
pub use lost_leaders::LostLeaders;
pub use manager::ReplicaManager;
pub use odradek_broker_core::partition::{EpochEnd, Isolation, IsrCommitted, IsrMember, IsrProposal, Reader};
pub use odradek_broker_storage::{ActiveProducer, AppendOrigin, UnverifiedBatch};
pub use reads::SessionResult;
pub use types::{
    AppendEntry, AppendResult, ClientRack, CurrentLeader, DeletedRecords, FetchEntry, FetchParams, FetchResult,
    FileRange, ListedOffset, Outcome, PartitionError, ReplicaDescription, timestamp,
};
pub use unserved::absolute;

#[cfg(test)]
pub(crate) mod tests;
