//! Checks rule 24 in every run: the mechanisms that repair replicas leave a healthy cluster alone. Until a fault has damaged a file,
//! no replica is marked as corrupt, and no log is copied again unless it has missed a tombstone or marker that a cleaner has dropped.
//!
//! The disks report each file of marks and each compacted segment. What a cleaner drops is taken from the segments themselves,
//! because a wrong compaction horizon is the fault to find. The brokers' log shows when a copy begins.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use odradek_broker_storage::parse_partition;
use odradek_records::Batches;
use odradek_test_disks::MemFs;
use tracing::field::{Field, Visit};
use tracing::span::{Attributes, Id, Record};
use tracing::subscriber::{DefaultGuard, Interest};
use tracing::{Dispatch, Event, Level, Metadata, Subscriber};

#[derive(Default)]
struct Observations {
    /// The highest offset of a tombstone or marker that any cleaner has dropped, by partition.
    dropped: BTreeMap<String, i64>,
    is_damaged: bool,
    /// A mirror's source and the object store do not say what they have dropped, so any gap in their records counts.
    has_foreign_gaps: bool,
    finding: Option<String>,
}

thread_local! {
    /// A simulation runs in one thread.
    static OBSERVED: RefCell<Observations> = RefCell::default();
}

/// Begins a run. The oracle reads the nodes' log until the result is dropped.
pub(crate) fn start() -> DefaultGuard {
    OBSERVED.take();
    let printer = tracing::dispatcher::get_default(Dispatch::clone);
    tracing::subscriber::set_default(CopyListener { printer })
}

/// Somebody has changed a node's files by hand.
pub(crate) fn note_damage() {
    OBSERVED.with_borrow_mut(|observed| observed.is_damaged = true);
}

pub(crate) fn note_foreign_gaps() {
    OBSERVED.with_borrow_mut(|observed| observed.has_foreign_gaps = true);
}

/// What a broker has done since the last call that only damage would justify.
pub(crate) fn take_finding() -> Option<String> {
    OBSERVED.with_borrow_mut(|observed| observed.finding.take().filter(|_| !observed.is_damaged))
}

fn report(finding: String) {
    OBSERVED.with_borrow_mut(|observed| _ = observed.finding.get_or_insert(format!("rule 24: {finding}")));
}

/// A node is about to give a file this name.
pub(crate) fn on_rename(disk: &MemFs, from: &Path, to: &Path) {
    if to.ends_with("damaged-offsets") {
        let marks = String::from_utf8_lossy(&disk.content(from).unwrap_or_default()).into_owned();
        report(format!("{} marks a replica, and no file was damaged: {marks:?}", to.display()));
    } else if let (true, Some(dir)) = (to.ends_with("log-gaps.tmp"), to.parent()) {
        note_dropped(disk, dir);
    }
}

/// Compares the segment that a cleaner has just written with the segments that it is to replace.
fn note_dropped(disk: &MemFs, dir: &Path) {
    let Some(partition) = dir.file_name().and_then(|name| parse_partition(name.to_str()?)) else { return };
    let files = Vec::from_iter(disk.files().into_iter().filter(|path| path.parent() == Some(dir)));
    let content = |suffix: &str| {
        let paths = files.iter().filter(|path| path.to_string_lossy().ends_with(suffix));
        Vec::from_iter(paths.flat_map(|path| Batches::new(disk.content(path).unwrap_or_default().into()).flatten()))
    };
    let cleaned = content(".log.cleaned");
    let base = files.iter().find_map(|path| path.file_name()?.to_str()?.strip_suffix(".log.cleaned")?.parse().ok());
    let (Some(base), Some(last)) = (base, cleaned.last()) else { return };

    let kept = deletions(&cleaned);
    let before = deletions(&content(".log"));
    let dropped = before.range(base..last.header.next_offset().0).filter(|(offset, _)| !kept.contains_key(offset));
    if let Some(batch_last) = dropped.map(|(_, batch_last)| *batch_last).max() {
        OBSERVED.with_borrow_mut(|observed| {
            let known = observed.dropped.entry(partition.to_string()).or_default();
            *known = batch_last.max(*known);
        });
    }
}

/// The offsets of the tombstones and markers, each with the last offset of its batch.
fn deletions(batches: &[odradek_records::Batch]) -> BTreeMap<i64, i64> {
    let mut found = BTreeMap::new();
    for batch in batches {
        let Ok(records) = batch.records(1 << 20) else { continue };
        let deletions =
            records.flatten().filter(|record| record.value.is_none() || batch.header.attributes.is_control());
        let offsets = BTreeSet::from_iter(deletions.map(|record| record.offset.0));
        found.extend(offsets.into_iter().map(|offset| (offset, batch.header.last_offset().0)));
    }
    found
}

fn on_copied_again(fields: &EventFields) {
    let field = |name: &str| fields.0.get(name).map_or("", String::as_str);
    // Rule 18 judges a copy after the loss of committed records.
    if field("reason").contains("committed records") {
        return;
    }
    let end: i64 = field("end").parse().expect("the event has the end of the log");
    let is_needed = OBSERVED.with_borrow(|observed| {
        observed.has_foreign_gaps || observed.dropped.get(field("partition")).is_some_and(|dropped| *dropped >= end)
    });
    if !is_needed {
        let (partition, reason) = (field("partition"), field("reason"));
        report(format!("{partition} is copied again because {reason}, but nothing was dropped from offset {end} on"));
    }
}

#[derive(Default)]
struct EventFields(BTreeMap<&'static str, String>);

impl Visit for EventFields {
    fn record_str(&mut self, field: &Field, value: &str) {
        self.0.insert(field.name(), value.to_owned());
    }

    fn record_debug(&mut self, field: &Field, value: &dyn std::fmt::Debug) {
        self.0.insert(field.name(), format!("{value:?}"));
    }
}

/// Watches the warnings of all nodes, and passes every event on to the log that `RUST_LOG` asks for. The nodes use no spans.
struct CopyListener {
    printer: Dispatch,
}

impl Subscriber for CopyListener {
    fn register_callsite(&self, _: &'static Metadata<'static>) -> Interest {
        Interest::sometimes()
    }

    fn max_level_hint(&self) -> Option<tracing::level_filters::LevelFilter> {
        Some(tracing::level_filters::LevelFilter::WARN)
    }

    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        metadata.is_event() && (*metadata.level() == Level::WARN || self.printer.enabled(metadata))
    }

    fn event(&self, event: &Event<'_>) {
        if *event.metadata().level() == Level::WARN {
            let mut fields = EventFields::default();
            event.record(&mut fields);
            if fields.0.get("event").is_some_and(|name| name == "log.copied_again") {
                on_copied_again(&fields);
            }
        }
        if self.printer.enabled(event.metadata()) {
            self.printer.event(event);
        }
    }

    fn new_span(&self, _: &Attributes<'_>) -> Id {
        Id::from_u64(1)
    }

    fn record(&self, _: &Id, _: &Record<'_>) {}

    fn record_follows_from(&self, _: &Id, _: &Id) {}

    fn enter(&self, _: &Id) {}

    fn exit(&self, _: &Id) {}
}
