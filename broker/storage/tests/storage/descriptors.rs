//! A process with few file descriptors: no operation needs many, and a lack of descriptors is neither a full nor a failed
//! disk.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use odradek_broker_storage::{Log, LogConfig, LogDirs, LogDirsConfig, ProducerStateConfig, Room, format_directory};
use odradek_common::fs::{self, DirEntry, File, Fs, OpenMode};
use odradek_common::rng::SplitMix64;
use odradek_common::{BrokerId, Offset, TopicPartition};
use odradek_test_disks::MemFs;

use crate::cleaning::{CLEANER, content, try_clean};
use crate::support::{NOW, TOPIC_ID, append, batch, offsets, read_all};

#[derive(Debug, Default)]
struct Descriptors {
    limit: AtomicUsize,
    open: AtomicUsize,
}

/// A disk of which the process may have few files open.
#[derive(Clone, Debug)]
struct LimitedFs {
    inner: MemFs,
    descriptors: Arc<Descriptors>,
}

#[derive(Debug)]
struct LimitedFile {
    inner: Arc<dyn File>,
    descriptors: Arc<Descriptors>,
}

impl LimitedFs {
    fn new(limit: usize) -> Self {
        let descriptors = Arc::new(Descriptors { limit: limit.into(), open: 0.into() });
        Self { inner: MemFs::new(), descriptors }
    }

    fn limit(&self, limit: usize) {
        self.descriptors.limit.store(limit, Ordering::Relaxed);
    }

    /// Fails as the kernel does, with EMFILE.
    fn check(&self) -> io::Result<()> {
        let Descriptors { limit, open } = &*self.descriptors;
        let has_one = open.load(Ordering::Relaxed) < limit.load(Ordering::Relaxed);
        if has_one { Ok(()) } else { Err(io::Error::from_raw_os_error(24)) }
    }
}

impl Drop for LimitedFile {
    fn drop(&mut self) {
        self.descriptors.open.fetch_sub(1, Ordering::Relaxed);
    }
}

impl fs::FsLayer for LimitedFs {
    fn beneath(&self) -> &dyn Fs {
        &self.inner
    }

    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn File>> {
        self.check()?;
        let inner = self.inner.open(path, mode)?;
        self.descriptors.open.fetch_add(1, Ordering::Relaxed);
        Ok(Arc::new(LimitedFile { inner, descriptors: self.descriptors.clone() }))
    }

    fn read_dir(&self, path: &Path) -> io::Result<Vec<DirEntry>> {
        self.check()?;
        self.inner.read_dir(path)
    }

    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        self.check()?;
        self.inner.remove_dir_all(path)
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        self.check()?;
        self.inner.sync_dir(path)
    }
}

impl fs::FileLayer for LimitedFile {
    fn beneath(&self) -> &dyn File {
        &*self.inner
    }
}

fn open(fs: &LimitedFs, open_files_max: usize) -> LogDirs {
    let dir = PathBuf::from("/logs");
    let mut rng = SplitMix64::new(1);
    if !fs.exists(&dir.join("meta.properties")).expect("looked at") {
        format_directory(fs, &dir, "cluster", BrokerId(1), &mut rng).expect("formatted");
    }
    let config = LogDirsConfig { dirs: vec![dir], node_id: BrokerId(1), cluster_id: None, open_files_max };
    LogDirs::open(Arc::new(fs.clone()), &config, &mut rng).expect("opened")
}

fn create(dirs: &LogDirs, partition: i32, config: &LogConfig) -> Log {
    let name = TopicPartition::new("t", partition);
    let made = dirs.create(name, TOPIC_ID, None, Arc::new(config.clone()), ProducerStateConfig::default(), NOW);
    made.expect("a usable directory").expect("made")
}

/// Appends batches of one record.
fn fill(log: &mut Log, count: usize) {
    for _ in 0..count {
        append(log, &batch(1, 100, NOW)).expect("appended");
    }
}

/// There are more logs, each with more segments, than the process may have open files.
#[test]
fn all_logs_are_closed_and_synced_at_once_with_few_descriptors() {
    let fs = LimitedFs::new(20);
    // Connections use some of the descriptors that logs may use.
    let dirs = open(&fs, 40);
    let config = LogConfig { segment_bytes: 300, index_interval_bytes: 0, ..LogConfig::default() };
    let mut logs: Vec<Log> = (0..50).map(|partition| create(&dirs, partition, &config)).collect();
    for log in &mut logs {
        fill(log, 30);
        assert!(log.segment_count() > 10);
    }
    let jobs: Vec<_> = logs.iter_mut().map(|log| log.begin_close(NOW).expect("closed").expect("a job")).collect();
    for (log, job) in logs.iter_mut().zip(jobs) {
        log.complete_flush(job.run().expect("synced"));
        assert_eq!(log.recovery_point(), Offset(30));
    }
    assert_eq!(dirs.online().next().expect("the directory serves").room(), Room::Enough);
}

#[test]
fn a_log_with_more_segments_than_descriptors_is_compacted() {
    let fs = LimitedFs::new(20);
    let dirs = open(&fs, 10);
    let config = LogConfig { cleanup_compact: true, cleanup_delete: false, segment_bytes: 300, ..LogConfig::default() };
    let mut log = create(&dirs, 0, &config);
    fill(&mut log, 200);
    log.flush(NOW).expect("flushed");
    log.set_high_watermark(log.log_end());
    let before = log.size_bytes();
    assert!(log.segment_count() > 60);
    try_clean(&mut log, None, CLEANER, NOW).expect("cleaned").expect("something to clean");
    assert!(log.size_bytes() < before / 2, "{} of {before} bytes", log.size_bytes());
    let kept: Vec<i64> = content(&log).into_iter().map(|(offset, ..)| offset).collect();
    assert!(kept.len() < 5 && kept.last() == Some(&199), "{kept:?}");
}

#[test]
fn an_operation_without_a_descriptor_changes_nothing_and_can_be_retried() {
    let fs = LimitedFs::new(20);
    let dirs = open(&fs, 10);
    let config = LogConfig { segment_bytes: 300, ..LogConfig::default() };
    let mut log = create(&dirs, 0, &config);
    append(&mut log, &batch(1, 100, NOW)).expect("appended");
    log.flush(NOW).expect("flushed");
    // Connections use all descriptors.
    fs.limit(0);
    let failed = (0..10).find_map(|_| append(&mut log, &batch(1, 100, NOW)).err()).expect("a segment cannot be made");
    assert!(failed.to_string().contains("ulimit -n"), "{failed}");
    let end = log.log_end();
    let dir = log.log_dir().clone();
    assert!(dir.failure().is_none() && log.failure().is_none());
    assert_eq!(dir.room(), Room::Enough, "the disk is not full");
    fs.limit(20);
    append(&mut log, &batch(1, 100, NOW)).expect("appended");
    log.flush(NOW).expect("flushed");
    assert_eq!(offsets(&read_all(&log, Offset(0))), (0..=end.0).collect::<Vec<_>>());
}

#[test]
fn a_creation_without_a_descriptor_leaves_no_stray() {
    let fs = LimitedFs::new(20);
    let dirs = open(&fs, 10);
    // The first creation reads the checkpoints, and would fail before it has made a directory.
    drop(create(&dirs, 0, &LogConfig::default()));
    fs.limit(0);
    let name = TopicPartition::new("t", 1);
    let made = dirs.create(name, TOPIC_ID, None, Arc::default(), ProducerStateConfig::default(), NOW);
    made.expect("a usable directory").expect_err("no descriptor");
    drop(dirs);

    fs.limit(20);
    let dirs = open(&fs, 10);
    let mut found = dirs.partitions();
    found.retain(|request| request.location.partition.partition.0 == 1);
    assert_eq!(found.len(), 1);
    assert_eq!(dirs.set_aside_closed(&found[0], false).expect("removed"), None);
    assert!(!fs.exists(&found[0].location.dir()).expect("looked at"));
}

#[test]
fn a_sync_waits_for_a_descriptor() {
    let fs = LimitedFs::new(20);
    let dirs = open(&fs, 10);
    let config = LogConfig { segment_bytes: 300, ..LogConfig::default() };
    let mut log = create(&dirs, 0, &config);
    fill(&mut log, 10);
    let job = log.flush_job(NOW).expect("collected").expect("a job");
    fs.limit(0);
    let synced = std::thread::spawn(move || job.run());
    // The sync is waiting if it does not return. Without the wait it would return at once.
    std::thread::sleep(std::time::Duration::from_millis(50));
    assert!(!synced.is_finished());
    fs.limit(20);
    log.complete_flush(synced.join().expect("no panic").expect("synced"));
    assert_eq!(log.recovery_point(), Offset(10));
}

/// Closes all files of the logs, and lets nothing be opened.
fn use_up_descriptors(fs: &LimitedFs, log: &mut Log) {
    log.flush(NOW).expect("flushed");
    (0..2).for_each(|_| log.log_dir().open_files().close_idle());
    fs.limit(0);
}

#[test]
fn an_append_that_cannot_open_its_segment_is_no_torn_write() {
    let fs = LimitedFs::new(20);
    let dirs = open(&fs, 10);
    let mut log = create(&dirs, 0, &LogConfig::default());
    fill(&mut log, 3);
    use_up_descriptors(&fs, &mut log);
    let failed = append(&mut log, &batch(1, 100, NOW)).expect_err("no descriptor");
    assert!(failed.to_string().contains("ulimit -n") && log.failure().is_none(), "{failed}");
    fs.limit(20);
    fill(&mut log, 1);
    assert_eq!(offsets(&read_all(&log, Offset(0))), [0, 1, 2, 3]);
}

#[test]
fn an_open_segment_takes_appends_while_its_indexes_cannot_be_opened() {
    let fs = LimitedFs::new(20);
    let dirs = open(&fs, 10);
    let mut log = create(&dirs, 0, &LogConfig { index_interval_bytes: 0, ..LogConfig::default() });
    fill(&mut log, 3);
    let reader = log.read(Offset(0), 1, log.log_end(), true).expect("the segment stays open");
    use_up_descriptors(&fs, &mut log);
    fill(&mut log, 200);
    fs.limit(20);
    drop(reader);
    log.flush(NOW).expect("flushed");
    assert_eq!(offsets(&read_all(&log, Offset(150))), Vec::from_iter(150..203));
}

#[test]
fn a_truncation_waits_for_a_descriptor() {
    let fs = LimitedFs::new(20);
    let dirs = open(&fs, 10);
    let mut log = create(&dirs, 0, &LogConfig { segment_bytes: 300, ..LogConfig::default() });
    fill(&mut log, 10);
    use_up_descriptors(&fs, &mut log);
    std::thread::scope(|scope| {
        let truncated = scope.spawn(|| log.truncate_to(Offset(9), NOW));
        std::thread::sleep(std::time::Duration::from_millis(50));
        fs.limit(20);
        assert!(truncated.join().expect("no panic").expect("truncated"));
    });
    assert_eq!((log.log_end(), log.failure().is_none()), (Offset(9), true));
}

#[test]
fn a_reader_gets_one_file_while_others_hold_all() {
    let fs = LimitedFs::new(100);
    let dirs = open(&fs, 8);
    let files = dirs.open_files().expect("a directory");
    let mut held = Vec::new();
    for partition in 0..12 {
        let mut log = create(&dirs, partition, &LogConfig::default());
        fill(&mut log, 1);
        held.push((log.read(Offset(0), 1, log.log_end(), true).expect("read"), log));
    }
    assert_eq!(files.count_per_reader(), 1);
    let _logs = Vec::from_iter(held.into_iter().map(|(_, log)| log));
    assert_eq!((files.count_per_reader(), files.count()), (2, 8));
}
