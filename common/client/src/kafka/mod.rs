//! The Kafka protocol client.
//!
//! A [`BrokerClient`] owns the connections to a cluster's brokers, for tools and servers alike. `client` sends a
//! request to any broker, `calls` to a specific one, and `leaders` to partition leaders. `coordinators` finds group and
//! transaction coordinators. A [`TopicClient`] adds the leaders of one topic, for `producer` and `consumer`. Their
//! requests identify topics by name. Only `share`, the share group member, sends topic IDs.

pub mod batches;
pub mod bounds;
mod calls;
mod client;
mod connection;
pub mod consumer;
pub mod continuity;
pub mod coordinators;
pub mod group;
pub mod image;
mod late_copies;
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
pub use self::late_copies::CHANGE_VALIDITY;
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
