//! The ledger of losses: what enters it, what merges, and its bound.

use odradek_common::{BrokerId, ErrorCode, Offset, PartitionIndex, TopicIdPartition};
use odradek_metadata::ConfigResource;
use odradek_metadata::losses::{LOSSES_MAX, Loss, LossCause};
use odradek_metadata::schema_registry::{SCHEMA_REGISTRY_GENERATION, SCHEMAS_TOPIC};

use crate::cluster::{Broker, Cluster, code};
use crate::configs::{alter, set};

fn with_topic() -> (Cluster, Broker) {
    let (mut cluster, mut brokers) = Cluster::with_brokers(1);
    cluster.create_on("t", &[1]);
    (cluster, brokers.remove(0))
}

fn report_unread(cluster: &mut Cluster, broker: &Broker, groups: impl IntoIterator<Item = (String, i64, i64)>) {
    let at = TopicIdPartition { topic_id: cluster.image.topic_id("t").expect("a topic"), partition: PartitionIndex(0) };
    let unread =
        |(reader, from, to)| Loss { reader, ..Loss::of_range(LossCause::Unread, at, Offset(from)..Offset(to)) };
    let losses = groups.into_iter().map(unread).collect();
    cluster
        .run(|decider, context| decider.report_losses(context, broker.id, broker.epoch, losses))
        .expect("registered");
}

/// Each entry as `ID FROM-TO xCOUNT`, with `!` while it is open.
fn entries(cluster: &Cluster) -> Vec<String> {
    let entry = |loss: &Loss| {
        let [from, to] = [loss.from, loss.to].map(|offset| offset.map_or(-1, |offset| offset.0));
        format!("{} {from}-{to} x{}{}", loss.id, loss.count, if loss.is_acknowledged { "" } else { "!" })
    };
    cluster.image.losses().all().map(entry).collect()
}

#[test]
fn repeats_merge_until_the_loss_is_acknowledged() {
    let (mut cluster, broker) = with_topic();
    let missed = |from, to| [("g".to_owned(), from, to)];
    for (from, to) in [(10, 20), (10, 20), (10, 30)] {
        report_unread(&mut cluster, &broker, missed(from, to));
    }
    assert_eq!(entries(&cluster), ["1 10-30 x2!"]);
    let unknown = cluster.run(|decider, context| decider.acknowledge_losses(context, &[1, 2]));
    assert_eq!((code(unknown), cluster.image.losses().open_count()), (ErrorCode::ResourceNotFound, 1));
    assert_eq!(cluster.run(|decider, context| decider.acknowledge_losses(context, &[1])).ok(), Some(vec![1]));
    report_unread(&mut cluster, &broker, missed(10, 30));
    assert_eq!(entries(&cluster), ["1 10-30 x2"]);
    report_unread(&mut cluster, &broker, missed(10, 45));
    assert_eq!(entries(&cluster), ["1 10-45 x3"], "the group has not moved");
    report_unread(&mut cluster, &broker, missed(40, 60));
    assert_eq!(entries(&cluster), ["1 10-45 x3", "2 45-60 x1!"]);
}

#[test]
fn a_full_ledger_counts_further_losses_and_only_an_acknowledged_one_gives_way() {
    let (mut cluster, broker) = with_topic();
    report_unread(&mut cluster, &broker, (0..LOSSES_MAX + 9).map(|group| (group.to_string(), 0, 1)));
    let ledger = cluster.image.losses();
    assert_eq!((ledger.all().count(), ledger.overflow().map(|loss| loss.count)), (LOSSES_MAX, Some(10)));
    cluster.run(|decider, context| decider.acknowledge_losses(context, &[7, 9])).expect("they exist");
    report_unread(&mut cluster, &broker, [("new".to_owned(), 0, 1)]);
    let ledger = cluster.image.losses();
    assert_eq!([1, 7, 9].map(|id| ledger.get(id).is_some()), [true, false, true]);
    assert_eq!(ledger.all().next_back().map(|loss| &*loss.reader), Some("new"));
}

#[test]
fn a_volume_that_is_rolled_back_after_a_planned_stop_may_have_lost_records() {
    for (is_rolled_back, open) in [(false, 0), (true, 1)] {
        let (mut cluster, mut broker) = with_topic();
        cluster.has_losses = true;
        let mut request = cluster.registration(1);
        request.files_id = 5;
        request.previous_broker_epoch = broker.epoch;
        cluster.kill(&broker);
        cluster.pass(std::time::Duration::from_secs(30), &mut []);
        broker.epoch = cluster.register(&request).expect("registered");
        broker.incarnation = request.incarnation;
        cluster.reconnect(&mut broker);
        let snapshot_offset = cluster.image.offset();
        cluster.ask_to_shut_down(&broker);
        cluster.kill(&broker);
        cluster.pass(std::time::Duration::from_secs(30), &mut []);
        let mut request = cluster.registration(1);
        request.files_id = 5;
        request.stored_offset = if is_rolled_back { snapshot_offset } else { cluster.image.offset() };
        cluster.register(&request).expect("registered");
        assert_eq!(cluster.image.losses().open_count(), open, "rolled back: {is_rolled_back}");
    }
}

#[test]
fn a_killed_process_loses_nothing_and_other_files_may_have() {
    let (mut cluster, mut broker) = with_topic();
    cluster.has_losses = true;
    // The first process has told no id of its files.
    for (files_id, is_remounted, open) in [(5, false, 1), (5, false, 0), (5, true, 1), (6, false, 1)] {
        cluster.kill(&broker);
        cluster.pass(std::time::Duration::from_secs(30), &mut []);
        let mut request = cluster.registration(1);
        request.files_id = files_id;
        request.may_lack_writes = is_remounted;
        broker.epoch = cluster.register(&request).expect("registered");
        broker.incarnation = request.incarnation;
        cluster.reconnect(&mut broker);
        assert_eq!(
            (cluster.image.losses().open_count(), cluster.partition("t").leader.0),
            (open, 1),
            "files {files_id}"
        );
        let located = cluster.image.losses().all().map(|loss| Loss { from: Some(Offset(0)), ..loss.clone() }).collect();
        cluster
            .run(|decider, context| decider.report_losses(context, broker.id, broker.epoch, located))
            .expect("registered");
        let ids = Vec::from_iter(cluster.image.losses().all().map(|loss| loss.id));
        cluster.run(|decider, context| decider.acknowledge_losses(context, &ids)).expect("they exist");
    }
}

#[test]
fn only_a_replica_that_has_kept_all_its_records_resolves_an_unclean_election() {
    for (witness, is_clean, expected) in [(3, true, "1 7-7 x1"), (3, false, "1 7--1 x1!"), (2, true, "1 7--1 x1!")] {
        let (mut cluster, brokers) = crate::losses::stopped(1);
        alter(&mut cluster, &ConfigResource::topic("t"), &[("unclean.leader.election.enable", set("true"))])
            .expect("valid");
        let leader = cluster.start_after(1, brokers[0].epoch);
        let entry = cluster.image.losses().get(1).cloned().expect("an unclean election");
        assert_eq!(entry.complete_replicas, [BrokerId(3)]);
        let report = |cluster: &mut Cluster, broker: &Broker, loss: Loss| {
            let losses = vec![Loss { id: 1, leader_epoch: entry.leader_epoch, ..loss }];
            cluster
                .run(|decider, context| decider.report_losses(context, broker.id, broker.epoch, losses))
                .expect("registered");
        };
        let blank = Loss::new(entry.cause, entry.partition);
        report(&mut cluster, &leader, Loss { from: Some(Offset(7)), ..blank.clone() });
        let previous = brokers[witness as usize - 1].epoch;
        let returned = if is_clean { cluster.start_after(witness, previous) } else { cluster.start(witness) };
        report(&mut cluster, &returned, Loss { complete_replicas: vec![returned.id], ..blank });
        assert_eq!(entries(&cluster), [expected], "broker {witness}, clean: {is_clean}");
        report(&mut cluster, &returned, Loss::of_range(LossCause::Cut, entry.partition, Offset(7)..Offset(9)));
        assert_eq!(entries(&cluster), ["1 7-9 x1!"], "a tail opens the entry again");
    }
}

#[test]
fn a_second_loss_before_the_first_has_its_offset_is_an_entry_of_its_own() {
    let (mut cluster, mut broker) = with_topic();
    cluster.has_losses = true;
    for _ in 0..2 {
        cluster.kill(&broker);
        cluster.pass(std::time::Duration::from_secs(30), &mut []);
        broker = cluster.start(1);
    }
    assert_eq!(entries(&cluster), ["1 -1--1 x1!", "2 -1--1 x1!"]);
}

#[test]
fn the_registry_learns_of_a_crash_of_its_last_complete_replica() {
    for (replicas, is_clean, expected) in [(&[1][..], true, None), (&[1], false, Some("1")), (&[1, 2], false, None)] {
        let (mut cluster, mut brokers) = Cluster::with_brokers(2);
        cluster.has_losses = true;
        cluster.create_on(SCHEMAS_TOPIC, replicas);
        let first = brokers.remove(0);
        cluster.kill(&first);
        cluster.pass(std::time::Duration::from_secs(30), &mut [&mut brokers[0]]);
        if is_clean {
            cluster.start_after(1, first.epoch);
        } else {
            cluster.start(1);
        }
        assert!(cluster.partition(SCHEMAS_TOPIC).has_leader());
        assert_eq!(
            cluster.image.config(&ConfigResource::cluster(), SCHEMA_REGISTRY_GENERATION),
            expected,
            "{replicas:?}"
        );
    }
}

#[test]
fn a_new_registry_skips_ids_while_a_broker_is_not_connected() {
    for (absence, expected) in [("none", None), ("killed", Some("1")), ("not heard yet", Some("1"))] {
        let (mut cluster, mut brokers) = Cluster::with_brokers(2);
        match absence {
            "killed" => cluster.kill(&brokers[1]),
            "not heard yet" => {
                cluster.change_leader(crate::cluster::settings(&[]));
                cluster.reconnect(&mut brokers[0]);
            }
            _ => {}
        }
        cluster.create_on(SCHEMAS_TOPIC, &[1]);
        assert_eq!(cluster.image.config(&ConfigResource::cluster(), SCHEMA_REGISTRY_GENERATION), expected, "{absence}");
    }
}
