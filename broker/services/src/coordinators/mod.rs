//! The coordinators of this broker: one driver for each partition of a coordinator's topic that the broker leads.
//!
//! - [`GroupCoordinators`] and [`TransactionCoordinators`] find the driver of a group or a transactional id, and follow the
//!   metadata, which they receive after the replicas. `led` is their common part.
//! - [`ShareStates`] has the share coordinators, and reaches those of other brokers.
//! - `driver` holds a core [`Runtime`](odradek_broker_core::coordinator::Runtime) behind one lock. The task of a request decides
//!   and appends in place. One more task per driver loads the partition, and then reports the high watermark and the time.
//! - `loader` replays the partition from its log, which `checked_reads` reads.
//! - [`MarkerSender`] sends transaction markers to the leaders of partitions, [`MarkerWriter`] writes those of this broker's
//!   partitions, and [`Peers`] connects to other brokers. [`ProducerIds`] hands out unused producer ids.
//! - [`LagWatch`] measures the lag of groups, for metrics. `counters` has the other metrics.
//!
//! **Invariant:** a driver belongs to one leader epoch, which fences its appends. Its lock is not held across an await. A
//! partition's lock is taken under it, never the other way round.

pub(crate) mod checked_reads;
mod counters;
mod driver;
mod groups;
mod lag;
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
pub use marker_writer::MarkerWriter;
pub use markers::MarkerSender;
pub use peers::Peers;
pub use producer_ids::{AllocationError, ProducerIdBlocks, ProducerIds};
pub use share_states::{ShareStart, ShareStateApi, ShareStates};
pub use transactions::TransactionCoordinators;

/// The largest batch of a coordinator. Topics accept this size by default (`message.max.bytes`).
const BATCH_BYTES_MAX: usize = 1024 * 1024;
