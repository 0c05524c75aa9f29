//! OffsetDelete: deletes a group's committed offsets of topics to which it is not subscribed (KIP-496).

#![deny(clippy::unwrap_used, clippy::indexing_slicing)]

use std::sync::Arc;

use odradek_broker_core::group::{GroupRequest, GroupResponse};
use odradek_common::{ErrorCode, PartitionIndex};
use odradek_wire::offset_delete_response::{OffsetDeleteResponsePartition, OffsetDeleteResponseTopic};
use odradek_wire::{ApiKey, OffsetDeleteRequest, OffsetDeleteResponse};

use super::destruction::log_destruction;
use super::dispatch::ClientRequest;
use super::{Api, HandlerOutcome, Operation, Resource};

impl Api {
    pub(super) fn offset_delete(
        self: &Arc<Self>,
        client_request: ClientRequest<OffsetDeleteRequest>,
    ) -> HandlerOutcome<OffsetDeleteResponse> {
        let ClientRequest { context, body: mut request, .. } = client_request;
        if !self.authorize(&context, ApiKey::OffsetDelete, Operation::Delete, Resource::Group(&request.group_id)) {
            return HandlerOutcome::Done(failed(ErrorCode::GroupAuthorizationFailed));
        }

        let image = self.cache.image();
        let mut refused: Vec<OffsetDeleteResponseTopic> = Vec::new();
        for topic in &mut request.topics {
            let found = image.topic_by_name(&topic.name);
            let is_allowed =
                self.authorize(&context, ApiKey::OffsetDelete, Operation::Read, Resource::Topic(&topic.name));
            let mut partitions = Vec::new();
            topic.partitions.retain(|partition| {
                let index = PartitionIndex(partition.partition_index);
                let error = match found {
                    _ if !is_allowed => ErrorCode::TopicAuthorizationFailed,
                    Some(topic) if topic.partition(index).is_some() => return true,
                    _ => ErrorCode::UnknownTopicOrPartition,
                };
                partitions.push(OffsetDeleteResponsePartition {
                    partition_index: partition.partition_index,
                    error_code: error.code(),
                });
                false
            });
            if !partitions.is_empty() {
                let name = topic.name.detached();
                refused.push(OffsetDeleteResponseTopic { name, partitions });
            }
        }

        request.topics.retain(|topic| !topic.partitions.is_empty());
        let group_id = request.group_id.clone();
        for topic in &request.topics {
            let partitions = Vec::from_iter(topic.partitions.iter().map(|one| one.partition_index.to_string()));
            let offsets = format!("the offsets in {}:{}", topic.name.as_str(), partitions.join(","));
            log_destruction(&context, ApiKey::OffsetDelete, &group_id, offsets);
        }
        let outcome: HandlerOutcome<_> =
            self.groups.request(&group_id, GroupRequest::DeleteOffsets(image, request)).into();
        outcome.map(move |answer| match answer {
            // An error of the whole request replaces those of its partitions.
            Ok(GroupResponse::DeleteOffsets(response)) if response.error_code != ErrorCode::None.code() => response,
            Ok(GroupResponse::DeleteOffsets(mut response)) => {
                for topic in refused {
                    match response.topics.iter_mut().find(|answered| answered.name == topic.name) {
                        Some(answered) => answered.partitions.extend(topic.partitions),
                        None => response.topics.push(topic),
                    }
                }
                response
            }
            Ok(_) => failed(ErrorCode::UnknownServerError),
            Err(error) => failed(error),
        })
    }
}

fn failed(error: ErrorCode) -> OffsetDeleteResponse {
    OffsetDeleteResponse { error_code: error.code(), ..OffsetDeleteResponse::default() }
}
