//! A cluster of real processes under load from clients of every kind. Meanwhile nodes are killed, stopped, cut off and
//! starved, and operators administer the cluster and change its quorum. At the end a checker compares the cluster's
//! records with its acknowledgements.
//!
//! The cluster has three controllers and four brokers, each behind a proxy that identifies the sender. The seed determines
//! the faults, their victims and durations, and the actions of operators, but not the timing of the processes.
//!
//! The seed also draws the distance, the rate and the resets of the links between nodes (`links`), unless `Distance` is left out.
//!
//! Brokers are configured to delete records after seconds, and every topic overrides that. A topic that loses its configs
//! therefore loses its records at once, and the checker finds it.
//!
//! The cluster is secured (`security`), and has an S3 server (`store`), a share group (`shares`) and a mirror in a second cluster
//! (`standby`), unless `Security`, `Store`, `Shares` or `Mirror` is left out or a second version runs.
//!
//! `tests/chaos/run` has parameters; a test run does the same for some minutes. From the environment:
//! `ODRADEK_CHAOS_SECONDS` (duration of the faults), `ODRADEK_CHAOS_SEED`, `ODRADEK_BIN_DIR`, `ODRADEK_OTHER_BIN_DIR` (the
//! programs of a second version, which half of the nodes run), and `ODRADEK_CHAOS_WITHOUT` (names of faults and actions to
//! leave out).

mod admin;
mod consumers;
mod creations;
mod early;
mod files;
mod history;
mod java;
mod keyed;
mod links;
mod liveness;
mod nemesis;
mod people;
mod producers;
mod quorum;
mod recovery;
mod remade;
mod requests;
mod security;
mod shares;
mod standby;
mod store;
mod verdicts;

use std::io::Write;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::thread::{Scope, ScopedJoinHandle};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use odradek_tests::client::NewTopic;
use odradek_tests::disk::SmallDisk;
use odradek_tests::history::{Ledger, compare_logs};
use odradek_tests::seaweed::SeaweedServer;
use odradek_tests::slow_disk::SlowDisk;
use odradek_tests::writer::Writer;
use odradek_tests::{Client, Cluster, Spec, is_long, seconds_from_env};
use parking_lot::Mutex;

use crate::consumers::{DeliveredOffsets, ObservedRecords};
use crate::history::History;
use crate::nemesis::Nemesis;
use crate::producers::Transactions;
use crate::verdicts::VerdictOracle;

/// The topic of all producers with acks=all, which must lose no record.
const ALL: &str = "acks-all";
const ALL_PARTITIONS: i32 = 6;
/// The topic of the producer with acks=1, which may lose records.
const ONE: &str = "acks-one";
const ONE_PARTITIONS: i32 = 3;
const TRANSACTIONS: &str = "transactions";
/// A compacted topic.
const KEYED: &str = "keyed";
const KEYED_PARTITIONS: i32 = 2;

/// Upper bound for a single operation, including recovery from faults.
const LIVE_LIMIT: Duration = Duration::from_secs(90);

/// Size of one broker's disk. The disk is in memory, and most of it stays unused.
const DISK_MEBIBYTES: u32 = 1024;

/// Whether the run has a feature that a second version may lack.
fn has_feature(history: &History, name: &str) -> bool {
    !history.is_left_out(name) && std::env::var_os("ODRADEK_OTHER_BIN_DIR").is_none()
}

fn is_secured(history: &History) -> bool {
    has_feature(history, "Security")
}

fn spec() -> Spec {
    Spec::new(3, 4)
        .proxied()
        .set("min.insync.replicas", 2)
        // On a busy machine a controller may not run for a whole second.
        .set("odradek.quorum.heartbeat.interval.ms", 500)
        .set("controller.quorum.election.timeout.ms", 3_000)
        .set("broker.session.timeout.ms", 6_000)
        .set("odradek.fence.witnessed.ms", 1_000)
        .set("replica.lag.time.max.ms", 6_000)
        .set("offsets.topic.num.partitions", 4)
        .set("transaction.state.log.num.partitions", 4)
        .set("share.coordinator.state.topic.num.partitions", 2)
        .set("transaction.abort.timed.out.transaction.cleanup.interval.ms", 500)
        .set("group.initial.rebalance.delay.ms", 0)
        .set("log.segment.bytes", 1 << 20)
        .set("log.retention.ms", 3_000)
        .set("log.retention.check.interval.ms", 1_000)
        .set("log.flush.start.offset.checkpoint.interval.ms", 2_000)
        .set("log.cleaner.backoff.ms", 500)
        .set("offsets.retention.check.interval.ms", 1_000)
}

#[test]
#[ignore = "long: minutes of random faults"]
fn promises_are_kept_whatever_happens_to_the_nodes() {
    let seed = std::env::var("ODRADEK_CHAOS_SEED").ok().and_then(|text| text.parse().ok());
    let seed = seed.unwrap_or_else(|| odradek_tests::wire::now_ms() as u64);
    let during = seconds_from_env("ODRADEK_CHAOS_SECONDS", if is_long() { 1_800 } else { 180 });
    let other_bin = std::env::var_os("ODRADEK_OTHER_BIN_DIR").map(PathBuf::from);
    eprintln!("ODRADEK_CHAOS_SEED={seed}, {during:?}");
    let disk = OnceLock::new();
    let slow = OnceLock::new();
    let history = History::new();
    let prepare = |cluster: &Cluster| {
        let data = cluster.broker(1).data();
        std::fs::create_dir_all(&data)?;
        let mounted = SmallDisk::is_available().then(|| SmallDisk::mount(data, DISK_MEBIBYTES)).transpose()?;
        disk.get_or_init(|| Mutex::new(mounted));
        let slowed = cluster.broker(2);
        let library = SlowDisk::build(&cluster.broker(2).dir)?;
        slowed.set_environment(library.as_ref().map(SlowDisk::environment).unwrap_or_default());
        slow.get_or_init(|| library);
        for broker in cluster.brokers() {
            let first = broker.data();
            let second = broker.dir.join("data-2");
            let line = format!("log.dirs={},{}\n", first.display(), second.display());
            std::fs::write(broker.config(), std::fs::read_to_string(broker.config())? + &line)?;
        }
        if is_secured(&history) {
            security::prepare(cluster)?;
        }
        // Formatted by the older of two versions, which cannot read the format of the newer one.
        for (place, node) in cluster.nodes().iter().enumerate() {
            if let Some(bin) = &other_bin
                && place % 2 == 1
            {
                node.set_bin(bin);
            }
            odradek_tests::cluster::format_storage_by(other_bin.as_deref(), &cluster.cluster_id, &node.config())?;
        }
        Ok(())
    };
    let spec = if is_secured(&history) { security::secure(spec()) } else { spec() };
    let server = store::start(&history).expect("the S3 server starts");
    let spec = server.iter().fold(spec, store::with_store);
    spec.run_prepared(prepare, |cluster| {
        // Unmounted before its directory is removed.
        let disk = disk.get().and_then(|disk| disk.lock().take());
        let disks = (disk.as_ref(), slow.get().and_then(Option::as_ref));
        let faults = || run(cluster, &history, disks, server.as_ref(), other_bin.clone(), seed, during);
        let play = || standby::beside(cluster, &history, seed, faults);
        let outcome = if is_secured(&history) { security::while_renewing(cluster, &history, play) } else { play() };
        history.must("the run", outcome);
        // Written to stderr directly, because the test runner hides the output of `eprintln!` if the run passes.
        let figures = format!("chaos, ODRADEK_CHAOS_SEED={seed}, {during:?}:\n{}", history.figures());
        let _ = std::io::stderr().write_all(figures.as_bytes());
        let Some(verdict) = history.verdict() else {
            let _ =
                std::io::stderr().write_all(format!("VERDICT, ODRADEK_CHAOS_SEED={seed}: no rule broken\n").as_bytes());
            return Ok(());
        };
        if let Some(disk) = disk {
            cluster.broker(1).kill()?;
            odradek_tests::disk::copy(disk.path(), &cluster.broker(1).dir.join("data-of-the-small-disk"))?;
        }
        anyhow::bail!("VERDICT, ODRADEK_CHAOS_SEED={seed}: {verdict}")
    });
}

/// Runs a worker whose failure breaks a rule.
fn worker<'scope>(
    scope: &'scope Scope<'scope, '_>,
    history: &'scope History,
    name: &'static str,
    work: impl FnOnce() -> anyhow::Result<()> + Send + 'scope,
) -> ScopedJoinHandle<'scope, ()> {
    scope.spawn(move || history.must(name, work()))
}

const RAW_WRITERS: std::ops::Range<u32> = 0..2;
const LIBRDKAFKA_WRITER: u32 = 2;
const JAVA_WRITER: u32 = 3;
const PLAIN_WRITER: u32 = 4;
const MEMBERS: usize = 2;
const REMAKERS: u64 = 2;
const GROUP: &str = "readers";
const WRITER_PAUSE: Duration = Duration::from_millis(20);

/// Returns the acknowledged records of [`ALL`].
fn run(
    cluster: &Cluster,
    history: &History,
    disks: (Option<&SmallDisk>, Option<&SlowDisk>),
    server: Option<&SeaweedServer>,
    other_bin: Option<PathBuf>,
    seed: u64,
    during: Duration,
) -> anyhow::Result<Arc<Ledger>> {
    if is_secured(history) {
        security::grant(cluster)?;
    }
    let mut client = cluster.client();
    client.limit = LIVE_LIMIT;
    for (topic, partitions) in [(ALL, ALL_PARTITIONS), (ONE, ONE_PARTITIONS), (TRANSACTIONS, 2)] {
        let topic = NewTopic::new(topic, partitions, 3).config("segment.ms", 10_000);
        client.create_topic(&admin::KEPT.iter().fold(topic, |topic, (name, value)| topic.config(name, value)))?;
    }
    client.create_topic(&keyed::topic())?;
    if server.is_some() {
        store::tier(cluster, history)?;
    }
    consumers::commit_once(cluster, history)?;
    let ledger = Arc::new(Ledger::default());
    let plain = Ledger::default();
    let topics = admin::Topics::default();
    let transactions = Transactions::default();
    let seen = ObservedRecords::default();
    let remade = remade::RecreatedTopics::default();
    let keys = keyed::KeyedRegisters::default();
    let delivered = DeliveredOffsets::default();
    let stop_writer = AtomicBool::new(false);
    let oracle = VerdictOracle::start(cluster, history)?;
    let share_member = shares::join(cluster, history)?;
    let mut java = java::JavaWorker::start(cluster)?;

    std::thread::scope(|scope| -> anyhow::Result<()> {
        scope.spawn(|| links::run(cluster, history, seed));
        let mut writers = Vec::new();
        for id in RAW_WRITERS {
            let ledger = &ledger;
            let work = move || producers::idempotent(cluster, history, ledger, id);
            writers.push(worker(scope, history, "an idempotent producer", work));
        }
        let work = || producers::plain(cluster, history, &plain, PLAIN_WRITER);
        writers.push(worker(scope, history, "acks=1", work));
        writers.push(worker(scope, history, "transactions", || transactions.run(cluster, history)));
        writers.push(worker(scope, history, "commits by hand", || consumers::commits(cluster, history)));
        writers.push(worker(scope, history, "watcher", || seen.watch(cluster, history)));
        writers.push(worker(scope, history, "topics", || topics.run(cluster, history, seed)));
        writers.push(worker(scope, history, "reassignments", || admin::reassigns(cluster, history, seed)));
        for number in 0..REMAKERS {
            let remade = &remade;
            let work = move || remade.run(cluster, history, seed.wrapping_add(number));
            writers.push(worker(scope, history, "topics made again", work));
        }
        writers.push(worker(scope, history, "new partitions", || early::run(cluster, history, seed)));
        writers.push(worker(scope, history, "keys", || keys.write(cluster, history, seed)));
        writers.push(worker(scope, history, "administration", || people::administer(cluster, history, seed)));
        let work = || {
            let mut writer = Writer::new(cluster.bootstrap(), LIBRDKAFKA_WRITER, ALL_PARTITIONS, ALL, &ledger)?;
            writer.pause = WRITER_PAUSE;
            writer.run(&stop_writer)
        };
        writers.push(worker(scope, history, "librdkafka", work));
        if is_secured(history) {
            writers.push(worker(scope, history, "a denied user", || security::try_denied(cluster, history)));
            writers.push(worker(scope, history, "a user with a quota", || security::exceed_quota(cluster, history)));
        }
        writers.push(worker(scope, history, "the truth", || oracle.sample_truth()));
        writers.push(worker(scope, history, "status", || oracle.check_status()));
        writers.push(worker(scope, history, "the overview", || oracle.check_overview()));
        writers.push(worker(scope, history, "the alarms", || oracle.check_alarms()));
        for _ in 0..MEMBERS {
            worker(scope, history, "a member", || consumers::member(cluster, history, GROUP, &delivered));
        }
        if let Some(member) = share_member {
            worker(scope, history, "a share group", move || shares::consume(member, history));
        }

        let mut nemesis = Nemesis::new(cluster, history, disks, server, other_bin, seed);
        history.must("nemesis", nemesis.run(Instant::now() + during, &oracle));
        history.note("the faults are over");
        history.stop();
        stop_writer.store(true, Ordering::Relaxed);
        java.stop_writing()?;
        writers.into_iter().for_each(|writer| drop(writer.join()));
        history.must("java", java.wait_written(&ledger, JAVA_WRITER));
        // The readers must end even if this fails.
        let ends = consumers::ends(&mut client);
        *history.ends.lock() = Some(ends.as_ref().cloned().unwrap_or_default());
        java.stop_reading()?;
        ends.map(drop)
    })?;
    // Also after a broken rule, because only the records show whether it came with a loss.
    check(cluster, history, &mut client, &ledger, &plain, server.is_some())?;
    seen.check(&mut client, history)?;
    transactions.check(cluster, history, &mut client)?;
    topics.check(cluster, history, &mut client)?;
    remade.check(cluster, history, &mut client)?;
    keys.check(&mut client, history)?;
    let ends = history.ends.lock().clone().context("the ends are known")?;
    delivered.check(GROUP, history, &ends);
    java.check(history, &ends)?;
    Ok(ledger)
}

fn check(
    cluster: &Cluster,
    history: &History,
    client: &mut Client,
    ledger: &Ledger,
    plain: &Ledger,
    has_store: bool,
) -> anyhow::Result<()> {
    admin::wait_well(cluster, client)?;
    if has_store {
        store::finish(cluster, history)?;
    }
    consumers::check_committed(cluster, history)?;
    let found = ledger.check(client, ALL, ALL_PARTITIONS).context("rule 1")?;
    ensure!(found.acknowledged > 0, "nothing was acknowledged");
    history.count("records acknowledged with acks=all, all there, once and in order", found.acknowledged);
    history.count("records stored of those with acks=all", found.records);
    producers::check_plain(history, client, plain)?;
    for (topic, partitions) in [(ALL, ALL_PARTITIONS), (ONE, ONE_PARTITIONS), (TRANSACTIONS, 2)] {
        let compared = compare_logs(cluster, client, topic, partitions, has_store && store::TIERED.contains(&topic))
            .context("rule 2")?;
        history.count("batches equal on all replicas", compared);
    }
    Ok(())
}
