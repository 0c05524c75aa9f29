//! Moves leave a cluster safer than they have found it, whoever has planned them.

use super::*;

/// Four even brokers whose disks count their replicas: six each, of 10 GiB.
fn four_brokers(mode: &str) -> Scene {
    let mut it = Scene::new(mode, &[""; 4]);
    it.foreign.extend((1..=5).map(|id| (id, 0)));
    it.create("t", &[&[1, 2][..], &[2, 3], &[3, 4], &[4, 1]].repeat(3), &[]);
    assert_eq!(it.pass(LONG).state, Balanced);
    it
}

fn is_emptied(it: &Scene, id: i32) -> bool {
    it.cluster.image.is_emptied(BrokerId(id))
}

#[test]
fn an_emptied_broker_stays_empty_until_it_is_released() {
    // Kafka's tools name no broker.
    for is_named in [true, false] {
        let mut it = four_brokers("full");
        it.create("other", &[&[1][..], &[2], &[3]].repeat(4), &[("min.insync.replicas", "1")]);
        let mut plan = it.plan_for(&[1, 2, 3]);
        assert_eq!(plan.emptied, brokers(&[4]));
        plan.emptied.retain(|_| is_named);
        assert_eq!(it.run_plan(&plan), []);
        it.pass(3);
        it.finish();
        it.fail_over();
        it.hold(HoldSubject::Cluster, Some(0)).expect("resumed");
        it.skip_hours(24 * 365);
        let new = NewTopic { name: "new".to_owned(), partitions: 6, replication_factor: 2, ..NewTopic::default() };
        it.cluster.create(new).expect("created");
        it.pass(LONG);
        assert_eq!((summary(&it.finish()), it.count_on(4)), ((Balanced, vec![FindingKind::Emptied]), 0));
        assert_eq!(it.plan_for(&[]).moves, []);
        let mut restored = odradek_metadata::Image::new();
        restored
            .apply_records(&Vec::from_iter(it.cluster.image.to_records()), it.cluster.image.offset())
            .expect("valid");
        assert_eq!(restored, it.cluster.image, "a snapshot has the hold");

        it.recommission(4);
        assert_eq!((summary(&it.finish()), it.count_on(4)), ((Balanced, vec![]), 12));
    }
}

#[test]
fn a_plan_empties_a_broker_in_every_mode_and_a_bare_reassignment_only_while_the_balancer_acts() {
    for (is_named, expected) in [(true, true), (false, false)] {
        let mut it = four_brokers("advise");
        let mut plan = it.plan_for(&[1, 2, 3]);
        plan.emptied.retain(|_| is_named);
        it.run_plan(&plan);
        assert_eq!(is_emptied(&it, 4), expected);
    }
}

#[test]
fn an_operator_releases_an_emptied_broker_by_a_replica_a_cancellation_or_its_removal() {
    for act in ["reassign", "cancel", "decommission"] {
        let mut it = Scene::new("full", &[""; 3]);
        it.create("t", &[&[1, 3]], &[]);
        it.reassign("t", Some(&[1, 2])).expect("valid");
        assert!(is_emptied(&it, 3));
        if act != "cancel" {
            it.finish();
        }
        match act {
            "reassign" => it.reassign("t", Some(&[1, 2, 3])).expect("valid"),
            "cancel" => it.reassign("t", None).expect("it moves"),
            _ => drop(it.decommission(3, false).expect("it is empty")),
        }
        assert_eq!(it.cluster.image.balance_holds().count(), 0, "{act}");
    }
}

#[test]
fn the_balancer_takes_back_its_copies_on_a_broker_that_is_emptied() {
    let mut it = Scene::new("full", &[""; 3]);
    it.create("t", &[&[3]], &[]);
    it.create("u", &[&[1][..], &[2]].repeat(3), &[]);
    it.pass(LONG);
    assert!(it.count_on(3) > 1);
    it.reassign("t", Some(&[1])).expect("valid");
    it.pass(1);
    it.finish();
    assert_eq!(it.count_on(3), 0);
}

#[test]
fn a_decommission_shows_its_disks_and_is_refused_if_it_would_stop_writes() {
    let mut it = four_brokers("advise");
    it.sizes.insert("t", 125 * GIB);
    it.report_usage();
    for is_dry_run in [true, false] {
        let refusal = it.decommission(4, is_dry_run).expect_err("the others are too small");
        assert!(refusal.message.contains("broker 1 from 75% to 100%"), "{refusal:?}");
    }
    assert!(it.cluster.image.partitions().all(|(.., partition)| !partition.is_reassigning()));

    it.sizes.insert("t", 110 * GIB);
    it.report_usage();
    let disks = it.decommission(4, true).expect("it fits").disks;
    let shown = disks.iter().map(|disk| (disk.broker.0, disk.resulting_bytes / GIB, disk.is_above_limit));
    assert_eq!(Vec::from_iter(shown), [(1, 880, true), (2, 880, true), (3, 880, true), (4, 0, false)]);
    it.decommission(4, false).expect("it fits");
    it.catch_up(&[]);
    assert_eq!([1, 2, 3, 4].map(|id| it.count_on(id)), [8, 8, 8, 0], "as the preview has shown");
}

#[test]
fn a_new_controller_continues_a_decommission_only_when_it_knows_the_disks() {
    let mut it = Scene::new("advise", &[""; 3]);
    it.create("t", &[&[1][..]; 21], &[]);
    it.decommission(1, false).expect("there is room");
    it.fail_over();
    it.cluster.pass(Duration::from_secs(1), &mut Vec::from_iter(it.running.values_mut()));
    it.catch_up(&[]);
    assert!(it.cluster.image.partitions().all(|(.., partition)| !partition.is_reassigning()));
    it.foreign.extend([(2, 895 * GIB), (3, 895 * GIB)]);
    assert_eq!((summary(&it.pass(2)).1.first(), it.count_on(1)), (Some(&FindingKind::NoTarget), 1));
}

#[test]
fn reassignments_by_hand_begin_only_as_far_as_they_fit_together() {
    let mut it = Scene::new("advise", &[""; 2]);
    it.foreign.extend([(1, 0), (2, 100 * GIB)]);
    it.sizes.insert("t", 300 * GIB);
    it.create("t", &[&[1][..]; 3], &[]);
    it.report_usage();
    let plan = it.plan_for(&[2]);
    let warning = plan.findings.iter().find(|one| one.kind == FindingKind::StopsWrites).expect("a warning");
    assert_eq!((warning.count, plan.disks[1].resulting_bytes, plan.disks[1].is_above_ceiling), (1, 1_000 * GIB, true));
    let refusals = it.run_plan(&plan);
    assert!(matches!(&refusals[..], [one] if one.message.contains("broker 2 to 100%")), "{refusals:?}");
    it.report_usage();
    let again = it.plan_for(&[2]);
    assert_eq!((it.run_plan(&again).len(), it.count_on(2)), (1, 2), "the running moves count with their whole size");
}

#[test]
fn replicas_that_lag_on_a_full_disk_move_to_a_new_broker() {
    let mut it = Scene::new("repair", &[""; 3]);
    it.set(ConfigResource::cluster(), "odradek.balance.absence.ms", "3600000").expect("valid");
    it.create("t", &[&[1, 2, 3][..]; 8], &[]);
    it.foreign.insert(3, 755 * GIB);
    it.catch_up(&[3]);
    assert_eq!(summary(&it.pass(LONG)).1, [FindingKind::DiskFull]);
    it.start(4);
    it.pass(2);
    it.catch_up(&[3]);
    assert_eq!((it.count_on(3), it.count_on(4)), (4, 4));
}

#[test]
fn a_replica_without_progress_counts_as_lost_and_a_slow_one_does_not() {
    let mut it = Scene::new("repair", &[""; 4]);
    it.create("t", &[&[1, 2, 3]], &[]);
    it.catch_up(&[3]);
    for bytes in 1..=5 {
        it.lagging.insert(3, bytes);
        it.pass(15);
    }
    assert_eq!(it.moves, 0);
    assert_eq!(summary(&it.pass(10)), (Moving, vec![FindingKind::NoProgress]));
    it.catch_up(&[3]);
    assert_eq!((summary(&it.pass(2)), it.replicas("t")), ((Balanced, vec![]), vec![1, 2, 4]));
}

#[test]
fn growth_keeps_two_replicas_in_each_of_two_racks() {
    let mut it = Scene::new("full", &["a", "a", "b", "b", "a", "a", "b"]);
    it.create("t", &[&[1, 3, 2, 4][..]; 18], &[]);
    it.create("skewed", &[&[1, 2, 5, 3]], &[]);
    it.pass(LONG);
    assert_eq!(it.finish().state, Balanced);
    for (topic, index, partition) in it.cluster.image.partitions() {
        let in_a = partition.replicas.iter().filter(|id| it.racks[id.0 as usize - 1] == "a").count();
        assert_eq!(in_a, 2, "{}-{index}: {:?}", topic.name, partition.replicas);
    }
    assert!((5..=7).all(|id| it.count_on(id) >= 8));
}

#[test]
fn a_target_that_reboots_is_awaited_like_any_broker() {
    let mut it = even_scene("full");
    it.set(ConfigResource::cluster(), "odradek.balance.absence.ms", "600000").expect("valid");
    it.start(4);
    it.pass(LONG);
    it.kill(&[4]);
    assert_eq!((summary(&it.pass(400)), it.count_on(4)), ((Waiting, vec![FindingKind::Absent]), 3));
    it.start(4);
    it.finish();
    assert_eq!((it.count_on(4), it.moves), (3, 3));
}

#[test]
fn repairs_do_not_wait_behind_moves_for_evenness() {
    let mut it = Scene::new("full", &[""; 4]);
    it.create("t", &[&[1, 2, 3][..], &[2, 3, 4], &[3, 4, 1], &[4, 1, 2]].repeat(6), &[]);
    it.start(5);
    it.start(6);
    assert_eq!(it.pass(LONG).running.len(), 20);
    it.kill(&[2]);
    it.pass(LONG);
    for (_, index, partition) in it.cluster.image.partitions() {
        let is_lost = partition.replicas.contains(&BrokerId(2));
        let state = (partition.is_reassigning(), partition.removing.contains(&BrokerId(2)));
        assert_eq!(state, (is_lost, is_lost), "only repairs run, and all of them: {index} {partition:?}");
    }
    assert_eq!((it.finish().state, it.count_on(2), it.cluster.image.balance_holds().count()), (Balanced, 0, 0));
}

#[test]
fn a_replica_that_has_only_begun_its_copy_is_never_eligible() {
    let mut it = Scene::new("advise", &[""; 3]);
    it.create("t", &[&[1]], &[]);
    it.reassign("t", Some(&[1, 2, 3])).expect("valid");
    it.catch_up(&[3]);
    it.catch_up(&[2, 3]);
    assert_eq!(it.cluster.state("t"), "leader 1 isr [1]", "the leader commits alone until the move has ended");
}
