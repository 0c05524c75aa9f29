//! One fetch session: its partitions, and the high watermark and log start offset that the client last received for
//! each.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use odradek_common::Offset;
use odradek_common::time::Instant;

use super::{
    EPOCH_INITIAL, PartitionFacts, PartitionKey, RequestedPartition, SessionReader, SessionSlot, SlotList, TopicKey,
    next_epoch,
};
use crate::PartitionList;

#[derive(Clone, Debug)]
pub(super) struct CachedPartition {
    pub requested: RequestedPartition,
    pub high_watermark: Offset,
    pub log_start: Offset,
}

/// The memory of one partition in a session and in its set, as measured, without the topic's name.
const PARTITION_BYTES: usize = 320;

/// Estimates the memory that a session needs for a partition. A client chooses the names of topics that do not exist, so
/// the name counts too.
pub(super) fn bytes_of(key: &PartitionKey) -> usize {
    match &key.topic {
        TopicKey::Id(_) => PARTITION_BYTES,
        TopicKey::Name(name) => PARTITION_BYTES + name.len(),
    }
}

#[derive(Debug)]
pub struct Session<S> {
    /// The connection on which the session's last request arrived.
    pub(super) connection: u64,
    /// The identity and permissions of the client at its last request.
    pub(super) reader: SessionReader,
    pub(super) is_privileged: bool,
    pub(super) uses_topic_ids: bool,
    /// When the cache last updated this session's position in the eviction orders.
    pub(super) listed_at: Instant,
    pub(super) epoch: i32,
    pub(super) partitions: BTreeMap<SessionSlot, CachedPartition>,
    pub(super) slots: HashMap<PartitionKey, SessionSlot>,
    /// The sum of [`bytes_of`] over `partitions`.
    pub(super) bytes: usize,
    slot_next: u64,
    /// The partitions whose last read failed.
    failed: BTreeSet<SessionSlot>,
    /// True if `set` reliably tracks all changed partitions. It is false in a new session, after a request that was
    /// throttled or got no response, and after a possible change of permissions. The next request then reads every
    /// partition.
    pub(super) is_set_complete: bool,
    pub(super) set: S,
}

impl<S: Default> Session<S> {
    pub(super) fn new(
        is_privileged: bool,
        uses_topic_ids: bool,
        connection: u64,
        reader: SessionReader,
        now: Instant,
    ) -> Self {
        Self {
            connection,
            reader,
            is_privileged,
            uses_topic_ids,
            listed_at: now,
            epoch: next_epoch(EPOCH_INITIAL),
            partitions: BTreeMap::new(),
            slots: HashMap::new(),
            bytes: 0,
            slot_next: 0,
            failed: BTreeSet::new(),
            is_set_complete: false,
            set: S::default(),
        }
    }
}

impl<S> Session<S> {
    /// Adds a partition. `high_watermark` and `log_start` are the values that the client has been sent, or
    /// [`Offset::NONE`] if the next response must send them.
    pub(super) fn put(
        &mut self,
        requested: RequestedPartition,
        high_watermark: Offset,
        log_start: Offset,
    ) -> SessionSlot {
        let slot = SessionSlot(self.slot_next);
        self.slot_next += 1;
        self.bytes += bytes_of(&requested.key);
        let former = self.slots.insert(requested.key.clone(), slot);
        assert!(former.is_none(), "a partition has one slot in a session");
        self.partitions.insert(slot, CachedPartition { requested, high_watermark, log_start });
        slot
    }

    /// Applies an incremental request. Returns the slots of the partitions that it lists, in request order, and the
    /// slots that it removed.
    pub(super) fn update(
        &mut self,
        requested: PartitionList<RequestedPartition>,
        forgotten: &[PartitionKey],
    ) -> (SlotList, Vec<SessionSlot>) {
        let mut named = SlotList::with_capacity(requested.len());
        for mut partition in requested {
            let known = self.slots.get(&partition.key).copied();
            named.push(match known.and_then(|slot| Some((slot, self.partitions.get_mut(&slot)?))) {
                Some((slot, cached)) => {
                    // If the name is unchanged, keep the old `Arc`, which the session's partitions share.
                    if partition.topic_name.is_none() || partition.topic_name == cached.requested.topic_name {
                        partition.topic_name = cached.requested.topic_name.take();
                    }
                    cached.requested = partition;
                    slot
                }
                None => self.put(partition, Offset::NONE, Offset::NONE),
            });
        }

        let mut gone = Vec::new();
        for key in forgotten {
            if let Some(slot) = self.slots.remove(key) {
                self.bytes -= bytes_of(key);
                self.partitions.remove(&slot);
                self.failed.remove(&slot);
                gone.push(slot);
            }
        }

        assert_eq!(self.slots.len(), self.partitions.len(), "each slot has its partition");
        (named, gone)
    }

    /// Returns the partitions that must be read even if they have not changed: first `named`, which the request lists
    /// and which has no duplicates, then those whose last read failed, or all others if the set of changes is
    /// incomplete.
    pub(super) fn to_read(&self, named: SlotList) -> PartitionList<(SessionSlot, RequestedPartition)> {
        let mut slots = named;
        if !self.is_set_complete || !self.failed.is_empty() {
            let seen: BTreeSet<SessionSlot> = slots.iter().copied().collect();
            if self.is_set_complete {
                slots.extend(self.failed.difference(&seen).copied());
            } else {
                slots.extend(self.partitions.keys().filter(|slot| !seen.contains(slot)).copied());
            }
        }
        let mut partitions = PartitionList::with_capacity(slots.len());
        partitions.extend(slots.iter().filter_map(|slot| Some((*slot, self.partitions.get(slot)?.requested.clone()))));
        partitions
    }

    /// Returns the partition's key if the response must include it, and records the high watermark and log start offset
    /// as sent to the client.
    pub(super) fn include(&mut self, slot: SessionSlot, facts: &PartitionFacts) -> Option<PartitionKey> {
        let cached = self.partitions.get_mut(&slot)?;
        let mut is_included = facts.has_records || facts.has_preferred_replica || facts.has_diverging_epoch;

        // A follower may have ignored the last response. Unless the high watermark is sent again, it would get empty
        // responses in a tight loop.
        is_included |= cached.requested.known_high_watermark < facts.high_watermark;
        if cached.high_watermark != facts.high_watermark {
            cached.high_watermark = facts.high_watermark;
            is_included = true;
        }
        if cached.log_start != facts.log_start {
            cached.log_start = facts.log_start;
            is_included = true;
        }

        if facts.error.is_error() {
            // After the error the partition is included again, even if nothing else has changed.
            cached.high_watermark = Offset::NONE;
            self.failed.insert(slot);
            is_included = true;
        } else {
            self.failed.remove(&slot);
        }
        is_included.then(|| cached.requested.key.clone())
    }
}
