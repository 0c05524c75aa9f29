//! Stories of a quorum that changes: new controllers, disks and addresses, and the ways in which a vote could count wrongly.

use std::time::Duration;

use odradek_test_disks::Crash;

use super::plain::{create_assigned, insist};
use super::{PartitionLoad, Script, ask};
use crate::addresses;
use crate::client::Client;
use crate::cluster::Cluster;
use crate::quorum_changes::{VoterChange, carry_out};
use crate::workload::Topic;

pub(super) const SCRIPTS: &[Script] = &[
    Script {
        name: "new-controllers",
        about: "all controllers are replaced one after the other, under load",
        controllers: 3,
        brokers: 3,
        settings: &[],
        play: new_controllers,
    },
    Script {
        name: "moved-controllers",
        about: "the controllers get other addresses, one after the other and then all at once",
        controllers: 3,
        brokers: 1,
        settings: &[],
        play: moved_controllers,
    },
    Script {
        name: "forgetful-voter",
        about: "of the two controllers with an entry, one is down and one returns with a new disk",
        controllers: 3,
        brokers: 1,
        settings: &[],
        play: forgetful_voter,
    },
    Script {
        name: "former-majority",
        about: "a new disk is cut off while its log still says that its controller is the only voter",
        controllers: 1,
        brokers: 1,
        settings: &[],
        play: former_majority,
    },
    Script {
        name: "taken-address",
        about: "a removed controller answers at the address of a voter that is down",
        controllers: 3,
        brokers: 1,
        settings: &[],
        play: taken_address,
    },
];

pub(super) const LOADED: Topic =
    Topic { name: "story", partitions: 1, replicas: 3, acks: -1, configs: &[("min.insync.replicas", "2")] };

/// Enough for several elections.
const ELECTIONS: Duration = Duration::from_secs(8);

/// The leader of three controllers, and its two followers.
pub(super) fn roles(cluster: &mut Cluster<'_>) -> [String; 3] {
    cluster.await_whole_quorum();
    cluster.run_until_so("a controller leads", |cluster| cluster.last_elected().is_some());
    let (leader, _) = cluster.last_elected().expect("it was seen");
    let mut names = cluster.node_names("controller-");
    names.sort_by_key(|name| *name != leader);
    names.try_into().expect("three controllers")
}

/// Commits a new change, and checks that the brokers still have these topics afterwards.
pub(super) fn check_topics(cluster: &mut Cluster<'_>, topics: &[&'static str]) {
    create_assigned(cluster, "afterwards", &[1], &[]);
    let (host, port) = cluster.bootstrap().remove(0);
    let metadata = insist(cluster, "a broker lists its topics", "afterwards", async move |client| {
        client.config("afterwards", "retention.ms").await?;
        client.metadata_of(&host, port).await
    });
    for topic in topics {
        let is_listed = metadata.topics.iter().any(|listed| listed.name.as_deref() == Some(topic));
        assert!(is_listed, "rule 11: the creation of {topic} was acknowledged, and is lost");
    }
}

fn add(cluster: &mut Cluster<'_>) -> String {
    let name = cluster.commission_controller(&[]);
    carry_out(cluster, vec![VoterChange::Add(cluster.id_of(&name))]);
    name
}

/// The brokers' files name only the first controllers. Producers notice nothing.
fn new_controllers(cluster: &mut Cluster<'_>) {
    const ADDITION_MAX: Duration = Duration::from_secs(5);
    const GAP_MAX: Duration = Duration::from_millis(300);
    let load = PartitionLoad::start(cluster, LOADED, 1);
    load.until_acknowledged(cluster, 20);
    let acknowledged = load.history.clone();
    let history = cluster.history.clone();
    cluster.client(move |world| async move {
        let mut count = 0;
        let mut since = world.instant();
        while !acknowledged.stops() {
            if count != acknowledged.acknowledged_count() {
                (count, since) = (acknowledged.acknowledged_count(), world.instant());
            } else if world.instant().saturating_since(since) > GAP_MAX {
                return history.broken(format!("liveness: no record is acknowledged for {GAP_MAX:?}"));
            }
            world.sleep(Duration::from_millis(10)).await;
        }
    });
    for old in roles(cluster) {
        let start = cluster.elapsed();
        add(cluster);
        let took = cluster.elapsed() - start;
        assert!(took < ADDITION_MAX, "liveness: a new controller votes only after {took:?}");
        carry_out(cluster, vec![VoterChange::Remove(cluster.id_of(&old))]);
        cluster.retire(&old);
        carry_out(cluster, vec![VoterChange::Remove(cluster.id_of(&old))]);
    }
    cluster.await_whole_quorum();
    // Longer than the session of a broker that has lost the quorum.
    cluster.run_for(Duration::from_secs(10));
    let members = cluster.settled_membership().map(|membership| membership.nodes().map(|(id, _)| *id).collect());
    assert_eq!(members, Some(vec![104, 105, 106]), "the retired controllers are unregistered");
    check_topics(cluster, &[LOADED.name]);
    load.finish(cluster);
}

/// The broker runs throughout the first round. After the second one it knows no address, and starts with an updated file.
///
/// Between the rounds, one controller is unregistered and returns. The files of the others still name its first address.
fn moved_controllers(cluster: &mut Cluster<'_>) {
    create_assigned(cluster, "first", &[1], &[]);
    let controllers = roles(cluster);
    for name in &controllers {
        cluster.shut_down(name, ELECTIONS);
        cluster.relocate(name);
        cluster.restart(name);
        cluster.await_whole_quorum();
        cluster.run_for(Duration::from_secs(2));
    }
    let returning = &controllers[0];
    let id = cluster.id_of(returning);
    cluster.shut_down(returning, ELECTIONS);
    cluster.run_for(ELECTIONS);
    carry_out(cluster, vec![VoterChange::Remove(id)]);
    cluster.restart(returning);
    carry_out(cluster, vec![VoterChange::Add(id)]);
    cluster.await_whole_quorum();
    create_assigned(cluster, "second", &[1], &[]);
    for name in &controllers {
        cluster.kill(name, Crash::PowerTears);
        cluster.relocate(name);
    }
    controllers.iter().for_each(|name| cluster.restart(name));
    cluster.await_whole_quorum();
    cluster.kill("broker-1", Crash::Process);
    cluster.restart("broker-1");
    check_topics(cluster, &["first", "second"]);
}

/// Rule 11: a new disk does not vote before it has caught up. With its vote, the controller that lags would lead.
fn forgetful_voter(cluster: &mut Cluster<'_>) {
    create_assigned(cluster, "first", &[1], &[]);
    let [leader, emptied, lagging] = roles(cluster);
    cluster.kill(&lagging, Crash::Process);
    create_assigned(cluster, "second", &[1], &[]);
    create_assigned(cluster, "third", &[1], &[]);
    cluster.kill(&leader, Crash::Process);
    cluster.kill(&emptied, Crash::Process);
    cluster.replace_disk(&emptied);
    let elected = cluster.last_elected();
    cluster.restart(&emptied);
    cluster.restart(&lagging);
    cluster.run_for(ELECTIONS);
    assert_eq!(cluster.last_elected(), elected, "rule 11: a controller that lacks committed entries is elected");
    cluster.restart(&leader);
    cluster.await_whole_quorum();
    check_topics(cluster, &["first", "second", "third"]);
}

/// Rule 11: there is one majority. A new disk receives the log from its start, where its controller's id is the only voter.
fn former_majority(cluster: &mut Cluster<'_>) {
    const FOUNDER: &str = "controller-1";
    /// More than one message of the leader holds.
    const ENTRIES: usize = 300;
    create_assigned(cluster, "first", &[1], &[]);
    insist(cluster, "the log grows", "first", async |client| {
        for number in 0..ENTRIES {
            client.set_config("first", "retention.bytes", &format!("{}", 1_000_000 + number)).await?;
        }
        Ok(())
    });
    let others = [add(cluster), add(cluster)];
    cluster.await_whole_quorum();
    cluster.kill(FOUNDER, Crash::Process);
    cluster.replace_disk(FOUNDER);
    cluster.forbid_formation(FOUNDER);
    cluster.restart(FOUNDER);
    let stored = |cluster: &Cluster<'_>| cluster.controller_disk(FOUNDER).and_then(|disk| disk.membership());
    cluster.run_until_so("the new disk has entries", |cluster| stored(cluster).is_some());
    others.iter().for_each(|other| cluster.part(FOUNDER, other));
    create_assigned(cluster, "second", &[1], &[]);
    cluster.run_for(ELECTIONS);
    let elected = cluster.controller_disk(FOUNDER).and_then(|disk| disk.elected()).map(|(_, leader)| leader);
    assert_ne!(elected, Some(101), "rule 11: two majorities: {FOUNDER} leads alone, beside the quorum of {others:?}");
    let voters = stored(cluster).map(|membership| membership.voter_ids().collect());
    assert_eq!(voters, Some(vec![101]), "the story needs this moment");
    others.iter().for_each(|other| cluster.heal(FOUNDER, other));
    cluster.await_whole_quorum();
    check_topics(cluster, &["first", "second"]);
}

/// Rule 11: only voters count. The leader is cut off from one voter, and finds the removed controller in the place of the other.
fn taken_address(cluster: &mut Cluster<'_>) {
    create_assigned(cluster, "first", &[1], &[]);
    let [leader, parted, absent] = roles(cluster);
    let removed = add(cluster);
    carry_out(cluster, vec![VoterChange::Remove(cluster.id_of(&removed))]);
    cluster.kill(&absent, Crash::Process);
    addresses::point(&absent, &removed);
    cluster.run_for(Duration::from_secs(1));
    cluster.kill(&parted, Crash::Process);
    let hosts = cluster.bootstrap();
    let acknowledged = ask(cluster, "topics are requested", move |world| async move {
        let mut client = Client::new(world, hosts);
        let mut acknowledged = vec!["first"];
        for name in ["second", "third"] {
            acknowledged.extend(client.create_assigned(name, &[1], &[]).await.ok().map(|_| name));
        }
        acknowledged
    });
    cluster.kill(&leader, Crash::Process);
    cluster.retire(&removed);
    addresses::point(&absent, &absent);
    cluster.restart(&absent);
    cluster.restart(&parted);
    cluster.run_for(ELECTIONS);
    cluster.restart(&leader);
    check_topics(cluster, &acknowledged);
}
