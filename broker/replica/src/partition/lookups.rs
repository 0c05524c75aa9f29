//! Queries of a partition beside its records: offsets by time and by epoch, producers, its state; and the deletion of
//! records.

use std::ops::Range;

use odradek_broker_core::purgatory::WaiterId;
use odradek_broker_storage::{LogView, TimestampLookup};

use super::*;

/// A look-up by time starts over when its segments are cut or replaced. Both are rare, as they take longer than a
/// look-up.
const LOOKUPS_MAX: usize = 10;

/// Segments whose times are read in one piece of a look-up: two or three reads each.
const SEGMENTS_AT_ONCE: usize = 16;

/// An offset, or the view of the log in which to search for it.
enum Listed {
    Known(ListedOffset),
    /// Search in this view.
    InFiles(Box<LogView>),
}

impl PartitionState {
    fn list_at_once(
        &self,
        current_leader_epoch: LeaderEpoch,
        wanted: i64,
        reader: Reader,
    ) -> Result<Listed, PartitionError> {
        let (leader_epoch, log) = self.looked_up(current_leader_epoch, reader)?;
        let at = |offset| {
            let leader_epoch = log.epoch_at(offset).unwrap_or(LeaderEpoch::NONE);
            ListedOffset { offset, leader_epoch, ..ListedOffset::NONE }
        };
        let uploaded = self.head().filter(|head| !head.is_empty());
        let known = match wanted {
            timestamp::LATEST => {
                self.check_offsets_available(reader)?;
                let offset = self.bound(log, reader);
                ListedOffset { offset, leader_epoch, ..ListedOffset::NONE }
            }
            timestamp::EARLIEST => at(self.log_start(log)),
            timestamp::EARLIEST_LOCAL => at(log.log_start().max(self.log_start(log))),
            timestamp::LATEST_TIERED => uploaded.map_or(ListedOffset::NONE, |head| ListedOffset {
                offset: head.end.plus(-1),
                leader_epoch: head.last_epoch,
                ..ListedOffset::NONE
            }),
            timestamp::EARLIEST_PENDING_UPLOAD if self.config.tiering.is_none() => ListedOffset::NONE,
            timestamp::EARLIEST_PENDING_UPLOAD => at(uploaded.map_or(self.log_start(log), |head| head.end)),
            _ => return Ok(Listed::InFiles(Box::new(log.view()))),
        };
        Ok(Listed::Known(known))
    }

    /// `None`: the log has changed since the view was taken, and the look-up starts over.
    fn settle_lookup(
        &self,
        current_leader_epoch: LeaderEpoch,
        reader: Reader,
        view: &LogView,
        found: Result<TimestampLookup, LogError>,
    ) -> Result<Option<ListedOffset>, PartitionError> {
        let (_, log) = self.looked_up(current_leader_epoch, reader)?;
        let found = match found {
            Err(_) if !log.explains(view) => return Ok(None),
            Err(error) => return Err(PartitionError::new(error.code(), error.to_string())),
            Ok(_) if !log.is_as_viewed(view) => return Ok(None),
            Ok(Some(found)) if found.offset < log.log_start() => return Ok(None),
            Ok(found) => found,
        };
        match found {
            Some(found) if found.offset < self.bound(log, reader) => {
                let timestamp = found.timestamp;
                let offset = found.offset;
                let leader_epoch = found.leader_epoch;
                Ok(Some(ListedOffset { timestamp, offset, leader_epoch }))
            }
            // The record may be among those that are not committed yet.
            _ => self.check_offsets_available(reader).map(|()| Some(ListedOffset::NONE)),
        }
    }

    /// The log in which offsets are looked up for `reader`, and its leader epoch.
    fn looked_up(&self, requested: LeaderEpoch, reader: Reader) -> Result<(LeaderEpoch, &Log), PartitionError> {
        match reader {
            Reader::Debugger => self.replica(requested),
            _ => self.leader(requested).map(|(leader, log)| (leader.leader_epoch(), log)),
        }
    }

    /// Clients get no offsets of a new leader before its high watermark has reached the start of its epoch (KIP-207).
    fn check_offsets_available(&self, reader: Reader) -> Result<(), PartitionError> {
        let (Reader::Client(_), Role::Leader(leader)) = (reader, &self.role) else { return Ok(()) };
        if leader.offsets_are_available() {
            return Ok(());
        }
        let message = format!(
            "the high watermark {} has not reached {}, where leader epoch {} began",
            leader.high_watermark(),
            leader.epoch_start(),
            leader.leader_epoch()
        );
        Err(PartitionError::new(ErrorCode::OffsetNotAvailable, message))
    }
}

impl Partition {
    /// ListOffsets without reading a file. `None`: it is a look-up by time.
    pub fn list_offset_now(
        &self,
        current_leader_epoch: LeaderEpoch,
        wanted: i64,
        reader: Reader,
    ) -> Result<Option<ListedOffset>, PartitionError> {
        match self.inner.lock().list_at_once(current_leader_epoch, wanted, reader)? {
            Listed::Known(offset) => Ok(Some(offset)),
            Listed::InFiles(_) => Ok(None),
        }
    }

    /// A piece of ListOffsets; `reader` decides how far offsets are visible. `None`: continue with the next piece. A
    /// look-up by time reads files without the partition's lock: call it on the disk pool.
    pub fn list_offset_piece(
        &self,
        current_leader_epoch: LeaderEpoch,
        wanted: i64,
        reader: Reader,
    ) -> Result<Option<ListedOffset>, PartitionError> {
        for _ in 0..LOOKUPS_MAX {
            let view = match self.inner.lock().list_at_once(current_leader_epoch, wanted, reader)? {
                Listed::Known(offset) => return Ok(Some(offset)),
                Listed::InFiles(view) => view,
            };
            let time = (wanted != timestamp::MAX).then_some(Timestamp(wanted));
            let found = match (view.prepare_lookup(time, SEGMENTS_AT_ONCE), time) {
                (Ok(false), _) => return Ok(None),
                (Err(error), _) => Err(error),
                (Ok(true), Some(time)) => view.offset_for_timestamp(time),
                (Ok(true), None) => view.offset_of_max_timestamp(),
            };
            if let Some(listed) = self.inner.lock().settle_lookup(current_leader_epoch, reader, &view, found)? {
                return Ok(Some(listed));
            }
        }
        let message = "the log's segments changed during each look-up: try again";
        Err(PartitionError::new(ErrorCode::OffsetNotAvailable, message))
    }

    /// OffsetForLeaderEpoch: the end of the largest epoch not above `epoch`.
    pub fn offset_for_leader_epoch(
        &self,
        current_leader_epoch: LeaderEpoch,
        epoch: LeaderEpoch,
    ) -> Result<EpochEnd, PartitionError> {
        let inner = self.inner.lock();
        let (_, log) = inner.leader(current_leader_epoch)?;
        Ok(inner.epoch_end(log, epoch).unwrap_or(EpochEnd { epoch: LeaderEpoch::NONE, end: Offset::NONE }))
    }

    /// DeleteRecords: moves the log start to `offset` (-1: to the high watermark). `waiter` is settled when all living
    /// replicas have followed; if that takes longer, its id is returned. The start of a tiered partition is in its head, and
    /// `commit_start` has it committed there. `note_request` gets the offsets that go and the leader epoch, before a reader can see
    /// the effect.
    pub fn delete_records(
        &self,
        offset: Offset,
        waiter: DeleteWaiter,
        commit_start: impl FnOnce(Offset),
        note_request: impl FnOnce(Range<Offset>, LeaderEpoch),
        context: PartitionContext<'_>,
    ) -> Result<Option<WaiterId>, PartitionError> {
        let mut guard = self.inner.lock();
        let leader_epoch = guard.leader(LeaderEpoch::NONE)?.0.leader_epoch();
        guard.check_writable()?;
        let is_tiered = guard.starts_by_head();
        let start = guard.log.as_ref().map_or(Offset::ZERO, |log| guard.log_start(log));
        let Some(log) = &mut guard.log else { return Err(ErrorCode::KafkaStorageError.into()) };
        // An empty policy protects records from retention, not from DeleteRecords.
        if log.config().cleanup_compact && !log.config().cleanup_delete {
            return Err(PartitionError::new(
                ErrorCode::PolicyViolation,
                "cleanup.policy is compact alone, so records cannot be deleted: add delete to it",
            ));
        }
        let offset = if offset == Offset::NONE { log.high_watermark() } else { offset };
        if offset < Offset::ZERO {
            return Err(PartitionError::new(ErrorCode::OffsetOutOfRange, format!("offset {offset} is negative")));
        }
        if start < offset && offset <= log.high_watermark() {
            note_request(start..offset, leader_epoch);
        }
        if is_tiered && offset <= log.high_watermark() {
            commit_start(offset);
        } else {
            let moved = log.delete_records_before(offset);
            moved.map_err(|error| PartitionError::new(error.code(), error.to_string()))?;
            self.save(log);
        }
        let inner = &mut *guard;
        inner.notify_quietly();
        let low_watermark = inner.low_watermark(context).unwrap_or(Offset::NONE);
        if low_watermark >= offset {
            drop(guard);
            waiter.settle(DeletedRecords { error: ErrorCode::None, low_watermark });
            return Ok(None);
        }
        let id = inner.deletions.register(offset, waiter);
        id.map(Some).map_err(|full| PartitionError::new(ErrorCode::RequestTimedOut, full.to_string()))
    }

    pub fn forget_deletion(&self, id: WaiterId) {
        drop(self.inner.lock().deletions.remove(id));
    }

    pub fn leads_under_min_isr(&self) -> bool {
        matches!(&self.inner.lock().role, Role::Leader(leader) if leader.is_under_min_isr())
    }

    /// DescribeProducers.
    pub fn active_producers(&self) -> Result<Vec<ActiveProducer>, PartitionError> {
        let inner = self.inner.lock();
        match (&inner.role, &inner.log) {
            (Role::Leader(_) | Role::Follower(_), Some(log)) => Ok(log.active_producers().collect()),
            _ => Err(inner.refusal()),
        }
    }

    /// As the leader: open transactions whose producers have been silent for longer than `limit_ms` (KIP-664).
    pub fn late_transactions(&self, now: Timestamp, limit_ms: i64) -> Vec<ActiveProducer> {
        let inner = self.inner.lock();
        match (&inner.role, &inner.log) {
            // A mirror that lags has not copied the markers yet.
            (Role::Leader(_), Some(log)) if !inner.is_mirrored() => log.late_transactions(now, limit_ms).collect(),
            _ => Vec::new(),
        }
    }

    pub fn describe(&self) -> Option<ReplicaDescription> {
        let inner = self.inner.lock();
        let log = inner.log.as_ref()?;
        let (is_leader, leader_epoch, isr) = match &inner.role {
            Role::Leader(leader) => (true, leader.leader_epoch(), leader.isr().to_vec()),
            Role::Follower(follower) => (false, follower.following.epoch, Vec::new()),
            _ => (false, LeaderEpoch::NONE, Vec::new()),
        };
        Some(ReplicaDescription {
            partition: self.id,
            topic: self.name.topic.clone(),
            index: self.name.partition.0,
            is_leader,
            leader_epoch,
            log_start: inner.log_start(log),
            log_end: log.log_end(),
            high_watermark: log.high_watermark(),
            last_stable_offset: log.last_stable_offset(),
            size_bytes: log.size_bytes(),
            log_dir: log.log_dir().path.clone(),
            isr,
        })
    }
}
