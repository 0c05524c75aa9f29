//! Each finding about disks and placement goes when an operator does what its text says.

use odradek_metadata::plan::Finding;
use odradek_operations::cluster::balance::finding_listing;

use super::*;

/// Words of a finding's text or next command, and what an operator does after reading them.
type Remedy = (&'static str, fn(&mut Scene));

/// The findings of the balancer once its moves have ended.
fn of_balancer(it: &mut Scene) -> Vec<Finding> {
    it.pass(LONG);
    it.finish().findings.into_iter().map(|(_, finding)| finding).collect()
}

/// The findings of the balancer while nothing is copied, after longer than a move may stall.
fn while_idle(it: &mut Scene) -> Vec<Finding> {
    it.pass(300 + LONG).findings.into_iter().map(|(_, finding)| finding).collect()
}

fn check(kind: FindingKind, scene: impl Fn() -> Scene, remedies: &[Remedy]) {
    check_in(of_balancer, kind, scene, remedies);
}

fn check_in(look: fn(&mut Scene) -> Vec<Finding>, kind: FindingKind, scene: impl Fn() -> Scene, remedies: &[Remedy]) {
    for (words, act) in remedies {
        let mut it = scene();
        let findings = look(&mut it);
        let finding =
            findings.iter().find(|one| one.kind == kind).unwrap_or_else(|| panic!("no {kind:?}: {findings:?}"));
        let printed = finding_listing(finding, "");
        let printed = format!("{}; {}", printed.text, printed.next_command);
        assert!(printed.contains(words), "{printed:?} lacks {words:?}");
        act(&mut it);
        let findings = look(&mut it);
        assert!(findings.iter().all(|one| one.kind != kind), "after {words:?}: {findings:?}");
    }
}

fn add_broker(it: &mut Scene) {
    let id = it.cluster.image.brokers().count() as i32 + 1;
    it.foreign.insert(id, 0);
    it.start(id);
}

/// A larger disk and the removal of stray logs both leave more room for replicas.
fn free_disks(it: &mut Scene) {
    it.foreign.values_mut().for_each(|bytes| *bytes = 0);
}

fn shorten_retention(it: &mut Scene) {
    it.sizes.insert("t", GIB);
}

fn raise_limit(it: &mut Scene) {
    it.set(ConfigResource::cluster(), "odradek.balance.disk.percent", "95").expect("valid");
}

fn resume(it: &mut Scene) {
    it.hold(HoldSubject::Cluster, Some(0)).expect("resumed");
}

fn cancel(it: &mut Scene) {
    it.reassign("t", None).expect("it moves");
}

/// A topic `t` on these brokers. Other files take so many GiB of the last broker's disk.
fn scene(mode: &str, racks: &[&'static str], lists: &[&[i32]], foreign: u64) -> Scene {
    let mut it = Scene::new(mode, racks);
    it.create("t", lists, &[]);
    it.foreign.insert(racks.len() as i32, foreign * GIB);
    it
}

fn without(mut it: Scene, ids: &[i32]) -> Scene {
    it.kill(ids);
    it
}

#[test]
fn a_full_disk() {
    let full = || scene("repair", &[""; 3], &[&[1, 2, 3][..]; 8], 760);
    check(
        FindingKind::DiskFull,
        full,
        &[
            ("enlarge the disk", free_disks),
            ("add a broker", add_broker),
            ("shorten retention", shorten_retention),
            ("remove stray logs", free_disks),
        ],
    );
}

#[test]
fn a_lost_replica_without_a_target() {
    check(
        FindingKind::NoBroker,
        || without(scene("repair", &[""; 3], &[&[1, 2, 3]], 0), &[2]),
        &[("add a broker", add_broker)],
    );
    let emptied = || {
        let mut it = scene("repair", &[""; 3], &[&[1, 3]], 0);
        it.reassign("t", Some(&[1, 2])).expect("valid");
        it.finish();
        without(it, &[2])
    };
    check(FindingKind::NoBroker, emptied, &[("odradek broker recommission", |it| it.recommission(3))]);
    check(
        FindingKind::NoRoom,
        || without(scene("repair", &[""; 3], &[&[1, 2]], 795), &[2]),
        &[
            ("enlarge a disk", free_disks),
            ("or a broker", add_broker),
            ("raise odradek.balance.disk.percent", raise_limit),
        ],
    );
    let eligible = || {
        let mut it = Scene::new("repair", &[""; 7]);
        it.create("t", &[&[1, 2, 3]], &[("min.insync.replicas", "3")]);
        it.full.extend([5, 6, 7]);
        without(it, &[2, 3])
    };
    check(FindingKind::EligibleLeader, eligible, &[("add or", add_broker), ("start a broker", |it| it.start(2))]);
    let offline = || without(scene("repair", &[""; 4], &[&[1]], 0), &[1]);
    check(FindingKind::NoSource, offline, &[("start a broker that was in sync", |it| it.start(1))]);
}

#[test]
fn replicas_that_share_a_rack() {
    let add_to_rack = |it: &mut Scene| {
        it.racks.push("b");
        add_broker(it);
    };
    let full = || scene("repair", &["a", "a", "b"], &[&[1, 2]], 795);
    check(FindingKind::RackFull, full, &[("enlarge a disk", free_disks), ("add a broker there", add_to_rack)]);
    let advised = || scene("advise", &["a", "a", "b"], &[&[1, 2]], 0);
    let run_plan = |it: &mut Scene| {
        let plan = it.plan_for(&[]);
        assert_eq!(it.run_plan(&plan), []);
    };
    check(FindingKind::OneRack, advised, &[("odradek reassign plan", run_plan)]);
    let repair = |it: &mut Scene| it.set(ConfigResource::cluster(), "odradek.balance.mode", "repair").expect("valid");
    check(FindingKind::Advice, advised, &[("odradek.balance.mode=repair", repair)]);
}

#[test]
fn brokers_that_stay_below_their_share() {
    let tight = || scene("full", &[""; 2], &[&[1][..]; 8], 760);
    check(FindingKind::LittleRoom, tight, &[("enlarge the disk", free_disks), ("remove stray logs", free_disks)]);
    let relieved = || {
        let mut it = even_scene("full");
        it.swing_to(&[(1, 785)]);
        it.swing_to(&[(1, 0)]);
        it
    };
    check(FindingKind::Relieved, relieved, &[("odradek balance resume", resume)]);
    let emptied = || {
        let mut it = scene("full", &[""; 2], &[&[2]], 0);
        it.reassign("t", Some(&[1])).expect("valid");
        it
    };
    check(FindingKind::Emptied, emptied, &[("odradek broker recommission 2", |it| it.recommission(2))]);
    let half_emptied = || {
        let mut it = scene("full", &[""; 2], &[&[2], &[2]], 0);
        let mut plan = it.plan_for(&[1]);
        plan.moves.truncate(1);
        assert_eq!(it.run_plan(&plan), []);
        it.hold(HoldSubject::Cluster, None).expect("paused");
        it
    };
    check(FindingKind::Emptied, half_emptied, &[("release the broker", |it| it.recommission(2))]);
    let oversized = || {
        let mut it = scene("full", &[""; 3], &[&[1]], 0);
        it.create("u", &[&[2], &[3], &[2], &[3]], &[]);
        it.sizes.insert("t", 300 * GIB);
        it
    };
    check(FindingKind::Oversized, oversized, &[("shorten the topic's retention", shorten_retention)]);
}

#[test]
fn a_decommission_whose_targets_have_filled_up() {
    let stuck = || {
        let mut it = scene("advise", &[""; 2], &[&[1][..]; 21], 0);
        it.decommission(1, false).expect("there is room");
        it.foreign.insert(2, 795 * GIB);
        it.report_usage();
        it.catch_up(&[]);
        it
    };
    check(FindingKind::NoTarget, stuck, &[("add or start a broker", add_broker), ("enlarge a disk", free_disks)]);
}

#[test]
fn a_plan_that_overfills_a_disk() {
    let of_plan = |it: &mut Scene| {
        it.report_usage();
        it.plan_for(&Vec::from_iter(it.running.keys().copied().skip(1))).findings
    };
    for (kind, foreign) in [(FindingKind::StopsWrites, 950), (FindingKind::PassesLimit, 750)] {
        let crowded = || scene("advise", &[""; 2], &[&[1][..]; 8], foreign);
        check_in(of_plan, kind, crowded, &[("add a broker", add_broker), ("enlarge the disk", free_disks)]);
    }
}

#[test]
fn brokers_that_stay_uneven() {
    let accept = |it: &mut Scene| {
        it.set(ConfigResource::cluster(), "odradek.balance.floor.bytes", &(20 * GIB).to_string()).expect("valid");
    };
    check(
        FindingKind::Uneven,
        || scene("full", &[""; 2], &[&[1], &[2], &[1]], 0),
        &[("shorten the retention", shorten_retention), ("raise odradek.balance.floor.bytes", accept)],
    );
}

#[test]
fn a_repair_that_waits_for_room() {
    let freeing = || {
        let mut it = without(scene("repair", &[""; 3], &[&[1, 2]], 900), &[2]);
        it.leaving.insert(3, 900 * GIB);
        it
    };
    let wait = |it: &mut Scene| {
        it.leaving.clear();
        free_disks(it);
        it.pass(1);
        it.finish();
        assert_eq!(it.replicas("t"), [1, 3]);
    };
    check(FindingKind::Freeing, freeing, &[("wait until their files are deleted", wait)]);
}

#[test]
fn replicas_that_copy_nothing() {
    let mend = |it: &mut Scene| it.catch_up(&[]);
    let moving = || without(scene("repair", &[""; 4], &[&[1, 2, 3]], 0), &[2]);
    check_in(
        while_idle,
        FindingKind::Stalled,
        moving,
        &[("check the new brokers", mend), ("cancel the moves", cancel)],
    );
    let lagging = || {
        let mut it = scene("repair", &[""; 3], &[&[1, 2, 3]], 0);
        it.catch_up(&[3]);
        it
    };
    let replace = |it: &mut Scene| {
        add_broker(it);
        it.pass(LONG);
        it.catch_up(&[3]);
        assert_eq!(it.replicas("t"), [1, 2, 4]);
    };
    check_in(while_idle, FindingKind::NoProgress, lagging, &[("check the disks", mend), ("add a broker", replace)]);
    let blocked = || {
        let mut it = scene("repair", &[""; 5], &[&[1, 2]], 0);
        it.reassign("t", Some(&[1, 5])).expect("valid");
        without(it, &[5])
    };
    check_in(while_idle, FindingKind::Blocked, blocked, &[("odradek reassign cancel t:0", cancel)]);
}

#[test]
fn an_outage() {
    let down = || without(scene("repair", &[""; 6], &[&[3, 1], &[4, 2]], 0), &[1, 2]);
    let start = |it: &mut Scene| [1, 2].into_iter().for_each(|id| it.start(id));
    let decommission = |it: &mut Scene| {
        for id in [1, 2] {
            it.decommission(id, false).expect("there is room");
        }
        it.catch_up(&[]);
    };
    check(FindingKind::Outage, down, &[("start them", start), ("decommission those", decommission)]);
}

#[test]
fn holds_of_an_operator() {
    let held = |subject, seconds| {
        let mut it = without(scene("repair", &[""; 4], &[&[1, 2, 3]], 0), &[2]);
        it.hold(subject, seconds).expect("valid");
        it
    };
    check(FindingKind::Paused, || held(HoldSubject::Cluster, None), &[("odradek balance resume", resume)]);
    let end = |it: &mut Scene| _ = it.hold(HoldSubject::Broker(BrokerId(2)), Some(0)).expect("registered");
    let resting = || held(HoldSubject::Broker(BrokerId(2)), Some(3_600));
    check(FindingKind::Maintenance, resting, &[("odradek broker maintenance 2 --end", end)]);
    let cancelled = || {
        let mut it = without(scene("repair", &[""; 4], &[&[1, 2, 3]], 0), &[2]);
        it.pass(LONG);
        cancel(&mut it);
        it
    };
    check(FindingKind::Held, cancelled, &[("odradek balance resume", resume)]);
    let placed = || {
        let mut it = scene("full", &[""; 2], &[&[1], &[1]], 0);
        it.reassign("t", Some(&[2])).expect("valid");
        it
    };
    check(FindingKind::Placed, placed, &[("odradek balance resume", resume)]);
}
