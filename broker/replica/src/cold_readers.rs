//! Readers far behind a log's end. They must neither push the ends of logs out of the page cache nor block a thread
//! that serves others.
//!
//! A partition keeps its readers far behind ([`ColdReaders`]); the file ranges that they receive carry their
//! [`ColdStream`]. Their batches are checked on the disk pool, for a fast reader while the previous response is sent. The same job
//! notes which bytes come from the disk, and releases those that the reader has passed. The core decides on the ranges ([`ColdReader`]).
//! A released range is dropped only if memory is short ([`Advice::Passed`]).

use std::net::SocketAddr;
use std::sync::{Arc, Weak};
use std::time::Duration;

use odradek_broker_core::cold_reader::{ColdReader, SegmentPosition, SegmentRange};
use odradek_broker_storage::{ColdRange, Log, ReadSlice};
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
/// A reader that fetches at least this often has its next bytes checked ahead. For a slower one, that check would expire.
const FAST_INTERVAL: Duration = Duration::from_millis(500);
/// Two responses are checked ahead, up to this size.
const AHEAD_BYTES_MAX: usize = 4 << 20;

/// The readers of one partition that are far behind, by their connections.
#[derive(Debug, Default)]
pub(super) struct ColdReaders(Vec<(SocketAddr, Instant, Arc<ColdStream>)>);

/// The state that a reader shares with the disk pool.
#[derive(Debug, Default)]
pub struct ColdStream {
    state: Mutex<ColdStreamState>,
    /// Held during a check, so that the next one starts where it has ended. Only this reader waits for it.
    checking: Mutex<()>,
}

#[derive(Debug, Default)]
struct ColdStreamState {
    reader: ColdReader,
    /// By base offset. Weak, so that a deleted file does not stay on the disk.
    files: Vec<(i64, Weak<dyn File>)>,
    /// Records from here on are near the log's end, and are left alone.
    far_to: u64,
    others: Vec<SegmentPosition>,
    /// When it last moved on, and whether that was soon after the time before.
    moved: Option<(Instant, bool)>,
    /// For its connection to start.
    check_ahead: Option<ColdRange>,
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
                self.0.push((reader, now, Arc::default()));
                self.0.len() - 1
            }
        };
        let others = self.0.iter().filter(|(of, ..)| *of != reader).filter_map(|(.., stream)| stream.place()).collect();
        let (_, seen, stream) = self.0.get_mut(at)?;
        *seen = now;
        let stream = stream.clone();
        if stream.on_read(span, file, far_to, others, now) && is_near {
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
    fn place(&self) -> Option<SegmentPosition> {
        self.state.lock().reader.place()
    }

    /// Returns whether no range is left to be dropped.
    fn on_read(
        &self,
        span: SegmentRange,
        file: &Arc<dyn File>,
        far_to: u64,
        others: Vec<SegmentPosition>,
        now: Instant,
    ) -> bool {
        let mut state = self.state.lock();
        if state.reader.place() != Some((span.segment, span.from)) {
            let is_fast = state.moved.is_some_and(|(at, _)| now.saturating_since(at) < FAST_INTERVAL);
            state.moved = Some((now, is_fast));
        }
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

    /// Plans the check of the bytes after the slice that the reader is about to receive.
    pub(super) fn plan_check_ahead(&self, log: &Log, slice: &ReadSlice) {
        let mut state = self.state.lock();
        let is_wanted = state.reader.is_sequential() && state.moved.is_some_and(|(_, is_fast)| is_fast);
        state.check_ahead = is_wanted.then(|| log.check_after(slice, AHEAD_BYTES_MAX.min(2 * slice.len))).flatten();
    }

    /// The check to start on the disk pool before a response is sent.
    pub fn take_check_ahead(self: &Arc<Self>) -> Option<ColdRange> {
        let check = self.state.lock().check_ahead.take()?;
        Some(self.clone().adopt(check))
    }

    /// Makes a check of this reader's batches look after the page cache too.
    pub(super) fn adopt(self: Arc<Self>, check: ColdRange) -> ColdRange {
        check.run_by(move |check| {
            let _one_at_a_time = self.checking.lock();
            self.manage_cache();
            check();
        })
    }

    /// Errors are ignored, as the kernel takes this as advice.
    fn manage_cache(&self) {
        let (passed, survey) = {
            let state = &mut *self.state.lock();
            (state.reader.take_passed(&state.others), state.reader.take_survey(state.far_to))
        };
        for span in passed {
            if let Some(file) = self.file(span.segment) {
                let _ = file.advise(span.from, span.to - span.from, Advice::Passed);
            }
        }

        let Some((survey, file)) = survey.and_then(|survey| Some((survey, self.file(survey.segment)?))) else { return };
        let _ = file.advise(0, 0, Advice::Sequential);
        for from in (survey.from..survey.to).step_by(FOLIO_BYTES as usize) {
            let to = survey.to.min(from + FOLIO_BYTES);
            if !file.is_cached(from, (to - from) as usize) {
                self.state.lock().reader.on_brought(SegmentRange { from, to, ..survey });
            }
        }
    }

    fn file(&self, segment: i64) -> Option<Arc<dyn File>> {
        let state = self.state.lock();
        state.files.iter().find(|(base, _)| *base == segment)?.1.upgrade()
    }
}
