//! OffsetCommit: stores a group's committed offsets.

#![deny(clippy::unwrap_used, clippy::indexing_slicing)]

use std::sync::Arc;

use odradek_broker_core::group::{GroupRequest, GroupResponse};
use odradek_common::{ErrorCode, PartitionIndex, TopicId, Uuid};
use odradek_metadata::mirrors::MirrorId;
use odradek_metadata::{Image, Topic};
use odradek_wire::offset_commit_request::OffsetCommitRequestTopic;
use odradek_wire::offset_commit_response::{OffsetCommitResponsePartition, OffsetCommitResponseTopic};
use odradek_wire::{ApiKey, OffsetCommitRequest, OffsetCommitResponse, RawTaggedField, Str, own};

use super::destruction::{StandaloneCommits, log_offsets_set};
use super::dispatch::ClientRequest;
use super::join_group::group_client;
use super::response::{self, Envelope};
use super::{Api, Client, HandlerOutcome, Operation, RequestContext, RequestOutcome, Resource};

/// The first version that names topics by id.
const TOPIC_IDS: i16 = 10;

/// A partial OffsetCommit response. It has the errors that this broker found, and the indexes of the entries that the
/// coordinator's results will fill.
pub(super) struct CommitDraft {
    pub topics: Vec<OffsetCommitResponseTopic>,
    pending: Vec<PendingTopic>,
}

/// A topic of the response whose partitions were passed on to the coordinator.
struct PendingTopic {
    /// The topic's index in `CommitDraft::topics`.
    topic: usize,
    /// The indexes of the pending entries in that topic's `partitions`.
    partitions: Vec<usize>,
    /// The topic ID that the client's topic name resolved to, or `None` if the client sent an ID.
    named: Option<TopicId>,
}

pub(super) fn encode(envelope: Envelope, response: OffsetCommitResponse) -> RequestOutcome {
    response::encode(envelope, &response.into())
}

impl Api {
    pub(super) fn offset_commit(
        self: &Arc<Self>,
        client: &mut Client,
        client_request: ClientRequest<OffsetCommitRequest>,
    ) -> HandlerOutcome<OffsetCommitResponse> {
        let ClientRequest { context, version, body: mut request, permit } = client_request;
        if !self.authorize(&context, ApiKey::OffsetCommit, Operation::Read, Resource::Group(&request.group_id)) {
            let error = ErrorCode::GroupAuthorizationFailed;
            let topics = request.topics.iter().map(|topic| refused(topic, error)).collect();
            return HandlerOutcome::Done(OffsetCommitResponse { topics, ..OffsetCommitResponse::default() });
        }

        let draft = self.draft_commit(&context, ApiKey::OffsetCommit, version >= TOPIC_IDS, &mut request.topics);
        if request.topics.is_empty() {
            return HandlerOutcome::Done(OffsetCommitResponse {
                topics: draft.topics,
                ..OffsetCommitResponse::default()
            });
        }

        let group_id = request.group_id.clone();
        let mirror = committing_mirror(&request.unknown_tagged_fields);
        if request.generation_id_or_member_epoch < 0 && mirror.is_none() {
            let now = client.request_began;
            for topic in &request.topics {
                if StandaloneCommits::may_be_reset(&mut client.standalone_commits, &group_id, topic, now) {
                    let offsets = topic.partitions.iter().map(|one| (one.partition_index, one.committed_offset));
                    log_offsets_set(&context, ApiKey::OffsetCommit, &group_id, &topic.name, offsets);
                }
            }
        }
        let request = match mirror {
            Some(mirror) => GroupRequest::CommitMirrored(mirror, self.cache.image(), request),
            None => GroupRequest::Commit(group_client(&context, version), request),
        };
        let asked: HandlerOutcome<_> = self.groups.request(&group_id, request).into();
        drop((permit, group_id));

        let cache = self.cache.clone();
        asked.map(move |answer| OffsetCommitResponse {
            topics: draft.filled(&cache.image(), answer.and_then(committed)),
            ..OffsetCommitResponse::default()
        })
    }

    /// Validates the partitions of a commit. Invalid ones get their error in the returned draft. Valid ones stay in
    /// `asked`, with both topic name and ID filled in. Topics without partitions are dropped.
    pub(super) fn draft_commit(
        &self,
        context: &RequestContext,
        api: ApiKey,
        by_id: bool,
        asked: &mut Vec<OffsetCommitRequestTopic>,
    ) -> CommitDraft {
        let image = self.cache.image();
        let mut draft = CommitDraft { topics: Vec::with_capacity(asked.len()), pending: Vec::new() };
        for mut topic in std::mem::take(asked).into_iter().filter(|topic| !topic.partitions.is_empty()) {
            let found = match self.topic_to_commit(context, api, by_id, &topic, &image) {
                Ok(found) => found,
                Err(error) => {
                    draft.topics.push(refused(&topic, error));
                    continue;
                }
            };

            let mut answer = OffsetCommitResponseTopic {
                name: topic.name.detached(),
                topic_id: topic.topic_id,
                partitions: Vec::with_capacity(topic.partitions.len()),
                ..OffsetCommitResponseTopic::default()
            };
            let mut positions = Vec::new();
            topic.partitions.retain(|partition| {
                let exists = found.partition(PartitionIndex(partition.partition_index)).is_some();
                let error = if exists { ErrorCode::UnknownServerError } else { ErrorCode::UnknownTopicOrPartition };
                if exists {
                    positions.push(answer.partitions.len());
                }
                answer.partitions.push(partition_answer(partition.partition_index, error));
                exists
            });

            if !topic.partitions.is_empty() {
                topic.name = Str::from(&*found.name);
                topic.topic_id = found.id;
                let named = (!by_id).then_some(found.id);
                draft.pending.push(PendingTopic { topic: draft.topics.len(), partitions: positions, named });
                asked.push(topic);
            }
            draft.topics.push(answer);
        }
        draft
    }

    fn topic_to_commit<'a>(
        &self,
        context: &RequestContext,
        api: ApiKey,
        by_id: bool,
        asked: &OffsetCommitRequestTopic,
        image: &'a Image,
    ) -> Result<&'a Arc<Topic>, ErrorCode> {
        let found = if by_id {
            Some(image.topic(asked.topic_id).ok_or(ErrorCode::UnknownTopicId)?)
        } else {
            image.topic_by_name(&asked.name)
        };
        let name = found.map_or(asked.name.as_str(), |topic| &topic.name);
        if !self.authorize(context, api, Operation::Read, Resource::Topic(name)) {
            return Err(ErrorCode::TopicAuthorizationFailed);
        }
        found.ok_or(ErrorCode::UnknownTopicOrPartition)
    }
}

impl CommitDraft {
    /// Completes the response with the coordinator's results, or with one error for all partitions that it received.
    ///
    /// `image` is the metadata after the commit. If a topic has been re-created meanwhile, the offset was stored for
    /// the deleted topic, so a client that identified it by name receives a retriable error and commits again.
    pub fn filled(
        mut self,
        image: &Image,
        committed: Result<Vec<OffsetCommitResponseTopic>, ErrorCode>,
    ) -> Vec<OffsetCommitResponseTopic> {
        for (n, PendingTopic { topic, partitions, named }) in self.pending.into_iter().enumerate() {
            let Some(answers) = self.topics.get_mut(topic) else { continue };
            let is_another = named.is_some_and(|id| image.topic_id(&answers.name).is_some_and(|now| now != id));
            let result = match &committed {
                Ok(_) if is_another => Err(&ErrorCode::CoordinatorLoadInProgress),
                committed => committed.as_ref().map(|topics| topics.get(n)),
            };
            for (m, partition) in partitions.into_iter().enumerate() {
                let Some(answer) = answers.partitions.get_mut(partition) else { continue };
                answer.error_code = match result {
                    Err(error) => error.code(),
                    Ok(result) => result
                        .and_then(|topic| topic.partitions.get(m))
                        .map_or(ErrorCode::UnknownServerError.code(), |partition| partition.error_code),
                };
            }
        }
        self.topics
    }
}

/// Returns the ID of the mirror that sends this commit, if the tagged fields name one. No extra permission is needed,
/// because such a commit is refused for a topic that is not mirrored or that the group subscribes to.
pub(super) fn committing_mirror(fields: &[RawTaggedField]) -> Option<MirrorId> {
    own::field(fields, own::MIRROR_COMMIT).map(|id| Uuid(id.as_ref().try_into().unwrap_or_default()))
}

/// Extracts the per-topic results from the coordinator's response to a commit.
pub(super) fn committed(answer: GroupResponse) -> Result<Vec<OffsetCommitResponseTopic>, ErrorCode> {
    match answer {
        GroupResponse::Commit(response) => Ok(response.topics),
        _ => Err(ErrorCode::UnknownServerError),
    }
}

fn partition_answer(partition_index: i32, error: ErrorCode) -> OffsetCommitResponsePartition {
    let error_code = error.code();
    OffsetCommitResponsePartition { partition_index, error_code, ..OffsetCommitResponsePartition::default() }
}

pub(super) fn refused(topic: &OffsetCommitRequestTopic, error: ErrorCode) -> OffsetCommitResponseTopic {
    OffsetCommitResponseTopic {
        name: topic.name.detached(),
        topic_id: topic.topic_id,
        partitions: (topic.partitions.iter())
            .map(|partition| partition_answer(partition.partition_index, error))
            .collect(),
        ..OffsetCommitResponseTopic::default()
    }
}
