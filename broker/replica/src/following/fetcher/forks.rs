//! Compares batch headers of a follower's log with its leader's, in the cases where leader epochs cannot reveal a
//! divergence. The follower does not fetch in the meantime, so it cannot join the ISR.
//!
//! - Two histories of the metadata may have given the same leader epoch to two leaders. Their logs then agree in epochs
//!   and offsets, but differ in records. So the last batch is compared if it predates a recovery of the controller
//!   quorum.
//! - The leader of a compacted log may no longer know where an epoch began. So the last batch is also compared if the
//!   follower's log ends below the leader's compaction horizon.
//! - A follower whose first segment files are missing checks whether the leader has their records.

use std::sync::Arc;

use odradek_broker_core::reconcile::TruncationCause;
use odradek_common::{ErrorCode, Offset};
use odradek_node::world::DiskWork;
use odradek_records::BatchHeader;

use super::requests::{LeaderHeaders, PollError, headers_at};
use super::task::{FetcherTask, log_refusal};
use crate::following::followed::FetchTarget;
use crate::partition::{FetchPosition, Partition, Truncation};

/// The most partitions that one request compares. The fetcher's other partitions wait for that request.
pub(super) const COMPARED_PARTITIONS_MAX: usize = 64;

impl FetcherTask {
    /// Compares the logs of these partitions with the leader's, and truncates those that diverge. Those that agree may
    /// then fetch, and those whose lookup failed are paused.
    pub(super) async fn check_divergence(&mut self, asked: &[(Arc<Partition>, FetchTarget)]) -> Result<(), PollError> {
        let last = self.fetch_leader_headers(asked, |position| position.log_end.plus(-1)).await?;
        let lacking = Vec::from_iter(asked.iter().filter(|(_, target)| target.position.lacks_start).cloned());
        let first = self.fetch_leader_headers(&lacking, |position| position.log_start).await?;

        let mut truncations = Vec::new();
        for (partition, target) in asked {
            let first = if target.position.lacks_start { first.get(&partition.name).copied() } else { Some(Ok(None)) };
            let (Some(Ok(last)), Some(Ok(first))) = (last.get(&partition.name).copied(), first) else {
                self.pause_partition(partition.id, target.following);
                continue;
            };

            let of_last = self.last_batch_evidence(partition, *target, last).await;
            let of_first = first.map(|header| TruncationCause::FirstBatch(header.base_offset));
            let image = self.context.partition_map.image();
            let is_needed = |reason: &TruncationCause| partition.needs_truncation(target.following, *reason, &image);
            match of_last.into_iter().chain(of_first).find(is_needed) {
                Some(reason) => {
                    truncations.push((
                        partition.clone(),
                        target.following,
                        Truncation::after(target.fetched_from(), reason),
                    ));
                }
                None => self.fetcher.followed.lock().on_checked(partition.id, *target),
            }
        }

        self.apply_truncations(truncations).await;
        Ok(())
    }

    async fn fetch_leader_headers(
        &mut self,
        asked: &[(Arc<Partition>, FetchTarget)],
        offset: fn(FetchPosition) -> Offset,
    ) -> Result<LeaderHeaders, PollError> {
        if asked.is_empty() {
            return Ok(LeaderHeaders::new());
        }
        self.connect_to_leader(None).await?;
        let connection = self.connection.as_mut().expect("the fetcher has connected");
        let answers = headers_at(&self.context, connection, asked, offset).await.inspect_err(|_| {
            asked.iter().for_each(|(partition, target)| self.pause_partition(partition.id, target.following));
        })?;
        if answers.values().any(|answer| matches!(answer, Err(ErrorCode::ClusterAuthorizationFailed))) {
            log_refusal(self.fetcher.id.leader, ErrorCode::ClusterAuthorizationFailed);
        }
        Ok(answers)
    }

    /// Pairs the follower's last batch with the leader's batch at that offset, for the partition to compare. Returns
    /// `None` if either is missing or damaged, which proves no divergence.
    async fn last_batch_evidence(
        &self,
        partition: &Arc<Partition>,
        target: FetchTarget,
        of_leader: Option<BatchHeader>,
    ) -> Option<TruncationCause> {
        let of_leader = of_leader?;
        let last = target.position.log_end.plus(-1);
        let read = partition.clone();
        let own = self
            .context
            .world
            .spawn_blocking_on(partition.lane(DiskWork::Request), move || read.verified_header_at(last));
        let own = BatchHeader::parse(&own.await?).ok()?;
        let is_below_compaction_horizon = self.fetcher.followed.lock().is_below_compaction_horizon(partition.id);
        Some(TruncationCause::LastBatch {
            own,
            of_leader,
            leader_epoch: target.following.epoch,
            is_below_compaction_horizon,
        })
    }
}
