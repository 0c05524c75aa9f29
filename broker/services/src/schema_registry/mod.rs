//! This broker's schema registry: the I/O layer around `odradek-registry`.
//!
//! The leader of `_schemas` decides every change, and responds after it is committed (`leader`). Each broker replays
//! the committed records (`follower`), and catches up with a confirmed leader before it responds. Requests for fixed
//! information, or for the schema of a known ID without `fetchMaxId`, are answered at once. `calls` has the requests
//! between brokers, `validation` the check of produced records, `budget` the memory for parsing, and `health` the
//! metrics and alarms.
//!
//! A broker without a schema registry listener does not replay `_schemas` until some topic enables schema validation,
//! or the broker has to lead `_schemas`.

mod budget;
mod calls;
mod follower;
mod health;
mod leader;
mod validation;

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use odradek_broker_replica::ReplicaManager;
use odradek_common::security::{Identity, Operation, Resource};
use odradek_common::seeded_bugs::{Bug, active};
use odradek_common::time::Instant;
use odradek_common::{BrokerId, LeaderEpoch, PartitionIndex, TopicIdPartition};
use odradek_metadata::schema_registry::SCHEMAS_TOPIC;
use odradek_metadata::{ConfigResource, Delta, Image};
use odradek_node::log::audit::AuditedChange;
use odradek_node::security::authorizer::{Authorizer, Caller};
use odradek_node::{Backoff, World};
use odradek_registry::{Decision, ParsingMemory, Problem, RegistryError, RegistryRequest, RequestSetting};
use odradek_wire::create_topics_request::CreatableTopic;
use tokio::sync::Semaphore;

use self::budget::{ParsingBudget, ParsingGrant};
use self::calls::SchemaRegistryPeers;
use self::follower::FollowerState;
use self::health::SchemaRegistryHealth;
use self::validation::ValidatedTopics;
pub use self::validation::{DoubtfulBatch, validation_remedy};
use crate::metadata::{LiveConfig, MetadataCache, TopicCreator, internal_factor, internal_min_isr, topic_config};

/// The timeout of each stage of a request: catching up with the log, having a leader decide a change, and its commit.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// A change is not retried with less time left than this, because the attempt would only time out and hide the real
/// cause.
const ATTEMPT_TIME_MIN: Duration = Duration::from_millis(500);
/// The number of blocking pool threads that may parse ordinary schemas or build lists at once, so that the others stay
/// free for disk reads.
const COSTLY_JOBS_MAX: usize = 2;
/// The timeout of the readiness check. It is short because load balancers wait only briefly.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
const UNAVAILABLE: &str = "The schema registry is not available";

const _: () = assert!(odradek_registry::STACK_BYTES <= odradek_node::world::DISK_STACK_BYTES);

pub struct SchemaRegistryParts {
    pub world: World,
    pub live: LiveConfig,
    pub cache: MetadataCache,
    pub replicas: Arc<ReplicaManager>,
    pub topics: Arc<TopicCreator>,
}

pub struct SchemaRegistry {
    parts: SchemaRegistryParts,
    local: BrokerId,
    peers: SchemaRegistryPeers,
    follower: FollowerState,
    /// Serializes changes on the leader. It is held from reading the state until the change commits or times out.
    turn: Arc<tokio::sync::Mutex<()>>,
    /// Held while overwritten schema versions are being rewritten, so that only one repair runs at a time.
    repairing: Arc<tokio::sync::Mutex<()>>,
    costly_jobs: Arc<Semaphore>,
    /// A separate permit for parsing large schemas, so that they do not delay small ones.
    large_jobs: Arc<Semaphore>,
    budget: ParsingBudget,
    validated: ValidatedTopics,
    health: SchemaRegistryHealth,
    /// True once a readiness check has seen this broker catch up with `_schemas`.
    has_loaded: AtomicBool,
}

/// A request of the HTTP API.
pub struct SchemaRegistryCall<'a> {
    pub method: &'a str,
    /// The path with its query.
    pub target: &'a str,
    pub user_agent: &'a str,
    pub body: Bytes,
    pub setting: RequestSetting,
}

#[derive(Clone)]
pub struct SchemaRegistryCaller {
    pub identity: Identity,
    pub address: IpAddr,
    pub authorizer: Authorizer,
}

/// The leader and leader epoch of the only partition of `_schemas`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct SchemaRegistryLeader {
    partition: TopicIdPartition,
    /// The leader, or [`BrokerId::NONE`] while there is none.
    broker: BrokerId,
    epoch: LeaderEpoch,
}

impl SchemaRegistryLeader {
    /// Returns the leadership of `_schemas` in `image`, or `None` if the topic does not exist.
    fn of(image: &Image) -> Option<Self> {
        let topic = image.topic_by_name(SCHEMAS_TOPIC)?;
        let partition = TopicIdPartition { topic_id: topic.id, partition: PartitionIndex(0) };
        let registration = topic.partition(partition.partition)?;
        Some(Self { partition, broker: registration.leader, epoch: registration.leader_epoch })
    }
}

impl SchemaRegistryCaller {
    fn as_caller(&self) -> Caller<'_> {
        Caller { identity: &self.identity, address: self.address }
    }

    fn allows(&self, image: &Image, operation: Operation, resource: Resource<'_>) -> bool {
        self.authorizer.allows(image, self.as_caller(), operation, resource)
    }
}

impl SchemaRegistry {
    pub fn new(parts: SchemaRegistryParts) -> Arc<Self> {
        let network = &parts.live.file().network;
        let budget = ParsingBudget::new(network.queued_request_bytes_max.unwrap_or(network.request_memory()));
        Arc::new(Self {
            local: parts.live.file().node_id,
            peers: SchemaRegistryPeers::new(&parts),
            parts,
            follower: FollowerState::default(),
            turn: Arc::default(),
            repairing: Arc::default(),
            costly_jobs: Arc::new(Semaphore::new(COSTLY_JOBS_MAX)),
            large_jobs: Arc::new(Semaphore::new(1)),
            budget,
            validated: ValidatedTopics::default(),
            health: SchemaRegistryHealth::default(),
            has_loaded: AtomicBool::new(false),
        })
    }

    /// Applies a metadata delta, and starts to replay `_schemas` if this broker now needs it. Call it after the
    /// replicas have applied the delta.
    pub fn publish(self: &Arc<Self>, delta: &Delta) {
        let leads = SchemaRegistryLeader::of(&delta.after).is_some_and(|leader| leader.broker == self.local);
        if self.validated.has_any()
            || self.parts.live.file().schema_registry.is_some()
            || leads && delta.after.has_schema_registry()
        {
            self.start_following();
        }
        let is_moved = SchemaRegistryLeader::of(&delta.before) != SchemaRegistryLeader::of(&delta.after);
        if is_moved || delta.losses || delta.configs.contains(&ConfigResource::topic(SCHEMAS_TOPIC)) {
            self.follower.wake();
        }
    }

    /// Checks whether a load balancer should send requests here. An unfenced broker that has loaded the schemas stays
    /// ready even if `_schemas` has no leader: it can still serve known IDs, and such an outage must not remove all
    /// brokers.
    pub async fn check_ready(self: &Arc<Self>) -> Result<(), RegistryError> {
        if !self.parts.cache.image().is_alive(self.local) {
            return Err(unavailable("this broker is fenced"));
        }
        if !self.has_loaded.load(Ordering::Relaxed) {
            self.catch_up(self.parts.world.instant() + PROBE_TIMEOUT).await?;
            self.has_loaded.store(true, Ordering::Relaxed);
        }
        Ok(())
    }

    /// Handles an HTTP API request and returns the response body. Denials and changes are written to the audit log.
    pub async fn serve(
        self: &Arc<Self>,
        call: SchemaRegistryCall<'_>,
        caller: &SchemaRegistryCaller,
    ) -> Result<String, RegistryError> {
        let mut request = RegistryRequest::parse(call.method, call.target, call.body.clone())?;
        request.setting = call.setting.clone();
        let author = (&caller.identity, caller.address);
        let changed = request.changed();
        let audited = changed.and_then(|it| AuditedChange::of_registry(author, call.user_agent, request.name(), &it));

        let result = self.answer(&call, &request, caller).await;
        let error = result.as_ref().err();
        if let Some(lacks) = error.and_then(|error| error.lacks.as_ref()) {
            let image = self.parts.cache.image();
            caller.authorizer.authorize(&image, caller.as_caller(), request.name(), lacks.operation, lacks.resource());
        }

        let code = error.map(|error| error.problem.code().to_string());
        match audited {
            Some(audited) if error.is_some_and(|it| it.problem == Problem::OutcomeUnknown) => audited.leave_open(code),
            Some(audited) => audited.finish(code),
            None => {}
        }
        result.map(|response| request.response_for_client(response))
    }

    /// Decides a request locally, with the caller's permissions, and passes it to the leader only if it must write
    /// records. Most registrations repeat an existing schema, and need no write.
    async fn answer(
        self: &Arc<Self>,
        call: &SchemaRegistryCall<'_>,
        request: &RegistryRequest,
        caller: &SchemaRegistryCaller,
    ) -> Result<String, RegistryError> {
        if let Some(needed) = request.permission()
            && !request.may_follow_referral()
            && !caller.allows(&self.parts.cache.image(), needed.operation, needed.resource())
        {
            return Err(RegistryError::denied(needed));
        }

        if request.is_timeless()
            && let Ok(decision) = self.decide(request, caller).await
        {
            return Ok(decision.response);
        }

        // Boxed, so that the future of a look-up by id stays small.
        Box::pin(async {
            if !active(Bug::StaleRegistryAnswers) {
                self.catch_up(self.deadline()).await?;
            }
            let decision = self.decide(request, caller).await?;
            if decision.has_records() { self.change(call, request).await } else { Ok(decision.response) }
        })
        .await
    }

    async fn decide(
        &self,
        request: &RegistryRequest,
        caller: &SchemaRegistryCaller,
    ) -> Result<Decision, RegistryError> {
        let followed = self.follower.current();
        let image = self.parts.cache.image();
        if !request.is_costly() {
            let allows = |operation: Operation, resource: Resource<'_>| caller.allows(&image, operation, resource);
            let memory = ParsingMemory::new(0);
            match followed.state.decide_without_referrals(request, followed.context(&allows, 0, &memory)) {
                Err(error) if error.lacks.is_some() && request.may_follow_referral() => {}
                result => return result,
            }
        }
        let request = request.clone();
        let caller = caller.clone();
        self.on_costly_thread(move |memory| {
            followed.decide(&request, &|operation, resource| caller.allows(&image, operation, resource), 0, memory)
        })
        .await
    }

    /// Runs `work` on the blocking pool with a parsing memory grant, and repeats it with a larger grant if it runs out.
    async fn on_costly_thread<T: Send + 'static>(
        &self,
        work: impl Fn(&ParsingMemory) -> T + Send + Sync + 'static,
    ) -> T {
        let work = Arc::new(work);
        let mut grant = ParsingGrant::small();
        loop {
            // The job owns the permit and the grant, because it keeps running if the caller is cancelled.
            let threads = if grant.is_small() { &self.costly_jobs } else { &self.large_jobs };
            let permit = threads.clone().acquire_owned().await;
            let work = work.clone();
            let job = move || (grant.run(&*work), drop(permit)).0;
            let shortage = match self.parts.world.spawn_blocking(job).await {
                Ok(result) => return result,
                Err(shortage) => shortage,
            };
            grant = self.budget.grant(shortage).await;
        }
    }

    /// Has the leader of `_schemas` decide and commit a change, retrying across leader changes until the deadline.
    /// After an attempt with an unknown outcome, only a repeatable request is retried.
    async fn change(
        self: &Arc<Self>,
        call: &SchemaRegistryCall<'_>,
        request: &RegistryRequest,
    ) -> Result<String, RegistryError> {
        let world = &self.parts.world;
        let deadline = self.deadline();
        let mut backoff = Backoff::REQUEST;
        let mut open_attempt = None;
        loop {
            let attempt = match SchemaRegistryLeader::of(&self.parts.cache.image()) {
                None => match self.create_topic().await {
                    Ok(()) => Err(unavailable("its topic is being created")),
                    Err(error) => {
                        tracing::warn!(
                            event = "topic.not_created", recurring = "", grace_ms = 2_000, topic = SCHEMAS_TOPIC, %error,
                            remedy = "start enough brokers of this release, or remove offsets.topic.replication.factor",
                            "a topic cannot be created automatically"
                        );
                        Err(error)
                    }
                },
                Some(leader) if leader.broker == self.local => {
                    self.lead_change(leader, request.clone(), deadline).await
                }
                Some(leader) => self.forward(leader, call, request.is_repeatable()).await,
            };

            let error = match attempt {
                Err(error) if error.problem == Problem::OutcomeUnknown && request.is_repeatable() => {
                    open_attempt.insert(error).clone()
                }
                Err(error) if error.problem == Problem::Unavailable => error,
                other => return other,
            };
            if world.instant() + ATTEMPT_TIME_MIN >= deadline {
                return Err(open_attempt.unwrap_or(error));
            }
            world.back_off(&mut backoff).await;
        }
    }

    /// Creates `_schemas`. This happens only at the first change, so that until then a mirror, an adoption or a restore
    /// can supply the topic. It has the replication factor of `__consumer_offsets`.
    async fn create_topic(&self) -> Result<(), RegistryError> {
        let file = self.parts.live.file();
        let mut configs = vec![
            topic_config("cleanup.policy", "compact"),
            topic_config("max.message.bytes", odradek_registry::BODY_BYTES_MAX.to_string()),
            topic_config("unclean.leader.election.enable", "false"),
        ];
        configs.extend(internal_min_isr(file, &self.parts.cache.image(), SCHEMAS_TOPIC, &[]));
        let topic = CreatableTopic {
            name: SCHEMAS_TOPIC.into(),
            num_partitions: 1,
            replication_factor: internal_factor(file, &self.parts.cache.image(), SCHEMAS_TOPIC),
            configs,
            ..CreatableTopic::default()
        };

        if let Some(reason) = self.parts.topics.too_few_brokers(SCHEMAS_TOPIC) {
            return Err(unavailable(reason));
        }
        let created = self.parts.topics.create(None, vec![topic]).await.into_iter().try_for_each(|result| result);
        created.map_err(|error| unavailable(format_args!("{SCHEMAS_TOPIC} cannot be created: {}", error.message)))
    }

    fn deadline(&self) -> Instant {
        self.parts.world.instant() + REQUEST_TIMEOUT
    }

    /// Awaits `future`, or returns `None` if `deadline` passes first.
    async fn until<T>(&self, deadline: Instant, future: impl Future<Output = T>) -> Option<T> {
        let world = &self.parts.world;
        world.timeout(deadline.saturating_since(world.instant()), future).await.ok()
    }
}

fn unavailable(reason: impl std::fmt::Display) -> RegistryError {
    Problem::Unavailable.because(format!("{UNAVAILABLE}: {reason}"))
}

fn outcome_unknown(reason: impl std::fmt::Display) -> RegistryError {
    Problem::OutcomeUnknown.because(format!("The change may or may not take effect: {reason}"))
}
