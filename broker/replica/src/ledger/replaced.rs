//! The two ends of copying a log again: the replica leaves the ISR before, and the old log is erased afterwards, unless the ledger
//! counts some of its records as lost.

use std::sync::Arc;

use odradek_broker_core::log_fate::{self, LogReach};
use odradek_broker_storage::StrayLog;
use odradek_common::TopicIdPartition;
use odradek_node::world::DiskWork;

use super::{LedgerReporter, REPORTED_AT_ONCE, absolute};
use crate::controller::LogReport;

impl LedgerReporter {
    /// Reports the followers that must not be elected any more. Their fetchers ask again until the metadata shows the effect.
    pub(super) async fn report_short(&self) {
        let image = self.registry.image();
        let local = self.registry.local();
        let reports = Vec::from_iter(self.registry.losses.take_short().into_iter().filter_map(|(id, epoch)| {
            let found = image.partition(id.topic_id, id.partition)?;
            let is_wanted = found.leader_epoch == epoch && (found.isr.contains(&local) || found.elr.contains(&local));
            let (last_epoch, log_end) = self.registry.get(id)?.reach()?;
            is_wanted.then_some(LogReport { partition: id, has_lost: true, last_epoch, log_end })
        }));
        for some in reports.chunks(REPORTED_AT_ONCE) {
            if let Err(error) = self.controller.report_logs(some.to_vec()).await {
                return tracing::warn!(
                    event = "replica.report_failed", recurring = "short", %error,
                    "replicas that have to leave the ISR were not reported; trying again"
                );
            }
        }
    }

    /// Erases the replaced logs that nobody needs. Returns whether there were any replaced logs.
    pub(super) fn erase_replaced(self: &Arc<Self>) -> bool {
        let mut strays = self.dirs.strays();
        strays.retain(|stray| stray.replaced.is_some());
        let has_any = !strays.is_empty();
        for stray in strays {
            if self.is_erasable(&stray) && self.dirs.claim_stray(&stray) {
                let own = self.clone();
                let lane = DiskWork::Upkeep.on(stray.place.dir.id);
                self.world.disk.execute(lane, Box::new(move || own.erase(&stray)));
            }
        }
        has_any
    }

    fn is_erasable(&self, stray: &StrayLog) -> bool {
        let Some(facts) = stray.replaced else { return false };
        let id = TopicIdPartition { topic_id: facts.topic_id, partition: stray.place.id.partition };
        let reach = LogReach { last_epoch: facts.last_epoch, high_watermark: facts.high_watermark, end: facts.end };
        // It may have what a marked replica lacks.
        let partition = self.registry.get(id).filter(|partition| !partition.is_marked());
        let in_sync_to = partition.and_then(|partition| partition.in_sync_to(self.registry.local()));
        log_fate::erases_replaced(id, reach, in_sync_to, &self.registry.image())
    }

    /// A failure takes the directory offline, and is logged there.
    fn erase(&self, stray: &StrayLog) {
        if self.is_erasable(stray) && self.dirs.remove_stray(&stray.place).is_ok() {
            tracing::info!(
                event = "log.deleted",
                path = absolute(&stray.place.path),
                bytes = stray.bytes,
                "a log that a new copy has replaced is removed"
            );
        }
        self.dirs.release_stray(&stray.place);
    }
}
