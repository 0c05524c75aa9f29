//! The batches of idempotent producers that one connection has sent in vain, until they come again.
//!
//! A producer sends several batches without waiting. The first may be refused for a passing reason: the broker does not know
//! the topic or does not lead yet, or too few replicas are in sync. If the partition knows the producer, the sequences keep the
//! next batch from overtaking it. If the producer is new there, or has expired, only its connection shows that a batch is
//! missing.
//!
//! Either way, the next batch gets the error of the first one again. After OUT_OF_ORDER_SEQUENCE_NUMBER, librdkafka would raise its
//! epoch and send the unacknowledged batches of all partitions as new ones, so that some are stored twice.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use odradek_common::time::Instant;
use odradek_common::{ErrorCode, ProducerEpoch, ProducerId};
use odradek_records::BatchHeader;
use odradek_records::header::sequence_minus;
use odradek_wire::Uuid;
use parking_lot::Mutex;

/// How long a refusal counts. The batch may have gone to another leader instead of coming again. Batches that were in flight
/// with it arrive within the clients' default `request.timeout.ms`.
const REFUSAL_LASTS: Duration = Duration::from_secs(30);

/// The most refusals that a connection remembers, at some 100 bytes each.
const REFUSALS_MAX: usize = 4_096;

/// Sequences wrap at 2^31. A distance below half of that identifies a later one.
const SEQUENCES_AHEAD_MAX: i32 = 1 << 30;

/// A partition as a request names it. The broker need not know it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct RequestedPartition {
    /// A hash of the topic's name or id, which has a fixed size whatever the client sends.
    topic: u64,
    index: i32,
}

impl RequestedPartition {
    pub fn new(name: &str, id: Uuid, index: i32) -> Self {
        let mut hasher = DefaultHasher::new();
        (name, id.0).hash(&mut hasher);
        Self { topic: hasher.finish(), index }
    }
}

#[derive(Clone, Copy, Debug)]
struct BatchRefusal {
    sequence: i32,
    error: ErrorCode,
    at: Instant,
}

impl BatchRefusal {
    fn counts(&self, now: Instant) -> bool {
        now.saturating_since(self.at) < REFUSAL_LASTS
    }
}

#[derive(Debug, Default)]
struct RefusalTable {
    /// The earliest refused batch of each producer in each partition.
    refusals: BTreeMap<(RequestedPartition, ProducerId, ProducerEpoch), BatchRefusal>,
    swept: Instant,
}

/// Shared by a connection and its requests, which may continue on other threads.
#[derive(Debug, Default)]
pub struct RefusedBatches {
    table: Mutex<RefusalTable>,
    /// `false`: the table is empty. Changed under its lock.
    may_have_any: AtomicBool,
}

impl RefusedBatches {
    /// Drops outdated refusals, and returns whether any is left.
    pub fn has_any(&self, now: impl FnOnce() -> Instant) -> bool {
        if !self.may_have_any.load(Ordering::Acquire) {
            return false;
        }
        let mut table = self.table.lock();
        let now = now();
        if now.saturating_since(table.swept) >= REFUSAL_LASTS {
            table.refusals.retain(|_, refusal| refusal.counts(now));
            table.swept = now;
        }
        self.may_have_any.store(!table.refusals.is_empty(), Ordering::Release);
        !table.refusals.is_empty()
    }

    /// Remembers a batch that was not appended, if its producer will send it again.
    pub fn on_refused(&self, partition: RequestedPartition, batch: &[u8], error: ErrorCode, now: Instant) {
        let Some(header) = header_of_producer(batch).filter(|_| error.is_retriable()) else { return };
        let mut table = self.table.lock();
        if table.refusals.len() < REFUSALS_MAX {
            let refusal = BatchRefusal { sequence: header.base_sequence, error, at: now };
            table.refusals.entry((partition, header.producer_id, header.producer_epoch)).or_insert(refusal);
            self.may_have_any.store(true, Ordering::Release);
        }
    }

    /// Returns the error of an earlier batch of the same producer that was refused and has not come again.
    pub fn on_received(&self, partition: RequestedPartition, batch: &[u8], now: Instant) -> Option<ErrorCode> {
        let header = header_of_producer(batch)?;
        let key = (partition, header.producer_id, header.producer_epoch);
        let mut table = self.table.lock();
        let earlier = table.refusals.get(&key).copied().filter(|refusal| {
            let distance = sequence_minus(header.base_sequence, refusal.sequence);
            refusal.counts(now) && (1..SEQUENCES_AHEAD_MAX).contains(&distance)
        });
        if earlier.is_none() {
            table.refusals.remove(&key);
        }
        earlier.map(|refusal| refusal.error)
    }
}

fn header_of_producer(batch: &[u8]) -> Option<BatchHeader> {
    BatchHeader::parse(batch).ok().filter(|header| header.has_producer() && header.base_sequence >= 0)
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use odradek_common::time::Timestamp;
    use odradek_records::RecordBatchBuilder;

    use super::*;

    fn batch(producer: i64, epoch: i16, sequence: i32) -> Bytes {
        let mut builder = RecordBatchBuilder::new().producer(ProducerId(producer), ProducerEpoch(epoch), sequence);
        builder.append(Timestamp(1), None, None);
        builder.build().expect("a small batch")
    }

    fn partition(index: i32) -> RequestedPartition {
        RequestedPartition::new("t", Uuid::ZERO, index)
    }

    #[test]
    fn a_refusal_holds_up_later_batches_of_its_producer_until_the_batch_comes_again() {
        let refused = RefusedBatches::default();
        let now = Instant::default();
        refused.on_refused(partition(0), &batch(7, 0, i32::MAX), ErrorCode::NotLeaderOrFollower, now);
        refused.on_refused(partition(0), &batch(7, 0, 0), ErrorCode::NotLeaderOrFollower, now);
        refused.on_refused(partition(1), &batch(7, 0, 0), ErrorCode::MessageTooLarge, now);
        // Partition, producer, epoch, sequence, whether it follows a refusal.
        for case in [
            (0, 7, 0, 0, true),
            (0, 7, 0, 9, true),
            (1, 7, 0, 1, false),
            (0, 8, 0, 1, false),
            (0, 7, 1, 1, false),
            (0, 7, 0, i32::MAX, false),
            (0, 7, 0, 0, false),
        ] {
            let (index, producer, epoch, sequence, expected) = case;
            let follows = refused.on_received(partition(index), &batch(producer, epoch, sequence), now);
            assert_eq!(follows, expected.then_some(ErrorCode::NotLeaderOrFollower), "{case:?}");
        }
        assert!(!refused.has_any(|| now));
    }

    #[test]
    fn refusals_are_limited_in_number_and_time() {
        let refused = RefusedBatches::default();
        let now = Instant::default();
        for index in 0..2 * REFUSALS_MAX as i32 {
            refused.on_refused(partition(index), &batch(7, 0, 0), ErrorCode::UnknownTopicOrPartition, now);
        }
        assert_eq!(refused.table.lock().refusals.len(), REFUSALS_MAX);
        assert_eq!(refused.on_received(partition(0), &batch(7, 0, 1), now + REFUSAL_LASTS), None);
        assert!(!refused.has_any(|| now + REFUSAL_LASTS));
    }
}
