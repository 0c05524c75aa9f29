//! Losses, lockouts, pages and flags, on ACLs that are written as `PERMISSION USER OPERATION TYPE NAME HOST`.

use std::collections::BTreeSet;

use odradek_common::security::{
    AclBinding, AclPermission, Identity, Operation, ResourceKind, ScramMechanism, UserGroups,
};
use odradek_metadata::acls::{AclIndex, AclPolicy, Caller};
use odradek_proto::admin::ListAclsRequest;

use super::change::{AclAuthor, AclChange};
use super::decision;
use super::messages::{self, named};
use super::rights::{self, ResourcePattern};
use super::selection;
use super::users::{PasswordTerms, UserMechanisms, UserRefusal};

fn acls(lines: &str) -> BTreeSet<AclBinding> {
    let acl = |line: &str| {
        let words: Vec<_> = line.split_whitespace().collect();
        let kind = named(ResourceKind::ALL, words[3]).expect("a type");
        let pattern = ResourcePattern::parse(kind, words[4], None).expect("a name");
        let right = (pattern, rights::operation(words[2]).expect("an operation"));
        let permission = named(AclPermission::ALL, words[0]).expect("a permission");
        let host = words.get(5).unwrap_or(&"*").to_string();
        rights::bindings(&[right].into(), &rights::principal(words[1]).expect("a principal"), &[host], permission)
    };
    lines.split(';').filter(|line| !line.is_empty()).flat_map(acl).collect()
}

fn change(present: &BTreeSet<AclBinding>, add: &str, remove: &str, is_open: bool) -> AclChange {
    let policy = AclPolicy { super_users: ["User:root".to_owned()].into(), is_open_without_acls: is_open };
    let mut index = AclIndex::default();
    present.iter().for_each(|acl| index.insert(acl));
    AclChange::new(&policy, &index, |acl| present.contains(acl), &acls(add), &acls(remove))
}

fn author(name: &str, address: &str) -> AclAuthor {
    AclAuthor { identity: Identity::of_user(name), address: address.parse().ok() }
}

#[test]
fn a_loss_is_what_was_allowed_and_is_refused_now() {
    // The open cluster still allows CREATE and DELETE.
    let all = "READ,WRITE,ALTER,DESCRIBE,DESCRIBE_CONFIGS,ALTER_CONFIGS";
    let closed = format!("User:* topic t * {all};User:me topic t * {all}");
    for (present, add, remove, is_open, expected) in [
        ("ALLOW a read TOPIC t", "", "ALLOW a read TOPIC t", false, "User:a topic t * READ,DESCRIBE"),
        ("ALLOW a read TOPIC t;ALLOW * read TOPIC *", "", "ALLOW a read TOPIC t", false, ""),
        ("ALLOW a read TOPIC t;ALLOW a write TOPIC t*", "", "ALLOW a read TOPIC t", false, "User:a topic t * READ"),
        ("ALLOW a read TOPIC t", "ALLOW a read TOPIC t*", "ALLOW a read TOPIC t", false, ""),
        ("ALLOW a read TOPIC t;ALLOW b read TOPIC u", "DENY * read TOPIC t*", "", false, "User:a topic t * READ"),
        ("ALLOW a read TOPIC t*", "DENY a read TOPIC t", "", false, "User:a topic t * READ"),
        ("ALLOW * read GROUP *", "DENY a read GROUP g*", "", false, "User:a group g* * READ"),
        ("ALLOW a read TOPIC t 10.0.0.0/8", "DENY a read TOPIC *", "", false, "User:a topic t 10.0.0.0/8 READ"),
        ("ALLOW a read TOPIC t", "DENY a read TOPIC t 10.1.2.3", "", false, "User:a topic t 10.1.2.3 READ"),
        ("ALLOW a read TOPIC t", "DENY a describe TOPIC t", "", false, "User:a topic t * READ,DESCRIBE"),
        ("ALLOW a all CLUSTER kafka-cluster;ALLOW a delete TOPIC t", "DENY a delete TOPIC t", "", false, ""),
        ("ALLOW a create CLUSTER kafka-cluster;ALLOW a create TOPIC t*", "", "ALLOW a create TOPIC t*", false, ""),
        ("ALLOW a delete TOPIC t", "DENY a delete TOPIC t", "", false, "User:a topic t * DELETE"),
        ("ALLOW root read TOPIC t", "DENY * all TOPIC *", "", false, ""),
        ("DENY a read TOPIC t", "ALLOW b read TOPIC t", "DENY a read TOPIC t", false, ""),
        ("", "ALLOW a all TOPIC t", "", true, closed.as_str()),
        ("ALLOW a read TOPIC t", "", "ALLOW a read TOPIC t", true, ""),
        (
            "ALLOW a read TOPIC t*;DENY b all TOPIC tt",
            "",
            "ALLOW a read TOPIC t*",
            true,
            "User:a topic tt * READ,DESCRIBE",
        ),
        (
            "ALLOW a read TOPIC t 10.0.0.0/8",
            "ALLOW a read TOPIC t 10.0.0.0/16",
            "ALLOW a read TOPIC t 10.0.0.0/8",
            false,
            "User:a topic t 10.0.0.0/8 READ,DESCRIBE",
        ),
        ("ALLOW Group:g read TOPIC t", "DENY a read TOPIC t", "", false, "User:a topic t * READ"),
    ] {
        let present = acls(present);
        let change = change(&present, add, remove, is_open);
        let (losses, more) = change.losses(present.iter(), Some(&author("me", "")));
        let lines = losses.iter().map(|loss| {
            let pattern = messages::lost_pattern(loss).expect("known").text();
            format!("{} {pattern} {} {}", loss.principal, loss.host, loss.operations.join(","))
        });
        assert_eq!((Vec::from_iter(lines).join(";"), more), (expected.to_owned(), false), "+{add} -{remove}");
    }
}

#[test]
fn a_preview_mentions_the_cluster_where_that_can_overrule_it() {
    for (add, remove, expected) in [
        ("DENY a delete TOPIC t", "", true),
        ("DENY a all TOPIC t*", "", true),
        ("", "ALLOW a create TOPIC t", true),
        ("ALLOW a delete TOPIC t", "", false),
        ("DENY a read TOPIC t;DENY a delete GROUP g", "", false),
    ] {
        let outcome = change(&acls(remove), add, remove, false).outcome(None, false).expect("no author");
        assert_eq!(decision::yields_to_cluster(&outcome), expected, "+{add} -{remove}");
    }
}

#[test]
fn a_gain_is_listed_if_it_reaches_everybody_or_lifts_a_denial() {
    for (present, add, remove, is_open, expected) in [
        ("ALLOW a read TOPIC t", "", "ALLOW a read TOPIC t", true, "User:*"),
        ("ALLOW a read TOPIC t", "", "ALLOW a read TOPIC t", false, ""),
        ("ALLOW a read TOPIC t;ALLOW b read TOPIC *", "", "ALLOW a read TOPIC t", true, ""),
        ("", "ALLOW a read TOPIC t", "", false, ""),
        ("", "ALLOW * read TOPIC t", "", false, "User:*"),
        ("ALLOW a read TOPIC t*;DENY * read TOPIC t", "", "DENY * read TOPIC t", false, "User:a"),
        ("DENY a read TOPIC t", "", "DENY a read TOPIC t", false, ""),
    ] {
        let present = acls(present);
        let gains = change(&present, add, remove, is_open).gains(present.iter()).gains;
        assert_eq!(String::from_iter(gains.into_iter().map(|gain| gain.principal)), expected, "+{add} -{remove}");
    }
}

#[test]
fn a_check_names_the_other_permission_that_decides() {
    for (present, question, expected) in [
        ("ALLOW a create CLUSTER kafka-cluster;DENY a all TOPIC t", "create TOPIC t", "true CREATE CLUSTER"),
        ("ALLOW a all CLUSTER kafka-cluster", "delete TOPIC t", "true DELETE CLUSTER"),
        ("ALLOW a all CLUSTER kafka-cluster;ALLOW a create TOPIC t", "create TOPIC t", "true"),
        ("ALLOW a all CLUSTER kafka-cluster", "delete GROUP g", "false"),
        ("ALLOW a read TOPIC t;DENY * describe TOPIC *", "read TOPIC t", "false DESCRIBE TOPIC"),
        ("DENY * describe TOPIC *", "read TOPIC t", "false"),
        (
            "ALLOW a two-phase-commit TRANSACTIONAL_ID x",
            "two-phase-commit TRANSACTIONAL_ID x",
            "false WRITE TRANSACTIONAL_ID",
        ),
        ("ALLOW a write TOPIC t", "idempotent-write CLUSTER kafka-cluster", "true"),
    ] {
        let mut index = AclIndex::default();
        acls(present).iter().for_each(|acl| index.insert(acl));
        let asked = acls(&format!("ALLOW a {question}"));
        let wanted = Vec::from_iter(asked.iter().map(|acl| (ResourcePattern::of(acl), acl.operation)));
        let caller = Caller { identity: &Identity::of_user("a"), address: decision::UNNAMED_ADDRESS };
        let decided = decision::decide(&AclPolicy::default(), &index, caller, &wanted).remove(0);
        let by = decided.decided_by.map(|by| format!(" {} {}", by.operation, by.resource_type)).unwrap_or_default();
        assert_eq!(format!("{}{by}", decided.allowed), expected, "{present}: {question}");
    }
}

#[test]
fn only_force_takes_alter_on_the_cluster_from_the_author() {
    const OWN: &str = "ALLOW me alter CLUSTER kafka-cluster";
    const NEAR: &str = "DENY * all CLUSTER kafka-cluster 10.0.0.0/8";
    for (present, add, remove, is_open, by, expected) in [
        (OWN, "", OWN, false, author("me", ""), true),
        (OWN, "ALLOW me all CLUSTER kafka-cluster", OWN, false, author("me", ""), false),
        (OWN, NEAR, "", false, author("me", "10.1.2.3"), true),
        (OWN, NEAR, "", false, author("me", "192.0.2.1"), false),
        (OWN, NEAR, "", false, author("me", ""), true),
        (OWN, NEAR, "", false, author("root", "10.1.2.3"), false),
        ("", "ALLOW other describe CLUSTER kafka-cluster", "", true, author("me", ""), true),
    ] {
        let change = change(&acls(present), add, remove, is_open);
        assert_eq!(change.outcome(Some(&by), false).is_err(), expected, "+{add} -{remove} {by:?}");
        assert_eq!(change.outcome(Some(&by), true).expect("forced").locks_out_caller, expected);
    }
}

#[test]
fn losses_and_the_guard_count_the_groups_of_the_author() {
    const OPS: &str = "ALLOW Group:ops alter CLUSTER kafka-cluster";
    const OWN: &str = "ALLOW me alter CLUSTER kafka-cluster";
    let mut by = author("me", "");
    by.identity.groups = UserGroups::of_names(["ops", "dev"]);
    let both = format!("{OPS};{OWN}");
    for (present, add, remove, losers, locks_out) in [
        (OPS, "", OPS, "Group:ops User:me", true),
        (&*both, "", OPS, "Group:ops", false),
        (&*both, "", OWN, "", false),
        (OPS, "DENY Group:dev alter CLUSTER kafka-cluster", "", "Group:dev User:me", true),
        (OPS, "DENY Group:other alter CLUSTER kafka-cluster", "", "Group:other", false),
        ("ALLOW Group:ops read TOPIC t", "DENY Group:dev read TOPIC *", "", "Group:dev User:me", false),
        ("ALLOW * read TOPIC t", "DENY Group:other read TOPIC *", "", "Group:other", false),
    ] {
        let present = acls(present);
        let change = change(&present, add, remove, false);
        let principals =
            Vec::from_iter(change.losses(present.iter(), Some(&by)).0.into_iter().map(|loss| loss.principal));
        assert_eq!((&*principals.join(" "), change.locks_out(&by)), (losers, locks_out), "+{add} -{remove}");
    }
}

#[test]
fn a_new_acl_of_a_group_has_no_wildcard() {
    assert_eq!(rights::principal("group:/a b").as_deref(), Ok("Group:/a b"));
    assert!(["Group:", "Group:*", "Group:team-*"].iter().all(|typed| rights::principal(typed).is_err()));
    assert_eq!(rights::stored_principal("Group:*").as_deref(), Ok("Group:*"));
}

#[test]
fn a_long_list_of_losses_says_that_it_is_cut() {
    let present = acls(&String::from_iter((0..1_001).map(|user| format!("ALLOW u{user} read TOPIC t;"))));
    let change = change(&present, "DENY * read TOPIC t", "", false);
    let (losses, more) = change.losses(present.iter(), None);
    assert_eq!((losses.len(), more), (1_000, true));
}

#[test]
fn pages_count_the_selected_acls() {
    let all = acls("ALLOW a read TOPIC t;ALLOW * read TOPIC t*;ALLOW Bob read TOPIC u;ALLOW a read GROUP t");
    let page = |request| {
        let page = selection::page(all.iter(), &request);
        assert_eq!(page.total, 4);
        (String::from_iter(page.acls.iter().map(|acl| &acl.principal[5..])), page.selected, page.more)
    };
    let first = ListAclsRequest { limit: 2, ..Default::default() };
    let after = all.iter().nth(1).map(messages::of_acl);
    assert_eq!(page(first.clone()), ("a*".to_owned(), 4, true));
    assert_eq!(page(ListAclsRequest { after, ..first.clone() }), ("Boba".to_owned(), 4, false));
    assert_eq!(page(ListAclsRequest { skip: 3, ..first.clone() }), ("a".to_owned(), 4, false));
    assert_eq!(page(ListAclsRequest { search: "bOB".into(), ..first.clone() }), ("Bob".to_owned(), 1, false));
    assert_eq!(page(ListAclsRequest { principal: "User:a".into(), ..first.clone() }), ("a*".to_owned(), 3, true));
    let named = ListAclsRequest { resource_type: "TOPIC".into(), resource_name: "tt".into(), ..first };
    assert_eq!(page(named), ("*".to_owned(), 1, false));
}

#[test]
fn flags_name_exactly_their_rights() {
    let literal = ResourcePattern::single(odradek_common::security::Resource::Group("-a*"));
    let of_acls = acls("ALLOW a read TOPIC t*;ALLOW a read GROUP g;ALLOW a delete GROUP g;ALLOW a read TOPIC u");
    let mut wanted = Vec::from_iter(of_acls.iter().map(|acl| (ResourcePattern::of(acl), acl.operation)));
    wanted.push((literal, Operation::Read));
    let expected = [
        "--operation read --topic 't*' --topic u",
        "--operation read '--group=-a*' --resource-pattern-type literal",
        "--operation read,delete --group g",
    ];
    assert_eq!(rights::grant_flags(&wanted), expected);
}

#[test]
fn words_get_kafkas_spelling() {
    for (typed, meant) in [
        ("alice", "User:alice"),
        ("user:alice", "User:alice"),
        ("*", "User:*"),
        ("CN=a:b,O=c", "User:CN=a:b,O=c"),
        ("system:serviceaccount:a", "User:system:serviceaccount:a"),
        ("Group:staff", "Group:staff"),
    ] {
        assert_eq!(rights::principal(typed).as_deref(), Ok(meant));
    }
    assert!(rights::principal("").is_err() && rights::principal("User:").is_err());
    for typed in ["describe-configs", "DescribeConfigs", "DESCRIBE_CONFIGS"] {
        assert_eq!(rights::operation(typed), Ok(Operation::DescribeConfigs));
    }
    assert_eq!(rights::host("::1").expect("an address"), "0:0:0:0:0:0:0:1");
    assert!(rights::host("localhost").is_err() && rights::host("10.0.0.0/33").is_err());
    assert!(rights::operation("produce").is_err());
}

#[test]
fn a_new_password_replaces_that_of_every_mechanism() {
    use ScramMechanism::{Sha256, Sha512};
    let terms = |is_new, mechanisms| PasswordTerms { user: "a".to_owned(), is_new, mechanisms, iterations: None };
    let current = UserMechanisms::from([(Sha256, 8_192)]);
    assert_eq!(terms(true, vec![]).mechanisms_after([].into()), Ok([(Sha256, 4_096), (Sha512, 4_096)].into()));
    assert_eq!(
        terms(false, vec![Sha512]).mechanisms_after(current.clone()),
        Ok([(Sha256, 8_192), (Sha512, 4_096)].into())
    );
    assert_eq!(terms(true, vec![]).mechanisms_after(current), Err(UserRefusal::Exists("a".to_owned())));
    assert_eq!(terms(false, vec![]).mechanisms_after([].into()), Err(UserRefusal::Missing("a".to_owned())));
}
