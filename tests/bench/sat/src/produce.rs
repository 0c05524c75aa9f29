//! `sat produce`: a thread for each connection sends the same batches as fast as they are acknowledged.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use crate::{
    Args, Buf, Conn, Cur, Histogram, NOT_LEADER_OR_FOLLOWER, Res, UNKNOWN_TOPIC_OR_PARTITION, create, draw_keys,
    filler, leaders_anywhere, now_ms, packed, produce_answer, produce_frame, record_batch_keyed, records_in, report,
    stamp, usage,
};

/// Batches that need no acknowledgement are sent so far ahead of the broker, at most: buffers of sockets would hold seconds of them.
const UNANSWERED_MAX: u64 = 256;
/// Between two searches for the leaders.
const SEARCH_PAUSE: Duration = Duration::from_millis(2);

pub fn produce(a: &Args) -> Res<()> {
    let load = ProduceLoad::new(a)?;
    let homes = create(a, &load.topic)?;
    // Nobody answers what needs no acknowledgement: whether it arrived shows at the logs' ends.
    let before = if load.acks == 0 { Some(records_in(&homes, &load.topic)?) } else { None };
    let pids = a.pids();
    let cpu_before = usage(&pids).0;
    let begun = Instant::now();
    let ProduceTally { batches, mut errors, latencies } = load.run(&homes)?;
    let took = begun.elapsed().as_secs_f64();
    let cpu = usage(&pids).0 - cpu_before;
    let records = batches * load.batch_records as u64;
    if let Some(before) = before {
        let until = Instant::now() + Duration::from_secs(10);
        let missing = loop {
            let missing = (before + records).saturating_sub(records_in(&homes, &load.topic)?);
            if missing == 0 || Instant::now() > until {
                break missing;
            }
            std::thread::sleep(Duration::from_millis(20));
        };
        errors += missing.div_ceil(load.batch_records as u64);
    }
    report("produce", batches * load.batch.len() as u64, records, took, &latencies, &pids, cpu, errors)
}

/// The settings of a run, and the state that its threads share.
pub struct ProduceLoad {
    pub topic: String,
    pub batch: Vec<u8>,
    pub batch_records: usize,
    pub connections: usize,
    bootstrap: String,
    acks: i16,
    inflight: usize,
    /// The number of keys, and their positions in the batch.
    keys: (u64, Vec<usize>),
    is_idempotent: bool,
    follows: bool,
    duration: Duration,
    batches_left: AtomicU64,
    is_stopped: AtomicBool,
}

pub struct ProduceTally {
    pub batches: u64,
    pub errors: u64,
    pub latencies: Histogram,
}

impl ProduceLoad {
    pub fn new(a: &Args) -> Res<Self> {
        let batch_bytes = a.num("batch-bytes", 65_536) as usize;
        let record_bytes = a.num("record-bytes", 100) as usize;
        let batch_records = (batch_bytes / (record_bytes + 8)).max(1);
        let keys = a.num("keys", 0) as u64;
        let codec = a.str("codec", "none");
        if codec != "none" && keys > 0 {
            return Err("--keys are drawn into batches as they are: leave out --codec".into());
        }
        let prefix = match a.num("schema-id", 0) as u32 {
            0 => Vec::new(),
            id if codec == "none" => [&[0][..], &id.to_be_bytes()].concat(),
            _ => return Err("--schema-id is written into batches as they are: leave out --codec".into()),
        };
        let value = |i| [prefix.clone(), filler(record_bytes.saturating_sub(prefix.len()), i as u64)].concat();
        let (batch, keys_at) = match codec.as_str() {
            "none" => record_batch_keyed(batch_records, keys > 0, value),
            _ => (packed::batch(&codec, batch_records, record_bytes, now_ms())?, Vec::new()),
        };
        let is_idempotent = a.num("idempotent", 0) == 1;
        Ok(Self {
            topic: a.str("topic", "sat"),
            batches_left: AtomicU64::new(a.num("bytes", i64::MAX) as u64 / batch.len() as u64),
            batch,
            batch_records,
            connections: a.num("connections", 4) as usize,
            bootstrap: a.str("bootstrap", "127.0.0.1:9092"),
            acks: a.num("acks", -1) as i16,
            inflight: a.num("inflight", 5) as usize,
            keys: (keys, keys_at),
            is_idempotent,
            follows: a.num("follow", 0) == 1 && !is_idempotent,
            duration: a.duration(10)?,
            is_stopped: AtomicBool::new(false),
        })
    }

    /// Produces until the time or the bytes are used up. `homes` has the address of each partition's leader.
    pub fn run(&self, homes: &[String]) -> Res<ProduceTally> {
        let until = Instant::now() + self.duration;
        std::thread::scope(|scope| {
            let start = |number| scope.spawn(move || self.run_connection(number, homes));
            let threads: Vec<_> = (0..self.connections).map(start).collect();
            while Instant::now() < until && self.batches_left.load(Relaxed) > 0 {
                std::thread::sleep(Duration::from_millis(2));
            }
            self.is_stopped.store(true, Relaxed);
            let mut all = ProduceTally { batches: 0, errors: 0, latencies: Histogram::new() };
            for thread in threads {
                let part = thread.join().map_err(|_| "a thread panicked")??;
                all.batches += part.batches;
                all.errors += part.errors;
                all.latencies.merge(&part.latencies);
            }
            Ok(all)
        })
    }

    fn run_connection(&self, number: usize, homes: &[String]) -> Res<ProduceTally> {
        let mut tally = ProduceTally { batches: 0, errors: 0, latencies: Histogram::new() };
        let mut link = LeaderLink::open(self, number, homes)?;
        loop {
            let refused_at = match link.run(self, &mut tally) {
                Ok(None) => return Ok(tally),
                Ok(Some(sent_at)) => sent_at,
                Err(_) if self.follows => link.sent.front().copied().unwrap_or_else(Instant::now),
                Err(error) => return Err(error),
            };
            link = loop {
                if self.is_stopped.load(Relaxed) {
                    return Ok(tally);
                }
                let found: Vec<_> = leaders_anywhere(&self.bootstrap, &self.topic).into_iter().flatten().collect();
                match (found.len() == homes.len()).then(|| LeaderLink::open(self, number, &found)) {
                    Some(Ok(link)) => break link,
                    _ => std::thread::sleep(SEARCH_PAUSE),
                }
            };
            // A refused batch is as late as the search takes.
            tally.latencies.add(refused_at.elapsed().as_micros() as u64);
        }
    }

    fn take_batch(&self) -> bool {
        !self.is_stopped.load(Relaxed)
            && self.batches_left.try_update(Relaxed, Relaxed, |left| left.checked_sub(1)).is_ok()
    }
}

/// One thread's connection to one leader. It cycles over the partitions that are led there.
struct LeaderLink {
    conn: Conn,
    number: usize,
    frames: Vec<Vec<u8>>,
    frames_sent: usize,
    producer: Option<(i64, i16)>,
    sequences: Vec<i32>,
    /// The times at which the unanswered requests were sent.
    sent: VecDeque<Instant>,
}

impl LeaderLink {
    fn open(load: &ProduceLoad, number: usize, homes: &[String]) -> Res<Self> {
        let mut brokers = homes.to_vec();
        brokers.sort();
        brokers.dedup();
        let home = &brokers[number % brokers.len()];
        let led = (0..).zip(homes).filter(|(_, leader)| *leader == home);
        let frames: Vec<_> = led.map(|(p, _)| produce_frame(&load.topic, p, &load.batch, load.acks, p)).collect();
        let mut conn = Conn::open(home)?;
        let producer = if load.is_idempotent { Some(producer_id(&mut conn)?) } else { None };
        let sequences = vec![0; frames.len()];
        Ok(Self { conn, number, frames, frames_sent: 0, producer, sequences, sent: VecDeque::new() })
    }

    /// Produces until the run ends, or until the leader has changed: then it returns when the refused batch was sent.
    fn run(&mut self, load: &ProduceLoad, tally: &mut ProduceTally) -> Res<Option<Instant>> {
        let mut refused = None;
        loop {
            while refused.is_none() && self.sent.len() < load.inflight && load.take_batch() {
                self.send(load)?;
                if load.acks == 0 {
                    self.sent.pop_front();
                    tally.batches += 1;
                    if tally.batches.is_multiple_of(UNANSWERED_MAX) {
                        catch_up(&mut self.conn)?;
                    }
                }
            }
            let Some(at) = self.sent.front().copied() else { break };
            let (error, _) = produce_answer(self.conn.recv()?);
            self.sent.pop_front();
            if error == 0 || !load.follows {
                tally.latencies.add(at.elapsed().as_micros() as u64);
            }
            match error {
                0 => tally.batches += 1,
                // Also where a broker has just learned that it holds the partition no longer.
                NOT_LEADER_OR_FOLLOWER | UNKNOWN_TOPIC_OR_PARTITION if load.follows => _ = refused.get_or_insert(at),
                _ => {
                    tally.errors += 1;
                    if tally.errors == 1 {
                        eprintln!("sat: a batch was refused with error {error}");
                    }
                }
            }
        }
        if load.acks == 0 {
            catch_up(&mut self.conn)?;
        }
        Ok(refused)
    }

    fn send(&mut self, load: &ProduceLoad) -> Res<()> {
        let index = (self.number + self.frames_sent) % self.frames.len();
        let frame = &mut self.frames[index];
        let batch_at = frame.len() - load.batch.len();
        if let (keys @ 1.., positions) = &load.keys {
            let seed = self.frames_sent * load.connections + self.number;
            draw_keys(&mut frame[batch_at..], positions, *keys, seed as u64);
        }
        if let Some((id, epoch)) = self.producer {
            stamp(&mut frame[batch_at..], id, epoch, self.sequences[index]);
            self.sequences[index] += load.batch_records as i32;
        }
        self.frames_sent += 1;
        self.sent.push_back(Instant::now());
        self.conn.send(frame)
    }
}

/// A producer id and epoch (InitProducerId v1, not transactional).
fn producer_id(conn: &mut Conn) -> Res<(i64, i16)> {
    loop {
        let mut b = Buf::request(22, 1, 0);
        b.i16(-1).i32(60_000);
        let mut c = Cur(conn.call(b.frame())?);
        c.i32();
        match c.i16() {
            0 => return Ok((c.i64(), c.i16())),
            14..=16 => std::thread::sleep(Duration::from_millis(20)), // the coordinator is loading
            e => return Err(format!("InitProducerId: error {e}").into()),
        }
    }
}

/// Requests of a connection are served in order: with the answer to Metadata of no topic, all former ones are.
fn catch_up(conn: &mut Conn) -> Res<()> {
    let mut nothing = Buf::request(3, 1, 0);
    nothing.i32(0);
    conn.call(nothing.frame()).map(drop)
}
