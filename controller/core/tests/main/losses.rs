//! Logs that lack records: who leads then.

use odradek_common::{ErrorCode, LeaderEpoch, Offset, PartitionEpoch, PartitionIndex, TopicIdPartition};
use odradek_controller_core::Event;
use odradek_controller_core::losses::{LogEnd, LogReport, ReportLogs};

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
    let logs = vec![LogReport { partition, has_lost, end }];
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
