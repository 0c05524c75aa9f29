//! Requests to the leaders on this broker, each over many partitions.
//!
//! - `appends` serves producers. `deleted_names` decides whether a producer may continue its sequence in a new topic.
//! - `reads` serves consumers and followers; `fetch_set` has the partitions of a fetch.
//! - `delete_records` moves the starts of logs, and `coordinated` serves the coordinators.
//! - `consuming` serves the parts of this broker that read as a consumer does.
//! - `handovers` pauses producers before a planned change of leaders.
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
mod offsets;
mod reads;
mod retries;

pub use appends::Appends;
pub use fetch_sessions::{FetchSessions, HeldSession, SharedSession};
pub use fetch_set::FetchSet;
pub use handovers::{LeaderHandovers, PartitionHandover};
pub use isr::IsrSender;
pub use reads::{Reads, ReadsByThread, SessionResult};
