//! An index of the ACLs, and authorization by the rules of Kafka's `StandardAuthorizer`.
//!
//! [`AclIndex`] finds the ACLs for one caller and resource without a scan. It is keyed by resource type, principal,
//! operation, name and address, in that order. [`AclPolicy`] adds the authorizer's settings, and returns a [`Verdict`].
//!
//! An authorization check allocates nothing. Its time depends on the length of the name, and hardly on the number of
//! ACLs. A caller may belong to a thousand user groups, so a check starts from the few groups that the resource's ACLs
//! name.

mod hosts;
mod policy;
mod prefix_tree;

use std::sync::Arc;

use imbl::OrdMap;
use odradek_common::security::{
    AclBinding, AclPermission, Identity, Operation, PatternKind, ResourceKind, UserGroups, group_name,
};

use self::hosts::HostKey;
pub use self::hosts::{
    InvalidRange, check_range, host_address, host_range, host_text, is_same_host, matches_no_client,
};
pub use self::policy::{AclPolicy, Caller, Denial, MatchedAcl, Verdict};
use self::prefix_tree::PrefixTree;
/// The client of a request that a broker forwards.
pub use odradek_proto::broker::RequestContext as ForwardedSender;

/// The literal name that matches every resource.
const ANY_NAME: &str = "*";

/// The principal that matches every caller, also of another type.
const ANY_PRINCIPAL: &str = "User:*";

/// The ACLs of a cluster, indexed for authorization checks. Clones share their data.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub struct AclIndex {
    kinds: OrdMap<ResourceKind, Arc<KindAcls>>,
    /// True for the ACLs of Apache Kafka, which cannot match a caller by its user groups.
    pub ignores_groups: bool,
}

/// The ACLs of one kind of resource. Never empty.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
struct KindAcls {
    /// The ACLs of each principal, sorted by permission and operation.
    principals: OrdMap<Arc<str>, Arc<Vec<OperationAcls>>>,
    /// The number of ACLs on each pattern, for `allow.everyone.if.no.acl.found`.
    counts: Patterns<usize>,
    /// For each resource pattern, the user groups that have ACLs on it.
    groups: Patterns<NamedGroups>,
}

/// A sorted, non-empty list of user group principals, each with its number of ACLs.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
struct NamedGroups(Arc<Vec<(Arc<str>, usize)>>);

/// The ACLs of one principal that allow, or deny, one operation.
#[derive(Clone, PartialEq, Eq, Debug)]
struct OperationAcls {
    permission: AclPermission,
    operation: Operation,
    patterns: Patterns<PatternAcls>,
}

/// ACLs that differ only in their host.
#[derive(Clone, PartialEq, Eq, Debug)]
struct PatternAcls {
    name: Arc<str>,
    /// The number of ACLs for each range: `10.0.0.0/8` and `10.0.0.1/8` are two ACLs with one range.
    hosts: PrefixTree<usize>,
}

/// A map from resource name patterns, literal or prefixed, to values.
#[derive(Clone, PartialEq, Eq, Debug)]
struct Patterns<V> {
    literal: PrefixTree<V>,
    prefixed: PrefixTree<V>,
}

impl AclIndex {
    pub fn is_empty(&self) -> bool {
        self.kinds.is_empty()
    }

    /// Adds an ACL that the index does not contain.
    pub fn insert(&mut self, acl: &AclBinding) {
        let name = acl.resource_name.as_bytes();
        let kind = Arc::make_mut(self.kinds.entry(acl.resource_kind).or_default());
        *kind.counts.of_mut(acl.pattern).entry(name).get_or_insert(0) += 1;
        // An ACL whose host cannot be parsed matches no caller. It is still counted above, so that its resource is not
        // treated as having no ACLs.
        let Some(host) = HostKey::of_acl(&acl.host) else { return };
        if group_name(&acl.principal).is_some() {
            kind.groups.of_mut(acl.pattern).entry(name).get_or_insert_default().add(&acl.principal);
        }
        let operations = Arc::make_mut(kind.principals.entry(acl.principal.clone()).or_default());
        let at = position(operations, acl).unwrap_or_else(|at| {
            let permission = acl.permission;
            let operation = acl.operation;
            operations.reserve_exact(1);
            operations.insert(at, OperationAcls { permission, operation, patterns: Patterns::default() });
            at
        });
        let new = || PatternAcls { name: acl.resource_name.clone(), hosts: PrefixTree::default() };
        let pattern = operations[at].patterns.of_mut(acl.pattern).entry(name).get_or_insert_with(new);
        *pattern.hosts.entry(host.as_bytes()).get_or_insert(0) += 1;
    }

    /// Removes an ACL that the index contains.
    pub fn remove(&mut self, acl: &AclBinding) {
        let Some(kind) = self.kinds.get_mut(&acl.resource_kind).map(Arc::make_mut) else { return };
        kind.counts.of_mut(acl.pattern).retain_at(acl.resource_name.as_bytes(), decrement);
        kind.remove_of_principal(acl);
        if kind.counts.is_empty() {
            self.kinds.remove(&acl.resource_kind);
        }
    }

    fn of_kind(&self, kind: ResourceKind) -> Option<&KindAcls> {
        self.kinds.get(&kind).map(|acls| &**acls)
    }
}

impl KindAcls {
    fn remove_of_principal(&mut self, acl: &AclBinding) {
        let Some(host) = HostKey::of_acl(&acl.host) else { return };
        let Some(operations) = self.principals.get_mut(&acl.principal).map(Arc::make_mut) else { return };
        let Ok(at) = position(operations, acl) else { return };
        if group_name(&acl.principal).is_some() {
            self.groups
                .of_mut(acl.pattern)
                .retain_at(acl.resource_name.as_bytes(), |named| named.remove(&acl.principal));
        }
        operations[at].patterns.of_mut(acl.pattern).retain_at(acl.resource_name.as_bytes(), |pattern| {
            pattern.hosts.retain_at(host.as_bytes(), decrement);
            !pattern.hosts.is_empty()
        });
        if operations[at].patterns.is_empty() {
            operations.remove(at);
        }
        if operations.is_empty() {
            self.principals.remove(&acl.principal);
        }
    }

    /// The ACLs of these principals, each with its principal.
    fn of_principals<'a, 'p>(
        &'a self,
        principals: impl Iterator<Item = &'p str>,
    ) -> impl Iterator<Item = (&'a Arc<str>, &'a OperationAcls)> {
        let found = principals.filter_map(|principal| self.principals.get_key_value(principal));
        found.flat_map(|(principal, all)| all.iter().map(move |acls| (principal, acls)))
    }

    /// Returns the caller's principals that may have an ACL on the resource with this name. A group may appear more
    /// than once.
    fn principals_at<'a>(&'a self, caller: CallerPrincipals<'a>, name: &'a str) -> impl Iterator<Item = &'a str> {
        let groups = caller
            .groups
            .into_iter()
            .flat_map(move |own| self.groups.matching(name).flat_map(move |(_, named)| named.among(own)));
        caller.users().chain(groups)
    }
}

/// The principals by which ACLs can name one caller.
#[derive(Clone, Copy)]
struct CallerPrincipals<'a> {
    own: Option<&'a str>,
    /// The caller's user groups, or `None` if it has none or they are ignored.
    groups: Option<&'a UserGroups>,
}

impl<'a> CallerPrincipals<'a> {
    fn of(identity: &'a Identity, index: &AclIndex) -> Self {
        // A delegation token's owner may have any principal type. A token owned by `Group:x` must not get that group's
        // permissions.
        let poses_as_group = !index.ignores_groups && group_name(&identity.principal).is_some();
        Self {
            own: (!poses_as_group).then_some(&*identity.principal),
            groups: (!index.ignores_groups && !identity.groups.is_empty()).then_some(&identity.groups),
        }
    }

    fn users(self) -> impl Iterator<Item = &'a str> {
        self.own.into_iter().chain([ANY_PRINCIPAL])
    }

    fn all(self) -> impl Iterator<Item = &'a str> {
        self.users().chain(self.groups.into_iter().flat_map(|groups| groups.iter()))
    }
}

impl NamedGroups {
    fn position(&self, group: &str) -> Result<usize, usize> {
        self.0.binary_search_by(|(named, _)| (**named).cmp(group))
    }

    fn add(&mut self, group: &Arc<str>) {
        match self.position(group) {
            Ok(at) => Arc::make_mut(&mut self.0)[at].1 += 1,
            Err(at) => Arc::make_mut(&mut self.0).insert(at, (group.clone(), 1)),
        }
    }

    /// Returns whether any group remains.
    fn remove(&mut self, group: &str) -> bool {
        if let Ok(at) = self.position(group) {
            let all = Arc::make_mut(&mut self.0);
            if !decrement(&mut all[at].1) {
                all.remove(at);
            }
        }
        !self.0.is_empty()
    }

    /// Returns the groups that are also among the caller's `own`. Only the smaller set is iterated.
    fn among<'a>(&'a self, own: &'a UserGroups) -> impl Iterator<Item = &'a str> {
        let (named_walked, own_walked) = if self.0.len() <= own.len() { (usize::MAX, 0) } else { (0, usize::MAX) };
        let named =
            self.0.iter().take(named_walked).map(|(group, _)| &**group).filter(move |group| own.contains(group));
        named.chain(own.iter().take(own_walked).filter(move |group| self.position(group).is_ok()))
    }
}

fn position(operations: &[OperationAcls], acl: &AclBinding) -> Result<usize, usize> {
    operations.binary_search_by_key(&(acl.permission, acl.operation), |acls| (acls.permission, acls.operation))
}

/// Decrements `count`, and returns true if it is still above zero.
fn decrement(count: &mut usize) -> bool {
    *count -= 1;
    *count > 0
}

impl PatternAcls {
    /// Returns the key length of the widest host range that contains this address, or `None` if none does.
    fn range_of(&self, address: &HostKey) -> Option<usize> {
        self.hosts.prefixes_of(address.as_bytes()).next().map(|(length, _)| length)
    }
}

impl<V> Default for Patterns<V> {
    fn default() -> Self {
        Self { literal: PrefixTree::default(), prefixed: PrefixTree::default() }
    }
}

impl<V> Patterns<V> {
    fn is_empty(&self) -> bool {
        self.literal.is_empty() && self.prefixed.is_empty()
    }

    fn of_mut(&mut self, pattern: PatternKind) -> &mut PrefixTree<V> {
        match pattern {
            PatternKind::Literal => &mut self.literal,
            PatternKind::Prefixed => &mut self.prefixed,
        }
    }

    /// The values of the patterns that match this name.
    fn matching<'a>(&'a self, name: &str) -> impl Iterator<Item = (PatternKind, &'a V)> {
        let literal = [name, ANY_NAME].into_iter().filter_map(|name| self.literal.get(name.as_bytes()));
        let prefixed = self.prefixed.prefixes_of(name.as_bytes());
        literal
            .map(|value| (PatternKind::Literal, value))
            .chain(prefixed.map(|(_, value)| (PatternKind::Prefixed, value)))
    }

    fn all(&self) -> impl Iterator<Item = (PatternKind, &V)> {
        let literal = self.literal.values().map(|value| (PatternKind::Literal, value));
        literal.chain(self.prefixed.values().map(|value| (PatternKind::Prefixed, value)))
    }
}
