//! Frames of requests and responses: four bytes of length, header, body.
//!
//! A broker checks the length with `check_length`, reads the frame into one `Bytes`, and parses it with
//! `RequestFrame::parse`. Clients use `encode_request` and `ResponseFrame::parse`.

#![deny(clippy::unwrap_used, clippy::indexing_slicing)]

use bytes::Bytes;
use odradek_common::optional_assert;
use thiserror::Error;

use crate::{
    ApiKey, DecodeError, Decoder, EncodeError, EncodeErrorKind, Encoder, Message, MessagePart, MessageParts,
    RawTaggedField, Request, RequestHeader, ResponseHeader, Str,
};

/// Size of the length field before each frame.
pub const LENGTH_BYTES: usize = 4;

/// An error after which the connection must be closed, as Kafka does.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub enum FrameError {
    #[error("a frame of {length} bytes; `socket.request.max.bytes` allows {max}")]
    Length { length: i32, max: usize },
    #[error("unknown API key {code}")]
    UnknownApiKey { code: i16 },
    #[error("bad header: {0}")]
    Header(#[from] DecodeError),
}

/// Decodes the length of a frame and checks it against `socket.request.max.bytes`.
pub fn check_length(prefix: [u8; LENGTH_BYTES], max: usize) -> Result<usize, FrameError> {
    let length = i32::from_be_bytes(prefix);
    match usize::try_from(length) {
        Ok(length) if length <= max => Ok(length),
        _ => Err(FrameError::Length { length, max }),
    }
}

/// A request with its header decoded.
#[derive(Clone, Debug)]
pub struct RequestFrame {
    pub api_key: ApiKey,
    /// The version in the header, which may be unknown.
    pub api_version: i16,
    pub correlation_id: i32,
    pub client_id: Option<Str>,
    pub header_tagged_fields: Vec<RawTaggedField>,
    /// Positioned at the start of the body.
    pub body: Decoder,
}

impl RequestFrame {
    /// Decodes the header of a frame (without the length field).
    ///
    /// The header's version depends on key and version only, so that the header of an unknown version can be decoded, too. An
    /// ApiVersions request that is too new gets a response this way.
    pub fn parse(frame: Bytes) -> Result<Self, FrameError> {
        let mut body = Decoder::new(frame);
        let mut start = body.clone();
        let code = start.i16()?;
        let version = start.i16()?;
        let api_key = ApiKey::from_code(code).ok_or(FrameError::UnknownApiKey { code })?;
        let header = RequestHeader::decode(&mut body, api_key.request_header_version(version))?;
        Ok(Self {
            api_key,
            api_version: version,
            correlation_id: header.correlation_id,
            client_id: header.client_id,
            header_tagged_fields: header.unknown_tagged_fields,
            body,
        })
    }

    /// Whether the schema has this version. A node may serve fewer versions, according to its own table.
    pub fn is_version_known(&self) -> bool {
        self.api_key.versions().contains(&self.api_version)
    }

    /// Decodes the body. Ignores bytes after it, as Kafka does: librdkafka requests all topics with an array count of four
    /// zero bytes, of which a flexible version reads only one.
    pub fn decode<R: Request>(mut self) -> Result<R, DecodeError> {
        optional_assert!(R::API_KEY == self.api_key);
        R::decode(&mut self.body, self.api_version)
    }
}

/// Encodes a response frame: length, header, body. The parts may have gaps, in the order of the records in `body`.
///
/// `api_key` and `version` are the request's. The response to an unknown version of ApiVersions has version 0.
pub fn encode_response<M: Message>(
    api_key: ApiKey,
    version: i16,
    correlation_id: i32,
    body: &M,
) -> Result<Vec<MessagePart>, EncodeError> {
    response_parts(api_key, version, correlation_id, body).map(MessageParts::into_vec)
}

/// As `encode_response`, without an allocation for the list of parts.
pub fn response_parts<M: Message>(
    api_key: ApiKey,
    version: i16,
    correlation_id: i32,
    body: &M,
) -> Result<MessageParts, EncodeError> {
    let mut out = begin_response(api_key, version, correlation_id)?;
    body.encode(&mut out, version)?;
    finish(out)
}

/// As `response_parts`, for a body that it has refused: see [`Message::encode_with_errors`].
pub fn response_parts_with_errors<M: Message>(
    api_key: ApiKey,
    version: i16,
    correlation_id: i32,
    body: &M,
) -> Result<MessageParts, EncodeError> {
    let mut out = begin_response(api_key, version, correlation_id)?;
    body.encode_with_errors(&mut out, version)?;
    finish(out)
}

/// As `encode_response`, for a body that is encoded already.
pub fn frame_response(
    api_key: ApiKey,
    version: i16,
    correlation_id: i32,
    body: &[u8],
) -> Result<Vec<MessagePart>, EncodeError> {
    let mut out = begin_response(api_key, version, correlation_id)?;
    out.raw(body);
    finish(out).map(MessageParts::into_vec)
}

fn begin_response(api_key: ApiKey, version: i16, correlation_id: i32) -> Result<Encoder, EncodeError> {
    let mut out = Encoder::for_frame(CAPACITY_BYTES);
    ResponseHeader { correlation_id, ..ResponseHeader::default() }
        .encode(&mut out, api_key.response_header_version(version))?;
    Ok(out)
}

/// Encodes a request frame: length, header, body.
pub fn encode_request<R: Request>(
    version: i16,
    correlation_id: i32,
    client_id: Option<Str>,
    body: &R,
) -> Result<Vec<MessagePart>, EncodeError> {
    request_parts(version, correlation_id, client_id, body).map(MessageParts::into_vec)
}

/// As `encode_request`, without an allocation for the list of parts.
pub fn request_parts<R: Request>(
    version: i16,
    correlation_id: i32,
    client_id: Option<Str>,
    body: &R,
) -> Result<MessageParts, EncodeError> {
    let mut out = Encoder::for_frame(CAPACITY_BYTES);
    RequestHeader {
        request_api_key: R::API_KEY.code(),
        request_api_version: version,
        correlation_id,
        client_id,
        unknown_tagged_fields: Vec::new(),
    }
    .encode(&mut out, R::API_KEY.request_header_version(version))?;
    body.encode(&mut out, version)?;
    finish(out)
}

/// Initial capacity, enough for most frames with a small body.
const CAPACITY_BYTES: usize = 256;

fn finish(out: Encoder) -> Result<MessageParts, EncodeError> {
    let length = out.len() - LENGTH_BYTES;
    if length > i32::MAX as usize {
        return Err(out.error(EncodeErrorKind::TooLong { field: "frame", length }));
    }
    Ok(out.into_parts())
}

/// The position of `throttle_time_ms`, a big-endian `i32`, in a response frame (without the length field). `None`: this version
/// has no such field. The frame may be cut off behind the field.
///
/// A node knows the time only when the handler has ended, and sets it in the encoded frame.
pub fn throttle_time_position(frame: Bytes, api_key: ApiKey, version: i16) -> Option<usize> {
    let mut body = ResponseFrame::parse(frame, api_key, version).ok()?.body;
    body.begin_message(api_key.name(), version, api_key.is_flexible(version));
    let has_field = crate::generated::skip_to_throttle_time(api_key, &mut body, version).ok()?;
    (has_field && body.remaining() >= size_of::<i32>()).then(|| body.position())
}

/// A response with its header decoded.
#[derive(Clone, Debug)]
pub struct ResponseFrame {
    pub correlation_id: i32,
    pub header_tagged_fields: Vec<RawTaggedField>,
    /// Positioned at the start of the body.
    pub body: Decoder,
}

impl ResponseFrame {
    /// Decodes the header of a response frame (without the length field) to a request of this key and version.
    pub fn parse(frame: Bytes, api_key: ApiKey, version: i16) -> Result<Self, DecodeError> {
        let mut body = Decoder::new(frame);
        let header = ResponseHeader::decode(&mut body, api_key.response_header_version(version))?;
        Ok(Self { correlation_id: header.correlation_id, header_tagged_fields: header.unknown_tagged_fields, body })
    }

    /// Decodes only the correlation id, to find the request of a response frame (without the length field).
    pub fn peek_correlation_id(frame: &Bytes) -> Option<i32> {
        frame.first_chunk().map(|bytes| i32::from_be_bytes(*bytes))
    }

    /// Decodes the body in the version of the request. Fails if bytes follow it.
    pub fn decode<M: Message>(mut self, version: i16) -> Result<M, DecodeError> {
        let response = M::decode(&mut self.body, version)?;
        self.body.finish()?;
        Ok(response)
    }
}
