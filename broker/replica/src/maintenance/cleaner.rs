//! Compacts logs in the background with `log.cleaner.threads` workers, by default more on a machine with more cores.
//! Each worker takes the log that needs it most, cleans it step by step on the blocking pool, and pauses for
//! `log.cleaner.backoff.ms` if there is none. A config change takes effect from the next step or the next log.
//!
//! A cleaning reads and writes segments without holding the partition's lock. Between two steps, the partition may be
//! truncated, be deleted, start to move to another log directory, or stop being compacted. The next step then fails,
//! and only work is lost. Failures are logged and retried. The core's
//! [`CleaningSchedule`](odradek_broker_core::cleaning::CleaningSchedule) decides which log is cleaned when.
//!
//! As in Kafka, retention of compacted logs also runs here, between cleanings.

use std::sync::Arc;
use std::time::Duration;

use odradek_broker_core::cleaning::{CleaningSchedule, CleaningThrottle, DirtLevel, UncleanableLog};
use odradek_broker_storage::{CleanError, CleanProgress, CleanStats, CleanerConfig, Cleaning, DeferredDelete};
use odradek_common::config::BrokerConfig;
use odradek_common::rng::Rng;
use odradek_common::time::{Instant, Now};
use odradek_common::{Offset, TopicIdPartition};
use odradek_node::World;
use odradek_node::world::DiskWork;
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::retention::Retention;
use crate::background::BackgroundTasks;
use crate::config::ReplicaConfigs;
use crate::logs::{DirectoryCheckpoints, LogFlusher};
use crate::partition::Partition;
use crate::partition_map::PartitionMap;

/// The shortest pause of an idle worker, even if `log.cleaner.backoff.ms` is lower.
const INTERVAL_MIN: Duration = Duration::from_millis(10);

/// How often a throttled worker checks whether the rate limit has changed.
const RATE_CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// The state that the cleaner's workers share.
pub struct LogCleaner {
    world: World,
    partition_map: Arc<PartitionMap>,
    configs: Arc<ReplicaConfigs>,
    tasks: Arc<BackgroundTasks>,
    flusher: Arc<LogFlusher>,
    checkpoints: Arc<DirectoryCheckpoints>,
    retention: Arc<Retention>,
    /// No partition's lock may be taken while this one is held.
    schedule: Mutex<CleaningSchedule>,
    /// Held while a worker scans all logs for the dirtiest, so that only one scans at a time.
    choosing: Mutex<()>,
    throttle: Mutex<CleaningThrottle>,
    /// The time of the last scan of all logs, and the highest dirty ratio that it found.
    last_scan: Mutex<(Instant, f64)>,
    configs_changed: Notify,
}

/// The exclusive right to clean or repair one log. It is released when dropped.
pub struct CleaningClaim {
    cleaner: Arc<LogCleaner>,
    partition: Arc<Partition>,
}

impl CleaningClaim {
    fn take(cleaner: &Arc<LogCleaner>, partition: &Arc<Partition>) -> Option<Self> {
        let is_free = cleaner.schedule.lock().claim(partition.id);
        is_free.then(|| Self { cleaner: cleaner.clone(), partition: partition.clone() })
    }
}

impl Drop for CleaningClaim {
    fn drop(&mut self) {
        self.cleaner.schedule.lock().release(self.partition.id);
    }
}

enum CleaningStep {
    More,
    Replaced(DeferredDelete),
    Done(Offset),
}

/// Returns one worker's cleaner config, with its share of the buffers that all workers divide among them.
fn worker_config(config: &BrokerConfig, cores: usize, rng: &mut dyn Rng) -> CleanerConfig {
    let cleaner = &config.cleaner;
    let threads = config.cleaner_threads(cores).max(1);
    CleanerConfig {
        map_bytes_max: usize::try_from(cleaner.dedupe_buffer_bytes).unwrap_or(usize::MAX) / threads,
        load_factor: cleaner.load_factor,
        // Half of the I/O buffer is for reading, and half for writing.
        io_bytes: cleaner.io_buffer_bytes / threads / 2,
        hash_keys: (rng.next_u64(), rng.next_u64()),
    }
}

fn moved_bytes(stats: CleanStats) -> u64 {
    stats.bytes_read + stats.bytes_written
}

impl LogCleaner {
    pub fn new(
        world: World,
        partition_map: Arc<PartitionMap>,
        configs: Arc<ReplicaConfigs>,
        tasks: Arc<BackgroundTasks>,
        flusher: Arc<LogFlusher>,
        checkpoints: Arc<DirectoryCheckpoints>,
        retention: Arc<Retention>,
    ) -> Self {
        Self {
            world,
            partition_map,
            configs,
            tasks,
            flusher,
            checkpoints,
            retention,
            schedule: Mutex::default(),
            choosing: Mutex::default(),
            throttle: Mutex::default(),
            last_scan: Mutex::default(),
            configs_changed: Notify::new(),
        }
    }

    /// Keeps the cleaner away from a log during a repair, which uses the same temporary file names. Returns `None` if
    /// the log is already claimed.
    pub fn claim(self: &Arc<Self>, partition: &Arc<Partition>) -> Option<CleaningClaim> {
        CleaningClaim::take(self, partition)
    }

    /// Returns the time of the last scan of all logs, and the highest dirty ratio that it found.
    pub fn last_scan(&self) -> (Instant, f64) {
        *self.last_scan.lock()
    }

    /// Returns the logs whose last cleaning has failed, with the causes.
    pub fn uncleanable(&self) -> Vec<(TopicIdPartition, UncleanableLog)> {
        self.schedule.lock().uncleanable().map(|(id, log)| (id, log.clone())).collect()
    }

    /// Starts workers if the cleaner is enabled and has fewer than configured. Surplus workers exit by themselves.
    pub fn adjust_workers(self: &Arc<Self>) {
        let config = self.configs.live();
        if !config.cleaner.enable {
            return;
        }
        let new = self.schedule.lock().add_workers(config.cleaner_threads(self.world.cores()));
        for _ in 0..new {
            self.tasks.spawn("log cleaner", self.clone().run_worker());
        }
        self.configs_changed.notify_waiters();
    }

    async fn run_worker(self: Arc<Self>) {
        loop {
            let changed = self.configs_changed.notified();
            tokio::pin!(changed);
            changed.as_mut().enable();
            let config = self.configs.live();
            if self.schedule.lock().remove_worker(config.cleaner_threads(self.world.cores())) {
                return;
            }
            let has_cleaned = self.clean_dirtiest().await;
            self.apply_retention().await;
            if !has_cleaned {
                tokio::select! {
                    biased;
                    () = changed => {}
                    () = self.world.sleep(config.cleaner.backoff.max(INTERVAL_MIN)) => {}
                }
            }
        }
    }

    /// Cleans the log that needs it most. Returns true if a log was cleaned.
    async fn clean_dirtiest(self: &Arc<Self>) -> bool {
        let cleaner = self.clone();
        let Some(claim) = self.world.spawn_blocking_on(DiskWork::Cleaning, move || cleaner.claim_dirtiest()).await
        else {
            return false;
        };
        let result = self.clean(&claim.partition).await;
        let cleaner = self.clone();
        self.world.spawn_blocking_on(DiskWork::Cleaning, move || cleaner.record_result(&claim, result)).await
    }

    /// Scans the compacted logs that may be cleaned now, and claims the one that most needs it, if any is due.
    fn claim_dirtiest(self: &Arc<Self>) -> Option<CleaningClaim> {
        let _one_at_a_time = self.choosing.lock();
        self.schedule.lock().retain(|id| self.partition_map.get(id).is_some());
        let now = Now { wall: self.partition_map.deletion_time(), ..self.world.now() };
        let all = self.partition_map.compacted();
        let mut dirtiest: Option<(DirtLevel, &Arc<Partition>)> = None;
        let mut ratio_max: f64 = 0.0;

        for partition in &all {
            if !partition.is_cleanable() || !self.schedule.lock().is_free(partition.id, now.instant) {
                continue;
            }
            match partition.dirtiness(now.wall) {
                Ok(found) => {
                    if found.was_reset {
                        self.write_cleaned_to(partition);
                    }
                    if found.needs_flush {
                        self.flusher.flush_later(partition);
                    }
                    ratio_max = ratio_max.max(found.dirt.map_or(0.0, |dirt| dirt.ratio));
                    if let Some(dirt) = found.dirt.filter(DirtLevel::is_due)
                        && dirtiest.as_ref().is_none_or(|(most, _)| dirt.is_dirtier_than(most))
                    {
                        dirtiest = Some((dirt, partition));
                    }
                }
                Err(error) => self.record_failure(partition, &error, now.instant),
            }
        }

        *self.last_scan.lock() = (now.instant, ratio_max);
        CleaningClaim::take(self, dirtiest?.1)
    }

    /// Compacts one log. Returns false if there was nothing to clean.
    async fn clean(self: &Arc<Self>, partition: &Arc<Partition>) -> Result<bool, CleanError> {
        let begun = self.world.instant();
        // Flush first. A key's newer record and each producer's last batch must be on disk before an older record is
        // removed, or a crash could lose both.
        let _ = self.flusher.flush(partition).await;

        let cleaner = self.clone();
        let on = partition.clone();
        let Some((mut cleaning, from)) =
            self.world.spawn_blocking_on(DiskWork::Cleaning, move || cleaner.begin_cleaning(&on)).await?
        else {
            return Ok(false);
        };

        loop {
            let before = moved_bytes(cleaning.stats());
            let cleaner = self.clone();
            let on = partition.clone();
            let (step, back) = self
                .world
                .spawn_blocking_on(DiskWork::Cleaning, move || {
                    let step = cleaner.clean_step(&on, &mut cleaning);
                    (step, cleaning)
                })
                .await;
            cleaning = back;

            match step? {
                CleaningStep::More => {}
                CleaningStep::Replaced(deferred) => self.retention.remove_later(deferred),
                CleaningStep::Done(to) => {
                    let took = self.world.instant().saturating_since(begun);
                    self.log_cleaned(partition, from, to, cleaning.stats(), took);
                    return Ok(true);
                }
            }
            self.throttle_io(moved_bytes(cleaning.stats()) - before).await;
        }
    }

    fn begin_cleaning(self: &Arc<Self>, partition: &Arc<Partition>) -> Result<Option<(Cleaning, Offset)>, CleanError> {
        let config = worker_config(&self.configs.live(), self.world.cores(), &mut self.world.rng());
        let begun =
            partition.begin_cleaning(config, &self.partition_map.image(), self.partition_map.deletion_time())?;
        Ok(begun.map(|cleaning| {
            let from = cleaning.first_dirty();
            (cleaning, from)
        }))
    }

    fn clean_step(&self, partition: &Arc<Partition>, cleaning: &mut Cleaning) -> Result<CleaningStep, CleanError> {
        if !partition.is_cleanable() {
            return Err(CleanError::Superseded);
        }
        match cleaning.step()? {
            CleanProgress::Bytes(_) => Ok(CleaningStep::More),
            CleanProgress::Segment(replacement) => {
                partition.replace_segments(*replacement, &self.partition_map.image()).map(CleaningStep::Replaced)
            }
            CleanProgress::Done(to) => {
                partition.complete_cleaning(cleaning, to)?;
                self.write_cleaned_to(partition);
                Ok(CleaningStep::Done(to))
            }
        }
    }

    /// Charges `bytes` to `log.cleaner.io.max.bytes.per.second`, and waits until the limit allows continuing.
    async fn throttle_io(&self, bytes: u64) {
        self.throttle.lock().record(bytes);
        loop {
            let rate = self.configs.live().cleaner.bytes_per_second_max;
            let wait = self.throttle.lock().wait(rate, self.world.instant());
            if wait.is_zero() {
                return;
            }
            self.world.sleep(wait.min(RATE_CHECK_INTERVAL)).await;
        }
    }

    fn log_cleaned(&self, partition: &Partition, from: Offset, to: Offset, stats: CleanStats, took: Duration) {
        tracing::info!(
            event = "compaction.completed", partition = %partition.name, %from, %to, ?took, keys = stats.keys,
            records = stats.records_read, records_kept = stats.records_kept, bytes_read = stats.bytes_read,
            bytes_written = stats.bytes_written,
            "compacted"
        );
        if stats.records_invalid > 0 {
            tracing::warn!(
                event = "compaction.records_dropped", partition = %partition.name, records = stats.records_invalid,
                "records without a key were dropped from a compacted log"
            );
        }
    }

    // ---- results ----

    /// Records the result of a cleaning. Returns true if the log was cleaned.
    fn record_result(&self, claim: &CleaningClaim, result: Result<bool, CleanError>) -> bool {
        let partition = &claim.partition;
        match result {
            Ok(has_cleaned) => {
                if let Some(before) = self.schedule.lock().succeed(partition.id) {
                    tracing::info!(
                        event = "compaction.resumed", partition = %partition.name, failures = before.failures,
                        "can be compacted again"
                    );
                }
                has_cleaned
            }
            Err(error) => {
                // Temporary files that cannot be removed now are removed by the next cleaning or startup.
                let _ = partition.abandon_cleaning();
                self.record_failure(partition, &error, self.world.instant());
                false
            }
        }
    }

    fn record_failure(&self, partition: &Partition, error: &CleanError, now: Instant) {
        if matches!(error, CleanError::Superseded) || partition.is_offline() || partition.is_gone() {
            tracing::debug!(partition = %partition.name, %error, "not compacted");
            return;
        }
        let backoff = self.configs.live().cleaner.backoff;
        let log = self.schedule.lock().fail(partition.id, error.to_string(), backoff, now).clone();
        tracing::error!(
            event = "compaction.failed", partition = %partition.name, cause = log.cause, failures = log.failures,
            retry_after = ?log.retry_after,
            "cannot be compacted, and keeps what it has"
        );
    }

    /// Writes the partition's cleaner offset to its directory's checkpoint file.
    fn write_cleaned_to(&self, partition: &Partition) {
        let Some(dir) = partition.saved_dir() else { return };
        if let Err(error) = self.checkpoints.store_cleaned_to(&dir, partition) {
            tracing::error!(event = "disk.checkpoint_failed", %error, "the cleaner's checkpoint was not written");
        }
    }

    // ---- retention ----

    async fn apply_retention(self: &Arc<Self>) {
        loop {
            let cleaner = self.clone();
            let deferred =
                self.world.spawn_blocking_on(DiskWork::Cleaning, move || cleaner.delete_old_compacted_segments()).await;
            if deferred.is_empty() {
                return;
            }
            deferred.into_iter().for_each(|deferred| self.retention.remove_later(deferred));
        }
    }

    fn delete_old_compacted_segments(self: &Arc<Self>) -> Vec<DeferredDelete> {
        let now = self.partition_map.deletion_time();
        let mut claims = Vec::new();
        let mut expired = Vec::new();
        for partition in &self.partition_map.compacted() {
            // Skip a log that is being cleaned. Its retention runs afterwards.
            let Some(claim) = partition.is_compacted().then(|| CleaningClaim::take(self, partition)).flatten() else {
                continue;
            };
            if let Some(log) = self.retention.expire(partition, now) {
                expired.push(log);
                claims.push(claim);
            }
        }

        let stored = self.retention.store_starts(expired);
        let removals = stored.iter().filter_map(|log| self.retention.remove(log, now)).collect();
        drop(claims);
        removals
    }
}
