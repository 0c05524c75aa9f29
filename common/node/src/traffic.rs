//! A broker's counters of client traffic, as JSON in the tagged field `own::TRAFFIC` of DescribeCluster.
//!
//! Counters only rise. A rate is the difference of two reports with the same `counters_id`, flow by flow. Fields may be added,
//! so absent ones have defaults.

use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct TrafficReport {
    /// Changes when the broker restarts.
    pub counters_id: i64,
    /// The age of the counters, by a monotonic clock.
    pub elapsed_ms: u64,
    pub flows: Vec<TrafficFlow>,
}

/// One client's writes to a topic, or its reads of one. Replication is not counted.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct TrafficFlow {
    /// Unique within `counters_id`. A flow that expired and returns has a new id.
    pub id: u64,
    /// `None` in the sum of the topics beyond the broker's limit.
    pub topic: Option<String>,
    /// `None` in the sum of the clients beyond the broker's limit.
    pub client_id: Option<String>,
    /// The client's IP address.
    pub host: Option<String>,
    pub is_consumer: bool,
    /// The size of the record batches, as compressed.
    pub bytes: u64,
    /// 0 for consumers.
    pub records: u64,
    /// The time since the last bytes.
    pub idle_ms: u64,
}
