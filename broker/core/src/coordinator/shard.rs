//! The contract between a coordinator's decisions and the [`Runtime`](super::Runtime).

use std::time::Duration;

use bytes::Bytes;
use odradek_common::config::BrokerConfig;
use odradek_common::rng::Rng;
use odradek_common::time::{Now, Timestamp};
use odradek_common::{
    ErrorCode, Offset, ProducerEpoch, ProducerId, TransactionDecision, VerificationGuard, optional_assert,
};
use odradek_wire::{DecodeError, EncodeError};

use super::events::{CoordinatorEvent, EventCounts};
use super::late_requests::RetryKey;

/// Identifies a request until its reply. The caller chooses the number and never reuses it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Ticket(pub u64);

/// Key and value as stored in the log. A record without a value is a tombstone.
pub type EncodedRecord = (Bytes, Option<Bytes>);

/// Why a record is skipped while a coordinator loads. In the log message, the text follows the number of such records.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum SkipReason {
    #[error("records without a key")]
    NoKey,
    #[error("records whose key is too short")]
    ShortKey,
    #[error("records of the unknown type {0}")]
    UnknownType(i16),
    #[error("records of the unknown transaction state {0}")]
    UnknownTransactionState(i8),
    #[error("corrupt records of type {kind}: {error}")]
    DamagedGroup { kind: i16, error: DecodeError },
    #[error("corrupt records: {0}")]
    Damaged(#[from] DecodeError),
}

/// Offset, time and transaction of a replayed record.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Origin {
    pub offset: Offset,
    /// The record's timestamp. It is stored in the log, so every leader that loads the record sees the same value.
    pub written: Timestamp,
    /// The producer, if the record is transactional. Such a record takes effect only when its transaction commits.
    pub producer: Option<ProducerId>,
    /// The epoch of `producer`.
    pub producer_epoch: ProducerEpoch,
}

/// Outcome of appending a turn's records.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum AppendOutcome {
    Committed,
    /// The records are in the log and part of the state, but were not committed in time, so the client receives this
    /// error. They can still be committed and loaded by the next leader, so the shard must not undo them in memory
    /// alone.
    Late(ErrorCode),
    /// The records are not in the log. If they were split into several batches, some of those may be.
    Refused(ErrorCode),
}

impl AppendOutcome {
    /// Returns the result that the client receives.
    pub fn result(self) -> Result<(), ErrorCode> {
        match self {
            Self::Committed => Ok(()),
            Self::Late(error) | Self::Refused(error) => Err(error),
        }
    }
}

/// The state and the decisions of one partition of a coordinator's topic.
pub trait Shard {
    /// A decoded record of the topic.
    type Record;
    /// A request that may change state.
    type Request;
    /// A read-only request, which does not wait for a commit.
    type Query;
    type Response;
    /// Identifies a timer.
    type Timer: Ord + Clone;
    /// A continuation: the shard passes it to [`Turn::then`], and gets it back with the outcome of that turn's append.
    type Pending;
    /// Work for other parts of the broker.
    type Effect;

    /// Whether a record supersedes all earlier ones of its key, so that a load may skip those.
    const IS_COMPACTED: bool = true;

    fn encode(record: &Self::Record) -> Result<EncodedRecord, EncodeError>;

    fn decode(key: Option<Bytes>, value: Option<Bytes>) -> Result<Self::Record, SkipReason>;

    /// Sets whether the wall clock is suspected to be wrong ([`crate::deletion_clock`]). While it is, the periodic
    /// expiry of offsets, groups and transactional IDs is skipped.
    fn set_clock_doubted(&mut self, _is_doubted: bool) {}

    /// Takes the time after which unused state expires from the broker's current configs. It changes while the broker
    /// runs, because it is the longest among all brokers.
    fn set_expiry(&mut self, _config: &BrokerConfig) {}

    /// Returns true if clients act irrevocably on this response although no record was written for it. A coordinator
    /// that was replaced without noticing must not send such a response, so [`Runtime::confirm`] checks the leadership
    /// first.
    ///
    /// [`Runtime::confirm`]: super::Runtime::confirm
    fn is_final(answer: &Result<Self::Response, ErrorCode>) -> bool;

    /// Returns the error that a client receives instead of `answer` if the log refuses its records with `append`.
    fn append_error(_answer: &Result<Self::Response, ErrorCode>, append: ErrorCode) -> ErrorCode {
        response_error(append)
    }

    /// Returns a key that a request shares with its retries, to detect delayed duplicates by their connection. A
    /// request without a key is not checked.
    fn retry_key(_request: &Self::Request) -> Option<RetryKey> {
        None
    }

    /// Returns true if a request that has a [`Shard::retry_key`] would do harm in the current state, were it a delayed
    /// duplicate.
    fn is_harmful_if_late(&self, _request: &Self::Request) -> bool {
        true
    }

    /// Returns a no-op record, which has no effect on any reader of the log.
    fn blank(&self) -> Self::Record;

    /// Handles a request. The shard replies to the ticket in this turn, or keeps it and replies in a later one.
    fn handle(&mut self, ticket: Ticket, request: Self::Request, turn: &mut ShardTurn<'_, Self>);

    /// Answers a read-only request at once. The state that it reads may be uncommitted, unless the shard keeps it in a
    /// [`TimelineMap`](super::TimelineMap).
    fn query(&self, query: Self::Query, now: Now) -> Self::Response;

    /// Applies a record from the log. Must accept any content.
    fn replay(&mut self, origin: Origin, record: Self::Record);

    /// Ends a transaction: its records take effect, or are discarded.
    fn replay_marker(&mut self, offset: Offset, producer: ProducerId, is_commit: bool);

    /// Runs after the whole log was replayed and before the first request. Sessions start here.
    fn on_loaded(&mut self, turn: &mut ShardTurn<'_, Self>);

    /// Handles a due timer. If the append of this turn fails, the timer fires again soon, unless the turn has
    /// rescheduled it.
    fn on_timer(&mut self, timer: Self::Timer, turn: &mut ShardTurn<'_, Self>);

    /// Receives the value that a turn passed to [`Turn::then`], with the outcome of appending that turn's records.
    fn on_appended(&mut self, pending: Self::Pending, outcome: AppendOutcome, turn: &mut ShardTurn<'_, Self>);

    /// Notifies the shard that all records below `offset` are committed.
    fn on_committed(&mut self, offset: Offset);

    /// Returns the effects since the last call; the runtime's owner calls this after every step. An effect that cannot
    /// be undone, such as sending markers, must depend on committed state only.
    fn take_effects(&mut self) -> Vec<Self::Effect>;
}

/// A batch for the log.
#[derive(Clone, Debug)]
pub struct Append {
    pub batch: Bytes,
    pub records: usize,
    pub kind: AppendKind,
}

/// The kind of a batch, which determines the checks that the log performs on it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum AppendKind {
    Records,
    /// Transactional records, with the guard under which their transaction was verified (KIP-890).
    Verified(VerificationGuard),
    /// A transaction marker. `bumped` is true in transaction protocol 2, which bumps the producer epoch for each
    /// marker. If the log recognises a duplicate by its `decision`, it returns an earlier offset and appends nothing.
    Marker {
        bumped: bool,
        decision: Option<TransactionDecision>,
    },
}

/// The transaction that a turn's records belong to.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct InTransaction {
    pub producer: ProducerId,
    pub epoch: ProducerEpoch,
    /// The guard from verifying the transaction (KIP-890), or `None` if the transaction is already open in this log or
    /// verification is disabled.
    pub guard: Option<VerificationGuard>,
}

/// The log of a shard. Appends run synchronously, as the leader of the shard's epoch.
pub trait CoordinatorLog {
    /// Appends a batch and returns the offset of its first record. On an error, nothing was appended.
    fn append(&mut self, append: Append) -> Result<Offset, ErrorCode>;

    /// Returns the current maximum batch size (the smaller of `max.message.bytes` and `segment.bytes`).
    fn batch_bytes_max(&self) -> usize {
        usize::MAX
    }
}

/// The [`Turn`] type of the shard `S`. The group shard's components spell out the type parameters instead, so that they
/// do not depend on the shard's type.
pub type ShardTurn<'a, S> =
    Turn<'a, <S as Shard>::Record, <S as Shard>::Response, <S as Shard>::Timer, <S as Shard>::Pending>;

/// Consecutive records of a turn that share the same append options. Most turns have only one section.
pub(super) struct TurnSection<Record> {
    pub records: Vec<Record>,
    pub is_divisible: bool,
    pub transaction: Option<InTransaction>,
}

impl<Record> Default for TurnSection<Record> {
    fn default() -> Self {
        Self { records: Vec::new(), is_divisible: false, transaction: None }
    }
}

/// One step of a shard: the time and randomness that it may use, and the records, replies and timers that it produces.
pub struct Turn<'a, Record, Response, Timer, Pending> {
    pub now: Now,
    pub rng: &'a mut dyn Rng,
    /// The sections that [`Turn::seal`] has closed. They are appended before `section`.
    pub(super) sealed: Vec<TurnSection<Record>>,
    pub(super) section: TurnSection<Record>,
    pub(super) replies: Vec<(Ticket, Result<Response, ErrorCode>)>,
    pub(super) immediate: Vec<(Ticket, Result<Response, ErrorCode>)>,
    pub(super) timers: Vec<(Timer, Option<Duration>)>,
    pub(super) pending: Option<Pending>,
    pub(super) notes: Vec<CoordinatorNote>,
    pub(super) events: EventCounts,
}

impl<'a, Record, Response, Timer, Pending> Turn<'a, Record, Response, Timer, Pending> {
    pub(super) fn new(now: Now, rng: &'a mut dyn Rng) -> Self {
        Self {
            now,
            rng,
            sealed: Vec::new(),
            section: TurnSection::default(),
            replies: Vec::new(),
            immediate: Vec::new(),
            timers: Vec::new(),
            pending: None,
            notes: Vec::new(),
            events: EventCounts::default(),
        }
    }

    /// Logs an action and its reason for the operator, unless the append of the turn's records fails.
    pub fn note(&mut self, text: String) {
        self.notes.push(CoordinatorNote { group: None, text });
    }

    /// Logs a line like [`Turn::note`], attributed to one group.
    pub fn note_of_group(&mut self, group: &str, text: String) {
        self.notes.push(CoordinatorNote { group: Some(group.to_owned()), text });
    }

    /// Counts an event for metrics, unless the append of the turn's records fails.
    pub fn count(&mut self, event: CoordinatorEvent) {
        self.events.0[event as usize] += 1;
    }

    pub fn wall(&self) -> Timestamp {
        self.now.wall
    }

    /// Appends a record. The records of a section form one batch, which is stored as a whole or not at all, unless the
    /// section is [divisible](Turn::divisible).
    pub fn record(&mut self, record: Record) {
        self.section.records.push(record);
    }

    /// Allows the records of the current section to be split into several batches, if they may not fit into one.
    pub fn divisible(&mut self) {
        self.section.is_divisible = true;
    }

    /// Appends the records of the current section as part of a transaction.
    pub fn transactional(&mut self, transaction: InTransaction) {
        self.section.transaction = Some(transaction);
    }

    /// Closes the current section of records. Later records go into a new batch, which is neither divisible nor
    /// transactional unless the shard requests that again. The new batch is appended only if all earlier ones were.
    pub fn seal(&mut self) {
        self.sealed.push(std::mem::take(&mut self.section));
    }

    /// Replies once all records so far, including this turn's, are committed.
    pub fn reply(&mut self, ticket: Ticket, response: Response) {
        self.replies.push((ticket, Ok(response)));
    }

    /// Replies with an error once all records so far are committed, because the error may depend on uncommitted state.
    pub fn refuse(&mut self, ticket: Ticket, error: ErrorCode) {
        self.replies.push((ticket, Err(error)));
    }

    /// Replies at once. Only for replies that do not depend on records.
    pub fn reply_now(&mut self, ticket: Ticket, response: Response) {
        self.immediate.push((ticket, Ok(response)));
    }

    pub fn schedule(&mut self, timer: Timer, after: Duration) {
        self.timers.push((timer, Some(after)));
    }

    /// Cancels a timer, unless the append of the turn's records fails.
    pub fn cancel(&mut self, timer: Timer) {
        self.timers.push((timer, None));
    }

    /// Arranges for [`Shard::on_appended`] to receive `pending` with the outcome of this turn's append. Call this at
    /// most once per turn.
    pub fn then(&mut self, pending: Pending) {
        optional_assert!(self.pending.is_none(), "a turn has one outcome");
        self.pending = Some(pending);
    }
}

/// Translates a failed append into the error for the coordinator's client (Kafka's
/// `CoordinatorOperationExceptionHelper`).
pub fn response_error(append: ErrorCode) -> ErrorCode {
    match append {
        ErrorCode::UnknownTopicOrPartition
        | ErrorCode::UnknownTopicId
        | ErrorCode::NotEnoughReplicas
        | ErrorCode::NotEnoughReplicasAfterAppend
        | ErrorCode::RequestTimedOut => ErrorCode::CoordinatorNotAvailable,
        ErrorCode::NotLeaderOrFollower
        | ErrorCode::FencedLeaderEpoch
        | ErrorCode::UnknownLeaderEpoch
        | ErrorCode::KafkaStorageError => ErrorCode::NotCoordinator,
        ErrorCode::MessageTooLarge | ErrorCode::RecordListTooLarge | ErrorCode::InvalidFetchSize => {
            ErrorCode::UnknownServerError
        }
        other => other,
    }
}

/// A message for the broker's log. Both fields may contain untrusted text from a client.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CoordinatorNote {
    pub group: Option<String>,
    pub text: String,
}

impl std::fmt::Display for CoordinatorNote {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match &self.group {
            Some(group) => write!(f, "group {group}: {}", self.text),
            None => f.write_str(&self.text),
        }
    }
}
