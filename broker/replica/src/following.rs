//! The followers on this broker, which copy records from their leaders over the Kafka protocol.
//!
//! - `fetcher` polls the leaders, with more tasks under load; `followed` has the partitions of one fetcher.
//! - `catch_up` slows replicas that are not in sync while clients wait.
//! - `truncation` cuts logs where their history parts from the leader's.
//! - `restart_requests` has the replicas of tiered partitions that may have to start at the end of the store.
//! - `source` is another cluster, from which the leaders of mirrored partitions copy with the same fetchers.
//! - `lost_leaders` are those whose connections broke a moment ago.

mod catch_up;
mod fetcher;
mod followed;
mod lost_leaders;
mod refused_batches;
mod restart_requests;
mod source;
mod truncation;

pub use fetcher::{FetcherContext, Fetchers};
pub use lost_leaders::LostLeaders;
pub use source::CopiedPartition;
