//! Counters and timings for a controller's metrics, and the conditions that nodes report. No decision depends on them.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::time::Duration;

use odradek_common::time::Instant;
use odradek_common::{BrokerId, PartitionIndex, Uuid};
use odradek_metadata::proto::record::Kind;
use odradek_metadata::proto::{PartitionChangeRecord, Record};
use odradek_metadata::{Image, LeaderRecoveryState};
use odradek_node::metrics::{Counter, Histogram};
use odradek_proto::admin::BalanceStatus;
use parking_lot::{Mutex, MutexGuard};

use crate::conditions::{ReportedClaims, ReportedConditions, SharedConfigConditions};

/// A broker is listed as diverged for this long after its last rejected call. It retries several times a second.
const DIVERGED_FOR: Duration = Duration::from_secs(5);

/// A controller's in-memory statistics, for its metrics and status reports.
#[derive(Debug, Default)]
pub struct ControllerActivity {
    /// The time that a request waits for the decider.
    pub queue_times: Histogram,
    /// The duration of each decision and each tick, up to the proposal of its records.
    pub processing_times: Histogram,
    /// The number of requests whose caller had already given up when the decider reached them.
    pub abandoned_requests: Counter,
    pub late_heartbeats: Counter,
    /// The time from proposing an entry until it is applied locally.
    pub commit_times: Histogram,
    /// The commit times of only those proposals that contain an [`election`].
    pub partition_election_times: Histogram,
    /// The number of records in each batch that this controller has proposed, and (`received_records`) in each that it
    /// has received, except those written before it started.
    pub proposed_records: Histogram,
    pub received_records: Histogram,
    pub unclean_elections: Counter,
    pub elr_elections: Counter,
    pub apply_errors: Counter,
    /// The timestamp of the last applied batch.
    pub applied_timestamp_ms: AtomicI64,
    pub snapshots_loaded: Counter,
    /// The size of the last snapshot that was written or loaded.
    pub snapshot_bytes: AtomicU64,
    /// The [`Instant`] at which the last snapshot was written. 0 is the start of the process.
    pub snapshot_written_at: AtomicU64,
    pub node_conditions: ReportedConditions,
    pub groups_claims: ReportedClaims,
    pub shared_configs: SharedConfigConditions,
    /// The result of the balancer's last round, while this controller is active.
    pub balance: Mutex<Option<BalanceStatus>>,
    /// The total time spent in balancer rounds.
    pub balance_round_micros: AtomicU64,
    /// The time of each broker's last accepted heartbeat.
    heartbeats: Mutex<BTreeMap<BrokerId, Instant>>,
    /// For each broker whose metadata has diverged from this log, the time at which it was last rejected.
    diverged: Mutex<BTreeMap<BrokerId, Instant>>,
}

impl ControllerActivity {
    pub fn heartbeats(&self) -> MutexGuard<'_, BTreeMap<BrokerId, Instant>> {
        self.heartbeats.lock()
    }

    /// Returns the brokers that were recently rejected because their metadata has diverged, each with the time of its
    /// last rejection.
    pub fn diverged_brokers(&self, now: Instant) -> MutexGuard<'_, BTreeMap<BrokerId, Instant>> {
        let mut diverged = self.diverged.lock();
        diverged.retain(|_, refused_at| now.saturating_since(*refused_at) < DIVERGED_FOR);
        diverged
    }

    pub(super) fn on_snapshot_loaded(&self, bytes: u64, timestamp_ms: i64) {
        self.snapshots_loaded.increment();
        self.snapshot_bytes.store(bytes, Ordering::Relaxed);
        self.applied_timestamp_ms.store(timestamp_ms, Ordering::Relaxed);
    }

    pub(super) fn on_snapshot_written(&self, bytes: u64, now: Instant) {
        self.snapshot_bytes.store(bytes, Ordering::Relaxed);
        self.snapshot_written_at.store(now.0, Ordering::Relaxed);
    }

    /// Counts a batch's elections of leaders from outside the ISR: those from the ELR, and unclean ones.
    pub(super) fn count_elections(&self, records: &[Record], before: &Image, after: &Image) {
        for change in records.iter().filter_map(election) {
            let Ok(topic) = change.topic_id[..].try_into().map(Uuid) else { continue };
            let index = PartitionIndex(change.partition);
            let Some((before, after)) = before.partition(topic, index).zip(after.partition(topic, index)) else {
                continue;
            };
            if change.leader != Some(after.leader.0) || before.isr.contains(&after.leader) {
                continue;
            }
            if before.elr.contains(&after.leader) {
                self.elr_elections.increment();
            } else if after.leader_recovery_state == LeaderRecoveryState::Recovering {
                // Only a recovering leader proves an unclean election. The change that completes a reassignment may add
                // a replica to the ISR and elect it, which is clean.
                self.unclean_elections.increment();
            }
        }
    }
}

/// Returns the partition change in `record` if it elects a leader, or names the same leader again to bump the epoch.
pub fn election(record: &Record) -> Option<&PartitionChangeRecord> {
    match &record.kind {
        Some(Kind::PartitionChange(change)) if change.leader.is_some_and(|leader| leader >= 0) => Some(change),
        _ => None,
    }
}
