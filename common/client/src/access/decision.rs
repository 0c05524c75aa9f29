//! Evaluates whether a client of any principal can perform an operation, and reports the ACL or rule that decides.
//!
//! That is more than the authorizer's verdict on the one permission: some operations need a second one, and for some, a
//! permission on another resource is enough.

use std::net::{IpAddr, Ipv6Addr};

use odradek_common::security::{
    AclBinding, AclPermission, Identity, Operation, Resource, ResourceKind, UserGroups, group_name,
};
use odradek_metadata::acls::{AclIndex, AclPolicy, Caller, Verdict};
use odradek_proto::admin::{AccessDecision, AccessRule, AlterAclsResponse};

use super::rights::{AccessRight, ResourcePattern, resource};
use super::selection::applies_to_caller;
use super::{EVERYBODY, messages};

/// A stand-in for a client address that no ACL names. It is from the discard-only block of RFC 6666, so no real client
/// has it.
pub const UNNAMED_ADDRESS: IpAddr = IpAddr::V6(Ipv6Addr::new(0x100, 0, 0, 0, 0, 0, 0, 1));

/// Returns the identity to evaluate for `principal` as a member of the groups `member_of`. A group principal is
/// evaluated as a member for whom no ACL exists by name.
pub fn subject(principal: &str, member_of: &[String]) -> Identity {
    let group = group_name(principal);
    let groups = UserGroups::of_names(member_of.iter().map(String::as_str).chain(group));
    Identity { groups, ..Identity::of_principal(if group.is_some() { EVERYBODY } else { principal }) }
}

/// Returns the names of the caller's groups that [`decide`] takes into account.
pub fn counted_groups(index: &AclIndex, caller: &Identity) -> Vec<String> {
    caller.groups.names().filter(|_| !index.ignores_groups).map(str::to_owned).collect()
}

/// Returns one decision for each wanted right, expanding ALL to the individual operations. Each right must name a
/// single resource.
pub fn decide(policy: &AclPolicy, index: &AclIndex, caller: Caller<'_>, wanted: &[AccessRight]) -> Vec<AccessDecision> {
    let mut decisions = Vec::new();
    for (pattern, operation) in wanted {
        let operations =
            if *operation == Operation::All { pattern.kind.operations() } else { std::slice::from_ref(operation) };
        let target = resource(pattern.kind, &pattern.name);
        decisions.extend(operations.iter().map(|operation| decide_one(policy, index, caller, *operation, target)));
    }
    decisions
}

fn decide_one(
    policy: &AclPolicy,
    index: &AclIndex,
    caller: Caller<'_>,
    operation: Operation,
    target: Resource<'_>,
) -> AccessDecision {
    let asked = (ResourcePattern::single(target), operation);
    let (place, needed, verdict) = deciding_verdict(policy, index, caller, operation, target);
    let deciding = (ResourcePattern::single(place), needed);

    let is_writer =
        !verdict.is_allowed() && operation == Operation::IdempotentWrite && policy.may_write_some_topic(index, caller);
    let (rule, acl) = match verdict {
        _ if is_writer => (AccessRule::WritableTopic, None),
        Verdict::SuperUser => (AccessRule::SuperUser, None),
        Verdict::Broker => (AccessRule::BrokerCertificate, None),
        Verdict::Acl(matched) => (AccessRule::MatchingAcl, Some(messages::of_acl(&matched.binding()))),
        Verdict::Open => (AccessRule::OpenResource, None),
        Verdict::Closed => (AccessRule::NoAcl, None),
    };
    AccessDecision {
        check: Some(messages::of_right(&asked)),
        allowed: verdict.is_allowed() || is_writer,
        rule: rule.into(),
        acl,
        decided_by: (deciding != asked).then(|| messages::of_right(&deciding)),
    }
}

/// Returns the resource and the operation that decide whether a client can perform `operation`, and their verdict.
pub(super) fn deciding_verdict<'a, 'b>(
    policy: &AclPolicy,
    index: &'a AclIndex,
    caller: Caller<'_>,
    operation: Operation,
    target: Resource<'b>,
) -> (Resource<'b>, Operation, Verdict<'a>) {
    let (needed, verdict) = on_resource(policy, index, caller, operation, target);
    if !verdict.is_allowed() && is_granted_by_cluster(target.kind(), operation) {
        let of_cluster = policy.decide(index, caller, operation, Resource::Cluster);
        if of_cluster.is_allowed() {
            return (Resource::Cluster, operation, of_cluster);
        }
    }
    (target, needed, verdict)
}

/// Returns the first operation on `target` that a client needs for `operation` and is refused, with its verdict. If
/// there is none, returns `operation` and the verdict that allows it.
fn on_resource<'a>(
    policy: &AclPolicy,
    index: &'a AclIndex,
    caller: Caller<'_>,
    operation: Operation,
    target: Resource<'_>,
) -> (Operation, Verdict<'a>) {
    use Operation::{Delete, Describe, Read, TwoPhaseCommit, Write};
    // A client first looks up the leader or the coordinator, which needs DESCRIBE. An ALLOW of these operations implies
    // it, but a DENY of DESCRIBE takes precedence.
    let prerequisites: &[Operation] = match operation {
        Read | Write | Delete if target.kind() != ResourceKind::Cluster => &[Describe],
        TwoPhaseCommit => &[Write, Describe],
        _ => &[],
    };
    let judge = |one: &Operation| (*one, policy.decide(index, caller, *one, target));
    let refusal = [operation].iter().chain(prerequisites).map(judge).find(|(_, verdict)| !verdict.is_allowed());
    refusal.unwrap_or_else(|| judge(&operation))
}

/// Returns true if the same operation on the cluster allows this one on every resource of the kind, even despite a DENY.
fn is_granted_by_cluster(kind: ResourceKind, operation: Operation) -> bool {
    kind == ResourceKind::Topic && matches!(operation, Operation::Create | Operation::Delete)
}

/// Returns true if a change denies or revokes an operation that a permission on the cluster would still allow.
pub fn yields_to_cluster(change: &AlterAclsResponse) -> bool {
    let denied = change.added.iter().filter_map(messages::acl).filter(|acl| acl.permission == AclPermission::Deny);
    let revoked = change.removed.iter().filter_map(messages::acl).filter(|acl| acl.permission == AclPermission::Allow);
    denied.chain(revoked).any(|acl| {
        let is_named = |one: &&Operation| acl.operation == Operation::All || acl.operation == **one;
        acl.resource_kind.operations().iter().filter(is_named).any(|one| is_granted_by_cluster(acl.resource_kind, *one))
    })
}

/// Returns true if `acl` is on a resource that can decide one of the wanted rights.
fn can_decide(acl: &AclBinding, wanted: &[AccessRight]) -> bool {
    wanted.iter().any(|(pattern, operation)| {
        let is_asked = |one: &&Operation| *operation == Operation::All || *one == operation;
        let is_elsewhere = pattern.kind.operations().iter().filter(is_asked).any(|one| match acl.resource_kind {
            ResourceKind::Cluster => is_granted_by_cluster(pattern.kind, *one),
            ResourceKind::Topic => *one == Operation::IdempotentWrite,
            _ => false,
        });
        pattern.overlaps(acl) || is_elsewhere
    })
}

/// Returns true if the caller has no groups, and an effective group ACL, for any operation, covers a wanted resource.
/// A group membership may then change a decision.
pub fn depends_on_groups<'a>(
    mut all: impl Iterator<Item = &'a AclBinding>,
    index: &AclIndex,
    caller: &Identity,
    wanted: &[AccessRight],
) -> bool {
    !index.ignores_groups
        && caller.groups.is_empty()
        && all.any(|acl| group_name(&acl.principal).is_some() && can_decide(acl, wanted))
}

/// Returns true if one of the caller's ACLs on a wanted resource, for any operation, is limited to certain hosts. The
/// client's address may then change a decision.
pub fn depends_on_host<'a>(
    mut all: impl Iterator<Item = &'a AclBinding>,
    caller: &Identity,
    wanted: &[AccessRight],
) -> bool {
    all.any(|acl| *acl.host != *"*" && applies_to_caller(acl, caller) && can_decide(acl, wanted))
}
