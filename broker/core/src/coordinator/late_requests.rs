//! Recognises requests that may have been delayed on a connection which their client has abandoned (KAFKA-17754).
//!
//! ```text
//! connection 1   EndTxn(commit) ......... delayed by the network ......... arrives, and would commit transaction 2
//! connection 2                  EndTxn(commit)   AddPartitionsToTxn   Produce
//!                               \_ the retry _/  \______ transaction 2 ______/
//! ```
//!
//! The late copy is identical to a request that the client could send now, so only its connection gives it away. An
//! older connection alone proves nothing, because a client with a pool uses its connections in any order. A request is
//! refused if its correlation ID shows that it was written before the newer connection was opened, if its connection
//! was replaced after a long silence, or if the client has closed it. See `docs/decisions/0046-late-requests.md`.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::time::Duration;

use odradek_common::ErrorCode;
use odradek_common::time::Instant;

/// The coordinator's reply to a request that may be late. No client receives this code: the broker responds with a
/// retriable error that all clients know, and closes the connection.
pub const LATE_REQUEST: ErrorCode = ErrorCode::NetworkException;

/// The longest delay against which a request is protected. By default, Linux stops retransmitting after about 15
/// minutes, and a broker closes a silent connection after 10.
pub const REQUEST_DELAY_MAX: Duration = Duration::from_secs(16 * 60);

/// Limits the table of connections to about 8 MB per coordinator. With more keys than this, a key may be evicted before
/// [`REQUEST_DELAY_MAX`] has passed.
const KEYS_PER_GENERATION_MAX: usize = 100_000;

/// A pool opens another connection while its others are busy. A client that opens one after an older connection has
/// been silent for this long has given up waiting for a response there.
const REPLACED_AFTER: Duration = Duration::from_secs(2);

/// How long after a late request the end of its stream may arrive. This allows for one retransmission.
const CLOSE_DELAY_MAX: Duration = Duration::from_millis(500);

/// The connection on which a request arrived, and the request's place on it.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct RequestSource {
    pub opening: ConnectionOpening,
    pub correlation_id: i32,
    /// When the connection last had all its requests answered.
    pub silent_since: Instant,
    /// When the connection's previous transactional request arrived, or else when it was opened. A client waits for the
    /// response to one such request before it sends the next, so it had not abandoned the connection then. Requests of
    /// other APIs prove nothing, because they may have been delayed together with this one.
    pub in_use_at: Instant,
    /// True if the client has named its software (KIP-511). Such clients repeat an EndTxn that gets NOT_COORDINATOR.
    pub repeats_end_txn: bool,
    pub client_id_hash: u64,
}

impl RequestSource {
    pub fn hash_client_id(client_id: &str) -> u64 {
        hash(client_id)
    }
}

/// How a connection began. A newer connection is greater.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub struct ConnectionOpening {
    pub at: Instant,
    /// The correlation ID of the first request after authentication.
    pub correlation_id: i32,
}

/// What is known about the connection of a request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ConnectionVerdict {
    InUse,
    /// The connection was abandoned if the client's close has arrived after this wait, and is in use otherwise.
    AbandonedIfClosed(Duration),
    Abandoned,
}

/// A request that has had no effect yet. It must be refused if its connection is closed after `wait`, and otherwise be
/// submitted again.
#[derive(Debug)]
pub struct DoubtedRequest<R> {
    pub request: R,
    pub wait: Duration,
}

/// A hash of the fields that a request has in common with its retries, such as the API and the producer.
///
/// Only requests with the same key and client ID are compared, so clients with one connection for each API, and
/// processes that share a producer under different client IDs, are not mistaken for retries.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RetryKey {
    hash: u64,
    kind: RetryKind,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RetryKind {
    /// Several processes may use the key in turn, so a newer connection need not be a replacement.
    Shared,
    WithinTransaction,
    /// A late copy would commit or abort half a transaction.
    EndOfTransaction,
}

impl RetryKey {
    pub fn new(kind: RetryKind, fields: impl Hash) -> Self {
        Self { hash: hash(fields), kind }
    }
}

fn hash(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

/// For each [`RetryKey`], the newest connection that has used it. The table is kept only in memory, and is dropped when
/// the coordinator resigns.
#[derive(Clone, Debug, Default)]
pub struct NewestConnections {
    /// The keys used since `current_since`. Periodically `current` replaces `previous`, which expires old keys without
    /// a timer or a scan.
    current: BTreeMap<u64, ConnectionOpening>,
    previous: BTreeMap<u64, ConnectionOpening>,
    current_since: Instant,
    /// When this broker became the coordinator again, if it had recently been the coordinator before.
    returned_at: Option<Instant>,
}

impl NewestConnections {
    /// Records that this broker became the coordinator again at `returned_at`, which makes all older connections
    /// suspect. A client may have sent a request on one of them during this broker's previous leadership, and then
    /// retried it at another coordinator.
    pub fn on_returned(&mut self, returned_at: Instant) {
        self.returned_at = Some(returned_at);
    }

    /// Records a request's connection, and decides whether the client has abandoned it.
    pub fn judge(&mut self, key: RetryKey, source: RequestSource, now: Instant) -> ConnectionVerdict {
        if now.saturating_since(self.current_since) >= REQUEST_DELAY_MAX
            || self.current.len() >= KEYS_PER_GENERATION_MAX
        {
            self.previous = std::mem::take(&mut self.current);
            self.current_since = now;
        }

        let hash = key.hash ^ source.client_id_hash;
        let newest = self.current.entry(hash).or_insert_with(|| self.previous.remove(&hash).unwrap_or_default());
        *newest = source.opening.max(*newest);
        let is_older = source.opening < *newest;

        // Java and librdkafka continue their numbering on a new connection, so a lower ID was written before that one
        // was opened. A pool numbers either all its requests in order, or those of each connection from the start.
        let is_overtaken = is_older && source.correlation_id < newest.correlation_id;
        let is_replaced = newest.at.saturating_since(source.silent_since) >= REPLACED_AFTER;
        if key.kind != RetryKind::Shared && (is_overtaken || is_replaced) {
            return ConnectionVerdict::Abandoned;
        }

        // A retry at another coordinator has left no trace here, so only a client that repeats its request can prove
        // that it is still there.
        let is_unused_since_return = self.returned_at.is_some_and(|returned_at| {
            source.in_use_at < returned_at && now.saturating_since(returned_at) < REQUEST_DELAY_MAX
        });
        if is_unused_since_return && key.kind == RetryKind::EndOfTransaction && source.repeats_end_txn {
            ConnectionVerdict::Abandoned
        } else if is_unused_since_return || source.in_use_at < newest.at {
            ConnectionVerdict::AbandonedIfClosed(CLOSE_DELAY_MAX)
        } else if is_older {
            // The client has used both connections at once. A pool does that all the time, and must not wait.
            ConnectionVerdict::AbandonedIfClosed(Duration::ZERO)
        } else {
            ConnectionVerdict::InUse
        }
    }
}

#[cfg(test)]
mod tests {
    use super::ConnectionVerdict::{Abandoned, AbandonedIfClosed, InUse};
    use super::*;

    const DOUBTED: ConnectionVerdict = AbandonedIfClosed(CLOSE_DELAY_MAX);
    const POOLED: ConnectionVerdict = AbandonedIfClosed(Duration::ZERO);
    const MINUTE: u64 = 60;

    fn second(second: u64) -> Instant {
        Instant(0) + Duration::from_secs(second)
    }

    /// Takes the seconds at which the connection was opened, had its last transactional request, and fell silent.
    fn on([opened, in_use, silent]: [u64; 3]) -> RequestSource {
        RequestSource {
            opening: ConnectionOpening { at: second(opened), correlation_id: 0 },
            in_use_at: second(in_use),
            silent_since: second(silent),
            ..RequestSource::default()
        }
    }

    /// Sets the correlation IDs of the connection's first request and of this one.
    fn numbered(source: RequestSource, first: i32, correlation_id: i32) -> RequestSource {
        let opening = ConnectionOpening { correlation_id: first, ..source.opening };
        RequestSource { opening, correlation_id, ..source }
    }

    /// Each step has the current second, the key, the request's source and the verdict.
    fn check(mut connections: NewestConnections, steps: &[(u64, &str, RequestSource, ConnectionVerdict)]) {
        for step @ &(now, key, source, expected) in steps {
            let kind = match key {
                "init" => RetryKind::Shared,
                "end" => RetryKind::EndOfTransaction,
                _ => RetryKind::WithinTransaction,
            };
            assert_eq!(connections.judge(RetryKey::new(kind, key), source, second(now)), expected, "{step:?}");
        }
    }

    #[test]
    fn a_connection_is_replaced_by_one_of_the_same_key_and_client_that_follows_a_long_silence() {
        let steps = [
            (5, "end", on([1, 4, 4]), InUse),
            (50, "end", on([35, 35, 35]), InUse),
            (50, "end", on([1, 5, 5]), Abandoned),
            (50, "end", on([1, 5, 34]), DOUBTED),
            (50, "end", on([35, 50, 50]), InUse),
            (50, "add", on([1, 5, 5]), InUse),
            (50, "end", RequestSource { client_id_hash: 1, ..on([1, 5, 5]) }, InUse),
        ];
        check(NewestConnections::default(), &steps);
    }

    #[test]
    fn a_request_that_was_numbered_before_the_newest_connection_is_late_whatever_the_timing() {
        let steps = [
            (5, "end", numbered(on([5, 5, 5]), 21, 22), InUse),
            (9, "end", numbered(on([1, 4, 4]), 1, 20), Abandoned),
            (9, "end", numbered(on([1, 4, 9]), 1, 20), Abandoned),
            // A pool with one counter for all its connections.
            (9, "end", numbered(on([1, 4, 4]), 1, 23), DOUBTED),
            // The counter has wrapped around.
            (9, "end", numbered(on([5, 8, 8]), 21, 0), InUse),
        ];
        check(NewestConnections::default(), &steps);
    }

    #[test]
    fn a_pooled_connection_waits_until_it_has_had_a_transactional_request_beside_the_newest_one() {
        let steps = [
            (3, "end", numbered(on([2, 2, 2]), 1, 900), InUse),
            (4, "end", numbered(on([1, 1, 3]), 1, 2), DOUBTED),
            (500, "end", numbered(on([1, 4, 4]), 1, 3), POOLED),
        ];
        check(NewestConnections::default(), &steps);
    }

    #[test]
    fn a_process_may_take_its_transactional_id_back_on_an_idle_connection() {
        let steps = [(50, "init", numbered(on([50, 50, 50]), 7, 8), InUse), (60, "init", on([1, 2, 2]), DOUBTED)];
        check(NewestConnections::default(), &steps);
    }

    #[test]
    fn a_key_is_remembered_for_the_longest_delay_and_then_forgotten() {
        let steps = [
            (15 * MINUTE, "kept", on([9; 3]), InUse),
            (15 * MINUTE, "idle", on([9; 3]), InUse),
            (16 * MINUTE, "other", on([1; 3]), InUse),
            (31 * MINUTE, "kept", on([1; 3]), Abandoned),
            (32 * MINUTE, "other", on([1; 3]), InUse),
            (33 * MINUTE, "kept", on([1; 3]), Abandoned),
            (33 * MINUTE, "idle", on([1; 3]), InUse),
        ];
        check(NewestConnections::default(), &steps);
    }

    #[test]
    fn a_coordinator_that_has_returned_doubts_a_connection_until_it_has_had_a_transactional_request() {
        let mut connections = NewestConnections::default();
        connections.on_returned(second(10));
        let repeating = |times| RequestSource { repeats_end_txn: true, ..on(times) };
        let steps = [
            (12, "end", on([1, 2, 11]), DOUBTED),
            (12, "end", repeating([1, 2, 11]), Abandoned),
            (12, "add", repeating([1, 2, 11]), DOUBTED),
            (12, "end", repeating([1, 11, 11]), InUse),
            (17 * MINUTE, "end", repeating([1, 2, 2]), InUse),
        ];
        check(connections, &steps);
    }

    #[test]
    fn memory_is_bounded() {
        let mut connections = NewestConnections::default();
        for key in 0..3 * KEYS_PER_GENERATION_MAX {
            connections.judge(RetryKey::new(RetryKind::WithinTransaction, key), on([1; 3]), second(1));
        }
        assert_eq!(connections.current.len() + connections.previous.len(), 2 * KEYS_PER_GENERATION_MAX);
    }
}
