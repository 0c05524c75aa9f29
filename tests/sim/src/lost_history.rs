//! An operator's mistakes with the controllers, one in each round of the scenario `history`: directories that are put back, disks
//! that are all lost, and an old majority that returns during a recovery. The brokers' metadata mends each, and nothing is lost.

use std::sync::atomic::Ordering;
use std::time::Duration;

use odradek_common::rng::Rng;
use odradek_test_disks::{Crash, MemFs};

use crate::cluster::Cluster;
use crate::faults::{self, Fault, HEALING_MAX};
use crate::quorum_changes::{VoterChange, carry_out, return_in_vain};

/// Enough for an election, and for every broker to hear of it.
const SETTLING: Duration = Duration::from_secs(8);

/// Plays one mistake and its remedy. The round begins and ends with all controllers as voters.
pub(crate) fn round(cluster: &mut Cluster<'_>, admissible: &[Fault]) {
    cluster.await_whole_quorum();
    let kind = match cluster.rng.below(3) {
        0 => {
            let copies = copy_controllers(cluster);
            // A new disk has another id than its copy, which only the quorum's own mistakes cover.
            let others: Vec<Fault> = admissible.iter().copied().filter(|it| *it != Fault::WipeController).collect();
            faults::overlap(cluster, &others, 2);
            cluster.await_full_isr(HEALING_MAX);
            cluster.run_for(SETTLING);
            put_back(cluster, &copies);
            recover_from_brokers(cluster);
            "controllers put back"
        }
        1 => {
            faults::overlap(cluster, admissible, 1);
            cluster.await_full_isr(HEALING_MAX);
            lose_all_disks(cluster);
            recover_from_brokers(cluster);
            "all controllers' disks lost"
        }
        _ => {
            return_during_recovery(cluster);
            "old majority returned"
        }
    };
    cluster.history.count_work(kind);
}

fn pause(cluster: &mut Cluster<'_>, millis_max: u64) {
    let pause = Duration::from_millis(cluster.rng.below(millis_max));
    cluster.run_for(pause);
}

fn kill_controllers(cluster: &mut Cluster<'_>) -> Vec<String> {
    let names = cluster.node_names("controller-");
    for name in &names {
        if cluster.is_up(name) {
            cluster.kill(name, Crash::Process);
        }
    }
    names
}

pub(crate) fn copy_controllers(cluster: &Cluster<'_>) -> Vec<MemFs> {
    cluster.note("the controllers' directories are copied");
    cluster.node_names("controller-").iter().map(|name| cluster.disk(name).copy()).collect()
}

/// Starts all controllers from their copies.
pub(crate) fn put_back(cluster: &mut Cluster<'_>, copies: &[MemFs]) {
    let names = kill_controllers(cluster);
    cluster.note("the controllers' directories are put back");
    cluster.begin_other_history();
    for (name, copy) in names.iter().zip(copies) {
        cluster.disk(name).put_back(copy);
        cluster.restart(name);
    }
}

/// In half of the cases the formatted controllers form a new quorum.
fn lose_all_disks(cluster: &mut Cluster<'_>) {
    let names = kill_controllers(cluster);
    cluster.begin_other_history();
    names.iter().for_each(|name| cluster.replace_disk(name));
    if cluster.rng.below(2) == 0 {
        names.iter().for_each(|name| cluster.restart(name));
    }
}

/// Lets the brokers meet the other history, and recovers the quorum with some, all or none of them running.
fn recover_from_brokers(cluster: &mut Cluster<'_>) {
    cluster.run_for(Duration::from_secs(1));
    pause(cluster, 8_000);
    let brokers = cluster.node_names("broker-");
    let count = [0, 0, 1, brokers.len()][cluster.rng.below(4) as usize];
    let first = cluster.rng.below(brokers.len() as u64) as usize;
    for name in brokers.iter().cycle().skip(first).take(count) {
        cluster.kill(name, Crash::Process);
        if cluster.rng.below(2) == 0 {
            cluster.restart(name);
            pause(cluster, 3_000);
        }
    }
    let survivor = faults::pick(cluster, "controller-", None).expect("no fault is under way");
    recover_on(cluster, &survivor);
    regrow(cluster, &survivor);
}

/// Stops all controllers, recovers the quorum from all brokers, and starts the survivor and the stopped brokers.
pub(crate) fn recover_on(cluster: &mut Cluster<'_>, survivor: &str) {
    kill_controllers(cluster);
    cluster.recover_quorum_with_disks(survivor);
    cluster.history.has_other_history.store(false, Ordering::Relaxed);
    cluster.restart(survivor);
    for name in cluster.node_names("broker-") {
        if !cluster.is_up(&name) {
            cluster.restart(&name);
        }
    }
    cluster.run_for(SETTLING);
}

/// Adds all other controllers to the quorum of the survivor, with new disks.
fn regrow(cluster: &mut Cluster<'_>, survivor: &str) {
    let mut others = cluster.node_names("controller-");
    others.retain(|name| name != survivor);
    for name in &others {
        rejoin(cluster, name);
    }
    cluster.await_whole_quorum();
}

fn rejoin(cluster: &mut Cluster<'_>, name: &str) {
    cluster.replace_disk(name);
    cluster.forbid_formation(name);
    cluster.restart(name);
    carry_out(cluster, vec![VoterChange::Add(cluster.id_of(name))]);
}

/// The lost controllers return before the survivor starts, or soon after. In a third of the cases nobody reaches the survivor while
/// they go on.
fn return_during_recovery(cluster: &mut Cluster<'_>) {
    let survivor = faults::pick(cluster, "controller-", None).expect("no fault is under way");
    let mut lost = kill_controllers(cluster);
    lost.retain(|name| *name != survivor);
    pause(cluster, 3_000);
    cluster.recover_quorum_with_disks(&survivor);
    let all_others = [lost.clone(), cluster.node_names("broker-"), cluster.client_names()].concat();
    match cluster.rng.below(3) {
        0 => {
            lost.iter().for_each(|name| cluster.restart(name));
            cluster.run_for(Duration::from_millis(200));
            pause(cluster, 6_000);
            cluster.allow_stop(&survivor, true);
            cluster.restart(&survivor);
            let has_yielded =
                |cluster: &Cluster<'_>| cluster.stopped(&survivor).is_some_and(|it| it.contains("has returned"));
            cluster.run_until_so("the survivor leaves the old majority alone", has_yielded);
            cluster.allow_stop(&survivor, false);
            rejoin(cluster, &survivor);
            return cluster.await_whole_quorum();
        }
        1 => {
            cluster.restart(&survivor);
            cluster.run_for(Duration::from_millis(200));
            pause(cluster, 500);
            return_in_vain(cluster, &lost);
        }
        _ => {
            all_others.iter().for_each(|name| cluster.part(&survivor, name));
            cluster.restart(&survivor);
            for name in &lost {
                cluster.allow_stop(name, true);
                cluster.restart(name);
            }
            cluster.run_for(SETTLING);
            cluster.history.has_other_history.store(true, Ordering::Relaxed);
            all_others.iter().for_each(|name| cluster.heal(&survivor, name));
            cluster.run_for(SETTLING);
            recover_on(cluster, &survivor);
            lost.iter().for_each(|name| cluster.allow_stop(name, false));
        }
    }
    regrow(cluster, &survivor);
}
