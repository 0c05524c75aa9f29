//! Handles DescribeAcls from this broker's metadata. CreateAcls and DeleteAcls are forwarded to the active controller.

use std::sync::Arc;

use odradek_common::ErrorCode;
use odradek_metadata::{AclFilter, Image};
use odradek_wire::create_acls_response::AclCreationResult;
use odradek_wire::delete_acls_response::DeleteAclsFilterResult;
use odradek_wire::describe_acls_response::{AclDescription, DescribeAclsResource};
use odradek_wire::{
    ApiKey, CreateAclsRequest, CreateAclsResponse, DeleteAclsRequest, DeleteAclsResponse, DescribeAclsRequest,
    DescribeAclsResponse, Str,
};

use super::dispatch::ClientRequest;
use super::forward::Forwarded;
use super::{Api, HandlerOutcome, Operation, Resource};

impl Api {
    pub(super) fn describe_acls(
        self: &Arc<Self>,
        client_request: ClientRequest<DescribeAclsRequest>,
    ) -> HandlerOutcome<DescribeAclsResponse> {
        let ClientRequest { context, body: request, .. } = client_request;
        let refusal = |error: ErrorCode, message: &str| DescribeAclsResponse {
            error_code: error.code(),
            error_message: Some(message.into()),
            ..Default::default()
        };
        HandlerOutcome::Done(
            if !self.authorize(&context, ApiKey::DescribeAcls, Operation::Describe, Resource::Cluster) {
                refusal(ErrorCode::ClusterAuthorizationFailed, "Cluster authorization failed.")
            } else if !self.authorizer.is_enabled() {
                refusal(ErrorCode::SecurityDisabled, "No Authorizer is configured on the broker")
            } else {
                DescribeAclsResponse { resources: describe(&self.cache.image(), &request), ..Default::default() }
            },
        )
    }
}

fn describe(image: &Image, request: &DescribeAclsRequest) -> Vec<DescribeAclsResource> {
    let filter = AclFilter {
        resource_type: request.resource_type_filter,
        resource_name: request.resource_name_filter.as_deref(),
        pattern_type: request.pattern_type_filter,
        principal: request.principal_filter.as_deref(),
        host: request.host_filter.as_deref(),
        operation: request.operation,
        permission_type: request.permission_type,
    };

    let matching: Vec<_> =
        image.acl_candidates(&filter).map(|(_, acl)| acl).filter(|acl| filter.matches(acl)).collect();

    // The image returns the ACLs of each resource pattern consecutively, so no sorting is needed to group them.
    let by_pattern = matching.chunk_by(|first, second| {
        (first.resource_kind, &first.resource_name, first.pattern)
            == (second.resource_kind, &second.resource_name, second.pattern)
    });
    let resources = by_pattern.map(|acls| DescribeAclsResource {
        resource_type: acls[0].resource_kind.code(),
        resource_name: acls[0].resource_name.as_ref().into(),
        pattern_type: acls[0].pattern.code(),
        acls: Vec::from_iter(acls.iter().map(|acl| AclDescription {
            principal: acl.principal.as_ref().into(),
            host: acl.host.as_ref().into(),
            operation: acl.operation.code(),
            permission_type: acl.permission.code(),
            ..Default::default()
        })),
        ..Default::default()
    });
    resources.collect()
}

impl Forwarded for CreateAclsRequest {
    fn failed(&self, error_code: i16, message: Str) -> CreateAclsResponse {
        let result = AclCreationResult { error_code, error_message: Some(message), ..Default::default() };
        CreateAclsResponse { results: vec![result; self.creations.len()], ..Default::default() }
    }
}

impl Forwarded for DeleteAclsRequest {
    fn failed(&self, error_code: i16, message: Str) -> DeleteAclsResponse {
        let result = DeleteAclsFilterResult { error_code, error_message: Some(message), ..Default::default() };
        DeleteAclsResponse { filter_results: vec![result; self.filters.len()], ..Default::default() }
    }
}
