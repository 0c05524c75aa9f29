//! A leader's view of its partition: the positions of its followers, the ISR and the high watermark.
//!
//! It follows Kafka's `Partition` and `Replica` with KIP-497 (ISR changes by compare-and-set), KIP-841 and KIP-903
//! (which replicas may join the ISR), KIP-966 (the high watermark does not advance below the minimum ISR) and KIP-207
//! (offsets are not available until a new leader's high watermark has reached the start of its epoch).
//!
//! The shell calls it under the partition's lock: after appends, follower fetches, metadata changes and controller
//! responses, and at every tick unless it is at rest. It has no access to the log, so the shell passes in the log end
//! offset.

use std::time::Duration;

use odradek_common::seeded_bugs::{Bug, active};
use odradek_common::time::Instant;
use odradek_common::{BrokerEpoch, BrokerId, ErrorCode, LeaderEpoch, Offset, PartitionEpoch};
use odradek_metadata::replication::MinIsr;
use odradek_metadata::{PartitionRegistration, Replicas};

mod compaction_horizon;
mod follower_progress;
mod read_replica;

use follower_progress::FollowerProgress;
pub use follower_progress::{FollowerFetch, FollowerFetchError};

use super::isr::{IsrCommitted, IsrMember, IsrProposal};
use super::reader::{Isolation, Reader};
use crate::Brokers;

/// The backoff between a rejected ISR change and the next proposal. Without it, each fetch of an ineligible follower
/// would cause another proposal, thousands of times a second.
const PROPOSAL_PAUSE: Duration = Duration::from_millis(200);

/// How long after its last fetch a follower outside the ISR can hold back the high watermark. Nothing else would end
/// the wait for one that fails just before it joins, because only members are removed or reported as lagging.
pub const JOINING_WAIT_MAX: Duration = Duration::from_secs(3);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LogEnds {
    pub log_end: Offset,
    pub high_watermark: Offset,
}

/// What the caller must do after passing an input to [`LeaderState`].
#[derive(Clone, PartialEq, Eq, Debug, Default)]
#[must_use]
pub struct Effects {
    /// The new high watermark, if it advanced. The caller completes the requests that waited for it.
    pub high_watermark: Option<Offset>,
    /// An ISR change to send to the controller.
    pub proposal: Option<IsrProposal>,
}

/// What the caller must do after the controller's response to an ISR proposal.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
#[must_use]
pub struct IsrOutcome {
    pub effects: Effects,
    /// True if the same proposal must be sent again, after a backoff.
    pub retry: bool,
}

/// Too few replicas are in sync for an append with acks=all.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{in_sync} replicas are in sync, min.insync.replicas requires {required}: the record was not appended")]
pub struct NotEnoughReplicas {
    pub in_sync: usize,
    pub required: usize,
}

/// The ISR shrank below the minimum after the append.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{in_sync} replicas are in sync, min.insync.replicas requires {required}: the record was appended anyway")]
pub struct NotEnoughReplicasAfterAppend {
    pub in_sync: usize,
    pub required: usize,
}

/// An ISR change that awaits the controller's response. The two kinds affect the high watermark differently.
#[derive(Clone, PartialEq, Eq, Debug)]
enum PendingIsrChange {
    /// The new member counts for the high watermark at once, because the controller may admit it, and so make it
    /// electable, before the response arrives.
    Expand { added: BrokerId, proposal: IsrProposal },
    /// The leaving members keep counting for the high watermark until the controller has committed the change.
    Shrink { proposal: IsrProposal },
}

impl PendingIsrChange {
    fn proposal(&self) -> &IsrProposal {
        match self {
            Self::Expand { proposal, .. } | Self::Shrink { proposal } => proposal,
        }
    }
}

/// The state of one leader epoch. It is dropped when another broker leads, and replaced when this one leads in a later
/// epoch.
#[derive(Clone, Debug)]
pub struct LeaderState {
    local: BrokerId,
    local_broker_epoch: BrokerEpoch,
    leader_epoch: LeaderEpoch,
    partition_epoch: PartitionEpoch,
    /// The committed ISR. Invariant: it contains `local`, which the controller ensures.
    isr: Replicas,
    pending: Option<Box<PendingIsrChange>>,
    propose_after: Instant,
    /// Stored on the heap to keep this struct small, because on a large broker most partitions lead no followers.
    followers: Vec<FollowerProgress>,
    log_end: Offset,
    /// Invariant: decreases only in [`LeaderState::on_truncated`], and never passes the log end offset of a member of
    /// the maximal ISR.
    high_watermark: Offset,
    /// The offset at which this leader epoch began.
    epoch_start: Offset,
    min_insync_replicas: MinIsr,
    /// The number of replicas, not counting those that a reassignment is adding.
    replication_factor: u16,
    /// The number of replicas once the running reassignment has completed.
    target_factor: u16,
    lag_max: Duration,
}

fn narrowed(replicas: usize) -> u16 {
    u16::try_from(replicas).unwrap_or(u16::MAX)
}

impl LeaderState {
    /// Creates the state for a leadership that the controller has given to `local`. `lag_max` is
    /// `replica.lag.time.max.ms`.
    pub fn new(
        local: BrokerId,
        local_broker_epoch: BrokerEpoch,
        registration: &PartitionRegistration,
        log: LogEnds,
        min_insync_replicas: MinIsr,
        lag_max: Duration,
        now: Instant,
    ) -> Self {
        let mut state = Self {
            local,
            local_broker_epoch,
            leader_epoch: registration.leader_epoch,
            partition_epoch: registration.partition_epoch,
            isr: registration.isr.clone(),
            pending: None,
            propose_after: Instant(0),
            followers: Vec::new(),
            log_end: log.log_end,
            high_watermark: log.high_watermark.min(log.log_end),
            epoch_start: log.log_end,
            min_insync_replicas,
            replication_factor: 0,
            target_factor: 0,
            lag_max,
        };

        state.assign(registration);
        for follower in &mut state.followers {
            follower.last_caught_up = state.isr.contains(&follower.id).then_some(now);
        }
        state
    }

    /// Computes the first high watermark of a new leadership: if the leader is alone in the ISR, and that meets the
    /// minimum ISR, all records are committed.
    pub fn start(&mut self, brokers: &dyn Brokers, now: Instant) -> Effects {
        self.effects(brokers, now)
    }

    /// Applies metadata that names this broker as the leader. Older metadata is ignored. So is a repeated partition
    /// epoch, which must not drop a pending change whose outcome is unknown.
    ///
    /// A later leader epoch resets the state even though the leader is the same. Two changes may arrive as one, and in
    /// the epoch between them another broker may have led and made the followers truncate. Only the log's own offsets
    /// are kept, and a follower counts again once it has fetched in the new epoch.
    pub fn on_metadata(
        &mut self,
        registration: &PartitionRegistration,
        brokers: &dyn Brokers,
        now: Instant,
    ) -> Effects {
        if registration.partition_epoch <= self.partition_epoch {
            return Effects::default();
        }

        if registration.leader_epoch > self.leader_epoch {
            let log = LogEnds { log_end: self.log_end, high_watermark: self.high_watermark };
            let local = self.local;
            let epoch = self.local_broker_epoch;
            let min_isr = self.min_insync_replicas;
            let former = active(Bug::FormerFollowersCount).then(|| self.followers.clone());
            *self = Self::new(local, epoch, registration, log, min_isr, self.lag_max, now);
            if let Some(former) = former {
                self.followers = former;
            }
            return self.start(brokers, now);
        }

        for index in 0..self.followers.len() {
            let id = self.followers[index].id;
            if self.is_in_maximal_isr(id) && !registration.isr.contains(&id) {
                self.followers[index].on_removed(self.log_end);
            }
        }
        self.partition_epoch = registration.partition_epoch;
        self.isr = registration.isr.clone();
        // The partition epoch has moved on, so any pending change has either succeeded or lost its compare-and-set.
        self.pending = None;
        self.assign(registration);
        self.effects(brokers, now)
    }

    /// Recomputes the high watermark after a broker was fenced, was unfenced or began to shut down.
    pub fn on_brokers_changed(&mut self, brokers: &dyn Brokers, now: Instant) -> Effects {
        self.effects(brokers, now)
    }

    /// Updates this broker's epoch after it has registered again. The epoch is part of each ISR proposal.
    pub fn set_local_broker_epoch(&mut self, epoch: BrokerEpoch) {
        self.local_broker_epoch = epoch;
    }

    /// Applies a change of the topic's `min.insync.replicas`.
    pub fn set_min_insync_replicas(&mut self, minimum: MinIsr, brokers: &dyn Brokers, now: Instant) -> Effects {
        self.min_insync_replicas = minimum;
        self.effects(brokers, now)
    }

    /// Checks whether an append is allowed. Only acks=all (-1) requires the minimum ISR.
    pub fn check_append(&self, acks: i16) -> Result<(), NotEnoughReplicas> {
        let in_sync = self.isr.len();
        let required = self.min_isr();
        if acks == -1 && in_sync < required { Err(NotEnoughReplicas { in_sync, required }) } else { Ok(()) }
    }

    /// Sets the offset at which this leader epoch begins. In a durable topic, that may be after the flushed end that
    /// `new` was given. A follower joins the ISR only when it has everything up to this offset.
    pub fn set_epoch_start(&mut self, offset: Offset) {
        self.epoch_start = self.epoch_start.max(offset);
    }

    /// Records that the log, or in a durable topic its flushed part, now ends at `log_end`.
    pub fn on_appended(&mut self, log_end: Offset, brokers: &dyn Brokers, now: Instant) -> Effects {
        if log_end > self.log_end {
            // A fetch session skips idle partitions, so a member of the maximal ISR that has everything may not have
            // been seen for a long time. It was caught up until this append. Other replicas are never skipped.
            for index in 0..self.followers.len() {
                let follower = &self.followers[index];
                if follower.log_end.is_some_and(|end| end >= self.log_end) && self.is_in_maximal_isr(follower.id) {
                    let follower = &mut self.followers[index];
                    follower.last_caught_up = follower.last_caught_up.max(Some(now));
                }
            }
        }
        self.log_end = self.log_end.max(log_end);
        self.effects(brokers, now)
    }

    /// Records that a mirror's log was truncated or restarted, and now ends at `log_end`. A follower that has more
    /// records counts again once it has truncated and fetched. The call does not advance the high watermark, even after
    /// a restart at a higher offset.
    pub fn on_truncated(&mut self, log_end: Offset) {
        self.log_end = log_end;
        self.high_watermark = self.high_watermark.min(log_end);
        self.epoch_start = log_end;
        for follower in &mut self.followers {
            follower.on_leader_truncated(log_end);
        }
    }

    /// Records a follower's fetch position, which may advance the high watermark or propose the follower for the ISR.
    ///
    /// # Errors
    ///
    /// Fails without changing anything if the fetcher is not a replica, or has a stale broker epoch.
    pub fn on_follower_fetch(
        &mut self,
        fetch: &FollowerFetch,
        brokers: &dyn Brokers,
        now: Instant,
    ) -> Result<Effects, FollowerFetchError> {
        let position = self.check_follower(fetch.replica, fetch.broker_epoch, brokers)?;
        let follower = &mut self.followers[position];
        let moved = follower.log_end != Some(fetch.fetch_offset);
        follower.record(fetch, now);
        let proposal = self.propose_expand(position, brokers, now);
        // Most fetches of an idle partition bring no new position, so they skip this computation.
        let high_watermark = if moved || proposal.is_some() { self.advance_high_watermark(brokers, now) } else { None };
        Ok(Effects { high_watermark, proposal })
    }

    /// Validates a fetch by `replica` before anything is read for it, and returns the follower's index.
    ///
    /// # Errors
    ///
    /// The same as for [`LeaderState::on_follower_fetch`].
    pub fn check_follower(
        &self,
        replica: BrokerId,
        broker_epoch: BrokerEpoch,
        brokers: &dyn Brokers,
    ) -> Result<usize, FollowerFetchError> {
        let position = self.followers.iter().position(|follower| follower.id == replica);
        let position = position.ok_or(FollowerFetchError::NotAReplica(replica))?;
        match brokers.epoch(replica) {
            Some(current) if broker_epoch != BrokerEpoch::NONE && current > broker_epoch => {
                Err(FollowerFetchError::StaleBrokerEpoch { replica, fetched: broker_epoch, current })
            }
            _ => Ok(position),
        }
    }

    /// Proposes to remove ISR members that have not caught up for `replica.lag.time.max.ms`. Also recomputes the high
    /// watermark, which a stalled follower outside the ISR stops holding back.
    pub fn on_tick(&mut self, brokers: &dyn Brokers, now: Instant) -> Effects {
        let high_watermark = self.advance_high_watermark(brokers, now);
        Effects { high_watermark, proposal: self.propose_shrink(now) }
    }

    /// Returns true if [`LeaderState::on_tick`] will have nothing to do before the next input, however much time
    /// passes.
    pub fn is_at_rest(&self) -> bool {
        let has_all = |id: &BrokerId| *id == self.local || self.follower_log_end(*id) == Some(self.log_end);
        self.high_watermark == self.log_end && self.isr.iter().all(has_all)
    }

    /// Returns the followers that are not known to be at the log end offset. Only they can come to lag.
    pub fn followers_behind(&self) -> impl Iterator<Item = BrokerId> {
        self.followers.iter().filter(|follower| follower.log_end != Some(self.log_end)).map(|follower| follower.id)
    }

    /// Returns the followers that have not caught up with the log end offset within the last `lag`.
    pub fn lagging_followers(&self, now: Instant, lag: Duration) -> impl Iterator<Item = BrokerId> {
        let lagging = self.followers.iter().filter(move |follower| !follower.is_caught_up(self.log_end, now, lag));
        lagging.map(|follower| follower.id)
    }

    fn propose_shrink(&mut self, now: Instant) -> Option<IsrProposal> {
        if self.pending.is_some() || now < self.propose_after {
            return None;
        }
        let lags = |id: &BrokerId| {
            let follower = self.followers.iter().find(|follower| follower.id == *id);
            follower.is_none_or(|follower| !follower.is_caught_up(self.log_end, now, self.lag_max))
        };
        let remaining: Replicas = self.isr.iter().copied().filter(|id| *id == self.local || !lags(id)).collect();
        if remaining.len() == self.isr.len() {
            return None;
        }
        let proposal = self.proposal(&remaining);
        self.pending = Some(Box::new(PendingIsrChange::Shrink { proposal: proposal.clone() }));
        Some(proposal)
    }

    /// Handles the controller's response to `proposal`, or a retriable error if the request failed.
    pub fn on_alter_partition(
        &mut self,
        proposal: &IsrProposal,
        result: Result<&IsrCommitted, ErrorCode>,
        brokers: &dyn Brokers,
        now: Instant,
    ) -> IsrOutcome {
        if self.pending.as_ref().is_none_or(|pending| pending.proposal() != proposal) {
            return IsrOutcome::default();
        }

        match result {
            Ok(committed) => self.on_committed(committed, brokers, now),
            // These errors prove that the partition epoch was right and the change was not made. Any other error leaves
            // the outcome unknown, so the change stays pending until a retry or the metadata shows it.
            Err(ErrorCode::OperationNotAttempted | ErrorCode::IneligibleReplica) => {
                self.pending = None;
                self.propose_after = now + PROPOSAL_PAUSE;
                IsrOutcome { effects: self.effects(brokers, now), retry: false }
            }
            Err(
                ErrorCode::UnknownTopicOrPartition
                | ErrorCode::UnknownTopicId
                | ErrorCode::FencedLeaderEpoch
                | ErrorCode::InvalidUpdateVersion
                | ErrorCode::InvalidRequest
                | ErrorCode::NewLeaderElected,
            ) => IsrOutcome::default(),
            Err(_) => IsrOutcome { effects: Effects::default(), retry: true },
        }
    }

    fn on_committed(&mut self, committed: &IsrCommitted, brokers: &dyn Brokers, now: Instant) -> IsrOutcome {
        if committed.leader_epoch != self.leader_epoch || committed.partition_epoch < self.partition_epoch {
            return IsrOutcome::default();
        }
        self.isr = committed.isr.clone();
        self.partition_epoch = committed.partition_epoch;
        self.pending = None;

        // The change that admits the last new replica completes a reassignment, and may so raise the minimum ISR size.
        // The controller builds the ELR on the new minimum from now on, so this leader cannot wait for the metadata.
        if self.followers.iter().all(|follower| !follower.is_added || self.isr.contains(&follower.id)) {
            self.replication_factor = self.replication_factor.max(self.target_factor);
        }
        IsrOutcome { effects: self.effects(brokers, now), retry: false }
    }

    /// Returns the result of an `acks=all` produce whose records end at `required`, or `None` while they are not
    /// committed.
    pub fn acknowledged(&self, required: Offset) -> Option<Result<(), NotEnoughReplicasAfterAppend>> {
        if self.high_watermark < required {
            return None;
        }
        let in_sync = self.maximal_isr_len();
        let required = self.min_isr();
        Some(if in_sync < required { Err(NotEnoughReplicasAfterAppend { in_sync, required }) } else { Ok(()) })
    }

    /// Returns true if `successor` can take over without losing a record before `end`, and no produce request still
    /// waits for one. Below the minimum ISR the high watermark does not advance, so only the followers' log end offsets
    /// count.
    pub fn is_replicated(&self, end: Offset, successor: BrokerId) -> bool {
        let is_committed = self.high_watermark >= end;
        let lacks_records = |follower: &FollowerProgress| {
            let is_needed = if self.is_in_maximal_isr(follower.id) { !is_committed } else { follower.id == successor };
            is_needed && follower.log_end.is_none_or(|reached| reached < end)
        };
        (is_committed || self.is_under_min_isr()) && !self.followers.iter().any(lacks_records)
    }

    /// Returns the offset before which `reader` may read. `last_stable` is the log's last stable offset.
    pub fn read_bound(&self, reader: Reader, last_stable: Offset) -> Offset {
        match reader {
            Reader::Follower | Reader::Debugger => self.log_end,
            Reader::Client(Isolation::ReadUncommitted) => self.high_watermark,
            Reader::Client(Isolation::ReadCommitted) => last_stable.min(self.high_watermark),
        }
    }

    /// Returns true if clients may query offsets. Until a new leader's high watermark has reached the start of its
    /// epoch, it may be lower than the previous leader's (KIP-207).
    pub fn offsets_are_available(&self) -> bool {
        self.high_watermark >= self.epoch_start
    }

    /// Returns the lowest log start offset of the leader (`own`) and its active followers. DeleteRecords waits for this
    /// offset.
    pub fn low_watermark(&self, own: Offset, brokers: &dyn Brokers) -> Offset {
        let active = self.followers.iter().filter(|follower| brokers.active_epoch(follower.id).is_some());
        active.map(|follower| follower.log_start).fold(own, Offset::min)
    }

    /// Returns each follower's local log start offset, or `None` for one whose position is unknown in this leader
    /// epoch.
    pub fn follower_starts(&self) -> impl Iterator<Item = (BrokerId, Option<Offset>)> {
        self.followers.iter().map(|follower| (follower.id, follower.log_end.and(Some(follower.log_start))))
    }

    pub fn leader_epoch(&self) -> LeaderEpoch {
        self.leader_epoch
    }

    pub fn partition_epoch(&self) -> PartitionEpoch {
        self.partition_epoch
    }

    pub fn high_watermark(&self) -> Offset {
        self.high_watermark
    }

    pub fn log_end(&self) -> Offset {
        self.log_end
    }

    pub fn epoch_start(&self) -> Offset {
        self.epoch_start
    }

    /// The committed ISR.
    pub fn isr(&self) -> &[BrokerId] {
        &self.isr
    }

    pub fn has_pending_change(&self) -> bool {
        self.pending.is_some()
    }

    pub fn is_under_min_isr(&self) -> bool {
        self.isr.len() < self.min_isr()
    }

    /// Returns true if every follower has fetched without diverging, from an offset that has not been truncated since.
    pub fn knows_all_followers(&self) -> bool {
        self.followers.iter().all(|follower| follower.log_end.is_some())
    }

    /// Returns true if this log ends at offset 0, and every follower has fetched from there.
    pub fn is_empty_everywhere(&self) -> bool {
        self.log_end == Offset::ZERO && self.followers.iter().all(|follower| follower.log_end == Some(Offset::ZERO))
    }

    /// Returns a follower's log end offset as of its last fetch.
    pub fn follower_log_end(&self, replica: BrokerId) -> Option<Offset> {
        self.followers.iter().find(|follower| follower.id == replica)?.log_end
    }

    /// Updates the list of followers from the registration, keeping the progress of those that remain.
    fn assign(&mut self, registration: &PartitionRegistration) {
        self.replication_factor = narrowed(registration.replication_factor());
        self.target_factor = narrowed(registration.target_replicas().len());
        self.followers.retain(|follower| registration.replicas.contains(&follower.id));
        for id in registration.replicas.iter().filter(|id| **id != self.local) {
            if !self.followers.iter().any(|follower| follower.id == *id) {
                self.followers.reserve_exact(1);
                self.followers.push(FollowerProgress::new(*id));
            }
        }
        for follower in &mut self.followers {
            follower.directory = registration.directory(follower.id).unwrap_or(follower.directory);
            follower.is_added =
                registration.adding.contains(&follower.id) && !registration.removing.contains(&follower.id);
        }
        assert!(self.followers.iter().all(|follower| follower.id != self.local), "a leader does not follow itself");
    }

    fn effects(&mut self, brokers: &dyn Brokers, now: Instant) -> Effects {
        Effects { high_watermark: self.advance_high_watermark(brokers, now), proposal: None }
    }

    /// Returns the minimum ISR size for the replication factor. Kafka's factor includes the replicas that a
    /// reassignment is adding, so it refuses writes to a partition with few replicas while it moves.
    fn min_isr(&self) -> usize {
        self.min_insync_replicas.of(self.replication_factor.into())
    }

    /// Returns true if a replica is in the ISR, or its admission has been proposed.
    pub fn is_in_maximal_isr(&self, id: BrokerId) -> bool {
        self.isr.contains(&id)
            || matches!(self.pending.as_deref(), Some(PendingIsrChange::Expand { added, .. }) if *added == id)
    }

    fn maximal_isr_len(&self) -> usize {
        self.isr.len() + usize::from(matches!(self.pending.as_deref(), Some(PendingIsrChange::Expand { .. })))
    }

    /// Advances the high watermark to the lowest log end offset in the maximal ISR, and returns it if it moved. It does
    /// not move while the committed ISR is below the minimum.
    ///
    /// It also waits for a follower that is caught up and about to join. Otherwise, with an ISR of one, the high
    /// watermark would advance with each append and no follower could ever reach it.
    fn advance_high_watermark(&mut self, brokers: &dyn Brokers, now: Instant) -> Option<Offset> {
        if self.is_under_min_isr() {
            return None;
        }

        let mut lowest_end = self.log_end;
        for follower in &self.followers {
            let end = follower.log_end.unwrap_or(Offset::NONE);
            let counts = || {
                self.is_in_maximal_isr(follower.id)
                    || (follower.is_caught_up(self.log_end, now, self.lag_max)
                        && follower.has_fetched_within(JOINING_WAIT_MAX, now)
                        && follower.may_join(brokers))
            };
            if end < lowest_end && counts() {
                lowest_end = end;
            }
        }
        if active(Bug::HighWatermarkTooHigh) {
            lowest_end = lowest_end.plus(1).min(self.log_end);
        }

        if lowest_end <= self.high_watermark {
            return None;
        }
        self.high_watermark = lowest_end;
        assert!(self.high_watermark <= self.log_end, "the high watermark is within the log");
        Some(lowest_end)
    }

    fn propose_expand(&mut self, position: usize, brokers: &dyn Brokers, now: Instant) -> Option<IsrProposal> {
        let follower = &self.followers[position];
        if self.pending.is_some() || now < self.propose_after || self.isr.contains(&follower.id) {
            return None;
        }

        let is_in_sync = follower.log_end.is_some_and(|end| end >= self.high_watermark && end >= self.epoch_start)
            || active(Bug::IsrAdmittedTooEarly);
        if !is_in_sync || !follower.may_join(brokers) {
            return None;
        }

        let added = follower.id;
        let mut isr = self.isr.clone();
        isr.push(added);
        let proposal = self.proposal(&isr);
        self.pending = Some(Box::new(PendingIsrChange::Expand { added, proposal: proposal.clone() }));
        Some(proposal)
    }

    fn proposal(&self, isr: &[BrokerId]) -> IsrProposal {
        assert!(self.pending.is_none(), "a leader has one proposal at a time");
        let epoch = |id: BrokerId| {
            if id == self.local {
                return self.local_broker_epoch;
            }
            let follower = self.followers.iter().find(|follower| follower.id == id);
            follower.and_then(|follower| follower.broker_epoch).unwrap_or(BrokerEpoch::NONE)
        };
        IsrProposal {
            leader_epoch: self.leader_epoch,
            partition_epoch: self.partition_epoch,
            isr: isr.iter().map(|id| IsrMember { broker: *id, epoch: epoch(*id) }).collect(),
        }
    }
}

#[cfg(test)]
#[path = "leader_tests.rs"]
mod tests;

#[cfg(test)]
#[path = "model_tests.rs"]
mod model;
