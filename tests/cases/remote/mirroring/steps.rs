//! A move team by team, and what a preview says about the differences between both clusters.

use anyhow::{Result, ensure};
use odradek_tests::client::NewTopic;
use odradek_tests::real::{GroupMember, config};
use odradek_tests::secure::Security;
use odradek_tests::{Cluster, ensure_eq, wait_for};
use rdkafka::consumer::Consumer;
use serde_json::json;

use super::cutover::await_obstacle;
use super::logs::{move_to_store, tiered};
use super::{LIMIT, await_equal, await_status, create, small, with_clusters};
use crate::values;

fn create_filled(source: &Cluster, topic: &str, count: usize) -> Result<()> {
    source.client().create_topic(&NewTopic::new(topic, 1, 1))?;
    source.client().produce(topic, 0, &values(topic, count, 10)).map(drop)
}

fn reset(cluster: &Cluster, topic: &str, offset: i64) -> Result<()> {
    cluster.cli().ok(&format!("group reset-offsets g --topic {topic} --to-offset {offset} --execute")).map(drop)
}

fn next_record(cluster: &Cluster, topic: &str) -> Result<String> {
    cluster.cli().ok(&format!("consume {topic} --group g -n 1 --format %o"))
}

#[test]
fn a_group_that_moves_in_steps_keeps_its_place_in_each_partition() {
    with_clusters(small(1), small(1), |source, target| {
        let cli = target.cli();
        for topic in ["billing", "shop", "rehearsed"] {
            create_filled(source, topic, 100)?;
            reset(source, topic, 10)?;
        }
        create(target, source.bootstrap(), "*")?;
        await_status(target, "3 topics")?;
        cli.ok("mirror promote m --topics billing --quiet-for 100ms --execute")?;
        await_equal(source.bootstrap(), target.bootstrap(), "rehearsed")?;
        reset(target, "rehearsed", 20)?;
        let member = GroupMember::subscribe(config(target.bootstrap()).set("group.id", "g").create()?, &["billing"])?;
        wait_for("a member", LIMIT, || Ok(member.poll(LIMIT / 100).map(drop)))?;

        ["shop", "rehearsed"].into_iter().try_for_each(|topic| reset(source, topic, 90))?;
        cli.ok("mirror promote m --topics shop --quiet-for 100ms --execute")?;
        await_obstacle(target, "group_behind")?;
        let words = "group g consumes rehearsed-0 in this cluster, where it is at offset 20; the source has 90";
        cli.says("mirror promote m --quiet-for 100ms --wait 0 --execute", 1, words)?;
        cli.says("mirror promote m --quiet-for 100ms --accept-differences", 0, "is ready to promote")?;
        member.unsubscribe();
        drop(member);
        let remedy = "group reset-offsets g --topic rehearsed:0 --to-offset 90 --execute";
        cli.says("mirror promote m --quiet-for 100ms", 0, remedy)?;
        wait_for("an empty group", LIMIT, || cli.ok(remedy).map(Some))?;
        cli.ok("mirror promote m --quiet-for 100ms --execute")?;
        ensure_eq!([next_record(target, "shop")?.trim(), next_record(target, "rehearsed")?.trim()], ["90", "90"]);
        Ok(())
    });
}

#[test]
fn closing_the_source_leaves_the_moved_application_its_rights() {
    let secured = || small(1).secured(Security::beside_plaintext());
    with_clusters(secured(), secured(), |source, target| {
        let cli = target.cli();
        ["billing.orders", "shop"].into_iter().try_for_each(|topic| create_filled(source, topic, 1))?;
        source.cli().ok("acl grant bob --operation all --topic billing.orders --topic shop --group billing")?;
        create(target, source.bootstrap(), "*")?;
        await_status(target, "2 topics")?;
        cli.ok("mirror promote m --topics billing.* --quiet-for 100ms --execute")?;
        source.cli().ok("acl deny bob --operation all --topic billing.* --group billing --topic shop")?;
        await_status(target, "it could shut out the clients of promoted topics")?;
        for right in ["--operation write --topic billing.orders", "--operation read --group billing"] {
            cli.says(&format!("acl check bob {right}"), 0, "allowed")?;
        }
        cli.says("mirror promote m --quiet-for 100ms", 0, "if its only purpose was to close the source")?;
        cli.says("acl revoke bob --denied --topic shop", 0, "mirror m creates the ACLs that it has copied again")?;
        source.kill_all()?;
        wait_for("a status without the source", LIMIT, || {
            Ok((!cli.run("mirror status m")?.text().contains("it could shut out")).then_some(()))
        })?;
        cli.says("mirror failover m", 0, "it could shut out the clients of promoted topics")
    });
}

#[test]
fn records_that_only_the_source_has_are_named() {
    with_clusters(small(1), small(1).set("log.retention.check.interval.ms", 100), |source, target| {
        let cli = target.cli();
        create_filled(source, "orders", 570)?;
        create(target, source.bootstrap(), "orders")?;
        await_equal(source.bootstrap(), target.bootstrap(), "orders")?;
        cli.ok("config set topic/orders retention.ms=1")?;
        wait_for("the deletion", LIMIT, || cli.says("mirror verify m", 1, "1 partition is different").map(Some))?;
        cli.ok("config unset topic/orders retention.ms")?;
        source.client().produce("orders", 0, &values("late", 30, 10))?;
        wait_for("the rest", LIMIT, || Ok((target.client().end_offset("orders", 0)? == 600).then_some(())))?;

        let words = "only the source has the offsets 0 to 569";
        cli.says("mirror verify m", 1, words)?;
        cli.says("mirror verify m --last 30", 0, "1 partition is equal")?;
        cli.says("mirror promote m --quiet-for 100ms --wait 0 --execute", 1, words)?;
        cli.says("mirror failover m", 0, words)?;

        // The source's next check of its retention is minutes away.
        cli.ok("config set topic/orders retention.ms=-1")?;
        source.cli().ok("config set topic/orders retention.ms=1")?;
        cli.says("mirror verify m", 0, "570 offsets that only the source has, past its retention")?;
        source.cli().ok("config unset topic/orders retention.ms")?;
        cli.says("mirror promote m --quiet-for 100ms --accept-differences --execute", 0, words)
    });
}

#[test]
fn a_preview_names_tiered_records_other_defaults_and_skipped_topics() -> Result<()> {
    let store = tempfile::tempdir()?;
    let source = tiered(1, store.path()).set("log.message.timestamp.after.max.ms", 5_000);
    with_clusters(source, small(1).set("min.insync.replicas", 2), |source, target| {
        source.client().create_topic(&NewTopic::new("orders", 1, 1))?;
        create_filled(source, "__debezium-heartbeat", 1)?;
        (0..30).try_for_each(|_| source.client().produce("orders", 0, &values("old", 10, 10_000)).map(drop))?;
        move_to_store(source, 0)?;
        let creation = format!("mirror create m --source {} --topics * --dry-run", source.bootstrap());
        let planned = &target.cli().json(&creation)?["topics"][0];
        ensure_eq!(planned["tiered_offsets"], json!(300));
        ensure!((3_000_000..3_100_000).contains(&planned["tiered_bytes"].as_i64().unwrap_or(0)), "{planned}");
        let notes = [
            "the default of min.insync.replicas is 1 at the source and 2 here",
            "the default of message.timestamp.after.max.ms is 5000 at the source",
            "topic __debezium-heartbeat is not copied",
        ];
        let preview = target.cli().run(&creation)?;
        notes.iter().chain(&["about 2.9 MiB"]).try_for_each(|words| preview.expect(0, words).map(drop))?;
        create(target, source.bootstrap(), "*")?;
        let promotion = target.cli().run("mirror promote m")?;
        notes.iter().try_for_each(|words| promotion.expect(0, words).map(drop))
    });
    Ok(())
}
