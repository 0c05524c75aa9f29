//! Extra fetchers, by which one leader's partitions use more cores than `num.replica.fetchers` gives them.
//!
//! A busy fetcher hands half of its load to an extra one, until the leader has a fetcher for each core. An extra fetcher
//! returns its partitions to their regular fetchers when it is calm, or fails. So a quiet broker has no extra connection. The
//! core decides ([`FetcherLoad`](odradek_broker_core::fetcher_load::FetcherLoad)).
//!
//! **Invariant:** a fetcher gives partitions away only from its own task, between two fetches. No response for them is under way.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use odradek_broker_core::fetcher_load::LoadDecision;
use odradek_common::TopicIdPartition;
use odradek_common::time::Instant;

use super::requests::PollError;
use super::task::FetcherTask;
use super::{Fetcher, FetcherId, Fetchers};

/// The pause of splits after an extra fetcher has failed. Its leader may accept no more connections.
const SPLIT_PAUSE: Duration = Duration::from_secs(30);

impl FetcherTask {
    /// Splits or ends this fetcher if its load calls for it.
    pub(super) fn balance(&mut self, now: Instant) {
        match self.load.decide(now) {
            // A source may limit its connections.
            LoadDecision::Split(_) if self.fetcher.source.is_some() => {}
            LoadDecision::Split(partitions) => self.fetchers.split(self.fetcher.id, &partitions, now),
            LoadDecision::Calm if self.fetcher.id.is_extra => self.fetchers.dissolve(&self.fetcher),
            LoadDecision::Calm | LoadDecision::Keep => {}
        }
    }

    /// Ends an extra fetcher that has failed. The regular fetchers retry, and report a leader that is lost.
    pub(super) fn give_up(&mut self, error: &PollError) {
        let leader = self.fetcher.id.leader;
        tracing::debug!(%leader, %error, "an extra fetcher has failed, and returns its partitions");
        self.disconnect();
        self.fetchers.map.lock().splits_paused.insert(leader, self.context.world.instant() + SPLIT_PAUSE);
        self.fetchers.dissolve(&self.fetcher);
    }
}

impl Fetchers {
    /// Moves partitions to an extra fetcher without any, if the cores allow one more.
    fn split(self: &Arc<Self>, from: FetcherId, partitions: &[TopicIdPartition], now: Instant) {
        let mut map = self.map.lock();
        if map.splits_paused.get(&from.leader).is_some_and(|until| now < *until) {
            return;
        }
        let indexes = self.count.load(Ordering::Relaxed)..self.cores;
        let mut extras = indexes.map(|index| FetcherId { index, is_extra: true, ..from });
        let is_free = |id: &FetcherId| map.fetchers.get(id).is_none_or(|extra| extra.followed.lock().is_empty());
        let Some(to) = extras.find(is_free) else { return };
        tracing::debug!(leader = %from.leader, from = from.index, to = to.index, "a busy fetcher splits");
        for id in partitions {
            if map.assigned.get(id) == Some(&from)
                && let Some(partition) = self.context.registry.get(*id)
            {
                self.assign(&mut map, &partition, Some(to));
            }
        }
    }

    /// Returns all partitions of an extra fetcher to the regular ones.
    fn dissolve(self: &Arc<Self>, extra: &Fetcher) {
        let mut map = self.map.lock();
        let partitions = extra.followed.lock().partitions();
        for partition in partitions {
            self.assign(&mut map, &partition, None);
        }
    }

    /// The number of fetchers that have partitions.
    #[cfg(test)]
    pub fn active_count(&self) -> usize {
        self.map.lock().fetchers.values().filter(|fetcher| !fetcher.followed.lock().is_empty()).count()
    }
}
