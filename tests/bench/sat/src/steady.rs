//! `sat pace`, which produces at a fixed rate, and `sat watch`, which times the records of any producer that marks them.
//!
//! A value begins with its mark: the time at which the record was due, in microseconds since 1970, and its number from 0. Each has
//! eight bytes, big-endian. `librdkafka-perf pace` and `Pace.java` write the same.

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU64;
use std::ops::Range;
use std::sync::mpsc::channel;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use crate::{
    Args, Conn, Histogram, Res, batches, create, fetch_answer, fetch_frame, filler, log_ends, produce_answer,
    produce_frame, record_batch, report, say, seal,
};

const MARK_BYTES: usize = 16;
const BATCH_HEADER_BYTES: usize = 61;
/// In a batch: the byte of its attributes that names the codec, and its first and its largest timestamp.
const CODEC_AT: usize = 22;
const TIMESTAMPS_AT: [usize; 2] = [27, 35];
/// Without a record for so long, there is none to come.
const SILENCE: Duration = Duration::from_secs(30);

fn now_us() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_micros() as u64
}

fn count(a: &Args, name: &str, default: i64, least: u64) -> Res<u64> {
    let value = u64::try_from(a.num(name, default)).ok().filter(|value| *value >= least);
    Ok(value.ok_or_else(|| format!("--{name} takes a number from {least} up"))?)
}

/// Reads a signed varint of a record, and moves `at` after it.
fn read_varint(batch: &[u8], at: &mut usize) -> Option<i64> {
    let mut zigzag = 0u64;
    for shift in (0..64).step_by(7) {
        let byte = *batch.get(*at)?;
        *at += 1;
        zigzag |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Some((zigzag >> 1) as i64 ^ -((zigzag & 1) as i64));
        }
    }
    None
}

/// Where the values of an uncompressed batch are.
fn values(batch: &[u8]) -> impl Iterator<Item = Range<usize>> {
    let mut next = BATCH_HEADER_BYTES;
    std::iter::from_fn(move || {
        let mut at = next;
        let record_bytes = usize::try_from(read_varint(batch, &mut at)?).ok()?;
        next = at + record_bytes;
        // The attributes, and the deltas of timestamp and offset.
        at += 1;
        read_varint(batch, &mut at)?;
        read_varint(batch, &mut at)?;
        let key_bytes = read_varint(batch, &mut at)?.max(0) as usize;
        at += key_bytes;
        let value_bytes = read_varint(batch, &mut at)?.max(0) as usize;
        (at + value_bytes <= batch.len()).then_some(at..at + value_bytes)
    })
}

// ---- the producer ----

pub fn pace(a: &Args) -> Res<()> {
    let topic = a.str("topic", "sat-steady");
    let homes = create(a, &topic)?;
    let rate = count(a, "rate", 1000, 1)?;
    let batch_records = count(a, "batch-records", 1, 1)?;
    let batch_count = count(a, "records", 10_000, 1)?.div_ceil(batch_records);
    let record_bytes = count(a, "record-bytes", 1024, MARK_BYTES as u64)? as usize;
    let batch = record_batch(batch_records as usize, |record| filler(record_bytes, record as u64));
    let marks: Vec<_> = values(&batch).collect();
    let mut frames: Vec<_> =
        (0..homes.len() as i32).map(|partition| produce_frame(&topic, partition, &batch, -1, 0)).collect();
    let turns = || (0..batch_count).zip((0..homes.len()).cycle());
    let mut conns = BTreeMap::new();
    let mut readers = Vec::new();
    for home in BTreeSet::from_iter(&homes) {
        let conn = Conn::open(home)?;
        if conn.tls.is_some() {
            return Err("pace reads and writes a connection from two threads, which its TLS does not support".into());
        }
        let reader = Conn { stream: conn.stream.try_clone()?, tls: None, buf: Vec::new() };
        let requests = turns().filter(|(_, partition)| homes[*partition] == *home).count();
        readers.push(std::thread::spawn(move || acknowledgements(reader, requests)));
        conns.insert(home, conn);
    }
    rustix::thread::set_current_timer_slack(Some(NonZeroU64::MIN))?;
    let begun_us = now_us();
    for (turn, partition) in turns() {
        let first = turn * batch_records;
        let due_us = begun_us + first * 1_000_000 / rate;
        let frame = &mut frames[partition];
        let batch_at = frame.len() - batch.len();
        // Before the wait, so that it adds nothing to the latency.
        mark(&mut frame[batch_at..], &marks, due_us, first);
        std::thread::sleep(Duration::from_micros(due_us.saturating_sub(now_us())));
        conns.get_mut(&homes[partition]).expect("each leader has a connection").send(frame)?;
    }
    readers.into_iter().try_for_each(|reader| reader.join().expect("a reader does not panic"))
}

fn mark(batch: &mut [u8], values: &[Range<usize>], due_us: u64, first: u64) {
    for (value, number) in values.iter().zip(first..) {
        batch[value.start..][..8].copy_from_slice(&due_us.to_be_bytes());
        batch[value.start + 8..][..8].copy_from_slice(&number.to_be_bytes());
    }
    for at in TIMESTAMPS_AT {
        batch[at..at + 8].copy_from_slice(&(due_us / 1000).to_be_bytes());
    }
    seal(batch);
}

/// Reads all answers even after an error, because a broker whose answers stay unread blocks the sender.
fn acknowledgements(mut conn: Conn, requests: usize) -> Res<()> {
    let mut errors = BTreeSet::new();
    for _ in 0..requests {
        errors.insert(produce_answer(conn.recv()?).0);
    }
    errors.remove(&0);
    if errors.is_empty() { Ok(()) } else { Err(format!("produce: errors {errors:?}").into()) }
}

// ---- the consumers ----

/// What all consumers have received.
struct WatchTally {
    first_measured: u64,
    expected: u64,
    received: u64,
    measured: u64,
    measured_bytes: u64,
    /// When the first measured record arrived.
    begun: Option<Instant>,
    latencies: Histogram,
}

impl WatchTally {
    fn add(&mut self, batch: &[u8], now_us: u64) -> Res<()> {
        if batch[CODEC_AT] & 7 != 0 {
            return Err("watch reads no compressed batches".into());
        }
        for value in values(batch) {
            let mark = batch[value.clone()].first_chunk().ok_or("a value is too short for a mark")?;
            let mark = u128::from_be_bytes(*mark);
            self.received += 1;
            if (mark as u64) < self.first_measured {
                continue;
            }
            if self.begun.is_none() {
                self.begun = Some(Instant::now());
                say("BEGUN");
            }
            self.measured += 1;
            self.measured_bytes += value.len() as u64;
            self.latencies.add(now_us.saturating_sub((mark >> 64) as u64));
        }
        Ok(())
    }
}

pub fn watch(a: &Args) -> Res<()> {
    let topic = a.str("topic", "sat-steady");
    let homes = create(a, &topic)?;
    let tally = Arc::new(Mutex::new(WatchTally {
        first_measured: count(a, "skip", 0, 0)?,
        expected: count(a, "records", 10_000, 1)?,
        received: 0,
        measured: 0,
        measured_bytes: 0,
        begun: None,
        latencies: Histogram::new(),
    }));
    let (ended, end) = channel();
    for home in BTreeSet::from_iter(&homes) {
        let partitions: Vec<i32> = (0..).zip(&homes).filter(|(_, other)| *other == home).map(|(at, _)| at).collect();
        let mut conn = Conn::open(home)?;
        let at = log_ends(&mut conn, &topic, &partitions)?;
        let topic = topic.clone();
        let tally = tally.clone();
        let ended = ended.clone();
        std::thread::spawn(move || ended.send(consume(conn, &topic, at, &tally)));
    }
    say("READY");
    let locked = || tally.lock().expect("a consumer does not panic");
    let mut received = 0;
    loop {
        if let Ok(outcome) = end.recv_timeout(SILENCE) {
            break outcome?;
        }
        let before = std::mem::replace(&mut received, locked().received);
        if before == received {
            return Err(format!("{received} records came, and then none for {SILENCE:?}").into());
        }
    }
    let tally = locked();
    let took = tally.begun.ok_or("--skip leaves no record to measure")?.elapsed().as_secs_f64();
    report("watch", tally.measured_bytes, tally.measured, took, &tally.latencies, &[], 0.0, 0)
}

/// Returns when all consumers together have all records.
fn consume(mut conn: Conn, topic: &str, mut at: Vec<(i32, i64)>, tally: &Mutex<WatchTally>) -> Res<()> {
    loop {
        let body = conn.call(fetch_frame(topic, &at, 1 << 20, 500, ""))?;
        let now_us = now_us();
        let mut partitions = Vec::new();
        let error = fetch_answer(body, |fetched| partitions.push(fetched));
        if let Some(error) = partitions.iter().map(|fetched| fetched.error).chain([error]).find(|error| *error != 0) {
            return Err(format!("fetch: error {error}").into());
        }
        let mut tally = tally.lock().expect("a consumer does not panic");
        let mut outcome = Ok(());
        for fetched in partitions {
            batches(fetched.batches, |base, count, batch| {
                at.iter_mut().filter(|slot| slot.0 == fetched.index).for_each(|slot| slot.1 = base + i64::from(count));
                if outcome.is_ok() {
                    outcome = tally.add(batch, now_us);
                }
            });
        }
        if outcome.is_err() || tally.received >= tally.expected {
            return outcome;
        }
    }
}
