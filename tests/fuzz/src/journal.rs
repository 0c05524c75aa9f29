//! The journal of a log directory, whose layout `docs/FORMATS.md` describes.

use std::path::Path;

use odradek_broker_storage::check_journal;
use odradek_common::fs::{Fs, OpenMode, SECTOR_BYTES, write_file_atomically};
use odradek_test_disks::MemFs;

use crate::wire;

/// The length of a frame's magic number and checksum. The checksum covers the bytes after them.
const CHECKED_FROM: usize = 8;
const HEADER_BYTES: usize = 36;
const ENTRY_HEADER_BYTES: usize = 20;

/// Reads a half of a journal as it is, and with the checksums that let its frames pass.
pub fn journal(data: &[u8]) {
    let mut repaired = data.to_vec();
    // A frame may contain the start of a later one, so the later checksum is repaired first.
    for start in (0..data.len()).step_by(SECTOR_BYTES).rev() {
        repair_checksum(&mut repaired[start..]);
    }
    for half in [data, repaired.as_slice()] {
        assert!(count_entries(half) <= half.len() / ENTRY_HEADER_BYTES);
    }
}

fn count_entries(half: &[u8]) -> usize {
    let fs = MemFs::new();
    let path = Path::new("/logs/journal.0");
    fs.create_dir_all(Path::new("/logs")).expect("made");
    write_file_atomically(&fs, path, half).expect("written");
    let file = fs.open(path, OpenMode::Read).expect("opened");
    check_journal(&*file).expect("a corrupt frame is skipped, and is no error")
}

/// Sets the checksum of the frame at the start of `bytes`, unless the frame ends after them.
fn repair_checksum(bytes: &mut [u8]) {
    let Some(&[.., a, b, c, d]) = bytes.first_chunk::<HEADER_BYTES>() else { return };
    let end = HEADER_BYTES + u32::from_be_bytes([a, b, c, d]) as usize;
    let Some(checked) = bytes.get(CHECKED_FROM..end) else { return };
    let crc = crc32c::crc32c(checked).to_be_bytes();
    bytes[CHECKED_FROM - crc.len()..CHECKED_FROM].copy_from_slice(&crc);
}

/// Returns a frame with one entry for each of `contents`.
fn frame(sequence: u64, contents: &[&[u8]]) -> Vec<u8> {
    const RUN: u64 = 0xab;
    const FIRST_NEEDED: u64 = 0;
    const SEGMENT_POSITION: u64 = 4096;

    let mut entries = Vec::<u8>::new();
    for (link, content) in (0_u64..).zip(contents) {
        entries.extend(link.to_be_bytes());
        entries.extend(SEGMENT_POSITION.to_be_bytes());
        entries.extend((content.len() as u32).to_be_bytes());
        entries.extend_from_slice(content);
    }

    let mut bytes = b"ODJ1\0\0\0\0".to_vec();
    bytes.extend([RUN, sequence, FIRST_NEEDED].into_iter().flat_map(u64::to_be_bytes));
    bytes.extend((entries.len() as u32).to_be_bytes());
    bytes.extend(entries);
    repair_checksum(&mut bytes);
    bytes.resize(bytes.len().next_multiple_of(SECTOR_BYTES), 0);
    bytes
}

/// Every seed has three entries.
pub fn journal_seeds() -> Vec<Vec<u8>> {
    let short: &[u8] = b"records";
    let long: &[u8] = &[7; 2 * SECTOR_BYTES];
    let mut seeds = vec![
        [frame(0, &[]), frame(1, &[short, long]), frame(2, &[short])].concat(),
        // A frame of an earlier lap follows the newest one.
        [frame(9, &[short, short]), vec![0; SECTOR_BYTES], frame(2, &[long])].concat(),
    ];
    seeds.extend(wire::record_batches_seeds().iter().map(|batches| frame(1, &[short, batches.as_slice(), short])));
    seeds
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_reader_finds_all_entries_of_the_seeds() {
        for seed in journal_seeds() {
            assert_eq!(count_entries(&seed), 3);
        }
    }
}
