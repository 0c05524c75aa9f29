//! Finalized feature levels.

use odradek_common::{BrokerId, ErrorCode};
use odradek_controller_core::ApiError;
use odradek_controller_core::update_features::{FeatureUpdate, UpgradeType};
use odradek_metadata::features::{
    ELIGIBLE_LEADER_REPLICAS as ELR, KRAFT_VERSION, METADATA_VERSION, RECORDS, SHARE_VERSION, STREAMS_VERSION,
};
use odradek_metadata::proto::{self, Record, record::Kind};
use odradek_metadata::{ConfigResource, Image};

use crate::cluster::{CLUSTER_ID, Cluster, settings};

fn levels(cluster: &Cluster) -> [i16; 5] {
    [RECORDS, KRAFT_VERSION, METADATA_VERSION, SHARE_VERSION, STREAMS_VERSION]
        .map(|name| cluster.image.feature_level(name))
}

pub fn update(cluster: &mut Cluster, name: &str, level: i16, upgrade_type: UpgradeType) -> Result<(), ApiError> {
    let updates = [FeatureUpdate { name: name.to_owned(), level, upgrade_type }];
    cluster.run(|decider, context| decider.update_features(context, &updates, false))
}

#[test]
fn wrong_levels_are_refused_with_the_reason() {
    use UpgradeType::*;
    let (mut cluster, _) = Cluster::with_brokers(1);
    for (name, level, upgrade_type, expected) in [
        ("no.version", 1, Upgrade, "Local controller 1 does not support this feature."),
        ("no.version", 0, SafeDowngrade, "Feature no.version not found"),
        (ELR, 2, Upgrade, "Local controller 1 only supports versions 0-1"),
        (ELR, -1, Upgrade, "cannot be less than 0"),
        (ELR, 0, Upgrade, "without setting the upgrade type"),
        (ELR, 0, Unknown, "does not support the given upgrade type"),
        (KRAFT_VERSION, 0, SafeDowngrade, "Can't downgrade the version of this feature."),
        (KRAFT_VERSION, 2, Upgrade, "Local controller 1 only supports versions 0-1"),
        (RECORDS, 4, UnsafeDowngrade, "Local controller 1 only supports versions 5"),
        (METADATA_VERSION, 0, SafeDowngrade, "Local controller 1 only supports versions 7-33"),
        (METADATA_VERSION, 34, Upgrade, "Local controller 1 only supports versions 7-33"),
        (METADATA_VERSION, 30, Upgrade, "without setting the upgrade type"),
        (METADATA_VERSION, 32, SafeDowngrade, "downgrade from 33 to 32. Refusing to perform"),
        (METADATA_VERSION, 32, UnsafeDowngrade, "downgrade from 33 to 32. Unsafe metadata downgrade is not supported"),
    ] {
        let error = update(&mut cluster, name, level, upgrade_type).expect_err(name);
        assert_eq!(error.code, ErrorCode::InvalidUpdateVersion);
        assert!(error.message.contains(expected) && error.message.contains(name), "{error}");
        assert!(cluster.records.is_empty());
    }
    let twice = [0, 1].map(|level| FeatureUpdate { name: ELR.to_owned(), level, upgrade_type: Upgrade });
    cluster.run(|decider, context| decider.update_features(context, &twice, false)).expect("the last one counts");
    update(&mut cluster, METADATA_VERSION, 33, Upgrade).expect("as it is");
    assert!(cluster.records.is_empty());
}

#[test]
fn eligible_leader_replicas_go_and_come_back_with_a_common_min_insync_replicas() {
    let (mut cluster, brokers) = Cluster::with_brokers(2);
    cluster.create_on("t", &[1, 2]);
    let min_insync =
        |cluster: &Cluster| cluster.image.config(&ConfigResource::cluster(), "min.insync.replicas").map(str::to_owned);
    assert_eq!(min_insync(&cluster).as_deref(), Some("2"), "a cluster is born with it");
    let topic = ConfigResource::topic("t");
    crate::configs::alter(&mut cluster, &topic, &[("min.insync.replicas", crate::configs::set("2"))]).expect("valid");
    crate::alter_partition::set_isr(&mut cluster, &brokers[0], "t", &[1]).expect("valid");
    assert_eq!(cluster.state("t"), "leader 1 isr [1] elr [2]");
    update(&mut cluster, ELR, 0, UpgradeType::SafeDowngrade).expect("valid");
    assert_eq!(cluster.state("t"), "leader 1 isr [1]");
    // Without the feature brokers may have values of their own, and the cluster none.
    let own = ConfigResource::broker(BrokerId(1));
    crate::configs::alter(&mut cluster, &own, &[("min.insync.replicas", crate::configs::set("2"))]).expect("valid");
    let delete = odradek_controller_core::configs::ConfigOperation::Delete;
    crate::configs::alter(&mut cluster, &ConfigResource::cluster(), &[("min.insync.replicas", delete)]).expect("valid");
    assert_eq!(min_insync(&cluster), None);
    update(&mut cluster, ELR, 1, UpgradeType::Upgrade).expect("valid");
    assert_eq!(min_insync(&cluster).as_deref(), Some("2"));
    assert_eq!(cluster.image.resource_configs(&own), None);
}

/// A cluster of this version that was made by 0.1.0, or taken over from Kafka.
fn at_metadata_version(level: i32) -> Cluster {
    let (older, _) = Cluster::with_brokers(1);
    let mut image: Image = older.image.clone();
    for (name, level) in [(METADATA_VERSION, level), (ELR, 0)] {
        let record = proto::FeatureLevelRecord { name: name.to_owned(), level };
        image.replay(&Record { kind: Some(Kind::FeatureLevel(record)) }, image.offset()).expect("a level");
    }
    Cluster::born_of(settings(&[]), Some(&image))
}

#[test]
fn an_older_metadata_version_stays_until_it_is_raised() {
    let mut cluster = at_metadata_version(30);
    assert_eq!(cluster.image.feature_level(METADATA_VERSION), 30);
    update(&mut cluster, METADATA_VERSION, 31, UpgradeType::Upgrade).expect("an upgrade");
    update(&mut cluster, METADATA_VERSION, 30, UpgradeType::SafeDowngrade).expect("no metadata changed between");
    // A broker with a narrower range holds it back.
    let mut request = cluster.registration(7);
    let range = request.features.iter_mut().find(|range| range.name == METADATA_VERSION).expect("a range");
    (range.min_level, range.max_level) = (30, 30);
    cluster.register(&request).expect("supported");
    let error = update(&mut cluster, METADATA_VERSION, 33, UpgradeType::Upgrade).expect_err("an old broker");
    assert!(error.message.ends_with("Broker 7 only supports versions 30"), "{error}");
}

#[test]
fn eligible_leader_replicas_depend_on_a_metadata_version() {
    let mut cluster = at_metadata_version(20);
    let error = update(&mut cluster, ELR, 1, UpgradeType::Upgrade).expect_err("too old");
    assert!(error.message.ends_with("because it depends on metadata.version level 23"), "{error}");
    let both = [(ELR, 1), (METADATA_VERSION, 33)].map(|(name, level)| FeatureUpdate {
        name: name.to_owned(),
        level,
        upgrade_type: UpgradeType::Upgrade,
    });
    cluster.run(|decider, context| decider.update_features(context, &both, false)).expect("raised together");
}

#[test]
fn a_new_cluster_starts_at_the_highest_levels() {
    assert_eq!(levels(&Cluster::new(settings(&[]))), [5, 1, 33, 2, 1]);
}

#[test]
fn the_active_controller_raises_only_the_record_level_of_old_metadata() {
    for level in 0..=5 {
        let (mut cluster, _) = Cluster::with_brokers(1);
        for (name, level) in [(RECORDS, level), (KRAFT_VERSION, 0), (SHARE_VERSION, 0)] {
            let record =
                Record { kind: Some(Kind::FeatureLevel(proto::FeatureLevelRecord { name: name.to_owned(), level })) };
            cluster.image.replay(&record, cluster.image.offset()).expect("a level");
        }
        cluster.change_leader(settings(&[]));
        cluster.run(|decider, context| decider.begin(context, CLUSTER_ID, &[], None)).expect("its own cluster");
        assert_eq!((levels(&cluster), cluster.records.len()), ([5, 0, 33, 0, 1], usize::from(level < 5)));
    }
}
