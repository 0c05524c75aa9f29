//! Nodes that are far apart, and connections between them that break. All times are round trips.

use std::time::Duration;

use anyhow::{Context, ensure};
use odradek_common::config::SecurityProtocol;
use odradek_tests::client::NewTopic;
use odradek_tests::cluster::{Permit, free_port};
use odradek_tests::faults::{LinkEnd, LinkShape};
use odradek_tests::history::read_active_segment;
use odradek_tests::secure::{Login, Security};
use odradek_tests::slow_links::{add_replica, beside_producer, deliver_backlogs, fill};
use odradek_tests::{Cluster, Spec, ensure_eq, real, wait_for};

const LIMIT: Duration = Duration::from_secs(60);
/// At 1 MiB for each round trip of 300 ms, this much takes longer than `LIMIT`.
const BACKLOG_MEBIBYTES: usize = 224;

/// librdkafka creates a topic on all brokers, and writes to it.
fn serves(cluster: &Cluster, topic: &str) -> anyhow::Result<()> {
    let replicas = i32::try_from(cluster.brokers().count())?;
    wait_for("the topic is created", LIMIT, || {
        match real::create_topic(cluster.bootstrap(), topic, 1, replicas, &[]) {
            Err(error) if !error.to_string().contains("already exists") => Err(error),
            _ => Ok(Some(())),
        }
    })?;
    deliver_backlogs(cluster.bootstrap(), topic, (1, 100), LIMIT).map(drop)
}

#[test]
fn nodes_that_are_all_far_apart_form_a_cluster_and_replace_their_active_controller() {
    Spec::new(3, 3).run_shaped(
        |network| network.shape_nodes(LinkShape::far(300)),
        |cluster| {
            serves(cluster, "before")?;
            cluster.cli().ok("status")?;
            cluster.active_controller()?.kill()?;
            serves(cluster, "after")?;
            ensure_eq!(cluster.controllers_logged("broker.fenced"), 0);
            Ok(())
        },
    );
}

#[test]
fn commands_reach_far_nodes_through_tls_and_a_login() {
    Spec::new(1, 1)
        .small_internal_topics()
        .secured(Security::closed().controllers_on(SecurityProtocol::SaslSsl))
        .run_shaped(
            |network| network.shape_nodes(LinkShape::far(300)),
            |cluster| {
                let cli = cluster.secured().cli(&Login::scram("admin"))?;
                for node in cluster.nodes() {
                    cluster.network().shape(LinkEnd::Clients, cluster.link_end(node), LinkShape::far(300));
                }
                ["status", "group list", "txn list", "log-level"]
                    .into_iter()
                    .try_for_each(|line| cli.ok(line).map(drop))
            },
        );
}

#[test]
fn a_far_controller_takes_the_place_of_a_near_one() {
    Spec::new(3, 1).run_shaped(
        |network| network.shape_node(2, LinkShape::far(200)),
        |cluster| {
            for near in ["controller-1", "controller-2"].map(|name| cluster.node(name)) {
                near.kill()?;
                serves(cluster, &format!("without-{}", near.name))?;
                near.start()?;
            }
            Ok(())
        },
    );
}

#[test]
fn kafkas_two_timeouts_keep_a_leader_through_a_long_delay() {
    let spec = Spec::new(3, 1).set("controller.quorum.fetch.timeout.ms", 8_000);
    spec.set("controller.quorum.request.timeout.ms", 8_000).proxied().run(|cluster| {
        let active = cluster.active_controller()?;
        let elections = cluster.controllers_logged("controller.active");
        for other in cluster.controllers().filter(|other| other.id != active.id) {
            cluster.network().shape(cluster.link_end(active), cluster.link_end(other), LinkShape::far(2_500));
        }
        serves(cluster, "delayed")?;
        ensure_eq!(cluster.controllers_logged("controller.active"), elections);
        Ok(())
    });
}

#[test]
fn a_reset_connection_fences_no_broker() {
    for (round_trip_ms, resets) in [(60, 3), (300, 1)] {
        Spec::new(3, 1).secured(Security::closed()).run_shaped(
            |network| network.shape_nodes(LinkShape::far(round_trip_ms)),
            |cluster| {
                let broker = cluster.broker(1);
                let losses = || broker.log_text().matches("controller.lost").count();
                for _ in 0..resets {
                    // The broker logs the end of a stream that has lasted three seconds.
                    std::thread::sleep(Duration::from_secs(4));
                    let before = losses();
                    cluster.network().reset(cluster.link_end(broker), cluster.link_end(cluster.active_controller()?));
                    wait_for("the stream breaks", LIMIT, || Ok((losses() > before).then_some(())))?;
                }
                // Longer than any time to reconnect.
                std::thread::sleep(Duration::from_millis(2_000 + 20 * round_trip_ms));
                ensure_eq!(cluster.controllers_logged("broker.fenced"), 0, "at {round_trip_ms} ms");
                Ok(())
            },
        );
    }
}

#[test]
fn a_busy_broker_catches_up_with_a_far_leader() {
    Permit::count_as_heavy();
    Spec::new(1, 2).proxied().run(|cluster| {
        let [leader, follower] = [1, 2].map(|id| cluster.broker(id));
        let mut client = cluster.client();
        fill(&mut client, &leader.address, "moved", BACKLOG_MEBIBYTES)?;
        client.create_topic(&NewTopic::assigned("own", &[&[2]]))?;
        cluster.network().shape(cluster.link_end(leader), cluster.link_end(follower), LinkShape::far(300));
        beside_producer(&follower.address, "own", || add_replica(&leader.address, "moved", LIMIT))?;
        let [original, copy] =
            [leader, follower].map(|node| node.partition_dir("moved-0").join(format!("{:020}.log", 0)));
        ensure!(read_active_segment(&original)? == read_active_segment(&copy)?, "the replicas differ");
        Ok(())
    });
}

#[test]
fn a_mirror_catches_up_with_a_far_source() {
    Permit::count_as_heavy();
    Spec::new(1, 1).small_internal_topics().proxied().run(|source| {
        let leader = source.broker(1);
        fill(&mut source.client(), &leader.address, "copied", BACKLOG_MEBIBYTES)?;
        let end = source.client().end_offset("copied", 0)?;
        source.network().shape(LinkEnd::Clients, source.link_end(leader), LinkShape::far(300));
        Spec::new(1, 1).small_internal_topics().run_beside(source, |target| {
            target.cli().ok(&format!("mirror create m --source {} --topics copied", source.bootstrap()))?;
            wait_for("the copy is whole", LIMIT, || Ok((target.client().end_offset("copied", 0)? == end).then_some(())))
        })
    });
}

#[test]
fn a_fencing_that_is_never_committed_is_not_logged() {
    Spec::new(3, 2).proxied().run(|cluster| {
        let lonely = cluster.active_controller()?;
        for other in cluster.controllers().filter(|other| other.id != lonely.id) {
            cluster.network().block(cluster.link_end(lonely), cluster.link_end(other));
            cluster.network().block(cluster.link_end(other), cluster.link_end(lonely));
        }
        cluster.broker(2).kill()?;
        wait_for("the successor fences it", LIMIT, || {
            Ok((cluster.controllers_logged("broker.fenced") > 0).then_some(()))
        })?;
        let log = wait_for("the lonely one gives up", LIMIT, || {
            Ok(Some(lonely.log_text()).filter(|log| log.contains("controller.inactive")))
        })?;
        ensure!(!log.contains("broker.fenced"), "{log}");
        Ok(())
    });
}

#[test]
fn a_controller_announces_its_advertised_listener_after_its_port_has_changed() {
    Spec::new(3, 1).proxied().run(|cluster| {
        let moved = cluster.node("controller-1");
        let bound = format!("127.0.0.1:{}", free_port());
        let advertised = cluster.network().add_proxy(0, bound.clone())?;
        moved.stop()?;
        let lines = format!("listeners=CONTROLLER://{bound}\nadvertised.listeners=CONTROLLER://{advertised}\n");
        std::fs::write(moved.config(), std::fs::read_to_string(moved.config())? + &lines)?;
        moved.start()?;
        wait_for("the quorum has the advertised address", LIMIT, || {
            let status = cluster.broker_cli().ok("quorum status")?;
            let line = status.lines().find(|line| line.trim_start().starts_with("101")).context("its line")?;
            ensure!(line.contains(&advertised), "{status}");
            Ok(Some(()))
        })?;
        serves(cluster, "moved")
    });
}
