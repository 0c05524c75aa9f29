//! Compares the replicas on the brokers' disks after the last change. They are identical byte for byte (rule 2). Replicas
//! of a compacted topic, which each broker compacts by itself, agree on the last committed value of every key. Damage excuses no replica:
//! it has to be repaired.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use odradek_records::{Batch, Batches, EndTxnMarker};

use super::readings;
use crate::cluster::Cluster;

/// Upper bound for a round of the scrub and a repair, if connections have to time out first.
const REPAIR_MAX: Duration = Duration::from_secs(60);

/// Waits until the replicas that faults have damaged are whole again. Call it when no fault is under way.
pub(crate) fn await_repairs(cluster: &mut Cluster<'_>) {
    let damaged = std::mem::take(cluster.damaged_partitions());
    if !damaged.is_empty() {
        check_intact(cluster);
        cluster.history.count_work_by("damaged partition whole again", damaged.len() as u64);
        readings::check(cluster, Some(damaged));
    }
}

/// Every segment of a running broker consists of valid batches, soon and without an operator.
pub fn check_intact(cluster: &mut Cluster<'_>) {
    let limit = cluster.elapsed() + REPAIR_MAX;
    while let Some(flaw) = find_flaw(cluster) {
        if cluster.elapsed() >= limit {
            cluster.fail(&format!("liveness: not repaired within {REPAIR_MAX:?}: {flaw}"));
        }
        cluster.run_for(Duration::from_millis(500));
    }
}

fn find_flaw(cluster: &Cluster<'_>) -> Option<String> {
    for broker in cluster.node_names("broker-").into_iter().filter(|broker| cluster.is_up(broker)) {
        for path in cluster.segments(&broker).into_values().flatten() {
            let segment = cluster.disk(&broker).content(&path).unwrap_or_default();
            let mut checks =
                odradek_records::slices(&segment).map(|slice| slice.and_then(|it| it.header.check_crc(it.bytes)));
            if let Some(error) = checks.find_map(Result::err) {
                return Some(format!("{} of {broker}: {error}", path.display()));
            }
        }
    }
    None
}

/// The batches of one replica by their base offset.
pub(super) fn batches(log: Vec<u8>) -> BTreeMap<i64, Bytes> {
    let mut found = BTreeMap::new();
    for slice in odradek_records::slices(&log).flatten() {
        found.insert(slice.header.base_offset.0, Bytes::copy_from_slice(slice.bytes));
    }
    found
}

/// The batches of records, without those of aborted and open transactions.
fn committed_batches(log: Vec<u8>) -> Vec<Batch> {
    // Going backwards, the outcome of each producer's transaction is known before its records.
    let mut is_committed = BTreeMap::new();
    let mut committed = Vec::new();
    for batch in Vec::from_iter(Batches::new(Bytes::from(log)).flatten()).into_iter().rev() {
        let producer = batch.header.producer_id.0;
        if let Ok(Some((marker, _))) = EndTxnMarker::of_batch(&batch) {
            is_committed.insert(producer, marker.is_commit);
        } else if !batch.header.attributes.is_transactional() || is_committed.get(&producer) == Some(&true) {
            committed.push(batch);
        }
    }
    committed.reverse();
    committed
}

/// The last committed value of each key; keys whose last record is a tombstone are left out.
fn last_values(log: Vec<u8>) -> BTreeMap<Bytes, Bytes> {
    let mut last = BTreeMap::new();
    for batch in committed_batches(log) {
        let Ok(records) = batch.records(1 << 20) else { continue };
        for record in records.flatten() {
            let key = record.key.unwrap_or_default();
            match record.value {
                Some(value) => drop(last.insert(key, value)),
                None => drop(last.remove(&key)),
            }
        }
    }
    last
}

/// Describes how the replicas of a partition differ. Brokers without a log of the partition are skipped.
pub fn difference(cluster: &Cluster<'_>, topic: &str, partition: i32, is_compacted: bool) -> Option<String> {
    let logs: Vec<(String, Vec<u8>)> = (cluster.node_names("broker-").into_iter())
        .map(|broker| (broker.clone(), cluster.log_bytes(&broker, topic, partition)))
        // Skips brokers that are down, as after a decommission.
        .filter(|(broker, log)| !log.is_empty() && cluster.is_up(broker))
        .collect();
    let difference = if is_compacted { by_keys(logs) } else { by_batches(logs) };
    difference.map(|what| format!("rule 2: {topic}-{partition}: {what}"))
}

pub(super) fn by_keys(logs: Vec<(String, Vec<u8>)>) -> Option<String> {
    let mut replicas = logs.into_iter().map(|(broker, log)| (broker, last_values(log)));
    let (first, values) = replicas.next()?;
    replicas.find(|(_, others)| *others != values).map(|(broker, _)| format!("{broker} has other values than {first}"))
}

/// Retention may have deleted more on one broker than on another. The common part is the same, and so is the end.
fn by_batches(logs: Vec<(String, Vec<u8>)>) -> Option<String> {
    let mut replicas = logs.into_iter().map(|(broker, log)| (broker, batches(log)));
    let (first, expected) = replicas.next()?;
    replicas.find_map(|(broker, found)| {
        let start = [expected.keys().next(), found.keys().next()].into_iter().flatten().max().copied()?;
        let mut a = expected.range(start..);
        let mut b = found.range(start..);
        loop {
            match (a.next(), b.next()) {
                (None, None) => return None,
                (a, b) if a == b => {}
                (a, b) => {
                    let at = |batch: Option<(&i64, &Bytes)>| batch.map(|(offset, bytes)| (*offset, bytes.len()));
                    return Some(format!("{first} has {:?} where {broker} has {:?}", at(a), at(b)));
                }
            }
        }
    })
}
