//! The broker: it follows the controllers' metadata, serves the Kafka protocol, keeps partition logs on local disks and
//! replicates them by follower fetch.
//!
//! This crate is a shell: it has the sockets, tasks and timers. Decisions are in `odradek-broker-core`, files in
//! `odradek-broker-storage`. Calls go one way: `network` -> `api` -> `coordinators` -> {`replica`, `metadata`} -> core, storage.
//! Changes travel back through watch channels and futures, never as a call upwards. `server` builds all parts, connects them
//! and stops them.

mod api;
mod coordinators;
mod life;
mod memory;
mod metadata;
mod network;
pub mod replica;
mod server;

pub use server::{BrokerOptions, LOGGERS, ServingBroker, load, run, run_with, share_process};
