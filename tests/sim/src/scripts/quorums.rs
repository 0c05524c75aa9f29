//! Quorums that operators change by editing configuration files.

use std::time::Duration;

use odradek_test_disks::Crash;

use super::plain::{check_kept, create_assigned, send};
use super::{PartitionWatcher, Script};
use crate::cluster::Cluster;

pub(super) const SCRIPTS: &[Script] = &[Script {
    name: "second-quorum",
    about: "the voters of a quorum of one are edited to three, and two empty controllers are started beside it",
    controllers: 1,
    brokers: 1,
    settings: &[],
    play: second_quorum,
}];

/// A quorum is formed once. Controllers without data must not elect a leader while another one has the history of the
/// cluster.
fn second_quorum(cluster: &mut Cluster<'_>) {
    const TOPIC: &str = "story";
    const WITH_DATA: u64 = 101;
    create_assigned(cluster, TOPIC, &[1], &[]);
    let mut acknowledged = send(cluster, TOPIC, -1, 10);
    cluster.allow_stop("controller-1", true);
    cluster.extend_voters(3);
    for _ in 0..200 {
        cluster.run_for(Duration::from_millis(100));
        for name in cluster.node_names("controller-") {
            let elected = cluster.controller_disk(&name).expect("a sound log").elected();
            let elected = elected.filter(|(_, leader)| *leader != WITH_DATA);
            assert_eq!(elected, None, "rule 11: a second quorum: {name} knows a leader that had no data");
        }
    }
    // The remedy is to restore the list of voters with which the quorum was formed.
    for name in ["controller-2", "controller-3"] {
        if cluster.is_up(name) {
            cluster.kill(name, Crash::Process);
        }
    }
    if cluster.is_up("controller-1") {
        cluster.shut_down("controller-1", Duration::from_secs(30));
    }
    cluster.edit("controller-1", &[]);
    cluster.allow_stop("controller-1", false);
    cluster.restart("controller-1");
    let watcher = PartitionWatcher::start(cluster, TOPIC);
    watcher.until_led_by(cluster, 1);
    acknowledged.extend(send(cluster, TOPIC, -1, 5));
    check_kept(cluster, TOPIC, &acknowledged);
    cluster.history.stop.store(true, std::sync::atomic::Ordering::Relaxed);
}
