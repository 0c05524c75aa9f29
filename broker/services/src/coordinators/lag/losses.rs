//! Acts on what `missed_records` finds in each lag round: reports records that were deleted before a group read them,
//! and stores which deletions were harmless.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::future::join_all;
use odradek_broker_core::group::{FirstDue, GroupRequest};
use odradek_broker_core::missed_records::{GroupLoss, MissedRound, REFUSED_READS_MAX};
use odradek_common::Offset;
use odradek_metadata::Image;
use odradek_metadata::losses::{Loss, LossCause};

use super::leaders::{EARLIEST, LaggingPartition, UnreadQuery};
use super::{LagWatch, TIMEOUT};

impl LagWatch {
    /// Passes to `round` all refused fetches that it needs. A leader returns one for each query, so the query is
    /// repeated from the next offset until none is left.
    pub(super) async fn ask_for_refusals(&self, image: &Image, round: &mut MissedRound<Arc<str>>) {
        let mut wanted = Vec::from_iter(round.refusal_queries());
        for _ in 0..REFUSED_READS_MAX {
            let queries = wanted.drain(..).filter_map(|(id, offset)| {
                let topic = image.topic(id.topic_id)?.name.clone();
                let at = LaggingPartition { topic, index: id.partition.0, id };
                Some((id, at, UnreadQuery { offset, delayed_group: None }))
            });
            let queries = Vec::from_iter(queries);
            if queries.is_empty() {
                return;
            }
            for (id, offset) in self.leaders(image).ask_each(EARLIEST, queries).await {
                if offset >= 0 {
                    round.record_refusal(id, offset);
                    wanted.push((id, offset.saturating_add(1)));
                }
            }
        }
    }

    /// Reports records that were deleted before a group read them to the data loss ledger. Returns the number of lost
    /// offsets per group, excluding losses that an operator has acknowledged.
    pub(super) fn report_losses(&self, image: &Image, losses: Vec<GroupLoss<Arc<str>>>) -> BTreeMap<Arc<str>, i64> {
        let mut lost = BTreeMap::<_, i64>::new();
        let mut counted_to = BTreeMap::new();
        for ((group, partition), offsets) in losses {
            let is_acknowledged = image.losses().of_partition(partition).any(|known| {
                known.is_acknowledged && known.is_unread_by(&group) && known.from == Some(Offset(offsets.start))
            });
            // The same loss may be found in two ways in one round, so overlapping offsets are counted once.
            let from = counted_to.insert((group.clone(), partition), offsets.end).unwrap_or(0).max(offsets.start);
            if !is_acknowledged {
                *lost.entry(group.clone()).or_default() += (offsets.end - from).max(0);
            }
            let loss = Loss::of_range(LossCause::Unread, partition, Offset(offsets.start)..Offset(offsets.end));
            self.replicas.report_loss(Loss { reader: group.to_string(), ..loss });
        }
        lost
    }

    /// Stores `first_due` offsets at the group coordinator. A failed write is repeated in the next round.
    pub(super) async fn store_first_due(&self, advanced: Vec<FirstDue>) {
        let writes = advanced.into_iter().map(|due| {
            let group = due.of.group.clone();
            self.groups.request(&group, GroupRequest::NoteFirstDue(due)).wait()
        });
        let writes = Vec::from_iter(writes);
        if !writes.is_empty() {
            let _ = self.world.timeout(TIMEOUT, join_all(writes)).await;
        }
    }
}
