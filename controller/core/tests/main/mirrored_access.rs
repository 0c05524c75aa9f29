//! The ACLs and quotas that a mirror copies.

use odradek_common::security::{
    AclBinding, AclPermission, Operation, PatternKind, QuotaEntity, QuotaKey, QuotaName, ResourceKind,
};
use odradek_controller_core::Settings;
use odradek_controller_core::mirrors::{MirrorChange, MirrorPromotion, SourceAccess, TopicTakeOver};
use odradek_metadata::acl_record;
use odradek_metadata::mirrors::NamePatterns;
use odradek_metadata::proto::Record;

use crate::mirrors::{MirroringCluster, ORDERS, named, wanted};

fn allow(resource_kind: ResourceKind, name: &str) -> AclBinding {
    AclBinding {
        resource_kind,
        resource_name: name.into(),
        pattern: PatternKind::Literal,
        principal: "User:alice".into(),
        host: "*".into(),
        operation: Operation::All,
        permission: AclPermission::Allow,
    }
}

fn topic(name: &str) -> AclBinding {
    allow(ResourceKind::Topic, name)
}

fn deny(acl: AclBinding) -> AclBinding {
    AclBinding { permission: AclPermission::Deny, ..acl }
}

fn prefixed(name: &str) -> AclBinding {
    AclBinding { pattern: PatternKind::Prefixed, ..topic(name) }
}

/// Returns the numbers of this cluster's ACLs, and of notes.
fn follow(site: &mut MirroringCluster, acls: &[AclBinding]) -> (usize, usize) {
    let notes = site.cluster.run(|decider, context| decider.follow_source_acls(context, site.id, acls, &[]));
    (site.cluster.image.acl_count(), notes.expect("a mirror").len())
}

#[test]
fn the_source_grants_nothing_on_this_cluster_or_its_own_topics() {
    const COPIED: (usize, usize) = (1, 0);
    const NAMED: (usize, usize) = (0, 1);
    const NARROWED: (usize, usize) = (1, 1);
    const IGNORED: (usize, usize) = (0, 0);
    let mut site = MirroringCluster::new();
    site.cluster.create_on("own", &[1]);
    for (acl, expected) in [
        (topic("orders"), COPIED),
        (topic("own"), IGNORED),
        (topic("unselected"), IGNORED),
        (topic("*"), NARROWED),
        (AclBinding { permission: AclPermission::Deny, ..topic("*") }, COPIED),
        (prefixed("or"), COPIED),
        (prefixed("o"), NARROWED),
        (prefixed("u"), IGNORED),
        (allow(ResourceKind::Group, "billing"), COPIED),
        (allow(ResourceKind::Group, "other"), IGNORED),
        (allow(ResourceKind::Group, "*"), NARROWED),
        (allow(ResourceKind::TransactionalId, "shop"), COPIED),
        (allow(ResourceKind::Cluster, "kafka-cluster"), NAMED),
        (AclBinding { principal: "alice".into(), ..topic("orders") }, NAMED),
    ] {
        assert_eq!(follow(&mut site, &[acl.clone(), acl.clone()]), expected, "{acl:?}");
    }
    assert!(site.cluster.image.mirror(site.id).expect("a mirror").entries.acls.is_empty());
}

fn resources(site: &MirroringCluster) -> Vec<String> {
    site.cluster
        .image
        .acls()
        .map(|(_, acl)| format!("{} {} {}", acl.resource_kind, acl.pattern, acl.resource_name))
        .collect()
}

#[test]
fn a_wide_grant_covers_only_what_is_mirrored() {
    let mut site = MirroringCluster::new();
    let groups = Some(NamePatterns::new(["billing", "shop-*", "*-eu"]));
    site.alter(MirrorChange { groups, topics: Some(NamePatterns::new(["*"])), ..Default::default() }).expect("changed");
    // No internal topic exists yet, and `payments` has its ACL before it is created.
    let acls = [topic("*"), prefixed("_"), allow(ResourceKind::Group, "*")];
    let coming = ["payments".to_owned(), "__consumer_offsets".to_owned()];
    site.cluster
        .run(|decider, context| decider.follow_source_acls(context, site.id, &acls, &coming))
        .expect("a mirror");
    let expected = ["TOPIC LITERAL orders", "TOPIC LITERAL payments", "GROUP LITERAL billing", "GROUP PREFIXED shop-"];
    assert_eq!(resources(&site), expected);
    assert_eq!(follow(&mut site, &acls), (4, 3));
    assert_eq!(site.cluster.records, []);
    assert_eq!(follow(&mut site, &[]), (0, 0));
}

#[test]
fn a_copied_prefix_is_narrowed_for_a_later_local_topic_unless_clients_have_moved() {
    for (is_promoted, expected) in [(false, "TOPIC LITERAL orders"), (true, "TOPIC PREFIXED or")] {
        let mut site = MirroringCluster::new();
        assert_eq!(follow(&mut site, &[prefixed("or")]), (1, 0));
        if is_promoted {
            site.promote(MirrorPromotion::default()).expect("promoted");
        }
        site.cluster.create_on("originals", &[1]);
        follow(&mut site, &[prefixed("or")]);
        assert_eq!(resources(&site), [expected]);
    }
}

#[test]
fn an_unprotected_mirror_stops_unless_that_is_allowed() {
    for is_allowed in [false, true] {
        let mut site = MirroringCluster::new();
        site.alter(MirrorChange { allows_unprotected: Some(is_allowed), ..Default::default() }).expect("changed");
        site.cluster.run(|decider, context| decider.stop_unprotected_mirror(context, site.id)).expect("a mirror");
        let mirror = site.cluster.image.mirror(site.id).expect("a mirror");
        assert_eq!(mirror.stop.as_ref().map(|stop| stop.is_unprotected), (!is_allowed).then_some(true));
    }
}

#[test]
fn an_acl_stays_if_it_is_local_or_the_mirror_is_paused_or_its_topic_is_promoted() {
    let mut site = MirroringCluster::new();
    let local = Record { kind: Some(acl_record(odradek_common::Uuid([1; 16]), &topic("other"))) };
    site.cluster.image.replay(&local, 0).expect("valid");
    site.cluster.change_leader(Settings::default());
    let both = [topic("orders"), topic("other")];
    assert_eq!([&both[..], &[], &both].map(|acls| follow(&mut site, acls).0), [2, 1, 2]);
    site.alter(MirrorChange { is_paused: Some(true), ..Default::default() }).expect("paused");
    assert_eq!(follow(&mut site, &[]), (2, 0));
    site.alter(MirrorChange { is_paused: Some(false), ..Default::default() }).expect("resumed");
    site.promote(MirrorPromotion::default()).expect("promoted");
    assert_eq!(follow(&mut site, &[]), (2, 1));
}

#[test]
fn closing_the_source_after_a_promotion_closes_nothing_here() {
    let mut site = MirroringCluster::new();
    site.follow(&[named("other")]);
    site.promote(MirrorPromotion::default()).expect("promoted");
    let group = || allow(ResourceKind::Group, "billing");
    let everybody = |acl| AclBinding { principal: "User:*".into(), ..acl };
    let of_bob = |acl| AclBinding { principal: "User:bob".into(), ..acl };
    let of_group = |acl| AclBinding { principal: "Group:payments".into(), ..acl };
    for (acls, expected) in [
        (vec![deny(prefixed("or"))], (0, 1)),
        (vec![deny(topic("*"))], (0, 1)),
        (vec![deny(group())], (0, 1)),
        (vec![deny(allow(ResourceKind::TransactionalId, "shop"))], (0, 1)),
        (vec![deny(topic("other")), deny(prefixed("ot"))], (2, 0)),
        // A grant does not come without the denial that limits it.
        (vec![deny(prefixed("o")), everybody(topic("other"))], (0, 2)),
        (vec![deny(prefixed("o")), of_bob(topic("other"))], (1, 1)),
        (vec![deny(topic("orders")), prefixed("o")], (0, 2)),
        (vec![deny(topic("orders")), topic("other")], (1, 0)),
        // Anybody may be a member of a group.
        (vec![deny(prefixed("o")), of_group(topic("other"))], (0, 2)),
        (vec![of_group(deny(prefixed("o"))), of_bob(topic("other"))], (0, 2)),
        // The note names the group of the copied ACL.
        (vec![of_group(topic("other"))], (1, 1)),
    ] {
        assert_eq!(follow(&mut site, &acls), expected, "{acls:?}");
        assert_eq!(follow(&mut site, &[]), (0, 0), "{acls:?}");
    }
    let quota = (QuotaEntity::User(QuotaName::Default), QuotaKey::ProducerByteRate, 1.0);
    let notes = site.cluster.run(|decider, context| decider.follow_source_quotas(context, site.id, &[quota]));
    assert_eq!((notes.expect("a mirror").len(), site.cluster.image.has_quotas()), (1, false));
}

#[test]
fn a_team_whose_mirror_is_deleted_keeps_the_grants_and_quotas_that_another_mirror_has_copied() {
    let mut site = MirroringCluster::new();
    let first = site.id;
    let second = odradek_metadata::mirrors::Mirror { name: "second".into(), ..wanted() };
    site.id = site.cluster.run(|decider, context| decider.create_mirror(context, second, &[])).expect("created");
    assert_eq!(follow(&mut site, &[allow(ResourceKind::Group, "billing")]), (1, 0));
    let quota = [(QuotaEntity::User(QuotaName::Default), QuotaKey::ProducerByteRate, 1.0)];
    site.cluster.run(|decider, context| decider.follow_source_quotas(context, site.id, &quota)).expect("a mirror");
    site.cluster.run(|decider, context| decider.delete_mirror(context, first, true)).expect("deleted");
    assert_eq!(follow(&mut site, &[]), (1, 1));
    let notes = site.cluster.run(|decider, context| decider.follow_source_quotas(context, site.id, &[]));
    assert_eq!((notes.expect("a mirror").len(), site.cluster.image.has_quotas()), (1, true));
}

#[test]
fn a_later_mirror_grants_nothing_on_the_topics_of_a_deleted_one() {
    let mut site = MirroringCluster::new();
    site.delete(true).expect("deleted");
    let later = odradek_metadata::mirrors::Mirror { source_cluster_id: "another".into(), ..wanted() };
    site.id = site.cluster.run(|decider, context| decider.create_mirror(context, later, &[])).expect("created");
    assert_eq!(follow(&mut site, &[topic("*"), prefixed("or"), prefixed("ot")]), (1, 2));
}

#[test]
fn a_wide_grant_brings_its_denials_of_subjects_and_the_other_grants_are_named() {
    let mut site = MirroringCluster::new();
    let of_bob = |acl| AclBinding { principal: "User:bob".into(), ..acl };
    site.alter(MirrorChange { topics: Some(NamePatterns::new(["orders"])), ..Default::default() }).expect("changed");
    let acls = [prefixed("o"), deny(topic("offers")), deny(prefixed("of")), of_bob(deny(topic("of"))), topic("shared")];
    assert_eq!(follow(&mut site, &acls), (3, 0));
    let topics = Some(NamePatterns::new(["orders", "_schemas"]));
    site.alter(MirrorChange { topics, ..Default::default() }).expect("changed");
    site.follow(&[named("_schemas")]);
    assert_eq!(follow(&mut site, &acls), (3, 1));
    // The source has no say over a topic of this cluster's own.
    site.cluster.create_on("own", &[1]);
    follow(&mut site, &[prefixed("o"), deny(topic("own"))]);
    assert_eq!(resources(&site), ["TOPIC LITERAL orders"]);
}

#[test]
fn a_denial_from_before_the_promotion_goes_with_the_sources_unless_its_grant_stays() {
    let both = [topic("orders"), deny(topic("orders"))];
    for (at_source, expected) in [(&both[..1], (1, 0)), (&[], (2, 2))] {
        let mut site = MirroringCluster::new();
        follow(&mut site, &both);
        site.promote(MirrorPromotion::default()).expect("promoted");
        assert_eq!(follow(&mut site, at_source), expected);
    }
}

#[test]
fn a_reversal_revokes_what_the_source_has_revoked_and_says_so_before() {
    let mut site = MirroringCluster::new();
    site.cluster.create_on("own", &[1]);
    let cluster = allow(ResourceKind::Cluster, "kafka-cluster");
    for (number, acl) in (1..).zip([topic("orders"), prefixed("or"), topic("own"), topic("*"), cluster]) {
        let record = Record { kind: Some(acl_record(odradek_common::Uuid([number; 16]), &acl)) };
        site.cluster.image.replay(&record, 0).expect("valid");
    }
    site.cluster.change_leader(Settings::default());
    let quota = [(QuotaEntity::User(QuotaName::Default), QuotaKey::ProducerByteRate, Some(1.0))];
    site.cluster.run(|decider, context| decider.alter_quotas(context, &quota)).expect("valid");
    site.delete(true).expect("deleted");

    let taken = [TopicTakeOver { topic_id: ORDERS, source_epoch: Default::default(), truncations: Vec::new() }];
    let source = SourceAccess { acls: Some(vec![prefixed("or")]), quotas: Some(Vec::new()) };
    let mut notes = Vec::new();
    let created = site.cluster.run(|decider, context| {
        notes = decider.rehearse_take_over(context, &wanted(), &taken, &source);
        decider.create_mirror(context, wanted(), &taken)
    });
    site.id = created.expect("reversed");
    let mut fates = Vec::from_iter(notes.iter().filter_map(|note| note.reason.split(',').next()));
    fates.sort_unstable();
    assert_eq!(fates, ["is removed", "is removed", "stays"], "{notes:?}");
    assert_eq!(follow(&mut site, &[prefixed("or")]), (4, 0));
    assert_eq!(site.cluster.image.acl_id(&topic("orders")), None);
}

#[test]
fn of_many_acls_the_denials_come_first() {
    let mut site = MirroringCluster::new();
    let denial = AclBinding { permission: AclPermission::Deny, ..topic("orders") };
    let acls = Vec::from_iter((0..2_500).map(|number| topic(&format!("o{number}"))).chain([denial.clone()]));
    assert_eq!(follow(&mut site, &acls), (2_000, 1));
    assert!(site.cluster.image.acl_id(&denial).is_some());
    assert_eq!(follow(&mut site, &acls), (2_501, 0));
}

#[test]
fn a_quota_follows_until_an_operator_sets_it() {
    let MirroringCluster { mut cluster, id } = MirroringCluster::new();
    let user = QuotaEntity::User(QuotaName::Default);
    let key = QuotaKey::ProducerByteRate;
    for (set_here, at_source, expected, notes) in [
        (None, Some(1.0), Some(1.0), 0),
        (None, Some(f64::NAN), Some(1.0), 1),
        (None, None, None, 0),
        (None, Some(2.0), Some(2.0), 0),
        (Some(9.0), Some(3.0), Some(9.0), 1),
        (None, None, Some(9.0), 0),
    ] {
        let changes = Vec::from_iter(set_here.map(|value| (user.clone(), key, Some(value))));
        cluster.run(|decider, context| decider.alter_quotas(context, &changes)).expect("valid");
        let quotas = Vec::from_iter(at_source.map(|value| (user.clone(), key, value)));
        for _ in 0..2 {
            let found = cluster.run(|decider, context| decider.follow_source_quotas(context, id, &quotas));
            assert_eq!((cluster.image.quota(&user, key), found.expect("a mirror").len()), (expected, notes));
        }
        assert_eq!(cluster.records, []);
    }
}
