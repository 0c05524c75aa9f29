//! The effect of a change of ACLs: what it adds and removes, and who loses access by it.
//!
//! A loss is found by the authorizer's own decision before and after the change. It is asked at each place where a decision can
//! turn: at a removed grant, where a new denial meets a grant, and on a resource that its first ACL closes.
//!
//! Only the author's groups are known. Any other user is judged without groups, and a group by a member that has no other ACLs.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use odradek_common::security::{AclBinding, AclPermission, Identity, Operation, PatternKind, Resource};
use odradek_common::{ApiError, ErrorCode};
use odradek_metadata::acls::{AclIndex, AclPolicy, Caller};
use odradek_proto::admin::{AccessLoss, AlterAclsResponse};

use super::decision::{UNNAMED_ADDRESS, subject};
use super::rights::{ResourcePattern, covers, resource};
use super::selection::applies_to_caller;
use super::{EVERYBODY, messages};

const LOSSES_MAX: usize = 1_000;
/// The limits of the work for the losses: comparisons of a grant with a denial, and places that are asked.
const COMPARISONS_MAX: usize = 10_000_000;
const PLACES_MAX: usize = 200_000;
/// Stands for the rest of a name that no ACL spells out.
const UNNAMED: &str = "\u{1}";

/// The one who makes a change.
#[derive(Clone, Debug)]
pub struct AclAuthor {
    pub identity: Identity,
    /// `None` if only the broker knows it.
    pub address: Option<IpAddr>,
}

pub struct AclChange {
    /// Those that do not exist yet.
    pub added: Vec<AclBinding>,
    /// Those that exist.
    pub removed: Vec<AclBinding>,
    policy: AclPolicy,
    before: AclIndex,
    after: AclIndex,
}

/// A principal, resources and a host.
type AccessPlace<'a> = (&'a str, ResourcePattern, &'a str);

impl AclChange {
    /// `index` has the present ACLs, and `exists` knows them. An ACL that is both removed and added stays.
    pub fn new(
        policy: &AclPolicy,
        index: &AclIndex,
        exists: impl Fn(&AclBinding) -> bool,
        additions: &BTreeSet<AclBinding>,
        removals: &BTreeSet<AclBinding>,
    ) -> Self {
        let added = Vec::from_iter(additions.iter().filter(|acl| !exists(acl)).cloned());
        let removed = Vec::from_iter(removals.difference(additions).filter(|acl| exists(acl)).cloned());
        let mut after = index.clone();
        removed.iter().for_each(|acl| after.remove(acl));
        added.iter().for_each(|acl| after.insert(acl));
        Self { added, removed, policy: policy.clone(), before: index.clone(), after }
    }

    /// Whether the author loses ALTER on the cluster, and with it the means to take the change back.
    pub fn locks_out(&self, author: &AclAuthor) -> bool {
        let named = self.added.iter().chain(&self.removed).filter_map(|acl| address_in(&acl.host));
        let addresses = author.address.map_or_else(|| named.chain([UNNAMED_ADDRESS]).collect(), |own| vec![own]);
        let mut callers = addresses.into_iter().map(|address| Caller { identity: &author.identity, address });
        callers.any(|caller| self.is_lost(caller, Operation::Alter, Resource::Cluster))
    }

    /// The guard, and the outcome without the losses.
    pub fn outcome(&self, author: Option<&AclAuthor>, force: bool) -> Result<AlterAclsResponse, ApiError> {
        let locked_out = author.filter(|author| self.locks_out(author));
        if !force && let Some(author) = locked_out {
            let message = format!(
                "{} would lose ALTER on the cluster, and could not undo this change; add --force (`force` in the API) \
                 if you mean that",
                author.identity.principal
            );
            return Err(ApiError::new(ErrorCode::InvalidRequest, message));
        }
        Ok(AlterAclsResponse {
            added: self.added.iter().map(messages::of_acl).collect(),
            removed: self.removed.iter().map(messages::of_acl).collect(),
            locks_out_caller: locked_out.is_some(),
            ..Default::default()
        })
    }

    /// What was allowed and is refused now, and whether there may be more. `all` has the ACLs before the change.
    pub fn losses<'a>(
        &'a self,
        all: impl Iterator<Item = &'a AclBinding>,
        author: Option<&'a AclAuthor>,
    ) -> (Vec<AccessLoss>, bool) {
        let mut places = BTreeSet::new();
        for acl in self.removed.iter().chain(&self.added) {
            places.insert((&*acl.principal, ResourcePattern::of(acl), &*acl.host));
        }
        if self.policy.is_open_without_acls {
            places.extend(self.added.iter().map(|acl| (EVERYBODY, ResourcePattern::of(acl), "*")));
        }
        let is_whole = self.add_denied_grants(all, author, &mut places);
        // The author is one of everybody and of its groups, and wants to read its own name.
        if let Some(author) = author {
            let is_shared = |principal: &str| principal == EVERYBODY || author.identity.groups.contains(principal);
            let shared = Vec::from_iter(places.iter().filter(|place| is_shared(place.0)).cloned());
            places.extend(shared.into_iter().map(|(_, pattern, host)| (&*author.identity.principal, pattern, host)));
        }
        let mut losses = places.into_iter().filter_map(|place| self.loss_at(place, author));
        (losses.by_ref().take(LOSSES_MAX).collect(), !is_whole || losses.next().is_some())
    }

    /// Adds the places where a new denial meets a grant. Returns false if a limit has ended the search.
    fn add_denied_grants<'a>(
        &'a self,
        all: impl Iterator<Item = &'a AclBinding>,
        author: Option<&'a AclAuthor>,
        places: &mut BTreeSet<AccessPlace<'a>>,
    ) -> bool {
        let denials = Vec::from_iter(self.added.iter().filter(|acl| acl.permission == AclPermission::Deny));
        let mut by_principal = BTreeMap::<&str, Vec<&AclBinding>>::new();
        denials.iter().for_each(|denial| by_principal.entry(&denial.principal).or_default().push(denial));
        let of = |principal: &str| by_principal.get(principal).map_or(&[][..], Vec::as_slice);
        let is_own = |acl: &AclBinding| author.is_some_and(|author| applies_to_caller(acl, &author.identity));
        let own_denials = Vec::from_iter(denials.iter().copied().filter(|denial| is_own(denial)));
        let mut comparisons = 0;
        for grant in all.take_while(|_| !denials.is_empty()).filter(|acl| acl.permission == AclPermission::Allow) {
            let is_shared = *grant.principal == *EVERYBODY;
            // The denial of one of the author's principals meets the grants of its others.
            let of_author = if is_own(grant) { &own_denials[..] } else { &[] };
            let candidates =
                if is_shared { [&denials[..], &[], &[]] } else { [of(&grant.principal), of(EVERYBODY), of_author] };
            for denial in candidates.into_iter().flatten().copied() {
                comparisons += 1;
                let Some(narrower) = narrower(grant, denial) else { continue };
                let principal = if is_shared { &*denial.principal } else { &*grant.principal };
                let hosts = [&*grant.host, &*denial.host];
                places.extend(hosts.map(|host| (principal, ResourcePattern::of(narrower), host)));
            }
            if comparisons > COMPARISONS_MAX || places.len() > PLACES_MAX {
                return false;
            }
        }
        true
    }

    fn loss_at(&self, (principal, pattern, host): AccessPlace<'_>, author: Option<&AclAuthor>) -> Option<AccessLoss> {
        let own = author.filter(|author| *author.identity.principal == *principal);
        let identity = own.map_or_else(|| subject(principal, &[]), |author| author.identity.clone());
        let caller = Caller { identity: &identity, address: address_in(host)? };
        let name = match pattern.pattern {
            PatternKind::Prefixed => pattern.name.clone() + UNNAMED,
            PatternKind::Literal if pattern.name == "*" => UNNAMED.to_owned(),
            PatternKind::Literal => pattern.name.clone(),
        };
        let lost =
            pattern.kind.operations().iter().filter(|one| self.is_lost(caller, **one, resource(pattern.kind, &name)));
        let operations = Vec::from_iter(lost.map(ToString::to_string));
        (!operations.is_empty()).then(|| AccessLoss {
            principal: principal.to_owned(),
            resource_type: pattern.kind.to_string(),
            resource_name: pattern.name,
            pattern: pattern.pattern.to_string(),
            host: host.to_owned(),
            operations,
        })
    }

    fn is_lost(&self, caller: Caller<'_>, operation: Operation, resource: Resource<'_>) -> bool {
        let allows = |index| self.policy.decide(index, caller, operation, resource).is_allowed();
        allows(&self.before) && !allows(&self.after)
    }
}

/// The ACL whose resources both have in common. `None` if they have none.
fn narrower<'a>(one: &'a AclBinding, other: &'a AclBinding) -> Option<&'a AclBinding> {
    let includes = |outer: &AclBinding, inner: &AclBinding| {
        let is_single = outer.pattern == PatternKind::Literal && *outer.resource_name != *"*";
        outer.resource_kind == inner.resource_kind
            && covers(outer.pattern, &outer.resource_name, &inner.resource_name)
            && !(is_single && inner.pattern == PatternKind::Prefixed)
    };
    if includes(one, other) { Some(other) } else { includes(other, one).then_some(one) }
}

/// An address that this host of an ACL matches. `None` for a name.
fn address_in(host: &str) -> Option<IpAddr> {
    if host == "*" { Some(UNNAMED_ADDRESS) } else { host.split('/').next()?.trim_matches(['[', ']']).parse().ok() }
}
