//! `odradek consume --share` and `odradek dlq`, with the brokers' dead letters. `docs/guide/queues.md` has the ordinary path.

mod accounts;
mod kafka;
mod replays;
mod stores;

use std::fs::File;
use std::io::Write;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use odradek_common::dead_letters::REPLAY_HEADER;
use odradek_tests::console::Console;
use odradek_tests::secure::{Login, Security};
use odradek_tests::wire::now_ms;
use odradek_tests::{Cli, Spec, ensure_eq, http, process, wait_for};
use serde_json::{Value, json};

const LIMIT: Duration = Duration::from_secs(60);
const ACCEPTS_LETTERS: &str = "errors.deadletterqueue.group.enable=true";
const COPIES: &str = "errors.deadletterqueue.copy.record.enable=true";

#[test]
fn a_member_takes_only_what_it_prints() {
    Spec::new(1, 2).small_internal_topics().run(|cluster| {
        let cli = cluster.cli();
        cli.ok("topic create jobs --assignment 1,2,1")?;
        produce(&cli, "jobs", (0..30).map(|n| json!({"partition": n % 3, "value": format!("{n:02}")})))?;
        // A record that was acquired in vain twice would be missing.
        cli.ok("config set group/g share.auto.offset.reset=earliest share.delivery.count.limit=2")?;
        let mut cut_off = cli.command("consume jobs --share g -n 4");
        cut_off.stdout(File::create("/dev/full")?).stderr(Stdio::null());
        ensure_eq!(process::spawn(cut_off)?.wait()?.code(), Some(1));
        let mut taken = Vec::new();
        for count in [1, 2, 3, 24] {
            let printed = cli.ok(&format!("consume jobs --share g -n {count}"))?;
            ensure_eq!(printed.lines().count(), count);
            taken.extend(printed.lines().map(str::to_owned));
        }
        taken.sort();
        ensure_eq!(taken, Vec::from_iter((0..30).map(|n| format!("{n:02}"))));
        ensure_eq!(cli.ok("consume jobs --share g -e")?, "");
        cli.ok("group reset-offsets plain --topic jobs --to-earliest --execute")?;
        cli.says("consume jobs --share plain", 1, "plain is not a share group")?;
        cli.says("consume jobs --share g --grep 1", 2, "records that are not printed")?;
        cli.says("consume jobs --share g --from earliest", 2, "share.auto.offset.reset=earliest")?;
        cli.says("consume jobs --group plain --ack reject", 2, "--ack")
    });
}

#[test]
fn a_record_is_held_through_a_restart_until_the_remedies_are_followed() {
    Spec::new(1, 1).small_internal_topics().set("odradek.metrics.listener", "127.0.0.1:0").run(|cluster| {
        let cli = cluster.cli();
        let broker = cluster.broker(1);
        let has_metric = |line: &str| {
            wait_for(line, LIMIT, || {
                Ok(http::get(&broker.metrics_address()?, "/metrics", &[])?.text()?.contains(line).then_some(()))
            })
        };
        let alarm = |words: &str| wait_for(words, LIMIT, || cli.run("status")?.expect(1, words).map(Some));
        cli.ok("topic create jobs")?;
        produce(&cli, "jobs", [json!({"value": "poison"})])?;
        configure(&cli, "g", "failed", COPIES)?;
        cli.says("consume jobs --share g -n 1 --ack reject", 0, "poison")?;
        let rename = "config set group/g errors.deadletterqueue.topic.name=dlq.failed";
        alarm(rename)?;
        cli.says("group why g", 0, "1 record held until dead letters can be written")?;
        cli.says("group delete g --dry-run", 0, "g would forget 1 unfinished record (1 held for dead letters)")?;
        has_metric("odradek_dead_letters_held_partitions 1")?;
        let console = Console::start(cluster, &["--interval", "200ms"])?;
        console.wait_for("/", "a problem with a queue")?.expect(rename)?;
        let rule = [("name", "held"), ("kind", "queue"), ("for", "0s")];
        console.confirm(&console.submit(&console.get("/alarms/save-rule")?, "Preview", &rule)?, "")?;
        console.wait_for("/alarms", "1 queue problem")?;
        drop(console);
        cli.ok(rename)?;
        broker.kill()?;
        broker.start()?;
        cluster.wait_served()?;
        ensure_eq!(cli.ok("consume jobs --share g -e")?, "");
        alarm(&format!("odradek topic create dlq.failed --config {ACCEPTS_LETTERS}"))?;
        cli.says("dlq list g", 4, "there is no topic dlq.failed")?;
        cli.ok("topic create dlq.failed")?;
        let accept = format!("config set topic/dlq.failed {ACCEPTS_LETTERS}");
        alarm(&accept)?;
        cli.ok(&accept)?;
        ensure_eq!(letters(&cli, "g", 1)?[0]["record"]["value"], "poison");
        has_metric("odradek_dead_letters_held_partitions 0")?;
        wait_for("the end of the alarm", LIMIT, || cli.ok("status").map(Some)).map(drop)
    });
}

/// Brokers have only the rights of their certificates here. One of the two leaders sends its letters to the other.
#[test]
fn a_replay_restores_each_record_from_its_copy_or_its_topic_and_never_another() {
    Spec::new(1, 2).small_internal_topics().secured(Security::closed()).run(|cluster| {
        let cli = cluster.secured().cli(&Login::certificate("admin"))?;
        cli.ok("config set brokers errors.deadletterqueue.auto.create.topics.enable=true")?;
        cli.ok("topic create jobs --assignment 1,2")?;
        produce(&cli, "jobs", awkward_records())?;
        let originals = contents(&cli, "jobs")?;
        for (group, more) in [("copying", COPIES), ("pointing", "")] {
            configure(&cli, group, "dlq.jobs", more)?;
            cli.ok(&format!("consume jobs --share {group} -n 4 --ack reject -o json"))?;
            letters(&cli, group, 4)?;
        }
        cli.says("dlq replay pointing", 0, "Nothing is written yet")?;
        ensure_eq!(contents(&cli, "jobs")?, originals);
        let first = cli.json("dlq replay pointing -n 1 --execute")?;
        let rest = first["next_letters"][0].as_str().context("the next letters")?;
        cli.says(&format!("dlq replay pointing {rest} --rate 20 --execute"), 0, "Replayed 3 records")?;
        ensure_eq!(contents(&cli, "jobs --from 2")?, originals);
        ensure_eq!(letters(&cli, "pointing --key k -H twice=2", 1)?[0]["offset"], 0);

        // A failover repeats a letter, and somebody writes a record that is none.
        produce(&cli, "dlq.jobs", [records(&cli, "dlq.jobs")?.remove(0), json!({"value": "stray"})])?;
        cli.ok("topic delete jobs")?;
        cli.ok("topic create jobs --assignment 1,2")?;
        produce(&cli, "jobs", (0..4).map(|n| json!({"partition": n % 2, "value": "another"})))?;
        cli.says("dlq replay pointing --execute", 1, "the record is deleted and was not copied: 4 letters")?;
        let said = cli.ok("dlq replay copying --execute")?;
        ensure!(said.contains("has the same record: 1 letter") && said.contains("skipped 1 record"), "{said}");
        ensure_eq!(contents(&cli, "jobs --from 2")?, originals);

        let as_broker = cluster.secured().cli(&Login::certificate("broker-1"))?;
        as_broker.says("dlq list copying", 1, "odradek acl grant")?;
        ensure!(
            produce(&as_broker, "jobs", [json!({"value": "x"})])
                .is_err_and(|error| error.to_string().contains("--producer"))
        );
        cli.says("dlq list dlq.jobs", 4, "name its group, copying")?;
        cli.says("dlq show copying 0:99", 4, "found no letter 0:99")?;
        cli.says("dlq replay copying --to-topic dlq.jobs --execute", 2, "is the dead-letter topic itself")
    });
}

/// The restore keeps the topic's id, and none of its records. All timestamps are older than the letters.
#[test]
fn a_letter_does_not_stand_for_another_record_at_its_offset_after_a_restore() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let backup = dir.path().join("backup").display().to_string();
    let at = now_ms() - 5_000;
    let mut old_letters = Vec::new();
    Spec::new(1, 1).small_internal_topics().run(|cluster| {
        let cli = cluster.cli();
        cli.ok("topic create jobs")?;
        cli.ok(&format!("topic create dlq.jobs -c {ACCEPTS_LETTERS}"))?;
        configure(&cli, "g", "dlq.jobs", "")?;
        cli.ok(&format!("cluster backup {backup}"))?;
        produce(&cli, "jobs", [json!({"value": "poison", "timestamp_ms": at})])?;
        cli.ok("consume jobs --share g -n 1 --ack reject")?;
        ensure_eq!(letters(&cli, "g", 1)?[0]["record"]["value"], "poison");
        old_letters = records(&cli, "dlq.jobs")?;
        Ok(())
    });
    Spec::new(1, 1).small_internal_topics().run(|cluster| {
        let cli = cluster.cli();
        cli.ok(&format!("cluster restore {backup}"))?;
        produce(&cli, "dlq.jobs", old_letters.clone())?;
        produce(&cli, "jobs", [json!({"value": "another", "timestamp_ms": at + 1})])?;
        cli.says("dlq replay g --execute", 1, "the record is deleted and was not copied: 1 letter")?;

        cli.ok("consume jobs --share g -n 1 --ack reject")?;
        let found = letters(&cli, "g", 2)?;
        ensure_eq!([&found[0]["record"], &found[1]["record"]["value"]], [&Value::Null, &json!("another")]);
        Ok(())
    });
    Ok(())
}

/// Two records for each of two partitions.
fn awkward_records() -> [Value; 4] {
    let at = now_ms() - 5_000;
    let headers = json!([
        {"name": "twice", "value": "1"}, {"name": "twice", "value": "2"}, {"name": "none", "value": null},
        {"name": "__dlq.errors.topic", "value": "other"}, {"name": "odradek.dlq.header.x", "value_hex": "ff"},
    ]);
    [
        json!({"partition": 0, "key": "k", "value": "v", "headers": headers, "timestamp_ms": at}),
        json!({"partition": 0, "value": null, "timestamp_ms": at + 1}),
        json!({"partition": 1, "key_hex": "00ff", "value_hex": "fe0a1b", "timestamp_ms": at + 2}),
        json!({"partition": 1, "key": "", "value": "x".repeat(5_000), "timestamp_ms": at + 3}),
    ]
}

fn configure(cli: &Cli, group: &str, topic: &str, more: &str) -> Result<String> {
    cli.ok(&format!(
        "config set group/{group} share.auto.offset.reset=earliest errors.deadletterqueue.topic.name={topic} {more}"
    ))
}

fn jobs(count: usize) -> impl Iterator<Item = Value> {
    (0..count).map(|n| json!({"value": n.to_string()}))
}

fn delayed(value: &str, at: impl ToString) -> Value {
    json!({"value": value, "headers": [{"name": "odradek.deliver.at", "value": at.to_string()}]})
}

fn wait_said(cli: &Cli, line: &str, code: i32, words: &str) -> Result<()> {
    wait_for(words, LIMIT, || cli.says(line, code, words).map(Some))
}

fn produce(cli: &Cli, topic: &str, records: impl IntoIterator<Item = Value>) -> Result<()> {
    let mut input = tempfile::NamedTempFile::new()?;
    records.into_iter().try_for_each(|record| writeln!(input, "{record}"))?;
    let mut command = cli.command(&format!("produce {topic} --format json"));
    command.stdin(input.reopen()?).stdout(Stdio::null()).stderr(Stdio::piped());
    let ended = process::spawn(command)?.wait_with_output()?;
    ensure!(ended.status.success(), "{}", String::from_utf8_lossy(&ended.stderr));
    Ok(())
}

/// Ordered by partition.
fn records(cli: &Cli, selection: &str) -> Result<Vec<Value>> {
    let text = cli.ok(&format!("consume {selection} -e -o json"))?;
    let mut records = text.lines().map(serde_json::from_str).collect::<Result<Vec<Value>, _>>()?;
    records.sort_by_key(|record| record["partition"].as_i64());
    Ok(records)
}

/// All of the records but their offsets, and the header of a replay.
fn contents(cli: &Cli, selection: &str) -> Result<Vec<Value>> {
    let mut records = records(cli, selection)?;
    for record in &mut records {
        record["offset"] = Value::Null;
        record["headers"]
            .as_array_mut()
            .into_iter()
            .for_each(|all| all.retain(|header| header["name"] != REPLAY_HEADER));
    }
    Ok(records)
}

/// Waits for exactly so many letters.
fn letters(cli: &Cli, selection: &str, count: usize) -> Result<Vec<Value>> {
    wait_for("the dead letters", LIMIT, || {
        let found: Vec<Value> = serde_json::from_value(cli.json(&format!("dlq list {selection}"))?["letters"].take())?;
        ensure_eq!(found.len(), count, "{found:?}");
        Ok(Some(found))
    })
}
