//! SyncGroup: the group leader submits the assignment, and every member waits for its own part.

use std::sync::Arc;

use odradek_broker_core::group::{GroupRequest, GroupResponse};
use odradek_common::ErrorCode;
use odradek_wire::{ApiKey, SyncGroupRequest, SyncGroupResponse};

use super::dispatch::ClientRequest;
use super::{Api, HandlerOutcome, Operation, Resource};

/// The first version in which the protocol type and name are mandatory (KIP-559).
const PROTOCOL: i16 = 5;

impl Api {
    pub(super) fn sync_group(
        self: &Arc<Self>,
        client_request: ClientRequest<SyncGroupRequest>,
    ) -> HandlerOutcome<SyncGroupResponse> {
        let ClientRequest { context, version, body: request, permit } = client_request;
        if version >= PROTOCOL && (request.protocol_type.is_none() || request.protocol_name.is_none()) {
            return HandlerOutcome::Done(failed(ErrorCode::InconsistentGroupProtocol));
        }
        if !self.authorize(&context, ApiKey::SyncGroup, Operation::Read, Resource::Group(&request.group_id)) {
            return HandlerOutcome::Done(failed(ErrorCode::GroupAuthorizationFailed));
        }
        let group_id = request.group_id.clone();
        let outcome: HandlerOutcome<_> = self.groups.request(&group_id, GroupRequest::Sync(request)).into();
        drop((permit, group_id));
        outcome.map(response)
    }
}

fn response(answer: Result<GroupResponse, ErrorCode>) -> SyncGroupResponse {
    match answer {
        Ok(GroupResponse::Sync(response)) => response,
        Ok(_) => failed(ErrorCode::UnknownServerError),
        // Java's consumer and Connect treat this error in a SyncGroup response as fatal (KAFKA-21468).
        Err(ErrorCode::CoordinatorLoadInProgress) => failed(ErrorCode::RebalanceInProgress),
        Err(error) => failed(error),
    }
}

fn failed(error: ErrorCode) -> SyncGroupResponse {
    SyncGroupResponse { error_code: error.code(), ..SyncGroupResponse::default() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_coordinator_that_is_loading_makes_the_member_rejoin() {
        let error = |error| ErrorCode::from_code(response(Err(error)).error_code);
        assert_eq!(error(ErrorCode::CoordinatorLoadInProgress), ErrorCode::RebalanceInProgress);
        assert_eq!(error(ErrorCode::NotCoordinator), ErrorCode::NotCoordinator);
    }
}
