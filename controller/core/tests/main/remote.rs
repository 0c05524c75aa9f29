//! Tiered storage: the commits of brokers, and the guards of configs and registrations.

use std::time::Duration;

use odradek_common::config::InvalidConfig;
use odradek_common::remote::{RemoteHead, RemoteHeadKind, RemoteObjectId};
use odradek_common::time::Timestamp;
use odradek_common::{
    BrokerEpoch, BrokerId, ControllerId, ErrorCode, LeaderEpoch, Offset, PartitionIndex, TopicId, TopicIdPartition,
    Uuid,
};
use odradek_controller_core::ApiError;
use odradek_controller_core::brokers::RegisterBroker;
use odradek_controller_core::configs::{ConfigOperation, ConfigReplacement};
use odradek_controller_core::recovery::{FoundLog, MetadataSource, SurvivingMetadata};
use odradek_controller_core::remote::{CommitRemote, RemoteHeadChange};
use odradek_controller_core::restore::{RestoredTopic, StoredTopic};
use odradek_controller_core::topics::{NewTopic, TopicRef, TopicRestoration};
use odradek_controller_core::unclean_recovery::{LogEnd, LogReport, ReportLogs};
use odradek_metadata::remote::head_to_proto;
use odradek_metadata::{CommittedStart, ConfigResource, ControllerRegistration, MetadataCopy};

use crate::cluster::{Broker, Cluster, code, settings};
use crate::configs::{alter, set};

const INCARNATION: Uuid = Uuid([0xaa; 16]);
const ENABLE: &str = "remote.storage.enable";
const COPY_DISABLE: &str = "remote.log.copy.disable";
const INVALID: Result<(), ErrorCode> = Err(ErrorCode::InvalidRequest);

fn with_stores(mut cluster: Cluster, brokers: i32) -> (Cluster, Vec<Broker>) {
    cluster.has_remote_storage = true;
    let brokers = (1..=brokers).map(|id| cluster.start(id)).collect();
    (cluster, brokers)
}

/// Two brokers that have claimed a store, and the tiered topic `t`, which the first one leads.
fn tiered_with(lines: &[&str]) -> (Cluster, Vec<Broker>) {
    let (mut cluster, brokers) = with_stores(Cluster::new(settings(lines)), 2);
    cluster.create_on("t", &[1, 2]);
    configure(&mut cluster, &[(ENABLE, "true")]).expect("all brokers have a store");
    let claim = CommitRemote { claimed_incarnation: Some(INCARNATION), ..Default::default() };
    commit(&mut cluster, &brokers[0], claim).expect("registered");
    (cluster, brokers)
}

fn tiered() -> (Cluster, Vec<Broker>) {
    tiered_with(&[])
}

fn configure(cluster: &mut Cluster, configs: &[(&str, &str)]) -> Result<(), ApiError> {
    alter(
        cluster,
        &ConfigResource::topic("t"),
        &Vec::from_iter(configs.iter().map(|(name, value)| (*name, set(value)))),
    )
}

fn disable(cluster: &mut Cluster) {
    configure(cluster, &[(ENABLE, "false"), ("remote.log.delete.on.disable", "true")]).expect("valid");
}

fn id(cluster: &Cluster) -> TopicId {
    cluster.image.topic_id("t").expect("created")
}

fn at(cluster: &Cluster) -> TopicIdPartition {
    TopicIdPartition { topic_id: id(cluster), partition: PartitionIndex(0) }
}

/// A head whose manifest was written at leader epoch 0.
fn head(generation: u32, start: i64, end: i64) -> RemoteHead {
    let empty = RemoteHead::empty(generation, Offset(start));
    if start == end {
        return empty;
    }
    let manifest = RemoteObjectId { incarnation: INCARNATION, generation, leader_epoch: LeaderEpoch(0), random: 7 };
    RemoteHead {
        end: Offset(end),
        last_epoch: LeaderEpoch(0),
        bytes: 1_000,
        segments: 2,
        oldest_timestamp: Timestamp(5),
        manifest: Some(manifest),
        ..empty
    }
}

fn change(cluster: &Cluster, leader_epoch: i32, head: RemoteHead) -> RemoteHeadChange {
    RemoteHeadChange { partition: at(cluster), leader_epoch: LeaderEpoch(leader_epoch), head: head_to_proto(&head) }
}

fn commit(
    cluster: &mut Cluster,
    broker: &Broker,
    request: CommitRemote,
) -> Result<Vec<Result<(), ErrorCode>>, ApiError> {
    let request = CommitRemote { broker_id: broker.id, broker_epoch: broker.epoch, ..request };
    cluster.run(|decider, context| decider.commit_remote(context, &request))
}

/// Commits a head that differs from the current one, and checks that only a success writes it.
fn swap(cluster: &mut Cluster, broker: &Broker, leader_epoch: i32, head: RemoteHead) -> Result<(), ErrorCode> {
    let before = current(cluster);
    let heads = vec![change(cluster, leader_epoch, head)];
    let result = commit(cluster, broker, CommitRemote { heads, ..Default::default() }).expect("registered").remove(0);
    let expected = if result.is_ok() { (Some(head), vec!["remote head"]) } else { (before, vec![]) };
    assert_eq!((current(cluster), cluster.record_kinds()), expected);
    result
}

fn current(cluster: &Cluster) -> Option<RemoteHead> {
    cluster.partition("t").remote.as_deref().copied()
}

fn delete(cluster: &mut Cluster, name: &str) {
    let topics = [TopicRef::Name(name.to_owned())];
    cluster.run(|decider, context| decider.delete_topics(context, &topics)).remove(0).result.expect("deleted");
}

fn purges(cluster: &Cluster) -> Vec<TopicId> {
    cluster.image.remote_purges().collect()
}

fn register_without_store(cluster: &mut Cluster, id: i32) -> Result<BrokerEpoch, ApiError> {
    let request = RegisterBroker { has_remote_storage: false, ..cluster.registration(id) };
    cluster.register(&request)
}

#[track_caller]
fn check_refusal<T: std::fmt::Debug>(result: Result<T, ApiError>, expected: ErrorCode, words: &str) {
    let error = result.expect_err(words);
    assert!(error.code == expected && error.message.contains(words), "{error}");
}

#[test]
fn one_request_is_one_entry_whose_heads_are_decided_one_by_one() {
    let (mut cluster, brokers) = with_stores(Cluster::new(settings(&[])), 1);
    cluster.create_on("t", &[1]);
    configure(&mut cluster, &[(ENABLE, "true")]).expect("valid");
    assert_eq!(swap(&mut cluster, &brokers[0], 0, head(1, 0, 0)), INVALID, "the store is not claimed");
    let before = cluster.partition("t").clone();
    let events = cluster.events.len();
    let first = change(&cluster, 0, head(1, 0, 10));
    let elsewhere = |partition| RemoteHeadChange { partition, ..first.clone() };
    let heads = vec![
        elsewhere(TopicIdPartition { topic_id: Uuid([9; 16]), ..at(&cluster) }),
        elsewhere(TopicIdPartition { partition: PartitionIndex(1), ..at(&cluster) }),
        RemoteHeadChange { head: Default::default(), ..first.clone() },
        first.clone(),
        change(&cluster, 0, head(1, 0, 20)),
    ];
    let request = CommitRemote { claimed_incarnation: Some(INCARNATION), heads, ..Default::default() };
    let expected = [
        Err(ErrorCode::UnknownTopicId),
        Err(ErrorCode::UnknownTopicOrPartition),
        INVALID,
        Ok(()),
        Err(ErrorCode::InvalidUpdateVersion),
    ];
    assert_eq!(commit(&mut cluster, &brokers[0], request), Ok(expected.into()));
    assert_eq!(
        (cluster.record_kinds(), current(&cluster)),
        (vec!["remote claim", "remote head"], Some(head(1, 0, 10)))
    );
    let after = cluster.partition("t");
    assert_eq!((after.leader_epoch, after.partition_epoch), (before.leader_epoch, before.partition_epoch));
    assert_eq!(cluster.events.len(), events);
}

#[test]
fn the_first_claim_wins() {
    let (mut cluster, brokers) = tiered();
    let claim = |id| CommitRemote { claimed_incarnation: Some(id), ..Default::default() };
    assert_eq!(commit(&mut cluster, &brokers[1], claim(Uuid([3; 16]))), Ok(vec![]));
    assert_eq!((cluster.image.remote_incarnation(), cluster.records.len()), (Some(INCARNATION), 0));
    assert_eq!(code(commit(&mut cluster, &brokers[1], claim(Uuid::ZERO))), ErrorCode::InvalidRequest);
}

#[test]
fn only_the_current_leader_swaps_the_current_head() {
    let (mut cluster, brokers) = tiered();
    let [one, two] = &brokers[..] else { panic!("two brokers") };
    assert_eq!(swap(&mut cluster, one, 0, head(2, 0, 10)), Err(ErrorCode::InvalidUpdateVersion));
    assert_eq!(swap(&mut cluster, two, 0, head(1, 0, 10)), INVALID);
    assert_eq!(swap(&mut cluster, one, 1, head(1, 0, 10)), Err(ErrorCode::NotController));
    assert_eq!(swap(&mut cluster, one, 0, head(1, 0, 10)), Ok(()));
    for generation in [1, 3] {
        assert_eq!(swap(&mut cluster, one, 0, head(generation, 0, 20)), Err(ErrorCode::InvalidUpdateVersion));
    }
    let stale = Broker { epoch: BrokerEpoch(one.epoch.0 - 1), ..one.clone() };
    let request = CommitRemote { heads: vec![change(&cluster, 0, head(2, 0, 20))], ..Default::default() };
    assert_eq!(code(commit(&mut cluster, &stale, request)), ErrorCode::StaleBrokerEpoch);

    cluster.ask_to_shut_down(one);
    assert_eq!((cluster.state("t").as_str(), current(&cluster)), ("leader 2 isr [2]", Some(head(1, 0, 10))));
    assert_eq!(swap(&mut cluster, one, 0, head(2, 0, 20)), Err(ErrorCode::FencedLeaderEpoch));
    // The answer to the committed head may have been lost.
    let repeated = CommitRemote { heads: vec![change(&cluster, 0, head(1, 0, 10))], ..Default::default() };
    assert_eq!((commit(&mut cluster, one, repeated), cluster.records.len()), (Ok(vec![Ok(())]), 0));
}

#[test]
fn a_new_manifest_is_that_of_this_attempt() {
    let (mut cluster, brokers) = tiered();
    swap(&mut cluster, &brokers[0], 0, head(1, 0, 10)).expect("valid");
    cluster.ask_to_shut_down(&brokers[0]);
    let former = head(1, 0, 10).manifest.expect("records");
    let own = RemoteObjectId { generation: 2, leader_epoch: LeaderEpoch(1), ..former };
    for (manifest, expected) in [
        (RemoteObjectId { incarnation: Uuid([3; 16]), ..own }, INVALID),
        (RemoteObjectId { generation: 1, ..own }, INVALID),
        (RemoteObjectId { leader_epoch: LeaderEpoch(0), ..own }, INVALID),
        (own, Ok(())),
    ] {
        let next = RemoteHead { manifest: Some(manifest), ..head(2, 0, 20) };
        assert_eq!(swap(&mut cluster, &brokers[1], 1, next), expected, "{manifest:?}");
    }
    let trimmed = RemoteHead { manifest: Some(own), ..head(3, 5, 20) };
    assert_eq!(swap(&mut cluster, &brokers[1], 1, trimmed), Ok(()), "the current manifest may stay");
}

#[test]
fn the_configs_decide_which_offsets_may_follow() {
    // The results with tiering on, with copies disabled, and with tiering off.
    for (from, (start, end), expected) in [
        (None, (0, 0), [true, true, false]),
        (None, (0, 10), [true, false, false]),
        (Some((10, 10)), (10, 20), [true, false, false]),
        (Some((10, 50)), (10, 60), [true, false, false]),
        (Some((10, 50)), (20, 50), [true, true, true]),
        (Some((10, 50)), (50, 50), [true, true, true]),
        (Some((10, 50)), (70, 70), [true, true, true]),
        (Some((10, 50)), (30, 30), [false, false, true]),
        (Some((10, 50)), (10, 40), [false, false, false]),
        (Some((10, 50)), (9, 50), [false, false, false]),
        (Some((10, 50)), (9, 9), [false, false, false]),
        (Some((10, 50)), (60, 55), [false, false, false]),
    ] {
        let accepted = [0, 1, 2].map(|mode| {
            let (mut cluster, brokers) = tiered();
            if let Some((start, end)) = from {
                swap(&mut cluster, &brokers[0], 0, head(1, start, end)).expect("valid");
            }
            match mode {
                1 => configure(&mut cluster, &[(COPY_DISABLE, "true")]).expect("valid"),
                2 => disable(&mut cluster),
                _ => {}
            }
            swap(&mut cluster, &brokers[0], 0, head(1 + u32::from(from.is_some()), start, end))
        });
        assert_eq!(accepted, expected.map(|is_ok| if is_ok { Ok(()) } else { INVALID }), "{from:?} to {start}..{end}");
    }
}

/// The outcome of switching tiering on for `name`: by its creation, by the restore of a backup, and by both kinds of alteration.
fn enable_on_every_door(cluster: &mut Cluster, name: &str) -> [Result<(), ApiError>; 4] {
    let configs = vec![(ENABLE.to_owned(), Some("true".to_owned()))];
    let new = NewTopic { name: name.to_owned(), partitions: 1, replication_factor: 1, assignments: vec![], configs };
    let created = cluster.run(|decider, context| decider.create_topics(context, std::slice::from_ref(&new), true));
    let restored = [RestoredTopic {
        name: name.to_owned(),
        id: Uuid([9; 16]),
        partitions: 1,
        replication_factor: 1,
        configs: new.configs.clone(),
        ..Default::default()
    }];
    let restored = cluster.run(|decider, context| decider.dry_run(|copy| copy.restore_topics(context, &restored)));
    cluster.create_on(name, &[1]);
    let resource = ConfigResource::topic(name);
    let replacement = [ConfigReplacement { resource: resource.clone(), configs: new.configs }];
    let replaced =
        cluster.run(|decider, context| decider.replace_configs(context, &replacement, true)).remove(0).result;
    [created[0].result.clone().map(drop), restored, replaced, alter(cluster, &resource, &[(ENABLE, set("true"))])]
}

#[test]
fn tiering_needs_remote_storage_on_every_registered_broker() {
    let (mut cluster, _) = Cluster::with_brokers(2);
    for result in enable_on_every_door(&mut cluster, "a") {
        let error = result.expect_err("no broker has a store");
        // A restore puts the topic's name before Kafka's message.
        let message = error.message.trim_start_matches("topic a: ").to_owned();
        assert_eq!((error.code, message), (ErrorCode::InvalidConfig, InvalidConfig::RemoteStorage.to_string()));
    }
    cluster.has_remote_storage = true;
    cluster.start(3);
    for result in enable_on_every_door(&mut cluster, "b") {
        check_refusal(result, ErrorCode::InvalidConfig, "registered without it: 1, 2.");
    }
    for id in [1, 2, 3] {
        cluster.run(|decider, context| decider.unregister_broker(context, BrokerId(id))).expect("registered");
    }
    let result = alter(&mut cluster, &ConfigResource::topic("a"), &[(ENABLE, set("true"))]);
    check_refusal(result, ErrorCode::InvalidConfig, "Tiered Storage functionality is disabled");
    cluster.start(1);
    for result in enable_on_every_door(&mut cluster, "__consumer_offsets") {
        check_refusal(result, ErrorCode::InvalidConfig, "internal topics cannot be tiered");
    }
    assert_eq!(enable_on_every_door(&mut cluster, "c"), [Ok(()), Ok(()), Ok(()), Ok(())]);
}

#[test]
fn a_tiered_topic_changes_its_other_configs_without_any_broker() {
    let (mut cluster, _) = tiered();
    for id in [1, 2] {
        cluster.run(|decider, context| decider.unregister_broker(context, BrokerId(id))).expect("registered");
    }
    assert_eq!(configure(&mut cluster, &[("retention.ms", "5000"), (ENABLE, "true")]), Ok(()));
    assert_eq!(cluster.record_kinds(), ["config"]);
    assert_eq!(code(configure(&mut cluster, &[(ENABLE, "false")])), ErrorCode::InvalidConfig, "without the deletion");
    let reset = alter(&mut cluster, &ConfigResource::topic("t"), &[(ENABLE, ConfigOperation::Delete)]);
    assert_eq!(code(reset), ErrorCode::InvalidConfig);
}

#[test]
fn a_topic_is_compacted_only_after_its_records_have_left_the_store() {
    let (mut cluster, brokers) = tiered();
    swap(&mut cluster, &brokers[0], 0, head(1, 0, 10)).expect("valid");
    let compact = [("cleanup.policy", "delete,compact")];
    assert_eq!(code(configure(&mut cluster, &compact)), ErrorCode::InvalidConfig);
    disable(&mut cluster);
    check_refusal(configure(&mut cluster, &compact), ErrorCode::InvalidConfig, "has records in remote storage");
    swap(&mut cluster, &brokers[0], 0, head(2, 5, 5)).expect("tiering is off");
    assert_eq!(configure(&mut cluster, &compact), Ok(()));
}

#[test]
fn the_default_policy_of_brokers_compacts_no_tiered_topic() {
    let (mut cluster, _) = tiered();
    let compact = [("log.cleanup.policy", set("compact"))];
    for resource in [ConfigResource::cluster(), ConfigResource::broker(BrokerId(1))] {
        check_refusal(alter(&mut cluster, &resource, &compact), ErrorCode::InvalidConfig, "would compact topic t");
    }
    configure(&mut cluster, &[("cleanup.policy", "delete")]).expect("valid");
    assert_eq!(alter(&mut cluster, &ConfigResource::cluster(), &compact), Ok(()));
    let reset = alter(&mut cluster, &ConfigResource::topic("t"), &[("cleanup.policy", ConfigOperation::Delete)]);
    assert_eq!(code(reset), ErrorCode::InvalidConfig);
    for result in enable_on_every_door(&mut cluster, "u") {
        check_refusal(result, ErrorCode::InvalidConfig, "Set cleanup.policy=delete on it");
    }
}

#[test]
fn a_broker_without_remote_storage_is_refused_while_a_topic_is_tiered() {
    for (end, is_disabled, is_deleted, refusal) in [
        (0, false, false, Some("but topic t is tiered")),
        (10, true, false, Some("but topic t is tiered")),
        (0, false, true, Some("but the restorable deleted topic t is tiered")),
        (10, true, true, Some("but the restorable deleted topic t is tiered")),
        (0, true, false, None),
        (0, true, true, None),
    ] {
        let (mut cluster, brokers) = tiered();
        swap(&mut cluster, &brokers[0], 0, head(1, 0, end)).expect("valid");
        if is_disabled {
            disable(&mut cluster);
        }
        if is_deleted {
            delete(&mut cluster, "t");
        }
        let result = register_without_store(&mut cluster, 3);
        match refusal {
            Some(words) => check_refusal(result, ErrorCode::InvalidRegistration, words),
            None => assert!(result.is_ok(), "{result:?}"),
        }
        cluster.start(4);
    }
}

#[test]
fn a_deleted_topic_returns_with_its_head_or_is_purged_when_it_expires() {
    let (mut cluster, mut brokers) = tiered_with(&["odradek.topic.undelete.ms=5000"]);
    swap(&mut cluster, &brokers[0], 0, head(1, 0, 10)).expect("valid");
    let topic_id = id(&cluster);
    let late = CommitRemote { heads: vec![change(&cluster, 0, head(2, 0, 20))], ..Default::default() };
    delete(&mut cluster, "t");
    assert_eq!(commit(&mut cluster, &brokers[0], late.clone()), Ok(vec![Err(ErrorCode::UnknownTopicId)]));
    let report = CommitRemote { purged_topics: vec![topic_id, topic_id], ..Default::default() };
    commit(&mut cluster, &brokers[1], report.clone()).expect("registered");
    assert_eq!((purges(&cluster), cluster.records.len()), (vec![], 0));

    let restoration = TopicRestoration { name: "t".to_owned(), ..Default::default() };
    cluster.run(|decider, context| decider.restore_topic(context, &restoration)).expect("kept");
    assert_eq!(current(&cluster), Some(head(1, 0, 10)));
    assert_eq!(commit(&mut cluster, &brokers[0], late), Ok(vec![Err(ErrorCode::FencedLeaderEpoch)]));

    delete(&mut cluster, "t");
    cluster.pass(Duration::from_secs(8), &mut Vec::from_iter(&mut brokers));
    assert_eq!((cluster.image.kept_topics().count(), purges(&cluster)), (0, vec![topic_id]));
    commit(&mut cluster, &brokers[1], report).expect("registered");
    assert_eq!((purges(&cluster), cluster.record_kinds()), (vec![], vec!["remote purge"]));
}

#[test]
fn a_backup_restores_a_removed_topic_after_its_purge_and_without_its_head() {
    let (mut cluster, brokers) = tiered_with(&["odradek.topic.undelete.ms=0"]);
    swap(&mut cluster, &brokers[0], 0, head(1, 0, 10)).expect("valid");
    cluster.create_on("plain", &[1]);
    let id = id(&cluster);
    ["plain", "t"].into_iter().for_each(|name| delete(&mut cluster, name));
    assert_eq!((cluster.record_kinds(), purges(&cluster)), (vec!["remove topic"], vec![id]));
    let saved =
        [RestoredTopic { name: "t".to_owned(), id, partitions: 1, replication_factor: 1, ..Default::default() }];
    let restore = |cluster: &mut Cluster| cluster.run(|decider, context| decider.restore_topics(context, &saved));
    check_refusal(restore(&mut cluster), ErrorCode::TopicAlreadyExists, "still delete the objects");
    commit(&mut cluster, &brokers[0], CommitRemote { purged_topics: vec![id], ..Default::default() })
        .expect("registered");
    assert_eq!((restore(&mut cluster), current(&cluster)), (Ok(()), None));
}

#[test]
fn the_log_that_continues_the_head_leads_after_every_replica_has_lost_records() {
    let (mut cluster, brokers) = tiered();
    cluster.has_losses = true;
    swap(&mut cluster, &brokers[0], 0, head(1, 0, 100)).expect("valid");
    // The first broker has all offsets up to 90. The second one has started at the head's end, and has ten records.
    for (broker, log_end) in [(&brokers[0], 90), (&brokers[1], 110), (&brokers[0], 90)] {
        let end = LogEnd { last_epoch: LeaderEpoch(0), log_end: Offset(log_end) };
        let has_lost = cluster.partition("t").has_leader();
        let logs = vec![LogReport { partition: at(&cluster), has_lost_records: has_lost, end }];
        let request = ReportLogs { broker_id: broker.id, broker_epoch: broker.epoch, logs };
        cluster.run(|decider, context| decider.report_logs(context, &request)).expect("registered");
    }
    assert_eq!((cluster.partition("t").leader, current(&cluster)), (BrokerId(2), Some(head(1, 0, 100))));
}

#[test]
fn a_recovery_from_the_copies_of_brokers_keeps_the_claim_the_heads_and_the_purges() {
    let (mut cluster, brokers) = tiered_with(&["odradek.topic.undelete.ms=0"]);
    swap(&mut cluster, &brokers[0], 0, head(1, 0, 10)).expect("valid");
    let removed = id(&cluster);
    delete(&mut cluster, "t");
    cluster.create_on("t", &[1, 2]);
    configure(&mut cluster, &[(ENABLE, "true")]).expect("valid");
    swap(&mut cluster, &brokers[0], 0, head(1, 3, 40)).expect("valid");

    let mut metadata = SurvivingMetadata::default();
    let copy = MetadataCopy { image: cluster.image.clone(), ..Default::default() };
    metadata.add_copy(MetadataSource::RunningBroker(BrokerId(1)), copy);
    // This log makes the recovery write the whole partition anew.
    let partition = odradek_common::TopicPartition::new("t", 0);
    metadata.add_disks(
        BrokerId(3),
        None,
        vec![FoundLog { topic_id: id(&cluster), partition, last_epoch: LeaderEpoch(0) }],
    );
    let survivor = ControllerRegistration { id: ControllerId(103), host: "h".to_owned(), port: 1, has_moved: false };
    let plan = metadata.plan("cluster", &survivor).expect("consistent");
    assert_eq!(Vec::from_iter(plan.from_disks.moved), ["t"]);
    cluster.image = plan.recovered.image;
    assert_eq!((cluster.image.remote_incarnation(), purges(&cluster)), (Some(INCARNATION), vec![removed]));
    assert_eq!(current(&cluster), Some(head(1, 3, 40)));
    assert!(cluster.image.brokers().all(|broker| broker.has_remote_storage));
}

#[test]
fn a_backup_is_replaced_freely_and_never_becomes_a_tier() {
    let (mut cluster, brokers) = tiered();
    let backup = |generation, start, end| RemoteHead { kind: RemoteHeadKind::Backup, ..head(generation, start, end) };
    assert_eq!(swap(&mut cluster, &brokers[0], 0, backup(1, 0, 0)), INVALID, "the topic is tiered");
    swap(&mut cluster, &brokers[0], 0, head(1, 0, 10)).expect("valid");
    disable(&mut cluster);
    assert_eq!(swap(&mut cluster, &brokers[0], 0, backup(2, 10, 10)), INVALID, "the tier has records");
    for next in [head(2, 10, 10), backup(3, 10, 10), backup(4, 10, 50), backup(5, 10, 30)] {
        assert_eq!(swap(&mut cluster, &brokers[0], 0, next), Ok(()), "{next:?}");
    }
    assert_eq!(swap(&mut cluster, &brokers[0], 0, head(6, 10, 30)), INVALID);
    let refill = RemoteHead { kind: RemoteHeadKind::Refill, ..head(6, 10, 30) };
    assert_eq!(swap(&mut cluster, &brokers[0], 0, refill), INVALID, "only a restore writes it");
    assert_eq!(swap(&mut cluster, &brokers[0], 0, head(6, 10, 10)), Ok(()));
}

#[test]
fn the_offset_of_the_oldest_backup_only_rises_and_lies_in_the_log() {
    let (mut cluster, brokers) = tiered();
    for (reported, known) in [(3, 3), (2, 3), (0, 3), (i64::MAX, 3), (4, 4)] {
        let report = CommitRemote { oldest_backup_offset: reported, ..Default::default() };
        commit(&mut cluster, &brokers[0], report).expect("registered");
        assert_eq!(cluster.image.oldest_backup_offset(), known, "{reported}");
    }
}

#[test]
fn a_topic_from_the_store_has_its_heads_and_later_epochs() {
    let stored = |last_epoch| RestoredTopic {
        name: "t".to_owned(),
        id: Uuid([9; 16]),
        partitions: 1,
        replication_factor: 1,
        stored: Some(StoredTopic {
            lost: Default::default(),
            incarnation: INCARNATION,
            last_epoch: LeaderEpoch(last_epoch),
            heads: [(PartitionIndex(0), RemoteHead { last_epoch: LeaderEpoch(5), ..head(8, 3, 10) })].into(),
        }),
        ..Default::default()
    };
    let restore = |cluster: &mut Cluster, topic: RestoredTopic| {
        cluster.run(|decider, context| decider.restore_topics(context, std::slice::from_ref(&topic)))
    };
    check_refusal(restore(&mut Cluster::with_brokers(1).0, stored(7)), ErrorCode::InvalidConfig, "Tiered Storage");
    let (mut cluster, _) = with_stores(Cluster::new(settings(&[])), 1);
    check_refusal(restore(&mut cluster, stored(4)), ErrorCode::InvalidRequest, "later leader epoch");
    assert_eq!(restore(&mut cluster, stored(7)), Ok(()));
    assert_eq!((cluster.image.remote_ancestor(), cluster.image.remote_incarnation()), (Some(INCARNATION), None));
    assert_eq!(cluster.partition("t").leader_epoch, LeaderEpoch(1_007));
    assert_eq!(current(&cluster).map(|head| (head.generation, head.start.0, head.end.0)), Some((8, 3, 10)));
}

#[test]
fn a_log_start_is_committed_only_by_the_leader_and_is_never_taken_back() {
    let (mut cluster, brokers) = with_stores(Cluster::new(settings(&[])), 2);
    cluster.create_on("t", &[1, 2]);
    assert_eq!(cluster.partition("t").log_start, Some(CommittedStart::FIRST));

    for (broker, epoch, offset, expected, committed, records) in [
        (0, 0, 7, Ok(()), 7, 1),
        (0, 0, 7, Ok(()), 7, 0),
        (0, 0, 3, Ok(()), 7, 0),
        (0, 0, -1, INVALID, 7, 0),
        (1, 0, 9, INVALID, 7, 0),
        (0, -1, 9, Err(ErrorCode::FencedLeaderEpoch), 7, 0),
        (0, 1, 9, Err(ErrorCode::NotController), 7, 0),
        (0, 0, 9, Ok(()), 9, 1),
    ] {
        let start = CommittedStart { leader_epoch: LeaderEpoch(epoch), offset: Offset(offset) };
        let request = CommitRemote { log_starts: vec![(at(&cluster), start)], ..Default::default() };
        assert_eq!(commit(&mut cluster, &brokers[broker], request).expect("registered"), [expected], "{start:?}");
        let found = cluster.partition("t").log_start.map(|start| start.offset.0);
        assert_eq!((found, cluster.record_kinds().len()), (Some(committed), records), "{start:?}");
    }
}
