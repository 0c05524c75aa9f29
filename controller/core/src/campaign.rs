//! When a controller without a leader asks for votes.
//!
//! A follower waits for most of the leader timeout. Further attempts follow after a random part of the election timeout.
//!
//! Between far controllers, chance alone seldom parts two candidates: each begins before it hears of the other. So a controller that
//! grants a pre-vote yields, unless its own campaign has begun and its id is the lower one. It yields only once between two leaders,
//! because the other may be unable to win. After split votes, the attempts move further apart.

use std::time::Duration;

use odradek_common::rng::{Rng, SplitMix64};
use odradek_common::time::Instant;

/// The pause between two attempts doubles at most this often.
const DOUBLINGS_MAX: u32 = 2;

/// See the module.
#[derive(Debug)]
pub struct CampaignTimer {
    election_timeout: Duration,
    leader_timeout: Duration,
    rng: SplitMix64,
    due: Instant,
    /// The fields below start over with each message of a leader.
    votes: u32,
    has_campaigned: bool,
    yielded_at: Option<Instant>,
}

/// The time after a leader's message in which its follower refuses to vote. It ends before any follower campaigns.
pub fn leader_lease(leader_timeout: Duration) -> Duration {
    leader_timeout * 65 / 100
}

impl CampaignTimer {
    pub fn new(election_timeout: Duration, leader_timeout: Duration, rng: SplitMix64, now: Instant) -> Self {
        let mut timer =
            Self { election_timeout, leader_timeout, rng, due: now, votes: 0, has_campaigned: false, yielded_at: None };
        timer.pause(now);
        timer
    }

    /// The time of the next attempt.
    pub fn due(&self) -> Instant {
        self.due
    }

    /// A leader was heard, or this controller leads.
    pub fn on_leader(&mut self, heard_at: Instant) {
        self.votes = 0;
        self.has_campaigned = false;
        self.yielded_at = None;
        self.due = heard_at + self.draw(self.leader_timeout, 75);
    }

    /// This controller has voted in a new term, for itself or another.
    pub fn on_vote(&mut self, now: Instant) {
        self.votes += 1;
        self.pause(now);
    }

    /// The attempt that was due is made, or left out.
    pub fn on_attempt(&mut self, is_made: bool, now: Instant) {
        self.has_campaigned |= is_made;
        self.pause(now);
    }

    /// This controller has granted a pre-vote.
    pub fn on_rival(&mut self, has_lower_id: bool, now: Instant) {
        if self.yielded_at.is_none() && (has_lower_id || !self.has_campaigned) {
            self.yielded_at = Some(now);
            let due = self.due;
            self.pause(now);
            self.due = self.due.max(due);
        }
    }

    /// Whether the responses to a pre-vote of this time are void.
    pub fn has_yielded_since(&self, asked_at: Instant) -> bool {
        self.yielded_at.is_some_and(|at| at >= asked_at)
    }

    fn pause(&mut self, now: Instant) {
        let doublings = self.votes.saturating_sub(1).min(DOUBLINGS_MAX);
        self.due = now + self.draw(self.election_timeout, 30) * (1 << doublings);
    }

    /// A time between `percent` of the timeout and 15 % more.
    fn draw(&mut self, timeout: Duration, percent: u32) -> Duration {
        let spread = self.rng.below(1_500) as u32;
        (timeout * (percent * 100 + spread) / 10_000).max(Duration::from_millis(1))
    }
}
