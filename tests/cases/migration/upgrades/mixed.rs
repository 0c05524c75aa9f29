//! A cluster with one broker of the last release and one of this version, under the controller and the command line of each.

use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use odradek_common::config::SecurityProtocol;
use odradek_tests::cli::CliOutput;
use odradek_tests::client::NewTopic;
use odradek_tests::cluster::{Node, bin_dir, free_port, released_bin_dir};
use odradek_tests::registry::RegistryClient;
use odradek_tests::secure::Security;
use odradek_tests::{Cli, Cluster, Spec, ensure_eq, wait_for};
use serde_json::json;

use super::run_released;
use crate::faults::corruption::damage::{Damage, segments};
use crate::faults::corruption::{fill, wait_whole};
use crate::protocol::transactions::LIMIT;
use crate::security::nodes::groups::{cli_of, token, with_groups};
use crate::values;

/// How long the controller waits for a leader to hand over.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(1);

/// Commands that rely on Odradek's own tagged fields, with words that each version prints.
const QUERIES: [(&str, &str); 13] = [
    ("status", "all data is safe"),
    ("quorum status", "active controller 101"),
    ("top brokers --once --interval 100ms", "RECORDS/S"),
    ("log-level --node 1", "root"),
    ("log-level --node 2", "root"),
    ("broker log-dirs", "not yet"),
    ("broker strays", "no running broker has stray logs"),
    ("topic verify orders", "all replicas are intact and equal"),
    ("group describe readers-0 readers-1 readers-2 --history", "known since"),
    ("group lag readers-0", "200"),
    ("group lag workers-0", "200"),
    ("records delete orders --before 20 --dry-run", "Group readers-1 loses up to 40 unread records"),
    ("records delete orders --before 20 --dry-run", "Share group workers-1 loses 40 unfinished records"),
];

/// A frozen broker is not fenced. A restarted one may have to wait this long for its ID.
pub(super) fn tolerating_frozen_brokers(spec: Spec) -> Spec {
    spec.set("odradek.fence.silent.min.ms", 15_000).set("broker.session.timeout.ms", 15_000)
}

/// Like [`Cli::run`], with the command line of `programs`.
fn run(programs: &Path, cli: &Cli, line: &str) -> Result<CliOutput> {
    let mut command = Command::new(programs.join("odradek"));
    command.args(cli.command(line).get_args()).env("XDG_CONFIG_HOME", "/nonexistent");
    CliOutput::of(command)
}

/// The exit code is ignored, because `status` fails once the idle groups are five minutes behind.
pub(super) fn wait_for_words(programs: &Path, cli: &Cli, line: &str, words: &str) -> Result<()> {
    wait_for(line, LIMIT, || {
        let ended = run(programs, cli, line)?;
        ensure!(ended.text().contains(words), "{ended}");
        Ok(Some(()))
    })
}

/// Afterwards each broker leads a partition of `orders`, and coordinates some of the groups.
pub(super) fn restart(cluster: &Cluster, node: &Node, programs: &Path) -> Result<()> {
    ensure!(node.stop()?.success());
    node.set_bin(programs);
    node.start()?;
    cluster.wait_served()?;
    wait_for("the preferred leaders", LIMIT, || cluster.cli().ok("elect preferred --all").map(Some)).map(drop)
}

fn create_topics_groups_and_acls(cluster: &Cluster) -> Result<()> {
    let cli = cluster.cli();
    let mut client = cluster.client();
    client.create_topic(&NewTopic::assigned("orders", &[&[1, 2], &[2, 1]]))?;
    client.create_topic(&NewTopic::assigned("planned", &[&[1, 2]]))?;
    for partition in 0..2 {
        client.produce("orders", partition, &values("order", 100, 20))?;
    }
    // Consecutive names cover all three partitions of `__consumer_offsets`.
    for number in 0..3 {
        for group in [format!("readers-{number}"), format!("workers-{number} --share")] {
            let line = format!("group reset-offsets {group} --topic orders --to-earliest --execute");
            wait_for("the group", LIMIT, || cli.ok(&line).map(Some))?;
        }
    }
    cli.ok("acl grant Group:shop --operation all --topic orders*")?;
    cli.ok("acl deny Group:contractors --operation all --topic orders*").map(drop)
}

/// Makes the first of the replicas lead, and returns how long the election took.
pub(super) fn elect(cluster: &Cluster, topic: &str, [leader, follower]: [i32; 2]) -> Result<Duration> {
    // A broker may be frozen.
    let cli = Cli::admin(&cluster.admin());
    cli.ok(&format!("reassign run {topic}:0={leader},{follower}"))?;
    let began = Instant::now();
    cli.ok(&format!("elect preferred {topic}"))?;
    Ok(began.elapsed())
}

/// The controller waits for the leader of `planned`, and that leader confirms.
fn hand_over(cluster: &Cluster, [from, to]: [i32; 2]) -> Result<()> {
    wait_for("a confirmed handover", LIMIT, || {
        elect(cluster, "planned", [from, to])?;
        cluster.client().produce("planned", 0, &values("planned", 10, 20))?;
        Ok((elect(cluster, "planned", [to, from])? < HANDOVER_TIMEOUT).then_some(()))
    })?;

    elect(cluster, "planned", [from, to])?;
    cluster.broker(from).pause()?;
    let took = elect(cluster, "planned", [to, from]);
    cluster.broker(from).resume()?;
    ensure!(took? >= HANDOVER_TIMEOUT, "the controller did not wait for broker {from}");
    Ok(())
}

/// The first of the replicas is corrupt, and only the second one has the records.
fn repair(cluster: &Cluster, topic: &str, replicas: [i32; 2]) -> Result<()> {
    fill(cluster, topic, &replicas)?;
    Damage::FlippedBit.apply(&segments(cluster, replicas[0], topic, 0)?[3])?;
    cluster.cli().says(&format!("topic verify {topic}"), 1, "1 replica is corrupt")?;
    wait_whole(cluster, topic, &replicas)
}

/// The follower of `_schemas` forwards a registration to the leader.
fn register(cluster: &Cluster, registries: &[String; 2], subject: &str, replicas: [i32; 2]) -> Result<()> {
    let [leader, follower] =
        replicas.map(|id| RegistryClient::new(&registries[id as usize - 1]).with_token(&token(&["shop"])));
    // The first registration creates the topic.
    wait_for("the registry", LIMIT, || leader.register("orders-key", r#""string""#).map(Some))?;
    wait_for("the election", LIMIT, || elect(cluster, "_schemas", replicas).map(Some))?;

    let text = format!(r#"{{"type":"fixed","name":"{subject}","size":1}}"#);
    let id = wait_for("a registration", LIMIT, || follower.register(subject, &text).map(Some))?;
    for registry in [leader, follower] {
        let found = wait_for("the schema", LIMIT, || registry.get(&format!("/schemas/ids/{id}")).map(Some))?;
        ensure_eq!(found["schema"], json!(text));
    }
    Ok(())
}

/// The broker applies the ACLs of user groups, and so does the controller to a request that the broker forwards.
fn check_acls(cluster: &Cluster, programs: &Path, broker: i32) -> Result<()> {
    let address = cluster.secured().address(broker, SecurityProtocol::SaslSsl);
    let member = cli_of(cluster, &["shop"])?.flag("--bootstrap", &address);
    let contractor = cli_of(cluster, &["shop", "contractors"])?.flag("--bootstrap", &address);
    run(programs, &member, "whoami")?.expect(0, "Group:shop")?;
    for line in ["topic offsets orders", "topic create orders.new --dry-run"] {
        run(programs, &member, line)?.expect(0, "")?;
        run(programs, &contractor, line)?.expect(1, "odradek acl grant")?;
    }
    Ok(())
}

fn query(cluster: &Cluster, programs: &Path) -> Result<()> {
    let of_brokers = cluster.brokers().map(|broker| Cli::bootstrap(&broker.address));
    for cli in of_brokers.chain([Cli::admin(&cluster.admin())]) {
        for (line, words) in QUERIES {
            wait_for_words(programs, &cli, line, words)?;
        }
    }
    cluster.brokers().try_for_each(|broker| check_acls(cluster, programs, broker.id))
}

#[test]
fn repairs_handovers_schemas_acls_and_queries_work_between_the_versions() -> Result<()> {
    let Some(released) = released_bin_dir() else { return Ok(()) };
    let keys = tempfile::tempdir()?;
    let registries = [(); 2].map(|()| format!("127.0.0.1:{}", free_port()));
    let spec = with_groups(Spec::new(1, 2).secured(Security::beside_plaintext()), keys.path())?
        .set_broker(1, "odradek.registry.listener", format!("SASL_PLAINTEXT://{}", registries[0]))
        .set_broker(2, "odradek.registry.listener", format!("SASL_PLAINTEXT://{}", registries[1]))
        .set("offsets.topic.replication.factor", 2)
        .set("share.coordinator.state.topic.replication.factor", 2)
        .set("share.coordinator.state.topic.num.partitions", 3)
        .set("odradek.scrub.interval.ms", 0);
    run_released(tolerating_frozen_brokers(spec), &released, |cluster| {
        let present = bin_dir();
        create_topics_groups_and_acls(cluster)?;

        // Broker 1 keeps the release. The first round also has its controller.
        for (round, node) in [cluster.broker(2), cluster.node("controller-1")].into_iter().enumerate() {
            restart(cluster, node, &present)?;
            for replicas in [[1, 2], [2, 1]] {
                let name = format!("orders_{round}_{}", replicas[0]);
                hand_over(cluster, replicas)
                    .and_then(|()| repair(cluster, &name, replicas))
                    .and_then(|()| register(cluster, &registries, &name, replicas))
                    .with_context(|| format!("replicas {replicas:?}, after the upgrade of {}", node.name))?;
            }
            for programs in [&released, &present] {
                query(cluster, programs).with_context(|| format!("{}, in round {round}", programs.display()))?;
            }
        }

        restart(cluster, cluster.node("controller-1"), &released)?;
        restart(cluster, cluster.broker(2), &released)?;
        query(cluster, &released).context("after the downgrade")
    });
    Ok(())
}
