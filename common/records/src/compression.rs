//! The compression codecs of record batches: none, gzip, snappy, lz4 (frame format) and zstd (KIP-110). Snappy is
//! written with the framing of `snappy-java`, as in Kafka, and unframed blocks can be read as well.
//!
//! Decompression is streamed, and its output is limited. The formats bound the decoders' memory: 4 MiB for an lz4
//! block, 128 MiB for a zstd window (of which only the written parts become resident), and for snappy 64 times the
//! length of a compressed block. Most batches are far smaller than their frames allow, so buffers are sized by the
//! data.

#![deny(clippy::unwrap_used, clippy::indexing_slicing)]

mod lz4_reader;
mod zstd_contexts;

use std::io::{self, Read, Write};

use self::lz4_reader::Lz4Reader;

/// A compression codec. Its discriminant is the ID in a batch's attributes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Codec {
    #[default]
    None,
    Gzip,
    Snappy,
    Lz4,
    Zstd,
}

impl Codec {
    pub const ALL: [Codec; 5] = [Codec::None, Codec::Gzip, Codec::Snappy, Codec::Lz4, Codec::Zstd];

    pub fn from_id(id: u8) -> Option<Self> {
        Self::ALL.get(usize::from(id)).copied()
    }

    pub fn id(self) -> u8 {
        self as u8
    }

    /// Returns the codec's name in configs, such as `none`, `gzip` or `zstd`.
    pub fn name(self) -> &'static str {
        match self {
            Self::None => "none",
            Self::Gzip => "gzip",
            Self::Snappy => "snappy",
            Self::Lz4 => "lz4",
            Self::Zstd => "zstd",
        }
    }

    /// Finds a codec by name. It also accepts `uncompressed`, which is what the topic config `compression.type` calls
    /// `none`.
    pub fn from_name(name: &str) -> Option<Self> {
        if name == "uncompressed" {
            return Some(Self::None);
        }
        Self::ALL.into_iter().find(|codec| codec.name() == name)
    }
}

/// A codec and its level (KIP-390).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Compression {
    pub codec: Codec,
    /// The compression level, or `None` for the codec's default. gzip takes 1 to 9, zstd its library's levels, and
    /// snappy none. lz4 takes 1 to 17, where [`LZ4_LEVEL_FAST`] selects the fast compressor and all others the
    /// high-compression one.
    pub level: Option<i32>,
}

impl From<Codec> for Compression {
    fn from(codec: Codec) -> Self {
        Self { codec, level: None }
    }
}

/// Failure of compression or decompression.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CompressionError {
    #[error("the record batch names the unknown compression codec {0}")]
    UnknownCodec(u8),
    #[error("the {codec} data of the record batch are corrupt: {message}")]
    Damaged { codec: &'static str, message: String },
    #[error("the record batch decompresses to more than {bytes_max} bytes")]
    TooLarge { bytes_max: usize },
    #[error("the records could not be compressed with {codec}: {message}")]
    Compress { codec: &'static str, message: String },
}

/// The lz4 level that selects the fast compressor, and is Kafka's default. All other levels select the high-compression
/// one.
pub const LZ4_LEVEL_FAST: i32 = 9;
/// The lowest and highest level of lz4's high-compression mode. Kafka's higher levels, up to 17, give the same result
/// as the highest.
const LZ4_HIGH_COMPRESSION_LEVELS: (i32, i32) = (2, 12);

/// Header of the `snappy-java` framing: magic, version 1, lowest compatible version 1.
const XERIAL_HEADER: [u8; 16] = [0x82, b'S', b'N', b'A', b'P', b'P', b'Y', 0, 0, 0, 0, 1, 0, 0, 0, 1];
const XERIAL_MAGIC_BYTES: usize = 8;
/// Uncompressed bytes per block, the default of `snappy-java`.
const XERIAL_BLOCK_BYTES: usize = 32 * 1024;
/// The largest expansion ratio accepted for a snappy block. An element of 3 bytes expands to at most 64, so a block
/// that claims more is invalid.
const SNAPPY_RATIO_MAX: usize = 64;

/// Compresses `bytes` and appends the result to `out`.
pub fn compress(compression: Compression, bytes: &[u8], out: &mut Vec<u8>) -> Result<(), CompressionError> {
    let codec = compression.codec;
    let result: io::Result<()> = match codec {
        Codec::None => out.write_all(bytes),
        Codec::Gzip => {
            let level = match compression.level {
                Some(level @ 1..=9) => flate2::Compression::new(level as u32),
                _ => flate2::Compression::default(),
            };
            let mut encoder = flate2::write::GzEncoder::new(&mut *out, level);
            encoder.write_all(bytes).and_then(|()| encoder.finish().map(drop))
        }
        Codec::Snappy => compress_xerial(bytes, out),
        // lz4 is written in independent blocks of 64 KiB without checksums, as Kafka does. The Java client rejects
        // linked blocks.
        Codec::Lz4 if compression.level.is_some_and(|level| level != LZ4_LEVEL_FAST) => {
            let (least, most) = LZ4_HIGH_COMPRESSION_LEVELS;
            let level = compression.level.unwrap_or(least).clamp(least, most);
            let encoder = lz4::EncoderBuilder::new()
                .level(level.unsigned_abs())
                .block_mode(lz4::BlockMode::Independent)
                .block_size(lz4::BlockSize::Max64KB)
                .block_checksum(lz4::liblz4::BlockChecksum::NoBlockChecksum)
                .checksum(lz4::ContentChecksum::NoChecksum)
                .build(&mut *out);
            encoder.and_then(|mut encoder| {
                let written = encoder.write_all(bytes);
                let (_, ended) = encoder.finish();
                written.and(ended)
            })
        }
        Codec::Lz4 => {
            let info = lz4_flex::frame::FrameInfo::new()
                .block_mode(lz4_flex::frame::BlockMode::Independent)
                .block_size(lz4_flex::frame::BlockSize::Max64KB);
            let mut encoder = lz4_flex::frame::FrameEncoder::with_frame_info(info, &mut *out);
            // Without the flush, a frame of one block would declare its content size, which Kafka's frames never do.
            let written = encoder.write_all(bytes).and_then(|()| encoder.flush());
            written.and_then(|()| encoder.finish().map(drop).map_err(io::Error::other))
        }
        Codec::Zstd => zstd_contexts::compress(bytes, compression.level.unwrap_or(3), out),
    };
    result.map_err(|error| CompressionError::Compress { codec: codec.name(), message: error.to_string() })
}

fn compress_xerial(bytes: &[u8], out: &mut Vec<u8>) -> io::Result<()> {
    let mut encoder = snap::raw::Encoder::new();
    out.extend_from_slice(&XERIAL_HEADER);
    for block in bytes.chunks(XERIAL_BLOCK_BYTES) {
        let compressed = encoder.compress_vec(block).map_err(io::Error::other)?;
        out.extend_from_slice(&(compressed.len() as i32).to_be_bytes());
        out.extend_from_slice(&compressed);
    }
    Ok(())
}

/// Decompresses `bytes`. Fails if the result is longer than `bytes_max`.
pub fn decompress(codec: Codec, bytes: &[u8], bytes_max: usize) -> Result<Vec<u8>, CompressionError> {
    let mut out = Vec::new();
    let read = with_reader(codec, bytes, StreamEnd::Lenient, |stream| {
        stream.take(bytes_max as u64 + 1).read_to_end(&mut out)
    })?;
    read.map_err(|error| damaged(codec, &error))?;
    if out.len() > bytes_max { Err(CompressionError::TooLarge { bytes_max }) } else { Ok(out) }
}

pub(crate) fn damaged(codec: Codec, error: &io::Error) -> CompressionError {
    CompressionError::Damaged { codec: codec.name(), message: error.to_string() }
}

/// What may follow the end of a compressed stream.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum StreamEnd {
    /// Whatever Kafka's Java client tolerates, because a stored batch may have it: any bytes after an lz4 frame, and
    /// further gzip or snappy streams.
    Lenient,
    /// Nothing, because librdkafka would stop at the batch or miss records. Only zstd may have further frames.
    Strict,
}

const BYTES_AFTER_END: &str = "bytes follow the end of the compressed stream, which some clients cannot read";

/// Calls `read` with a stream of the decompressed bytes. The stream is not limited, so the caller must bound what it
/// reads.
pub(crate) fn with_reader<T>(
    codec: Codec,
    mut bytes: &[u8],
    end: StreamEnd,
    read: impl FnOnce(&mut dyn Read) -> T,
) -> Result<T, CompressionError> {
    let refused = |message: &str| CompressionError::Damaged { codec: codec.name(), message: message.to_owned() };
    Ok(match codec {
        Codec::None => read(&mut bytes),
        Codec::Gzip if end == StreamEnd::Strict => read(&mut SingleGzipReader(flate2::bufread::GzDecoder::new(bytes))),
        Codec::Gzip => read(&mut flate2::bufread::MultiGzDecoder::new(bytes)),
        Codec::Snappy => read(&mut SnappyReader::new(bytes, end)),
        Codec::Lz4 => read(&mut Lz4Reader::new(bytes, end).map_err(refused)?),
        Codec::Zstd => {
            crate::zstd_frames::check_magic_numbers(bytes).map_err(refused)?;
            zstd_contexts::with_reader(bytes, read).map_err(refused)?
        }
    })
}

/// Reads one gzip stream, and fails if bytes follow it.
struct SingleGzipReader<'a>(flate2::bufread::GzDecoder<&'a [u8]>);

impl Read for SingleGzipReader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let read = self.0.read(buffer)?;
        if read == 0 && !buffer.is_empty() && !self.0.get_ref().is_empty() {
            return Err(io::Error::new(io::ErrorKind::InvalidData, BYTES_AFTER_END));
        }
        Ok(read)
    }
}

/// Reads the blocks of `snappy-java`'s framing one by one, or a single bare block.
struct SnappyReader<'a> {
    rest: &'a [u8],
    framed: bool,
    end: StreamEnd,
    block: Vec<u8>,
    position: usize,
}

impl<'a> SnappyReader<'a> {
    fn new(bytes: &'a [u8], end: StreamEnd) -> Self {
        let framed =
            bytes.len() >= XERIAL_HEADER.len() && bytes.starts_with(XERIAL_HEADER.split_at(XERIAL_MAGIC_BYTES).0);
        let rest = if framed { bytes.split_at(XERIAL_HEADER.len()).1 } else { bytes };
        Self { rest, framed, end, block: Vec::new(), position: 0 }
    }

    /// Decompresses the next block into `block`. It stays empty if the next bytes are only the header of a concatenated
    /// stream.
    fn next_block(&mut self) -> io::Result<()> {
        self.block.clear();
        self.position = 0;
        let invalid = |what: &str| io::Error::new(io::ErrorKind::InvalidData, what.to_owned());

        let block = if self.framed {
            // Streams may be concatenated, as in `snappy-java`.
            if self.rest.starts_with(&XERIAL_HEADER) {
                if self.end == StreamEnd::Strict {
                    return Err(invalid(BYTES_AFTER_END));
                }
                self.rest = self.rest.get(XERIAL_HEADER.len()..).unwrap_or_default();
                return Ok(());
            }
            let (length, rest) = self.rest.split_first_chunk().ok_or_else(|| invalid("a block's length is cut off"))?;
            let length =
                usize::try_from(i32::from_be_bytes(*length)).map_err(|_| invalid("a block's length is negative"))?;
            let (block, rest) = rest.split_at_checked(length).ok_or_else(|| invalid("a block is cut off"))?;
            self.rest = rest;
            block
        } else {
            std::mem::take(&mut self.rest)
        };

        let length = snap::raw::decompress_len(block).map_err(io::Error::other)?;
        if length > block.len().saturating_mul(SNAPPY_RATIO_MAX) {
            return Err(invalid("a block claims more bytes than it can hold"));
        }
        self.block.resize(length, 0);
        let written = snap::raw::Decoder::new().decompress(block, &mut self.block).map_err(io::Error::other)?;
        self.block.truncate(written);
        Ok(())
    }
}

impl Read for SnappyReader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.position == self.block.len() {
            if self.rest.is_empty() {
                return Ok(0);
            }
            self.next_block()?;
        }
        let available = self.block.get(self.position..).unwrap_or_default();
        let read = (&mut &*available).read(buffer)?;
        self.position += read;
        Ok(read)
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::indexing_slicing)]
mod tests {
    use super::*;

    #[test]
    fn every_codec_round_trips_and_keeps_its_bound() {
        let bytes: Vec<u8> = (0..200_000u32).flat_map(|n| (n / 7).to_le_bytes()).collect();
        for codec in Codec::ALL {
            for input in [&bytes[..], &bytes[..1], &[]] {
                let mut out = Vec::new();
                compress(codec.into(), input, &mut out).expect("compressed");
                assert_eq!(decompress(codec, &out, input.len()).expect("decompressed"), input, "{codec:?}");
                if !input.is_empty() {
                    let error = decompress(codec, &out, input.len() - 1).unwrap_err();
                    assert_eq!(error, CompressionError::TooLarge { bytes_max: input.len() - 1 }, "{codec:?}");
                }
            }
        }
    }

    #[test]
    fn an_lz4_frame_of_linked_blocks_is_refused() {
        let info = lz4_flex::frame::FrameInfo::new().block_mode(lz4_flex::frame::BlockMode::Linked);
        let mut encoder = lz4_flex::frame::FrameEncoder::with_frame_info(info, Vec::new());
        encoder.write_all(b"linked").unwrap();
        let error = decompress(Codec::Lz4, &encoder.finish().unwrap(), 100).unwrap_err();
        assert!(error.to_string().contains("independent blocks"), "{error}");
    }

    #[test]
    fn an_lz4_frame_that_kafka_cannot_read_is_refused() {
        let mut frame = Vec::new();
        let content: Vec<u8> = (0..200_000u32).flat_map(|n| (n.wrapping_mul(n)).to_le_bytes()).collect();
        compress(Codec::Lz4.into(), &content, &mut frame).unwrap();
        // A block with a single literal.
        let block = [&[6 << 4][..], b"legacy"].concat();
        let legacy = [&0x184C_2102u32.to_le_bytes()[..], &(block.len() as u32).to_le_bytes(), &block].concat();
        let skipped = [&0x184D_2A50u32.to_le_bytes()[..], &4u32.to_le_bytes(), b"skip", &frame].concat();
        for (why, bytes) in [
            ("no end mark", frame[..frame.len() - 4].to_vec()),
            ("half an end mark", frame[..frame.len() - 2].to_vec()),
            ("a legacy frame", legacy),
            ("a frame to skip", skipped),
            ("nothing", Vec::new()),
        ] {
            let error = decompress(Codec::Lz4, &bytes, 1 << 20).expect_err(why);
            assert!(matches!(error, CompressionError::Damaged { codec: "lz4", .. }), "{why}: {error}");
        }
        frame.extend_from_slice(b"behind the end mark");
        assert_eq!(decompress(Codec::Lz4, &frame, 1 << 20).expect("read"), content);
    }

    #[test]
    fn compression_levels_change_the_bytes_but_not_the_contents() {
        let content: Vec<u8> =
            (0..40_000u32).flat_map(|n| format!("{} of {};", n % 977, n / 31).into_bytes()).collect();
        let packed = |codec, level| {
            let mut out = Vec::new();
            compress(Compression { codec, level }, &content, &mut out).expect("compressed");
            assert_eq!(decompress(codec, &out, content.len()).expect("decompressed"), content, "{codec:?} {level:?}");
            out
        };
        for (codec, quick, thorough) in [
            (Codec::Gzip, 1, 9),
            (Codec::Zstd, -5, 19),
            // Kafka's default level selects the fast compressor.
            (Codec::Lz4, LZ4_LEVEL_FAST, 17),
            (Codec::Lz4, LZ4_LEVEL_FAST, 1),
        ] {
            let quick = packed(codec, Some(quick));
            let thorough = packed(codec, Some(thorough));
            assert!(thorough.len() < quick.len(), "{codec:?}: {} and {}", thorough.len(), quick.len());
        }
        assert_eq!(packed(Codec::Lz4, None), packed(Codec::Lz4, Some(LZ4_LEVEL_FAST)));
        // Magic, version 1 with independent blocks and no other flag, blocks of at most 64 KiB: readable for all
        // clients.
        for level in [None, Some(1), Some(LZ4_LEVEL_FAST), Some(12), Some(17)] {
            assert_eq!(packed(Codec::Lz4, level)[..6], [0x04, 0x22, 0x4d, 0x18, 0x60, 0x40], "{level:?}");
        }
    }

    #[test]
    fn a_bare_snappy_block_is_read() {
        let block = snap::raw::Encoder::new().compress_vec(b"a block without a frame").expect("compressed");
        assert_eq!(decompress(Codec::Snappy, &block, 100).expect("read"), b"a block without a frame");
    }

    #[test]
    fn a_snappy_block_cannot_claim_more_than_it_can_hold() {
        // A bare block with a length prefix of 4 GiB.
        let error = decompress(Codec::Snappy, &[0xff, 0xff, 0xff, 0xff, 0x0f, 0], 1 << 40).unwrap_err();
        assert!(matches!(error, CompressionError::Damaged { codec: "snappy", .. }), "{error}");
    }

    #[test]
    fn damaged_bytes_cause_an_error_and_no_panic() {
        let bytes: Vec<u8> = (0..5000u32).map(|n| (n % 251) as u8).collect();
        for codec in [Codec::Gzip, Codec::Snappy, Codec::Lz4, Codec::Zstd] {
            let mut out = Vec::new();
            compress(codec.into(), &bytes, &mut out).expect("compressed");
            for position in 0..out.len() {
                let mut damaged = out.clone();
                damaged[position] ^= 0x41;
                let _ = decompress(codec, &damaged, 10_000);
                let _ = decompress(codec, &out[..position], 10_000);
            }
        }
    }
}
