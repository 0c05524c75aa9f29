//! Purges deleted topics once the period in which they can be restored has passed.
//!
//! A topic is purged once this controller has known it as deleted for the whole period, by the monotonic clock. The
//! wall clock only accounts for the time before that. A purge cannot be undone, so the brokers must have confirmed the
//! time ([`crate::clock`]). All clocks can be wrong together, so two readings must also agree that the period is over:
//! the current one, and the one from when the topic was first seen.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use odradek_common::api_error::ApiError;
use odradek_common::time::{Instant, Now};
use odradek_common::{ErrorCode, TopicId};
use odradek_metadata::proto::{PurgeTopicRecord, record::Kind};
use odradek_metadata::{ConfigResource, Image, KeptTopic};

use crate::clock::without_jump_since;
use crate::decider::{Decider, Draft, RECORDS_PER_REQUEST_MAX};

const UNDELETE_MS: &str = "odradek.topic.undelete.ms";

/// If the wall clock says that a deleted topic expired longer ago than this, the clock is assumed to be wrong.
const OVERDUE_MAX: Duration = Duration::from_secs(30 * 86_400);

/// How long a newly active controller waits before its wall clock can purge a topic, in case all clocks are wrong.
const CONFIRMATION_TIME: Duration = Duration::from_secs(3_600);

/// The maximum interval between two checks for expired deleted topics.
const CHECK_INTERVAL_MAX: Duration = Duration::from_secs(10);

/// The maximum total number of partitions in restorable deleted topics, which every node holds in memory. Beyond it,
/// the oldest topics are purged early.
const KEPT_PARTITIONS_MAX: usize = 1_000_000;

/// The active controller's in-memory state for purging deleted topics.
#[derive(Debug, Default)]
pub(crate) struct KeptTopicExpiry {
    checked: Option<Instant>,
    /// When this controller first saw each deleted topic, keyed by the offset of the deletion and the topic ID.
    first_seen: BTreeMap<(i64, TopicId), Now>,
}

/// Returns how long a deleted topic stays restorable: the dynamic cluster config, or else the controller's setting at
/// the time of the deletion.
pub fn undelete_period(kept: &KeptTopic, image: &Image) -> Duration {
    dynamic_period(image).unwrap_or(Duration::from_millis(u64::try_from(kept.period_ms).unwrap_or(0)))
}

fn dynamic_period(image: &Image) -> Option<Duration> {
    image.config(&ConfigResource::cluster(), UNDELETE_MS)?.trim().parse().ok().map(Duration::from_millis)
}

impl Decider {
    /// Checks that a topic deleted now would be restorable.
    ///
    /// # Errors
    /// INVALID_CONFIG if the undelete period is 0.
    pub(super) fn check_keeps_topics(&self) -> Result<(), ApiError> {
        if dynamic_period(&self.overlay).unwrap_or(self.settings.undelete_period).is_zero() {
            let message = format!("This cluster keeps no deleted topics: {UNDELETE_MS} is 0.");
            return Err(ApiError::new(ErrorCode::InvalidConfig, message));
        }
        Ok(())
    }

    /// Purges the deleted topics whose undelete period has passed, and the oldest beyond `KEPT_PARTITIONS_MAX`. Called
    /// on every tick.
    pub(crate) fn purge_expired_topics(&mut self, draft: &mut Draft, now: Now) {
        let expiry = &mut self.kept_expiry;
        let period = dynamic_period(&self.overlay).unwrap_or(self.settings.undelete_period);
        let interval = (period / 10).min(CHECK_INTERVAL_MAX);
        if expiry.checked.is_some_and(|checked| now.instant.saturating_since(checked) < interval) {
            return;
        }

        let mut newest_first: Vec<_> = self.overlay.kept_topics().collect();
        newest_first.sort_unstable_by_key(|kept| Reverse(kept.order()));
        let seen_before = std::mem::take(&mut expiry.first_seen);
        let mut partitions = 0;
        for kept in newest_first {
            let first_seen = seen_before.get(&kept.order()).copied().unwrap_or(now);
            partitions += kept.topic.partitions().len();
            let period = undelete_period(kept, &self.overlay);
            let is_due = partitions > KEPT_PARTITIONS_MAX
                || now.instant.saturating_since(first_seen.instant) >= period
                || self.cluster_time.is_some() && is_expired_by_wall_clock(kept, first_seen, period, now);
            if is_due && draft.records.len() < RECORDS_PER_REQUEST_MAX {
                draft.push(Kind::PurgeTopic(PurgeTopicRecord { topic_id: kept.topic.id.0.to_vec() }));
            } else {
                expiry.first_seen.insert(kept.order(), first_seen);
            }
        }

        // If the Raft entry is full, the next tick continues with the rest.
        expiry.checked = (draft.records.len() < RECORDS_PER_REQUEST_MAX).then_some(now.instant);
    }
}

fn is_expired_by_wall_clock(kept: &KeptTopic, first_seen: Now, period: Duration, now: Now) -> bool {
    let known_for = now.instant.saturating_since(first_seen.instant);
    let wall = without_jump_since(first_seen, now);
    let age = u64::try_from(wall.0.saturating_sub(kept.deleted_at.0)).map(Duration::from_millis);
    let overdue = age.ok().and_then(|age| age.checked_sub(period));
    known_for >= CONFIRMATION_TIME && overdue.is_some_and(|overdue| overdue <= OVERDUE_MAX)
}
