//! The broker: it follows the controllers' metadata, serves the Kafka protocol, keeps partition logs on local disks and
//! replicates them by follower fetch.
//!
//! This crate has the listeners and the request handlers. Decision logic is in `odradek-broker-core`, and file handling
//! in `odradek-broker-storage`. Dependencies go one way: `network` -> `api` -> `odradek-broker-services` ->
//! `odradek-broker-replica` -> core, storage. Changes propagate back through watch channels, futures and a few
//! callbacks. `server` builds, connects and stops all components.

mod api;
mod memory;
mod network;
mod server;

use odradek_common::config::BrokerConfig;
use odradek_common::fs::RealFs;
use odradek_node::log;
use odradek_node::runtime::NodeRuntime;

pub use server::{BrokerOptions, LOGGERS, ServingBroker, load, run, run_with, share_process};

/// Runs a broker as the only node of this process, until SIGTERM or SIGINT.
pub fn serve(mut config: BrokerConfig) -> anyhow::Result<()> {
    log::declare_loggers(&[LOGGERS]);
    RealFs::keep_new_files_from_others();
    let threads = share_process(std::slice::from_mut(&mut config));
    NodeRuntime::start_for_brokers("broker", threads)?.serve(|world, stop| run(world, config, stop))
}
