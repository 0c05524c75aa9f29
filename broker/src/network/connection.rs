//! One client connection, served by one task.
//!
//! The task runs a request's handler until the handler has to wait, which for Produce is usually after the append. The
//! rest of the request waits in `queue`. Meanwhile the next request is not read, unless `api::order` lets the two
//! overlap. Completed responses are sent from the front of the queue, several per write.
//!
//! Completely received requests are executed even if the client has closed its sending half, although long polls may
//! then be cancelled. Once a request is cancelled or responses cannot be sent, `departure` decides which requests are
//! still executed. After the connection has been throttled, `probe` checks whether the client is still there.

#![deny(clippy::unwrap_used, clippy::indexing_slicing)]

use std::collections::VecDeque;
use std::io;
use std::io::ErrorKind::{BrokenPipe, ConnectionReset};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use odradek_common::time::Instant;
use odradek_node::world::{BoxFuture, SocketReader, SocketWriter};
use odradek_wire::ApiKey;

use super::authenticator::AdmittedClient;
use super::departure::{ClientDeparture, api_of};
use super::frame_reader::{Frame, FrameReader, ReadError};
use super::limits::ConnectionActivity;
use super::meter::{RequestMeter, TimedRequest};
use super::probe::{ClientProbe, reset_wait};
use super::reauthentication::Reauthentication;
use super::sending::send_parts;
use super::write_timeout::WriteTimeout;
use crate::api::{Api, Client, HandlerOutcome, Part, RequestOutcome, Response, ResponseParts};
use crate::memory::{RequestMemory, ResponseMemory};

/// The maximum number of requests in progress per connection. Idempotent producers send at most five.
const IN_FLIGHT_MAX: usize = 32;

/// How long a write may make no progress, if `connections.max.idle.ms` is disabled.
const WRITE_TIMEOUT: Duration = Duration::from_secs(600);

/// The longest time that a fetch waits for records if its client has closed its sending half. Nearly all such clients
/// are gone, and `max_wait_ms` may be days.
const CLOSED_POLL_MAX: Duration = Duration::from_secs(5);

/// How often the connection checks whether the client has disconnected, while a long-polling fetch blocks the next
/// request.
const LEFT_INTERVAL: Duration = Duration::from_millis(100);

/// After a large request, further requests that have fully arrived are handled before its response is sent, up to this
/// many request bytes. Sending the responses together costs one system call and wakes the client once. Small requests
/// are received together anyway, and looking for more of them would only delay each response.
const TOGETHER_BYTES_MAX: usize = 256 * 1024;

/// The next request does not start while `ready_bytes` has reached this size. The last response may exceed it.
const READY_BYTES_MAX: usize = 256 * 1024;

/// How long a connection's task may run before it yields to other tasks. A client that always has more to send would
/// otherwise keep the thread until its socket is empty, which takes seconds on a busy machine.
const SLICE_MAX: Duration = Duration::from_micros(500);

pub(super) struct Connection {
    api: Arc<Api>,
    client: Client,
    reader: Box<dyn SocketReader>,
    writer: Box<dyn SocketWriter>,
    frames: FrameReader,
    memory: RequestMemory,
    response_memory: ResponseMemory,
    /// Completes when the broker's unsent responses are within their memory budget again.
    relief: Option<BoxFuture<()>>,
    queue: VecDeque<QueueEntry>,
    meter: RequestMeter,
    /// The memory of the responses that were queued since the last write by handlers that did not wait.
    ready_bytes: usize,
    /// Size of the requests that were started since the last write.
    together_bytes: usize,
    /// The reason why no more requests can be read. The connection ends once `queue` is empty.
    ended: Option<ReadError>,
    /// Set once responses can no longer be sent to the client. All further responses are dropped.
    departure: Option<ClientDeparture>,
    probe: ClientProbe,
    idle_max: Option<Duration>,
    idle_timer: Option<BoxFuture<()>>,
    /// Cancels a long-polling fetch after the client has closed its sending half (`CLOSED_POLL_MAX`).
    closed_timer: Option<BoxFuture<()>>,
    left_timer: Option<BoxFuture<()>>,
    last_request: Instant,
    /// When the first request since the task's last yield started.
    slice_began: Option<Instant>,
    has_had_request: bool,
    /// Publishes this connection's activity, for the connection limits and for the broker's shutdown.
    activity: ConnectionActivity,
    /// The re-authentication state (KIP-368). `None` unless the connection's SASL session expires.
    reauthentication: Option<Box<Reauthentication>>,
}

/// A request in progress.
struct QueueEntry {
    state: RequestState,
    /// The request's API and timings, or `None` if it is not counted in metrics and quotas.
    timed: Option<TimedRequest>,
}

enum RequestState {
    Ready(RequestOutcome),
    /// The request completed while a write was pending, and metrics and quotas have not been applied to it yet.
    Unmetered(RequestOutcome),
    Waiting(BoxFuture<RequestOutcome>),
    /// No later request starts before this future completes. The request may then continue as `Waiting`.
    Ordered(BoxFuture<HandlerOutcome<RequestOutcome>>),
}

/// Why a connection ends.
#[derive(Debug, thiserror::Error)]
pub(super) enum ConnectionEnd {
    #[error(transparent)]
    Read(#[from] ReadError),
    #[error("a response could not be sent: {0}")]
    Write(#[from] io::Error),
    #[error("idle for longer than connections.max.idle.ms")]
    Idle,
    #[error("the last request was refused in a way that closes the connection")]
    Refused,
    #[error("the SASL session has expired, or could not be renewed")]
    SessionEnded,
}

enum ConnectionEvent {
    Request(Frame),
    ResponseReady,
    /// A SASL re-authentication frame is waiting, and all earlier requests have been answered.
    SessionFrame,
    /// A request is held until a probe has checked that the client is still connected, and all earlier requests have
    /// been answered.
    ProbeDue,
}

impl Connection {
    pub fn new(
        api: Arc<Api>,
        (memory, response_memory): (RequestMemory, ResponseMemory),
        activity: ConnectionActivity,
        AdmittedClient { socket, mut client, session, .. }: AdmittedClient,
    ) -> Self {
        client.on_connected(api.world.instant());
        let network = &api.config.network;
        Self {
            frames: FrameReader::new(network.request_bytes_max),
            idle_max: network.connection_idle_max,
            last_request: api.world.instant(),
            slice_began: None,
            has_had_request: false,
            reader: socket.reader,
            writer: socket.writer,
            // Most connections have one request at a time, and an empty collection would grow to four entries.
            queue: VecDeque::with_capacity(1),
            meter: RequestMeter::new(api.clone()),
            ready_bytes: 0,
            together_bytes: 0,
            ended: None,
            departure: None,
            probe: ClientProbe::default(),
            relief: None,
            response_memory,
            idle_timer: None,
            closed_timer: None,
            left_timer: None,
            reauthentication: session.map(Reauthentication::new),
            activity,
            api,
            client,
            memory,
        }
    }

    /// Serves requests until either side ends the connection. This borrows `self`, because taking it by value would
    /// store extra copies in the task's future.
    pub async fn run(&mut self) -> ConnectionEnd {
        loop {
            if let Err(ended) = self.turn().await {
                return ended;
            }
            if self.is_slice_over() {
                self.slice_began = None;
                tokio::task::yield_now().await;
            }
        }
    }

    /// Returns true if the task has used up its time slice and should yield. It compares request start times to avoid
    /// reading the clock, so the last request's duration is not included.
    fn is_slice_over(&self) -> bool {
        self.slice_began.is_some_and(|began| self.last_request.saturating_since(began) >= SLICE_MAX)
    }

    async fn turn(&mut self) -> Result<(), ConnectionEnd> {
        match std::future::poll_fn(|cx| self.poll_event(cx)).await? {
            ConnectionEvent::ResponseReady => return self.send_responses().await,
            // Boxed, so that this rarely used future does not enlarge every connection's task.
            ConnectionEvent::SessionFrame => return Box::pin(self.reauthenticate()).await,
            ConnectionEvent::ProbeDue => return Box::pin(self.probe_client()).await,
            ConnectionEvent::Request(frame) => self.on_frame(frame),
        }
        // Requests that were received together are handled together, so that their responses are sent together.
        while self.is_open_for_requests() && self.frames.next_api().is_some_and(|next| self.may_start(next)) {
            match self.frames.next_received() {
                Ok(Some(frame)) => self.on_frame(frame),
                Ok(None) => break,
                Err(ended) => self.ended = Some(ended),
            }
        }
        Ok(())
    }

    fn on_frame(&mut self, frame: Frame) {
        self.meter.on_frame(self.frames.take_has_received());
        let frame = match &mut self.reauthentication {
            Some(session) => session.intercept(frame),
            None => Some(frame),
        };
        if let Some(frame) = frame.and_then(|frame| self.probe.intercept(frame)) {
            self.start_if_admitted(frame);
        }
    }

    async fn probe_client(&mut self) -> Result<(), ConnectionEnd> {
        let Some((frame, first_byte)) = self.probe.begin() else { return Ok(()) };
        self.send_unless_departed(&[first_byte]).await?;
        self.api.world.sleep(reset_wait(&*self.writer)).await;
        self.note_reset();
        self.start_if_admitted(frame);
        Ok(())
    }

    fn note_reset(&mut self) {
        if self.writer.is_reset_by_peer() {
            self.stop_answering().on_reset();
        }
    }

    fn start_if_admitted(&mut self, frame: Frame) {
        if api_of(&frame.bytes) == Some(ApiKey::Fetch) && self.is_fetch_in_vain() {
            self.stop_answering();
        }
        if self.departure.as_mut().is_none_or(|departure| departure.admits(&frame.bytes, self.api.world.instant())) {
            self.start(frame);
        }
    }

    fn is_fetch_in_vain(&self) -> bool {
        self.writer.is_closed_by_peer() && self.client.gives_up_at_close(ApiKey::Fetch)
    }

    fn stop_answering(&mut self) -> &mut ClientDeparture {
        self.departure.get_or_insert_with(|| ClientDeparture::new(self.api.world.instant()))
    }

    async fn reauthenticate(&mut self) -> Result<(), ConnectionEnd> {
        let Some(session) = &mut self.reauthentication else { return Ok(()) };
        let Some(response) = session.step(&mut self.client).await else { return Ok(()) };
        self.last_request = self.api.world.instant();
        self.send(&response.parts).await?;
        if response.is_last { Err(ConnectionEnd::SessionEnded) } else { Ok(()) }
    }

    fn has_session_frame(&self) -> bool {
        self.reauthentication.as_ref().is_some_and(|session| session.is_waiting())
    }

    fn is_open_for_requests(&self) -> bool {
        let last = self.queue.back().map(|entry| &entry.state);
        let is_blocked = match last {
            Some(RequestState::Ordered(_)) => true,
            Some(RequestState::Ready(outcome)) => outcome.closes_connection(),
            _ => false,
        };
        // A partly read frame is finished even while muted, because it would otherwise hold memory that other
        // connections wait for.
        let is_muted = self.client.is_muted() && !self.frames.is_within_frame();
        self.queue.len() < IN_FLIGHT_MAX
            && self.ready_bytes < READY_BYTES_MAX
            && !is_muted
            && self.ended.is_none()
            && !is_blocked
            && !self.has_session_frame()
            && !self.probe.is_waiting()
    }

    fn may_start(&self, next: ApiKey) -> bool {
        self.is_in_turn(Some(next)) && !self.lacks_response_memory(Some(next))
    }

    /// Returns true if a request of the API `next` may overlap with all requests that are still waiting. `next` is
    /// `None` for a frame without a known API key.
    fn is_in_turn(&self, next: Option<ApiKey>) -> bool {
        let mut waiting = self.queue.iter().filter(|entry| !entry.state.is_ready());
        waiting.all(|entry| next.zip(entry.api()).is_some_and(|(next, waiting)| self.client.may_overlap(next, waiting)))
    }

    fn lacks_response_memory(&self, next: Option<ApiKey>) -> bool {
        may_have_large_response(next) && self.response_memory.is_pressed()
    }

    /// Polls the waiting requests, and applies the quotas to those that complete.
    fn poll_queue(&mut self, cx: &mut Context<'_>) {
        if let Some(watch) = &self.client.close_watch {
            watch.update(|| self.ended.is_some() || self.writer.is_closed_by_peer());
        }
        let mut began = None;
        for QueueEntry { state, timed } in self.queue.iter_mut().filter(|entry| !entry.state.is_ready()) {
            began = began.or_else(|| self.client.busy_time().map(|_| self.api.world.instant()));
            state.poll(cx);
            let RequestState::Ready(outcome) = state else { continue };
            let now = self.meter.on_ready(timed.as_mut());
            if let (Some(busy), Some(began)) = (self.client.busy_time(), began.replace(now)) {
                busy.start(began);
                busy.stop(now);
            }
            if let Some(timed) = timed {
                self.client.on_ready(&self.api, timed.api(), outcome, now);
            }
        }
    }

    fn poll_event(&mut self, cx: &mut Context<'_>) -> Poll<Result<ConnectionEvent, ConnectionEnd>> {
        self.poll_queue(cx);
        if self.queue.front().is_some_and(|entry| entry.state.is_ready()) {
            let next = self.next_received(cx);
            return Poll::Ready(Ok(next.map_or(ConnectionEvent::ResponseReady, ConnectionEvent::Request)));
        }

        if self.queue.is_empty() && self.has_session_frame() {
            return Poll::Ready(Ok(ConnectionEvent::SessionFrame));
        }
        if self.queue.is_empty() && self.probe.is_waiting() {
            return Poll::Ready(Ok(ConnectionEvent::ProbeDue));
        }

        // Poll the quotas first, because unmuting allows the next request to be read.
        self.poll_quotas(cx);
        if let Poll::Ready(frame) = self.poll_frame(cx) {
            return Poll::Ready(Ok(ConnectionEvent::Request(frame)));
        }

        if let Some(ended) = self.ended.take_if(|_| self.queue.is_empty()) {
            return Poll::Ready(Err(ended.into()));
        }
        if (self.ended.is_some() || self.has_left_unread(cx)) && self.give_up_first(cx) {
            return Poll::Ready(Ok(ConnectionEvent::ResponseReady));
        }

        // The task is about to wait or end, so its time slice starts afresh.
        self.slice_began = None;
        self.poll_idle(cx)
    }

    fn poll_quotas(&mut self, cx: &mut Context<'_>) {
        if self.client.is_muted() && self.client.poll_unmuted(cx, &self.api).is_ready() {
            self.probe.on_pause_ended();
            // The client may have disconnected while muted, without a failed write that reveals it.
            self.note_reset();
        }
        if let Some(size) = self.client.take_buffer_change(self.last_request) {
            self.writer.set_receive_buffer(size);
        }
    }

    /// Returns true if the client has closed the connection while a long-polling fetch blocks its next request. The
    /// socket is not read in that state, so a timer checks it periodically.
    fn has_left_unread(&mut self, cx: &mut Context<'_>) -> bool {
        let is_poll = |entry: &QueueEntry| matches!(entry.api(), Some(ApiKey::Fetch | ApiKey::ShareFetch));
        if !self.queue.front().is_some_and(is_poll) || self.frames.next_api().is_none() {
            return false;
        }
        while !self.writer.is_closed_by_peer() {
            let world = &self.api.world;
            let timer = self.left_timer.get_or_insert_with(|| world.clock.sleep_until(world.instant() + LEFT_INTERVAL));
            if timer.as_mut().poll(cx).is_pending() {
                return false;
            }
            self.left_timer = None;
        }
        true
    }

    /// Cancels the oldest waiting request after the client has closed the connection, if its result is no longer
    /// needed. A consumer's fetch first gets `CLOSED_POLL_MAX` to complete, unless reading failed with an I/O error.
    /// Returns true if the request was cancelled.
    fn give_up_first(&mut self, cx: &mut Context<'_>) -> bool {
        let Some(first) = self.queue.front_mut() else { return false };
        let (RequestState::Waiting(_), Some(api)) = (&first.state, first.api()) else { return false };

        if !self.client.gives_up_at_close(api) {
            if api != ApiKey::Fetch {
                return false;
            }
            let is_reset = matches!(self.ended, Some(ReadError::Io(_)));
            let end = self.last_request + CLOSED_POLL_MAX;
            let timer = self.closed_timer.get_or_insert_with(|| self.api.world.clock.sleep_until(end));
            if !is_reset && timer.as_mut().poll(cx).is_pending() {
                return false;
            }
            self.closed_timer = None;
        }

        first.timed.take().inspect(|timed| timed.change_gauge(&self.api, -1));
        first.state = RequestState::Ready(RequestOutcome::Nothing);
        self.stop_answering();
        true
    }

    /// Reads the next request once it may start, so that it holds no request memory before then. Sets `ended` if
    /// reading fails or the stream ends.
    fn poll_frame(&mut self, cx: &mut Context<'_>) -> Poll<Frame> {
        if !self.is_open_for_requests() {
            return Poll::Pending;
        }
        match ready!(self.poll_read(cx)) {
            Ok(frame) => Poll::Ready(frame),
            Err(ended) => {
                self.ended = Some(ended);
                Poll::Pending
            }
        }
    }

    fn poll_read(&mut self, cx: &mut Context<'_>) -> Poll<Result<Frame, ReadError>> {
        if !self.frames.is_within_frame() {
            let Poll::Ready(next) = self.frames.poll_api(cx, &mut *self.reader)? else {
                self.probe.on_drained();
                return Poll::Pending;
            };
            if !self.is_in_turn(next) {
                // This task is woken when an earlier request completes.
                return Poll::Pending;
            }
            while self.lacks_response_memory(next) {
                self.meter.on_held_back();
                ready!(self.poll_relief(cx));
            }
        }
        self.frames.poll_next(cx, &mut *self.reader, &self.memory, &self.api.world)
    }

    /// Returns the next request if it has fully arrived and should be handled first, so that its response is sent
    /// together with the finished ones.
    fn next_received(&mut self, cx: &mut Context<'_>) -> Option<Frame> {
        let is_wanted = self.frames.last_was_large() && self.together_bytes < TOGETHER_BYTES_MAX;
        if !is_wanted {
            return None;
        }
        match self.poll_frame(cx) {
            Poll::Ready(frame) => Some(frame),
            Poll::Pending => None,
        }
    }

    fn poll_relief(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let relief = self.relief.get_or_insert_with(|| {
            let mut pressure = self.response_memory.pressure();
            Box::pin(async move { _ = pressure.wait_for(|pressed| !pressed).await })
        });
        ready!(relief.as_mut().poll(cx));
        self.relief = None;
        Poll::Ready(())
    }

    fn poll_idle(&mut self, cx: &mut Context<'_>) -> Poll<Result<ConnectionEvent, ConnectionEnd>> {
        let Some(idle_max) = self.idle_max else { return Poll::Pending };
        loop {
            // The timer is not reset per request. When it fires, it is re-armed from the latest activity.
            let timer =
                self.idle_timer.get_or_insert_with(|| self.api.world.clock.sleep_until(self.last_request + idle_max));
            ready!(timer.as_mut().poll(cx));
            let now = self.api.world.instant();
            let active_at = self.frames.received_at().map_or(self.last_request, |at| at.max(self.last_request));
            // A connection with a waiting request is not idle, unless its client has disconnected or reading has ended.
            let may_end = self.queue.is_empty() || self.ended.is_some() || self.writer.is_closed_by_peer();
            if may_end && now >= active_at + idle_max {
                return Poll::Ready(Err(ConnectionEnd::Idle));
            }
            let from = if may_end { active_at } else { now };
            self.idle_timer = Some(self.api.world.clock.sleep_until(from + idle_max));
        }
    }

    fn start(&mut self, frame: Frame) {
        self.last_request = self.api.world.instant();
        self.slice_began.get_or_insert(self.last_request);
        self.activity.record(self.last_request);
        self.together_bytes += frame.bytes.len();

        let mut timed = self.meter.on_start(&frame.bytes, self.last_request);
        let bytes = frame.bytes.len();
        let mut state = match self.api.handle(&mut self.client, frame.bytes, frame.permit, self.last_request) {
            HandlerOutcome::Done(reply) => {
                self.ready_bytes += reply.bytes();
                RequestState::Ready(reply)
            }
            HandlerOutcome::Waiting(future) => RequestState::Waiting(future),
            HandlerOutcome::Ordered(future) => RequestState::Ordered(future),
        };

        if !std::mem::replace(&mut self.has_had_request, true) && !self.client.is_broker() {
            self.activity.mark_as_client();
        }

        if let Some(timed) = &mut timed {
            let request = timed.api();
            let now = self.meter.on_queued(timed, !state.is_ready());
            self.client.on_handled(&self.api, request.0, bytes, (self.last_request, now));
            if let RequestState::Ready(outcome) = &mut state {
                self.client.on_ready(&self.api, request, outcome, now);
            }
        }
        self.queue.push_back(QueueEntry { state, timed });
    }

    /// Sends the finished responses at the front of the queue.
    async fn send_responses(&mut self) -> Result<(), ConnectionEnd> {
        let mut parts = ResponseParts::new();
        let mut refused = false;
        self.ready_bytes = 0;
        self.together_bytes = 0;

        while let Some(QueueEntry { state: RequestState::Ready(mut reply), timed }) =
            self.queue.pop_front_if(|entry| entry.state.is_ready())
        {
            self.meter.on_taken(timed, &mut reply);
            refused = reply.closes_connection();
            if let RequestOutcome::Send(Response { parts: more, .. }) = reply {
                if parts.is_empty() {
                    parts = more;
                } else {
                    parts.reserve(more.len() + self.queue.len());
                    parts.extend(more);
                }
            }
            if refused {
                break;
            }
        }

        self.client.busy_time().inspect(|busy| busy.start(self.meter.last_reading()));
        self.probe.trim(&mut parts)?;
        self.send_unless_departed(&parts).await?;
        self.meter.on_sent();
        // A request that has already arrived may have been delayed together with the answered ones.
        if self.queue.is_empty() && self.frames.next_api().is_none() {
            self.client.on_answered(self.meter.last_reading());
        }
        self.client.busy_time().inspect(|busy| busy.stop(self.meter.last_reading()));
        if refused { Err(ConnectionEnd::Refused) } else { Ok(()) }
    }

    async fn send_unless_departed(&mut self, parts: &[Part]) -> io::Result<()> {
        if self.departure.is_none() {
            match self.send(parts).await {
                // The requests that the client sent before it disconnected can still be read.
                Err(error) if matches!(error.kind(), BrokenPipe | ConnectionReset) => self.stop_answering().on_reset(),
                sent => sent?,
            }
        }
        Ok(())
    }

    /// Writes response parts to the socket. Queued requests are polled while the write is pending, because a slow
    /// reader must not keep their request memory in use.
    async fn send(&mut self, parts: &[Part]) -> io::Result<()> {
        let has_live_traffic = self.api.replicas.has_live_traffic(self.last_request);
        let Self { api, writer, response_memory, idle_max, client, queue, .. } = self;
        let held = parts.iter().map(Part::own_bytes).sum();
        let timeout = WriteTimeout {
            world: &api.world,
            longest: idle_max.unwrap_or(WRITE_TIMEOUT),
            response_memory,
            held,
            busy: client.busy_time(),
            has_progress: AtomicBool::new(false),
        };

        let mut sending = pin!(send_parts(&mut **writer, parts, has_live_traffic, &timeout));
        std::future::poll_fn(|cx| {
            let sent = sending.as_mut().poll(cx);
            if sent.is_pending() {
                queue.iter_mut().for_each(|entry| entry.state.poll_unmetered(cx));
            }
            sent
        })
        .await
    }
}

/// Returns false for the APIs that continue under memory pressure, because replication and producers depend on them.
/// Their responses hold little memory per partition, as fetched records are sent from their files.
fn may_have_large_response(api: Option<ApiKey>) -> bool {
    const SMALL: [ApiKey; 8] = [
        ApiKey::Produce,
        ApiKey::Fetch,
        ApiKey::Heartbeat,
        ApiKey::ApiVersions,
        ApiKey::OffsetForLeaderEpoch,
        ApiKey::WriteTxnMarkers,
        ApiKey::ShareAcknowledge,
        ApiKey::WriteShareGroupState,
    ];
    api.is_none_or(|api| !SMALL.contains(&api))
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.api.on_disconnect(&self.client);
        self.queue.iter().flat_map(|entry| &entry.timed).for_each(|timed| timed.change_gauge(&self.api, -1));
    }
}

impl QueueEntry {
    fn api(&self) -> Option<ApiKey> {
        self.timed.as_ref().map(|timed| timed.api().0)
    }
}

impl RequestState {
    fn is_ready(&self) -> bool {
        matches!(self, Self::Ready(_))
    }

    /// Like `poll`, but leaves a completed request `Unmetered`, so that `Connection::poll_queue` later applies the
    /// quotas.
    fn poll_unmetered(&mut self, cx: &mut Context<'_>) {
        if matches!(self, Self::Ready(_) | Self::Unmetered(_)) {
            return;
        }
        self.poll(cx);
        if let Self::Ready(reply) = self {
            *self = Self::Unmetered(std::mem::replace(reply, RequestOutcome::Nothing));
        }
    }

    fn poll(&mut self, cx: &mut Context<'_>) {
        if let Self::Unmetered(reply) = self {
            *self = Self::Ready(std::mem::replace(reply, RequestOutcome::Nothing));
        }
        while let Self::Ordered(future) = self
            && let Poll::Ready(outcome) = future.as_mut().poll(cx)
        {
            *self = match outcome {
                HandlerOutcome::Done(reply) => Self::Ready(reply),
                HandlerOutcome::Waiting(future) => Self::Waiting(future),
                HandlerOutcome::Ordered(future) => Self::Ordered(future),
            };
        }
        if let Self::Waiting(future) = self
            && let Poll::Ready(reply) = future.as_mut().poll(cx)
        {
            *self = Self::Ready(reply);
        }
    }
}
