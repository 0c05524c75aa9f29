//! The record of a run: its trace, its counters, and the rules that were broken.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Instant;

use parking_lot::Mutex;

use crate::creations::TopicCreations;

/// Lines of the trace that are shown when a rule is broken.
const TRACE_LINES: usize = 80;
/// Broken rules that are shown.
const BROKEN_LINES: usize = 20;

/// The state that all threads of a run share.
pub struct History {
    started: Instant,
    trace: Mutex<Vec<String>>,
    broken: Mutex<Vec<String>>,
    counts: Mutex<BTreeMap<String, u64>>,
    /// Set when workers must not begin another operation.
    stop: AtomicBool,
    /// Number of times that all nodes were killed at once. The start of a log is only in checkpoints, which are written
    /// periodically, so records that DeleteRecords has just removed may return, as in Kafka.
    pub all_killed: AtomicU64,
    pub creations: TopicCreations,
    /// The end of each partition, set when all producers have ended. Consumers then read up to it.
    pub ends: Mutex<Option<BTreeMap<i32, i64>>>,
    /// Committed offsets by group and partition.
    pub committed: Registers<(String, i32)>,
    /// A config of each short-lived topic.
    pub configs: Registers<String>,
    /// Names of the faults and actions that this run leaves out.
    left_out: Vec<String>,
}

impl History {
    pub fn new() -> Self {
        Self {
            started: Instant::now(),
            trace: Mutex::default(),
            broken: Mutex::default(),
            counts: Mutex::default(),
            stop: AtomicBool::new(false),
            all_killed: AtomicU64::new(0),
            creations: TopicCreations::default(),
            ends: Mutex::default(),
            committed: Registers::default(),
            configs: Registers::default(),
            left_out: std::env::var("ODRADEK_CHAOS_WITHOUT")
                .map_or_else(|_| Vec::new(), |names| names.split(',').map(str::to_owned).collect()),
        }
    }

    /// Whether a fault or an action is left out. One with known consequences could hide others.
    pub fn is_left_out(&self, name: &str) -> bool {
        self.left_out.iter().any(|left_out| left_out == name)
    }

    pub fn note(&self, event: impl Display) {
        let line = format!("{:>8.3} {event}", self.started.elapsed().as_secs_f64());
        eprintln!("{line}");
        self.trace.lock().push(line);
    }

    pub fn broken(&self, rule: impl Display) {
        let rule = rule.to_string();
        self.note(format_args!("BROKEN {rule}"));
        self.broken.lock().push(rule);
    }

    /// Reports a broken rule if an operation failed that must succeed.
    pub fn must(&self, who: &str, outcome: anyhow::Result<()>) {
        if let Err(error) = outcome {
            self.broken(format_args!("{who}: {error:#}"));
        }
    }

    pub fn is_broken(&self) -> bool {
        !self.broken.lock().is_empty()
    }

    pub fn count(&self, what: &str, more: u64) {
        *self.counts.lock().entry(what.to_owned()).or_default() += more;
    }

    pub fn stop(&self) {
        self.stop.store(true, Ordering::Relaxed);
    }

    pub fn stops(&self) -> bool {
        self.stop.load(Ordering::Relaxed)
    }

    /// All counters, one per line.
    pub fn figures(&self) -> String {
        self.counts.lock().iter().map(|(what, count)| format!("{count:>10} {what}\n")).collect()
    }

    /// The broken rules and the end of the trace. `None` if no rule was broken.
    pub fn verdict(&self) -> Option<String> {
        let broken = self.broken.lock();
        if broken.is_empty() {
            return None;
        }
        let trace = self.trace.lock();
        let mut out = format!("{} broken rules:\n", broken.len());
        broken.iter().take(BROKEN_LINES).for_each(|rule| out += &format!("  {rule}\n"));
        out += "the end of the trace (seconds since the start):\n";
        trace.iter().skip(trace.len().saturating_sub(TRACE_LINES)).for_each(|line| out += &format!("  {line}\n"));
        Some(out)
    }
}

/// Single values that are written by requests whose responses may be lost. [`Registers::check`] verifies that they are
/// linearizable: a value that is read was written, and no later acknowledged write has replaced it. A write without a
/// response may take effect at any later time.
pub struct Registers<K> {
    writes: Mutex<BTreeMap<K, Vec<RegisterWrite>>>,
}

impl<K> Default for Registers<K> {
    fn default() -> Self {
        Self { writes: Mutex::default() }
    }
}

#[derive(Clone, Copy, Debug)]
struct RegisterWrite {
    value: i64,
    began: Instant,
    acknowledged: Option<Instant>,
}

impl<K: Ord + Clone> Registers<K> {
    /// Registers the start of a write. Returns its number for `acknowledge`.
    pub fn begin(&self, key: &K, value: i64) -> usize {
        let mut writes = self.writes.lock();
        let of_key = writes.entry(key.clone()).or_default();
        of_key.push(RegisterWrite { value, began: Instant::now(), acknowledged: None });
        of_key.len() - 1
    }

    pub fn acknowledge(&self, key: &K, number: usize) {
        if let Some(write) = self.writes.lock().get_mut(key).and_then(|of_key| of_key.get_mut(number)) {
            write.acknowledged = Some(Instant::now());
        }
    }

    /// Checks a value that was read by a request sent at `began`. `None` stands for no value. An error describes the
    /// contradiction.
    pub fn check(&self, key: &K, read: Option<i64>, began: Instant) -> Result<(), String> {
        let writes = self.writes.lock();
        let of_key = writes.get(key).map_or(&[][..], Vec::as_slice);
        let before = of_key.iter().filter(|write| write.acknowledged.is_some_and(|at| at < began));
        let Some(read) = read else {
            return match before.clone().next_back() {
                Some(write) => Err(format!("nothing was read, though {} was acknowledged", write.value)),
                None => Ok(()),
            };
        };
        // The same value may have been written several times. One matching write is enough.
        let mut problem = format!("{read} was read, and never written");
        for write in of_key.iter().filter(|write| write.value == read) {
            let Some(ended) = write.acknowledged else { return Ok(()) };
            match before.clone().find(|other| other.began > ended && other.value != read) {
                Some(other) => problem = format!("{read} was read, though {} was acknowledged later", other.value),
                None => return Ok(()),
            }
        }
        Err(problem)
    }

    /// Whether any write of this key was acknowledged.
    pub fn is_acknowledged(&self, key: &K) -> bool {
        self.writes.lock().get(key).is_some_and(|of_key| of_key.iter().any(|write| write.acknowledged.is_some()))
    }

    pub fn keys(&self) -> Vec<K> {
        self.writes.lock().keys().cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_acknowledged_write_replaces_a_value() {
        let registers = Registers::default();
        let write = |value, answered| {
            let number = registers.begin(&"k", value);
            if answered {
                registers.acknowledge(&"k", number);
            }
        };
        let check = |read| registers.check(&"k", read, Instant::now()).is_ok();
        assert!(check(None) && !check(Some(1)));
        write(1, true);
        write(2, false);
        assert!(check(Some(1)) && check(Some(2)) && !check(None));
        write(3, true);
        assert!(check(Some(3)) && check(Some(2)) && !check(Some(1)));
        write(1, true);
        assert!(check(Some(1)) && !check(Some(3)));
    }
}
