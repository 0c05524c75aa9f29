//! `sat gap`: for how long nothing is acknowledged while a broker dies, and when the client learns of each step.

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use rustix::event::{PollFd, PollFlags, Timespec, poll};

use crate::{Args, Conn, Res, create, filler, leaders_anywhere, produce_answer, produce_frame, record_batch, say};

const RETRY_PAUSE: Duration = Duration::from_millis(5);
/// While an answer is late, the other brokers are asked for the leader at this interval.
const LOOKUP_INTERVAL: Timespec = Timespec { tv_sec: 0, tv_nsec: 20_000_000 };
/// With `--once`, the run ends when the new leader has acknowledged records for this long.
const AFTERMATH: Duration = Duration::from_millis(200);

/// The moments of the first change of the leader, in microseconds since 1970, as nodes log theirs. 0: not seen.
#[derive(Default)]
struct ClientTimeline {
    lost: u128,
    named: u128,
    acknowledged: u128,
}

fn note(moment: &mut u128) {
    if *moment == 0 {
        *moment = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_micros();
    }
}

/// The connection to a leader.
struct ProbeLink {
    conn: Conn,
    leader: String,
}

impl ProbeLink {
    /// Returns the error code of the answer. A frozen leader closes no connection, so only the others tell that it is replaced.
    fn produce(&mut self, frame: &[u8], bootstrap: &str, topic: &str, until: Instant) -> Res<i16> {
        self.conn.send(frame)?;
        while poll(&mut [PollFd::new(&self.conn.stream, PollFlags::IN)], Some(&LOOKUP_INTERVAL))? == 0 {
            let is_replaced =
                leader_by_others(bootstrap, topic, &self.leader).is_some_and(|named| named != self.leader);
            if is_replaced || Instant::now() > until {
                return Err("the leader is silent".into());
            }
        }
        Ok(produce_answer(self.conn.recv()?).0)
    }
}

/// Asks the suspect only if there is no other broker: it may not answer.
fn leader_by_others(bootstrap: &str, topic: &str, suspect: &str) -> Option<String> {
    let others = bootstrap.split(',').filter(|broker| *broker != suspect).collect::<Vec<_>>().join(",");
    leaders_anywhere(if others.is_empty() { bootstrap } else { &others }, topic).into_iter().next().flatten()
}

pub fn gap(a: &Args) -> Res<()> {
    let topic = a.str("topic", "sat-gap");
    let bootstrap = a.str("bootstrap", "127.0.0.1:9092");
    let mut one = Args(a.0.clone());
    one.0.insert("partitions".into(), "1".into());
    one.0.entry("rf".into()).or_insert("3".into());
    one.0.entry("min-isr".into()).or_insert("2".into());
    let first_leader = create(&one, &topic)?.remove(0);
    say(&format!("LEADER {first_leader}"));
    let frame = produce_frame(&topic, 0, &record_batch(1, |_| filler(100, 1)), a.num("acks", -1) as i16, 1);
    let mut until = Instant::now() + Duration::from_secs(a.num("seconds", 20) as u64);
    let mut acked = 0u64;
    let mut errors = 0u64;
    let mut longest = Duration::ZERO;
    let mut last = Instant::now();
    let mut timeline = ClientTimeline::default();
    let mut failover = Duration::ZERO;
    let mut link: Option<ProbeLink> = None;
    while Instant::now() < until {
        if link.is_none()
            && let Some(leader) = leader_by_others(&bootstrap, &topic, &first_leader)
        {
            if leader != first_leader {
                note(&mut timeline.named);
            }
            link = Conn::open(&leader).ok().map(|conn| ProbeLink { conn, leader });
        }
        let answer = link.as_mut().map(|link| link.produce(&frame, &bootstrap, &topic, until));
        if let Some(Ok(0)) = answer {
            acked += 1;
            longest = longest.max(last.elapsed());
            if timeline.named == 0 {
                timeline.lost = 0;
            } else if timeline.acknowledged == 0 {
                note(&mut timeline.acknowledged);
                failover = last.elapsed();
                if a.num("once", 0) == 1 {
                    until = Instant::now() + AFTERMATH;
                }
            }
            last = Instant::now();
        } else {
            note(&mut timeline.lost);
            errors += 1;
            link = None;
            std::thread::sleep(RETRY_PAUSE);
        }
    }
    let longest_ms = longest.max(last.elapsed()).as_millis();
    let ClientTimeline { lost, named, acknowledged } = timeline;
    say(&format!(
        "{{\"run\":\"gap\",\"acked\":{acked},\"errors\":{errors},\"longest_ms\":{longest_ms},\"failover_us\":{},\
         \"lost_at_us\":{lost},\"named_at_us\":{named},\"acknowledged_at_us\":{acknowledged}}}",
        failover.as_micros()
    ));
    Ok(())
}
