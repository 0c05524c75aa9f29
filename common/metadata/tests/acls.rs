//! Decisions on ACLs: their agreement with a naive model, and their cost. A binary of its own, because it counts allocations.
//!
//! `ODRADEK_LONG=1 tests/cargo test --test acls -- --nocapture` prints the times with 100,000 ACLs.

// A global allocator cannot be written without.
#![allow(unsafe_code)]

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;
use std::hint::black_box;
use std::net::IpAddr;
use std::time::Instant;

use odradek_common::security::AclPermission::{Allow, Deny};
use odradek_common::security::PatternKind::{Literal, Prefixed};
use odradek_common::security::{
    AclBinding, AclPermission, Identity, Operation, PatternKind, Resource, ResourceKind, UserGroups,
};
use odradek_metadata::acls::{AclIndex, AclPolicy, Caller, Verdict};
use proptest::prelude::*;
use proptest::sample::select;

struct Counting;

thread_local! {
    static ALLOCATED_BYTES: Cell<usize> = const { Cell::new(0) };
}

// SAFETY: everything is the system allocator's; only the bytes are counted.
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        ALLOCATED_BYTES.set(ALLOCATED_BYTES.get() + layout.size());
        // SAFETY: the caller keeps `alloc`'s contract.
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        // SAFETY: the caller keeps `dealloc`'s contract.
        unsafe { System.dealloc(pointer, layout) }
    }
}

#[global_allocator]
static ALLOCATOR: Counting = Counting;

fn allocated_bytes(work: impl FnOnce()) -> usize {
    let before = ALLOCATED_BYTES.get();
    work();
    ALLOCATED_BYTES.get() - before
}

fn acl(permission: AclPermission, principal: &str, host: &str, operation: Operation, name: &str) -> AclBinding {
    let (pattern, name) = name.strip_suffix("...").map_or((Literal, name), |prefix| (Prefixed, prefix));
    AclBinding {
        resource_kind: ResourceKind::Topic,
        resource_name: name.into(),
        pattern,
        principal: principal.into(),
        host: host.into(),
        operation,
        permission,
    }
}

fn index_of<'a>(acls: impl IntoIterator<Item = &'a AclBinding>) -> AclIndex {
    let mut index = AclIndex::default();
    acls.into_iter().for_each(|acl| index.insert(acl));
    index
}

fn address(text: &str) -> IpAddr {
    text.parse().expect("an address")
}

// ---- the model: every ACL is looked at ----

const ADDRESSES: [&str; 3] = ["10.0.0.1", "10.0.1.1", "::1"];

/// Hosts of ACLs, with those of `ADDRESSES` that they match.
const HOSTS: [(&str, [bool; 3]); 8] = [
    ("*", [true, true, true]),
    ("10.0.0.1", [true, false, false]),
    ("10.0.0.0/24", [true, false, false]),
    ("10.0.0.7/24", [true, false, false]),
    ("10.0.0.0/8", [true, true, false]),
    ("0:0:0:0:0:0:0:1", [false, false, true]),
    ("::/0", [false, false, true]),
    ("example.org", [false, false, false]),
];

const NAMES: [&str; 9] = ["a", "ab", "abb", "abc", "ac", "b", "ba", "*", "hard"];

struct Model<'a> {
    acls: &'a [AclBinding],
    /// Those that name the caller, besides `User:*`.
    principals: Vec<&'a str>,
    /// An index into `ADDRESSES`.
    address: usize,
    is_open: bool,
}

impl Model<'_> {
    fn concerns(&self, acl: &AclBinding) -> bool {
        (*acl.principal == *"User:*" || self.principals.contains(&&*acl.principal))
            && HOSTS.iter().any(|(host, matched)| **host == *acl.host && matched[self.address])
    }

    fn allows(&self, wanted: Operation, resource: Resource<'_>) -> bool {
        let on_resource = self.acls.iter().filter(|acl| {
            acl.resource_kind == resource.kind()
                && match acl.pattern {
                    Literal => [resource.name(), "*"].contains(&&*acl.resource_name),
                    Prefixed => resource.name().starts_with(&*acl.resource_name),
                }
        });
        let has = |permission, operations: &[Operation]| {
            let mut acls = on_resource.clone().filter(|acl| acl.permission == permission && self.concerns(acl));
            acls.any(|acl| [wanted, Operation::All].contains(&acl.operation) || operations.contains(&acl.operation))
        };
        let implying: &[Operation] = match wanted {
            Operation::Describe => &[Operation::Read, Operation::Write, Operation::Delete, Operation::Alter],
            Operation::DescribeConfigs => &[Operation::AlterConfigs],
            _ => &[],
        };
        !has(Deny, &[]) && (has(Allow, implying) || (self.is_open && on_resource.count() == 0))
    }

    fn may_write_some_topic(&self) -> bool {
        let names = |permission, pattern| {
            let acls = self.acls.iter().filter(|acl| acl.resource_kind == ResourceKind::Topic && self.concerns(acl));
            let acls = acls.filter(|acl| [Operation::Write, Operation::All].contains(&acl.operation));
            let acls = acls.filter(|acl| (acl.permission, acl.pattern) == (permission, pattern));
            acls.map(|acl| &*acl.resource_name).collect::<Vec<_>>()
        };
        let is_free = |name: &&str| !names(Deny, Prefixed).iter().any(|prefix| name.starts_with(prefix));
        let denied = names(Deny, Literal);
        let allowed = names(Allow, Literal);
        let by_patterns = allowed.contains(&"*")
            || allowed.iter().any(|name| is_free(name) && !denied.contains(name))
            || names(Allow, Prefixed).iter().any(is_free);
        self.allows(Operation::Write, Resource::Topic("hardcode")) || (by_patterns && !denied.contains(&"*"))
    }
}

fn any_acl() -> impl Strategy<Value = AclBinding> {
    let kinds = select(&[ResourceKind::Topic, ResourceKind::Topic, ResourceKind::Topic, ResourceKind::Group][..]);
    let principals = select(&["User:alice", "User:*", "User:bob", "Group:*", "Group:a", "Group:b", "Group:c"][..]);
    let operations = prop_oneof![Just(Operation::Write), select(Operation::ALL)];
    let entry = (select(&[Allow, Allow, Deny][..]), principals, select(&HOSTS[..]), operations);
    (kinds, select(PatternKind::ALL), select(&NAMES[..]), entry).prop_map(
        |(resource_kind, pattern, name, (permission, principal, (host, _), operation))| AclBinding {
            resource_kind,
            pattern,
            ..acl(permission, principal, host, operation, name)
        },
    )
}

proptest! {
    #[test]
    fn decisions_agree_with_a_scan_of_all_acls(
        toggled in prop::collection::vec((any_acl(), any::<bool>()), 0..40),
        principal in select(&["User:alice", "Group:alice", "Group:a"][..]),
        groups in prop::sample::subsequence(vec!["Group:a", "Group:b", "Group:bob"], 0..=3),
        are_groups_active in prop::bool::weighted(0.8),
        at in 0..ADDRESSES.len(),
        is_open in any::<bool>(),
    ) {
        let toggled: std::collections::BTreeMap<_, _> = toggled.into_iter().collect();
        let mut index = index_of(toggled.keys().rev());
        let before = index.clone();
        toggled.iter().filter(|(_, stays)| !**stays).for_each(|(acl, _)| index.remove(acl));
        let acls: Vec<_> = toggled.iter().filter(|(_, stays)| **stays).map(|(acl, _)| acl.clone()).collect();
        prop_assert_eq!(&index, &index_of(&acls), "the history leaves no trace");
        prop_assert_eq!(&before, &index_of(toggled.keys()), "a clone does not change");

        index.ignores_groups = !are_groups_active;
        let mut principals = if are_groups_active { groups.clone() } else { Vec::new() };
        principals.extend((!are_groups_active || principal.starts_with("User:")).then_some(principal));
        let model = Model { acls: &acls, principals, address: at, is_open };
        let groups = UserGroups::of_names(groups.iter().map(|group| &group["Group:".len()..]));
        let identity = Identity { groups, ..Identity::of_principal(principal) };
        let policy = AclPolicy { is_open_without_acls: is_open, ..AclPolicy::default() };
        let caller = Caller { identity: &identity, address: address(ADDRESSES[at]) };
        for name in NAMES.into_iter().chain(["", "abcd", "c"]) {
            for resource in [Resource::Topic(name), Resource::Group(name)] {
                for operation in resource.kind().operations() {
                    let verdict = policy.decide(&index, caller, *operation, resource);
                    prop_assert_eq!(verdict.is_allowed(), model.allows(*operation, resource), "{} {:?}", operation, resource);
                }
            }
        }
        prop_assert_eq!(policy.may_write_some_topic(&index, caller), model.may_write_some_topic());
    }
}

#[test]
fn a_decision_for_many_groups_allocates_nothing() {
    let team = |number| format!("team-{number}");
    let acls = (0..500).map(|number| {
        acl(Allow, &format!("Group:{}", team(number)), "*", Operation::Write, &format!("{}....", team(number)))
    });
    let mut index = index_of(&Vec::from_iter(acls));
    index.insert(&acl(Deny, "Group:team-3", "*", Operation::All, "team-7.secret"));
    let identity = Identity { groups: UserGroups::of_names((0..200).map(team)), ..Identity::of_user("alice") };
    let caller = Caller { identity: &identity, address: address("::1") };
    let policy = AclPolicy::default();
    let allows = |topic| policy.decide(&index, caller, Operation::Write, Resource::Topic(topic)).is_allowed();
    let bytes = allocated_bytes(|| {
        assert_eq!(["team-7.orders", "team-7.secret", "team-200.orders"].map(allows), [true, false, false]);
        assert!(policy.may_write_some_topic(&index, caller));
    });
    assert_eq!(bytes, 0);
}

#[test]
fn super_users_and_nodes_keep_their_rights_against_a_deny() {
    let everything = acl(Deny, "User:*", "*", Operation::All, "*");
    let kinds = [ResourceKind::Cluster, ResourceKind::Topic, ResourceKind::Group];
    let index = index_of(&kinds.map(|resource_kind| AclBinding { resource_kind, ..everything.clone() }));
    let policy = AclPolicy { super_users: ["User:admin".to_owned()].into(), is_open_without_acls: true };
    let node = |name: &str| Identity { node: name.parse().ok(), ..Identity::of_user("CN=node") };
    for (identity, operation, resource, expected) in [
        (Identity::of_user("admin"), Operation::Delete, Resource::Topic("t"), true),
        (Identity::of_user("Admin"), Operation::Delete, Resource::Topic("t"), false),
        (node("controller:1"), Operation::Alter, Resource::Cluster, true),
        (node("broker:1"), Operation::ClusterAction, Resource::Cluster, true),
        (node("broker:1"), Operation::Describe, Resource::Topic("t"), true),
        (node("broker:1"), Operation::Describe, Resource::Group("g"), true),
        (node("broker:1"), Operation::Read, Resource::Group("g"), false),
        (node("broker:1"), Operation::Alter, Resource::Cluster, false),
        (node("broker:1"), Operation::Write, Resource::Topic("t"), false),
        (node("none"), Operation::ClusterAction, Resource::Cluster, false),
    ] {
        let verdict =
            policy.decide(&index, Caller { identity: &identity, address: address("::1") }, operation, resource);
        assert_eq!(verdict.is_allowed(), expected, "{identity:?} {operation} {resource:?}");
    }
}

#[test]
fn a_denial_names_its_acl() {
    let index = index_of(&[
        acl(Allow, "User:alice", "*", Operation::Read, "payments"),
        acl(Deny, "User:*", "10.0.0.0/8", Operation::All, "pay..."),
    ]);
    let rule = |from: &str, operation| {
        let caller = Caller { identity: &Identity::of_user("alice"), address: address(from) };
        let verdict = AclPolicy::default().decide(&index, caller, operation, Resource::Topic("payments"));
        verdict.denial(operation, Resource::Topic("payments")).map(|denial| denial.rule().to_string())
    };
    let expected = "DENY ALL to User:* from 10.0.0.0/8 on TOPIC:PREFIXED:pay";
    assert_eq!(rule("::ffff:10.1.2.3", Operation::Read).as_deref(), Some(expected));
    assert_eq!(rule("11.1.2.3", Operation::Write).as_deref(), Some("no ACL allows it"));
    assert_eq!(rule("11.1.2.3", Operation::Read), None);
}

/// The principal, the address and the topic of the n-th ACL.
type Shape = fn(usize) -> (usize, usize, usize);

#[test]
fn decisions_allocate_nothing_and_changes_little_among_many_acls() {
    let count = if std::env::var_os("ODRADEK_LONG").is_some() { 100_000 } else { 10_000 };
    let shapes: [(&str, Shape, &str); 5] = [
        ("1,000 principals", |n| (n % 1_000, 0, n), ""),
        ("one principal", |n| (0, 0, n), ""),
        ("one principal, prefixes", |n| (0, 0, n), "..."),
        ("one topic", |n| (n, 0, 0), ""),
        ("one principal and topic, many hosts", |n| (0, n, 0), ""),
    ];
    for (label, shape, pattern) in shapes {
        let rows = (0..count).map(shape).map(|(user, host, topic)| {
            let address = IpAddr::from((0x0a00_0000 + host as u32).to_be_bytes());
            (Identity::of_user(&format!("service-{user}")), address, format!("company.department.events-{topic}"))
        });
        let rows: Vec<_> = rows.collect();
        let binding = |(identity, address, topic): &(Identity, IpAddr, String)| {
            acl(Allow, &identity.principal, &address.to_string(), Operation::Write, &format!("{topic}{pattern}"))
        };
        let acls: Vec<_> = rows.iter().map(binding).collect();
        let index = index_of(&acls);
        let policy = AclPolicy { is_open_without_acls: true, ..AclPolicy::default() };

        let began = Instant::now();
        let for_decisions = allocated_bytes(|| {
            // The stride defeats the processor's caches.
            for (identity, address, topic) in (0..count).map(|n| &rows[n * 7_919 % count]) {
                let caller = Caller { identity, address: *address };
                let topic = Resource::Topic(topic);
                assert!(black_box(policy.decide(&index, caller, Operation::Write, topic)).is_allowed());
                assert_eq!(black_box(policy.decide(&index, caller, Operation::Read, topic)), Verdict::Closed);
            }
        });
        let decision_ns = began.elapsed().as_nanos() / (2 * count as u128);
        assert_eq!(for_decisions, 0, "{label}");
        let (identity, address, _) = &rows[count / 2];
        let caller = Caller { identity, address: *address };
        let for_any_topic = allocated_bytes(|| assert!(AclPolicy::default().may_write_some_topic(&index, caller)));
        assert_eq!(for_any_topic, 0, "{label}");

        let for_change = allocated_bytes(|| index.clone().remove(&acls[count / 2]));
        assert!(for_change < 16 * 1024, "{label}: {for_change} bytes");
        println!("{count} ACLs, {label}: {decision_ns} ns for a decision, {for_change} bytes for a change");
    }
}
