//! The replicas as operators see them. Nothing else in `replica` depends on this module.
//!
//! - `metrics` samples them, and `health` logs their lasting problems.
//! - `describing` lists replicas and log directories.
//! - `mirrors` reports how far mirrored partitions are copied.
//! - `unserved` lists the logs that are no replicas, and removes strays on request.
//! - `usage` samples sizes and free space for the active controller.

mod describing;
mod health;
mod metrics;
mod mirrors;
mod unserved;
mod usage;

pub use describing::{FutureDescription, LogDirDescription};
