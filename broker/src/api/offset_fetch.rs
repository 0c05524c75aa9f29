//! OffsetFetch: returns committed offsets of groups, for named partitions or for all.

#![deny(clippy::unwrap_used, clippy::indexing_slicing)]

use std::sync::Arc;

use odradek_broker_core::group::{GroupQuery, GroupRequest, GroupResponse};
use odradek_common::{ErrorCode, Uuid};
use odradek_metadata::Image;
use odradek_wire::offset_fetch_request::{OffsetFetchRequestGroup, OffsetFetchRequestTopics};
use odradek_wire::offset_fetch_response::{
    OffsetFetchResponseGroup, OffsetFetchResponsePartition, OffsetFetchResponsePartitions, OffsetFetchResponseTopic,
    OffsetFetchResponseTopics,
};
use odradek_wire::{ApiKey, OffsetFetchRequest, OffsetFetchResponse, Str};

use super::dispatch::ClientRequest;
use super::repeats::RepeatLimit;
use super::{Api, HandlerOutcome, Operation, RequestContext, Resource};

/// The first version with a top-level error and the option to request all topics.
const TOP_LEVEL_ERROR: i16 = 2;

/// The first version that can name several groups.
const MANY_GROUPS: i16 = 8;

/// The first version that names topics by id.
const TOPIC_IDS: i16 = 10;

/// The topic ID that is looked up for a topic name that does not exist. No offset is stored under this reserved ID, so
/// offsets that carry the ID of a deleted topic stay hidden.
const NO_TOPIC: Uuid = Uuid(1_u128.to_be_bytes());

impl Api {
    pub(super) fn offset_fetch(
        self: &Arc<Self>,
        client_request: ClientRequest<OffsetFetchRequest>,
    ) -> HandlerOutcome<OffsetFetchResponse> {
        let ClientRequest { context, version, body: request, .. } = client_request;
        let image = self.cache.image();
        let require_stable = request.require_stable;
        let groups = if version >= MANY_GROUPS { request.groups } else { vec![single(request)] };
        let mut repeats = RepeatLimit::new();
        let fetched: Vec<_> = groups
            .into_iter()
            .filter(|group| group.topics.is_some() || repeats.admits(group.group_id.clone()))
            .map(|group| self.fetch_group(&context, version, &image, group, require_stable))
            .collect();

        if fetched.iter().all(|group| matches!(group, HandlerOutcome::Done(_))) {
            let done = fetched.into_iter().filter_map(|group| match group {
                HandlerOutcome::Done(group) => Some(group),
                HandlerOutcome::Waiting(_) | HandlerOutcome::Ordered(_) => None,
            });
            return HandlerOutcome::Done(answer(version, done.collect()));
        }

        HandlerOutcome::waiting(async move {
            let mut groups = Vec::with_capacity(fetched.len());
            for group in fetched {
                groups.push(group.wait().await);
            }
            answer(version, groups)
        })
    }

    fn fetch_group(
        self: &Arc<Self>,
        context: &Arc<RequestContext>,
        version: i16,
        image: &Image,
        mut group: OffsetFetchRequestGroup,
        require_stable: bool,
    ) -> HandlerOutcome<OffsetFetchResponseGroup> {
        let group_id = group.group_id.detached();
        let names = group.topics.clone();
        if !self.authorize(context, ApiKey::OffsetFetch, Operation::Describe, Resource::Group(&group_id)) {
            let error = ErrorCode::GroupAuthorizationFailed;
            return HandlerOutcome::Done(failed(version, group_id, names.as_deref(), error));
        }

        // Unknown topic IDs and unauthorised topics receive their error here; the coordinator sees only the others.
        let mut refused = Vec::new();
        if let Some(topics) = &mut group.topics {
            topics.retain_mut(|topic| match self.name_topic(context, version, image, topic) {
                Ok(()) => true,
                Err(error) => {
                    refused.push(refused_topic(topic, error));
                    false
                }
            });
        }

        let is_all = group.topics.is_none();
        let asked: HandlerOutcome<Result<GroupResponse, ErrorCode>> = if require_stable {
            self.groups.request(&group_id, GroupRequest::FetchStable(group)).into()
        } else {
            HandlerOutcome::Done(self.groups.query(&group_id, GroupQuery::Fetch(group)))
        };

        let api = self.clone();
        let context = context.clone();
        asked.map(move |answered| {
            let mut fetched = match answered {
                Ok(GroupResponse::Fetch(fetched)) => fetched,
                Ok(_) => return failed(version, group_id, names.as_deref(), ErrorCode::UnknownServerError),
                // With too few in-sync replicas, the coordinator cannot confirm that nothing is committed, but looking
                // it up again would not help. librdkafka retries on COORDINATOR_LOAD_IN_PROGRESS, whereas after
                // NOT_COORDINATOR it would never start to read the partitions.
                Err(ErrorCode::CoordinatorNotAvailable) if api.groups.is_under_min_isr(&group_id) => {
                    return failed(version, group_id, names.as_deref(), ErrorCode::CoordinatorLoadInProgress);
                }
                // Consumers before 3.9 rediscover the coordinator on NOT_COORDINATOR, but not on
                // COORDINATOR_NOT_AVAILABLE.
                Err(ErrorCode::CoordinatorNotAvailable) => {
                    return failed(version, group_id, names.as_deref(), ErrorCode::NotCoordinator);
                }
                Err(error) => return failed(version, group_id, names.as_deref(), error),
            };

            fetched.group_id = group_id;
            if is_all {
                let image = api.cache.image();
                fetched.topics.retain_mut(|topic| {
                    // The topic may have been restored under another name.
                    if let Some(present) = image.topic(topic.topic_id).filter(|present| topic.name != *present.name) {
                        topic.name = Str::from(&*present.name);
                    }
                    let committed_in =
                        std::mem::replace(&mut topic.topic_id, image.topic_id(&topic.name).unwrap_or_default());
                    // By now the name may belong to a topic created after the commit.
                    let is_former = ![Uuid::ZERO, topic.topic_id].contains(&committed_in) && !topic.topic_id.is_zero();
                    // Versions with topic IDs cannot refer to a deleted topic.
                    api.allows(&context, Operation::Describe, Resource::Topic(&topic.name))
                        && !is_former
                        && !topic.name.is_empty()
                        && image.kept_topic(committed_in).is_none()
                        && (version < TOPIC_IDS || !topic.topic_id.is_zero())
                });

                // Merge the entries of each topic, because offsets without a topic ID, or under a former name, are
                // stored separately.
                fetched.topics.sort_by(|one, other| one.name.cmp(&other.name));
                fetched.topics.dedup_by(|next, topic| {
                    let is_same = next.name == topic.name;
                    if is_same {
                        topic.partitions.append(&mut next.partitions);
                    }
                    is_same
                });
            }

            fetched.topics.extend(refused);
            fetched
        })
    }

    fn name_topic(
        &self,
        context: &RequestContext,
        version: i16,
        image: &Image,
        topic: &mut OffsetFetchRequestTopics,
    ) -> Result<(), ErrorCode> {
        if version >= TOPIC_IDS {
            let found = image.topic(topic.topic_id).ok_or(ErrorCode::UnknownTopicId)?;
            topic.name = Str::from(&*found.name);
        } else {
            topic.topic_id = image.topic_id(&topic.name).unwrap_or(NO_TOPIC);
        }
        if self.authorize(context, ApiKey::OffsetFetch, Operation::Describe, Resource::Topic(&topic.name)) {
            Ok(())
        } else {
            Err(ErrorCode::TopicAuthorizationFailed)
        }
    }
}

/// Converts a request of a single-group version to the multi-group form.
fn single(request: OffsetFetchRequest) -> OffsetFetchRequestGroup {
    let topics = request.topics.map(|topics| {
        let topics = topics.into_iter().map(|topic| OffsetFetchRequestTopics {
            name: topic.name,
            partition_indexes: topic.partition_indexes,
            ..OffsetFetchRequestTopics::default()
        });
        topics.collect()
    });
    OffsetFetchRequestGroup { group_id: request.group_id, topics, ..OffsetFetchRequestGroup::default() }
}

fn refused_topic(topic: &OffsetFetchRequestTopics, error: ErrorCode) -> OffsetFetchResponseTopics {
    let partitions = topic.partition_indexes.iter().map(|index| OffsetFetchResponsePartitions {
        partition_index: *index,
        committed_offset: -1,
        error_code: error.code(),
        ..OffsetFetchResponsePartitions::default()
    });
    OffsetFetchResponseTopics {
        name: topic.name.detached(),
        topic_id: topic.topic_id,
        partitions: partitions.collect(),
        ..OffsetFetchResponseTopics::default()
    }
}

fn failed(
    version: i16,
    group_id: Str,
    topics: Option<&[OffsetFetchRequestTopics]>,
    error: ErrorCode,
) -> OffsetFetchResponseGroup {
    // The oldest versions lack a top-level error and repeat it in each partition.
    let topics = match topics {
        Some(topics) if version < TOP_LEVEL_ERROR => topics.iter().map(|topic| refused_topic(topic, error)).collect(),
        _ => Vec::new(),
    };
    OffsetFetchResponseGroup { group_id, topics, error_code: error.code(), ..OffsetFetchResponseGroup::default() }
}

fn answer(version: i16, groups: Vec<OffsetFetchResponseGroup>) -> OffsetFetchResponse {
    if version >= MANY_GROUPS {
        return OffsetFetchResponse { groups, ..OffsetFetchResponse::default() };
    }
    let group = groups.into_iter().next().unwrap_or_default();
    let topics = group.topics.into_iter().map(|topic| OffsetFetchResponseTopic {
        name: topic.name,
        partitions: (topic.partitions.into_iter())
            .map(|partition| OffsetFetchResponsePartition {
                partition_index: partition.partition_index,
                committed_offset: partition.committed_offset,
                committed_leader_epoch: partition.committed_leader_epoch,
                metadata: partition.metadata,
                error_code: partition.error_code,
                ..OffsetFetchResponsePartition::default()
            })
            .collect(),
        ..OffsetFetchResponseTopic::default()
    });
    OffsetFetchResponse {
        topics: topics.collect(),
        error_code: if version >= TOP_LEVEL_ERROR { group.error_code } else { 0 },
        ..OffsetFetchResponse::default()
    }
}
