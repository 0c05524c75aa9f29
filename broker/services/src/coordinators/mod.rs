//! The coordinators of this broker: one driver for each partition of a coordinator's topic that the broker leads.
//!
//! - [`GroupCoordinators`] and [`TransactionCoordinators`] route a group ID or transactional ID to its driver. They
//!   receive metadata changes after the replicas do. `led` is their common part.
//! - [`ShareStates`] holds the share coordinators, and calls those of other brokers.
//! - `driver` holds a core [`Runtime`](odradek_broker_core::coordinator::Runtime) behind one lock. Unless the shard
//!   defers it, a request is processed and appended on its caller's task. One more task per driver loads the partition,
//!   and then handles high watermark changes and timers.
//! - `loader` replays the partition from its log, which it reads through `checked_reads`.
//! - [`MarkerSender`] sends transaction markers to partition leaders, [`MarkerWriter`] writes those for this broker's
//!   partitions, and [`Peers`] connects to other brokers. [`ProducerIds`] allocates producer IDs.
//! - [`LagWatch`] measures the lag of groups. `counters` has the other metrics.
//!
//! **Invariant:** a driver appends in one leader epoch at a time, which fences its appends. Its lock is not held across
//! an await. A partition's lock may be taken while it is held, never the other way round.

pub(crate) mod checked_reads;
mod counters;
mod driver;
mod groups;
mod lag;
mod late_requests;
mod led;
mod loader;
mod marker_writer;
mod markers;
mod peers;
mod producer_ids;
mod share_states;
mod transactions;

pub use groups::GroupCoordinators;
pub use lag::{LagBoard, LagWatch, LeaderOffsets};
pub use late_requests::{ClientConnection, CloseWatch};
pub use marker_writer::MarkerWriter;
pub use markers::MarkerSender;
pub use peers::Peers;
pub use producer_ids::{AllocationError, ProducerIdBlocks, ProducerIds};
pub use share_states::{ShareStart, ShareStateApi, ShareStates};
pub use transactions::TransactionCoordinators;

/// The size at which a coordinator splits records that need not be atomic into several batches, unless the topic's
/// limit is lower. Topics accept this size by default (`message.max.bytes`).
const BATCH_BYTES_MAX: usize = 1024 * 1024;
