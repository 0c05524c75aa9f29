//! The small text files of a log directory, in Kafka's formats.
//!
//! ```text
//! recovery-point-offset-checkpoint, replication-offset-checkpoint, log-start-offset-checkpoint,
//! cleaner-offset-checkpoint:
//!     0                    version
//!     2                    number of lines that follow
//!     topic 0 1234         topic, partition, offset
//! log-start-offset-checkpoint, unless it lists no partition, has one more line, which Kafka and earlier releases take
//! for a partition that does not exist:
//!     #crc32c 0 3808858755 the checksum of the partitions' lines
//! partition.metadata:
//!     version: 0
//!     topic_id: MkU3OEVBNTcwNTJENDM2Qg
//! ```
//!
//! The log start offsets cannot be rebuilt from the logs, so `log-start-offset-checkpoint.tmp` keeps a copy of them.
//! Kafka and every release replace the checkpoint by writing and renaming a file of that name. The copy is therefore
//! never older than the checkpoint, even after a downgrade. An older one could delete records of a recreated topic.

#![deny(clippy::unwrap_used, clippy::indexing_slicing)]

mod lines;

use std::collections::BTreeMap;
use std::io::{self, IoSlice};
use std::path::{Path, PathBuf};

use odradek_common::crc32c;
use odradek_common::fs::{File, Fs, is_unreadable, read_file, write_file_atomically, write_temporary};
use odradek_common::{Offset, TopicId, TopicPartition, Uuid};

pub(crate) use self::lines::{CheckpointLines, OffsetLines};

/// The file with each log's recovery point. Records below that offset are durable. Crash recovery scans from the start
/// of the segment that contains it.
pub const RECOVERY_POINTS: &str = "recovery-point-offset-checkpoint";
/// The file with each partition's high watermark.
pub const HIGH_WATERMARKS: &str = "replication-offset-checkpoint";
/// The file with each log's start offset. Retention stores a new start offset before it deletes the segments below it,
/// unless the disk is full.
pub const LOG_STARTS: &str = "log-start-offset-checkpoint";
/// The file with the offset up to which each log has been compacted. Logs that were never compacted have no line.
pub const CLEANED_TO: &str = "cleaner-offset-checkpoint";
pub const PARTITION_METADATA: &str = "partition.metadata";
/// The marker file of a clean shutdown. It is removed at startup.
pub const CLEAN_SHUTDOWN: &str = ".kafka_cleanshutdown";

/// The size limit of a checkpoint file, enough for 4,000,000 lines. A larger file counts as corrupt.
const CHECKPOINT_BYTES_MAX: u64 = 1 << 30;
/// The prefix of the checksum line in `log-start-offset-checkpoint`. No topic can be named `#crc32c`.
const CHECKSUM_LINE: &str = "#crc32c 0 ";
const SMALL_BYTES_MAX: u64 = 64 * 1024;

/// The offsets of a partition in the checkpoint files.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PartitionCheckpoint {
    pub partition: TopicPartition,
    pub recovery_point: Offset,
    pub high_watermark: Offset,
    /// The log start offset, or `None` if the log is not open and no start offset is stored for it.
    pub log_start: Option<Offset>,
    /// The offset up to which the log has been compacted, or `None` if no compaction is recorded.
    pub cleaned_to: Option<Offset>,
}

/// The offsets of a [`PartitionCheckpoint`], without the partition's name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CheckpointOffsets {
    pub recovery_point: Offset,
    pub high_watermark: Offset,
    pub log_start: Option<Offset>,
    pub cleaned_to: Option<Offset>,
}

impl PartitionCheckpoint {
    pub fn of(partition: TopicPartition, offsets: CheckpointOffsets) -> Self {
        let CheckpointOffsets { recovery_point, high_watermark, log_start, cleaned_to } = offsets;
        Self { partition, recovery_point, high_watermark, log_start, cleaned_to }
    }
}

pub(crate) const FILES: [&str; 4] = [RECOVERY_POINTS, HIGH_WATERMARKS, LOG_STARTS, CLEANED_TO];

fn invalid(message: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, message)
}

/// Returns the entry lines of a checkpoint file, which follow its version and its line count. Fails if the file is
/// truncated.
pub(crate) fn parse_lines(bytes: &[u8]) -> io::Result<Vec<&str>> {
    let text = std::str::from_utf8(bytes).map_err(|_| invalid("not a text file".to_owned()))?;
    let text = text.strip_suffix('\n').ok_or_else(|| invalid("the last line is truncated".to_owned()))?;

    let mut lines = text.split('\n');
    match lines.next().map(str::trim) {
        Some("0") => {}
        version => return Err(invalid(format!("unknown version `{}`", version.unwrap_or_default()))),
    }

    let count: usize = lines
        .next()
        .and_then(|line| line.trim().parse().ok())
        .ok_or_else(|| invalid("the second line is not a number of lines".to_owned()))?;
    let lines: Vec<&str> = lines.collect();
    if lines.len() != count {
        return Err(invalid(format!("the file should have {count} lines and has {}", lines.len())));
    }
    Ok(lines)
}

/// Reads a file that can be rebuilt from other data. A disk read error is logged and returned as `InvalidData`, so that
/// callers treat the file as corrupt.
pub(crate) fn read_derived_file(fs: &dyn Fs, path: &Path, bytes_max: u64) -> io::Result<Vec<u8>> {
    read_file(fs, path, bytes_max).map_err(|error| {
        if !is_unreadable(&error) {
            return error;
        }
        let message = format!("reading {} failed: {error}", path.display());
        tracing::error!(event = "disk.read_failed", recurring = %path.display(), "{message}");
        invalid(message)
    })
}

/// Replaces the content of a rebuildable file in place, without an fsync.
pub(crate) fn overwrite(file: &dyn File, bytes: &[u8]) -> io::Result<()> {
    match file.write_all_at(&[IoSlice::new(bytes)], 0) {
        // The kernel reads a block before it overwrites a part of it, so an unreadable block must be truncated away
        // first.
        Err(error) if is_unreadable(&error) && has_unreadable_end(file) => {
            file.set_len(0)?;
            file.write_all_at(&[IoSlice::new(bytes)], 0)?;
        }
        result => result?,
    }
    file.set_len(bytes.len() as u64)
}

/// Returns true if the disk cannot read the last block of the file, which makes appends fail.
pub(crate) fn has_unreadable_end(file: &dyn File) -> bool {
    let last = file.len().ok().and_then(|len| len.checked_sub(1));
    last.is_some_and(|last| file.read_at(&mut [0], last).is_err_and(|error| is_unreadable(&error)))
}

/// Replaces a file by renaming a temporary file over it, without an fsync.
pub(crate) fn write_file_unsynced(fs: &dyn Fs, path: &Path, bytes: &[u8]) -> io::Result<()> {
    let temporary = temporary_of(path);
    write_temporary(fs, &temporary, bytes, false)?;
    fs.rename(&temporary, path)
}

fn temporary_of(path: &Path) -> PathBuf {
    let mut temporary = path.as_os_str().to_owned();
    temporary.push(".tmp");
    temporary.into()
}

/// Reads an offset checkpoint file. Returns an empty map if the file is missing, and `InvalidData` if it is corrupt.
pub fn read_offsets(fs: &dyn Fs, path: &Path) -> io::Result<BTreeMap<TopicPartition, Offset>> {
    let bytes = match read_derived_file(fs, path, CHECKPOINT_BYTES_MAX) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(BTreeMap::new()),
        result => result?,
    };
    parse_offsets(&bytes).map_err(|error| invalid(format!("{} is corrupt: {error}", path.display())))
}

/// Returns the offsets to use in place of the corrupt checkpoint at `path`: those of its intact copy, or none.
///
/// A missing checkpoint is not replaced, because an operator may have removed it to keep its offsets from applying to
/// logs that were copied from elsewhere.
pub(crate) fn read_copy(fs: &dyn Fs, path: &Path) -> io::Result<BTreeMap<TopicPartition, Offset>> {
    if !path.ends_with(LOG_STARTS) {
        return Ok(BTreeMap::new());
    }
    match read_offsets(fs, &temporary_of(path)) {
        Err(error) if error.kind() == io::ErrorKind::InvalidData => Ok(BTreeMap::new()),
        result => result,
    }
}

fn parse_offsets(bytes: &[u8]) -> io::Result<BTreeMap<TopicPartition, Offset>> {
    let mut offsets = BTreeMap::new();
    let mut lines = parse_lines(bytes)?;
    if let Some(last) = lines.pop_if(|line| line.starts_with(CHECKSUM_LINE)) {
        let crc =
            lines.iter().fold(0, |crc, line| crc32c::crc32c_append(crc32c::crc32c_append(crc, line.as_bytes()), b"\n"));
        if last != format!("{CHECKSUM_LINE}{crc}") {
            return Err(invalid("its lines do not match their checksum".to_owned()));
        }
    }

    for line in lines {
        let mut words = line.split_ascii_whitespace();
        let entry = (|| {
            let topic = words.next()?;
            let partition = words.next()?.parse().ok()?;
            let offset = words.next()?.parse().ok()?;
            words.next().is_none().then(|| (TopicPartition::new(topic, partition), Offset(offset)))
        })();
        let (partition, offset) =
            entry.ok_or_else(|| invalid(format!("the line `{line}` is not `topic partition offset`")))?;
        offsets.insert(partition, offset);
    }
    Ok(offsets)
}

/// Replaces an offset checkpoint durably.
pub fn write_offsets<'a>(
    fs: &dyn Fs,
    path: &Path,
    offsets: impl Iterator<Item = (&'a TopicPartition, Offset)>,
) -> io::Result<()> {
    write_lines(fs, path, &OffsetLines::new(offsets, false))
}

pub(crate) fn write_lines(fs: &dyn Fs, path: &Path, lines: &OffsetLines) -> io::Result<()> {
    // Only the log start offsets get a checksum, because a corrupt one would delete records, on the other replicas too.
    let has_starts = path.ends_with(LOG_STARTS);
    let text = lines.encode(has_starts);
    write_file_atomically(fs, path, text.as_bytes())?;

    // The copy is needed only after another fault, so it is not synced, and a full disk may leave it out.
    if has_starts {
        let _ = write_temporary(fs, &temporary_of(path), text.as_bytes(), false);
    }
    Ok(())
}

/// Reads the topic id in a partition's directory. Returns `None` if the file is missing or damaged.
pub fn read_topic_id(fs: &dyn Fs, dir: &Path) -> io::Result<Option<TopicId>> {
    let bytes = match read_derived_file(fs, &dir.join(PARTITION_METADATA), SMALL_BYTES_MAX) {
        Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::InvalidData) => return Ok(None),
        result => result?,
    };
    Ok(parse_topic_id(&bytes))
}

/// Returns true if the partition's directory was created by Kafka, which, unlike Odradek, writes no line feed after the
/// topic ID in `partition.metadata`.
pub(crate) fn is_created_by_kafka(fs: &dyn Fs, dir: &Path) -> bool {
    read_file(fs, &dir.join(PARTITION_METADATA), SMALL_BYTES_MAX).is_ok_and(|bytes| !bytes.ends_with(b"\n"))
}

fn parse_topic_id(bytes: &[u8]) -> Option<TopicId> {
    let mut lines = std::str::from_utf8(bytes).ok()?.lines();
    let version = lines.next()?.strip_prefix("version:")?.trim();
    let id = lines.next()?.strip_prefix("topic_id:")?.trim().parse::<Uuid>().ok()?;
    (version == "0" && !id.is_zero()).then_some(id)
}

pub(crate) fn encode_topic_id(id: TopicId) -> String {
    format!("version: 0\ntopic_id: {id}\n")
}

/// Reads the broker epoch from the clean shutdown marker (KIP-966). Returns `None` if there is no marker, and
/// `Some(None)` if the marker holds no epoch.
pub fn read_clean_shutdown(fs: &dyn Fs, dir: &Path) -> io::Result<Option<Option<i64>>> {
    read_marker(fs, dir, "brokerEpoch")
}

/// Reads from the clean shutdown marker the checksum of the log summaries that were written at the same shutdown.
pub(crate) fn read_summary_crc(fs: &dyn Fs, dir: &Path) -> io::Result<Option<u32>> {
    Ok(read_marker(fs, dir, "summaryCrc")?.flatten().and_then(|crc| u32::try_from(crc).ok()))
}

fn read_marker(fs: &dyn Fs, dir: &Path, field: &str) -> io::Result<Option<Option<i64>>> {
    let bytes = match read_derived_file(fs, &dir.join(CLEAN_SHUTDOWN), SMALL_BYTES_MAX) {
        Err(error) if error.kind() == io::ErrorKind::InvalidData => Vec::new(),
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        result => result?,
    };
    let value: Option<serde_json::Value> = serde_json::from_slice(&bytes).ok();
    Ok(Some(value.and_then(|value| value.get(field)?.as_i64())))
}

/// Returns true if the high watermark checkpoint has changed since the clean shutdown marker was written. That happens
/// when a backup is copied over the directory, which leaves the old marker in place.
pub(crate) fn is_marker_outdated(fs: &dyn Fs, dir: &Path) -> io::Result<bool> {
    let stated = read_marker(fs, dir, "highWatermarksCrc")?.flatten();
    Ok(stated.is_some_and(|stated| high_watermarks_crc(fs, dir).is_some_and(|found| i64::from(found) != stated)))
}

fn high_watermarks_crc(fs: &dyn Fs, dir: &Path) -> Option<u32> {
    Some(crc32c::crc32c(&read_file(fs, &dir.join(HIGH_WATERMARKS), u64::from(u32::MAX)).ok()?))
}

/// Writes the clean shutdown marker durably. All other files must already be durable. Kafka and older releases ignore
/// the checksums in the marker.
pub fn write_clean_shutdown(fs: &dyn Fs, dir: &Path, broker_epoch: i64, summary_crc: Option<u32>) -> io::Result<()> {
    let summary = summary_crc.map(|crc| format!(",\"summaryCrc\":{crc}")).unwrap_or_default();
    let marks = high_watermarks_crc(fs, dir).map(|crc| format!(",\"highWatermarksCrc\":{crc}")).unwrap_or_default();
    let text = format!("{{\"version\":0,\"brokerEpoch\":{broker_epoch}{marks}{summary}}}");
    write_file_atomically(fs, &dir.join(CLEAN_SHUTDOWN), text.as_bytes())
}

#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::indexing_slicing)]
mod tests {
    use super::*;

    #[test]
    fn offset_checkpoints_have_kafkas_format_and_truncated_ones_are_refused() {
        let text = "0\n2\nodd-topic 0 12\nx 11 9223372036854775807\n";
        let offsets = parse_offsets(text.as_bytes()).expect("valid");
        assert_eq!(offsets.get(&TopicPartition::new("odd-topic", 0)), Some(&Offset(12)));
        assert_eq!(offsets.get(&TopicPartition::new("x", 11)), Some(&Offset(i64::MAX)));
        for len in 0..text.len() {
            assert!(parse_offsets(&text.as_bytes()[..len]).is_err(), "{len} bytes");
        }
        assert!(parse_offsets(b"1\n0\n").is_err());
        assert!(parse_offsets(b"0\n1\na b c\n").is_err());
    }

    #[test]
    fn no_flipped_bit_changes_a_log_start() {
        let lines = "a 0 0\nb 1 120\n";
        let text = format!("0\n3\n{lines}#crc32c 0 {}\n", crc32c::crc32c(lines.as_bytes()));
        let starts = parse_offsets(text.as_bytes()).expect("valid");
        assert_eq!(Vec::from_iter(starts.values().map(|start| start.0)), [0, 120]);
        for bit in 0..text.len() * 8 {
            let mut bytes = text.clone().into_bytes();
            bytes[bit / 8] ^= 1 << (bit % 8);
            if let Ok(found) = parse_offsets(&bytes) {
                assert!(starts.iter().all(|(partition, start)| found.get(partition) == Some(start)), "bit {bit}");
            }
        }
    }

    #[test]
    fn partition_metadata_is_read_with_and_without_a_last_line_feed() {
        let id: Uuid = "MkU3OEVBNTcwNTJENDM2Qg".parse().expect("valid");
        assert_eq!(parse_topic_id(b"version: 0\ntopic_id: MkU3OEVBNTcwNTJENDM2Qg"), Some(id));
        assert_eq!(parse_topic_id(encode_topic_id(id).as_bytes()), Some(id));
        assert_eq!(parse_topic_id(b"version: 0\ntopic_id: MkU3OEVBNTcwNTJENDM2"), None);
        assert_eq!(parse_topic_id(b"version: 1\ntopic_id: MkU3OEVBNTcwNTJENDM2Qg"), None);
        assert_eq!(parse_topic_id(b""), None);
    }
}
