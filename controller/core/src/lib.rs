//! The decision logic of the active controller: pure, synchronous and deterministic.
//!
//! [`Decider`] holds the metadata, including decisions that Raft has not committed yet, and in-memory state such as the
//! brokers' liveness. An operation that may change the metadata takes an input and a [`Context`] (time, the next
//! offset, randomness) and returns a [`Decision`]: records for one Raft entry, a response, and events to log. The
//! caller proposes the records, waits until they are applied, and sends the response.
//!
//! - [`topics`], [`create_partitions`], [`configs`], [`elect_leaders`], [`reassignment`], [`decommission`],
//!   [`fencing`], [`guards`], [`tokens`], [`restore`]: requests from administrators
//! - [`brokers`], [`heartbeat`], [`alter_partition`], [`directories`], [`producer_ids`], [`remote`]: requests from
//!   brokers
//! - `liveness`, `silence_reports`, `cut_links`: broker failure detection
//! - [`placement`], [`partition_change`], [`elections`], `room`: replica placement and leader elections
//! - [`handover`]: delays planned leader changes until the old leader's records are replicated
//! - `last_leader`: waits for the last leader after all replicas were shut down
//! - [`unclean_recovery`]: elects a leader when no replica is known to be complete
//! - `power_failure`: decides which logs have survived the loss of a broker's page cache
//! - [`ledger`]: maintains the data loss ledger
//! - [`damage`]: keeps elections and reassignments from relying on corrupt replicas
//! - `kept_configs`: keeps a chosen retention in force when its line disappears
//! - `growth`: adds replicas as brokers join
//! - [`balance`]: automatic partition reassignment
//! - [`access`], `mutations`: authorization and mutation quotas
//! - `tiering`, `schema_registry`: checks that protect tiered topics and the schema registry's topic
//! - [`mirrors`]: topics, ACLs and quotas that are replicated from another cluster
//! - [`formation`], [`starts`]: quorum formation, and detection of stale copies of a controller's directory
//! - [`features`], [`bootstrap`], [`update_features`]: the first records of a cluster, and feature levels
//! - [`queries`], [`quorum`]: summaries of the metadata and of the quorum
//! - `forwarded`: clients' Kafka requests that brokers forward ([`Decider::forward`], [`FORWARDED_APIS`])
//! - [`request_outcomes`]: gives a retried request the response of its first attempt
//!
//! **Invariant:** nothing here reads a clock, draws its own random numbers, or touches a file, a socket or a runtime.
//! `clippy.toml` forbids the usual calls for clocks, threads, files and sockets. The metadata changes only by replaying
//! the records that were decided.

pub mod access;
pub mod alter_partition;
pub mod balance;
pub mod bootstrap;
pub mod brokers;
pub mod campaign;
mod clock;
pub mod configs;
pub mod create_partitions;
mod cut_links;
pub mod damage;
mod decider;
pub mod decommission;
pub mod directories;
pub mod effective;
pub mod elect_leaders;
pub mod elections;
pub mod features;
pub mod fencing;
pub mod formation;
mod forwarded;
mod growth;
pub mod guards;
pub mod handover;
pub mod heartbeat;
mod kept_configs;
mod last_leader;
pub mod ledger;
mod liveness;
pub mod membership;
pub mod mirrors;
mod mutations;
pub mod partition_change;
pub mod placement;
mod power_failure;
pub mod producer_ids;
pub mod queries;
pub mod quorum;
pub mod reassignment;
pub mod recovery;
pub mod remote;
mod replica_index;
pub mod request_outcomes;
pub mod restore;
mod room;
mod schema_registry;
mod settings;
mod silence_reports;
pub mod starts;
mod tiering;
pub mod tokens;
pub mod topic_name;
pub mod topics;
mod twins;
pub mod unclean_recovery;
pub mod update_features;

pub use odradek_common::ApiError;

pub use decider::{Context, Decider, Decision, Event, RECORDS_PER_REQUEST_MAX};
pub use forwarded::{FORWARDED_APIS, ForwardError, ForwardedApi, ForwardedRequest, decode, encode, forwarded_api};
pub use liveness::{FenceReason, StreamId, TICK_INTERVAL};
pub use room::ROOM_HOLD;
pub use settings::Settings;
