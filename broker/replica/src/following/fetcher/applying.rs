//! Applies a leader's fetch responses: appends the records, and truncates logs that diverge from the leader's.

use std::io;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use odradek_broker_core::partition::follower::OutOfRange;
use odradek_broker_core::partition::{EpochEnd, FetchStep, follower};
use odradek_broker_core::reconcile::TruncationCause;
use odradek_common::{ErrorCode, LeaderEpoch, Offset, PartitionIndex, TopicIdPartition};
use odradek_node::world::DiskWork;
use odradek_wire::fetch_response::{FetchResponse, PartitionData};
use odradek_wire::own;

use super::FetcherContext;
use super::requests::{list_offset, local_start};
use super::task::{FetcherTask, log_refusal};
use crate::following::catch_up::PIECE_BYTES;
use crate::following::truncation::truncate_logs;
use crate::partition::{
    FetchPosition, FetchedFrom, FollowError, Following, LeaderBounds, Partition, PartitionEffects, RefusedFetch,
    Truncation,
};
use crate::requests::timestamp;
use crate::throttle::ReplicationSide;

/// What remains to be done for a partition after its part of a fetch response has been applied.
enum FollowUp {
    Done,
    /// The fetch offset was out of range. Look up the leader's log start and end offsets.
    OutOfRange(Arc<Partition>, Following),
    /// The fetch offset has moved to tiered storage. Look up the start of the leader's local log.
    Tiered(Arc<Partition>, Following, FetchedFrom),
    /// Truncate the log, or start it again.
    Diverging(Arc<Partition>, Following, Truncation),
    /// The replica's role or log end has changed, or its metadata lags. Apply the latest metadata.
    Superseded(Arc<Partition>, Following),
}

fn leader_log_bytes(data: &PartitionData) -> Option<u64> {
    own::numbers(own::field(&data.unknown_tagged_fields, own::UNREACHED_HORIZON)?).nth(1)?.try_into().ok()
}

fn tagged_offset(data: &PartitionData, tag: u32) -> Option<Offset> {
    own::numbers(own::field(&data.unknown_tagged_fields, tag)?).next().map(Offset)
}

/// Returns the reasons why a log with the offsets `log` might have to be copied again, instead of being continued by
/// this response. Either the leader's log starts later, or the records skip an offset that compaction may have removed.
///
/// ```text
/// offset     3     4   5   6   7
/// follower   k=v   x                   down while the leader wrote and compacted 5 and 6
/// leader     --    x   --  --  y       5 was the tombstone of k, and the compaction horizon is 6
/// ```
///
/// A follower that simply appended offset 7 would keep the deleted key `k` forever.
fn possible_resync_reasons(
    data: &PartitionData,
    log: Range<Offset>,
    unreached_horizon: Option<Offset>,
) -> impl Iterator<Item = TruncationCause> {
    let leader_start = Offset(data.log_start_offset);
    let skips = unreached_horizon.and_then(|compaction_horizon| {
        let records = data.records.as_ref()?.as_bytes()?;
        let headers = odradek_records::slices(records).map_while(|batch| Some(batch.ok()?.header));
        Some(TruncationCause::CompactionGap { skipped: follower::first_skipped(log.end, headers)?, compaction_horizon })
    });
    (leader_start > log.start).then_some(TruncationCause::Incomparable(leader_start)).into_iter().chain(skips)
}

impl FetcherTask {
    /// Applies a fetch response, and returns the number of record bytes in it.
    pub(super) async fn apply_response(&mut self, response: FetchResponse) -> usize {
        let error = ErrorCode::from_code(response.error_code);
        self.fetcher.followed.lock().session.on_answer(error, response.session_id);
        if error.is_error() {
            tracing::debug!(leader = %self.fetcher.id.leader, %error, "the fetch session starts over");
            if !matches!(error, ErrorCode::FetchSessionIdNotFound | ErrorCode::InvalidFetchSessionEpoch) {
                self.context.world.back_off(&mut self.backoff).await;
            }
            return 0;
        }

        // Append the records, and collect the partitions that need further requests or a truncation.
        let source = self.fetcher.source.clone();
        let mut bytes = 0;
        let mut out_of_range = Vec::new();
        let mut tiered = Vec::new();
        let mut truncations = Vec::new();
        for topic in response.responses {
            for data in topic.partitions {
                let id = TopicIdPartition { topic_id: topic.topic_id, partition: PartitionIndex(data.partition_index) };
                let is_first = bytes == 0;
                bytes +=
                    data.records.as_ref().and_then(|records| records.as_bytes()).map_or(0, |records| records.len());
                if let Some(source) = &source {
                    self.copy_partition(source, id, &data, is_first).await;
                    continue;
                }
                match self.apply_partition(id, &data).await {
                    FollowUp::Done => {}
                    FollowUp::OutOfRange(partition, following) => out_of_range.push((partition, following)),
                    FollowUp::Tiered(partition, following, from) => tiered.push((partition, following, from)),
                    FollowUp::Diverging(partition, following, truncation) => {
                        truncations.push((partition, following, truncation))
                    }
                    FollowUp::Superseded(partition, following) => self.on_superseded(&partition, following),
                }
            }
        }

        if let (Some(source), Some(link)) = (&source, &self.link) {
            let now = self.context.world.instant();
            source.on_received(bytes, now);
            link.on_applied(bytes, now);
        }

        // The follow-ups come last, so that they do not delay the appends of other partitions.
        for (partition, following, from) in tiered {
            self.request_restart(&partition, following, from).await;
        }
        for (partition, following) in out_of_range {
            if let Some(truncation) = self.resolve_out_of_range(&partition, following).await {
                truncations.push((partition, following, truncation));
            }
        }
        self.apply_truncations(truncations).await;
        bytes
    }

    pub(super) async fn apply_truncations(&self, truncations: Vec<(Arc<Partition>, Following, Truncation)>) {
        for (partition, following, result) in truncate_logs(&self.context, truncations).await {
            let result = result.map(|position| (position, PartitionEffects::default()));
            match self.continue_after(&partition, following, result) {
                FollowUp::Superseded(partition, following) => self.on_superseded(&partition, following),
                // A metadata change may have removed the partition from its fetcher during the truncation.
                _ => self.fetchers.update_assignment(&partition),
            }
        }
    }

    /// Handles a partition whose role or log end has changed, or whose metadata lags. The backoff prevents a tight loop
    /// if it still follows the same leader.
    pub(super) fn on_superseded(&self, partition: &Arc<Partition>, following: Following) {
        self.pause_partition(partition.id, following);
        self.fetchers.apply_metadata(partition);
    }

    async fn apply_partition(&mut self, id: TopicIdPartition, data: &PartitionData) -> FollowUp {
        // Ignore a response to a request that was sent in an earlier state of the partition.
        let unreached_horizon = tagged_offset(data, own::UNREACHED_HORIZON);
        let (partition, following, fetched_from, log_start) = {
            let mut all = self.fetcher.followed.lock();
            let Some(followed) = all.fetching(id) else { return FollowUp::Done };
            let Some(sent) = all.session.sent(id) else { return FollowUp::Done };
            if sent.current_leader_epoch != followed.following.epoch {
                return FollowUp::Done;
            }
            let fetched_from = FetchedFrom { fetch_offset: sent.fetch_offset, last_epoch: sent.last_fetched_epoch };
            let fetched = (followed.partition.clone(), followed.following, fetched_from, sent.log_start);
            if !all.set_below_compaction_horizon(id, unreached_horizon.is_some()) {
                return FollowUp::Done;
            }
            fetched
        };
        if let Some(bytes) = leader_log_bytes(data) {
            partition.note_leader_log_bytes(following, bytes);
        }

        // Before appending, rule out a divergence that retention or compaction on the leader hides from the epoch
        // check.
        let error = ErrorCode::from_code(data.error_code);
        if error == ErrorCode::None
            && let Some(reason) = possible_resync_reasons(data, log_start..fetched_from.fetch_offset, unreached_horizon)
                .find(|reason| partition.needs_truncation(following, *reason, &self.context.partition_map.image()))
        {
            return FollowUp::Diverging(partition, following, Truncation::after(fetched_from, reason));
        }

        let diverging = (data.diverging_epoch.epoch >= 0).then_some(EpochEnd {
            epoch: LeaderEpoch(data.diverging_epoch.epoch),
            end: Offset(data.diverging_epoch.end_offset),
        });
        let result = match follower::on_fetched(error, diverging) {
            FetchStep::Append => {
                let records = data.records.as_ref().and_then(|records| records.as_bytes()).cloned().unwrap_or_default();
                let leader = LeaderBounds {
                    high_watermark: Offset(data.high_watermark),
                    log_start: Offset(data.log_start_offset),
                    compaction_horizon: tagged_offset(data, own::COMPACTION_HORIZON),
                };
                self.append(&partition, following, fetched_from, records, leader).await
            }
            FetchStep::Truncate(leader) => {
                return FollowUp::Diverging(
                    partition,
                    following,
                    Truncation::after(fetched_from, TruncationCause::Diverges(leader)),
                );
            }
            FetchStep::AskOffsets => return FollowUp::OutOfRange(partition, following),
            FetchStep::Restart => return FollowUp::Tiered(partition, following, fetched_from),
            FetchStep::RetryLater => {
                if error == ErrorCode::TopicAuthorizationFailed {
                    log_refusal(self.fetcher.id.leader, error);
                }
                tracing::debug!(partition = %partition.name, leader = %self.fetcher.id.leader, %error, "fetching again soon");
                self.pause_partition(id, following);
                return FollowUp::Done;
            }
        };

        // Account for the progress in the catch-up pacing and the replication quotas.
        let appended = match (&result, data.records.as_ref().and_then(|records| records.as_bytes())) {
            (Ok((position, _)), Some(records)) => Some((records.len(), position.log_end.0 < data.high_watermark)),
            _ => None,
        };
        let high_watermark = Offset(data.high_watermark);
        if let Ok((position, _)) = &result
            && let Some(before) = self.fetcher.followed.lock().replace_high_watermark(id, high_watermark)
            && let Some(pauses) = &mut self.pauses
        {
            pauses.on_appended((fetched_from.fetch_offset, position.log_end), (before, high_watermark));
        }
        let follow_up = self.continue_after(&partition, following, result);
        if let Some((bytes, lags)) = appended {
            self.apply_throttle(&partition, bytes, lags);
        }
        follow_up
    }

    pub(super) async fn append(
        &mut self,
        partition: &Arc<Partition>,
        following: Following,
        fetched_from: FetchedFrom,
        records: Bytes,
        leader: LeaderBounds,
    ) -> Result<(FetchPosition, PartitionEffects), FollowError> {
        let started = self.context.world.instant();
        let is_large = self.context.large_appends.is_large(records.len(), || started);
        let has_records = !records.is_empty();
        let is_bulk = self.pauses.as_ref().is_some_and(|pauses| pauses.is_bulk(records.len()));
        // Only small, normal-priority appends measure the disk's speed. A distant leader's large response is slow on
        // any disk.
        let shows_disk = !is_bulk && records.len() <= 2 * PIECE_BYTES as usize;

        let append = move |partition: &Partition, context: &FetcherContext| {
            let image = context.partition_map.image();
            partition.append_as_follower(
                following,
                fetched_from,
                &records,
                leader,
                context.partition_map.context(&image),
            )
        };
        // An append to a lagging compacted log may have to sync the leader's compaction horizon first.
        let waits_for_disk = leader.compaction_horizon.is_some() || partition.is_unchecked();
        let appended = if is_bulk || is_large || (has_records && waits_for_disk) {
            let on = partition.clone();
            let context = self.context.clone();
            let work = if is_bulk { DiskWork::Backlog } else { DiskWork::Request };
            self.context.world.spawn_blocking_on(partition.lane(work), move || append(&on, &context)).await
        } else {
            append(partition, &self.context)
        };

        if has_records {
            let now = self.context.world.instant();
            if shows_disk {
                self.context.large_appends.record(None, started, now);
            }
            if self.pauses.is_none() {
                self.context.recent_appends.add_work(now.saturating_since(started));
            }
            self.load.on_appended(partition.id, now.saturating_since(started));
        }
        appended
    }

    /// Continues fetching from the new position after an append or truncation, or handles its error.
    fn continue_after(
        &self,
        partition: &Arc<Partition>,
        following: Following,
        result: Result<(FetchPosition, PartitionEffects), FollowError>,
    ) -> FollowUp {
        match result {
            Ok((position, mut effects)) => {
                std::mem::take(&mut effects.wake).fire();
                if effects.has_new_start
                    && let Some(dir) = partition.saved_dir()
                {
                    self.context.checkpoints.request_starts(dir.id);
                }
                if position.is_flushed {
                    self.context.flusher.carry_out(partition, effects);
                }
                // A log that still needs a flush is flushed with the other partitions of this response, before the next
                // fetch.
                self.fetcher.followed.lock().continue_from(partition.id, following, position);
                FollowUp::Done
            }
            Err(FollowError::Superseded) => FollowUp::Superseded(partition.clone(), following),
            Err(FollowError::InSync) => {
                self.context.partition_map.losses.add_incomplete(partition.id, following.epoch);
                self.pause_partition(partition.id, following);
                FollowUp::Done
            }
            Err(FollowError::NoRoomForCopy(error)) => {
                // Waiting for other replicas to finish copying their logs is normal, unless one of them makes no
                // progress.
                let grace_ms: u64 = if error.awaits_others { 600_000 } else { 10_000 };
                tracing::warn!(
                    event = "log.copy_postponed", recurring = "", grace_ms, partition = %partition.name, %error,
                    remedy = "free space in the log directory, or reassign the partition to another broker",
                    "a replica has to copy its log again, and stays out of sync until its disk has room for that"
                );
                self.pause_partition(partition.id, following);
                FollowUp::Done
            }
            Err(error) if partition.is_offline() => {
                tracing::error!(event = "replica.failed", partition = %partition.name, %error, "a replica is offline");
                self.fetcher.followed.lock().set_offline(partition.id, following);
                FollowUp::Done
            }
            // The full disk was already logged as an error when the directory filled up.
            Err(error) if error.is_full() => {
                tracing::debug!(partition = %partition.name, %error, "fetched records were not appended");
                self.pause_partition(partition.id, following);
                self.context.directories.leave_isr_without_room(partition);
                FollowUp::Done
            }
            Err(error) => {
                tracing::error!(
                    event = "follower.append_failed", recurring = "", partition = %partition.name,
                    leader = %self.fetcher.id.leader, %error,
                    "fetched records were not appended; fetching them again"
                );
                if let (FollowError::Append(_), Some(from)) = (&error, partition.fetched_from()) {
                    self.fetchers.refused_batches().push(partition.id, from.fetch_offset);
                }
                self.pause_partition(partition.id, following);
                FollowUp::Done
            }
        }
    }

    /// Charges fetched bytes to the partition's replication quotas. If one is exceeded and the replica still lags, its
    /// next fetch waits for the quota.
    fn apply_throttle(&self, partition: &Partition, bytes: usize, lags: bool) {
        let is_throttled = partition.is_follower_throttled();
        let is_moved = partition.is_balancer_target(self.context.partition_map.local());
        if bytes == 0 || !is_throttled && !is_moved {
            return;
        }

        let now = self.context.world.instant();
        let mut must_wait = false;
        if is_throttled {
            let mut quota = self.context.quotas.lock(ReplicationSide::Follower);
            quota.record(bytes as u64, now);
            must_wait |= quota.is_exceeded(now);
        }
        if is_moved && let charged @ 1.. = partition.charge_fetched(bytes as u64) {
            let mut quota = self.context.quotas.balancer_fetched.lock();
            quota.record(charged, now);
            must_wait |= quota.is_exceeded(now);
        }

        if lags && must_wait {
            self.fetcher.followed.lock().throttle(partition.id);
        }
    }

    pub(super) fn pause_partition(&self, id: TopicIdPartition, following: Following) {
        let now = self.context.world.instant();
        self.fetcher.followed.lock().pause(id, following, now);
    }

    /// Handles OFFSET_MOVED_TO_TIERED_STORAGE: looks up the start of the leader's local log, and queues the replica for
    /// the tiered storage task, which restarts its log.
    async fn request_restart(&mut self, partition: &Partition, following: Following, from: FetchedFrom) {
        self.pause_partition(partition.id, following);
        let Some(connection) = &mut self.connection else { return };
        match local_start(&self.context, connection, partition, following.epoch).await {
            Ok(Ok(leader_start)) => {
                self.fetchers.restart_requests().push(partition.id, Some(RefusedFetch { from, leader_start }));
            }
            Ok(Err(error)) => {
                tracing::debug!(partition = %partition.name, %error, "the leader refused to list its offsets");
            }
            Err(error) => self.on_lookup_failed(partition, &error),
        }
    }

    fn on_lookup_failed(&mut self, partition: &Partition, error: &io::Error) {
        tracing::info!(
            event = "follower.lookup_failed", partition = %partition.name, %error,
            "cannot look up the leader's offsets"
        );
        self.connection = None;
        self.fetcher.followed.lock().session.on_disconnect();
    }

    /// Handles OFFSET_OUT_OF_RANGE: looks up the leader's log start and end offsets, and returns the truncation that
    /// the local log needs, if any.
    async fn resolve_out_of_range(&mut self, partition: &Arc<Partition>, following: Following) -> Option<Truncation> {
        let Some(connection) = &mut self.connection else {
            // An earlier lookup for another partition has failed, and closed the connection.
            self.pause_partition(partition.id, following);
            return None;
        };

        let ends = async {
            let start = list_offset(&self.context, connection, partition, following.epoch, timestamp::EARLIEST).await?;
            let end = list_offset(&self.context, connection, partition, following.epoch, timestamp::LATEST).await?;
            Ok::<_, io::Error>((start, end))
        };
        let (start, end) = match ends.await {
            Ok((Ok(start), Ok(end))) => (start, end),
            Ok((Err(error), _) | (_, Err(error))) => {
                tracing::debug!(partition = %partition.name, %error, "the leader refused to list its offsets");
                self.pause_partition(partition.id, following);
                return None;
            }
            Err(error) => {
                self.on_lookup_failed(partition, &error);
                self.pause_partition(partition.id, following);
                return None;
            }
        };

        let (_, position) = partition.following()?;
        match follower::out_of_range(position.log_end, start, end) {
            OutOfRange::TruncateTo(offset) => Some(Truncation::of(TruncationCause::EndsAt(offset))),
            OutOfRange::StartAt(offset) => Some(Truncation::of(TruncationCause::StartsAt(offset))),
            OutOfRange::Continue => {
                // The pause prevents a tight loop with a leader that contradicts itself.
                self.pause_partition(partition.id, following);
                None
            }
        }
    }
}
