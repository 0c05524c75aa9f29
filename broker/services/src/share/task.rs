//! The task of a share partition, which runs from its load until the leadership ends, it becomes idle, or the lookup of
//! its initial offset or a call to the share coordinator fails permanently.
//!
//! It runs these loops concurrently: the timer, writes to the share coordinator, dead letters, the scan for due times,
//! reports to the data loss ledger, and probes of records that were set aside as unreadable.

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use odradek_broker_core::partition::{Isolation, Reader};
use odradek_broker_core::share::{ArchivingRange, DelayScan, ShareEvents};
use odradek_broker_core::share_state::{ShareKey, ShareStateReply, ShareStateWrite, rewound};
use odradek_common::config::ShareOffsetReset;
use odradek_common::{ApiError, ErrorCode, LeaderEpoch, Offset};
use odradek_metadata::losses::{Loss, LossCause};
use odradek_node::problems::ProblemKind;
use odradek_node::report_problem;
use odradek_node::world::Backoff;

use super::partition::LedSharePartition;
use super::reading::LogStretch;
use super::{ShareManager, ShareParts};
use crate::coordinators::ShareStart;
use crate::dead_letters::{DeadLetterCause, DeadLetterRange};
use odradek_broker_replica::timestamp;

/// How often an otherwise idle share partition checks its log start offset, its configs and its group's sessions.
const REVIEW_INTERVAL: Duration = Duration::from_secs(5);
const SCAN_BYTES_MAX: usize = 256 * 1024;
/// The interval at which a loss is reported again, and at which unreadable records are probed.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

enum ShareTaskEnd {
    Unloaded,
    /// The stored state is no longer the one that was loaded.
    Outdated,
    /// Waiting requests receive this error, and the next request starts a new load.
    Failed(ErrorCode),
}

struct ShareTask<'a> {
    manager: &'a ShareManager,
    partition: &'a LedSharePartition,
    parts: &'a ShareParts,
    /// True if the group had no session on this broker at the last review, so it may be reset or deleted at any time.
    is_deserted: AtomicBool,
}

/// The state that the share coordinator must hold if only this leader has changed it.
struct StoredPosition {
    state_epoch: i32,
    start_offset: Offset,
    /// The `delivery_complete_count` of this leader's last write since the load, or `None` before the first.
    complete_count: Option<i32>,
}

pub async fn run(manager: Arc<ShareManager>, partition: Arc<LedSharePartition>) {
    let error = loop {
        let task = ShareTask {
            manager: &manager,
            partition: &partition,
            parts: &partition.parts,
            is_deserted: AtomicBool::new(false),
        };
        let Err(end) = tokio::select! {
            biased;
            end = task.load_and_serve() => end,
            end = task.keep_time() => end,
        };
        match end {
            ShareTaskEnd::Outdated => partition.on_outdated(),
            ShareTaskEnd::Unloaded => break ErrorCode::NotLeaderOrFollower,
            ShareTaskEnd::Failed(error) => {
                manager.table.lock().partitions.remove(&partition.key);
                break error;
            }
        }
    };
    partition.end(error);
}

impl ShareTask<'_> {
    async fn load_and_serve(&self) -> Result<Infallible, ShareTaskEnd> {
        let position = Box::pin(self.load()).await?;
        self.partition.has_earlier_deadline.notify_one();
        tokio::select! {
            biased;
            end = self.store_changes(position) => end,
            never = self.write_dead_letters() => Ok(never),
            never = self.scan_delays() => Ok(never),
            never = self.report_losses() => Ok(never),
            never = self.probe_store() => Ok(never),
        }
    }

    async fn load(&self) -> Result<StoredPosition, ShareTaskEnd> {
        let LedSharePartition { key, leader_epoch, .. } = self.partition;
        let states = &self.parts.states;
        self.rewind_to_loss().await?;
        let mut stored = self.ask_coordinator(|| states.read(key, *leader_epoch)).await?;
        if stored.start_offset < Offset::ZERO {
            // Store the start offset before the first delivery, because the next leader would resolve `latest` to a
            // later offset.
            stored.start_offset = self.first_start_offset().await?;
            let write = ShareStateWrite {
                state_epoch: stored.state_epoch,
                leader_epoch: *leader_epoch,
                start_offset: stored.start_offset,
                delivery_complete_count: 0,
                ranges: Vec::new(),
            };
            self.ask_coordinator(|| states.write(key, write.clone())).await?;
        }
        self.partition.on_loaded(&stored);
        self.report_position();
        Ok(StoredPosition { state_epoch: stored.state_epoch, start_offset: stored.start_offset, complete_count: None })
    }

    /// Rewinds the stored state to the first offset that a leader election has lost since the state was last loaded or
    /// reset. This must precede the state read, which stores the current leader epoch.
    async fn rewind_to_loss(&self) -> Result<(), ShareTaskEnd> {
        let ShareParts { cache, replicas, states, .. } = self.parts;
        let key = &self.partition.key;
        let image = cache.image();
        let elections =
            Vec::from_iter(image.losses().of_partition(key.partition).filter(|loss| loss.is_caused_by_election()));
        if elections.is_empty() {
            return Ok(());
        }

        let ShareStateReply { summary, ranges, created } = self.ask_coordinator(|| states.settled(key)).await?;
        let later = elections.iter().filter(|it| it.leader_epoch > summary.leader_epoch && created < Some(it.last_at));
        let lost = later.filter_map(|loss| replicas.first_lost(loss)).min();
        let Some((offset, finished)) = lost.and_then(|lost| rewound(summary.start_offset, &ranges, lost)) else {
            return Ok(());
        };
        let start = ShareStart { offset, finished };
        // The stored epoch would make this a retry of the last reset. A reset that comes first keeps its effect.
        let state_epoch = summary.state_epoch.saturating_add(1);
        self.ask_coordinator(|| states.initialize(key, state_epoch, start.clone())).await
    }

    /// Determines the initial start offset from `share.auto.offset.reset`.
    async fn first_start_offset(&self) -> Result<Offset, ShareTaskEnd> {
        let ShareParts { world, cache, replicas, .. } = self.parts;
        let key = &self.partition.key;
        let wanted = match self.parts.policy(&cache.image(), &key.group).settings.offset_reset {
            ShareOffsetReset::Latest => timestamp::LATEST,
            ShareOffsetReset::Earliest => timestamp::EARLIEST,
            ShareOffsetReset::ByDuration(age) => {
                world.timestamp().0.saturating_sub(i64::try_from(age.as_millis()).unwrap_or(i64::MAX)).max(0)
            }
        };

        let isolation = Isolation::ReadUncommitted;
        let mut backoff = Backoff::REQUEST;
        loop {
            let bounds =
                replicas.leader_bounds(key.partition, isolation).map_err(|error| ShareTaskEnd::Failed(error.code))?;
            match replicas
                .look_up_offset(key.partition, Reader::Client(isolation), LeaderEpoch::NONE, wanted, None)
                .await
            {
                Ok(listed) if listed.offset == Offset::NONE => return Ok(bounds.end),
                Ok(listed) => return Ok(listed.offset),
                Err(error) if matches!(error.code, ErrorCode::OffsetNotAvailable | ErrorCode::RequestTimedOut) => {}
                Err(error) => return Err(ShareTaskEnd::Failed(error.code)),
            }
            world.back_off(&mut backoff).await;
        }
    }

    /// Retries a share coordinator call until it succeeds or fails permanently. A permanent failure ends the task with
    /// the error code that Kafka returns to clients.
    async fn ask_coordinator<T, F>(&self, call: impl Fn() -> F) -> Result<T, ShareTaskEnd>
    where
        F: Future<Output = Result<T, ApiError>>,
    {
        let mut backoff = Backoff::PEER;
        loop {
            let error = match call().await {
                Ok(answer) => return Ok(answer),
                Err(error) => error,
            };
            match error.code {
                ErrorCode::FencedLeaderEpoch | ErrorCode::FencedStateEpoch => {
                    return Err(ShareTaskEnd::Failed(ErrorCode::NotLeaderOrFollower));
                }
                ErrorCode::UnknownTopicOrPartition => return Err(ShareTaskEnd::Failed(error.code)),
                // The group has not initialised the partition, or has deleted it.
                ErrorCode::InvalidRequest => return Err(ShareTaskEnd::Failed(ErrorCode::UnknownServerError)),
                // `ShareStates` has already logged this error.
                ErrorCode::CoordinatorNotAvailable => {}
                _ => tracing::warn!(
                    event = "share.state_refused", recurring = "", partition = %self.partition.describe(), cause = %error,
                    remedy = "check that brokers have CLUSTER_ACTION, and read the log of the share coordinator",
                    "a share group gets no records, because its share coordinator refuses this broker"
                ),
            }
            self.partition.on_coordinator_failed();
            self.parts.world.back_off(&mut backoff).await;
        }
    }

    async fn store_changes(&self, mut position: StoredPosition) -> Result<Infallible, ShareTaskEnd> {
        let partition = self.partition;
        loop {
            let verifications = partition.pending_verifications();
            if verifications > 0 || self.is_deserted.load(Ordering::Relaxed) {
                Box::pin(self.verify(&position)).await?;
                partition.on_verified(verifications);
            }
            if let Some(write) = partition.change(|core, _| core.take_write()).flatten() {
                self.ask_coordinator(|| self.parts.states.write(&partition.key, write.clone())).await?;
                position.start_offset = write.start_offset;
                position.complete_count = Some(write.delivery_complete_count);
                partition.on_committed();
            }
            partition.has_writes.notified().await;
        }
    }

    /// Checks that the share coordinator still holds the state that this leader last stored. Comparing state epochs is
    /// not enough, because a re-created group reuses them.
    async fn verify(&self, position: &StoredPosition) -> Result<(), ShareTaskEnd> {
        let stored = self.ask_coordinator(|| self.parts.states.summary(&self.partition.key)).await?;
        let is_same = stored.state_epoch == position.state_epoch
            && stored.start_offset == position.start_offset
            && stored.leader_epoch <= self.partition.leader_epoch
            && position.complete_count.is_none_or(|count| count == stored.delivery_complete_count);
        if is_same { Ok(()) } else { Err(ShareTaskEnd::Outdated) }
    }

    async fn keep_time(&self) -> Result<Infallible, ShareTaskEnd> {
        let world = &self.parts.world;
        let mut commits = self.partition.commits.clone();
        let mut next_review = world.instant() + REVIEW_INTERVAL;
        let mut timer = None;
        loop {
            let deadline = self.partition.tick(REVIEW_INTERVAL).map_err(ShareTaskEnd::Failed)?.min(next_review);
            timer.take_if(|(set_for, _)| *set_for != deadline);
            let (_, sleep) = timer.get_or_insert_with(|| (deadline, world.clock.sleep_until(deadline)));
            tokio::select! {
                biased;
                () = sleep => timer = None,
                changed = commits.changed() => changed.map_err(|_| ShareTaskEnd::Failed(ErrorCode::NotLeaderOrFollower))?,
                () = self.partition.has_earlier_deadline.notified() => {}
            }

            if timer.is_none() {
                if deadline == next_review {
                    next_review = world.instant() + REVIEW_INTERVAL;
                    self.review()?;
                }
                // Yield, because the next deadline may already have passed if many records are due at once.
                tokio::task::yield_now().await;
            }
        }
    }

    fn review(&self) -> Result<(), ShareTaskEnd> {
        if self.manager.unload_if_idle(self.partition) {
            return Err(ShareTaskEnd::Unloaded);
        }
        let is_deserted = !self.manager.has_sessions(&self.partition.key.group);
        self.is_deserted.store(is_deserted, Ordering::Relaxed);
        if is_deserted {
            self.partition.has_writes.notify_one();
        }
        self.report_position();
        self.report_delays();
        Ok(())
    }

    /// Logs a warning if the share partition is beyond the log end offset. Either the log has lost records that the
    /// group had reached, or the group was reset to a future offset.
    fn report_position(&self) {
        if let Some(end) = self.partition.inspect(|core| core.end_offset())
            && let Some(replica) = self.parts.replicas.describe_partition(self.partition.key.partition)
            && replica.is_leader
            && end > replica.log_end
        {
            report_problem!(
                self.parts.world, WARN, ProblemKind::QueueBeyondLogEnd, recurring = "",
                because reason = format_args!("{} is at {end}, and the log ends at {}", self.partition.describe(), replica.log_end),
                remedy = "stop the group's members, and reset its offsets",
                "a share group is ahead of its partition's log, and skips new records"
            );
        }
    }

    async fn write_dead_letters(&self) -> Infallible {
        let partition = self.partition;
        loop {
            let ranges: Vec<_> = partition.inspect(|core| core.dead_letters().collect()).unwrap_or_default();
            if !ranges.is_empty() {
                let count = |letters, dropped| {
                    partition
                        .count(&ShareEvents { letters, dropped, ..ShareEvents::default() }, self.parts.world.instant());
                };
                let pending = ranges.iter().map(dead_letters).collect();
                Box::pin(self.parts.dead_letters.write(&partition.key, pending, count)).await;
                partition.change(|core, _| ranges.iter().for_each(|range| core.on_dead_letters_written(range)));
            }
            partition.has_dead_letters.notified().await;
        }
    }

    async fn report_losses(&self) -> Infallible {
        loop {
            self.partition.has_losses.notified().await;
            while self.report_loss() {
                self.parts.world.sleep(RETRY_INTERVAL).await;
            }
        }
    }

    /// Marks as finished the deleted records that the data loss ledger already lists, and reports the next range that
    /// it does not. Returns false if nothing is left to report.
    fn report_loss(&self) -> bool {
        let ShareKey { group, partition: at } = &self.partition.key;
        let image = self.parts.cache.image();
        let named = image.losses().of_partition(*at).filter(|loss| loss.is_unread_by(group));
        let left = self.partition.change(|core, _| {
            named.filter_map(|loss| Some(loss.from?..loss.to?)).for_each(|offsets| core.on_loss_recorded(offsets));
            core.unrecorded_loss()
        });

        let Some(offsets) = left.flatten() else { return false };
        let loss = Loss::of_range(LossCause::Unread, *at, offsets.clone());
        self.parts.replicas.report_loss(Loss { reader: group.to_string(), ..loss });
        // If the ledger has overflowed, an entry may never appear, so log the loss and move on.
        if image.losses().overflow().is_some() {
            report_problem!(
                self.parts.world, ERROR, ProblemKind::QueueRecordsLost, recurring = "",
                because reason = format_args!(
                    "{} has lost offsets {} to {}", self.partition.describe(), offsets.start, offsets.end.plus(-1)
                ),
                remedy = "raise the topic's retention.ms and retention.bytes, and produce the records again",
                "records were deleted before a share group had finished them"
            );
            self.partition.change(|core, _| core.on_loss_recorded(offsets));
        }
        true
    }

    async fn probe_store(&self) -> Infallible {
        let mut probed = Offset::NONE;
        loop {
            let next = self.partition.inspect(|core| core.next_probe(probed)).flatten();
            let Some(offset) = next else {
                self.partition.change(|core, _| core.on_readable(Offset::ZERO));
                self.partition.has_outage.notified().await;
                continue;
            };

            let at = self.partition.key.partition;
            let found = Box::pin(self.parts.replicas.read_as_consumer(at, Isolation::ReadUncommitted, offset, 1)).await;
            if found.records.is_some() {
                self.partition.change(|core, _| core.on_readable(offset));
                probed = Offset::NONE;
            } else {
                report_problem!(
                    self.parts.world, WARN, ProblemKind::QueueRecordsUnreachable, recurring = "",
                    because reason = format_args!("{} cannot read offset {offset}", self.partition.describe()),
                    remedy = "repair the object store; the records are then delivered",
                    "a share group skips records that only the object store has"
                );
                probed = offset;
            }
            self.parts.world.sleep(RETRY_INTERVAL).await;
        }
    }

    async fn scan_delays(&self) -> Infallible {
        let mut backoff = Backoff::PEER;
        loop {
            let Some((from, isolation)) = self.partition.next_scan() else {
                self.partition.has_unscanned.notified().await;
                continue;
            };

            match Box::pin(self.scan(from, isolation)).await {
                Ok(Some(scan)) => {
                    self.partition.change(|core, _| core.on_scanned(&scan));
                    if !scan.due_times.is_empty() {
                        self.report_delays();
                    }
                    backoff.reset();
                    continue;
                }
                // If the log start offset has advanced or the leadership has ended, the next tick detects it.
                Ok(None) | Err(ErrorCode::NotLeaderOrFollower) => self.partition.has_earlier_deadline.notify_one(),
                Err(cause) => tracing::warn!(
                    event = "share.scan_failed", recurring = "", partition = %self.partition.describe(), %cause,
                    remedy = "check the partition's disk and tiered storage with odradek status",
                    "a share group with delays gets no new records, because their headers cannot be read"
                ),
            }

            Box::pin(self.partition.on_unreadable(from)).await;
            self.parts.world.back_off(&mut backoff).await;
        }
    }

    async fn scan(&self, from: Offset, isolation: Isolation) -> Result<Option<DelayScan>, ErrorCode> {
        let found =
            self.parts.replicas.read_as_consumer(self.partition.key.partition, isolation, from, SCAN_BYTES_MAX).await;
        let Some(stretch) = LogStretch::of(found)? else { return Ok(None) };
        stretch.scan(&self.parts.world, from).await.map(Some)
    }

    fn report_delays(&self) {
        let waiting = self.partition.inspect(|core| (core.longest_delay(), core.is_full_of_waiting()));
        let Some((longest, is_full)) = waiting else { return };
        if let Some((delay_ms, offset)) = longest
            && let Some(retention_ms) = self.parts.replicas.retention_ms(self.partition.key.partition)
            && delay_ms > retention_ms
        {
            let name = self.partition.describe();
            report_problem!(
                self.parts.world, WARN, ProblemKind::QueueDelayExceedsRetention, recurring = "",
                because reason = format_args!("{name} has a delay of {delay_ms} ms at offset {offset}, and retention.ms is {retention_ms}"),
                remedy = "raise the topic's retention.ms above the longest delay",
                "retention may delete delayed records before they are due"
            );
        }

        if is_full {
            report_problem!(
                self.parts.world, WARN, ProblemKind::QueueTooManyDelayed, recurring = "",
                because reason = self.partition.describe(),
                remedy = "spread the delayed records over more partitions",
                "a partition has reached its limit of delayed records; later records wait until some are due"
            );
        }
    }
}

fn dead_letters(range: &ArchivingRange) -> DeadLetterRange {
    let cause = if range.is_rejected { DeadLetterCause::Rejected } else { DeadLetterCause::DeliveryLimit };
    DeadLetterRange { first: range.first, last: range.last, delivery_count: range.delivery_count, cause }
}
