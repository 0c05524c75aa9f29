//! Keeps this broker's schema registry state up to date with the committed records of `_schemas`.
//!
//! One task replays the log, in rounds. A request waits for a round that starts after it arrived, so all waiting
//! requests share one call to the leader. If the state may no longer match the log, a new one is built while the old
//! one keeps serving its schema IDs.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use odradek_common::security::{Operation, Resource};
use odradek_common::time::Instant;
use odradek_common::{LeaderEpoch, Offset, TopicId};
use odradek_metadata::schema_registry::{SCHEMA_REGISTRY_LISTENER_FEATURE, SCHEMAS_TOPIC};
use odradek_metadata::{Image, Topic};
use odradek_node::Backoff;
use odradek_node::log::LogWatch;
use odradek_node::thread_copies::ThreadCopies;
use odradek_node::world::{DiskWork, TaskHandle};
use odradek_registry::{
    Decision, DecisionContext, LogProgress, ParsingMemory, RegistryError, RegistryRequest, RegistryState,
    TopicCondition,
};
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};

use super::budget::ParsingGrant;
use super::calls::LogExtent;
use super::{SchemaRegistry, SchemaRegistryLeader, unavailable};

/// How often the leader of `_schemas` is polled, which bounds the delay after a missed announcement of new records.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// How long schema indexing waits for parsing memory. It is short because it blocks the replay of `_schemas`.
const INDEX_MEMORY_TIMEOUT: Duration = Duration::from_millis(500);
const CONTROLLER_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Default)]
pub(super) struct FollowerState {
    current: ThreadCopies<FollowedState>,
    task: Mutex<FollowerTask>,
    /// The number of requests so far that have asked for a catch-up round. Each uses its number as a ticket.
    asked: AtomicU64,
    /// The highest ticket from `asked` that a completed round covers. Each waiting request holds a receiver.
    served: watch::Sender<u64>,
    wakes: Notify,
    /// The error of the last round, and the time since which rounds have been failing. `None` after a success.
    failure: Mutex<Option<(RegistryError, Instant)>>,
}

#[derive(Default)]
enum FollowerTask {
    #[default]
    Unneeded,
    Running {
        task: TaskHandle,
        _alarms: LogWatch,
    },
    Stopped,
}

/// The schema registry's replayed state, with the metadata of `_schemas` under which it was built.
#[derive(Clone, Default)]
pub(super) struct FollowedState {
    pub state: RegistryState,
    pub topic: Option<TopicId>,
    pub condition: TopicCondition,
    origin: Arc<str>,
    losses: Arc<[String]>,
}

impl FollowedState {
    pub fn decide(
        &self,
        request: &RegistryRequest,
        allows: &dyn Fn(Operation, Resource<'_>) -> bool,
        random: u64,
        memory: &ParsingMemory,
    ) -> Result<Decision, RegistryError> {
        self.state.decide(request, self.context(allows, random, memory))
    }

    pub fn context<'a>(
        &'a self,
        allows: &'a dyn Fn(Operation, Resource<'_>) -> bool,
        random: u64,
        memory: &'a ParsingMemory,
    ) -> DecisionContext<'a> {
        DecisionContext { allows, topic: self.condition, origin: &self.origin, losses: &self.losses, random, memory }
    }
}

impl FollowerState {
    pub fn current(&self) -> Arc<FollowedState> {
        self.current.get()
    }

    pub fn wake(&self) {
        self.wakes.notify_one();
    }

    pub fn is_running(&self) -> bool {
        matches!(*self.task.lock(), FollowerTask::Running { .. })
    }

    pub fn failure(&self) -> Option<(RegistryError, Instant)> {
        self.failure.lock().clone()
    }
}

impl SchemaRegistry {
    pub(super) fn start_following(self: &Arc<Self>) {
        let mut task = self.follower.task.lock();
        if matches!(*task, FollowerTask::Unneeded) {
            let own = Arc::downgrade(self);
            let _alarms = self.parts.world.watch(move || own.upgrade().iter().for_each(|own| own.report_conditions()));
            *task = FollowerTask::Running {
                task: self.parts.world.spawn("schema registry", self.clone().follow()),
                _alarms,
            };
        }
    }

    pub fn stop(&self) {
        let former = std::mem::replace(&mut *self.follower.task.lock(), FollowerTask::Stopped);
        if let FollowerTask::Running { task, .. } = former {
            task.abort();
        }
    }

    /// Waits until the local state includes every change that any broker had acknowledged when this was called.
    pub(super) async fn catch_up(self: &Arc<Self>, deadline: Instant) -> Result<(), RegistryError> {
        self.start_following();
        let mut served = self.follower.served.subscribe();
        let ticket = self.follower.asked.fetch_add(1, Ordering::AcqRel) + 1;
        self.follower.wake();
        let is_served = async { served.wait_for(|served| *served >= ticket).await.is_ok() };
        if self.until(deadline, is_served).await == Some(true) {
            return Ok(());
        }
        let slow = || unavailable(format_args!("this broker has not caught up with {SCHEMAS_TOPIC}"));
        Err(self.follower.failure().map_or_else(slow, |(error, _)| error))
    }

    pub(super) async fn on_announcement(self: &Arc<Self>, is_awaited: bool) -> Result<(), RegistryError> {
        if is_awaited && self.follower.is_running() {
            return self.catch_up(self.deadline()).await;
        }
        self.follower.wake();
        Ok(())
    }

    /// Waits until this broker has the metadata that the active controller has now.
    pub(super) async fn learn_metadata(&self) -> Result<(), RegistryError> {
        let learned = self.parts.topics.catch_up(CONTROLLER_TIMEOUT).await;
        learned
            .map_err(|error| unavailable(format_args!("the controllers cannot confirm its state: {}", error.message)))
    }

    async fn follow(self: Arc<Self>) {
        let world = &self.parts.world;
        let follower = &self.follower;
        let mut backoff = Backoff::REQUEST;
        loop {
            let leader =
                SchemaRegistryLeader::of(&self.parts.cache.image()).filter(|leader| leader.broker == self.local);
            let mut commits = leader.and_then(|it| self.parts.replicas.watch_commits(it.partition, it.epoch).ok());
            let asked = follower.asked.load(Ordering::Acquire);
            let confirms = asked > *follower.served.borrow() && follower.served.receiver_count() > 0;
            let before = follower.current().state.progress;
            let mut pause = POLL_INTERVAL;

            match self.round(confirms).await {
                Ok(()) => {
                    *follower.failure.lock() = None;
                    backoff.reset();
                    self.index_some().await;
                    if confirms {
                        follower.served.send_replace(asked);
                    }
                    if follower.current().state.has_unindexed() {
                        pause = Duration::ZERO;
                    }
                }
                Err(error) => {
                    let now = world.instant();
                    let since = follower.failure().map_or(now, |(_, since)| since);
                    *follower.failure.lock() = Some((error, since));
                    if confirms || now.saturating_since(since) < POLL_INTERVAL {
                        pause = backoff.next_pause();
                    }
                }
            }

            if commits.is_some() && follower.current().state.progress != before {
                let own = self.clone();
                world.spawn("registry announcement", async move {
                    own.announce(SCHEMA_REGISTRY_LISTENER_FEATURE, false).await
                });
            }
            if let Some(leader) = leader {
                self.begin_repair(leader);
            }

            tokio::select! {
                biased;
                () = follower.wakes.notified() => {}
                () = next_commit(&mut commits) => {}
                () = world.sleep(pause) => {}
            }
        }
    }

    async fn round(&self, confirms: bool) -> Result<(), RegistryError> {
        // Refresh the metadata, because another broker may have only just created the topic.
        if confirms && SchemaRegistryLeader::of(&self.parts.cache.image()).is_none() {
            self.learn_metadata().await?;
        }

        let image = self.parts.cache.image();
        let current = self.follower.current();
        let (Some(leader), Some(topic)) = (SchemaRegistryLeader::of(&image), image.topic_by_name(SCHEMAS_TOPIC)) else {
            if current.topic.is_some() {
                self.follower.current.replace(FollowedState::default());
            }
            return Ok(());
        };

        let losses = Arc::<[String]>::from(image.schema_registry_losses(topic));
        let is_same_log = current.topic == Some(topic.id) && current.losses == losses;
        let continued =
            if is_same_log { self.continue_state(leader, topic, &current.state, confirms).await? } else { None };
        let condition = self.condition(&image, topic);
        let mut state = match continued {
            Some(state) if state.progress == current.state.progress && condition == current.condition => return Ok(()),
            Some(state) => state,
            None => self.load(leader, confirms).await?,
        };

        state.note_changed_losses(&current.losses, &losses);
        let origin = format!("{} {}", image.cluster_id(), topic.id).into();
        self.follower.current.replace(FollowedState { state, topic: Some(topic.id), condition, origin, losses });
        Ok(())
    }

    /// Replays the new committed records on a copy of `state`. Returns `None` if the state must be rebuilt, because the
    /// log has lost records that it contains or compaction has removed records that it lacks.
    async fn continue_state(
        &self,
        leader: SchemaRegistryLeader,
        topic: &Topic,
        state: &RegistryState,
        mut confirms: bool,
    ) -> Result<Option<RegistryState>, RegistryError> {
        let mut state = state.clone();
        loop {
            let (extent, batches) = self.read(leader, state.progress, std::mem::take(&mut confirms)).await?;
            let LogExtent::Records { next, committed } = extent else { return Ok(None) };
            if next > state.progress.next {
                let replay = move || (state.replay(&batches, next), state);
                let (report, replayed) = self.parts.world.spawn_blocking_on(DiskWork::Open, replay).await;
                state = replayed;
                let is_copied = topic.mirrored().is_some()
                    || topic.promotion().is_some_and(|promotion| state.progress.last_epoch < promotion.leader_epoch);
                if !is_copied {
                    self.note_foreign_records(report.foreign_records);
                }
                if report.has_gap {
                    return Ok(None);
                }
            }
            if next >= committed {
                return Ok(Some(state));
            }
        }
    }

    async fn load(&self, leader: SchemaRegistryLeader, mut confirms: bool) -> Result<RegistryState, RegistryError> {
        let world = &self.parts.world;
        let began = world.instant();
        let mut state = RegistryState::default();
        loop {
            // The divergence check by epoch is skipped, because the log cannot diverge within one leadership.
            let progress = LogProgress { last_epoch: LeaderEpoch::NONE, ..state.progress };
            let (extent, batches) = self.read(leader, progress, std::mem::take(&mut confirms)).await?;
            let LogExtent::Records { next, committed } = extent else {
                return Err(unavailable(format_args!("{SCHEMAS_TOPIC} was truncated while it was read")));
            };
            state = world.spawn_blocking_on(DiskWork::Open, move || (state.replay(&batches, next), state).1).await;
            if next >= committed {
                break;
            }
        }

        tracing::info!(
            event = "registry.loaded", subjects = state.subject_count(), schemas = state.schema_count(),
            log_end = %state.progress.next, took_ms = world.instant().saturating_since(began).as_millis(),
            "the schema registry is loaded"
        );
        Ok(state)
    }

    async fn index_some(&self) {
        let current = self.follower.current();
        if !current.state.has_unindexed() {
            return;
        }
        let world = &self.parts.world;
        let mut granted = Some(ParsingGrant::small());
        while let Some(grant) = granted {
            let mut next = FollowedState::clone(&current);
            let job = move || grant.run(|memory| next.state.index_some(memory)).map(|()| next);
            let shortage = match world.spawn_blocking_on(DiskWork::Maintenance, job).await {
                Ok(indexed) => {
                    self.follower.current.replace(indexed);
                    return;
                }
                Err(shortage) => shortage,
            };
            granted = world.timeout(INDEX_MEMORY_TIMEOUT, self.budget.grant(shortage)).await.ok();
        }
    }

    fn condition(&self, image: &Image, topic: &Topic) -> TopicCondition {
        if topic.mirrored().is_some() {
            TopicCondition::Mirrored
        } else if self.topic_config(image, &topic.name).cleanup_policy.delete {
            TopicCondition::NotCompacted
        } else {
            TopicCondition::Writable
        }
    }
}

async fn next_commit(commits: &mut Option<watch::Receiver<Offset>>) {
    match commits {
        // An error means that the leadership has ended, which also calls for a new round.
        Some(commits) => _ = commits.changed().await,
        None => std::future::pending().await,
    }
}
