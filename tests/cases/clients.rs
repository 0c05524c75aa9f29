//! Clients, frameworks and tools of other projects, unmodified.

mod connect;
mod differences;
pub mod exactly_once;
pub mod frameworks;
mod go;
pub mod java;
mod kafka_group_tools;
mod kafka_quorum;
mod kafka_tool_set;
mod kafka_tools;
mod kafkajs;
mod late_requests;
mod librdkafka;
mod old_clients;
mod python;
mod registry;
pub mod rereading;
mod share_workers;
