//! Shows the user how far a read has progressed, and when it is waiting. Prints to standard error, and only if that is
//! a terminal.

use std::io::{self, IsTerminal};
use std::time::Duration;

use bytes::Bytes;
use odradek_client::kafka::consumer::FetchedRecords;
use odradek_client::text::time;
use odradek_client::text::units;
use odradek_common::time::Instant;
use odradek_node::World;
use odradek_terminal::output;
use rustix::fs::{FileType, fstat};

/// The delay before progress is first shown, so that a short read shows none.
const QUIET_START: Duration = Duration::from_secs(1);
const REDRAW_INTERVAL: Duration = Duration::from_millis(200);

pub struct ReadProgress {
    pub is_visible: bool,
    /// The number of offsets to read. `None` while the read follows.
    pub offsets_total: Option<u64>,
    pub matches: u64,
    /// A prefix for the progress line that names the topic, if several topics are read.
    pub label: String,
    offsets: u64,
    records: u64,
    /// The total size of the keys and values read.
    bytes: u64,
    /// The timestamp of the last record read.
    reached_ms: Option<i64>,
    world: World,
    began: Instant,
    /// When the progress line may next be redrawn. `None` disables it for good, because other output may be on the
    /// terminal.
    redraw_at: Option<Instant>,
    is_drawn: bool,
    has_announced_wait: bool,
}

impl ReadProgress {
    pub fn new(world: &World) -> Self {
        Self {
            is_visible: io::stderr().is_terminal(),
            offsets_total: None,
            matches: 0,
            label: String::new(),
            offsets: 0,
            records: 0,
            bytes: 0,
            reached_ms: None,
            world: world.clone(),
            began: world.instant(),
            redraw_at: Some(world.instant() + QUIET_START),
            is_drawn: false,
            has_announced_wait: false,
        }
    }

    /// Counts records before they are filtered.
    pub fn count(&mut self, fetched: &FetchedRecords) {
        let length = |content: &Option<Bytes>| content.as_ref().map_or(0, |content| content.len() as u64);
        self.bytes += fetched.records.iter().map(|record| length(&record.key) + length(&record.value)).sum::<u64>();
        self.offsets += fetched.offsets.end.abs_diff(fetched.offsets.start);
        self.records += fetched.records.len() as u64;
        self.reached_ms = fetched.records.last().map(|record| record.timestamp.0).or(self.reached_ms);
    }

    pub fn redraw_if_due(&mut self) {
        if self.is_due() && self.records > 0 && (self.offsets_total.is_some() || self.matches < self.records) {
            self.show(&self.text(false));
        }
    }

    /// Returns true if it is time to redraw the progress line.
    pub fn is_due(&self) -> bool {
        self.is_visible && self.redraw_at.is_some_and(|at| at <= self.world.instant())
    }

    /// Replaces the progress line with `line`.
    pub fn show(&mut self, line: &str) {
        if self.is_visible && self.redraw_at.is_some() {
            output::progress(line);
            self.is_drawn = true;
            self.redraw_at = Some(self.world.instant() + REDRAW_INTERVAL);
        }
    }

    pub fn clear(&mut self) {
        if std::mem::take(&mut self.is_drawn) {
            output::progress("");
        }
    }

    /// Clears the progress line before records are printed. If they go to a pipe, stops drawing altogether, because the
    /// next program may print them at any time.
    pub fn yield_to_output(&mut self) {
        if !self.is_visible {
            return;
        }
        if io::stdout().is_terminal() {
            self.clear();
            self.redraw_at = self.redraw_at.map(|_| self.world.instant() + QUIET_START);
        } else if fstat(io::stdout()).is_ok_and(|stat| FileType::from_raw_mode(stat.st_mode) == FileType::Fifo) {
            self.stop_drawing();
        }
    }

    pub fn stop_drawing(&mut self) {
        self.clear();
        self.redraw_at = None;
    }

    /// Prints a permanent line, if standard error is a terminal.
    pub fn note(&mut self, line: &str) {
        if self.is_visible {
            self.clear();
            output::note(line);
        }
    }

    /// Tells the user, only once, that the reader has caught up and is waiting for new records.
    pub fn announce_wait(&mut self, topic: &str, has_skipped_records: bool) {
        if !std::mem::replace(&mut self.has_announced_wait, true) {
            let hint = if has_skipped_records { "; --tail 10 or --from-beginning shows earlier ones" } else { "" };
            self.note(&format!("waiting for new records in {topic} (Ctrl-C ends){hint}"));
        }
    }

    pub fn text(&self, is_complete: bool) -> String {
        let now = self.world.now();
        let mut text =
            format!("{}{} found, {} read", self.label, units::count(self.matches), units::count(self.records));
        if !is_complete {
            let percent = self.offsets_total.and_then(|total| self.offsets.saturating_mul(100).checked_div(total));
            text.extend(percent.map(|percent| format!(" ({}%)", percent.min(100))));
            text.extend(self.reached_ms.map(|reached| format!(", at {}", time::brief(reached, now.wall.0))));
        }
        format!("{text}; {} in {}", output::bytes(self.bytes), units::span(now.instant.saturating_since(self.began)))
    }
}

impl Drop for ReadProgress {
    fn drop(&mut self) {
        self.clear();
    }
}
