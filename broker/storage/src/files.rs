//! Reads single files of a log without opening the log, for example for offline tools and the listing of stray logs.
//!
//! The functions use the log's own parsers. They never write and take no lock. Corruption is reported as `InvalidData`,
//! or as [`FileDamage`] in a file of batches. A file that is being written may appear truncated.

#![deny(clippy::unwrap_used, clippy::indexing_slicing)]

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use odradek_common::fs::{File, Fs, OpenMode, read_file};
use odradek_common::{LeaderEpoch, Offset, ProducerEpoch, ProducerId, time::Timestamp};
use odradek_records::{Batch, BatchError, BatchHeader};

use crate::leader_epochs::{EpochEntry, LeaderEpochs};
use crate::offset_index::OffsetPosition;
use crate::recovery::base_of;
use crate::scan::{RECOVERY_BUFFER_BYTES, Scan, ScanError, UNWRITTEN_BYTES_MIN, is_unwritten};
use crate::segment::LOG_SUFFIX;
use crate::txn_index::AbortedTxn;
use crate::{checkpoints, leader_epochs, offset_index, producer_snapshot, time_index, txn_index};

/// Suffix of Kafka's metadata snapshots, which consist of batches, like segments.
pub const METADATA_SNAPSHOT_SUFFIX: &str = ".checkpoint";
/// What a tool must say about a log with a journal link.
pub const JOURNALED: &str = "shows that the broker has not shut down; after a power failure, the last records of this \
                             log may be only in the journal, from which the next start restores them";
/// The size limit of an index file, which follows from `segment.index.bytes` being a 32-bit integer.
const INDEX_BYTES_MAX: u64 = i32::MAX as u64;

/// The type of a file, according to its name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FileKind {
    /// A segment's batches.
    Log {
        base: Offset,
    },
    OffsetIndex {
        base: Offset,
    },
    TimeIndex {
        base: Offset,
    },
    TxnIndex {
        base: Offset,
    },
    /// The producer state before `offset`.
    ProducerSnapshot {
        offset: Offset,
    },
    LeaderEpochs,
    PartitionMetadata,
    /// An offset checkpoint of a log directory: recovery points, high watermarks, log start offsets or cleaner offsets.
    Offsets,
    CleanShutdown,
    MetaProperties,
    /// A KRaft metadata snapshot that ends at offset `end`. It consists of record batches.
    MetadataSnapshot {
        end: Offset,
    },
}

impl FileKind {
    /// Determines the kind of a file from its name, ignoring the suffixes `.deleted`, `.cleaned` and `.swap`. Returns
    /// `None` if the name is not that of a listed kind.
    pub fn of(path: &Path) -> Option<Self> {
        let name = path.file_name()?.to_str()?;
        let name = [".deleted", ".cleaned", ".swap"].iter().find_map(|end| name.strip_suffix(end)).unwrap_or(name);
        let base = |suffix: &str| base_of(name, suffix).map(Offset);
        Some(match name {
            leader_epochs::FILE => Self::LeaderEpochs,
            checkpoints::PARTITION_METADATA => Self::PartitionMetadata,
            checkpoints::RECOVERY_POINTS
            | checkpoints::HIGH_WATERMARKS
            | checkpoints::LOG_STARTS
            | checkpoints::CLEANED_TO => Self::Offsets,
            checkpoints::CLEAN_SHUTDOWN => Self::CleanShutdown,
            odradek_common::meta_properties::FILE_NAME => Self::MetaProperties,
            _ => {
                let log = base(LOG_SUFFIX).map(|base| Self::Log { base });
                log.or_else(|| base(offset_index::SUFFIX).map(|base| Self::OffsetIndex { base }))
                    .or_else(|| base(time_index::SUFFIX).map(|base| Self::TimeIndex { base }))
                    .or_else(|| base(txn_index::SUFFIX).map(|base| Self::TxnIndex { base }))
                    .or_else(|| base(producer_snapshot::SUFFIX).map(|offset| Self::ProducerSnapshot { offset }))
                    .or_else(|| metadata_snapshot_end(name).map(|end| Self::MetadataSnapshot { end }))?
            }
        })
    }
}

/// Parses the end offset from a name of the form `{end offset:020}-{epoch:010}.checkpoint`.
fn metadata_snapshot_end(name: &str) -> Option<Offset> {
    let (end, epoch) = name.strip_suffix(METADATA_SNAPSHOT_SUFFIX)?.split_once('-')?;
    let is_number = |text: &str, len| text.len() == len && text.bytes().all(|byte| byte.is_ascii_digit());
    (is_number(end, 20) && is_number(epoch, 10)).then(|| end.parse().ok().map(Offset))?
}

/// A batch and its position in the file.
#[derive(Clone, Copy, Debug)]
pub struct BatchEntry {
    /// In bytes, from the start of the file.
    pub position: u64,
    pub header: BatchHeader,
    /// Result of the CRC check.
    pub crc: Result<(), BatchError>,
}

/// The reason why reading a file of batches stopped early: an I/O error, or a malformed batch at some position.
#[derive(Debug, thiserror::Error)]
pub enum FileDamage {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("at byte {position}: {error}")]
    Batch { position: u64, error: BatchError },
}

/// A file of batches: a segment's `.log`, or a metadata snapshot.
#[derive(Debug)]
pub struct BatchFile {
    file: Arc<dyn File>,
    len: u64,
}

impl BatchFile {
    pub fn open(fs: &dyn Fs, path: &Path) -> io::Result<Self> {
        let file = fs.open(path, OpenMode::Read)?;
        let len = file.len()?;
        Ok(Self { file, len })
    }

    /// Ignores all bytes from `end` on, such as the footer of a remote segment.
    pub fn until(self, end: u64) -> Self {
        Self { len: self.len.min(end), ..self }
    }

    /// Returns the length that the file had when it was opened, or the limit set by [`BatchFile::until`].
    pub fn len(&self) -> u64 {
        self.len
    }

    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Iterates over the batches from `position` on and checks their CRCs. Ends after the first damaged header, because
    /// the position of the next batch is unknown then.
    pub fn batches(&self, position: u64) -> impl Iterator<Item = Result<BatchEntry, FileDamage>> + '_ {
        let mut scan = Scan::new(&*self.file, position, self.len, RECOVERY_BUFFER_BYTES);
        let mut ended = false;
        std::iter::from_fn(move || {
            if ended {
                return None;
            }
            let found = next_batch(&mut scan).transpose();
            ended = !matches!(found, Some(Ok(_)));
            found
        })
    }

    /// Returns true if the file has only zeros from `position` on, as preallocated space does. A tail of fewer than
    /// `UNWRITTEN_BYTES_MIN` bytes does not count.
    pub fn is_unwritten_from(&self, position: u64) -> io::Result<bool> {
        is_unwritten(&*self.file, position, self.len)
    }

    pub fn read(&self, found: &BatchEntry) -> io::Result<Batch> {
        let mut bytes = vec![0; found.header.size];
        self.file.read_exact_at(&mut bytes, found.position)?;
        Ok(Batch { header: found.header, bytes: bytes.into() })
    }
}

fn next_batch(scan: &mut Scan<'_>) -> Result<Option<BatchEntry>, FileDamage> {
    let Some((position, header)) = scan.next()? else { return Ok(None) };
    let crc = match scan.check_crc(position, &header) {
        Ok(()) => Ok(()),
        Err(ScanError::Batch(_, error @ BatchError::Crc { .. })) => Err(error),
        Err(error) => return Err(error.into()),
    };
    Ok(Some(BatchEntry { position, header, crc }))
}

impl From<ScanError> for FileDamage {
    fn from(error: ScanError) -> Self {
        match error {
            ScanError::Io(error) => Self::Io(error),
            ScanError::Batch(position, error) => Self::Batch { position, error },
        }
    }
}

/// The entries of an index.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct IndexEntries<T> {
    pub entries: Vec<T>,
    /// Number of zero entries at the end. Kafka preallocates the index files of the active segment.
    pub padding: usize,
    /// Number of bytes after the last complete entry.
    pub torn_bytes: usize,
}

fn read_index_entries<const N: usize, T>(
    fs: &dyn Fs,
    path: &Path,
    decode: impl Fn([u8; N]) -> T,
) -> io::Result<IndexEntries<T>> {
    let bytes = read_file(fs, path, INDEX_BYTES_MAX)?;
    let (chunks, torn) = bytes.as_chunks::<N>();
    let used = chunks.iter().rposition(|entry| *entry != [0; N]).map_or(0, |last| last + 1);
    // A trailing entry of all zeros counts as padding. In an offset index it is never valid, because the first batch of
    // a segment has no entry.
    let entries = chunks.iter().take(used).map(|entry| decode(*entry)).collect();
    Ok(IndexEntries { entries, padding: chunks.len() - used, torn_bytes: torn.len() })
}

/// Reads the offset index of the segment with this base offset.
pub fn read_offset_index(fs: &dyn Fs, path: &Path, base: Offset) -> io::Result<IndexEntries<OffsetPosition>> {
    read_index_entries(fs, path, |entry| offset_index::decode(base.0, entry))
}

/// Returns the length of a segment file without the trailing zeros of padding or preallocation.
pub(crate) fn written_len(fs: &dyn Fs, path: &Path) -> io::Result<u64> {
    let file = BatchFile::open(fs, path)?;
    if !file.is_unwritten_from(file.len.saturating_sub(UNWRITTEN_BYTES_MIN))? {
        return Ok(file.len);
    }

    let end_from = |start: u64| {
        let valid = file.batches(start).map_while(Result::ok);
        valid.last().map(|last| last.position + last.header.size as u64)
    };

    // The index saves reading the whole file, unless a crash has left it wrong.
    let index = path.with_extension(offset_index::SUFFIX.trim_start_matches('.'));
    let indexed =
        read_offset_index(fs, &index, Offset::ZERO).ok().and_then(|index| Some(index.entries.last()?.position));
    Ok(indexed.and_then(end_from).or_else(|| end_from(0)).unwrap_or(0))
}

/// An entry of a time index: no record up to the batch with `offset` has a larger timestamp.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TimeEntry {
    pub timestamp: Timestamp,
    pub offset: Offset,
}

/// Reads the time index of the segment with this base offset.
pub fn read_time_index(fs: &dyn Fs, path: &Path, base: Offset) -> io::Result<IndexEntries<TimeEntry>> {
    read_index_entries(fs, path, |entry| {
        let (timestamp, offset) = time_index::decode(base.0, &entry);
        TimeEntry { timestamp: Timestamp(timestamp), offset: Offset(offset) }
    })
}

/// Reads a transaction index. An entry of an unknown version causes `InvalidData`.
pub fn read_txn_index(fs: &dyn Fs, path: &Path) -> io::Result<IndexEntries<AbortedTxn>> {
    let bytes = read_file(fs, path, INDEX_BYTES_MAX)?;
    let (chunks, torn) = bytes.as_chunks::<{ txn_index::ENTRY_BYTES }>();
    let torn_bytes = torn.len();
    let decoded = chunks.iter().enumerate().map(|(index, entry)| {
        AbortedTxn::decode(entry).ok_or_else(|| invalid(format!("entry {index} is of an unknown version")))
    });
    Ok(IndexEntries { entries: decoded.collect::<Result<_, _>>()?, padding: 0, torn_bytes })
}

/// A producer in a snapshot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotProducer {
    pub producer_id: ProducerId,
    pub epoch: ProducerEpoch,
    /// The epoch of the coordinator that wrote the producer's last transaction marker, or -1 if there was none.
    pub coordinator_epoch: i32,
    pub last_timestamp: Timestamp,
    /// The first offset of the producer's open transaction, if it has one.
    pub txn_first_offset: Option<Offset>,
    /// The producer's most recent batches, oldest first. A snapshot written by Kafka has only the last one.
    pub batches: Vec<SnapshotBatch>,
}

/// A batch in a snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SnapshotBatch {
    /// The sequence number of the batch's first record, or -1 if it has none.
    pub first_sequence: i32,
    pub last_sequence: i32,
    pub first_offset: Offset,
    pub last_offset: Offset,
    pub timestamp: Timestamp,
}

/// Reads the producers of a snapshot, ordered by id. A damaged snapshot causes `InvalidData`.
pub fn read_producer_snapshot(fs: &dyn Fs, path: &Path) -> io::Result<Vec<SnapshotProducer>> {
    let bytes = read_file(fs, path, producer_snapshot::FILE_BYTES_MAX)?;
    let producers = producer_snapshot::decode(&bytes)
        .ok_or_else(|| invalid("its version, checksum or length is not that of a producer snapshot".to_owned()))?;

    let each = producers.into_iter().map(|(producer_id, entry)| SnapshotProducer {
        producer_id: ProducerId(producer_id),
        epoch: ProducerEpoch(entry.epoch),
        coordinator_epoch: entry.coordinator_epoch,
        last_timestamp: Timestamp(entry.last_timestamp),
        txn_first_offset: entry.txn_first_offset.map(Offset),
        batches: entry
            .batches
            .iter()
            .map(|batch| SnapshotBatch {
                first_sequence: batch.first_sequence(),
                last_sequence: batch.last_sequence,
                first_offset: Offset(batch.last_offset.saturating_sub(i64::from(batch.offset_delta))),
                last_offset: Offset(batch.last_offset),
                timestamp: Timestamp(batch.timestamp),
            })
            .collect(),
    });
    Ok(each.collect())
}

/// Returns the latest leader epoch in the `leader-epoch-checkpoint` in `dir`, or `LeaderEpoch::NONE` if that file is
/// empty, missing or corrupt.
pub fn last_leader_epoch(fs: &dyn Fs, dir: &Path) -> LeaderEpoch {
    let epochs = read_leader_epochs(fs, &dir.join(leader_epochs::FILE)).unwrap_or_default();
    epochs.last().map_or(LeaderEpoch::NONE, |entry| entry.epoch)
}

/// Reads the entries of a `leader-epoch-checkpoint`, in ascending order. Fails with `InvalidData` if the file is
/// truncated or out of order.
pub fn read_leader_epochs(fs: &dyn Fs, path: &Path) -> io::Result<Vec<EpochEntry>> {
    let bytes = read_file(fs, path, leader_epochs::FILE_BYTES_MAX)?;
    let epochs = LeaderEpochs::parse(&bytes)
        .ok_or_else(|| invalid("it is truncated, or its epochs and offsets do not ascend".to_owned()))?;
    Ok(epochs.entries().to_vec())
}

/// Lists the files of a directory with a known [`FileKind`], sorted by name.
pub fn list(fs: &dyn Fs, dir: &Path) -> io::Result<Vec<(PathBuf, FileKind)>> {
    let files = fs.read_dir(dir)?.into_iter().filter(|entry| !entry.is_dir).map(|entry| dir.join(entry.name));
    Ok(files.filter_map(|path| FileKind::of(&path).map(|kind| (path, kind))).collect())
}

/// Returns the journal link in a partition's directory, if it has one. See [`JOURNALED`].
pub fn journal_link(fs: &dyn Fs, dir: &Path) -> io::Result<Option<PathBuf>> {
    let link = fs.read_dir(dir)?.into_iter().find(|entry| crate::log_dir::journal::link::parse(&entry.name).is_some());
    Ok(link.map(|entry| dir.join(entry.name)))
}

fn invalid(message: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, message)
}
