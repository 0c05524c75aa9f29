//! Compares a log with a simple model under all operations of a broker, in random order: appends of plain, idempotent and
//! transactional producers, markers, reads, rolls, flushes, truncations, DeleteRecords, retention, cleaning, clean and other
//! restarts. Each disk operation may fail: the power fails (unsynced data is lost, torn or kept), a call fails with EIO once or
//! from then on, or the disk is full for a while.
//!
//! Invariants: all existing records were appended at their offset, unchanged. No flushed record is lost. Offsets have no gaps
//! except after cleaning, which keeps the latest value of each key. Indexes, checkpoints and snapshots match the log, and the
//! producer state matches the batches.
//!
//! Every case has a seed. `CRASH_SEED=n` runs only that one, `CRASH_SEEDS=n` runs this many.

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use bytes::Bytes;
use odradek_broker_storage::{
    ActiveProducer, AppendOrigin, CleanerConfig, Log, LogConfig, LogDirs, LogDirsConfig, ProducerStateConfig, verify,
};
use odradek_common::fs::Fs;
use odradek_common::meta_properties::format_all;
use odradek_common::rng::{Rng, SplitMix64};
use odradek_common::time::Timestamp;
use odradek_common::{BrokerId, LeaderEpoch, Offset, ProducerEpoch, ProducerId, TopicPartition};
use odradek_records::{Batches, Codec, EndTxnMarker, RecordBatchBuilder};
use odradek_test_disks::{Crash, MemFs, Operation};

use crate::cleaning::{CLEANER, try_clean};
use crate::support::{NOW, TOPIC_ID};

const SEEDS: u64 = 80;
const STEPS: u64 = 60;
const KEYS: u64 = 6;
/// Number of producers. The first two are idempotent, the others transactional.
const PRODUCERS: i64 = 4;
const DIR: &str = "/logs";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Plain,
    Idempotent(i64),
    Transactional(i64),
    Marker { producer: i64, commits: bool },
}

/// An appended batch: keys and values. The record of a marker does not count.
#[derive(Clone, Debug)]
struct Appended {
    base: i64,
    kind: Kind,
    epoch: i32,
    /// The producer, if there is one, and the sequence of the first record.
    producer_epoch: i16,
    sequence: i32,
    records: Vec<(String, Option<String>)>,
}

impl Appended {
    fn end(&self) -> i64 {
        self.base + self.records.len().max(1) as i64
    }

    /// The producer of the records.
    fn data_of(&self) -> Option<i64> {
        match self.kind {
            Kind::Idempotent(producer) | Kind::Transactional(producer) => Some(producer),
            Kind::Plain | Kind::Marker { .. } => None,
        }
    }
}

/// An appended or read record.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Line {
    key: String,
    value: Option<String>,
}

#[derive(Default)]
struct Model {
    /// All batches that may exist, in order.
    batches: Vec<Appended>,
    /// Minimum log end after a crash.
    safe: i64,
    /// Maximum log start.
    start: i64,
    high_watermark: i64,
    /// Below this offset, replaced records may be missing.
    cleaned: i64,
    epoch: i32,
    /// Next offset of a log without batches.
    floor: i64,
    floor_sequences: BTreeMap<i64, i32>,
    /// The current epoch of each producer.
    producer_epochs: BTreeMap<i64, i16>,
    /// A truncation was interrupted: until the next flush, removed records may reappear after a crash.
    truncating: bool,
    /// The log end at the last cleaning, which has kept the last batches of producers at that time.
    cleaned_by: i64,
    /// Producers whose last batch was truncated after a cleaning that has possibly removed the previous one. A rebuild may
    /// find an older last batch, as in Kafka, and then they start a new epoch.
    set_back: BTreeSet<i64>,
}

impl Model {
    fn end(&self) -> i64 {
        self.batches.last().map_or(self.floor, Appended::end)
    }

    fn cut(&mut self, end: i64) {
        let dropped = self.batches.iter().filter(|batch| batch.end() > end && batch.base < self.cleaned_by);
        for producer in dropped.filter_map(Appended::data_of) {
            let mut left = self.batches.iter().rev().filter(|batch| batch.end() <= end);
            if left.find(|batch| batch.data_of() == Some(producer)).is_some_and(|last| last.base < self.cleaned) {
                self.set_back.insert(producer);
            }
        }
        self.cleaned_by = self.cleaned_by.min(end);
        self.batches.retain(|batch| batch.end() <= end);
        self.safe = self.safe.min(self.end());
        self.high_watermark = self.high_watermark.min(end);
    }

    /// The next sequence of a producer, whether or not the log still has its previous batches.
    fn next_sequence(&self, producer: i64) -> i32 {
        let epoch = self.producer_epoch(producer);
        let is_of_it = |batch: &&Appended| batch.data_of() == Some(producer) && batch.producer_epoch == epoch;
        let last = self.batches.iter().rev().find(is_of_it);
        let floor = || self.floor_sequences.get(&producer).copied().unwrap_or(0);
        last.map_or_else(floor, |batch| batch.sequence + batch.records.len() as i32)
    }

    fn producer_epoch(&self, producer: i64) -> i16 {
        self.producer_epochs.get(&producer).copied().unwrap_or(0)
    }

    /// A producer starts a new epoch after its sequence was refused (KIP-360).
    fn begin_producer_epoch(&mut self, producer: i64) {
        self.producer_epochs.insert(producer, self.producer_epoch(producer) + 1);
        self.floor_sequences.remove(&producer);
        self.set_back.remove(&producer);
    }

    /// All readable records are lost.
    fn clear(&mut self, end: i64) {
        self.floor_sequences = (0..PRODUCERS).map(|producer| (producer, self.next_sequence(producer))).collect();
        self.batches.clear();
        self.floor = end;
    }

    fn has_open_transaction(&self, producer: i64) -> bool {
        let of_it = self.batches.iter().rev().find_map(|batch| match batch.kind {
            Kind::Transactional(id) if id == producer => Some(true),
            Kind::Marker { producer: id, .. } if id == producer => Some(false),
            _ => None,
        });
        of_it.unwrap_or(false)
    }

    /// The producer's batches from `from` on.
    fn first_of_open_transaction(&self, producer: i64, from: i64) -> Option<i64> {
        let of_it = |batch: &&Appended| match batch.kind {
            Kind::Transactional(id) | Kind::Marker { producer: id, .. } => id == producer,
            Kind::Plain | Kind::Idempotent(_) => false,
        };
        let open = self.batches.iter().rev().filter(of_it).take_while(|batch| batch.data_of().is_some());
        open.filter(|batch| batch.base >= from).last().map(|batch| batch.base)
    }

    /// Whether the transactions of batches were committed, by base offset, without open transactions.
    fn outcomes(&self) -> BTreeMap<i64, bool> {
        let mut open = BTreeMap::<i64, Vec<i64>>::new();
        let mut outcomes = BTreeMap::new();
        for batch in &self.batches {
            match batch.kind {
                Kind::Transactional(producer) => open.entry(producer).or_default().push(batch.base),
                Kind::Marker { producer, commits } => {
                    outcomes.extend(open.remove(&producer).unwrap_or_default().into_iter().map(|base| (base, commits)));
                }
                Kind::Plain | Kind::Idempotent(_) => {}
            }
        }
        outcomes
    }

    /// All data records by offset, and whether they are visible: outside of transactions, or in a committed one.
    fn lines(&self) -> BTreeMap<i64, (Line, bool)> {
        let outcomes = self.outcomes();
        let mut lines = BTreeMap::new();
        for batch in &self.batches {
            let counts = match batch.kind {
                Kind::Transactional(_) => outcomes.get(&batch.base) == Some(&true),
                _ => true,
            };
            for ((key, value), at) in batch.records.iter().zip(batch.base..) {
                lines.insert(at, (Line { key: key.clone(), value: value.clone() }, counts));
            }
        }
        lines
    }
}

/// The latest record of each key.
fn latest(lines: impl Iterator<Item = (i64, Line)>) -> BTreeMap<String, (i64, Option<String>)> {
    lines.map(|(at, line)| (line.key, (at, line.value))).collect()
}

struct World {
    fs: MemFs,
    rng: SplitMix64,
    config: Arc<LogConfig>,
    model: Model,
    now: i64,
    cleaned_to: Option<Offset>,
    /// Any disk operation may fail. The content is checked later.
    in_trouble: bool,
    log: Option<(LogDirs, Log)>,
}

impl World {
    fn new(seed: u64) -> Self {
        let fs = MemFs::new();
        let mut rng = SplitMix64::new(seed);
        format_all(&fs, &[PathBuf::from(DIR)], "cluster", 1, false, &mut rng).expect("formatted");
        let policy = rng.below(4);
        let config = LogConfig {
            segment_bytes: 500 + rng.below(2500) as u32,
            index_interval_bytes: rng.below(500) as u32,
            retention_bytes: if rng.below(3) == 0 { 6000 } else { -1 },
            retention_ms: if rng.below(3) == 0 { 4000 } else { -1 },
            delete_retention_ms: 1000,
            cleanup_compact: policy < 2,
            cleanup_delete: policy != 0,
            min_cleanable_dirty_ratio: 0.0,
            ..LogConfig::default()
        };
        let config = Arc::new(config);
        Self { fs, rng, config, model: Model::default(), now: NOW.0, cleaned_to: None, in_trouble: false, log: None }
    }

    fn now(&self) -> Timestamp {
        Timestamp(self.now)
    }

    fn open(&mut self) {
        let settings =
            LogDirsConfig { dirs: vec![DIR.into()], node_id: BrokerId(1), cluster_id: None, open_files_max: 4 };
        let dirs = LogDirs::open(Arc::new(self.fs.clone()), &settings, &mut self.rng).expect("the directory opens");
        let producers = ProducerStateConfig::default();
        let now = self.now();
        // As when a broker starts: it gets the topic's config later, with the metadata.
        let mut report = dirs.load_all(|_, _| Arc::new(LogConfig::default()), producers, now);
        assert!(report.failed.is_empty(), "{:?}", report.failed);
        let mut log = report.logs.pop().unwrap_or_else(|| {
            let partition = TopicPartition::new("topic", 0);
            dirs.create(partition, TOPIC_ID, None, self.config.clone(), producers, now).expect("usable").expect("made")
        });
        log.set_config(self.config.clone());
        if std::mem::take(&mut self.model.truncating) {
            log.flush(now).expect("flushed");
        }
        self.model.high_watermark = self.model.high_watermark.min(log.log_end().0).max(log.log_start().0);
        log.set_high_watermark(Offset(self.model.high_watermark));
        self.cleaned_to = self.cleaned_to.filter(|to| *to <= log.log_end());
        dirs.write_checkpoints(log.log_dir(), &[log.checkpoint()]).expect("written");
        self.log = Some((dirs, log));
        self.check();
        self.check_files();
        self.check_producers();
    }

    /// Compares the log with the model and removes lost batches from the model.
    fn check(&mut self) {
        let (_, log) = self.log.as_ref().expect("open");
        crate::support::verify(log).expect("sound");
        let model = &mut self.model;
        let start = log.log_start().0;
        let end = log.log_end().0;
        assert!(end >= model.safe, "the log ends at {end}, {} was flushed", model.safe);
        assert!(end <= model.end().max(start), "the log ends at {end}, the model at {}", model.end());
        assert!(start <= model.start, "the log starts at {start}, the model at {}", model.start);
        model.cut(end);
        if start == end && model.end() != end {
            // All readable records are lost, and the deletion may have ended inside a batch.
            model.clear(end);
        }
        assert!(model.end() == end || start == end, "the log ends at {end}, inside a batch");
        let found = found(log);
        let lines = model.lines();
        let epochs: BTreeMap<i64, i32> =
            model.batches.iter().flat_map(|batch| (batch.base..batch.end()).map(|at| (at, batch.epoch))).collect();
        for (at, line) in &found {
            assert_eq!(lines.get(at).map(|(line, _)| line), Some(line), "what is at {at} was appended there");
            // Epochs below a deletion are forgotten, also when the deletion itself did not reach the checkpoint.
            if *at >= model.start {
                assert_eq!(
                    log.epoch_at(Offset(*at)).map(|epoch| epoch.0),
                    epochs.get(at).copied(),
                    "the epoch at {at}"
                );
            }
        }
        for at in lines.keys().filter(|at| **at >= start.max(model.cleaned)) {
            assert!(found.contains_key(at), "the record at {at} is there");
        }
        if self.config.cleanup_compact {
            let counts = |at: &i64| lines.get(at).is_some_and(|(_, counts)| *counts);
            let have = latest(found.into_iter().filter(|(at, _)| counts(at)));
            let due = lines.iter().filter(|(at, (_, counts))| **at >= start && *counts);
            for (key, want) in latest(due.map(|(at, (line, _))| (*at, line.clone()))) {
                // A tombstone may be removed, together with all earlier records of its key.
                let is_gone = want.1.is_none() && !have.contains_key(&key);
                assert!(have.get(&key) == Some(&want) || is_gone, "the latest of {key} is {want:?}: {have:?}");
            }
        }
        // Deleted records do not count, even if the checkpoint of the deletion was lost.
        if log.high_watermark().0 == end && model.start == start {
            // The rest of a transaction whose start was deleted may hold back the last stable offset.
            let first = |from: i64| {
                let open = (0..PRODUCERS).filter_map(|producer| model.first_of_open_transaction(producer, from));
                open.min().map_or(end, |first| first.max(start))
            };
            let stable = log.last_stable_offset().0;
            assert!((first(0)..=first(start)).contains(&stable), "the last stable offset: {stable}");
        }
        self.check_aborted();
    }

    /// Checks that readers are informed about all aborted transactions.
    fn check_aborted(&self) {
        let (_, log) = self.log.as_ref().expect("open");
        let outcomes = self.model.outcomes();
        // After a crash, deleted records may reappear whose transactions a rebuild has not included.
        let mut next = log.log_start().max(Offset(self.model.start)).min(log.log_end());
        while next < log.log_end() {
            let slice = log.read(next, 700, log.log_end(), true).expect("readable");
            if slice.is_empty() {
                break;
            }
            let aborted = log.aborted_transactions(&slice).expect("readable");
            for batch in Batches::new(log.load(&slice).expect("loaded")).map_while(Result::ok) {
                next = batch.header.next_offset();
                let header = batch.header;
                let is_data = header.attributes.is_transactional() && !header.attributes.is_control();
                if is_data && header.record_count > 0 && outcomes.get(&header.base_offset.0) == Some(&false) {
                    let is_told = |entry: &odradek_broker_storage::AbortedTxn| {
                        entry.producer_id == header.producer_id
                            && (entry.first_offset..=entry.last_offset).contains(&header.base_offset)
                    };
                    assert!(aborted.iter().any(is_told), "{header:?} was aborted: {aborted:?}");
                }
            }
        }
    }

    /// Checks indexes, snapshots and checkpoints against the batches, as `odradek log verify` does.
    fn check_files(&self) {
        let mut problems = Vec::new();
        // Epochs below a deletion are forgotten, also when the deletion itself did not reach the checkpoint.
        // A damaged snapshot stays until it would be used, and is ignored then.
        let is_known = |problem: &verify::Problem| {
            let is_epoch = problem.file.ends_with("leader-epoch-checkpoint");
            let is_torn = problem.file.extension().is_some_and(|end| end == "snapshot") && problem.offset.is_none();
            is_torn || (is_epoch && problem.offset.is_none_or(|offset| offset.0 < self.model.start))
        };
        let mut sink = |finding| match finding {
            verify::Finding::Problem(problem) if !is_known(&problem) => problems.push(problem),
            _ => {}
        };
        verify::log_dir(&self.fs, Path::new(DIR), verify::VerifyOptions { records: true }, &mut sink)
            .expect("readable");
        assert_eq!(problems, []);
    }

    /// Compares the producer state with that of a log that is rebuilt from the batches.
    fn check_producers(&self) {
        let (_, log) = self.log.as_ref().expect("open");
        let copy = MemFs::new();
        for path in self.fs.files() {
            let is_own =
                |name: &str| name.ends_with(".log") || name == "partition.metadata" || name == "meta.properties";
            if path.file_name().and_then(|name| name.to_str()).is_some_and(is_own) {
                copy.create_dir_all(path.parent().expect("a directory")).expect("made");
                let bytes = self.fs.content(&path).expect("there");
                odradek_common::fs::write_file_atomically(&copy, &path, &bytes).expect("written");
            }
        }
        let settings =
            LogDirsConfig { dirs: vec![DIR.into()], node_id: BrokerId(1), cluster_id: None, open_files_max: 4 };
        let dirs = LogDirs::open(Arc::new(copy), &settings, &mut SplitMix64::new(1)).expect("the directory opens");
        let mut report = dirs.load_all(|_, _| self.config.clone(), ProducerStateConfig::default(), self.now());
        let rebuilt = report.logs.pop().unwrap_or_else(|| panic!("{:?}", report.failed));
        // Cleaning and retention also remove markers and the starts of transactions.
        let has_all = !self.config.cleanup_compact && log.log_start() == Offset(0) && self.model.start == 0;
        let known = |log: &Log| -> BTreeMap<i64, ActiveProducer> {
            let of = |mut producer: ActiveProducer| {
                if !has_all {
                    (producer.last_timestamp, producer.coordinator_epoch) = (Timestamp::NONE, -1);
                    producer.txn_start_offset = None;
                }
                (producer.producer_id.0, producer)
            };
            log.active_producers().map(of).collect()
        };
        let live = known(log);
        let rebuilt = known(&rebuilt);
        let start = log.log_start().0.max(self.model.start);
        for producer in 0..PRODUCERS {
            let last = self.model.batches.iter().rev().find(|batch| batch.data_of() == Some(producer));
            // Producers without remaining batches may exist in only one of them.
            if last.is_some_and(|batch| batch.base >= start) {
                assert!(live.contains_key(&producer), "producer {producer} is known: {live:?}");
                // The last batch that cleaning has kept may have been truncated since, with other uncommitted ones.
                if !self.config.cleanup_compact {
                    assert_eq!(live.get(&producer), rebuilt.get(&producer), "producer {producer}");
                }
            }
        }
    }

    /// Runs one operation.
    fn step(&mut self) -> Result<(), Box<dyn Error>> {
        self.now += self.rng.below(300) as i64;
        let now = self.now();
        let (dirs, log) = self.log.as_mut().expect("open");
        let model = &mut self.model;
        match self.rng.below(24) {
            0..=11 => {
                let producer = self.rng.below(PRODUCERS as u64 + 1) as i64;
                let kind = match producer {
                    0 | 1 => Kind::Idempotent(producer),
                    PRODUCERS => Kind::Plain,
                    _ if model.has_open_transaction(producer) && self.rng.below(2) == 0 => {
                        Kind::Marker { producer, commits: self.rng.below(2) == 0 }
                    }
                    _ => Kind::Transactional(producer),
                };
                let count = if matches!(kind, Kind::Marker { .. }) { 0 } else { 1 + self.rng.below(4) };
                let base = model.end();
                let epoch = model.epoch;
                let records = (0..count).map(|at| {
                    let value = (self.rng.below(4) > 0).then(|| format!("{}-{epoch}", base + at as i64));
                    (format!("key-{}", self.rng.below(KEYS)), value)
                });
                // A rebuild may find only a producer's markers, because retention has removed its records, or because the
                // last batch that cleaning has kept was truncated since. Or it finds an older last batch.
                let may_lack_records = self.config.cleanup_compact || model.start > 0;
                let known = log.active_producers().find(|of| of.producer_id.0 == producer);
                let is_unknown = may_lack_records && known.is_some_and(|of| of.last_sequence < 0);
                if is_unknown || (known.is_some() && model.set_back.contains(&producer)) {
                    model.begin_producer_epoch(producer);
                }
                let producer_epoch = model.producer_epoch(producer);
                let sequence = model.next_sequence(producer);
                let batch = Appended { base, kind, epoch, producer_epoch, sequence, records: records.collect() };
                // The batch may be on disk although the append fails.
                model.batches.push(batch.clone());
                let codec = Codec::ALL[self.rng.below(5) as usize];
                let appended = append(log, &batch, codec, now);
                if appended.as_ref().is_err_and(|error| is_full(&**error)) {
                    model.batches.pop();
                }
                appended?;
                if self.rng.below(2) == 0 {
                    model.high_watermark = log.log_end().0;
                    log.set_high_watermark(log.log_end());
                }
            }
            12 | 13 => {
                let flushed = log.flush(now);
                model.safe = model.safe.max(log.recovery_point().0);
                flushed?;
                if self.rng.below(2) == 0 {
                    dirs.write_checkpoints(log.log_dir(), &[log.checkpoint()])?;
                }
            }
            14 => {
                let least = model.high_watermark.max(log.log_start().0);
                let to = least + self.rng.below((log.log_end().0 - least) as u64 + 1) as i64;
                let ends = model.batches.iter().map(Appended::end).filter(|end| *end <= to);
                model.safe = model.safe.min(ends.max().unwrap_or(0));
                model.truncating = true;
                log.truncate_to(Offset(to), now)?;
                dirs.write_recovery_points(log.log_dir(), &[log.checkpoint()])?;
                // Otherwise removed batches may reappear, and the epochs must show them.
                log.flush(now)?;
                model.cut(log.log_end().0);
                model.safe = model.end();
                model.epoch += 1;
                model.truncating = false;
            }
            15 => {
                let to = self.rng.below(model.high_watermark as u64 + 1) as i64;
                model.start = model.start.max(to);
                log.delete_records_before(Offset(to))?;
            }
            16 | 17 => {
                let deferred = crate::support::remove_old_segments(dirs, log, &mut model.start, now)?;
                if let Some(deferred) = deferred
                    && self.rng.below(2) == 0
                {
                    deferred.run()?;
                }
            }
            18 => log.roll(None, now)?,
            19 => log.release_idle_memory()?,
            20 if self.in_trouble => {}
            20 => return self.restart(),
            _ => {
                self.now += self.rng.below(800) as i64;
                let bytes = if self.rng.below(3) == 0 { 24 * 12 } else { 1 << 20 };
                let config = CleanerConfig { map_bytes_max: bytes, io_bytes: 200, ..CLEANER };
                log.flush(now)?;
                model.safe = model.safe.max(log.recovery_point().0);
                if !self.config.cleanup_compact {
                    return Ok(());
                }
                model.cleaned = model.cleaned.max(log.last_stable_offset().0);
                model.cleaned_by = log.log_end().0;
                match try_clean(log, self.cleaned_to, config, Timestamp(self.now)) {
                    // A crash may lose the checkpoint, but not the cleaning before it.
                    Ok(Some(to)) => self.cleaned_to = (self.rng.below(4) > 0).then_some(to),
                    Ok(None) => {}
                    Err(error) => {
                        let _ = log.remove_leftovers();
                        return Err(error.into());
                    }
                }
                if !self.in_trouble {
                    self.check();
                }
            }
        }
        Ok(())
    }

    fn restart(&mut self) -> Result<(), Box<dyn Error>> {
        let now = self.now();
        let (dirs, log) = self.log.as_mut().expect("open");
        log.close(now)?;
        self.model.safe = log.log_end().0;
        dirs.write_checkpoints(log.log_dir(), &[log.checkpoint()])?;
        dirs.write_clean_shutdown(log.log_dir(), 7)?;
        self.log = None;
        self.open();
        Ok(())
    }

    fn crash(&mut self) {
        let crash = [Crash::Process, Crash::PowerLosesAll, Crash::PowerTears][self.rng.below(3) as usize];
        self.crash_so(crash);
    }

    fn crash_so(&mut self, crash: Crash) {
        self.log = None;
        self.in_trouble = false;
        self.fs.set_fault(None);
        self.fs.set_capacity(None);
        self.fs.crash(crash, &mut self.rng);
        self.open();
    }

    /// Runs a limited number of steps, until one fails.
    fn steps_until_failure(&mut self) -> Option<Box<dyn Error>> {
        (0..20).find_map(|_| self.step().err())
    }

    fn without_power(&mut self) {
        let mutations = self.rng.below(25);
        self.fs.power_off_after(mutations);
        self.in_trouble = true;
        self.steps_until_failure();
        self.crash();
    }

    /// Lets a disk operation fail, once or from then on. The directory goes offline, and the process ends.
    fn with_bad_disk(&mut self) {
        let calls = AtomicU64::new(self.rng.below(30));
        let once = self.rng.below(2) == 0;
        let mutations_only = self.rng.below(2) == 0;
        let mut failed = false;
        let has_failed_to_sync = Arc::new(AtomicBool::new(false));
        let syncs = has_failed_to_sync.clone();
        self.fs.set_fault(Some(Box::new(move |operation, path| {
            let concerns = path.starts_with(DIR) && (operation.is_mutation() || !mutations_only);
            if !concerns || (failed && once) {
                return None;
            }
            let left = calls.load(Ordering::Relaxed);
            calls.store(left.saturating_sub(1), Ordering::Relaxed);
            failed |= left == 0;
            syncs.fetch_or(failed && operation == Operation::Sync, Ordering::Relaxed);
            failed.then(|| io::Error::other("input/output error"))
        })));
        self.in_trouble = true;
        if let Some(error) = self.steps_until_failure() {
            let (_, log) = self.log.as_ref().expect("open");
            let error = error.to_string();
            // An error of one file ends the log if it interrupts a change.
            let is_of_one_file = error.contains("is not usable: ");
            assert!(is_of_one_file || error.contains("is offline: "), "{error}");
            assert!(is_of_one_file || log.log_dir().failure().is_some(), "{error}");
        }
        // The page cache then has data that will never reach the disk, without any sign, so the machine must restart.
        if has_failed_to_sync.load(Ordering::Relaxed) { self.crash_so(Crash::PowerTears) } else { self.crash() }
    }

    /// Fills the disk for a while. Failed writes are undone, the log stays usable, and there are no other errors.
    fn with_full_disk(&mut self) {
        let used: usize = self.fs.files().iter().map(|path| self.fs.content(path).expect("there").len()).sum();
        self.fs.set_capacity(Some(used as u64 + self.rng.below(900)));
        self.in_trouble = true;
        for _ in 0..6 {
            let Err(error) = self.step() else { continue };
            assert!(is_full(&*error), "{error}");
            if self.model.truncating || self.rng.below(4) == 0 {
                return self.crash();
            }
            self.check();
        }
        self.fs.set_capacity(None);
        self.in_trouble = false;
        self.check();
        let (_, log) = self.log.as_ref().expect("open");
        assert!(log.log_dir().failure().is_none(), "{:?}", log.log_dir().failure());
    }
}

fn is_full(error: &dyn Error) -> bool {
    error.to_string().contains(" is full: ")
}

/// Reads the data records in slices, as a consumer does.
fn found(log: &Log) -> BTreeMap<i64, Line> {
    let mut found = BTreeMap::new();
    let mut next = log.log_start();
    let mut seen = BTreeSet::new();
    let text = |bytes: &Bytes| String::from_utf8_lossy(bytes).into_owned();
    loop {
        let slice = log.read(next, 1000, log.log_end(), true).expect("readable");
        if slice.is_empty() {
            assert_eq!(next, log.log_end(), "nothing to read before the log's end");
            return found;
        }
        for batch in Batches::new(log.load(&slice).expect("loaded")).map_while(Result::ok) {
            batch.check_crc().expect("a sound batch");
            if !batch.header.attributes.is_control() {
                for record in batch.records(1 << 20).expect("readable records") {
                    let record = record.expect("a record");
                    if record.offset >= next {
                        assert!(seen.insert(record.offset), "{} comes twice", record.offset);
                        let key = record.key.as_ref().map_or_else(String::new, text);
                        found.insert(record.offset.0, Line { key, value: record.value.as_ref().map(text) });
                    }
                }
            }
            next = batch.header.next_offset();
        }
    }
}

fn append(log: &mut Log, batch: &Appended, codec: Codec, now: Timestamp) -> Result<(), Box<dyn Error>> {
    let epoch = LeaderEpoch(batch.epoch);
    let (bytes, origin) = match batch.kind {
        Kind::Marker { producer, commits } => {
            let marker = EndTxnMarker { is_commit: commits, coordinator_epoch: 0 };
            (marker.batch(ProducerId(producer), ProducerEpoch(batch.producer_epoch), now), AppendOrigin::Coordinator)
        }
        kind => {
            let mut builder = RecordBatchBuilder::new().compression(codec);
            if let Kind::Idempotent(producer) | Kind::Transactional(producer) = kind {
                builder = builder.producer(ProducerId(producer), ProducerEpoch(batch.producer_epoch), batch.sequence);
                builder = builder.transactional(matches!(kind, Kind::Transactional(_)));
            }
            for (key, value) in &batch.records {
                builder.append(now, Some(key.as_bytes()), value.as_deref().map(str::as_bytes));
            }
            (builder.build().expect("built"), AppendOrigin::Client)
        }
    };
    let info = log.append_as_leader(&bytes, epoch, origin, now)?;
    assert_eq!((info.first_offset.0, info.duplicate), (batch.base, false), "{batch:?}");
    Ok(())
}

fn run(seed: u64) {
    let mut world = World::new(seed);
    world.open();
    for _ in 0..STEPS {
        match world.rng.below(20) {
            0 | 1 => world.without_power(),
            2 => world.with_bad_disk(),
            3 => world.with_full_disk(),
            _ => world.step().expect("nothing fails while all is well"),
        }
    }
    world.check();
    world.restart().expect("closed");
}

#[test]
fn a_log_behaves_as_its_model_despite_disk_faults() {
    let number = |name: &str| std::env::var(name).ok().and_then(|text| text.parse::<u64>().ok());
    let seeds = match (number("CRASH_SEED"), number("CRASH_SEEDS")) {
        (Some(seed), _) => seed..seed + 1,
        (None, seeds) => 0..seeds.unwrap_or(SEEDS),
    };
    for seed in seeds {
        let result = std::panic::catch_unwind(|| run(seed));
        assert!(result.is_ok(), "CRASH_SEED={seed} fails");
    }
}
