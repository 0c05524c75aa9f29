//! `odradek cluster restore --from-bucket` and `odradek remote take-over`, between two secured clusters with different ids.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use odradek_tests::secure::{Login, Security};
use odradek_tests::{Cli, Cluster, Spec, ensure_eq, wait_for};
use serde_json::json;

use super::{LIMIT, files, tiered};

fn spec(brokers: u16, store: &Path) -> Spec {
    let spec = tiered(brokers, &format!("file://{}", store.display())).set("odradek.remote.max.loss.ms", 2_000);
    spec.small_internal_topics().secured(Security::closed())
}

fn admin(cluster: &Cluster) -> anyhow::Result<Cli> {
    cluster.secured().cli(&Login::certificate("admin"))
}

/// The keys and values of a topic.
fn records(cli: &Cli, topic: &str) -> anyhow::Result<Vec<String>> {
    let text = cli.ok(&format!("consume {topic} --partition 0 --from 0 --exit-at-end --output json"))?;
    let records = text.lines().map(serde_json::from_str::<serde_json::Value>);
    records.map(|record| Ok(record.map(|one| format!("{} {} {}", one["offset"], one["key"], one["value"]))?)).collect()
}

#[test]
fn a_secured_cluster_comes_back_from_its_store_and_takes_its_objects_over() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let store = &dir.path().join("store");
    fs::create_dir(store)?;
    fs::write(dir.path().join("password"), "carol-secret")?;
    fs::write(
        dir.path().join("states"),
        String::from_iter((0..100).map(|number| format!("{}:{number}\n", number % 10))),
    )?;
    let restore = format!("cluster restore --from-bucket file://{} --reduce-replicas", store.display());
    let mut before = Vec::new();
    spec(2, store).run(|cluster| {
        let cli = admin(cluster)?;
        cli.says(&restore, 1, "has no other cluster")?;
        for line in [
            "topic create trips -p 1 -r 2 -c remote.storage.enable=true -c local.retention.ms=1 -c segment.bytes=1048576",
            // Each backup rolls the segment. Without the lag, the cleaner could change one side of the comparison.
            "topic create states -p 1 -r 2 -c cleanup.policy=compact -c min.compaction.lag.ms=1h",
            "topic create local -p 1 -r 2",
            "topic create given-up -p 1 -r 2 -c remote.storage.enable=true",
            "perf produce trips --records 2500 --record-bytes 1000",
            "perf produce local --records 7 --record-bytes 10",
            "perf produce given-up --records 5 --record-bytes 10",
            "group reset-offsets billing --topic trips --topic local --to-latest --execute",
            "group reset-offsets workers --share --topic trips --topic local --to-latest --execute",
            &format!("user create carol --password-file {}", dir.path().join("password").display()),
            "acl grant carol --observer --cluster --topic * --group *",
            "quota set --user carol producer_byte_rate=1MiB/s",
        ] {
            cli.ok(line)?;
        }
        let produced = cli.command("produce states -K :").stdin(fs::File::open(dir.path().join("states"))?).output()?;
        ensure!(produced.status.success(), "{produced:?}");
        before = vec![records(&cli, "trips")?, records(&cli, "states")?];
        ensure_eq!([before[0].len(), before[1].len()], [2_500, 100]);
        let take_over = format!("remote take-over --config {}", cluster.broker(1).config().display());
        cli.says(&take_over, 1, "was not restored")?;
        wait_for("a backup has everything", LIMIT, || {
            let newest = fs::read_to_string(files(store, "backup")?.last().context("a backup")?)?;
            let parts = ["\"end\":2500,", "\"end\":100,", "\"end\":5,", "producer_byte_rate"];
            Ok(parts.iter().all(|part| newest.contains(part)).then_some(()))
        })
    });
    // A backup that is cut short, and a manifest that somebody has deleted.
    let newest = files(store, "backup")?.pop().context("a backup")?;
    let backup = fs::read_to_string(&newest)?;
    ensure!(backup.contains("carol") && !backup.contains("stored_key"), "the store has the keys of users:\n{backup}");
    let name = newest.file_name().context("a name")?.to_string_lossy().replacen("00", "01", 1);
    fs::write(newest.with_file_name(name), &backup[..100])?;
    let line = backup.lines().find(|line| line.contains("given-up")).context("a topic")?;
    let manifest = serde_json::from_str::<serde_json::Value>(line)?["logs"][0]["head"]["manifest"].clone();
    let manifest = store.join(manifest.as_str().context("a manifest")?);
    // The restore writes another manifest in its place.
    let given_up_objects = fs::read_dir(manifest.parent().context("a partition's directory")?)?.count() as u64;
    fs::remove_file(&manifest)?;
    let former_backups = files(store, "backup")?;
    let former = files(store, "segment")?;

    spec(1, store).run(|cluster| {
        let cli = admin(cluster)?;
        cli.says("cluster restore --from-bucket ftp://elsewhere", 1, "odradek.remote.url")?;
        cli.says(&format!("{restore} --incarnation {:032x}", 7), 1, "has no backup of")?;
        let preview = cli.json(&format!("{restore} --dry-run"))?;
        let logs = preview["logs"].as_array().context("logs")?.iter();
        let logs = Vec::from_iter(
            logs.map(|log| json!([log["topic"], log["start_offset"], log["end_offset"], log["lost_offsets"]])),
        );
        ensure_eq!(
            json!(logs),
            json!([["given-up", 0, 5, 0], ["local", 0, 0, 7], ["states", 0, 100, 0], ["trips", 0, 2500, 0]])
        );
        ensure!(!cli.ok("topic list")?.contains("trips"), "the preview has restored a topic");
        let said = cli.ok(&restore)?;
        for words in
            ["restored 4 topics", "is corrupt", ".manifest is missing", "partitions: billing", "no records of 1 topic"]
        {
            ensure!(said.contains(words), "{words:?} is not in:\n{said}");
        }
        ensure!(said.contains("cannot log in yet: carol. `odradek user create NAME`"), "{said}");
        cli.ok(&format!("user create carol --password-file {}", dir.path().join("password").display()))?;
        let after = [records(&cli, "trips")?, records(&cli, "states")?];
        ensure_eq!([after[0].len(), after[1].len()], [2_500, 100]);
        ensure!(after == before[..], "the records differ");
        cli.says(&restore, 0, "is left to restore")?;
        let carol = cluster.secured().cli(&Login::scram("carol").with_password("carol-secret"))?;
        // No group starts beyond the restored records, where it would skip new ones.
        for name in ["billing", "workers"] {
            let group = carol.ok(&format!("group describe {name} --output tsv"))?;
            ensure!(group.contains("trips\t0\t2500") && group.contains("local\t0\t0"), "{group}");
        }
        carol.says("group describe workers", 0, "START")?;

        let config = format!("--config {}", cluster.broker(1).config().display());
        cli.ok("perf produce trips --records 10 --record-bytes 10")?;
        cli.ok("records delete trips --before 2500")?;
        cli.ok("topic delete given-up --purge")?;
        wait_for("the take-over is allowed", LIMIT, || {
            cli.says(&format!("remote take-over {config}"), 0, "would take over").map(Some)
        })?;
        ensure!(former.iter().all(|object| object.exists()), "an object of the former cluster is deleted");
        cli.says(&format!("remote take-over {config} --execute"), 0, "took over")?;
        let left = cli.json(&format!("remote take-over {config}"))?;
        ensure_eq!(left["incarnations"], json!([]));
        ensure_eq!(former_backups.iter().find(|backup| backup.exists()), None::<&PathBuf>);
        // The objects of the purged topic stay while a backup has it, so they alone may be left to delete.
        ensure!(left["deleted_objects"].as_u64().is_some_and(|count| count <= given_up_objects), "{left}");
        wait_for("the former objects are deleted", LIMIT, || {
            Ok(former.iter().all(|object| !object.exists()).then_some(()))
        })?;
        cli.says(&format!("remote verify {config} --records"), 0, "0 missing or corrupt")?;
        ensure_eq!(records(&cli, "states")?, before[1]);

        let away = dir.path().join("away");
        fs::rename(store, &away)?;
        fs::write(store, "no directory")?;
        wait_for("the status names the store", LIMIT, || Ok(cli.run("status")?.text().contains("store").then_some(())))
    });
    Ok(())
}
