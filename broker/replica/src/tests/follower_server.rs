//! The part of a broker that its followers reach: Fetch with sessions, and ListOffsets.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use odradek_broker_core::fetch_session::{
    EPOCH_END_POLL, EPOCH_INITIAL, FetchSessionCache, PartitionKey, RequestedPartition, SessionReader, SessionRequest,
    TopicKey,
};
use odradek_broker_replica::{FetchEntry, FetchParams, FetchSet, Reader, ReplicaManager};
use odradek_common::{BrokerEpoch, BrokerId, ErrorCode, LeaderEpoch, Offset};
use odradek_node::World;
use odradek_node::world::{Socket, SocketWriter, send_vectored};
use odradek_wire::fetch_request::FetchRequest;
use odradek_wire::fetch_response::{EpochEndOffset, FetchResponse, FetchableTopicResponse, PartitionData};
use odradek_wire::frame::{LENGTH_BYTES, RequestFrame, check_length, encode_response};
use odradek_wire::list_offsets_request::ListOffsetsRequest;
use odradek_wire::list_offsets_response::{
    ListOffsetsPartitionResponse, ListOffsetsResponse, ListOffsetsTopicResponse,
};
use odradek_wire::own;
use odradek_wire::{ApiKey, Message, MessagePart, Records};
use parking_lot::Mutex;
use tokio::io::AsyncReadExt;

use super::cluster::{read, tp};
enum FollowerRequest {
    Fetch(FetchRequest),
    ListOffsets(ListOffsetsRequest),
    ApiVersions,
}

/// The part of a broker that its followers reach.
pub struct FollowerServer {
    pub world: World,
    pub manager: Arc<ReplicaManager>,
    pub sessions: Mutex<FetchSessionCache<odradek_broker_replica::SharedSession>>,
    /// How many fetches have opened a session, or tried to.
    pub sessions_opened: Arc<AtomicUsize>,
}

impl FollowerServer {
    /// Answers followers on one connection, in the order of their requests.
    pub async fn serve(&self, connection: u64, socket: Socket) -> io::Result<()> {
        let Socket { mut reader, mut writer, .. } = socket;
        let (received, mut frames) = tokio::sync::mpsc::unbounded_channel();
        let receive = async {
            loop {
                let mut prefix = [0; LENGTH_BYTES];
                reader.read_exact(&mut prefix).await?;
                let mut bytes = vec![0; check_length(prefix, 1 << 24).map_err(io::Error::other)?];
                reader.read_exact(&mut bytes).await?;
                let frame = RequestFrame::parse(Bytes::from(bytes)).map_err(io::Error::other)?;
                let head = (frame.api_key, frame.api_version, frame.correlation_id);
                let request = match frame.api_key {
                    ApiKey::Fetch => FollowerRequest::Fetch(frame.decode().map_err(io::Error::other)?),
                    ApiKey::ListOffsets => FollowerRequest::ListOffsets(frame.decode().map_err(io::Error::other)?),
                    ApiKey::ApiVersions => FollowerRequest::ApiVersions,
                    key => panic!("a follower asks for {key:?}"),
                };
                if let FollowerRequest::Fetch(fetch) = &request
                    && fetch.session_epoch == EPOCH_END_POLL
                {
                    let set = self.sessions.lock().set(fetch.session_id);
                    set.iter().for_each(FetchSet::end_poll);
                }
                let _ = received.send((head, request));
            }
        };
        let answer = async {
            while let Some(((key, version, correlation), request)) = frames.recv().await {
                match request {
                    FollowerRequest::Fetch(fetch) if fetch.session_epoch == EPOCH_END_POLL => {
                        send(&mut *writer, key, version, correlation, &FetchResponse::default()).await?;
                    }
                    FollowerRequest::Fetch(fetch) if odradek_broker_replica::repair_query_sender(&fetch).is_some() => {
                        let answer = self.manager.answer_repair_query(fetch).await;
                        send(&mut *writer, key, version, correlation, &answer).await?;
                    }
                    FollowerRequest::Fetch(fetch) => {
                        let is_full = fetch.session_epoch == EPOCH_INITIAL;
                        self.sessions_opened.fetch_add(usize::from(is_full), Ordering::AcqRel);
                        let answer = serve_fetch(self, connection, fetch).await;
                        send(&mut *writer, key, version, correlation, &answer).await?;
                    }
                    FollowerRequest::ApiVersions => {
                        let answer = odradek_wire::ApiVersionsResponse::default();
                        send(&mut *writer, key, version, correlation, &answer).await?;
                    }
                    FollowerRequest::ListOffsets(request) => {
                        let answer = serve_list_offsets(&self.manager, &request);
                        send(&mut *writer, key, version, correlation, &answer).await?;
                    }
                }
            }
            Ok(())
        };
        tokio::select! {
            biased;
            received = receive => received,
            answered = answer => answered,
        }
    }
}

async fn send<M: Message>(
    writer: &mut dyn SocketWriter,
    key: ApiKey,
    version: i16,
    id: i32,
    answer: &M,
) -> io::Result<()> {
    let parts = encode_response(key, version, id, answer).map_err(io::Error::other)?;
    let buffers: Vec<&[u8]> = parts
        .iter()
        .map(|part| match part {
            MessagePart::Bytes(bytes) => bytes.as_ref(),
            MessagePart::Outside(_) => panic!("records are read into memory here"),
        })
        .collect();
    send_vectored(writer, &buffers).await
}

async fn serve_fetch(server: &FollowerServer, connection: u64, request: FetchRequest) -> FetchResponse {
    let FollowerServer { world, manager, sessions, .. } = server;
    let key = |topic_id, partition| PartitionKey { topic: TopicKey::Id(topic_id), partition };
    let session = SessionRequest {
        session_id: request.session_id,
        session_epoch: request.session_epoch,
        uses_topic_ids: true,
        is_follower: true,
        connection,
        reader: SessionReader {
            principal: "User:broker".into(),
            groups: Default::default(),
            address: [127, 0, 0, 1].into(),
            acl_changes: 0,
        },
        partitions: request
            .topics
            .iter()
            .flat_map(|topic| {
                topic.partitions.iter().map(|partition| RequestedPartition {
                    key: key(topic.topic_id, partition.partition),
                    topic_name: None,
                    fetch_offset: Offset(partition.fetch_offset),
                    log_start: Offset(partition.log_start_offset),
                    current_leader_epoch: LeaderEpoch(partition.current_leader_epoch),
                    last_fetched_epoch: LeaderEpoch(partition.last_fetched_epoch),
                    known_high_watermark: Offset(partition.high_watermark),
                    bytes_max: partition.partition_max_bytes,
                })
            })
            .collect(),
        forgotten: request
            .forgotten_topics_data
            .iter()
            .flat_map(|topic| topic.partitions.iter().map(|partition| key(topic.topic_id, *partition)))
            .collect(),
    };
    let resolved = sessions.lock().resolve(session, world.instant());
    let context = match resolved {
        Ok(context) => context,
        Err(error) => return FetchResponse { error_code: error.code(), ..FetchResponse::default() },
    };
    let entries: Vec<_> = context
        .partitions
        .iter()
        .map(|(slot, requested)| {
            let TopicKey::Id(topic_id) = requested.key.topic else { panic!("followers use ids") };
            (*slot, FetchEntry::of(tp(topic_id, requested.key.partition), requested))
        })
        .collect();
    let state = &request.replica_state;
    let params = FetchParams {
        replica: Some((BrokerId(state.replica_id), BrokerEpoch(state.replica_epoch))),
        reader: Reader::Follower,
        any_replica: false,
        wants_empty_batches: false,
        client_rack: None,
        wait_max: Duration::from_millis(request.max_wait_ms as u64),
        bytes_min: request.min_bytes as u64,
        bytes_max: request.max_bytes as usize,
        is_bytes_max_hard: false,
        peer: None,
        waits_for_disk: false,
    };
    let results = match &context.set {
        Some(set) => manager.fetch_session(params, set.clone(), entries, &context.forgotten).wait().await,
        None => {
            let (slots, entries): (Vec<_>, Vec<_>) = entries.into_iter().unzip();
            let asked: Vec<_> = entries.iter().map(|entry| entry.partition).collect();
            let results = manager.fetch(params, entries).wait().await;
            let results = slots.into_iter().zip(asked).zip(results);
            results.map(|((slot, partition), result)| (slot, partition, result)).collect()
        }
    };
    let facts: Vec<_> = results.iter().map(|(slot, _, result)| (*slot, result.facts())).collect();
    let answer = sessions.lock().respond(&context, &facts, &mut world.rng(), world.instant());
    let mut response =
        FetchResponse { error_code: answer.error.code(), session_id: answer.session_id, ..FetchResponse::default() };
    for (at, key) in answer.include {
        let TopicKey::Id(topic_id) = key.topic else { panic!("followers use ids") };
        let result = &results[at].2;
        let diverging = result.diverging_epoch.map(|end| EpochEndOffset {
            epoch: end.epoch.0,
            end_offset: end.end.0,
            ..EpochEndOffset::default()
        });
        response.responses.push(FetchableTopicResponse {
            topic_id,
            partitions: vec![PartitionData {
                partition_index: key.partition,
                error_code: result.error.code(),
                high_watermark: result.high_watermark.0,
                log_start_offset: result.log_start.0,
                diverging_epoch: diverging.unwrap_or_default(),
                records: Some(Records::Bytes(read(result).into())),
                unknown_tagged_fields: [
                    result
                        .unreached_horizon
                        .map(|to| own::numbers_field(own::UNREACHED_HORIZON, [to.0, result.log_bytes])),
                    result.compaction_horizon.map(|horizon| own::numbers_field(own::COMPACTION_HORIZON, [horizon.0])),
                ]
                .into_iter()
                .flatten()
                .collect(),
                ..PartitionData::default()
            }],
            ..FetchableTopicResponse::default()
        });
    }
    response
}

fn serve_list_offsets(manager: &Arc<ReplicaManager>, request: &ListOffsetsRequest) -> ListOffsetsResponse {
    let image = manager.image();
    let topics = request.topics.iter().map(|topic| {
        let topic_id = image.topic_id(&topic.name).unwrap_or_default();
        let partitions = topic.partitions.iter().map(|partition| {
            let listed = manager.list_offset(
                tp(topic_id, partition.partition_index),
                Reader::Follower,
                LeaderEpoch(partition.current_leader_epoch),
                partition.timestamp,
            );
            let (error, offset) = match listed {
                Ok(listed) => (ErrorCode::None, listed.offset),
                Err(error) => (error.code, Offset::NONE),
            };
            ListOffsetsPartitionResponse {
                partition_index: partition.partition_index,
                error_code: error.code(),
                offset: offset.0,
                ..ListOffsetsPartitionResponse::default()
            }
        });
        ListOffsetsTopicResponse {
            name: topic.name.clone(),
            partitions: partitions.collect(),
            ..ListOffsetsTopicResponse::default()
        }
    });
    ListOffsetsResponse { topics: topics.collect(), ..ListOffsetsResponse::default() }
}
