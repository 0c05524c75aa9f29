//! The client of Kafka's protocol.
//!
//! A [`BrokerClient`] owns the connections to a cluster's brokers, and decides what is retried. A [`TopicClient`] adds the leaders of
//! one topic, for `producer` and `consumer`. Their requests contain topic names. Only `share`, a member of a share group, uses ids.

pub mod batches;
mod client;
mod connection;
pub mod consumer;
pub mod group;
pub mod leaders;
mod link;
pub mod log_dirs;
pub mod member;
pub mod partitioner;
pub mod producer;
mod recent;
pub mod share;
mod topics;
pub mod traffic;
pub mod watcher;

pub(crate) use self::client::no_decision;
pub use self::client::{AttemptFailure, BrokerClient};
pub use self::connection::BrokerConnection;
pub use self::topics::{PartitionMetadata, TopicClient, no_partition};

/// The numbers are those of Kafka's protocol.
#[derive(Clone, Copy, PartialEq, Eq, Debug, clap::ValueEnum)]
pub enum Isolation {
    #[value(aliases = ["read_committed", "committed"])]
    ReadCommitted = 1,
    #[value(aliases = ["read_uncommitted", "uncommitted"])]
    ReadUncommitted = 0,
}
