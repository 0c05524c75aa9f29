//! The background scrub, which verifies all logs of a directory once per `odradek.scrub.interval.ms`, because a
//! follower's files may otherwise never be read.
//!
//! A round begins with a random partition, so that the replicas of one partition are not all checked last. Its position
//! is persisted, and a restart continues from there. A round that takes longer than the interval is followed by the
//! next one at once.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use odradek_broker_core::repair::{RecentRepairs, is_within_a_day};
use odradek_broker_storage::{CheckScope, ScrubCheckpoint, ScrubPosition};
use odradek_common::rng::Rng;
use odradek_common::time::{Instant, Timestamp};
use odradek_common::{LeaderEpoch, Offset, TopicIdPartition, Uuid};
use odradek_node::world::DiskWork;

use super::{DirRepairs, Repairs};
use crate::partition::Partition;

/// A directory's very first scrub round waits for a random part of this time after startup, because the disk is needed
/// for catching up.
const FIRST_ROUND_WITHIN: Duration = Duration::from_secs(3_600);
const RESUMED_WITHIN: Duration = Duration::from_secs(60);
const STORE_INTERVAL: Duration = Duration::from_secs(60);
/// How often the schedule is re-evaluated between rounds, because the wall clock may have been set, and replaced files
/// expire.
const IDLE_CHECK_INTERVAL: Duration = Duration::from_secs(600);
/// The pause before retrying a segment whose log is being opened or truncated.
const RETRY_PAUSE: Duration = Duration::from_millis(500);
const RETRIES_MAX: usize = 10;

/// The status of scrubbing and repairs in one log directory. The totals count from the start of the process.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ScrubDescription {
    pub directory: Uuid,
    pub path: PathBuf,
    pub is_enabled: bool,
    pub last_completed: Option<Timestamp>,
    /// When the current round began, or `None` between rounds.
    pub round_started: Option<Timestamp>,
    pub checked_bytes: u64,
    /// The total size of the logs when the last round began.
    pub total_bytes: u64,
    /// The time that scrubbing `total_bytes` takes at `odradek.scrub.bytes.per.second`.
    pub round_duration: Duration,
    pub repaired_in_last_day: usize,
    /// True if the directory has reached `odradek.repair.partitions.per.day`, or damage keeps being found in it.
    pub is_failing: bool,
    pub scrubbed_bytes_total: u64,
    /// The number of times that a replica was marked as damaged.
    pub found_total: u64,
    /// The number of segments that were rewritten and logs that were copied again.
    pub repaired_total: u64,
    pub fetched_bytes_total: u64,
}

impl Repairs {
    pub fn describe_scrubs(&self) -> Vec<ScrubDescription> {
        let config = &self.context.configs.live().log;
        let now = self.context.world.timestamp();
        let online = self.by_dir.values().filter(|dir| dir.dir.failure().is_none());
        Vec::from_iter(online.map(|dir| {
            let checkpoint = dir.checkpoint.lock();
            let repaired_in_last_day = RecentRepairs { repaired: &checkpoint.repaired, now }.count();
            ScrubDescription {
                directory: dir.dir.id,
                path: dir.dir.path.clone(),
                is_enabled: !config.scrub_interval.is_zero(),
                last_completed: checkpoint.completed,
                round_started: checkpoint.position.and(checkpoint.started),
                checked_bytes: checkpoint.checked_bytes.min(checkpoint.total_bytes),
                total_bytes: checkpoint.total_bytes,
                round_duration: Duration::from_secs(
                    checkpoint.total_bytes.div_ceil(config.scrub_bytes_per_second.max(1)),
                ),
                repaired_in_last_day,
                is_failing: repaired_in_last_day >= config.repaired_partitions_per_day.max(1) || dir.keeps_failing(now),
                scrubbed_bytes_total: dir.scrubbed_bytes.get(),
                found_total: dir.found.get(),
                repaired_total: dir.repaired.get(),
                fetched_bytes_total: dir.fetched_bytes.get(),
            }
        }))
    }

    pub(super) async fn read_checkpoint(&self, dir: &Arc<DirRepairs>) {
        let fs = self.context.dirs.fs().clone();
        let on = dir.dir.clone();
        let read = self
            .context
            .world
            .spawn_blocking_on(DiskWork::Open.on(on.id), move || ScrubCheckpoint::read(&*fs, &on))
            .await;
        *dir.checkpoint.lock() = read;
    }

    /// Writes the scrub checkpoint. Errors are ignored: at worst a restart repeats some work and forgets the recent
    /// repairs.
    pub(super) async fn store_checkpoint(&self, dir: &DirRepairs) {
        let _one_at_a_time = dir.writing.lock().await;
        let fs = self.context.dirs.fs().clone();
        let on = dir.dir.clone();
        let checkpoint = dir.checkpoint.lock().clone();
        let _ = self
            .context
            .world
            .spawn_blocking_on(DiskWork::Maintenance.on(on.id), move || checkpoint.write(&*fs, &on))
            .await;
    }

    /// Runs scrub rounds for as long as the directory is online.
    pub(super) async fn scrub(self: Arc<Self>, dir: Arc<DirRepairs>) {
        let world = &self.context.world;
        let began = world.instant();
        let sixths = 1 + world.rng().below(6) as u32;
        while dir.dir.failure().is_none() {
            self.remove_expired_files(&dir).await;
            let wait = self.time_to_round(&dir, began, sixths);
            if wait.is_zero() {
                self.run_round(&dir).await;
            } else {
                let _ = world.timeout(wait.min(IDLE_CHECK_INTERVAL), dir.configs_changed.notified()).await;
            }
        }
    }

    fn time_to_round(&self, dir: &DirRepairs, began: Instant, sixths: u32) -> Duration {
        let interval = self.context.configs.live().log.scrub_interval;
        let now = self.context.world.now();
        // The logs are not in service until the broker has registered.
        if interval.is_zero() || self.context.partition_map.image().broker(self.context.partition_map.local()).is_none()
        {
            return if interval.is_zero() { IDLE_CHECK_INTERVAL } else { interval.min(RESUMED_WITHIN) };
        }

        let checkpoint = dir.checkpoint.lock();
        let within = if checkpoint.started.is_some() { RESUMED_WITHIN } else { FIRST_ROUND_WITHIN };
        let after_start = (interval.min(within) / 6 * sixths).saturating_sub(now.instant.saturating_since(began));
        // A start time in the future stems from a wrong clock, and is ignored.
        let age_ms = checkpoint.started.and_then(|started| u64::try_from(now.wall.0.saturating_sub(started.0)).ok());
        let after_last = age_ms.filter(|_| checkpoint.position.is_none()).map(Duration::from_millis);
        after_start.max(after_last.map_or(Duration::ZERO, |age| interval.saturating_sub(age)))
    }

    async fn run_round(self: &Arc<Self>, dir: &Arc<DirRepairs>) {
        let world = &self.context.world;
        let own = self.clone();
        let on = dir.clone();
        let left = world.spawn_blocking_on(DiskWork::Maintenance.on(dir.dir.id), move || own.begin_round(&on)).await;

        let mut stored_at = world.instant();
        let mut paid_until = world.instant();
        for id in left {
            let Some(partition) = self.context.partition_map.get(id) else { continue };
            let stored = dir.checkpoint.lock().position.filter(|position| position.next == id);
            let mut next = Some(stored.map_or(Offset::ZERO, |position| position.offset));
            // Stop at the current log end, because a log may grow faster than it is checked.
            let end = partition.local_offsets().map_or(Offset(i64::MAX), |offsets| offsets.end);
            while let Some(offset) = next.filter(|offset| *offset <= end) {
                if let Some(position) = &mut dir.checkpoint.lock().position {
                    *position = ScrubPosition { next: id, offset, ..*position };
                }
                let is_off = self.context.configs.live().log.scrub_interval.is_zero() || dir.dir.failure().is_some();
                if is_off || world.instant().saturating_since(stored_at) >= STORE_INTERVAL {
                    self.store_checkpoint(dir).await;
                    self.remove_expired_files(dir).await;
                    stored_at = world.instant();
                }
                if is_off {
                    return;
                }
                next = self.scrub_segment(dir, &partition, offset, &mut paid_until).await;
            }
        }

        let bytes = {
            let mut checkpoint = dir.checkpoint.lock();
            checkpoint.position = None;
            checkpoint.completed = Some(world.timestamp());
            checkpoint.checked_bytes
        };
        self.store_checkpoint(dir).await;
        let path = dir.dir.path.display();
        tracing::info!(event = "scrub.completed", recurring = %path, bytes, "all logs in {path} were checked");
    }

    /// Begins a round, unless one is in progress. Returns the partitions that the round has yet to check, in order.
    fn begin_round(&self, dir: &DirRepairs) -> Vec<TopicIdPartition> {
        let world = &self.context.world;
        let partitions = self.context.partition_map.in_dir(dir.dir.id);
        let mut ids = Vec::from_iter(partitions.iter().map(|partition| partition.id));
        if dir.checkpoint.lock().position.is_none() {
            let total_bytes = partitions.iter().map(|partition| partition.local_bytes()).sum();
            let first = ids.get(world.rng().below(ids.len().max(1) as u64) as usize).copied();
            let mut checkpoint = dir.checkpoint.lock();
            checkpoint.started = Some(world.timestamp());
            checkpoint.total_bytes = total_bytes;
            checkpoint.checked_bytes = 0;
            checkpoint.position = first.map(|first| ScrubPosition { first, next: first, offset: Offset::ZERO });
        }
        if let Some(ScrubPosition { first, next, .. }) = dir.checkpoint.lock().position {
            let place = |id: TopicIdPartition| (id < first, id);
            ids.retain(|id| place(*id) >= place(next));
            ids.sort_by_key(|id| place(*id));
        }
        ids
    }

    /// Checks one segment at the scrub's rate, and returns the base offset of the next one. Returns `None` after the
    /// last, or if the check keeps failing.
    async fn scrub_segment(
        self: &Arc<Self>,
        dir: &DirRepairs,
        partition: &Arc<Partition>,
        offset: Offset,
        paid_until: &mut Instant,
    ) -> Option<Offset> {
        let world = &self.context.world;
        for _ in 0..RETRIES_MAX {
            let pause = |bytes: u64| {
                let rate = self.context.configs.live().log.scrub_bytes_per_second.max(1);
                let cost = Duration::from_secs_f64(bytes as f64 / rate as f64);
                let now = world.instant();
                // Deduct the time since the previous pause ended. Any surplus earns no credit for later steps.
                let late = now.saturating_since(*paid_until);
                *paid_until = now + cost.saturating_sub(late);
                paid_until.saturating_since(now)
            };

            match self.check_and_request(partition, offset, CheckScope::Disk, pause).await {
                Ok(checked) => {
                    dir.scrubbed_bytes.add(checked.bytes);
                    dir.checkpoint.lock().checked_bytes += checked.bytes;
                    return checked.next;
                }
                Err(_) if partition.is_gone() || partition.is_offline() => break,
                Err(_) => world.sleep(RETRY_PAUSE).await,
            }
        }
        None
    }

    /// Deletes the damaged files that repairs replaced at least a day ago, unless they may hold the last copy of some
    /// records.
    async fn remove_expired_files(&self, dir: &DirRepairs) {
        if dir.checkpoint.lock().repaired.is_empty() {
            return;
        }
        let now = self.context.partition_map.deletion_time();
        let is_expired = |_: &TopicIdPartition, at: &mut Timestamp| !is_within_a_day(*at, now);
        let expired = Vec::from_iter(dir.checkpoint.lock().repaired.extract_if(.., is_expired));
        for (id, _) in &expired {
            // If the log is not open now, a later scrub round deletes its files.
            if let Some(partition) = self.context.partition_map.get(*id)
                && let Ok(replica) = partition.replica_view(LeaderEpoch::NONE)
            {
                let remove = move || replica.log.remove_replaced_files(now);
                let _ = self.context.world.spawn_blocking_on(partition.lane(DiskWork::Removal), remove).await;
            }
        }
        if !expired.is_empty() {
            self.store_checkpoint(dir).await;
        }
    }
}
