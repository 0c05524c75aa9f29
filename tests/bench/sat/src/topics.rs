//! Creates topics, finds their leaders, and waits until they are served: `sat create`, `ready`, `settle` and `first`.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use crate::{
    Args, Buf, Conn, Cur, Res, batches, fetch_answer, fetch_frame, filler, produce_answer, produce_frame,
    record_batch_keyed, say,
};

/// Metadata that takes longer counts as none. Long enough for a loaded broker.
const METADATA_TIMEOUT: Duration = Duration::from_millis(500);

/// A partition as Metadata tells it.
#[derive(Clone, Default)]
struct Partition {
    /// Its address; None without one.
    leader: Option<String>,
    replicas: usize,
    in_sync: usize,
}

/// partition → leader's address, from Metadata v1; None for a partition without one.
pub fn leaders(bootstrap: &str, topic: &str) -> Res<Vec<Option<String>>> {
    Ok(partitions(bootstrap, topic)?.into_iter().map(|partition| partition.leader).collect())
}

/// As [`leaders`], from the first broker that answers. Empty if none does.
pub fn leaders_anywhere(bootstrap: &str, topic: &str) -> Vec<Option<String>> {
    bootstrap.split(',').find_map(|broker| leaders(broker, topic).ok()).unwrap_or_default()
}

/// The address of each broker by its id.
pub fn broker_addresses(conn: &mut Conn) -> Res<HashMap<i32, String>> {
    let mut no_topic = Buf::request(3, 1, 0);
    no_topic.i32(0);
    Ok(read_brokers(&mut Cur(conn.call(no_topic.frame())?)))
}

/// Reads the beginning of a Metadata v1 answer.
fn read_brokers(c: &mut Cur<'_>) -> HashMap<i32, String> {
    let mut brokers = HashMap::new();
    for _ in 0..c.i32() {
        let id = c.i32();
        let host = c.string();
        let port = c.i32();
        c.string();
        brokers.insert(id, format!("{host}:{port}"));
    }
    brokers
}

fn partitions(bootstrap: &str, topic: &str) -> Res<Vec<Partition>> {
    let mut conn = Conn::open(bootstrap.split(',').next().unwrap())?;
    // A broker that is silent must not hold up who can ask another.
    conn.stream.set_read_timeout(Some(METADATA_TIMEOUT))?;
    let mut b = Buf::request(3, 1, 0);
    b.i32(1).string(topic);
    let mut c = Cur(conn.call(b.frame())?);
    let brokers = read_brokers(&mut c);
    c.i32();
    let mut out = Vec::new();
    for _ in 0..c.i32() {
        c.i16();
        c.string();
        c.i8();
        for _ in 0..c.i32() {
            let error = c.i16();
            let partition = c.i32() as usize;
            let leader = c.i32();
            let mut counts = [0; 2];
            for count in &mut counts {
                *count = c.i32() as usize;
                for _ in 0..*count {
                    c.i32();
                }
            }
            if out.len() <= partition {
                out.resize(partition + 1, Partition::default());
            }
            if error == 0 || error == 9 {
                let [replicas, in_sync] = counts;
                out[partition] = Partition { leader: brokers.get(&leader).cloned(), replicas, in_sync };
            }
        }
    }
    Ok(out)
}

/// Waits until every ISR is full, by whichever broker answers.
pub fn settle(a: &Args) -> Res<()> {
    let deadline = Instant::now() + Duration::from_secs(a.num("seconds", 60) as u64);
    let bootstrap = a.str("bootstrap", "127.0.0.1:9092");
    a.str("topic", "sat").split(',').try_for_each(|topic| settle_topic(&bootstrap, topic, deadline))
}

fn settle_topic(bootstrap: &str, topic: &str, deadline: Instant) -> Res<()> {
    loop {
        let found = bootstrap.split(',').find_map(|broker| partitions(broker, topic).ok()).unwrap_or_default();
        let short = found.iter().filter(|p| p.leader.is_none() || p.in_sync < p.replicas).count();
        if !found.is_empty() && short == 0 {
            return Ok(());
        }
        if Instant::now() > deadline {
            let all = found.len();
            return Err(format!("{short} of {all} partitions of {topic} lack a leader or replicas in their ISR").into());
        }
        std::thread::sleep(Duration::from_millis(5));
    }
}

/// Waits until each leader named serves its partitions: metadata can run ahead of the brokers.
fn ready(homes: &[String], topic: &str) -> Res<()> {
    let deadline = Instant::now() + Duration::from_secs(120);
    loop {
        match records_in(homes, topic) {
            Err(_) if Instant::now() < deadline => std::thread::sleep(Duration::from_millis(2)),
            outcome => return outcome.map(drop),
        }
    }
}

/// Creates the topic (no error if it is there) and waits until every partition is led and served.
pub fn create(a: &Args, topic: &str) -> Res<Vec<String>> {
    let partitions = a.num("partitions", 6) as i32;
    let rf = a.num("rf", 1) as i16;
    let bootstrap = a.str("bootstrap", "127.0.0.1:9092");
    let mut conn = Conn::open(bootstrap.split(',').next().unwrap())?;
    let mut b = Buf::request(19, 3, 0);
    b.i32(1).string(topic).i32(partitions).i16(rf).i32(0);
    let min_isr = a.str("min-isr", "");
    let more = a.str("config", "");
    let mut configs = Vec::from_iter((!min_isr.is_empty()).then_some(("min.insync.replicas", min_isr.as_str())));
    for config in more.split(',').filter(|config| !config.is_empty()) {
        configs.push(config.split_once('=').ok_or_else(|| format!("--config takes NAME=VALUE, not {config}"))?);
    }
    b.i32(configs.len() as i32);
    for (name, value) in configs {
        b.string(name).string(value);
    }
    b.i32(60_000).i8(0);
    let mut c = Cur(conn.call(b.frame())?);
    c.i32();
    c.i32();
    c.string();
    let error = c.i16();
    if error != 0 && error != 36 {
        return Err(format!("create topic: error {error}").into());
    }
    let deadline = Instant::now() + Duration::from_secs(120);
    loop {
        let found = leaders(&bootstrap, topic).unwrap_or_default();
        if !found.is_empty() && (error == 36 || found.len() == partitions as usize) && found.iter().all(Option::is_some)
        {
            let homes: Vec<String> = found.into_iter().flatten().collect();
            ready(&homes, topic)?;
            return Ok(homes);
        }
        if Instant::now() > deadline {
            return Err("no leader for every partition within 120 s".into());
        }
        std::thread::sleep(Duration::from_millis(2));
    }
}

/// The sum of a topic's log ends, or high watermarks where a follower is behind.
pub fn records_in(homes: &[String], topic: &str) -> Res<u64> {
    let mut brokers = homes.to_vec();
    brokers.sort();
    brokers.dedup();
    let mut sum = 0;
    for home in brokers {
        let mine: Vec<i32> = homes.iter().enumerate().filter(|(_, h)| **h == home).map(|(p, _)| p as i32).collect();
        sum += log_ends(&mut Conn::open(&home)?, topic, &mine)?.iter().map(|(_, end)| *end as u64).sum::<u64>();
    }
    Ok(sum)
}

/// (partition, log end offset) of each, by ListOffsets v1.
pub fn log_ends(conn: &mut Conn, topic: &str, partitions: &[i32]) -> Res<Vec<(i32, i64)>> {
    let mut b = Buf::request(2, 1, 0);
    b.i32(-1).i32(1).string(topic).i32(partitions.len() as i32);
    for p in partitions {
        b.i32(*p).i64(-1);
    }
    let mut c = Cur(conn.call(b.frame())?);
    c.i32();
    c.string();
    (0..c.i32())
        .map(|_| {
            let (p, error, _, offset) = (c.i32(), c.i16(), c.i64(), c.i64());
            if error == 0 { Ok((p, offset)) } else { Err(format!("ListOffsets: error {error}").into()) }
        })
        .collect()
}

/// One record, acks=all, to each partition.
fn touch(homes: &[String], topic: &str) -> Res<()> {
    // With a key, which a compacted topic requires.
    let (batch, _) = record_batch_keyed(1, true, |_| filler(100, 1));
    let mut conns: HashMap<&str, Conn> = HashMap::new();
    for (p, home) in homes.iter().enumerate() {
        if !conns.contains_key(home.as_str()) {
            conns.insert(home, Conn::open(home)?);
        }
        let conn = conns.get_mut(home.as_str()).unwrap();
        conn.send(&produce_frame(topic, p as i32, &batch, -1, p as i32))?;
    }
    for home in homes {
        let (error, _) = produce_answer(conns.get_mut(home.as_str()).unwrap().recv()?);
        if error != 0 {
            return Err(format!("produce: error {error}").into());
        }
    }
    Ok(())
}

pub fn create_timed(a: &Args) -> Res<()> {
    let topics = a.str("topic", "sat-create");
    let bootstrap = a.str("bootstrap", "127.0.0.1:9092");
    let begun = Instant::now();
    let mut created = Vec::new();
    for topic in topics.split(',') {
        let homes = create(a, topic)?;
        for broker in bootstrap.split(',') {
            while !leaders(broker, topic).is_ok_and(|l| l.len() == homes.len() && l.iter().all(Option::is_some)) {
                std::thread::sleep(Duration::from_millis(2));
            }
        }
        created.push((topic, homes));
    }
    let known = begun.elapsed().as_secs_f64();
    created.iter().try_for_each(|(topic, homes)| touch(homes, topic))?;
    let acked = begun.elapsed().as_secs_f64();
    let count = created.iter().map(|(_, homes)| homes.len()).sum::<usize>();
    say(&format!("{{\"run\":\"create\",\"partitions\":{count},\"known_s\":{known:.3},\"seconds\":{acked:.3}}}"));
    Ok(())
}

/// Of brokers that may be down still.
pub fn ready_again(a: &Args) -> Res<()> {
    let topics = a.str("topic", "sat");
    let bootstrap = a.str("bootstrap", "127.0.0.1:9092");
    let count = a.num("partitions", 6) as usize;
    let begun = Instant::now();
    let deadline = begun + Duration::from_secs(a.num("seconds", 60) as u64);
    for topic in topics.split(',') {
        loop {
            let found = leaders(&bootstrap, topic).unwrap_or_default();
            let homes: Vec<String> = found.into_iter().flatten().collect();
            if homes.len() == count && records_in(&homes, topic).is_ok() {
                break;
            }
            if Instant::now() > deadline {
                return Err(format!("{} of {count} partitions of {topic} are led", homes.len()).into());
            }
            std::thread::sleep(Duration::from_millis(5));
        }
    }
    say(&format!("{{\"run\":\"ready\",\"seconds\":{:.3}}}", begun.elapsed().as_secs_f64()));
    Ok(())
}

pub fn first(a: &Args) -> Res<()> {
    let mut one = Args(a.0.clone());
    one.0.insert("partitions".into(), "1".into());
    let topic = a.str("topic", "sat-first");
    let homes = create(&one, &topic)?;
    touch(&homes, &topic)?;
    let mut conn = Conn::open(&homes[0])?;
    let mut got = 0;
    fetch_answer(conn.call(fetch_frame(&topic, &[(0, 0)], 1 << 20, 5000, ""))?, |fetched| {
        batches(fetched.batches, |_, n, _| got += n)
    });
    if got == 0 { Err("the record was not there".into()) } else { Ok(()) }
}
