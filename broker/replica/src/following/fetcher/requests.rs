//! A fetcher's connection to its leader, and the requests that it sends.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use odradek_broker_core::fetch_session::ClientRequest;
use odradek_common::{ErrorCode, LeaderEpoch, Offset, TopicPartition, Uuid};
use odradek_node::Connection;
use odradek_records::BatchHeader;
use odradek_wire::fetch_request::{FetchPartition, FetchRequest, FetchTopic, ForgottenTopic, ReplicaState};
use odradek_wire::list_offsets_request::{ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic};
use odradek_wire::list_offsets_response::{ListOffsetsPartitionResponse, ListOffsetsResponse};
use odradek_wire::{ApiVersionsRequest, RawTaggedField, Str, own};

use super::{FetcherContext, FetcherId};
use crate::following::followed::FetchTarget;
use crate::following::source::trouble::SourceTrouble;
use crate::partition::{FetchPosition, Partition, RestartPoint};
use crate::requests::timestamp;

/// The Fetch version that followers use. It carries topic IDs, and the replica's broker epoch and high watermark.
pub(super) const FETCH_VERSION: i16 = 18;
/// The first ListOffsets version that can look up the earliest local offset.
const LIST_OFFSETS_VERSION: i16 = 8;

/// The timeout for connecting, and for ListOffsets requests.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug, thiserror::Error)]
pub(super) enum PollError {
    #[error("its registration is not known, or has no listener {0}")]
    NoEndpoint(String),
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Source(#[from] SourceTrouble),
}

impl PollError {
    /// Returns true if the leader or the network has closed the connection.
    pub fn is_connection_lost(&self) -> bool {
        use io::ErrorKind::{BrokenPipe, ConnectionAborted, ConnectionReset, UnexpectedEof};
        let Self::Io(error) = self else { return false };
        matches!(error.kind(), BrokenPipe | ConnectionAborted | ConnectionReset | UnexpectedEof)
    }

    /// Returns true if a connection attempt with this error has not reached the leader.
    pub fn is_unreachable(&self) -> bool {
        use io::ErrorKind::{ConnectionRefused, HostUnreachable, NetworkUnreachable, TimedOut};
        let Self::Io(error) = self else { return false };
        matches!(error.kind(), ConnectionRefused | HostUnreachable | NetworkUnreachable | TimedOut)
    }
}

pub(super) async fn connect(fetcher: &FetcherId, context: &FetcherContext) -> Result<Connection, PollError> {
    let image = context.partition_map.image();
    let FetcherId { leader, index, is_catching_up, .. } = *fetcher;
    let listener = &context.config.inter_broker_listener;
    // Connect to a fenced leader too: it may be coming back, and no other broker has its records.
    let endpoint = image.broker(leader).and_then(|broker| broker.endpoint(listener));
    let endpoint = endpoint.ok_or_else(|| PollError::NoEndpoint(listener.clone()))?;
    let purpose = if is_catching_up { "-catch-up" } else { "" };
    let client_id = format!("broker-{}-fetcher-{index}{purpose}", context.partition_map.local());
    Ok(Connection::open_to_broker(&context.world, image.cluster_id(), leader, endpoint, &client_id, REQUEST_TIMEOUT)
        .await?)
}

/// Builds a follower's Fetch request from the session's changes. `topics` is an earlier request's list, reused to avoid
/// allocations.
pub(super) fn fetch_request(
    context: &FetcherContext,
    session: ClientRequest,
    wait_max: Duration,
    response_bytes_max: u32,
    mut topics: Vec<FetchTopic>,
) -> FetchRequest {
    let replication = &context.config.replication;
    let number = |value: u32| i32::try_from(value).unwrap_or(i32::MAX);
    let mut partitions = topics.pop().map(|topic| topic.partitions).unwrap_or_default();
    partitions.clear();
    topics.clear();

    // The order of the partitions must be preserved, so a topic is listed again if its partitions are not adjacent.
    for (id, wanted) in session.partitions {
        let partition = FetchPartition {
            partition: id.partition.0,
            current_leader_epoch: wanted.current_leader_epoch.0,
            fetch_offset: wanted.fetch_offset.0,
            last_fetched_epoch: wanted.last_fetched_epoch.0,
            log_start_offset: wanted.log_start.0,
            partition_max_bytes: wanted.bytes_max,
            high_watermark: wanted.known_high_watermark.0,
            ..FetchPartition::default()
        };
        match topics.last_mut() {
            Some(last) if last.topic_id == id.topic_id => last.partitions.push(partition),
            _ => {
                partitions.push(partition);
                let partitions = std::mem::take(&mut partitions);
                topics.push(FetchTopic { topic_id: id.topic_id, partitions, ..FetchTopic::default() });
            }
        }
    }

    let mut forgotten: BTreeMap<Uuid, Vec<i32>> = BTreeMap::new();
    for id in session.forgotten {
        forgotten.entry(id.topic_id).or_default().push(id.partition.0);
    }
    let forgotten = forgotten.into_iter().map(|(topic_id, partitions)| ForgottenTopic {
        topic_id,
        partitions,
        ..ForgottenTopic::default()
    });

    FetchRequest {
        replica_state: ReplicaState {
            replica_id: context.partition_map.local().0,
            replica_epoch: context.partition_map.local_epoch().0,
            ..ReplicaState::default()
        },
        max_wait_ms: i32::try_from(wait_max.as_millis()).unwrap_or(i32::MAX),
        min_bytes: number(replication.fetch_bytes_min),
        max_bytes: number(response_bytes_max),
        session_id: session.session_id,
        session_epoch: session.session_epoch,
        topics,
        forgotten_topics_data: forgotten.collect(),
        ..FetchRequest::default()
    }
}

/// Looks up an offset on the leader with ListOffsets. `wanted` is one of the special values in [`timestamp`].
pub(super) async fn list_offset(
    context: &FetcherContext,
    connection: &mut Connection,
    partition: &Partition,
    epoch: LeaderEpoch,
    wanted: i64,
) -> io::Result<Result<Offset, ErrorCode>> {
    let listed = query_offset(context, connection, partition, (epoch, wanted), Vec::new()).await?;
    Ok(listed.map(|listed| Offset(listed.offset)))
}

/// Looks up the start of the leader's local log, with the producer state at that offset. Returns `None` if the leader
/// does not send the producer state.
pub(super) async fn local_start(
    context: &FetcherContext,
    connection: &mut Connection,
    partition: &Partition,
    epoch: LeaderEpoch,
) -> io::Result<Result<Option<RestartPoint>, ErrorCode>> {
    let fields = vec![own::numbers_field(own::START_PRODUCERS, [])];
    let listed = query_offset(context, connection, partition, (epoch, timestamp::EARLIEST_LOCAL), fields).await?;
    Ok(listed.map(|listed| {
        let producers = own::field(&listed.unknown_tagged_fields, own::START_PRODUCERS)?.clone();
        Some(RestartPoint { offset: Offset(listed.offset), producers })
    }))
}

/// The leader's batch header for each partition, or `None` if it has no such local batch, or the batch is damaged.
pub(super) type LeaderHeaders = BTreeMap<TopicPartition, Result<Option<BatchHeader>, ErrorCode>>;

/// Fetches the header of the leader's first local batch at or after one offset of each partition.
pub(super) async fn headers_at(
    context: &FetcherContext,
    connection: &mut Connection,
    asked: &[(Arc<Partition>, FetchTarget)],
    offset: fn(FetchPosition) -> Offset,
) -> io::Result<LeaderHeaders> {
    let topics = Vec::from_iter(asked.iter().map(|(partition, target)| {
        let wanted = own::numbers_field(own::BATCH_HEADER, [offset(target.position).0]);
        offset_query(partition, target.following.epoch, timestamp::LATEST, vec![wanted])
    }));
    Ok(listed_headers(&send_list_offsets(context, connection, topics).await?))
}

fn listed_headers(response: &ListOffsetsResponse) -> LeaderHeaders {
    let mut headers = BTreeMap::new();
    for topic in &response.topics {
        for listed in &topic.partitions {
            let bytes = own::field(&listed.unknown_tagged_fields, own::BATCH_HEADER);
            let header = match ErrorCode::from_code(listed.error_code) {
                ErrorCode::None => Ok(bytes.and_then(|bytes| BatchHeader::parse(bytes).ok())),
                error => Err(error),
            };
            headers.insert(TopicPartition::new(&*topic.name, listed.partition_index), header);
        }
    }
    headers
}

fn offset_query(
    partition: &Partition,
    epoch: LeaderEpoch,
    wanted: i64,
    fields: Vec<RawTaggedField>,
) -> ListOffsetsTopic {
    ListOffsetsTopic {
        name: Str::from(partition.name.topic.as_str()),
        partitions: vec![ListOffsetsPartition {
            partition_index: partition.name.partition.0,
            current_leader_epoch: epoch.0,
            timestamp: wanted,
            unknown_tagged_fields: fields.into_iter().collect(),
        }],
        ..ListOffsetsTopic::default()
    }
}

async fn send_list_offsets(
    context: &FetcherContext,
    connection: &mut Connection,
    topics: Vec<ListOffsetsTopic>,
) -> io::Result<ListOffsetsResponse> {
    let request =
        ListOffsetsRequest { replica_id: context.partition_map.local().0, topics, ..ListOffsetsRequest::default() };
    context.world.timeout(REQUEST_TIMEOUT, connection.call(LIST_OFFSETS_VERSION, &request)).await?
}

async fn query_offset(
    context: &FetcherContext,
    connection: &mut Connection,
    partition: &Partition,
    (epoch, wanted): (LeaderEpoch, i64),
    fields: Vec<RawTaggedField>,
) -> io::Result<Result<ListOffsetsPartitionResponse, ErrorCode>> {
    let response = send_list_offsets(context, connection, vec![offset_query(partition, epoch, wanted, fields)]).await?;
    let listed = response.topics.into_iter().flat_map(|topic| topic.partitions).next();
    Ok(match listed {
        Some(listed) if listed.error_code == 0 => Ok(listed),
        Some(listed) => Err(ErrorCode::from_code(listed.error_code)),
        None => Err(ErrorCode::UnknownServerError),
    })
}

/// Measures the round-trip time to the leader with an ApiVersions request, which takes it no work.
pub(super) async fn round_trip(context: &FetcherContext, connection: &mut Connection) -> io::Result<Duration> {
    let began = context.world.instant();
    let timeout = context.config.replication.socket_timeout;
    context.world.timeout(timeout, connection.call(0, &ApiVersionsRequest::default())).await??;
    Ok(context.world.instant().saturating_since(began))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_is_not_taken_for_a_missing_batch() {
        let answer = |error: ErrorCode| {
            let mut response = ListOffsetsResponse { topics: vec![Default::default()], ..Default::default() };
            response.topics[0].partitions =
                vec![ListOffsetsPartitionResponse { error_code: error.code(), ..Default::default() }];
            listed_headers(&response).into_values().next()
        };
        assert!(matches!(answer(ErrorCode::None), Some(Ok(None))));
        assert!(matches!(answer(ErrorCode::ClusterAuthorizationFailed), Some(Err(_))));
        assert!(matches!(answer(ErrorCode::NotLeaderOrFollower), Some(Err(_))));
    }
}
