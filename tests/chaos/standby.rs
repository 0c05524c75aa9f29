//! A second cluster that mirrors the topics that must lose nothing, while its own nodes are killed too.
//!
//! It fetches from the listener between the brokers, so it meets their TLS, their renewed certificates and their cut links. No
//! fault may stop the mirror. At the end it is promoted, and must have every acknowledged record.

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Context;
use odradek_common::config::SecurityProtocol::Ssl;
use odradek_tests::history::{Ledger, compare_logs};
use odradek_tests::secure::Login;
use odradek_tests::{Cluster, Spec, wait_for};
use rand::seq::IndexedRandom;
use rand::{SeedableRng, rngs::SmallRng};

use crate::history::History;
use crate::{ALL, ALL_PARTITIONS, LIVE_LIMIT, TRANSACTIONS, admin, has_feature, is_secured};

const KILL_INTERVAL: Duration = Duration::from_secs(15);

/// Runs `work` beside a standby, unless `Mirror` is left out or a second version runs. It returns the records of [`ALL`].
pub fn beside(
    cluster: &Cluster,
    history: &History,
    seed: u64,
    work: impl FnOnce() -> anyhow::Result<Arc<Ledger>>,
) -> anyhow::Result<()> {
    if !has_feature(history, "Mirror") {
        return work().map(drop);
    }
    Spec::new(1, 3).small_internal_topics().run_beside(cluster, |standby| {
        create_mirror(cluster, standby, history)?;
        let ledger = std::thread::scope(|scope| {
            scope.spawn(|| history.must("the standby's faults", kill_nodes(standby, history, seed)));
            work().inspect_err(|_| history.stop())
        })?;
        check(standby, history, &ledger).context("the standby")
    })
}

fn create_mirror(cluster: &Cluster, standby: &Cluster, history: &History) -> anyhow::Result<()> {
    let source = if is_secured(history) {
        let settings = cluster.secured().client_properties(&Login::certificate("admin"))?;
        format!("{} --source-config {} --allow-unprotected", cluster.secured().bootstrap(Ssl), settings.display())
    } else {
        cluster.bootstrap().to_owned()
    };
    standby.cli().ok(&format!("mirror create m --source {source} --topics {ALL},{TRANSACTIONS} --no-acls")).map(drop)
}

fn kill_nodes(standby: &Cluster, history: &History, seed: u64) -> anyhow::Result<()> {
    let mut random = SmallRng::seed_from_u64(seed);
    let mut last = Instant::now();
    while !history.stops() {
        std::thread::sleep(Duration::from_millis(200));
        if last.elapsed() > KILL_INTERVAL {
            let node = standby.nodes().choose(&mut random).context("some nodes")?;
            history.note(format_args!("the standby's {} is killed and started", node.name));
            node.kill()?;
            node.start()?;
            history.count("nodes of the standby killed", 1);
            last = Instant::now();
        }
    }
    Ok(())
}

fn check(standby: &Cluster, history: &History, ledger: &Ledger) -> anyhow::Result<()> {
    let mut client = standby.client();
    admin::wait_well(standby, &mut client)?;
    for command in ["mirror verify m", "mirror promote m --wait 10s --execute"] {
        wait_for(command, LIVE_LIMIT, || standby.cli().ok(command).map(Some))?;
    }
    let found = ledger.check(&mut client, ALL, ALL_PARTITIONS)?;
    history.count("acknowledged records in the promoted standby, once and in order", found.acknowledged);
    for (topic, partitions) in [(ALL, ALL_PARTITIONS), (TRANSACTIONS, 2)] {
        let compared = compare_logs(standby, &mut client, topic, partitions, false)?;
        history.count("batches equal on all replicas of the standby", compared);
    }
    Ok(())
}
