//! ShareAcknowledge (KIP-932): a member of a share group accepts, releases or rejects records, or renews their locks.
//!
//! ShareFetch carries acknowledgements too, and uses the checks of this file.

#![deny(clippy::unwrap_used, clippy::indexing_slicing)]

use std::collections::BTreeMap;
use std::sync::Arc;

use odradek_broker_core::share::{
    AcknowledgeError, Acknowledgement, SHARE_EPOCH_CLOSE, ShareMemberKey, read_acknowledgements,
};
use odradek_common::{ApiError, ErrorCode, PartitionIndex, TopicIdPartition};
use odradek_metadata::Image;
use odradek_wire::share_acknowledge_response::{
    LeaderIdAndEpoch, NodeEndpoint, PartitionData, ShareAcknowledgeTopicResponse,
};
use odradek_wire::{ApiKey, ShareAcknowledgeRequest, ShareAcknowledgeResponse, Str};

use super::consumer_group_describe::optional_message;
use super::dispatch::ClientRequest;
use super::leaders::Leaders;
use super::response::{self, Envelope};
use super::share_group_heartbeat::is_share_member_id;
use super::{Api, Client, HandlerOutcome, Operation, RequestContext, RequestOutcome, Resource};
use odradek_broker_services::share::PendingCommit;

/// The acknowledgements of a request, by partition. As in Kafka, the last entry wins if a partition is repeated.
pub(super) type RequestedAcknowledgements = BTreeMap<TopicIdPartition, Result<Vec<Acknowledgement>, AcknowledgeError>>;

/// The per-partition results of applying a request's acknowledgements, which may not be durable yet.
#[derive(Default)]
pub(super) struct AppliedAcknowledgements(Vec<(TopicIdPartition, Result<PendingCommit, ApiError>)>);

impl AppliedAcknowledgements {
    /// Waits until the share state is stored, and returns each partition's error code and message.
    pub async fn committed(self) -> Vec<(TopicIdPartition, ErrorCode, Option<Str>)> {
        let mut results = Vec::with_capacity(self.0.len());
        for (id, applied) in self.0 {
            results.push(match async { applied?.wait().await }.await {
                Ok(()) => (id, ErrorCode::None, None),
                Err(ApiError { code, message }) => (id, code, optional_message(&message)),
            });
        }
        results
    }
}

pub fn encode(envelope: Envelope, message: ShareAcknowledgeResponse) -> RequestOutcome {
    response::encode(envelope, &message.into())
}

impl Api {
    pub(super) fn share_acknowledge(
        self: &Arc<Self>,
        client: &mut Client,
        client_request: ClientRequest<ShareAcknowledgeRequest>,
    ) -> HandlerOutcome<ShareAcknowledgeResponse> {
        let ClientRequest { context, body: request, .. } = client_request;
        let epoch = request.share_session_epoch;
        let key = self.share_member(
            &context,
            ApiKey::ShareAcknowledge,
            request.group_id.as_deref(),
            request.member_id.as_deref(),
        );
        let session =
            match key.and_then(|key| self.shares.begin(key, context.connection, epoch, None).map_err(share_refusal)) {
                Ok(session) => session,
                Err(error) => {
                    return HandlerOutcome::Done(ShareAcknowledgeResponse {
                        error_code: error.code.code(),
                        error_message: Some(error.message.into()),
                        ..ShareAcknowledgeResponse::default()
                    });
                }
            };

        let applied = self.acknowledge_all(client, ApiKey::ShareAcknowledge, &session.key, acknowledgements(&request));
        if epoch == SHARE_EPOCH_CLOSE {
            self.shares.close(&session.key);
        }

        let acquisition_lock_timeout_ms = i32::try_from(session.lock_duration.as_millis()).unwrap_or(i32::MAX);
        let link = client.link(self);
        HandlerOutcome::waiting(async move {
            let results = applied.committed().await;
            ShareAcknowledgeResponse {
                acquisition_lock_timeout_ms,
                ..answer(&link.api.cache.image(), &context, results)
            }
        })
    }

    /// Validates and authorizes the group ID and member ID of a request. As in Kafka, a partition leader cannot check
    /// that the sender really is a member of the group.
    pub(super) fn share_member(
        &self,
        context: &RequestContext,
        api: ApiKey,
        group: Option<&str>,
        member: Option<&str>,
    ) -> Result<ShareMemberKey, ApiError> {
        if !self.serves_share_groups() {
            return Err(share_refusal(ErrorCode::UnsupportedVersion));
        }
        let group =
            group.ok_or_else(|| ApiError::new(ErrorCode::InvalidRequest, "Invalid group id in the request."))?;
        if !self.authorize(context, api, Operation::Read, Resource::Group(group)) {
            return Err(share_refusal(ErrorCode::GroupAuthorizationFailed));
        }
        let member = member.filter(|member| is_share_member_id(member));
        let member =
            member.ok_or_else(|| ApiError::new(ErrorCode::InvalidRequest, "Invalid member id in the request."))?;
        Ok(ShareMemberKey { group: group.into(), member: member.into() })
    }

    pub(super) fn check_share_access(
        &self,
        client: &mut Client,
        api: ApiKey,
        image: &Image,
        id: TopicIdPartition,
    ) -> Result<(), ErrorCode> {
        let topic = image.topic(id.topic_id).ok_or(ErrorCode::UnknownTopicId)?;
        if !client.may_use(self, api, Operation::Read, topic) {
            return Err(ErrorCode::TopicAuthorizationFailed);
        }
        image.partition(id.topic_id, id.partition).map(drop).ok_or(ErrorCode::UnknownTopicOrPartition)
    }

    pub(super) fn acknowledge_all(
        &self,
        client: &mut Client,
        api: ApiKey,
        key: &ShareMemberKey,
        requested: RequestedAcknowledgements,
    ) -> AppliedAcknowledgements {
        let image = self.cache.image();
        let mut has_any = false;

        let applied = requested.into_iter().map(|(id, acknowledgements)| {
            let applied = match (self.check_share_access(client, api, &image, id), acknowledgements) {
                (Err(code @ ErrorCode::UnknownTopicId), _) | (Err(code), Ok(_)) => Err(ApiError::new(code, "")),
                (_, Err(error)) => Err(ApiError::new(error.code(), error.to_string())),
                (Ok(()), Ok(acknowledgements)) if acknowledgements.is_empty() => Ok(PendingCommit::default()),
                (Ok(()), Ok(acknowledgements)) => {
                    has_any = true;
                    self.shares.acknowledge(key, id, &acknowledgements)
                }
            };
            (id, applied)
        });

        let mut applied: Vec<_> = applied.collect();
        // Kafka reports partitions without acknowledgements only if another partition of the request has some.
        applied.retain(|(_, applied)| has_any || applied.is_err());
        AppliedAcknowledgements(applied)
    }
}

/// Builds the top-level error of a ShareFetch or ShareAcknowledge request, with a message for `code`.
pub(super) fn share_refusal(code: ErrorCode) -> ApiError {
    let message = match code {
        ErrorCode::UnsupportedVersion => "Share groups need share.version 1. Run odradek quorum features upgrade.",
        ErrorCode::GroupAuthorizationFailed => "Group authorization failed.",
        ErrorCode::ShareSessionLimitReached => "The broker has group.share.max.share.sessions sessions.",
        _ => "Open a new share session: send a ShareFetch with epoch 0 and without acknowledgements.",
    };
    ApiError::new(code, message)
}

/// Returns the current leader's ID and epoch for a partition that failed with `error` (KIP-951). As in Kafka, both are
/// 0 for errors that are not about leadership.
pub(super) fn leader_hint(leaders: &mut Leaders<'_>, id: TopicIdPartition, error: ErrorCode) -> (i32, i32) {
    if !matches!(error, ErrorCode::NotLeaderOrFollower | ErrorCode::FencedLeaderEpoch) {
        return (0, 0);
    }
    leaders.name(id, None).map_or((-1, -1), |current| (current.leader.0, current.epoch.0))
}

fn acknowledgements(request: &ShareAcknowledgeRequest) -> RequestedAcknowledgements {
    let mut requested = BTreeMap::new();
    for topic in &request.topics {
        for partition in &topic.partitions {
            let id =
                TopicIdPartition { topic_id: topic.topic_id, partition: PartitionIndex(partition.partition_index) };
            let batches = partition.acknowledgement_batches.iter();
            let batches = batches.map(|batch| (batch.first_offset, batch.last_offset, &*batch.acknowledge_types));
            requested.insert(id, read_acknowledgements(batches, request.is_renew_ack));
        }
    }
    requested
}

fn answer(
    image: &Image,
    context: &RequestContext,
    results: Vec<(TopicIdPartition, ErrorCode, Option<Str>)>,
) -> ShareAcknowledgeResponse {
    let mut leaders = Leaders::new(image, &context.listener);
    let mut responses: Vec<ShareAcknowledgeTopicResponse> = Vec::new();
    for (id, error, error_message) in results {
        let (leader_id, leader_epoch) = leader_hint(&mut leaders, id, error);
        let data = PartitionData {
            partition_index: id.partition.0,
            error_code: error.code(),
            error_message,
            current_leader: LeaderIdAndEpoch { leader_id, leader_epoch, ..LeaderIdAndEpoch::default() },
            ..PartitionData::default()
        };
        match responses.last_mut() {
            Some(topic) if topic.topic_id == id.topic_id => topic.partitions.push(data),
            _ => responses.push(ShareAcknowledgeTopicResponse {
                topic_id: id.topic_id,
                partitions: vec![data],
                ..Default::default()
            }),
        }
    }

    let endpoints = leaders.into_endpoints().map(|(node_id, endpoint)| NodeEndpoint {
        node_id,
        host: endpoint.host,
        port: endpoint.port,
        rack: endpoint.rack,
        ..NodeEndpoint::default()
    });
    ShareAcknowledgeResponse { responses, node_endpoints: endpoints.collect(), ..ShareAcknowledgeResponse::default() }
}
