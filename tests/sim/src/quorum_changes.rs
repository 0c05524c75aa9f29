//! An operator who changes the quorum while faults happen: one change in each round of the scenarios `quorum` and `recovery`.
//!
//! Machines are started and stopped from outside the simulation. Requests come from a client, which repeats them through the faults.
//! Each round ends when all controllers in service vote.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use odradek_common::rng::Rng;
use odradek_test_disks::Crash;

use crate::cluster::Cluster;
use crate::faults::{self, Fault, HEALING_MAX};
use crate::mixes;

const AUTO_JOIN: &str = "controller.quorum.auto.join.enable=true";
const VOTERS_MIN: usize = 3;
const VOTERS_MAX: usize = 5;
const STOP_TIMEOUT: Duration = Duration::from_secs(30);

/// One request of the operator.
#[derive(Clone, Copy, Debug)]
pub(crate) enum VoterChange {
    Add(i32),
    Remove(i32),
}

/// Starts a client that makes these changes in order. The returned flag becomes true after the last one.
pub(crate) fn request(cluster: &mut Cluster<'_>, changes: Vec<VoterChange>) -> Arc<AtomicBool> {
    mixes::ask(cluster, move |context| {
        vec![Box::pin(async move {
            let mut client = context.client();
            for change in changes {
                let mut last = String::new();
                while let Err(status) = match change {
                    VoterChange::Add(id) => client.add_controller(id).await,
                    VoterChange::Remove(id) => client.remove_controller(id).await,
                } {
                    if last != status.message() {
                        last = status.message().to_owned();
                        context.history.note(format_args!("{change:?} is refused: {last}"));
                    }
                    context.pause().await;
                }
                context.history.note(format_args!("{change:?} is done"));
                context.history.count_work("change of the voters");
            }
        })]
    })
}

/// As [`request`], and waits for the end.
pub(crate) fn carry_out(cluster: &mut Cluster<'_>, changes: Vec<VoterChange>) {
    let done = request(cluster, changes);
    await_requests(cluster, &done);
}

fn await_requests(cluster: &mut Cluster<'_>, done: &AtomicBool) {
    cluster.run_until("the voters are changed", HEALING_MAX, |_| done.load(Ordering::Relaxed));
}

/// A change that has begun.
struct ChangeUnderWay {
    requests: Arc<AtomicBool>,
    /// A controller to switch off after its removal.
    leaving: Option<String>,
}

/// Makes one change, shortly before or during faults.
pub(crate) fn change(cluster: &mut Cluster<'_>, admissible: &[Fault]) {
    let count = 1 + cluster.rng.below(2) as usize;
    // Faults of controllers and of the network meet a change most often.
    let faults = if cluster.rng.below(2) == 0 { &Fault::OF_QUORUM } else { admissible };
    let all_but = |is_left_out: fn(Fault) -> bool| -> Vec<Fault> {
        faults.iter().copied().filter(|fault| !is_left_out(*fault)).collect()
    };
    let begun = if cluster.rng.below(2) == 0 {
        let begun = begin(cluster);
        let pause = Duration::from_millis(cluster.rng.below(150));
        cluster.run_for(pause);
        // A new active controller accepts a duplicate until it has heard the live broker.
        faults::overlap(cluster, &all_but(|fault| fault == Fault::DuplicateBroker), count);
        begun
    } else {
        // A fault that excludes others expects the same nodes from its start to its end.
        faults::overlap_with(cluster, &all_but(Fault::is_alone), count, begin).1
    };
    await_requests(cluster, &begun.requests);
    if let Some(leaving) = begun.leaving {
        cluster.retire(&leaving);
        carry_out(cluster, vec![VoterChange::Remove(cluster.id_of(&leaving))]);
    }
    cluster.await_whole_quorum();
}

fn begin(cluster: &mut Cluster<'_>) -> ChangeUnderWay {
    let voters = cluster.node_names("controller-").len();
    // The leader is the hardest case.
    let leader = cluster.last_elected().map(|(leader, _)| leader).filter(|leader| !cluster.is_busy(leader));
    let leader = leader.filter(|_| cluster.rng.below(2) == 0);
    let old = faults::pick(cluster, "controller-", leader.as_deref());
    let mut changes = Vec::new();
    let mut leaving = None;
    let kind = match (cluster.rng.below(7), old) {
        (0, Some(old)) => {
            stop(cluster, &old);
            cluster.relocate(&old);
            cluster.restart(&old);
            "controller moved"
        }
        (1, Some(old)) if cluster.can_lose_a_controller() => {
            cluster.kill(&old, Crash::Process);
            cluster.replace_disk(&old);
            if cluster.rng.below(2) == 0 {
                cluster.relocate(&old);
            }
            cluster.restart(&old);
            "controller's disk replaced"
        }
        (2 | 3, Some(old)) if voters > VOTERS_MIN => {
            let id = cluster.id_of(&old);
            // It leaves and returns several times, so that faults meet a change under way.
            changes.extend((0..cluster.rng.below(30)).flat_map(|_| [VoterChange::Remove(id), VoterChange::Add(id)]));
            changes.push(VoterChange::Remove(id));
            leaving = Some(old);
            "controller removed"
        }
        (4, _) if voters < VOTERS_MAX => {
            cluster.commission_controller(&[AUTO_JOIN]);
            "controller joined by itself"
        }
        (2 | 3, _) | (_, None) => {
            let new = cluster.commission_controller(&[]);
            changes.push(VoterChange::Add(cluster.id_of(&new)));
            "controller added"
        }
        (_, Some(old)) => {
            let new = cluster.commission_controller(&[]);
            changes.extend([VoterChange::Add(cluster.id_of(&new)), VoterChange::Remove(cluster.id_of(&old))]);
            leaving = Some(old);
            "controller replaced"
        }
    };
    cluster.history.count_work(kind);
    ChangeUnderWay { requests: request(cluster, changes), leaving }
}

fn stop(cluster: &mut Cluster<'_>, name: &str) {
    match cluster.rng.below(2) {
        0 => cluster.shut_down(name, STOP_TIMEOUT),
        _ => cluster.kill(name, Crash::PowerTears),
    }
}

/// Loses all controllers but one, which may lag, and recovers the quorum with some, all or no brokers running. The new quorum then
/// grows to three under faults. In half of the rounds the lost controllers return meanwhile, with their old disks.
pub(crate) fn recover(cluster: &mut Cluster<'_>, admissible: &[Fault]) {
    let survivor = faults::pick(cluster, "controller-", None).expect("no fault is under way");
    let mut lost = cluster.node_names("controller-");
    lost.retain(|name| *name != survivor);
    if cluster.rng.below(3) > 0 {
        cluster.kill(&survivor, Crash::PowerTears);
        cluster.set_busy(&survivor, true);
        faults::inject(cluster, &[Fault::KillBroker, Fault::PauseBroker, Fault::PartBrokers]);
        cluster.set_busy(&survivor, false);
        let pause = Duration::from_millis(cluster.rng.below(3_000));
        cluster.run_for(pause);
    }
    lost.iter().for_each(|name| cluster.retire(name));
    let pause = Duration::from_millis(cluster.rng.below(10_000));
    cluster.run_for(pause);
    let brokers = cluster.node_names("broker-");
    let stopped = [0, 0, 1, brokers.len()][cluster.rng.below(4) as usize];
    let first = cluster.rng.below(brokers.len() as u64) as usize;
    brokers.iter().cycle().skip(first).take(stopped).for_each(|name| cluster.kill(name, Crash::Process));
    restart_from(cluster, &survivor);
    cluster.history.count_work("quorum recovered");
    if cluster.rng.below(2) == 0 {
        // The survivor would leave a majority alone that is there at its start.
        cluster.run_for(Duration::from_secs(3));
        return_in_vain(cluster, &lost);
    }
    // A fault may cost one replica, so the brokers must have found the new quorum, and be in sync.
    cluster.run_for(Duration::from_secs(5));
    cluster.await_full_isr(HEALING_MAX);
    let new = [(); VOTERS_MIN - 1].map(|()| cluster.commission_controller(&[]));
    let done = request(cluster, new.iter().map(|name| VoterChange::Add(cluster.id_of(name))).collect());
    faults::overlap(cluster, admissible, 2);
    await_requests(cluster, &done);
    cluster.await_whole_quorum();
}

/// Recovers the quorum on a controller, and starts it and the brokers that need it.
pub(crate) fn restart_from(cluster: &mut Cluster<'_>, survivor: &str) {
    if cluster.is_up(survivor) {
        stop(cluster, survivor);
    }
    let brokers = cluster.recover_quorum(survivor);
    cluster.restart(survivor);
    brokers.iter().for_each(|name| cluster.restart(name));
}

/// Starts members of a replaced quorum. Each must stop by itself.
pub(crate) fn return_in_vain(cluster: &mut Cluster<'_>, former: &[String]) {
    for name in former {
        cluster.allow_stop(name, true);
        cluster.restart(name);
    }
    let is_refused =
        |cluster: &Cluster<'_>, name| cluster.stopped(name).is_some_and(|why| why.contains("has replaced"));
    cluster.run_until_so("the members of the replaced quorum stop", |cluster| {
        former.iter().all(|name| is_refused(cluster, name))
    });
    former.iter().for_each(|name| cluster.allow_stop(name, false));
}
