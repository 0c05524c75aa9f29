//! A new log with the name of a removed one must not get any of its state.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use odradek_broker_storage::{Log, LogConfig, LogDirs, LogDirsConfig, LogError, ProducerStateConfig};
use odradek_common::fs::{Fs, write_file_atomically};
use odradek_common::meta_properties::format_all;
use odradek_common::rng::SplitMix64;
use odradek_common::{BrokerId, Offset, TopicId, TopicPartition, Uuid};
use odradek_test_disks::{Crash, MemFs, Operation};

use crate::support::{NOW, append, batch};

const OLD: TopicId = Uuid([1; 16]);
const NEW: TopicId = Uuid([2; 16]);

fn config() -> Arc<LogConfig> {
    Arc::new(LogConfig { segment_bytes: 600, ..LogConfig::default() })
}

fn open(fs: &MemFs) -> LogDirs {
    let config =
        LogDirsConfig { dirs: vec![PathBuf::from("/a")], node_id: BrokerId(1), cluster_id: None, open_files_max: 64 };
    LogDirs::open(Arc::new(fs.clone()), &config, &mut SplitMix64::new(2)).expect("opened")
}

fn formatted() -> MemFs {
    let fs = MemFs::new();
    format_all(&fs, &[PathBuf::from("/a")], "cluster", 1, false, &mut SplitMix64::new(1)).expect("formatted");
    fs
}

fn create(dirs: &LogDirs, partition: i32, id: TopicId) -> Result<Log, LogError> {
    let name = TopicPartition::new("orders", partition);
    dirs.create(name, id, None, config(), ProducerStateConfig::default(), NOW).expect("usable")
}

/// A compacted log with 20 records, of which the first 7 were deleted, with lines in all checkpoint files.
fn with_old_log(fs: &MemFs) -> (LogDirs, Log) {
    let dirs = open(fs);
    let mut log = create(&dirs, 0, OLD).expect("made");
    for _ in 0..20 {
        append(&mut log, &batch(1, 40, NOW)).expect("appended");
    }
    log.flush(NOW).expect("flushed");
    log.set_high_watermark(Offset(20));
    log.delete_records_before(Offset(7)).expect("deleted");
    let mut checkpoint = log.checkpoint();
    checkpoint.cleaned_to = Some(Offset(15));
    dirs.write_all_checkpoints(log.log_dir(), &[checkpoint]).expect("written");
    (dirs, log)
}

/// Deletes the old log, creates the new one and appends 10 records.
fn replace(dirs: &LogDirs, old: Log) -> Option<Log> {
    old.delete(Uuid([9; 16])).ok()?.run().ok()?;
    let mut log = create(dirs, 0, NEW).ok()?;
    for _ in 0..10 {
        append(&mut log, &batch(1, 40, NOW)).ok()?;
    }
    Some(log)
}

#[test]
fn a_new_log_never_inherits_offsets_of_an_older_one() {
    let mut steps = 0;
    let mut found = [0, 0];
    loop {
        for crash in [Crash::Process, Crash::PowerLosesAll, Crash::PowerTears] {
            let fs = formatted();
            let (dirs, old) = with_old_log(&fs);
            fs.power_off_after(steps);
            let made = replace(&dirs, old);
            let is_done = made.is_some();
            drop((made, dirs));
            fs.crash(crash, &mut SplitMix64::new(steps));
            for request in open(&fs).partitions() {
                if request.topic_id != Some(NEW) {
                    found[0] += 1;
                    continue;
                }
                found[1] += 1;
                let recovery = request.recovery;
                let offsets =
                    (recovery.recovery_point, recovery.log_start, request.high_watermark, recovery.cleaned_to);
                assert_eq!(offsets, (Offset(0), Offset(0), Offset(0), None), "{crash:?} after {steps} steps");
            }
            if is_done && crash == Crash::PowerTears {
                assert!(found.iter().all(|count| *count > 5), "{found:?}");
                return;
            }
        }
        steps += 1;
    }
}

const STARTS: &str = "/a/log-start-offset-checkpoint";

fn corrupt_starts(fs: &MemFs) {
    fs.corrupt(Path::new(STARTS), |bytes| bytes[0] ^= 1).expect("it exists");
}

fn stored_start(fs: &MemFs) -> Offset {
    open(fs).partitions()[0].recovery.log_start
}

#[test]
fn deleted_records_stay_deleted_if_the_log_starts_are_corrupt() {
    let fs = formatted();
    drop(with_old_log(&fs));
    corrupt_starts(&fs);
    assert_eq!(stored_start(&fs), Offset(7));

    // A rewrite keeps the line of a log that is not open yet.
    let dirs = open(&fs);
    dirs.write_log_starts(dirs.dirs().next().expect("one"), &[]).expect("written");
    drop(dirs);
    assert_eq!(stored_start(&fs), Offset(7));
}

#[test]
fn an_outdated_copy_of_the_log_starts_is_never_used() {
    for story in ["recreated", "recreated while corrupt", "rewritten by an earlier release", "removed"] {
        let fs = formatted();
        drop(with_old_log(&fs));
        match story {
            "recreated" => drop(create(&open(&fs), 0, NEW).expect("made")),
            "recreated while corrupt" => {
                corrupt_starts(&fs);
                drop(create(&open(&fs), 0, NEW).expect("made"));
            }
            "removed" => fs.remove_file(Path::new(STARTS)).expect("removed"),
            _ => write_file_atomically(&fs, Path::new(STARTS), b"0\n1\norders 0 0\n").expect("written"),
        }
        if story != "removed" {
            corrupt_starts(&fs);
        }
        assert_eq!(stored_start(&fs), Offset(0), "{story}");
    }
}

#[test]
fn the_log_of_another_topic_is_set_aside_and_its_offsets_are_forgotten() {
    let fs = formatted();
    drop(with_old_log(&fs));
    let dirs = open(&fs);
    // The metadata has another topic with that name, and the log belongs to none.
    let log = create(&dirs, 0, NEW).expect("made");
    assert_eq!((log.log_start(), log.log_end()), (Offset(0), Offset(0)));
    drop((log, dirs));
    let dirs = open(&fs);
    let found = dirs.partitions();
    assert_eq!((found.len(), found[0].topic_id, found[0].recovery.log_start), (1, Some(NEW), Offset(0)));
    let stray = format!("/a/orders-0.{OLD}-stray/partition.metadata");
    assert!(fs.content(Path::new(&stray)).is_ok(), "{:?}", fs.files());
}

#[test]
fn the_zeros_behind_a_stray_do_not_make_it_the_longest() {
    let fs = formatted();
    let dirs = open(&fs);
    let name = TopicPartition::new("orders", 0);
    for (records, segment_bytes, preallocate) in [(3, 60_000, true), (5, 50_000, true), (4, 50_000, false)] {
        let config = Arc::new(LogConfig { segment_bytes, preallocate, ..LogConfig::default() });
        let created = dirs.create(name.clone(), OLD, None, config, ProducerStateConfig::default(), NOW);
        let mut log = created.expect("usable").expect("made");
        for _ in 0..records {
            append(&mut log, &batch(1, 40, NOW)).expect("appended");
        }
        let dir = log.log_dir().clone();
        drop(log);
        dirs.set_aside(&dir, &name, OLD).expect("renamed");
    }
    let longest = dirs.longest_stray(dirs.strays()[0].place.id).expect("one of three");
    assert_eq!(longest.place.path, Path::new(&format!("/a/orders-0.{OLD}-1-stray")));
}

#[test]
fn recreating_thousands_of_topics_rewrites_each_checkpoint_once() {
    const LOGS: i32 = 1000;
    let fs = formatted();
    let dirs = open(&fs);
    let logs: Vec<Log> = (0..LOGS).map(|partition| create(&dirs, partition, OLD).expect("made")).collect();
    let dir = dirs.dirs().next().expect("one").clone();
    dirs.write_checkpoints(&dir, &logs.iter().map(Log::checkpoint).collect::<Vec<_>>()).expect("written");
    let rewrites = Arc::new(AtomicUsize::new(0));
    let count = rewrites.clone();
    fs.set_fault(Some(Box::new(move |operation, path| {
        let is_checkpoint = path.to_string_lossy().ends_with("-checkpoint.tmp");
        count.fetch_add(usize::from(operation == Operation::Rename && is_checkpoint), Ordering::Relaxed);
        None
    })));
    for log in logs {
        log.delete(Uuid([9; 16])).expect("renamed").run().expect("removed");
    }
    assert_eq!(rewrites.load(Ordering::Relaxed), 0, "a deletion writes no checkpoint");
    for partition in 0..LOGS {
        create(&dirs, partition, NEW).expect("made");
    }
    assert_eq!(rewrites.load(Ordering::Relaxed), 3, "recovery points, high watermarks and log starts");
}

#[test]
fn a_full_disk_delays_a_new_log_that_inherits_nothing() {
    let fs = formatted();
    let (dirs, old) = with_old_log(&fs);
    drop(old.delete(Uuid([9; 16])).expect("renamed"));
    fs.set_fault(Some(Box::new(|operation, path| {
        let is_checkpoint = path.to_string_lossy().ends_with("-checkpoint.tmp");
        (is_checkpoint && matches!(operation, Operation::Write { .. })).then(|| std::io::ErrorKind::StorageFull.into())
    })));
    assert!(create(&dirs, 0, NEW).expect_err("no room").is_full());
    assert!(dirs.online().count() == 1 && fs.content(Path::new("/a/orders-0/partition.metadata")).is_err());
    fs.set_fault(None);
    drop((create(&dirs, 0, NEW).expect("made"), dirs));
    assert_eq!(open(&fs).partitions()[0].recovery.log_start, Offset(0));
}
