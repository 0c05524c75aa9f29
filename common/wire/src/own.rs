//! Odradek's own tagged fields in Kafka's messages, for requests between its nodes. Nodes that do not know a tagged field
//! ignore it (KIP-482). Clients receive none unless they have sent one.
//!
//! These tags are a contract between nodes of different versions: never change the number or meaning of one.

use std::net::IpAddr;
use std::ops::Range;

use bytes::{BufMut as _, Bytes, BytesMut};

use crate::RawTaggedField;

/// In a partition of ListOffsets. The request has offsets. The response has, for each, the timestamp of the first record at
/// or above it and below the high watermark, or one of the numbers below. All are big-endian `i64`.
pub const OLDEST_UNREAD: u32 = 10_001;
/// Number of offsets that are looked up per request, because each may require a batch to be decompressed. The others are
/// answered with [`NOT_KNOWN`].
pub const OLDEST_UNREAD_OFFSETS_MAX: usize = 1_000;
/// In a partition of ListOffsets. The request has offsets. The response has, for each, the first offset from there on that a client has
/// recently asked for after its deletion, or [`ALL_READ`].
pub const REFUSED_READS: u32 = 10_090;
/// In a partition of ListOffsets, without content. The response has the numbers of `odradek_common::unread::HarmlessDeletions`.
pub const HARMLESS_DELETIONS: u32 = 10_091;
/// In an offset's record of `__consumer_offsets`: one number, the first offset after the commit whose deletion the group may miss.
pub const OFFSET_FIRST_DUE: u32 = 10_092;
/// In DescribeGroups. The response has, in each group, a field with the same tag and the group's history, as
/// `odradek.admin.v2.GroupHistory`, also for groups that do not use the classic protocol.
pub const HISTORY: u32 = 10_002;
/// In a marker of WriteTxnMarkers: the offset of the decision in the transaction coordinator's log, one number. Only together
/// with [`MARKER_LEADER_EPOCHS`].
pub const MARKER_DECISION: u32 = 10_003;
/// In a topic of a marker of WriteTxnMarkers: the leader epoch of each partition that the marker is sent to. A leader with
/// another epoch refuses it with FENCED_LEADER_EPOCH or UNKNOWN_LEADER_EPOCH.
pub const MARKER_LEADER_EPOCHS: u32 = 10_004;
/// In DescribeCluster, to a broker or a controller: a query about the node's process, and its answer.
/// `odradek_node::diagnostics` defines both.
pub const DIAGNOSTICS: u32 = 10_005;
/// In DescribeCluster, to a broker. The response has the broker's counters of bytes and records by topic and client.
pub const TRAFFIC: u32 = 10_006;
/// In DescribeCluster, to a broker. The response has two lines of addresses with commas: the controllers in the broker's
/// configuration, and the registered ones.
pub const CONTROLLER_ADDRESSES: u32 = 10_060;
/// In ApiVersions, from a super user to a broker: the operator for whom the connection acts from now on, as the UTF-8 text
/// `ADDRESS PRINCIPAL`. A broker that agrees returns the same field.
pub const ON_BEHALF_OF: u32 = 10_007;
/// Beside [`ON_BEHALF_OF`], and returned in the same way: the names of that operator's groups, as [`texts_field`] writes them.
pub const ON_BEHALF_OF_GROUPS: u32 = 10_008;
/// In DescribeCluster, to a broker. The response has the client's principal and then the names of its groups, as [`texts_field`]
/// writes them.
pub const OWN_PRINCIPALS: u32 = 10_009;
/// In the response to [`OWN_PRINCIPALS`], without content: the cluster's record level lets groups count in ACLs.
pub const GROUPS_ACTIVE: u32 = 10_015;
/// In a record of `__transaction_state`: the previous producer epoch, one number, if the same producer was assigned the
/// present epoch and may not have received the response. After a coordinator has loaded the log, it recognises the producer's
/// retry by it.
pub const TRANSACTION_LAST_EPOCH: u32 = 10_010;
/// In DescribeLogDirs. The response has, in each directory, two numbers: the bytes of the kept logs of deleted topics, and those of
/// stray logs.
pub const UNSERVED_BYTES: u32 = 10_020;
/// In DescribeLogDirs. The response has, in each directory, those logs as `odradek_node::unserved::UnservedLogs`.
pub const UNSERVED_LOGS: u32 = 10_021;
/// In AlterReplicaLogDirs: the paths of stray logs that the broker is to remove, as a JSON array. The response has an
/// `odradek_node::unserved::StrayRemoval`.
pub const REMOVE_STRAYS: u32 = 10_022;
/// In DescribeLogDirs. The response has, in each directory, an `odradek.admin.v2.LogDirIntegrity`.
pub const LOG_DIR_INTEGRITY: u32 = 10_023;
/// In DescribeLogDirs, with one partition in its topics: an offset. The broker checks the segment of its replica that has this offset.
/// The response has no directories, but an error code, the offset of the next segment or -1, the bytes that were read, 1 if the log may
/// have been compacted or else 0, and the start and the end of each range in which the replica is corrupt.
pub const CHECK_REPLICA: u32 = 10_024;
/// In AlterReplicaLogDirs: an `odradek.broker.v1.RecordsToGiveUp`. The response has one partition with the error code.
pub const GIVE_UP_RECORDS: u32 = 10_025;
/// In a record of `__consumer_offsets` that copies a committed offset to another key: the position of the original record in
/// the same log, one number. The copy is as old as that record.
pub const OFFSET_COPIED_FROM: u32 = 10_011;
/// In DescribeQuorum. The response has the ids of the brokers whose metadata belongs to another history than the controllers'.
pub const DIVERGED_BROKERS: u32 = 10_030;
/// In DescribeQuorum. The response has an `odradek.admin.v2.QuorumStatusResponse` with only `node_conditions`,
/// `open_losses`, `balance` and `remote_backup_timestamp_ms`.
pub const NODE_CONDITIONS: u32 = 10_031;
/// In a partition of ListOffsets: share groups with their start offsets, as [`share_delays_field`] writes them. The response has two
/// numbers for each: the records that are known not to be due yet, or -1 for a group without delays; and the due time of its first
/// other unfinished record, in the form of [`OLDEST_UNREAD`]. From a broker that asks for the log's start, it also makes the leader load
/// those share partitions, and so find their deleted records.
pub const SHARE_DELAYS: u32 = 10_040;
/// In a partition of ListOffsets: share groups, as for [`SHARE_DELAYS`]. The response has [`SHARE_STANDING_NUMBERS`] numbers for each,
/// in the order of the fields of `odradek.admin.v2.QueueStanding`. All are -1 for a group that the client may not describe.
pub const SHARE_STANDING: u32 = 10_041;
pub const SHARE_STANDING_NUMBERS: usize = 8;
/// The finished offsets behind a start offset, as [`ranges_field`] writes them. Without content, in a group of DescribeShareGroupOffsets
/// or a partition of ReadShareGroupStateSummary, it asks for this field and [`SHARE_HELD`] in each partition of the response. In a
/// partition of AlterShareGroupOffsets or InitializeShareGroupState, it sets them.
pub const SHARE_FINISHED: u32 = 10_042;
/// The offsets that wait for their dead letters, in the same form.
pub const SHARE_HELD: u32 = 10_043;
/// In a partition of a response of ReadShareGroupStateSummary that has those two: the time at which the state was last initialised, or
/// a leader's write made a snapshot.
pub const SHARE_STATE_CREATED: u32 = 10_044;
/// In a snapshot or an update of `__share_group_state` that is one part of a large snapshot: the number of parts that follow.
pub const SHARE_SNAPSHOT_PARTS: u32 = 10_012;
/// In a partition of InitializeShareGroupState, without content: existing state stays as it is.
pub const SHARE_STATE_IF_ABSENT: u32 = 10_013;
/// In the record of a streams group's topology: its description, as a versioned StreamsGroupTopologyDescriptionUpdateRequest.
/// Empty: the description was too large.
pub const TOPOLOGY_DESCRIPTION: u32 = 10_014;
/// In DescribeCluster, to a broker. The response has the reports of the mirrored partitions that it leads, as a message of
/// `broker.proto`.
pub const MIRROR_REPORTS: u32 = 10_050;
/// In OffsetCommit and AlterShareGroupOffsets: the id of the mirror that copies the offsets from its source, 16 bytes. The
/// coordinator refuses to replace what clients of this cluster have consumed.
pub const MIRROR_COMMIT: u32 = 10_051;
/// In an offset's record of `__consumer_offsets`, without content: a mirror has committed it, and not a client.
pub const OFFSET_MIRRORED: u32 = 10_052;
/// In a partition of a Fetch response to a follower: an offset. Where the records skip offsets before it, the leader may have
/// forgotten a tombstone, a transaction marker or the start of a leader epoch that the follower needs. From release 0.6.0 on, the size
/// of the leader's log follows, which is the disk space that the follower needs if it copies the log again.
pub const FORGOTTEN_TO: u32 = 10_082;
/// In a partition of a Fetch response to a follower that lags: the leader's compaction horizon, as one offset. The follower adopts it
/// for the gaps in the records. Unlike [`FORGOTTEN_TO`], it says nothing about the records that the follower has already.
pub const COMPACTION_HORIZON: u32 = 10_089;
/// In a partition of ListOffsets for the first local offset, from a follower. The response has the producer state at that offset, as
/// a snapshot file has it, unless the leader lacks that.
pub const START_PRODUCERS: u32 = 10_080;
/// In a partition of ListOffsets, from a follower: an offset. The response has the header of the leader's local batch at that offset
/// or of the next one, unless it has none.
pub const BATCH_HEADER: u32 = 10_081;
/// In a Fetch without topics, between brokers: the offsets that a damaged replica asks another one for. The response has that
/// replica's state. `odradek_broker_replica` defines both, as numbers.
pub const REPAIR_QUERY: u32 = 10_083;

/// In the response to [`REPAIR_QUERY`]: the intact batches from the first requested offset on.
pub const REPAIR_BATCHES: u32 = 10_084;

/// In the response to [`REPAIR_QUERY`]: the headers of the intact batches just before and after the requested offsets.
pub const REPAIR_NEIGHBOURS: u32 = 10_085;
/// In a partition of DeleteRecords with the offset 0, from a follower: an `odradek.broker.v1.InterruptedDeletion`.
pub const INTERRUPTED_DELETION: u32 = 10_095;

/// In ElectLeaders, without content: as `confirms_loss` of the admin API.
pub const CONFIRMS_LOSS: u32 = 10_070;
/// In AlterPartitionReassignments: the numbers of `emptied_brokers` of the admin API.
pub const EMPTIED_BROKERS: u32 = 10_071;
/// In DescribeCluster, to a broker. The response has the URL of that broker's schema registry, if it serves one.
pub const REGISTRY_URL: u32 = 10_100;
/// In DescribeCluster, between brokers: a call of the schema registry, and its reply. `odradek_broker_services::registry` defines
/// both.
pub const REGISTRY_CALL: u32 = 10_101;

/// The record has no timestamp.
pub const NO_TIMESTAMP: i64 = -1;
/// There is no such record: all records have been read.
pub const ALL_READ: i64 = -2;
/// The time is unknown.
pub const NOT_KNOWN: i64 = -3;

/// Finds the field with this tag.
pub fn field(fields: &[RawTaggedField], tag: u32) -> Option<&Bytes> {
    fields.iter().find(|field| field.tag == tag).map(|field| &field.data)
}

/// Creates a field with numbers.
pub fn numbers_field(tag: u32, numbers: impl IntoIterator<Item = i64>) -> RawTaggedField {
    let mut data = BytesMut::new();
    numbers.into_iter().for_each(|number| data.put_i64(number));
    RawTaggedField { tag, data: data.freeze() }
}

/// Decodes the numbers of a field. Ignores an incomplete one at its end.
pub fn numbers(field: &Bytes) -> impl Iterator<Item = i64> {
    field.as_chunks::<8>().0.iter().map(|chunk| i64::from_be_bytes(*chunk))
}

/// Creates a field with the start and the end of each range. `None` without any.
pub fn ranges_field(tag: u32, ranges: impl IntoIterator<Item = Range<i64>>) -> Option<RawTaggedField> {
    let field = numbers_field(tag, ranges.into_iter().flat_map(|range| [range.start, range.end]));
    (!field.data.is_empty()).then_some(field)
}

/// Decodes the field with this tag. Ignores empty ranges and negative ones.
pub fn ranges(fields: &[RawTaggedField], tag: u32) -> Vec<Range<i64>> {
    let numbers = Vec::from_iter(field(fields, tag).into_iter().flat_map(numbers));
    let ranges = numbers.as_chunks::<2>().0.iter().map(|[start, end]| *start..*end);
    ranges.filter(|range| range.start >= 0 && !range.is_empty()).collect()
}

/// Creates the field [`ON_BEHALF_OF`].
pub fn on_behalf_field(address: IpAddr, principal: &str) -> RawTaggedField {
    RawTaggedField { tag: ON_BEHALF_OF, data: format!("{address} {principal}").into() }
}

/// Decodes the field [`ON_BEHALF_OF`]. `None`: it has no address, or no principal of the form `TYPE:NAME`.
pub fn on_behalf(field: &[u8]) -> Option<(IpAddr, &str)> {
    let (address, principal) = str::from_utf8(field).ok()?.split_once(' ')?;
    Some((address.parse().ok()?, principal)).filter(|_| principal.contains(':'))
}

/// Creates a field with UTF-8 texts, each after its length as a big-endian `u32`.
pub fn texts_field<'a>(tag: u32, texts: impl IntoIterator<Item = &'a str>) -> RawTaggedField {
    let mut data = BytesMut::new();
    for text in texts {
        data.put_u32(text.len() as u32);
        data.put_slice(text.as_bytes());
    }
    RawTaggedField { tag, data: data.freeze() }
}

/// Decodes the texts of a field. `None` if one is malformed, or if there are more than `count_max`.
pub fn texts(mut field: &[u8], count_max: usize) -> Option<Vec<&str>> {
    let mut texts = Vec::new();
    while !field.is_empty() && texts.len() < count_max {
        let (length, rest) = field.split_first_chunk()?;
        let (text, rest) = rest.split_at_checked(u32::from_be_bytes(*length) as usize)?;
        texts.push(str::from_utf8(text).ok()?);
        field = rest;
    }
    field.is_empty().then_some(texts)
}

/// Creates the request's field [`SHARE_DELAYS`].
pub fn share_delays_field<'a>(groups: impl IntoIterator<Item = (&'a str, i64)>) -> RawTaggedField {
    let mut data = BytesMut::new();
    for (group, start_offset) in groups {
        data.put_i64(start_offset);
        data.put_u32(group.len() as u32);
        data.put_slice(group.as_bytes());
    }
    RawTaggedField { tag: SHARE_DELAYS, data: data.freeze() }
}

/// Decodes the request's field [`SHARE_DELAYS`], up to its first malformed entry.
pub fn share_delays(mut field: &[u8]) -> impl Iterator<Item = (&str, i64)> {
    std::iter::from_fn(move || {
        let (start_offset, rest) = field.split_first_chunk()?;
        let (length, rest) = rest.split_first_chunk()?;
        let (group, rest) = rest.split_at_checked(u32::from_be_bytes(*length) as usize)?;
        field = rest;
        Some((str::from_utf8(group).ok()?, i64::from_be_bytes(*start_offset)))
    })
}

/// A timestamp that is at most this far ahead is that of a new record, because no two clocks agree exactly.
const SKEW_MS_MAX: i64 = 5_000;

/// Converts a number in a response to [`OLDEST_UNREAD`] to the record's age in milliseconds. Only [`ALL_READ`] is 0. `None` if the
/// timestamp is missing or in the future.
pub fn age_ms(answer: i64, now_ms: i64) -> Option<i64> {
    match answer {
        ALL_READ => Some(0),
        0.. => Some(now_ms.saturating_sub(answer)).filter(|age| *age >= -SKEW_MS_MAX).map(|age| age.max(1)),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_round_trip() {
        let field = numbers_field(OLDEST_UNREAD, [0, -1, i64::MAX, i64::MIN]);
        assert_eq!(numbers(&field.data).collect::<Vec<_>>(), [0, -1, i64::MAX, i64::MIN]);
        assert_eq!(numbers(&field.data.slice(..15)).collect::<Vec<_>>(), [0]);
        assert_eq!(super::field(std::slice::from_ref(&field), HISTORY), None);
        assert_eq!(super::field(std::slice::from_ref(&field), OLDEST_UNREAD), Some(&field.data));
    }

    #[test]
    fn an_operator_is_an_address_and_a_principal() {
        let address = IpAddr::from([10, 0, 0, 7]);
        let field = on_behalf_field(address, "User:CN=a b");
        assert_eq!(field.data, "10.0.0.7 User:CN=a b");
        assert_eq!(on_behalf(&field.data), Some((address, "User:CN=a b")));
        for wrong in [&b""[..], b"User:alice", b"host User:alice", b"::1 alice", b"::1 User:\xff"] {
            assert_eq!(on_behalf(wrong), None, "{wrong:?}");
        }
    }

    #[test]
    fn texts_are_decoded_whole_or_not_at_all() {
        let field = texts_field(ON_BEHALF_OF_GROUPS, ["a b", "", "é"]).data;
        assert_eq!(field, b"\0\0\0\x03a b\0\0\0\0\0\0\0\x02\xc3\xa9"[..]);
        assert_eq!(texts(&field, 3), Some(vec!["a b", "", "é"]));
        assert_eq!(texts(&field, 2), None);
        let whole = Vec::from_iter((0..field.len()).filter(|end| texts(&field[..*end], 3).is_some()));
        assert_eq!(whole, [0, 7, 11]);
        assert_eq!(texts(b"\0\0\0\x01\xff", 3), None);
    }

    #[test]
    fn an_age_is_unknown_without_a_timestamp_or_with_one_from_the_future() {
        let cases = [(ALL_READ, Some(0)), (900, Some(100)), (1_000, Some(1)), (6_000, Some(1)), (6_001, None)];
        for (answer, expected) in cases {
            assert_eq!(age_ms(answer, 1_000), expected, "{answer}");
        }
        assert_eq!([NO_TIMESTAMP, NOT_KNOWN, i64::MIN].map(|answer| age_ms(answer, 1_000)), [None; 3]);
    }
}
