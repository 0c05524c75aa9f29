//! The query that one replica sends to another about damaged offsets. It is a tagged field in a Fetch request without
//! topics.
//!
//! ```text
//! request:  broker id | topic id, in two numbers | partition | leader epoch | first offset | end | bytes | flags
//! response: error code | flags | log start | high watermark | end of the offsets that it lacks
//! ```
//!
//! All values are `i64`. Later releases may add numbers and flags.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use odradek_broker_core::fetch_session::EPOCH_FINAL;
use odradek_broker_core::repair::{LogCheck, PeerAnswer, PeerReply, peers};
use odradek_common::{BrokerId, ErrorCode, LeaderEpoch, Offset, PartitionIndex, TopicIdPartition, Uuid};
use odradek_node::Connection;
use odradek_records::{BatchHeader, HEADER_BYTES};
use odradek_wire::fetch_request::FetchRequest;
use odradek_wire::fetch_response::FetchResponse;
use odradek_wire::{RawTaggedField, own};

use super::{RepairContext, Repairs};

/// The Fetch version that carries repair queries. Every release supports it.
const FETCH_VERSION: i16 = 18;
const TIMEOUT: Duration = Duration::from_secs(5);
/// The pause between reports of invalid batches to leaders, because a fetcher rejects the same batches again and again.
const REFUSALS_INTERVAL: Duration = Duration::from_millis(500);

const WANTS_WHOLE_CHECK: i64 = 1;
const IS_REFUSAL: i64 = 2;

const IS_IN_SYNC: i64 = 1;
const WAS_COMPACTED: i64 = 2;
const IS_MARKED: i64 = 4;
const IS_WHOLE: i64 = 8;
const IS_DAMAGED: i64 = 16;
// The flag 32 is reserved, because release 0.5.0 used it.
const IS_UNREADABLE: i64 = 64;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct RepairQuery {
    pub from_broker: BrokerId,
    pub partition: TopicIdPartition,
    pub leader_epoch: LeaderEpoch,
    pub offsets: Range<Offset>,
    /// The most bytes of batches to return, unless the first is larger. 0 requests only the replica's state.
    pub bytes_max: usize,
    /// True if a leader should verify its whole log, because the querying replica wants to copy it.
    pub wants_full_check: bool,
    /// True if the querying follower has rejected the batches that it fetched from the start of `offsets`, so the
    /// leader should check them.
    pub is_refusal: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct RepairResponse {
    pub answer: PeerAnswer,
    pub batches: Bytes,
    pub neighbours: Vec<BatchHeader>,
}

fn flags<const N: usize>(set: [(bool, i64); N]) -> i64 {
    set.into_iter().filter(|(is_set, _)| *is_set).map(|(_, flag)| flag).sum()
}

impl RepairQuery {
    fn encode(&self) -> FetchRequest {
        let topic_id = u128::from_be_bytes(self.partition.topic_id.0);
        let numbers = [
            self.from_broker.0.into(),
            (topic_id >> 64) as i64,
            topic_id as i64,
            self.partition.partition.0.into(),
            self.leader_epoch.0.into(),
            self.offsets.start.0,
            self.offsets.end.0,
            self.bytes_max as i64,
            flags([(self.wants_full_check, WANTS_WHOLE_CHECK), (self.is_refusal, IS_REFUSAL)]),
        ];
        let unknown_tagged_fields = [own::numbers_field(own::REPAIR_QUERY, numbers)].into_iter().collect();
        FetchRequest { session_epoch: EPOCH_FINAL, unknown_tagged_fields, ..FetchRequest::default() }
    }

    /// Decodes the repair query in a Fetch request. Returns `None` if there is none, or if it is malformed.
    pub fn decode(request: &FetchRequest) -> Option<Self> {
        let numbers =
            Vec::from_iter(own::numbers(own::field(&request.unknown_tagged_fields, own::REPAIR_QUERY)?).take(9));
        let [broker, high, low, partition, epoch, start, end, bytes_max, flags] = *numbers.first_chunk()?;
        let topic_id = Uuid(((u128::from(high as u64) << 64) | u128::from(low as u64)).to_be_bytes());
        (0 <= start && start < end && epoch >= 0).then_some(Self {
            from_broker: BrokerId(broker.try_into().ok()?),
            partition: TopicIdPartition { topic_id, partition: PartitionIndex(partition.try_into().ok()?) },
            leader_epoch: LeaderEpoch(epoch.try_into().ok()?),
            offsets: Offset(start)..Offset(end),
            bytes_max: bytes_max.try_into().ok()?,
            wants_full_check: flags & WANTS_WHOLE_CHECK != 0,
            is_refusal: flags & IS_REFUSAL != 0,
        })
    }
}

impl RepairResponse {
    pub fn encode(response: Result<Self, ErrorCode>) -> FetchResponse {
        let fields = match response {
            Err(error) => vec![own::numbers_field(own::REPAIR_QUERY, [error.code().into()])],
            Ok(Self { answer, batches, neighbours }) => {
                let flags = flags([
                    (answer.is_in_sync, IS_IN_SYNC),
                    (answer.was_compacted, WAS_COMPACTED),
                    (answer.check == LogCheck::Damaged, IS_MARKED),
                    (answer.check == LogCheck::Verified, IS_WHOLE),
                    (answer.is_damaged, IS_DAMAGED),
                    (answer.is_unreadable, IS_UNREADABLE),
                ]);
                let numbers = [0, flags, answer.log_start.0, answer.high_watermark.0, answer.missing_to.0];
                let headers = neighbours.iter().flat_map(BatchHeader::encode).collect();
                vec![
                    own::numbers_field(own::REPAIR_QUERY, numbers),
                    RawTaggedField { tag: own::REPAIR_BATCHES, data: batches },
                    RawTaggedField { tag: own::REPAIR_NEIGHBOURS, data: headers },
                ]
            }
        };
        FetchResponse { unknown_tagged_fields: fields.into_iter().collect(), ..FetchResponse::default() }
    }

    /// Decodes a peer's response. The error classifies a peer that has given no usable answer.
    fn decode(response: &FetchResponse) -> Result<Self, PeerReply> {
        let field = |tag| own::field(&response.unknown_tagged_fields, tag);
        let numbers = Vec::from_iter(own::numbers(field(own::REPAIR_QUERY).ok_or(PeerReply::NoResponse)?).take(5));
        let Some(&[0, flags, log_start, high_watermark, lacks_to]) = numbers.first_chunk() else {
            return Err(PeerReply::NoResponse);
        };

        let check = match flags {
            _ if flags & IS_MARKED != 0 => LogCheck::Damaged,
            _ if flags & IS_WHOLE != 0 => LogCheck::Verified,
            _ => LogCheck::Unchecked,
        };
        let answer = PeerAnswer {
            is_in_sync: flags & IS_IN_SYNC != 0,
            was_compacted: flags & WAS_COMPACTED != 0,
            check,
            log_start: Offset(log_start),
            high_watermark: Offset(high_watermark),
            missing_to: Offset(lacks_to),
            is_damaged: flags & IS_DAMAGED != 0,
            is_unreadable: flags & IS_UNREADABLE != 0,
        };

        let headers = field(own::REPAIR_NEIGHBOURS).into_iter().flat_map(|headers| headers.chunks(HEADER_BYTES));
        let neighbours = headers.filter_map(|header| BatchHeader::parse(header).ok()).collect();
        Ok(Self { answer, batches: field(own::REPAIR_BATCHES).cloned().unwrap_or_default(), neighbours })
    }
}

/// The connections to other replicas during one repair attempt. A broker whose connection has failed, or that was
/// excluded, is not queried again in that attempt.
#[derive(Default)]
pub(super) struct PeerLinks(BTreeMap<BrokerId, Result<Connection, PeerReply>>);

impl PeerLinks {
    pub async fn query(
        &mut self,
        context: &RepairContext,
        peer: BrokerId,
        query: &RepairQuery,
    ) -> Result<RepairResponse, PeerReply> {
        let connection = self.0.remove(&peer).transpose();
        let called = match connection {
            Ok(connection) => call(context, peer, connection, query).await.map_err(|error| {
                tracing::debug!(%peer, %error, "a replica has not answered about damaged offsets");
                PeerReply::NoResponse
            }),
            Err(reply) => Err(reply),
        };
        let response =
            called.as_ref().map_err(|reply| *reply).and_then(|(_, response)| RepairResponse::decode(response));
        self.0.insert(peer, called.map(|(connection, _)| connection));
        response
    }

    pub fn exclude(&mut self, peer: BrokerId, reply: PeerReply) {
        self.0.insert(peer, Err(reply));
    }
}

async fn call(
    context: &RepairContext,
    peer: BrokerId,
    connection: Option<Connection>,
    query: &RepairQuery,
) -> io::Result<(Connection, FetchResponse)> {
    let image = context.partition_map.image();
    let broker = image.broker(peer).filter(|broker| !broker.fenced).ok_or_else(|| io::Error::other("it is fenced"))?;
    let mut connection = match connection {
        Some(connection) => connection,
        None => {
            let endpoint = broker.endpoint(&context.configs.live().inter_broker_listener);
            let endpoint = endpoint.ok_or_else(|| io::Error::other("it lacks inter.broker.listener.name"))?;
            let client_id = format!("broker-{}-repair", context.partition_map.local());
            Connection::open_to_broker(&context.world, image.cluster_id(), peer, endpoint, &client_id, TIMEOUT).await?
        }
    };
    let response = context.world.timeout(TIMEOUT, connection.call(FETCH_VERSION, &query.encode())).await??;
    Ok((connection, response))
}

impl Repairs {
    /// Returns true if every replica of a partition that this broker no longer holds confirms that it has no known
    /// damage, or runs a release that does not mark damage. Otherwise this broker's stray may be the last intact copy.
    /// Replicas on unregistered brokers are ignored.
    pub async fn is_unmarked_elsewhere(&self, id: TopicIdPartition) -> bool {
        let context = &self.context;
        let image = context.partition_map.image();
        let Some(partition) = image.partition(id.topic_id, id.partition) else { return false };
        let query = RepairQuery {
            from_broker: context.partition_map.local(),
            partition: id,
            leader_epoch: partition.leader_epoch,
            // No log has these offsets, so the peer reads nothing.
            offsets: Offset(i64::MAX - 1)..Offset(i64::MAX),
            bytes_max: 0,
            wants_full_check: false,
            is_refusal: false,
        };

        let mut links = PeerLinks::default();
        for peer in peers(&image, partition, query.from_broker) {
            match links.query(context, peer, &query).await {
                Ok(response) if response.answer.check != LogCheck::Damaged => {}
                Ok(_) | Err(_) => return false,
            }
        }
        true
    }

    /// Notifies leaders of the batches that this broker's fetchers have rejected as invalid, until the broker shuts
    /// down.
    pub(super) async fn report_refusals(self: Arc<Self>) {
        let context = &self.context;
        loop {
            let refused = context.fetchers.refused_batches().next().await;
            let mut links = PeerLinks::default();
            for (id, offset) in refused {
                let image = context.partition_map.image();
                let Some(partition) = image.partition(id.topic_id, id.partition) else { continue };
                let query = RepairQuery {
                    from_broker: context.partition_map.local(),
                    partition: id,
                    leader_epoch: partition.leader_epoch,
                    offsets: offset..offset.plus(1),
                    bytes_max: 0,
                    wants_full_check: false,
                    is_refusal: true,
                };
                let _ = links.query(context, partition.leader, &query).await;
            }
            drop(links);
            context.world.sleep(REFUSALS_INTERVAL).await;
        }
    }
}

#[cfg(test)]
mod golden_tests;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_query_and_its_answer_are_read_as_written_and_an_empty_response_is_no_answer() {
        let query = RepairQuery {
            from_broker: BrokerId(2),
            partition: TopicIdPartition { topic_id: Uuid([0xF1; 16]), partition: PartitionIndex(7) },
            leader_epoch: LeaderEpoch(3),
            offsets: Offset(10)..Offset(20),
            bytes_max: 1 << 20,
            wants_full_check: true,
            is_refusal: false,
        };
        assert_eq!(RepairQuery::decode(&query.encode()), Some(query.clone()));
        assert_eq!(RepairQuery::decode(&RepairQuery { offsets: Offset(-1)..Offset(5), ..query }.encode()), None);
        let answer = PeerAnswer {
            is_in_sync: true,
            was_compacted: false,
            check: LogCheck::Verified,
            log_start: Offset(1),
            high_watermark: Offset(30),
            missing_to: Offset(12),
            is_damaged: true,
            is_unreadable: true,
        };
        let response = RepairResponse { answer, batches: Bytes::from_static(b"batches"), neighbours: Vec::new() };
        assert_eq!(RepairResponse::decode(&RepairResponse::encode(Ok(response.clone()))), Ok(response));
        let refused = RepairResponse::encode(Err(ErrorCode::FencedLeaderEpoch));
        assert_eq!(RepairResponse::decode(&refused), Err(PeerReply::NoResponse));
        assert_eq!(RepairResponse::decode(&FetchResponse::default()), Err(PeerReply::NoResponse));
    }
}
