//! The controller's shell: a quorum that agrees on the metadata log by Raft, and the gRPC services for brokers, operators and the
//! other controllers.
//!
//! `odradek-controller-core` takes the decisions, and `odradek-metadata` defines the records. This crate connects them to sockets,
//! disks and clocks, always through `odradek_node::World`. Only [`raft`] and [`decider`] use `openraft`.

pub mod decider;
pub mod grpc;
pub mod health;
pub mod history;
pub mod membership;
mod metrics;
mod port;
pub mod quorum;
pub mod raft;
pub mod security;
pub mod server;

pub use server::{ControllerOptions, LOGGERS, load, run, run_notifying};
