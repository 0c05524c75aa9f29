//! What releases keep from 0.3.0 on: a bucket, tiered topics, a mirror, a share group and a streams group.

use std::fs;
use std::path::{Path, PathBuf};

use odradek_tests::cluster::format_storage;
use odradek_tests::{Cluster, Spec, wait_for};

use super::requests::LIMIT;
use super::{OPENED_AT_MS, RECORDED_AT_MS, ShiftedClock, end, pack, releases, top, unpack, with_clock};
use crate::commands::groups::members::join_streams;
use crate::operations::tiering::disasters::{advance, begin, spec, wait_backup};

const NODES: &str = "tiered.tar.gz";
const BUCKET: &str = "bucket.tar.gz";

#[test]
fn a_bucket_opens_with_its_nodes_and_without_them() -> anyhow::Result<()> {
    let releases = releases(BUCKET)?;
    with_clock(|clock| releases.iter().for_each(|release| open(release, clock).expect("the bucket is unpacked")))
}

/// `tests/compat/record` keeps the files of this case, by `ODRADEK_COMPAT_OUT`.
#[test]
#[ignore = "long: takes minutes"]
fn a_fresh_bucket_opens() -> anyhow::Result<()> {
    let scratch = tempfile::tempdir()?;
    let out = std::env::var_os("ODRADEK_COMPAT_OUT").map_or_else(|| scratch.path().to_owned(), PathBuf::from);
    with_clock(|clock| record(&out, clock).and_then(|()| open(&out, clock)).expect("the bucket is packed and unpacked"))
}

/// Runs the nodes of an archive, or else new ones.
fn run(store: &Path, clock: &ShiftedClock, nodes: Option<&Path>, body: impl FnOnce(&Cluster) -> anyhow::Result<()>) {
    let prepare = |cluster: &Cluster| {
        cluster.nodes().iter().for_each(|node| node.set_environment(clock.environment()));
        match nodes {
            Some(archive) => unpack(archive, top(cluster)?),
            None => cluster.nodes().iter().try_for_each(|node| format_storage(&cluster.cluster_id, &node.config())),
        }
    };
    // The records have the real time of their producer.
    let spec = spec(store).set("log.message.timestamp.after.max.ms", i64::MAX).set("log.local.retention.bytes", 0);
    spec.set("group.streams.initial.rebalance.delay.ms", 0).run_prepared(prepare, body);
}

fn record(out: &Path, clock: &Path) -> anyhow::Result<()> {
    let store = tempfile::tempdir()?;
    fs::create_dir_all(out)?;
    run(store.path(), &ShiftedClock::at(clock, RECORDED_AT_MS), None, |cluster| {
        Spec::new(1, 1).set("log.message.timestamp.after.max.ms", i64::MAX).run_beside(cluster, |source| {
            begin(cluster, source)?;
            advance(cluster, source, 1)?;
            cluster.cli().ok("mirror pause m").map(drop)
        })?;
        join_streams(cluster.bootstrap(), "counter", "instance", "own")?;
        wait_backup(store.path(), 2)?;
        end(cluster, false)?;
        pack(&out.join(NODES), top(cluster)?, cluster.nodes().iter().flat_map(|node| node.log_dirs()))
    });
    pack(&out.join(BUCKET), store.path(), [PathBuf::from(".")])
}

fn open(release: &Path, clock: &Path) -> anyhow::Result<()> {
    let store = tempfile::tempdir()?;
    unpack(&release.join(BUCKET), store.path())?;
    run(store.path(), &ShiftedClock::at(clock, OPENED_AT_MS), Some(&release.join(NODES)), |cluster| {
        let cli = cluster.cli();
        wait_for("the streams group", LIMIT, || {
            cli.says("group describe counter --topology", 0, "counter-counts-changelog").map(Some)
        })?;
        cli.says("mirror list", 0, "paused")?;
        cli.ok("mirror failover m --execute")?;
        advance(cluster, cluster, 2)?;
        cli.ok(&format!("remote verify --records --config {}", cluster.broker(1).config().display())).map(drop)
    });

    let store = tempfile::tempdir()?;
    unpack(&release.join(BUCKET), store.path())?;
    run(store.path(), &ShiftedClock::at(clock, OPENED_AT_MS), None, |cluster| {
        cluster.cli().ok(&format!("cluster restore --from-bucket file://{}", store.path().display()))?;
        advance(cluster, cluster, 2)
    });
    Ok(())
}
