//! Mistakes of operators with brokers, and the ledger of the losses that they cause.

use std::time::Duration;

use anyhow::{Context, ensure};
use odradek_tests::cli::{CliOutput, odradek};
use odradek_tests::client::{FetchOptions, NewTopic};
use odradek_tests::console::Console;
use odradek_tests::disk::{self, SmallDisk};
use odradek_tests::process::Process;
use odradek_tests::{Cluster, Spec, ensure_eq, verdicts, wait_for};
use serde_json::{Value, json};

use super::disks::restart_on;
use super::refused_starts::{broker, variant};
use crate::backups::undelete::read_values;
use crate::monitoring::metrics::scraped;
use crate::values;

const LIMIT: Duration = Duration::from_secs(60);
const SAFE: &str = "all data is safe";

pub(super) fn write(cluster: &Cluster, prefix: &str, count: usize) -> anyhow::Result<Vec<Vec<u8>>> {
    let written = values(prefix, count, 20);
    cluster.client().produce("t", 0, &written)?;
    Ok(written)
}

pub(super) fn await_status(cluster: &Cluster, code: i32, words: &str) -> anyhow::Result<String> {
    wait_for(&format!("status says {words}"), LIMIT, || cluster.cli().run("status")?.expect(code, words).map(Some))
}

/// Each entry as its cause, its two offsets, and whether it is acknowledged.
pub(super) fn await_ledger(cluster: &Cluster, expected: &Value) -> anyhow::Result<()> {
    wait_for("the ledger is complete", LIMIT, || {
        let listed = cluster.cli().json("loss list --all")?;
        let losses = listed["losses"].as_array().context("losses")?.iter();
        let brief =
            losses.map(|loss| json!([loss["cause"], loss["from_offset"], loss["to_offset"], loss["acknowledged"]]));
        ensure_eq!(&brief.collect::<Value>(), expected);
        Ok(Some(()))
    })
}

#[test]
fn a_snapshot_of_a_running_leader_cuts_no_other_log() {
    for (min_isr, is_planned, is_in_place) in [(2, false, false), (1, true, false), (1, true, true)] {
        Spec::new(1, 3).run(|cluster| {
            let topic = NewTopic::assigned("t", &[&[1, 2, 3]]).config("min.insync.replicas", min_isr);
            cluster.client().create_topic(&topic)?;
            let mut written = write(cluster, "before", 100)?;
            let snapshot = cluster.scratch("snapshot")?.join("data");
            if is_in_place {
                let marks = cluster.broker(1).data().join("replication-offset-checkpoint");
                wait_for("the checkpoint", LIMIT, || Ok(std::fs::read_to_string(&marks)?.find("t 0 100")))?;
            }
            cluster.broker(1).pause()?;
            disk::copy(&cluster.broker(1).data(), &snapshot)?;
            cluster.broker(1).resume()?;
            cluster.client().wait_isr("t", 0, &[1, 2, 3])?;
            cluster.cli().ok("elect preferred --all")?;
            written.extend(write(cluster, "after", 1_000)?);
            if is_planned {
                [3, 2, 1].into_iter().try_for_each(|id| cluster.broker(id).stop().map(drop))?;
            }
            cluster.nodes().iter().filter(|node| node.is_running()).try_for_each(|node| node.kill())?;
            if is_in_place {
                disk::copy(&snapshot.join("."), &cluster.broker(1).data())?;
            } else {
                disk::copy_over(&snapshot, &cluster.broker(1).data())?;
            }
            cluster.start_all()?;
            cluster.client().wait_isr("t", 0, &[1, 2, 3])?;
            ensure!(read_values(cluster, "t", 0, 0)? == written, "records are missing");
            // The last replica in sync could have had more than the others.
            let doubt = json!(["lost_replicas", 1_100, null, false]);
            await_ledger(cluster, &Value::from_iter(is_planned.then_some(doubt)))
        });
    }
}

#[test]
fn a_clone_never_takes_the_place_of_its_living_original() {
    Spec::new(3, 1).run(|cluster| {
        let original = cluster.broker(1);
        cluster.client().create_topic(&NewTopic::assigned("t", &[&[1]]))?;
        let mut written = write(cluster, "before", 100)?;
        let (config, data) = variant(cluster, original, "clone", &[])?;
        original.pause()?;
        disk::copy_over(&original.data(), &data)?;
        original.resume()?;
        written.extend(write(cluster, "after", 1_000)?);
        let log = data.with_file_name("log");
        let mut clone = Process::start(broker(&config), &log)?;
        await_status(cluster, 1, "twin")?;
        for _ in 0..2 {
            clone.kill();
            clone = Process::start(broker(&config), &log)?;
            let active = cluster.active_controller()?;
            // The clone reaches the next active controller first.
            original.pause()?;
            active.kill()?;
            std::thread::sleep(Duration::from_secs(2));
            original.resume()?;
            active.start()?;
            written.extend(write(cluster, "later", 1)?);
        }
        ensure!(original.is_running() && read_values(cluster, "t", 0, 0)? == written, "the clone has taken over");
        await_ledger(cluster, &json!([]))
    });
}

#[test]
fn the_decommission_of_a_lost_broker_names_its_only_replica_and_ends_after_an_election() {
    Spec::new(1, 3).run(|cluster| {
        let cli = cluster.cli();
        cluster.client().create_topic(&NewTopic::assigned("t", &[&[3]]).config("min.insync.replicas", 2))?;
        write(cluster, "lost", 10)?;
        cluster.broker(3).kill()?;
        await_status(cluster, 1, "some data cannot be read")?;
        cli.says("broker decommission 3 --dry-run", 1, "could not complete: there is no leader to copy from for t:0")?;
        cli.says("broker decommission 3 --no-wait", 0, "odradek elect unclean")?;
        wait_for("the new replica leads", LIMIT, || {
            cli.ok("elect unclean --all")?;
            Ok((!cli.json("broker list")?.to_string().contains(cluster.broker(3).advertised())).then_some(()))
        })?;
        let written = write(cluster, "new", 5)?;
        ensure_eq!(read_values(cluster, "t", 0, 0)?, written);
        await_ledger(cluster, &json!([["unclean_election", 0, null, false]]))?;
        await_status(cluster, 1, "t:0 may have lost records from offset 0 on")?;
        cli.says("loss ack 2", 1, "no loss 2")?;
        cli.says("loss ack 1", 0, "acknowledged 1 loss")?;
        await_status(cluster, 0, SAFE).map(drop)
    });
}

#[test]
fn the_preview_of_an_unclean_election_prefers_a_later_epoch_to_a_longer_log() {
    Spec::new(1, 3).run(|cluster| {
        let cli = cluster.cli();
        let elect = || wait_for("an election", LIMIT, || cli.says("elect unclean t:0", 0, "elected").map(Some));
        cluster.client().create_topic(&NewTopic::assigned("t", &[&[1, 2, 3]]).config("min.insync.replicas", 1))?;
        cluster.broker(3).stop()?;
        cluster.broker(2).stop()?;
        write(cluster, "older", 50)?;
        cluster.broker(1).stop()?;

        // Broker 2 gets fewer records in a later epoch, and broker 3 becomes the last leader.
        cluster.broker(2).start()?;
        elect()?;
        write(cluster, "newer", 10)?;
        cluster.broker(3).start()?;
        cluster.client().wait_isr("t", 0, &[2, 3])?;
        cluster.broker(2).stop()?;
        write(cluster, "last", 1)?;
        cluster.broker(3).stop()?;

        cluster.broker(1).start()?;
        cluster.broker(2).start()?;
        let candidate = json!([{"topic": "t", "partition": 0, "broker": 2, "end": 10, "absent": [3]}]);
        wait_for("the preview", LIMIT, || {
            ensure_eq!(cli.json("elect unclean t:0 --dry-run")?["candidates"], candidate);
            Ok(Some(()))
        })?;
        elect()?;
        cluster.client().wait_isr("t", 0, &[1, 2])?;
        ensure_eq!(read_values(cluster, "t", 0, 0)?, values("newer", 10, 20));
        Ok(())
    });
}

#[test]
fn a_cut_keeps_its_records_and_the_loss_shows_until_it_is_acknowledged() {
    Spec::new(1, 2).run(|cluster| {
        let cli = cluster.cli();
        let console = Console::start(cluster, &["--interval", "500ms"])?;
        cluster.client().create_topic(&NewTopic::assigned("t", &[&[1, 2]]).config("min.insync.replicas", 1))?;
        write(cluster, "both", 100)?;
        cluster.broker(2).stop()?;
        write(cluster, "only-first", 50)?;
        cluster.broker(1).stop()?;
        cluster.broker(2).start()?;
        wait_for("the second replica leads", LIMIT, || cli.says("elect unclean t:0", 0, "elected").map(Some))?;
        write(cluster, "instead", 10)?;
        cluster.broker(1).start()?;
        cluster.client().wait_isr("t", 0, &[1, 2])?;
        // After a crash, the former high watermark would look like a second loss.
        let marks = std::fs::read_to_string(cluster.broker(1).data().join("replication-offset-checkpoint"))?;
        ensure!(!marks.contains("t 0 150"), "{marks}");
        await_ledger(cluster, &json!([["unclean_election", 100, 150, false]]))?;

        let mut dump = odradek("log dump --records");
        dump.arg(cli.json("loss show 1")?["copies"][0]["path"].as_str().context("a kept tail")?);
        let dumped = CliOutput::of(dump)?.expect(0, "")?;
        ensure_eq!((dumped.matches("only-first").count(), dumped.matches("both").count()), (50, 0));

        cluster.kill_all()?;
        cluster.start_all()?;
        cluster.client().wait_isr("t", 0, &[1, 2])?;
        let status = await_status(cluster, 1, "t:0 lost at least offsets 100 to 149: an unclean leader election")?;
        ensure!(!status.contains(SAFE), "{status}");
        let overview = console.wait_for("/", "has lost offsets 100-149")?;
        wait_for("the alarm fires", LIMIT, || {
            Ok(console.get("/alarms")?.text().find("has 1 loss that nobody has acknowledged"))
        })?;
        verdicts::photograph(&console, "loss", &["/", "/cluster/losses", "/alarms"])?;
        let preview = console.follow(&console.follow(&overview, "Losses")?, "Acknowledge…")?;
        console.confirm(&preview, "")?.expect("Acknowledged 1 loss.")?;
        await_ledger(cluster, &json!([["unclean_election", 100, 150, true]]))?;
        await_status(cluster, 0, "stray logs use").map(drop)
    });
}

#[test]
fn damage_and_a_copy_in_place_are_in_the_ledger_and_a_killed_process_is_not() {
    Spec::new(1, 1).run(|cluster| {
        let node = cluster.broker(1);
        let segment = |base: i64| node.partition_dir("t-0").join(format!("{base:020}.log"));
        let restart = |change: &dyn Fn() -> anyhow::Result<()>| {
            node.kill()?;
            change()?;
            node.start()?;
            wait_for("it leads", LIMIT, || cluster.client().end_offset("t", 0).map(Some))
        };
        // The journal would repair the damage.
        cluster.client().create_topic(&NewTopic::new("t", 1, 1).config("odradek.write.caching", true))?;
        write(cluster, "first", 10)?;
        ensure_eq!(restart(&|| Ok(()))?, 10);
        await_ledger(cluster, &json!([]))?;

        let position = usize::try_from(segment(0).metadata()?.len())? + 100;
        (0..3).try_for_each(|_| write(cluster, "behind", 10).map(drop))?;
        let flip = || {
            let mut bytes = std::fs::read(segment(0))?;
            bytes[position] ^= 1;
            Ok(std::fs::write(segment(0), bytes)?)
        };
        ensure_eq!(restart(&flip)?, 10);
        let damage = json!(["lost_replicas", 10, 40, false]);
        await_ledger(cluster, &json!([damage]))?;

        write(cluster, "copied", 5)?;
        let snapshot = cluster.scratch("snapshot")?.join("data");
        let stored = node.data().join("metadata.image");
        wait_for("the metadata is stored", LIMIT, || Ok(stored.exists().then_some(())))?;
        node.pause()?;
        disk::copy(&node.data(), &snapshot)?;
        node.resume()?;
        write(cluster, "later", 20)?;
        // The times of files advance in ticks.
        std::thread::sleep(Duration::from_millis(50));
        // All files keep their inodes.
        let put_back = || disk::copy(&snapshot.join("."), &node.data());
        ensure_eq!(restart(&put_back)?, 15);
        await_status(cluster, 1, "t:0 may have lost records from offset 15 on").map(drop)
    });
}

/// Writes four segments of 100 records, and starts a broker again without all files of one.
fn remove_segment(cluster: &Cluster, broker: i32, base: i64) -> anyhow::Result<()> {
    let topic = NewTopic::assigned("t", &[&[1, 2]]).config("internal.segment.bytes", 4_000);
    cluster.client().create_topic(&topic)?;
    (0..4).try_for_each(|_| write(cluster, "v", 100).map(drop))?;
    let node = cluster.broker(broker);
    node.stop()?;
    for file in std::fs::read_dir(node.partition_dir("t-0"))? {
        let file = file?;
        if file.file_name().to_string_lossy().starts_with(&format!("{base:020}")) {
            std::fs::remove_file(file.path())?;
        }
    }
    node.start()?;
    cluster.client().wait_isr("t", 0, &[1, 2]).map(drop)
}

fn await_records(cluster: &Cluster, count: usize) -> anyhow::Result<()> {
    wait_for("the whole log leads", LIMIT, || Ok((read_values(cluster, "t", 0, 0)?.len() == count).then_some(())))?;
    await_ledger(cluster, &json!([]))
}

#[test]
fn the_scrub_fills_a_hole_in_a_follower_and_a_move_keeps_the_whole_log() {
    Spec::new(1, 2).set("odradek.scrub.interval.ms", 1_000).run(|cluster| {
        remove_segment(cluster, 2, 100)?;
        let file = cluster.broker(2).partition_dir("t-0").join(format!("{:020}.log", 100));
        let first = cluster.broker(2).partition_dir("t-0").join(format!("{:020}.log", 0));
        let whole = std::fs::metadata(cluster.broker(1).partition_dir("t-0").join(format!("{:020}.log", 0)))?.len();
        let is_filled = || anyhow::Ok(file.exists() || std::fs::metadata(&first)?.len() > whole);
        wait_for("the hole is filled", LIMIT, || Ok(is_filled()?.then_some(())))?;
        cluster.cli().ok("reassign run t:0=2 --watch")?;
        await_records(cluster, 400)
    });
}

#[test]
fn a_move_that_finds_a_hole_in_its_leader_keeps_the_whole_log() {
    Spec::new(1, 3).run(|cluster| {
        remove_segment(cluster, 1, 100)?;
        cluster.cli().ok("elect preferred --all")?;
        cluster.cli().ok("reassign run t:0=1,3 --watch")?;
        await_records(cluster, 400)
    });
}

#[test]
fn a_follower_keeps_the_first_segment_that_its_leader_has_lost() {
    Spec::new(1, 2).run(|cluster| {
        remove_segment(cluster, 1, 0)?;
        wait_for("the repaired replica leads", LIMIT, || cluster.cli().ok("elect preferred --all").map(Some))?;
        (0..2).try_for_each(|_| write(cluster, "later", 1).map(drop))?;
        cluster.broker(1).stop()?;
        await_records(cluster, 402)
    });
}

#[test]
fn a_group_that_skips_deleted_records_between_two_readings_of_its_lag_is_in_the_ledger() {
    let spec = Spec::new(1, 2).small_internal_topics().set("odradek.group.lag.interval.ms", 2_000);
    let spec = spec.set("log.retention.check.interval.ms", 50);
    spec.set("odradek.metrics.listener", "127.0.0.1:0").run(|cluster| {
        let cli = cluster.cli();
        cluster.client().create_topic(&NewTopic::assigned("t", &[&[1], &[2]]))?;
        for partition in [0, 1] {
            cluster.client().produce("t", partition, &values("v", 100, 20))?;
        }
        cli.ok("group reset-offsets g --topic t --to-offset 10 --execute")?;
        wait_for("the lag is read", LIMIT, || {
            let pages = [scraped(cluster.broker(1))?, scraped(cluster.broker(2))?].concat();
            Ok(pages.find("odradek_group_lag_sum_records{group=\"g\"} 180"))
        })?;
        cli.ok("config set topic/t retention.ms=1")?;
        for partition in [0, 1] {
            let mut client = cluster.client();
            let leader = client.connection(&cluster.broker(partition + 1).address)?;
            wait_for("the records are deleted", LIMIT, || {
                Ok((leader.list_offset("t", partition, -2)?.2 == 100).then_some(()))
            })?;
            leader.fetch("t", partition, 10, FetchOptions::default())?;
        }
        cli.ok("group reset-offsets g --topic t --to-offset 100 --execute")?;
        let skipped = json!(["unread", 10, 100, false]);
        await_ledger(cluster, &json!([skipped, skipped]))
    });
}

#[test]
#[ignore = "long: creates and deletes over 20,000 topics"]
fn a_purge_of_more_topics_than_the_metadata_remembers_leaves_no_log() {
    Spec::new(1, 1).set("log.segment.delete.delay.ms", 100).run(|cluster| {
        let cli = cluster.cli();
        let names = Vec::from_iter((0..20_100).map(|job| format!("job-{job}")));
        let count_logs = || {
            let entries = std::fs::read_dir(cluster.broker(1).data())?.flatten();
            anyhow::Ok(entries.filter(|entry| entry.file_name().to_string_lossy().starts_with("job-")).count())
        };
        let mut client = cluster.client();
        let connection = client.connection(&cluster.broker(1).address)?;
        for name in &names {
            ensure_eq!(connection.create_topic(&NewTopic::new(name, 1, 1))?.0, 0);
        }
        wait_for("all logs exist", 10 * LIMIT, || Ok((count_logs()? == names.len()).then_some(())))?;
        cli.ok("topic delete job-* --execute --timeout 300")?;
        // A listing can miss a directory that the broker is renaming.
        wait_for("all logs are kept", 10 * LIMIT, || Ok((count_logs()? == names.len()).then_some(())))?;
        cli.ok("topic delete job-* --deleted --execute --timeout 300")?;
        wait_for("no log is left", 10 * LIMIT, || Ok((count_logs()? == 0).then_some(())))?;
        await_status(cluster, 0, SAFE).map(drop)
    });
}

#[test]
fn deleted_topics_give_way_before_the_inodes_run_out() {
    if !SmallDisk::is_available() {
        return;
    }
    Spec::new(1, 1).run(|cluster| {
        let disk = SmallDisk::mount(cluster.scratch("small")?, 400)?;
        disk.limit_inodes(1_000)?;
        std::fs::copy(cluster.broker(1).data().join("meta.properties"), disk.path().join("meta.properties"))?;
        restart_on(cluster, 1, &[disk.path()])?;
        let mut client = cluster.client();
        client.create_topic(&NewTopic::new("t", 1, 1))?;
        let mut written = Vec::new();
        for job in 0..60 {
            let topic = format!("job-{job}");
            client.create_topic(&NewTopic::new(&topic, 5, 1))?;
            (0..5).try_for_each(|partition| client.produce(&topic, partition, &values("v", 1, 10)).map(drop))?;
            cluster.cli().ok(&format!("topic delete {topic}"))?;
            written.extend(write(cluster, &topic, 1)?);
        }
        cluster.cli().ok("topic delete t")?;
        cluster.cli().ok("topic undelete t")?;
        ensure_eq!(read_values(cluster, "t", 0, 0)?, written);
        ensure!(rustix::fs::statvfs(disk.path())?.f_ffree >= 50, "no inodes are in reserve");
        Ok(())
    });
}
