//! Writes the parts of responses to a socket: bytes, and file ranges from the page cache.
//!
//! No whole batch of a file range is sent without a CRC check. A small range is copied, and the copy is checked. A
//! large one is sent with `sendfile` only while it is in the page cache and its log has recently written or verified
//! it. Otherwise it is checked again on the blocking pool first.

#![deny(clippy::unwrap_used, clippy::indexing_slicing)]

use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::ops::Range;
use std::pin::Pin;
use std::task::Poll;
use std::time::Duration;

use odradek_broker_replica::ColdStream;
use odradek_broker_storage::check_batches;
use odradek_common::bulk;
use odradek_common::fs::File;
use odradek_common::seeded_bugs::{Bug, active};
use odradek_common::time::Instant;
use odradek_node::World;
use odradek_node::world::{DiskWork, Lane, SocketWriter, send_slices};
use odradek_records::{BatchError, slices};
use smallvec::SmallVec;

use super::write_timeout::{WatchedWriter, WriteTimeout};
use crate::api::{FilePart, Part};

/// The maximum size of the pieces in which a file range is sent. Each piece is looked up in the page cache first, so
/// that `sendfile` rarely blocks on the disk. The task yields between pieces.
const PIECE_BYTES: usize = 1024 * 1024;

/// How long a connection trusts the CRC check that it ran on a piece of a file.
const CHECK_LASTS: Duration = Duration::from_secs(2);

/// After waiting this long for a slow client, a connection checks again that the piece it is sending is verified and in
/// the page cache.
const VERDICT_LASTS: Duration = Duration::from_millis(100);

/// A file range up to this size is copied into one buffer with the adjacent parts, because `sendfile` costs three more
/// system calls per range.
const COPIED_BYTES_MAX: usize = 16 * 1024;

/// The size limit of the buffer into which small parts are copied for one write. It bounds the copies that a connection
/// holds while its peer does not read.
const GATHERED_BYTES_MAX: usize = 32 * 1024;

/// Sends the parts in their order.
pub(super) async fn send_parts(
    writer: &mut dyn SocketWriter,
    mut parts: &[Part],
    has_live_traffic: bool,
    timeout: &WriteTimeout<'_>,
) -> io::Result<()> {
    let writer = &mut WatchedWriter { writer, has_progress: &timeout.has_progress };
    if !parts.iter().any(|part| matches!(part, Part::File(_))) {
        let slices = parts.iter().filter_map(Part::as_bytes).map(|bytes| IoSlice::new(bytes));
        let mut slices: SmallVec<_, 8> = slices.collect();
        return timeout.with(send_slices(writer, &mut slices)).await;
    }

    let mut is_corked = false;
    while !parts.is_empty() {
        let (gathered, single, rest) = gather(parts)?;
        parts = rest;
        // Cork the socket, so that the kernel packs the separate writes into full TCP segments.
        if (single.is_some() || !rest.is_empty()) && !std::mem::replace(&mut is_corked, true) {
            writer.set_corked(true);
        }
        if !gathered.is_empty() {
            timeout.with(send_slices(writer, &mut [IoSlice::new(&gathered)])).await?;
        }
        drop(gathered);
        match single {
            Some(Part::File(range)) => timeout.with(send_range(timeout.world, writer, range, has_live_traffic)).await?,
            Some(Part::Bytes(bytes) | Part::Shared(bytes)) => {
                timeout.with(send_slices(writer, &mut [IoSlice::new(bytes)])).await?
            }
            None => {}
        }
    }
    if is_corked {
        writer.set_corked(false);
    }
    Ok(())
}

/// Copies small parts from the front of `parts` into one buffer. Stops at a part that does not fit, or at a file range
/// that is large or not in the page cache. Returns the buffer, a part to send on its own after it, and the remaining
/// parts.
fn gather(mut parts: &[Part]) -> io::Result<(Vec<u8>, Option<&Part>, &[Part])> {
    let is_small = |part: &Part| match part {
        Part::File(range) => range.len <= COPIED_BYTES_MAX,
        Part::Bytes(_) | Part::Shared(_) => true,
    };
    let ends = parts.iter().take_while(|part| is_small(part)).scan(0, |end, part| {
        *end += part.sent_bytes();
        Some(*end)
    });
    let bytes_max = match (ends.take_while(|end| *end <= GATHERED_BYTES_MAX).enumerate().last(), parts.first()) {
        // A single in-memory part is sent directly, without a copy.
        (None, _) | (Some((0, _)), Some(Part::Bytes(_) | Part::Shared(_))) => 0,
        (Some((_, end)), _) => end,
    };

    let mut buffer = Vec::with_capacity(bytes_max);
    while let Some((part, rest)) = parts.split_first().filter(|_| buffer.len() < bytes_max) {
        match part {
            Part::Bytes(bytes) | Part::Shared(bytes) => buffer.extend_from_slice(bytes),
            Part::File(range) if copy_cached(range, &mut buffer)? => {}
            Part::File(_) => return Ok((buffer, Some(part), rest)),
        }
        parts = rest;
    }

    match parts.split_first() {
        Some((part, rest)) if buffer.is_empty() => Ok((buffer, Some(part), rest)),
        _ => Ok((buffer, None, parts)),
    }
}

/// Appends a file range to `buffer` and checks its CRCs, if all of it is in the page cache. Returns false if it is not.
fn copy_cached(range: &FilePart, buffer: &mut Vec<u8>) -> io::Result<bool> {
    let start = buffer.len();
    buffer.resize(start + range.len, 0);
    match range.file.read_at_now(buffer.get_mut(start..).unwrap_or_default(), range.offset) {
        Ok(read) if read == range.len => return check_copy(range, buffer.split_at(start).1).map(|()| true),
        Err(error) if !matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted) => {
            return Err(error);
        }
        Ok(_) | Err(_) => buffer.truncate(start),
    }
    Ok(false)
}

/// Checks the CRCs of the batches in `copy`. Corruption closes the connection, because part of the response may already
/// be sent. The client's next fetch then makes the log mark the batch as corrupt.
fn check_copy(range: &FilePart, copy: &[u8]) -> io::Result<()> {
    match slices(copy).try_for_each(|batch| batch.and_then(|batch| batch.header.check_crc(batch.bytes))) {
        // A range may end inside a batch, which its reader discards.
        Ok(()) | Err(BatchError::Incomplete { .. }) => Ok(()),
        Err(_) if active(Bug::UncheckedBytesServed) => Ok(()),
        Err(error) => {
            range.file.report_corruption();
            Err(io::Error::new(io::ErrorKind::InvalidData, error))
        }
    }
}

/// Returns true if the range is read far from the log end: by a lagging reader, or from a tiered storage chunk, whose
/// file belongs to no log directory.
fn is_backlog(range: &FilePart) -> bool {
    range.stream.is_some() || range.file.disk().is_none()
}

fn piece_bytes_max(range: &FilePart, has_live_traffic: bool) -> usize {
    if has_live_traffic && is_backlog(range) { bulk::STEP_BYTES } else { PIECE_BYTES }
}

async fn send_range(
    world: &World,
    writer: &mut dyn SocketWriter,
    range: &FilePart,
    has_live_traffic: bool,
) -> io::Result<()> {
    let FilePart { file, stream, .. } = range;
    if let Some(next) = stream.as_ref().and_then(ColdStream::take_check_ahead) {
        world.disk.execute(lane(range), Box::new(move || next.warm()));
    }

    let piece_max = piece_bytes_max(range, has_live_traffic);
    let end = range.offset + range.len as u64;
    let mut offset = range.offset;
    // `checked` holds the end position and the expiry time of this task's last CRC check. `batch_at` is a batch
    // boundary from which the next check can start.
    let mut checked = (range.offset, Instant(0));
    let mut batch_at = range.offset;
    while offset < end {
        let piece = piece_max.min((end - offset) as usize);
        let piece_end = offset + piece as u64;
        let is_checked = piece_end <= checked.0 && world.instant() < checked.1;
        // A small range only gets here if it was not in the page cache. It may look cached now, because the attempt to
        // copy it has started to load it, so it is never trusted.
        let is_trusted = || range.len > COPIED_BYTES_MAX && file.is_verified(offset, piece);
        if !(is_checked || is_trusted()) || !file.is_cached(offset, piece) {
            // After a check has expired, the piece may lie before `batch_at`.
            let start = if batch_at <= offset { batch_at } else { range.offset };
            let (file, checked_to) = (file.clone(), end.min(offset + PIECE_BYTES as u64));
            batch_at = world
                .spawn_blocking_on(lane(range), move || check_batches(&*file, start..end, offset..checked_to))
                .await?;
            checked = (checked_to, world.instant() + CHECK_LASTS);
        }

        match send_piece(world, writer, &**file, offset..piece_end).await {
            Ok(sent_to) => offset = sent_to,
            Err(error) => {
                read_again(world, range, error.kind()).await;
                return Err(error);
            }
        }
        if offset < end {
            tokio::task::yield_now().await;
        }
    }
    Ok(())
}

/// Sends a piece of a file, and returns the position up to which it was sent. Stops early after a long wait for the
/// client, and after any wait for the piece's first byte, because the pages may have been evicted meanwhile.
async fn send_piece(
    world: &World,
    writer: &mut dyn SocketWriter,
    file: &dyn File,
    piece: Range<u64>,
) -> io::Result<u64> {
    let Range { start: mut offset, end } = piece;
    if file.descriptor().is_none() {
        // In-memory and simulated files have no descriptor for `sendfile`.
        let mut buffer = vec![0; (end - offset) as usize];
        file.read_exact_at(&mut buffer, offset)?;
        return send_slices(writer, &mut [IoSlice::new(&buffer)]).await.map(|()| end);
    }

    let mut deadline = None;
    while offset < end {
        let send = poll_fn(|cx| {
            if deadline.is_some_and(|deadline| world.instant() >= deadline) {
                return Poll::Ready(Ok(None));
            }
            let sent = Pin::new(&mut *writer).poll_send_file(cx, file, offset, (end - offset) as usize);
            if sent.is_pending() {
                // The write's timeout polls it periodically, and each poll during a pause starts a new piece. With a
                // time allowance, such a piece would be sent unchecked to a client that resumes just after the poll.
                let allowance = if offset == piece.start { Duration::ZERO } else { VERDICT_LASTS };
                deadline.get_or_insert_with(|| world.instant() + allowance);
            }
            sent.map_ok(Some)
        });
        match send.await? {
            None => break,
            Some(0) => {
                return Err(io::Error::new(io::ErrorKind::UnexpectedEof, "the file ends inside the range to send"));
            }
            Some(sent) => offset += sent as u64,
        }
    }
    Ok(offset)
}

/// Reads the range again after a send has failed for a reason other than the peer. `sendfile` bypasses the log, which
/// therefore misses its short or failed reads. This read lets the log notice the error and check the segment, instead
/// of offering the same range to the client's next connection.
async fn read_again(world: &World, range: &FilePart, failure: io::ErrorKind) {
    if !matches!(failure, io::ErrorKind::BrokenPipe | io::ErrorKind::ConnectionReset | io::ErrorKind::TimedOut) {
        let (file, bytes) = (range.file.clone(), range.offset..range.offset + range.len as u64);
        let _ = world.spawn_blocking_on(lane(range), move || check_batches(&*file, bytes.clone(), bytes)).await;
    }
}

/// Returns the blocking pool's queue for reads of this range, which depends on its disk and on whether it is a backlog
/// read.
fn lane(range: &FilePart) -> Lane {
    Lane { work: if is_backlog(range) { DiskWork::Backlog } else { DiskWork::Request }, disk: range.file.disk() }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::indexing_slicing)]
mod tests {
    use std::sync::Arc;

    use odradek_common::time::Timestamp;
    use odradek_records::RecordBatchBuilder;

    use super::*;

    /// Byte `n` is `n % 251`. Only the first `CACHED` bytes are in memory, and a read at `BROKEN` fails.
    #[derive(Debug)]
    struct PatternFile;

    const CACHED: u64 = 100_000;
    const BROKEN: u64 = 200_000;

    impl File for PatternFile {
        fn read_at(&self, _: &mut [u8], _: u64) -> io::Result<usize> {
            panic!("a connection's task waits for the disk")
        }

        fn read_at_now(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
            match offset {
                BROKEN => Err(io::Error::other("a bad sector")),
                CACHED.. => Err(io::ErrorKind::WouldBlock.into()),
                _ => Ok(buffer.iter_mut().zip(offset..CACHED).map(|(byte, at)| *byte = (at % 251) as u8).count()),
            }
        }

        fn write_all_at(&self, _: &[IoSlice<'_>], _: u64) -> io::Result<()> {
            Err(io::ErrorKind::Unsupported.into())
        }

        fn len(&self) -> io::Result<u64> {
            Ok(2 * BROKEN)
        }

        fn set_len(&self, _: u64) -> io::Result<()> {
            Err(io::ErrorKind::Unsupported.into())
        }

        fn sync_data(&self) -> io::Result<()> {
            Ok(())
        }
    }

    fn range(offset: u64, len: usize) -> Part {
        Part::File(FilePart { file: Arc::new(PatternFile), offset, len, stream: None })
    }

    fn bytes(len: usize) -> Part {
        Part::Bytes(vec![255; len].into())
    }

    #[test]
    fn small_ranges_are_copied_between_their_headers() {
        let parts = [bytes(1), range(250, 3), bytes(2), range(7, 1)];
        let (buffer, single, rest) = gather(&parts).unwrap();
        assert_eq!((buffer, single.iter().len() + rest.len()), (vec![255, 250, 0, 1, 255, 255, 7], 0));
    }

    #[test]
    fn gathering_stops_before_a_part_that_is_large_or_not_in_memory() {
        for (why, stopper) in [
            ("a large range", range(0, COPIED_BYTES_MAX + 1)),
            ("a full buffer", bytes(GATHERED_BYTES_MAX)),
            ("on disk", range(CACHED, 10)),
            ("partly on disk", range(CACHED - 5, 10)),
        ] {
            let parts = [bytes(1), bytes(1), stopper, bytes(1)];
            let (buffer, single, rest) = gather(&parts).unwrap();
            assert_eq!((buffer, single.iter().len() + rest.len()), (vec![255; 2], 2), "{why}");
            assert_eq!(single.is_some(), why.ends_with("on disk"), "a cold range is probed once");
        }
    }

    #[test]
    fn a_header_before_a_large_range_is_not_copied() {
        let parts = [bytes(2), range(0, COPIED_BYTES_MAX + 1)];
        let (buffer, single, rest) = gather(&parts).unwrap();
        assert_eq!((buffer.capacity(), single.map(Part::sent_bytes), rest.len()), (0, Some(2), 1));
    }

    #[test]
    fn a_chunk_from_tiered_storage_is_sent_in_small_steps_only_beside_live_traffic() {
        let chunk = FilePart { file: Arc::new(PatternFile), offset: 0, len: PIECE_BYTES, stream: None };
        assert_eq!([true, false].map(|is_live| piece_bytes_max(&chunk, is_live)), [bulk::STEP_BYTES, PIECE_BYTES]);
        assert_eq!(lane(&chunk).work, DiskWork::Backlog);
    }

    #[test]
    fn a_copy_is_refused_if_a_whole_batch_in_it_is_corrupt() {
        let mut builder = RecordBatchBuilder::new();
        builder.append(Timestamp(1), None, Some(b"value"));
        let batch = builder.build().unwrap();
        let mut copy = batch.repeat(2);
        let part = FilePart { file: Arc::new(PatternFile), offset: 0, len: copy.len(), stream: None };
        check_copy(&part, &copy).unwrap();

        copy[2 * batch.len() - 3] ^= 1;
        assert_eq!(check_copy(&part, &copy).unwrap_err().kind(), io::ErrorKind::InvalidData);
        check_copy(&part, &copy[..copy.len() - 1]).unwrap();
    }

    #[test]
    fn a_failed_read_fails_the_response() {
        assert!(gather(&[bytes(2), range(BROKEN, 10)]).is_err());
    }
}
