//! Encodes a handler's response message into the parts of a frame that the connection sends.

#![deny(clippy::unwrap_used, clippy::indexing_slicing)]

use std::sync::Arc;
use std::time::Duration;

use bytes::{BufMut as _, Bytes, BytesMut};
use odradek_broker_core::PartitionList;
use odradek_common::fs::File;
use odradek_wire::frame::{LENGTH_BYTES, response_parts, response_parts_with_errors};
use odradek_wire::{ApiKey, EncodeError, Encoder, Message, MessagePart, MessageParts, ResponseHeader};
use smallvec::SmallVec;

use super::counters::ErrorTally;
use odradek_broker_replica::ColdStream;

/// What a connection does when a request is finished.
pub enum RequestOutcome {
    Send(Response),
    /// No response is sent, because the request was a Produce with acks=0 or its client has disconnected.
    Nothing,
    /// The connection is closed, because no response can be built or because Kafka reports this failure that way.
    Close,
}

impl RequestOutcome {
    /// Returns the memory that the response holds, excluding shared bytes and file ranges.
    pub fn bytes(&self) -> usize {
        match self {
            Self::Send(response) => response.parts.iter().map(Part::own_bytes).sum(),
            Self::Nothing | Self::Close => 0,
        }
    }

    pub fn closes_connection(&self) -> bool {
        match self {
            Self::Send(response) => response.closes_connection,
            Self::Nothing => false,
            Self::Close => true,
        }
    }
}

/// An encoded response frame, including its length prefix.
pub struct Response {
    pub parts: ResponseParts,
    /// The throttle time that the handler has computed (KIP-219). The connection's quotas may extend it.
    pub throttle: Duration,
    pub errors: ErrorTally,
    /// True for the response to a follower's fetch, which metrics count separately from consumer fetches.
    pub is_for_follower: bool,
    /// The connection starts no further request, and is closed after this response.
    pub closes_connection: bool,
}

/// The parts of a response. One without records usually has a single part, which is stored inline.
pub type ResponseParts = SmallVec<Part, 1>;

/// A consecutive part of a response.
pub enum Part {
    Bytes(Bytes),
    /// Bytes that other responses also use. They do not count towards this response's memory.
    Shared(Bytes),
    File(FilePart),
}

impl Part {
    pub fn as_bytes(&self) -> Option<&Bytes> {
        match self {
            Self::Bytes(bytes) | Self::Shared(bytes) => Some(bytes),
            Self::File(_) => None,
        }
    }

    pub fn sent_bytes(&self) -> usize {
        match self {
            Self::Bytes(bytes) | Self::Shared(bytes) => bytes.len(),
            Self::File(range) => range.len,
        }
    }

    /// The memory that belongs to this response alone.
    pub fn own_bytes(&self) -> usize {
        match self {
            Self::Bytes(bytes) => bytes.len(),
            Self::Shared(_) | Self::File(_) => 0,
        }
    }
}

/// Records that are sent from a log file.
#[derive(Clone, Debug)]
pub struct FilePart {
    pub file: Arc<dyn File>,
    pub offset: u64,
    pub len: usize,
    /// Set if the partition tracks the reader as a cold reader: one that is, or recently was, far behind the log end.
    pub stream: Option<Arc<ColdStream>>,
}

/// A response message, with the file ranges that are sent, in order, in place of its `Records::Outside` fields.
pub struct ResponseBody<M> {
    pub message: M,
    pub files: PartitionList<FilePart>,
    pub is_for_follower: bool,
}

impl<M> From<M> for ResponseBody<M> {
    fn from(message: M) -> Self {
        Self { message, files: PartitionList::new(), is_for_follower: false }
    }
}

/// The fields of a request on which its response's header and encoding depend.
#[derive(Clone, Copy)]
pub struct Envelope {
    pub api_key: ApiKey,
    pub version: i16,
    pub correlation_id: i32,
}

/// Encodes the frame of a response.
pub fn encode<M: Message>(envelope: Envelope, body: &ResponseBody<M>) -> RequestOutcome {
    let Envelope { api_key, version, correlation_id } = envelope;
    let encoded = response_parts(api_key, version, correlation_id, &body.message).or_else(|error| {
        log_replaced_part(api_key, &error);
        response_parts_with_errors(api_key, version, correlation_id, &body.message)
    });
    assemble(api_key, encoded, &body.files, ErrorTally::of(&body.message, version), body.is_for_follower)
}

fn log_replaced_part(api_key: ApiKey, error: &EncodeError) {
    tracing::error!(
        event = "response.not_encoded", api = %api_key, %error,
        "a part of a response cannot be encoded, and is sent as an error"
    );
}

/// Builds the response, replacing each `MessagePart::Outside` placeholder with its file range. This is not generic, so
/// that all APIs share the code.
fn assemble(
    api_key: ApiKey,
    encoded: Result<MessageParts, EncodeError>,
    files: &[FilePart],
    errors: ErrorTally,
    is_for_follower: bool,
) -> RequestOutcome {
    let encoded = match encoded {
        Ok(parts) => parts,
        Err(error) => {
            tracing::error!(
                event = "response.not_encoded", %error,
                "a response could not be encoded; the connection is closed"
            );
            return RequestOutcome::Close;
        }
    };

    let mut files = files.iter();
    let mut parts = ResponseParts::with_capacity(encoded.len());
    for part in encoded {
        let part = match part {
            MessagePart::Bytes(bytes) => Some(Part::Bytes(bytes)),
            MessagePart::Outside(len) => files.next().filter(|file| file.len == len).cloned().map(Part::File),
        };
        let Some(part) = part else {
            tracing::error!(
                event = "response.not_encoded", api = %api_key,
                "a response does not match its file ranges; the connection is closed"
            );
            return RequestOutcome::Close;
        };
        parts.push(part);
    }

    RequestOutcome::Send(Response {
        parts,
        throttle: Duration::ZERO,
        errors,
        is_for_follower,
        closes_connection: false,
    })
}

/// Encodes a message without length prefix or header. Returns `None` if this version cannot encode it, or if it has
/// records that are sent from a file.
pub fn encode_body<M: Message>(message: &M, version: i16) -> Option<Bytes> {
    let mut body = Encoder::new();
    message.encode(&mut body, version).ok()?;
    body.into_bytes()
}

/// Builds a response frame by prepending the length and header to an already encoded body without file ranges.
pub fn encode_around(
    envelope: Envelope,
    body: impl IntoIterator<Item = Part>,
    errors: ErrorTally,
) -> Option<RequestOutcome> {
    let header = ResponseHeader { correlation_id: envelope.correlation_id, ..ResponseHeader::default() };
    let header = encode_body(&header, envelope.api_key.response_header_version(envelope.version))?;
    let mut parts = ResponseParts::from([Part::Bytes(Bytes::new())]);
    parts.extend(body);
    let body_bytes: usize = parts.iter().filter_map(Part::as_bytes).map(Bytes::len).sum();
    let mut start = BytesMut::with_capacity(LENGTH_BYTES + header.len());
    start.put_i32(i32::try_from(header.len() + body_bytes).ok()?);
    start.put_slice(&header);
    if let Some(first) = parts.first_mut() {
        *first = Part::Bytes(start.freeze());
    }
    Some(RequestOutcome::Send(Response {
        parts,
        throttle: Duration::ZERO,
        errors,
        is_for_follower: false,
        closes_connection: false,
    }))
}
