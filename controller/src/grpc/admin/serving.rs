//! The steps between an encoded request and its encoded response: field validation, auditing, and running the handler.

use std::collections::BTreeSet;

use bytes::Bytes;
use futures::{TryFutureExt, TryStreamExt, stream};
use odradek_node::log::audit::AuditedChange;
use odradek_proto::call::{AdminCall, AdminMessage, AdminRequest, CLIENT_ID_HEADER};
use odradek_proto::encoded::CallFuture;
use tonic::codegen::BoxStream;
use tonic::{Code, Request, Status};
use tonic_types::StatusExt;

use super::call::Call;
use super::fields::{self, CheckedFields, CheckedRequest};
use super::routing::EncodedResponses;
use super::{AdminApi, lists};
use crate::grpc::access_control::CallGrant;

/// A handler bound to its decoded request. It is boxed so that the code that runs it is not compiled once per method.
type CallWork<T> = Box<dyn FnOnce(Call) -> CallFuture<T> + Send>;

/// A call whose headers and fields have passed their checks.
struct AdmittedCall {
    call: Call,
    /// The request's `min_metadata_offset`. The outer `None` means that this type of request has no such field.
    min_offset: Option<Option<i64>>,
}

struct SingleResponse {
    encoded: Vec<u8>,
    /// The errors of the response's individual items, for the audit trail.
    errors: BTreeSet<String>,
}

impl SingleResponse {
    fn of<R: AdminCall>(response: &R::Response, is_audited: bool) -> Self {
        let mut errors = BTreeSet::new();
        if is_audited {
            R::visit_errors(response, &mut |_, error| _ = errors.insert(error.to_string()));
        }
        Self { encoded: response.encoded(), errors }
    }
}

impl AdminApi {
    pub(super) fn serve<R, F>(
        &self,
        request: Request<Bytes>,
        handler: fn(Call, R) -> F,
    ) -> Result<CallFuture<EncodedResponses>, Status>
    where
        R: AdminCall + CheckedFields,
        F: Future<Output = Result<R::Response, Status>> + Send + 'static,
    {
        let mut message = R::decoded(request.get_ref())?;
        let audited = begin_audit(&request, &mut message)?;
        let is_audited = audited.is_some();
        let admitted = self.admit(&request, &mut message);
        let work: CallWork<SingleResponse> = Box::new(move |call| {
            let offset = call.image.offset();
            let finish = move |response| SingleResponse::of::<R>(&with_offset::<R>(response, offset), is_audited);
            let handling = handler(call, message);
            Box::pin(async move { handling.await.map(finish) })
        });
        Ok(respond_once(admitted, audited, work))
    }

    pub(super) fn serve_stream<R, F>(
        &self,
        request: Request<Bytes>,
        handler: fn(Call, R) -> F,
    ) -> Result<CallFuture<EncodedResponses>, Status>
    where
        R: AdminCall + CheckedFields,
        F: Future<Output = Result<BoxStream<R::Response>, Status>> + Send + 'static,
    {
        let mut message = R::decoded(request.get_ref())?;
        let admitted = self.admit(&request, &mut message)?;
        let work: CallWork<EncodedResponses> = Box::new(move |call| {
            // A method without a `min_metadata_offset` field, such as Watch, sets all of its offsets itself, 0
            // included.
            let offset = message.min_offset_mut().map_or(0, |_| call.image.offset());
            let encode = move |response| with_offset::<R>(response, offset).encoded();
            let handling = handler(call, message);
            Box::pin(async move { Ok(Box::pin(handling.await?.map_ok(encode)) as EncodedResponses) })
        });
        Ok(respond_in_stream(admitted, work))
    }

    fn admit(&self, request: &Request<Bytes>, message: &mut dyn CheckedRequest) -> Result<AdmittedCall, Status> {
        let call = Call::new(self, request.metadata(), request.extensions())?;
        fields::check(message)?;
        Ok(AdmittedCall { call, min_offset: message.min_offset_mut().copied() })
    }
}

impl AdmittedCall {
    async fn run<T>(self, work: CallWork<T>) -> Result<T, Status> {
        let Self { mut call, min_offset } = self;
        let expiry = call.expiry();
        let work = async {
            if let Some(min_offset) = min_offset {
                call.catch_up(min_offset).await?;
                // Authorize again, because the access control layer used the ACLs from before the wait.
                call.grant.check(&call.image)?;
            }
            work(call).await
        };

        tokio::select! {
            biased;
            expired = expiry => Err(expired),
            result = work => result,
        }
    }
}

fn respond_once(
    admitted: Result<AdmittedCall, Status>,
    audited: Option<AuditedChange>,
    work: CallWork<SingleResponse>,
) -> CallFuture<EncodedResponses> {
    Box::pin(async move {
        let result = async { admitted?.run(work).await }.await;
        if let Some(audited) = audited {
            finish_audit(audited, result.as_ref());
        }
        Ok(Box::pin(stream::iter([Ok(result?.encoded)])) as EncodedResponses)
    })
}

fn respond_in_stream(admitted: AdmittedCall, work: CallWork<EncodedResponses>) -> CallFuture<EncodedResponses> {
    Box::pin(admitted.run(Box::new(|call| {
        let expiry = call.expiry();
        let revoked = call.grant.clone().revoked();
        Box::pin(work(call).map_ok(|stream| lists::until(lists::until(stream, revoked), expiry)))
    })))
}

fn begin_audit(request: &Request<Bytes>, message: &mut dyn AdminRequest) -> Result<Option<AuditedChange>, Status> {
    let rights = CallGrant::of(request.extensions())?.rights;
    let client_id = request.metadata().get(CLIENT_ID_HEADER).and_then(|value| value.to_str().ok());
    Ok(AuditedChange::of_call(message, (&rights.identity, rights.address), client_id.unwrap_or_default()))
}

fn finish_audit(audited: AuditedChange, result: Result<&SingleResponse, &Status>) {
    match result {
        Ok(response) => audited.finish(response.errors.iter().filter(|error| !error.is_empty()).cloned()),
        Err(status) => {
            let reason = status.get_details_error_info().map(|info| info.reason);
            let name = [reason.unwrap_or_else(|| format!("{:?}", status.code()))];
            let is_open = matches!(status.code(), Code::Unknown | Code::DeadlineExceeded);
            if is_open { audited.leave_open(name) } else { audited.finish(name) }
        }
    }
}

/// Fills in the offset of a response whose handler has set none.
fn with_offset<R: AdminCall>(mut response: R::Response, offset: i64) -> R::Response {
    let field = R::offset_mut(&mut response);
    if *field == 0 {
        *field = offset.max(0);
    }
    response
}
