//! The gRPC front of a controller: one port for the other controllers, the brokers and the operators.
//!
//! It runs with Raft's tasks on a thread and a runtime of its own and touches no disk: it reaches Raft and the decider through
//! their channels.
//!
//! - [`raft_service`]: the other controllers
//! - [`broker_service`]: brokers, with `liveness_stream`, `port_probe` and [`metadata_stream`]
//! - [`admin`]: operators, with a module for each subject

pub mod admin;
mod broker_messages;
pub mod broker_service;
mod liveness_stream;
pub mod metadata_stream;
mod port_probe;
pub mod raft_service;
