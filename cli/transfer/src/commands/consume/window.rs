//! Converts `--from`, `--until` and `--follow` to a range of offsets in each partition.
//!
//! Producers set the timestamps, so these can be in any order. A start time still gives an offset before which no record
//! is that recent. An end time gives none, and the reader must test each record with [`ReadWindow::has_time`].

use std::collections::BTreeMap;

use odradek_client::error::ClientError;
use odradek_client::kafka::TopicClient;
use odradek_client::kafka::bounds::{LogBounds, ReadGap, ReadGaps, TopicBounds};
use odradek_client::kafka::consumer::{ENDLESS, PartitionRanges, no_offset};
use odradek_client::text::time;
use odradek_terminal::output;

use crate::args::StartPosition;

type PartitionOffsets = BTreeMap<i32, i64>;

#[derive(Clone, Copy, Debug)]
pub struct ReadWindow {
    pub from: StartPosition,
    pub until: Option<StartPosition>,
    /// True if the window may extend beyond the current records, so that the reader waits for new ones.
    pub follows: bool,
}

impl ReadWindow {
    pub fn check(&self) -> Result<(), ClientError> {
        let (from, until) = match (self.from, self.until) {
            (StartPosition::Time(from), Some(StartPosition::Time(until))) if until < from => {
                (time::both(from), time::both(until))
            }
            (StartPosition::Offset(from), Some(StartPosition::Offset(until))) if until < from => {
                (from.to_string(), until.to_string())
            }
            _ => return Ok(()),
        };
        Err(ClientError::usage(format!("--until {until} is before --from {from}; swap them")))
    }

    /// Describes the window's start and end times as they were parsed. Returns `None` if neither bound is a time.
    pub fn times(&self) -> Option<String> {
        let ends = [("from", Some(self.from)), ("until", self.until)].into_iter();
        let times = ends.filter_map(|(word, position)| match position? {
            StartPosition::Time(at) => Some(format!("{word} {}", time::both(at))),
            _ => None,
        });
        times.reduce(|from, until| format!("{from} {until}"))
    }

    /// Returns true if `timestamp` is neither before the start time nor at or after the end time.
    #[inline]
    pub fn has_time(&self, timestamp: i64) -> bool {
        !matches!(self.from, StartPosition::Time(from) if timestamp < from)
            && !matches!(self.until, Some(StartPosition::Time(until)) if timestamp >= until)
    }

    /// Returns the time at which a window with `--follow --until TIME` ends.
    pub fn closes_at_ms(&self) -> Option<i64> {
        match self.until {
            Some(StartPosition::Time(until)) if self.follows => Some(until),
            _ => None,
        }
    }

    /// Returns true if the window has no end offset: it never ends, or ends only at a wall-clock time.
    pub fn is_open(&self) -> bool {
        self.follows && matches!(self.until, None | Some(StartPosition::Time(_)))
    }

    /// Returns the window's range in each log of `bounds`, and the gaps that may hide some of its records.
    pub async fn resolve(
        &self,
        cluster: &mut TopicClient,
        bounds: TopicBounds,
    ) -> Result<(PartitionRanges, ReadGaps), ClientError> {
        let starts = match self.from {
            StartPosition::Latest => each_log(&bounds, |log| log.end),
            from => locate(cluster, from, &bounds).await?,
        };
        if let StartPosition::Offset(offset) = self.from {
            check_offset(&cluster.topic, offset, &bounds)?;
        }
        let mut ends = match self.until {
            _ if self.is_open() => each_log(&bounds, |_| ENDLESS),
            None | Some(StartPosition::Time(_)) => each_log(&bounds, |log| log.high_watermark),
            Some(until) => locate(cluster, until, &bounds).await?,
        };

        let TopicBounds { logs, mut gaps } = bounds;
        if self.follows && matches!(self.until, Some(StartPosition::Offset(_))) {
            // The reader waits for its last offset anyway, so an unconfirmed end hides nothing.
            gaps.retain(|partition, _| !logs.contains_key(partition));
        } else if !self.follows {
            // An unconfirmed end hides nothing from a window that ends before it.
            gaps.retain(|partition, _| match (logs.get(partition), self.until) {
                (None, _) => true,
                (Some(log), Some(StartPosition::Offset(until))) => until > log.high_watermark,
                (Some(log), _) => ends[partition] >= log.high_watermark,
            });
            let behind =
                logs.iter().map(|(partition, log)| (*partition, log.end..log.high_watermark.min(ends[partition])));
            let behind: PartitionRanges = behind.filter(|(_, offsets)| !offsets.is_empty()).collect();
            for partition in cluster.hiding_transactions(behind.clone()).await? {
                gaps.entry(partition).or_insert(ReadGap::OpenTransaction);
            }
            note_open_transactions(&cluster.topic, behind.keys().filter(|index| !gaps.contains_key(*index)).collect());
            ends.iter_mut().for_each(|(partition, end)| *end = logs[partition].end.min(*end));
        }
        Ok((ends.into_iter().map(|(partition, end)| (partition, starts[&partition]..end)).collect(), gaps))
    }
}

fn each_log(bounds: &TopicBounds, offset: impl Fn(&LogBounds) -> i64) -> PartitionOffsets {
    bounds.logs.iter().map(|(partition, log)| (*partition, offset(log))).collect()
}

async fn locate(
    cluster: &mut TopicClient,
    position: StartPosition,
    bounds: &TopicBounds,
) -> Result<PartitionOffsets, ClientError> {
    Ok(match position {
        StartPosition::Earliest => each_log(bounds, |log| log.start),
        StartPosition::Latest => each_log(bounds, |log| log.high_watermark),
        StartPosition::Offset(offset) => each_log(bounds, |_| offset),
        StartPosition::Time(time) => cluster.offsets_within(bounds, time).await?,
    })
}

fn check_offset(topic: &str, offset: i64, bounds: &TopicBounds) -> Result<(), ClientError> {
    for (partition, log) in &bounds.logs {
        let is_end_confirmed = !bounds.gaps.contains_key(partition);
        if offset < log.start || offset > log.high_watermark && is_end_confirmed {
            return Err(no_offset(topic, *partition, offset, log.start..log.high_watermark));
        }
    }
    Ok(())
}

fn note_open_transactions(topic: &str, partitions: Vec<&i32>) {
    if !partitions.is_empty() {
        output::note(&format!(
            "an open transaction hides the newest records of {}; `odradek txn list` shows it, and --isolation \
             read-uncommitted reads past it",
            output::some_of(partitions.iter().map(|partition| format!("{topic}-{partition}")))
        ));
    }
}
