//! The transaction coordinator, over one partition of `__transaction_state` (KIP-98, 360, 447, 664, 890).
//!
//! [`TransactionShard`] is the [`Shard`] that Kafka calls `TransactionCoordinator` with its `TransactionStateManager`:
//! - `state` is the state of a transactional id and its steps, `records` its format in the log;
//! - `init` gives producers their id and epoch; `partitions` adds partitions to transactions and verifies them; `end`
//!   commits and aborts, sends markers to the partitions, and aborts transactions that take too long;
//! - `ages` measures how long transactions have been open;
//! - `admin` describes and lists transactions, and removes unused ids.
//!
//! **Invariants:**
//! - Transactions change by replay alone. The only state beside the log is the set of partitions without a marker. A new
//!   leader starts with the full set, so that a marker may be written twice.
//! - Markers are sent ([`TransactionEffect::SendMarkers`]) when the decision is committed, never before: a new leader might not
//!   know the decision.
//! - A transaction is complete when each of its partitions has its marker. Until then its id takes no new one.

mod admin;
mod ages;
mod end;
mod init;
mod partitions;
mod records;
mod state;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use odradek_common::time::Now;
use odradek_common::{ErrorCode, Offset, ProducerEpoch, ProducerId};
use odradek_wire::{ApiKey, EncodeError, describe_transactions_response, list_transactions_response};

use self::ages::TransactionAges;
pub use self::records::TransactionRecord;
pub use self::state::{NamedPartition, Transaction, TransactionState, TransactionVersion};
use crate::coordinator::{
    AppendOutcome, EncodedRecord, Origin, RetryKey, Shard, ShardTurn, SkipReason, Ticket, TimelineMap,
};

/// The topic of transactions.
pub const TRANSACTIONS_TOPIC: &str = "__transaction_state";

/// The most requests that wait for the end of one transaction. A producer sends few at a time.
const WAITING_MAX: usize = 64;

/// The broker's configs of transactions.
#[derive(Clone, Debug)]
pub struct TransactionConfig {
    /// `transaction.max.timeout.ms`.
    pub timeout_max_ms: i32,
    /// `transactional.id.expiration.ms`.
    pub id_expiration_ms: i64,
    /// `transaction.abort.timed.out.transaction.cleanup.interval.ms`.
    pub abort_timed_out_interval: Duration,
    /// `transaction.remove.expired.transaction.cleanup.interval.ms`.
    pub remove_expired_interval: Duration,
}

/// A producer: its id and epoch.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Producer {
    pub id: ProducerId,
    pub epoch: ProducerEpoch,
}

impl Producer {
    fn above(self) -> Self {
        Self { epoch: ProducerEpoch(self.epoch.0.saturating_add(1)), ..self }
    }
}

/// The options of a two-phase commit, in which an external coordinator decides how transactions end (KIP-939).
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct TwoPhase {
    /// Transactions have no timeout.
    pub enable: bool,
    /// The producer takes over an open transaction instead of aborting it.
    pub keep_prepared: bool,
}

/// A request that may change a transaction. Invariant: ids are not empty.
#[derive(Clone, Debug)]
pub enum TransactionRequest {
    /// InitProducerId. `fresh` is an unused producer id, if the broker has one ready.
    Init {
        id: Arc<str>,
        timeout_ms: i32,
        expected: Option<Producer>,
        two_phase: TwoPhase,
        fresh: Option<ProducerId>,
    },
    /// `timeout` is the longest wait for the end of the previous transaction.
    AddPartitions {
        id: Arc<str>,
        producer: Producer,
        partitions: Vec<NamedPartition>,
        version: TransactionVersion,
        timeout: Duration,
    },
    /// Asks whether these partitions are in the open transaction.
    Verify {
        id: Arc<str>,
        producer: Producer,
        partitions: Vec<NamedPartition>,
    },
    End {
        id: Arc<str>,
        producer: Producer,
        is_commit: bool,
        version: TransactionVersion,
        fresh: Option<ProducerId>,
    },
    /// These partitions have written the marker of this producer.
    Marked {
        id: Arc<str>,
        producer: Producer,
        partitions: Vec<NamedPartition>,
    },
    /// The reply to [`TransactionEffect::NeedsProducerId`].
    AbortTimedOut {
        id: Arc<str>,
        fresh: ProducerId,
    },
    /// The finalized level of `transaction.version`.
    SetLevel(TransactionVersion),
}

/// A question that changes nothing, answered from committed state.
#[derive(Clone, Debug)]
pub enum TransactionQuery {
    Describe(Vec<Arc<str>>),
    /// An empty list stands for all; so does -1 for `longer_than_ms`.
    List {
        states: Vec<TransactionState>,
        producers: Vec<ProducerId>,
        longer_than_ms: i64,
    },
}

/// The response to each kind of request and query.
#[derive(Clone, PartialEq, Debug)]
pub enum TransactionResponse {
    /// The id and epoch for the producer's next transaction.
    Producer(Producer),
    /// As `Producer`, for a repeated request: the transaction had ended like this before. Nothing was written.
    EndedBefore(Producer),
    /// As `Producer`, with the producer whose open transaction was taken over.
    TookOver {
        producer: Producer,
        ongoing: Producer,
    },
    /// The request has to be repeated with an unused producer id.
    NeedsProducerId,
    Verified(Vec<(NamedPartition, ErrorCode)>),
    Described(Vec<describe_transactions_response::TransactionState>),
    Listed(Vec<list_transactions_response::TransactionState>),
    Done,
}

/// Work for the rest of the broker.
#[derive(Clone, PartialEq, Debug)]
pub enum TransactionEffect {
    /// Write these markers, and report each partition that has its marker ([`TransactionRequest::Marked`]).
    SendMarkers(Markers),
    /// A transaction has timed out, and its producer id has no epochs left.
    NeedsProducerId(Arc<str>),
}

/// The markers of one decision.
#[derive(Clone, PartialEq, Debug)]
pub struct Markers {
    pub id: Arc<str>,
    pub producer: Producer,
    pub is_commit: bool,
    pub version: TransactionVersion,
    /// The offset of the decision in the coordinator's log.
    pub decided: Offset,
    pub partitions: Arc<BTreeSet<NamedPartition>>,
}

/// Names a timer.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum TransactionTimer {
    /// Transactions that have timed out have to be aborted.
    Abort,
    /// Ids that nobody uses any more have to be removed.
    Expire,
    /// The timeout of the requests that wait for the end of this id's transaction is over.
    Waited(Arc<str>),
}

pub(crate) type TransactionTurn<'a> = ShardTurn<'a, TransactionShard>;

/// An AddPartitions that waits for the end of the previous transaction.
#[derive(Clone, Debug)]
struct PendingAddition {
    ticket: Ticket,
    producer: Producer,
    partitions: Vec<NamedPartition>,
    version: TransactionVersion,
}

/// The partitions of a decided transaction that have no marker yet.
#[derive(Clone, Debug)]
struct UnmarkedPartitions {
    /// The offset of the decision.
    decided: Offset,
    partitions: BTreeSet<NamedPartition>,
}

/// Transactions of one partition.
#[derive(Clone, Debug)]
pub struct TransactionShard {
    config: Arc<TransactionConfig>,
    level: TransactionVersion,
    transactions: TimelineMap<Arc<str>, Transaction>,
    /// Decisions that are not known to be committed. Their markers have not been sent.
    decided: BTreeMap<Offset, Arc<str>>,
    /// An entry for every decided transaction that is not complete.
    unmarked: BTreeMap<Arc<str>, UnmarkedPartitions>,
    waiting: BTreeMap<Arc<str>, Vec<PendingAddition>>,
    ages: TransactionAges,
    effects: Vec<TransactionEffect>,
    committed: Offset,
    /// Markers are sent from the end of the load on.
    is_loaded: bool,
    is_clock_doubted: bool,
}

impl TransactionShard {
    pub fn new(config: Arc<TransactionConfig>, level: TransactionVersion) -> Self {
        Self {
            config,
            level,
            transactions: TimelineMap::default(),
            decided: BTreeMap::new(),
            unmarked: BTreeMap::new(),
            waiting: BTreeMap::new(),
            ages: TransactionAges::default(),
            effects: Vec::new(),
            committed: Offset::ZERO,
            is_loaded: false,
            is_clock_doubted: false,
        }
    }

    /// The latest state of an id, committed or not.
    pub fn transaction(&self, id: &str) -> Option<&Transaction> {
        self.transactions.get(id)
    }

    /// The latest state of each id.
    pub fn transactions(&self) -> impl Iterator<Item = &Transaction> {
        self.transactions.iter().map(|(_, transaction)| transaction)
    }

    fn write(&self, id: Arc<str>, transaction: Option<Transaction>, turn: &mut TransactionTurn<'_>) {
        turn.record(TransactionRecord { id, transaction, format: records::format(self.level) });
    }
}

impl Shard for TransactionShard {
    type Record = TransactionRecord;
    type Request = TransactionRequest;
    type Query = TransactionQuery;
    type Response = TransactionResponse;
    type Timer = TransactionTimer;
    type Pending = std::convert::Infallible;
    type Effect = TransactionEffect;

    fn encode(record: &TransactionRecord) -> Result<EncodedRecord, EncodeError> {
        records::encode(record)
    }

    fn decode(key: Option<Bytes>, value: Option<Bytes>) -> Result<TransactionRecord, SkipReason> {
        records::decode(key, value)
    }

    fn is_final(answer: &Result<TransactionResponse, ErrorCode>) -> bool {
        match answer {
            Ok(TransactionResponse::EndedBefore(_)) => true,
            Ok(TransactionResponse::Verified(verified)) => verified.iter().any(|(_, error)| error.is_error()),
            Ok(_) => false,
            Err(error) => matches!(
                error,
                ErrorCode::InvalidTxnState
                    | ErrorCode::InvalidProducerEpoch
                    | ErrorCode::ProducerFenced
                    | ErrorCode::InvalidProducerIdMapping
                    | ErrorCode::TransactionAbortable
            ),
        }
    }

    /// In the second protocol, the producer epoch identifies the transaction of a request. InitProducerId need not name an epoch.
    fn retry_key(request: &TransactionRequest) -> Option<RetryKey> {
        match request {
            TransactionRequest::Init { id, .. } => Some(RetryKey::of((ApiKey::InitProducerId, id))),
            TransactionRequest::AddPartitions { producer, version, .. } if !version.bumps_epoch() => {
                Some(RetryKey::of((ApiKey::AddPartitionsToTxn, producer.id, producer.epoch)))
            }
            TransactionRequest::End { producer, version, .. } if !version.bumps_epoch() => {
                Some(RetryKey::of((ApiKey::EndTxn, producer.id, producer.epoch)))
            }
            _ => None,
        }
    }

    fn is_harmful_if_late(&self, request: &TransactionRequest) -> bool {
        let is_open = |id: &str| self.transaction(id).is_some_and(|current| current.state == TransactionState::Ongoing);
        match request {
            // It would fence the producer, and abort its transaction.
            TransactionRequest::Init { id, .. } => self.transaction(id).is_some(),
            // It would begin a transaction that nobody ends, and whose timeout fences the producer.
            TransactionRequest::AddPartitions { id, .. } => !is_open(id),
            TransactionRequest::End { id, .. } => is_open(id),
            _ => false,
        }
    }

    /// No id is empty, so this tombstone removes nothing.
    fn blank(&self) -> TransactionRecord {
        TransactionRecord { id: "".into(), transaction: None, format: records::format(self.level) }
    }

    fn handle(&mut self, ticket: Ticket, request: TransactionRequest, turn: &mut TransactionTurn<'_>) {
        match request {
            TransactionRequest::Init { id, timeout_ms, expected, two_phase, fresh } => {
                self.init(ticket, id, timeout_ms, (expected, two_phase), fresh, turn);
            }
            TransactionRequest::AddPartitions { id, producer, partitions, version, timeout } => {
                let addition = PendingAddition { ticket, producer, partitions, version };
                self.add_partitions(id, addition, timeout, turn);
            }
            TransactionRequest::Verify { id, producer, partitions } => {
                self.verify(ticket, &id, producer, partitions, turn);
            }
            TransactionRequest::End { id, producer, is_commit, version, fresh } => {
                self.end(ticket, id, producer, is_commit, version, fresh, turn);
            }
            TransactionRequest::Marked { id, producer, partitions } => {
                self.marked(ticket, id, producer, &partitions, turn);
            }
            TransactionRequest::AbortTimedOut { id, fresh } => {
                self.abort_if_timed_out(&id, Some(fresh), turn);
                turn.reply_now(ticket, TransactionResponse::Done);
            }
            TransactionRequest::SetLevel(level) => {
                self.level = level;
                turn.reply_now(ticket, TransactionResponse::Done);
            }
        }
    }

    fn query(&self, query: TransactionQuery, now: Now) -> TransactionResponse {
        match query {
            TransactionQuery::Describe(ids) => {
                TransactionResponse::Described(ids.iter().map(|id| self.describe(id)).collect())
            }
            TransactionQuery::List { states, producers, longer_than_ms } => {
                TransactionResponse::Listed(self.list(&states, &producers, longer_than_ms, now))
            }
        }
    }

    fn replay(&mut self, origin: Origin, record: TransactionRecord) {
        let TransactionRecord { id, transaction, .. } = record;
        if let Some(before) = self.unmarked.remove(&id) {
            self.decided.remove(&before.decided);
        }
        if transaction.as_ref().is_none_or(|transaction| transaction.state != TransactionState::Ongoing) {
            self.ages.forget(&id);
        }
        match transaction {
            None => {
                self.transactions.remove(origin.offset, &id);
            }
            Some(transaction) => {
                if transaction.state.is_prepared() {
                    self.decided.insert(origin.offset, id.clone());
                    let partitions = BTreeSet::clone(&transaction.partitions);
                    self.unmarked.insert(id.clone(), UnmarkedPartitions { decided: origin.offset, partitions });
                }
                self.transactions.insert(origin.offset, id, transaction);
            }
        }
    }

    /// This topic has no transactional records.
    fn replay_marker(&mut self, _: Offset, _: ProducerId, _: bool) {}

    fn on_loaded(&mut self, turn: &mut TransactionTurn<'_>) {
        self.is_loaded = true;
        self.timed_out(turn.now);
        turn.schedule(TransactionTimer::Abort, self.config.abort_timed_out_interval);
        turn.schedule(TransactionTimer::Expire, self.config.remove_expired_interval);
        let unfinished = self.unmarked.len();
        if unfinished > 0 {
            turn.note(format!(
                "{unfinished} transactions were decided and are not complete: their markers are sent again"
            ));
        }
        self.send_markers();
    }

    fn set_clock_doubted(&mut self, is_doubted: bool) {
        self.is_clock_doubted = is_doubted;
    }

    fn on_timer(&mut self, timer: TransactionTimer, turn: &mut TransactionTurn<'_>) {
        match timer {
            TransactionTimer::Abort => {
                self.abort_timed_out(turn);
                turn.schedule(TransactionTimer::Abort, self.config.abort_timed_out_interval);
            }
            TransactionTimer::Expire => {
                if !self.is_clock_doubted {
                    self.expire(turn);
                }
                turn.schedule(TransactionTimer::Expire, self.config.remove_expired_interval);
            }
            TransactionTimer::Waited(id) => self.give_up_waiting(&id, turn),
        }
    }

    fn on_appended(&mut self, pending: std::convert::Infallible, _: AppendOutcome, _: &mut TransactionTurn<'_>) {
        match pending {}
    }

    fn on_committed(&mut self, offset: Offset) {
        self.committed = self.committed.max(offset);
        self.transactions.commit(offset);
        if self.is_loaded {
            self.send_markers();
        }
    }

    fn take_effects(&mut self) -> Vec<TransactionEffect> {
        std::mem::take(&mut self.effects)
    }
}
