//! Serves requests to this broker's replicas, each of which may cover many partitions.
//!
//! - `appends` serves producers. `deleted_names` decides whether a producer may continue its sequence in a recreated
//!   topic.
//! - `reads` serves consumers and followers, and `fetch_set` holds the partitions of a fetch.
//! - `delete_records` advances log start offsets, `log_starts` commits them, and `coordinated` serves the coordinators.
//! - `consuming` serves the parts of this broker that read like a consumer.
//! - `handovers` pauses producers before a planned leader change.
//! - `isr` sends the leaders' ISR changes to the controller.

mod appends;
mod consuming;
mod coordinated;
mod delete_records;
mod deleted_names;
mod fetch_sessions;
mod fetch_set;
mod handovers;
mod isr;
mod log_starts;
mod offsets;
mod reads;
mod retries;

pub use appends::Appends;
pub use fetch_sessions::{FetchSessions, HeldSession, SharedSession};
pub use fetch_set::FetchSet;
pub use handovers::{LeaderHandovers, PartitionHandover};
pub use isr::IsrSender;
pub use log_starts::LogStartSender;
pub use reads::{Reads, ReadsByThread, SessionResult};
