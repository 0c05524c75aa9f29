//! Checks the records of a batch without keeping them. A compressed batch is streamed, but a snappy or lz4 block is
//! decompressed as a whole, and a small zstd frame may be.

#![deny(clippy::unwrap_used, clippy::indexing_slicing)]

use std::io::{BufRead, BufReader, Read};

use odradek_common::time::Timestamp;

use crate::compression::{self, Codec, CompressionError, StreamEnd};
use crate::header::BatchHeader;
use crate::record::{DECOMPRESSED_BYTES_MAX, RecordError, codec, skip_headers, skip_nullable};
use crate::summary::take_plain;
use crate::varint::{ByteSource, read_varint, read_varlong};

/// Size of the buffer between decompressor and record parser.
const STREAM_BUFFER_BYTES: usize = 16 * 1024;

/// Size limits for the decompressed records of a batch. They do not apply to uncompressed batches, which their length
/// already bounds.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct DecompressionLimits {
    pub batch_bytes_max: usize,
    /// `max.decompressed.message.bytes`, which bounds each record.
    pub record_bytes_max: usize,
}

impl Default for DecompressionLimits {
    fn default() -> Self {
        Self { batch_bytes_max: DECOMPRESSED_BYTES_MAX, record_bytes_max: DECOMPRESSED_BYTES_MAX }
    }
}

/// The properties of a record that [`scan_records`] reports.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RecordSummary {
    pub offset_delta: i32,
    /// The record's own timestamp, regardless of the batch's timestamp type.
    pub timestamp: Timestamp,
    pub has_key: bool,
}

/// Validates the records in `payload`, the bytes after a batch's header, and calls `visit` for each. They are
/// decompressed as a stream, within `limits`. All lengths and the record count are checked. An error from `visit` ends
/// the scan.
pub fn scan_records<E: From<RecordError>>(
    header: &BatchHeader,
    payload: &[u8],
    limits: DecompressionLimits,
    mut visit: impl FnMut(RecordSummary) -> Result<(), E>,
) -> Result<(), E> {
    let codec = codec(header).map_err(RecordError::from)?;
    if codec == Codec::None {
        header.check_record_count(payload)?;
        let mut input = payload;
        for _ in 0..header.record_count {
            visit(take_summary(header, &mut input)?)?;
        }
        return if input.is_empty() { Ok(()) } else { Err(RecordError::TrailingBytes(header.record_count).into()) };
    }

    let scan = |stream: &mut dyn Read| scan_stream(header, (codec, stream), limits, visit);
    compression::with_reader(codec, payload, StreamEnd::Strict, scan).map_err(RecordError::from)?
}

fn scan_stream<E: From<RecordError>>(
    header: &BatchHeader,
    (codec, stream): (Codec, &mut dyn Read),
    limits: DecompressionLimits,
    mut visit: impl FnMut(RecordSummary) -> Result<(), E>,
) -> Result<(), E> {
    let mut input = BoundedSource {
        stream: BufReader::with_capacity(STREAM_BUFFER_BYTES, stream.take(limits.batch_bytes_max as u64 + 1)),
        codec,
        left: 0,
        consumed: 0,
        bytes_max: limits.batch_bytes_max,
    };

    for found in 0..header.record_count {
        input.left = usize::MAX;
        // Fast path: most records lie entirely in the buffer, and can be parsed in place.
        let mut rest = input.stream.buffer();
        if let Some(summary) = take_plain(header, &mut rest)
            && let bytes = input.stream.buffer().len() - rest.len()
            && bytes <= limits.record_bytes_max
        {
            input.take(bytes)?;
            visit(summary)?;
            continue;
        }

        let claimed = match read_varint(&mut input) {
            Err(RecordError::Truncated) => {
                return Err(RecordError::Count { claimed: header.record_count, found }.into());
            }
            length => length?,
        };
        input.left = usize::try_from(claimed).map_err(|_| RecordError::Length(claimed))?;
        if input.left > limits.record_bytes_max {
            return Err(RecordError::TooLarge { bytes: input.left, bytes_max: limits.record_bytes_max }.into());
        }
        let summary = summarize(header, &mut input)?;
        if input.left > 0 {
            let consumed = i64::from(claimed) - input.left as i64;
            return Err(RecordError::Size { claimed: i64::from(claimed), consumed }.into());
        }
        visit(summary)?;
    }

    // No bytes may follow the last record.
    input.left = 1;
    match input.byte() {
        Err(RecordError::Truncated) => Ok(()),
        Err(error) => Err(error.into()),
        Ok(_) => Err(RecordError::TrailingBytes(header.record_count).into()),
    }
}

/// Reads one record from an uncompressed payload.
pub(crate) fn take_summary(header: &BatchHeader, input: &mut &[u8]) -> Result<RecordSummary, RecordError> {
    let claimed = read_varint(input)?;
    let length = usize::try_from(claimed).map_err(|_| RecordError::Length(claimed))?;
    let (mut record, rest) = input.split_at_checked(length).ok_or(RecordError::Truncated)?;
    let summary = summarize(header, &mut record)?;
    if !record.is_empty() {
        let consumed = (length - record.len()) as i64;
        return Err(RecordError::Size { claimed: i64::from(claimed), consumed });
    }
    *input = rest;
    Ok(summary)
}

fn summarize(header: &BatchHeader, input: &mut impl ByteSource) -> Result<RecordSummary, RecordError> {
    input.skip(1)?;
    let timestamp_delta = read_varlong(input)?;
    let offset_delta = read_varint(input)?;
    let has_key = skip_nullable(input)?;
    skip_nullable(input)?;
    skip_headers(input)?;
    let timestamp = Timestamp(header.base_timestamp.0.wrapping_add(timestamp_delta));
    Ok(RecordSummary { offset_delta, timestamp, has_key })
}

/// The output of a decompressor, bounded by the length of the current record (`left`) and the limit for the batch
/// (`bytes_max`).
struct BoundedSource<R> {
    stream: BufReader<R>,
    codec: Codec,
    left: usize,
    consumed: usize,
    bytes_max: usize,
}

impl<R: Read> ByteSource for BoundedSource<R> {
    fn byte(&mut self) -> Result<u8, RecordError> {
        let first = if let Some(byte) = self.stream.buffer().first() {
            *byte
        } else {
            let buffer = self.stream.fill_buf().map_err(|error| compression::damaged(self.codec, &error))?;
            *buffer.first().ok_or(RecordError::Truncated)?
        };
        self.take(1)?;
        Ok(first)
    }

    fn skip(&mut self, mut bytes: usize) -> Result<(), RecordError> {
        if bytes > self.left {
            return Err(RecordError::Truncated);
        }
        while bytes > 0 {
            let buffer = self.stream.fill_buf().map_err(|error| compression::damaged(self.codec, &error))?;
            let step = buffer.len().min(bytes);
            if step == 0 {
                return Err(RecordError::Truncated);
            }
            self.take(step)?;
            bytes -= step;
        }
        Ok(())
    }
}

impl<R: Read> BoundedSource<R> {
    fn take(&mut self, bytes: usize) -> Result<(), RecordError> {
        self.left = self.left.checked_sub(bytes).ok_or(RecordError::Truncated)?;
        self.consumed += bytes;
        if self.consumed > self.bytes_max {
            return Err(CompressionError::TooLarge { bytes_max: self.bytes_max }.into());
        }
        self.stream.consume(bytes);
        Ok(())
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::indexing_slicing)]
mod tests {
    use odradek_common::rng::{Rng, SplitMix64};

    use super::*;
    use crate::header::HEADER_BYTES;
    use crate::record::raw_records;
    use crate::{BatchSummary, RecordBatchBuilder, summarize_records};

    /// Offset, timestamp and presence of a key for each record, or the error, as both parsers must report them.
    type Seen = Result<Vec<(i64, Timestamp, bool)>, RecordError>;

    fn scanned(header: &BatchHeader, payload: &[u8]) -> Seen {
        let mut seen = Vec::new();
        scan_records(header, payload, DecompressionLimits::default(), |record| {
            seen.push((header.base_offset.0 + i64::from(record.offset_delta), record.timestamp, record.has_key));
            Ok::<_, RecordError>(())
        })?;
        Ok(seen)
    }

    /// The expected result of `summarize_records`.
    fn folded(seen: &Seen) -> Result<BatchSummary, RecordError> {
        let seen = seen.clone()?;
        let times = || seen.iter().map(|(_, timestamp, _)| *timestamp);
        Ok(BatchSummary {
            offsets_are_sequential: seen.iter().enumerate().all(|(index, (offset, ..))| *offset == index as i64),
            all_have_keys: seen.iter().all(|(.., has_key)| *has_key),
            min_timestamp: times().min().unwrap_or(Timestamp(i64::MAX)),
            max_timestamp: times().max().unwrap_or(Timestamp(i64::MIN)),
        })
    }

    fn lent(header: &BatchHeader, payload: &[u8]) -> Seen {
        raw_records(header, payload)
            .map(|record| record.map(|record| (record.offset.0, record.timestamp, record.key.is_some())))
            .collect()
    }

    #[test]
    fn compressed_records_are_scanned_as_plain_ones() {
        let mut rng = SplitMix64::new(11);
        for _ in 0..200 {
            let mut builder = RecordBatchBuilder::new();
            // Records of these sizes cross the end of the stream's buffer at different fields.
            for time in 0..1 + rng.below(300) as i64 {
                builder.append_with_headers(
                    Timestamp(time),
                    Some(b"key"),
                    Some(&vec![2; rng.below(200) as usize]),
                    &[],
                );
            }
            let bytes = builder.build().expect("built");
            let plain = BatchHeader::parse(&bytes).expect("sound");
            let mut payload = bytes[HEADER_BYTES..].to_vec();
            let at = rng.below(payload.len() as u64) as usize;
            payload[at] = rng.next_u64() as u8;
            let mut packed = Vec::new();
            compression::compress(Codec::Snappy.into(), &payload, &mut packed).expect("compressed");
            let header = BatchHeader { attributes: crate::BatchAttributes(Codec::Snappy.id().into()), ..plain };
            assert_eq!(scanned(&header, &packed).ok(), scanned(&plain, &payload).ok());
        }
    }

    #[test]
    fn nothing_may_follow_a_produced_stream_but_a_stored_one_stays_readable() {
        let mut builder = RecordBatchBuilder::new();
        builder.append_with_headers(Timestamp(1), Some(b"key"), Some(b"value"), &[]);
        let bytes = builder.build().expect("built");
        let plain = BatchHeader::parse(&bytes).expect("sound");
        let records = &bytes[HEADER_BYTES..];

        for codec in [Codec::Gzip, Codec::Snappy, Codec::Lz4, Codec::Zstd] {
            let header = BatchHeader { attributes: crate::BatchAttributes(codec.id().into()), ..plain };
            let [whole, empty] = [records, &[]].map(|content| {
                let mut packed = Vec::new();
                compression::compress(codec.into(), content, &mut packed).expect("compressed");
                packed
            });
            assert_eq!(scanned(&header, &whole), scanned(&plain, records), "{codec:?}");
            for after in [&[0][..], &[0; 4], &[0; 9], b"garbage"] {
                let scan = scanned(&header, &[&whole[..], after].concat());
                assert!(scan.is_err(), "{codec:?} and {after:?}: {scan:?}");
            }

            let two_streams = [whole, empty].concat();
            assert_eq!(scanned(&header, &two_streams).is_ok(), codec == Codec::Zstd, "{codec:?}");
            assert_eq!(compression::decompress(codec, &two_streams, 100).expect("read"), records, "{codec:?}");
        }
    }

    #[test]
    fn the_quick_and_the_thorough_scan_of_records_agree() {
        let mut rng = SplitMix64::new(7);
        let mut sound = 0;
        let mut damaged = 0;
        for _ in 0..400 {
            let mut builder = RecordBatchBuilder::new();
            for _ in 0..1 + rng.below(20) {
                let sizes = if rng.below(50) == 0 { 7 } else { 6 };
                let size = [0, 1, 63, 64, 300, 9_000, 1_100_000][rng.below(sizes) as usize];
                let key = vec![1; size / 2];
                let value = vec![2; size];
                let time = Timestamp([0, 1, 70, 5_000, 3_000_000, 1 << 40][rng.below(6) as usize]);
                let headers: &[(&[u8], Option<&[u8]>)] = if rng.below(8) == 0 { &[(b"h", None)] } else { &[] };
                let key = (rng.below(3) > 0).then_some(key.as_slice());
                let value = (rng.below(5) > 0).then_some(value.as_slice());
                builder.append_with_headers(time, key, value, headers);
            }
            let bytes = builder.build().expect("built");
            let header = BatchHeader::parse(&bytes).expect("sound");
            let mut payload = bytes[HEADER_BYTES..].to_vec();
            let scan = scanned(&header, &payload);
            assert_eq!(summarize_records(&header, &payload, DecompressionLimits::default()), folded(&scan));
            let seen = scan.expect("sound");
            assert_eq!(seen.len(), header.record_count as usize);
            assert_eq!(lent(&header, &payload).expect("sound"), seen);
            for _ in 0..20 {
                let at = rng.below(payload.len() as u64) as usize;
                let before = std::mem::replace(&mut payload[at], rng.next_u64() as u8);
                let scan = scanned(&header, &payload);
                assert_eq!(summarize_records(&header, &payload, DecompressionLimits::default()), folded(&scan));
                match (scan, lent(&header, &payload)) {
                    (Ok(scanned), Ok(lent)) => {
                        assert_eq!(scanned, lent);
                        sound += 1;
                    }
                    (Err(_), Err(_)) => damaged += 1,
                    (scanned, lent) => panic!("{scanned:?}, and {lent:?}"),
                }
                payload[at] = before;
            }
        }
        assert!(sound > 100 && damaged > 100, "{sound} sound, {damaged} damaged");
    }
}
