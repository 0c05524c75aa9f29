//! Wall clocks that jump, clocks that drift, and paused nodes.

use odradek_common::rng::Rng;
use odradek_test_disks::Crash;

use super::{ActiveFault, Fault, pick};
use crate::cluster::Cluster;

const HOUR_MS: u64 = 3_600_000;

/// For a broker whose clock goes back, the records of producers are from the future. It refuses those that are an hour or
/// more ahead (`log.message.timestamp.after.max.ms`), unless most brokers tell it the time, which not every mix ensures.
const BACKWARD_MS_MAX: u64 = HOUR_MS - 300_000;

/// Five percent, far more than the drift of any quartz.
const DRIFT_PPM_MAX: u64 = 50_000;

pub(super) fn start(cluster: &mut Cluster<'_>, fault: Fault, victim: Option<&str>) -> Option<ActiveFault> {
    match fault {
        Fault::ClockForward | Fault::ClockBackward => {
            let node = pick(cluster, "", victim)?;
            let by = match fault {
                Fault::ClockForward => (1 + cluster.rng.below(5 * HOUR_MS)) as i64,
                _ => -((1 + cluster.rng.below(BACKWARD_MS_MAX)) as i64),
            };
            cluster.skew(&node, by);
            // The return to the right time is a jump in the other direction.
            Some(ActiveFault::new(Vec::new(), move |cluster| cluster.skew(&node, 0)))
        }
        Fault::ClockDrift => {
            let node = pick(cluster, "", victim)?;
            let ppm = cluster.rng.below(2 * DRIFT_PPM_MAX) as i64 - DRIFT_PPM_MAX as i64;
            cluster.set_drift(&node, ppm);
            // A drift takes effect at the node's next start, and lasts until the one after the fault.
            cluster.kill(&node, Crash::Process);
            cluster.restart(&node);
            Some(ActiveFault::new(Vec::new(), move |cluster| cluster.set_drift(&node, 0)))
        }
        Fault::PauseBroker => pause(cluster, "broker-", victim),
        Fault::PauseController => pause(cluster, "controller-", victim),
        _ => None,
    }
}

fn pause(cluster: &mut Cluster<'_>, prefix: &str, victim: Option<&str>) -> Option<ActiveFault> {
    let node = pick(cluster, prefix, victim)?;
    cluster.pause(&node);
    let began = cluster.elapsed();
    Some(ActiveFault::new(vec![node.clone()], move |cluster| {
        cluster.resume(&node);
        if node.starts_with("broker-") {
            cluster.store.on_resume(cluster.elapsed() - began);
        }
    }))
}
