//! Writes the parts of responses to a socket: bytes, and ranges of files from the page cache.

#![deny(clippy::unwrap_used, clippy::indexing_slicing)]

use std::io::{self, IoSlice};

use odradek_common::bulk;
use odradek_common::fs::{Advice, File};
use odradek_node::World;
use odradek_node::world::{DiskWork, Lane, SocketWriter, send_file, send_slices};
use smallvec::SmallVec;

use super::write_timeout::{WatchedWriter, WriteTimeout};
use crate::api::{FilePart, Part};
use odradek_broker_replica::ColdStream;

/// Size of the pieces in which a file range is sent. Each piece is looked up in the page cache first, so that `sendfile` seldom
/// waits for a disk, and other tasks of the thread run between two pieces.
const PIECE_BYTES: usize = 1024 * 1024;

/// The disk pool reads missing pages into the page cache in steps of this size. A connection that needs them is also sent no
/// more at once: its reader is behind, and must not delay the other connections of this thread.
const WARM_BYTES: usize = 256 * 1024;

/// Pages this close to each other are read together.
const READ_STEP_BYTES: usize = 64 * 1024;

/// A file range up to this size is copied beside its neighbours. `sendfile` takes three more system calls for each range.
const COPIED_BYTES_MAX: usize = 16 * 1024;

/// The copies of one write. A connection holds no more than these while its peer does not read.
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
        let mut slices: SmallVec<[_; 8]> = slices.collect();
        return timeout.with(send_slices(writer, &mut slices)).await;
    }
    let mut is_corked = false;
    while !parts.is_empty() {
        let (gathered, single, rest) = gather(parts)?;
        parts = rest;
        // The kernel then cuts the writes into segments as one stream.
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

/// Copies parts from the front into one buffer. It stops at a part that does not fit, and at a file range that is large or not in
/// memory. Returns the buffer, the part that has to be sent by itself after it, and the other parts.
fn gather(mut parts: &[Part]) -> io::Result<(Vec<u8>, Option<&Part>, &[Part])> {
    let is_small = |part: &Part| match part {
        Part::File(range) => range.len <= COPIED_BYTES_MAX && range.stream.is_none(),
        Part::Bytes(_) | Part::Shared(_) => true,
    };
    let ends = parts.iter().take_while(|part| is_small(part)).scan(0, |end, part| {
        *end += part.sent_bytes();
        Some(*end)
    });
    let bytes_max = match (ends.take_while(|end| *end <= GATHERED_BYTES_MAX).enumerate().last(), parts.first()) {
        // Bytes without a neighbour need no copy.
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

/// Appends a range to the buffer if all of it is in memory.
fn copy_cached(range: &FilePart, buffer: &mut Vec<u8>) -> io::Result<bool> {
    let start = buffer.len();
    buffer.resize(start + range.len, 0);
    match range.file.read_at_now(buffer.get_mut(start..).unwrap_or_default(), range.offset) {
        Ok(read) if read == range.len => return Ok(true),
        Err(error) if !matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted) => {
            return Err(error);
        }
        Ok(_) | Err(_) => buffer.truncate(start),
    }
    Ok(false)
}

/// Whether the range's reader is far behind the log's end. A file outside of all logs is a chunk from tiered storage.
fn is_backlog(range: &FilePart) -> bool {
    range.stream.is_some() || range.file.disk().is_none()
}

fn piece_bytes_max(range: &FilePart, has_live_traffic: bool) -> usize {
    if has_live_traffic && is_backlog(range) {
        bulk::STEP_BYTES
    } else if range.stream.as_ref().is_some_and(|stream| stream.is_cold()) {
        WARM_BYTES
    } else {
        PIECE_BYTES
    }
}

async fn send_range(
    world: &World,
    writer: &mut dyn SocketWriter,
    range: &FilePart,
    has_live_traffic: bool,
) -> io::Result<()> {
    // Reads from disk run on the disk pool, not on this task.
    let piece_max = piece_bytes_max(range, has_live_traffic);
    let mut offset = range.offset;
    let mut left = range.len;
    let mut is_checked = false;
    while left > 0 {
        let mut piece = left.min(piece_max);
        if !range.file.is_cached(offset, piece) {
            piece = piece.min(WARM_BYTES);
            bring_in(world, range, offset, piece).await?;
            if !std::mem::replace(&mut is_checked, true) {
                check(world, range).await?;
            }
        }
        if range.file.descriptor().is_some() {
            if let Err(error) = send_file(writer, &*range.file, offset, piece).await {
                read_again(world, range, offset, piece, error.kind()).await;
                return Err(error);
            }
        } else {
            // A simulated file has no descriptor.
            let mut buffer = vec![0; piece];
            range.file.read_exact_at(&mut buffer, offset)?;
            send_slices(writer, &mut [IoSlice::new(&buffer)]).await?;
        }
        offset += piece as u64;
        left -= piece;
        if left > 0 {
            tokio::task::yield_now().await;
        }
    }
    if let Some(work) = range.stream.as_ref().and_then(ColdStream::next_work) {
        world.disk.execute(lane(range), Box::new(move || work.run()));
    }
    Ok(())
}

/// `sendfile` uses the descriptor alone, so the log does not see its short or failed reads. It sees this one, and then checks the
/// segment. Otherwise it would offer the same range to the client's next connection.
async fn read_again(world: &World, range: &FilePart, offset: u64, len: usize, failure: io::ErrorKind) {
    if !matches!(failure, io::ErrorKind::BrokenPipe | io::ErrorKind::ConnectionReset | io::ErrorKind::TimedOut) {
        let file = range.file.clone();
        let _ = world.on_lane(lane(range), move || read_through(&*file, offset, len)).await;
    }
}

/// Checks a range whose pages have left the page cache since the log vouched for them. Damage ends the connection, as the
/// response has begun. The client's next fetch then makes the log check the range, and mark it.
async fn check(world: &World, range: &FilePart) -> io::Result<()> {
    let FilePart { file, offset, len, stream } = range.clone();
    let check = move || {
        if let Some(stream) = stream {
            stream.load_missing(&file, offset..offset + len as u64);
        }
        odradek_broker_storage::check_batches(&*file, offset, len)
    };
    world.on_lane(lane(range), check).await
}

/// The lane of the disk pool on which a request waits for the range.
fn lane(range: &FilePart) -> Lane {
    Lane { work: if is_backlog(range) { DiskWork::Backlog } else { DiskWork::Request }, disk: range.file.disk() }
}

/// Reads a part of the range into the page cache on the disk pool, unless it is there.
async fn bring_in(world: &World, range: &FilePart, offset: u64, len: usize) -> io::Result<()> {
    let file = range.file.clone();
    let cold_stream = range.stream.clone().filter(|stream| stream.is_cold());
    let brought = world.on_lane(lane(range), move || {
        // The missing page may lie behind this part. Pages that are cached already belong to another reader.
        let is_missing = !file.is_cached(offset, len);
        if is_missing && let Some(stream) = cold_stream {
            stream.load(&file, offset..offset + len as u64);
        }
        if is_missing { warm(&*file, offset, len).map(|()| true) } else { Ok(false) }
    });
    if brought.await?
        && let Some(stream) = &range.stream
    {
        stream.on_brought(&range.file, offset, len);
    }
    Ok(())
}

/// Reads a part of a file into the page cache and waits for it. To avoid copies, it requests the whole part and then reads one
/// byte of each few pages.
fn warm(file: &dyn File, offset: u64, len: usize) -> io::Result<()> {
    let _ = file.advise(offset, len as u64, Advice::WillNeed);
    let mut byte = [0u8; 1];
    for at in (0..len).step_by(READ_STEP_BYTES).chain(len.checked_sub(1)) {
        file.read_at(&mut byte, offset + at as u64)?;
    }
    // The kernel may ignore the advice.
    if file.is_cached(offset, len) { Ok(()) } else { read_through(file, offset, len) }
}

fn read_through(file: &dyn File, mut offset: u64, mut left: usize) -> io::Result<()> {
    let mut buffer = vec![0; left.min(READ_STEP_BYTES)];
    while left > 0 {
        let room = left.min(buffer.len());
        let read = file.read_at(buffer.get_mut(..room).unwrap_or_default(), offset)?;
        if read == 0 {
            return Ok(());
        }
        offset += read as u64;
        left = left.saturating_sub(read);
    }
    Ok(())
}

#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::indexing_slicing)]
mod tests {
    use std::sync::Arc;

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
    fn a_failed_read_fails_the_response() {
        assert!(gather(&[bytes(2), range(BROKEN, 10)]).is_err());
    }
}
