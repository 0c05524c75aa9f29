//! The console's pages of topics: each action is made over HTTP, and verified with a Kafka client.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use odradek_tests::client::{Client, NewTopic};
use odradek_tests::console::{Console, WebPage, url};
use odradek_tests::kafka::{KafkaNode, KafkaTools};
use odradek_tests::wire::{Batch, now_ms};
use odradek_tests::{Spec, ensure_eq, real, wait_for};
use rdkafka::admin::{AdminClient, AdminOptions, ResourceSpecifier};
use rdkafka::client::DefaultClientContext;
use rdkafka::consumer::{BaseConsumer, CommitMode, Consumer};
use rdkafka::{Offset, TopicPartitionList};

use crate::values;

pub const LIMIT: Duration = Duration::from_secs(60);
const MINUTE_MS: i64 = 60_000;
const ODD_GROUP: &str = "<script>alert('\u{202e}=cmd|\"')</script>";

#[test]
fn topics_are_created_changed_emptied_and_deleted() {
    Spec::new(1, 2).set("offsets.topic.replication.factor", 1).set("offsets.topic.num.partitions", 1).run(|cluster| {
        let console = Console::start(cluster, &["--interval", "500ms"])?;
        manages_topics(&console, cluster.bootstrap())?;
        changes_replicas(&console, &mut cluster.client())
    });
}

#[test]
#[ignore = "long: Apache Kafka"]
fn topics_and_brokers_of_apache_kafka_are_managed_too() -> Result<()> {
    let Some(tools) = KafkaTools::new() else { return Ok(()) };
    let _permit = odradek_tests::cluster::Permit::take();
    let kafka = KafkaNode::start(&tools, &[("auto.leader.rebalance.enable", "false")])?;
    let console = Console::start_at(&kafka.bootstrap, &["--interval", "500ms"])?;
    manages_topics(&console, &kafka.bootstrap)?;
    let _second = kafka.join(&tools, 2)?;
    console.wait_for("/cluster", "2 brokers serve")?.expect("This is Apache Kafka")?;
    console.get("/cluster/decommission?id=2")?.expect("Apache Kafka has no decommission")?;
    changes_replicas(&console, &mut Client::new(&kafka.bootstrap))?;
    super::cluster::manages_brokers(&console, &kafka.bootstrap)
}

fn manages_topics(console: &Console, bootstrap: &str) -> Result<()> {
    let mut client = Client::new(bootstrap);
    creates(console, &mut client, bootstrap)?;
    // Ten records are 210 minutes old, and ten are new.
    let old = values("old", 10, 100);
    client.produce_batch(
        "orders",
        0,
        &Batch { timestamp_ms: now_ms() - 210 * MINUTE_MS, ..Batch::of(&old) }.encode(),
    )?;
    client.produce("orders", 0, &values("new", 10, 100))?;
    commit(bootstrap, "billing", 4)?;
    commit(bootstrap, ODD_GROUP, 12)?;
    changes_configs(console, bootstrap)?;
    adds_partitions_and_empties(console, &mut client)?;
    lists_and_deletes_many(console, &mut client, bootstrap)?;
    deletes_only_the_previewed_topic(console, &mut client)?;
    guards_internal_topics(console)?;
    let audit = console.audit()?.join("\n");
    for action in ["create", "alter_config", "add_partitions", "empty", "delete"] {
        ensure!(audit.contains(&format!("action=topic.{action} outcome=done")), "no {action} in {audit}");
    }
    Ok(())
}

fn creates(console: &Console, client: &mut Client, bootstrap: &str) -> Result<()> {
    let form = console.follow(&console.get("/topics")?, "New topic")?;
    for (fields, problem) in [
        (&[("name", "<script>'\u{202e}")][..], "INVALID_TOPIC"),
        (&[("name", "orders"), ("replicas", "9")], "INVALID_REPLICATION_FACTOR"),
        (&[("name", "orders"), ("partitions", "0")], "Enter a number from 1"),
        (&[("name", "orders"), ("configs", "retention.mss=1")], "did you mean retention.ms"),
        (&[("name", "orders"), ("configs", "retention.ms=1GiB")], "takes a duration"),
    ] {
        let refused = console.submit(&form, "Preview", fields)?;
        ensure!(refused.expect(problem)?.status == 400 && !refused.body.contains("<script>'"), "{refused}");
    }
    let fields = [("name", "orders"), ("partitions", "2"), ("replicas", "1"), ("configs", "retention.ms=30d\r\n")];
    let preview = console.submit(&form, "Preview", &fields)?;
    preview.expect("2 partitions with 1 replica each")?.expect("Records stay for 30 days")?;
    ensure_eq!(partitions(client, "orders")?, 0, "a preview creates nothing");
    console.confirm(&preview, "")?.expect("orders is empty")?;
    await_partitions(client, "orders", 2)?;
    await_config(bootstrap, ResourceSpecifier::Topic("orders"), "retention.ms", Some("2592000000"))?;

    // The name looks like a flag.
    let preview = console.submit(&form, "Preview", &[("name", "-x"), ("partitions", "3"), ("replicas", "1")])?;
    console.run(&preview.command()?)?;
    await_partitions(client, "-x", 3)?;
    console.run(&console.wait_for("/topics/delete?name=-x", "Delete -x")?.command()?)?;
    await_partitions(client, "-x", 0)
}

fn changes_configs(console: &Console, bootstrap: &str) -> Result<()> {
    let page = console.wait_for("/topics/topic?name=orders", "holds 20 records")?;
    let row = row_of(&page, "retention.ms")?;
    ensure!(row[0].contains("The age at which") && row[1..4] == ["30d", "7d", "this topic"], "{row:?}");

    let form = console.get("/topics/settings?name=orders&config=retention.ms")?;
    let preview = previewed(console, &form, &[("value", "90m")], "2 hours that billing has not read are deleted")?;
    preview.expect("6 records")?.expect("Up to 10 records are deleted")?;
    console.confirm(&preview, "order")?.expect("The name does not match")?;
    console.submit(&form, "Preview", &[("value", "soon")])?.expect("INVALID_CONFIG")?;
    ensure_eq!(console.submit(&form, "Preview", &[("value", &"9".repeat(5_000_000))])?.status, 413, "5 MB are refused");
    let orders = ResourceSpecifier::Topic("orders");
    await_config(bootstrap, orders, "retention.ms", Some("2592000000"))?;

    let preview = console.submit(&form, "Preview", &[("value", "14d")])?;
    preview.expect("No present record is deleted")?.expect("From 30d to 14d")?;
    console.confirm(&preview, "")?.expect("Changed retention.ms")?;
    await_config(bootstrap, orders, "retention.ms", Some("1209600000"))?;
    let preview = console.wait_for("/topics/settings?name=orders&config=retention.ms&reset=yes", "From 14d to 7d")?;
    console.confirm(&preview, "")?;
    await_config(bootstrap, orders, "retention.ms", Some("604800000"))?;
    console.wait_for(&preview.path, "no value of its own")?;

    // The topic now inherits the brokers' retention.
    let form = console.get("/cluster/settings?config=log.retention.ms")?;
    previewed(console, &form, &[("value", "90m")], "2 hours that billing has not read are deleted")?;
    let form = console.get("/topics/settings?name=orders&config=max.message.bytes")?;
    console.run(&previewed(console, &form, &[("value", "2KiB")], "Batches above 2 KiB are refused")?.command()?)?;
    await_config(bootstrap, orders, "max.message.bytes", Some("2048"))
}

fn adds_partitions_and_empties(console: &Console, client: &mut Client) -> Result<()> {
    let page = console.get("/topics/topic?name=orders")?;
    let form = console.follow(&page, "Add partitions")?;
    console.submit(&form, "Preview", &[("partitions", "2")])?.expect("Enter a number above 2")?;
    let preview = previewed(console, &form, &[("partitions", "4")], "50 % of the keys change their partition")?;
    console.confirm(&preview, "orders")?.expect("has 4 partitions")?;
    await_partitions(client, "orders", 4)?;
    console.run(&previewed(console, &form, &[("partitions", "5")], "from 4 to 5")?.command()?)?;
    await_partitions(client, "orders", 5)?;

    let preview = console.wait_for(&page.link("Empty")?, "Up to 20 records are deleted")?;
    preview.expect("that billing has not read are deleted")?.expect("16 records")?.expect("<script>alert(")?;
    ensure!(!preview.body.contains("<script>alert") && !preview.body.contains('\u{202e}'), "{}", preview.body);
    client.produce("orders", 0, &values("later", 3, 100))?;
    console.confirm(&preview, "orders")?.expect("Emptied 5 partitions")?;
    ensure_eq!(first_offset(client)?, 20, "the records from after the preview stay");
    console.run(&preview.command()?)?;
    ensure_eq!(first_offset(client)?, 23, "the command deletes the present records");
    Ok(())
}

fn lists_and_deletes_many(console: &Console, client: &mut Client, bootstrap: &str) -> Result<()> {
    for (name, partitions) in [("test-a", 1), ("test-b", 3), ("test-c", 2)] {
        client.create_topic(&NewTopic::new(name, partitions, 1))?;
    }
    console.wait_for("/topics", "test-c")?;
    for (query, expected) in [
        ("q=TEST&sort=partitions", &["test-b", "test-c", "test-a"][..]),
        ("q=*-b", &["test-b"]),
        ("q=%3Cscript%3E", &[]),
        ("show=internal", &["__consumer_offsets"]),
    ] {
        let rows = console.get(&format!("/topics?{query}"))?.rows();
        // A topic's own configs follow its name.
        let names = rows.iter().filter_map(|row| row[0].split(' ').next());
        ensure!(names.eq(expected.iter().copied()), "{query}: {rows:?}");
    }
    console.wait_for("/topics?show=internal", "cleanup.policy compact")?;
    let list = console.get("/topics?q=test-*")?;
    console.submit(&list, "Delete", &[])?.expect("Select at least one topic")?;
    let names = console.submit(&list, "Change a config", &[("name", "test-a"), ("name", "test-b")])?;
    let form = console.submit(&names, "Next", &[("config", "segment.bytes")])?;
    console.confirm(&console.submit(&form, "Preview", &[("value", "16MiB")])?, "")?.expect("of 2 topics")?;
    await_config(bootstrap, ResourceSpecifier::Topic("test-b"), "segment.bytes", Some("16777216"))?;
    console.confirm(&console.follow(&list, "Delete all")?, "3 topics")?.expect("Deleted 3 topics")?;
    ["test-a", "test-b", "test-c"].into_iter().try_for_each(|name| await_partitions(client, name, 0))
}

fn deletes_only_the_previewed_topic(console: &Console, client: &mut Client) -> Result<()> {
    let preview = console.get("/topics/delete?name=orders")?;
    delete(client, "orders")?;
    client.create_topic(&NewTopic::new("orders", 1, 1))?;
    console.wait_for("/topics/topic?name=orders", "1 partition with")?;
    let again = console.confirm(&preview, "orders")?;
    ensure!(again.status == 409 && partitions(client, "orders")? == 1, "{again}");
    console.confirm(&again, "orders")?.expect("Deleted orders")?;
    await_partitions(client, "orders", 0)?;
    let missing = console.get(&url("/topics/topic", &[("name", "../<b>")]))?;
    ensure!(missing.expect("There is no topic ../<b>")?.status == 404, "{missing}");
    Ok(())
}

fn guards_internal_topics(console: &Console) -> Result<()> {
    let policy = console.get("/topics/settings?name=__consumer_offsets&config=cleanup.policy")?;
    let deletion = console.get("/topics/delete?name=__consumer_offsets")?;
    for refused in [
        &deletion,
        &console.get("/topics/empty?name=__consumer_offsets")?,
        &console.post("/topics/partitions?name=__consumer_offsets", &[("partitions", "99")])?,
        &console.submit(&policy, "Preview", &[("value", "delete")])?,
    ] {
        ensure!(!refused.expect("internal topic")?.body.contains("_ticket"), "{refused}");
    }
    let forced = console.follow(&deletion, "Delete it anyway")?;
    ensure!(forced.body.contains("_ticket") && forced.command()?.contains("--force"), "{forced}");
    Ok(())
}

fn changes_replicas(console: &Console, client: &mut Client) -> Result<()> {
    client.create_topic(&NewTopic::assigned("copied", &[&[1], &[1], &[1]]).config("min.insync.replicas", 2))?;
    let form = console.wait_for("/topics/replicas?name=copied", "Each partition has 1 replica")?;
    console.submit(&form, "Preview", &[("replicas", "3")])?.expect("INVALID_REPLICATION_FACTOR")?;
    console.confirm(&previewed(console, &form, &[("replicas", "2")], "3 new replicas copy")?, "")?;
    (0..3).try_for_each(|partition| client.wait_isr("copied", partition, &[1, 2]).map(drop))?;
    let preview = previewed(console, &form, &[("replicas", "1")], "3 partitions fall below min.insync.replicas")?;
    console.run(&preview.command()?)?;
    wait_for("each partition has one replica", LIMIT, || {
        let topic = client.metadata(Some(&["copied"]))?.topics.remove("copied").context("the topic")?;
        Ok(topic.partitions.values().all(|partition| partition.replicas.len() == 1).then_some(()))
    })
}

/// Submits a form until its preview has this text. The console's figures may lag on a busy machine.
pub fn previewed(console: &Console, form: &WebPage, fields: &[(&str, &str)], text: &str) -> Result<WebPage> {
    let button = if form.text().contains("Show the plan") { "Show the plan" } else { "Preview" };
    wait_for("the preview has its effect", LIMIT, || {
        let preview = console.submit(form, button, fields)?;
        preview.expect(text)?;
        Ok(Some(preview))
    })
}

/// The row of a table that begins with this word.
pub fn row_of(page: &WebPage, word: &str) -> Result<Vec<String>> {
    let row = page.rows().into_iter().find(|row| row[0].split(' ').next() == Some(word));
    row.with_context(|| format!("no row {word} on {page}"))
}

/// Waits until librdkafka reads this value of a config.
pub fn await_config(bootstrap: &str, owner: ResourceSpecifier<'_>, name: &str, value: Option<&str>) -> Result<()> {
    let admin: AdminClient<DefaultClientContext> = real::config(bootstrap).create()?;
    wait_for(&format!("{name} is {value:?}"), LIMIT, || {
        let described = real::block_on(admin.describe_configs([&owner], &AdminOptions::new()))?.remove(0)?;
        let found = described.get(name).and_then(|entry| entry.value.as_deref());
        ensure!(found == value, "it is {found:?}");
        Ok(Some(()))
    })
}

fn commit(bootstrap: &str, group: &str, offset: i64) -> Result<()> {
    let consumer: BaseConsumer = real::config(bootstrap).set("group.id", group).create()?;
    let mut offsets = TopicPartitionList::new();
    offsets.add_partition_offset("orders", 0, Offset::Offset(offset))?;
    wait_for("the offset is committed", LIMIT, || Ok(Some(consumer.commit(&offsets, CommitMode::Sync)?)))
}

fn delete(client: &mut Client, topic: &str) -> Result<()> {
    let (_, address) = client.leader(topic, 0)?;
    ensure_eq!(client.connection(&address)?.delete_topic(topic)?, 0, "{topic} is deleted");
    await_partitions(client, topic, 0)
}

fn first_offset(client: &mut Client) -> Result<i64> {
    let found = client.at_leader("orders", 0, |connection| {
        let (code, _, offset, _) = connection.list_offset("orders", 0, -2)?;
        Ok((code, offset))
    })?;
    Ok(found.1)
}

/// 0 for a topic that does not exist.
fn partitions(client: &mut Client, topic: &str) -> Result<usize> {
    Ok(client.metadata(None)?.topics.get(topic).map_or(0, |topic| topic.partitions.len()))
}

fn await_partitions(client: &mut Client, topic: &str, count: usize) -> Result<()> {
    wait_for(&format!("{topic} has {count} partitions"), LIMIT, || {
        Ok((partitions(client, topic)? == count).then_some(()))
    })
}
