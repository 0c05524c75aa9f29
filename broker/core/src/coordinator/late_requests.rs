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
//! refused only with evidence that its connection was abandoned: the client has closed it, or has replaced it after a
//! long silence. See `docs/decisions/0046-late-requests.md`.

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

/// Limits the table of connections to about 6 MB per coordinator. With more keys than this, a key may be evicted before
/// [`REQUEST_DELAY_MAX`] has passed.
const KEYS_PER_GENERATION_MAX: usize = 100_000;

/// A pool opens another connection while its others are busy. A client that opens one after an older connection has
/// been silent for this long has given up waiting for a response there.
const REPLACED_AFTER: Duration = Duration::from_secs(2);

/// How long after a late request the end of its stream may arrive. This allows for one retransmission.
const CLOSE_DELAY_MAX: Duration = Duration::from_millis(500);

/// The times in which a connection had nothing to answer, and its client may have been waiting for delayed requests.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Silence {
    /// When the connection last had all its requests answered.
    since: Instant,
    /// The start and the end of the last long silence. The request that ended it may have been delayed too, so its
    /// response does not show that the client is still there.
    last_long: Option<(Instant, Instant)>,
}

impl Silence {
    pub fn since(since: Instant) -> Self {
        Self { since, last_long: None }
    }

    /// Records that the connection has answered all its requests, of which the last had arrived at `asked_at`.
    pub fn on_answered(&mut self, asked_at: Instant, now: Instant) {
        if asked_at.saturating_since(self.since) >= REPLACED_AFTER {
            self.last_long = Some((self.since, asked_at));
        }
        self.since = now;
    }

    fn includes(self, time: Instant) -> bool {
        self.since < time || self.last_long.is_some_and(|(start, end)| start < time && time < end)
    }
}

/// The connection on which a request arrived.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RequestSource {
    connected_at: Instant,
    silence: Silence,
    client_id_hash: u64,
}

impl RequestSource {
    pub fn new(connected_at: Instant, silence: Silence, client_id: &str) -> Self {
        Self { connected_at, silence, client_id_hash: hash(client_id) }
    }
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
    is_shared: bool,
}

impl RetryKey {
    pub fn of(fields: impl Hash) -> Self {
        Self { hash: hash(fields), is_shared: false }
    }

    /// Creates a key that several processes may use in turn, so that a newer connection need not be a replacement.
    pub fn shared(fields: impl Hash) -> Self {
        Self { hash: hash(fields), is_shared: true }
    }
}

fn hash(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

/// For each [`RetryKey`], the time at which the newest connection that used it was opened. The table is kept only in
/// memory, and is dropped when the coordinator resigns.
#[derive(Clone, Debug, Default)]
pub struct NewestConnections {
    /// The keys used since `current_since`. Periodically `current` replaces `previous`, which expires old keys without
    /// a timer or a scan.
    current: BTreeMap<u64, Instant>,
    previous: BTreeMap<u64, Instant>,
    current_since: Instant,
    /// When this broker became the coordinator again, if it had recently been the coordinator before.
    returned_at: Option<Instant>,
}

impl NewestConnections {
    /// Records that this broker became the coordinator again at `returned_at`, which makes all silent connections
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
        *newest = source.connected_at.max(*newest);

        let is_older = source.connected_at < *newest;
        let is_silent_since_return = self.returned_at.is_some_and(|returned_at| {
            source.silence.includes(returned_at) && now.saturating_since(returned_at) < REQUEST_DELAY_MAX
        });
        if !key.is_shared && newest.saturating_since(source.silence.since) >= REPLACED_AFTER {
            ConnectionVerdict::Abandoned
        } else if source.silence.includes(*newest) || is_silent_since_return {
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

    /// Each step has the current second, the key, the client ID, the seconds at which the connection was opened and
    /// fell silent, and the verdict.
    fn check(mut connections: NewestConnections, steps: &[(u64, &str, &str, [u64; 2], ConnectionVerdict)]) {
        for step @ &(now, key, client_id, [connected, silent], expected) in steps {
            let source = RequestSource::new(second(connected), Silence::since(second(silent)), client_id);
            let key = if key == "init" { RetryKey::shared(key) } else { RetryKey::of(key) };
            assert_eq!(connections.judge(key, source, second(now)), expected, "{step:?}");
        }
    }

    #[test]
    fn a_connection_is_replaced_only_by_one_of_the_same_key_and_client_that_follows_a_long_silence() {
        let steps = [
            (5, "end", "a", [1, 4], InUse),
            (50, "end", "a", [35, 35], InUse),
            (50, "end", "a", [1, 5], Abandoned),
            (50, "end", "a", [1, 34], DOUBTED),
            (50, "end", "a", [35, 50], InUse),
            (50, "add", "a", [1, 5], InUse),
            (50, "end", "b", [1, 5], InUse),
        ];
        check(NewestConnections::default(), &steps);
    }

    #[test]
    fn a_connection_that_was_used_beside_the_newest_one_does_not_wait_however_long_it_has_been_idle() {
        check(NewestConnections::default(), &[(3, "end", "a", [2, 2], InUse), (500, "end", "a", [1, 3], POOLED)]);
    }

    #[test]
    fn a_process_may_take_its_transactional_id_back_on_an_idle_connection() {
        check(NewestConnections::default(), &[(50, "init", "a", [50, 50], InUse), (60, "init", "a", [1, 2], DOUBTED)]);
    }

    #[test]
    fn a_key_is_remembered_for_the_longest_delay_and_then_forgotten() {
        let steps = [
            (15 * MINUTE, "kept", "a", [9, 9], InUse),
            (15 * MINUTE, "idle", "a", [9, 9], InUse),
            (16 * MINUTE, "other", "a", [1, 1], InUse),
            (31 * MINUTE, "kept", "a", [1, 1], Abandoned),
            (32 * MINUTE, "other", "a", [1, 1], InUse),
            (33 * MINUTE, "kept", "a", [1, 1], Abandoned),
            (33 * MINUTE, "idle", "a", [1, 1], InUse),
        ];
        check(NewestConnections::default(), &steps);
    }

    #[test]
    fn a_coordinator_that_has_returned_doubts_a_connection_until_it_has_answered_on_it() {
        let mut connections = NewestConnections::default();
        connections.on_returned(second(10));
        let steps = [
            (11, "end", "a", [1, 2], DOUBTED),
            (12, "end", "a", [1, 11], InUse),
            (17 * MINUTE, "end", "b", [1, 2], InUse),
        ];
        check(connections, &steps);
    }

    #[test]
    fn the_response_to_another_delayed_request_does_not_end_the_doubt() {
        // The connection is opened at second 1, and a request arrives on it at second 40.
        let mut silence = Silence::since(second(5));
        silence.on_answered(second(40), second(42));
        silence.on_answered(second(43), second(43));
        let judge = |connections: &mut NewestConnections, connected, silence| {
            connections.judge(RetryKey::of("end"), RequestSource::new(second(connected), silence, ""), second(43))
        };

        for (newer, expected) in [(3, POOLED), (35, DOUBTED), (41, POOLED)] {
            let mut connections = NewestConnections::default();
            judge(&mut connections, newer, Silence::since(second(newer)));
            assert_eq!(judge(&mut connections, 1, silence), expected, "{newer}");
        }
        let mut returned = NewestConnections::default();
        returned.on_returned(second(35));
        assert_eq!(judge(&mut returned, 1, silence), DOUBTED);
    }

    #[test]
    fn memory_is_bounded() {
        let mut connections = NewestConnections::default();
        for key in 0..3 * KEYS_PER_GENERATION_MAX {
            connections.judge(RetryKey::of(key), RequestSource::new(second(1), Silence::default(), ""), second(1));
        }
        assert_eq!(connections.current.len() + connections.previous.len(), 2 * KEYS_PER_GENERATION_MAX);
    }
}
