//! The `World`, through which a node uses the network, clocks, randomness, tasks, the blocking pool and files.
//!
//! In production it is backed by the operating system. The simulation replaces each part, so that a whole cluster runs
//! in one thread from one seed. **Invariant:** a node's logic does not use `tokio::net`, `tokio::time`, `tokio::spawn`,
//! `tokio::task::spawn_blocking`, `std::fs`, `std::thread` or a clock directly. (`tokio::sync` and `tokio::select!` are
//! pure and allowed.) Log output, diagnostics and process setup are exempt, because they belong to the process and not
//! to a node. So are Kerberos, the object stores, the tasks of gRPC channels, openraft's tasks and timers, sled's
//! threads, and the pauses of jobs on the blocking pool.

mod backoff;
mod cluster_time;
mod lane_threads;
mod lanes;
mod names;
mod ports;
mod real;
mod receive_buffer;
mod round_trip;
mod serving;
mod socket;
mod stream;

use std::future::Future;
use std::net::{IpAddr, SocketAddr};
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};

use odradek_common::fs::Fs;
use odradek_common::rng::Rng;
use odradek_common::time::{Instant, Now, Timestamp};

use crate::log::{self, LogWatch};
use crate::problems::NodeProblems;
use crate::security::sasl::{Dialer, Dialers};

pub use backoff::Backoff;
pub use cluster_time::ClockCorrection;
pub use lane_threads::DISK_STACK_BYTES;
pub use lanes::{DiskJob, DiskThreads, DiskWork, Lane, Lanes, ReadyJob};
pub(crate) use ports::stop_waiting_for_ports;
pub use real::cores;
pub use receive_buffer::ReceiveBuffer;
pub(crate) use serving::ServingThreads;
pub use serving::{ServingLoad, ServingThreadCount};
pub use socket::{Socket, SocketReader, SocketWriter, send_file, send_slices, send_vectored};
pub use stream::SocketCutter;

pub type BoxFuture<T> = Pin<Box<dyn Future<Output = T> + Send>>;

/// A node's access to the network, clocks, randomness, tasks and files, which a simulation can replace. Cheap to clone.
#[derive(Clone)]
pub struct World {
    pub net: Arc<dyn Net>,
    /// The system's clocks. [`World::now`] and [`World::timestamp`] apply `clock_correction` to them.
    pub clock: Arc<dyn Clock>,
    pub clock_correction: Arc<ClockCorrection>,
    pub entropy: Arc<dyn Entropy>,
    pub tasks: Arc<dyn Spawn>,
    pub disk: Arc<dyn DiskPool>,
    pub fs: Arc<dyn Fs>,
    /// The credentials for connections to brokers and controllers.
    pub dialers: Dialers,
    /// The problems that this node reports for `odradek status`.
    pub problems: Arc<NodeProblems>,
}

/// Opens TCP listeners and connections.
pub trait Net: Send + Sync {
    /// Listens on `host:port`, where port 0 picks a free port. An empty host or `::` means all IPv4 and IPv6 addresses,
    /// and IPv4 peers then still appear with IPv4 addresses.
    fn bind(&self, host: &str, port: u16) -> BoxFuture<io::Result<Box<dyn Listener>>>;
    /// Like `bind`, with the size of the kernel's queue of connections that are not yet accepted.
    fn bind_with_backlog(&self, host: &str, port: u16, _backlog: u32) -> BoxFuture<io::Result<Box<dyn Listener>>> {
        self.bind(host, port)
    }
    /// Resolves a host name to its addresses. An IP address is returned unchanged.
    fn resolve(&self, host: &str) -> BoxFuture<io::Result<Vec<IpAddr>>> {
        let known = host.parse().map(|address| vec![address]);
        Box::pin(async move { known.map_err(|_| io::ErrorKind::NotFound.into()) })
    }
    /// Connects to `host:port`. Only the operating system's timeout applies, so wrap the call in `World::timeout`.
    fn connect(&self, host: &str, port: u16) -> BoxFuture<io::Result<Socket>>;
    /// Returns the process's current limit of file descriptors, if it has one.
    fn descriptors_max(&self) -> Option<usize> {
        None
    }
    /// Returns true if the process, or the whole system, has no descriptors left for a few more sockets or files.
    fn lacks_descriptors(&self) -> bool {
        false
    }
}

/// Connects to the first of a host's addresses that accepts. An unresponsive address delays the next attempt only
/// briefly (RFC 8305).
pub async fn connect_to_any(net: &dyn Net, addresses: &[IpAddr], port: u16) -> io::Result<Socket> {
    ports::first_connected(addresses, |address| net.connect(&address.to_string(), port)).await
}

/// A listening TCP socket.
pub trait Listener: Send + Sync {
    fn accept(&self) -> Pin<Box<dyn Future<Output = io::Result<Socket>> + Send + '_>>;
    fn local_addr(&self) -> io::Result<SocketAddr>;
}

/// The clocks and timers of this node.
pub trait Clock: Send + Sync {
    fn now(&self) -> Now;
    /// Reads only the monotonic clock. This is cheaper than `now`, which matters because each request reads it several
    /// times.
    fn instant(&self) -> Instant {
        self.now().instant
    }
    /// Completes at or after `deadline`.
    fn sleep_until(&self, deadline: Instant) -> BoxFuture<()>;
    /// Blocks a thread of the blocking pool until `deadline`, more precisely than a timer. It may return earlier, and
    /// does so at once in the simulation.
    fn block_until(&self, _deadline: Instant) {}
}

/// A source of random bits for IDs, replica placement and jitter.
pub trait Entropy: Send + Sync {
    fn next_u64(&self) -> u64;
}

/// Spawns tasks. A panic in a task aborts the process, or fails the simulation, because a half-working node is worse
/// than a dead one.
pub trait Spawn: Send + Sync {
    fn spawn(&self, name: &'static str, task: BoxFuture<()>) -> TaskHandle;
    /// Runs a task on a dedicated OS thread with its own runtime, so that load elsewhere does not delay it. Tasks that
    /// it spawns through `tokio` run there too. The simulation runs it as an ordinary task.
    fn spawn_isolated(&self, name: &'static str, task: BoxFuture<()>) -> TaskHandle;
    /// Runs a task that is on the request path. Such tasks are packed onto as few threads as their load needs, so that
    /// one can wake another without a system call. A task may move to another thread at any `.await`.
    fn spawn_serving(&self, name: &'static str, task: BoxFuture<()>) -> TaskHandle {
        self.spawn(name, task)
    }
    /// Runs a check for problems once a second, also while all workers wait for a disk.
    fn watch(&self, check: Box<dyn FnMut() + Send>) -> LogWatch {
        log::watch(check)
    }
    /// Sets the number of threads for `spawn_serving` tasks. Does nothing if this implementation has no such threads.
    fn set_serving_threads(&self, _count: ServingThreadCount) {}
    /// Returns the load of the threads for `spawn_serving` tasks, or `None` if this implementation has no such threads.
    fn serving_load(&self) -> Option<ServingLoad> {
        None
    }
    /// Returns the number of cores that the process may use, at least 1. Defaults that scale with the machine are based
    /// on it.
    fn cores(&self) -> usize {
        1
    }
}

/// The blocking pool: threads for work that may wait for a disk. Each kind of [`DiskWork`] has its own queues and
/// threads.
pub trait DiskPool: Send + Sync {
    fn execute(&self, lane: Lane, job: DiskJob);
    /// Describes each lane that has running jobs, for SIGQUIT and `odradek report`.
    fn describe(&self) -> Vec<String> {
        Vec::new()
    }
}

/// A handle for aborting a task. Dropping the handle leaves the task running.
pub struct TaskHandle {
    abort: Box<dyn Fn() + Send + Sync>,
}

impl TaskHandle {
    pub fn new(abort: impl Fn() + Send + Sync + 'static) -> Self {
        Self { abort: Box::new(abort) }
    }

    /// Aborts the task. Its future is dropped at its next `.await`.
    pub fn abort(&self) {
        (self.abort)();
    }
}

impl fmt::Debug for TaskHandle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("TaskHandle")
    }
}

/// The error of a timeout, with the duration that was exceeded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("no answer within {0:?}")]
pub struct Elapsed(pub Duration);

impl From<Elapsed> for io::Error {
    fn from(elapsed: Elapsed) -> Self {
        io::Error::new(io::ErrorKind::TimedOut, elapsed)
    }
}

impl World {
    /// Extends `limit`, a short timeout for work that may open a connection, by the time for TLS and SASL handshakes
    /// with a distant node.
    pub fn with_handshake(&self, limit: Duration) -> Duration {
        limit + self.dialers.brokers.handshake_time().max(self.dialers.controllers.handshake_time())
    }

    /// Creates a `World` backed by the operating system. Call this inside a tokio runtime, whose workers then run the
    /// tasks.
    pub fn real() -> Self {
        Self::real_with(DiskThreads::default(), None)
    }

    /// Like [`World::real`], with the given blocking pool limits and, optionally, threads for serving requests.
    pub(crate) fn real_with(threads: DiskThreads, serving: Option<Arc<ServingThreads>>) -> Self {
        real::world(threads, serving)
    }

    /// Returns a copy of this `World` that connects to brokers and controllers with the given dialers.
    pub fn dialing(&self, brokers: Dialer, controllers: Dialer) -> Self {
        Self { dialers: Dialers { brokers, controllers }, ..self.clone() }
    }

    /// Returns the `World` for a further node in this process, which has its own problems.
    pub fn for_another_node(&self) -> Self {
        Self { problems: Arc::default(), clock_correction: Arc::default(), ..self.clone() }
    }

    /// Runs `check` once a second until the result is dropped. It must only read state and report problems, and must
    /// not wait for a disk, or for a lock that is held during disk I/O.
    pub fn watch(&self, check: impl FnMut() + Send + 'static) -> LogWatch {
        self.tasks.watch(Box::new(check))
    }

    /// Returns the kernel's host name, or `localhost` if it cannot be read.
    pub fn host_name(&self) -> String {
        let mut buffer = [0; 256];
        let name = self
            .fs
            .open(std::path::Path::new("/proc/sys/kernel/hostname"), odradek_common::fs::OpenMode::Read)
            .and_then(|file| file.read_at(&mut buffer, 0))
            .ok()
            .and_then(|len| std::str::from_utf8(buffer.get(..len)?).ok());
        name.map(str::trim).filter(|name| !name.is_empty()).unwrap_or("localhost").to_owned()
    }

    pub fn now(&self) -> Now {
        self.clock_correction.apply(self.clock.now())
    }

    pub fn instant(&self) -> Instant {
        self.clock.instant()
    }

    pub fn timestamp(&self) -> Timestamp {
        self.now().wall
    }

    pub async fn sleep(&self, duration: Duration) {
        self.clock.sleep_until(self.instant() + duration).await;
    }

    /// Returns the future's output, or `Elapsed` if it takes longer than `duration`.
    pub async fn timeout<T>(&self, duration: Duration, future: impl Future<Output = T>) -> Result<T, Elapsed> {
        let limit = self.clock.sleep_until(self.instant() + duration);
        tokio::pin!(future);
        tokio::select! {
            biased;
            output = &mut future => Ok(output),
            () = limit => Err(Elapsed(duration)),
        }
    }

    /// Returns the listener's next connection. A failure, such as running out of file descriptors, is logged under
    /// `name` and retried.
    pub async fn accept(&self, listener: &dyn Listener, name: &str) -> Socket {
        let mut backoff = Backoff::REQUEST;
        loop {
            match listener.accept().await {
                Ok(socket) => return socket,
                Err(error) => log::accept_failed(name, &error),
            }
            self.back_off(&mut backoff).await;
        }
    }

    pub fn spawn(&self, name: &'static str, task: impl Future<Output = ()> + Send + 'static) -> TaskHandle {
        self.tasks.spawn(name, Box::pin(task))
    }

    pub fn spawn_isolated(&self, name: &'static str, task: impl Future<Output = ()> + Send + 'static) -> TaskHandle {
        self.tasks.spawn_isolated(name, Box::pin(task))
    }

    pub fn spawn_serving(&self, name: &'static str, task: impl Future<Output = ()> + Send + 'static) -> TaskHandle {
        self.tasks.spawn_serving(name, Box::pin(task))
    }

    pub fn cores(&self) -> usize {
        self.tasks.cores()
    }

    /// Runs blocking work that a request waits for on the blocking pool, and returns its result. It uses the
    /// [`DiskWork::Request`] lane that names no disk.
    pub async fn spawn_blocking<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> T {
        self.spawn_blocking_on(DiskWork::Request, work).await
    }

    /// Runs blocking work in the given lane of the blocking pool, and returns its result. Panics if the work panics.
    /// Work that has not started when the process exits is dropped, and this future then never completes.
    pub async fn spawn_blocking_on<T: Send + 'static>(
        &self,
        lane: impl Into<Lane>,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> T {
        let (sender, receiver) = tokio::sync::oneshot::channel();
        let work = move || {
            let _ = sender.send(catch_unwind(AssertUnwindSafe(work)));
        };
        self.disk.execute(lane.into(), Box::new(work));
        match receiver.await {
            Ok(Ok(result)) => result,
            Ok(Err(panic)) => resume_unwind(panic),
            Err(_) => std::future::pending().await,
        }
    }

    /// Returns a generator that is seeded from this world's entropy.
    pub fn rng(&self) -> odradek_common::rng::SplitMix64 {
        odradek_common::rng::SplitMix64::new(self.entropy.next_u64())
    }

    /// Returns a new random id.
    pub fn random_uuid(&self) -> odradek_common::Uuid {
        odradek_common::Uuid::from_random(EntropyRng(&*self.entropy).bytes16())
    }
}

impl fmt::Debug for World {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("World")
    }
}

struct EntropyRng<'a>(&'a dyn Entropy);

impl Rng for EntropyRng<'_> {
    fn next_u64(&mut self) -> u64 {
        self.0.next_u64()
    }
}
