//! Builds a broker's reports of disk usage and replica sizes, which the controller uses for reassignment plans and the
//! balancer.
//!
//! A report lists all file systems, but only the replicas that have changed noticeably since they were last reported.
//! The tracker is given only the logs that may have changed, and visits the others only for a full report or when the
//! directories change.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use odradek_common::fs::DiskSpace;
use odradek_common::time::Instant;
use odradek_common::{Offset, TopicIdPartition, Uuid};
use odradek_metadata::plan::{DiskUsage, ReplicaUsage};

/// The maximum number of replicas in one report. Further changes follow in the next one.
pub const REPLICAS_PER_REPORT_MAX: usize = 10_000;
/// An in-sync replica is reported again once its size has changed by more than 1/64.
const CHANGE_PER_SIZE: u64 = 64;
/// The windows over which disk growth is averaged. The highest rate is reported.
const GROWTH_WINDOWS: [Duration; 3] = [Duration::from_secs(2), Duration::from_secs(60), Duration::from_secs(3_600)];
/// How much longer than `file.delete.delay.ms` the deletion of a log's files is assumed to take.
const REMOVAL_MARGIN: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, Debug)]
pub struct DirectorySample {
    pub id: Uuid,
    pub space: DiskSpace,
    /// Below this much free space, the directory rejects writes from clients.
    pub free_bytes_min: u64,
    /// The size of the restorable logs of deleted topics. They are removed when their space is needed, so it counts as
    /// free.
    pub kept_bytes: u64,
    pub is_cordoned: bool,
}

#[derive(Clone, Copy, Debug)]
pub struct LogSample {
    pub directory: Uuid,
    pub bytes: u64,
    pub is_in_sync: bool,
    /// The high watermark, set only for the leader of a durable topic.
    pub durable_high_watermark: Option<Offset>,
    /// `file.delete.delay.ms`
    pub delete_delay: Duration,
}

/// A log that may have changed, with its sample. The sample is `None` if the log is not open or is no longer on this
/// broker.
pub type SampledLog = (TopicIdPartition, Option<LogSample>);

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UsageChanges {
    /// The report's sequence number. 0 makes the controller discard all earlier reports.
    pub sequence: u64,
    pub disks: Vec<DiskUsage>,
    /// The replicas that have changed. `None` means that this broker no longer has an open log for a replica.
    pub replicas: Vec<(TopicIdPartition, Option<ReplicaUsage>)>,
    pub has_more: bool,
    pub high_watermarks: Vec<(TopicIdPartition, Offset)>,
}

/// Turns samples of directories and logs into incremental usage reports for the controller.
#[derive(Debug, Default)]
pub struct UsageTracker {
    sequence: u64,
    reported: BTreeMap<TopicIdPartition, ReplicaUsage>,
    /// Each reported high watermark, with the sequence number of its report.
    high_watermarks: BTreeMap<TopicIdPartition, (Offset, u64)>,
    /// The last sample of each log.
    logs: BTreeMap<TopicIdPartition, LogSample>,
    /// The device of each log directory. Logs in directories that are not listed count as absent.
    devices: BTreeMap<Uuid, u64>,
    /// The logs that may have unreported changes. The others have nothing to report, unless the next report is a full
    /// one or the directories change.
    unreported: BTreeSet<TopicIdPartition>,
    sampled_at: Option<Instant>,
    /// The growth rate of each device in bytes per second, for each of the `GROWTH_WINDOWS`.
    growth: BTreeMap<u64, [f64; GROWTH_WINDOWS.len()]>,
    /// `(device, size, deadline)` of each removed log whose files may still be on disk until that deadline.
    leaving: Vec<(u64, u64, Instant)>,
}

impl UsageTracker {
    /// Makes the next report a full one, because the controller may have missed a report.
    pub fn begin_anew(&mut self) {
        self.sequence = 0;
        self.reported.clear();
        self.high_watermarks.clear();
    }

    /// Returns true if any log's size has changed since the last report, so that the free space may have too.
    pub fn has_other_sizes(&self, changes: &[SampledLog]) -> bool {
        let differs = |(at, new): &SampledLog| new.map(|log| log.bytes) != self.logs.get(at).map(|log| log.bytes);
        self.sampled_at.is_none() || changes.iter().any(differs)
    }

    pub fn report(&mut self, directories: &[DirectorySample], changes: &[SampledLog], now: Instant) -> UsageChanges {
        let devices = BTreeMap::from_iter(directories.iter().map(|directory| (directory.id, directory.space.device)));
        if devices != self.devices || self.sequence == 0 {
            self.devices = devices;
            self.unreported.extend(self.logs.keys());
        }
        self.note_logs(changes, now);

        let mut devices = Vec::from_iter(self.devices.values().copied());
        devices.sort_unstable();
        devices.dedup();
        let mut replicas = Vec::from_iter(self.unreported.iter().filter_map(|at| self.new_usage(*at, &devices)));
        let mut marks = self.new_high_watermarks();
        // Report removed and new replicas first, so that frequently changing ones cannot starve them.
        replicas.sort_by_key(|(at, usage)| usage.map(|_| self.reported.contains_key(at)));
        let has_more = replicas.get(REPLICAS_PER_REPORT_MAX).is_some_and(|(at, _)| !self.reported.contains_key(at));
        self.unreported = replicas.iter().skip(REPLICAS_PER_REPORT_MAX).map(|(at, _)| *at).collect();
        self.unreported.extend(marks.iter().skip(REPLICAS_PER_REPORT_MAX).map(|(at, _)| *at));
        replicas.truncate(REPLICAS_PER_REPORT_MAX);
        marks.truncate(REPLICAS_PER_REPORT_MAX);

        for (at, usage) in &replicas {
            match usage {
                Some(usage) => self.reported.insert(*at, *usage),
                None => self.reported.remove(at),
            };
        }
        self.high_watermarks.extend(marks.iter().map(|(at, offset)| (*at, (*offset, self.sequence))));

        self.sequence += 1;
        let disks = devices.iter().filter_map(|device| self.disk(*device, directories)).collect();
        UsageChanges { sequence: self.sequence - 1, disks, replicas, has_more, high_watermarks: marks }
    }

    /// Returns a log's device and its last sample.
    fn log(&self, at: TopicIdPartition) -> Option<(u64, &LogSample)> {
        let log = self.logs.get(&at)?;
        Some((*self.devices.get(&log.directory)?, log))
    }

    /// Returns the replica's entry for the next report, or `None` if it has not changed enough. `devices` must be
    /// sorted.
    fn new_usage(&self, at: TopicIdPartition, devices: &[u64]) -> Option<(TopicIdPartition, Option<ReplicaUsage>)> {
        let Some((device, log)) = self.log(at) else { return self.reported.contains_key(&at).then_some((at, None)) };
        let usage = ReplicaUsage { disk: devices.binary_search(&device).ok()?, bytes: log.bytes };
        // A replica that is still catching up is reported on every change, to show its progress.
        let unnoticed = if log.is_in_sync { log.bytes / CHANGE_PER_SIZE } else { 0 };
        let is_alike = |old: &ReplicaUsage| old.disk == usage.disk && old.bytes.abs_diff(usage.bytes) <= unnoticed;
        (!self.reported.get(&at).is_some_and(is_alike)).then_some((at, Some(usage)))
    }

    /// Returns the high watermarks that have changed, least recently reported first.
    fn new_high_watermarks(&mut self) -> Vec<(TopicIdPartition, Offset)> {
        let mut changed = Vec::new();
        for at in &self.unreported {
            match self.log(*at).and_then(|(_, log)| log.durable_high_watermark) {
                // An empty log has nothing to lose, so a high watermark of 0 only revokes an earlier report.
                Some(new) if self.high_watermarks.get(at).map_or(Offset(0), |(old, _)| *old) == new => {}
                Some(new) => changed.push((*at, new)),
                None => _ = self.high_watermarks.remove(at),
            }
        }
        changed.sort_by_cached_key(|(at, _)| self.high_watermarks.get(at).map(|(_, sequence)| *sequence));
        changed
    }

    fn note_logs(&mut self, changes: &[SampledLog], now: Instant) {
        // Decay the growth rates by the elapsed time.
        let elapsed = self.sampled_at.replace(now).map_or(Duration::ZERO, |before| now.saturating_since(before));
        let windows = GROWTH_WINDOWS.map(|window| window.max(elapsed).as_secs_f64());
        for (rate, window) in self.growth.values_mut().flat_map(|rates| rates.iter_mut().zip(windows)) {
            *rate *= 1.0 - elapsed.as_secs_f64() / window;
        }

        self.leaving.retain(|(_, _, until)| *until > now);
        for (at, new) in changes {
            self.unreported.insert(*at);
            let old = match new {
                Some(new) => self.logs.insert(*at, *new),
                None => self.logs.remove(at),
            };
            let Some(old) = old else { continue };
            let Some(device) = self.devices.get(&new.unwrap_or(old).directory) else { continue };
            match new {
                None => self.leaving.push((*device, old.bytes, now + old.delete_delay + REMOVAL_MARGIN)),
                Some(new) if old.is_in_sync && new.is_in_sync => {
                    let grown = new.bytes as f64 - old.bytes as f64;
                    // The shortest window ignores shrinkage, so that one deleted segment cannot hide the current growth
                    // of other logs.
                    let changes = [grown.max(0.0), grown, grown];
                    for ((rate, bytes), window) in
                        self.growth.entry(*device).or_default().iter_mut().zip(changes).zip(windows)
                    {
                        *rate += bytes / window;
                    }
                }
                Some(_) => {}
            }
        }
    }

    /// Returns the directories whose file systems are more than `percent` full, have less than twice `free_bytes_min`
    /// free, or will soon be full.
    pub fn filling(&self, directories: &[DirectorySample], percent: u64) -> Vec<Uuid> {
        let is_filling = |one: &&DirectorySample| {
            self.disk(one.space.device, directories).is_some_and(|disk| disk.is_filling(percent))
        };
        directories.iter().filter(is_filling).map(|directory| directory.id).collect()
    }

    fn disk(&self, device: u64, directories: &[DirectorySample]) -> Option<DiskUsage> {
        let mut own = directories.iter().filter(|directory| directory.space.device == device);
        let space = own.clone().map(|directory| directory.space).min_by_key(|space| space.available)?;
        let total_bytes = space.capacity();
        let kept_bytes: u64 = own.clone().map(|directory| directory.kept_bytes).sum();
        Some(DiskUsage {
            total_bytes,
            free_bytes: space.available.saturating_add(kept_bytes).min(total_bytes),
            free_bytes_min: own.clone().map(|directory| directory.free_bytes_min).max()?,
            leaving_bytes: self.leaving.iter().filter(|(on, ..)| *on == device).map(|(_, bytes, _)| bytes).sum(),
            // The cast turns a negative rate into 0.
            growth_bytes_per_second: self
                .growth
                .get(&device)
                .into_iter()
                .flatten()
                .map(|rate| *rate as u64)
                .max()
                .unwrap_or(0),
            is_cordoned: own.all(|directory| directory.is_cordoned),
        })
    }
}

#[cfg(test)]
mod tests {
    use odradek_common::PartitionIndex;

    use super::*;

    fn directory(id: u8, device: u64, is_cordoned: bool) -> DirectorySample {
        let space = DiskSpace { total: 1_100, reserved: 100, available: 600, device, ..DiskSpace::default() };
        DirectorySample { id: Uuid([id; 16]), space, free_bytes_min: 0, kept_bytes: 0, is_cordoned }
    }

    fn at(partition: i32) -> TopicIdPartition {
        TopicIdPartition { topic_id: Uuid([9; 16]), partition: PartitionIndex(partition) }
    }

    fn log(partition: i32, bytes: u64) -> SampledLog {
        (at(partition), Some(sample(bytes)))
    }

    fn sample(bytes: u64) -> LogSample {
        LogSample {
            directory: Uuid([1; 16]),
            bytes,
            is_in_sync: true,
            durable_high_watermark: None,
            delete_delay: Duration::from_secs(60),
        }
    }

    fn report(tracker: &mut UsageTracker, logs: &[SampledLog], seconds: u64) -> UsageChanges {
        tracker.report(&[directory(1, 7, false)], logs, Instant(0) + Duration::from_secs(seconds))
    }

    fn sizes(changes: &UsageChanges) -> Vec<(i32, Option<u64>)> {
        changes.replicas.iter().map(|(at, usage)| (at.partition.0, usage.map(|usage| usage.bytes))).collect()
    }

    #[test]
    fn only_changes_are_reported_and_a_log_that_has_left_frees_its_space_later() {
        let tracker = &mut UsageTracker::default();
        assert_eq!(sizes(&report(tracker, &[log(0, 6_400), log(1, 0)], 0)), [(0, Some(6_400)), (1, Some(0))]);
        assert_eq!(sizes(&report(tracker, &[log(0, 6_450), log(1, 1)], 2)), [(1, Some(1))]);
        let left = report(tracker, &[(at(0), None)], 4);
        assert_eq!((sizes(&left), left.sequence, left.disks[0].leaving_bytes), (vec![(0, None)], 2, 6_450));
        tracker.begin_anew();
        let anew = report(tracker, &[], 70);
        assert_eq!((sizes(&anew), anew.sequence, anew.disks[0].leaving_bytes), (vec![(1, Some(1))], 0, 0));
    }

    #[test]
    fn a_report_is_bounded_and_the_rest_follows() {
        let tracker = &mut UsageTracker::default();
        let logs: Vec<_> = (0..REPLICAS_PER_REPORT_MAX as i32 + 5).map(|partition| log(partition, 1)).collect();
        let reports = [report(tracker, &logs, 0), report(tracker, &[], 2), report(tracker, &logs, 4)];
        let counts = reports.map(|one| (one.replicas.len(), one.has_more));
        assert_eq!(counts, [(REPLICAS_PER_REPORT_MAX, true), (5, false), (0, false)]);
    }

    #[test]
    fn an_idle_log_is_looked_at_again_only_when_the_directories_change() {
        let tracker = &mut UsageTracker::default();
        report(tracker, &[log(0, 10)], 0);
        assert_eq!(tracker.unreported.len(), 0);
        assert!(!tracker.has_other_sizes(&[log(0, 10)]) && tracker.has_other_sizes(&[log(0, 11)]));
        let with_another = tracker.report(&[directory(1, 7, false), directory(2, 3, false)], &[], Instant(0));
        assert_eq!(with_another.replicas[0].1.map(|usage| usage.disk), Some(1));
        assert_eq!(sizes(&tracker.report(&[directory(2, 3, false)], &[], Instant(0))), [(0, None)]);
        assert_eq!(sizes(&report(tracker, &[], 2)), [(0, Some(10))]);
    }

    #[test]
    fn directories_on_one_file_system_share_their_space() {
        let directories = [directory(1, 7, true), directory(2, 7, false), directory(3, 8, true)];
        let disks = UsageTracker::default().report(&directories, &[], Instant(0)).disks;
        let disks = Vec::from_iter(disks.iter().map(|disk| (disk.total_bytes, disk.free_bytes, disk.is_cordoned)));
        assert_eq!(disks, [(1_000, 600, false), (1_000, 600, true)]);
    }

    #[test]
    fn growth_counts_at_once_and_is_remembered_for_an_hour() {
        let tracker = &mut UsageTracker::default();
        let directories = [directory(1, 7, false), directory(2, 8, false)];
        let mut growth = |bytes: [u64; 2], seconds| {
            let now = Instant(0) + Duration::from_secs(seconds);
            let disks = tracker.report(&directories, &[log(0, bytes[0]), log(1, bytes[1])], now).disks;
            (disks[0].growth_bytes_per_second, tracker.filling(&directories, 80))
        };
        assert_eq!(growth([0, 5_000], 0), (0, vec![]));
        assert_eq!(growth([2_000, 0], 2), (1_000, vec![Uuid([1; 16])]), "retention of another log hides nothing");
        growth([3_603_000, 0], 4);
        let later = (3..=300).map(|step| growth([3_603_000, 0], 2 * step).0).min();
        assert_eq!(later, Some(846), "ten minutes after 3.6 MB");
        assert_eq!(UsageTracker::default().filling(&directories, 39).len(), 2, "they are 40 % full");
    }

    #[test]
    fn a_high_watermark_is_reported_when_it_is_news_to_the_controller() {
        let tracker = &mut UsageTracker::default();
        let reported = |tracker: &mut UsageTracker, offset: Option<i64>| {
            let logs = [(at(0), Some(LogSample { durable_high_watermark: offset.map(Offset), ..sample(1) }))];
            report(tracker, &logs, 0).high_watermarks.first().map(|(_, offset)| offset.0)
        };
        let offsets =
            [Some(0), Some(5), Some(5), Some(0), Some(6), None, Some(6)].map(|offset| reported(tracker, offset));
        assert_eq!(offsets, [None, Some(5), None, Some(0), Some(6), None, Some(6)]);
        tracker.begin_anew();
        assert_eq!(reported(tracker, Some(6)), Some(6));
    }

    #[test]
    fn a_copy_is_no_growth() {
        for (is_in_sync, expected) in [(true, 100), (false, 0)] {
            let tracker = &mut UsageTracker::default();
            let grown = |time: u64| (at(0), Some(LogSample { is_in_sync, ..sample(time * 100) }));
            let reports = (0..300).map(|time| report(tracker, &[grown(time)], time));
            let all: Vec<_> = reports.collect();
            assert_eq!(all[299].disks[0].growth_bytes_per_second, expected);
        }
    }
}
