//! Reports disk usage and replica sizes to the active controller, for reassignment plans and for the balancer.
//!
//! A report is sent even if nothing has changed, because its response shows whether another controller has become
//! active.

use std::time::Duration;

use odradek_broker_core::usage::{UsageChanges, UsageTracker};
use odradek_proto::broker::{DiskReport, HighWatermarkReport, ReplicaReport, ReportUsageRequest};

use super::running::RunningBroker;

const REPORT_INTERVAL: Duration = Duration::from_secs(2);
const TIMEOUT: Duration = Duration::from_secs(5);

impl RunningBroker {
    pub(super) async fn report_usage(&self) -> std::convert::Infallible {
        let mut tracker = UsageTracker::default();
        loop {
            let (logs, is_opening) = self.replicas.sample_changed_logs().await;
            let directories = self.replicas.sample_directories(tracker.has_other_sizes(&logs)).await;
            let changes = tracker.report(&directories, &logs, self.world.instant());
            drop(logs);
            self.replicas.mark_filling_directories(&tracker, &directories);

            let is_continued = changes.sequence > 0;
            match self.controller.report_usage(self.request(changes, is_opening), TIMEOUT).await {
                Ok(response) if response.error_code == 0 && !response.wants_all => {}
                Ok(response) if response.wants_all && is_continued => {
                    tracker.begin_anew();
                    continue;
                }
                _ => tracker.begin_anew(),
            }
            self.world.sleep_aligned(REPORT_INTERVAL).await;
        }
    }

    fn request(&self, changes: UsageChanges, is_opening: bool) -> ReportUsageRequest {
        let disks = changes.disks.into_iter().map(|disk| DiskReport {
            total_bytes: disk.total_bytes,
            free_bytes: disk.free_bytes,
            free_bytes_min: Some(disk.free_bytes_min),
            leaving_bytes: disk.leaving_bytes,
            growth_bytes_per_second: disk.growth_bytes_per_second,
            is_cordoned: disk.is_cordoned,
        });
        let replicas = changes.replicas.into_iter().map(|(at, usage)| ReplicaReport {
            topic_id: at.topic_id.0.to_vec(),
            partition: at.partition.0,
            disk: usage.map_or(0, |usage| usage.disk as u32),
            bytes: usage.map(|usage| usage.bytes),
        });
        let high_watermarks = changes.high_watermarks.into_iter().map(|(at, offset)| HighWatermarkReport {
            topic_id: at.topic_id.0.to_vec(),
            partition: at.partition.0,
            offset: offset.0,
        });
        ReportUsageRequest {
            broker_id: self.config.node_id.0,
            broker_epoch: self.epoch.0,
            sequence: changes.sequence,
            disks: disks.collect(),
            replicas: replicas.collect(),
            has_more: changes.has_more || is_opening,
            high_watermarks: high_watermarks.collect(),
        }
    }
}
