//! The infrastructure that all Odradek processes share:
//!
//! - `world`: the interface to sockets, clocks, threads and disks, and its real implementation.
//! - `log`: application logging, log levels and log files.
//! - `metrics`: metrics, their export, and the health probes.
//! - `diagnostics`: information about the process for operators, and stall detection.
//! - `security`: TLS and SASL on sockets, and the authorizer.
//!
//! `grpc`, `http` and `connection` (Kafka's protocol) run over the sockets of the `World`. `program` is the skeleton of
//! a server's `main`, and `runtime` creates its threads.
//!
//! A node's logic uses sockets, clocks, threads, randomness and disks through `world::World`, so that a simulation can
//! replace them. Logging and profiling belong to the process, and use the real ones.

mod aligned;
pub mod connection;
pub mod diagnostics;
pub mod grpc;
pub mod http;
pub mod log;
pub mod metrics;
pub mod problems;
pub mod program;
pub mod runtime;
pub mod security;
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
/// The signal that tells a process, or some of its tasks, to stop.
pub use tokio_util::sync::CancellationToken as Shutdown;
pub use world::{Backoff, World};
