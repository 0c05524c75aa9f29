//! Readers far behind a log's end. They must neither push the ends of logs out of the page cache nor block a thread
//! that serves others.
//!
//! A partition keeps its readers far behind ([`ColdReaders`]); the file ranges that they receive carry their
//! [`ColdStream`]. The connection reports to the stream which bytes it had to load from the disk, and has the disk pool
//! read ahead and release ranges while the next response is sent. The core decides on the ranges ([`ColdReader`]). A released
//! range is dropped only if memory is short ([`Advice::Passed`]).

use std::net::SocketAddr;
use std::ops::Range;
use std::sync::{Arc, Weak};
use std::time::Duration;

use odradek_broker_core::cold_reader::{CachePlan, ColdReader, SegmentPosition, SegmentRange};
use odradek_broker_storage::{Log, ReadSlice};
use odradek_common::fs::{Advice, FOLIO_BYTES, File};
use odradek_common::time::Instant;
use parking_lot::Mutex;

/// A reader is far behind from this distance on. Records nearer to the log's end stay in memory: consumers and
/// followers that lag a little read them, one after another.
const FAR_BYTES: u64 = 16 << 20;
/// Readers of one partition that have a stream; further ones are left to the kernel.
const READERS_MAX: usize = 16;
/// A reader without a fetch for so long is forgotten.
const READER_IDLE_MAX: Duration = Duration::from_secs(30);
/// Files that may have ranges to drop: the one that is read, and those before it.
const FILES_MAX: usize = 4;
/// The page cache is asked for, and filled, in pieces of this size.
const PIECE_BYTES: u64 = 256 << 10;
/// Missing pieces are noted this far before they are loaded. The kernel reads ahead too, and what it has loaded would look like
/// the pages of another reader.
const SURVEY_BYTES: u64 = 8 << 20;

/// The readers of one partition that are far behind, by their connections.
#[derive(Debug, Default)]
pub(super) struct ColdReaders(Vec<(SocketAddr, Instant, Arc<ColdStream>)>);

/// The state that a reader shares with its connection.
#[derive(Debug)]
pub struct ColdStream(Mutex<ColdStreamState>);

#[derive(Debug, Default)]
struct ColdStreamState {
    reader: ColdReader,
    /// By base offset. Weak, so that a deleted file does not stay on the disk.
    files: Vec<(i64, Weak<dyn File>)>,
    /// Records from here on are near the log's end, and are left alone.
    far_to: u64,
    others: Vec<SegmentPosition>,
    /// The disk pool is working for this reader.
    is_at_work: bool,
}

/// Work of the disk pool for one reader.
#[must_use]
pub struct ColdWork {
    stream: Arc<ColdStream>,
    plan: CachePlan,
}

/// Where in the slice's segment the records begin that are near the log's end.
fn far_to(log: &Log, slice: &ReadSlice) -> u64 {
    let (segment_bytes, later) = log.beyond(slice, FAR_BYTES);
    segment_bytes.saturating_sub(FAR_BYTES - later)
}

/// Whether a reader of this slice is far behind the log's end.
pub(super) fn is_far(log: &Log, slice: &ReadSlice) -> bool {
    slice.position + slice.len as u64 <= far_to(log, slice)
}

impl ColdReaders {
    /// A reader receives `slice`. Returns its stream if it is far behind, or was until now.
    pub fn on_read(
        &mut self,
        reader: SocketAddr,
        log: &Log,
        slice: &ReadSlice,
        now: Instant,
    ) -> Option<Arc<ColdStream>> {
        let file = slice.file.as_ref().filter(|_| slice.len > 0)?;
        let far_to = far_to(log, slice);
        let span =
            SegmentRange { segment: slice.segment_base.0, from: slice.position, to: slice.position + slice.len as u64 };
        let is_near = span.to > far_to;
        if is_near && !self.0.iter().any(|(of, ..)| *of == reader) {
            return None;
        }
        self.forget_idle(now);
        let at = match self.0.iter().position(|(of, ..)| *of == reader) {
            Some(at) => at,
            None if self.0.len() >= READERS_MAX => return None,
            None => {
                self.0.push((reader, now, Arc::new(ColdStream(Mutex::default()))));
                self.0.len() - 1
            }
        };
        let others = self.0.iter().filter(|(of, ..)| *of != reader).filter_map(|(.., stream)| stream.place()).collect();
        let (_, seen, stream) = self.0.get_mut(at)?;
        *seen = now;
        let stream = stream.clone();
        if stream.on_read(span, file, far_to, others) && is_near {
            self.0.swap_remove(at);
        }
        Some(stream)
    }

    pub fn forget_idle(&mut self, now: Instant) {
        self.0.retain(|(_, seen, _)| now.saturating_since(*seen) < READER_IDLE_MAX);
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl ColdStream {
    /// Whether its records have to be loaded from the disk.
    pub fn is_cold(&self) -> bool {
        self.0.lock().reader.is_cold()
    }

    fn place(&self) -> Option<SegmentPosition> {
        self.0.lock().reader.place()
    }

    /// Returns whether no range is left to be dropped.
    fn on_read(&self, span: SegmentRange, file: &Arc<dyn File>, far_to: u64, others: Vec<SegmentPosition>) -> bool {
        let mut state = self.0.lock();
        state.reader.on_read(span);
        state.far_to = far_to;
        state.others = others;
        match state.files.iter_mut().find(|(segment, _)| *segment == span.segment) {
            // It may have been closed and opened again.
            Some((_, known)) => *known = Arc::downgrade(file),
            None => {
                if state.files.len() >= FILES_MAX {
                    state.files.remove(0);
                }
                state.files.push((span.segment, Arc::downgrade(file)));
            }
        }
        state.reader.is_done()
    }

    /// `len` bytes of `file`, which it reads, were loaded from the disk.
    pub fn on_brought(&self, file: &Arc<dyn File>, offset: u64, len: usize) {
        let mut state = self.0.lock();
        let of = state.files.iter().find(|(_, known)| std::ptr::addr_eq(known.as_ptr(), Arc::as_ptr(file)));
        if let Some((segment, _)) = of {
            let span = SegmentRange { segment: *segment, from: offset, to: offset + len as u64 };
            if span.to <= state.far_to {
                state.reader.on_brought(span);
            }
        }
    }

    /// Starts to load the missing pieces of the folios around a range, up to the records near the log's end. Call it on the disk
    /// pool.
    pub fn load(&self, file: &Arc<dyn File>, range: Range<u64>) {
        for folio in (range.start / FOLIO_BYTES..range.end.div_ceil(FOLIO_BYTES)).map(|number| number * FOLIO_BYTES) {
            let missing = self.note_missing(file, folio..folio + FOLIO_BYTES);
            if missing.iter().map(|piece| piece.end - piece.start).sum::<u64>() == FOLIO_BYTES {
                let _ = file.advise(folio, FOLIO_BYTES, Advice::WillNeed);
                continue;
            }
            for piece in missing {
                let _ = file.advise(piece.start, piece.end - piece.start, Advice::WillNeed);
            }
        }
    }

    /// Starts to load a range that is about to be checked, unless it is in memory. Call it on the disk pool.
    pub fn load_missing(&self, file: &Arc<dyn File>, range: Range<u64>) {
        if file.is_cached(range.start, (range.end - range.start) as usize) {
            return;
        }
        if self.is_cold() {
            return self.load(file, range);
        }
        for piece in self.note_missing(file, range) {
            let _ = file.advise(piece.start, piece.end - piece.start, Advice::WillNeed);
        }
    }

    /// Returns the pieces of a range that are not in memory, and counts them as loaded for this reader. The other pieces belong
    /// to other readers, and stay.
    fn note_missing(&self, file: &Arc<dyn File>, range: Range<u64>) -> Vec<Range<u64>> {
        let end = range.end.min(self.0.lock().far_to);
        let pieces = (range.start..end).step_by(PIECE_BYTES as usize).map(|from| from..end.min(from + PIECE_BYTES));
        let len = |piece: &Range<u64>| (piece.end - piece.start) as usize;
        let missing: Vec<_> = pieces.filter(|piece| !file.is_cached(piece.start, len(piece))).collect();
        missing.iter().for_each(|piece| self.on_brought(file, piece.start, len(piece)));
        missing
    }

    /// The next work, one at a time.
    pub fn next_work(self: &Arc<Self>) -> Option<ColdWork> {
        let mut guard = self.0.lock();
        let state = &mut *guard;
        if state.is_at_work {
            return None;
        }
        let plan = state.reader.plan(state.far_to, &state.others);
        state.is_at_work = !plan.is_empty();
        (!plan.is_empty()).then(|| ColdWork { stream: self.clone(), plan })
    }

    fn file(&self, segment: i64) -> Option<Arc<dyn File>> {
        let state = self.0.lock();
        state.files.iter().find(|(base, _)| *base == segment)?.1.upgrade()
    }
}

impl ColdWork {
    /// Call it on the disk pool. Errors are ignored, as the kernel takes this as advice.
    pub fn run(self) {
        let Self { stream, plan } = self;
        for span in &plan.behind {
            if let Some(file) = stream.file(span.segment) {
                let _ = file.advise(span.from, span.to - span.from, Advice::Passed);
            }
        }
        if let Some(span) = plan.ahead
            && let Some(file) = stream.file(span.segment)
        {
            stream.note_missing(&file, span.from + SURVEY_BYTES..span.to + SURVEY_BYTES);
            stream.load(&file, span.from..span.to);
        }
        stream.0.lock().is_at_work = false;
    }
}
