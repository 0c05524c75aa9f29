//! Direct I/O (`O_DIRECT`), for the journal's writes and for integrity checks that must see the data on the device
//! rather than in the page cache.
//!
//! Dropping the cached pages first would not be enough: the kernel keeps pages that are dirty, mapped, or still in a
//! socket buffer. A direct read writes dirty pages back before it reads them, and leaves the cache as it is. It also
//! fails only for the blocks that it covers, whereas a buffered read fails for a whole folio.

use std::fs::File;
use std::io;
use std::num::NonZeroU64;
use std::os::unix::fs::FileExt;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use rustix::fs::{Advice, AtFlags, OFlags, StatxFlags, fadvise, fcntl_getfl, fcntl_setfl, statx};

use super::FOLIO_BYTES;

/// The alignment of offsets, lengths and buffers for direct I/O. It suits both 512-byte and 4 KiB sectors.
pub const DIRECT_ALIGNMENT: usize = 4096;
/// The smallest unit that any disk writes.
pub const SECTOR_BYTES: usize = 512;

/// Enables direct I/O for writes if the file system supports it, and returns the unit of their offsets and lengths.
pub(super) fn enable_writes(file: &File) -> usize {
    let stat = statx(file, "", AtFlags::EMPTY_PATH, StatxFlags::DIOALIGN).ok();
    let unit = match stat.filter(|stat| stat.stx_mask & StatxFlags::DIOALIGN.bits() != 0) {
        Some(stat) => stat.stx_dio_offset_align as usize,
        // Linux reports the unit since version 6.1.
        None => DIRECT_ALIGNMENT,
    };
    let is_direct = (SECTOR_BYTES..=DIRECT_ALIGNMENT).contains(&unit) && set_direct(file, true).is_ok();
    if is_direct { unit } else { SECTOR_BYTES }
}

/// The state of a file whose reads bypass the page cache.
#[derive(Debug)]
pub(super) struct DirectReads {
    /// False if the file system has rejected direct I/O.
    is_supported: AtomicBool,
}

impl DirectReads {
    pub fn enable(file: &File) -> Self {
        Self { is_supported: AtomicBool::new(set_direct(file, true).is_ok()) }
    }

    pub fn read(&self, file: &File, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        if self.is_supported.load(Relaxed) {
            match read_aligned(file, buffer, offset) {
                Err(error) if error.kind() == io::ErrorKind::InvalidInput => {
                    set_direct(file, false)?;
                    self.is_supported.store(false, Relaxed);
                }
                result => return result,
            }
        }
        // Without direct I/O, the best approximation is to drop the cached folios before reading.
        let start = offset - offset % FOLIO_BYTES;
        let end = (offset + buffer.len() as u64).next_multiple_of(FOLIO_BYTES);
        let _ = fadvise(file, start, NonZeroU64::new(end - start), Advice::DontNeed);
        file.read_at(buffer, offset)
    }
}

fn set_direct(file: &File, is_direct: bool) -> io::Result<()> {
    let mut flags = fcntl_getfl(file)?;
    flags.set(OFlags::DIRECT, is_direct);
    Ok(fcntl_setfl(file, flags)?)
}

fn read_aligned(file: &File, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
    let skipped = (offset % DIRECT_ALIGNMENT as u64) as usize;
    let len = (skipped + buffer.len()).next_multiple_of(DIRECT_ALIGNMENT);
    let mut memory = vec![0; len + DIRECT_ALIGNMENT];
    let start = memory.as_ptr().addr().wrapping_neg() % DIRECT_ALIGNMENT;
    let blocks = &mut memory[start..start + len];

    let read = file.read_at(blocks, offset - skipped as u64)?.saturating_sub(skipped).min(buffer.len());
    buffer[..read].copy_from_slice(&blocks[skipped..skipped + read]);
    Ok(read)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_range_is_read_as_it_was_written_even_before_a_sync() {
        let bytes = Vec::from_iter((0..3 * DIRECT_ALIGNMENT + 7).map(|at| (at % 251) as u8));
        let file = tempfile::tempfile().expect("a file");
        file.write_all_at(&bytes, 0).expect("written");
        for is_direct in [false, true] {
            let reads = if is_direct {
                DirectReads::enable(&file)
            } else {
                DirectReads { is_supported: AtomicBool::new(false) }
            };
            for (offset, len) in [
                (0, 1),
                (5, DIRECT_ALIGNMENT),
                (DIRECT_ALIGNMENT, 9 * DIRECT_ALIGNMENT),
                (bytes.len(), 9),
                (1 << 20, 9),
            ] {
                let mut buffer = vec![0; len];
                let read = reads.read(&file, &mut buffer, offset as u64).expect("read");
                assert_eq!(buffer[..read], bytes[offset.min(bytes.len())..(offset + len).min(bytes.len())]);
            }
        }
    }
}
