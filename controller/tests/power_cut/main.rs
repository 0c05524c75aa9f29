//! The power fails at every moment, and nothing that was acknowledged may be missing.
//!
//! A workload of votes, appends, truncations and purges runs on each log store while every operation on its files is
//! recorded: for sled by standing in for the C library's functions (`interpose`), for the segments by standing in for
//! `Fs` (`recording_fs`). Then, for each prefix of what was recorded, the disk is rebuilt as a power cut may leave it
//! (`disk`), and the store is opened on it: it must hold exactly what had been acknowledged, or that and the beginning
//! of the group that was being written.
//!
//! This is a test binary of its own because it replaces symbols.

mod disk;
mod interpose;
mod libc_fs;
mod recording_fs;
mod workload;

use std::path::Path;
use std::sync::Arc;

use odradek_common::fs::{Fs, RealFs};
use odradek_controller::raft::LogStoreKind;
use odradek_controller::raft::durable_end::TrackedStore;
use odradek_controller::raft::log_store::{LogStore, Recovered};
use odradek_controller::raft::sled_store::SledStore;

use disk::{Crash, Recorder};
use libc_fs::LibcFs;
use workload::{Model, Step};

/// Returns the number of prefixes that are tried, spread evenly when there are more.
fn sampled_prefixes() -> usize {
    if std::env::var_os("ODRADEK_LONG").is_some() { 120 } else { 12 }
}

/// Another workload with another life, for those who want to try more than one: `ODRADEK_SEED=7 cargo test ...`.
fn seed() -> u64 {
    std::env::var("ODRADEK_SEED").ok().and_then(|seed| seed.parse().ok()).unwrap_or(1)
}

type Open = fn(&Path) -> std::io::Result<(Arc<dyn LogStore>, Recovered)>;

const CACHE_BYTES: u64 = 1 << 20;

/// Checks and opens the log, as a start does. A power failure must never lead to a refusal.
fn check_and_open(kind: LogStoreKind, fs: Arc<dyn Fs>, dir: &Path) -> std::io::Result<(Arc<dyn LogStore>, Recovered)> {
    kind.check(&fs, &dir.join("log"), CACHE_BYTES)?;
    let (store, recovered) = kind.open(&fs, &dir.join("log"), CACHE_BYTES)?;
    Ok((Arc::new(store), recovered))
}

fn open_sled(dir: &Path) -> std::io::Result<(Arc<dyn LogStore>, Recovered)> {
    check_and_open(LogStoreKind::Sled, Arc::new(LibcFs), dir)
}

/// As `open_sled`, with the file written anew whenever it holds little.
fn open_shrinking_sled(dir: &Path) -> std::io::Result<(Arc<dyn LogStore>, Recovered)> {
    let fs: Arc<dyn Fs> = Arc::new(LibcFs);
    let dir = dir.join("log");
    LogStoreKind::Sled.check(&fs, &dir, CACHE_BYTES)?;
    let (store, recovered) = SledStore::open_to_shrink(fs.clone(), &dir, CACHE_BYTES, 0)?;
    Ok((Arc::new(TrackedStore::new(&*fs, &dir, store, &recovered)?), recovered))
}

fn open_segments(dir: &Path) -> std::io::Result<(Arc<dyn LogStore>, Recovered)> {
    check_and_open(LogStoreKind::Segments, Arc::new(RealFs), dir)
}

/// Runs the workload, opening the store anew now and then; answers the model after each acknowledged group, by the
/// number of operations that had been recorded by then.
fn record(recorder: &Recorder, mut open: impl FnMut() -> Arc<dyn LogStore>, steps: &[Step]) -> Vec<(usize, Model)> {
    let mut acknowledged = vec![(0, Model::default())];
    let mut model = Model::default();
    let mut store = open();
    for step in steps {
        match step {
            Step::Reopen => {
                drop(store);
                store = open();
            }
            Step::Write(changes) => {
                store.write(changes).expect("written");
                changes.iter().for_each(|change| model.apply(change));
                acknowledged.push((recorder.len(), model.clone()));
            }
        }
    }
    acknowledged
}

fn check(recorder: &Recorder, acknowledged: &[(usize, Model)], steps: &[Step], open: Open, prefixes_max: usize) {
    let groups = workload::groups(steps);
    let count = recorder.len();
    let stride = count.div_ceil(prefixes_max).max(1);
    let mut checked = 0;
    // A prime-like offset for each kind of crash, so that together they see other prefixes too.
    for (kind, crash) in [Crash::Strict, Crash::NamesKept, Crash::Torn { seed: seed() }].into_iter().enumerate() {
        for prefix in (kind * stride / 3..=count).step_by(stride) {
            let done = acknowledged.partition_point(|(operations, _)| *operations <= prefix) - 1;
            let dir = tempfile::tempdir().expect("a directory");
            recorder.rebuild(prefix, crash, dir.path());
            let (store, recovered) = open(dir.path()).unwrap_or_else(|error| {
                let before: Vec<String> = (prefix.saturating_sub(8)..=prefix).map(|at| recorder.describe(at)).collect();
                panic!("{crash:?} after operation {prefix} of {count}: {error}; {before:#?}")
            });
            let found = Model::read(&*store, &recovered)
                .unwrap_or_else(|error| panic!("{crash:?} after operation {prefix} of {count}: {error}"));
            // Acknowledged is the least; of the group under way any number of changes may be there.
            let mut model = acknowledged[done].1.clone();
            let mut matches = found == model;
            for change in groups.get(done).copied().unwrap_or_default() {
                model.apply(change);
                matches |= found == model;
            }
            assert!(
                matches,
                "{crash:?} after operation {prefix} of {count} ({:?}): acknowledged {}, found {found}",
                recorder.describe(prefix),
                acknowledged[done].1
            );
            checked += 1;
        }
    }
    println!("{checked} power cuts in {count} operations, {} acknowledged groups", acknowledged.len() - 1);
}

fn check_sled(first_open: Open, reopen: Open, steps: &[Step], prefixes_max: usize) {
    let dir = tempfile::tempdir().expect("a directory");
    let recorder = Recorder::new(dir.path());
    let recording = interpose::start(&recorder);
    let mut next_open = first_open;
    let open = || {
        // Within one process, sled's own threads may hold its file a moment longer than its last handle lives.
        drop(RealFs.lock_when_free(&dir.path().join("log/db")));
        std::mem::replace(&mut next_open, reopen)(dir.path()).expect("opened").0
    };
    let acknowledged = record(&recorder, open, steps);
    drop(recording);
    check(&recorder, &acknowledged, steps, reopen, prefixes_max);
}

/// Whether a cut shows a missing sync depends on the timing of sled's threads. This does not.
fn check_that_sled_syncs_by_itself() {
    let dir = tempfile::tempdir().expect("a directory");
    let recorder = Recorder::new(dir.path());
    let _recording = interpose::start(&recorder);
    let db = sled::Config::new().path(dir.path()).flush_every_ms(None).open().expect("opened");
    db.insert(b"key", b"value").expect("inserted");
    db.flush().expect("flushed");
    assert_eq!(recorder.describe(recorder.len()), r#"Some(Sync("db"))"#);
}

/// Fails each sync of a group in turn.
fn check_that_a_failed_sync_fails_its_group(open: Open) {
    for syncs in 0.. {
        let dir = tempfile::tempdir().expect("a directory");
        let _recording = interpose::start(&Recorder::new(dir.path()));
        let (store, _) = open(dir.path()).expect("opened");
        *interpose::SYNCS_BEFORE_FAILURE.lock() = Some(syncs);
        let (done, result) = std::sync::mpsc::channel();
        let writer = store.clone();
        std::thread::spawn(move || done.send(writer.write(&[workload::append(0..5, 40_000)])));
        let result = result.recv_timeout(std::time::Duration::from_secs(60)).expect("the write ends");
        let has_failed = interpose::SYNCS_BEFORE_FAILURE.lock().take().is_none();
        assert_eq!(result.is_err(), has_failed, "sync {syncs}: {result:?}");
        if !has_failed {
            assert!(syncs > 0, "the group was not synced");
            return;
        }
    }
}

#[test]
fn sled_keeps_what_was_acknowledged() {
    // One after the other, as there is one record.
    check_that_sled_syncs_by_itself();
    check_that_a_failed_sync_fails_its_group(open_sled);
    check_that_a_failed_sync_fails_its_group(open_segments);
    for open in [open_sled as Open, open_shrinking_sled] {
        check_sled(open_sled, open, &workload::start_after_purge(), usize::MAX);
        check_sled(open, open, &workload::steps(seed()), sampled_prefixes());
    }
    check_sled(open_sled, open_sled, &workload::large_groups(), sampled_prefixes());
}

#[test]
fn segments_keep_what_was_acknowledged() {
    check_segments(&workload::start_after_purge());
    check_segments(&workload::steps(seed()));
    check_segments(&workload::large_groups());
}

fn check_segments(steps: &[Step]) {
    let dir = tempfile::tempdir().expect("a directory");
    let recorder = Recorder::new(dir.path());
    let fs = recording_fs::RecordingFs::new(recorder.clone());
    let open = || check_and_open(LogStoreKind::Segments, Arc::new(fs.clone()), dir.path()).expect("opened").0;
    let acknowledged = record(&recorder, open, steps);
    check(&recorder, &acknowledged, steps, open_segments, sampled_prefixes());
}
