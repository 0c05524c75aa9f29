//! Deleted topics for operators.

use std::cmp::Reverse;

use odradek_client::relay::status::{status, status_at, status_of_state};
use odradek_common::ErrorCode;
use odradek_common::security::{Operation, Resource};
use odradek_controller_core::ApiError;
use odradek_controller_core::topics::{TopicRestoration, lost_partitions, undelete_period};
use odradek_metadata::{Image, KeptTopic};
use odradek_proto::admin as proto;
use tonic::Status;

use super::Call;

pub async fn list(
    call: Call,
    request: proto::ListDeletedTopicsRequest,
) -> Result<proto::ListDeletedTopicsResponse, Status> {
    Ok(proto::ListDeletedTopicsResponse { topics: visible(&call, &request.name), ..Default::default() })
}

/// Returns the deleted topics called `name` that the caller may describe, most recent first. An empty name matches all.
pub(super) fn visible(call: &Call, name: &str) -> Vec<proto::DeletedTopic> {
    let named = call.image.kept_topics().filter(|kept| name.is_empty() || *kept.topic.name == *name);
    let mut visible: Vec<_> =
        named.filter(|kept| call.allows(Operation::Describe, Resource::Topic(&kept.topic.name))).collect();
    visible.sort_unstable_by_key(|kept| Reverse(kept.order()));
    visible.into_iter().map(|kept| listing(kept, &call.image)).collect()
}

pub async fn undelete(
    call: Call,
    request: proto::UndeleteTopicRequest,
) -> Result<proto::UndeleteTopicResponse, Status> {
    let decided = call.decide(request, move |decider, context, request| {
        let restoration = TopicRestoration {
            name: request.name,
            id: request.topic_id.parse().ok(),
            new_name: Some(request.new_name).filter(|name| !name.is_empty()),
            force: request.force,
        };
        let before = decider.image().clone();
        decider.restore_topic(context, &restoration).map(|restored| {
            let kept = restored.map_err(|error| refusal(&error))?;
            Ok(proto::UndeleteTopicResponse { topic: Some(listing(&kept, &before)), ..Default::default() })
        })
    });
    decided.await
}

fn refusal(error: &ApiError) -> Status {
    match error.code {
        ErrorCode::InvalidTopicException => status_at("new_name", error),
        ErrorCode::InvalidRequest
        | ErrorCode::InvalidConfig
        | ErrorCode::InvalidReplicaAssignment
        | ErrorCode::UnsupportedVersion => status_of_state(error),
        _ => status(error),
    }
}

fn listing(kept: &KeptTopic, image: &Image) -> proto::DeletedTopic {
    let period_ms = i64::try_from(undelete_period(kept, image).as_millis()).unwrap_or(i64::MAX);
    let first = kept.topic.partitions().next();
    proto::DeletedTopic {
        name: kept.topic.name.to_string(),
        topic_id: kept.topic.id.to_string(),
        partitions: kept.topic.partition_count(),
        replication_factor: first.map_or(0, |(_, partition)| partition.replicas.len() as i32),
        deleted_timestamp_ms: kept.deleted_at.0,
        expiry_timestamp_ms: kept.deleted_at.0.saturating_add(period_ms),
        lost_partitions: lost_partitions(kept, image).into_iter().map(|index| index.0).collect(),
    }
}
