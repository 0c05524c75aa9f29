//! The controller's shell: a quorum that agrees on the metadata log by Raft, and the gRPC services for brokers,
//! operators and the other controllers.
//!
//! `odradek-controller-core` takes the decisions, and `odradek-metadata` defines the records. This crate connects them
//! to sockets, disks and clocks, mostly through `odradek_node::World`.

mod balance;
pub mod conditions;
pub mod decider;
pub mod grpc;
pub mod health;
pub mod history;
mod listener;
pub mod membership;
mod metrics;
pub mod mirrors;
mod patient_fs;
pub mod quorum;
pub mod raft;
pub mod security;
pub mod server;

use odradek_common::config::ControllerConfig;
use odradek_common::fs::RealFs;
use odradek_node::log;
use odradek_node::runtime::NodeRuntime;
use odradek_node::world::DiskThreads;

pub use server::{ControllerOptions, LOGGERS, load, run, run_notifying};

/// Runs a controller as the only node of this process, until SIGTERM or SIGINT.
pub fn serve(config: ControllerConfig) -> anyhow::Result<()> {
    log::declare_loggers(&[LOGGERS]);
    // The Raft log and the snapshots hold credentials.
    RealFs::keep_new_files_private();
    let runtime = NodeRuntime::start("worker", DiskThreads::default())?;
    runtime.serve(|world, stop| run(world, config, ControllerOptions::default(), stop))
}
