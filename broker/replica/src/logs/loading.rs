//! Opens the logs in the log directories at startup, before any metadata is available. A log with a valid summary from
//! a clean shutdown is opened without reading its files.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use odradek_broker_storage::{FutureLog, LoadRequest, Log, LogDirs};
use odradek_common::{TopicPartition, Uuid};
use odradek_node::world::DiskWork;
use parking_lot::Mutex;

use super::log_store::LogStore;
use super::removal::remove_later;

/// How often the progress is logged.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

impl LogStore {
    /// Opens the logs in the log directories, `threads_per_dir` at a time in each, except those that `defer_ambiguous`
    /// leaves closed. Returns the future logs of unfinished moves between directories.
    pub async fn load(self: &Arc<Self>, threads_per_dir: usize) -> Vec<FutureLog> {
        let begun = self.world.instant();
        let dirs = self.dirs.clone();
        if let Some(written) = self.world.spawn_blocking_on(DiskWork::Open, move || dirs.last_written()).await {
            self.partition_map.note_last_run(written);
        }

        let dirs = self.dirs.clone();
        if let Some(used) = self.world.spawn_blocking_on(DiskWork::Open, move || dirs.used_before_power_failure()).await
        {
            self.found.used_before_power_failure.get_or_init(|| used);
        }

        // List the directories' contents, and find out which partition each log belongs to.
        let dirs = self.dirs.clone();
        let list = move || {
            dirs.find_strays();
            dirs.list_partitions()
        };
        let mut listing = self.world.spawn_blocking_on(DiskWork::Open, list).await;
        listing.requests = self.read_topic_ids(std::mem::take(&mut listing.requests), threads_per_dir).await;
        let dirs = self.dirs.clone();
        let look =
            move || (dirs.resolve_partitions(listing), dirs.future_logs(), dirs.deleted_logs(), dirs.kept_logs());
        let (requests, copies, deleted, kept) = self.world.spawn_blocking_on(DiskWork::Open, look).await;
        self.kept.add(kept);
        self.world.spawn("removal of what the last process deleted", remove_later(self.world.clone(), deleted));

        // Open the logs in parallel.
        let requests = self.defer_ambiguous(requests);
        let progress = Arc::new(LoadingProgress { total: requests.len(), ..LoadingProgress::default() });
        let mut queues: BTreeMap<Uuid, Vec<LoadRequest>> = BTreeMap::new();
        for request in requests {
            request.location.log_dir.logs_to_load.fetch_add(1, Ordering::Relaxed);
            queues.entry(request.location.log_dir.id).or_default().push(request);
        }

        let mut workers = Vec::new();
        for (dir, queue) in queues {
            let queue = Arc::new(Mutex::new(queue));
            for _ in 0..threads_per_dir.max(1) {
                let store = self.clone();
                let queue = queue.clone();
                let progress = progress.clone();
                workers.push(
                    self.world.spawn_blocking_on(DiskWork::Open.on(dir), move || store.load_from(&queue, &progress)),
                );
            }
        }

        let workers = futures::future::join_all(workers);
        tokio::pin!(workers);
        loop {
            tokio::select! {
                biased;
                _ = &mut workers => break,
                () = self.world.sleep(PROGRESS_INTERVAL) => progress.log(self.dirs.scanned_bytes(), "opening logs"),
            }
        }

        let took = self.world.instant().saturating_since(begun);
        if progress.total > 0 {
            progress.log(self.dirs.scanned_bytes(), &format!("opened the logs in {} ms", took.as_millis()));
        }
        let store = self.clone();
        self.world.spawn_blocking(move || store.write_recovery_points()).await;
        copies
    }

    /// Reads the logs' topic IDs on several threads per directory. With a cold cache, each read waits for the disk
    /// three times.
    async fn read_topic_ids(&self, requests: Vec<LoadRequest>, threads_per_dir: usize) -> Vec<LoadRequest> {
        let dir_of = |request: &LoadRequest| request.location.log_dir.id;
        let mut jobs = Vec::new();
        for of_dir in requests.chunk_by(|one, other| dir_of(one) == dir_of(other)) {
            for part in of_dir.chunks(of_dir.len().div_ceil(threads_per_dir.max(1))) {
                let mut part = part.to_vec();
                let lane = DiskWork::Open.on(dir_of(&part[0]));
                jobs.push(self.world.spawn_blocking_on(lane, move || {
                    part.iter_mut().for_each(LoadRequest::read_topic_id);
                    part
                }));
            }
        }
        futures::future::join_all(jobs).await.into_iter().flatten().collect()
    }

    /// Leaves closed the logs that cannot be opened without metadata: those without a topic ID, unreadable ones, and
    /// partitions that several log directories contain. Returns the rest.
    fn defer_ambiguous(&self, requests: Vec<LoadRequest>) -> Vec<LoadRequest> {
        let mut counts: HashMap<TopicPartition, usize> = HashMap::with_capacity(requests.len());
        for request in &requests {
            *counts.entry(request.location.partition.clone()).or_default() += 1;
        }
        let is_clear = |request: &LoadRequest| {
            let count = counts.get(&request.location.partition).copied();
            request.topic_id.is_some() && request.fault.is_none() && count == Some(1)
        };
        let (clear, unclear): (Vec<_>, Vec<_>) = requests.into_iter().partition(is_clear);
        for request in unclear {
            if let Some(fault) = &request.fault {
                tracing::error!(event = "log.not_opened", "{fault}");
            }
            self.found.add_closed(request);
        }
        clear
    }

    /// Opens logs until the queue is empty.
    fn load_from(&self, queue: &Mutex<Vec<LoadRequest>>, progress: &LoadingProgress) {
        let config = self.configs.default_log();
        let producers = self.configs.producer_state();
        let now = self.partition_map.deletion_time();

        loop {
            let Some(request) = queue.lock().pop() else { return };
            let Some(topic_id) = request.topic_id else { continue };
            let loaded = match Log::from_summary(&request, config.clone(), producers, now) {
                Some(log) => Ok(log),
                None => LogDirs::load(request.clone(), topic_id, config.clone(), producers, now),
            };
            request.location.log_dir.logs_to_load.fetch_sub(1, Ordering::Relaxed);

            match loaded {
                Ok(log) => {
                    self.suspect_short(&log, &request);
                    self.found.add_open(log);
                }
                Err(error) => {
                    tracing::error!(
                        event = "log.not_opened", partition = %request.location.partition, %error,
                        "a log cannot be opened"
                    );
                    if !error.is_full() {
                        self.dirs.record_loss();
                    }
                    self.found.add_closed(request);
                }
            }
            progress.done.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Rewrites the checkpoints if recovery may have truncated logs, after a crash or on a failing disk. A stale
    /// recovery point beyond the new log end would make the next crash recovery trust records that were appended later
    /// and never synced. The cleaner would likewise treat them as compacted.
    fn write_recovery_points(&self) {
        if self.dirs.was_clean() && !self.dirs.has_lost() {
            return;
        }
        for dir in self.dirs.online() {
            // After a failure, the directory is offline or full. If it is full, the periodic checkpoints write these
            // files later.
            let written = self.checkpoints.write(dir, LogDirs::write_recovered);
            if let Err(error) = written {
                tracing::error!(event = "disk.checkpoint_failed", %error, "the recovery points were not written");
            }
        }
    }
}

#[derive(Debug, Default)]
struct LoadingProgress {
    total: usize,
    done: AtomicUsize,
}

impl LoadingProgress {
    fn log(&self, bytes: u64, what: &str) {
        let done = self.done.load(Ordering::Relaxed);
        let total = self.total;
        tracing::info!(event = "log.loading", logs = done, of = total, recovered_mib = bytes >> 20, "{what}");
    }
}
