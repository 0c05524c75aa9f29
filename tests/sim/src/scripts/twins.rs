//! Stories of a copy of one node's directory, and of an address that is wrong.

use std::time::Duration;

use odradek_test_disks::Crash;

use super::membership::{check_topics, roles};
use super::plain::create_assigned;
use super::{Script, ask};
use crate::client::Client;
use crate::cluster::{CONTROLLER_PORT, Cluster, voters};

pub(super) const SCRIPTS: &[Script] = &[
    Script {
        name: "twin-controllers",
        about: "a controller has moved with a copy of its directory, and the old machine starts on the other side of a partition",
        controllers: 3,
        brokers: 1,
        settings: &[],
        play: twin_controllers,
    },
    Script {
        name: "replaced-broker",
        about: "a second process has taken a broker's id, and the first one reaches only the followers among the controllers",
        controllers: 3,
        brokers: 1,
        settings: &[],
        play: replaced_broker,
    },
    Script {
        name: "outdated-voter",
        about: "of the two controllers with an entry, one is put back from a copy while the other cannot reach the third",
        controllers: 3,
        brokers: 1,
        settings: &[],
        play: outdated_voter,
    },
    Script {
        name: "unreachable-address",
        about: "one controller after the other announces an address at which none answers",
        controllers: 3,
        brokers: 1,
        settings: &[],
        play: unreachable_address,
    },
];

/// Enough for several elections.
const ELECTIONS: Duration = Duration::from_secs(8);

/// Rule 11: one process votes for a member. With the vote of the old machine, each side of the partition would have a majority.
fn twin_controllers(cluster: &mut Cluster<'_>) {
    create_assigned(cluster, "first", &[1], &[]);
    let [leader, moved, parted] = roles(cluster);
    let old_disk = cluster.disk(&moved).copy();
    cluster.relocate(&moved);
    assert!(cluster.restart_witnessed(&moved), "the others learn of the move");
    cluster.await_whole_quorum();
    let registered = cluster.settled_membership();
    for other in [&leader, &moved, "broker-1"] {
        cluster.part(&parted, other);
    }
    let twin = cluster.start_twin(&moved, Some(old_disk));
    for other in [&leader, &moved, "broker-1"] {
        cluster.part(&twin, other);
    }
    create_assigned(cluster, "second", &[1], &[]);
    let elected = cluster.last_elected();
    cluster.run_for(ELECTIONS);
    assert_eq!(cluster.last_elected(), elected, "rule 11: two majorities: {twin} has voted beside {moved}");
    for other in [&leader, &moved, "broker-1"] {
        cluster.heal(&parted, other);
        cluster.heal(&twin, other);
    }
    // The old machine does not take the place of the new one while that is down.
    cluster.kill(&moved, Crash::Process);
    cluster.run_for(ELECTIONS * 2);
    cluster.restart(&moved);
    cluster.await_whole_quorum();
    assert_eq!(cluster.settled_membership(), registered, "the registration stays with the new machine");
    check_topics(cluster, &["first", "second"]);
}

/// Rule 1: a replaced process does not lead in its successor's epoch. It would acknowledge records into a log that nobody reads.
fn replaced_broker(cluster: &mut Cluster<'_>) {
    create_assigned(cluster, "first", &[1], &[]);
    let [leader, followers @ ..] = roles(cluster);
    let (old, port) = cluster.bootstrap().remove(0);
    let leadership = |cluster: &mut Cluster<'_>, host: &str| {
        let host = host.to_owned();
        ask(cluster, "a broker names the leader", move |world| async move {
            let metadata = Client::new(world, Vec::new()).metadata_of(&host, port).await.ok()?;
            let partition = metadata.topics.first()?.partitions.first()?;
            Some((partition.leader_id, partition.leader_epoch))
        })
    };
    followers.iter().chain([&leader]).for_each(|controller| cluster.part(&old, controller));
    let twin = cluster.start_twin(&old, None);
    cluster.run_for(ELECTIONS * 4);
    let succession = leadership(cluster, &twin);
    assert!(matches!(succession, Some((1, 1..))), "{twin} does not lead: {succession:?}");

    followers.iter().for_each(|controller| cluster.heal(&old, controller));
    cluster.run_for(ELECTIONS);
    let own = leadership(cluster, &old);
    assert!(matches!(own, Some((1, 0) | (-1, _))), "rule 1: {old} leads in place of {twin}: {own:?}");

    cluster.allow_stop(&old, true);
    cluster.heal(&old, &leader);
    cluster.run_until_so("the replaced process stops", |cluster| !cluster.is_up(&old));
    cluster.kill(&twin, Crash::Process);
    cluster.restart(&old);
    cluster.allow_stop(&old, false);
    check_topics(cluster, &["first"]);
}

/// Rule 11: a copy does not vote before it has caught up. It is of the same start as the original, so only the leader knows that it
/// lacks entries. With its vote, the controller that lags would lead.
fn outdated_voter(cluster: &mut Cluster<'_>) {
    create_assigned(cluster, "first", &[1], &[]);
    let [leader, restored, lagging] = roles(cluster);
    cluster.part(&leader, &lagging);
    let copy = cluster.disk(&restored).copy();
    create_assigned(cluster, "second", &[1], &[]);
    create_assigned(cluster, "third", &[1], &[]);
    cluster.run_for(Duration::from_secs(2));
    cluster.kill(&restored, Crash::Process);
    cluster.put_back_outdated(&restored, &copy);
    let elected = cluster.last_elected();
    cluster.restart(&restored);
    cluster.run_for(Duration::from_millis(50));
    cluster.kill(&leader, Crash::Process);
    cluster.run_for(ELECTIONS);
    assert_eq!(cluster.last_elected(), elected, "rule 11: a controller that lacks committed entries is elected");
    cluster.heal(&leader, &lagging);
    cluster.restart(&leader);
    cluster.await_whole_quorum();
    check_topics(cluster, &["first", "second", "third"]);
}

/// Each controller keeps listening where it was. The last one leads while it announces the wrong address (KAFKA-20661).
fn unreachable_address(cluster: &mut Cluster<'_>) {
    create_assigned(cluster, "first", &[1], &[]);
    let controllers = roles(cluster);
    let registered = cluster.settled_membership();
    for name in &controllers {
        let own = |port| format!("@{name}:{port}");
        cluster.shut_down(name, ELECTIONS);
        cluster.edit(name, &[&voters(cluster.site(), controllers.len()).replace(&own(CONTROLLER_PORT), &own(1))]);
        cluster.restart(name);
        cluster.run_for(ELECTIONS);
        assert_eq!(cluster.settled_membership(), registered, "liveness: the wrong address of {name} is registered");
    }
    check_topics(cluster, &["first"]);
}
