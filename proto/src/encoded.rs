//! Admin calls whose messages are encoded already.
//!
//! tonic's clients and servers are generic over their messages, and would be compiled once for each of the API's calls.
//! Here they are compiled once. The futures are boxed, because the code of an `async fn` is generated in each crate
//! that awaits it.

use std::pin::Pin;

use prost::bytes::{Buf, BufMut, Bytes};
use tonic::client::Grpc;
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::codegen::BoxStream;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::transport::Channel;
use tonic::{Request, Status};

use crate::call::ADMIN_SERVICE;

/// The limit is high because some responses are not paginated, such as a plan for every partition.
const RESPONSE_BYTES_MAX: usize = 1 << 30;

pub type CallFuture<T> = Pin<Box<dyn Future<Output = Result<T, Status>> + Send>>;

/// Makes one attempt of a call with a single response.
pub fn call(channel: Channel, method: &'static str, request: Request<Vec<u8>>) -> CallFuture<Bytes> {
    Box::pin(async move {
        let mut client = ready(channel, RESPONSE_BYTES_MAX).await?;
        Ok(client.unary(request, path(method)?, BytesCodec).await?.into_inner())
    })
}

/// Opens the stream of a call's responses.
pub fn open(channel: Channel, method: &'static str, request: Request<Vec<u8>>) -> CallFuture<BoxStream<Bytes>> {
    Box::pin(async move {
        let mut client = ready(channel, usize::MAX).await?;
        let response = client.server_streaming(request, path(method)?, BytesCodec).await?;
        Ok(Box::pin(response.into_inner()) as BoxStream<Bytes>)
    })
}

async fn ready(channel: Channel, response_bytes_max: usize) -> Result<Grpc<Channel>, Status> {
    let mut client = Grpc::new(channel).max_decoding_message_size(response_bytes_max);
    client.ready().await.map_err(|error| Status::unavailable(error.to_string()))?;
    Ok(client)
}

fn path(method: &str) -> Result<PathAndQuery, Status> {
    let path = PathAndQuery::try_from(format!("/{ADMIN_SERVICE}/{method}"));
    path.map_err(|error| Status::internal(error.to_string()))
}

/// Passes the bytes of each message on.
#[derive(Clone, Copy)]
pub struct BytesCodec;

impl Codec for BytesCodec {
    type Encode = Vec<u8>;
    type Decode = Bytes;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        Self
    }

    fn decoder(&mut self) -> Self {
        Self
    }
}

impl Encoder for BytesCodec {
    type Item = Vec<u8>;
    type Error = Status;

    fn encode(&mut self, message: Vec<u8>, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        buffer.put_slice(&message);
        Ok(())
    }
}

impl Decoder for BytesCodec {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(buffer.copy_to_bytes(buffer.remaining())))
    }
}
