//! Reads an lz4 frame as strictly as Kafka does: no legacy frame, no skippable frame, no linked blocks, and an end
//! mark. [`StreamEnd`] decides whether bytes may follow the frame.
//!
//! ```text
//! magic u32, flags u8, block size u8, (content size u64), header checksum u8
//! blocks: length u32 (highest bit: stored as it is), bytes, (checksum u32)
//! end mark: 0u32, (content checksum u32)
//! ```
//!
//! The library's frame decoder zeroes a buffer of the largest block size for every frame. Go clients declare 4 MiB even
//! for a batch of 1 KiB, so only the library's block decoder is used.

use std::hash::Hasher;
use std::io::{self, Read};

use lz4_flex::block::{DecompressError, decompress_into};
use twox_hash::XxHash32;

use super::{BYTES_AFTER_END, StreamEnd};

const MAGIC: [u8; 4] = 0x184D_2204u32.to_le_bytes();
const VERSION_1: u8 = 1 << 6;
const INDEPENDENT_BLOCKS: u8 = 1 << 5;
const BLOCK_CHECKSUMS: u8 = 1 << 4;
const CONTENT_SIZE: u8 = 1 << 3;
const CONTENT_CHECKSUM: u8 = 1 << 2;
const STORED_BLOCK: u32 = 1 << 31;

/// A block does not state its decompressed size. The buffer starts at this multiple of the compressed size, and grows
/// by the same factor until the block fits.
const BUFFER_FACTOR: usize = 8;

const TRUNCATED: &str = "its frame is cut off";

pub(super) struct Lz4Reader<'a> {
    /// The blocks that have not been read yet, or `None` after the end mark.
    rest: Option<&'a [u8]>,
    end: StreamEnd,
    has_block_checksums: bool,
    block_bytes_max: usize,
    /// The content size that the header declares, if it does.
    declared_bytes: Option<u64>,
    content_bytes: u64,
    content_hash: Option<XxHash32>,
    /// The current block is `buffer[..filled]`, of which `position` bytes have been read.
    buffer: Vec<u8>,
    filled: usize,
    position: usize,
}

impl<'a> Lz4Reader<'a> {
    /// Checks the header of `frame`.
    pub fn new(mut frame: &'a [u8], end: StreamEnd) -> Result<Self, &'static str> {
        if take(&mut frame)? != MAGIC {
            return Err("it does not begin with an lz4 frame");
        }
        let header = frame;
        let [flags, block_size] = take(&mut frame)?;
        if flags & INDEPENDENT_BLOCKS == 0 {
            return Err("its frame has blocks that depend on each other, which Kafka's clients cannot read: write \
                        independent blocks");
        }
        if flags & !(BLOCK_CHECKSUMS | CONTENT_SIZE | CONTENT_CHECKSUM) != VERSION_1 | INDEPENDENT_BLOCKS {
            return Err("its frame has an unknown version, a reserved flag or a dictionary");
        }
        let block_bytes_max = match block_size {
            0x40 => 64 << 10,
            0x50 => 256 << 10,
            0x60 => 1 << 20,
            0x70 => 4 << 20,
            _ => return Err("its frame has an unknown block size"),
        };

        let declared_bytes = if flags & CONTENT_SIZE == 0 { None } else { Some(u64::from_le_bytes(take(&mut frame)?)) };
        let (descriptor, _) = header.split_at(header.len() - frame.len());
        if take(&mut frame)? != [(XxHash32::oneshot(0, descriptor) >> 8) as u8] {
            return Err("its frame header has a wrong checksum");
        }

        Ok(Self {
            rest: Some(frame),
            end,
            has_block_checksums: flags & BLOCK_CHECKSUMS != 0,
            block_bytes_max,
            declared_bytes,
            content_bytes: 0,
            content_hash: (flags & CONTENT_CHECKSUM != 0).then(|| XxHash32::with_seed(0)),
            buffer: Vec::new(),
            filled: 0,
            position: 0,
        })
    }

    /// Decompresses the first block of `rest`, or checks the frame's content if that is the end mark.
    fn next_block(&mut self, mut rest: &'a [u8]) -> Result<(), &'static str> {
        let word = u32::from_le_bytes(take(&mut rest)?);
        let length = (word & !STORED_BLOCK) as usize;
        if word == 0 {
            self.check_content(rest)?;
            self.rest = None;
            return Ok(());
        }

        if length > self.block_bytes_max {
            return Err("a block is larger than its frame allows");
        }
        let block = rest.split_off(..length).ok_or(TRUNCATED)?;
        if self.has_block_checksums && u32::from_le_bytes(take(&mut rest)?) != XxHash32::oneshot(0, block) {
            return Err("a block has a wrong checksum");
        }

        self.filled = if word & STORED_BLOCK == 0 {
            self.decompress(block)?
        } else {
            block.clone_into(&mut self.buffer);
            length
        };
        self.position = 0;
        self.rest = Some(if word == STORED_BLOCK { after_empty_block(rest)? } else { rest });
        self.content_bytes += self.filled as u64;
        if let Some(hash) = &mut self.content_hash {
            hash.write(self.buffer.get(..self.filled).unwrap_or_default());
        }
        Ok(())
    }

    /// Decompresses `block` into the buffer, and returns its size.
    fn decompress(&mut self, block: &[u8]) -> Result<usize, &'static str> {
        let mut room = self.buffer.len().max(block.len() * BUFFER_FACTOR);
        loop {
            self.buffer.resize(room.min(self.block_bytes_max), 0);
            match decompress_into(block, &mut self.buffer) {
                Ok(bytes) => return Ok(bytes),
                Err(DecompressError::OutputTooSmall { .. }) if room < self.block_bytes_max => room *= BUFFER_FACTOR,
                Err(DecompressError::OutputTooSmall { .. }) => return Err("a block is larger than its frame allows"),
                Err(_) => return Err("a block cannot be decompressed"),
            }
        }
    }

    fn check_content(&self, mut trailer: &[u8]) -> Result<(), &'static str> {
        if self.declared_bytes.is_some_and(|bytes| bytes != self.content_bytes) {
            return Err("its content does not have the size that its frame declares");
        }
        if let Some(hash) = &self.content_hash
            && u32::from_le_bytes(take(&mut trailer)?) != hash.finish_32()
        {
            return Err("its content has a wrong checksum");
        }
        if self.end == StreamEnd::Strict && !trailer.is_empty() { Err(BYTES_AFTER_END) } else { Ok(()) }
    }
}

impl Read for Lz4Reader<'_> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        while self.position == self.filled {
            let Some(rest) = self.rest else { return Ok(0) };
            self.next_block(rest).map_err(|why| io::Error::new(io::ErrorKind::InvalidData, why))?;
        }
        let read = self.buffer.get(self.position..self.filled).unwrap_or_default().read(out)?;
        self.position += read;
        Ok(read)
    }
}

/// Returns the rest of a frame after an empty stored block, from the end mark on. Kafka's reader takes such a block for
/// the end mark, while other clients read on, so no further block may follow.
fn after_empty_block(rest: &[u8]) -> Result<&[u8], &'static str> {
    const END_MARK: &[u8] = &[0; 4];
    match rest {
        [] => Ok(END_MARK),
        _ if rest.starts_with(END_MARK) => Ok(rest),
        _ => Err("its frame continues after an empty block, where Kafka's clients stop reading"),
    }
}

fn take<const N: usize>(bytes: &mut &[u8]) -> Result<[u8; N], &'static str> {
    let (first, rest) = bytes.split_first_chunk().ok_or(TRUNCATED)?;
    *bytes = rest;
    Ok(*first)
}

#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::indexing_slicing)]
mod tests {
    use std::io::Write;

    use lz4_flex::frame::{BlockSize, FrameDecoder, FrameEncoder, FrameInfo};
    use odradek_common::rng::{Rng, SplitMix64};

    use super::*;

    /// The three lowest bits of `options` select block checksums, a content checksum and a content size.
    fn frame(content: &[u8], block_size: BlockSize, options: u8) -> Vec<u8> {
        let info = FrameInfo::new()
            .block_size(block_size)
            .block_checksums(options & 1 != 0)
            .content_checksum(options & 2 != 0)
            .content_size((options & 4 != 0).then_some(content.len() as u64));
        let mut encoder = FrameEncoder::with_frame_info(info, Vec::new());
        encoder.write_all(content).unwrap();
        encoder.finish().unwrap()
    }

    fn read_all(mut reader: impl Read) -> Option<Vec<u8>> {
        let mut content = Vec::new();
        reader.read_to_end(&mut content).ok().map(|_| content)
    }

    fn read(frame: &[u8]) -> Option<Vec<u8>> {
        read_all(Lz4Reader::new(frame, StreamEnd::Lenient).ok()?)
    }

    fn text(bytes: usize) -> Vec<u8> {
        (0u32..).flat_map(|n| format!("{} of {};", n % 97, n / 31).into_bytes()).take(bytes).collect()
    }

    #[test]
    fn every_kind_of_frame_is_read() {
        let mut rng = SplitMix64::new(1);
        let noise = Vec::from_iter((0..70_000).map(|_| rng.below(256) as u8));
        let mixed = [&noise[..], &[0; 300_000], &text(100_000), &noise[..9]].concat();
        for content in [text(1), text(1_024), noise, vec![0; (4 << 20) + 1], mixed] {
            for block_size in [BlockSize::Max64KB, BlockSize::Max256KB, BlockSize::Max1MB, BlockSize::Max4MB] {
                for options in [0, 1, 2, 4, 7] {
                    let found = read(&frame(&content, block_size, options));
                    assert!(found.as_ref() == Some(&content), "{} bytes, {block_size:?}, {options}", content.len());
                }
            }
        }
    }

    #[test]
    fn the_buffer_is_sized_by_the_data() {
        for content in [text(1_024), vec![0; 1_024], vec![0; 100_000]] {
            let frame = frame(&content, BlockSize::Max4MB, 2);
            let mut reader = Lz4Reader::new(&frame, StreamEnd::Strict).unwrap();
            assert_eq!(read_all(&mut reader).unwrap().len(), content.len());
            assert!(reader.buffer.capacity() <= BUFFER_FACTOR * content.len(), "{}", reader.buffer.capacity());
        }
    }

    #[test]
    fn a_corrupt_frame_is_accepted_only_if_the_library_reads_the_same_from_it() {
        for options in 0..8 {
            let intact = frame(&text(300), BlockSize::Max64KB, options);
            for position in 0..intact.len() {
                assert_eq!(read(&intact[..position]), None, "truncated to {position}");
                for bit in 0..8 {
                    let mut corrupt = intact.clone();
                    corrupt[position] ^= 1 << bit;
                    let Some(content) = read(&corrupt) else { continue };
                    // Unlike the library, Kafka takes an empty stored block for the end mark.
                    let reference = if corrupt.ends_with(&STORED_BLOCK.to_le_bytes()) { &intact } else { &corrupt };
                    assert_eq!(read_all(FrameDecoder::new(&reference[..])), Some(content), "bit {bit} of {position}");
                }
            }
        }
    }

    #[test]
    fn frames_of_the_reference_library_are_read() {
        use lz4::liblz4::BlockChecksum::{BlockChecksumEnabled, NoBlockChecksum};
        use lz4::{BlockMode, BlockSize, ContentChecksum, EncoderBuilder};

        let mut rng = SplitMix64::new(2);
        for _ in 0..200 {
            let mut encoder = EncoderBuilder::new()
                .level(rng.below(6) as u32)
                .block_mode(BlockMode::Independent)
                .block_size(if rng.below(2) == 0 { BlockSize::Max64KB } else { BlockSize::Max4MB })
                .block_checksum(if rng.below(2) == 0 { BlockChecksumEnabled } else { NoBlockChecksum })
                .checksum(if rng.below(2) == 0 {
                    ContentChecksum::ChecksumEnabled
                } else {
                    ContentChecksum::NoChecksum
                })
                .build(Vec::new())
                .unwrap();

            // Each flush ends a block, so that stored and compressed blocks of all sizes follow each other.
            let mut content = Vec::new();
            for _ in 0..rng.below(6) {
                let bytes = 1 << rng.below(18);
                let piece = match rng.below(3) {
                    0 => text(bytes),
                    1 => vec![7; bytes],
                    _ => Vec::from_iter((0..bytes).map(|_| rng.below(256) as u8)),
                };
                encoder.write_all(&piece).and_then(|()| encoder.flush()).unwrap();
                content.extend(piece);
            }
            let (frame, ended) = encoder.finish();
            ended.unwrap();
            assert!(read(&frame) == Some(content));
        }
    }

    #[test]
    fn an_empty_stored_block_is_accepted_only_before_the_end_mark() {
        let intact = frame(&text(300), BlockSize::Max4MB, 2);
        let (blocks, trailer) = intact.split_at(intact.len() - 8);
        let followed_by = |rest: &[u8]| read(&[blocks, &STORED_BLOCK.to_le_bytes(), rest].concat());
        assert_eq!(followed_by(trailer), Some(text(300)));
        assert_eq!(followed_by(b"\0\0\0\x001234"), None, "a wrong content checksum");
        assert_eq!(followed_by(&intact[7..]), None, "a further block");
    }

    #[test]
    fn a_block_that_expands_beyond_the_declared_block_size_is_refused() {
        let large = frame(&[0; (64 << 10) + 1], BlockSize::Max256KB, 0);
        let small = frame(b"header", BlockSize::Max64KB, 0);
        assert_eq!(read(&[&small[..7], &large[7..]].concat()), None);
    }
}
