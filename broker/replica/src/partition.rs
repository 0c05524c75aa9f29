//! One partition replica on this broker: its log, its role as leader or follower, and the requests that wait on it, all
//! behind one lock.
//!
//! **Invariant:** the lock is never held across an await, and no other partition's lock is taken under it. All changes
//! to the log and the role are made here, so there is one writer at a time. A small append runs in place, on the task
//! that received the records. The core makes the decisions ([`LeaderState`],
//! [`follower`](odradek_broker_core::partition::follower)). Requests to wake are returned as a [`Wake`], which the
//! caller normally fires after the lock is released.
//!
//! **Invariant:** threads that serve all clients take the lock, so no disk call under it may take long. Lookups by
//! timestamp, retention, compaction, index rebuilds, truncations and large batches run on the blocking pool, outside
//! the lock. The main disk calls that remain under the lock are:
//! - an append's own write, which exceeds [`LARGE_BYTES`] only for the broker's own batches and for fetched ones that
//!   could not be written ahead, and possibly a segment roll, which writes the last index entries and the producer
//!   state and creates the next segment's file (in a durable topic, the indexes are synced first);
//! - a fetch's lookup in pages that are in memory, and opening the file that the lookup leads to;
//! - the start of a flush, which writes pending index entries and opens the files to sync;
//! - renaming rebuilt indexes;
//! - the last two copy steps and the directory swap at the end of a move between log directories;
//! - a clean shutdown.
//!
//! This file defines [`Partition`] and its state. The operations are grouped by role, and each group imports only from
//! this file and from the groups listed before it:
//!
//! | Module | Contents |
//! | --- | --- |
//! | `state` | The parts of the state: role, config, lock, waiting requests. |
//! | `storage` | Work on the log in either role: lifecycle, flushes, truncation, retention, compaction, tiers. |
//! | `leader` | Appends, the ISR and the high watermark, DeleteRecords, handover. |
//! | `follower` | Replication from a leader or from a mirror's source. |
//! | `reads` | Fetch, ListOffsets and other lookups. |
//! | `reports` | Metrics, and reports for operators and the controller. |
//! | `transitions` | Changes of the role, as the metadata demands them. |

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use odradek_broker_core::partition::{IsrProposal, LeaderState, check_leader_epoch};
use odradek_broker_core::purgatory::OffsetWaiters;
use odradek_broker_storage::{CheckpointOffsets, Log, LogDir};
use odradek_common::time::Now;
use odradek_common::{
    BrokerEpoch, BrokerId, ErrorCode, LeaderEpoch, TopicIdPartition, TopicPartition, optional_assert,
};
use odradek_metadata::{Image, PartitionRegistration};
use parking_lot::{Condvar, Mutex};

use self::follower::mirror::PartitionMirror;
use self::follower::waiting_consumers::AwaitedAt;
use self::leader::handover::{AcknowledgedEnds, AppendPause};
use self::leader::interrupted_transactions::StoredOutcomes;
use self::reports::balancer::MoveCredit;
use self::state::flush_state::FlushState;
use self::state::log_end::LogEnd;
use self::state::passes::StateLock;
use self::state::role::Role;
use self::state::subscribers::{PartitionEvent, Subscribers};
use self::state::waiters::{DELETIONS_WAITING_MAX, PRODUCES_WAITING_MAX, ProduceWaiter, Wake, WokenFetches};
use self::storage::future_log::LogCopy;
use crate::cold_readers::ColdReaders;
use crate::requests::{CurrentLeader, PartitionError};
use crate::traffic::TopicTraffic;

mod follower;
mod leader;
mod reads;
mod reports;
mod state;
mod storage;
mod transitions;

pub(super) use odradek_broker_core::partition::mirrored::MirrorHold;

pub(super) use self::leader::appends::{Append, AppendOutcome, ProducePart, UnconfirmedRetry};
pub use self::leader::coordinators::ReadableOffsets;
pub(super) use self::leader::delete_records::RequestedStart;
pub(super) use self::reads::fetch::PartitionRead;
pub use self::reads::fetch_result::FetchResult;
pub use self::reads::oldest_unread::OldestUnread;
pub use self::reports::description::ReplicaDescription;
pub(super) use self::reports::description::ReplicaProblem;
pub(super) use self::reports::log_extent::{log_reach, reach};
pub(super) use self::reports::metrics::{LeaderSample, ReplicaSample};
pub(super) use self::reports::mirror_sample::MirrorSample;
pub(super) use self::state::config::{PartitionConfig, TieringConfig};
pub(super) use self::state::flush_state::FlushWaiter;
pub(super) use self::state::log_end::LARGE_BYTES;
pub(super) use self::state::passes::{PartitionPass, PassLists};
pub(super) use self::state::subscribers::{Notifications, Subscription};
pub(super) use self::state::upstream::{FetchPosition, FetchedFrom, FollowError, Following, LeaderBounds};
pub(super) use self::state::waiters::{DeleteWaiter, Join, LazyJoin, ProduceWaiterId};
pub(super) use self::storage::damage::ReplicaView;
pub(super) use self::storage::future_log::{CopyError, SwapOutcome};
pub(super) use self::storage::tiers::{LedTiers, RefusedFetch, RemoteRestart, RestartPoint};
pub(super) use self::storage::truncation::{MovedBack, Truncation};

/// The facts about the broker and the cluster that operations on a partition need.
#[derive(Clone, Copy)]
pub(super) struct PartitionContext<'a> {
    pub local: BrokerId,
    pub local_epoch: BrokerEpoch,
    pub image: &'a Image,
    pub now: Now,
    /// `replica.lag.time.max.ms`.
    pub lag_max: Duration,
}

/// The mutable state of a partition, under its lock.
///
/// State that ends with a role is kept in [`Role`]. Some fields here are used only by a leader, but must outlive its
/// role. The waiter lists keep their ID counters, so that a request from an earlier leadership cannot cancel a newer
/// waiter. `pause` and `stored_outcomes` may be set before this replica leads, and `acknowledged` is needed afterwards.
struct PartitionState {
    log: Option<Log>,
    role: Role,
    registration: Arc<PartitionRegistration>,
    config: Arc<PartitionConfig>,
    /// Produce requests that wait for the high watermark: those with `acks=all`, and during a handover `acks=1` too.
    produces: OffsetWaiters<ProduceWaiter, PRODUCES_WAITING_MAX>,
    /// Produce requests with `acks=1` in a topic with `flush.messages=1`, which wait for this replica's flush.
    flushes: OffsetWaiters<ProduceWaiter, PRODUCES_WAITING_MAX>,
    /// DeleteRecords requests, which wait for the low watermark.
    deletions: OffsetWaiters<DeleteWaiter, DELETIONS_WAITING_MAX>,
    subscribers: Subscribers,
    /// Tracks readers that lag far behind the log end. Allocated when the first such reader appears.
    cold_readers: Option<Box<ColdReaders>>,
    /// Bytes appended since this `Partition` was created. Waiting fetches compare it to find out how many new bytes
    /// they could read.
    appended_bytes: u64,
    /// True if a truncation could not write its checkpoints because the disk was full. Appends are refused until the
    /// checkpoints are written.
    checkpoint_owed: bool,
    /// The outcomes of open transactions, read from the object store before this replica becomes the leader.
    stored_outcomes: Option<Box<StoredOutcomes>>,
    mirror: Option<Box<PartitionMirror>>,
    /// Throttling credit, set while this replica sends or fetches records for a reassignment by the balancer.
    move_credit: Option<Box<MoveCredit>>,
    /// Pauses produce requests before a planned leader change.
    pause: Option<Box<AppendPause>>,
    /// True if records after the high watermark may have been acknowledged with `acks=1`, so that this replica may hold
    /// their only copy.
    may_be_sole_holder: bool,
    acknowledged: AcknowledgedEnds,
    /// The write or truncation, if any, that is changing the end of the log outside the lock.
    end: LogEnd,
}

/// The work that remains after a change, to be done outside the lock.
#[derive(Default)]
#[must_use]
pub(super) struct PartitionEffects {
    pub wake: Wake,
    pub proposal: Option<IsrProposal>,
    /// A flush is due, or a segment was closed.
    pub flush: bool,
    /// A flush is due after this delay, according to `flush.ms`.
    pub flush_within: Option<Duration>,
    /// Set by a read: a consumer has begun to wait at this follower, but the fetcher's in-flight request does not ask
    /// the leader for high watermark updates.
    pub is_newly_awaited: bool,
    /// Set when the role is assigned: the local log does not continue the records in the object store, or the new
    /// leader must first read transaction outcomes from there.
    pub is_behind_head: bool,
    /// Set by a fetch response or new metadata: the log start offset has moved and must be checkpointed.
    pub has_new_start: bool,
}

/// A partition's entries in the checkpoints of a log directory.
type SavedOffsets = (Arc<LogDir>, CheckpointOffsets);

/// A partition that this broker is a replica of.
pub(super) struct Partition {
    pub id: TopicIdPartition,
    pub name: TopicPartition,
    inner: StateLock,
    /// Signalled when a write or truncation that ran outside the lock has finished.
    end_is_free: Condvar,
    /// The future log: a copy that is being made in another log directory. Locked after `inner`.
    future: Mutex<Option<Box<LogCopy>>>,
    /// True if `future` holds a copy. Changed only with `future` locked.
    is_moving: AtomicBool,
    /// Whether a full backup of the log is being uploaded.
    is_backed_up_now: AtomicBool,
    /// This partition's entries in the log directory's checkpoint files. They have their own lock, so that the files
    /// can be written while the partition is locked. Locked after `inner`.
    saved: Mutex<Option<SavedOffsets>>,
    /// The checkpoint entries of a future log that is about to replace the current log.
    arriving: Mutex<Option<Box<SavedOffsets>>>,
    pub flushing: FlushState,
    /// True if the log was opened from its clean-shutdown summary and its files may not have been checked yet. Changed
    /// only with `inner` locked.
    may_be_unchecked: AtomicBool,
    /// True while a task rebuilds damaged indexes. A second rebuild would write the same files.
    is_reindexing: AtomicBool,
    /// True if the topic has a replication throttle or the balancer is moving the partition. Readable without the lock.
    is_throttled: AtomicBool,
    awaited_at: AwaitedAt,
    pub traffic: Arc<TopicTraffic>,
}

impl std::fmt::Debug for Partition {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Partition {} ({})", self.name, self.id.topic_id)
    }
}

impl Partition {
    /// Creates a partition whose log has yet to be opened.
    pub fn new(
        id: TopicIdPartition,
        name: TopicPartition,
        registration: Arc<PartitionRegistration>,
        config: Arc<PartitionConfig>,
        traffic: Arc<TopicTraffic>,
        image: &Image,
        lists: Arc<PassLists>,
    ) -> Self {
        let is_throttled = AtomicBool::new(config.has_throttle() || registration.balance_goal.is_some());
        let inner = PartitionState {
            log: None,
            role: Role::Opening,
            // A non-empty ELR means that the previous process may have led with fewer than `min.insync.replicas` in
            // sync.
            may_be_sole_holder: !registration.elr.is_empty(),
            registration,
            config,
            produces: OffsetWaiters::default(),
            flushes: OffsetWaiters::default(),
            deletions: OffsetWaiters::default(),
            subscribers: Subscribers::default(),
            cold_readers: None,
            appended_bytes: 0,
            checkpoint_owed: false,
            stored_outcomes: None,
            mirror: PartitionMirror::of(id.topic_id, image),
            move_credit: None,
            pause: None,
            acknowledged: AcknowledgedEnds::default(),
            end: LogEnd::Free,
        };
        Self {
            id,
            name,
            inner: StateLock::new(inner, id, lists),
            end_is_free: Condvar::new(),
            future: Mutex::new(None),
            is_moving: AtomicBool::new(false),
            is_backed_up_now: AtomicBool::new(false),
            saved: Mutex::new(None),
            arriving: Mutex::new(None),
            flushing: FlushState::default(),
            may_be_unchecked: AtomicBool::new(false),
            is_reindexing: AtomicBool::new(false),
            is_throttled,
            awaited_at: AwaitedAt::default(),
            traffic,
        }
    }
}

impl PartitionState {
    /// Notifies the subscribed readers of `event`, and returns the fetches to wake.
    fn notify(&mut self, event: PartitionEvent) -> WokenFetches {
        self.subscribers.notify(event, self.appended_bytes)
    }

    /// Notifies the subscribed readers of a change that wakes no fetch, because it adds no bytes and is not urgent.
    fn notify_quietly(&mut self) {
        let woken = self.notify(PartitionEvent::Quiet);
        optional_assert!(woken.is_empty(), "a fetch that has enough does not wait");
    }

    fn current_leader(&self) -> CurrentLeader {
        CurrentLeader { leader: self.registration.leader, epoch: self.registration.leader_epoch }
    }

    /// Returns the error for a request that this replica cannot serve in its current role.
    fn refusal(&self) -> PartitionError {
        match &self.role {
            Role::Offline(error) => PartitionError::clone(error),
            Role::Gone { is_moved: false, .. } => ErrorCode::UnknownTopicOrPartition.into(),
            Role::Opening => {
                PartitionError::new(ErrorCode::NotLeaderOrFollower, "the partition's log is being opened: try again")
            }
            Role::Leader(_) if self.is_truncating() => {
                PartitionError::new(ErrorCode::NotLeaderOrFollower, "the mirror is truncating the log: try again")
            }
            _ => PartitionError {
                current_leader: Some(self.current_leader()),
                ..PartitionError::new(ErrorCode::NotLeaderOrFollower, "another broker leads this partition")
            },
        }
    }

    /// Returns this replica's leader epoch, or an error if it neither leads nor follows, or the request names another
    /// epoch.
    fn fenced_epoch(&self, requested: LeaderEpoch) -> Result<LeaderEpoch, PartitionError> {
        let current = match &self.role {
            Role::Leader(leader) => leader.state.leader_epoch(),
            Role::Follower(follower) => follower.following.epoch,
            _ => return Err(self.refusal()),
        };
        let checked = check_leader_epoch(requested, current).map_err(|error| PartitionError {
            current_leader: Some(self.current_leader()),
            ..PartitionError::new(error.code(), error.to_string())
        });
        checked.map(|()| current)
    }

    /// Returns the leader's state and log, or an error if this replica does not lead in the `requested` epoch, or is
    /// truncating its log.
    fn leader(&self, requested: LeaderEpoch) -> Result<(&LeaderState, &Log), PartitionError> {
        self.fenced_epoch(requested)?;
        match (&self.role, &self.log) {
            (Role::Leader(leader), Some(log)) if !self.is_truncating() => Ok((&leader.state, log)),
            _ => Err(self.refusal()),
        }
    }
}
