//! The file `clean-shutdown-summary` of a log directory, with the [`LogSummary`] of each log that has one.
//!
//! ```text
//! version i16 | entries: length u32 | name of the log's directory | length u32 | summary
//! ```
//!
//! The file is valid only if the clean shutdown marker holds its CRC-32C. Every broker removes that marker when it
//! starts, including older releases and Kafka, so the summaries become void once any broker has run in the directory.

#![deny(clippy::unwrap_used, clippy::indexing_slicing)]

use std::collections::HashMap;
use std::io;
use std::path::Path;

use bytes::{Buf, BufMut, Bytes};
use odradek_common::TopicPartition;
use odradek_common::crc32c;
use odradek_common::fs::{Fs, read_file, write_file_atomically};

use super::LogDirs;
use crate::checkpoints::{self, CLEAN_SHUTDOWN};
use crate::error::StorageError;
use crate::log::LogSummary;
use crate::log_dir::LogDir;

const FILE: &str = "clean-shutdown-summary";
const VERSION: i16 = 1;
const FILE_BYTES_MAX: u64 = 1 << 30;

/// The summaries of a log directory, keyed by the name of each log's directory.
pub(super) type LogSummaries = HashMap<Bytes, LogSummary>;

impl LogDirs {
    /// Writes a directory's clean shutdown marker. All its logs must be closed and its checkpoints written.
    pub fn write_clean_shutdown(&self, dir: &LogDir, broker_epoch: i64) -> Result<(), StorageError> {
        self.write_marker(dir, broker_epoch, None)
    }

    /// Like [`LogDirs::write_clean_shutdown`], but also writes log summaries that speed up the next start. On a full
    /// disk, only the marker is written.
    pub fn write_summarized_shutdown(
        &self,
        dir: &LogDir,
        broker_epoch: i64,
        summaries: &[(TopicPartition, LogSummary)],
    ) -> Result<(), StorageError> {
        dir.check()?;
        let path = dir.path.join(FILE);
        let bytes = encode(summaries);
        if !summaries.is_empty() && bytes.len() as u64 <= FILE_BYTES_MAX {
            let written = dir.guard("writing", || path.clone(), write_file_atomically(&*self.fs, &path, &bytes));
            match written.and_then(|()| self.write_marker(dir, broker_epoch, Some(crc32c::crc32c(&bytes)))) {
                Err(error) if error.is_full() => drop(self.fs.remove_file(&path)),
                result => return result,
            }
        }
        self.write_clean_shutdown(dir, broker_epoch)
    }

    fn write_marker(&self, dir: &LogDir, broker_epoch: i64, summary_crc: Option<u32>) -> Result<(), StorageError> {
        dir.check()?;
        dir.journal.as_ref().map_or(Ok(()), |journal| journal.close(dir))?;
        let written = checkpoints::write_clean_shutdown(&*self.fs, &dir.path, broker_epoch, summary_crc);
        dir.guard("writing", || dir.path.join(CLEAN_SHUTDOWN), written)
    }
}

/// Reads and removes the file of summaries. Call it before the clean shutdown marker is removed. An invalid file is
/// ignored, which only slows down the start.
pub(super) fn take(fs: &dyn Fs, dir: &Path) -> io::Result<LogSummaries> {
    let path = dir.join(FILE);
    if !fs.exists(&path)? {
        return Ok(LogSummaries::new());
    }
    let summaries = checkpoints::read_summary_crc(fs, dir)?.and_then(|crc| {
        let bytes = read_file(fs, &path, FILE_BYTES_MAX).ok().filter(|bytes| crc32c::crc32c(bytes) == crc);
        let summaries = bytes.and_then(|bytes| decode(bytes.into()));
        if summaries.is_none() {
            tracing::warn!(
                event = "disk.checkpoint_damaged",
                "{} is corrupt or of a later version; continuing without it",
                path.display()
            );
        }
        summaries
    });
    // A failed removal is harmless, because the file is void once the marker is gone.
    let _ = fs.remove_file(&path);
    Ok(summaries.unwrap_or_default())
}

fn encode(summaries: &[(TopicPartition, LogSummary)]) -> Vec<u8> {
    let mut out = VERSION.to_be_bytes().to_vec();
    for (partition, summary) in summaries {
        for part in [partition.to_string().as_bytes(), &*summary.0] {
            // The length cannot be wrong on disk: a part that overflows it exceeds `FILE_BYTES_MAX`, and the file is
            // not written.
            out.put_u32(u32::try_from(part.len()).unwrap_or(u32::MAX));
            out.put_slice(part);
        }
    }
    out
}

fn decode(mut bytes: Bytes) -> Option<LogSummaries> {
    fn part(bytes: &mut Bytes) -> Option<Bytes> {
        let len = bytes.try_get_u32().ok()? as usize;
        (len <= bytes.len()).then(|| bytes.split_to(len))
    }
    bytes.try_get_i16().ok().filter(|version| *version == VERSION)?;
    let mut summaries = LogSummaries::new();
    while !bytes.is_empty() {
        summaries.insert(part(&mut bytes)?, LogSummary(part(&mut bytes)?));
    }
    Some(summaries)
}
