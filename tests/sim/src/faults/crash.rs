//! Crashes of one, several or all nodes, with and without loss of the page cache, and a rolling restart.

use std::time::Duration;

use odradek_common::rng::Rng;
use odradek_test_disks::Crash;

use super::{ActiveFault, Fault, free, pick, revive};
use crate::cluster::Cluster;

/// Upper bound for a controlled shutdown.
const STOP_TIMEOUT: Duration = Duration::from_secs(30);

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
        Fault::PowerOffAllBrokers => all(cluster, &["broker-"], Crash::PowerTears),
        Fault::RemountAllBrokers => all(cluster, &["broker-"], Crash::Remount),
        Fault::KillAllNodes => all(cluster, &["broker-", "controller-"], Crash::Process),
        Fault::PowerOffAllNodes => all(cluster, &["broker-", "controller-"], Crash::PowerTears),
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
