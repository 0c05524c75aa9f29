//! Samples one replica for metrics, with one acquisition of its lock and without allocating.

use odradek_common::time::Timestamp;
use odradek_common::{BrokerId, Uuid};
use odradek_metadata::PartitionRegistration;

use crate::partition::state::role::Role;
use crate::partition::{Partition, PartitionState};

/// The metrics of one replica at one moment. Sizes and offsets are 0 while its log is not open.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ReplicaSample {
    pub is_offline: bool,
    /// The ID of the replica's log directory, or `None` while the log is not open.
    pub dir: Option<Uuid>,
    pub size_bytes: u64,
    pub segments: usize,
    pub log_start: i64,
    pub log_end: i64,
    /// The number of offsets between the last stable offset and the high watermark.
    pub unstable_records: i64,
    /// `retention.bytes`. A negative value means no limit.
    pub retention_bytes: i64,
    pub producers: usize,
    pub replicas: usize,
    /// Present if the metadata names this broker as the leader, even if the log is not open.
    pub led: Option<LeaderSample>,
    /// Present in the follower role: the leader's ID (-1 if there is none), and how many offsets this log lags behind
    /// the leader's high watermark.
    pub followed: Option<(BrokerId, i64)>,
}

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct LeaderSample {
    pub in_sync: usize,
    pub is_under_replicated: bool,
    pub is_under_min_isr: bool,
    pub is_at_min_isr: bool,
    pub is_reassigning: bool,
    pub has_late_transaction: bool,
}

impl Partition {
    pub fn sample(&self, local: BrokerId, now: Timestamp, late_after_ms: i64) -> ReplicaSample {
        let inner = self.inner.lock();
        let registration = &inner.registration;
        let mut sample = ReplicaSample {
            is_offline: matches!(inner.role, Role::Offline(_)),
            replicas: registration.replicas.len(),
            led: (registration.leader == local).then(|| inner.sample_leader(now, late_after_ms)),
            ..ReplicaSample::default()
        };

        let Some(log) = &inner.log else { return sample };
        if let Role::Follower(follower) = inner.role {
            sample.followed = Some((registration.leader, (follower.leader_high_watermark.0 - log.log_end().0).max(0)));
        }

        ReplicaSample {
            dir: Some(log.log_dir().id),
            size_bytes: log.size_bytes(),
            segments: log.segment_count(),
            log_start: inner.log_start(log).0,
            log_end: log.log_end().0,
            unstable_records: log.high_watermark().0 - log.last_stable_offset().0,
            retention_bytes: log.config().retention_bytes,
            producers: log.producer_count(),
            ..sample
        }
    }

    /// Counts ISR shrinks and expansions for metrics. The partition's leader counts them, whether it or the controller
    /// initiated the change.
    pub(in crate::partition) fn count_isr_change(&self, before: &PartitionRegistration, after: &PartitionRegistration) {
        if before.isr.iter().any(|member| !after.isr.contains(member)) {
            self.traffic.broker.isr_shrinks.increment();
        }
        if after.isr.iter().any(|member| !before.isr.contains(member)) {
            self.traffic.broker.isr_expands.increment();
        }
    }
}

impl PartitionState {
    fn sample_leader(&self, now: Timestamp, late_after_ms: i64) -> LeaderSample {
        let PartitionRegistration { isr, adding, removing, .. } = &*self.registration;
        let min = self.config.min_insync_replicas.of(self.registration.replication_factor());
        let log = self.log.as_ref().filter(|_| matches!(self.role, Role::Leader(_)) && !self.is_mirrored());
        LeaderSample {
            in_sync: isr.len(),
            is_under_replicated: self.registration.is_under_replicated(),
            is_under_min_isr: isr.len() < min,
            is_at_min_isr: isr.len() == min,
            is_reassigning: !adding.is_empty() || !removing.is_empty(),
            has_late_transaction: log.is_some_and(|log| log.late_transactions(now, late_after_ms).next().is_some()),
        }
    }
}
