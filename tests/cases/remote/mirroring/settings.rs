//! What the active controller follows beside records: topics, configs, ACLs and quotas, and a source that loses or hides them.

use anyhow::{Result, ensure};
use odradek_tests::cli::Cli;
use odradek_tests::client::NewTopic;
use odradek_tests::cluster::{format_storage, random_uuid};
use odradek_tests::secure::{Login, Security};
use odradek_tests::{Cluster, Spec, ensure_eq, wait_for};
use odradek_wire::FetchRequest;
use odradek_wire::fetch_request::{FetchPartition, FetchTopic};
use serde_json::json;

use super::{LIMIT, await_equal, await_status, create, small, with_clusters};
use crate::values;

/// Waits until a command's output has all of the first words, and none of the second.
fn await_output(cli: &Cli, line: &str, present: &[&str], absent: &[&str]) -> Result<()> {
    wait_for(&format!("`{line}` with {present:?} and without {absent:?}"), LIMIT, || {
        let text = cli.run(line)?.text();
        let has = |words: &&str| text.contains(words);
        ensure!(present.iter().all(has) && !absent.iter().any(has), "{text}");
        Ok(Some(()))
    })
}

fn write(cluster: &Cluster, topic: &str) -> Result<()> {
    cluster.client().produce(topic, 0, &values(topic, 3, 10)).map(drop)
}

fn create_filled(cluster: &Cluster, topic: &str) -> Result<()> {
    cluster.client().create_topic(&NewTopic::new(topic, 1, 1))?;
    write(cluster, topic)
}

/// The source's address and the settings of its user alice.
fn as_alice(source: &Cluster) -> Result<String> {
    let login = Login::scram("alice");
    let file = source.secured().client_properties(&login)?;
    Ok(format!("{} --source-config {}", source.secured().bootstrap(login.protocol), file.display()))
}

#[test]
fn topics_and_configs_follow_under_any_controller() {
    let target = Spec::new(3, 1).small_internal_topics();
    with_clusters(small(1).set("log.retention.hours", -1), target, |source, target| {
        let cli = target.cli();
        ["shop-orders", "shop-own", "other"].into_iter().try_for_each(|topic| create_filled(source, topic))?;
        create_filled(target, "shop-own")?;
        let creation = |source: &str| format!("mirror create m --source {source} --topics shop-*,typo");
        cli.says(&creation(target.bootstrap()), 1, "the id of this cluster")?;
        let plan = cli.json(&format!("{} --dry-run", creation(source.bootstrap())))?;
        let bytes =
            std::fs::metadata(source.broker(1).partition_dir("shop-orders-0").join(format!("{:020}.log", 0)))?.len();
        let sizes =
            json!({"name": "shop-orders", "partitions": 1, "bytes": bytes, "tiered_offsets": 0, "tiered_bytes": 0});
        ensure_eq!(plan["topics"], json!([sizes]));
        ensure_eq!([&plan["notes"][0]["topic"], &plan["notes"][1]["topic"]], ["shop-own", "typo"]);
        cli.says("mirror status m", 4, "no mirror m")?;

        cli.says(&creation(source.bootstrap()), 1, "the mirror skips 1 topic (shop-own)")?;
        await_status(target, "another topic has this name here")?;
        cli.ok("mirror alter m --exclude-topics shop-own")?;
        source.cli().ok("config set topic/shop-orders segment.ms=7000000 flush.ms=8000000")?;
        let describe = "topic describe shop-orders --output json";
        await_output(&cli, describe, &[r#""retention.ms":"-1""#, "7000000", "8000000"], &[])?;
        cli.ok("config set topic/shop-orders flush.ms=9000000")?;

        target.active_controller()?.kill()?;
        source.cli().ok("config unset topic/shop-orders segment.ms flush.ms")?;
        source.cli().ok("topic alter shop-orders --partitions 2")?;
        create_filled(source, "shop-later")?;
        await_output(&cli, describe, &["9000000"], &["segment.ms"])?;
        await_equal(source.bootstrap(), target.bootstrap(), "shop-later")?;
        ensure_eq!(await_equal(source.bootstrap(), target.bootstrap(), "shop-orders")?.len(), 2);
        await_output(&cli, "mirror list --output json", &[r#""problems":[]"#, r#""topic_count":2"#], &[])?;
        write(target, "shop-own")
    });
}

#[test]
fn what_the_source_loses_is_named_and_stays_here() {
    const TOPICS: [&str; 4] = ["deleted", "replaced", "overtaken", "moved"];
    with_clusters(small(1), small(1), |source, target| {
        let cli = target.cli();
        TOPICS.into_iter().try_for_each(|topic| create_filled(source, topic))?;
        create(target, source.bootstrap(), "*")?;
        TOPICS
            .into_iter()
            .try_for_each(|topic| await_equal(source.bootstrap(), target.bootstrap(), topic).map(drop))?;
        cli.ok("mirror failover m --topics moved --execute")?;
        target.broker(1).stop()?;
        for topic in ["moved", "overtaken", "overtaken"] {
            write(source, topic)?;
        }
        for line in ["records delete overtaken --before 6 --yes", "topic delete deleted", "topic delete replaced"] {
            source.cli().ok(line)?;
        }
        create_filled(source, "replaced")?;
        write(source, "replaced")?;
        target.broker(1).start()?;
        let findings = [
            "topic deleted has stopped, and keeps its records: it was deleted at the source",
            "`odradek mirror resume m` if the source has undeleted it",
            "topic replaced has stopped",
            "overtaken-0: the source deleted offsets 3 to 5",
            "topic moved is promoted, and the source has 3 records",
        ];
        await_output(&cli, "mirror status m", &findings, &[])?;
        await_output(&cli, "status", &["mirror m: topics have stopped"], &[])?;
        await_equal(source.bootstrap(), target.bootstrap(), "overtaken")?;

        source.kill_all()?;
        await_status(target, "the source does not answer")?;
        let other_id = random_uuid()?;
        for node in source.nodes() {
            std::fs::remove_dir_all(node.data())?;
            format_storage(&other_id, &node.config())?;
        }
        source.start_all()?;
        await_output(&cli, "mirror status m", &["the mirror has stopped", &other_id], &[])?;
        cli.says(&format!("mirror alter m --source {}", source.bootstrap()), 1, "another cluster")?;
        for (topic, start) in TOPICS.into_iter().zip([0, 0, 6, 0]) {
            ensure_eq!(target.client().read_all(topic, 0, start)?.len(), 3, "{topic}");
        }
        Ok(())
    });
}

#[test]
fn acls_and_quotas_follow_and_a_lost_permission_deletes_none() {
    let source = small(1).secured(Security::beside_plaintext());
    with_clusters(source, small(1).secured(Security::closed()), |source, target| {
        let user = |name| target.secured().client_properties(&Login::certificate(name)).map(Cli::logged_in);
        let cli = user("admin")?;
        let at_source = |lines: &[&str]| lines.iter().try_for_each(|line| source.cli().ok(line).map(drop));
        ["orders", "payroll"].into_iter().try_for_each(|topic| create_filled(source, topic))?;
        at_source(&[
            "acl grant alice --operation read --topic *",
            "acl grant bob --operation read --topic orders",
            "consume orders --group billing --from earliest --exit-at-end",
            "acl grant leaver --producer --topic orders",
            "acl grant boss --operation alter --cluster",
            "quota set --user bob producer_byte_rate=1MiB/s",
        ])?;
        cli.ok("acl grant bob --operation describe --cluster")?;
        let unread = ["ACLs cannot be read", "quotas cannot be read", "configs of topic orders cannot be read"];
        let creation = format!("mirror create m --source {} --topics *", as_alice(source)?);
        await_output(&cli, &format!("{creation} --dry-run"), &unread, &[])?;
        cli.says(&creation, 1, "the mirror skips 2 topics")?;
        await_output(&cli, "mirror status m", &unread, &[])?;
        cli.says("topic describe orders", 4, "no topic")?;

        at_source(&["acl grant alice --observer --cluster --topic * --group *"])?;
        await_output(&cli, "consume payroll --from earliest --exit-at-end", &["payroll-2"], &[])?;
        await_output(&cli, "group list", &["billing"], &[])?;
        await_output(&cli, "acl list", &["leaver"], &["boss"])?;
        await_output(&cli, "mirror status m", &["User:boss"], &unread)?;
        for (topic, code) in [("payroll", 0), ("__consumer_offsets", 1)] {
            let check = format!("acl check alice --operation read --topic {topic}");
            wait_for("the narrowed grant", LIMIT, || cli.says(&check, code, "").map(Some))?;
        }
        let bob = user("bob")?;
        await_output(&bob, "consume orders --from earliest --exit-at-end", &["orders-2"], &[])?;
        await_output(&bob, "consume payroll --exit-at-end", &["AUTHORIZATION_FAILED"], &[])?;
        at_source(&["acl revoke leaver --topic orders --execute"])?;
        await_output(&cli, "acl list", &["User:bob"], &["leaver"])?;

        at_source(&["acl deny alice --operation all --cluster --topic payroll"])?;
        await_output(&cli, "mirror status m", &["no longer shows topic payroll", unread[0], unread[1]], &["stopped"])?;
        await_output(&bob, "mirror status m", &["orders", "that you may not describe"], &["payroll"])?;
        cli.says("acl check bob --operation read --topic orders", 0, "allowed")?;
        cli.says("quota list", 0, "bob")
    });
}

#[test]
#[ignore = "long: takes minutes"]
fn acls_and_quotas_govern_the_tiered_records_of_a_source() -> Result<()> {
    let store = tempfile::tempdir()?;
    let tiered = small(1)
        .secured(Security::beside_plaintext())
        .set("remote.log.storage.system.enable", true)
        .set("odradek.remote.url", format!("file://{}", store.path().display()))
        .set("remote.log.manager.task.interval.ms", 100)
        .set("log.retention.check.interval.ms", 100);
    with_clusters(tiered, small(1), |source, target| {
        source.cli().ok(
            "topic create old -p 1 -r 1 -c remote.storage.enable=true -c local.retention.ms=1 -c segment.bytes=1048576",
        )?;
        source.cli().ok("acl grant alice --observer --cluster --topic * --group *")?;
        source.cli().ok("acl grant alice --operation read --topic old")?;
        source.cli().ok("quota set --user alice consumer_byte_rate=200000")?;
        (0..12).try_for_each(|_| source.client().produce("old", 0, &values("old", 10, 10_000)).map(drop))?;
        let first = source.broker(1).partition_dir("old-0").join(format!("{:020}.log", 0));
        wait_for("a segment that only the store has", LIMIT, || Ok((!first.exists()).then_some(())))?;

        let partitions = vec![FetchPartition { partition_max_bytes: 1 << 20, ..Default::default() }];
        let topics = vec![FetchTopic { topic: "old".into(), partitions, ..Default::default() }];
        let request = FetchRequest { replica_id: -1, max_wait_ms: 500, min_bytes: 1, topics, ..Default::default() };
        let fetch = |user| source.secured().call(1, &Login::scram(user), 12, &request);
        let denied = odradek_common::ErrorCode::TopicAuthorizationFailed.code();
        ensure_eq!(fetch("bob")?.responses[0].partitions[0].error_code, denied);
        wait_for("a throttled fetch", LIMIT, || Ok((fetch("alice")?.throttle_time_ms > 0).then_some(())))?;

        create(target, &as_alice(source)?, "old --allow-unprotected")?;
        await_equal(source.bootstrap(), target.bootstrap(), "old")?;
        await_status(target, "remote.storage.enable is not copied").map(drop)
    });
    Ok(())
}
