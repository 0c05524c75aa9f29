//! Handles logs that cannot be opened because the disk cannot read their last batches.
//!
//! Such a replica is reported as corrupt, and leaves the ISR like any other that cannot be opened. Once another broker
//! leads, the segment is salvaged: the log is truncated at the unreadable block, and fetches the rest from the leader.
//! The last complete replica is never salvaged automatically. It is retried until the disk works or an operator gives
//! the records up.

use std::ops::Range;

use odradek_broker_core::log_source::Suspicion;
use odradek_broker_core::repair::{RepairState, is_last_complete_replica};
use odradek_broker_storage::{LoadRequest, Log, LogError};
use odradek_common::{Offset, TopicIdPartition, Uuid};

use super::LogOpener;
use crate::logs::OpenError;
use crate::partition::Partition;

/// The opener's view of repair: it reports unreadable logs, and knows which of their records an operator has given up.
pub(crate) trait UnreadableLogs: Send + Sync {
    /// Reports a replica whose log cannot be opened because the disk cannot read a block among these offsets. The
    /// report is withdrawn once the log is open.
    fn report_unreadable_log(&self, id: TopicIdPartition, directory: Uuid, offsets: Range<Offset>, state: RepairState);

    fn is_loss_permitted(&self, id: TopicIdPartition, offsets: &Range<Offset>) -> bool;
}

impl LogOpener {
    /// Salvages and opens the log if `error` is an unreadable block, and either a leader has its records or an operator
    /// has given them up. Otherwise returns `error`.
    pub(super) fn open_salvaged(&self, partition: &Partition, error: OpenError) -> Result<Log, OpenError> {
        let Some((request, offsets)) = self.unreadable_log(partition, &error) else { return Err(error) };
        let id = partition.id;
        let has_source = self.partition_map.is_led_elsewhere(id)
            && !self.partition_map.is_relied_on(id, &self.partition_map.image());
        let state = match has_source {
            true => RepairState::Repairing,
            false if self.awaits_operator(partition, &error) => RepairState::AwaitsOperator,
            false => RepairState::AwaitsPeer,
        };
        self.repairs.report_unreadable_log(id, request.location.log_dir.id, offsets.clone(), state);

        // Even with an operator's permission, the controller must have been notified of the loss first.
        let is_given_up =
            self.repairs.is_loss_permitted(id, &offsets) && self.store.found.suspicion(id) == Some(Suspicion::Reported);
        if !has_source && !is_given_up {
            return Err(error);
        }

        let kept = request.salvage(offsets.start, !has_source, self.world.timestamp()).map_err(LogError::from)?;
        tracing::warn!(
            event = "log.damaged", partition = %partition.name, %error,
            "a segment is replaced by a copy without its unreadable blocks, and is kept as {}", kept.display()
        );
        if !has_source {
            // After a crash, recovery would take the gap for a torn write, and the ledger would get no entry.
            self.store.found.suspect(id, Suspicion::Short { high_watermark: offsets.end });
        }
        self.store.open(partition, None)
    }

    /// Returns true if `error` is an unreadable block in the last complete replica, and no operator has given its
    /// records up.
    pub(super) fn awaits_operator(&self, partition: &Partition, error: &OpenError) -> bool {
        let Some((_, offsets)) = self.unreadable_log(partition, error) else { return false };
        let image = self.partition_map.image();
        let registration = image.partition(partition.id.topic_id, partition.id.partition);
        let is_last = registration.is_some_and(|found| is_last_complete_replica(found, self.partition_map.local()));
        is_last && !self.repairs.is_loss_permitted(partition.id, &offsets)
    }

    /// If `error` is an unreadable segment, returns the affected log and the offsets from that segment to the last
    /// known end. Salvaging can lose those, and after a crash also later ones.
    fn unreadable_log(&self, partition: &Partition, error: &OpenError) -> Option<(LoadRequest, Range<Offset>)> {
        let OpenError::Log(LogError::Storage(error)) = error else { return None };
        let base = error.unreadable_segment()?;
        let request =
            self.store.found.closed(partition).into_iter().find(|it| it.location.log_dir.path == error.dir)?;
        let end = request.high_watermark.max(request.log_end).max(base.plus(1));
        Some((request, base..end))
    }
}
