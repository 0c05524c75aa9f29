//! Detects stalls, in which parts of this process make no progress. The checks run on threads that those parts cannot
//! block.
//!
//! Broker and Raft heartbeats are sent from such threads, so that load elsewhere does not delay them. They would
//! therefore continue even if the worker threads served no requests, for example because a disk hangs. To prevent that,
//! the senders check the workers here before each heartbeat.
//!
//! Under load everything is late, including the checks. The time between two checks therefore counts only up to
//! `CHECK_MAX`.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use odradek_common::time::Instant;

use crate::World;

/// A single piece of work that runs this long counts as a stall. A much lower limit would also be exceeded on a loaded
/// machine or a slow disk, and a much higher one would delay failover to another node.
pub const STANDSTILL: Duration = Duration::from_secs(3);

/// The most that one check adds to the measured duration of a piece of work, so that a late check does not report a
/// stall.
const CHECK_MAX: Duration = Duration::from_millis(500);

/// The minimum time between two probe tasks of a [`WorkerProbe`], each of which wakes idle workers. It is just under a
/// second, so that checks made every second each start a probe despite jitter.
const PROBE_PAUSE: Duration = Duration::from_millis(900);

/// Measures how long the current piece of work has been running, to detect a stall.
#[derive(Debug, Default)]
pub struct WorkWatcher {
    checked_at: Option<Instant>,
    under_way: Option<u64>,
    duration: Duration,
}

impl WorkWatcher {
    /// Returns true if the current piece of work has run for at least `STANDSTILL`. `under_way` is its ID, or `None` if
    /// no work is running.
    pub fn stands_still(&mut self, now: Instant, under_way: Option<u64>) -> bool {
        self.duration(now, under_way) >= STANDSTILL
    }

    /// Returns how long the piece of work with the ID `under_way` has run.
    pub fn duration(&mut self, now: Instant, under_way: Option<u64>) -> Duration {
        let passed = self.checked_at.map_or(Duration::ZERO, |last| now.saturating_since(last)).min(CHECK_MAX);
        self.checked_at = Some(now);
        if under_way.is_none() || under_way != self.under_way {
            self.under_way = under_way;
            self.duration = Duration::ZERO;
        } else {
            self.duration += passed;
        }
        self.duration
    }
}

/// Checks that the runtime's worker threads still run tasks, by spawning a trivial probe task. It has no background
/// loop.
#[derive(Debug)]
pub struct WorkerProbe {
    world: World,
    /// The sequence number of the latest probe task that was spawned.
    started: u64,
    /// The sequence number of the latest probe task that has run.
    completed: Arc<AtomicU64>,
    /// The earliest time at which the next probe task may be spawned.
    due: Instant,
    watcher: WorkWatcher,
}

impl WorkerProbe {
    pub fn new(world: &World) -> Self {
        Self {
            world: world.clone(),
            started: 0,
            completed: Arc::default(),
            due: Instant(0),
            watcher: WorkWatcher::default(),
        }
    }

    /// Returns true if a probe task has waited too long for a worker, or the threads that serve connections are
    /// stalled. Must be called periodically.
    pub fn stand_still(&mut self) -> bool {
        let under_way = (self.completed.load(Ordering::Acquire) != self.started).then_some(self.started);
        let now = self.world.instant();
        if under_way.is_none() && now >= self.due {
            self.due = now + PROBE_PAUSE;
            self.started += 1;
            let started = self.started;
            let completed = self.completed.clone();
            self.world.spawn("sign of life", async move { completed.store(started, Ordering::Release) });
        }
        self.watcher.stands_still(now, under_way)
            || self.world.tasks.serving_load().is_some_and(|load| load.stalled_for >= STANDSTILL)
    }
}

/// A counter that identifies a thread's current piece of work, for a [`WorkWatcher`] on another thread. It is
/// incremented at the start and at the end of each piece of work, so it is odd while work is running.
#[derive(Clone, Debug, Default)]
pub struct WorkProgress(Arc<AtomicU64>);

impl WorkProgress {
    pub fn begin(&self) {
        self.0.fetch_add(1, Ordering::AcqRel);
    }

    pub fn end(&self) {
        self.0.fetch_add(1, Ordering::AcqRel);
    }

    /// Returns the ID of the current piece of work, or `None` if the thread is idle.
    pub fn under_way(&self) -> Option<u64> {
        Some(self.0.load(Ordering::Acquire)).filter(|count| count % 2 == 1)
    }
}

#[cfg(test)]
mod tests {
    use odradek_common::time::Now;

    use super::*;
    use crate::world::{BoxFuture, Clock};

    /// Checks `count` times; returns the last result.
    fn check(watcher: &mut WorkWatcher, now: &mut Instant, every: Duration, count: u32, work: Option<u64>) -> bool {
        let mut stands_still = false;
        for _ in 0..count {
            *now = *now + every;
            stands_still = watcher.stands_still(*now, work);
        }
        stands_still
    }

    #[test]
    fn long_work_is_a_standstill_and_a_late_check_is_not() {
        let mut watcher = WorkWatcher::default();
        let mut now = Instant(1);
        let pace = Duration::from_millis(500);
        assert!(!check(&mut watcher, &mut now, pace, 100, None), "idle");
        assert!(!check(&mut watcher, &mut now, pace, 6, Some(1)));
        assert!(check(&mut watcher, &mut now, pace, 1, Some(1)));
        assert!(!check(&mut watcher, &mut now, pace, 1, Some(3)), "it went on");
        assert!(!check(&mut watcher, &mut now, STANDSTILL * 10, 4, Some(3)), "the whole process did not run");
    }

    /// Advances by half a second each time that it is read.
    #[derive(Default)]
    struct SteppingClock(AtomicU64);

    impl Clock for SteppingClock {
        fn now(&self) -> Now {
            let reads = self.0.fetch_add(1, Ordering::Relaxed);
            Now { instant: Instant(reads * 500_000_000), ..Now::default() }
        }

        fn sleep_until(&self, _: Instant) -> BoxFuture<()> {
            Box::pin(std::future::pending())
        }
    }

    #[tokio::test]
    async fn idle_workers_are_woken_once_a_second() {
        let world = World { clock: Arc::new(SteppingClock::default()), ..World::real() };
        let mut workers = WorkerProbe::new(&world);
        for _ in 0..10 {
            assert!(!workers.stand_still());
            while workers.completed.load(Ordering::Acquire) != workers.started {
                tokio::task::yield_now().await;
            }
        }
        assert_eq!(workers.started, 5);
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn blocked_workers_are_detected_until_they_continue() {
        let world = World { clock: Arc::new(SteppingClock::default()), ..World::real() };
        let mut workers = WorkerProbe::new(&world);
        // The only worker blocks, as on a disk. This test runs on another thread.
        let (release, released) = std::sync::mpsc::channel::<()>();
        let (began, begun) = tokio::sync::oneshot::channel();
        world.spawn("waits", async move {
            let _ = began.send(());
            let _ = released.recv();
        });
        begun.await.expect("it runs");
        let checks: Vec<bool> = (0..10).map(|_| workers.stand_still()).collect();
        assert_eq!(checks.iter().position(|stands_still| *stands_still), Some(7), "{checks:?}");
        drop(release);
        while workers.completed.load(Ordering::Acquire) != workers.started {
            tokio::task::yield_now().await;
        }
        assert!(!workers.stand_still());
    }
}
