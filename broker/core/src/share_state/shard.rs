//! The share coordinator's logic: the five operations on a share partition's state, and the maintenance of its log.
//!
//! Every successful operation except the summary writes a record. Its commit proves that this coordinator has not been
//! replaced, so no partition leader starts from stale state.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use odradek_common::time::{Now, Timestamp};
use odradek_common::{ApiError, ErrorCode, LeaderEpoch, Offset, PartitionIndex, ProducerId, TopicId, TopicIdPartition};
use odradek_wire::EncodeError;

use super::entry::{ShareStateEntry, divide, record_count};
use super::ranges::StateRanges;
use super::records::{self, ShareSnapshotHeader, ShareStateRecord, ShareStateValue};
use super::settled::settled_among;
use super::types::{ShareKey, ShareStateSummary, ShareStateWrite, StateRange};
use crate::coordinator::{AppendOutcome, EncodedRecord, Origin, Shard, ShardTurn, SkipReason, Ticket};

/// The interval between maintenance rounds. A round prunes only what the previous one found obsolete, which gives the
/// operating system this long to flush the newer snapshots to disk.
const MAINTENANCE_INTERVAL: Duration = Duration::from_secs(35);

/// The age at which a snapshot is rewritten, so that the log before it can be pruned. Kafka uses the same value.
const COLD_AFTER_MS: i64 = 300_000;

/// A snapshot that is followed by about this many obsolete records is rewritten regardless of its age, to keep loads
/// short.
const COLD_AFTER_RECORDS: i64 = 100_000;

#[derive(Clone, Copy, Debug)]
pub struct ShareStateConfig {
    /// `share.coordinator.snapshot.update.records.per.snapshot`.
    pub updates_per_snapshot: usize,
    /// The maximum number of ranges in one record. Must be at least 1.
    pub record_ranges_max: usize,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ShareStateOperation {
    /// Creates or replaces the state. `finished` lists ranges after the start offset that need no delivery. An
    /// existing state is kept if it has the same epoch, or with `keeps_existing`.
    Initialize {
        state_epoch: i32,
        start_offset: Offset,
        finished: Vec<StateRange>,
        keeps_existing: bool,
    },
    Read(LeaderEpoch),
    Write(ShareStateWrite),
    Delete,
    /// Reads the summary. With `with_settled`, it also returns the ranges that are finished or waiting for the
    /// dead-letter topic.
    Summary {
        with_settled: bool,
    },
}

#[derive(Clone, Debug)]
pub enum ShareStateRequest {
    /// An operation on one share partition. `partition_exists` is true if the key's partition is in the broker's
    /// metadata.
    Operate { key: ShareKey, operation: ShareStateOperation, partition_exists: bool },
    /// Deletes the state of topics that are deleted and cannot be restored.
    RemoveTopics(Arc<BTreeSet<TopicId>>),
}

/// A share partition's state as it was before the operation. Only a read returns all its ranges.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ShareStateReply {
    pub summary: ShareStateSummary,
    pub ranges: Vec<StateRange>,
    /// When the state was last initialized, or last snapshotted because of a write. It is only set for a summary with
    /// `with_settled`.
    pub created: Option<Timestamp>,
}

impl ShareStateReply {
    pub const ABSENT: Self = Self { summary: ShareStateSummary::ABSENT, ranges: Vec::new(), created: None };
}

pub type ShareStateResult = Result<ShareStateReply, ApiError>;

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ShareStateEffect {
    /// The log may be deleted below this offset, because a load no longer needs those records.
    Prune(Offset),
    /// These topics have share state. The broker checks which of them were permanently deleted, and requests the
    /// removal of their state.
    CheckTopics(BTreeSet<TopicId>),
}

/// One partition of `__share_group_state`.
#[derive(Clone, Debug)]
pub struct ShareStateShard {
    config: ShareStateConfig,
    entries: BTreeMap<ShareKey, ShareStateEntry>,
    /// The offset after the last replayed record.
    end: Offset,
    /// The offset below which committed snapshots have made all records obsolete.
    prunable: Offset,
    effects: Vec<ShareStateEffect>,
}

impl ShareStateShard {
    pub fn new(config: ShareStateConfig) -> Self {
        Self { config, entries: BTreeMap::new(), end: Offset::ZERO, prunable: Offset::ZERO, effects: Vec::new() }
    }

    /// Returns the number of ranges of each share partition, for metrics.
    pub fn range_counts(&self) -> impl Iterator<Item = usize> {
        self.entries.values().map(|entry| entry.ranges.len())
    }

    fn operate(
        &self,
        key: &ShareKey,
        operation: ShareStateOperation,
        turn: &mut ShardTurn<'_, Self>,
    ) -> ShareStateReply {
        use ShareStateOperation::{Delete, Initialize, Read, Summary, Write};
        let entry = self.entries.get(key);
        let mut ranges = Vec::new();
        match (operation, entry) {
            (Initialize { keeps_existing: true, .. }, Some(entry)) => append(key, [entry.unchanged()], turn),
            // Every reset has an epoch of its own, so this is a retry. It may arrive after members have made progress,
            // and must not undo that (KAFKA-21516). It only adds the ranges that an interrupted attempt has left out.
            (Initialize { state_epoch, start_offset, finished, .. }, Some(entry))
                if state_epoch == entry.summary.state_epoch =>
            {
                let unchanged = entry.unchanged();
                let mut updates = Vec::new();
                if start_offset == unchanged.start_offset {
                    updates = self.finishing(&unchanged, finished);
                }
                append(key, [unchanged].into_iter().chain(updates), turn);
            }
            (Initialize { state_epoch, start_offset, finished, .. }, _) => {
                let value = ShareStateValue {
                    snapshot: Some(ShareSnapshotHeader { state_epoch, created: turn.wall(), written: turn.wall() }),
                    snapshot_epoch: entry.map_or(0, |entry| entry.snapshot_epoch.wrapping_add(1)),
                    leader_epoch: LeaderEpoch(0),
                    start_offset,
                    delivery_complete_count: if start_offset == Offset::NONE { -1 } else { 0 },
                    ranges: Vec::new(),
                    parts_left: None,
                };
                let updates = self.finishing(&value, finished);
                append(key, [value].into_iter().chain(updates), turn);
            }
            (Read(leader_epoch), Some(entry)) => {
                append(key, [ShareStateValue { leader_epoch, ..entry.unchanged() }], turn);
                ranges.extend(entry.ranges.iter());
            }
            (Write(write), Some(entry)) => append(key, self.values_of_write(entry, write, turn.wall()), turn),
            (Delete, _) => turn.record(ShareStateRecord { key: key.clone(), value: None }),
            (Summary { with_settled: true }, Some(entry)) => {
                let created = Some(entry.snapshot.created);
                return ShareStateReply { summary: entry.summary, ranges: settled_among(&entry.ranges), created };
            }
            (Summary { .. } | Read(_) | Write(_), _) => {}
        }

        ShareStateReply {
            summary: entry.map_or(ShareStateSummary::ABSENT, |entry| entry.summary),
            ranges,
            created: None,
        }
    }

    /// Returns the update records that mark the `finished` ranges in a newly initialized state. Each record's
    /// `delivery_complete_count` covers only the ranges so far, because a crash may happen after any of them.
    fn finishing(&self, snapshot: &ShareStateValue, finished: Vec<StateRange>) -> Vec<ShareStateValue> {
        let mut finished = StateRanges::from(finished);
        finished.drop_below(snapshot.start_offset);
        if finished.is_empty() || snapshot.start_offset == Offset::NONE {
            return Vec::new();
        }

        let template = ShareStateValue { snapshot: None, ..snapshot.clone() };
        let mut updates = divide(&template, &finished, self.config.record_ranges_max);
        let mut complete = 0;
        for update in &mut updates {
            complete += update.ranges.iter().map(|range| range.last.0 - range.first.0 + 1).sum::<i64>();
            update.delivery_complete_count =
                i32::try_from(complete).unwrap_or(i32::MAX).max(snapshot.delivery_complete_count);
        }
        updates
    }

    /// Returns the records for a write, preceded by a snapshot if one is due. The snapshot holds the state before the
    /// write, which avoids making a merged copy of all ranges.
    fn values_of_write(&self, entry: &ShareStateEntry, write: ShareStateWrite, now: Timestamp) -> Vec<ShareStateValue> {
        let ranges_max = self.config.record_ranges_max;
        let mut update = entry.advanced(&write);
        let mut values = Vec::new();
        if entry.is_snapshot_due(self.config.updates_per_snapshot) {
            values = entry.next_snapshot(now, now, ranges_max);
            update.snapshot_epoch = values[0].snapshot_epoch;
        }
        let mut ranges = StateRanges::from(write.ranges);
        ranges.drop_below(update.start_offset);
        values.extend(divide(&update, &ranges, ranges_max));
        values
    }

    /// Returns the offset of the first record that a load needs.
    fn first_needed(&self) -> Offset {
        self.entries.values().map(|entry| entry.base).min().unwrap_or(self.end)
    }

    /// Rewrites old snapshots so that the log can be pruned. Does nothing if the needed part of the log is no longer
    /// than the snapshots would be.
    fn snapshot_cold_partitions(&self, turn: &mut ShardTurn<'_, Self>) {
        let ranges_max = self.config.record_ranges_max;
        let live = self.entries.values().map(|entry| record_count(&entry.ranges, ranges_max) as i64).sum::<i64>();
        if self.end.0 - self.first_needed().0 <= live {
            return;
        }
        let now = turn.wall();
        for (key, entry) in &self.entries {
            let is_old = now.0.abs_diff(entry.snapshot.written.0) >= COLD_AFTER_MS.unsigned_abs();
            if is_old || self.end.0 - entry.base.0 > 2 * live + COLD_AFTER_RECORDS {
                append(key, entry.next_snapshot(entry.snapshot.created, now, ranges_max), turn);
            }
        }
    }

    fn check_topics(&mut self) {
        if !self.entries.is_empty() {
            let topics = self.entries.keys().map(|key| key.partition.topic_id);
            self.effects.push(ShareStateEffect::CheckTopics(topics.collect()));
        }
    }
}

/// Adds each value as a separate batch, which is appended only if all earlier ones were. The presence of a snapshot's
/// last part thus proves that the others are there.
fn append(
    key: &ShareKey,
    values: impl IntoIterator<Item = ShareStateValue>,
    turn: &mut ShardTurn<'_, ShareStateShard>,
) {
    for value in values {
        turn.record(ShareStateRecord { key: key.clone(), value: Some(value) });
        turn.seal();
    }
}

/// Validates an operation, with the checks in Kafka's order.
fn check(
    key: &ShareKey,
    operation: &ShareStateOperation,
    entry: Option<&ShareStateEntry>,
    partition_exists: bool,
) -> Result<(), ApiError> {
    use ShareStateOperation::{Delete, Initialize, Read, Summary, Write};
    let (leader_epoch, state_epoch) = match operation {
        Initialize { state_epoch, .. } => (None, Some(*state_epoch)),
        Read(leader_epoch) => (Some(leader_epoch.0), None),
        Write(write) => (Some(write.leader_epoch.0), Some(write.state_epoch)),
        Delete | Summary { .. } => (None, None),
    };

    let index = Some(key.partition.partition.0);
    for (name, number) in [("partition id", index), ("leader epoch", leader_epoch), ("state epoch", state_epoch)] {
        if number.is_some_and(i32::is_negative) {
            return Err(ApiError::new(ErrorCode::InvalidRequest, format!("The {name} cannot be a negative number.")));
        }
    }

    let fenced_state =
        (ErrorCode::FencedStateEpoch, "The coordinator rejected the request because the state epoch did not match.");
    let (code, message) = match (operation, entry) {
        (Read(_), None) => (ErrorCode::InvalidRequest, "Read operation on uninitialized share partition not allowed."),
        (Write(_), None) => {
            (ErrorCode::InvalidRequest, "Write operation on uninitialized share partition not allowed.")
        }
        (_, Some(entry)) if leader_epoch.is_some_and(|epoch| epoch < entry.fencing_epoch.0) => {
            (ErrorCode::FencedLeaderEpoch, "The leader epoch in the request is older than the epoch on the broker.")
        }
        // Unlike Kafka, refuse a higher state epoch too. A leader has one if the state that it read has since been
        // deleted or lost.
        (Write(write), Some(entry)) if write.state_epoch != entry.summary.state_epoch => fenced_state,
        (Initialize { state_epoch, keeps_existing: false, .. }, Some(entry))
            if *state_epoch < entry.summary.state_epoch =>
        {
            fenced_state
        }
        // A deleted topic's state is kept while the topic can be restored, so it must be deletable with its group.
        (Delete, Some(_)) => return Ok(()),
        _ if partition_exists => return Ok(()),
        _ => (ErrorCode::UnknownTopicOrPartition, "This server does not host this topic-partition."),
    };
    Err(ApiError::new(code, message))
}

impl Shard for ShareStateShard {
    type Record = ShareStateRecord;
    type Request = ShareStateRequest;
    /// There are no queries. A summary is a request, whose reply waits until the state that it shows is committed.
    type Query = std::convert::Infallible;
    type Response = ShareStateResult;
    /// The only timer is the periodic maintenance of the log.
    type Timer = ();
    /// The offset of the first record that a load needs. The log becomes prunable up to it once all records so far are
    /// committed.
    type Pending = Offset;
    type Effect = ShareStateEffect;

    const IS_COMPACTED: bool = false;

    fn encode(record: &ShareStateRecord) -> Result<EncodedRecord, EncodeError> {
        records::encode(record)
    }

    fn decode(key: Option<Bytes>, value: Option<Bytes>) -> Result<ShareStateRecord, SkipReason> {
        records::decode(key, value)
    }

    /// No response is final, because a partition leader that is refused just reads the state again.
    fn is_final(_: &Result<ShareStateResult, ErrorCode>) -> bool {
        false
    }

    fn blank(&self) -> ShareStateRecord {
        let partition = TopicIdPartition { topic_id: TopicId::ZERO, partition: PartitionIndex(0) };
        ShareStateRecord { key: ShareKey { group: "".into(), partition }, value: None }
    }

    fn handle(&mut self, ticket: Ticket, request: ShareStateRequest, turn: &mut ShardTurn<'_, Self>) {
        let response = match request {
            ShareStateRequest::Operate { key, operation, partition_exists } => {
                let checked = check(&key, &operation, self.entries.get(&key), partition_exists);
                checked.map(|()| self.operate(&key, operation, turn))
            }
            ShareStateRequest::RemoveTopics(topics) => {
                turn.divisible();
                for key in self.entries.keys().filter(|key| topics.contains(&key.partition.topic_id)) {
                    turn.record(ShareStateRecord { key: key.clone(), value: None });
                }
                Ok(ShareStateReply::ABSENT)
            }
        };
        turn.reply(ticket, response);
    }

    fn query(&self, query: Self::Query, _: Now) -> ShareStateResult {
        match query {}
    }

    fn replay(&mut self, origin: Origin, record: ShareStateRecord) {
        let offset = origin.offset;
        self.end = offset.plus(1);
        match record.value {
            // A pruned log may begin with updates, but a snapshot or tombstone for their key always follows.
            Some(value) => {
                self.entries.entry(record.key).or_insert_with(|| ShareStateEntry::new(offset)).replay(offset, value)
            }
            None => drop(self.entries.remove(&record.key)),
        }
    }

    fn replay_marker(&mut self, _: Offset, _: ProducerId, _: bool) {}

    fn on_loaded(&mut self, turn: &mut ShardTurn<'_, Self>) {
        self.check_topics();
        turn.then(self.first_needed());
        turn.schedule((), MAINTENANCE_INTERVAL);
    }

    fn on_timer(&mut self, (): (), turn: &mut ShardTurn<'_, Self>) {
        if self.prunable > Offset::ZERO {
            self.effects.push(ShareStateEffect::Prune(self.prunable));
        }
        self.snapshot_cold_partitions(turn);
        self.on_loaded(turn);
    }

    fn on_appended(&mut self, first_needed: Offset, outcome: AppendOutcome, _: &mut ShardTurn<'_, Self>) {
        if outcome == AppendOutcome::Committed {
            self.prunable = first_needed;
        }
    }

    fn on_committed(&mut self, _: Offset) {}

    fn take_effects(&mut self) -> Vec<ShareStateEffect> {
        std::mem::take(&mut self.effects)
    }
}
