//! What the leader of a compacted partition tells its followers about the deletions that it has forgotten, and what it may forget.
//!
//! The cleaner drops tombstones and transaction markers after `delete.retention.ms`. A follower that has the earlier records, and
//! continues from before such a place, would keep a deleted key or serve an aborted transaction. All such places lie before the
//! log's `forgotten_to`.
//!
//! The leader *vouches* for a follower that has fetched with an empty log or from `forgotten_to` on, for as long as it forgets nothing
//! after that follower's end. It tells every other follower the offset. While a vouched follower's broker is active, the cleaner waits
//! for it, so that even a slow copy ends. No clock decides.

use odradek_common::Offset;
use odradek_common::seeded_bugs::{Bug, active};

use super::{FollowerFetch, LeaderState};
use crate::Brokers;

impl LeaderState {
    /// Returns the offset to tell the follower; `None` if its log can be continued whatever the records skip. Call it before
    /// [`LeaderState::on_follower_fetch`]. `is_in_elr` is from the metadata.
    pub fn screen_follower(&mut self, fetch: &FollowerFetch, forgotten_to: Offset, is_in_elr: bool) -> Option<Offset> {
        // A follower that is told the offset may empty its log, so it must be one that cannot be elected, or join the ISR meanwhile.
        let is_member = is_in_elr || self.is_in_maximal_isr(fetch.replica);
        let complete_from = if is_member { self.high_watermark } else { self.high_watermark.max(self.epoch_start) };
        let forgotten_to = forgotten_to.min(complete_from);
        let follower = self.followers.iter_mut().find(|follower| follower.id == fetch.replica)?;
        let continues = follower.is_vouched_for
            && follower.broker_epoch == Some(fetch.broker_epoch)
            && follower.log_end.is_some_and(|end| end <= fetch.fetch_offset);
        let is_empty = fetch.fetch_offset <= fetch.log_start;
        follower.is_vouched_for = continues || is_empty || fetch.fetch_offset >= forgotten_to;
        (!follower.is_vouched_for && !active(Bug::ForgottenDeletionsIgnored)).then_some(forgotten_to)
    }

    /// The offset before which the cleaner may drop tombstones and markers. `None`: anywhere.
    pub fn forgettable_to(&self, brokers: &dyn Brokers) -> Option<Offset> {
        if active(Bug::CleanerOvertakesCopy) {
            return None;
        }
        let awaited = self.followers.iter().filter(|follower| follower.is_vouched_for && follower.is_eligible(brokers));
        awaited.filter_map(|follower| follower.log_end).min()
    }

    /// The cleaner has dropped a tombstone or a marker before this offset.
    pub fn on_forgotten(&mut self, offset: Offset) {
        for follower in &mut self.followers {
            follower.is_vouched_for &= follower.log_end >= Some(offset) || active(Bug::CleanerOvertakesCopy);
        }
    }
}
