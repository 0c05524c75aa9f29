//! Apache Kafka's tools for share groups and streams groups.

use std::time::Duration;

use anyhow::ensure;
use odradek_tests::client::NewTopic;
use odradek_tests::java::example;
use odradek_tests::kafka::KafkaTools;
use odradek_tests::process::Process;
use odradek_tests::{Spec, ensure_eq, wait_for};
use rustix::process::Signal;

use super::kafka_tool_set::{CONFIGS, CONSOLE_CONSUMER, GROUPS, TOPICS, ToolSession};
use crate::values;

const SHARE_GROUPS: &str = "org.apache.kafka.tools.consumer.group.ShareGroupCommand";
const SHARE_CONSUMER: &str = "org.apache.kafka.tools.consumer.ConsoleShareConsumer";
const SHARE_PERFORMANCE: &str = "org.apache.kafka.tools.ShareConsumerPerformance";
const VERIFIABLE: &str = "org.apache.kafka.tools.VerifiableShareConsumer";
const STATE_FORMATTER: &str = "org.apache.kafka.tools.consumer.group.share.ShareGroupStateMessageFormatter";
const STREAMS_GROUPS: &str = "org.apache.kafka.tools.streams.StreamsGroupCommand";

const LIMIT: Duration = Duration::from_secs(60);

/// Repeats a command until it prints these words, with any blanks between them.
fn shows(session: &ToolSession<'_>, class: &str, line: &str, words: &str) -> anyhow::Result<()> {
    wait_for(line, LIMIT, || {
        let said = session.ok(class, line)?;
        ensure!(said.split_whitespace().collect::<Vec<_>>().join(" ").contains(words), "`{words}` is missing:\n{said}");
        Ok(Some(()))
    })
}

#[test]
fn a_share_group_is_read_described_reset_and_deleted() {
    let Some(tools) = KafkaTools::new() else { return };
    Spec::new(1, 1).small_internal_topics().run(|cluster| {
        let session = ToolSession::start(&tools, cluster)?;
        let mut client = cluster.client();
        client.create_topic(&NewTopic::new("jobs", 1, 1))?;
        client.produce("jobs", 0, &["one", "two", "three"].map(Vec::from))?;
        session.ok(CONFIGS, "--alter --group workers --add-config share.auto.offset.reset=earliest")?;
        let consume =
            "--topic jobs --group workers --timeout-ms 30000 --formatter-property print.delivery=true --max-messages";
        session.says(SHARE_CONSUMER, &format!("{consume} 3 --release"), "Delivery:1\tthree\n")?;
        session.says(
            SHARE_CONSUMER,
            &format!("{consume} 3"),
            "Delivery:2\tone\nDelivery:2\ttwo\nDelivery:2\tthree\n",
        )?;
        client.produce("jobs", 0, &["four".into()])?;
        session.says(SHARE_CONSUMER, &format!("{consume} 1 --reject"), "Delivery:1\tfour\n")?;
        shows(&session, GROUPS, "--list --share", "workers Share share")?;
        shows(&session, SHARE_GROUPS, "--list --state", "workers Empty")?;
        shows(&session, SHARE_GROUPS, "--describe --group workers --state", "(1) Empty 0")?;
        shows(&session, SHARE_GROUPS, "--describe --group workers", "workers jobs 0 4 0")?;

        session.ok(SHARE_GROUPS, "--reset-offsets --group workers --topic jobs --to-offset 1 --execute")?;
        shows(&session, SHARE_GROUPS, "--describe --group workers", "workers jobs 0 1 3")?;
        session.says(SHARE_CONSUMER, &format!("{consume} 1"), "Delivery:1\ttwo\n")?;
        let stored = client.end_offset("__share_group_state", 0)?;
        let dump = format!(
            "--topic __share_group_state --partition 0 --offset 0 --max-messages {stored} --formatter {STATE_FORMATTER}"
        );
        let said = session.says(CONSOLE_CONSUMER, &dump, r#""startOffset":1"#)?;
        ensure_eq!(said.matches(r#""groupId":"workers""#).count() as i64, stored, "{said}");

        session.says(SHARE_GROUPS, "--delete-offsets --group workers --topic jobs", "Successful")?;
        session.says(SHARE_GROUPS, "--describe --group workers", "no offset information")?;
        session.says(SHARE_GROUPS, "--delete --group workers", "was successful")?;
        ensure_eq!(session.ok(SHARE_GROUPS, "--list")?.trim(), "");
        Ok(())
    });
}

#[test]
#[ignore = "long: Apache Kafka"]
fn the_verifiable_and_the_measuring_share_consumer_read_all_records() {
    const RECORDS: usize = 1_000;
    let Some(tools) = KafkaTools::new() else { return };
    Spec::new(1, 1).small_internal_topics().run(|cluster| {
        let session = ToolSession::start(&tools, cluster)?;
        let mut client = cluster.client();
        client.create_topic(&NewTopic::new("verified", 1, 1))?;
        for batch in values("job", RECORDS, 20).chunks(100) {
            client.produce("verified", 0, batch)?;
        }
        let line = "--topic verified --group-id verifier --offset-reset-strategy earliest --acknowledgement-mode sync";
        let mut command = tools.command(VERIFIABLE, &["--bootstrap-server", cluster.bootstrap()]);
        command.args(line.split(' '));
        let log = tempfile::NamedTempFile::new()?;
        let _verifier = Process::start(command, log.path())?;
        wait_for("all acknowledgements", LIMIT, || {
            let said = std::fs::read_to_string(log.path())?;
            for name in ["records_consumed", "offsets_acknowledged"] {
                let events = said.lines().filter_map(|line| serde_json::from_str::<serde_json::Value>(line).ok());
                let good = events.filter(|event| event["name"] == name && event["success"] != false);
                ensure_eq!(good.filter_map(|event| event["count"].as_u64()).sum::<u64>(), RECORDS as u64, "{said}");
            }
            Ok(Some(()))
        })?;
        shows(&session, SHARE_GROUPS, "--describe --group verifier --members", "verified:0")?;

        session.ok(CONFIGS, "--alter --group measured --add-config share.auto.offset.reset=earliest")?;
        let line = format!("--topic verified --group measured --num-records {RECORDS} --timeout 30000");
        session.says(SHARE_PERFORMANCE, &line, &format!(", {RECORDS}, ")).map(drop)
    });
}

#[test]
#[ignore = "long: Apache Kafka"]
fn a_streams_group_is_described_reset_and_deleted() {
    let Some((tools, mut application)) = KafkaTools::new().zip(example("streams")) else { return };
    Spec::new(1, 1).small_internal_topics().run(|cluster| {
        let session = ToolSession::start(&tools, cluster)?;
        let mut client = cluster.client();
        for topic in ["lines", "counts"] {
            client.create_topic(&NewTopic::new(topic, 1, 1))?;
        }
        client.produce("lines", 0, &["to be", "or not"].map(Vec::from))?;
        let state = tempfile::tempdir()?;
        application.args([
            cluster.bootstrap(),
            "group.protocol=streams",
            &format!("state.dir={}", state.path().display()),
        ]);
        let mut instance = Process::start(application, &state.path().join("log"))?;
        let group_shows =
            |line: &str, words| shows(&session, STREAMS_GROUPS, &format!("--group word-count {line}"), words);
        shows(&session, STREAMS_GROUPS, "--list --state", "word-count Stable")?;
        shows(&session, GROUPS, "--list --streams", "word-count Streams streams")?;
        group_shows("--describe --state", "Stable 1")?;
        group_shows("--describe --members", "ACTIVE: 0:[0]; 1:[0];")?;
        group_shows("--describe --offsets", "word-count lines 0 0")?;
        group_shows("--describe --topology", "(stores: [words])")?;

        instance.signal(Signal::TERM)?;
        instance.wait(LIMIT)?;
        group_shows("--describe --state", "Empty 0")?;
        group_shows("--reset-offsets --input-topic lines --to-offset 1 --execute", "word-count lines 0 1")?;
        group_shows("--reset-offsets --input-topic lines --to-current --dry-run", "word-count lines 0 1")?;
        group_shows("--delete-offsets --input-topic lines", "Successful")?;
        session.says(TOPICS, "--list", "word-count-words-changelog")?;
        group_shows("--delete --delete-all-internal-topics", "was successful")?;
        let left = session.ok(TOPICS, "--list")? + &session.ok(GROUPS, "--list")?;
        ensure!(!left.contains("word-count"), "{left}");
        Ok(())
    });
}
