//! Runs one [`Shard`]: appends its records, replays them, and releases replies once the records are committed.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use odradek_common::config::BrokerConfig;
use odradek_common::rng::Rng;
use odradek_common::seeded_bugs::{Bug, active};
use odradek_common::time::{Instant, Now};
use odradek_common::{ErrorCode, Offset, ProducerEpoch, ProducerId, TransactionDecision};
use odradek_records::{Batches, Compression, EndTxnMarker, RecordBatchBuilder};

use super::events::EventCounts;
use super::late_requests::{ConnectionVerdict, DoubtedRequest, LATE_REQUEST, NewestConnections, RequestSource};
use super::shard::{
    Append, AppendKind, AppendOutcome, CoordinatorLog, CoordinatorNote, InTransaction, Origin, Shard, ShardTurn,
    Ticket, Turn, TurnSection, response_error,
};
use super::survey::Survey;
use super::timers::Timers;

/// A reply that is ready to be sent.
pub type Completion<S> = (Ticket, Result<<S as Shard>::Response, ErrorCode>);

/// Limits and compression of appends.
#[derive(Clone, Copy, Debug)]
pub struct RuntimeConfig {
    /// How long records may take to be committed before the waiting clients receive an error.
    pub write_timeout: Duration,
    /// The size before compression at which divisible records are split into several batches, unless the log's own
    /// limit is lower.
    pub batch_bytes_max: usize,
    pub compression: Compression,
}

/// The end of a transaction that has written to a coordinator's log.
#[derive(Clone, Copy, Debug)]
pub struct TransactionEnd {
    pub producer: ProducerId,
    pub epoch: ProducerEpoch,
    pub marker: EndTxnMarker,
    /// Whether the transaction uses protocol 2 (KIP-890), which bumps the producer epoch for each marker.
    pub bumped: bool,
    /// Identifies the transaction coordinator's decision that led to this marker, if the sender provides it. It is used
    /// to detect duplicate markers.
    pub decision: Option<TransactionDecision>,
}

/// A coordinator could not be loaded because its log is corrupt.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LoadError {
    #[error("a batch cannot be read: {0}")]
    Batch(#[from] odradek_records::BatchError),
    #[error("the records of the batch at {offset} cannot be read: {error}")]
    Records { offset: Offset, error: odradek_records::RecordError },
}

/// The replies and the [`Shard::Pending`] value of one turn, held back until the turn's records are committed.
#[derive(Clone, Debug)]
struct ParkedTurn<R, P> {
    /// The high watermark that releases the replies.
    required: Offset,
    deadline: Instant,
    replies: Vec<(Ticket, Result<R, ErrorCode>)>,
    pending: Option<P>,
}

/// A shard with its timers and the replies that wait for a commit. Model checkers clone it to explore different
/// executions.
#[derive(Clone, Debug)]
pub struct Runtime<S: Shard> {
    shard: S,
    config: RuntimeConfig,
    timers: Timers<S::Timer>,
    /// Turns that wait for the high watermark, sorted by `required`. They also time out in this order.
    parked: VecDeque<ParkedTurn<S::Response, S::Pending>>,
    /// The requests that have not received a reply yet.
    open: BTreeSet<Ticket>,
    /// The offset after the last replayed record.
    written: Offset,
    /// The last known high watermark.
    committed: Offset,
    notes: Vec<CoordinatorNote>,
    events: EventCounts,
    /// How many undecodable records the load skipped, by reason.
    skipped: BTreeMap<String, u64>,
    /// The result of an optional first pass over the log, which finds superseded records. It is dropped when the load
    /// ends.
    survey: Option<Survey>,
    connections: NewestConnections,
}

impl<S: Shard> Runtime<S> {
    /// Creates an empty shard, ready to load its log.
    pub fn new(shard: S, config: RuntimeConfig) -> Self {
        Self {
            shard,
            config,
            timers: Timers::default(),
            parked: VecDeque::new(),
            open: BTreeSet::new(),
            written: Offset::ZERO,
            committed: Offset::ZERO,
            notes: Vec::new(),
            events: EventCounts::default(),
            skipped: BTreeMap::new(),
            survey: None,
            connections: NewestConnections::default(),
        }
    }

    pub fn shard(&self) -> &S {
        &self.shard
    }

    pub fn connections(&self) -> &NewestConnections {
        &self.connections
    }

    /// See [`NewestConnections::on_returned`].
    pub fn on_returned(&mut self, returned_at: Instant) {
        self.connections.on_returned(returned_at);
    }

    pub fn set_clock_doubted(&mut self, is_doubted: bool) {
        self.shard.set_clock_doubted(is_doubted);
    }

    pub fn set_expiry(&mut self, config: &BrokerConfig) {
        self.shard.set_expiry(config);
    }

    /// Returns the offset after the last record that has been replayed into the state.
    pub fn written(&self) -> Offset {
        self.written
    }

    /// Returns the number of requests that have not received a reply yet.
    pub fn open_requests(&self) -> usize {
        self.open.len()
    }

    /// Returns the messages for the broker's log that have accumulated since the last call.
    pub fn take_notes(&mut self) -> Vec<CoordinatorNote> {
        std::mem::take(&mut self.notes)
    }

    /// Returns the event counts since the last call, and resets them.
    pub fn take_events(&mut self) -> EventCounts {
        std::mem::take(&mut self.events)
    }

    /// Returns the shard's effects (work for other parts of the broker) since the last call.
    pub fn take_effects(&mut self) -> Vec<S::Effect> {
        self.shard.take_effects()
    }

    /// Returns how many undecodable records the load skipped, by reason. Counting stops at `SKIPPED_MAX` reasons.
    pub fn skipped(&self) -> impl Iterator<Item = (&str, u64)> {
        self.skipped.iter().map(|(why, count)| (why.as_str(), *count))
    }

    // ---- load ----

    /// Sets the high watermark before the load, so that the shard need not keep previous values while it replays
    /// committed records.
    pub fn load_committed(&mut self, high_watermark: Offset) {
        self.committed = self.committed.max(high_watermark);
        self.shard.on_committed(self.committed);
    }

    /// Starts a survey: a first pass over the log that finds superseded records, so that the load can skip them. This
    /// pays off for long logs. `hash_keys` must be random, to prevent crafted hash collisions.
    pub fn begin_survey(&mut self, hash_keys: (u64, u64)) {
        self.survey = Some(Survey::new(hash_keys));
    }

    /// Feeds the next batches of the log to the survey (the first pass of a load), and returns the offset at which to
    /// continue. Empty `batches` mark the end of the log, and yield `None`.
    pub fn survey(&mut self, batches: Bytes, decompressed_bytes_max: usize) -> Result<Option<Offset>, LoadError> {
        let mut next = None;
        for batch in Batches::new(batches) {
            let batch = batch?;
            if let Some(survey) = &mut self.survey {
                survey.note(&batch, self.committed, decompressed_bytes_max)?;
            }
            next = Some(batch.header.last_offset().plus(1));
        }

        if next.is_none()
            && let Some(survey) = &mut self.survey
        {
            survey.complete();
        }
        Ok(next)
    }

    /// Replays the next batches of the log. The whole log must be replayed before the first request. Records that
    /// cannot be decoded are counted and skipped, but an unreadable data batch is an error.
    pub fn load(&mut self, batches: Bytes, decompressed_bytes_max: usize) -> Result<(), LoadError> {
        for batch in Batches::new(batches) {
            let batch = batch?;
            let header = batch.header;
            let unreadable = |error| LoadError::Records { offset: header.base_offset, error };

            if self.survey.as_mut().is_some_and(|survey| survey.is_batch_superseded(&batch)) {
                // Later records supersede the whole batch.
            } else if header.attributes.is_control() {
                // A control batch without a readable transaction marker is skipped.
                if let Ok(Some((marker, _))) = EndTxnMarker::of_batch(&batch) {
                    self.shard.replay_marker(header.base_offset, header.producer_id, marker.is_commit);
                }
            } else {
                let producer = header.attributes.is_transactional().then_some(header.producer_id);
                let survey = self.survey.as_ref().filter(|_| producer.is_none());
                for record in batch.records(decompressed_bytes_max).map_err(unreadable)? {
                    let record = record.map_err(unreadable)?;
                    if survey.is_some_and(|survey| survey.is_superseded(record.key.as_ref(), record.offset)) {
                        continue;
                    }

                    let origin = Origin {
                        offset: record.offset,
                        written: record.timestamp,
                        producer,
                        producer_epoch: header.producer_epoch,
                    };
                    match S::decode(record.key, record.value) {
                        Ok(decoded) => self.shard.replay(origin, decoded),
                        Err(why) if self.skipped.len() < SKIPPED_MAX => {
                            *self.skipped.entry(why.to_string()).or_default() += 1
                        }
                        Err(_) => {}
                    }
                }
            }

            self.written = header.last_offset().plus(1);
        }
        Ok(())
    }

    /// Completes the load of a log that ends at `log_end` and is committed up to `high_watermark`.
    pub fn loaded(
        &mut self,
        log_end: Offset,
        high_watermark: Offset,
        now: Now,
        rng: &mut dyn Rng,
        log: &mut dyn CoordinatorLog,
    ) -> Vec<Completion<S>> {
        self.written = log_end;
        self.survey = None;
        let mut done = self.on_high_watermark(high_watermark, now, rng, log);

        let mut turn = Turn::new(now, rng);
        self.shard.on_loaded(&mut turn);
        let work = TurnOutput::of(turn);
        let _ = self.finish(work, now, rng, log, &mut done);
        done
    }

    // ---- operation ----

    /// Handles a request. Returns the replies that are ready, to this request or to others.
    pub fn request(
        &mut self,
        ticket: Ticket,
        request: S::Request,
        now: Now,
        rng: &mut dyn Rng,
        log: &mut dyn CoordinatorLog,
    ) -> Vec<Completion<S>> {
        self.respond(ticket, now, rng, log, |shard, turn| shard.handle(ticket, request, turn))
    }

    /// Handles a client's request like [`Runtime::request`], unless it would do harm as a delayed duplicate and its
    /// connection is suspect. It then replies with [`LATE_REQUEST`], or returns the request without a reply.
    pub fn request_from(
        &mut self,
        source: RequestSource,
        ticket: Ticket,
        request: S::Request,
        now: Now,
        rng: &mut dyn Rng,
        log: &mut dyn CoordinatorLog,
    ) -> Result<Vec<Completion<S>>, Box<DoubtedRequest<S::Request>>> {
        match S::retry_key(&request).map(|key| self.connections.judge(key, source, now.instant)) {
            Some(ConnectionVerdict::Abandoned) if self.shard.is_harmful_if_late(&request) => {
                Ok(vec![(ticket, Err(LATE_REQUEST))])
            }
            Some(ConnectionVerdict::AbandonedIfClosed(wait)) if self.shard.is_harmful_if_late(&request) => {
                Err(Box::new(DoubtedRequest { request, wait }))
            }
            _ => Ok(self.request(ticket, request, now, rng, log)),
        }
    }

    /// Appends a no-op record, and sends `answer` once that record is committed. The commit proves that no other
    /// coordinator had taken over: a cleanly elected successor would come from the ISR, and all ISR members have
    /// fetched the record in this leader's epoch.
    pub fn confirm(
        &mut self,
        ticket: Ticket,
        answer: Result<S::Response, ErrorCode>,
        now: Now,
        rng: &mut dyn Rng,
        log: &mut dyn CoordinatorLog,
    ) -> Vec<Completion<S>> {
        self.respond(ticket, now, rng, log, |shard, turn| {
            turn.record(shard.blank());
            turn.replies.push((ticket, answer));
        })
    }

    /// Runs `decide` as one turn of the shard, which replies to `ticket` either now or in a later turn.
    fn respond(
        &mut self,
        ticket: Ticket,
        now: Now,
        rng: &mut dyn Rng,
        log: &mut dyn CoordinatorLog,
        decide: impl FnOnce(&mut S, &mut ShardTurn<'_, S>),
    ) -> Vec<Completion<S>> {
        self.open.insert(ticket);
        let mut turn = Turn::new(now, rng);
        decide(&mut self.shard, &mut turn);
        let work = TurnOutput::of(turn);
        let mut done = Vec::new();
        // A failed append is reported to the client through `done`.
        let _ = self.finish(work, now, rng, log, &mut done);
        done
    }

    /// Runs a read-only request, without waiting for a commit.
    pub fn query(&self, query: S::Query, now: Now) -> S::Response {
        self.shard.query(query, now)
    }

    /// Releases the replies that the new high watermark covers.
    pub fn on_high_watermark(
        &mut self,
        high_watermark: Offset,
        now: Now,
        rng: &mut dyn Rng,
        log: &mut dyn CoordinatorLog,
    ) -> Vec<Completion<S>> {
        let mut done = Vec::new();
        self.committed = self.committed.max(high_watermark);
        self.shard.on_committed(self.committed);
        while let Some(parked) = self.parked.pop_front_if(|parked| parked.required <= self.committed) {
            self.complete(&mut done, parked.replies);
            self.settle(parked.pending, AppendOutcome::Committed, now, rng, log, &mut done);
        }
        done
    }

    /// Returns when [`Runtime::on_time`] should be called next.
    pub fn next_deadline(&self) -> Option<Instant> {
        let parked = self.parked.front().map(|parked| parked.deadline);
        [parked, self.timers.next_deadline()].into_iter().flatten().min()
    }

    /// Fires due timers, and replies with an error to requests whose records were not committed in time.
    pub fn on_time(&mut self, now: Now, rng: &mut dyn Rng, log: &mut dyn CoordinatorLog) -> Vec<Completion<S>> {
        let mut done = Vec::new();
        while let Some(parked) = self.parked.pop_front_if(|parked| parked.deadline <= now.instant) {
            let error = response_error(ErrorCode::RequestTimedOut);
            self.complete(&mut done, parked.replies.into_iter().map(|(ticket, _)| (ticket, Err(error))));
            self.settle(parked.pending, AppendOutcome::Late(error), now, rng, log, &mut done);
        }

        while let Some(timer) = self.timers.pop_due(now.instant) {
            let mut turn = Turn::new(now, rng);
            self.shard.on_timer(timer.clone(), &mut turn);
            let work = TurnOutput::of(turn);
            // Retry a timer whose records could not be appended, unless it is periodic and has already rescheduled
            // itself.
            let is_refused = self.finish(work, now, rng, log, &mut done).is_err();
            if is_refused && !self.timers.is_scheduled(&timer) && !active(Bug::RefusedTimerIsSpent) {
                self.timers.schedule(timer, now.instant, TIMER_RETRY_AFTER);
            }
        }
        done
    }

    /// Appends a transaction marker and applies it to the shard, unless it is a duplicate. The reply is sent once the
    /// marker is committed.
    pub fn end_transaction(
        &mut self,
        ticket: Ticket,
        end: TransactionEnd,
        response: S::Response,
        now: Now,
        log: &mut dyn CoordinatorLog,
    ) -> Vec<Completion<S>> {
        let TransactionEnd { producer, epoch, marker, bumped, decision } = end;
        let batch = marker.batch(producer, epoch, now.wall);
        let offset = match log.append(Append { batch, records: 1, kind: AppendKind::Marker { bumped, decision } }) {
            Ok(offset) => offset,
            Err(error) => return vec![(ticket, Err(response_error(error)))],
        };

        if offset >= self.written {
            self.shard.replay_marker(offset, producer, marker.is_commit);
            self.written = offset.plus(1);
        } else if self.written <= self.committed {
            return vec![(ticket, Ok(response))];
        }

        self.open.insert(ticket);
        self.park(now, vec![(ticket, Ok(response))], None);
        Vec::new()
    }

    /// Drops the shard after the leadership is lost, and fails all open requests with `error`.
    pub fn unload(self, error: ErrorCode) -> Vec<Completion<S>> {
        self.open.into_iter().map(|ticket| (ticket, Err(error))).collect()
    }

    // ---- one turn ----

    /// Carries out a turn: updates its timers, appends its records, and sends its replies or parks them until the
    /// commit. If this returns an error, some or all of the records were not appended.
    fn finish(
        &mut self,
        work: TurnOutput<S>,
        now: Now,
        rng: &mut dyn Rng,
        log: &mut dyn CoordinatorLog,
        done: &mut Vec<Completion<S>>,
    ) -> Result<(), ErrorCode> {
        let mut cancelled = Vec::new();
        for (timer, after) in work.timers {
            match after {
                Some(after) => self.timers.schedule(timer, now.instant, after),
                None => cancelled.extend(self.timers.cancel(&timer).map(|deadline| (timer, deadline))),
            }
        }
        self.complete(done, work.immediate);

        let appended =
            work.sealed.into_iter().chain([work.section]).try_for_each(|section| self.append(section, now, log));
        if appended.is_ok() {
            self.notes.extend(work.notes);
            self.events.add(work.events);
        } else {
            // The records that made the cancelled timers unnecessary may be missing from the log.
            for (timer, deadline) in cancelled {
                if !self.timers.is_scheduled(&timer) {
                    self.timers.schedule(timer, now.instant, deadline.saturating_since(now.instant));
                }
            }
        }

        match appended {
            Ok(()) if self.written > self.committed => {
                if !work.replies.is_empty() || work.pending.is_some() {
                    self.park(now, work.replies, work.pending);
                }
            }
            Ok(()) => {
                self.complete(done, work.replies);
                self.settle(work.pending, AppendOutcome::Committed, now, rng, log, done);
            }
            Err(error) => {
                let replies = work.replies.into_iter();
                self.complete(done, replies.map(|(ticket, reply)| (ticket, Err(S::append_error(&reply, error)))));
                self.settle(work.pending, AppendOutcome::Refused(response_error(error)), now, rng, log, done);
            }
        }
        appended
    }

    fn settle(
        &mut self,
        pending: Option<S::Pending>,
        outcome: AppendOutcome,
        now: Now,
        rng: &mut dyn Rng,
        log: &mut dyn CoordinatorLog,
        done: &mut Vec<Completion<S>>,
    ) {
        let Some(pending) = pending else { return };
        let mut turn = Turn::new(now, rng);
        self.shard.on_appended(pending, outcome, &mut turn);
        let work = TurnOutput::of(turn);
        // A failed append is reported to the waiting clients through `done`.
        let _ = self.finish(work, now, rng, log, done);
    }

    fn complete(&mut self, done: &mut Vec<Completion<S>>, completions: impl IntoIterator<Item = Completion<S>>) {
        done.extend(completions.into_iter().filter(|(ticket, _)| self.open.remove(ticket)));
    }

    fn park(&mut self, now: Now, replies: Vec<Completion<S>>, pending: Option<S::Pending>) {
        let deadline = now.instant + self.config.write_timeout;
        assert!(
            self.parked.back().is_none_or(|last| last.required <= self.written),
            "turns wait in the order of the log"
        );
        self.parked.push_back(ParkedTurn { required: self.written, deadline, replies, pending });
    }

    /// Appends a section's records and replays them into the shard. Records that could not be appended have no effect.
    /// If the section may be split into several batches (`is_divisible`), a batch that is too large does not prevent
    /// the others from being appended.
    fn append(
        &mut self,
        section: TurnSection<S::Record>,
        now: Now,
        log: &mut dyn CoordinatorLog,
    ) -> Result<(), ErrorCode> {
        let TurnSection { records, is_divisible, transaction } = section;
        let producer = transaction.map(|transaction| transaction.producer);
        let producer_epoch = transaction.map_or(ProducerEpoch(-1), |transaction| transaction.epoch);
        // An indivisible section becomes a single batch of any size. The log refuses it if it is too large.
        let batch_bytes_max = is_divisible.then(|| self.config.batch_bytes_max.min(log.batch_bytes_max()));

        let mut appended = Ok(());
        let mut records = records.into_iter().peekable();
        while records.peek().is_some() {
            let mut builder = RecordBatchBuilder::new().compression(self.config.compression);
            let mut kind = AppendKind::Records;
            if let Some(InTransaction { producer, epoch, guard }) = transaction {
                builder = builder.producer(producer, epoch, -1).transactional(true);
                kind = guard.map_or(kind, AppendKind::Verified);
            }

            let mut batched = Vec::new();
            while let Some(record) = records.peek() {
                let Ok((key, value)) = S::encode(record) else { return Err(ErrorCode::UnknownServerError) };
                let size = key.len() + value.as_ref().map_or(0, Bytes::len) + RECORD_OVERHEAD_BYTES;
                if !builder.is_empty() && batch_bytes_max.is_some_and(|max| builder.size() + size > max) {
                    break;
                }
                builder.append(now.wall, Some(&key), value.as_deref());
                batched.extend(records.next());
            }
            assert!(!batched.is_empty(), "each batch takes a record, however large");

            let batch = builder.build().map_err(|_| ErrorCode::RecordListTooLarge)?;
            let first = match log.append(Append { batch, records: batched.len(), kind }) {
                Ok(first) => first,
                Err(error @ (ErrorCode::MessageTooLarge | ErrorCode::RecordListTooLarge)) if is_divisible => {
                    appended = Err(error);
                    continue;
                }
                Err(error) => return Err(error),
            };

            for (record, n) in batched.into_iter().zip(0..) {
                self.shard
                    .replay(Origin { offset: first.plus(n), written: now.wall, producer, producer_epoch }, record);
                self.written = first.plus(n + 1);
            }
        }
        appended
    }
}

/// The delay before a timer fires again after its records could not be appended. Kafka uses the same value.
pub const TIMER_RETRY_AFTER: Duration = Duration::from_millis(500);

/// A load stops counting skipped records once it has seen this many distinct reasons.
const SKIPPED_MAX: usize = 100;

/// An upper bound on the bytes that a record needs besides its key and value: lengths, deltas and attributes.
const RECORD_OVERHEAD_BYTES: usize = 32;

/// The output of a [`Turn`], separated from its borrow of the random number generator.
struct TurnOutput<S: Shard> {
    sealed: Vec<TurnSection<S::Record>>,
    section: TurnSection<S::Record>,
    replies: Vec<Completion<S>>,
    immediate: Vec<Completion<S>>,
    timers: Vec<(S::Timer, Option<Duration>)>,
    pending: Option<S::Pending>,
    notes: Vec<CoordinatorNote>,
    events: EventCounts,
}

impl<S: Shard> TurnOutput<S> {
    fn of(turn: ShardTurn<'_, S>) -> Self {
        let Turn { sealed, section, replies, immediate, timers, pending, notes, events, .. } = turn;
        Self { sealed, section, replies, immediate, timers, pending, notes, events }
    }
}
