//! Logs who asks to delete records, groups or offsets, or to reset offsets. These changes bypass the metadata, so its history cannot name
//! their authors, and the audit log is optional.
//!
//! A request is logged once it is authorized, and before it is carried out, because it takes effect even if its client
//! does not wait for the response.

use std::collections::BTreeSet;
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
/// such a consumer does not fill the log, a connection is logged once for a series of commits, and again
/// only if a commit names a further topic.
pub(super) struct StandaloneCommits {
    group: Str,
    topics: BTreeSet<String>,
    last_at: Instant,
}

impl StandaloneCommits {
    /// Notes a commit, and returns true if it is the first of its series in one of its topics.
    pub fn is_news<'a>(
        last: &mut Option<Box<Self>>,
        group: &Str,
        topics: impl Iterator<Item = &'a str>,
        now: Instant,
    ) -> bool {
        last.take_if(|last| last.group != *group || now.saturating_since(last.last_at) >= SERIES_GAP);
        let series = last
            .get_or_insert_with(|| Box::new(Self { group: group.detached(), topics: BTreeSet::new(), last_at: now }));
        series.last_at = now;
        let known = series.topics.len();
        for topic in topics {
            if !series.topics.contains(topic) {
                series.topics.insert(topic.to_owned());
            }
        }
        series.topics.len() > known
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
    fn a_consumer_without_membership_is_logged_once_for_each_topic() {
        let mut last = None;
        for (group, topics, seconds, expected) in [
            ("a", "t", 0, true),
            ("a", "t", 200, false),
            ("a", "u", 201, true),
            ("a", "t,u", 400, false),
            ("b", "t", 401, true),
            ("a", "t", 402, true),
            ("a", "t", 702, true),
        ] {
            let now = Instant::default() + Duration::from_secs(seconds);
            assert_eq!(
                StandaloneCommits::is_news(&mut last, &group.into(), topics.split(','), now),
                expected,
                "{seconds}"
            );
        }
    }
}
