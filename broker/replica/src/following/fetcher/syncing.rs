//! Flushes the logs of durable topics between two fetches, because the next fetch offset acknowledges their records.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::oneshot::error::TryRecvError;

use super::task::FetcherTask;
use super::{Fetcher, Fetchers};
use crate::partition::{Following, Partition};

/// How long a fetcher waits for flushes. It then continues without the partitions that are not ready, so that a hung
/// disk or a long fsync does not stop the replication of other logs.
const SYNC_TIMEOUT: Duration = Duration::from_millis(100);

impl FetcherTask {
    /// Flushes the logs of these partitions, and then lets them fetch again.
    pub(super) async fn sync(&mut self, syncing: Vec<(Arc<Partition>, Following)>) {
        let world = &self.context.world;
        let mut flushes = Vec::from_iter(syncing.iter().map(|(partition, _)| self.context.flusher.flush(partition)));
        // The last flush of a round is completed last, so waiting in reverse order takes one wake-up.
        let all = async {
            for flush in flushes.iter_mut().rev() {
                let _ = flush.await;
            }
        };
        let _ = self.sync_timer.timeout(world, world.instant(), SYNC_TIMEOUT, all).await;

        for ((partition, following), mut flush) in syncing.into_iter().zip(flushes) {
            if flush.try_recv() != Err(TryRecvError::Empty) {
                continue_after_sync(&self.fetchers, &self.fetcher, &partition, following);
                continue;
            }
            self.fetcher.followed.lock().sync_aside(partition.id, following);
            let fetchers = Arc::downgrade(&self.fetchers);
            let fetcher = self.fetcher.clone();
            world.spawn("follower's slow flush", async move {
                let _ = flush.await;
                if let Some(fetchers) = fetchers.upgrade() {
                    continue_after_sync(&fetchers, &fetcher, &partition, following);
                    fetcher.changed.notify_one();
                }
            });
        }
    }
}

fn continue_after_sync(fetchers: &Arc<Fetchers>, fetcher: &Fetcher, partition: &Arc<Partition>, following: Following) {
    let pause = || fetcher.followed.lock().pause(partition.id, following, fetchers.context.world.instant());
    match partition.following() {
        Some((now, position)) if now == following => {
            let may_fetch = fetcher.followed.lock().on_synced(partition.id, following, position);
            if !may_fetch {
                // The flush was abandoned, or has failed because the disk is full.
                pause();
                fetchers.context.directories.leave_isr_without_room(partition);
            }
        }
        // The replica has a new role or leader epoch, is being truncated, or is offline. That change calls
        // `update_assignment` too, but possibly later.
        _ => {
            pause();
            fetchers.update_assignment(partition);
        }
    }
}
