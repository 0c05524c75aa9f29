//! Deleted topics: which replicas lead after their restoration, and when they are forgotten.

use std::collections::BTreeSet;
use std::time::Duration;

use odradek_common::{
    BrokerId, ErrorCode, LeaderEpoch, Offset, PartitionIndex, TopicId, TopicIdPartition, TopicPartition,
};
use odradek_controller_core::ApiError;
use odradek_controller_core::reassignment::Reassignment;
use odradek_controller_core::topics::{NewTopic, TopicRef, TopicRestoration, lost_partitions};
use odradek_controller_core::unclean_recovery::{LogEnd, LogReport, ReportLogs};

use crate::alter_partition::set_isr;
use crate::clocks::tick_with_clocks;
use crate::cluster::{Broker, Cluster, code, settings};

const DAY_MS: i64 = 86_400_000;

/// Four brokers, and the deleted topic `t` that was on the first three.
fn deleted() -> (Cluster, Vec<Broker>, TopicId) {
    let (mut cluster, brokers) = Cluster::with_brokers(4);
    cluster.change_leader(settings(&["min.insync.replicas=2"]));
    let id = cluster.create_on("t", &[1, 2, 3]).id;
    delete(&mut cluster, "t");
    (cluster, brokers, id)
}

fn delete(cluster: &mut Cluster, name: &str) {
    let topics = [TopicRef::Name(name.to_owned())];
    cluster.run(|decider, context| decider.delete_topics(context, &topics)).remove(0).result.expect("deleted");
}

fn named(name: &str) -> TopicRestoration {
    TopicRestoration { name: name.to_owned(), ..TopicRestoration::default() }
}

fn restore(cluster: &mut Cluster, request: TopicRestoration) -> Result<TopicId, ApiError> {
    cluster.run(|decider, context| decider.restore_topic(context, &request)).map(|kept| kept.topic.id)
}

fn report_lost(cluster: &mut Cluster, broker: &Broker, topic_id: TopicId) {
    let partition = TopicIdPartition { topic_id, partition: PartitionIndex(0) };
    let end = LogEnd { last_epoch: LeaderEpoch::NONE, log_end: Offset::NONE };
    let logs = vec![LogReport { partition, has_lost_records: true, end }];
    let request = ReportLogs { broker_id: broker.id, broker_epoch: broker.epoch, logs };
    cluster.run(|decider, context| decider.report_logs(context, &request)).expect("registered");
}

fn stop(cluster: &mut Cluster, broker: &Broker) {
    assert!(cluster.ask_to_shut_down(broker).should_shut_down);
    cluster.kill(broker);
}

#[test]
fn a_topic_returns_with_its_id_and_configs_in_a_later_epoch() {
    let (mut cluster, brokers, _) = deleted();
    let configs = vec![("retention.ms".to_owned(), Some("5".to_owned()))];
    let topic = NewTopic { name: "u".to_owned(), partitions: 2, replication_factor: 3, assignments: vec![], configs };
    let id = cluster.create(topic).expect("created").id;
    delete(&mut cluster, "u");
    assert_eq!(cluster.record_kinds(), ["keep topic"]);
    assert_eq!((cluster.image.partition_count(), cluster.image.topic_config("u", "retention.ms")), (0, None));

    cluster.change_leader(settings(&["min.insync.replicas=2"]));
    assert_eq!(restore(&mut cluster, named("u")), Ok(id));
    assert_eq!(cluster.record_kinds(), ["restore topic", "partition", "partition"]);
    assert_eq!(cluster.image.topic_config("u", "retention.ms"), Some("5"));
    let partition = cluster.partition("u").clone();
    assert_eq!((partition.leader_epoch.0, partition.partition_epoch.0, partition.isr.len()), (1, 1, 3));
    assert_eq!(code(restore(&mut cluster, named("u"))), ErrorCode::UnknownTopicOrPartition);

    // The index of replicas knows the topic again.
    cluster.ask_to_shut_down(brokers.iter().find(|broker| broker.id == partition.leader).expect("a broker"));
    assert_ne!(cluster.partition("u").leader, partition.leader);
}

#[test]
fn a_name_that_is_taken_needs_another_one_and_an_id_selects_an_earlier_deletion() {
    let (mut cluster, _, first) = deleted();
    let second = cluster.create_on("t", &[2]).id;
    assert_eq!(code(restore(&mut cluster, named("t"))), ErrorCode::TopicAlreadyExists);
    let renamed = |name: &str| TopicRestoration { new_name: Some(name.to_owned()), ..named("t") };
    for name in ["a b", "__consumer_offsets", "__cluster_metadata"] {
        assert_eq!(code(restore(&mut cluster, renamed(name))), ErrorCode::InvalidTopicException, "{name}");
    }
    delete(&mut cluster, "t");
    assert_eq!(restore(&mut cluster, TopicRestoration { id: Some(first), ..renamed("old") }), Ok(first));
    delete(&mut cluster, "old");
    assert_eq!(restore(&mut cluster, named("t")), Ok(second));
    assert_eq!(restore(&mut cluster, named("old")), Ok(first));
}

#[test]
fn a_restored_reassignment_does_not_raise_the_minimum_isr() {
    let (mut cluster, brokers, _) = deleted();
    let id = cluster.create_on("u", &[1]).id;
    let replicas = Some([1, 2, 3].map(BrokerId).to_vec());
    let wanted = [Reassignment { partition: TopicPartition::new("u", 0), replicas }];
    cluster.run(|decider, context| decider.alter_partition_reassignments(context, &wanted, true));
    set_isr(&mut cluster, &brokers[0], "u", &[1, 2]).expect("in sync");
    delete(&mut cluster, "u");
    stop(&mut cluster, &brokers[1]);

    // The leader commits records alone, so broker 2 must not be eligible.
    assert_eq!(restore(&mut cluster, named("u")), Ok(id));
    assert_eq!(cluster.state("u"), "leader 1 isr [1]");
}

#[test]
fn only_replicas_that_have_the_records_lead() {
    #[derive(Debug)]
    enum Fate {
        Stays,
        Stops,
        Restarts,
        Crashes,
        LosesItsLog,
        IsUnregistered,
    }
    use Fate::*;
    for (fates, expected) in [
        ([Stays, Stays, Stays], "leader 1 isr [1,2,3]"),
        ([Restarts, Restarts, Restarts], "leader 1 isr [1,2,3]"),
        ([Stops, Stays, Stays], "leader 2 isr [2,3]"),
        ([Stops, Stops, Stays], "leader 3 isr [3] elr [1,2]"),
        ([Crashes, Stays, Stays], "leader 2 isr [2,3]"),
        ([LosesItsLog, LosesItsLog, Stays], "leader 3 isr [3]"),
        ([LosesItsLog, Crashes, Stops], "leader -1 isr [] elr [3] last 3"),
        ([LosesItsLog, Crashes, LosesItsLog], "leader 2 isr [2] recovering"),
        ([Crashes, Crashes, Crashes], "leader 1 isr [1] recovering"),
        ([IsUnregistered, IsUnregistered, Stays], "leader 3 isr [3]"),
    ] {
        let (mut cluster, brokers, id) = deleted();
        for (broker, fate) in brokers.iter().zip(&fates) {
            match fate {
                Stays => {}
                LosesItsLog => report_lost(&mut cluster, broker, id),
                _ => stop(&mut cluster, broker),
            }
            match fate {
                Restarts => drop(cluster.start_after(broker.id.0, broker.epoch)),
                Crashes => drop(cluster.start(broker.id.0)),
                IsUnregistered => {
                    cluster.run(|decider, context| decider.unregister_broker(context, broker.id)).expect("registered")
                }
                _ => {}
            }
        }
        assert_eq!(restore(&mut cluster, named("t")), Ok(id), "{fates:?}");
        cluster.report_log_ends(|id| if matches!(fates[id as usize - 1], LosesItsLog) { 0 } else { 1 });
        assert_eq!(cluster.state("t"), expected, "{fates:?}");
        let replicas = if matches!(fates[0], IsUnregistered) { &[4, 3][..] } else { &[1, 2, 3] };
        assert!(cluster.partition("t").replicas.iter().map(|id| &id.0).eq(replicas), "{fates:?}");
    }
}

#[test]
fn a_partition_without_a_complete_replica_is_restored_only_by_force() {
    let (mut cluster, brokers, _) = deleted();
    cluster.create_on("u", &[1, 2, 3]);
    stop(&mut cluster, &brokers[2]);
    delete(&mut cluster, "u");
    cluster.start_after(3, brokers[2].epoch);
    let id = cluster.image.kept_topics().find(|kept| &*kept.topic.name == "u").expect("kept").topic.id;
    let lost = |cluster: &Cluster| lost_partitions(cluster.image.kept_topic(id).expect("kept"), &cluster.image);
    report_lost(&mut cluster, &brokers[0], id);
    assert_eq!((cluster.record_kinds(), lost(&cluster)), (vec!["kept replicas"], vec![]));
    report_lost(&mut cluster, &brokers[0], id);
    assert!(cluster.records.is_empty(), "a repetition changes nothing");
    report_lost(&mut cluster, &brokers[1], id);
    assert_eq!(lost(&cluster), [PartitionIndex(0)], "broker 3 was not in sync");
    assert_eq!(code(restore(&mut cluster, named("u"))), ErrorCode::InvalidRequest);
    assert_eq!(restore(&mut cluster, TopicRestoration { force: true, ..named("u") }), Ok(id));
    cluster.report_log_ends(|id| i64::from(id == 3));
    assert_eq!(cluster.partition("u").leader, BrokerId(3), "it has a part of the records");
}

#[test]
fn nothing_is_kept_without_a_period_or_on_request() {
    for (period_ms, name, purge, refusal) in [
        (0, "t", false, ErrorCode::InvalidConfig),
        (DAY_MS, "__consumer_offsets", false, ErrorCode::UnknownTopicOrPartition),
        (DAY_MS, "t", true, ErrorCode::UnknownTopicOrPartition),
    ] {
        let (mut cluster, _) = Cluster::with_brokers(1);
        cluster.change_leader(settings(&[&format!("odradek.topic.undelete.ms={period_ms}")]));
        cluster.create_on(name, &[1]);
        let topics = [TopicRef::Name(name.to_owned())];
        let purged = BTreeSet::from_iter(topics.iter().filter(|_| purge).cloned());
        cluster.run(|decider, context| decider.delete_or_purge_topics(context, &topics, &purged));
        assert_eq!(cluster.record_kinds(), ["remove topic"]);
        assert_eq!(code(restore(&mut cluster, named(name))), refusal);
    }
}

#[test]
fn a_deleted_topic_expires_by_a_steady_clock_or_after_the_whole_period() {
    const HOUR_MS: i64 = DAY_MS / 24;
    let minute = Duration::from_secs(60);
    let hour = 60 * minute;
    // The wall clock of all nodes when a new controller first sees the topic, and after it has waited.
    for (first_ms, wall_ms, waited, is_kept) in [
        (DAY_MS - HOUR_MS - 1, DAY_MS - 1, hour, true),
        (DAY_MS - HOUR_MS, DAY_MS, hour, false),
        (20 * DAY_MS, 20 * DAY_MS + HOUR_MS, hour, false),
        (0, 10 * DAY_MS, minute, true),
        (0, 10 * DAY_MS, 23 * hour, true),
        (10 * DAY_MS, 10 * DAY_MS, minute, true),
        (10 * DAY_MS, HOUR_MS, hour, true),
        (365 * DAY_MS, 365 * DAY_MS, hour, true),
        (365 * DAY_MS, 365 * DAY_MS, 24 * hour, false),
        (0, -365 * DAY_MS, hour, true),
        (0, -365 * DAY_MS, 24 * hour, false),
    ] {
        let (mut cluster, brokers, id) = deleted();
        for (pause, wall_ms) in [(Duration::ZERO, first_ms), (waited, wall_ms)] {
            cluster.now = cluster.now + pause;
            tick_with_clocks(&mut cluster, wall_ms, &brokers, &[wall_ms; 4]);
        }
        assert_eq!(cluster.image.kept_topic(id).is_some(), is_kept, "from {first_ms} to {wall_ms} ms in {waited:?}");
    }
}

#[test]
fn a_controller_that_becomes_active_with_a_wrong_clock_purges_no_topic() {
    let late = 10 * DAY_MS;
    for (clocks, is_kept) in [(&[late, 0, 0, 0][..], true), (&[late, late], true), (&[0, late, late, late], false)] {
        let (mut cluster, brokers, id) = deleted();
        cluster.change_leader(settings(&[]));
        for _ in 0..3 {
            tick_with_clocks(&mut cluster, late, &brokers, clocks);
            cluster.now = cluster.now + Duration::from_secs(3_600);
        }
        assert_eq!(cluster.image.kept_topic(id).is_some(), is_kept, "{clocks:?}");
    }
}
