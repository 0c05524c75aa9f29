//! The journal: what a flush has reported as durable survives a power failure at any point, and a journal that is
//! missing, stale or corrupt is noticed and harms no segment.

use std::error::Error;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use odradek_broker_storage::verify::{self, Finding};
use odradek_broker_storage::{
    AppendOrigin, FlushMethod, Log, LogConfig, LogDirs, LogDirsConfig, ProducerStateConfig, files, format_directory,
};
use odradek_common::fs::{Fs, OpenMode, RealFs, write_file_atomically};
use odradek_common::rng::{Rng, SplitMix64};
use odradek_common::{BrokerId, LeaderEpoch, Offset, TopicPartition, Uuid};
use odradek_records::RecordBatchBuilder;
use odradek_test_disks::{Crash, MemFs, Operation};

use crate::cleaning::{CLEANER, try_clean};
use crate::support::{NOW, TOPIC_ID, read_all};

type Outcome = Result<(), Box<dyn Error>>;

const HALVES: [&str; 2] = ["/logs/journal.0", "/logs/journal.1"];

/// The keys that were appended to a log, by offset, and how many of them a flush has reported as durable.
#[derive(Clone, Debug, Default)]
struct Model {
    keys: Vec<u64>,
    durable: usize,
    is_removing: bool,
}

struct Broker {
    fs: Arc<dyn Fs>,
    path: PathBuf,
    rng: SplitMix64,
    config: Arc<LogConfig>,
    dirs: Option<LogDirs>,
    logs: Vec<Log>,
    models: Vec<Model>,
    epoch: i32,
    entries: usize,
}

impl Broker {
    fn new(fs: Arc<dyn Fs>, path: &Path, partitions: usize, segment_bytes: u32, seed: u64) -> Self {
        let mut rng = SplitMix64::new(seed);
        format_directory(&*fs, path, "cluster", BrokerId(1), &mut rng).expect("formatted");
        let config = LogConfig { write_caching: false, cleanup_compact: true, segment_bytes, ..LogConfig::default() };
        let models = vec![Model::default(); partitions];
        let path = path.to_owned();
        let mut broker = Self {
            fs,
            path,
            rng,
            config: Arc::new(config),
            dirs: None,
            logs: Vec::new(),
            models,
            epoch: 0,
            entries: 0,
        };
        broker.start().expect("started");
        broker
    }

    /// A broker in memory whose logs are linked to the journal.
    fn linked(fs: &MemFs, partitions: usize) -> Self {
        let mut broker = Self::new(Arc::new(fs.clone()), Path::new("/logs"), partitions, 1 << 20, 1);
        broker.write_rounds(1, 10);
        broker
    }

    fn start(&mut self) -> Outcome {
        self.logs.clear();
        self.dirs = None;
        let settings =
            LogDirsConfig { dirs: vec![self.path.clone()], node_id: BrokerId(1), cluster_id: None, open_files_max: 3 };
        let dirs = LogDirs::open(self.fs.clone(), &settings, &mut self.rng)?;
        let mut report = dirs.load_all(|_, _| self.config.clone(), ProducerStateConfig::default(), NOW);
        if let Some((_, error)) = report.failed.pop() {
            return Err(error.into());
        }
        self.dirs = Some(dirs);
        for index in 0..self.models.len() {
            let found = report.logs.extract_if(.., |log| log.partition().partition.0 == index as i32).next();
            let log = found.map_or_else(|| self.create(index), Ok)?;
            self.logs.push(log);
        }
        Ok(())
    }

    fn dirs(&self) -> &LogDirs {
        self.dirs.as_ref().expect("started")
    }

    fn create(&self, index: usize) -> Result<Log, Box<dyn Error>> {
        let name = TopicPartition::new("t", index as i32);
        let made = self.dirs().create(name, TOPIC_ID, None, self.config.clone(), ProducerStateConfig::default(), NOW);
        Ok(made.ok_or("the directory is offline")??)
    }

    fn append(&mut self, index: usize, bytes: usize) -> Outcome {
        let key = self.rng.next_u64();
        let mut batch = RecordBatchBuilder::new();
        batch.append(NOW, Some(&key.to_be_bytes()), Some(&vec![key as u8 | 1; bytes]));
        self.models[index].keys.push(key);
        self.logs[index].append_as_leader(&batch.build()?, LeaderEpoch(self.epoch), AppendOrigin::Client, NOW)?;
        Ok(())
    }

    /// Flushes all logs as a broker's flusher does.
    fn flush(&mut self) -> Outcome {
        let dir = self.logs[0].log_dir().clone();
        let mut round = dir.begin_journal_round();
        let mut journaled = Vec::new();
        let mut others = Vec::new();
        for (index, log) in self.logs.iter_mut().enumerate() {
            match log.flush_method(NOW) {
                FlushMethod::Nothing => {}
                FlushMethod::Files => others.push(index),
                FlushMethod::Journal(entry) => match round.as_mut().and_then(|round| round.add(entry)) {
                    Some(flushed) => journaled.push((index, flushed)),
                    None => others.push(index),
                },
            }
        }
        if round.is_some_and(|round| round.commit()) {
            self.entries += journaled.len();
            journaled.into_iter().for_each(|(index, flushed)| self.logs[index].complete_flush(flushed));
        } else {
            others.extend(journaled.into_iter().map(|(index, _)| index));
        }
        for index in others {
            if let Some(job) = self.logs[index].flush_job(NOW)? {
                self.logs[index].complete_flush(job.run()?);
            }
        }
        for (log, model) in self.logs.iter_mut().zip(&mut self.models) {
            assert_eq!(log.durable_end(), log.log_end());
            log.set_high_watermark(log.log_end());
            model.durable = model.keys.len();
        }
        Ok(())
    }

    fn checkpoint(&self) -> Outcome {
        let dir = self.logs[0].log_dir();
        Ok(if dir.claim_journal_checkpoint() { dir.checkpoint_journal() } else { Ok(()) }?)
    }

    fn write_rounds(&mut self, rounds: usize, bytes: usize) {
        for _ in 0..rounds {
            (0..self.logs.len()).try_for_each(|index| self.append(index, bytes)).expect("appended");
            self.flush().and_then(|()| self.checkpoint()).expect("flushed");
        }
    }

    fn stop(&mut self) -> Outcome {
        self.logs.iter_mut().try_for_each(|log| log.close(NOW))?;
        let dir = self.logs[0].log_dir();
        self.dirs().write_checkpoints(dir, &Vec::from_iter(self.logs.iter().map(Log::checkpoint)))?;
        Ok(self.dirs().write_clean_shutdown(dir, 1)?)
    }

    fn cut_power(&mut self, fs: &MemFs) {
        fs.crash(Crash::PowerLosesAll, &mut self.rng);
        self.start().expect("started");
    }

    fn keys(&self, index: usize) -> Vec<u64> {
        let key = |bytes: &[u8]| u64::from_be_bytes(bytes.try_into().expect("eight bytes"));
        let records = read_all(&self.logs[index], Offset(0));
        records.iter().map(|record| key(record.key.as_deref().expect("a key"))).collect()
    }

    /// Checks that each log has its durable records and only appended ones, and does not doubt it.
    fn check(&mut self) {
        for index in 0..self.logs.len() {
            let keys = self.keys(index);
            let model = &mut self.models[index];
            assert!(keys.len() >= model.durable, "log {index} has {} of {} records", keys.len(), model.durable);
            assert!(model.keys.starts_with(&keys), "log {index} has other records");
            assert!(!self.logs[index].recovery().lacks_journal, "log {index} is reported as incomplete");
            model.keys = keys;
            // Until then, a power failure may bring back what an interrupted truncation or deletion has removed.
            if std::mem::take(&mut model.is_removing) {
                self.logs[index].flush(NOW).expect("flushed");
            }
        }
    }

    fn doubts(&self) -> Vec<bool> {
        self.logs.iter().map(|log| log.recovery().lacks_journal).collect()
    }

    fn step(&mut self) -> Outcome {
        let index = self.rng.below(self.logs.len() as u64) as usize;
        match self.rng.below(100) {
            0..50 => {
                let bytes = if self.rng.below(20) == 0 { 5000 } else { self.rng.below(1500) };
                self.append(index, bytes as usize)?;
            }
            50..80 => self.flush()?,
            80..94 => self.checkpoint()?,
            94..96 => {
                let end = self.models[index].keys.len().saturating_sub(1 + self.rng.below(4) as usize);
                self.models[index].durable = self.models[index].durable.min(end);
                self.models[index].is_removing = true;
                self.logs[index].truncate_to(Offset(end as i64), NOW)?;
                let lines = Vec::from_iter(self.logs.iter().map(Log::checkpoint));
                self.dirs().write_checkpoints(self.logs[0].log_dir(), &lines)?;
                self.logs[index].flush(NOW)?;
                self.models[index].keys.truncate(end);
                self.models[index].is_removing = false;
                self.epoch += 1;
            }
            96..98 => {
                self.flush()?;
                try_clean(&mut self.logs[index], None, CLEANER, NOW)?;
            }
            98 => {
                self.models[index].durable = 0;
                self.models[index].is_removing = true;
                let deleted = self.logs[index].clone().delete(Uuid(self.rng.bytes16())).map_err(|(_, error)| error)?;
                self.logs[index].log_dir().check()?;
                self.models[index] = Model::default();
                deleted.run()?;
                self.logs[index] = self.create(index)?;
            }
            _ => {
                self.stop()?;
                self.start()?;
            }
        }
        Ok(())
    }
}

fn is_segment(path: &Path) -> bool {
    path.extension().is_some_and(|extension| extension == "log")
}

fn journal_files(fs: &MemFs) -> Vec<PathBuf> {
    fs.files().into_iter().filter(|path| path.to_string_lossy().contains("journal")).collect()
}

#[test]
fn durable_records_survive_a_power_failure_during_any_operation_and_during_the_replay() {
    let mut entries = 0;
    for seed in 0..if std::env::var_os("ODRADEK_LONG").is_some() { 1000 } else { 40 } {
        println!("seed {seed}");
        let fs = MemFs::new();
        let mut rng = SplitMix64::new(seed);
        let segment_bytes = [20_000, 1 << 20][seed as usize % 2];
        let mut broker = Broker::new(Arc::new(fs.clone()), Path::new("/logs"), 3, segment_bytes, seed);
        for _ in 0..6 {
            fs.power_off_after(rng.below(500));
            while broker.step().is_ok() {}
            loop {
                fs.crash([Crash::Process, Crash::PowerLosesAll, Crash::PowerTears][rng.below(3) as usize], &mut rng);
                if rng.below(2) == 0 {
                    break;
                }
                fs.power_off_after(rng.below(25));
                let _ = broker.start();
            }
            broker.start().expect("started");
            broker.check();
        }
        entries += broker.entries;
    }
    assert!(entries > 2000, "only {entries} flushes went through the journal");
}

#[test]
fn a_round_is_one_write_and_one_sync_for_any_number_of_logs() {
    for partitions in [1, 80] {
        let fs = MemFs::new();
        let mut broker = Broker::linked(&fs, partitions);
        // The journal grows during its first lap.
        broker.write_rounds(20 + 200 / partitions, 10);
        broker.entries = 0;
        (0..partitions).for_each(|index| broker.append(index, 10).expect("appended"));
        let before = fs.mutations();
        broker.flush().expect("flushed");
        assert_eq!((fs.mutations() - before, broker.entries), (2, partitions));
        broker.cut_power(&fs);
        broker.check();
    }
}

#[test]
fn the_journal_is_reused_and_a_full_one_leaves_the_flushes_to_the_files() {
    let fs = MemFs::new();
    let mut broker = Broker::linked(&fs, 2);
    broker.write_rounds(500, 500);
    assert_eq!(broker.entries, 1000);
    assert!(HALVES.iter().all(|half| fs.len(Path::new(half)).expect("there") <= 40 << 10));

    for _ in 0..200 {
        broker.append(0, 500).and_then(|()| broker.flush()).expect("flushed without a checkpoint");
    }
    assert!(broker.entries < 1100, "{} entries", broker.entries);
    broker.cut_power(&fs);
    broker.check();
}

#[test]
fn a_full_disk_stops_no_flush_and_no_start() {
    let fs = MemFs::new();
    let mut broker = Broker::linked(&fs, 1);
    for _ in 0..20 {
        broker.append(0, 1000).expect("appended");
        fs.set_capacity(Some(0));
        broker.flush().expect("flushed");
        fs.set_capacity(None);
    }

    // A file system with copy-on-write refuses every write, but has lost nothing if only the process was killed.
    fs.crash(Crash::Process, &mut SplitMix64::new(1));
    fs.set_fault(Some(Box::new(|operation, path| {
        (matches!(operation, Operation::Write { .. }) && is_segment(path)).then(|| io::ErrorKind::StorageFull.into())
    })));
    broker.start().expect("started");
    fs.set_fault(None);
    broker.cut_power(&fs);
    broker.check();
}

#[test]
fn the_journal_is_kept_while_a_log_is_inaccessible_after_a_power_failure() {
    for locked in ["/logs/t-0", "/logs/t-0/00000000000000000000.log"] {
        let fs = MemFs::new();
        let mut broker = Broker::linked(&fs, 2);
        broker.dirs().record_registration(true);
        broker.write_rounds(3, 10);
        fs.crash(Crash::PowerLosesAll, &mut SplitMix64::new(1));
        fs.set_fault(Some(Box::new(move |_, path| {
            (path == Path::new(locked)).then(|| io::ErrorKind::PermissionDenied.into())
        })));
        let error = broker.start().expect_err("refused").to_string();
        assert!(error.contains(locked) && error.contains("only in the journal"), "{error}");

        fs.set_fault(None);
        broker.cut_power(&fs);
        broker.check();
    }
}

#[test]
fn a_checkpoint_line_proves_a_loss_only_if_no_directory_of_that_name_is_left() {
    let fs = MemFs::new();
    let mut broker = Broker::linked(&fs, 3);
    broker.dirs().record_registration(true);
    let dir = broker.logs[0].log_dir().clone();
    broker.write_rounds(1, 10);
    broker.dirs().write_checkpoints(&dir, &Vec::from_iter(broker.logs.iter().map(Log::checkpoint))).expect("written");
    fs.rename(Path::new("/logs/t-1"), Path::new(&format!("/logs/t-1.{:032x}-delete", 1))).expect("deleted");
    fs.rename(Path::new("/logs/t-2"), Path::new("/logs/elsewhere")).expect("lost");
    fs.sync_dir(&broker.path).expect("synced");

    fs.crash(Crash::PowerLosesAll, &mut SplitMix64::new(1));
    let config =
        LogDirsConfig { dirs: vec![broker.path.clone()], node_id: BrokerId(1), cluster_id: None, open_files_max: 3 };
    drop((broker, dir));
    let dirs = LogDirs::open(Arc::new(fs), &config, &mut SplitMix64::new(2)).expect("opened");
    assert_eq!(dirs.used_before_power_failure(), Some([TopicPartition::new("t", 2)].into()));
}

#[test]
fn the_start_of_a_shutdown_survives_a_power_failure_until_the_next_registration() {
    let fs = MemFs::new();
    let mut broker = Broker::linked(&fs, 1);
    for is_leaving in [true, false] {
        broker.dirs().record_registration(true);
        if is_leaving {
            broker.dirs().record_leaving();
        }
        broker.cut_power(&fs);
        let run = broker.dirs().last_run().expect("stored");
        assert_eq!((run.had_durable_default, run.was_leaving), (true, is_leaving));
    }
}

#[test]
fn a_copied_directory_is_synced_before_it_takes_records() {
    let fs = MemFs::new();
    let mut broker = Broker::linked(&fs, 1);
    broker.stop().expect("stopped");
    let path = Path::new("/logs/meta.properties");
    let content = fs.content(path).expect("there");
    fs.remove_file(path).and_then(|()| fs.sync_dir(&broker.path)).expect("removed");
    let copy = fs.open(path, OpenMode::Create).expect("created");
    copy.write_all_at(&[io::IoSlice::new(&content)], 0).expect("copied");

    broker.start().expect("started");
    broker.dirs().sync_copied_files();
    broker.write_rounds(3, 10);
    broker.cut_power(&fs);
    broker.check();
}

#[test]
fn a_clean_shutdown_leaves_no_journal_and_tools_mention_that_of_a_crash() {
    let fs = MemFs::new();
    let mut broker = Broker::linked(&fs, 1);
    broker.write_rounds(3, 10);
    let mut is_mentioned = false;
    let mut sink = |finding| is_mentioned |= matches!(finding, Finding::Note { what, .. } if what == files::JOURNALED);
    verify::log_dir(&fs, Path::new("/logs"), Default::default(), &mut sink).expect("verified");
    assert!(is_mentioned);

    broker.stop().expect("stopped");
    fs.crash(Crash::PowerLosesAll, &mut SplitMix64::new(1));
    assert_eq!(journal_files(&fs), [] as [PathBuf; 0]);
    broker.start().expect("started");
    broker.check();
}

#[test]
fn a_log_without_its_whole_journal_is_reported_until_that_is_acknowledged() {
    for damage in ["missing", "one half missing", "of an earlier run", "a flipped bit", "an older segment"] {
        let fs = MemFs::new();
        let mut broker = Broker::linked(&fs, 1);
        let earlier = HALVES.map(|half| fs.content(Path::new(half)).expect("there"));
        broker.cut_power(&fs);
        broker.write_rounds(5, 10);
        fs.crash(Crash::PowerLosesAll, &mut SplitMix64::new(1));

        let segment = Path::new("/logs/t-0/00000000000000000000.log");
        let [first, second] = HALVES.map(Path::new);
        match damage {
            "missing" => fs.remove_file(first).and_then(|()| fs.remove_file(second)),
            "one half missing" => fs.remove_file(second),
            "of an earlier run" => write_file_atomically(&fs, first, &earlier[0]),
            "a flipped bit" => fs.corrupt(first, |bytes| bytes[2 * 512 + 70] ^= 1),
            _ => fs.corrupt(segment, Vec::clear),
        }
        .expect("damaged");

        for _ in 0..2 {
            broker.start().expect("started");
            assert_eq!(broker.doubts(), [true], "{damage}");
            assert!(broker.models[0].keys.starts_with(&broker.keys(0)), "{damage}");
        }
        broker.logs[0].forget_missing_journal().expect("removed");
        broker.cut_power(&fs);
        assert_eq!(broker.doubts(), [false], "{damage}");
    }
}

#[test]
fn a_journal_that_an_older_release_has_ignored_is_not_replayed() {
    let fs = MemFs::new();
    let mut broker = Broker::linked(&fs, 1);
    broker.write_rounds(5, 10);
    fs.crash(Crash::PowerLosesAll, &mut SplitMix64::new(1));

    // Release 0.6.0 removes the `.tmp` files of a log, and continues at the end that it finds.
    let halves = HALVES.map(|half| fs.content(Path::new(half)).expect("there"));
    journal_files(&fs).iter().for_each(|path| fs.remove_file(path).expect("removed"));
    broker.config = Arc::new(LogConfig { write_caching: true, ..LogConfig::clone(&broker.config) });
    broker.start().expect("started");
    broker.models[0].keys.truncate(1);
    broker.write_rounds(3, 20);
    for (half, bytes) in HALVES.iter().zip(&halves) {
        write_file_atomically(&fs, Path::new(half), bytes).expect("written");
    }

    broker.start().expect("started");
    assert_eq!(broker.keys(0).len(), 4);
    broker.check();
}

#[test]
fn a_segment_whose_sync_fails_is_restored_from_the_journal() {
    let fs = MemFs::new();
    let mut broker = Broker::linked(&fs, 1);
    fs.set_fault(Some(Box::new(|operation, path| {
        (operation == Operation::Sync && is_segment(path)).then(|| io::Error::other("EIO"))
    })));
    while broker.append(0, 500).and_then(|()| broker.flush()).and_then(|()| broker.checkpoint()).is_ok() {}
    assert!(broker.entries > 30 && broker.dirs().has_failed());

    // The page cache still shows the bytes that it has failed to write.
    fs.set_fault(None);
    fs.crash(Crash::Process, &mut SplitMix64::new(1));
    broker.start().expect("started");
    broker.cut_power(&fs);
    broker.check();
}

#[test]
fn a_real_file_system_takes_frames_of_any_length() {
    // The usual temporary directory may be in memory, where there is no journal.
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a temporary directory");
    let mut broker = Broker::new(Arc::new(RealFs), dir.path(), 2, 1 << 30, 1);
    broker.write_rounds(1, 10);
    let segment = dir.path().join("t-0/00000000000000000000.log");
    let synced = std::fs::metadata(&segment).expect("there").len();
    for bytes in [0, 431, 4096, 100_000, 100_000, 7] {
        broker.write_rounds(1, bytes);
    }
    if broker.logs[0].log_dir().has_journal() {
        assert_eq!(broker.entries, 12);
        std::fs::File::options().write(true).open(&segment).and_then(|file| file.set_len(synced)).expect("truncated");
    }
    broker.start().expect("started");
    broker.check();
}
