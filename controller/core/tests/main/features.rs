//! Finalized feature levels.

use std::collections::BTreeMap;

use odradek_common::{BrokerId, ControllerId, ErrorCode};
use odradek_controller_core::ApiError;
use odradek_controller_core::brokers::RegisterBroker;
use odradek_controller_core::update_features::{FeatureUpdate, UpgradeType};
use odradek_metadata::features::{
    ELIGIBLE_LEADER_REPLICAS as ELR, KRAFT_VERSION, METADATA_VERSION, RECORDS, SHARE_VERSION, STREAMS_VERSION,
    changes_log,
};
use odradek_metadata::proto::{self, Record, record::Kind};
use odradek_metadata::{ConfigResource, Image};

use crate::cluster::{CLUSTER_ID, Cluster, settings};

impl Cluster {
    /// A new cluster whose first leader has found a controller of 0.1.0.
    pub fn beside_old_controller(bootstrap: Option<&Image>) -> Self {
        let mut cluster = Self::new(settings(&[]));
        cluster.image = Image::new();
        cluster.change_leader(settings(&[]));
        cluster.decider.set_voter_levels(BTreeMap::from([(ControllerId(2), 0), (ControllerId(3), 2)]));
        cluster.run(|decider, context| decider.begin(context, CLUSTER_ID, &[], bootstrap)).expect("a new cluster");
        cluster
    }

    /// The registration of a broker of 0.1.0.
    pub fn old_registration(&mut self, id: i32) -> RegisterBroker {
        let mut request = self.registration(id);
        request
            .features
            .retain(|range| !changes_log(&range.name) && ![SHARE_VERSION, STREAMS_VERSION].contains(&&*range.name));
        let range = request.features.iter_mut().find(|range| range.name == METADATA_VERSION).expect("a range");
        (range.min_level, range.max_level) = (30, 30);
        request
    }
}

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
        (RECORDS, 1, UnsafeDowngrade, "Can't downgrade the version of this feature."),
        (RECORDS, 1, Upgrade, "Can't downgrade"),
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
    // A broker of 0.1.0 holds it back.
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
fn a_new_cluster_starts_at_the_levels_of_its_oldest_controller() {
    assert_eq!(levels(&Cluster::new(settings(&[]))), [5, 1, 33, 2, 1]);
    assert_eq!(levels(&Cluster::beside_old_controller(None)), [0, 0, 30, 0, 0]);
    let adopted = Cluster::beside_old_controller(None).image;
    assert_eq!(levels(&Cluster::born_of(settings(&[]), Some(&adopted))), [5, 1, 30, 0, 0]);
}

#[test]
fn a_new_level_waits_for_all_nodes_and_then_no_older_broker_registers() {
    for (name, level, records) in
        [(RECORDS, 2, 2), (RECORDS, 5, 5), (KRAFT_VERSION, 1, 2), (SHARE_VERSION, 2, 3), (STREAMS_VERSION, 1, 3)]
    {
        let mut cluster = Cluster::beside_old_controller(None);
        let old = cluster.old_registration(7);
        cluster.register(&old).expect("no level is in its way");
        let controller = |id| odradek_metadata::ControllerRegistration {
            id: ControllerId(id),
            host: "localhost".to_owned(),
            port: 9094,
            has_moved: false,
        };
        cluster.run(|decider, context| decider.register_controllers(context, &[controller(2)]));
        let refused = |cluster: &mut Cluster, words: &str| {
            let error = update(cluster, name, level, UpgradeType::Upgrade).expect_err(words);
            assert!(error.code == ErrorCode::InvalidUpdateVersion && error.message.contains(words), "{error}");
            assert!(cluster.records.is_empty());
        };
        refused(&mut cluster, "Broker 7 is too old");
        cluster.run(|decider, context| decider.unregister_broker(context, BrokerId(7))).expect("registered");
        cluster.decider.set_voter_levels(BTreeMap::new());
        refused(&mut cluster, "Controller 2 does not answer");
        for too_low in 0..records {
            cluster.decider.set_voter_levels(BTreeMap::from([(ControllerId(2), too_low)]));
            refused(&mut cluster, "Controller 2 is too old");
        }
        cluster.decider.set_voter_levels(BTreeMap::from([(ControllerId(2), records)]));
        update(&mut cluster, name, level, UpgradeType::Upgrade).expect("all nodes are ready");
        assert_eq!(cluster.image.feature_level(name), level);

        // A repetition needs no answers.
        cluster.change_leader(settings(&[]));
        update(&mut cluster, name, level, UpgradeType::Upgrade).expect("as it is");
        assert_eq!(cluster.register(&old).expect_err("too old").code, ErrorCode::UnsupportedVersion);
        cluster.start(7);
        let lowered = update(&mut cluster, name, 0, UpgradeType::SafeDowngrade);
        assert_eq!(lowered.is_err(), changes_log(name), "{name}: {lowered:?}");
    }
}

#[test]
fn a_config_of_topics_that_the_first_release_misreads_waits_for_the_upgrade() {
    let mut cluster = Cluster::beside_old_controller(None);
    cluster.start(1);
    cluster.create_on("t", &[1]);
    let topic = ConfigResource::topic("t");
    let limit = [("max.decompressed.message.bytes", crate::configs::set("9000"))];
    let error = crate::configs::alter(&mut cluster, &topic, &limit).expect_err("a broker of 0.1.0 may return");
    assert!(error.code == ErrorCode::InvalidConfig && error.message.contains("features upgrade"), "{error}");
    crate::configs::alter(&mut cluster, &topic, &[("retention.ms", crate::configs::set("-1"))]).expect("an old one");
    update(&mut cluster, RECORDS, 1, UpgradeType::Upgrade).expect("no older node");
    crate::configs::alter(&mut cluster, &topic, &limit).expect("every broker knows it");
}
