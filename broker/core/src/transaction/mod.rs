//! The transaction coordinator, over one partition of `__transaction_state` (KIP-98, 360, 447, 664, 890).
//!
//! [`TransactionShard`] is the [`Shard`] that corresponds to Kafka's `TransactionCoordinator` and
//! `TransactionStateManager`:
//! - `state` defines the state of a transactional ID and its transitions, and `records` its format in the log.
//! - `init` gives producers their ID and epoch.
//! - `partitions` adds partitions to transactions and verifies them.
//! - `end` commits and aborts transactions, requests their markers, and handles timeouts.
//! - `ages` measures how long transactions have been open.
//! - `admin` describes and lists transactions, and expires unused IDs.
//!
//! **Invariants:**
//! - Transactions change only when a record is replayed. Which partitions still lack a marker is not persisted. A new
//!   leader starts with the full set, so a marker may be written twice.
//! - Markers are sent ([`TransactionEffect::SendMarkers`]) only after the decision is committed, because a new leader
//!   might otherwise not know the decision.
//! - A transaction is complete once each of its partitions has a marker. Until then, its transactional ID cannot start
//!   another.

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
use odradek_common::config::BrokerConfig;
use odradek_common::time::Now;
use odradek_common::{ErrorCode, Offset, ProducerEpoch, ProducerId};
use odradek_wire::{ApiKey, EncodeError, describe_transactions_response, list_transactions_response};

use self::ages::TransactionAges;
pub use self::records::TransactionRecord;
pub use self::state::{NamedPartition, Transaction, TransactionState, TransactionVersion};
use crate::coordinator::{
    AppendOutcome, EncodedRecord, Origin, RetryKey, RetryKind, Shard, ShardTurn, SkipReason, Ticket, TimelineMap,
};

/// The internal topic that stores the state of transactions.
pub const TRANSACTIONS_TOPIC: &str = "__transaction_state";

/// The maximum number of AddPartitionsToTxn requests that can wait for one transaction to complete. A producer sends
/// only a few at a time.
const WAITING_MAX: usize = 64;

/// The broker configs of the transaction coordinator.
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
    /// Enables two-phase commit, in which transactions never time out.
    pub enable: bool,
    /// The producer takes over an open transaction instead of aborting it.
    pub keep_prepared: bool,
}

/// A request that may change a transaction. The transactional ID of an `Init` is never empty.
#[derive(Clone, Debug)]
pub enum TransactionRequest {
    /// InitProducerId. `expected` is the client's current producer ID and epoch, if it has one. `fresh` is an unused
    /// producer ID, supplied after a [`TransactionResponse::NeedsProducerId`].
    Init {
        id: Arc<str>,
        timeout_ms: i32,
        expected: Option<Producer>,
        two_phase: TwoPhase,
        fresh: Option<ProducerId>,
    },
    /// AddPartitionsToTxn. `timeout` is how long it may wait for the previous transaction to complete.
    AddPartitions {
        id: Arc<str>,
        producer: Producer,
        partitions: Vec<NamedPartition>,
        version: TransactionVersion,
        timeout: Duration,
    },
    /// Checks whether these partitions have been added to the open transaction (KIP-890).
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
    /// Reports that these partitions have written the marker for this producer's transaction.
    Marked {
        id: Arc<str>,
        producer: Producer,
        partitions: Vec<NamedPartition>,
    },
    /// Aborts a timed-out transaction, with the unused producer ID that [`TransactionEffect::NeedsProducerId`]
    /// requested.
    AbortTimedOut {
        id: Arc<str>,
        fresh: ProducerId,
    },
    /// Sets the finalized level of the `transaction.version` feature.
    SetLevel(TransactionVersion),
}

/// A read-only request, which is served from committed state.
#[derive(Clone, Debug)]
pub enum TransactionQuery {
    Describe(Vec<Arc<str>>),
    /// ListTransactions. An empty list, or a `longer_than_ms` of -1, disables that filter.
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
    /// The response to a retried EndTxn, whose transaction had already ended the same way. It carries the producer's
    /// next ID and epoch. The transaction's state is unchanged.
    EndedBefore(Producer),
    /// The response to an InitProducerId that took over an open transaction (KIP-939): the new `producer`, and the ID
    /// and epoch of the `ongoing` transaction.
    TookOver {
        producer: Producer,
        ongoing: Producer,
    },
    /// The broker must repeat the request with an unused producer ID in `fresh`.
    NeedsProducerId,
    Verified(Vec<(NamedPartition, ErrorCode)>),
    Described(Vec<describe_transactions_response::TransactionState>),
    Listed(Vec<list_transactions_response::TransactionState>),
    Done,
}

/// Work for the rest of the broker.
#[derive(Clone, PartialEq, Debug)]
pub enum TransactionEffect {
    /// The broker must write these markers, and report each partition that has written one with
    /// [`TransactionRequest::Marked`].
    SendMarkers(Markers),
    /// A transaction has timed out, but its producer ID has run out of epochs. The broker must supply a new ID with
    /// [`TransactionRequest::AbortTimedOut`].
    NeedsProducerId(Arc<str>),
}

/// The commit or abort markers to write for one transaction.
#[derive(Clone, PartialEq, Debug)]
pub struct Markers {
    pub id: Arc<str>,
    pub producer: Producer,
    pub is_commit: bool,
    pub version: TransactionVersion,
    /// The offset of the transaction's prepare record in the coordinator's log.
    pub decided: Offset,
    pub partitions: Arc<BTreeSet<NamedPartition>>,
}

/// Identifies a timer of the transaction coordinator.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum TransactionTimer {
    /// The periodic abort of transactions that have timed out.
    Abort,
    /// The periodic removal of expired transactional IDs.
    Expire,
    /// The timeout of the requests that wait for this ID's previous transaction to complete.
    Waited(Arc<str>),
}

pub(crate) type TransactionTurn<'a> = ShardTurn<'a, TransactionShard>;

/// An AddPartitionsToTxn request, which may have to wait for the previous transaction to complete.
#[derive(Clone, Debug)]
struct PendingAddition {
    ticket: Ticket,
    producer: Producer,
    partitions: Vec<NamedPartition>,
    version: TransactionVersion,
}

/// The partitions of a prepared transaction that have not written their marker yet.
#[derive(Clone, Debug)]
struct UnmarkedPartitions {
    /// The offset of the transaction's prepare record.
    decided: Offset,
    partitions: BTreeSet<NamedPartition>,
}

/// The transactions of one partition of `__transaction_state`.
#[derive(Clone, Debug)]
pub struct TransactionShard {
    config: Arc<TransactionConfig>,
    level: TransactionVersion,
    transactions: TimelineMap<Arc<str>, Transaction>,
    /// The transactional IDs in `Ongoing`, so that the check for timeouts need not visit the idle ones.
    ongoing: BTreeSet<Arc<str>>,
    /// Transactional IDs by the offset of their prepare record, until that record is committed and their markers are
    /// requested.
    decided: BTreeMap<Offset, Arc<str>>,
    /// The partitions that still lack a marker, for every transaction in `PrepareCommit` or `PrepareAbort`.
    unmarked: BTreeMap<Arc<str>, UnmarkedPartitions>,
    waiting: BTreeMap<Arc<str>, Vec<PendingAddition>>,
    ages: TransactionAges,
    effects: Vec<TransactionEffect>,
    committed: Offset,
    /// True once the log has been loaded. No markers are sent before then.
    is_loaded: bool,
    is_clock_doubted: bool,
    /// The current `transactional.id.expiration.ms`, which may be longer than that in `config`.
    id_expiration_ms: i64,
}

impl TransactionShard {
    pub fn new(config: Arc<TransactionConfig>, level: TransactionVersion) -> Self {
        Self {
            id_expiration_ms: config.id_expiration_ms,
            config,
            level,
            transactions: TimelineMap::default(),
            ongoing: BTreeSet::new(),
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

    /// Returns the latest state of a transactional ID, even if its record is not committed yet.
    pub fn transaction(&self, id: &str) -> Option<&Transaction> {
        self.transactions.get(id)
    }

    /// Returns the latest state of every transactional ID.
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

    /// Returns the key by which delayed duplicates are detected. In transaction protocol 2, the producer epoch already
    /// identifies a request's transaction, so only InitProducerId needs a key, because it need not carry an epoch.
    fn retry_key(request: &TransactionRequest) -> Option<RetryKey> {
        match request {
            TransactionRequest::Init { id, .. } => Some(RetryKey::new(RetryKind::Shared, (ApiKey::InitProducerId, id))),
            TransactionRequest::AddPartitions { producer, version, .. } if !version.bumps_epoch() => Some(
                RetryKey::new(RetryKind::WithinTransaction, (ApiKey::AddPartitionsToTxn, producer.id, producer.epoch)),
            ),
            TransactionRequest::End { producer, version, .. } if !version.bumps_epoch() => {
                Some(RetryKey::new(RetryKind::EndOfTransaction, (ApiKey::EndTxn, producer.id, producer.epoch)))
            }
            _ => None,
        }
    }

    fn is_harmful_if_late(&self, request: &TransactionRequest) -> bool {
        let is_open = |id: &str| self.transaction(id).is_some_and(|current| current.state == TransactionState::Ongoing);
        match request {
            // A delayed InitProducerId would fence the producer and abort its transaction.
            TransactionRequest::Init { id, .. } => self.transaction(id).is_some(),
            // A delayed request would begin a transaction that is never ended, and whose timeout would fence the
            // producer.
            TransactionRequest::AddPartitions { id, .. } => !is_open(id),
            TransactionRequest::End { id, .. } => is_open(id),
            _ => false,
        }
    }

    /// Returns a tombstone for the empty transactional ID. No such ID exists, so it removes nothing.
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
            self.ongoing.remove(&id);
        } else {
            self.ongoing.insert(id.clone());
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

    fn set_expiry(&mut self, config: &BrokerConfig) {
        self.id_expiration_ms = i64::try_from(config.transactions.id_expiration.as_millis()).unwrap_or(i64::MAX);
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
