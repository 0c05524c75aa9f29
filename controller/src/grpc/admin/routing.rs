//! Dispatches a gRPC request to the handler of its method.
//!
//! tonic's generated server duplicates its plumbing for each method. This router has a single copy, which passes
//! encoded messages. On the wire a unary response looks like a stream of one message, so all methods are served as
//! streams.

use std::convert::Infallible;
use std::task::{Context, Poll};

use bytes::Bytes;
use futures::future::BoxFuture;
use odradek_proto::call::ADMIN_SERVICE;
use odradek_proto::encoded::{BytesCodec, CallFuture};
use tonic::body::Body;
use tonic::codec::CompressionEncoding::Gzip;
use tonic::codegen::{BoxStream, Service, http};
use tonic::server::{Grpc, NamedService, ServerStreamingService};
use tonic::{Request, Response, Status};

use super::{AdminApi, METHODS};

/// The size limit of a request, which also applies after decompression. It is high because a request may name very many
/// partitions.
const MESSAGE_BYTES_MAX: usize = 16 * 1024 * 1024;

pub(super) type EncodedResponses = BoxStream<Vec<u8>>;

/// Decodes a request, and returns the future that produces its responses.
pub(super) type MethodHandler = fn(&AdminApi, Request<Bytes>) -> Result<CallFuture<EncodedResponses>, Status>;

#[derive(Clone)]
pub(super) struct AdminRouter {
    pub api: AdminApi,
}

impl NamedService for AdminRouter {
    const NAME: &'static str = ADMIN_SERVICE;
}

impl Service<http::Request<Body>> for AdminRouter {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Self::Response, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let api = self.api.clone();
        Box::pin(async move {
            let Some(handler) = handler_of(request.uri().path()) else {
                return Ok(Status::unimplemented("").into_http());
            };
            let mut grpc = Grpc::new(BytesCodec)
                .accept_compressed(Gzip)
                .send_compressed(Gzip)
                .max_decoding_message_size(MESSAGE_BYTES_MAX);
            Ok(grpc.server_streaming(RoutedMethod { api, handler }, request).await)
        })
    }
}

fn handler_of(path: &str) -> Option<MethodHandler> {
    let method = path.strip_prefix('/')?.strip_prefix(AdminRouter::NAME)?.strip_prefix('/')?;
    METHODS.iter().find(|(name, _)| *name == method).map(|(_, handler)| *handler)
}

struct RoutedMethod {
    api: AdminApi,
    handler: MethodHandler,
}

impl ServerStreamingService<Bytes> for RoutedMethod {
    type Response = Vec<u8>;
    type ResponseStream = EncodedResponses;
    type Future = CallFuture<Response<EncodedResponses>>;

    fn call(&mut self, request: Request<Bytes>) -> Self::Future {
        let work = (self.handler)(&self.api, request);
        Box::pin(async move { work?.await.map(Response::new) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_method_has_one_path() {
        assert!(handler_of("/odradek.admin.v2.AdminService/ListTopics").is_some());
        for path in ["/odradek.admin.v2.AdminService/x/ListTopics", "/odradek.admin.v2.AdminService/listtopics", "/"] {
            assert!(handler_of(path).is_none(), "{path}");
        }
    }
}
