//! Compares a follower's last batch with its leader's, if that batch is from before a recovery of the quorum.
//!
//! Two histories of the metadata may have given one leader epoch to two leaders. Their logs then agree in epochs and offsets, and
//! differ in records. The follower cuts such an epoch off, and compares again. It does not fetch meanwhile, so it cannot join the ISR.

use std::sync::Arc;

use odradek_broker_core::reconcile::CutReason;
use odradek_common::ErrorCode;
use odradek_node::world::DiskWork;
use odradek_records::BatchHeader;

use super::requests::{PollError, connect, last_headers};
use super::task::{FetcherTask, log_refusal};
use crate::following::followed::FetchTarget;
use crate::partition::{Cut, Partition};

/// The other partitions of the fetcher wait for one request of this size.
pub(super) const COMPARED_PARTITIONS_MAX: usize = 64;

impl FetcherTask {
    pub(super) async fn find_forks(&mut self, asked: &[(Arc<Partition>, FetchTarget)]) -> Result<(), PollError> {
        let connection = match &mut self.connection {
            Some(connection) => connection,
            none => none.insert(connect(&self.fetcher.id, &self.context).await?),
        };
        let answers = last_headers(&self.context, connection, asked).await.inspect_err(|_| {
            asked.iter().for_each(|(partition, target)| self.pause_partition(partition.id, target.following));
        })?;
        if answers.values().any(|answer| matches!(answer, Err(ErrorCode::ClusterAuthorizationFailed))) {
            log_refusal(self.fetcher.id.leader, ErrorCode::ClusterAuthorizationFailed);
        }
        let mut cuts = Vec::new();
        for (partition, target) in asked {
            let Some(Ok(of_leader)) = answers.get(&partition.name) else {
                self.pause_partition(partition.id, target.following);
                continue;
            };
            match self.cut_of_fork(partition, *target, *of_leader).await {
                Some(cut) => cuts.push((partition.clone(), target.following, cut)),
                None => self.fetcher.followed.lock().on_checked(partition.id, *target),
            }
        }
        self.apply_cuts(cuts).await;
        Ok(())
    }

    /// A batch that is missing or damaged on one side proves nothing.
    async fn cut_of_fork(
        &self,
        partition: &Arc<Partition>,
        target: FetchTarget,
        of_leader: Option<BatchHeader>,
    ) -> Option<Cut> {
        let of_leader = of_leader?;
        let last = target.position.log_end.plus(-1);
        let read = partition.clone();
        let own = self.context.world.on_lane(partition.lane(DiskWork::Request), move || read.verified_header_at(last));
        let own = BatchHeader::parse(&own.await?).ok()?;
        let reason = CutReason::LastBatch { own, of_leader };
        let is_needed = partition.needs_cut(target.following, reason, &self.context.registry.image());
        is_needed.then(|| Cut::after(target.fetched_from(), reason))
    }
}
