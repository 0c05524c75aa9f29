//! Crashes of one, several or all nodes, with and without loss of the page cache, and a rolling restart.

use std::time::Duration;

use odradek_common::rng::Rng;
use odradek_test_disks::Crash;

use super::{ActiveFault, Fault, free, pick, revive};
use crate::cluster::Cluster;

/// Upper bound for a controlled shutdown.
const STOP_TIMEOUT: Duration = Duration::from_secs(30);
/// Upper bound for the changes that a node makes to its disk before the power fails again.
const START_STEPS_MAX: u64 = 150;
/// A start that has not made the chosen number of changes by then is interrupted anyway.
const START_TIMEOUT: Duration = Duration::from_secs(2);
/// Upper bound for the time between a restart and the next power failure, which may hit the elections.
const RECOVERY_MS_MAX: u64 = 12_000;

pub(super) fn start(cluster: &mut Cluster<'_>, fault: Fault, victim: Option<&str>) -> Option<ActiveFault> {
    match fault {
        Fault::KillBroker => one(cluster, "broker-", Crash::Process, victim),
        Fault::LoseUnsyncedOfBroker => one(cluster, "broker-", Crash::PowerLosesAll, victim),
        Fault::PowerOffBroker => one(cluster, "broker-", Crash::PowerTears, victim),
        Fault::RemountBroker => one(cluster, "broker-", Crash::Remount, victim),
        Fault::LongAbsence => absent(cluster, victim),
        Fault::KillController => one(cluster, "controller-", Crash::Process, victim),
        Fault::LoseUnsyncedOfController => one(cluster, "controller-", Crash::PowerLosesAll, victim),
        Fault::PowerOffController => one(cluster, "controller-", Crash::PowerTears, victim),
        Fault::KillAllBrokers => all(cluster, &["broker-"], Crash::Process),
        Fault::PowerOffAllBrokers => power_off(cluster, &["broker-"]),
        Fault::RemountAllBrokers => all(cluster, &["broker-"], Crash::Remount),
        Fault::KillAllNodes => all(cluster, &["broker-", "controller-"], Crash::Process),
        Fault::PowerOffAllNodes => power_off(cluster, &["broker-", "controller-"]),
        Fault::PowerOffDuringStart => power_off_repeatedly(cluster),
        Fault::LoseMinorityOfControllers => controllers(cluster, false),
        Fault::LoseMajorityOfControllers => controllers(cluster, true),
        Fault::RestartAllInTurn => in_turn(),
        _ => None,
    }
}

fn one(cluster: &mut Cluster<'_>, prefix: &str, crash: Crash, victim: Option<&str>) -> Option<ActiveFault> {
    let node = pick(cluster, prefix, victim)?;
    // A machine without power closes none of its connections.
    let is_silent = matches!(crash, Crash::PowerLosesAll | Crash::PowerTears) && cluster.rng.below(2) == 0;
    let others = if is_silent { all_except(cluster, &node) } else { Vec::new() };
    others.iter().for_each(|other| cluster.part(&node, other));
    cluster.kill(&node, crash);
    Some(ActiveFault::new(vec![node.clone()], move |cluster| {
        others.iter().for_each(|other| cluster.heal(&node, other));
        cluster.restart(&node);
    }))
}

fn absent(cluster: &mut Cluster<'_>, victim: Option<&str>) -> Option<ActiveFault> {
    let node = pick(cluster, "broker-", victim)?;
    stop(cluster, &node);
    Some(ActiveFault::new(vec![node.clone()], move |cluster| cluster.restart(&node)))
}

/// Stops a broker, gracefully or not. Its page cache survives.
pub(super) fn stop(cluster: &mut Cluster<'_>, node: &str) {
    if cluster.rng.below(2) == 0 {
        cluster.shut_down(node, STOP_TIMEOUT);
    } else {
        cluster.kill(node, Crash::Process);
    }
}

pub(super) fn all_except(cluster: &Cluster<'_>, node: &str) -> Vec<String> {
    let mut others = cluster.node_names("");
    others.extend(cluster.client_names());
    others.retain(|other| other != node);
    others
}

fn kill_all(cluster: &mut Cluster<'_>, victims: Vec<String>, crash: Crash) -> Option<ActiveFault> {
    victims.iter().for_each(|victim| cluster.kill(victim, crash));
    Some(ActiveFault::new(victims.clone(), move |cluster| {
        // The machines boot at different speeds.
        for victim in victims {
            let pause = cluster.rng.below(1_000);
            cluster.run_for(Duration::from_millis(pause));
            cluster.restart(&victim);
        }
    }))
}

fn all(cluster: &mut Cluster<'_>, prefixes: &[&str], crash: Crash) -> Option<ActiveFault> {
    let victims: Vec<String> = prefixes.iter().flat_map(|prefix| free(cluster, prefix)).collect();
    kill_all(cluster, victims, crash)
}

fn power_off(cluster: &mut Cluster<'_>, prefixes: &[&str]) -> Option<ActiveFault> {
    let crash = if cluster.rng.below(3) == 0 { Crash::PowerLosesAll } else { Crash::PowerTears };
    all(cluster, prefixes, crash)
}

/// Cuts the power of all nodes, then that of each one at a random step of its start, and then that of all again while the
/// cluster recovers.
fn power_off_repeatedly(cluster: &mut Cluster<'_>) -> Option<ActiveFault> {
    const ALL: &[&str] = &["broker-", "controller-"];
    let first = power_off(cluster, ALL)?;
    for node in &first.victims {
        let steps = cluster.rng.below(START_STEPS_MAX);
        interrupt_start(cluster, node, steps, Crash::PowerTears);
    }
    first.end(cluster);
    let pause = Duration::from_millis(cluster.rng.below(RECOVERY_MS_MAX));
    cluster.run_for(pause);
    power_off(cluster, ALL)
}

/// Starts a node, and cuts its power after `steps` changes to its disk. Returns false if the start made fewer.
pub(crate) fn interrupt_start(cluster: &mut Cluster<'_>, node: &str, steps: u64, crash: Crash) -> bool {
    let disk = cluster.disk(node);
    let last = disk.mutations() + steps;
    cluster.note(format_args!("the power of {node} fails after {steps} steps of its start"));
    disk.power_off_after(steps);
    cluster.allow_stop(node, true);
    cluster.restart(node);
    let is_reached = cluster.wait_for(START_TIMEOUT, |_| disk.mutations() > last);
    cluster.kill(node, crash);
    cluster.allow_stop(node, false);
    is_reached
}

/// Kills a majority, which leaves no quorum until the end of the fault, or a minority, which must have no effect.
fn controllers(cluster: &mut Cluster<'_>, is_majority: bool) -> Option<ActiveFault> {
    let mut victims = free(cluster, "controller-");
    let minority = (cluster.node_names("controller-").len() - 1) / 2;
    let count = if is_majority { minority + 1 } else { minority };
    if victims.len() < count {
        return None;
    }
    while victims.len() > count {
        let spared = cluster.rng.below(victims.len() as u64) as usize;
        victims.remove(spared);
    }
    let crash = if cluster.rng.below(2) == 0 { Crash::Process } else { Crash::PowerTears };
    kill_all(cluster, victims, crash)
}

/// Restarts one node after the other, as for an upgrade. Waits after each one until all replicas are in sync.
fn in_turn() -> Option<ActiveFault> {
    Some(ActiveFault::new(Vec::new(), |cluster| {
        let mut nodes = cluster.node_names("controller-");
        nodes.extend(cluster.node_names("broker-"));
        for node in nodes {
            cluster.shut_down(&node, STOP_TIMEOUT);
            let pause = cluster.rng.below(2_000);
            cluster.run_for(Duration::from_millis(pause));
            revive(cluster, &node);
            cluster.await_full_isr(super::HEALING_MAX);
        }
    }))
}
