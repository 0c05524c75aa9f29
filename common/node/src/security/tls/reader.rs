//! The receiving half of a TLS connection. One system call receives up to eight records, and each is decrypted in place.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use odradek_tls::{OpenedRecord, RecordOpener};
use tokio::io::{AsyncRead, ReadBuf};

use super::buffers::RecordBuffer;
use crate::world::SocketReader;

pub(super) struct TlsReader {
    socket: Box<dyn SocketReader>,
    opener: RecordOpener,
    /// Decrypted data, then the rest of its record, then sealed records.
    buffer: RecordBuffer,
    data_bytes: usize,
    trailer_bytes: usize,
}

impl TlsReader {
    pub fn new(socket: Box<dyn SocketReader>, opener: RecordOpener, unread: Vec<u8>) -> Self {
        Self { socket, opener, buffer: RecordBuffer::of(unread), data_bytes: 0, trailer_bytes: 0 }
    }

    fn poll_fill(&mut self, cx: &mut Context<'_>, out: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let before = out.filled().len();
        loop {
            self.deliver(out);
            if out.remaining() == 0 {
                return Poll::Ready(Ok(()));
            }
            match self.opener.open(self.buffer.waiting()) {
                Ok(OpenedRecord::Whole { len, data }) => {
                    self.buffer.consume(data.start);
                    (self.data_bytes, self.trailer_bytes) = (data.len(), len - data.end);
                }
                Ok(OpenedRecord::Closed) => return Poll::Ready(Ok(())),
                // The opener repeats an error in the next call.
                _ if out.filled().len() > before => return Poll::Ready(Ok(())),
                Err(error) => return Poll::Ready(Err(error.into())),
                Ok(OpenedRecord::Incomplete) => {
                    if ready!(self.poll_receive(cx))? == 0 {
                        return Poll::Ready(self.on_end());
                    }
                }
            }
        }
    }

    fn deliver(&mut self, out: &mut ReadBuf<'_>) {
        let len = self.data_bytes.min(out.remaining());
        out.put_slice(&self.buffer.waiting()[..len]);
        self.data_bytes -= len;
        let trailer = if self.data_bytes == 0 { std::mem::take(&mut self.trailer_bytes) } else { 0 };
        self.buffer.consume(len + trailer);
    }

    fn poll_receive(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<usize>> {
        let mut room = ReadBuf::new(self.buffer.room());
        ready!(Pin::new(&mut *self.socket).poll_read(cx, &mut room))?;
        let len = room.filled().len();
        self.buffer.extend(len);
        Poll::Ready(Ok(len))
    }

    /// Many clients close without `close_notify`. Frames of Kafka and of HTTP/2 state their length, so no truncation goes unnoticed.
    fn on_end(&self) -> io::Result<()> {
        let inside = || io::Error::new(io::ErrorKind::UnexpectedEof, "the connection ended inside a TLS record");
        self.buffer.is_empty().then_some(()).ok_or_else(inside)
    }
}

impl AsyncRead for TlsReader {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, out: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let result = self.poll_fill(cx, out);
        self.buffer.shrink();
        result
    }
}
