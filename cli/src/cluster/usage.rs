//! Reads the use of a cluster: sizes on disk, their growth, and the traffic of clients.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use odradek_node::traffic::TrafficReport;
use odradek_proto::admin::{ConfigResourceType, ListOffsetsRequest, OffsetPosition, TopicPartitions};
use odradek_relay::{Relay, log_dirs, records};

use super::BrokerClient;
use super::client::refusal;
use crate::error::CliError;
use crate::insight::disks::{DAY_MS, DirectoryFacts, ReplicaFacts, TopicRetention};
use crate::kafka::{Cluster, traffic};

const RATE_INTERVAL: Duration = Duration::from_millis(500);
const RECENT_MS: u64 = 3_600_000;

pub struct DiskUsage {
    pub directories: Vec<DirectoryFacts>,
    /// The errors of brokers whose directories are missing.
    pub gaps: Vec<String>,
}

impl DiskUsage {
    pub async fn read(brokers: &mut BrokerClient) -> Result<Self, CliError> {
        let described =
            brokers.relayed(async |relay| log_dirs::describe_log_dirs(relay, Default::default()).await).await?;
        let described = described.map_err(|error| refusal("log directories", &error))?;
        let size = |bytes: i64| bytes.max(0) as u64;
        let directories = described.dirs.into_iter().map(|dir| {
            let replicas = dir.replicas.into_iter().map(|one| ReplicaFacts {
                topic: one.topic,
                partition: one.partition,
                bytes: size(one.size_bytes),
                ..Default::default()
            });
            DirectoryFacts {
                broker: dir.broker_id,
                path: dir.path,
                is_offline: !dir.error.is_empty(),
                free_bytes: dir.usable_bytes.map(size),
                total_bytes: dir.total_bytes.map(size),
                replicas: replicas.collect(),
            }
        });
        Ok(Self {
            directories: directories.collect(),
            gaps: described.failures.into_iter().map(|one| one.message).collect(),
        })
    }

    /// Sums a measure over all replicas of each topic.
    pub fn by_topic(&self, measure: impl Fn(&ReplicaFacts) -> u64) -> BTreeMap<String, u64> {
        let mut sums = BTreeMap::new();
        for replica in self.directories.iter().flat_map(|directory| &directory.replicas) {
            *sums.entry(replica.topic.clone()).or_default() += measure(replica);
        }
        sums
    }

    /// Adds each replica's retention, and its bytes of the last day. Those are estimated from that day's share of the offsets.
    pub async fn add_growth(&mut self, brokers: &mut BrokerClient) -> Result<(), CliError> {
        let sizes = self.by_topic(|replica| replica.bytes).into_iter();
        let topics: Vec<String> = sizes.filter(|(_, bytes)| *bytes > 0).map(|(topic, _)| topic).collect();
        let resources = topics.iter().map(|topic| (ConfigResourceType::Topic, topic.clone())).collect();
        let configs =
            super::configs::effective(brokers, resources, &["retention.ms", "retention.bytes", "cleanup.policy"])
                .await?;
        let shares = brokers.relayed(async |relay| last_day_shares(relay, &topics).await).await??;
        for replica in self.directories.iter_mut().flat_map(|directory| &mut directory.replicas) {
            let config = |name: &str| configs.get(&replica.topic)?.get(name);
            let limit = |name| config(name)?.parse().ok();
            let is_compacted = config("cleanup.policy").is_some_and(|policy| policy.contains("compact"));
            replica.retention =
                TopicRetention { ms: limit("retention.ms"), bytes: limit("retention.bytes"), is_compacted };
            let share = shares.get(&(replica.topic.clone(), replica.partition)).unwrap_or(&0.0);
            replica.last_day_bytes = (replica.bytes as f64 * share) as u64;
        }
        Ok(())
    }
}

async fn last_day_shares(relay: &Relay, topics: &[String]) -> Result<BTreeMap<(String, i32), f64>, CliError> {
    let offsets = async |position: OffsetPosition| {
        let topics =
            topics.iter().map(|topic| TopicPartitions { topic: topic.clone(), partitions: Vec::new() }).collect();
        let request = ListOffsetsRequest {
            topics,
            position: position.into(),
            timestamp_ms: Some(relay.now_ms() - DAY_MS),
            ..Default::default()
        };
        let listed = records::list_offsets(relay, request).await.map_err(|error| refusal("offsets", &error))?.offsets;
        Ok::<BTreeMap<_, _>, CliError>(
            listed.into_iter().filter_map(|one| Some(((one.topic, one.partition), one.offset?))).collect(),
        )
    };
    let (starts, day_ago, ends) = tokio::try_join!(
        offsets(OffsetPosition::LogStart),
        offsets(OffsetPosition::AtTime),
        offsets(OffsetPosition::LogEnd)
    )?;
    let shares = ends.into_iter().filter_map(|(at, end)| {
        let share = (end - day_ago.get(&at)?) as f64 / (end - starts.get(&at)?).max(1) as f64;
        Some((at, share.clamp(0.0, 1.0)))
    });
    Ok(shares.collect())
}

/// The counters by broker. `None` unless every broker reports them.
async fn counters(cluster: &mut Cluster) -> Option<BTreeMap<i32, TrafficReport>> {
    let mut reports = traffic::read(cluster).await;
    cluster.broker_ids().into_iter().map(|id| Some((id, reports.remove(&id)??))).collect()
}

/// The topics that a client has read within the last hour. `None` if unknown, as on Apache Kafka.
pub async fn recently_read(cluster: &mut Cluster) -> Option<BTreeSet<String>> {
    let flows = counters(cluster).await?.into_values().flat_map(|report| report.flows);
    Some(flows.filter(|flow| flow.is_consumer && flow.idle_ms < RECENT_MS).filter_map(|flow| flow.topic).collect())
}

/// The bytes per second that clients produce and fetch. `None` if unknown. An idle cluster is not watched.
pub async fn byte_rates(cluster: &mut Cluster) -> Option<[u64; 2]> {
    let (first, mut rates) = (counters(cluster).await?, [0; 2]);
    if first
        .values()
        .flat_map(|report| &report.flows)
        .all(|flow| Duration::from_millis(flow.idle_ms) > 2 * RATE_INTERVAL)
    {
        return Some(rates);
    }
    cluster.world.sleep(RATE_INTERVAL).await;
    for (broker, later) in counters(cluster).await? {
        let earlier = first.get(&broker).filter(|earlier| earlier.counters_id == later.counters_id)?;
        let before: BTreeMap<u64, u64> = earlier.flows.iter().map(|flow| (flow.id, flow.bytes)).collect();
        let elapsed_ms = later.elapsed_ms.saturating_sub(earlier.elapsed_ms).max(1);
        for flow in later.flows {
            let bytes = flow.bytes.saturating_sub(before.get(&flow.id).copied().unwrap_or(0));
            rates[usize::from(flow.is_consumer)] += bytes.saturating_mul(1_000) / elapsed_ms;
        }
    }
    Some(rates)
}
