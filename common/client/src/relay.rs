//! Answers the admin API's calls about state that brokers hold: groups, records, transactions, directories, effective configs.
//! Each call becomes requests of Kafka's protocol. Controllers serve their callers with this crate, and the command line uses it
//! for a cluster whose controllers it cannot reach.
//!
//! A read is a function of a [`Relay`] and the request. A change implements [`RelayedChange`]. The caller checks the request's
//! fields first: a missing one counts as zero here. [`status`] turns errors into gRPC statuses. The crate keeps no state.
//!
//! A controller's relay acts for an operator. Brokers then check that operator's rights. The relay checks them too, wherever it
//! answers from the metadata or predicts an outcome.

#![deny(clippy::unwrap_used, clippy::indexing_slicing)]

mod change;
mod client;
pub mod configs;
mod coordinators;
pub mod groups;
mod leaders;
pub mod log_dirs;
pub mod records;
pub mod status;
pub mod transactions;

pub use change::{RelayedChange, carry_out, change};
pub use client::{Peer, Relay, SilentBroker, each};
pub use coordinators::{CoordinatorKey, CoordinatorResponse, first_code};
pub use leaders::{LeaderAnswers, LeaderQuery, by_topic};

pub use crate::kafka::{BrokerRoute, CallRights};
