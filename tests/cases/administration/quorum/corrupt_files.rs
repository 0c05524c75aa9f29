//! A controller with a corrupt file either serves all its metadata, or refuses to start and changes nothing.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use odradek_common::rng::{Rng, SplitMix64};
use odradek_tests::cluster::{Node, random_uuid};
use odradek_tests::{Cli, Cluster, Spec, ensure_eq, is_long, wait_for};

use super::recovery::{count, recover};
use super::{LIMIT, fill, wait_members};

const STORES: [&str; 2] = ["sled", "segments"];

/// The files of a controller's directory.
type Files = BTreeMap<PathBuf, Vec<u8>>;

fn read_files(dir: &Path) -> anyhow::Result<Files> {
    let mut files = Files::new();
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        if path.is_dir() {
            files.extend(read_files(&path)?);
        } else {
            files.insert(path.clone(), fs::read(&path)?);
        }
    }
    Ok(files)
}

fn replace_files(dir: &Path, files: &Files) -> anyhow::Result<()> {
    fs::remove_dir_all(dir)?;
    for (path, bytes) in files {
        fs::create_dir_all(path.parent().context("a directory")?)?;
        fs::write(path, bytes)?;
    }
    Ok(())
}

fn is_log(path: &Path) -> bool {
    path.ends_with("raft-log/db") || path.extension().is_some_and(|extension| extension == "raftlog")
}

/// Flips a bit, or truncates the file. Avoids sled's unused zeros.
fn corrupt(bytes: &mut Vec<u8>, rng: &mut SplitMix64) -> String {
    let mut position = rng.below(bytes.len() as u64) as usize;
    while bytes[position..].iter().take(64).all(|byte| *byte == 0) {
        position = rng.below(bytes.len() as u64) as usize;
    }
    if rng.below(4) == 0 {
        bytes.truncate(position);
        format!("truncated to {position} bytes")
    } else {
        bytes[position] ^= 1 << rng.below(8);
        format!("a bit of byte {position}")
    }
}

/// Starts the only controller. Returns what it has logged if it exits, and `None` if it becomes active.
fn refusal(controller: &Node) -> anyhow::Result<Option<String>> {
    let logged = controller.log_text().len();
    controller.start()?;
    wait_for("the controller leads or exits", LIMIT, || {
        let has_ended = !controller.is_running() || controller.log_text()[logged..].contains("controller.active");
        Ok(has_ended.then_some(()))
    })?;
    if controller.is_running() {
        return Ok(None);
    }
    ensure_eq!(controller.wait_exit(LIMIT)?.code(), Some(1));
    Ok(Some(controller.log_text()[logged..].to_owned()))
}

/// Runs one trial on a directory that has `files`. Returns true if the controller has refused to start.
fn is_refused(cluster: &Cluster, files: &Files, corrupted: &Path, topics: &str) -> anyhow::Result<bool> {
    let controller = cluster.node("controller-1");
    let data = controller.data();
    replace_files(&data, files)?;
    let Some(message) = refusal(controller)? else {
        ensure_eq!(Cli::admin(&controller.address).ok("topic list")?, topics);
        controller.kill()?;
        return Ok(false);
    };

    let named = corrupted.ancestors().find(|path| path.parent() == Some(&data)).context("a file of the directory")?;
    ensure!(message.contains(&*named.to_string_lossy()), "{message}");
    if corrupted.ends_with("meta.properties") {
        let remedies = ["quorum recover", "correct that line", "set directory.id=", "check node.id", "a newer version"];
        ensure!(remedies.iter().any(|remedy| message.contains(remedy)), "{message}");
    } else {
        ensure!(message.contains("--no-initial-controllers") && message.contains("quorum recover"), "{message}");
        recover(cluster, controller, "", false, "No file was changed")?;
    }
    ensure!(read_files(&data)? == *files, "the files have changed");
    Ok(true)
}

#[test]
fn a_flipped_bit_or_a_truncation_of_any_file_is_harmless_or_refused() {
    let trials = if is_long() { 200 } else { 24 };
    for store in STORES {
        let spec = Spec::new(1, 1).set("odradek.quorum.log.store", store);
        spec.set("metadata.log.max.record.bytes.between.snapshots", 1).run(|cluster| {
            let controller = cluster.node("controller-1");
            fill(cluster, "in-snapshot")?;
            let has_snapshot =
                |files: Files| files.keys().any(|path| path.extension().is_some_and(|end| end == "snapshot"));
            wait_for("a snapshot", LIMIT, || Ok(has_snapshot(read_files(&controller.data())?).then_some(())))?;
            for number in 0..20 {
                fill(cluster, &format!("in-log-{number}"))?;
            }
            let topics = Cli::admin(&controller.address).ok("topic list")?;
            ensure!(controller.stop()?.success());
            cluster.broker(1).kill()?;

            // Every second trial hits the log, and the others take all files in turn.
            let intact = read_files(&controller.data())?;
            let paths: Vec<&PathBuf> =
                intact.iter().filter(|(_, bytes)| !bytes.is_empty()).map(|(path, _)| path).collect();
            let log = paths.iter().find(|path| is_log(path)).context("a log")?;
            let mut refusals = 0;
            for seed in 0..trials {
                let path = if seed % 2 == 0 { log } else { paths[seed / 2 % paths.len()] };
                let mut files = intact.clone();
                let fault = corrupt(files.get_mut(path).context("the file")?, &mut SplitMix64::new(seed as u64));
                let refused = is_refused(cluster, &files, path, &topics);
                refusals += usize::from(refused.with_context(|| format!("seed {seed}: {}, {fault}", path.display()))?);
            }
            println!("{store}: {refusals} of {trials} refused, the others harmless");
            ensure!(refusals > trials / 4, "only {refusals} faults were noticed");
            Ok(())
        });
    }
}

#[test]
fn a_wrong_id_in_meta_properties_is_refused_with_the_right_one() {
    Spec::new(1, 1).run(|cluster| {
        let controller = cluster.node("controller-1");
        fill(cluster, "before")?;
        ensure!(controller.stop()?.success());
        let path = controller.data().join("meta.properties");
        let intact = fs::read_to_string(&path)?;
        for key in ["directory.id=", "cluster.id="] {
            let id = intact.lines().find_map(|line| line.strip_prefix(key)).context("an ID")?;
            fs::write(&path, intact.replace(id, &random_uuid()?))?;
            let message = refusal(controller)?.context("the controller has started")?;
            ensure!(message.contains(&*path.to_string_lossy()) && message.contains(id), "{message}");
        }
        recover(cluster, controller, " --execute", false, "but the Raft log belongs to cluster")?;

        fs::write(&path, intact)?;
        controller.start()?;
        fill(cluster, "after")
    });
}

#[test]
fn only_an_executed_recovery_writes_a_missing_directory_id() {
    Spec::new(1, 1).run(|cluster| {
        let controller = cluster.node("controller-1");
        fill(cluster, "before")?;
        ensure!(controller.stop()?.success());
        let data = controller.data();
        let path = data.join("meta.properties");
        fs::write(&path, fs::read_to_string(&path)?.replace("directory.id=", "#"))?;
        fs::set_permissions(&data, fs::Permissions::from_mode(0o755))?;
        let mode = || fs::metadata(&data).map(|metadata| metadata.permissions().mode() & 0o777);

        let before = read_files(&data)?;
        recover(cluster, controller, "", true, "Nothing is changed yet")?;
        ensure!(read_files(&data)? == before, "the preview has changed the files");
        ensure_eq!(mode()?, 0o755);

        recover(cluster, controller, " --execute", true, "")?;
        ensure_eq!(mode()?, 0o750);
        assert_eq!(refusal(controller)?, None);
        Ok(())
    });
}

#[test]
fn a_half_copied_directory_is_refused_and_a_preview_changes_nothing() {
    for (store, name) in [("sled", "raft-log"), ("segments", "raft-segments")] {
        Spec::new(1, 1).set("odradek.quorum.log.store", store).run(|cluster| {
            let controller = cluster.node("controller-1");
            fill(cluster, "before")?;
            ensure!(controller.stop()?.success());
            let intact = read_files(&controller.data())?;
            recover(cluster, controller, "", true, "Nothing is changed yet")?;
            ensure!(read_files(&controller.data())? == intact, "the preview has changed the files");

            fs::remove_file(controller.data().join(name).join("durable-end"))?;
            let message = refusal(controller)?.context("the controller has started")?;
            ensure!(message.contains("durable-end is missing"), "{message}");

            // The log could not be moved back into a directory that the preview has created.
            fs::remove_dir_all(controller.data().join(name))?;
            recover(cluster, controller, "", true, "Nothing is changed yet")?;
            ensure!(!controller.data().join(name).exists(), "the preview has created a log");
            Ok(())
        });
    }
}

/// Kills the controller, truncates its log, and follows the first step of the remedy that its start prints.
fn lose_end_of_log(cluster: &Cluster, controller: &Node) -> anyhow::Result<()> {
    controller.kill()?;
    let (path, bytes) = read_files(&controller.data())?.into_iter().find(|(path, _)| is_log(path)).context("a log")?;
    let used = bytes.iter().rposition(|byte| *byte != 0).context("an entry")?;
    fs::write(path, &bytes[..used / 2])?;

    let message = refusal(controller)?.context("the controller has started")?;
    ensure!(message.contains(&format!("move {} away", controller.data().display())), "{message}");
    Ok(fs::rename(controller.data(), cluster.scratch("kept")?.join("data"))?)
}

#[test]
fn a_controller_with_a_short_log_rejoins_by_the_printed_remedy() {
    for store in STORES {
        Spec::new(3, 1).set("odradek.quorum.log.store", store).run(|cluster| {
            fill(cluster, "before")?;
            let controller = cluster.active_controller()?;
            lose_end_of_log(cluster, controller)?;

            let config = controller.config();
            let line = format!("storage format --no-initial-controllers --cluster-id={}", cluster.cluster_id);
            Cli::default().ok(&format!("{line} --config {}", config.display()))?;
            controller.start()?;
            wait_members(&controller.address, &[101, 102, 103], &[])?;
            fill(cluster, "after")
        });
    }
}

#[test]
fn the_only_controller_with_a_short_log_is_recovered_by_the_printed_remedy() {
    for store in STORES {
        Spec::new(1, 1).set("odradek.quorum.log.store", store).run(|cluster| {
            fill(cluster, "before")?;
            let controller = cluster.node("controller-1");
            lose_end_of_log(cluster, controller)?;

            recover(cluster, controller, " --execute", true, "is the only voter now")?;
            controller.start()?;
            fill(cluster, "after")?;
            ensure_eq!(count(cluster, "before")?, 10);
            Ok(())
        });
    }
}
