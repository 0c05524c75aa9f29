//! Leaders whose log directories are full, and who leads in their stead.

use std::time::Duration;

use odradek_common::{ErrorCode, TopicPartition, Uuid};
use odradek_controller_core::elect_leaders::ElectionType;
use odradek_controller_core::heartbeat::Heartbeat;
use odradek_controller_core::{Event, ROOM_HOLD};

use crate::cluster::{Broker, Cluster, settings};

/// For this long every broker says once a second which of them have no room.
fn pass(cluster: &mut Cluster, brokers: &[Broker], full: &[i32], time: Duration) {
    for _ in 0..time.as_secs() {
        cluster.now = cluster.now + Duration::from_secs(1);
        for broker in brokers {
            say(cluster, broker, full.contains(&broker.id.0));
        }
        cluster.tick();
    }
}

fn say(cluster: &mut Cluster, broker: &Broker, is_full: bool) {
    let directory = Uuid([100 + broker.id.0 as u8; 16]);
    let full_log_dirs = if is_full { vec![directory] } else { Vec::new() };
    let metadata_offset = cluster.image.offset();
    cluster.heartbeat(broker, Heartbeat { metadata_offset, full_log_dirs, ..Heartbeat::default() }).expect("alive");
}

const SECOND: Duration = Duration::from_secs(1);

#[test]
fn a_leader_without_room_gives_way_to_a_member_of_the_isr_that_has_some() {
    let (mut cluster, brokers) = Cluster::with_brokers(3);
    cluster.create_on("t", &[1, 2, 3]);
    cluster.create_on("alone", &[1]);
    pass(&mut cluster, &brokers, &[1], SECOND);
    assert_eq!(cluster.state("t"), "leader 2 isr [1,2,3]", "reads and replication go on");
    assert_eq!(cluster.state("alone"), "leader 1 isr [1]");
    assert!(cluster.events.contains(&Event::LeadersLeaveFullDirectories { partitions: 1 }));
    pass(&mut cluster, &brokers, &[1, 2], SECOND);
    assert_eq!(cluster.state("t"), "leader 3 isr [1,2,3]");

    // Nobody has room: whoever leads goes on, and nothing is written again and again.
    let epoch = cluster.partition("t").leader_epoch;
    pass(&mut cluster, &brokers, &[1, 2, 3], SECOND * 10);
    assert_eq!(cluster.partition("t").leader_epoch, epoch);

    // One that had no room a moment ago is better than one that has none, and worse than one that has had it for long.
    pass(&mut cluster, &brokers, &[2, 3], SECOND);
    assert_eq!(cluster.state("t"), "leader 1 isr [1,2,3]");
    pass(&mut cluster, &brokers, &[3], ROOM_HOLD / 2);
    pass(&mut cluster, &brokers, &[1], SECOND);
    assert_eq!(cluster.state("t"), "leader 2 isr [1,2,3]");
    let epoch = cluster.partition("t").leader_epoch;
    pass(&mut cluster, &brokers, &[], ROOM_HOLD * 2);
    assert_eq!(cluster.partition("t").leader_epoch, epoch);
}

#[test]
fn preferred_elections_pass_over_a_replica_without_room() {
    let (mut cluster, brokers) = Cluster::with_brokers(2);
    cluster.create_on("t", &[1, 2]);
    pass(&mut cluster, &brokers, &[1], SECOND);
    assert_eq!(cluster.state("t"), "leader 2 isr [1,2]");
    let wanted = [TopicPartition::new("t", 0)];
    let elect = |cluster: &mut Cluster| {
        let outcomes =
            cluster.run(|decider, context| decider.elect_leaders(context, ElectionType::Preferred, Some(&wanted)));
        outcomes.into_iter().next().expect("one").result
    };
    let refused = elect(&mut cluster).expect_err("no room there");
    assert_eq!(refused.code, ErrorCode::PreferredLeaderNotAvailable);
    assert!(
        refused.message.contains("Broker 1, the preferred leader of t-0, is out of disk space"),
        "{}",
        refused.message
    );
    // The balance of leaders, too.
    pass(&mut cluster, &brokers, &[1], Duration::from_secs(310));
    assert_eq!(cluster.state("t"), "leader 2 isr [1,2]");
    pass(&mut cluster, &brokers, &[], ROOM_HOLD + SECOND * 2);
    elect(&mut cluster).expect("elected");
    assert_eq!(cluster.state("t"), "leader 1 isr [1,2]");
}

#[test]
fn a_new_controller_hears_every_broker_before_it_moves_leaders_for_want_of_room() {
    let (mut cluster, brokers) = Cluster::with_brokers(3);
    cluster.create_on("t", &[1, 2, 3]);
    cluster.change_leader(settings(&["min.insync.replicas=2"]));
    say(&mut cluster, &brokers[0], true);
    say(&mut cluster, &brokers[2], false);
    cluster.tick();
    assert_eq!(cluster.state("t"), "leader 1 isr [1,2,3]", "2 may be full");
    say(&mut cluster, &brokers[1], true);
    cluster.tick();
    assert_eq!(cluster.state("t"), "leader 3 isr [1,2,3]");
}
