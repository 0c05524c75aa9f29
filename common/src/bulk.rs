//! Bulk threads offer their core to other threads after each short step of work.
//!
//! A thread that is woken behind a busy one may wait until the kernel's next tick, which is up to 4 ms away. A request passes
//! several threads, so one busy thread decides its tail latency. A lower priority would end that wait only within one session or
//! cgroup, and would starve the work, and whoever needs its locks, on a saturated machine. Bulk threads therefore keep their
//! priority. See `docs/decisions/0044-bulk-work.md`.
//!
//! The reads and writes of [`RealFs`](crate::fs::RealFs) call [`give_way`], and so do loops that compute for long between them.
//! It does nothing on other threads, which include the simulation's.
//!
//! **Invariant:** a thread does not give way while it has an [`UrgentSection`]. Apart from [`BURST`], it waits at most
//! [`WAIT_PER_WORK`] times as long as it works.

use std::cell::Cell;
use std::marker::PhantomData;
use std::time::{Duration, Instant};

/// The bytes that a bulk thread copies, or checksums with a CRC, in one step.
pub const STEP_BYTES: usize = 128 << 10;

/// An offer that nobody takes costs about a microsecond.
const STEP_MIN: Duration = Duration::from_micros(50);
/// Beside threads that always have work, a bulk thread keeps at least a quarter of its speed.
const WAIT_PER_WORK: u32 = 3;
/// The wait that needs no work before it. One that lasted for a tick of the kernel must not end the next offers.
const BURST: Duration = Duration::from_millis(20);

thread_local! {
    /// `None`: it is no bulk thread.
    static PACE: Cell<Option<BulkPace>> = const { Cell::new(None) };
    static URGENT_SECTIONS: Cell<usize> = const { Cell::new(0) };
}

/// Makes the calling thread a bulk thread. The threads that it starts are ordinary ones.
pub fn mark_thread() {
    PACE.set(Some(BulkPace { resumed: Instant::now(), debt: Duration::ZERO }));
}

/// Whether this is a bulk thread outside of urgent sections.
pub fn may_give_way() -> bool {
    PACE.get().is_some() && URGENT_SECTIONS.get() == 0
}

/// Ends a step of work. A bulk thread lets the threads run that wait for its core.
pub fn give_way() {
    let Some(pace) = PACE.get() else { return };
    let now = Instant::now();
    if URGENT_SECTIONS.get() == 0 && pace.is_due(now) {
        std::thread::yield_now();
        PACE.set(Some(pace.after_wait(now, Instant::now())));
    }
}

/// While it exists, its thread does not give way. It accompanies a lock that requests need.
#[must_use]
#[derive(Debug)]
pub struct UrgentSection(PhantomData<*const ()>);

impl UrgentSection {
    #[inline]
    pub fn enter() -> Self {
        URGENT_SECTIONS.set(URGENT_SECTIONS.get() + 1);
        Self(PhantomData)
    }
}

impl Drop for UrgentSection {
    #[inline]
    fn drop(&mut self) {
        URGENT_SECTIONS.set(URGENT_SECTIONS.get() - 1);
    }
}

/// Decides when a bulk thread gives way.
#[derive(Clone, Copy, Debug)]
struct BulkPace {
    /// The end of its last wait.
    resumed: Instant,
    /// The time of its waits that its work had not made up for by then.
    debt: Duration,
}

impl BulkPace {
    fn debt_at(self, now: Instant) -> Duration {
        self.debt.saturating_sub(now.saturating_duration_since(self.resumed).saturating_mul(WAIT_PER_WORK))
    }

    fn is_due(self, now: Instant) -> bool {
        now.saturating_duration_since(self.resumed) >= STEP_MIN && self.debt_at(now) < BURST
    }

    fn after_wait(self, began: Instant, ended: Instant) -> Self {
        Self { resumed: ended, debt: self.debt_at(began) + ended.saturating_duration_since(began) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const STEPS: u32 = 100_000;

    /// The offers and the total time of a thread for which each offer ends after `wait`.
    fn work(step: Duration, wait: Duration) -> (u32, Duration) {
        let start = Instant::now();
        let mut now = start;
        let mut pace = BulkPace { resumed: now, debt: Duration::ZERO };
        let mut offers = 0;
        for _ in 0..STEPS {
            now += step;
            if pace.is_due(now) {
                pace = pace.after_wait(now, now + wait);
                now += wait;
                offers += 1;
            }
        }
        (offers, now - start)
    }

    #[test]
    fn each_step_ends_with_an_offer_while_others_need_little() {
        assert_eq!(work(STEP_MIN, Duration::ZERO), (STEPS, STEP_MIN * STEPS));
        assert_eq!(work(STEP_MIN, STEP_MIN * 2).0, STEPS);
        assert_eq!(work(STEP_MIN / 10, Duration::ZERO).0, STEPS / 10);
    }

    #[test]
    fn a_quarter_of_the_speed_is_left_however_long_others_keep_the_core() {
        for wait in [1, 4, 100, 2_000].map(Duration::from_millis) {
            let (offers, total) = work(STEP_MIN, wait);
            assert!(offers > 1, "{wait:?}");
            assert!(total <= STEP_MIN * STEPS * 4 + BURST + wait, "{total:?} with waits of {wait:?}");
        }
    }

    #[test]
    fn only_marked_threads_give_way_and_not_in_urgent_sections() {
        let marked = std::thread::spawn(|| {
            assert!(!may_give_way());
            mark_thread();
            assert!(!std::thread::spawn(may_give_way).join().expect("no panic"), "the mark is not inherited");
            let outer = UrgentSection::enter();
            drop(UrgentSection::enter());
            assert!(!may_give_way());
            drop(outer);
            assert!(may_give_way());
        });
        marked.join().expect("no panic");
    }
}
