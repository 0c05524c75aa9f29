//! Running a cluster: observing it, changing it, backing it up and upgrading it.

mod admin_api;
mod adopt;
mod apply;
mod backup;
mod balance;
pub mod compat;
pub mod disk_moves;
pub mod guide;
pub mod logs;
mod memory;
pub mod metrics;
mod metrics_export;
mod mirroring;
mod moves;
mod quorum;
pub mod reassignment;
mod registry;
pub mod roll;
mod share_state;
mod starting;
pub mod strays;
pub mod tiering;
mod together;
pub mod undelete;
mod upgrades;
