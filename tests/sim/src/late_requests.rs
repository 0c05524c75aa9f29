//! Delivers Kafka requests late, on connections that their senders have abandoned.
//!
//! While this fault is on, a request of any API, from a client or a broker, may get stuck in the network. Its sender sees the connection
//! fail, and usually retries on a new one. Up to a few seconds later, the broker receives the first copy and whatever was sent behind it.

use std::cell::RefCell;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use odradek_common::fs::File;
use odradek_common::rng::{Rng, SplitMix64};
use odradek_node::world::{Socket, SocketReader, SocketWriter};
use odradek_wire::ApiKey;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt, ReadBuf};

use crate::cluster::Cluster;
use crate::workload::History;

const KAFKA_PORT: u16 = 9092;
/// Short delays meet the same producer or member a few requests later. Long ones may outlast a change of leaders.
const DELAYS_MAX_MS: [u64; 3] = [500, 500, 4_000];

struct LateRequestFault {
    rng: SplitMix64,
    history: Arc<History>,
}

thread_local! {
    /// A simulation runs in one thread.
    static FAULT: RefCell<Option<LateRequestFault>> = const { RefCell::new(None) };
}

/// Affects the connections that are opened from now on, until the workloads calm down.
pub(crate) fn start(cluster: &mut Cluster<'_>) {
    cluster.count_fault("late requests");
    let rng = SplitMix64::new(cluster.rng.next_u64());
    FAULT.set(Some(LateRequestFault { rng, history: cluster.history.clone() }));
}

/// Wraps the socket of the side that has connected.
pub(crate) fn intercept(socket: Socket) -> Socket {
    if socket.peer.port() != KAFKA_PORT || FAULT.with_borrow(Option::is_none) {
        return socket;
    }
    let state = Arc::<Mutex<Abandonment>>::default();
    Socket {
        reader: Box::new(FailingReader { reader: socket.reader, state: state.clone() }),
        writer: Box::new(DelayingWriter { writer: Some(socket.writer), state, stuck: None }),
        ..socket
    }
}

/// Decides whether a write is delayed. Only one that begins a request can be.
fn draw_delay(bytes: &[u8]) -> Option<Duration> {
    let &[0, 0, length_high, length_low, key_high, key_low] = bytes.first_chunk()? else { return None };
    let api =
        ApiKey::from_code(i16::from_be_bytes([key_high, key_low])).filter(|_| [length_high, length_low] != [0, 0])?;
    FAULT.with_borrow_mut(|fault| {
        let LateRequestFault { rng, history } = fault.as_mut().filter(|fault| !fault.history.is_calm())?;
        let one_in = match api {
            ApiKey::Fetch => 1_000,
            ApiKey::Produce | ApiKey::Metadata => 50,
            // It does harm only during the few milliseconds of another transaction.
            ApiKey::EndTxn => 3,
            _ => 12,
        };
        if rng.below(one_in) != 0 {
            return None;
        }
        let max_ms = DELAYS_MAX_MS[rng.below(DELAYS_MAX_MS.len() as u64) as usize];
        let delay = Duration::from_millis(rng.below(max_ms));
        history.note(format_args!("a request of {api} will arrive {delay:?} late"));
        history.count_work(&format!("late {api}"));
        Some(delay)
    })
}

#[derive(Default)]
struct Abandonment {
    has_failed: bool,
    reading_task: Option<Waker>,
}

struct FailingReader {
    reader: Box<dyn SocketReader>,
    state: Arc<Mutex<Abandonment>>,
}

impl AsyncRead for FailingReader {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let mut state = self.state.lock();
        if state.has_failed {
            return Poll::Ready(Err(io::ErrorKind::ConnectionReset.into()));
        }
        state.reading_task = Some(cx.waker().clone());
        drop(state);
        Pin::new(&mut self.reader).poll_read(cx, buffer)
    }
}

struct DelayingWriter {
    /// Taken only when this is dropped.
    writer: Option<Box<dyn SocketWriter>>,
    state: Arc<Mutex<Abandonment>>,
    /// The bytes that are stuck in the network, and their delay.
    stuck: Option<(Vec<u8>, Duration)>,
}

impl DelayingWriter {
    fn writer(&mut self) -> Pin<&mut dyn SocketWriter> {
        Pin::new(self.writer.as_deref_mut().expect("the socket is open"))
    }
}

impl AsyncWrite for DelayingWriter {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &[u8]) -> Poll<io::Result<usize>> {
        if self.stuck.is_none() {
            self.stuck = draw_delay(buffer).map(|delay| (Vec::new(), delay));
        }
        let Some((bytes, _)) = &mut self.stuck else { return self.writer().poll_write(cx, buffer) };
        bytes.extend_from_slice(buffer);
        let mut state = self.state.lock();
        state.has_failed = true;
        state.reading_task.take().into_iter().for_each(Waker::wake);
        Poll::Ready(Ok(buffer.len()))
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.writer().poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.stuck.is_some() { Poll::Ready(Ok(())) } else { self.writer().poll_shutdown(cx) }
    }
}

impl SocketWriter for DelayingWriter {
    fn poll_send_file(
        self: Pin<&mut Self>,
        _: &mut Context<'_>,
        _: &dyn File,
        _: u64,
        _: usize,
    ) -> Poll<io::Result<usize>> {
        unreachable!("requests have their records in memory")
    }
}

impl Drop for DelayingWriter {
    fn drop(&mut self) {
        // Without a runtime the host is crashing.
        if let (Some((bytes, delay)), Some(mut writer)) = (self.stuck.take(), self.writer.take())
            && let Ok(runtime) = tokio::runtime::Handle::try_current()
        {
            runtime.spawn(async move {
                tokio::time::sleep(delay).await;
                // The broker may have closed the connection meanwhile.
                let _ = writer.write_all(&bytes).await;
            });
        }
    }
}
