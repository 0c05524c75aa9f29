//! Reads for Fetch requests. Consumers read up to the high watermark or the last stable offset, and followers up to the
//! log end offset.

use std::sync::Arc;

use odradek_broker_core::fetch_session::HIGH_WATERMARK_UNWANTED;
use odradek_broker_core::partition::follower::{self, Divergence};
use odradek_broker_core::partition::{EpochEnd, FollowerFetch, FollowerFetchError, Isolation, Reader};
use odradek_broker_storage::{ColdRange, Log, LogError, ReadOutcome, ReadSlice};
use odradek_common::time::Instant;
use odradek_common::{ErrorCode, LeaderEpoch, Offset};

use super::fetch_result::FetchResult;
use crate::cold_readers::{self, ColdStream};
use crate::partition::state::role::Role;
use crate::partition::state::subscribers::{PartitionEvent, ReaderInterest, Subscription};
use crate::partition::state::waiters::Wake;
use crate::partition::{Partition, PartitionContext, PartitionEffects, PartitionState};
use crate::requests::{FetchEntry, FetchParams, FileRange, PartitionError, ResponseBudget};
use crate::traffic::Recipient;

/// A read of one partition for a fetch.
pub(crate) struct PartitionRead<'a> {
    pub entry: &'a FetchEntry,
    pub params: &'a FetchParams,
    pub room: ResponseBudget,
    /// True if the read updates the follower's position on the leader, which only the first read of a request does.
    pub counts: bool,
    /// Subscribes the fetch to new records. A fetch without a session does not subscribe in its first read.
    pub subscription: Option<Subscription<'a>>,
}

impl Partition {
    /// Reads records for a consumer or a follower. A follower's read may also advance the high watermark or propose an
    /// ISR change.
    pub fn read(
        self: &Arc<Self>,
        read: PartitionRead<'_>,
        context: PartitionContext<'_>,
    ) -> (FetchResult, PartitionEffects) {
        let PartitionRead { entry, params, room, counts, subscription } = read;
        let mut guard = self.inner.lock();
        let inner = &mut *guard;
        match inner.read(entry, params, room, context) {
            Ok((mut result, leader_log_end)) => {
                if !result.is_empty() {
                    let recipient = match params.replica {
                        None => Recipient::Consumer,
                        Some((replica, _)) if inner.registration.adding.contains(&replica) => Recipient::NewReplica,
                        Some(_) => Recipient::Follower,
                    };
                    result.counted_in = Some((self.clone(), recipient));
                }

                // Subscribe before the follower's position is updated, so that this fetch too is notified if that
                // advances the high watermark.
                if let Some(subscription) = subscription {
                    result.is_idle = inner.subscribe(subscription, entry, params, &result);
                }

                let mut effects = PartitionEffects::default();
                if let (Some((replica, broker_epoch)), None) = (params.replica, result.diverging_epoch) {
                    let FetchEntry { fetch_offset, log_start, .. } = *entry;
                    let fetch = FollowerFetch { replica, broker_epoch, fetch_offset, log_start, leader_log_end };
                    result.unreached_horizon = inner.screen_follower(&fetch);
                    if let (Some(_), Some(log)) = (result.unreached_horizon, &inner.log) {
                        result.log_bytes = log.size_bytes().cast_signed();
                    }
                    result.compaction_horizon = inner.horizon_for(&fetch);
                    if counts {
                        effects = inner.on_follower_fetch(&fetch, context);
                    }
                }

                effects.is_newly_awaited = self.note_waiting(inner, params, result.len(), context.now.instant);
                (result, effects)
            }
            Err(error) => {
                inner.subscribers.suspend(subscription.and_then(|subscription| *subscription.subscriber));
                let result = FetchResult { current_leader: error.current_leader, ..FetchResult::failed(error.code) };
                (result, PartitionEffects::default())
            }
        }
    }

    pub fn starts_after(&self, offset: Offset) -> bool {
        let inner = self.inner.lock();
        inner.log.as_ref().is_some_and(|log| offset < inner.log_start(log))
    }

    /// Removes a fetch's subscription, because the fetch has ended or no longer includes this partition.
    pub fn unsubscribe(&self, subscriber: u64) {
        self.inner.lock().subscribers.remove(subscriber);
    }

    /// Drops the state of lagging readers that have not fetched for a while.
    pub fn expire_cold_readers(&self, now: Instant) {
        let mut guard = self.inner.lock();
        let inner = guard.unlisted();
        if let Some(readers) = &mut inner.cold_readers {
            readers.remove_idle(now);
            if readers.is_empty() {
                inner.cold_readers = None;
            }
        }
    }

    #[cfg(test)]
    pub fn subscriber_count(&self) -> usize {
        self.inner.lock().subscribers.len()
    }
}

impl PartitionState {
    /// Subscribes a fetch to the partition's events. Returns true if it is idle, which means that it has read
    /// everything and need not read again before the next event. A follower outside the ISR is never idle until its
    /// admission is proposed, because any of its fetches may admit it.
    fn subscribe(
        &mut self,
        subscription: Subscription<'_>,
        entry: &FetchEntry,
        params: &FetchParams,
        result: &FetchResult,
    ) -> bool {
        let is_member = params.replica.is_none_or(|(replica, _)| match &self.role {
            Role::Leader(leader) => leader.state.is_in_maximal_isr(replica),
            _ => false,
        });
        let has_all = result.is_empty() && !result.is_urgent() && entry.fetch_offset >= result.bound;
        let interest = ReaderInterest {
            reader: params.reader,
            wants_high_watermark: params.replica.is_some() && entry.known_high_watermark != HIGH_WATERMARK_UNWANTED,
        };
        self.subscribers.renew(subscription, interest, is_member && has_all, result.read_to)
    }

    /// Returns the offset before which `reader` may read from this replica.
    pub fn bound(&self, log: &Log, reader: Reader) -> Offset {
        match (reader, &self.role) {
            // Even in a durable topic, a follower may receive records that the leader has not flushed yet.
            (Reader::Follower | Reader::Debugger, _) => log.log_end(),
            // A mirror's leader may restart its log at an offset after its high watermark, before the followers do.
            (reader, Role::Leader(leader)) => {
                leader.state.read_bound(reader, log.last_stable_offset()).max(log.log_start())
            }
            (Reader::Client(Isolation::ReadUncommitted), _) => log.high_watermark(),
            (Reader::Client(Isolation::ReadCommitted), _) => log.last_stable_offset(),
        }
    }

    /// Returns the log of a leader or follower, or `None` if it is not open or is being truncated.
    fn readable_log(&self) -> Option<&Log> {
        let is_replica = matches!(self.role, Role::Leader(_) | Role::Follower(_));
        self.log.as_ref().filter(|_| is_replica && !self.is_truncating())
    }

    /// Like [`PartitionState::leader`], for a request that a follower may serve too.
    pub fn replica(&self, requested: LeaderEpoch) -> Result<(LeaderEpoch, &Log), PartitionError> {
        let epoch = self.fenced_epoch(requested)?;
        self.readable_log().map(|log| (epoch, log)).ok_or_else(|| self.refusal())
    }

    /// Moves the log's high watermark, and notifies the readers.
    pub fn advance_high_watermark(&mut self, high_watermark: Offset, wake: &mut Wake) {
        let Some(log) = &mut self.log else { return };
        let stable = log.last_stable_offset();
        log.set_high_watermark(high_watermark);
        let is_more_stable = log.last_stable_offset() != stable;
        wake.fetches.extend(self.notify(PartitionEvent::HighWatermark { is_more_stable }));
    }

    /// Performs the read. Returns the result and the log end offset at the time of the read.
    fn read(
        &mut self,
        entry: &FetchEntry,
        params: &FetchParams,
        room: ResponseBudget,
        context: PartitionContext<'_>,
    ) -> Result<(FetchResult, Offset), PartitionError> {
        let ResponseBudget { bytes: bytes_max, min_one, files } = room;
        let (epoch, log) = if params.any_replica {
            self.replica(entry.current_leader_epoch)?
        } else {
            self.leader(entry.current_leader_epoch).map(|(leader, log)| (leader.leader_epoch(), log))?
        };

        let bound = self.bound(log, params.reader);
        let mut result = FetchResult {
            error: ErrorCode::None,
            high_watermark: self.bound(log, Reader::Client(Isolation::ReadUncommitted)),
            last_stable_offset: log.last_stable_offset(),
            log_start: self.log_start(log),
            bound,
            read_to: self.appended_bytes,
            ..FetchResult::failed(ErrorCode::None)
        };

        if let Role::Leader(leader) = &self.role {
            if let Some((replica, broker_epoch)) = params.replica {
                let checked = leader.state.check_follower(replica, broker_epoch, context.image);
                checked.map_err(|error| follower_refusal(error, entry.current_leader_epoch))?;
                result.has_wanted_high_watermark = result.high_watermark > entry.known_high_watermark;
            }
            if let Some(rack) = &params.client_rack {
                let is_near = |broker| rack.has(broker, context.image);
                result.preferred_replica = leader.state.nearest_follower(entry.fetch_offset, is_near);
                if result.preferred_replica.is_some() {
                    return Ok((result, log.log_end()));
                }
            }
        }

        if let Some(remote) = self.remote_read(log, entry, params)? {
            result.remote = Some(Box::new(remote));
            return Ok((result, log.log_end()));
        }

        // Check whether the reader's log diverges from this one (KIP-595).
        let own = self.epoch_end(log, entry.last_fetched_epoch).or_else(|| {
            // A follower's last record cannot be from a future epoch, unless its log is corrupt in the epoch field,
            // which no checksum covers. It must then truncate to the common history.
            let is_damaged = params.replica.is_some() && entry.last_fetched_epoch > epoch;
            is_damaged.then(|| EpochEnd { epoch, end: log.log_end() })
        });
        match follower::divergence(entry.last_fetched_epoch, entry.fetch_offset, own, log.log_start()) {
            Divergence::None => {}
            Divergence::At(end) => {
                result.diverging_epoch = Some(end);
                return Ok((result, log.log_end()));
            }
            Divergence::OutOfRange => {
                let message = "the log does not reach back to the epoch of the reader's last record";
                return Err(PartitionError::new(ErrorCode::OffsetOutOfRange, message));
            }
        }

        let log_end = log.log_end();
        if files == 0 && (log.log_start()..=log_end).contains(&entry.fetch_offset) {
            return Ok((result, log_end));
        }

        let failed = |error: LogError| PartitionError::new(error.code(), error.to_string());
        let found = match (params.waits_for_disk, params.reader) {
            (true, _) => log.read(entry.fetch_offset, bytes_max, bound, min_one).map(ReadOutcome::Slice),
            (false, Reader::Client(_)) if !params.wants_empty_batches => {
                log.read_records_nonblocking(entry.fetch_offset, bytes_max, bound, min_one)
            }
            (false, _) => log.read_nonblocking(entry.fetch_offset, bytes_max, bound, min_one),
        };
        let slice = match found.map_err(failed)? {
            ReadOutcome::Slice(slice) => slice,
            ReadOutcome::Cold(range) => {
                result.cold = Some(self.with_stream(range, params, context));
                return Ok((result, log_end));
            }
        };

        // The fetch may have to wait for `min_bytes`. Find out whether waiting would help.
        if (slice.len as u64) < params.bytes_min {
            result.read_to = self.appended_bytes.wrapping_sub(unread_bytes(log, &slice, bytes_max, params.bytes_min));
            // A throttled follower has a limit of zero bytes, and must keep waiting.
            let is_left_out = slice.first_batch_incomplete && bytes_max > 0;
            if is_left_out {
                result.left_out_bytes = slice.available_bytes.min(entry.bytes_max);
            }
            result.continues = slice.ends_at_empty_batch
                || (is_left_out || !slice.is_empty()) && log.has_later_segment_below(&slice, bound);
        }

        if let Some(file) = slice.closing_batch {
            // No log of Kafka has a batch that stands for lost records. A response with nothing else makes kafka-go,
            // which fetches with an old version, read the log again from its start.
            if !slice.closes_lost_records || !params.is_before_version_11() {
                result.records = Some(FileRange { file, position: 0, len: slice.len, stream: None });
            }
            result.aborted = (params.reader == Reader::Client(Isolation::ReadCommitted)).then(Vec::new);
            return Ok((result, log_end));
        }

        if params.reader == Reader::Client(Isolation::ReadCommitted) {
            match log.aborted_transactions_nonblocking(&slice).map_err(failed)? {
                Ok(aborted) => result.aborted = Some(aborted),
                Err(range) => {
                    result.cold = Some(range);
                    return Ok((result, log_end));
                }
            }
        }

        let is_far = self.cold_readers.is_some() || (slice.len > 0 && cold_readers::is_far(log, &slice));
        let stream = params.peer.filter(|_| is_far).and_then(|peer| self.cold_stream(peer, &slice, context));
        if let (Some(stream), Some(log)) = (&stream, &self.log) {
            stream.plan_check_ahead(log, &slice);
        }

        if let Some(file) = slice.file
            && slice.len > 0
        {
            result.records = Some(FileRange { file, position: slice.position, len: slice.len, stream });
        }
        Ok((result, log_end))
    }

    /// Attaches a lagging reader's stream to `range`. Validating the batches will load them from disk, and the stream
    /// must know which pages were loaded for it.
    fn with_stream(&mut self, range: ColdRange, params: &FetchParams, context: PartitionContext<'_>) -> ColdRange {
        let (Some(slice), Some(peer)) = (ReadSlice::pending_verification(&range), params.peer) else { return range };
        let Some(stream) = self.cold_stream(peer, &slice, context) else { return range };
        stream.with_cache_management(range)
    }

    /// Returns the read-ahead state of a reader that lags far behind the log end, or did until this read.
    fn cold_stream(
        &mut self,
        peer: std::net::SocketAddr,
        slice: &ReadSlice,
        context: PartitionContext<'_>,
    ) -> Option<Arc<ColdStream>> {
        let log = self.log.as_ref()?;
        let readers = self.cold_readers.get_or_insert_default();
        let stream = readers.on_read(peer, log, slice, context.now.instant);
        if readers.is_empty() {
            self.cold_readers = None;
        }
        stream
    }
}

/// Estimates the number of bytes in the log after `slice`, which its reader may be allowed to read later. Counting
/// stops at `enough`. Returns 0 if the fetch has no use for the number.
fn unread_bytes(log: &Log, slice: &ReadSlice, bytes_max: usize, enough: u64) -> u64 {
    // Most fetches are satisfied by any byte, and a fetch at its size limit gets no more from this partition.
    if enough <= 1 || slice.len >= bytes_max || slice.from >= log.log_end() {
        return 0;
    }
    if slice.is_empty() {
        return enough;
    }
    let (segment_bytes, later) = log.segment_and_later_bytes(slice, enough);
    later + segment_bytes.saturating_sub(slice.position + slice.len as u64)
}

fn follower_refusal(error: FollowerFetchError, named_epoch: LeaderEpoch) -> PartitionError {
    let code = match error {
        // The follower named the right leader epoch, so this leader's metadata may be stale. The follower retries.
        FollowerFetchError::NotAReplica(_) if named_epoch != LeaderEpoch::NONE => ErrorCode::UnknownLeaderEpoch,
        FollowerFetchError::NotAReplica(_) | FollowerFetchError::StaleBrokerEpoch { .. } => {
            ErrorCode::NotLeaderOrFollower
        }
    };
    PartitionError::new(code, error.to_string())
}
