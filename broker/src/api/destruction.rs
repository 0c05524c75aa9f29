//! Logs who asks to delete records, groups or offsets, or to reset offsets. These changes bypass the metadata, so its history cannot name
//! their authors, and the audit log is optional.
//!
//! A request is logged once it is authorized, and before it is carried out, because it takes effect even if its client
//! does not wait for the response.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::time::Duration;

use odradek_common::TopicId;
use odradek_common::time::Instant;
use odradek_wire::offset_commit_request::OffsetCommitRequestTopic;
use odradek_wire::{ApiKey, Str};

use super::RequestContext;

/// The pause that ends a series of commits.
const SERIES_GAP: Duration = Duration::from_secs(300);
/// How many commits of a series are logged, whatever they do.
const SERIES_LINES: u32 = 5;

/// Logs a request that destroys `what` of the topic or group `name`.
pub(super) fn log_destruction(context: &RequestContext, api: ApiKey, name: &str, what: impl Display) {
    tracing::info!(
        event = "admin.destructive", %api, name, %what, principal = %context.identity.principal,
        host = %context.peer.ip(), client_id = %context.client_id,
        "a client has asked to delete records, a group or offsets"
    );
}

/// Logs a request that replaces a group's `offsets`, by partition, in one topic from outside the group.
pub(super) fn log_offsets_set(
    context: &RequestContext,
    api: ApiKey,
    group: &str,
    topic: &str,
    offsets: impl Iterator<Item = (i32, i64)>,
) {
    let offsets = Vec::from_iter(offsets.map(|(partition, offset)| format!("{partition}:{offset}"))).join(",");
    tracing::info!(
        event = "admin.offsets_set", %api, group, topic, %offsets, principal = %context.identity.principal,
        host = %context.peer.ip(), client_id = %context.client_id,
        "a client that is no member of the group has asked to set its offsets"
    );
}

/// What a connection has committed to its latest group without being a member.
///
/// A reset by an admin client is the same request as a commit of a consumer that assigns its partitions itself. Only
/// the pattern differs: such a consumer commits again and again, and does not go back. Its commits stop being logged, so
/// that they do not fill the log.
pub(super) struct StandaloneCommits {
    group: Str,
    partitions: BTreeMap<(TopicId, i32), CommitSeries>,
}

/// The commits to one partition since the last pause of [`SERIES_GAP`].
struct CommitSeries {
    count: u32,
    last_offset: i64,
    last_at: Instant,
}

impl StandaloneCommits {
    /// Notes a commit, and returns true if, in one of its partitions, it moves the offset back or is among the first of
    /// its series.
    pub fn may_be_reset(
        last: &mut Option<Box<Self>>,
        group: &Str,
        topic: &OffsetCommitRequestTopic,
        now: Instant,
    ) -> bool {
        last.take_if(|last| last.group != *group);
        let commits =
            last.get_or_insert_with(|| Box::new(Self { group: group.detached(), partitions: BTreeMap::new() }));

        let mut may_be_reset = false;
        for partition in &topic.partitions {
            let offset = partition.committed_offset;
            let first = CommitSeries { count: 0, last_offset: offset, last_at: now };
            let series = commits.partitions.entry((topic.topic_id, partition.partition_index)).or_insert(first);
            let earlier = if now.saturating_since(series.last_at) < SERIES_GAP { series.count } else { 0 };
            may_be_reset |= earlier < SERIES_LINES || offset < series.last_offset;
            *series = CommitSeries { count: earlier.saturating_add(1), last_offset: offset, last_at: now };
        }
        may_be_reset
    }
}

#[cfg(test)]
mod tests {
    use odradek_wire::offset_commit_request::OffsetCommitRequestPartition;

    use super::*;

    #[test]
    fn repeated_resets_are_logged_and_a_steady_job_is_not() {
        let mut last = None;
        let mut is_logged = |group: &str, partition_index, committed_offset, seconds: i64| {
            let partition = OffsetCommitRequestPartition { partition_index, committed_offset, ..Default::default() };
            let topic = OffsetCommitRequestTopic { partitions: vec![partition], ..Default::default() };
            let now = Instant::default() + Duration::from_secs(seconds.unsigned_abs());
            StandaloneCommits::may_be_reset(&mut last, &group.into(), &topic, now)
        };
        assert_eq!([7, 7, 9, 0].map(|offset| is_logged("reset", 0, offset, 0)), [true; 4]);

        let lines = (0..3_600).filter(|second| is_logged("job", 0, second / 2, *second)).count();
        assert_eq!(lines, SERIES_LINES as usize);
        for (partition, offset, seconds, expected) in
            [(0, 10, 3_600, true), (0, 11, 3_601, false), (1, 11, 3_602, true), (0, 12, 3_901, true)]
        {
            assert_eq!(is_logged("job", partition, offset, seconds), expected, "{seconds}");
        }
    }
}
