//! A controller and brokers in one process, for `odradek dev` and for a container with both roles.
//!
//! The nodes are those of `odradek-controller` and `odradek-broker`, and call each other over TCP. They share the runtime, the disk
//! threads, the limit of descriptors, the log with its levels, and the metrics of the process.
//!
//! [`run_combined`] runs one node of each role from given configs. [`DevPlan`] prepares a whole cluster: `ports` binds its ports,
//! `config` derives its configs, and its files are in `memory_fs` or in a `directory`. [`DevCluster`] runs it.

mod cluster;
mod combined;
mod config;
mod directory;
mod memory_fs;
mod plan;
mod ports;

pub use cluster::DevCluster;
pub use combined::run_combined;
pub use plan::{BROKERS_MAX, DevOptions, DevPlan, PORT_DEFAULT};

/// The modules of both roles.
const LOGGERS: &[&str] = &[odradek_broker::LOGGERS, odradek_controller::LOGGERS];
