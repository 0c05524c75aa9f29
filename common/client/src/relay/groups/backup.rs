//! Reads and writes the committed offsets of all groups for a backup.
//!
//! Topics are named by their ids, so that no offset passes from a deleted topic to a new one of the same name.

use std::collections::BTreeMap;

use futures::future::join_all;
use odradek_common::ApiError;
use odradek_common::{ErrorCode, TopicId};
use odradek_proto::admin::ListGroupsRequest;
use odradek_wire::offset_commit_request::{OffsetCommitRequestPartition, OffsetCommitRequestTopic};
use odradek_wire::offset_fetch_request::OffsetFetchRequestGroup;
use odradek_wire::offset_fetch_response::OffsetFetchResponseGroup;
use odradek_wire::{OffsetCommitRequest, OffsetFetchRequest, Str};

use super::{group_error, list_groups};
use crate::relay::client::{Peer, Relay, each};
use crate::relay::coordinators::{CoordinatorKey, first_code, is_passing};
use crate::relay::status::omitted;

/// The first version of OffsetFetch and OffsetCommit with the ids of topics.
const TOPIC_IDS: i16 = 10;
const GROUPS_AT_ONCE: usize = 100;
/// The limit of one commit, whose records must fit into one batch of the coordinator's log.
const COMMIT_BYTES_MAX: usize = 256 << 10;
/// The size of an offset's record without its texts, rounded up.
const OFFSET_BYTES: usize = 80;

/// The committed offsets of one group in one topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TopicOffsets {
    pub group: String,
    pub topic: String,
    pub topic_id: TopicId,
    /// The offset and its text, by partition.
    pub partitions: BTreeMap<i32, (i64, String)>,
}

/// The offsets of all groups, with a few requests to each coordinator.
///
/// # Errors
/// The first error of a coordinator that still fails when the relay's time is over. No group is ever left out.
pub async fn read_offsets(relay: &Relay) -> Result<Vec<TopicOffsets>, ApiError> {
    let mut read = BTreeMap::new();
    loop {
        let mut unread = BTreeMap::<i32, Vec<String>>::new();
        for listing in all_groups(relay).await?.into_iter().filter(|listing| !read.contains_key(&listing.group)) {
            unread.entry(listing.coordinator).or_default().push(listing.group);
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

/// Fails unless every broker answers.
pub(crate) async fn all_groups(relay: &Relay) -> Result<Vec<odradek_proto::admin::GroupListing>, ApiError> {
    let listed = list_groups(relay, ListGroupsRequest::default()).await?;
    match listed.failures.into_iter().next() {
        Some(failure) => Err(ApiError::new(ErrorCode::CoordinatorNotAvailable, failure.message)),
        None => Ok(listed.groups),
    }
}

type GroupsRead = Vec<(String, Vec<TopicOffsets>)>;

/// Returns the groups that were read before the first failure, too.
async fn read_from(relay: &Relay, coordinator: i32, groups: &[String]) -> (GroupsRead, Option<ApiError>) {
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

async fn read_batch(relay: &Relay, peer: &Peer, batch: &[String]) -> Result<GroupsRead, ApiError> {
    let all_topics = |group| OffsetFetchRequestGroup { group_id: Str::from(group), topics: None, ..Default::default() };
    let request = OffsetFetchRequest { groups: batch.iter().map(all_topics).collect(), ..Default::default() };
    let response = relay.ask(peer, TOPIC_IDS, &request).await.map_err(|silent| unavailable(silent.message))?;
    let fetched: BTreeMap<&str, _> = response.groups.iter().map(|group| (group.group_id.as_str(), group)).collect();
    let read = batch.iter().map(|group| {
        Ok((group.clone(), offsets_of(relay, group, fetched.get(group.as_str()).ok_or_else(|| omitted(group))?)?))
    });
    read.collect()
}

fn offsets_of(relay: &Relay, group: &str, fetched: &OffsetFetchResponseGroup) -> Result<Vec<TopicOffsets>, ApiError> {
    let of_partitions = fetched.topics.iter().flat_map(|topic| &topic.partitions).map(|one| one.error_code);
    match first_code([fetched.error_code].into_iter().chain(of_partitions)) {
        ErrorCode::None | ErrorCode::GroupIdNotFound => {}
        code => return Err(group_error(group, code)),
    }
    let image = relay.image();
    let topics = fetched.topics.iter().filter_map(|topic| {
        // An older broker names topics only by their names.
        let topic_id = if topic.topic_id.is_zero() { image.topic_id(&topic.name)? } else { topic.topic_id };
        let committed = topic.partitions.iter().filter(|one| one.committed_offset >= 0).map(|one| {
            (one.partition_index, (one.committed_offset, one.metadata.as_ref().map(String::from).unwrap_or_default()))
        });
        let name = image.topic(topic_id).map_or_else(|| topic.name.to_string(), |known| known.name.to_string());
        Some(TopicOffsets { group: group.to_owned(), topic: name, topic_id, partitions: committed.collect() })
    });
    Ok(topics.collect())
}

fn unavailable(message: String) -> ApiError {
    ApiError::new(ErrorCode::CoordinatorNotAvailable, message)
}

/// Commits offsets as they are, whatever the ends of their logs. The offsets of a group follow each other.
///
/// No leader epoch is committed. It would belong to the logs of another cluster, and consumers would take them for truncated.
pub async fn write_offsets(relay: &Relay, offsets: &[TopicOffsets]) -> Result<(), ApiError> {
    let requests = offsets.chunk_by(|a, b| a.group == b.group).flat_map(commits).collect();
    each(requests, |request| commit(relay, request)).await.into_iter().collect()
}

fn commits(of_group: &[TopicOffsets]) -> Vec<OffsetCommitRequest> {
    let mut requests = Vec::<OffsetCommitRequest>::new();
    let mut bytes = COMMIT_BYTES_MAX;
    for TopicOffsets { group, topic, topic_id, partitions } in of_group {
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
        match code_of(&answer.response) {
            ErrorCode::None => return Ok(()),
            // The coordinator has not applied the new topics yet.
            ErrorCode::UnknownTopicId | ErrorCode::UnknownTopicOrPartition if relay.has_time() => relay.pause().await,
            ErrorCode::UnknownMemberId | ErrorCode::RebalanceInProgress => {
                return Err(group_error(group, ErrorCode::NonEmptyGroup));
            }
            code => return Err(group_error(group, code)),
        }
    }
}
