//! Leaders that pause before a planned change.

use std::time::Duration;

use futures::FutureExt as _;
use odradek_common::{BrokerId, ErrorCode, LeaderEpoch, TopicIdPartition};

use super::cluster::{Cluster, LIMIT, batch, tp};
use crate::{AppendEntry, Outcome, PartitionHandover};

/// Broker 1 leads, and has acknowledged a record that its stopped follower lacks.
async fn ahead_of_the_follower() -> (Cluster, TopicIdPartition) {
    let mut cluster = Cluster::start(2, "").await;
    let tp = tp(cluster.create_topic("t", &[&[1, 2]], &[]), 0);
    cluster.until_leads(1, tp).await;
    cluster.stop_broker(2, true).await;
    assert_eq!(cluster.produced(1, tp, batch(&["early"]), 1).await.error, ErrorCode::None);
    (cluster, tp)
}

fn handover(partition: TopicIdPartition, leader_epoch: i32) -> Vec<PartitionHandover> {
    vec![PartitionHandover { partition, leader_epoch: LeaderEpoch(leader_epoch), successor: BrokerId(2) }]
}

fn is_paused(cluster: &Cluster, broker: i32, partition: TopicIdPartition) -> bool {
    let entries = [AppendEntry::new(partition, batch(&["waiting"]))];
    cluster.manager(broker).handovers.is_paused(&entries, cluster.world.instant())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_hands_over_when_its_successor_has_all_records_and_pauses_until_the_change() {
    let (mut cluster, tp) = ahead_of_the_follower().await;
    let handovers = cluster.manager(1).handovers.clone();
    let mut handing_over = Box::pin(handovers.hand_over(handover(tp, 0), LIMIT * 2));
    assert_eq!((&mut handing_over).now_or_never(), None);
    let late = cluster.produce(1, tp, batch(&["has passed the check"]), 1);
    assert!(matches!(late, Outcome::Waiting(_)), "acks=1 waits for the commit");
    cluster.start_broker(2).await;
    cluster.world.timeout(LIMIT, handing_over).await.expect("the follower catches up");
    assert_eq!(cluster.manager(2).describe_partition(tp).expect("open").log_end.0, 2);
    assert_eq!(late.wait().await.remove(0).error, ErrorCode::None);

    let entries = [AppendEntry::new(tp, batch(&["waiting"]))];
    let mut resumed = Box::pin(handovers.resumed(&entries));
    assert_eq!((&mut resumed).now_or_never(), None);
    cluster.elect(tp, 2, &[1, 2]);
    cluster.world.timeout(LIMIT, resumed).await.expect("the change ends the pause");
    cluster.elect(tp, 1, &[1, 2]);
    cluster.until_leads(1, tp).await;
    assert!(!is_paused(&cluster, 1, tp), "the pause belongs to the former epoch");
    handovers.hand_over(handover(tp, 0), LIMIT).await;
    assert!(!is_paused(&cluster, 1, tp), "so does a late request");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_appends_again_if_the_change_does_not_come() {
    let (cluster, tp) = ahead_of_the_follower().await;
    cluster.manager(1).handovers.hand_over(handover(tp, 0), Duration::from_millis(20)).await;
    assert!(!is_paused(&cluster, 1, tp));
    assert!(matches!(cluster.produce(1, tp, batch(&["later"]), 1), Outcome::Done(_)));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leadership_that_is_handed_over_before_its_metadata_arrives_begins_paused() {
    let mut cluster = Cluster::start(2, "").await;
    let tp = tp(cluster.create_topic("t", &[&[2, 1]], &[]), 0);
    cluster.until_log_ends(1, tp, 0).await;
    cluster.manager(1).handovers.hand_over(handover(tp, 1), LIMIT * 2).await;
    assert!(!is_paused(&cluster, 1, tp), "a follower refuses at once");
    cluster.elect(tp, 1, &[1, 2]);
    cluster.until_leads(1, tp).await;
    assert!(is_paused(&cluster, 1, tp));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_uncommitted_records_with_acks_1_make_a_sole_copy() {
    let mut cluster = Cluster::start(2, "").await;
    let topic = cluster.create_topic("t", &[&[1, 2], &[1, 2], &[1, 2]], &[("min.insync.replicas", "2")]);
    let [committed, unacknowledged, sole] = [0, 1, 2].map(|index| tp(topic, index));
    for partition in [committed, unacknowledged, sole] {
        cluster.until_leads(1, partition).await;
    }
    for acks in [1, -1] {
        assert_eq!(cluster.produced(1, committed, batch(&["on both"]), acks).await.error, ErrorCode::None);
    }
    cluster.stop_broker(2, true).await;
    let _waiting = cluster.produce(1, unacknowledged, batch(&["waits"]), -1);
    assert_eq!(cluster.produced(1, sole, batch(&["alone"]), 1).await.error, ErrorCode::None);
    for partition in [committed, unacknowledged, sole] {
        cluster.elect(partition, 1, &[1]);
    }
    let handovers = cluster.manager(1).handovers.clone();
    cluster.until("the last change is applied", || handovers.sole_copies().contains(&sole)).await;
    assert_eq!(handovers.sole_copies(), [sole]);
}

/// Broker 2 leads without the record that broker 1 has acknowledged. Returns the offsets that broker 1 sets aside.
async fn set_aside_after_election(cluster: &mut Cluster, tp: TopicIdPartition) -> Vec<(i64, i64)> {
    cluster.start_broker(2).await;
    cluster.until_leads(2, tp).await;
    cluster.produced(2, tp, batch(&["one", "two"]), 1).await;
    cluster.until_log_ends(1, tp, 2).await;
    let dirs = cluster.manager(1).log_dirs().clone();
    dirs.find_strays();
    dirs.strays()
        .iter()
        .filter_map(|stray| stray.tail.as_ref())
        .map(|it| (it.offsets.start.0, it.offsets.end.0))
        .collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn acknowledged_records_are_set_aside_after_a_handover_that_timed_out_but_not_after_a_failover() {
    for is_planned in [true, false] {
        let (mut cluster, tp) = ahead_of_the_follower().await;
        if is_planned {
            cluster.manager(1).handovers.hand_over(handover(tp, 0), Duration::from_millis(20)).await;
        }
        cluster.elect(tp, 2, &[2]);
        assert_eq!(set_aside_after_election(&mut cluster, tp).await, Vec::from_iter(is_planned.then_some((0, 1))));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn after_clean_stops_only_acknowledged_records_are_set_aside() {
    for acks in [1, 0] {
        let mut cluster = Cluster::start(2, "").await;
        let tp = tp(cluster.create_topic("t", &[&[1, 2]], &[]), 0);
        cluster.until_leads(1, tp).await;
        cluster.stop_broker(2, true).await;
        cluster.produced(1, tp, batch(&["early"]), acks).await;
        cluster.stop_broker(1, true).await;
        cluster.elect(tp, 2, &[2]);
        // A process that stops before it has truncated must not lose the note of its predecessor.
        cluster.start_broker(1).await;
        cluster.stop_broker(1, true).await;
        cluster.start_broker(1).await;
        assert_eq!(set_aside_after_election(&mut cluster, tp).await, Vec::from_iter((acks == 1).then_some((0, 1))));
    }
}
