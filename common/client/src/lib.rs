//! The connections to a cluster of Odradek or Apache Kafka, for nodes and tools alike. `odradek-operations` builds the operations of
//! operators on them.
//!
//! [`target`] chooses the cluster. [`admin`] is the controllers' gRPC client, and [`kafka`] the client of Kafka's protocol. [`relay`]
//! has the operations on state that brokers hold; controllers run these for their callers. [`access`] has the guards and explanations
//! of users and ACLs, [`backup`] the contents and the format of backups, and [`mirror_source`] the credentials of a mirror. All fail
//! with an [`error::ClientError`].
//!
//! Brokers depend on this crate, so an edit here compiles them again. It knows no terminal and no page, and is no stable interface for
//! other programs.

pub mod access;
pub mod admin;
pub mod backup;
pub mod error;
pub mod kafka;
pub mod mirror_source;
pub mod relay;
pub mod retries;
pub mod target;
pub mod text;

pub use target::ClusterOptions;
