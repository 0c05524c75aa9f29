//! The wait for the last leader after all replicas were stopped gracefully.

use std::time::Duration;

use odradek_common::{BrokerId, TopicPartition};
use odradek_controller_core::elect_leaders::ElectionType;
use odradek_controller_core::{Event, LAST_LEADER_TIMEOUT, TICK_INTERVAL};

use crate::cluster::{Broker, Cluster, settings};
use crate::losses::stopped;

const OFFLINE: &str = "leader -1 isr [] elr [2,3] last 3";
const SECOND: Duration = Duration::from_secs(1);

/// Broker 2 has returned and waits for broker 3. Returns the new process of broker 2 and the stopped one of broker 3.
fn waiting() -> (Cluster, Broker, Broker) {
    let (mut cluster, brokers) = stopped(2);
    // The wait counts from the return, not from the stop.
    cluster.pass(SECOND * 60, &mut []);
    let two = cluster.start_after(2, brokers[1].epoch);
    assert_eq!(cluster.state("t"), OFFLINE);
    (cluster, two, brokers[2].clone())
}

fn has_timed_out(cluster: &Cluster) -> bool {
    cluster.events.contains(&Event::LastLeaderTimedOut { successor: BrokerId(2), partitions: 1 })
}

#[test]
fn the_last_leader_leads_again_if_it_returns_in_time() {
    let (mut cluster, mut two, three) = waiting();
    cluster.pass(LAST_LEADER_TIMEOUT - SECOND, &mut [&mut two]);
    let mut three = cluster.start_after(3, three.epoch);
    assert_eq!(cluster.state("t"), "leader 3 isr [3] elr [2]");
    cluster.pass(LAST_LEADER_TIMEOUT, &mut [&mut two, &mut three]);
    assert_eq!(cluster.state("t"), "leader 3 isr [3] elr [2]");
    assert!(!has_timed_out(&cluster));
}

#[test]
fn a_last_leader_that_has_registered_but_is_still_fenced_is_awaited() {
    let (mut cluster, brokers) = stopped(2);
    let mut three = cluster.join(3, brokers[2].epoch);
    cluster.start_after(2, brokers[1].epoch);
    assert_eq!(cluster.state("t"), OFFLINE);
    cluster.beat(&mut three).expect("registered");
    assert_eq!(cluster.state("t"), "leader 3 isr [3] elr [2]");
}

#[test]
fn another_eligible_replica_leads_after_the_timeout() {
    let (mut cluster, mut two, _) = waiting();
    cluster.pass(LAST_LEADER_TIMEOUT - TICK_INTERVAL, &mut [&mut two]);
    assert_eq!(cluster.state("t"), OFFLINE);
    cluster.pass(TICK_INTERVAL, &mut [&mut two]);
    assert_eq!(cluster.state("t"), "leader 2 isr [2] elr [3]");
    assert!(has_timed_out(&cluster));
}

#[test]
fn a_new_controller_ends_the_wait() {
    let (mut cluster, _, _) = waiting();
    cluster.change_leader(settings(&["min.insync.replicas=2"]));
    cluster.tick();
    assert_eq!(cluster.state("t"), "leader 2 isr [2] elr [3]");
}

#[test]
fn the_wait_ends_when_the_last_leader_registers_after_an_unclean_shutdown() {
    let (mut cluster, _, _) = waiting();
    cluster.start(3);
    assert_eq!(cluster.state("t"), "leader 2 isr [2]");
}

#[test]
fn an_unclean_election_ends_the_wait_with_the_eligible_replica() {
    let (mut cluster, brokers) = stopped(2);
    cluster.start_after(1, brokers[0].epoch);
    cluster.start_after(2, brokers[1].epoch);
    let partitions = [TopicPartition::new("t", 0)];
    cluster.run(|decider, context| decider.elect_leaders(context, ElectionType::Unclean, Some(&partitions[..])));
    assert_eq!(cluster.state("t"), "leader 2 isr [2] elr [3]");
}
