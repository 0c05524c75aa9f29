//! Decides when the receive buffer of a throttled connection is kept small.
//!
//! The kernel grows a receive buffer to megabytes, and fills it while the connection is muted. librdkafka does not pause when it is
//! throttled, so at 100 KB/s its requests wait there for longer than its timeout, and it sends their records again. With a small
//! buffer the records wait in the client's own queue, where no request timeout runs.
//!
//! Kafka gives every connection a small buffer, which limits the throughput of a link with a long round trip. Here only connections
//! that their quota makes slower than such a link get one.

use std::time::Duration;

use odradek_common::time::Instant;
use odradek_node::world::ReceiveBuffer;

/// The default of Kafka's `socket.receive.buffer.bytes`.
const SMALL_BUFFER: ReceiveBuffer = ReceiveBuffer::Fixed { bytes: 100 * 1024 };

/// The small buffer carries this many bytes a second over a round trip of 350 ms.
const LOW_RATE_MAX: f64 = 250_000.0;

/// The pause after a batch of 1 MB at that rate. A higher quota causes it if many connections share the quota.
const LONG_PAUSE: Duration = Duration::from_secs(4);

/// The time for which the buffer stays small after a long pause. A client may send several requests before its next pause.
const AFTER_LONG_PAUSE: Duration = Duration::from_secs(30);

#[derive(Default)]
pub(super) struct BacklogLimit {
    has_low_rate: bool,
    /// Set by a long pause.
    small_until: Instant,
    /// Such requests have no timeout. They are safer in the broker's kernel, because their client may exit at any time.
    has_produced_without_acks: bool,
    is_small: bool,
}

impl BacklogLimit {
    /// The connection's quotas have changed. `produce_rate` is its `producer_byte_rate`.
    pub fn on_quotas(&mut self, produce_rate: Option<f64>) {
        self.has_low_rate = produce_rate.is_some_and(|rate| rate <= LOW_RATE_MAX);
        self.small_until = Instant::default();
    }

    pub fn on_pause(&mut self, time: Duration, now: Instant) {
        if time >= LONG_PAUSE {
            self.small_until = now + time + AFTER_LONG_PAUSE;
        }
    }

    pub fn on_produce_without_acks(&mut self) {
        self.has_produced_without_acks = true;
    }

    /// The size that the buffer must get, if it has another one.
    pub fn take_change(&mut self, now: Instant) -> Option<ReceiveBuffer> {
        let is_small = !self.has_produced_without_acks && (self.has_low_rate || now < self.small_until);
        let has_changed = std::mem::replace(&mut self.is_small, is_small) != is_small;
        has_changed.then_some(if is_small { SMALL_BUFFER } else { ReceiveBuffer::Automatic })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(second: u64) -> Instant {
        Instant(0) + Duration::from_secs(second)
    }

    #[test]
    fn the_buffer_is_small_while_the_quota_is_low() {
        let mut limit = BacklogLimit::default();
        for (rate, change) in [
            (Some(1e6), None),
            (Some(1e5), Some(SMALL_BUFFER)),
            (Some(2e5), None),
            (None, Some(ReceiveBuffer::Automatic)),
        ] {
            limit.on_quotas(rate);
            assert_eq!(limit.take_change(at(0)), change, "{rate:?}");
        }
    }

    #[test]
    fn a_high_quota_makes_the_buffer_small_only_after_long_pauses() {
        let mut limit = BacklogLimit::default();
        limit.on_quotas(Some(1e7));
        limit.on_pause(Duration::from_secs(1), at(0));
        assert_eq!(limit.take_change(at(1)), None);
        limit.on_pause(Duration::from_secs(20), at(1));
        assert_eq!(limit.take_change(at(21)), Some(SMALL_BUFFER));
        assert_eq!(limit.take_change(at(50)), None);
        assert_eq!(limit.take_change(at(51)), Some(ReceiveBuffer::Automatic));
    }

    #[test]
    fn a_producer_without_acks_keeps_the_automatic_size() {
        let mut limit = BacklogLimit::default();
        limit.on_quotas(Some(1e5));
        assert_eq!(limit.take_change(at(0)), Some(SMALL_BUFFER));
        limit.on_produce_without_acks();
        limit.on_pause(Duration::from_secs(20), at(0));
        assert_eq!(limit.take_change(at(20)), Some(ReceiveBuffer::Automatic));
    }
}
