//! Converts between the five share coordinator APIs and `ShareStateOperation`s with their results.
//!
//! All five have the same shape: a group, topics and partitions. Odradek's responses list the partitions in request
//! order.

#![deny(clippy::unwrap_used, clippy::indexing_slicing)]

use odradek_broker_core::share_state::{
    DeliveryState, ShareStateOperation, ShareStateReply, ShareStateResult, ShareStateSummary, ShareStateWrite,
    StateRange, finished_of_fields, settled_fields, settled_of_fields,
};
use odradek_common::time::Timestamp;
use odradek_common::{ApiError, ErrorCode, LeaderEpoch, Offset, PartitionIndex, TopicIdPartition};
use odradek_wire::{RawTaggedField, Request, own};

pub trait ShareStateApi: Request<Response: Send> + Send + Sync + 'static {
    /// Builds a request from operations, which must all belong to this API.
    fn of_operations(group: &str, operations: Vec<(TopicIdPartition, ShareStateOperation)>) -> Self;

    fn group(&self) -> &str;

    fn has_empty_topic(&self) -> bool;

    fn operations(&self) -> Vec<(TopicIdPartition, Result<ShareStateOperation, ApiError>)>;

    fn response(results: Vec<(TopicIdPartition, ShareStateResult)>) -> Self::Response;

    fn results(response: Self::Response) -> Vec<ShareStateResult>;
}

/// Appends a partition to the last topic in a list if that has the same ID, and otherwise to a new topic.
macro_rules! push_partition {
    ($topics:expr, $topic_id:expr, $partition:expr) => {
        if $topics.last().is_none_or(|topic| topic.topic_id != $topic_id) {
            $topics.push(Default::default());
        }
        if let Some(topic) = $topics.last_mut() {
            topic.topic_id = $topic_id;
            topic.partitions.push($partition);
        }
    };
}

macro_rules! batches_of {
    ($module:ident, $ranges:expr) => {
        Vec::from_iter($ranges.iter().map(|range| odradek_wire::$module::StateBatch {
            first_offset: range.first.0,
            last_offset: range.last.0,
            delivery_state: range.state.id(),
            delivery_count: range.delivery_count,
            unknown_tagged_fields: Vec::new(),
        }))
    };
}

macro_rules! ranges_of {
    ($batches:expr) => {
        ($batches.iter())
            .map(|batch| range(batch.first_offset, batch.last_offset, batch.delivery_state, batch.delivery_count))
            .collect::<Result<Vec<_>, _>>()
    };
}

fn range(first: i64, last: i64, state: i8, delivery_count: i16) -> Result<StateRange, ApiError> {
    if let Some(state) = DeliveryState::from_id(state)
        && (0..=last).contains(&first)
        && delivery_count >= 0
    {
        return Ok(StateRange { first: Offset(first), last: Offset(last), state, delivery_count });
    }
    let message = "a state batch needs 0 <= first offset <= last offset, a delivery state from 0 to 4, and a delivery \
                   count of at least 0";
    Err(ApiError::new(ErrorCode::InvalidRequest, message))
}

fn flag(tag: u32, is_set: bool) -> Vec<RawTaggedField> {
    Vec::from_iter(is_set.then(|| own::numbers_field(tag, [])))
}

/// Implements `ShareStateApi` for a request type from four per-partition conversions: operation to request and back,
/// and reply to response and back.
macro_rules! state_api {
    (
        $request:ident in $requests:ident, $responses:ident;
        request: $operation:pat => { $($asked_field:ident: $asked_value:expr),* $(,)? };
        operation: $asked:pat => $operation_of:expr;
        response: $reply:pat => { $($result_field:ident: $result_value:expr),* $(,)? };
        reply: $result:pat => $reply_of:expr;
    ) => {
        #[allow(clippy::needless_update, reason = "some of the APIs set every field")]
        impl ShareStateApi for odradek_wire::$request {
            fn of_operations(group: &str, operations: Vec<(TopicIdPartition, ShareStateOperation)>) -> Self {
                let mut request = Self { group_id: group.into(), ..Self::default() };
                for (id, operation) in operations {
                    let $operation = operation else { unreachable!("a batch has the operations of one API") };
                    let partition = odradek_wire::$requests::PartitionData {
                        partition: id.partition.0,
                        $($asked_field: $asked_value,)*
                        ..Default::default()
                    };
                    push_partition!(request.topics, id.topic_id, partition);
                }
                request
            }

            fn group(&self) -> &str {
                &self.group_id
            }

            fn has_empty_topic(&self) -> bool {
                self.topics.iter().any(|topic| topic.partitions.is_empty())
            }

            fn operations(&self) -> Vec<(TopicIdPartition, Result<ShareStateOperation, ApiError>)> {
                let mut operations = Vec::new();
                for topic in &self.topics {
                    for data in &topic.partitions {
                        let id = TopicIdPartition { topic_id: topic.topic_id, partition: PartitionIndex(data.partition) };
                        let $asked = data;
                        operations.push((id, $operation_of));
                    }
                }
                operations
            }

            fn response(results: Vec<(TopicIdPartition, ShareStateResult)>) -> Self::Response {
                use odradek_wire::$responses::PartitionResult;
                let mut response = Self::Response::default();
                for (id, result) in results {
                    let plain = PartitionResult { partition: id.partition.0, ..Default::default() };
                    let partition = match result {
                        Ok($reply) => PartitionResult { error_code: 0, $($result_field: $result_value,)* ..plain },
                        Err(ApiError { code, message }) => {
                            PartitionResult { error_code: code.code(), error_message: Some(message.into()), ..plain }
                        }
                    };
                    push_partition!(response.results, id.topic_id, partition);
                }
                response
            }

            fn results(response: Self::Response) -> Vec<ShareStateResult> {
                let partitions = response.results.iter().flat_map(|topic| &topic.partitions);
                let results = partitions.map(|partition| match (ErrorCode::from_code(partition.error_code), partition) {
                    (ErrorCode::None, $result) => Ok($reply_of),
                    (code, _) => Err(ApiError::new(code, partition.error_message.as_deref().unwrap_or_default())),
                });
                results.collect()
            }
        }
    };
}

state_api! {
    InitializeShareGroupStateRequest in initialize_share_group_state_request, initialize_share_group_state_response;
    request: ShareStateOperation::Initialize { state_epoch: epoch, start_offset, finished, keeps_existing } => {
        state_epoch: epoch,
        start_offset: start_offset.0,
        unknown_tagged_fields: [flag(own::SHARE_STATE_IF_ABSENT, keeps_existing), settled_fields(&finished)].concat(),
    };
    operation: asked => Ok(ShareStateOperation::Initialize {
        state_epoch: asked.state_epoch,
        start_offset: Offset(asked.start_offset),
        finished: finished_of_fields(&asked.unknown_tagged_fields),
        keeps_existing: own::field(&asked.unknown_tagged_fields, own::SHARE_STATE_IF_ABSENT).is_some(),
    });
    response: _ => {};
    reply: _ => ShareStateReply::ABSENT;
}

state_api! {
    ReadShareGroupStateRequest in read_share_group_state_request, read_share_group_state_response;
    request: ShareStateOperation::Read(epoch) => { leader_epoch: epoch.0 };
    operation: asked => Ok(ShareStateOperation::Read(LeaderEpoch(asked.leader_epoch)));
    response: reply => {
        state_epoch: reply.summary.state_epoch,
        start_offset: reply.summary.start_offset.0,
        state_batches: batches_of!(read_share_group_state_response, reply.ranges),
    };
    reply: result => ShareStateReply {
        summary: ShareStateSummary {
            state_epoch: result.state_epoch,
            start_offset: Offset(result.start_offset),
            ..ShareStateSummary::ABSENT
        },
        ranges: ranges_of!(result.state_batches)?,
        created: None,
    };
}

state_api! {
    WriteShareGroupStateRequest in write_share_group_state_request, write_share_group_state_response;
    request: ShareStateOperation::Write(write) => {
        state_epoch: write.state_epoch,
        leader_epoch: write.leader_epoch.0,
        start_offset: write.start_offset.0,
        delivery_complete_count: write.delivery_complete_count,
        state_batches: batches_of!(write_share_group_state_request, write.ranges),
    };
    operation: asked => ranges_of!(asked.state_batches).map(|ranges| ShareStateOperation::Write(ShareStateWrite {
        state_epoch: asked.state_epoch,
        leader_epoch: LeaderEpoch(asked.leader_epoch),
        start_offset: Offset(asked.start_offset),
        delivery_complete_count: asked.delivery_complete_count,
        ranges,
    }));
    response: _ => {};
    reply: _ => ShareStateReply::ABSENT;
}

state_api! {
    DeleteShareGroupStateRequest in delete_share_group_state_request, delete_share_group_state_response;
    request: ShareStateOperation::Delete => {};
    operation: _ => Ok(ShareStateOperation::Delete);
    response: _ => {};
    reply: _ => ShareStateReply::ABSENT;
}

state_api! {
    ReadShareGroupStateSummaryRequest in read_share_group_state_summary_request, read_share_group_state_summary_response;
    request: ShareStateOperation::Summary { with_settled } => { unknown_tagged_fields: flag(own::SHARE_FINISHED, with_settled) };
    operation: asked => Ok(ShareStateOperation::Summary {
        with_settled: own::field(&asked.unknown_tagged_fields, own::SHARE_FINISHED).is_some(),
    });
    response: reply => {
        state_epoch: reply.summary.state_epoch,
        leader_epoch: reply.summary.leader_epoch.0,
        start_offset: reply.summary.start_offset.0,
        delivery_complete_count: reply.summary.delivery_complete_count,
        unknown_tagged_fields: settled_fields(&reply.ranges)
            .into_iter()
            .chain(reply.created.map(|created| own::numbers_field(own::SHARE_STATE_CREATED, [created.0])))
            .collect(),
    };
    reply: result => ShareStateReply {
        summary: ShareStateSummary {
            state_epoch: result.state_epoch,
            leader_epoch: LeaderEpoch(result.leader_epoch),
            start_offset: Offset(result.start_offset),
            delivery_complete_count: result.delivery_complete_count,
        },
        ranges: settled_of_fields(&result.unknown_tagged_fields),
        created: own::field(&result.unknown_tagged_fields, own::SHARE_STATE_CREATED)
            .and_then(|field| own::numbers(field).next())
            .map(Timestamp),
    };
}
