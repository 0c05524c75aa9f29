//! Scripted tests of the share coordinator. The scripts (`tests/scripts/share_state/*.txt`) list commands, each followed by its
//! expected output: `= reply`, `+ offset record` and `! effect`. `UPDATE_EXPECT=1` rewrites the output.
//!
//! A key is a group, or `GROUP/TOPIC` with the number of a topic. Topic 9 does not exist. A range is `FIRST-LAST:STATE:COUNT`.
//! A snapshot is due after three updates, and a record takes three ranges. Records are committed at once, except between `hold` and
//! `release`. The log is pruned as the shard asks.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::sync::Arc;
use std::time::Duration;

use odradek_broker_core::coordinator::memory_log::MemoryLog;
use odradek_broker_core::coordinator::{Completion, Runtime, RuntimeConfig, Shard as _, Ticket};
use odradek_broker_core::share_state::{
    DeliveryState, ShareKey, ShareStateConfig, ShareStateEffect, ShareStateOperation, ShareStateRecord,
    ShareStateRequest, ShareStateShard, ShareStateWrite, StateRange, StateRanges,
};
use odradek_common::rng::{Rng, SplitMix64};
use odradek_common::time::Now;
use odradek_common::{ErrorCode, LeaderEpoch, Offset, PartitionIndex, TopicIdPartition, Uuid};
use odradek_records::{Batch, Batches, Compression};

const BYTES_MAX: usize = 1 << 20;

struct Bench {
    runtime: Runtime<ShareStateShard>,
    log: MemoryLog,
    rng: SplitMix64,
    now: Now,
    next_ticket: u64,
    is_held: bool,
    committed: Offset,
    /// The output covers the records below it.
    shown: Offset,
}

fn runtime() -> Runtime<ShareStateShard> {
    let shard = ShareStateShard::new(ShareStateConfig { updates_per_snapshot: 3, record_ranges_max: 3 });
    let write_timeout = Duration::from_secs(5);
    Runtime::new(
        shard,
        RuntimeConfig { write_timeout, batch_bytes_max: BYTES_MAX, compression: Compression::default() },
    )
}

impl Bench {
    fn new() -> Self {
        let mut bench = Self {
            runtime: runtime(),
            log: MemoryLog::default(),
            rng: SplitMix64::new(1),
            now: Now::default(),
            next_ticket: 0,
            is_held: false,
            committed: Offset::ZERO,
            shown: Offset::ZERO,
        };
        bench.run("load");
        bench
    }

    fn run(&mut self, line: &str) -> String {
        let words: Vec<&str> = line.split_whitespace().collect();
        let mut done = Vec::new();
        match words[..] {
            ["hold" | "release"] => self.is_held = line == "hold",
            ["refuse", error] => self.log.refuse = ErrorCode::from_name(error),
            ["accept"] => self.log.refuse = None,
            ["load"] => self.load(),
            // A new leader lacks the records from this offset on.
            ["load", end] => {
                self.log.end = number(end);
                self.log.batches.retain(|bytes| batch(bytes).header.base_offset.0 < number(end));
                self.load();
            }
            ["wait", seconds] => {
                self.now.instant = self.now.instant + Duration::from_secs(number(seconds) as u64);
                self.now.wall.0 += number(seconds) * 1_000;
                done = self.runtime.on_time(self.now, &mut self.rng, &mut self.log);
            }
            _ => {
                self.next_ticket += 1;
                done = self.runtime.request(
                    Ticket(self.next_ticket),
                    request(&words),
                    self.now,
                    &mut self.rng,
                    &mut self.log,
                );
            }
        }
        if !self.is_held {
            self.committed = Offset(self.log.end);
            done.extend(self.runtime.on_high_watermark(self.committed, self.now, &mut self.rng, &mut self.log));
        }
        self.output(done, matches!(words[0], "read" | "summary" | "settled"))
    }

    fn load(&mut self) {
        self.runtime = runtime();
        for batch in &self.log.batches {
            self.runtime.load(batch.clone(), BYTES_MAX).expect("a good log");
        }
        self.runtime.loaded(Offset(self.log.end), self.committed, self.now, &mut self.rng, &mut self.log);
    }

    fn output(&mut self, done: Vec<Completion<ShareStateShard>>, shows_state: bool) -> String {
        let mut out = String::new();
        for (_, reply) in done {
            let _ = match reply {
                Ok(Ok(reply)) if shows_state => {
                    let state = reply.summary;
                    let position = position_text(state.start_offset, state.delivery_complete_count, &reply.ranges);
                    writeln!(out, "= epoch={} {position}", state.state_epoch)
                }
                Ok(Ok(_)) => writeln!(out, "= done"),
                Ok(Err(error)) => writeln!(out, "= {error}"),
                Err(error) => writeln!(out, "= {error}"),
            };
        }
        for batch in self.log.batches.iter().map(batch).filter(|batch| batch.header.base_offset >= self.shown) {
            for record in batch.records(BYTES_MAX).expect("records").map(|record| record.expect("a record")) {
                let read = ShareStateShard::decode(record.key, record.value).expect("a known record");
                let _ = writeln!(out, "+ {} {} {}", record.offset, read.key.group, record_text(&read));
            }
        }
        self.shown = Offset(self.log.end);
        for effect in self.runtime.take_effects() {
            let _ = match effect {
                ShareStateEffect::Prune(start) => {
                    self.log.batches.retain(|bytes| batch(bytes).header.last_offset() >= start);
                    writeln!(out, "! prune below {start}")
                }
                ShareStateEffect::CheckTopics(ids) => {
                    writeln!(out, "! check topics {:?}", Vec::from_iter(ids.iter().map(|id| id.0[0])))
                }
            };
        }
        out
    }
}

fn request(words: &[&str]) -> ShareStateRequest {
    let topic_id = |topic: &str| Uuid([number(topic) as u8; 16]);
    let named: BTreeMap<&str, &str> = words.iter().filter_map(|word| word.split_once('=')).collect();
    let value = |name: &str, default: i64| named.get(name).map_or(default, |text| number(text));
    let state_epoch = value("epoch", 1) as i32;
    let leader_epoch = LeaderEpoch(value("leader", 0) as i32);
    let start_offset = Offset(value("start", -1));
    let operation = match words[0] {
        "init" | "ensure" => {
            let finished = words.iter().filter(|word| word.contains(':')).map(|word| range(word)).collect();
            ShareStateOperation::Initialize {
                state_epoch,
                start_offset,
                finished,
                keeps_existing: words[0] == "ensure",
            }
        }
        "read" => ShareStateOperation::Read(leader_epoch),
        "write" => ShareStateOperation::Write(ShareStateWrite {
            state_epoch,
            leader_epoch,
            start_offset,
            delivery_complete_count: value("complete", 0) as i32,
            ranges: words.iter().filter(|word| word.contains(':')).map(|word| range(word)).collect(),
        }),
        "delete" => ShareStateOperation::Delete,
        "summary" | "settled" => ShareStateOperation::Summary { with_settled: words[0] == "settled" },
        "remove" => return ShareStateRequest::RemoveTopics(Arc::new(BTreeSet::from([topic_id(words[1])]))),
        other => panic!("no command `{other}`"),
    };
    let (group, topic) = words[1].split_once('/').unwrap_or((words[1], "1"));
    let partition =
        TopicIdPartition { topic_id: topic_id(topic), partition: PartitionIndex(value("partition", 0) as i32) };
    let partition_exists = topic != "9" && !words.contains(&"deleted");
    ShareStateRequest::Operate { key: ShareKey { group: group.into(), partition }, operation, partition_exists }
}

fn number(text: &str) -> i64 {
    text.parse().expect("a number")
}

fn batch(bytes: &bytes::Bytes) -> Batch {
    Batches::new(bytes.clone()).next().expect("a batch").expect("a good batch")
}

fn range(text: &str) -> StateRange {
    let parts: Vec<&str> = text.split(['-', ':']).collect();
    let state = (0..5).filter_map(DeliveryState::from_id).find(|state| format!("{state:?}") == parts[2]);
    StateRange {
        first: Offset(number(parts[0])),
        last: Offset(number(parts[1])),
        state: state.expect("a state"),
        delivery_count: number(parts[3]) as i16,
    }
}

fn position_text(start: Offset, complete: i32, ranges: &[StateRange]) -> String {
    let ranges = ranges.iter().map(|one| format!(" {}-{}:{:?}:{}", one.first, one.last, one.state, one.delivery_count));
    format!("start={start} complete={complete}{}", ranges.collect::<String>())
}

fn record_text(record: &ShareStateRecord) -> String {
    let Some(value) = &record.value else { return "tombstone".to_owned() };
    let kind = match value.snapshot {
        Some(header) if header.created == header.written => format!("snapshot epoch={}", header.state_epoch),
        Some(header) => format!("cold snapshot epoch={}", header.state_epoch),
        None => "update".to_owned(),
    };
    let position = position_text(value.start_offset, value.delivery_complete_count, &value.ranges);
    let parts = value.parts_left.map(|left| format!(" ({left} more)")).unwrap_or_default();
    format!("#{} {kind} leader={} {position}{parts}", value.snapshot_epoch, value.leader_epoch)
}

#[test]
fn scripts() {
    crate::check_scripts("share_state", |script| {
        let mut bench = Bench::new();
        let mut out = String::new();
        for line in script.lines().filter(|line| !line.starts_with(['=', '+', '!'])) {
            let _ = writeln!(out, "{line}");
            if !line.is_empty() && !line.starts_with("//") {
                out += &bench.run(line);
            }
        }
        out
    });
}

#[test]
fn pruning_and_crashes_between_any_two_records_lose_no_range() {
    for seed in 0..20 {
        let mut rng = SplitMix64::new(seed);
        let mut bench = Bench::new();
        let mut expected = [StateRanges::default(), StateRanges::default()];
        bench.run("init 0 start=0");
        bench.run("init 1 start=0");
        for _ in 0..60 {
            let group = rng.below(2) as usize;
            let first = rng.below(60);
            let written = format!("{first}-{}:Acknowledged:{}", first + rng.below(3), rng.below(3));
            let write = format!("write {group} {written}");
            bench.run("hold");
            bench.run(if rng.below(3) == 0 { "wait 300" } else { &write });
            if rng.below(3) == 0 {
                let kept = rng.below((bench.log.end - bench.committed.0 + 1) as u64);
                bench.run(&format!("load {}", bench.committed.plus(kept as i64)));
            }
            bench.run("release");
            bench.run(&write);
            expected[group].merge(range(&written));
            let position = position_text(Offset::ZERO, 0, &Vec::from_iter(expected[group].iter()));
            let read = bench.run(&format!("read {group}"));
            assert_eq!(read.lines().next(), Some(&*format!("= epoch=1 {position}")), "seed {seed}");
        }
        assert!(batch(&bench.log.batches[0]).header.base_offset > Offset::ZERO, "seed {seed}: never pruned");
    }
}
