//! The decisions of the active controller: pure, synchronous and deterministic.
//!
//! [`Decider`] holds the metadata, with the decisions that are still on their way through Raft, and the soft state of the brokers'
//! liveness. Each operation takes an input and a [`Context`] (time, the next offset, randomness) and returns a [`Decision`]: records
//! for one Raft entry, a response, and events for the log. The shell proposes the records, waits until they are applied, and sends
//! the response.
//!
//! - [`topics`], [`create_partitions`], [`configs`], [`elect_leaders`], [`reassignment`],
//!   [`decommission`], [`fencing`], [`plan`], [`guards`], [`tokens`], [`restore`]: requests of administrators
//! - [`brokers`], [`heartbeat`], [`alter_partition`], [`directories`], [`losses`], [`producer_ids`], [`remote`]: requests of brokers
//! - `liveness`, `witnesses`: when a silent broker counts as dead
//! - [`placement`], [`partition_change`], [`elections`], `room`: the placement of replicas, and elections
//! - [`handover`]: which changes of leaders wait for the former leader
//! - `last_leader`: the wait for the last leader after all replicas were stopped
//! - [`balance`]: the moves that the cluster makes by itself
//! - [`access`], `mutations`: the caller's rights and its mutation quota
//! - `record_level`: the guard against records that an older node cannot read
//! - `tiering`, `registry`: the guards of tiered topics, and of the schema registry's topic
//! - [`mirrors`]: topics, ACLs and quotas that follow another cluster
//! - [`formation`], [`starts`]: the formation of the quorum, and copies of a controller's directory
//! - [`features`], [`bootstrap`], [`update_features`]: the first records of a cluster, and feature levels
//! - [`queries`], [`quorum`]: summaries of the metadata and of the quorum
//! - `forwarded`: clients' requests in Kafka's encoding, which brokers pass on ([`Decider::forward`], [`FORWARDED_APIS`])
//! - [`request_outcomes`]: how a repeated request gets the answer of its first attempt
//!
//! **Invariant:** nothing here reads a clock, draws a random number of its own, or touches a file, a socket or a
//! runtime; `clippy.toml` refuses it. State changes only by replaying the records that were decided.

pub mod access;
pub mod alter_partition;
pub mod balance;
pub mod bootstrap;
pub mod brokers;
pub mod campaign;
pub mod configs;
pub mod create_partitions;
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
pub mod guards;
pub mod handover;
pub mod heartbeat;
mod last_leader;
pub mod ledger;
mod liveness;
pub mod losses;
pub mod membership;
pub mod mirrors;
mod mutations;
pub mod partition_change;
pub mod placement;
pub mod producer_ids;
pub mod queries;
pub mod quorum;
pub mod reassignment;
mod record_level;
pub mod recovery;
mod registry;
pub mod remote;
mod replica_index;
pub mod request_outcomes;
pub mod restore;
mod room;
mod settings;
pub mod starts;
mod tiering;
pub mod tokens;
pub mod topic_name;
pub mod topics;
mod twins;
pub mod update_features;
mod witnesses;

pub use odradek_common::ApiError;

pub use decider::{Context, Decider, Decision, Event, RECORDS_PER_REQUEST_MAX};
pub use forwarded::{FORWARDED_APIS, ForwardError, ForwardedApi, ForwardedRequest, decode, encode, forwarded_api};
pub use liveness::{FenceReason, StreamId, TICK_INTERVAL};
pub use record_level::NEW_TOPIC_CONFIGS;
pub use room::ROOM_HOLD;
pub use settings::Settings;
