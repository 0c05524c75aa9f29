//! `sat copy`, which times the arrival of a topic's backlog in another cluster.

use std::time::{Duration, Instant};

use crate::{Args, Conn, Res, leaders, log_ends, usage};

const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Both clusters have one broker. The time before the first record is not measured, because a copier may be slow to notice its work.
pub fn copy(a: &Args) -> Res<()> {
    let topic = a.str("topic", "sat");
    let source = a.str("bootstrap", "127.0.0.1:9092");
    let partitions = Vec::from_iter(0..leaders(&source, &topic)?.len() as i32);
    let records =
        |conn: &mut Conn| -> Res<i64> { Ok(log_ends(conn, &topic, &partitions)?.iter().map(|(_, end)| end).sum()) };
    let all = records(&mut Conn::open(&source)?)?;
    let mut mirror = Conn::open(&a.str("mirror", ""))?;
    let before = records(&mut mirror)?;
    println!("READY");

    let deadline = Instant::now() + a.duration(600)?;
    let mut reach = |wanted: i64| -> Res<(i64, Instant, f64)> {
        loop {
            let arrived = records(&mut mirror)?;
            if arrived >= wanted {
                return Ok((arrived, Instant::now(), usage(&a.pids()).0));
            }
            if Instant::now() > deadline {
                return Err(format!("only {arrived} of {all} records have arrived").into());
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    };
    let (first, began, cpu_before) = reach(before + 1)?;
    let (_, ended, cpu_after) = reach(all)?;
    let share = (all - first) as f64 / (all - before) as f64;
    let seconds = (ended - began).as_secs_f64();
    println!("{{\"share\":{share},\"seconds\":{seconds},\"server_cpu_s\":{}}}", cpu_after - cpu_before);
    Ok(())
}
