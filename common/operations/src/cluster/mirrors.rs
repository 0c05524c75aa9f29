//! Operations on mirrors. The active controller executes them, because it has the connection settings of the source
//! clusters.
//!
//! `odradek mirror` and the console call this module, and never contact a source cluster themselves.

use std::time::Duration;

use odradek_client::admin::Admin;
use odradek_client::error::{ClientError, ErrorKind};
use odradek_client::text::names::suggestion;
use odradek_client::text::quote;
use odradek_common::ErrorCode;
use odradek_node::{Backoff, World};
use odradek_proto::admin::{
    ListMirrorsRequest, MirrorListing, PromoteMirrorRequest, PromoteMirrorResponse, VerifyMirrorRequest,
    VerifyMirrorResponse,
};
use odradek_proto::call::AdminCall;

use super::{BrokerClient, acls};

/// The timeout for calls that involve the source cluster. It exceeds the controller's own timeout for the source, so
/// that the error blames the source and not the controller.
const SOURCE_TIMEOUT: Duration = Duration::from_secs(30);
/// The interval between progress reports while a promotion is waiting.
const REPORT_INTERVAL: Duration = Duration::from_secs(5);

/// Returns true if a mirror's source has an authorizer. Only controllers and `odradek doctor` have a client for it.
pub async fn has_authorizer(source: &mut BrokerClient) -> Result<bool, ClientError> {
    match acls::list(source).await {
        Ok(_) => Ok(true),
        Err(error) if error.code == Some(ErrorCode::ClusterAuthorizationFailed) => Ok(true),
        Err(error) if error.code == Some(ErrorCode::SecurityDisabled) => Ok(false),
        Err(error) => Err(error),
    }
}

pub async fn list(admin: &mut Admin) -> Result<Vec<MirrorListing>, ClientError> {
    admin.renew();
    Ok(admin.call("mirrors", ListMirrorsRequest::default()).await?.mirrors)
}

/// Sends a request about the mirror `name`, allowing extra time because the controller may have to wait for the source
/// cluster.
pub async fn call<R: AdminCall>(admin: &mut Admin, name: &str, request: R) -> Result<R::Response, ClientError> {
    let result = admin.call_slow(name, request, SOURCE_TIMEOUT).await;
    explained(admin, name, result).await
}

/// Retries a promotion until it succeeds or `wait` has passed, and returns the last response. Earlier responses are
/// passed to `report`. A dry run is not retried, and neither is an error.
pub async fn promote(
    world: &World,
    admin: &mut Admin,
    mut request: PromoteMirrorRequest,
    wait: Duration,
    mut report: impl FnMut(&PromoteMirrorResponse),
) -> Result<PromoteMirrorResponse, ClientError> {
    let deadline = world.instant() + wait;
    let work = SOURCE_TIMEOUT + REPORT_INTERVAL + Duration::from_millis(request.quiet_ms().into());
    let mut backoff = Backoff::REQUEST;
    loop {
        let started = world.instant();
        let result = admin.call_slow(&request.name, request.clone(), work).await;
        let response = explained(admin, &request.name, result).await?;
        let now = world.instant();
        if response.is_promoted || request.validate_only || now >= deadline {
            return Ok(response);
        }

        report(&response);
        // A controller that returns early must not be called in a tight loop.
        if now < started + Duration::from_millis(request.wait_ms.into()) / 2 {
            world.back_off(&mut backoff).await;
        }
        request.wait_ms = deadline.saturating_since(now).min(REPORT_INTERVAL).as_millis() as u32;
    }
}

/// Compares a mirror with its source, and returns the results of all partitions, sorted by topic and partition.
/// `progress` is called with the responses received so far.
pub async fn verify(
    admin: &mut Admin,
    request: VerifyMirrorRequest,
    progress: impl Fn(&[VerifyMirrorResponse]) + Sync,
) -> Result<VerifyMirrorResponse, ClientError> {
    let name = request.name.clone();
    let result = admin.read_stream(&name, request, SOURCE_TIMEOUT, progress).await;
    let mut parts = explained(admin, &name, result).await?;
    let mut whole = parts.pop().unwrap_or_default();
    whole.partitions.extend(parts.into_iter().flat_map(|part| part.partitions));
    if whole.partitions.len() < whole.partition_count as usize {
        return Err(ClientError::failed("the controller has ended the comparison early; repeat the command"));
    }
    whole.partitions.sort_by(|a, b| (&a.topic, a.partition).cmp(&(&b.topic, b.partition)));
    Ok(whole)
}

/// Sets the error kind for an unknown or already existing mirror, and suggests a similar name for an unknown one.
async fn explained<T>(admin: &mut Admin, name: &str, result: Result<T, ClientError>) -> Result<T, ClientError> {
    let error = match result {
        Ok(response) => return Ok(response),
        Err(error) => error,
    };
    Err(match error.code {
        Some(ErrorCode::DuplicateResource) => ClientError { kind: ErrorKind::Exists, ..error },
        Some(ErrorCode::ResourceNotFound) => {
            let message = match list(admin).await {
                Ok(all) if all.iter().all(|mirror| mirror.name != name) => {
                    let near = suggestion(name, all.iter().map(|mirror| &mirror.name));
                    let hint = near.as_deref().unwrap_or("`odradek mirror list` shows all");
                    format!("there is no mirror {}; {hint}", quote(name))
                }
                _ => error.message,
            };
            ClientError { kind: ErrorKind::NotFound, message, ..error }
        }
        _ => error,
    })
}
