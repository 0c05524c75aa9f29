//! Scripts of a share partition at its leader, in `tests/scripts/share_partitions`.
//!
//! | command | effect |
//! | --- | --- |
//! | `start OFFSET` | a new group, and an empty log from this offset on |
//! | `set NAME=VALUE...` | configs of the group |
//! | `produce COUNT...`, `void COUNT` | batches of these sizes; a control batch, or an aborted one |
//! | `delayed HEADERS...` | one batch, with a record for each word: `at=T+5`, `after=5`, both with a comma, or `plain` |
//! | `compact OFFSET...`, `delete OFFSET` | removes the batches that begin there; moves the log's start |
//! | `fetch MEMBER [MAX [exact \| BATCH_SIZE]]` | acquires |
//! | `ack MEMBER FIRST-LAST=TYPE,...` | acknowledges |
//! | `close MEMBER`, `wait MS`, `failover`, `letters` | ends a session; lets time pass; loads again; writes the dead letters |
//! | `ledger down`, `ledger up` | whether losses are recorded |
//! | `store lacks FROM END`, `store whole` | reads fail from this offset up to the start of the local log; they work again |
//!
//! `=` is a result, `+` a write to the share coordinator, and `!` an event. `x2` is a delivery count. The clock starts at T+1000.

use std::collections::BTreeMap;
use std::sync::Arc;

use odradek_broker_core::share::{
    AcquireLimits, DelayScan, LogBatch, ShareEvents, SharePartition, SharePolicy, read_acknowledgements,
};
use odradek_broker_core::share_state::{StateRanges, StoredShareState};
use odradek_common::config::{DELIVER_AFTER_HEADER, DELIVER_AT_HEADER, GroupLimits};
use odradek_common::time::{Instant, Now, Timestamp};
use odradek_common::{LeaderEpoch, Offset};
use odradek_records::{Batch, RecordBatchBuilder};

const TYPES: [&str; 5] = ["gap", "accept", "release", "reject", "renew"];
const T: i64 = 1_700_000_000_000;

#[derive(Default)]
struct ScriptedShare {
    partition: Option<SharePartition>,
    configs: BTreeMap<String, String>,
    log: Vec<(LogBatch, Batch)>,
    log_start: Offset,
    log_end: Offset,
    stored_start: Offset,
    stored: StateRanges,
    millis: i64,
    is_ledger_down: bool,
    unreadable: std::ops::Range<i64>,
    probed: Offset,
    output: Vec<String>,
}

#[test]
fn scripts() {
    super::check_scripts("share_partitions", |script| {
        let mut share = ScriptedShare::default();
        let mut lines = Vec::new();
        for line in script.lines().filter(|line| !line.starts_with(['=', '+', '!'])) {
            lines.push(line.to_owned());
            if !line.is_empty() && !line.starts_with('#') {
                share.run(&line.split(' ').collect::<Vec<_>>());
                share.settle();
                lines.append(&mut share.output);
            }
        }
        lines.join("\n") + "\n"
    });
}

fn number(word: &str) -> i64 {
    word.parse().unwrap_or_else(|_| panic!("{word} is no number"))
}

fn offsets(first: Offset, last: Offset, count: i16) -> String {
    if first == last { format!("{first} x{count}") } else { format!("{first}-{last} x{count}") }
}

fn list(items: impl Iterator<Item = String>) -> String {
    format!("[{}]", items.collect::<Vec<_>>().join(", "))
}

impl ScriptedShare {
    fn run(&mut self, words: &[&str]) {
        let now = self.now().instant;
        match words {
            ["start", offset] => {
                let start = Offset(number(offset));
                *self = Self { log_end: start, stored_start: start, millis: 1_000, ..Self::default() };
                self.load();
            }
            ["set", configs @ ..] => {
                let pairs = configs.iter().map(|config| config.split_once('=').expect("NAME=VALUE"));
                self.configs.extend(pairs.map(|(name, value)| (name.to_owned(), value.to_owned())));
                let policy = self.policy();
                self.partition().set_policy(policy);
            }
            [kind @ ("produce" | "void"), counts @ ..] => {
                counts.iter().for_each(|count| self.append(&vec!["plain"; number(count) as usize], *kind == "produce"));
            }
            ["delayed", records @ ..] => self.append(records, true),
            ["compact", firsts @ ..] => {
                self.log.retain(|(batch, _)| firsts.iter().all(|first| number(first) != batch.first.0))
            }
            ["delete", offset] => self.log_start = Offset(number(offset)),
            ["fetch", member, options @ ..] => self.fetch(member, options),
            ["ack", member, batches @ ..] => self.acknowledge(member, batches),
            ["close", member] => self.partition().release_member(member, now),
            ["wait", millis] => self.millis += number(millis),
            ["ledger", state] => self.is_ledger_down = *state == "down",
            ["store", "lacks", from, end] => self.unreadable = number(from)..number(end),
            ["store", "whole"] => self.unreadable = 0..0,
            ["longest"] => {
                let longest = self.partition().longest_delay();
                self.output.push(format!("= {:?}", longest.map(|(delay_ms, offset)| (delay_ms, offset.0))));
            }
            ["failover"] => self.load(),
            ["letters"] => {
                for range in self.partition().dead_letters().collect::<Vec<_>>() {
                    self.partition().on_dead_letters_written(&range);
                    let cause = if range.is_rejected { "rejected" } else { "at the limit" };
                    self.output.push(format!("= {} {cause}", offsets(range.first, range.last, range.delivery_count)));
                }
            }
            _ => panic!("unknown command {words:?}"),
        }
    }

    fn partition(&mut self) -> &mut SharePartition {
        self.partition.as_mut().expect("a script begins with start")
    }

    fn now(&self) -> Now {
        Now { instant: Instant(self.millis as u64 * 1_000_000), wall: Timestamp(T + self.millis) }
    }

    fn policy(&self) -> Arc<SharePolicy> {
        let settings = GroupLimits::default().share(|name| self.configs.get(name).map(String::as_str));
        Arc::new(SharePolicy { has_dead_letters: settings.dead_letter_topic.is_some(), settings })
    }

    fn load(&mut self) {
        let stored =
            StoredShareState { state_epoch: 1, start_offset: self.stored_start, ranges: self.stored.iter().collect() };
        self.partition = Some(SharePartition::load(&stored, LeaderEpoch(0), self.policy(), self.now().instant));
    }

    fn append(&mut self, records: &[&str], is_deliverable: bool) {
        let mut builder = RecordBatchBuilder::new().base_offset(self.log_end);
        for record in records {
            let headers = record.split(',').filter_map(|header| header.split_once('=')).map(|(name, value)| {
                let name = if name == "at" { DELIVER_AT_HEADER } else { DELIVER_AFTER_HEADER };
                (
                    name,
                    value
                        .strip_prefix("T+")
                        .map_or_else(|| value.to_owned(), |millis| (T + number(millis)).to_string()),
                )
            });
            let headers = Vec::from_iter(headers);
            let headers =
                headers.iter().map(|(name, value)| (name.as_bytes(), (value != "null").then_some(value.as_bytes())));
            builder.append_with_headers(self.now().wall, None, None, &Vec::from_iter(headers));
        }
        let batch = Batch::parse(&builder.build().expect("a small batch")).expect("a whole batch");
        self.log_end = batch.header.next_offset();
        self.log.push((
            LogBatch { first: batch.header.base_offset, last: batch.header.last_offset(), is_deliverable },
            batch,
        ));
    }

    fn read(&mut self, from: Offset) -> Option<Vec<(LogBatch, Batch)>> {
        if self.unreadable.contains(&from.0) {
            let local_start = Offset(self.unreadable.end);
            let now = self.now().instant;
            self.partition().on_unreadable(from, local_start, now);
            return None;
        }
        Some(self.log.iter().filter(|(batch, _)| batch.last >= from).cloned().collect())
    }

    fn fetch(&mut self, member: &str, options: &[&str]) {
        let records_max = options.first().map_or(500, |word| number(word));
        let batch_size = options.get(1).and_then(|word| word.parse().ok()).unwrap_or(500);
        let mut limits =
            AcquireLimits { records_max, batch_size, is_exact: options.contains(&"exact"), has_records: false };
        let now = self.now().instant;
        let acquired = self.partition().wanted(Offset::ZERO, records_max).and_then(|wanted| {
            let batches = self.read(*wanted.start())?.into_iter().map(|(batch, _)| batch);
            Some(self.partition().acquire(&member.into(), *wanted.start(), batches, &mut limits, now))
        });
        let ranges = acquired.iter().flatten().map(|range| offsets(range.first, range.last, range.delivery_count));
        self.output.push(format!("= {}", list(ranges)));
    }

    fn acknowledge(&mut self, member: &str, words: &[&str]) {
        let batches = words.iter().map(|word| {
            let (range, types) = word.split_once('=').expect("RANGE=TYPES");
            let (first, last) = range.split_once('-').unwrap_or((range, range));
            let id = |name| TYPES.iter().position(|known| *known == name).unwrap_or(TYPES.len()) as i8;
            (number(first), number(last), types.split_terminator(',').map(id).collect::<Vec<_>>())
        });
        let batches: Vec<_> = batches.collect();
        let now = self.now().instant;
        let read = read_acknowledgements(batches.iter().map(|(first, last, types)| (*first, *last, &types[..])), true);
        if let Err(error) = read.and_then(|runs| self.partition().acknowledge(&member.into(), &runs, &mut [0; 5], now))
        {
            self.output.push(format!("= {}: {error}", error.code()));
        }
    }

    /// Does the work of the partition's task.
    fn settle(&mut self) {
        let now = self.now();
        let log_start = self.log_start;
        self.partition().advance(log_start, now);
        if !self.is_ledger_down
            && let Some(offsets) = self.partition().unrecorded_loss()
        {
            self.output.push(format!("! the ledger names {} to {}", offsets.start, offsets.end.plus(-1)));
            self.partition().on_loss_recorded(offsets);
        }
        let probed = self.probed;
        if let Some(offset) = self.partition().next_probe(probed) {
            self.probed = offset;
            if !self.unreadable.contains(&offset.0) {
                self.partition().on_readable(offset);
            }
        }
        if let Some(from) = self.partition().next_scan()
            && let Some(batches) = self.read(from)
        {
            let mut scan = DelayScan { from, ..DelayScan::default() };
            batches.iter().for_each(|(outline, batch)| scan.add(*outline, batch, now.wall));
            self.partition().on_scanned(&scan);
            self.output.extend(scan.malformed.iter().map(|offset| format!("! the delay of {offset} is malformed")));
        }
        let ShareEvents { locks_expired, limit_reached, exhausted, lost, deleted_before_due, .. } =
            self.partition().take_events();
        let events = [
            (locks_expired, "expired"),
            (limit_reached, "at the limit"),
            (exhausted, "dropped"),
            (lost, "lost"),
            (deleted_before_due, "deleted before due"),
        ];
        self.output
            .extend(events.iter().filter(|(count, _)| *count > 0).map(|(count, event)| format!("! {count} {event}")));
        let Some(write) = self.partition().take_write() else { return };
        self.partition().on_committed();
        self.stored_start = write.start_offset;
        write.ranges.iter().for_each(|range| self.stored.merge(*range));
        self.stored.drop_below(write.start_offset);
        let ranges = write
            .ranges
            .iter()
            .map(|range| format!("{} {:?}", offsets(range.first, range.last, range.delivery_count), range.state));
        self.output.push(format!(
            "+ start {}, {} complete {}",
            write.start_offset,
            write.delivery_complete_count,
            list(ranges)
        ));
    }
}
