//! Pads a fast-growing segment with zeros after its last batch, so that its page cache consists of large folios.
//!
//! The kernel sizes a new folio by the length and alignment of the write that needs it. Batches end anywhere, so an
//! appended file consists of small folios, each of which is allocated, sent, written back and freed separately. A write
//! that ends at a multiple of [`File::growth_step`] gets a large folio, which the next batches overwrite.
//!
//! Recovery truncates these zeros like preallocated space. They are also truncated at a roll, at a clean shutdown, and
//! when the log becomes idle.

#![deny(clippy::unwrap_used, clippy::indexing_slicing)]

use std::io::{self, IoSlice};
use std::ops::Range;

use odradek_common::fs::File;
use odradek_common::time::Timestamp;
use smallvec::SmallVec;

use crate::scan::UNWRITTEN_BYTES_MIN;

/// A file that takes longer than this to grow by one step is not padded, because its zeros would stay in memory and
/// reach the disk.
const STEP_MS_MAX: u32 = 1_000;
/// A file shorter than this many growth steps is not padded, so that the zeros are only a small part of any file.
const STEPS_MIN: u64 = 16;

/// ext4 visits each block of a folio in every write, so batches below a sixteenth of the step get folios of a quarter
/// of it.
const SMALL_BATCH_DIVISOR: u64 = 16;
const SMALL_FOLIO_DIVISOR: u64 = 4;

/// The source of padding bytes. It is small, so that the kernel copies it from the CPU cache.
static ZEROS: [u8; 16 * 1024] = [0; _];

/// The padding state of one segment. It is kept small, because every idle partition has one.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct SegmentPadding {
    /// The file position after the last padding that was written. An `i32` is enough, because Kafka does not open a
    /// longer segment.
    end: i32,
    /// The low 32 bits of the time at which a write last reached a multiple of the growth step.
    stepped_at_ms: u32,
}

impl SegmentPadding {
    /// Returns true if the padding extends beyond `size`, the end of the segment's batches.
    pub fn exceeds(&self, size: u64) -> bool {
        u64::from(self.end.cast_unsigned()) > size
    }

    /// Writes batches at `position`, followed by padding if the file grows fast enough. If `now` is `None`, no new
    /// padding is started.
    pub fn write(
        &mut self,
        file: &dyn File,
        buffers: &[IoSlice<'_>],
        position: u64,
        now: Option<Timestamp>,
    ) -> io::Result<()> {
        let end = position + buffers.iter().map(|buffer| buffer.len() as u64).sum::<u64>();
        let zeros = self.padding_after(position..end, file.growth_step(), now) as usize;
        if zeros == 0 {
            return file.write_all_at(buffers, position);
        }
        let lengths = (0..zeros).step_by(ZEROS.len()).map(|at| ZEROS.len().min(zeros - at));
        let zeros = lengths.map(|len| IoSlice::new(ZEROS.split_at(len).0));
        let padded: SmallVec<IoSlice<'_>, 20> = buffers.iter().copied().chain(zeros).collect();
        file.write_all_at(&padded, position)
    }

    fn padding_after(&mut self, written: Range<u64>, step: u64, now: Option<Timestamp>) -> u64 {
        if step == 0 {
            return 0;
        }

        // Padding must have a minimum length, because recovery would take fewer zeros for the start of a torn batch.
        let end_min = written.end + UNWRITTEN_BYTES_MIN;
        if self.exceeds(end_min - 1) {
            return 0;
        }

        let goes_on = if (written.start + UNWRITTEN_BYTES_MIN).next_multiple_of(step) < end_min {
            let is_fast = now.map(|now| now.0 as u32).is_some_and(|now_ms| {
                now_ms.wrapping_sub(std::mem::replace(&mut self.stepped_at_ms, now_ms)) <= STEP_MS_MAX
            });
            is_fast && written.end >= STEPS_MIN * step
        } else {
            now.is_some() && self.exceeds(written.start)
        };
        let is_wanted = goes_on || self.exceeds(written.end);

        let is_small = written.end - written.start < step / SMALL_BATCH_DIVISOR;
        let end = end_min.next_multiple_of(if is_small { step / SMALL_FOLIO_DIVISOR } else { step });
        let (true, Ok(padded_end)) = (is_wanted, i32::try_from(end)) else { return 0 };
        self.end = padded_end;
        end - written.end
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const STEP: u64 = 1_000;

    /// The zeros at the end of the file after each append of `bytes`, one each `interval_ms`.
    fn zeros(from: u64, bytes: u64, interval_ms: impl Fn(u64) -> i64) -> Vec<u64> {
        let mut padding = SegmentPadding::default();
        let mut now = Timestamp(1_000_000);
        let append = |number| {
            let written = from + number * bytes..from + (number + 1) * bytes;
            now.0 += interval_ms(number);
            let added = padding.padding_after(written.clone(), STEP, Some(now));
            assert!(added == 0 || (written.end + added).is_multiple_of(if bytes < 62 { STEP / 4 } else { STEP }));
            (padding.end as u64).saturating_sub(written.end)
        };
        (0..100).map(append).collect()
    }

    #[test]
    fn only_a_large_file_that_grows_fast_is_padded() {
        let large = STEPS_MIN * STEP;
        assert!(zeros(large, 130, |_| 10).iter().skip(20).all(|zeros| *zeros > 0));
        assert_eq!(zeros(large, 130, |_| 200), [0; 100]);
        assert_eq!(zeros(0, 130, |_| 10), [0; 100]);
        assert_eq!(zeros(i32::MAX as u64 - 13_000, 130, |_| 10).last(), Some(&0));
        assert_eq!(zeros(large, 130, |number| if number < 50 { 10 } else { 200 }).last(), Some(&0));
    }

    #[test]
    fn small_batches_get_small_folios_also_between_large_ones() {
        let small = zeros(STEPS_MIN * STEP, 61, |_| 1);
        let allowed = UNWRITTEN_BYTES_MIN..STEP / 4 + UNWRITTEN_BYTES_MIN;
        assert!(small.iter().skip(40).all(|zeros| allowed.contains(zeros)), "{small:?}");

        let mut padding = SegmentPadding::default();
        let mut size = STEPS_MIN * STEP;
        for number in 0..10_000 {
            let written = size..size + if number % 7 < 5 { 61 } else { 61 + number % 300 };
            size = written.end;
            padding.padding_after(written, STEP, (number % 500 < 400).then_some(Timestamp(0)));
            assert!(!padding.exceeds(size) || padding.exceeds(size + UNWRITTEN_BYTES_MIN - 1), "batch {number}");
        }
    }

    #[test]
    fn the_zeros_are_never_too_few_for_recovery() {
        for bytes in 61..2 * STEP {
            let found = zeros(STEPS_MIN * STEP, bytes, |number| if number % 30 < 20 { 1 } else { 2_000 });
            let allowed = UNWRITTEN_BYTES_MIN..=STEP + UNWRITTEN_BYTES_MIN;
            assert!(found.iter().all(|zeros| *zeros == 0 || allowed.contains(zeros)), "{bytes}: {found:?}");
        }
    }
}
