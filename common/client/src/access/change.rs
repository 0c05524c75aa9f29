//! Computes the effect of an ACL change: what it adds and removes, and who loses and gains access.
//!
//! Lost access is found by evaluating the authorizer before and after the change, at each point where its decision can
//! flip: at a removed ALLOW, where a new DENY overlaps an ALLOW, and on a resource that was open until it got its first
//! ACL. Gained access is what the reverse change would lose.
//!
//! Only the author's user groups are known. Any other user is evaluated without groups, and a group is evaluated as a
//! member that has no other ACLs. Where a group's ACL meets another principal's, a user who has both is evaluated too.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv6Addr};

use odradek_common::security::{AclBinding, AclPermission, Identity, Operation, PatternKind, Resource, group_name};
use odradek_common::{ApiError, ErrorCode};
use odradek_metadata::acls::{AclIndex, AclPolicy, Caller, Verdict, host_range};
use odradek_proto::admin::{AccessGains, AccessLoss, AlterAclsResponse};

use super::decision::{UNNAMED_ADDRESS, deciding_verdict, subject};
use super::rights::{ResourcePattern, covers, resource};
use super::selection::applies_to_caller;
use super::{EVERYBODY, messages};

const LOSSES_MAX: usize = 1_000;
/// Limits the search for lost access: the most comparisons of two ACLs. `PLACES_MAX` limits the
/// combinations of principal, resource and host to evaluate.
const COMPARISONS_MAX: usize = 10_000_000;
const PLACES_MAX: usize = 200_000;
/// A placeholder that completes a prefix or wildcard to a resource name which no ACL names exactly.
const UNNAMED: &str = "\u{1}";

/// The caller who makes an ACL change.
#[derive(Clone, Debug)]
pub struct AclAuthor {
    pub identity: Identity,
    /// The caller's address, or `None` if only the broker knows it.
    pub address: Option<IpAddr>,
}

pub struct AclChange {
    /// The requested additions that do not exist yet.
    pub added: Vec<AclBinding>,
    /// The requested removals that currently exist.
    pub removed: Vec<AclBinding>,
    policy: AclPolicy,
    before: AclIndex,
    after: AclIndex,
}

/// A combination of caller, resource pattern and host at which access may be lost.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct AccessPlace<'a> {
    principal: &'a str,
    /// The principal of a group to which the caller is assumed to belong.
    member_of: Option<&'a str>,
    pattern: ResourcePattern,
    host: &'a str,
}

impl<'a> AccessPlace<'a> {
    fn of(acl: &'a AclBinding) -> Self {
        Self { principal: &acl.principal, member_of: None, pattern: ResourcePattern::of(acl), host: &acl.host }
    }
}

/// Decides whether a refusal after the change belongs in a list of losses.
type LossFilter = fn(&AccessPlace<'_>, &Verdict<'_>) -> bool;

impl AclChange {
    /// Creates a change against the current ACLs, which `index` holds and `exists` tests for. An ACL that is both
    /// removed and added is kept.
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

    /// Returns true if the author loses ALTER on the cluster, and with it the ability to revert the change. If its
    /// address is unknown, a loss at an address that a changed ACL names, or at an unnamed one, counts.
    pub fn locks_out(&self, author: &AclAuthor) -> bool {
        let named = self.added.iter().chain(&self.removed).filter_map(|acl| address_in(&acl.host));
        let addresses = author.address.map_or_else(|| named.chain([UNNAMED_ADDRESS]).collect(), |own| vec![own]);
        let mut callers = addresses.into_iter().map(|address| Caller { identity: &author.identity, address });
        callers.any(|caller| self.is_lost(caller, Operation::Alter, Resource::Cluster))
    }

    /// Returns the response for this change, without the list of lost access. Fails if the change locks out its author,
    /// unless `force` is set.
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

    /// Returns the access that was allowed before the change and is denied after it, and whether that list may be
    /// incomplete. `all` yields the ACLs before the change.
    pub fn losses<'a>(
        &'a self,
        all: impl Iterator<Item = &'a AclBinding>,
        author: Option<&'a AclAuthor>,
    ) -> (Vec<AccessLoss>, bool) {
        self.find_losses(all, author, |_, _| true)
    }

    /// Returns the access that the change gives to all users, or to anyone by removing a DENY. What a new ALLOW grants
    /// to the user or group that it names is left out. `all` yields the ACLs before the change.
    pub fn gains<'a>(&'a self, all: impl Iterator<Item = &'a AclBinding>) -> AccessGains {
        let reverse = Self {
            added: self.removed.clone(),
            removed: self.added.clone(),
            policy: self.policy.clone(),
            before: self.after.clone(),
            after: self.before.clone(),
        };
        let all_after = all.filter(|acl| self.removed.binary_search(acl).is_err()).chain(&self.added);
        let (gains, more) = reverse.find_losses(all_after, None, |place, refusal| {
            place.principal == EVERYBODY || matches!(refusal, Verdict::Acl(_))
        });
        AccessGains { gains, more }
    }

    fn find_losses<'a>(
        &self,
        all: impl Iterator<Item = &'a AclBinding>,
        author: Option<&AclAuthor>,
        is_listed: LossFilter,
    ) -> (Vec<AccessLoss>, bool) {
        let changed = || self.removed.iter().chain(&self.added);
        let is_open = self.policy.is_open_without_acls;
        // A plain grant or revocation does not depend on the other ACLs, of which there may be very many.
        let meets_others = |acl: &AclBinding| {
            acl.permission == AclPermission::Deny || acl.host.contains('/') || is_open && !is_single(acl)
        };
        let all: Vec<&AclBinding> = if changed().any(meets_others) { all.collect() } else { Vec::new() };

        let mut places = BTreeSet::from_iter(changed().map(AccessPlace::of));
        if is_open {
            let closed = self.added.iter().map(AccessPlace::of);
            places.extend(closed.map(|place| AccessPlace { principal: EVERYBODY, host: "*", ..place }));
        }
        let is_whole = self.add_denied_grants(&all, author, &mut places) && self.add_still_closed(&all, &mut places);

        // Wildcard and group ACLs also apply to the author, whose losses should be reported under its own name.
        if let Some(AclAuthor { identity, .. }) = author {
            let is_shared = |place: &&AccessPlace<'_>| {
                place.member_of.is_none() && (place.principal == EVERYBODY || identity.groups.contains(place.principal))
            };
            let shared = Vec::from_iter(places.iter().filter(is_shared).cloned());
            places.extend(shared.into_iter().map(|place| AccessPlace { principal: &identity.principal, ..place }));
        }

        // Within a range of addresses, a decision can change only where another range begins or has ended.
        let ranges = all.iter().copied().chain(&self.added).filter_map(|acl| bounds(&acl.host));
        let boundaries = BTreeSet::from_iter(ranges.flat_map(|(first, last)| [first, last.saturating_add(1)]));
        let mut losses = places.into_iter().filter_map(|place| self.loss_at(place, &boundaries, author, is_listed));
        (losses.by_ref().take(LOSSES_MAX).collect(), !is_whole || losses.next().is_some())
    }

    /// Adds to `places` each point where a new DENY overlaps an existing ALLOW. Returns false if a limit ended the
    /// search early.
    fn add_denied_grants<'a>(
        &'a self,
        all: &[&'a AclBinding],
        author: Option<&AclAuthor>,
        places: &mut BTreeSet<AccessPlace<'a>>,
    ) -> bool {
        let is_of_group = |acl: &AclBinding| !self.before.ignores_groups && group_name(&acl.principal).is_some();
        let denials = Vec::from_iter(self.added.iter().filter(|acl| acl.permission == AclPermission::Deny));
        let of_groups = Vec::from_iter(denials.iter().copied().filter(|denial| is_of_group(denial)));
        let mut by_principal = BTreeMap::<&str, Vec<&AclBinding>>::new();
        denials.iter().for_each(|denial| by_principal.entry(&denial.principal).or_default().push(denial));
        let of = |principal: &str| by_principal.get(principal).map_or(&[][..], Vec::as_slice);

        let mut comparisons = 0;
        for grant in all.iter().copied().filter(|acl| acl.permission == AclPermission::Allow) {
            let candidates = if *grant.principal == *EVERYBODY || is_of_group(grant) {
                [&denials[..], &[], &[]]
            } else {
                [of(&grant.principal), of(EVERYBODY), &of_groups[..]]
            };
            for denial in candidates.into_iter().flatten().copied() {
                comparisons += 1;
                let Some(narrower) = narrower(grant, denial) else { continue };
                for (principal, member_of) in callers_of_both(grant, denial, author) {
                    let at = |host| AccessPlace { principal, member_of, host, ..AccessPlace::of(narrower) };
                    places.extend([&*grant.host, &*denial.host].map(at));
                }
            }
            if comparisons > COMPARISONS_MAX || places.len() > PLACES_MAX {
                return false;
            }
        }
        true
    }

    /// Adds to `places` the resources within a removed prefix or wildcard that other ACLs keep closed, while the rest
    /// of it becomes open. Returns false if a limit ended the search early.
    fn add_still_closed<'a>(&'a self, all: &[&'a AclBinding], places: &mut BTreeSet<AccessPlace<'a>>) -> bool {
        let mut comparisons = 0;
        for wide in self.removed.iter().filter(|acl| self.policy.is_open_without_acls && !is_single(acl)) {
            let inner = all.iter().copied().chain(&self.added).filter_map(|other| narrower(wide, other));
            places.extend(inner.map(|acl| AccessPlace { pattern: ResourcePattern::of(acl), ..AccessPlace::of(wide) }));
            comparisons += all.len() + self.added.len();
            if comparisons > COMPARISONS_MAX || places.len() > PLACES_MAX {
                return false;
            }
        }
        true
    }

    fn loss_at(
        &self,
        place: AccessPlace<'_>,
        boundaries: &BTreeSet<u128>,
        author: Option<&AclAuthor>,
        is_listed: LossFilter,
    ) -> Option<AccessLoss> {
        let AccessPlace { principal, member_of, ref pattern, host } = place;
        let groups = Vec::from_iter(member_of.and_then(group_name).map(str::to_owned));
        let own = author.filter(|author| *author.identity.principal == *principal);
        let identity = own.map_or_else(|| subject(principal, &groups), |author| author.identity.clone());
        let name = match pattern.pattern {
            PatternKind::Prefixed => pattern.name.clone() + UNNAMED,
            PatternKind::Literal if pattern.name == "*" => UNNAMED.to_owned(),
            PatternKind::Literal => pattern.name.clone(),
        };
        let target = resource(pattern.kind, &name);

        let (first, last) = bounds(host)?;
        let mut operations = Vec::new();
        for operation in pattern.kind.operations() {
            let mut addresses = [first].into_iter().chain(boundaries.range(first..=last).copied());
            let is_lost = addresses.any(|bits| {
                let caller = Caller { identity: &identity, address: Ipv6Addr::from_bits(bits).to_canonical() };
                self.is_lost(caller, *operation, target)
                    && is_listed(&place, &deciding_verdict(&self.policy, &self.after, caller, *operation, target).2)
            });
            operations.extend(is_lost.then(|| operation.to_string()));
        }

        (!operations.is_empty()).then(|| AccessLoss {
            principal: principal.to_owned(),
            resource_type: pattern.kind.to_string(),
            resource_name: pattern.name.clone(),
            pattern: pattern.pattern.to_string(),
            host: host.to_owned(),
            operations,
            member_of: member_of.unwrap_or_default().to_owned(),
        })
    }

    fn is_lost(&self, caller: Caller<'_>, operation: Operation, resource: Resource<'_>) -> bool {
        let allows = |index| deciding_verdict(&self.policy, index, caller, operation, resource).2.is_allowed();
        // A client that skips the lookups needs no DESCRIBE, so the permission counts also where that is denied.
        let permits = |index| allows(index) || self.policy.decide(index, caller, operation, resource).is_allowed();
        allows(&self.before) && !allows(&self.after) || permits(&self.before) && !permits(&self.after)
    }
}

/// Returns the callers to whom both ACLs can apply, each as a principal and a group that it must belong to.
fn callers_of_both<'a>(
    grant: &'a AclBinding,
    denial: &'a AclBinding,
    author: Option<&AclAuthor>,
) -> Vec<(&'a str, Option<&'a str>)> {
    let granted = &*grant.principal;
    let denied = &*denial.principal;
    if granted == EVERYBODY {
        return vec![(denied, None)];
    }
    if denied == EVERYBODY || denied == granted {
        return vec![(granted, None)];
    }

    let (member, group) = if group_name(granted).is_some() { (denied, granted) } else { (granted, denied) };
    let mut callers = Vec::new();
    // The author's groups are known, so none is assumed for it.
    if author.is_none_or(|author| *author.identity.principal != *member) {
        callers.push((member, Some(group)));
    }
    if author.is_some_and(|author| [grant, denial].iter().all(|acl| applies_to_caller(acl, &author.identity))) {
        callers.push((granted, None));
    }
    callers
}

/// Returns true if the ACL names one resource, rather than a prefix or `*`.
fn is_single(acl: &AclBinding) -> bool {
    acl.pattern == PatternKind::Literal && *acl.resource_name != *"*"
}

/// Returns the ACL whose resource pattern is contained in the other's, or `None` if the patterns do not overlap.
fn narrower<'a>(one: &'a AclBinding, other: &'a AclBinding) -> Option<&'a AclBinding> {
    let includes = |outer: &AclBinding, inner: &AclBinding| {
        outer.resource_kind == inner.resource_kind
            && covers(outer.pattern, &outer.resource_name, &inner.resource_name)
            && !(is_single(outer) && inner.pattern == PatternKind::Prefixed)
    };
    if includes(one, other) { Some(other) } else { includes(other, one).then_some(one) }
}

/// Returns the IP address in an ACL's `host`, [`UNNAMED_ADDRESS`] for `*`, or `None` if it has none, as in a host name.
fn address_in(host: &str) -> Option<IpAddr> {
    if host == "*" { Some(UNNAMED_ADDRESS) } else { host_range(host).map(|range| range.addr()) }
}

/// Returns the first and the last address of an ACL's `host`, as IPv6 bits. One unnamed address stands for `*`.
fn bounds(host: &str) -> Option<(u128, u128)> {
    let (bits, width) = match address_in(host)? {
        IpAddr::V4(address) => (address.to_ipv6_mapped().to_bits(), 32_u32),
        IpAddr::V6(address) => (address.to_bits(), 128),
    };
    let prefix_length = host.split_once('/').and_then(|(_, length)| length.parse().ok()).unwrap_or(width);
    let mask = u128::MAX.checked_shr(128 - width.saturating_sub(prefix_length)).unwrap_or(0);
    Some((bits & !mask, bits | mask))
}
