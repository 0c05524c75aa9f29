//! A follower's progress as its leader sees it: the offsets and times of its fetches.

use std::time::Duration;

use odradek_common::time::Instant;
use odradek_common::{BrokerEpoch, BrokerId, Offset};
use odradek_metadata::{DirectoryId, directory};

use crate::Brokers;

/// A follower's fetch of one partition, after its leader epoch was checked and the read found no divergence.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FollowerFetch {
    pub replica: BrokerId,
    /// The follower's broker epoch, or -1 if the request has none.
    pub broker_epoch: BrokerEpoch,
    /// The follower has everything before this offset.
    pub fetch_offset: Offset,
    pub log_start: Offset,
    /// The leader's log end offset at the time of the read.
    pub leader_log_end: Offset,
}

/// Why a leader rejects a follower's fetch.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum FollowerFetchError {
    #[error("broker {0} is not a replica of this partition as far as this leader knows")]
    NotAReplica(BrokerId),
    #[error("broker {replica} has registered again with epoch {current} since this fetch of epoch {fetched}")]
    StaleBrokerEpoch { replica: BrokerId, fetched: BrokerEpoch, current: BrokerEpoch },
}

/// The leader's record of one follower's progress.
#[derive(Clone, Debug)]
pub(super) struct FollowerProgress {
    pub id: BrokerId,
    pub directory: DirectoryId,
    /// The follower's log end offset. It is `None` until its first fetch in this leader epoch, and again if the leader
    /// has truncated below it.
    pub log_end: Option<Offset>,
    pub log_start: Offset,
    /// The latest time for which the follower has everything that the leader had then, or `None` if it has never caught
    /// up. For an ISR member, it starts at the beginning of the leadership.
    pub last_caught_up: Option<Instant>,
    last_fetch: Option<Instant>,
    /// The leader's log end offset at the follower's previous fetch, or at a later truncation of the leader's log.
    leader_end_at_last_fetch: Offset,
    /// The offset that the follower must reach before it may rejoin the ISR. See [`Self::on_removed`].
    rejoin_from: Offset,
    pub broker_epoch: Option<BrokerEpoch>,
    /// True if the follower is known not to have missed any tombstone or marker that the leader's cleaner has removed.
    pub has_all_tombstones: bool,
    /// True if the running reassignment is adding this replica, and waits for it to join the ISR.
    pub is_added: bool,
}

impl FollowerProgress {
    pub fn new(id: BrokerId) -> Self {
        Self {
            id,
            directory: directory::UNASSIGNED,
            log_end: None,
            log_start: Offset::NONE,
            last_caught_up: None,
            last_fetch: None,
            leader_end_at_last_fetch: Offset::NONE,
            rejoin_from: Offset::NONE,
            broker_epoch: None,
            has_all_tombstones: false,
            is_added: false,
        }
    }

    pub fn is_caught_up(&self, leader_end: Offset, now: Instant, lag_max: Duration) -> bool {
        self.log_end == Some(leader_end)
            || self.last_caught_up.is_some_and(|caught_up| now.saturating_since(caught_up) <= lag_max)
    }

    pub fn has_fetched_within(&self, period: Duration, now: Instant) -> bool {
        self.last_fetch.is_some_and(|at| now.saturating_since(at) <= period)
    }

    /// Returns true if the controller would admit the follower to the ISR: its broker is active, it has fetched in this
    /// leader epoch, and its last fetch carried the current broker epoch or none.
    pub fn is_eligible(&self, brokers: &dyn Brokers) -> bool {
        match (self.broker_epoch, brokers.active_epoch(self.id)) {
            (Some(BrokerEpoch::NONE), Some(_)) => true,
            (Some(seen), Some(current)) => seen == current,
            _ => false,
        }
    }

    /// Returns true if a follower outside the ISR may join it once it has reached the high watermark.
    pub fn may_join(&self, brokers: &dyn Brokers) -> bool {
        self.log_end >= Some(self.rejoin_from)
            && self.is_eligible(brokers)
            && brokers.is_online(self.id, self.directory)
    }

    /// Records that the controller has removed the follower from the ISR, for example because its disk is full.
    ///
    /// ```text
    /// leader     ... 8  9  10 11    high watermark 10
    /// follower   ... 8  9           cannot append offset 10, and keeps fetching it
    /// ```
    ///
    /// The follower is still at the high watermark, and was caught up a moment ago. It would be readmitted at once, and
    /// hold back `acks=all` writes for `replica.lag.time.max.ms`. So it must first append what the leader has now.
    pub fn on_removed(&mut self, leader_end: Offset) {
        self.rejoin_from = leader_end.max(self.leader_end_at_last_fetch);
        self.last_caught_up = None;
        self.last_fetch = None;
    }

    pub fn on_leader_truncated(&mut self, leader_end: Offset) {
        self.rejoin_from = self.rejoin_from.min(leader_end);
        self.log_end.take_if(|end| *end > leader_end);
        self.leader_end_at_last_fetch = leader_end;
    }

    pub fn record(&mut self, fetch: &FollowerFetch, now: Instant) {
        if fetch.fetch_offset >= fetch.leader_log_end {
            self.last_caught_up = self.last_caught_up.max(Some(now));
        } else if fetch.fetch_offset >= self.leader_end_at_last_fetch {
            self.last_caught_up = self.last_caught_up.max(self.last_fetch);
        }
        self.log_end = Some(fetch.fetch_offset);
        self.log_start = fetch.log_start;
        self.leader_end_at_last_fetch = self.leader_end_at_last_fetch.max(fetch.leader_log_end);
        self.last_fetch = Some(now);
        self.broker_epoch = Some(fetch.broker_epoch);
    }
}
