//! Checks that the batches of a fetch response continue one another.
//!
//! No checksum covers a batch's base offset. One that is too high looks like a gap before the batch, and makes a reader skip the
//! batches after it. So a gap is trusted only in a compacted log, and only if a later batch or the high watermark agrees with it.

use odradek_records::slices;

/// The outcome for a response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Continuity {
    /// This many bytes can be read. The next fetch returns the others again.
    Trusted(usize),
    /// The first batch begins after the fetch offset, at this one.
    Gap(i64),
    /// The first batch begins at this offset, which cannot be right.
    Misplaced(i64),
}

/// Judges the response to a fetch at offset `from`. Bytes that are no whole batch are left to the reader.
pub fn judge(bytes: &[u8], from: i64, high_watermark: i64, may_be_compacted: bool) -> Continuity {
    let mut next = from;
    let mut position = 0;
    // The position and the base offset of the last batch, if it follows a gap.
    let mut after_gap = None;
    let up_to = |(position, base), first: fn(i64) -> Continuity| {
        if position > 0 { Continuity::Trusted(position) } else { first(base) }
    };
    for batch in slices(bytes).map_while(Result::ok) {
        let base = batch.header.base_offset.0;
        if base < next && position > 0 {
            return up_to(after_gap.unwrap_or((position, base)), Continuity::Misplaced);
        }
        after_gap = (base > next).then_some((position, base));
        if base > next && base >= high_watermark {
            return up_to((position, base), Continuity::Misplaced);
        }
        if base > next && !may_be_compacted {
            return up_to((position, base), Continuity::Gap);
        }
        next = batch.header.next_offset().0;
        position += batch.bytes.len();
    }
    match after_gap {
        Some((position, _)) if position > 0 && next != high_watermark => Continuity::Trusted(position),
        _ => Continuity::Trusted(bytes.len()),
    }
}

#[cfg(test)]
mod tests {
    use odradek_common::Offset;
    use odradek_common::time::Timestamp;
    use odradek_records::RecordBatchBuilder;

    use super::Continuity::*;
    use super::*;

    fn batch(base: i64) -> Vec<u8> {
        let mut builder = RecordBatchBuilder::new().base_offset(Offset(base));
        builder.append(Timestamp(5), None, Some(&b"value"[..]));
        builder.build().unwrap().to_vec()
    }

    #[test]
    fn a_gap_is_trusted_only_with_compaction_and_a_witness() {
        let trusted = |count: usize| Trusted(count * batch(0).len());
        for (bases, plain, compacted) in [
            (&[0, 1, 2][..], trusted(3), trusted(3)),
            (&[], trusted(0), trusted(0)),
            (&[0, 5, 6], trusted(1), trusted(3)),
            (&[5, 6], Gap(5), trusted(2)),
            (&[0, 5], trusted(1), trusted(1)),
            (&[0, 9], trusted(1), trusted(2)),
            (&[0, 5, 2], trusted(1), trusted(1)),
            (&[4, 1], Gap(4), Misplaced(4)),
            (&[0, 1, 0, 3], trusted(2), trusted(2)),
            (&[4096], Misplaced(4096), Misplaced(4096)),
        ] {
            let bytes = Vec::from_iter(bases.iter().flat_map(|base| batch(*base)));
            assert_eq!([false, true].map(|it| judge(&bytes, 0, 10, it)), [plain, compacted], "{bases:?}");
        }
    }
}
