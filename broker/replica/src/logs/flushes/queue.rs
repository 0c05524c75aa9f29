//! The logs of one log directory that wait for a flush, and the count of the threads that serve them.

use std::collections::VecDeque;
use std::sync::Arc;

use odradek_broker_storage::LogDir;
use odradek_common::time::Instant;
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::pacing::JournalPacing;
use crate::partition::{FlushWaiter, Partition};

/// The most threads that sync files. The blocking pool has one more, so that the journal never waits for a thread.
const SYNCERS_MAX: usize = 7;

/// If this many logs wait to sync their files, one thread takes them all, and syncs the whole file system. That happens
/// after a crash, and when thousands of partitions get their first records.
const BACKLOG_LOGS: usize = 128;

/// A partition whose flush has begun, with the callers that wait for it.
pub struct BegunFlush {
    pub partition: Arc<Partition>,
    pub waiting: Vec<FlushWaiter>,
}

pub struct FlushQueue {
    pub dir: Arc<LogDir>,
    state: Mutex<FlushQueueState>,
    thread_ended: Notify,
    pub pacing: Mutex<JournalPacing>,
}

#[derive(Default)]
struct FlushQueueState {
    /// The partitions for the journal's next round. Each appears at most once, here or in `files`.
    next: Vec<Arc<Partition>>,
    has_writer: bool,
    /// The logs that must sync their own files.
    files: VecDeque<BegunFlush>,
    syncers: usize,
    is_stopped: bool,
}

impl FlushQueue {
    pub fn new(dir: Arc<LogDir>, now: Instant) -> Arc<Self> {
        let pacing = Mutex::new(JournalPacing::new(now));
        Arc::new(Self { dir, state: Mutex::default(), thread_ended: Notify::new(), pacing })
    }

    /// Adds a partition to the journal's next round. Returns true if the caller must start the thread that writes it.
    pub fn add_to_round(&self, partition: Arc<Partition>) -> bool {
        let mut state = self.state.lock();
        if state.is_stopped {
            partition.flushing.give_up();
            return false;
        }
        state.next.push(partition);
        !std::mem::replace(&mut state.has_writer, true)
    }

    /// Moves the partitions of the next round into `round`, which must be empty. Returns false if there are none, in
    /// which case the calling thread must end.
    pub fn take_round(&self, round: &mut Vec<Arc<Partition>>) -> bool {
        let mut state = self.state.lock();
        std::mem::swap(&mut state.next, round);
        state.has_writer = !round.is_empty();
        if !state.has_writer && state.is_stopped {
            self.thread_ended.notify_waiters();
        }
        state.has_writer
    }

    /// Queues a log that must sync its own files. Returns true if the caller must start another thread for that.
    pub fn add_to_files(&self, flush: BegunFlush) -> bool {
        let mut state = self.state.lock();
        if state.is_stopped {
            flush.partition.flushing.give_up();
            return false;
        }
        state.files.push_back(flush);
        let needs_thread = state.syncers < SYNCERS_MAX;
        state.syncers += usize::from(needs_thread);
        needs_thread
    }

    /// Takes the next log that must sync its files, or a whole backlog. Returns `None` if there is none, in which case
    /// the calling thread must end.
    pub fn take_files(&self) -> Option<Vec<BegunFlush>> {
        let mut state = self.state.lock();
        let count = match state.files.len() {
            0 => {
                state.syncers -= 1;
                self.thread_ended.notify_waiters();
                return None;
            }
            all @ BACKLOG_LOGS.. if self.dir.can_sync_file_system() => all,
            _ => 1,
        };
        Some(state.files.drain(..count).collect())
    }

    /// Drops the waiting logs, refuses further ones, and waits for the running flushes to finish.
    pub async fn stop(&self) {
        loop {
            let ended = self.thread_ended.notified();
            tokio::pin!(ended);
            ended.as_mut().enable();
            {
                let state = &mut *self.state.lock();
                state.is_stopped = true;
                let waiting = state.next.drain(..).chain(state.files.drain(..).map(|flush| flush.partition));
                waiting.for_each(|partition| partition.flushing.give_up());
                if !state.has_writer && state.syncers == 0 {
                    return;
                }
            }
            ended.await;
        }
    }
}
