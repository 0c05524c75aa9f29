//! Passes a DeleteRecords on to a leader that has missed it.
//!
//! ```text
//! offset            0 ......... 105 ......... 200
//! former leader                 |------------|      has applied the request, and was replaced at once
//! present leader    |------------------------|      had not fetched the new start yet
//! ```
//!
//! Followers adopt only a later start of their leader, so the replicas would differ for good, and the records would vanish at the next
//! election. The leader cannot simply adopt a follower's start, because that also moves by the follower's own retention and clock.

use odradek_common::{ErrorCode, Offset};
use odradek_wire::fetch_response::PartitionData;

use super::requests::pass_on_deletion;
use super::task::FetcherTask;
use crate::partition::Partition;
use crate::registry::AppliedDeletion;

impl FetcherTask {
    /// The deletion that this broker has applied as the leader, if the present leader still has its records and can delete them.
    pub(super) fn missed_deletion(&self, partition: &Partition, leader: &PartitionData) -> Option<AppliedDeletion> {
        let deletion = *self.context.registry.applied_deletions.lock().get(&partition.id)?;
        let deletable = Offset(leader.log_start_offset).plus(1)..=Offset(leader.high_watermark);
        // The deletion of tiered records takes effect on all replicas or on none, because it is committed to the metadata.
        let is_missed = deletable.contains(&deletion.offset) && partition.describe()?.log_start >= deletion.offset;
        is_missed.then_some(deletion)
    }

    /// After a failure that may pass, the next fetch response with this partition causes another attempt.
    pub(super) async fn pass_on(&mut self, partition: &Partition, deletion: AppliedDeletion) {
        let Some(connection) = &mut self.connection else { return };
        match pass_on_deletion(&self.context, connection, partition, deletion).await {
            Ok(ErrorCode::NotLeaderOrFollower) => {}
            Ok(_) => {
                let mut applied = self.context.registry.applied_deletions.lock();
                if applied.get(&partition.id) == Some(&deletion) {
                    applied.remove(&partition.id);
                }
            }
            Err(error) => self.on_lookup_failed(partition, &error),
        }
    }
}
