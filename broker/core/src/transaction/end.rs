//! Ends transactions: EndTxn in both transaction protocols, the markers, and timeouts.
//!
//! 1. [`TransactionShard::end`] writes the decision (`PrepareCommit` or `PrepareAbort`). The client receives the
//!    response once that record is committed.
//! 2. [`TransactionShard::send_markers`] then requests the markers. Each partition that has written its marker is
//!    reported to [`TransactionShard::marked`].
//! 3. After the last partition, [`TransactionShard::marked`] writes that the transaction is complete.

use std::sync::Arc;

use odradek_common::time::Now;
use odradek_common::{ErrorCode, ProducerEpoch, ProducerId, optional_assert};

use super::state::{NamedPartition, Transaction, TransactionState, TransactionVersion};
use super::{Markers, Producer, TransactionEffect, TransactionResponse, TransactionShard, TransactionTurn};
use crate::coordinator::{CoordinatorEvent, Ticket};

/// How to handle an EndTxn request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum EndDecision {
    Prepare,
    /// The request is a retry of the one that ended the transaction.
    Repeated,
    Refused(ErrorCode),
}

impl TransactionShard {
    #[allow(clippy::too_many_arguments)]
    pub(super) fn end(
        &mut self,
        ticket: Ticket,
        id: Arc<str>,
        producer: Producer,
        is_commit: bool,
        version: TransactionVersion,
        fresh: Option<ProducerId>,
        turn: &mut TransactionTurn<'_>,
    ) {
        let Some(current) = self.transactions.get(&*id) else {
            return turn.refuse(ticket, ErrorCode::InvalidProducerIdMapping);
        };

        let decision = if version.bumps_epoch() {
            decide_second_protocol(current, producer, is_commit)
        } else {
            decide_first_protocol(current, producer, is_commit)
        };
        match decision {
            EndDecision::Refused(error) => turn.refuse(ticket, error),
            EndDecision::Repeated => {
                let producer = Producer { id: current.producer, epoch: current.epoch };
                turn.reply(ticket, TransactionResponse::EndedBefore(producer));
            }
            EndDecision::Prepare => {
                let needs_id = version.bumps_epoch() && current.is_exhausted();
                if needs_id && fresh.is_none() {
                    return turn.reply_now(ticket, TransactionResponse::NeedsProducerId);
                }

                let version = if version.bumps_epoch() { version } else { TransactionVersion::V0 };
                let next = current.prepared(is_commit, version, fresh.filter(|_| needs_id), turn.wall().0);
                let after = next.completed(turn.wall().0);
                self.write(id, Some(next), turn);
                let producer = Producer { id: after.producer, epoch: after.epoch };
                turn.reply(ticket, TransactionResponse::Producer(producer));
            }
        }
    }

    // ---- markers ----

    /// Emits a [`TransactionEffect::SendMarkers`] for each transaction whose prepare record has been committed.
    pub(super) fn send_markers(&mut self) {
        while let Some(first) = self.decided.first_entry()
            && *first.key() < self.committed
        {
            let (decided, id) = first.remove_entry();
            let (Some(transaction), Some(unmarked)) = (self.transactions.get(&*id), self.unmarked.get(&id)) else {
                continue;
            };
            assert!(transaction.state.is_prepared(), "markers belong to a decided transaction");
            assert_eq!(unmarked.decided, decided, "markers belong to the last decision");
            self.effects.push(TransactionEffect::SendMarkers(Markers {
                producer: Producer { id: transaction.producer, epoch: transaction.epoch },
                is_commit: transaction.state == TransactionState::PrepareCommit,
                version: transaction.version,
                decided,
                partitions: Arc::new(unmarked.partitions.clone()),
                id,
            }));
        }
    }

    /// Notes that `partitions` have written their markers, and completes the transaction after the last one. A report
    /// for another producer ID or epoch is stale, and is ignored.
    pub(super) fn marked(
        &mut self,
        ticket: Ticket,
        id: Arc<str>,
        producer: Producer,
        partitions: &[NamedPartition],
        turn: &mut TransactionTurn<'_>,
    ) {
        let current = self.transactions.get(&*id);
        let current = current.filter(|current| {
            current.state.is_prepared() && (current.producer, current.epoch) == (producer.id, producer.epoch)
        });
        let (Some(current), Some(unmarked)) = (current, self.unmarked.get_mut(&id)) else {
            return turn.reply_now(ticket, TransactionResponse::Done);
        };

        for partition in partitions {
            unmarked.partitions.remove(partition);
        }
        if !unmarked.partitions.is_empty() {
            return turn.reply_now(ticket, TransactionResponse::Done);
        }

        turn.count(match current.state {
            TransactionState::PrepareCommit => CoordinatorEvent::TransactionCommitted,
            _ => CoordinatorEvent::TransactionAborted,
        });
        let next = current.completed(turn.wall().0);
        self.write(id.clone(), Some(next.clone()), turn);
        turn.reply(ticket, TransactionResponse::Done);
        self.end_waiting(&id, next, turn);
    }

    // ---- timeouts ----

    pub(super) fn abort_timed_out(&mut self, turn: &mut TransactionTurn<'_>) {
        turn.divisible();
        for id in self.timed_out(turn.now) {
            self.abort_if_timed_out(&id, None, turn);
        }
    }

    /// Returns the transactional IDs whose open transactions have timed out.
    pub(super) fn timed_out(&mut self, now: Now) -> Vec<Arc<str>> {
        let Self { transactions, ongoing, ages, .. } = self;
        optional_assert!(
            transactions.iter().filter(|(_, it)| it.state == TransactionState::Ongoing).map(|(id, _)| id).eq(&*ongoing),
            "exactly the open transactions are listed"
        );
        let open = ongoing.iter().filter_map(|id| Some((id, transactions.get(id)?)));
        let timed_out = open.filter(|(id, open)| open.is_timed_out(ages.age_ms(id, open.started_ms, now)));
        let timed_out = timed_out.map(|(id, _)| id.clone()).collect();
        ages.looked_through(now);
        timed_out
    }

    pub(super) fn abort_if_timed_out(
        &mut self,
        id: &Arc<str>,
        fresh: Option<ProducerId>,
        turn: &mut TransactionTurn<'_>,
    ) {
        let now_ms = turn.wall().0;
        let open = self.transactions.get(id).filter(|current| current.state == TransactionState::Ongoing);
        let is_timed_out = |open: &&Transaction| open.is_timed_out(self.ages.age_ms(id, open.started_ms, turn.now));
        let Some(current) = open.filter(is_timed_out) else { return };

        let needs_id = self.level.bumps_epoch() && current.is_exhausted();
        if needs_id && fresh.is_none() {
            return self.effects.push(TransactionEffect::NeedsProducerId(id.clone()));
        }

        let producer = current.producer;
        let epoch = current.epoch;
        let timeout_ms = current.timeout_ms;
        turn.note(format!(
            "the transaction of {id:?} (producer {producer}, epoch {epoch}) is aborted: it is open for longer than its \
             {timeout_ms} ms"
        ));
        turn.count(CoordinatorEvent::TransactionTimedOut);
        let fenced = current.fenced(self.level, fresh.filter(|_| needs_id), now_ms);
        self.write(id.clone(), Some(fenced), turn);
    }
}

/// Validates an EndTxn in the original transaction protocol, which does not bump the epoch. A retry can therefore only
/// be recognised by the transaction's state.
fn decide_first_protocol(current: &Transaction, producer: Producer, is_commit: bool) -> EndDecision {
    let owner = current.owner();
    if owner.id != producer.id {
        return EndDecision::Refused(ErrorCode::InvalidProducerIdMapping);
    }
    if owner.epoch != producer.epoch {
        return EndDecision::Refused(ErrorCode::ProducerFenced);
    }
    match (current.state, is_commit) {
        // A producer that took over the transaction (KIP-939) needs a new ID or epoch afterwards, and the old response
        // has no fields for them.
        _ if current.successor().is_some() => EndDecision::Refused(ErrorCode::UnsupportedVersion),
        (TransactionState::PrepareCommit | TransactionState::PrepareAbort, _) => {
            EndDecision::Refused(ErrorCode::ConcurrentTransactions)
        }
        (TransactionState::Ongoing, _) => EndDecision::Prepare,
        (TransactionState::CompleteCommit, true) | (TransactionState::CompleteAbort, false) => EndDecision::Repeated,
        _ => EndDecision::Refused(ErrorCode::InvalidTxnState),
    }
}

/// Validates an EndTxn in transaction protocol 2 (KIP-890), which bumps the epoch. A retry carries the previous epoch,
/// or the last epoch of the previous producer ID. Both outcomes are accepted without an open transaction, because the
/// coordinator does not know of one that has written nothing (KAFKA-21181).
fn decide_second_protocol(current: &Transaction, producer: Producer, is_commit: bool) -> EndDecision {
    let is_before = i32::from(current.epoch.0) == i32::from(producer.epoch.0) + 1;
    let is_before_overflow = current.previous_producer == producer.id
        && producer.epoch == ProducerEpoch(i16::MAX - 1)
        && current.epoch == ProducerEpoch(0);
    let owner = current.owner();
    let is_current = owner.epoch == producer.epoch;
    let is_valid_epoch = match current.state {
        TransactionState::CompleteCommit | TransactionState::CompleteAbort => {
            is_before || is_before_overflow || is_current
        }
        _ => is_current,
    };

    if current.state.is_prepared() {
        return EndDecision::Refused(ErrorCode::ConcurrentTransactions);
    }
    if owner.id != producer.id && !is_before_overflow {
        return EndDecision::Refused(ErrorCode::InvalidProducerIdMapping);
    }
    if !is_valid_epoch {
        return EndDecision::Refused(ErrorCode::ProducerFenced);
    }

    let is_repeated = is_before || is_before_overflow;
    match (current.state, is_commit) {
        (TransactionState::Ongoing, _) => EndDecision::Prepare,
        (TransactionState::CompleteCommit, true) | (TransactionState::CompleteAbort, false) if is_repeated => {
            EndDecision::Repeated
        }
        (TransactionState::Empty | TransactionState::CompleteCommit | TransactionState::CompleteAbort, _)
            if !is_repeated =>
        {
            EndDecision::Prepare
        }
        // The coordinator aborted the transaction, after a timeout or for a new producer. Return PRODUCER_FENCED,
        // because clients recover from that but not from INVALID_TXN_STATE (KAFKA-20785).
        (TransactionState::CompleteAbort, true) if is_repeated => EndDecision::Refused(ErrorCode::ProducerFenced),
        _ => EndDecision::Refused(ErrorCode::InvalidTxnState),
    }
}
