//! What a replay leaves out, letters about letters, and the console's replay with its alarm.

use odradek_tests::Cluster;
use rdkafka::producer::Producer;

use super::*;
use crate::protocol::transactions::{producer, send};

fn with_letters(more: &'static str, test: impl Fn(&Cluster, &Cli) -> Result<()>) {
    Spec::new(1, 1).small_internal_topics().run(|cluster| {
        let cli = cluster.cli();
        cli.ok("topic create jobs")?;
        cli.ok(&format!("topic create dlq.jobs -c {ACCEPTS_LETTERS}"))?;
        configure(&cli, "g", "dlq.jobs", more)?;
        test(cluster, &cli)
    });
}

#[test]
fn a_replay_writes_no_record_that_was_not_committed() {
    with_letters(COPIES, |cluster, cli| {
        let producer = producer(cluster, "jobs")?;
        let write = |value| {
            producer.begin_transaction()?;
            send(&producer, "jobs", 0, value)?;
            anyhow::Ok(producer.flush(LIMIT)?)
        };
        let reject = |count| {
            cli.ok("consume jobs --share g -n 1 --ack reject")?;
            letters(cli, "g", count).map(drop)
        };
        write("aborted before its letter")?;
        producer.abort_transaction(LIMIT)?;
        wait_said(cli, "txn list", 0, "CompleteAbort")?;
        reject(1)?;
        write("aborted after its letter")?;
        reject(2)?;
        producer.abort_transaction(LIMIT)?;
        write("committed")?;
        reject(3)?;
        producer.commit_transaction(LIMIT)?;
        write("open")?;
        reject(4)?;
        // Only its letter tells the fate of the first one.
        cli.ok("records delete jobs --before 1 --yes")?;
        let said = cli.run("dlq replay g --execute")?;
        said.expect(1, "transaction was aborted: 2 letters")?;
        said.expect(1, "is not known to have ended: 0:3.")?;
        ensure_eq!(cli.ok("consume jobs --from 7 -e --isolation read-uncommitted")?, "committed\n");
        Ok(())
    });
}

#[test]
fn a_job_that_has_failed_again_is_replayed_once() {
    with_letters("", |_, cli| {
        let twin = json!({"value": "same", "timestamp_ms": now_ms()});
        produce(cli, "jobs", [twin.clone(), twin])?;
        for round in 1..=3 {
            cli.ok("consume jobs --share g -n 2 --ack reject")?;
            letters(cli, "g", 2 * round)?;
            let report = cli.json("dlq replay g --new-timestamps --execute")?;
            ensure_eq!([&report["topics"]["jobs"]["records"], &report["repeated"]], [&json!(2), &json!(2 * round - 2)]);
        }
        Ok(())
    });
}

#[test]
fn a_large_job_is_compressed_or_named_and_a_refusal_says_where() {
    with_letters("", |_, cli| {
        let input =
            [json!({"key": "k", "value": "first"}), json!({"value": "x".repeat(2_400_000)}), json!({"value": "last"})];
        produce(cli, "jobs --compression zstd", input)?;
        cli.ok("consume jobs --share g -n 3 --ack reject")?;
        letters(cli, "g", 3)?;
        let originals = contents(cli, "jobs")?;
        cli.says("dlq replay g --execute", 0, "Replayed 3 records")?;
        ensure!(contents(cli, "jobs --from 3")? == originals, "the replayed records differ");

        cli.ok("topic create small -c max.message.bytes=200")?;
        cli.says("dlq replay g --to-topic small", 0, "even when compressed: 0:1.")?;
        cli.says("dlq replay g --to-topic small --execute", 1, "Replayed 2 records")?;
        // It refuses records without a key.
        cli.ok("topic create keyed -c cleanup.policy=compact")?;
        let said = cli.run("dlq replay g --to-topic keyed --execute")?;
        said.expect(1, "the record of letter 0:1 is not known to be written")?;
        said.expect(1, "name these letters: 0:1-").map(drop)
    });
}

#[test]
fn a_replay_into_another_topic_follows_its_partitioner() {
    with_letters("", |_, cli| {
        let keyed = || (0..12).map(|n| json!({"key": format!("k{n}"), "value": "v"}));
        produce(cli, "jobs", keyed())?;
        cli.ok("consume jobs --share g -n 12 --ack reject")?;
        letters(cli, "g", 12)?;
        cli.ok("topic create other -p 5")?;
        cli.says("dlq replay g --to-topic other", 0, "murmur2, which is a guess")?;
        produce(cli, "other --partitioner crc32", keyed())?;
        cli.says("dlq replay g --to-topic other --execute", 0, "Replayed 12 records")?;
        let found = records(cli, "other")?;
        let places = found.iter().map(|record| (record["key"].as_str(), record["partition"].as_i64()));
        ensure_eq!((found.len(), std::collections::BTreeSet::from_iter(places).len()), (24, 12));
        Ok(())
    });
}

#[test]
fn a_letter_gets_no_letter() {
    with_letters(COPIES, |_, cli| {
        produce(cli, "dlq.jobs", [json!({"value": "x"})])?;
        ensure!(cli.ok("consume dlq.jobs --share g -n 2 --ack reject")?.starts_with("x\nx\n"));
        wait_said(
            cli,
            "group why g",
            0,
            "caught up; 1 record dropped without a dead letter within 1 h; 1 dead letter",
        )?;
        ensure_eq!(records(cli, "dlq.jobs")?.len(), 2);
        Ok(())
    });
}

#[test]
fn the_console_raises_an_alarm_for_new_letters_and_replays_them() {
    with_letters(COPIES, |cluster, cli| {
        produce(cli, "jobs", [json!({"value": "<b>first"}), json!({"value": "second"})])?;
        cli.ok("consume jobs --share g -n 2 --ack reject")?;
        let console = Console::start(cluster, &["--interval", "200ms"])?;
        console.wait_for("/alarms", "has written 2 dead letters")?;
        let page = console.wait_for("/groups/group?name=g", "<b>first")?;
        console.confirm(&console.follow(&page, "Replay…")?, "")?.expect("Replayed 1 record.")?;
        let preview = console.follow(&page, "Replay all…")?;
        preview.expect("dlq replay g 0:0-1 --execute")?;
        ensure_eq!(cli.ok("consume jobs --share g -n 1 --ack reject")?, "second\n");
        letters(cli, "g", 3)?;
        console.confirm(&preview, "")?.expect("Replayed 2 records.")?;
        ensure_eq!(cli.ok("consume jobs --from 3 -e")?, "<b>first\nsecond\n");
        Ok(())
    });
}
