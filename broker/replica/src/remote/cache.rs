//! A size-limited cache of downloads from the object store, shared by all readers.
//!
//! A download runs on the task of [`Downloads`], so it outlives the fetch that started it. Objects are immutable, so
//! entries never become stale. A failure is cached briefly, so that waiting readers do not flood a struggling store.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use odradek_common::bulk;
use odradek_common::time::Instant;
use odradek_node::World;
use odradek_node::world::{BoxFuture, DiskWork};
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};

use super::RemoteError;
use super::bucket::report;

/// How long a cached failure is returned before the download is tried again.
const FAILURE_KEPT: Duration = Duration::from_millis(500);

/// Drives the downloads of all caches on one task.
#[derive(Default)]
pub(super) struct Downloads {
    begun: Mutex<Vec<BoxFuture<()>>>,
    notify: Notify,
}

impl Downloads {
    /// Drives the downloads until the broker shuts down. Dropping the future cancels all of them.
    pub async fn run(&self) {
        let mut running = FuturesUnordered::new();
        loop {
            running.extend(std::mem::take(&mut *self.begun.lock()));
            tokio::select! {
                biased;
                () = self.notify.notified() => {}
                Some(()) = running.next() => {}
            }
        }
    }
}

type LoadResult<V> = Result<Arc<V>, RemoteError>;

/// A handle to the result of one download, which may still be in progress.
pub(super) struct Loading<V>(watch::Receiver<Option<LoadResult<V>>>);

impl<V> Loading<V> {
    /// Waits for the download's result, and returns at once if it has already finished.
    pub async fn wait(mut self) -> LoadResult<V> {
        loop {
            if let Some(result) = self.0.borrow_and_update().clone() {
                return result;
            }
            self.0.changed().await.map_err(|_| RemoteError::Superseded)?;
        }
    }
}

struct CacheEntry<V> {
    result: watch::Receiver<Option<LoadResult<V>>>,
    bytes: u64,
    /// When the entry was last used or its download ended. Requests for a failed entry do not update it.
    used_at: Instant,
    /// True if the entry was prefetched, and no reader has requested it yet.
    is_prefetch: bool,
    was_prefetched: bool,
}

impl<V> CacheEntry<V> {
    fn is_loading(&self) -> bool {
        self.result.borrow().is_none()
    }

    fn has_failed(&self) -> bool {
        matches!(*self.result.borrow(), Some(Err(_)))
    }
}

/// Drops evicted entries on a background thread, because closing a chunk's file frees its pages and disk blocks, which
/// can be slow.
struct EvictedEntries<'a, V: Send + Sync + 'static> {
    world: &'a World,
    entries: Vec<CacheEntry<V>>,
}

impl<V: Send + Sync + 'static> Drop for EvictedEntries<'_, V> {
    fn drop(&mut self) {
        if !self.entries.is_empty() {
            let entries = std::mem::take(&mut self.entries);
            let close = move || {
                for entry in entries {
                    drop(entry);
                    bulk::give_way();
                }
            };
            // Do not use the `Removal` lane, where the files would stay open behind a long deletion.
            self.world.disk.execute(DiskWork::Backlog.into(), Box::new(close));
        }
    }
}

struct CacheState<K, V> {
    entries: BTreeMap<K, CacheEntry<V>>,
    /// Invariant: `bytes` is the total size of `entries`, `loading` the number still downloading, and
    /// `prefetched_bytes` the size of the unrequested prefetches.
    bytes: u64,
    loading: usize,
    prefetched_bytes: u64,
}

/// A cache's limits. They are passed with each request, because the configs may change.
#[derive(Clone, Copy, Debug)]
pub(super) struct CacheLimits {
    pub bytes: u64,
    pub entries: usize,
    /// The most concurrent downloads. Prefetches may use only half of them, which leaves the rest for waiting readers.
    pub downloads: usize,
}

/// A request for one value from a cache.
#[derive(Clone, Copy, Debug)]
pub(super) struct CacheRequest<K> {
    pub key: K,
    /// The size of the value, or an estimate.
    pub bytes: u64,
    /// True for a prefetch, which no reader is waiting for yet.
    pub is_ahead: bool,
    pub limits: CacheLimits,
}

pub(super) struct DownloadCache<K, V> {
    world: World,
    state: Mutex<CacheState<K, V>>,
    /// Notified when a download finishes, which makes room for another.
    ended: Notify,
}

impl<K: Copy + Ord + Send + 'static, V: Send + Sync + 'static> DownloadCache<K, V> {
    pub fn new(world: World) -> Arc<Self> {
        let state = CacheState { entries: BTreeMap::new(), bytes: 0, loading: 0, prefetched_bytes: 0 };
        Arc::new(Self { world, state: Mutex::new(state), ended: Notify::new() })
    }

    /// Returns the value, and downloads it first unless it is cached or already being downloaded.
    pub async fn get<F>(
        self: &Arc<Self>,
        wanted: CacheRequest<K>,
        downloads: &Downloads,
        load: impl Fn() -> F,
    ) -> LoadResult<V>
    where
        F: Future<Output = Result<V, RemoteError>> + Send + 'static,
    {
        loop {
            let ended = self.ended.notified();
            match self.begin(wanted, downloads, &load) {
                Some(loading) => return loading.wait().await,
                None => ended.await,
            }
        }
    }

    /// Returns the existing download, or starts one. Returns `None` if the limits do not allow a new one now.
    pub fn begin<F>(
        self: &Arc<Self>,
        wanted: CacheRequest<K>,
        downloads: &Downloads,
        load: impl FnOnce() -> F,
    ) -> Option<Loading<V>>
    where
        F: Future<Output = Result<V, RemoteError>> + Send + 'static,
    {
        let CacheRequest { key, bytes, is_ahead, limits } = wanted;
        let now = self.world.instant();
        // Declared before the lock guard, so that evicted entries are dropped after the lock is released.
        let mut evicted = EvictedEntries { world: &self.world, entries: Vec::new() };
        let mut guard = self.state.lock();
        let state = &mut *guard;

        // Reuse an existing entry, unless it is a failure that is due for a retry.
        if let Some(entry) = state.entries.get_mut(&key) {
            let has_failed = entry.has_failed();
            if !has_failed || now < entry.used_at + FAILURE_KEPT {
                if !has_failed {
                    entry.used_at = now;
                }
                if !is_ahead && std::mem::take(&mut entry.is_prefetch) {
                    state.prefetched_bytes -= entry.bytes;
                }
                return Some(Loading(entry.result.clone()));
            }
            evicted.entries.extend(state.remove(key));
        }

        // Make room.
        let is_crowded = state.loading >= limits.downloads / 2 || state.prefetched_bytes + bytes > limits.bytes / 2;
        if state.loading >= limits.downloads || (is_ahead && is_crowded) {
            return None;
        }
        while state.bytes + bytes > limits.bytes || state.entries.len() >= limits.entries {
            // Evict the least recently used entry. Prefetched ones go last, because they are about to be read.
            let loaded = state.entries.iter().filter(|(_, entry)| !entry.is_loading());
            match loaded.min_by_key(|(_, entry)| (entry.is_prefetch, entry.used_at)).map(|(key, _)| *key) {
                Some(oldest) => evicted.entries.extend(state.remove(oldest)),
                // A value that is larger than the whole cache is admitted when nothing else is in it.
                None if state.loading == 0 => break,
                None => return None,
            }
        }

        // Start the download.
        let (sender, result) = watch::channel(None);
        let entry =
            CacheEntry { result: result.clone(), bytes, used_at: now, is_prefetch: is_ahead, was_prefetched: is_ahead };
        state.entries.insert(key, entry);
        state.bytes += bytes;
        state.loading += 1;
        state.prefetched_bytes += if is_ahead { bytes } else { 0 };
        drop(guard);

        let own = self.clone();
        let loading = load();
        downloads.begun.lock().push(Box::pin(async move {
            let loaded = loading.await.inspect_err(|error| report(&own.world, error)).map(Arc::new);
            own.on_ended(key);
            sender.send_replace(Some(loaded));
            own.ended.notify_waiters();
        }));
        downloads.notify.notify_one();
        Some(Loading(result))
    }

    fn on_ended(&self, key: K) {
        let mut state = self.state.lock();
        state.loading -= 1;
        if let Some(entry) = state.entries.get_mut(&key) {
            entry.used_at = self.world.instant();
        }
    }

    /// Returns true if the value was prefetched before a reader requested it.
    pub fn was_prefetched(&self, key: K) -> bool {
        self.state.lock().entries.get(&key).is_some_and(|entry| entry.was_prefetched)
    }

    /// Removes one value, unless it is being downloaded. A reader that holds it can finish.
    pub fn evict(&self, key: K) {
        let entry = {
            let mut state = self.state.lock();
            let is_loaded = state.entries.get(&key).is_some_and(|entry| !entry.is_loading());
            if is_loaded { state.remove(key) } else { None }
        };
        drop(EvictedEntries { world: &self.world, entries: Vec::from_iter(entry) });
    }

    /// Evicts the values that have not been used for `idle`. A reader that still holds one can finish.
    pub fn evict_idle(&self, idle: Duration) {
        let now = self.world.instant();
        let entries: Vec<_> = {
            let mut state = self.state.lock();
            let is_idle = |entry: &CacheEntry<V>| !entry.is_loading() && now >= entry.used_at + idle;
            let keys: Vec<K> = state.entries.iter().filter(|(_, entry)| is_idle(entry)).map(|(key, _)| *key).collect();
            keys.into_iter().filter_map(|key| state.remove(key)).collect()
        };
        drop(EvictedEntries { world: &self.world, entries });
    }
}

impl<K: Ord, V> CacheState<K, V> {
    fn remove(&mut self, key: K) -> Option<CacheEntry<V>> {
        let entry = self.entries.remove(&key)?;
        self.bytes -= entry.bytes;
        self.prefetched_bytes -= if entry.is_prefetch { entry.bytes } else { 0 };
        Some(entry)
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::mpsc;

    use super::*;

    /// Tells whether it is dropped on a bulk thread.
    struct ReportedDrop(mpsc::UnboundedSender<bool>);

    impl Drop for ReportedDrop {
        fn drop(&mut self) {
            let _ = self.0.send(bulk::may_give_way());
        }
    }

    #[tokio::test]
    async fn an_evicted_value_is_dropped_on_a_bulk_thread() {
        let cache = DownloadCache::new(World::real());
        let downloads = Downloads::default();
        let (dropped, mut drops) = mpsc::unbounded_channel();
        let limits = CacheLimits { bytes: 1, entries: 1, downloads: 2 };
        for key in 0..2 {
            let wanted = CacheRequest { key, bytes: 1, is_ahead: false, limits };
            drop(cache.begin(wanted, &downloads, || std::future::ready(Ok(ReportedDrop(dropped.clone())))));
            let download = downloads.begun.lock().pop().expect("it has begun");
            download.await;
        }
        assert_eq!(drops.recv().await, Some(true), "to make room");
        cache.evict_idle(Duration::ZERO);
        assert_eq!(drops.recv().await, Some(true), "when it is idle");
    }
}
