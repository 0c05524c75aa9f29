//! Logs who asks to delete records, groups or offsets, or to reset offsets. These changes bypass the metadata, so its history cannot name
//! their authors, and the audit log is optional.
//!
//! A request is logged once it is authorized, and before it is carried out, because it takes effect even if its client
//! does not wait for the response.

use std::fmt::Display;
use std::time::Duration;

use odradek_common::time::Instant;
use odradek_wire::{ApiKey, Str};

use super::RequestContext;

/// The pause that ends a series of commits.
const SERIES_GAP: Duration = Duration::from_secs(300);

/// Logs a request that destroys `what` of the topic or group `name`.
pub(super) fn log_destruction(context: &RequestContext, api: ApiKey, name: &str, what: impl Display) {
    tracing::info!(
        event = "admin.destructive", %api, name, %what, principal = %context.identity.principal,
        host = %context.peer.ip(), client_id = %context.client_id,
        "a client has asked to delete records, a group or offsets"
    );
}

/// Logs a request that replaces `what` of a group from outside the group.
pub(super) fn log_offsets_set(context: &RequestContext, api: ApiKey, group: &str, what: impl Display) {
    tracing::info!(
        event = "admin.offsets_set", %api, group, %what, principal = %context.identity.principal,
        host = %context.peer.ip(), client_id = %context.client_id,
        "a client that is no member of the group has asked to set its offsets"
    );
}

/// The group to which a connection has last committed without being a member.
///
/// A reset by an admin client is the same request as a commit of a consumer that assigns its partitions itself. So that
/// such a consumer does not fill the log, a connection is logged once for a series of commits.
pub(super) struct StandaloneCommits {
    group: Str,
    last_at: Instant,
}

impl StandaloneCommits {
    /// Notes a commit, and returns true if it begins a series.
    pub fn begins_series(last: &mut Option<Box<Self>>, group: &Str, now: Instant) -> bool {
        if let Some(last) = last
            && last.group == *group
            && now.saturating_since(last.last_at) < SERIES_GAP
        {
            last.last_at = now;
            return false;
        }
        *last = Some(Box::new(Self { group: group.detached(), last_at: now }));
        true
    }
}

/// Describes the offsets of a group in these topics.
pub(super) fn offsets_in<'a>(topics: impl Iterator<Item = &'a str>) -> String {
    format!("the offsets in {}", Vec::from_iter(topics).join(","))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_consumer_without_membership_is_logged_once() {
        let mut last = None;
        let begun = [("a", 0), ("a", 200), ("a", 400), ("b", 401), ("a", 402), ("a", 702)].map(|(group, seconds)| {
            StandaloneCommits::begins_series(
                &mut last,
                &group.into(),
                Instant::default() + Duration::from_secs(seconds),
            )
        });
        assert_eq!(begun, [true, false, false, true, true, true]);
    }
}
