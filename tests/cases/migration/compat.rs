//! The directories that released programs wrote (`tests/compat`), opened by the present ones.
//!
//! Each archive has the controllers and three brokers, and beside it the content that the release served before it ended. The nodes
//! always run on the day of the recording, by a shifted clock. Producers, transactions and offsets would otherwise expire.

mod bucket;
mod content;
pub mod later;
mod own_fields;
pub mod requests;
mod writing;

use std::cell::OnceCell;
use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, ensure};
use odradek_tests::cluster::{format_storage_by, released_bin_dir, repository};
use odradek_tests::process::run_ok;
use odradek_tests::wire::now_ms;
use odradek_tests::{Cluster, Spec, ensure_eq, preload, wait_for};
use odradek_wire::update_features_request::FeatureUpdateKey;
use odradek_wire::{UpdateFeaturesRequest, own};

use self::content::content;
use self::requests::{BROKER, LIMIT, RawProducer, ask, set_config};

/// The nodes' time when a recording begins: 2026-11-29 12:00 UTC.
const RECORDED_AT_MS: i64 = 1_795_953_600_000;
/// Their time when an archive is opened: after the recording, and before the open transaction times out.
const OPENED_AT_MS: i64 = RECORDED_AT_MS + 300_000;

/// The two clusters of a release.
#[derive(Clone, Copy)]
struct ArchiveKind {
    /// `odradek.quorum.log.store`, and the name of the files.
    store: &'static str,
    /// The nodes were killed while broker 1 moved a replica between its two log directories. Otherwise they stopped cleanly.
    is_killed: bool,
    /// Release 0.1.0 has one controller, and none of `later`.
    is_first: bool,
}

const SLED: ArchiveKind = ArchiveKind { store: "sled", is_killed: false, is_first: false };
const SEGMENTS: ArchiveKind = ArchiveKind { store: "segments", is_killed: true, is_first: false };

/// Sets the wall clock of a process.
#[derive(Clone)]
pub struct ShiftedClock {
    library: PathBuf,
    shift_seconds: i64,
}

impl ShiftedClock {
    fn at(library: &Path, time_ms: i64) -> Self {
        Self { library: library.to_owned(), shift_seconds: (time_ms - now_ms()) / 1_000 }
    }

    fn environment(&self) -> Vec<(&'static str, PathBuf)> {
        vec![("LD_PRELOAD", self.library.clone()), ("ODRADEK_CLOCK_SHIFT", self.shift_seconds.to_string().into())]
    }
}

impl ArchiveKind {
    fn spec(self) -> Spec {
        let mut spec = Spec::new(if self.is_first { 1 } else { 3 }, 3).set("odradek.quorum.log.store", self.store);
        if !self.is_first {
            spec = spec.set("authorizer.class.name", "org.apache.kafka.metadata.authorizer.StandardAuthorizer");
            spec = spec.set("super.users", "User:ANONYMOUS");
        }
        for (name, value) in [
            ("metadata.log.max.record.bytes.between.snapshots", 2_000),
            ("offsets.topic.num.partitions", 2),
            ("transaction.state.log.num.partitions", 2),
            ("group.initial.rebalance.delay.ms", 0),
            ("group.consumer.max.session.timeout.ms", 600_000),
            ("log.cleaner.backoff.ms", 100),
            ("log.flush.start.offset.checkpoint.interval.ms", 100),
            ("log.segment.delete.delay.ms", 600_000),
        ] {
            spec = spec.set(name, value);
        }
        spec
    }

    fn file(self, dir: &Path, extension: &str) -> PathBuf {
        dir.join(format!("{}.{extension}", self.store))
    }

    /// Sets the nodes' clocks and log directories.
    fn prepare(self, cluster: &Cluster, clock: &ShiftedClock) -> anyhow::Result<()> {
        for node in cluster.nodes() {
            node.set_environment(clock.environment());
        }
        if self.is_killed {
            let broker = cluster.broker(1);
            let dirs = format!("log.dirs={0},{0}2\n", broker.data().display());
            fs::write(broker.config(), fs::read_to_string(broker.config())? + &dirs)?;
        }
        Ok(())
    }
}

fn with_clock(body: impl FnOnce(&Path)) -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    if let Some(clock) = preload::compile(dir.path(), "clock", include_str!("../../compat/clock.c"))? {
        body(&clock);
    }
    Ok(())
}

/// The directory of each release that has this archive.
fn releases(archive: &str) -> anyhow::Result<Vec<PathBuf>> {
    let mut found = files(&repository().join("tests/compat"))?;
    found.retain(|path| path.ends_with(archive));
    ensure!(!found.is_empty(), "tests/compat has no {archive}");
    Ok(found.iter().filter_map(|path| Some(path.parent()?.to_owned())).collect())
}

#[test]
fn directories_of_a_clean_stop_on_sled_open_whole() -> anyhow::Result<()> {
    let releases = releases("sled.tar.gz")?;
    with_clock(|clock| releases.iter().for_each(|release| open(release, SLED, clock, None)))
}

#[test]
fn directories_of_a_crash_on_segments_open_whole() -> anyhow::Result<()> {
    let releases = releases("sled.tar.gz")?;
    with_clock(|clock| releases.iter().for_each(|release| open(release, SEGMENTS, clock, None)))
}

/// `tests/compat/record` keeps the files of this case, by `ODRADEK_COMPAT_OUT`.
#[test]
fn fresh_directories_of_the_release_open_and_return_to_it() -> anyhow::Result<()> {
    let Some(released) = released_bin_dir() else { return Ok(()) };
    let scratch = tempfile::tempdir()?;
    let out = std::env::var_os("ODRADEK_COMPAT_OUT").map_or_else(|| scratch.path().to_owned(), PathBuf::from);
    fs::create_dir_all(&out)?;
    with_clock(|clock| {
        for kind in [SLED, SEGMENTS] {
            record(&out, kind, clock, &released);
            open(&out, kind, clock, Some(&released));
        }
    })
}

fn record(out: &Path, kind: ArchiveKind, clock: &Path, released: &Path) {
    let shifted = OnceCell::new();
    let prepare = |cluster: &Cluster| {
        kind.prepare(cluster, shifted.get_or_init(|| ShiftedClock::at(clock, RECORDED_AT_MS)))?;
        cluster.nodes().iter().try_for_each(|node| {
            node.set_bin(released);
            format_storage_by(Some(released), &cluster.cluster_id, &node.config())
        })
    };
    kind.spec().run_prepared(prepare, |cluster| {
        let console = later::start_console(cluster, released, shifted.get().context("prepared")?.clone())?;
        writing::fill(cluster)?;
        later::fill(cluster, released, &console)?;
        let mut last = String::new();
        let settled = wait_for("the content to settle", LIMIT, || {
            let before = std::mem::replace(&mut last, content(cluster)?);
            Ok((before == last && !last.contains("deleted")).then_some(before))
        })?;
        fs::write(kind.file(out, "txt"), settled)?;
        wait_for("a snapshot of the controller", LIMIT, || {
            let snapshots = files(&cluster.node("controller-1").data().join("snapshots"))?;
            Ok(snapshots.iter().any(|path| path.extension().is_some_and(|end| end == "snapshot")).then_some(()))
        })?;
        end(cluster, kind.is_killed)?;
        let dirs = cluster.nodes().iter().flat_map(|node| node.log_dirs());
        pack(&kind.file(out, "tar.gz"), top(cluster)?, dirs.chain([later::BACKUP.into(), later::CONSOLE.into()]))
    });
}

fn end(cluster: &Cluster, is_killed: bool) -> anyhow::Result<()> {
    if is_killed {
        return cluster.kill_all();
    }
    cluster.brokers().chain(cluster.controllers()).try_for_each(|node| node.stop().map(drop))
}

/// The directory that holds those of the nodes.
fn top(cluster: &Cluster) -> anyhow::Result<&Path> {
    cluster.broker(1).dir.parent().context("a directory")
}

fn pack(archive: &Path, top: &Path, paths: impl IntoIterator<Item = PathBuf>) -> anyhow::Result<()> {
    let mut tar = Command::new("tar");
    tar.args(["--create", "--gzip", "--sparse", "--sort=name", "--owner=0", "--group=0", "--numeric-owner", "--file"]);
    tar.arg(archive).current_dir(top);
    for path in paths {
        tar.arg(path.strip_prefix(top).unwrap_or(&path));
    }
    run_ok(tar, LIMIT).map(drop)
}

pub fn unpack(archive: &Path, into: &Path) -> anyhow::Result<()> {
    let mut tar = Command::new("tar");
    tar.args(["--extract", "--gzip", "--no-same-owner", "--file"]).arg(archive).current_dir(into);
    run_ok(tar, LIMIT).map(drop)
}

/// Opens an archive, compares its content, and continues the work of its clients. With `released`, these programs take the
/// directories back in between.
fn open(release: &Path, kind: ArchiveKind, clock: &Path, released: Option<&Path>) {
    let kind = ArchiveKind { is_first: release.ends_with("0.1.0"), ..kind };
    let recorded = OnceCell::new();
    let prepare = |cluster: &Cluster| {
        let clock = ShiftedClock::at(clock, OPENED_AT_MS);
        kind.prepare(cluster, &clock)?;
        unpack(&kind.file(release, "tar.gz"), top(cluster)?)?;
        let _ = recorded.set((formats(cluster)?, later::directories(cluster)?));
        if kind.is_first { Ok(()) } else { later::check_console(cluster, clock) }
    };
    kind.spec().run_prepared(prepare, |cluster| {
        let content = fs::read_to_string(kind.file(release, "txt"))?;
        let is_current = content.contains(RECORD_LEVEL);
        let expected = with_raised_record_level(&content);
        let (recorded, directories) = recorded.get().context("prepared")?;
        let compare = || {
            await_content(cluster, &expected)?;
            if kind.is_first { Ok(()) } else { later::check(cluster, directories) }
        };
        check_kinds(recorded, kind)?;
        compare()?;
        check_errors(cluster, kind.is_killed)?;
        // The second start reads the files that the present programs wrote over the old ones.
        end(cluster, false)?;
        let written = formats(cluster)?;
        let new: Vec<_> = written.difference(recorded).filter(|format| !is_skipped_by_release(format)).collect();
        ensure!(
            new.is_empty() || !is_current,
            "before the upgrade of features, the nodes wrote files that the release does not know: {new:?}"
        );
        if let Some(released) = released {
            cluster.nodes().iter().for_each(|node| node.set_bin(released));
        }
        cluster.start_all()?;
        cluster.wait_served()?;
        compare().context("after the second start")?;
        if released.is_none() {
            upgrade_features(cluster, &expected)?;
        }
        continue_clients(cluster, kind)?;
        if kind.is_first { Ok(()) } else { later::undelete(cluster) }
    });
}

/// The archive of a crash is a copy of all replicas, which the ledger must doubt. Nothing else is an error.
fn check_errors(cluster: &Cluster, is_doubted: bool) -> anyhow::Result<()> {
    let logs = String::from_iter(cluster.nodes().iter().map(|node| node.log_text()));
    let events = logs.lines().filter_map(|line| line.split_once(" ERROR ")?.1.split(':').next());
    ensure_eq!(BTreeSet::from_iter(events), BTreeSet::from_iter(is_doubted.then_some("loss.recorded")));
    if is_doubted {
        let ledger: serde_json::Value = serde_json::from_str(&cluster.cli().run("loss list --output json")?.out)?;
        let causes = ledger["losses"].as_array().context("a list")?.iter().filter_map(|loss| loss["cause"].as_str());
        ensure_eq!(BTreeSet::from_iter(causes), BTreeSet::from(["lost_replicas"]));
    }
    Ok(())
}

fn await_content(cluster: &Cluster, expected: &str) -> anyhow::Result<()> {
    wait_for("the recorded content", LIMIT, || {
        let found = content(cluster)?;
        let only_in = |one: &str, other: &str| -> Vec<String> {
            one.lines().filter(|line| !other.lines().any(|theirs| theirs == *line)).map(str::to_owned).collect()
        };
        ensure!(
            found == expected,
            "missing: {:#?}\nunexpected: {:#?}",
            only_in(expected, &found),
            only_in(&found, expected)
        );
        Ok(Some(()))
    })
}

const RECORD_LEVEL: &str = "feature odradek.metadata.records 5";

/// Recorded content, with the record level that the active controller gives it.
fn with_raised_record_level(content: &str) -> String {
    let others = content.lines().filter(|line| !line.starts_with("feature odradek.metadata.records "));
    let (mut features, rest): (Vec<_>, Vec<_>) = others.partition(|line| line.starts_with("feature "));
    features.push(RECORD_LEVEL);
    features.sort_unstable();
    features.into_iter().chain(rest).flat_map(|line| [line, "\n"]).collect()
}

/// Raises `kraft.version` as Kafka's tool does, and the other levels by the command. Nothing else changes.
fn upgrade_features(cluster: &Cluster, expected: &str) -> anyhow::Result<()> {
    let has_queues = expected.contains("feature share.version 2");
    if !has_queues {
        cluster.broker_cli().says("consume orders --share workers -n 1", 1, "odradek quorum features upgrade")?;
    }
    let update = FeatureUpdateKey { feature: "kraft.version".into(), max_version_level: 1, ..Default::default() };
    let request = UpdateFeaturesRequest { timeout_ms: 30_000, feature_updates: vec![update], ..Default::default() };
    ask(cluster, 2, &request, |response| response.error_code)?;
    let report = cluster.broker_cli().json("quorum features upgrade --execute")?;
    ensure!(report["changed"] == !has_queues, "{report}");
    let is_feature = |line: &&str| line.starts_with("feature ");
    wait_for("the new levels beside the recorded content", LIMIT, || {
        let found = content(cluster)?;
        for level in [
            "kraft.version 1",
            "metadata.version 33",
            "odradek.metadata.records 5",
            "share.version 2",
            "streams.version 1",
        ] {
            ensure!(found.contains(&format!("feature {level}\n")), "{level} is missing");
        }
        ensure!(found.lines().skip_while(is_feature).eq(expected.lines().skip_while(is_feature)), "{found}");
        Ok(Some(()))
    })
}

/// The producers and members of the recording go on where they were.
fn continue_clients(cluster: &Cluster, kind: ArchiveKind) -> anyhow::Result<()> {
    let id = content::producers(cluster, ("orders", 1))?.first().context("the idempotent producer")?.producer_id;
    let idempotent = RawProducer { transactional_id: None, id, epoch: 0 };
    for sequence in [writing::LAST_SEQUENCE - 3, writing::LAST_SEQUENCE, writing::LAST_SEQUENCE + 3] {
        // The first two are repetitions.
        let offset = idempotent.send(cluster, ("orders", 1), sequence)?;
        ensure!(offset == i64::from(sequence), "the batch with sequence {sequence} is at {offset}");
    }

    let state = content::transaction(cluster, "open")?;
    let mut open = RawProducer { transactional_id: Some("open"), id: state.producer_id, epoch: state.producer_epoch };
    open.send(cluster, ("payments", 0), 3)?;
    open.end(cluster, true)?;
    wait_for("the commit of the open transaction", LIMIT, || {
        let partition = content::fetch(cluster, ("payments", 0), 0, 1)?;
        let offsets = content::offsets(cluster, "of-transactions")?;
        let is_stable = partition.last_stable_offset == partition.high_watermark;
        Ok((is_stable && offsets.iter().any(|line| line.contains("orders-0: 90,"))).then_some(()))
    })?;
    let fresh = RawProducer::init(cluster, None)?.id;
    ensure!(fresh != id && fresh != open.id, "producer id {fresh} is assigned again");

    let text = content(cluster)?;
    let word_after = |words: &str| text.split_once(words).and_then(|(_, rest)| rest.split([' ', ':']).next());
    writing::commit(cluster, "classic", (word_after("group classic member ").context("a member")?, 1), 111)?;
    let epoch = word_after(&format!("{} in epoch ", writing::CONSUMER_MEMBER)).context("a member")?.parse()?;
    writing::commit(cluster, "of-consumers", (writing::CONSUMER_MEMBER, epoch), 121)?;

    if kind.is_killed {
        set_config(cluster, (BROKER, "1"), writing::MOVES_RATE, "100000000")?;
        wait_for("the end of the move", LIMIT, || Ok((!content(cluster)?.contains("(copy)")).then_some(())))?;
    }
    Ok(())
}

// ---------------------------------------------------------------- formats

fn files(dir: &Path) -> anyhow::Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        found.extend(if path.is_dir() { files(&path)? } else { vec![path] });
    }
    Ok(found)
}

/// The kinds of files in the nodes' directories. A kind whose format begins with a version includes these bytes.
fn formats(cluster: &Cluster) -> anyhow::Result<BTreeSet<String>> {
    let mut found = BTreeSet::new();
    for node in cluster.nodes() {
        for path in node.log_dirs().iter().map(|dir| files(dir)).collect::<anyhow::Result<Vec<_>>>()?.concat() {
            let name = path.file_name().unwrap_or_default().to_string_lossy();
            let kind = name.trim_start_matches(|letter: char| letter.is_ascii_digit() || letter == '-');
            let kind = if kind.starts_with("snap.") { "snap" } else { kind };
            let bytes = fs::read(&path)?;
            let head = match kind {
                ".raftlog" | ".snapshot" if bytes.starts_with(b"ODRK") => 12,
                ".snapshot" => 2,
                "partition.metadata" => 10,
                _ if kind.ends_with("-checkpoint") => 1,
                _ => 0,
            };
            let head = bytes.get(..head).unwrap_or_default().escape_ascii();
            found.insert(format!("{:?} {kind} {head}", node.role).trim_end().to_owned());
        }
    }
    Ok(found)
}

/// Files that an archive may lack although its release knows them, or that the release passes over.
fn is_skipped_by_release(format: &str) -> bool {
    let kind = format.split(' ').nth(1).unwrap_or_default();
    ["copied-to", "metadata.image", "quorum.properties", "quorum.starts", ".kafka_cleanshutdown", "snap"]
        .contains(&kind)
        || ["page-cache-mark", "scrub-checkpoint", "damaged-offsets", "txnindex-checksums"].contains(&kind)
        || ["durable-end", "remote-claim-proposals", "log-start-offset-checkpoint.tmp"].contains(&kind)
        || kind.ends_with(".deleted")
}

fn check_kinds(recorded: &BTreeSet<String>, kind: ArchiveKind) -> anyhow::Result<()> {
    let of_both = "Controller .snapshot,Controller meta.properties,Broker meta.properties,Broker .log,Broker .index,Broker .timeindex,\
                   Broker .txnindex,Broker .snapshot,Broker .log.deleted,Broker leader-epoch-checkpoint,Broker partition.metadata,\
                   Broker cleaner-offset-checkpoint,Broker log-start-offset-checkpoint,Broker recovery-point-offset-checkpoint,\
                   Broker replication-offset-checkpoint";
    let own: &[&str] =
        if kind.is_killed { &["Controller .raftlog"] } else { &["Controller db", "Broker .kafka_cleanshutdown"] };
    for wanted in of_both.split(',').chain(own.iter().copied()) {
        let is_there = recorded.iter().any(|format| format == wanted || format.starts_with(&format!("{wanted} ")));
        ensure!(is_there, "the archive lacks {wanted}; it has {recorded:?}");
    }
    Ok(())
}

#[test]
fn own_tagged_fields_equal_their_golden_file() -> anyhow::Result<()> {
    let source = fs::read_to_string(repository().join("common/wire/src/own.rs"))?;
    let tags =
        source.lines().filter_map(|line| line.strip_prefix("pub const ")?.strip_suffix(';')?.split_once(": u32 = "));
    let mut lines: Vec<String> = tags.map(|(name, tag)| format!("tag {} {name}", tag.replace('_', ""))).collect();
    let numbers = own::numbers_field(own::OLDEST_UNREAD, [258, own::NO_TIMESTAMP, own::ALL_READ, own::NOT_KNOWN]);
    let operator = own::on_behalf_field([192, 0, 2, 7].into(), "User:alice");
    let texts = own::texts_field(own::ON_BEHALF_OF_GROUPS, ["a b", ""]);
    for (layout, field) in [("numbers", numbers), ("operator", operator), ("texts", texts)] {
        lines.push(format!(
            "layout {layout} {}",
            field.data.iter().map(|byte| format!("{byte:02x}")).collect::<String>()
        ));
    }
    let golden: Vec<&str> = include_str!("../../compat/own-fields.txt").lines().collect();
    assert_eq!(
        lines, golden,
        "a line of tests/compat/own-fields.txt never changes; a new layout takes a new tag and line"
    );
    Ok(())
}
