//! The replicas of tiered partitions that may have to start at the end of their head. Tiered storage takes them from here.

use std::collections::BTreeMap;

use odradek_common::TopicIdPartition;
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::partition::RefusedFetch;

/// Each partition is listed once, with the fetch that its leader has refused, if there is one.
#[derive(Debug, Default)]
pub struct RestartRequests {
    waiting: Mutex<BTreeMap<TopicIdPartition, Option<RefusedFetch>>>,
    notify: Notify,
}

impl RestartRequests {
    pub fn push(&self, partition: TopicIdPartition, refused: Option<RefusedFetch>) {
        let mut waiting = self.waiting.lock();
        let known = waiting.entry(partition).or_default();
        *known = refused.or(known.take());
        self.notify.notify_one();
    }

    pub fn take(&self) -> Option<(TopicIdPartition, Option<RefusedFetch>)> {
        self.waiting.lock().pop_first()
    }

    /// Waits for the next request.
    pub async fn filled(&self) {
        self.notify.notified().await;
    }
}
