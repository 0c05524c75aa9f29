//! A connected stream socket in two halves, with `sendfile` where the world supports it.

use std::fmt;
use std::io::{self, IoSlice};
use std::net::SocketAddr;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use odradek_common::fs::File;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, ReadBuf};

use super::{ReceiveBuffer, SocketCutter};

/// The receiving half.
pub trait SocketReader: AsyncRead + Send + Sync + Unpin {}

impl<T: AsyncRead + Send + Sync + Unpin> SocketReader for T {}

/// The sending half.
pub trait SocketWriter: AsyncWrite + Send + Sync + Unpin {
    /// Sends at most `len` bytes of `file` from `offset`, if possible without copying them through this process. Returns the
    /// number of bytes sent; 0 if the file ends at or before `offset`.
    fn poll_send_file(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        file: &dyn File,
        offset: u64,
        len: usize,
    ) -> Poll<io::Result<usize>>;

    /// A corked socket sends only full segments; the rest follows when it is uncorked. A response of several writes is then
    /// cut into segments as a whole, not write by write. A world may ignore this.
    fn set_corked(&self, _is_corked: bool) {}

    /// Whether the peer is known to have closed the connection, even if some of its bytes are not received yet. This makes no
    /// system call. A world may notice the end only when the last byte is received.
    fn is_closed_by_peer(&self) -> bool {
        false
    }

    /// Whether the peer is known to receive no more, unlike one that has closed only its sending half. This makes no system call.
    /// A world may notice it only when a write fails.
    fn is_reset_by_peer(&self) -> bool {
        false
    }

    /// The time within which the peer's kernel usually reacts to sent bytes. A world may not know it.
    fn round_trip_time(&self) -> Option<Duration> {
        None
    }

    /// Sets the size of the receive buffer. The kernel drops bytes that are on their way and do not fit, and the peer repeats them
    /// after a delay, so a buffer should shrink only while the peer is idle or blocked. A world may ignore this.
    fn set_receive_buffer(&mut self, _size: ReceiveBuffer) {}

    /// A handle by which another task ends the connection. A world may have none.
    fn cutter(&mut self) -> Option<SocketCutter> {
        None
    }

    /// Sends a few last bytes if that is possible at once. It serves `Drop`, which cannot wait. A world may ignore this.
    fn send_last(&self, _bytes: &[u8]) {}
}

/// A connection. Take its fields to split it.
pub struct Socket {
    pub reader: Box<dyn SocketReader>,
    pub writer: Box<dyn SocketWriter>,
    pub peer: SocketAddr,
    pub local: SocketAddr,
}

impl Socket {
    /// Puts received bytes back, so that they are read again.
    pub fn unread(self, bytes: Vec<u8>) -> Self {
        Self { reader: Box::new(io::Cursor::new(bytes).chain(self.reader)), ..self }
    }
}

impl fmt::Debug for Socket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Socket {} -> {}", self.local, self.peer)
    }
}

/// Sends a whole range of a file. Fails with `UnexpectedEof` if the file ends inside the range.
pub async fn send_file(
    writer: &mut dyn SocketWriter,
    file: &dyn File,
    mut offset: u64,
    mut len: usize,
) -> io::Result<()> {
    while len > 0 {
        let sent = std::future::poll_fn(|cx| Pin::new(&mut *writer).poll_send_file(cx, file, offset, len)).await?;
        if sent == 0 {
            return Err(io::Error::new(io::ErrorKind::UnexpectedEof, "the file ends inside the range to send"));
        }
        offset += sent as u64;
        len -= sent;
    }
    Ok(())
}

/// Sends all buffers by vectored writes.
pub async fn send_vectored(writer: &mut dyn SocketWriter, buffers: &[&[u8]]) -> io::Result<()> {
    let mut slices: Vec<IoSlice<'_>> = buffers.iter().map(|buffer| IoSlice::new(buffer)).collect();
    send_slices(writer, &mut slices).await
}

/// Sends all slices. A single one goes by `send`, which bypasses the kernel's layer of files that `writev` passes.
pub async fn send_slices(writer: &mut dyn SocketWriter, mut left: &mut [IoSlice<'_>]) -> io::Result<()> {
    // With only empty slices in front, a write returns 0, as for a closed socket.
    IoSlice::advance_slices(&mut left, 0);
    while !left.is_empty() {
        let write = std::future::poll_fn(|cx| match &*left {
            [single] => Pin::new(&mut *writer).poll_write(cx, single),
            several => Pin::new(&mut *writer).poll_write_vectored(cx, several),
        });
        match write.await? {
            0 => return Err(io::ErrorKind::WriteZero.into()),
            sent => IoSlice::advance_slices(&mut left, sent),
        }
    }
    Ok(())
}

impl AsyncRead for Socket {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.reader).poll_read(cx, buffer)
    }
}

impl AsyncWrite for Socket {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut *self.writer).poll_write(cx, buffer)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffers: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut *self.writer).poll_write_vectored(cx, buffers)
    }

    fn is_write_vectored(&self) -> bool {
        self.writer.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.writer).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.writer).poll_shutdown(cx)
    }
}
