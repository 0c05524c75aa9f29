//! Measures clients against their quotas, as Kafka's `Rate` and `TokenBucket` do (KIP-13, KIP-599).
//!
//! A *bucket* holds the usage of the clients that share a quota. It does not hold the limit: that is an argument, so a changed
//! quota applies to the past usage at once. Brokers and controllers keep their buckets in a [`BucketTable`].

mod rate;
mod table;
mod token_bucket;

use std::time::Duration;

pub use rate::SampledRate;
pub use table::{BucketKey, BucketTable, QuotaBucket};
pub use token_bucket::TokenBucket;

/// The time over which usage is averaged, as `quota.window.num` and `quota.window.size.seconds` set it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct QuotaWindows {
    pub count: u32,
    pub length: Duration,
}

impl Default for QuotaWindows {
    fn default() -> Self {
        Self { count: 11, length: Duration::from_secs(1) }
    }
}

impl QuotaWindows {
    /// The length of all windows. Older usage is forgotten.
    pub fn span(self) -> Duration {
        self.length.saturating_mul(self.count)
    }

    /// The shortest time over which a rate is averaged: all windows but the current one.
    pub fn span_min(self) -> Duration {
        self.length.saturating_mul(self.count.saturating_sub(1))
    }
}

/// Rounds to the milliseconds that a response's `throttle_time_ms` can hold. Negative numbers and NaN become zero.
fn throttle_time_of(milliseconds: f64) -> Duration {
    Duration::from_millis((milliseconds.round() as u64).min(i32::MAX as u64))
}
