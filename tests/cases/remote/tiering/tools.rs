//! `odradek remote verify` and `odradek log dump` on a store whose objects are removed, damaged and added.

use std::fs;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, ensure};
use odradek_tests::{Cluster, ensure_eq, wait_for};
use serde_json::Value;

use super::{TOPIC, files};

/// The topic has at least two remote segments, and nothing is uploaded meanwhile. The store ends as it began.
pub fn check(cluster: &Cluster, store: &Path, written: &[String]) -> anyhow::Result<()> {
    let cli = cluster.cli();
    let verify = format!("remote verify --config {}", cluster.broker(1).config().display());
    let objects = files(store, "segment")?;
    let manifest = wait_for("the replaced manifests are deleted", Duration::from_secs(30), || {
        Ok(<[_; 1]>::try_from(files(store, "manifest")?).ok())
    })?;
    let [manifest] = manifest;
    let report = cli.json(&format!("{verify} --records"))?;
    ensure!(report["sound"] == true && report["checked"]["orphans"] == 0, "{report}");
    ensure_eq!(report["checked"]["segments"], objects.len());
    let second = objects.get(1).context("a second object")?;
    let offsets = dumped(cluster, &manifest, second, written)?;

    let bytes = fs::read(second)?;
    fs::remove_file(second)?;
    let text = cli.run(&verify)?.expect(1, "1 missing or corrupt")?;
    let row = text.lines().find(|line| line.starts_with(TOPIC)).context("a row")?;
    ensure!(row.contains(&offsets) && row.ends_with("missing"), "{offsets}: {text}");
    fs::write(second, &bytes[..bytes.len() / 2])?;
    cli.says(&verify, 1, "damaged: it is truncated")?;
    cli.says(&format!("log dump {}", second.display()), 1, "the footer: it is truncated")?;
    let mut flipped = bytes.clone();
    flipped[1_000] ^= 1;
    fs::write(second, flipped)?;
    cli.says(&verify, 0, "0 missing or corrupt")?;
    cli.says(&format!("{verify} {TOPIC} --records"), 1, "fail their checksum")?;
    fs::write(second, bytes)?;

    // The segments of a lost manifest are not orphans.
    let bytes = fs::read(&manifest)?;
    fs::remove_file(&manifest)?;
    cli.says(&verify, 1, "1 missing or corrupt, 0 orphaned")?;
    fs::write(&manifest, bytes)?;

    let partition = second.parent().context("a partition")?;
    let unknown = partition.ancestors().nth(2).context("an incarnation")?.join(format!("{:032x}", 7));
    let name = "0000000001-0-0000000000000001.segment";
    fs::create_dir_all(unknown.join("0"))?;
    fs::write(unknown.join("0").join(name), "orphan")?;
    fs::write(partition.join(name), "orphan")?;
    cli.says(&verify, 0, "0 missing or corrupt, 2 orphaned")?;
    cli.says(&format!("{verify} {TOPIC}"), 0, "0 missing or corrupt, 1 orphaned")?;
    fs::remove_file(partition.join(name))?;
    fs::remove_dir_all(unknown)?;

    let other = tempfile::tempdir()?;
    let wrong = format!("{verify} --set odradek.remote.url=file://{}", other.path().display());
    cli.says(&wrong, 1, "is not the store of this cluster")?;
    cli.says(&format!("{verify} --set remote.log.storage.system.enable=false"), 1, "a broker with tiered storage")
}

/// Compares an object with its entry in the manifest. Returns its offsets as `FIRST-LAST`.
fn dumped(cluster: &Cluster, manifest: &Path, object: &Path, written: &[String]) -> anyhow::Result<String> {
    let rows = |path: &Path| -> anyhow::Result<Vec<Value>> {
        let text = cluster.cli().ok(&format!("log dump {} --records --output json", path.display()))?;
        Ok(text.lines().map(serde_json::from_str).collect::<Result<_, _>>()?)
    };
    let name = object.file_name().context("a name")?.to_string_lossy();
    let entry = rows(manifest)?.into_iter().find(|row| row["object"] == *name).context("an entry")?;
    let start = entry["start_offset"].as_i64().context("a start")?;
    let end = entry["end_offset"].as_i64().context("an end")?;
    let rows = rows(object)?;
    let offsets: Vec<_> = rows.iter().filter_map(|row| row["offset"].as_i64()).collect();
    ensure_eq!(offsets, Vec::from_iter(start..end));
    let values: Vec<_> = rows.iter().filter_map(|row| Some(row["value"].as_str()?.to_owned())).collect();
    ensure!(!values.is_empty() && written.windows(values.len()).any(|some| some == values), "other values");
    // The second object lies inside the long aborted transaction.
    ensure!(rows.iter().any(|row| row["kind"] == "aborted_transaction"), "the abort is not listed");
    Ok(format!("{start}-{}", end - 1))
}
