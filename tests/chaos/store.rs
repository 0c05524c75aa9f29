//! Tiered storage in a real S3 server. The topics that must lose nothing leave the disks within seconds.

use std::time::Duration;

use odradek_tests::cluster::repository;
use odradek_tests::install::install;
use odradek_tests::seaweed::{BUCKET, SeaweedServer, WRITER};
use odradek_tests::{Cluster, Spec};

use crate::history::History;
use crate::{ALL, TRANSACTIONS, admin, has_feature};

pub const TIERED: [&str; 2] = [ALL, TRANSACTIONS];

/// `None` if `Store` is left out, a second version runs, or the server cannot be installed.
pub fn start(history: &History) -> anyhow::Result<Option<SeaweedServer>> {
    let is_wanted = has_feature(history, "Store");
    Ok((is_wanted && install("seaweedfs").is_some()).then(|| SeaweedServer::start(&repository())).transpose()?)
}

pub fn with_store(spec: Spec, server: &SeaweedServer) -> Spec {
    spec.set("remote.log.storage.system.enable", true)
        .set("odradek.remote.url", format!("s3://{BUCKET}/chaos"))
        .set("odradek.remote.endpoint", &server.endpoint)
        .set("odradek.remote.access.key.id", WRITER.0)
        .set("odradek.remote.secret.key", WRITER.1)
        .set("odradek.remote.request.timeout.ms", 5_000)
        .set("odradek.remote.max.loss.ms", 40_000)
        .set("remote.log.manager.task.interval.ms", 1_000)
}

pub fn tier(cluster: &Cluster, history: &History) -> anyhow::Result<()> {
    configure(cluster, history, "remote.storage.enable=true local.retention.ms=8000")
}

/// Lets the disks keep their segments, so that they can be compared. All objects must be sound.
pub fn finish(cluster: &Cluster, history: &History) -> anyhow::Result<()> {
    configure(cluster, history, "local.retention.ms=-2")?;
    std::thread::sleep(Duration::from_secs(2));
    let verify = format!("remote verify --records --config {}", cluster.broker(1).config().display());
    let segments = admin::cli(cluster, history)?.json(&verify)?["checked"]["segments"].as_u64().unwrap_or(0);
    anyhow::ensure!(segments > 0, "nothing was uploaded");
    history.count("segments in the store, all sound", segments);
    Ok(())
}

fn configure(cluster: &Cluster, history: &History, configs: &str) -> anyhow::Result<()> {
    let cli = admin::cli(cluster, history)?;
    TIERED.iter().try_for_each(|topic| cli.ok(&format!("config set topic/{topic} {configs}")).map(drop))
}
