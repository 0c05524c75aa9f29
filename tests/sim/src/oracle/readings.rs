//! Rule 2 as consumers see it: each replica is read at both isolation levels, and gives the same result as its leader. Every run
//! ends with this check, of all topics.
//!
//! Brokers compact by themselves. Replicas of a compacted topic therefore agree on the last committed value of each key, and on
//! every offset that both still have.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;

use crate::client::{Client, FetchedRecord, ReplicaReading, RequestFailure};
use crate::cluster::Cluster;
use crate::mixes::ask;
use crate::workload::JobContext;

/// Replicas may differ this long, because a connection that lost a message is closed only after `replica.socket.timeout.ms`.
const AGREEMENT_MAX: Duration = Duration::from_secs(60);
const ATTEMPT_INTERVAL: Duration = Duration::from_millis(300);
const CATCH_UP_ATTEMPTS: usize = 4;
/// No run lasts this long, whatever its clocks do.
const DAY_MS: i64 = 86_400_000;

/// The ways in which a topic's configs let its replicas differ.
#[derive(Clone, Copy)]
struct CleanupPolicy {
    is_compacted: bool,
    /// Each replica applies retention by itself.
    has_retention: bool,
}

/// Reads all partitions of the present site.
pub fn check_all(cluster: &mut Cluster<'_>) {
    check(cluster, None);
}

/// Reads these partitions, or all. Clients may be writing meanwhile.
pub(crate) fn check(cluster: &mut Cluster<'_>, only: Option<BTreeSet<(String, i32)>>) {
    let mut bootstrap = cluster.bootstrap();
    bootstrap.retain(|(host, _)| cluster.is_up(host));
    let done = ask(cluster, move |context| vec![Box::pin(read_topics(JobContext { bootstrap, ..context }, only))]);
    cluster.run_until("every replica is read", 5 * AGREEMENT_MAX, |_| done.load(Ordering::Relaxed));
    // One more step reports a broken rule.
    cluster.run_for(Duration::from_millis(2));
}

async fn read_topics(context: JobContext, only: Option<BTreeSet<(String, i32)>>) {
    let mut agreed = BTreeSet::new();
    let limit = context.world.instant() + AGREEMENT_MAX;
    for (host, port) in context.bootstrap.iter().cycle() {
        // A broker may leave meanwhile, so each attempt relies on the metadata of one.
        let mut client = Client::new(context.world.clone(), vec![(host.clone(), *port)]);
        let is_last = context.world.instant() >= limit;
        let problem = match client.metadata_of(host, *port).await {
            Ok(metadata) => {
                let mut problem = None;
                for topic in &metadata.topics {
                    let name = topic.name.as_deref().unwrap_or_default();
                    let mut partitions = BTreeSet::from_iter(topic.partitions.iter().map(|it| it.partition_index));
                    partitions.retain(|index| {
                        let key = (name.to_owned(), *index);
                        !agreed.contains(&key) && only.as_ref().is_none_or(|only| only.contains(&key))
                    });
                    problem = problem.or(read_topic(&context, &mut client, name, &partitions, &mut agreed).await.err());
                }
                problem
            }
            Err(failure) => Some(format!("{host} does not answer: {failure:?}")),
        };
        match problem {
            None => return,
            Some(problem) if is_last => return context.history.broken(format!("rule 2: {problem}")),
            Some(_) => context.world.sleep(ATTEMPT_INTERVAL).await,
        }
    }
}

/// Adds the partitions whose replicas agree to `agreed`, up to the first one whose replicas do not.
async fn read_topic(
    context: &JobContext,
    client: &mut Client,
    name: &str,
    partitions: &BTreeSet<i32>,
    agreed: &mut BTreeSet<(String, i32)>,
) -> Result<(), String> {
    if partitions.is_empty() {
        return Ok(());
    }
    let undescribed = |failure| format!("{name} is not described: {failure:?}");
    let policy = policy_of(client, name).await.map_err(undescribed)?;
    let views = client.views(name).await.map_err(undescribed)?;
    for view in views.into_iter().filter(|view| partitions.contains(&view.partition)) {
        let at = (name, view.partition);
        for committed_only in [false, true] {
            let level = if committed_only { "read_committed" } else { "read_uncommitted" };
            let told = |broker, what| format!("{name}-{}, {level}, broker {broker}: {what}", view.partition);
            let unread = |broker, failure| told(broker, format!("cannot be read: {failure:?}"));
            let expected = client.read_replica(view.leader, at, committed_only).await;
            let expected = expected.map_err(|failure| unread(view.leader, failure))?;
            for &follower in view.replicas.iter().filter(|id| **id != view.leader) {
                let mut found = client.read_replica(follower, at, committed_only).await;
                // While clients write, a distant follower is always behind its leader's latest high watermark.
                for _ in 0..CATCH_UP_ATTEMPTS {
                    if found.as_ref().is_ok_and(|found| found.end < expected.end) {
                        context.world.sleep(ATTEMPT_INTERVAL).await;
                        found = client.read_replica(follower, at, committed_only).await;
                    }
                }
                let found = found.map_err(|failure| unread(follower, failure))?;
                if let Some(what) = difference(&expected, &found, policy, committed_only) {
                    return Err(told(follower, format!("{what} at its leader {}", view.leader)));
                }
                context.history.count_checked(found.records.len() as u64);
            }
        }
        context.history.count_work("partition read at all replicas");
        agreed.insert((name.to_owned(), view.partition));
    }
    Ok(())
}

async fn policy_of(client: &mut Client, topic: &str) -> Result<CleanupPolicy, RequestFailure> {
    let mut config = async |name| client.config(topic, name).await.map(Option::unwrap_or_default);
    let policy = config("cleanup.policy").await?;
    let is_brief = config("retention.ms").await?.parse().is_ok_and(|ms: i64| (0..DAY_MS).contains(&ms));
    let is_small = config("retention.bytes").await? != "-1";
    Ok(CleanupPolicy {
        is_compacted: policy.contains("compact"),
        has_retention: policy.contains("delete") && (is_brief || is_small),
    })
}

/// The follower was read later, and may have more.
fn difference(
    leader: &ReplicaReading,
    follower: &ReplicaReading,
    policy: CleanupPolicy,
    committed_only: bool,
) -> Option<String> {
    if follower.end < leader.end {
        return Some(format!("it ends at {}, but at {}", follower.end, leader.end));
    }
    if follower.log_start < leader.log_start || follower.log_start > leader.log_start && !policy.has_retention {
        return Some(format!("it starts at {}, but at {}", follower.log_start, leader.log_start));
    }
    if let Some(pair) = follower.records.windows(2).find(|pair| pair[0].offset >= pair[1].offset) {
        return Some(format!("{} follows {}, unlike", pair[1].offset, pair[0].offset));
    }
    let common = leader.local_start.max(follower.local_start)..leader.end;
    let [expected, found] = [leader, follower].map(|reading| {
        let records = reading.records.iter().filter(|record| common.contains(&record.offset));
        BTreeMap::from_iter(records.map(|record| (record.offset, record)))
    });
    for offset in expected.keys().chain(found.keys()) {
        let pair = [found.get(offset), expected.get(offset)];
        if pair[0] != pair[1] && !(policy.is_compacted && pair.contains(&None)) {
            return Some(format!("offset {offset} has {:?}, but {:?}", pair[0], pair[1]));
        }
    }
    if !(policy.is_compacted && committed_only) {
        return None;
    }
    let [expected, found] = [expected, found].map(|records| live_offsets(records.into_values()));
    let key = expected.keys().chain(found.keys()).find(|key| expected.get(*key) != found.get(*key))?;
    Some(format!("the value of key {key:?} is at {:?}, but at {:?}", found.get(key), expected.get(key)))
}

/// The offset of the last record of each key, unless that is a tombstone.
fn live_offsets<'r>(records: impl Iterator<Item = &'r FetchedRecord>) -> BTreeMap<Bytes, i64> {
    let mut live = BTreeMap::new();
    for record in records {
        let key = record.key.clone().unwrap_or_default();
        if record.value.is_some() {
            live.insert(key, record.offset);
        } else {
            live.remove(&key);
        }
    }
    live
}
