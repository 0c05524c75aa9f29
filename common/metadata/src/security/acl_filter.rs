//! The filters of DescribeAcls and DeleteAcls (Kafka's `AclBindingFilter`).

use std::ops::Bound;

use odradek_common::security::{AclBinding, AclPermission, Operation, PatternKind, ResourceKind};

use super::AclId;
use crate::Image;
use crate::acls::is_same_host;

/// A filter on ACLs, using the codes of Kafka's protocol. `None` and [`AclFilter::ANY`] match every value, and an
/// unknown code matches none.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct AclFilter<'a> {
    pub resource_type: i8,
    pub resource_name: Option<&'a str>,
    pub pattern_type: i8,
    pub principal: Option<&'a str>,
    pub host: Option<&'a str>,
    pub operation: i8,
    pub permission_type: i8,
}

impl AclFilter<'_> {
    pub const ANY: i8 = 1;
    /// The pattern type that selects all patterns which cover the name: the name itself, its prefixes and `*`.
    pub const MATCH: i8 = 2;
    pub const ALL: Self = Self {
        resource_type: Self::ANY,
        resource_name: None,
        pattern_type: Self::ANY,
        principal: None,
        host: None,
        operation: Self::ANY,
        permission_type: Self::ANY,
    };

    pub fn matches(&self, acl: &AclBinding) -> bool {
        let selects = |wanted: i8, code: i8| wanted == Self::ANY || wanted == code;
        let has_name = |name: &str| match (self.pattern_type, acl.pattern) {
            (Self::MATCH, PatternKind::Literal) => *acl.resource_name == *name || &*acl.resource_name == "*",
            (Self::MATCH, PatternKind::Prefixed) => name.starts_with(&*acl.resource_name),
            _ => *acl.resource_name == *name,
        };
        selects(self.resource_type, acl.resource_kind.code())
            && (self.pattern_type == Self::MATCH || selects(self.pattern_type, acl.pattern.code()))
            && selects(self.operation, acl.operation.code())
            && selects(self.permission_type, acl.permission.code())
            && self.resource_name.is_none_or(has_name)
            && self.principal.is_none_or(|principal| *acl.principal == *principal)
            && self.host.is_none_or(|host| is_same_host(&acl.host, host))
    }
}

impl Image {
    /// Returns a superset of the ACLs that match the filter, in the order of [`Image::acls`]. If the filter has a
    /// resource type or an exact name, other resources are skipped without a scan.
    pub fn acl_candidates<'a>(&'a self, filter: &AclFilter<'_>) -> impl Iterator<Item = (AclId, &'a AclBinding)> {
        let name = filter.resource_name.filter(|_| filter.pattern_type != AclFilter::MATCH);
        let kinds =
            ResourceKind::ALL.iter().filter(|kind| [AclFilter::ANY, kind.code()].contains(&filter.resource_type));
        kinds.flat_map(move |kind| {
            // The smallest possible ACL for this resource, from which the range scan starts.
            let first = AclBinding {
                resource_kind: *kind,
                resource_name: name.unwrap_or_default().into(),
                pattern: PatternKind::Literal,
                principal: "".into(),
                host: "".into(),
                operation: Operation::All,
                permission: AclPermission::Deny,
            };
            let from = self.security.acl_ids.range::<_, AclBinding>((Bound::Included(first), Bound::Unbounded));
            from.map(|(acl, id)| (*id, &**acl)).take_while(move |(_, acl)| {
                acl.resource_kind == *kind && name.is_none_or(|name| *acl.resource_name == *name)
            })
        })
    }
}
