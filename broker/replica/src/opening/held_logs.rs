//! Partitions that cannot serve now, by the change that they wait for.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use odradek_common::{LeaderEpoch, Offset, TopicIdPartition};
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::controller::LogReport;
use crate::partition::Partition;

/// Logs in one report: a decision of the controller stays small.
pub const REPORTS_MAX: usize = 2_000;

/// A partition whose log lacks records, with its report.
pub type LostLog = (Arc<Partition>, LogReport);

/// Bounded by the number of replicas.
#[derive(Default)]
pub struct HeldLogs {
    /// There was no room for them.
    for_room: Mutex<Vec<Arc<Partition>>>,
    /// The controller is to know of the loss first.
    lost: Mutex<BTreeMap<TopicIdPartition, LostLog>>,
    /// In a directory that `log.dirs` lacks: another leader makes them replaceable.
    omitted: Mutex<Vec<Arc<Partition>>>,
    /// The controller is to know how far each of their logs reaches, for its election.
    leaderless: Mutex<BTreeSet<TopicIdPartition>>,
    has_news: Notify,
}

impl HeldLogs {
    pub fn hold_for_room(&self, partition: &Arc<Partition>) {
        self.for_room.lock().push(partition.clone());
    }

    pub fn take_for_room(&self) -> Vec<Arc<Partition>> {
        std::mem::take(&mut *self.for_room.lock())
    }

    pub fn hold_omitted(&self, partition: &Arc<Partition>) {
        self.omitted.lock().push(partition.clone());
    }

    pub fn take_omitted(&self, is_replaceable: impl Fn(&Partition) -> bool) -> Vec<Arc<Partition>> {
        self.omitted.lock().extract_if(.., |held| is_replaceable(held)).collect()
    }

    /// Holds a log whose loss is to be reported: its last leader epoch and its end, as far as they are known.
    pub fn hold_lost(&self, partition: &Arc<Partition>, last_epoch: LeaderEpoch, log_end: Offset) {
        let report = LogReport { partition: partition.id, has_lost: true, last_epoch, log_end };
        self.lost.lock().insert(partition.id, (partition.clone(), report));
        self.has_news.notify_one();
    }

    /// Takes the next reports, at most [`REPORTS_MAX`].
    pub fn take_lost(&self) -> Vec<LostLog> {
        let mut lost = self.lost.lock();
        std::iter::from_fn(|| lost.pop_first()).map(|(_, held)| held).take(REPORTS_MAX).collect()
    }

    /// Keeps reports that were not sent. A newer one of the same log stays.
    pub fn put_back_lost(&self, logs: Vec<LostLog>) {
        let mut lost = self.lost.lock();
        for held in logs {
            lost.entry(held.0.id).or_insert(held);
        }
    }

    pub fn set_leaderless(&self, id: TopicIdPartition, is_leaderless: bool) {
        let mut leaderless = self.leaderless.lock();
        if is_leaderless {
            leaderless.insert(id)
        } else {
            leaderless.remove(&id)
        };
    }

    pub fn leaderless(&self) -> Vec<TopicIdPartition> {
        self.leaderless.lock().iter().copied().collect()
    }

    /// The metadata has changed, or a log is open: an election may wait only for the next report.
    pub fn on_change(&self) {
        if !self.leaderless.lock().is_empty() {
            self.has_news.notify_one();
        }
    }

    /// Waits for the next lost log or change.
    pub async fn news(&self) {
        self.has_news.notified().await;
    }
}
