//! Converts ACLs, users and quotas to and from admin API messages, which use the same names as Kafka's tools.

use std::fmt::Display;

use odradek_common::security::{
    AclBinding, AclPermission, Operation, PatternKind, QuotaEntity, QuotaKey, Resource, ResourceKind,
};
use odradek_metadata::quota_entity;
use odradek_proto::admin::{
    AccessCheck, AccessDecision, AccessLoss, ExportedAcl, ExportedQuota, QuotaEntityPart, UserDescription,
};

use super::rights::{AccessRight, ResourcePattern};
use super::users::UserMechanisms;

/// Returns the value in `all` that is displayed as `name`.
pub fn named<T: Copy + Display>(all: &[T], name: &str) -> Option<T> {
    all.iter().copied().find(|one| one.to_string() == name)
}

pub fn of_acl(acl: &AclBinding) -> ExportedAcl {
    ExportedAcl {
        resource_type: acl.resource_kind.to_string(),
        resource_name: acl.resource_name.to_string(),
        pattern: acl.pattern.to_string(),
        principal: acl.principal.to_string(),
        host: acl.host.to_string(),
        operation: acl.operation.to_string(),
        permission: acl.permission.to_string(),
    }
}

/// Converts an ACL message. Returns `None` if it has an unknown resource type, pattern type, operation or permission.
pub fn acl(message: &ExportedAcl) -> Option<AclBinding> {
    Some(AclBinding {
        resource_kind: named(ResourceKind::ALL, &message.resource_type)?,
        resource_name: message.resource_name.as_str().into(),
        pattern: named(PatternKind::ALL, &message.pattern)?,
        principal: message.principal.as_str().into(),
        host: message.host.as_str().into(),
        operation: named(Operation::ALL, &message.operation)?,
        permission: named(AclPermission::ALL, &message.permission)?,
    })
}

pub fn right(check: &AccessCheck) -> Option<AccessRight> {
    let kind = named(ResourceKind::ALL, &check.resource_type)?;
    let name = if kind == ResourceKind::Cluster { Resource::CLUSTER_NAME } else { check.resource_name.as_str() };
    let pattern = ResourcePattern { kind, name: name.to_owned(), pattern: PatternKind::Literal };
    Some((pattern, named(Operation::ALL, &check.operation)?))
}

/// Returns the right to which the decision's rule and ACL apply.
pub fn deciding_right(decision: &AccessDecision) -> Option<AccessRight> {
    right(decision.decided_by.as_ref().or(decision.check.as_ref())?)
}

pub fn lost_pattern(loss: &AccessLoss) -> Option<ResourcePattern> {
    let kind = named(ResourceKind::ALL, &loss.resource_type)?;
    Some(ResourcePattern { kind, name: loss.resource_name.clone(), pattern: named(PatternKind::ALL, &loss.pattern)? })
}

pub fn entity(parts: &[QuotaEntityPart]) -> Option<QuotaEntity> {
    let entity = quota_entity::of_parts(parts.iter().map(|part| (part.r#type.as_str(), part.name.as_deref())))?;
    // Reject a repeated entity type, since one of its names would be dropped silently.
    (quota_entity::parts(&entity).count() == parts.len()).then_some(entity)
}

pub fn of_right((pattern, operation): &AccessRight) -> AccessCheck {
    AccessCheck {
        resource_type: pattern.kind.to_string(),
        resource_name: pattern.name.clone(),
        operation: operation.to_string(),
    }
}

pub fn of_user(user: &str, mechanisms: &UserMechanisms) -> UserDescription {
    let mechanisms = mechanisms.iter().map(|(mechanism, iterations)| (mechanism.name().to_owned(), *iterations));
    UserDescription { user: user.to_owned(), mechanisms: mechanisms.collect() }
}

pub fn of_quota(entity: &QuotaEntity, key: QuotaKey, value: f64) -> ExportedQuota {
    let parts = quota_entity::parts(entity)
        .map(|(kind, name)| QuotaEntityPart { r#type: kind.to_owned(), name: name.map(str::to_owned) });
    ExportedQuota { entity: parts.collect(), key: key.name().to_owned(), value }
}
