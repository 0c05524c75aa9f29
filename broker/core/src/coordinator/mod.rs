//! Coordinators: state machines over a replicated log. The group, transaction and share coordinators all use this code.
//!
//! A [`Shard`] holds the state of one partition and makes the decisions, and the [`Runtime`] carries them out (Kafka's
//! `CoordinatorRuntime`, KIP-848):
//! 1. [`Shard::handle`] turns a request into records, replies and timers, and [`Shard::on_timer`] does the same for an
//!    expired timer. Both collect them in a [`Turn`].
//! 2. The [`CoordinatorLog`] appends the turn's records, as one batch unless the shard splits them.
//! 3. The shard [replays](Shard::replay) the appended records. Replicated state changes only then, so a failed append
//!    needs no rollback. Classic groups are an exception: they change in memory before their records are written.
//! 4. Replies, except those of [`Turn::reply_now`], wait until the high watermark has passed the turn's records. The
//!    runtime then returns the turn's [`Shard::Pending`] to the shard. If the append fails or the commit times out, the
//!    client receives an error instead. [`AppendOutcome`] distinguishes the two: after a timeout, the records are in
//!    the log and remain part of the state. If the append fails, a timer that caused it fires again, and timers that
//!    the turn cancelled are restored.
//! 5. [Queries](Shard::query) reply at once. To serve committed state, a shard uses a [`TimelineMap`], which keeps the
//!    committed and the newest values.
//!
//! A broker creates a shard when it becomes the leader of the shard's partition, and drops it when it resigns. The
//! coordinator's epoch is the leader epoch, by which the log fences appends. State outside of records (joining members,
//! sessions, timers) ends with the leadership.

mod events;
mod late_requests;
pub mod memory_log;
mod partition;
mod runtime;
mod shard;
mod survey;
mod timeline;
mod timers;

pub use events::{CoordinatorEvent, EventCounts};
pub use late_requests::{
    ConnectionOpening, DoubtedRequest, LATE_REQUEST, NewestConnections, REQUEST_DELAY_MAX, RequestSource, RetryKey,
    RetryKind,
};
pub use partition::{java_hash, partition_for};
pub use runtime::{Completion, LoadError, Runtime, RuntimeConfig, TIMER_RETRY_AFTER, TransactionEnd};
pub use shard::{
    Append, AppendKind, AppendOutcome, CoordinatorLog, CoordinatorNote, EncodedRecord, InTransaction, Origin, Shard,
    ShardTurn, SkipReason, Ticket, Turn, response_error,
};
pub(crate) use timeline::FormerValues;
pub use timeline::TimelineMap;
pub use timers::Timers;

#[cfg(test)]
mod tests;
