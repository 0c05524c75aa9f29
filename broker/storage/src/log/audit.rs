//! Compares the indexes of a segment with its batches, while a walk passes them. Indexes have no checksums.

use std::collections::{BTreeMap, BTreeSet};

use odradek_common::fs::{OpenMode, is_full};
use odradek_common::{Offset, ProducerId};
use odradek_records::{Batch, BatchHeader, EndTxnMarker};

use crate::error::{OPENING, StorageError};
use crate::partition_dir::PartitionDir;
use crate::producer_entry::ProducerEntry;
use crate::read_mode::ReadMode;
use crate::recovery::CONTROL_BATCH_BYTES_MAX;
use crate::segment::Segment;
use crate::txn_index::AbortedTxn;
use crate::walk::BatchWalk;
use crate::{offset_index, time_index};

/// The offset index and the time index.
pub(super) struct IndexAudit {
    base: i64,
    offsets: std::iter::Peekable<std::vec::IntoIter<[u8; offset_index::ENTRY_BYTES]>>,
    times: std::iter::Peekable<std::vec::IntoIter<[u8; time_index::ENTRY_BYTES]>>,
    last_offset_entry: i64,
    last_time_entry: i64,
    max_timestamp: i64,
    is_sound: bool,
}

/// The entries that the segment counts on. `None`: the file lacks some.
fn read_entries<const N: usize>(
    dir: &PartitionDir,
    (base, suffix): (i64, &str),
    bytes: Option<u64>,
) -> Result<Option<Vec<[u8; N]>>, StorageError> {
    let Some(bytes) = bytes else { return Ok(Some(Vec::new())) };
    let mut entries = vec![[0; N]; bytes as usize / N];
    let opened = dir.open(base, suffix, OpenMode::Read);
    match opened.and_then(|(file, _)| file.read_exact_at(entries.as_flattened_mut(), 0)) {
        Err(error) if is_full(&error) => Err(dir.log_dir.error(OPENING, dir.file(base, suffix), &error)),
        result => Ok(result.ok().map(|()| entries)),
    }
}

impl IndexAudit {
    pub fn new(dir: &PartitionDir, segment: &Segment) -> Result<Self, StorageError> {
        let lengths = segment.lengths();
        let offsets = read_entries(dir, (segment.base, offset_index::SUFFIX), lengths.offset_index)?;
        let times = read_entries(dir, (segment.base, time_index::SUFFIX), lengths.time_index)?;
        Ok(Self {
            base: segment.base,
            is_sound: offsets.is_some() && times.is_some(),
            offsets: offsets.unwrap_or_default().into_iter().peekable(),
            times: times.unwrap_or_default().into_iter().peekable(),
            last_offset_entry: -1,
            last_time_entry: -1,
            max_timestamp: -1,
        })
    }

    pub fn on_batch(&mut self, position: u64, header: &BatchHeader) {
        let base = self.base;
        while let Some(entry) = self.offsets.next_if(|entry| offset_index::decode(base, *entry).position <= position) {
            let entry = offset_index::decode(base, entry);
            // Some releases of Kafka index several batches by the last offset of all.
            self.is_sound &= entry.position == position
                && entry.offset >= header.base_offset.0
                && entry.offset > self.last_offset_entry;
            self.last_offset_entry = entry.offset;
        }
        let before = self.max_timestamp;
        self.max_timestamp = before.max(header.max_timestamp.0);
        while let Some(entry) = self.times.next_if(|entry| time_index::decode(base, entry).1 <= header.last_offset().0)
        {
            let (timestamp, offset) = time_index::decode(base, &entry);
            self.is_sound &= timestamp == if offset < header.base_offset.0 { before } else { self.max_timestamp };
            self.last_time_entry = timestamp;
        }
    }

    /// After the last batch. The time index of a closed segment ends with its largest timestamp, by which retention goes.
    pub fn is_sound(&mut self, end: Offset, is_closed: bool) -> bool {
        let is_complete = !is_closed || self.last_time_entry == self.max_timestamp;
        let is_used_up = self.offsets.peek().is_none() && self.times.peek().is_none();
        self.is_sound && is_complete && is_used_up && self.last_offset_entry < end.0
    }
}

/// What the batches say about an abort marker.
struct SeenAbort {
    producer: ProducerId,
    /// The first known offset of its transaction, which may have begun before the walk. `None`: no record of it is known.
    first_offset: Option<Offset>,
    /// The producer's previous marker.
    previous_marker: Option<Offset>,
    last_stable_offset_max: Offset,
}

/// The index of aborted transactions. It counts as sound if it gives readers the right records, because compaction leaves entries
/// that the remaining batches do not determine.
#[derive(Default)]
pub(super) struct TransactionAudit {
    /// The first offsets of the open transactions, by producer and in order.
    open: BTreeMap<ProducerId, Offset>,
    open_offsets: BTreeSet<Offset>,
    last_markers: BTreeMap<ProducerId, Offset>,
    aborts: BTreeMap<Offset, SeenAbort>,
    /// No batch is absent, and all open transactions are known.
    is_exact: bool,
    /// The log may have forgotten transactions that began before its start.
    log_start: i64,
    /// Where the next batch begins, if none has been absent since the snapshot.
    next_offset: Option<Offset>,
}

/// Reads the marker of a control batch that a walk has found.
pub(super) fn read_marker(
    walk: &BatchWalk,
    position: u64,
    header: &BatchHeader,
) -> Result<Option<(EndTxnMarker, odradek_common::time::Timestamp)>, StorageError> {
    if !header.attributes.is_control() || !header.has_producer() || header.size > CONTROL_BATCH_BYTES_MAX {
        return Ok(None);
    }
    let bytes = walk.read(position..position + header.size as u64)?.into();
    Ok(EndTxnMarker::of_batch(&Batch { header: *header, bytes }).ok().flatten())
}

impl TransactionAudit {
    /// With the producers at a segment's start. `is_exact`: the log was never compacted.
    pub fn after(producers: &BTreeMap<i64, ProducerEntry>, base: Offset, log_start: Offset, is_exact: bool) -> Self {
        let open = producers.iter().filter_map(|(id, entry)| Some((ProducerId(*id), Offset(entry.txn_first_offset?))));
        let open: BTreeMap<_, _> = open.collect();
        if open.values().any(|first| *first < log_start) {
            return Self::default();
        }
        let open_offsets = open.values().copied().collect();
        Self { open_offsets, open, is_exact, log_start: log_start.0, next_offset: Some(base), ..Self::default() }
    }

    pub fn on_batch(&mut self, walk: &BatchWalk, position: u64, header: &BatchHeader) -> Result<(), StorageError> {
        let producer = header.producer_id;
        let offset = header.base_offset;
        // The cleaner gives a marker a delete horizon when it drops the entry.
        let is_cleaned = header.attributes.is_control() && header.attributes.has_delete_horizon();
        if self.next_offset.is_some_and(|expected| expected != offset || is_cleaned) {
            self.forget_open();
        }
        self.next_offset = self.next_offset.map(|_| header.next_offset());
        if header.record_count == 0 {
            // A marker may have been here.
            self.forget_open();
        } else if let Some((marker, _)) = read_marker(walk, position, header)? {
            let first_offset = self.open.remove(&producer).inspect(|first| _ = self.open_offsets.remove(first));
            let previous_marker = self.last_markers.insert(producer, offset);
            if !marker.is_commit {
                let last_stable_offset_max = self.open_offsets.first().copied().unwrap_or(offset.plus(1));
                self.aborts
                    .insert(offset, SeenAbort { producer, first_offset, previous_marker, last_stable_offset_max });
            }
        } else if header.attributes.is_transactional() && !header.attributes.is_control() {
            self.open_offsets.insert(*self.open.entry(producer).or_insert(offset));
        }
        Ok(())
    }

    /// Call where batches are absent.
    pub fn forget_open(&mut self) {
        self.open.clear();
        self.open_offsets.clear();
        self.is_exact = false;
        self.next_offset = None;
    }

    /// After a whole segment that ends at `end`: whether the index has the aborted records that were seen, and nothing else. An index
    /// that cannot be opened right now counts as sound.
    pub fn is_sound(&self, dir: &PartitionDir, segment: &Segment, end: Offset) -> bool {
        let is_explained = |txn: &AbortedTxn| {
            self.aborts.contains_key(&txn.last_offset)
                || (!self.is_exact && (Offset(segment.base)..end).contains(&txn.last_offset))
        };
        // The batches alone decide, because a stored checksum may be outdated.
        match segment.txn_index.read(dir, ReadMode::Blocking) {
            Ok(entries) => self.is_covered_by(&entries) && entries.iter().all(is_explained),
            Err(error) => is_full(&error),
        }
    }

    fn is_covered_by(&self, entries: &[AbortedTxn]) -> bool {
        self.aborts.iter().all(|(marker, seen)| {
            let found = entries.binary_search_by_key(marker, |txn| txn.last_offset).ok().and_then(|at| entries.get(at));
            let Some(txn) = found else { return seen.first_offset.is_none() };
            let begins_right = match seen.first_offset {
                Some(first) if self.is_exact && txn.first_offset.0 >= self.log_start => txn.first_offset == first,
                first => txn.first_offset <= first.unwrap_or(*marker) && Some(txn.first_offset) > seen.previous_marker,
            };
            txn.producer_id == seen.producer && begins_right && txn.last_stable_offset <= seen.last_stable_offset_max
        })
    }
}
