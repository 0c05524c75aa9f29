//! Writes frames to the journal, and changes between its halves.
//!
//! A half grows in steps of zeros during its first lap, and is overwritten in place afterwards. A frame then changes no
//! metadata of the file system, so that it takes one request to the disk, and needs no free space.

use std::io;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use odradek_common::fs::{DIRECT_ALIGNMENT, File, OpenMode, is_full};
use parking_lot::{MappedMutexGuard, MutexGuard};

use super::checkpoint::JournaledSegment;
use super::frame::{ENTRY_HEADER_BYTES, FrameHeader, HEADER_BYTES, put_entry_header};
use super::link::JournalLink;
use super::{FILES, Journal};
use crate::error::{SYNCING, StorageError};
use crate::log_dir::LogDir;

/// A half is full at this many bytes for each segment that it covers, so that a checkpoint's fsyncs are a small part of
/// the disk's work for any number of partitions.
const BYTES_PER_SEGMENT: u64 = 128 << 10;
/// Unless the disk is small, a half takes at least this much. With more, the checkpoint of a few busy segments would
/// write so much at once that it stalls the rounds.
const HALF_BYTES_USUAL: u64 = 4 << 20;
/// A half doubles until it grows by this much. Each step commits the file system's own journal, with the inodes of all
/// active segments, so smaller steps would stall more rounds, and larger ones stall a round for longer.
const GROWTH_BYTES_MAX: u64 = 4 << 20;
/// A frame has room for this many entries of the largest size.
const LARGE_ENTRIES_PER_FRAME: usize = 4;

/// The bytes at the end of a log's active segment that are not durable yet.
#[must_use = "nothing is durable before it is added to a round"]
#[derive(Debug)]
pub struct JournalEntry<T> {
    pub(crate) link: Arc<JournalLink>,
    pub(crate) file: Arc<dyn File>,
    pub(crate) bytes: Range<u64>,
    /// What holds once the bytes are durable.
    pub(crate) completed: T,
}

impl<T> JournalEntry<T> {
    pub fn size_bytes(&self) -> u64 {
        self.bytes.end - self.bytes.start
    }
}

#[derive(Debug)]
struct Half {
    file: Arc<dyn File>,
    path: PathBuf,
    len: u64,
}

#[derive(Debug)]
pub(super) struct JournalWriter {
    current: Half,
    other: Half,
    /// The unit of the offsets and lengths of writes.
    unit: usize,
    /// Where the next frame goes in the current half, and its sequence number.
    position: u64,
    sequence: u64,
    /// The sequence numbers with which the current and the other half begin.
    current_first: u64,
    other_first: u64,
    /// True once a frame has said that the other half is not needed. Before that, a torn write over it would look like
    /// corruption.
    is_other_free: bool,
    /// The segments that have entries in the current half.
    segments: Vec<JournaledSegment>,
    /// The memory of the frame, which begins at an aligned address in it.
    buffer: Vec<u8>,
}

/// Collects the entries of one frame.
pub struct JournalRound<'a> {
    dir: &'a LogDir,
    journal: &'a Journal,
    writer: MappedMutexGuard<'a, JournalWriter>,
    /// The length of the frame so far.
    len: usize,
}

impl Journal {
    /// Creates the files and writes the first frame, unless that is done. Returns false if the disk is full.
    pub(super) fn start(&self, dir: &LogDir) -> Result<bool, StorageError> {
        let mut slot = self.writer.lock();
        if slot.is_none() {
            match self.create_writer(dir) {
                Err(error) if is_full(&error) => return Ok(false),
                created => *slot = Some(dir.guard(SYNCING, || dir.path.join(FILES[0]), created)?),
            }
        }
        Ok(true)
    }

    fn create_writer(&self, dir: &LogDir) -> io::Result<JournalWriter> {
        let [current, other] = FILES.map(|name| dir.path.join(name)).map(|path| {
            let file = self.fs.open(&path, OpenMode::Create)?;
            io::Result::Ok(Half { file, path, len: 0 })
        });
        let (current, other) = (current?, other?);
        let unit = current.file.begin_direct_writes().max(other.file.begin_direct_writes());
        let capacity = self.frame_bytes_max() + 2 * DIRECT_ALIGNMENT;
        let mut writer = JournalWriter {
            current,
            other,
            unit,
            position: 0,
            sequence: 0,
            current_first: 0,
            other_first: 0,
            is_other_free: true,
            segments: Vec::new(),
            buffer: vec![0; capacity],
        };
        writer.write(self, dir, HEADER_BYTES, 0)?;
        self.fs.sync_dir(&dir.path)?;
        Ok(writer)
    }

    fn frame_bytes_max(&self) -> usize {
        HEADER_BYTES + LARGE_ENTRIES_PER_FRAME * (ENTRY_HEADER_BYTES + self.entry_bytes_max() as usize)
    }
}

impl LogDir {
    /// Starts a frame. Returns `None` if the journal has no room before its checkpoint is complete, or is not in use.
    /// Only one round exists at a time.
    pub fn begin_journal_round(&self) -> Option<JournalRound<'_>> {
        let journal = self.journal.as_ref()?;
        let mut writer = MutexGuard::try_map(journal.writer.lock(), Option::as_mut).ok()?;
        if writer.position >= writer.half_bytes(journal) {
            let mut checkpoint = journal.checkpoint.lock();
            if writer.is_other_free {
                checkpoint.begin(writer.change_half());
            } else if !checkpoint.is_complete() {
                checkpoint.advance(1, 1);
                return None;
            }
        }
        Some(JournalRound { dir: self, journal, writer, len: HEADER_BYTES })
    }
}

impl JournalRound<'_> {
    /// Returns true if the frame has room for an entry of any size.
    pub fn has_room(&self) -> bool {
        self.len + ENTRY_HEADER_BYTES + self.journal.entry_bytes_max() as usize <= self.journal.frame_bytes_max()
    }

    /// Copies the entry's bytes from its segment into the frame. The result holds once [`JournalRound::commit`] has
    /// succeeded. Returns `None` if the frame is full or the bytes cannot be read, as after a truncation.
    pub fn add<T>(&mut self, entry: JournalEntry<T>) -> Option<T> {
        let JournalEntry { link, file, bytes, completed } = entry;
        let end = self.len + ENTRY_HEADER_BYTES + (bytes.end - bytes.start) as usize;
        if end > self.journal.frame_bytes_max() {
            return None;
        }
        let (header, content) = self.writer.frame().get_mut(self.len..end)?.split_at_mut(ENTRY_HEADER_BYTES);
        file.read_exact_at(content, bytes.start).ok()?;
        put_entry_header(header, link.id.number, &bytes);
        self.len = end;

        let half = self.writer.current_first;
        if link.listed_in.swap(half, Ordering::Relaxed) != half {
            self.writer.segments.push(JournaledSegment { link, file: Arc::downgrade(&file) });
        }
        Some(completed)
    }

    /// Makes the frame durable. Returns false if it could not, in which case the logs must sync their own files. A
    /// failure takes the log directory offline, unless the disk is merely full.
    #[must_use]
    pub fn commit(self) -> bool {
        let Self { dir, journal, mut writer, len } = self;
        let is_checkpointed = journal.checkpoint.lock().is_complete();
        let first_needed = if is_checkpointed { writer.current_first } else { writer.other_first };
        if dir.failure().is_some() {
            return false;
        }
        if let Err(error) = writer.write(journal, dir, len, first_needed) {
            if !is_full(&error) {
                dir.fail(SYNCING, writer.current.path.clone(), &error);
            }
            return false;
        }
        writer.is_other_free = is_checkpointed;
        journal.checkpoint.lock().advance(writer.position, writer.half_bytes(journal));
        true
    }
}

impl JournalWriter {
    fn frame(&mut self) -> &mut [u8] {
        aligned(&mut self.buffer)
    }

    /// Returns the position at which the current half is full. The last frames may end after it.
    fn half_bytes(&self, journal: &Journal) -> u64 {
        (self.segments.len() as u64 * BYTES_PER_SEGMENT).max(HALF_BYTES_USUAL).min(journal.half_bytes_max)
    }

    /// Continues at the start of the other half, and returns the segments that the full one covers.
    fn change_half(&mut self) -> Vec<JournaledSegment> {
        std::mem::swap(&mut self.current, &mut self.other);
        self.other_first = std::mem::replace(&mut self.current_first, self.sequence);
        self.position = 0;
        self.is_other_free = false;
        std::mem::take(&mut self.segments)
    }

    /// Writes the first `len` bytes of the buffer as the next frame.
    fn write(&mut self, journal: &Journal, dir: &LogDir, len: usize, first_needed: u64) -> io::Result<()> {
        let position = self.position;
        let end = position + len.next_multiple_of(self.unit) as u64;
        if end > self.current.len {
            self.grow(journal, dir, end)?;
        }

        let header = FrameHeader { run: journal.run, sequence: self.sequence, first_needed };
        let file = self.current.file.clone();
        let bytes = self.frame().split_at_mut((end - position) as usize).0;
        let (frame, zeros) = bytes.split_at_mut(len);
        header.seal(frame);
        zeros.fill(0);
        dir.calls.syncs.count(|| file.write_durably(bytes, position))?;

        self.position = end;
        self.sequence += 1;
        Ok(())
    }

    /// Extends the current half with zeros, at least up to `end`.
    fn grow(&mut self, journal: &Journal, dir: &LogDir, end: u64) -> io::Result<()> {
        let len = self.current.len;
        let wanted = len + len.min(GROWTH_BYTES_MAX).max(journal.entry_bytes_max());
        let new_len = wanted.min(self.half_bytes(journal)).max(end).next_multiple_of(DIRECT_ALIGNMENT as u64);
        let step = (new_len - len) as usize;
        let mut zeros = vec![0; step + DIRECT_ALIGNMENT];
        dir.calls.syncs.count(|| self.current.file.write_durably(aligned(&mut zeros).split_at(step).0, len))?;
        self.current.len = new_len;
        Ok(())
    }
}

/// Returns the part of `buffer` from its first address that suits a direct write.
fn aligned(buffer: &mut [u8]) -> &mut [u8] {
    let start = buffer.as_ptr().addr().wrapping_neg() % DIRECT_ALIGNMENT;
    buffer.split_at_mut(start).1
}
