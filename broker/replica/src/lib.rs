//! The partitions of this broker: appends, reads, replication, and the requests that wait for them.
//!
//! The rest of the broker calls [`ReplicaManager`]. It holds the `registry` of partitions and the owners beside it. Each
//! owner has its own state, gets what it needs in its constructor, and does not see the manager. Modules further down use those
//! above them, and never the other way:
//!
//! - `requests` has the requests and their results, `controller` the requests to the controller. `traffic` counts bytes for metrics,
//!   `throttle` bounds how fast moved replicas are fetched, and `cold_readers` looks after readers far behind a log's end.
//!   `large_appends` keeps appends that take long off the threads that serve.
//! - `partition` is one log with its role behind one lock, with the requests that wait on it.
//! - `registry` has all partitions, the published metadata and this broker's epoch; `config` the configs of their logs;
//!   `background` the tasks that run as long as the broker.
//! - `ledger` reports lost records to the controller. Findings wait for it in `pending_losses`.
//! - `logs` has the logs on disk, from their loading to their removal.
//! - `following` copies records from leaders.
//! - `remote` uploads segments to tiered storage, and reads them there.
//! - `serving` appends and reads for producers, consumers, coordinators and followers.
//! - `opening` brings partitions into service.
//! - `upkeep` runs by the clock: retention, compaction, moves, and the watch over disks.
//! - `repair` finds damaged replicas, and repairs them from the others.
//! - `stray_expiry` erases the logs of moved replicas, once their partitions are whole elsewhere.
//! - `assignments` brings all of that in line with new metadata.
//! - `inspection` describes it to operators.
//!
//! Every decision is made in `odradek-broker-core`; here are the locks, tasks, sockets and files around it.
//!
//! **Invariant:** no lock is held across an await. Locks are taken in this order, and those of one line never together:
//! 1. one request or look at a time: a fetch set's table, [`LogDir::order_checkpoints`], the cleaner's `choosing`, the moves'
//!    `altering`;
//! 2. the fetchers' map; the deletion's taken names;
//! 3. one partition (none of another is taken under it);
//! 4. parts of a partition: its `future`, then `saved` and `arriving`; a fetch set's notifications; a fetcher's followed partitions;
//! 5. everything else: maps, queues, quotas, schedules and the lists of periodic passes, which are locked for a few instructions.
//!
//! [`LogDir::order_checkpoints`]: odradek_broker_storage::LogDir::order_checkpoints

mod assignments;
mod background;
mod cold_readers;
mod config;
mod contacts;
mod controller;
mod following;
mod inspection;
mod large_appends;
mod last_moment;
mod ledger;
mod logs;
mod manager;
mod opening;
mod partition;
mod pending_losses;
mod registry;
mod remote;
mod repair;
mod requests;
mod serving;
mod standing_timer;
mod stray_expiry;
mod throttle;
mod traffic;
mod upkeep;

pub use cold_readers::ColdStream;
pub use config::VERIFICATION_LASTS;
pub use contacts::{PeerContact, PeerContacts};
pub use controller::{ControllerChannel, HeadChange, IsrChange, IsrChangeResult, LogReport, RemoteCommit};
pub use following::LostLeaders;
pub use inspection::{FutureDescription, LogDirDescription};
pub use ledger::absolute;
pub use manager::ReplicaManager;
pub use odradek_broker_core::partition::{EpochEnd, Isolation, IsrCommitted, IsrMember, IsrProposal, Reader};
pub use odradek_broker_core::repair::RepairState;
pub use odradek_broker_storage::{ActiveProducer, AppendOrigin, UnverifiedBatch};
pub use partition::{FetchResult, ReadableOffsets, ReplicaDescription};
pub use repair::{CheckedSegment, LastReplicaCheck, MarkedReplica, ScrubDescription, is_repair_query};
pub use requests::{
    AppendEntry, AppendResult, ClientRack, CurrentLeader, DeletedRecords, FetchEntry, FetchParams, FileRange,
    ListedOffset, Outcome, PartitionError, timestamp,
};
pub use serving::{
    FetchSessions, FetchSet, HeldSession, LeaderHandovers, PartitionHandover, SessionResult, SharedSession,
};

// The tests of `odradek-broker-services` include files of `tests`, so these name this crate as another crate does.
#[cfg(test)]
extern crate self as odradek_broker_replica;
#[cfg(test)]
mod tests;
