//! A log whose files have a flipped bit, have lost their end or cannot be read is either complete or refused, and stays as it was.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use odradek_common::fs::{File, FileLayer, Fs, FsLayer, OpenMode, RealFs};
use odradek_common::rng::{Rng, SplitMix64};
use odradek_controller::raft::LogStoreKind;
use odradek_controller::raft::log_store::{LogChange, Recovered};
use odradek_controller::raft::types::{Entry, Vote, log_id};

use crate::storage::{CACHE_BYTES, STORES, entry, open, real_fs};

const TRIALS: u64 = 200;
const BLOCK_BYTES: usize = 4096;

/// The files of a store's directory, by name.
type Files = BTreeMap<PathBuf, Vec<u8>>;

fn read_files(dir: &Path) -> Files {
    let paths = std::fs::read_dir(dir.join("log")).expect("listed").map(|entry| entry.expect("listed").path());
    let files = paths.filter(|path| path.is_file());
    files.map(|path| (path.file_name().expect("a name").into(), std::fs::read(&path).expect("read"))).collect()
}

fn write_files(files: &Files) -> tempfile::TempDir {
    let dir = tempfile::tempdir().expect("a directory");
    std::fs::create_dir(dir.path().join("log")).expect("created");
    for (name, bytes) in files {
        std::fs::write(dir.path().join("log").join(name), bytes).expect("written");
    }
    dir
}

/// A log of 2,500 entries after restarts, truncations, votes and a purge.
struct SampleLog {
    files: Files,
    recovered: Recovered,
    entries: Vec<Entry>,
}

impl SampleLog {
    fn write(kind: LogStoreKind) -> Self {
        let dir = tempfile::tempdir().expect("a directory");
        for term in 1..=5 {
            let (store, recovered) = open(dir.path(), kind);
            let from = recovered.last.map_or(0, |last| last.index - 3);
            store
                .write(&[LogChange::Vote(Vote::new_committed(term, 1)), LogChange::Truncate { from }])
                .expect("written");
            let entries: Vec<Entry> =
                (from..term * 500).map(|index| entry(term, index, 50 + index as usize % 300)).collect();
            for group in entries.chunks(20) {
                store.write(&[LogChange::Append(group.to_vec())]).expect("written");
            }
            if term == 2 {
                store.write(&[LogChange::Purge { upto: log_id(1, 99) }]).expect("written");
            }
        }
        drop(RealFs.lock_when_free(&dir.path().join("log/db")));

        let files = read_files(dir.path());
        let (store, recovered) = open(dir.path(), kind);
        let entries = store.read(100..2500).expect("read");
        Self { files, recovered, entries }
    }

    /// Returns true if the log is refused. Otherwise it must be complete, and must accept writes.
    fn is_refused(&self, kind: LogStoreKind, files: &Files, what: &str) -> bool {
        let dir = write_files(files);
        let checked = kind.check(&real_fs(), &dir.path().join("log"), CACHE_BYTES);
        assert!(read_files(dir.path()) == *files, "{what}: the check has changed the files");
        assert_eq!(std::fs::read_dir(dir.path()).expect("listed").count(), 1, "{what}: a copy is left");
        if let Err(error) = checked {
            assert!(error.to_string().contains(&*dir.path().join("log").to_string_lossy()), "{what}: {error}");
            return true;
        }

        let (store, recovered) = open(dir.path(), kind);
        assert_eq!(recovered, self.recovered, "{what}");
        assert!(store.read(recovered.indexes()).expect(what) == self.entries, "{what}: other entries");
        let changes = [LogChange::Append(vec![entry(5, 2500, 10)]), LogChange::Purge { upto: log_id(5, 2400) }];
        store.write(&changes).expect(what);
        false
    }
}

/// Flips a bit or truncates a file. Three of four trials hit the largest file, and all avoid sled's unused zeros.
fn corrupt(files: &mut Files, rng: &mut SplitMix64) -> String {
    let mut candidates: Vec<_> = files.iter_mut().filter(|(_, bytes)| !bytes.is_empty()).collect();
    candidates.sort_by_key(|(_, bytes)| std::cmp::Reverse(bytes.len()));
    let chosen = if rng.below(4) == 0 { rng.below(candidates.len() as u64) as usize } else { 0 };
    let (name, bytes) = candidates.swap_remove(chosen);
    let mut position = rng.below(bytes.len() as u64) as usize;
    while bytes[position..].iter().take(64).all(|byte| *byte == 0) {
        position = rng.below(bytes.len() as u64) as usize;
    }

    if rng.below(4) == 0 {
        bytes.truncate(position);
        format!("{} truncated to {position} bytes", name.display())
    } else {
        bytes[position] ^= 1 << rng.below(8);
        format!("a bit of byte {position} of {}", name.display())
    }
}

#[test]
fn flipped_bits_and_truncations_are_harmless_or_refused() {
    let trials = if std::env::var_os("ODRADEK_LONG").is_some() { 10 * TRIALS } else { TRIALS };
    for kind in STORES {
        let log = SampleLog::write(kind);
        let mut refusals = 0;
        for seed in 0..trials {
            let mut files = log.files.clone();
            let fault = corrupt(&mut files, &mut SplitMix64::new(seed));
            refusals += u64::from(log.is_refused(kind, &files, &format!("{kind:?}, seed {seed}, {fault}")));
        }
        println!("{kind:?}: {refusals} of {trials} refused, the others harmless");
        assert!(refusals > trials / 4, "{kind:?}: only {refusals} faults have hit the log");
    }
}

#[test]
fn a_missing_file_is_harmless_or_refused() {
    for kind in STORES {
        let log = SampleLog::write(kind);
        assert!(!log.is_refused(kind, &log.files, "no fault"));
        for name in log.files.keys() {
            let mut files = log.files.clone();
            files.remove(name);
            let is_refused = log.is_refused(kind, &files, &format!("{kind:?} without {}", name.display()));
            // Earlier releases do not write this file.
            assert!(!is_refused || name != Path::new("durable-end"));
        }
    }
}

#[test]
fn the_loss_of_only_the_last_group_is_refused() {
    let last_groups = [
        vec![LogChange::Vote(Vote::new(2, 1))],
        vec![LogChange::Vote(Vote::new_committed(1, 1))],
        vec![LogChange::Append(vec![entry(1, 3, 10)])],
        vec![LogChange::Truncate { from: 2 }, LogChange::Append(vec![entry(2, 2, 10)])],
        vec![LogChange::Purge { upto: log_id(1, 7) }],
    ];
    for kind in STORES {
        for group in &last_groups {
            let dir = tempfile::tempdir().expect("a directory");
            let (store, _) = open(dir.path(), kind);
            let entries = (0..3).map(|index| entry(1, index, 10)).collect();
            store.write(&[LogChange::Vote(Vote::new(1, 1)), LogChange::Append(entries)]).expect("written");
            let mut files = read_files(dir.path());
            store.write(group).expect("written");
            files.extend(read_files(dir.path()).remove_entry(Path::new("durable-end")));

            let shortened = write_files(&files);
            let error = kind.check(&real_fs(), &shortened.path().join("log"), CACHE_BYTES).expect_err("refused");
            assert!(error.to_string().contains("it had reached log end offset"), "{kind:?}, {group:?}: {error}");
        }
    }
}

#[test]
fn the_copy_of_an_interrupted_check_is_ignored() {
    let log = SampleLog::write(LogStoreKind::Sled);
    let dir = write_files(&log.files);
    std::fs::create_dir(dir.path().join("log.check")).expect("created");
    std::fs::write(dir.path().join("log.check/db"), "half of a copy").expect("written");
    assert_eq!(open(dir.path(), LogStoreKind::Sled).1, log.recovered);
    assert!(!dir.path().join("log.check").exists());
}

/// Fails all reads of one block of one file with EIO.
#[derive(Debug)]
struct BadBlockFs {
    path: PathBuf,
    block: u64,
}

#[derive(Debug)]
struct BadBlockFile {
    file: Arc<dyn File>,
    block: u64,
}

impl FsLayer for BadBlockFs {
    fn beneath(&self) -> &dyn Fs {
        &RealFs
    }

    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn File>> {
        let file = RealFs.open(path, mode)?;
        Ok(if path == self.path { Arc::new(BadBlockFile { file, block: self.block }) } else { file })
    }
}

impl FileLayer for BadBlockFile {
    fn beneath(&self) -> &dyn File {
        &*self.file
    }

    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        let start = self.block * BLOCK_BYTES as u64;
        if offset < start + BLOCK_BYTES as u64 && start < offset + buffer.len() as u64 {
            return Err(io::Error::from_raw_os_error(libc::EIO));
        }
        self.file.read_at(buffer, offset)
    }
}

#[test]
fn an_unreadable_block_is_refused_with_the_name_of_its_file() {
    for kind in STORES {
        let log = SampleLog::write(kind);
        let dir = write_files(&log.files);
        for (name, bytes) in log.files.iter().filter(|(_, bytes)| !bytes.is_empty()) {
            let path = dir.path().join("log").join(name);
            let fs: Arc<dyn Fs> =
                Arc::new(BadBlockFs { path: path.clone(), block: (bytes.len() / 2 / BLOCK_BYTES) as u64 });
            let error = kind.check(&fs, &dir.path().join("log"), CACHE_BYTES).expect_err("refused").to_string();
            assert!(error.contains(&*path.to_string_lossy()) && error.contains("Input/output error"), "{error}");
            assert!(read_files(dir.path()) == log.files, "{kind:?}, {name:?}: the check has changed the files");
        }
    }
}

#[test]
fn an_entry_that_changes_on_disk_while_the_log_is_open_is_never_returned() {
    for kind in STORES {
        let dir = tempfile::tempdir().expect("a directory");
        let (store, _) = open(dir.path(), kind);
        // More than sled caches.
        let entries: Vec<Entry> = (0..200).map(|index| entry(1, index, 30_000)).collect();
        for group in entries.chunks(10) {
            store.write(&[LogChange::Append(group.to_vec())]).expect("written");
        }

        for (name, mut bytes) in read_files(dir.path()) {
            // The payload of entry 7 consists of sevens.
            for sevens in bytes.as_chunks_mut::<64>().0.iter_mut().filter(|chunk| chunk.iter().all(|byte| *byte == 7)) {
                sevens[0] ^= 1;
            }
            let file = RealFs.open(&dir.path().join("log").join(name), OpenMode::ReadWrite).expect("opened");
            file.write_all_at(&[io::IoSlice::new(&bytes)], 0).expect("written");
        }
        match store.read(7..8) {
            Ok(read) => assert!(kind == LogStoreKind::Sled && read == entries[7..8], "{kind:?}: a changed entry"),
            Err(error) => assert!(error.to_string().contains("Start the controller again"), "{kind:?}: {error}"),
        }
    }
}
