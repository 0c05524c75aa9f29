//! The state of the cluster at one time. Times are milliseconds since 1970 UTC. `None` means unknown, never zero.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use odradek_common::Uuid;
use odradek_operations::insight::disks::TopicRetention;
use odradek_operations::insight::evidence::{NodeStates, ReadingTime};
use odradek_operations::insight::group_findings::GroupTrouble;
use odradek_operations::insight::group_watch::GroupWatch;
use odradek_operations::insight::health::{DataSafety, HealthFinding};
use odradek_operations::insight::lag::GroupLag;
use odradek_operations::insight::node_troubles::NodeTrouble;
use odradek_operations::insight::quorum::QuorumHealth;
use odradek_proto::admin::{QuorumStatusResponse, TransactionDescription};

/// The parts that `odradek status` checks. Their gaps are findings.
pub const HEALTH_PARTS: [ClusterPart; 4] =
    [ClusterPart::Brokers, ClusterPart::Quorum, ClusterPart::Disks, ClusterPart::Groups];
/// The evidence about nodes and partitions.
pub const NODE_PARTS: [ClusterPart; 3] = [ClusterPart::Metadata, ClusterPart::Brokers, ClusterPart::Quorum];
/// The parts that need the permission to describe the cluster.
pub const CLUSTER_WIDE_PARTS: [ClusterPart; 3] = [ClusterPart::Quorum, ClusterPart::Traffic, ClusterPart::Disks];

#[derive(Clone, Debug, Default)]
pub struct ClusterSnapshot {
    /// 0 before the first reading.
    pub taken_ms: i64,
    pub cluster_id: Option<String>,
    pub kind: Option<ClusterKind>,
    /// By id, with those that are down.
    pub brokers: Vec<BrokerSummary>,
    pub quorum: Option<QuorumSummary>,
    /// The judgement of the nodes. It knows none during an outage.
    pub nodes: NodeStates,
    /// By name, with internal topics.
    pub topics: Vec<TopicSummary>,
    /// By name, of all protocols.
    pub groups: Vec<GroupSummary>,
    /// At most 1,000 open transactions, the oldest first.
    pub transactions: Vec<TransactionDescription>,
    pub rates: TrafficRates,
    pub safety: DataSafety,
    /// Those of `odradek status`.
    pub findings: Vec<HealthFinding>,
    /// The parts that cannot be read completely. Their last known values stay in the snapshot.
    pub gaps: Vec<ReadingGap>,
    /// The parts that have been read at least once.
    pub read_parts: BTreeSet<ClusterPart>,
    /// The last reading of each part.
    pub times: BTreeMap<ClusterPart, ReadingTime>,
    /// A group is late from this lag on.
    pub late_ms: i64,
    /// The watcher's user may not describe the cluster, so [`CLUSTER_WIDE_PARTS`] are not read.
    pub is_limited: bool,
}

impl ClusterSnapshot {
    pub fn topic(&self, name: &str) -> Option<&TopicSummary> {
        self.topics.get(self.topics.binary_search_by(|topic| topic.name.as_str().cmp(name)).ok()?)
    }

    pub fn group(&self, name: &str) -> Option<&GroupSummary> {
        self.groups.get(self.groups.binary_search_by(|group| group.name.as_str().cmp(name)).ok()?)
    }

    pub fn broker(&self, id: i32) -> Option<&BrokerSummary> {
        self.brokers.iter().find(|broker| broker.id == id)
    }

    pub fn gap(&self, part: ClusterPart) -> Option<&ReadingGap> {
        self.gaps.iter().find(|gap| gap.part == part)
    }

    /// Present while no broker responds.
    pub fn outage(&self) -> Option<&ReadingGap> {
        self.gap(ClusterPart::Metadata)
    }

    /// Whether the latest reading of a part was complete.
    pub fn is_fresh(&self, part: ClusterPart) -> bool {
        self.read_parts.contains(&part) && self.gap(part).is_none() && self.outage().is_none()
    }

    /// The time of the oldest reading of these parts. `None` if none has been read.
    pub fn oldest_reading(&self, parts: &[ClusterPart]) -> Option<i64> {
        parts.iter().filter_map(|part| Some(self.times.get(part)?.at_ms)).min()
    }

    /// The same values, as those of an outage.
    pub(super) fn expired(&self) -> Self {
        let outage = ReadingGap::of_expiry(ClusterPart::Metadata, self.taken_ms);
        Self {
            nodes: NodeStates::default(),
            safety: DataSafety::Unknown,
            findings: vec![HealthFinding::of_gap(&outage.message)],
            gaps: vec![self.outage().cloned().unwrap_or(outage)],
            ..self.clone()
        }
    }

    /// Those of the last reading of the controllers.
    pub fn node_troubles(&self) -> Vec<NodeTrouble> {
        self.quorum.iter().flat_map(|quorum| NodeTrouble::all_of(&quorum.status.node_conditions)).collect()
    }

    /// Those of the last reading of the controllers.
    pub fn open_losses(&self) -> Option<&odradek_proto::admin::OpenLosses> {
        self.quorum.as_ref()?.status.open_losses.as_ref()
    }

    /// The findings of the balancer that need a person, by the last reading of the controllers. `None`: it did not report.
    pub fn balance_problems(&self) -> Option<Vec<odradek_proto::admin::BalanceFinding>> {
        let findings = &self.quorum.as_ref()?.status.balance.as_ref()?.findings;
        Some(
            findings.iter().filter(|one| one.level == odradek_operations::cluster::balance::PROBLEM).cloned().collect(),
        )
    }

    /// The number of problems of each mirror that has one.
    pub fn mirror_troubles(&self) -> BTreeMap<String, usize> {
        let mut counts = BTreeMap::new();
        for name in self.node_troubles().into_iter().filter_map(|trouble| trouble.mirror) {
            *counts.entry(name).or_default() += 1;
        }
        counts
    }

    pub fn is_kafka(&self) -> bool {
        self.kind == Some(ClusterKind::Kafka)
    }

    pub fn late_groups(&self) -> impl Iterator<Item = &GroupSummary> {
        self.groups.iter().filter(|group| group.is_late)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClusterKind {
    Odradek,
    /// Apache Kafka, or another broker of its protocol.
    Kafka,
}

/// The facts that are read together, at an interval of their own.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum ClusterPart {
    #[default]
    Metadata,
    /// The roll call.
    Brokers,
    Quorum,
    Traffic,
    Disks,
    Offsets,
    Groups,
    Transactions,
    Configs,
}

#[derive(Clone, Debug, Default)]
pub struct ReadingGap {
    pub part: ClusterPart,
    pub since_ms: i64,
    pub message: String,
}

impl ReadingGap {
    pub(super) fn of_expiry(part: ClusterPart, since_ms: i64) -> Self {
        Self { part, since_ms, message: "the last reading is out of date, and the next one has not ended".to_owned() }
    }
}

/// The traffic of clients per second. On Apache Kafka, `bytes_in` is an estimate and `bytes_out` is unknown.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct TrafficRates {
    pub bytes_in: Option<f64>,
    pub bytes_out: Option<f64>,
    pub records_in: Option<f64>,
}

#[derive(Clone, Debug, Default)]
pub struct BrokerSummary {
    pub id: i32,
    /// Empty for a broker that is known only by its replicas.
    pub address: String,
    pub rack: Option<String>,
    /// Unfenced in the metadata, and not known to be silent.
    pub is_alive: bool,
    /// The time at which this console first found the broker down.
    pub down_since_ms: Option<i64>,
    pub leaders: usize,
    pub replicas: usize,
    pub bytes: Option<u64>,
    pub rates: TrafficRates,
    pub disks: Vec<DiskSummary>,
}

#[derive(Clone, Debug, Default)]
pub struct DiskSummary {
    pub path: String,
    pub is_offline: bool,
    /// The size of the replicas.
    pub bytes: u64,
    /// The size of the logs of deleted topics.
    pub kept_bytes: Option<u64>,
    /// The size of the logs that were set aside.
    pub stray_bytes: Option<u64>,
    pub free_bytes: Option<u64>,
    pub total_bytes: Option<u64>,
    /// `None` if the space lasts for a year.
    pub full_at_ms: Option<i64>,
    /// The topic that grows most until then, and its bytes a day.
    pub growing_topic: Option<(String, u64)>,
    /// `None` for a broker that does not look for corruption.
    pub integrity: Option<odradek_proto::admin::LogDirIntegrity>,
}

impl DiskSummary {
    /// The used share of the file system, from 0 to 1.
    pub fn used_share(&self) -> Option<f64> {
        let total = self.total_bytes.filter(|total| *total > 0)?;
        Some(total.saturating_sub(self.free_bytes?) as f64 / total as f64)
    }
}

#[derive(Clone, Debug)]
pub struct QuorumSummary {
    pub health: QuorumHealth,
    pub status: QuorumStatusResponse,
}

#[derive(Clone, Debug, Default)]
pub struct TopicSummary {
    pub name: String,
    pub id: Uuid,
    pub is_internal: bool,
    /// In the order of their indexes.
    pub partitions: Vec<PartitionSummary>,
    /// Of all replicas.
    pub bytes: Option<u64>,
    /// The offsets between the partitions' starts and ends.
    pub records: Option<u64>,
    /// Bytes of all replicas, after retention.
    pub growth_per_day: Option<u64>,
    pub rates: TrafficRates,
    /// The groups with commits or assignments, by name.
    pub groups: Vec<String>,
    /// The clients that wrote within the last hour, the busiest first. Empty on Apache Kafka.
    pub producers: Vec<ProducerSummary>,
    pub retention: Option<TopicRetention>,
    pub min_isr: Option<usize>,
    /// The configs that are set on the topic itself, by name.
    pub own_configs: Vec<(String, String)>,
    /// Numbers of partitions. A partition counts in the first of these four that applies.
    pub offline: usize,
    pub below_min_isr: usize,
    pub under_replicated: usize,
    pub unconfirmed: usize,
}

impl TopicSummary {
    pub fn replication_factor(&self) -> usize {
        self.partitions.first().map_or(0, |partition| partition.replicas.len())
    }

    /// The partitions that lack a leader or a copy.
    pub fn troubled(&self) -> usize {
        self.offline + self.below_min_isr + self.under_replicated
    }
}

/// A partition without a leader keeps its last known offsets and size.
#[derive(Clone, Debug, Default)]
pub struct PartitionSummary {
    pub leader: Option<i32>,
    pub replicas: Vec<i32>,
    pub isr: Vec<i32>,
    pub start_offset: Option<i64>,
    pub end_offset: Option<i64>,
    /// Of the largest replica.
    pub bytes: Option<u64>,
    pub records_per_second: Option<f64>,
}

impl PartitionSummary {
    /// The preferred replica, if another one leads.
    pub fn displaced(&self) -> Option<i32> {
        self.replicas.first().copied().filter(|first| self.leader.is_some_and(|leader| leader != *first))
    }

    /// Whether a preferred election would change the leader.
    pub fn can_elect_preferred(&self) -> bool {
        self.displaced().is_some_and(|preferred| self.isr.contains(&preferred))
    }
}

#[derive(Clone, Debug, Default)]
pub struct ProducerSummary {
    /// `None` in the sum of the clients beyond a broker's limit.
    pub client_id: Option<String>,
    pub host: Option<String>,
    pub bytes_per_second: f64,
    pub records_per_second: f64,
    pub idle_ms: u64,
}

#[derive(Clone, Debug)]
pub struct GroupSummary {
    pub name: String,
    /// `classic`, `consumer`, `share` or `streams`. Empty before Kafka 3.8.
    pub group_type: String,
    /// The topics with commits or assignments, by name.
    pub topics: Vec<String>,
    pub lag: GroupLag,
    /// By the names in `topics`.
    pub topic_lags: BTreeMap<String, TopicLag>,
    /// Late and meant to run, by the rule of `odradek status`.
    pub is_late: bool,
    pub trouble: Option<GroupTrouble>,
    /// Lets a fresh reading of the group continue from the watcher's.
    pub watch: Arc<GroupWatch>,
    /// False if the last reading did not reach the group, and its values are older.
    pub is_fresh: bool,
}

/// The part of a group's lag in one topic.
#[derive(Clone, Copy, Debug, Default)]
pub struct TopicLag {
    pub records: Option<i64>,
    pub age_ms: Option<i64>,
}

impl GroupSummary {
    /// A group without members and commits.
    pub fn named(name: &str) -> Self {
        Self {
            name: name.to_owned(),
            group_type: String::new(),
            topics: Vec::new(),
            lag: GroupLag { group: name.to_owned(), ..Default::default() },
            topic_lags: BTreeMap::new(),
            is_late: false,
            trouble: None,
            watch: Arc::default(),
            is_fresh: true,
        }
    }
}
