//! The format of the journal. Each durable write is one *frame*, which begins at a multiple of 512 bytes:
//!
//! ```text
//! frame: "ODJ1" | CRC-32C u32 of the rest | run u64 | sequence u64 | first needed u64 | length u32 | entries | zeros
//! entry: link number u64 | position in the segment u64 | length u32 | bytes
//! ```
//!
//! Sequence numbers count a run's frames in both halves. *First needed* is the oldest frame whose entries a checkpoint
//! has not covered yet. A frame is written only after the previous one is durable, so a crash can tear only the newest.
//! If any other needed frame is missing, the journal is corrupt.

use std::io;
use std::ops::Range;

use bytes::{Buf, BufMut};
use odradek_common::crc32c::crc32c;
use odradek_common::fs::{File, SECTOR_BYTES, is_unreadable};

const MAGIC: [u8; 4] = *b"ODJ1";
/// The checksum covers the bytes from this position on.
const CHECKED_FROM: usize = 8;
pub(super) const HEADER_BYTES: usize = 36;
pub(super) const ENTRY_HEADER_BYTES: usize = 20;
/// No writer exceeds this length of a frame's entries.
const ENTRIES_BYTES_MAX: usize = 8 << 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct FrameHeader {
    pub run: u64,
    pub sequence: u64,
    pub first_needed: u64,
}

impl FrameHeader {
    /// Fills in the header of `frame`, whose entries follow the space for it.
    pub fn seal(self, frame: &mut [u8]) {
        let entries_bytes = frame.len() - HEADER_BYTES;
        let (mut start, checked) = frame.split_at_mut(CHECKED_FROM);
        let mut fields = &mut *checked;
        [self.run, self.sequence, self.first_needed].into_iter().for_each(|field| fields.put_u64(field));
        fields.put_u32(entries_bytes as u32);
        start.put_slice(&MAGIC);
        start.put_u32(crc32c(checked));
    }

    /// Returns the header, the checksum and the length of the entries.
    fn parse(mut bytes: &[u8]) -> Option<(Self, u32, usize)> {
        bytes = bytes.strip_prefix(&MAGIC)?;
        let crc = bytes.try_get_u32().ok()?;
        let mut field = || bytes.try_get_u64().ok();
        let header = Self { run: field()?, sequence: field()?, first_needed: field()? };
        let entries_bytes = bytes.try_get_u32().ok()? as usize;
        (entries_bytes <= ENTRIES_BYTES_MAX).then_some((header, crc, entries_bytes))
    }
}

pub(super) fn put_entry_header(mut out: &mut [u8], link: u64, bytes: &Range<u64>) {
    out.put_u64(link);
    out.put_u64(bytes.start);
    out.put_u32((bytes.end - bytes.start) as u32);
}

/// An entry that was found in a half.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct StoredEntry {
    pub link: u64,
    pub segment_position: u64,
    /// Where the entry's bytes are in the half.
    pub position: u64,
    pub len: u32,
}

/// Appends the entries in `bytes`, which are at `position` in their half, to `entries`.
fn parse_entries(mut bytes: &[u8], position: u64, entries: &mut Vec<StoredEntry>) -> Option<()> {
    let end = position + bytes.len() as u64;
    while !bytes.is_empty() {
        let link = bytes.try_get_u64().ok()?;
        let segment_position = bytes.try_get_u64().ok()?;
        let len = bytes.try_get_u32().ok()?;
        entries.push(StoredEntry { link, segment_position, position: end - bytes.len() as u64, len });
        bytes = bytes.get(len as usize..)?;
    }
    Some(())
}

/// Calls `visit` with each intact frame of a half whose run `is_wanted`, in the order of their positions. Returns false
/// if the disk could not read some part.
///
/// The run is checked first because clients cannot know it, so that a record which looks like a frame is never one.
pub(super) fn scan(
    half: &dyn File,
    is_wanted: impl Fn(u64) -> bool,
    mut visit: impl FnMut(FrameHeader, &[StoredEntry]),
) -> io::Result<bool> {
    let len = half.len()?;
    let mut is_readable = true;
    let mut bytes = Vec::new();
    let mut entries = Vec::new();
    let mut position = 0;
    while position + HEADER_BYTES as u64 <= len {
        entries.clear();
        let frame = match read_frame(half, position..len, &is_wanted, &mut bytes) {
            Err(error) if is_unreadable(&error) => {
                is_readable = false;
                None
            }
            result => result?,
        };
        let body = bytes.get(HEADER_BYTES..).unwrap_or_default();
        if let Some(header) = frame
            && parse_entries(body, position + HEADER_BYTES as u64, &mut entries).is_some()
        {
            visit(header, &entries);
            position += bytes.len().next_multiple_of(SECTOR_BYTES) as u64;
        } else {
            position += SECTOR_BYTES as u64;
        }
    }
    Ok(is_readable)
}

/// Reads the frame at the start of `within` into `bytes`. Returns `None` if there is no intact one.
fn read_frame(
    half: &dyn File,
    within: Range<u64>,
    is_wanted: impl Fn(u64) -> bool,
    bytes: &mut Vec<u8>,
) -> io::Result<Option<FrameHeader>> {
    let mut start = [0; HEADER_BYTES];
    half.read_exact_at(&mut start, within.start)?;
    let Some((header, crc, entries_bytes)) = FrameHeader::parse(&start) else { return Ok(None) };
    let len = HEADER_BYTES + entries_bytes;
    if !is_wanted(header.run) || len as u64 > within.end - within.start {
        return Ok(None);
    }
    bytes.resize(len, 0);
    half.read_exact_at(bytes, within.start)?;
    Ok((bytes.get(CHECKED_FROM..).map(crc32c) == Some(crc)).then_some(header))
}

/// Reads a half of a journal, and returns the number of entries in its intact frames. The fuzzer calls it.
pub fn check_journal(half: &dyn File) -> io::Result<usize> {
    let mut count = 0;
    scan(half, |_| true, |_, entries| count += entries.len())?;
    Ok(count)
}
