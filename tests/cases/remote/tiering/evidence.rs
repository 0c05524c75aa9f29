//! Brokers delete nothing on belief: a store without its mount, lost objects, a switch-off, and clusters that are out of date.

use std::fs;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, ensure};
use odradek_tests::client::{FetchOptions, NewTopic};
use odradek_tests::{Cluster, Spec, disk, ensure_eq, wait_for};
use serde_json::json;

use super::{EARLIEST_LOCAL, EARLIEST_PENDING_UPLOAD, LIMIT, TOPIC, configure, files, offset, tiered, wait_all_remote};
use crate::backups::undelete::read_values;

/// Many rounds of retention, uploads and deletions.
const ROUNDS: Duration = Duration::from_secs(2);

pub(super) fn url(store: &Path) -> String {
    format!("file://{}", store.display())
}

pub(super) fn backed_up(store: &Path) -> Spec {
    tiered(1, &url(store)).set("odradek.remote.max.loss.ms", 1_000).small_internal_topics()
}

/// Each call of `write` with 100 records fills one of its segments.
pub(super) fn topic(replicas: &[i32]) -> NewTopic {
    NewTopic::assigned(TOPIC, &[replicas])
        .config("remote.storage.enable", true)
        .config("internal.segment.bytes", 12_000)
}

pub(super) fn write(cluster: &Cluster, written: &mut Vec<Vec<u8>>, count: usize) -> anyhow::Result<()> {
    for batch in crate::values(&format!("from-{}", written.len()), count, 100).chunks(100) {
        cluster.client().produce(TOPIC, 0, batch)?;
        written.extend_from_slice(batch);
    }
    Ok(())
}

pub(super) fn check(cluster: &Cluster, written: &[Vec<u8>]) -> anyhow::Result<()> {
    wait_for("all records are read", LIMIT, || {
        let found = read_values(cluster, TOPIC, 0, 0)?;
        ensure_eq!(found.len(), written.len());
        ensure!(found == written, "the values differ");
        Ok(Some(()))
    })
}

pub(super) fn wait_status(cluster: &Cluster, code: i32, words: &str) -> anyhow::Result<String> {
    wait_for(&format!("status says {words}"), LIMIT, || cluster.cli().run("status")?.expect(code, words).map(Some))
}

/// Waits until the newest backup has this text.
pub(super) fn wait_backup(store: &Path, text: &str) -> anyhow::Result<()> {
    wait_for(&format!("a backup has {text}"), LIMIT, || {
        let newest = fs::read_to_string(files(store, "backup")?.last().context("a backup")?)?;
        Ok(newest.contains(text).then_some(()))
    })
}

fn wait_uploaded(cluster: &Cluster, end: i64) -> anyhow::Result<()> {
    wait_for(
        "the segments are uploaded",
        LIMIT,
        || Ok((offset(cluster, EARLIEST_PENDING_UPLOAD)? >= end).then_some(())),
    )
}

fn check_no_loss(cluster: &Cluster) -> anyhow::Result<()> {
    ensure_eq!(cluster.cli().json("loss list --all")?["losses"], json!([]));
    Ok(())
}

#[test]
fn a_store_without_its_mount_takes_no_record_along() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let [store, share] = ["store", "share"].map(|name| dir.path().join(name));
    tiered(3, &url(&store)).run(|cluster| {
        cluster.client().create_topic(&topic(&[1, 2, 3]).config("local.retention.ms", 1))?;
        let mut written = Vec::new();
        write(cluster, &mut written, 200)?;
        wait_all_remote(cluster)?;
        fs::rename(&store, &share)?;
        fs::create_dir(&store)?;
        write(cluster, &mut written, 200)?;
        wait_status(cluster, 1, "does not use its object store")?;
        std::thread::sleep(ROUNDS);
        ensure_eq!(offset(cluster, EARLIEST_LOCAL)?, 200);
        fs::remove_dir_all(&store)?;
        fs::rename(&share, &store)?;
        wait_all_remote(cluster)?;
        check(cluster, &written)?;
        check_no_loss(cluster)
    });
    Ok(())
}

#[test]
fn lost_objects_are_uploaded_again_and_the_rest_is_named() -> anyhow::Result<()> {
    let store = tempfile::tempdir()?;
    tiered(2, &url(store.path())).run(|cluster| {
        cluster.client().create_topic(&topic(&[1, 2]))?;
        let mut written = Vec::new();
        write(cluster, &mut written, 600)?;
        wait_uploaded(cluster, 500)?;
        let segments = files(store.path(), "segment")?;
        fs::remove_file(&segments[1])?;
        let size = fs::metadata(&segments[3])?.len();
        fs::write(&segments[3], vec![0; size as usize])?;
        files(store.path(), "manifest")?.iter().for_each(|manifest| drop(fs::remove_file(manifest)));
        configure(cluster, "local.retention.ms=1")?;
        wait_all_remote(cluster)?;
        let verify = format!("remote verify --records --config {}", cluster.broker(1).config().display());
        cluster.cli().says(&verify, 0, "0 missing or corrupt")?;
        check_no_loss(cluster)?;
        wait_for("the follower has deleted its segments too", LIMIT, || {
            ensure_eq!(super::local_segments(cluster, 2)?, [600]);
            Ok(Some(()))
        })?;

        let first = fs::read(&segments[0])?;
        fs::remove_file(&segments[0])?;
        let mut client = cluster.client();
        client.connection(&cluster.broker(1).address)?.fetch(TOPIC, 0, 0, FetchOptions::default())?;
        wait_status(cluster, 1, "offsets 0 to 99")?;
        fs::write(&segments[0], first)?;
        check(cluster, &written)
    });
    Ok(())
}

#[test]
fn a_move_erases_a_replica_only_if_the_store_has_its_uploaded_records() -> anyhow::Result<()> {
    for is_object_lost in [false, true] {
        let store = tempfile::tempdir()?;
        tiered(2, &url(store.path())).set("log.segment.delete.delay.ms", 100).run(|cluster| {
            cluster.client().create_topic(&topic(&[1, 2]))?;
            write(cluster, &mut Vec::new(), 300)?;
            wait_uploaded(cluster, 200)?;
            if is_object_lost {
                // Zeros escape the leader's sweep, which would upload the segment again.
                let first = &files(store.path(), "segment")?[0];
                fs::write(first, vec![0; fs::metadata(first)?.len() as usize])?;
            }
            cluster.cli().ok(&format!("reassign run {TOPIC}:0=1 --watch"))?;
            wait_for("the log has met its fate", LIMIT, || {
                let names = fs::read_dir(cluster.broker(2).data())?.flatten().map(|entry| entry.file_name());
                let names = names.map(|name| name.to_string_lossy().into_owned());
                let left = names.filter(|name| name.starts_with(TOPIC)).map(|name| name.ends_with("-stray"));
                ensure_eq!(Vec::from_iter(left), Vec::from_iter(is_object_lost.then_some(true)));
                Ok(Some(()))
            })
        });
    }
    Ok(())
}

/// Broker 2 deletes its segments as soon as they are uploaded, and broker 1 keeps them.
fn uneven(store: &Path) -> Spec {
    tiered(2, &url(store)).set_broker(2, "log.local.retention.ms", 1)
}

fn write_unevenly(cluster: &Cluster) -> anyhow::Result<Vec<Vec<u8>>> {
    cluster.client().create_topic(&topic(&[1, 2]))?;
    let mut written = Vec::new();
    write(cluster, &mut written, 400)?;
    wait_for("broker 2 has deleted segments", LIMIT, || {
        Ok((super::local_segments(cluster, 2)?.first() >= Some(&300)).then_some(()))
    })?;
    Ok(written)
}

#[test]
fn a_move_during_a_switch_off_keeps_both_copies() -> anyhow::Result<()> {
    let store = tempfile::tempdir()?;
    uneven(store.path()).set("follower.fetch.last.tiered.offset.enable", true).run(|cluster| {
        let cli = cluster.cli();
        let written = write_unevenly(cluster)?;
        configure(cluster, "local.retention.ms=86400000")?;
        configure(cluster, "remote.storage.enable=false remote.log.delete.on.disable=true")?;
        cli.ok(&format!("reassign run {TOPIC}:0=2 --watch"))?;
        wait_for("the log is set aside", LIMIT, || cli.says("broker strays", 0, TOPIC).map(Some))?;
        cli.says(&format!("broker strays remove {TOPIC}"), 0, "run `odradek remote verify` first")?;
        std::thread::sleep(ROUNDS);
        check(cluster, &written)
    });
    Ok(())
}

#[test]
fn a_moved_log_with_a_lost_object_survives_a_deletion_and_is_named_in_the_ledger() -> anyhow::Result<()> {
    let store = tempfile::tempdir()?;
    uneven(store.path()).run(|cluster| {
        let cli = cluster.cli();
        write_unevenly(cluster)?;
        let second = &files(store.path(), "segment")?[1];
        fs::write(second, vec![0; fs::metadata(second)?.len() as usize])?;
        cli.ok(&format!("reassign run {TOPIC}:0=2 --watch"))?;
        cli.ok(&format!("topic delete {TOPIC}"))?;
        wait_for("the check has ended", LIMIT, || Ok(cluster.broker(1).log_text().find("is set aside")))?;
        cli.ok(&format!("topic undelete {TOPIC}"))?;
        fs::remove_file(second)?;
        wait_for("the ledger names the log", LIMIT, || {
            cluster.client().connection(&cluster.broker(2).address)?.fetch(TOPIC, 0, 100, FetchOptions::default())?;
            cli.says("loss show 1", 0, "-stray").map(Some)
        })?;
        cli.says(&format!("broker strays remove {TOPIC}"), 0, "the only copy of the records of loss 1")
    });
    Ok(())
}

#[test]
fn the_backup_of_a_compacted_log_is_uploaded_again() -> anyhow::Result<()> {
    let store = tempfile::tempdir()?;
    // A new leader sweeps after two timeouts.
    backed_up(store.path()).set("odradek.remote.request.timeout.ms", 2_000).run(|cluster| {
        let cli = cluster.cli();
        cli.ok("topic create states -p 1 -c cleanup.policy=compact")?;
        let input = cluster.scratch("input")?.join("states");
        fs::write(&input, "a:1\nb:2\n")?;
        ensure!(cli.command("produce states -K :").stdin(fs::File::open(input)?).output()?.status.success());
        wait_backup(store.path(), "\"end\":2,")?;
        cluster.broker(1).stop()?;
        files(store.path(), "segment")?.iter().try_for_each(fs::remove_file)?;
        cluster.broker(1).start()?;
        let verify = format!("remote verify --records --config {}", cluster.broker(1).config().display());
        wait_for("the backup is whole", LIMIT, || cli.says(&verify, 0, "with 1 segment").map(Some))
    });
    Ok(())
}

#[test]
fn a_switch_off_after_a_move_keeps_the_records_of_the_local_retention() -> anyhow::Result<()> {
    for skips_uploaded in [false, true] {
        let store = tempfile::tempdir()?;
        let mut spec = tiered(3, &url(store.path()));
        if skips_uploaded {
            spec = spec.set("follower.fetch.last.tiered.offset.enable", true);
        }
        spec.run(|cluster| {
            cluster.client().create_topic(&topic(&[1, 2]))?;
            let mut written = Vec::new();
            write(cluster, &mut written, 600)?;
            wait_uploaded(cluster, 500)?;
            cluster.broker(2).stop()?;
            fs::remove_dir_all(cluster.broker(2).data())?;
            odradek_tests::cluster::format_storage(&cluster.cluster_id, &cluster.broker(2).config())?;
            cluster.broker(2).start()?;
            cluster.client().wait_isr(TOPIC, 0, &[1, 2])?;
            configure(cluster, "remote.storage.enable=false remote.log.delete.on.disable=true")?;
            std::thread::sleep(ROUNDS);
            cluster.broker(1).stop()?;
            std::thread::sleep(ROUNDS);
            check(cluster, &written)?;
            cluster.broker(1).start()?;
            cluster.client().wait_isr(TOPIC, 0, &[1, 2])?;
            if skips_uploaded && super::local_segments(cluster, 2)?.first() != Some(&0) {
                cluster.cli().ok(&format!("records delete {TOPIC} --before 500"))?;
            }
            wait_for("the objects are deleted", LIMIT, || Ok(files(store.path(), "segment")?.is_empty().then_some(())))
        });
    }
    Ok(())
}

#[test]
fn a_former_cluster_that_wakes_leaves_the_store_to_its_heir() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let store = dir.path();
    backed_up(store).run(|former| {
        former.client().create_topic(&topic(&[1]))?;
        let mut written = Vec::new();
        write(former, &mut written, 300)?;
        wait_backup(store, "\"end\":300,")?;
        former.nodes().iter().try_for_each(|node| node.pause())?;
        backed_up(store).run_beside(former, |heir| {
            heir.cli().ok(&format!("cluster restore --from-bucket {}", url(store)))?;
            let take_over = format!("remote take-over --execute --config {}", heir.broker(1).config().display());
            wait_for("the take-over", LIMIT, || heir.cli().says(&take_over, 0, "took over").map(Some))?;
            let inherited = files(store, "segment")?;
            former.nodes().iter().try_for_each(|node| node.resume())?;
            former.wait_served()?;
            write(former, &mut written.clone(), 200)?;
            wait_status(former, 1, "does not use its object store")?;
            former.cli().ok(&format!("topic delete {TOPIC} --purge"))?;
            std::thread::sleep(2 * ROUNDS);
            ensure_eq!(files(store, "segment")?, inherited);
            check(heir, &written)
        })
    });
    Ok(())
}

#[test]
fn a_cluster_that_is_put_back_deletes_nothing_and_names_the_restore() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let store = dir.path();
    backed_up(store).run(|cluster| {
        let cli = cluster.cli();
        cluster.client().create_topic(&topic(&[1]))?;
        let mut written = Vec::new();
        write(cluster, &mut written, 100)?;
        wait_backup(store, "\"end\":100,")?;
        let snapshots = cluster.scratch("snapshots")?;
        cluster.kill_all()?;
        cluster.nodes().iter().try_for_each(|node| disk::copy(&node.data(), &snapshots.join(&node.name)))?;
        cluster.start_all()?;
        cluster.wait_served()?;
        write(cluster, &mut written, 500)?;
        wait_backup(store, "\"end\":600,")?;
        cluster.kill_all()?;
        let objects = || anyhow::Ok([files(store, "backup")?, files(store, "manifest")?, files(store, "segment")?]);
        let before = objects()?;
        cluster.nodes().iter().try_for_each(|node| disk::copy_over(&snapshots.join(&node.name), &node.data()))?;
        cluster.start_all()?;
        cluster.wait_served()?;
        // The metadata's offset passes those of the backups.
        (0..40).try_for_each(|number| configure(cluster, &format!("max.message.bytes={}", 1_000_000 + number)))?;
        wait_status(cluster, 1, "cluster restore --from-bucket")?;
        ensure_eq!(objects()?, before);
        backed_up(store).run_beside(cluster, |other| {
            let preview = other.cli().json(&format!("cluster restore --dry-run --from-bucket {}", url(store)))?;
            ensure_eq!(preview["logs"][0]["end_offset"], 600);
            Ok(())
        })?;

        let discard = format!("remote discard-newer --config {}", cluster.broker(1).config().display());
        cli.says(&discard, 0, "would delete")?;
        ensure_eq!(objects()?, before);
        cli.says(&format!("{discard} --execute"), 0, "deleted")?;
        ensure_eq!(files(store, "segment")?.len(), 1);
        written.truncate(100);
        write(cluster, &mut written, 100)?;
        configure(cluster, "local.retention.ms=1")?;
        wait_all_remote(cluster)?;
        wait_backup(store, "\"end\":200,")?;
        check(cluster, &written)
    });
    Ok(())
}

#[test]
fn a_broker_that_was_left_on_a_copy_of_the_store_is_named() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let [old, new] = ["old", "new"].map(|name| dir.path().join(name));
    tiered(2, &url(&old)).set("odradek.remote.max.loss.ms", 1_000).small_internal_topics().run(|cluster| {
        cluster.client().create_topic(&topic(&[2]))?;
        write(cluster, &mut Vec::new(), 100)?;
        wait_backup(&old, "\"end\":100,")?;
        let moved = cluster.broker(1);
        cluster.broker(2).pause()?;
        moved.kill()?;
        disk::copy(&old, &new)?;
        fs::write(moved.config(), fs::read_to_string(moved.config())?.replace(&url(&old), &url(&new)))?;
        moved.start()?;
        cluster.broker(2).resume()?;
        wait_status(cluster, 1, "the brokers have different stores").map(drop)
    });
    Ok(())
}
