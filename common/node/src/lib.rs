//! The parts that every process of the project shares, in these rooms:
//!
//! - `world`: the interface to sockets, clocks, threads and disks, and its real implementation.
//! - `log`: the process's log, its levels and its files.
//! - `metrics`: counters, their export, and the probes.
//! - `diagnostics`: facts about the process for operators, and the detection of threads that make no progress.
//! - `security`: TLS and SASL on sockets, and the authorizer.
//!
//! `grpc`, `http` and `connection` (Kafka's protocol) run over the world's sockets. `program` is the frame of a server's `main`,
//! `runtime` has its threads, and `shutdown` its signal to stop.
//!
//! Shells reach sockets, clocks, threads, randomness and disks only through `world::World`, which a simulation replaces.
//! Nothing here knows of topics or partitions.

mod aligned;
pub mod connection;
pub mod diagnostics;
pub mod grpc;
pub mod http;
pub mod log;
pub mod metrics;
pub mod program;
pub mod runtime;
pub mod security;
pub mod shutdown;
#[cfg(test)]
#[allow(dead_code)]
#[path = "../../../tests/src/skips.rs"]
mod skips;
pub mod thread_copies;
pub mod traffic;
pub mod unserved;
pub mod version;
pub mod world;

pub use connection::Connection;
pub use shutdown::Shutdown;
pub use world::{Backoff, World};
