//! Reads frames from a socket: four bytes of length, then that many bytes.
//!
//! An idle connection holds no buffer, because the first bytes of the next frame are received on the stack. Small frames that
//! arrive together share one allocation. A larger frame gets memory of exactly its size once the budget permits it, and its
//! rest is received directly into that memory, so that its records are never copied again.
//!
//! Reading is a `poll` on state that stays in the reader, so a caller can stop waiting at any time and lose no bytes.

#![deny(clippy::unwrap_used, clippy::indexing_slicing)]

use std::future::Future;
use std::io;
use std::mem::MaybeUninit;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use odradek_common::time::Instant;
use odradek_node::World;
use odradek_node::world::{BoxFuture, SocketReader};
use odradek_wire::ApiKey;
use odradek_wire::frame::{FrameError, LENGTH_BYTES, check_length};
use tokio::io::ReadBuf;

use crate::memory::{MemoryClass, MemoryPermit, RequestMemory};

/// The buffer on the stack. Small requests that were sent together are received together.
const CHUNK_BYTES: usize = 16 * 1024;

/// Frames up to this size are received in chunks, together with the bytes behind them, and copied once; larger ones are received
/// into memory of their own. So several small batches cost one call.
const SMALL_FRAME_BYTES_MAX: usize = CHUNK_BYTES / 2;

/// The chunk after a large frame. The next frame is probably large, too, so only its start is received here and copied.
const CHUNK_BYTES_AFTER_LARGE: usize = 256;

/// A frame holds its share of the memory budget from its first bytes on, so the reader gives it up after this time without a
/// byte. A frame that arrives slowly may take any time.
const SILENCE_MAX: Duration = Duration::from_secs(10);

/// The time for a whole frame while other frames wait for memory, plus a second for each `PRESSED_BYTES_PER_SECOND_MIN`. It
/// keeps a few slow writers from delaying the others for long.
const PRESSED_TIMEOUT: Duration = Duration::from_secs(2);
const PRESSED_BYTES_PER_SECOND_MIN: u64 = 256 * 1024;
const PRESSED_CHECK: Duration = Duration::from_millis(250);

/// The API key follows the length and selects the budget.
const API_KEY_BYTES: usize = 2;

/// A request without its length.
#[derive(Debug)]
pub struct Frame {
    pub bytes: Bytes,
    pub permit: MemoryPermit,
}

/// Why no more frames arrive.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    #[error("the peer closed the connection")]
    Closed,
    #[error(transparent)]
    Frame(#[from] FrameError),
    #[error("a request of {bytes} bytes did not arrive in time")]
    Stalled { bytes: usize },
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// The receiving side of one connection.
pub struct FrameReader {
    /// Received and not yet handed out.
    received: Bytes,
    state: ReaderState,
    frame_bytes_max: usize,
    last_was_large: bool,
    has_received: bool,
}

enum ReaderState {
    /// `received` holds whole frames, or less than one.
    Between,
    /// The length of the frame is known, and its memory is not available yet.
    Memory { bytes: usize, class: MemoryClass, permit: BoxFuture<MemoryPermit> },
    /// Invariant: `buffer` has capacity for all `bytes`.
    Body { bytes: usize, class: MemoryClass, buffer: BytesMut, permit: MemoryPermit, timeout: Option<BodyTimeout> },
}

impl FrameReader {
    pub fn new(frame_bytes_max: usize) -> Self {
        Self {
            received: Bytes::new(),
            state: ReaderState::Between,
            frame_bytes_max,
            last_was_large: false,
            has_received: false,
        }
    }

    /// Whether the last frame had memory of its own.
    pub fn last_was_large(&self) -> bool {
        self.last_was_large
    }

    /// Whether an incomplete frame holds memory of the budget, or waits for it.
    pub fn is_within_frame(&self) -> bool {
        !matches!(self.state, ReaderState::Between)
    }

    /// Whether bytes have arrived since the last call.
    pub fn take_has_received(&mut self) -> bool {
        std::mem::take(&mut self.has_received)
    }

    /// When the last bytes of an incomplete large frame arrived.
    pub fn received_at(&self) -> Option<Instant> {
        match &self.state {
            ReaderState::Body { timeout, .. } => timeout.as_ref().map(|timeout| timeout.received_at),
            ReaderState::Between | ReaderState::Memory { .. } => None,
        }
    }

    /// The next frame, if it has been received.
    pub fn next_received(&mut self) -> Result<Option<Frame>, ReadError> {
        if !matches!(self.state, ReaderState::Between) {
            return Ok(None);
        }
        let Some(bytes) = self.next_length()? else { return Ok(None) };
        if self.received.len() < LENGTH_BYTES + bytes {
            return Ok(None);
        }
        self.received.advance(LENGTH_BYTES);
        let bytes = self.received.split_to(bytes);
        self.last_was_large = false;
        // Its size is bounded by the chunk, so it needs no permit.
        Ok(Some(Frame { bytes, permit: MemoryPermit::default() }))
    }

    /// Waits for the next frame.
    pub fn poll_next(
        &mut self,
        cx: &mut Context<'_>,
        reader: &mut dyn SocketReader,
        memory: &RequestMemory,
        world: &World,
    ) -> Poll<Result<Frame, ReadError>> {
        loop {
            match &mut self.state {
                ReaderState::Between => {
                    if let Some(frame) = self.next_received()? {
                        return Poll::Ready(Ok(frame));
                    }
                    let is_small = self.next_length()?.is_some_and(|bytes| bytes <= SMALL_FRAME_BYTES_MAX);
                    if is_small && let Poll::Ready(received) = self.poll_chunk(cx, reader) {
                        received?;
                    } else if !self.begin_large(memory)? {
                        // Less than its length and its key has arrived, which needs no budget.
                        ready!(self.poll_chunk(cx, reader))?;
                    }
                }
                ReaderState::Memory { bytes, class, permit } => {
                    let permit = ready!(permit.as_mut().poll(cx));
                    let bytes = *bytes;
                    let class = *class;
                    self.begin_body(bytes, class, permit);
                }
                ReaderState::Body { bytes, class, buffer, permit, timeout } => {
                    while buffer.len() < *bytes {
                        match poll_into(cx, reader, buffer, *bytes)? {
                            Poll::Ready(()) => {}
                            Poll::Pending => {
                                let timeout = timeout.get_or_insert_with(|| BodyTimeout::new(world.instant(), *bytes));
                                ready!(timeout.poll(cx, world, buffer.len(), || memory.is_waited_for(*class)));
                                return Poll::Ready(Err(ReadError::Stalled { bytes: *bytes }));
                            }
                        }
                    }
                    let frame = Frame { bytes: std::mem::take(buffer).freeze(), permit: std::mem::take(permit) };
                    self.state = ReaderState::Between;
                    self.has_received = true;
                    self.last_was_large = frame.bytes.len() > SMALL_FRAME_BYTES_MAX;
                    return Poll::Ready(Ok(frame));
                }
            }
        }
    }

    /// The length of the frame that `received` begins with, checked.
    fn next_length(&self) -> Result<Option<usize>, ReadError> {
        let Some(prefix) = self.received.first_chunk::<LENGTH_BYTES>() else { return Ok(None) };
        Ok(Some(check_length(*prefix, self.frame_bytes_max)?))
    }

    /// Leaves `Between` if enough of an incomplete frame has arrived to select its budget.
    fn begin_large(&mut self, memory: &RequestMemory) -> Result<bool, ReadError> {
        let Some(bytes) = self.next_length()? else { return Ok(false) };
        let Some(key) = self.received.get(LENGTH_BYTES..).and_then(|body| body.first_chunk::<API_KEY_BYTES>()) else {
            return Ok(false);
        };
        let carries_records = i16::from_be_bytes(*key) == ApiKey::Produce.code();
        let class = MemoryClass::of(carries_records, bytes);
        match memory.try_take(class, bytes) {
            Some(permit) => self.begin_body(bytes, class, permit),
            None => self.state = ReaderState::Memory { bytes, class, permit: memory.take(class, bytes) },
        }
        Ok(true)
    }

    fn begin_body(&mut self, bytes: usize, class: MemoryClass, permit: MemoryPermit) {
        let mut buffer = BytesMut::with_capacity(bytes);
        buffer.extend_from_slice(self.received.get(LENGTH_BYTES..).unwrap_or_default());
        self.received = Bytes::new();
        self.state = ReaderState::Body { bytes, class, buffer, permit, timeout: None };
    }

    fn poll_chunk(&mut self, cx: &mut Context<'_>, reader: &mut dyn SocketReader) -> Poll<Result<(), ReadError>> {
        let mut stack = [const { MaybeUninit::<u8>::uninit() }; CHUNK_BYTES];
        let room =
            if self.last_was_large { CHUNK_BYTES_AFTER_LARGE } else { CHUNK_BYTES.saturating_sub(self.received.len()) };
        let mut buffer = ReadBuf::uninit(stack.get_mut(..room).unwrap_or_default());
        ready!(Pin::new(reader).poll_read(cx, &mut buffer))?;
        let filled = buffer.filled();
        if filled.is_empty() {
            return Poll::Ready(Err(ReadError::Closed));
        }
        self.has_received = true;
        if self.received.is_empty() {
            self.received = Bytes::copy_from_slice(filled);
        } else {
            // `received` holds less than a small frame, because `begin_large` takes all others.
            let mut joined = BytesMut::with_capacity(self.received.len() + filled.len());
            joined.extend_from_slice(&self.received);
            joined.extend_from_slice(filled);
            self.received = joined.freeze();
        }
        Poll::Ready(Ok(()))
    }
}

/// Limits the time in which a frame's body arrives.
struct BodyTimeout {
    /// The deadline that applies while other frames need the memory.
    pressed_end: Instant,
    /// The bytes that have arrived, and when their number last grew.
    received: usize,
    received_at: Instant,
    timer: Option<BoxFuture<()>>,
}

impl BodyTimeout {
    fn new(now: Instant, bytes: usize) -> Self {
        let pressed = PRESSED_TIMEOUT + Duration::from_secs(bytes as u64 / PRESSED_BYTES_PER_SECOND_MIN);
        Self { pressed_end: now + pressed, received: 0, received_at: now, timer: None }
    }

    /// Completes when the body is to be given up.
    fn poll(
        &mut self,
        cx: &mut Context<'_>,
        world: &World,
        received: usize,
        is_memory_needed: impl Fn() -> bool,
    ) -> Poll<()> {
        while let Some(next) = self.next_check(world.instant(), received, is_memory_needed()) {
            // The timer is kept when bytes arrive, because a new one for each would cost more than an early check.
            ready!(self.timer.get_or_insert_with(|| world.clock.sleep_until(next)).as_mut().poll(cx));
            self.timer = None;
        }
        Poll::Ready(())
    }

    /// When to check again; `None` if the body is to be given up.
    fn next_check(&mut self, now: Instant, received: usize, is_memory_needed: bool) -> Option<Instant> {
        if received > self.received {
            (self.received, self.received_at) = (received, now);
        }
        let silence_end = self.received_at + SILENCE_MAX;
        let is_over = now >= silence_end || (is_memory_needed && now >= self.pressed_end);
        let next = if now < self.pressed_end { self.pressed_end } else { now + PRESSED_CHECK };
        (!is_over).then_some(next.min(silence_end))
    }
}

/// Receives into the spare capacity of `buffer`, up to `bytes` in all.
fn poll_into(
    cx: &mut Context<'_>,
    reader: &mut dyn SocketReader,
    buffer: &mut BytesMut,
    bytes: usize,
) -> Result<Poll<()>, ReadError> {
    let mut room = buffer.limit(bytes.saturating_sub(buffer.len()));
    let future = std::pin::pin!(tokio::io::AsyncReadExt::read_buf(reader, &mut room));
    match future.poll(cx) {
        Poll::Pending => Ok(Poll::Pending),
        Poll::Ready(Ok(0)) => Err(ReadError::Closed),
        Poll::Ready(Ok(_)) => Ok(Poll::Ready(())),
        Poll::Ready(Err(error)) => Err(error.into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn next(frames: &mut FrameReader, reader: &mut (dyn SocketReader + 'static)) -> Result<Frame, ReadError> {
        let memory = RequestMemory::new(1 << 20);
        let world = World::real();
        std::future::poll_fn(|cx| frames.poll_next(cx, reader, &memory, &world)).await
    }

    #[tokio::test]
    async fn frames_of_all_sizes_are_read_as_they_were_sent() {
        let sizes = [2usize, 0, 7, 16_380, 16_381, 70_000, 300_000, 5, 3, 1];
        let mut stream = Vec::new();
        for (n, size) in sizes.iter().enumerate() {
            stream.extend_from_slice(&(*size as u32).to_be_bytes());
            stream.extend(std::iter::repeat_n(n as u8, *size));
        }
        for step in [1usize, 3, 1000, 1 << 20] {
            let (mut near, mut far) = tokio::io::duplex(step);
            let stream = stream.clone();
            let writer = tokio::spawn(async move {
                tokio::io::AsyncWriteExt::write_all(&mut near, &stream).await.expect("written");
            });
            let mut frames = FrameReader::new(1 << 20);
            for (n, size) in sizes.iter().enumerate() {
                let frame = next(&mut frames, &mut far).await.expect("a frame");
                assert_eq!(frame.bytes.len(), *size);
                assert!(frame.bytes.iter().all(|byte| *byte == n as u8));
            }
            assert!(matches!(next(&mut frames, &mut far).await, Err(ReadError::Closed)));
            writer.await.expect("done");
        }
    }

    /// The time, up to a minute, after which a body of a megabyte that arrives at this speed is given up.
    fn seconds_allowed(bytes_per_second: usize, is_memory_needed: bool) -> u64 {
        let at = |ms: u64| Instant(0) + Duration::from_millis(ms);
        let mut timeout = BodyTimeout::new(at(0), 1 << 20);
        let steps = (0..60_000).step_by(100);
        let is_over = |ms: &u64| {
            let received = bytes_per_second * *ms as usize / 1000;
            timeout.next_check(at(*ms), received, is_memory_needed).is_none()
        };
        steps.map(|ms| ms as u64).find(is_over).unwrap_or(60_000) / 1000
    }

    #[test]
    fn a_slow_body_may_arrive_while_nobody_needs_its_memory() {
        assert_eq!(seconds_allowed(30 * 1024, false), 60);
        assert_eq!(seconds_allowed(1, false), 60);
        assert_eq!(seconds_allowed(30 * 1024, true), 6);
        assert_eq!(seconds_allowed(0, false), 10);
        assert_eq!(seconds_allowed(0, true), 6);
    }

    #[tokio::test]
    async fn absurd_lengths_are_refused_before_anything_is_allocated() {
        for prefix in [[0xff, 0xff, 0xff, 0xff], [0x7f, 0xff, 0xff, 0xff], [0x80, 0, 0, 0], [0, 1, 0, 0]] {
            let mut stream: &'static [u8] = Box::leak(Box::new(prefix));
            let mut frames = FrameReader::new(1000);
            assert!(matches!(next(&mut frames, &mut stream).await, Err(ReadError::Frame(_))), "{prefix:?}");
        }
    }
}
