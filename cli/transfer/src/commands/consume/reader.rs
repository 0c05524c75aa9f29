//! Reads the records that the flags of `consume` or `topic copy` select, including those of partitions that come back
//! online while it runs. A read without an end offset also includes partitions that are added.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use odradek_client::error::ClientError;
use odradek_client::kafka::bounds::{LEADER_CHANGE_TIMEOUT, ReadGap, ReadGaps, check_gaps};
use odradek_client::kafka::consumer::{Consumer, ENDLESS, FetchLimits, FetchedRecords, PartitionRanges};
use odradek_client::kafka::watcher::TopicWatcher;
use odradek_terminal::output;

use super::decoding::RecordDecoder;
use super::filter::ConsumeFilter;
use super::gaps::GapRetries;
use super::progress::ReadProgress;
use super::tail::{TailRecords, TailSearch};
use super::window::ReadWindow;
use crate::args::StartPosition;
use crate::args::records::SelectionArgs;
use crate::commands::Context;

/// How long a reader sleeps before it checks again, while it waits for unreadable partitions or has none to fetch from.
const IDLE_INTERVAL: Duration = Duration::from_millis(200);
/// Small fetches keep the memory of `--tail` close to the size of its result.
const TAIL_FETCH_LIMITS: FetchLimits = FetchLimits { bytes_max: 1 << 20, partition_bytes_max: 1 << 20 };

pub struct TopicReader {
    pub consumer: Consumer,
    pub progress: ReadProgress,
    /// True if a consumer group assigns this reader's partitions, including new ones.
    pub is_group_member: bool,
    pub decoder: Option<RecordDecoder>,
    selection: SelectionArgs,
    pub filter: ConsumeFilter,
    window: ReadWindow,
    /// The offset range of `window` in each selected partition, as far as it could be read.
    ranges: PartitionRanges,
    retries: GapRetries,
    /// The high watermark that each partition had when an open transaction first hid its records. The read ends there,
    /// because later transactions could keep it waiting for ever.
    awaited_ends: BTreeMap<i32, i64>,
    /// The partitions in which a group member has stopped before a record that `--until TIME` excludes.
    stopped_at_time: BTreeSet<i32>,
    /// The records that `--tail` has found and not returned yet.
    tail_records: TailRecords,
    /// Where reading starts in a partition that was not readable at first.
    late_start: StartPosition,
    /// The partitions to which a group restricts the reader, each with its committed offset.
    resumed: Option<BTreeMap<i32, Option<i64>>>,
    watcher: TopicWatcher,
    /// The topic's partition count. It is updated only by `read_added_partitions`.
    partition_count: usize,
    opened_ms: i64,
    /// The number of records that `--max-messages` still allows.
    records_left: u64,
}

impl TopicReader {
    pub async fn open(
        context: &Context,
        topic: &str,
        selection: &SelectionArgs,
        mut window: ReadWindow,
    ) -> Result<Self, ClientError> {
        let filter = ConsumeFilter::new(&selection.filter)?;
        window.check()?;
        let cluster = context.topic(topic).await?;
        cluster.select_partitions(&selection.partition)?;

        let opened_ms = context.world.timestamp().0;
        window.follows &= window.closes_at_ms().is_none_or(|until| opened_ms < until);
        let late_start =
            if window.from == StartPosition::Latest { StartPosition::Time(opened_ms) } else { window.from };
        let mut reader = Self {
            progress: ReadProgress::new(&context.world),
            is_group_member: false,
            decoder: None,
            selection: selection.clone(),
            filter,
            window,
            ranges: PartitionRanges::new(),
            retries: GapRetries::start(&cluster, ReadGaps::new(), window.follows),
            awaited_ends: BTreeMap::new(),
            stopped_at_time: BTreeSet::new(),
            tail_records: TailRecords::default(),
            late_start,
            resumed: None,
            watcher: TopicWatcher::start(&cluster),
            partition_count: cluster.partitions.len(),
            opened_ms,
            records_left: selection.max_messages.unwrap_or(u64::MAX),
            consumer: Consumer::new(cluster, selection.isolation),
        };

        if let Some(times) = window.times() {
            reader.progress.note(&format!("reading {topic} {times}"));
        }

        let partitions = reader.partitions();
        let (ranges, gaps) = reader.resolve(window, &partitions, LEADER_CHANGE_TIMEOUT).await?;
        reader.retries = GapRetries::start(&reader.consumer.cluster, gaps, window.follows);
        reader.ranges = ranges.clone();
        reader.assign(ranges);
        Ok(reader)
    }

    /// Waits up to `--timeout` for the partitions that cannot be read completely, without reading the others.
    pub async fn await_gaps(&mut self) -> Result<(), ClientError> {
        let retries = self.consumer.cluster.brokers.retries();
        while self.retries.is_waiting() && !retries.is_over() {
            self.consumer.cluster.brokers.world.sleep(IDLE_INTERVAL).await;
            self.retry_gaps().await?;
        }
        if !self.window.follows {
            self.retries.give_up();
        }
        Ok(())
    }

    /// Fails if some of the selected records could not be read.
    pub fn check_gaps(&self) -> Result<(), ClientError> {
        let mut gaps = self.retries.gaps.clone();
        gaps.retain(|partition, _| self.is_assigned(*partition));
        check_gaps(self.topic(), &gaps)
    }

    /// Returns the partitions that the flags select.
    pub fn partitions(&self) -> Vec<i32> {
        let named = &self.selection.partition;
        (0..self.partition_count as i32).filter(|index| named.is_empty() || named.contains(index)).collect()
    }

    /// Restricts the reader to `partitions`, starting at the `committed` offsets where there are any. Returns the start
    /// offsets.
    pub fn resume(&mut self, partitions: &[i32], committed: &BTreeMap<i32, i64>) -> BTreeMap<i32, i64> {
        self.resumed = Some(partitions.iter().map(|index| (*index, committed.get(index).copied())).collect());
        // `retry_gaps` adds the other partitions once their offsets are known.
        let is_resolved = |index: &&i32| self.ranges.contains_key(*index) || !self.retries.gaps.contains_key(*index);
        let partitions = Vec::from_iter(partitions.iter().filter(is_resolved).copied());

        let of_new_partition = 0..if self.window.is_open() { ENDLESS } else { 0 };
        let range = |partition: &i32| {
            let window = self.ranges.entry(*partition).or_insert(of_new_partition.clone());
            (*partition, committed.get(partition).copied().unwrap_or(window.start)..window.end)
        };
        let ranges: PartitionRanges = partitions.iter().map(range).collect();
        let starts = ranges.iter().map(|(partition, range)| (*partition, range.start)).collect();
        self.assign(ranges);
        starts
    }

    /// Returns the next matching records, which may be an empty list, or `None` at the end.
    pub async fn next(&mut self) -> Result<Option<Vec<FetchedRecords>>, ClientError> {
        let mut records_left = self.records_left;
        let found = if records_left == 0 { None } else { self.next_unlimited().await? };
        let found = found.map(|found| self.limit_to(&mut records_left, found));
        self.records_left = records_left;
        Ok(found)
    }

    /// Like `next`, but ignores `--max-messages`. It is for callers that share that limit among several readers by
    /// calling `limit_to`.
    pub async fn next_unlimited(&mut self) -> Result<Option<Vec<FetchedRecords>>, ClientError> {
        if let Some(count) = self.selection.tail.take() {
            self.tail_records = self.tail(count as usize).await?;
        }
        match self.tail_records.next_part() {
            Some(found) => Ok(Some(found)),
            None => self.fetch().await,
        }
    }

    pub fn limit_to(&mut self, records_left: &mut u64, mut found: Vec<FetchedRecords>) -> Vec<FetchedRecords> {
        for fetched in &mut found {
            fetched.truncate(usize::try_from(*records_left).unwrap_or(usize::MAX));
            *records_left -= fetched.records.len() as u64;
            self.progress.matches += fetched.records.len() as u64;
        }
        found
    }

    pub fn topic(&self) -> &str {
        &self.consumer.cluster.topic
    }

    /// Reports how many records a search has read and found, where that is informative.
    pub fn summarize(&mut self, is_complete: bool) {
        if !self.stopped_at_time.is_empty() {
            let partitions = self.stopped_at_time.iter().map(|partition| format!("{}-{partition}", self.topic()));
            output::note(&format!(
                "warning: the group has stopped in {} at the first record that is too late for --until; records with \
                 earlier times may follow it, and --peek prints them",
                output::some_of(partitions)
            ));
        }
        let is_complete = is_complete && self.check_gaps().is_ok() && self.stopped_at_time.is_empty();
        if !is_complete || !self.selection.filter.is_empty() || self.progress.matches == 0 {
            self.progress.note(&self.progress.text(is_complete));
        }
    }

    fn assign(&mut self, ranges: PartitionRanges) {
        self.consumer.assign(ranges);
        let lengths = self.consumer.unread().values().map(|range| range.end.abs_diff(range.start));
        self.progress.offsets_total = (!self.window.follows).then(|| lengths.sum());
    }

    async fn fetch(&mut self) -> Result<Option<Vec<FetchedRecords>>, ClientError> {
        self.consumer.check_topic(self.watcher.topic_id())?;
        self.read_added_partitions();
        self.retry_gaps().await?;
        self.close_if_due().await?;

        self.progress.redraw_if_due();
        if self.window.follows && self.consumer.is_caught_up() {
            let has_skipped = self.window.from == StartPosition::Latest && !self.is_group_member;
            self.progress.announce_wait(&self.consumer.cluster.topic, has_skipped);
        }

        let Some(mut found) = self.consumer.next().await? else {
            let awaits_gap = self.retries.is_waiting() && self.check_gaps().is_err();
            if !self.window.is_open() && !awaits_gap {
                return Ok(None);
            }
            self.consumer.cluster.brokers.world.sleep(IDLE_INTERVAL).await;
            return Ok(Some(Vec::new()));
        };

        for fetched in &mut found {
            self.stop_member_at_end_time(fetched);
            self.progress.count(fetched);
            self.select(fetched).await?;
        }
        Ok(Some(found))
    }

    /// Finds the newest `count` matches among the current records. Records that arrive later are left to `fetch`.
    async fn tail(&mut self, count: usize) -> Result<TailRecords, ClientError> {
        self.await_gaps().await?;
        self.late_start = StartPosition::Time(self.opened_ms);

        let partitions = Vec::from_iter(self.consumer.unread().keys().copied());
        let isolation = self.consumer.isolation;
        let bounds = self.consumer.cluster.bounds(isolation, &partitions, LEADER_CHANGE_TIMEOUT).await?;
        let mut unreadable = bounds.gaps.clone();
        unreadable.retain(|partition, _| !bounds.logs.contains_key(partition));
        check_gaps(self.topic(), &unreadable)?;
        let split = self.consumer.unread().iter().map(|(partition, range)| {
            let end = bounds.logs[partition].end.clamp(range.start, range.end);
            ((*partition, range.start..end), (*partition, end..range.end))
        });
        let (current, later) = split.unzip();

        let mut search = TailSearch::new(count, current);
        self.consumer.limit(TAIL_FETCH_LIMITS);
        while let Some(ranges) = search.next_round() {
            self.consumer.assign(ranges);
            while let Some(found) = self.consumer.next().await? {
                for mut fetched in found {
                    self.progress.count(&fetched);
                    self.select(&mut fetched).await?;
                    search.add(&fetched);
                }
                self.progress.redraw_if_due();
            }
            if let Some(oldest) = search.end_round() {
                search.skip_before(&self.consumer.cluster.offsets_within(&bounds, oldest.0).await?);
            }
        }

        self.consumer.limit(FetchLimits::default());
        self.consumer.assign(later);
        Ok(search.finish())
    }

    /// Keeps the records that have the window's times and match the filters.
    async fn select(&mut self, fetched: &mut FetchedRecords) -> Result<(), ClientError> {
        // For a group, `--from` only stands in for a missing offset.
        let from = if self.resumed.is_some() { StartPosition::Earliest } else { self.window.from };
        let window = ReadWindow { from, ..self.window };
        fetched.records.retain(|record| window.has_time(record.timestamp.0));
        if let Some(decoder) = &mut self.decoder {
            return decoder.retain(fetched, |record| self.filter.matches(record)).await;
        }
        fetched.records.retain(|record| self.filter.matches_stored(record));
        Ok(())
    }

    fn is_assigned(&self, partition: i32) -> bool {
        self.resumed.as_ref().is_none_or(|resumed| resumed.contains_key(&partition))
    }

    async fn resolve(
        &mut self,
        window: ReadWindow,
        partitions: &[i32],
        retry_timeout: Duration,
    ) -> Result<(PartitionRanges, ReadGaps), ClientError> {
        let mut bounds = self.consumer.cluster.bounds(self.consumer.isolation, partitions, retry_timeout).await?;
        for (partition, log) in &mut bounds.logs {
            if let Some(end) = self.awaited_ends.get(partition) {
                log.high_watermark = log.high_watermark.min(*end);
                log.end = log.end.min(*end);
            }
        }

        let logs = bounds.logs.clone();
        let (ranges, gaps) = window.resolve(&mut self.consumer.cluster, bounds).await?;
        let hidden = gaps.iter().filter(|(_, gap)| **gap == ReadGap::OpenTransaction);
        self.awaited_ends.extend(hidden.map(|(partition, _)| (*partition, logs[partition].high_watermark)));
        Ok((ranges, gaps))
    }

    /// Starts reading the partitions that have come back, and extends the ranges of those whose end has advanced.
    async fn retry_gaps(&mut self) -> Result<(), ClientError> {
        let partitions = self.retries.take_due();
        if partitions.is_empty() {
            return Ok(());
        }
        self.consumer.cluster.refresh_leaders().await?;
        self.consumer.check_topic(self.consumer.cluster.topic_id)?;
        let window = ReadWindow { from: self.late_start, ..self.window };
        let (ranges, gaps) = self.resolve(window, &partitions, Duration::ZERO).await?;
        self.retries.gaps = gaps;

        let mut unread = self.consumer.unread().clone();
        for (partition, range) in ranges {
            let known = self.ranges.get(&partition).cloned();
            if known.as_ref().is_some_and(|known| known.end >= range.end) {
                continue;
            }
            self.ranges.insert(partition, known.as_ref().map_or(range.start, |known| known.start)..range.end);
            if !self.is_assigned(partition) {
                continue;
            }

            // Continue after the offsets that have been read already.
            let committed = self.resumed.as_ref().and_then(|resumed| resumed[&partition]);
            let first = committed.unwrap_or(range.start);
            let next = known.map_or(first, |known| first.max(known.end));
            unread.entry(partition).or_insert(next..next).end = range.end;
        }
        if unread != *self.consumer.unread() {
            self.consumer.assign(unread);
        }
        Ok(())
    }

    /// Starts reading partitions that were added to the topic, unless the read has an end offset or a group assigns
    /// them. All their records are newer than the command, so they are read from the beginning.
    fn read_added_partitions(&mut self) {
        let count = self.watcher.partition_count();
        if count <= self.partition_count || !self.window.is_open() || self.is_group_member {
            return;
        }
        let first_new = std::mem::replace(&mut self.partition_count, count) as i32;
        let added = self.partitions().into_iter().filter(|partition| *partition >= first_new);
        let mut ranges: PartitionRanges = added.map(|partition| (partition, 0..ENDLESS)).collect();
        self.ranges.extend(ranges.clone());
        ranges.extend(self.consumer.unread().clone());
        self.assign(ranges);
    }

    /// Stops a group member at a partition's first record at or after `--until TIME`. It cannot skip that record, because
    /// it commits its position.
    fn stop_member_at_end_time(&mut self, fetched: &mut FetchedRecords) {
        if self.is_group_member
            && let Some(StartPosition::Time(until)) = self.window.until
            && let Some(index) = fetched.records.iter().position(|record| record.timestamp.0 >= until)
        {
            fetched.truncate(index);
            self.stopped_at_time.insert(fetched.partition);
            self.consumer.stop_reading(fetched.partition);
            self.retries.gaps.remove(&fetched.partition);
        }
    }

    /// For `--follow --until TIME`, fixes each partition's end offset once that time has passed.
    async fn close_if_due(&mut self) -> Result<(), ClientError> {
        if self.window.closes_at_ms().is_none_or(|until| self.consumer.cluster.brokers.world.timestamp().0 < until) {
            return Ok(());
        }
        self.window.follows = false;
        let mut unread = self.consumer.unread().clone();
        let partitions: Vec<i32> = self.ranges.keys().copied().collect();
        let closed = ReadWindow { from: StartPosition::Latest, ..self.window };
        let (closed, gaps) = self.resolve(closed, &partitions, self.consumer.cluster.brokers.timeout).await?;
        for (partition, range) in unread.iter_mut().chain(&mut self.ranges) {
            range.end = closed.get(partition).map_or(range.start, |closed| closed.end);
        }
        self.retries.gaps.retain(|partition, _| !self.ranges.contains_key(partition));
        self.retries.gaps.extend(gaps);
        if self.awaited_ends.is_empty() || self.is_group_member {
            self.retries.give_up();
        } else {
            self.retries = GapRetries::start(&self.consumer.cluster, self.retries.gaps.clone(), false);
        }
        self.assign(unread);
        Ok(())
    }
}
