//! The broker: it follows the controllers' metadata, serves the Kafka protocol, keeps partition logs on local disks and
//! replicates them by follower fetch.
//!
//! This crate is a shell: it has the sockets, tasks and timers. Decisions are in `odradek-broker-core`, files in
//! `odradek-broker-storage`. Calls go one way: `network` -> `api` -> `odradek-broker-services` ->
//! `odradek-broker-replica` -> core, storage. Changes travel back through watch channels and futures, never as a call upwards.
//! `server` builds all parts, connects them and stops them.

mod api;
mod memory;
mod network;
mod server;

use odradek_common::config::BrokerConfig;
use odradek_node::log;
use odradek_node::runtime::NodeRuntime;

pub use server::{BrokerOptions, LOGGERS, ServingBroker, load, run, run_with, share_process};

/// Runs a broker as the only node of this process, until SIGTERM or SIGINT.
pub fn serve(mut config: BrokerConfig) -> anyhow::Result<()> {
    log::declare_loggers(&[LOGGERS]);
    let threads = share_process(std::slice::from_mut(&mut config));
    NodeRuntime::start_for_brokers("broker", threads)?.serve(|world, stop| run(world, config, stop))
}
