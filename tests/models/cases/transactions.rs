//! One transactional id: its coordinator, two partitions that it writes to, and the producers that come under its name. The
//! coordinator is the real one (`TransactionShard` in its `Runtime`), and so is what a leader knows of producers
//! (`ProducerStates`); clients, the broker's path of a batch (`api/produce`, `api/enlist`) and the sending of markers
//! (`coordinators/markers`) are told here in a few lines each.
//!
//! What may go wrong: answers that nobody hears, messages that come again when all is over, coordinators and leaders that die, a
//! producer that gives up a batch, one that takes another's place, transactions that take too long. That a request is lost is
//! the same as that it has not come yet.
//!
//! 1. What is visible to a read-committed reader was decided to be committed.
//! 2. When all is quiet, a transaction that was committed is in all of its partitions, once.
//! 3. When all is quiet, no transaction holds back a last stable offset, and its coordinator knows of none that is open.
//! 4. Who was told that a transaction is committed was told the truth.
//! 5. No two producers have one id and epoch: who begins gets an epoch that nobody had.
//! 6. A late InitProducerId or AddPartitionsToTxn changes nothing.
//!
//! In the first protocol, consecutive transactions have the same epoch, so the coordinator recognises a late request only by its
//! connection. `orders` shows what happens without that check. A marker can be told, as its coordinator says which decision it is of and
//! which leadership it is for; what becomes of one that does not say so (Kafka's, or an operator's) is shown in `orders` by
//! `a_late_marker_that_does_not_tell_its_decision_ends_the_next_transaction`.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::{self, Write};
use std::sync::Arc;
use std::time::Duration;

use odradek_broker_core::coordinator::memory_log::MemoryLog;
use odradek_broker_core::coordinator::{
    ConnectionOpening, LATE_REQUEST, RequestSource, Runtime, RuntimeConfig, Ticket,
};
use odradek_broker_core::transaction::{
    NamedPartition, Producer, Transaction, TransactionConfig, TransactionEffect, TransactionQuery, TransactionRequest,
    TransactionResponse, TransactionShard, TransactionState as Stage, TransactionVersion, TwoPhase,
};
use odradek_broker_storage::{AppendOrigin, UnverifiedBatch};
use odradek_common::rng::SplitMix64;
use odradek_common::time::{Instant, Now, Timestamp};
use odradek_common::{ErrorCode, LeaderEpoch, Offset, ProducerId, TransactionDecision, VerificationGuard};
use odradek_models::Model;
use odradek_records::{Compression, EndTxnMarker};

use self::guards::with_numbered_guards;
use self::partition::Partition;

mod guards;
mod orders;
mod partition;

const PARTITIONS: usize = 2;
const ID: &str = "model";
const TIMEOUT_MS: i32 = 60_000;
const RECORDS_BYTES_MAX: usize = 1 << 20;
const FIRST_PRODUCER_ID: i64 = 1000;

/// Whether the client has closed the connection of a request.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ConnectionFate {
    Open,
    Closed,
}

#[derive(Clone, Copy, Debug, Default)]
struct ConnectionTimes {
    opened_at: Instant,
    in_use_at: Instant,
}

/// All happens at one time, but for the end of what takes too long.
const NOW: Now = Now { instant: Instant(1_000_000_000), wall: Timestamp(1_000_000) };
const LATE: Now = Now {
    instant: Instant(1_000_000_000 + 2 * TIMEOUT_MS as u64 * 1_000_000),
    wall: Timestamp(1_000_000 + 2 * TIMEOUT_MS as i64),
};

/// The bounds of a search: how often each event may happen.
#[derive(Clone, Copy, Debug)]
struct TransactionScope {
    /// The clients' version of the protocol.
    version: TransactionVersion,
    /// In all.
    transactions: u8,
    producers: usize,
    /// Responses that are lost.
    unheard: u8,
    /// Requests of clients that come once more, at any time, on a connection that the client has abandoned.
    late_requests: u8,
    /// Whether the coordinator is told the connection of each request. Kafka's is not.
    checks_connections: bool,
    /// Whether the close never follows a late EndTxn. The clients then number and repeat their requests as Java does.
    hides_close: bool,
    /// Markers that come once more, at any time.
    late_markers: u8,
    /// Whether markers say what they are of.
    tells_decision: bool,
    coordinators_lost: u8,
    leaders_lost: u8,
    /// Batches whose producer has given up waiting.
    given_up: u8,
    timeouts: u8,
    states_max: usize,
}

#[derive(Clone, Copy, Debug, Default)]
struct TransactionUsage {
    unheard: u8,
    late_requests: u8,
    late_markers: u8,
    coordinators_lost: u8,
    leaders_lost: u8,
    given_up: u8,
    timeouts: u8,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Entry {
    Data { producer: Producer, sequence: i32, transaction: u8 },
    Marker { producer: Producer, marker: EndTxnMarker },
}

/// What a client waits for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Phase {
    /// It has not started.
    Absent,
    Init,
    Add,
    Produce(usize),
    /// Both partitions have their record.
    Decide,
    End(bool),
    /// It has done what it was to do, or is of no more use.
    Over,
}

#[derive(Clone, Debug)]
struct Client {
    connection: ConnectionTimes,
    producer: Option<Producer>,
    sequences: [i32; PARTITIONS],
    phase: Phase,
    transaction: u8,
    /// A batch is under way.
    waits: bool,
    /// First protocol: what became of a batch is not known, so its sequence may be taken. A new epoch starts anew.
    wants_epoch: bool,
}

/// A batch on its way into a partition.
#[derive(Clone, Copy, Debug)]
struct Batch {
    partition: usize,
    producer: Producer,
    sequence: i32,
    transaction: u8,
    /// Who waits for the answer.
    client: Option<usize>,
    guard: Option<VerificationGuard>,
    /// The coordinator has said yes under the guard.
    is_enlisted: bool,
}

/// A client's request to the coordinator.
#[derive(Clone, Copy, Debug)]
enum CoordinatorRequest {
    Init { expected: Option<Producer> },
    Add { producer: Producer },
    End { producer: Producer, is_commit: bool, transaction: u8 },
}

/// A marker on its way to a partition.
#[derive(Clone, Copy, Debug)]
struct Marker {
    partition: usize,
    producer: Producer,
    is_commit: bool,
    version: TransactionVersion,
    coordinator_epoch: i32,
    decided: Offset,
    /// Which leader it was sent to; `None`: it has not been.
    leader_epoch: Option<LeaderEpoch>,
    /// It is another copy: nobody waits for its answer.
    is_late: bool,
}

#[derive(Clone, Debug)]
struct TransactionWorld {
    scope: TransactionScope,
    used: TransactionUsage,
    coordinator: Runtime<TransactionShard>,
    coordinator_epoch: i32,
    log: MemoryLog,
    next_producer_id: i64,
    partitions: Vec<Partition>,
    clients: Vec<Client>,
    batches: Vec<Batch>,
    late_requests: Vec<(CoordinatorRequest, ConnectionTimes)>,
    /// Advances whenever a connection is opened or the coordinator changes. Only the order of these events matters.
    connection_clock: Instant,
    markers: Vec<Marker>,
    begun: u8,
    /// Ids and epochs that producers have had.
    given: BTreeSet<(i64, i16)>,
    /// What was decided upon a client's request, and whether it was told.
    decided: BTreeMap<u8, (bool, bool)>,
}

#[derive(Clone, Copy, Debug)]
enum TransactionStep {
    Start(usize),
    /// A client's request to the coordinator.
    Ask {
        client: usize,
        is_heard: bool,
        comes_again: bool,
    },
    LateRequest(usize),
    Decide {
        client: usize,
        is_commit: bool,
    },
    /// A batch arrives at its partition.
    Produce {
        client: usize,
        comes_again: bool,
    },
    GiveUp(usize),
    Enlist {
        batch: usize,
        is_heard: bool,
    },
    Append {
        batch: usize,
        is_heard: bool,
    },
    Mark {
        marker: usize,
        is_heard: bool,
        comes_again: bool,
    },
    LoseCoordinator,
    LoseLeader(usize),
    TimeOut,
}

fn named(partition: usize) -> NamedPartition {
    ("data".into(), partition as i32)
}

fn all_partitions() -> Vec<NamedPartition> {
    (0..PARTITIONS).map(named).collect()
}

fn coordinator() -> Runtime<TransactionShard> {
    let config = TransactionConfig {
        timeout_max_ms: 900_000,
        id_expiration_ms: 7_000_000,
        abort_timed_out_interval: Duration::from_secs(10),
        remove_expired_interval: Duration::from_secs(3600),
    };
    let runtime = RuntimeConfig {
        write_timeout: Duration::from_secs(5),
        batch_bytes_max: 1 << 20,
        compression: Compression::default(),
    };
    Runtime::new(TransactionShard::new(Arc::new(config), TransactionVersion::V2), runtime)
}

impl TransactionWorld {
    fn new(scope: TransactionScope) -> Self {
        let client = Client {
            connection: ConnectionTimes::default(),
            producer: None,
            sequences: [0; PARTITIONS],
            phase: Phase::Absent,
            transaction: 0,
            waits: false,
            wants_epoch: false,
        };
        let mut world = Self {
            scope,
            used: TransactionUsage::default(),
            coordinator: coordinator(),
            coordinator_epoch: 0,
            log: MemoryLog::default(),
            next_producer_id: FIRST_PRODUCER_ID,
            partitions: vec![Partition::new(); PARTITIONS],
            clients: vec![client; scope.producers],
            batches: Vec::new(),
            late_requests: Vec::new(),
            connection_clock: Instant(0),
            markers: Vec::new(),
            begun: 0,
            given: BTreeSet::new(),
            decided: BTreeMap::new(),
        };
        world.load();
        world.clients[0].phase = Phase::Init;
        world
    }

    // ---- the coordinator ----

    fn load(&mut self) {
        self.coordinator = coordinator();
        if let Some(batch) = self.log.batches.last().cloned() {
            self.coordinator.load(batch, RECORDS_BYTES_MAX).expect("a good log");
        }
        let end = Offset(self.log.end);
        self.coordinator.loaded(end, end, NOW, &mut SplitMix64::new(1), &mut self.log);
        self.take_effects();
    }

    fn transaction(&self) -> Option<&Transaction> {
        self.coordinator.shard().transaction(ID)
    }

    /// What is written is committed at once: what is lost before that is the same as a request that has not come.
    fn request(
        &mut self,
        now: Now,
        request: impl Fn(Option<ProducerId>) -> TransactionRequest,
    ) -> Result<TransactionResponse, ErrorCode> {
        self.request_from(None, now, request)
    }

    fn request_from(
        &mut self,
        source: Option<(RequestSource, ConnectionFate)>,
        now: Now,
        request: impl Fn(Option<ProducerId>) -> TransactionRequest,
    ) -> Result<TransactionResponse, ErrorCode> {
        let mut rng = SplitMix64::new(1);
        let mut fresh = None;
        loop {
            let ticket = Ticket(0);
            let mut done = match source {
                Some((source, fate)) => {
                    match self.coordinator.request_from(source, ticket, request(fresh), now, &mut rng, &mut self.log) {
                        Ok(done) => done,
                        Err(_) if fate == ConnectionFate::Closed => return Err(LATE_REQUEST),
                        Err(doubted) => self.coordinator.request(ticket, doubted.request, now, &mut rng, &mut self.log),
                    }
                }
                None => self.coordinator.request(ticket, request(fresh), now, &mut rng, &mut self.log),
            };
            done.extend(self.coordinator.on_high_watermark(Offset(self.log.end), now, &mut rng, &mut self.log));
            let (_, answer) = done.into_iter().next().expect("what is committed is answered");
            if fresh.is_none() && answer == Ok(TransactionResponse::NeedsProducerId) {
                fresh = Some(ProducerId(self.next_producer_id));
                self.next_producer_id += 1;
                continue;
            }
            self.take_effects();
            return answer;
        }
    }

    fn take_effects(&mut self) {
        // A transaction's record supersedes the one before: the last batch is all that a coordinator loads.
        let superseded = self.log.batches.len().saturating_sub(1);
        self.log.batches.drain(..superseded);
        self.coordinator.take_notes();
        for effect in self.coordinator.take_effects() {
            match effect {
                TransactionEffect::SendMarkers(markers) if markers.partitions.is_empty() => {
                    let id = markers.id;
                    let producer = markers.producer;
                    let marked = |_| TransactionRequest::Marked { id: id.clone(), producer, partitions: Vec::new() };
                    let _ = self.request(NOW, marked);
                }
                TransactionEffect::SendMarkers(markers) => {
                    self.markers.extend(markers.partitions.iter().map(|(_, partition)| Marker {
                        partition: *partition as usize,
                        producer: markers.producer,
                        is_commit: markers.is_commit,
                        version: markers.version,
                        coordinator_epoch: self.coordinator_epoch,
                        decided: markers.decided,
                        leader_epoch: None,
                        is_late: false,
                    }));
                }
                TransactionEffect::NeedsProducerId(_) => unreachable!("one is at hand"),
            }
        }
    }

    fn ask(
        &mut self,
        ask: CoordinatorRequest,
        connection: ConnectionTimes,
        fate: ConnectionFate,
    ) -> Result<TransactionResponse, ErrorCode> {
        let is_like_java = self.scope.hides_close;
        let correlation_id = if is_like_java { connection.opened_at.0 as i32 } else { 0 };
        let source = RequestSource {
            opening: ConnectionOpening { at: connection.opened_at, correlation_id },
            correlation_id,
            // In the worst case, another delayed request has just been answered.
            silent_since: self.connection_clock,
            in_use_at: connection.in_use_at,
            repeats_end_txn: is_like_java,
            client_id_hash: 0,
        };
        let source = self.scope.checks_connections.then_some((source, fate));
        let version = self.scope.version;
        let id: Arc<str> = ID.into();
        match ask {
            CoordinatorRequest::Init { expected } => self.request_from(source, NOW, |fresh| TransactionRequest::Init {
                id: id.clone(),
                timeout_ms: TIMEOUT_MS,
                expected,
                two_phase: TwoPhase::default(),
                fresh,
            }),
            CoordinatorRequest::Add { producer } => {
                self.request_from(source, NOW, |_| TransactionRequest::AddPartitions {
                    id: id.clone(),
                    producer,
                    partitions: all_partitions(),
                    version,
                    timeout: Duration::ZERO,
                })
            }
            CoordinatorRequest::End { producer, is_commit, transaction } => {
                let was_open = self.transaction().is_some_and(|before| before.state == Stage::Ongoing);
                let answer = self.request_from(source, NOW, |fresh| TransactionRequest::End {
                    id: id.clone(),
                    producer,
                    is_commit,
                    version,
                    fresh,
                });
                if was_open && answer.is_ok() {
                    self.decided.entry(transaction).or_insert((is_commit, false));
                }
                answer
            }
        }
    }

    // ---- clients ----

    fn tick(&mut self) -> Instant {
        self.connection_clock.0 += 1;
        self.connection_clock
    }

    fn reconnect(&mut self, client: usize) {
        let now = self.tick();
        self.clients[client].connection = ConnectionTimes { opened_at: now, in_use_at: now };
    }

    /// Sends a request on the client's current connection.
    fn send(&mut self, client: usize, ask: CoordinatorRequest) -> Result<TransactionResponse, ErrorCode> {
        let mut answer = self.ask(ask, self.clients[client].connection, ConnectionFate::Open);
        if self.scope.hides_close {
            if answer == Err(LATE_REQUEST) && self.used.coordinators_lost > 0 {
                self.reconnect(client);
                answer = self.ask(ask, self.clients[client].connection, ConnectionFate::Open);
            }
            // Without a hidden close, this time only decides how long a request waits, and would multiply the states.
            self.clients[client].connection.in_use_at = self.connection_clock;
        }
        assert_ne!(answer, Err(LATE_REQUEST), "a connection that its client uses is not refused");
        answer
    }

    fn asks(&self, client: usize) -> Option<CoordinatorRequest> {
        let Client { producer, phase, transaction, .. } = self.clients[client];
        match (phase, producer) {
            (Phase::Init, expected) => Some(CoordinatorRequest::Init { expected }),
            (Phase::Add, Some(producer)) => Some(CoordinatorRequest::Add { producer }),
            (Phase::End(is_commit), Some(producer)) => {
                Some(CoordinatorRequest::End { producer, is_commit, transaction })
            }
            _ => None,
        }
    }

    fn begin_transaction(&mut self, client: usize) {
        let is_last = self.begun == self.scope.transactions;
        let bumps = self.scope.version.bumps_epoch();
        let client = &mut self.clients[client];
        client.phase = if is_last {
            Phase::Over
        } else if bumps {
            Phase::Produce(0)
        } else {
            Phase::Add
        };
        if !is_last {
            self.begun += 1;
            client.transaction = self.begun;
        }
    }

    fn hear(&mut self, at: usize, answer: Result<TransactionResponse, ErrorCode>) -> Result<(), String> {
        let bumps = self.scope.version.bumps_epoch();
        let client = &mut self.clients[at];
        match (client.phase, answer) {
            (_, Err(ErrorCode::ConcurrentTransactions)) => {}
            (Phase::Init, Ok(TransactionResponse::Producer(producer))) => {
                let is_new = self.given.insert((producer.id.0, producer.epoch.0));
                if !is_new {
                    return Err(format!("rule 5: {producer:?} was another producer before"));
                }
                (client.producer, client.sequences, client.wants_epoch) = (Some(producer), [0; PARTITIONS], false);
                self.begin_transaction(at);
            }
            (Phase::Add, Ok(TransactionResponse::Done)) => client.phase = Phase::Produce(0),
            (
                Phase::End(is_commit),
                Ok(TransactionResponse::Producer(producer) | TransactionResponse::EndedBefore(producer)),
            ) => {
                if bumps {
                    (client.producer, client.sequences) = (Some(producer), [0; PARTITIONS]);
                    self.given.insert((producer.id.0, producer.epoch.0));
                }
                if is_commit {
                    match self.decided.get_mut(&client.transaction) {
                        Some((true, is_told)) => *is_told = true,
                        _ => return Err(format!("rule 4: transaction {} is not committed", client.transaction)),
                    }
                }
                if client.wants_epoch && !bumps {
                    client.phase = Phase::Init;
                } else {
                    self.begin_transaction(at);
                }
            }
            // Fenced, or in a state that a client does not come out of.
            _ => client.phase = Phase::Over,
        }
        Ok(())
    }

    fn produced(&mut self, at: usize, result: Result<(), ErrorCode>) {
        let client = &mut self.clients[at];
        let Phase::Produce(partition) = client.phase else { return };
        client.waits = false;
        match result {
            Ok(()) => {
                client.sequences[partition] += 1;
                client.phase = if partition + 1 < PARTITIONS { Phase::Produce(partition + 1) } else { Phase::Decide };
            }
            Err(ErrorCode::NotEnoughReplicas | ErrorCode::ConcurrentTransactions) => {}
            Err(ErrorCode::InvalidProducerEpoch | ErrorCode::ProducerFenced) => client.phase = Phase::Over,
            Err(_) => (client.phase, client.wants_epoch) = (Phase::End(false), true),
        }
    }

    // ---- batches ----

    fn arrive(&mut self, client: usize) {
        let Client { producer: Some(producer), phase: Phase::Produce(partition), .. } = self.clients[client] else {
            return;
        };
        self.clients[client].waits = true;
        let batch = Batch {
            partition,
            producer,
            sequence: self.clients[client].sequences[partition],
            transaction: self.clients[client].transaction,
            client: Some(client),
            guard: None,
            is_enlisted: false,
        };
        self.receive(batch);
    }

    fn receive(&mut self, mut batch: Batch) {
        match self.verification(&batch) {
            Ok(guard) => {
                batch.guard = guard;
                self.batches.push(batch);
            }
            Err(error) => self.answer(&batch, Err(error), true),
        }
    }

    fn verification(&mut self, batch: &Batch) -> Result<Option<VerificationGuard>, ErrorCode> {
        let Batch { producer, sequence, .. } = *batch;
        let bumps_epoch = self.scope.version.bumps_epoch();
        let unverified = UnverifiedBatch { producer: producer.id, epoch: producer.epoch, sequence, bumps_epoch };
        let begun = self.partitions[batch.partition].producers.begin_verification(unverified, NOW.wall);
        begun.map_err(|error| error.code())
    }

    fn answer(&mut self, batch: &Batch, result: Result<(), ErrorCode>, is_heard: bool) {
        let Some(client) = batch.client else { return };
        if is_heard {
            self.produced(client, result);
        } else {
            self.clients[client].waits = false;
        }
    }

    fn enlist(&mut self, at: usize, is_heard: bool) {
        let Batch { partition, producer, .. } = self.batches[at];
        let id: Arc<str> = ID.into();
        let answer = if self.scope.version.bumps_epoch() {
            self.request(NOW, |_| TransactionRequest::AddPartitions {
                id: id.clone(),
                producer,
                partitions: vec![named(partition)],
                version: TransactionVersion::V2,
                timeout: Duration::ZERO,
            })
        } else {
            self.request(NOW, |_| TransactionRequest::Verify {
                id: id.clone(),
                producer,
                partitions: vec![named(partition)],
            })
        };
        let error = match answer {
            _ if !is_heard => ErrorCode::NotEnoughReplicas,
            Ok(TransactionResponse::Verified(verified)) => verified[0].1,
            Ok(_) => ErrorCode::None,
            Err(error) => error,
        };
        if error.is_error() {
            let batch = self.batches.remove(at);
            return self.answer(&batch, Err(error), true);
        }
        self.batches[at].is_enlisted = true;
    }

    fn append(&mut self, at: usize, is_heard: bool) {
        let mut batch = self.batches[at];
        match self.verification(&batch) {
            Ok(guard) if guard == batch.guard => {}
            Ok(None) => batch.guard = None,
            Ok(Some(guard)) => {
                let batch = &mut self.batches[at];
                (batch.guard, batch.is_enlisted) = (Some(guard), false);
                return;
            }
            Err(error) => {
                self.batches.remove(at);
                return self.answer(&batch, Err(error), is_heard);
            }
        }
        self.batches.remove(at);
        let Batch { producer, sequence, transaction, .. } = batch;
        let origin = batch.guard.map_or(AppendOrigin::Client, AppendOrigin::Verified);
        let entry = Entry::Data { producer, sequence, transaction };
        let result = self.partitions[batch.partition].append(entry, origin);
        self.answer(&batch, result, is_heard);
    }

    // ---- markers ----

    fn mark(&mut self, at: usize, is_heard: bool) {
        let marker = self.markers[at];
        let Marker { partition, producer, is_commit, version, coordinator_epoch, is_late, .. } = marker;
        let end = EndTxnMarker { is_commit, coordinator_epoch };
        let leader_epoch = marker.leader_epoch.unwrap_or(self.partitions[partition].leader_epoch);
        let decision = TransactionDecision { offset: marker.decided, leader_epoch };
        let decision = self.scope.tells_decision.then_some(decision);
        let origin = AppendOrigin::Marker { bumped: version.bumps_epoch(), decision };
        let result = self.partitions[partition].append(Entry::Marker { producer, marker: end }, origin);
        let is_current = coordinator_epoch == self.coordinator_epoch;
        if is_late || !is_current {
            self.markers.remove(at);
            return;
        }
        if !is_heard {
            return;
        }
        match result {
            Ok(()) | Err(ErrorCode::InvalidProducerEpoch) => {
                self.markers.remove(at);
                let _ = self.request(NOW, |_| TransactionRequest::Marked {
                    id: ID.into(),
                    producer,
                    partitions: vec![named(partition)],
                });
            }
            Err(ErrorCode::TransactionCoordinatorFenced) => {
                self.markers.remove(at);
            }
            Err(_) => {}
        }
    }

    fn time_out(&mut self) {
        let fresh = ProducerId(self.next_producer_id);
        self.next_producer_id += 1;
        let _ = self.request(LATE, |_| TransactionRequest::AbortTimedOut { id: ID.into(), fresh });
    }

    // ---- rules ----

    fn check(&self) -> Result<(), String> {
        for (at, partition) in self.partitions.iter().enumerate() {
            for transaction in partition.visible() {
                if !matches!(self.decided.get(&transaction), Some((true, _))) {
                    return Err(format!("rule 1: partition {at} shows transaction {transaction}"));
                }
            }
        }
        Ok(())
    }

    fn check_quiet(&self) -> Result<(), String> {
        for (transaction, (is_commit, _)) in &self.decided {
            for (at, partition) in self.partitions.iter().enumerate() {
                let times = partition.visible().into_iter().filter(|seen| seen == transaction).count();
                if times != usize::from(*is_commit) {
                    return Err(format!("rule 2: transaction {transaction} is in partition {at} {times} times"));
                }
            }
        }
        for (at, partition) in self.partitions.iter().enumerate() {
            if partition.last_stable_offset() < partition.log.len() {
                return Err(format!("rule 3: a transaction hangs in partition {at}"));
            }
        }
        match self.transaction() {
            Some(transaction) if !transaction.state.is_idle() => {
                Err(format!("rule 3: the transaction stays in {:?}", transaction.state))
            }
            _ => Ok(()),
        }
    }
}

impl Model for TransactionWorld {
    type Step = TransactionStep;

    fn steps(&self) -> Vec<TransactionStep> {
        let Self { scope, used, .. } = self;
        let mut steps = Vec::new();
        let may_be_unheard = used.unheard < scope.unheard;
        let may_come_again = used.late_requests < scope.late_requests;
        for (client, state) in self.clients.iter().enumerate() {
            match state.phase {
                Phase::Absent => steps.push(TransactionStep::Start(client)),
                Phase::Over => {}
                Phase::Decide => {
                    steps.extend([true, false].map(|is_commit| TransactionStep::Decide { client, is_commit }));
                }
                Phase::Produce(_) => {
                    if !state.waits {
                        steps.push(TransactionStep::Produce { client, comes_again: false });
                        if may_come_again {
                            steps.push(TransactionStep::Produce { client, comes_again: true });
                        }
                    }
                    if used.given_up < scope.given_up {
                        steps.push(TransactionStep::GiveUp(client));
                    }
                }
                Phase::Init | Phase::Add | Phase::End(_) => {
                    steps.push(TransactionStep::Ask { client, is_heard: true, comes_again: false });
                    if may_be_unheard {
                        steps.push(TransactionStep::Ask { client, is_heard: false, comes_again: false });
                    }
                    if may_come_again {
                        steps.push(TransactionStep::Ask { client, is_heard: true, comes_again: true });
                    }
                }
            }
        }
        steps.extend((0..self.late_requests.len()).map(TransactionStep::LateRequest));
        for (at, batch) in self.batches.iter().enumerate() {
            let heard: &[bool] = if may_be_unheard && batch.client.is_some() { &[true, false] } else { &[true] };
            let is_waiting = batch.guard.is_some() && !batch.is_enlisted;
            steps.extend(heard.iter().map(|is_heard| {
                if is_waiting {
                    TransactionStep::Enlist { batch: at, is_heard: *is_heard }
                } else {
                    TransactionStep::Append { batch: at, is_heard: *is_heard }
                }
            }));
        }
        for (at, marker) in self.markers.iter().enumerate() {
            steps.push(TransactionStep::Mark { marker: at, is_heard: true, comes_again: false });
            let is_awaited = !marker.is_late && marker.coordinator_epoch == self.coordinator_epoch;
            if may_be_unheard && is_awaited {
                steps.push(TransactionStep::Mark { marker: at, is_heard: false, comes_again: false });
            }
            if used.late_markers < scope.late_markers && is_awaited {
                steps.push(TransactionStep::Mark { marker: at, is_heard: true, comes_again: true });
            }
        }
        if used.coordinators_lost < scope.coordinators_lost {
            steps.push(TransactionStep::LoseCoordinator);
        }
        if used.leaders_lost < scope.leaders_lost {
            steps.extend((0..PARTITIONS).map(TransactionStep::LoseLeader));
        }
        let is_open = self.transaction().is_some_and(|transaction| transaction.state == Stage::Ongoing);
        if used.timeouts < scope.timeouts && is_open {
            steps.push(TransactionStep::TimeOut);
        }
        steps
    }

    fn step(&mut self, step: TransactionStep) -> Result<(), String> {
        match step {
            TransactionStep::Start(client) => {
                self.reconnect(client);
                self.clients[client].phase = Phase::Init;
            }
            TransactionStep::Ask { client, is_heard, comes_again } => {
                let Some(ask) = self.asks(client) else { return Ok(()) };
                if comes_again {
                    self.used.late_requests += 1;
                    self.late_requests.push((ask, self.clients[client].connection));
                    self.reconnect(client);
                }
                let answer = self.send(client, ask);
                if is_heard {
                    self.hear(client, answer)?;
                } else {
                    self.used.unheard += 1;
                }
            }
            TransactionStep::LateRequest(at) => {
                let (ask, connection) = self.late_requests.remove(at);
                let before = self.transaction().cloned();
                let is_end = matches!(ask, CoordinatorRequest::End { .. });
                let fate = if is_end && self.scope.hides_close { ConnectionFate::Open } else { ConnectionFate::Closed };
                let _ = self.ask(ask, connection, fate);
                if self.scope.checks_connections && !is_end && self.transaction() != before.as_ref() {
                    return Err(format!("rule 6: the late {ask:?} has changed the transaction"));
                }
            }
            TransactionStep::Decide { client, is_commit } => self.clients[client].phase = Phase::End(is_commit),
            TransactionStep::Produce { client, comes_again } => {
                self.arrive(client);
                let copied = self.batches.last().copied().filter(|batch| batch.client == Some(client));
                if let (true, Some(batch)) = (comes_again, copied) {
                    self.used.late_requests += 1;
                    self.receive(Batch { client: None, guard: None, ..batch });
                }
            }
            TransactionStep::GiveUp(client) => {
                self.used.given_up += 1;
                for batch in self.batches.iter_mut().filter(|batch| batch.client == Some(client)) {
                    batch.client = None;
                }
                let client = &mut self.clients[client];
                (client.phase, client.waits, client.wants_epoch) = (Phase::End(false), false, true);
            }
            TransactionStep::Enlist { batch, is_heard } => {
                self.used.unheard += u8::from(!is_heard);
                self.enlist(batch, is_heard);
            }
            TransactionStep::Append { batch, is_heard } => {
                self.used.unheard += u8::from(!is_heard);
                self.append(batch, is_heard);
            }
            TransactionStep::Mark { marker, is_heard, comes_again } => {
                if comes_again {
                    self.used.late_markers += 1;
                    let marker = self.markers[marker];
                    // To whoever leads now. One to a former leader is refused all the more.
                    let leader_epoch = Some(self.partitions[marker.partition].leader_epoch);
                    self.markers.push(Marker { is_late: true, leader_epoch, ..marker });
                }
                self.used.unheard += u8::from(!is_heard);
                self.mark(marker, is_heard);
            }
            TransactionStep::LoseCoordinator => {
                self.used.coordinators_lost += 1;
                self.coordinator_epoch += 1;
                self.load();
                // The worst case is a return to the same broker, where all connections and their late requests still exist.
                let returned_at = self.tick();
                self.coordinator.on_returned(returned_at);
            }
            TransactionStep::LoseLeader(at) => {
                self.used.leaders_lost += 1;
                self.partitions[at].change_leader();
                let (lost, kept) = self.batches.drain(..).partition(|batch| batch.partition == at);
                self.batches = kept;
                let lost: Vec<Batch> = lost;
                for client in lost.iter().filter_map(|batch| batch.client) {
                    self.clients[client].waits = false;
                }
            }
            TransactionStep::TimeOut => {
                self.used.timeouts += 1;
                self.time_out();
            }
        }
        self.check()
    }

    /// The clients are gone; what is under way arrives, and what takes too long is ended.
    fn settle(mut self) -> Result<(), String> {
        for client in &mut self.clients {
            client.phase = Phase::Over;
        }
        // The second time for what came so late that it opened something.
        for _ in 0..2 {
            while !self.markers.is_empty() {
                self.step(TransactionStep::Mark { marker: 0, is_heard: true, comes_again: false })?;
            }
            self.step(TransactionStep::TimeOut)?;
            while !self.markers.is_empty() {
                self.step(TransactionStep::Mark { marker: 0, is_heard: true, comes_again: false })?;
            }
            while !self.late_requests.is_empty() {
                self.step(TransactionStep::LateRequest(0))?;
            }
            while let Some(batch) = self.batches.first() {
                let is_waiting = batch.guard.is_some() && !batch.is_enlisted;
                self.step(if is_waiting {
                    TransactionStep::Enlist { batch: 0, is_heard: true }
                } else {
                    TransactionStep::Append { batch: 0, is_heard: true }
                })?;
            }
        }
        self.step(TransactionStep::TimeOut)?;
        while !self.markers.is_empty() {
            self.step(TransactionStep::Mark { marker: 0, is_heard: true, comes_again: false })?;
        }
        self.check_quiet()
    }

    fn describe(&self, out: &mut dyn Write) -> fmt::Result {
        let mut text = String::new();
        let unmarked = self.coordinator.query(TransactionQuery::Describe(vec![ID.into()]), NOW);
        write!(text, "{:?}{:?}{unmarked:?}{}", self.used, self.transaction(), self.coordinator_epoch)?;
        write!(text, "{:?}{:?}{:?}", self.partitions, self.clients, self.batches)?;
        write!(text, "{:?}{:?}{}{:?}", self.late_requests, self.markers, self.begun, self.decided)?;
        write!(text, "{:?}{:?}", self.given, self.coordinator.connections())?;
        out.write_str(&with_numbered_guards(&text))
    }
}
