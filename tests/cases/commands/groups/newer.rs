//! Share groups and streams groups for operators: commands, undo, the judge of lag, the console and backups.

use anyhow::{Result, ensure};
use odradek_tests::client::{Client, NewTopic};
use odradek_tests::console::Console;
use odradek_tests::kafka::{KafkaNode, KafkaTools};
use odradek_tests::wire::{Batch, now_ms};
use odradek_tests::{Cli, Cluster, Spec, ensure_eq, wait_for};
use serde_json::{Value, json};

use super::members::{LASTING, describe_nodes, join_share, join_streams};
use super::{FAILED, HOUR_MS, LIMIT, NOT_FOUND};
use crate::values;

#[test]
fn share_groups_and_streams_groups_are_shown_judged_changed_and_restored() {
    let spec = Spec::new(1, 1).small_internal_topics();
    LASTING.into_iter().fold(spec, |spec, (name, value)| spec.set(name, value)).run(|cluster| {
        let cli = cluster.cli();
        share_group(&cli, cluster.bootstrap())?;
        streams_group(&cli, cluster.bootstrap())?;
        for group in ["workers", "count"] {
            shows(&cli, &format!("group describe {group} --history"), &["join first", "gets first jobs:0"])?;
        }
        describe_nodes(cluster.bootstrap(), "count", "first", "jobs")?;
        shows(&cli, "group describe count --topology", &["1 <count> processor counts -"])?;
        delays(cluster)?;
        console(cluster)?;
        remove_members(&cli)?;
        undo(&cli)?;
        let file = cluster.scratch("backup")?.join("groups.backup").display().to_string();
        cli.ok(&format!("cluster backup {file}"))?;
        delete(&cli)?;
        restore(&cli, &file)
    });
}

#[test]
#[ignore = "long: Apache Kafka"]
fn those_of_apache_kafka_are_shown_and_changed() -> Result<()> {
    let Some(tools) = KafkaTools::new() else { return Ok(()) };
    let _permit = odradek_tests::cluster::Permit::take();
    let configs = [&LASTING[..], &[("share.coordinator.state.topic.num.partitions", "1")]].concat();
    let kafka = KafkaNode::start(&tools, &configs)?;
    let cli = Cli::bootstrap(&kafka.bootstrap).flag("--timeout", "60");
    share_group(&cli, &kafka.bootstrap)?;
    streams_group(&cli, &kafka.bootstrap)?;
    remove_members(&cli)?;
    delete(&cli)
}

/// Waits until a command prints all these words, whatever the widths of its columns.
fn shows(cli: &Cli, line: &str, expected: &[&str]) -> Result<()> {
    wait_for(line, LIMIT, || {
        let said = cli.run(line)?;
        let text = Vec::from_iter(said.out.split_whitespace()).join(" ");
        ensure!(expected.iter().all(|words| text.contains(words)), "not all of {expected:?}: {said}");
        Ok(Some(()))
    })
}

/// The type of a group, and its offsets.
fn standing(cli: &Cli, group: &str) -> Result<Value> {
    let described = cli.json(&format!("group describe {group}"))?;
    let partitions = described["partitions"].as_array().into_iter().flatten();
    Ok(json!([described["type"], Vec::from_iter(partitions.map(|one| &one["committed"]))]))
}

/// `jobs` has ten records of an hour ago. `workers` ends with six of them unfinished, and keeps two members.
fn share_group(cli: &Cli, broker: &str) -> Result<()> {
    let mut client = Client::new(broker);
    client.create_topic(&NewTopic::new("jobs", 1, 1))?;
    client.create_topic(&NewTopic::new("mails", 2, 1))?;
    let jobs = values("job", 10, 5);
    client.produce_batch("jobs", 0, &Batch { timestamp_ms: now_ms() - HOUR_MS, ..Batch::of(&jobs) }.encode())?;
    let create = "group reset-offsets workers --share --topic jobs --to-offset 1";
    cli.says(create, 0, "there is no group workers")?;
    cli.says("group describe workers", NOT_FOUND, "there is no group")?;
    cli.ok(&format!("{create} --execute"))?;
    cli.says("consume jobs --share workers -n 3", 0, "job-1\njob-2\njob-3\n")?;
    shows(cli, "group lag", &["workers 1 h", "6 0 no members"])?;
    cli.ok("consume jobs --share workers -n 6")?;
    shows(cli, "group describe workers", &["lag 0 behind 0.0 s"])?;
    ensure_eq!(cli.json("group why workers")?["verdict"], "good");
    cli.says("group reset-offsets workers --all-topics --to-offset 4 --execute", 0, "also those that it has finished")?;
    for member in ["first", "second"] {
        join_share(broker, "workers", member, "jobs")?;
    }
    shows(cli, "group list --type share", &["workers share Stable"])?;
    shows(cli, "group describe workers", &["type share", "assignor simple", "START", "jobs 0 4 10 6 3", " - 2"])?;
    shows(cli, "group members workers", &["1 jobs:0 second - second"])?;
    shows(cli, "status", &["workers is 1 h", "behind on jobs"])?;
    cli.ok("config set group/workers share.delivery.count.limit=3")?;
    shows(cli, "config describe group/workers", &["share.delivery.count.limit 3"])?;
    for refused in
        ["reset-offsets workers --all-topics --to-latest", "delete-offsets workers --topic jobs", "delete workers"]
    {
        cli.says(&format!("group {refused}"), FAILED, "active members")?;
    }
    cli.says("group describe workers --topology", FAILED, "has no topology")
}

/// `count` has read seven records of `jobs`, and keeps one member. The source of `waiting` does not exist.
fn streams_group(cli: &Cli, broker: &str) -> Result<()> {
    cli.ok("group reset-offsets count --topic jobs --to-offset 7 --execute")?;
    let said = cli.run("group reset-offsets count --share --topic jobs --to-latest")?;
    ensure!(said.code != Some(0) && said.err.contains("count is a classic group"), "{said}");
    join_streams(broker, "count", "first", "jobs")?;
    join_streams(broker, "waiting", "first", "absent")?;
    shows(cli, "group describe count", &["type streams", "assignor sticky", "jobs 0 7 10 3 3", "first first"])?;
    let member = &cli.json("group members count")?["members"][0];
    ensure_eq!(json!([member["active_tasks"], member["partitions"]]), json!([["0_0", "1_0"], 2]));
    shows(cli, "group describe count --topology", &["0 source jobs", "1 changelog count-counts-changelog"])?;
    shows(cli, "group lag", &["count 1 h", "waiting - - 1 not ready"])?;
    cli.says("group delete-offsets count --topic jobs", FAILED, "stop them first")
}

/// Both records are an hour old. One is due tomorrow, and the other has been due for ten minutes.
fn delays(cluster: &Cluster) -> Result<()> {
    let cli = cluster.broker_cli();
    cli.ok("topic create later --partitions 1")?;
    cli.ok("config set group/timers odradek.share.delay.enable=true")?;
    cli.ok("group reset-offsets timers --share --topic later --to-earliest --execute")?;
    let lines = [25 * HOUR_MS, HOUR_MS - 600_000].map(|delay_ms| {
        let headers = json!({ "odradek.deliver.after.ms": delay_ms.to_string() });
        format!("{}\n", json!({ "value": "ring", "timestamp": now_ms() - HOUR_MS, "headers": headers }))
    });
    let file = cluster.scratch("delays")?.join("records");
    std::fs::write(&file, lines.concat())?;
    let produced = cli.command("produce later --format json").stdin(std::fs::File::open(file)?).output()?;
    ensure!(produced.status.success(), "{produced:?}");
    ensure_eq!(cli.json("group why timers")?["verdict"], "unknown");
    cli.ok("consume later --share timers -n 1 --ack release")?;
    shows(&cli, "group lag timers", &["timers 10 min", "1 record not due yet"])?;
    cli.ok("consume later --share timers -n 1")?;
    shows(&cli, "group describe timers", &["later 0 0 2 0 0.0 1 0"])?;
    let judged = cli.json("group why timers")?;
    let why = "caught up; 1 record not due yet; 1 record retried within 10 min";
    ensure_eq!(json!([judged["verdict"], judged["why"]]), json!(["good", why]));
    Ok(())
}

fn console(cluster: &Cluster) -> Result<()> {
    let console = Console::start(cluster, &["--interval", "300ms"])?;
    let listed = console.wait_for("/groups?show=share", "1 record is not due yet")?;
    ensure_eq!(listed.rows().len(), 2, "{:?}", listed.rows());
    let page = |group: &str| console.get(&format!("/groups/group?name={group}"));
    page("workers")?.expect("share.delivery.count.limit 3")?;
    page("count")?.expect("0_0, 1_0")?.expect("count-counts-changelog")?.expect("<count>")?;
    page("waiting")?.expect("waits for the topics of its topology")?;
    console
        .wait_for("/topics/delete?name=jobs", "workers gives up 6 unfinished records")?
        .expect("that count has not read")?;
    console.wait_for("/topics/delete?name=later", "timers gives up 1 unfinished record")?;
    let form = console.follow(&page("timers")?, "Reset offsets")?;
    let preview = console.submit(&form, "Preview", &[("to", "offset"), ("value", "1")])?;
    console.confirm(preview.expect("also those that it has finished")?, "timers")?;
    ensure_eq!(standing(&cluster.cli(), "timers")?, json!(["share", [1]]));
    console.set_header("Accept-Language", "zh-CN");
    page("workers")?.expect("起始位移")?;
    page("count")?.expect("活动任务")?;
    Ok(())
}

fn remove_members(cli: &Cli) -> Result<()> {
    cli.ok("group remove-members workers first second")?;
    cli.ok("group remove-members count first")?;
    shows(cli, "group list", &["count streams Empty", "workers share Empty"])?;
    cli.ok("group reset-offsets workers count --all-topics --shift-by 1 --execute")?;
    ensure_eq!([standing(cli, "workers")?, standing(cli, "count")?], [json!(["share", [5]]), json!(["streams", [8]])]);
    Ok(())
}

fn undo(cli: &Cli) -> Result<()> {
    for group in ["workers", "count"] {
        let before = standing(cli, group)?;
        let reset =
            cli.json(&format!("group reset-offsets {group} --topic jobs --topic mails --to-latest --execute"))?;
        ensure_eq!(standing(cli, group)?[1], json!([10, 0, 0]));
        cli.ok(&format!("undo {} --execute", reset["change_offset"]))?;
        ensure_eq!(standing(cli, group)?, before);
    }
    // A deleted group returns with its type.
    let reset = cli.json("group reset-offsets workers --all-topics --to-latest --execute")?;
    cli.ok("group delete workers")?;
    cli.ok(&format!("undo {} --force --execute", reset["change_offset"]))?;
    ensure_eq!(standing(cli, "workers")?, json!(["share", [5]]));
    Ok(())
}

fn delete(cli: &Cli) -> Result<()> {
    cli.ok("group reset-offsets workers --topic mails --to-latest --execute")?;
    let said = cli.run("group delete-offsets workers --topic mails:0")?;
    ensure!(said.code != Some(0) && said.err.contains("whole topics only"), "{said}");
    for _ in 0..2 {
        cli.ok("group delete-offsets workers --topic mails")?;
    }
    ensure_eq!(standing(cli, "workers")?, json!(["share", [5]]));
    cli.ok("group delete workers count")?;
    cli.says("group describe workers", NOT_FOUND, "there is no group")
}

fn restore(cli: &Cli, file: &str) -> Result<()> {
    cli.says(&format!("cluster diff {file}"), FAILED, "share group workers in jobs")?;
    let restore = format!("cluster restore {file} --merge");
    // A reset would create a share group, because the name has share configs.
    cli.ok("consume jobs --group workers --from earliest -n 1")?;
    let said = cli.run(&restore)?;
    ensure!(said.code != Some(0) && said.err.contains("exists with another type"), "{said}");
    cli.ok("group delete workers")?;
    cli.says(&restore, 0, "restored")?;
    cli.says(&format!("cluster diff {file}"), 0, "the cluster agrees")?;
    cli.says("consume jobs --share workers -n 1", 0, "job-5")
}
