//! `sat fetch`, which reads a topic as fast as it can, and `sat e2e`, which times records from producer to consumer.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use crate::{
    Args, Conn, Histogram, Res, batches, broker_addresses, create, fetch_answer, fetch_frame, filler, leaders,
    log_ends, produce_frame, record_batch, report, usage,
};

pub fn fetch(a: &Args) -> Res<()> {
    let topic = a.str("topic", "sat");
    let homes: Vec<String> = leaders(&a.str("bootstrap", "127.0.0.1:9092"), &topic)?.into_iter().flatten().collect();
    let connections = a.num("connections", 4) as usize;
    let max_bytes = a.num("max-bytes", 1 << 20) as i32;
    let once = a.num("once", 0) == 1;
    let duration = a.duration(10)?;
    let pids = a.pids();
    let stop = Arc::new(AtomicBool::new(false));
    let cpu0 = usage(&pids).0;
    let t0 = Instant::now();
    let threads: Vec<_> = (0..connections)
        .map(|n| {
            let mut all = homes.clone();
            all.sort();
            all.dedup();
            let home = all[n % all.len()].clone();
            let mine: Vec<i32> = homes.iter().enumerate().filter(|(_, h)| **h == home).map(|(p, _)| p as i32).collect();
            let stop = stop.clone();
            let topic = topic.clone();
            std::thread::spawn(move || -> Res<(u64, u64, u64, Histogram)> {
                let mut conn = Conn::open(&home)?;
                let mut bytes = 0u64;
                let mut records = 0u64;
                let mut errors = 0u64;
                let mut h = Histogram::new();
                // Each connection reads from the start, over and over: what a new consumer that catches up does.
                let mut at: Vec<(i32, i64)> = mine.iter().map(|p| (*p, 0)).collect();
                while !stop.load(Relaxed) {
                    let started = Instant::now();
                    // A wait at the end of the log would count against the throughput.
                    conn.send(&fetch_frame(&topic, &at, max_bytes, 0, ""))?;
                    let mut got = 0u64;
                    let body = conn.recv()?;
                    let mut next = at.clone();
                    // A slow object store makes a response empty before the end.
                    let mut has_more = false;
                    let whole = fetch_answer(body, |fetched| {
                        errors += u64::from(fetched.error != 0);
                        has_more |= got == 0
                            && at.iter().any(|(p, offset)| *p == fetched.index && *offset < fetched.high_watermark);
                        batches(fetched.batches, |base, count, batch| {
                            got += batch.len() as u64;
                            records += count as u64;
                            if let Some(slot) = next.iter_mut().find(|(q, _)| *q == fetched.index) {
                                slot.1 = base + i64::from(count);
                            }
                        });
                    });
                    errors += u64::from(whole != 0);
                    next.rotate_left(1);
                    at = next;
                    h.add(started.elapsed().as_micros() as u64);
                    bytes += got;
                    if got == 0 && !has_more {
                        if once {
                            break;
                        }
                        at.iter_mut().for_each(|s| s.1 = 0);
                    }
                }
                Ok((bytes, records, errors, h))
            })
        })
        .collect();
    let until = t0 + duration;
    while Instant::now() < until && !threads.iter().all(std::thread::JoinHandle::is_finished) {
        std::thread::sleep(Duration::from_millis(10));
    }
    stop.store(true, Relaxed);
    let mut bytes = 0;
    let mut records = 0;
    let mut errors = 0;
    let mut h = Histogram::new();
    for t in threads {
        let (b, r, e, part) = t.join().unwrap()?;
        bytes += b;
        records += r;
        errors += e;
        h.merge(&part);
    }
    let took = t0.elapsed().as_secs_f64();
    let cpu = usage(&pids).0 - cpu0;
    report("fetch", bytes, records, took, &h, &pids, cpu, errors)
}

/// Connects to the follower that the leader names for one of the racks, as a client with `client.rack` does.
fn follower(leader: &mut Conn, topic: &str, at: &[(i32, i64)], racks: &str) -> Res<(Conn, String)> {
    let addresses = broker_addresses(leader)?;
    // The leader names a follower only after that has fetched.
    let until = Instant::now() + Duration::from_secs(10);
    while Instant::now() < until {
        for rack in racks.split(',') {
            let mut named = Vec::new();
            let answer = leader.call(fetch_frame(topic, at, 1 << 20, 0, rack))?;
            fetch_answer(answer, |fetched| named.push(fetched.preferred_replica));
            named.dedup();
            if let [id] = named[..]
                && let Some(address) = addresses.get(&id)
            {
                return Ok((Conn::open(address)?, rack.to_owned()));
            }
        }
        std::thread::sleep(Duration::from_millis(20));
    }
    Err(format!("the leader names no follower in {racks}; the brokers need broker.rack and replica.selector.class")
        .into())
}

pub fn e2e(a: &Args) -> Res<()> {
    let topic = a.str("topic", "sat-e2e");
    let homes = create(a, &topic)?;
    let rate = a.num("rate", 1000) as u64;
    let record_bytes = a.num("record-bytes", 1024).max(24) as usize;
    let pids = a.pids();
    let batch_records = a.num("batch-records", 1).max(1) as usize;
    let batch_count = (rate as f64 * a.duration(10)?.as_secs_f64()).ceil() as u64;
    let total = batch_count * batch_records as u64;
    let run = u64::from(std::process::id()).to_be_bytes(); // records of earlier runs do not count
    let epoch = Instant::now();
    let stop = Arc::new(AtomicBool::new(false));
    let received = Arc::new(AtomicU64::new(0));
    let read = match a.0.get("mirror") {
        Some(mirror) => leaders(mirror, &topic)?.into_iter().flatten().collect(),
        None => homes.clone(),
    };
    if read.len() != homes.len() {
        return Err(format!("the cluster of --mirror does not serve all partitions of {topic}").into());
    }
    let consumers: Vec<_> = BTreeSet::from_iter(&read)
        .into_iter()
        .map(|home| {
            let mine: Vec<i32> = read.iter().enumerate().filter(|(_, h)| *h == home).map(|(p, _)| p as i32).collect();
            let mut conn = Conn::open(home)?;
            let mut at = log_ends(&mut conn, &topic, &mine)?;
            let mut rack = String::new();
            if let Some(racks) = a.0.get("rack") {
                (conn, rack) = follower(&mut conn, &topic, &at, racks)?;
            }
            let topic = topic.clone();
            let stop = stop.clone();
            let received = received.clone();
            Ok(std::thread::spawn(move || -> Res<Histogram> {
                let mut h = Histogram::new();
                while !stop.load(Relaxed) {
                    conn.send(&fetch_frame(&topic, &at, 1 << 20, 500, &rack))?;
                    let body = conn.recv()?;
                    let now = epoch.elapsed().as_micros() as u64;
                    let mut next = at.clone();
                    fetch_answer(body, |fetched| {
                        batches(fetched.batches, |base, count, batch| {
                            next.iter_mut()
                                .filter(|(q, _)| *q == fetched.index)
                                .for_each(|s| s.1 = base + i64::from(count));
                            // The value starts with a magic word, the run, and the time that it was due.
                            // MirrorMaker joins records into new batches.
                            let marks = batch.windows(16).enumerate();
                            let marks = marks.filter(|(_, w)| w[..8] == *b"sat-due:" && w[8..] == run);
                            for (i, _) in marks.take(count as usize) {
                                let due = u64::from_be_bytes(batch[i + 16..i + 24].try_into().unwrap());
                                if due <= now {
                                    h.add(now - due);
                                    received.fetch_add(1, Relaxed);
                                }
                            }
                        });
                    });
                    at = next;
                }
                Ok(h)
            }))
        })
        .collect::<Res<_>>()?;
    std::thread::sleep(Duration::from_millis(300));
    let cpu0 = usage(&pids).0;
    let mut producers: HashMap<String, Conn> = HashMap::new();
    for home in BTreeSet::from_iter(&homes) {
        let conn = Conn::open(home)?;
        if conn.tls.is_some() {
            return Err("e2e reads and writes a connection from two threads, which its TLS does not support".into());
        }
        let mut drain = Conn { stream: conn.stream.try_clone()?, tls: None, buf: Vec::new() };
        std::thread::spawn(move || while drain.recv().is_ok() {});
        producers.insert(home.clone(), conn);
    }
    let t0 = Instant::now();
    let start = epoch.elapsed().as_micros() as u64;
    for i in 0..batch_count {
        let due = start + i * 1_000_000 / rate;
        let now = epoch.elapsed().as_micros() as u64;
        if due > now {
            std::thread::sleep(Duration::from_micros(due - now));
        }
        let p = (i as usize) % homes.len();
        let batch = record_batch(batch_records, |_| {
            let mut v = b"sat-due:".to_vec();
            v.extend(run);
            v.extend(due.to_be_bytes());
            v.extend(filler(record_bytes - 24, i));
            v
        });
        producers.get_mut(&homes[p]).unwrap().send(&produce_frame(&topic, p as i32, &batch, -1, i as i32))?;
    }
    let deadline = Instant::now() + Duration::from_secs(10);
    while received.load(Relaxed) < total && Instant::now() < deadline {
        std::thread::sleep(Duration::from_millis(5));
    }
    stop.store(true, Relaxed);
    let took = t0.elapsed().as_secs_f64();
    let mut h = Histogram::new();
    for c in consumers {
        h.merge(&c.join().unwrap()?);
    }
    let got = received.load(Relaxed);
    let cpu = usage(&pids).0 - cpu0;
    report("e2e", got * record_bytes as u64, got, took, &h, &pids, cpu, total.saturating_sub(got))
}
