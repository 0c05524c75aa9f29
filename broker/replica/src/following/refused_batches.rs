//! The batches that fetchers have refused, until their leaders are told where to look for damage.

use std::collections::BTreeMap;

use odradek_common::{Offset, TopicIdPartition};
use parking_lot::Mutex;
use tokio::sync::Notify;

/// Bounded by the number of partitions.
#[derive(Debug, Default)]
pub struct RefusedBatches {
    waiting: Mutex<BTreeMap<TopicIdPartition, Offset>>,
    notify: Notify,
}

impl RefusedBatches {
    /// The response to a fetch from `offset` was not valid.
    pub fn push(&self, partition: TopicIdPartition, offset: Offset) {
        self.waiting.lock().insert(partition, offset);
        self.notify.notify_one();
    }

    /// Waits for some, and takes them all.
    pub async fn next(&self) -> BTreeMap<TopicIdPartition, Offset> {
        self.notify.notified().await;
        std::mem::take(&mut self.waiting.lock())
    }
}
