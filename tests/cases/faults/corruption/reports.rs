//! How corruption and scrubs appear in `status`, `topic verify`, the metrics, the console and its alarms.

use std::fs;

use anyhow::{Context, ensure};
use odradek_common::time::Timestamp;
use odradek_records::RecordBatchBuilder;
use odradek_tests::client::NewTopic;
use odradek_tests::console::Console;
use odradek_tests::secure::{Login, Security};
use odradek_tests::wire::batches;
use odradek_tests::{Cli, Spec, ensure_eq, wait_for};

use super::damage::{Damage, overwrite, segments};
use super::{LIMIT, fill, offer_leadership, wait_whole, with_scrub, without_scrub};
use crate::monitoring::metrics::wait_value;

#[test]
fn every_report_names_the_disk_until_it_is_repaired_and_afterwards() {
    without_scrub(2).set("odradek.repair.partitions.per.day", 0).run(|cluster| {
        let cli = cluster.cli();
        let broker = cluster.broker(1);
        let disk = broker.data().display().to_string();
        let gauge = |name: &str| format!("odradek_log_directory_{name}{{logDirectory={disk}}}");
        fill(cluster, "orders", &[1, 2])?;
        cli.says("topic verify orders", 0, "orders: all replicas are intact and equal; 2 replicas of 1 partition")?;
        Damage::FlippedBit.apply(&segments(cluster, 1, "orders", 0)?[3])?;
        let verified = cli.run("topic verify orders")?.expect(1, "orders: 1 replica is corrupt")?;
        ensure!(verified.contains(&disk) && verified.contains("offsets 400 to 439"), "{verified}");
        wait_for(
            "the whole replica leads",
            LIMIT,
            || Ok((cluster.client().leader("orders", 0)?.0 == 2).then_some(())),
        )?;

        // The mark outlasts a restart.
        broker.stop()?;
        broker.start()?;
        cluster.client().wait_isr("orders", 0, &[1, 2])?;
        cli.says("elect preferred orders", 1, "is corrupt")?;
        let status = cli.run("status")?.expect(1, "some data is under-replicated")?;
        ensure!(status.contains(&format!("{disk} of broker 1")) && status.contains("(orders-0)"), "{status}");
        wait_value(broker, &gauge("corrupt_replicas"), 1.0)?;
        let console = Console::start(cluster, &["--interval", "200ms"])?;
        console.wait_for("/", "A repair waits")?.expect("orders-0")?;
        console.get("/cluster/broker?id=1")?.expect("Corruption and repair")?.expect("orders-0")?;
        console.wait_for("/alarms", "has had 1 corrupt replica within a day")?;

        // One repair reaches this limit.
        cli.ok("config set brokers odradek.repair.partitions.per.day=1")?;
        wait_whole(cluster, "orders", &[1, 2])?;
        cli.says("status", 1, &format!("{disk} of broker 1 keeps failing"))?;
        console.wait_for("/", "keeps failing")?;
        wait_value(broker, &gauge("failing"), 1.0)?;
        cli.ok("config set brokers odradek.repair.partitions.per.day=10")?;
        let note = format!("note: broker 1 has repaired 1 corrupt replica in {disk}");
        wait_for("a note is left", LIMIT, || cli.says("status", 0, &note).map(Some))?;
        wait_value(broker, &gauge("corrupt_replicas"), 0.0)?;
        wait_value(broker, &gauge("repaired_replicas"), 1.0)
    });
}

#[test]
fn log_dirs_counts_the_segments_that_repairs_keep() {
    without_scrub(2).run(|cluster| {
        let cli = cluster.cli();
        let replaced_bytes = || -> anyhow::Result<Vec<Option<u64>>> {
            let listed = cli.json("broker log-dirs")?;
            let directories = listed["directories"].as_array().context("directories")?;
            Ok(directories.iter().map(|directory| directory["replaced_bytes"].as_u64()).collect())
        };
        fill(cluster, "repaired", &[1, 2])?;
        fill(cluster, "lost", &[1])?;
        ensure_eq!(replaced_bytes()?, [Some(0), Some(0)]);
        ensure!(!cli.ok("broker log-dirs")?.contains("Segments that repairs have replaced"), "a needless note");

        let mut damaged_bytes = 0;
        for topic in ["repaired", "lost"] {
            let segment = segments(cluster, 1, topic, 0)?.swap_remove(3);
            damaged_bytes += fs::metadata(&segment)?.len();
            Damage::FlippedBit.apply(&segment)?;
            cli.says(&format!("topic verify {topic}"), 1, "1 replica is corrupt")?;
            wait_for("the repair has ended", LIMIT, || cli.ok(&format!("topic verify {topic}")).map(Some))?;
        }
        ensure_eq!(replaced_bytes()?, [Some(damaged_bytes), Some(0)]);
        cli.says("broker log-dirs 1", 0, "Segments that repairs have replaced use another")?;

        cluster.broker(1).stop()?;
        cluster.broker(1).start()?;
        wait_for("the files count after a restart", LIMIT, || {
            ensure_eq!(replaced_bytes()?, [Some(damaged_bytes), Some(0)]);
            Ok(Some(()))
        })
    });
}

#[test]
fn the_time_of_the_last_scrub_is_shown_and_so_is_a_round_that_takes_too_long() {
    with_scrub(1).run(|cluster| {
        let cli = cluster.cli();
        fill(cluster, "orders", &[1])?;
        wait_for("a scrub has ended", LIMIT, || {
            cli.says("status", 0, "every disk was checked within the last").map(Some)
        })?;
        let listed = cli.json("broker log-dirs")?;
        ensure!(listed["directories"][0]["integrity"]["last_scrub_timestamp_ms"].as_i64() > Some(0), "{listed}");
        cli.ok("config set brokers odradek.scrub.bytes.per.second=1024")?;
        wait_for("a note on the slow round", LIMIT, || {
            cli.says("status", 0, "more than the scrub interval of 1 s").map(Some)
        })
    });
}

#[test]
fn valid_replicas_that_differ_are_reported_and_left_alone() {
    without_scrub(3).run(|cluster| {
        fill(cluster, "orders", &[1, 2, 3])?;
        let segment = segments(cluster, 3, "orders", 0)?.swap_remove(3);
        let bytes = fs::read(&segment)?;
        let mut batch = batches(&bytes)?.first().context("a batch")?.bytes.to_vec();
        let last = batch.len() - 2;
        batch[last] ^= 1;
        let checksum = crc32c::crc32c(&batch[21..]);
        batch[17..21].copy_from_slice(&checksum.to_be_bytes());
        overwrite(&segment, 0, &batch)?;
        cluster.broker(2).stop()?;
        cluster.client().wait_isr("orders", 0, &[1, 3])?;

        let verified = cluster.cli().run("topic verify orders")?;
        let text = verified.expect(1, "1 replica is different, 1 replica is unverified")?;
        ensure!(
            text.contains("differs from broker 1 at offset 360") && text.contains("broker 2 is not serving"),
            "{text}"
        );
        ensure_eq!(fs::read(&segment)?[..batch.len()], batch[..]);
        let refused = cluster.cli().run("topic verify orders --partition 1")?;
        ensure!(refused.code != Some(0) && refused.err.contains("orders has 1 partition, and no 1"), "{refused}");
        Ok(())
    });
}

#[test]
fn a_later_log_start_is_a_difference_unless_retention_explains_it() {
    let spec = without_scrub(2).set_broker(1, "log.retention.check.interval.ms", 3_600_000);
    spec.set_broker(2, "log.retention.check.interval.ms", 100).run(|cluster| {
        let cli = cluster.cli();
        fill(cluster, "orders", &[1, 2])?;
        cli.ok("config set topic/orders retention.bytes=50000")?;
        wait_for("only the follower applies retention", LIMIT, || {
            Ok((segments(cluster, 2, "orders", 0)?.len() < 6).then_some(()))
        })?;
        cli.ok("config unset topic/orders retention.bytes")?;
        wait_for("the difference is reported", LIMIT, || {
            cli.says(
                "topic verify orders",
                1,
                "differs from broker 1 at offset 0: the log of broker 2 starts at offset",
            )
            .map(Some)
        })?;
        cli.ok("config set topic/orders retention.bytes=50000")?;
        wait_for("retention explains it", LIMIT, || cli.says("topic verify orders", 0, "intact and equal").map(Some))
    });
}

#[test]
fn compacted_replicas_that_are_cleaned_to_different_points_are_equal() {
    let spec = without_scrub(3).set("log.cleaner.backoff.ms", 100).set_broker(2, "log.cleaner.enable", false);
    spec.run(|cluster| {
        let topic = NewTopic::assigned("prices", &[&[1, 2, 3]])
            .config("cleanup.policy", "compact")
            .config("internal.segment.bytes", 1_024)
            .config("min.cleanable.dirty.ratio", 0)
            .config("delete.retention.ms", 0);
        let mut client = cluster.client();
        client.create_topic(&topic)?;
        client.wait_isr("prices", 0, &[1, 2, 3])?;
        let mut put = |key: &str, value: Option<&str>| {
            let mut builder = RecordBatchBuilder::new();
            builder.append(Timestamp(1_700_000_000_000), Some(key.as_bytes()), value.map(str::as_bytes));
            builder.append(Timestamp(1_700_000_000_000), Some(b"filler"), Some(&[b'x'; 200]));
            client.produce_batch("prices", 0, &builder.build()?).map(drop)
        };
        let has = |broker, text: &str| -> anyhow::Result<bool> {
            let stored = segments(cluster, broker, "prices", 0)?.into_iter().map(fs::read);
            let stored = stored.collect::<Result<Vec<_>, _>>()?.concat();
            Ok(stored.windows(text.len()).any(|bytes| bytes == text.as_bytes()))
        };
        put("withdrawn", Some("price=1"))?;
        put("kept", Some("price=2"))?;
        put("withdrawn", None)?;
        wait_for("brokers 1 and 3 have dropped the tombstone", LIMIT, || {
            put("changing", Some("price=3"))?;
            Ok((!has(1, "withdrawn")? && !has(3, "withdrawn")?).then_some(()))
        })?;
        ensure!(has(2, "withdrawn")?, "broker 2 does not compact");
        // The others are compared with the leader.
        for replicas in ["1,2,3", "2,1,3"] {
            offer_leadership(cluster, "prices", replicas)?;
            cluster.cli().says("topic verify prices", 0, "all replicas are intact and equal; 3 replicas")?;
        }
        Ok(())
    });
}

#[test]
fn verify_needs_only_the_permission_to_read_the_topic() {
    Spec::new(1, 2).secured(Security::closed()).run(|cluster| {
        let cli_of = |user| cluster.secured().client_properties(&Login::certificate(user)).map(Cli::logged_in);
        let admin = cli_of("admin")?;
        let auditor = cli_of("auditor")?;
        admin.ok("topic create orders --assignment 1:2")?;
        admin.ok("perf produce orders --records 3 --record-bytes 10")?;
        let advice = "--operation read --topic orders";
        auditor.says("topic verify orders", 1, advice)?;
        admin.ok("acl grant auditor --operation describe --topic orders")?;
        wait_for("the topic is visible", LIMIT, || auditor.ok("topic offsets orders").map(Some))?;
        auditor.says("topic verify orders", 1, advice)?;
        admin.ok(&format!("acl grant auditor {advice}"))?;
        wait_for("the grant applies", LIMIT, || {
            auditor.says("topic verify orders", 0, "all replicas are intact and equal; 2 replicas").map(Some)
        })
    });
}
