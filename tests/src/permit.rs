//! Bounds the load of the cases that run at a time.
//!
//! `ODRADEK_TEST_CLUSTERS` is the number of light cases, which mostly wait. A heavy case counts for three. Cases start
//! in the order of their arrival, so light ones cannot starve a heavy one.

use std::cell::Cell;
use std::io::Write;
use std::time::Instant;

use parking_lot::{Condvar, Mutex};

const HEAVY_WEIGHT: usize = 3;

struct Queue {
    load: usize,
    arrived: u64,
    admitted: u64,
}

static QUEUE: Mutex<Queue> = Mutex::new(Queue { load: 0, arrived: 0, admitted: 0 });
static CHANGED: Condvar = Condvar::new();

thread_local! {
    /// Each case has a thread of its own. Long runs have larger loads and check more deadlines.
    static WEIGHT: Cell<usize> = Cell::new(if crate::is_long() { HEAVY_WEIGHT } else { 1 });
}

/// One heavy case for each processor, from two to three. More clusters only live longer, and spend that time on heartbeats and polls.
fn default_capacity() -> usize {
    HEAVY_WEIGHT * std::thread::available_parallelism().map_or(1, usize::from).clamp(2, 3)
}

/// The right to run a cluster. How long each case held it is appended to the file that `ODRADEK_TIMES` names.
#[derive(Debug)]
pub struct Permit {
    weight: usize,
    began: Instant,
}

impl Permit {
    pub fn take() -> Self {
        let capacity = std::env::var("ODRADEK_TEST_CLUSTERS").ok().and_then(|text| text.parse().ok());
        let capacity = capacity.unwrap_or_else(default_capacity).max(1);
        let weight = WEIGHT.get().min(capacity);
        let mut queue = QUEUE.lock();
        let turn = queue.arrived;
        queue.arrived += 1;
        CHANGED.wait_while(&mut queue, |queue| queue.admitted != turn || queue.load + weight > capacity);
        queue.admitted += 1;
        queue.load += weight;
        CHANGED.notify_all();
        Self { weight, began: Instant::now() }
    }

    /// Says, before its cluster starts, that the calling case keeps a processor busy. Asking for a Java program does so too.
    pub fn count_as_heavy() {
        WEIGHT.set(WEIGHT.get().max(HEAVY_WEIGHT));
    }

    /// Says, before its cluster starts, that no other cluster may run beside that of the calling case.
    pub fn count_as_all() {
        WEIGHT.set(usize::MAX);
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        crate::process::release_memory();
        QUEUE.lock().load -= self.weight;
        CHANGED.notify_all();
        if let Some(path) = std::env::var_os("ODRADEK_TIMES")
            && let Ok(mut file) = std::fs::File::options().append(true).create(true).open(path)
        {
            // The test runner names each thread after its case.
            let thread = std::thread::current();
            let line = format!("{:.1}\t{}\n", self.began.elapsed().as_secs_f64(), thread.name().unwrap_or_default());
            let _ = file.write_all(line.as_bytes());
        }
    }
}
