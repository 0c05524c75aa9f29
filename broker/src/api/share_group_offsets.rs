//! Describe-, Alter- and DeleteShareGroupOffsets: the start offsets of a share group (KIP-932), and its lag (KIP-1226).
//!
//! The group coordinator knows the group's partitions, the share coordinators know their state, and the partition
//! leaders know their log end offsets.

#![deny(clippy::unwrap_used, clippy::indexing_slicing)]

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use odradek_broker_core::share_state::{ShareKey, finished_of_fields, settled_fields};
use odradek_common::{ApiError, ErrorCode, Offset, PartitionIndex, TopicId, TopicIdPartition};
use odradek_metadata::Image;
use odradek_metadata::features::SHARE_VERSION;
use odradek_wire::alter_share_group_offsets_response::{
    AlterShareGroupOffsetsResponsePartition as AlteredPartition, AlterShareGroupOffsetsResponseTopic as AlteredTopic,
};
use odradek_wire::delete_share_group_offsets_response::DeleteShareGroupOffsetsResponseTopic as DeletedTopic;
use odradek_wire::describe_share_group_offsets_request::DescribeShareGroupOffsetsRequestGroup as AskedGroup;
use odradek_wire::describe_share_group_offsets_response::{
    DescribeShareGroupOffsetsResponseGroup as DescribedGroup,
    DescribeShareGroupOffsetsResponsePartition as DescribedPartition,
    DescribeShareGroupOffsetsResponseTopic as DescribedTopic,
};
use odradek_wire::{
    AlterShareGroupOffsetsRequest, AlterShareGroupOffsetsResponse, ApiKey, DeleteShareGroupOffsetsRequest,
    DeleteShareGroupOffsetsResponse, DescribeShareGroupOffsetsRequest, DescribeShareGroupOffsetsResponse, Str, own,
};

use super::destruction::{log_destruction, log_offsets_set};
use super::dispatch::ClientRequest;
use super::offset_commit::committing_mirror;
use super::repeats::RepeatLimit;
use super::{Api, HandlerOutcome, Operation, RequestContext, Resource};
use odradek_broker_services::coordinators::{LeaderOffsets, ShareStart};

/// How long DescribeShareGroupOffsets waits for the share coordinators, and then again for the partition leaders. It is
/// short because operators need a response even while brokers are down.
const DESCRIBE_TIMEOUT: Duration = Duration::from_secs(1);

impl Api {
    pub(super) fn describe_share_group_offsets(
        self: &Arc<Self>,
        client_request: ClientRequest<DescribeShareGroupOffsetsRequest>,
    ) -> HandlerOutcome<DescribeShareGroupOffsetsResponse> {
        let ClientRequest { context, body: request, .. } = client_request;
        let image = self.cache.image();
        let mut repeats = RepeatLimit::new();
        let answered =
            request.groups.iter().filter(|asked| asked.topics.is_some() || repeats.admits(asked.group_id.clone()));
        let mut groups = Vec::from_iter(answered.map(|asked| {
            let mut group = DescribedGroup { group_id: asked.group_id.detached(), ..DescribedGroup::default() };
            match self.share_topics_to_describe(&context, &image, asked) {
                Ok(topics) => group.topics = topics,
                Err(error) => (group.error_code, group.error_message) = fields(error),
            }
            group
        }));
        let with_settled =
            request.groups.iter().any(|asked| own::field(&asked.unknown_tagged_fields, own::SHARE_FINISHED).is_some());
        let api = self.clone();
        HandlerOutcome::waiting(async move {
            api.fill_in_share_offsets(&image, &mut groups, with_settled).await;
            DescribeShareGroupOffsetsResponse { groups, ..DescribeShareGroupOffsetsResponse::default() }
        })
    }

    /// Builds the topic entries of a group's response, still without offsets. Unknown and unauthorized topics get the
    /// zero topic ID.
    fn share_topics_to_describe(
        &self,
        context: &RequestContext,
        image: &Image,
        asked: &AskedGroup,
    ) -> Result<Vec<DescribedTopic>, ApiError> {
        let api = ApiKey::DescribeShareGroupOffsets;
        self.admit_to_share_offsets(context, api, Operation::Describe, &asked.group_id)?;
        let Some(named) = &asked.topics else {
            let partitions = self.groups.share_partitions(&asked.group_id);
            let mut indexes = BTreeMap::<_, Vec<_>>::new();
            for id in
                partitions.map_err(|code| ApiError::new(code, "the group's coordinator has moved or is loading"))?
            {
                indexes.entry(id.topic_id).or_default().push(id.partition.0);
            }
            let topics = indexes.iter().filter_map(|(id, indexes)| Some((image.topic(*id)?, indexes)));
            let visible =
                topics.filter(|(topic, _)| self.allows(context, Operation::Describe, Resource::Topic(&topic.name)));
            return Ok(visible.map(|(topic, indexes)| described_topic(&topic.name, Ok(topic.id), indexes)).collect());
        };

        let mut topics = Vec::from_iter(named.iter().map(|topic| {
            let id = self.permitted_topic_id(context, image, api, Operation::Describe, &topic.topic_name);
            described_topic(&topic.topic_name, id, &topic.partitions)
        }));
        topics.sort_by_key(|topic| (topic.topic_id.is_zero(), topic.partitions.first().map(|first| first.error_code)));
        Ok(topics)
    }

    /// Fills in each partition's start offset and lag. A share state that cannot be read fails its whole group, whereas
    /// Kafka reports it as absent. If a leader does not respond, only the lag is unknown.
    async fn fill_in_share_offsets(&self, image: &Image, groups: &mut [DescribedGroup], with_settled: bool) {
        let mut keys = BTreeSet::new();
        for group in groups.iter_mut() {
            keys.extend(existing_partitions(image, group).into_iter().map(|(key, _)| key));
        }

        let replies = self.share_states.survey(keys, with_settled, DESCRIBE_TIMEOUT).await;
        let positioned = replies.iter().filter(|(_, reply)| reply.as_ref().is_ok_and(|it| it.summary.has_position()));
        let positioned = Vec::from_iter(positioned.map(|(key, _)| key.partition));
        let log_ends = self.log_ends(image, &positioned).await;

        for group in groups {
            let filled = existing_partitions(image, group).into_iter().try_for_each(|(key, described)| {
                let reply = replies.get(&key).cloned().ok_or_else(unknown_partition)??;
                let summary = reply.summary;
                described.unknown_tagged_fields = settled_fields(&reply.ranges);
                let log_end = log_ends.get(&key.partition).filter(|_| summary.has_position());
                described.start_offset = summary.start_offset.0;
                described.leader_epoch = summary.leader_epoch.0;
                described.lag = log_end.map_or(-1, |log_end| summary.lag(*log_end));
                Ok(())
            });
            if let Err(error) = filled {
                group.topics.clear();
                (group.error_code, group.error_message) = fields(error);
            }
        }
    }

    async fn log_ends(&self, image: &Image, partitions: &[TopicIdPartition]) -> BTreeMap<TopicIdPartition, Offset> {
        let leaders = LeaderOffsets {
            world: &self.world,
            local: self.broker_id,
            replicas: &self.replicas,
            peers: &self.peers,
            image,
            timeout: DESCRIBE_TIMEOUT,
        };
        leaders.log_ends(partitions).await
    }

    /// Truncates the ranges of finished records at each partition's high watermark. Otherwise, records that are later
    /// appended at those offsets would be skipped.
    async fn clamp_finished_ranges(
        &self,
        image: &Image,
        starts: &mut BTreeMap<TopicIdPartition, ShareStart>,
    ) -> Result<(), ApiError> {
        let partitions =
            Vec::from_iter(starts.iter().filter(|(_, start)| !start.finished.is_empty()).map(|(id, _)| *id));
        let log_ends = self.log_ends(image, &partitions).await;
        for (id, start) in starts.iter_mut().filter(|(_, start)| !start.finished.is_empty()) {
            let unknown =
                || ApiError::new(ErrorCode::CoordinatorNotAvailable, format!("The leader of {id} does not respond."));
            let end = *log_ends.get(id).ok_or_else(unknown)?;
            start.finished.retain(|range| range.first < end);
            start.finished.iter_mut().for_each(|range| range.last = range.last.min(end.plus(-1)));
        }
        Ok(())
    }

    pub(super) fn alter_share_group_offsets(
        self: &Arc<Self>,
        client_request: ClientRequest<AlterShareGroupOffsetsRequest>,
    ) -> HandlerOutcome<AlterShareGroupOffsetsResponse> {
        let api = self.clone();
        HandlerOutcome::waiting(async move {
            let mut response = AlterShareGroupOffsetsResponse::default();
            match api.altered_share_topics(&client_request).await {
                Ok(topics) => response.responses = topics,
                Err(error) => (response.error_code, response.error_message) = fields(error),
            }
            response
        })
    }

    async fn altered_share_topics(
        &self,
        ClientRequest { context, body: request, .. }: &ClientRequest<AlterShareGroupOffsetsRequest>,
    ) -> Result<Vec<AlteredTopic>, ApiError> {
        let api = ApiKey::AlterShareGroupOffsets;
        self.admit_to_share_offsets(context, api, Operation::Read, &request.group_id)?;

        let image = self.cache.image();
        let mut topics = Vec::new();
        // If a partition is listed more than once, the last valid offset wins.
        let mut starts = BTreeMap::new();
        for asked in &request.topics {
            let id = self.permitted_topic_id(context, &image, api, Operation::Read, &asked.topic_name);
            let topic_id = id.clone().unwrap_or_default();
            let mut topic = AlteredTopic { topic_name: asked.topic_name.detached(), topic_id, ..Default::default() };
            for partition in &asked.partitions {
                let mut altered = AlteredPartition { partition_index: partition.partition_index, ..Default::default() };
                let start = Offset(partition.start_offset);
                match id.clone().and_then(|id| check_start(&image, partition_id(id, partition.partition_index), start))
                {
                    Ok(id) => {
                        let finished = finished_of_fields(&partition.unknown_tagged_fields);
                        starts.insert(id, ShareStart { offset: start, finished });
                    }
                    Err(error) => (altered.error_code, altered.error_message) = fields(error),
                }
                topic.partitions.push(altered);
            }
            topics.push(topic);
        }

        self.clamp_finished_ranges(&image, &mut starts).await?;
        let mirror = committing_mirror(&request.unknown_tagged_fields);
        if mirror.is_none() {
            for topic in topics.iter().filter(|topic| !topic.topic_id.is_zero()) {
                let offsets = topic.partitions.iter().filter_map(|one| {
                    let start = starts.get(&partition_id(topic.topic_id, one.partition_index))?;
                    Some((one.partition_index, start.offset.0))
                });
                log_offsets_set(context, api, &request.group_id, &topic.topic_name, offsets);
            }
        }
        let results =
            self.groups.alter_share_offsets(&request.group_id, Vec::from_iter(starts.clone()), mirror).await?;
        let results: BTreeMap<_, _> = starts.into_keys().zip(results).collect();

        for topic in &mut topics {
            for altered in &mut topic.partitions {
                if let Some(Err(error)) = results.get(&partition_id(topic.topic_id, altered.partition_index)) {
                    (altered.error_code, altered.error_message) = fields(error.clone());
                }
            }
        }
        // As in Kafka, rejected topics come first.
        topics.sort_by_key(|topic| !topic.topic_id.is_zero());
        Ok(topics)
    }

    pub(super) fn delete_share_group_offsets(
        self: &Arc<Self>,
        client_request: ClientRequest<DeleteShareGroupOffsetsRequest>,
    ) -> HandlerOutcome<DeleteShareGroupOffsetsResponse> {
        let api = self.clone();
        HandlerOutcome::waiting(async move {
            let mut response = DeleteShareGroupOffsetsResponse::default();
            match api.deleted_share_topics(&client_request).await {
                Ok(topics) => response.responses = topics,
                Err(error) => (response.error_code, response.error_message) = fields(error),
            }
            response
        })
    }

    async fn deleted_share_topics(
        &self,
        ClientRequest { context, body: request, .. }: &ClientRequest<DeleteShareGroupOffsetsRequest>,
    ) -> Result<Vec<DeletedTopic>, ApiError> {
        let api = ApiKey::DeleteShareGroupOffsets;
        self.admit_to_share_offsets(context, api, Operation::Delete, &request.group_id)?;
        let image = self.cache.image();
        let mut seen = BTreeSet::new();
        let mut asked = Vec::new();
        for name in request.topics.iter().map(|topic| &topic.topic_name).filter(|name| seen.insert(name.as_str())) {
            asked.push((name, self.permitted_topic_id(context, &image, api, Operation::Read, name)));
        }

        let ids = Vec::from_iter(asked.iter().filter_map(|(_, id)| id.clone().ok()));
        for (name, _) in asked.iter().filter(|(_, id)| id.is_ok()) {
            log_destruction(context, api, &request.group_id, format_args!("the offsets in {}", name.as_str()));
        }
        let mut results = self.groups.delete_share_offsets(&request.group_id, ids).await?.into_iter();
        let mut topics = Vec::from_iter(asked.into_iter().map(|(name, id)| {
            let mut topic = DeletedTopic { topic_name: name.detached(), ..DeletedTopic::default() };
            match id.and_then(|id| results.next().ok_or_else(unknown_partition)?.map(|()| id)) {
                Ok(id) => topic.topic_id = id,
                Err(error) => (topic.error_code, topic.error_message) = fields(error),
            }
            topic
        }));

        // Sort as Kafka does: unauthorized topics, then deleted ones, then other failures.
        topics.sort_by_key(|topic| {
            (topic.error_code != ErrorCode::TopicAuthorizationFailed.code(), topic.error_code != 0)
        });
        Ok(topics)
    }

    fn admit_to_share_offsets(
        &self,
        context: &RequestContext,
        api: ApiKey,
        operation: Operation,
        group: &str,
    ) -> Result<(), ApiError> {
        if self.cache.image().feature_level(SHARE_VERSION) == 0 {
            Err(ApiError::new(
                ErrorCode::UnsupportedVersion,
                "share.version is 0: run `odradek quorum features upgrade`",
            ))
        } else if !self.authorize(context, api, operation, Resource::Group(group)) {
            Err(ApiError::new(ErrorCode::GroupAuthorizationFailed, "Group authorization failed."))
        } else if group.is_empty() && operation != Operation::Describe {
            Err(ApiError::new(ErrorCode::InvalidGroupId, "The group id is invalid."))
        } else {
            Ok(())
        }
    }

    fn permitted_topic_id(
        &self,
        context: &RequestContext,
        image: &Image,
        api: ApiKey,
        operation: Operation,
        name: &str,
    ) -> Result<TopicId, ApiError> {
        if !self.authorize(context, api, operation, Resource::Topic(name)) {
            return Err(ApiError::new(ErrorCode::TopicAuthorizationFailed, "Topic authorization failed."));
        }
        image.topic_id(name).ok_or_else(unknown_partition)
    }
}

/// Builds a topic's entry, without offsets. As in Kafka, an unknown topic is not an error.
fn described_topic(name: &str, id: Result<TopicId, ApiError>, indexes: &[i32]) -> DescribedTopic {
    let refusal = id.clone().err().filter(|error| error.code != ErrorCode::UnknownTopicOrPartition);
    let (error_code, error_message) = refusal.map(fields).unwrap_or_default();
    let blank = DescribedPartition { start_offset: -1, error_code, error_message, ..DescribedPartition::default() };
    let partitions = indexes.iter().map(|index| DescribedPartition { partition_index: *index, ..blank.clone() });
    DescribedTopic {
        topic_name: name.into(),
        topic_id: id.unwrap_or_default(),
        partitions: partitions.collect(),
        ..DescribedTopic::default()
    }
}

/// Returns the partitions in a group's response that exist in the metadata, each with its share state key. A group with
/// an empty ID has none.
fn existing_partitions<'a>(
    image: &Image,
    group: &'a mut DescribedGroup,
) -> Vec<(ShareKey, &'a mut DescribedPartition)> {
    let name: Arc<str> = group.group_id.as_str().into();
    let mut existing = Vec::new();
    for topic in group.topics.iter_mut().filter(|_| !name.is_empty()) {
        for described in &mut topic.partitions {
            let partition = partition_id(topic.topic_id, described.partition_index);
            if image.partition(partition.topic_id, partition.partition).is_some() {
                existing.push((ShareKey { group: name.clone(), partition }, described));
            }
        }
    }
    existing
}

fn check_start(image: &Image, id: TopicIdPartition, start: Offset) -> Result<TopicIdPartition, ApiError> {
    image.partition(id.topic_id, id.partition).ok_or_else(unknown_partition)?;
    if start < Offset::NONE {
        let message = "a start offset is at least 0, or -1 to apply share.auto.offset.reset";
        return Err(ApiError::new(ErrorCode::InvalidRequest, message));
    }
    Ok(id)
}

fn partition_id(topic_id: TopicId, index: i32) -> TopicIdPartition {
    TopicIdPartition { topic_id, partition: PartitionIndex(index) }
}

fn unknown_partition() -> ApiError {
    ApiError::new(ErrorCode::UnknownTopicOrPartition, "This server does not host this topic-partition.")
}

fn fields(error: ApiError) -> (i16, Option<Str>) {
    (error.code.code(), Some(error.message.into()))
}
