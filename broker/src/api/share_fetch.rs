//! ShareFetch (KIP-932): a member of a share group acknowledges records, and acquires further ones.
//!
//! The acknowledgements are applied first, and are stored while the fetch runs. A member that exceeds its quota
//! receives its records and is throttled afterwards. The records are already acquired, so an empty response would waste
//! a delivery attempt.

#![deny(clippy::unwrap_used, clippy::indexing_slicing)]

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use odradek_broker_core::share::{
    AcquireLimits, AcquiredRange, SHARE_EPOCH_CLOSE, SHARE_EPOCH_OPEN, read_acknowledgements,
};
use odradek_common::{ApiError, ErrorCode, PartitionIndex, TopicIdPartition};
use odradek_wire::share_fetch_response::{
    AcquiredRecords, LeaderIdAndEpoch, NodeEndpoint, PartitionData, ShareFetchableTopicResponse,
};
use odradek_wire::{ApiKey, Records, ShareFetchRequest, ShareFetchResponse, Str};

use super::dispatch::ClientRequest;
use super::leaders::Leaders;
use super::quotas::ClientLimits;
use super::response::{self, Envelope, ResponseBody};
use super::share_acknowledge::{AppliedAcknowledgements, RequestedAcknowledgements, leader_hint, share_refusal};
use super::traffic::{FlowDirection, TopicVolume};
use super::{Api, Client, FilePart, HandlerOutcome, RequestContext, RequestOutcome};
use odradek_broker_services::share::{
    FetchedShare, SessionChange, SessionRequest, ShareFetch, ShareFetchParams, ShareRecords,
};

/// The wire values of the consumer config `share.acquire.mode`.
const BATCH_OPTIMIZED_MODE: i8 = 0;
const RECORD_LIMIT_MODE: i8 = 1;

/// How long a fetch with acknowledgements and `min_bytes` of at most 1 may wait for records. It is short because the
/// response also confirms the acknowledgements.
const ACKNOWLEDGING_WAIT_MAX: Duration = Duration::from_millis(20);

/// The bytes that quotas charge for each partition with records in a response, in addition to the records.
const PARTITION_BYTES: usize = 48;

/// One partition of a response.
#[derive(Default)]
struct PartitionAnswer {
    fetched: Option<FetchedShare>,
    error: Option<ErrorCode>,
    acknowledged: Option<(ErrorCode, Option<Str>)>,
}

type PartitionAnswers = BTreeMap<TopicIdPartition, PartitionAnswer>;

pub fn encode(envelope: Envelope, body: ResponseBody<ShareFetchResponse>) -> RequestOutcome {
    let mut outcome = response::encode(envelope, &body);
    if let RequestOutcome::Send(response) = &mut outcome {
        response.throttle = millis(body.message.throttle_time_ms);
    }
    outcome
}

impl Api {
    pub(super) fn share_fetch(
        self: &Arc<Self>,
        client: &mut Client,
        client_request: ClientRequest<ShareFetchRequest>,
    ) -> HandlerOutcome<ResponseBody<ShareFetchResponse>> {
        let ClientRequest { context, body: request, .. } = client_request;
        let limits = client.limits();
        let params = self.share_fetch_params(&request, limits.as_deref());
        let requested = acknowledgements(&request);
        let session = match self.begin_share_fetch(&context, &request, requested.keys().copied().collect()) {
            Ok(session) => session,
            Err(error) => return self.refuse_share_fetch(error, params.wait_max),
        };

        let applied = if has_acknowledgements(&request) {
            self.acknowledge_all(client, ApiKey::ShareFetch, &session.key, requested)
        } else {
            AppliedAcknowledgements::default()
        };
        if request.share_session_epoch == SHARE_EPOCH_CLOSE {
            self.shares.close(&session.key);
        }

        let image = self.cache.image();
        let mut fetch = ShareFetch::new(&self.shares, &session, params);
        let mut answers = PartitionAnswers::new();
        for (id, is_new) in session.partitions.iter().copied() {
            let access = self.check_share_access(client, ApiKey::ShareFetch, &image, id);
            let error = access.and_then(|()| fetch.add(&self.shares, id, is_new)).err();
            if is_new || error.is_some() {
                answers.entry(id).or_default().error = error;
            }
        }

        let link = client.link(self);
        HandlerOutcome::waiting(async move {
            for (id, result) in fetch.run().await {
                let answer = answers.entry(id).or_default();
                match result {
                    Ok(fetched) => answer.fetched = Some(fetched),
                    Err(error) => answer.error = Some(error),
                }
            }

            for (id, error, message) in applied.committed().await {
                answers.entry(id).or_default().acknowledged = Some((error, message));
            }

            let pause = link.api.charge_share_fetch(&context, limits.as_deref(), &answers);
            link.api.answer_share_fetch(&context, &session, answers, pause)
        })
    }

    fn begin_share_fetch(
        &self,
        context: &RequestContext,
        request: &ShareFetchRequest,
        added: Vec<TopicIdPartition>,
    ) -> Result<SessionRequest, ApiError> {
        let key =
            self.share_member(context, ApiKey::ShareFetch, request.group_id.as_deref(), request.member_id.as_deref())?;
        let epoch = request.share_session_epoch;
        if request.max_records < 0 {
            let message = format!("MaxRecords is {}, but must not be negative.", request.max_records);
            return Err(ApiError::new(ErrorCode::InvalidRequest, message));
        }
        if !matches!(request.share_acquire_mode, BATCH_OPTIMIZED_MODE | RECORD_LIMIT_MODE) {
            let mode = request.share_acquire_mode;
            let message = format!("ShareAcquireMode is {mode}, but must be 0 (batch_optimized) or 1 (record_limit).");
            return Err(ApiError::new(ErrorCode::InvalidRequest, message));
        }
        if request.is_renew_ack
            && [request.max_bytes, request.min_bytes, request.max_records, request.max_wait_ms] != [0; 4]
        {
            let message = "With IsRenewAck, set MaxBytes, MinBytes, MaxRecords and MaxWaitMs to 0.";
            return Err(ApiError::new(ErrorCode::InvalidRequest, message));
        }
        if epoch == SHARE_EPOCH_OPEN && has_acknowledgements(request) {
            return Err(share_refusal(ErrorCode::InvalidRequest));
        }

        let forgotten = request.forgotten_topics_data.iter().filter(|_| epoch != SHARE_EPOCH_OPEN).flat_map(|topic| {
            let topic_id = topic.topic_id;
            topic.partitions.iter().map(move |index| TopicIdPartition { topic_id, partition: PartitionIndex(*index) })
        });
        let wants_records = epoch != SHARE_EPOCH_CLOSE && request.max_records != 0 && request.max_bytes != 0;
        let change = SessionChange { added, forgotten: forgotten.collect(), wants_records };
        self.shares.begin(key, context.connection, epoch, Some(change)).map_err(share_refusal)
    }

    fn share_fetch_params(&self, request: &ShareFetchRequest, limits: Option<&ClientLimits>) -> ShareFetchParams {
        let bytes_max = request.max_bytes.min(i32::try_from(self.config.network.fetch_bytes_max).unwrap_or(i32::MAX));
        let bytes_max =
            usize::try_from(bytes_max).unwrap_or(0).min(limits.map_or(usize::MAX, ClientLimits::fetch_bytes_max));
        let bytes_min = usize::try_from(request.min_bytes).unwrap_or(0).min(bytes_max);
        // A client that asks for more than one byte prefers large responses to quick ones.
        let is_urgent = bytes_min <= 1 && has_acknowledgements(request);
        ShareFetchParams {
            wait_max: millis(request.max_wait_ms).min(if is_urgent { ACKNOWLEDGING_WAIT_MAX } else { Duration::MAX }),
            bytes_min,
            bytes_max: bytes_max.max(1),
            limits: AcquireLimits {
                records_max: request.max_records.into(),
                batch_size: request.batch_size.into(),
                is_exact: request.share_acquire_mode == RECORD_LIMIT_MODE,
                has_records: false,
            },
            acl_changes: self.cache.acl_changes(),
        }
    }

    fn refuse_share_fetch(
        &self,
        error: ApiError,
        wait_max: Duration,
    ) -> HandlerOutcome<ResponseBody<ShareFetchResponse>> {
        let error_message = Some(error.message.into());
        let message = ShareFetchResponse { error_code: error.code.code(), error_message, ..Default::default() };
        if error.code != ErrorCode::ShareSessionLimitReached {
            return HandlerOutcome::Done(message.into());
        }
        tracing::warn!(
            event = "share.sessions_exhausted",
            recurring = "",
            remedy = "raise group.share.max.share.sessions",
            "members of share groups get no records, because this broker has reached its limit of share sessions"
        );
        // Delay the response, because clients retry without a backoff (KAFKA-19231).
        HandlerOutcome::Waiting(self.world.clock.sleep_until(self.world.instant() + wait_max)).map(|()| message.into())
    }

    /// Adds a response to the client's traffic counters and fetch quota. Returns the throttle time.
    fn charge_share_fetch(
        &self,
        context: &RequestContext,
        limits: Option<&ClientLimits>,
        answers: &PartitionAnswers,
    ) -> Duration {
        let now = self.world.instant();
        let fetched = || answers.iter().filter_map(|(id, answer)| Some((id, answer.fetched.as_ref()?)));
        let volumes = fetched().map(|(id, fetched)| TopicVolume {
            topic: id.topic_id,
            bytes: fetched.records.bytes() as u64,
            records: fetched.acquired.iter().map(|range| range.offsets() as u64).sum(),
        });
        self.count_traffic(context, FlowDirection::Fetched, volumes, now);
        let bytes = fetched().map(|(_, fetched)| PARTITION_BYTES + fetched.records.bytes());
        limits.map_or(Duration::ZERO, |limits| limits.charge_fetch(bytes.sum(), now))
    }

    fn answer_share_fetch(
        &self,
        context: &RequestContext,
        session: &SessionRequest,
        answers: PartitionAnswers,
        pause: Duration,
    ) -> ResponseBody<ShareFetchResponse> {
        let image = self.cache.image();
        let mut leaders = Leaders::new(&image, &context.listener);
        let mut responses: Vec<ShareFetchableTopicResponse> = Vec::new();
        let mut files = Vec::new();
        for (id, answer) in answers {
            if answer.error.is_some() {
                self.shares.on_fetch_failed(&session.key, id);
            }
            let data = partition_data(id, answer, &mut leaders, &mut files);
            match responses.last_mut() {
                Some(topic) if topic.topic_id == id.topic_id => topic.partitions.push(data),
                _ => responses.push(ShareFetchableTopicResponse {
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

        let message = ShareFetchResponse {
            throttle_time_ms: i32::try_from(pause.as_millis()).unwrap_or(i32::MAX),
            acquisition_lock_timeout_ms: i32::try_from(session.lock_duration.as_millis()).unwrap_or(i32::MAX),
            responses,
            node_endpoints: endpoints.collect(),
            ..ShareFetchResponse::default()
        };
        ResponseBody { message, files: files.into(), is_for_follower: false }
    }
}

fn millis(count: i32) -> Duration {
    Duration::from_millis(u64::try_from(count).unwrap_or(0))
}

fn has_acknowledgements(request: &ShareFetchRequest) -> bool {
    let mut partitions = request.topics.iter().flat_map(|topic| &topic.partitions);
    partitions.any(|partition| !partition.acknowledgement_batches.is_empty())
}

fn acknowledgements(request: &ShareFetchRequest) -> RequestedAcknowledgements {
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

fn partition_data(
    id: TopicIdPartition,
    answer: PartitionAnswer,
    leaders: &mut Leaders<'_>,
    files: &mut Vec<FilePart>,
) -> PartitionData {
    let error = answer.error.unwrap_or(ErrorCode::None);
    let (acknowledge_error, acknowledge_error_message) = answer.acknowledged.unwrap_or((ErrorCode::None, None));
    let (leader_id, leader_epoch) = leader_hint(leaders, id, error);
    let acquired_records = answer.fetched.iter().flat_map(|fetched| &fetched.acquired).map(acquired_records).collect();

    let records = match answer.fetched.map(|fetched| fetched.records) {
        Some(ShareRecords::File(range)) => {
            files.push(FilePart { file: range.file, offset: range.position, len: range.len, stream: range.stream });
            Records::Outside(range.len)
        }
        Some(ShareRecords::Copied(bytes)) => Records::Bytes(bytes),
        None => Records::Bytes(Bytes::new()),
    };

    let not_initialised = "The group has no state for this partition. Join it with ShareGroupHeartbeat first.";
    PartitionData {
        partition_index: id.partition.0,
        error_code: error.code(),
        error_message: (error == ErrorCode::UnknownServerError).then(|| not_initialised.into()),
        acknowledge_error_code: acknowledge_error.code(),
        acknowledge_error_message,
        current_leader: LeaderIdAndEpoch { leader_id, leader_epoch, ..LeaderIdAndEpoch::default() },
        records: Some(records),
        acquired_records,
        ..PartitionData::default()
    }
}

fn acquired_records(range: &AcquiredRange) -> AcquiredRecords {
    AcquiredRecords {
        first_offset: range.first.0,
        last_offset: range.last.0,
        delivery_count: range.delivery_count,
        ..AcquiredRecords::default()
    }
}
