//! Logs that lack records: who leads then.

use odradek_common::{
    BrokerId, ErrorCode, LeaderEpoch, Offset, PartitionEpoch, PartitionIndex, TopicIdPartition, TopicPartition,
};
use odradek_controller_core::Event;
use odradek_controller_core::brokers::RegisterBroker;
use odradek_controller_core::reassignment::Reassignment;
use odradek_controller_core::unclean_recovery::{LogEnd, LogReport, ReportLogs};

use crate::cluster::{Broker, Cluster, settings};

/// Three brokers that have stopped in order, the third one last, with a topic on all of them.
pub fn stopped(minimum: usize) -> (Cluster, Vec<Broker>) {
    let mut cluster = Cluster::new(settings(&[&format!("min.insync.replicas={minimum}")]));
    let mut brokers: Vec<Broker> = (1..=3).map(|id| cluster.start(id)).collect();
    cluster.has_losses = true;
    cluster.create_on("t", &[1, 2, 3]);
    for at in 0..brokers.len() {
        for _ in 0..3 {
            cluster.ask_to_shut_down(&brokers[at]);
            for other in &mut brokers[at + 1..] {
                cluster.beat(other).expect("registered");
            }
        }
        cluster.kill(&brokers[at]);
        assert!(cluster.fenced().contains(&brokers[at].id.0), "{:?}", cluster.fenced());
    }
    (cluster, brokers)
}

fn report(
    cluster: &mut Cluster,
    broker: &Broker,
    has_lost: bool,
    end: (i32, i64),
) -> Result<PartitionEpoch, ErrorCode> {
    let topic_id = cluster.image.topic_id("t").expect("a topic");
    let partition = TopicIdPartition { topic_id, partition: PartitionIndex(0) };
    let end = LogEnd { last_epoch: LeaderEpoch(end.0), log_end: Offset(end.1) };
    let logs = vec![LogReport { partition, has_lost_records: has_lost, end }];
    let request = ReportLogs { broker_id: broker.id, broker_epoch: broker.epoch, logs };
    cluster.run(|decider, context| decider.report_logs(context, &request)).expect("registered").remove(0)
}

#[test]
fn who_stopped_last_and_lost_its_log_does_not_lead() {
    let (mut cluster, brokers) = stopped(2);
    assert_eq!(cluster.state("t"), "leader -1 isr [] elr [2,3] last 3");
    let three = cluster.start_after(3, brokers[2].epoch);
    assert_eq!(cluster.state("t"), "leader 3 isr [3] elr [2]");
    let epoch = report(&mut cluster, &three, true, (-1, 0)).expect("taken down");
    assert_eq!(epoch, cluster.partition("t").partition_epoch);
    assert_eq!(cluster.state("t"), "leader -1 isr [] elr [2] last 2");
    assert!(cluster.events.iter().any(|event| matches!(event, Event::RecordsLost { broker, .. } if broker.0 == 3)));
    // What the first one has is older: records were acknowledged without it.
    cluster.start_after(1, brokers[0].epoch);
    assert_eq!(cluster.state("t"), "leader -1 isr [] elr [2] last 2");
    cluster.start_after(2, brokers[1].epoch);
    assert_eq!(cluster.state("t"), "leader 2 isr [2]");
    // Told again, as after a lost answer.
    assert_eq!(report(&mut cluster, &three, true, (-1, 0)), Ok(cluster.partition("t").partition_epoch));
    assert_eq!(cluster.state("t"), "leader 2 isr [2]");
}

#[test]
fn where_nobody_is_known_to_have_all_the_furthest_log_leads_when_all_have_reported() {
    let (mut cluster, brokers) = stopped(1);
    assert_eq!(cluster.state("t"), "leader -1 isr [] elr [3] last 3");
    let three = cluster.start_after(3, brokers[2].epoch);
    report(&mut cluster, &three, true, (-1, 0)).expect("taken down");
    assert_eq!(cluster.state("t"), "leader -1 isr []");
    let one = cluster.start_after(1, brokers[0].epoch);
    report(&mut cluster, &one, false, (0, 70)).expect("taken down");
    assert_eq!(cluster.state("t"), "leader -1 isr []", "the second one may have more");
    let two = cluster.start_after(2, brokers[1].epoch);
    // Its log cannot be opened yet.
    report(&mut cluster, &two, true, (-1, -1)).expect("taken down");
    assert_eq!(cluster.state("t"), "leader -1 isr []");
    report(&mut cluster, &two, false, (1, 60)).expect("taken down");
    assert_eq!(cluster.state("t"), "leader 2 isr [2] recovering", "a later epoch counts for more than a longer log");
}

#[test]
fn a_report_of_a_former_life_does_not_count() {
    let (mut cluster, brokers) = stopped(1);
    let three = cluster.start_after(3, brokers[2].epoch);
    report(&mut cluster, &three, true, (-1, 0)).expect("taken down");
    let one = cluster.start_after(1, brokers[0].epoch);
    report(&mut cluster, &one, false, (0, 70)).expect("taken down");
    cluster.kill(&one);
    cluster.start_after(1, one.epoch);
    let two = cluster.start_after(2, brokers[1].epoch);
    report(&mut cluster, &two, false, (0, 60)).expect("taken down");
    assert_eq!(cluster.state("t"), "leader -1 isr []");
}

#[test]
fn the_only_replica_leads_again_with_what_it_has() {
    let (mut cluster, brokers) = Cluster::with_brokers(1);
    cluster.create_on("t", &[1]);
    cluster.kill(&brokers[0]);
    let one = cluster.start(1);
    report(&mut cluster, &one, true, (-1, 0)).expect("taken down");
    assert_eq!(cluster.state("t"), "leader 1 isr [1] recovering");
}

#[test]
fn the_longest_log_leads_after_the_only_replica_of_a_move_gives_up_its_end() {
    for (target, copied, leader) in [(&[2][..], 40, 1), (&[2], 100, 2), (&[1, 2, 3], 40, 1), (&[1, 2, 3], 100, 2)] {
        let (mut cluster, brokers) = Cluster::with_brokers(3);
        cluster.has_losses = true;
        cluster.create_on("t", &[1]);
        let replicas = Some(target.iter().copied().map(BrokerId).collect());
        let wanted = [Reassignment { partition: TopicPartition::new("t", 0), replicas }];
        cluster.run(|decider, context| decider.alter_partition_reassignments(context, &wanted, true));
        cluster.kill(&brokers[0]);
        let one = cluster.start(1);

        for new in brokers[1..].iter().filter(|broker| target.contains(&broker.id.0)) {
            report(&mut cluster, new, false, (0, copied)).expect("a replica");
        }
        // Broker 1 reports its log as unreadable, and then as truncated.
        report(&mut cluster, &one, true, (-1, -1)).expect("a replica");
        assert_eq!(cluster.state("t"), "leader -1 isr []", "{target:?}");
        report(&mut cluster, &one, true, (0, 90)).expect("a replica");
        assert_eq!(cluster.partition("t").leader, BrokerId(leader), "{target:?} {copied}");
    }
}

#[test]
fn a_broker_with_an_older_copy_of_its_directories_does_not_lead() {
    let (mut cluster, brokers) = stopped(1);
    let three = cluster.start_after(3, brokers[2].epoch);
    assert_eq!(cluster.state("t"), "leader 3 isr [3]");
    cluster.ask_to_shut_down(&three);
    cluster.ask_to_shut_down(&three);
    cluster.kill(&three);
    // The mark of the stop before the last one.
    cluster.start_after(3, brokers[2].epoch);
    assert_eq!(cluster.state("t"), "leader -1 isr []");
}

#[test]
fn an_unclean_election_takes_the_longest_log_that_was_reported() {
    let (mut cluster, brokers) = stopped(1);
    let three = cluster.start_after(3, brokers[2].epoch);
    report(&mut cluster, &three, true, (-1, 0)).expect("taken down");
    cluster.kill(&three);
    cluster.pass(std::time::Duration::from_secs(10), &mut []);
    // The report of its former process no longer counts.
    cluster.start(3);
    for (id, end) in [(1, 60), (2, 70)] {
        let broker = cluster.start_after(id, brokers[id as usize - 1].epoch);
        report(&mut cluster, &broker, false, (0, end)).expect("taken down");
    }
    assert_eq!(cluster.state("t"), "leader -1 isr []");
    let unclean = odradek_controller_core::elect_leaders::ElectionType::Unclean;
    cluster.run(|decider, context| decider.elect_leaders(context, unclean, None));
    assert_eq!(cluster.state("t"), "leader 2 isr [2] recovering");
}

/// All three brokers are killed in turn, and the first two return with their files. Broker 3 stays away, and is the only eligible one.
fn two_of_three_return(has_kept_cache: bool) -> (Cluster, [Broker; 2]) {
    let mut cluster = Cluster::new(settings(&["min.insync.replicas=2"]));
    cluster.has_losses = true;
    let start = |cluster: &mut Cluster, id: i32, files_id: u64| {
        let request = RegisterBroker { files_id, stored_offset: 1, ..cluster.registration(id) };
        let epoch = cluster.register(&request).expect("registered");
        let mut broker = Broker { id: BrokerId(id), epoch, incarnation: request.incarnation, stream: epoch.0 as u64 };
        cluster.beat(&mut broker).expect("registered");
        broker
    };
    let brokers = [1, 2, 3].map(|id| start(&mut cluster, id, id as u64));
    cluster.create_on("t", &[1, 2, 3]);
    for broker in &brokers {
        cluster.kill(broker);
        cluster.refuse(broker);
        cluster.tick();
    }
    let returned = [1, 2].map(|id| start(&mut cluster, id, id as u64 + if has_kept_cache { 0 } else { 10 }));
    assert_eq!(cluster.state("t"), "leader -1 isr [] elr [3] last 3");
    (cluster, returned)
}

/// These brokers report their log ends for six seconds.
fn keep_reporting(cluster: &mut Cluster, brokers: &mut [Broker; 2], ends: [Option<i64>; 2]) {
    for _ in 0..7 {
        for (broker, end) in brokers.iter().zip(ends) {
            end.into_iter().for_each(|end| _ = report(cluster, broker, false, (0, end)).expect("taken down"));
        }
        cluster.pass(std::time::Duration::from_secs(1), &mut Vec::from_iter(brokers.iter_mut()));
    }
}

#[test]
fn an_intact_replica_ends_the_wait_for_a_broker_that_stays_away() {
    for (ends, expected) in [([60, 70], "leader 2 isr [2] elr [3]"), ([80, 70], "leader 1 isr [1] elr [3]")] {
        let (mut cluster, mut brokers) = two_of_three_return(true);
        for (broker, end) in brokers.iter().zip(ends) {
            report(&mut cluster, broker, false, (0, end)).expect("taken down");
        }
        assert!(!cluster.partition("t").has_leader(), "the last leader may be about to return with more");
        keep_reporting(&mut cluster, &mut brokers, ends.map(Some));
        assert_eq!((cluster.state("t").as_str(), cluster.image.losses().all().count()), (expected, 0));
    }
}

#[test]
fn nobody_is_elected_without_an_intact_replica_and_a_second_log() {
    for (has_kept_cache, ends) in [(false, [Some(60), Some(70)]), (true, [Some(60), None]), (true, [None, Some(70)])] {
        let (mut cluster, mut brokers) = two_of_three_return(has_kept_cache);
        keep_reporting(&mut cluster, &mut brokers, ends);
        assert_eq!(cluster.state("t"), "leader -1 isr [] elr [3] last 3", "{has_kept_cache} {ends:?}");
    }
    let (mut cluster, mut brokers) = two_of_three_return(true);
    report(&mut cluster, &brokers[1], true, (0, 10)).expect("taken down");
    keep_reporting(&mut cluster, &mut brokers, [Some(60), Some(10)]);
    assert!(!cluster.partition("t").has_leader(), "the intact replica has turned out to be short");
}
