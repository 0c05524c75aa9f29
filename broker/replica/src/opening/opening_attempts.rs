//! When a log that could not be opened is tried again.

use std::collections::HashMap;

use odradek_common::TopicIdPartition;
use odradek_common::time::Instant;
use odradek_node::Backoff;
use parking_lot::Mutex;

/// Bounded by the number of replicas.
#[derive(Debug, Default)]
pub struct OpeningAttempts(Mutex<Attempts>);

#[derive(Debug, Default)]
struct Attempts {
    by_partition: HashMap<TopicIdPartition, PartitionAttempts>,
    is_stopped: bool,
}

#[derive(Debug)]
struct PartitionAttempts {
    next: Instant,
    backoff: Backoff,
    /// An attempt waits for its disk, or is under way.
    is_running: bool,
    /// Why the last one failed.
    cause: String,
}

impl PartitionAttempts {
    fn new(now: Instant) -> Self {
        // The wait for the first attempt is no pause after a failure, and does not lengthen those.
        let mut first = Backoff::RESOURCE;
        Self { next: now + first.next_pause(), backoff: Backoff::RESOURCE, is_running: false, cause: String::new() }
    }
}

impl OpeningAttempts {
    /// A log could not be opened. Whether the cause is another one than before.
    pub fn on_failure(&self, id: TopicIdPartition, cause: &str, now: Instant) -> bool {
        let mut all = self.0.lock();
        let attempts = all.by_partition.entry(id).or_insert_with(|| PartitionAttempts::new(now));
        attempts.next = now + attempts.backoff.next_pause();
        let is_news = attempts.cause != cause;
        if is_news {
            cause.clone_into(&mut attempts.cause);
        }
        is_news
    }

    /// The log is open. Whether it could not be opened before.
    pub fn on_open(&self, id: TopicIdPartition) -> bool {
        self.0.lock().by_partition.remove(&id).is_some_and(|attempts| !attempts.cause.is_empty())
    }

    /// Whether the caller is to make an attempt now.
    pub fn begin(&self, id: TopicIdPartition, now: Instant) -> bool {
        let mut all = self.0.lock();
        if all.is_stopped {
            return false;
        }
        let attempts = all.by_partition.entry(id).or_insert_with(|| PartitionAttempts::new(now));
        let is_due = !attempts.is_running && attempts.next <= now;
        attempts.is_running |= is_due;
        is_due
    }

    pub fn end(&self, id: TopicIdPartition) {
        if let Some(attempts) = self.0.lock().by_partition.get_mut(&id) {
            attempts.is_running = false;
        }
    }

    /// The broker stops: logs are closed, and not opened.
    pub fn stop(&self) {
        self.0.lock().is_stopped = true;
    }

    pub fn is_stopped(&self) -> bool {
        self.0.lock().is_stopped
    }

    /// Forgets the partitions that are gone.
    pub fn retain(&self, is_here: impl Fn(TopicIdPartition) -> bool) {
        self.0.lock().by_partition.retain(|id, _| is_here(*id));
    }

    #[cfg(test)]
    pub fn cause(&self, id: TopicIdPartition) -> Option<String> {
        self.0.lock().by_partition.get(&id).map(|attempts| attempts.cause.clone())
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use odradek_common::{PartitionIndex, Uuid};

    use super::*;

    const ID: TopicIdPartition = TopicIdPartition { topic_id: Uuid([1; 16]), partition: PartitionIndex(0) };

    #[test]
    fn the_pause_grows_to_its_bound_and_a_cause_is_news_once() {
        let attempts = OpeningAttempts::default();
        let mut now = Instant(0);
        assert!(!attempts.begin(ID, now), "a log that has just ended may be looked at by others first");
        let mut pauses = Vec::new();
        for _ in 0..9 {
            let before = now;
            while !attempts.begin(ID, now) {
                now = now + Duration::from_secs(1);
            }
            pauses.push(now.saturating_since(before).as_secs());
            assert!(!attempts.begin(ID, now + Duration::from_secs(120)), "one attempt at a time");
            assert_eq!(attempts.on_failure(ID, "locked", now), pauses.len() == 1);
            attempts.end(ID);
        }
        assert_eq!(pauses, [1, 1, 2, 4, 8, 16, 30, 30, 30]);
        assert!(attempts.on_failure(ID, "cut", now));
        assert!(attempts.on_open(ID) && !attempts.on_open(ID));
        attempts.stop();
        assert!(!attempts.begin(ID, now + Duration::from_secs(120)));
    }
}
