//! The operations of operators on a cluster of Odradek or Apache Kafka. Each exists once, here, with its guard, preview and retries.
//! The command line, the console and the controllers' admin API call them. Brokers do not depend on this crate.
//!
//! A [`Client`] stands for the chosen cluster. [`cluster`] has the operations, which reach it through `odradek-client`. [`insight`]
//! explains health and lag without I/O. [`changes`] caches the history, [`undo`] takes a change back, and [`reset`] previews a reset of
//! offsets. [`dead_letters`] reads and replays those of share groups, and [`backlog`] counts and lists their unfinished records.
//! [`comparison`] decides whether two logs have the same records. [`sign_in`] obtains the tokens of people.
//!
//! The crate knows no terminal and no page. It is no stable interface for other programs.

pub mod backlog;
pub mod changes;
mod client;
pub mod cluster;
pub mod comparison;
pub mod dead_letters;
pub mod insight;
pub mod reset;
pub mod sign_in;
pub mod undo;

pub use client::Client;
