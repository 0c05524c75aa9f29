//! Moves with real brokers and real disks leave a cluster safer than they have found it. The controller's core has the cases of its
//! judgement.

use std::cell::RefCell;
use std::fs;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use odradek_tests::client::NewTopic;
use odradek_tests::disk::SmallDisk;
use odradek_tests::{Cluster, Spec, ensure_eq, wait_for};
use serde_json::json;

use super::balance::{balancing, until};
use super::reassignment::ok;
use super::strays::wait_strays;
use crate::faults::disks::restart_on;
use crate::values;

const LIMIT: Duration = Duration::from_secs(60);

fn replicas_on(cluster: &Cluster, id: i32) -> Result<u64> {
    ok(cluster, &format!("broker describe {id}"))?["replicas"].as_u64().context("a number")
}

/// Creates a topic whose partitions have so many tenths of a megabyte each.
fn fill(cluster: &Cluster, topic: &str, lists: &[&[i32]], tenths: usize) -> Result<()> {
    let mut client = cluster.client();
    client.create_topic(&NewTopic::assigned(topic, lists))?;
    for partition in 0..lists.len() as i32 {
        (0..tenths).try_for_each(|_| client.produce(topic, partition, &values("v", 10, 10_000)).map(drop))?;
    }
    Ok(())
}

/// Runs a cluster in which each broker has a disk of 16 MiB to itself.
fn on_small_disks(spec: Spec, body: impl FnOnce(&Cluster, &[SmallDisk]) -> Result<()>) {
    if !SmallDisk::is_available() {
        return;
    }
    let disks = RefCell::new(Vec::new());
    let prepare = |cluster: &Cluster| {
        for broker in cluster.brokers() {
            fs::create_dir_all(broker.data())?;
            disks.borrow_mut().push(SmallDisk::mount(broker.data(), 16)?);
        }
        cluster.format()
    };
    spec.set("log.segment.delete.delay.ms", 0).run_prepared(prepare, |cluster| body(cluster, &disks.take()));
}

#[test]
fn an_emptied_broker_stays_empty_until_it_is_recommissioned() {
    balancing(3, "advise").set("odradek.balance.absence.ms", 600_000).run(|cluster| {
        fill(cluster, "spread", &[&[1][..], &[2], &[3]].repeat(3), 1)?;
        let plan = cluster.scratch("plan")?.join("plan.json");
        cluster.cli().says("reassign plan --brokers 1,2", 0, "broker 3 stays empty after these moves")?;
        fs::write(&plan, ok(cluster, "reassign plan --brokers 1,2")?.to_string())?;
        cluster.broker_cli().ok(&format!("reassign run --plan {} --watch", plan.display()))?;
        cluster.cli().ok("config set brokers odradek.balance.mode=full")?;
        let controller = cluster.active_controller()?;
        controller.kill()?;
        controller.start()?;
        until(cluster, "balanced", Some("emptied"))?;
        ok(cluster, "topic create later --partitions 6 --replication-factor 2")?;
        until(cluster, "balanced", Some("emptied"))?;
        ensure_eq!(replicas_on(cluster, 3)?, 0);
        cluster.cli().says("broker list", 0, "serving, kept empty")?;
        cluster.cli().says("status", 0, "odradek broker recommission 3")?;
        cluster.cli().says("broker recommission 3", 0, "broker 3 receives replicas again")?;
        wait_for("broker 3 has its share", LIMIT, || Ok((replicas_on(cluster, 3)? == 7).then_some(())))
    });
}

#[test]
fn no_decommission_or_reassignment_fills_the_disks_until_they_refuse_records() {
    on_small_disks(Spec::new(1, 3), |cluster, _| {
        let cli = cluster.cli();
        fill(cluster, "bulk", &[&[1][..], &[2], &[3]].repeat(2), 55)?;
        let overflow = "would fill the disks of other brokers";
        wait_for("the sizes are reported", LIMIT, || {
            cli.says("broker decommission 3 --dry-run", 1, "broker 2 from").map(Some)
        })?;
        cli.says("broker decommission 3", 1, overflow)?;
        cli.says("reassign plan --brokers 1,2", 0, "nearly full")?;
        cli.says("reassign run bulk:2=1 --dry-run", 1, "nearly full")?;
        cluster.broker_cli().says("reassign run bulk:2=1", 1, "would fill a disk of broker 1")?;
        ensure_eq!(ok(cluster, "reassign list")?["reassignments"], json!([]));

        cli.ok("topic delete bulk")?;
        fill(cluster, "less", &[&[1][..], &[2], &[3]].repeat(2), 20)?;
        let disks = wait_for("the preview has the new sizes", LIMIT, || {
            let disks = ok(cluster, "broker decommission 3 --dry-run")?["disks"].clone();
            let growth = disks[0]["resulting_bytes"].as_i64().zip(disks[0]["used_bytes"].as_i64());
            ensure!(growth.is_some_and(|(after, now)| (1_900_000..2_200_000).contains(&(after - now))), "{disks}");
            Ok(Some(disks))
        })?;
        ensure_eq!(disks.as_array().map(Vec::len), Some(3));
        cli.says("broker decommission 3 --dry-run", 0, "AFTERWARDS")?;
        cli.says("broker decommission 3", 0, "is decommissioned")?;
        (0..6).try_for_each(|partition| cluster.client().produce("less", partition, &values("after", 1, 10)).map(drop))
    });
}

#[test]
fn followers_that_a_full_disk_has_stopped_move_to_a_new_broker() {
    let spec = Spec::new(1, 3).set("odradek.balance.mode", "repair").set("replica.lag.time.max.ms", 2_000);
    on_small_disks(spec, |cluster, disks| {
        cluster.broker(3).stop()?;
        fill(cluster, "shared", &[&[1, 2][..]; 2], 10)?;
        cluster.cli().ok("balance pause")?;
        disks[1].fill()?;
        let mut client = cluster.client();
        for partition in 0..2 {
            client.produce("shared", partition, &values("more", 10, 10_000))?;
            client.wait_isr("shared", partition, &[1])?;
        }
        cluster.cli().ok("balance resume")?;
        ensure!(until(cluster, "stuck", Some("disk_full"))?.to_string().contains("add a broker"));
        cluster.broker(3).start()?;
        wait_for("both partitions have two replicas in sync, and no disk is full", LIMIT, || {
            let listed = ok(cluster, "topic list")?;
            let balance = ok(cluster, "balance")?;
            ensure!(listed["topics"][0]["under_replicated_partitions"] == 0, "{listed} {balance}");
            Ok((replicas_on(cluster, 3)? > 0 && !balance.to_string().contains("disk_full")).then_some(()))
        })
    });
}

#[test]
fn a_further_disk_ends_the_finding_of_a_full_one_as_its_text_says() {
    on_small_disks(Spec::new(1, 1).set("odradek.balance.mode", "repair"), |cluster, _| {
        let cli = cluster.cli();
        fill(cluster, "bulk", &[&[1][..]; 2], 70)?;
        ensure!(until(cluster, "stuck", Some("disk_full"))?.to_string().contains("`odradek reassign disk`"));
        let further = SmallDisk::mount(cluster.scratch("further")?, 12)?;
        restart_on(cluster, 1, &[&cluster.broker(1).data(), further.path()])?;
        until(cluster, "stuck", Some("disk_full"))?;
        cli.ok(&format!("reassign disk bulk:0 --broker 1 --to {} --watch", further.path().display()))?;
        until(cluster, "balanced", None)?;
        cli.says(&format!("reassign disk bulk:1 --broker 1 --to {}", further.path().display()), 1, "")?;
        ensure!(cluster.broker(1).data().join("bulk-1").exists(), "the second replica does not fit");
        ensure_eq!(ok(cluster, "loss list --all")?["losses"], json!([]), "a further disk is no unclean shutdown");
        Ok(())
    });
}

/// Waits until `status` has a finding about a disk with these words, or none.
fn await_disk_finding(cluster: &Cluster, words: Option<&str>) -> Result<()> {
    wait_for(words.unwrap_or("no disk is in trouble"), LIMIT, || {
        let status = cluster.cli().run("status")?;
        let finding = status.out.lines().find(|line| line.trim_start().starts_with("disk "));
        let is_expected = words.map_or(finding.is_none(), |words| finding.is_some_and(|line| line.contains(words)));
        ensure!(is_expected && status.out.contains("all data is safe"), "{}", status.text());
        Ok(Some(()))
    })
}

#[test]
fn the_warnings_of_status_about_a_disk_end_as_their_texts_say() {
    on_small_disks(Spec::new(1, 1).set("log.retention.check.interval.ms", 200), |cluster, disks| {
        let cli = cluster.cli();
        let data = cluster.broker(1).data();
        fill(cluster, "bulk", &[&[1]], 30)?;
        let forecast = "shorten retention or enlarge the disk  odradek topic list --sort growth";
        await_disk_finding(cluster, Some(forecast))?;
        cli.says("topic list --sort growth", 0, "bulk")?;
        disks[0].resize(4_096)?;
        await_disk_finding(cluster, None)?;
        disks[0].clear()?;
        await_disk_finding(cluster, Some(forecast))?;
        cli.ok("config set topic/bulk retention.bytes=4000000")?;
        await_disk_finding(cluster, None)?;

        // Less than a tenth of the disk stays free.
        let crowd = |name: &str| -> Result<()> {
            let space = rustix::fs::statvfs(&data)?;
            Ok(fs::write(data.join(name), vec![1; (space.f_bavail * space.f_frsize - 1_400_000) as usize])?)
        };
        cluster.broker(1).stop()?;
        odradek_tests::disk::copy(&data.join("bulk-0"), &data.join("bulk-0.mine-stray"))?;
        cluster.broker(1).start()?;
        wait_strays(cluster, 1)?;
        crowd("ballast")?;
        await_disk_finding(cluster, Some("odradek broker strays"))?;
        cli.ok("broker strays remove bulk --execute")?;
        await_disk_finding(cluster, None)?;
        crowd("more-ballast")?;
        await_disk_finding(cluster, Some("shorten retention or enlarge the disk  odradek topic list --sort size"))?;
        cli.ok("config set topic/bulk retention.ms=1")?;
        await_disk_finding(cluster, None)
    });
}

#[test]
fn the_logs_of_a_repaired_broker_expire_once_their_partitions_are_whole() {
    balancing(3, "repair").set("log.segment.delete.delay.ms", 0).run(|cluster| {
        let mut client = cluster.client();
        fill(cluster, "kept", &[&[1, 2]], 1)?;
        cluster.broker(2).kill()?;
        ensure_eq!(client.wait_isr("kept", 0, &[1, 3])?.replicas, [1, 3]);
        cluster.cli().ok("balance pause")?;
        cluster.broker(3).kill()?;
        client.wait_isr("kept", 0, &[1])?;
        let data = cluster.broker(2).data();
        odradek_tests::disk::copy(&data.join("kept-0"), &data.join("kept-0.mine-stray"))?;
        cluster.broker(2).start()?;
        wait_strays(cluster, 2)?;
        // Longer than the interval of the broker's check.
        std::thread::sleep(Duration::from_secs(5));
        wait_strays(cluster, 2)?;
        cluster.broker(3).start()?;
        let left = wait_strays(cluster, 1)?;
        ensure!(left[0].to_string().contains("kept-0.mine-stray"), "an operator's copy stays: {left:?}");
        ensure_eq!(client.read_all("kept", 0, 0)?.len(), 10);
        Ok(())
    });
}

#[test]
fn two_of_three_killed_brokers_bring_their_partitions_back() {
    Spec::new(1, 3).set("min.insync.replicas", 2).run(|cluster| {
        fill(cluster, "orders", &[&[1, 2, 3], &[2, 3, 1], &[3, 1, 2]], 1)?;
        cluster.kill_all()?;
        cluster.controllers().chain([1, 2].map(|id| cluster.broker(id))).try_for_each(|node| node.start())?;
        cluster.wait_served()?;
        let mut client = cluster.client();
        for partition in 0..3 {
            client.wait_isr("orders", partition, &[1, 2])?;
            ensure_eq!(client.produce("orders", partition, &values("after", 1, 10))?, 10);
        }
        ensure_eq!(ok(cluster, "loss list --all")?["losses"], json!([]));
        Ok(())
    });
}
