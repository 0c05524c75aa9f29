//! Decisions on many partitions: the limits of their entries, and the brokers' liveness while a large entry is committed.

use std::time::Duration;

use odradek_common::BrokerId;
use odradek_controller_core::RECORDS_PER_REQUEST_MAX;
use odradek_controller_core::alter_partition::{AlterPartition, IsrChange};
use odradek_controller_core::elections::ELECTIONS_PER_BALANCE_MAX;
use odradek_controller_core::topics::NewTopic;

use crate::cluster::{Broker, Cluster, settings};

fn create(cluster: &mut Cluster, name: &str, partitions: i32) {
    let topic = NewTopic { name: name.to_owned(), partitions, replication_factor: 3, ..NewTopic::default() };
    cluster.create(topic).expect("created");
}

fn kill(cluster: &mut Cluster, broker: &Broker) {
    cluster.kill(broker);
    cluster.refuse(broker);
}

#[test]
fn dead_brokers_share_an_entry_only_while_it_is_small() {
    for (partitions, after_first_tick) in [(10, vec![1, 2]), (RECORDS_PER_REQUEST_MAX as i32 / 2, vec![1])] {
        let (mut cluster, brokers) = Cluster::with_brokers(3);
        ["a", "b"].into_iter().for_each(|name| create(&mut cluster, name, partitions));
        brokers[..2].iter().for_each(|broker| kill(&mut cluster, broker));
        cluster.tick();
        assert_eq!(cluster.fenced(), after_first_tick);
        assert_eq!(cluster.decider.tick_due() <= cluster.now, after_first_tick == [1]);
        cluster.tick();
        assert_eq!(cluster.fenced(), [1, 2]);
        assert!(cluster.image.partitions().all(|(.., partition)| partition.leader == BrokerId(3)));
    }
}

#[test]
fn a_broker_that_waits_for_its_response_is_not_silent() {
    let (mut cluster, mut brokers) = Cluster::with_brokers(2);
    let applied = cluster.image.offset();
    cluster.create_on("slow", &[1, 2]);
    // Broker 2 has its response, and falls silent. The response to broker 1 waits for the topic.
    cluster.beat(&mut brokers[0]).expect("registered");
    for _ in 0..100 {
        cluster.now = cluster.now + Duration::from_millis(100);
        cluster.decider.excuse_waiting_brokers(applied, cluster.now);
        cluster.tick();
    }
    assert_eq!(cluster.fenced(), [2]);
    for _ in 0..100 {
        cluster.now = cluster.now + Duration::from_millis(100);
        cluster.decider.excuse_waiting_brokers(cluster.image.offset(), cluster.now);
        cluster.tick();
    }
    assert_eq!(cluster.fenced(), [1, 2], "its silence counts from the response on");
}

#[test]
fn balancing_continues_where_its_last_entry_ended() {
    let (mut cluster, brokers) = Cluster::with_brokers(3);
    ["a", "b", "c"].into_iter().for_each(|name| create(&mut cluster, name, 1_500));
    kill(&mut cluster, &brokers[0]);
    cluster.tick();
    cluster.start(1);
    for leader in &brokers[1..] {
        let led = cluster.image.partitions().filter(|(.., partition)| partition.leader == leader.id);
        let partitions = led.map(|(topic, index, partition)| IsrChange {
            topic_id: topic.id,
            partition: index,
            leader_epoch: partition.leader_epoch,
            new_isr: cluster.image.brokers().map(|broker| (broker.id, broker.epoch)).collect(),
            partition_epoch: partition.partition_epoch,
            ..IsrChange::default()
        });
        let request =
            AlterPartition { broker_id: leader.id, broker_epoch: leader.epoch, partitions: partitions.collect() };
        cluster.run(|decider, context| decider.alter_partition(context, &request)).expect("the leader's epoch");
    }
    cluster.change_leader(settings(&["leader.imbalance.check.interval.seconds=1"]));
    cluster.now = cluster.now + Duration::from_secs(1);
    for elections in [ELECTIONS_PER_BALANCE_MAX, 1_500 - ELECTIONS_PER_BALANCE_MAX, 0] {
        cluster.tick();
        assert_eq!(cluster.records.len(), elections);
    }
    assert!(cluster.image.partitions().all(|(.., partition)| partition.has_preferred_leader()));
}

#[test]
fn the_overlay_is_replaced_only_by_an_image_of_its_offset() {
    let (mut cluster, _) = Cluster::with_brokers(3);
    let older = cluster.image.clone();
    cluster.create_on("topic", &[1, 2]);
    cluster.decider.share_image(older);
    assert_eq!(*cluster.decider.image(), cluster.image);
    cluster.decider.share_image(cluster.image.clone());
    let [own, applied] =
        [cluster.decider.image(), &cluster.image].map(|image| image.topic_by_name("topic").expect("made"));
    assert!(std::sync::Arc::ptr_eq(own, applied));
}
