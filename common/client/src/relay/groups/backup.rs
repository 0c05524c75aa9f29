//! Reads and writes the committed offsets of all groups, and the start offsets and finished ranges of share groups, for
//! a backup.
//!
//! Committed offsets identify their topics by ID where the broker supports that, so that no offset passes from a
//! deleted topic to a new one with the same name. Start offsets are written by topic name.

use std::collections::BTreeMap;
use std::ops::Range;

use futures::future::join_all;
use odradek_common::ApiError;
use odradek_common::{ErrorCode, TopicId, TopicPartition};
use odradek_proto::admin::{GroupListing, ListGroupsRequest};
use odradek_wire::describe_share_group_offsets_response::DescribeShareGroupOffsetsResponseTopic;
use odradek_wire::offset_commit_request::{OffsetCommitRequestPartition, OffsetCommitRequestTopic};
use odradek_wire::offset_fetch_response::OffsetFetchResponseGroup;
use odradek_wire::{OffsetCommitRequest, Str, own};

use super::survey::ask_committed;
use super::{SHARE, group_error, list_groups, share};
use crate::relay::client::{Peer, Relay, each};
use crate::relay::coordinators::{CoordinatorKey, first_code, is_passing};
use crate::relay::status::omitted;

/// The first version of OffsetFetch and OffsetCommit that uses topic IDs.
const TOPIC_IDS: i16 = 10;
const GROUPS_AT_ONCE: usize = 100;
/// The size from which an OffsetCommit request gets no further offsets, because its records must fit into one batch of
/// the coordinator's log.
const COMMIT_BYTES_MAX: usize = 256 << 10;
/// The size of an offset commit record without its strings, rounded up.
const OFFSET_BYTES: usize = 80;
/// The approximate limit on a share group's finished ranges in one request. A single partition may exceed it.
const RANGES_AT_ONCE: usize = 100_000;

/// The committed offsets of one group in one topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TopicOffsets {
    pub group: String,
    pub is_share: bool,
    pub topic: String,
    pub topic_id: TopicId,
    /// The offset and its metadata string, by partition.
    pub partitions: BTreeMap<i32, (i64, String)>,
    /// The offset ranges after its start offset that a share group has already finished, by partition.
    pub finished: BTreeMap<i32, Vec<Range<i64>>>,
}

/// Reads the offsets of all groups, with a few requests to each coordinator.
///
/// # Errors
///
/// Fails if a coordinator returns a non-retriable error, or still fails when the relay's timeout expires. Its groups
/// are never silently omitted.
pub async fn read_offsets(relay: &Relay) -> Result<Vec<TopicOffsets>, ApiError> {
    let mut read = BTreeMap::new();
    loop {
        let mut unread = BTreeMap::<i32, Vec<GroupListing>>::new();
        for listing in all_groups(relay).await?.into_iter().filter(|listing| !read.contains_key(&listing.group)) {
            unread.entry(listing.coordinator).or_default().push(listing);
        }
        let asking = unread.iter().map(|(coordinator, groups)| read_from(relay, *coordinator, groups));
        let mut trouble = None;
        for (groups, failure) in join_all(asking).await {
            read.extend(groups);
            trouble = trouble.or(failure);
        }
        match trouble {
            None => return Ok(read.into_values().flatten().collect()),
            Some(error) if is_passing(error.code) && relay.has_time() => relay.pause().await,
            Some(error) => return Err(error),
        }
    }
}

/// Lists all groups. Fails unless every live broker lists its own, and every partition of `__consumer_offsets` has a
/// leader.
pub(crate) async fn all_groups(relay: &Relay) -> Result<Vec<GroupListing>, ApiError> {
    let listed = list_groups(relay, ListGroupsRequest::default()).await?;
    match listed.failures.into_iter().next() {
        Some(failure) => Err(ApiError::new(ErrorCode::CoordinatorNotAvailable, failure.message)),
        None => Ok(listed.groups),
    }
}

type GroupsRead = Vec<(String, Vec<TopicOffsets>)>;

/// Reads the offsets of `groups` from one coordinator. After a failure, it also returns the groups that were read
/// before it.
async fn read_from(relay: &Relay, coordinator: i32, groups: &[GroupListing]) -> (GroupsRead, Option<ApiError>) {
    let mut read = Vec::new();
    let reading = async {
        let peer = relay.broker(coordinator).map_err(|error| unavailable(error.message))?;
        for batch in groups.chunks(GROUPS_AT_ONCE) {
            read.extend(read_batch(relay, &peer, batch).await?);
        }
        Ok(())
    };
    let failure = reading.await.err();
    (read, failure)
}

async fn read_batch(relay: &Relay, peer: &Peer, batch: &[GroupListing]) -> Result<GroupsRead, ApiError> {
    let [shared, others] = [true, false].map(|is_share| {
        let chosen = batch.iter().filter(|one| one.r#type.eq_ignore_ascii_case(SHARE) == is_share);
        Vec::from_iter(chosen.map(|one| one.group.as_str()))
    });
    let mut starts =
        share::ask_offsets(relay, peer, &shared, true).await.map_err(|silent| unavailable(silent.message))?;
    let response =
        ask_committed(relay, peer, TOPIC_IDS, &others).await.map_err(|silent| unavailable(silent.message))?;
    let fetched: BTreeMap<&str, _> = response.groups.iter().map(|group| (group.group_id.as_str(), group)).collect();

    let read = batch.iter().map(|GroupListing { group, .. }| {
        let offsets = match starts.remove(group) {
            Some(topics) => topics?.iter().map(|topic| starts_in(group, topic)).collect(),
            None => offsets_of(relay, group, fetched.get(group.as_str()).ok_or_else(|| omitted(group))?)?,
        };
        Ok((group.clone(), offsets))
    });
    read.collect()
}

fn starts_in(group: &str, topic: &DescribeShareGroupOffsetsResponseTopic) -> TopicOffsets {
    let starts = topic.partitions.iter().map(|one| (one.partition_index, (one.start_offset, String::new())));
    let finished = topic
        .partitions
        .iter()
        .map(|one| (one.partition_index, own::ranges(&one.unknown_tagged_fields, own::SHARE_FINISHED)));
    TopicOffsets {
        group: group.to_owned(),
        is_share: true,
        topic: topic.topic_name.to_string(),
        topic_id: topic.topic_id,
        partitions: starts.collect(),
        finished: finished.collect(),
    }
}

fn offsets_of(relay: &Relay, group: &str, fetched: &OffsetFetchResponseGroup) -> Result<Vec<TopicOffsets>, ApiError> {
    let of_partitions = fetched.topics.iter().flat_map(|topic| &topic.partitions).map(|one| one.error_code);
    match first_code([fetched.error_code].into_iter().chain(of_partitions)) {
        ErrorCode::None | ErrorCode::GroupIdNotFound => {}
        code => return Err(group_error(group, code)),
    }

    let image = relay.image();
    let topics = fetched.topics.iter().filter_map(|topic| {
        // Before OffsetFetch version 10, a broker reports only topic names, so look up the ID.
        let topic_id = if topic.topic_id.is_zero() { image.topic_id(&topic.name)? } else { topic.topic_id };
        let committed = topic.partitions.iter().filter(|one| one.committed_offset >= 0).map(|one| {
            (one.partition_index, (one.committed_offset, one.metadata.as_ref().map(String::from).unwrap_or_default()))
        });
        let name = image.topic(topic_id).map_or_else(|| topic.name.to_string(), |known| known.name.to_string());
        Some(TopicOffsets {
            group: group.to_owned(),
            is_share: false,
            topic: name,
            topic_id,
            partitions: committed.collect(),
            finished: BTreeMap::new(),
        })
    });
    Ok(topics.collect())
}

fn unavailable(message: String) -> ApiError {
    ApiError::new(ErrorCode::CoordinatorNotAvailable, message)
}

/// Commits offsets as they are, even beyond the log end. The entries of each group must be adjacent in `offsets`.
///
/// No leader epoch is committed. It would belong to another cluster's logs, so consumers would conclude that the log
/// had been truncated.
pub async fn write_offsets(relay: &Relay, offsets: &[TopicOffsets]) -> Result<(), ApiError> {
    let (shared, others): (Vec<_>, Vec<_>) =
        offsets.chunk_by(|a, b| a.group == b.group).partition(|it| it.iter().any(|one| one.is_share));
    let requests = others.into_iter().flat_map(commits).collect();
    each(requests, |request| commit(relay, request)).await.into_iter().collect::<Result<(), _>>()?;
    each(shared, |of_group| set_starts(relay, of_group)).await.into_iter().collect()
}

async fn set_starts(relay: &Relay, of_group: &[TopicOffsets]) -> Result<(), ApiError> {
    for TopicOffsets { group, topic, partitions, finished, .. } in of_group {
        let starts = Vec::from_iter(partitions.iter().map(|(index, (offset, _))| {
            (TopicPartition::new(topic, *index), *offset, finished.get(index).map_or(&[][..], Vec::as_slice))
        }));
        let ranges_max = finished.values().map(Vec::len).max().unwrap_or(0).max(1);
        for starts in starts.chunks(RANGES_AT_ONCE.div_ceil(ranges_max)) {
            loop {
                let outcomes = share::alter(relay, group, starts).await?;
                if is_written(relay, group, first_code(outcomes.values().map(|code| code.code())))? {
                    break;
                }
                relay.pause().await;
            }
        }
    }
    Ok(())
}

fn commits(of_group: &[TopicOffsets]) -> Vec<OffsetCommitRequest> {
    let mut requests = Vec::<OffsetCommitRequest>::new();
    let mut bytes = COMMIT_BYTES_MAX;
    for TopicOffsets { group, topic, topic_id, partitions, .. } in of_group {
        for (partition, (offset, metadata)) in partitions {
            if bytes >= COMMIT_BYTES_MAX {
                let group_id = Str::from(group);
                requests.push(OffsetCommitRequest {
                    group_id,
                    generation_id_or_member_epoch: -1,
                    ..Default::default()
                });
                bytes = 0;
            }

            bytes += OFFSET_BYTES + group.len() + topic.len() + metadata.len();
            let Some(OffsetCommitRequest { topics, .. }) = requests.last_mut() else { continue };
            let committed = OffsetCommitRequestPartition {
                partition_index: *partition,
                committed_offset: *offset,
                committed_metadata: Some(Str::from(metadata)),
                ..Default::default()
            };
            match topics.last_mut().filter(|last| last.topic_id == *topic_id) {
                Some(last) => last.partitions.push(committed),
                None => topics.push(OffsetCommitRequestTopic {
                    name: Str::from(topic),
                    topic_id: *topic_id,
                    partitions: vec![committed],
                    ..Default::default()
                }),
            }
        }
    }
    requests
}

async fn commit(relay: &Relay, request: OffsetCommitRequest) -> Result<(), ApiError> {
    let group = request.group_id.as_str();
    let code_of = |response: &odradek_wire::OffsetCommitResponse| {
        first_code(response.topics.iter().flat_map(|topic| &topic.partitions).map(|one| one.error_code))
    };
    loop {
        let answer = relay.ask_coordinator(CoordinatorKey::Group(group), TOPIC_IDS, &request, code_of).await?;
        if is_written(relay, group, code_of(&answer.response))? {
            return Ok(());
        }
        relay.pause().await;
    }
}

/// Returns true if the offsets were written, and false if the request should be retried.
fn is_written(relay: &Relay, group: &str, code: ErrorCode) -> Result<bool, ApiError> {
    match code {
        ErrorCode::None => Ok(true),
        // The coordinator has not yet learned of the newly restored topics.
        ErrorCode::UnknownTopicId | ErrorCode::UnknownTopicOrPartition if relay.has_time() => Ok(false),
        ErrorCode::UnknownMemberId | ErrorCode::RebalanceInProgress => {
            Err(group_error(group, ErrorCode::NonEmptyGroup))
        }
        code => Err(group_error(group, code)),
    }
}
