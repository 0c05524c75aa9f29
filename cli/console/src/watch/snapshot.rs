//! A snapshot of the cluster's state. Times are Unix milliseconds. For measurements, `None` means unknown, never zero.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use odradek_common::Uuid;
use odradek_operations::cluster::facts::MinIsr;
use odradek_operations::insight::disks::TopicRetention;
use odradek_operations::insight::evidence::{NodeStates, ReadingTime};
use odradek_operations::insight::group_findings::GroupTrouble;
use odradek_operations::insight::group_watch::GroupWatch;
use odradek_operations::insight::health::{DataSafety, HealthFinding};
use odradek_operations::insight::lag::GroupLag;
use odradek_operations::insight::node_troubles::NodeTrouble;
use odradek_operations::insight::quorum::QuorumHealth;
use odradek_proto::admin::{QuorumStatusResponse, TransactionDescription};

/// The parts of the cluster's state that `odradek status` checks. A failure to read one of them is itself a health
/// finding.
pub const HEALTH_PARTS: [ClusterPart; 4] =
    [ClusterPart::Brokers, ClusterPart::Quorum, ClusterPart::Disks, ClusterPart::Groups];
/// The parts from which the health of nodes and partitions is determined.
pub const NODE_PARTS: [ClusterPart; 3] = [ClusterPart::Metadata, ClusterPart::Brokers, ClusterPart::Quorum];
/// The parts that can be read only with `Describe` permission on the cluster.
pub const CLUSTER_WIDE_PARTS: [ClusterPart; 3] = [ClusterPart::Quorum, ClusterPart::Traffic, ClusterPart::Disks];

#[derive(Clone, Debug, Default)]
pub struct ClusterSnapshot {
    /// When the snapshot was built. 0 before the first one.
    pub taken_ms: i64,
    pub cluster_id: Option<String>,
    pub kind: Option<ClusterKind>,
    /// All known brokers, including those that are down, sorted by ID.
    pub brokers: Vec<BrokerSummary>,
    pub quorum: Option<QuorumSummary>,
    /// The assessed state of each node. Empty during an outage.
    pub nodes: NodeStates,
    /// All topics, including internal ones, sorted by name.
    pub topics: Vec<TopicSummary>,
    /// The groups of all types, sorted by name.
    pub groups: Vec<GroupSummary>,
    /// At most 1,000 open transactions, the oldest first.
    pub transactions: Vec<TransactionDescription>,
    pub rates: TrafficRates,
    pub safety: DataSafety,
    /// The health problems, as `odradek status` would report them.
    pub findings: Vec<HealthFinding>,
    /// The parts that could not be read completely. Their values in the snapshot may be stale or missing.
    pub gaps: Vec<ReadingGap>,
    /// The parts that have been read at least once.
    pub read_parts: BTreeSet<ClusterPart>,
    /// When each part was last read.
    pub times: BTreeMap<ClusterPart, ReadingTime>,
    /// The lag, in milliseconds, from which a group counts as lagging.
    pub late_ms: i64,
    /// True if the watcher's user lacks `Describe` on the cluster, so that [`CLUSTER_WIDE_PARTS`] are not read.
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

    /// Returns the gap in the metadata, if there is one: no broker delivers it, or its last reading has expired.
    pub fn outage(&self) -> Option<&ReadingGap> {
        self.gap(ClusterPart::Metadata)
    }

    pub fn is_refused(&self, part: ClusterPart) -> bool {
        self.gap(part).is_some_and(|gap| gap.is_refusal)
    }

    /// Returns true if the part's latest reading was complete and has not expired, and the cluster is reachable.
    pub fn is_fresh(&self, part: ClusterPart) -> bool {
        self.read_parts.contains(&part) && self.gap(part).is_none() && self.outage().is_none()
    }

    /// Returns the time of the least recently read of `parts`, or `None` if none of them has been read.
    pub fn oldest_reading(&self, parts: &[ClusterPart]) -> Option<i64> {
        parts.iter().filter_map(|part| Some(self.times.get(part)?.at_ms)).min()
    }

    /// Returns a copy of this snapshot that is marked as an outage, for use when it is too old to be trusted.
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

    /// Returns the problems that nodes have reported, as of the last status from the controllers.
    pub fn node_troubles(&self) -> Vec<NodeTrouble> {
        self.quorum.iter().flat_map(|quorum| NodeTrouble::all_of(&quorum.status.node_conditions)).collect()
    }

    /// Returns the unacknowledged data losses, as of the last status from the controllers.
    pub fn open_losses(&self) -> Option<&odradek_proto::admin::OpenLosses> {
        self.quorum.as_ref()?.status.open_losses.as_ref()
    }

    /// Returns the balancer's findings that need an operator's attention, as of the last status from the controllers.
    /// Returns `None` if that had no balancer status.
    pub fn balance_problems(&self) -> Option<Vec<odradek_proto::admin::BalanceFinding>> {
        let findings = &self.quorum.as_ref()?.status.balance.as_ref()?.findings;
        Some(
            findings.iter().filter(|one| one.level == odradek_operations::cluster::balance::PROBLEM).cloned().collect(),
        )
    }

    /// Returns the number of problems of each mirror that has any, by mirror name.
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
    /// Apache Kafka, or any other broker that implements its protocol.
    Kafka,
}

/// A part of the cluster's state that is polled as a unit, at its own interval.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum ClusterPart {
    #[default]
    Metadata,
    /// Which brokers respond when they are probed directly.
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
    /// True if the cluster has refused the watcher's login, which says nothing about its health.
    pub is_refusal: bool,
}

impl ReadingGap {
    pub(super) fn of_expiry(part: ClusterPart, since_ms: i64) -> Self {
        Self {
            part,
            since_ms,
            message: "the last reading is out of date, and the next one has not ended".to_owned(),
            is_refusal: false,
        }
    }
}

/// Client traffic per second. On Apache Kafka, `bytes_in` is an estimate and `bytes_out` is unknown.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct TrafficRates {
    pub bytes_in: Option<f64>,
    pub bytes_out: Option<f64>,
    pub records_in: Option<f64>,
}

#[derive(Clone, Debug, Default)]
pub struct BrokerSummary {
    pub id: i32,
    /// The broker's `HOST:PORT`. Empty if it is known only from partitions' replica lists.
    pub address: String,
    pub rack: Option<String>,
    /// True if the broker is unfenced in the metadata, and not known to be unresponsive.
    pub is_alive: bool,
    /// The time at which this console first found the broker fenced or unregistered.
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
    /// The total size of the replicas in this log directory.
    pub bytes: u64,
    /// The size of the logs of deleted topics that can still be restored.
    pub kept_bytes: Option<u64>,
    /// The size of stray logs, which the broker has set aside instead of deleting them.
    pub stray_bytes: Option<u64>,
    pub free_bytes: Option<u64>,
    pub total_bytes: Option<u64>,
    /// When the disk is forecast to be full. `None` if that is not within a year, or cannot be forecast.
    pub full_at_ms: Option<i64>,
    /// The topic that contributes most to filling the disk, and its growth in bytes per day.
    pub growing_topic: Option<(String, u64)>,
    /// The results of corruption checks. `None` if the broker does not report any.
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
    /// The topic's partitions, indexed by partition number.
    pub partitions: Vec<PartitionSummary>,
    /// The total size of all replicas.
    pub bytes: Option<u64>,
    /// The sum of end offset minus start offset over all partitions.
    pub records: Option<u64>,
    /// The expected growth in bytes per day over all replicas, net of what retention deletes.
    pub growth_per_day: Option<u64>,
    pub rates: TrafficRates,
    /// The names of the groups that have committed offsets or assignments in this topic.
    pub groups: Vec<String>,
    /// The clients that wrote within the last hour, the busiest first. A broker that tracks too many forgets idle ones
    /// sooner. Empty on Apache Kafka.
    pub producers: Vec<ProducerSummary>,
    pub retention: Option<TopicRetention>,
    pub min_isr: Option<MinIsr>,
    /// The configs that are set on the topic itself, as `(name, value)` pairs sorted by name.
    pub own_configs: Vec<(String, String)>,
    /// The number of offline partitions. Each partition is counted only in the first of this and the next three fields
    /// that applies.
    pub offline: usize,
    pub below_min_isr: usize,
    pub under_replicated: usize,
    pub unconfirmed: usize,
}

impl TopicSummary {
    pub fn replication_factor(&self) -> usize {
        self.partitions.first().map_or(0, |partition| partition.replicas.len())
    }

    /// Returns the number of partitions that are offline, below min ISR or under-replicated.
    pub fn troubled(&self) -> usize {
        self.offline + self.below_min_isr + self.under_replicated
    }
}

/// The state of one partition. While it has no leader, it keeps its last known offsets and size.
#[derive(Clone, Debug, Default)]
pub struct PartitionSummary {
    pub leader: Option<i32>,
    pub replicas: Vec<i32>,
    pub isr: Vec<i32>,
    pub start_offset: Option<i64>,
    pub end_offset: Option<i64>,
    /// The size of the largest replica.
    pub bytes: Option<u64>,
    pub records_per_second: Option<f64>,
}

impl PartitionSummary {
    /// Returns the preferred replica if another replica is the leader.
    pub fn displaced(&self) -> Option<i32> {
        self.replicas.first().copied().filter(|first| self.leader.is_some_and(|leader| leader != *first))
    }

    /// Returns true if a preferred leader election would change the leader.
    pub fn can_elect_preferred(&self) -> bool {
        self.displaced().is_some_and(|preferred| self.isr.contains(&preferred))
    }
}

#[derive(Clone, Debug, Default)]
pub struct ProducerSummary {
    /// `None` for the entry that aggregates the clients that exceed a broker's tracking limit.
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
    /// The sorted names of the topics in which the group has committed offsets or assignments.
    pub topics: Vec<String>,
    pub lag: GroupLag,
    /// The group's lag in each of `topics`.
    pub topic_lags: BTreeMap<String, TopicLag>,
    /// True if the group is lagging and is expected to be running.
    pub is_late: bool,
    pub trouble: Option<GroupTrouble>,
    /// The watcher's earlier observations of the group, from which a page's live reading can continue.
    pub watch: Arc<GroupWatch>,
    /// False if the last poll failed to read this group, so that its values are stale.
    pub is_fresh: bool,
}

/// A group's lag in one topic.
#[derive(Clone, Copy, Debug, Default)]
pub struct TopicLag {
    pub records: Option<i64>,
    pub age_ms: Option<i64>,
}

impl GroupSummary {
    /// Creates the summary of a group that has no members and no committed offsets.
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
