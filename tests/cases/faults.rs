//! Nodes, disks and networks that fail.

mod clean_stops;
pub mod corruption;
mod directories;
mod disasters;
pub mod disks;
mod distance;
mod doubts;
mod failover;
mod flush;
mod identities;
mod linger;
mod links;
mod loss;
mod many_partitions;
mod mistakes;
mod outages;
mod power;
mod refused_starts;
mod restart;
mod returning;
mod shared_configs;
mod soak;
