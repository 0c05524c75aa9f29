//! `QuorumStatus` under the service name of admin API version 1, which is how controllers of release 0.6.0 poll each
//! other. Access control rejects every other method of that service.

use std::task::{Context, Poll};

use tonic::codegen::{Service, http};
use tonic::server::NamedService;

pub const SERVICE: &str = "odradek.admin.v1.AdminService";

/// Passes each call to `QuorumStatus` of version 2, whose messages have the same encoding.
#[derive(Clone)]
pub struct QuorumStatusV1<S>(pub S);

impl<S> NamedService for QuorumStatusV1<S> {
    const NAME: &'static str = SERVICE;
}

impl<B, S: Service<http::Request<B>>> Service<http::Request<B>> for QuorumStatusV1<S> {
    type Response = S::Response;
    type Error = S::Error;
    type Future = S::Future;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.0.poll_ready(context)
    }

    fn call(&mut self, mut request: http::Request<B>) -> S::Future {
        *request.uri_mut() = http::Uri::from_static("/odradek.admin.v2.AdminService/QuorumStatus");
        self.0.call(request)
    }
}
