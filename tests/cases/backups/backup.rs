//! `odradek cluster backup`, `restore` and `diff`.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context, ensure};
use odradek_tests::Cli;
use odradek_tests::client::NewTopic;
use odradek_tests::cluster::repository;
use odradek_tests::process::{run, spawn};
use odradek_tests::secure::{Login, Security};
use odradek_tests::{Cluster, Spec, ensure_eq, wait_for};
use serde_json::{Value, json};

const LIMIT: Duration = Duration::from_secs(180);
const GOLDEN: &str = "common/client/src/backup/testdata/backup-1.jsonl";

fn spec(controllers: u16, brokers: u16) -> Spec {
    Spec::new(controllers, brokers).set("offsets.topic.replication.factor", 1).set("offsets.topic.num.partitions", 3)
}

/// A user's shell: a directory, and the flags that choose a cluster.
pub struct OperatorShell<'a> {
    dir: &'a Path,
    cli: Cli,
}

impl<'a> OperatorShell<'a> {
    fn new(cluster: &Cluster, dir: &'a Path) -> Self {
        Self { dir, cli: cluster.broker_cli() }
    }

    pub fn logged_in(cluster: &Cluster, dir: &'a Path, login: &Login) -> anyhow::Result<Self> {
        Ok(Self { dir, cli: cluster.secured().cli(login)? })
    }

    fn command(&self, line: &str) -> Command {
        let mut command = self.cli.command(&format!("--timeout 60 {line}"));
        command.current_dir(self.dir);
        command
    }

    /// Returns the output, with single blanks.
    pub fn says(&self, line: &str, exit: i32, words: &[&str]) -> anyhow::Result<String> {
        let ran = run(self.command(line), LIMIT)?;
        let said = ran.output.split_whitespace().collect::<Vec<_>>().join(" ");
        ensure!(ran.status.code() == Some(exit), "{line}: {}, not {exit}:\n{}", ran.status, ran.output);
        ensure!(words.iter().all(|word| said.contains(word)), "{line}: not all of {words:?}:\n{}", ran.output);
        Ok(said)
    }

    pub fn ok(&self, lines: &[&str]) -> anyhow::Result<()> {
        lines.iter().try_for_each(|line| self.says(line, 0, &[]).map(drop))
    }

    fn entries(&self, file: &str) -> anyhow::Result<Vec<Value>> {
        let text = fs::read_to_string(self.dir.join(file))?;
        let lines: Vec<Value> = text.lines().map(serde_json::from_str).collect::<Result<_, _>>()?;
        Ok(lines[1..lines.len() - 1].to_vec())
    }

    /// Writes a file that needs `--edited`.
    fn compose(&self, file: &str, entries: &[Value]) -> anyhow::Result<()> {
        let header = json!({"format": "odradek-backup", "version": 1, "cluster_id": "", "created": "", "metadata_offset": 0, "without": []});
        let end = json!({"type": "end", "crc32": ""});
        let lines = [&header].into_iter().chain(entries).chain([&end]).map(|line| format!("{line}\n"));
        Ok(fs::write(self.dir.join(file), lines.collect::<String>())?)
    }
}

#[test]
fn a_secured_cluster_is_restored_onto_fewer_brokers() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let dir = dir.path();
    fs::write(dir.join("password"), "carol-secret")?;
    let carol = Login::scram("carol").with_password("carol-secret");
    spec(1, 3).secured(Security::closed()).run(|cluster| {
        let admin = OperatorShell::logged_in(cluster, dir, &Login::certificate("admin"))?;
        admin.ok(&[
            "topic create orders -p 3 -r 3 -c retention.ms=1d",
            "topic create audit --assignment 3",
            "perf produce orders --records 30 --record-bytes 10",
            "group reset-offsets billing --topic orders --to-latest --execute",
            "config set brokers log.retention.ms=7200000",
            "config set group/billing consumer.session.timeout.ms=50000",
            "user create carol --password-file password",
            "acl grant carol --observer --cluster --topic * --group *",
            "quota set --user carol producer_byte_rate=1MiB/s",
        ])?;
        admin.says(
            "cluster backup all",
            0,
            &["2 topics (4 partitions)", "3 offsets of 1 group", "as safe as a password"],
        )?;
        ensure_eq!(fs::metadata(dir.join("all"))?.permissions().mode() & 0o777, 0o600);
        admin.says("cluster diff all", 0, &["agrees"])?;
        admin.says("cluster restore all", 1, &["not empty", "orders has received records"])?;

        let observer = OperatorShell::logged_in(cluster, dir, &Login::certificate("carol"))?;
        observer.says("cluster backup public", 1, &["lacks the permission ALTER", "--operation alter"])?;
        observer.says("cluster backup public --without secrets", 0, &["3 offsets"])?;
        ensure!(!fs::read_to_string(dir.join("public"))?.contains("stored_key"));
        observer.says("cluster restore public --merge --dry-run", 0, &["nothing of public is left"])?;
        observer.says(
            "cluster roll --command false --allow-unavailable --state-dir .",
            1,
            &["CLUSTER_AUTHORIZATION_FAILED"],
        )?;
        admin.ok(&["acl deny carol --operation describe --topic audit"])?;
        observer.says("cluster backup public --without secrets", 1, &["DESCRIBE on topic audit"])?;

        admin.ok(&["user password carol --password-file password", "config set topic/orders retention.ms=2d"])?;
        admin.ok(&["topic delete audit", "group reset-offsets billing --topic orders --to-earliest --execute"])?;
        let rows =
            ["topic audit - exists -", "topic orders retention.ms 86400000 172800000", "credential [hidden] [hidden]"];
        admin.says(
            "cluster diff all",
            1,
            &[rows[0], rows[1], rows[2], "offsets billing in orders partition", "acl DENY User:carol"],
        )?;
        let said =
            admin.says("cluster diff all --output json", 1, &[r#""same":false"#, r#""change":"only_in_file""#])?;
        let keys = admin
            .entries("all")?
            .into_iter()
            .filter_map(|entry| Some(entry["keys"]["stored_key"].as_str()?.to_owned()));
        let keys: Vec<String> = keys.collect();
        ensure!(!keys.is_empty() && !keys.iter().any(|key| said.contains(key)), "{said}");
        Ok(())
    });
    spec(1, 2).secured(Security::closed()).run(|cluster| {
        let admin = OperatorShell::logged_in(cluster, dir, &Login::certificate("admin"))?;
        admin.says("cluster backup all", 1, &["backup of another cluster", "--force"])?;
        admin.says("cluster restore all", 1, &["2 brokers", "orders", "--reduce-replicas"])?;
        admin.says("cluster restore all --reduce-replicas --dry-run", 0, &["would restore 2 topics", "lacks broker 3"])?;
        ensure!(!admin.says("topic list", 0, &[])?.contains("orders"));
        admin.says("cluster restore all --reduce-replicas --keep-offsets", 0, &["restored 2 topics", "keep their present passwords", "and are kept"])?;
        let said = admin.says("cluster diff all --without placement,users --output json", 1, &[])?;
        let only = json!([{"kind": "topic", "name": "orders", "change": "changed", "field": "replication factor", "file": "3", "cluster": "2"}]);
        ensure_eq!(serde_json::from_str::<Value>(&said)?["differences"], only, "{said}");
        // The password and the ACLs of the old cluster work.
        OperatorShell::logged_in(cluster, dir, &carol)?.says("group describe billing", 0, &["orders"])?;
        admin.says("cluster restore all --reduce-replicas", 0, &["nothing of all is left"]).map(drop)
    });
    Ok(())
}

#[test]
fn the_golden_file_is_restored_whole_in_any_encoding_and_never_damaged() {
    spec(1, 3).secured(Security::beside_plaintext()).run(|cluster| {
        let dir = cluster.scratch("backups")?;
        let shell = OperatorShell::new(cluster, &dir);
        let golden = fs::read_to_string(repository().join(GOLDEN))?;
        let utf16 = format!("\u{feff}{golden}").encode_utf16().flat_map(u16::to_le_bytes).collect();
        for (name, bytes) in [
            ("golden", golden.clone().into_bytes()),
            ("windows", format!("\u{feff}{}", golden.replace('\n', "\r\n")).into_bytes()),
            ("utf16", utf16),
            ("cut", golden.as_bytes()[..golden.len() / 2].to_vec()),
            ("flipped", golden.replace("5000,", "5001,").into_bytes()),
            ("other", b"some notes\n".to_vec()),
        ] {
            fs::write(dir.join(name), bytes)?;
        }
        shell.says("cluster restore cut", 1, &["cut is incomplete"])?;
        shell.says("cluster restore flipped", 1, &["checksum", "--edited"])?;
        shell.says("cluster restore other", 1, &["is not a cluster backup"])?;
        shell.says("cluster backup other", 1, &["is not a backup", "--force"])?;
        shell.says("cluster backup utf16", 1, &["another cluster"])?;

        // As after an interruption: one topic exists, with one of its partitions.
        let mut orders = shell.entries("golden")?.swap_remove(1);
        orders["replicas"] = json!([[1, 2, 3]]);
        shell.compose("part", &[orders])?;
        shell.says("cluster restore part --edited", 0, &["restored 1 topic (1 partition)"])?;
        shell.says(
            "cluster restore windows --keep-offsets",
            0,
            &["restored 2 topics (3 partitions)", "3 offsets of 2 groups"],
        )?;
        shell.ok(&["cluster backup again"])?;
        let is_of_harness = |entry: &Value| entry["type"] == "user";
        let [mut saved, mut again] = [shell.entries("golden")?, shell.entries("again")?];
        saved.retain(|entry| !is_of_harness(entry));
        again.retain(|entry| !is_of_harness(entry));
        ensure!(saved.len() == again.len() && saved.iter().all(|entry| again.contains(entry)), "{again:#?}");
        shell.says("cluster diff utf16 --without users", 0, &["agrees"])?;

        shell.ok(&["topic create sales -p 1 -r 1", "topic delete audit"])?;
        shell.says("cluster restore golden", 1, &["not empty", "sales", "--merge"])?;
        shell.says("cluster restore golden --merge", 5, &["topic audit", "odradek topic undelete"])?;
        shell.ok(&["topic create audit -p 1 -r 1"])?;
        shell.says("cluster restore golden --merge", 5, &["topic audit exists with another id"]).map(drop)
    });
}

#[test]
fn a_restored_group_receives_all_new_records() {
    spec(1, 1).run(|cluster| {
        let dir = cluster.scratch("backups")?;
        let shell = OperatorShell::new(cluster, &dir);
        let id = "topic0000000000000000A";
        let offsets = |group: &str, is_share: bool, offset: i64| {
            let partitions = json!([{"partition": 0, "offset": offset}]);
            json!({"type": "offsets", "group": group, "is_share": is_share, "topic": "jobs", "topic_id": id, "partitions": partitions})
        };
        let topic = json!({"type": "topic", "name": "jobs", "id": id, "replicas": [[1]], "configs": {}});
        shell.compose("first", &[topic.clone(), offsets("readers", false, 500), offsets("workers", true, 500)])?;
        let lowered = ["Offsets of 2 groups", "are lowered", "readers, workers", "--keep-offsets"];
        shell.says("cluster restore first --edited --dry-run", 0, &lowered)?;
        shell.says("cluster restore first --edited", 0, &lowered)?;
        shell.says("cluster restore first --edited", 0, &["nothing of first is left"])?;

        // The log exists now, and one of these offsets lies within it, but it counts the records of another cluster.
        cluster.client().produce("jobs", 0, &crate::values("job", 600, 10))?;
        shell.compose("second", &[topic.clone(), offsets("ahead", false, 700), offsets("within", false, 550)])?;
        shell.says("cluster restore second --edited --merge", 0, &["Offsets of 2 groups", "skipped: ahead, within."])?;
        shell.compose("third", &[topic, offsets("copied", false, 550)])?;
        shell.says("cluster restore third --edited --merge --keep-offsets", 0, &["are kept: copied."])?;

        let cli = cluster.cli();
        for (group, expected) in [("readers", 0), ("ahead", 0), ("within", 0), ("copied", 550)] {
            ensure_eq!(cli.json(&format!("group describe {group}"))?["partitions"][0]["committed"], expected, "{group}");
        }
        ensure_eq!(cli.ok("consume jobs --share workers -n 600")?.lines().count(), 600);
        Ok(())
    });
}

#[test]
fn an_offset_within_a_log_of_the_same_cluster_is_restored_whatever_the_timestamps() {
    spec(1, 1).run(|cluster| {
        let dir = cluster.scratch("backups")?;
        let shell = OperatorShell::new(cluster, &dir);
        shell.ok(&[
            "topic create jobs -p 1",
            "perf produce jobs --records 5 --record-bytes 10",
            "group reset-offsets read --topic jobs --to-offset 3 --execute",
            "group reset-offsets ahead --topic jobs --to-offset 4 --execute",
            "cluster backup saved",
            "group delete read",
            "group delete ahead",
            "perf produce jobs --records 20 --record-bytes 10",
        ])?;
        // Every record is stamped later than this backup, and one offset lies beyond the log.
        let text = fs::read_to_string(dir.join("saved"))?;
        ensure_eq!(text.matches(r#""offset":4"#).count(), 1, "{text}");
        let header: Value = serde_json::from_str(text.lines().next().context("no header")?)?;
        let text = text.replacen(header["created"].as_str().context("no time")?, "2020-01-01T00:00:00Z", 1);
        fs::write(dir.join("saved"), text.replace(r#""offset":4"#, r#""offset":40"#))?;

        shell.says("cluster restore saved --edited --merge", 0, &["Offsets of 1 group", "skipped: ahead."])?;
        for (group, expected) in [("read", 3), ("ahead", 0)] {
            let described = cluster.cli().json(&format!("group describe {group}"))?;
            ensure_eq!(described["partitions"][0]["committed"], expected, "{group}");
        }
        Ok(())
    });
}

#[test]
fn a_group_receives_all_records_of_a_refilled_log_in_a_cluster_with_the_old_id() {
    spec(1, 1).run(|cluster| {
        let dir = cluster.scratch("backups")?;
        let shell = OperatorShell::new(cluster, &dir);
        shell.ok(&[
            "topic create jobs -p 1",
            "perf produce jobs --records 5 --record-bytes 10",
            "group reset-offsets read --topic jobs --to-offset 3 --execute",
            "cluster backup saved",
            "group delete read",
        ])?;
        // The backup comes from a predecessor of this cluster, and is newer than every record.
        let text = fs::read_to_string(dir.join("saved"))?;
        let header: Value = serde_json::from_str(text.lines().next().context("no header")?)?;
        fs::write(dir.join("saved"), text.replacen(header["origin"].as_str().context("no origin")?, "1", 1))?;

        shell.says("cluster restore saved --edited --merge", 0, &["Offsets of 1 group", "skipped: read."])?;
        ensure_eq!(cluster.cli().json("group describe read")?["partitions"][0]["committed"], 0);
        Ok(())
    });
}

#[test]
fn a_group_receives_all_records_of_a_log_that_was_refilled_in_the_same_cluster() {
    for loses_disk in [false, true] {
        spec(1, 1).run(|cluster| {
            let dir = cluster.scratch("backups")?;
            let shell = OperatorShell::new(cluster, &dir);
            shell.ok(&[
                "topic create jobs -p 1",
                "perf produce jobs --records 5 --record-bytes 10",
                "group reset-offsets read --topic jobs --to-offset 3 --execute",
                "cluster backup saved",
                "group delete read",
            ])?;
            if loses_disk {
                let broker = cluster.broker(1);
                broker.stop()?;
                broker.log_dirs().iter().try_for_each(fs::remove_dir_all)?;
                odradek_tests::cluster::format_storage(&cluster.cluster_id, &broker.config())?;
                broker.start()?;
                shell.ok(&["wait"])?;
            } else {
                shell.ok(&["topic delete jobs --purge --yes", "cluster restore saved --merge --without offsets"])?;
            }
            shell.ok(&["perf produce jobs --records 20 --record-bytes 10"])?;

            shell.says("cluster restore saved --merge", 0, &["Offsets of 1 group", "skipped: read."])?;
            ensure_eq!(cluster.cli().json("group describe read")?["partitions"][0]["committed"], 0);
            Ok(())
        });
    }
}

#[test]
fn a_restore_outlasts_the_active_controller() {
    spec(3, 1).run(|cluster| {
        let dir = cluster.scratch("backups")?;
        let shell = OperatorShell::new(cluster, &dir);
        // Their configs spread these topics over several calls.
        let policy = format!("delete{}", " ".repeat(30_000));
        let id = |number: usize| format!("topic{number:016}A");
        let topics = (0..120).map(|number| {
            json!({"type": "topic", "name": format!("t{number:03}"), "id": id(number), "replicas": [[1]], "configs": {"cleanup.policy": policy}})
        });
        let offsets = (0..120).map(|number| {
            let group = format!("g{}", number % 7);
            let topic = format!("t{number:03}");
            json!({"type": "offsets", "group": group, "topic": topic, "topic_id": id(number), "partitions": [{"partition": 0, "offset": number}]})
        });
        let quotas = (0..2500).map(|number| {
            json!({"type": "quota", "entity": {"user": format!("u{number}")}, "key": "producer_byte_rate", "value": "1024"})
        });
        shell.compose("large", &topics.chain(offsets).chain(quotas).collect::<Vec<_>>())?;

        let active = cluster.active_controller()?;
        let mut client = cluster.client();
        let mut command = shell.command("cluster restore large --edited --keep-offsets");
        command.stdout(Stdio::null());
        let mut restore = spawn(command)?;
        let first = wait_for("the first topic", LIMIT, || Ok(client.metadata(None)?.partition("t000", 0).map(drop)));
        active.kill()?;
        ensure!(restore.wait()?.success() && first.is_ok());
        shell.says("cluster diff large --edited --without configs", 0, &["120 topics", "2,500 quotas", "120 offsets of 7 groups"])?;

        let mut left = cluster.controllers().filter(|node| node.id != active.id);
        left.next().context("a second controller")?.kill()?;
        let address = left.next().context("a third controller")?.address.clone();
        let survivor = OperatorShell { dir: &dir, cli: Cli::admin(&address) };
        survivor.says("cluster backup last --without offsets --allow-stale", 0, &["120 topics"])?;
        // An offset counts the controllers' commits.
        let last = fs::read_to_string(dir.join("last"))?;
        let header: Value = serde_json::from_str(last.lines().next().context("a header")?)?;
        ensure!(header["metadata_offset"].as_i64().is_some_and(|commits| commits < 500), "{header}");
        Ok(())
    });
}

#[test]
fn offsets_never_pass_to_another_topic_of_the_same_name() {
    spec(1, 1).run(|cluster| {
        let dir = cluster.scratch("backups")?;
        let shell = &OperatorShell::new(cluster, &dir);
        let stop = AtomicBool::new(false);
        // Generation N of the topic has N in a config, and is the only one in which the group commits N.
        let remake = || {
            let mut client = cluster.client();
            for generation in (1..).take_while(|_| !stop.load(Ordering::Relaxed)) {
                client.create_topic(&NewTopic::new("orders", 1, 1).config("retention.bytes", generation))?;
                client.produce("orders", 0, &vec![b"x".to_vec(); generation])?;
                shell
                    .ok(&["group reset-offsets billing --topic orders --to-latest --execute", "topic delete orders"])?;
            }
            anyhow::Ok(())
        };
        let mut with_offsets = 0;
        let compare = move || {
            shell.ok(&["cluster backup moving"]).expect("a backup while the cluster changes");
            let entries = shell.entries("moving")?;
            if let Some(offsets) = entries.iter().find(|entry| entry["type"] == "offsets") {
                let topic = entries.iter().find(|entry| entry["id"] == offsets["topic_id"]);
                let generation = topic.and_then(|topic| topic["configs"]["retention.bytes"].as_str());
                assert_eq!(generation, Some(&*offsets["partitions"][0]["offset"].to_string()), "{entries:?}");
                with_offsets += 1;
            }
            anyhow::Ok((with_offsets >= 3).then_some(()))
        };
        std::thread::scope(|scope| {
            let remaking = scope.spawn(remake);
            let compared = scope.spawn(|| wait_for("backups with offsets", LIMIT, compare)).join();
            stop.store(true, Ordering::Relaxed);
            remaking.join().expect("no panic").and(compared.ok().context("a comparison has failed")?)
        })
    });
}
