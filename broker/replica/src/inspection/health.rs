//! Logs persistent problems of this broker's replicas: stalled log directories, offline logs, and lagging followers.
//!
//! The checks run on the logging thread, because a frozen disk can block every worker thread. They skip partitions that
//! are locked.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use odradek_broker_storage::{DiskProgress, LogDir};
use odradek_common::time::Instant;
use odradek_common::{BrokerId, Uuid};
use odradek_node::log::{self, LogWatch};
use odradek_node::problems::ProblemKind;
use odradek_node::report_problem;

use crate::ReplicaManager;
use crate::partition::{Partition, PartitionPass, ReplicaProblem};

/// A follower that lags for this long is logged, well before the default `replica.lag.time.max.ms` removes it from the
/// ISR.
const LAG_LOGGED: Duration = Duration::from_secs(4);

/// The minimum time between two passes over the partitions. Checks run every second, so at most every other one makes a
/// pass.
const PASS_INTERVAL_MIN: Duration = Duration::from_millis(1_500);

impl ReplicaManager {
    /// Starts the periodic health checks, which run until the returned value is dropped.
    pub fn watch_health(self: &Arc<Self>) -> LogWatch {
        let replicas = Arc::downgrade(self);
        let mut health = ReplicaHealth::default();
        self.world.watch(move || {
            if let Some(replicas) = replicas.upgrade() {
                health.check(&replicas);
            }
        })
    }
}

#[derive(Default)]
struct ReplicaHealth {
    next_pass: Instant,
    disks: BTreeMap<Uuid, DiskProgress>,
    lagging: BTreeSet<BrokerId>,
}

/// A summary of the partitions in which one follower lags.
struct FollowerLag<'a> {
    example: &'a Partition,
    partitions: usize,
    in_isr: usize,
}

impl ReplicaHealth {
    fn check(&mut self, replicas: &ReplicaManager) {
        replicas.dirs.dirs().for_each(|dir| self.check_disk(replicas, dir));
        let now = replicas.world.instant();
        if now >= self.next_pass {
            self.next_pass = now + replicas.partition_map.pass_interval().max(PASS_INTERVAL_MIN);
            self.check_partitions(replicas);
        }
    }

    fn check_disk(&mut self, replicas: &ReplicaManager, dir: &LogDir) {
        let path = dir.path.display();
        let progress = dir.progress();
        let earlier = self.disks.insert(dir.id, progress).unwrap_or_default();
        if progress.hangs_since(earlier) || dir.is_hung() {
            report_problem!(
                replicas.world,
                ERROR,
                ProblemKind::DiskStalled,
                ongoing = path,
                grace_ms = 3_000,
                [partitions = replicas.dirs.log_count(dir)],
                remedy = "check the device and its mount; stop this broker to move its partition leadership",
                "the log directory {path} is not responding: its partitions are stalled"
            );
        } else {
            replicas.world.problems.end(
                ProblemKind::DiskStalled,
                &path,
                format_args!("the log directory {path} is responding again"),
            );
        }
    }

    fn check_partitions(&mut self, replicas: &ReplicaManager) {
        let partition_map = &replicas.partition_map;
        let doubtful = partition_map
            .needing(PartitionPass::Health, |partition| partition.may_have_problems(&partition_map.image()));
        let image = partition_map.image();
        let now = replicas.world.instant();

        let mut lags = BTreeMap::new();
        let mut offline = None;
        let mut is_complete = true;
        for partition in &doubtful {
            is_complete &= partition.try_problems(now, LAG_LOGGED, |problem| match problem {
                ReplicaProblem::Offline { cause } => {
                    offline.get_or_insert_with(|| (0, partition, cause.to_owned())).0 += 1
                }
                // A broker that is down is logged by the controller instead.
                ReplicaProblem::LaggingFollower { follower, .. } if !image.is_active(follower) => {}
                ReplicaProblem::LaggingFollower { follower, is_in_isr } => {
                    let lag =
                        lags.entry(follower).or_insert(FollowerLag { example: partition, partitions: 0, in_isr: 0 });
                    lag.partitions += 1;
                    lag.in_isr += usize::from(is_in_isr);
                }
            });
        }

        match offline {
            Some((partitions, example, cause)) => {
                report_problem!(
                    replicas.world, ERROR, ProblemKind::ReplicaOffline, ongoing = "", grace_ms = 3_000,
                    [partitions, example = %example.name], because cause = cause,
                    remedy = "remove the cause; `odradek broker log-dirs` lists the directories",
                    "replicas on this broker are offline"
                )
            }
            None => {
                replicas.world.problems.end(ProblemKind::ReplicaOffline, "", "no replica on this broker is offline")
            }
        }
        self.log_lags(&lags, is_complete);
    }

    fn log_lags(&mut self, lags: &BTreeMap<BrokerId, FollowerLag<'_>>, is_complete: bool) {
        // Only lag within the ISR starts a warning. A new or restarted replica catches up outside the ISR, and delays
        // no writes.
        self.lagging.extend(lags.iter().filter(|(_, lag)| lag.in_isr > 0).map(|(follower, _)| *follower));
        self.lagging.retain(|follower| {
            let Some(FollowerLag { example, partitions, in_isr }) = lags.get(follower) else {
                if is_complete {
                    log::ended(
                        "follower.lagging",
                        follower,
                        format_args!("broker {follower} has caught up, or no longer follows this broker"),
                    );
                }
                return !is_complete;
            };
            tracing::warn!(
                event = "follower.lagging", ongoing = %follower, partitions, in_isr, example = %example.name,
                remedy = "read that broker's log, and check its disk and its network",
                "broker {follower} lags behind this leader: writes with acks=all wait while it is in the ISR"
            );
            true
        });
    }
}
