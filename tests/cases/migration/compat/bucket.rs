//! What releases keep from 0.3.0 on: a bucket, tiered topics, a mirror, a share group and a streams group. From 0.4.0 on also
//! schemas, the ledger of losses, and the holds of the balancer.

use std::fs;
use std::path::{Path, PathBuf};

use odradek_tests::cluster::format_storage;
use odradek_tests::{Cluster, Spec, ensure_eq, wait_for};
use serde_json::{Value, json};

use super::requests::LIMIT;
use super::{OPENED_AT_MS, RECORDED_AT_MS, ShiftedClock, end, pack, releases, top, unpack, with_clock};
use crate::commands::groups::members::join_streams;
use crate::remote::tiering::disasters::{advance, begin, spec, wait_backup};

const NODES: &str = "tiered.tar.gz";
const BUCKET: &str = "bucket.tar.gz";
const SCHEMA: &str = r#"{"type":"fixed","name":"Kept","size":1}"#;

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
    spec.with_registry().set("group.streams.initial.rebalance.delay.ms", 0).run_prepared(prepare, body);
}

/// Leaves the schema 1, the deleted id 2, one loss, a pause and a maintenance.
fn fill_level_4(cluster: &Cluster) -> anyhow::Result<()> {
    let cli = cluster.cli();
    let registry = cluster.registry(1);
    registry.register("kept", SCHEMA)?;
    registry.register("deleted", r#""int""#)?;
    for query in ["", "?permanent=true"] {
        registry.ok("DELETE", &format!("/subjects/deleted{query}"), Value::Null)?;
    }
    cli.ok("topic create unread -p 1")?;
    cli.ok("config set group/late share.auto.offset.reset=earliest")?;
    cluster.client().produce("unread", 0, &vec![b"job".to_vec(); 5])?;
    cli.ok("consume unread --share late -n 1")?;
    cli.ok("records delete unread --before 5 --yes")?;
    wait_for("the entry of the loss", LIMIT, || {
        cli.ok("consume unread --share late --exit-at-end")?;
        Ok(cli.run("loss list")?.out.contains("unread").then_some(()))
    })?;
    cli.ok("balance pause")?;
    cli.ok("broker maintenance 1 --for 4h").map(drop)
}

fn check_schemas(cluster: &Cluster) -> anyhow::Result<()> {
    let registry = cluster.registry(1);
    ensure_eq!(wait_for("the schema", LIMIT, || registry.get("/schemas/ids/1").map(Some))?["schema"], json!(SCHEMA));
    ensure_eq!(registry.get("/subjects?deleted=true")?, json!(["kept"]));
    let id = registry.register("new", r#""long""#)?;
    anyhow::ensure!(id > 2, "the id {id} is given again");
    Ok(())
}

fn record(out: &Path, clock: &Path) -> anyhow::Result<()> {
    let store = tempfile::tempdir()?;
    fs::create_dir_all(out)?;
    run(store.path(), &ShiftedClock::at(clock, RECORDED_AT_MS), None, |cluster| {
        Spec::new(1, 1).set("log.message.timestamp.after.max.ms", i64::MAX).run_beside(cluster, |source| {
            fill_level_4(cluster)?;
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
    let has_level_4 = !release.ends_with("0.3.0");
    let store = tempfile::tempdir()?;
    unpack(&release.join(BUCKET), store.path())?;
    run(store.path(), &ShiftedClock::at(clock, OPENED_AT_MS), Some(&release.join(NODES)), |cluster| {
        let cli = cluster.cli();
        wait_for("the streams group", LIMIT, || {
            cli.says("group describe counter --topology", 0, "counter-counts-changelog").map(Some)
        })?;
        cli.says("mirror list", 0, "paused")?;
        if has_level_4 {
            check_schemas(cluster)?;
            let losses: Value = serde_json::from_str(&cli.run("loss list --output json")?.out)?;
            ensure_eq!(["topic", "to_offset"].map(|name| &losses["losses"][0][name]), [&json!("unread"), &json!(5)]);
            cli.says("broker list", 0, "in maintenance")?;
            wait_for("the pause", LIMIT, || Ok((cli.json("balance")?["state"] == "paused").then_some(())))?;
        }
        cli.ok("mirror failover m --execute")?;
        advance(cluster, cluster, 2)?;
        cli.ok(&format!("remote verify --records --config {}", cluster.broker(1).config().display())).map(drop)
    });

    let store = tempfile::tempdir()?;
    unpack(&release.join(BUCKET), store.path())?;
    run(store.path(), &ShiftedClock::at(clock, OPENED_AT_MS), None, |cluster| {
        cluster.cli().ok(&format!("cluster restore --from-bucket file://{}", store.path().display()))?;
        if has_level_4 {
            check_schemas(cluster)?;
        }
        advance(cluster, cluster, 2)
    });
    Ok(())
}
