//! Drives the coordinator of one internal topic partition: connects the I/O-free `Runtime` to its log, its timers and
//! the requests that wait for a response.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use odradek_broker_core::coordinator::{
    Append, Completion, CoordinatorLog, LATE_REQUEST, Runtime, RuntimeConfig, Shard, Ticket, TransactionEnd,
};
use odradek_common::rng::SplitMix64;
use odradek_common::seeded_bugs::{Bug, active};
use odradek_common::time::{Instant, Now};
use odradek_common::{ErrorCode, LeaderEpoch, Offset, TopicIdPartition};
use odradek_node::world::TaskHandle;
use odradek_node::{Backoff, World};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{Notify, oneshot};

use super::counters::{CoordinatorCounters, CoordinatorPhase};
use super::late_requests::ClientConnection;
use super::loader;
use odradek_broker_replica::{Outcome, ReplicaManager};

/// The backoff between attempts to load a coordinator. It starts short because it delays a failover, and grows because
/// each attempt may read the whole log.
const LOAD_BACKOFF: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(5));

/// How long a load may fail for lost leadership before that is logged as an error. The metadata that ends the
/// leadership should arrive within this time.
const METADATA_TIMEOUT: Duration = Duration::from_secs(6);

/// A shard that can move between threads.
pub trait DrivenShard:
    Shard<Request: Send, Timer: Send, Pending: Send, Response: Send, Effect: Send> + Send + Sized + 'static
{
}

impl<S> DrivenShard for S where
    S: Shard<Request: Send, Timer: Send, Pending: Send, Response: Send, Effect: Send> + Send + Sized + 'static
{
}

/// Creates an empty shard with the current settings and metadata. Called for every load.
pub type ShardMaker<S> = Arc<dyn Fn() -> S + Send + Sync>;

/// A callback that carries out a shard's effects, given the coordinator's epoch. It is called with no lock held.
pub type EffectSink<S> = Arc<dyn Fn(&Arc<Driver<S>>, LeaderEpoch, Vec<<S as Shard>::Effect>) + Send + Sync>;

/// The response to a request, or the error for the client.
pub type CoordinatorReply<S> = Result<<S as Shard>::Response, ErrorCode>;

/// A partition of a coordinator's topic, with the settings for its log.
#[derive(Clone, Debug)]
pub struct CoordinatedPartition {
    /// The partition's name in log messages, such as `__consumer_offsets-7`.
    pub name: String,
    pub id: TopicIdPartition,
    pub runtime: RuntimeConfig,
    /// `offsets.load.buffer.size`, `transaction.state.log.load.buffer.size` or `share.coordinator.load.buffer.size`.
    pub load_bytes: usize,
    pub counters: Arc<CoordinatorCounters>,
}

/// Runs the coordinator of one partition while this broker leads it. It serves requests once the log is loaded. If the
/// log cannot be read or the replica is replaced, it loads the log again, until it is stopped.
pub struct Driver<S: Shard> {
    own: Weak<Self>,
    pub(super) world: World,
    pub(super) replicas: Arc<ReplicaManager>,
    pub(super) partition: CoordinatedPartition,
    sink: EffectSink<S>,
    state: Mutex<DriverState<S>>,
    /// Wakes the task when a timer is due before its current wake-up time.
    sooner: Notify,
    task: Mutex<Option<TaskHandle>>,
}

struct DriverState<S: Shard> {
    phase: DriverPhase<S>,
    epoch: LeaderEpoch,
    rng: SplitMix64,
    next_ticket: u64,
    /// The requests whose responses are pending, each with the time at which it began to wait.
    waiting: BTreeMap<Ticket, (oneshot::Sender<CoordinatorReply<S>>, Instant)>,
    sleeps_until: Option<Instant>,
    /// True if an append was rejected because the partition has a later leader epoch. The shard must then be loaded
    /// again.
    was_fenced: bool,
    has_load_failed: bool,
    /// When this broker last lost its record of the clients' connections, because a leadership ended or the shard was
    /// reloaded. It is used to detect late duplicate requests.
    returned_at: Option<Instant>,
}

enum DriverPhase<S: Shard> {
    Loading,
    Active(Box<Runtime<S>>),
    /// This broker no longer leads the partition, or is stopping.
    Ended,
}

/// The response to a request, which is either ready after its step or completed by a later one.
enum StepReply<S: Shard> {
    Ready(CoordinatorReply<S>),
    Pending(oneshot::Receiver<CoordinatorReply<S>>),
}

impl<S: Shard> StepReply<S> {
    async fn answer(self) -> CoordinatorReply<S> {
        match self {
            Self::Ready(answer) => answer,
            Self::Pending(receiver) => receiver.await.unwrap_or(Err(ErrorCode::NotCoordinator)),
        }
    }
}

/// The `CoordinatorLog` through which the runtime appends to the partition during one step.
struct DriverLog<'a> {
    world: &'a World,
    replicas: &'a Arc<ReplicaManager>,
    partition: &'a CoordinatedPartition,
    epoch: LeaderEpoch,
    was_fenced: &'a mut bool,
}

impl CoordinatorLog for DriverLog<'_> {
    fn append(&mut self, append: Append) -> Result<Offset, ErrorCode> {
        let began = self.world.instant();
        let appended = self.replicas.append_as_coordinator(self.partition.id, self.epoch, &append.batch, append.kind);
        self.partition.counters.append_times.record_duration(self.world.instant().saturating_since(began));
        appended.map_err(|error| {
            tracing::warn!(
                event = "coordinator.append_failed", recurring = "",
                remedy = "bring the replicas of this partition back in sync, or free its disk",
                partition = self.partition.name, %error,
                "a coordinator could not append"
            );
            *self.was_fenced |= error.code == ErrorCode::FencedLeaderEpoch;
            error.code
        })
    }

    fn batch_bytes_max(&self) -> usize {
        self.replicas.batch_bytes_max(self.partition.id).unwrap_or(usize::MAX)
    }
}

impl<S: DrivenShard> Driver<S> {
    /// Starts a coordinator and loads its shard from the log. Until that is done, requests receive
    /// COORDINATOR_LOAD_IN_PROGRESS. `has_returned` is true if requests meant for an earlier leadership of this broker
    /// may still arrive.
    pub fn start(
        world: World,
        replicas: Arc<ReplicaManager>,
        partition: CoordinatedPartition,
        epoch: LeaderEpoch,
        has_returned: bool,
        make: ShardMaker<S>,
        sink: EffectSink<S>,
    ) -> Arc<Self> {
        let state = DriverState {
            phase: DriverPhase::Loading,
            epoch,
            rng: world.rng(),
            next_ticket: 0,
            waiting: BTreeMap::new(),
            sleeps_until: None,
            was_fenced: false,
            has_load_failed: false,
            returned_at: has_returned.then(|| world.instant()),
        };
        let driver = Arc::new_cyclic(|own| Self {
            own: own.clone(),
            world: world.clone(),
            replicas,
            partition,
            sink,
            state: Mutex::new(state),
            sooner: Notify::new(),
            task: Mutex::new(None),
        });
        let task = world.spawn_serving("coordinator", driver.clone().run(make));
        *driver.task.lock() = Some(task);
        driver
    }

    pub fn epoch(&self) -> LeaderEpoch {
        self.state.lock().epoch
    }

    /// Moves to the next leader epoch without reloading the shard. Returns false if it must be reloaded: it is not
    /// active, another broker may have written between the epochs, an append was fenced, or the log end offset differs
    /// from the shard's.
    pub fn carry_on(&self, epoch: LeaderEpoch) -> bool {
        let mut state = self.state.lock();
        let DriverPhase::Active(runtime) = &state.phase else { return false };
        if epoch.0 != state.epoch.0 + 1 || state.was_fenced {
            return false;
        }
        let described = self.replicas.describe_partition(self.partition.id);
        let is_same = described.is_some_and(|replica| replica.is_leader && replica.log_end == runtime.written());
        if is_same {
            state.epoch = epoch;
        }
        is_same
    }

    /// Returns true once the driver has been stopped.
    pub fn has_ended(&self) -> bool {
        matches!(self.state.lock().phase, DriverPhase::Ended)
    }

    /// Returns true if the shard is loaded and serves requests.
    pub fn is_active(&self) -> bool {
        matches!(self.state.lock().phase, DriverPhase::Active(_))
    }

    /// Calls `visit` with the shard, including its uncommitted changes, if it is active. Returns the coordinator's
    /// phase, or `None` if the driver has been stopped.
    pub fn inspect(&self, visit: impl FnOnce(&S)) -> Option<CoordinatorPhase> {
        let state = self.state.lock();
        match &state.phase {
            DriverPhase::Loading if state.has_load_failed => Some(CoordinatorPhase::Failed),
            DriverPhase::Loading => Some(CoordinatorPhase::Loading),
            DriverPhase::Active(runtime) => {
                visit(runtime.shard());
                Some(CoordinatorPhase::Active)
            }
            DriverPhase::Ended => None,
        }
    }

    /// Processes a request. Unless it fails or the shard defers it, its records have been appended when this returns,
    /// but the response may still wait for their commit.
    pub fn request(&self, request: S::Request) -> Outcome<CoordinatorReply<S>> {
        self.ask(|runtime, ticket, now, rng, log| runtime.request(ticket, request, now, rng, log))
    }

    /// Like [`Driver::request`], for a client's request that may be a late duplicate from an abandoned connection.
    pub fn request_from(&self, connection: &ClientConnection, request: S::Request) -> Outcome<CoordinatorReply<S>> {
        let mut doubted = None;
        let asked = self.ask(|runtime, ticket, now, rng, log| {
            runtime.request_from(connection.source, ticket, request, now, rng, log).unwrap_or_else(|returned| {
                doubted = Some(returned);
                vec![(ticket, Err(LATE_REQUEST))]
            })
        });
        let Some(doubted) = doubted else { return asked };

        let close = connection.close.clone();
        let own = self.own.clone();
        let world = self.world.clone();
        Outcome::Waiting(Box::pin(async move {
            if close.is_closed_after(&world, doubted.wait).await {
                return Err(LATE_REQUEST);
            }
            let asked = own.upgrade().ok_or(ErrorCode::NotCoordinator)?.request(doubted.request);
            asked.wait().await
        }))
    }

    /// Appends a transaction marker, and replies with `response` once it is committed.
    pub fn end_transaction(&self, end: TransactionEnd, response: S::Response) -> Outcome<CoordinatorReply<S>> {
        self.ask(|runtime, ticket, now, _, log| runtime.end_transaction(ticket, end, response, now, log))
    }

    /// Submits an internal request, and retries it in the background until its records are appended or the driver is
    /// stopped. `request` builds it for each attempt, and `what` names the retry task.
    pub fn insist(&self, what: &'static str, request: impl Fn() -> S::Request + Send + 'static) {
        let is_over = move |driver: &Self| match driver.request(request()) {
            Outcome::Done(Err(_)) => driver.has_ended(),
            // The records are appended, and replication will commit them.
            Outcome::Done(Ok(_)) | Outcome::Waiting(_) => true,
        };
        if is_over(self) {
            return;
        }

        let own = self.own.clone();
        let world = self.world.clone();
        self.world.spawn(what, async move {
            let mut backoff = Backoff::PEER;
            loop {
                world.back_off(&mut backoff).await;
                if own.upgrade().is_none_or(|own| is_over(&own)) {
                    return;
                }
            }
        });
    }

    /// Runs a step that answers a request. A final response (`Shard::is_final`) is held back until this broker has
    /// confirmed that it was still the leader, because it may have been paused and replaced after it received the
    /// request.
    fn ask(
        &self,
        step: impl FnOnce(&mut Runtime<S>, Ticket, Now, &mut SplitMix64, &mut DriverLog<'_>) -> Vec<Completion<S>>,
    ) -> Outcome<CoordinatorReply<S>> {
        let taken = match self.take(step) {
            StepReply::Ready(answer) if !S::is_final(&answer) => return Outcome::Done(answer),
            taken => taken,
        };

        let own = self.own.clone();
        Outcome::Waiting(Box::pin(async move {
            let answer = taken.answer().await;
            if !S::is_final(&answer) || active(Bug::StaleCoordinatorRefuses) {
                return answer;
            }
            let confirmed = match own.upgrade() {
                Some(own) => own.take(|runtime, ticket, now, rng, log| runtime.confirm(ticket, answer, now, rng, log)),
                None => return Err(ErrorCode::NotCoordinator),
            };
            confirmed.answer().await
        }))
    }

    fn take(
        &self,
        step: impl FnOnce(&mut Runtime<S>, Ticket, Now, &mut SplitMix64, &mut DriverLog<'_>) -> Vec<Completion<S>>,
    ) -> StepReply<S> {
        let now = self.world.now();
        // If the lock is uncontended, there is no queue time, which saves a clock read.
        let (mut state, locked) = match self.state.try_lock() {
            Some(state) => (state, now.instant),
            None => (self.state.lock(), self.world.instant()),
        };

        let ticket = Ticket(state.next_ticket);
        state.next_ticket += 1;
        let mut done = match state.step(self, |runtime, rng, log| step(runtime, ticket, now, rng, log)) {
            Ok(done) => done,
            Err(error) => return StepReply::Ready(Err(error)),
        };

        let counters = &self.partition.counters;
        let decided = self.world.instant();
        counters.queue_times.record_duration(locked.saturating_since(now.instant));
        counters.processing_times.record_duration(decided.saturating_since(locked));

        let own = done.iter().position(|(completed, _)| *completed == ticket).map(|at| done.swap_remove(at).1);
        let answered = match own {
            Some(answer) => StepReply::Ready(answer),
            None => {
                let (sender, receiver) = oneshot::channel();
                state.waiting.insert(ticket, (sender, decided));
                StepReply::Pending(receiver)
            }
        };
        self.leave(state, done);
        answered
    }

    /// Answers a read-only query at once. Whether it sees uncommitted changes depends on the shard.
    pub fn query(&self, query: S::Query) -> CoordinatorReply<S> {
        let now = self.world.now();
        match &self.state.lock().phase {
            DriverPhase::Loading => Err(ErrorCode::CoordinatorLoadInProgress),
            DriverPhase::Active(runtime) => Ok(runtime.query(query, now)),
            DriverPhase::Ended => Err(ErrorCode::NotCoordinator),
        }
    }

    /// Ends the leadership. Waiting requests receive NOT_COORDINATOR.
    pub fn stop(&self) {
        if let Some(task) = self.task.lock().take() {
            task.abort();
        }
        self.leave_active(DriverPhase::Ended);
    }

    /// Drops the shard, switches to the phase `next`, and fails waiting requests with NOT_COORDINATOR. Does nothing
    /// once the driver is stopped.
    fn leave_active(&self, next: DriverPhase<S>) {
        let mut state = self.state.lock();
        if matches!(state.phase, DriverPhase::Ended) {
            return;
        }
        state.was_fenced = false;
        state.returned_at = Some(self.world.instant());
        let ended = std::mem::replace(&mut state.phase, next);
        let done = match ended {
            DriverPhase::Active(runtime) => runtime.unload(ErrorCode::NotCoordinator),
            DriverPhase::Loading | DriverPhase::Ended => Vec::new(),
        };
        self.leave(state, done);
    }

    /// Releases the lock, and then carries out the shard's effects, logs its notes and sends the responses in `done`.
    fn leave(&self, mut state: MutexGuard<'_, DriverState<S>>, done: Vec<Completion<S>>) {
        let woken: Vec<_> =
            done.into_iter().filter_map(|(ticket, answer)| Some((state.waiting.remove(&ticket)?, answer))).collect();
        let (notes, effects) = match &mut state.phase {
            DriverPhase::Active(runtime) => {
                self.partition.counters.count(runtime.take_events());
                (runtime.take_notes(), runtime.take_effects())
            }
            DriverPhase::Loading | DriverPhase::Ended => (Vec::new(), Vec::new()),
        };
        let epoch = state.epoch;
        let next = state.next_deadline();
        let is_sooner = next.is_some_and(|next| state.sleeps_until.is_none_or(|until| next < until));
        drop(state);

        if is_sooner {
            self.sooner.notify_one();
        }
        if !effects.is_empty()
            && let Some(own) = self.own.upgrade()
        {
            (self.sink)(&own, epoch, effects);
        }

        for note in notes {
            match note.group {
                Some(group) => {
                    tracing::info!(event = "group.changed", group, change = note.text, "a group has changed")
                }
                None => tracing::info!(
                    event = "coordinator.acted",
                    partition = self.partition.name,
                    action = note.text,
                    "a coordinator has acted on its own"
                ),
            }
        }

        let mut now = None;
        for ((waiting, since), answer) in woken {
            let now = now.get_or_insert_with(|| self.world.instant());
            self.partition.counters.purgatory_times.record_duration(now.saturating_since(since));
            // The receiver is gone if the client has disconnected.
            let _ = waiting.send(answer);
        }
    }

    // ---- the task ----

    async fn run(self: Arc<Self>, make: ShardMaker<S>) {
        loop {
            let loaded = self.load(&make).await;
            self.coordinate(loaded).await;
            // This broker no longer leads the partition, or its replica was replaced. If the metadata still names it as
            // the leader, it reloads whatever the log then contains.
            self.leave_active(DriverPhase::Loading);
        }
    }

    async fn load(&self, make: &ShardMaker<S>) -> loader::LoadedShard<S> {
        let mut backoff = LOAD_BACKOFF;
        let mut failing_since = None;
        loop {
            let runtime = Runtime::new(make(), self.partition.runtime);
            let began = self.world.instant();
            let loaded = loader::load(self, self.epoch(), runtime).await;
            let now = self.world.instant();
            let is_recent = now.saturating_since(*failing_since.get_or_insert(now)) < METADATA_TIMEOUT;
            let is_replaced = is_recent && loaded.as_ref().is_err_and(loader::LoadFailure::is_lost_leadership);
            let pause = backoff.next_pause();
            self.state.lock().has_load_failed = loaded.is_err() && !is_replaced;

            match loaded {
                Ok(loaded) => {
                    self.partition.counters.load_times.record_duration(now.saturating_since(began));
                    return loaded;
                }
                Err(error) if is_replaced => {
                    tracing::debug!(partition = self.partition.name, %error, "the leadership changed during a load");
                }
                Err(error) => {
                    tracing::error!(
                        event = "coordinator.load_failed", recurring = "",
                        remedy = "a corrupt replica gives way to a whole one and is repaired; if this lasts, see `odradek status`",
                        partition = self.partition.name, %error, ?pause,
                        "a coordinator could not be loaded; trying again"
                    );
                }
            }
            self.world.sleep(pause).await;
        }
    }

    /// Serves until this broker no longer leads the log.
    async fn coordinate(&self, loaded: loader::LoadedShard<S>) {
        let loader::LoadedShard { runtime, mut commits, log_end } = loaded;
        let high_watermark = *commits.borrow_and_update();
        self.step_in_task(Some(runtime), |runtime, now, rng, log| {
            runtime.loaded(log_end, high_watermark, now, rng, log)
        });

        loop {
            let until = {
                let mut state = self.state.lock();
                state.sleeps_until = state.next_deadline();
                state.sleeps_until
            };
            let timer = async {
                match until {
                    Some(until) => self.world.clock.sleep_until(until).await,
                    None => std::future::pending().await,
                }
            };

            tokio::select! {
                biased;
                moved = commits.changed() => {
                    if moved.is_err() {
                        return;
                    }
                    let high_watermark = *commits.borrow_and_update();
                    // Fire timers here too, because a steady stream of commits would starve the timer branch.
                    self.step_in_task(None, |runtime, now, rng, log| {
                        let mut done = runtime.on_high_watermark(high_watermark, now, rng, log);
                        done.extend(runtime.on_time(now, rng, log));
                        done
                    });
                }
                () = timer => self.step_in_task(None, |runtime, now, rng, log| runtime.on_time(now, rng, log)),
                () = self.sooner.notified() => {}
            }
        }
    }

    /// Runs a step that no request triggered, such as for a timer or a commit. If `loaded` is set, the driver first
    /// becomes active with that runtime.
    fn step_in_task(
        &self,
        loaded: Option<Box<Runtime<S>>>,
        step: impl FnOnce(&mut Runtime<S>, Now, &mut SplitMix64, &mut DriverLog<'_>) -> Vec<Completion<S>>,
    ) {
        let now = self.world.now();
        // Read after `now`, so that a clock jump that `now` includes is detected.
        let is_clock_doubted = self.replicas.deletion_time().0 < now.wall.0;
        let config = self.replicas.live_config();

        let mut state = self.state.lock();
        if let Some(mut runtime) = loaded
            && matches!(state.phase, DriverPhase::Loading)
        {
            if let Some(returned_at) = state.returned_at {
                runtime.on_returned(returned_at);
            }
            state.phase = DriverPhase::Active(runtime);
        }

        let done = state.step(self, |runtime, rng, log| {
            runtime.set_clock_doubted(is_clock_doubted);
            runtime.set_expiry(&config);
            step(runtime, now, rng, log)
        });
        self.leave(state, done.unwrap_or_default());
    }
}

impl<S: Shard> DriverState<S> {
    fn step(
        &mut self,
        driver: &Driver<S>,
        step: impl FnOnce(&mut Runtime<S>, &mut SplitMix64, &mut DriverLog<'_>) -> Vec<Completion<S>>,
    ) -> Result<Vec<Completion<S>>, ErrorCode> {
        let was_fenced = &mut self.was_fenced;
        let mut log = DriverLog {
            world: &driver.world,
            replicas: &driver.replicas,
            partition: &driver.partition,
            epoch: self.epoch,
            was_fenced,
        };
        match &mut self.phase {
            DriverPhase::Loading => Err(ErrorCode::CoordinatorLoadInProgress),
            DriverPhase::Active(runtime) => Ok(step(runtime, &mut self.rng, &mut log)),
            DriverPhase::Ended => Err(ErrorCode::NotCoordinator),
        }
    }

    fn next_deadline(&self) -> Option<Instant> {
        match &self.phase {
            DriverPhase::Active(runtime) => runtime.next_deadline(),
            DriverPhase::Loading | DriverPhase::Ended => None,
        }
    }
}
