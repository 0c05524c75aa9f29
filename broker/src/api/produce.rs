//! The Produce handler, which validates each partition's records, appends them, and responds once `acks` is satisfied.
//!
//! A batch that begins a transaction in its partition waits until the transaction coordinator has confirmed or added
//! the partition (`enlist`), unless verification is disabled and the client does not use transaction protocol V2. On a
//! topic with schema validation, a batch may wait until the schema registry has decided whether its schema is allowed.
//! A request that waits for followers has already released its records and its memory.

#![deny(clippy::unwrap_used, clippy::indexing_slicing)]

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use odradek_broker_core::transaction::{NamedPartition, Producer};
use odradek_broker_core::{PartitionList, has_repeats};
use odradek_common::time::Instant;
use odradek_common::{ErrorCode, PartitionIndex, TopicIdPartition};
use odradek_metadata::{Image, Topic};
use odradek_records::{BatchHeader, MAGIC_V2};
use odradek_wire::produce_request::{PartitionProduceData, ProduceRequest, TopicProduceData};
use odradek_wire::produce_response::{
    BatchIndexAndErrorMessage, LeaderIdAndEpoch, NodeEndpoint, PartitionProduceResponse, ProduceResponse,
    TopicProduceResponse,
};
use odradek_wire::{ApiKey, Str, Uuid};

use super::client::{ClientLink, RefusedBatches, RequestedPartition};
use super::dispatch::ClientRequest;
use super::enlist::{Enlisting, VERIFICATIONS_MAX};
use super::leaders::Leaders;
use super::response::{self, Envelope};
use super::traffic::{FlowDirection, TopicVolume};
use super::{Api, Client, HandlerOutcome, Operation, RequestContext, RequestOutcome, Resource};
use crate::memory::MemoryPermit;
use odradek_broker_replica::{AppendEntry, AppendResult, Outcome, UnverifiedBatch};

/// The client ID of Kafka's own admin tools. Only requests with this ID may write to internal topics.
const ADMIN_CLIENT_ID: &str = "__admin_client";

/// The first Produce version whose clients support zstd (KIP-110). `ZSTD` is that codec's ID in the batch attributes.
const ZSTD_VERSION_MIN: i16 = 7;
const ZSTD: u8 = 4;

/// The first Produce version whose clients can be expected to retry KAFKA_STORAGE_ERROR. aiokafka 0.12 and older
/// releases of sarama, brod and librdkafka fail the batch instead, which leaves an idempotent aiokafka producer with a
/// permanent gap in its sequence numbers. A nearly full disk causes this error only temporarily, so earlier versions
/// get NOT_LEADER_OR_FOLLOWER, which all of them retry.
const RETRIES_STORAGE_ERROR: i16 = 8;

/// The first Produce version whose clients know the error TRANSACTION_ABORTABLE. From the next version on, the broker
/// adds partitions to the client's transaction (KIP-890).
const TRANSACTION_ABORTABLE: i16 = 11;

/// The first Produce version that identifies topics by ID instead of by name.
const TOPIC_IDS: i16 = 13;

/// The byte position of the magic byte (the format version) in a record batch.
const MAGIC: usize = 16;

/// The byte position of the low byte of the attributes in a v2 record batch.
const ATTRIBUTES_LOW_BYTE: usize = 22;

/// The attribute bit that marks a batch as transactional.
const TRANSACTIONAL: u8 = 0x10;

const TRANSACTION_REFUSAL: &str =
    "transactional records require a transactional id in the request, and authorization to write with it";

const HELD_BACK: &str = "a batch has to wait until its producer repeats an earlier one that was refused";

/// The start of the error message for a batch that its transaction coordinator has rejected.
const COORDINATOR_RETURNED: &str = "the transaction's coordinator returned";

/// A produce request whose batches are being appended.
struct PendingProduce {
    draft: ResponseDraft,
    envelope: Envelope,
    entries: PartitionList<AppendEntry>,
    /// The results of the entries that were rejected before the append, by their index in `entries`.
    refused: BTreeMap<usize, AppendResult>,
    context: Arc<RequestContext>,
    link: Arc<ClientLink>,
    acks: i16,
    timeout: Duration,
    began: Instant,
}

impl PendingProduce {
    fn refuse(&mut self, place: usize, result: AppendResult) {
        self.refused.insert(place, result);
    }

    /// Builds the response. `results` holds the append results of those entries that are not in `refused`, in order.
    fn finish(&mut self, mut results: PartitionList<AppendResult>) -> RequestOutcome {
        let Self { draft, envelope, refused, context, link, acks, began, .. } = self;
        if !refused.is_empty() {
            let mut appended = results.into_iter();
            let places = 0..draft.places.len();
            results = places.filter_map(|place| refused.remove(&place).or_else(|| appended.next())).collect();
        }

        link.api.count_traffic(context, FlowDirection::Produced, draft.volumes(&results), *began);
        // Metadata is needed only to report errors.
        let has_error = draft.first_error().is_some() || results.iter().any(|result| result.error.is_error());
        let image = has_error.then(|| link.api.cache.image());
        draft.fill(results, image.as_deref().map(|image| Leaders::new(image, &context.listener)));
        if let Some(image) = image {
            context.log_refused_writes(&link.api.world, &image, &draft.topics);
            if draft.version < RETRIES_STORAGE_ERROR {
                draft.replace_error(ErrorCode::KafkaStorageError, ErrorCode::NotLeaderOrFollower);
            }
        }

        draft.finish(*envelope, *acks)
    }
}

/// A produce response that is still waiting for the results of its appends.
struct ResponseDraft {
    version: i16,
    topics: Vec<TopicProduceResponse>,
    /// For each entry to be appended, where its result belongs in the response.
    places: PartitionList<EntryPlace>,
    node_endpoints: Vec<NodeEndpoint>,
}

/// An entry's partition and size, and the position of its result in the response.
struct EntryPlace {
    partition: TopicIdPartition,
    bytes: usize,
    topic_index: usize,
    partition_index: usize,
    /// The error of an earlier batch of the same producer that was rejected and has not been retried yet.
    earlier_refusal: Option<ErrorCode>,
}

impl Api {
    pub(super) fn produce(
        self: &Arc<Self>,
        client: &mut Client,
        client_request: ClientRequest<ProduceRequest>,
        envelope: Envelope,
    ) -> HandlerOutcome<RequestOutcome> {
        let ClientRequest { context, version, body: request, permit } = client_request;
        let acks = request.acks;
        let timeout_ms = request.timeout_ms;
        let transactional_id = request.transactional_id.as_ref().map(Str::detached);
        let link = client.link(self);
        let began = client.request_began;

        let (draft, entries) = self.prepare_appends(client, &link.refused_batches, version, request);
        let timeout = Duration::from_millis(u64::try_from(timeout_ms).unwrap_or(0));
        let mut appending =
            PendingProduce { draft, envelope, entries, refused: BTreeMap::new(), context, link, acks, timeout, began };

        let doubtful = self.schema_registry.doubtful(&appending.entries);
        if doubtful.is_empty() {
            return self.verify_and_append(appending, transactional_id, permit);
        }
        // The outcome is `Ordered`, so that later batches on this connection are appended after these.
        let link = appending.link.clone();
        HandlerOutcome::Ordered(Box::pin(async move {
            for (place, refusal) in link.api.schema_registry.refusals(doubtful).await {
                appending.refuse(place, refusal);
            }
            link.api.verify_and_append(appending, transactional_id, permit)
        }))
    }

    #[inline]
    fn verify_and_append(
        &self,
        mut appending: PendingProduce,
        transactional_id: Option<Str>,
        permit: MemoryPermit,
    ) -> HandlerOutcome<RequestOutcome> {
        let Some(transactional_id) = transactional_id else { return self.append(appending, permit) };
        let enlisting = Enlisting::of_version(appending.draft.version, TRANSACTION_ABORTABLE);
        let Some(mut unverified) = self.begin_verification(&mut appending, enlisting) else {
            return self.append(appending, permit);
        };

        // The outcome is `Ordered`, so that later batches on this connection are appended after these.
        let link = appending.link.clone();
        HandlerOutcome::Ordered(Box::pin(async move {
            let api = &link.api;
            for round in 1.. {
                let (producer, partitions) = unverified;
                if round > VERIFICATIONS_MAX {
                    let refused = verification_failure(ErrorCode::CoordinatorNotAvailable, enlisting);
                    partitions.into_iter().for_each(|(place, _)| appending.refuse(place, refused.clone()));
                    break;
                }

                let names = partitions.iter().map(|(_, partition)| partition.clone()).collect();
                let errors = api.enlist(&transactional_id, producer, names, enlisting).await;
                for ((place, _), error) in partitions.into_iter().zip(errors) {
                    if error.is_error() {
                        appending.refuse(place, verification_failure(error, enlisting));
                    }
                }

                // The marker of the producer's previous transaction may have arrived meanwhile. That invalidates the
                // verification, which must then be repeated.
                match api.begin_verification(&mut appending, enlisting) {
                    Some(again) => unverified = again,
                    None => break,
                }
            }
            api.append(appending, permit)
        }))
    }

    /// Appends the batches that were not rejected. If a partition is paused for a planned leader change, the request
    /// first waits for that handover to end.
    fn append(&self, mut appending: PendingProduce, permit: MemoryPermit) -> HandlerOutcome<RequestOutcome> {
        if !self.replicas.handovers.is_paused(&appending.entries, appending.began) {
            return self.append_on_lane(appending, permit);
        }
        appending.draft.detach();
        HandlerOutcome::Ordered(Box::pin(async move {
            let link = appending.link.clone();
            link.api.replicas.handovers.resumed(&appending.entries).await;
            link.api.append_on_lane(appending, permit)
        }))
    }

    /// Appends inline, or on the blocking pool if the append may be slow, as for a large batch. Later batches on the
    /// same connection are still appended after it.
    #[inline]
    fn append_on_lane(&self, mut appending: PendingProduce, permit: MemoryPermit) -> HandlerOutcome<RequestOutcome> {
        let Some(lane) = self.replicas.append_lane(&appending.entries) else {
            return self.append_on_this_thread(appending, permit);
        };
        appending.draft.detach();
        HandlerOutcome::Ordered(Box::pin(async move {
            let link = appending.link.clone();
            let on_lane = link.clone();
            link.api.world.spawn_blocking_on(lane, move || on_lane.api.append_on_this_thread(appending, permit)).await
        }))
    }

    fn append_on_this_thread(
        &self,
        mut appending: PendingProduce,
        permit: MemoryPermit,
    ) -> HandlerOutcome<RequestOutcome> {
        let mut entries = std::mem::take(&mut appending.entries);
        let PendingProduce { draft, refused, link, acks, timeout, .. } = &appending;
        let count = entries.len();
        let note_refusal = |place: usize, entry: &AppendEntry, error: ErrorCode| {
            if let Some(partition) = draft.requested(place) {
                link.refused_batches.on_refused(partition, &entry.records, error, self.world.instant());
            }
        };

        // Drop the entries that were already rejected. `remaining` holds the original indexes of the others, and stays
        // empty if none was rejected.
        let mut remaining = Vec::new();
        if !refused.is_empty() {
            let mut places = 0..count;
            entries.retain(|entry| {
                let Some(place) = places.next() else { return false };
                match refused.get(&place) {
                    Some(result) => note_refusal(place, entry, result.error),
                    None => remaining.push(place),
                }
                !refused.contains_key(&place)
            });
        }

        let on_refused = |part: usize, entry: &AppendEntry, error| {
            note_refusal(remaining.get(part).copied().unwrap_or(part), entry, error);
        };
        let appended = if entries.is_empty() {
            Outcome::Done(PartitionList::new())
        } else {
            self.replicas.append_observed(entries, self.replicas.handovers.required_acks(*acks), *timeout, on_refused)
        };
        drop(permit);

        match appended {
            Outcome::Done(results) => HandlerOutcome::Done(appending.finish(results)),
            Outcome::Waiting(results) => {
                appending.draft.detach();
                HandlerOutcome::waiting(async move { appending.finish(results.await) })
            }
        }
    }

    /// Starts the verification of batches that begin a transaction in their partition, so that the transaction
    /// coordinator knows of it before they are appended (KIP-890). Returns the producer and the entries that must be
    /// sent to the coordinator, or `None` if there are none.
    fn begin_verification(
        &self,
        appending: &mut PendingProduce,
        enlisting: Enlisting,
    ) -> Option<(Producer, Vec<(usize, NamedPartition)>)> {
        let image = self.cache.image();
        let batches: Vec<_> =
            appending.entries.iter().map(|entry| transactional_batch(&entry.records, enlisting)).collect();

        let mut producers = batches.iter().flatten().map(|batch| (batch.producer, batch.epoch));
        let (id, epoch) = producers.next()?;
        if producers.any(|other| other != (id, epoch)) {
            let message = "transactional records contain more than one producer id and epoch";
            for place in 0..batches.len() {
                let refused = AppendResult::failed(ErrorCode::InvalidProducerIdMapping);
                appending.refuse(place, AppendResult { message: Some(message.to_owned()), ..refused });
            }
            return None;
        }

        let mut partitions = Vec::new();
        for (place, batch) in batches.into_iter().enumerate() {
            let is_refused = appending.refused.contains_key(&place);
            let (Some(batch), Some(entry), false) = (batch, appending.entries.get_mut(place), is_refused) else {
                continue;
            };
            match self.replicas.begin_verification(entry.partition, batch) {
                Ok(guard) if guard == entry.guard => {}
                Ok(None) => entry.guard = None,
                Ok(Some(guard)) => {
                    entry.guard = Some(guard);
                    let topic = image.topic(entry.partition.topic_id).map(|topic| topic.name.clone());
                    partitions.push((place, (topic.unwrap_or_else(|| "".into()), entry.partition.partition.0)));
                }
                Err(error) => appending.refuse(place, error.into()),
            }
        }
        (!partitions.is_empty()).then_some((Producer { id, epoch }, partitions))
    }

    /// Authorises and validates the request's partitions. Returns a draft response with the errors, and the batches to
    /// append.
    fn prepare_appends(
        &self,
        client: &mut Client,
        refused_batches: &RefusedBatches,
        version: i16,
        mut request: ProduceRequest,
    ) -> (ResponseDraft, PartitionList<AppendEntry>) {
        if has_duplicates(&request.topic_data) {
            request.topic_data = merge_duplicates(version, request.topic_data);
        }

        let image = self.cache.image();
        let may_write = self.may_write_transactionally(&client.context, &request);
        let mut places = PartitionList::new();
        let mut entries = PartitionList::new();
        let acks = request.acks;
        let has_refusals = refused_batches.has_any(|| self.world.instant());

        let named = request.topic_data.into_iter().filter(|topic| !topic.partition_data.is_empty());
        let topics = named.enumerate().map(|(topic_index, topic_data)| {
            let found = if may_write {
                self.find_writable_topic(client, version, acks, &topic_data, &image)
            } else {
                Err((ErrorCode::TransactionalIdAuthorizationFailed, TRANSACTION_REFUSAL))
            };
            let mut partition_responses = Vec::with_capacity(topic_data.partition_data.len());
            for data in topic_data.partition_data {
                let partition_index = partition_responses.len();
                partition_responses.push(PartitionProduceResponse { index: data.index, ..placeholder_response() });

                let requested = || RequestedPartition::new(&topic_data.name, topic_data.topic_id, data.index);
                let records = data.records.as_ref().and_then(odradek_wire::Records::as_bytes);
                let records: &[u8] = records.map_or(&[], |records| records);
                let earlier_refusal = has_refusals
                    .then(|| refused_batches.on_received(requested(), records, self.world.instant()))
                    .flatten();
                let follows_refusal = earlier_refusal.is_some();
                let follows_failure =
                    has_refusals && refused_batches.follows_failure(requested(), records, self.world.instant());

                match found.and_then(|topic| partition_to_append(topic, version, &data)) {
                    Ok(partition) => {
                        let records = data.records.and_then(odradek_wire::Records::into_bytes).unwrap_or_default();
                        let is_by_name = version < TOPIC_IDS;
                        let entry = AppendEntry {
                            follows_refusal,
                            follows_failure,
                            is_by_name,
                            ..AppendEntry::new(partition, records)
                        };
                        let bytes = entry.records.len();
                        places.push(EntryPlace { partition, bytes, topic_index, partition_index, earlier_refusal });
                        entries.push(entry);
                    }
                    Err((error, message)) => {
                        refused_batches.on_refused(requested(), records, error, self.world.instant());
                        if let Some(response) = partition_responses.last_mut() {
                            response.error_code = error.code();
                            response.error_message = Some(Str::from_static(message));
                        }
                    }
                }
            }

            TopicProduceResponse {
                name: topic_data.name,
                topic_id: topic_data.topic_id,
                partition_responses,
                ..TopicProduceResponse::default()
            }
        });

        // The request's and the response's topic types have the same size, so `collect` reuses the request's
        // allocation.
        let topics = topics.collect();
        (ResponseDraft { version, topics, places, node_endpoints: Vec::new() }, entries)
    }

    fn may_write_transactionally(&self, context: &RequestContext, request: &ProduceRequest) -> bool {
        if !has_transactional_records(request) {
            return true;
        }
        let id = request.transactional_id.as_ref();
        id.is_some_and(|id| self.authorize(context, ApiKey::Produce, Operation::Write, Resource::TransactionalId(id)))
    }

    /// Looks up the topic and checks that the client may write to it. A client without permission is not shown whether
    /// a topic name exists.
    fn find_writable_topic<'a>(
        &self,
        client: &mut Client,
        version: i16,
        acks: i16,
        data: &TopicProduceData,
        image: &'a Image,
    ) -> Result<&'a Topic, (ErrorCode, &'static str)> {
        let topic = match version {
            TOPIC_IDS.. => Some(image.topic(data.topic_id).ok_or((ErrorCode::UnknownTopicId, "no topic has this id"))?),
            _ => image.topic_by_name(&data.name),
        };

        let is_allowed = match topic {
            Some(topic) => client.may_use(self, ApiKey::Produce, Operation::Write, topic),
            None => self.authorize(&client.context, ApiKey::Produce, Operation::Write, Resource::Topic(&data.name)),
        };
        if !is_allowed {
            return Err((ErrorCode::TopicAuthorizationFailed, "writing to this topic is not allowed"));
        }

        let topic = topic.ok_or((ErrorCode::UnknownTopicOrPartition, "no topic has this name"))?;
        if !(-1..=1).contains(&acks) {
            return Err((ErrorCode::InvalidRequiredAcks, "acks must be -1 (all), 0 or 1"));
        }
        if topic.is_internal() && client.context.client_id != ADMIN_CLIENT_ID {
            return Err((ErrorCode::InvalidTopicException, "clients cannot write to an internal topic"));
        }
        Ok(topic)
    }
}

fn has_transactional_records(request: &ProduceRequest) -> bool {
    let of_topic = |topic: &TopicProduceData| {
        let records = topic.partition_data.iter().filter_map(|data| data.records.as_ref()?.as_bytes());
        // The attributes byte is meaningful only in a v2 batch, and not in an older format or in garbage.
        let mut batches = records.filter(|records| records.get(MAGIC).is_some_and(|magic| *magic == MAGIC_V2 as u8));
        batches.any(|batch| batch.get(ATTRIBUTES_LOW_BYTE).is_some_and(|attributes| attributes & TRANSACTIONAL != 0))
    };
    request.topic_data.iter().any(of_topic)
}

/// Returns the placeholder for a partition's response. It carries an error code, so that a result that is never filled
/// in cannot pass for success.
fn placeholder_response() -> PartitionProduceResponse {
    PartitionProduceResponse {
        error_code: ErrorCode::UnknownServerError.code(),
        base_offset: -1,
        log_append_time_ms: -1,
        log_start_offset: -1,
        ..PartitionProduceResponse::default()
    }
}

fn partition_to_append(
    topic: &Topic,
    version: i16,
    data: &PartitionProduceData,
) -> Result<TopicIdPartition, (ErrorCode, &'static str)> {
    let partition = PartitionIndex(data.index);
    if topic.partition(partition).is_none() {
        return Err((ErrorCode::UnknownTopicOrPartition, "the topic has no such partition"));
    }
    check_records(version, data)?;
    Ok(TopicIdPartition { topic_id: topic.id, partition })
}

/// Checks that the partition has records, and that their codec is allowed in this request version.
fn check_records(version: i16, data: &PartitionProduceData) -> Result<(), (ErrorCode, &'static str)> {
    let records = data.records.as_ref().and_then(odradek_wire::Records::as_bytes).filter(|records| !records.is_empty());
    let Some(records) = records else {
        return Err((ErrorCode::InvalidRecord, "a partition takes exactly one record batch, and none is here"));
    };
    let codec = records.get(ATTRIBUTES_LOW_BYTE).map(|attributes| attributes & 7);
    if version < ZSTD_VERSION_MIN && codec == Some(ZSTD) {
        return Err((ErrorCode::UnsupportedCompressionType, "zstd takes Produce version 7 or later"));
    }
    Ok(())
}

/// Returns true if the request lists a topic, or a partition of a topic, more than once.
fn has_duplicates(topics: &[TopicProduceData]) -> bool {
    let twice = |topic: &TopicProduceData| has_repeats(topic.partition_data.iter().map(|data| data.index));
    has_repeats(topics.iter().map(|topic| (topic.name.as_str(), topic.topic_id))) || topics.iter().any(twice)
}

/// Merges repeated topics and partitions as Kafka does. Of several batches for one partition the last one wins, unless
/// an earlier one fails `check_records`, in which case the partition is rejected.
fn merge_duplicates(version: i16, topics: Vec<TopicProduceData>) -> Vec<TopicProduceData> {
    let mut places: BTreeMap<(Str, Uuid), (usize, BTreeMap<i32, usize>)> = BTreeMap::new();
    let mut merged: Vec<TopicProduceData> = Vec::with_capacity(topics.len());
    for mut topic in topics {
        let partitions = std::mem::take(&mut topic.partition_data);
        let (at, indexes) =
            places.entry((topic.name.clone(), topic.topic_id)).or_insert_with(|| (merged.len(), BTreeMap::new()));
        if *at == merged.len() {
            merged.push(topic);
        }

        let Some(topic) = merged.get_mut(*at) else { continue };
        for data in partitions {
            match indexes.get(&data.index).and_then(|at| topic.partition_data.get_mut(*at)) {
                Some(former) if check_records(version, former).is_err() => {}
                Some(former) => *former = data,
                None => {
                    indexes.insert(data.index, topic.partition_data.len());
                    topic.partition_data.push(data);
                }
            }
        }
    }
    merged
}

/// Returns the header fields that transaction verification needs, or `None` if `records` is not a transactional batch.
fn transactional_batch(records: &Bytes, enlisting: Enlisting) -> Option<UnverifiedBatch> {
    let header = BatchHeader::parse(records).ok()?;
    let is_transactional = header.attributes.is_transactional() && header.has_producer();
    is_transactional.then_some(UnverifiedBatch {
        producer: header.producer_id,
        epoch: header.producer_epoch,
        sequence: header.base_sequence,
        bumps_epoch: enlisting.bumps_epoch(),
    })
}

/// Returns the produce result for a batch whose partition the transaction coordinator did not confirm. The
/// coordinator's own transient errors become NOT_ENOUGH_REPLICAS, after which every client retries without looking for
/// another leader.
fn verification_failure(error: ErrorCode, enlisting: Enlisting) -> AppendResult {
    let again = match error {
        ErrorCode::ConcurrentTransactions => !enlisting.bumps_epoch(),
        ErrorCode::NetworkException
        | ErrorCode::CoordinatorLoadInProgress
        | ErrorCode::CoordinatorNotAvailable
        | ErrorCode::NotCoordinator => true,
        _ => false,
    };
    let message = match error {
        ErrorCode::InvalidTxnState => "the partition was not added to the transaction".to_owned(),
        _ => format!("{COORDINATOR_RETURNED} {error}"),
    };
    if again && error != ErrorCode::ConcurrentTransactions {
        tracing::info!(event = "transaction.produce_retried", recurring = %error, "producers have to retry: {message}");
    }
    let error = if again { ErrorCode::NotEnoughReplicas } else { error };
    AppendResult { message: Some(message), ..AppendResult::failed(error) }
}

/// Returns true if a NOT_ENOUGH_REPLICAS error only makes the client retry, and says nothing about the partition's
/// replicas. That happens after a transient error of the transaction coordinator, and when a batch is held back with
/// the error of an earlier one.
pub(super) fn only_requests_retry(error: ErrorCode, message: Option<&str>) -> bool {
    error == ErrorCode::NotEnoughReplicas
        && message.is_some_and(|message| message.starts_with(COORDINATOR_RETURNED) || message == HELD_BACK)
}

impl ResponseDraft {
    /// Copies the topic names out of the request frame. As slices of it, they would keep its records in memory for as
    /// long as the response waits.
    fn detach(&mut self) {
        self.topics.iter_mut().for_each(|topic| topic.name = topic.name.detached());
    }

    /// Returns the partition of the entry at index `place`, as the request identified it.
    fn requested(&self, place: usize) -> Option<RequestedPartition> {
        let place = self.places.get(place)?;
        let topic = self.topics.get(place.topic_index)?;
        Some(RequestedPartition::new(&topic.name, topic.topic_id, place.partition.partition.0))
    }

    /// Returns the bytes and record counts of the accepted batches, for traffic statistics.
    fn volumes(&self, results: &[AppendResult]) -> impl Iterator<Item = TopicVolume> {
        let accepted = results.iter().zip(&self.places).filter(|(result, _)| !result.error.is_error());
        accepted.map(|(result, place)| TopicVolume {
            topic: place.partition.topic_id,
            bytes: place.bytes as u64,
            records: u64::try_from(result.next_offset.0 - result.base_offset.0).unwrap_or(0),
        })
    }

    fn first_error(&self) -> Option<ErrorCode> {
        let responses = self.topics.iter().flat_map(|topic| &topic.partition_responses);
        responses.map(|response| response.error_code).find(|code| *code != 0).map(ErrorCode::from_code)
    }

    fn replace_error(&mut self, error: ErrorCode, replacement: ErrorCode) {
        let responses = self.topics.iter_mut().flat_map(|topic| &mut topic.partition_responses);
        for response in responses.filter(|response| response.error_code == error.code()) {
            response.error_code = replacement.code();
        }
    }

    /// Fills the append results into the response. With `leaders`, and from version 10 on, it also adds the current
    /// leader of each partition that this broker does not lead (KIP-951).
    fn fill(&mut self, results: PartitionList<AppendResult>, mut leaders: Option<Leaders<'_>>) {
        for (mut result, EntryPlace { partition, topic_index, partition_index, earlier_refusal, .. }) in
            results.into_iter().zip(&self.places)
        {
            if let Some(error) = earlier_refusal.filter(|_| result.error == ErrorCode::OutOfOrderSequenceNumber) {
                tracing::info!(event = "produce.held_back", recurring = "", %error, "{HELD_BACK}");
                result = AppendResult { error, message: Some(HELD_BACK.to_owned()), ..result };
            }

            let response =
                self.topics.get_mut(*topic_index).and_then(|topic| topic.partition_responses.get_mut(*partition_index));
            let Some(response) = response else { continue };
            response.error_code = result.error.code();
            response.error_message = result.message.map(Str::from);
            response.base_offset = result.base_offset.0;
            response.log_append_time_ms = result.log_append_time.0;
            response.log_start_offset = result.log_start.0;
            let record_errors = result.record_errors.into_iter().map(|(batch_index, message)| {
                let batch_index_error_message = Some(message.into());
                BatchIndexAndErrorMessage { batch_index, batch_index_error_message, ..Default::default() }
            });
            response.record_errors = record_errors.collect();

            if result.error == ErrorCode::NotLeaderOrFollower
                && self.version >= 10
                && let Some(current) = leaders.as_mut().and_then(|it| it.name(*partition, result.current_leader))
            {
                response.current_leader = LeaderIdAndEpoch {
                    leader_id: current.leader.0,
                    leader_epoch: current.epoch.0,
                    ..LeaderIdAndEpoch::default()
                };
            }
        }

        let endpoints = leaders.into_iter().flat_map(Leaders::into_endpoints).map(|(node_id, endpoint)| NodeEndpoint {
            node_id,
            host: endpoint.host,
            port: endpoint.port,
            rack: endpoint.rack,
            ..NodeEndpoint::default()
        });
        self.node_endpoints = endpoints.collect();
    }

    /// Encodes the response. With `acks=0` there is none, and an error can only be reported by closing the connection.
    fn finish(&mut self, envelope: Envelope, acks: i16) -> RequestOutcome {
        if acks != 0 {
            let topics = std::mem::take(&mut self.topics);
            let node_endpoints = std::mem::take(&mut self.node_endpoints);
            let message = ProduceResponse { responses: topics, node_endpoints, ..ProduceResponse::default() };
            return response::encode::<ProduceResponse>(envelope, &message.into());
        }
        match self.first_error() {
            None => RequestOutcome::Nothing,
            Some(error) => {
                tracing::debug!(%error, "a produce with acks=0 failed; its connection is closed");
                RequestOutcome::Close
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_moving_coordinator_is_not_reported_as_missing_replicas() {
        let enlisting = Enlisting::of_version(9, TRANSACTION_ABORTABLE);
        for (error, expected) in [
            (ErrorCode::NetworkException, true),
            (ErrorCode::NotCoordinator, true),
            (ErrorCode::CoordinatorLoadInProgress, true),
            (ErrorCode::ConcurrentTransactions, true),
            (ErrorCode::InvalidProducerEpoch, false),
        ] {
            let result = verification_failure(error, enlisting);
            assert_eq!(only_requests_retry(result.error, result.message.as_deref()), expected, "{error}");
        }
        assert!(only_requests_retry(ErrorCode::NotEnoughReplicas, Some(HELD_BACK)));
        assert!(!only_requests_retry(ErrorCode::NotEnoughReplicas, Some("the ISR is too small")));
    }
}
