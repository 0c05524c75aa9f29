//! The end of a partition's log and its metadata's epoch, for reports of lost records (`losses`).

use super::*;

impl Partition {
    /// The leader epoch of the last record, and the log's end. `None`: the log is not open, or is being cut.
    pub fn reach(&self) -> Option<(LeaderEpoch, Offset)> {
        let inner = self.inner.lock();
        inner.log.as_ref().filter(|_| !inner.is_being_cut()).map(reach)
    }

    pub fn registered_epoch(&self) -> PartitionEpoch {
        self.inner.lock().registration.partition_epoch
    }
}

/// The leader epoch of the last record, and the log's end.
pub(crate) fn reach(log: &Log) -> (LeaderEpoch, Offset) {
    let FetchPosition { last_epoch, log_end, .. } = position(log, false);
    (last_epoch, log_end)
}
