//! CreateAcls and DeleteAcls (Kafka's `AclApis` and `AclControlManager`).

use std::collections::BTreeSet;

use odradek_common::api_error::ApiError;
use odradek_common::security::{AclBinding, AclPermission, Operation, PatternKind, Resource, ResourceKind};
use odradek_common::{ErrorCode, Uuid};
use odradek_metadata::features::ACL_RANGE_LEVEL;
use odradek_metadata::proto::{RemoveAclRecord, record::Kind};
use odradek_metadata::{AclFilter, AclId, Image, acl_record, acls};
use odradek_wire::create_acls_request::{AclCreation, CreateAclsRequest};
use odradek_wire::create_acls_response::{AclCreationResult, CreateAclsResponse};
use odradek_wire::delete_acls_request::{DeleteAclsFilter, DeleteAclsRequest};
use odradek_wire::delete_acls_response::{DeleteAclsFilterResult, DeleteAclsMatchingAcl, DeleteAclsResponse};

use super::error_fields;
use super::security::{RECORDS_MAX, check_length, invalid};
use crate::decider::{Context, Decider, Decision, Draft};

/// The maximum number of filter-to-ACL comparisons in one request. It bounds how long the request blocks all other
/// controller decisions.
const COMPARISONS_MAX: usize = 10_000_000;
/// The maximum size of the matched ACLs in one response. An ACL counts once for each filter that matches it.
const MATCHED_BYTES_MAX: usize = 8 << 20;

impl Decider {
    /// Removes and adds ACLs atomically. Removing a missing ACL or adding an existing one is not an error.
    pub fn alter_acls(
        &mut self,
        context: &mut Context<'_>,
        additions: &[AclBinding],
        removals: &[AclBinding],
    ) -> Decision<Result<(), ApiError>> {
        self.alter_security(context, Operation::Alter, |draft, context| {
            check_authorizer(context)?;
            if !additions.is_empty() {
                check_enforced(&draft.image)?;
            }
            for binding in removals {
                if let Some(id) = draft.image.acl_id(binding) {
                    draft.push(Kind::RemoveAcl(RemoveAclRecord { id: id.0.to_vec() }));
                }
            }
            additions.iter().try_for_each(|binding| draft.add_acl(context, binding))?;
            draft.check_size()
        })
    }

    pub(super) fn answer_create_acls(
        &mut self,
        context: &mut Context<'_>,
        request: CreateAclsRequest,
    ) -> Decision<CreateAclsResponse> {
        let decision = self.alter_security(context, Operation::Alter, |draft, context| {
            check_authorizer(context)?;
            check_enforced(&draft.image)?;
            let mut results = Vec::new();
            for creation in &request.creations {
                results.push(binding(creation, draft).map(|binding| draft.create_acl(context, &binding)));
                draft.check_size()?;
            }
            Ok(results)
        });

        decision.map(|results| {
            let results = results.unwrap_or_else(|error| vec![Err(error); request.creations.len()]);
            let results = results.into_iter().map(|result| match result {
                // On success Kafka sends the default message, which is empty.
                Ok(()) => AclCreationResult::default(),
                Err(error) => AclCreationResult {
                    error_code: error.code.code(),
                    error_message: Some(error.message.into()),
                    ..Default::default()
                },
            });
            CreateAclsResponse { results: results.collect(), ..Default::default() }
        })
    }

    pub(super) fn answer_delete_acls(
        &mut self,
        context: &mut Context<'_>,
        request: DeleteAclsRequest,
    ) -> Decision<DeleteAclsResponse> {
        let decision = self.alter_security(context, Operation::Alter, |draft, context| {
            check_authorizer(context)?;
            let mut search = AclSearch::default();
            let mut results = Vec::new();
            for filter in &request.filters {
                results.push(match checked_filter(filter) {
                    Ok(filter) => DeleteAclsFilterResult {
                        matching_acls: search.find(&draft.image, &filter)?,
                        ..filter_result(Ok(()))
                    },
                    Err(error) => filter_result(Err(error)),
                });
            }
            for id in search.found {
                draft.push(Kind::RemoveAcl(RemoveAclRecord { id: id.0.to_vec() }));
            }
            Ok(results)
        });

        decision.map(|results| DeleteAclsResponse {
            filter_results: results.unwrap_or_else(|error| vec![filter_result(Err(error)); request.filters.len()]),
            ..Default::default()
        })
    }
}

fn check_authorizer(context: &Context<'_>) -> Result<(), ApiError> {
    if context.access.has_authorizer() {
        Ok(())
    } else {
        Err(ApiError::new(ErrorCode::SecurityDisabled, "No Authorizer is configured."))
    }
}

/// Refuses new ACLs while only controllers have an authorizer, because the brokers would go on serving everybody.
fn check_enforced(image: &Image) -> Result<(), ApiError> {
    if !image.lacks_all_authorizers() {
        return Ok(());
    }
    let message = "No broker has an authorizer, so none would enforce this ACL. Restart the brokers with \
                   authorizer.class.name first.";
    Err(ApiError::new(ErrorCode::SecurityDisabled, message))
}

impl Draft {
    /// Checks an ACL, and creates it.
    pub(crate) fn add_acl(&mut self, context: &mut Context<'_>, binding: &AclBinding) -> Result<(), ApiError> {
        check_name(binding.resource_kind.code(), &binding.resource_name)?;
        check_texts(binding, self)?;
        self.create_acl(context, binding);
        Ok(())
    }

    /// Creates the ACL with a new random ID, unless it already exists.
    fn create_acl(&mut self, context: &mut Context<'_>, binding: &AclBinding) {
        while self.image.acl_id(binding).is_none() {
            let id = Uuid::from_random(context.rng.bytes16());
            if self.image.acl(id).is_none() {
                self.push(acl_record(id, binding));
            }
        }
    }
}

fn binding(creation: &AclCreation, draft: &Draft) -> Result<AclBinding, ApiError> {
    let AclCreation { resource_name, principal, host, .. } = creation;
    check_name(creation.resource_type, resource_name)?;
    let binding = AclBinding {
        resource_kind: concrete("resourceType", creation.resource_type, ResourceKind::from_code)?,
        resource_name: resource_name.as_str().into(),
        pattern: concrete("patternType", creation.resource_pattern_type, PatternKind::from_code)?,
        principal: principal.as_str().into(),
        host: host.as_str().into(),
        operation: concrete("operation", creation.operation, Operation::from_code)?,
        permission: concrete("permissionType", creation.permission_type, AclPermission::from_code)?,
    };
    check_texts(&binding, draft).map(|()| binding)
}

fn check_name(resource_type: i8, name: &str) -> Result<(), ApiError> {
    if resource_type == ResourceKind::Cluster.code() && name != Resource::CLUSTER_NAME {
        return Err(invalid(format!("The only valid name for the CLUSTER resource is {}", Resource::CLUSTER_NAME)));
    }
    if name.is_empty() { Err(invalid("Invalid empty resource name")) } else { Ok(()) }
}

fn check_texts(binding: &AclBinding, draft: &Draft) -> Result<(), ApiError> {
    let AclBinding { resource_name, principal, host, .. } = binding;
    for (field, text) in [("resource name", resource_name), ("principal", principal), ("host", host)] {
        check_length(field, text.len(), ErrorCode::InvalidRequest)?;
    }
    if !principal.contains(':') {
        return Err(invalid(format!(
            "Could not parse principal from `{principal}` (no colon is present separating the principal type from the \
             principal name)"
        )));
    }
    check_host(host, binding.permission, draft)
}

/// Decodes an enum field of an ACL. Rejects unknown codes, and the wildcards ANY and MATCH that only filters may use.
fn concrete<T>(field: &str, code: i8, from_code: fn(i8) -> Option<T>) -> Result<T, ApiError> {
    let name = match code {
        AclFilter::ANY => "ANY",
        AclFilter::MATCH => "MATCH",
        _ => "UNKNOWN",
    };
    from_code(code).ok_or_else(|| invalid(format!("Invalid {field} {name}")))
}

/// Validates an ACL's host. A host with a slash must be a CIDR range. Kafka accepts any other non-empty text, which
/// is harmless in a grant. A denial that matches no client is refused, because its author would rely on it.
fn check_host(host: &str, permission: AclPermission, draft: &Draft) -> Result<(), ApiError> {
    if host.is_empty() {
        return Err(invalid("Host pattern cannot be null or empty"));
    }
    if !host.contains('/') {
        if permission == AclPermission::Deny && acls::matches_no_client(host) {
            return Err(invalid(format!(
                "The host '{host}' matches no client, so this ACL would deny nothing. Give an IP address, a CIDR range or *."
            )));
        }
        return Ok(());
    }
    if !draft.has_metadata_version(ACL_RANGE_LEVEL) {
        let message = "CIDR-based ACL host patterns require metadata version 4.4-IV1 or higher.";
        return Err(ApiError::new(ErrorCode::UnsupportedVersion, message));
    }
    acls::check_range(host).map_err(|reason| invalid(format!("Invalid CIDR notation '{host}': {reason}")))
}

fn checked_filter(filter: &DeleteAclsFilter) -> Result<AclFilter<'_>, ApiError> {
    let filter = AclFilter {
        resource_type: filter.resource_type_filter,
        resource_name: filter.resource_name_filter.as_deref(),
        pattern_type: filter.pattern_type_filter,
        principal: filter.principal_filter.as_deref(),
        host: filter.host_filter.as_deref(),
        operation: filter.operation,
        permission_type: filter.permission_type,
    };

    fn is_known<T>(code: i8, from_code: fn(i8) -> Option<T>) -> bool {
        code == AclFilter::ANY || from_code(code).is_some()
    }

    let knows_pattern =
        filter.pattern_type == AclFilter::MATCH || is_known(filter.pattern_type, PatternKind::from_code);
    if !knows_pattern || !is_known(filter.resource_type, ResourceKind::from_code) {
        return Err(invalid("Unknown patternFilter."));
    }
    if !is_known(filter.operation, Operation::from_code) || !is_known(filter.permission_type, AclPermission::from_code)
    {
        return Err(invalid("Unknown entryFilter."));
    }
    Ok(filter)
}

fn filter_result(result: Result<(), ApiError>) -> DeleteAclsFilterResult {
    let (error_code, error_message) = error_fields(result);
    DeleteAclsFilterResult { error_code, error_message, ..Default::default() }
}

/// The ACLs that the filters of one DeleteAcls request have matched so far, and counters for the request's limits.
#[derive(Default)]
struct AclSearch {
    found: BTreeSet<AclId>,
    comparisons: usize,
    matched_bytes: usize,
}

impl AclSearch {
    /// Returns the ACLs that match `filter`, and adds their IDs to `found`.
    ///
    /// # Errors
    /// INVALID_REQUEST if the request exceeds a limit.
    fn find(&mut self, image: &Image, filter: &AclFilter<'_>) -> Result<Vec<DeleteAclsMatchingAcl>, ApiError> {
        let mut matching = Vec::new();
        for (id, acl) in image.acl_candidates(filter) {
            self.comparisons += 1;
            if filter.matches(acl) {
                self.found.insert(id);
                self.matched_bytes +=
                    size_of::<DeleteAclsMatchingAcl>() + acl.resource_name.len() + acl.principal.len() + acl.host.len();
                matching.push(matching_acl(acl));
            }
            if self.found.len() > RECORDS_MAX {
                return Err(invalid(format!(
                    "Cannot remove more than {RECORDS_MAX} acls in a single delete operation."
                )));
            }
            if self.comparisons > COMPARISONS_MAX || self.matched_bytes > MATCHED_BYTES_MAX {
                return Err(invalid(
                    "The filters are too wide for one request. Send fewer filters, or name their resources.",
                ));
            }
        }
        Ok(matching)
    }
}

fn matching_acl(acl: &AclBinding) -> DeleteAclsMatchingAcl {
    DeleteAclsMatchingAcl {
        error_message: None,
        resource_type: acl.resource_kind.code(),
        resource_name: acl.resource_name.as_ref().into(),
        pattern_type: acl.pattern.code(),
        principal: acl.principal.as_ref().into(),
        host: acl.host.as_ref().into(),
        operation: acl.operation.code(),
        permission_type: acl.permission.code(),
        ..Default::default()
    }
}
