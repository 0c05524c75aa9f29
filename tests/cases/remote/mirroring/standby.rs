//! A standby site: the guide's table as it is printed, and what a reversal takes.

use anyhow::{Context, Result, ensure};
use odradek_tests::client::NewTopic;
use odradek_tests::cluster::{bin_dir, repository};
use odradek_tests::secure::Security;
use odradek_tests::{Cluster, ensure_eq, wait_for};
use rdkafka::producer::Producer;
use serde_json::json;

use super::logs::{move_to_store, tiered};
use super::{LIMIT, await_equal, await_status, create, small, with_clusters};
use crate::administration::guide::{GuideReader, reader_bash};
use crate::protocol::transactions::{producer, read, send};

const TOPIC: &str = "orders";

fn write(cluster: &Cluster, topic: &str, value: &str) -> Result<i64> {
    cluster.client().produce(topic, 0, &[value.into()])
}

/// The situations of the guide's table, each with its commands.
fn standby_table() -> Result<Vec<(String, Vec<String>)>> {
    let page = std::fs::read_to_string(repository().join("docs/guide/standby.md"))?;
    let rows = page.lines().skip_while(|line| !line.starts_with("| ---")).skip(1);
    let rows = rows.map_while(|line| line.strip_prefix("| ")?.split_once(" | "));
    let commands = |cell: &str| cell.split('`').skip(1).step_by(2).map(str::to_owned).collect();
    Ok(rows.map(|(situation, cell)| (situation.to_owned(), commands(cell))).collect())
}

#[test]
fn the_guides_table_leads_to_the_west_and_back_twice() {
    let site = || small(1).secured(Security::beside_plaintext());
    with_clusters(site(), site(), |east, west| {
        let mut shell = GuideReader::start(reader_bash(&[]))?;
        shell.run(&format!("export PATH='{}':$PATH", std::fs::canonicalize(bin_dir())?.display()))?;
        for (name, cluster) in [("east", east), ("west", west)] {
            shell.run(&format!("odradek profile set {name} -b {}", cluster.bootstrap()))?;
        }
        let table = standby_table()?;
        ensure_eq!(table.len(), 5, "the test follows each row");
        let mut follow = |situation: &str| {
            let (_, commands) = table.iter().find(|(name, _)| name == situation).context(situation.to_owned())?;
            let real =
                |line: &String| line.replace("east1:9092", east.bootstrap()).replace("west1:9092", west.bootstrap());
            commands.iter().map(|line| shell.run(&real(line))).collect::<Result<String>>()
        };
        let may_read = |cluster: &Cluster, user| {
            anyhow::Ok(
                cluster
                    .cli()
                    .run(&format!("acl check {user} --operation read --topic orders"))?
                    .text()
                    .contains("allowed"),
            )
        };
        east.client().create_topic(&NewTopic::new(TOPIC, 1, 1))?;
        for user in ["stays", "first", "second"] {
            east.cli().ok(&format!("acl grant {user} --operation read --topic orders"))?;
        }
        follow("Set up the standby")?;
        let mut expected = Vec::new();
        for leaver in ["first", "second"] {
            write(east, TOPIC, "east")?;
            await_equal(east.bootstrap(), west.bootstrap(), TOPIC)?;
            east.kill_all()?;
            follow("The east has failed")?;
            let offset = write(west, TOPIC, "west")?;
            west.cli().ok(&format!("group reset-offsets billing --topic orders --to-offset {offset} --execute"))?;
            west.cli().ok(&format!("acl revoke {leaver} --topic orders --execute"))?;

            east.start_all()?;
            east.wait_served()?;
            write(east, TOPIC, "stray")?;
            let reversal = follow("The east is back, and becomes the standby")?;
            ensure!(reversal.contains("at 1 offset") && reversal.contains(&format!("User:{leaver}")), "{reversal}");
            follow("The applications return to the east")?;
            east.cli().says("consume orders --group billing -n 1 --format %o", 0, &offset.to_string())?;
            follow("The west becomes the standby again")?;
            expected.extend(["east", "west"]);
            await_equal(east.bootstrap(), west.bootstrap(), TOPIC)?;
            for cluster in [east, west] {
                ensure_eq!(read(cluster, TOPIC, 0, "read_committed")?, expected);
                ensure_eq!([may_read(cluster, "stays")?, may_read(cluster, leaver)?], [true, false]);
            }
        }
        Ok(())
    });
}

#[test]
fn a_reversal_lists_all_that_it_takes_and_leaves_out_a_tiered_tail() -> Result<()> {
    let store = tempfile::tempdir()?;
    with_clusters(tiered(1, store.path()), small(1), |east, west| {
        for topic in [TOPIC, "payments", "trimmed"] {
            east.client().create_topic(&NewTopic::new(topic, 1, 1))?;
            write(east, topic, "both")?;
        }
        let writer = producer(east, "writer")?;
        writer.begin_transaction()?;
        (0..100).try_for_each(|_| send(&writer, "payments", 0, "acknowledged"))?;
        writer.flush(LIMIT)?;
        create(west, east.bootstrap(), "*")?;
        for topic in [TOPIC, "payments", "trimmed"] {
            await_equal(east.bootstrap(), west.bootstrap(), topic)?;
        }
        west.cli().ok("mirror failover m --execute")?;
        west.cli().ok("records delete trimmed --before 1 --yes")?;
        writer.commit_transaction(LIMIT)?;
        wait_for("the marker", LIMIT, || Ok((east.client().end_offset("payments", 0)? == 102).then_some(())))?;
        write(east, TOPIC, "stray")?;
        move_to_store(east, 0)?;

        let reverse = format!("mirror reverse m --source {} --topics *", west.bootstrap());
        let plan = east.cli().json(&reverse)?;
        let outline =
            |list: &str| Vec::from_iter(["topic", "from_offset", "end_offset"].map(|name| &plan[list][0][name]));
        ensure_eq!(json!(outline("cuts")), json!(["payments", 101, 102]));
        ensure_eq!(json!(outline("uncommitted")), json!(["payments", 1, 101]));
        ensure_eq!(json!(outline("starts")), json!(["trimmed", 0, 1]));
        let done = east.cli().run(&format!("{reverse} --execute"))?;
        done.expect(1, "the mirror skips 1 topic (orders)")?;
        done.expect(1, "aborted: 100 committed records")?;
        done.expect(
            1,
            "topic orders is left as it is: orders-0 cannot be truncated at offset 1, because it is tiered",
        )?;
        await_equal(west.bootstrap(), east.bootstrap(), "payments")?;
        ensure_eq!(read(east, "payments", 0, "read_committed")?, ["both"]);
        ensure_eq!(read(east, TOPIC, 0, "read_committed")?, ["both", "stray"]);

        await_status(east, "another topic has this name here")?;
        east.cli().ok("topic delete orders")?;
        await_equal(west.bootstrap(), east.bootstrap(), TOPIC).map(drop)
    });
    Ok(())
}
