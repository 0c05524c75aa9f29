//! Tiered topics, mirrored topics and a share group together, through each way back from a disaster.

use std::fs;
use std::path::Path;

use anyhow::{Context, ensure};
use odradek_tests::{Cluster, Spec, ensure_eq, wait_for};

use super::{LIMIT, files, with_store};

/// Both are tiered. A mirror writes the second one.
const TOPICS: [&str; 2] = ["own", "copied"];

pub fn spec(store: &Path) -> Spec {
    with_backups(Spec::new(1, 1), store).small_internal_topics()
}

/// Tiered storage in a directory, which gets a backup each second.
pub fn with_backups(spec: Spec, store: &Path) -> Spec {
    with_store(spec, &format!("file://{}", store.display())).set("odradek.remote.max.loss.ms", 1_000)
}

/// Adds the record at `offset` to each topic. The share group receives only that, and the store serves all.
pub fn advance(cluster: &Cluster, source: &Cluster, offset: i64) -> anyhow::Result<()> {
    for (topic, writer) in TOPICS.into_iter().zip([cluster, source]) {
        ensure_eq!(writer.client().produce(topic, 0, &[offset.to_string().into_bytes()])?, offset, "{topic}");
    }
    for topic in TOPICS {
        wait_for("all records are remote", LIMIT, || {
            let segments = files(&cluster.broker(1).partition_dir(&format!("{topic}-0")), "log")?;
            ensure!(
                segments.first().is_some_and(|first| first.ends_with(format!("{:020}.log", offset + 1))),
                "{segments:?}"
            );
            Ok(Some(()))
        })?;
        let taken = cluster.cli().ok(&format!("consume {topic} --share workers -n 1"))?;
        ensure_eq!(taken.lines().next(), Some(&*offset.to_string()), "{topic}");
        ensure_eq!(cluster.client().read_all(topic, 0, 0)?.len() as i64, offset + 1, "{topic}");
    }
    Ok(())
}

/// Creates the topics, the mirror `m` and the share group, with a first record.
pub fn begin(cluster: &Cluster, source: &Cluster) -> anyhow::Result<()> {
    begin_without_records(cluster, source, "1")?;
    advance(cluster, source, 0)
}

pub fn begin_without_records(cluster: &Cluster, source: &Cluster, local_retention: &str) -> anyhow::Result<()> {
    let cli = cluster.cli();
    source.cli().ok("topic create copied -p 1")?;
    cli.ok("topic create own -p 1")?;
    cli.ok(&format!("mirror create m --source {} --topics copied", source.bootstrap()))?;
    cli.ok("config set group/workers share.auto.offset.reset=earliest")?;
    for topic in TOPICS {
        let line = format!("config set topic/{topic} remote.storage.enable=true local.retention.ms={local_retention}");
        wait_for("the topic", LIMIT, || cli.ok(&line).map(Some))?;
    }
    Ok(())
}

/// Waits for a backup in which both topics end at `end`, and the share group starts there.
pub fn wait_backup(store: &Path, end: i64) -> anyhow::Result<()> {
    wait_for("a backup with all records and start offsets", LIMIT, || {
        let newest = fs::read_to_string(files(store, "backup")?.last().context("a backup")?)?;
        let parts = [format!("\"end\":{end},"), format!("\"offset\":{end}")];
        ensure!(parts.iter().all(|part| newest.matches(part).count() == 2), "{newest}");
        Ok(Some(()))
    })
}

fn undelete_and_recover(cluster: &Cluster, source: &Cluster) -> anyhow::Result<()> {
    let cli = cluster.cli();
    begin(cluster, source)?;
    for topic in TOPICS {
        cli.ok(&format!("topic delete {topic}"))?;
        cli.ok(&format!("topic undelete {topic}"))?;
    }
    advance(cluster, source, 1).context("after the undeletion")?;

    let controller = cluster.node("controller-1");
    controller.kill()?;
    fs::remove_dir_all(controller.data())?;
    cluster.broker_cli().ok(&format!("quorum recover --config {} --execute", controller.config().display()))?;
    controller.start()?;
    wait_for("the quorum", LIMIT, || cli.ok("mirror resume m").map(Some))?;
    advance(cluster, source, 2).context("after the recovery")
}

#[test]
fn a_topic_that_is_copied_anew_stays_tiered() -> anyhow::Result<()> {
    let store = tempfile::tempdir()?;
    spec(store.path()).run(|cluster| {
        Spec::new(1, 1).run_beside(cluster, |source| {
            let cli = cluster.cli();
            begin(cluster, source)?;
            cli.ok("topic delete copied")?;
            cli.ok("mirror alter m --topics copied")?;
            wait_for("the new copy is in the store", LIMIT, || {
                let segments = files(&cluster.broker(1).partition_dir("copied-0"), "log")?;
                ensure!(
                    segments.first().is_some_and(|first| first.ends_with(format!("{:020}.log", 1))),
                    "{segments:?}"
                );
                Ok(Some(()))
            })?;
            ensure_eq!(cluster.client().read_all("copied", 0, 0)?.len(), 1);
            Ok(())
        })
    });
    Ok(())
}

#[test]
#[ignore = "long: takes minutes"]
fn tiered_and_mirrored_queues_survive_an_undeletion_a_recovery_and_both_restores() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let store = &dir.path().join("store");
    let file = dir.path().join("backup").display().to_string();
    fs::create_dir(store)?;
    spec(store).run(|cluster| {
        Spec::new(1, 1).run_beside(cluster, |source| undelete_and_recover(cluster, source))?;
        cluster.cli().ok(&format!("cluster backup {file}"))?;
        wait_backup(store, 3)
    });
    spec(store).run(|cluster| {
        cluster.cli().ok(&format!("cluster restore --from-bucket file://{}", store.display()))?;
        advance(cluster, cluster, 3)
    });
    spec(tempfile::tempdir()?.path()).run(|cluster| {
        let cli = cluster.cli();
        let restore = format!("cluster restore {file} --zero-offsets");
        let switch_off = "quorum features --set share.version=0 --downgrade";
        cli.ok(switch_off)?;
        cli.says(&restore, 1, "share.version")?;
        cli.ok("quorum features upgrade --execute")?;
        cli.ok(&restore)?;
        advance(cluster, cluster, 0)?;
        cli.ok(switch_off)?;
        wait_for("a refusal", LIMIT, || {
            cli.says(&format!("cluster backup {file} --force"), 1, "share.version").map(Some)
        })?;
        cli.ok(&format!("cluster backup {file} --force --without offsets")).map(drop)
    });
    Ok(())
}
