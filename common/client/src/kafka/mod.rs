//! The client of Kafka's protocol.
//!
//! A [`BrokerClient`] owns the connections to a cluster's brokers, for programs and servers alike. `client` sends a request to any
//! broker, `calls` to a chosen one, `leaders` to those of partitions, and `coordinators` finds those of groups and transactions. A
//! [`TopicClient`] adds the leaders of one topic, for `producer` and `consumer`. Their requests contain topic names. Only `share`, a
//! member of a share group, uses ids.

pub mod batches;
mod calls;
mod client;
mod connection;
pub mod consumer;
pub mod continuity;
pub mod coordinators;
pub mod group;
pub mod image;
pub mod leaders;
mod link;
pub mod log_dirs;
pub mod member;
pub mod offsets;
pub(crate) mod opener;
pub mod partitioner;
pub mod placement;
mod probe;
pub mod producer;
mod recent;
pub mod relaying;
pub mod replica_check;
mod rights;
mod route;
pub mod share;
mod topics;
pub mod traffic;
pub mod watcher;

pub use self::calls::{AttemptFailure, Peer, SilentBroker};
pub use self::client::BrokerClient;
pub use self::client::address_of;
pub(crate) use self::client::no_decision;
pub use self::connection::BrokerConnection;
pub use self::rights::CallRights;
pub use self::route::BrokerRoute;
pub use self::topics::{PartitionMetadata, TopicClient, no_partition};

/// The numbers are those of Kafka's protocol.
#[derive(Clone, Copy, PartialEq, Eq, Debug, clap::ValueEnum)]
pub enum Isolation {
    #[value(aliases = ["read_committed", "committed"])]
    ReadCommitted = 1,
    #[value(aliases = ["read_uncommitted", "uncommitted"])]
    ReadUncommitted = 0,
}
