//! Finds the locks and cache lines that all requests write, whichever thread serves them.
//!
//! Two sides take turns. Each has its own connections, partitions and fetchers, and each of those tasks has its own thread. Both
//! use the same topic, user and client id. A line is *shared* if threads of both sides write it in most rounds. The clock stands
//! still meanwhile, so that work at an interval does not count. A binary of its own, since `tracer` replaces the allocator.

#![cfg(all(target_os = "linux", target_arch = "x86_64"))]
// An allocator and handlers of signals cannot be written without.
#![allow(unsafe_code)]

#[allow(dead_code)]
#[path = "../node.rs"]
mod node;
#[allow(dead_code)]
#[path = "../solo.rs"]
mod solo;
mod tracer;
mod workload;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use odradek_common::time::{Instant, Now};
use odradek_node::World;
use odradek_node::world::{BoxFuture, Clock, Spawn, TaskHandle};
use tokio::sync::watch;
use workload::Cluster;

#[global_allocator]
static ALLOCATOR: tracer::TracedHeap = tracer::TracedHeap;

/// Rounds before the trace: sessions open, and threads take their copies.
const WARM_UP: usize = 3;
const ROUNDS: usize = 4;
/// The tracer misses a write while another thread has its page open.
const SHARED_ROUNDS_MIN: usize = 3;
/// Timers of this length do not fire while the clock stands still. On a slow machine, periodic work would otherwise run in most rounds.
const PERIODIC_SLEEP_MIN: Duration = Duration::from_millis(600);

/// Gives each task that serves requests a marked thread.
struct OwnThreads {
    real: Arc<dyn Spawn>,
    /// Shared on purpose: a trace that does not find it is blind.
    polls: Arc<AtomicU64>,
}

impl Spawn for OwnThreads {
    fn spawn(&self, name: &'static str, task: BoxFuture<()>) -> TaskHandle {
        tracer::leave_out(&*task);
        let is_serving = ["connection", "replica fetcher"].contains(&name);
        if is_serving { self.spawn_serving(name, task) } else { self.real.spawn(name, task) }
    }

    fn spawn_isolated(&self, name: &'static str, task: BoxFuture<()>) -> TaskHandle {
        tracer::leave_out(&*task);
        self.real.spawn_isolated(name, task)
    }

    fn spawn_serving(&self, name: &'static str, mut task: BoxFuture<()>) -> TaskHandle {
        tracer::leave_out(&*task);
        let polls = self.polls.clone();
        let counted = std::future::poll_fn(move |context| {
            polls.fetch_add(1, SeqCst);
            task.as_mut().poll(context)
        });
        let marked = async {
            tracer::mark_thread();
            counted.await;
        };
        self.real.spawn_isolated(name, Box::pin(marked))
    }

    fn cores(&self) -> usize {
        16
    }
}

/// A monotonic clock that can be held. Timers still wait for the time that they have left.
struct HeldClock {
    /// Leaked, because a reference count would be a shared line itself.
    is_held: &'static watch::Sender<bool>,
    real: Arc<dyn Clock>,
    /// 0: it runs.
    held_at: AtomicU64,
    /// Nanoseconds behind the real clock.
    lag: AtomicU64,
}

impl HeldClock {
    fn hold(&self) {
        self.is_held.send_replace(true);
        self.held_at.store(self.instant().0, SeqCst);
    }

    fn release(&self) {
        self.is_held.send_replace(false);
        self.lag.store(self.real.instant().0 - self.held_at.load(SeqCst), SeqCst);
        self.held_at.store(0, SeqCst);
    }
}

impl Clock for HeldClock {
    fn now(&self) -> Now {
        let held_at = self.held_at.load(SeqCst);
        let lag = self.lag.load(SeqCst);
        let now = self.real.now();
        Now { instant: Instant(if held_at == 0 { now.instant.0 - lag } else { held_at }), ..now }
    }

    fn sleep_until(&self, deadline: Instant) -> BoxFuture<()> {
        let duration = deadline.saturating_since(self.instant());
        let sleep = self.real.sleep_until(self.real.instant() + duration);
        let is_held = self.is_held;
        Box::pin(async move {
            sleep.await;
            if duration >= PERIODIC_SLEEP_MIN {
                let _ = is_held.subscribe().wait_for(|is_held| !is_held).await;
            }
        })
    }
}

/// `turns` has the writes during each turn. A thread belongs to the side in whose turns it writes most.
fn shared_lines(turns: &[Vec<(usize, usize)>]) -> BTreeSet<usize> {
    let mut writes_by_side = BTreeMap::<usize, [usize; 2]>::new();
    for (turn, writes) in turns.iter().enumerate() {
        writes.iter().for_each(|(_, thread)| writes_by_side.entry(*thread).or_default()[turn % 2] += 1);
    }
    let mut rounds = BTreeMap::<usize, [BTreeSet<usize>; 2]>::new();
    for (turn, writes) in turns.iter().enumerate() {
        for (line, thread) in writes {
            let [first, second] = writes_by_side[thread];
            rounds.entry(*line).or_default()[usize::from(second > first)].insert(turn / 2);
        }
    }
    eprintln!("{} threads wrote {} lines", writes_by_side.len(), rounds.len());
    rounds.retain(|_, sides| sides.iter().all(|rounds| rounds.len() >= SHARED_ROUNDS_MIN));
    rounds.into_keys().collect()
}

/// Returns the number of shared lines, and prints the writer of each.
async fn sharing(is_secured: bool) -> usize {
    let real = World::real();
    let clock = Arc::new(HeldClock {
        real: real.clock.clone(),
        held_at: 0.into(),
        lag: 0.into(),
        is_held: Box::leak(Box::new(watch::Sender::new(false))),
    });
    let polls = Arc::new(AtomicU64::new(0));
    let tasks = Arc::new(OwnThreads { real: real.tasks.clone(), polls: polls.clone() });
    let mut cluster = Cluster::start(&World { clock: clock.clone(), tasks, ..real }, is_secured).await;
    clock.hold();
    for turn in 0..2 * WARM_UP {
        cluster.turn(turn % 2).await;
    }
    let mut turns = Vec::new();
    tracer::start();
    for turn in 0..2 * ROUNDS {
        cluster.turn(turn % 2).await;
        turns.push(tracer::take_writes());
    }
    tracer::stop();
    let mut lines = shared_lines(&turns);
    assert!(lines.remove(&tracer::line_of(Arc::as_ptr(&polls).addr())), "the trace has missed a shared counter");
    let count = lines.len();
    for line in lines {
        // One turn may lack the write, or the tracer may miss it.
        let work = async {
            for turn in 0..2 * ROUNDS {
                cluster.turn(turn % 2).await;
            }
        };
        let writer = tracer::writer_of(line, work).await;
        eprintln!("{line:#x} is written by {writer}");
    }
    clock.release();
    cluster.stop().await;
    count
}

#[tokio::test]
async fn requests_on_different_threads_write_no_common_cache_line() {
    assert_eq!([sharing(false).await, sharing(true).await], [0, 0], "in plaintext, and with TLS, ACLs and quotas");
}
