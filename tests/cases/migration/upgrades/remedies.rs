//! What operators do about a fault while the versions are mixed. These tagged fields do not travel in a healthy cluster.

use std::path::Path;

use anyhow::{Context, Result, ensure};
use odradek_common::config::SecurityProtocol;
use odradek_tests::client::{Connection, NewTopic};
use odradek_tests::cluster::{Node, bin_dir, free_port, released_bin_dir};
use odradek_tests::registry::RegistryClient;
use odradek_tests::secure::{Login, Security};
use odradek_tests::{Cli, Cluster, Spec, ensure_eq, wait_for};

use super::mixed::{elect, restart, tolerating_frozen_brokers, wait_for_words};
use super::run_released;
use crate::commands::records::operator::Operator;
use crate::protocol::transactions::LIMIT;
use crate::security::nodes::groups::{cli_of, relayed_error, with_groups};
use crate::values;

/// The timestamp with which ListOffsets asks for the log start offset.
const EARLIEST: i64 = -2;

/// The command line of a user who cannot reach the controllers, because they do not use TLS.
fn member_at(cluster: &Cluster, group: &str, broker: i32) -> Result<Cli> {
    Ok(cli_of(cluster, &[group])?.flag("--bootstrap", cluster.secured().address(broker, SecurityProtocol::SaslSsl)))
}

fn log_start(leader: &Node, topic: &str) -> Result<i64> {
    Ok(Connection::open(&leader.address)?.list_offset(topic, 0, EARLIEST)?.2)
}

/// Leaves the group `workers` with a rejected record whose dead-letter topic does not exist.
fn hold_a_record(cluster: &Cluster) -> Result<()> {
    let cli = cluster.cli();
    cluster.client().create_topic(&NewTopic::assigned("jobs", &[&[1, 2]]))?;
    cluster.client().produce("jobs", 0, &values("job", 1, 20))?;
    cli.ok("config set group/workers share.auto.offset.reset=earliest errors.deadletterqueue.topic.name=dlq.missing")?;
    cli.ok("consume jobs --share workers -n 1 --ack reject").map(drop)
}

/// The held record passes from the share coordinator through the group coordinator, which runs the other version.
fn describe_held_record(cluster: &Cluster, programs: &Path, [first, second]: [i32; 2]) -> Result<()> {
    for (topic, replicas) in [("__share_group_state", [first, second]), ("__consumer_offsets", [second, first])] {
        wait_for("the election", LIMIT, || elect(cluster, topic, replicas).map(Some))?;
    }
    wait_for_words(programs, &cluster.cli(), "group delete workers --dry-run", "(1 held for dead letters)")
}

/// The first replica leads during a DeleteRecords request, and the second one afterwards.
fn delete_records(cluster: &Cluster, topic: &str, [former, next]: [i32; 2]) -> Result<()> {
    let mut client = cluster.client();
    client.create_topic(&NewTopic::assigned(topic, &[&[former, next]]))?;
    client.produce(topic, 0, &values("order", 10, 20))?;
    cluster.cli().ok(&format!("records delete {topic} --before 4 --execute"))?;

    elect(cluster, topic, [next, former])?;
    client.produce(topic, 0, &values("later", 1, 20))?;
    ensure_eq!(client.wait_isr(topic, 0, &[former, next])?.leader, next);
    ensure_eq!(log_start(cluster.broker(next), topic)?, 4);
    cluster.cli().says(&format!("topic verify {topic}"), 0, "all replicas are intact and equal")
}

/// The second replica is elected although it lacks records. A confirmation at a terminal acknowledges the loss.
fn elect_unclean(cluster: &Cluster, programs: &Path, topic: &str, [lost, behind]: [i32; 2]) -> Result<()> {
    let created = NewTopic::assigned(topic, &[&[lost, behind]]).config("min.insync.replicas", 1);
    cluster.client().create_topic(&created)?;
    cluster.broker(behind).stop()?;
    cluster.client().produce(topic, 0, &values("alone", 2, 20))?;
    // For a partition that lacks a replica, the list asks for the reassignments that this user may see.
    wait_for_words(programs, &member_at(cluster, "shop", lost)?, "topic list", topic)?;
    cluster.broker(lost).stop()?;
    cluster.broker(behind).start()?;

    wait_for_words(programs, &member_at(cluster, "ops", behind)?, "quorum status", "active controller 101")?;
    let operator = Operator::new(&cluster.broker(behind).address)?;
    let line = format!("elect unclean {topic}");
    wait_for_words(programs, &Cli::bootstrap(&operator.bootstrap), &format!("{line} --dry-run -o json"), "\"absent\"")?;
    let program = programs.canonicalize()?.join("odradek");
    let mut election = operator.start_at_terminal(100, &format!("{} {line}", program.display()))?;
    election.shows("[y/N]")?;
    election.type_in("y\n")?;
    election.ends_with(0)?;
    cluster.broker(lost).start()?;
    cluster.client().wait_isr(topic, 0, &[lost, behind])?;

    let losses = Cli::admin(&cluster.admin()).json("loss list --all")?;
    let loss = losses["losses"].as_array().and_then(|all| all.iter().find(|loss| loss["topic"] == topic));
    ensure!(loss.is_some_and(|loss| loss["acknowledged"] == true), "{losses}");
    Ok(())
}

#[test]
fn held_records_deletions_and_unclean_elections_work_between_the_versions() -> Result<()> {
    let Some(released) = released_bin_dir() else { return Ok(()) };
    let keys = tempfile::tempdir()?;
    let registries = [(); 2].map(|()| format!("127.0.0.1:{}", free_port()));
    let spec = with_groups(Spec::new(1, 2).secured(Security::beside_plaintext()), keys.path())?
        .set_broker(1, "odradek.registry.listener", format!("PLAINTEXT://{}", registries[0]))
        .set_broker(2, "odradek.registry.listener", format!("PLAINTEXT://{}", registries[1]))
        .set("offsets.topic.replication.factor", 2)
        .set("share.coordinator.state.topic.replication.factor", 2)
        .set("share.coordinator.state.topic.num.partitions", 1);
    run_released(tolerating_frozen_brokers(spec), &released, |cluster| {
        let present = bin_dir();
        cluster.cli().ok("acl grant Group:shop --operation describe --topic orders*")?;
        cluster.cli().ok("acl grant Group:ops --operation all --cluster --topic orders*")?;
        let registry = RegistryClient::new(&registries[0]);
        wait_for("the registry", LIMIT, || registry.register("jobs-key", r#""string""#).map(Some))?;
        hold_a_record(cluster)?;

        // Broker 1 keeps the release. Each round uses the command line of the version that its controller does not run.
        let rounds = [(cluster.broker(2), &present), (cluster.node("controller-1"), &released)];
        for (round, (node, programs)) in rounds.into_iter().enumerate() {
            restart(cluster, node, &present)?;
            wait_for_words(programs, &cluster.cli(), "schema list", "jobs-key")?;
            for replicas in [[1, 2], [2, 1]] {
                let name = format!("{round}_{}", replicas[0]);
                describe_held_record(cluster, programs, replicas)
                    .and_then(|()| delete_records(cluster, &format!("deleted_{name}"), replicas))
                    .and_then(|()| elect_unclean(cluster, programs, &format!("orders_{name}"), replicas))
                    .with_context(|| format!("replicas {replicas:?}, after the upgrade of {}", node.name))?;
            }
        }
        Ok(())
    });
    Ok(())
}

#[test]
fn a_controller_passes_the_groups_of_an_operator_to_a_broker_of_the_other_version() -> Result<()> {
    let Some(released) = released_bin_dir() else { return Ok(()) };
    let keys = tempfile::tempdir()?;
    let spec = with_groups(Spec::new(1, 1).secured(Security::closed()), keys.path())?
        .set("listener.name.controller.ssl.client.auth", "requested")
        .set("listener.name.controller.sasl.enabled.mechanisms", "OAUTHBEARER,SCRAM-SHA-512");
    run_released(spec, &released, |cluster| {
        let admin = cluster.secured().cli(&Login::certificate("admin"))?;
        admin.ok("topic create orders")?;
        // The controller requires DESCRIBE, and the broker READ.
        admin.ok("acl grant Group:shop --operation read --topic orders")?;
        admin.ok("acl grant Group:search --operation describe --topic orders")?;

        let present = bin_dir();
        for versions in [[&present, &released], [&released, &present]] {
            for (node, programs) in cluster.nodes().iter().zip(versions) {
                ensure!(node.stop()?.success());
                node.set_bin(programs);
                node.start()?;
            }
            wait_for("the broker's decisions", LIMIT, || {
                ensure_eq!(relayed_error(cluster, &["shop"], "orders")?, "");
                ensure_eq!(relayed_error(cluster, &["search"], "orders")?, "TOPIC_AUTHORIZATION_FAILED");
                Ok(Some(()))
            })?;
        }
        Ok(())
    });
    Ok(())
}
