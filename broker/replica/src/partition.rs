//! One partition of this broker behind one lock: its log, its role as leader or follower, and the requests that wait on
//! it.
//!
//! **Invariant:** the lock is never held across an await, and no other partition's lock is taken under it. All changes
//! of the log and the role are made here, so there is one writer at a time; appends happen in place, on the task that
//! brought the records. The core decides ([`LeaderState`], [`follower`]); requests to wake are returned as a [`Wake`],
//! fired after the lock is released.
//!
//! **Invariant:** threads that serve everybody take the lock, so no call to the disk under it may take long. Look-ups
//! by time, retention, compaction, index rebuilds, truncations and large batches run on the disk pool beside it. Under
//! the lock remain:
//! - an append's own write of at most [`LARGE_BYTES`], at most with a roll of the segment: its last index entries and
//!   the state of producers are written, and the next segment's file is made (in a durable topic the indexes are synced
//!   first);
//! - look-ups of fetches in pages that are in memory, and the opening of the file that they lead to;
//! - a flush's beginning, which writes waiting index entries and opens what is to be synced;
//! - new names for rebuilt indexes; the last two pieces and the change of directories at the end of a move; a clean
//!   shutdown.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use odradek_broker_core::partition::follower::{self, Divergence};
pub(super) use odradek_broker_core::partition::mirrored::MirrorHold;
use odradek_broker_core::partition::{
    Effects, EpochEnd, FollowerFetch, FollowerFetchError, Isolation, IsrCommitted, IsrProposal, LeaderState, LogEnds,
    Reader, check_leader_epoch,
};
use odradek_broker_core::purgatory::OffsetWaiters;
use odradek_broker_core::reconcile::{CutReason, CutRefusal, StartEvidence, StoreEvidence, Upstream};
use odradek_broker_storage::{
    ActiveProducer, AppendOrigin, CheckpointOffsets, EpochEndOffset, FlushJob, Log, LogConfig, LogDir, LogError,
    PartitionCheckpoint, ReadOutcome, ReadSlice, Room, StorageError,
};
use odradek_common::seeded_bugs::{Bug, active};
use odradek_common::time::{Instant, Now, Timestamp};
use odradek_common::{
    BrokerEpoch, BrokerId, ErrorCode, LeaderEpoch, Offset, PartitionEpoch, TopicIdPartition, TopicPartition,
    optional_assert,
};
use odradek_metadata::{Image, PartitionRegistration};
use parking_lot::{Condvar, Mutex};
use tokio::sync::watch;

use self::awaited::AwaitedAt;
use self::flush_state::FlushState;
use self::passes::{StateGuard, StateLock};
use self::subscribers::{PartitionEvent, Subscribers, Subscription};
use self::waiting::{
    DELETIONS_WAITING_MAX, DeleteWaiter, LazyJoin, PRODUCES_WAITING_MAX, ProduceWaiter, ProduceWaiterId, Wake,
};
use super::cold_readers::{self, ColdReaders, ColdStream};
use super::requests::{
    AnswerRoom, AppendResult, CurrentLeader, DeletedRecords, FetchEntry, FetchParams, FileRange, ListedOffset,
    PartitionError, timestamp,
};
use super::throttle::Throttled;
use super::traffic::{TopicCount, TopicTraffic};

mod appending;
mod awaited;
mod balanced;
mod checkpoints;
mod cleaning;
mod configs;
mod coordinated;
mod damage;
mod description;
mod fetch_result;
pub(super) mod flush_state;
mod flushing;
mod following;
mod handover;
mod leading;
mod life;
mod log_end;
mod lookups;
mod mirror_sample;
mod mirroring;
mod moving;
mod passes;
mod reaching;
mod reading;
mod reopening;
mod restored;
mod retention;
mod sampling;
pub(super) mod subscribers;
mod tiering;
mod truncating;
mod unchecked;
mod unread;
pub(super) mod waiting;

use appending::check_room;
pub(super) use appending::{Append, AppendOutcome, LARGE_BYTES, NoRoom, ProducePart, UnconfirmedRetry};
pub(super) use configs::PartitionConfig;
pub use coordinated::ReadableOffsets;
pub(super) use damage::ReplicaView;
pub use description::ReplicaDescription;
pub(super) use description::ReplicaProblem;
pub use fetch_result::FetchResult;
use flushing::flush_within;
pub(super) use following::{FetchPosition, FetchedFrom, FollowError, Following, LeaderBounds};
use following::{FollowerState, position};
use log_end::LogEnd;
pub(super) use mirror_sample::MirrorSample;
use mirroring::PartitionMirror;
pub(super) use moving::{CopyError, SwapOutcome};
pub(super) use passes::{PartitionPass, PassLists};
pub(super) use reaching::{log_reach, reach};
pub(super) use reading::PartitionRead;
pub(super) use sampling::{LeaderSample, ReplicaSample};
pub(super) use tiering::{LedTiers, RefusedFetch, RemoteRestart, RestartPoint, TieringConfig};
pub(super) use truncating::{Cut, MovedBack};
use truncating::{apply_plan, cut_future, move_start};
pub use unread::OldestUnread;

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

enum Role {
    /// The log is being opened. The metadata is applied when it is open.
    Opening,
    Leader(Box<LeaderState>),
    Follower(FollowerState),
    /// The log cannot be used: its directory is offline or was full when it was to be opened, or it is damaged.
    Offline(Box<PartitionError>),
    /// Deleted, or, with `is_moved`, no longer assigned to this broker.
    Gone {
        is_moved: bool,
        /// A record that this broker has replayed says so, and no mere snapshot.
        is_replayed: bool,
    },
}

impl Role {
    fn offline(reason: impl Into<String>) -> Self {
        Self::Offline(Box::new(PartitionError::new(ErrorCode::KafkaStorageError, reason)))
    }
}

/// The mutable state of a partition, under its lock.
struct PartitionState {
    log: Option<Log>,
    role: Role,
    registration: Arc<PartitionRegistration>,
    config: Arc<PartitionConfig>,
    /// Produces with acks=all, which wait for the high watermark.
    produces: OffsetWaiters<ProduceWaiter, PRODUCES_WAITING_MAX>,
    /// Produces with acks=1 in a durable topic, which wait for this replica's flushed end.
    flushes: OffsetWaiters<ProduceWaiter, PRODUCES_WAITING_MAX>,
    deletions: OffsetWaiters<DeleteWaiter, DELETIONS_WAITING_MAX>,
    subscribers: Subscribers,
    /// Readers far behind the log's end; created with the first one.
    cold_readers: Option<Box<ColdReaders>>,
    /// Bytes appended since the start of the process, by which fetches count.
    appended_bytes: u64,
    /// The high watermark for the coordinator of this partition, while this replica leads.
    commits: Option<watch::Sender<Offset>>,
    /// The disk was full when a truncation had to write the recovery points. Nothing is appended before they are
    /// written.
    checkpoint_owed: bool,
    /// Set while a new leader of a restored or promoted topic has not yet aborted the transactions from before this epoch, and
    /// those of the source. Nothing else is appended meanwhile.
    restored_epoch: Option<LeaderEpoch>,
    /// Set while the log of a new leader has open transactions whose outcomes the store has told.
    stored_outcomes: Option<Box<restored::StoredOutcomes>>,
    mirror: Option<Box<PartitionMirror>>,
    /// Set while this replica sends or fetches for a move of the balancer.
    move_credit: Option<Box<balanced::MoveCredit>>,
    /// Set before a planned change of leaders.
    pause: Option<Box<handover::AppendPause>>,
    /// The records after the high watermark may have been acknowledged with `acks=1`.
    may_be_sole_holder: bool,
    acknowledged: handover::AcknowledgedEnds,
    /// A change of the log's end without the lock.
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
    /// A flush is due after this time, by `flush.ms`.
    pub flush_within: Option<Duration>,
    /// After a read: a consumer has begun to wait at this follower, and the fetcher's open poll does not ask for it.
    pub is_newly_awaited: bool,
    /// After new metadata: the log does not continue the records in the store.
    pub is_behind_head: bool,
    /// After a response of the leader: the log's start has moved, and is to be stored.
    pub has_new_start: bool,
}

/// A partition's entries in the checkpoints of a log directory.
type SavedOffsets = (Arc<LogDir>, CheckpointOffsets);

/// A partition that this broker is a replica of.
pub(super) struct Partition {
    pub id: TopicIdPartition,
    pub name: TopicPartition,
    inner: StateLock,
    end_is_free: Condvar,
    /// The copy that is being made in another log directory. Locked after `inner`.
    future: Mutex<Option<Box<moving::LogCopy>>>,
    /// Whether there is a copy. Changed with `future` locked.
    is_moving: AtomicBool,
    /// Whether a full backup of the log is being uploaded.
    is_backed_up_now: AtomicBool,
    /// Its entries in the log directory's checkpoints, kept apart so that these can be written while a partition is
    /// locked. Locked after `inner`.
    saved: Mutex<Option<SavedOffsets>>,
    /// The entries of a copy that is about to replace the log.
    arriving: Mutex<Option<Box<SavedOffsets>>>,
    pub flushing: FlushState,
    /// `false`: the log's files need no check. Changed with `inner` locked.
    may_be_unchecked: AtomicBool,
    /// Whether somebody is making damaged indexes anew. Two would write the same files.
    is_reindexing: AtomicBool,
    /// Whether any throttle is configured here or the balancer moves the partition, readable without the lock.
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
    /// A partition whose log is yet to be opened.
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
            // The last process may have led below `min.insync.replicas`.
            may_be_sole_holder: !registration.elr.is_empty(),
            registration,
            config,
            produces: OffsetWaiters::default(),
            flushes: OffsetWaiters::default(),
            deletions: OffsetWaiters::default(),
            subscribers: Subscribers::default(),
            cold_readers: None,
            appended_bytes: 0,
            commits: None,
            checkpoint_owed: false,
            restored_epoch: None,
            stored_outcomes: None,
            mirror: PartitionMirror::of(id.topic_id, image),
            move_credit: None,
            pause: None,
            acknowledged: handover::AcknowledgedEnds::default(),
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
    /// Notifies the readers. Returns the fetches to wake.
    fn notify(&mut self, event: PartitionEvent) -> waiting::WokenFetches {
        self.subscribers.notify(event, self.appended_bytes)
    }

    /// An event that wakes no fetch: it neither adds bytes nor is reported at once.
    fn notify_quietly(&mut self) {
        let woken = self.notify(PartitionEvent::Quiet);
        optional_assert!(woken.is_empty(), "a fetch that has enough does not wait");
    }

    fn current_leader(&self) -> CurrentLeader {
        CurrentLeader { leader: self.registration.leader, epoch: self.registration.leader_epoch }
    }

    /// Why this replica does not serve as a leader.
    fn refusal(&self) -> PartitionError {
        match &self.role {
            Role::Offline(error) => PartitionError::clone(error),
            Role::Gone { is_moved: false, .. } => ErrorCode::UnknownTopicOrPartition.into(),
            Role::Opening => {
                PartitionError::new(ErrorCode::NotLeaderOrFollower, "the partition's log is being opened: try again")
            }
            Role::Leader(_) if self.is_being_cut() => {
                PartitionError::new(ErrorCode::NotLeaderOrFollower, "the mirror is truncating the log: try again")
            }
            _ => PartitionError {
                current_leader: Some(self.current_leader()),
                ..PartitionError::new(ErrorCode::NotLeaderOrFollower, "another broker leads this partition")
            },
        }
    }

    /// The leader epoch of this replica, if it is the one that a request names.
    fn fenced_epoch(&self, requested: LeaderEpoch) -> Result<LeaderEpoch, PartitionError> {
        let current = match &self.role {
            Role::Leader(leader) => leader.leader_epoch(),
            Role::Follower(follower) => follower.following.epoch,
            _ => return Err(self.refusal()),
        };
        let checked = check_leader_epoch(requested, current).map_err(|error| PartitionError {
            current_leader: Some(self.current_leader()),
            ..PartitionError::new(error.code(), error.to_string())
        });
        checked.map(|()| current)
    }

    /// The leader's state and log, fenced by the epoch that a request names.
    fn leader(&self, requested: LeaderEpoch) -> Result<(&LeaderState, &Log), PartitionError> {
        self.fenced_epoch(requested)?;
        match (&self.role, &self.log) {
            (Role::Leader(leader), Some(log)) if !self.is_being_cut() => Ok((leader, log)),
            _ => Err(self.refusal()),
        }
    }
}
