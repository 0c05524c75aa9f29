//! `odradek cluster restore --from-bucket` prints what the cluster gets, also from a store that lacks objects.

use std::fs;
use std::path::Path;

use anyhow::{Context, ensure};
use odradek_tests::client::NewTopic;
use odradek_tests::wire::Batch;
use odradek_tests::{Cluster, disk, ensure_eq, wait_for};
use rdkafka::producer::Producer;
use serde_json::{Value, json};

use super::evidence::{backed_up, check, topic, url, wait_backup, wait_status, write};
use super::{LIMIT, TOPIC, files, wait_all_remote};
use crate::monitoring::metrics::scraped;
use crate::protocol::transactions::{producer, read, send};

fn restore(store: &Path) -> String {
    format!("cluster restore --from-bucket {}", url(store))
}

/// The start, the end and the number of lost offsets of the first partition.
fn row(cluster: &Cluster, line: &str) -> anyhow::Result<Value> {
    let log = &cluster.cli().json(line)?["logs"][0];
    Ok(json!([log["start_offset"], log["end_offset"], log["lost_offsets"]]))
}

/// Leaves a backup of four segments in the store.
fn fill(store: &Path) -> Vec<Vec<u8>> {
    let mut written = Vec::new();
    backed_up(store).run(|cluster| {
        cluster.client().create_topic(&topic(&[1]).config("retention.ms", -1))?;
        write(cluster, &mut written, 400)?;
        wait_backup(store, "\"end\":400,")
    });
    written
}

#[test]
fn a_copy_without_manifests_is_restored_and_a_missing_segment_counts_as_lost() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let store = dir.path();
    let written = fill(store);
    let second = files(store, "segment")?.swap_remove(1);
    let bytes = fs::read(&second)?;
    fs::remove_file(&second)?;
    backed_up(store).run(|cluster| {
        let preview = format!("{} --dry-run", restore(store));
        ensure_eq!(row(cluster, &preview)?, json!([0, 400, 100]));
        cluster.cli().says(&preview, 0, "readers wait at offsets 100 to 199")?;
        files(store, "manifest")?.iter().try_for_each(fs::remove_file)?;
        ensure_eq!(row(cluster, &preview)?, json!([0, 400, 100]));
        ensure_eq!(files(store, "manifest")?.len(), 0);
        ensure_eq!(row(cluster, &restore(store))?, json!([0, 400, 100]));
        // The copy is finished after the restore.
        fs::write(&second, &bytes)?;
        check(cluster, &written)?;
        let name = second.file_name().context("a name")?.to_string_lossy();
        wait_for("the page of the inherited segments has the late one", LIMIT, || {
            let dump = |page: &std::path::PathBuf| cluster.cli().ok(&format!("log dump {}", page.display()));
            Ok(files(store, "page")?
                .iter()
                .any(|page| dump(page).is_ok_and(|text| text.contains(&*name)))
                .then_some(()))
        })
    });
    Ok(())
}

#[test]
fn a_repeated_restore_reads_the_cluster_and_a_take_over_asks_before_it_deletes_records() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let [store, whole] = ["store", "whole"].map(|name| dir.path().join(name));
    let written = fill(&store);
    disk::copy(&store, &whole)?;
    let objects = [files(&store, "segment")?, files(&store, "manifest")?].concat();
    objects.iter().try_for_each(fs::remove_file)?;
    // A purge ends after two timeouts.
    backed_up(&store).set("odradek.remote.request.timeout.ms", 3_000).run(|cluster| {
        let cli = cluster.cli();
        ensure_eq!(row(cluster, &restore(&store))?, json!([400, 400, 400]));
        for object in &objects {
            fs::copy(whole.join(object.strip_prefix(&store)?), object)?;
        }
        ensure_eq!(row(cluster, &restore(&store))?, json!([400, 400, 400]));
        cli.says(&restore(&store), 0, "the store has offsets 0 to 399, and the partition lacks some")?;
        let take_over = format!("remote take-over --config {}", cluster.broker(1).config().display());
        let listed = "would delete records of archive-0 that this cluster may lack: offsets 0 to 399";
        wait_for("the preview of the take-over", LIMIT, || cli.says(&take_over, 0, listed).map(Some))?;
        cli.says(&format!("{take_over} --execute"), 1, "--delete-records")?;

        cli.ok(&format!("topic delete {TOPIC} --purge"))?;
        let merge = format!("{} --merge", restore(&store));
        ensure_eq!(wait_for("the topic is purged", LIMIT, || row(cluster, &merge).map(Some))?, json!([0, 400, 0]));
        cli.says(&format!("{take_over} --execute"), 0, "took over")?;
        check(cluster, &written)
    });
    Ok(())
}

#[test]
fn a_restore_into_brokers_with_another_store_fails() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let [store, other] = ["store", "other"].map(|name| dir.path().join(name));
    let written = fill(&store);
    backed_up(&other).run(|cluster| {
        cluster.cli().says(&format!("{} --timeout 4s", restore(&store)), 1, "correct their odradek.remote.url")?;
        disk::copy_over(&store, &other)?;
        check(cluster, &written)
    });
    Ok(())
}

#[test]
fn a_topic_keeps_the_retention_of_its_former_brokers() -> anyhow::Result<()> {
    const MONTH_MS: i64 = 30 * 24 * 3_600_000;
    let dir = tempfile::tempdir()?;
    let store = dir.path();
    let values = crate::values("old", 100, 100);
    backed_up(store).set("log.retention.hours", 24 * 365).set("message.max.bytes", 2_000_000).run(|cluster| {
        cluster.client().create_topic(&topic(&[1]))?;
        let now_ms = std::time::UNIX_EPOCH.elapsed()?.as_millis() as i64;
        let batch = Batch { timestamp_ms: now_ms - MONTH_MS, ..Batch::of(&values) }.encode();
        ensure_eq!(cluster.client().connection(&cluster.broker(1).address)?.produce(TOPIC, 0, &batch, -1)?.error, 0);
        wait_backup(store, "\"end\":100,")?;
        wait_status(cluster, 0, "the last backup is")?;
        ensure!(scraped(cluster.node("controller-1"))?.contains("\nodradek_remote_backup_age_seconds "), "no metric");
        Ok(())
    });
    backed_up(store).run(|cluster| {
        let said = cluster.cli().ok(&restore(store))?;
        for words in ["retention.ms=31536000000", "max.message.bytes=2000000", "No backup has mirrors"] {
            ensure!(said.contains(words), "{words:?} is not in:\n{said}");
        }
        cluster.cli().says(&restore(store), 0, "is left to restore")?;
        wait_backup(store, "31536000000")?;
        std::thread::sleep(std::time::Duration::from_secs(2));
        check(cluster, &values)
    });
    Ok(())
}

#[test]
fn a_job_is_rewound_and_a_transaction_across_the_end_stays_committed() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let store = dir.path();
    let values = ["a", "b", "c"].map(|letter| letter.repeat(10_000));
    backed_up(store).run(|cluster| {
        let cli = cluster.cli();
        // The lag keeps the active segment open.
        cluster
            .client()
            .create_topic(&topic(&[1]).config("remote.copy.lag.ms", -1).config("remote.copy.lag.bytes", 1))?;
        cluster.client().create_topic(&NewTopic::new("inputs", 1, 1).config("remote.storage.enable", true))?;
        cluster.client().produce("inputs", 0, &crate::values("input", 30, 10))?;
        cli.ok("group reset-offsets job --topic inputs --to-offset 10 --execute")?;
        wait_for("a backup has all inputs", LIMIT, || {
            let newest = fs::read_to_string(files(store, "backup")?.last().context("a backup")?)?;
            let is_safe = newest.contains("\"end\":30,") && newest.contains("\"offset\":10}");
            Ok(is_safe.then_some(()))
        })?;
        let producer = producer(cluster, "job")?;
        producer.begin_transaction()?;
        for value in &values {
            send(&producer, TOPIC, 0, value)?;
            producer.flush(LIMIT)?;
        }
        producer.commit_transaction(LIMIT)?;
        cli.ok("group reset-offsets job --topic inputs --to-offset 30 --execute")?;
        wait_backup(store, "\"end\":2,")?;
        wait_backup(store, "\"offset\":30,")
    });
    backed_up(store).run(|cluster| {
        let cli = cluster.cli();
        cli.says(&format!("{} --rewind jobs", restore(store)), 2, "has no group")?;
        cli.says(&restore(store), 0, "is safe from inputs-0 at 10 instead of 30")?;
        cli.says("group describe job --output tsv", 0, "inputs\t0\t30")?;
        for _ in 0..2 {
            cli.says(&format!("{} --rewind job", restore(store)), 0, "is rewound to inputs-0 at 10")?;
            cli.says("group describe job --output tsv", 0, "inputs\t0\t10")?;
        }
        cli.ok("group reset-offsets job --topic inputs --to-offset 20 --execute")?;
        cli.says(&format!("{} --rewind job --merge", restore(store)), 0, "is not rewound")?;
        ensure!(read(cluster, TOPIC, 0, "read_committed")? == values[..2], "other values");
        let log = cluster.broker(1).partition_dir(&format!("{TOPIC}-0")).join(format!("{:020}.log", 2));
        let dump = cli.ok(&format!("log dump {} --records", log.display()))?.to_lowercase();
        ensure!(dump.contains("commit") && !dump.contains("abort"), "{dump}");
        Ok(())
    });
    Ok(())
}

/// The way of the guide.
#[test]
fn a_cluster_moves_to_another_store() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let [old, new] = ["old", "new"].map(|name| dir.path().join(name));
    backed_up(&old).run(|cluster| {
        let broker = cluster.broker(1);
        cluster.client().create_topic(&topic(&[1]).config("local.retention.ms", 1))?;
        let mut written = Vec::new();
        write(cluster, &mut written, 300)?;
        wait_all_remote(cluster)?;
        broker.stop()?;
        disk::copy(&old, &new)?;
        let target = format!("--config {} --set odradek.remote.url={}", broker.config().display(), url(&new));
        cluster.cli().says(&format!("remote verify --records {target}"), 0, "0 missing or corrupt")?;
        fs::write(broker.config(), fs::read_to_string(broker.config())?.replace(&url(&old), &url(&new)))?;
        fs::remove_dir_all(&old)?;
        broker.start()?;
        cluster.wait_served()?;
        write(cluster, &mut written, 100)?;
        wait_backup(&new, "\"end\":400,")?;
        check(cluster, &written)
    });
    Ok(())
}

#[test]
fn a_compacted_topic_keeps_the_gap_of_its_restore_and_says_so() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let store = &dir.path().join("store");
    let input = dir.path().join("input");
    backed_up(store).run(|cluster| {
        cluster.cli().ok("topic create states -p 1 -c cleanup.policy=compact")?;
        for key in 1..=3 {
            fs::write(&input, format!("{key}:value\n"))?;
            ensure!(
                cluster.cli().command("produce states -K :").stdin(fs::File::open(&input)?).output()?.status.success()
            );
            wait_backup(store, &format!("\"end\":{key},"))?;
        }
        Ok(())
    });
    let second = files(store, "segment")?.swap_remove(1);
    let bytes = fs::read(&second)?;
    fs::remove_file(&second)?;
    let backup = fs::read_to_string(files(store, "backup")?.last().context("a backup")?)?;
    for manifest in files(store, "manifest")? {
        if !backup.contains(&*manifest.file_name().context("a name")?.to_string_lossy()) {
            fs::remove_file(manifest)?;
        }
    }
    backed_up(store).run(|cluster| {
        ensure_eq!(row(cluster, &restore(store))?, json!([0, 3, 1]));
        wait_status(cluster, 1, "states:0 lost offsets 1 to 1")?;
        fs::write(&second, &bytes)?;
        ensure_eq!(row(cluster, &restore(store))?, json!([0, 3, 1]));
        let take_over = format!("remote take-over --config {}", cluster.broker(1).config().display());
        wait_for("the preview of the take-over", LIMIT, || {
            cluster.cli().says(&take_over, 0, "may lack: offsets 1 to 1").map(Some)
        })
    });
    Ok(())
}

#[test]
fn a_chain_of_restores_keeps_its_own_history_without_manifests() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let store = dir.path();
    let mut written = fill(store);
    let incarnation =
        |object: &Path| anyhow::Ok(object.strip_prefix(store)?.iter().next().context("a key")?.to_owned());
    let mut last = incarnation(&files(store, "backup")?[0])?;
    for _ in 0..2 {
        let known = files(store, "page")?;
        backed_up(store).run(|cluster| {
            cluster.cli().ok(&format!("{} --incarnation {}", restore(store), last.display()))?;
            write(cluster, &mut written, 100)?;
            let page = wait_for("the inherited segments are noted", LIMIT, || {
                Ok(files(store, "page")?.into_iter().find(|page| !known.contains(page)))
            })?;
            last = incarnation(&page)?;
            wait_backup(&store.join(&last), &format!("\"end\":{},", written.len()))
        });
    }
    [files(store, "manifest")?, files(&store.join(&last), "segment")?].concat().iter().try_for_each(fs::remove_file)?;
    backed_up(store).run(|cluster| {
        ensure_eq!(
            row(cluster, &format!("{} --incarnation {}", restore(store), last.display()))?,
            json!([0, 500, 100])
        );
        check(cluster, &written[..500])
    });
    Ok(())
}
