//! The brokers' reports of their disk usage and replica sizes, which the active controller keeps in memory.
//!
//! The same reports carry the high watermarks that `unclean_recovery` uses to detect a volume that was rolled back.
//!
//! Reports are incremental: each lists only the replicas that have changed. A controller that has missed the previous
//! report requests a full one.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use imbl::OrdMap;
use odradek_common::api_error::ApiError;
use odradek_common::time::Instant;
use odradek_common::{BrokerEpoch, BrokerId, Offset, TopicIdPartition};
use odradek_metadata::PartitionRegistration;
use odradek_metadata::plan::{DiskUsage, ReplicaUsage, Usage};

use crate::decider::{Decider, Decision};
use crate::unclean_recovery::HighWatermarks;

/// The maximum number of replica sizes that are tracked for one broker.
const REPLICAS_MAX: usize = 1_000_000;
/// How long a newly active controller waits for the first usage reports.
const FIRST_REPORTS_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct UsageReport {
    pub broker_id: BrokerId,
    pub broker_epoch: BrokerEpoch,
    /// The report's sequence number. 0 starts a full report, and later numbers are incremental.
    pub sequence: u64,
    pub disks: Vec<DiskUsage>,
    /// The replicas that have changed. `None` means that the broker no longer has an open log for the replica.
    pub replicas: Vec<(TopicIdPartition, Option<ReplicaUsage>)>,
    pub has_more: bool,
    /// The changed high watermarks of the partitions of durable topics that the broker leads.
    pub high_watermarks: Vec<(TopicIdPartition, Offset)>,
}

/// The latest usage reports of all brokers. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub(crate) struct UsageReports {
    pub usage: Usage,
    pub version: u64,
    pub high_watermarks: HighWatermarks,
    last: BTreeMap<BrokerId, (BrokerEpoch, u64)>,
    /// The reported sizes that `note_copy` has replaced with estimates. They are restored when the broker's next report
    /// arrives, unless that is a full one.
    replaced: OrdMap<BrokerId, Vec<(TopicIdPartition, Option<ReplicaUsage>)>>,
}

impl UsageReports {
    /// Estimates the size of a replica that has just caught up as that of the largest in-sync replica.
    ///
    /// The copy may finish, and its source may be removed, before its broker reports the new size. A plan would then
    /// treat the replica as empty and move too many others.
    pub(crate) fn note_copy(&mut self, id: BrokerId, at: TopicIdPartition, partition: &PartitionRegistration) {
        let reported = |id: &BrokerId| self.usage.get(id)?.replicas.get(&at).copied();
        let bytes = partition.isr.iter().filter_map(reported).map(|source| source.bytes).max().unwrap_or(0);
        let own = reported(&id);
        let added = bytes.saturating_sub(own.map_or(0, |own| own.bytes));
        if added == 0 {
            return;
        }

        let Some(usage) = Arc::make_mut(&mut self.usage).get_mut(&id).map(Arc::make_mut) else { return };
        let roomiest = usage.disks.iter().enumerate().max_by_key(|(_, disk)| (!disk.is_cordoned, disk.free_bytes));
        let disk = own.map(|own| own.disk).or(roomiest.map(|(disk, _)| disk)).unwrap_or(0);
        if let Some(disk) = usage.disks.get_mut(disk) {
            disk.free_bytes = disk.free_bytes.saturating_sub(added);
        }
        usage.replicas.insert(at, ReplicaUsage { disk, bytes });
        self.replaced.entry(id).or_default().push((at, own));
    }

    pub(super) fn forget(&mut self, id: BrokerId, at: TopicIdPartition) {
        if self.usage.get(&id).is_some_and(|usage| usage.replicas.contains_key(&at)) {
            Arc::make_mut(&mut self.usage).entry(id).and_modify(|usage| _ = Arc::make_mut(usage).replicas.remove(&at));
        }
    }
}

impl Decider {
    /// Returns true if this controller has just become active and still lacks the usage report of a broker that was
    /// already serving. A move that began now could not be checked against that broker's disks.
    pub fn awaits_reports(&self, now: Instant) -> bool {
        let state = &self.balancer;
        let is_awaited = |id: &BrokerId| self.overlay.is_active(*id) && !state.reports.last.contains_key(id);
        now < state.reports_since + FIRST_REPORTS_TIMEOUT && state.inherited.iter().any(is_awaited)
    }

    /// Stores a broker's usage report. Returns true if an earlier report was missed, so that the broker must send a
    /// full one.
    ///
    /// # Errors
    /// STALE_BROKER_EPOCH.
    pub fn report_usage(&mut self, report: UsageReport) -> Decision<Result<bool, ApiError>> {
        let UsageReport { broker_id, broker_epoch, sequence, disks, replicas, has_more, high_watermarks } = report;
        if let Err(error) = self.check_broker_epoch(broker_id, broker_epoch) {
            return self.answer(Err(error));
        }

        let reports = &mut self.balancer.reports;
        // The same sequence number is accepted again, because a broker retries a report whose response was lost.
        let continues =
            |(epoch, last): &(BrokerEpoch, u64)| *epoch == broker_epoch && sequence.wrapping_sub(*last) <= 1;
        if sequence > 0 && !reports.last.get(&broker_id).is_some_and(continues) {
            return self.answer(Ok(true));
        }

        reports.last.insert(broker_id, (broker_epoch, sequence));
        let leader_of = |at: &TopicIdPartition| Some(self.overlay.partition(at.topic_id, at.partition)?.leader);
        for (at, _) in replicas.iter().filter(|(at, replica)| replica.is_none() && leader_of(at).is_none()) {
            reports.high_watermarks.remove(at);
        }
        for (at, offset) in high_watermarks.into_iter().filter(|(at, _)| leader_of(at) == Some(broker_id)) {
            if offset > Offset(0) {
                reports.high_watermarks.insert(at, offset);
            } else {
                reports.high_watermarks.remove(&at);
            }
        }

        let is_known = reports.usage.get(&broker_id).is_some_and(|known| {
            let are_alike = known.disks.len() == disks.len() && known.disks.iter().zip(&disks).all(is_alike);
            are_alike && (known.is_complete || has_more)
        });
        let replaced = reports.replaced.remove(&broker_id).unwrap_or_default();
        if sequence == 0 || !replicas.is_empty() || !replaced.is_empty() || !is_known {
            let all = Arc::make_mut(&mut reports.usage);
            if sequence == 0 {
                all.retain(|id, _| *id != broker_id && self.overlay.broker(*id).is_some());
                reports.last.retain(|id, _| self.overlay.broker(*id).is_some());
            }

            let usage = Arc::make_mut(all.entry(broker_id).or_default());
            usage.disks = disks;
            usage.is_complete |= !has_more;
            let restored = if sequence == 0 { Vec::new() } else { replaced };
            for (at, replica) in restored.into_iter().rev().chain(replicas) {
                match replica {
                    Some(replica) if usage.replicas.len() < REPLICAS_MAX => usage.replicas.insert(at, replica),
                    _ => usage.replicas.remove(&at),
                };
            }
            reports.version += 1;
        }
        self.answer(Ok(false))
    }
}

/// Returns true if two samples of a disk are close enough to give about the same plan. Small changes in free space are
/// ignored, because other files cause them all the time.
fn is_alike((old, new): (&DiskUsage, &DiskUsage)) -> bool {
    let fixed = |disk: &DiskUsage| {
        (
            disk.total_bytes,
            disk.free_bytes_min,
            disk.leaving_bytes,
            disk.is_cordoned,
            disk.growth_bytes_per_second.checked_ilog2(),
        )
    };
    fixed(old) == fixed(new) && old.free_bytes.abs_diff(new.free_bytes) <= new.total_bytes / 1_000
}
