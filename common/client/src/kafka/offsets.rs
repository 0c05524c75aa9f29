//! Builds ListOffsets requests and parses their responses.

use odradek_proto::broker::LogReport;
use odradek_wire::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use odradek_wire::{ListOffsetsRequest, ListOffsetsResponse, RawTaggedField, Str, own};
use prost::Message;

use super::leaders::{EARLIEST, LATEST, LeaderQuery};

/// The replica ID that a consumer sends in ListOffsets. `ANY_REPLICA` lets a tool query a follower as well.
const CONSUMER: i32 = -1;
const ANY_REPLICA: i32 = -2;

/// A ListOffsets query for one partition.
#[derive(Clone, Copy, Debug)]
pub struct OffsetQuery {
    /// A timestamp in milliseconds, or one of Kafka's special negative values such as `LATEST`.
    pub timestamp: i64,
    /// If set, also requests the timestamp of the first record at or after this offset. Only Odradek answers that.
    pub unread_from: Option<i64>,
    /// True for `read_committed`. Kafka applies the isolation level to the whole request, so all queries in it must
    /// agree.
    pub reads_committed: bool,
    /// True if a follower may respond, not only the leader. This applies to the whole request.
    pub of_any_replica: bool,
}

impl OffsetQuery {
    pub const LATEST: Self = Self::at(LATEST);
    pub const EARLIEST: Self = Self::at(EARLIEST);
    pub const MAX_TIMESTAMP: Self = Self::at(-3);

    pub const fn at(timestamp: i64) -> Self {
        Self { timestamp, unread_from: None, reads_committed: false, of_any_replica: false }
    }
}

/// A broker's response to an [`OffsetQuery`].
#[derive(Clone, Copy, Debug)]
pub struct PartitionOffset {
    /// The offset found, or -1 if all records are older than the requested time.
    pub offset: i64,
    /// The timestamp of the record found, for a query by time.
    pub timestamp: i64,
    /// The timestamp requested through `unread_from`, encoded as in [`own::OLDEST_UNREAD`].
    pub oldest_unread: Option<i64>,
}

impl LeaderQuery for OffsetQuery {
    type Request = ListOffsetsRequest;
    type Answer = PartitionOffset;
    const VERSION: i16 = 7;

    fn request(topics: impl Iterator<Item = (Str, Vec<(i32, Self)>)>) -> ListOffsetsRequest {
        request(topics, |query| {
            (query, query.unread_from.map(|offset| own::numbers_field(own::OLDEST_UNREAD, [offset])))
        })
    }

    fn answers(response: ListOffsetsResponse, mut report: impl FnMut(&str, i32, i16, PartitionOffset)) {
        for topic in response.topics {
            for one in topic.partitions {
                let field = own::field(&one.unknown_tagged_fields, own::OLDEST_UNREAD);
                let oldest_unread = field.and_then(|field| own::numbers(field).next());
                let found = PartitionOffset { offset: one.offset, timestamp: one.timestamp, oldest_unread };
                report(&topic.name, one.partition_index, one.error_code, found);
            }
        }
    }
}

/// A query for the end of one replica's log, to which a follower responds too.
#[derive(Clone, Copy, Debug)]
pub struct ReplicaEndQuery;

#[derive(Clone, Copy, Debug)]
pub struct ReplicaEnd {
    /// The leader epoch of the last record, or -1 in an empty log. Apache Kafka does not report it.
    pub last_epoch: Option<i32>,
    pub offset: i64,
}

impl LeaderQuery for ReplicaEndQuery {
    type Request = ListOffsetsRequest;
    type Answer = ReplicaEnd;
    const VERSION: i16 = OffsetQuery::VERSION;

    fn request(topics: impl Iterator<Item = (Str, Vec<(i32, Self)>)>) -> ListOffsetsRequest {
        let query = OffsetQuery { of_any_replica: true, ..OffsetQuery::LATEST };
        request(topics, |_| (query, Some(own::numbers_field(own::LOG_END, []))))
    }

    fn answers(response: ListOffsetsResponse, mut report: impl FnMut(&str, i32, i16, ReplicaEnd)) {
        for topic in response.topics {
            for one in topic.partitions {
                let field = own::field(&one.unknown_tagged_fields, own::LOG_END);
                let end = match field.and_then(|field| LogReport::decode(&field[..]).ok()) {
                    Some(log) => ReplicaEnd { last_epoch: Some(log.last_epoch), offset: log.log_end },
                    None => ReplicaEnd { last_epoch: None, offset: one.offset },
                };
                report(&topic.name, one.partition_index, one.error_code, end);
            }
        }
    }
}

/// Builds a ListOffsets request. `parts` converts each query into the offset to look up and an optional
/// Odradek-specific tagged field.
pub(crate) fn request<Q>(
    topics: impl Iterator<Item = (Str, Vec<(i32, Q)>)>,
    parts: impl Fn(Q) -> (OffsetQuery, Option<RawTaggedField>),
) -> ListOffsetsRequest {
    let mut request = ListOffsetsRequest { replica_id: CONSUMER, ..Default::default() };
    for (name, queries) in topics {
        let mut topic = ListOffsetsTopic { name, ..Default::default() };
        for (partition_index, query) in queries {
            let (query, field) = parts(query);
            request.isolation_level = query.reads_committed.into();
            request.replica_id = if query.of_any_replica { ANY_REPLICA } else { CONSUMER };
            topic.partitions.push(ListOffsetsPartition {
                partition_index,
                timestamp: query.timestamp,
                unknown_tagged_fields: Vec::from_iter(field),
                ..Default::default()
            });
        }
        request.topics.push(topic);
    }
    request
}
