//! The applied state that the rest of the controller reads: the image, the recent entries for the brokers' metadata
//! streams, the change history, and the outcomes of forwarded requests, which this controller needs once it leads.
//!
//! The state machine is the only writer. Readers clone the image (a few pointers) and wait on a `watch` of the offset.
//! No lock is held across a wait, and a slow reader costs nothing: when the entries that it needs are dropped, it
//! restarts from a snapshot.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use odradek_controller_core::request_outcomes::RequestOutcomes;
use odradek_metadata::proto::{CallOutcome, ForwardedOutcome};
use odradek_metadata::{Image, Kinship, LogPosition, MetadataCopy};
use odradek_proto::admin::{Change, ReversibleChange};
use parking_lot::Mutex;
use tokio::sync::watch;

use super::activity::ControllerActivity;
use crate::history::{ChangeFilter, ChangePage, MetadataHistory};

/// Recent entries are retained up to this many bytes plus roughly the size of a snapshot, which
/// `RECENT_BYTES_PER_PARTITION` estimates. Within that lag, entries are cheaper to send than a snapshot. Fencing a
/// broker takes 35 bytes for each of its partitions.
const RECENT_BYTES_MIN: usize = 1024 * 1024;
const RECENT_BYTES_PER_PARTITION: usize = 96;
const RECENT_ENTRIES_MAX: usize = 8192;
/// The memory that a recent entry takes in addition to its records.
const ENTRY_BYTES: usize = size_of::<RecentEntry>();

/// How far this controller has applied the log.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct AppliedPosition {
    /// The offset of the last applied entry, or -1 if nothing is applied yet.
    pub offset: i64,
    /// The term of the last applied entry.
    pub term: u64,
}

/// One entry of the log as brokers receive it.
#[derive(Clone, Debug)]
pub struct RecentEntry {
    /// The position after this entry.
    pub position: LogPosition,
    /// The batch's timestamp. `None` for Raft's own entries, and for batches that had no effect because they landed at
    /// the wrong offset.
    pub timestamp_ms: Option<i64>,
    /// See [`odradek_metadata::batch::encoded_records`]. All streams share these bytes.
    pub records: Bytes,
}

impl RecentEntry {
    fn bytes(&self) -> usize {
        self.records.len() + ENTRY_BYTES
    }
}

/// A batch that has been applied.
pub(super) struct AppliedBatch {
    /// The size of the whole batch.
    pub bytes: usize,
    pub timestamp_ms: i64,
    pub records: Bytes,
    pub forwarded: Option<ForwardedOutcome>,
    pub changes: Vec<Change>,
    pub reversible: Option<ReversibleChange>,
    pub call: Option<CallOutcome>,
}

/// The result of reading the recent log from a given offset.
#[derive(Clone, Debug)]
pub enum LogTail {
    /// The consecutive entries from the requested offset on. Empty if the log ends before it.
    Entries(Vec<RecentEntry>),
    /// The entries at the requested offset are no longer retained, so the reader must start from this copy of the
    /// metadata.
    Snapshot(Box<MetadataCopy>),
}

struct ViewState {
    image: Image,
    request_outcomes: RequestOutcomes,
    history: MetadataHistory,
    recent: VecDeque<RecentEntry>,
    bytes: usize,
    bytes_applied: u64,
}

impl ViewState {
    fn starting_at(image: Image, history: MetadataHistory, bytes_applied: u64) -> Self {
        let request_outcomes = RequestOutcomes::of_snapshot(image.offset(), &history.lineage);
        Self { image, request_outcomes, history, recent: VecDeque::new(), bytes: 0, bytes_applied }
    }

    fn copy(&self) -> MetadataCopy {
        MetadataCopy { image: self.image.clone(), lineage: self.history.lineage.clone() }
    }

    fn push(&mut self, applied: Option<AppliedBatch>, term: u64) {
        let offset = self.image.offset();
        let lineage = &mut self.history.lineage;
        lineage.advance(offset, term, applied.as_ref().map(|batch| (batch.timestamp_ms, &*batch.records)));
        let mut entry = RecentEntry { position: lineage.position(), timestamp_ms: None, records: Bytes::new() };

        if let Some(applied) = applied {
            self.request_outcomes.replay(applied.forwarded, offset);
            applied.changes.iter().for_each(|change| self.history.push(change));
            applied.reversible.iter().for_each(|change| self.history.push_reversible(change));
            if let Some(call) = applied.call {
                self.history.remember(call);
            }
            self.bytes_applied += applied.bytes as u64;
            (entry.timestamp_ms, entry.records) = (Some(applied.timestamp_ms), applied.records);
        }

        self.bytes += entry.bytes();
        self.recent.push_back(entry);
        let bytes_max = RECENT_BYTES_MIN + RECENT_BYTES_PER_PARTITION * self.image.partition_count();
        // Always keep the newest entry, however large, or every broker would need a snapshot.
        while self.recent.len() > 1 && (self.bytes > bytes_max || self.recent.len() > RECENT_ENTRIES_MAX) {
            self.bytes -= self.recent.pop_front().map_or(0, |oldest| oldest.bytes());
        }
    }
}

/// The applied metadata, its recent entries and its history, shared by the state machine with the rest of the
/// controller.
pub struct MetadataView {
    state: Mutex<ViewState>,
    progress: watch::Sender<AppliedPosition>,
    activity: ControllerActivity,
}

impl Default for MetadataView {
    fn default() -> Self {
        let state = Mutex::new(ViewState::starting_at(Image::new(), MetadataHistory::default(), 0));
        Self {
            state,
            progress: watch::Sender::new(AppliedPosition { offset: -1, term: 0 }),
            activity: ControllerActivity::default(),
        }
    }
}

impl MetadataView {
    /// Returns the statistics for the metrics, which the decider also updates.
    pub fn activity(&self) -> &ControllerActivity {
        &self.activity
    }

    /// The image after the last applied entry.
    pub fn image(&self) -> Image {
        self.state.lock().image.clone()
    }

    /// Returns the image with its lineage, which identifies the log that it comes from.
    pub fn copy(&self) -> MetadataCopy {
        self.state.lock().copy()
    }

    /// Returns how a broker's metadata position relates to the applied log, such as whether the log contains it.
    pub fn kinship(&self, position: LogPosition) -> Kinship {
        self.state.lock().history.lineage.kinship(position)
    }

    /// Returns the image and the outcomes of forwarded requests at the same offset, from which a new active controller
    /// starts.
    pub fn image_and_request_outcomes(&self) -> (Image, RequestOutcomes) {
        let state = self.state.lock();
        (state.image.clone(), state.request_outcomes.clone())
    }

    pub fn changes(&self, filter: ChangeFilter) -> ChangePage {
        let state = self.state.lock();
        state.history.page(filter, state.image.offset())
    }

    /// Returns a page of the changes that can be undone, and the image at the same offset.
    pub fn reversible_changes(&self, filter: ChangeFilter) -> (ChangePage, Image) {
        let state = self.state.lock();
        (state.history.reversible_page(filter, state.image.offset()), state.image.clone())
    }

    /// The outcome of the admin call with this request id.
    pub fn call_outcome(&self, request_id: &str) -> Option<Arc<CallOutcome>> {
        self.state.lock().history.call(request_id)
    }

    pub(super) fn history(&self) -> MetadataHistory {
        self.state.lock().history.clone()
    }

    pub fn progress(&self) -> AppliedPosition {
        *self.progress.borrow()
    }

    /// Returns the total size of the batches applied since this process started.
    pub fn bytes_applied(&self) -> u64 {
        self.state.lock().bytes_applied
    }

    /// Returns a receiver that is notified after each applied entry.
    pub fn subscribe(&self) -> watch::Receiver<AppliedPosition> {
        self.progress.subscribe()
    }

    /// Returns up to about `bytes_max` of entries from `next_offset` on, or a copy of the metadata if they are no
    /// longer retained.
    pub fn next(&self, next_offset: i64, bytes_max: usize) -> LogTail {
        let state = self.state.lock();
        let last = state.image.offset();
        if next_offset > last {
            return LogTail::Entries(Vec::new());
        }
        let Some(first) = state.recent.front().map(|entry| entry.position.offset).filter(|first| *first <= next_offset)
        else {
            return LogTail::Snapshot(Box::new(state.copy()));
        };

        let mut bytes = 0;
        let from = usize::try_from(next_offset - first).unwrap_or(usize::MAX);
        let entries = state.recent.iter().skip(from).take_while(|entry| {
            let before = bytes;
            bytes += entry.bytes();
            before < bytes_max
        });
        LogTail::Entries(entries.cloned().collect())
    }

    /// Returns true if all entries after `offset` are still retained.
    pub fn continues(&self, offset: i64) -> bool {
        matches!(self.next(offset + 1, 0), LogTail::Entries(_))
    }

    pub(super) fn advance(&self, image: Image, applied: Option<AppliedBatch>, term: u64) {
        let offset = image.offset();
        let mut state = self.state.lock();
        let replaced = std::mem::replace(&mut state.image, image);
        state.push(applied, term);
        drop(state);
        self.progress.send_replace(AppliedPosition { offset, term });
        // Drop the old image last, so that neither the lock's other users nor the brokers wait while its memory is
        // freed.
        drop(replaced);
    }

    /// Replaces the whole state with that of a snapshot.
    pub(super) fn reset(&self, image: Image, history: MetadataHistory, term: u64) {
        let offset = image.offset();
        {
            let mut state = self.state.lock();
            *state = ViewState::starting_at(image, history, state.bytes_applied);
        }
        self.progress.send_replace(AppliedPosition { offset, term });
    }
}

#[cfg(test)]
mod tests {
    use odradek_metadata::proto::record::Kind;
    use odradek_metadata::proto::{PartitionRecord, Record, TopicRecord};

    use super::*;

    /// The offsets that are kept after entries of these sizes.
    fn kept(partitions: i32, sizes: &[usize]) -> Vec<i64> {
        let view = MetadataView::default();
        let mut image = Image::new();
        let topic_id = vec![7; 16];
        let topic = Kind::Topic(TopicRecord { name: "topic".to_owned(), topic_id: topic_id.clone() });
        let partition = |partition| PartitionRecord { topic_id: topic_id.clone(), partition, ..Default::default() };
        for kind in std::iter::once(topic).chain((0..partitions).map(partition).map(Kind::Partition)) {
            image.replay(&Record { kind: Some(kind) }, 0).expect("a record that fits");
        }
        for (offset, &bytes) in (0..).zip(sizes) {
            let records = vec![0; bytes].into();
            let changes = Vec::new();
            let applied = AppliedBatch {
                bytes,
                timestamp_ms: 0,
                records,
                forwarded: None,
                changes,
                reversible: None,
                call: None,
            };
            image.set_offset(offset);
            view.advance(image.clone(), Some(applied), 1);
        }
        (0..sizes.len() as i64).filter(|offset| view.continues(offset - 1)).collect()
    }

    #[test]
    fn the_newest_entry_is_kept_whatever_its_size() {
        assert_eq!(kept(1, &[10, 2 * RECENT_BYTES_MIN]), [1]);
    }

    #[test]
    fn more_partitions_keep_more_entries() {
        let sizes = [RECENT_BYTES_MIN * 2 / 3; 3];
        assert_eq!(kept(1, &sizes), [2]);
        assert_eq!(kept(5_000, &sizes), [1, 2]);
    }
}
