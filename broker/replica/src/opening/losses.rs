//! Reports logs that lack records: the controller is to know before such a log is opened or made anew, so that the replica does
//! not lead those that have more.
//!
//! 1. A start finds a log short, or the first metadata names a partition that no directory holds ([`Suspicion`]).
//! 2. The opener holds the log instead of opening it. The loss is reported, again and again until that succeeds.
//! 3. When the partition's own metadata has reached the epoch that the controller answered with, the log is opened.
//!
//! Partitions without a leader are reported, too, with how far each log reaches: the furthest one leads
//! (KIP-966). Neither costs anything in a start that finds all logs.

use std::sync::Arc;
use std::time::Duration;

use odradek_broker_core::log_source::Suspicion;
use odradek_common::{ErrorCode, PartitionEpoch, TopicIdPartition};
use odradek_node::{Backoff, World};

use super::LogOpener;
use super::held_logs::{LostLog, REPORTS_MAX};
use crate::controller::{ControllerChannel, LogReport};
use crate::partition::Partition;
use crate::registry::PartitionRegistry;

/// Between two looks at partitions without a leader.
const INTERVAL: Duration = Duration::from_millis(500);
/// Between two looks at whether the metadata that answers a report has come.
const METADATA_INTERVAL: Duration = Duration::from_millis(10);

pub struct LossReporter {
    pub world: World,
    pub registry: Arc<PartitionRegistry>,
    pub opener: Arc<LogOpener>,
    pub controller: Arc<dyn ControllerChannel>,
}

impl LossReporter {
    /// Runs for as long as the broker.
    pub async fn run(self) {
        // Until metadata has reached these epochs.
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
                self.settle(known);
            }
            if !reported.is_empty() {
                self.world.sleep(METADATA_INTERVAL).await;
                continue;
            }
            let replaceable = self.opener.held.take_omitted(|held| self.registry.is_led_elsewhere(held.id));
            self.opener.open_again(replaceable);
            self.report_ends().await;
            let interval = INTERVAL.max(self.registry.pass_interval());
            let _ = self.world.timeout(interval, self.opener.held.news()).await;
        }
    }

    /// Reports how far the open logs of partitions without a leader reach.
    async fn report_ends(&self) {
        let report = |partition: &TopicIdPartition| {
            let (last_epoch, log_end) = self.registry.get(*partition)?.reach()?;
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

    /// Returns the partitions whose loss the controller knows, and the epoch at which each will know that.
    async fn report(&self, lost: Vec<LostLog>, backoff: &mut Backoff) -> Vec<(Arc<Partition>, PartitionEpoch)> {
        match self.controller.report_logs(lost.iter().map(|(_, report)| *report).collect()).await {
            // An error of one means that it was moved away or deleted meanwhile.
            Ok(results) => {
                lost.into_iter().zip(results).filter_map(|((held, _), epoch)| Some((held, epoch.ok()?))).collect()
            }
            Err(ErrorCode::UnsupportedVersion) => {
                let logs = lost.len();
                tracing::error!(
                    event = "replica.report_failed",
                    logs,
                    "the controllers are older than this broker and take no reports of lost records"
                );
                lost.into_iter().map(|(held, _)| (held, PartitionEpoch(-1))).collect()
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

    /// The controller knows of the loss, and so does the partition: its log may be opened, whatever role it has by now.
    fn settle(&self, partitions: Vec<Arc<Partition>>) {
        // One that is open by now was reported twice.
        for partition in partitions.iter().filter(|partition| partition.is_offline()) {
            self.opener.store.found.suspect(partition.id, Suspicion::Settled);
        }
        self.opener.open_again(partitions);
    }
}
