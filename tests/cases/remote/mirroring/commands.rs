//! Mirrors as an operator meets them: the command line with its mistakes, the health judge, the alarm and the console's page.

use anyhow::{Result, ensure};
use odradek_tests::console::Console;
use odradek_tests::{Cli, Cluster, ensure_eq, wait_for};
use serde_json::json;

use super::{LIMIT, await_equal, await_status, create, small, with_clusters};

#[test]
fn a_mirror_is_operated_and_watched() {
    with_clusters(small(1), small(1), |source, target| {
        for topic in ["orders", "audit"] {
            source.cli().ok(&format!("topic create {topic} --partitions 1"))?;
            source.client().produce(topic, 0, &[b"one".to_vec(), b"two".to_vec()])?;
        }
        let cli = target.broker_cli();
        let console = Console::start(target, &[])?;
        create(target, source.bootstrap(), "* --dry-run")?;
        console.wait_for("/mirrors", "This cluster has no mirror")?;
        create(target, source.bootstrap(), "*")?;
        for topic in ["orders", "audit"] {
            await_equal(source.bootstrap(), target.bootstrap(), topic)?;
        }
        mistakes_are_explained(&cli, source.bootstrap())?;
        changes_are_shown(&cli, target)?;
        console.wait_for("/topics/topic?name=orders", "This topic is a copy")?;
        let page = console.wait_for("/mirrors", "has caught up")?;
        ensure!(console.run(&page.command()?)?.contains("mirror m is mirroring"));
        ensure_eq!(console.get("/mirrors?name=%3Cb%3E")?.expect("there is no mirror '<b>'")?.status, 404);
        a_stop_reaches_every_watcher(&cli, &console, source)?;

        cli.says("mirror promote m --quiet-for 0", 0, "Repeat with --execute")?;
        ensure_eq!(cli.json("topic describe orders")?["mirror"], json!({ "name": "m", "state": "mirroring" }));
        ensure_eq!(cli.json("mirror promote m --quiet-for 0 --execute")?["executed"], true);
        ensure_eq!(cli.json("topic describe orders")?["mirror"], json!(null));
        cli.says("mirror delete m", 0, "its topics stay")?;
        cli.says("mirrors", 0, "has no mirror")
    });
}

fn mistakes_are_explained(cli: &Cli, source: &str) -> Result<()> {
    for (line, code, words) in [
        ("create n --topics a", 2, "--source HOST:PORT"),
        ("create n --source 127.0.0.1 --topics a", 2, "--source"),
        ("create n --source SOURCE --topics .*", 2, "not regular expressions"),
        ("create n --source SOURCE --topics a|b", 2, "comma-separated"),
        ("create n --source SOURCE --topics Cargo.lock Cargo.toml", 2, "in quotes"),
        ("create n --source SOURCE --topics a --source-config absent.properties", 2, "absent.properties"),
        ("create m --source SOURCE --topics a", 5, "exists"),
        ("status M", 4, "did you mean m?"),
        ("verify absent", 4, "odradek mirror list"),
        ("alter m", 2, "--topics"),
        ("throttle m 0", 2, "or off"),
        ("resume m --topics orders", 2, "--truncate"),
        ("failover m --topics= --execute", 2, "names, or patterns"),
        ("delete m", 1, "force"),
    ] {
        cli.says(&format!("mirror {}", line.replace("SOURCE", source)), code, words)?;
    }
    Ok(())
}

fn changes_are_shown(cli: &Cli, target: &Cluster) -> Result<()> {
    for (change, shown) in [
        ("throttle m 2MiB/s", "2.0 MiB/s"),
        ("alter m --exclude-topics tmp-* --no-groups --no-acls", "topics *; without tmp-*; quotas\n"),
        ("alter m --exclude-topics= --acls", "topics *; ACLs; quotas\n"),
        ("pause m", "m is paused"),
    ] {
        cli.ok(&format!("mirror {change}"))?;
        await_status(target, shown)?;
    }
    cli.says("mirror promote m --execute --wait 0", 1, "nothing is promoted")?;
    cli.ok("mirror resume m")?;
    wait_for("a partition without lag", LIMIT, || {
        let row = cli.ok("mirror status m --partitions --topics ord* -o tsv")?;
        ensure!(row.starts_with("orders\t0\t1\t2\t2\t0\t"), "{row}");
        Ok(Some(()))
    })?;
    cli.says("mirror verify m", 0, "2 partitions are equal; 4 equal records")
}

fn a_stop_reaches_every_watcher(cli: &Cli, console: &Console, source: &Cluster) -> Result<()> {
    console
        .run(&format!("odradek console alarm add mirror --kind mirror --for 0s --dir {}", console.dir().display()))?;
    source.cli().ok("topic delete audit")?;
    wait_for("a finding", LIMIT, || cli.says("status", 1, "mirror m: ").map(Some))?;
    wait_for("a stop", LIMIT, || cli.says("mirror status m -o tsv", 1, "audit\tstopped").map(Some))?;
    console.wait_for("/metrics", r#"odradek_health{check="mirrors",verdict="bad"} 1"#)?;
    console.wait_for("/alarms/history", "firing")?;
    console.follow(&console.wait_for("/", "mirror needs attention")?, "Details")?.expect("audit stopped")?;

    cli.says("mirror failover m --topics audit --execute", 0, "has failed over 1 topic")?;
    console.wait_for("/alarms/history", "resolved").map(drop)
}
