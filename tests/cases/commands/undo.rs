//! `odradek undo` takes back the settings of another tool and its own resets, also after a failover and a restart. And
//! `odradek console` starts the console's program.

use std::os::unix::fs::PermissionsExt;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, ensure};
use odradek_tests::Cli;
use odradek_tests::client::NewTopic;
use odradek_tests::cluster::bin_dir;
use odradek_tests::real::GroupMember;
use odradek_tests::{Cluster, Spec, real, wait_for};
use rdkafka::admin::{AdminClient, AdminOptions, AlterConfig, ConfigSource, ResourceSpecifier};
use rdkafka::client::DefaultClientContext;
use rdkafka::consumer::{BaseConsumer, CommitMode, Consumer};
use rdkafka::{Offset, TopicPartitionList};

use crate::values;

pub(crate) const LIMIT: Duration = Duration::from_secs(60);
const THROTTLED: &str = "leader.replication.throttled.replicas";
const FAILED: i32 = 1;
const NOT_FOUND: i32 = 4;

/// A cluster whose groups start quickly.
pub(crate) fn spec(controllers: u16) -> Spec {
    let spec = Spec::new(controllers, 1).set("group.initial.rebalance.delay.ms", 0);
    spec.set("offsets.topic.num.partitions", 2).set("offsets.topic.replication.factor", 1)
}

pub(crate) fn consumer(bootstrap: &str, group: &str, client_id: &str) -> anyhow::Result<BaseConsumer> {
    let mut config = real::config(bootstrap);
    config.set("group.id", group).set("client.id", client_id).set("enable.auto.commit", "false");
    Ok(config.set("heartbeat.interval.ms", "100").create()?)
}

/// A consumer that has joined its group.
pub(crate) fn member(bootstrap: &str, group: &str, client_id: &str, topic: &str) -> anyhow::Result<GroupMember> {
    let member = GroupMember::subscribe(consumer(bootstrap, group, client_id)?, &[topic])?;
    wait_for("the member has partitions", LIMIT, || {
        drop(member.poll(Duration::from_millis(20)));
        Ok((member.assignment()?.count() > 0).then_some(()))
    })?;
    Ok(member)
}

/// Commits these offsets for the partitions from 0 on, each with the text `mark`.
pub(crate) fn commit(consumer: &BaseConsumer, topic: &str, offsets: &[i64]) -> anyhow::Result<()> {
    let mut list = TopicPartitionList::new();
    for (partition, offset) in (0..).zip(offsets) {
        let mut entry = list.add_partition(topic, partition);
        entry.set_offset(Offset::Offset(*offset))?;
        entry.set_metadata("mark");
    }
    wait_for("a commit", LIMIT, || Ok(Some(consumer.commit(&list, CommitMode::Sync)?)))
}

/// The committed offsets of partitions 0 and 1; -1 stands for none.
pub(crate) fn committed(consumer: &BaseConsumer, topic: &str) -> anyhow::Result<[i64; 2]> {
    let list = committed_list(consumer, topic)?;
    Ok([0, 1].map(|index| if let Offset::Offset(offset) = list.elements()[index].offset() { offset } else { -1 }))
}

fn committed_list(consumer: &BaseConsumer, topic: &str) -> anyhow::Result<TopicPartitionList> {
    let mut list = TopicPartitionList::new();
    list.add_partition_range(topic, 0, 1);
    Ok(consumer.committed_offsets(list, LIMIT)?)
}

/// Replaces all configs of a topic, as librdkafka does.
pub(crate) fn replace_configs(bootstrap: &str, topic: &str, configs: &[(&str, &str)]) -> anyhow::Result<()> {
    let admin: AdminClient<DefaultClientContext> = real::config(bootstrap).create()?;
    let request = AlterConfig::new(ResourceSpecifier::Topic(topic));
    let request = configs.iter().fold(request, |request, (name, value)| request.set(name, value));
    let results = real::block_on(admin.alter_configs([&request], &AdminOptions::new()))?;
    ensure!(results.iter().all(Result::is_ok), "{results:?}");
    Ok(())
}

/// Waits until librdkafka sees exactly these configs on a topic.
pub(crate) fn wait_for_configs(bootstrap: &str, topic: &str, expected: &[(&str, &str)]) -> anyhow::Result<()> {
    let admin: AdminClient<DefaultClientContext> = real::config(bootstrap).create()?;
    wait_for("the topic's configs", LIMIT, || {
        let resource = ResourceSpecifier::Topic(topic);
        let options = AdminOptions::new();
        let described = admin.describe_configs([&resource], &options);
        let entries = real::block_on(described)?.remove(0)?.entries;
        let own = entries.iter().filter(|entry| entry.source == ConfigSource::DynamicTopic);
        let mut own: Vec<_> = own.map(|one| (one.name.as_str(), one.value.as_deref().unwrap_or_default())).collect();
        own.sort_unstable();
        ensure!(own == expected, "{own:?}");
        Ok(Some(()))
    })
}

fn cli(cluster: &Cluster) -> Cli {
    cluster.broker_cli().flag("--timeout", "60")
}

/// Runs a command that makes a change, and returns the change's number.
fn change(cluster: &Cluster, line: &str) -> anyhow::Result<i64> {
    // A reset right after a commit from outside the group also prints a warning.
    let output = cli(cluster).run(&format!("{line} --execute --output json"))?;
    output.expect(0, "")?;
    serde_json::from_str::<serde_json::Value>(&output.out)?["change_offset"].as_i64().context("the change is recorded")
}

fn newest(cluster: &Cluster) -> anyhow::Result<i64> {
    let listed = cli(cluster).json("undo --all")?;
    listed["changes"].as_array().and_then(|all| all.last()?["offset"].as_i64()).context("a change")
}

#[test]
fn settings_and_resets_are_taken_back() {
    spec(1).run(|cluster| {
        cluster.client().create_topic(&NewTopic::new("orders", 2, 1).config("segment.ms", 900_000))?;
        cli(cluster).says("undo", 0, "no change of the last seven days")?;
        settings(cluster)?;
        resets(cluster)?;

        cli(cluster).ok("config set broker/1 plugin.token=hush")?;
        cli(cluster).says(&format!("undo {} --force --execute", newest(cluster)?), FAILED, "is a secret")?;
        ensure!(!cli(cluster).ok("undo --all -o json")?.contains("hush"));
        let created = &cli(cluster).json("changes topic/orders")?["changes"][0]["offset"];
        cli(cluster).says(
            &format!("undo {created}"),
            FAILED,
            "not a config change or an offset reset (created topic orders",
        )?;
        cli(cluster).says("undo 999999", NOT_FOUND, "no change 999999")?;

        let reset = change(cluster, "group reset-offsets billing --topic orders --to-earliest")?;
        replace_configs(cluster.bootstrap(), "orders", &[("retention.ms", "7200000")])?;
        let setting = newest(cluster)?;
        real::delete_topic(cluster.bootstrap(), "orders")?;
        cluster.client().create_topic(&NewTopic::new("orders", 2, 1).config("retention.ms", 7_200_000))?;
        for change in [setting, reset] {
            cli(cluster).says(&format!("undo {change} --force --execute"), NOT_FOUND, "deleted or recreated")?;
        }
        wait_for_configs(cluster.bootstrap(), "orders", &[("retention.ms", "7200000")])
    });
}

fn settings(cluster: &Cluster) -> anyhow::Result<()> {
    let bootstrap = cluster.bootstrap();
    let original = [("segment.ms", "900000")];
    replace_configs(bootstrap, "orders", &[("retention.ms", "3600000")])?;
    let first = newest(cluster)?;
    cli(cluster).says("undo", 0, "changed retention.ms, segment.ms of topic/orders")?;
    cli(cluster).says(&format!("undo {first}"), 0, "has deleted cannot be restored.\nNothing is changed yet")?;
    wait_for_configs(bootstrap, "orders", &[("retention.ms", "3600000")])?;

    let undo = change(cluster, &format!("undo {first}"))?;
    wait_for_configs(bootstrap, "orders", &original)?;
    cli(cluster).says(&format!("undo {first} --execute"), FAILED, "already in effect again")?;
    cli(cluster).says(&format!("undo {undo} --execute"), 0, "The former retention is shorter")?;
    wait_for_configs(bootstrap, "orders", &[("retention.ms", "3600000")])?;

    cli(cluster).ok("config set topic/orders retention.ms=2h")?;
    let replaced = format!("the later change {} has replaced retention.ms of topic/orders; --force", newest(cluster)?);
    cli(cluster).says(&format!("undo {first} --execute"), FAILED, &replaced)?;
    change(cluster, &format!("undo {first} --force"))?;
    wait_for_configs(bootstrap, "orders", &original)
}

fn resets(cluster: &Cluster) -> anyhow::Result<()> {
    for partition in 0..2 {
        cluster.client().produce("orders", partition, &values("order", 20, 10))?;
    }
    let reader = consumer(cluster.bootstrap(), "billing", "reader")?;
    commit(&reader, "orders", &[5])?;
    let reset = change(cluster, "group reset-offsets billing --topic orders --to-latest")?;
    cli(cluster).says(&format!("undo {reset}"), 0, "goes back by 15 records")?;
    assert_eq!(committed(&reader, "orders")?, [20, 20]);

    let active = member(cluster.bootstrap(), "billing", "active", "orders")?;
    cli(cluster).says(&format!("undo {reset} --force --execute"), FAILED, "has 1 active member")?;
    drop(active);
    let undo = wait_for("the member has left", LIMIT, || change(cluster, &format!("undo {reset}")).map(Some))?;
    assert_eq!(committed(&reader, "orders")?, [5, -1]);
    assert_eq!(committed_list(&reader, "orders")?.elements()[0].metadata(), "mark");
    change(cluster, &format!("undo {undo}"))?;
    assert_eq!(committed(&reader, "orders")?, [20, 20]);

    commit(&reader, "orders", &[19])?;
    cli(cluster).says(&format!("undo {reset} --execute"), FAILED, "later commits")?;
    cli(cluster).ok("records delete orders --partition 0 --before 8")?;
    cli(cluster).says(&format!("undo {reset} --force --execute"), 0, "are deleted and cannot be restored")?;
    assert_eq!(committed(&reader, "orders")?, [8, -1]);
    Ok(())
}

#[test]
fn former_values_survive_a_failover_and_a_snapshot() {
    spec(3).set("metadata.log.max.snapshot.interval.ms", 100).run(|cluster| {
        let long = Vec::from_iter((0..900).map(|partition| format!("{partition}:1"))).join(",");
        cluster.client().create_topic(&NewTopic::new("orders", 2, 1).config(THROTTLED, &long))?;
        cluster.client().produce("orders", 0, &values("order", 20, 10))?;
        let reader = consumer(cluster.bootstrap(), "billing", "reader")?;
        commit(&reader, "orders", &[5])?;
        let reset = change(cluster, "group reset-offsets billing --all-topics --shift-by 7")?;
        replace_configs(cluster.bootstrap(), "orders", &[])?;
        let setting = newest(cluster)?;

        let covering = format!("{setting:020}");
        for node in cluster.controllers() {
            wait_for("a snapshot with both changes", LIMIT, || {
                let mut files = std::fs::read_dir(node.data().join("snapshots"))?.flatten();
                let covers = |name: String| name.ends_with(".snapshot") && name > covering;
                Ok(files.any(|file| file.file_name().into_string().is_ok_and(covers)).then_some(()))
            })?;
        }
        let former = cluster.active_controller()?.address.clone();
        cluster.controllers().try_for_each(|node| node.kill())?;
        cluster.controllers().filter(|node| node.address != former).try_for_each(|node| node.start())?;
        cluster.active_controller()?;

        change(cluster, &format!("undo {setting}"))?;
        wait_for_configs(cluster.bootstrap(), "orders", &[(THROTTLED, &long)])?;
        assert_eq!(committed(&reader, "orders")?, [12, -1]);
        change(cluster, &format!("undo {reset}"))?;
        assert_eq!(committed(&reader, "orders")?, [5, -1]);
        Ok(())
    });
}

#[test]
fn the_console_command_starts_the_program_beside_it_or_on_the_path() -> anyhow::Result<()> {
    // On the file system of the programs, so that a hard link works.
    let dir = tempfile::tempdir_in(bin_dir())?;
    let [own, other] = ["own", "other"].map(|name| dir.path().join(name));
    [&own, &other].into_iter().try_for_each(std::fs::create_dir)?;
    std::fs::hard_link(bin_dir().join("odradek"), own.join("odradek"))?;
    let run = || {
        let line = ["-b", "a:1", "console", "alarm", "two words", "--help"];
        let output = Command::new(own.join("odradek")).env("PATH", &other).args(line).output()?;
        anyhow::Ok((output.status.code(), String::from_utf8([output.stdout, output.stderr].concat())?))
    };
    let (code, said) = run()?;
    ensure!(code == Some(FAILED) && said.contains("the console is not installed"), "{said}");
    for (place, name) in [(&other, "other"), (&own, "own")] {
        let script = place.join("odradek-console");
        std::fs::write(&script, format!("#!/bin/sh\nprintf '%s|' {name} \"$@\"\nexit 7\n"))?;
        std::fs::set_permissions(&script, std::fs::Permissions::from_mode(0o755))?;
        // A process that another test forks may still hold the script open for writing.
        let said = wait_for("the script runs", LIMIT, || Ok(Some(run()?).filter(|(code, _)| *code == Some(7))))?.1;
        assert_eq!(said, format!("{name}|-b|a:1|alarm|two words|--help|"));
    }
    Ok(())
}
