//! Finds batches of a segment by offset, timestamp or position.
//!
//! An index that is found corrupt costs time but no records: the search then starts at the beginning of the segment,
//! and the index is flagged for a rebuild.

#![deny(clippy::unwrap_used, clippy::indexing_slicing)]

use std::io;
use std::sync::atomic::Ordering;

use odradek_common::fs::is_unreadable;
use odradek_records::BatchHeader;

use super::{BatchPosition, Segment};
use crate::error::{LogError, READING, StorageError};
use crate::partition_dir::PartitionDir;
use crate::read_mode::{FileRole, ReadMode};
use crate::scan::{LOOKUP_BUFFER_BYTES, RECOVERY_BUFFER_BYTES, Scan, ScanError};

impl Segment {
    /// Returns the segment's largest timestamp and the last offset of the batch that has it, or `(-1, base)` if no
    /// record has a timestamp.
    pub fn max_timestamp(&self, dir: &PartitionDir) -> Result<(i64, i64), StorageError> {
        if let Some(max) = self.known_max_timestamp() {
            return Ok(max);
        }
        // The lock is not held during the read, or an append that copies the segment would block on the disk.
        let max = match self.time_index.last(dir) {
            Ok(last) if !self.index_is_damaged.load(Ordering::Relaxed) => last.unwrap_or((-1, self.base)),
            _ => {
                self.distrust_index(dir);
                self.largest_in_headers(dir)?
            }
        };
        Ok(*self.max_timestamp.lock().insert(max))
    }

    /// Verifies [`Segment::max_timestamp`] against the batches, and raises it if it is too low. The time index has no
    /// checksum, so call this before its last entry decides that records are deleted. If that entry matches its batch,
    /// only the later batches are read. If the batches are unreadable, the indexed value stays.
    pub fn confirm_max_timestamp(&self, dir: &PartitionDir) -> Result<(), StorageError> {
        let indexed = self.max_timestamp(dir)?;
        if self.size == 0 {
            return Ok(());
        }

        let mut first = None;
        let mut max = indexed;
        let visited = self.visit_from(dir, indexed.1, |_, header| {
            let found = (header.max_timestamp.0, header.last_offset().0);
            first.get_or_insert(found);
            if found.0 > max.0 {
                max = found;
            }
            Ok(None::<()>)
        });

        if visited.is_ok() && first != Some(indexed) {
            max = max.max(self.largest_in_headers(dir).unwrap_or(max));
        }
        if max.0 > indexed.0 {
            self.distrust_index(dir);
            *self.max_timestamp.lock() = Some(max);
        }
        Ok(())
    }

    /// Returns [`Segment::max_timestamp`] if it is cached, without reading any file.
    pub fn known_max_timestamp(&self) -> Option<(i64, i64)> {
        *self.max_timestamp.lock()
    }

    /// Computes [`Segment::max_timestamp`] from the batch headers. After a corrupt header, the time index stands in for
    /// the remaining batches.
    fn largest_in_headers(&self, dir: &PartitionDir) -> Result<(i64, i64), StorageError> {
        let file = self.file(dir)?;
        let mut scan = Scan::new(&*file, 0, self.size, RECOVERY_BUFFER_BYTES);
        let mut max = (-1, self.base);
        loop {
            match scan.next() {
                Ok(Some((_, header))) if header.max_timestamp.0 > max.0 => {
                    max = (header.max_timestamp.0, header.last_offset().0);
                }
                Ok(Some(_)) => {}
                Ok(None) => return Ok(max),
                Err(ScanError::Batch(..)) => {
                    return Ok(max.max(self.time_index.last(dir).ok().flatten().unwrap_or(max)));
                }
                Err(ScanError::Io(error)) => return Err(dir.log_dir.fail("reading", self.path(dir), &error)),
            }
        }
    }

    /// Computes the largest timestamp from the time index's last entry and the batches after it.
    pub(super) fn largest_timestamp(&self, dir: &PartitionDir) -> Result<(i64, i64), LogError> {
        let last = dir.guard("reading", || self.time_index.file.path(dir), self.time_index.last(dir))?;
        let mut max = last.unwrap_or((-1, self.base));
        if self.size > 0 {
            self.visit_from(dir, max.1, |_, header| {
                if header.max_timestamp.0 > max.0 {
                    max = (header.max_timestamp.0, header.last_offset().0);
                }
                Ok(None::<()>)
            })?;
        }
        Ok(max)
    }

    /// Returns an offset in or before the batch with the first record whose timestamp is at least `timestamp`, from
    /// which to scan for that record.
    pub fn offset_before(&self, dir: &PartitionDir, timestamp: i64) -> i64 {
        if self.index_is_damaged.load(Ordering::Relaxed) {
            return self.base;
        }
        match self.time_index.lookup(dir, timestamp) {
            Ok(entry) => entry.map_or(self.base, |entry| entry.1),
            Err(_) => {
                self.distrust_index(dir);
                self.base
            }
        }
    }

    /// Returns the largest timestamp of the segment's first batch, if it has one.
    pub fn first_batch_time(&self, dir: &PartitionDir) -> Result<Option<i64>, StorageError> {
        if self.first_timestamp.is_some() || self.size == 0 {
            return Ok(self.first_timestamp.filter(|time| *time >= 0));
        }
        let file = self.file(dir)?;
        match Scan::new(&*file, 0, self.size, LOOKUP_BUFFER_BYTES).next() {
            Ok(first) => Ok(first.map(|(_, header)| header.max_timestamp.0).filter(|time| *time >= 0)),
            Err(ScanError::Io(error)) => Err(dir.log_dir.fail("reading", self.path(dir), &error)),
            Err(ScanError::Batch(..)) => Ok(None),
        }
    }

    /// Returns the byte position at which a search for offset `target` starts. It is 0 if the offset index is corrupt.
    pub fn index_position(&self, dir: &PartitionDir, mode: ReadMode<'_>, target: i64) -> Result<u64, StorageError> {
        match self.offset_index.lookup(dir, mode, target) {
            Ok(entry) if entry.position < self.size => Ok(entry.position),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                Err(dir.log_dir.fail("reading", self.offset_index.file.path(dir), &error))
            }
            // An unreadable index is treated like a corrupt one, because it can be rebuilt from the batches too.
            Ok(_) | Err(_) => Ok(self.distrust_index(dir)),
        }
    }

    /// Flags the segment's indexes for a rebuild. Returns 0, the position from which to search without an index.
    pub(super) fn distrust_index(&self, dir: &PartitionDir) -> u64 {
        if self.size > 0 && !self.is_retired() && !self.index_is_damaged.swap(true, Ordering::Relaxed) {
            let path = self.offset_index.file.path(dir);
            tracing::warn!(
                event = "index.damaged",
                "the index {} is corrupt: reading from the start of its segment, it will be rebuilt",
                path.display()
            );
        }
        0
    }

    /// Visits the batches from the one that contains `target` on, until `visit` returns a value.
    pub fn visit_from<T>(
        &self,
        dir: &PartitionDir,
        target: i64,
        visit: impl FnMut(u64, &BatchHeader) -> Result<Option<T>, LogError>,
    ) -> Result<Option<T>, LogError> {
        self.visit_from_with(dir, ReadMode::Blocking, target, visit)
    }

    fn visit_from_with<T>(
        &self,
        dir: &PartitionDir,
        mode: ReadMode<'_>,
        target: i64,
        mut visit: impl FnMut(u64, &BatchHeader) -> Result<Option<T>, LogError>,
    ) -> Result<Option<T>, LogError> {
        let start = self.index_position(dir, mode, target)?;
        self.visit_from_position(dir, mode, start, target, |position, header| {
            if header.last_offset().0 >= target { visit(position, header) } else { Ok(None) }
        })
    }

    /// Visits the batches from byte position `start` on, which comes from the offset index. If no batch with a base
    /// offset up to `target` starts there, the index is corrupt, and the scan restarts at the beginning of the segment.
    fn visit_from_position<T>(
        &self,
        dir: &PartitionDir,
        mode: ReadMode<'_>,
        mut start: u64,
        target: i64,
        mut visit: impl FnMut(u64, &BatchHeader) -> Result<Option<T>, LogError>,
    ) -> Result<Option<T>, LogError> {
        let file = self.file(dir)?;
        let file = mode.reader(&file, FileRole::Log);
        'again: loop {
            let mut scan = Scan::new(&file, start, self.size, LOOKUP_BUFFER_BYTES);
            let mut expected = self.base;
            loop {
                match scan.next() {
                    Ok(None) => return Ok(None),
                    // An index entry must point to the start of a batch that does not begin after `target`.
                    Ok(Some((position, header))) => {
                        let at_start = position == start && start > 0;
                        let in_order =
                            header.base_offset.0 >= expected || (at_start && header.base_offset.0 >= self.base);
                        if at_start && (!in_order || header.base_offset.0 > target) {
                            start = self.distrust_index(dir);
                            continue 'again;
                        }
                        if !in_order {
                            let reason = format!("the batch begins at offset {}", header.base_offset);
                            return Err(self.corruption(dir, position, expected, reason));
                        }

                        expected = header.next_offset().0;
                        if let Some(found) = visit(position, &header)? {
                            return Ok(Some(found));
                        }
                    }
                    Err(ScanError::Batch(position, _)) if position == start && start > 0 => {
                        start = self.distrust_index(dir);
                        continue 'again;
                    }
                    Err(ScanError::Batch(position, error)) => {
                        return Err(self.corruption(dir, position, expected, error.to_string()));
                    }
                    Err(ScanError::Io(error)) => {
                        return Err(dir.log_dir.fail("reading", self.path(dir), &error).into());
                    }
                }
            }
        }
    }

    /// Finds the first batch whose last offset is at least `target`.
    pub fn locate(
        &self,
        dir: &PartitionDir,
        mode: ReadMode<'_>,
        target: i64,
    ) -> Result<Option<BatchPosition>, LogError> {
        self.visit_from_with(dir, mode, target, |position, header| Ok(Some(BatchPosition::new(position, header))))
    }

    /// Finds the first batch with records whose last offset is at least `target`. `skip` sees the empty ones before it.
    pub fn locate_records(
        &self,
        dir: &PartitionDir,
        mode: ReadMode<'_>,
        target: i64,
        mut skip: impl FnMut(&BatchHeader),
    ) -> Result<Option<BatchPosition>, LogError> {
        self.visit_from_with(dir, mode, target, |position, header| {
            if header.record_count > 0 {
                return Ok(Some(BatchPosition::new(position, header)));
            }
            skip(header);
            Ok(None)
        })
    }

    /// Like [`Segment::next_offset`], but blocks on the disk only if `mode` allows it.
    pub fn end_offset(&self, dir: &PartitionDir, mode: ReadMode<'_>) -> Result<i64, LogError> {
        let mut next = self.base;
        if self.size > 0 {
            let start = self.index_position(dir, mode, i64::MAX)?;
            self.visit_from_position(dir, mode, start, i64::MAX, |_, header| {
                next = header.next_offset().0;
                Ok(None::<()>)
            })?;
        }
        Ok(next)
    }

    /// Returns the offset after the segment's last batch, or its base offset if it is empty.
    pub fn next_offset(&self, dir: &PartitionDir) -> Result<i64, LogError> {
        if self.size == 0 {
            return Ok(self.base);
        }

        let path = || self.offset_index.file.path(dir);
        let last = match self.offset_index.last(dir) {
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => None,
            Err(error) if is_unreadable(&error) => {
                self.distrust_index(dir);
                None
            }
            result => dir.guard("reading", path, result)?,
        };
        let (start, target) = match last {
            Some(entry) if entry.position < self.size => (entry.position, entry.offset),
            Some(_) => (self.distrust_index(dir), self.base),
            None => (0, self.base),
        };

        let mut next = self.base;
        self.visit_from_position(dir, ReadMode::Blocking, start, target, |_, header| {
            next = header.next_offset().0;
            Ok(None::<()>)
        })?;
        Ok(next)
    }

    pub fn read_batch(
        &self,
        dir: &PartitionDir,
        position: u64,
        header: &BatchHeader,
    ) -> Result<bytes::Bytes, StorageError> {
        let mut bytes = vec![0; header.size];
        let result = self.file(dir)?.read_exact_at(&mut bytes, position);
        dir.guard("reading", || self.path(dir), result)?;
        Ok(bytes.into())
    }

    /// Returns the actual length of the `.log` file, which is less than `size` if the file was truncated from outside.
    pub fn stored_bytes(&self, dir: &PartitionDir) -> Result<u64, StorageError> {
        let len = self.file(dir)?.len();
        dir.guard(READING, || self.path(dir), len)
    }
}
