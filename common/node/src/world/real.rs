//! The production `World`: tokio's sockets and timers, the kernel's clocks, `rand`'s generator, and real files.

use std::future::Future;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::{AsRawFd, RawFd};
use std::pin::{Pin, pin};
use std::sync::{Arc, LazyLock};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use odradek_common::fs::{RealFs, is_out_of_descriptors};
use odradek_common::time::{Instant, Now, Timestamp};
use rustix::io::Errno;
use rustix::process::{Resource, getrlimit};
use tokio::net::TcpListener;

use super::serving::{ServingLoad, ServingThreadCount, ServingThreads, ThreadMark};
use super::stream::socket;
use super::{
    BoxFuture, Clock, DiskThreads, Entropy, Lanes, Listener, Net, Socket, Spawn, TaskHandle, World, names, ports,
};
use crate::diagnostics::task_table;

pub(super) fn world(threads: DiskThreads, serving: Option<Arc<ServingThreads>>) -> World {
    let runtime = tokio::runtime::Handle::current();
    let of_jobs = runtime.clone();
    let disk = Lanes::new(threads, move |job| super::lane_threads::start(&of_jobs, job));
    World {
        net: Arc::new(RealNet),
        clock: Arc::new(RealClock { start: std::time::Instant::now() }),
        entropy: Arc::new(RealEntropy),
        tasks: Arc::new(RealSpawn { runtime, serving }),
        disk: Arc::new(disk),
        fs: Arc::new(RealFs),
        dialers: Default::default(),
        problems: Arc::default(),
        clock_correction: Arc::default(),
    }
}

/// Returns the number of cores that CPU affinity and cgroups allowed this process at the first call. Code that can be
/// simulated calls [`World::cores`] instead.
pub fn cores() -> usize {
    static CORES: LazyLock<usize> = LazyLock::new(|| std::thread::available_parallelism().map_or(1, usize::from));
    *CORES
}

/// The default size of a listener's queue of connections that are not yet accepted.
const BACKLOG: u32 = 1024;

struct RealNet;

struct RealListener(TcpListener);

impl Net for RealNet {
    fn bind(&self, host: &str, port: u16) -> BoxFuture<io::Result<Box<dyn Listener>>> {
        self.bind_with_backlog(host, port, BACKLOG)
    }

    fn bind_with_backlog(&self, host: &str, port: u16, backlog: u32) -> BoxFuture<io::Result<Box<dyn Listener>>> {
        let host = host.to_owned();
        Box::pin(
            async move { Ok(Box::new(RealListener(ports::bind(&host, port, backlog).await?)) as Box<dyn Listener>) },
        )
    }

    fn resolve(&self, host: &str) -> BoxFuture<io::Result<Vec<IpAddr>>> {
        let host = host.to_owned();
        Box::pin(async move { Ok(names::addresses(&host, 0).await?.iter().map(SocketAddr::ip).collect()) })
    }

    fn connect(&self, host: &str, port: u16) -> BoxFuture<io::Result<Socket>> {
        let host = host.to_owned();
        Box::pin(async move { socket(ports::connect(&host, port).await?) })
    }

    fn descriptors_max(&self) -> Option<usize> {
        getrlimit(Resource::Nofile).current?.try_into().ok()
    }

    fn lacks_descriptors(&self) -> bool {
        // Two pipes take four descriptors, as many as a partition's files and a connection, and touch no disk.
        [io::pipe(), io::pipe()].iter().any(|pipe| pipe.as_ref().is_err_and(is_out_of_descriptors))
    }
}

impl Listener for RealListener {
    fn accept(&self) -> Pin<Box<dyn Future<Output = io::Result<Socket>> + Send + '_>> {
        Box::pin(async move {
            let (stream, _) = self.0.accept().await?;
            if is_reserved(stream.as_raw_fd()) {
                return Err(Errno::MFILE.into());
            }
            socket(stream)
        })
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.0.local_addr()
    }
}

/// Returns true if a descriptor is among the highest sixteenth below the limit, which clients must leave to the node's
/// files and its own connections. The kernel assigns the lowest free number, so all below it are in use.
pub(super) fn is_reserved(descriptor: RawFd) -> bool {
    let limit = getrlimit(Resource::Nofile).current;
    limit.is_some_and(|limit| u64::from(descriptor.unsigned_abs()) >= limit - limit / 16)
}

struct RealClock {
    start: std::time::Instant,
}

impl Clock for RealClock {
    fn now(&self) -> Now {
        let wall = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        Now { instant: self.instant(), wall: Timestamp(i64::try_from(wall.as_millis()).unwrap_or(i64::MAX)) }
    }

    fn instant(&self) -> Instant {
        Instant(u64::try_from(self.start.elapsed().as_nanos()).unwrap_or(u64::MAX))
    }

    fn block_until(&self, deadline: Instant) {
        std::thread::sleep(deadline.saturating_since(self.instant()));
    }

    fn sleep_until(&self, deadline: Instant) -> BoxFuture<()> {
        // Cap the deadline at a century, which means for ever but is still within the timer's range.
        let nanos = deadline.0.min(100 * 365 * 86_400 * 1_000_000_000);
        let deadline = tokio::time::Instant::from_std(self.start + Duration::from_nanos(nanos));
        Box::pin(async move {
            let mut thread = ThreadMark::current();
            let mut timer = pin!(tokio::time::sleep_until(deadline));
            let expired = std::future::poll_fn(|cx| {
                // Recreate the timer after the task has moved, because a timer belongs to one thread's runtime and
                // would stall with it.
                if thread.follow() {
                    timer.set(tokio::time::sleep_until(deadline));
                }
                timer.as_mut().poll(cx)
            });
            expired.await;
        })
    }
}

struct RealEntropy;

impl Entropy for RealEntropy {
    fn next_u64(&self) -> u64 {
        rand::random()
    }
}

struct RealSpawn {
    runtime: tokio::runtime::Handle,
    serving: Option<Arc<ServingThreads>>,
}

/// Runs a task, and aborts the process if it panics, so that its supervisor can restart it. The node would otherwise
/// keep responding without working.
async fn or_abort(name: &'static str, task: BoxFuture<()>) {
    let mut task = std::pin::pin!(task_table::listed(name, task));
    // Catch panics in `poll` instead of using a drop guard: a runtime dropped by an unrelated panic also drops its
    // tasks while the thread unwinds.
    std::future::poll_fn(|context| {
        std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| task.as_mut().poll(context))).unwrap_or_else(|_| {
            tracing::error!(event = "node.panicked", task = name, "a task panicked; the process stops");
            crate::log::flush_stderr();
            std::process::abort()
        })
    })
    .await;
}

impl Spawn for RealSpawn {
    fn spawn(&self, name: &'static str, task: BoxFuture<()>) -> TaskHandle {
        let handle = self.runtime.spawn(or_abort(name, task)).abort_handle();
        TaskHandle::new(move || handle.abort())
    }

    fn spawn_isolated(&self, name: &'static str, task: BoxFuture<()>) -> TaskHandle {
        let stop = Arc::new(tokio::sync::Notify::new());
        let stopped = stop.clone();
        let thread = std::thread::Builder::new().name(name.to_owned()).spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread()
                .enable_all()
                .build()
                .expect("the kernel gives a runtime its descriptors at start");
            runtime.block_on(async move {
                tokio::select! {
                    () = or_abort(name, task) => {}
                    () = stopped.notified() => {}
                }
            });
        });
        thread.expect("the kernel gives a thread at start");
        TaskHandle::new(move || stop.notify_one())
    }

    fn spawn_serving(&self, name: &'static str, task: BoxFuture<()>) -> TaskHandle {
        match &self.serving {
            Some(serving) => serving.spawn(Box::pin(or_abort(name, task))),
            None => self.spawn(name, task),
        }
    }

    fn set_serving_threads(&self, count: ServingThreadCount) {
        self.serving.iter().for_each(|serving| serving.set_count(count));
    }

    fn serving_load(&self) -> Option<ServingLoad> {
        self.serving.as_ref().map(|serving| serving.load())
    }

    fn cores(&self) -> usize {
        cores()
    }
}

#[cfg(test)]
mod tests {
    use std::io::IoSlice;

    use odradek_common::fs::OpenMode;
    use tokio::io::AsyncReadExt;

    use super::super::{World, send_file, send_vectored};

    #[test]
    fn a_panic_outside_of_a_task_does_not_stop_the_process() {
        let outcome = std::panic::catch_unwind(|| {
            let runtime = tokio::runtime::Builder::new_current_thread().build().expect("a runtime");
            runtime.spawn(super::or_abort("idle", Box::pin(std::future::pending())));
            runtime.block_on(tokio::task::yield_now());
            panic!("the runtime drops its task");
        });
        assert!(outcome.is_err());
    }

    #[tokio::test]
    async fn header_and_file_range_arrive_in_order() {
        let world = World::real();
        let listener = world.net.bind("127.0.0.1", 0).await.expect("bound");
        let port = listener.local_addr().expect("bound").port();
        let dir = tempfile::tempdir().expect("a directory");
        let file = world.fs.open(&dir.path().join("segment"), OpenMode::CreateNew).expect("a file");
        let body: Vec<u8> = (0..3_000_000u32).map(|n| n as u8).collect();
        file.write_all_at(&[IoSlice::new(&body)], 5).expect("written");
        let expected = body.clone();
        let len = body.len();
        world.spawn("send", async move {
            let mut socket = listener.accept().await.expect("a connection");
            send_vectored(&mut *socket.writer, &[b"", b"head", b"er"]).await.expect("sent");
            send_file(&mut *socket.writer, &*file, 5, len).await.expect("sent");
            let error = send_file(&mut *socket.writer, &*file, 5, len + 1).await.expect_err("too long");
            assert_eq!(error.kind(), std::io::ErrorKind::UnexpectedEof);
        });
        let mut client = world.net.connect("127.0.0.1", port).await.expect("connected");
        let mut got = vec![0; 6 + len];
        client.read_exact(&mut got).await.expect("received");
        assert_eq!(&got[..6], b"header");
        assert!(got[6..] == expected[..]);
    }

    #[tokio::test]
    async fn a_closed_connection_is_detected_before_its_last_bytes_are_received() {
        let world = World::real();
        let listener = world.net.bind("127.0.0.1", 0).await.expect("bound");
        let port = listener.local_addr().expect("bound").port();
        let mut client = world.net.connect("127.0.0.1", port).await.expect("connected");
        let mut served = listener.accept().await.expect("a connection");
        assert!(!served.writer.is_closed_by_peer());
        send_vectored(&mut *client.writer, &[b"a request"]).await.expect("sent");
        let mut first = [0; 1];
        served.read_exact(&mut first).await.expect("received");
        assert!(!served.writer.is_closed_by_peer());
        drop(client);
        let closed = async {
            while !served.writer.is_closed_by_peer() {
                world.sleep(std::time::Duration::from_millis(1)).await;
            }
        };
        let limit = std::time::Duration::from_secs(30);
        assert!(world.timeout(limit, closed).await.is_ok());
        let mut rest = Vec::new();
        served.read_to_end(&mut rest).await.expect("received");
        assert_eq!(rest, b" request");
    }

    #[tokio::test]
    async fn a_listener_without_a_host_accepts_both_families_and_reports_each_as_it_is() {
        let world = World::real();
        let has_ipv6 = std::net::TcpListener::bind("[::1]:0").is_ok();
        if !has_ipv6 {
            crate::skips::skip("one step needs IPv6");
        }
        let listener = world.net.bind("", 0).await.expect("bound");
        let port = listener.local_addr().expect("bound").port();
        for host in ["127.0.0.1"].into_iter().chain(has_ipv6.then_some("::1")) {
            let client = world.net.connect(host, port).await.expect("connected");
            let served = listener.accept().await.expect("a connection");
            assert_eq!((served.peer, served.local), (client.local, client.peer));
            assert_eq!(served.peer.ip().to_string(), host);
        }
    }

    #[tokio::test]
    async fn timeouts_expire_and_disk_work_returns_its_result() {
        let world = World::real();
        let limit = std::time::Duration::from_millis(5);
        assert!(world.timeout(limit, std::future::pending::<()>()).await.is_err());
        assert_eq!(world.timeout(limit * 1000, async { 7 }).await, Ok(7));
        assert_eq!(world.spawn_blocking(|| 6 * 7).await, 42);
    }
}
