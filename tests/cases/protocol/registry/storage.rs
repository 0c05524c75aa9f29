//! The topic `_schemas`: its guards, and the records that other registries write into it.

use anyhow::{Result, ensure};
use odradek_common::time::Timestamp;
use odradek_records::RecordBatchBuilder;
use odradek_tests::client::NewTopic;
use odradek_tests::wire::{error, now_ms, resource};
use odradek_tests::{Cluster, ensure_eq, wait_for};
use serde_json::{Value, json};

use super::{LIMIT, SCHEMAS, code_of, delete_for_good, one_broker, record, text_of};
use crate::monitoring::metrics::scraped;

/// Appends records as another registry would. An empty value is a tombstone.
fn append(cluster: &Cluster, records: &[(&str, &str)]) -> Result<()> {
    let mut builder = RecordBatchBuilder::new();
    for (key, value) in records {
        builder.append(Timestamp(now_ms()), Some(key.as_bytes()), (!value.is_empty()).then_some(value.as_bytes()));
    }
    cluster.client().produce_batch(SCHEMAS, 0, &builder.build()?).map(drop)
}

fn version(subject: &str, id: u32, text: &str) -> String {
    json!({"subject": subject, "version": 1, "id": id, "schema": text, "deleted": false}).to_string()
}

/// The keys whose last record has a value. Compaction leaves only these.
fn live_keys(cluster: &Cluster) -> Result<Vec<String>> {
    let mut keys = Vec::new();
    for line in cluster.cli().ok(&format!("consume {SCHEMAS} --from earliest -e --format %V:%k\\n"))?.lines() {
        let (size, key) = line.split_once(':').unwrap_or_default();
        keys.retain(|known| known != key);
        keys.extend(size.parse::<u32>().is_ok_and(|size| size > 0).then(|| key.to_owned()));
    }
    Ok(keys)
}

#[test]
fn records_of_another_registry_load_with_their_ids() {
    one_broker().set("odradek.metrics.listener", "127.0.0.1:0").run(|cluster| {
        cluster.client().create_topic(&NewTopic::new(SCHEMAS, 1, 1).config("cleanup.policy", "compact"))?;
        let invalid = r#"{"type":"record","name":"A","fields":[{"name":"a","type":"int","default":"x"}]}"#;
        // Karapace sorts the keys of a schema.
        let text = r#"{"title":"Note","type":"object"}"#;
        let sorted = json!({"subject": "sorted", "version": 1, "id": 9, "schemaType": "JSON", "schema": text});
        append(
            cluster,
            &[
                (r#"{"keytype":"NOOP","magic":0}"#, ""),
                (r#"{"subject":"old","version":1,"magic":0,"keytype":"SCHEMA"}"#, &version("old", 5, r#""int""#)),
                (r#"{"keytype":"SCHEMA","subject":"old","version":1,"magic":1}"#, &version("old", 5, r#""int""#)),
                ("no JSON", "at all"),
                (r#"{"keytype":"SCHEMA","subject":"sorted","version":1,"magic":1}"#, &sorted.to_string()),
                (r#"{"keytype":"SCHEMA","subject":"lax","version":1,"magic":1}"#, &version("lax", 8, invalid)),
                (r#"{"keytype":"CONFIG","subject":"lax","magic":0}"#, r#"{"compatibilityLevel":"FULL"}"#),
                (r#"{"keytype":"SCHEMA","subject":"gone","version":1,"magic":1}"#, &version("gone", 40, r#""null""#)),
                (r#"{"keytype":"SCHEMA","subject":"gone","version":1,"magic":1}"#, ""),
            ],
        )?;
        let registry = cluster.registry(1);
        ensure_eq!(registry.get("/subjects")?, json!(["lax", "old", "sorted"]));
        ensure_eq!(text_of(&registry, 8)?, json!(invalid));
        ensure_eq!(registry.get("/config/lax")?["compatibilityLevel"], json!("FULL"));
        ensure_eq!(registry.register("again", r#"{"type":"int"}"#)?, 5);
        ensure!(registry.register("new", &record("New", &[]))? > 40, "the id of a deleted schema is free again");

        let unsorted = json!({"schemaType": "JSON", "schema": r#"{"type":"object","title":"Note"}"#});
        ensure_eq!(registry.ok("POST", "/subjects/sorted/versions", unsorted)?["id"], json!(9));

        delete_for_good(&registry, "old")?;
        let mut left = live_keys(cluster)?;
        left.retain(|key| key.contains(r#""SCHEMA""#));
        ensure!(left.len() > 3 && !left.iter().any(|key| key.contains(r#""old""#)), "{left:?}");

        append(
            cluster,
            &[(r#"{"keytype":"SCHEMA","subject":"b","version":1,"magic":1}"#, &version("b", 5, "\"bytes\""))],
        )?;
        wait_for("the alarms", LIMIT, || {
            let scrape = scraped(cluster.broker(1))?;
            let count = scrape.lines().find_map(|line| line.strip_prefix("odradek_registry_foreign_records_total "));
            ensure!(count.is_some_and(|count| !count.starts_with('0')), "the count is {count:?}");
            let status = cluster.cli().run("status")?.text();
            ensure!(status.contains("another registry"), "{status}");
            Ok(Some(()))
        })?;
        ensure_eq!(text_of(&registry, 5)?, json!(r#""int""#), "an id keeps its first meaning");
        ensure!(cluster.broker(1).log_text().contains("registry.unreadable_records"), "the bad record is not reported");
        guards(cluster)
    });
}

fn guards(cluster: &Cluster) -> Result<()> {
    let mut client = cluster.client();
    let connection = client.connection(cluster.bootstrap())?;
    ensure!(connection.delete_topic(SCHEMAS)? != error::NONE, "DeleteTopics deletes the schemas");
    for policy in ["delete", "compact,delete"] {
        let (code, message) = connection.alter_config((resource::TOPIC, SCHEMAS), ("cleanup.policy", policy), false)?;
        ensure!(code != error::NONE && message.contains("registry"), "{policy}: {code} {message}");
    }
    for line in [
        "topic delete _schemas --execute",
        "records delete _schemas --before 3 --yes",
        "topic alter _schemas --partitions 2",
        "config unset topic/_schemas cleanup.policy",
    ] {
        cluster.cli().says(line, 1, "registry")?;
    }
    cluster.cli().ok("config set topic/_schemas segment.ms=1h")?;
    ensure_eq!(code_of(&cluster.registry(1), "GET", "/schemas/ids/8", Value::Null)?, 200);
    Ok(())
}

#[test]
fn the_leader_writes_an_overwritten_version_again() {
    one_broker().run(|cluster| {
        let key = r#"{"keytype":"SCHEMA","subject":"a","version":1,"magic":1}"#;
        let id = cluster.registry(1).register("a", r#""int""#)?;
        append(cluster, &[(key, &version("a", id, r#""long""#))])?;
        wait_for("the repair", LIMIT, || {
            let log = cluster.cli().ok(&format!("consume {SCHEMAS} --from earliest -e"))?;
            Ok((log.rfind(r#"\"int\""#) > log.rfind(r#"\"long\""#)).then_some(()))
        })
    });
}
