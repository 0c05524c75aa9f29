//! Slow and stalled disks, for a whole node or for one log directory.
//!
//! A file system call returns at once in a simulation, which runs in a single thread. The calling task is delayed instead:
//! it continues when the call would have returned, and occupies one of the node's [`THREADS`] until then. With all threads
//! occupied, only isolated tasks and disk threads of the node continue, and these wait for the disk on their own.
//!
//! Limits: reads are never slow (page cache), and a lock held during a slow call is released at once.

use std::cell::Cell;
use std::io::{self, IoSlice};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use odradek_common::Uuid;
use odradek_common::fs::{self, File};
use parking_lot::Mutex;

/// The threads of a small broker. A larger one, too, counts as stalled when two are blocked.
const THREADS: usize = 2;

thread_local! {
    /// Slow calls of the task that is being polled.
    static CALLS: Cell<u64> = const { Cell::new(0) };
}

#[derive(Default)]
struct SlowDiskState {
    /// Calls below this path are slow.
    dir: Option<PathBuf>,
    /// Id of that log directory; `None`: the whole disk is slow.
    id: Option<Uuid>,
    /// No call returns.
    is_stalled: bool,
    waiting: Vec<Waker>,
}

/// The disk of one node.
#[derive(Default)]
pub struct SlowDisk {
    state: Mutex<SlowDiskState>,
    /// Duration of one call.
    call_micros: AtomicU64,
    /// Threads occupied by calls.
    occupied: AtomicUsize,
}

impl std::fmt::Debug for SlowDisk {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("SlowDisk")
    }
}

impl SlowDisk {
    /// Delays each call below `dir`.
    pub fn slow(&self, dir: &Path, id: Option<Uuid>, call: Duration) {
        self.choose(dir, id);
        self.call_micros.store(call.as_micros() as u64, Ordering::Relaxed);
    }

    /// Blocks all calls below `dir` until `recover`.
    pub fn stall(&self, dir: &Path, id: Option<Uuid>) {
        self.choose(dir, id);
        self.state.lock().is_stalled = true;
    }

    fn choose(&self, dir: &Path, id: Option<Uuid>) {
        let mut state = self.state.lock();
        (state.dir, state.id) = (Some(dir.to_owned()), id);
    }

    /// Ends all delays. Blocked calls return without an error.
    pub fn recover(&self) {
        self.call_micros.store(0, Ordering::Relaxed);
        let state = std::mem::take(&mut *self.state.lock());
        state.waiting.into_iter().for_each(Waker::wake);
    }

    /// Registers a call that changes files.
    pub fn call(&self, path: &Path) {
        if self.state.lock().dir.as_ref().is_some_and(|dir| path.starts_with(dir)) {
            CALLS.set(CALLS.get() + 1);
        }
    }

    /// Ready unless the disk is stalled.
    fn poll_moving(&self, cx: &Context<'_>) -> Poll<()> {
        let mut state = self.state.lock();
        if !state.is_stalled {
            return Poll::Ready(());
        }
        if !state.waiting.iter().any(|waker| waker.will_wake(cx.waker())) {
            state.waiting.push(cx.waker().clone());
        }
        Poll::Pending
    }

    /// Ready when the node has a free thread.
    fn poll_thread(&self, cx: &Context<'_>) -> Poll<()> {
        if self.occupied.load(Ordering::Relaxed) < THREADS {
            return Poll::Ready(());
        }
        let mut state = self.state.lock();
        if !state.waiting.iter().any(|waker| waker.will_wake(cx.waker())) {
            state.waiting.push(cx.waker().clone());
        }
        Poll::Pending
    }

    /// Delays work on a disk thread for log directory `on`, before the work starts: its result is visible as soon as it has
    /// run. Work without a known directory is delayed as well.
    pub async fn begin_work(&self, on: Option<Uuid>) {
        let slow = self.state.lock().id;
        if slow.is_some() && on.is_some() && slow != on {
            return;
        }
        std::future::poll_fn(|cx| self.poll_moving(cx)).await;
        let took = self.call_micros.load(Ordering::Relaxed);
        if took > 0 {
            tokio::time::sleep(Duration::from_micros(took)).await;
        }
    }

    /// Runs a future with a delay after each of its slow calls. `shares`: it runs on the node's common threads.
    pub async fn pass<T>(self: Arc<Self>, shares: bool, future: impl Future<Output = T>) -> T {
        let mut future = std::pin::pin!(future);
        loop {
            let polled = std::future::poll_fn(|cx| {
                if shares {
                    std::task::ready!(self.poll_thread(cx));
                }
                CALLS.set(0);
                let polled = future.as_mut().poll(cx);
                match (polled, CALLS.replace(0)) {
                    (polled, 0) => polled.map(|output| (Some(output), 0)),
                    (Poll::Ready(output), calls) => Poll::Ready((Some(output), calls)),
                    (Poll::Pending, calls) => Poll::Ready((None, calls)),
                }
            });
            let (output, calls) = polled.await;
            if calls > 0 {
                let _thread = shares.then(|| OccupiedThread::new(&self));
                std::future::poll_fn(|cx| self.poll_moving(cx)).await;
                let took = self.call_micros.load(Ordering::Relaxed) * calls;
                if took > 0 {
                    tokio::time::sleep(Duration::from_micros(took)).await;
                }
            }
            // A wake-up of the inner future during the delay has woken this task only, so the next round polls it again.
            if let Some(output) = output {
                return output;
            }
        }
    }
}

/// One of the node's threads, occupied by a slow call.
struct OccupiedThread<'a>(&'a SlowDisk);

impl<'a> OccupiedThread<'a> {
    fn new(disk: &'a SlowDisk) -> Self {
        disk.occupied.fetch_add(1, Ordering::Relaxed);
        Self(disk)
    }
}

impl Drop for OccupiedThread<'_> {
    fn drop(&mut self) {
        self.0.occupied.fetch_sub(1, Ordering::Relaxed);
        // Tasks that wait for the disk and not for a thread wait again.
        let waiting = std::mem::take(&mut self.0.state.lock().waiting);
        waiting.into_iter().for_each(Waker::wake);
    }
}

/// A file with slow writes and syncs.
#[derive(Debug)]
pub struct SlowFile {
    pub file: Arc<dyn File>,
    pub path: PathBuf,
    pub disk: Arc<SlowDisk>,
}

impl fs::FileLayer for SlowFile {
    fn beneath(&self) -> &dyn File {
        &*self.file
    }

    fn write_all_at(&self, buffers: &[IoSlice<'_>], offset: u64) -> io::Result<()> {
        self.disk.call(&self.path);
        self.file.write_all_at(buffers, offset)
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.disk.call(&self.path);
        self.file.set_len(len)
    }

    fn sync_data(&self) -> io::Result<()> {
        self.disk.call(&self.path);
        self.file.sync_data()
    }
}
