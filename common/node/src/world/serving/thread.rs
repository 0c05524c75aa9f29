//! One serving thread, and what it notes for the balancer.

use std::cell::Cell;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use parking_lot::Mutex;
use tokio::runtime::{Builder, Runtime};

use super::task::ServingTask;
use crate::runtime::STACK_BYTES;

thread_local! {
    static CURRENT: Cell<ThreadMark> = const { Cell::new(ThreadMark(0)) };
}

/// Tells the serving threads apart. All other threads have one common mark.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(in crate::world) struct ThreadMark(usize);

impl ThreadMark {
    pub fn current() -> Self {
        CURRENT.get()
    }

    /// Takes the current thread's mark. Returns whether that is a serving thread, and another than before.
    pub fn follow(&mut self) -> bool {
        let current = Self::current();
        std::mem::replace(self, current) != current && current.0 != 0
    }
}

/// The alignment keeps the counters of two threads out of one cache line.
#[repr(align(128))]
pub(super) struct ServingThread {
    /// `None` only while it is dropped.
    runtime: Option<Runtime>,
    /// Rises at the begin and at the end of each poll, and is odd in between. Only the thread itself writes it.
    progress: AtomicU64,
    /// The tasks that have run here since the balancer's last look.
    recent: Mutex<Vec<Arc<ServingTask>>>,
}

impl ServingThread {
    pub fn start(number: usize) -> io::Result<Arc<Self>> {
        static MARKS: AtomicUsize = AtomicUsize::new(1);
        let mark = ThreadMark(MARKS.fetch_add(1, Ordering::Relaxed));
        // Unlike `new_current_thread`, this makes no system call when another thread wakes a task of a busy worker.
        let mut builder = Builder::new_multi_thread();
        builder
            .worker_threads(1)
            .thread_stack_size(STACK_BYTES)
            .thread_name(format!("serving-{number}"))
            .on_thread_start(move || CURRENT.set(mark))
            .enable_all();
        // Tokio panics if the kernel refuses the thread.
        let built = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| builder.build()));
        let runtime = built.unwrap_or_else(|_| Err(io::ErrorKind::WouldBlock.into()))?;
        Ok(Arc::new(Self { runtime: Some(runtime), progress: AtomicU64::new(0), recent: Mutex::default() }))
    }

    pub fn spawn(&self, future: impl Future<Output = ()> + Send + 'static) {
        if let Some(runtime) = &self.runtime {
            runtime.spawn(future);
        }
    }

    /// Notes the begin or the end of a poll.
    pub fn step(&self) {
        self.progress.store(self.progress.load(Ordering::Relaxed) + 1, Ordering::Relaxed);
    }

    /// Identifies the poll that is under way.
    pub fn under_way(&self) -> Option<u64> {
        Some(self.progress.load(Ordering::Relaxed)).filter(|progress| progress % 2 == 1)
    }

    pub fn note_recent(&self, task: Arc<ServingTask>) {
        self.recent.lock().push(task);
    }

    pub fn take_recent(&self) -> Vec<Arc<ServingTask>> {
        std::mem::take(&mut self.recent.lock())
    }
}

impl Drop for ServingThread {
    /// The last task may drop its own thread, which must not wait for itself.
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}
