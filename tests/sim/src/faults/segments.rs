//! Damage to closed segments: flipped bits, zeroed blocks, and files that are short or missing. The brokers have to find it and
//! repair it from the other replicas. No operator helps, and no rule is relaxed.
//!
//! The simulated disks have no page cache that a running broker could miss, so such a broker trusts the bytes that it wrote until
//! its scrub reads them. Damage under a running broker therefore stays within what a client's checksum covers.

use std::path::{Path, PathBuf};
use std::time::Duration;

use odradek_common::TopicPartition;
use odradek_common::rng::Rng;
use odradek_records::slices;
use odradek_test_disks::Crash;

use super::crash::stop;
use super::{ActiveFault, Fault, flip_bit, pick};
use crate::cluster::Cluster;

/// The first byte of a batch that its checksum covers.
const CHECKED_FROM: usize = 21;
/// The base offset, with which a batch begins.
const OFFSET_BYTES: usize = 8;
const BLOCK_BYTES: usize = 512;
/// Longer than a round of the scrub.
const FINDING_MAX: Duration = Duration::from_secs(10);

/// A batch of a closed segment.
struct StoredBatch {
    path: PathBuf,
    offset: i64,
    position: usize,
    bytes: usize,
}

pub(super) fn start(cluster: &mut Cluster<'_>, fault: Fault, victim: Option<&str>) -> Option<ActiveFault> {
    let node = pick(cluster, "broker-", victim).filter(|node| cluster.is_up(node))?;
    match fault {
        Fault::DamageRunningBroker => drop(flip_record(cluster, &node)?),
        Fault::DamageAllReplicas => flip_in_all(cluster, &node)?,
        Fault::DamageDuringRepair => interrupt_repair(cluster, &node)?,
        _ => {
            stop(cluster, &node);
            let damaged = damage_stopped(cluster, &node, fault);
            cluster.restart(&node);
            damaged?;
        }
    }
    Some(ActiveFault::new(vec![node], |_| ()))
}

fn take_any<T>(cluster: &mut Cluster<'_>, mut all: Vec<T>) -> Option<T> {
    (!all.is_empty()).then(|| all.swap_remove(cluster.rng.below(all.len() as u64) as usize))
}

fn is_plain(cluster: &Cluster<'_>, partition: &TopicPartition) -> bool {
    cluster.history.plain_topics.lock().contains(&*partition.topic)
}

fn closed_batches(cluster: &Cluster<'_>, node: &str, partition: &TopicPartition) -> Vec<StoredBatch> {
    let mut segments = cluster.segments(node).remove(partition).unwrap_or_default();
    segments.pop();
    let mut batches = Vec::new();
    for path in segments {
        let mut position = 0;
        for slice in slices(&cluster.disk(node).content(&path).unwrap_or_default()).map_while(Result::ok) {
            let bytes = slice.bytes.len();
            batches.push(StoredBatch { path: path.clone(), offset: slice.header.base_offset.0, position, bytes });
            position += bytes;
        }
    }
    batches
}

/// Draws a partition with a closed segment, and notes it as damaged.
fn draw_partition(cluster: &mut Cluster<'_>, node: &str, must_be_plain: bool) -> Option<TopicPartition> {
    let mut partitions = Vec::from_iter(cluster.segments(node).into_keys());
    partitions.retain(|it| (!must_be_plain || is_plain(cluster, it)) && !closed_batches(cluster, node, it).is_empty());
    let partition = take_any(cluster, partitions)?;
    cluster.damaged_partitions().insert((partition.topic.to_string(), partition.partition.0));
    Some(partition)
}

/// Flips a bit of a batch, at or after its byte `from`.
fn flip(cluster: &mut Cluster<'_>, node: &str, batch: &StoredBatch, from: usize) {
    let bit = (batch.position + from) as u64 * 8 + cluster.rng.below((batch.bytes - from) as u64 * 8);
    flip_bit(cluster, node, &batch.path, bit);
}

fn damage_stopped(cluster: &mut Cluster<'_>, node: &str, fault: Fault) -> Option<()> {
    let partition = draw_partition(cluster, node, false)?;
    let mut batches = closed_batches(cluster, node, &partition);
    if fault == Fault::MissingOldestSegment {
        batches.truncate(1);
    }
    let mut batch = take_any(cluster, batches)?;
    let disk = cluster.disk(node);
    let at = batch.position + cluster.rng.below(batch.bytes as u64) as usize;
    match fault {
        Fault::DamageLog => {
            // Half of the flips hit the fields that no checksum covers.
            if cluster.rng.below(2) == 0 {
                batch.bytes = CHECKED_FROM;
            }
            // Nothing shows that a batch of a compacted log has moved within a gap: a documented limit.
            let from = if is_plain(cluster, &partition) { 0 } else { OFFSET_BYTES };
            flip(cluster, node, &batch, from);
        }
        Fault::ZeroedBlock => {
            let start = at - at % BLOCK_BYTES;
            cluster.note(format_args!("the block at {start} of {} of {node} is zeroed", batch.path.display()));
            disk.corrupt(&batch.path, |bytes| bytes.iter_mut().skip(start).take(BLOCK_BYTES).for_each(|it| *it = 0))
                .ok()?;
        }
        Fault::ShortSegment => {
            let length = if cluster.rng.below(2) == 0 { batch.position } else { at };
            cluster.note(format_args!("{} of {node} is cut to {length} bytes", batch.path.display()));
            disk.corrupt(&batch.path, |bytes| bytes.truncate(length)).ok()?;
        }
        _ => remove_segment(cluster, node, &batch.path)?,
    }
    Some(())
}

/// With or without its indexes.
fn remove_segment(cluster: &mut Cluster<'_>, node: &str, path: &Path) -> Option<()> {
    let prefix = if cluster.rng.below(2) == 0 { path.file_name() } else { path.file_stem() }?.to_str()?;
    cluster.remove_files(node, path.parent()?, |name| name.starts_with(prefix));
    Some(())
}

/// Returns the damaged file.
fn flip_record(cluster: &mut Cluster<'_>, node: &str) -> Option<PathBuf> {
    let partition = draw_partition(cluster, node, false)?;
    let batch = take_any(cluster, closed_batches(cluster, node, &partition))?;
    flip(cluster, node, &batch, CHECKED_FROM);
    Some(batch.path)
}

/// Damages each replica of a plain partition in another batch.
fn flip_in_all(cluster: &mut Cluster<'_>, node: &str) -> Option<()> {
    let partition = draw_partition(cluster, node, true)?;
    let mut taken = Vec::new();
    for broker in cluster.original_node_names("broker-") {
        let mut batches = closed_batches(cluster, &broker, &partition);
        batches.retain(|batch| !taken.contains(&batch.offset));
        if let Some(batch) = take_any(cluster, batches) {
            flip(cluster, &broker, &batch, CHECKED_FROM);
            taken.push(batch.offset);
        }
    }
    Some(())
}

/// When the broker has found one flipped bit, another one flips, and the power fails.
fn interrupt_repair(cluster: &mut Cluster<'_>, node: &str) -> Option<()> {
    let marks = flip_record(cluster, node)?.with_file_name("damaged-offsets");
    cluster.wait_for(FINDING_MAX, |cluster| cluster.disk(node).content(&marks).is_ok());
    flip_record(cluster, node);
    let pause = Duration::from_millis(cluster.rng.below(40));
    cluster.run_for(pause);
    cluster.kill(node, Crash::PowerTears);
    cluster.restart(node);
    Some(())
}
