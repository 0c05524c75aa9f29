//! The controller's gRPC services, which share one listener for the other controllers, the brokers and the operators.
//!
//! They run with Raft's tasks on a dedicated thread and runtime, and do no blocking disk I/O there. They reach Raft and
//! the decider through channels.
//!
//! - [`access_control`]: authenticates every call, and checks it against `permissions` and `old_nodes`
//! - [`misdirection`]: refuses calls that are meant for another controller or cluster
//! - [`raft_service`]: the other controllers
//! - [`broker_service`]: brokers, with `liveness_stream`, `port_probe` and `metadata_stream`
//! - [`admin`]: operators, with a module for each subject

pub mod access_control;
pub mod admin;
mod broker_messages;
pub mod broker_service;
mod history_guard;
mod liveness_stream;
pub mod membership_service;
mod metadata_frames;
mod metadata_stream;
pub mod misdirection;
mod old_nodes;
mod permissions;
mod port_probe;
pub mod raft_service;
mod shared_snapshot;
