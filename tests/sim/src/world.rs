//! `odradek_node::World` for one simulated node: turmoil's sockets, the host's paused clock, seeded randomness, tasks on
//! the host's runtime, delayed disk work, and a file system in memory that survives a crash.
//!
//! A node can be paused ([`Gate`]): its tasks, disk work and sockets stop, and its timers fire late. Tasks that libraries
//! spawn on their own (openraft, hyper) continue, but are cut off: they see time pass, and reach no socket, disk or task of
//! the node until it resumes.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::panic::AssertUnwindSafe;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use futures::FutureExt;
use odradek_common::fs::{File, Fs};
use odradek_common::rng::{Rng, SplitMix64};
use odradek_common::time::{Instant, Now, Timestamp};
use odradek_node::log::LogWatch;
use odradek_node::world::{
    BoxFuture, Clock, DiskThreads, Entropy, Lanes, Listener, Net, Socket, SocketReader, SocketWriter, Spawn,
    TaskHandle, World,
};
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::Sleep;
use turmoil::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use turmoil::net::{TcpListener, TcpStream};

use crate::slow_disk::SlowDisk;

/// 2026-01-01T00:00:00Z, when every simulation begins.
pub(crate) const EPOCH_MS: i64 = 1_767_225_600_000;

thread_local! {
    static BYTES_WRITTEN: Cell<u64> = const { Cell::new(0) };
}

/// The bytes that all nodes of this thread have written to sockets, without those from files.
pub(crate) fn bytes_written() -> u64 {
    BYTES_WRITTEN.get()
}

/// Holds back the tasks, disk work and sockets of a paused node.
#[derive(Default)]
pub struct Gate {
    is_shut: AtomicBool,
    waiting: Mutex<Vec<Waker>>,
}

impl Gate {
    pub fn shut(&self) {
        self.is_shut.store(true, Ordering::Relaxed);
    }

    pub fn open(&self) {
        self.is_shut.store(false, Ordering::Relaxed);
        let waiting = std::mem::take(&mut *self.waiting.lock());
        waiting.into_iter().for_each(Waker::wake);
    }

    /// Ready unless the node is paused. Otherwise the calling task is woken when the node resumes.
    fn poll_open(&self, cx: &Context<'_>) -> Poll<()> {
        if !self.is_shut.load(Ordering::Relaxed) {
            return Poll::Ready(());
        }
        let mut waiting = self.waiting.lock();
        if !waiting.iter().any(|waker| waker.will_wake(cx.waker())) {
            waiting.push(cx.waker().clone());
        }
        Poll::Pending
    }

    /// Runs a future, which is not polled while the node is paused.
    pub async fn pass<T>(self: Arc<Self>, future: impl Future<Output = T>) -> T {
        let mut future = std::pin::pin!(future);
        std::future::poll_fn(|cx| match self.poll_open(cx) {
            Poll::Ready(()) => future.as_mut().poll(cx),
            Poll::Pending => Poll::Pending,
        })
        .await
    }
}

/// The faults of one node's sockets.
#[derive(Default)]
pub struct SocketFaults {
    /// While this is shut, nothing arrives at the node's ports. Its outgoing connections work.
    pub ports: Arc<Gate>,
    ports_by_peer: Mutex<BTreeMap<String, Arc<Gate>>>,
    /// While this is set, the node can neither open nor accept a connection.
    pub lacks_descriptors: AtomicBool,
    /// Host names that this node resolves to another machine.
    pub stale_names: Mutex<BTreeMap<String, String>>,
}

impl SocketFaults {
    /// While this gate is shut, nothing from the host `peer` arrives at the node's ports.
    pub fn ports_for(&self, peer: &str) -> Arc<Gate> {
        self.ports_by_peer.lock().entry(peer.to_owned()).or_default().clone()
    }

    fn take_descriptor(&self) -> io::Result<()> {
        if self.lacks_descriptors.load(Ordering::Relaxed) {
            Err(io::Error::from_raw_os_error(libc::EMFILE))
        } else {
            Ok(())
        }
    }
}

/// The part of a node that survives a crash, and the settings that faults change.
pub struct NodeWorld {
    pub fs: Arc<dyn Fs>,
    /// Added to the node's wall clock.
    pub wall_skew_ms: AtomicI64,
    /// Drift of the node's clocks in parts per million, from its next start on. Positive: too fast.
    pub drift_ppm: AtomicI64,
    /// Disk work takes between this and twice this time, in microseconds. 0: the usual time.
    pub disk_delay_micros: AtomicU64,
    pub gate: Arc<Gate>,
    pub disk: Arc<SlowDisk>,
    pub sockets: Arc<SocketFaults>,
    seed: u64,
    boots: AtomicU64,
    /// The first panic of any task of any node. It fails the simulation.
    failure: Arc<Mutex<Option<String>>>,
}

impl NodeWorld {
    /// `fs` builds the node's file system on its slow disk.
    pub fn new(
        fs: impl FnOnce(Arc<SlowDisk>) -> Arc<dyn Fs>,
        seed: u64,
        failure: Arc<Mutex<Option<String>>>,
    ) -> Arc<Self> {
        let disk: Arc<SlowDisk> = Arc::default();
        Arc::new(Self {
            fs: fs(disk.clone()),
            disk,
            wall_skew_ms: AtomicI64::new(0),
            drift_ppm: AtomicI64::new(0),
            disk_delay_micros: AtomicU64::new(0),
            gate: Arc::default(),
            sockets: Arc::default(),
            seed,
            boots: AtomicU64::new(0),
            failure,
        })
    }

    /// The world for one run of the node's process. Must be called inside its host.
    pub fn boot(self: &Arc<Self>) -> World {
        let boot = self.boots.fetch_add(1, Ordering::Relaxed);
        let rng = SplitMix64::new(self.seed ^ (boot + 1).wrapping_mul(0xd134_2543_de82_ef95));
        let disk_rng = SplitMix64::new(self.seed ^ (boot + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15));
        let gate = self.gate.clone();
        let cores = CORES[(self.seed % CORES.len() as u64) as usize];
        let tasks = || SimSpawn { failure: self.failure.clone(), gate: gate.clone(), disk: self.disk.clone(), cores };
        let drift_ppm = self.drift_ppm.load(Ordering::Relaxed);
        World {
            net: Arc::new(SimNet { gate: gate.clone(), faults: self.sockets.clone() }),
            clock: Arc::new(SimClock { start: tokio::time::Instant::now(), drift_ppm, node: self.clone() }),
            entropy: Arc::new(SimEntropy(Mutex::new(rng))),
            tasks: Arc::new(tasks()),
            disk: Arc::new(disk_pool(tasks(), disk_rng, self.clone())),
            fs: self.fs.clone(),
            dialers: Default::default(),
            problems: Arc::default(),
            clock_correction: Arc::default(),
        }
    }
}

struct SimNet {
    faults: Arc<SocketFaults>,
    gate: Arc<Gate>,
}

struct SimListener {
    faults: Arc<SocketFaults>,
    listener: TcpListener,
    gate: Arc<Gate>,
}

impl Net for SimNet {
    fn bind(&self, _host: &str, port: u16) -> BoxFuture<io::Result<Box<dyn Listener>>> {
        let gate = self.gate.clone();
        let faults = self.faults.clone();
        Box::pin(async move {
            let listener = TcpListener::bind(("0.0.0.0", port)).await?;
            Ok(Box::new(SimListener { faults, listener, gate }) as Box<dyn Listener>)
        })
    }

    fn connect(&self, host: &str, port: u16) -> BoxFuture<io::Result<Socket>> {
        let stale = self.faults.stale_names.lock().get(host).cloned();
        let host = stale.unwrap_or_else(|| crate::addresses::resolve(host));
        let gate = self.gate.clone();
        let descriptor = self.faults.take_descriptor();
        Box::pin(async move {
            descriptor?;
            let stream = gate.clone().pass(TcpStream::connect((host.as_str(), port))).await?;
            socket(stream, gate).map(crate::late_requests::intercept)
        })
    }

    fn lacks_descriptors(&self) -> bool {
        self.faults.take_descriptor().is_err()
    }
}

impl Listener for SimListener {
    fn accept(&self) -> Pin<Box<dyn Future<Output = io::Result<Socket>> + Send + '_>> {
        Box::pin(async move {
            self.faults.take_descriptor()?;
            let ports = self.faults.ports.clone();
            let (stream, _) = self.gate.clone().pass(ports.clone().pass(self.listener.accept())).await?;
            let mut accepted = socket(stream, self.gate.clone())?;
            if let Some(peer) = turmoil::reverse_lookup(accepted.peer.ip()) {
                let gate = self.faults.ports_for(&peer);
                accepted.reader = Box::new(GatedReader { reader: accepted.reader, gate });
            }
            Ok(Socket { reader: Box::new(GatedReader { reader: accepted.reader, gate: ports }), ..accepted })
        })
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.listener.local_addr()
    }
}

fn socket(stream: TcpStream, gate: Arc<Gate>) -> io::Result<Socket> {
    let peer = stream.peer_addr()?;
    let local = stream.local_addr()?;
    let (reader, writer) = stream.into_split();
    let (bytes_per_second, lifetime) = crate::links::of_connection(local.ip(), peer.ip());
    let reset = lifetime.map(|lifetime| Box::pin(tokio::time::sleep(lifetime)));
    Ok(Socket {
        reader: Box::new(SimReader { half: reader, gate: gate.clone(), reset }),
        writer: Box::new(SimWriter {
            half: writer,
            chunk: Vec::new(),
            gate,
            pace: bytes_per_second.map(SendingPace::new),
        }),
        peer,
        local,
    })
}

struct SimReader {
    half: OwnedReadHalf,
    /// Completes when the connection is reset.
    reset: Option<Pin<Box<Sleep>>>,
    gate: Arc<Gate>,
}

impl AsyncRead for SimReader {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        std::task::ready!(self.gate.poll_open(cx));
        if self.reset.as_mut().is_some_and(|reset| reset.as_mut().poll(cx).is_ready()) {
            return Poll::Ready(Err(io::ErrorKind::ConnectionReset.into()));
        }
        Pin::new(&mut self.half).poll_read(cx, buffer)
    }
}

struct GatedReader {
    reader: Box<dyn SocketReader>,
    gate: Arc<Gate>,
}

impl AsyncRead for GatedReader {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        std::task::ready!(self.gate.poll_open(cx));
        Pin::new(&mut self.reader).poll_read(cx, buffer)
    }
}

struct SimWriter {
    half: OwnedWriteHalf,
    chunk: Vec<u8>,
    gate: Arc<Gate>,
    pace: Option<SendingPace>,
}

/// Limits the rate of a connection's direction.
struct SendingPace {
    bytes_per_second: u64,
    /// Completes when the earlier bytes have left.
    free: Pin<Box<Sleep>>,
}

impl SendingPace {
    /// The bytes of one write, and those that may wait in the socket's buffer.
    const BUFFER_BYTES: usize = 16 * 1024;

    fn new(bytes_per_second: u64) -> Self {
        Self { bytes_per_second, free: Box::pin(tokio::time::sleep(Duration::ZERO)) }
    }

    fn time_of(&self, bytes: usize) -> Duration {
        Duration::from_nanos(bytes as u64 * 1_000_000_000 / self.bytes_per_second)
    }
}

/// Writes to a socket, at a pace if it has one.
fn poll_send(
    half: &mut OwnedWriteHalf,
    pace: &mut Option<SendingPace>,
    cx: &mut Context<'_>,
    bytes: &[u8],
) -> Poll<io::Result<usize>> {
    let Some(pace) = pace else { return Pin::new(half).poll_write(cx, bytes) };
    let now = tokio::time::Instant::now();
    if pace.free.deadline() > now + pace.time_of(SendingPace::BUFFER_BYTES) {
        std::task::ready!(pace.free.as_mut().poll(cx));
    }
    let written =
        std::task::ready!(Pin::new(half).poll_write(cx, &bytes[..bytes.len().min(SendingPace::BUFFER_BYTES)]))?;
    let free_at = pace.free.deadline().max(now) + pace.time_of(written);
    pace.free.as_mut().reset(free_at);
    Poll::Ready(Ok(written))
}

impl AsyncWrite for SimWriter {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &[u8]) -> Poll<io::Result<usize>> {
        std::task::ready!(crate::stall::poll(self.half.local_addr()?.ip(), self.half.peer_addr()?.ip(), cx));
        std::task::ready!(self.gate.poll_open(cx));
        let Self { half, pace, .. } = &mut *self;
        let written = std::task::ready!(poll_send(half, pace, cx, buffer))?;
        BYTES_WRITTEN.set(BYTES_WRITTEN.get() + written as u64);
        Poll::Ready(Ok(written))
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        std::task::ready!(self.gate.poll_open(cx));
        Pin::new(&mut self.half).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        std::task::ready!(self.gate.poll_open(cx));
        Pin::new(&mut self.half).poll_shutdown(cx)
    }
}

impl SocketWriter for SimWriter {
    fn poll_send_file(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        file: &dyn File,
        offset: u64,
        len: usize,
    ) -> Poll<io::Result<usize>> {
        // The range is read again after the socket was full. Files change under a reader only by truncation, and then the
        // shorter result is correct.
        std::task::ready!(self.gate.poll_open(cx));
        let this = &mut *self;
        this.chunk.resize(len.min(64 * 1024), 0);
        let read = match file.read_at(&mut this.chunk, offset) {
            Ok(0) => return Poll::Ready(Ok(0)),
            Ok(read) => read,
            Err(error) => return Poll::Ready(Err(error)),
        };
        let Some(bytes) = this.chunk.get(..read) else { return Poll::Ready(Ok(0)) };
        poll_send(&mut this.half, &mut this.pace, cx, bytes)
    }
}

struct SimClock {
    start: tokio::time::Instant,
    /// Fixed for one run of the process, so that running timers need no adjustment.
    drift_ppm: i64,
    node: Arc<NodeWorld>,
}

const MILLION: i128 = 1_000_000;

impl SimClock {
    /// Converts true time to the time that this clock shows, in nanoseconds.
    fn shown(&self, nanos: u128) -> u64 {
        (nanos as i128 * (MILLION + i128::from(self.drift_ppm)) / MILLION) as u64
    }
}

impl Clock for SimClock {
    fn now(&self) -> Now {
        let since_start = tokio::time::Instant::now() - self.start;
        let since_epoch = turmoil::sim_elapsed().unwrap_or_default();
        let drift_ms = (self.shown(since_start.as_nanos()) as i64 - since_start.as_nanos() as i64) / 1_000_000;
        let skew_ms = self.node.wall_skew_ms.load(Ordering::Relaxed) + drift_ms;
        let wall = EPOCH_MS + since_epoch.as_millis() as i64 + skew_ms;
        Now { instant: Instant(self.shown(since_start.as_nanos())), wall: Timestamp(wall) }
    }

    fn sleep_until(&self, deadline: Instant) -> BoxFuture<()> {
        let nanos = deadline.0.min(100 * 365 * 86_400 * 1_000_000_000);
        let rate = MILLION + i128::from(self.drift_ppm);
        // Rounded up: a timer never fires before its time.
        let nanos = (i128::from(nanos) * MILLION + rate - 1) / rate;
        Box::pin(tokio::time::sleep_until(self.start + Duration::from_nanos(nanos as u64)))
    }
}

struct SimEntropy(Mutex<SplitMix64>);

impl Entropy for SimEntropy {
    fn next_u64(&self) -> u64 {
        self.0.lock().next_u64()
    }
}

/// The machines differ in their number of cores, which some defaults follow.
const CORES: [usize; 4] = [1, 2, 4, 16];

struct SimSpawn {
    cores: usize,
    failure: Arc<Mutex<Option<String>>>,
    gate: Arc<Gate>,
    disk: Arc<SlowDisk>,
}

impl SimSpawn {
    /// `shares`: the task runs on the node's common threads.
    fn start(&self, name: &'static str, shares: bool, task: BoxFuture<()>) -> TaskHandle {
        let failure = self.failure.clone();
        let task = self.disk.clone().pass(shares, self.gate.clone().pass(task));
        let guarded = async move {
            if let Err(panic) = AssertUnwindSafe(task).catch_unwind().await {
                let text = panic
                    .downcast_ref::<String>()
                    .cloned()
                    .or_else(|| panic.downcast_ref::<&str>().map(|text| (*text).to_owned()))
                    .unwrap_or_default();
                failure.lock().get_or_insert(format!("task `{name}` panicked: {text}"));
            }
        };
        // Without a runtime the host is crashing, and no task runs there any more.
        let Ok(runtime) = tokio::runtime::Handle::try_current() else { return TaskHandle::new(|| ()) };
        let handle = runtime.spawn(guarded).abort_handle();
        TaskHandle::new(move || handle.abort())
    }
}

impl Spawn for SimSpawn {
    fn spawn(&self, name: &'static str, task: BoxFuture<()>) -> TaskHandle {
        self.start(name, true, task)
    }

    fn spawn_isolated(&self, name: &'static str, task: BoxFuture<()>) -> TaskHandle {
        self.start(name, false, task)
    }

    /// The check ends with the node's process.
    fn watch(&self, mut check: Box<dyn FnMut() + Send>) -> LogWatch {
        let checking = async move {
            loop {
                tokio::time::sleep(Duration::from_secs(1)).await;
                check();
            }
        };
        self.spawn_isolated("check for problems", Box::pin(checking));
        LogWatch::default()
    }

    fn cores(&self) -> usize {
        self.cores
    }
}

const DISK_MICROS_MAX: u64 = 2_000;

/// The lanes of the real pool. Work starts after a delay, so that a crash can precede it.
fn disk_pool(tasks: SimSpawn, rng: SplitMix64, node: Arc<NodeWorld>) -> Arc<Lanes> {
    let rng = Mutex::new(rng);
    Lanes::new(DiskThreads::default(), move |turn| {
        let delay = node.disk_delay_micros.load(Ordering::Relaxed);
        let most = if delay > 0 { delay } else { DISK_MICROS_MAX };
        let took = Duration::from_micros(delay + rng.lock().below(most));
        let disk = node.disk.clone();
        tasks.start(
            "disk work",
            false,
            Box::pin(async move {
                tokio::time::sleep(took).await;
                disk.begin_work(turn.disk()).await;
                turn.run();
            }),
        );
    })
}
