//! Reports missing and incomplete logs to the controller before they are opened or recreated. Otherwise such a replica
//! could be elected, and the complete replicas would truncate their logs to match it.
//!
//! 1. Startup finds an incomplete log, or the first metadata assigns a partition that no directory contains
//!    ([`Suspicion`]).
//! 2. The opener holds the log back. The loss is reported, with retries until the report succeeds.
//! 3. The log is opened once the partition's metadata has reached the partition epoch in the controller's response.
//!
//! The log ends of partitions without a leader are reported too, so that the most complete replica is elected
//! (KIP-966).

use std::sync::Arc;
use std::time::Duration;

use odradek_broker_core::log_source::Suspicion;
use odradek_common::{PartitionEpoch, TopicIdPartition};
use odradek_node::{Backoff, World};

use super::LogOpener;
use super::held_logs::{LostLog, REPORTS_MAX};
use crate::controller::{ControllerChannel, LogReport};
use crate::partition::Partition;
use crate::partition_map::PartitionMap;

/// The interval between reports of the partitions that have no leader, while nothing changes. It is longer on a broker
/// with very many partitions.
const INTERVAL: Duration = Duration::from_millis(500);
/// The interval at which to check whether the metadata reflects a report yet.
const METADATA_INTERVAL: Duration = Duration::from_millis(10);

pub struct LogEndReporter {
    pub world: World,
    pub partition_map: Arc<PartitionMap>,
    pub opener: Arc<LogOpener>,
    pub controller: Arc<dyn ControllerChannel>,
}

impl LogEndReporter {
    /// Sends reports and opens the reported logs, until the broker shuts down.
    pub async fn run(self) {
        // The reported partitions, each waiting for its metadata to reach the given epoch.
        let mut reported: Vec<(Arc<Partition>, PartitionEpoch)> = Vec::new();
        let mut backoff = Backoff::REQUEST;
        loop {
            let lost = self.opener.held.take_lost();
            if lost.is_empty() {
                backoff.reset();
            } else {
                reported.extend(self.report(lost, &mut backoff).await);
            }

            let known = reported
                .extract_if(.., |(partition, epoch)| partition.is_gone() || partition.registered_epoch() >= *epoch);
            let known: Vec<_> = known.map(|(partition, _)| partition).collect();
            if !known.is_empty() {
                self.open_reported(known);
            }
            if !reported.is_empty() {
                self.world.sleep(METADATA_INTERVAL).await;
                continue;
            }

            let replaceable = self.opener.held.take_omitted(|held| self.partition_map.is_led_elsewhere(held.id));
            self.opener.open_again(replaceable);
            self.report_ends().await;
            let interval = INTERVAL.max(self.partition_map.pass_interval());
            let _ = self.world.timeout(interval, self.opener.held.changed()).await;
        }
    }

    /// Reports the log end offsets of the open partitions that have no leader.
    async fn report_ends(&self) {
        let report = |partition: &TopicIdPartition| {
            let (last_epoch, log_end) = self.partition_map.get(*partition)?.reach()?;
            Some(LogReport { partition: *partition, has_lost: false, last_epoch, log_end })
        };
        for partitions in self.opener.held.leaderless().chunks(REPORTS_MAX) {
            let reports: Vec<_> = partitions.iter().filter_map(report).collect();
            if !reports.is_empty()
                && let Err(error) = self.controller.report_logs(reports).await
            {
                return tracing::info!(
                    event = "replica.report_failed", recurring = "ends", %error,
                    "the ends of logs without a leader were not reported; trying again"
                );
            }
        }
    }

    /// Reports logs that have lost records. Returns the partitions that the controller has accepted, each with the
    /// partition epoch that reflects the report.
    async fn report(&self, lost: Vec<LostLog>, backoff: &mut Backoff) -> Vec<(Arc<Partition>, PartitionEpoch)> {
        match self.controller.report_logs(lost.iter().map(|(_, report)| *report).collect()).await {
            // An error for a single partition means that it has been reassigned or deleted in the meantime.
            Ok(results) => {
                lost.into_iter().zip(results).filter_map(|((held, _), epoch)| Some((held, epoch.ok()?))).collect()
            }
            Err(error) => {
                tracing::warn!(
                    event = "replica.report_failed", recurring = "losses", %error, logs = lost.len(),
                    "the loss of records was not reported; trying again"
                );
                self.opener.held.put_back_lost(lost);
                self.world.back_off(backoff).await;
                Vec::new()
            }
        }
    }

    /// Opens logs whose loss is now reflected in the partition's metadata, so that any role it assigns is safe.
    fn open_reported(&self, partitions: Vec<Arc<Partition>>) {
        // Skip partitions that are already open, which happens if one was reported twice.
        for partition in partitions.iter().filter(|partition| partition.is_offline()) {
            self.opener.store.found.suspect(partition.id, Suspicion::Reported);
        }
        self.opener.open_again(partitions);
    }
}
