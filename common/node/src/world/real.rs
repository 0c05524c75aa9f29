//! The operating system's world: tokio's sockets and timers, the kernel's clocks and randomness, real files.

use std::future::Future;
use std::io::{self, IoSlice};
use std::net::{IpAddr, SocketAddr};
use std::os::fd::AsRawFd;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use odradek_common::fs::{File, RealFs};
use odradek_common::time::{Instant, Now, Timestamp};
use tokio::io::{AsyncWrite, Interest};
use tokio::net::tcp::OwnedWriteHalf;
use tokio::net::{TcpListener, TcpStream};

use super::cutter::{CutterGuard, SocketCutter};
use super::{
    BoxFuture, Clock, DiskThreads, Entropy, Lanes, Listener, Net, Socket, SocketWriter, Spawn, TaskHandle, World,
    names, pacing, ports,
};
use crate::diagnostics::task_table;

pub(super) fn world(threads: DiskThreads) -> World {
    let runtime = tokio::runtime::Handle::current();
    let of_jobs = runtime.clone();
    let disk = Lanes::new(threads, move |job| super::lane_threads::start(&of_jobs, job));
    World {
        net: Arc::new(RealNet),
        clock: Arc::new(RealClock { start: std::time::Instant::now() }),
        entropy: Arc::new(RealEntropy),
        tasks: Arc::new(RealSpawn { runtime }),
        disk: Arc::new(disk),
        fs: Arc::new(RealFs),
        dialers: Default::default(),
    }
}

/// Connections that the system keeps until they are accepted.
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
}

impl Listener for RealListener {
    fn accept(&self) -> Pin<Box<dyn Future<Output = io::Result<Socket>> + Send + '_>> {
        Box::pin(async move { socket(self.0.accept().await?.0) })
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.0.local_addr()
    }
}

fn socket(stream: TcpStream) -> io::Result<Socket> {
    stream.set_nodelay(true)?;
    let peer = unmapped(stream.peer_addr()?);
    let local = unmapped(stream.local_addr()?);
    if peer.ip().is_loopback() || peer.ip() == local.ip() {
        pacing::avoid(&stream);
    }
    let (reader, writer) = stream.into_split();
    Ok(Socket { reader: Box::new(reader), writer: Box::new(RealWriter(writer, None)), peer, local })
}

/// A listener for both families reports IPv4 addresses as `::ffff:10.0.0.7`.
fn unmapped(address: SocketAddr) -> SocketAddr {
    match address.ip().to_canonical() {
        IpAddr::V4(ip) => (ip, address.port()).into(),
        IpAddr::V6(_) => address,
    }
}

struct RealWriter(OwnedWriteHalf, Option<CutterGuard>);

impl Drop for RealWriter {
    /// The guard ends while this half still keeps the descriptor open.
    fn drop(&mut self) {
        self.1.take();
    }
}

impl AsyncWrite for RealWriter {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(cx, buffer)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffers: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write_vectored(cx, buffers)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(cx)
    }
}

impl SocketWriter for RealWriter {
    fn cutter(&mut self) -> Option<SocketCutter> {
        let stream: &TcpStream = self.0.as_ref();
        Some(self.1.get_or_insert_with(|| CutterGuard::new(stream.as_raw_fd())).cutter())
    }

    fn send_last(&self, bytes: &[u8]) {
        let _ = self.0.try_write(bytes);
    }

    fn poll_send_file(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        file: &dyn File,
        offset: u64,
        len: usize,
    ) -> Poll<io::Result<usize>> {
        let Some(source) = file.descriptor() else {
            return Poll::Ready(Err(io::Error::new(io::ErrorKind::Unsupported, "the file has no descriptor")));
        };
        let stream: &TcpStream = self.0.as_ref();
        loop {
            // `poll_write_ready` registers this task's waker with the socket. If the readiness was spurious, the call returns
            // `WouldBlock`; `try_io` then clears the readiness, and the loop waits again.
            ready!(stream.poll_write_ready(cx))?;
            let sent = stream.try_io(Interest::WRITABLE, || {
                let mut position = offset;
                Ok(rustix::fs::sendfile(stream, source, Some(&mut position), len)?)
            });
            match sent {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                other => return Poll::Ready(other),
            }
        }
    }

    fn set_corked(&self, is_corked: bool) {
        // An error is ignored: it only means more segments.
        let stream: &TcpStream = self.0.as_ref();
        let _ = rustix::net::sockopt::set_tcp_cork(stream, is_corked);
    }

    fn is_closed_by_peer(&self) -> bool {
        let stream: &TcpStream = self.0.as_ref();
        // The runtime keeps the readiness that the kernel reported; `Ready::READ_CLOSED` stays once it is set.
        let ready = std::pin::pin!(stream.ready(Interest::READABLE));
        let ready = ready.poll(&mut Context::from_waker(Waker::noop()));
        matches!(ready, Poll::Ready(Ok(ready)) if ready.is_read_closed())
    }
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

    fn sleep_until(&self, deadline: Instant) -> BoxFuture<()> {
        // A century stands for ever, and is within the timer's range.
        let nanos = deadline.0.min(100 * 365 * 86_400 * 1_000_000_000);
        let deadline = tokio::time::Instant::from_std(self.start + Duration::from_nanos(nanos));
        Box::pin(tokio::time::sleep_until(deadline))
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
}

/// Runs a task. If it panics, the process stops, and its supervisor can restart it: the node would otherwise respond without
/// working.
async fn or_abort(name: &'static str, task: BoxFuture<()>) {
    struct AbortOnPanic(&'static str);
    impl Drop for AbortOnPanic {
        fn drop(&mut self) {
            if std::thread::panicking() {
                tracing::error!(event = "node.panicked", task = self.0, "a task panicked; the process stops");
                crate::log::flush_stderr();
                std::process::abort();
            }
        }
    }
    let _guard = AbortOnPanic(name);
    task_table::listed(name, task).await;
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

    fn cores(&self) -> usize {
        crate::runtime::cores()
    }
}

#[cfg(test)]
mod tests {
    use std::io::IoSlice;

    use odradek_common::fs::OpenMode;
    use tokio::io::AsyncReadExt;

    use super::super::{World, send_file, send_vectored};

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
        assert_eq!(world.on_disk(|| 6 * 7).await, 42);
    }
}
