//! DeleteGroups: deletes groups without members, together with their committed offsets (KIP-229).

use std::collections::BTreeSet;
use std::sync::Arc;

use odradek_broker_core::group::{GroupRequest, GroupResponse};
use odradek_common::ErrorCode;
use odradek_wire::delete_groups_response::DeletableGroupResult;
use odradek_wire::{ApiKey, DeleteGroupsRequest, DeleteGroupsResponse, Str};

use super::dispatch::ClientRequest;
use super::{Api, HandlerOutcome, Operation, Resource};

impl Api {
    pub(super) fn delete_groups(
        self: &Arc<Self>,
        client_request: ClientRequest<DeleteGroupsRequest>,
    ) -> HandlerOutcome<DeleteGroupsResponse> {
        let ClientRequest { context, body: request, .. } = client_request;
        let mut seen = BTreeSet::new();
        let mut results: Vec<HandlerOutcome<DeletableGroupResult>> = Vec::with_capacity(request.groups_names.len());
        for id in request.groups_names.iter().map(Str::detached) {
            if !seen.insert(id.clone()) {
                continue;
            }
            if !self.authorize(&context, ApiKey::DeleteGroups, Operation::Delete, Resource::Group(&id)) {
                results.push(HandlerOutcome::Done(result(id, ErrorCode::GroupAuthorizationFailed)));
                continue;
            }
            let outcome: HandlerOutcome<_> = self.groups.request(&id, GroupRequest::Delete(vec![id.clone()])).into();
            results.push(outcome.map(move |answer| match answer {
                Ok(GroupResponse::Delete(results)) => {
                    results.into_iter().next().unwrap_or_else(|| result(id, ErrorCode::UnknownServerError))
                }
                Ok(_) => result(id, ErrorCode::UnknownServerError),
                Err(error) => result(id, error),
            }));
        }
        HandlerOutcome::waiting(async move {
            let mut done = Vec::with_capacity(results.len());
            for result in results {
                done.push(result.wait().await);
            }
            DeleteGroupsResponse { results: done, ..DeleteGroupsResponse::default() }
        })
    }
}

fn result(group_id: Str, error: ErrorCode) -> DeletableGroupResult {
    DeletableGroupResult { group_id, error_code: error.code(), error_message: None, ..DeletableGroupResult::default() }
}
