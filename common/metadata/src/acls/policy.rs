//! Authorization of one operation, by the rules of Kafka's `StandardAuthorizer`:
//!
//! 1. A super user may do everything.
//! 2. A matching DENY rejects the operation. It applies only to its own operation, or to every operation if that is
//!    ALL.
//! 3. A matching ALLOW permits it. READ, WRITE, DELETE and ALTER imply DESCRIBE, and ALTER_CONFIGS implies
//!    DESCRIBE_CONFIGS.
//! 4. A resource that no ACL of any principal matches is accessible if `allow.everyone.if.no.acl.found` is set.
//!    Everything else is denied.
//!
//! An ACL matches by the caller's own principal, by `User:*`, or by one of its user groups. None
//! of these takes precedence.
//!
//! The permissions of node certificates are applied before rule 2, so that no ACL can stop replication.

use std::collections::BTreeSet;
use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;

use odradek_common::security::{
    AclBinding, AclPermission, Identity, NodeKind, Operation, PatternKind, Resource, ResourceKind,
};

use super::hosts::{HostKey, range_text};
use super::{ANY_NAME, AclIndex, CallerPrincipals, KindAcls, OperationAcls, PatternAcls};

/// The identity and address of the client being authorized.
#[derive(Clone, Copy, Debug)]
pub struct Caller<'a> {
    pub identity: &'a Identity,
    pub address: IpAddr,
}

/// The settings of an authorizer.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub struct AclPolicy {
    /// `super.users`, as `User:alice`.
    pub super_users: BTreeSet<String>,
    /// `allow.everyone.if.no.acl.found`.
    pub is_open_without_acls: bool,
}

/// The result of an authorization check, identified by the rule that decided it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Verdict<'a> {
    SuperUser,
    /// The caller's certificate names a broker, and brokers need this operation.
    Broker,
    Acl(MatchedAcl<'a>),
    /// No ACL matches the resource, and `allow.everyone.if.no.acl.found` is set.
    Open,
    /// No ACL allows the operation.
    Closed,
}

/// An ACL that matches a caller, an operation and a resource.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct MatchedAcl<'a> {
    kind: ResourceKind,
    name: &'a Arc<str>,
    pattern: PatternKind,
    principal: &'a Arc<str>,
    address: IpAddr,
    host_key_length: usize,
    operation: Operation,
    permission: AclPermission,
}

/// A refused operation, for the audit log.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Denial {
    pub operation: Operation,
    pub resource_kind: ResourceKind,
    pub resource_name: String,
    /// The DENY ACL that matched, or `None` if the operation was denied because no ACL allows it.
    pub acl: Option<AclBinding>,
}

impl AclPolicy {
    /// A controller's certificate counts as a super user.
    pub fn is_super_user(&self, identity: &Identity) -> bool {
        identity.node.is_some_and(|node| node.kind == NodeKind::Controller)
            || self.super_users.contains(&*identity.principal)
    }

    pub fn decide<'a>(
        &self,
        acls: &'a AclIndex,
        caller: Caller<'_>,
        operation: Operation,
        resource: Resource<'_>,
    ) -> Verdict<'a> {
        if self.is_super_user(caller.identity) {
            return Verdict::SuperUser;
        }
        if caller.identity.node.is_some_and(|node| node.kind == NodeKind::Broker) && brokers_need(operation, resource) {
            return Verdict::Broker;
        }

        let principals = CallerPrincipals::of(caller.identity, acls);
        let acls = acls.of_kind(resource.kind());
        if let Some(acl) = acls.and_then(|acls| deciding_acl(acls, principals, caller.address, operation, resource)) {
            return Verdict::Acl(acl);
        }
        let has_no_acl = || acls.is_none_or(|acls| acls.counts.matching(resource.name()).next().is_none());
        if self.is_open_without_acls && has_no_acl() { Verdict::Open } else { Verdict::Closed }
    }

    /// Whether the caller may write to at least one topic, which an idempotent producer needs (Kafka's
    /// `authorizeByResourceType`).
    pub fn may_write_some_topic(&self, acls: &AclIndex, caller: Caller<'_>) -> bool {
        // Like Kafka, check a dummy topic name first, which succeeds for super users and if resources without ACLs are
        // accessible.
        if self.decide(acls, caller, Operation::Write, Resource::Topic("hardcode")).is_allowed() {
            return true;
        }

        let principals = CallerPrincipals::of(caller.identity, acls);
        let Some(acls) = acls.of_kind(ResourceKind::Topic) else { return false };
        let address = HostKey::of_address(caller.address);

        // Look for a WRITE grant that no denial cancels completely.
        let is_about_writes =
            |acls: &OperationAcls, permission| acls.permission == permission && acls.covers(Operation::Write);
        let is_for_host = |(_, acls): &(PatternKind, &PatternAcls)| acls.range_of(&address).is_some();
        let grants =
            acls.of_principals(principals.all()).filter(|(_, acls)| is_about_writes(acls, AclPermission::Allow));
        let allowed = grants.flat_map(|(_, acls)| acls.patterns.all()).filter(is_for_host);
        let mut patterns = allowed.map(|(pattern, acls)| (pattern, &*acls.name));
        patterns.any(|allowed| {
            let of_caller = acls.of_principals(acls.principals_at(principals, allowed.1));
            let denials = of_caller.filter(|(_, acls)| is_about_writes(acls, AclPermission::Deny));
            let denied = denials.flat_map(|(_, acls)| acls.patterns.matching(allowed.1));
            !denied.filter(is_for_host).any(|(pattern, acls)| cancels((pattern, &acls.name), allowed))
        })
    }
}

/// Returns true if a broker's certificate grants this operation. Brokers need these to replicate, write transaction
/// markers, verify transactions, read log end offsets for consumer lag, and read committed offsets for backups.
fn brokers_need(operation: Operation, resource: Resource<'_>) -> bool {
    matches!(
        (operation, resource),
        (Operation::ClusterAction | Operation::Describe, Resource::Cluster)
            | (Operation::Describe, Resource::Topic(_) | Resource::Group(_) | Resource::TransactionalId(_))
    )
}

fn deciding_acl<'a>(
    acls: &'a KindAcls,
    principals: CallerPrincipals<'_>,
    address: IpAddr,
    operation: Operation,
    resource: Resource<'_>,
) -> Option<MatchedAcl<'a>> {
    let host = HostKey::of_address(address);
    let mut grant = None;
    for (principal, of_operation) in acls.of_principals(acls.principals_at(principals, resource.name())) {
        let is_denial = of_operation.permission == AclPermission::Deny;
        if !of_operation.covers(operation) || (grant.is_some() && !is_denial) {
            continue;
        }

        let matched = of_operation.patterns.matching(resource.name()).find_map(|(pattern, found)| {
            Some(MatchedAcl {
                host_key_length: found.range_of(&host)?,
                kind: resource.kind(),
                name: &found.name,
                pattern,
                principal,
                address,
                operation: of_operation.operation,
                permission: of_operation.permission,
            })
        });

        if is_denial && matched.is_some() {
            return matched;
        }
        grant = grant.or(matched);
    }
    grant
}

/// Whether a denied pattern, which matches the name of an allowed pattern, also matches all other names of that
/// pattern.
fn cancels(denied: (PatternKind, &str), allowed: (PatternKind, &str)) -> bool {
    match (denied, allowed) {
        ((PatternKind::Literal, ANY_NAME), _) => true,
        (_, (PatternKind::Literal, ANY_NAME)) => false,
        ((denied, _), (allowed, _)) => denied == PatternKind::Prefixed || allowed == PatternKind::Literal,
    }
}

impl OperationAcls {
    fn covers(&self, wanted: Operation) -> bool {
        use Operation::*;
        let is_implied = matches!(
            (self.operation, wanted),
            (Read | Write | Delete | Alter, Describe) | (AlterConfigs, DescribeConfigs)
        );
        self.operation == wanted || self.operation == All || (is_implied && self.permission == AclPermission::Allow)
    }
}

impl Verdict<'_> {
    pub fn is_allowed(&self) -> bool {
        match self {
            Self::SuperUser | Self::Broker | Self::Open => true,
            Self::Acl(acl) => acl.permission == AclPermission::Allow,
            Self::Closed => false,
        }
    }

    /// Returns the details for the audit log if the operation was denied, or `None` if it is allowed.
    pub fn denial(&self, operation: Operation, resource: Resource<'_>) -> Option<Denial> {
        (!self.is_allowed()).then(|| Denial {
            operation,
            resource_kind: resource.kind(),
            resource_name: resource.name().to_owned(),
            acl: if let Self::Acl(acl) = self { Some(acl.binding()) } else { None },
        })
    }
}

impl MatchedAcl<'_> {
    /// Returns the matched ACL, with its host range in canonical notation.
    pub fn binding(&self) -> AclBinding {
        AclBinding {
            resource_kind: self.kind,
            resource_name: self.name.clone(),
            pattern: self.pattern,
            principal: self.principal.clone(),
            host: range_text(self.address, self.host_key_length).into(),
            operation: self.operation,
            permission: self.permission,
        }
    }
}

impl Denial {
    /// The reason, as `DENY READ to User:* from 10.0.0.0/8 on TOPIC:PREFIXED:pay`.
    pub fn rule(&self) -> impl fmt::Display {
        fmt::from_fn(|f| match &self.acl {
            Some(AclBinding { permission, operation, principal, host, resource_kind, pattern, resource_name }) => {
                write!(
                    f,
                    "{permission} {operation} to {principal} from {host} on {resource_kind}:{pattern}:{resource_name}"
                )
            }
            None => f.write_str("no ACL allows it"),
        })
    }
}
