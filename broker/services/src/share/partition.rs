//! A share partition that this broker leads: its state machine behind a lock, and the requests that wait for it.
//!
//! Changes wake the waiting fetches and those loops of the partition's task that have work.

use std::collections::VecDeque;
use std::ops::RangeInclusive;
use std::sync::{Arc, Weak};
use std::time::Duration;

use odradek_broker_core::partition::{Isolation, Reader};
use odradek_broker_core::share::{
    AcknowledgeError, AcknowledgeType, Acknowledgement, ShareEvents, SharePartition, SharePolicy, StateRevision,
};
use odradek_broker_core::share_state::{ShareKey, StoredShareState};
use odradek_broker_replica::timestamp;
use odradek_common::time::{Instant, Now};
use odradek_common::{ApiError, ErrorCode, LeaderEpoch, Offset};
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot, watch};

use super::ShareParts;
use super::counters::ShareCounters;
use super::fetch::FetchSignal;

pub struct LedSharePartition {
    pub key: ShareKey,
    /// The partition's leader epoch when this share partition was created on this broker.
    pub leader_epoch: LeaderEpoch,
    /// Watches the partition's high watermark. The channel closes when the leadership ends.
    pub commits: watch::Receiver<Offset>,
    pub parts: Arc<ShareParts>,
    pub counters: Arc<ShareCounters>,
    pub has_writes: Notify,
    pub has_earlier_deadline: Notify,
    pub has_unscanned: Notify,
    pub has_dead_letters: Notify,
    pub has_losses: Notify,
    pub has_outage: Notify,
    state: Mutex<LedShareState>,
}

#[derive(Default)]
struct LedShareState {
    /// The state machine. `None` while it is being loaded, and after the share partition has ended.
    core: Option<SharePartition>,
    ended: Option<ErrorCode>,
    /// The metadata offset at which the group's configs were last read.
    configured_at: i64,
    latest_leader_epoch: LeaderEpoch,
    /// The offset up to which the group may read: the high watermark, or the last stable offset with `read_committed`.
    readable_end: Offset,
    /// The latest time at which the partition's task next calls `tick`.
    deadline: Instant,
    /// The number of pending checks of the state against the share coordinator. Deliveries pause while there are any,
    /// and while `is_write_failing`.
    verifications: usize,
    is_write_failing: bool,
    /// The waiting fetches, in the order in which they began to wait, so that members take turns.
    fetches: Vec<Weak<FetchSignal>>,
    /// The acknowledgements that wait for their state revision to be stored, in ascending order.
    acknowledgements: VecDeque<(StateRevision, oneshot::Sender<ErrorCode>)>,
}

/// The next step of a fetch in one share partition: read these offsets, or wait for records or for the state.
pub enum FetchPlan {
    Read(RangeInclusive<Offset>, Arc<SharePolicy>),
    AwaitRecords,
    AwaitState,
}

/// Acknowledgements that have been applied in memory, but may not be stored at the share coordinator yet.
#[derive(Default)]
pub struct PendingCommit(Option<oneshot::Receiver<ErrorCode>>);

impl PendingCommit {
    pub async fn wait(self) -> Result<(), ApiError> {
        let Some(receiver) = self.0 else { return Ok(()) };
        match receiver.await.unwrap_or(ErrorCode::NotLeaderOrFollower) {
            ErrorCode::None => Ok(()),
            code => Err(not_stored(code)),
        }
    }
}

fn not_stored(code: ErrorCode) -> ApiError {
    ApiError::new(code, "The acknowledgement is not known to be stored. The records may be delivered again.")
}

pub fn isolation(policy: &SharePolicy) -> Isolation {
    if policy.settings.is_read_committed { Isolation::ReadCommitted } else { Isolation::ReadUncommitted }
}

impl LedSharePartition {
    pub fn new(key: ShareKey, parts: Arc<ShareParts>, counters: Arc<ShareCounters>) -> Result<Self, ErrorCode> {
        let bounds = parts.replicas.leader_bounds(key.partition, Isolation::ReadUncommitted);
        let leader_epoch = bounds.map_err(|error| error.code)?.leader_epoch;
        Ok(Self {
            commits: parts.replicas.watch_commits(key.partition, leader_epoch).map_err(|error| error.code)?,
            key,
            leader_epoch,
            parts,
            counters,
            has_writes: Notify::new(),
            has_earlier_deadline: Notify::new(),
            has_unscanned: Notify::new(),
            has_dead_letters: Notify::new(),
            has_losses: Notify::new(),
            has_outage: Notify::new(),
            state: Mutex::new(LedShareState { latest_leader_epoch: leader_epoch, ..LedShareState::default() }),
        })
    }

    /// Calls `read` with the state machine under the lock. Returns `None` if it is not loaded.
    pub fn inspect<T>(&self, read: impl FnOnce(&SharePartition) -> T) -> Option<T> {
        self.state.lock().core.as_ref().map(read)
    }

    /// Calls `change` with the state machine under the lock, and then wakes the fetches and loops that have work.
    /// Returns `None` if it is not loaded.
    pub fn change<T>(&self, change: impl FnOnce(&mut SharePartition, Now) -> T) -> Option<T> {
        let state = &mut *self.state.lock();
        let now = self.parts.world.now();
        let result = change(state.core.as_mut()?, now);
        self.wake(state, now);
        Some(result)
    }

    /// Decides what a fetch should do next. If it must wait, `signal` is registered to be woken when that changes.
    pub fn plan(&self, signal: &Arc<FetchSignal>, from: Offset, records_max: i64) -> Result<FetchPlan, ErrorCode> {
        let state = &mut *self.state.lock();
        let now = self.parts.world.now();
        self.refresh(state, now)?;
        self.wake_task(state, now);
        let plan = state.plan(from, records_max);
        if !matches!(plan, FetchPlan::Read(..)) {
            state.subscribe(signal);
        }
        Ok(plan)
    }

    pub fn subscribe(&self, signal: &Arc<FetchSignal>) {
        self.state.lock().subscribe(signal);
    }

    pub fn acknowledge(
        &self,
        member: &Arc<str>,
        acknowledgements: &[Acknowledgement],
    ) -> Result<PendingCommit, ApiError> {
        let refusal = |error: AcknowledgeError| ApiError::new(error.code(), error.to_string());
        let state = &mut *self.state.lock();
        let now = self.parts.world.now();
        self.refresh(state, now).map_err(not_stored)?;
        let core = state.core.as_mut().ok_or_else(|| refusal(AcknowledgeError::NothingInFlight))?;
        let mut counts = [0; AcknowledgeType::ALL.len()];
        let result = core.acknowledge(member, acknowledgements, &mut counts, now.instant).map(|revision| {
            PendingCommit((!core.is_committed(revision)).then(|| {
                let (sender, receiver) = oneshot::channel();
                state.acknowledgements.push_back((revision, sender));
                receiver
            }))
        });
        self.counters.count_acknowledged(counts);
        self.wake(state, now);
        result.map_err(refusal)
    }

    pub fn request_verification(&self) {
        self.state.lock().verifications += 1;
        self.has_writes.notify_one();
    }

    /// Ends the share partition: fails waiting requests and all later ones with `error`.
    pub fn end(&self, error: ErrorCode) {
        let mut state = self.state.lock();
        state.ended = Some(error);
        state.core = None;
        state.fail_acknowledgements(error);
        state.wake_fetches();
    }

    /// Updates the state machine with the current configs, log bounds and time. Fails if the leadership has ended. Does
    /// nothing while the state is being loaded.
    fn refresh(&self, state: &mut LedShareState, now: Now) -> Result<(), ErrorCode> {
        let Some(core) = &mut state.core else { return state.ended.map_or(Ok(()), Err) };
        let image = self.parts.cache.image();
        if std::mem::replace(&mut state.configured_at, image.offset()) != image.offset() {
            core.set_policy(self.parts.policy(&image, &self.key.group));
        }
        let bounds = self.parts.replicas.leader_bounds(self.key.partition, isolation(core.policy()));
        let bounds = bounds.map_err(|error| error.code)?;
        // If a leader epoch was skipped, another broker may have delivered records in it.
        if bounds.leader_epoch.0 - state.latest_leader_epoch.0 > 1 {
            self.has_earlier_deadline.notify_one();
            return Err(ErrorCode::NotLeaderOrFollower);
        }
        state.latest_leader_epoch = bounds.leader_epoch;
        state.readable_end = bounds.end;
        core.advance(bounds.start, now);
        Ok(())
    }

    fn wake(&self, state: &mut LedShareState, now: Now) {
        self.wake_task(state, now);
        if !state.fetches.is_empty() && matches!(state.plan(Offset::ZERO, 1), FetchPlan::Read(..)) {
            state.wake_fetches();
        }
    }

    fn wake_task(&self, state: &mut LedShareState, now: Now) {
        let Some(core) = &mut state.core else { return };
        let events = core.take_events();
        self.count(&events, now.instant);
        if events.lost > 0 {
            self.has_losses.notify_one();
        }
        if core.has_changes() {
            self.has_writes.notify_one();
        }
        if core.next_deadline(now).is_some_and(|deadline| deadline < state.deadline) {
            self.has_earlier_deadline.notify_one();
        }
        if state.next_scan().is_some() {
            self.has_unscanned.notify_one();
        }
    }

    pub fn count(&self, events: &ShareEvents, now: Instant) {
        if *events != ShareEvents::default() {
            self.counters.count_events(&self.parts.world, events, || self.describe());
            self.counters.tallies.add(&self.key, events, now);
        }
    }

    /// Tells the state machine that a read at `offset` failed or timed out, so that it can set aside records that only
    /// tiered storage has.
    pub async fn on_unreadable(&self, offset: Offset) {
        let reader = Reader::Client(Isolation::ReadUncommitted);
        let replicas = &self.parts.replicas;
        let local =
            replicas.look_up_offset(self.key.partition, reader, LeaderEpoch::NONE, timestamp::EARLIEST_LOCAL, None);
        if let Ok(local) = local.await {
            self.change(|core, now| core.on_unreadable(offset, local.offset, now.instant));
            self.has_outage.notify_one();
        }
    }

    /// Returns the share partition's name for log messages.
    pub fn describe(&self) -> String {
        let ShareKey { group, partition } = &self.key;
        match self.parts.cache.image().topic(partition.topic_id) {
            Some(topic) => format!("{}-{} in the group {group}", topic.name, partition.partition),
            None => format!("{partition} in the group {group}"),
        }
    }
}

// ---- called by the share partition's task ----

impl LedSharePartition {
    pub fn on_loaded(&self, stored: &StoredShareState) {
        let image = self.parts.cache.image();
        let policy = self.parts.policy(&image, &self.key.group);
        let core = SharePartition::load(stored, self.leader_epoch, policy, self.parts.world.instant());
        let mut state = self.state.lock();
        state.core = state.ended.is_none().then_some(core);
        state.configured_at = image.offset();
        state.is_write_failing = false;
        state.wake_fetches();
    }

    /// Discards the state machine because the stored state was replaced, so that it is loaded again.
    pub fn on_outdated(&self) {
        let mut state = self.state.lock();
        state.core = None;
        state.fail_acknowledgements(ErrorCode::NotLeaderOrFollower);
    }

    /// Advances the state machine to the current time. Returns when to call this again, at most `interval` from now.
    pub fn tick(&self, interval: Duration) -> Result<Instant, ErrorCode> {
        let state = &mut *self.state.lock();
        let now = self.parts.world.now();
        self.refresh(state, now)?;
        if state.deadline <= now.instant {
            state.deadline = now.instant + interval;
        }
        if let Some(deadline) = state.core.as_ref().and_then(|core| core.next_deadline(now)) {
            state.deadline = state.deadline.min(deadline);
        }
        self.wake(state, now);
        Ok(state.deadline)
    }

    pub fn pending_verifications(&self) -> usize {
        self.state.lock().verifications
    }

    pub fn on_verified(&self, count: usize) {
        let mut state = self.state.lock();
        state.verifications -= count;
        state.wake_fetches();
    }

    pub fn on_committed(&self) {
        let state = &mut *self.state.lock();
        let Some(core) = &mut state.core else { return };
        core.on_committed();
        while let Some((_, sender)) = state.acknowledgements.pop_front_if(|(revision, _)| core.is_committed(*revision))
        {
            let _ = sender.send(ErrorCode::None);
        }
        if core.dead_letters().next().is_some() {
            self.has_dead_letters.notify_one();
        }
        if std::mem::take(&mut state.is_write_failing) {
            state.wake_fetches();
        }
    }

    /// Fails the waiting acknowledgements after a call to the share coordinator has failed. The task still retries that
    /// call.
    pub fn on_coordinator_failed(&self) {
        let mut state = self.state.lock();
        state.is_write_failing = state.core.as_ref().is_some_and(|core| !core.is_committed(core.revision()));
        state.fail_acknowledgements(ErrorCode::CoordinatorNotAvailable);
    }

    pub fn next_scan(&self) -> Option<(Offset, Isolation)> {
        self.state.lock().next_scan()
    }
}

impl LedShareState {
    fn plan(&self, from: Offset, records_max: i64) -> FetchPlan {
        let Some(core) = self.core.as_ref().filter(|_| self.verifications == 0 && !self.is_write_failing) else {
            return FetchPlan::AwaitState;
        };
        let wanted = core.wanted(from, records_max).filter(|wanted| *wanted.start() < self.readable_end);
        wanted.map_or(FetchPlan::AwaitRecords, |wanted| FetchPlan::Read(wanted, core.policy().clone()))
    }

    fn next_scan(&self) -> Option<(Offset, Isolation)> {
        let core = self.core.as_ref()?;
        core.next_scan().filter(|from| *from < self.readable_end).map(|from| (from, isolation(core.policy())))
    }

    fn subscribe(&mut self, signal: &Arc<FetchSignal>) {
        if !self.fetches.iter().any(|known| known.as_ptr() == Arc::as_ptr(signal)) {
            if self.fetches.len() == self.fetches.capacity() {
                self.fetches.retain(|known| known.strong_count() > 0);
            }
            self.fetches.push(Arc::downgrade(signal));
        }
    }

    fn wake_fetches(&mut self) {
        self.fetches.drain(..).filter_map(|signal| signal.upgrade()).for_each(|signal| signal.wake());
    }

    fn fail_acknowledgements(&mut self, error: ErrorCode) {
        self.acknowledgements.drain(..).for_each(|(_, sender)| _ = sender.send(error));
    }
}
