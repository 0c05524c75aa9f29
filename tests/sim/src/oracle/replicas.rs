//! Compares the replicas on the brokers' disks after the last change. They are identical byte for byte (rule 2). Replicas
//! of a compacted topic, which each broker compacts by itself, agree on the last committed value of every key.

use std::collections::BTreeMap;

use bytes::Bytes;
use odradek_records::{Batch, Batches, EndTxnMarker};

use crate::cluster::Cluster;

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
        // Skips brokers that are down, as after a decommission, and those whose records may be damaged.
        .filter(|(broker, log)| !log.is_empty() && !cluster.damaged(broker) && cluster.is_up(broker))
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
