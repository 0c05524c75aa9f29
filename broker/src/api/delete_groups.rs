//! DeleteGroups: deletes groups without members, together with their committed offsets (KIP-229) or their share state.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures::future::join_all;
use odradek_common::ErrorCode;
use odradek_wire::delete_groups_response::DeletableGroupResult;
use odradek_wire::{ApiKey, DeleteGroupsRequest, DeleteGroupsResponse, Str};

use super::destruction::log_destruction;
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
            log_destruction(&context, ApiKey::DeleteGroups, &id, "the group");
            let deleted = self.groups.delete(&id);
            results.push(HandlerOutcome::waiting(async move { result(id, deleted.await) }));
        }

        HandlerOutcome::waiting(async move {
            let results = join_all(results.into_iter().map(HandlerOutcome::wait)).await;
            DeleteGroupsResponse { results, ..DeleteGroupsResponse::default() }
        })
    }
}

fn result(group_id: Str, error: ErrorCode) -> DeletableGroupResult {
    DeletableGroupResult { group_id, error_code: error.code(), error_message: None, ..DeletableGroupResult::default() }
}
