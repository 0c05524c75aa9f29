//! The state that all controller decisions share, and the types of their input and result.
//!
//! A decision reads the *overlay*: the committed metadata image plus every decision of this term that Raft has not
//! committed yet. It writes records into a [`Draft`] of the overlay, which immediately becomes the new overlay.
//! Proposals are therefore pipelined, and each decision sees the earlier ones. The caller proposes the records as one
//! Raft entry, and responds once [`Decision::offset`] has been applied. The overlay is dropped when the controller
//! loses its leadership.
//!
//! Only the controller's main task calls [`Decider`]. Its operations are further `impl Decider` blocks in the modules
//! named after them.

use std::cell::OnceCell;
use std::fmt;
use std::time::Duration;

use odradek_common::api_error::ApiError;
use odradek_common::config::BalanceConfig;
use odradek_common::rng::Rng;
use odradek_common::time::{Instant, Now, Timestamp};
use odradek_common::{BrokerEpoch, BrokerId, ErrorCode, PartitionIndex, TopicIdPartition, optional_assert};
use odradek_metadata::balance::Goal;
use odradek_metadata::plan::{Takers, Usage};
use odradek_metadata::proto::{ForwardedOutcome, Record, record::Kind};
use odradek_metadata::{BrokerRegistration, Image, ResourceType};
use prost::Message as _;

use crate::access::Access;
use crate::balance::BalanceState;
use crate::damage::DamageReports;
use crate::elections::UNCLEAN_ELECTION_INTERVAL;
use crate::liveness::{FenceReason, Liveness};
use crate::mutations::MutationQuotas;
use crate::power_failure::PowerFailure;
use crate::replica_index::{ImagePartition, ReplicaIndex};
use crate::request_outcomes::RequestOutcomes;
use crate::room::FullDirectories;
use crate::settings::Settings;
use crate::tokens::TokenIndex;
use crate::topics::KeptTopicExpiry;
use crate::unclean_recovery::{HighWatermarks, IntactReplicas, LogEnds, restarted_elr_members};

/// The limit on the metadata records of a bulk request, such as CreateTopics. It keeps the Raft entry small. A topic
/// with 10,000 partitions and its configs fits.
pub const RECORDS_PER_REQUEST_MAX: usize = 10_240;

/// A bulk request takes on no further item once its records have this size. The item that crosses the limit is
/// completed, so the limit is well below that of a Raft message.
const BYTES_PER_REQUEST_MAX: usize = 16 * 1024 * 1024;

/// How long after becoming active a controller expects brokers that started at the same time to register.
const BROKERS_START_TIMEOUT: Duration = Duration::from_secs(10);

/// The environment of a decision: time, log position, randomness and the caller.
pub struct Context<'a> {
    pub now: Now,
    /// The metadata offset of the next proposal, which is the index of its Raft entry. It is known in advance because
    /// the proposals of one term are serial. The controller resigns if the entry gets a different index.
    pub next_offset: i64,
    pub rng: &'a mut dyn Rng,
    /// The caller and its rights. The default is the controller itself.
    pub access: Access,
}

/// The result of one operation: the records to propose, the response to send and the events to log.
#[derive(Debug)]
#[must_use = "the records have to be proposed: the overlay holds them already"]
pub struct Decision<R> {
    /// The records to propose as one Raft entry. May be empty.
    pub records: Vec<Record>,
    pub response: R,
    /// The offset that must be applied before the response is sent. For a decision without records, this is the offset
    /// of the last proposal, because the response may depend on uncommitted state.
    pub offset: i64,
    /// For the log and the metrics.
    pub events: Vec<Event>,
    /// The outcome of the forwarded request, if this decision is for one. It is stored in the Raft entry along with
    /// `records`.
    pub forwarded: Option<ForwardedOutcome>,
}

impl<R> Decision<R> {
    pub fn map<T>(self, f: impl FnOnce(R) -> T) -> Decision<T> {
        Decision {
            records: self.records,
            response: f(self.response),
            offset: self.offset,
            events: self.events,
            forwarded: self.forwarded,
        }
    }
}

/// Something that a decision has done or noticed, which is logged for operators.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    BrokerRegistered {
        broker: BrokerId,
        epoch: BrokerEpoch,
        unclean: bool,
    },
    BrokerUnfenced {
        broker: BrokerId,
    },
    BrokerFenced {
        broker: BrokerId,
        reason: FenceReason,
    },
    /// An operator has lifted their fencing. The broker is unfenced by a later heartbeat, once it has caught up.
    FencingLifted {
        broker: BrokerId,
    },
    ControlledShutdown {
        broker: BrokerId,
    },
    /// A replica that was not in sync was elected, so data may have been lost. Logged as an error.
    UncleanElection {
        topic: String,
        partition: PartitionIndex,
        leader: BrokerId,
    },
    /// A partition without ISR and ELR has elected its last known leader, or the replica with the longest log.
    LastKnownLeaderElected {
        topic: String,
        partition: PartitionIndex,
        leader: BrokerId,
    },
    PartitionOffline {
        topic: String,
        partition: PartitionIndex,
    },
    /// Partitions stay offline although an eligible leader replica has returned, because only this broker has their
    /// last records.
    LastLeaderAwaited {
        broker: BrokerId,
        partitions: usize,
    },
    /// Leadership was moved away from replicas whose brokers lack disk space or file descriptors.
    LeadersLeaveFullDirectories {
        partitions: usize,
    },
    /// A broker has left some ISRs without being fenced, because its replication there has stalled.
    BrokerLeavesIsrs {
        broker: BrokerId,
        partitions: usize,
        reason: FenceReason,
    },
    /// Leaders whose replicas are marked as corrupt were replaced.
    LeadersLeaveCorruptReplicas {
        partitions: usize,
    },
    /// A broker has reported that its log is missing records that it once had. Logged as an error.
    RecordsLost {
        topic: String,
        partition: PartitionIndex,
        broker: BrokerId,
    },
    /// An unacknowledged loss was added to the data loss ledger, or counted in its overflow entry. Logged as an error.
    LossRecorded {
        topic: String,
        partition: PartitionIndex,
    },
    /// A second process tried to register with the ID of an existing broker, and was rejected.
    TwinRefused {
        broker: BrokerId,
        address: String,
    },
    /// A second process with an existing broker's ID was rejected, although its directories were used more recently
    /// than those that the registered process started from.
    NewerDirectoriesRefused {
        broker: BrokerId,
        address: String,
    },
    /// The broker's last replica has moved away, and the broker was unregistered.
    BrokerDecommissioned {
        broker: BrokerId,
    },
    /// The balancer has begun to move partitions.
    MovesBegun {
        goal: Goal,
        partitions: usize,
    },
    /// The balancer has cancelled moves, because their targets are gone, closed or full, the lost replicas have
    /// returned, or repairs take priority.
    MovesWithdrawn {
        partitions: usize,
    },
    /// This controller's process was paused for `millis`. That time does not count towards the brokers' session
    /// timeouts.
    ControllerStalled {
        millis: u64,
    },
}

impl fmt::Display for Event {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::BrokerRegistered { broker, epoch, unclean: false } => {
                write!(f, "broker {broker} registered with epoch {epoch}")
            }
            Self::BrokerRegistered { broker, epoch, unclean: true } => {
                write!(f, "broker {broker} registered with epoch {epoch} after an unclean shutdown")
            }
            Self::BrokerUnfenced { broker } => write!(f, "broker {broker} has caught up and is unfenced"),
            Self::BrokerFenced { broker, reason } => write!(f, "broker {broker} is fenced: {reason}"),
            Self::FencingLifted { broker } => {
                write!(f, "broker {broker} is no longer fenced by an operator; it is unfenced once it has caught up")
            }
            Self::ControlledShutdown { broker } => {
                write!(f, "broker {broker} is shutting down; partition leadership moves to other brokers")
            }
            Self::UncleanElection { topic, partition, leader } => write!(
                f,
                "unclean election: broker {leader} leads {topic}-{partition} though it was not in sync; acknowledged \
                 records may be lost"
            ),
            Self::LastKnownLeaderElected { topic, partition, leader } => {
                write!(f, "the last known leader {leader} leads {topic}-{partition} again")
            }
            Self::PartitionOffline { topic, partition } => {
                write!(f, "{topic}-{partition} has no leader: no in-sync replica is available")
            }
            Self::LastLeaderAwaited { broker, partitions } => write!(
                f,
                "{partitions} partition(s) stay offline until broker {broker} returns, because only it has their last records \
                 with acks=1"
            ),
            Self::LeadersLeaveFullDirectories { partitions } => {
                write!(
                    f,
                    "{partitions} partition(s) get a new leader because theirs lacks disk space or file descriptors"
                )
            }
            Self::BrokerLeavesIsrs { broker, partitions, reason } => {
                write!(f, "broker {broker} leaves the ISR of {partitions} partition(s): {reason}")
            }
            Self::LeadersLeaveCorruptReplicas { partitions } => {
                write!(f, "{partitions} partition(s) get a new leader because their leader's replica is corrupt")
            }
            Self::RecordsLost { topic, partition, broker } => write!(
                f,
                "broker {broker} has lost records of {topic}-{partition}: it copies them from another replica, and leads only \
                 when no replica has more"
            ),
            Self::LossRecorded { topic, partition } => write!(f, "records of {topic}-{partition} are lost, or may be"),
            Self::TwinRefused { broker, address } => {
                write!(
                    f,
                    "broker {broker} has a twin: a second process with the same broker id, at {address}, is refused"
                )
            }
            Self::NewerDirectoriesRefused { broker, address } => write!(
                f,
                "broker {broker} may run on an outdated copy: a second process with the same broker id, at {address}, is \
                 refused, but its log directories were in use later than those from which the registered one started"
            ),
            Self::BrokerDecommissioned { broker } => {
                write!(f, "broker {broker} is decommissioned: it holds no replica any more and is unregistered")
            }
            Self::MovesBegun { goal, partitions } => {
                write!(f, "the balancer moves {partitions} partition(s) {}", goal.purpose())
            }
            Self::MovesWithdrawn { partitions } => write!(
                f,
                "the balancer cancels {partitions} move(s): their targets are gone, closed or full, the lost \
                 replicas have returned, or repairs go first"
            ),
            Self::ControllerStalled { millis } => {
                write!(f, "this controller was paused for {millis} ms; no broker is fenced for that time")
            }
        }
    }
}

/// The state machine that makes all decisions of the active controller.
pub struct Decider {
    pub(crate) settings: Settings,
    pub(crate) overlay: Image,
    pub(crate) replicas: ReplicaIndex,
    pub(crate) liveness: Liveness,
    /// Until this time, brokers that started with this controller may not have registered yet.
    pub(crate) brokers_due: Instant,
    pub(crate) balance_due: Instant,
    /// The partition at which an unfinished round of preferred leader elections continues.
    pub(crate) balance_from: Option<TopicIdPartition>,
    pub(crate) unclean_due: Instant,
    pub(crate) log_ends: LogEnds,
    intact: IntactReplicas,
    pub(crate) full: FullDirectories,
    /// The metadata offset at which it was last verified that no leader on a full disk could be replaced by an ISR
    /// member with free space.
    pub(crate) room_checked_at: Option<i64>,
    /// The metadata offset at which it was last verified that no partition has a replica to gain.
    pub(crate) fully_grown_at: Option<i64>,
    pub(crate) marks: DamageReports,
    pub(crate) request_outcomes: RequestOutcomes,
    pub(crate) mutations: MutationQuotas,
    pub(crate) token_index: TokenIndex,
    /// The time on which most brokers' clocks agreed at the last tick, if they did.
    pub(crate) cluster_time: Option<Now>,
    pub(crate) tokens_checked: Option<Now>,
    pub(crate) kept_expiry: KeptTopicExpiry,
    pub(crate) balancer: BalanceState,
    /// The offset of the first entry whose proposal is delayed by a leader handover.
    pub(crate) first_held: Option<i64>,
}

impl Decider {
    /// Creates the decider of a newly active controller from the applied metadata, which must include an entry of its
    /// own term. All timers start from `now`.
    pub fn new(settings: Settings, image: Image, now: Instant) -> Self {
        let liveness = Liveness::new(&settings, &image, now);
        let balance_due = now + settings.leader_imbalance_check_interval;
        let unclean_due = now + UNCLEAN_ELECTION_INTERVAL;
        let request_outcomes = RequestOutcomes::starting_after(image.offset());
        Self {
            intact: restarted_elr_members(&image, &settings),
            mutations: MutationQuotas::new(settings.mutation_windows),
            token_index: TokenIndex::default(),
            cluster_time: None,
            tokens_checked: None,
            brokers_due: now + BROKERS_START_TIMEOUT,
            kept_expiry: KeptTopicExpiry::default(),
            balancer: BalanceState::new(&image, now),
            first_held: None,
            settings,
            replicas: ReplicaIndex::of(&image),
            overlay: image,
            liveness,
            balance_due,
            balance_from: None,
            unclean_due,
            log_ends: LogEnds::default(),
            full: FullDirectories::default(),
            room_checked_at: None,
            fully_grown_at: None,
            marks: DamageReports::default(),
            request_outcomes,
        }
    }

    /// Adds the outcomes of requests that earlier active controllers decided, as far as this controller has applied
    /// them.
    pub fn with_request_outcomes(self, request_outcomes: RequestOutcomes) -> Self {
        Self { request_outcomes, ..self }
    }

    /// Returns the metadata including every decision of this term, committed or not. A response that depends on it must
    /// wait until its offset is applied.
    pub fn image(&self) -> &Image {
        &self.overlay
    }

    pub fn settings(&self) -> &Settings {
        &self.settings
    }

    /// Returns true if no broker is active yet, but one is expected soon: a registered broker is sending heartbeats, or
    /// this controller has only just become active. A broker that an operator has fenced is not expected.
    pub fn awaits_broker(&self, now: Instant) -> bool {
        let is_new = now < self.brokers_due;
        let is_expected = |broker: &BrokerRegistration| {
            let is_running = !broker.in_controlled_shutdown && !self.liveness.is_overdue(broker.id, now);
            !broker.fenced_by_operator && (is_new || is_running)
        };
        let image = &self.overlay;
        if image.brokers().next().is_none() {
            return is_new;
        }
        !image.brokers().any(|broker| broker.is_active()) && image.brokers().any(|broker| is_expected(broker))
    }

    /// Advances the overlay to an entry without records at `offset`, such as a leader's blank entry or a Raft
    /// membership change.
    pub fn skip(&mut self, offset: i64) {
        self.overlay.set_offset(offset);
    }

    /// Sets the offset of the first entry whose proposal is delayed by a [handover](crate::handover).
    pub fn set_first_held(&mut self, offset: Option<i64>) {
        self.first_held = offset;
    }

    /// Replaces the overlay with the applied image if both are at the same offset. This saves memory: they are equal,
    /// but each holds its own copy of everything that has changed since they were last shared.
    pub fn share_image(&mut self, applied: Image) {
        if applied.offset() == self.overlay.offset() {
            self.overlay = applied;
        }
    }

    /// Runs `decide` on a copy of the state, and returns only its response.
    pub fn dry_run<R>(&self, decide: impl FnOnce(&mut Self) -> Decision<R>) -> Decision<R> {
        let mut copy = Self {
            settings: self.settings.clone(),
            overlay: self.overlay.clone(),
            replicas: self.replicas.clone(),
            liveness: self.liveness.clone(),
            log_ends: self.log_ends.clone(),
            intact: self.intact.clone(),
            full: self.full.clone(),
            marks: self.marks.clone(),
            request_outcomes: RequestOutcomes::starting_after(self.overlay.offset()),
            mutations: self.mutations.clone(),
            token_index: TokenIndex::default(),
            kept_expiry: KeptTopicExpiry::default(),
            balancer: self.balancer.clone(),
            ..*self
        };
        self.answer(decide(&mut copy).response)
    }

    pub(crate) fn draft(&self, context: &Context<'_>) -> Draft {
        Draft {
            image: self.overlay.clone(),
            replicas: self.replicas.clone(),
            records: Vec::new(),
            bytes: 0,
            events: Vec::new(),
            offset: context.next_offset,
            time: context.now.wall,
            intact: self.intact.clone(),
            confirms_loss: false,
            power_failure: None,
            full: self.full.clone(),
            marks: self.marks.clone(),
            usage: self.balancer.reports.usage.clone(),
            high_watermarks: self.balancer.reports.high_watermarks.clone(),
            balance: self.settings.balance.clone(),
            takers: OnceCell::new(),
        }
    }

    /// Finishes a decision: makes `draft` the new overlay, and returns its records and events with `response`.
    pub(crate) fn decide<R>(&mut self, mut draft: Draft, response: R) -> Decision<R> {
        if draft.end_outdated_reliefs(&self.overlay) {
            self.balancer.departures.clear();
        }
        draft.record_flush_changes(&self.overlay);
        self.intact = draft.intact;
        self.balancer.reports.high_watermarks = draft.high_watermarks;
        if !draft.records.is_empty() {
            optional_assert!(draft.offset >= self.overlay.offset(), "the overlay's offset never falls");
            self.replicas.commit(draft.replicas, &draft.image);
            self.overlay = draft.image;
            self.overlay.set_offset(draft.offset);
        }
        let offset = self.overlay.offset();
        Decision { records: draft.records, response, offset, events: draft.events, forwarded: None }
    }

    /// Returns a decision without records. Its response still waits for the uncommitted proposals that it may depend
    /// on.
    pub fn answer<R>(&self, response: R) -> Decision<R> {
        let offset = self.overlay.offset();
        Decision { records: Vec::new(), response, offset, events: Vec::new(), forwarded: None }
    }

    /// Checks that `epoch` is the broker's current epoch, like Kafka's `checkBrokerEpoch`.
    ///
    /// # Errors
    /// STALE_BROKER_EPOCH if the broker is not registered, or has registered again since.
    pub(crate) fn check_broker_epoch(&self, id: BrokerId, epoch: BrokerEpoch) -> Result<(), ApiError> {
        let Some(broker) = self.overlay.broker(id) else {
            let message = format!("Broker {id} is not registered (any more): started again, it registers anew.");
            return Err(ApiError::new(ErrorCode::StaleBrokerEpoch, message));
        };
        if broker.epoch != epoch {
            let message = format!("Broker {id} is registered with epoch {}, not {epoch}.", broker.epoch);
            return Err(ApiError::new(ErrorCode::StaleBrokerEpoch, message));
        }
        Ok(())
    }
}

/// A working copy of the metadata for one decision. Each record is applied immediately, so that later steps of the
/// decision see the earlier ones.
pub(crate) struct Draft {
    pub(crate) image: Image,
    pub(crate) replicas: ReplicaIndex,
    pub(crate) records: Vec<Record>,
    /// The encoded size of `records`.
    bytes: usize,
    pub(crate) events: Vec<Event>,
    /// The metadata offset of the Raft entry that will hold `records`.
    pub(crate) offset: i64,
    pub(crate) time: Timestamp,
    pub(crate) intact: IntactReplicas,
    /// True if the operator has confirmed the data loss of unclean elections after a preview, so that their ledger
    /// entries start as acknowledged.
    pub(crate) confirms_loss: bool,
    /// Set while a broker registers after a power failure.
    pub(crate) power_failure: Option<PowerFailure>,
    pub(crate) high_watermarks: HighWatermarks,
    /// The log directories that are out of disk space.
    pub(crate) full: FullDirectories,
    pub(crate) marks: DamageReports,
    pub(crate) usage: Usage,
    /// The balancer's configuration from the controller's file, without dynamic overrides.
    pub(crate) balance: BalanceConfig,
    /// A cache of the brokers that can take new replicas. It is shared by all topics of a request, and cleared when a
    /// record changes the brokers.
    pub(crate) takers: OnceCell<Takers>,
}

impl Draft {
    /// Applies a record to the draft's image, and adds it to the records to propose.
    ///
    /// # Panics
    /// Panics if the record cannot be replayed. Such a record must never reach the log, because it would stop every
    /// controller.
    pub(crate) fn push(&mut self, kind: Kind) {
        self.replicas.note(&kind, &self.image);
        let changes_brokers = match &kind {
            Kind::Config(record) => ResourceType::from_code(record.resource_type) == Some(ResourceType::Broker),
            Kind::RegisterBroker(_)
            | Kind::UnregisterBroker(_)
            | Kind::BrokerRegistrationChange(_)
            | Kind::BalanceHold(_) => true,
            _ => false,
        };
        if changes_brokers {
            self.takers.take();
        }
        let record = Record { kind: Some(kind) };
        if let Err(error) = self.image.replay(&record, self.offset) {
            panic!("a decision wrote a record that does not fit the metadata: {error}: {record:?}");
        }
        self.bytes += record.encoded_len();
        self.records.push(record);
    }

    /// Returns true if the Raft entry can take a further item with this many records.
    pub(crate) fn has_room_for(&self, records: usize) -> bool {
        self.records.len() + records <= RECORDS_PER_REQUEST_MAX && self.bytes < BYTES_PER_REQUEST_MAX
    }

    /// Returns the partitions that have a replica on the broker, ordered by topic ID and index.
    pub(crate) fn held(&self, broker: BrokerId) -> impl Iterator<Item = ImagePartition<'_>> {
        self.replicas.held(&self.image, broker)
    }

    pub(crate) fn event(&mut self, event: Event) {
        self.events.push(event);
    }
}
