//! Liveness after the last fault. Within [`RECOVERY_MAX`], without a restart or any other help,
//!
//! - every running broker answers, and all brokers report the same leader and the full ISR for each partition;
//! - each partition accepts a record, and each coordinator accepts a commit or a new producer;
//! - every transaction that was open has ended: the last stable offset passes a record written after the fault;
//! - every client of a workload makes progress ([`History::progressed`]), including a reader per partition of each group.
//!
//! A condition that is unmet by then waits for an event that never comes.
//!
//! [`History::progressed`]: crate::workload::History::progressed

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::future::join_all;
use odradek_broker_core::coordinator::partition_for;
use odradek_common::Uuid;
use odradek_wire::MetadataResponse;
use parking_lot::Mutex;

use crate::client::{BatchOptions, Client, FetchPosition, LATEST, PROBE, RecordToSend, RequestFailure};
use crate::cluster::Cluster;
use crate::workload::JobContext;

/// The time allowed between the last fault and full service.
pub const RECOVERY_MAX: Duration = Duration::from_secs(30);

/// Pause between two rounds of probes.
const ROUND: Duration = Duration::from_millis(300);
/// Partitions that one client probes in turn. Each takes most of a second if a broker is far away.
const PROBES_IN_TURN_MAX: usize = 8;
/// Unmet conditions listed in a report.
const REPORTED_MAX: usize = 12;
const OFFSETS: &str = "__consumer_offsets";
const TRANSACTIONS: &str = "__transaction_state";

/// Declares the last fault over and checks liveness. Workloads stop moving partitions and members around from here on.
pub fn check(cluster: &mut Cluster<'_>) {
    cluster.note("the last fault is over");
    run(cluster, "after the last fault", true);
}

/// Checks liveness during a fault that costs replicas only: everything is served, possibly with a smaller ISR.
pub fn check_served(cluster: &mut Cluster<'_>, during: &'static str) {
    run(cluster, during, false);
}

fn run(cluster: &mut Cluster<'_>, phase: &'static str, expects_full_isr: bool) {
    let since = cluster.elapsed();
    cluster.history.calm.store(true, Ordering::Relaxed);
    let mut bootstrap = cluster.bootstrap();
    bootstrap.retain(|(host, _)| cluster.is_up(host));
    let history = cluster.history.clone();
    let done = Arc::new(AtomicBool::new(false));
    let finished = done.clone();
    cluster.client(move |world| async move {
        let silent = bootstrap.iter().map(|(host, _)| host.clone()).collect();
        let mut probes = Probes { since, phase, expects_full_isr, silent, partitions: BTreeMap::new() };
        probes.repeat(&JobContext { world, bootstrap, history }).await;
        finished.store(true, Ordering::Relaxed);
    });
    cluster.run_until("the liveness check ends", RECOVERY_MAX * 2, |_| done.load(Ordering::Relaxed));
    // One more step reports a broken rule.
    cluster.run_for(Duration::from_millis(2));
}

/// Conditions of one partition. A condition holds once it has been observed since the last fault.
#[derive(Default)]
struct PartitionProbe {
    topic: String,
    /// The reason why the brokers' metadata is not that of a healthy partition; `None` once it was.
    disorder: Option<String>,
    /// End of the log, including the probe's own record where clients may write.
    written: Option<i64>,
    /// The last stable offset has reached `written`.
    is_stable: bool,
    /// The coordinator of an internal partition accepted a write.
    is_coordinated: bool,
    failure: Option<String>,
}

impl PartitionProbe {
    fn unmet(&self) -> Option<String> {
        let failure = || self.failure.clone().unwrap_or_else(|| "not tried".to_owned());
        match self {
            Self { disorder: Some(disorder), .. } => Some(disorder.clone()),
            Self { written: None, .. } => Some(format!("no record accepted: {}", failure())),
            Self { is_coordinated: false, .. } => Some(format!("no coordinator: {}", failure())),
            Self { is_stable: false, .. } => Some(format!("a transaction stays open: {}", failure())),
            _ => None,
        }
    }
}

struct Probes {
    since: Duration,
    phase: &'static str,
    expects_full_isr: bool,
    /// Brokers without an answer so far.
    silent: BTreeSet<String>,
    partitions: BTreeMap<(Uuid, i32), PartitionProbe>,
}

impl Probes {
    async fn repeat(&mut self, context: &JobContext) {
        let limit = context.world.instant() + RECOVERY_MAX;
        loop {
            let left = limit.saturating_since(context.world.instant());
            let _ = context.world.timeout(left, self.round(context)).await;
            let unmet = self.unmet(context);
            if unmet.is_empty() {
                let took = turmoil::sim_elapsed().unwrap_or_default().saturating_sub(self.since);
                context.history.note(format_args!("full service in {:.1} s: {}", took.as_secs_f64(), self.phase));
                return context.history.count_work("full service after the last fault");
            }
            if context.world.instant() >= limit {
                let unmet = unmet.join("; ");
                return context.history.broken(format!("liveness: {RECOVERY_MAX:?} {}: {unmet}", self.phase));
            }
            context.world.sleep(ROUND).await;
        }
    }

    fn unmet(&self, context: &JobContext) -> Vec<String> {
        let silent = self.silent.iter().map(|host| format!("{host} does not answer"));
        let partitions = self.partitions.iter();
        let partitions = partitions
            .filter_map(|((_, index), probe)| probe.unmet().map(|unmet| format!("{}-{index}: {unmet}", probe.topic)));
        let progress = context.history.progress.lock();
        let stuck = progress.iter().filter(|(_, at)| **at <= self.since).map(|(who, _)| format!("no progress: {who}"));
        silent.chain(partitions).chain(stuck).take(REPORTED_MAX).collect()
    }

    async fn round(&mut self, context: &JobContext) {
        let ask = |(host, port): (String, u16)| async move {
            let response = context.client().metadata_of(&host, port).await;
            (host, response)
        };
        // A decommission may end after the last fault.
        let left = context.history.left.lock().clone();
        let expected = Vec::from_iter(context.bootstrap.iter().filter(|(host, _)| !left.contains(host)).cloned());
        let responses = join_all(expected.iter().cloned().map(ask)).await;
        let responses: Vec<(String, MetadataResponse)> =
            responses.into_iter().filter_map(|(host, response)| Some((host, response.ok()?))).collect();
        self.silent.retain(|host| !left.contains(host) && !responses.iter().any(|(answered, _)| answered == host));
        if responses.is_empty() {
            return;
        }
        self.compare(&responses, expected.len());
        self.probe(context).await;
        if context.history.progress.lock().values().any(|at| *at <= self.since) {
            self.feed(context).await;
        }
    }

    /// Tests what is still unmet, all topics at a time.
    async fn probe(&mut self, context: &JobContext) {
        let mut topics: BTreeMap<(Uuid, String), Vec<i32>> = BTreeMap::new();
        for ((id, index), probe) in self.partitions.iter().filter(|(_, probe)| probe.unmet().is_some()) {
            topics.entry((*id, probe.topic.clone())).or_default().push(*index);
        }
        // A commit names a partition of some topic.
        let any = self.partitions.iter().find(|(_, probe)| !is_internal(&probe.topic)).map(|((id, _), _)| *id);
        let partitions = Mutex::new(&mut self.partitions);
        let parts = topics
            .iter()
            .flat_map(|((id, name), indexes)| indexes.chunks(PROBES_IN_TURN_MAX).map(move |some| (*id, name, some)));
        join_all(parts.map(|(id, name, indexes)| {
            let partitions = &partitions;
            async move {
                let mut client = context.client();
                let _ = client.refresh(name).await;
                for &index in indexes {
                    let known = partitions.lock().get(&(id, index)).map(|probe| (probe.written, probe.is_coordinated));
                    let Some((written, is_coordinated)) = known else { continue };
                    let at = (name.as_str(), id, index);
                    let found = probe_partition(&mut client, at, written, is_coordinated, any).await;
                    if let Some(probe) = partitions.lock().get_mut(&(id, index)) {
                        match found {
                            Ok(found) => (probe.written, probe.is_coordinated, probe.is_stable) = found,
                            Err(failure) => probe.failure = Some(format!("{failure:?}")),
                        }
                    }
                }
            }
        }))
        .await;
    }

    /// Writes one more record to each partition, so that readers can make progress.
    async fn feed(&self, context: &JobContext) {
        let mut topics: BTreeMap<&str, Vec<(Uuid, i32)>> = BTreeMap::new();
        for ((id, index), probe) in self.partitions.iter().filter(|(_, probe)| !is_internal(&probe.topic)) {
            topics.entry(&probe.topic).or_default().push((*id, *index));
        }
        // One client for a large topic could take all of the time limit, and no later round would notice deleted topics.
        let parts = topics
            .iter()
            .flat_map(|(name, partitions)| partitions.chunks(PROBES_IN_TURN_MAX).map(move |some| (*name, some)));
        join_all(parts.map(|(name, partitions)| async move {
            let mut client = context.client();
            let _ = client.refresh(name).await;
            for &(id, index) in partitions {
                let _ = write((name, id, index), &mut client).await;
            }
        }))
        .await;
    }

    /// Compares the metadata of `brokers` brokers. Partitions of deleted topics are dropped.
    fn compare(&mut self, responses: &[(String, MetadataResponse)], brokers: usize) {
        let mut reports: BTreeMap<(Uuid, i32), PartitionReports> = BTreeMap::new();
        let mut leaders: BTreeMap<(Uuid, i32), BTreeSet<(i32, i32)>> = BTreeMap::new();
        for (host, response) in responses {
            for topic in &response.topics {
                for partition in &topic.partitions {
                    let at = (topic.topic_id, partition.partition_index);
                    let leader = partition.leader_id;
                    let epoch = partition.leader_epoch;
                    let isr = &partition.isr_nodes;
                    let replicas = &partition.replica_nodes;
                    let is_healthy = leader >= 0 && (!self.expects_full_isr || isr.len() == replicas.len());
                    let disorder = (!is_healthy)
                        .then(|| format!("{host} reports leader {leader}, epoch {epoch}, isr {isr:?} of {replicas:?}"));
                    let name = topic.name.as_deref().unwrap_or_default().to_owned();
                    reports.entry(at).or_insert((name, Vec::new())).1.push(disorder);
                    leaders.entry(at).or_default().insert((leader, epoch));
                }
            }
        }
        self.partitions.retain(|at, _| reports.contains_key(at));
        for (at, (topic, disorders)) in reports {
            let leaders = leaders.get(&at);
            let is_agreed = disorders.len() == brokers && leaders.is_some_and(|leaders| leaders.len() == 1);
            let disagreement = || format!("the brokers disagree on (leader, epoch): {leaders:?}");
            let disorder = disorders.into_iter().flatten().next().or_else(|| (!is_agreed).then(disagreement));
            let is_new = !self.partitions.contains_key(&at);
            let probe = self.partitions.entry(at).or_default();
            if is_new || probe.disorder.is_some() {
                probe.disorder = disorder;
            }
            probe.topic = topic;
        }
    }
}

/// Topic of a partition, and what is wrong with the partition according to each broker.
type PartitionReports = (String, Vec<Option<String>>);

fn is_internal(topic: &str) -> bool {
    topic.starts_with("__") || topic == crate::registry::SCHEMAS.name
}

/// Name, id and index of a partition.
type PartitionAt<'a> = (&'a str, Uuid, i32);

async fn write((name, id, index): PartitionAt<'_>, client: &mut Client) -> Result<i64, RequestFailure> {
    let records = vec![RecordToSend { key: Some(PROBE.to_vec()), value: Some(PROBE.to_vec()) }];
    client.send(name, index, &BatchOptions { acks: -1, topic_id: Some(id), records, ..Default::default() }).await
}

/// Tests the conditions that did not hold so far: returns `written`, `is_coordinated` and `is_stable` of [`PartitionProbe`].
async fn probe_partition(
    client: &mut Client,
    at: PartitionAt<'_>,
    written: Option<i64>,
    was_coordinated: bool,
    any: Option<Uuid>,
) -> Result<(Option<i64>, bool, bool), RequestFailure> {
    let (name, _, index) = at;
    if is_internal(name) && !was_coordinated {
        coordinate(client, name, index, any).await?;
    }
    let written = match written {
        Some(written) => written,
        None if is_internal(name) => client.offset_of(name, index, LATEST).await?,
        None => write(at, client).await? + 1,
    };
    let reading = client.read(name, index, FetchPosition::committed((written - 1).max(0))).await?;
    Ok((Some(written), true, reading.last_stable >= written))
}

/// Makes the coordinator of this partition write a record, under a key that no workload uses.
async fn coordinate(client: &mut Client, name: &str, index: i32, any: Option<Uuid>) -> Result<(), RequestFailure> {
    let partitions = client.leaders.len() as i32;
    let mut keys = (0..1_000).map(|number| format!("probe-{number}"));
    let Some(key) = keys.find(|key| partition_for(key, partitions) == index) else { return Ok(()) };
    client.forget_coordinators();
    match (name, any) {
        (OFFSETS, Some(topic)) => client.commit_to(&key, topic, 0, 0).await,
        (TRANSACTIONS, _) => client.init_transactional(&key).await.map(drop),
        _ => Ok(()),
    }
}
