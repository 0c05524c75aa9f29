//! Rejects the calls of brokers and controllers that run release 0.5.0 or older.
//!
//! No field in the messages between nodes tells release 0.5.0 from 0.6.0, but the `user-agent` header does: releases
//! 0.1.0 to 0.5.0 all use one version of tonic, and later releases use newer ones. Stored registrations are not
//! checked, so a cluster of any release can be stopped and then started with this version.

use std::net::SocketAddr;

use odradek_node::version::UPGRADE_PATH;
use tonic::Status;
use tonic::codegen::http::HeaderMap;
use tonic::codegen::http::header::USER_AGENT;

const OLD_AGENT: &[u8] = b"tonic/0.14.9";

/// Checks the headers of a call that only nodes make.
///
/// # Errors
/// FAILED_PRECONDITION, whose message an old controller logs, and with which an old broker gives up its registration.
pub(super) fn check_release(headers: &HeaderMap, peer: SocketAddr) -> Result<(), Status> {
    let product = headers.get(USER_AGENT).and_then(|agent| agent.as_bytes().split(|byte| *byte == b' ').next());
    if product != Some(OLD_AGENT) {
        return Ok(());
    }
    tracing::error!(
        event = "node.too_old", recurring = %peer.ip(), %peer, remedy = UPGRADE_PATH,
        "the controller refuses a node that runs release 0.5.0 or older"
    );
    Err(Status::failed_precondition(format!("the caller runs release 0.5.0 or older; {UPGRADE_PATH}")))
}
