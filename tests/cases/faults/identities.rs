//! What a node concludes about itself after a remount, a reboot, or a change of its Raft log's store.

use std::fs;
use std::io::Write;
use std::path::Path;
use std::time::Duration;

use anyhow::ensure;
use odradek_tests::client::NewTopic;
use odradek_tests::cluster::Node;
use odradek_tests::disk::{self, ImageDisk};
use odradek_tests::process::Process;
use odradek_tests::{Cluster, Spec, ensure_eq, wait_for};
use serde_json::json;

use super::mistakes::{await_ledger, await_status, write};
use super::refused_starts::{broker, refused, variant};
use crate::backups::undelete::read_values;

const LIMIT: Duration = Duration::from_secs(60);

/// Changes the id of a directory's files, as a reboot does.
pub(super) fn reboot(data: &Path) -> anyhow::Result<()> {
    let file = data.join("meta.properties");
    Ok(fs::set_permissions(&file, fs::metadata(&file)?.permissions())?)
}

fn set_store(controller: &Node, store: &str) -> anyhow::Result<()> {
    let mut config = fs::OpenOptions::new().append(true).open(controller.config())?;
    Ok(writeln!(config, "odradek.quorum.log.store={store}")?)
}

fn create_topic(cluster: &Cluster, name: &str) -> anyhow::Result<()> {
    cluster.active_controller()?;
    cluster.client().create_topic(&NewTopic::assigned(name, &[&[1]])).map(drop)
}

#[test]
fn a_remount_after_a_crash_enters_the_ledger_only_if_writes_were_cached() {
    let Some(disk) = ImageDisk::new(&[]) else { return };
    let on_disk = |spec: Spec, id: i32| spec.set_broker(id, "log.dirs", disk.path().join(id.to_string()).display());
    (1..=3).fold(Spec::new(1, 3), on_disk).run(|cluster| {
        let topic = |name| NewTopic::assigned(name, &[&[1, 2, 3]]).config("min.insync.replicas", 2);
        cluster.client().create_topic(&topic("t").config("odradek.write.caching", true))?;
        cluster.client().create_topic(&topic("durable"))?;
        cluster.client().produce("durable", 0, &crate::values("a", 10, 20))?;
        write(cluster, "a", 100)?;
        for (is_remounted, ledger) in [(false, json!([])), (true, json!([["lost_replicas", 100, null, false]]))] {
            cluster.brokers().try_for_each(|node| node.kill())?;
            if is_remounted {
                disk.remount()?;
            }
            cluster.brokers().try_for_each(|node| node.start())?;
            cluster.wait_served()?;
            cluster.client().wait_isr("t", 0, &[1, 2, 3])?;
            await_ledger(cluster, &ledger)?;
        }
        Ok(())
    });
}

#[test]
fn a_refused_clone_stays_refused_after_a_reboot() {
    Spec::new(1, 1).run(|cluster| {
        let original = cluster.broker(1);
        create_topic(cluster, "t")?;
        let mut written = write(cluster, "before", 150)?;
        let same_address = ("advertised.listeners", format!("PLAINTEXT://{}", original.advertised()));
        let (config, data) = variant(cluster, original, "clone", &[same_address])?;
        original.pause()?;
        disk::copy_over(&original.data(), &data)?;
        original.resume()?;
        written.extend(write(cluster, "after", 1_000)?);
        let mut clone = Process::start(broker(&config), &data.with_file_name("log"))?;
        await_status(cluster, 1, "twin")?;
        clone.kill();
        original.stop()?;
        reboot(&data)?;
        reboot(&original.data())?;
        let log = data.with_file_name("log-after-reboot");
        let _clone = Process::start(broker(&config), &log)?;
        wait_for("the clone is refused", LIMIT, || Ok(fs::read_to_string(&log)?.find("in use at the same time")))?;
        original.start()?;
        cluster.wait_served()?;
        ensure!(read_values(cluster, "t", 0, 0)? == written, "the clone has taken over");
        await_ledger(cluster, &json!([]))
    });
}

#[test]
fn a_controller_keeps_its_log_when_the_configured_store_changes() {
    for [first, second] in [["sled", "segments"], ["segments", "sled"]] {
        Spec::new(1, 1).set("odradek.quorum.log.store", first).run(|cluster| {
            let controller = cluster.node("controller-1");
            create_topic(cluster, "t")?;
            let identity = fs::read_to_string(controller.data().join("meta.properties"))?;
            for store in [second, first] {
                controller.stop()?;
                set_store(controller, store)?;
                controller.start()?;
                create_topic(cluster, store)?;
            }
            ["t", first, second]
                .iter()
                .try_for_each(|topic| cluster.cli().ok(&format!("topic describe {topic}")).map(drop))?;
            ensure_eq!(fs::read_to_string(controller.data().join("meta.properties"))?, identity);
            ensure_eq!(cluster.controllers_logged("quorum.store_differs"), 1);
            Ok(())
        });
    }
}

#[test]
fn a_single_controller_without_its_log_refuses_to_start_until_the_log_is_back() {
    Spec::new(1, 1).set("odradek.quorum.log.store", "sled").run(|cluster| {
        let controller = cluster.node("controller-1");
        let aside = cluster.scratch("aside")?.join("moved");
        create_topic(cluster, "t")?;
        for (name, words, topic) in
            [("raft-log", "quorum recover", "a"), ("raft-log/complete", "create that file", "b")]
        {
            controller.stop()?;
            fs::rename(controller.data().join(name), &aside)?;
            refused(name, controller.command(), &[words])?;
            fs::rename(&aside, controller.data().join(name))?;
            controller.start()?;
            create_topic(cluster, topic)?;
        }
        cluster.cli().ok("topic describe t").map(drop)
    });
}
