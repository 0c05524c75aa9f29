//! Salvages a log that cannot be opened because the disk cannot read its last batches, so that recovery cannot find its
//! end.
//!
//! The segment is replaced by a copy in which the unreadable blocks are filled with garbage. Recovery then treats them
//! like any corruption: it truncates the log there, and saves the committed records after them as a tail.

#![deny(clippy::unwrap_used, clippy::indexing_slicing)]

use std::io::{self, IoSlice};
use std::path::PathBuf;

use odradek_common::Offset;
use odradek_common::fs::{File, OpenMode, is_unreadable};
use odradek_common::time::Timestamp;

use crate::error::{OPENING, READING, SYNCING, StorageError};
use crate::log::LoadRequest;
use crate::names::{CLEANED_SUFFIX, ReplacedFile, SWAP_SUFFIX};
use crate::partition_dir::PartitionDir;
use crate::segment::LOG_SUFFIX;

const STEP_BYTES: usize = 1 << 20;
/// The byte that replaces unreadable blocks. It is not zero, because recovery would take zeros for preallocated space.
const FILLER: u8 = 0xFF;

impl LoadRequest {
    /// Replaces the segment at `base` with a readable copy, and returns the path under which the original is kept. This
    /// gives up records, so either another replica must have them, or an operator must have accepted the loss
    /// (`has_lost_records`).
    pub fn salvage(&self, base: Offset, has_lost_records: bool, now: Timestamp) -> Result<PathBuf, StorageError> {
        let dir = PartitionDir::new(self.location.fs.clone(), self.location.dir(), self.location.log_dir.clone());
        let path = dir.file(base.0, LOG_SUFFIX);
        let [cleaned, swap] =
            [CLEANED_SUFFIX, SWAP_SUFFIX].map(|tail| dir.with_name_suffix(tail).file(base.0, LOG_SUFFIX));
        let kept = dir.path.join(if has_lost_records {
            // This name differs from that of a repair's kept file, because the file must not be copied back: the log
            // will reuse its last offsets for other records.
            format!("truncated-{:020}-{}.segment", base.0, now.0)
        } else {
            ReplacedFile { base: base.0, at: now, has_lost_records }.name()
        });
        let guard = |operation, path: &PathBuf, result| dir.log_dir.guard(operation, || path.clone(), result);

        dir.leave_journal()?;
        let source = dir.log_dir.guard(OPENING, || path.clone(), dir.fs.open(&path, OpenMode::Read))?;
        dir.remove(&cleaned)?;
        let copy = dir.log_dir.guard("creating", || cleaned.clone(), dir.fs.open(&cleaned, OpenMode::Create))?;
        let mut buffer = vec![0; STEP_BYTES];
        let len = dir.log_dir.guard(READING, || path.clone(), source.len())?;
        for position in (0..len).step_by(STEP_BYTES) {
            buffer.truncate((len - position) as usize);
            guard(READING, &path, read_or_fill(&*source, &mut buffer, position))?;
            let written = guard("writing", &cleaned, copy.write_all_at(&[IoSlice::new(&buffer)], position));
            written.inspect_err(|_| drop(dir.remove(&cleaned)))?;
        }
        guard(SYNCING, &cleaned, copy.sync_data())?;

        // Once the first rename is durable, crash recovery completes the swap.
        for (from, to) in [(&cleaned, &swap), (&path, &kept), (&swap, &path)] {
            guard("renaming", from, dir.fs.rename(from, to))?;
            dir.sync_dir()?;
        }
        Ok(kept)
    }
}

fn read_or_fill(file: &dyn File, buffer: &mut [u8], position: u64) -> io::Result<()> {
    match file.read_exact_at(buffer, position) {
        Err(error) if is_unreadable(&error) => file.bypass_cache(),
        result => return result,
    }
    let page_bytes = file.page_bytes() as usize;
    for (page, at) in buffer.chunks_mut(page_bytes).zip((position..).step_by(page_bytes)) {
        match file.read_exact_at(page, at) {
            Err(error) if is_unreadable(&error) => page.fill(FILLER),
            result => result?,
        }
    }
    Ok(())
}
