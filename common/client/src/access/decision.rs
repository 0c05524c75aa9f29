//! Evaluates the authorizer's decision for any principal, and reports the ACL or rule that caused it.

use std::net::{IpAddr, Ipv6Addr};

use odradek_common::security::{AclBinding, Identity, Operation, UserGroups, group_name};
use odradek_metadata::acls::{AclIndex, AclPolicy, Caller, Verdict};
use odradek_proto::admin::{AccessDecision, AccessRule};

use super::rights::{AccessRight, resource};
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
        for operation in operations {
            let verdict = policy.decide(index, caller, *operation, resource(pattern.kind, &pattern.name));
            let (rule, acl) = match verdict {
                Verdict::SuperUser => (AccessRule::SuperUser, None),
                Verdict::Broker => (AccessRule::BrokerCertificate, None),
                Verdict::Acl(matched) => (AccessRule::MatchingAcl, Some(messages::of_acl(&matched.binding()))),
                Verdict::Open => (AccessRule::OpenResource, None),
                Verdict::Closed => (AccessRule::NoAcl, None),
            };
            let check = Some(messages::of_right(&(pattern.clone(), *operation)));
            decisions.push(AccessDecision { check, allowed: verdict.is_allowed(), rule: rule.into(), acl });
        }
    }
    decisions
}

/// Returns true if the caller has no groups, and an effective group ACL, for any operation, covers a wanted resource.
/// A group membership may then change a decision.
pub fn depends_on_groups<'a>(
    mut all: impl Iterator<Item = &'a AclBinding>,
    index: &AclIndex,
    caller: &Identity,
    wanted: &[AccessRight],
) -> bool {
    let is_relevant = |acl: &AclBinding| wanted.iter().any(|(pattern, _)| pattern.overlaps(acl));
    !index.ignores_groups
        && caller.groups.is_empty()
        && all.any(|acl| group_name(&acl.principal).is_some() && is_relevant(acl))
}

/// Returns true if one of the caller's ACLs on a wanted resource, for any operation, is limited to certain hosts. The
/// client's address may then change a decision.
pub fn depends_on_host<'a>(
    mut all: impl Iterator<Item = &'a AclBinding>,
    caller: &Identity,
    wanted: &[AccessRight],
) -> bool {
    all.any(|acl| {
        *acl.host != *"*" && applies_to_caller(acl, caller) && wanted.iter().any(|(pattern, _)| pattern.overlaps(acl))
    })
}
