//! The ACLs and quotas that a mirror copies.

use odradek_common::security::{
    AclBinding, AclPermission, Operation, PatternKind, QuotaEntity, QuotaKey, QuotaName, ResourceKind,
};
use odradek_controller_core::Settings;
use odradek_controller_core::mirrors::{MirrorChange, MirrorPromotion};
use odradek_metadata::acl_record;
use odradek_metadata::proto::Record;

use crate::mirrors::MirroringCluster;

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

/// Returns the numbers of this cluster's ACLs, and of notes.
fn follow(site: &mut MirroringCluster, acls: &[AclBinding]) -> (usize, usize) {
    let notes = site.cluster.run(|decider, context| decider.follow_source_acls(context, site.id, acls));
    (site.cluster.image.acl_count(), notes.expect("a mirror").len())
}

#[test]
fn the_source_grants_nothing_on_this_cluster_or_its_own_topics() {
    const COPIED: (usize, usize) = (1, 0);
    const NAMED: (usize, usize) = (0, 1);
    const IGNORED: (usize, usize) = (0, 0);
    let mut site = MirroringCluster::new();
    site.cluster.create_on("own", &[1]);
    let prefixed = |name| AclBinding { pattern: PatternKind::Prefixed, ..topic(name) };
    for (acl, expected) in [
        (topic("orders"), COPIED),
        (topic("own"), IGNORED),
        (topic("unselected"), IGNORED),
        (topic("*"), NAMED),
        (AclBinding { permission: AclPermission::Deny, ..topic("*") }, COPIED),
        (prefixed("or"), COPIED),
        (prefixed("o"), NAMED),
        (prefixed("u"), IGNORED),
        (allow(ResourceKind::Group, "billing"), COPIED),
        (allow(ResourceKind::Group, "other"), IGNORED),
        (allow(ResourceKind::TransactionalId, "shop"), COPIED),
        (allow(ResourceKind::Cluster, "kafka-cluster"), NAMED),
        (AclBinding { principal: "alice".into(), ..topic("orders") }, NAMED),
    ] {
        assert_eq!(follow(&mut site, &[acl.clone(), acl.clone()]), expected, "{acl:?}");
    }
    assert!(site.cluster.image.mirror(site.id).expect("a mirror").entries.acls.is_empty());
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
