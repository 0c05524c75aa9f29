//! Clusters and directories of past releases, and of Apache Kafka.

mod adopt;
pub mod compat;
mod upgrades;
