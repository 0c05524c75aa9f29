//! The group coordinator: groups of all kinds and committed offsets, over one partition of `__consumer_offsets`.
//!
//! ```text
//!   shard ──► migration ──► classic ──► journal, records, messages
//!     │           └───────► consumer ─► journal, records, messages, topics
//!     ├─────► share, streams ──► consumer
//!     └─────► offsets ────► records
//! ```
//! - `shard` is the [`Shard`](crate::coordinator::Shard): it finds the group of a request and writes the decision;
//! - `classic` is the protocol in which members assign (KIP-62), `consumer` the one in which the coordinator does (KIP-848);
//! - `migration` turns groups of one protocol into groups of the other;
//! - `share` (KIP-932) and `streams` (KIP-1071) build on the members and epochs of `consumer`;
//! - `offsets` stores the committed offsets;
//! - `journal` remembers the last rebalances, with their causes and the partitions that moved;
//! - `records`, `messages`, `turn`, `topics` and `config` are the vocabulary of all of them.
//!
//! **Invariant:** arrows go down only. `classic` and `consumer` do not know each other.

mod classic;
mod commit_api;
mod config;
mod consumer;
mod journal;
mod messages;
mod migration;
mod offsets;
mod records;
mod shard;
mod share;
mod streams;
mod topics;
mod turn;

pub use self::classic::{ClassicGroup, ClassicMember, ClassicState};
pub use self::config::GroupConfig;
pub use self::consumer::{Assignor, ConsumerConfig, ConsumerGroup, ConsumerMember, ConsumerState, MigrationPolicy};
pub use self::journal::{Cause, CauseKind, PartitionMove, RebalanceEntry, RebalanceHistory, RebalanceOutcome};
pub use self::messages::{
    GroupClient, GroupQuery, GroupRequest, GroupResponse, ShareRequest, ShareStateDue, ShareStateWork, StreamsRequest,
    TopicFilter,
};
pub use self::records::{
    Assigned, ClassicInfo, CommittedOffset, ConsumerRecord, CurrentAssignment, FirstDue, GroupEpoch, GroupMetadata,
    GroupRecord, MemberInfo, MemberRecord, MemberState, OffsetKey, Partitions, ResolvedRegex, ShareRecord, ShareTopic,
    ShareTopics, StreamsRecord, TargetEpoch, TaskRole, TaskSet,
};
pub use self::shard::GroupShard;
pub use self::share::ShareGroup;
pub use self::streams::{StreamsGroup, StreamsStatus};
pub use self::turn::{GroupPending, GroupTimer, StaticReplacement};

/// The topic of groups and offsets.
pub const OFFSETS_TOPIC: &str = "__consumer_offsets";

#[cfg(test)]
mod tests;
