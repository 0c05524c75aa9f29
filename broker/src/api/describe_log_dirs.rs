//! DescribeLogDirs (KIP-113, KIP-827): the replicas in each log directory of this broker, and its free space.
//!
//! Odradek-specific tagged fields add the logs that are not served (stray logs and those of deleted topics), and the
//! corruption in each directory. The `CHECK_REPLICA` field requests a corruption check instead of a description.

#![deny(clippy::unwrap_used, clippy::indexing_slicing)]

mod integrity;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use odradek_common::ErrorCode;
use odradek_wire::describe_log_dirs_request::DescribeLogDirsRequest;
use odradek_wire::describe_log_dirs_response::{
    DescribeLogDirsPartition, DescribeLogDirsResponse, DescribeLogDirsResult, DescribeLogDirsTopic,
};
use odradek_wire::{ApiKey, RawTaggedField, Str, own};

use super::dispatch::ClientRequest;
use super::{Api, HandlerOutcome, Operation, Resource};
use odradek_broker_replica::{LogDirDescription, absolute};

impl Api {
    pub(super) fn describe_log_dirs(
        self: &Arc<Self>,
        client_request: ClientRequest<DescribeLogDirsRequest>,
    ) -> HandlerOutcome<DescribeLogDirsResponse> {
        let ClientRequest { context, body: request, .. } = client_request;
        if let Some(field) = own::field(&request.unknown_tagged_fields, own::CHECK_REPLICA) {
            return self.check_replicas(&context, &request, own::numbers(field).collect());
        }
        if !self.authorize(&context, ApiKey::DescribeLogDirs, Operation::Describe, Resource::Cluster) {
            let error_code = ErrorCode::ClusterAuthorizationFailed.code();
            return HandlerOutcome::Done(DescribeLogDirsResponse { error_code, ..DescribeLogDirsResponse::default() });
        }

        let wanted: Option<BTreeSet<(Str, i32)>> = request.topics.map(|topics| {
            let named =
                topics.iter().flat_map(|topic| topic.partitions.iter().map(|index| (topic.topic.clone(), *index)));
            named.collect()
        });
        let tells_bytes = own::field(&request.unknown_tagged_fields, own::UNSERVED_BYTES).is_some();
        let tells_logs = own::field(&request.unknown_tagged_fields, own::UNSERVED_LOGS).is_some();
        let tells_integrity = own::field(&request.unknown_tagged_fields, own::LOG_DIR_INTEGRITY).is_some();

        let api = self.clone();
        // Reading a file system's free space blocks, so it runs on the blocking pool.
        let world = self.world.clone();
        let replicas = self.replicas.clone();
        HandlerOutcome::waiting(async move {
            if tells_logs {
                replicas.wait_for_departures().await;
            }
            let describe = move || (tells_logs.then(|| replicas.describe_unserved()), replicas.describe_log_dirs());
            let (unserved, directories) = world.spawn_blocking(describe).await;
            let results = directories.into_iter().map(|directory| {
                let reserved_bytes = directory.space.map_or(0, |space| space.reserved);
                let sizes = [directory.kept_bytes, directory.stray_bytes, reserved_bytes].map(number);
                let bytes = tells_bytes.then(|| own::numbers_field(own::UNSERVED_BYTES, sizes));
                let logs = unserved.as_ref().and_then(|all| serde_json::to_vec(all.get(&directory.path)?).ok());
                let logs = logs.map(|json| RawTaggedField { tag: own::UNSERVED_LOGS, data: json.into() });
                let integrity = if tells_integrity { api.integrity_field(&directory) } else { None };
                let unknown_tagged_fields = bytes.into_iter().chain(logs).chain(integrity).collect();
                DescribeLogDirsResult { unknown_tagged_fields, ..result(directory, wanted.as_ref()) }
            });
            DescribeLogDirsResponse { results: results.collect(), ..DescribeLogDirsResponse::default() }
        })
    }
}

fn result(directory: LogDirDescription, wanted: Option<&BTreeSet<(Str, i32)>>) -> DescribeLogDirsResult {
    let log_dir = Str::from(absolute(&directory.path));
    let Some(space) = directory.space else {
        return DescribeLogDirsResult {
            error_code: ErrorCode::KafkaStorageError.code(),
            log_dir,
            ..DescribeLogDirsResult::default()
        };
    };

    let current = directory.replicas.into_iter().map(|replica| {
        let offset_lag = (replica.high_watermark.0 - replica.log_end.0).max(0);
        (replica.topic, replica.index, replica.size_bytes, offset_lag, false)
    });
    let futures = directory.futures.into_iter();
    let futures = futures.map(|copy| (copy.topic, copy.index, copy.size_bytes, copy.offset_lag, true));

    let mut topics: BTreeMap<Str, Vec<DescribeLogDirsPartition>> = BTreeMap::new();
    for (topic, partition_index, size_bytes, offset_lag, is_future_key) in current.chain(futures) {
        let name = Str::from(topic);
        if wanted.is_some_and(|wanted| !wanted.contains(&(name.clone(), partition_index))) {
            continue;
        }
        topics.entry(name).or_default().push(DescribeLogDirsPartition {
            partition_index,
            partition_size: number(size_bytes),
            offset_lag,
            is_future_key,
            ..DescribeLogDirsPartition::default()
        });
    }

    let topics = topics.into_iter().map(|(name, partitions)| DescribeLogDirsTopic {
        name,
        partitions,
        ..DescribeLogDirsTopic::default()
    });
    DescribeLogDirsResult {
        log_dir,
        is_cordoned: directory.is_cordoned,
        topics: topics.collect(),
        total_bytes: number(space.total),
        usable_bytes: number(space.available),
        ..DescribeLogDirsResult::default()
    }
}

fn number(bytes: u64) -> i64 {
    i64::try_from(bytes).unwrap_or(i64::MAX)
}
