//! The sending half of a TLS connection. One system call sends up to eight records.
//!
//! A write completes only when its records are in the kernel, so no caller has to flush. A write that returns `Pending` has
//! sealed its bytes already: the next write must begin with the same bytes, as every loop over a buffer does.

use std::io::{self, IoSlice, Read};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use odradek_common::fs::File;
use odradek_tls::{BATCH_BYTES, BATCH_OVERHEAD_BYTES, RecordSealer};
use tokio::io::AsyncWrite;

use super::buffers::RecordBuffer;
use crate::world::SocketWriter;

pub(super) struct TlsWriter {
    socket: Box<dyn SocketWriter>,
    sealer: RecordSealer,
    unsent: RecordBuffer,
    /// The caller's bytes that are sealed, and not yet reported as written.
    unreported_bytes: usize,
}

impl TlsWriter {
    pub fn new(socket: Box<dyn SocketWriter>, sealer: RecordSealer) -> Self {
        Self { socket, sealer, unsent: RecordBuffer::default(), unreported_bytes: 0 }
    }

    /// `seal` fills a buffer with records for at most `len` bytes. It returns the lengths of the data and of the records.
    fn poll_send(
        &mut self,
        cx: &mut Context<'_>,
        len: usize,
        seal: impl FnOnce(&mut RecordSealer, &mut [u8], usize) -> io::Result<(usize, usize)>,
    ) -> Poll<io::Result<usize>> {
        if self.unreported_bytes == 0 && len > 0 {
            ready!(self.poll_drain(cx))?;
            let (data_bytes, record_bytes) = seal(&mut self.sealer, self.unsent.room(), len.min(BATCH_BYTES))?;
            self.unsent.extend(record_bytes);
            self.unreported_bytes = data_bytes;
        }
        ready!(self.poll_drain(cx))?;
        let written = self.unreported_bytes.min(len);
        self.unreported_bytes -= written;
        Poll::Ready(Ok(written))
    }

    fn poll_drain(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut drain = || {
            while !self.unsent.is_empty() {
                match ready!(Pin::new(&mut *self.socket).poll_write(cx, self.unsent.waiting()))? {
                    0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                    sent => self.unsent.consume(sent),
                }
            }
            Poll::Ready(Ok(()))
        };
        let result = drain();
        self.unsent.shrink();
        result
    }
}

impl AsyncWrite for TlsWriter {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(buffer)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let mut parts = parts.iter().map(|part| &**part);
        // The sum ends with the batch, so that a loop over many parts does not become quadratic.
        let len = parts.clone().try_fold(0, |len, part| Some(len + part.len()).filter(|len| *len < BATCH_BYTES));
        self.poll_send(cx, len.unwrap_or(BATCH_BYTES), |sealer, buffer, len| {
            let mut part: &[u8] = &[];
            let sealed = sealer.seal(buffer, len, |buffer, mut range| {
                while !range.is_empty() {
                    if part.is_empty() {
                        part = parts.next().expect("the parts hold `len` bytes");
                    }
                    range.start += part.read(&mut buffer[range.clone()]).unwrap_or_default();
                }
            });
            Ok((len, sealed?))
        })
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_drain(cx))?;
        Pin::new(&mut *self.socket).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_drain(cx))?;
        self.unsent = RecordBuffer::of(self.sealer.close());
        ready!(self.poll_drain(cx))?;
        Pin::new(&mut *self.socket).poll_shutdown(cx)
    }
}

impl SocketWriter for TlsWriter {
    fn poll_send_file(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        file: &dyn File,
        offset: u64,
        len: usize,
    ) -> Poll<io::Result<usize>> {
        self.poll_send(cx, len, |sealer, buffer, len| {
            // One read serves all records. Each part then moves to the front, which makes room for headers and tags.
            let mut next = BATCH_OVERHEAD_BYTES;
            let len = file.read_at(&mut buffer[next..next + len], offset)?;
            let sealed = sealer.seal(buffer, len, |buffer, range| {
                buffer.copy_within(next..next + range.len(), range.start);
                next += range.len();
            });
            Ok((len, sealed?))
        })
    }

    fn set_corked(&self, is_corked: bool) {
        self.socket.set_corked(is_corked);
    }

    fn is_closed_by_peer(&self) -> bool {
        self.sealer.state().is_closed_by_peer() || self.socket.is_closed_by_peer()
    }
}

impl Drop for TlsWriter {
    /// OpenSSL reports an error for a connection that ends without `close_notify`.
    fn drop(&mut self) {
        let last = self.sealer.close();
        if self.unsent.is_empty() && !last.is_empty() {
            self.socket.send_last(&last);
        }
    }
}
