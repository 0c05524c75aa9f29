//! The decisions of the schema registry, which has Confluent's HTTP API and keeps its state in the topic `_schemas`.
//!
//! - `records` has that topic's format. [`RegistryState`] results from replaying its committed batches.
//! - `request` has the routes, each with its permission. [`RegistryState::decide`] turns a request into records and a response:
//!   `reads`, `registration`, `deletion` and `settings`. `body` and `submission` check what a request brings, and `referrals` lets a
//!   caller read what its own schemas refer to.
//! - `parsing` finds equal schemas within the `memory` that it is granted, `ids` hands out new ids, and `validation` checks the records
//!   of producers.
//!
//! **Invariant:** an id never gets a second meaning. Nothing here has a clock, a socket, a file or a lock, and the replay parses
//! no schema.

#![cfg_attr(not(test), deny(clippy::unwrap_used, clippy::indexing_slicing))]

mod body;
mod decision;
mod deletion;
mod error;
mod ids;
mod memory;
mod parsing;
mod reads;
mod records;
mod referrals;
mod registration;
mod replay;
mod request;
mod settings;
mod state;
mod subject;
mod submission;
#[cfg(test)]
mod tests;
mod validation;

pub use body::{BODY_BYTES_MAX, BODY_MEMORY_FACTOR};
pub use decision::{Decision, DecisionContext, TopicCondition};
pub use error::{Problem, RegistryError};
pub use memory::ParsingMemory;
pub use odradek_formats::STACK_BYTES;
pub use replay::{LogProgress, ReplayReport};
pub use request::{Permission, RegistryRequest, RequestSetting};
pub use state::{RegistryState, UnreadableRecord};
pub use validation::{RecordFault, ValidationRule};
