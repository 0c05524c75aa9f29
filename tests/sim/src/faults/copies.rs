//! Copies of the directory of one controller in a quorum. All other controllers have met a later start before the copy is used:
//! nothing can tell a copy from the original for a majority that has not.

use odradek_test_disks::Crash;

use super::{ActiveFault, Fault, pick};
use crate::cluster::Cluster;

pub(super) fn start(cluster: &mut Cluster<'_>, fault: Fault, victim: Option<&str>) -> Option<ActiveFault> {
    let node = pick(cluster, "controller-", victim).filter(|node| cluster.is_up(node))?;
    if !cluster.can_lose_a_controller() {
        return None;
    }
    let copy = cluster.disk(&node).copy();
    if !cluster.restart_witnessed(&node) {
        return None;
    }
    if fault == Fault::TwinController {
        let twin = cluster.start_twin(&node, Some(copy));
        return Some(ActiveFault::new(vec![node], move |cluster| cluster.kill(&twin, Crash::Process)));
    }
    cluster.kill(&node, Crash::Process);
    cluster.put_back_outdated(&node, &copy);
    cluster.restart(&node);
    Some(ActiveFault::new(vec![node], |_| ()))
}
