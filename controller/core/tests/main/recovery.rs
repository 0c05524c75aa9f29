//! The metadata of a recovered quorum.

use std::collections::BTreeSet;
use std::time::Duration;

use odradek_common::{BrokerId, ControllerId, ErrorCode, LeaderEpoch, TopicId, TopicPartition, Uuid};
use odradek_controller_core::elect_leaders::ElectionType;
use odradek_controller_core::heartbeat::Heartbeat;
use odradek_controller_core::reassignment::Reassignment;
use odradek_controller_core::recovery::MetadataSource::{Log, RunningBroker, StoppedBroker};
use odradek_controller_core::recovery::{DiskFindings, FoundLog, RecoveryPlan, SurvivingMetadata};
use odradek_controller_core::request_outcomes::{Attempt, Recollection, RequestOutcomes};
use odradek_metadata::proto::{KeepTopicRecord, Record, RemoveTopicRecord, record::Kind};
use odradek_metadata::{ControllerRegistration, Image, Lineage, MetadataCopy};

use crate::cluster::{Broker, Cluster, settings};

const NEW_ID: TopicId = Uuid([9; 16]);

fn survivor() -> ControllerRegistration {
    ControllerRegistration { id: ControllerId(103), host: "h".to_owned(), port: 1, has_moved: false }
}

fn plan(metadata: &SurvivingMetadata) -> RecoveryPlan {
    metadata.plan("cluster", &survivor()).expect("consistent")
}

/// The image at this offset of the history that began at this time.
fn copy(image: &Image, offset: i64, began_ms: i64) -> MetadataCopy {
    let mut copy = MetadataCopy { image: image.clone(), lineage: Lineage::default() };
    copy.image.set_offset(offset);
    (0..=offset).for_each(|offset| copy.lineage.advance(offset, 1, Some((began_ms, &[]))));
    copy
}

fn log(name: &str, topic_id: TopicId) -> FoundLog {
    FoundLog { topic_id, partition: TopicPartition::new(name, 0), last_epoch: LeaderEpoch(0) }
}

fn names<const N: usize>(names: [&str; N]) -> BTreeSet<String> {
    names.map(String::from).into()
}

/// A cluster with `orders` on brokers 1 and 2, and that topic's id.
fn with_orders() -> (Cluster, TopicId) {
    let (mut cluster, _) = Cluster::with_brokers(3);
    cluster.create_on("orders", &[1, 2]);
    let id = cluster.image.topic_id("orders").expect("created");
    (cluster, id)
}

/// Recovers the cluster with the logs of three stopped brokers that have no copy of the metadata.
fn recover_with_disks(cluster: &mut Cluster, disks: [Vec<FoundLog>; 3]) -> DiskFindings {
    let mut metadata = SurvivingMetadata::default();
    metadata.add_copy(Log, copy(&cluster.image, 50, 1));
    (1..).zip(disks).for_each(|(id, logs)| metadata.add_disks(BrokerId(id), None, logs));
    let plan = plan(&metadata);
    cluster.image = plan.recovered.image;
    plan.from_disks
}

fn replicas(cluster: &Cluster, topic: &str) -> Vec<i32> {
    cluster.partition(topic).replicas.iter().map(|id| id.0).collect()
}

#[test]
fn only_partitions_with_enough_running_replicas_keep_their_leader_and_all_counters_jump() {
    let (mut cluster, brokers) = Cluster::with_brokers(3);
    cluster.create_on("seen", &[2, 1, 3]);
    cluster.create_on("unseen", &[2, 3]);
    let before = cluster.image.clone();
    let mut metadata = SurvivingMetadata::default();
    for source in [Log, RunningBroker(BrokerId(1)), RunningBroker(BrokerId(3))] {
        metadata.add_copy(source, copy(&before, before.offset(), 1));
    }
    let plan = plan(&metadata);
    let epochs =
        |cluster: &Cluster| (cluster.partition("seen").leader_epoch.0, cluster.partition("seen").partition_epoch.0);
    let former = epochs(&cluster);
    cluster.image = plan.recovered.image;

    assert_eq!(cluster.state("seen"), "leader 2 isr [2,1,3]");
    assert_eq!((cluster.state("unseen").as_str(), plan.waiting_partitions), ("leader -1 isr []", 1));
    assert_eq!(epochs(&cluster), (former.0 + 100_000, former.1 + 100_000));
    assert_eq!(cluster.image.offset(), before.offset() + 1_000_000_000);
    assert_eq!(cluster.image.next_producer_id(), before.next_producer_id() + 1_000_000_000);
    assert_eq!(cluster.image.controllers().collect::<Vec<_>>(), [&survivor()]);
    let epoch = |id| cluster.image.broker(BrokerId(id)).expect("registered").epoch;
    assert_eq!((epoch(1), epoch(2).0), (brokers[0].epoch, cluster.image.offset()), "a silent process is replaced");
    assert_eq!(cluster.image.topic_id("unseen"), before.topic_id("unseen"));
}

#[test]
fn a_request_that_waits_for_the_recovery_is_executed_unless_the_metadata_may_contain_it() {
    let recall = |lineage: &Lineage, sent_after| {
        let attempt = Attempt { request_id: Uuid([1; 16]), first_sent_after: Some(sent_after) };
        RequestOutcomes::of_snapshot(lineage.position().offset, lineage).recall(&attempt)
    };
    let (cluster, _) = with_orders();
    let mut metadata = SurvivingMetadata::default();
    metadata.add_copy(Log, copy(&cluster.image, 50, 1));
    let MetadataCopy { image, mut lineage } = plan(&metadata).recovered;

    lineage.recover(image.offset(), 101, 7, true);
    assert_eq!(recall(&lineage, 50), Recollection::Undecided);
    assert_eq!(recall(&lineage, 49), Recollection::Unknown);

    // The first batch of an ordinary term may have executed the request.
    lineage.advance(image.offset() + 2, 102, Some((2, &[])));
    assert_eq!(recall(&lineage, 50), Recollection::Unknown);
    assert_eq!(recall(&lineage, image.offset() + 1), Recollection::Unknown);
}

#[test]
fn the_history_of_most_brokers_continues_above_all_others() {
    let (mut other, _) = Cluster::with_brokers(3);
    other.create_on("first", &[3]);
    other.create_on("mistaken", &[3]);
    let (cluster, _) = with_orders();
    let mut metadata = SurvivingMetadata::default();
    metadata.add_copy(Log, copy(&other.image, 900, 2));
    metadata.add_copy(RunningBroker(BrokerId(3)), copy(&other.image, 900, 2));
    metadata.add_copy(RunningBroker(BrokerId(1)), copy(&cluster.image, 40, 1));
    metadata.add_copy(StoppedBroker(BrokerId(2)), copy(&cluster.image, 50, 1));
    let plan = plan(&metadata);
    assert_eq!(plan.source, Some(StoppedBroker(BrokerId(2))));
    assert_eq!(plan.running, [BrokerId(1)].into(), "broker 3 has to start again");
    assert!(plan.is_log_foreign);
    assert!(plan.left_out.contains("mistaken"), "{:?}", plan.left_out);
    assert_eq!(plan.recovered.image.offset(), 1_000_000_900);
}

#[test]
fn a_missed_reassignment_gives_the_partition_to_the_brokers_with_its_logs() {
    let (mut cluster, id) = with_orders();
    let findings = recover_with_disks(&mut cluster, [vec![], vec![log("orders", id)], vec![log("orders", id)]]);
    assert_eq!(findings, DiskFindings { moved: names(["orders"]), ..Default::default() });
    assert_eq!(replicas(&cluster, "orders"), [2, 3]);
    assert_eq!(cluster.state("orders"), "leader -1 isr []");
}

#[test]
fn of_two_topics_with_one_name_the_one_on_more_brokers_stays() {
    let (mut cluster, id) = with_orders();
    let again = || vec![log("orders", NEW_ID)];
    let findings = recover_with_disks(&mut cluster, [vec![log("orders", id)], again(), again()]);
    assert_eq!(findings, DiskFindings { created_again: names(["orders"]), ..Default::default() });
    assert_eq!(cluster.image.topic_id("orders"), Some(NEW_ID));
    assert_eq!(cluster.image.existing_or_kept_topic(id), None, "a kept topic would be erased a day later");

    let (mut cluster, id) = with_orders();
    let findings = recover_with_disks(&mut cluster, [vec![log("orders", id)], vec![log("orders", id)], again()]);
    assert_eq!(findings, DiskFindings { set_aside: names(["orders"]), ..Default::default() });
    assert_eq!(cluster.image.topic_id("orders"), Some(id));
}

#[test]
fn a_missed_restoration_is_repeated_under_the_name_on_the_disks() {
    for (is_deleted, name) in [(true, "orders"), (true, "renamed"), (false, "renamed")] {
        let (mut cluster, id) = with_orders();
        if is_deleted {
            let keep = Kind::KeepTopic(KeepTopicRecord { topic_id: id.0.to_vec(), ..Default::default() });
            cluster.image.replay(&Record { kind: Some(keep) }, 50).expect("it exists");
        }
        let findings = recover_with_disks(&mut cluster, [vec![log(name, id)], vec![log(name, id)], vec![]]);
        assert_eq!(findings, DiskFindings { restored: names([name]), ..Default::default() });
        assert_eq!((cluster.image.topic_id(name), cluster.image.topic_count()), (Some(id), 1));
        assert_eq!(replicas(&cluster, name), [1, 2]);
    }
}

#[test]
fn the_logs_of_a_broker_that_has_missed_a_deletion_bring_nothing_back() {
    let (mut cluster, id) = with_orders();
    let older = copy(&cluster.image, 40, 1);
    let remove = Kind::RemoveTopic(RemoveTopicRecord { topic_id: id.0.to_vec() });
    cluster.image.replay(&Record { kind: Some(remove) }, 50).expect("it exists");
    let mut metadata = SurvivingMetadata::default();
    metadata.add_copy(Log, copy(&cluster.image, 50, 1));
    metadata.add_disks(BrokerId(1), Some(older), vec![log("orders", id)]);
    assert_eq!(plan(&metadata).recovered.image.topic_count(), 0);
}

#[test]
fn logs_alone_make_a_cluster_whose_epochs_are_above_theirs() {
    let mut metadata = SurvivingMetadata::default();
    let written = FoundLog { last_epoch: LeaderEpoch(300_000), ..log("orders", NEW_ID) };
    metadata.add_disks(BrokerId(2), None, vec![written]);
    let plan = plan(&metadata);
    assert_eq!(plan.from_disks.added, names(["orders"]));
    let image = plan.recovered.image;
    assert_eq!((image.cluster_id(), image.topic_config("orders", "retention.ms")), ("cluster", Some("-1")));
    assert_eq!(image.partitions().map(|(.., it)| it.leader_epoch).collect::<Vec<_>>(), [LeaderEpoch(400_000)]);
}

#[test]
fn a_found_topic_is_compacted_only_if_its_name_proves_it() {
    for (name, policy) in [("__consumer_offsets", Some("compact")), ("_schemas", Some("compact")), ("__audit", None)] {
        let mut metadata = SurvivingMetadata::default();
        metadata.add_disks(BrokerId(2), None, vec![log(name, NEW_ID)]);
        assert_eq!(plan(&metadata).recovered.image.topic_config(name, "cleanup.policy"), policy, "{name}");
    }
}

#[test]
fn each_recovery_gives_the_registry_a_generation_that_its_log_has_not_noted() {
    for (last_epoch, expected) in [(3, "100003"), (100_004, "200004")] {
        let mut metadata = SurvivingMetadata::default();
        let found = FoundLog { last_epoch: LeaderEpoch(last_epoch), ..log("_schemas", NEW_ID) };
        metadata.add_disks(BrokerId(2), None, vec![found]);
        let image = plan(&metadata).recovered.image;
        assert_eq!(
            image.config(&odradek_metadata::ConfigResource::cluster(), "odradek.registry.generation"),
            Some(expected)
        );
    }
}

/// A recovered cluster in which broker 1 leads `t` and broker 2 is preferred. The heartbeat has the offset before the recovery.
fn recovered_with_imbalance() -> (Cluster, Vec<Broker>, Heartbeat) {
    let (mut cluster, mut brokers) = Cluster::with_brokers(3);
    cluster.create_on("t", &[1, 2]);
    let replicas = Some(vec![BrokerId(2), BrokerId(1)]);
    let reordered = [Reassignment { partition: TopicPartition::new("t", 0), replicas }];
    cluster.run(|decider, context| decider.alter_partition_reassignments(context, &reordered, true));
    let metadata_offset = cluster.image.offset();
    let mut metadata = SurvivingMetadata::default();
    for broker in &brokers {
        metadata.add_copy(RunningBroker(broker.id), copy(&cluster.image, metadata_offset, 1));
    }
    cluster.image = plan(&metadata).recovered.image;
    cluster.change_leader(settings(&["leader.imbalance.check.interval.seconds=1"]));
    cluster.reconnect(&mut brokers[1]);
    (cluster, brokers, Heartbeat { metadata_offset, ..Heartbeat::default() })
}

#[test]
fn a_preferred_election_waits_until_the_isr_has_the_recovered_metadata() {
    let (mut cluster, mut brokers, lagging) = recovered_with_imbalance();
    let elect = |cluster: &mut Cluster| {
        let mut outcomes =
            cluster.run(|decider, context| decider.elect_leaders(context, ElectionType::Preferred, None));
        outcomes.remove(0).result.map_err(|error| error.code)
    };
    assert_eq!(elect(&mut cluster), Err(ErrorCode::PreferredLeaderNotAvailable), "the leader is silent");
    cluster.heartbeat(&brokers[0], lagging).expect("registered");
    assert_eq!(elect(&mut cluster), Err(ErrorCode::PreferredLeaderNotAvailable), "the leader lags");
    cluster.beat(&mut brokers[0]).expect("registered");
    assert_eq!(elect(&mut cluster), Ok(()), "broker 3 has no replica");
    assert_eq!(cluster.partition("t").leader, BrokerId(2));
}

#[test]
fn a_periodic_election_waits_until_the_isr_has_the_recovered_metadata() {
    let (mut cluster, mut brokers, lagging) = recovered_with_imbalance();
    cluster.heartbeat(&brokers[0], lagging).expect("registered");
    cluster.pass(Duration::from_secs(1), &mut [&mut brokers[1]]);
    assert_eq!(cluster.partition("t").leader, BrokerId(1));
    cluster.pass(Duration::from_secs(1), &mut Vec::from_iter(&mut brokers[..2]));
    assert_eq!(cluster.partition("t").leader, BrokerId(2));
}
