//! A late heartbeat and another broker's report fence a broker early. Neither does so alone.

use std::time::Duration;

use odradek_common::BrokerEpoch;
use odradek_controller_core::heartbeat::Heartbeat;

use crate::alter_partition::set_isr;
use crate::cluster::{Broker, Cluster, settings};

const STEP: Duration = Duration::from_millis(100);

/// Three busy brokers, of which the first leads the topic `t`.
fn busy_cluster() -> (Cluster, [Broker; 3]) {
    let (mut cluster, brokers) = Cluster::with_brokers(3);
    let [one, two, three]: [Broker; 3] = brokers.try_into().expect("three");
    cluster.create_on("t", &[1, 2, 3]);
    run(&mut cluster, 2_000, &[&one, &two, &three], None);
    (cluster, [one, two, three])
}

/// A heartbeat that states a pause of 200 ms.
fn beat<'a>(cluster: &mut Cluster, broker: &Broker, reported: impl IntoIterator<Item = &'a Broker>) {
    let message = Heartbeat {
        metadata_offset: cluster.image.offset(),
        next_heartbeat: Some(2 * STEP),
        silent_peers: reported.into_iter().map(|peer| (peer.id, peer.epoch)).collect(),
        ..Heartbeat::default()
    };
    cluster.heartbeat(broker, message).expect("registered");
    if cluster.now >= cluster.decider.tick_due() {
        cluster.tick();
    }
}

/// The brokers in `heard` send a heartbeat at each step, in which they report `reported`.
fn run(cluster: &mut Cluster, millis: u64, heard: &[&Broker], reported: Option<&Broker>) {
    for _ in 0..millis / 100 {
        cluster.now = cluster.now + STEP;
        heard.iter().for_each(|broker| beat(cluster, broker, reported));
    }
}

#[test]
fn a_witness_fences_a_broker_whose_heartbeat_is_half_a_second_late() {
    let (mut cluster, [one, two, three]) = busy_cluster();
    run(&mut cluster, 600, &[&two, &three], Some(&one));
    assert_eq!(cluster.state("t"), "leader 1 isr [1,2,3]");
    run(&mut cluster, 100, &[&two, &three], Some(&one));
    assert_eq!(cluster.state("t"), "leader 2 isr [2,3]");
    let reason = "broker 1 is fenced: no heartbeat for 700 ms, and its replication with broker 2 has stalled";
    assert!(cluster.events.iter().any(|event| event.to_string() == reason), "{:?}", cluster.events);
}

#[test]
fn one_sign_alone_fences_nobody_early() {
    let (mut cluster, [one, two, three]) = busy_cluster();
    // A follower's slow disk.
    run(&mut cluster, 10_000, &[&two, &three, &one], Some(&two));
    assert_eq!(cluster.state("t"), "leader 1 isr [1,2,3]");
    // A cut between the broker and the controller.
    run(&mut cluster, 2_900, &[&two, &three], None);
    assert!(cluster.fenced().is_empty());
}

#[test]
fn reports_count_only_from_serving_brokers_and_about_the_present_epoch() {
    let (mut cluster, [one, two, three]) = busy_cluster();
    let former = Broker { epoch: BrokerEpoch(one.epoch.0 - 1), ..one.clone() };
    run(&mut cluster, 1_000, &[&two, &three], Some(&former));
    assert!(cluster.fenced().is_empty());
    cluster.run(|decider, context| decider.fence_broker(context, three.id, false)).expect("others lead");
    run(&mut cluster, 1_000, &[&three], Some(&one));
    assert_eq!(cluster.fenced(), [3]);
}

#[test]
fn reports_that_were_queued_during_a_pause_prove_nothing() {
    let (mut cluster, [one, two, three]) = busy_cluster();
    run(&mut cluster, 1_000, &[&two, &three, &one], Some(&one));
    // Only the thread that reads the streams is paused, so no tick is late.
    for _ in 0..15 {
        cluster.now = cluster.now + STEP;
        cluster.tick();
    }
    (0..15).for_each(|_| beat(&mut cluster, &two, Some(&one)));
    assert!(cluster.fenced().is_empty());
    run(&mut cluster, 100, &[&two], Some(&one));
    assert_eq!(cluster.fenced(), [1], "its heartbeat was not among them");
}

#[test]
fn late_heartbeats_raise_the_limit_for_a_while() {
    let (mut cluster, [one, two, three]) = busy_cluster();
    run(&mut cluster, 600, &[&two, &three], None);
    beat(&mut cluster, &one, None);
    run(&mut cluster, 900, &[&two, &three], Some(&one));
    assert!(cluster.fenced().is_empty());
    run(&mut cluster, 31_000, &[&one, &two, &three], None);
    run(&mut cluster, 700, &[&two, &three], Some(&one));
    assert_eq!(cluster.fenced(), [1]);
}

#[test]
fn no_witness_shortens_the_time_of_a_last_replica_or_of_a_released_broker() {
    let (mut cluster, [one, mut two, three]) = busy_cluster();
    cluster.create_on("single", &[1]);
    run(&mut cluster, 8_000, &[&two, &three], Some(&one));
    cluster.beat(&mut two).expect("registered");
    run(&mut cluster, 2_900, &[&one, &three], Some(&two));
    assert!(cluster.fenced().is_empty());
}

#[test]
fn a_new_controller_believes_a_lasting_report_about_a_broker_that_it_has_not_heard() {
    let (mut cluster, [one, two, _]) = busy_cluster();
    cluster.change_leader(settings(&[]));
    run(&mut cluster, 500, &[&two], Some(&one));
    assert!(cluster.fenced().is_empty());
    run(&mut cluster, 100, &[&two], Some(&one));
    assert_eq!(cluster.fenced(), [1]);
}

#[test]
fn a_reported_broker_whose_port_is_silent_loses_its_leaderships() {
    let (mut cluster, [mut one, two, three]) = busy_cluster();
    let (id, epoch) = (one.id, one.epoch);
    cluster.run(|decider, context| decider.port_silent(context, id, epoch));
    assert_eq!(cluster.state("t"), "leader 1 isr [1,2,3]", "only this controller fails to reach it");

    run(&mut cluster, 1_000, &[&one, &two, &three], Some(&one));
    assert!(cluster.beat(&mut one).expect("registered").is_reported);
    assert_eq!(cluster.state("t"), "leader 1 isr [1,2,3]");
    cluster.run(|decider, context| decider.port_silent(context, id, epoch));
    assert_eq!(cluster.state("t"), "leader 2 isr [2,3]");
    assert!(!cluster.beat(&mut one).expect("registered").is_fenced, "it may still follow");
}

#[test]
fn a_topic_with_one_replica_keeps_no_other_leadership_behind_a_silent_port() {
    let (mut cluster, [one, two, three]) = busy_cluster();
    cluster.create_on("single", &[1]);
    cluster.create_on("followed", &[2, 1, 3]);
    run(&mut cluster, 1_000, &[&one, &two, &three], Some(&one));
    cluster.run(|decider, context| decider.port_silent(context, one.id, one.epoch));
    let states = ["t", "single", "followed"].map(|topic| cluster.state(topic));
    assert_eq!(states, ["leader 2 isr [2,3]", "leader 1 isr [1]", "leader 2 isr [2,1,3]"]);
    cluster.run(|decider, context| decider.port_silent(context, one.id, one.epoch));
    assert!(cluster.records.is_empty(), "a lasting report changes nothing more");
}

#[test]
fn one_end_of_a_broken_link_gives_up_its_leaderships() {
    let topics = ["t", "u", "v", "pair"];
    let unchanged = ["leader 1 isr [1,2,3]", "leader 2 isr [2,3,1]", "leader 3 isr [3,1,2]", "leader 1 isr [1,2]"];
    let without_one = ["leader 2 isr [2,3]", "leader 2 isr [2,3]", unchanged[2], unchanged[3]];
    let all_without_one = [without_one[0], without_one[1], "leader 3 isr [3,2]", unchanged[3]];
    let without_two = ["leader 1 isr [1,3]", "leader 3 isr [3,1]", unchanged[2], unchanged[3]];
    // Whom each of the three brokers reports.
    let rows: [([&[i32]; 3], _); 6] = [
        ([&[2], &[1], &[]], without_two),
        ([&[], &[1], &[]], without_one),
        ([&[2, 3], &[], &[]], all_without_one),
        ([&[2, 3], &[1], &[1]], all_without_one),
        ([&[2, 3], &[3], &[]], unchanged),
        ([&[2, 3], &[1, 3], &[1, 2]], unchanged),
    ];
    for (reports, expected) in rows {
        let (mut cluster, brokers) = busy_cluster();
        cluster.create_on("u", &[2, 3, 1]);
        cluster.create_on("v", &[3, 1, 2]);
        // This ISR is at its minimum.
        cluster.create_on("pair", &[1, 2]);
        for step in 0..150 {
            let states = topics.map(|topic| cluster.state(topic));
            assert!(step > 40 || states == unchanged, "{reports:?}: {states:?} after {step} steps");
            assert!(step < 55 || states == expected, "{reports:?}: {states:?} after {step} steps");
            cluster.now = cluster.now + STEP;
            for (broker, reported) in brokers.iter().zip(reports) {
                beat(&mut cluster, broker, brokers.iter().filter(|peer| reported.contains(&peer.id.0)));
            }
        }
        assert!(cluster.fenced().is_empty());
    }
}

#[test]
fn a_report_from_before_a_follower_rejoined_removes_nobody() {
    let (mut cluster, [one, two, three]) = busy_cluster();
    for _ in 0..60 {
        run(&mut cluster, 100, &[&three], None);
        beat(&mut cluster, &one, [&two]);
        beat(&mut cluster, &two, [&one]);
    }
    assert_eq!(cluster.state("t"), "leader 1 isr [1,3]");

    set_isr(&mut cluster, &one, "t", &[1, 2, 3]).expect("accepted");
    let healed = cluster.state("t");
    // The follower's next heartbeat has not arrived yet.
    cluster.tick();
    assert_eq!(cluster.state("t"), healed);
}
