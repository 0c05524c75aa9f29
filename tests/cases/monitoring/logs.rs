//! The logs of real nodes: clients' text, formats, levels, advice, and the names of events in the guide. `outages` has the rest.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, ensure};
use odradek_tests::client::{Connection, NewTopic};
use odradek_tests::cluster::{Node, free_port, repository};
use odradek_tests::disk::{self, SmallDisk};
use odradek_tests::kafka::KafkaTools;
use odradek_tests::wire::{Batch, Reader};
use odradek_tests::{Spec, is_long, process, wait_for};
use serde_json::Value;

use crate::values;

const LIMIT: Duration = Duration::from_secs(60);

/// Waits for a line of this event with all of these words.
pub fn wait_line(node: &Node, event: &str, words: &[&str]) -> anyhow::Result<String> {
    wait_line_after(node, 0, event, words)
}

/// As [`wait_line`], behind the first `mark` bytes of the log.
pub fn wait_line_after(node: &Node, mark: usize, event: &str, words: &[&str]) -> anyhow::Result<String> {
    let fits = |line: &&str| event_of(line) == Some(event) && words.iter().all(|word| line.contains(word));
    // The end of a condition that has come and gone for minutes is delayed.
    let limit = if is_long() { 6 * LIMIT } else { LIMIT };
    wait_for(&format!("{} logs {event} with {words:?}", node.name), limit, || {
        Ok(node.log_text()[mark..].lines().find(fits).map(str::to_owned))
    })
}

fn event_of(line: &str) -> Option<&str> {
    line.split_whitespace().nth(2)?.strip_suffix(':')
}

/// A single broker that can coordinate groups.
pub fn with_groups() -> Spec {
    let spec = Spec::new(1, 1).set("offsets.topic.replication.factor", 1).set("offsets.topic.num.partitions", 1);
    spec.set("group.initial.rebalance.delay.ms", 0)
}

/// Joins a classic group (JoinGroup v0), and leaves it with a reason (LeaveGroup v5).
pub fn join_and_leave(broker: &Node, group: &str, reason: &str) -> anyhow::Result<()> {
    let mut connection = Connection::open(&broker.address)?;
    let member = wait_for("a member joins", LIMIT, || {
        let mut find_coordinator = connection.request(10, 0);
        find_coordinator.string(group);
        connection.call(find_coordinator)?;
        let mut join = connection.request(11, 0);
        join.string(group).i32(10_000).string("").string("test").i32(1).string("any").bytes(&[]);
        let response = connection.call(join)?;
        let mut reader = Reader(&response);
        let error = reader.i16()?;
        let _generation = reader.i32()?;
        let _protocol = reader.string()?;
        let _leader = reader.string()?;
        ensure!(error == 0, "error {error}");
        reader.string().map(Some)
    })?;
    let mut leave = connection.request(13, 5);
    leave.i8(0).raw(&compact(group)).i8(2).raw(&compact(&member)).i8(0).raw(&compact(reason)).i8(0).i8(0);
    connection.call(leave).map(drop)
}

/// A string of a flexible version.
fn compact(text: &str) -> Vec<u8> {
    let mut bytes = Vec::new();
    prost::encoding::encode_varint(text.len() as u64 + 1, &mut bytes);
    [&bytes, text.as_bytes()].concat()
}

const FORGED: &str = "g\n2026-01-01T00:00:00.000000Z ERROR election.unclean: \"forged\"\r\u{1b}[2J";

#[test]
fn a_client_writes_no_line_and_no_long_one() {
    with_groups().run(|cluster| {
        let broker = cluster.broker(1);
        join_and_leave(broker, FORGED, &"why ".repeat(7_500))?;
        broker.stop()?;
        let text = broker.log_text();
        ensure!(text.lines().all(|line| event_of(line) != Some("election.unclean")), "a line is forged");
        ensure!(!text.contains(['\r', '\u{1b}']), "control characters reach the terminal");
        let line = wait_line(broker, "group.changed", &[r#"group="g\n2026"#, "leaves", "bytes cut]"])?;
        ensure!(line.len() < 1024, "{} bytes", line.len());
        Ok(())
    });
}

#[test]
fn every_line_of_json_has_an_event_of_the_guide() {
    with_groups().set("odradek.logging.format", "json").run(|cluster| {
        join_and_leave(cluster.broker(1), FORGED, "done")?;
        let documented = documented_events()?;
        let mut has_group = false;
        for node in cluster.nodes().iter().rev() {
            node.stop()?;
            for line in node.log_text().lines() {
                let line: Value = serde_json::from_str(line).with_context(|| format!("not JSON: {line}"))?;
                ensure!(["time", "level", "logger", "message"].iter().all(|name| line[name].is_string()), "{line}");
                ensure!(line["event"].as_str().is_some_and(|event| documented.contains(event)), "{line}");
                has_group |= line["group"] == FORGED;
            }
        }
        ensure!(has_group, "the group's id is a field");
        Ok(())
    });
}

#[test]
fn a_clean_stop_and_start_log_no_error() {
    Spec::new(1, 2).run(|cluster| {
        cluster.client().create_topic(&NewTopic::new("many", 120, 2))?;
        cluster.nodes().iter().rev().try_for_each(|node| node.stop().map(drop))?;
        cluster.start_all()?;
        cluster.wait_served()?;
        for node in cluster.nodes() {
            // A loaded machine can stall a node or its disk.
            let is_error = |line: &&str| {
                line.contains(" ERROR ") && !line.contains(".stalled: ") && !line.contains("quorum.unreachable: ")
            };
            let errors = node.log_text().lines().filter(is_error).count();
            ensure!(errors == 0, "{} has logged {errors} errors", node.name);
        }
        Ok(())
    });
}

#[test]
fn an_unclean_election_is_one_error_with_all_its_partitions() {
    Spec::new(1, 2).run(|cluster| {
        let mut client = cluster.client();
        let topic = NewTopic::assigned("risky", &[&[1, 2][..]; 30]).config("unclean.leader.election.enable", true);
        client.create_topic(&topic)?;
        client.produce("risky", 0, &values("kept", 1, 10))?;
        cluster.broker(2).stop()?;
        client.produce("risky", 0, &values("lost", 5, 10))?;
        cluster.broker(1).stop()?;
        cluster.broker(2).start()?;
        wait_line(
            cluster.node("controller-1"),
            "election.unclean",
            &["ERROR", "broker 2", "risky:0-29 partitions=30"],
        )?;
        cluster.broker(1).start()?;
        wait_line(cluster.broker(1), "log.truncated", &["partition=risky-0 from=6 to=1"]).map(drop)
    });
}

#[test]
fn a_short_isr_is_logged_with_the_writes_and_coordinators_that_it_stops() {
    let spec = Spec::new(1, 2).set("min.insync.replicas", 2).set("offsets.topic.replication.factor", 2);
    spec.set("offsets.topic.num.partitions", 2).run(|cluster| {
        let mut client = cluster.client();
        let controller = cluster.node("controller-1");
        let broker = cluster.broker(1);
        client.create_topic(&NewTopic::assigned("safe", &[&[1, 2]]))?;
        client.connection(&broker.address)?.metadata(Some(&["__consumer_offsets"]), true)?;
        client.leader("__consumer_offsets", 0)?;
        cluster.broker(2).kill()?;
        wait_line(controller, "partitions.under_min_isr", &["ERROR", "safe:0", "missing_brokers=2"])?;
        wait_line(controller, "coordinator.unavailable", &["list=__consumer_offsets:0-1 "])?;
        client.connection(&broker.address)?.produce("safe", 0, &Batch::of(&values("v", 1, 10)).encode(), -1)?;
        wait_line(broker, "produce.refused", &["NOT_ENOUGH_REPLICAS", "partition=safe-0"])?;
        cluster.broker(2).start()?;
        wait_line(controller, "coordinator.unavailable", &["state=ended"]).map(drop)
    });
}

#[test]
fn too_few_brokers_for_a_coordinators_topic_are_named_with_the_config() {
    let spec = Spec::new(1, 1).set("offsets.topic.replication.factor", 3);
    spec.set("transaction.state.log.replication.factor", 3).run(|cluster| {
        let broker = cluster.broker(1);
        let find_coordinator = |key_type, config: &str| {
            let mut connection = Connection::open(&broker.address)?;
            let mut request = connection.request(10, 1);
            request.string("any").i8(key_type);
            let response = String::from_utf8_lossy(&connection.call(request)?).into_owned();
            ensure!(response.contains(&format!("{config} is 3, and the cluster has 1 broker")), "{response:?}");
            Ok(())
        };
        find_coordinator(1, "transaction.state.log.replication.factor")?;
        wait_for("the log names the config", LIMIT, || {
            find_coordinator(0, "offsets.topic.replication.factor")?;
            Ok(broker.log_text().contains("offsets.topic.replication.factor is 3").then_some(()))
        })
    });
}

#[test]
fn a_lost_directory_is_logged_with_its_replicas() {
    Spec::new(1, 1).run(|cluster| {
        let broker = cluster.broker(1);
        let second = cluster.scratch("second")?;
        crate::faults::disks::restart_on(cluster, 1, &[&broker.data(), &second])?;
        cluster.client().create_topic(&NewTopic::new("spread", 4, 1))?;
        fs::rename(&second, second.with_extension("away"))?;
        wait_line(broker, "disk.offline", &["ERROR", &second.display().to_string(), "state=began", "remedy="])?;
        wait_line(broker, "replica.offline", &["ERROR", "partitions=2"]).map(drop)
    });
}

#[test]
fn a_wrong_advertised_listener_is_logged_by_its_followers() {
    let address = format!("PLAINTEXT://127.0.0.1:{}", free_port());
    Spec::new(1, 2).set_broker(1, "advertised.listeners", &address).run(|cluster| {
        Connection::open(&cluster.broker(2).address)?.create_topic(&NewTopic::assigned("t", &[&[1, 2]]))?;
        wait_line(cluster.broker(2), "leader.unreachable", &[&address, "advertised.listeners"]).map(drop)
    });
}

#[test]
fn the_limit_of_connections_is_logged_while_clients_wait() {
    Spec::new(1, 1).set("max.connections", 5).run(|cluster| {
        let broker = cluster.broker(1);
        let connections = (0..6).map(|_| Connection::open(&broker.address)).collect::<anyhow::Result<Vec<_>>>()?;
        wait_line(broker, "connections.full", &["WARN", "connections=5"])?;
        drop(connections);
        wait_line(broker, "connections.full", &["state=ended"]).map(drop)
    });
}

#[test]
fn a_level_silences_its_module_until_it_is_reset() {
    Spec::new(1, 1).run(|cluster| {
        // This module logs the change of a level.
        let logger = "odradek_node.log.levels";
        let set = |edit: &str| cluster.broker_cli().json(&format!("log-level {edit} --node 1"));
        let report = set(&format!("{logger}=warn"))?;
        ensure!(report["levels"][0]["level"] == "WARN", "{report}");
        set("h2=error")?;
        set(&format!("{logger}=reset"))?;
        set("sled=error")?;
        wait_line(cluster.broker(1), "logging.level_changed", &["sled is set to ERROR"])?;
        ensure!(!cluster.broker(1).log_text().contains("h2 is set to"), "the level has not silenced its module");
        Ok(())
    });
}

#[test]
fn kafka_configs_sets_the_level_of_any_module() {
    let Some(tools) = KafkaTools::new() else { return };
    Spec::new(1, 1).run(|cluster| {
        let levels = "odradek_broker.replica=DEBUG,odradek_broker_storage.log.open=WARN,odradek_broker.network=DEBUG";
        let arguments =
            ["--bootstrap-server", cluster.bootstrap(), "--broker-logger", "1", "--alter", "--add-config", levels];
        tools.ok("org.apache.kafka.tools.ConfigCommand", &arguments)?;
        wait_line(cluster.broker(1), "logging.level_changed", &["odradek_broker::replica is set to DEBUG"])?;
        wait_line(cluster.broker(1), "odradek_broker::network::acceptor", &["DEBUG", "a connection ended"]).map(drop)
    });
}

/// Runs a node that must fail with this setting, and returns its log.
fn failure(node: &Node, setting: &str, rust_log: &str) -> anyhow::Result<String> {
    let mut command = node.command();
    command.args(["--set", setting]).env("RUST_LOG", rust_log);
    let output = process::run(command, LIMIT)?;
    ensure!(!output.status.success(), "{}", output.output);
    Ok(output.output)
}

#[test]
fn a_typo_in_rust_log_silences_no_error() {
    Spec::new(1, 1).run(|cluster| {
        let setting = format!("log.dirs={}", cluster.scratch("empty")?.display());
        for node in cluster.nodes() {
            for typo in ["inof", "odradek_brokr=debug", "odradek_node=dbug"] {
                let text = failure(node, &setting, typo)?;
                ensure!(text.contains(" ERROR ") && text.contains("logging.directive_ignored"), "{typo}: {text:?}");
            }
        }
        Ok(())
    });
}

#[test]
fn an_empty_directory_suggests_a_mount_and_warns_of_formatting() {
    Spec::new(1, 1).run(|cluster| {
        let empty = cluster.scratch("mount-point")?;
        for node in cluster.nodes() {
            let text = failure(node, &format!("log.dirs={}", empty.display()), "")?;
            ensure!(text.contains("mount the disk") && text.contains("do not format"), "{text}");
        }
        crate::faults::disks::restart_on(cluster, 1, &[&cluster.broker(1).data(), &empty])?;
        wait_line(cluster.broker(1), "disk.formatted", &["WARN", "mount-point", "not mounted"]).map(drop)
    });
}

#[test]
fn a_call_that_times_out_names_its_last_real_failure() {
    Spec::new(1, 1).run(|cluster| {
        let controller = cluster.node("controller-1");
        cluster.broker(1).kill()?;
        controller.pause()?;
        // The first attempt takes 2 s, and the pause after it reaches the deadline.
        let text = failure(cluster.broker(1), "initial.broker.registration.timeout.ms=2010", "")?;
        ensure!(text.contains(&format!("{}: no answer;", controller.address)), "{text}");
        controller.kill()?;
        let text = failure(cluster.broker(1), "initial.broker.registration.timeout.ms=2000", "")?;
        ensure!(text.contains("Connection refused") && !text.contains("no answer"), "{text}");
        Ok(())
    });
}

#[test]
fn a_controller_names_the_directory_that_is_full() {
    if !SmallDisk::is_available() {
        return;
    }
    Spec::new(1, 1).run(|cluster| {
        let disk = SmallDisk::mount(cluster.scratch("disk")?, 48)?;
        let controller = cluster.node("controller-1");
        let data = disk.path().join("data").display().to_string();
        controller.stop()?;
        disk::copy(&controller.data(), data.as_ref())?;
        fs::write(controller.config(), format!("{}log.dirs={data}\n", fs::read_to_string(controller.config())?))?;
        controller.start()?;
        cluster.client().create_topic(&NewTopic::new("fits", 1, 1))?;
        // The store first reuses free space inside its file.
        let mut topics = 0;
        let replicas = (0..4_000).map(|index| format!("{index}:1")).collect::<Vec<_>>().join(",");
        wait_for("the controller stops", LIMIT, || {
            disk.fill()?;
            topics += 1;
            let mut connection = Connection::open(&cluster.broker(1).address)?;
            connection.set_answer_timeout(Duration::from_secs(1))?;
            let large =
                NewTopic::new(&format!("t{topics}"), 1, 1).config("leader.replication.throttled.replicas", &replicas);
            let _ = connection.create_topic(&large);
            Ok((!controller.is_running()).then_some(()))
        })?;
        let text = controller.log_text();
        let first = text.lines().find(|line| line.contains("No space left")).context("a line about the disk")?;
        ensure!(first.contains(&data), "{first}");
        Ok(())
    });
}

/// The names in the first column of the guide's tables of events.
fn documented_events() -> anyhow::Result<BTreeSet<String>> {
    let guide = fs::read_to_string(repository().join("docs/guide/troubleshooting.md"))?;
    let tables = guide.split("\n\n").filter(|block| block.starts_with("| event |"));
    let cells = tables.flat_map(str::lines).filter_map(|row| row.split('|').nth(1));
    Ok(cells.flat_map(|cell| cell.split('`').skip(1).step_by(2)).map(str::to_owned).collect())
}

/// Collects the names of events in the product's sources, and the calls without a name.
fn scan(path: &Path, events: &mut BTreeSet<String>, unnamed: &mut Vec<String>) -> anyhow::Result<()> {
    if path.file_stem().is_some_and(|name| name.to_string_lossy().ends_with("tests")) {
        return Ok(());
    }
    if path.is_dir() {
        return fs::read_dir(path)?.try_for_each(|entry| scan(&entry?.path(), events, unnamed));
    }
    if path.extension().is_some_and(|extension| extension == "rs") {
        let text = fs::read_to_string(path)?;
        let product = text.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default();
        let code: String = product.lines().map(str::trim).filter(|line| !line.starts_with("//")).collect();
        for before_name in ["event = \"", "Level::INFO, \"", "Level::WARN, \"", "Level::ERROR, \"", "_EVENT: &str = \""]
        {
            events.extend(code.split(before_name).skip(1).filter_map(|rest| Some(rest.split_once('"')?.0.to_owned())));
        }
        let calls = ["info!(", "warn!(", "error!("].into_iter().flat_map(|call| code.split(call).skip(1));
        unnamed.extend(
            calls.filter(|rest| !rest.starts_with("event = \"")).map(|rest| format!("{}: {rest:.60}", path.display())),
        );
    }
    Ok(())
}

#[test]
fn the_guide_lists_exactly_the_events_of_the_code() -> anyhow::Result<()> {
    let mut events = BTreeSet::new();
    let mut unnamed = Vec::new();
    for top in ["broker", "common", "controller", "cli/launch", "cli/src"] {
        scan(&repository().join(top), &mut events, &mut unnamed)?;
    }
    let documented = documented_events()?;
    let missing = &events - &documented;
    let stale = &documented - &events;
    ensure!(missing.is_empty() && stale.is_empty(), "troubleshooting.md lacks {missing:?}; the code lacks {stale:?}");
    ensure!(unnamed.is_empty(), "the first field must be `event = \"area.thing\"`:\n{}", unnamed.join("\n"));
    Ok(())
}

#[test]
fn deletions_and_resets_have_an_author_in_a_private_log() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let file = dir.path().join("broker.log");
    fs::write(&file, "")?;
    fs::set_permissions(&file, fs::Permissions::from_mode(0o644))?;
    Spec::new(1, 1).small_internal_topics().set_broker(1, "odradek.logging.file", file.display()).run(|cluster| {
        let cli = cluster.broker_cli();
        cli.ok("topic create orders -p 1")?;
        cluster.client().produce("orders", 0, &[b"a".to_vec(), b"b".to_vec()])?;
        for line in [
            "group reset-offsets billing --topic orders --to-earliest --execute",
            "group reset-offsets shipping --topic orders --to-earliest --execute",
            "group delete-offsets billing --topic orders",
            "group delete shipping",
            "records delete orders --before 1",
        ] {
            cli.ok(line)?;
        }
        let job = crate::commands::undo::consumer(cluster.bootstrap(), "job", "flink")?;
        for offset in (100..130).chain([50]) {
            crate::commands::undo::commit(&job, "orders", &[offset])?;
        }
        for facts in [
            ["admin.offsets_set", "billing", "orders", "0:0"],
            ["admin.offsets_set", "flink", "orders", "0:101"],
            ["admin.offsets_set", "flink", "orders", "0:50"],
            ["admin.destructive", "OffsetDelete", "billing", "the offsets in orders:0"],
            ["admin.destructive", "DeleteGroups", "shipping", "the group"],
            ["admin.destructive", "DeleteRecords", "orders", "before the offsets 0:1"],
        ] {
            let words = || facts.iter().chain(&["User:ANONYMOUS", "127.0.0.1"]);
            wait_for(&format!("a line with {facts:?}"), LIMIT, || {
                Ok(fs::read_to_string(&file)?.lines().any(|line| words().all(|word| line.contains(word))).then_some(()))
            })?;
        }
        let log = fs::read_to_string(&file)?;
        assert_eq!(log.lines().filter(|line| line.contains("admin.offsets_set") && line.contains("flink")).count(), 6);
        assert_eq!(fs::metadata(&file)?.permissions().mode() & 0o777, 0o640);
        cli.says("changes", 0, "not listed: deletions of records, groups and offsets")
    });
    Ok(())
}
