//! The cluster's time, from the clocks in the brokers' heartbeats.

use std::time::Duration;

use odradek_common::time::{Now, Timestamp};
use odradek_controller_core::heartbeat::Heartbeat;

use crate::cluster::{Broker, Cluster};

const HOUR: i64 = 3_600_000;

/// The first brokers send heartbeats with `clocks`, and then the controller ticks with its `own` clock.
pub fn tick_with_clocks(cluster: &mut Cluster, own: i64, brokers: &[Broker], clocks: &[i64]) {
    for (broker, clock) in brokers.iter().zip(clocks) {
        let metadata_offset = cluster.image.offset();
        let message = Heartbeat { metadata_offset, clock: Some(Timestamp(*clock)), ..Heartbeat::default() };
        cluster.heartbeat(broker, message).expect("registered");
    }
    cluster.run(|decider, context| {
        context.now.wall = Timestamp(own);
        decider.tick(context)
    });
}

#[test]
fn the_time_is_that_of_most_brokers() {
    for (registered, own, clocks, expected) in [
        (3, 0, &[-2 * HOUR, 0, 5][..], Some(0)),
        (3, HOUR, &[HOUR, 0, 5], Some(5)),
        (3, HOUR, &[0, 5], Some(0)),
        (3, HOUR, &[HOUR], None),
        (3, 0, &[-HOUR, 0, HOUR], None),
        (4, 0, &[0, 0, HOUR, HOUR], None),
        (2, 0, &[0, HOUR], None),
        (1, 0, &[HOUR], None),
        (1, HOUR, &[0], None),
        (1, 5, &[0], Some(0)),
    ] {
        let (mut cluster, mut brokers) = Cluster::with_brokers(registered);
        tick_with_clocks(&mut cluster, own, &brokers, clocks);
        let told = cluster.beat(&mut brokers[0]).expect("registered").cluster_time;
        assert_eq!(told, expected.map(Timestamp), "{own} and {clocks:?} of {registered}");
    }
}

#[test]
fn a_controller_uses_the_time_of_the_brokers_while_they_tell_it() {
    let (mut cluster, brokers) = Cluster::with_brokers(3);
    let time =
        |cluster: &Cluster, own| cluster.decider.corrected(Now { instant: cluster.now, wall: Timestamp(own) }).wall.0;
    tick_with_clocks(&mut cluster, -HOUR, &brokers, &[0; 3]);
    cluster.now = cluster.now + Duration::from_secs(6);
    assert_eq!([time(&cluster, -HOUR), time(&cluster, 50_000)], [6_000, 50_000]);
    cluster.tick();
    assert_eq!(time(&cluster, -HOUR), -HOUR);
}

#[test]
fn clocks_that_no_majority_decides_between_are_named() {
    let named =
        "the clock of broker 1 is 3600 s ahead of that of broker 2, and no majority of the brokers says which is right";
    for (registered, clocks, expected) in [(2, &[HOUR, 0][..], Some(named)), (3, &[HOUR, 0, 0], None), (2, &[0], None)]
    {
        let (mut cluster, brokers) = Cluster::with_brokers(registered);
        tick_with_clocks(&mut cluster, 0, &brokers, clocks);
        let dispute = cluster.decider.clock_dispute(Now { instant: cluster.now, wall: Timestamp(0) });
        assert_eq!(dispute.map(|dispute| dispute.to_string()).as_deref(), expected);
    }
}
