//! Kafka's protocol and its promises, as clients see them on a healthy cluster.

mod bad_input;
mod classic_groups;
mod client_limits;
pub mod compaction;
mod configs;
mod consumer_groups;
mod differential;
mod idempotence;
mod late_requests;
mod leniency;
mod produce_fetch;
mod registry;
mod remade_topics;
mod request_order;
mod share_delivery;
mod share_state;
pub mod transactions;
