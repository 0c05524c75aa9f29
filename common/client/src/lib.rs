//! The client of a cluster of Odradek or Apache Kafka. Each operation exists once, here, with its guard, preview and retries. The
//! command line, the console and the controllers' admin API call it.
//!
//! A [`Client`] stands for the cluster that [`target`] has chosen. [`cluster`] has the operations. They reach the cluster through
//! [`admin`], the controllers' gRPC client, or through [`kafka`], the client of Kafka's protocol. [`relay`] has the operations on
//! state that brokers hold; controllers run these for their callers. [`insight`] explains health and lag without I/O. [`changes`]
//! caches the history, [`undo`] takes a change back, and [`reset`] previews a reset of offsets. [`access`] has the
//! guards and explanations of users and ACLs, [`dead_letters`] reads and replays those of share groups, and [`backlog`]
//! counts and lists their unfinished records. [`mirror_source`] has the
//! credentials of a mirror. All fail with an [`error::ClientError`].
//!
//! The crate knows no terminal and no page. It is no stable interface for other programs.

pub mod access;
pub mod admin;
pub mod backlog;
pub mod changes;
mod client;
pub mod cluster;
pub mod dead_letters;
pub mod error;
pub mod insight;
pub mod kafka;
pub mod mirror_source;
pub mod relay;
pub mod reset;
pub mod retries;
pub mod target;
pub mod text;
pub mod undo;

pub use client::Client;
pub use target::ClusterOptions;
