//! The state that all decisions share, and the form of a decision.
//!
//! A decision reads the overlay: the committed image with every decision of this term that is still on its way through Raft. It
//! writes records into a [`Draft`] of the overlay, and the draft becomes the next overlay at once. So proposals are pipelined, and
//! each decision sees the ones before it. The shell proposes the records as one Raft entry and responds when [`Decision::offset`]
//! has been applied. When the controller loses its leadership, the overlay is dropped.
//!
//! Only the controller's decider task calls this. The operations are in the modules named after them, as further `impl Decider`
//! blocks.

use std::cell::OnceCell;
use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use odradek_common::api_error::ApiError;
use odradek_common::config::BalanceConfig;
use odradek_common::rng::Rng;
use odradek_common::time::{Instant, Now, Timestamp};
use odradek_common::{
    BrokerEpoch, BrokerId, ControllerId, ErrorCode, PartitionIndex, TopicIdPartition, optional_assert,
};
use odradek_metadata::balance::Goal;
use odradek_metadata::plan::{Takers, Usage};
use odradek_metadata::proto::{ForwardedOutcome, Record, record::Kind};
use odradek_metadata::{BrokerRegistration, Image, ResourceType};

use crate::access::Access;
use crate::balance::BalanceState;
use crate::damage::ReportedMarks;
use crate::elections::UNCLEAN_ELECTION_INTERVAL;
use crate::liveness::{FenceReason, Liveness};
use crate::losses::{HighWatermarks, IntactReplicas, LogEnds};
use crate::mutations::MutationQuotas;
use crate::replica_index::{ImagePartition, ReplicaIndex};
use crate::request_outcomes::RequestOutcomes;
use crate::room::FullDirectories;
use crate::settings::Settings;
use crate::tokens::TokenIndex;
use crate::topics::KeptTopicExpiry;

/// The limit of records in one request, so that a Raft entry stays within some MiB. A topic of 10,000 partitions fits, with its
/// configs.
pub const RECORDS_PER_REQUEST_MAX: usize = 10_240;

/// The time that brokers which start with the controller get to register.
const BROKERS_START_TIMEOUT: Duration = Duration::from_secs(10);

/// What a decision depends on beside its input and the metadata.
pub struct Context<'a> {
    pub now: Now,
    /// The metadata offset of the next proposal, which is the index of its Raft entry. The shell knows it in advance, because the
    /// proposals of one term are serial. It gives up its leadership if the entry gets another index.
    pub next_offset: i64,
    pub rng: &'a mut dyn Rng,
    /// The caller and its rights. The default is the controller itself.
    pub access: Access,
}

/// The result of one input.
#[derive(Debug)]
#[must_use = "the records have to be proposed: the overlay holds them already"]
pub struct Decision<R> {
    /// The records to propose as one entry. Empty: nothing changes.
    pub records: Vec<Record>,
    pub response: R,
    /// The offset that must be applied before the response is sent. Without records it is that of the last proposal, because the
    /// decision may depend on it.
    pub offset: i64,
    /// For the log and the metrics.
    pub events: Vec<Event>,
    /// The forwarded request that was decided, for the entry beside `records`.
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

/// A part of a decision that is logged for operators.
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
    /// An operator has unfenced it.
    FencingLifted {
        broker: BrokerId,
    },
    ControlledShutdown {
        broker: BrokerId,
    },
    /// Data may have been lost. An error.
    UncleanElection {
        topic: String,
        partition: PartitionIndex,
        leader: BrokerId,
    },
    /// The last known leader of a partition without ISR and ELR leads again.
    LastKnownLeaderElected {
        topic: String,
        partition: PartitionIndex,
        leader: BrokerId,
    },
    PartitionOffline {
        topic: String,
        partition: PartitionIndex,
    },
    /// Partitions stay offline although an eligible leader replica has returned, because only this broker has their last records.
    LastLeaderAwaited {
        broker: BrokerId,
        partitions: usize,
    },
    /// Leaders without room in their log directories were replaced.
    LeadersLeaveFullDirectories {
        partitions: usize,
    },
    /// Leaders whose replicas are marked as corrupt were replaced.
    LeadersLeaveCorruptReplicas {
        partitions: usize,
    },
    /// A broker's log lacks records that it had. An error.
    RecordsLost {
        topic: String,
        partition: PartitionIndex,
        broker: BrokerId,
    },
    /// The ledger has a new loss that nobody has acknowledged. An error.
    LossRecorded {
        topic: String,
        partition: PartitionIndex,
    },
    /// A second process wants the id of a broker.
    TwinRefused {
        broker: BrokerId,
        address: String,
    },
    /// A second process wants the id of a broker, and its directories were in use later than those with which that one started.
    NewerDirectoriesRefused {
        broker: BrokerId,
        address: String,
    },
    /// Its last replica has moved away, and it was unregistered.
    BrokerDecommissioned {
        broker: BrokerId,
    },
    /// The balancer has begun to move partitions.
    MovesBegun {
        goal: Goal,
        partitions: usize,
    },
    /// The balancer has taken new replicas back: their brokers are gone, closed or full, the lost replicas have returned, or repairs
    /// go first.
    MovesWithdrawn {
        partitions: usize,
    },
    /// This controller was suspended for this time, which does not count as silence of the brokers.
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
                write!(f, "{partitions} partition(s) get a new leader because their leader's log directory is full")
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

/// Takes all decisions of the active controller.
pub struct Decider {
    pub(crate) settings: Settings,
    pub(crate) overlay: Image,
    pub(crate) replicas: ReplicaIndex,
    pub(crate) liveness: Liveness,
    /// Until this time, brokers that started with this controller may not have registered yet.
    pub(crate) brokers_due: Instant,
    pub(crate) balance_due: Instant,
    /// The partition at which an unfinished balancing of the leaders continues.
    pub(crate) balance_from: Option<TopicIdPartition>,
    pub(crate) unclean_due: Instant,
    pub(crate) log_ends: LogEnds,
    intact: IntactReplicas,
    pub(crate) full: FullDirectories,
    /// The metadata offset at which every leader had room, or no other member of its ISR had.
    pub(crate) room_checked_at: Option<i64>,
    pub(crate) marks: ReportedMarks,
    pub(crate) request_outcomes: RequestOutcomes,
    pub(crate) mutations: MutationQuotas,
    /// The record levels of the other controllers, as far as they answered last.
    pub(crate) voter_levels: BTreeMap<ControllerId, i16>,
    pub(crate) token_index: TokenIndex,
    pub(crate) token_check_due: Instant,
    pub(crate) kept_expiry: KeptTopicExpiry,
    pub(crate) balancer: BalanceState,
    /// The offset of the first entry that waits for a handover.
    pub(crate) first_held: Option<i64>,
    /// The offset of this term's last change of a flush policy. A broker that had stopped by then has not followed it.
    pub(crate) flush_changed_offset: i64,
}

impl Decider {
    /// Starts a leadership on the applied metadata, which includes an entry of the own term. All clocks restart.
    pub fn new(settings: Settings, image: Image, now: Instant) -> Self {
        let liveness = Liveness::new(&settings, &image, now);
        let balance_due = now + settings.leader_imbalance_check_interval;
        let unclean_due = now + UNCLEAN_ELECTION_INTERVAL;
        let request_outcomes = RequestOutcomes::starting_after(image.offset());
        Self {
            mutations: MutationQuotas::new(settings.mutation_windows),
            voter_levels: BTreeMap::new(),
            token_index: TokenIndex::default(),
            token_check_due: now,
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
            flush_changed_offset: 0,
            unclean_due,
            log_ends: LogEnds::default(),
            intact: IntactReplicas::new(),
            full: FullDirectories::default(),
            room_checked_at: None,
            marks: ReportedMarks::default(),
            request_outcomes,
        }
    }

    /// With the outcomes of the requests that former leaders decided, as far as this controller has applied them.
    pub fn with_request_outcomes(self, request_outcomes: RequestOutcomes) -> Self {
        Self { request_outcomes, ..self }
    }

    /// The metadata with every decision of this term, committed or not. A response that depends on it must wait for its offset.
    pub fn image(&self) -> &Image {
        &self.overlay
    }

    pub fn settings(&self) -> &Settings {
        &self.settings
    }

    /// Whether no broker can take new partitions, and one is expected to soon: it has registered and is not silent, or this
    /// controller has only just become active.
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

    /// Notes an entry without records at `offset`: a leader's blank entry, or a change of the Raft membership.
    pub fn skip(&mut self, offset: i64) {
        self.overlay.set_offset(offset);
    }

    /// Notes the offset of the first entry that is not proposed yet, because it waits for a [handover](crate::handover).
    pub fn set_first_held(&mut self, offset: Option<i64>) {
        self.first_held = offset;
    }

    /// Replaces the overlay by the applied image, if that has caught up with it. Both are equal then, but each has its own copy of
    /// everything that has changed since they were last the same.
    pub fn share_image(&mut self, applied: Image) {
        if applied.offset() == self.overlay.offset() {
            self.overlay = applied;
        }
    }

    /// Takes a decision on a copy of the state, and keeps only its response.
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
            voter_levels: self.voter_levels.clone(),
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
            events: Vec::new(),
            offset: context.next_offset,
            time: context.now.wall,
            intact: self.intact.clone(),
            confirms_loss: false,
            rebooted: None,
            full: self.full.clone(),
            marks: self.marks.clone(),
            usage: self.balancer.reports.usage.clone(),
            high_watermarks: self.balancer.reports.high_watermarks.clone(),
            balance: self.settings.balance.clone(),
            takers: OnceCell::new(),
        }
    }

    /// The draft becomes the overlay.
    pub(crate) fn decide<R>(&mut self, mut draft: Draft, response: R) -> Decision<R> {
        if draft.end_outdated_reliefs(&self.overlay) {
            self.balancer.departures.clear();
        }
        if draft.changes_flush_policy(&self.overlay) {
            self.flush_changed_offset = draft.offset;
        }
        self.intact = draft.intact;
        if !draft.records.is_empty() {
            optional_assert!(draft.offset >= self.overlay.offset(), "the overlay's offset never falls");
            self.replicas.commit(draft.replicas, &draft.image);
            self.overlay = draft.image;
            self.overlay.set_offset(draft.offset);
        }
        let offset = self.overlay.offset();
        Decision { records: draft.records, response, offset, events: draft.events, forwarded: None }
    }

    /// A response without records. It still waits for the proposals that it may depend on.
    pub fn answer<R>(&self, response: R) -> Decision<R> {
        let offset = self.overlay.offset();
        Decision { records: Vec::new(), response, offset, events: Vec::new(), forwarded: None }
    }

    /// # Errors
    /// STALE_BROKER_EPOCH when the broker is not registered or has registered again since (Kafka's `checkBrokerEpoch`).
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

/// An image under change. Each record takes effect at once, so that the later steps of a decision see the earlier ones.
pub(crate) struct Draft {
    pub(crate) image: Image,
    pub(crate) replicas: ReplicaIndex,
    pub(crate) records: Vec<Record>,
    pub(crate) events: Vec<Event>,
    /// The offset of the entry with these records.
    pub(crate) offset: i64,
    pub(crate) time: Timestamp,
    pub(crate) intact: IntactReplicas,
    /// The caller has confirmed the losses of unclean elections in a preview.
    pub(crate) confirms_loss: bool,
    /// This broker registers with all that it had synced, and maybe with nothing else.
    pub(crate) rebooted: Option<BrokerId>,
    pub(crate) high_watermarks: HighWatermarks,
    /// The directories without room.
    pub(crate) full: FullDirectories,
    pub(crate) marks: ReportedMarks,
    pub(crate) usage: Usage,
    /// Without the dynamic configs.
    pub(crate) balance: BalanceConfig,
    /// Kept for all topics of a request, until a record changes the brokers.
    pub(crate) takers: OnceCell<Takers>,
}

impl Draft {
    /// # Panics
    /// If the record does not fit the image. Such a decision must never reach the log, because it would stop every controller.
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
        self.records.push(record);
    }

    /// The partitions of which the broker is a replica, by topic id and index.
    pub(crate) fn held(&self, broker: BrokerId) -> impl Iterator<Item = ImagePartition<'_>> {
        self.replicas.held(&self.image, broker)
    }

    pub(crate) fn event(&mut self, event: Event) {
        self.events.push(event);
    }
}
