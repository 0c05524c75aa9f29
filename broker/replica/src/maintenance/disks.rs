//! Monitors the log directories while the broker runs. A failed directory takes its partitions offline at once, and
//! each directory's free space determines what may still be written to it.
//!
//! A directory fails on an I/O error that affects it as a whole ([`LogDir`]), or when a periodic check finds that it is
//! gone. Below the *soft mark* of free bytes, client writes are rejected. Below the *hard mark*, replication stops too.
//! A write that runs out of space counts as being below the hard mark until the next check. Between checks, the logs
//! count the bytes that they write. Everything resumes automatically once there is space again.
//!
//! The logs of deleted topics are sacrificed first: a check deletes them as the free space approaches the marks, or
//! earlier if that can prevent a disk usage alert. Strays are never deleted to make room.
//!
//! While the process has no free file descriptors, all directories are reported as full, so that other brokers lead.

use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use odradek_broker_storage::{LogDir, LogDirs, Room};
use odradek_common::Uuid;
use odradek_common::config::{BrokerConfig, LogManagerConfig};
use odradek_common::fs::DiskSpace;
use odradek_node::problems::ProblemKind;
use odradek_node::world::DiskWork;
use odradek_node::{World, report_problem};
use tokio::sync::watch;

use super::moves::LogMoves;
use crate::logs::DirectoryCheckpoints;
use crate::opening::LogOpener;
use crate::partition_map::PartitionMap;

/// The interval between checks of a log directory. The shorter one below applies while it may soon be full.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const CHECK_INTERVAL_NEAR_FULL: Duration = Duration::from_millis(100);

/// A directory whose check takes longer than this counts as stalled.
const CHECK_TIMEOUT: Duration = Duration::from_secs(5);

/// A disk is checked more often once its free space is below this multiple of the next threshold.
const CLOSE_FACTOR: u64 = 4;

/// The logs of deleted topics are removed once free space is below this multiple of the higher of the soft and hard
/// marks. The margin covers the writes between two checks.
const RESERVE_FACTOR: u64 = 2;

/// Logs of deleted topics that take at most 1/`KEPT_SHARE_DIVISOR` of a disk are not removed to prevent a disk usage
/// alert, because that would free too little.
const KEPT_SHARE_DIVISOR: u64 = 100;

/// The inodes of a log with one segment: its directory, the segment with two indexes, and three small files. Each also
/// takes at least one block.
const INODES_PER_LOG: u64 = 7;
const BLOCK_BYTES: u64 = 4096;

/// If a smaller percentage of a disk's inodes is free, the logs of deleted topics are removed.
const INODE_RESERVE_PERCENT: u64 = 10;

/// The most logs of deleted topics whose size one check measures, so that the check stays short.
const MEASURED_LOGS_MAX: usize = 500;

/// Hysteresis: once free space has fallen below a mark, it must rise to this percentage of the mark before the
/// restriction ends.
const HYSTERESIS_PERCENT: u64 = 110;

pub struct DiskWatcher {
    world: World,
    config: Arc<BrokerConfig>,
    dirs: Arc<LogDirs>,
    partition_map: Arc<PartitionMap>,
    checkpoints: Arc<DirectoryCheckpoints>,
    moves: Arc<LogMoves>,
    opener: Arc<LogOpener>,
    /// The number of log directory failures so far.
    failures: Arc<watch::Sender<u64>>,
    /// The online directories that reject client writes because they are full.
    full: watch::Sender<Vec<Uuid>>,
    lacks_descriptors: AtomicBool,
}

/// The free space thresholds of a disk, in bytes. Below `soft`, client writes are rejected, and below `hard`, all
/// appends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct RoomMarks {
    soft: u64,
    hard: u64,
}

impl RoomMarks {
    fn of(config: &LogManagerConfig, total: u64) -> Self {
        Self { soft: config.soft_mark(total), hard: config.hard_mark(total) }
    }

    /// Returns the free space below which the logs of deleted topics are removed. If both marks are disabled, the
    /// default soft mark is used.
    fn reserve(self, total: u64) -> u64 {
        let mark = match self.soft.max(self.hard) {
            0 => Self::of(&LogManagerConfig::default(), total).soft,
            mark => mark,
        };
        mark.saturating_mul(RESERVE_FACTOR)
    }

    fn room(self, available: u64, before: Room) -> Room {
        let is_below = |mark: u64, room: Room| {
            // A mark of 0 is disabled, because nothing is below it.
            let mark = if before >= room { mark.saturating_mul(HYSTERESIS_PERCENT) / 100 } else { mark };
            available < mark
        };
        if is_below(self.hard, Room::None) {
            Room::None
        } else if is_below(self.soft, Room::Little) {
            Room::Little
        } else {
            Room::Enough
        }
    }
}

impl DiskWatcher {
    pub fn new(
        world: World,
        config: Arc<BrokerConfig>,
        dirs: Arc<LogDirs>,
        partition_map: Arc<PartitionMap>,
        checkpoints: Arc<DirectoryCheckpoints>,
        moves: Arc<LogMoves>,
        opener: Arc<LogOpener>,
    ) -> Self {
        let failures = Arc::new(watch::Sender::new(0));
        for dir in dirs.dirs() {
            let failures = failures.clone();
            dir.on_failure(move || failures.send_modify(|count| *count += 1));
        }
        let full = watch::Sender::default();
        Self {
            world,
            config,
            dirs,
            partition_map,
            checkpoints,
            moves,
            opener,
            failures,
            full,
            lacks_descriptors: AtomicBool::new(false),
        }
    }

    /// Subscribes to the number of log directory failures.
    pub fn failures(&self) -> watch::Receiver<u64> {
        self.failures.subscribe()
    }

    /// Subscribes to the online directories that reject client writes because they are full.
    pub fn full(&self) -> watch::Receiver<Vec<Uuid>> {
        self.full.subscribe()
    }

    /// Waits until no log directory is usable, and returns the failure of the first failed directory in the list.
    pub async fn all_failed(&self) -> String {
        let mut failures = self.failures();
        while self.dirs.online().next().is_some() {
            if failures.changed().await.is_err() {
                return std::future::pending().await;
            }
        }
        let first = self.dirs.dirs().find_map(|dir| dir.failure());
        first.map(ToString::to_string).unwrap_or_default()
    }

    /// Takes the partitions of each failed log directory offline, until the broker shuts down.
    pub async fn watch_failures(self: Arc<Self>) {
        let mut failures = self.failures();
        let mut known = HashSet::new();
        loop {
            for dir in self.dirs.dirs() {
                if let Some(failure) = dir.failure()
                    && known.insert(dir.id)
                {
                    self.take_offline(dir.id, &failure.to_string());
                }
            }
            if failures.changed().await.is_err() {
                return;
            }
        }
    }

    fn take_offline(&self, dir: Uuid, reason: &str) {
        let mut count = 0;
        for partition in self.partition_map.all().iter() {
            self.moves.abandon_move_to(partition, dir);
            if partition.is_saved_in(dir) {
                count += usize::from(self.opener.take_offline(partition, reason));
            }
        }
        tracing::error!(
            event = "disk.partitions_offline",
            partitions = count,
            reason,
            "the partitions of a log directory are offline"
        );
    }

    /// Lets other brokers do this one's work while it has no free descriptors, until the broker shuts down. The checks of
    /// the directories cannot do that, because they may wait for a descriptor themselves.
    pub async fn watch_descriptors(self: Arc<Self>) {
        let mut has_lacked = false;
        let mut departed = HashSet::new();
        loop {
            self.world.sleep_aligned(CHECK_INTERVAL).await;
            let lacks_now = self.world.net.lacks_descriptors();
            // One check is not enough, because closing idle files soon ends most shortages.
            let lacks = std::mem::replace(&mut has_lacked, lacks_now) && lacks_now;
            if self.lacks_descriptors.swap(lacks, Ordering::Relaxed) != lacks {
                departed = HashSet::new();
                self.publish_full();
            }
            if !lacks {
                continue;
            }

            tracing::error!(
                event = "descriptors.exhausted",
                recurring = "replicas",
                remedy = "raise `ulimit -n`",
                "this process has run out of file descriptors: other in-sync replicas lead its partitions"
            );
            // A follower may be unable to connect to its leader, which would wait for it. One that rejoins has a
            // connection, and leaves again only if an append fails.
            let image = self.partition_map.image();
            for partition in self.partition_map.all().iter() {
                let registration = image.partition(partition.id.topic_id, partition.id.partition);
                if registration.is_some_and(|found| found.leader != self.partition_map.local())
                    && departed.insert(partition.id)
                {
                    self.opener.directories.leave_isr_without_room(partition);
                }
            }
        }
    }

    /// Periodically checks a log directory's presence and free space, until the broker shuts down.
    pub async fn watch_room(self: Arc<Self>, dir: Arc<LogDir>) {
        loop {
            let own = self.clone();
            let on = dir.clone();
            let look = self.world.spawn_blocking_on(DiskWork::Maintenance.on(dir.id), move || own.check_directory(&on));
            let is_close = self.await_check(&dir, look).await;
            self.open_with_room();
            self.world.sleep_aligned(if is_close { CHECK_INTERVAL_NEAR_FULL } else { CHECK_INTERVAL }).await;
        }
    }

    /// Waits for a check of `dir`, however long it takes. After `CHECK_TIMEOUT`, the directory is flagged as stalled,
    /// and new logs prefer other directories until it responds.
    async fn await_check<T>(&self, dir: &LogDir, look: impl Future<Output = T>) -> T {
        tokio::pin!(look);
        if let Ok(found) = self.world.timeout(CHECK_TIMEOUT, look.as_mut()).await {
            return found;
        }
        dir.set_hung(true);
        let found = look.await;
        dir.set_hung(false);
        found
    }

    #[cfg(test)]
    pub fn look_at_all(&self) {
        for dir in self.dirs.dirs() {
            let _ = self.check_directory(dir);
        }
    }

    /// Checks a log directory, and updates its write restrictions. Returns true if it may soon be full.
    fn check_directory(&self, dir: &LogDir) -> bool {
        let mut is_close = false;
        // A failure may take the log directory offline, which is logged there.
        if let Ok(space) = self.dirs.check_presence(dir).and_then(|()| self.dirs.space(dir)) {
            let marks = RoomMarks::of(&self.config.log, space.total);
            let (space, has_kept_logs) = self.remove_kept_logs(dir, marks, space);
            dir.set_last_space(space);

            let first_mark = if has_kept_logs { marks.reserve(space.total) } else { marks.soft };
            is_close = space.available < first_mark.saturating_mul(CLOSE_FACTOR) || dir.room() != Room::Enough;
            is_close |= has_kept_logs
                && space.inodes_available < space.inodes_total / 100 * INODE_RESERVE_PERCENT * CLOSE_FACTOR;

            set_room(&self.world, dir, marks, space, has_kept_logs, self.dirs.log_count(dir));
            self.checkpoints.retry_pending(dir);
        } else if dir.failure().is_some() {
            let path = dir.path.display();
            self.world.problems.end(
                ProblemKind::DiskFull,
                &path,
                format_args!("the log directory {path} is offline now"),
            );
        }

        self.publish_full();
        is_close
    }

    fn publish_full(&self) {
        self.full.send_if_modified(|known| {
            let lacks_descriptors = self.lacks_descriptors.load(Ordering::Relaxed);
            let full = self.dirs.online().filter(|dir| lacks_descriptors || dir.room() != Room::Enough);
            let before = std::mem::replace(known, full.map(|dir| dir.id).collect());
            before != *known
        });
    }

    /// Removes the logs of deleted topics while the disk needs their space. Returns the free space afterwards, and
    /// whether more of them may be left to remove.
    fn remove_kept_logs(&self, dir: &LogDir, marks: RoomMarks, mut space: DiskSpace) -> (DiskSpace, bool) {
        // Add what was written since the last check, because a fast writer could otherwise use up the reserve before
        // the next one.
        let written = dir.last_space().map_or(0, |last| last.available.saturating_sub(space.available));
        let needed = marks.reserve(space.total).saturating_add(written);
        // A write may have run out of space although bytes are free, if inodes or a quota are exhausted.
        let mut has_failed_write = dir.room() == Room::None;
        let mut is_measured = true;
        let kept = &self.opener.store.kept;
        kept.measure(dir.id, MEASURED_LOGS_MAX);

        let needs_space = || {
            if !std::mem::take(&mut is_measured) {
                space = self.dirs.space(dir).unwrap_or(space);
            }
            let inodes = kept.count_in(dir.id) * INODES_PER_LOG;
            let bytes = kept.bytes_in(dir.id) + inodes * BLOCK_BYTES;
            let is_in_the_way = |total: u64, available: u64, kept: u64| {
                available < total / 100 * u64::from(self.config.log.free_kept_percent)
                    && kept > total / KEPT_SHARE_DIVISOR
            };
            std::mem::take(&mut has_failed_write)
                || space.available < needed
                || space.inodes_available < space.inodes_total / 100 * INODE_RESERVE_PERCENT
                || is_in_the_way(space.total, space.available, bytes)
                || is_in_the_way(space.inodes_total, space.inodes_available, inodes)
        };

        let has_kept_logs = kept.make_room(dir, &self.partition_map.image(), needs_space);
        (space, has_kept_logs)
    }

    /// Opens the logs that have been waiting for disk space, if any directory has some.
    fn open_with_room(&self) {
        if self.dirs.online().any(|dir| dir.room() != Room::None) {
            self.opener.open_again(self.opener.held.take_for_room());
        }
    }
}

fn set_room(world: &World, dir: &LogDir, marks: RoomMarks, space: DiskSpace, has_kept_logs: bool, partitions: usize) {
    let before = dir.room();
    let room = marks.room(space.available, before);
    // A mark of 0 is disabled.
    let left_to = |mark: u64| if mark == 0 { u64::MAX } else { space.available.saturating_sub(mark) };
    // Do not reject clients at the soft mark while the next check can still free space by removing logs of deleted
    // topics.
    dir.set_room(room, left_to(if has_kept_logs { marks.hard } else { marks.soft }), left_to(marks.hard));

    let path = dir.path.display();
    let free_bytes = space.available;
    let needed_bytes = marks.soft.max(marks.hard).saturating_mul(HYSTERESIS_PERCENT) / 100;
    let remedy = "enlarge the disk, lower a topic's retention, or use `odradek records delete`; do not delete segment files manually";
    match room {
        Room::Enough => world.problems.end(
            ProblemKind::DiskFull,
            &path,
            format_args!("the log directory {path} has free space again"),
        ),
        Room::Little => {
            report_problem!(
                world,
                WARN,
                ProblemKind::DiskFull,
                ongoing = path,
                [partitions, free_bytes, needed_bytes],
                remedy = remedy,
                "the log directory {path} is nearly full: clients' records are refused"
            )
        }
        Room::None => {
            report_problem!(
                world,
                ERROR,
                ProblemKind::DiskFull,
                ongoing = path,
                [partitions, free_bytes, needed_bytes],
                remedy = remedy,
                "the log directory {path} is full: clients' records are refused, and replication has stopped"
            )
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_smaller_mark_counts_and_a_mark_is_left_behind_with_a_margin() {
        let config = LogManagerConfig::default();
        const GIB: u64 = 1 << 30;
        assert_eq!(RoomMarks::of(&config, 1000 * GIB), RoomMarks { soft: GIB, hard: GIB / 4 });
        assert_eq!(RoomMarks::of(&config, 100), RoomMarks { soft: 5, hard: 1 });
        let off = LogManagerConfig { free_soft_bytes: 0, free_hard_bytes: 0, ..config };
        assert_eq!(RoomMarks::of(&off, GIB).room(0, Room::None), Room::Enough);

        let marks = RoomMarks { soft: 1000, hard: 100 };
        for (available, before, expected) in [
            (1000, Room::Enough, Room::Enough),
            (999, Room::Enough, Room::Little),
            (1000, Room::Little, Room::Little),
            (1100, Room::Little, Room::Enough),
            (100, Room::Little, Room::Little),
            (99, Room::Enough, Room::None),
            (109, Room::None, Room::None),
            (110, Room::None, Room::Little),
            (5000, Room::None, Room::Enough),
        ] {
            assert_eq!(marks.room(available, before), expected, "{available} bytes after {before:?}");
        }
    }
}
