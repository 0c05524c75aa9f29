//! Ends the transactions whose markers are among the offsets that a repair gives up.
//!
//! Consumers and new replicas know only the batches. Without its marker, a transaction would share the outcome of its producer's next
//! one, or would stay open for ever. The segment's index of aborted transactions shows which ones were aborted, and the producer
//! snapshot at the segment's end shows which ones have ended.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use bytes::Bytes;
use odradek_common::fs::read_file;
use odradek_common::{Offset, ProducerEpoch, ProducerId, time::Timestamp};
use odradek_records::{Batch, EndTxnMarker};

use crate::error::LogError;
use crate::offset_index;
use crate::partition_dir::PartitionDir;
use crate::producer_entry::ProducerEntry;
use crate::recovery::base_of;
use crate::txn_index::{self, AbortedTxn};
use crate::walk::{BatchWalk, STEP_BYTES, SegmentPiece};

/// What is known about the transactions of a segment, apart from its batches.
pub(super) struct TransactionEvidence {
    /// Those that were aborted in the segment. `None`: its index is lost too.
    pub aborted: Option<Vec<AbortedTxn>>,
    /// The producers at the segment's end.
    pub producers_after: Option<BTreeMap<i64, ProducerEntry>>,
}

/// A marker in the place of a lost one.
pub(super) struct SubstituteMarker {
    pub batch: Bytes,
    /// The transaction's producer and first offset, if it is aborted although it may have been committed.
    pub doubtful: Option<(ProducerId, Offset)>,
}

/// The offset of the next intact marker of each of these producers, from `from` on in the walk's segment, and whether it is a commit.
pub(super) fn next_outcomes(
    mut walk: BatchWalk,
    from: Offset,
    producers: &BTreeSet<i64>,
) -> Result<BTreeMap<i64, (Offset, bool)>, LogError> {
    let mut outcomes = BTreeMap::new();
    while !walk.is_done() && outcomes.len() < producers.len() {
        for piece in walk.pieces(STEP_BYTES)? {
            if let SegmentPiece::Batch { position, header, .. } = piece
                && header.base_offset >= from
                && header.attributes.is_control()
                && producers.contains(&header.producer_id.0)
            {
                let bytes = walk.read(position..position + header.size as u64)?.into();
                if let Ok(Some((marker, _))) = EndTxnMarker::of_batch(&Batch { header, bytes }) {
                    outcomes.entry(header.producer_id.0).or_insert((header.base_offset, marker.is_commit));
                }
            }
        }
    }
    Ok(outcomes)
}

/// The aborted transactions in the indexes that missing segments have left among these offsets. `None`: the first one has left no index.
pub(super) fn aborted_in_remains(
    dir: &PartitionDir,
    hole: &Range<Offset>,
) -> Result<Option<Vec<AbortedTxn>>, LogError> {
    let entries = dir.guard("listing", || dir.path.clone(), dir.fs.read_dir(&dir.path))?;
    let bases = |suffix| entries.iter().filter_map(move |entry| base_of(&entry.name, suffix));
    if !bases(offset_index::SUFFIX).chain(bases(txn_index::SUFFIX)).any(|base| base == hole.start.0) {
        return Ok(None);
    }
    let mut aborted = Vec::new();
    for base in bases(txn_index::SUFFIX).filter(|base| hole.contains(&Offset(*base))) {
        let path = dir.file(base, txn_index::SUFFIX);
        let bytes = dir.guard("reading", || path.clone(), read_file(&*dir.fs, &path, txn_index::FILE_BYTES_MAX))?;
        aborted.extend(bytes.chunks(txn_index::ENTRY_BYTES).map(AbortedTxn::decode));
    }
    Ok(aborted.into_iter().collect())
}

impl TransactionEvidence {
    /// The markers for `lost`, by offset. `open` has the producers that are in a transaction at its start.
    ///
    /// An abort marker returns to its offset. The offset of a commit marker is unknown, so it takes the first free one: the rest of a
    /// transaction that is committed too early is committed by its own marker.
    pub fn markers(
        &self,
        lost: &Range<Offset>,
        mut open: Vec<(i64, &ProducerEntry)>,
        mut next_outcomes: BTreeMap<i64, (Offset, bool)>,
    ) -> BTreeMap<Offset, SubstituteMarker> {
        let spanning =
            self.aborted.iter().flatten().filter(|txn| txn.first_offset < lost.start && lost.start <= txn.last_offset);
        let aborted_at = BTreeMap::from_iter(spanning.map(|txn| (txn.producer_id.0, txn.last_offset)));
        let mut markers = BTreeMap::new();
        for (producer, entry) in &open {
            if let Some(offset) = aborted_at.get(producer).filter(|offset| lost.contains(offset)) {
                markers.insert(*offset, SubstituteMarker { batch: marker(*producer, entry, false), doubtful: None });
            }
        }
        // An abort marker that is lost later in the segment is written again too.
        for txn in self.aborted.iter().flatten().filter(|txn| txn.last_offset >= lost.end) {
            let next = next_outcomes.entry(txn.producer_id.0).or_insert((txn.last_offset, false));
            *next = (*next).min((txn.last_offset, false));
        }
        let is_known = self.aborted.is_some();
        open.retain(|(producer, _)| match next_outcomes.get(producer) {
            _ if aborted_at.contains_key(producer) => false,
            // It would be aborted with a later transaction.
            Some((_, is_commit)) => is_known && !is_commit,
            None => self.has_ended(*producer, lost.start),
        });
        // The oldest ones may be those whose records and marker the cleaner has removed.
        open.sort_by_key(|(_, entry)| std::cmp::Reverse(entry.txn_first_offset));
        let taken = BTreeSet::from_iter(markers.keys().copied());
        let free = (lost.start.0..lost.end.0).map(Offset).filter(|offset| !taken.contains(offset));
        for (offset, (producer, entry)) in free.zip(open) {
            let doubtful = entry.txn_first_offset.filter(|_| !is_known);
            let doubtful = doubtful.map(|first| (ProducerId(producer), Offset(first)));
            markers.insert(offset, SubstituteMarker { batch: marker(producer, entry, is_known), doubtful });
        }
        markers
    }

    /// Whether the transaction that was open at `offset` is known to have ended in the segment.
    fn has_ended(&self, producer: i64, offset: Offset) -> bool {
        self.producers_after.as_ref().is_some_and(|after| {
            after.get(&producer).and_then(|entry| entry.txn_first_offset).is_none_or(|first| first >= offset.0)
        })
    }
}

/// It has the time of the producer's last batch, so that it does not extend the segment's retention.
fn marker(producer: i64, entry: &ProducerEntry, is_commit: bool) -> Bytes {
    let marker = EndTxnMarker { is_commit, coordinator_epoch: entry.coordinator_epoch.max(0) };
    marker.batch(ProducerId(producer), ProducerEpoch(entry.epoch), Timestamp(entry.last_timestamp))
}
