//! A queue with one delayed job that only the object store has: an outage of the store, and restores.

use std::fs;

use odradek_tests::Cluster;

use super::*;
use crate::remote::tiering::disasters::spec;
use crate::remote::tiering::files;

/// The job at offset 0 is due next week, and five later ones are accepted.
fn pinned_queue(cluster: &Cluster) -> Result<()> {
    let cli = cluster.cli();
    cli.ok("topic create jobs -c remote.storage.enable=true -c local.retention.ms=1 -c retention.ms=-1")?;
    cli.ok("config set group/g share.auto.offset.reset=earliest odradek.share.delay.enable=true")?;
    produce(&cli, "jobs", [delayed("later", now_ms() + 7 * 86_400_000)].into_iter().chain(jobs(5)))?;
    cli.ok("consume jobs --share g -n 5")?;
    wait_for("all records are remote", LIMIT, || {
        let segments = files(&cluster.broker(1).partition_dir("jobs-0"), "log")?;
        Ok(segments.first().is_some_and(|first| first.ends_with(format!("{:020}.log", 6))).then_some(()))
    })
}

#[test]
fn a_delayed_job_in_an_unreachable_store_blocks_no_other() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let store = dir.path().join("store");
    let away = dir.path().join("away");
    fs::create_dir(&store)?;
    spec(&store).run(|cluster| {
        let cli = cluster.cli();
        pinned_queue(cluster)?;
        cluster.broker(1).stop()?;
        fs::rename(&store, &away)?;
        cluster.broker(1).start()?;
        cluster.wait_served()?;
        produce(&cli, "jobs", [json!({"value": "new"})])?;
        ensure_eq!(cli.ok("consume jobs --share g -n 1")?, "new\n");
        wait_said(&cli, "status", 1, "jobs-0 in the group g cannot read offset 0")?;
        cli.says("--timeout 2 group delayed g", 1, "jobs-0")?;
        // It becomes due during the outage.
        cli.ok("config set group/g odradek.share.delay.enable=false odradek.share.retry.backoff.ms=100")?;
        produce(&cli, "jobs", [json!({"value": "newer"})])?;
        ensure_eq!(cli.ok("consume jobs --share g -n 1")?, "newer\n");
        fs::rename(&away, &store)?;
        ensure_eq!(cli.ok("consume jobs --share g -n 1")?, "later\n");
        Ok(())
    });
    Ok(())
}

#[test]
fn a_restore_keeps_the_finished_jobs_that_its_logs_have() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let store = &dir.path().join("store");
    let file = dir.path().join("backup").display().to_string();
    fs::create_dir(store)?;
    spec(store).run(|cluster| {
        pinned_queue(cluster)?;
        cluster.cli().ok(&format!("cluster backup {file}"))?;
        wait_for("a backup with the finished jobs", LIMIT, || {
            let newest = fs::read_to_string(files(store, "backup")?.last().context("a backup")?)?;
            ensure!(newest.contains(r#""finished":[[1,6]]"#) && newest.contains(r#""end":6,"#), "{newest}");
            Ok(Some(()))
        })
    });
    spec(store).run(|cluster| {
        let cli = cluster.cli();
        cli.ok(&format!("cluster restore --from-bucket file://{}", store.display()))?;
        produce(&cli, "jobs", [json!({"value": "new"})])?;
        ensure_eq!(cli.ok("consume jobs --share g -n 1")?, "new\n");
        ensure_eq!(cli.json("group delayed g")?["records"][0]["value"], "later");
        Ok(())
    });
    // The logs are new, so the same offsets are those of other jobs.
    spec(tempfile::tempdir()?.path()).run(|cluster| {
        let cli = cluster.cli();
        cli.says(&format!("cluster restore {file}"), 0, "keeps its finished records only as far as the logs reach")?;
        produce(&cli, "jobs", jobs(3))?;
        ensure_eq!(cli.ok("consume jobs --share g -n 3")?, "0\n1\n2\n");
        Ok(())
    });
    Ok(())
}

#[test]
fn a_mirror_copies_the_finished_jobs_behind_a_delayed_one() {
    Spec::new(1, 1).small_internal_topics().run(|target| {
        Spec::new(1, 1).small_internal_topics().run_beside(target, |source| {
            let [east, west] = [source.cli(), target.cli()];
            for cli in [&east, &west] {
                cli.ok("config set group/g share.auto.offset.reset=earliest odradek.share.delay.enable=true")?;
            }
            east.ok("topic create jobs")?;
            produce(&east, "jobs", [delayed("later", now_ms() + 86_400_000)].into_iter().chain(jobs(6)))?;
            east.ok("consume jobs --share g -n 5")?;
            west.ok(&format!("mirror create m --source {} --topics jobs", source.bootstrap()))?;
            wait_said(&west, "group delete g --dry-run", 0, "2 unfinished records (1 delayed)")?;
            wait_said(&west, "mirror promote m --quiet-for 100ms --execute", 0, "")?;
            ensure_eq!(west.ok("consume jobs --share g -n 1")?, "5\n");
            Ok(())
        })
    });
}
