//! A client connection to a Kafka broker, over the sockets of the `World`. It has one request in flight, or several if
//! it is split into a sending and a receiving half. Responses arrive in request order.
//!
//! The `Dialer` for brokers performs the TLS handshake and SASL authentication. A SASL session that expires is renewed
//! between two requests.

mod renewal;

use std::io::{self, IoSlice};
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use odradek_common::{BrokerId, ErrorCode};
use odradek_metadata::Endpoint;
use odradek_wire::frame::{FrameError, LENGTH_BYTES, ResponseFrame, check_length, request_parts};
use odradek_wire::{ApiVersionsRequest, ApiVersionsResponse, MessagePart, Request, Str};
use smallvec::SmallVec;
use tokio::io::{AsyncReadExt, BufReader};

use self::renewal::{Recipient, SessionRenewal, SharedReader};
use crate::security::sasl::{DialRefusal, Dialed, Dialer, login};
use crate::world::{Socket, SocketReader, SocketWriter, World, send_slices};

/// Larger responses are rejected. The default `fetch.max.bytes` limits a fetch response to 55 MiB.
pub const RESPONSE_BYTES_MAX: usize = 256 << 20;

/// The longest time for which a server keeps starting the unread requests of a client that can no longer receive
/// responses. A client may send its last requests and exit, but a request that runs much later could undo what the
/// client has done since. A broker exempts Produce requests with `acks=0` from this limit.
pub const ABANDONED_REQUESTS_TIMEOUT: Duration = Duration::from_secs(10);

/// The most that is allocated for a frame on the strength of its length prefix alone. It is large so that big responses
/// from a distant leader are not copied as the buffer grows. Pages use physical memory only once bytes arrive.
const RESERVED_BYTES_MAX: usize = 33 << 20;

/// The size of the read-ahead buffer, so that a small response and its length prefix take one system call.
const AHEAD_BYTES: usize = 4096;

/// The first byte of a TLS alert, with which a TLS server responds to a plaintext client.
pub(crate) const TLS_ALERT_BYTE: u8 = 0x15;

/// The first version of ApiVersions that names the broker which the client expects (KIP-1242).
const ADDRESSED_API_VERSIONS: i16 = 5;

/// A connected client. It cannot be used after an error, because a response may still arrive.
pub struct Connection {
    requests: RequestSender,
    responses: ResponseReceiver,
}

/// The sending half of a [`Connection`].
pub struct RequestSender {
    writer: Box<dyn SocketWriter>,
    client_id: Str,
    correlation_id: i32,
    renewal: Option<Box<SessionRenewal>>,
}

/// The receiving half of a [`Connection`].
pub struct ResponseReceiver {
    reader: ResponseReader,
}

enum ResponseReader {
    Own(Box<dyn SocketReader>),
    Shared(Arc<SharedReader>),
}

impl Connection {
    /// Connects to a broker, or fails after `timeout`. The TLS handshake and SASL authentication have their own
    /// timeouts.
    pub async fn open(world: &World, host: &str, port: u16, client_id: &str, timeout: Duration) -> io::Result<Self> {
        Self::open_with(world, &world.dialers.brokers, host, port, client_id, timeout).await
    }

    /// Opens a link to another broker of this cluster. Like [`Connection::open`], but also fails if a different node
    /// listens at `endpoint`. The next attempt then resolves the host name again.
    pub async fn open_to_broker(
        world: &World,
        cluster_id: &str,
        broker: BrokerId,
        endpoint: &Endpoint,
        client_id: &str,
        timeout: Duration,
    ) -> io::Result<Self> {
        let mut connection = Self::open(world, &endpoint.host, endpoint.port, client_id, timeout).await?;
        world.timeout(timeout, connection.check_broker(cluster_id, broker)).await??;
        Ok(connection)
    }

    /// Checks that this connection has reached `broker` of this cluster, and returns its API versions. There is no
    /// timeout.
    pub async fn check_broker(&mut self, cluster_id: &str, broker: BrokerId) -> io::Result<ApiVersionsResponse> {
        let request = ApiVersionsRequest {
            client_software_name: "odradek".into(),
            client_software_version: env!("CARGO_PKG_VERSION").into(),
            cluster_id: Some(Str::from(cluster_id)),
            node_id: broker.0,
            ..ApiVersionsRequest::default()
        };
        let response = self.call(ADDRESSED_API_VERSIONS, &request).await?;
        match ErrorCode::from_code(response.error_code) {
            ErrorCode::None => Ok(response),
            code => Err(io::Error::other(format!(
                "the node at this address is not broker {broker} of cluster {cluster_id} ({code})"
            ))),
        }
    }

    /// Like [`Connection::open`], but uses the TLS settings and credentials of `dialer`.
    pub async fn open_with(
        world: &World,
        dialer: &Dialer,
        host: &str,
        port: u16,
        client_id: &str,
        timeout: Duration,
    ) -> io::Result<Self> {
        let Dialed { socket, session_lifetime } = dialer.dial_within(world, host, port, timeout).await?;
        let Socket { reader, writer, .. } = socket;

        let (reader, renewal) = match session_lifetime {
            None => (ResponseReader::Own(Box::new(BufReader::with_capacity(AHEAD_BYTES, reader))), None),
            Some(lifetime) => {
                let reader = SharedReader::new(reader);
                (
                    ResponseReader::Shared(reader.clone()),
                    Some(Box::new(SessionRenewal::new(world, dialer, host, reader, lifetime))),
                )
            }
        };

        let requests = RequestSender { writer, client_id: Str::from(client_id), correlation_id: 0, renewal };
        Ok(Self { requests, responses: ResponseReceiver { reader } })
    }

    /// Sends a request and waits for its response. There is no timeout, so wrap the call in `World::timeout`.
    pub async fn call<R: Request>(&mut self, version: i16, request: &R) -> io::Result<R::Response> {
        let correlation_id = self.requests.send(version, request).await?;
        self.responses.receive::<R>(version, correlation_id).await
    }

    /// Sends a request that gets no response, such as a produce with `acks=0`.
    pub async fn send<R: Request>(&mut self, version: i16, request: &R) -> io::Result<()> {
        self.requests.send(version, request).await.map(drop)
    }

    /// Borrows the halves that [`Connection::split`] returns.
    pub fn halves(&mut self) -> (&mut RequestSender, &mut ResponseReceiver) {
        (&mut self.requests, &mut self.responses)
    }

    /// Splits the connection into its halves, so that several requests can be in flight.
    pub fn split(self) -> (RequestSender, ResponseReceiver) {
        (self.requests, self.responses)
    }
}

impl RequestSender {
    /// Sends a request, and returns its correlation id for [`ResponseReceiver::receive`].
    pub async fn send<R: Request>(&mut self, version: i16, request: &R) -> io::Result<i32> {
        if let Some(renewal) = self.renewal.as_mut().filter(|renewal| renewal.is_due()) {
            renewal.renew(&mut *self.writer).await?;
        }
        self.correlation_id = (self.correlation_id + 1) % login::CORRELATION_ID;
        let parts = request_parts(version, self.correlation_id, Some(self.client_id.clone()), request)
            .map_err(|error| io::Error::new(io::ErrorKind::InvalidInput, error))?;
        send_parts(&mut *self.writer, &parts).await?;
        Ok(self.correlation_id)
    }
}

impl ResponseReceiver {
    /// Receives and decodes the next response. Brokers respond in order, so pass the correlation ID of the oldest
    /// outstanding request.
    pub async fn receive<R: Request>(&mut self, version: i16, correlation_id: i32) -> io::Result<R::Response> {
        decode_response::<R>(self.receive_frame().await?, version, correlation_id)
    }

    /// Receives the next response undecoded, for [`decode_response`].
    pub async fn receive_frame(&mut self) -> io::Result<Bytes> {
        match &mut self.reader {
            ResponseReader::Own(reader) => {
                receive_frame(&mut **reader, RESPONSE_BYTES_MAX).await.map_err(explain_length)
            }
            ResponseReader::Shared(reader) => reader.receive(Recipient::Caller).await,
        }
    }
}

/// Sends an encoded frame whose records are in memory.
pub async fn send_parts(writer: &mut dyn SocketWriter, parts: &[MessagePart]) -> io::Result<()> {
    let mut slices = SmallVec::<IoSlice<'_>, 3>::with_capacity(parts.len());
    for part in parts {
        match part {
            MessagePart::Bytes(bytes) => slices.push(IoSlice::new(bytes)),
            MessagePart::Outside(_) => {
                return Err(io::Error::new(io::ErrorKind::InvalidInput, "records without bytes"));
            }
        }
    }
    send_slices(writer, &mut slices).await
}

/// Receives a frame, and returns it without its length prefix.
pub async fn receive_frame(reader: &mut dyn SocketReader, bytes_max: usize) -> io::Result<Bytes> {
    let mut prefix = [0; LENGTH_BYTES];
    reader.read_exact(&mut prefix).await?;
    receive_body(reader, check_length(prefix, bytes_max).map_err(invalid)?, RESERVED_BYTES_MAX).await
}

/// Receives `len` bytes. At most `reserved_max` bytes are allocated in advance, and the buffer grows as more arrive.
pub(crate) async fn receive_body(reader: &mut dyn SocketReader, len: usize, reserved_max: usize) -> io::Result<Bytes> {
    let mut frame = BytesMut::with_capacity(len.min(reserved_max));
    while frame.len() < len {
        let missing = len - frame.len();
        if (&mut *reader).take(missing as u64).read_buf(&mut frame).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }
    Ok(frame.freeze())
}

/// Replaces an invalid frame length error with "TLS is required" if the length prefix is really the start of a TLS
/// alert.
pub(crate) fn explain_length(error: io::Error) -> io::Error {
    match error.get_ref().and_then(|cause| cause.downcast_ref()) {
        Some(FrameError::Length { length, .. }) if length.to_be_bytes().starts_with(&[TLS_ALERT_BYTE, 3]) => {
            DialRefusal::tls_is_required().into()
        }
        _ => error,
    }
}

/// Decodes a response. Fails if its correlation ID differs from `correlation_id`.
pub fn decode_response<R: Request>(frame: Bytes, version: i16, correlation_id: i32) -> io::Result<R::Response> {
    let response = ResponseFrame::parse(frame, R::API_KEY, version).map_err(invalid)?;
    if response.correlation_id != correlation_id {
        let text = format!("answer {} came where {correlation_id} was due", response.correlation_id);
        return Err(invalid(text));
    }
    response.decode(version).map_err(invalid)
}

fn invalid(error: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error)
}
