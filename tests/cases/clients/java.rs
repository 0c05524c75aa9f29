//! The Java client, unmodified, through the small programs in `interop/` that Maven builds: that of 4.4.0 in full, and one of
//! each older line that other software brings along.

use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, ensure};
use odradek_tests::cluster::repository;
use odradek_tests::history::compare_replicas;
use odradek_tests::java::{class_path, java};
use odradek_tests::kafka::KafkaTools;
use odradek_tests::process::{Process, run_ok};
use odradek_tests::{Cluster, Spec, wait_for};

use super::kafka_tool_set::ToolSession;

const RUN_LIMIT: Duration = Duration::from_secs(120);

fn program(class_path: &str, arguments: &[&str]) -> Command {
    java(class_path, "interop.Main", arguments)
}

/// Runs a program to its OK. Meanwhile it may order the end or the start of a broker, by a line `BROKER kill 2` or
/// `BROKER start 2`.
pub fn obey(cluster: &Cluster, command: Command) -> anyhow::Result<()> {
    let log = tempfile::NamedTempFile::new()?;
    let said = || std::fs::read_to_string(log.path()).unwrap_or_default();
    let mut program = Process::start(command, log.path())?;
    let mut obeyed = 0;
    let status = wait_for("the program's end", RUN_LIMIT * 2, || {
        let ended = program.exited();
        let text = said();
        // Without its last line, which may be half written.
        let orders: Vec<&str> = text.split_inclusive('\n').filter_map(|line| line.strip_prefix("BROKER ")).collect();
        for order in orders.iter().skip(obeyed).filter(|order| order.ends_with('\n')) {
            let (what, id) = order.trim_end().split_once(' ').context("what and which")?;
            let broker = cluster.broker(id.parse()?);
            match what {
                "kill" => broker.kill()?,
                _ => broker.start()?,
            }
            obeyed += 1;
        }
        Ok(ended)
    });
    let status = status.with_context(said)?;
    let text = said();
    ensure!(status.success() && text.lines().any(|line| line == "OK"), "{text}");
    Ok(())
}

/// Runs a program to its OK. `fate` befalls the brokers after its line STARTED, and `limit` counts from there.
fn once_started(
    cluster: &Cluster,
    command: Command,
    limit: Duration,
    fate: impl FnOnce() -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let log = tempfile::NamedTempFile::new()?;
    let said = || std::fs::read_to_string(log.path()).unwrap_or_default();
    let mut program = Process::start(command, log.path())?;
    wait_for("the first group", RUN_LIMIT, || {
        ensure!(program.exited().is_none(), "the program ended:\n{}", said());
        Ok(said().contains("STARTED").then_some(()))
    })?;
    if !cluster.is_attached() {
        fate()?;
    }
    let status = program.wait(limit).with_context(said)?;
    let text = said();
    ensure!(status.success() && text.lines().any(|line| line == "OK"), "{text}");
    Ok(())
}

/// Three brokers whose groups begin at once.
fn of_three() -> Spec {
    Spec::new(1, 3).set("offsets.topic.num.partitions", 3).set("group.initial.rebalance.delay.ms", 0)
}

#[test]
fn a_consumer_does_all_that_consumers_can() {
    let Some(class_path) = class_path("java") else { return };
    of_three().run(|cluster| obey(cluster, program(&class_path, &["consumers", cluster.bootstrap()])));
}

/// The same with short heartbeats, so that members of consumer groups learn of changes soon.
fn of_three_with_consumer_groups() -> Spec {
    of_three()
        .set("group.consumer.min.heartbeat.interval.ms", 100)
        .set("group.consumer.heartbeat.interval.ms", 200)
        .set("group.consumer.min.session.timeout.ms", 1_000)
}

#[test]
fn the_consumer_protocol_works_while_a_broker_is_killed() {
    let Some(class_path) = class_path("java") else { return };
    of_three_with_consumer_groups().run(|cluster| {
        let command = program(&class_path, &["consumer-protocol", cluster.bootstrap()]);
        once_started(cluster, command, RUN_LIMIT * 2, || {
            cluster.broker(2).kill()?;
            cluster.broker(2).start()
        })
    });
}

#[test]
fn a_producer_does_all_that_producers_can() {
    let Some(class_path) = class_path("java") else { return };
    Spec::new(1, 1).run(|cluster| obey(cluster, program(&class_path, &["producers", cluster.bootstrap()])));
}

#[test]
fn an_administrator_does_all_that_is_served() {
    let Some(class_path) = class_path("java") else { return };
    of_three().run(|cluster| obey(cluster, program(&class_path, &["admin", cluster.bootstrap()])));
}

#[test]
fn transactions_hold_while_their_coordinator_is_killed() {
    let Some(class_path) = class_path("java") else { return };
    of_three()
        .set("transaction.state.log.num.partitions", 5)
        .set("transaction.abort.timed.out.transaction.cleanup.interval.ms", 500)
        .run(|cluster| obey(cluster, program(&class_path, &["transactions", cluster.bootstrap()])));
}

#[test]
#[ignore = "long: further clients and frameworks"]
fn copies_are_made_once_by_every_assignor_while_coordinators_are_killed() {
    let Some(class_path) = class_path("java") else { return };
    of_three_with_consumer_groups()
        .set("transaction.state.log.num.partitions", 5)
        .run(|cluster| obey(cluster, program(&class_path, &["copies", cluster.bootstrap()])));
}

#[test]
fn kafka_streams_counts_exactly_once_while_a_broker_and_a_worker_are_killed() {
    let Some(class_path) = class_path("streams") else { return };
    of_three()
        .set("transaction.state.log.num.partitions", 3)
        .run(|cluster| obey(cluster, java(&class_path, "interop.Main", &["count", cluster.bootstrap(), "classic"])));
}

/// Streams groups have standby tasks, and soon miss a killed member.
fn with_streams_groups(spec: Spec) -> Spec {
    spec.set("group.streams.num.standby.replicas", 1)
        .set("group.streams.min.heartbeat.interval.ms", 500)
        .set("group.streams.heartbeat.interval.ms", 500)
        .set("group.streams.min.session.timeout.ms", 6_000)
        .set("group.streams.session.timeout.ms", 6_000)
}

#[test]
#[ignore = "long: further clients and frameworks"]
fn a_streams_group_counts_exactly_once_while_its_coordinator_and_a_worker_are_killed() {
    let Some(class_path) = class_path("streams") else { return };
    with_streams_groups(of_three().set("transaction.state.log.num.partitions", 3))
        .run(|cluster| obey(cluster, program(&class_path, &["count", cluster.bootstrap(), "streams"])));
}

#[test]
#[ignore = "long: further clients and frameworks"]
fn an_application_changes_to_a_streams_group_answers_queries_and_changes_back() {
    let Some(class_path) = class_path("streams") else { return };
    let spec = Spec::new(1, 1).small_internal_topics().set("group.initial.rebalance.delay.ms", 0);
    with_streams_groups(spec).run(|cluster| {
        let mut command = program(&class_path, &["change", cluster.bootstrap()]);
        command.arg(cluster.scratch("state")?);
        obey(cluster, command)
    });
}

#[test]
#[ignore = "long: further clients and frameworks"]
fn transactions_of_spring_are_whole_while_a_coordinator_is_killed() {
    let Some(class_path) = class_path("spring") else { return };
    of_three()
        .set("transaction.state.log.num.partitions", 3)
        .run(|cluster| obey(cluster, java(&class_path, "transfers.Transfers", &[cluster.bootstrap()])));
}

#[test]
fn a_share_consumer_does_all_that_share_consumers_can() {
    let Some(class_path) = class_path("java") else { return };
    Spec::new(1, 1)
        .small_internal_topics()
        .set("group.share.min.record.lock.duration.ms", 1_000)
        .run(|cluster| obey(cluster, program(&class_path, &["shares", cluster.bootstrap()])));
}

/// KIP-1123, which `docs/guide/racks.md` recommends.
#[test]
#[ignore = "long: further clients and frameworks"]
fn a_rack_aware_producer_writes_only_to_the_leader_in_its_rack() {
    let Some(tools) = KafkaTools::new() else { return };
    let spec = (1..=3).fold(of_three(), |spec, id| spec.set_broker(id, "broker.rack", format!("rack-{id}")));
    spec.run(|cluster| {
        cluster.cli().ok("topic create zones --assignment 1:2:3,2:3:1,3:1:2")?;
        let load = "--topic zones --num-records 1000 --record-size 1000 --throughput -1";
        let racks = "--command-property partitioner.rack.aware=true client.rack=rack-2";
        let performance = "org.apache.kafka.tools.ProducerPerformance";
        ToolSession::start(&tools, cluster)?.says(performance, &format!("{load} {racks}"), "1000 records sent")?;
        cluster.cli().says("consume zones --partition 1 --count", 0, "1000")
    });
}

/// Runs `Old.java` with one of the oldest clients, by every assignor that both have and by `more`.
fn old_client(project: &str, more: &[&str]) {
    let Some(class_path) = class_path(project) else { return };
    of_three().run(|cluster| {
        let of = |name: &&str| format!("org.apache.kafka.clients.consumer.{name}");
        let assignors = ["RangeAssignor", "RoundRobinAssignor", "StickyAssignor"].iter().chain(more).map(of);
        let arguments: Vec<String> = std::iter::once(cluster.bootstrap().to_owned()).chain(assignors).collect();
        let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
        obey(cluster, java(&class_path, "interop.Old", &arguments))
    });
}

/// Kafka 4 supports clients from 2.1 on, but this one needs no protocol version that was removed.
#[test]
#[ignore = "long: further clients and frameworks"]
fn the_client_2_0_works_while_a_broker_is_killed() {
    old_client("java-old/2.0", &[]);
}

/// As Spark and Flume bring it.
#[test]
fn the_client_2_1_works_while_a_broker_is_killed() {
    old_client("java-old/2.1", &[]);
}

#[test]
#[ignore = "long: further clients and frameworks"]
fn the_client_2_8_works_while_a_broker_is_killed() {
    old_client("java-old/2.8", &["CooperativeStickyAssignor"]);
}

/// The class paths of `interop/java` with its own client and with each older one that is beside it, by their names.
fn clients_of_all_lines() -> Option<Vec<(String, String)>> {
    let newest = class_path("java")?;
    let target = repository().join("tests/interop/java/target");
    let jars = |folder: &str| -> Vec<PathBuf> {
        let files = std::fs::read_dir(target.join(folder)).expect("the build has left it");
        files.map(|file| file.expect("a file").path()).collect()
    };
    let is_client =
        |jar: &PathBuf| jar.file_name().is_some_and(|name| name.to_string_lossy().contains("kafka-clients"));
    let others: String =
        jars("lib").iter().filter(|jar| !is_client(jar)).map(|jar| format!(":{}", jar.display())).collect();
    let mut older = jars("older");
    older.sort();
    let with = |client: &PathBuf| {
        let name = client.file_stem().expect("a name").to_string_lossy().replace('.', "-");
        (name, format!("{}:{}{others}", target.join("classes").display(), client.display()))
    };
    Some(std::iter::once(("java".to_owned(), newest)).chain(older.iter().map(with)).collect())
}

#[test]
#[ignore = "long: further clients and frameworks"]
fn every_codec_round_trips_with_a_client_of_each_line() {
    let Some(clients) = clients_of_all_lines() else { return };
    assert!(clients.len() > 4, "{clients:?}");
    Spec::new(1, 1).run(|cluster| {
        for (name, class_path) in &clients {
            let said = run_ok(program(class_path, &["roundtrip", cluster.bootstrap(), name]), RUN_LIMIT)?;
            ensure!(said.lines().any(|line| line == "OK"), "{name}: {said}");
        }
        Ok(())
    });
}

#[test]
#[ignore = "long: further clients and frameworks"]
fn a_producer_survives_the_kill_of_a_leader() {
    let Some(class_path) = class_path("java") else { return };
    Spec::new(3, 3).run(|cluster| {
        let log = tempfile::NamedTempFile::new()?;
        let said = || std::fs::read_to_string(log.path()).unwrap_or_default();
        let mut program =
            Process::start(program(&class_path, &["survive", cluster.bootstrap(), "java-survive", "12"]), log.path())?;
        let leader = wait_for("the first acknowledgements", RUN_LIMIT, || {
            let text = said();
            ensure!(program.exited().is_none(), "the program ended:\n{text}");
            let leader = text.lines().find_map(|line| line.strip_prefix("LEADER "));
            let leader = leader.and_then(|line| line.split(' ').next()).and_then(|id| id.parse::<i32>().ok());
            Ok(leader.filter(|_| text.contains("STARTED")))
        })?;
        cluster.broker(leader).kill()?;
        let mut client = cluster.client();
        wait_for("another leader", RUN_LIMIT, || Ok((client.leader("java-survive", 0)?.0 != leader).then_some(())))?;
        if !cluster.is_attached() {
            cluster.broker(leader).start()?;
        }
        let status = program.wait(RUN_LIMIT).with_context(said)?;
        let text = said();
        ensure!(status.success() && text.lines().any(|line| line == "OK"), "{text}");
        eprintln!("{}", text.lines().find(|line| line.starts_with('{')).unwrap_or_default());
        if !cluster.is_attached() {
            client.wait_isr("java-survive", 0, &[1, 2, 3])?;
            compare_replicas(cluster, &mut client, "java-survive", 1)?;
        }
        Ok(())
    });
}

#[test]
fn groups_share_and_commit_while_a_broker_is_killed() {
    let Some(class_path) = class_path("java") else { return };
    let spec = Spec::new(1, 3).set("offsets.topic.num.partitions", 3).set("group.initial.rebalance.delay.ms", 0);
    spec.run(|cluster| {
        let command = program(&class_path, &["groups", cluster.bootstrap()]);
        once_started(cluster, command, RUN_LIMIT, || cluster.broker(2).kill())
    });
}
