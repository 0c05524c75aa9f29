//! The partition as a follower: it appends the records that a fetcher has received from its upstream.

use odradek_broker_core::fetch_window::BACKLOG_BYTES;
use odradek_broker_core::partition::{Reader, follower};
use odradek_broker_core::reconcile::{TruncationCause, Upstream};
use odradek_broker_storage::{AppendError, Log, ReplicatedBatches, Room, UpstreamLog, WrittenAhead};
use odradek_common::seeded_bugs::{Bug, active};
use odradek_common::time::Now;
use odradek_common::{LeaderEpoch, Offset, TopicIdPartition, bulk};
use odradek_records::{BatchHeader, HEADER_BYTES};

use crate::partition::state::disk_space::check_room;
use crate::partition::state::log_end::{LARGE_BYTES, LogEnd};
use crate::partition::state::passes::StateGuard;
use crate::partition::state::role::Role;
use crate::partition::state::upstream::{
    FetchPosition, FetchedFrom, FollowError, Following, LeaderBounds, fetch_position,
};
use crate::partition::storage::flush::flush_within;
use crate::partition::storage::truncation::apply_plan;
use crate::partition::{Partition, PartitionContext, PartitionEffects, PartitionState};

impl Partition {
    /// Returns the leader that this replica follows, and the position to fetch from. Returns `None` if it follows no
    /// broker, or if its log is not open or is being truncated.
    pub fn following(&self) -> Option<(Following, FetchPosition)> {
        let inner = self.inner.lock();
        let following = inner.following().filter(|following| matches!(following.upstream, Upstream::Leader(_)))?;
        let log = inner.log.as_ref().filter(|_| !inner.is_truncating())?;
        Some((following, fetch_position(log, inner.must_flush_to_fetch(log.log_end()))))
    }

    /// Returns the stored header of the first batch at or after `offset`. Returns `None` if the batch fails its
    /// checksum, because corruption must not be mistaken for divergence. Call it on the blocking pool.
    pub fn verified_header_at(&self, offset: Offset) -> Option<[u8; HEADER_BYTES]> {
        let slice = self.first_batch(LeaderEpoch::NONE, offset, Reader::Debugger).ok()??;
        let mut batch = vec![0; slice.len];
        slice.file?.read_exact_at(&mut batch, slice.position).ok()?;
        BatchHeader::parse(&batch).ok()?.check_crc(&batch).ok()?;
        batch.first_chunk().copied()
    }

    /// Appends fetched records, and adopts the leader's high watermark and log start offset. Call it on the blocking
    /// pool if the records are large.
    pub fn append_as_follower(
        &self,
        following: Following,
        fetched_from: FetchedFrom,
        records: &[u8],
        leader: LeaderBounds,
        context: PartitionContext<'_>,
    ) -> Result<(FetchPosition, PartitionEffects), FollowError> {
        if !records.is_empty() {
            self.check_files();
        }

        let batches = if following.is_source() {
            Ok(self.check_copied(records, following)?)
        } else {
            ReplicatedBatches::check(records)
        };
        let upstream = UpstreamLog { high_watermark: leader.high_watermark, horizon: leader.compaction_horizon };
        let batches = batches.map(|batches| batches.with_upstream(upstream));
        // A bulk thread cannot yield the CPU while it holds the lock, so it also writes smaller amounts without it.
        let is_large = records.len() > LARGE_BYTES || (records.len() >= BACKLOG_BYTES && bulk::may_give_way());
        let (mut guard, written) = match &batches {
            Ok(batches) if is_large => self.write_ahead(following, fetched_from, batches, context.now)?,
            _ => (self.lock_end(), None),
        };

        self.awaited_at.review(context.now.instant, || guard.subscribers.has_waiting_client());
        let is_written = written.is_some();
        let appended_before = guard.appended_bytes;
        if let Role::Follower(follower) = &mut guard.role {
            follower.leader_high_watermark = leader.high_watermark;
        }

        let result = match batches {
            _ if !guard.log.as_ref().is_some_and(|log| fetched_from.is_current(log)) => Err(FollowError::Superseded),
            Ok(batches) if following.is_source() => {
                self.follow_source(&mut guard, following, &batches, written, leader, context)
            }
            batches => guard.follow(self.id, following, batches, written, leader, context),
        };

        if let bytes @ 1.. = guard.appended_bytes - appended_before
            && !following.is_source()
        {
            self.traffic.broker.replication_bytes_in.add(bytes);
            if guard.registration.adding.contains(&context.local) {
                self.traffic.broker.reassignment_bytes_in.add(bytes);
            }
        }

        if let (Ok((_, PartitionEffects { has_new_start: true, .. })), Some(log)) = (&result, &guard.log) {
            self.cache_checkpoint(log);
        }

        // Remove records that were written ahead but not accepted.
        if let (Err(_), true, Some(log)) = (&result, is_written, &mut guard.log)
            && let Err(error) = log.abandon_append()
        {
            tracing::error!(
                event = "log.not_truncated", partition = %self.name, %error,
                "cannot remove records after the log's end that were not appended"
            );
        }
        result
    }

    /// Writes large batches after the log's end, outside the partition's lock, without making them visible yet. Returns
    /// `None` beside the lock guard if they were not written, in which case the append itself writes them or fails.
    fn write_ahead(
        &self,
        following: Following,
        fetched_from: FetchedFrom,
        batches: &ReplicatedBatches<'_>,
        now: Now,
    ) -> Result<(StateGuard<'_>, Option<WrittenAhead>), FollowError> {
        let mut guard = self.lock_end();
        let is_owed = guard.checkpoint_owed;
        let (log, _) = guard.follower_log(following)?;
        if !fetched_from.is_current(log) || check_room(log, is_owed, Room::None).is_err() {
            return Ok((guard, None));
        }

        let reserved = log.reserve_for_replicated(batches, now.wall);
        let Some(ahead) = reserved.map_err(|error| guard.on_follow_error(error.into()))? else {
            return Ok((guard, None));
        };

        guard.end = LogEnd::Writing;
        drop(guard);
        let written = ahead.write(batches);

        let mut guard = self.inner.lock();
        self.free_end(&mut guard);
        Ok((guard, written.is_ok().then_some(ahead)))
    }
}

impl PartitionState {
    /// Returns the upstream and leader epoch that this replica follows, or `None` if it is not a follower.
    pub fn following(&self) -> Option<Following> {
        if let Role::Follower(follower) = &self.role { Some(follower.following) } else { None }
    }

    /// Returns the log and the leader epoch, or `Superseded` if this replica no longer replicates as `following` says.
    /// The leader of a mirrored partition counts as a follower of the source cluster.
    pub fn follower_log(&mut self, following: Following) -> Result<(&mut Log, LeaderEpoch), FollowError> {
        let followed = match &self.role {
            Role::Follower(follower) => follower.following,
            Role::Leader(leader) if self.is_mirrored() => {
                Following { upstream: Upstream::Source, epoch: leader.state.leader_epoch() }
            }
            _ => return Err(FollowError::Superseded),
        };
        let log = self.log.as_mut().filter(|_| followed == following).ok_or(FollowError::Superseded)?;
        Ok((log, following.epoch))
    }

    /// Takes the partition offline if `error` has left its log unusable, and passes the error on.
    pub fn on_follow_error(&mut self, error: FollowError) -> FollowError {
        if self.log.as_ref().is_some_and(|log| log.failure().is_some()) {
            let effects = self.go_offline(error.to_string());
            // Consumers that wait at this follower read again, and get the error.
            effects.wake.fire();
        }
        error
    }

    /// Appends a leader's batches, and then follows its high watermark and log start offset.
    fn follow(
        &mut self,
        id: TopicIdPartition,
        following: Following,
        batches: Result<ReplicatedBatches<'_>, AppendError>,
        written: Option<WrittenAhead>,
        leader: LeaderBounds,
        context: PartitionContext<'_>,
    ) -> Result<(FetchPosition, PartitionEffects), FollowError> {
        let is_owed = self.checkpoint_owed;
        let (log, _) = self.follower_log(following)?;
        let mut effects = PartitionEffects::default();
        let mut appended_bytes = 0;

        if !batches.as_ref().is_ok_and(ReplicatedBatches::is_empty) {
            check_room(log, is_owed, Room::None)?;
            let now = context.now.wall;
            let appended = batches.and_then(|batches| log.append_replicated(&batches, written, following.epoch, now));
            match appended {
                // The batch is from a later leader epoch. The next response or metadata update will show the change.
                Err(AppendError::FutureLeaderEpoch { .. }) => return Err(FollowError::Superseded),
                Ok(info) => {
                    effects.flush = info.as_ref().is_some_and(|info| info.rolled || info.flush_due);
                    appended_bytes = info.map_or(0, |info| info.bytes as u64);
                }
                Err(error) => return Err(self.on_follow_error(error.into())),
            }
            effects.flush_within = flush_within(log, now);
        }

        let high_watermark = follower::high_watermark(log.high_watermark(), leader.high_watermark, log.log_end());
        let has_advanced = high_watermark != log.high_watermark();
        self.appended_bytes += appended_bytes;
        if has_advanced {
            self.advance_high_watermark(high_watermark, &mut effects.wake);
        }

        // Delete the records that the leader has deleted, once they are committed here.
        let (log, _) = self.follower_log(following)?;
        if leader.log_start > log.log_start()
            && leader.log_start <= high_watermark
            && let Some(plan) =
                self.plan_truncation(id, following, TruncationCause::DeletedBefore(leader.log_start), context.image)?
        {
            let moved = apply_plan(self.follower_log(following)?.0, &plan, &[], context.now.wall);
            moved.map_err(|error| self.on_follow_error(error.into()))?;
            self.notify_quietly();
            effects.has_new_start = true;
        }

        let log_end = self.follower_log(following)?.0.log_end();
        let must_flush = self.must_flush_to_fetch(log_end);
        Ok((fetch_position(self.follower_log(following)?.0, must_flush), effects))
    }

    /// Returns true if a fetch from `log_end` would acknowledge records, which must then be on disk. Below its high
    /// watermark, the leader neither counts a follower's position nor admits it to the ISR.
    fn must_flush_to_fetch(&self, log_end: Offset) -> bool {
        let is_catching_up = matches!(&self.role, Role::Follower(follower) if log_end < follower.leader_high_watermark);
        self.config.is_durable() && !is_catching_up && !active(Bug::AcknowledgedBeforeSync)
    }
}
