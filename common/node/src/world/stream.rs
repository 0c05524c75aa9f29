//! A TCP connection that follows its task from one serving thread to another.
//!
//! A socket is registered with one thread's runtime, which wakes the task. If it stayed there after the task had moved,
//! every event would cost a cross-thread wake-up, and the socket would stall with that thread.

use std::io::{self, IoSlice};
use std::net::{IpAddr, SocketAddr};
use std::os::fd::{AsFd, AsRawFd};
use std::pin::{Pin, pin};
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use odradek_common::fs::File;
use parking_lot::Mutex;
use rustix::net::{Shutdown, shutdown};
use tokio::io::{AsyncRead, AsyncWrite, Interest, ReadBuf, Ready};
use tokio::net::TcpStream;

use super::real::is_reserved;
use super::receive_buffer::ReceiveBufferSizer;
use super::round_trip::round_trip_time;
use super::serving::ThreadMark;
use super::{ReceiveBuffer, Socket, SocketWriter};

pub(super) fn socket(stream: TcpStream) -> io::Result<Socket> {
    stream.set_nodelay(true)?;
    // Enable TCP keep-alive with the kernel's default intervals, as Kafka does.
    rustix::net::sockopt::set_socket_keepalive(&stream, true)?;
    let peer = unmapped(stream.peer_addr()?);
    let local = unmapped(stream.local_addr()?);
    let thread = ThreadMark::current();
    let sizer = ReceiveBufferSizer::default();
    let shared = Arc::new(Mutex::new(RegisteredStream { stream, thread, waiting: [None, None], sizer }));
    let reader = StreamHalf { shared: shared.clone(), thread, side: 0 };
    let writer = RealWriter(StreamHalf { shared, thread, side: 1 }, false);
    Ok(Socket { reader: Box::new(reader), writer: Box::new(writer), peer, local })
}

/// Converts an IPv4-mapped address such as `::ffff:10.0.0.7`, which a dual-stack listener reports, to plain IPv4.
fn unmapped(address: SocketAddr) -> SocketAddr {
    match address.ip().to_canonical() {
        IpAddr::V4(ip) => (ip, address.port()).into(),
        IpAddr::V6(_) => address,
    }
}

struct RegisteredStream {
    stream: TcpStream,
    thread: ThreadMark,
    /// The waker of the task that last waited on each half. It is kept because re-registering the socket would not wake
    /// that task.
    waiting: [Option<Waker>; 2],
    sizer: ReceiveBufferSizer,
}

impl RegisteredStream {
    /// Returns the readiness that the kernel last reported to the runtime, without a system call. The closed flags stay
    /// set once reported.
    fn known_readiness(&self, interest: Interest) -> Ready {
        match pin!(self.stream.ready(interest)).poll(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(Ok(ready)) => ready,
            _ => Ready::EMPTY,
        }
    }

    /// Registers the socket with the current thread's runtime. It uses a duplicate descriptor, so that a failure leaves
    /// the connection intact.
    #[cold]
    fn register_here(&mut self) -> io::Result<()> {
        let duplicate = self.stream.as_fd().try_clone_to_owned()?;
        if is_reserved(duplicate.as_raw_fd()) {
            // The socket would move into the reserve, and leave its descriptor to the next client.
            return Err(rustix::io::Errno::MFILE.into());
        }
        self.stream = TcpStream::from_std(duplicate.into())?;
        self.thread = ThreadMark::current();
        self.waiting.iter_mut().filter_map(Option::take).for_each(Waker::wake);
        Ok(())
    }
}

struct StreamHalf {
    shared: Arc<Mutex<RegisteredStream>>,
    /// The thread on which this half last ran. The socket is re-registered only when this changes, so halves in two
    /// tasks do not keep taking it from each other.
    thread: ThreadMark,
    side: usize,
}

impl StreamHalf {
    fn poll<T>(
        &mut self,
        cx: &mut Context<'_>,
        call: impl FnOnce(Pin<&mut TcpStream>, &mut Context<'_>) -> Poll<T>,
    ) -> Poll<T> {
        let mut shared = self.shared.lock();
        if self.thread.follow() && shared.thread != self.thread {
            // If this fails for lack of a descriptor, the previous thread keeps waking this task.
            let _ = shared.register_here();
        }
        let polled = call(Pin::new(&mut shared.stream), cx);
        if polled.is_pending() {
            shared.waiting[self.side].get_or_insert_with(|| cx.waker().clone()).clone_from(cx.waker());
        }
        polled
    }
}

impl AsyncRead for StreamHalf {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        self.poll(cx, |stream, cx| stream.poll_read(cx, buffer))
    }
}

/// The sending half of a TCP socket. The `bool` is true if the last write, other than `sendfile`, returned `Pending`.
struct RealWriter(StreamHalf, bool);

impl RealWriter {
    /// Retries a pending write directly if the previous write was pending too.
    ///
    /// The kernel signals writability only when a third of its buffer is free, which takes many seconds with a slow
    /// reader. Using whatever room there is lets the caller's timeout see that the peer makes progress.
    fn or_unannounced(
        &mut self,
        mut written: Poll<io::Result<usize>>,
        buffers: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        if written.is_pending()
            && self.1
            && let Ok(bytes @ 1..) = rustix::io::writev(&self.0.shared.lock().stream, buffers)
        {
            written = Poll::Ready(Ok(bytes));
        }
        self.1 = written.is_pending();
        written
    }
}

impl Drop for RealWriter {
    fn drop(&mut self) {
        // This fails only if the connection is already closed.
        let _ = shutdown(&self.0.shared.lock().stream, Shutdown::Write);
    }
}

impl AsyncWrite for RealWriter {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &[u8]) -> Poll<io::Result<usize>> {
        let written = self.0.poll(cx, |stream, cx| stream.poll_write(cx, buffer));
        self.or_unannounced(written, &[IoSlice::new(buffer)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffers: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = self.0.poll(cx, |stream, cx| stream.poll_write_vectored(cx, buffers));
        self.or_unannounced(written, buffers)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.0.poll(cx, |stream, cx| stream.poll_shutdown(cx))
    }
}

impl SocketWriter for RealWriter {
    fn cutter(&mut self) -> Option<SocketCutter> {
        Some(SocketCutter(Arc::downgrade(&self.0.shared)))
    }

    fn send_last(&self, bytes: &[u8]) {
        let _ = self.0.shared.lock().stream.try_write(bytes);
    }

    fn poll_send_file(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        file: &dyn File,
        offset: u64,
        len: usize,
    ) -> Poll<io::Result<usize>> {
        let Some(source) = file.descriptor() else {
            return Poll::Ready(Err(io::Error::new(io::ErrorKind::Unsupported, "the file has no descriptor")));
        };
        self.0.poll(cx, |stream, cx| {
            loop {
                // `poll_write_ready` registers this task's waker with the socket. If the readiness was spurious, the
                // call returns `WouldBlock`; `try_io` then clears the readiness, and the loop waits again.
                ready!(stream.poll_write_ready(cx))?;
                let sent = stream.try_io(Interest::WRITABLE, || {
                    let mut position = offset;
                    Ok(rustix::fs::sendfile(&*stream, source, Some(&mut position), len)?)
                });
                match sent {
                    Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                    Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                    other => return Poll::Ready(other),
                }
            }
        })
    }

    fn set_corked(&self, is_corked: bool) {
        // An error is harmless: it only results in more TCP segments.
        let _ = rustix::net::sockopt::set_tcp_cork(&self.0.shared.lock().stream, is_corked);
    }

    fn is_closed_by_peer(&self) -> bool {
        self.0.shared.lock().known_readiness(Interest::READABLE).is_read_closed()
    }

    fn is_reset_by_peer(&self) -> bool {
        self.0.shared.lock().known_readiness(Interest::WRITABLE).is_write_closed()
    }

    fn round_trip_time(&self) -> Option<Duration> {
        round_trip_time(self.0.shared.lock().stream.as_fd())
    }

    fn set_receive_buffer(&mut self, size: ReceiveBuffer) {
        let RegisteredStream { stream, sizer, .. } = &mut *self.0.shared.lock();
        // An error is harmless: the connection keeps working with its previous buffer size.
        let _ = sizer.set(stream.as_fd(), size);
    }
}

/// A handle for closing a connection from outside the task that owns its socket. The handle does not keep the
/// connection open.
#[derive(Clone)]
pub struct SocketCutter(Weak<Mutex<RegisteredStream>>);

impl SocketCutter {
    /// Shuts the socket down in both directions, which wakes its reader and its writer.
    pub fn cut(&self) {
        if let Some(shared) = self.0.upgrade() {
            // This fails only if the connection is already closed.
            let _ = shutdown(&shared.lock().stream, Shutdown::Both);
        }
    }

    pub fn is_open(&self) -> bool {
        self.0.strong_count() > 0
    }
}
