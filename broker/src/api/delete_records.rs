//! The DeleteRecords handler (KIP-107), which advances log start offsets and responds once every live replica has
//! followed, or the request times out.

#![deny(clippy::unwrap_used, clippy::indexing_slicing)]

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use odradek_common::{ErrorCode, Offset, PartitionIndex, TopicIdPartition};
use odradek_metadata::Topic;
use odradek_wire::delete_records_request::{DeleteRecordsPartition, DeleteRecordsRequest, DeleteRecordsTopic};
use odradek_wire::delete_records_response::{
    DeleteRecordsPartitionResult, DeleteRecordsResponse, DeleteRecordsTopicResult,
};
use odradek_wire::{ApiKey, Str, own};

use super::destruction::log_destruction;
use super::dispatch::ClientRequest;
use super::{Api, HandlerOutcome, Operation, Resource};

/// Merges repeated topics and partitions, keeping the last offset for each partition, and drops topics without
/// partitions. Kafka does the same by putting the request into a map.
fn merge_duplicates(topics: Vec<DeleteRecordsTopic>) -> Vec<DeleteRecordsTopic> {
    let mut by_name: BTreeMap<Str, BTreeMap<i32, DeleteRecordsPartition>> = BTreeMap::new();
    let mut order = Vec::new();
    for topic in topics.into_iter().filter(|topic| !topic.partitions.is_empty()) {
        if !by_name.contains_key(&topic.name) {
            order.push(topic.name.clone());
        }
        let partitions = by_name.entry(topic.name).or_default();
        partitions.extend(topic.partitions.into_iter().map(|partition| (partition.partition_index, partition)));
    }
    let once = order.into_iter().map(|name| {
        let partitions = by_name.remove(&name).unwrap_or_default().into_values().collect();
        DeleteRecordsTopic { name, partitions, ..DeleteRecordsTopic::default() }
    });
    once.collect()
}

impl Api {
    pub(super) fn delete_records(
        self: &Arc<Self>,
        client_request: ClientRequest<DeleteRecordsRequest>,
    ) -> HandlerOutcome<DeleteRecordsResponse> {
        let ClientRequest { context, body: request, .. } = client_request;
        let image = self.cache.image();
        // The response gets one result per partition. Those of valid deletions are filled in when the deletions
        // complete.
        let mut response = DeleteRecordsResponse::default();
        let mut entries = Vec::new();
        let mut places = Vec::new();
        for (topic_at, named) in merge_duplicates(request.topics).into_iter().enumerate() {
            let resource = Resource::Topic(&named.name);
            let topic = if self.authorize(&context, ApiKey::DeleteRecords, Operation::Delete, resource) {
                image.topic_by_name(&named.name).ok_or(ErrorCode::UnknownTopicOrPartition)
            } else {
                Err(ErrorCode::TopicAuthorizationFailed)
            };

            let first_entry = entries.len();
            let mut results = Vec::with_capacity(named.partitions.len());
            for (partition_at, partition) in named.partitions.iter().enumerate() {
                let mut result = DeleteRecordsPartitionResult {
                    partition_index: partition.partition_index,
                    low_watermark: -1,
                    ..DeleteRecordsPartitionResult::default()
                };
                match deletable(topic, partition) {
                    Ok(id) => {
                        entries.push((id, Offset(partition.offset)));
                        places.push((topic_at, partition_at));
                    }
                    Err(error) => result.error_code = error.code(),
                }
                results.push(result);
            }
            if entries.len() > first_entry {
                let limits =
                    entries.iter().skip(first_entry).map(|(id, offset)| format!("{}:{}", id.partition.0, offset.0));
                let records = format!("the records before the offsets {}", Vec::from_iter(limits).join(","));
                log_destruction(&context, ApiKey::DeleteRecords, &named.name, records);
            }
            response.topics.push(DeleteRecordsTopicResult {
                name: named.name,
                partitions: results,
                ..DeleteRecordsTopicResult::default()
            });
        }

        let timeout = Duration::from_millis(u64::try_from(request.timeout_ms).unwrap_or(0));
        HandlerOutcome::from(self.replicas.delete_records(entries, timeout)).map(move |deleted| {
            for ((topic_at, partition_at), deleted) in places.into_iter().zip(deleted) {
                let topic = response.topics.get_mut(topic_at);
                if let Some(result) = topic.and_then(|topic| topic.partitions.get_mut(partition_at)) {
                    result.error_code = deleted.error.code();
                    result.low_watermark = deleted.low_watermark.0;
                }
            }
            response
        })
    }
}

fn deletable(
    topic: Result<&Arc<Topic>, ErrorCode>,
    asked: &DeleteRecordsPartition,
) -> Result<TopicIdPartition, ErrorCode> {
    let topic = topic?;
    if own::field(&asked.unknown_tagged_fields, own::EXPECTED_TOPIC_ID).is_some_and(|id| **id != topic.id.0) {
        return Err(ErrorCode::UnknownTopicId);
    }

    let partition = PartitionIndex(asked.partition_index);
    if topic.partition(partition).is_none() {
        return Err(ErrorCode::UnknownTopicOrPartition);
    }
    if topic.is_internal() {
        return Err(ErrorCode::InvalidTopicException);
    }
    Ok(TopicIdPartition { topic_id: topic.id, partition })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_partition_that_is_named_twice_is_cut_once() {
        let topic = |name: &str, partitions: &[(i32, i64)]| DeleteRecordsTopic {
            name: name.into(),
            partitions: partitions
                .iter()
                .map(|(partition_index, offset)| DeleteRecordsPartition {
                    partition_index: *partition_index,
                    offset: *offset,
                    ..Default::default()
                })
                .collect(),
            ..Default::default()
        };
        let asked =
            vec![topic("b", &[(1, 5), (0, 2)]), topic("none", &[]), topic("a", &[(0, 1)]), topic("b", &[(1, 7)])];
        assert_eq!(merge_duplicates(asked), [topic("b", &[(0, 2), (1, 7)]), topic("a", &[(0, 1)])]);
    }
}
