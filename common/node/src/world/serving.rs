//! The threads through which requests pass ([`Spawn::spawn_serving`](super::Spawn::spawn_serving)).
//!
//! Each is a runtime with one worker, so a task that wakes another on its thread makes no system call, and threads share neither
//! a queue nor a timer. A further thread, the balancer, packs the tasks onto as few threads as their load needs, and takes them
//! from a thread that stalls. Sockets and timers follow their task. See `docs/decisions/0030-serving-threads.md`.

mod balancer;
mod placement;
mod task;
#[cfg(test)]
mod tests;
mod thread;

use std::collections::HashMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use odradek_common::config::NetworkConfig;
use parking_lot::Mutex;

use self::balancer::Balancer;
use self::task::ServingTask;
use self::thread::ServingThread;
pub(super) use self::thread::ThreadMark;
use super::{BoxFuture, TaskHandle};

/// How many serving threads a process has.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ServingThreadCount {
    /// These are started at once.
    pub least: usize,
    /// At least 1. The others are started when the load or a stall needs them.
    pub most: usize,
}

impl ServingThreadCount {
    /// The threads of a broker with this config.
    pub fn of(config: &NetworkConfig, cores: usize) -> Self {
        if config.threads > 0 {
            Self { least: config.threads, most: config.threads }
        } else {
            Self::for_cores(cores, config.threads_min)
        }
    }

    /// One thread for each core, and as many again that take over from stalled ones; no fewer than `least`.
    pub fn for_cores(cores: usize, least: usize) -> Self {
        Self { least, most: least.max(cores.saturating_mul(2)) }
    }
}

/// The state of the serving threads at the balancer's last look.
#[derive(Clone, Copy, Default, Debug)]
pub struct ServingLoad {
    /// The threads that can run at the same time.
    pub capacity: usize,
    /// The threads onto which the tasks are packed.
    pub in_use: usize,
    /// The time that all threads have spent in tasks.
    pub busy: Duration,
    /// For how long two threads, or the only one, have each been in one call of a task.
    pub stalled_for: Duration,
}

pub(crate) struct ServingThreads {
    cores: usize,
    count: Mutex<ServingThreadCount>,
    /// New tasks start on these in turn. Never empty.
    in_use: Mutex<Vec<Arc<ServingThread>>>,
    turn: AtomicUsize,
    tasks: Arc<TaskSet>,
    load: Mutex<ServingLoad>,
}

/// All tasks that have not ended, by their address.
type TaskSet = Mutex<HashMap<usize, Arc<ServingTask>>>;

impl ServingThreads {
    /// Starts the first thread and the balancer.
    pub fn start(cores: usize) -> io::Result<Arc<Self>> {
        let (threads, balancer) = Self::with_balancer(cores)?;
        let watched = Arc::downgrade(&threads);
        std::thread::Builder::new().name("balancer".to_owned()).spawn(move || balancer.run(&watched))?;
        Ok(threads)
    }

    fn with_balancer(cores: usize) -> io::Result<(Arc<Self>, Balancer)> {
        let first = ServingThread::start(0)?;
        let threads = Self {
            cores,
            count: Mutex::new(ServingThreadCount::for_cores(cores, 1)),
            in_use: Mutex::new(vec![first.clone()]),
            turn: AtomicUsize::new(0),
            tasks: Arc::default(),
            load: Mutex::new(ServingLoad { capacity: cores, in_use: 1, ..ServingLoad::default() }),
        };
        Ok((Arc::new(threads), Balancer::new(first)))
    }

    pub fn spawn(&self, future: BoxFuture<()>) -> TaskHandle {
        let thread = {
            let in_use = self.in_use.lock();
            in_use[self.turn.fetch_add(1, Ordering::Relaxed) % in_use.len()].clone()
        };
        let task = ServingTask::start(future, thread, self.tasks.clone());
        TaskHandle::new(move || task.abort())
    }

    /// The balancer applies it at its next look.
    pub fn set_count(&self, count: ServingThreadCount) {
        *self.count.lock() = count;
    }

    pub fn load(&self) -> ServingLoad {
        *self.load.lock()
    }
}
