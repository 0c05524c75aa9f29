//! The same commands at Apache Kafka and at a cluster of ours. The dead letters are compared field by field.

use anyhow::{Context, Result};
use odradek_tests::kafka::{KafkaNode, KafkaTools};
use odradek_tests::{Cli, Spec, ensure_eq};
use serde_json::{Value, json};

use super::{ACCEPTS_LETTERS, COPIES, awkward_records, configure, contents, letters, produce};

const PROPERTIES: [(&str, &str); 6] = [
    ("errors.deadletterqueue.auto.create.topics.enable", "true"),
    ("group.share.heartbeat.interval.ms", "500"),
    ("group.share.min.heartbeat.interval.ms", "500"),
    ("share.coordinator.state.topic.min.isr", "1"),
    ("share.coordinator.state.topic.num.partitions", "1"),
    ("share.coordinator.state.topic.replication.factor", "1"),
];

#[test]
#[ignore = "long: Apache Kafka"]
fn dead_letters_are_kafkas_with_further_headers() {
    let Some(tools) = KafkaTools::new() else { return };
    let spec =
        PROPERTIES.iter().fold(Spec::new(1, 1).small_internal_topics(), |spec, (name, value)| spec.set(name, value));
    spec.run(|cluster| {
        let kafka = KafkaNode::start(&tools, &PROPERTIES)?;
        let theirs = observe(&Cli::bootstrap(&kafka.bootstrap).flag("--timeout", "60s"))?;
        let ours = observe(&cluster.broker_cli())?;
        ensure_eq!(ours.len(), theirs.len());
        for (ours, theirs) in ours.iter().zip(&theirs) {
            ensure_eq!(ours, theirs);
        }
        Ok(())
    });
}

/// The letters of two groups, and the configs of the topic that the broker has created for one of them.
fn observe(cli: &Cli) -> Result<Vec<Value>> {
    cli.ok("topic create jobs --partitions 3")?;
    // The largest record does not fit.
    cli.ok(&format!("topic create dlq.copying --partitions 2 -c {ACCEPTS_LETTERS} -c max.message.bytes=2000"))?;
    configure(cli, "copying", "dlq.copying", COPIES)?;
    configure(cli, "pointing", "dlq.pointing", "share.delivery.count.limit=2")?;
    produce(
        cli,
        "jobs",
        awkward_records().into_iter().chain(["a", "b"].map(|value| json!({"partition": 2, "value": value}))),
    )?;
    let originals = contents(cli, "jobs")?;
    let mut observed = Vec::new();
    for (group, flags) in [("copying", "-n 6 --ack reject"), ("pointing", "-n 12 --ack release")] {
        cli.ok(&format!("consume jobs --share {group} {flags} -o json"))?;
        letters(cli, group, 6)?;
        observed.extend(contents(cli, &format!("dlq.{group}"))?.into_iter().map(level));
    }
    observed.sort_by_key(|letter| letter["headers"].to_string());
    let created = cli.json("config list --type topic")?;
    observed.push(
        created["resources"]
            .as_array()
            .into_iter()
            .flatten()
            .find(|one| one["resource"] == "topic/dlq.pointing")
            .cloned()
            .context("the created topic")?,
    );
    cli.says("dlq replay copying --execute", 0, "Replayed 6 records")?;
    ensure_eq!(contents(cli, "jobs --from 2")?, originals);
    Ok(observed)
}

fn level(mut letter: Value) -> Value {
    letter["timestamp"] = Value::Null;
    letter["timestamp_ms"] = Value::Null;
    if let Some(headers) = letter["headers"].as_array_mut() {
        while headers
            .pop_if(|header| header["name"].as_str().is_some_and(|name| name.starts_with("odradek.dlq.")))
            .is_some()
        {}
    }
    letter
}
