//! The Fetch handler for consumers and followers, with fetch sessions (KIP-227), topic IDs (KIP-516) and long polling.
//! A response refers to its records as ranges of files, which `network::sending` sends.
//!
//! A request without a session, or one that opens a session, reads all partitions that it lists. An incremental request
//! reads those that it lists, those that failed last time, and those that have changed (`replica::serving::fetch_set`),
//! so its cost does not depend on the size of the session. `odradek_broker_core::fetch_session` lists the cases in
//! which it reads all partitions.
//!
//! A consumer that exceeds a quota gets an empty response, and fetches the same records again after its throttle time.

#![deny(clippy::unwrap_used, clippy::indexing_slicing)]

mod access;
mod racks;

use std::sync::Arc;
use std::time::Duration;

use odradek_broker_core::PartitionList;
use odradek_broker_core::fetch_session::{
    EPOCH_END_POLL, EPOCH_FINAL, FetchContext, PartitionFacts, PartitionKey, RequestedPartition, SESSION_NONE,
    SessionReader, SessionRequest, SessionSlot, TopicKey,
};
use odradek_broker_core::partition::{Isolation, Reader};
use odradek_common::config::ReplicaSelector;
use odradek_common::{BrokerEpoch, BrokerId, ErrorCode, LeaderEpoch, Offset, TopicIdPartition, Uuid};
use odradek_metadata::Image;
use odradek_wire::fetch_request::{FetchRequest, FetchTopic, ForgottenTopic};
use odradek_wire::fetch_response::{
    AbortedTransaction, EpochEndOffset, FetchResponse, FetchableTopicResponse, LeaderIdAndEpoch, NodeEndpoint,
    PartitionData,
};
use odradek_wire::{Records, Str, own};

use super::dispatch::ClientRequest;
use super::leaders::Leaders;
use super::quotas::ClientLimits;
use super::response::{self, Envelope, ResponseBody};
use super::traffic::{FlowDirection, TopicVolume};
use super::{Api, Client, FilePart, HandlerOutcome, RequestContext, RequestOutcome};
use odradek_broker_replica::{
    ClientRack, FetchEntry, FetchParams, FetchResult, HeldSession, SessionResult, SharedSession, repair_query_sender,
};

/// The first Fetch version that identifies topics by ID instead of by name.
const TOPIC_IDS: i16 = 13;

/// The first version whose requests carry the follower's broker epoch (KIP-903).
const REPLICA_STATE: i16 = 15;

/// The first Fetch version whose responses carry diverging epochs. `LEADER_HINTS` is the first that carries current
/// leaders and their addresses: the leader field exists since version 12, but Kafka leaves it empty before 16.
const DIVERGING_EPOCHS: i16 = 12;
const LEADER_HINTS: i16 = 16;

/// The first Fetch version whose clients may read from followers, and send their rack (KIP-392).
const ANY_REPLICA: i16 = 11;

/// The last Fetch version whose clients may not know KAFKA_STORAGE_ERROR.
const WITHOUT_STORAGE_ERROR: i16 = 5;

/// The overhead that quotas count for a fetch response, and for each partition in it, in addition to the records.
const RESPONSE_BYTES: usize = 16;
const PARTITION_BYTES: usize = 40;

/// A fetch whose partitions are being read.
struct PendingFetch {
    version: i16,
    context: Arc<RequestContext>,
    session: FetchContext<SharedSession>,
    /// True for a follower's fetch. Its response has no leader addresses, because brokers already know them.
    is_follower: bool,
    /// The partitions that were not found, or that the client is not authorised to read.
    failed: Vec<ReadPartition>,
    /// The count of ACL changes before the partitions were authorised. If it has grown when the response is built, they
    /// are authorised again.
    acl_changes: u64,
    /// The consumer's quotas, or `None` if it has none or the fetch is a follower's.
    limits: Option<Arc<ClientLimits>>,
}

fn encode(envelope: Envelope, body: ResponseBody<FetchResponse>) -> RequestOutcome {
    let mut outcome = response::encode(envelope, &body);
    if let RequestOutcome::Send(response) = &mut outcome {
        response.throttle = Duration::from_millis(u64::try_from(body.message.throttle_time_ms).unwrap_or(0));
    }
    outcome
}

/// A partition of a fetch and the result of its read.
struct ReadPartition {
    slot: SessionSlot,
    partition: Option<TopicIdPartition>,
    result: FetchResult,
}

impl ReadPartition {
    fn volume(&self) -> Option<TopicVolume> {
        Some(TopicVolume { topic: self.partition?.topic_id, bytes: self.result.len() as u64, records: 0 })
    }
}

impl Api {
    pub(super) fn fetch(
        self: &Arc<Self>,
        client: &mut Client,
        client_request: ClientRequest<FetchRequest>,
        envelope: Envelope,
    ) -> HandlerOutcome<RequestOutcome> {
        let done = |message, is_for_follower| {
            HandlerOutcome::Done(encode(envelope, without_records(message, is_for_follower)))
        };

        let ClientRequest { context, version, body: request, .. } = client_request;
        if let Some(broker) = repair_query_sender(&request) {
            if !self.may_follow(&context, broker.0) {
                return done(top_level_error(ErrorCode::ClusterAuthorizationFailed), false);
            }
            let answer = self.replicas.answer_repair_query(request);
            return HandlerOutcome::waiting(async move { encode(envelope, without_records(answer.await, true)) });
        }

        let (replica_id, replica_epoch) = match version {
            REPLICA_STATE.. => (request.replica_state.replica_id, request.replica_state.replica_epoch),
            _ => (request.replica_id, BrokerEpoch::NONE.0),
        };
        let replica = (replica_id >= 0).then_some((BrokerId(replica_id), BrokerEpoch(replica_epoch)));
        if replica.is_some() && !self.may_follow(&context, replica_id) {
            return done(access::unauthorized_follower_response(version, request), false);
        }
        if replica.is_some() && request.session_epoch == EPOCH_END_POLL {
            return done(self.end_poll(&context, request.session_id), true);
        }

        let limits = client.limits().filter(|_| replica.is_none());
        let params = self.params(&context, version, &request, replica, limits.as_deref());
        if let Some(follower) = replica {
            client.on_follower_fetch(self, follower, params.wait_max);
        }

        let acl_changes = self.cache.acl_changes();
        let image = self.cache.image();
        if replica.is_none() {
            racks::check(
                &self.world,
                client,
                &request.rack_id,
                self.broker_id,
                self.config.replication.selector,
                &image,
            );
        }
        let session = session_request(
            version,
            request,
            replica.is_some(),
            (&context, acl_changes),
            &image,
            &mut client.fetch_session,
        );
        let resolved = self.fetch_sessions.resolve(&mut client.fetch_session, session, client.request_began);
        let session = match resolved {
            Ok(session) => session,
            Err(error) => return done(top_level_error(error), replica.is_some()),
        };

        let mut entries = PartitionList::with_capacity(session.partitions.len());
        let mut failed = Vec::new();
        for (slot, requested) in &session.partitions {
            match self.find_partition(client, &image, requested, replica.is_some()) {
                Ok(partition) => entries.push((*slot, FetchEntry::of(partition, requested))),
                Err(error) => {
                    failed.push(ReadPartition { slot: *slot, partition: None, result: FetchResult::failed(error) });
                }
            }
        }

        let fetched = match &session.set {
            Some(set) => {
                // Partitions whose lookup failed leave the session's set, like those that the client has removed.
                let gone: Vec<SessionSlot> =
                    session.forgotten.iter().copied().chain(failed.iter().map(|found| found.slot)).collect();
                self.replicas.fetch_session(params, set.clone(), entries, &gone).into()
            }
            None if entries.is_empty() => HandlerOutcome::Done(PartitionList::new()),
            None => self.fetch_all(params, entries),
        };

        let pending =
            PendingFetch { version, context, session, is_follower: replica.is_some(), failed, acl_changes, limits };
        let link = client.link(self);
        fetched.map(move |results| encode(envelope, link.api.build_response(pending, results)))
    }

    /// Completes the long poll that a follower's session has open. That poll's response is sent before this one,
    /// because responses keep the order of their requests.
    fn end_poll(&self, context: &RequestContext, session_id: i32) -> FetchResponse {
        let set = {
            let sessions = self.fetch_sessions.cache();
            sessions.set(session_id).filter(|_| sessions.is_of(session_id, &context.identity.principal))
        };
        match set {
            Some(set) => {
                set.end_poll();
                FetchResponse { session_id, ..FetchResponse::default() }
            }
            None => top_level_error(ErrorCode::FetchSessionIdNotFound),
        }
    }

    fn fetch_all(
        &self,
        params: FetchParams,
        entries: PartitionList<(SessionSlot, FetchEntry)>,
    ) -> HandlerOutcome<PartitionList<SessionResult>> {
        let partitions: PartitionList<_> = entries.iter().map(|(slot, entry)| (*slot, entry.partition)).collect();
        let entries = entries.into_iter().map(|(_, entry)| entry).collect();
        let fetched: HandlerOutcome<Vec<FetchResult>> = self.replicas.fetch(params, entries).into();
        fetched.map(move |results| {
            partitions.into_iter().zip(results).map(|((slot, partition), result)| (slot, partition, result)).collect()
        })
    }

    fn params(
        &self,
        context: &RequestContext,
        version: i16,
        request: &FetchRequest,
        replica: Option<(BrokerId, BrokerEpoch)>,
        limits: Option<&ClientLimits>,
    ) -> FetchParams {
        let bytes_max = request.max_bytes.min(i32::try_from(self.config.network.fetch_bytes_max).unwrap_or(i32::MAX));
        let bytes_max =
            usize::try_from(bytes_max).unwrap_or(0).min(limits.map_or(usize::MAX, ClientLimits::fetch_bytes_max));
        let reader = match replica {
            Some(_) => Reader::Follower,
            None if request.isolation_level == 0 => Reader::Client(Isolation::ReadUncommitted),
            None => Reader::Client(Isolation::ReadCommitted),
        };

        let any_replica = replica.is_none() && version >= ANY_REPLICA;
        let chooses = any_replica && self.config.replication.selector == ReplicaSelector::RackAware;
        let client_rack = (chooses && !request.rack_id.is_empty())
            .then(|| Arc::new(ClientRack { rack: request.rack_id.to_string(), listener: context.listener.clone() }));

        FetchParams {
            replica,
            reader,
            any_replica,
            wants_empty_batches: own::field(&request.unknown_tagged_fields, own::EMPTY_BATCHES).is_some(),
            client_rack,
            wait_max: Duration::from_millis(u64::try_from(request.max_wait_ms).unwrap_or(0)),
            bytes_min: u64::try_from(request.min_bytes).unwrap_or(0).min(bytes_max as u64),
            bytes_max,
            is_bytes_max_hard: false,
            peer: Some(context.peer),
            waits_for_disk: false,
        }
    }

    /// Checks the read partitions against the consumer's quota. Returns the empty, throttled response if the quota is
    /// exceeded.
    fn throttled_response(
        &self,
        context: &RequestContext,
        limits: &ClientLimits,
        session: &FetchContext<SharedSession>,
        found: &[ReadPartition],
    ) -> Option<FetchResponse> {
        let sizes = found.iter().map(|found| found.result.len()).filter(|bytes| *bytes > 0);
        let bytes = RESPONSE_BYTES + sizes.map(|bytes| PARTITION_BYTES + bytes).sum::<usize>();
        let pause = limits.admit_fetch(bytes, self.world.instant()).err()?;
        if limits.is_fetch_impossible(bytes) {
            tracing::warn!(
                event = "quota.too_small", recurring = "", principal = %context.identity.principal,
                client_id = %context.client_id, bytes, remedy = "raise consumer_byte_rate above a tenth of this size",
                "a consumer is stuck: one batch is larger than its quota allows in all windows"
            );
        }
        let answer = session.respond_throttled();
        Some(FetchResponse {
            throttle_time_ms: i32::try_from(pause.as_millis()).unwrap_or(i32::MAX),
            error_code: answer.error.code(),
            session_id: answer.session_id,
            ..FetchResponse::default()
        })
    }

    fn build_response(
        &self,
        pending: PendingFetch,
        results: PartitionList<SessionResult>,
    ) -> ResponseBody<FetchResponse> {
        let PendingFetch { version, context, session, is_follower, failed, acl_changes, limits } = pending;
        let read = results.into_iter().map(|(slot, partition, result)| ReadPartition {
            slot,
            partition: Some(partition),
            result,
        });
        let mut found: PartitionList<ReadPartition> = failed.into_iter().chain(read).collect();

        if acl_changes != self.cache.acl_changes() {
            self.withhold_revoked(&context, is_follower, &mut found);
        }
        if let Some(empty) = limits.and_then(|limits| self.throttled_response(&context, &limits, &session, &found)) {
            return without_records(empty, false);
        }

        if session.set.is_none() {
            // A response without a session keeps the order of the request.
            found.sort_by_key(|found| found.slot);
        }
        let facts: PartitionList<(SessionSlot, PartitionFacts)> =
            found.iter().map(|found| (found.slot, found.result.facts())).collect();
        let answer = self.fetch_sessions.respond(&session, &facts, &self.world);
        if answer.error.is_error() {
            return without_records(top_level_error(answer.error), is_follower);
        }

        if !is_follower {
            let volumes = found.iter().filter_map(ReadPartition::volume);
            self.count_traffic(&context, FlowDirection::Fetched, volumes, self.world.instant());
        }

        let image = self.cache.image();
        let mut leaders = Leaders::new(&image, &context.listener);
        let mut topics: Vec<FetchableTopicResponse> = Vec::new();
        let mut files = PartitionList::new();
        let mut found = found.into_iter().enumerate();
        for (at, key) in answer.include {
            // `answer.include` and `found` are in the same order, so one pass over `found` is enough.
            let Some((_, ReadPartition { partition, result, .. })) = found.find(|(place, _)| *place == at) else {
                break;
            };
            if let Some(range) = &result.records
                && range.len > 0
            {
                result.count_as_sent();
                let file = range.file.clone();
                let stream = range.stream.clone();
                files.push(FilePart { file, offset: range.position, len: range.len, stream });
            }

            let data = partition_data(version, key.partition, partition, result, &mut leaders);
            let (topic, topic_id) = match &key.topic {
                TopicKey::Id(id) => (Str::default(), *id),
                TopicKey::Name(name) => (Str::from(&**name), Uuid::ZERO),
            };
            match topics.last_mut() {
                Some(last) if last.topic_id == topic_id && last.topic == topic => last.partitions.push(data),
                _ => topics.push(FetchableTopicResponse {
                    topic,
                    topic_id,
                    partitions: vec![data],
                    ..FetchableTopicResponse::default()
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
        let message = FetchResponse {
            session_id: answer.session_id,
            responses: topics,
            node_endpoints: if version >= LEADER_HINTS && !is_follower { endpoints.collect() } else { Vec::new() },
            ..FetchResponse::default()
        };
        ResponseBody { message, files, is_for_follower: is_follower }
    }
}

fn without_records(message: FetchResponse, is_for_follower: bool) -> ResponseBody<FetchResponse> {
    ResponseBody { message, files: PartitionList::new(), is_for_follower }
}

/// Returns a response with a top-level error and no partitions.
fn top_level_error(error: ErrorCode) -> FetchResponse {
    FetchResponse { error_code: error.code(), session_id: SESSION_NONE, ..FetchResponse::default() }
}

fn session_request(
    version: i16,
    request: FetchRequest,
    is_follower: bool,
    (context, acl_changes): (&RequestContext, u64),
    image: &Image,
    held: &mut HeldSession,
) -> SessionRequest {
    let uses_topic_ids = version >= TOPIC_IDS;
    // Any negative leader epoch means that the client sent none.
    let epoch = |epoch: i32| LeaderEpoch(epoch.max(LeaderEpoch::NONE.0));

    let mut partitions = PartitionList::new();
    for FetchTopic { topic, topic_id, partitions: asked, .. } in request.topics {
        let topic = topic_key(uses_topic_ids, &topic, topic_id);
        // The topic's name is needed only if the request belongs to a session.
        let named = (uses_topic_ids && request.session_epoch != EPOCH_FINAL).then(|| image.topic(topic_id)).flatten();
        let topic_name = named.map(|topic| held.copy_name(&topic.name));
        partitions.extend(asked.into_iter().map(|asked| RequestedPartition {
            key: PartitionKey { topic: topic.clone(), partition: asked.partition },
            topic_name: topic_name.clone(),
            fetch_offset: Offset(asked.fetch_offset),
            log_start: Offset(asked.log_start_offset),
            current_leader_epoch: epoch(asked.current_leader_epoch),
            last_fetched_epoch: epoch(asked.last_fetched_epoch),
            known_high_watermark: Offset(asked.high_watermark),
            bytes_max: asked.partition_max_bytes,
        }));
    }

    let mut forgotten = Vec::new();
    for ForgottenTopic { topic, topic_id, partitions, .. } in request.forgotten_topics_data {
        let topic = topic_key(uses_topic_ids, &topic, topic_id);
        forgotten.extend(partitions.into_iter().map(|partition| PartitionKey { topic: topic.clone(), partition }));
    }

    SessionRequest {
        session_id: request.session_id,
        session_epoch: request.session_epoch,
        uses_topic_ids,
        is_follower,
        connection: context.connection,
        reader: SessionReader {
            principal: context.identity.principal.clone(),
            groups: context.identity.groups.clone(),
            address: context.peer.ip(),
            acl_changes,
        },
        partitions,
        forgotten,
    }
}

fn topic_key(uses_topic_ids: bool, name: &Str, id: Uuid) -> TopicKey {
    if uses_topic_ids { TopicKey::Id(id) } else { TopicKey::Name(name.as_str().into()) }
}

fn partition_data(
    version: i16,
    partition_index: i32,
    partition: Option<TopicIdPartition>,
    result: FetchResult,
    leaders: &mut Leaders<'_>,
) -> PartitionData {
    // As in Kafka, `aborted_transactions` is empty for a partition that is unknown or not authorised, and null for one
    // whose read failed.
    let is_unknown = matches!(
        result.error,
        ErrorCode::UnknownTopicId | ErrorCode::UnknownTopicOrPartition | ErrorCode::TopicAuthorizationFailed
    );
    let error = match result.error {
        // Clients of these old versions may not know KAFKA_STORAGE_ERROR, and would not retry.
        ErrorCode::KafkaStorageError if version <= WITHOUT_STORAGE_ERROR => ErrorCode::NotLeaderOrFollower,
        error => error,
    };

    let mut data = PartitionData {
        partition_index,
        error_code: error.code(),
        high_watermark: result.high_watermark.0,
        last_stable_offset: result.last_stable_offset.0,
        log_start_offset: result.log_start.0,
        // `records` is never null, because some clients treat null as a malformed response.
        records: Some(Records::Outside(result.len())),
        aborted_transactions: result.aborted.or_else(|| is_unknown.then(Vec::new)).map(|aborted| {
            let aborted = aborted.into_iter().map(|aborted| AbortedTransaction {
                producer_id: aborted.producer_id.0,
                first_offset: aborted.first_offset.0,
                ..AbortedTransaction::default()
            });
            aborted.collect()
        }),
        ..PartitionData::default()
    };

    if let Some(replica) = result.preferred_replica {
        data.preferred_read_replica = replica.0;
    }

    if version < DIVERGING_EPOCHS {
        return data;
    }
    if let Some(diverging) = result.diverging_epoch {
        data.diverging_epoch =
            EpochEndOffset { epoch: diverging.epoch.0, end_offset: diverging.end.0, ..EpochEndOffset::default() };
    }
    if let Some(horizon) = result.unreached_horizon {
        data.unknown_tagged_fields.extend([own::numbers_field(own::UNREACHED_HORIZON, [horizon.0, result.log_bytes])]);
    }
    if let Some(horizon) = result.compaction_horizon {
        data.unknown_tagged_fields.extend([own::numbers_field(own::COMPACTION_HORIZON, [horizon.0])]);
    }

    let tells_leader = matches!(result.error, ErrorCode::NotLeaderOrFollower | ErrorCode::FencedLeaderEpoch);
    if version >= LEADER_HINTS
        && tells_leader
        && let Some(partition) = partition
        && let Some(current) = leaders.name(partition, result.current_leader)
    {
        data.current_leader = LeaderIdAndEpoch {
            leader_id: current.leader.0,
            leader_epoch: current.epoch.0,
            ..LeaderIdAndEpoch::default()
        };
    }
    data
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn old_clients_take_a_failed_disk_for_another_leader() {
        let image = Image::new();
        for (version, expected) in [
            (4, ErrorCode::NotLeaderOrFollower),
            (5, ErrorCode::NotLeaderOrFollower),
            (6, ErrorCode::KafkaStorageError),
            (18, ErrorCode::KafkaStorageError),
        ] {
            let failed = FetchResult::failed(ErrorCode::KafkaStorageError);
            let data = partition_data(version, 0, None, failed, &mut Leaders::new(&image, "PLAINTEXT"));
            assert_eq!(ErrorCode::from_code(data.error_code), expected, "version {version}");
            assert_eq!(data.aborted_transactions, None, "version {version}");
        }
    }
}
