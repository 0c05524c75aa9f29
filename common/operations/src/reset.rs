//! Previews the effect of an offset reset, in records and in time, and commits the previewed offsets.
//!
//! The command line and the console use this module. A preview changes nothing, and also works while the group has
//! members.

use std::collections::BTreeMap;

use futures::{StreamExt, stream};
use odradek_client::access::rights::{AccessRight, ResourcePattern};
use odradek_client::admin::error_of;
use odradek_client::error::{ClientError, ErrorKind};
use odradek_client::relay::{Relay, records, status::status};
use odradek_client::text::time::EPOCH_SECONDS;
use odradek_common::TopicId;
use odradek_common::security::{Operation, Resource};
use odradek_proto::admin::{
    DescribeGroupRequest, GroupOffset, ListOffsetsRequest, ListReversibleChangesRequest, OffsetPosition, OffsetReset,
    ResetKind, ResetOffset, ResetOffsetsRequest, ResetOffsetsResponse, TopicPartitions,
};
use odradek_wire::own::ALL_READ;
use serde::Serialize;

use crate::Client;
use crate::cluster::groups::oldest_unread;
use crate::cluster::record_loss::PREVIEW_TIMEOUT;
use crate::cluster::{BrokerClient, ClusterAdmin, ClusterCall};
use crate::insight::lag::RECENT_MS;

/// The most partitions per direction (skip or rewind) whose record timestamps are read, largest moves first. Each
/// usually costs two small fetches.
const TIMED_PARTITIONS_MAX: usize = 16;
const FETCHES_AT_ONCE: usize = 4;
/// How much later than its entry in the history of changes a reset may be committed.
const RESET_DELAY_MS_MAX: i64 = 30_000;
/// The same for a reset of only some of a group's partitions. A job may go on committing the others, even with unchanged
/// offsets, so that only the time tells its commits from the reset's.
const PARTIAL_RESET_DELAY_MS_MAX: i64 = 1_000;

/// A note on the effect of resetting a share group, which its offsets alone do not show.
pub const SHARE_RESET_NOTE: &str =
    "The share group delivers all records from the new offsets on, also those that it has finished.";

/// The planned change of one partition's committed offset.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct OffsetMove {
    pub topic: String,
    #[serde(skip)]
    pub topic_id: Option<TopicId>,
    pub partition: i32,
    /// The committed offset before the reset, or `None` if there is none.
    pub old_offset: Option<i64>,
    /// The committed offset after the reset, or `None` if the reset deletes it.
    pub new_offset: Option<i64>,
    /// The requested offset, if it lies outside the log.
    pub asked_offset: Option<i64>,
    /// The number of offsets that the group skips or, if negative, reads again. It is 0 unless there is both an old and
    /// a new offset.
    pub records: i64,
    #[serde(skip)]
    metadata: String,
}

/// The records that a reset skips, or those that it makes the group read again. The timestamps cover only the
/// `TIMED_PARTITIONS_MAX` partitions that move the most.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize)]
pub struct RecordStretch {
    pub records: i64,
    /// The timestamp of the oldest of these records, or `None` if unknown.
    pub from_ms: Option<i64>,
    /// The timestamp of the first record after these records, or `None` if they reach the end of a log or it is
    /// unknown.
    pub until_ms: Option<i64>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct ResetPreview {
    pub group: String,
    /// True for a share group. Its reset also discards acknowledgements and delivery counts, which an undo cannot
    /// restore.
    pub is_share: bool,
    /// The change in each partition, sorted by topic and partition.
    pub moves: Vec<OffsetMove>,
    pub skipped: RecordStretch,
    pub repeated: RecordStretch,
}

type LogOffsets = BTreeMap<(String, i32), i64>;

impl ResetPreview {
    /// Previews the effect of `resets` on a group, without changing anything.
    ///
    /// # Errors
    ///
    /// Also fails if any single partition cannot be reset, because then none would be.
    pub async fn read(
        brokers: &mut BrokerClient,
        group: &str,
        is_share: bool,
        resets: &[OffsetReset],
    ) -> Result<Self, ClientError> {
        brokers.relayed(async |relay| Self::plan(relay, group, is_share, resets).await).await?
    }

    async fn plan(relay: &Relay, group: &str, is_share: bool, resets: &[OffsetReset]) -> Result<Self, ClientError> {
        let planned =
            relay.plan_reset(group, is_share, resets).await.map_err(|error| error_of(group, &status(&error)))?;
        if let Some(failed) = planned.iter().find(|offset| !offset.error.is_empty()) {
            return Err(ClientError::named(&failed.error, format!("{} ({})", failed.message, failed.error)));
        }

        let image = relay.image();
        let moves = planned.into_iter().map(|offset| OffsetMove {
            topic_id: image.topic_id(&offset.topic),
            topic: offset.topic,
            partition: offset.partition,
            old_offset: offset.old_offset,
            new_offset: Some(offset.new_offset).filter(|new| *new >= 0),
            asked_offset: offset.asked_offset,
            records: 0,
            metadata: offset.new_metadata,
        });
        let mut moves: Vec<OffsetMove> = moves.collect();

        let (starts, ends) = futures::join!(
            log_offsets(relay, &moves, OffsetPosition::LogStart),
            log_offsets(relay, &moves, OffsetPosition::LogEnd)
        );
        for one in &mut moves {
            let at = (one.topic.clone(), one.partition);
            let start = *starts.get(&at).unwrap_or(&0);
            let end = *ends.get(&at).unwrap_or(&i64::MAX);
            let in_log = |offset: i64| offset.min(end).max(start);
            one.records = one.new_offset.zip(one.old_offset).map_or(0, |(new, old)| in_log(new) - in_log(old));
        }

        let (skipped, repeated) = futures::join!(stretch(relay, &moves, &ends, 1), stretch(relay, &moves, &ends, -1));
        Ok(Self { group: group.to_owned(), is_share, moves, skipped, repeated })
    }

    /// Returns the partitions whose committed offset changes.
    pub fn changes(&self) -> impl Iterator<Item = &OffsetMove> {
        self.moves.iter().filter(|one| one.old_offset != one.new_offset)
    }

    /// Returns the permissions that [`Self::commit`] requires.
    pub fn needed_rights(&self) -> Vec<AccessRight> {
        let group = ResourcePattern::single(Resource::Group(&self.group));
        let topics = self.changes().map(|one| (ResourcePattern::single(Resource::Topic(&one.topic)), Operation::Read));
        let deletion = self.changes().any(|one| one.new_offset.is_none()).then(|| (group.clone(), Operation::Delete));
        Vec::from_iter(std::collections::BTreeSet::from_iter(topics.chain([(group, Operation::Read)]).chain(deletion)))
    }

    /// Commits the previewed offsets, even if records were produced since. Each is clamped to the log's current range.
    /// Returns the metadata offset of the change, if the controllers recorded it.
    pub async fn commit(&self, admin: &mut ClusterAdmin) -> Result<Option<i64>, ClientError> {
        let reset = |one: &OffsetMove| OffsetReset {
            topic: Some(one.topic.clone()),
            partitions: vec![one.partition],
            kind: if one.new_offset.is_some() { ResetKind::Offset } else { ResetKind::Uncommitted }.into(),
            value: one.new_offset,
            metadata: one.metadata.clone(),
        };
        let resets = self.changes().map(reset).collect();
        let response = reset_offsets(admin, &self.group, self.is_share, resets, false).await?;
        let Some(failed) = response.offsets.iter().find(|offset| !offset.error.is_empty()) else {
            return Ok(response.change_offset);
        };
        let outcome = if response.change_offset.is_some() { "; other partitions are reset" } else { "" };
        Err(ClientError::named(&failed.error, format!("{} ({}){outcome}", failed.message, failed.error)))
    }
}

/// Returns the time of a recent commit that came neither from a member nor from a recorded reset. A consumer that uses
/// `assign()` commits like that. The coordinator cannot refuse a reset while one runs, and its next commit undoes it.
/// Apache Kafka does not report the time of a commit.
pub async fn commit_without_member(client: &Client, group: &str) -> Option<i64> {
    let client = client.within(PREVIEW_TIMEOUT);
    let request = DescribeGroupRequest { group: Some(group.to_owned()), history: true, ..Default::default() };
    let described = request.through_brokers(&mut client.brokers().await.ok()?).await.ok()?;
    let history = described.history.as_ref()?;
    let at_ms = history.committed_ms?;
    if !described.members.is_empty()
        || history.emptied_ms >= Some(at_ms)
        || client.world.timestamp().0 - at_ms > RECENT_MS
    {
        return None;
    }

    let request = ListReversibleChangesRequest { since_ms: at_ms - RESET_DELAY_MS_MAX, ..Default::default() };
    let changes = match client.controllers("group reset-offsets").await {
        Ok(mut admin) => admin.call("changes", request).await.unwrap_or_default().changes,
        Err(_) => Vec::new(),
    };
    let last = changes
        .into_iter()
        .rev()
        .find_map(|change| Some((change.timestamp_ms, change.reset.filter(|reset| reset.group == group)?)));
    let committed = described.offsets.iter().filter_map(|one| Some(((&one.topic, one.partition), one.committed?)));
    let committed = BTreeMap::from_iter(committed);
    let is_as_reset = last.is_some_and(|(reset_ms, reset)| {
        let is_whole = reset.topics.iter().map(|topic| topic.partitions.len()).sum::<usize>() >= committed.len();
        (is_whole || at_ms - reset_ms <= PARTIAL_RESET_DELAY_MS_MAX)
            && reset.topics.iter().all(|topic| {
                // An offset that has gone with its topic is no sign of a commit.
                topic.partitions.iter().all(|one| {
                    committed.get(&(&topic.topic, one.partition)).is_none_or(|now| Some(*now) == one.new_offset)
                })
            })
    });
    (!is_as_reset).then_some(at_ms)
}

/// Resets a group's offsets. With `is_share`, a group that does not exist is created as a share group.
///
/// A call is retried if its response is lost, and a retried shift would move twice as far. A shift is therefore
/// resolved to absolute offsets first, and those are committed.
pub async fn reset_offsets(
    admin: &mut ClusterAdmin,
    group: &str,
    is_share: bool,
    mut resets: Vec<OffsetReset>,
    validate_only: bool,
) -> Result<ResetOffsetsResponse, ClientError> {
    // The API treats a ten-digit timestamp as being in seconds. Such a value is really a time in early 1970, so
    // substitute an earlier one, which skips no record.
    for reset in &mut resets {
        if reset.kind() == ResetKind::Timestamp && EPOCH_SECONDS.contains(&reset.value()) {
            reset.value = Some(EPOCH_SECONDS.start - 1);
        }
    }

    let subject = format!("group {group}");
    let request = |resets, validate_only| ResetOffsetsRequest {
        group: Some(group.to_owned()),
        resets,
        validate_only,
        is_share,
        ..Default::default()
    };

    // Only a dry run reports the error of each partition. It also resolves the shifts.
    let mut planned = admin.call(&subject, request(resets.clone(), true)).await?;
    if validate_only || planned.offsets.is_empty() || planned.offsets.iter().any(|offset| !offset.error.is_empty()) {
        return Ok(planned);
    }
    if resets.iter().all(|reset| reset.kind() != ResetKind::Shift) {
        return admin.call(&subject, request(resets, false)).await.map_err(|error| with_doubt(error, group));
    }
    let to_offset = |offset: &ResetOffset| OffsetReset {
        topic: Some(offset.topic.clone()),
        partitions: vec![offset.partition],
        kind: ResetKind::Offset.into(),
        value: Some(offset.new_offset),
        ..Default::default()
    };
    let done = admin.call(&subject, request(planned.offsets.iter().map(to_offset).collect(), false)).await;
    let done = done.map_err(|error| with_doubt(error, group))?;
    planned.change_offset = done.change_offset;

    // Both lists are sorted by topic and partition.
    for (planned, done) in planned.offsets.iter_mut().zip(done.offsets) {
        planned.new_offset = done.new_offset;
        planned.error = done.error;
        planned.message = done.message;
    }
    Ok(planned)
}

/// Says that a reset without a response may have taken effect, because a repeated shift would move the offsets twice.
fn with_doubt(error: ClientError, group: &str) -> ClientError {
    if error.kind != ErrorKind::Unreachable {
        return error;
    }
    error.with_remedy(&format!("group {group} may have been reset, so check its offsets before you repeat this"))
}

async fn log_offsets(relay: &Relay, moves: &[OffsetMove], position: OffsetPosition) -> LogOffsets {
    let topics = moves.chunk_by(|a, b| a.topic == b.topic).map(|moves| TopicPartitions {
        topic: moves[0].topic.clone(),
        partitions: moves.iter().map(|one| one.partition).collect(),
    });
    let request = ListOffsetsRequest { topics: topics.collect(), position: position.into(), ..Default::default() };
    let listed = records::list_offsets(relay, request).await.unwrap_or_default().offsets;
    listed.into_iter().filter_map(|one| Some(((one.topic, one.partition), one.offset?))).collect()
}

/// Sums the moves in one direction: 1 for skipped records, and -1 for records that are read again.
async fn stretch(relay: &Relay, moves: &[OffsetMove], ends: &LogOffsets, direction: i64) -> RecordStretch {
    let mut moves: Vec<&OffsetMove> = moves.iter().filter(|one| one.records.signum() == direction).collect();
    moves.sort_by_key(|one| -one.records.abs());
    let records = moves.iter().map(|one| one.records.abs()).fold(0, i64::saturating_add);
    let times = async |one: &OffsetMove| {
        let topic = one.topic.clone();
        let partition = one.partition;
        let log_end = ends.get(&(topic.clone(), partition)).copied();
        let at = |committed| GroupOffset { topic: topic.clone(), partition, committed, log_end, ..Default::default() };
        let from = oldest_unread(relay, &at(one.old_offset.min(one.new_offset))).await;
        let until = oldest_unread(relay, &at(one.old_offset.max(one.new_offset))).await;
        [from, until].map(|time| time.filter(|time| *time != ALL_READ && *time >= 0))
    };
    let timed = stream::iter(moves.into_iter().take(TIMED_PARTITIONS_MAX)).map(times);
    let times: Vec<_> = timed.buffer_unordered(FETCHES_AT_ONCE).collect().await;
    RecordStretch {
        records,
        from_ms: times.iter().filter_map(|[from, _]| *from).min(),
        until_ms: times.iter().map(|[_, until]| *until).reduce(|a, b| Some(a?.max(b?))).flatten(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_reset_without_a_response_is_in_doubt() {
        let silent = with_doubt(ClientError::unreachable("no answer"), "g");
        assert!(silent.message.starts_with("no answer; group g may have been reset"), "{silent}");
        assert_eq!(with_doubt(ClientError::failed("refused"), "g").message, "refused");
    }
}
