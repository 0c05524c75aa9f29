//! Both log stores and the state machine: openraft's own suite for them, restarts, and the use of disk space.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use odradek_common::fs::{DirEntry, Fs, RealFs};
use odradek_controller::raft::LogStoreKind;
use odradek_controller::raft::log_store::{LogChange, LogStore, RaftLog, Recovered};
use odradek_controller::raft::segment_store::SegmentStore;
use odradek_controller::raft::sled_store::SledStore;
use odradek_controller::raft::snapshot::{self, SnapshotFile, StoredSnapshot};
use odradek_controller::raft::state_machine::StateMachine;
use odradek_controller::raft::types::{EncodedBatch, Entry, SnapshotMeta, TypeConfig, Vote, log_id};
use odradek_node::World;
use openraft::testing::log::{StoreBuilder, Suite};
use openraft::{EntryPayload, RaftLogReader, StorageError};

pub const STORES: [LogStoreKind; 2] = [LogStoreKind::Sled, LogStoreKind::Segments];
pub const CACHE_BYTES: u64 = 1 << 20;

struct Builder(LogStoreKind);

fn store_error(error: std::io::Error) -> StorageError<TypeConfig> {
    StorageError::read(openraft::errors::ErrorSource::from_error(&error))
}

impl StoreBuilder<TypeConfig, RaftLog, StateMachine, tempfile::TempDir> for Builder {
    async fn build(&self) -> Result<(tempfile::TempDir, RaftLog, StateMachine), StorageError<TypeConfig>> {
        let dir = tempfile::tempdir().expect("a directory");
        let world = World::real();
        let (store, recovered) = open(dir.path(), self.0);
        let log = RaftLog::new(world.clone(), store, recovered);
        let machine = StateMachine::open(world, dir.path().join("snapshots")).await.map_err(store_error)?;
        Ok((dir, log, machine))
    }
}

pub fn real_fs() -> Arc<dyn Fs> {
    Arc::new(RealFs)
}

/// Checks and opens the log in `dir/log`, as a start does.
pub fn open(dir: &Path, kind: LogStoreKind) -> (Arc<dyn LogStore>, Recovered) {
    let checked = kind.check(&real_fs(), &dir.join("log"), CACHE_BYTES).expect("complete");
    let (store, recovered) = kind.open(&real_fs(), &dir.join("log"), CACHE_BYTES).expect("opened");
    assert_eq!(checked.recovered, recovered);
    (Arc::new(store), recovered)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn openrafts_storage_suite_passes_on_sled() {
    Suite::test_all(Builder(LogStoreKind::Sled)).await.expect("passed");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn openrafts_storage_suite_passes_on_segments() {
    Suite::test_all(Builder(LogStoreKind::Segments)).await.expect("passed");
}

pub fn entry(term: u64, index: u64, bytes: usize) -> Entry {
    let payload = EntryPayload::Normal(EncodedBatch(vec![index as u8; bytes].into()));
    Entry { log_id: log_id(term, index), payload }
}

#[test]
fn what_was_written_is_there_after_a_restart() {
    for kind in STORES {
        let dir = tempfile::tempdir().expect("a directory");
        let entries: Vec<Entry> = (0..40).map(|index| entry(1, index, index as usize * 3000)).collect();
        let vote = Vote::new_committed(7, 2);
        let (store, _) = open(dir.path(), kind);
        store.write(&[LogChange::Append(entries.clone()), LogChange::Vote(Vote::new(6, 1))]).expect("written");
        store.write(&[LogChange::Truncate { from: 30 }, LogChange::Append(vec![entry(2, 30, 5)])]).expect("written");
        store.write(&[LogChange::Purge { upto: log_id(1, 9) }, LogChange::Vote(vote)]).expect("written");
        store.write(&[LogChange::Committed(log_id(1, 20))]).expect("written");
        drop(store);
        let (store, recovered) = open(dir.path(), kind);
        assert_eq!(recovered.vote, Some(vote));
        assert_eq!(recovered.purged, Some(log_id(1, 9)));
        assert_eq!(recovered.committed, Some(log_id(1, 20)));
        assert_eq!(recovered.last, Some(log_id(2, 30)));
        assert_eq!(store.read(10..30).expect("read"), entries[10..30]);
        assert_eq!(store.read(30..31).expect("read"), [entry(2, 30, 5)]);
        assert!(store.read(9..11).is_err(), "purged");
        assert!(store.read(30..32).is_err(), "not there yet");
        // A snapshot from the leader reaches further than the log.
        store
            .write(&[LogChange::Purge { upto: log_id(3, 100) }, LogChange::Append(vec![entry(3, 101, 1)])])
            .expect("written");
        drop(store);
        let (store, recovered) = open(dir.path(), kind);
        assert_eq!((recovered.purged, recovered.last), (Some(log_id(3, 100)), Some(log_id(3, 101))));
        assert_eq!(store.read(101..102).expect("read"), [entry(3, 101, 1)]);
    }
}

#[test]
fn sleds_file_shrinks_when_most_of_it_is_purged() {
    const MIB: u64 = 1024 * 1024;
    let dir = tempfile::tempdir().expect("a directory");
    let path = dir.path().join("log");
    let length = || std::fs::metadata(path.join("db")).expect("there").len();
    let open = |above| SledStore::open_to_shrink(Arc::new(RealFs), &path, MIB, above).expect("opened");
    let (store, _) = open(4 * MIB);
    let vote = Vote::new(5, 3);
    store.write(&[LogChange::Vote(vote)]).expect("written");
    let entries: Vec<Entry> = (0..200).map(|index| entry(1, index, 50_000)).collect();
    for entry in &entries {
        store.write(&[LogChange::Append(vec![entry.clone()])]).expect("written");
    }
    let before = length();
    assert!(before > 8 * MIB, "{before}");
    store.write(&[LogChange::Purge { upto: log_id(1, 197) }]).expect("written");
    assert!(length() < 2 * MIB, "{} of {before}", length());
    assert_eq!(store.read(198..200).expect("read"), entries[198..]);
    store.write(&[LogChange::Append(vec![entry(2, 200, 5)])]).expect("written");
    drop(store);
    let names = std::fs::read_dir(dir.path()).expect("listed").map(|entry| entry.expect("listed").file_name());
    assert_eq!(names.collect::<Vec<_>>(), ["log"], "nothing is left over");
    drop(RealFs.lock_when_free(&path.join("db")).expect("closed"));
    let (store, recovered) = open(4 * MIB);
    assert_eq!((recovered.vote, recovered.purged), (Some(vote), Some(log_id(1, 197))));
    assert_eq!((recovered.first, recovered.last), (Some(198), Some(log_id(2, 200))));
    assert_eq!(store.read(200..201).expect("read"), [entry(2, 200, 5)]);
}

/// A sync needs the file system's journal if the file has grown.
#[test]
fn sled_purges_many_entries_in_several_batches() {
    let dir = tempfile::tempdir().expect("a directory");
    let entries: Vec<Entry> =
        (0..1_000).map(|index| entry(1, index, if index % 100 == 0 { 50_000 } else { 5 })).collect();
    open(dir.path(), LogStoreKind::Sled).0.write(&[LogChange::Append(entries.clone())]).expect("written");

    // The second purge reaches beyond the log's end, as after a received snapshot.
    for (upto, first) in [(log_id(1, 600), Some(601)), (log_id(2, 5_000), None)] {
        open(dir.path(), LogStoreKind::Sled).0.write(&[LogChange::Purge { upto }]).expect("written");
        let (store, recovered) = open(dir.path(), LogStoreKind::Sled);
        assert_eq!((recovered.purged, recovered.first), (Some(upto), first));
        if first.is_some() {
            assert_eq!(store.read(601..1_000).expect("read"), entries[601..]);
        }
    }
}

#[test]
fn sled_overwrites_blocks_that_were_written_in_advance() {
    let dir = tempfile::tempdir().expect("a directory");
    let path = dir.path().join("log/db");
    let status = || std::fs::metadata(&path).expect("there");
    let entries: Vec<Entry> = (0..300).map(|index| entry(1, index, 2_000)).collect();
    let mut growths = 0;
    for some in entries.chunks(100) {
        let (store, _) = open(dir.path(), LogStoreKind::Sled);
        for entry in some {
            let before = status().len();
            store.write(&[LogChange::Append(vec![entry.clone()])]).expect("written");
            growths += u64::from(status().len() > before);
        }
        drop(store);
        drop(RealFs.lock_when_free(&path).expect("closed"));
    }
    assert!(growths <= 20, "the file grew with {growths} of 300 groups");
    assert_eq!(open(dir.path(), LogStoreKind::Sled).0.read(0..300).expect("read"), entries);
}

#[test]
fn segments_are_dropped_when_all_in_them_is_purged() {
    let dir = tempfile::tempdir().expect("a directory");
    let (store, _) = open(dir.path(), LogStoreKind::Segments);
    let vote = Vote::new(5, 3);
    store.write(&[LogChange::Vote(vote)]).expect("written");
    for index in 0..12u64 {
        store.write(&[LogChange::Append(vec![entry(1, index, 1024 * 1024)])]).expect("written");
    }
    let is_segment = |entry: &&DirEntry| entry.name.ends_with(".raftlog");
    let files = || RealFs.read_dir(&dir.path().join("log")).expect("listed").iter().filter(is_segment).count();
    assert_eq!(files(), 3);
    store.write(&[LogChange::Purge { upto: log_id(1, 8) }]).expect("written");
    assert_eq!(files(), 2, "entries 9 to 11, and the purge itself");
    drop(store);
    let (store, recovered) = open(dir.path(), LogStoreKind::Segments);
    assert_eq!((recovered.vote, recovered.purged), (Some(vote), Some(log_id(1, 8))));
    assert_eq!(store.read(9..12).expect("read").len(), 3);
}

/// The first segment that remains begins with an earlier purge, which does not reach its entries.
#[test]
fn a_log_opens_after_purges_that_span_files() {
    for kind in STORES {
        let dir = tempfile::tempdir().expect("a directory");
        let (store, _) = open(dir.path(), kind);
        for index in 0..7 {
            store.write(&[LogChange::Append(vec![entry(1, index, 1 << 20)])]).expect("written");
            if index == 1 || index == 6 {
                store.write(&[LogChange::Purge { upto: log_id(1, index - 1) }]).expect("written");
            }
        }
        drop(store);
        assert_eq!(open(dir.path(), kind).1.indexes(), 6..7, "{kind:?}");
    }
}

/// Cuts the last segment anywhere, and flips any bit of it: whole groups survive, or the store refuses to open. This is all that
/// protects the groups that `durable-end` lacks after a power failure.
#[test]
fn a_torn_tail_is_cut_and_damage_is_refused() {
    let dir = tempfile::tempdir().expect("a directory");
    let (store, _) = open(dir.path(), LogStoreKind::Segments);
    for index in 0..4u64 {
        store
            .write(&[LogChange::Append(vec![entry(1, index, 10)]), LogChange::Vote(Vote::new(index, 1))])
            .expect("written");
    }
    drop(store);
    let path = dir.path().join("log").join(format!("{:020}.raftlog", 0));
    let whole = std::fs::read(&path).expect("read");
    let reopen = |bytes: &[u8]| {
        let dir = tempfile::tempdir().expect("a directory");
        std::fs::create_dir(dir.path().join("log")).expect("made");
        std::fs::write(dir.path().join("log").join(format!("{:020}.raftlog", 0)), bytes).expect("written");
        let opened = SegmentStore::open(Arc::new(RealFs), &dir.path().join("log"));
        opened.map(|(store, recovered)| {
            // Whatever is left can be written to.
            let next = recovered.last.map_or(0, |last| last.index + 1);
            store.write(&[LogChange::Append(vec![entry(9, next, 1)])]).expect("written");
            recovered
        })
    };
    let mut lasts = Vec::new();
    for length in 0..=whole.len() {
        let recovered = reopen(&whole[..length]).unwrap_or_else(|error| panic!("cut at {length}: {error}"));
        assert_eq!(recovered.last.map(|id| id.index), recovered.vote.map(|vote| vote.leader_id.term));
        lasts.push(recovered.last.map_or(-1, |id| id.index as i64));
    }
    assert!(lasts.is_sorted() && lasts.last() == Some(&3));
    // The last group too was acknowledged: to cut it off for a flipped bit would be to forget a vote.
    for bit in 0..whole.len() * 8 {
        let mut bytes = whole.clone();
        bytes[bit / 8] ^= 1 << (bit % 8);
        let error = reopen(&bytes).err().unwrap_or_else(|| panic!("bit {bit} of {} was not missed", whole.len() * 8));
        assert_eq!(error.kind(), std::io::ErrorKind::InvalidData, "bit {bit}");
    }
    // Sectors that never reached the disk are zeros.
    let mut large = whole.clone();
    let (store, _) = open(dir.path(), LogStoreKind::Segments);
    store.write(&[LogChange::Append(vec![entry(1, 4, 2000)])]).expect("written");
    drop(store);
    let written = std::fs::read(&path).expect("read");
    large.extend(&written[whole.len()..]);
    for sector in large.len().div_ceil(512) - 3..large.len().div_ceil(512) {
        let mut bytes = large.clone();
        bytes[(sector * 512).max(whole.len())..((sector + 1) * 512).min(large.len())].fill(0);
        let recovered = reopen(&bytes).expect("a torn tail is cut");
        assert_eq!(recovered.last, Some(log_id(1, 3)), "sector {sector}");
    }
}

/// Counts the entries that are read.
struct CountingStore(Arc<dyn LogStore>, AtomicU64);

impl LogStore for CountingStore {
    fn write(&self, changes: &[LogChange]) -> std::io::Result<()> {
        self.0.write(changes)
    }

    fn read(&self, range: std::ops::Range<u64>) -> std::io::Result<Vec<Entry>> {
        self.1.fetch_add(range.end - range.start, Ordering::Relaxed);
        self.0.read(range)
    }
}

#[tokio::test]
async fn large_entries_are_read_once_each() {
    for kind in STORES {
        let dir = tempfile::tempdir().expect("a directory");
        let entries: Vec<_> = (0..6).map(|index| entry(1, index, 1 << 20)).collect();
        open(dir.path(), kind).0.write(&[LogChange::Append(entries.clone())]).expect("written");
        let (store, recovered) = open(dir.path(), kind);
        let store = Arc::new(CountingStore(store, AtomicU64::new(0)));
        let mut log = RaftLog::new(World::real(), store.clone(), recovered);
        for (index, entry) in (0..).zip(&entries) {
            assert_eq!(log.limited_get_log_entries(index, 6).await.expect("read"), std::slice::from_ref(entry));
        }
        assert_eq!(store.1.load(Ordering::Relaxed), 6);
        assert_eq!(log.try_get_log_entries(0..6).await.expect("read"), entries);
    }
}

/// Stores an empty file as the snapshot at `index`.
fn store_snapshot(fs: &dyn Fs, dir: &Path, index: u64) -> std::io::Result<StoredSnapshot> {
    let (file, path) = snapshot::begin(&RealFs, dir, "received")?;
    RealFs.remove_file(&path)?;
    let meta = SnapshotMeta { last_log_id: Some(log_id(1, index)), last_membership: Default::default() };
    snapshot::copy(fs, dir, &meta, &SnapshotFile { path, file, length: 0 })
}

/// Finishes the snapshot at this index right after a directory was listed.
#[derive(Debug)]
struct OvertakingFs(u64);

impl odradek_common::fs::FsLayer for OvertakingFs {
    fn beneath(&self) -> &dyn Fs {
        &RealFs
    }

    fn read_dir(&self, dir: &Path) -> std::io::Result<Vec<DirEntry>> {
        let entries = RealFs.read_dir(dir)?;
        store_snapshot(&RealFs, dir, self.0)?;
        Ok(entries)
    }
}

#[test]
fn two_snapshots_that_finish_at_once_leave_the_newer_one() {
    for (first, second) in [(20, 30), (30, 20)] {
        let dir = tempfile::tempdir().expect("a directory");
        store_snapshot(&RealFs, dir.path(), 10).expect("stored");
        store_snapshot(&OvertakingFs(second), dir.path(), first).expect("stored");
        let newest = snapshot::newest(&RealFs, dir.path()).expect("listed").expect("a snapshot");
        assert!(newest.path.ends_with("00000000000000000030-1.snapshot"), "{newest:?}");
    }
}
